//! Reads the words of `FT.AGGREGATE`, without a schema. What names and expressions mean is left to the plan.

use super::limits::{MAX_PROPERTIES, MAX_STEP_BYTES, MAX_STEPS, check_count, check_size};
use super::value::parse_number;
use crate::SearchError;
use crate::error::shown;

const DEFAULT_PAGE_ROWS: usize = 1000;
/// Also the default.
const MAX_IDLE_MS: u64 = 300_000;
/// The words of the options that the query reads.
const MAX_OPTION_WORDS: usize = 1 << 16;

/// A step as the client has written it. Names of properties have no `@`.
#[derive(Clone, Debug)]
pub(super) enum WrittenStep {
    LoadAll,
    /// Each source with the name that it gets.
    Load(Vec<(Vec<u8>, Vec<u8>)>),
    Apply {
        expression: Vec<u8>,
        name: Vec<u8>,
    },
    Filter(Vec<u8>),
    Group {
        by: Vec<Vec<u8>>,
        reducers: Vec<WrittenReducer>,
    },
    /// Each property with whether it descends.
    Sort {
        by: Vec<(Vec<u8>, bool)>,
        max: Option<usize>,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

#[derive(Clone, Debug)]
pub(super) struct WrittenReducer {
    pub(super) function: Vec<u8>,
    pub(super) arguments: Vec<Vec<u8>>,
    pub(super) name: Vec<u8>,
}

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PagingOptions {
    pub(super) rows: usize,
    pub(super) max_idle_ms: u64,
}

/// The arguments of `FT.AGGREGATE` behind the name of the index.
#[derive(Clone, Debug)]
pub struct AggregateArguments {
    query: Vec<u8>,
    search_options: Vec<Vec<u8>>,
    pub(super) steps: Vec<WrittenStep>,
    pub(super) adds_scores: bool,
    pub(super) paging: Option<PagingOptions>,
    /// From `DIALECT 3` on, a reply shows all that a path selects.
    pub(super) shows_all_matches: bool,
}

impl AggregateArguments {
    /// Reads the query and all that follows it.
    ///
    /// # Errors
    /// A word is unknown, missing, malformed or not supported, or the steps exceed a limit.
    pub fn parse(words: &[impl AsRef<[u8]>]) -> Result<AggregateArguments, SearchError> {
        AggregateArguments::in_dialect(words, 1)
    }

    /// As [`AggregateArguments::parse`], with the dialect that holds if the words name none.
    pub(crate) fn in_dialect(words: &[impl AsRef<[u8]>], dialect: u8) -> Result<AggregateArguments, SearchError> {
        check_count(words.len(), MAX_OPTION_WORDS + MAX_STEP_BYTES, "arguments")?;
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let mut reader = AggregateWords { rest: &words, step_bytes: 0 };
        let mut parsed = AggregateArguments {
            query: reader.take(1, "the query")?[0].to_vec(),
            search_options: Vec::new(),
            steps: Vec::new(),
            adds_scores: false,
            paging: None,
            shows_all_matches: dialect >= 3,
        };
        while !reader.rest.is_empty() {
            parsed.read_clause(&mut reader)?;
            check_count(parsed.steps.len(), MAX_STEPS, "steps")?;
        }
        Ok(parsed)
    }

    /// The text of the query.
    pub fn query(&self) -> &[u8] {
        &self.query
    }

    /// The words of the options that `FT.SEARCH` has too, in their order: `VERBATIM`, `PARAMS`, `DIALECT`, `SCORER`,
    /// `TIMEOUT`, `SLOP`, `INORDER` and `LANGUAGE`. Their values are not checked.
    pub fn search_options(&self) -> &[Vec<u8>] {
        &self.search_options
    }

    fn read_clause(&mut self, reader: &mut AggregateWords) -> Result<(), SearchError> {
        let clause = reader.rest;
        let keyword = shown(reader.take(1, "an option")?[0]).to_ascii_uppercase();
        match &*keyword {
            "VERBATIM" | "INORDER" | "SCORER" | "TIMEOUT" | "SLOP" | "LANGUAGE" | "DIALECT" | "PARAMS" => {
                let count = match &*keyword {
                    "VERBATIM" | "INORDER" => 0,
                    "PARAMS" => reader.count("PARAMS")?,
                    _ => 1,
                };
                let values = reader.take(count, &keyword)?;
                if keyword == "DIALECT" {
                    self.shows_all_matches = parse_number(values[0]).is_some_and(|dialect| dialect >= 3.0);
                }
                let words = &clause[..clause.len() - reader.rest.len()];
                check_count(self.search_options.len() + words.len(), MAX_OPTION_WORDS, "words of options")?;
                self.search_options.extend(words.iter().map(|word| word.to_vec()));
            }
            "ADDSCORES" => self.adds_scores = true,
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "WITHCURSOR" => self.paging = Some(reader.paging()?),
            "LOAD" => self.steps.push(reader.load()?),
            "GROUPBY" => self.steps.push(reader.group()?),
            "SORTBY" => self.steps.push(reader.sort()?),
            "FILTER" => self.steps.push(WrittenStep::Filter(reader.word("FILTER")?)),
            "APPLY" => {
                let expression = reader.word("APPLY")?;
                let name = if reader.skip("AS") { reader.word("AS")? } else { expression.clone() };
                self.steps.push(WrittenStep::Apply { expression, name });
            }
            "LIMIT" => {
                let (offset, count) = (reader.count("LIMIT")?, reader.count("LIMIT")?);
                if offset > 0 && count == 0 {
                    return Err(bad_arguments("LIMIT", "the offset must be 0 if the count is 0"));
                }
                self.steps.push(WrittenStep::Limit { offset, count });
            }
            "WITHSCHEMA" | "FORMAT" => return Err(SearchError::unsupported(&keyword, "replies have one format")),
            _ => return Err(SearchError::new(format!("ERR Unknown argument `{}` of FT.AGGREGATE", shown(clause[0])))),
        }
        Ok(())
    }
}

pub(super) fn bad_arguments(clause: &str, why: &str) -> SearchError {
    SearchError::new(format!("ERR Bad arguments for {clause}: {why}"))
}

/// The name of a property, whose `@` is optional.
pub(super) fn property_name(word: &[u8]) -> &[u8] {
    word.strip_prefix(b"@").unwrap_or(word)
}

pub(super) fn parse_count(word: &[u8]) -> Option<usize> {
    str::from_utf8(Some(word).filter(|word| word.len() <= 20)?).ok()?.parse().ok()
}

/// Whether the word is `DESC`, if it is a direction.
pub(super) fn parse_direction(word: &[u8]) -> Option<bool> {
    let is_descending = word.eq_ignore_ascii_case(b"DESC");
    (is_descending || word.eq_ignore_ascii_case(b"ASC")).then_some(is_descending)
}

struct AggregateWords<'a> {
    rest: &'a [&'a [u8]],
    /// The bytes that the steps have taken so far.
    step_bytes: usize,
}

impl<'a> AggregateWords<'a> {
    fn take(&mut self, count: usize, clause: &str) -> Result<&'a [&'a [u8]], SearchError> {
        let (taken, rest) =
            self.rest.split_at_checked(count).ok_or_else(|| bad_arguments(clause, "an argument is missing"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn skip(&mut self, keyword: &str) -> bool {
        let is_next = self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    /// A word of a step.
    fn word(&mut self, clause: &str) -> Result<Vec<u8>, SearchError> {
        let word = self.take(1, clause)?[0];
        self.step_bytes += word.len() + 1;
        check_size(self.step_bytes, MAX_STEP_BYTES, "the steps of the aggregation")?;
        Ok(word.to_vec())
    }

    fn count(&mut self, clause: &str) -> Result<usize, SearchError> {
        parse_count(self.take(1, clause)?[0]).ok_or_else(|| bad_arguments(clause, "expected a whole number from 0 on"))
    }

    /// A count, and so many words of a step.
    fn list(&mut self, clause: &str) -> Result<Vec<Vec<u8>>, SearchError> {
        let count = self.count(clause)?;
        check_count(count, MAX_PROPERTIES, "words in a list")?;
        (0..count).map(|_| self.word(clause)).collect()
    }

    fn paging(&mut self) -> Result<PagingOptions, SearchError> {
        let mut paging = PagingOptions { rows: DEFAULT_PAGE_ROWS, max_idle_ms: MAX_IDLE_MS };
        loop {
            if self.skip("COUNT") {
                paging.rows = Some(self.count("COUNT")?).filter(|&rows| rows > 0).unwrap_or(DEFAULT_PAGE_ROWS);
            } else if self.skip("MAXIDLE") {
                // redis-py multiplies seconds, and may send a fraction.
                let idle = parse_number(self.take(1, "MAXIDLE")?[0]).filter(|&idle| idle >= 1.0);
                let idle = idle.ok_or_else(|| bad_arguments("MAXIDLE", "expected milliseconds from 1 on"))?;
                paging.max_idle_ms = (idle as u64).min(MAX_IDLE_MS);
            } else {
                return Ok(paging);
            }
        }
    }

    fn load(&mut self) -> Result<WrittenStep, SearchError> {
        if self.skip("*") {
            return Ok(WrittenStep::LoadAll);
        }
        let (mut words, mut loads) = (self.list("LOAD")?.into_iter().peekable(), Vec::new());
        while let Some(word) = words.next() {
            let source = property_name(&word).to_vec();
            let name = match words.next_if(|word| word.eq_ignore_ascii_case(b"AS")) {
                Some(_) => {
                    words.next().ok_or_else(|| bad_arguments("LOAD", "the count must include AS and its name"))?
                }
                None => source.clone(),
            };
            loads.push((source, name));
        }
        Ok(WrittenStep::Load(loads))
    }

    fn group(&mut self) -> Result<WrittenStep, SearchError> {
        let by = self.list("GROUPBY")?.iter().map(|word| property_name(word).to_vec()).collect();
        let mut reducers = Vec::new();
        while self.skip("REDUCE") {
            let (function, arguments) = (self.word("REDUCE")?, self.list("REDUCE")?);
            let name = if self.skip("AS") {
                self.word("AS")?
            } else {
                let names: Vec<&[u8]> = arguments.iter().map(|word| property_name(word)).collect();
                [b"__generated_alias", &function[..], &names.join(&b',')].concat().to_ascii_lowercase()
            };
            reducers.push(WrittenReducer { function, arguments, name });
            check_count(reducers.len(), MAX_PROPERTIES, "properties in a row")?;
        }
        Ok(WrittenStep::Group { by, reducers })
    }

    fn sort(&mut self) -> Result<WrittenStep, SearchError> {
        let (mut words, mut by) = (self.list("SORTBY")?.into_iter().peekable(), Vec::new());
        while let Some(word) = words.next() {
            let direction = words.next_if(|word| parse_direction(word).is_some());
            by.push((property_name(&word).to_vec(), direction.and_then(|word| parse_direction(&word)) == Some(true)));
        }
        if by.is_empty() {
            return Err(bad_arguments("SORTBY", "it needs a property"));
        }
        let max = if self.skip("MAX") { Some(self.count("MAX")?) } else { None };
        Ok(WrittenStep::Sort { by, max: max.filter(|&max| max > 0) })
    }
}

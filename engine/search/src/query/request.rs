//! The arguments of `FT.SEARCH` and `FT.AGGREGATE`: the query, and which hits are wanted in which order and form.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::clause::{ClauseKind, ClauseTree, QueryPlan, WordProximity};
use super::parser::{MOST_HITS, QueryParser, WordRules, bound_of, slop_of};
use super::scanner::QueryScanner;
use super::scorer::ScoreFormula;
use crate::definition::SchemaFieldKind;
use crate::error::{named_twice, shown};
use crate::options::{OptionReader, bad_option, check_size, unknown_option};
use crate::text::StemLanguage;
use crate::{AggregateArguments, AggregateAttribute, AggregatePlan, IndexDefinition, SearchError, WantedContent};

/// A request is parsed without a pause, so its size is bounded.
const MOST_ARGUMENTS: usize = 32_768;
const MOST_BYTES: usize = 4 << 20;
const MOST_QUERY_BYTES: usize = 512 << 10;
const MOST_RETURNED: usize = 1024;
/// The work of a core on one question, unless `TIMEOUT` says otherwise; and the most that it can say.
const DEFAULT_TIMEOUT_MS: u64 = 10_000;
const MOST_TIMEOUT_MS: u64 = 60_000;

/// What `SORTBY` names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum SortTarget {
    Field(usize),
    /// The distance of the vector clause with this number.
    Distance(usize),
}

/// Where a named value of a hit comes from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ReturnedValue {
    Distance(usize),
    /// The wanted identifier with this number.
    Loaded(usize),
}

/// A parsed command.
#[derive(Debug)]
pub(crate) struct SearchRequest {
    pub(crate) plan: QueryPlan,
    pub(crate) formula: ScoreFormula,
    pub(super) payload: Vec<u8>,
    /// `INKEYS`.
    pub(crate) keys: Option<Vec<Vec<u8>>>,
    /// With whether the order descends.
    pub(crate) sort: Option<(SortTarget, bool)>,
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) timeout_ms: u64,
    pub(crate) shown: ShownParts,
    /// These precede the whole document, if that is wanted.
    pub(crate) returned: Vec<(Vec<u8>, ReturnedValue)>,
    /// What a returned hit is loaded with.
    pub(crate) wanted: WantedContent,
    /// The wanted identifier that has the payload.
    pub(crate) loaded_payload: Option<usize>,
    /// For `FT.AGGREGATE`.
    pub(crate) aggregation: Option<Arc<AggregatePlan>>,
}

/// What a reply shows of a hit besides its key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShownParts {
    pub(crate) score: bool,
    pub(crate) payload: bool,
    pub(crate) sort_key: bool,
    pub(crate) content: bool,
    /// From dialect 3 on, all that a path selects, as a JSON array.
    pub(crate) all_matches: bool,
}

/// The options as they are written.
#[derive(Default)]
struct WrittenOptions<'a> {
    dialect: usize,
    parameters: BTreeMap<&'a [u8], &'a [u8]>,
    is_verbatim: bool,
    /// `EXPANDER SYNONYM`.
    skips_stems: bool,
    keeps_stop_words: bool,
    language: Option<StemLanguage>,
    proximity: WordProximity,
    fields: Option<&'a [&'a [u8]]>,
    keys: Option<&'a [&'a [u8]]>,
    /// The words behind each `FILTER` and `GEOFILTER`.
    filters: Vec<&'a [&'a [u8]]>,
    formula: Option<ScoreFormula>,
    tangent_factor: Option<f64>,
    payload: &'a [u8],
    sort: Option<(&'a [u8], bool)>,
    limit: Option<(usize, usize)>,
    timeout_ms: u64,
    shown: ShownParts,
    returned: Option<&'a [&'a [u8]]>,
}

impl<'a> WrittenOptions<'a> {
    fn parse(arguments: &'a [&'a [u8]], default_dialect: u8) -> Result<WrittenOptions<'a>, SearchError> {
        let (mut options, mut words) = (WrittenOptions::default(), OptionReader { rest: arguments });
        if !(1..=4).contains(&default_dialect) {
            return Err(SearchError::new("ERR the default dialect must be a number from 1 to 4"));
        }
        (options.dialect, options.shown.content) = (default_dialect.into(), true);
        while !words.rest.is_empty() {
            options.read(&mut words)?;
        }
        Ok(options)
    }

    fn read(&mut self, words: &mut OptionReader<'a>) -> Result<(), SearchError> {
        let option = words.keyword();
        let word = words.value(&option)?;
        let refused = |why| Err(SearchError::unsupported(&option, why));
        match option.as_str() {
            "NOCONTENT" => self.shown.content = false,
            "WITHSCORES" => self.shown.score = true,
            "WITHPAYLOADS" => self.shown.payload = true,
            "WITHSORTKEYS" => self.shown.sort_key = true,
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "INORDER" => self.proximity.is_ordered = Some(true),
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "SLOP" => {
                let slop = slop_of(words.value(&option)?).ok_or_else(|| bad_option(&option, "it needs a count"))?;
                self.proximity.slop = Some(slop).filter(|slop| *slop != usize::MAX);
            }
            "LANGUAGE" => self.language = Some(StemLanguage::parse(words.value(&option)?)?),
            "SCORER" => self.formula = Some(ScoreFormula::parse(words.value(&option)?)?),
            "BM25STD_TANH_FACTOR" => match words.count(&option)? {
                factor @ 1..=10_000 => self.tangent_factor = Some(factor as f64),
                _ => return Err(bad_option(&option, "it needs a number from 1 to 10000")),
            },
            "PAYLOAD" => self.payload = words.value(&option)?,
            "TIMEOUT" => self.timeout_ms = words.count(&option)? as u64,
            "DIALECT" => match words.count(&option)? {
                dialect @ 1..=4 => self.dialect = dialect,
                _ => return Err(bad_option(&option, "it needs a number from 1 to 4")),
            },
            "INFIELDS" => self.fields = Some(words.list(&option)?).filter(|fields| !fields.is_empty()),
            "INKEYS" => self.keys = Some(words.list(&option)?),
            "RETURN" => self.returned = Some(words.list(&option)?),
            "FILTER" | "GEOFILTER" => {
                let filter = words.rest.split_off(..if option == "FILTER" { 3 } else { 5 });
                self.filters.push(filter.ok_or_else(|| bad_option(&option, "an argument is missing"))?);
            }
            "SORTBY" if self.sort.is_some() => return Err(bad_option(&option, "FT.SEARCH sorts by one field")),
            "SORTBY" => self.sort = Some((words.value(&option)?, !words.takes("ASC") && words.takes("DESC"))),
            "LIMIT" => match (words.count(&option)?, words.count(&option)?) {
                (1.., 0) => return Err(bad_option(&option, "the offset must be 0 if the count is 0")),
                (offset, _) if offset > MOST_HITS => {
                    return Err(SearchError::new(format!("ERR OFFSET exceeds maximum of {MOST_HITS}")));
                }
                (_, count) if count > MOST_HITS => {
                    return Err(SearchError::new(format!("ERR LIMIT exceeds maximum of {MOST_HITS}")));
                }
                limit => self.limit = Some(limit),
            },
            "PARAMS" => {
                let (pairs, []) = words.list(&option)?.as_chunks() else {
                    return Err(bad_option(&option, "names and values must come in pairs"));
                };
                if let Some([name, _]) =
                    pairs.iter().find(|[name, value]| self.parameters.insert(name, value).is_some())
                {
                    return Err(SearchError::new(format!("ERR Duplicate parameter `{}`", shown(name))));
                }
            }
            "SUMMARIZE" | "HIGHLIGHT" => return refused("an index does not know where in a text its words are"),
            "EXPANDER" if words.takes("SYNONYM") => self.skips_stems = true,
            "EXPANDER" => return refused("GridKV has only the expander SYNONYM"),
            "EXPLAINSCORE" => return refused("GridKV does not explain scores"),
            "FORMAT" if words.takes("STRING") => {}
            "FORMAT" => return refused("replies have only the format STRING"),
            _ => return Err(unknown_option(word)),
        }
        Ok(())
    }

    fn plan(&self, definition: &IndexDefinition, query: &[u8], makes_labels: bool) -> Result<QueryPlan, SearchError> {
        if query.len() > MOST_QUERY_BYTES {
            return Err(SearchError::new(format!("ERR a query may have at most {MOST_QUERY_BYTES} bytes")));
        }
        let bit_of = |name: &&[u8]| match definition.field_number(name).map(|field| &definition.fields[field].kind) {
            Some(SchemaFieldKind::Text { number, .. }) => 1 << number,
            _ => 0,
        };
        if let Some(name) = self.fields.into_iter().flatten().find(|name| self.dialect > 1 && bit_of(name) == 0) {
            return Err(bad_option("INFIELDS", &format!("`{}` is no TEXT field", shown(name))));
        }
        let rules = WordRules {
            language: (!self.skips_stems).then_some(self.language.unwrap_or(definition.language)),
            is_verbatim: self.is_verbatim,
            keeps_stop_words: self.keeps_stop_words,
            fields: self.fields.map_or(u128::MAX, |names| names.iter().map(bit_of).fold(0, |all, bit| all | bit)),
            makes_labels,
        };
        let scanner = QueryScanner::new(query, self.dialect, &self.parameters);
        let mut parser = QueryParser::new(scanner, definition, rules);
        let mut tree = parser.query()?;
        tree.inherit(self.proximity);
        let bound =
            |text| bound_of(text).ok_or_else(|| bad_option("FILTER", &format!("`{}` is no number", shown(text))));
        let mut parts = vec![tree];
        for filter in &self.filters {
            parts.push(match **filter {
                [name, least, most] => parser.numbers(name, bound(least)?, bound(most)?)?,
                [name, longitude, latitude, radius, unit] => {
                    parser.circle(name, [longitude, latitude, radius, unit])?
                }
                _ => unreachable!("a filter has three or five words"),
            });
        }
        let tree = ClauseTree::joined(true, parts).unwrap_or(ClauseTree::new(ClauseKind::Nothing, Vec::new()));
        Ok(QueryPlan::new(tree, parser.vectors))
    }
}

fn query_and_options<'a>(
    arguments: &'a [&'a [u8]],
    default_dialect: u8,
) -> Result<(&'a [u8], WrittenOptions<'a>), SearchError> {
    check_size(arguments, MOST_ARGUMENTS, MOST_BYTES)?;
    let (query, options) = arguments.split_first().ok_or_else(|| SearchError::new("ERR the query is missing"))?;
    Ok((query, WrittenOptions::parse(options, default_dialect)?))
}

/// The plan of a query, with the labels that `FT.EXPLAIN` shows.
pub(super) fn labelled_plan(
    definition: &IndexDefinition,
    arguments: &[&[u8]],
    default_dialect: u8,
) -> Result<QueryPlan, SearchError> {
    let (query, options) = query_and_options(arguments, default_dialect)?;
    options.plan(definition, query, true)
}

impl SearchRequest {
    /// Reads the arguments behind the name of the index.
    pub(crate) fn parse(
        definition: &IndexDefinition,
        is_aggregation: bool,
        arguments: &[&[u8]],
        default_dialect: u8,
    ) -> Result<SearchRequest, SearchError> {
        if is_aggregation {
            check_size(arguments, MOST_ARGUMENTS, MOST_BYTES)?;
            return SearchRequest::of_aggregation(
                definition,
                &AggregateArguments::in_dialect(arguments, default_dialect)?,
                default_dialect,
            );
        }
        let (query, options) = query_and_options(arguments, default_dialect)?;
        let mut request = SearchRequest::new(definition, query, &options)?;
        if let Some((written, is_descending)) = options.sort {
            let target = |name| {
                let distance = request.plan.distance_named(name).map(SortTarget::Distance);
                distance.or_else(|| definition.field_number(name).map(SortTarget::Field))
            };
            let unknown = || SearchError::new(format!("ERR Property `{}` not loaded nor in schema", shown(written)));
            let target = target(written).or_else(|| target(written.strip_prefix(b"@")?)).ok_or_else(unknown)?;
            request.sort = Some((target, is_descending));
        }
        match options.returned {
            _ if !options.shown.content => {}
            Some([]) => request.shown.content = false,
            Some(names) => request.return_named(definition, names)?,
            None => request.return_whole(definition),
        }
        let payload = definition.payload_input.filter(|_| options.shown.payload);
        request.loaded_payload = payload.map(|input| request.want(&definition.inputs()[input]));
        Ok(request)
    }

    fn new(definition: &IndexDefinition, query: &[u8], options: &WrittenOptions) -> Result<SearchRequest, SearchError> {
        let (offset, count) = options.limit.unwrap_or((0, 10));
        Ok(SearchRequest {
            plan: options.plan(definition, query, false)?,
            formula: match (options.formula, options.tangent_factor) {
                (Some(ScoreFormula::Tangent(_)), Some(factor)) => ScoreFormula::Tangent(factor),
                (formula, _) => formula.unwrap_or(ScoreFormula::Standard),
            },
            payload: options.payload.to_vec(),
            keys: options.keys.map(|keys| keys.iter().map(|key| key.to_vec()).collect()),
            sort: None,
            offset,
            count,
            timeout_ms: if options.timeout_ms == 0 {
                DEFAULT_TIMEOUT_MS
            } else {
                options.timeout_ms.min(MOST_TIMEOUT_MS)
            },
            shown: ShownParts { all_matches: options.dialect >= 3, ..options.shown },
            returned: Vec::new(),
            wanted: WantedContent::default(),
            loaded_payload: None,
            aggregation: None,
        })
    }

    fn of_aggregation(
        definition: &IndexDefinition,
        arguments: &AggregateArguments,
        default_dialect: u8,
    ) -> Result<SearchRequest, SearchError> {
        let options: Vec<&[u8]> = arguments.search_options().iter().map(Vec::as_slice).collect();
        let request =
            SearchRequest::new(definition, arguments.query(), &WrittenOptions::parse(&options, default_dialect)?)?;
        let distances: Vec<Vec<u8>> = request.plan.vectors.iter().filter_map(|clause| clause.name.clone()).collect();
        let attribute = |name: &[u8]| {
            let field = &definition.fields[definition.field_number(name)?];
            let is_text = matches!(field.kind, SchemaFieldKind::Text { .. } | SchemaFieldKind::Tag { .. });
            Some(AggregateAttribute {
                identifier: field.identifier.clone(),
                is_numeric: field.kind == SchemaFieldKind::Numeric,
                is_sortable: field.is_sortable,
                is_folded: is_text && field.is_sortable && !field.is_sorted_raw,
            })
        };
        let plan = AggregatePlan::new(arguments, definition.is_json(), &distances, attribute)?;
        let shown = ShownParts { score: plan.needs_scores(), ..ShownParts::default() };
        Ok(SearchRequest { count: 0, shown, aggregation: Some(Arc::new(plan)), ..request })
    }

    fn want(&mut self, identifier: &[u8]) -> usize {
        let wanted = &mut self.wanted.identifiers;
        wanted.iter().position(|known| known == identifier).unwrap_or_else(|| {
            wanted.push(identifier.to_vec());
            wanted.len() - 1
        })
    }

    fn return_named(&mut self, definition: &IndexDefinition, names: &[&[u8]]) -> Result<(), SearchError> {
        check_size(names, 3 * MOST_RETURNED, 256 << 10).map_err(|_| bad_option("RETURN", "it names too much"))?;
        let mut words = OptionReader { rest: names };
        while let Some(source) = words.next() {
            let name = if words.takes("AS") { words.value("RETURN")? } else { source };
            let value = match (self.plan.distance_named(source), definition.field_number(source)) {
                (Some(vector), _) => ReturnedValue::Distance(vector),
                (None, Some(field)) => ReturnedValue::Loaded(self.want(&definition.fields[field].identifier)),
                // No document has it, as no hash has a field that is misspelt.
                (None, None) if definition.is_json() && !source.starts_with(b"$") => continue,
                (None, None) => ReturnedValue::Loaded(self.want(source)),
            };
            match self.returned.iter().find(|known| known.0 == name) {
                Some(known) if known.1 == value => continue,
                Some(_) => return Err(named_twice(name)),
                None => self.returned.push((name.to_vec(), value)),
            }
            if self.returned.len() > MOST_RETURNED {
                return Err(bad_option("RETURN", &format!("it may name at most {MOST_RETURNED} values")));
            }
        }
        Ok(())
    }

    /// Without `RETURN`, a hit shows its distances, the field that it is sorted by, and the whole document.
    fn return_whole(&mut self, definition: &IndexDefinition) {
        self.wanted.whole = true;
        for (number, clause) in self.plan.vectors.iter().enumerate() {
            self.returned.extend(clause.name.clone().map(|name| (name, ReturnedValue::Distance(number))));
        }
        if let Some((SortTarget::Field(field), _)) = self.sort {
            let field = &definition.fields[field];
            let value = ReturnedValue::Loaded(self.want(&field.identifier));
            self.returned.push((field.name.clone(), value));
        }
    }

    /// Whether a score is shown, or decides the order.
    pub(crate) fn needs_scores(&self) -> bool {
        self.shown.score && (self.count > 0 || self.aggregation.is_some()) || self.sort.is_none() && self.count > 0
    }

    /// Whether the cores need the counts of the whole index before they can score.
    pub(crate) fn needs_counts(&self) -> bool {
        self.needs_scores() && self.formula.needs_counts() && self.plan.scored_words().next().is_some()
    }

    /// Whether all hits have the same score, whatever the documents are.
    pub(crate) fn scores_alike(&self, definition: &IndexDefinition) -> bool {
        self.plan.matches_alike() && !self.formula.reads_document() && definition.score_input.is_none()
    }

    /// Whether the reply needs more of a hit than the index has.
    pub(crate) fn needs_content(&self) -> bool {
        self.wanted.whole || !self.wanted.identifiers.is_empty()
    }
}

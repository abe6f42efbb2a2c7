//! The grammar of queries. Words are lowered and stemmed here, and fields are looked up.
//!
//! ```text
//!   from dialect 2                       dialect 1
//!   group  = all { "|" all }             group = any { any }
//!   all    = clause { clause }           any   = clause { "|" clause }
//!   clause = { "-" | "~" } atom { "=>{" attributes "}" }
//!   query  = group [ "=>[KNN …]" ]       In dialect 1, plain words in a row are one atom.
//! ```
//!
//! A rule returns `None` for a clause of stop words, which is left out as if it had not been written.

use std::borrow::Cow;
use std::fmt::Arguments;

use super::clause::{ClauseKind, ClauseTree, VectorClause, VectorReach, WordProximity};
use super::scanner::{QueryScanner, StarredText};
use crate::definition::{MOST_WEIGHT, SchemaFieldKind};
use crate::error::shown;
use crate::geo::SearchCircle;
use crate::options::{count_of, number_of};
use crate::term::{self, TermSieve};
use crate::text::{MOST_WORD_BYTES, StemLanguage, WordPattern, is_word_byte, lowered, take_word};
use crate::{HybridPolicy, IndexDefinition, SearchError, VectorQueryOptions};

/// Brackets, signs and fields inside each other.
const MOST_DEPTH: usize = 128;
/// Words, patterns, ranges, lists of tags, signs and attributes. A circle counts as [`CLAUSES_OF_CIRCLE`].
const MOST_CLAUSES: usize = 4096;
const CLAUSES_OF_CIRCLE: usize = 32;
const MOST_TAGS: usize = 16_384;
/// The words in the groups of synonyms of each word, together.
const MOST_SYNONYMS: usize = 16_384;
const MOST_VECTOR_CLAUSES: usize = 32;
/// The hits that one query may rank: the count of a `KNN`, or the end of a `LIMIT`.
pub(super) const MOST_HITS: usize = 1_000_000;

type ParsedClause = Result<Option<ClauseTree>, SearchError>;

/// The options of a command that change what its words mean.
pub(super) struct WordRules {
    /// `None` if no stems are wanted.
    pub(super) language: Option<StemLanguage>,
    pub(super) is_verbatim: bool,
    pub(super) keeps_stop_words: bool,
    /// The text fields of `INFIELDS`.
    pub(super) fields: u128,
    pub(super) makes_labels: bool,
}

/// Where a clause stands.
#[derive(Clone, Copy)]
struct ClauseScope {
    /// The text fields that a clause above it has named.
    fields: Option<u128>,
    depth: usize,
}

/// Reads one query.
pub(super) struct QueryParser<'a> {
    scanner: QueryScanner<'a>,
    definition: &'a IndexDefinition,
    rules: WordRules,
    /// The text fields that are indexed, those that are stemmed, and those that index an empty text.
    indexed_fields: u128,
    stemmed_fields: u128,
    empty_fields: u128,
    clauses: usize,
    tags: usize,
    synonyms: usize,
    pub(super) vectors: Vec<VectorClause>,
}

fn beyond(most: usize, things: &str) -> SearchError {
    SearchError::new(format!("ERR a query may have at most {most} {things}"))
}

fn no_empty_values() -> SearchError {
    SearchError::new("ERR Use `INDEXEMPTY` in field creation to index and find empty strings")
}

fn lossy(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(text)
}

fn checked_length(word: &[u8]) -> Result<&[u8], SearchError> {
    if word.len() > MOST_WORD_BYTES { Err(beyond(MOST_WORD_BYTES, "bytes in a word or a tag")) } else { Ok(word) }
}

impl<'a> QueryParser<'a> {
    pub(super) fn new(scanner: QueryScanner<'a>, definition: &'a IndexDefinition, rules: WordRules) -> Self {
        QueryParser {
            scanner,
            definition,
            rules,
            indexed_fields: definition.text_fields(|_| true),
            stemmed_fields: definition
                .text_fields(|own| matches!(own.kind, SchemaFieldKind::Text { is_stemmed: true, .. })),
            empty_fields: definition.text_fields(|own| own.indexes_empty),
            clauses: 0,
            tags: 0,
            synonyms: 0,
            vectors: Vec::new(),
        }
    }

    pub(super) fn query(&mut self) -> Result<ClauseTree, SearchError> {
        if self.scanner.rest().trim_ascii() == b"*" {
            return self.leaf(ClauseKind::Everything, format_args!("<WILDCARD>"));
        }
        let tree = match self.scanner.skip_separators() {
            Some(_) => self.group(ClauseScope { fields: None, depth: 0 })?,
            None => None,
        };
        if self.scanner.takes_all(["=>", "["]) {
            self.nearest()?;
        }
        if self.scanner.skip_separators().is_some() {
            return Err(self.scanner.error("the query should end here"));
        }
        tree.map_or_else(|| self.nothing(), Ok)
    }

    fn count_clause(&mut self) -> Result<(), SearchError> {
        self.clauses += 1;
        if self.clauses > MOST_CLAUSES { Err(beyond(MOST_CLAUSES, "clauses")) } else { Ok(()) }
    }

    fn leaf(&mut self, kind: ClauseKind, label: Arguments) -> Result<ClauseTree, SearchError> {
        self.count_clause()?;
        let label = if self.rules.makes_labels { label.to_string() } else { String::new() };
        Ok(ClauseTree { label, ..ClauseTree::new(kind, Vec::new()) })
    }

    fn nothing(&mut self) -> Result<ClauseTree, SearchError> {
        self.leaf(ClauseKind::Nothing, format_args!("<empty>"))
    }

    fn is_old(&self) -> bool {
        self.scanner.dialect == 1
    }

    /// Whether a clause may begin here.
    fn has_more(&mut self) -> bool {
        !matches!(self.scanner.skip_separators(), None | Some(b')' | b'|' | b'='))
    }

    fn takes_bar(&mut self) -> bool {
        self.scanner.skip_separators() == Some(b'|') && self.scanner.takes("|")
    }

    fn group(&mut self, scope: ClauseScope) -> ParsedClause {
        let mut alternatives = Vec::new();
        loop {
            let mut parts = Vec::new();
            loop {
                parts.extend(if self.is_old() { self.old_alternatives(scope)? } else { self.clause(scope)? });
                if !self.has_more() {
                    break;
                }
            }
            alternatives.extend(ClauseTree::joined(true, parts));
            if !self.takes_bar() {
                return Ok(ClauseTree::joined(false, alternatives));
            }
        }
    }

    fn old_alternatives(&mut self, scope: ClauseScope) -> ParsedClause {
        let mut alternatives = Vec::from_iter(self.clause(scope)?);
        while self.takes_bar() {
            alternatives.extend(self.clause(scope)?);
        }
        Ok(ClauseTree::joined(false, alternatives))
    }

    fn clause(&mut self, scope: ClauseScope) -> ParsedClause {
        let scope = ClauseScope { depth: scope.depth + 1, ..scope };
        if scope.depth > MOST_DEPTH {
            return Err(beyond(MOST_DEPTH, "levels of clauses"));
        }
        let sign = self.scanner.skip_separators();
        if sign == Some(b'~') || sign == Some(b'-') && self.negative_number().is_none() {
            self.scanner.at += 1;
            let kind = if sign == Some(b'~') { ClauseKind::Optional } else { ClauseKind::Not };
            self.count_clause()?;
            return Ok(self.clause(scope)?.map(|part| ClauseTree::new(kind, vec![part])));
        }
        let mut tree = self.atom(scope)?;
        while self.scanner.takes_all(["=>", "{"]) {
            let vector = match tree.as_ref().map(|tree| &tree.kind) {
                Some(ClauseKind::Near(vector)) => Some(*vector),
                _ => None,
            };
            self.attributes(tree.as_mut(), vector)?;
        }
        Ok(tree)
    }

    /// The length of a word such as `-20`, which is no negation.
    fn negative_number(&self) -> Option<usize> {
        let behind = self.scanner.rest().strip_prefix(b"-")?;
        let digits = behind.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let goes_on = behind.get(digits).is_some_and(|byte| is_word_byte(*byte) || b"\\*".contains(byte));
        (digits > 0 && !goes_on).then_some(1 + digits)
    }

    fn atom(&mut self, scope: ClauseScope) -> ParsedClause {
        let fields = scope.fields.unwrap_or(u128::MAX) & self.rules.fields & self.indexed_fields;
        if let Some(pattern) = self.scanner.wildcard()? {
            let sieve = wildcard_sieve(&term::WORD, &lowered(checked_length(pattern)?))?;
            return self
                .leaf(ClauseKind::Words(sieve, fields), format_args!("WILDCARD{{{}}}", lossy(pattern)))
                .map(Some);
        }
        match self.scanner.peek() {
            Some(b'(') => {
                self.scanner.at += 1;
                let tree = self.group(scope)?;
                self.scanner.expect(")")?;
                Ok(tree)
            }
            Some(b'@') if scope.fields.is_none() || self.is_old() => self.field_clause(scope),
            Some(b'"' | b'\'') => self.phrase(fields),
            Some(b'%') => self.fuzzy(fields).map(Some),
            _ => self.words(fields),
        }
    }

    /// A word, a word with stars, a lone star, or `ismissing`.
    fn words(&mut self, fields: u128) -> ParsedClause {
        let start = self.scanner.at;
        if !self.is_old() && self.scanner.takes_keyword("ismissing") && self.scanner.takes_all(["(", "@"]) {
            return self.missing().map(Some);
        }
        self.scanner.at = start;
        let has_star_before = self.scanner.takes_at_once("*");
        if has_star_before && !self.is_old() && !self.is_at_word() && self.scanner.peek() != Some(b'$') {
            return self.leaf(ClauseKind::Everything, format_args!("<WILDCARD>")).map(Some);
        }
        let text = match self.negative_number() {
            Some(length) => {
                let number = self.scanner.rest()[..length].to_vec();
                self.scanner.at += length;
                number
            }
            None => self.scanner.word_or_parameter()?,
        };
        let text = lowered(checked_length(&text)?);
        let word = StarredText { text, has_star_before, has_star_behind: self.scanner.takes_at_once("*") };
        if word.has_star_before || word.has_star_behind {
            let label = format_args!("{}{{{}}}", if has_star_before { "SUFFIX" } else { "PREFIX" }, lossy(&word.text));
            return self.leaf(ClauseKind::Words(starred_sieve(&term::WORD, &word), fields), label).map(Some);
        }
        let mut row = Vec::from_iter(self.word(&word.text, fields, !self.rules.is_verbatim)?);
        while self.is_old() && self.scanner.skip_separators().is_some() && self.is_at_word() {
            let (start, text) = (self.scanner.at, self.scanner.name()?);
            if self.scanner.peek() == Some(b'*') {
                self.scanner.at = start;
                break;
            }
            row.extend(self.word(&lowered(checked_length(&text)?), fields, !self.rules.is_verbatim)?);
        }
        Ok(ClauseTree::joined(true, row))
    }

    fn is_at_word(&self) -> bool {
        self.scanner.peek().is_some_and(|byte| is_word_byte(byte) || byte == b'\\')
    }

    /// A word in lower case. If it expands, it also finds its stem, the words that have that stem, and its synonyms.
    fn word(&mut self, word: &[u8], fields: u128, expands: bool) -> ParsedClause {
        if word.is_empty() && fields & self.empty_fields == 0 {
            return Err(no_empty_values());
        } else if !self.rules.keeps_stop_words && self.definition.is_stop_word(word) {
            return self.count_clause().map(|()| None);
        }
        let only = |head: &[u8], word: &[u8], fields| {
            ClauseKind::Words(TermSieve::exactly(vec![[head, word].concat()]), fields)
        };
        let mut forms = vec![self.leaf(only(&term::WORD, word, fields), format_args!("{}", lossy(word)))?];
        let stemmed = fields & self.stemmed_fields;
        if let Some(language) = self.rules.language.filter(|_| expands && stemmed != 0 && !word.is_empty()) {
            let stem = language.stem(word);
            let heads = [(term::STEM, "+"), (term::WORD, "")];
            for (head, mark) in &heads[..if *stem == *word { 1 } else { 2 }] {
                // The forms of a word are one clause for the limit.
                self.clauses -= 1;
                forms.push(self.leaf(only(head, &stem, stemmed), format_args!("{mark}{}(expanded)", lossy(&stem)))?);
            }
        }
        if expands {
            forms.extend(self.synonyms(word, fields)?);
        }
        Ok(ClauseTree::joined(false, forms))
    }

    /// The synonyms of a word, which score together as one more form of it.
    fn synonyms(&mut self, word: &[u8], fields: u128) -> ParsedClause {
        let mut terms = Vec::new();
        for synonym in self.definition.synonym_groups.of(word) {
            self.synonyms += 1;
            if self.synonyms > MOST_SYNONYMS {
                return Err(beyond(MOST_SYNONYMS, "synonyms of its words"));
            }
            terms.extend((synonym != word).then(|| [&term::WORD, synonym].concat()));
        }
        if terms.is_empty() {
            return Ok(None);
        }
        self.clauses -= 1;
        let kind = ClauseKind::Words(TermSieve::exactly(terms), fields);
        self.leaf(kind, format_args!("SYNONYMS{{{}}}", lossy(word))).map(Some)
    }

    fn phrase(&mut self, fields: u128) -> ParsedClause {
        let (mut text, mut word, mut words) = (self.scanner.quoted()?, Vec::new(), Vec::new());
        if text.is_empty() {
            return self.word(b"", fields, false);
        }
        if self.scanner.takes_at_once("*") {
            let word =
                StarredText { text: lowered(checked_length(text)?), has_star_before: false, has_star_behind: true };
            let kind = ClauseKind::Words(starred_sieve(&term::WORD, &word), fields);
            return self.leaf(kind, format_args!("PREFIX{{{}}}", lossy(text))).map(Some);
        }
        while !text.is_empty() {
            take_word(&mut text, &mut word);
            if !word.is_empty() {
                words.extend(self.word(checked_length(&word)?, fields, false)?);
            }
        }
        let exact = ClauseKind::All(WordProximity { slop: Some(0), is_ordered: Some(true) });
        Ok(if words.len() > 1 { Some(ClauseTree::new(exact, words)) } else { words.pop() })
    }

    fn fuzzy(&mut self, fields: u128) -> Result<ClauseTree, SearchError> {
        let edits = (0..3).take_while(|_| self.scanner.takes("%")).count();
        let word = lowered(checked_length(&self.scanner.word_or_parameter()?)?);
        (0..edits).try_for_each(|_| self.scanner.expect("%"))?;
        let sieve = TermSieve::pattern(&term::WORD, b"", WordPattern::fuzzy(&word, edits)?);
        self.leaf(ClauseKind::Words(sieve, fields), format_args!("FUZZY{{{}}}", lossy(&word)))
    }

    /// The number of a field, if it is of this type. In dialect 1, any other name matches nothing.
    fn field(&self, name: &[u8], kind: Option<&str>) -> Result<Option<usize>, SearchError> {
        let number = self.definition.field_number(name);
        let is_fit = |number: &usize| kind.is_none_or(|kind| self.definition.fields[*number].kind.name() == kind);
        match number.filter(is_fit) {
            None if !self.is_old() && number.is_none() => {
                Err(SearchError::new(format!("ERR Unknown field at offset {} near {}", self.scanner.at, shown(name))))
            }
            None if !self.is_old() => Err(self.scanner.error(&format!(
                "Expected a {} field, not `{}`",
                kind.unwrap_or_default(),
                shown(name)
            ))),
            fit => Ok(fit),
        }
    }

    fn missing(&mut self) -> Result<ClauseTree, SearchError> {
        let name = self.scanner.name()?;
        self.scanner.expect(")")?;
        let field = self.field(&name, None)?.filter(|field| self.definition.fields[*field].indexes_missing);
        let refusal =
            || SearchError::new(format!("ERR 'ismissing' needs INDEXMISSING on the field `{}`", shown(&name)));
        let sieve = TermSieve::exactly(vec![term::missing_term(field.ok_or_else(refusal)?).to_vec()]);
        self.leaf(ClauseKind::Values(sieve), format_args!("ISMISSING{{{}}}", lossy(&name)))
    }

    fn field_clause(&mut self, scope: ClauseScope) -> ParsedClause {
        self.scanner.at += 1;
        let name = self.scanner.name()?;
        let operators = if self.is_old() { &[][..] } else { &["==", "!=", ">=", "<=", ">", "<"] };
        if let Some(operator) = operators.iter().find(|operator| self.scanner.takes(operator)) {
            return self.comparison(&name, operator).map(Some);
        } else if self.scanner.takes_all([":", "{"]) {
            return self.tag_list(&name).map(Some);
        } else if self.scanner.takes_all([":", "["]) {
            return self.range(&name).map(Some);
        }
        let (mut name, mut fields) = (name, 0);
        loop {
            let kind = self.field(&name, Some("TEXT"))?.map(|field| &self.definition.fields[field].kind);
            if let Some(SchemaFieldKind::Text { number, .. }) = kind {
                fields |= 1 << number;
            }
            if !self.scanner.takes("|") {
                break;
            }
            self.count_clause()?;
            self.scanner.takes("@");
            name = self.scanner.name()?;
        }
        self.scanner.expect(":")?;
        let scope = ClauseScope { fields: Some(fields), ..scope };
        if self.is_old() { self.old_alternatives(scope) } else { self.clause(scope) }
    }

    fn tag_list(&mut self, name: &[u8]) -> Result<ClauseTree, SearchError> {
        let number = self.field(name, Some("TAG"))?;
        let field = number.map(|number| &self.definition.fields[number]);
        let keeps_case =
            field.is_some_and(|own| matches!(own.kind, SchemaFieldKind::Tag { is_case_sensitive: true, .. }));
        let in_case = |tag: &[u8]| checked_length(tag).map(|tag| if keeps_case { tag.to_vec() } else { lowered(tag) });
        let (head, written) = (term::tag_head(number.unwrap_or_default()), self.scanner.rest());
        let (mut exact, mut sieves) = (Vec::new(), Vec::new());
        loop {
            self.tags += 1;
            if self.tags > MOST_TAGS {
                return Err(beyond(MOST_TAGS, "tags"));
            } else if sieves.len() > MOST_CLAUSES {
                return Err(beyond(MOST_CLAUSES, "clauses"));
            }
            self.scanner.skip_spaces();
            if let Some(pattern) = self.scanner.wildcard()? {
                sieves.push(wildcard_sieve(&head, &in_case(pattern)?)?);
            } else {
                let mut tag = self.scanner.tag()?;
                tag.text = in_case(&tag.text)?;
                if tag.has_star_before || tag.has_star_behind {
                    sieves.push(starred_sieve(&head, &tag));
                } else if tag.text.is_empty() && field.is_some_and(|field| !field.indexes_empty) {
                    return Err(no_empty_values());
                } else {
                    exact.push([&head[..], &tag.text].concat());
                }
            }
            if !self.scanner.takes("|") {
                break;
            }
        }
        let written = &written[..(written.len() - self.scanner.rest().len()).min(256)];
        self.scanner.expect("}")?;
        if field.is_none() {
            return self.nothing();
        }
        sieves.extend((!exact.is_empty()).then(|| TermSieve::exactly(exact)));
        let leaf =
            |sieve| self.leaf(ClauseKind::Tags(sieve), format_args!("TAG:@{} {{{}}}", lossy(name), lossy(written)));
        let leaves = sieves.into_iter().map(leaf).collect::<Result<_, _>>()?;
        Ok(ClauseTree::joined(false, leaves).expect("a list has a tag"))
    }

    /// A number, and whether it is excluded.
    fn bound(&mut self) -> Result<(f64, bool), SearchError> {
        let is_excluded = self.scanner.takes("(");
        let is_negated = self.scanner.rest().starts_with(b"-$");
        self.scanner.at += usize::from(is_negated || self.scanner.rest().starts_with(b"+$"));
        let value = self.scanner.value()?;
        let (number, is_marked) =
            bound_of(value).ok_or_else(|| self.scanner.error(&format!("`{}` is no number", shown(value))))?;
        Ok((if is_negated { -number } else { number }, is_excluded || is_marked))
    }

    fn comparison(&mut self, name: &[u8], operator: &str) -> Result<ClauseTree, SearchError> {
        let (number, _) = self.bound()?;
        let own = (number, matches!(operator, "<" | ">"));
        let tree = match operator {
            ">" | ">=" => self.numbers(name, own, (f64::INFINITY, false)),
            "<" | "<=" => self.numbers(name, (f64::NEG_INFINITY, false), own),
            _ => self.numbers(name, own, own),
        }?;
        Ok(if operator == "!=" { ClauseTree::new(ClauseKind::Not, vec![tree]) } else { tree })
    }

    /// Also for the option `FILTER`.
    pub(super) fn numbers(
        &mut self,
        name: &[u8],
        least: (f64, bool),
        most: (f64, bool),
    ) -> Result<ClauseTree, SearchError> {
        let Some(field) = self.field(name, Some("NUMERIC"))? else { return self.nothing() };
        let [from, to] = [least.1, most.1].map(|is_excluded| if is_excluded { "<" } else { "<=" });
        let label = format_args!("NUMERIC {{{:.6} {from} @{} {to} {:.6}}}", least.0, lossy(name), most.0);
        self.leaf(ClauseKind::Values(TermSieve::numbers(field, least, most)), label)
    }

    /// Also for the option `GEOFILTER`.
    pub(super) fn circle(&mut self, name: &[u8], words: [&[u8]; 4]) -> Result<ClauseTree, SearchError> {
        let refusal = "ERR Invalid GeoFilter: it needs a longitude, a latitude, a radius, and m, km, mi or ft";
        let circle = SearchCircle::parse(words).ok_or_else(|| SearchError::new(refusal))?;
        let Some(field) = self.field(name, Some("GEO"))? else { return self.nothing() };
        self.clauses += CLAUSES_OF_CIRCLE - 1;
        let SearchCircle { centre, metres } = circle;
        let label = format_args!("GEO {}:{{{},{} --> {metres} m}}", lossy(name), centre.longitude, centre.latitude);
        self.leaf(ClauseKind::Values(TermSieve::circle(field, circle)), label)
    }

    /// What stands between square brackets.
    fn range(&mut self, name: &[u8]) -> Result<ClauseTree, SearchError> {
        if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].iter().any(|word| self.scanner.takes_keyword(word)) {
            return Err(SearchError::unsupported("A query for shapes", "GridKV indexes points, but no polygons"));
        } else if self.scanner.takes_keyword("VECTOR_RANGE") {
            let radius = number_of(self.scanner.value()?).filter(|radius| *radius >= 0.0);
            let radius = radius.ok_or_else(|| self.scanner.error("the radius must be a number, and not negative"))?;
            let number = self.vector_clause(name, VectorReach::Within(radius))?;
            self.scanner.expect("]")?;
            return self.leaf(ClauseKind::Near(number), format_args!("VECTOR {{@{} within {radius}}}", lossy(name)));
        }
        let start = self.scanner.at;
        let least = self.bound()?;
        if !self.is_old() && !least.1 && self.scanner.takes("]") {
            return self.numbers(name, least, least);
        }
        self.scanner.takes(",");
        let most = self.bound()?;
        if self.scanner.takes("]") {
            return self.numbers(name, least, most);
        }
        self.scanner.at = start;
        let mut words = [&[][..]; 4];
        for word in &mut words {
            *word = self.scanner.value()?;
            self.scanner.takes(",");
        }
        self.scanner.expect("]")?;
        self.circle(name, words)
    }

    /// Reads the parameter that has the vector, and returns the number of the new clause.
    fn vector_clause(&mut self, name: &[u8], reach: VectorReach) -> Result<usize, SearchError> {
        self.scanner.expect("$")?;
        let bytes = self.scanner.parameter()?;
        let found = self.field(name, Some("VECTOR"))?.map(|field| (field, &self.definition.fields[field].kind));
        let Some((field, SchemaFieldKind::Vector(schema))) = found else {
            return Err(self.scanner.error("Expected a VECTOR field"));
        };
        if self.vectors.len() == MOST_VECTOR_CLAUSES {
            return Err(beyond(MOST_VECTOR_CLAUSES, "clauses with vectors"));
        }
        let (vector, options) = (schema.vector_of_bytes(bytes)?, VectorQueryOptions::default());
        self.vectors.push(VectorClause { field, vector, reach, options, name: None });
        Ok(self.vectors.len() - 1)
    }

    /// What follows `=>[`.
    fn nearest(&mut self) -> Result<(), SearchError> {
        if self.is_old() || !self.scanner.takes_keyword("KNN") {
            return Err(self.scanner.error("KNN is expected, which needs DIALECT 2"));
        }
        let count = count_of(self.scanner.value()?).ok_or_else(|| self.scanner.error("KNN needs a count"))?;
        if count > MOST_HITS {
            return Err(beyond(MOST_HITS, "nearest neighbours"));
        }
        self.scanner.expect("@")?;
        let field = self.scanner.name()?;
        let number = self.vector_clause(&field, VectorReach::Nearest(count))?;
        while !self.scanner.takes("]") {
            self.count_clause()?;
            let option = self.scanner.name()?.to_ascii_uppercase();
            let value = self.scanner.value()?;
            self.vector_option(number, if option == b"AS" { b"YIELD_DISTANCE_AS" } else { &option }, value)?;
        }
        if self.scanner.takes_all(["=>", "{"]) {
            self.attributes(None, Some(number))?;
        }
        self.vectors[number].name.get_or_insert_with(|| [&b"__"[..], &field, b"_score"].concat());
        Ok(())
    }

    /// What follows `=>{`.
    fn attributes(&mut self, mut tree: Option<&mut ClauseTree>, vector: Option<usize>) -> Result<(), SearchError> {
        // Alternatives and signs hand a proximity down to their groups of words.
        let mut below = WordProximity::default();
        while !self.scanner.takes("}") {
            self.count_clause()?;
            self.scanner.expect("$")?;
            let name = self.scanner.name()?.to_ascii_uppercase();
            self.scanner.expect(":")?;
            let value = self.scanner.value()?;
            let truth = ["false", "true"].iter().position(|word| value.eq_ignore_ascii_case(word.as_bytes()));
            let truth = truth.or(count_of(value)).map(|truth| truth != 0).ok_or_else(|| bad_value(&name, value));
            let (mut weight, mut proximity) = (None, WordProximity::default());
            match (&name[..], vector) {
                (b"WEIGHT" | b"SLOP" | b"INORDER", Some(_)) if tree.is_none() => {
                    let feature = format!("${} on a KNN", shown(&name).to_lowercase());
                    return Err(SearchError::unsupported(&feature, "give it to a clause before the KNN"));
                }
                (b"WEIGHT", _) => {
                    let number = number_of(value).filter(|weight| (0.0..=MOST_WEIGHT).contains(weight));
                    weight = Some(number.ok_or_else(|| bad_value(&name, value))?);
                }
                (b"SLOP", _) => proximity.slop = Some(slop_of(value).ok_or_else(|| bad_value(&name, value))?),
                (b"INORDER", _) => proximity.is_ordered = Some(truth?),
                (b"PHONETIC", _) if truth == Ok(false) => {}
                (b"PHONETIC", _) => {
                    return Err(SearchError::unsupported("$phonetic", "GridKV does not match words by their sound"));
                }
                (_, Some(vector)) => self.vector_option(vector, &name, value)?,
                (_, None) => return Err(SearchError::new(format!("ERR Invalid attribute {}", shown(&name)))),
            }
            if let Some(tree) = &mut tree {
                tree.weight = weight.unwrap_or(tree.weight);
                if let ClauseKind::All(own) = &mut tree.kind {
                    (own.slop, own.is_ordered) = (proximity.slop.or(own.slop), proximity.is_ordered.or(own.is_ordered));
                } else {
                    below = WordProximity {
                        slop: proximity.slop.or(below.slop),
                        is_ordered: proximity.is_ordered.or(below.is_ordered),
                    };
                }
            }
            self.scanner.takes(";");
        }
        if let Some(tree) = tree.filter(|_| below != WordProximity::default()) {
            tree.inherit(below);
        }
        Ok(())
    }

    fn vector_option(&mut self, number: usize, option: &[u8], value: &[u8]) -> Result<(), SearchError> {
        let is_taken = self.vectors.iter().any(|clause| clause.name.as_deref() == Some(value));
        let clause = &mut self.vectors[number];
        let kind = &self.definition.fields[clause.field].kind;
        let is_hnsw = matches!(kind, SchemaFieldKind::Vector(schema) if schema.is_hnsw());
        let is_nearest = matches!(clause.reach, VectorReach::Nearest(_));
        let count =
            count_of(value).filter(|count| (1..=MOST_HITS).contains(count)).ok_or_else(|| bad_value(option, value));
        let share =
            number_of(value).filter(|share| *share > 0.0 && share.is_finite()).ok_or_else(|| bad_value(option, value));
        match option {
            b"YIELD_DISTANCE_AS" if is_taken || clause.name.is_some() => {
                return Err(SearchError::new(format!("ERR The distance `{}` is named more than once", shown(value))));
            }
            b"YIELD_DISTANCE_AS" if self.definition.field_number(value).is_some() => {
                let name = shown(value);
                return Err(SearchError::new(format!(
                    "ERR Property `{name}` already exists in schema; give the distance another name"
                )));
            }
            b"YIELD_DISTANCE_AS" => clause.name = Some(checked_length(value)?.to_vec()),
            b"EF_RUNTIME" if is_hnsw && is_nearest => clause.options.ef_runtime = Some(count?),
            b"EPSILON" if is_hnsw && !is_nearest => clause.options.epsilon = Some(share?),
            b"HYBRID_POLICY" if value.eq_ignore_ascii_case(b"ADHOC_BF") => clause.options.policy = HybridPolicy::AdHoc,
            b"HYBRID_POLICY" if value.eq_ignore_ascii_case(b"BATCHES") => clause.options.policy = HybridPolicy::Batches,
            b"HYBRID_POLICY" => return Err(bad_value(option, value)),
            // These two trade hits for speed in Redis. Here a walk needs no batches, and each core gives its best.
            b"BATCH_SIZE" => _ = count?,
            b"SHARD_K_RATIO" if is_nearest => _ = share?,
            _ => return Err(SearchError::new(format!("ERR Invalid option `{}` for this vector query", shown(option)))),
        }
        Ok(())
    }
}

fn bad_value(name: &[u8], value: &[u8]) -> SearchError {
    SearchError::new(format!("ERR Invalid value `{}` for `{}`", shown(value), shown(name)))
}

/// A number, and whether a `(` before it excludes it.
pub(super) fn bound_of(text: &[u8]) -> Option<(f64, bool)> {
    let number = text.strip_prefix(b"(");
    Some((number_of(number.unwrap_or(text))?, number.is_some()))
}

/// -1 allows any distance.
pub(super) fn slop_of(text: &[u8]) -> Option<usize> {
    if text == b"-1" { Some(usize::MAX) } else { count_of(text) }
}

fn starred_sieve(head: &[u8], word: &StarredText) -> TermSieve {
    match (word.has_star_before, word.has_star_behind) {
        (true, true) => TermSieve::pattern(head, b"", WordPattern::infix(&word.text)),
        (true, false) => TermSieve::pattern(head, b"", WordPattern::Suffix(word.text.clone())),
        (false, _) => TermSieve::prefix(head, &word.text),
    }
}

fn wildcard_sieve(head: &[u8], pattern: &[u8]) -> Result<TermSieve, SearchError> {
    let plain = pattern.iter().take_while(|byte| !b"*?\\".contains(byte)).count();
    Ok(TermSieve::pattern(head, &pattern[..plain], WordPattern::wildcard(pattern)?))
}

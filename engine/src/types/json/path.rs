//! Reads a path: JSONPath as in RFC 9535, or the old form of Redis, which lacks the `$`.
//!
//! It accepts more than the RFC, as Redis does: a dot before a bracket, the operator `=~`, any name behind a dot that
//! has no sign of the grammar, and unknown escapes in quotes, which keep their backslash for a regular expression.
//!
//! Not here: what a path selects (`select.rs`).

use super::canonical::{JsonKind, JsonNumber, inside, quoted, take_escape, unescape};
use super::meter::{JsonResult, LONGEST_NAME};
use super::pattern::StringPattern;
use crate::command::failure::CommandFailure;
use crate::command::one_line;

/// Most filters, brackets and calls within each other.
const MOST_NESTING: usize = 32;
/// Most regular expressions of a path.
const MOST_PATTERNS: usize = 16;

/// A path into a JSON document, in either form.
#[derive(Clone, Debug)]
pub struct JsonPath {
    pub(super) segments: Vec<PathSegment>,
    /// Whether it has the old form, for which commands reply with one value.
    pub(super) is_legacy: bool,
    /// About the work that it took to read it.
    pub(super) work: usize,
}

#[derive(Clone, Debug)]
pub(super) struct PathSegment {
    /// Whether it also applies to all values within.
    pub(super) descends: bool,
    pub(super) selectors: Vec<PathSelector>,
}

#[derive(Clone, Debug)]
pub(super) enum PathSelector {
    /// The canonical text of a name.
    Name(Vec<u8>),
    All,
    Index(i64),
    /// Start, end and step.
    Slice(Option<i64>, Option<i64>, i64),
    Filter(PathTest),
}

/// A path in a filter.
#[derive(Clone, Debug)]
pub(super) struct PathQuery {
    /// Whether it begins with `$`, and not with `@`.
    pub(super) is_absolute: bool,
    pub(super) segments: Vec<PathSegment>,
}

#[derive(Clone, Debug)]
pub(super) enum PathTest {
    Any(Vec<PathTest>),
    All(Vec<PathTest>),
    Not(Box<PathTest>),
    Exists(PathQuery),
    Compare(PathOperand, PathComparison, PathOperand),
    Matches(PathOperand, StringPattern),
    /// The pattern is part of the document. With `true` it must match the whole string.
    MatchesStored(PathOperand, PathOperand, bool),
}

/// Which of "less", "equal" and "greater" make a comparison true. `!=` is the negation of `==`.
pub(super) type PathComparison = [bool; 3];

/// One value, or nothing.
#[derive(Clone, Debug)]
pub(super) enum PathOperand {
    /// Canonical text.
    Literal(Vec<u8>),
    /// The only match.
    Value(PathQuery),
    Length(Box<PathOperand>),
    Count(PathQuery),
}

impl PathSegment {
    fn is_singular(&self) -> bool {
        !self.descends && matches!(self.selectors[..], [PathSelector::Name(_) | PathSelector::Index(_)])
    }
}

impl JsonPath {
    /// Reads a path in either form.
    ///
    /// # Errors
    /// The error for the client, with its prefix.
    pub fn parse(text: &[u8]) -> Result<JsonPath, String> {
        JsonPath::read(text).map_err(|failure| failure.to_string())
    }

    pub(super) fn read(text: &[u8]) -> JsonResult<JsonPath> {
        let is_legacy = JsonPath::has_old_form(text);
        if JsonPath::is_root(text) {
            return Ok(JsonPath { segments: Vec::new(), is_legacy, work: 0 });
        } else if text.len() > LONGEST_NAME {
            return Err(CommandFailure::Text("ERR a JSON path has at most 64 KiB"));
        }
        let whole =
            std::str::from_utf8(text).map_err(|_| CommandFailure::Text("ERR the JSON path is not valid UTF-8"))?;
        let rest = if is_legacy { whole } else { &whole[1..] };
        let mut parser = PathParser { whole, rest, nesting: 0, patterns: 0, work: 16 * text.len() };
        let mut segments = Vec::new();
        if is_legacy && !rest.starts_with(['.', '[']) {
            segments.push(PathSegment { descends: false, selectors: vec![parser.shorthand()?] });
        }
        segments.append(&mut parser.segments()?);
        if !parser.rest.is_empty() {
            return Err(parser.expected("`.`, `..` or `[`"));
        }
        Ok(JsonPath { segments, is_legacy, work: parser.work })
    }

    #[inline]
    pub(super) fn is_root(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    /// A name of the old form may begin with `$`.
    pub(super) fn has_old_form(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[' | ..=b' ', ..])
    }

    /// How errors name a path.
    pub(super) fn shown(text: &[u8]) -> String {
        let start = match text {
            b"." => return "$".to_owned(),
            _ if !JsonPath::has_old_form(text) => "",
            [b'.' | b'[', ..] => "$",
            _ => "$.",
        };
        start.to_owned() + &one_line(&text[..text.len().min(256)])
    }

    /// Whether it has only single names and indexes.
    pub(super) fn is_singular(&self) -> bool {
        self.segments.iter().all(PathSegment::is_singular)
    }
}

/// What a filter has at a place where a test or an operand may stand.
enum FilterTerm {
    Query(PathQuery),
    Operand(PathOperand),
    Test(PathTest),
}

struct PathParser<'a> {
    whole: &'a str,
    rest: &'a str,
    nesting: usize,
    patterns: usize,
    work: usize,
}

impl PathParser<'_> {
    #[cold]
    fn expected(&self, what: &str) -> CommandFailure {
        let (position, path) = (self.whole.len() - self.rest.len() + 1, self.whole.as_bytes());
        let path = one_line(&path[..path.len().min(256)]);
        CommandFailure::Message(format!("ERR Error occurred on position {position}, \"{path}\", expected {what}"))
    }

    fn take(&mut self, sign: &str) -> bool {
        self.rest.strip_prefix(sign).map(|rest| self.rest = rest).is_some()
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
    }

    /// Takes a sign with the blanks around it, if it is there.
    fn take_spaced(&mut self, sign: &str) -> bool {
        self.skip_blanks();
        let is_there = self.take(sign);
        self.skip_blanks();
        is_there
    }

    fn close(&mut self, bracket: &str) -> JsonResult<()> {
        self.skip_blanks();
        if self.take(bracket) { Ok(()) } else { Err(self.expected(&format!("`{bracket}`"))) }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> JsonResult<T>) -> JsonResult<T> {
        if self.nesting == MOST_NESTING {
            return Err(CommandFailure::Text("ERR the filters of a JSON path have at most 32 levels"));
        }
        self.nesting += 1;
        self.skip_blanks();
        let result = read(self);
        self.nesting -= 1;
        result
    }

    fn segments(&mut self) -> JsonResult<Vec<PathSegment>> {
        let mut segments = Vec::new();
        loop {
            let before = self.rest;
            self.skip_blanks();
            let descends = self.take("..");
            let has_dot = descends || self.take(".");
            let selectors = if self.take("[") {
                self.selectors()?
            } else if has_dot {
                vec![self.shorthand()?]
            } else {
                self.rest = before;
                return Ok(segments);
            };
            segments.push(PathSegment { descends, selectors });
        }
    }

    /// What follows a dot.
    fn shorthand(&mut self) -> JsonResult<PathSelector> {
        if self.take("*") {
            return Ok(PathSelector::All);
        }
        let signs = if self.nesting == 0 { ".[]()*?,'\"" } else { ".[]()*?,'\"=!<>&|~" };
        let len = self.rest.find(|it: char| it <= ' ' || signs.contains(it)).unwrap_or(self.rest.len());
        if len == 0 {
            return Err(self.expected("a name or `*`"));
        }
        let (name, rest) = self.rest.split_at(len);
        self.rest = rest;
        Ok(PathSelector::Name(quoted(name)))
    }

    /// What follows an opening bracket.
    fn selectors(&mut self) -> JsonResult<Vec<PathSelector>> {
        self.skip_blanks();
        let mut selectors = vec![self.selector()?];
        while self.take_spaced(",") {
            selectors.push(self.selector()?);
        }
        self.close("]").map(|()| selectors)
    }

    fn selector(&mut self) -> JsonResult<PathSelector> {
        if let Some(name) = self.string()? {
            return Ok(PathSelector::Name(name));
        } else if self.take("*") {
            return Ok(PathSelector::All);
        } else if self.take("?") {
            return self.nested(Self::any_test).map(PathSelector::Filter);
        }
        let start = self.integer()?;
        if !self.take_spaced(":") {
            return start
                .map(PathSelector::Index)
                .ok_or_else(|| self.expected("a name in quotes, a number, `*` or `?`"));
        }
        let end = self.integer()?;
        let step = if self.take_spaced(":") { self.integer()? } else { None };
        Ok(PathSelector::Slice(start, end, step.unwrap_or(1)))
    }

    fn integer(&mut self) -> JsonResult<Option<i64>> {
        let len = self.rest.find(|it: char| !it.is_ascii_digit() && it != '-').unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(len);
        if digits.is_empty() {
            return Ok(None);
        }
        let integer = digits.parse().map_err(|_| self.expected("an integer of 64 bits"))?;
        self.rest = rest;
        Ok(Some(integer))
    }

    /// The canonical text of a string in either kind of quotes, if one comes.
    fn string(&mut self) -> JsonResult<Option<Vec<u8>>> {
        let Some(quote) = ["'", "\""].into_iter().find(|quote| self.take(quote)) else { return Ok(None) };
        let mut string = String::new();
        while !self.take(quote) {
            let mut characters = self.rest.chars();
            let mut character = characters.next().ok_or_else(|| self.expected("the closing quote"))?;
            self.rest = characters.as_str();
            if character == '\\' && self.take("'") {
                character = '\'';
            } else if character == '\\' {
                let mut rest = self.rest.as_bytes();
                match take_escape(&mut rest) {
                    Ok(escaped) => (character, self.rest) = (escaped, &self.rest[self.rest.len() - rest.len()..]),
                    Err(_) if self.rest.starts_with('u') => return Err(self.expected("the code of a character")),
                    Err(_) => {}
                }
            }
            string.push(character);
        }
        Ok(Some(quoted(&string)))
    }

    fn any_test(&mut self) -> JsonResult<PathTest> {
        self.joined("||", PathTest::Any, |this| this.joined("&&", PathTest::All, Self::basic_test))
    }

    fn joined(
        &mut self,
        sign: &str,
        join: fn(Vec<PathTest>) -> PathTest,
        part: fn(&mut Self) -> JsonResult<PathTest>,
    ) -> JsonResult<PathTest> {
        let mut parts = vec![part(self)?];
        while self.take_spaced(sign) {
            parts.push(part(self)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { join(parts) })
    }

    fn basic_test(&mut self) -> JsonResult<PathTest> {
        const COMPARISONS: [(&str, PathComparison); 5] = [
            ("==", [false, true, false]),
            ("<=", [true, true, false]),
            (">=", [false, true, true]),
            ("<", [true, false, false]),
            (">", [false, false, true]),
        ];
        let not = |test| PathTest::Not(Box::new(test));
        if self.take_spaced("!") {
            let term = self.term()?;
            return self.as_test(term).map(not);
        }
        let term = self.term()?;
        if self.take_spaced("=~") {
            let (string, pattern) = (self.as_operand(term)?, self.operand()?);
            self.matching(string, pattern, false)
        } else if self.take_spaced("!=") {
            Ok(not(PathTest::Compare(self.as_operand(term)?, COMPARISONS[0].1, self.operand()?)))
        } else if let Some((_, comparison)) = COMPARISONS.into_iter().find(|(sign, _)| self.take_spaced(sign)) {
            Ok(PathTest::Compare(self.as_operand(term)?, comparison, self.operand()?))
        } else {
            self.as_test(term)
        }
    }

    fn as_test(&self, term: FilterTerm) -> JsonResult<PathTest> {
        match term {
            FilterTerm::Query(query) => Ok(PathTest::Exists(query)),
            FilterTerm::Test(test) => Ok(test),
            FilterTerm::Operand(_) => Err(self.expected("a comparison")),
        }
    }

    fn as_operand(&self, term: FilterTerm) -> JsonResult<PathOperand> {
        match term {
            FilterTerm::Query(query) if query.segments.iter().all(PathSegment::is_singular) => {
                Ok(PathOperand::Value(query))
            }
            FilterTerm::Operand(operand) => Ok(operand),
            _ => Err(self.expected("a literal or the path of a single value here")),
        }
    }

    fn operand(&mut self) -> JsonResult<PathOperand> {
        let term = self.term()?;
        self.as_operand(term)
    }

    fn query(&mut self) -> JsonResult<PathQuery> {
        let is_absolute = self.take("$");
        if !is_absolute && !self.take("@") {
            return Err(self.expected("`@` or `$`"));
        }
        Ok(PathQuery { is_absolute, segments: self.segments()? })
    }

    fn term(&mut self) -> JsonResult<FilterTerm> {
        let literal = |text| Ok(FilterTerm::Operand(PathOperand::Literal(text)));
        if self.rest.starts_with(['@', '$']) {
            return self.query().map(FilterTerm::Query);
        } else if let Some(string) = self.string()? {
            return literal(string);
        }
        let is_of_word = |it: char| it.is_ascii_alphanumeric() || "+-._".contains(it);
        let (word, rest) = self.rest.split_at(self.rest.find(|it| !is_of_word(it)).unwrap_or(self.rest.len()));
        if let Some(rest) = rest.strip_prefix('(') {
            self.rest = rest;
            let term = self.nested(|this| this.call(word))?;
            return self.close(")").map(|()| term);
        }
        let mut text = Vec::new();
        match JsonNumber::parse(word.as_bytes()) {
            Some(number) => number.write(&mut text),
            None if matches!(word, "true" | "false" | "null") => text.extend_from_slice(word.as_bytes()),
            None => return Err(self.expected("a path, a literal or a function")),
        }
        self.rest = rest;
        literal(text)
    }

    /// What stands in round brackets, behind the name of a function or behind nothing.
    fn call(&mut self, function: &str) -> JsonResult<FilterTerm> {
        Ok(match function {
            "" => FilterTerm::Test(self.any_test()?),
            "length" => FilterTerm::Operand(PathOperand::Length(Box::new(self.operand()?))),
            "count" => FilterTerm::Operand(PathOperand::Count(self.query()?)),
            "value" => FilterTerm::Operand(PathOperand::Value(self.query()?)),
            "match" | "search" => {
                let string = self.operand()?;
                if !self.take_spaced(",") {
                    return Err(self.expected("`,`"));
                }
                let pattern = self.operand()?;
                FilterTerm::Test(self.matching(string, pattern, function == "match")?)
            }
            _ => return Err(self.expected("one of the functions length, count, value, match and search before it")),
        })
    }

    fn matching(&mut self, string: PathOperand, pattern: PathOperand, is_whole: bool) -> JsonResult<PathTest> {
        let mut text = Vec::new();
        match &pattern {
            PathOperand::Literal(literal) if JsonKind::of(literal) == JsonKind::String => {
                unescape(inside(literal), &mut text)
            }
            _ => return Ok(PathTest::MatchesStored(string, pattern, is_whole)),
        }
        self.patterns += 1;
        if self.patterns > MOST_PATTERNS {
            return Err(CommandFailure::Text("ERR a JSON path has at most 16 regular expressions"));
        }
        let pattern = StringPattern::compile(&String::from_utf8_lossy(&text), is_whole)?
            .map_err(|reason| self.expected(&format!("a regular expression before it: {reason}")))?;
        self.work += pattern.compiling_work();
        Ok(PathTest::Matches(string, pattern))
    }
}

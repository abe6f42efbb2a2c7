//! Reads the small parts of a query: signs, words, quoted texts, tags and parameters. `parser` puts them together.

use std::collections::BTreeMap;

use crate::SearchError;
use crate::error::shown;
use crate::text::is_word_byte;

/// The bytes that parameters may put into one query, counted for each use.
const MOST_PARAMETER_BYTES: usize = 2 << 20;
/// These mean something in a query. All other punctuation separates words, as a space does.
const SIGNS: &[u8] = b"()[]{}|@:;-~*%$\"\\";

/// One alternative between the braces of a tag clause, or a word with stars.
#[derive(Default)]
pub(super) struct StarredText {
    pub(super) text: Vec<u8>,
    pub(super) has_star_before: bool,
    pub(super) has_star_behind: bool,
}

/// A place in the text of a query.
pub(super) struct QueryScanner<'a> {
    text: &'a [u8],
    pub(super) at: usize,
    pub(super) dialect: usize,
    parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    parameter_bytes: usize,
}

impl<'a> QueryScanner<'a> {
    pub(super) fn new(text: &'a [u8], dialect: usize, parameters: &'a BTreeMap<&'a [u8], &'a [u8]>) -> Self {
        QueryScanner { text, at: 0, dialect, parameters, parameter_bytes: 0 }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub(super) fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub(super) fn error(&self, why: &str) -> SearchError {
        let near = shown(&self.rest()[..self.rest().len().min(24)]);
        let hint = if self.dialect == 1 { "; KNN, comparisons and some other clauses need DIALECT 2" } else { "" };
        SearchError::new(format!("ERR Syntax error at offset {} near `{near}`: {why}{hint}", self.at))
    }

    pub(super) fn skip_spaces(&mut self) {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
    }

    /// Goes to the next word or sign, and returns its first byte.
    pub(super) fn skip_separators(&mut self) -> Option<u8> {
        loop {
            let byte = self.peek()?;
            let is_quote = || byte == b'\'' && self.dialect > 1 && self.quoted_length(0).is_some();
            if is_word_byte(byte) || SIGNS.contains(&byte) || self.rest().starts_with(b"=>") || is_quote() {
                return Some(byte);
            }
            self.at += 1;
        }
    }

    /// Takes this sign if it is next.
    pub(super) fn takes_at_once(&mut self, sign: &str) -> bool {
        let is_next = self.rest().starts_with(sign.as_bytes());
        self.at += if is_next { sign.len() } else { 0 };
        is_next
    }

    /// Takes this sign if it is next behind spaces.
    pub(super) fn takes(&mut self, sign: &str) -> bool {
        self.skip_spaces();
        self.takes_at_once(sign)
    }

    pub(super) fn expect(&mut self, sign: &str) -> Result<(), SearchError> {
        if self.takes(sign) { Ok(()) } else { Err(self.error(&format!("`{sign}` is expected"))) }
    }

    /// Takes these signs if all are next, each behind spaces.
    pub(super) fn takes_all(&mut self, signs: [&str; 2]) -> bool {
        let before = self.at;
        let are_next = signs.iter().all(|sign| self.takes(sign));
        self.at = if are_next { self.at } else { before };
        are_next
    }

    /// Takes this word if it is next behind spaces, in any case.
    pub(super) fn takes_keyword(&mut self, keyword: &str) -> bool {
        self.skip_spaces();
        let Some((word, behind)) = self.rest().split_at_checked(keyword.len()) else { return false };
        let is_next =
            word.eq_ignore_ascii_case(keyword.as_bytes()) && !behind.first().is_some_and(|byte| is_word_byte(*byte));
        self.at += if is_next { keyword.len() } else { 0 };
        is_next
    }

    /// A word without its backslashes. It is empty if none is next.
    pub(super) fn word(&mut self) -> Vec<u8> {
        let mut word = Vec::new();
        loop {
            let (byte, length) = match *self.rest() {
                [b'\\', byte, ..] => (byte, 2),
                [byte, ..] if is_word_byte(byte) => (byte, 1),
                _ => return word,
            };
            word.push(byte);
            self.at += length;
        }
    }

    /// As [`QueryScanner::word`], but one must be next.
    pub(super) fn name(&mut self) -> Result<Vec<u8>, SearchError> {
        Some(self.word()).filter(|word| !word.is_empty()).ok_or_else(|| self.error("a word is expected"))
    }

    /// The value of the parameter whose `$` was just taken.
    pub(super) fn parameter(&mut self) -> Result<&'a [u8], SearchError> {
        if self.dialect == 1 {
            return Err(self.error("parameters need DIALECT 2"));
        }
        let name = self.name()?;
        let value = self.parameters.get(&name[..]).copied();
        let value = value.ok_or_else(|| SearchError::new(format!("ERR No such parameter `{}`", shown(&name))))?;
        self.parameter_bytes += value.len();
        if self.parameter_bytes > MOST_PARAMETER_BYTES {
            return Err(SearchError::new(format!("ERR a query may use {MOST_PARAMETER_BYTES} bytes of parameters")));
        }
        Ok(value)
    }

    /// A word, or the value of a parameter.
    pub(super) fn word_or_parameter(&mut self) -> Result<Vec<u8>, SearchError> {
        if self.takes_at_once("$") { Ok(self.parameter()?.to_vec()) } else { self.name() }
    }

    /// A number or a name between brackets or among attributes, or the value of a parameter.
    pub(super) fn value(&mut self) -> Result<&'a [u8], SearchError> {
        if self.takes("$") {
            return self.parameter();
        }
        let rest = self.rest();
        let length = rest.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b",;]})|(".contains(byte)).count();
        self.at += length;
        Some(&rest[..length]).filter(|value| !value.is_empty()).ok_or_else(|| self.error("a value is expected"))
    }

    /// The length of the text between the quote that is so many bytes ahead and its partner.
    fn quoted_length(&self, ahead: usize) -> Option<usize> {
        let (quote, rest) = self.rest().get(ahead..)?.split_first()?;
        let mut length = 0;
        loop {
            length += memchr::memchr2(*quote, b'\\', rest.get(length..)?)?;
            if rest[length] == *quote {
                return Some(length);
            }
            length += 2;
        }
    }

    /// The text between the quote that is next and its partner, with its backslashes.
    pub(super) fn quoted(&mut self) -> Result<&'a [u8], SearchError> {
        let length = self.quoted_length(0).ok_or_else(|| self.error("the quote is not closed"))?;
        let text = &self.rest()[1..=length];
        self.at += length + 2;
        Ok(text)
    }

    /// The pattern of `w'…'`, if that is next. It may stand in double quotes.
    pub(super) fn wildcard(&mut self) -> Result<Option<&'a [u8]>, SearchError> {
        let is_wrapped = self.peek() == Some(b'"');
        let ahead = usize::from(is_wrapped);
        if self.dialect == 1 || !self.rest()[ahead..].starts_with(b"w'") {
            return Ok(None);
        }
        let Some(length) = self.quoted_length(ahead + 1) else { return Ok(None) };
        let end = self.at + 2 * ahead + length + 3;
        if is_wrapped && self.text.get(end - 1) != Some(&b'"') {
            return Ok(None);
        }
        self.at += ahead + 2;
        let written = &self.rest()[..length];
        let is_parameter = matches!(written, [b'$', name @ ..] if self.parameters.contains_key(name));
        let pattern = if is_parameter && self.takes_at_once("$") { self.parameter()? } else { written };
        self.at = end;
        Ok(Some(pattern))
    }

    /// Takes the `$` of a parameter in a tag. In dialect 1 it is a letter of the tag, unless the parameter is given.
    fn takes_parameter_sign(&mut self) -> bool {
        let (start, parameters) = (self.at, self.parameters);
        let is_next = self.takes_at_once("$") && (self.dialect > 1 || parameters.contains_key(&self.word()[..]));
        self.at = start + usize::from(is_next);
        is_next
    }

    /// One tag, up to the `|` or `}` behind it. Punctuation needs no backslash unless it means something here.
    pub(super) fn tag(&mut self) -> Result<StarredText, SearchError> {
        let mut tag = StarredText { has_star_before: self.takes("*"), ..StarredText::default() };
        if self.takes_parameter_sign() {
            tag.text = self.parameter()?.to_vec();
        } else if self.peek() == Some(b'"') || self.peek() == Some(b'\'') && self.quoted_length(0).is_some() {
            let mut quoted = self.quoted()?;
            while let Some((byte, _)) = take_tag_byte(&mut quoted) {
                tag.text.push(byte);
            }
        } else {
            let (mut rest, mut kept) = (self.rest(), 0);
            while !matches!(rest.first(), Some(b'|' | b'}' | b'{' | b'*'))
                && let Some((byte, is_escaped)) = take_tag_byte(&mut rest)
            {
                tag.text.push(byte);
                kept = if is_escaped || !byte.is_ascii_whitespace() { tag.text.len() } else { kept };
            }
            self.at = self.text.len() - rest.len();
            tag.text.truncate(kept);
            if kept == 0 && !tag.has_star_before {
                return Err(self.error("a tag is expected"));
            }
        }
        tag.has_star_behind = self.takes("*");
        Ok(tag)
    }
}

/// The next byte of a tag, and whether it was escaped. A backslash before a letter is itself.
fn take_tag_byte(text: &mut &[u8]) -> Option<(u8, bool)> {
    let (byte, is_escaped) = match **text {
        [b'\\', byte, ..] if byte == b'_' || !is_word_byte(byte) => (byte, true),
        [byte, ..] => (byte, false),
        [] => return None,
    };
    *text = &text[1 + usize::from(is_escaped)..];
    Some((byte, is_escaped))
}

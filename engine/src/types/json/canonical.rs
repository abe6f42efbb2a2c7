//! Canonical text: the one way in which a JSON value is stored, and which `JSON.GET` shows.
//!
//! It has no blanks, and no name twice in an object. A string escapes only `"`, `\` and control characters. An integer
//! has its digits. Any other number has the shortest digits that give its 64-bit float, with a `.` or an `e`.
//!
//! These functions check little, but none panics or fails to advance, whatever the bytes are. Not here: making such
//! text from a client's (`minify.rs`).

use std::cmp::Ordering;

/// Bytes that no canonical text has. The references of `layout.rs` begin with them.
pub(super) const ARRAY_MARK: u8 = 1;
pub(super) const OBJECT_MARK: u8 = 2;
pub(super) const STRING_MARK: u8 = 3;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonKind {
    Null,
    Boolean,
    Integer,
    Float,
    String,
    Array,
    Object,
}

impl JsonKind {
    /// Of a value's text, or of a reference to a node.
    #[inline]
    pub(super) fn of(value: &[u8]) -> JsonKind {
        match value.first() {
            Some(&(b'{' | OBJECT_MARK)) => JsonKind::Object,
            Some(&(b'[' | ARRAY_MARK)) => JsonKind::Array,
            Some(&(b'"' | STRING_MARK)) => JsonKind::String,
            Some(b't' | b'f') => JsonKind::Boolean,
            Some(b'n') | None => JsonKind::Null,
            _ if value.iter().any(|byte| matches!(byte, b'.' | b'e')) => JsonKind::Float,
            _ => JsonKind::Integer,
        }
    }

    #[inline]
    pub(super) fn is_container(self) -> bool {
        matches!(self, JsonKind::Array | JsonKind::Object)
    }

    pub(super) fn is_number(self) -> bool {
        matches!(self, JsonKind::Integer | JsonKind::Float)
    }

    /// What `JSON.TYPE` answers.
    pub(super) fn name(self) -> &'static str {
        match self {
            JsonKind::Null => "null",
            JsonKind::Boolean => "boolean",
            JsonKind::Integer => "integer",
            JsonKind::Float => "number",
            JsonKind::String => "string",
            JsonKind::Array => "array",
            JsonKind::Object => "object",
        }
    }

    /// The first and the last byte of a string, an array or an object.
    pub(super) fn ends(self) -> [u8; 2] {
        match self {
            JsonKind::Array => *b"[]",
            JsonKind::Object => *b"{}",
            _ => *b"\"\"",
        }
    }
}

/// A number. An integer fits `i64` or `u64`, and a float is finite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum JsonNumber {
    Integer(i128),
    Float(f64),
}

impl JsonNumber {
    /// Of a number in JSON's grammar; `None` if it is too large for a float.
    pub(super) fn parse(text: &[u8]) -> Option<JsonNumber> {
        let text = std::str::from_utf8(text).ok()?;
        let fits = |integer: &i128| (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(integer) && text != "-0";
        let float = || text.parse().ok().filter(|float: &f64| float.is_finite()).map(JsonNumber::Float);
        text.parse().ok().filter(fits).map(JsonNumber::Integer).or_else(float)
    }

    pub(super) fn to_float(self) -> f64 {
        match self {
            JsonNumber::Integer(integer) => integer as f64,
            JsonNumber::Float(float) => float,
        }
    }

    pub(super) fn compare(self, other: JsonNumber) -> Option<Ordering> {
        match (self, other) {
            (JsonNumber::Integer(a), JsonNumber::Integer(b)) => Some(a.cmp(&b)),
            _ => self.to_float().partial_cmp(&other.to_float()),
        }
    }

    pub(super) fn write(self, text: &mut Vec<u8>) {
        match self {
            JsonNumber::Integer(integer) => text.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
            JsonNumber::Float(float) => {
                text.extend(zmij::Buffer::new().format_finite(float).bytes().filter(|byte| *byte != b'+'));
            }
        }
    }
}

/// How many first bytes are no quote, backslash or control character.
#[inline]
pub(super) fn plain_len(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let (words, rest) = bytes.as_chunks::<8>();
    for (nth, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // A byte below the subtrahend sets its highest bit. A borrow can only spoil the bytes behind it.
        let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word;
        let found = below(word, 0x20) | below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5c), 1);
        if found & (ONES * 0x80) != 0 {
            return 8 * nth + (found & (ONES * 0x80)).trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count()
}

/// The length of the string with which the text begins.
#[inline]
pub(super) fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += plain_len(text.get(at..)?);
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => return None,
        }
    }
}

/// The length of the value with which the text begins; `None` if it does not end there. A reference counts as a scalar.
#[inline]
pub(super) fn value_len(text: &[u8]) -> Option<usize> {
    match text.first()? {
        b'"' => string_len(text),
        b'[' | b'{' => container_len(text),
        _ => Some(text.iter().take_while(|byte| !matches!(byte, b',' | b']' | b'}')).count()).filter(|len| *len > 0),
    }
}

fn container_len(text: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (1, 1usize);
    while depth > 0 {
        match text.get(at)? {
            b'"' => at += string_len(&text[at..])? - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    Some(at)
}

/// A string, an array or an object without its first and its last byte.
#[inline]
pub(super) fn inside(value: &[u8]) -> &[u8] {
    if let [_, inside @ .., _] = value { inside } else { &[] }
}

/// Takes the next child and its comma from the inside of a container. Returns its name in quotes, which is empty in an
/// array, and its value.
#[inline]
pub(super) fn take_child<'a>(rest: &mut &'a [u8], has_names: bool) -> Option<(&'a [u8], &'a [u8])> {
    let (name, behind) = rest.split_at(if has_names { string_len(rest)? } else { 0 });
    let behind = behind.get(usize::from(has_names)..)?;
    let (value, behind) = behind.split_at(value_len(behind)?);
    *rest = behind.get(1..).unwrap_or_default();
    Some((name, value))
}

/// The length of the escape with which the text begins. It stands for one byte.
#[inline]
pub(super) fn escape_len(text: &[u8]) -> usize {
    text.len().min(if text.get(1) == Some(&b'u') { 6 } else { 2 })
}

/// Appends the bytes that the inside of a string stands for.
pub(super) fn unescape(mut inside: &[u8], bytes: &mut Vec<u8>) {
    while let Some(at) = memchr::memchr(b'\\', inside) {
        bytes.extend_from_slice(&inside[..at]);
        let mut escape = &inside[at + 1..];
        bytes.push(take_escape(&mut escape).map_or(b'?', |character| character as u8));
        inside = &inside[at + escape_len(&inside[at..])..];
    }
    bytes.extend_from_slice(inside);
}

/// Takes any escape of JSON, behind its backslash. An error has the words of Redis.
pub(super) fn take_escape(rest: &mut &[u8]) -> Result<char, &'static str> {
    const INVALID: &str = "invalid escape";
    fn take_unit(rest: &mut &[u8]) -> Result<u32, &'static str> {
        let digits = rest.split_off(..4).ok_or("EOF while parsing a string")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?)).ok_or(INVALID)
    }
    Ok(match rest.split_off_first().ok_or("EOF while parsing a string")? {
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            const LONE: &str = "lone surrogate in hex escape";
            let mut code = take_unit(rest)?;
            if (0xd800..0xdc00).contains(&code) {
                *rest = rest.strip_prefix(b"\\u").ok_or(LONE)?;
                let low = take_unit(rest)?.checked_sub(0xdc00).filter(|low| *low < 0x400).ok_or(LONE)?;
                code = 0x10000 + ((code - 0xd800) << 10 | low);
            }
            char::from_u32(code).ok_or(LONE)?
        }
        _ => return Err(INVALID),
    })
}

/// Appends a character of a string.
pub(super) fn write_character(character: char, text: &mut Vec<u8>) {
    let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
    match character {
        '"' | '\\' => text.extend([b'\\', character as u8]),
        '\x08' => text.extend(b"\\b"),
        '\x0c' => text.extend(b"\\f"),
        '\n' => text.extend(b"\\n"),
        '\r' => text.extend(b"\\r"),
        '\t' => text.extend(b"\\t"),
        ..' ' => text.extend([b'\\', b'u', b'0', b'0', hex(character as u8 >> 4), hex(character as u8 & 15)]),
        _ => text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
    }
}

/// The text of a string.
pub(super) fn quoted(string: &str) -> Vec<u8> {
    let mut text = Vec::with_capacity(string.len() + 2);
    text.push(b'"');
    string.chars().for_each(|character| write_character(character, &mut text));
    text.push(b'"');
    text
}

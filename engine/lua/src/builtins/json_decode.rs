//! `cjson.decode`. Beyond JSON it reads `inf`, `nan`, hexadecimal integers, a leading `+` and leading zeros.

use gridkv_engine::command::number::parse_i64;
use mlua::{Error, Result};

use crate::binding::{LuaCall, LuaItem};
use crate::budget::ScriptBudget;
use crate::numbers;
use crate::state::{JsonSettings, MOST_NESTING};

pub(super) fn decode(call: &mut LuaCall) -> Result<()> {
    call.require(call.arguments() == 1, 0, "expected 1 argument")?;
    let (text, state) = (call.string(0)?, call.state());
    if let [0, _, ..] | [_, 0, ..] = *text {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    let (budget, settings) = (&state.budget, state.settings.get().json);
    budget.spend_on_bytes(text.len())?;
    let mut decoder = JsonDecoder { budget, settings, text: &text, at: 0, unescaped: &mut state.scratch() };
    decoder.value(call, 1)?;
    if decoder.peek() == END { Ok(()) } else { Err(decoder.expected("the end")) }
}

/// Stands for the end of the text. A NUL in the text ends it too, as in Redis.
const END: u8 = 0;
/// The outermost object begins with room for the colons in so many bytes. Inner ones grow, so they waste no memory.
const SURVEYED_BYTES: usize = 256;

/// An error names what was found, and leaves the decoder's position on it.
type JsonScan<T> = std::result::Result<T, &'static str>;

struct JsonDecoder<'a> {
    budget: &'a ScriptBudget,
    settings: JsonSettings,
    text: &'a [u8],
    /// Never beyond the end of `text`.
    at: usize,
    unescaped: &'a mut Vec<u8>,
}

impl JsonDecoder<'_> {
    /// Pushes the next value.
    fn value(&mut self, call: &mut LuaCall, depth: u32) -> Result<()> {
        self.budget.spend(1)?;
        match self.peek() {
            b'[' => self.array(call, depth),
            b'{' => self.object(call, depth),
            _ => self.scalar(call, "value"),
        }
    }

    fn array(&mut self, call: &mut LuaCall, depth: u32) -> Result<()> {
        let (table, mut index) = (call.push_table(0, 0)?, 0);
        let mut has_more = self.open(depth, b']')?;
        while has_more {
            index += 1;
            self.value(call, depth + 1)?;
            call.set_index(table, index)?;
            has_more = self.proceed(b']', "comma or array end")?;
        }
        Ok(())
    }

    fn object(&mut self, call: &mut LuaCall, depth: u32) -> Result<()> {
        let surveyed = if depth == 1 { &self.text[..self.text.len().min(SURVEYED_BYTES)] } else { &[] };
        let table = call.push_table(0, memchr::memchr_iter(b':', surveyed).count())?;
        let mut has_more = self.open(depth, b'}')?;
        while has_more {
            self.key(call)?;
            self.value(call, depth + 1)?;
            call.set_pair(table)?;
            has_more = self.proceed(b'}', "comma or object end")?;
        }
        Ok(())
    }

    /// Passes an opening bracket. True if an element follows.
    fn open(&mut self, depth: u32, close: u8) -> Result<bool> {
        self.at += 1;
        if depth > self.settings.decode_max_depth.min(MOST_NESTING) {
            let at = self.at;
            return Err(Error::runtime(format!("Found too many nested data structures ({depth}) at character {at}")));
        }
        Ok(!self.pass(close))
    }

    /// Passes the sign after an element. True if another element follows.
    fn proceed(&mut self, close: u8, wanted: &str) -> Result<bool> {
        let has_more = self.pass(b',');
        if has_more || self.pass(close) { Ok(has_more) } else { Err(self.expected(wanted)) }
    }

    fn key(&mut self, call: &mut LuaCall) -> Result<()> {
        if self.peek() != b'"' {
            return Err(self.expected("object key string"));
        }
        self.scalar(call, "object key string")?;
        if self.pass(b':') { Ok(()) } else { Err(self.expected("colon")) }
    }

    fn scalar(&mut self, call: &mut LuaCall, wanted: &str) -> Result<()> {
        match self.scan() {
            Ok(item) => call.push(item),
            Err(found) => Err(mismatch(wanted, found, self.at)),
        }
    }

    fn expected(&mut self, wanted: &str) -> Error {
        let start = self.at;
        match self.scan() {
            Ok(LuaItem::String(_)) => mismatch(wanted, "T_STRING", start),
            Ok(LuaItem::Number(_)) => mismatch(wanted, "T_NUMBER", start),
            Ok(LuaItem::Boolean(_)) => mismatch(wanted, "T_BOOLEAN", start),
            Ok(_) => mismatch(wanted, "T_NULL", start),
            Err(found) => mismatch(wanted, found, self.at),
        }
    }

    fn scan(&mut self) -> JsonScan<LuaItem<'_>> {
        match self.peek() {
            b'"' => self.string().map(LuaItem::String),
            b't' if self.pass_word(b"true") => Ok(LuaItem::Boolean(true)),
            b'f' if self.pass_word(b"false") => Ok(LuaItem::Boolean(false)),
            b'n' if self.pass_word(b"null") => Ok(LuaItem::Null),
            b'-' | b'0'..=b'9' => self.number().ok_or("invalid number"),
            b'+' if self.settings.decode_invalid_numbers => self.number().ok_or("invalid number"),
            b'i' | b'I' | b'n' | b'N' => self.number().ok_or("invalid token"),
            b'{' => Err("T_OBJ_BEGIN"),
            b'}' => Err("T_OBJ_END"),
            b'[' => Err("T_ARR_BEGIN"),
            b']' => Err("T_ARR_END"),
            b':' => Err("T_COLON"),
            b',' => Err("T_COMMA"),
            END => Err("T_END"),
            _ => Err("invalid token"),
        }
    }

    fn number(&mut self) -> Option<LuaItem<'static>> {
        let first = self.text[self.at];
        let start = self.at + usize::from(matches!(first, b'+' | b'-'));
        let digits = &self.text[start..];
        let is_beyond_json = matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'A'..=b'z', ..]);
        let (size, length) = unsigned(digits).filter(|_| self.settings.decode_invalid_numbers || !is_beyond_json)?;
        self.at = start + length;
        Some(LuaItem::Number(if first == b'-' { -size } else { size }))
    }

    fn string(&mut self) -> JsonScan<&[u8]> {
        self.unescaped.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let (plain, rest) = rest.split_at(memchr::memchr3(b'"', b'\\', END, rest).unwrap_or(rest.len()));
            self.at += plain.len();
            if self.unescaped.is_empty() && rest.starts_with(b"\"") {
                self.at += 1;
                return Ok(plain);
            }
            self.unescaped.extend_from_slice(plain);
            let (letter, length) = match *rest {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => unicode_escape(rest).ok_or("invalid unicode escape code")?,
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                [b'\\', b't', ..] => ('\t', 2),
                [b'\\', ..] => return Err("invalid escape code"),
                _ => return Err("unexpected end of string"),
            };
            self.unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        }
        self.at += 1;
        Ok(self.unescaped)
    }

    /// Passes white space, and returns the byte after it.
    fn peek(&mut self) -> u8 {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied().unwrap_or(END)
    }

    fn pass(&mut self, sign: u8) -> bool {
        let is_there = self.peek() == sign;
        self.at += usize::from(is_there);
        is_there
    }

    fn pass_word(&mut self, word: &[u8]) -> bool {
        let is_there = self.text[self.at..].starts_with(word);
        self.at += if is_there { word.len() } else { 0 };
        is_there
    }
}

fn mismatch(wanted: &str, found: &str, at: usize) -> Error {
    Error::runtime(format!("Expected {wanted} but found {found} at character {}", at + 1))
}

/// The longest number at the start of the text, and its length.
fn unsigned(text: &[u8]) -> Option<(f64, usize)> {
    let after_digits = |start: usize| start + text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut end = after_digits(0);
    if matches!(text[end..], [] | [b',' | b']' | b'}', ..])
        && let Some(whole) = parse_i64(&text[..end])
    {
        return Some((whole as f64, end));
    }
    for (word, number) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes())) {
            return Some((number, word.len()));
        }
    }
    if let Some(found) = numbers::hexadecimal(text) {
        return Some(found);
    }
    if text.get(end) == Some(&b'.') {
        end = after_digits(end + 1);
    }
    if let [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] = text[end..] {
        end = after_digits(end + 2);
    }
    Some((str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}

/// The character of the `\u` escape or the surrogate pair at the start of the text, and the length of that.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |escape: &[u8]| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit: u16, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    };
    let letter = char::decode_utf16(text.as_chunks::<6>().0.iter().map_while(|escape| unit(escape))).next()?.ok()?;
    Some((letter, 6 * letter.len_utf16()))
}

//! `cjson.decode`. Beyond JSON it reads `inf`, `nan`, hexadecimal integers, a leading `+` and leading zeros.

use mlua::{Error, Lua, Result, Value};

use crate::arguments::LuaCall;
use crate::budget::ScriptBudget;
use crate::state::{JsonSettings, MOST_NESTING};

pub(super) fn decode(call: &LuaCall) -> Result<Value> {
    call.require(call.values.len() == 1, 0, "expected 1 argument")?;
    let text = call.string(0)?.as_bytes();
    if let [0, _, ..] | [_, 0, ..] = *text {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    let (budget, settings) = (&call.state.budget, call.state.settings.get().json);
    budget.spend_on_bytes(text.len())?;
    let mut decoder = JsonDecoder { lua: call.lua, budget, settings, text: &text, at: 0, unescaped: Vec::new() };
    let value = budget.making(call.lua, text.len(), || decoder.value(1))?;
    if decoder.peek() == END { Ok(value) } else { Err(decoder.expected("the end")) }
}

/// Stands for the end of the text. A NUL in the text ends it too, as in Redis.
const END: u8 = 0;

enum JsonScalar {
    /// The text is in `unescaped`.
    String,
    Number(f64),
    Boolean(bool),
    Null,
}

/// An error names what was found, and leaves the decoder's position on it.
type JsonScan<T> = std::result::Result<T, &'static str>;

struct JsonDecoder<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    settings: JsonSettings,
    text: &'a [u8],
    /// Never beyond the end of `text`.
    at: usize,
    unescaped: Vec<u8>,
}

impl JsonDecoder<'_> {
    fn value(&mut self, depth: u32) -> Result<Value> {
        self.budget.spend(1)?;
        match self.peek() {
            b'[' => self.array(depth),
            b'{' => self.object(depth),
            _ => self.scalar("value"),
        }
    }

    fn array(&mut self, depth: u32) -> Result<Value> {
        let (table, mut index) = (self.lua.create_table()?, 0);
        let mut has_more = self.open(depth, b']')?;
        while has_more {
            index += 1;
            table.raw_seti(index, self.value(depth + 1)?)?;
            has_more = self.proceed(b']', "comma or array end")?;
        }
        Ok(Value::Table(table))
    }

    fn object(&mut self, depth: u32) -> Result<Value> {
        let table = self.lua.create_table()?;
        let mut has_more = self.open(depth, b'}')?;
        while has_more {
            table.raw_set(self.key()?, self.value(depth + 1)?)?;
            has_more = self.proceed(b'}', "comma or object end")?;
        }
        Ok(Value::Table(table))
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

    fn key(&mut self) -> Result<Value> {
        if self.peek() != b'"' {
            return Err(self.expected("object key string"));
        }
        let key = self.scalar("object key string")?;
        if self.pass(b':') { Ok(key) } else { Err(self.expected("colon")) }
    }

    fn scalar(&mut self, wanted: &str) -> Result<Value> {
        Ok(match self.scan().map_err(|found| mismatch(wanted, found, self.at))? {
            JsonScalar::String => Value::String(self.lua.create_string(&self.unescaped)?),
            JsonScalar::Number(number) => Value::Number(number),
            JsonScalar::Boolean(truth) => Value::Boolean(truth),
            JsonScalar::Null => Value::NULL,
        })
    }

    fn expected(&mut self, wanted: &str) -> Error {
        let start = self.at;
        match self.scan() {
            Ok(JsonScalar::String) => mismatch(wanted, "T_STRING", start),
            Ok(JsonScalar::Number(_)) => mismatch(wanted, "T_NUMBER", start),
            Ok(JsonScalar::Boolean(_)) => mismatch(wanted, "T_BOOLEAN", start),
            Ok(JsonScalar::Null) => mismatch(wanted, "T_NULL", start),
            Err(found) => mismatch(wanted, found, self.at),
        }
    }

    fn scan(&mut self) -> JsonScan<JsonScalar> {
        match self.peek() {
            b'"' => self.string().map(|()| JsonScalar::String),
            b't' if self.pass_word(b"true") => Ok(JsonScalar::Boolean(true)),
            b'f' if self.pass_word(b"false") => Ok(JsonScalar::Boolean(false)),
            b'n' if self.pass_word(b"null") => Ok(JsonScalar::Null),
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

    fn number(&mut self) -> Option<JsonScalar> {
        let first = self.text[self.at];
        let start = self.at + usize::from(matches!(first, b'+' | b'-'));
        let digits = &self.text[start..];
        let is_beyond_json = matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'A'..=b'z', ..]);
        let (size, length) = unsigned(digits).filter(|_| self.settings.decode_invalid_numbers || !is_beyond_json)?;
        self.at = start + length;
        Some(JsonScalar::Number(if first == b'-' { -size } else { size }))
    }

    fn string(&mut self) -> JsonScan<()> {
        self.unescaped.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let (plain, rest) = rest.split_at(memchr::memchr3(b'"', b'\\', END, rest).unwrap_or(rest.len()));
            self.unescaped.extend_from_slice(plain);
            self.at += plain.len();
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
        Ok(())
    }

    /// Passes white space, and returns the byte after it.
    fn peek(&mut self) -> u8 {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied().unwrap_or(END)
    }

    fn pass(&mut self, sign: u8) -> bool {
        self.peek() == sign && self.pass_word(&[sign])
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
    for (word, number) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes())) {
            return Some((number, word.len()));
        }
    }
    if matches!(text, [b'0', b'x' | b'X', first, ..] if first.is_ascii_hexdigit()) {
        let digits = text[2..].iter().map_while(|&byte| char::from(byte).to_digit(16));
        return Some(digits.fold((0.0, 2), |(number, length), digit| (number * 16.0 + f64::from(digit), length + 1)));
    }
    let after_digits = |start: usize| start + text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut end = after_digits(0);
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
    let letter = char::decode_utf16(text.chunks_exact(6).map_while(unit)).next()?.ok()?;
    Some((letter, 6 * letter.len_utf16()))
}

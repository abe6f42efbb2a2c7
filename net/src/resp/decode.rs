//! Finds one command in the bytes received from a client.
//!
//! A client sends commands as arrays of bulk strings (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`) or as a line of words
//! (`GET k\r\n`, with quotes as in a shell). [`Decoder::parse`] reads everything received since the end of the
//! last command. It finds a command with its arguments, or needs more bytes, or reports that these bytes can never
//! become a command.
//!
//! - **In place.** Arguments are [`ArgumentSpan`]s into the input. Only a line of words is copied (into
//!   [`Decoder::line`]), because quotes and escapes change its bytes.
//! - **Incremental.** The decoder remembers its position. When a large value arrives in a thousand pieces, the
//!   last call reads only the last piece. [`ParsedInput::Incomplete`] says how many bytes the next call needs to
//!   make progress.
//! - **No allocation per command**: spans go into a vector of the caller.
//! - **Bounded.** Every announced length is checked first, and no memory is reserved for it.
//!
//! Error texts are Redis's, because clients and test suites compare them. Two rules are stricter than in Redis:
//!
//! - An argument must be followed by `\r\n`. Redis skips those two bytes without checking them, so a client that
//!   miscounts would continue with shifted bytes.
//! - **A line that no person would type is another protocol**, and ends the connection before anything of it runs.
//!   Such a line has control characters (TLS, STUN, junk), or ends in `HTTP/1.1` or the like, or begins with the
//!   name of a header (`Host:`). A web page can make a browser send such bytes, with commands in them, to any port
//!   of its machine. A quoted word never counts as a sign of another protocol.
//!
//! Not here: what a command means, and what happens after an error (the session replies and closes).

use std::fmt;

use gridkv_engine::command::number::parse_i64;

use super::skip::SkippedCommand;

/// Position of an argument: offset and length, counted from the first byte of its command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArgumentSpan {
    /// Offset of the first byte.
    pub at: u32,
    /// Number of bytes.
    pub len: u32,
}

impl ArgumentSpan {
    /// The argument's bytes.
    #[inline]
    pub fn of<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.at as usize..][..self.len as usize]
    }
}

/// Limits for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeLimits {
    /// Arguments, its name included.
    pub max_args: u32,
    /// Bytes of one argument.
    pub max_bulk: u32,
    /// Bytes of a line: a command in words, or a line with a length.
    pub max_line: u32,
}

impl Default for DecodeLimits {
    /// Redis's limits: 1 Mi arguments, 512 MiB each, lines of 64 KiB.
    fn default() -> DecodeLimits {
        DecodeLimits { max_args: 1 << 20, max_bulk: 512 << 20, max_line: 64 << 10 }
    }
}

impl DecodeLimits {
    /// Limits for a client before authentication, as in Redis: ten arguments of 16 KiB.
    pub const STRANGER: DecodeLimits = DecodeLimits { max_args: 10, max_bulk: 16 << 10, max_line: 64 << 10 };
}

/// Result of parsing the beginning of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedInput {
    /// A command whose arguments are in the input. It ends after `consumed` bytes.
    Command {
        /// Bytes of the command.
        consumed: usize,
    },
    /// A command in words; its arguments are in [`Decoder::line`].
    Line {
        /// Bytes of the command.
        consumed: usize,
    },
    /// An empty line or an empty array: skip it without a reply.
    Nothing {
        /// Bytes to skip.
        consumed: usize,
    },
    /// The command is not complete yet.
    Incomplete {
        /// Do not call again before the input has this length.
        need: usize,
    },
}

/// Bytes that cannot become a command. The text after `ERR Protocol error: ` is Redis's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The number of arguments is invalid, or above all limits.
    MultibulkLength,
    /// There are more arguments than this limit, [`DecodeLimits::max_args`].
    ManyArguments(u32),
    /// More than ten arguments before authentication.
    StrangerMultibulk,
    /// The length of an argument is invalid, negative or above all limits.
    BulkLength,
    /// An argument is longer than this node accepts, though another node might accept it.
    LongBulk {
        /// Its length.
        len: u32,
        /// The limit, [`DecodeLimits::max_bulk`].
        most: u32,
    },
    /// An argument beyond 16 KiB before authentication.
    StrangerBulk,
    /// An argument begins with something other than `$`.
    NoDollar(u8),
    /// An argument is not followed by `\r\n`.
    NoLineEnd,
    /// The line of a command in words is too long.
    LongLine,
    /// The line with the number of arguments is too long.
    LongMultibulkLine,
    /// The line with the length of an argument is too long.
    LongBulkLine,
    /// A line of words has an open quote, or text directly after a closing one.
    Quotes,
    /// The line is not typed by a person, but the beginning of another protocol.
    OtherProtocol,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR Protocol error: ")?;
        f.write_str(match self {
            ProtocolError::MultibulkLength => "invalid multibulk length",
            ProtocolError::ManyArguments(most) => {
                return write!(f, "invalid multibulk length: a command has {most} words at most; split it, or raise max_args");
            }
            ProtocolError::StrangerMultibulk => "unauthenticated multibulk length",
            ProtocolError::BulkLength => "invalid bulk length",
            ProtocolError::LongBulk { len, most } => {
                return write!(f, "invalid bulk length: {len} bytes, where proto-max-bulk-len is {most}; send less, or raise max_value (above 64mb only on a standalone node)");
            }
            ProtocolError::StrangerBulk => "unauthenticated bulk length",
            ProtocolError::NoDollar(got) => return write!(f, "expected '$', got '{}'", char::from(*got)),
            ProtocolError::NoLineEnd => "expected CRLF after an argument",
            ProtocolError::LongLine => "too big inline request",
            ProtocolError::LongMultibulkLine => "too big mbulk count string",
            ProtocolError::LongBulkLine => "too big bulk count string",
            ProtocolError::Quotes => "unbalanced quotes in request",
            ProtocolError::OtherProtocol => {
                "this is another protocol than Redis's (RESP), or binary data; nothing of it was run"
            }
        })
    }
}

impl std::error::Error for ProtocolError {}

/// Most spans that are reserved for an announced number of arguments.
const RESERVE_SPANS: usize = 64;

/// The state of parsing the current command.
///
/// Invariant: the input only grows between calls that return [`ParsedInput::Incomplete`]. After any other result,
/// the next call's input begins after the consumed bytes.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Everything before this offset is parsed.
    at: usize,
    /// Number of bytes after `at` that were searched and have no line end.
    scanned: usize,
    /// Arguments still missing; 0 before the command has begun.
    missing: u32,
    /// The length of the argument at `at`, once the line with the length has been read.
    bulk: Option<u32>,
    /// Words of the last [`ParsedInput::Line`], unquoted.
    line: Vec<u8>,
}

/// A GET or SET in the usual form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Short {
    /// The key, counted from the first byte of the command.
    pub key: ArgumentSpan,
    /// The value of a SET.
    pub value: Option<ArgumentSpan>,
    /// Bytes of the command.
    pub consumed: usize,
}

/// Result of reading a line with a length.
enum Line {
    /// The number, if it is valid, and the offset after the line.
    Number(Option<i64>, usize),
    /// The line is not complete yet.
    Open,
}

impl Decoder {
    /// A decoder at the beginning of a command.
    pub fn new() -> Decoder {
        Decoder::default()
    }

    /// The text for the spans of the last [`ParsedInput::Line`].
    pub fn line(&self) -> &[u8] {
        &self.line
    }

    /// Forgets a partly read command. Call this after its buffer was discarded.
    pub fn reset(&mut self) {
        *self = Decoder { line: std::mem::take(&mut self.line), ..Decoder::default() };
        if self.line.capacity() > 4096 {
            self.line = Vec::new();
        }
    }

    /// Finds a complete GET or SET at the beginning of `input`, in the form that nearly all clients use. The
    /// result is that of [`Decoder::parse`], for less work. `None` says nothing about the input: call
    /// [`Decoder::parse`] then.
    #[inline(always)]
    pub fn short(&self, input: &[u8], limits: &DecodeLimits) -> Option<Short> {
        const GET: u64 = u64::from_le_bytes(*b"*2\r\n$3\r\n");
        const SET: u64 = u64::from_le_bytes(*b"*3\r\n$3\r\n");
        const SMALL: u64 = u64::from_le_bytes(*b"   \0\0\0\0\0");
        const NAME: u64 = 0xffff_ffff_ffff;
        let word = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
        let (head, rest) = input.split_first_chunk::<8>()?;
        let name = (word(rest.first_chunk()?) | SMALL) & NAME;
        let writes = match (word(head), name) {
            (GET, name) if name == word(b"get\r\n$\0\0") => false,
            (SET, name) if name == word(b"set\r\n$\0\0") => true,
            _ => return None,
        };
        if self.missing > 0 || self.scanned > 0 || limits.max_args < 3 {
            return None;
        }
        let (key, after) = bulk(input, 14, limits)?;
        if !writes {
            return Some(Short { key, value: None, consumed: after });
        }
        let (value, consumed) = if *input.get(after)? == b'$' { bulk(input, after + 1, limits)? } else { return None };
        Some(Short { key, value: Some(value), consumed })
    }

    /// False if [`Decoder::short`] finds nothing, because the name has no three letters.
    #[inline(always)]
    pub(crate) fn may_be_short(input: &[u8]) -> bool {
        input.get(5) == Some(&b'3')
    }

    /// Parses a command at the beginning of `input`. Its arguments go into `spans`, which the caller must not
    /// change between calls.
    ///
    /// # Errors
    /// The input can never become a command. The decoder must not be used afterwards.
    #[inline]
    pub fn parse(
        &mut self,
        input: &[u8],
        limits: &DecodeLimits,
        spans: &mut Vec<ArgumentSpan>,
    ) -> Result<ParsedInput, ProtocolError> {
        if self.missing == 0 {
            spans.clear();
            match input.first() {
                None => return Ok(ParsedInput::Incomplete { need: 1 }),
                Some(b'*') => {}
                Some(_) => return self.words(input, limits, spans),
            }
            // Fast path for the common case of fewer than ten arguments.
            if let Some(&[_, n @ b'1'..=b'9', b'\r', b'\n']) = input.first_chunk::<4>()
                && u32::from(n - b'0') <= limits.max_args
            {
                self.missing = u32::from(n - b'0');
                self.at = 4;
                self.scanned = 0;
            } else if let Some(parsed) = self.begin(input, limits, spans)? {
                return Ok(parsed);
            }
        }
        self.arguments(input, limits, spans)
    }

    /// Reads the arguments that have arrived.
    #[inline]
    fn arguments(
        &mut self,
        input: &[u8],
        limits: &DecodeLimits,
        spans: &mut Vec<ArgumentSpan>,
    ) -> Result<ParsedInput, ProtocolError> {
        let mut at = self.at;
        while self.missing > 0 {
            let len = match self.bulk {
                Some(len) => len,
                None => {
                    let len = match input.get(at..at + 5) {
                        Some(&[b'$', n @ b'0'..=b'9', b'\r', b'\n', _]) => {
                            self.scanned = 0;
                            at += 4;
                            u32::from(n - b'0')
                        }
                        Some(&[b'$', tens @ b'1'..=b'9', n @ b'0'..=b'9', b'\r', b'\n']) => {
                            self.scanned = 0;
                            at += 5;
                            u32::from(tens - b'0') * 10 + u32::from(n - b'0')
                        }
                        _ => {
                            self.at = at;
                            match self.bulk_line(input, limits)? {
                                Some(len) => {
                                    at = self.at;
                                    len
                                }
                                None => return Ok(ParsedInput::Incomplete { need: input.len() + 1 }),
                            }
                        }
                    };
                    if len > limits.max_bulk {
                        self.at = at;
                        return Err(too_long(limits, len));
                    }
                    len
                }
            };
            let end = at + len as usize;
            let Some(&[cr, lf]) = input.get(end..end + 2) else {
                self.at = at;
                self.bulk = Some(len);
                return Ok(ParsedInput::Incomplete { need: end + 2 });
            };
            if (cr, lf) != (b'\r', b'\n') {
                return Err(ProtocolError::NoLineEnd);
            }
            spans.push(ArgumentSpan { at: at as u32, len });
            self.bulk = None;
            at = end + 2;
            self.missing -= 1;
        }
        self.at = 0;
        Ok(ParsedInput::Command { consumed: at })
    }

    /// Goes back to the last argument of the array that it has just found, so that finding it again takes no time.
    pub(crate) fn repeat(&mut self, spans: &mut Vec<ArgumentSpan>) {
        if let Some(ArgumentSpan { at, len }) = spans.pop() {
            (self.at, self.bulk, self.missing) = (at as usize, Some(len), 1);
        }
    }

    /// The arguments of an unfinished array that are still to come.
    pub(crate) fn missing(&self) -> usize {
        self.missing as usize
    }

    /// Where parsing stopped in the input: after [`ProtocolError::LongBulk`], the first byte of that argument.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Forgets an unfinished array of arguments. Returns what is missing of it from an offset of the input on; `None`
    /// if none has begun.
    pub(crate) fn give_up(&mut self) -> Option<(SkippedCommand, usize)> {
        let rest = (self.missing > 0).then(|| (SkippedCommand::new(self.missing, self.bulk), self.at));
        self.reset();
        rest
    }

    /// Reads the line with the number of arguments.
    #[cold]
    fn begin(
        &mut self,
        input: &[u8],
        limits: &DecodeLimits,
        spans: &mut Vec<ArgumentSpan>,
    ) -> Result<Option<ParsedInput>, ProtocolError> {
        self.at = 1;
        let (number, next) = match self.number(input, limits, ProtocolError::LongMultibulkLine)? {
            Line::Number(number, next) => (number, next),
            Line::Open => {
                self.at = 0;
                return Ok(Some(ParsedInput::Incomplete { need: input.len() + 1 }));
            }
        };
        let number = number.ok_or(ProtocolError::MultibulkLength)?;
        if number <= 0 {
            self.at = 0;
            return Ok(Some(ParsedInput::Nothing { consumed: next }));
        }
        if number > i64::from(limits.max_args) {
            return Err(match *limits {
                _ if number > i64::from(i32::MAX) => ProtocolError::MultibulkLength,
                DecodeLimits::STRANGER => ProtocolError::StrangerMultibulk,
                _ => ProtocolError::ManyArguments(limits.max_args),
            });
        }
        self.missing = number as u32;
        self.at = next;
        spans.reserve((number as usize).min(RESERVE_SPANS));
        Ok(None)
    }

    /// Reads the line with the length of the argument at `self.at`, and moves `self.at` after it.
    fn bulk_line(&mut self, input: &[u8], limits: &DecodeLimits) -> Result<Option<u32>, ProtocolError> {
        match input.get(self.at) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::NoDollar(other)),
        }
        self.at += 1;
        match self.number(input, limits, ProtocolError::LongBulkLine)? {
            Line::Open => {
                self.at -= 1;
                Ok(None)
            }
            Line::Number(Some(len @ 0..), next) if len <= i64::from(u32::MAX) => {
                self.at = next;
                Ok(Some(len as u32))
            }
            Line::Number(..) => Err(ProtocolError::BulkLength),
        }
    }

    /// Reads a number up to the end of its line, starting at `self.at`.
    fn number(&mut self, input: &[u8], limits: &DecodeLimits, too_long: ProtocolError) -> Result<Line, ProtocolError> {
        let from = self.at + self.scanned;
        match memchr::memchr(b'\r', &input[from..]) {
            // The line is too long, even if its end has arrived too.
            Some(found) if self.scanned + found > limits.max_line as usize => Err(too_long),
            // The line feed must have arrived too, but its value is not checked, as in Redis.
            Some(found) if from + found + 1 < input.len() => {
                self.scanned = 0;
                let end = from + found;
                Ok(Line::Number(parse_i64(&input[self.at..end]), end + 2))
            }
            Some(found) => {
                self.scanned += found;
                Ok(Line::Open)
            }
            None => {
                self.scanned = input.len() - self.at;
                if self.scanned > limits.max_line as usize { Err(too_long) } else { Ok(Line::Open) }
            }
        }
    }

    /// Reads a command in words.
    #[cold]
    fn words(
        &mut self,
        input: &[u8],
        limits: &DecodeLimits,
        spans: &mut Vec<ArgumentSpan>,
    ) -> Result<ParsedInput, ProtocolError> {
        // Check the bytes before the end of the line arrives: binary data may have none. Bytes beyond the limit
        // are ignored, so the result does not depend on how the input is split.
        let limit = limits.max_line as usize + 1;
        if input[self.scanned..]
            .iter()
            .take(limit.saturating_sub(self.scanned))
            .take_while(|byte| **byte != b'\n')
            .any(is_binary)
        {
            return Err(ProtocolError::OtherProtocol);
        }
        let Some(found) = memchr::memchr(b'\n', &input[self.scanned..]) else {
            self.scanned = input.len();
            if input.len() > limits.max_line as usize {
                return Err(ProtocolError::LongLine);
            }
            return Ok(ParsedInput::Incomplete { need: input.len() + 1 });
        };
        let end = self.scanned + found;
        if end > limits.max_line as usize {
            return Err(ProtocolError::LongLine);
        }
        self.scanned = 0;
        let text = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        if is_of_http(text) {
            return Err(ProtocolError::OtherProtocol);
        }
        self.line.clear();
        split_words(text, &mut self.line, spans)?;
        let consumed = end + 1;
        Ok(if spans.is_empty() { ParsedInput::Nothing { consumed } } else { ParsedInput::Line { consumed } })
    }
}

/// Finds the argument whose length is at `at`, and the start of the next one. For lengths of up to four digits.
#[inline(always)]
fn bulk(input: &[u8], at: usize, limits: &DecodeLimits) -> Option<(ArgumentSpan, usize)> {
    let rest = input.get(at..)?;
    let digit = |c: u8| u32::from(c.wrapping_sub(b'0'));
    let (len, line) = match *rest.first_chunk::<3>()? {
        [n @ b'0'..=b'9', b'\r', b'\n'] => (digit(n), 3),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r'] if rest.get(3) == Some(&b'\n') => (digit(a) * 10 + digit(b), 4),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9'] => {
            let hundreds = digit(a) * 100 + digit(b) * 10 + digit(c);
            match *rest.get(3..6)? {
                [b'\r', b'\n', _] => (hundreds, 5),
                [d @ b'0'..=b'9', b'\r', b'\n'] => (hundreds * 10 + digit(d), 6),
                _ => return None,
            }
        }
        _ => return None,
    };
    let (from, end) = (at + line, at + line + len as usize);
    let whole = len <= limits.max_bulk && input.get(end..end + 2)? == b"\r\n";
    whole.then_some((ArgumentSpan { at: from as u32, len }, end + 2))
}

/// The error for an argument of `len` bytes.
#[cold]
fn too_long(limits: &DecodeLimits, len: u32) -> ProtocolError {
    match len {
        _ if *limits == DecodeLimits::STRANGER => ProtocolError::StrangerBulk,
        len if len <= DecodeLimits::default().max_bulk => ProtocolError::LongBulk { len, most: limits.max_bulk },
        _ => ProtocolError::BulkLength,
    }
}

fn is_space(c: u8) -> bool {
    matches!(c, b' ' | b'\t' | b'\r' | b'\n' | 0x0b | 0x0c)
}

/// Whether text never contains that byte. Bytes of non-ASCII letters count as text.
fn is_binary(byte: &u8) -> bool {
    byte.is_ascii_control() && !is_space(*byte)
}

/// Whether a line is a header, or the first line of a request in HTTP or a similar protocol.
fn is_of_http(line: &[u8]) -> bool {
    let mut words = line.split(|byte| is_space(*byte)).filter(|word| !word.is_empty());
    let first = words.next().unwrap_or_default();
    let last = words.next_back().unwrap_or_default();
    let names_version = [&b"HTTP/"[..], b"RTSP/", b"SIP/"].iter().any(|name| {
        last.split_at_checked(name.len()).is_some_and(|(start, version)| {
            let is_number = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
            start.eq_ignore_ascii_case(name) && !version.is_empty() && version.iter().all(is_number)
        })
    });
    names_version || first.ends_with(b":")
}

/// Splits a line at spaces. `"…"` keeps spaces and supports the escapes `\n \r \t \b \a \xHH`; `'…'` keeps
/// everything except `\'`.
fn split_words(text: &[u8], into: &mut Vec<u8>, spans: &mut Vec<ArgumentSpan>) -> Result<(), ProtocolError> {
    let mut rest = text;
    loop {
        while let [c, tail @ ..] = rest
            && is_space(*c)
        {
            rest = tail;
        }
        if rest.is_empty() {
            return Ok(());
        }
        let at = into.len();
        rest = word(rest, into)?;
        spans.push(ArgumentSpan { at: at as u32, len: (into.len() - at) as u32 });
    }
}

/// Copies one word and returns the rest of the line.
fn word<'a>(mut rest: &'a [u8], into: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [] => return Ok(rest),
            [c, ..] if is_space(*c) => return Ok(rest),
            [quote @ (b'"' | b'\''), tail @ ..] => return closed(quoted(*quote, tail, into)?),
            [c, tail @ ..] => {
                into.push(*c);
                tail
            }
        }
    }
}

/// Checks that a word ends after its closing quote.
fn closed(rest: &[u8]) -> Result<&[u8], ProtocolError> {
    if rest.first().is_none_or(|c| is_space(*c)) { Ok(rest) } else { Err(ProtocolError::Quotes) }
}

/// Copies up to the closing `quote`, and returns the rest. Between single quotes only the quote can be escaped.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], into: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    let digit = |c: u8| char::from(c).to_digit(16).expect("a hexadecimal digit was matched") as u8;
    loop {
        let (byte, len) = match *rest {
            [] => return Err(ProtocolError::Quotes),
            [c, ..] if c == quote => return Ok(&rest[1..]),
            [b'\\', c, ..] if c == quote => (c, 2),
            [c, ..] if quote == b'\'' => (c, 1),
            [b'\\', b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (digit(high) << 4 | digit(low), 4)
            }
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'b', ..] => (8, 2),
            [b'\\', b'a', ..] => (7, 2),
            [b'\\', c, ..] => (c, 2),
            [c, ..] => (c, 1),
        };
        into.push(byte);
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::encode_command;
    use proptest::prelude::*;

    /// Compares the result of [`Decoder::short`] with that of the decoder.
    fn check_short(said: Option<Short>, parsed: ParsedInput, spans: &[ArgumentSpan], input: &[u8]) {
        let Some(Short { key, value, consumed }) = said else { return };
        assert_eq!(parsed, ParsedInput::Command { consumed });
        let name = spans[0].of(input).to_ascii_lowercase();
        match value {
            None => assert_eq!((&name[..], &spans[1..]), (&b"get"[..], &[key][..])),
            Some(value) => assert_eq!((&name[..], &spans[1..]), (&b"set"[..], &[key, value][..])),
        }
    }

    #[test]
    fn the_short_way_takes_gets_and_sets_of_usual_sizes_and_no_part_of_one() {
        let decoder = Decoder::new();
        let limits = DecodeLimits::default();
        for len in [0, 1, 9, 10, 16, 99, 100, 999, 1000, 9999] {
            let arg = vec![b'x'; len];
            for args in
                [vec![&b"GET"[..], &arg], vec![b"get", &arg], vec![b"SeT", b"key", &arg], vec![b"SET", &arg, b""]]
            {
                let wire = encode_command(&args);
                let short = decoder.short(&wire, &limits).expect("a usual command");
                assert_eq!((short.key.of(&wire), short.consumed), (args[1], wire.len()));
                assert_eq!(short.value.map(|value| value.of(&wire)), args.get(2).copied());
                assert!((0..wire.len()).all(|cut| decoder.short(&wire[..cut], &limits).is_none()));
                let narrow =
                    DecodeLimits { max_bulk: args[1].len().max(args.get(2).map_or(0, |v| v.len())) as u32, ..limits };
                assert!(decoder.short(&wire, &narrow).is_some());
                if let Some(less) = narrow.max_bulk.checked_sub(1) {
                    assert_eq!(decoder.short(&wire, &DecodeLimits { max_bulk: less, ..limits }), None);
                }
            }
        }
        for args in
            [vec![&b"GET"[..]], vec![b"get", b"k", b"v"], vec![b"SET", b"k"], vec![b"DEL", b"k"], vec![b"GETX", b"k"]]
        {
            assert_eq!(decoder.short(&encode_command(&args), &limits), None, "{args:?}");
        }
    }

    #[test]
    fn no_wrong_byte_is_taken_the_short_way() {
        for wire in [encode_command(&["GET", "key"]), encode_command(&["SET", "a key of 15 byt", "value"])] {
            for (at, byte) in (0..wire.len()).flat_map(|at| b"19$\r\nxG ".iter().map(move |&byte| (at, byte))) {
                let mut wrong = wire.clone();
                wrong[at] = byte;
                commands(&wrong, &[], &DecodeLimits::default());
            }
        }
    }

    #[test]
    fn a_command_begun_is_never_taken_the_short_way() {
        let (mut decoder, mut spans, limits) = (Decoder::new(), Vec::new(), DecodeLimits::default());
        let wire = encode_command(&["GET", "k"]);
        for cut in 1..wire.len() {
            assert!(matches!(decoder.parse(&wire[..cut], &limits, &mut spans), Ok(ParsedInput::Incomplete { .. })));
            let said = decoder.short(&wire, &limits);
            let parsed = decoder.parse(&wire, &limits, &mut spans).unwrap();
            check_short(said, parsed, &spans, &wire);
            assert_eq!(parsed, ParsedInput::Command { consumed: wire.len() });
        }
    }

    /// All commands in a stream of bytes that arrives in pieces ending at `cuts`.
    fn commands(input: &[u8], cuts: &[usize], limits: &DecodeLimits) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
        let (mut decoder, mut spans) = (Decoder::new(), Vec::new());
        let (mut start, mut out, mut need) = (0, Vec::new(), 0);
        for &end in cuts.iter().chain([&input.len()]) {
            while start < end {
                let seen = &input[start..end];
                let said = decoder.short(seen, limits);
                let parsed = match decoder.parse(seen, limits, &mut spans) {
                    Err(error) => {
                        assert_eq!(said, None, "what is no command was taken the short way");
                        return (out, Some(error));
                    }
                    Ok(parsed) => parsed,
                };
                check_short(said, parsed, &spans, seen);
                let (base, consumed) = match parsed {
                    ParsedInput::Incomplete { need: more } => {
                        assert!(more > seen.len(), "asks for what is there");
                        need = more;
                        break;
                    }
                    ParsedInput::Nothing { consumed } => {
                        start += consumed;
                        continue;
                    }
                    ParsedInput::Command { consumed } => (seen, consumed),
                    ParsedInput::Line { consumed } => (decoder.line(), consumed),
                };
                assert!(seen.len() >= need, "was ready before the bytes it asked for");
                need = 0;
                out.push(spans.iter().map(|span| span.of(base).to_vec()).collect());
                start += consumed;
            }
        }
        (out, None)
    }

    fn words(list: &[&str]) -> Vec<Vec<u8>> {
        list.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn every_cut(input: &[u8]) -> Vec<usize> {
        (1..input.len()).collect()
    }

    /// Found by fuzzing: a length with too many digits was "too long" if its line came in pieces, but "invalid" if
    /// it came at once.
    #[test]
    fn a_length_is_too_long_however_it_is_cut() {
        let limits = DecodeLimits { max_line: 20, ..DecodeLimits::default() };
        let many = "0".repeat(21);
        for (bytes, expected) in [
            (format!("*{many}\r\n"), ProtocolError::LongMultibulkLine),
            (format!("*1\r\n${many}\r\n"), ProtocolError::LongBulkLine),
            (format!("*{}\r\n", &many[1..]), ProtocolError::MultibulkLength),
        ] {
            let bytes = bytes.as_bytes();
            assert_eq!(commands(bytes, &[], &limits), (Vec::new(), Some(expected)));
            assert_eq!(commands(bytes, &every_cut(bytes), &limits), (Vec::new(), Some(expected)));
        }
    }

    #[test]
    fn commands_are_found_whole_and_byte_by_byte() {
        let long = "x".repeat(300);
        for (bytes, expected) in [
            ("*1\r\n$4\r\nPING\r\n", vec![words(&["PING"])]),
            ("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n", vec![words(&["SET", "k", ""])]),
            (
                "*2\r\n$3\r\nGET\r\n$12\r\nkey\r\nwith\r\nx\r\nPING\r\n",
                vec![words(&["GET", "key\r\nwith\r\nx"]), words(&["PING"])],
            ),
            (&format!("*12\r\n{}", "$1\r\na\r\n".repeat(12)), vec![words(&["a"; 12])]),
            (&format!("*1\r\n$300\r\n{long}\r\n"), vec![words(&[&long])]),
            ("*0\r\n*-1\r\n\r\n\n  \r\nPING\nECHO  a\t b \r\n", vec![words(&["PING"]), words(&["ECHO", "a", "b"])]),
        ] {
            let limits = DecodeLimits::default();
            for cuts in [vec![], every_cut(bytes.as_bytes())] {
                assert_eq!(commands(bytes.as_bytes(), &cuts, &limits), (expected.clone(), None), "{bytes:?}");
            }
        }
    }

    #[test]
    fn quotes_are_understood_as_redis_does() {
        let line = b"SET \"a b\" 'c d' \"\\x41\\n\\\"\\\\\\q\\xg\" 'it\\'s\\n' \"\" a\"b\"\r\n";
        let expected = [&b"SET"[..], b"a b", b"c d", b"A\n\"\\qxg", b"it's\\n", b"", b"ab"];
        let (found, error) = commands(line, &[], &DecodeLimits::default());
        assert_eq!(error, None);
        assert_eq!(found, [expected.map(<[u8]>::to_vec)]);
    }

    /// A web page can make a browser send each of these to a port of its own machine. Other programs do so by
    /// mistake.
    #[test]
    fn another_protocol_ends_at_its_first_line() {
        for bytes in [
            &b"POST / HTTP/1.1\r\nHost: 127.0.0.1:7379\r\n\r\nSET hacked yes\r\n"[..],
            b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
            // A page whose host name leads here may choose the method.
            b"SET /hacked HTTP/1.1\r\nHost: x\r\n\r\n",
            b"FLUSHALL HTTP/1.0\n",
            b"PUT /a b http/2\r\n",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            b"OPTIONS rtsp://x/ RTSP/1.0  \r\n",
            b"Host: x\r\nSET hacked yes\r\n",
            // TLS with a session that contains commands; STUN; the second version of the PROXY protocol.
            b"\x16\x03\x01\x02\x00\r\nSET hacked yes\r\n",
            b"\x00\x01\x00\x00",
            b"\r\n\r\n\0\r\nQUIT\n",
            b"SET k \x7f",
        ] {
            for cuts in [vec![], every_cut(bytes)] {
                let (found, error) = commands(bytes, &cuts, &DecodeLimits::default());
                assert!(found.is_empty(), "{} ran {found:?}", bytes.escape_ascii());
                assert_eq!(error, Some(ProtocolError::OtherProtocol), "{}", bytes.escape_ascii());
            }
        }
        let limits = DecodeLimits { max_line: 20, ..DecodeLimits::default() };
        for (at, expected) in [(20, ProtocolError::OtherProtocol), (21, ProtocolError::LongLine)] {
            let mut long = vec![b'a'; 40];
            long[at] = 0;
            for cuts in [vec![], every_cut(&long)] {
                assert_eq!(commands(&long, &cuts, &limits).1, Some(expected));
            }
        }
        // Lines that a person may type, and a command in an array.
        let lines = "SET page \"GET / HTTP/1.1\"\r\nSET b HTTP/1.1x\r\nSET Host: x\r\nGET /\r\nSET gr\u{fc}n ja\r\n";
        let packed = encode_command(&["SET", "k", "\0 HTTP/1.1"]);
        let (found, error) = commands(&[lines.as_bytes(), &packed].concat(), &[], &DecodeLimits::default());
        assert_eq!((found.len(), error), (6, None));
    }

    #[test]
    fn malformed_bytes_have_redis_texts() {
        let plain = DecodeLimits::default();
        let endless = "a".repeat(70_000);
        for (bytes, limits, text) in [
            ("*x\r\n", plain, "invalid multibulk length"),
            ("*+1\r\n", plain, "invalid multibulk length"),
            ("*01\r\n", plain, "invalid multibulk length"),
            ("*\r\n", plain, "invalid multibulk length"),
            ("*20000000000\r\n", plain, "invalid multibulk length"),
            ("*99999999999999999999999\r\n", plain, "invalid multibulk length"),
            (
                "*1048577\r\n",
                plain,
                "invalid multibulk length: a command has 1048576 words at most; split it, or raise max_args",
            ),
            ("*11\r\n", DecodeLimits::STRANGER, "unauthenticated multibulk length"),
            ("*1\r\n$16385\r\n", DecodeLimits::STRANGER, "unauthenticated bulk length"),
            ("*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2000000000\r\n", plain, "invalid bulk length"),
            ("*1\r\n$-1\r\n", plain, "invalid bulk length"),
            ("*1\r\n$blabla\r\n", plain, "invalid bulk length"),
            ("*1\r\n$99999999999\r\n", plain, "invalid bulk length"),
            ("*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", plain, "expected '$', got 'f'"),
            ("*1\r\n$1\r\nabc", plain, "expected CRLF after an argument"),
            ("SET \"open\r\n", plain, "unbalanced quotes in request"),
            ("SET \"\"\"x\"\"\" y\r\n", plain, "unbalanced quotes in request"),
            ("SET 'open\r\n", plain, "unbalanced quotes in request"),
            (&endless, plain, "too big inline request"),
            (&format!("{endless}\r\n"), plain, "too big inline request"),
            (&format!("*{endless}"), plain, "too big mbulk count string"),
            (&format!("*1\r\n${endless}"), plain, "too big bulk count string"),
        ] {
            let cuts = if bytes.len() < 100 { every_cut(bytes.as_bytes()) } else { vec![10, 1000, 65_000] };
            for cuts in [vec![], cuts] {
                let (_, error) = commands(bytes.as_bytes(), &cuts, &limits);
                let found = error.map(|error| error.to_string());
                assert_eq!(found, Some(format!("ERR Protocol error: {text}")), "{:?}", &bytes[..bytes.len().min(40)]);
            }
        }
    }

    /// A large value that comes in small pieces is not searched again and again: each result asks for the whole
    /// rest.
    #[test]
    fn a_large_argument_is_waited_for_not_searched() {
        let mut input = b"*2\r\n$4\r\nECHO\r\n$1000000\r\n".to_vec();
        let whole = input.len() + 1_000_002;
        let (mut decoder, mut spans) = (Decoder::new(), Vec::new());
        for _ in 0..100 {
            let parsed = decoder.parse(&input, &DecodeLimits::default(), &mut spans);
            assert_eq!(parsed, Ok(ParsedInput::Incomplete { need: whole }));
            input.extend([b'*'; 10_000]);
        }
        input.extend(b"\r\n");
        assert_eq!(
            decoder.parse(&input, &DecodeLimits::default(), &mut spans),
            Ok(ParsedInput::Command { consumed: whole })
        );
        assert_eq!(spans[1].len, 1_000_000);
    }

    fn command() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..120), 1..14)
    }

    proptest! {
        /// The commands do not depend on how the bytes are divided.
        #[test]
        fn pieces_do_not_matter(
            sent in prop::collection::vec(command(), 1..6),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
        ) {
            let mut bytes = Vec::new();
            for command in &sent {
                bytes.extend(encode_command(command));
            }
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len())).collect();
            cuts.sort_unstable();
            prop_assert_eq!(commands(&bytes, &cuts, &DecodeLimits::default()), (sent, None));
        }

        /// The fast parser agrees with the decoder, even for commands with one wrong byte.
        #[test]
        fn the_short_way_agrees(
            sent in prop::collection::vec((
                prop_oneof![Just("GET"), Just("set"), Just("GeT"), Just("DEL")],
                prop::collection::vec(0usize..130, 0..3),
            ), 1..4),
            wrong in prop::option::of((
                any::<prop::sample::Index>(),
                prop_oneof![Just(b'0'), Just(b'\r'), Just(b'$'), any::<u8>()],
            )),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..4),
        ) {
            let mut bytes = Vec::new();
            for (name, lens) in &sent {
                let args: Vec<Vec<u8>> = lens.iter().map(|&len| vec![b'x'; len]).collect();
                let words: Vec<&[u8]> = [name.as_bytes()].into_iter().chain(args.iter().map(Vec::as_slice)).collect();
                bytes.extend(encode_command(&words));
            }
            if let Some((at, byte)) = wrong {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len())).collect();
            cuts.sort_unstable();
            let narrow = DecodeLimits { max_args: 2, max_bulk: 60, max_line: 30 };
            for limits in [DecodeLimits::default(), DecodeLimits::STRANGER, narrow] {
                commands(&bytes, &cuts, &limits);
            }
        }

        /// Random bytes have the same result in one piece and in many, and do no harm.
        #[test]
        fn noise_is_harmless(
            noise in prop::collection::vec(prop_oneof![
                Just(b'*'), Just(b'$'), Just(b'\r'), Just(b'\n'), Just(b'1'), Just(b'"'), any::<u8>(),
            ], 0..80),
        ) {
            let limits = DecodeLimits { max_args: 4, max_bulk: 20, max_line: 30 };
            let whole = commands(&noise, &[], &limits);
            let pieces = commands(&noise, &every_cut(&noise), &limits);
            prop_assert_eq!(whole.0, pieces.0);
        }
    }
}

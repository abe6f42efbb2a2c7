//! The one reader of replies in RESP2 and RESP3: it cuts bytes into tokens.
//!
//! ```text
//!   *2\r\n  $2\r\nab\r\n  :7\r\n    ──▶    Array(2)  Bulk("ab")  Integer(7)
//! ```
//!
//! # Contract
//!
//! - Any bytes may come. [`RespToken::take`] never allocates, and a stream's buffer grows only with bytes that arrive.
//! - An aggregate is only its head. Its length is the sender's claim, so a caller bounds what it reserves, and how deep
//!   it goes.
//!
//! Not here: how commands are read, and how replies are written. Both are in `gridkv-net`.

use std::io::{self, BufRead, ErrorKind, Read};

use crate::integer::parse_i64;

/// Most bytes that a reader waits for the end of a line.
pub const LONGEST_REPLY_LINE: usize = 64 << 10;
/// Most bytes that are reserved for a string before they arrive.
const RESERVED: usize = 1 << 20;
/// Most bytes of a wrong reply that an error shows.
const SHOWN: usize = 80;

/// A scalar, or the head of an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RespToken<'a> {
    /// `OK`, or another word.
    Status(&'a [u8]),
    /// An error's text, which begins with its code.
    Error(&'a [u8]),
    /// A whole number.
    Integer(i64),
    /// A value.
    Bulk(&'a [u8]),
    /// A text behind its format and a colon.
    Verbatim(&'a [u8]),
    /// The null string or null array of RESP2.
    Nil,
    /// The null of RESP3. Scripts tell it from [`RespToken::Nil`].
    Null,
    /// True or false.
    Boolean(bool),
    /// The digits of a floating-point number.
    Double(&'a [u8]),
    /// The digits of a whole number of any size.
    BigNumber(&'a [u8]),
    /// So many elements follow.
    Array(usize),
    /// So many members follow.
    Set(usize),
    /// So many elements of a message follow.
    Push(usize),
    /// So many pairs follow.
    Map(usize),
    /// So many pairs follow, and then the reply that they describe.
    Attributes(usize),
}

/// Why bytes do not begin with a token. They are left as they were.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoToken {
    /// More bytes may complete it.
    Incomplete,
    /// It is a value that lacks so many bytes, with its line end. A caller that needs no values may skip them.
    ValueLacks(usize),
    /// The bytes are not RESP.
    Malformed,
}

/// What the first line of a token says.
enum TokenLine<'a> {
    Whole(RespToken<'a>),
    /// A string of this type and length follows.
    String(u8, usize),
}

impl<'a> RespToken<'a> {
    /// Takes the first token from the bytes.
    ///
    /// # Errors
    /// They do not begin with a whole one.
    #[inline(always)]
    pub fn take(from: &mut &'a [u8]) -> Result<RespToken<'a>, NoToken> {
        let (line, rest) = first_line(from)?;
        let (token, rest) = match line {
            TokenLine::Whole(token) => (token, rest),
            TokenLine::String(kind, len) => match rest.split_at_checked(len) {
                Some((string, [b'\r', b'\n', rest @ ..])) => (RespToken::of_string(kind, string), rest),
                Some((_, [_, _, ..])) => return Err(NoToken::Malformed),
                _ if kind == b'!' => return Err(NoToken::Incomplete),
                _ => return Err(NoToken::ValueLacks(len + 2 - rest.len())),
            },
        };
        *from = rest;
        Ok(token)
    }

    /// The tokens of the bytes, as far as they are whole.
    pub fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = RespToken<'a>> {
        std::iter::from_fn(move || RespToken::take(&mut bytes).ok())
    }

    /// Waits for the next token of a stream, and reads no byte behind it. After a [`RespToken::Bulk`], `buffer` is
    /// exactly the value, so the caller may keep it without a copy.
    ///
    /// # Errors
    /// The stream's own, `UnexpectedEof` if it ends, and `InvalidData` if it is not RESP or has a string of more than
    /// `longest` bytes.
    pub fn read(from: &mut impl BufRead, buffer: &'a mut Vec<u8>, longest: usize) -> io::Result<RespToken<'a>> {
        let closed = || io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed");
        buffer.clear();
        from.take(LONGEST_REPLY_LINE as u64 + 1).read_until(b'\n', buffer)?;
        let (kind, len) = match first_line(buffer) {
            Ok((TokenLine::String(kind, len), _)) if len <= longest => (kind, len),
            Ok((TokenLine::String(_, len), _)) => {
                let problem = format!("the server answers with a value of {len} bytes, and the limit is {longest}");
                return Err(io::Error::new(ErrorKind::InvalidData, problem));
            }
            Err(NoToken::Incomplete) => return Err(closed()),
            _ => return RespToken::take(&mut &buffer[..]).map_err(|_| no_reply(buffer)),
        };
        buffer.clear();
        buffer.reserve(RESERVED.min(len + 2));
        if from.take(len as u64 + 2).read_to_end(buffer)? < len + 2 {
            return Err(closed());
        }
        if !buffer.ends_with(b"\r\n") {
            return Err(no_reply(&buffer[len..]));
        }
        buffer.truncate(len);
        Ok(RespToken::of_string(kind, buffer))
    }

    /// How many replies belong to this token and follow it.
    #[inline]
    pub fn elements(self) -> usize {
        match self {
            RespToken::Array(len) | RespToken::Set(len) | RespToken::Push(len) => len,
            RespToken::Map(pairs) => pairs.saturating_mul(2),
            RespToken::Attributes(pairs) => pairs.saturating_mul(2).saturating_add(1),
            _ => 0,
        }
    }

    #[inline(always)]
    fn of_string(kind: u8, string: &'a [u8]) -> RespToken<'a> {
        match kind {
            b'$' => RespToken::Bulk(string),
            b'=' => RespToken::Verbatim(string),
            _ => RespToken::Error(string),
        }
    }
}

/// Whether a reply is null, in either version.
#[inline]
pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The first line, and the bytes behind it. Lines are short, so a plain loop is faster than a vector search.
#[inline(always)]
fn first_line(bytes: &[u8]) -> Result<(TokenLine<'_>, &[u8]), NoToken> {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
        return Err(if bytes.len() > LONGEST_REPLY_LINE { NoToken::Malformed } else { NoToken::Incomplete });
    };
    let ([kind, text @ .., b'\r'], [_, rest @ ..]) = bytes.split_at(end) else { return Err(NoToken::Malformed) };
    let len =
        || parse_i64(text).and_then(|len| usize::try_from(isize::try_from(len).ok()?).ok()).ok_or(NoToken::Malformed);
    let token = match (kind, text) {
        (b'$' | b'*', b"-1") => RespToken::Nil,
        (b'$' | b'=' | b'!', _) => return Ok((TokenLine::String(*kind, len()?), rest)),
        (b':', _) => RespToken::Integer(parse_i64(text).ok_or(NoToken::Malformed)?),
        (b'+', _) => RespToken::Status(text),
        (b'-', _) => RespToken::Error(text),
        (b'*', _) => RespToken::Array(len()?),
        (b'_', []) => RespToken::Null,
        (b'#', [letter @ (b't' | b'f')]) => RespToken::Boolean(*letter == b't'),
        (b',', _) => RespToken::Double(text),
        (b'(', _) => RespToken::BigNumber(text),
        (b'~', _) => RespToken::Set(len()?),
        (b'>', _) => RespToken::Push(len()?),
        (b'%', _) => RespToken::Map(len()?),
        (b'|', _) => RespToken::Attributes(len()?),
        _ => return Err(NoToken::Malformed),
    };
    Ok((TokenLine::Whole(token), rest))
}

#[cold]
fn no_reply(bytes: &[u8]) -> io::Error {
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN)]);
    io::Error::new(
        ErrorKind::InvalidData,
        format!("the server answers with {shown:?}, which is not in the protocol of Redis"),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::RespToken::*;
    use super::*;

    const TOKENS: [(&[u8], RespToken<'static>); 18] = [
        (b"+OK\r\n", Status(b"OK")),
        (b"-ERR no\r\n", Error(b"ERR no")),
        (b"!4\r\nE\r\nR\r\n", Error(b"E\r\nR")),
        (b":-9223372036854775808\r\n", Integer(i64::MIN)),
        (b"$4\r\n\r\n$1\r\n", Bulk(b"\r\n$1")),
        (b"$0\r\n\r\n", Bulk(b"")),
        (b"=5\r\ntxt:a\r\n", Verbatim(b"txt:a")),
        (b"$-1\r\n", Nil),
        (b"*-1\r\n", Nil),
        (b"_\r\n", Null),
        (b"#f\r\n", Boolean(false)),
        (b",-inf\r\n", Double(b"-inf")),
        (b"(99999999999999999999\r\n", BigNumber(b"99999999999999999999")),
        (b"*10\r\n", Array(10)),
        (b"~0\r\n", Set(0)),
        (b">3\r\n", Push(3)),
        (b"%2\r\n", Map(2)),
        (b"|1\r\n", Attributes(1)),
    ];

    #[test]
    fn each_token_is_read_from_bytes_and_from_a_stream_and_nothing_behind_it() {
        for (bytes, token) in TOKENS {
            let all = [bytes, b"next"].concat();
            let (mut slice, mut stream) = (&all[..], &all[..]);
            assert_eq!(RespToken::take(&mut slice), Ok(token));
            assert_eq!(RespToken::read(&mut stream, &mut Vec::new(), 5).unwrap(), token);
            assert_eq!([slice, stream], [b"next"; 2]);
        }
        assert_eq!([Array(3), Map(3), Attributes(3), Nil].map(RespToken::elements), [3, 6, 7, 0]);
    }

    #[test]
    fn a_token_that_is_cut_short_is_left_and_a_value_says_what_it_lacks() {
        for (bytes, cut) in TOKENS.iter().flat_map(|(bytes, _)| (0..bytes.len()).map(move |cut| (bytes, cut))) {
            let mut begin = &bytes[..cut];
            let is_in_value = b"$=".contains(&bytes[0]) && begin.contains(&b'\n');
            let why = if is_in_value { NoToken::ValueLacks(bytes.len() - cut) } else { NoToken::Incomplete };
            assert_eq!((RespToken::take(&mut begin), begin.len()), (Err(why), cut));
            assert_eq!(RespToken::read(&mut begin, &mut Vec::new(), 5).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    }

    #[test]
    fn other_protocols_and_endless_lines_are_refused() {
        let endless = "+".repeat(LONGEST_REPLY_LINE + 1);
        let wrong =
            "HTTP/1.1 400\r\n \r\n +OK\n $x\r\n $-2\r\n $1\r\nab\r\n :1.5\r\n %-1\r\n #x\r\n *9223372036854775808\r\n";
        for bytes in wrong.split_inclusive("\n ").map(|it| it.trim_end_matches(' ')).chain([&*endless]) {
            assert_eq!(RespToken::take(&mut bytes.as_bytes()), Err(NoToken::Malformed), "{bytes:?}");
            let error = RespToken::read(&mut bytes.as_bytes(), &mut Vec::new(), 5).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{bytes:?}");
        }
    }

    #[test]
    fn a_claimed_length_reserves_little_and_a_limit_refuses_it() {
        let (claim, mut buffer) = (&b"$9223372036854775807\r\nab"[..], Vec::new());
        let mut kind = |longest| RespToken::read(&mut { claim }, &mut buffer, longest).unwrap_err().kind();
        assert_eq!([kind(usize::MAX), kind(1 << 30)], [ErrorKind::UnexpectedEof, ErrorKind::InvalidData]);
        assert!(buffer.capacity() <= 2 * RESERVED);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: 2000,
            ..ProptestConfig::default()
        })]

        #[test]
        fn bytes_and_streams_give_the_same_tokens(bytes in "([-+:$*!=_#%]?[-012t]{0,2}(\r\n|\r\n|\n)?){0,6}") {
            let (mut stream, mut buffer) = (bytes.as_bytes(), Vec::new());
            for token in RespToken::all(bytes.as_bytes()) {
                prop_assert_eq!(RespToken::read(&mut stream, &mut buffer, usize::MAX).ok(), Some(token));
            }
            prop_assert!(RespToken::read(&mut stream, &mut buffer, usize::MAX).is_err());
        }
    }
}

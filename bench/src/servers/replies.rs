//! Splits received bytes into replies, however the network has divided them.
//!
//! Contract: [`ReplyReader::feed`] reports each reply exactly once, in order, when its last byte has arrived. The
//! body of a bulk string is collected only if requested; otherwise its bytes are skipped in place. An aggregate
//! (array, map, set, push) counts as one reply with everything in it.
//!
//! Limit: an incomplete reply takes at most its header line (64 KiB) or, if bodies are collected, one body.
//!
//! Not here: whether it is the right reply. The worker knows its requests.

use std::fmt;
use std::str::FromStr;

/// The longest header or status line.
const MAX_LINE: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerProtocol {
    Resp,
    /// The text protocol of memcached, with get, set and delete only.
    Memcached,
}

impl FromStr for ServerProtocol {
    type Err = String;

    fn from_str(text: &str) -> Result<ServerProtocol, String> {
        match text {
            "resp" => Ok(ServerProtocol::Resp),
            "memcached" => Ok(ServerProtocol::Memcached),
            _ => Err("expected resp or memcached".into()),
        }
    }
}

impl fmt::Display for ServerProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ServerProtocol::Resp => "resp",
            ServerProtocol::Memcached => "memcached",
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ServerReply<'a> {
    /// A status such as OK.
    Simple,
    /// An error with its text.
    Error(&'a [u8]),
    /// A number, as digits.
    Integer(&'a [u8]),
    /// A value. Its body is empty unless bodies are collected.
    Bulk(&'a [u8]),
    Nil,
    /// An array, map, set or push with all its elements.
    Aggregate,
    /// Another scalar of RESP3: double, boolean, big number, verbatim text.
    Scalar,
}

/// The server violated the protocol. Contains what was found instead of a reply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MalformedReply(pub(crate) String);

/// The replies of one connection.
#[derive(Debug)]
pub(crate) struct ReplyReader {
    protocol: ServerProtocol,
    bodies: bool,
    /// The beginning of an incomplete reply.
    held: Vec<u8>,
    /// Remaining bytes of a body that is not collected, including its line end.
    skip: usize,
    /// Missing elements of the current aggregate, including those of aggregates inside it; 0 outside of one.
    open: u64,
    /// The first error inside an aggregate that nobody has taken yet.
    inner_error: Option<String>,
}

/// The beginning of some bytes.
enum ReplyFront<'a> {
    /// A complete reply or element, and its length.
    Whole(ServerReply<'a>, usize),
    /// The header of an aggregate: its length, and the number of elements that follow.
    Opens(usize, u64),
    /// A header whose body is incomplete: the lengths of both, including the line end. An error's text is never
    /// skipped.
    Body { header: usize, body: usize, error: bool },
    /// The header is incomplete.
    Incomplete,
}

impl ReplyReader {
    /// `bodies`: whether values must be collected, to check them.
    pub(crate) fn new(protocol: ServerProtocol, bodies: bool) -> ReplyReader {
        ReplyReader { protocol, bodies, held: Vec::new(), skip: 0, open: 0, inner_error: None }
    }

    /// The first error inside an aggregate since the last call, such as that of a command in a transaction.
    pub(crate) fn take_inner_error(&mut self) -> Option<String> {
        self.inner_error.take()
    }

    /// Takes bytes from the server, and passes each reply that is now complete to `on`.
    pub(crate) fn feed(
        &mut self,
        mut bytes: &[u8],
        on: &mut impl FnMut(ServerReply<'_>),
    ) -> Result<(), MalformedReply> {
        if self.skip > 0 {
            let now = self.skip.min(bytes.len());
            self.skip -= now;
            bytes = &bytes[now..];
            if self.skip > 0 {
                return Ok(());
            }
            self.report(ServerReply::Bulk(b""), on);
        }
        if self.held.is_empty() {
            let used = self.scan(bytes, on)?;
            self.held.extend_from_slice(&bytes[used..]);
        } else {
            let mut held = std::mem::take(&mut self.held);
            held.extend_from_slice(bytes);
            let used = self.scan(&held, on)?;
            held.drain(..used);
            self.held = held;
        }
        Ok(())
    }

    /// Reports every complete reply in `bytes`. Returns the number of bytes consumed.
    fn scan(&mut self, bytes: &[u8], on: &mut impl FnMut(ServerReply<'_>)) -> Result<usize, MalformedReply> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            // The reply to every SET.
            if rest.starts_with(b"+OK\r\n") {
                at += 5;
                self.report(ServerReply::Simple, on);
                continue;
            }
            let front = match self.protocol {
                ServerProtocol::Resp => resp_front(rest)?,
                ServerProtocol::Memcached => memcached_front(rest)?,
            };
            match front {
                ReplyFront::Whole(reply, len) => {
                    at += len;
                    self.report(reply, on);
                }
                ReplyFront::Opens(len, elements) => {
                    at += len;
                    if elements == 0 {
                        self.report(ServerReply::Aggregate, on);
                    } else {
                        // A nested aggregate counts as one element of the outer one.
                        self.open = self.open.saturating_sub(1).saturating_add(elements);
                    }
                }
                ReplyFront::Body { header, body, error } => {
                    if error || self.bodies {
                        break;
                    }
                    let here = rest.len() - header;
                    debug_assert!(here < body, "a body that is here makes a whole reply");
                    self.skip = body - here;
                    at = bytes.len();
                }
                ReplyFront::Incomplete => {
                    if rest.len() > MAX_LINE {
                        return Err(MalformedReply(format!("a line of more than {MAX_LINE} bytes")));
                    }
                    break;
                }
            }
        }
        Ok(at)
    }

    #[inline]
    fn report(&mut self, reply: ServerReply<'_>, on: &mut impl FnMut(ServerReply<'_>)) {
        if self.open > 0 {
            if let ServerReply::Error(text) = reply {
                self.inner_error.get_or_insert_with(|| String::from_utf8_lossy(text).into_owned());
            }
            self.open -= 1;
            if self.open == 0 {
                on(ServerReply::Aggregate);
            }
            return;
        }
        on(reply);
    }
}

fn line(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let end = memchr::memchr(b'\n', bytes)?;
    let text = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
    Some((text, end + 1))
}

/// Parses the length after a type byte; -1 is `None`.
fn length(text: &[u8]) -> Result<Option<usize>, MalformedReply> {
    if text == b"-1" {
        return Ok(None);
    }
    if text.is_empty() || text.len() > 18 {
        return Err(malformed(text));
    }
    text.iter()
        .try_fold(0usize, |sum, digit| digit.is_ascii_digit().then(|| sum * 10 + usize::from(digit - b'0')))
        .map(Some)
        .ok_or_else(|| malformed(text))
}

fn malformed(text: &[u8]) -> MalformedReply {
    MalformedReply(String::from_utf8_lossy(&text[..text.len().min(80)]).into_owned())
}

#[inline]
fn resp_front(bytes: &[u8]) -> Result<ReplyFront<'_>, MalformedReply> {
    let Some((text, header)) = short_line(bytes) else { return Ok(ReplyFront::Incomplete) };
    let rest = &text[1..];
    Ok(match text[0] {
        b'$' | b'=' | b'!' => match length(rest)? {
            None => ReplyFront::Whole(ServerReply::Nil, header),
            Some(len) => {
                let body = len + 2;
                let error = text[0] == b'!';
                match bytes.get(header..header + body) {
                    Some(body) if body[len..] != *b"\r\n" => return Err(malformed(&body[len..])),
                    Some(body) if error => ReplyFront::Whole(ServerReply::Error(&body[..len]), header + len + 2),
                    Some(body) => ReplyFront::Whole(ServerReply::Bulk(&body[..len]), header + len + 2),
                    None => ReplyFront::Body { header, body, error },
                }
            }
        },
        b'+' => ReplyFront::Whole(ServerReply::Simple, header),
        b'-' => ReplyFront::Whole(ServerReply::Error(rest), header),
        b':' => ReplyFront::Whole(ServerReply::Integer(rest), header),
        b'_' => ReplyFront::Whole(ServerReply::Nil, header),
        b',' | b'#' | b'(' => ReplyFront::Whole(ServerReply::Scalar, header),
        b'*' | b'~' | b'>' => match length(rest)? {
            None => ReplyFront::Whole(ServerReply::Nil, header),
            Some(len) => ReplyFront::Opens(header, len as u64),
        },
        b'%' => match length(rest)? {
            None => return Err(malformed(text)),
            Some(len) => ReplyFront::Opens(header, 2 * len as u64),
        },
        _ => return Err(malformed(text)),
    })
}

/// The first line, never empty. Headers are short, so a plain loop is faster than a vector search.
#[inline]
fn short_line(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let near = bytes.len().min(12);
    let (text, len) = match bytes[..near].iter().position(|&b| b == b'\n') {
        Some(end) => (bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]), end + 1),
        None => line(bytes)?,
    };
    // An empty line is returned as a line break, which is no valid type byte.
    Some(if text.is_empty() { (b"\n", len) } else { (text, len) })
}

fn memcached_front(bytes: &[u8]) -> Result<ReplyFront<'_>, MalformedReply> {
    let Some((text, header)) = line(bytes) else { return Ok(ReplyFront::Incomplete) };
    if text.starts_with(b"VALUE ") {
        let len = text.split(|&b| b == b' ').nth(3).ok_or_else(|| malformed(text))?;
        let len = length(len)?.ok_or_else(|| malformed(text))?;
        let body = len + b"\r\nEND\r\n".len();
        return Ok(match bytes.get(header..header + body) {
            Some(body) if body[len..] != *b"\r\nEND\r\n" => return Err(malformed(&body[len..])),
            Some(value) => ReplyFront::Whole(ServerReply::Bulk(&value[..len]), header + body),
            None => ReplyFront::Body { header, body, error: false },
        });
    }
    Ok(match text {
        b"END" | b"NOT_FOUND" => ReplyFront::Whole(ServerReply::Nil, header),
        b"STORED" | b"DELETED" => ReplyFront::Whole(ServerReply::Simple, header),
        _ if text.starts_with(b"ERROR") || text.starts_with(b"CLIENT_ERROR") || text.starts_with(b"SERVER_ERROR") => {
            ReplyFront::Whole(ServerReply::Error(text), header)
        }
        _ => return Err(malformed(text)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reported replies if the bytes arrive in pieces of `piece`.
    fn seen(protocol: ServerProtocol, bodies: bool, bytes: &[u8], piece: usize) -> Result<Vec<String>, MalformedReply> {
        let mut replies = ReplyReader::new(protocol, bodies);
        let mut seen = Vec::new();
        for piece in bytes.chunks(piece) {
            replies.feed(piece, &mut |reply| {
                seen.push(match reply {
                    ServerReply::Bulk(body) if bodies => format!("bulk {}", String::from_utf8_lossy(body)),
                    ServerReply::Bulk(_) => "bulk".into(),
                    ServerReply::Error(text) => format!("error {}", String::from_utf8_lossy(text)),
                    ServerReply::Integer(digits) => format!("integer {}", String::from_utf8_lossy(digits)),
                    other => format!("{other:?}"),
                });
            })?;
        }
        assert!(replies.held.is_empty() && replies.skip == 0 && replies.open == 0, "all was whole");
        Ok(seen)
    }

    #[test]
    fn replies_are_the_same_however_the_network_cuts_them() {
        let bytes = b"+OK\r\n$5\r\nhello\r\n:42\r\n$-1\r\n-ERR no such thing\r\n*2\r\n$1\r\na\r\n*1\r\n:1\r\n$0\r\n\r\n*0\r\n*-1\r\n\
            +PONG\r\n_\r\n#t\r\n,1.5\r\n%1\r\n+k\r\n*2\r\n:1\r\n:2\r\n!3\r\nERR\r\n=5\r\ntxt:a\r\n~1\r\n:1\r\n+OK\r\n";
        let expected = [
            "Simple",
            "bulk hello",
            "integer 42",
            "Nil",
            "error ERR no such thing",
            "Aggregate",
            "bulk ",
            "Aggregate",
            "Nil",
            "Simple",
            "Nil",
            "Scalar",
            "Scalar",
            "Aggregate",
            "error ERR",
            "bulk txt:a",
            "Aggregate",
            "Simple",
        ];
        for piece in 1..bytes.len() + 1 {
            assert_eq!(seen(ServerProtocol::Resp, true, bytes, piece).unwrap(), expected, "in pieces of {piece}");
            let without: Vec<_> = expected.iter().map(|e| if e.starts_with("bulk") { "bulk" } else { e }).collect();
            assert_eq!(seen(ServerProtocol::Resp, false, bytes, piece).unwrap(), without, "in pieces of {piece}");
        }
    }

    #[test]
    fn memcached_replies() {
        let bytes = b"VALUE key:1 0 5\r\nhello\r\nEND\r\nEND\r\nSTORED\r\nNOT_FOUND\r\nSERVER_ERROR out of memory\r\n";
        let expected = ["bulk hello", "Nil", "Simple", "Nil", "error SERVER_ERROR out of memory"];
        for piece in 1..bytes.len() + 1 {
            assert_eq!(seen(ServerProtocol::Memcached, true, bytes, piece).unwrap(), expected);
        }
    }

    #[test]
    fn what_is_no_reply_is_refused() {
        for bytes in
            [&b"hello\r\n"[..], b"\r\n", b"$x\r\n", b"$3\r\nabcde\r\n", b"%-1\r\n", b"$99999999999999999999\r\n"]
        {
            assert!(seen(ServerProtocol::Resp, true, bytes, 64).is_err(), "{}", String::from_utf8_lossy(bytes));
        }
        assert!(seen(ServerProtocol::Resp, true, &[b'+'; 200_000], 4096).is_err(), "a line without end");
    }

    #[test]
    fn an_error_inside_an_aggregate_can_be_taken_once() {
        let mut reader = ReplyReader::new(ServerProtocol::Resp, false);
        reader.feed(b"*2\r\n:1\r\n-OOM full\r\n", &mut |reply| assert_eq!(reply, ServerReply::Aggregate)).unwrap();
        assert_eq!(reader.take_inner_error().as_deref(), Some("OOM full"));
        assert_eq!(reader.take_inner_error(), None);
    }
}

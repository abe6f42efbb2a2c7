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

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::resp::{LONGEST_REPLY_LINE, NoToken, RespToken};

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
    Integer(i64),
    /// A value. Its body is empty unless bodies are collected.
    Bulk(&'a [u8]),
    Nil,
    /// An array, map, set or push with all its elements.
    Aggregate,
    /// Another scalar of RESP3: double, boolean, big number.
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
    /// A value that lacks so many bytes, including the line end.
    ValueLacks(usize),
    /// A header or an error's text is incomplete.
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
                ReplyFront::ValueLacks(missing) if !self.bodies => (self.skip, at) = (missing, bytes.len()),
                ReplyFront::ValueLacks(_) | ReplyFront::Incomplete => break,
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

fn malformed(text: &[u8]) -> MalformedReply {
    MalformedReply(String::from_utf8_lossy(&text[..text.len().min(80)]).into_owned())
}

#[inline]
fn resp_front(bytes: &[u8]) -> Result<ReplyFront<'_>, MalformedReply> {
    let mut rest = bytes;
    let token = match RespToken::take(&mut rest) {
        Ok(token) => token,
        Err(NoToken::Incomplete) => return Ok(ReplyFront::Incomplete),
        Err(NoToken::ValueLacks(missing)) => return Ok(ReplyFront::ValueLacks(missing)),
        Err(NoToken::Malformed) => return Err(malformed(bytes)),
    };
    let len = bytes.len() - rest.len();
    let reply = match token {
        RespToken::Bulk(body) | RespToken::Verbatim(body) => ServerReply::Bulk(body),
        RespToken::Status(_) => ServerReply::Simple,
        RespToken::Error(text) => ServerReply::Error(text),
        RespToken::Integer(number) => ServerReply::Integer(number),
        RespToken::Nil | RespToken::Null => ServerReply::Nil,
        RespToken::Double(_) | RespToken::Boolean(_) | RespToken::BigNumber(_) => ServerReply::Scalar,
        aggregate => return Ok(ReplyFront::Opens(len, aggregate.elements() as u64)),
    };
    Ok(ReplyFront::Whole(reply, len))
}

fn memcached_front(bytes: &[u8]) -> Result<ReplyFront<'_>, MalformedReply> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return if bytes.len() > LONGEST_REPLY_LINE { Err(malformed(bytes)) } else { Ok(ReplyFront::Incomplete) };
    };
    let (text, header) = (bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]), end + 1);
    if text.starts_with(b"VALUE ") {
        let len = text.split(|&b| b == b' ').nth(3).and_then(|len| u32::try_from(parse_i64(len)?).ok());
        let len = len.ok_or_else(|| malformed(text))? as usize;
        let body = len + b"\r\nEND\r\n".len();
        return Ok(match bytes.get(header..header + body) {
            Some(body) if body[len..] != *b"\r\nEND\r\n" => return Err(malformed(&body[len..])),
            Some(value) => ReplyFront::Whole(ServerReply::Bulk(&value[..len]), header + body),
            None => ReplyFront::ValueLacks(header + body - bytes.len()),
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
                    ServerReply::Integer(number) => format!("integer {number}"),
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

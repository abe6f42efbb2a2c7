//! A client connection with one request at a time: small, blocking, with a time limit for everything.

use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use gridkv_engine::resp::RespToken;

use crate::servers::replies::{ReplyReader, ServerProtocol, ServerReply};

/// How long connecting may take.
const CONNECT: Duration = Duration::from_millis(500);

/// The reply of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServerAnswer {
    /// OK, or any reply of another kind.
    Done,
    Number(i64),
    Value(Vec<u8>),
    Nothing,
    Error(String),
}

/// A connection.
#[derive(Debug)]
pub(crate) struct ServerLink {
    stream: TcpStream,
    replies: ReplyReader,
    request: Vec<u8>,
}

impl ServerLink {
    /// Connects. Each reply may take up to `patience`.
    pub(crate) fn connect(addr: SocketAddr, patience: Duration) -> io::Result<ServerLink> {
        let stream = TcpStream::connect_timeout(&addr, CONNECT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        Ok(ServerLink { stream, replies: ReplyReader::new(ServerProtocol::Resp, true), request: Vec::new() })
    }

    /// Sends a command and waits for its reply. The connection cannot be used after an error.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<ServerAnswer> {
        self.send(words)?;
        let mut bytes = [0; 16 << 10];
        let mut answer = None;
        while answer.is_none() {
            let len = match self.stream.read(&mut bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(len) => len,
                // A signal that this program handles, such as Ctrl-C, is not an error of the server.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let mut take = |reply: ServerReply<'_>| {
                answer = Some(match reply {
                    ServerReply::Simple | ServerReply::Aggregate | ServerReply::Scalar => ServerAnswer::Done,
                    ServerReply::Integer(number) => ServerAnswer::Number(number),
                    ServerReply::Bulk(body) => ServerAnswer::Value(body.to_vec()),
                    ServerReply::Nil => ServerAnswer::Nothing,
                    ServerReply::Error(text) => ServerAnswer::Error(String::from_utf8_lossy(text).into_owned()),
                });
            };
            self.replies.feed(&bytes[..len], &mut take).map_err(|malformed| io::Error::other(malformed.0))?;
        }
        Ok(answer.expect("the loop ends with one"))
    }

    /// Sends a command that replies with an array, and returns the number of its elements. Closes the connection.
    pub(crate) fn count(mut self, words: &[&[u8]]) -> io::Result<u64> {
        self.send(words)?;
        match RespToken::read(&mut BufReader::new(self.stream), &mut Vec::new(), 0)? {
            RespToken::Array(count) => Ok(count as u64),
            RespToken::Error(text) => Err(io::Error::other(String::from_utf8_lossy(text))),
            _ => Err(io::Error::other("the reply is no array")),
        }
    }

    fn send(&mut self, words: &[&[u8]]) -> io::Result<()> {
        self.request.clear();
        write!(self.request, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.request, "${}\r\n", word.len())?;
            self.request.extend_from_slice(word);
            self.request.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&self.request)
    }
}

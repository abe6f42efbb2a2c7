//! A RESP2 connection that takes many requests at once, and shows the strings inside each reply.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use gridkv_engine::resp::RespToken;

/// The longest value in a reply.
const LONGEST_VALUE: usize = 512 << 20;

/// A reply without its strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplyOutline {
    Status,
    Number(i64),
    /// So many strings, alone or in arrays. A number or a status in an array counts as one. A null has none.
    Strings(u64),
    Error(String),
}

/// Connects a socket that sends at once, and waits for no longer than `patience` at a time.
pub(crate) fn patient_stream(addr: SocketAddr, patience: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, patience)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    Ok(stream)
}

/// A connection. It cannot be used after an error.
#[derive(Debug)]
pub(crate) struct PipelinedLink {
    socket: BufReader<PatientSocket>,
    scratch: Vec<u8>,
}

impl PipelinedLink {
    /// Connects. The server may be silent for up to `patience` at a time.
    pub(crate) fn connect(addr: SocketAddr, patience: Duration) -> io::Result<PipelinedLink> {
        let stream = patient_stream(addr, patience)?;
        Ok(PipelinedLink { socket: BufReader::new(PatientSocket { stream, patience }), scratch: Vec::new() })
    }

    /// Polls instead of sleeping, so that the server spends no CPU time on waking this thread.
    pub(crate) fn polling(self) -> io::Result<PipelinedLink> {
        self.socket.get_ref().stream.set_nonblocking(true)?;
        Ok(self)
    }

    pub(crate) fn send(&mut self, mut requests: &[u8]) -> io::Result<()> {
        while !requests.is_empty() {
            let sent = self.socket.get_mut().retry(|stream| stream.write(requests))?;
            requests = &requests[sent..];
        }
        Ok(())
    }

    /// Waits for the next reply, and passes its strings to `on_string`.
    pub(crate) fn receive(&mut self, on_string: impl FnMut(&[u8])) -> io::Result<ReplyOutline> {
        read_reply(&mut self.socket, &mut self.scratch, on_string)
    }

    /// Sends one request. Returns its reply, and the strings in that.
    pub(crate) fn call(&mut self, request: &[u8]) -> io::Result<(ReplyOutline, Vec<String>)> {
        self.send(request)?;
        let mut strings = Vec::new();
        let outline = self.receive(|string| strings.push(String::from_utf8_lossy(string).into_owned()))?;
        Ok((outline, strings))
    }
}

#[derive(Debug)]
struct PatientSocket {
    stream: TcpStream,
    patience: Duration,
}

impl PatientSocket {
    fn retry(&mut self, mut attempt: impl FnMut(&mut TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        let start = Instant::now();
        loop {
            match attempt(&mut self.stream) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                result => return result,
            }
            if start.elapsed() >= self.patience {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::yield_now();
        }
    }
}

impl Read for PatientSocket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.retry(|stream| stream.read(bytes))
    }
}

fn read_reply(
    from: &mut impl BufRead,
    scratch: &mut Vec<u8>,
    mut on_string: impl FnMut(&[u8]),
) -> io::Result<ReplyOutline> {
    let (mut missing, mut strings, mut in_array) = (1u64, 0, false);
    while missing > 0 {
        missing -= 1;
        match RespToken::read(from, scratch, LONGEST_VALUE)? {
            RespToken::Status(_) if !in_array => return Ok(ReplyOutline::Status),
            RespToken::Error(text) if !in_array => {
                return Ok(ReplyOutline::Error(String::from_utf8_lossy(text).into_owned()));
            }
            RespToken::Integer(number) if !in_array => return Ok(ReplyOutline::Number(number)),
            RespToken::Integer(number) => {
                on_string(itoa::Buffer::new().format(number).as_bytes());
                strings += 1;
            }
            RespToken::Status(string) | RespToken::Bulk(string) => {
                on_string(string);
                strings += 1;
            }
            RespToken::Nil => {}
            RespToken::Array(len) => (missing, in_array) = (missing.saturating_add(len as u64), true),
            RespToken::Error(text) => {
                return Err(io::Error::other(format!("an error in a reply: {}", text.escape_ascii())));
            }
            _ => return Err(io::Error::other("a reply is RESP3")),
        }
    }
    Ok(ReplyOutline::Strings(strings))
}

#[cfg(test)]
mod tests {
    use super::ReplyOutline::{Error, Number, Status, Strings};
    use super::*;

    #[test]
    fn nested_arrays_are_one_reply_and_a_cut_one_is_an_error() {
        let mut bytes = &b"+OK\r\n*2\r\n$1\r\na\r\n*1\r\n$2\r\nb\n\r\n:-3\r\n$-1\r\n-ERR no\r\n*2\r\n$1\r\nc\r\n"[..];
        let mut seen = Vec::new();
        let mut next = || read_reply(&mut bytes, &mut Vec::new(), |string| seen.extend_from_slice(string));
        for expected in [Status, Strings(2), Number(-3), Strings(0), Error("ERR no".into())] {
            assert_eq!(next().unwrap(), expected);
        }
        assert!(next().is_err());
        assert_eq!(seen, b"ab\nc");
    }
}

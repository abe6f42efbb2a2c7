//! Sends many commands to a node and passes each reply on: for imports, and for the changes of a primary.
//!
//! ```text
//!   caller ── commands ──▶ socket ──▶ node
//!      └── what each one is about ──▶ thread ◀── replies
//! ```
//!
//! The caller writes without waiting for replies, so the node always has work. It waits when `WINDOW` replies are
//! missing. Both ends block: never use a feed on a core.
//!
//! Not here: connecting and passwords.

mod libraries;
mod load;
mod refusals;
pub mod replay;

use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};

use gridkv_engine::resp::RespToken;

pub use libraries::{LibraryChange, LibraryCodes, shown_library};
pub use load::{LoadCounts, RdbLoad, random_seed};
pub use refusals::FeedRefusal;

/// Most replies that may be missing.
const WINDOW: usize = 4096;
/// Bytes that are written to the socket at once.
const BUFFER: usize = 64 << 10;
/// Longest value in a reply.
const LONGEST_VALUE: usize = 512 << 20;

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedReply {
    /// `OK`, or another word; also a list without an error, whose items a feed's caller never needs.
    Done,
    /// A number.
    Number(i64),
    /// A value, or none.
    Value(Option<Vec<u8>>),
    /// The error text, with its prefix; also the first error in a list, as in the reply of `BF.MADD`.
    Error(String),
}

/// A connection to a node that takes commands. `T` is what the caller wants to know again when the reply comes.
pub struct CommandFeed<T> {
    to: BufWriter<Box<dyn Write + Send>>,
    sent: Option<SyncSender<T>>,
    replies: Option<JoinHandle<io::Result<()>>>,
}

impl<T: Send + 'static> CommandFeed<T> {
    /// Uses the two ends of a connection. A thread calls `on_reply` for each reply, in the order of the commands.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(
        to: impl Write + Send + 'static,
        from: impl Read + Send + 'static,
        on_reply: impl FnMut(T, FeedReply) + Send + 'static,
    ) -> io::Result<CommandFeed<T>> {
        let (sent, expected) = sync_channel(WINDOW);
        let thread = thread::Builder::new().name("gridkv-replies".to_owned());
        let replies = thread.spawn(move || take_replies(&expected, &mut BufReader::new(from), on_reply))?;
        let to = BufWriter::with_capacity(BUFFER, Box::new(to) as Box<dyn Write + Send>);
        Ok(CommandFeed { to, sent: Some(sent), replies: Some(replies) })
    }

    /// Sends a command, sooner or later; see [`CommandFeed::flush`].
    ///
    /// # Errors
    /// The connection is broken, or the node answers with something else than replies.
    pub fn send(&mut self, words: &[&[u8]], about: T) -> io::Result<()> {
        write!(self.to, "*{}\r\n", words.len()).map_err(|error| self.broken(error))?;
        for word in words {
            let written = write!(self.to, "${}\r\n", word.len()).and_then(|()| self.to.write_all(word));
            written.and_then(|()| self.to.write_all(b"\r\n")).map_err(|error| self.broken(error))?;
        }
        self.expect(about)
    }

    /// Sends everything now.
    ///
    /// # Errors
    /// As [`CommandFeed::send`].
    pub fn flush(&mut self) -> io::Result<()> {
        self.to.flush().map_err(|error| self.broken(error))
    }

    /// Sends everything and waits for all replies.
    ///
    /// # Errors
    /// As [`CommandFeed::send`].
    pub fn finish(mut self) -> io::Result<()> {
        if self.sent.is_none() {
            // An earlier call has said why.
            return Err(ErrorKind::BrokenPipe.into());
        }
        self.flush()?;
        self.sent = None;
        self.replies.take().map_or(Ok(()), joined)
    }

    fn expect(&mut self, about: T) -> io::Result<()> {
        let Some(sent) = &self.sent else { return Err(self.broken(ErrorKind::BrokenPipe.into())) };
        let unsent = match sent.try_send(about) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Full(about)) => about,
            Err(TrySendError::Disconnected(_)) => return Err(self.broken(ErrorKind::BrokenPipe.into())),
        };
        // The missing replies may be those to commands that still wait here.
        self.flush()?;
        let sent = self.sent.as_ref().is_some_and(|sent| sent.send(unsent).is_ok());
        if sent { Ok(()) } else { Err(self.broken(ErrorKind::BrokenPipe.into())) }
    }

    /// The reason why the connection is broken. The thread that reads may know more than the one that writes.
    #[cold]
    fn broken(&mut self, error: io::Error) -> io::Error {
        self.sent = None;
        match self.replies.take_if(|thread| thread.is_finished()).map(joined) {
            Some(Err(known)) => known,
            _ => error,
        }
    }
}

fn joined(thread: JoinHandle<io::Result<()>>) -> io::Result<()> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that reads the replies has panicked")))
}

fn take_replies<T>(
    expected: &Receiver<T>,
    from: &mut impl BufRead,
    mut on_reply: impl FnMut(T, FeedReply),
) -> io::Result<()> {
    for about in expected {
        on_reply(about, read_reply(from)?);
    }
    Ok(())
}

/// Reads one reply.
///
/// # Errors
/// The connection has ended, or this is no reply of a command that a feed sends.
pub fn read_reply(from: &mut impl BufRead) -> io::Result<FeedReply> {
    match read_part(from)? {
        FeedPart::Scalar(reply) => Ok(reply),
        FeedPart::List(count) => (0..count).try_fold(FeedReply::Done, |reply, _| match (reply, read_part(from)?) {
            (_, FeedPart::List(_)) => Err(unexpected("a list in a list")),
            (FeedReply::Done, FeedPart::Scalar(error @ FeedReply::Error(_))) => Ok(error),
            (reply, _) => Ok(reply),
        }),
    }
}

/// A reply that is no list, or the beginning of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedPart {
    /// A whole reply, or an item of a list.
    Scalar(FeedReply),
    /// So many items follow.
    List(usize),
}

/// Reads one part of a reply, for a caller that needs the items of a list.
///
/// # Errors
/// The connection has ended, or this is not RESP2.
pub fn read_part(from: &mut impl BufRead) -> io::Result<FeedPart> {
    let mut buffer = Vec::new();
    Ok(FeedPart::Scalar(match RespToken::read(from, &mut buffer, LONGEST_VALUE)? {
        RespToken::Array(count) => return Ok(FeedPart::List(count)),
        RespToken::Status(_) => FeedReply::Done,
        RespToken::Error(text) => FeedReply::Error(String::from_utf8_lossy(text).into_owned()),
        RespToken::Integer(number) => FeedReply::Number(number),
        RespToken::Nil => FeedReply::Value(None),
        RespToken::Bulk(_) => FeedReply::Value(Some(buffer)),
        _ => return Err(unexpected("RESP3")),
    }))
}

fn unexpected(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the server answers with {what}, which was not asked for"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::channel;

    use super::*;
    use crate::resp::{DecodeLimits, Decoder, ParsedInput};

    /// Answers each command with its second word as a value, `ends` commands in all.
    fn echo(mut socket: UnixStream, ends: usize) {
        let (mut input, mut decoder, mut spans) = (Vec::new(), Decoder::new(), Vec::new());
        let (mut bytes, mut done) = ([0; 4096], 0);
        while done < ends {
            match decoder.parse(&input, &DecodeLimits::default(), &mut spans).unwrap() {
                ParsedInput::Command { consumed } => {
                    let word = spans[1].of(&input);
                    let reply = [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat();
                    socket.write_all(&reply).unwrap();
                    input.drain(..consumed);
                    done += 1;
                }
                _ => match socket.read(&mut bytes).unwrap() {
                    0 => return,
                    len => input.extend_from_slice(&bytes[..len]),
                },
            }
        }
    }

    #[test]
    fn replies_come_in_order_however_many_commands_are_under_way() {
        let (here, there) = UnixStream::pair().unwrap();
        let server = thread::spawn(move || echo(there, usize::MAX));
        let (seen, replies) = channel();
        let from = here.try_clone().unwrap();
        let mut feed =
            CommandFeed::start(here, from, move |about: usize, reply| seen.send((about, reply)).unwrap()).unwrap();
        for at in 0..3 * WINDOW {
            let number = at.to_string();
            feed.send(&[b"ECHO", number.as_bytes()], at).unwrap();
        }
        feed.send(&[b"ECHO", b"raw"], 7).unwrap();
        feed.finish().unwrap();
        let replies: Vec<_> = replies.into_iter().collect();
        assert_eq!(replies.len(), 3 * WINDOW + 1);
        let text = |text: &str| FeedReply::Value(Some(text.as_bytes().to_vec()));
        assert!(replies[..3 * WINDOW].iter().enumerate().all(|(at, seen)| *seen == (at, text(&at.to_string()))));
        assert_eq!(replies[3 * WINDOW], (7, text("raw")));
        server.join().unwrap();
    }

    #[test]
    fn a_connection_that_ends_is_an_error_and_no_wait() {
        let (here, there) = UnixStream::pair().unwrap();
        let server = thread::spawn(move || echo(there, 10));
        let from = here.try_clone().unwrap();
        let mut feed = CommandFeed::start(here, from, |(), _| {}).unwrap();
        let sent = (0..10 * WINDOW).try_for_each(|_| feed.send(&[b"ECHO", b"x"], ()));
        assert!(sent.is_err() && feed.finish().is_err());
        server.join().unwrap();
    }

    #[test]
    fn replies_are_read_and_nonsense_is_refused() {
        let read = |mut bytes: &[u8]| read_reply(&mut bytes);
        assert_eq!(read(b"+OK\r\n").unwrap(), FeedReply::Done);
        assert_eq!(read(b"-ERR no\r\n").unwrap(), FeedReply::Error("ERR no".into()));
        assert_eq!(read(b":-12\r\n").unwrap(), FeedReply::Number(-12));
        assert_eq!(read(b"$-1\r\n").unwrap(), FeedReply::Value(None));
        assert_eq!(read(b"$4\r\n\r\n{}\r\n").unwrap(), FeedReply::Value(Some(b"\r\n{}".to_vec())));
        assert_eq!(read(b"*3\r\n:1\r\n$-1\r\n$1\r\nx\r\n").unwrap(), FeedReply::Done);
        assert_eq!(read(b"*0\r\n").unwrap(), FeedReply::Done);
        assert_eq!(read(b"*3\r\n:1\r\n-ERR no\r\n:1\r\n").unwrap(), FeedReply::Error("ERR no".into()));
        for bytes in [
            &b""[..],
            b"*1\r\n",
            b"*1\r\n*1\r\n",
            b"*x\r\n",
            b"+OK",
            b"$5\r\n{}\r\n",
            b"$-2\r\n",
            b"$99999999999\r\n",
            b"HTTP/1.1 400\r\n",
            b"\r\n",
        ] {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
    }
}

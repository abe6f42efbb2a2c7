//! The thread that follows a primary: connects, copies its data, applies its changes, and tries again.
//!
//! ```text
//!   connect ─▶ PSYNC ─┬─ CONTINUE ───────────────────────────▶ changes ─▶ …
//!      ▲              └─ FULLRESYNC ─▶ FLUSHALL ─▶ snapshot ──▶ changes ─▶ …
//!      └──────────────── after a second ◀──── any failure ────────┘
//! ```
//!
//! The connection to this node outlives those to the primary. So after a break the thread continues exactly behind
//! the last change that it has read, if the primary still knows it.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_engine::rdb::RdbReader;

use super::apply::Applier;
use super::failure::LinkError;
use super::{LinkStart, LinkState, PrimaryLink};
use crate::clock::unix_ms;

/// How long connecting may take.
const CONNECTING: Duration = Duration::from_secs(5);
/// The thread looks this often whether it must stop.
const LOOK: Duration = Duration::from_millis(100);
/// A primary that is silent for this long is gone. It sends a PING every ten seconds.
const SILENCE: Duration = Duration::from_secs(60);
/// Time between two messages to the primary about the applied changes.
const BETWEEN_ACKNOWLEDGEMENTS: Duration = Duration::from_secs(1);
/// Pause after a failure of the primary.
const PAUSE: Duration = Duration::from_secs(1);
/// First and longest pause after this node could not take the data. It doubles each time, because the primary must make
/// a snapshot for each attempt.
const LONG_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// Longest line of an answer.
const LONGEST_LINE: u64 = 64 << 10;
/// Bytes that are read from the primary at once.
const CHUNK: usize = 256 << 10;
/// Length of the mark behind a snapshot whose length was not known.
const MARK: usize = 40;

/// Reads from the primary, and looks now and then whether the thread must stop.
struct PrimarySocket {
    socket: TcpStream,
    link: Arc<PrimaryLink>,
    heard: Instant,
}

impl PrimarySocket {
    /// Reads what has arrived; 0 if nothing comes within [`LOOK`].
    fn look(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.link.is_stopping() {
            return Err(io::Error::other("this node was told to stop"));
        }
        match self.socket.read(bytes) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                self.heard = Instant::now();
                self.link.heard.store(unix_ms(), Ordering::Relaxed);
                Ok(len)
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if self.heard.elapsed() > SILENCE { Err(ErrorKind::TimedOut.into()) } else { Ok(0) }
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(0),
            Err(error) => Err(error),
        }
    }
}

impl Read for PrimarySocket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.look(bytes)? {
                0 => {}
                len => {
                    self.link.copied_bytes.fetch_add(len as u64, Ordering::Relaxed);
                    return Ok(len);
                }
            }
        }
    }
}

type PrimaryReader = BufReader<PrimarySocket>;

/// Follows the primary until the link is told to stop.
pub(super) fn run(start: LinkStart, node: UnixStream) {
    let link = start.link.clone();
    let applier = match Applier::start(link.clone(), node, start.keyspace, start.max_value) {
        Ok(applier) => applier,
        Err(error) => return tracing::error!(%error, "this node cannot follow a primary"),
    };
    let mut follower = Follower { start, applier, history: None };
    let (mut told, mut long_pause) = (String::new(), LONG_PAUSE);
    while !link.is_stopping() {
        let Err(error) = follower.follow();
        link.set_state(LinkState::Down);
        if link.is_stopping() {
            break;
        }
        let (text, mut pause) = (error.to_string(), PAUSE);
        match error {
            LinkError::Node(error) => {
                tracing::error!(%error, "this node no longer follows its primary; send REPLICAOF again");
                return;
            }
            LinkError::Exchanged => follower.history = None,
            LinkError::NoRoom(_) => {
                (follower.history, pause) = (None, long_pause);
                long_pause = (long_pause * 2).min(LONGEST_PAUSE);
            }
            _ => {}
        }
        if told != text {
            tracing::warn!(host = link.host, port = link.port, "no link to the primary, trying again: {text}");
            told = text;
        }
        let until = Instant::now() + pause;
        while !link.is_stopping() && Instant::now() < until {
            std::thread::sleep(LOOK);
        }
    }
    follower.end();
}

struct Follower {
    start: LinkStart,
    applier: Applier,
    /// The id of the primary's history, and the position behind the last change that was read.
    history: Option<(String, u64)>,
}

impl Follower {
    /// Connects once, and follows until something fails.
    fn follow(&mut self) -> Result<Infallible, LinkError> {
        let mut primary = self.connect()?;
        self.greet(&mut primary)?;
        let known = self.history.clone();
        let (id, next) = known.as_ref().map_or(("?", "-1".to_owned()), |(id, at)| (id, (at + 1).to_string()));
        let answer = ask(&mut primary, &[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
        let words: Vec<&str> = answer.split(' ').collect();
        match (words[0], known) {
            ("+FULLRESYNC", _) if words.len() >= 3 => {
                let at = words[2].parse().map_err(|_| LinkError::Refused(answer.clone()))?;
                self.copy(&mut primary)?;
                self.history = Some((words[1].to_owned(), at));
            }
            ("+CONTINUE", Some((id, at))) => {
                tracing::info!(position = at, "the link to the primary is back; nothing was missed");
                self.history = Some((words.get(1).map_or(id, |id| (*id).to_owned()), at));
            }
            _ => return Err(LinkError::Refused(answer)),
        }
        self.apply(primary)
    }

    fn connect(&self) -> Result<PrimaryReader, LinkError> {
        let link = &self.start.link;
        let found = (link.host.as_str(), link.port).to_socket_addrs();
        let mut last = io::Error::new(ErrorKind::NotFound, "the name has no address");
        for addr in found.map_err(|error| LinkError::Io("looking up the primary", error))? {
            match TcpStream::connect_timeout(&addr, CONNECTING) {
                Ok(socket) => {
                    let set =
                        socket.set_read_timeout(Some(LOOK)).and_then(|()| socket.set_write_timeout(Some(SILENCE)));
                    set.and_then(|()| socket.set_nodelay(true)).map_err(|error| LinkError::Io("connecting", error))?;
                    let socket = PrimarySocket { socket, link: link.clone(), heard: Instant::now() };
                    return Ok(BufReader::with_capacity(CHUNK, socket));
                }
                Err(error) => last = error,
            }
        }
        Err(LinkError::Io("connecting", last))
    }

    /// Logs in and says what this node understands.
    fn greet(&self, primary: &mut PrimaryReader) -> Result<(), LinkError> {
        if let Some(password) = &self.start.password {
            let user = self.start.user.as_bytes();
            let words = [&b"AUTH"[..], user, password.as_bytes()];
            let answer = if user.is_empty() { ask(primary, &[words[0], words[2]]) } else { ask(primary, &words) }?;
            if answer.starts_with('-') {
                return Err(LinkError::Refused(answer));
            }
        }
        let answer = ask(primary, &[b"PING"])?;
        if answer.starts_with("-NOAUTH") || answer.starts_with("-NOPERM") {
            return Err(LinkError::Refused(answer + "; set masterauth, and masteruser if it has users"));
        }
        // Old servers do not know all of these. They matter only for what the primary shows and offers.
        ask(primary, &[b"REPLCONF", b"listening-port", self.start.listens.to_string().as_bytes()])?;
        ask(primary, &[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey sends no snapshot with types that are newer than the version of its replica.
        ask(primary, &[b"REPLCONF", b"version", b"9.1.0"])?;
        Ok(())
    }

    /// Replaces the data of this node by the primary's snapshot.
    fn copy(&mut self, primary: &mut PrimaryReader) -> Result<(), LinkError> {
        let link = self.start.link.clone();
        link.set_state(LinkState::Waiting);
        tracing::info!(host = link.host, port = link.port, "the primary makes a snapshot");
        let head = line(primary)?;
        let (mark, len) = match (head.strip_prefix("$EOF:"), head.strip_prefix('$').map(str::parse::<u64>)) {
            (Some(mark), _) if mark.len() == MARK => (Some(mark), u64::MAX),
            (_, Some(Ok(len))) => (None, len),
            _ => return Err(LinkError::Refused(head)),
        };
        link.copy_bytes.store(if mark.is_some() { 0 } else { len }, Ordering::Relaxed);
        link.copied_bytes.store(0, Ordering::Relaxed);
        // The first bytes must be right before the old data goes.
        let mut snapshot = RdbReader::new(primary.by_ref().take(len))?;
        link.set_state(LinkState::Copying);
        link.is_partial.store(true, Ordering::Relaxed);
        self.applier.empty()?;

        let began = Instant::now();
        let counts = self.applier.load(&mut snapshot)?;
        if mark.is_none() && snapshot.position() != len {
            return Err(LinkError::Refused("a snapshot that is shorter than it said".to_owned()));
        }
        if let Some(mark) = mark {
            let mut found = [0; MARK];
            primary.read_exact(&mut found).map_err(|error| LinkError::Io("reading the end of the snapshot", error))?;
            if found != mark.as_bytes() {
                return Err(LinkError::Refused("a snapshot without its end".to_owned()));
            }
        }
        self.applier.settle()?;
        link.is_partial.store(false, Ordering::Relaxed);
        let left_out = counts.left_out.values().sum();
        link.left_out.fetch_add(left_out, Ordering::Relaxed);
        tracing::info!(
            strings = counts.strings,
            left_out = %counts,
            took = ?began.elapsed(),
            "the data of the primary was copied; its changes follow"
        );
        Ok(())
    }

    /// Applies changes until the connection ends.
    fn apply(&mut self, primary: PrimaryReader) -> Result<Infallible, LinkError> {
        let link = self.start.link.clone();
        let mut input = primary.buffer().to_vec();
        let mut socket = primary.into_inner();
        let mut chunk = vec![0; CHUNK];
        let mut acknowledged = None;
        let at = self.history.as_ref().map_or(0, |(_, at)| *at);
        self.applier.resume(at);
        link.set_state(LinkState::Up);
        loop {
            let is_asked = self.applier.changes(&mut input);
            if let Some((_, at)) = &mut self.history {
                *at = link.numbers().read;
            }
            let is_asked = is_asked?;
            let due = acknowledged.is_none_or(|last: Instant| last.elapsed() >= BETWEEN_ACKNOWLEDGEMENTS);
            if due || is_asked {
                self.applier.settle()?;
                acknowledged = Some(Instant::now());
                let applied = link.numbers().applied.to_string();
                let sent = write_command(&mut socket.socket, &[b"REPLCONF", b"ACK", applied.as_bytes()]);
                sent.map_err(|error| LinkError::Io("writing to the primary", error))?;
            }
            let len = socket.look(&mut chunk).map_err(|error| LinkError::Io("reading changes", error))?;
            input.extend_from_slice(&chunk[..len]);
        }
    }

    /// Applies the rest and ends the connection to this node.
    fn end(mut self) {
        if self.start.link.is_partial.load(Ordering::Relaxed) {
            tracing::warn!("the copy of the primary's data was not complete: this node is empty now");
            let _ = self.applier.empty();
        }
        self.applier.finish();
    }
}

fn write_command(to: &mut impl Write, words: &[&[u8]]) -> io::Result<()> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    to.write_all(&bytes)
}

fn ask(primary: &mut PrimaryReader, words: &[&[u8]]) -> Result<String, LinkError> {
    let sent = write_command(&mut primary.get_mut().socket, words);
    sent.map_err(|error| LinkError::Io("writing to the primary", error))?;
    line(primary)
}

/// The next line that is not empty. A primary that is busy sends empty ones.
fn line(primary: &mut PrimaryReader) -> Result<String, LinkError> {
    loop {
        let mut bytes = Vec::new();
        let read = primary.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut bytes);
        read.map_err(|error| LinkError::Io("waiting for an answer", error))?;
        let line = String::from_utf8_lossy(bytes.trim_ascii()).into_owned();
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

impl Drop for PrimarySocket {
    fn drop(&mut self) {
        // The primary learns it at once, even if a copy of the socket is left.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

//! The thread that follows a primary: connects, copies its data, applies its changes, and tries again.
//!
//! ```text
//!   connect ─▶ PSYNC ─┬─ CONTINUE ───────────────────────────▶ changes ─▶ …
//!      ▲              └─ FULLRESYNC ─▶ FLUSHALL ─▶ snapshot ──▶ changes ─▶ …
//!      └──────────────── after a pause ◀───── any failure ────────┘
//! ```
//!
//! The connection to this node outlives those to the primary. So after a break the thread continues exactly behind
//! the last change that it has read, if the primary still knows it. It asks for that only while the node holds the
//! primary's state at that position: not after a snapshot has begun to replace it, or a change was refused.

use std::convert::Infallible;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_engine::rdb::RdbReader;

use super::apply::Applier;
use super::failure::{LinkAttempt, LinkError, LinkRetries};
use super::refusals::PrimaryRefusal;
use super::socket::{self, CHUNK, LOOK, PrimaryReader, ask, line};
use super::{LinkSettings, LinkState, PrimaryLink};

/// Time between two messages to the primary about the applied changes.
const BETWEEN_ACKNOWLEDGEMENTS: Duration = Duration::from_secs(1);
/// Length of the mark behind a snapshot whose length was not known.
const MARK: usize = 40;

/// Follows the primary until the link is told to stop.
pub(super) fn run(link: Arc<PrimaryLink>, listens: u16, node: UnixStream) {
    let applier = match Applier::start(link.clone(), node) {
        Ok(applier) => applier,
        Err(error) => return link.give_up(&format!("a thread cannot be started: {error}")),
    };
    let mut follower = Follower { link: link.clone(), listens, applier, history: None };
    let mut retries = LinkRetries::default();
    while !link.is_stopping() {
        let (settings, mut attempt) = (link.settings(), LinkAttempt::default());
        let Err(error) = follower.follow(&settings, &mut attempt);
        link.set_state(LinkState::Down);
        let error = follower.take_stock(error);
        if link.is_stopping() {
            break;
        } else if let LinkError::Node(_) = error {
            return link.give_up(&error.to_string());
        }
        attempt.can_continue = follower.history.is_some();
        let pause = retries.after(attempt, &error);
        match pause {
            Some(pause) => link.note_failure(&error.to_string(), pause),
            None => link.give_up(&error.to_string()),
        }
        // Other settings may be the cure.
        let until = pause.map(|pause| Instant::now() + pause);
        while !link.is_stopping() && link.settings() == settings && until.is_none_or(|until| Instant::now() < until) {
            std::thread::sleep(LOOK);
        }
        if pause.is_none() && !link.is_stopping() {
            retries = LinkRetries::default();
            link.set_state(LinkState::Down);
        }
    }
    follower.applier.finish();
}

struct Follower {
    link: Arc<PrimaryLink>,
    listens: u16,
    applier: Applier,
    /// The id of the primary's history, while this node holds its state at [`PrimaryLink::read`].
    history: Option<String>,
}

impl Follower {
    /// Connects once, and follows until something fails.
    fn follow(&mut self, settings: &LinkSettings, attempt: &mut LinkAttempt) -> Result<Infallible, LinkError> {
        let mut primary = socket::open(&self.link, settings, self.listens)?;
        let (known, mut at) = (self.history.clone(), self.link.read.load(Ordering::Relaxed));
        let (id, next) = known.as_ref().map_or(("?", "-1".to_owned()), |id| (id, (at + 1).to_string()));
        // A primary may fork, and fail before it answers.
        attempt.has_ordered = true;
        let answer = ask(&mut primary, &[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
        attempt.has_ordered =
            !PrimaryRefusal::of(&answer).map_or(answer.starts_with("+CONTINUE"), PrimaryRefusal::precedes_snapshot);
        let id = match (&answer.split(' ').collect::<Vec<_>>()[..], known) {
            (["+FULLRESYNC", id, position, ..], _) => {
                let position = position.parse::<i64>().ok().and_then(|position| u64::try_from(position).ok());
                at = position.ok_or_else(|| LinkError::Refused(answer.clone()))?;
                let began = Instant::now();
                self.copy(&mut primary)?;
                attempt.copied_in = Some(began.elapsed());
                (*id).to_owned()
            }
            (["+CONTINUE", new @ ..], Some(id)) => {
                tracing::info!(position = at, "the link to the primary is back; nothing was missed");
                new.first().map_or(id, |id| (*id).to_owned())
            }
            _ => return Err(socket::psync_refused(answer)),
        };
        self.applier.resume(at);
        self.set_history(Some(id));
        let began = Instant::now();
        let ended = self.apply(primary);
        attempt.up_for = began.elapsed();
        ended
    }

    /// Finds out what the node holds after a connection has ended. Returns the cause that matters most.
    fn take_stock(&mut self, error: LinkError) -> LinkError {
        // The node may still refuse changes that were under way. That is news only if the copy was whole.
        let error = match self.applier.settle() {
            Err(late) if self.history.is_some() || matches!(late, LinkError::Node(_)) => late,
            _ => error,
        };
        if error.ends_history() {
            self.set_history(None);
        }
        if let LinkError::NoRoom(_) | LinkError::Unconfirmed(_) = error {
            self.link.copy.raise();
            if let Err(error) = self.link.copy.write(&self.link.host, self.link.port) {
                tracing::error!(%error, "the data on disk is an incomplete copy, and a restart will not know that");
            }
        }
        error
    }

    fn set_history(&mut self, id: Option<String>) {
        self.link.has_position.store(id.is_some(), Ordering::Release);
        self.history = id;
    }

    /// Replaces the data of this node by the primary's snapshot.
    fn copy(&mut self, primary: &mut PrimaryReader) -> Result<(), LinkError> {
        let link = self.link.clone();
        // The primary does not know that position, so it says nothing about the primary's present one.
        link.has_position.store(false, Ordering::Release);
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
        link.copy.write(&link.host, link.port).map_err(|error| LinkError::Io("marking the copy on disk", error))?;
        self.set_history(None);
        link.set_state(LinkState::Copying);
        link.copy.raise_anew();
        if !link.wait_for_map() {
            return Err(LinkError::Stopped);
        }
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
        link.copy.clear().map_err(|error| LinkError::Io("syncing the copy to disk", error))?;
        if !link.wait_for_map() {
            return Err(LinkError::Stopped);
        }
        link.left_out.fetch_add(counts.left_out.values().sum(), Ordering::Relaxed);
        tracing::info!(
            strings = counts.strings,
            collections = counts.collections,
            libraries = counts.libraries,
            left_out = %counts,
            took = ?began.elapsed(),
            "the data of the primary was copied; its changes follow"
        );
        Ok(())
    }

    /// Applies changes until the connection ends.
    fn apply(&mut self, primary: PrimaryReader) -> Result<Infallible, LinkError> {
        let mut input = primary.buffer().to_vec();
        let mut socket = primary.into_inner();
        let mut chunk = vec![0; CHUNK];
        let mut acknowledged = None;
        self.link.set_state(LinkState::Up);
        loop {
            let is_asked = match self.applier.changes(&mut input) {
                Err(LinkError::Refused(text)) => return Err(LinkError::Garbled(text)),
                other => other?,
            };
            let due = acknowledged.is_none_or(|last: Instant| last.elapsed() >= BETWEEN_ACKNOWLEDGEMENTS);
            if due || is_asked {
                self.applier.settle()?;
                acknowledged = Some(Instant::now());
                socket.send(&[b"REPLCONF", b"ACK", self.link.numbers().applied.to_string().as_bytes()])?;
            }
            let len = socket.look(&mut chunk).map_err(|error| LinkError::Io("reading changes", error))?;
            input.extend_from_slice(&chunk[..len]);
        }
    }
}

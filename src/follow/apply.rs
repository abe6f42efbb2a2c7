//! Applies the snapshot and the changes of the primary to this node, through a connection to one of its cores.
//!
//! The applied position never passes a change that the node has refused. If the change itself is at fault, its key is
//! removed and counted first. Any other error ends the connection to the primary.
//!
//! Not here: the connection to the primary (`link`), and what a command means ([`gridkv_net::feed::replay`]).

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use gridkv_engine::database::Database;
use gridkv_engine::rdb::{LONGEST_LIBRARY, RdbEntry, RdbReader};
use gridkv_net::errors::ErrorCode;
use gridkv_net::feed::replay::{CommandSplitter, Replay, ReplayOutcome, ReplayTarget, ReplayTicket, is_own_refusal};
use gridkv_net::feed::{CommandFeed, FeedRefusal, FeedReply, LibraryCodes, LoadCounts, random_seed, shown_library};

use super::PrimaryLink;
use super::failure::LinkError;
use crate::clock::unix_ms;

/// Time between two lines of progress in the log.
const PROGRESS: Duration = Duration::from_secs(10);
/// A transaction of more bytes is applied before its end has come.
const LONGEST_TRANSACTION: usize = 16 << 20;
const REFUSED_LIBRARIES: &str = "function libraries that this node refused";
/// Bytes of a command beside the longest value: the longest key, and options. A message of a cluster has room for them.
const BESIDE_VALUE: usize = 96 << 10;

/// What a reply of this node is about.
enum Applied {
    /// A change of a key.
    Change(ReplayTicket),
    /// Without this the rest makes no sense.
    Vital,
    /// All changes up to this position have run.
    Upto(u64),
    /// Somebody waits for the reply.
    Question,
    /// The same for a change of the libraries of functions, which may be at fault.
    Libraries,
}

/// Whether an error is about a library, and not about the state of this node.
fn is_of_library(error: &str) -> bool {
    ErrorCode::of(error) == ErrorCode::General || FeedRefusal::of(error) == FeedRefusal::LibrariesFull
}

/// The same for a change of a key.
fn is_of_change(ticket: &ReplayTicket, error: &str) -> bool {
    ticket.is_beyond_its_type(error)
        || matches!(
            FeedRefusal::of(error),
            FeedRefusal::StringsOnly | FeedRefusal::ValueTooLong | FeedRefusal::OfCommand
        )
}

/// What the thread that reads this node's replies has found.
#[derive(Default)]
struct NodeRefusals {
    /// Why this node could not take a change, until that is reported.
    reason: Mutex<Option<String>>,
    /// A change is missing since the node was emptied.
    has_gap: AtomicBool,
    /// A change was at fault, and its key may not be removed yet.
    has_faulty_change: AtomicBool,
}

/// Makes the function that gets this node's replies.
fn judge(
    link: Arc<PrimaryLink>,
    refusals: Arc<NodeRefusals>,
    answers: Sender<FeedReply>,
    replies: Sender<(ReplayTicket, FeedReply)>,
) -> impl FnMut(Applied, FeedReply) + Send {
    move |about, reply| {
        if let FeedReply::Error(text) = &reply
            && is_own_refusal(&reply)
            && !(matches!(about, Applied::Libraries) && is_of_library(text))
            && !matches!(&about, Applied::Change(ticket) if is_of_change(ticket, text))
        {
            refusals.has_gap.store(true, Ordering::Relaxed);
            link.copy.raise();
            refusals.reason.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| text.clone());
        }
        let has_gap = refusals.has_gap.load(Ordering::Relaxed);
        match about {
            Applied::Question | Applied::Libraries => drop(answers.send(reply)),
            // Behind a gap all data is copied again.
            Applied::Change(ticket) if !has_gap && ticket.loses_key(&reply) => {
                refusals.has_faulty_change.store(true, Ordering::Relaxed);
                drop(replies.send((ticket, reply)));
            }
            Applied::Upto(position) if !has_gap && !refusals.has_faulty_change.load(Ordering::Relaxed) => {
                link.applied.store(position, Ordering::Relaxed);
            }
            _ => {}
        }
    }
}

/// This node, as the target of its primary's changes.
struct FollowingNode {
    link: Arc<PrimaryLink>,
    feed: CommandFeed<Applied>,
    answers: Receiver<FeedReply>,
    replies: Receiver<(ReplayTicket, FeedReply)>,
    /// The database that the connection has selected.
    database: Database,
    counts: LoadCounts,
}

impl FollowingNode {
    fn select(&mut self, database: Database) -> io::Result<()> {
        if std::mem::replace(&mut self.database, database) == database {
            return Ok(());
        }
        self.feed.send(&[b"SELECT", database.index().to_string().as_bytes()], Applied::Vital)
    }

    fn reply_to(&mut self, words: &[&[u8]], about: Applied) -> io::Result<FeedReply> {
        self.feed.send(words, about)?;
        self.feed.flush()?;
        self.answers.recv().map_err(|_| ErrorKind::BrokenPipe.into())
    }

    /// Loads libraries. Returns the names of those that are left out, of which no older version stays either.
    fn take_libraries(&mut self, mut libraries: LibraryCodes) -> io::Result<Vec<Vec<u8>>> {
        let mut left_out = Vec::new();
        // The removed versions may have had functions of other libraries, which get a second try.
        for is_last_try in [false, true] {
            let mut again = LibraryCodes::default();
            let ask = |words: &[&[u8]]| self.reply_to(words, Applied::Libraries);
            for (name, error) in libraries.send(false, LONGEST_LIBRARY, ask)? {
                self.remove_libraries(Some(name))?;
                let is_taken =
                    matches!(FeedRefusal::of(&error), FeedRefusal::FunctionTaken | FeedRefusal::LibraryTaken);
                if !is_last_try && is_taken {
                    again.add(libraries.0[name].clone());
                } else if is_of_library(&error) {
                    tracing::warn!(library = %shown_library(name), error, "a library of the primary is left out");
                    left_out.push(name.to_vec());
                }
            }
            libraries = again;
        }
        Ok(left_out)
    }
}

impl ReplayTarget for FollowingNode {
    fn send(&mut self, database: Database, words: &[&[u8]], ticket: Option<ReplayTicket>) -> io::Result<()> {
        self.select(database)?;
        self.feed.send(words, ticket.map_or(Applied::Vital, Applied::Change))
    }

    fn ask(&mut self, database: Database, words: &[&[u8]]) -> io::Result<FeedReply> {
        self.select(database)?;
        self.reply_to(words, Applied::Question)
    }

    fn next_reply(&mut self) -> Option<(ReplayTicket, FeedReply)> {
        self.replies.try_recv().ok()
    }

    fn remove_libraries(&mut self, name: Option<&[u8]>) -> io::Result<()> {
        match name {
            Some(name) => self.reply_to(&[b"FUNCTION", b"DELETE", name], Applied::Libraries).map(drop),
            None => self.feed.send(&[b"FUNCTION", b"FLUSH"], Applied::Vital),
        }
    }

    fn load_libraries(&mut self, libraries: LibraryCodes) -> io::Result<()> {
        for name in self.take_libraries(libraries)? {
            self.link.left_out.fetch_add(1, Ordering::Relaxed);
            self.counts.leave_out_library(REFUSED_LIBRARIES, &name);
        }
        Ok(())
    }

    fn leave_out(&mut self, what: &str) {
        self.link.left_out.fetch_add(1, Ordering::Relaxed);
        if self.counts.leave_out(what) {
            tracing::warn!(what, "a change of the primary is left out; others of its kind are only counted");
        }
    }
}

/// The connection to this node. It outlives those to the primary.
pub(super) struct Applier {
    link: Arc<PrimaryLink>,
    /// Longest value that this node takes.
    max_value: usize,
    splitter: CommandSplitter,
    /// The position in the primary's history behind the last change that was sent to this node.
    position: u64,
    replay: Replay<FollowingNode>,
    refusals: Arc<NodeRefusals>,
}

impl Applier {
    pub(super) fn start(link: Arc<PrimaryLink>, node: UnixStream) -> io::Result<Applier> {
        let max_value = link.settings.load().max_value;
        let (refusals, (answer, answers), (reply, replies)) = (Arc::<NodeRefusals>::default(), channel(), channel());
        let from = node.try_clone()?;
        let feed = CommandFeed::start(node, from, judge(link.clone(), refusals.clone(), answer, reply))?;
        let (database, counts) = (Database::FIRST, LoadCounts::default());
        let node = FollowingNode { link: link.clone(), feed, answers, replies, database, counts };
        let splitter = CommandSplitter::new(max_value, LONGEST_TRANSACTION);
        let replay = Replay::new(node, max_value)
            .with_rules(link.settings.load().together.clone())
            .with_databases(link.settings.load().databases)
            .with_longest_command(link.settings.load().longest_value + BESIDE_VALUE);
        Ok(Applier { link, max_value, splitter, position: 0, replay, refusals })
    }

    /// Removes all data of this node, and forgets what it has refused.
    pub(super) fn empty(&mut self) -> Result<(), LinkError> {
        self.replay.settle().map_err(LinkError::Node)?;
        *self.refusals.reason.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.refusals.has_gap.store(false, Ordering::Relaxed);
        self.replay.empty().map_err(LinkError::Node)
    }

    /// Sends the keys of a snapshot. Its libraries of functions replace those of this node in the end, so a copy that
    /// fails keeps these.
    pub(super) fn load(&mut self, snapshot: &mut RdbReader<impl Read>) -> Result<LoadCounts, LinkError> {
        let (mut counts, mut told, seed) = (LoadCounts::default(), Instant::now(), random_seed());
        self.follow_max_value();
        snapshot.skip_values_above(self.max_value);
        if let limit @ 1.. = self.link.settings.load().max_memory {
            snapshot.refuse_collections_above(limit as usize);
        }
        let (mut libraries, mut library_bytes) = (LibraryCodes::default(), 0);
        while let Some(entry) = snapshot.next_entry(seed)? {
            if let Some(code) = entry.library {
                library_bytes += code.len() + size_of::<RdbEntry>();
                match library_bytes <= LONGEST_LIBRARY {
                    true => libraries.add(code),
                    false => _ = counts.leave_out("function libraries beyond the first 16 MiB"),
                }
                continue;
            }
            match self.replay.load(&entry).map_err(LinkError::Node)? {
                Some(what) => _ = counts.leave_out(what),
                None => *counts.of(entry.value.is_ok_and(|value| value.collection().is_some())) += 1,
            }
            if (counts.strings + counts.collections).is_multiple_of(1024) && told.elapsed() > PROGRESS {
                told = Instant::now();
                let numbers = self.link.numbers();
                let (copied_mb, of_mb) = (numbers.copied_bytes >> 20, numbers.copy_bytes >> 20);
                tracing::info!(strings = counts.strings, collections = counts.collections, copied_mb, of_mb, "copying");
            }
            self.check()?;
        }
        let (node, all) = (self.replay.target(), libraries.0.len());
        let left_out = node.remove_libraries(None).and_then(|()| node.take_libraries(libraries));
        let left_out = left_out.map_err(LinkError::Node)?;
        left_out.iter().for_each(|name| counts.leave_out_library(REFUSED_LIBRARIES, name));
        counts.libraries = (all - left_out.len()) as u64;
        self.replay.select(snapshot.stream_database().unwrap_or(0));
        Ok(counts)
    }

    /// Expects the changes behind `position`, on a new connection to the primary.
    pub(super) fn resume(&mut self, position: u64) {
        (self.splitter, self.position) = (CommandSplitter::new(self.max_value, LONGEST_TRANSACTION), position);
        self.link.read.store(position, Ordering::Relaxed);
        self.link.applied.store(position, Ordering::Relaxed);
    }

    /// Takes all of `input`, and applies the commands and transactions that are whole now. Returns whether the primary
    /// asks how far this node is.
    pub(super) fn changes(&mut self, input: &mut Vec<u8>) -> Result<bool, LinkError> {
        let (mut rest, mut is_asked, before, now) = (&input[..], false, self.position, unix_ms());
        if self.splitter.taken() == 0 {
            self.follow_max_value();
        }
        while self.splitter.take(&mut rest).map_err(|error| LinkError::Refused(error.to_string()))? {
            for words in self.splitter.commands() {
                match self.replay.apply(&words, now).map_err(LinkError::Node)? {
                    ReplayOutcome::Done => {}
                    ReplayOutcome::Acknowledge => is_asked = true,
                    ReplayOutcome::Whole(_) => return Err(LinkError::Exchanged),
                }
            }
            self.position += self.splitter.taken();
            self.link.read.store(self.position, Ordering::Relaxed);
            self.follow_max_value();
        }
        input.clear();
        if self.refusals.has_faulty_change.load(Ordering::Relaxed) {
            self.settle()?;
        } else if self.position != before {
            let feed = &mut self.replay.target().feed;
            let sent = feed.send(&[b"ECHO", b""], Applied::Upto(self.position));
            sent.and_then(|()| feed.flush()).map_err(LinkError::Node)?;
        }
        self.check()?;
        Ok(is_asked)
    }

    /// Waits until everything sent to this node is applied.
    pub(super) fn settle(&mut self) -> Result<(), LinkError> {
        self.replay.settle().map_err(LinkError::Node)?;
        self.refusals.has_faulty_change.store(false, Ordering::Relaxed);
        if !self.refusals.has_gap.load(Ordering::Relaxed) {
            self.link.applied.store(self.position, Ordering::Relaxed);
        }
        self.check()
    }

    /// Never within a command: a word that was cut off at the old limit would pass for a whole value.
    fn follow_max_value(&mut self) {
        self.max_value = self.link.settings.load().max_value;
        self.splitter.set_max_value(self.max_value);
        self.replay.set_max_value(self.max_value);
    }

    /// Fails if this node could not take a change.
    fn check(&self) -> Result<(), LinkError> {
        match self.refusals.reason.lock().unwrap_or_else(PoisonError::into_inner).take() {
            Some(text) => Err(LinkError::of_refusal(text)),
            None => Ok(()),
        }
    }

    /// Applies the rest and ends the connection to this node.
    pub(super) fn finish(mut self) {
        let (settled, position) = (self.replay.settle(), self.position);
        let FollowingNode { feed, counts, .. } = self.replay.into_target();
        match settled.and_then(|()| feed.finish()) {
            Ok(()) => tracing::info!(position, left_out = %counts, "this node no longer follows a primary"),
            Err(error) => tracing::error!(%error, position, "the last changes of the primary may be missing"),
        }
    }
}

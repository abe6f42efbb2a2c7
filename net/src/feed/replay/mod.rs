//! Repeats the changes of a Redis or Valkey server on a target.
//!
//! ```text
//!   bytes ─▶ split ─▶ commands ─▶ meaning ─▶ changes ─▶ Replay ─▶ commands with one key ─▶ a node, or memory
//!                                                       │   ▲
//!                                                       absent
//! ```
//!
//! **Promise**: a key of the target has the server's value and expiry, or it is absent. If it is absent, the
//! target was told what was left out. Only what no stream shows can break this: a script or a module that is sent as a
//! command, and changes keys that it does not declare.
//!
//! The target runs commands as if no key ever expired, and need not answer before the next one is sent. [`Replay`]
//! waits for it only where it must know a value, or whether an `APPEND` has made one too long.
//!
//! | file | decides |
//! |---|---|
//! | `split` | where a command and a transaction end |
//! | `meaning` | what a command does to keys |
//! | `across` | how a command is repeated that has several keys, or is too long for the target |
//! | `absent` | what is remembered about keys that the target lacks |
//! | `memory` | a target in memory |
//! | this file | what is sent to the target, and what is left out |

mod absent;
mod across;
mod meaning;
mod memory;
mod split;

use std::collections::{HashMap, HashSet};
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::command::replay::{StreamChange, WrittenExpiry};
use gridkv_engine::database::Database;
use gridkv_engine::rdb::{DumpPayload, LONG_VALUES, RdbEntry, RdbError, WholeValue};
use gridkv_engine::together::TogetherRules;

use super::load::{HIGH_DATABASES, LONG_KEYS, is_too_long, random_seed, restore_words};
use super::{FeedReply, LibraryChange, LibraryCodes};
use crate::errors::ErrorCode;
use crate::feed::FeedRefusal;
use absent::{AbsentKeys, KeyPrint, LossVerdict};
use meaning::meaning;

#[doc(inline)]
pub use gridkv_engine::command::replay::WholeChange;
pub use memory::ReplayedKeys;
pub use split::{CommandSplitter, SplitError};

/// Most absent keys that are listed.
const MOST_ABSENT: usize = 200_000;
/// Most keys whose growth is watched.
const MOST_GROWING: usize = 4096;
/// Bytes of a command's name that are shown.
const LONGEST_NAME: usize = 48;

/// No encoding of a command has more bytes around a word.
const AROUND_WORD: usize = 16;

const LONG_ELEMENTS: &str = "collections with an element that is longer than the node's longest command";
const LOST_VALUES: &str = "changes of values that were left out";
const HIGH_COMMANDS: &str = "commands on databases that the node lacks";
const UNREAD_LIBRARIES: &str = "FUNCTION RESTORE commands that cannot be read, each with all libraries before it";
const REFUSED: &str = "changes that this node refused";
/// Most memory of a collection that a `RESTORE` brings.
const MOST_RESTORED: usize = 1 << 30;

/// Where changes are repeated. It runs commands in order.
pub trait ReplayTarget {
    /// Runs a command, sooner or later. A command without a ticket must not fail.
    ///
    /// # Errors
    /// The target cannot be reached.
    fn send(&mut self, database: Database, words: &[&[u8]], ticket: Option<ReplayTicket>) -> io::Result<()>;

    /// Runs a command, and waits for its reply.
    ///
    /// # Errors
    /// The target cannot be reached.
    fn ask(&mut self, database: Database, words: &[&[u8]]) -> io::Result<FeedReply>;

    /// The next reply that has arrived and [loses a key](ReplayTicket::loses_key).
    fn next_reply(&mut self) -> Option<(ReplayTicket, FeedReply)>;

    /// Removes the library of functions with this name, or else all. One that is not there is no error.
    ///
    /// # Errors
    /// The target cannot be reached.
    fn remove_libraries(&mut self, name: Option<&[u8]>) -> io::Result<()>;

    /// Adds libraries of functions, or replaces those of the same names. It removes and counts those that it refuses.
    ///
    /// # Errors
    /// The target cannot be reached.
    fn load_libraries(&mut self, libraries: LibraryCodes) -> io::Result<()>;

    /// Counts something that is left out. `what` is in the plural, and printable.
    fn leave_out(&mut self, what: &str);
}

/// What the reply to a write is about.
#[derive(Debug)]
pub struct ReplayTicket {
    database: Database,
    key: Box<[u8]>,
    /// The reply is a length, and must not be above this one. A node may let a value grow beyond `max_value`.
    longest: Option<usize>,
    /// Whether the command is one of a module, such as `JSON.SET`.
    is_of_module: bool,
}

impl ReplayTicket {
    /// Whether this error says that a module's command, or its value, is beyond the limits of that type.
    pub fn is_beyond_its_type(&self, error: &str) -> bool {
        self.is_of_module && ErrorCode::of(error) == ErrorCode::General
    }

    /// Whether the key will be removed because of this reply, which the target must then hand back.
    pub fn loses_key(&self, reply: &FeedReply) -> bool {
        match (self.longest, reply) {
            (Some(most), FeedReply::Number(len)) => *len > most as i64,
            (_, reply) => is_own_refusal(reply),
        }
    }
}

/// Whether the target has refused a change, or a part of it, that the server has made. A server also sends the items
/// that its Bloom filter was too full for, and an equal filter refuses the same ones.
pub fn is_own_refusal(reply: &FeedReply) -> bool {
    matches!(reply, FeedReply::Error(text) if FeedRefusal::of(text) != FeedRefusal::FilterFull)
}

/// What the caller must do after a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayOutcome {
    /// Nothing.
    Done,
    /// Tell the primary how far its changes are applied.
    Acknowledge,
    /// The target is wrong until this change is made, or all data is copied again.
    Whole(WholeChange),
}

/// A key that the target could hold.
#[derive(Clone, Copy)]
struct TargetKey<'a> {
    database: Database,
    key: &'a [u8],
    print: KeyPrint,
}

impl TargetKey<'_> {
    fn ticket(self, longest: Option<usize>) -> ReplayTicket {
        ReplayTicket { database: self.database, key: self.key.into(), longest, is_of_module: false }
    }
}

/// Repeats a snapshot and the commands behind it.
#[derive(Debug)]
pub struct Replay<T> {
    target: T,
    max_value: usize,
    /// Most bytes of a command that the target takes, with [`AROUND_WORD`] for each word.
    longest_command: usize,
    /// The rules of the target.
    together: TogetherRules,
    /// How many databases the target has.
    databases: usize,
    /// The database that the server has selected.
    selected: u64,
    absent: AbsentKeys,
    /// For the collections that are built here.
    seed: u64,
    /// Keys with an `APPEND` that may have made them too long. Their next change waits for the reply.
    appending: HashSet<KeyPrint>,
    /// The lengths of keys that are appended to again and again, so that those need not wait.
    lengths: HashMap<KeyPrint, usize>,
}

impl<T: ReplayTarget> Replay<T> {
    /// For an empty target that takes values of up to `max_value` bytes.
    pub fn new(target: T, max_value: usize) -> Replay<T> {
        Replay {
            target,
            max_value,
            longest_command: usize::MAX,
            together: TogetherRules::NONE,
            databases: Database::MOST,
            selected: 0,
            absent: AbsentKeys::new(MOST_ABSENT),
            seed: random_seed(),
            appending: HashSet::new(),
            lengths: HashMap::new(),
        }
    }

    /// The same, for a target that keeps keys together by these rules.
    pub fn with_rules(self, together: TogetherRules) -> Replay<T> {
        Replay { together, ..self }
    }

    /// The same, for a target with only so many databases.
    pub fn with_databases(self, databases: usize) -> Replay<T> {
        Replay { databases, ..self }
    }

    /// The same, for a target that takes no command of more bytes. A `SET` of `max_value` bytes must fit.
    pub fn with_longest_command(self, bytes: usize) -> Replay<T> {
        Replay { longest_command: bytes, ..self }
    }

    /// The target.
    pub fn target(&mut self) -> &mut T {
        &mut self.target
    }

    /// Ends the replay.
    pub fn into_target(self) -> T {
        self.target
    }

    /// Sets the longest value of the next commands.
    pub fn set_max_value(&mut self, bytes: usize) {
        self.max_value = bytes;
    }

    /// Sets the database of the next commands.
    pub fn select(&mut self, database: u64) {
        self.selected = database;
    }

    /// Empties the target.
    ///
    /// # Errors
    /// The target cannot be reached. The same holds for all other functions.
    pub fn empty(&mut self) -> io::Result<()> {
        self.settle()?;
        self.lengths.clear();
        Database::all_of(self.databases).for_each(|database| self.absent.empty(database));
        self.target.send(Database::FIRST, &[b"FLUSHALL"], None)
    }

    /// Repeats an entry of a snapshot. Keys whose time is over are kept, because the commands that follow may prolong
    /// them. Returns what it is, if it is left out. Libraries of functions go to the target itself.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn load(&mut self, entry: &RdbEntry) -> io::Result<Option<&'static str>> {
        self.take_replies()?;
        match (&entry.value, self.locate(entry.database, &entry.key)) {
            (Ok(value), Ok(key)) if value.longest_string() > self.max_value => {
                self.lose(key).map(|()| Some(LONG_VALUES))
            }
            (Ok(value), Ok(key)) => self.replace(key, value, entry.expires_at).map(|()| None),
            (&Err(kind), Ok(key)) if kind == LONG_VALUES || !entry.key.is_empty() => {
                self.lose(key).map(|()| Some(kind))
            }
            (&Err(why), _) | (_, Err(why)) => Ok(Some(why)),
        }
    }

    /// Repeats a command, which has at least its name.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn apply(&mut self, words: &[&[u8]], now: Millis) -> io::Result<ReplayOutcome> {
        self.take_replies()?;
        let name = words[0];
        match meaning(words, now) {
            StreamChange::Nothing => {}
            StreamChange::Acknowledge => return Ok(ReplayOutcome::Acknowledge),
            StreamChange::Select(database) => self.selected = database,
            StreamChange::EmptyAll => self.empty()?,
            StreamChange::Libraries(args) => match LibraryChange::of_command(args) {
                Some(change) => self.change_libraries(change)?,
                None => self.leave_out_command(name),
            },
            StreamChange::Whole(WholeChange::Swap(one, other)) if one == other => {}
            StreamChange::Whole(WholeChange::Swap(one, other)) if self.database_of(one.min(other)).is_none() => {
                self.target.leave_out(HIGH_COMMANDS);
            }
            StreamChange::Whole(change) => return Ok(ReplayOutcome::Whole(change)),
            StreamChange::Carry { from, to, database, is_copy } => {
                self.carry(from, (database.unwrap_or(self.selected), to), is_copy)?;
            }
            _ if self.database_of(self.selected).is_none() => self.target.leave_out(HIGH_COMMANDS),
            StreamChange::EmptyDatabase => self.empty_database()?,
            StreamChange::Write(pairs, expiry) => {
                for (key, value) in pairs {
                    self.with_key(key, |this, key| this.write(key, value, expiry))?;
                }
            }
            StreamChange::Restore { key, payload, expires_at } => {
                self.with_key(key, |this, key| this.restore(key, payload, expires_at))?;
            }
            StreamChange::Expire(key, at) => self.with_key(key, |this, key| this.expire(key, at))?,
            StreamChange::Remove(keys) => keys.iter().try_for_each(|key| self.with_key(key, Self::remove))?,
            StreamChange::Append(key, part) => self.with_key(key, |this, key| this.append(key, part))?,
            StreamChange::Edit { key, commands, reach } => {
                self.with_key(key, |this, key| this.edit(key, &commands, reach))?;
            }
            StreamChange::EditEach(commands) => {
                for command in &commands {
                    let reach = command[2..].iter().map(|word| word.len() as u64).max().unwrap_or(0);
                    self.with_key(command[1], |this, key| this.edit(key, std::slice::from_ref(command), reach))?;
                }
            }
            StreamChange::Combine { to, from } => self.with_key(to, |this, to| this.combine(words, to, &from))?,
            StreamChange::Shift { pop, push } => self.shift(pop, push)?,
            StreamChange::Transfer { from, to, member } => {
                for (name, key) in [(b"SREM", from), (b"SADD", to)] {
                    self.with_key(key, |this, it| this.edit(it, &[vec![name, key, member]], member.len() as u64))?;
                }
            }
            StreamChange::Spoil(keys) => {
                self.leave_out_command(name);
                keys.iter().try_for_each(|key| self.with_key(key, Self::lose))?;
            }
            StreamChange::Other(key) => {
                self.leave_out_command(name);
                if let Some(key) = key.and_then(|key| self.locate(self.selected, key).ok())
                    && !self.is_lost(key)?
                    && !self.has(key)?
                {
                    self.absent.lose(key.print);
                }
            }
        }
        Ok(ReplayOutcome::Done)
    }

    fn change_libraries(&mut self, change: LibraryChange) -> io::Result<()> {
        match change {
            LibraryChange::Load(some) => self.target.load_libraries(some),
            LibraryChange::Reset(all) => {
                self.target.remove_libraries(None).and_then(|()| self.target.load_libraries(all))
            }
            LibraryChange::Delete(name) => self.target.remove_libraries(Some(&name)),
            LibraryChange::Unknown => {
                self.target.leave_out(UNREAD_LIBRARIES);
                self.target.remove_libraries(None)
            }
        }
    }

    /// Waits until the target has run all commands, and has lost the keys whose changes it refused.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn settle(&mut self) -> io::Result<()> {
        loop {
            self.target.ask(Database::FIRST, &[b"ECHO", b""])?;
            self.appending.clear();
            if !self.take_replies()? {
                return Ok(());
            }
        }
    }

    /// Acts on the replies that have arrived. Returns whether a key was lost.
    fn take_replies(&mut self) -> io::Result<bool> {
        let mut has_lost = false;
        while let Some((ticket, reply)) = self.target.next_reply() {
            let ReplayTicket { database, ref key, .. } = ticket;
            let key = TargetKey { database, key, print: self.absent.print(database, key) };
            let is_refused =
                matches!(reply, FeedReply::Error(text) if FeedRefusal::of(&text) != FeedRefusal::ValueTooLong);
            self.leave_out(key, if is_refused { REFUSED } else { LONG_VALUES })?;
            has_lost = true;
        }
        Ok(has_lost)
    }

    fn database_of(&self, number: u64) -> Option<Database> {
        Database::among(self.databases, number)
    }

    /// The key as one of the target, or what it is if the target cannot hold it.
    fn locate<'a>(&self, database: u64, key: &'a [u8]) -> Result<TargetKey<'a>, &'static str> {
        match self.database_of(database) {
            None => Err(HIGH_DATABASES),
            Some(database) if is_too_long(database, key) => Err(LONG_KEYS),
            Some(database) => Ok(TargetKey { database, key, print: self.absent.print(database, key) }),
        }
    }

    /// Changes a key of the selected database, or counts the change.
    fn with_key<'a>(
        &mut self,
        key: &'a [u8],
        change: impl FnOnce(&mut Self, TargetKey<'a>) -> io::Result<()>,
    ) -> io::Result<()> {
        match self.locate(self.selected, key) {
            Ok(key) => change(self, key),
            Err(why) => {
                self.target.leave_out(why);
                Ok(())
            }
        }
    }

    fn fits(&self, words: &[&[u8]]) -> bool {
        words.iter().map(|word| word.len() + AROUND_WORD).sum::<usize>() <= self.longest_command
    }

    fn send(&mut self, key: TargetKey<'_>, words: &[&[u8]]) -> io::Result<()> {
        let ticket = ReplayTicket { is_of_module: words[0].contains(&b'.'), ..key.ticket(None) };
        self.target.send(key.database, words, Some(ticket))
    }

    /// Asks about a key. What is known about lost keys is up to date afterwards.
    fn ask(&mut self, key: TargetKey<'_>, words: &[&[u8]]) -> io::Result<FeedReply> {
        let reply = self.target.ask(key.database, words)?;
        self.appending.clear();
        if self.take_replies()? { self.target.ask(key.database, words) } else { Ok(reply) }
    }

    fn has(&mut self, key: TargetKey<'_>) -> io::Result<bool> {
        Ok(self.ask(key, &[b"EXISTS", key.key])? == FeedReply::Number(1))
    }

    fn is_lost(&mut self, key: TargetKey<'_>) -> io::Result<bool> {
        Ok(match self.absent.is_lost(key.print) {
            LossVerdict::No => false,
            LossVerdict::Yes => true,
            LossVerdict::Maybe => !self.has(key)?,
        })
    }

    /// Must come before each change of a value but `APPEND`.
    fn end_appending(&mut self, key: TargetKey<'_>) -> io::Result<()> {
        if !self.lengths.is_empty() {
            self.lengths.remove(&key.print);
        }
        if self.appending.contains(&key.print) { self.settle() } else { Ok(()) }
    }

    /// Removes a key that the server still has.
    fn lose(&mut self, key: TargetKey<'_>) -> io::Result<()> {
        self.lengths.remove(&key.print);
        self.absent.lose(key.print);
        self.target.send(key.database, &[b"DEL", key.key], None)
    }

    fn leave_out(&mut self, key: TargetKey<'_>, what: &str) -> io::Result<()> {
        self.target.leave_out(what);
        self.lose(key)
    }

    fn leave_out_command(&mut self, name: &[u8]) {
        let name = name[..name.len().min(LONGEST_NAME)].to_ascii_lowercase();
        self.target.leave_out(&format!("{} commands", name.escape_ascii()));
    }

    fn empty_database(&mut self) -> io::Result<()> {
        let Some(database) = self.database_of(self.selected) else { return Ok(()) };
        self.settle()?;
        self.lengths.clear();
        self.absent.empty(database);
        self.target.send(database, &[b"FLUSHDB"], None)
    }

    fn remove(&mut self, key: TargetKey<'_>) -> io::Result<()> {
        self.end_appending(key)?;
        self.absent.forget(key.print);
        self.target.send(key.database, &[b"DEL", key.key], None)
    }

    fn write(&mut self, key: TargetKey<'_>, value: &[u8], expiry: WrittenExpiry) -> io::Result<()> {
        self.end_appending(key)?;
        if value.len() > self.max_value {
            return self.leave_out(key, LONG_VALUES);
        }
        if expiry == WrittenExpiry::Kept && self.is_lost(key)? {
            return self.leave_out(key, LOST_VALUES);
        }
        self.absent.forget(key.print);
        match expiry {
            WrittenExpiry::Kept => self.send(key, &[b"SET", key.key, value, b"KEEPTTL"]),
            WrittenExpiry::At(0) => self.send(key, &[b"SET", key.key, value]),
            WrittenExpiry::At(at) => {
                self.send(key, &[b"SET", key.key, value, b"PXAT", itoa::Buffer::new().format(at).as_bytes()])
            }
        }
    }

    fn replace(&mut self, key: TargetKey<'_>, value: &WholeValue, expires_at: Millis) -> io::Result<()> {
        if let Some(string) = value.string() {
            return self.write(key, string, WrittenExpiry::At(expires_at));
        }
        self.end_appending(key)?;
        if value.longest_string() > self.max_value {
            return self.leave_out(key, LONG_VALUES);
        }
        self.absent.forget(key.print);
        for part in value.parts(expires_at, usize::MAX) {
            let words = restore_words(key.key, &part, false, self.max_value);
            if !self.fits(&words) {
                return self.leave_out(key, LONG_ELEMENTS);
            }
            self.send(key, &words)?;
        }
        Ok(())
    }

    fn restore(&mut self, key: TargetKey<'_>, payload: &[u8], expires_at: Millis) -> io::Result<()> {
        match DumpPayload::open(payload).map(|payload| payload.value(self.seed, MOST_RESTORED)) {
            Some(Ok(value)) => self.replace(key, &value, expires_at),
            // A long payload is cut off as it arrives.
            None | Some(Err(RdbError::TooLong { .. })) => self.leave_out(key, LONG_VALUES),
            Some(Err(_)) => self.leave_out(key, REFUSED),
        }
    }

    fn expire(&mut self, key: TargetKey<'_>, at: Millis) -> io::Result<()> {
        match at {
            0 => self.send(key, &[b"PERSIST", key.key]),
            at => self.send(key, &[b"PEXPIREAT", key.key, itoa::Buffer::new().format(at).as_bytes()]),
        }
    }

    fn edit(&mut self, key: TargetKey<'_>, commands: &[Vec<&[u8]>], reach: u64) -> io::Result<()> {
        self.end_appending(key)?;
        if self.is_lost(key)? {
            self.target.leave_out(LOST_VALUES);
            return Ok(());
        }
        if reach > self.max_value as u64 {
            return self.leave_out(key, LONG_VALUES);
        }
        commands.iter().try_for_each(|words| match self.fits(words) {
            true => self.send(key, words),
            false => self.compute(words, key, &[key.key]),
        })
    }

    fn append(&mut self, key: TargetKey<'_>, part: &[u8]) -> io::Result<()> {
        if self.appending.len() >= MOST_GROWING {
            self.settle()?;
        }
        if self.appending.contains(&key.print)
            && let FeedReply::Number(len) = self.ask(key, &[b"STRLEN", key.key])?
        {
            if self.lengths.len() >= MOST_GROWING {
                self.lengths.clear();
            }
            self.lengths.insert(key.print, len as usize);
        }
        if self.is_lost(key)? {
            self.target.leave_out(LOST_VALUES);
            return Ok(());
        }
        let known = self.lengths.get(&key.print).copied();
        let len = known.unwrap_or(0) + part.len();
        if len > self.max_value {
            return self.leave_out(key, LONG_VALUES);
        }
        match known {
            Some(_) => _ = self.lengths.insert(key.print, len),
            None => _ = self.appending.insert(key.print),
        }
        self.target.send(key.database, &[b"APPEND", key.key, part], Some(key.ticket(Some(self.max_value))))
    }
}

#[cfg(test)]
mod tests;

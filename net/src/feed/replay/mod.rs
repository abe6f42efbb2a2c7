//! Repeats the changes of a Redis or Valkey server on a target that holds only strings.
//!
//! ```text
//!   bytes ─▶ split ─▶ commands ─▶ meaning ─▶ changes ─▶ Replay ─▶ commands with one key ─▶ a node, or memory
//!                                                       │   ▲
//!                                                       absent
//! ```
//!
//! **Promise**: a key of the target has the server's value and expiry, or it is absent. If a string is absent, the
//! target was told what was left out. Only what no stream shows can break this: a script or a module that is sent as a
//! command, and changes strings that it does not declare.
//!
//! The target runs commands as if no key ever expired, and need not answer before the next one is sent. [`Replay`]
//! waits for it only where it must know a value, or whether an `APPEND` has made one too long.
//!
//! | file | decides |
//! |---|---|
//! | `split` | where a command and a transaction end |
//! | `meaning` | what a command does to strings |
//! | `absent` | what is remembered about keys that the target lacks |
//! | `memory` | a target in memory |
//! | this file | what is sent to the target, and what is left out |

mod absent;
mod meaning;
mod memory;
mod split;

use std::collections::{HashMap, HashSet};
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::rdb::{LONG_VALUES, RdbError, RdbItem, restored_string};
use gridkv_engine::store::StoreError;

use super::FeedReply;
use super::load::{HIGH_DATABASES, LONG_KEYS, database_of, is_too_long};
use absent::{AbsentKeys, KeyPrint, LossVerdict, TimedKey};
use meaning::{StreamChange, WrittenExpiry, meaning};

pub use meaning::WholeChange;
pub use memory::ReplayedStrings;
pub use split::{CommandSplitter, SplitError};

/// Most absent keys of each kind that are listed: 9 MiB for both.
const MOST_ABSENT: usize = 200_000;
/// Most keys whose growth is watched.
const MOST_GROWING: usize = 4096;
/// Bytes of a command's name that are shown.
const LONGEST_NAME: usize = 48;

const LOST_VALUES: &str = "changes of values that were left out";
const HIGH_COMMANDS: &str = "commands on databases above 15";
const REFUSED: &str = "changes that this node refused";
const UNKNOWN_EXPIRIES: &str = "strings that keep the unknown expiry of another type";
const FORGOTTEN_EXPIRIES: &str = "expiries of other types, which SET with KEEPTTL would keep";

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

    /// The next reply that has arrived and [matters](ReplayTicket::matters).
    fn next_reply(&mut self) -> Option<(ReplayTicket, FeedReply)>;

    /// Counts something that is left out. `what` is in the plural, and printable.
    fn leave_out(&mut self, what: &str);
}

/// What the reply to a write is about.
#[derive(Debug)]
pub struct ReplayTicket {
    database: Database,
    key: Box<[u8]>,
    watched: WatchedReply,
}

/// The number in a reply that the replay must learn.
#[derive(Clone, Copy, Debug)]
enum WatchedReply {
    None,
    /// The target has the key, so the note with this serial is needless.
    HasKey(u32),
    /// A length above this one. A node may let a value grow beyond `max_value`.
    LongerThan(usize),
}

impl ReplayTicket {
    /// Whether the target must hand this reply back.
    pub fn matters(&self, reply: &FeedReply) -> bool {
        self.loses_key(reply) || matches!((self.watched, reply), (WatchedReply::HasKey(_), FeedReply::Number(1)))
    }

    /// Whether the key will be removed because of this reply.
    pub fn loses_key(&self, reply: &FeedReply) -> bool {
        match (self.watched, reply) {
            (WatchedReply::LongerThan(most), FeedReply::Number(len)) => *len > most as i64,
            (_, reply) => matches!(reply, FeedReply::Error(_)),
        }
    }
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

/// What the server has under a key.
enum SourceValue {
    String(Vec<u8>, Millis),
    Lost,
    /// Nothing, or another type.
    NoString,
}

/// Repeats a snapshot and the commands behind it.
#[derive(Debug)]
pub struct Replay<T> {
    target: T,
    max_value: usize,
    /// The database that the server has selected.
    selected: u64,
    /// The time at which the present command arrived.
    now: Millis,
    absent: AbsentKeys,
    /// Counts the notes about timed keys.
    serial: u32,
    has_forgotten_expiries: bool,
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
            selected: 0,
            now: 0,
            absent: AbsentKeys::new(MOST_ABSENT),
            serial: 0,
            has_forgotten_expiries: false,
            appending: HashSet::new(),
            lengths: HashMap::new(),
        }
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
        Database::all().for_each(|database| self.absent.empty(database));
        self.target.send(Database::FIRST, &[b"FLUSHALL"], None)
    }

    /// Repeats an item of a snapshot, with [its place](gridkv_engine::rdb::RdbReader::last_place). Keys whose time is
    /// over are kept, because the commands that follow may prolong them. Returns what it is, if it is left out.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn load(&mut self, item: &RdbItem, place: (u64, Millis), now: Millis) -> io::Result<Option<&'static str>> {
        self.now = now;
        self.take_replies()?;
        let (database, expires_at) = place;
        match item {
            RdbItem::String { key, value, .. } => match self.locate(database, key) {
                Ok(key) if value.len() > self.max_value => self.lose(key).map(|()| Some(LONG_VALUES)),
                Ok(key) => self.set(key, value, WrittenExpiry::At(expires_at)).map(|()| None),
                Err(why) => Ok(Some(why)),
            },
            RdbItem::Other { kind, key } => {
                match self.locate(database, key) {
                    Ok(key) if *kind == LONG_VALUES => self.absent.lose(key.print),
                    Ok(key) if expires_at != 0 => _ = self.time(key, expires_at),
                    _ => {}
                }
                Ok(Some(kind))
            }
        }
    }

    /// Repeats a command, which has at least its name.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn apply(&mut self, words: &[&[u8]], now: Millis) -> io::Result<ReplayOutcome> {
        self.now = now;
        self.take_replies()?;
        let name = words[0];
        match meaning(words, now) {
            StreamChange::Nothing => {}
            StreamChange::Acknowledge => return Ok(ReplayOutcome::Acknowledge),
            StreamChange::Select(database) => self.selected = database,
            StreamChange::EmptyAll => self.empty()?,
            StreamChange::Whole(WholeChange::Swap(one, other)) if one == other => {}
            StreamChange::Whole(WholeChange::Swap(one, other)) if database_of(one.min(other)).is_none() => {
                self.target.leave_out(HIGH_COMMANDS);
            }
            StreamChange::Whole(change) => return Ok(ReplayOutcome::Whole(change)),
            StreamChange::Carry { from, to, database, is_copy } => {
                self.carry(name, from, (database.unwrap_or(self.selected), to), is_copy)?;
            }
            _ if database_of(self.selected).is_none() => self.target.leave_out(HIGH_COMMANDS),
            StreamChange::EmptyDatabase => self.empty_database()?,
            StreamChange::Write(pairs, expiry) => {
                for (key, value) in pairs {
                    self.with_key(key, |this, key| this.write(key, value, expiry))?;
                }
            }
            StreamChange::Restore { key, payload, expires_at } => {
                self.with_key(key, |this, key| this.restore(name, key, payload, expires_at))?;
            }
            StreamChange::Expire(key, at) => self.with_key(key, |this, key| this.expire(key, at))?,
            StreamChange::Remove(keys) => keys.iter().try_for_each(|key| self.with_key(key, Self::remove))?,
            StreamChange::Append(key, part) => self.with_key(key, |this, key| this.append(key, part))?,
            StreamChange::Edit { key, commands, reach } => {
                self.with_key(key, |this, key| this.edit(key, &commands, reach))?;
            }
            StreamChange::Combine { operation, to, from } => {
                self.with_key(to, |this, to| this.combine(name, operation, to, from))?;
            }
            StreamChange::Replace(key) => {
                self.leave_out_command(name);
                self.with_key(key, Self::remove)?;
            }
            StreamChange::Spoil(keys) => {
                self.leave_out_command(name);
                keys.iter().try_for_each(|key| self.with_key(key, Self::lose))?;
            }
            StreamChange::Other(key) => {
                self.leave_out_command(name);
                let key = key.and_then(|key| self.locate(self.selected, key).ok());
                if let Some(timed) = key.and_then(|key| self.absent.timed(key.print)) {
                    timed.may_be_gone = true;
                }
            }
        }
        Ok(ReplayOutcome::Done)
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
            let ReplayTicket { database, ref key, watched } = ticket;
            let key = TargetKey { database, key, print: self.absent.print(database, key) };
            if ticket.loses_key(&reply) {
                let is_refused =
                    matches!(reply, FeedReply::Error(text) if text != StoreError::ValueTooLong.to_string());
                self.leave_out(key, if is_refused { REFUSED } else { LONG_VALUES })?;
                has_lost = true;
            } else if let WatchedReply::HasKey(serial) = watched
                && self.absent.timed(key.print).is_some_and(|noted| noted.serial == serial)
            {
                self.absent.take_timed(key.print);
            }
        }
        Ok(has_lost)
    }

    /// The key as one of the target, or what it is if the target cannot hold it.
    fn locate<'a>(&self, database: u64, key: &'a [u8]) -> Result<TargetKey<'a>, &'static str> {
        match database_of(database) {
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

    fn send(&mut self, key: TargetKey<'_>, words: &[&[u8]], watched: WatchedReply) -> io::Result<()> {
        self.target.send(
            key.database,
            words,
            Some(ReplayTicket { database: key.database, key: key.key.into(), watched }),
        )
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

    /// Removes a string that the server still has.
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
        let Some(database) = database_of(self.selected) else { return Ok(()) };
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

    fn write(&mut self, key: TargetKey<'_>, value: &[u8], mut expiry: WrittenExpiry) -> io::Result<()> {
        self.end_appending(key)?;
        if value.len() > self.max_value {
            return self.leave_out(key, LONG_VALUES);
        }
        if expiry == WrittenExpiry::Kept {
            if self.is_lost(key)? {
                return self.leave_out(key, LOST_VALUES);
            }
            match self.absent.take_timed(key.print) {
                Some(timed) if !timed.may_be_gone => expiry = WrittenExpiry::At(timed.expires_at),
                Some(_) if !self.has(key)? => return self.leave_out(key, UNKNOWN_EXPIRIES),
                _ => {}
            }
        }
        self.absent.forget(key.print);
        self.set(key, value, expiry)
    }

    fn set(&mut self, key: TargetKey<'_>, value: &[u8], expiry: WrittenExpiry) -> io::Result<()> {
        match expiry {
            WrittenExpiry::Kept => self.send(key, &[b"SET", key.key, value, b"KEEPTTL"], WatchedReply::None),
            WrittenExpiry::At(0) => self.send(key, &[b"SET", key.key, value], WatchedReply::None),
            WrittenExpiry::At(at) => self.send(
                key,
                &[b"SET", key.key, value, b"PXAT", itoa::Buffer::new().format(at).as_bytes()],
                WatchedReply::None,
            ),
        }
    }

    fn restore(&mut self, name: &[u8], key: TargetKey<'_>, payload: &[u8], expires_at: Millis) -> io::Result<()> {
        match restored_string(payload, self.max_value) {
            Ok(Some(value)) => self.write(key, &value, WrittenExpiry::At(expires_at)),
            Ok(None) => {
                self.leave_out_command(name);
                self.remove(key)?;
                self.time(key, expires_at);
                Ok(())
            }
            Err(RdbError::TooLong { .. }) => self.leave_out(key, LONG_VALUES),
            Err(_) => self.leave_out(key, REFUSED),
        }
    }

    /// Notes the expiry of a key that may be of another type. Returns the serial of the note.
    fn time(&mut self, key: TargetKey<'_>, expires_at: Millis) -> Option<u32> {
        if expires_at == 0 {
            self.absent.take_timed(key.print);
            return None;
        }
        self.serial = self.serial.wrapping_add(1);
        let timed = TimedKey { expires_at, serial: self.serial, may_be_gone: false };
        let is_noted = self.absent.time(key.print, timed, self.now);
        if !is_noted && !std::mem::replace(&mut self.has_forgotten_expiries, true) {
            self.target.leave_out(FORGOTTEN_EXPIRIES);
        }
        is_noted.then_some(self.serial)
    }

    fn expire(&mut self, key: TargetKey<'_>, at: Millis) -> io::Result<()> {
        let watched = self.time(key, at).map_or(WatchedReply::None, WatchedReply::HasKey);
        match at {
            0 => self.send(key, &[b"PERSIST", key.key], WatchedReply::None),
            at => self.send(key, &[b"PEXPIREAT", key.key, itoa::Buffer::new().format(at).as_bytes()], watched),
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
        // It is a string, so the target has its expiry.
        self.absent.take_timed(key.print);
        commands.iter().try_for_each(|words| self.send(key, words, WatchedReply::None))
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
        self.absent.take_timed(key.print);
        self.send(key, &[b"APPEND", key.key, part], WatchedReply::LongerThan(self.max_value))
    }

    fn read(&mut self, key: Result<TargetKey<'_>, &str>) -> io::Result<SourceValue> {
        let Ok(key) = key else { return Ok(SourceValue::Lost) };
        Ok(match self.ask(key, &[b"PEXPIRETIME", key.key])? {
            FeedReply::Number(-2) if self.absent.is_lost(key.print) == LossVerdict::No => SourceValue::NoString,
            // Not GET, for which keys expire.
            FeedReply::Number(expiry @ -1..) => match self.ask(key, &[b"GETRANGE", key.key, b"0", b"-1"])? {
                FeedReply::Value(Some(value)) => SourceValue::String(value, expiry.max(0) as Millis),
                _ => SourceValue::Lost,
            },
            _ => SourceValue::Lost,
        })
    }

    /// The two keys may be in different shards, so the value is read and written.
    fn carry(&mut self, name: &[u8], from: &[u8], (database, to): (u64, &[u8]), is_copy: bool) -> io::Result<()> {
        if (self.selected, from) == (database, to) {
            return Ok(());
        }
        let from = self.locate(self.selected, from);
        match self.locate(database, to) {
            Err(why) => self.target.leave_out(why),
            Ok(to) => match self.read(from)? {
                SourceValue::String(value, expires_at) => self.write(to, &value, WrittenExpiry::At(expires_at))?,
                SourceValue::Lost => self.leave_out(to, from.err().unwrap_or(LOST_VALUES))?,
                SourceValue::NoString => {
                    self.leave_out_command(name);
                    self.remove(to)?;
                    // The expiry goes with the value.
                    if let Some(timed) = from.ok().and_then(|from| self.absent.timed(from.print).copied()) {
                        self.time(to, timed.expires_at);
                        if let Some(noted) = self.absent.timed(to.print) {
                            noted.may_be_gone = timed.may_be_gone;
                        }
                    }
                }
            },
        }
        match from {
            Ok(from) if !is_copy => self.remove(from),
            _ => Ok(()),
        }
    }

    fn combine(&mut self, name: &[u8], operation: &[u8], to: TargetKey<'_>, from: &[&[u8]]) -> io::Result<()> {
        let mut values = HashMap::new();
        for key in from.iter().copied().collect::<HashSet<_>>() {
            match self.read(self.locate(self.selected, key))? {
                SourceValue::String(value, _) => _ = values.insert(key, value),
                SourceValue::Lost => return self.leave_out(to, LOST_VALUES),
                SourceValue::NoString => {}
            }
        }
        match memory::combined(operation, to.key, from, values) {
            Some(value) if value.is_empty() => self.remove(to),
            Some(value) => self.write(to, &value, WrittenExpiry::At(0)),
            None => {
                self.leave_out_command(name);
                self.lose(to)
            }
        }
    }
}

#[cfg(test)]
mod tests;

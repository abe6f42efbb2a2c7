//! Repeats commands that the target cannot run, because it may hold their keys in different shards, or takes none of
//! their length: it reads the sources, works here, and writes the result. A result is left out if a source is.

use std::collections::HashSet;
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{hash_tag, slot_of_inner};
use gridkv_engine::rdb::{WholeValue, join_parts};
use gridkv_engine::record::MAX_VALUE_LEN;

use super::{FeedReply, LOST_VALUES, LossVerdict, Replay, ReplayTarget, ReplayedKeys, TargetKey};

/// Most sources of a command that the target runs itself. A cluster limits the keys of a command.
const MOST_SOURCES: usize = 1024;

/// What the server has under a key.
enum SourceValue {
    Known(WholeValue, Millis),
    Lost,
    Missing,
}

impl<T: ReplayTarget> Replay<T> {
    fn read(&mut self, key: Result<TargetKey<'_>, &str>) -> io::Result<SourceValue> {
        let Ok(key) = key else { return Ok(SourceValue::Lost) };
        let first = match self.ask(key, &[b"DUMPPART", key.key, b"0"])? {
            FeedReply::Value(Some(first)) => first,
            FeedReply::Value(None) if self.absent.is_lost(key.print) == LossVerdict::No => {
                return Ok(SourceValue::Missing);
            }
            _ => return Ok(SourceValue::Lost),
        };
        let joined = join_parts(first, self.seed, |start| {
            let reply = self.ask(key, &[b"DUMPPART", key.key, start.to_string().as_bytes()]);
            reply.map(|reply| if let FeedReply::Value(part) = reply { part } else { None })
        })?;
        Ok(joined.map_or(SourceValue::Lost, |(value, expires_at)| SourceValue::Known(value, expires_at)))
    }

    pub(super) fn carry(&mut self, from: &[u8], (database, to): (u64, &[u8]), is_copy: bool) -> io::Result<()> {
        if (self.selected, from) == (database, to) {
            return Ok(());
        }
        let from = self.locate(self.selected, from);
        match self.locate(database, to) {
            Err(why) => self.target.leave_out(why),
            Ok(to) => match self.read(from)? {
                SourceValue::Known(value, expires_at) => self.replace(to, &value, expires_at)?,
                _ => self.leave_out(to, from.err().unwrap_or(LOST_VALUES))?,
            },
        }
        match from {
            Ok(from) if !is_copy => self.remove(from),
            _ => Ok(()),
        }
    }

    /// Moves an item from one list to another.
    pub(super) fn shift(&mut self, [pop, from]: [&[u8]; 2], [push, to]: [&[u8]; 2]) -> io::Result<()> {
        let item = match self.locate(self.selected, from) {
            // A question may be asked twice, so it must change nothing.
            Ok(from) => self.ask(from, &[b"LINDEX", from.key, if pop == b"LPOP" { b"0" } else { b"-1" }])?,
            Err(_) => FeedReply::Value(None),
        };
        self.with_key(from, |this, from| this.edit(from, &[vec![pop, from.key]], 0))?;
        self.with_key(to, |this, to| match item {
            FeedReply::Value(Some(item)) => this.edit(to, &[vec![push, to.key, &item]], 0),
            _ => this.leave_out(to, LOST_VALUES),
        })
    }

    /// Whether the target surely has these keys of one database in one shard.
    fn share_shard(&self, first: TargetKey<'_>, others: &[&[u8]]) -> bool {
        if self.together.has_rules() || self.together.layout().is_some() {
            let slot = |key| slot_of_inner(&self.together.inner(first.database, key));
            return others.iter().all(|key| slot(key) == slot(first.key));
        }
        hash_tag(first.key).is_some() && others.iter().all(|key| hash_tag(key) == hash_tag(first.key))
    }

    /// Repeats a command that computes one key from others.
    pub(super) fn combine(&mut self, words: &[&[u8]], to: TargetKey<'_>, from: &[&[u8]]) -> io::Result<()> {
        if from.len() <= MOST_SOURCES && self.fits(words) && self.share_shard(to, from) {
            self.settle()?;
            let is_exact = |key: TargetKey<'_>| self.absent.is_lost(key.print) == LossVerdict::No;
            if is_exact(to) && from.iter().all(|key| self.locate(self.selected, key).is_ok_and(is_exact)) {
                return self.edit(to, &[words.to_vec()], 0);
            }
        }
        self.compute(words, to, from)
    }

    /// Runs a command here, on copies of the keys that it reads, and writes the key that it changes.
    pub(super) fn compute(&mut self, words: &[&[u8]], to: TargetKey<'_>, from: &[&[u8]]) -> io::Result<()> {
        let mut scratch = Replay::new(ReplayedKeys::default(), MAX_VALUE_LEN);
        for key in from.iter().copied().collect::<HashSet<_>>() {
            match self.read(self.locate(self.selected, key))? {
                SourceValue::Known(value, at) => {
                    scratch.with_key(key, |scratch, key| scratch.replace(key, &value, at))?
                }
                SourceValue::Lost => return self.leave_out(to, LOST_VALUES),
                SourceValue::Missing => {}
            }
        }
        let is_refused = super::is_own_refusal(&scratch.target.ask(Database::FIRST, words)?);
        match (is_refused, scratch.read(scratch.locate(0, to.key))?) {
            (true, _) | (_, SourceValue::Lost) => {
                self.leave_out_command(words[0]);
                self.lose(to)
            }
            (_, SourceValue::Known(value, expires_at)) => self.replace(to, &value, expires_at),
            (_, SourceValue::Missing) => self.remove(to),
        }
    }
}

//! What the recorder keeps for the change feed of a store without replicated logs: a backlog, from its first read until
//! nobody reads it any more.
//!
//! Not here: the records of a backlog, and which are dropped (`store/backlog.rs`).

use crate::Millis;
use crate::hash::ShardId;
use crate::journal::JournalChange;
use crate::store::backlog::SoloBacklog;
use crate::store::{ChangeRecorder, RemovalCause};

/// A backlog takes at most this part of a core's memory limit, as a divisor, or so many bytes.
const MEMORY_PART: u64 = 32;
const LEAST_BYTES: u64 = 1 << 20;

/// Most bytes of a backlog under this memory limit.
pub(super) fn backlog_room(max_memory: u64) -> u64 {
    Some(max_memory / MEMORY_PART).filter(|&part| part > 0).unwrap_or(u64::MAX).max(LEAST_BYTES)
}

impl ChangeRecorder {
    /// Whether it keeps a backlog for the change feed.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// Notes a change of a shard that has no replicated log, if there is a backlog.
    pub(in crate::store) fn note_in_backlog(&mut self, shard: ShardId, change: JournalChange<'_>, cause: RemovalCause) {
        let limit = self.backlog_within(self.backlog_limit);
        if let Some(backlog) = &mut self.backlog {
            backlog.note(usize::from(shard.0 - self.owned.start), change, cause, limit);
        }
    }

    /// Sets the most bytes of the backlog.
    pub fn limit_backlog(&mut self, bytes: usize) {
        self.backlog_limit = bytes;
    }

    /// The bytes that a backlog of either kind may have. Under a small memory limit a whole one would take the room of
    /// the data.
    #[inline]
    pub fn backlog_within(&self, wanted: usize) -> usize {
        (wanted as u64).min(self.backlog_room) as usize
    }

    /// Bytes of the backlog.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes())
    }

    /// Called when the memory limit has changed.
    pub(in crate::store) fn on_max_memory(&mut self, bytes: u64) {
        self.backlog_room = backlog_room(bytes);
    }

    /// Takes the backlog out while a shard of it is read. Begins one with the term `fresh` if there is none.
    pub(in crate::store) fn take_backlog(&mut self, shard: ShardId, now: Millis, fresh: u64) -> Box<SoloBacklog> {
        self.logged += usize::from(self.backlog.is_none());
        let mut backlog = self.backlog.take().unwrap_or_else(|| Box::new(SoloBacklog::new(fresh, self.owned.len())));
        backlog.on_read(usize::from(shard.0 - self.owned.start), now);
        backlog
    }

    pub(in crate::store) fn return_backlog(&mut self, backlog: Box<SoloBacklog>) {
        self.backlog = Some(backlog);
    }

    /// Ends the backlog, unless it was read at that time or later.
    pub fn end_backlog(&mut self, unless_read_since: Millis) {
        let ended = self.backlog.take_if(|backlog| backlog.read_at() < unless_read_since);
        self.logged -= usize::from(ended.is_some());
    }
}

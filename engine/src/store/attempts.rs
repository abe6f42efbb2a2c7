//! Attempts: changes that are kept or taken back together, such as those of a script. They may be nested.
//!
//! An attempt uses the undo of [recording](super::recording). A shard without a replicated log is open for that time,
//! and the change feed gets its changes only when they are kept.
//!
//! Contract: an attempt ends before the core does anything else, and nothing is evicted or cleared meanwhile.

use super::backlog::SoloBacklog;
use super::{EventMark, RemovalCause, ShardRole, Store, StoreError};
use crate::Millis;
use crate::hash::{KeyHash, ShardId};
use crate::journal::{Changes, JournalChange, OF_COLLECTION};

/// Where the recording of a shard was when an attempt first touched it.
#[derive(Clone, Copy, Debug)]
struct Savepoint {
    shard: ShardId,
    entries: usize,
    redo: usize,
    undo: usize,
    was_unlogged: bool,
}

/// One attempt under way.
#[derive(Debug)]
pub(super) struct Attempt {
    savepoints: Vec<Savepoint>,
    events: EventMark,
    /// The outermost one has the store's.
    backlog: Option<Box<SoloBacklog>>,
}

#[doc(hidden)]
impl Store {
    /// Begins an attempt. Call [`Store::attempt_on`] before each use of a key.
    pub fn begin_attempt(&mut self, now: Millis) {
        self.settle(now);
        self.recordings.shards.resize_with(self.config.owned.len(), Default::default);
        let (backlog, events) = (self.recordings.backlog.take(), self.event_mark());
        self.recordings.attempts.push(Attempt { savepoints: Vec::new(), events, backlog });
    }

    /// Whether an attempt is under way.
    pub fn is_attempting(&self) -> bool {
        !self.recordings.attempts.is_empty()
    }

    /// Lets all attempts cover this key.
    pub fn attempt_on(&mut self, hash: KeyHash) {
        let shard = self.entries.shard_of(hash);
        let (undo, all) = (self.undo_bytes(shard), &mut self.recordings);
        for attempt in all.attempts.iter_mut().filter(|it| it.savepoints.iter().all(|known| known.shard != shard)) {
            let recording = &mut all.shards[usize::from(shard.0 - self.config.owned.start)];
            let was_unlogged = recording.role == ShardRole::Unlogged;
            if was_unlogged {
                (recording.role, all.logged) = (ShardRole::Open, all.logged + 1);
            }
            let (entries, redo) = (recording.entries.len(), recording.redo.len());
            attempt.savepoints.push(Savepoint { shard, entries, redo, undo, was_unlogged });
        }
    }

    /// Bytes of the changes and inverses that the attempts hold.
    pub fn attempted_bytes(&self) -> usize {
        let savepoints = self.recordings.attempts.iter().take(1).flat_map(|outermost| &outermost.savepoints);
        savepoints.map(|at| self.undo_bytes(at.shard) - at.undo + self.untaken_changes(at.shard).len() - at.redo).sum()
    }

    /// Sets whether the next commands are one step: nothing is evicted between them, and a crash leaves all or none.
    pub fn hold_together(&mut self, is_held: bool) {
        self.hold_eviction(is_held);
        if !is_held {
            self.overdraft = 0;
        }
        self.entries.journal().into_iter().for_each(|journal| journal.keep_unsplit(is_held));
    }

    /// Ends the innermost attempt.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: not all could be taken back.
    pub fn end_attempt(&mut self, is_kept: bool) -> Result<(), StoreError> {
        let Some(Attempt { savepoints, events, backlog }) = self.recordings.attempts.pop() else { return Ok(()) };
        let mut result = Ok(());
        for at in savepoints.iter().filter(|_| !is_kept) {
            result = result.and(self.roll_back_to(at.shard, at.entries, at.redo));
        }
        if !is_kept {
            self.remove_events_since(events);
        }
        self.recordings.backlog = backlog;
        savepoints.iter().filter(|at| at.was_unlogged).for_each(|at| self.close_attempted(at.shard));
        result
    }

    fn close_attempted(&mut self, shard: ShardId) {
        if self.has_backlog() {
            let redo = std::mem::take(&mut self.recording_mut(shard).expect("it is open").redo);
            let mut changes = Changes::new(&redo);
            while let (bytes, Some(Ok(change))) = (changes.rest(), changes.next()) {
                let (change, cause) = match change {
                    JournalChange::Remove { .. } => (change, RemovalCause::of(bytes)),
                    JournalChange::Patch { key, at, meta, .. } if at != OF_COLLECTION => {
                        (JournalChange::Meta { key, meta }, RemovalCause::Deleted)
                    }
                    _ => (change, RemovalCause::Deleted),
                };
                self.note_in_backlog(shard, change, cause);
            }
        }
        // They stay in their order, behind those of other shards.
        let events = self.events.take();
        self.seal_changes(shard, 0);
        self.commit(shard, 0);
        self.events = events;
        self.recording_mut(shard).expect("it is open").role = ShardRole::Unlogged;
        self.recordings.logged -= 1;
        self.recordings.changed.retain(|changed| *changed != shard);
    }
}

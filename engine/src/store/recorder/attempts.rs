//! Attempts: changes that are kept or taken back together, such as those of a script. They may be nested.
//!
//! An attempt uses the undo of [recording](super). A shard without a replicated log is open for that time,
//! and the change feed gets its changes only when they are kept.
//!
//! Contract: an attempt ends before the core does anything else, and nothing is evicted or cleared meanwhile.

use crate::hash::ShardId;
use crate::journal::{Changes, JournalChange};
use crate::store::backlog::SoloBacklog;
use crate::store::{ChangeRecorder, RemovalCause, ShardRole, StoredEntries};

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
pub(in crate::store) struct Attempt {
    savepoints: Vec<Savepoint>,

    /// The outermost one has the store's.
    backlog: Option<Box<SoloBacklog>>,
}

impl Attempt {
    /// For each shard that it has touched: the number of changes before it, and the bytes of the untaken ones.
    pub(in crate::store) fn savepoints(&self) -> impl Iterator<Item = (ShardId, usize, usize)> {
        self.savepoints.iter().map(|at| (at.shard, at.entries, at.redo))
    }
}

impl ChangeRecorder {
    pub(in crate::store) fn begin_attempt(&mut self) {
        self.shards.resize_with(self.owned.len(), Default::default);
        self.attempts.push(Attempt { savepoints: Vec::new(), backlog: self.backlog.take() });
    }

    /// Whether an attempt is under way.
    pub fn is_attempting(&self) -> bool {
        !self.attempts.is_empty()
    }

    /// Lets all attempts cover this shard.
    pub(in crate::store) fn attempt_on(&mut self, shard: ShardId) {
        let undo = self.undo_bytes(shard);
        for attempt in self.attempts.iter_mut().filter(|it| it.savepoints.iter().all(|known| known.shard != shard)) {
            let recording = &mut self.shards[usize::from(shard.0 - self.owned.start)];
            let was_unlogged = recording.role == ShardRole::Unlogged;
            if was_unlogged {
                (recording.role, self.logged) = (ShardRole::Open, self.logged + 1);
            }
            let (entries, redo) = (recording.entries.len(), recording.redo.len());
            attempt.savepoints.push(Savepoint { shard, entries, redo, undo, was_unlogged });
        }
    }

    /// Bytes of the changes and inverses that the attempts hold.
    pub fn attempted_bytes(&self) -> usize {
        let savepoints = self.attempts.iter().take(1).flat_map(|outermost| &outermost.savepoints);
        savepoints.map(|at| self.undo_bytes(at.shard) - at.undo + self.untaken_changes(at.shard).len() - at.redo).sum()
    }

    /// Takes the innermost attempt out, for [`ChangeRecorder::close_attempt`].
    pub(in crate::store) fn take_attempt(&mut self) -> Option<Attempt> {
        self.attempts.pop()
    }

    /// Ends an attempt. In shards without a log, the changes that were not taken back are final now.
    pub(in crate::store) fn close_attempt(
        &mut self,
        entries: &mut StoredEntries,
        Attempt { savepoints, backlog }: Attempt,
    ) {
        self.backlog = backlog;
        savepoints.iter().filter(|at| at.was_unlogged).for_each(|at| self.close_attempted(entries, at.shard));
    }

    fn close_attempted(&mut self, entries: &mut StoredEntries, shard: ShardId) {
        if self.has_backlog() {
            let redo = std::mem::take(&mut self.recording_mut(shard).expect("it is open").redo);
            let mut changes = Changes::new(&redo);
            while let (bytes, Some(Ok(change))) = (changes.rest(), changes.next()) {
                let is_removal = matches!(change, JournalChange::Remove { .. });
                let cause = if is_removal { RemovalCause::of(bytes) } else { RemovalCause::Deleted };
                self.note_in_backlog(shard, change, cause);
            }
        }
        self.seal(shard, 0);
        self.commit(entries, shard, 0);
        self.recording_mut(shard).expect("it is open").role = ShardRole::Unlogged;
        self.logged -= 1;
        self.changed.retain(|changed| *changed != shard);
    }
}

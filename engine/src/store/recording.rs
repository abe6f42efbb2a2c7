//! What the replicated log and attempts ask of a store, where that concerns more than its [`ChangeRecorder`]: roles,
//! commits and rollbacks also change the events, eviction and the entries. Events are taken here, too.
//!
//! Not here: how changes and their inverses are kept (`recorder/`), and applying them (`replay.rs`).

#[cfg(doc)]
use super::ChangeRecorder;
use super::{ShardRole, Store, StoreError, TakenEvents};
use crate::Millis;
use crate::collection::CollectionChange;
use crate::digest::Digest;
use crate::events::KeyEvent;
use crate::hash::{KeyHash, ShardId};
use crate::record::prefetch_to_write;

impl Store {
    /// Sets the part that this store plays for a shard. It takes the place of [`Store::set_shared`]. A log ends the
    /// backlog.
    pub fn set_role(&mut self, shard: ShardId, role: ShardRole) {
        // A primary also closes its shard for a moment, as for FLUSHALL. One that steps down rolls it back.
        if (self.recorder.role(shard) == ShardRole::Unlogged) != (role == ShardRole::Unlogged) {
            self.revoke_permits_in(shard, &|_| true);
        }
        self.recorder.set_role(shard, role);
        self.budget.leave_alone(&mut self.entries, shard, role == ShardRole::Closed);
    }

    /// Begins to load what each change of a shard updates.
    #[inline]
    pub fn prefetch_shard(&self, shard: ShardId) {
        prefetch_to_write(std::ptr::from_ref(&self.entries.books(shard).digest).cast(), size_of::<Digest>());
        self.recorder.prefetch_shard(shard);
    }

    /// Begins to load the part of its shard's digest that a change of this key updates.
    #[inline]
    pub fn prefetch_digest(&self, hash: KeyHash) {
        if self.entries.owns(hash) {
            let digest = &self.entries.books(self.entries.shard_of(hash)).digest;
            prefetch_to_write(std::ptr::from_ref(digest.leaf_of(hash, self.config.keyspace.shards.bits())).cast(), 1);
        }
    }

    /// Says that [`ChangeRecorder::untaken_changes`] are now in the record with this index.
    #[inline]
    pub fn seal_changes(&mut self, shard: ShardId, index: u64) {
        self.observers.on_seal(shard, index);
        self.recorder.seal(shard, index);
    }

    /// Drops the undo of the records up to this index.
    #[inline]
    pub fn commit(&mut self, shard: ShardId, index: u64) {
        self.observers.on_commit(shard, index);
        self.recorder.commit(&mut self.entries, shard, index);
    }

    /// Takes back the changes of all records after this index, and those that are in no record.
    ///
    /// # Errors
    /// [`StoreError::Backend`], [`StoreError::Misfit`]: the shard is in no state that it ever had.
    pub fn roll_back(&mut self, shard: ShardId, index: u64) -> Result<(), StoreError> {
        self.observers.on_roll_back(shard, index);
        self.entries.note_setback(shard);
        self.roll_back_to(shard, self.recorder.changes_up_to(shard, index), 0)
    }

    /// Takes back all but so many changes of a shard. So many bytes of its untaken changes stay.
    fn roll_back_to(&mut self, shard: ShardId, changes: usize, redo: usize) -> Result<(), StoreError> {
        let Some(recording) = self.recorder.suspend(shard) else { return Ok(()) };
        let events = self.observers.suspend_events();
        let mut result = Ok(());
        for (entry, inverse) in recording.inverses_after(changes) {
            // A key that returns has lost the mark of its last read.
            self.reads.first.note(entry.hash, 0, self.entries.last_hlc().millis());
            match self.recorder.take_frozen(entry).zip(CollectionChange::of(&inverse)) {
                Some((frozen, inverse)) => self.undo_from(frozen, entry.hash, inverse),
                None => result = result.and(self.undo(shard, entry, inverse)),
            }
        }
        self.mark_reads();
        self.recorder.resume(shard, recording, changes, redo);
        self.observers.resume_events(events);
        result
    }

    /// Begins an attempt. Call [`Store::attempt_on`] before each use of a key.
    pub fn begin_attempt(&mut self, now: Millis) {
        self.settle(now);
        self.recorder.begin_attempt();
        self.observers.begin_attempt();
        self.absent.iter_mut().for_each(|absent| absent.begin_attempt());
    }

    /// Lets all attempts cover this key.
    pub fn attempt_on(&mut self, hash: KeyHash) {
        self.recorder.attempt_on(self.entries.shard_of(hash));
    }

    /// Ends the innermost attempt.
    ///
    /// # Errors
    /// [`StoreError::Backend`], [`StoreError::Misfit`]: not all could be taken back.
    pub fn end_attempt(&mut self, is_kept: bool) -> Result<(), StoreError> {
        let Some(attempt) = self.recorder.take_attempt() else { return Ok(()) };
        let mut result = Ok(());
        for (shard, changes, redo) in attempt.savepoints().filter(|_| !is_kept) {
            result = result.and(self.roll_back_to(shard, changes, redo));
        }
        self.observers.end_attempt(is_kept);
        self.absent.iter_mut().for_each(|absent| absent.end_attempt(is_kept));
        self.recorder.close_attempt(&mut self.entries, attempt);
        result
    }

    /// Sets whether the next commands are one step: nothing is evicted between them, and a crash leaves all or none.
    pub fn hold_together(&mut self, is_held: bool) {
        self.budget.hold_eviction(is_held);
        if !is_held {
            self.budget.end_overdraft();
            self.collections.stored = None;
        }
        self.keep_unsplit(is_held);
    }

    /// Begins or ends changes of which a crash leaves all or none. Calls nest.
    #[inline]
    pub fn keep_unsplit(&mut self, is_unsplit: bool) {
        self.entries.journal().into_iter().for_each(|journal| journal.keep_unsplit(is_unsplit));
    }
}

/// An event is final when its change is, so these ask the recorder.
impl Store {
    /// Notes events from now on, while they take less than `most_bytes`. `None` ends that.
    pub fn note_events(&mut self, most_bytes: Option<usize>) {
        self.observers.note_events(&mut self.recorder, most_bytes.filter(|_| !self.is_leaderless));
    }

    /// Adds an event about one of this store's keys, which a scratch store may have noted.
    pub fn add_event(&mut self, event: KeyEvent) {
        self.observers.add_event(&self.recorder, event);
    }

    /// Whether [`Store::take_events`] would find anything.
    #[inline]
    pub fn has_events(&self) -> bool {
        self.observers.has_events(&self.recorder)
    }

    /// Takes the events whose changes stay.
    pub fn take_events(&mut self) -> TakenEvents {
        self.observers.take_events(&self.recorder)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;
    use crate::store::ShardRole;

    /// A primary that hands such a shard over has lost nothing, and must disconnect no subscriber.
    #[test]
    fn a_record_without_events_leaves_none_uncommitted() {
        let mut console = Console::new();
        let shard = console.store.keyspace().shard(console.store.locate(b"k"));
        console.store.set_role(shard, ShardRole::Open);
        console.store.note_events(Some(1 << 20));
        console.run("set k v");
        let mut store = console.store;
        store.seal_changes(shard, 1);
        assert!(store.observers().has_uncommitted_events(shard));
        store.commit(shard, 1);
        store.seal_changes(shard, 2);
        assert!(!store.observers().has_uncommitted_events(shard));
    }
}

//! The memory of results while they are computed and sent: of `SUNION`, `ZUNIONSTORE`, `SORT` and the like.
//!
//! All results of a node together may take what the data leaves of the memory limit, and an eighth of that limit more.
//! A computation that passes this is refused, and has changed nothing. Nothing is evicted or refused for a result.
//!
//! A transaction or a script may store one result after the other under one key. Its undo and its log keep them all
//! until its end, so they stay counted here.
//!
//! Not here: whether a finished result may be stored (`store/limit.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Growth;
use crate::hash::KeyHash;
use crate::store::pool::ResultLimit;
use crate::store::{Store, StoreError};

/// A result is counted in such steps, so a short one writes no shared memory.
const STEP_BYTES: usize = 128 << 10;
/// The most that an edit copies of a frozen collection.
const COPIED_BY_EDIT: usize = 8 << 10;

/// The memory of one result. It is given back when dropped, on any thread.
#[derive(Debug, Default)]
pub(crate) struct ResultRoom {
    limit: Option<Arc<ResultLimit>>,
    bytes: usize,
}

impl ResultRoom {
    /// Call it whenever the result has grown, with all of its bytes.
    ///
    /// # Errors
    /// The computation must end.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), StoreError> {
        if bytes < self.bytes + STEP_BYTES { Ok(()) } else { self.grow_to(bytes) }
    }

    #[cold]
    fn grow_to(&mut self, bytes: usize) -> Result<(), StoreError> {
        if self.limit.as_ref().is_some_and(|limit| !limit.grant(bytes - self.bytes)) {
            return Err(StoreError::NoRoomForResult);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for ResultRoom {
    fn drop(&mut self) {
        if let Some(limit) = self.limit.as_ref().filter(|_| self.bytes > 0) {
            limit.give_back(self.bytes);
        }
    }
}

/// The results that one transaction or script has stored.
#[derive(Debug)]
pub(in crate::store) struct StoredResults {
    bytes: usize,
    /// The use of memory before the first.
    used_before: usize,
    /// For what they have replaced.
    room: ResultRoom,
    /// Their keys, and the bytes of those that were not the first under their key.
    keys: BTreeSet<KeyHash>,
    rewritten: usize,
}

impl Store {
    /// Checks that a transaction or a script, if one runs, may store a further result of so many bytes.
    pub(super) fn admit_result(&mut self, hash: KeyHash, bytes: usize) -> Result<(), StoreError> {
        if bytes == 0 || !self.budget.is_eviction_held() || self.budget.is_unlimited() {
            return Ok(());
        }
        let (used, has_undo) = (self.memory_bytes(), self.recorder.is_open(self.entries.shard_of(hash)));
        let is_logged = has_undo || self.entries.journal().is_some_and(|journal| journal.is_on());
        if self.collections.stored.is_some() {
            // The background task does not run in between.
            self.entries.free_dropped_trees();
        }
        let room = self.result_room();
        let first = || StoredResults { bytes: 0, used_before: used, room, keys: BTreeSet::new(), rewritten: 0 };
        let stored = self.collections.stored.get_or_insert_with(first);
        let replaced = stored.bytes.saturating_sub(used.saturating_sub(stored.used_before));
        stored.room.hold(replaced * (usize::from(has_undo) + usize::from(is_logged)))?;
        stored.bytes += bytes;
        stored.rewritten += if stored.keys.insert(hash) { 0 } else { bytes };
        Ok(())
    }

    /// The bytes of the results that the running transaction has stored in the place of its own earlier ones.
    pub fn rewritten_bytes(&self) -> usize {
        self.collections.stored.as_ref().map_or(0, |stored| stored.rewritten)
    }

    /// Counts those results no longer. Returns whether there were any.
    pub fn forget_stored_results(&mut self) -> bool {
        self.collections.stored.take().is_some()
    }

    /// The room for a result that begins empty.
    pub(crate) fn result_room(&mut self) -> ResultRoom {
        ResultRoom { limit: self.budget.result_limit(&self.entries), bytes: 0 }
    }

    /// Makes this scratch store work for another: under its rules of `together`, and within its limits on values and
    /// results.
    pub fn work_for(&mut self, owner: &mut Store) {
        self.set_together(owner.together().clone());
        self.budget.refuse_as(&owner.budget);
        self.budget.borrow_result_limit(owner.budget.result_limit(&owner.entries));
    }

    /// The room for so many edits of a [draft](Store::draft_of), which copies what it changes. Without one, edit the
    /// collection in place: a removal is never refused for its memory.
    pub(crate) fn room_for_edits(&mut self, key: &[u8], edits: usize) -> Option<ResultRoom> {
        let (hash, mut room) = (self.locate(key), self.result_room());
        // The first has its room already. The second needs the copy for an undo.
        if self.is_prepared_for(hash)
            || self.recorder.is_open(self.entries.shard_of(hash))
            || self.entries.is_cold(hash, key)
        {
            return Some(room);
        }
        let whole = self.entries.raw_collection(hash, key).map_or(0, |(view, _)| view.memory_bytes());
        room.hold(whole.min(edits.saturating_mul(COPIED_BY_EDIT))).ok().map(|()| room)
    }

    /// The same for edits that may add elements.
    pub(crate) fn room_for_items(&mut self, key: &[u8], edits: usize, growth: Growth) -> Option<ResultRoom> {
        let mut room = self.room_for_edits(key, edits)?;
        // The arguments, the elements, and their edits.
        room.hold(room.bytes + 3 * growth.bytes).ok().map(|()| room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreConfig;
    use crate::store::testing::store;

    const MIB: usize = 1 << 20;

    #[test]
    fn the_results_of_all_cores_share_what_is_free_and_an_eighth_more() {
        let pool = Arc::default();
        let [mut one, mut other] = [(); 2].map(|()| {
            let mut store = store(StoreConfig { max_memory: 8 * MIB as u64, ..StoreConfig::default() });
            store.join_pool(&pool, 2);
            store
        });
        one.set(one.locate(b"k"), b"k", &vec![0; 6 * MIB], 0, 1).unwrap();
        let (mut first, mut second) = (one.result_room(), other.result_room());
        assert!(first.hold(13 * MIB).is_err() && first.hold(8 * MIB).is_ok());
        assert!(second.hold(5 * MIB).is_err() && second.hold(3 * MIB).is_ok());
        drop(first);
        assert!(second.hold(11 * MIB).is_ok());
    }
}

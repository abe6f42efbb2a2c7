//! Reads and writes the [ledger](crate::ledger) of a shard, and lets the changes of a committed transaction in.
//!
//! Not here: how it stays out of counts (`entries/books.rs`), walks (`walk.rs`) and samples (`budget/victims.rs`).

use super::{Growth, Store};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionKind, CollectionView};
use crate::hash::{KeyHash, ShardId};
use crate::ledger::{self, SHARD_LOCK, key_lock};

impl Store {
    /// The ledger of a shard, if a transaction is open there.
    pub fn ledger(&mut self, shard: ShardId) -> Option<CollectionView<'_>> {
        let key = self.entries.has_ledger(shard).then(|| ledger::key_of(shard))?;
        Some(self.entries.raw_collection(self.locate(&key), &key)?.0)
    }

    /// Edits it. No lack of room refuses that. Returns false if this store holds no collections.
    pub fn edit_ledger(&mut self, shard: ShardId, now: Millis, edit: impl FnOnce(&mut CollectionDraft)) -> bool {
        let (key, writes) = (ledger::key_of(shard), self.writes);
        let is_edited = self.without_limits(|store| {
            let writer = store.write_collection(&key, CollectionKind::Hash, Growth::NONE, now);
            writer.map(|mut writer| edit(&mut writer)).is_ok()
        });
        self.writes = writes;
        is_edited
    }

    /// The value of the field that locks a key of this store, if there is one.
    #[inline]
    pub fn lock_of(&mut self, hash: KeyHash) -> Option<&[u8]> {
        let ledger = self.ledger(self.entries.shard_of(hash))?;
        ledger.get(&key_lock(hash)).or_else(|| ledger.get(SHARD_LOCK)).map(|lock| lock.value)
    }

    /// Whether requests for a key must wait: for a lock in the ledger, or for a flush of its database.
    pub fn is_barred(&mut self, hash: KeyHash, key: &[u8]) -> bool {
        self.lock_of(hash).is_some() || self.is_being_flushed(self.entries.shard_of(hash), key)
    }

    /// Runs writes that other shards rely on: none is refused for lack of memory or disk, and nothing is evicted.
    pub fn without_limits<T>(&mut self, writes: impl FnOnce(&mut Store) -> T) -> T {
        let before = self.budget.lift_limits();
        let result = writes(self);
        self.budget.restore_limits(before);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::Element;
    use crate::database::Database;
    use crate::evict::EvictionPolicy;
    use crate::store::testing::plain;

    fn lock(store: &mut Store, key: &[u8]) -> ShardId {
        let hash = store.locate(key);
        let shard = store.keyspace().shard(hash);
        assert!(store.edit_ledger(shard, 1, |ledger| _ = ledger.put(Element::pair(&key_lock(hash), b"holder"))));
        shard
    }

    fn unlock(store: &mut Store, key: &[u8]) {
        let hash = store.locate(key);
        store.edit_ledger(store.keyspace().shard(hash), 1, |ledger| _ = ledger.remove(&key_lock(hash)));
    }

    #[test]
    fn no_count_walk_or_event_shows_a_ledger_and_no_flush_of_a_database_removes_it() {
        let mut store = plain();
        store.note_events(Some(1 << 20));
        let shard = lock(&mut store, b"key");
        let mut seen = 0;
        store.scan(KeyHash::MIN, usize::MAX, 1, &mut |_| seen += 1);
        store.list_keys(shard, KeyHash::MIN, usize::MAX, 1, &mut |_, _, _| seen += 1);
        store.random(7, 1, &mut |_| seen += 1);
        assert_eq!((seen, store.len(), store.count(Database::FIRST).keys), (0, 0, 0));
        assert!(store.take_events().events.is_empty());
        store.delete_in(shard, &|_| true, KeyHash::MIN, (usize::MAX, usize::MAX), 1).unwrap();
        assert_eq!(store.lock_of(store.locate(b"key")), Some(&b"holder"[..]));
        store.invariants();
        unlock(&mut store, b"key");
        assert!(store.ledger(shard).is_none() && store.entries().digest(shard).count == 0);
    }

    #[test]
    fn a_locked_key_neither_expires_nor_is_evicted_until_it_is_free() {
        let mut store = plain();
        for (key, expires_at) in [(&b"expires"[..], 5), (b"stays", 0)] {
            store.set(store.locate(key), key, &[0; 1000], expires_at, 1).unwrap();
            lock(&mut store, key);
        }
        store.set_eviction(EvictionPolicy::AllkeysLru);
        store.set_max_memory(1);
        let tidy = |store: &mut Store| {
            for _ in 0..100 {
                store.sweep(9, usize::MAX);
                store.set_max_memory(1);
                store.evict(9, 64);
            }
            store.invariants();
            store.len()
        };
        assert_eq!(tidy(&mut store), 2);
        [&b"expires"[..], b"stays"].into_iter().for_each(|key| unlock(&mut store, key));
        assert_eq!(tidy(&mut store), 0);
    }

    #[test]
    fn a_full_store_takes_what_is_written_without_limits_and_then_refuses_again() {
        let mut store = plain();
        store.set_max_memory(1);
        store.budget_mut().set_disk_full(true);
        let set = |store: &mut Store, key: &[u8]| store.set(store.locate(key), key, b"value", 0, 1).is_ok();
        assert!(store.without_limits(|store| set(store, b"committed")));
        assert!(!set(&mut store, b"other"));
    }
}

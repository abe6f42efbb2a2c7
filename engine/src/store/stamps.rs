//! Stamps: lets other threads keep what they have read, until it changes ([`crate::changes`]).
//!
//! Whenever the store changes an entry or removes it, it tells its [`KeyObservers`]: writes, new
//! expiries, deletes, expiry, eviction, merges, and dropped shards. A value that moves between memory and disk does not
//! change. The end of an entry's time is no event here: its reader knows it.

#[cfg(doc)]
use super::KeyObservers;
use super::Store;
use crate::Millis;
use crate::changes::{ChangeStamp, ChangeTable};
use crate::hash::KeyHash;

/// How long what is read of a key stays true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyStamp {
    /// While the key's counter has this value,
    pub change: ChangeStamp,
    /// and before this time; 0 = for ever.
    pub expires_at: Millis,
}

impl Store {
    /// Counts changes in `table` from now on, if the backend allows that; `None` ends it and outdates all stamps.
    /// Returns whether changes are counted.
    pub fn track_changes(&mut self, table: Option<&ChangeTable>) -> bool {
        self.observers.track_changes(table.filter(|_| self.entries.allows_read_cache()))
    }

    /// A stamp for whatever is read of a key from now on, also that it is absent; `None` if changes are not counted.
    #[inline]
    pub fn stamp(&mut self, hash: KeyHash, key: &[u8]) -> Option<KeyStamp> {
        let change = self.observers.stamp(hash)?;
        let shard = self.entries.shard_of(hash);
        let entry = (self.entries.books(shard).expiring > 0).then(|| self.entries.facts(hash, key)).flatten();
        let expires_at = entry.filter(|entry| !entry.meta.tombstone).map_or(0, |entry| entry.meta.expires_at);
        Some(KeyStamp { change, expires_at })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Database;
    use crate::evict::EvictionPolicy;
    use crate::hash::ShardId;
    use crate::hlc::Version;
    use crate::record::Entry;
    use crate::store::testing::*;

    const KEY: &[u8] = b"key";
    const NOW: Millis = 1000;

    /// A store with `KEY`, its table, and a stamp of the key.
    fn stamped(mut store: Store, expires_at: Millis) -> (Store, ChangeTable, KeyHash, KeyStamp) {
        let (table, hash) = (ChangeTable::new(1 << 16), store.locate(KEY));
        assert!(store.track_changes(Some(&table)));
        store.set(hash, KEY, b"old", expires_at, NOW).unwrap();
        let stamp = store.stamp(hash, KEY).unwrap();
        (store, table, hash, stamp)
    }

    #[test]
    fn every_way_to_change_a_key_outdates_its_stamp() {
        type Change = fn(&mut Store, KeyHash, ShardId);
        let changes: [(&str, Millis, Change); 16] = [
            ("overwrite in place", 0, |store, hash, _| _ = store.set(hash, KEY, b"new", 0, NOW).unwrap()),
            ("write anew", 0, |store, hash, _| _ = store.set(hash, KEY, &[7; 500], 0, NOW).unwrap()),
            ("new expiry", 0, |store, hash, _| _ = store.set_expiry(hash, KEY, 5000, NOW).unwrap()),
            ("edit", 0, |store, hash, _| _ = store.edit(hash, KEY, 0..1, NOW, &mut |part| part.fill(7)).unwrap()),
            ("delete", 0, |store, hash, _| _ = store.delete(hash, KEY, NOW).unwrap()),
            ("rename from", 0, |store, hash, _| _ = store.rename((hash, KEY), (store.locate(b"b"), b"b"), NOW)),
            ("rename to", 0, |store, hash, _| {
                store.put("b", "new", 0, NOW);
                store.rename((store.locate(b"b"), b"b"), (hash, KEY), NOW).unwrap();
            }),
            ("sweep", 2000, |store, _, _| while store.sweep(3000, 100).more {}),
            ("merge", 0, |store, _, _| {
                let version = store.entries_mut().mint(NOW);
                store.merge(Entry { key: KEY, value: b"new", version, expires_at: 0, tombstone: false }, NOW).unwrap();
            }),
            ("clear", 0, |store, _, _| store.clear(NOW).unwrap()),
            ("clear a database", 0, |store, _, _| {
                store.empty_database(Database::FIRST, store.entries().last_hlc(), KeyHash::MIN, 1000, NOW).unwrap();
            }),
            ("drop the shard", 0, |store, _, shard| _ = store.drop_shard(shard, 0).unwrap()),
            ("shed", 0, |store, _, shard| {
                store.entries_mut().shed_below(shard, Version::MAX);
                while store.shed(shard, 100).unwrap().more {}
            }),
            ("replay", 0, |store, _, shard| {
                let (mut changes, mut meta) = (Vec::new(), store.describe(store.locate(KEY), KEY, NOW).unwrap().meta);
                meta.version = store.entries_mut().mint(NOW);
                crate::journal::JournalChange::Put { key: KEY, value: b"new", meta }.write(&mut changes);
                store.replay(shard, &changes, None).unwrap();
            }),
            ("stop counting", 0, |store, _, _| assert!(!store.track_changes(None))),
            ("replace the store", 0, |store, _, _| *store = plain()),
        ];
        for (name, expires_at, change) in changes {
            for store in [plain(), replicated(3)] {
                let (mut store, table, hash, stamp) = stamped(store, expires_at);
                assert_eq!((table.current(hash), stamp.expires_at), (stamp.change, expires_at), "{name}");
                let shard = store.entries.shard_of(hash);
                change(&mut store, hash, shard);
                assert_ne!(table.current(hash), stamp.change, "{name}");
            }
        }
    }

    #[test]
    fn eviction_outdates_a_stamp_and_begins_rounds() {
        let (mut store, table, hash, stamp) = stamped(plain(), 0);
        store.set_max_memory(1 << 20);
        store.set_eviction(EvictionPolicy::AllkeysRandom);
        // Other keys must not touch the counter of this one.
        let keyspace = store.keyspace();
        let others = (0..1_000_000).map(|number| format!("other:{number}"));
        for other in others.filter(|other| keyspace.locate(other.as_bytes()).0 as u16 != hash.0 as u16) {
            store.put(&other, &"v".repeat(500), 0, NOW);
            while store.evict(NOW, 100) {}
            let is_there = store.exists(hash, KEY, NOW);
            assert_eq!(table.current(hash) == stamp.change, is_there);
            if !is_there && table.eviction_round() > 0 {
                return;
            }
        }
        panic!("the key was never evicted");
    }

    #[test]
    fn reads_and_writes_of_other_keys_leave_most_stamps_current() {
        let (mut store, table, ..) = stamped(plain(), 0);
        let keys: Vec<String> = (0..1000).map(|number| format!("absent:{number}")).collect();
        let hashes: Vec<KeyHash> = keys.iter().map(|key| store.locate(key.as_bytes())).collect();
        let stamps: Vec<_> = keys.iter().zip(&hashes).map(|(key, hash)| store.stamp(*hash, key.as_bytes())).collect();
        for (number, key) in keys.iter().enumerate() {
            store.put(&format!("other:{number}"), "value", 0, NOW);
            assert_eq!(store.read(key, NOW), None);
        }
        let current = hashes.iter().zip(stamps).filter(|(hash, stamp)| table.current(**hash) == stamp.unwrap().change);
        assert!(current.count() > 950);
    }
}

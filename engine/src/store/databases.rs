//! Databases in a store: the number of keys of each, and walks through the keys of one.
//!
//! Keys are counted by shard, with the other books. So DBSIZE walks nothing, and a walk skips the shards that have
//! no key of its database. The first database has all keys that the others do not have.
//!
//! Not here: how a key contains its database ([`crate::database`]).

use super::entries::{is_live, is_shown};
use super::{KeyCount, Store, StoreError};
use crate::Millis;
use crate::database::Database;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::ledger::is_hidden;
use crate::record::Entry;
use crate::together::TogetherRules;

/// Keys of a database among which [`Store::random_of`] chooses.
const RANDOM_WINDOW: u64 = 64;
/// Entries looked at in one step for a random key.
const STEP: usize = 1024;

impl Store {
    /// The rules for commands that make inner keys from patterns.
    pub fn together(&self) -> &TogetherRules {
        &self.together
    }

    /// Sets them to those of the node.
    pub fn set_together(&mut self, rules: TogetherRules) {
        self.together = rules;
    }

    /// How many keys a database has here.
    pub fn count(&self, database: Database) -> KeyCount {
        self.all_counts().get(database.index()).copied().unwrap_or_default()
    }

    /// How many keys a shard has in one database, or in all.
    pub fn count_in(&self, shard: ShardId, database: Option<Database>) -> u64 {
        let held =
            database.map_or(self.entries.books(shard).live, |database| self.entries.books(shard).count(database).keys);
        let is_counted = |key: &[u8]| {
            self.keyspace().shard(self.locate(key)) == shard && database.is_none_or(|it| it == Database::of(key).0)
        };
        held - u64::from(self.reads.doomed.as_ref().is_some_and(|(_, key)| is_counted(key)))
    }

    /// How many keys each of the databases 0 to 15 has here.
    pub fn counts(&self) -> [KeyCount; Database::COUNT] {
        let all = self.all_counts();
        std::array::from_fn(|at| all.get(at).copied().unwrap_or_default())
    }

    /// How many keys each database has in some shards. Those behind the end of the result have none.
    pub fn counts_in(&self, is_counted: impl Fn(ShardId) -> bool) -> Vec<KeyCount> {
        self.entries.keys_by_database(|at| is_counted(ShardId(self.owned().start + at as u16)))
    }

    /// The same for all shards.
    pub fn all_counts(&self) -> Vec<KeyCount> {
        let mut counts = self.entries.keys_by_database(|_| true);
        if let Some((_, key)) = &self.reads.doomed {
            // It has expired, and the next operation removes it.
            let count = &mut counts[Database::of(key).0.index()];
            count.keys -= 1;
            count.expiring -= 1;
        }
        counts
    }

    /// Deletes the entries of one database that are not newer than `until`: a slice of about `budget` entries from
    /// `from` on. Returns the position to continue from, or `None` at the end.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn empty_database(
        &mut self,
        database: Database,
        until: Hlc,
        from: KeyHash,
        budget: usize,
        now: Millis,
    ) -> Result<Option<KeyHash>, StoreError> {
        self.reads.doomed = None;
        let mut found: Vec<(KeyHash, Vec<u8>, bool)> = Vec::new();
        let mut looked = 0;
        let mut from = from;
        let mut shard = ShardId(self.config.keyspace.shard(from).0.max(self.config.owned.start));
        while shard.0 < self.config.owned.end {
            self.revoke_permits_in(shard, &|key| Database::of(key).0 == database);
            let mut next = None;
            if self.entries.books(shard).count(database).keys > 0 {
                next = self.entries.list(shard, from, budget - looked, &mut |hash, entry| {
                    looked += 1;
                    let is_meant = Database::of(entry.key).0 == database && !is_hidden(entry.key);
                    if !entry.tombstone && entry.version.hlc <= until && is_meant {
                        found.push((hash, entry.key.to_vec(), is_live(&entry, now)));
                    }
                });
            }
            for (hash, key, live) in found.drain(..) {
                // No key expires under a lock, which is then that of the flush.
                if live || self.pins.holder_of(hash, &key).is_some() {
                    self.bury(shard, hash, &key, now)?;
                } else {
                    self.expire(shard, hash, &key, now)?;
                }
            }
            if next.is_none() {
                shard.0 += 1;
                next = (shard.0 < self.config.owned.end).then(|| self.config.keyspace.first_hash(shard));
            }
            match next {
                Some(next) if looked < budget => from = next,
                next => return Ok(next),
            }
        }
        Ok(None)
    }

    /// Deletes the chosen inner keys of one shard: a slice from `from` on. It looks at about `entries` entries,
    /// and ends when it has deleted `bytes` of keys and values, which a primary keeps until the commit. Returns the
    /// number of live keys among them, and the position to continue from, or `None` at the end of the shard.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn delete_in(
        &mut self,
        shard: ShardId,
        is_chosen: &dyn Fn(&[u8]) -> bool,
        from: KeyHash,
        slice: (usize, usize),
        now: Millis,
    ) -> Result<(u64, Option<KeyHash>), StoreError> {
        self.delete_entries(shard, &|entry| is_chosen(entry.key), from, slice, now)
    }

    /// The same for chosen entries.
    pub(super) fn delete_entries(
        &mut self,
        shard: ShardId,
        is_chosen: &dyn Fn(&Entry<'_>) -> bool,
        from: KeyHash,
        (entries, bytes): (usize, usize),
        now: Millis,
    ) -> Result<(u64, Option<KeyHash>), StoreError> {
        self.reads.doomed = None;
        let mut found: Vec<(KeyHash, Vec<u8>, usize, bool)> = Vec::new();
        let next = self.entries.list(shard, from, entries, &mut |hash, entry| {
            if !entry.tombstone && !is_hidden(entry.key) && is_chosen(&entry) {
                found.push((hash, entry.key.to_vec(), entry.value.len(), is_live(&entry, now)));
            }
        });
        found.sort_unstable_by_key(|(hash, ..)| *hash);
        let (mut deleted, mut keys) = (0, 0);
        for (hash, key, value_len, live) in found {
            if deleted > bytes {
                return Ok((keys, Some(hash)));
            }
            deleted += key.len() + value_len;
            keys += u64::from(live);
            if live || self.is_locked(hash, &key) {
                self.bury(shard, hash, &key, now)?;
            } else {
                self.expire(shard, hash, &key, now)?;
            }
        }
        Ok((keys, next))
    }

    /// Calls `look` with a live entry of a database, chosen by `random`: first a shard, in proportion to its keys,
    /// then one of up to 64 keys after a position in it. Looks at only one shard, unless its keys have expired.
    pub fn random_of(&mut self, database: Database, random: u64, now: Millis, look: &mut dyn FnMut(Entry<'_>)) -> bool {
        let held = self.entries.all_books().iter().map(|shard| shard.count(database).keys).sum();
        if held == self.entries.all_books().iter().map(|shard| shard.live).sum::<u64>() {
            return self.random(random, now, look);
        }
        let Some(mut rank) = random.checked_rem(held) else { return false };
        let (first, shards) = (self.config.owned.start, self.config.owned.len());
        let mut at = 0;
        while rank >= self.entries.all_books()[at].count(database).keys {
            rank -= self.entries.all_books()[at].count(database).keys;
            at += 1;
        }
        (at..shards).chain(0..at).any(|at| self.random_in(ShardId(first + at as u16), database, random, now, look))
    }

    fn random_in(
        &mut self,
        shard: ShardId,
        database: Database,
        random: u64,
        now: Millis,
        look: &mut dyn FnMut(Entry<'_>),
    ) -> bool {
        let held = self.entries.books(shard).count(database).keys;
        let Some(mut rank) = random.rotate_left(16).checked_rem(held.min(RANDOM_WINDOW)) else { return false };
        let first = self.config.keyspace.first_hash(shard);
        let mut from = Some(first);
        if held > RANDOM_WINDOW {
            from = Some(KeyHash(first.0 | random.rotate_left(32) >> self.config.keyspace.shards.bits()));
        }
        let (mut chosen, mut rounds) = (false, 0);
        while !chosen && rounds < 2 {
            from = self.entries.list(shard, from.unwrap_or(first), STEP, &mut |_, entry| {
                if !chosen && is_shown(&entry, now) && Database::of(entry.key).0 == database {
                    chosen = rank == 0;
                    if chosen {
                        look(entry);
                    } else {
                        rank -= 1;
                    }
                }
            });
            rounds += u32::from(from.is_none());
            if from.is_none() && rounds == 1 {
                // Fewer entries are left than were counted, because some have expired. The second time around take
                // the first one.
                rank = if held > RANDOM_WINDOW { rank } else { 0 };
            }
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::*;

    const THREE: Database = Database::new(3).unwrap();

    fn put(store: &mut Store, database: Database, key: &str, expires_at: Millis, now: Millis) {
        let key = database.inner(key.as_bytes());
        store.set(store.locate(&key), &key, b"v", expires_at, now).unwrap();
    }

    fn keys(store: &Store) -> [(u64, u64); 2] {
        [Database::FIRST, THREE].map(|database| (store.count(database).keys, store.count(database).expiring))
    }

    #[test]
    fn a_database_is_emptied_in_one_shard_in_slices_of_bounded_size() {
        for (slice, most) in [((10, usize::MAX), 40), ((1000, 20), 4)] {
            let mut store = plain();
            for n in 0..100 {
                put(&mut store, THREE, &format!("{{a}}{n:02}"), if n < 10 { 5 } else { 0 }, 1);
                put(&mut store, Database::FIRST, &format!("{{a}}{n:02}"), 0, 1);
                put(&mut store, THREE, &format!("{{b}}{n:02}"), 0, 1);
            }
            let (shard, mut next) = (store.entries.shard_of(store.locate(b"{a}")), Some(KeyHash::MIN));
            while let Some(from) = next {
                let before = store.len();
                next = store.delete_in(shard, &|key| Database::of(key).0 == THREE, from, slice, 9).unwrap().1;
                assert!(before - store.len() <= most, "{slice:?}");
            }
            assert_eq!(keys(&store), [(100, 0), (100, 0)]);
            assert_eq!(store.stats().expired, 10);
            store.invariants();
        }
    }

    #[test]
    fn each_database_is_counted_whatever_becomes_of_its_keys() {
        for mut store in [plain(), replicated(1)] {
            for n in 0..100 {
                put(&mut store, Database::FIRST, &format!("k{n}"), 0, 1);
                put(&mut store, THREE, &format!("k{n}"), if n < 40 { 50 } else { 0 }, 1);
            }
            put(&mut store, Database::FIRST, "\u{ff}", 0, 1);
            put(&mut store, THREE, "k99", 90, 2);
            assert_eq!(keys(&store), [(101, 0), (100, 41)]);
            let key = THREE.inner(b"k0");
            let hash = store.locate(&key);
            assert!(store.set_expiry(hash, &key, 0, 2).unwrap());
            assert_eq!(keys(&store), [(101, 0), (100, 40)]);
            let key = THREE.inner(b"k1");
            assert!(store.get(store.locate(&key), &key, 50).is_none());
            assert_eq!(keys(&store), [(101, 0), (99, 39)], "it is as good as gone");
            while store.sweep(50, 10).more {}
            assert_eq!(keys(&store), [(101, 0), (61, 1)]);
            let key = THREE.inner(b"k50");
            assert!(store.delete(store.locate(&key), &key, 51).unwrap());
            assert_eq!(keys(&store), [(101, 0), (60, 1)]);
            store.invariants();
            store.clear(60).unwrap();
            assert_eq!(keys(&store), [(0, 0), (0, 0)]);
            store.invariants();
        }
    }

    #[test]
    fn one_database_is_emptied_in_slices_of_what_was_there() {
        for mut store in [plain(), replicated(1)] {
            for n in 0..2000 {
                put(&mut store, if n % 3 == 0 { Database::FIRST } else { THREE }, &format!("k{n}"), 0, 1);
            }
            let (until, mut from, mut slices) = (store.entries().last_hlc(), Some(KeyHash::MIN), 0);
            while let Some(at) = from {
                from = store.empty_database(THREE, until, at, 100, 2).unwrap();
                put(&mut store, THREE, &format!("new{slices}"), 0, 2);
                slices += 1;
            }
            assert!((15..30).contains(&slices), "{slices}");
            assert_eq!(keys(&store), [(667, 0), (slices, 0)]);
            store.invariants();
        }
    }

    #[test]
    fn a_random_key_is_one_of_its_database() {
        let mut store = plain();
        for n in 0..5000 {
            put(&mut store, Database::FIRST, &format!("k{n}"), 0, 1);
        }
        (0..3).for_each(|n| put(&mut store, THREE, &format!("k{n}"), 0, 1));
        let mut seen = std::collections::BTreeMap::new();
        for random in 1..=600u64 {
            let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            assert!(store.random_of(THREE, random, 1, &mut |entry| *seen.entry(entry.key.to_vec()).or_insert(0) += 1));
            assert!(store.random_of(Database::FIRST, random, 1, &mut |entry| assert_eq!(entry.key[0], b'k')));
        }
        assert!(seen.len() == 3 && seen.values().all(|count| *count > 100), "{seen:?}");
        assert!(!store.random_of(Database::new(4).unwrap(), 7, 1, &mut |_| unreachable!("it is empty")));
    }
}

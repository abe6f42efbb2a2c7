//! Merging: whether an entry from another replica replaces the local one.
//!
//! The higher version wins, in any order of arrival, so replicas that received the same entries are equal. An
//! entry that is absent here must be above the shard's floor: it may have been deleted, and its tombstone purged.
//!
//! Not here: which node sends entries, and when (the crate `gridkv-cluster`).

use super::entries::{is_live, is_purged};
use super::{Store, StoreError};
use crate::Millis;
use crate::hash::KeyHash;
use crate::record::Entry;

/// What [`Store::merge`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// The entry was newer and has replaced the local one.
    Applied,
    /// The local entry is as new or newer.
    Stale,
    /// Refused: there is no local entry, and the version is not above the shard's floor. So the entry may have
    /// been deleted, and its tombstone purged.
    BelowFloor,
}

impl Store {
    /// Applies an entry from another replica if it is newer than the local one (last writer wins). Tombstones and
    /// expired entries count like any other. An entry that is absent here and not above the floor is refused.
    ///
    /// # Errors
    /// [`StoreError::Clock`] for a version from too far in the future. Else as [`Store::set`], but such entries
    /// may use the memory headroom, and tombstones are always accepted.
    pub fn merge(&mut self, entry: Entry<'_>, now: Millis) -> Result<Merged, StoreError> {
        self.apply(self.locate(entry.key), entry, now, true)
    }

    /// As [`Store::merge`], without the floor. It fills a replica that does not serve yet. Its entries are known
    /// not to be deleted: their sender serves the shard, and nobody purges tombstones meanwhile. While the shard
    /// sheds, entries up to the shed version are refused here too ([`Merged::BelowFloor`]), because they would be
    /// removed again.
    ///
    /// # Errors
    /// As [`Store::merge`].
    ///
    /// # Panics
    /// In debug builds, if `hash` is not that of the key.
    #[inline]
    pub fn fill(&mut self, hash: KeyHash, entry: Entry<'_>, now: Millis) -> Result<Merged, StoreError> {
        debug_assert_eq!(hash, self.locate(entry.key), "the caller has located the key");
        self.apply(hash, entry, now, false)
    }

    fn apply(&mut self, hash: KeyHash, entry: Entry<'_>, now: Millis, floored: bool) -> Result<Merged, StoreError> {
        self.check(entry.key, entry.value.len())?;
        self.settle(now);
        self.entries.observe(entry.version, now)?;
        let shard = self.entries.shard_of(hash);
        let raised = self.entries.tombstone_floor(shard);
        // Refuse entries at or below the version being shed: the sender would believe that they are stored.
        let condemned = self.entries.books(shard).condemned();
        let floor = if floored { raised } else { condemned };
        match self.entries.facts(hash, entry.key).map(|known| known.meta) {
            // Entries still to be shed count as absent, so the result does not depend on the progress of the
            // shedding.
            Some(known) if entry.version <= floor && known.version <= condemned => return Ok(Merged::BelowFloor),
            Some(known) if known.version >= entry.version => return Ok(Merged::Stale),
            // Tombstones that may be purged count as absent, so the result does not depend on the progress of the
            // purge.
            Some(known) if entry.version <= floor && is_purged(known, floor) => return Ok(Merged::BelowFloor),
            None if entry.version <= floor => return Ok(Merged::BelowFloor),
            _ => {}
        }
        let mut meta = entry.meta();
        meta.tombstone |= self.config.keep_tombstones && !is_live(&entry, now);
        if meta.tombstone {
            self.budget.admit_removal(entry.key)?;
            self.write(hash, entry.key, &[], meta)?;
        } else {
            self.admit_copy(hash, &entry, now)?;
            self.write(hash, entry.key, entry.value, meta)?;
        }
        self.entries.count_merged(shard, entry.version);
        Ok(Merged::Applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::{Hlc, Version};
    use crate::store::testing::*;
    use proptest::prelude::*;

    #[test]
    fn a_delete_beats_an_older_write_that_arrives_later() {
        let (mut a, mut b) = (replicated(1), replicated(2));
        a.put("k", "old", 0, 10);
        let old = {
            let h = a.locate(b"k");
            a.peek(h, b"k", 10).unwrap().version
        };
        b.merge(Entry { key: b"k", value: b"old", version: old, expires_at: 0, tombstone: false }, 10).unwrap();
        assert!(b.del("k", 20));
        let late = Entry { key: b"k", value: b"old", version: old, expires_at: 0, tombstone: false };
        assert_eq!(b.merge(late, 30), Ok(Merged::Stale));
        assert_eq!(b.read("k", 30), None);
        assert_eq!(b.stats().tombstones, 1);
        b.invariants();
    }

    #[test]
    fn a_version_from_the_far_future_is_refused_and_moves_nothing() {
        let mut store = replicated(1);
        let version = Version { hlc: Hlc::new(10_000, 0), node: 2 };
        let entry = Entry { key: b"k", value: b"v", version, expires_at: 0, tombstone: false };
        assert!(matches!(store.merge(entry, 1_000), Err(StoreError::Clock(_))));
        store.put("k", "mine", 0, 1_000);
        let hash = store.locate(b"k");
        assert_eq!(store.version(hash, b"k", 1_000).unwrap().hlc.millis(), 1_000);
    }

    proptest! {

        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 150 }))]

        /// Replicas that received the same writes are equal, whatever the order and number of deliveries, and
        /// whenever each of them noticed that an entry had expired.
        #[test]
        fn merging_converges(writes in writes(), scripts in proptest::collection::vec(deliveries(), REPLICAS)) {
            let mut replicas: Vec<Store> = (0..REPLICAS as u16).map(small).collect();
            for (store, script) in replicas.iter_mut().zip(&scripts) {
                deliver(store, &writes, script);
            }
            let late = 10 * WRITTEN;
            for store in &mut replicas {
                prop_assert_eq!(store.contents(late), expected(&writes, late));
            }
            // One replica has converted all expired entries, the others have not.
            while replicas[0].sweep(late, 5).more {}
            for at in 1..REPLICAS {
                prop_assert_eq!(replicas[0].digests(), replicas[at].digests());
            }
            replicas[0].invariants();
        }
    }
}

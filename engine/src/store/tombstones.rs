//! Tombstones: how long they stay, and what protects a deleted key after that.
//!
//! With replicas, a delete leaves a tombstone with a new version, so that an older write cannot come back. Only
//! [`Store::purge_below`] drops tombstones, when all replicas are known to agree up to a version. Which ones it
//! drops depends only on versions and expiry times, not on the state of a replica's clock or sweep.
//!
//! That version is the shard's floor, which never sinks. Below it, absence proves nothing. So [`Store::merge`]
//! refuses an entry that is absent here and not above the floor.
//!
//! A replicated log needs none of this: [`Store::remove_tombstones`] takes out those from before it.
//!
//! Not here: when all replicas agree (the crate `gridkv-cluster`).

#[cfg(doc)]
use super::StoredEntries;
use super::{Purged, RemovalCause, Store, StoreError};
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;

/// What a slice of [`Store::shed`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shed {
    /// Entries looked at.
    pub looked: usize,
    /// Entries removed.
    pub forgotten: usize,
    /// Whether there is more to look at.
    pub more: bool,
}

impl Store {
    /// Raises the floor of a shard to at least `floor`, and removes tombstones and expired entries up to it, even
    /// if the shard's floor is already higher. This is a slice of `budget` entries, plus those with the hash of
    /// the last one, from position `from` on. The first slice starts at the first hash of the shard or lower. Call
    /// it only when all replicas are equal up to `floor`, and the clocks of all nodes are far past it. Reads and
    /// writes may happen between slices; [`StoredEntries::below_floor`] counts the entries that they accept below the
    /// floor.
    ///
    /// # Errors
    /// [`StoreError::Backend`]. The slice can be repeated.
    pub fn purge_below(
        &mut self,
        shard: ShardId,
        floor: Version,
        from: KeyHash,
        budget: usize,
    ) -> Result<Purged, StoreError> {
        self.reads.doomed = None;
        let (mut purged, dead, oldest_left) = self.entries.find_purgeable(shard, floor, from, budget);
        for (hash, key) in dead {
            let Some(old) = self.take_out(shard, hash, &key)? else { continue };
            self.expired += u64::from(!old.tombstone);
            purged.forgotten += 1;
        }
        self.entries.end_purge_slice(shard, purged.next, oldest_left);
        Ok(purged)
    }

    /// Removes the entries that [`StoredEntries::shed_below`] selected: a slice of `budget` entries, plus those with
    /// the hash of the last one. Reads and writes may happen between slices.
    ///
    /// # Errors
    /// [`StoreError::Backend`]. The slice can be repeated.
    pub fn shed(&mut self, shard: ShardId, budget: usize) -> Result<Shed, StoreError> {
        let mut shed = Shed::default();
        let Some((from, floor)) = self.entries.books(shard).shedding else { return Ok(shed) };
        self.reads.doomed = None;
        let mut condemned: Vec<(KeyHash, Vec<u8>)> = Vec::new();
        let next = self.entries.list(shard, from, budget.max(1), &mut |hash, entry| {
            shed.looked += 1;
            if entry.version <= floor {
                condemned.push((hash, entry.key.to_vec()));
            }
        });
        for (hash, key) in condemned {
            shed.forgotten += usize::from(self.take_out(shard, hash, &key)?.is_some());
        }
        self.entries.shed_up_to(shard, next);
        shed.more = next.is_some();
        Ok(shed)
    }

    /// Removes tombstones whatever their age, because no merge will come any more. An open shard records that. This
    /// is a slice as in [`Store::purge_below`].
    ///
    /// # Errors
    /// [`StoreError::Backend`]. The slice can be repeated.
    pub fn remove_tombstones(&mut self, shard: ShardId, from: KeyHash, budget: usize) -> Result<Purged, StoreError> {
        let mut purged = Purged::default();
        let mut dead: Vec<(KeyHash, Vec<u8>, RemovalCause)> = Vec::new();
        purged.next = self.entries.list(shard, from, budget.max(1), &mut |hash, entry| {
            purged.looked += 1;
            if entry.tombstone {
                let cause = if entry.expires_at == 0 { RemovalCause::Deleted } else { RemovalCause::Expired };
                dead.push((hash, entry.key.to_vec(), cause));
            }
        });
        for (hash, key, cause) in dead {
            purged.forgotten += usize::from(self.remove_recorded(cause, shard, hash, &key)?);
        }
        Ok(purged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::ShardId;
    use crate::hlc::Hlc;
    use crate::record::Entry;
    use crate::store::testing::*;
    use crate::store::{Merged, StoreConfig};
    use proptest::prelude::*;

    #[test]
    fn a_purge_forgets_tombstones_in_slices_and_the_floor_refuses_what_they_covered() {
        let mut store = store(StoreConfig { keep_tombstones: true, ..StoreConfig::default() });
        for n in 0..1000 {
            store.put(&format!("{{tag}}{n}"), "v", 0, n);
            store.del(&format!("{{tag}}{n}"), n);
        }
        // Older than all others: tombstones come in any order.
        let early = Version { hlc: Hlc::new(0, 0), node: 7 };
        store
            .merge(Entry { key: b"{tag}late", value: b"", version: early, expires_at: 0, tombstone: true }, 9)
            .unwrap();
        let shard = store.keyspace().shard(store.locate(b"{tag}"));
        assert_eq!((store.entries().tombstones(shard), store.entries().oldest_tombstone(shard)), (1001, Some(early)));

        let floor = Version { hlc: Hlc::new(899, u16::MAX), node: 0 };
        let newer = Version { hlc: Hlc::new(900, 0), node: 7 };
        let (mut from, mut forgotten, mut slices) = (Some(KeyHash(0)), 0, 0);
        while let Some(at) = from {
            let purged = store.purge_below(shard, floor, at, 100).unwrap();
            assert!(purged.looked <= 100, "{purged:?}");
            (from, forgotten, slices) = (purged.next, forgotten + purged.forgotten, slices + 1);
            // A late old write is refused, wherever the purge is.
            let version = Version { hlc: Hlc::new(899, 0), node: 7 };
            let late = Entry { key: b"{tag}5", value: b"v", version, expires_at: 0, tombstone: false };
            assert_eq!(store.merge(late, 1000), Ok(Merged::BelowFloor));
            if slices == 10 {
                // Before the purge's position, and older than the tombstones that it has kept.
                let grave = Entry { key: b"{tag}new", value: b"", version: newer, expires_at: 0, tombstone: true };
                assert_eq!(store.merge(grave, 1000), Ok(Merged::Applied));
            }
            store.invariants();
        }
        assert_eq!((forgotten, slices), (901, 11));
        assert_eq!((store.entries().tombstones(shard), store.entries().tombstone_floor(shard)), (101, floor));
        assert_eq!(store.entries().oldest_tombstone(shard), Some(newer));
        store.purge_below(shard, Version { hlc: Hlc::new(1000, 0), node: 0 }, KeyHash(0), usize::MAX).unwrap();
        assert_eq!((store.stats().tombstones, store.stats().tombstone_bytes), (0, 0));
        assert_eq!(store.entries().oldest_tombstone(shard), None);
        store.invariants();
    }

    #[test]
    fn shedding_forgets_what_is_not_above_the_floor_and_keeps_the_rest() {
        let mut store = store(StoreConfig { keep_tombstones: true, ..StoreConfig::default() });
        for n in 0..3000 {
            store.put(&format!("{{tag}}{n}"), "v", if n % 3 == 0 { 1 << 40 } else { 0 }, n);
            if n % 2 == 0 {
                store.del(&format!("{{tag}}{n}"), n);
            }
        }
        let shard = store.keyspace().shard(store.locate(b"{tag}"));
        let floor = Version { hlc: Hlc::new(1999, u16::MAX), node: u16::MAX };
        store.entries_mut().shed_below(shard, floor);
        let mut slices = Vec::new();
        while store.entries().is_shedding(shard) {
            // Entries still to be shed are refused as if they were gone, wherever the shedding is.
            for n in [0, 1, 998, 999, 1997, 1998] {
                let key = format!("{{tag}}{n}");
                let late = Version { hlc: Hlc::new(n + 1, 0), node: 2 };
                let late = Entry { key: key.as_bytes(), value: b"x", version: late, expires_at: 0, tombstone: false };
                assert_eq!(store.merge(late, 5000), Ok(Merged::BelowFloor), "{n} after {slices:?}");
            }
            // So are entries that `fill` takes without looking at the floor: they would be shed with the rest.
            for n in [1, 2, 998, 999, 1997, 1998, 5000] {
                let key = format!("{{tag}}{n}");
                for version in [Version { hlc: Hlc::new(1, 0), node: 2 }, floor] {
                    let grave = Entry { key: key.as_bytes(), value: b"", version, expires_at: 0, tombstone: true };
                    assert_eq!(
                        store.fill(store.locate(grave.key), grave, 5000),
                        Ok(Merged::BelowFloor),
                        "{n} after {slices:?}"
                    );
                }
            }
            // A newer entry that stays makes this one superfluous.
            let grave = Entry { key: b"{tag}2500", value: b"", version: floor, expires_at: 0, tombstone: true };
            assert_eq!(store.fill(store.locate(grave.key), grave, 5000), Ok(Merged::Stale));
            // A newer entry is accepted, even over one that is still to be shed.
            let newer = Version { hlc: Hlc::new(4000 + slices.len() as u64, 0), node: 2 };
            let newer = Entry { key: b"{tag}7", value: b"new", version: newer, expires_at: 0, tombstone: false };
            assert_eq!(store.merge(newer, 5000), Ok(Merged::Applied));
            let shed = store.shed(shard, 100).unwrap();
            assert_eq!(shed.more, store.entries().is_shedding(shard));
            slices.push((shed.looked, shed.forgotten));
            store.invariants();
        }
        assert!(slices.iter().all(|(looked, _)| *looked <= 100) && slices.len() >= 30, "{slices:?}");
        assert_eq!(slices.iter().map(|(_, forgotten)| forgotten).sum::<usize>(), 1999, "{slices:?}");
        assert_eq!(store.shed(shard, 100), Ok(Shed::default()), "it is through");
        let grave = Entry { key: b"{tag}7", value: b"", version: floor, expires_at: 0, tombstone: true };
        assert_eq!(store.fill(store.locate(grave.key), grave, 5000), Ok(Merged::Stale), "the new one is above");
        let hash = store.locate(b"{tag}7");
        assert!(store.exists(hash, b"{tag}7", 5000));
        assert_eq!(
            (store.entries().digest(shard).count, store.len(), store.entries().tombstones(shard)),
            (1001, 501, 500)
        );
        assert_eq!((store.entries().tombstone_floor(shard), store.stats().expired), (floor, 0));
        let hash = store.locate(b"{tag}2001");
        assert!(store.exists(hash, b"{tag}2001", 5000) && !store.exists(hash, b"{tag}1999", 5000));
        store.invariants();
    }

    #[test]
    fn a_shedding_that_is_overtaken_by_a_higher_floor_or_a_drop_leaves_nothing_behind() {
        let mut store = store(StoreConfig { keep_tombstones: true, ..StoreConfig::default() });
        let fill = |store: &mut Store| (1..=1000).for_each(|n| store.put(&format!("{{tag}}{n}"), "v", 0, n));
        let at = |ms| Version { hlc: Hlc::new(ms, u16::MAX), node: u16::MAX };
        fill(&mut store);
        let shard = store.keyspace().shard(store.locate(b"{tag}"));
        store.entries_mut().shed_below(shard, at(500));
        store.shed(shard, 300).unwrap();
        store.entries_mut().shed_below(shard, at(700));
        while store.shed(shard, 300).unwrap().more {}
        assert_eq!((store.len(), store.entries().tombstone_floor(shard)), (300, at(700)));
        store.entries_mut().shed_below(shard, at(800));
        store.drop_shard(shard, 0).unwrap();
        assert!(!store.entries().is_shedding(shard));
        store.put("{tag}", "new", 0, 6000);
        store.shed(shard, 300).unwrap();
        assert_eq!(store.len(), 1);
        store.invariants();
    }

    proptest! {

        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 150 }))]

        /// After a purge replicas are equal, whatever had expired on each of them, and no purged entry comes back.
        /// A replica that is filled gets everything.
        #[test]
        fn nothing_comes_back_after_a_purge(
            writes in writes(),
            scripts in proptest::collection::vec(deliveries(), 2),
            at in 1..2 * WRITTEN,
        ) {
            let (mut a, mut b) = (small(1), small(2));
            deliver(&mut a, &writes, &scripts[0]);
            deliver(&mut b, &writes, &scripts[1]);
            let (now, floor) = (2 * WRITTEN, Version { hlc: Hlc::new(at, 0), node: 2 });
            while a.sweep(now, 7).more {}
            a.purge_all(floor, 1);
            // The other replica is only at the beginning of its purge.
            for shard in b.owned().map(ShardId) {
                b.purge_below(shard, floor, KeyHash(0), 1).unwrap();
            }
            let before = a.digests();
            for write in &writes {
                let (here, there) = (write.apply(&mut a, now), write.apply(&mut b, now));
                prop_assert!(here != Merged::Applied && there != Merged::Applied, "{write:?}: {here:?}, {there:?}");
            }
            // Writes that no replica has seen: whether they are refused does not depend on the progress of the
            // purge.
            for write in writes.iter().filter(|write| write.version <= floor) {
                let version = Version { node: 9, hlc: Hlc::new(write.version.hlc.millis().min(at - 1), 7) };
                let unseen = Write { version, what: What::Value, ..*write };
                let (here, there) = (unseen.apply(&mut a, now), unseen.apply(&mut b, now));
                prop_assert_eq!(here == Merged::Applied, there == Merged::Applied, "{:?}, {:?}", here, there);
            }
            b.purge_all(floor, 2);
            prop_assert_eq!(a.digests(), b.digests());
            prop_assert!(a.digests().iter().zip(&before).all(|(after, before)| after.count == before.count));
            a.invariants();
            b.invariants();

            let mut filled = small(3);
            filled.purge_all(floor, 1);
            for shard in filled.owned().map(ShardId) {
                copy(&mut a, &mut filled, shard, now);
            }
            prop_assert_eq!(a.digests(), filled.digests());
            prop_assert_eq!(a.contents(now), filled.contents(now));
            filled.invariants();
        }
    }
}

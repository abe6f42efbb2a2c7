//! Memory with replicas: what a store tells the primaries of its shards, and the limit that it obeys as a primary.
//!
//! Not here: what that limit is (the crate `gridkv-cluster`), and how a write meets it (`budget/`).

use super::Store;
#[cfg(doc)]
use super::StoredEntries;
use super::budget::RECLAIMED_AT_ONCE;
use crate::hash::ShardId;

impl Store {
    /// The memory limit that this store's own settings give, if any.
    #[inline]
    pub fn own_limit(&self) -> Option<u64> {
        self.budget.own_limit(&self.entries)
    }

    /// Sets the two limits of a primary, in bytes: one that takes the place of `max_memory` if it is lower, and the use
    /// at which eviction stops. `None` ends that.
    #[inline]
    pub fn share_limit(&mut self, limits: Option<(u64, u64)>) {
        self.budget.share_limit(&self.entries, limits);
    }

    /// Sets whether reads are sampled for [`StoredEntries::take_read_samples`], as long as the policy counts reads.
    pub fn sample_reads(&mut self, samples: bool) {
        self.budget.sample_reads(&mut self.entries, samples);
    }

    /// Bytes in use, without those that [`StoredEntries::tidy`] can free.
    #[inline]
    pub fn needed_bytes(&self) -> u64 {
        (self.memory_bytes() - self.entries.idle_bytes()) as u64
    }

    /// Bytes left below [`Store::own_limit`]; negative above it. A store at its limit first frees a slice of the memory
    /// that no entry needs: as a replica it has no writes of its own that would.
    #[inline]
    pub fn room(&mut self) -> Option<i64> {
        let limit = self.own_limit()?;
        if self.memory_bytes() as u64 > limit && !self.entries.reclaim(RECLAIMED_AT_ONCE) {
            self.entries.tidy(RECLAIMED_AT_ONCE);
        }
        // The highest number may stand for no limit.
        Some(limit.min(i64::MAX as u64 - 1) as i64 - self.needed_bytes() as i64)
    }

    /// The keys of a shard that the policy may evict.
    pub fn evictable_keys(&self, shard: ShardId) -> u64 {
        if self.config.eviction.is_volatile() {
            self.entries.books(shard).expiring
        } else {
            self.entries.books(shard).live
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evict::EvictionPolicy;
    use crate::store::testing::*;
    use crate::store::{StoreConfig, StoreError};

    const KIB: u64 = 1 << 10;

    fn cache(max_memory: u64, eviction: EvictionPolicy) -> Store {
        store(StoreConfig { max_memory, eviction, ..StoreConfig::default() })
    }

    fn fill(store: &mut Store, keys: std::ops::Range<usize>) -> Result<(), StoreError> {
        keys.map(|n| format!("k{n}").into_bytes())
            .try_for_each(|key| store.set(store.locate(&key), &key, &[7; 1000], 0, 1).map(drop))
    }

    #[test]
    fn a_shared_limit_refuses_writes_in_a_store_without_a_limit_until_it_ends() {
        let mut store = cache(0, EvictionPolicy::NoEviction);
        store.share_limit(Some((500 * KIB, u64::MAX)));
        assert_eq!(fill(&mut store, 0..1000), Err(StoreError::OutOfMemory));
        assert!(store.needed_bytes().abs_diff(500 * KIB) < 8 * KIB && store.room().is_none());
        store.share_limit(None);
        assert_eq!(fill(&mut store, 0..1000), Ok(()));
    }

    #[test]
    fn eviction_stops_at_its_own_limit_even_above_the_stores() {
        let mut store = cache(0, EvictionPolicy::AllkeysLfu);
        fill(&mut store, 0..2000).unwrap();
        store.set_max_memory(500 * KIB);
        store.share_limit(Some((500 * KIB, 1500 * KIB)));
        while store.evict(1, 100) {}
        assert!((1400 * KIB..=1500 * KIB).contains(&store.needed_bytes()), "{}", store.needed_bytes());
        assert_eq!(store.room(), Some(500 * KIB as i64 - store.needed_bytes() as i64));
        assert_eq!(fill(&mut store, 2000..3000), Ok(()), "each write evicts what it takes");
        assert!(store.needed_bytes() <= 1500 * KIB);
    }

    #[test]
    fn reads_of_a_replica_count_at_its_primary() {
        let [mut primary, mut replica] = [(); 2].map(|()| cache(0, EvictionPolicy::AllkeysLfu));
        fill(&mut primary, 0..2).and(fill(&mut replica, 0..2)).unwrap();
        replica.set_shared(|_| true);
        replica.sample_reads(true);
        for key in ["k1", "k1", "absent"] {
            replica.read(key, 1);
        }
        replica.entries_mut().take_read_samples().into_iter().for_each(|hash| primary.entries_mut().count_use(hash));
        assert_eq!([b"k0", b"k1"].map(|key| primary.entries().uses(primary.locate(key), key)), [0, 2]);
        (0..5000).for_each(|_| drop(replica.read("k0", 1)));
        assert_eq!(replica.entries_mut().take_read_samples().len(), crate::backend::READ_SAMPLES);
        replica.set_eviction(EvictionPolicy::AllkeysRandom);
        replica.read("k0", 1);
        assert_eq!(replica.entries_mut().take_read_samples(), []);
    }
}

//! Uses of keys that the store does not see by itself: samples for the hot keys, and reads that a cache has served.
//!
//! The store's operations sample nothing, because one command may call several of them. The code that runs a request
//! notes its keys, once.
//!
//! Not here: how samples are chosen and counted ([`crate::hot`]).

use super::Store;
use crate::Millis;
use crate::hash::KeyHash;
use crate::hot::{KeyHeat, KeyUse};
use crate::record::MOST_READS;

impl Store {
    /// The hot keys of this core.
    #[inline(always)]
    pub fn heat(&mut self) -> &mut KeyHeat {
        &mut self.heat
    }

    /// Notes that a key was read about `count` times elsewhere, for example from a cache. That counts for the hot keys,
    /// as one sample of this weight, and as so many uses for eviction and tiers. It is neither a hit nor a miss, and
    /// reads no disk. Does nothing for a key that belongs to another core.
    pub fn note_reads(&mut self, hash: KeyHash, key: &[u8], count: u32, now: Millis) {
        if count > 0 && self.entries.owns(hash) {
            self.note_read(hash, now);
        }
        self.note_uses(hash, key, count, now);
    }

    /// The same for a key that may only have been looked at, and so stays idle.
    pub fn note_uses(&mut self, hash: KeyHash, key: &[u8], count: u32, now: Millis) {
        if count == 0 || !self.entries.owns(hash) {
            return;
        }
        self.heat.age(now);
        self.heat.add(hash, key, KeyUse::Read, f64::from(count));
        let is_live = self.exists(hash, key, now);
        let uses = count.saturating_add(self.entries.uses(hash, key).into()).min(MOST_READS.into());
        if let Some(tables) = self.entries.in_memory_mut()
            && tables.counts_uses
            && is_live
        {
            tables.set_uses(hash, key, uses as u8);
            (0..count.min(MOST_READS.into())).for_each(|_| tables.sample_read(hash));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::evict::EvictionPolicy;
    use crate::store::testing::*;

    #[test]
    fn reads_elsewhere_are_uses_and_heat_but_no_hits() {
        let mut store = plain();
        store.set_eviction(EvictionPolicy::AllkeysLru);
        store.put("k", "v", 0, 1);
        store.put("expired", "v", 5, 1);
        let hash = store.locate(b"k");
        for (count, uses) in [(0, 0), (2, 2), (3, 5), (256, 7)] {
            store.note_reads(hash, b"k", count, 9);
            assert_eq!(store.entries().uses(hash, b"k"), uses);
        }
        for key in [&b"k"[..], b"absent", b"expired"].repeat(20) {
            store.note_reads(store.locate(key), key, 100, 9);
        }
        let hot = store.heat().hot_keys(9);
        assert_eq!((hot.len(), &hot[0].key[..], hot[0].reads_per_second), (3, &b"k"[..], 2261.0));
        assert_eq!(store.entries().uses(store.locate(b"expired"), b"expired"), 0);
        assert_eq!((store.stats().hits, store.stats().misses), (0, 0));
        store.reset_stats();
        assert_eq!(store.heat().hot_keys(9), []);
    }
}

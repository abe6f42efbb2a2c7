//! Reads of many keys at once. One read waits for two cache misses in a row, the bucket's and the record's. A window
//! of reads waits for little more.

use super::{Store, StoreError};
use crate::Millis;
use crate::hash::KeyHash;
use crate::record::Record;

/// Keys whose cache misses overlap. Callers that collect keys gain nothing by collecting more.
pub const READ_WINDOW: usize = 64;

impl Store {
    /// How many of the first keys, [`READ_WINDOW`] at most, can be read without the disk. Prefetches their values.
    #[inline]
    pub fn count_in_memory<'k, K>(&self, keys: &[K], located: impl Fn(&K) -> (KeyHash, &'k [u8])) -> usize {
        let Some(tables) = self.entries.in_memory() else { return keys.len().min(READ_WINDOW) };
        let candidates = tables.candidates::<READ_WINDOW>(keys.iter().map(|key| located(key).0));
        let is_in_memory = |(key, candidate): &(&K, Option<&Record>)| {
            let (hash, bytes) = located(key);
            candidate.iter().for_each(|record| record.prefetch_whole());
            !tables.is_cold(*candidate, hash, bytes)
        };
        keys.iter().zip(candidates).take_while(is_in_memory).count()
    }

    /// As [`Store::value`] for each of `keys`, in order, until `put` returns false. `located` tells the hash and the
    /// bytes of a key.
    #[inline(always)]
    pub fn values<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        now: Millis,
        mut put: impl FnMut(&K, Result<Option<&[u8]>, StoreError>) -> bool,
    ) {
        for window in keys.chunks(READ_WINDOW) {
            self.settle(now);
            let hashes = window.iter().map(|key| located(key).0);
            match self.entries.in_memory() {
                // These reads change no table, so the records stay where they were found.
                Some(tables) if !tables.counts_uses => {
                    for (key, candidate) in window.iter().zip(&tables.candidates::<READ_WINDOW>(hashes)) {
                        let (hash, bytes) = located(key);
                        if !put(key, self.reads.value_at(*candidate, tables, hash, bytes, now)) {
                            return;
                        }
                    }
                }
                _ => {
                    hashes.clone().for_each(|hash| self.entries.prefetch_place(hash));
                    hashes.for_each(|hash| self.entries.prefetch_entry(hash));
                    for key in window {
                        let (hash, bytes) = located(key);
                        if !put(key, self.value(hash, bytes, now)) {
                            return;
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{DEFAULT_BACKEND, Registry};
    use crate::evict::EvictionPolicy;
    use crate::store::StoreConfig;

    /// So many keys that some lie behind their bucket, and some share their tag with a neighbour.
    #[test]
    fn a_group_finds_live_values_only_and_ends_when_told() {
        for eviction in [EvictionPolicy::NoEviction, EvictionPolicy::AllkeysLfu] {
            let config = StoreConfig { eviction, keep_tombstones: true, ..StoreConfig::default() };
            let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
            let mut store = Store::new(config, backend);
            let names: Vec<String> = (0..20_004).map(|n| format!("key:{n}")).collect();
            let keys: Vec<_> = names.iter().map(|name| (store.locate(name.as_bytes()), name.as_bytes())).collect();
            for &[live, expired, deleted, _absent] in keys.as_chunks().0 {
                for ((hash, key), expires_at) in [(live, 0), (expired, 5), (deleted, 0)] {
                    store.set(hash, key, key, expires_at, 1).unwrap();
                }
                store.delete(deleted.0, deleted.1, 1).unwrap();
            }
            let mut read = 0;
            store.values(
                &keys,
                |key| *key,
                9,
                |_, value| {
                    assert_eq!(value, Ok((read % 4 == 0).then_some(keys[read].1)));
                    read += 1;
                    read < 20_000
                },
            );
            assert_eq!((store.stats().hits, store.stats().misses), (5000, 15_000));
        }
    }
}

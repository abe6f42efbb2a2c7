//! Tiers: which values are in memory, and which only on disk. Only the backend `tiered` has both.
//!
//! When memory is full, eviction moves values to disk instead of removing entries. It chooses them as the policy
//! `allkeys-lfu` does. But values that were brought from disk lately, and seldom read, leave first.
//!
//! Not here: where a value is (`entries/cold.rs`), bringing it back (`bring.rs`), and the files ([`crate::disk`]).

use std::collections::VecDeque;

use super::StoredEntries;
use crate::backend::InMemory;
use crate::hash::KeyHash;

/// At least this part of the memory limit (a 64th) is for values. Keys that need more are refused, so that the values
/// of commands always have room, and whoever evicts one soon finds it.
const LEAST_FOR_VALUES: u32 = 6;
/// A value from disk that was read this often since it was written stays when others are brought.
const READS_TO_STAY: u8 = 3;
/// Most values that are known to have come from disk lately.
const MOST_BROUGHT: usize = 256;

/// What a store knows of the traffic between its memory and its disk.
#[derive(Debug)]
pub struct Tiers {
    /// Keys whose values were brought from disk lately, the latest last.
    brought: VecDeque<(KeyHash, Vec<u8>)>,
    /// A value could not be written to disk. Until the next write tries again, only values that are there leave.
    is_stuck: bool,
    most_brought: usize,
    log_behind: bool,
}

impl Tiers {
    pub(super) fn new() -> Tiers {
        Tiers { brought: VecDeque::new(), is_stuck: false, most_brought: usize::MAX, log_behind: false }
    }

    /// Most bytes of values that requests should have brought from disk at once.
    pub fn most_brought(&self) -> usize {
        self.most_brought
    }

    /// Sets [`Tiers::most_brought`].
    pub fn set_most_brought(&mut self, bytes: usize) {
        self.most_brought = bytes;
    }

    /// Sets whether changes come faster than the log takes them.
    pub fn set_log_behind(&mut self, is_behind: bool) {
        self.log_behind = is_behind;
    }

    #[inline]
    pub(super) fn is_disk_behind(&self, entries: &mut StoredEntries) -> bool {
        self.log_behind || entries.tiered().and_then(InMemory::keeper).is_some_and(|keeper| keeper.is_behind())
    }

    /// Whether the last value that was to leave memory could not be written.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// Lets values be written to disk again.
    pub(super) fn retry_writing(&mut self) {
        self.is_stuck = false;
    }

    /// Moves the value of a key to disk. Returns whether that has freed memory.
    pub(super) fn cool(&mut self, entries: &mut StoredEntries, hash: KeyHash, key: &[u8]) -> bool {
        let cooled = entries.tiered().map_or(Ok(false), |tables| tables.cool(hash, key));
        // The value stays in memory. If the disk is broken and not only full, its keeper has stopped the node.
        self.is_stuck |= cooled.is_err();
        cooled.unwrap_or(false)
    }

    /// Called when a value was brought from disk.
    pub(super) fn note_brought(&mut self, hash: KeyHash, key: &[u8]) {
        if self.brought.len() == MOST_BROUGHT {
            self.brought.pop_front();
        }
        self.brought.push_back((hash, key.to_vec()));
    }

    pub(super) fn last_brought(&self) -> Option<KeyHash> {
        self.brought.back().map(|(hash, _)| *hash)
    }

    /// Forgets the value that was brought first, and moves it to disk again if it was seldom read, or if no other value
    /// can be written. False if only the last one is left, which stays.
    pub(super) fn cool_oldest_brought(&mut self, entries: &mut StoredEntries, cannot_write: bool) -> bool {
        if self.brought.len() <= 1 {
            return false;
        }
        let (hash, key) = self.brought.pop_front().expect("there are two");
        let reads = if cannot_write { u8::MAX } else { READS_TO_STAY };
        if Some(hash) != self.last_brought() && entries.tiered().is_some_and(|it| it.is_idle(hash, &key, reads)) {
            self.cool(entries, hash, &key);
        }
        true
    }
}

/// Whether enough values are in memory to make room by moving them to disk.
pub(super) fn has_values_to_move(entries: &StoredEntries, max_memory: u64) -> bool {
    entries.in_memory().is_some_and(|tables| tables.tier_size().held > max_memory >> LEAST_FOR_VALUES)
}

#[cfg(test)]
mod tests {
    use crate::backend::{Registry, TIERED_BACKEND};
    use crate::cold::testing::HeldValues;
    use crate::store::Store;
    use crate::store::StoreConfig;
    use crate::store::StoreError;
    use crate::store::eviction::VICTIMS_OF_WRITE;

    const LIMIT: u64 = 1 << 20;
    /// The limit, plus the growth of a table after an accepted write.
    const MOST: usize = (LIMIT + (16 << 10)) as usize;

    fn store(values: HeldValues) -> Store {
        let config = StoreConfig { max_memory: LIMIT, ..StoreConfig::default() };
        let backend = Registry::default().make(TIERED_BACKEND, &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        store.entries_mut().keep_cold_in(Box::new(values));
        store
    }

    fn write(store: &mut Store, n: usize, len: usize) -> Result<(), StoreError> {
        let key = format!("k{n}");
        store.set(store.locate(key.as_bytes()), key.as_bytes(), &vec![n as u8; len], 0, 1).map(drop)
    }

    fn assert_there(store: &mut Store, n: usize, len: usize, most: usize) {
        let key = format!("k{n}");
        let hash = store.locate(key.as_bytes());
        store.bring(hash, key.as_bytes()).unwrap();
        let found = store.get(hash, key.as_bytes(), 1);
        assert!(found.is_some_and(|entry| entry.value == vec![n as u8; len]), "{key}");
        store.release(0);
        assert!(store.memory_bytes() <= most, "{} bytes after {key}", store.memory_bytes());
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn eight_times_the_memory_is_there_and_memory_stays_within_its_limit() {
        let mut store = store(HeldValues::default());
        for n in 0..8000 {
            assert_eq!(write(&mut store, n, 1000), Ok(()), "{n}");
            assert!(store.memory_bytes() <= MOST, "{}: {n}", store.memory_bytes());
        }
        (0..8000).rev().for_each(|n| assert_there(&mut store, n, 1000, MOST));
        assert_eq!((store.len(), store.stats().evicted), (8000, 0));
        store.invariants();
    }

    /// Once a value that had come before left in the place of itself, and reading it panicked.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_value_that_comes_a_second_time_is_there() {
        const LEN: usize = 20_000;
        let mut store = store(HeldValues::default());
        let fill = |store: &mut Store| (100..160).for_each(|n| write(store, n, LEN).unwrap());
        (0..20).for_each(|n| write(&mut store, n, LEN).unwrap());
        fill(&mut store);
        for n in 100..160 {
            let key = format!("k{n}");
            store.delete(store.locate(key.as_bytes()), key.as_bytes(), 1).unwrap();
        }
        for round in 0..2 {
            // In the first round there is room; in the second, others have to leave.
            for n in 0..20 {
                let key = format!("k{n}");
                let hash = store.locate(key.as_bytes());
                store.bring(hash, key.as_bytes()).unwrap();
                // One that was read is not the first to leave.
                if round == 1 {
                    assert_eq!(store.value(hash, key.as_bytes(), 1).unwrap().map(<[u8]>::len), Some(LEN), "{key}");
                }
            }
            fill(&mut store);
        }
    }

    /// Once it moved some 900 values in its turn.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_large_value_does_not_wait_until_many_small_ones_are_on_disk() {
        let mut store = store(HeldValues::default());
        (0..12_000).for_each(|n| write(&mut store, n, 64).unwrap());
        let moved = |store: &Store| store.entries().cold_bytes() / 112;
        let before = moved(&store);
        assert_eq!(write(&mut store, 20_000, 60_000), Ok(()));
        assert!(moved(&store) - before <= VICTIMS_OF_WRITE as u64, "{}", moved(&store) - before);
        let mut slices = 0;
        while store.evict(1, 512) {
            slices += 1;
        }
        assert!(slices > 0 && store.memory_bytes() <= MOST, "{slices}: {}", store.memory_bytes());
        assert_there(&mut store, 20_000, 60_000, MOST);
        // What is larger than the headroom gets its room at once.
        assert_eq!(write(&mut store, 20_001, 100_000), Ok(()));
        assert!(store.memory_bytes() <= MOST + MOST / 16, "{}", store.memory_bytes());
    }

    /// Small values leave idle memory behind, and moving records to free it is no reason to give up.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_value_of_any_size_that_can_fit_gets_its_room() {
        const LIMIT: usize = 16 << 20;
        for small in [300, 1000] {
            let mut store = store(HeldValues::default());
            store.set_max_memory(LIMIT as u64);
            let mut next = 0..;
            for large in [LIMIT / 4, LIMIT / 2] {
                next.by_ref().take(LIMIT / small / 2 * 3 / 2).for_each(|n| write(&mut store, n, small).unwrap());
                assert_eq!(write(&mut store, next.next().unwrap(), large), Ok(()), "{large} among {small}");
                assert!(store.memory_bytes() <= LIMIT + LIMIT / 16);
            }
            let on_disk = store.entries().cold_bytes();
            assert_eq!(
                (write(&mut store, 0, LIMIT), store.entries().cold_bytes()),
                (Err(StoreError::OutOfMemory), on_disk)
            );
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn what_is_read_often_stays_in_memory() {
        let mut store = store(HeldValues::default());
        for n in 0..8000 {
            write(&mut store, n, 1000).unwrap();
            assert_there(&mut store, n % 100, 1000, MOST);
        }
        let held = |store: &mut Store, n: usize| {
            let key = format!("k{n}");
            store.is_at_hand(store.locate(key.as_bytes()), key.as_bytes()) == Ok(true)
        };
        let hot = (0..100).filter(|n| held(&mut store, *n)).count();
        let others = (1000..2000).filter(|n| held(&mut store, *n)).count();
        assert!(hot > 90 && others < 100, "{hot} of 100 that are read, {others} of 1000 others");
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn keys_that_fill_the_memory_are_refused_soon_and_everything_can_be_read() {
        let mut store = store(HeldValues::default());
        let most = (0..40_000).position(|n| write(&mut store, n, 100).is_err()).expect("keys need memory");
        assert!(most > 8000, "{most}");
        let before = std::time::Instant::now();
        assert!((0..10_000).all(|n| write(&mut store, 50_000 + n, 100).is_err()));
        assert!(before.elapsed().as_secs() < 20, "refusing does not search all keys each time");
        for n in (0..most).step_by(7) {
            let key = format!("k{n}");
            assert!(store.get(store.locate(key.as_bytes()), key.as_bytes(), 1).is_some());
        }
        for key in (0..3000).map(|n| format!("k{n}")) {
            assert!(store.delete(store.locate(key.as_bytes()), key.as_bytes(), 1).unwrap());
        }
        assert_eq!(write(&mut store, 0, 100), Ok(()));
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn when_nothing_can_be_written_any_more_reads_go_on_and_writes_are_refused() {
        let values = HeldValues::default();
        let room = values.room.clone();
        room.set(Some(2000));
        let mut store = store(values);
        let most = (0..8000).position(|n| write(&mut store, n, 1000).is_err()).expect("the disk is full");
        assert!((2000..4000).contains(&most), "{most}");
        for _ in 0..2 {
            for n in 0..most {
                assert_there(&mut store, n, 1000, MOST + MOST / 16);
            }
        }
        room.set(None);
        assert_eq!(write(&mut store, most, 1000), Ok(()));
        assert_there(&mut store, most, 1000, MOST + MOST / 16);
    }

    /// Bringing the second value of an MGET pushed the first one out again, and the core read it itself.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn the_values_of_one_request_stay_until_it_has_run() {
        let mut store = store(HeldValues::default());
        (0..4000).for_each(|n| write(&mut store, n, 1000).unwrap());
        let keys: Vec<_> = (0..30).map(|n| format!("k{n}").into_bytes()).map(|key| (store.locate(&key), key)).collect();
        keys.iter().for_each(|(hash, key)| store.bring(*hash, key).unwrap());
        assert!(keys.iter().all(|(hash, key)| !store.entries().is_cold(*hash, key)));
        store.release(0);
        assert!(keys.iter().any(|(hash, key)| store.entries().is_cold(*hash, key)));
    }
}

//! The memory pool: the cores of a node draw on one limit, so that one collection or one hash tag may use all of it.
//!
//! Each core adds its use to a common sum, a step at a time, and derives its own limit from that. No core waits.
//!
//! | the store | its limit |
//! |---|---|
//! | refuses writes | its use, and its part of what is free. So all cores are full together |
//! | evicts | at least its *fair share*: its trees, and its part of what all trees leave. More only while plenty is free |
//!
//! A core can evict only its own keys. The fair share lets it take memory back from one that has borrowed it.
//!
//! The pool also counts the results of commands, which `collections/results.rs` limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use super::Store;
use super::collections::ResultLimit;
use crate::evict::EvictionPolicy;

/// A core tells a change of its use from this part of an even share on, as a divisor, or from so many bytes.
const STEP_PART: i64 = 256;
const LONGEST_STEP: i64 = 1 << 20;
/// A store that evicts borrows nothing of the last part of the pool, as a divisor.
const RESERVE: i64 = 16;

/// What the cores of a node have told of their use.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct MemoryPool {
    all: AtomicI64,
    trees: AtomicI64,
    results: AtomicI64,
}

impl MemoryPool {
    /// Adds to the bytes of results, unless they and the data would take more than `most`.
    pub(super) fn grant_to_result(&self, bytes: usize, most: i64) -> bool {
        let room = most - self.all.load(Relaxed);
        let add = |sum: i64| sum.checked_add_unsigned(bytes as u64).filter(|sum| *sum <= room);
        self.results.fetch_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(super) fn return_from_result(&self, bytes: usize) {
        self.results.fetch_sub(bytes as i64, Relaxed);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct PoolUse {
    all: i64,
    /// The part of it in large collections.
    trees: i64,
}

/// A store's place in a pool.
#[derive(Debug)]
pub(super) struct PoolMember {
    pool: Arc<MemoryPool>,
    cores: i64,
    told: PoolUse,
    pub(super) results: Arc<ResultLimit>,
}

impl PoolMember {
    fn tell(&mut self, now: PoolUse) {
        let before = std::mem::replace(&mut self.told, now);
        self.pool.all.fetch_add(now.all - before.all, Relaxed);
        self.pool.trees.fetch_add(now.trees - before.trees, Relaxed);
    }

    /// The limit of a core with this use and even share, which is about to take `wanted` bytes.
    fn limit(&self, own: PoolUse, even: i64, wanted: i64, evicts: bool) -> i64 {
        let total = even * self.cores;
        let free = total - (self.pool.all.load(Relaxed) - self.told.all + own.all);
        let with = |spare: i64| own.all + (spare / self.cores).max(wanted).min(spare);
        if !evicts {
            return with(free);
        }
        let trees = self.pool.trees.load(Relaxed) - self.told.trees + own.trees;
        with(free - total / RESERVE).max(own.trees + (total - trees) / self.cores)
    }
}

impl Drop for PoolMember {
    fn drop(&mut self) {
        self.tell(PoolUse::default());
    }
}

impl Store {
    /// Makes [`Store::max_memory`] this store's part of a limit that so many stores share.
    pub fn join_pool(&mut self, pool: &Arc<MemoryPool>, cores: usize) {
        let (cores, told) = (cores as i64, self.pool.as_mut().map(|member| std::mem::take(&mut member.told)));
        let results = Arc::new(ResultLimit::new(pool.clone(), self.even_share() * cores));
        let member = PoolMember { pool: pool.clone(), cores, told: told.unwrap_or_default(), results };
        self.pool = (self.config.max_memory > 0).then_some(member);
        self.draw_on_pool(0);
    }

    fn even_share(&self) -> i64 {
        self.config.max_memory.min(1 << 48) as i64
    }

    /// Tells the pool this store's use, and takes over what the others have told. Call it in each turn.
    #[inline]
    pub fn attend_pool(&mut self) {
        if self.pool.is_some() {
            self.draw_on_pool(0);
            self.look_for_room_if_over();
        }
    }

    /// The same before a write of so many bytes.
    pub(super) fn draw_on_pool(&mut self, wanted: usize) {
        let (all, evicts) = (self.memory_bytes() as i64, self.config.eviction != EvictionPolicy::NoEviction);
        let even = self.even_share();
        let (Some(member), Some(tables)) = (&mut self.pool, self.entries.in_memory()) else { return };
        let own = PoolUse { all, trees: tables.large.bytes as i64 };
        // Only this core can free the tables that it has cleared, and the others must not wait for that.
        let shown = PoolUse { all: if tables.is_dropping() { all.min(even + own.trees) } else { all }, ..own };
        let drift = (shown.all - member.told.all).abs().max((shown.trees - member.told.trees).abs());
        if drift > LONGEST_STEP.min(even / STEP_PART) {
            member.tell(shown);
        }
        let limit = member.limit(own, even, wanted as i64, evicts || tables.is_tiered());
        // Leaderless replicas rely on equal limits.
        let is_pooled = member.cores > 1 && !self.config.keep_tombstones && !self.is_leaderless;
        let pooled = is_pooled.then_some(limit.max(1) as u64);
        if std::mem::replace(&mut self.bounds.pooled, pooled) != pooled {
            self.derive_limits();
        }
    }

    /// [`Store::max_memory`], or what the pool makes of it now.
    #[inline]
    pub fn pooled_limit(&self) -> u64 {
        self.bounds.pooled.unwrap_or(self.config.max_memory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::{CollectionKind, Element};
    use crate::store::testing::store;
    use crate::store::{Growth, StoreConfig};

    const MIB: usize = 1 << 20;

    fn cores(eviction: EvictionPolicy) -> [Store; 4] {
        let pool = Arc::default();
        [(); 4].map(|()| {
            let mut store = store(StoreConfig { max_memory: 2 * MIB as u64, eviction, ..StoreConfig::default() });
            store.join_pool(&pool, 4);
            store
        })
    }

    fn turn(cores: &mut [Store]) {
        for core in cores {
            core.attend_pool();
            while core.evict(1, 512) {}
        }
    }

    fn set(core: &mut Store, number: usize) -> bool {
        let key = number.to_string();
        core.set(core.locate(key.as_bytes()), key.as_bytes(), &[0; 1000], 0, 1).is_ok()
    }

    #[test]
    fn one_list_may_fill_the_pool_and_then_all_cores_are_full() {
        let (mut cores, item) = (cores(EvictionPolicy::NoEviction), &[0; 1000][..]);
        while let Ok(mut list) = cores[0].write_collection(b"list", CollectionKind::List, Growth::of(&[item]), 1) {
            list.put(Element::plain(item));
        }
        turn(&mut cores);
        assert!((7 * MIB + MIB / 2..8 * MIB + MIB / 16).contains(&cores[0].memory_bytes()));
        assert!(!(0..100).all(|number| set(&mut cores[1], number)));
        cores[0].delete(cores[0].locate(b"list"), b"list", 1).unwrap();
        cores[0].attend_pool();
        assert!((0..5000).all(|number| set(&mut cores[1], number)));
    }

    #[test]
    fn a_cache_lends_free_memory_and_takes_it_back() {
        let mut cores = cores(EvictionPolicy::AllkeysLru);
        for number in 0..22_000 {
            assert!(set(&mut cores[if number < 10_000 { 0 } else { 1 + number % 3 }], number));
            turn(&mut cores);
            assert!(cores.iter().map(Store::memory_bytes).sum::<usize>() < 8 * MIB + MIB / 4);
            assert!(number != 10_000 || cores[0].memory_bytes() > 7 * MIB);
        }
        assert!(cores.iter().all(|core| core.memory_bytes().abs_diff(2 * MIB) < MIB / 4));
    }
}

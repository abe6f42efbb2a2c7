//! The memory pool: the cores of a node draw on one limit, so that one collection or one hash tag may use all of it.
//!
//! Each core adds its use to a common sum, a step at a time, and derives its own limit from that. No core waits.
//!
//! | the store | its limit |
//! |---|---|
//! | refuses writes | its use, and its part of what is free. So all cores are full together |
//! | evicts | at least its *fair share*: its trees, and its part of what all trees leave. More only while plenty is free |
//!
//! A core can evict only its own keys. The fair share lets it take memory back from one that has borrowed it. If
//! its keys are much newer than those of the others, it adds a *claim* to its share instead of evicting, and all others
//! give that up in equal parts. The claim shrinks again while its keys are the older ones.
//!
//! The pool also counts the results of commands (`collections/results.rs`).

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::Millis;
use crate::backend::InMemory;
use crate::evict::is_much_older;

/// A core tells a change of its use from this part of an even share on, as a divisor, or from so many bytes.
const STEP_PART: i64 = 256;
const LONGEST_STEP: i64 = 1 << 20;
/// A store that evicts borrows nothing of the last part of the pool, as a divisor.
const RESERVE: i64 = 16;
/// Claims wait while the pool is exceeded by this part, as a divisor; and if the others may have nothing to evict.
const CLAIMED_AHEAD: i64 = 32;
const CLAIMED_BLINDLY: i64 = 128;
/// The same for a core that wants no more than its even share.
const CLAIMED_BACK: i64 = 16;
/// A core tells a change of its horizon from this part of its age on.
const HORIZON_PART: u64 = 32;

/// What the cores of a node have told of their use.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct MemoryPool {
    all: AtomicI64,
    trees: AtomicI64,
    results: AtomicI64,
    claims: AtomicI64,
    /// The sum of their horizons. That of a core which has never evicted is 0.
    horizons: AtomicI64,
}

/// How far results may pass the memory limit, as its divisor.
const BEYOND_LIMIT: i64 = 8;

/// What data and results may take together. Each store has its own, so that cloning it disturbs no other core.
#[derive(Debug)]
pub(super) struct ResultLimit {
    pool: Arc<MemoryPool>,
    most: i64,
}

impl ResultLimit {
    /// For a node whose data may take so many bytes.
    fn new(pool: Arc<MemoryPool>, data: i64) -> ResultLimit {
        ResultLimit { pool, most: ResultLimit::most(data) }
    }

    fn most(data: i64) -> i64 {
        data + data / BEYOND_LIMIT
    }

    /// Adds to the bytes of results, unless they and the data would take too much.
    pub(super) fn grant(&self, bytes: usize) -> bool {
        let room = self.most - self.pool.all.load(Relaxed);
        let add = |sum: i64| sum.checked_add_unsigned(bytes as u64).filter(|sum| *sum <= room);
        self.pool.results.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.pool.results.fetch_sub(bytes as i64, Relaxed);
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
    claimed: i64,
    /// The bytes that its last sample has freed.
    pub(super) evicted: i64,
    told_horizon: Millis,
    results: Arc<ResultLimit>,
}

impl PoolMember {
    /// For a store with this even share of what so many cores have. It takes the place of `before`.
    pub(super) fn new(pool: &Arc<MemoryPool>, cores: usize, even: i64, before: Option<PoolMember>) -> PoolMember {
        let taken = |mut member: PoolMember| {
            // The settings of a node are applied again at many occasions.
            let claimed = if member.results.most == ResultLimit::most(even * member.cores) {
                take(&mut member.claimed)
            } else {
                0
            };
            (take(&mut member.told), claimed, take(&mut member.told_horizon))
        };
        let (cores, (told, claimed, told_horizon)) = (cores as i64, before.map(taken).unwrap_or_default());
        let results = Arc::new(ResultLimit::new(pool.clone(), even * cores));
        PoolMember { pool: pool.clone(), cores, told, claimed, evicted: 0, told_horizon, results }
    }

    pub(super) fn results(&self) -> &Arc<ResultLimit> {
        &self.results
    }

    /// Tells the pool that the store uses `all` bytes, and returns its limit before a write of `wanted` bytes. `None`
    /// if it is alone.
    pub(super) fn draw(
        &mut self,
        tables: &InMemory,
        (all, even): (i64, i64),
        wanted: usize,
        evicts: bool,
    ) -> Option<u64> {
        let own = PoolUse { all, trees: tables.large.bytes as i64 };
        // Only this core can free the tables that it has cleared, and the others must not wait for that.
        let shown = PoolUse { all: if tables.is_dropping() { all.min(even + own.trees) } else { all }, ..own };
        let drift = (shown.all - self.told.all).abs().max((shown.trees - self.told.trees).abs());
        if drift > LONGEST_STEP.min(even / STEP_PART) {
            self.tell(shown);
        }
        (self.cores > 1).then(|| self.limit(own, even, wanted as i64, evicts).max(1) as u64)
    }

    /// The limit of all cores, and by how much they exceed it, if this one has such a use and even share.
    pub(super) fn limit_and_excess(&self, used: u64, even: u64) -> (u64, u64) {
        let (total, all) = (even.saturating_mul(self.cores as u64), self.pool.all.load(Relaxed) - self.told.all);
        (total, used.saturating_add_signed(all).saturating_sub(total))
    }

    pub(super) fn tell_horizon(&mut self, horizon: Millis, now: Millis) {
        if horizon.abs_diff(self.told_horizon) > now.saturating_sub(horizon) / HORIZON_PART + HORIZON_PART {
            self.pool.horizons.fetch_add(horizon as i64 - self.told_horizon as i64, Relaxed);
            self.told_horizon = horizon;
        }
    }

    /// The store uses so many bytes, and is about to evict with this horizon; it `is_bare` if it has found nothing.
    /// Returns whether it has claimed a fair share above `wanted` instead.
    pub(super) fn claim(
        &mut self,
        tables: &InMemory,
        (used, wanted, even): (i64, i64, i64),
        (horizon, is_bare, now): (Option<Millis>, bool, Millis),
    ) -> bool {
        let Some(horizon) = horizon else { return false };
        let others = ((self.pool.horizons.load(Relaxed) - self.told_horizon as i64) / (self.cores - 1)) as Millis;
        let (total, step, is_newer) =
            (even * self.cores, LONGEST_STEP.min(even / STEP_PART), is_much_older(others, horizon, now));
        let excess = self.pool.all.load(Relaxed) - self.told.all + used - total;
        let own = PoolUse { all: used, trees: tables.large.bytes as i64 };
        let (ahead, blindly) =
            if wanted <= even { (CLAIMED_BACK, CLAIMED_BACK) } else { (CLAIMED_AHEAD, CLAIMED_BLINDLY) };
        let change = match () {
            () if used < total && (is_newer && excess < total / ahead || is_bare && excess < total / blindly) => {
                // Its own part of a claim comes out of its share again.
                (step + (wanted - self.fair_share(own, total)).max(0)) * self.cores / (self.cores - 1)
            }
            // By half of what has gone since the last sample. Any more would call for the next one at once.
            () if horizon <= others && !is_bare => -self.claimed.min(step).min(take(&mut self.evicted) / 2),
            () => 0,
        };
        if change != 0 {
            self.claimed += change;
            self.pool.claims.fetch_add(change, Relaxed);
        }
        change > 0
    }

    fn fair_share(&self, own: PoolUse, total: i64) -> i64 {
        let trees = self.pool.trees.load(Relaxed) - self.told.trees + own.trees;
        own.trees + self.claimed + (total - trees - self.pool.claims.load(Relaxed)) / self.cores
    }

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
        with(free - total / RESERVE).max(self.fair_share(own, total))
    }
}

impl Drop for PoolMember {
    fn drop(&mut self) {
        self.tell(PoolUse::default());
        self.pool.claims.fetch_sub(self.claimed, Relaxed);
        self.pool.horizons.fetch_sub(self.told_horizon as i64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::{CollectionKind, Element};
    use crate::evict::EvictionPolicy;
    use crate::store::Store;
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
    fn a_core_whose_share_was_claimed_gets_it_back_for_a_large_value() {
        let mut cores = cores(EvictionPolicy::AllkeysLru);
        for number in 0..30_000 {
            let (key, now) = (number.to_string(), 1000 + number);
            cores[0].set(cores[0].locate(key.as_bytes()), key.as_bytes(), &[0; 1000], 0, now).unwrap();
            for core in &mut cores {
                core.attend_pool();
                while core.evict(now, 512) {}
            }
        }
        assert!(cores[0].memory_bytes() > 7 * MIB);
        let hash = cores[1].locate(b"large");
        assert!(cores[1].set(hash, b"large", &vec![0; MIB / 2], 0, 31_000).is_ok());
        (0..2).for_each(|_| turn(&mut cores));
        assert!(cores[1].exists(hash, b"large", 31_000));
        assert!(cores.iter().map(Store::memory_bytes).sum::<usize>() < 8 * MIB + MIB / 2);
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

//! What the read caches of an application's threads share: a budget of bytes, the change counters and the boards of the
//! cores, and a list of their statistics.
//!
//! Nobody can take the entries of a thread that sleeps. So a thread may hold only as many bytes as are still free, and
//! `n` busy threads end up with `1 / (n + 1)` of the budget each. Each sleeper may halve what is free, so the last
//! eighth is given out only in small shares.
//!
//! Not here: the cached values, which only their thread sees ([`crate::handle`]).

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use gridkv_engine::changes::{ChangeStamp, ChangeTable};
use gridkv_engine::hash::ShardCount;
use gridkv_engine::posts::{BoardShape, MOST_LANES, PostBoard};
use gridkv_engine::store::KeyStamp;
use gridkv_net::mesh::CoreId;

use super::lease::CacheLease;
use crate::clock::NodeClock;
use crate::config::Config;

/// The budget unless the application sets one, and the largest part of `max_memory` that it may then be.
const DEFAULT_BYTES: u64 = 64 << 20;
const PART_OF_MAX_MEMORY: u64 = 16;
/// Bytes of the budget for each change counter: a few counters for each value that fits.
const BYTES_PER_COUNTER: usize = 1024;
/// The part of the budget that is kept for small shares, and the part that one of them is.
const RESERVED_PART: usize = 8;
const SMALL_PART: usize = 256;
/// The part of the budget for the stripes and copies of all boards, its bound, and the fewest stripes of one.
const BOARDS_PART: usize = 6;
const MOST_FOR_BOARDS: usize = 42 << 20;
const FEWEST_STRIPES: usize = 8;
/// The lanes for posted writes take at most these parts of the budget, and of `max_memory`.
const LANES_PART: usize = 4;
const LANES_PART_OF_MAX_MEMORY: u64 = 64;
/// Lanes are smaller if a core could not have so many otherwise.
const USUAL_LANES: usize = 32;
/// Bounds of the bytes of a lane. A Redis client may wait until a core has applied all lanes, so it gets shorter ones.
const SHORTEST_LANE: usize = 4 << 10;
const LONGEST_LANE: usize = 256 << 10;
const LONGEST_BESIDE_CLIENTS: usize = 64 << 10;
/// Bounds of the counters of one core.
const COUNTERS: (usize, usize) = (1024, 1 << 20);

/// The budget of a node whose application sets none.
pub(crate) fn default_bytes(max_memory: u64) -> u64 {
    if max_memory == 0 { DEFAULT_BYTES } else { DEFAULT_BYTES.min(max_memory / PART_OF_MAX_MEMORY) }
}

/// The largest power of two up to a number, or 0.
fn power_below(number: usize) -> usize {
    number.checked_ilog2().map_or(0, |bits| 1 << bits)
}

/// Whether what was read with this stamp is still true.
#[inline(always)]
pub(crate) fn holds(stamp: KeyStamp, current: ChangeStamp, clock: &NodeClock) -> bool {
    current == stamp.change && (stamp.expires_at == 0 || clock.now_ms() < stamp.expires_at)
}

/// Reads of one core's keys by application threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CachedReads {
    /// Hits for keys that exist, and for keys that do not.
    pub(crate) found: u64,
    pub(crate) absent: u64,
    /// The same hits, by their call.
    pub(crate) gets: u64,
    pub(crate) exists: u64,
    /// Those under a read lease.
    pub(crate) leased: u64,
    /// Reads that went to the core.
    pub(crate) missed: u64,
}

/// [`CachedReads`] of one thread, which alone writes them.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct ReadTally {
    pub(crate) found: TallyCount,
    pub(crate) absent: TallyCount,
    pub(crate) gets: TallyCount,
    pub(crate) exists: TallyCount,
    pub(crate) leased: TallyCount,
    pub(crate) missed: TallyCount,
}

/// A number with one writer.
#[derive(Debug, Default)]
pub(crate) struct TallyCount(AtomicU64);

impl TallyCount {
    #[inline(always)]
    pub(crate) fn add_one(&self) {
        self.0.store(self.get() + 1, Ordering::Relaxed);
    }

    #[inline(always)]
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl ReadTally {
    pub(crate) fn hits(&self) -> u64 {
        self.found.get() + self.absent.get()
    }
}

impl CachedReads {
    fn plus(self, tally: &ReadTally) -> CachedReads {
        CachedReads {
            found: self.found + tally.found.get(),
            absent: self.absent + tally.absent.get(),
            gets: self.gets + tally.gets.get(),
            exists: self.exists + tally.exists.get(),
            leased: self.leased + tally.leased.get(),
            missed: self.missed + tally.missed.get(),
        }
    }
}

#[derive(Debug)]
struct ReadTallies {
    /// For each thread, for each core.
    threads: Vec<Arc<[ReadTally]>>,
    /// For each core, the sum of the threads that have ended.
    ended: Vec<CachedReads>,
}

#[derive(Debug)]
pub(crate) struct ReadCache {
    limit: usize,
    /// The counters, and what threads were granted; at most `limit`.
    used: AtomicUsize,
    tables: Box<[ChangeTable]>,
    leases: Box<[Arc<CacheLease>]>,
    /// That of a board which gets all its bytes.
    shape: BoardShape,
    /// Locked when a thread comes or goes, and for statistics.
    tallies: Mutex<ReadTallies>,
}

impl ReadCache {
    /// `None` if `limit` leaves too little room beside the counters.
    pub(crate) fn new(limit: u64, cores: usize, shards: ShardCount) -> Option<ReadCache> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).min(usize::MAX / 4);
        let counters = (limit / BYTES_PER_COUNTER / cores).clamp(COUNTERS.0, COUNTERS.1);
        let tables: Box<[_]> = (0..cores).map(|_| ChangeTable::new(counters)).collect();
        let used: usize = tables.iter().map(|table| table.bytes()).sum();
        let tallies = Mutex::new(ReadTallies { threads: Vec::new(), ended: vec![CachedReads::default(); cores] });
        let leases = (0..cores).map(|_| Arc::new(CacheLease::new(shards))).collect();
        let stripes = power_below((limit / BOARDS_PART).min(MOST_FOR_BOARDS) / cores / BoardShape::STRIPE_BYTES);
        (used <= limit / 4).then(|| ReadCache {
            limit,
            used: AtomicUsize::new(used),
            tables,
            leases,
            shape: BoardShape { stripes, lanes: 0, lane_bytes: SHORTEST_LANE },
            tallies,
        })
    }

    /// Lets threads post writes, if a node with this configuration can ever take them.
    pub(crate) fn with_lanes(mut self, config: &Config) -> ReadCache {
        let of_memory = (config.max_memory > 0).then_some(config.max_memory / LANES_PART_OF_MAX_MEMORY);
        let bytes = of_memory.unwrap_or(u64::MAX).min((self.limit / LANES_PART) as u64) as usize / self.tables.len();
        let has_clients = config.listen.is_some() || config.unixsocket.is_some();
        let longest = if has_clients { LONGEST_BESIDE_CLIENTS } else { LONGEST_LANE };
        if config.data.is_none() && self.shape.stripes >= FEWEST_STRIPES {
            self.shape.lane_bytes = power_below(bytes / USUAL_LANES).clamp(SHORTEST_LANE, longest);
            self.shape.lanes = (bytes / self.shape.lane_bytes).min(MOST_LANES);
        }
        self
    }

    #[inline]
    pub(crate) fn has_lanes(&self) -> bool {
        self.shape.lanes > 0
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(crate) fn table(&self, core: CoreId) -> &ChangeTable {
        &self.tables[core.index()]
    }

    /// The board of a core. It is made when the first thread writes, or finds an entry outdated.
    pub(crate) fn want_board(&self, core: CoreId) -> Option<&PostBoard> {
        let (table, BoardShape { stripes, .. }) = (self.table(core), self.shape);
        let make = || {
            let granted = self.grant(0, stripes * BoardShape::STRIPE_BYTES);
            let stripes = power_below(granted / BoardShape::STRIPE_BYTES).max(1);
            PostBoard::new(BoardShape { stripes, ..self.shape })
        };
        let has_room = || FEWEST_STRIPES <= stripes.min(self.share(0, self.used()) / BoardShape::STRIPE_BYTES);
        table.board().or_else(|| has_room().then(|| table.add_board(make)))
    }

    /// Takes so many bytes for good, or none.
    pub(crate) fn grant_all(&self, bytes: usize) -> bool {
        let add = |used: usize| (bytes <= self.share(0, used)).then_some(used + bytes);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    pub(crate) fn lease(&self, core: CoreId) -> &Arc<CacheLease> {
        &self.leases[core.index()]
    }

    /// Changes a thread's grant from `held` bytes to `wanted`, or to its share if that is less. Returns the new grant.
    pub(crate) fn grant(&self, held: usize, wanted: usize) -> usize {
        let mut granted = held;
        let _ = self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            granted = wanted.min(self.share(held, used));
            (granted != held).then(|| used - held + granted)
        });
        granted
    }

    fn share(&self, held: usize, used: usize) -> usize {
        let free = self.limit - (used - held);
        (free.saturating_sub(self.limit / RESERVED_PART) / 2).max(free.min(self.limit / SMALL_PART))
    }

    fn tallies(&self) -> MutexGuard<'_, ReadTallies> {
        self.tallies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A thread begins to read. Returns its tally for each core.
    pub(crate) fn enter(&self) -> Arc<[ReadTally]> {
        let tally: Arc<[ReadTally]> = self.tables.iter().map(|_| ReadTally::default()).collect();
        self.tallies().threads.push(tally.clone());
        tally
    }

    /// A thread with this tally ends.
    pub(crate) fn leave(&self, tally: &Arc<[ReadTally]>) {
        let tallies = &mut *self.tallies();
        tallies.threads.retain(|other| !Arc::ptr_eq(other, tally));
        tallies.ended.iter_mut().zip(&**tally).for_each(|(sum, part)| *sum = sum.plus(part));
    }

    /// The reads of a core's keys by all threads, since the start.
    pub(crate) fn reads(&self, core: CoreId) -> CachedReads {
        let tallies = self.tallies();
        tallies.threads.iter().fold(tallies.ended[core.index()], |sum, tally| sum.plus(&tally[core.index()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_sleeps_leaves_room_and_busy_threads_share_evenly() {
        let cache = ReadCache::new(64 << 20, 2, ShardCount::DEFAULT).unwrap();
        let (counters, room) = (cache.used(), cache.limit() / 8 * 7 - cache.used());
        let sleeper = cache.grant(0, usize::MAX);
        assert_eq!(sleeper, room / 2);
        let mut busy = [0; 3];
        for turn in 0..60 {
            busy[turn % 3] = cache.grant(busy[turn % 3], usize::MAX);
            assert!(cache.used() < cache.limit());
        }
        assert!(busy.iter().all(|held| held.abs_diff(room / 8) < 1000), "{busy:?}");
        busy.into_iter().chain([sleeper]).for_each(|held| assert_eq!(cache.grant(held, 0), 0));
        assert_eq!(cache.used(), counters);
    }

    #[test]
    fn dozens_of_threads_that_sleep_leave_a_small_share_and_never_exceed_the_limit() {
        let cache = ReadCache::new(64 << 20, 2, ShardCount::DEFAULT).unwrap();
        let shares: Vec<usize> = (0..100).map(|_| cache.grant(0, usize::MAX)).collect();
        assert_eq!((shares[35], shares[99], cache.used()), (256 << 10, 0, cache.limit()));
    }

    #[test]
    fn a_budget_without_room_for_values_makes_no_cache_and_a_huge_one_bounds_its_counters() {
        assert!(
            ReadCache::new(0, 1, ShardCount::DEFAULT).is_none()
                && ReadCache::new((16 << 10) - 1, 1, ShardCount::DEFAULT).is_none()
        );
        assert_eq!(ReadCache::new(u64::MAX, 1, ShardCount::DEFAULT).unwrap().used(), COUNTERS.1 * 4);
    }
}

//! Which reads the application's threads may answer from their caches of one core's keys.
//!
//! A solo core counts every change, so its stamps serve all levels. A core of a cluster counts changes as they reach
//! it. Its stamps serve only reads that may be old, and only while it renews this lease: a core that stands still
//! cannot notice that its node was replaced.
//! They serve linearizable reads of a shard while its copy has a [read lease](LeaseEnds).
//!
//! Contract: a thread looks at the lease before it checks a stamp.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use gridkv_cluster::log::LeaseEnds;
use gridkv_cluster::quorum::Level;
use gridkv_engine::Millis;
use gridkv_engine::hash::{ShardCount, ShardId};

use crate::clock::lease_ms;

const LEASE_MS: Millis = 500;
/// The shortest time between two renewals. Each costs every reading thread a miss of the CPU's cache.
const RENEWAL_MS: Millis = 50;

/// The levels that a core's stamps serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum CachedLevels {
    All,
    /// The cluster's quorums do not overlap.
    OneAndDefault,
    One,
}

/// Only its core writes it.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct CacheLease {
    levels: AtomicU8,
    /// In milliseconds since `started`.
    until: AtomicU64,
    started: Instant,
    pub(crate) ends: LeaseEnds,
}

impl CacheLease {
    pub(super) fn new(shards: ShardCount) -> CacheLease {
        CacheLease {
            levels: AtomicU8::new(CachedLevels::All as u8),
            until: AtomicU64::new(0),
            started: Instant::now(),
            ends: LeaseEnds::new(shards),
        }
    }

    #[inline]
    fn now(&self) -> Millis {
        self.started.elapsed().as_millis() as Millis
    }

    /// Whether a read at this level may use a current stamp.
    #[inline(always)]
    pub(crate) fn serves(&self, level: Level) -> bool {
        let levels = self.levels.load(Ordering::Acquire);
        let may_be_old = || match level {
            Level::Quorum => levels == CachedLevels::OneAndDefault as u8,
            level => matches!(level, Level::One | Level::Exactly(0 | 1)),
        };
        levels == CachedLevels::All as u8 || may_be_old() && self.now() < self.until.load(Ordering::Acquire)
    }

    /// Whether it may do so all the same, under a read lease.
    #[inline]
    pub(crate) fn serves_leased(&self, level: Level, shard: ShardId) -> bool {
        level != Level::All && self.ends.serves(shard, lease_ms)
    }

    /// If the levels change, `outdate` must first outdate all stamps: they were given for other levels.
    pub(crate) fn set_levels(&self, levels: CachedLevels, outdate: impl FnOnce()) {
        if self.levels.load(Ordering::Relaxed) != levels as u8 {
            outdate();
            self.levels.store(levels as u8, Ordering::Release);
        }
    }

    /// Extends the lease, or ends it if the node is cut off.
    pub(crate) fn renew(&self, is_cut_off: bool) {
        let until = if is_cut_off { 0 } else { self.now() + LEASE_MS };
        if until.abs_diff(self.until.load(Ordering::Relaxed)) >= RENEWAL_MS {
            self.until.store(until, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_core_of_a_cluster_serves_reads_that_may_be_old_while_it_runs_and_is_not_cut_off() {
        let served = |lease: &CacheLease| [Level::One, Level::Quorum, Level::All].map(|level| lease.serves(level));
        let (mut lease, mut outdated) = (CacheLease::new(ShardCount::DEFAULT), 0);
        // Its clock stands at 0.
        lease.started += Duration::from_secs(3600);
        assert_eq!(served(&lease), [true; 3]);
        lease.renew(false);
        for levels in [CachedLevels::OneAndDefault, CachedLevels::One, CachedLevels::One] {
            lease.set_levels(levels, || outdated += 1);
            assert_eq!(served(&lease), [true, levels == CachedLevels::OneAndDefault, false]);
        }
        lease.renew(true);
        assert_eq!((served(&lease), outdated), ([false; 3], 2));
        lease.renew(false);
        lease.started = Instant::now() - Duration::from_millis(LEASE_MS);
        assert_eq!(served(&lease), [false; 3]);
    }
}

//! The ends of a core's leases, for the threads that cache its values.
//!
//! Contract: a thread asks here first, and then checks the [stamp](gridkv_engine::changes) of its value. If both hold,
//! that value was the present one when it asked. A stamp does not show a lock, so a shard with one has no end here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use gridkv_engine::Millis;
use gridkv_engine::hash::{ShardCount, ShardId};

/// A clone shares the times, which are those of the lease clock.
#[derive(Clone, Debug)]
pub struct LeaseEnds {
    /// By shard; 0 without a lease. Only the core writes them.
    ends: Arc<[AtomicU64]>,
    renew_at: Arc<AtomicU64>,
}

/// A thread that is to ask the core may be slow, or its future dropped. So another one is sent after so long.
const AGAIN_MS: Millis = 10;

impl LeaseEnds {
    /// No shard has a lease.
    pub fn new(shards: ShardCount) -> LeaseEnds {
        LeaseEnds { ends: (0..shards.get()).map(|_| AtomicU64::new(0)).collect(), renew_at: Arc::default() }
    }

    /// Whether the core asks for leases, so that values are worth keeping.
    pub fn are_used(&self) -> bool {
        self.renew_at.load(Ordering::Relaxed) > 0
    }

    /// Whether current stamps of a shard show present values. `clock` is read after the end is loaded.
    #[inline]
    pub fn holds(&self, shard: ShardId, clock: impl FnOnce() -> Millis) -> bool {
        let end = self.ends[shard.index()].load(Ordering::Acquire);
        end > 0 && clock() < end
    }

    /// The same, but false for one caller when the leases are to be renewed. Its read must go to the core.
    #[inline]
    pub fn serves(&self, shard: ShardId, clock: impl FnOnce() -> Millis) -> bool {
        self.holds(shard, || {
            let (now, relaxed) = (clock(), Ordering::Relaxed);
            let renews = self.renew_at.try_update(relaxed, relaxed, |at| (at <= now).then_some(now + AGAIN_MS));
            if renews.is_ok() { Millis::MAX } else { now }
        })
    }

    #[inline]
    pub(super) fn set(&self, shard: ShardId, end: Millis) {
        // Each store costs the readers a miss of the CPU's cache.
        if self.ends[shard.index()].load(Ordering::Relaxed) != end {
            self.ends[shard.index()].store(end, Ordering::Release);
        }
    }

    pub(super) fn set_renewal(&self, at: Millis) {
        self.renew_at.store(at, Ordering::Relaxed);
    }
}

//! The system's clock and random numbers.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use gridkv_engine::reply::Reply;
use gridkv_net::system::CLOCK_WITH_SUSPEND;
use rustix::time::clock_gettime;

/// A hundred years.
const MOST_AHEAD_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

/// The wall clock in unix milliseconds.
pub(crate) fn unix_ms() -> u64 {
    unix_us() / 1000
}

/// The wall clock in unix microseconds.
pub(crate) fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
}

/// The clock by which the keys of a node expire: the wall clock, unless a test has moved it. A clone shares it.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeClock {
    ahead_ms: Arc<AtomicU64>,
}

impl NodeClock {
    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        unix_ms() + self.ahead_ms.load(Ordering::Acquire)
    }

    pub(crate) fn now_us(&self) -> u64 {
        unix_us() + 1000 * self.ahead_ms.load(Ordering::Acquire)
    }

    /// Moves it forward. Returns false, and does not, if it would be more than [`MOST_AHEAD_MS`] ahead.
    pub(crate) fn advance(&self, ms: u64) -> bool {
        let add = |ahead: u64| ahead.checked_add(ms).filter(|sum| *sum <= MOST_AHEAD_MS);
        self.ahead_ms.try_update(Ordering::SeqCst, Ordering::SeqCst, add).is_ok()
    }
}

/// The clock of read leases, in milliseconds above 0. Unlike `Instant`, it goes on while the machine is suspended.
#[inline]
pub(crate) fn lease_ms() -> u64 {
    let now = clock_gettime(CLOCK_WITH_SUSPEND);
    1 + now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// The reply of `TIME` at that time.
pub(crate) fn write_micros(now: u64, out: &mut dyn Reply) {
    out.array(2);
    out.bulk((now / 1_000_000).to_string().as_bytes());
    out.bulk((now % 1_000_000).to_string().as_bytes());
}

/// A seed that nobody can guess.
pub(crate) fn random_seed() -> u64 {
    RandomState::new().hash_one("gridkv")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_differ() {
        assert_ne!(random_seed(), random_seed());
    }
}

//! The system's clock and random numbers.
//!
//! If the wall clock of one member steps ahead, its keys would expire on all nodes before the cluster has noticed. So a
//! node with other members *holds such a step back* until most of them agree with it.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use gridkv_engine::reply::Reply;
use gridkv_net::system::CLOCK_WITH_SUSPEND;
use rustix::time::clock_gettime;

/// A hundred years.
const MOST_AHEAD_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

/// The wall clock is compared with the monotonic one so often. It may gain as much again without being held back.
const STEP_US: u64 = 200_000;

/// All nodes of a process have one wall clock.
static STEPS: ClockSteps = ClockSteps::new();

#[derive(Debug)]
struct ClockSteps {
    /// Up to this time the wall clock is taken as it is.
    trusted_until_us: AtomicU64,
    /// The wall clock minus the monotonic one, as last accepted.
    offset_us: AtomicI64,
    guards: AtomicUsize,
}

impl ClockSteps {
    const fn new() -> ClockSteps {
        ClockSteps { trusted_until_us: AtomicU64::new(0), offset_us: AtomicI64::new(0), guards: AtomicUsize::new(0) }
    }

    #[inline]
    fn steady(&self, wall_us: u64, monotonic_us: fn() -> u64) -> u64 {
        if wall_us <= self.trusted_until_us.load(Ordering::Relaxed) {
            wall_us
        } else {
            self.compare(wall_us, monotonic_us())
        }
    }

    #[cold]
    fn compare(&self, wall_us: u64, monotonic_us: u64) -> u64 {
        let expected_us = monotonic_us.saturating_add_signed(self.offset_us.load(Ordering::Relaxed));
        if wall_us > expected_us + STEP_US && self.guards.load(Ordering::Acquire) > 0 {
            return expected_us;
        }
        // A thread that was preempted between its two readings must not make the right time look like a step.
        if wall_us + STEP_US >= expected_us || self.guards.load(Ordering::Acquire) == 0 {
            self.accept(wall_us, monotonic_us);
        }
        wall_us
    }

    fn accept(&self, wall_us: u64, monotonic_us: u64) {
        self.offset_us.store(wall_us.cast_signed() - monotonic_us.cast_signed(), Ordering::Relaxed);
        self.trusted_until_us.store(wall_us + STEP_US, Ordering::Relaxed);
    }
}

/// Steps of the wall clock are held back while one exists.
#[derive(Debug)]
pub(crate) struct StepGuard(());

impl StepGuard {
    pub(crate) fn new() -> StepGuard {
        unix_us();
        STEPS.guards.fetch_add(1, Ordering::Release);
        StepGuard(())
    }

    /// Most members agree with the wall clock as it is now.
    pub(crate) fn accept_clock(&self) {
        let monotonic_us = monotonic_us();
        STEPS.accept(system_us(), monotonic_us);
    }
}

impl Drop for StepGuard {
    fn drop(&mut self) {
        STEPS.guards.fetch_sub(1, Ordering::Release);
    }
}

/// The wall clock in unix milliseconds, without a step that is held back.
pub(crate) fn unix_ms() -> u64 {
    unix_us() / 1000
}

/// The same in microseconds.
pub(crate) fn unix_us() -> u64 {
    STEPS.steady(system_us(), monotonic_us)
}

/// The wall clock as the system has it, in unix microseconds.
#[inline]
pub(crate) fn system_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
}

fn monotonic_us() -> u64 {
    let now = clock_gettime(CLOCK_WITH_SUSPEND);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1000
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
    1 + monotonic_us() / 1000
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
    fn a_member_holds_a_step_ahead_back_until_it_is_accepted() {
        const SECOND: u64 = 1_000_000;
        let (steps, start, hour) = (ClockSteps::new(), 1_800_000_000 * SECOND, 3600 * SECOND);
        assert_eq!(steps.steady(start, || 5 * SECOND), start, "a node that is alone takes any clock");
        steps.guards.store(1, Ordering::Release);
        assert_eq!(steps.steady(start + hour, || 5 * SECOND), start);
        assert_eq!(steps.steady(start + hour + SECOND, || 6 * SECOND), start + SECOND);
        assert_eq!(steps.steady(start + 2 * SECOND, || 7 * SECOND), start + 2 * SECOND, "it has been corrected");
        assert_eq!(steps.steady(start + 3 * SECOND, || 9 * SECOND), start + 3 * SECOND, "a reading may be old");
        assert_eq!(steps.steady(start + 5 * SECOND, || 10 * SECOND), start + 5 * SECOND);
        steps.accept(start + hour, 10 * SECOND);
        assert_eq!(steps.steady(start + hour + SECOND, || 11 * SECOND), start + hour + SECOND);
    }

    #[test]
    fn seeds_differ() {
        assert_ne!(random_seed(), random_seed());
    }
}

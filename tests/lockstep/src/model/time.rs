//! Virtual time, and what the clocks of one machine make of it.

/// A duration, or the time since the start of the run.
pub(crate) type Nanos = u64;

pub(crate) const MICRO: Nanos = 1_000;
pub(crate) const MILLI: Nanos = 1_000_000;
pub(crate) const SECOND: Nanos = 1_000_000_000;
pub(crate) const NEVER: Nanos = Nanos::MAX;

/// The true date at the start of a run. It is a midnight, so the times in a node's log match those of the history.
const FIRST_DATE: Nanos = 21_915 * 86_400 * SECOND;

pub(crate) fn seconds(time: Nanos) -> String {
    format!("{}.{:06}", time / SECOND, time % SECOND / MICRO)
}

/// The true date of a time, as commands name it.
pub(crate) fn unix_millis(time: Nanos) -> u64 {
    (FIRST_DATE + time) / MILLI
}

/// The monotonic clock and the wall clock of one machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineClock {
    /// The monotonic clock at the start of the run.
    pub(crate) uptime: Nanos,
    /// How many microseconds both clocks count in a true second.
    pub(crate) rate: u64,
    /// By how many nanoseconds the wall clock was set wrong.
    pub(crate) error: i64,
}

impl MachineClock {
    pub(crate) fn monotonic(&self, now: Nanos) -> Nanos {
        self.uptime + now * self.rate / 1_000_000
    }

    /// How far the wall clock is ahead of the monotonic one.
    pub(crate) fn wall_lead(&self) -> Nanos {
        (FIRST_DATE - self.uptime).saturating_add_signed(self.error)
    }

    pub(crate) fn wall(&self, now: Nanos) -> Nanos {
        self.monotonic(now) + self.wall_lead()
    }

    /// The first true time at which the monotonic clock shows `reading` or more.
    pub(crate) fn when(&self, reading: Nanos) -> Nanos {
        reading.saturating_sub(self.uptime).checked_mul(1_000_000).map_or(NEVER, |scaled| scaled.div_ceil(self.rate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_ends_at_its_reading_whatever_the_rate() {
        for rate in [999_801, 1_000_000, 1_000_199] {
            let (clock, reading) = (MachineClock { uptime: 7 * SECOND, rate, error: 0 }, 19 * SECOND + 1);
            assert!(clock.monotonic(clock.when(reading)) >= reading);
            assert!(clock.monotonic(clock.when(reading) - 1) < reading);
            assert_eq!(clock.when(NEVER), NEVER);
        }
    }
}

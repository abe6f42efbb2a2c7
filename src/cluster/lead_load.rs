//! Whether the lead of a spread generation is the limit of ordered pipelines. Pure.

use std::time::Duration;

/// The shortest time over which the load is taken.
const WINDOW: Duration = Duration::from_secs(2);
/// The share of its time from which on a core has none to spare.
const LIMIT: f32 = 0.9;
/// A core with fewer batches in a window is busy with other work.
const LEAST_BATCHES: u64 = 100;

/// What a core has done until some time since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeadTotals {
    pub(crate) now: Duration,
    pub(crate) busy_time: Duration,
    /// It falls when a generation ends.
    pub(crate) batches: u64,
}

#[derive(Debug, Default)]
pub(crate) struct LeadLoad {
    /// At the beginning of the present window.
    began: LeadTotals,
    was_at_limit: bool,
}

impl LeadLoad {
    #[inline]
    pub(crate) fn on_tick(&mut self, totals: LeadTotals) {
        if totals.now >= self.began.now + WINDOW {
            let before = std::mem::replace(&mut self.began, totals);
            let share = totals.busy_time.saturating_sub(before.busy_time).div_duration_f32(totals.now - before.now);
            self.was_at_limit = share >= LIMIT && totals.batches >= before.batches + LEAST_BATCHES;
        }
    }

    /// By the last window. A core that rests has no ticks.
    pub(crate) fn is_at_limit(&self, now: Duration) -> bool {
        self.was_at_limit && now < self.began.now + 2 * WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_busy_window_with_many_batches_counts() {
        let mut load = LeadLoad::default();
        let mut after = |now, busy, batches| {
            let [now, busy_time] = [now, busy].map(Duration::from_millis);
            load.on_tick(LeadTotals { now, busy_time, batches });
            [now, now + 2 * WINDOW].map(|asked| load.is_at_limit(asked))
        };
        assert_eq!([after(1000, 1000, 500), after(2000, 1900, 900)], [[false; 2], [true, false]]);
        assert_eq!([after(4000, 3000, 2000), after(6000, 5000, 2002)], [[false; 2]; 2]);
    }
}

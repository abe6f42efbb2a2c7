//! Whether the lead of a spread era is the limit of ordered writes. Pure.

use std::time::Duration;

/// The shortest time over which the load is taken.
pub(crate) const WINDOW: Duration = Duration::from_secs(2);
/// The share of its time from which on a core has none to spare.
const LIMIT: f32 = 0.9;

/// The load of a core, from its time since the start and its busy time.
#[derive(Debug, Default)]
pub(crate) struct LeadLoad {
    /// Both at the beginning of the present window.
    began: (Duration, Duration),
    /// That of the last window.
    busy_share: f32,
}

impl LeadLoad {
    #[inline]
    pub(crate) fn on_tick(&mut self, now: Duration, busy_time: Duration) {
        if now >= self.began.0 + WINDOW {
            let (then, before) = std::mem::replace(&mut self.began, (now, busy_time));
            self.busy_share = busy_time.saturating_sub(before).div_duration_f32(now - then);
        }
    }

    pub(crate) fn is_at_limit(&self) -> bool {
        self.busy_share >= LIMIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_busy_window_counts() {
        let mut load = LeadLoad::default();
        let mut after = |now, busy| {
            load.on_tick(Duration::from_millis(now), Duration::from_millis(busy));
            load.is_at_limit()
        };
        let seen = [after(1000, 1000), after(2000, 1900), after(3000, 1900), after(4000, 3000)];
        assert_eq!(seen, [false, true, true, false]);
    }
}

//! Whether an idle core looks for work for a while before it sleeps.
//!
//! That saves a wake-up if the next request comes soon, and only burns CPU time if it does not. The last pauses tell
//! which to expect. Uses no clock.

use std::time::Duration;

/// Long pauses in a row after which a core sleeps at once. One short pause makes it spin again, so bursts keep it
/// spinning.
const PATIENCE: u32 = 4;
/// A pause of this many times the spin is still short: one that the core has slept through includes the wake-up.
const SHORT_PAUSE: u32 = 4;
/// One pause of this many times the spin is enough: the messages of an idle cluster come in pairs, and are no burst.
const IDLE_PAUSE: u32 = 1000;

pub(super) struct SpinHabit {
    most: Duration,
    long_pauses: u32,
}

impl SpinHabit {
    /// For a core that may spin for `most`.
    pub(super) fn new(most: Duration) -> SpinHabit {
        SpinHabit { most, long_pauses: 0 }
    }

    /// Work has come after this pause.
    pub(super) fn on_pause(&mut self, pause: Duration) {
        self.long_pauses = match pause {
            _ if pause <= self.most.saturating_mul(SHORT_PAUSE) => 0,
            _ if pause >= self.most.saturating_mul(IDLE_PAUSE) => PATIENCE,
            _ => PATIENCE.min(self.long_pauses + 1),
        };
    }

    /// Whether the next work is probably far away.
    #[inline]
    pub(super) fn is_calm(&self) -> bool {
        self.long_pauses == PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_stops_spinning_for_rare_requests_and_not_for_bursts() {
        let (mut habit, [short, long]) =
            (SpinHabit::new(Duration::from_micros(50)), [80, 5000].map(Duration::from_micros));
        for pause in [long, long, short].repeat(10) {
            habit.on_pause(pause);
            assert!(!habit.is_calm());
        }
        (0..PATIENCE).for_each(|_| habit.on_pause(long));
        assert!(habit.is_calm());
        habit.on_pause(short);
        assert!(!habit.is_calm());
        habit.on_pause(Duration::from_millis(100));
        assert!(habit.is_calm(), "the core has been idle");
    }
}

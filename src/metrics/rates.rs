//! The present traffic of a core, for `INFO`.
//!
//! The core's background work records its totals up to ten times a second. A rate is the difference between the oldest
//! and the newest record, 1.5 s apart. Requests pay nothing for it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Shortest time between two records.
const APART: Duration = Duration::from_millis(100);
/// Number of records kept, as in Redis.
const NOTES: usize = 16;

/// Traffic, in total or per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    /// Commands.
    pub operations: f64,
    /// Bytes received from clients.
    pub bytes_in: f64,
    /// Bytes sent to clients.
    pub bytes_out: f64,
}

impl Traffic {
    pub(crate) fn add(self, other: Traffic) -> Traffic {
        Traffic {
            operations: self.operations + other.operations,
            bytes_in: self.bytes_in + other.bytes_in,
            bytes_out: self.bytes_out + other.bytes_out,
        }
    }
}

/// The latest totals of a core, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rates {
    notes: VecDeque<(Instant, Traffic)>,
}

impl Rates {
    /// Whether it is time for another record.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.notes.back().is_none_or(|(last, _)| now.duration_since(*last) >= APART)
    }

    pub(crate) fn note(&mut self, now: Instant, totals: Traffic) {
        // A core at rest makes fewer records.
        let is_old = |(at, _): &(Instant, Traffic)| now.duration_since(*at) >= APART * NOTES as u32;
        while self.notes.len() == NOTES || self.notes.len() > 1 && self.notes.front().is_some_and(is_old) {
            self.notes.pop_front();
        }
        self.notes.push_back((now, totals));
    }

    /// The core's traffic per second.
    pub(crate) fn per_second(&self) -> Traffic {
        let (Some((from, before)), Some((to, after))) = (self.notes.front(), self.notes.back()) else {
            return Traffic::default();
        };
        let seconds = to.duration_since(*from).as_secs_f64();
        let rate = |before: f64, after: f64| if seconds > 0.0 { (after - before) / seconds } else { 0.0 };
        Traffic {
            operations: rate(before.operations, after.operations),
            bytes_in: rate(before.bytes_in, after.bytes_in),
            bytes_out: rate(before.bytes_out, after.bytes_out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_of_the_last_moments_and_falls_to_nothing() {
        let mut rates = Rates::default();
        let start = Instant::now();
        assert_eq!(rates.per_second(), Traffic::default());
        let mut totals = Traffic::default();
        for step in 0..40 {
            let now = start + APART * step;
            assert!(rates.is_due(now) && !rates.is_due(now - APART / 2) | (step == 0));
            rates.note(now, totals);
            if step < 20 {
                totals = totals.add(Traffic { operations: 50.0, bytes_in: 2000.0, bytes_out: 500.0 });
            }
            if step == 19 {
                let Traffic { operations, bytes_in, bytes_out } = rates.per_second();
                assert_eq!((operations.round(), bytes_in.round(), bytes_out.round()), (500.0, 20_000.0, 5_000.0));
            }
        }
        assert_eq!(rates.per_second(), Traffic::default());
    }
}

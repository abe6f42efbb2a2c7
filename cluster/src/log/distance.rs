//! How far away the other end of a link is: the shortest of its recent round trips.
//!
//! A batch that leaves anyway asks for an echo once a second. Queues, disks and busy cores only lengthen a round trip,
//! so the shortest shows the network. Patience and the size of pages follow it.

use gridkv_engine::Millis;

/// The time between two samples, once there are enough.
const SAMPLE_MS: Millis = 1000;
const SAMPLES: usize = 8;
const FEWEST_SAMPLES: usize = 3;
/// No link counts as longer.
const FARTHEST_MS: u16 = 400;
/// Up to this distance a page is never waited for much longer than it takes to apply.
const NEAR_MS: Millis = 2;
/// A page may wait behind those of other shards for so many round trips, its own included.
pub(super) const TRIPS_FOR_PAGE: Millis = 5;
/// Most times that a page grows.
const MOST_STRETCH: Millis = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct LinkDistance {
    /// The round that is being timed, and when it left.
    timed: Option<(u64, Millis)>,
    next_at: Millis,
    samples: [u16; SAMPLES],
    taken: usize,
    ms: u16,
}

impl LinkDistance {
    /// The round trip; 0 while it is not known, or too short to matter.
    #[inline]
    pub(super) fn ms(&self) -> Millis {
        Some(self.ms.into()).filter(|ms| *ms > NEAR_MS).unwrap_or(0)
    }

    /// How many times as much must be under way as on a short link.
    pub(super) fn stretch(&self) -> usize {
        (2 * self.ms().saturating_sub(NEAR_MS)).clamp(1, MOST_STRETCH) as usize
    }

    /// A batch of this round leaves. Returns whether it must ask for an echo.
    #[inline]
    pub(super) fn on_batch(&mut self, now: Millis, round: u64) -> bool {
        let is_due = now >= self.next_at;
        if is_due {
            (self.timed, self.next_at) = (Some((round, now)), now + SAMPLE_MS);
        }
        is_due
    }

    /// The peer has echoed a round.
    #[inline]
    pub(super) fn on_echo(&mut self, now: Millis, round: u64) {
        if let Some((_, left_at)) = self.timed.take_if(|(timed, _)| *timed <= round) {
            self.add(now.saturating_sub(left_at));
        }
    }

    /// One of the two ends is busy, so the next echo says nothing about the network.
    pub(super) fn on_stall(&mut self) {
        self.timed = None;
    }

    #[cold]
    fn add(&mut self, ms: Millis) {
        self.samples[self.taken % SAMPLES] = ms.min(FARTHEST_MS.into()) as u16;
        self.taken += 1;
        match self.taken < FEWEST_SAMPLES {
            true => self.next_at = 0,
            false => self.ms = self.samples.into_iter().take(self.taken).min().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_is_the_shortest_recent_round_trip() {
        let (mut distance, mut now) = (LinkDistance::default(), 0);
        let mut after = |trips: &[Millis]| {
            for ms in trips {
                now += SAMPLE_MS;
                assert!(distance.on_batch(now, now) && !distance.on_batch(now + 1, now + 1));
                distance.on_echo(now + 1, now - 1);
                distance.on_echo(now + ms, now);
            }
            (distance.ms(), distance.stretch())
        };
        assert_eq!(after(&[900, 20]), (0, 1));
        assert_eq!(after(&[300]), (20, 32));
        assert_eq!(after(&[1, 700, 700, 700]), (0, 1));
        assert_eq!(after(&[700; 5]), (400, 32));
    }
}

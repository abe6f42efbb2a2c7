//! When the lead of a spread generation lets cores write their parts before they all agree.
//!
//! Few batches meet a refusal, and the agreement costs a round trip. So a *speculative* order has the number of its
//! batch, and a core that refuses nothing writes its parts at once. If another core refuses an earlier command, that
//! is a *miss*: those parts cannot be undone. The lead then leaves the batch incomplete and closes the generation,
//! whose cut drops it. That is safe, but it stops all batches for a moment.
//!
//! So the lead is *cautious* for a while after each batch that was a miss, or would have been one. Each miss doubles
//! that time. It is also cautious for a moment after each new map: while the control plane is busy, a miss takes long
//! to end.
//!
//! Not here: the course of a batch (`lead`).

use gridkv_engine::Millis;

/// The caution lasts at most 2^6 times its least time.
const MOST_DOUBLINGS: u32 = 6;
/// After a map it lasts for one of so many parts of that time.
const PARTS_AFTER_MAP: Millis = 10;
/// Earlier misses are forgotten after so many times the least time without one.
const FORGOTTEN_AFTER: Millis = 360;

/// It outlasts generations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeadCaution {
    until: Millis,
    doublings: u32,
    missed_at: Option<Millis>,
}

impl LeadCaution {
    #[inline]
    pub(crate) fn may_speculate(&self, now: Millis) -> bool {
        self.until <= now
    }

    pub(crate) fn on_map(&mut self, now: Millis, least_ms: Millis) {
        self.until = self.until.max(now + least_ms / PARTS_AFTER_MAP);
    }

    /// A core has run a command that another one has refused.
    pub(crate) fn on_overrun(&mut self, now: Millis, least_ms: Millis, is_miss: bool) {
        if self.missed_at.take_if(|at| *at + FORGOTTEN_AFTER * least_ms <= now).is_some() {
            self.doublings = 0;
        }
        if is_miss && self.missed_at.replace(now).is_some() {
            self.doublings = MOST_DOUBLINGS.min(self.doublings + 1);
        }
        self.until = now + (least_ms << self.doublings);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_miss_doubles_the_caution_up_to_a_limit_until_misses_are_forgotten() {
        let mut caution = LeadCaution::default();
        let mut lasts = |now, is_miss| {
            caution.on_overrun(now, 10, is_miss);
            (now..).find(|later| caution.may_speculate(*later)).unwrap() - now
        };
        assert_eq!([lasts(0, false), lasts(20, true), lasts(40, true), lasts(50, false)], [10, 10, 20, 20]);
        assert_eq!([1, 2, 3, 4, 5, 6].map(|nth| lasts(nth * 1000, true)), [40, 80, 160, 320, 640, 640]);
        assert_eq!(lasts(9600, true), 10);
        caution.on_map(9700, 10);
        assert_eq!([9700, 9701].map(|now| caution.may_speculate(now)), [false, true]);
    }
}

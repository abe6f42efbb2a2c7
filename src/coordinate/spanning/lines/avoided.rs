//! The keys and scripts that a core does not join for a while (`unsequenced/joining`).

use std::time::{Duration, Instant};

use gridkv_engine::hash::NumberMap;

/// From so many transactions in the line of a key on, the key is left out.
pub(super) const CROWD: u32 = 3;
const MOST_AVOIDED: usize = 4096;
const AVOIDED_FOR: Duration = Duration::from_secs(5);

/// The hashes of the keys and scripts that are not joined, each with the end of that.
#[derive(Default)]
pub(super) struct AvoidedHashes {
    until: NumberMap<u64, Instant>,
    /// When all have ended.
    last: Option<Instant>,
}

impl AvoidedHashes {
    pub(super) fn add(&mut self, hash: u64, now: Instant) {
        if self.until.len() >= MOST_AVOIDED || self.last.is_some_and(|last| last <= now) {
            self.until.clear();
        }
        self.until.insert(hash, *self.last.insert(now + AVOIDED_FOR));
    }

    pub(super) fn has(&self, hash: u64, now: Instant) -> bool {
        self.until.get(&hash).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_avoided_for_a_while_and_their_number_is_bounded() {
        let (mut avoided, now) = (AvoidedHashes::default(), Instant::now());
        (0..3 * MOST_AVOIDED as u64).for_each(|hash| avoided.add(hash, now));
        let last = 3 * MOST_AVOIDED as u64 - 1;
        assert!(avoided.until.len() <= MOST_AVOIDED && avoided.has(last, now) && !avoided.has(last + 1, now));
        assert!(!avoided.has(last, now + AVOIDED_FOR));
    }
}

//! Which works of a pipeline run as one transaction although each could run by itself.
//!
//! A script may use any key, so the next one must wait for its commit: a round trip for each. *Joined*, they take two
//! for all, and keep their order on each key. That is only ever a shortcut. If it fails, nothing is done, and they run
//! one by one.
//!
//! Joining locks keys that would otherwise need no lock. So a core remembers for a while where that has not paid: a key
//! that many want, a long value, a script that ends its round. Work with those runs by itself.

use std::time::{Duration, Instant};

use gridkv_engine::hash::NumberMap;

use crate::coordinate::work::PlacedWork;

/// A joined round takes two round trips, so fewer turns at different shards gain nothing.
pub(super) const LEAST_TURNS: usize = 3;
/// Most bytes that are copied for a joined round.
pub(super) const MOST_LENT: usize = 256 << 10;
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

/// The hashes of the scripts of some work.
pub(super) fn scripts_of(placed: &PlacedWork) -> impl Iterator<Item = u64> {
    placed.work.sources.iter().map(|source| xxhash_rust::xxh3::xxh3_64(&source.name))
}

/// The same with those of its keys.
pub(super) fn hashes_of(placed: &PlacedWork) -> impl Iterator<Item = u64> {
    placed.keys.hashes().map(|hash| hash.0).chain(scripts_of(placed))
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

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

use crate::coordinate::spanning::host::prepares;
use crate::coordinate::spanning::lines::CoreLines;
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;

/// A joined round takes two round trips, so fewer turns at different shards gain nothing.
pub(in crate::coordinate::spanning) const LEAST_TURNS: usize = 3;
/// Most bytes that are copied for a joined round.
pub(in crate::coordinate::spanning) const MOST_LENT: usize = 256 << 10;
/// From so many transactions in the line of a key on, the key is left out.
pub(in crate::coordinate::spanning) const CROWD: u32 = 3;
const MOST_AVOIDED: usize = 4096;
const AVOIDED_FOR: Duration = Duration::from_secs(5);

/// Joins the next works of a pipeline to a round, if that is worth it.
pub(in crate::coordinate::spanning) fn extend(
    core: &CoreRc,
    round: &mut Vec<PlacedWork>,
    next: impl Iterator<Item = PlacedWork>,
) {
    let (now, owners, alike, lines) = (Instant::now(), &core.topology.owners, round.len(), CoreLines::of(core));
    let may_join = |placed: &PlacedWork| !placed.keys.is_empty() && !lines.avoids_any(hashes_of(placed), now);
    if owners.spans()
        && !owners.together.is_loose()
        && prepares(core)
        && core.replicated_log().is_some_and(|log| !log.view().quarantined)
        && round.iter().all(may_join)
    {
        round.extend(next.take_while(may_join));
        let places = Vec::from_iter(round.iter().map(|placed| placed.keys.shard(owners.keyspace())));
        let turns = places.chunk_by(|a, b| a == b).map(|alike| if alike[0].is_some() { 1 } else { 2 });
        match turns.sum::<usize>() >= LEAST_TURNS {
            true => round.iter_mut().for_each(|placed| placed.is_joined = true),
            false => round.truncate(alike),
        }
    }
}

/// A joined round has failed.
pub(in crate::coordinate::spanning) fn avoid_keys(core: &CoreRc, round: &[PlacedWork]) {
    CoreLines::of(core).avoid(round.iter().flat_map(|placed| placed.keys.hashes()).map(|hash| hash.0));
}

/// So many works of a joined round have run. If those are few, the locks of the others were in vain, and would be again.
pub(in crate::coordinate::spanning) fn on_commit(core: &CoreRc, round: &[&PlacedWork], ran: usize) {
    if (1..round.len().min(LEAST_TURNS)).contains(&ran) {
        CoreLines::of(core).avoid(scripts_of(round[ran - 1]));
    }
}

/// The hashes of the keys and scripts that are not joined, each with the end of that.
#[derive(Default)]
pub(in crate::coordinate::spanning) struct AvoidedHashes {
    until: NumberMap<u64, Instant>,
    /// When all have ended.
    last: Option<Instant>,
}

impl AvoidedHashes {
    pub(in crate::coordinate::spanning) fn add(&mut self, hash: u64, now: Instant) {
        if self.until.len() >= MOST_AVOIDED || self.last.is_some_and(|last| last <= now) {
            self.until.clear();
        }
        self.until.insert(hash, *self.last.insert(now + AVOIDED_FOR));
    }

    pub(in crate::coordinate::spanning) fn has(&self, hash: u64, now: Instant) -> bool {
        self.until.get(&hash).is_some_and(|until| now < *until)
    }
}

/// The hashes of the scripts of some work.
fn scripts_of(placed: &PlacedWork) -> impl Iterator<Item = u64> {
    placed.work.sources.iter().map(|source| xxhash_rust::xxh3::xxh3_64(&source.name))
}

/// The same with those of its keys.
fn hashes_of(placed: &PlacedWork) -> impl Iterator<Item = u64> {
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

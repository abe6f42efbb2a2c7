//! Which works of a pipeline run as one transaction although each could run by itself.
//!
//! A script may use any key, so the next one must wait for its commit: a round trip for each. *Joined*, they take two
//! for all, and keep their order on each key. That is only ever a shortcut. If it fails, nothing is done, and they run
//! one by one.
//!
//! Joining locks keys that would otherwise need no lock. So a core remembers for a while where that has not paid: a key
//! that many want, a long value, a script that ends its round. Work with those runs by itself.

use std::time::Instant;

use crate::coordinate::spanning::lines::CoreLines;
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;

/// A joined round takes two round trips, so fewer turns at different shards gain nothing.
pub(in crate::coordinate::spanning) const LEAST_TURNS: usize = 3;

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

/// So many works of a joined round have run. If those are few, the locks of the others were in vain, and would be
/// again.
pub(in crate::coordinate::spanning) fn on_end(core: &CoreRc, round: &[PlacedWork], ran: usize) {
    match ran {
        0 => CoreLines::of(core).avoid(round.iter().flat_map(|placed| placed.keys.hashes()).map(|hash| hash.0)),
        _ if ran < round.len().min(LEAST_TURNS) => CoreLines::of(core).avoid(scripts_of(&round[ran - 1])),
        _ => {}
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

//! `SCAN` and `RANDOMKEY`: the keys of a database on all cores of this node. [`super::scans`] asks other nodes.
//!
//! A cursor is a position in the 64-bit space of hashes, so it needs no memory here and never becomes invalid. The
//! core that owns the position continues. Each core has a contiguous range of shards, so a walk visits each core
//! once, in order. 0 begins a walk and ends it.
//!
//! **Promise**: a key that exists during a whole walk is returned at least once. A client that came to the port of one
//! core walks each core by itself, and gets only the keys of this one.

use gridkv_engine::command::scan::{Only, ScanOptions, cursor, scan_while};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::record::Entry;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::ValueType;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::request::shards_of;

use crate::clients::Caller;
use crate::clock;
use crate::cluster::Level;
use crate::commands::{Answered, Refused};
use crate::coordinate::walks;
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, each_core, on_core};
use crate::cores::topology::Topology;
use crate::data::{CoreState, scan_cursor};

/// A step reserves memory for its keys whenever they have grown by this much.
const RESERVED_AT_ONCE: usize = 16 << 10;

/// The keys of a step, with the memory for them and for their copies in the reply.
#[derive(Default)]
struct FoundKeys {
    keys: Vec<Vec<u8>>,
    bytes: usize,
    reserved: Reservation,
    /// There is no memory for more.
    is_full: bool,
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
///
/// One call examines about `count` keys of a core. If the core has no more and too few were found, it continues
/// with the next core, each at most once. It ends earlier when the memory for clients runs short.
pub(crate) async fn scan(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (mark, text) = walks::read_cursor(core, args[1]);
    let from = scan_cursor::read(&text, !caller.is_at_core && !core.topology.flushes.is_shared())?;
    let (options, wanted) = ScanOptions::parse_typed(&args[2..])?;
    let (next, FoundKeys { keys, reserved: _reserved, .. }) = match options.only {
        Some(Only::Others) => (None, FoundKeys::default()),
        _ => step(core, caller, from, &options, wanted).await?,
    };
    // It covers only this node.
    let next = walks::write_cursor(core, mark, cursor(next), Level::One).await?;
    out.array(2);
    out.bulk(next.to_string().as_bytes());
    out.array(keys.len());
    for key in &keys {
        out.bulk(key);
    }
    Ok(())
}

async fn step(
    core: &CoreRc,
    caller: &Caller,
    from: KeyHash,
    options: &ScanOptions<'_>,
    wanted: Option<ValueType>,
) -> Result<(Option<KeyHash>, FoundKeys), Refused> {
    let pattern: Option<Vec<u8>> = options.pattern.map(<[u8]>::to_vec);
    let only = options.only;
    let (database, only_core) = (caller.database, caller.is_at_core.then(|| core.id.index()));
    let (mut from, mut found) = (from, FoundKeys::default());
    if let Some(only) = only_core {
        // A walk begins at 0, which may be another core's.
        from = from.max(first_position(&core.topology, only).unwrap_or(from));
    }
    loop {
        let owner = core.topology.owners.owner_of(from).index();
        if only_core.is_some_and(|only| only != owner) {
            // The cursor is of another core's walk.
            return Ok((None, found));
        }
        let (pattern, count) = (pattern.clone(), options.count - found.keys.len());
        let look = move |core: &CoreRc| {
            let CoreState { store, mesh, now, .. } = &mut *core.state.borrow_mut();
            let options = ScanOptions { count, pattern: pattern.as_deref(), only };
            let next = scan_while(store, database, from, (&options, wanted), *now, &mut |key| {
                found.keys.push(key.to_vec());
                found.bytes += 2 * (key.len() + size_of::<Vec<u8>>());
                let missing = found.bytes.saturating_sub(found.reserved.bytes());
                if missing > RESERVED_AT_ONCE
                    && !mesh.budget().grant(&mut found.reserved, MemoryNeed::of(missing), Urgency::Ahead)
                {
                    mesh.budget().count(&mut found.reserved, found.bytes);
                    found.is_full = true;
                }
                !found.is_full
            });
            (next, found)
        };
        let next;
        (next, found) = on_core(core, owner, look).await.ok_or(ASK_ANOTHER)?;
        if next.is_some() {
            return Ok((next, found));
        }
        let behind = if only_core.is_some() { None } else { first_position(&core.topology, owner + 1) };
        match behind {
            Some(first) if found.keys.len() < options.count && !found.is_full => from = first,
            end => return Ok((end, found)),
        }
    }
}

/// The first position of a core's keys; `None` after the last core.
pub(crate) fn first_position(topology: &Topology, core: usize) -> Option<KeyHash> {
    let shards = u32::from(topology.owners.keyspace().shards.get());
    let range = (core < topology.cores()).then(|| shards_of(core, topology.cores(), shards))?;
    Some(topology.owners.keyspace().first_hash(ShardId(range.start as u16)))
}

/// `RANDOMKEY`: chooses a core in proportion to its keys, then a key of that core. Keys on cores with many expired
/// keys are a little less likely.
pub(crate) async fn random(core: &CoreRc, database: Database, out: &mut dyn Reply) -> Answered {
    let mut weights = each_core(core, move |core| core.state.borrow().store.count(database).keys).await;
    // If all keys of a core have expired, ask another core, each once.
    while let Some(chosen) = choose(&weights, clock::random_seed()) {
        let random = clock::random_seed();
        let look = move |core: &CoreRc| {
            let state = &mut *core.state.borrow_mut();
            let mut key = None;
            let mut keep = |entry: Entry<'_>| key = Some(Database::of(entry.key).1.to_vec());
            state.store.random_of(database, random, state.now, &mut keep);
            key
        };
        if let Some(key) = on_core(core, chosen, look).await.flatten() {
            out.bulk(&key);
            return Ok(());
        }
        weights[chosen] = 0;
    }
    out.null();
    Ok(())
}

/// Chooses an index with a probability proportional to its weight; `None` if all weights are 0.
pub(super) fn choose(weights: &[u64], random: u64) -> Option<usize> {
    let total: u64 = weights.iter().sum();
    let mut point = random.checked_rem(total)?;
    weights.iter().position(|&weight| {
        let here = point < weight;
        point = point.saturating_sub(weight);
        here
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use gridkv_engine::hash::Keyspace;

    #[test]
    fn a_choice_follows_the_weights() {
        let mut counts = [0; 4];
        for random in 0..60 {
            counts[choose(&[1, 0, 3, 2], random).unwrap()] += 1;
        }
        assert_eq!(counts, [10, 0, 30, 20]);
        assert_eq!(choose(&[0, 0], 7), None);
        assert_eq!(choose(&[], 7), None);
    }

    #[test]
    fn the_cores_share_all_positions_in_order() {
        for cores in [1, 2, 3, 20] {
            let inboxes = (0..cores).map(|_| crate::cores::inbox::tests::inbox()).collect();
            let topology = Topology::new(Keyspace::default(), inboxes, false);
            assert_eq!(first_position(&topology, 0), Some(KeyHash::MIN));
            assert_eq!(first_position(&topology, cores), None);
            for core in 0..cores {
                let first = first_position(&topology, core).unwrap();
                assert_eq!(topology.owners.owner_of(first).index(), core);
                if core > 0 {
                    assert_eq!(topology.owners.owner_of(KeyHash(first.0 - 1)).index(), core - 1);
                }
            }
        }
    }
}

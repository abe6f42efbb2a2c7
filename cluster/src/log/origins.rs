//! Which requests a log has had: the last id of each incarnation. Ids rise, so a retry with a higher one has not run.
//!
//! A log may remember an incarnation until its number is given again: after 65,536 epochs, or at once by voters with
//! old directories. So each incarnation counts from a place of its own among the 2^55 ids, which is a hash of its
//! identity. A retry is never far behind the last id, so one that is far ahead is a namesake's.
//!
//! The [steps of transactions](crate::spanning) must pass writes that wait for a lock. So they are a sequence of their
//! own, whose ids have the highest bit, and an incarnation has a last id of each sequence.
//!
//! Not here: what a primary does with a retry (`primary`).

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record::MAX_ID;
use crate::generation::BatchNumber;
use crate::ids::NodeNo;
use crate::map::{Candidate, Map};
use crate::planted::{Bug, Planted};

/// Ended incarnations whose last request is still remembered.
const ENDED_ORIGINS: usize = 8;
/// More requests than a core begins in a day.
const FAR: u64 = 1 << 40;

/// The bit of an id that makes it a step's.
pub(super) const OF_STEP: u64 = MAX_ID / 2 + 1;

#[inline(always)]
pub(super) fn is_step(id: u64) -> bool {
    id & OF_STEP != 0
}

/// The id before the first one of an incarnation. It is far above those that stored logs may have from incarnations
/// that counted from 0.
pub(super) fn first_id(incarnation: &Candidate, planted: Planted) -> u64 {
    if planted.has(Bug::NamesakesShareIds) {
        return 0;
    }
    (FAR << 8) + xxh3_64_with_seed(&incarnation.id.0.to_le_bytes(), incarnation.boot) % (MAX_ID / 4)
}

/// Whether the `last` id that a log has of a number says nothing about this one.
#[inline]
pub(super) fn is_of_namesake(last: u64, id: u64) -> bool {
    last >= id + FAR
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OriginTable {
    /// Sorted by incarnation. In a small cluster it costs no cache miss of its own.
    pub(super) last: SmallVec<(NodeNo, u64), 3>,
    /// The highest ended incarnation that was dropped from it.
    pub(super) forgotten: NodeNo,
    /// The last batch of which the log has committed a part. A cut needs that, also after a trim or a full sync.
    pub(super) last_batch: BatchNumber,
}

impl OriginTable {
    /// The last id of an incarnation in the sequence of this one.
    #[inline]
    pub(super) fn get(&self, origin: NodeNo, id: u64) -> Option<u64> {
        self.last.iter().find(|known| known.0 == origin && !is_step(known.1 ^ id)).map(|known| known.1)
    }

    #[inline(always)]
    pub(super) fn note(&mut self, origin: NodeNo, id: u64) {
        match self.last.iter_mut().find(|known| known.0 == origin && !is_step(known.1 ^ id)) {
            Some(known) => known.1 = id,
            None => self.add(origin, id),
        }
    }

    #[cold]
    fn add(&mut self, origin: NodeNo, id: u64) {
        self.last.insert(self.last.partition_point(|known| *known < (origin, id)), (origin, id));
    }

    /// Drops all but a few incarnations that have ended.
    pub(super) fn prune(&mut self, map: &Map) {
        // A record may come before the map that admits its incarnation.
        let has_ended = |&(origin, _): &(NodeNo, u64)| map.member(origin).is_none() && !map.may_soon_give(origin);
        let incarnations = self.last.chunk_by(|a, b| a.0 == b.0).filter(|ids| has_ended(&ids[0])).count();
        let (mut excess, mut gone) = (incarnations.saturating_sub(ENDED_ORIGINS), None);
        self.last.retain(|&known @ (origin, _)| {
            if excess > 0 && gone != Some(origin) && has_ended(&known) {
                (excess, gone, self.forgotten) = (excess - 1, Some(origin), self.forgotten.max(origin));
            }
            gone != Some(origin)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::log::testing::TrioWorld;
    use crate::log::{LogLimits, LogShards};
    use crate::map::testing::three;
    use crate::outbox::Outbox;

    #[test]
    fn an_incarnation_that_the_map_lacks_yet_is_not_taken_for_an_ended_one() {
        let (map, mut table) = (Map { epoch: (3 << 16) + 8, next_no: u16::MAX, ..three() }, OriginTable::default());
        (60_000..60_020).chain([3000, 9]).for_each(|no| table.note(NodeNo(no), 5));
        table.prune(&map);
        assert_eq!((table.get(NodeNo(9), 0), table.get(NodeNo(3000), 0)), (Some(5), None));
        assert_eq!(table.last.len(), ENDED_ORIGINS + 1);
    }

    /// The first node has no copies. It returns as another incarnation with the same number.
    #[test]
    fn the_writes_of_an_incarnation_are_not_taken_for_retries_of_its_namesake() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        for round in 1..=6 {
            let view = world.nodes[0].0.view().clone();
            let mut map = Map { epoch: 100 * round, ..(*view.map).clone() };
            map.members[0].about.boot = round;
            for placement in &mut map.placements {
                placement.replicas.retain(|replica| replica.node != NodeNo(1));
                (placement.primary, placement.epoch, placement.primary_epoch) = (NodeNo(2), map.epoch, map.epoch);
            }
            if round > 1 {
                let last = &*view.map;
                let without =
                    Arc::new(Map { epoch: last.epoch + 1, members: last.members[1..].into(), ..last.clone() });
                for ((log, store), no) in world.nodes.iter_mut().zip(1..).skip(1) {
                    log.on_map(world.now, store, without.clone(), NodeNo(no), &mut Outbox::new());
                }
                world.messages.clear();
                world.nodes[0].0 = LogShards::new(view, LogLimits::default(), Planted::default());
            }
            let map = Arc::new(map);
            for ((log, store), no) in world.nodes.iter_mut().zip(1..) {
                log.on_map(world.now, store, map.clone(), NodeNo(no), &mut Outbox::new());
            }
            world.run(500, 0);
            world.run(10, 10);
            world.run(500, 0);
            assert_eq!((world.runner.refused, world.nodes[1].1.len()), (0, round * 100), "round {round}");
        }
    }
}

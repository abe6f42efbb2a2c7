//! Which requests a log has had: the last id of each life. Ids rise, so a retry with a higher one has not run.
//!
//! ```text
//!   id    55        48 47                         0
//!         │ lap       │ counts the core's requests │
//! ```
//!
//! An idle shard or an old directory may remember a life until its number is given again. So an id begins with the lap
//! in which its life got the number (`map/numbers.rs`), and says nothing about the ids of another lap.
//!
//! Not here: what a primary does with a retry (`primary`).

use crate::ids::NodeNo;
use crate::map::Map;

/// Ended lives whose last request is still remembered.
const ENDED_ORIGINS: usize = 8;
const LAP_SHIFT: u32 = 48;

#[inline]
pub(super) fn lap_of(id: u64) -> u8 {
    (id >> LAP_SHIFT) as u8
}

/// The id before the first one of a life, on a core whose last id was `last`.
pub(super) fn first_id(map: &Map, life: NodeNo, last: u64) -> u64 {
    u64::from(map.lap_of(life, 0)) << LAP_SHIFT | last & ((1 << LAP_SHIFT) - 1)
}

/// See the file's head.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OriginTable {
    /// Sorted by life.
    pub(super) last: Vec<(NodeNo, u64)>,
    /// The highest ended life that was dropped from it.
    pub(super) forgotten: NodeNo,
}

impl OriginTable {
    #[inline]
    pub(super) fn get(&self, origin: NodeNo) -> Option<u64> {
        self.last.binary_search_by_key(&origin, |known| known.0).ok().map(|at| self.last[at].1)
    }

    #[inline]
    pub(super) fn note(&mut self, origin: NodeNo, id: u64) {
        match self.last.binary_search_by_key(&origin, |known| known.0) {
            Ok(at) => self.last[at].1 = id,
            Err(at) => self.last.insert(at, (origin, id)),
        }
    }

    /// Drops all but a few lives that have ended, and those of earlier laps before the count of laps comes round.
    pub(super) fn prune(&mut self, map: &Map) {
        // A record may come before the map that admits its life.
        let is_coming = |origin: NodeNo, id| origin.0 >= map.next_no || lap_of(id) == map.lap_of(origin, 1);
        let has_ended = |&(origin, id): &(NodeNo, u64)| map.member(origin).is_none() && !is_coming(origin, id);
        let mut excess = self.last.iter().filter(|known| has_ended(known)).count().saturating_sub(ENDED_ORIGINS);
        self.last.retain(|known @ &(origin, id)| {
            let goes = has_ended(known) && (excess > 0 || ![0, map.lap_of(origin, 0)].contains(&lap_of(id)));
            if goes {
                (excess, self.forgotten) = (excess.saturating_sub(1), self.forgotten.max(origin));
            }
            !goes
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
    use crate::planted::Planted;

    #[test]
    fn a_life_that_the_map_lacks_yet_is_not_taken_for_an_ended_one() {
        let (map, mut table) = (Map { epoch: (3 << 16) + 8, next_no: u16::MAX, ..three() }, OriginTable::default());
        let id = |no, ahead| u64::from(map.lap_of(NodeNo(no), ahead)) << LAP_SHIFT | 1;
        (60_000..60_020).for_each(|no| table.note(NodeNo(no), 5));
        table.note(NodeNo(9), id(9, 1));
        table.note(NodeNo(61_000), id(61_000, 200));
        table.prune(&map);
        assert_eq!((table.get(NodeNo(9)), table.get(NodeNo(61_000))), (Some(id(9, 1)), None));
        assert!(table.last.len() <= ENDED_ORIGINS + 1);
    }

    /// The first node has no copies. It returns as another life with the same number, and counts from 1 again.
    #[test]
    fn the_writes_of_a_life_are_not_taken_for_retries_of_its_namesake() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        // The last lap comes before the first.
        for (round, lap) in [(1, 0), (2, 3), (3, 253), (4, 254)] {
            let view = world.nodes[0].0.view().clone();
            let mut map = Map { epoch: (lap << 16) + 100, ..(*view.map).clone() };
            map.next_no = if lap > 0 { u16::MAX } else { map.next_no };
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
            assert_eq!((world.runner.refused, world.nodes[1].1.len()), (0, round * 100), "lap {lap}");
        }
    }
}

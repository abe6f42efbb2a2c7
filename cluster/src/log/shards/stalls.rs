//! What the logs of a core do when it, or a core of another node, is [late](crate::busy).
//!
//! The time in which a request waits for a busy core does not count against its deadline, as on a single node. Long
//! work that a stuck primary has got may be the cause, so it never goes to that primary's successor.
//!
//! In a generation each shard may wait for any core of the cluster, through the lead or the watermark.

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::LogShards;
use crate::busy::{BUSY_HOLDS_MS, BusyNotice, CoreStall};
use crate::log::distance::LinkDistance;
use crate::log::links::CoreLink;
use crate::log::request::TRIPS_TO_FAIL_OVER;
use crate::log::request_table::RequestTable;
use crate::log::shard::LoggedShard;
use crate::map::{Placement, majority};
use crate::planted::{Bug, Planted};

/// The core of a shard's primary is stuck, perhaps in one of the requests that it has got.
fn on_stuck_primary(requests: &mut RequestTable, shard: &LoggedShard, planted: Planted) {
    if !planted.has(Bug::StuckWorkRunsAgain) {
        requests.for_each(shard.id, |request| request.on_stuck_primary(shard.term));
    }
}

impl LogShards {
    /// This core has been late for so much longer. Call it before the next turn.
    pub fn on_own_stall(&mut self, stall: CoreStall, ms: Millis) {
        self.core.links.iter_mut().for_each(|link| link.distance.on_stall());
        self.generation_reporter.postpone(ms);
        for shard in &mut self.shards {
            if !self.core.planted.has(Bug::BusyTimeCounts) {
                shard.postpone(&mut self.requests, ms);
            }
            if stall == CoreStall::Stuck && shard.as_primary().is_some() {
                on_stuck_primary(&mut self.requests, shard, self.core.planted);
            }
        }
    }

    /// For how long any core that this one has a link to has been busy or handing over, in all.
    pub fn busy_ms(&self) -> Millis {
        self.busy_ms
    }

    /// By how much the deadlines of requests are put off, because peers are far away.
    pub fn allowance_ms(&self) -> Millis {
        TRIPS_TO_FAIL_OVER * self.core.links.farthest_ms()
    }

    /// How many times as much must be under way as on short links.
    pub fn stretch(&self) -> usize {
        self.core.links.farthest().map_or(1, LinkDistance::stretch)
    }

    /// Another node has named its cores that are not well.
    pub fn on_busy(&mut self, now: Millis, notice: &BusyNotice) {
        self.on_unwell_peers(now, notice);
        for &(core, stall) in &notice.cores {
            let is_meant = |link: &CoreLink| link.ends_at(notice.incarnation, core);
            if stall == CoreStall::Busy {
                self.excuse(is_meant);
                continue;
            }
            for shard in &mut self.shards {
                if shard.link_to_primary().is_some_and(|link| is_meant(&self.core.links[link])) {
                    on_stuck_primary(&mut self.requests, shard, self.core.planted);
                }
            }
        }
    }

    /// This node's first core is busy, and reads no notices. Meanwhile any silent peer may be busy.
    pub fn on_unread_notices(&mut self) {
        self.excuse(|link| link.is_alive);
    }

    /// Some core of this node is busy.
    pub fn on_busy_sibling(&mut self) {
        self.any_busy_ms = BUSY_HOLDS_MS;
    }

    fn excuse(&mut self, is_meant: impl Fn(&CoreLink) -> bool) {
        self.any_busy_ms = BUSY_HOLDS_MS;
        let ends_silence = !self.core.planted.has(Bug::BusyCoreIsSilent);
        self.core.links.iter_mut().filter(|link| is_meant(link)).for_each(|link| link.on_busy(ends_silence));
    }

    /// Takes the time since the last tick back from the shards that may wait for a busy core.
    pub(super) fn wait_for_busy_peers(&mut self, ms: Millis) {
        let (links, holds_up_all) = (&self.core.links, self.any_busy_ms > 0 && self.may_sequence_go_on());
        self.any_busy_ms = self.any_busy_ms.saturating_sub(ms);
        if !holds_up_all && !links.iter().any(CoreLink::is_busy) || self.core.planted.has(Bug::BusyTimeCounts) {
            return;
        }
        if holds_up_all {
            self.generation_reporter.postpone(ms);
        }
        self.busy_ms += ms;
        for shard in &mut self.shards {
            let mut holders = self.view.map.placement(shard.id).written();
            if shard.is_waiting(&self.requests)
                && (holds_up_all && shard.can_commit(&self.view)
                    || holders.any(|node| links.find(node, shard.id).is_some_and(|link| links[link].is_busy())))
            {
                shard.postpone(&mut self.requests, ms);
            }
        }
    }

    /// Whether a generation is open, each of its shards has a quorum, and no link to a living node fails. Otherwise a
    /// core that is busy again and again would hide another cause of a wait.
    fn may_sequence_go_on(&self) -> bool {
        let (map, is_there) = (&self.view.map, |node| node == self.view.me || self.view.is_alive(node));
        let has_quorum = |(shard, placement): (u16, &Placement)| {
            let reachable = placement.replicas.iter().filter(|it| !it.filling && is_there(it.node)).count();
            reachable >= majority(placement.replicas.len()) || map.left_out(ShardId(shard)).is_some()
        };
        let is_sound =
            |link: &CoreLink| link.is_busy() || link.is_alive && !link.holds_up() || !is_there(link.peer().0);
        self.core.watermark.is_open()
            && self.core.links.iter().all(is_sound)
            && (0..).zip(&map.placements).all(has_quorum)
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use crate::log::testing::TrioWorld;

    /// Each request uses up the time of its turn. They come from this core and from peers, several for each shard.
    #[test]
    fn a_turn_without_time_leaves_its_requests_to_the_next_ones() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        world.runner.time_for = Some(0);
        world.run(1, 300);
        let keys = |world: &TrioWorld| world.nodes.iter().map(|(_, store)| store.len()).sum::<u64>();
        let records = |world: &TrioWorld| world.nodes.iter().map(|(log, _)| log.stats().records).sum::<u64>();
        assert_eq!(keys(&world), 0);
        for turn in 0..1500 {
            let before = records(&world);
            (world.now.mono, world.runner.time_for) = (world.now.mono + u64::from(turn % 3 == 0), Some(1));
            world.turn(turn % 3);
            assert!(records(&world) <= before + 2, "one of its own, and one of a peer");
        }
        assert_eq!((keys(&world), world.nodes[0].0.under_way(), world.runner.refused), (900, 0, 0));
    }
}

//! Which shards have their quorums among the nodes in reach, going by the map alone.
//!
//! Not here: whether those nodes do their work (`verdict`).

use std::collections::BTreeSet;

use crate::ids::NodeNo;
use crate::map::{Map, Member, Placement, Replica, Stage, Standing};
use crate::quorum::{Level, QuorumStanding, Quorums, Tally};

/// A map, and the nodes in reach.
#[derive(Clone, Copy, Debug)]
pub struct ShardReach<'a> {
    /// The map.
    pub map: &'a Map,
    /// The incarnations in reach, with this one.
    pub alive: &'a BTreeSet<NodeNo>,
}

impl ShardReach<'_> {
    /// Whether a quorum of reachable nodes can serve reads, and whether one can serve writes.
    pub fn quorums(self, placement: &Placement) -> (bool, bool) {
        if self.map.has_log() {
            return self.quorums_under_log(placement);
        }
        if self.serving(placement) == placement.replicas.len()
            && placement.joining.is_none_or(|no| self.alive.contains(&no))
        {
            // The usual case. A status asks for every shard, and clients of core 0 wait meanwhile.
            return (true, true);
        }
        let reached = |of: fn(&Placement, Quorums, Level) -> Tally| {
            let mut tally = of(placement, self.map.quorums, Level::Quorum);
            tally.counted().into_iter().filter(|node| !self.alive.contains(node)).for_each(|node| tally.fail(node));
            tally.standing() != QuorumStanding::Impossible
        };
        (reached(Tally::of_read), reached(Tally::of_write))
    }

    /// The same under the replicated log. A new set counts only in the last stage of a move.
    fn quorums_under_log(self, placement: &Placement) -> (bool, bool) {
        let map = self.map;
        let new_set = (placement.stage == Stage::ReadNew).then(|| placement.new_set());
        let reached = |need: fn(&Map, usize) -> usize| {
            let has = |set: &[Replica]| self.complete(set) >= need(map, set.len());
            has(&placement.replicas) && new_set.as_deref().is_none_or(has)
        };
        // A missing primary is replaced within moments, but only by a majority of the voters.
        let has_primary = self.alive.contains(&placement.primary) || self.spare_votes().is_some();
        let reads_alone = map.to_read(placement.replicas.len()) == 1;
        (reached(Map::to_read) && (has_primary || reads_alone), reached(Map::to_write) && has_primary)
    }

    /// Whether a shard lacks a quorum for reads or for writes.
    pub fn is_blocked(self, placement: &Placement) -> bool {
        self.quorums(placement) != (true, true)
    }

    /// Number of complete and reachable copies of a shard.
    pub fn serving(self, placement: &Placement) -> usize {
        self.complete(&placement.replicas)
    }

    fn complete(self, set: &[Replica]) -> usize {
        set.iter().filter(|replica| !replica.filling && self.alive.contains(&replica.node)).count()
    }

    /// Whether nodes in reach are about to get votes, without which the cluster cannot bear the loss of each of them.
    /// False if they are too few for that.
    pub fn awaits_votes(self) -> bool {
        let ShardReach { map, alive } = self;
        let is_short = |group: &[NodeNo]| map.spare_votes(group, |no| alive.contains(&no)).unwrap_or(0) == 0;
        let is_changing = !map.next_voters.is_empty();
        if !(is_short(&map.voters) || is_changing && is_short(&map.next_voters)) {
            return false;
        }
        let holders = map.holders();
        let can_vote = |member: &&Member| holders.contains(&member.no) || map.voters.contains(&member.seat);
        self.staying().filter(can_vote).count() >= 3 && (is_changing || !self.keeps_absent_voters())
    }

    /// Whether voters that are down keep their seats. On disk each returns with its vote. Without a node to take that,
    /// fewer voters would only depend on fewer disks.
    pub(crate) fn keeps_absent_voters(self) -> bool {
        self.map.repairs_disks() && self.map.remembering().count() <= self.map.voters.len()
    }

    /// The members in reach that are not drained.
    fn staying(&self) -> impl Iterator<Item = &Member> {
        self.map.present().filter(|member| member.standing == Standing::Up && self.alive.contains(&member.no))
    }

    /// Whether a shard is about to get a copy that it lacks. The copies of nodes out of reach are not waited for.
    pub fn awaits_copies(self) -> bool {
        let wanted = self.staying().count().min(self.map.quorums.n.into());
        let is_in_reach = |placement: &&Placement| placement.replicas.iter().all(|r| self.alive.contains(&r.node));
        self.map.placements.iter().filter(is_in_reach).any(|placement| self.serving(placement) < wanted)
    }

    /// How many more voters may fail before the map cannot change. `None` if too few are in reach already.
    pub fn spare_votes(self) -> Option<usize> {
        self.map.spare_votes(&self.map.voters, |no| self.alive.contains(&no))
    }
}

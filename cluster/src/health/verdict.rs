//! The state of each shard and of the cluster, and what is wrong with which member.
//!
//! A silent member counts as out of reach. A copy that is behind is no spare one, but it belongs to a quorum until its
//! primary says that nothing commits. Reports may speak of another map: what does not fit this one is left out.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;

use super::network::NetworkFindings;
use super::reach::ShardReach;
use super::report::{HealthPoll, NodeFault, StuckLock};
use crate::ids::NodeNo;
use crate::map::Stage;

/// What a node knows without asking.
#[derive(Clone, Copy, Debug)]
pub struct ClusterFacts<'a> {
    /// Its incarnation; 0 before it is admitted.
    pub me: NodeNo,
    /// Its map, and who is alive.
    pub reach: ShardReach<'a>,
    /// Whether it must assume that it is cut off.
    pub is_isolated: bool,
    /// Whether its clock is wrong.
    pub is_quarantined: bool,
    /// What the probes of the members show.
    pub network: &'a NetworkFindings,
}

impl ClusterFacts<'_> {
    /// The shards whose primaries run, and are out of this node's reach.
    fn shards_behind_broken_links(self) -> impl Iterator<Item = u16> {
        let placements = (0..).zip(&self.reach.map.placements).filter(move |_| !self.network.broken.is_empty());
        placements.filter(move |(_, it)| self.network.is_broken(self.me, it.primary)).map(|(shard, _)| shard)
    }

    /// Whether the probes show that clients should go to another node. If every member has a broken link, none is
    /// better than this one.
    pub fn is_out_of_touch(self) -> bool {
        self.network.lacks_voters
            || self.shards_behind_broken_links().next().is_some()
                && self.reach.alive.iter().any(|&node| !self.network.has_broken_link(node))
    }
}

/// The worst that holds for a cluster, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// This node is no member.
    Joining,
    /// It is cut off.
    Isolated,
    /// Its clock is wrong.
    WrongClock,
    /// Some shard is not served.
    Blocked,
    /// All shards are served, but a copy is missing or behind, or a member is away or has a fault.
    Degraded,
    /// The memory or the disk of some member is full.
    Full,
    /// Nothing is wrong, but there are fewer nodes than configured copies.
    TooFewNodes,
    /// Every member has answered, and has nothing to report.
    Ok,
}

impl ClusterState {
    /// Its word in `admin status`.
    pub fn name(self) -> &'static str {
        match self {
            ClusterState::Joining => "joining",
            ClusterState::Isolated => "isolated",
            ClusterState::WrongClock => "wrong clock",
            ClusterState::Blocked => "blocked",
            ClusterState::Degraded => "degraded",
            ClusterState::Full => "full",
            ClusterState::TooFewNodes => "too few nodes",
            ClusterState::Ok => "ok",
        }
    }
}

/// Whether a shard is served, and by enough copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardCondition {
    /// It has all copies that the cluster has room for.
    Whole,
    /// A copy is incomplete, behind or out of reach.
    Degraded,
    /// It has a quorum in reach, but its primary runs no requests or commits nothing.
    Stalled,
    /// It has no quorum for reads, or none for writes.
    NoQuorum,
}

impl ShardCondition {
    /// Whether requests to the shard fail.
    pub fn is_blocked(self) -> bool {
        matches!(self, ShardCondition::Stalled | ShardCondition::NoQuorum)
    }
}

/// What is wrong with a member that gossip calls alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberTrouble {
    /// It and another member cannot reach each other, though both run.
    BrokenLink {
        /// The other member.
        to: NodeNo,
    },
    /// Its link to another member loses many packets, or flaps.
    LossyLink {
        /// The other member.
        to: NodeNo,
    },
    /// It has not answered: it is frozen, cut off from this node, or busy with one long command.
    Silent,
    /// Writes are refused for its memory.
    MemoryFull,
    /// What it says itself.
    Fault(NodeFault),
    /// It answers much later than the others.
    Slow {
        /// After how long.
        ms: Millis,
    },
    /// Copies on it lack writes.
    Behind {
        /// How many.
        copies: usize,
        /// The longest known lag.
        ms: Millis,
    },
}

impl MemberTrouble {
    /// Whether more room ends it.
    pub fn is_full(self) -> bool {
        matches!(self, MemberTrouble::MemoryFull | MemberTrouble::Fault(NodeFault::DiskFull))
    }

    /// Whether the cluster is well in spite of it.
    pub fn is_harmless(self) -> bool {
        matches!(self, MemberTrouble::Fault(NodeFault::Stopping | NodeFault::CannotStart | NodeFault::SequencerAtLimit))
    }

    /// Whether no node should be restarted meanwhile. Full memory and slowness lose nothing, and a restart may be their
    /// cure.
    pub fn forbids_restart(self) -> bool {
        !matches!(self, MemberTrouble::MemoryFull | MemberTrouble::Slow { .. } | MemberTrouble::LossyLink { .. })
            && self != MemberTrouble::Fault(NodeFault::SequencerAtLimit)
    }
}

/// Number of shards in each state. All states but `normal` may overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardCounts {
    /// All shards.
    pub total: usize,
    /// Not moving; all copies are complete and reachable.
    pub normal: usize,
    /// In a move.
    pub moving: usize,
    /// With a copy that the map calls incomplete.
    pub filling: usize,
    /// Fewer complete, current and reachable copies than the cluster has room for.
    pub degraded: usize,
    /// See [`ShardCondition::is_blocked`].
    pub blocked: usize,
    /// Those of them that are [stalled](ShardCondition::Stalled).
    pub stalled: usize,
    /// Configured copies minus complete, current and reachable ones.
    pub copies_missing: usize,
    /// How many more nodes, whichever, may fail before some shard is unavailable, or the map cannot change.
    pub failures_tolerated: usize,
    /// How often data was accepted as lost.
    pub losses: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthVerdict {
    /// The state of the cluster.
    pub state: ClusterState,
    /// The state of each shard.
    pub conditions: Vec<ShardCondition>,
    /// The same, counted.
    pub shards: ShardCounts,
    /// What is wrong with whom, the most telling first.
    pub troubles: Vec<(MemberTrouble, NodeNo)>,
    /// Whether some shard has just got a new primary.
    pub is_settling: bool,
    /// Whether the state would be well but for slow members.
    pub is_only_slow: bool,
    /// The locks that keep keys from all clients, the oldest first.
    pub stuck_locks: Vec<StuckLock>,
}

impl HealthVerdict {
    /// Judges a cluster.
    pub fn of(facts: ClusterFacts<'_>, health_poll: &HealthPoll) -> HealthVerdict {
        let ShardReach { map, alive } = facts.reach;
        // This node's own cores may be slow to report, but it is there.
        let answering: BTreeSet<NodeNo> =
            alive.iter().copied().filter(|no| *no == facts.me || !health_poll.silent.contains(no)).collect();
        let reach = ShardReach { map, alive: &answering };
        let behind = copies_behind(reach, health_poll);
        let mut stalled: BTreeSet<u16> =
            health_poll.reports.values().flat_map(|report| &report.stalled).copied().collect();
        stalled.extend(facts.shards_behind_broken_links());
        let (conditions, shards) = judge_shards(reach, &behind, &stalled);
        let troubles = troubles(facts, health_poll, &behind);
        let has = |test: fn(MemberTrouble) -> bool| troubles.iter().any(|(trouble, _)| test(*trouble));
        let copies = usize::from(map.quorums.n).min(map.present().count());
        let mut stuck_locks =
            Vec::from_iter(health_poll.reports.values().flat_map(|report| &report.stuck_locks).copied());
        stuck_locks.retain(|lock| usize::from(lock.shard.max(lock.anchor)) < map.placements.len());
        stuck_locks.sort_by_key(|lock| std::cmp::Reverse(lock.ms));
        let state = match () {
            () if facts.me == NodeNo(0) => ClusterState::Joining,
            () if facts.is_isolated => ClusterState::Isolated,
            () if facts.is_quarantined => ClusterState::WrongClock,
            () if shards.blocked > 0 => ClusterState::Blocked,
            () if map.present().any(|member| !answering.contains(&member.no)) => ClusterState::Degraded,
            () if map.placements.iter().any(|placement| reach.serving(placement) < copies) => ClusterState::Degraded,
            // A replica that is full falls behind. The cause says more than the effect.
            () if has(MemberTrouble::is_full) => ClusterState::Full,
            () if has(|trouble| !trouble.is_harmless() && trouble.forbids_restart()) || !stuck_locks.is_empty() => {
                ClusterState::Degraded
            }
            () if copies < usize::from(map.quorums.n) => ClusterState::TooFewNodes,
            () => ClusterState::Ok,
        };
        let is_only_slow = matches!(state, ClusterState::Ok | ClusterState::TooFewNodes)
            && has(|trouble| matches!(trouble, MemberTrouble::Slow { .. } | MemberTrouble::LossyLink { .. }));
        let state = if is_only_slow { ClusterState::Degraded } else { state };
        let is_settling = health_poll.reports.values().any(|report| report.is_settling);
        HealthVerdict { state, conditions, shards, troubles, is_settling, is_only_slow, stuck_locks }
    }

    /// Whether clients should go to another node than `me`. A full cluster keeps its clients, however little it serves:
    /// only their removals can end that state.
    pub fn turns_clients_away(&self, me: NodeNo) -> bool {
        let is_full = self.troubles.iter().any(|(trouble, _)| trouble.is_full());
        self.shards.blocked == self.shards.total && !is_full
            || self.troubles.contains(&(MemberTrouble::Fault(NodeFault::DiskHangs), me))
    }

    /// Whether all copies are there and current, so that any one member can be spared for a restart.
    pub fn allows_restart(&self) -> bool {
        // A member that is away may have no copy, and yet a vote.
        (matches!(self.state, ClusterState::Ok | ClusterState::TooFewNodes | ClusterState::Full) || self.is_only_slow)
            && self.shards.normal == self.shards.total
            && !self.troubles.iter().any(|(trouble, _)| trouble.forbids_restart())
            && !self.is_settling
    }
}

/// The longest lag of each complete copy in reach that some report names, by shard and node.
fn copies_behind(reach: ShardReach<'_>, health_poll: &HealthPoll) -> BTreeMap<(u16, NodeNo), Millis> {
    let mut behind = BTreeMap::new();
    for copy in health_poll.reports.values().flat_map(|report| &report.behind) {
        let replicas = reach.map.placements.get(usize::from(copy.shard)).map_or(&[][..], |it| &it.replicas);
        if reach.alive.contains(&copy.node) && replicas.iter().any(|it| it.node == copy.node && !it.filling) {
            let ms = behind.entry((copy.shard, copy.node)).or_default();
            *ms = copy.ms.max(*ms);
        }
    }
    behind
}

fn judge_shards(
    reach: ShardReach<'_>,
    behind: &BTreeMap<(u16, NodeNo), Millis>,
    stalled: &BTreeSet<u16>,
) -> (Vec<ShardCondition>, ShardCounts) {
    let map = reach.map;
    let (wanted, present) = (usize::from(map.quorums.n), map.present().count());
    let failures_tolerated = reach.spare_votes().unwrap_or(0);
    let mut counts = ShardCounts { total: map.placements.len(), failures_tolerated, ..ShardCounts::default() };
    let mut conditions = Vec::with_capacity(counts.total);
    for (placement, shard) in map.placements.iter().zip(0..) {
        let current = reach.serving(placement) - behind.range((shard, NodeNo(0))..=(shard, NodeNo(u16::MAX))).count();
        let is_degraded = current < wanted.min(present);
        let condition = match () {
            () if reach.is_blocked(placement) => ShardCondition::NoQuorum,
            () if stalled.contains(&shard) => ShardCondition::Stalled,
            () if is_degraded => ShardCondition::Degraded,
            () => ShardCondition::Whole,
        };
        let is_moving = placement.stage != Stage::Normal;
        let is_filling = placement.written().any(|node| placement.is_filling(node));
        counts.normal += usize::from(condition == ShardCondition::Whole && !is_moving && !is_filling);
        counts.moving += usize::from(is_moving);
        counts.filling += usize::from(is_filling);
        counts.degraded += usize::from(is_degraded);
        counts.blocked += usize::from(condition.is_blocked());
        counts.stalled += usize::from(condition == ShardCondition::Stalled);
        counts.copies_missing += wanted.saturating_sub(current);
        let needed =
            if condition == ShardCondition::Stalled { current } else { map.to_serve(placement.replicas.len()) };
        counts.failures_tolerated = counts.failures_tolerated.min(current.saturating_sub(needed));
        counts.losses += u64::from(placement.losses);
        conditions.push(condition);
    }
    (conditions, counts)
}

fn troubles(
    ClusterFacts { me, reach, network, .. }: ClusterFacts<'_>,
    health_poll: &HealthPoll,
    behind: &BTreeMap<(u16, NodeNo), Millis>,
) -> Vec<(MemberTrouble, NodeNo)> {
    let silent = health_poll.silent.iter().filter(|&&node| !network.is_broken(me, node));
    let mut found: BTreeSet<_> = silent.map(|&node| (MemberTrouble::Silent, node)).collect();
    // Of a link of its own, only this node is in reach.
    let links = network.broken.iter().map(|&(one, other)| if other == me { (other, one) } else { (one, other) });
    found.extend(links.map(|(node, to)| (MemberTrouble::BrokenLink { to }, node)));
    found.extend(network.lossy.difference(&network.broken).map(|&(node, to)| (MemberTrouble::LossyLink { to }, node)));
    found.extend(network.slow.iter().map(|(&node, &ms)| (MemberTrouble::Slow { ms }, node)));
    for (&from, report) in &health_poll.reports {
        found.extend(report.faults.iter().map(|&fault| (MemberTrouble::Fault(fault), from)));
        found.extend(report.full_memory.iter().map(|&node| (MemberTrouble::MemoryFull, node)));
    }
    let mut lags: BTreeMap<NodeNo, (usize, Millis)> = BTreeMap::new();
    for (&(_, node), &ms) in behind {
        let lag = lags.entry(node).or_default();
        *lag = (lag.0 + 1, lag.1.max(ms));
    }
    found.extend(lags.into_iter().map(|(node, (copies, ms))| (MemberTrouble::Behind { copies, ms }, node)));
    found.into_iter().filter(|(_, node)| reach.alive.contains(node) && reach.map.member(*node).is_some()).collect()
}

//! The cluster as one node sees it: reachable nodes and the state of the shards.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::shards::ShardStats;
use gridkv_cluster::map::{Map, Placement, Replica, Stage};
use gridkv_cluster::quorum::{self, Level, Quorums, Tally};
use gridkv_net::trust::SecretStage;

/// The cluster as one node sees it. Applications get a [`super::ClusterView`] instead.
#[derive(Clone, Debug)]
pub(crate) struct NodeView {
    /// The number of this node's present life; 0 before it is admitted.
    pub(crate) me: NodeNo,
    /// The map that this node has adopted.
    pub(crate) map: Arc<Map>,
    /// Reachable nodes, including this one.
    pub(crate) alive: BTreeSet<NodeNo>,
    /// The node that plans changes of the map, as far as this node knows.
    pub(crate) leader: Option<NodeNo>,
    /// Whether this node must assume that it is cut off.
    pub(crate) isolated: bool,
    /// A seed or member that refuses this node, and why. It may belong to another cluster.
    pub(crate) refused_by: Option<(SocketAddr, String)>,
    /// Whether this node's clock differs too much from most others. It then coordinates no writes.
    pub(crate) quarantined: bool,
    /// The largest difference in milliseconds between this node's clock and another node's.
    pub(crate) clock_offset_ms: u64,
    /// Whether writing to the node's directory has failed, so that it no longer votes.
    pub(crate) disk_failed: bool,
    /// Whether this node has refused writes for lack of memory within the last minute.
    pub(crate) memory_full: bool,
    /// The cluster's secret, if it has one.
    pub(crate) secret: Option<SecretView>,
    /// Metrics of each core's state machines.
    pub(crate) cores: Vec<ShardStats>,
}

impl NodeView {
    /// The view of member `me` when all members of the map are in reach, and nothing is wrong.
    pub(crate) fn healthy(me: NodeNo, map: Map) -> NodeView {
        NodeView {
            me,
            alive: map.present().map(|member| member.no).collect(),
            map: Arc::new(map),
            leader: None,
            isolated: false,
            refused_by: None,
            quarantined: false,
            clock_offset_ms: 0,
            disk_failed: false,
            memory_full: false,
            secret: None,
            cores: Vec::new(),
        }
    }
}

/// How far a change of the cluster's secret is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretView {
    /// The step in this node's file.
    pub stage: SecretStage,
    /// Members that have another file, or have not been heard since this node started. The next step of a change must
    /// wait for them.
    pub behind: Vec<SocketAddr>,
    /// Those of them that were heard before: they have another file, or their datagrams no longer arrive.
    pub differing: Vec<SocketAddr>,
}

/// Whether a quorum of reachable nodes can serve reads, and whether one can serve writes.
pub(crate) fn quorums_of(placement: &Placement, view: &NodeView) -> (bool, bool) {
    if view.map.has_log() {
        return quorums_under_log(placement, view);
    }
    if serving(placement, view) == placement.replicas.len()
        && placement.joining.is_none_or(|no| view.alive.contains(&no))
    {
        // The usual case. A status asks for every shard, and clients of core 0 wait meanwhile.
        return (true, true);
    }
    let reached = |of: fn(&Placement, Quorums, Level) -> Tally| {
        let mut tally = of(placement, view.map.quorums, Level::Quorum);
        tally.counted().into_iter().filter(|node| !view.alive.contains(node)).for_each(|node| tally.fail(node));
        tally.standing() != quorum::QuorumStanding::Impossible
    };
    (reached(Tally::of_read), reached(Tally::of_write))
}

/// The same under the replicated log. A new set counts only in the last stage of a move.
fn quorums_under_log(placement: &Placement, view: &NodeView) -> (bool, bool) {
    let map = &view.map;
    let new_set = (placement.stage == Stage::ReadNew).then(|| placement.new_set());
    let reached = |need: fn(&Map, usize) -> usize| {
        let has = |set: &[Replica]| complete(set, view) >= need(map, set.len());
        has(&placement.replicas) && new_set.as_deref().is_none_or(has)
    };
    // A missing primary is replaced within moments, but only by a majority of the voters.
    let has_primary = view.alive.contains(&placement.primary) || spare_votes(view).is_some();
    let reads_alone = map.to_read(placement.replicas.len()) == 1;
    (reached(Map::to_read) && (has_primary || reads_alone), reached(Map::to_write) && has_primary)
}

/// Whether a shard lacks a quorum for reads or for writes.
pub(crate) fn is_blocked(placement: &Placement, view: &NodeView) -> bool {
    quorums_of(placement, view) != (true, true)
}

/// Whether no shard can be used through this node: it is cut off or no member, or no shard has its quorums.
pub(crate) fn serves_nothing(view: &NodeView) -> bool {
    view.isolated || view.me.0 == 0 || view.map.placements.iter().all(|placement| is_blocked(placement, view))
}

/// Number of complete and reachable copies of a shard.
pub(crate) fn serving(placement: &Placement, view: &NodeView) -> usize {
    complete(&placement.replicas, view)
}

fn complete(set: &[Replica], view: &NodeView) -> usize {
    set.iter().filter(|replica| !replica.filling && view.alive.contains(&replica.node)).count()
}

/// How many more voters may fail before the map cannot change. `None` if too few are in reach already.
pub(crate) fn spare_votes(view: &NodeView) -> Option<usize> {
    view.map.spare_votes(&view.map.voters, |no| view.alive.contains(&no))
}

/// Number of shards in each state, as a node sees them. All states but `normal` may overlap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardCounts {
    pub(crate) total: usize,
    /// Not moving; all copies are complete and reachable.
    pub(crate) normal: usize,
    pub(crate) moving: usize,
    pub(crate) filling: usize,
    /// Fewer complete, reachable copies than the cluster has room for.
    pub(crate) degraded: usize,
    /// No quorum for reads, or none for writes.
    pub(crate) blocked: usize,
    /// Configured copies minus complete, reachable ones.
    pub(crate) copies_missing: usize,
    /// How many more nodes, whichever, may fail before some shard is unavailable, or the map cannot change.
    pub(crate) failures_tolerated: usize,
    /// How often data was accepted as lost.
    pub(crate) losses: u64,
}

/// Counts the shards.
pub(crate) fn shard_counts(view: &NodeView) -> ShardCounts {
    let map = &view.map;
    let copies = usize::from(map.quorums.n).min(map.present().count());
    let count = |of: &dyn Fn(&Placement) -> bool| map.placements.iter().filter(|placement| of(placement)).count();
    let is_filling = |placement: &Placement| placement.written().any(|node| placement.is_filling(node));
    let is_degraded = |placement: &Placement| serving(placement, view) < copies;
    let is_normal =
        |p: &Placement| p.stage == Stage::Normal && !is_filling(p) && !is_degraded(p) && !is_blocked(p, view);
    let missing = |placement: &Placement| usize::from(map.quorums.n).saturating_sub(serving(placement, view));
    let to_spare = |p: &Placement| serving(p, view).saturating_sub(map.to_serve(p.replicas.len()));
    ShardCounts {
        copies_missing: map.placements.iter().map(missing).sum(),
        failures_tolerated: map.placements.iter().map(to_spare).min().min(spare_votes(view)).unwrap_or(0),
        total: map.placements.len(),
        normal: count(&is_normal),
        moving: count(&|placement| placement.stage != Stage::Normal),
        filling: count(&is_filling),
        degraded: count(&is_degraded),
        blocked: count(&|placement| is_blocked(placement, view)),
        losses: map.placements.iter().map(|placement| u64::from(placement.losses)).sum(),
    }
}

//! The cluster as one node sees it: reachable nodes and the state of the shards.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_cluster::health::{ClusterFacts, HealthPoll, HealthVerdict, NetworkFindings, ShardCounts, ShardReach};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::shards::ShardStats;
use gridkv_cluster::map::{Map, Placement};
use gridkv_net::trust::SecretStage;

/// The cluster as one node sees it. Applications get a [`super::ClusterView`] instead.
#[derive(Clone, Debug)]
pub(crate) struct NodeView {
    /// The number of this node's present incarnation; 0 before it is admitted.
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
    /// What the probes of the members show.
    pub(crate) network: Arc<NetworkFindings>,
    /// The cluster's secret, if it has one.
    pub(crate) secret: Option<SecretView>,
    /// The host names to which clients are sent. Only the commands that send them fill this in.
    pub(crate) hosts: std::collections::BTreeMap<NodeNo, String>,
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
            network: Arc::default(),
            secret: None,
            hosts: Default::default(),
            cores: Vec::new(),
        }
    }

    fn reach(&self) -> ShardReach<'_> {
        ShardReach { map: &self.map, alive: &self.alive }
    }

    /// What a verdict on the cluster needs of it.
    pub(crate) fn facts(&self) -> ClusterFacts<'_> {
        let (is_isolated, is_quarantined) = (self.isolated, self.quarantined);
        ClusterFacts { me: self.me, reach: self.reach(), is_isolated, is_quarantined, network: &self.network }
    }

    /// The verdict if no member had anything to report.
    pub(crate) fn verdict_by_map(&self) -> HealthVerdict {
        HealthVerdict::of(self.facts(), &HealthPoll::default())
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
    view.reach().quorums(placement)
}

/// Whether a shard lacks a quorum for reads or for writes.
pub(crate) fn is_blocked(placement: &Placement, view: &NodeView) -> bool {
    view.reach().is_blocked(placement)
}

/// Whether no shard can be used through this node: it is cut off or no member, or no shard has its quorums.
pub(crate) fn serves_nothing(view: &NodeView) -> bool {
    view.isolated || view.me.0 == 0 || view.map.placements.iter().all(|placement| is_blocked(placement, view))
}

/// Number of complete and reachable copies of a shard.
pub(crate) fn serving(placement: &Placement, view: &NodeView) -> usize {
    view.reach().serving(placement)
}

/// How many more voters may fail before the map cannot change. `None` if too few are in reach already.
pub(crate) fn spare_votes(view: &NodeView) -> Option<usize> {
    view.reach().spare_votes()
}

/// Counts the shards, going by the map and by who is alive.
pub(crate) fn shard_counts(view: &NodeView) -> ShardCounts {
    view.verdict_by_map().shards
}

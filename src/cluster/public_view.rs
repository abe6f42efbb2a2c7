//! The cluster as applications see it.
//!
//! Not here: the view that the node's own commands use (`view`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use gridkv_cluster::leaderless::shards::ShardStats;

use crate::cluster::{Map, NodeNo, NodeView, ReplicationMode, SecretView};

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The number of this node's present incarnation; 0 before it is admitted.
    pub me: NodeNo,
    /// The map that this node has adopted. Under the replicated log, the first replica of each shard is its primary.
    pub map: Arc<Map>,
    /// How the copies are kept equal.
    pub replication: ReplicationMode,
    /// The cluster version: which formats and messages the members may use.
    pub version: u16,
    /// By shard, under the replicated log. Empty in a leaderless cluster.
    pub primaries: Arc<[ShardPrimary]>,
    /// The node that orders all pipelines and transactions, if one does.
    pub sequencer: Option<NodeNo>,
    /// Reachable nodes, including this one.
    pub alive: BTreeSet<NodeNo>,
    /// The node that plans changes of the map, as far as this node knows.
    pub leader: Option<NodeNo>,
    /// Whether this node must assume that it is cut off.
    pub isolated: bool,
    /// A seed or member that refuses this node, and why. It may belong to another cluster.
    pub refused_by: Option<(SocketAddr, String)>,
    /// Whether this node's clock differs too much from most others. It then coordinates no writes.
    pub quarantined: bool,
    /// The largest difference in milliseconds between this node's clock and another node's.
    pub clock_offset_ms: u64,
    /// Whether writing to the node's directory has failed, so that it no longer votes.
    pub disk_failed: bool,
    /// Whether this node has refused writes for lack of memory within the last minute.
    pub memory_full: bool,
    /// The cluster's secret, if it has one.
    pub secret: Option<SecretView>,
    /// Metrics of each core's state machines.
    pub cores: Vec<ShardStats>,
}

/// The replica that runs the commands of a shard, under the replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardPrimary {
    /// Its number in the map. It may have ended, if no other node has a complete copy.
    pub node: NodeNo,
    /// The epoch of the map that named it. It rises with each failover.
    pub term: u64,
}

/// A map, and what applications see of it.
#[derive(Clone)]
struct ShownMap {
    source: Arc<Map>,
    map: Arc<Map>,
    primaries: Arc<[ShardPrimary]>,
}

impl ShownMap {
    fn of(source: Arc<Map>) -> ShownMap {
        let logged = source.placements.iter().filter(|_| source.replication == ReplicationMode::Log);
        let primaries = logged.map(|p| ShardPrimary { node: p.primary, term: p.primary_epoch }).collect();
        let mut map = Map::clone(&source);
        for placement in &mut map.placements {
            if let Some(at) = placement.replicas.iter().position(|replica| replica.node == placement.primary) {
                placement.replicas[..=at].rotate_right(1);
            }
        }
        ShownMap { map: Arc::new(map), primaries, source }
    }
}

/// Makes views for applications. It converts each map once.
#[derive(Default)]
pub(crate) struct ViewPublisher {
    /// Locked only to read or replace it, because code on a core may ask.
    last: Mutex<Option<ShownMap>>,
}

impl ViewPublisher {
    pub(crate) fn publish(&self, view: NodeView) -> ClusterView {
        let last = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let known = last().clone().filter(|shown| Arc::ptr_eq(&shown.source, &view.map));
        let shown = known.unwrap_or_else(|| ShownMap::of(view.map));
        // The former map is freed without the lock.
        let _former = last().replace(shown.clone());
        ClusterView {
            map: shown.map,
            replication: shown.source.replication,
            version: shown.source.version,
            primaries: shown.primaries,
            sequencer: shown.source.sequencer(),
            me: view.me,
            alive: view.alive,
            leader: view.leader,
            isolated: view.isolated,
            refused_by: view.refused_by,
            quarantined: view.quarantined,
            clock_offset_ms: view.clock_offset_ms,
            disk_failed: view.disk_failed,
            memory_full: view.memory_full,
            secret: view.secret,
            cores: view.cores,
        }
    }
}

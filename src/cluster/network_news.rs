//! Tells the log which links break and which members become slow.

use std::sync::Arc;

use gridkv_cluster::health::NetworkFindings;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::Map;
use gridkv_engine::hash::ShardCount;

/// What the log has been told.
#[derive(Debug, Default)]
pub(super) struct NetworkNews {
    told: Arc<NetworkFindings>,
    has_told_cores: bool,
}

impl NetworkNews {
    pub(super) fn on_findings(&mut self, map: &Map, found: &Arc<NetworkFindings>) {
        let before = std::mem::replace(&mut self.told, found.clone());
        let at = |no: &NodeNo| map.member(*no).map(|member| member.about.peer.to_string());
        for (one, other) in found.broken.difference(&before.broken) {
            tracing::warn!(between = at(one), and = at(other), "a link is broken: other nodes take over the primaries");
        }
        for (one, other) in before.broken.difference(&found.broken) {
            tracing::info!(between = at(one), and = at(other), "a link no longer counts as broken");
        }
        for (one, other) in found.lossy.difference(&before.lossy) {
            tracing::warn!(between = at(one), and = at(other), "a link is lossy: other nodes take over the primaries");
        }
        for (one, other) in before.lossy.difference(&found.lossy) {
            tracing::info!(between = at(one), and = at(other), "a link no longer counts as lossy");
        }
        for (node, ms) in found.slow.iter().filter(|(node, _)| !before.slow.contains_key(node)) {
            tracing::warn!(at = at(node), ms, "a node is much slower than the others: they take over its primaries");
        }
        for node in before.slow.keys().filter(|node| !found.slow.contains_key(node)) {
            tracing::info!(at = at(node), "a node no longer counts as slow");
        }
    }

    pub(super) fn on_map(&mut self, map: &Map) {
        if let Some(cores) = map.cores_beyond_shards().filter(|_| !self.has_told_cores) {
            self.has_told_cores = true;
            tracing::warn!("{}", too_few_shards(map, cores));
        }
    }
}

/// The warning for a cluster with more cores than shards.
pub(crate) fn too_few_shards(map: &Map, cores: usize) -> String {
    let (shards, enough) = (map.placements.len(), (4 * cores).next_power_of_two().min(ShardCount::MAX.get().into()));
    format!(
        "the cluster has {cores} cores and only {shards} shards, so some cores have no primary; a new cluster with \
         `--shards {enough}` would use all of them"
    )
}

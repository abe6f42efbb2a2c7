//! Which replication mode a new cluster takes, and what a member's log says about the mode of its cluster.
//!
//! The choice counts only on the node that founds the cluster. All others find the mode in the map.

use gridkv_cluster::control::SwitchEnd;
use gridkv_cluster::map::{Map, ReplicationMode, SwitchStage};

use crate::config::ClusterConfig;

/// The mode of a cluster that this node would found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModeChoice {
    pub(crate) mode: ReplicationMode,
    /// Why, for the log.
    reason: &'static str,
    /// Whether the setting `replication` names the mode.
    is_given: bool,
    /// The setting `sequence`.
    sequence: Option<bool>,
}

/// Chooses the mode for a node with these settings.
pub(crate) fn choose_mode(config: &ClusterConfig) -> ModeChoice {
    let (mode, reason) = match config.replication {
        Some(mode) => (mode, "the setting `replication` says so"),
        None => (ReplicationMode::Log, "it is the default"),
    };
    ModeChoice { mode, reason, is_given: config.replication.is_some(), sequence: config.sequence }
}

impl ModeChoice {
    /// Logs the mode of the cluster that has admitted this node, and warns of settings that name another one.
    pub(crate) fn tell(self, map: &Map, is_founder: bool) {
        let (replication, version, own) = (map.replication, map.version, self.mode);
        let reason = if is_founder { self.reason } else { "the cluster has it" };
        tracing::info!(%replication, version, reason, "the replication mode of the cluster");
        if self.is_given && replication != own {
            tracing::warn!("the cluster has replication {replication}; this node's setting, {own}, has no effect");
        }
        let differs = |is_wanted: &bool| *is_wanted != map.sequence.is_wanted && !map.awaits_sequence_choice();
        if let Some(own) = self.sequence.filter(differs) {
            let [own, found] = [own, !own].map(|is_on| if is_on { "on" } else { "off" });
            tracing::warn!(
                "the cluster has the sequence {found}; this node's setting, {own}, has no effect: use \
                 `gridkv-node admin sequence {own}`"
            );
        }
    }
}

/// Follows the mode and the switch from map to map, for the log.
#[derive(Default)]
pub(crate) struct SwitchWatch(Option<(ReplicationMode, Option<SwitchStage>)>);

impl SwitchWatch {
    /// Logs what a map changes; `end` is that of a switch that this node has begun. Returns false if the map takes the
    /// replicated log back: no core can follow that.
    pub(crate) fn on_map(&mut self, map: &Map, end: Option<SwitchEnd>) -> bool {
        let Some((mode, stage)) = self.0.replace((map.replication, map.switch.stage)) else { return true };
        match (mode, map.replication, map.switch.stage) {
            (ReplicationMode::Log, ReplicationMode::Leaderless, _) => {
                self.0 = Some((mode, stage));
                return false;
            }
            (ReplicationMode::Leaderless, ReplicationMode::Log, _) => {
                tracing::info!("the cluster has switched to the replicated log");
            }
            (.., Some(next)) if stage != Some(next) => {
                tracing::info!(stage = next.name(), by = map.switch.by.0, "the cluster switches to the replicated log");
            }
            (.., None) if stage.is_some() => {
                let why = end.and_then(|end| end.failure).map(|failure| failure.to_string());
                tracing::warn!(why, "the switch to the replicated log was cancelled; the cluster stays leaderless");
            }
            _ => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ReplicationMode::{Leaderless, Log};

    #[test]
    fn a_cluster_has_the_log_whatever_its_quorums_are() {
        for (replicas, write_quorum) in [(3, 2), (3, 3), (1, 1), (3, 1), (4, 2)] {
            let config = ClusterConfig { replicas, write_quorum, ..ClusterConfig::default() };
            assert_eq!(choose_mode(&config).mode, Log, "{write_quorum} of {replicas}");
        }
    }

    #[test]
    fn the_setting_wins() {
        for (write_quorum, mode) in [(1, Log), (2, Leaderless)] {
            let config = ClusterConfig { write_quorum, replication: Some(mode), ..ClusterConfig::default() };
            assert_eq!(choose_mode(&config).mode, mode);
        }
    }
}

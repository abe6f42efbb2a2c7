//! `/safe-to-restart`: whether any node of the cluster may be restarted now without losing data.
//!
//! This node's view decides. The answer is yes if every copy is complete and reachable and each shard
//! has at least two: whichever node stops next, another one holds all of its data. A script that restarts nodes in
//! turn asks any running node before each restart. On disk one copy is enough, but copies that are back
//! from disk must have caught up: until then they may not count in a failover.
//!
//! Under the replicated log a complete replica may be far behind. Writes would wait for it once another one stops. A
//! node knows that of its own replicas, and of those that follow its primaries.

use gridkv_engine::Millis;

use crate::cluster::NodeView;
use crate::cluster::view::shard_counts;
use crate::commands::advice::{is_awaited, other_secret};
use crate::commands::lag::{self, CoreLogReport};
use crate::cores::CoreRc;

/// From this lag on, a replica cannot stand in for another one at once.
const BEHIND_MS: Millis = 1000;

/// How far the replicas are behind that one core knows of.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaBacklog {
    /// Replicas in a full sync.
    syncing: u64,
    /// Copies of this node that are back from disk, and have not caught up.
    returning: u64,
    longest_lag_ms: Millis,
}

/// That of this core; nothing in a leaderless cluster.
pub(crate) fn backlog_of(core: &CoreRc) -> ReplicaBacklog {
    let CoreLogReport { stats, lags, .. } = lag::of_core(core);
    ReplicaBacklog {
        syncing: stats.syncing + lags.values().map(|lag| lag.syncing).sum::<u64>(),
        returning: stats.returning,
        longest_lag_ms: lags.values().map(|lag| lag.ms).max().unwrap_or(0),
    }
}

/// Whether the replicas could go on without any one of them.
///
/// # Errors
/// The reason against it, in one line.
pub(crate) fn replicas_keep_up(cores: &[ReplicaBacklog]) -> Result<(), String> {
    let syncing: u64 = cores.iter().map(|core| core.syncing).sum();
    let returning: u64 = cores.iter().map(|core| core.returning).sum();
    match cores.iter().map(|core| core.longest_lag_ms).max().unwrap_or(0) {
        _ if returning > 0 => Err(format!("{returning} copies are back from disk, and have not caught up")),
        _ if syncing > 0 => Err(format!("{syncing} replicas are in a full sync, or do not answer a new primary")),
        lag_ms if lag_ms >= BEHIND_MS => Err(format!("a replica is {} s behind its primary", lag_ms / 1000)),
        _ => Ok(()),
    }
}

/// Whether the next node may stop.
///
/// # Errors
/// The reason against it, in one line.
pub(crate) fn safe_to_restart(view: &NodeView) -> Result<(), String> {
    let map = &view.map;
    let (shards, present) = (shard_counts(view), map.present().count());
    let in_reach = map.present().filter(|member| view.alive.contains(&member.no)).count();
    let returning = map.members.iter().find(|member| is_awaited(map, member));
    let away = map.present().find(|member| !view.alive.contains(&member.no));
    Err(match () {
        () if view.me.0 == 0 => "this node is not a member yet".into(),
        () if view.isolated => "this node is cut off from the others".into(),
        () if view.quarantined => "this node's clock is wrong".into(),
        () if present < 2 && !map.is_on_disk() => "no other node has copies of this node's data".into(),
        () if away.is_some() => {
            let peer = away.map(|member| member.about.peer.to_string()).unwrap_or_default();
            format!("{peer} is away ({in_reach} of {present} nodes are in reach)")
        }
        () if returning.is_some() => {
            let peer = returning.map(|member| member.about.peer.to_string()).unwrap_or_default();
            format!("{peer} is away: it has stopped, and is expected back")
        }
        () if shards.degraded > 0 => {
            format!("{} of {} shards have fewer complete copies than they should", shards.degraded, shards.total)
        }
        () if shards.moving > 0 => format!("{} of {} shards are moving", shards.moving, shards.total),
        () if !map.is_on_disk() && map.placements.iter().any(|placement| placement.replicas.len() < 2) => {
            "some shards have one copy only (--replicas 1, or the cluster is growing)".into()
        }
        () => return other_secret(view).map_or(Ok(()), Err),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_cluster::map::{MapChange, Standing};

    use super::*;
    use crate::commands::cluster::tests::{candidate, three};

    #[test]
    fn no_node_may_be_restarted_while_a_replica_is_far_behind() {
        let with = |syncing, longest_lag_ms| {
            replicas_keep_up(&[ReplicaBacklog::default(), ReplicaBacklog { syncing, returning: 0, longest_lag_ms }])
        };
        assert_eq!(with(0, 999), Ok(()));
        assert_eq!(with(0, 2500).unwrap_err(), "a replica is 2 s behind its primary");
        assert_eq!(with(3, 2500).unwrap_err(), "3 replicas are in a full sync, or do not answer a new primary");
    }

    #[test]
    fn a_node_may_be_restarted_only_while_every_copy_is_complete_and_in_reach() {
        let whole = three();
        assert_eq!(safe_to_restart(&whole), Ok(()));

        let mut drained = whole.map.apply(&MapChange::Admit(candidate(4))).unwrap();
        drained.members[3].standing = Standing::Away;
        let drained = NodeView { map: Arc::new(drained), ..whole.clone() };
        assert_eq!(safe_to_restart(&drained), Ok(()), "nothing waits for a node without copies");

        let refused = |change: &dyn Fn(&mut NodeView)| {
            let mut view = whole.clone();
            change(&mut view);
            safe_to_restart(&view).expect_err("not safe")
        };
        let third = whole.map.members[2].no;
        assert!(refused(&|view| view.alive.retain(|no| *no != third)).contains("is away (2 of 3 nodes"));
        assert!(refused(&|view| Arc::make_mut(&mut view.map).members[2].standing = Standing::Away).contains("is away"));
        let fill = |view: &mut NodeView| Arc::make_mut(&mut view.map).placements[5].replicas[1].filling = true;
        assert!(refused(&fill).starts_with("1 of "));
        assert!(refused(&|view| view.isolated = true).contains("cut off"));
        let alone = |view: &mut NodeView| {
            let map = Arc::make_mut(&mut view.map);
            map.quorums.n = 1;
            map.placements.iter_mut().for_each(|placement| placement.replicas.truncate(1));
        };
        assert!(refused(&alone).contains("one copy only"));
    }
}

//! `/safe-to-restart`: whether any node of the cluster may be restarted now without losing data.
//!
//! The answer is yes if every copy is complete and reachable and each shard has at least two: whichever node stops
//! next, another one holds all of its data. A script that restarts nodes in turn asks any running node before each
//! restart. On disk one copy is enough. Three nodes or more must also have the voters to go on without any one.
//!
//! The map does not show that a member is frozen, that its disk is full, or that its copies are behind. Writes would
//! wait for it once another one stops. So a node whose own view has no objection also asks all members.

use gridkv_cluster::health::HealthVerdict;

use crate::cluster::NodeView;
use crate::cluster::view::shard_counts;
use crate::commands::advice::{is_awaited, other_secret};
use crate::commands::troubles;

/// Whether the members could go on without any one of them, by their own word.
///
/// # Errors
/// The reason against it, in one line.
pub(crate) fn members_keep_up(view: &NodeView, verdict: &HealthVerdict) -> Result<(), String> {
    match verdict.troubles.iter().find(|(trouble, _)| trouble.forbids_restart()) {
        _ if verdict.allows_restart() => Ok(()),
        Some(&trouble) => Err(troubles::describe(view, trouble)),
        None if verdict.shards.blocked > 0 => Err(format!("{} shards are not served", verdict.shards.blocked)),
        None => Err("shards have a new primary, which not all replicas follow yet".into()),
    }
}

/// Whether the next node may stop, going by this node's view.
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
        () if view.facts().reach.awaits_votes() => {
            "the voters could not bear the loss of one: a new node gets its vote within some seconds".into()
        }
        () => return other_secret(view).map_or(Ok(()), Err),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use gridkv_cluster::health::HealthReport;
    use gridkv_cluster::map::{MapChange, Standing};

    use super::*;
    use crate::commands::cluster::tests::{behind, candidate, reported};

    /// Three nodes that all vote.
    pub(in crate::commands) fn three() -> NodeView {
        let mut view = crate::commands::cluster::tests::three();
        Arc::make_mut(&mut view.map).voters = view.map.members.iter().map(|member| member.seat).collect();
        view
    }

    #[test]
    fn no_node_may_be_restarted_while_a_replica_is_far_behind() {
        let with = |report| members_keep_up(&three(), &reported(&three(), report));
        assert_eq!(with(HealthReport::default()), Ok(()));
        assert_eq!(with(behind(2500)).unwrap_err(), "1 copies on 10.0.0.3:7380 are up to 2 s behind their primaries");
        assert_eq!(with(behind(0)).unwrap_err(), "1 copies on 10.0.0.3:7380 have not caught up");
        assert!(
            with(HealthReport { is_settling: true, ..HealthReport::default() }).unwrap_err().contains("new primary")
        );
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
        assert!(refused(&|view| Arc::make_mut(&mut view.map).voters.truncate(1)).contains("voters"));
        assert!(refused(&|view| Arc::make_mut(&mut view.map).next_voters = vec![third]).contains("voters"));
    }
}

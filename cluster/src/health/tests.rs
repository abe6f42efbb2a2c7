//! Verdicts on three nodes with three copies, as the first one sees them.

use std::collections::BTreeSet;

use super::ClusterState::{Blocked, Degraded, Full};
use super::*;
use crate::ids::NodeNo;
use crate::map::testing::candidate;
use crate::map::{Map, MapChange, Replica};
use crate::quorum::Quorums;

const SHARDS: u16 = 32;
const ME: NodeNo = NodeNo(1);

fn judged(reports: &[(u16, HealthReport)], silent: &[u16]) -> HealthVerdict {
    let mut map = Map::create(1, 1, SHARDS, Quorums { n: 3, w: 2, r: 2 }, candidate(1, 1)).with_log();
    for node in 2..=3 {
        map = map.apply(&MapChange::Admit(candidate(node, 1))).unwrap();
    }
    let alive: BTreeSet<NodeNo> = (1..=3).map(NodeNo).collect();
    map.voters = alive.iter().copied().collect();
    for placement in &mut map.placements {
        placement.replicas = alive.iter().map(|&node| Replica { node, filling: false }).collect();
    }
    let health_poll = HealthPoll {
        reports: reports.iter().map(|(from, report)| (NodeNo(*from), report.clone())).collect(),
        silent: silent.iter().copied().map(NodeNo).collect(),
    };
    let reach = ShardReach { map: &map, alive: &alive };
    HealthVerdict::of(
        ClusterFacts { me: ME, reach, is_isolated: false, is_quarantined: false, network: &NetworkFindings::default() },
        &health_poll,
    )
}

fn with(fault: NodeFault) -> HealthReport {
    HealthReport { faults: vec![fault], ..HealthReport::default() }
}

fn behind(shards: u16, node: u16, ms: u64) -> HealthReport {
    let behind = (0..shards).map(|shard| CopyBehind { shard, node: NodeNo(node), ms }).collect();
    HealthReport { behind, ..HealthReport::default() }
}

fn stalled(shards: u16) -> HealthReport {
    HealthReport { stalled: (0..shards).collect(), ..HealthReport::default() }
}

#[test]
fn each_trouble_of_another_member_has_its_state_and_its_answers() {
    let none = HealthReport::default;
    for (report, state, allows_restart) in [
        (none(), ClusterState::Ok, true),
        (HealthReport { full_memory: vec![NodeNo(3)], ..none() }, Full, true),
        (HealthReport { is_settling: true, ..none() }, ClusterState::Ok, false),
        (with(NodeFault::DiskFull), Full, false),
        (with(NodeFault::DiskFull).merged(behind(4, 2, 3000)), Full, false),
        (with(NodeFault::DiskHangs), Degraded, false),
        (with(NodeFault::CannotVote), Degraded, false),
        (with(NodeFault::WrongClock), Degraded, false),
        (with(NodeFault::CutOff), Degraded, false),
        (with(NodeFault::Stopping), ClusterState::Ok, false),
        (with(NodeFault::CannotStart), ClusterState::Ok, false),
        (behind(1, 3, 1000), Degraded, false),
        (stalled(1), Blocked, false),
    ] {
        let verdict = judged(&[(2, report.clone())], &[]);
        assert_eq!((verdict.state, verdict.allows_restart()), (state, allows_restart), "{report:?}");
        assert!(!verdict.turns_clients_away(ME), "{report:?}");
    }
}

#[test]
fn a_silent_member_counts_as_out_of_reach() {
    let one = judged(&[], &[3]);
    assert_eq!((one.state, one.shards.degraded, one.shards.failures_tolerated), (Degraded, 32, 0));
    assert_eq!(one.troubles, [(MemberTrouble::Silent, NodeNo(3))]);
    assert!(!one.allows_restart() && !one.turns_clients_away(ME));
    let two = judged(&[], &[2, 3]);
    assert_eq!((two.state, two.shards.blocked, two.turns_clients_away(ME)), (Blocked, 32, true));
    let own = judged(&[], &[1]);
    assert_eq!((own.state, own.shards.degraded), (Degraded, 0), "a busy core of this node");
}

#[test]
fn a_copy_that_two_reports_name_is_behind_once() {
    let verdict = judged(&[(1, behind(5, 3, 2500)), (3, behind(7, 3, 0))], &[]);
    assert_eq!(verdict.troubles, [(MemberTrouble::Behind { copies: 7, ms: 2500 }, NodeNo(3))]);
    assert_eq!((verdict.shards.degraded, verdict.shards.copies_missing, verdict.shards.blocked), (7, 7, 0));
}

#[test]
fn a_full_cluster_keeps_its_clients_even_if_no_shard_commits() {
    assert!(judged(&[(1, stalled(SHARDS))], &[]).turns_clients_away(ME));
    let full = judged(&[(1, stalled(SHARDS)), (2, with(NodeFault::DiskFull)), (3, with(NodeFault::DiskFull))], &[]);
    assert_eq!((full.state, full.shards.stalled, full.turns_clients_away(ME)), (Blocked, 32, false));
    assert!(judged(&[(1, with(NodeFault::DiskHangs))], &[]).turns_clients_away(ME));
}

#[test]
fn what_the_map_does_not_have_is_left_out() {
    let strange = HealthReport {
        full_memory: vec![NodeNo(9)],
        stalled: vec![SHARDS],
        behind: vec![CopyBehind { shard: u16::MAX, node: NodeNo(2), ms: 9 }],
        ..HealthReport::default()
    };
    assert_eq!(judged(&[(2, strange.merged(behind(3, 9, 5000)))], &[]), judged(&[], &[]));
    assert!(stalled(SHARDS).fits(32) && !stalled(SHARDS + 1).fits(32));
}

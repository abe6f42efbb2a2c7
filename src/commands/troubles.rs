//! The words for what a health poll has found: what is wrong with which member, and what an operator should do about
//! it.
//!
//! Not here: advice that follows from the map and from gossip (`advice`).

use std::net::SocketAddr;

use gridkv_cluster::health::{HealthVerdict, MemberTrouble, NodeFault, StuckLock};
use gridkv_cluster::ids::NodeNo;
use gridkv_engine::hash::ShardId;
use serde_json::{Value, json};

use crate::cluster::NodeView;

/// Most addresses that one line names.
const NAMED: usize = 5;
const MEMORY_CURE: &str = "raise maxmemory (in a container: its memory limit), delete keys, or add nodes";

/// One step for each kind of trouble, one for shards that stand still, and one for stuck locks.
pub(super) fn cures(view: &NodeView, verdict: &HealthVerdict) -> Vec<String> {
    use {MemberTrouble::*, NodeFault::*};
    // The view has the advice for this node's own faults of these kinds.
    let is_told = |trouble, no| no == view.me && matches!(trouble, Fault(CannotVote | WrongClock | CutOff));
    // A full node falls behind, and catches up by itself when it has room. So does a hindered one.
    let is_full = |no| verdict.troubles.iter().any(|(cause, at)| *at == no && cause.is_full());
    let is_hindered = |no| view.network.slow.contains_key(&no) || view.network.has_broken_link(no);
    let is_effect = |trouble, no| matches!(trouble, Behind { .. }) && (is_full(no) || is_hindered(no));
    let mut told = verdict.troubles.clone();
    told.retain(|&(trouble, no)| trouble != Fault(Stopping) && !is_told(trouble, no) && !is_effect(trouble, no));
    let mut steps = Vec::new();
    let links =
        Vec::from_iter(told.extract_if(.., |(trouble, _)| matches!(trouble, BrokenLink { .. } | LossyLink { .. })));
    steps.extend(links.iter().take(NAMED).map(|&(trouble, no)| cure(view, trouble, &[no])));
    for same in told.chunk_by(|a, b| name(a.0) == name(b.0)) {
        let nodes: Vec<NodeNo> = same.iter().map(|(_, no)| *no).collect();
        let slowest =
            same.iter().max_by_key(|(trouble, _)| if let Behind { ms, .. } | Slow { ms } = trouble { *ms } else { 0 });
        steps.extend(slowest.map(|(trouble, _)| cure(view, *trouble, &nodes)));
    }
    steps.extend(super::sequence::cure(view, verdict));
    if verdict.shards.stalled > 0 && !view.network.has_broken_link(view.me) {
        let wait = if view.map.is_on_disk() { "; after a crash they wait --replace-after for absent ones" } else { "" };
        steps.push(format!("{} shards serve nothing until enough replicas follow{wait}", verdict.shards.stalled));
    }
    if let Some(StuckLock { shard, anchor, ms }) = verdict.stuck_locks.first() {
        let primary = addresses(view, &[view.map.placement(ShardId(*anchor)).primary]);
        steps.push(format!(
            "a transaction has kept keys of shard {shard} locked for {} s too long ({} shards have such locks); it waits \
             for shard {anchor}, and ends when that serves again: check its primary {primary} and its replicas",
            ms / 1000,
            verdict.stuck_locks.len()
        ));
    }
    steps
}

fn cure(view: &NodeView, trouble: MemberTrouble, nodes: &[NodeNo]) -> String {
    use {MemberTrouble::*, NodeFault::*};
    let (at, is_here) = (addresses(view, nodes), nodes == [view.me]);
    match trouble {
        BrokenLink { to } => format!("check the network between {at} and {}, which is broken", addresses(view, &[to])),
        LossyLink { to } => {
            format!("check the network between {at} and {}, which loses packets", addresses(view, &[to]))
        }
        Slow { ms } => format!("check the CPU, the disk and the network of {at}, which is slow: it answers in {ms} ms"),
        Silent => format!("check {at}, which gives no answer: it is frozen, cut off, or busy with a long command"),
        MemoryFull if is_here => format!("this node's memory is full, and it refuses writes: {MEMORY_CURE}"),
        MemoryFull if view.map.has_log() && view.map.quorums.n > 1 => {
            format!("the memory of the replica {at} is full, so writes are refused: {MEMORY_CURE}")
        }
        MemoryFull => format!("the memory of {at} is full, so writes are refused: {MEMORY_CURE}"),
        Fault(DiskFull) if is_here => {
            format!("this node's disk is nearly full ({at}): free space on it, or delete keys")
        }
        Fault(DiskFull) => format!("the disk of {at} is nearly full: free space there, or delete keys"),
        Fault(DiskHangs) => format!("check the disk of {at}, which takes no writes"),
        Fault(CannotVote) => format!("repair the disk of the directory of {at}, then restart that node"),
        Fault(WrongClock) => format!("correct the clock of {at} (NTP)"),
        Fault(CutOff) => format!("check the network of {at}, which reaches no majority of the voters"),
        Fault(Stopping) => format!("wait until {at} has stopped"),
        Fault(CannotStart) => format!("repair the files of the secret or certificate of {at}; its log says why"),
        Fault(SequencerAtLimit) => format!(
            "the sequencer {at} has no CPU time left, and limits pipelines and commands with keys of several shards: \
             give keys that are used together one hash tag, send `CLIENT ORDERED off` on connections that need no \
             order, or run `gridkv-node admin sequence off`; see docs/OPERATIONS.md"
        ),
        Behind { ms: 0..1000, .. } => format!("wait until the copies of {at} have caught up, or check its links"),
        Behind { ms, .. } => format!("check the CPU and the network of {at}: its replicas are {} s behind", ms / 1000),
    }
}

/// A trouble of a member, as a clause.
pub(super) fn describe(view: &NodeView, (trouble, no): (MemberTrouble, NodeNo)) -> String {
    use {MemberTrouble::*, NodeFault::*};
    let at = addresses(view, &[no]);
    match trouble {
        BrokenLink { to } => format!("the link between {at} and {} is broken", addresses(view, &[to])),
        LossyLink { to } => format!("the link between {at} and {} loses packets", addresses(view, &[to])),
        Slow { ms } => format!("{at} is slow, and answers in {ms} ms"),
        Silent => format!("{at} gives no answer"),
        MemoryFull => format!("the memory of {at} is full"),
        Fault(DiskFull) => format!("the disk of {at} is nearly full"),
        Fault(DiskHangs) => format!("the disk of {at} takes no writes"),
        Fault(CannotVote) => format!("{at} cannot write its directory"),
        Fault(WrongClock) => format!("the clock of {at} is wrong"),
        Fault(CutOff) => format!("{at} is cut off from most voters"),
        Fault(Stopping) => format!("{at} is stopping"),
        Fault(CannotStart) => format!("{at} cannot use the files of its secret or certificate"),
        Fault(SequencerAtLimit) => format!("the sequencer {at} has no CPU time left"),
        Behind { copies, ms: 0..1000 } => format!("{copies} copies on {at} have not caught up"),
        Behind { copies, ms } => format!("{copies} copies on {at} are up to {} s behind their primaries", ms / 1000),
    }
}

/// Its word in the JSON of `admin status`.
fn name(trouble: MemberTrouble) -> &'static str {
    use {MemberTrouble::*, NodeFault::*};
    match trouble {
        BrokenLink { .. } => "broken link",
        LossyLink { .. } => "lossy link",
        Slow { .. } => "slow",
        Silent => "silent",
        MemoryFull => "memory full",
        Fault(DiskFull) => "disk full",
        Fault(DiskHangs) => "disk hangs",
        Fault(CannotVote) => "cannot vote",
        Fault(WrongClock) => "wrong clock",
        Fault(CutOff) => "cut off",
        Fault(Stopping) => "stopping",
        Fault(CannotStart) => "cannot start",
        Fault(SequencerAtLimit) => "sequencer at its limit",
        Behind { .. } => "behind",
    }
}

/// The list `troubles` of `admin status`.
pub(super) fn as_json(view: &NodeView, verdict: &HealthVerdict) -> Value {
    let of = |trouble, no: NodeNo| {
        let mut entry = json!({ "no": no.0, "peer": addresses(view, &[no]), "trouble": name(trouble) });
        if let MemberTrouble::BrokenLink { to } | MemberTrouble::LossyLink { to } = trouble {
            entry["to"] = addresses(view, &[to]).into();
        }
        entry
    };
    verdict.troubles.iter().map(|&(trouble, no)| of(trouble, no)).collect()
}

/// The list `stuck_locks` of `admin status`.
pub(super) fn stuck_locks(verdict: &HealthVerdict) -> Value {
    let of = |lock: &StuckLock| json!({ "shard": lock.shard, "waits_for_shard": lock.anchor, "overdue_ms": lock.ms });
    verdict.stuck_locks.iter().map(of).collect()
}

fn addresses(view: &NodeView, nodes: &[NodeNo]) -> String {
    list(nodes.iter().filter_map(|&no| view.map.member(no)).map(|member| member.about.peer))
}

pub(super) fn list(addresses: impl Iterator<Item = SocketAddr>) -> String {
    let all: Vec<String> = addresses.map(|address| address.to_string()).collect();
    match all.len().checked_sub(NAMED) {
        Some(more @ 1..) => format!("{} and {more} more", all[..NAMED].join(", ")),
        _ => all.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use gridkv_cluster::health::{ClusterState, HealthPoll, HealthReport};

    use super::*;
    use crate::commands::advice::next_steps;
    use crate::commands::cluster::tests::{alive, behind, reported, three};

    fn to_do(view: &NodeView, report: HealthReport) -> String {
        next_steps(view, &reported(view, report)).unwrap_or_default()
    }

    #[test]
    fn a_long_lag_is_the_next_step_unless_there_is_another() {
        let lag = "check the CPU and the network of 10.0.0.3:7380: its replicas are 7 s behind";
        assert_eq!(to_do(&three(), behind(7200)), lag);
        assert_eq!(
            to_do(&alive(&three(), &[1, 2]), behind(7200)),
            "start 10.0.0.3:7380 again, or another node in its place"
        );
        let full = to_do(&three(), HealthReport { full_memory: vec![NodeNo(3)], ..behind(7200) });
        assert!(full.starts_with("the memory of 10.0.0.3:7380 is full") && !full.contains("behind"), "{full}");
    }

    #[test]
    fn a_node_that_refuses_writes_for_a_replica_names_it() {
        let view = NodeView { map: (*three().map).clone().with_log().into(), ..three() };
        let full = |no| to_do(&view, HealthReport { full_memory: vec![NodeNo(no)], ..HealthReport::default() });
        assert_eq!(to_do(&view, HealthReport::default()), "");
        assert!(full(3).starts_with("the memory of the replica 10.0.0.3:7380 is full"), "{}", full(3));
        assert!(full(2).starts_with("this node's memory is full") && full(2).contains("raise maxmemory"));
    }

    #[test]
    fn a_stuck_lock_is_named_with_the_shard_that_it_waits_for() {
        let view = NodeView { map: (*three().map).clone().with_log().into(), ..three() };
        let locks = [(1, 2, 1500), (3, 4, 7200), (5, u16::MAX, 9000)];
        let stuck_locks = locks.map(|(shard, anchor, ms)| StuckLock { shard, anchor, ms }).into();
        let verdict = reported(&view, HealthReport { stuck_locks, ..HealthReport::default() });
        let to_do = next_steps(&view, &verdict).unwrap();
        assert!(
            to_do.contains("shard 3 locked for 7 s too long (2 shards") && to_do.contains("for shard 4,"),
            "{to_do}"
        );
        assert_eq!(verdict.state, ClusterState::Degraded);
    }

    #[test]
    fn silent_members_are_no_reason_to_accept_a_loss() {
        let (view, silent) = (three(), [NodeNo(1), NodeNo(3)].into());
        let verdict = HealthVerdict::of(view.facts(), &HealthPoll { silent, ..Default::default() });
        assert_eq!(verdict.state, ClusterState::Blocked);
        let to_do = next_steps(&view, &verdict).unwrap();
        assert!(to_do.starts_with("check 10.0.0.1:7380, 10.0.0.3:7380, which") && !to_do.contains("loss"), "{to_do}");
    }
}

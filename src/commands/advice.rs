//! What an operator should do in the present state of the cluster: the line `to do` of `gridkv-node admin status`.
//!
//! A pure function of this node's view. It names addresses and commands, the worst problem first. MONITORING explains
//! the states. Not here: what only a health poll of the members shows (`troubles`).

use gridkv_cluster::health::{ClusterState, HealthVerdict};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{Map, Member, Placement, Standing};

use crate::cluster::NodeView;
use crate::cluster::view::{is_blocked, serving, shard_counts, spare_votes};
use crate::commands::cost::fewer_copies;
use crate::commands::following::live_follower;
use crate::commands::network::{doubtful_zones, lost_zone, zone_advice};
use crate::commands::troubles::{self, list};

/// The line `to do`, as far as the view and the verdict tell it.
pub(super) fn next_steps(view: &NodeView, verdict: &HealthVerdict) -> Option<String> {
    // Others reach a member behind a broken link, so it runs, and its copies are not lost.
    let runs = |no: &NodeNo| view.alive.contains(no) || view.network.is_broken(view.me, *no);
    let view = &NodeView { alive: view.map.members.iter().map(|it| it.no).filter(runs).collect(), ..view.clone() };
    let by_view = view.verdict_by_map().state;
    let mut steps = troubles::cures(view, verdict);
    // Advice for a cluster that looks well, such as to add nodes, can wait.
    let at = if matches!(by_view, ClusterState::Ok | ClusterState::TooFewNodes) { steps.len() } else { 0 };
    steps.splice(at..at, advice(view));
    steps.into_iter().reduce(|first, step| besides(Some(&first), step))
}

/// The next step by the view alone; none if there is nothing to do but to wait.
fn advice(view: &NodeView) -> Option<String> {
    let map = &view.map;
    let is_away = |member: &&Member| !view.alive.contains(&member.no);
    let away: Vec<&Member> = map.remembering().filter(is_away).collect();
    let how = if map.is_on_disk() { " with its former --dir" } else { "" };
    let start = || format!("start {} again{how}", list(away.iter().map(|member| member.about.peer)));
    let shards = shard_counts(view);
    let missing = usize::from(map.quorums.n).saturating_sub(map.present().count());
    let drained =
        map.present().find(|m| m.standing == Standing::Draining && !map.placements.iter().any(|p| p.names(m.no)));
    Some(match () {
        () if view.me.0 == 0 => return None,
        // It looks like a node that is gone, and the cures for that would do harm.
        () if refusing_member(view).is_some() => return refusing_member(view),
        () if view.isolated || spare_votes(view).is_none() => {
            let voters = map.voters.iter().filter_map(|&seat| map.last_seated(seat));
            let takeover = takeover_elsewhere(view).unwrap_or_else(|| "`gridkv-node admin takeover`".to_owned());
            match list(voters.filter(is_away).map(|member| member.about.peer)) {
                none if none.is_empty() => "check the network of this node".to_owned(),
                voters => format!(
                    "start {voters} again with the former --dir, or check the network; only if they have ended and \
                     their votes are lost: {takeover}"
                ),
            }
        }
        () if view.quarantined => "correct this machine's clock (NTP)".to_owned(),
        () if view.disk_failed => "repair the disk of this node's directory, then restart the node".to_owned(),
        () if shards.blocked > 0 => {
            let holds = |no: NodeNo| map.placements.iter().any(|p| p.names(no) && is_blocked(p, view));
            let gone: Vec<String> = away.iter().filter(|m| holds(m.no)).map(|m| m.no.to_string()).collect();
            // The copies that are left have every write if they are enough to fill another one.
            let is_whole = |p: &Placement| serving(p, view) >= map.sources(p.replicas.len());
            let is_loss = !map.placements.iter().all(is_whole);
            let accept = "`gridkv-node admin accept-loss all` goes on with the data that is left";
            let remove = format!("`gridkv-node admin remove {}`", gone.join("`, `gridkv-node admin remove "));
            match (gone.is_empty(), is_loss) {
                (true, false) => return None,
                (true, true) => accept.to_owned(),
                (false, false) => format!("{}, or another node in its place, or {remove}; no data is lost", start()),
                (false, true) => format!(
                    "{}; if its {} is gone for good: {remove}, then {accept}",
                    start(),
                    if map.is_on_disk() { "disk" } else { "memory" },
                ),
            }
        }
        () if lost_zone(view).is_some() => format!("{}; {}", start(), lost_zone(view)?),
        () if !away.is_empty() && map.repairs_disks() && away.iter().all(|member| map.can_refill(member.no)) => {
            let start = format!("{} (if that is lost, give it a --seed: it then gets a full sync)", start());
            match map.present().filter(|member| !is_away(member)).count() >= usize::from(map.quorums.n) {
                true => format!(
                    "{start}, or wait until it is replaced; `gridkv-node admin remove {}` does that at once",
                    away[0].no
                ),
                false => format!("{start}, or start another node and `gridkv-node admin remove {}`", away[0].no),
            }
        }
        () if !away.is_empty() && map.is_on_disk() => {
            format!("{}, or `gridkv-node admin remove {}`", start(), away[0].no)
        }
        () if !away.is_empty() && map.present().count() - away.len() >= usize::from(map.quorums.n) => format!(
            "{}, or wait until it is replaced; `gridkv-node admin remove {}` does that at once",
            start(),
            away[0].no
        ),
        () if !away.is_empty() => format!("{}, or another node in its place", start()),
        () if map.members.iter().any(|member| is_awaited(map, member)) => {
            let awaited = map.members.iter().filter(|member| is_awaited(map, member));
            format!("start {} again, or wait until it is replaced", list(awaited.map(|member| member.about.peer)))
        }
        () if other_secret(view).is_some() => return other_secret(view),
        () if view.refused_by.is_some() => {
            let (at, why) = view.refused_by.as_ref()?;
            format!("look at the seed {at}, which is not in this cluster and cannot talk to it: {why}")
        }
        () if drained.is_some() => {
            let (peer, no) = drained.map(|member| (member.about.peer, member.no))?;
            let fewer = fewer_copies(view, &[]).map(|fewer| format!("; without another node {fewer}"));
            format!("stop {peer}, which is drained, or `gridkv-node admin undrain {no}`{}", fewer.unwrap_or_default())
        }
        () if missing > 0 => {
            let peer = map.member(view.me)?.about.peer;
            let nodes = if missing == 1 { "node" } else { "nodes" };
            let (first, peer) = match peer.port() {
                0 => ("restart this node with `--peer-listen ADDRESS --secret-file FILE`, and ", "ADDRESS".to_owned()),
                _ => ("", peer.to_string()),
            };
            format!("for {} copies {first}start {missing} more {nodes} with `--seed {peer}`", map.quorums.n)
        }
        () => return doubtful_zones(view).or_else(|| zone_advice(view)),
    })
}

/// Adds to the next step what to do about the files that this node has set aside.
pub(super) fn with_damaged_files(first: Option<&str>, view: &NodeView, folder: &str) -> String {
    let then = match view.map.placements.iter().any(|placement| placement.is_filling(view.me)) {
        true => "they are removed when this node's full sync is done",
        false => "remove them, unless data was lost: then `gridkv-node salvage` may find it there",
    };
    besides(first, format!("check this node's disk, whose damaged files are in {folder}; {then}"))
}

/// Adds a step behind the first one, if there is one.
pub(super) fn besides(first: Option<&str>, step: String) -> String {
    first.map(|first| format!("{first}; besides, {step}")).unwrap_or(step)
}

/// What the map's count of losses means. It never falls, so it is no step to take.
pub(super) fn possible_loss(view: &NodeView) -> Option<String> {
    let shards = view.map.placements.iter().filter(|placement| placement.losses > 0).count();
    let cause = match view.map.is_on_disk() {
        true => "too many of their copies were lost, were old, or ended without a sync",
        false => "too many of their copies were lost",
    };
    let all = view.map.placements.len();
    (shards > 0).then(|| format!("{shards} of {all} shards may have lost writes since the bootstrap: {cause}"))
}

/// What to do while the cluster follows a server. `has_link`: this node has a link that has not ended.
pub(super) fn of_following(view: &NodeView, has_link: bool) -> Option<String> {
    let (state, end) = match view.map.following?.is_whole {
        true => ("the cluster is a read-only copy of another server", "lets it take writes"),
        false => ("the cluster has only a part of another server's data, and answers LOADING", "empties it"),
    };
    Some(match live_follower(view) {
        Some(follower) if follower.no != view.me || has_link => format!(
            "{state}: `INFO replication` at {} shows the link, and `REPLICAOF NO ONE` there {end}",
            follower.about.client
        ),
        follower => format!(
            "{state}, and its link has ended: at {} node `REPLICAOF host port` copies again, and `REPLICAOF NO ONE` \
             {end}",
            if follower.is_some() { "this" } else { "any" }
        ),
    })
}

/// Adds to the next step what to do about other members that are `full`: no shard can move to them.
pub(super) fn with_full_members(first: Option<&str>, view: &NodeView, full: &[NodeNo]) -> Option<String> {
    let is_named = |no: NodeNo| no != view.me && view.alive.contains(&no) && full.contains(&no);
    let at = list(view.map.present().filter(|member| is_named(member.no)).map(|member| member.about.peer));
    let room = format!("no shard can move to {at}, for lack of room: raise maxmemory there, or free its disk");
    if at.is_empty() { first.map(str::to_owned) } else { Some(besides(first, room)) }
}

/// How to order a takeover at the member that may take over, unless that is this node. All nodes that reach each other
/// name the same member.
pub(crate) fn takeover_elsewhere(view: &NodeView) -> Option<String> {
    let member = view.map.present().find(|member| view.alive.contains(&member.no)).filter(|m| m.no != view.me)?;
    Some(format!("`gridkv-node admin --node {} takeover`, at member {}", member.about.client, member.no))
}

/// Whether a node has stopped with the promise to return, and a copy or a vote waits for it.
pub(crate) fn is_awaited(map: &Map, member: &Member) -> bool {
    member.standing == Standing::Away
        && (map.voters.contains(&member.seat) || map.placements.iter().any(|placement| placement.names(member.no)))
}

/// What to do if a member runs, but has no link with this node.
fn refusing_member(view: &NodeView) -> Option<String> {
    let (at, why) = view.refused_by.as_ref().filter(|(at, _)| view.map.present().any(|m| m.about.peer == *at))?;
    Some(format!("compare the settings of this node and {at}, which runs; they refuse each other: {why}"))
}

/// What to do if members have different secret files. Their links go on, but a node that restarts may get none.
pub(crate) fn other_secret(view: &NodeView) -> Option<String> {
    let differing = &view.secret.as_ref().filter(|secret| !secret.differing.is_empty())?.differing;
    let at = list(differing.iter().copied());
    Some(format!("give all nodes the same secret file: {at} and this node differ, or UDP does not pass between them"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_cluster::map::MapChange;

    use super::*;
    use crate::commands::cluster::tests::{alive, three};

    #[test]
    fn each_state_names_the_way_out() {
        let whole = three();
        assert_eq!(advice(&whole), None);
        let seen = |reached: &[u16]| alive(&whole, reached);
        assert_eq!(advice(&seen(&[1, 2])).unwrap(), "start 10.0.0.3:7380 again, or another node in its place");
        assert_eq!(
            advice(&seen(&[1])).unwrap(),
            "start 10.0.0.2:7380, 10.0.0.3:7380 again; if its memory is gone for good: `gridkv-node admin remove 2`, \
             `gridkv-node admin remove 3`, then `gridkv-node admin accept-loss all` goes on with the data that is left"
        );
        let split = NodeView { refused_by: Some((([10, 0, 0, 9], 7380).into(), "two clusters".into())), ..three() };
        let look = "look at the seed 10.0.0.9:7380, which is not in this cluster and cannot talk to it: two clusters";
        assert_eq!(advice(&split).unwrap(), look);
        let refused_by = Some((([10, 0, 0, 2], 7380).into(), "it has another secret".to_owned()));
        let compare = advice(&NodeView { refused_by, isolated: true, ..seen(&[1]) }).unwrap();
        assert!(compare.starts_with("compare the settings") && compare.ends_with("another secret"), "{compare}");
        let away =
            whole.map.apply(&MapChange::Leave { incarnation: NodeNo(3), returns: true }).expect("it can be spared");
        let away = NodeView { map: Arc::new(away), ..seen(&[1, 2]) };
        assert_eq!(advice(&away).unwrap(), "start 10.0.0.3:7380 again, or wait until it is replaced");
        let cut_off = NodeView { isolated: true, ..seen(&[2]) };
        assert!(advice(&cut_off).unwrap().starts_with("start 10.0.0.1:7380"), "{:?}", advice(&cut_off));

        let map = [2, 3]
            .into_iter()
            .fold((*whole.map).clone(), |map, no| map.apply(&MapChange::Lose(NodeNo(no))).expect("it is away"));
        let removed = NodeView { map: Arc::new(map), ..seen(&[1]) };
        assert!(advice(&removed).unwrap().starts_with("`gridkv-node admin accept-loss all`"), "{:?}", advice(&removed));
    }

    /// Broken links show the loss of the voter before gossip does. The advice was `remove`, which needs that voter.
    #[test]
    fn without_the_voters_it_names_the_node_that_may_take_over() {
        let left = |me| NodeView { me: NodeNo(me), alive: [NodeNo(2), NodeNo(3)].into(), ..three() };
        let [first, second] = [2, 3].map(|me| advice(&left(me)).unwrap());
        assert!(first.starts_with("start 10.0.0.1:7380") && first.ends_with("`gridkv-node admin takeover`"), "{first}");
        assert!(second.ends_with("`gridkv-node admin --node 10.0.0.2:7379 takeover`, at member 2"), "{second}");
        assert_eq!(shard_counts(&three()).failures_tolerated, 0, "one node votes alone");
    }
}

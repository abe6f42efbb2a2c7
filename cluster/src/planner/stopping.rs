//! Nodes that stop on purpose: when each may end, and what happens to copies that are still needed.
//!
//! ```text
//!   never returns, others can take its copies ─▶ they do, as if it were drained: for a while, not for ever
//!   spared by all its shards ─▶ Leave
//!   needed, others hold the shard ─▶ Begin{leaving}: they take over what it has, and go on with one copy less
//!   needed, nobody else holds it  ─▶ Begin{joining, leaving}: another node takes the copy
//!   needed, another holder is down ▶ Begin{joining, leaving}: another node takes the place of that one
//!   all nodes are stopping        ─▶ the one with the lowest number takes all copies, and waits for a node to return
//! ```
//!
//! A copy is needed to lose no data, or because the others could not serve the shard without it: of two copies both
//! must hold a write. It is needed, too, if its empty place would keep the quorum high: three of four places must
//! answer, but only two of three.
//!
//! In the same way the others go on without an incarnation that is gone for good, if no node can take its place. Its
//! slot would count as a missing copy for ever.
//!
//! `docs/internals/protocols/leaving.md` has the rules, and why they are safe.

use std::collections::BTreeMap;

use gridkv_engine::Millis;

use super::rendezvous::{Salt, score};
use super::{MAX_STEPS, PlannerView, is_lost, regrows};
use crate::health::Hindrance;
use crate::ids::NodeNo;
use crate::map::{Map, Member, Placement, Replica, Stage, Standing, Transition};

/// How long the place of an incarnation that is gone stays free for a node that is about to start. Service managers
/// kill a process ten seconds after they have told it to stop.
const REPLACED_MS: Millis = 3_000;

/// How long a node that could be spared stays for the copies that others are about to complete. Kubernetes kills a
/// process 30 seconds after it has told it to stop.
const COMPLETED_MS: Millis = 20_000;

/// How old a node's report may be when another one leaves. Nodes report each second.
const LATELY_MS: Millis = 1_200;

/// Since when nodes are stopping.
#[derive(Debug, Default)]
pub(super) struct Farewells(BTreeMap<NodeNo, Millis>);

impl Farewells {
    /// Takes note of the nodes that are stopping.
    pub(super) fn look(&mut self, now: Millis, view: &PlannerView) {
        self.0.retain(|no, _| view.leaving.contains_key(no));
        view.leaving.keys().for_each(|&no| _ = self.0.entry(no).or_insert(now));
    }

    /// Whether the voters and the nodes that share its shards were heard lately, and since it began to stop. One that
    /// has just died counts as alive for some seconds, and nobody may rely on it.
    pub(super) fn others_were_heard(&self, now: Millis, map: &Map, view: &PlannerView, no: NodeNo) -> bool {
        let Some(&since) = self.0.get(&no) else { return false };
        let since = since.max(now.saturating_sub(LATELY_MS));
        let is_heard = |other: NodeNo| {
            other == no || !view.alive.contains(&other) || view.heard.get(&other).is_none_or(|&at| at >= since)
        };
        let sharing = map.placements.iter().filter(|p| p.names(no)).flat_map(Placement::read_set).map(|r| r.node);
        let voting = map.voters.iter().filter_map(|&seat| map.seated(seat)).map(|m| m.no);
        sharing.chain(voting).all(is_heard)
    }

    /// Until when a stopping node waits at most, if that time has not come.
    pub(super) fn patience(&self, now: Millis, no: NodeNo) -> Option<Millis> {
        self.0.get(&no).map(|since| since + COMPLETED_MS).filter(|until| *until > now)
    }
}

/// The map as [`super::assign`] should see it: nodes that leave for good are drained.
pub(super) fn drained(map: &Map, view: &PlannerView) -> Map {
    let mut map = map.clone();
    let goes = |m: &&mut Member| m.standing == Standing::Up && view.leaving.get(&m.no) == Some(&false);
    map.members.iter_mut().filter(goes).for_each(|m| m.standing = Standing::Draining);
    map
}

/// Whether a copy of this shard will soon be complete on a node that stays, and is better waited for: when this
/// incarnation has ended, the shard has one copy less to lose.
pub(super) fn is_completing(map: &Map, view: &PlannerView, placement: &Placement, incarnation: NodeNo) -> bool {
    let leaves_it = placement.leaving == Some(incarnation)
        && (view.leaving.get(&incarnation) == Some(&false) || regrows(map, placement, placement.joining));
    // A move to a node that has died is about to be aborted. Only then can another node be chosen.
    let is_aborted = |no| placement.stage == Stage::WriteBoth && !view.alive.contains(&no);
    let takes_over = leaves_it && placement.joining.is_some_and(|no| view.stays(no) || is_aborted(no));
    let lacks_data = |r: &Replica| r.filling || view.syncing.contains(&r.node);
    let is_filled = || placement.replicas.iter().any(|r| lacks_data(r) && r.node != incarnation && view.stays(r.node));
    // Until the move ends, every commit of the log needs a majority of the old set.
    let is_counted = map.has_log() && placement.stage == Stage::ReadNew && placement.leaving == Some(incarnation);
    takes_over || is_counted || placement.is_readable(incarnation) && is_filled()
}

/// The incarnations whose nodes are stopping and that can be spared: their copies, and their role as orderer.
/// `has_successor` tells the shards in which that role can be handed over, `waits` the incarnations that stay a little
/// longer.
pub(super) fn spared(
    map: &Map,
    view: &PlannerView,
    has_successor: impl Fn(u16, &Placement) -> bool,
    waits: impl Fn(NodeNo) -> bool,
) -> Vec<NodeNo> {
    let orders = |no| (0..).zip(&map.placements).any(|(shard, p)| p.orderer() == Some(no) && has_successor(shard, p));
    let can_go = |no: NodeNo| {
        map.member(no).is_some_and(|m| !m.is_over())
            && !map
                .placements
                .iter()
                .any(|placement| needs(map, view, placement, no) || bridges(map, view, placement, no))
            && map.moving_with(no, |other| view.alive.contains(&other)) == 0
            && !orders(no)
            && !waits(no)
    };
    view.leaving.keys().copied().filter(|&no| can_go(no)).collect()
}

/// Whether a shard's other copies would make a quorum only across a broken link.
fn bridges(map: &Map, view: &PlannerView, placement: &Placement, incarnation: NodeNo) -> bool {
    let others =
        || placement.replicas.iter().filter(|r| r.node != incarnation && !r.filling && is_there(map, view, r.node));
    let apart = others().filter(|r| view.hindered.get(&r.node) >= Some(&Hindrance::BrokenLink)).count();
    apart > 1
        && placement.is_readable(incarnation)
        && others().count() - (apart - 1) < map.to_serve(placement.replicas.len())
}

/// Whether an incarnation is reachable, and has not ended.
pub(super) fn is_there(map: &Map, view: &PlannerView, no: NodeNo) -> bool {
    view.alive.contains(&no) && !is_lost(map, no)
}

/// Whether a shard needs this incarnation's copy: to lose no data, to be served, or because the others would be better
/// off as a smaller set.
pub(super) fn needs(map: &Map, view: &PlannerView, placement: &Placement, incarnation: NodeNo) -> bool {
    let set = placement.read_set();
    let is_complete = |r: &Replica| !r.filling && is_there(map, view, r.node);
    let count = set.iter().filter(|r| r.node != incarnation && is_complete(r)).count();
    let quorum = |copies| map.to_serve(copies);
    let ends_service = count > 0 && count + 1 == quorum(set.len());
    // A set gets smaller only while no copy is down or being filled. Nobody waits for that.
    let may_shrink = set.iter().all(|r| is_complete(r) || is_lost(map, r.node));
    let weakens = may_shrink && count >= quorum(set.len()) && quorum(count) < quorum(set.len());
    placement.is_readable(incarnation) && (count < map.sources(set.len()) || ends_service || weakens)
}

/// Ends the role of copies whose nodes go: they are taken over, or the set gets smaller.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Since when a place is free.
    since: Option<Millis>,
}

impl Departures {
    /// Adds steps for shards that have none, and returns when to plan again.
    pub(super) fn plan(
        &mut self,
        now: Millis,
        map: &Map,
        view: &PlannerView,
        steps: &mut BTreeMap<u16, Transition>,
    ) -> Option<Millis> {
        let (since, mut due) = (self.since.take(), None);
        for (shard, placement) in (0..).zip(&map.placements) {
            if steps.len() >= MAX_STEPS || steps.contains_key(&shard) {
                continue;
            }
            let Some((joining, leaving)) = exchange(map, view, shard, placement) else { continue };
            if is_lost(map, leaving) {
                let since = *self.since.get_or_insert(since.unwrap_or(now));
                if since + REPLACED_MS > now {
                    due = Some(since + REPLACED_MS);
                    continue;
                }
            }
            steps.insert(shard, Transition::Begin { joining, leaving: Some(leaving) });
        }
        due
    }
}

/// The next exchange because of nodes that go: who joins, and who leaves.
fn exchange(map: &Map, view: &PlannerView, shard: u16, placement: &Placement) -> Option<(Option<NodeNo>, NodeNo)> {
    let set = &placement.replicas;
    // A node that has died while stopping waits for nothing. A move for its sake would be aborted for the next one.
    let waits = |no: NodeNo| view.leaving.contains_key(&no) && (view.alive.contains(&no) || !map.has_log());
    let is_needed = |no: NodeNo| waits(no) && needs(map, view, placement, no);
    let nodes = || set.iter().map(|r| r.node);
    // A node that stopped before returns without data. While another one waits to stop, its place is given up, too.
    let is_urgent = nodes().any(is_needed);
    let is_gone = |no: NodeNo| {
        map.member(no).is_none_or(|m| match m.standing {
            Standing::Lost => true,
            Standing::Away => is_urgent && !view.alive.contains(&no),
            _ => false,
        })
    };
    // If several are stopping, the same one stays with all shards.
    let leaving = nodes().find(|&no| is_gone(no)).or_else(|| nodes().filter(|&no| is_needed(no)).max())?;
    if placement.stage != Stage::Normal || set.iter().any(|r| r.filling) {
        return None;
    }
    if nodes().filter(|&no| is_there(map, view, no)).count() < map.sources(set.len()) {
        return None;
    }
    let there = || map.present().filter(|m| m.standing == Standing::Up && view.alive.contains(&m.no));
    let stays = |m: &&Member| view.stays(m.no);
    let outside = there().filter(stays).filter(|m| !placement.names(m.no));
    let best = || outside.max_by_key(|m| score(shard, Salt::of(m.about.id), m.about.weight)).map(|m| m.no);
    if let Some(down) = nodes().find(|&no| !is_gone(no) && !is_there(map, view, no)) {
        // It may return with its copy, so the set does not get smaller. But a stopping node cannot wait for that.
        return is_urgent.then(best)?.map(|taker| (Some(taker), down));
    }
    let is_other = |no: NodeNo| no != leaving && is_there(map, view, no);
    if nodes().any(|no| is_other(no) && view.stays(no)) {
        return Some((None, leaving));
    }
    // If all are stopping, one of them takes everything, so that the others may go. It waits until a node returns.
    let last = || there().map(|m| m.no).min().filter(|&no| !there().any(|m| stays(&m)) && !placement.names(no));
    let taker = best().or_else(last);
    (taker.is_some() || nodes().any(is_other)).then_some((taker, leaving))
}

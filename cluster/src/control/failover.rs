//! Replaces primaries that have fallen silent, without waiting for gossip or the planner, whose leader may be the dead
//! node.
//!
//! ```text
//!   cores ── doubts, every 50 ms ──▶ DoubtSender ──▶ the lowest voter that this node does not suspect
//!                                                      │ FailoverJudge: most replicas of a shard have reported
//!                                                      ▼
//!                                                    First{the best of them}, for all such shards in one change
//! ```
//!
//! Naming a primary is always safe, so nothing here must be exact: a wrong or double decision only costs a promotion.
//! Suspicion never gives up an incarnation. Doubts are repeated while they last, so lost messages need no care.
//!
//! A primary also reports that it has asked all replicas, and none has a log; or that its copy would overrule what a
//! replica has rightly. Only then is a loss accepted here.
//!
//! Not here: when a replica doubts its primary (the log), and keeping primaries from a deposed node (the planner).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, ShardDoubt};
use super::proposals::MapOutcome;
use crate::ids::{NodeNo, Now};
use crate::map::{Map, MapChange, Placement, ShardStep, Standing, Transition};
use crate::outbox::{DoubtReason, PrimaryDoubt};
use crate::planner::PrimaryCounts;

/// A doubt that was not repeated for this long has ended.
const FRESH_MS: Millis = 200;
/// How long a doubt lasts before one more voter is told. Two voters that propose at once delay each other.
const NEXT_VOTER_MS: Millis = 250;
/// How long shards that could fail over wait for the reports about the same node's other shards.
const GATHER_MS: Millis = 25;

/// The shard's placement, if the doubt is about its present primary.
fn doubted<'a>(map: &'a Map, doubt: &ShardDoubt) -> Option<&'a Placement> {
    map.placements.get(usize::from(doubt.shard)).filter(|p| map.has_log() && p.term() == doubt.term)
}

/// Whether a doubt that was heard `at` that time still holds.
fn holds(now: Now, map: &Map, doubt: &ShardDoubt, at: Millis) -> bool {
    at + FRESH_MS > now.mono && doubted(map, doubt).is_some()
}

/// A doubt of one of this node's cores.
#[derive(Debug)]
struct OwnDoubt {
    doubt: ShardDoubt,
    /// When it was first and last heard.
    since: Millis,
    at: Millis,
    is_sent: bool,
}

/// Brings the doubts of this node's cores to the voters.
#[derive(Debug, Default)]
pub(super) struct DoubtSender {
    doubts: BTreeMap<u16, OwnDoubt>,
    send_at: Option<Millis>,
}

impl DoubtSender {
    pub(super) fn on_doubt(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        PrimaryDoubt { shard, term, reason }: PrimaryDoubt,
    ) {
        let mut doubt = ShardDoubt { shard: shard.0, term, last: None, best: None };
        let Some(map) = incarnation.map_as_member() else { return };
        let Some(placement) = doubted(map, &doubt) else { return };
        match reason {
            DoubtReason::Silent { last } => doubt.last = last,
            DoubtReason::Behind { best } => doubt.best = Some(best),
            DoubtReason::Hopeless => doubt.best = Some(placement.primary),
        }
        let known = self.doubts.get(&shard.0).filter(|known| holds(now, map, &known.doubt, known.at));
        let since = known.map_or(now.mono, |known| known.since);
        self.doubts.insert(shard.0, OwnDoubt { doubt, since, at: now.mono, is_sent: false });
        self.send_at.get_or_insert(now.mono);
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.send_at
    }

    /// Sends the new doubts, in one message per voter.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        is_unfit: bool,
        out: &mut ControlOutput,
    ) {
        let (Some(_), Some(map)) = (self.send_at.take(), incarnation.map_as_member()) else { return };
        self.doubts.retain(|_, own| holds(now, map, &own.doubt, own.at));
        let silent = self.doubts.values().filter(|own| own.doubt.best.is_none());
        let suspects: BTreeSet<NodeNo> = silent.filter_map(|own| doubted(map, &own.doubt)).map(|p| p.primary).collect();
        let seats: BTreeSet<NodeNo> = map.voters.iter().copied().collect();
        let mut voters: Vec<_> = seats.into_iter().filter_map(|seat| map.seated(seat)).collect();
        // A suspect comes last: it may be the only voter, with only one of its cores stuck.
        voters.sort_by_key(|voter| suspects.contains(&voter.no) || !alive.contains(&voter.no));
        for (place, voter) in (0..).zip(voters) {
            let is_due = |own: &&OwnDoubt| !own.is_sent && own.since + place * NEXT_VOTER_MS <= now.mono;
            let doubts: Vec<ShardDoubt> = self.doubts.values().filter(is_due).map(|own| own.doubt).collect();
            if !doubts.is_empty() {
                incarnation.send(voter.about.peer, Body::Doubts { doubts, is_unfit }, out);
            }
        }
        self.doubts.values_mut().for_each(|own| own.is_sent = true);
    }
}

/// What one replica has last said about its shard.
#[derive(Clone, Copy, Debug)]
struct DoubtReport {
    doubt: ShardDoubt,
    is_unfit: bool,
    at: Millis,
}

/// Whether an incarnation has a complete copy in the old set.
fn is_complete(map: &Map, placement: &Placement, no: NodeNo) -> bool {
    placement.replicas.iter().any(|r| r.node == no && !r.filling) && map.member(no).is_some_and(|m| !m.is_over())
}

/// Collects the reports that reach this node as a voter, and chooses new primaries.
#[derive(Debug, Default)]
pub(super) struct FailoverJudge {
    /// By shard and reporter. Only replicas of a shard are listed, which bounds it.
    reports: BTreeMap<u16, BTreeMap<NodeNo, DoubtReport>>,
    /// Since when some shard could fail over.
    ready_since: Option<Millis>,
    look_at: Option<Millis>,
}

impl FailoverJudge {
    pub(super) fn on_doubts(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        from: NodeNo,
        doubts: &[ShardDoubt],
        is_unfit: bool,
    ) {
        let Some(map) = incarnation.map_as_member() else { return };
        for &doubt in doubts {
            let is_valid = |p: &Placement| is_complete(map, p, from) && doubt.best.is_some() == (from == p.primary);
            if doubted(map, &doubt).is_some_and(is_valid) {
                self.reports
                    .entry(doubt.shard)
                    .or_default()
                    .insert(from, DoubtReport { doubt, is_unfit, at: now.mono });
                self.look_at = Some(now.mono);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.look_at
    }

    /// Returns the change to propose now, and how many shards it takes from each primary.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        may_propose: impl Fn() -> bool,
    ) -> Option<(MapChange, Vec<(NodeNo, usize)>)> {
        self.look_at.take_if(|at| *at <= now.mono)?;
        let map = incarnation.map_as_member()?;
        self.reports.retain(|&shard, reports| {
            let placement = &map.placements[usize::from(shard)];
            reports.retain(|&no, report| holds(now, map, &report.doubt, report.at) && is_complete(map, placement, no));
            !reports.is_empty()
        });
        let steps = self.choose(map);
        if steps.is_empty() {
            self.ready_since = None;
            return None;
        }
        let mut deposed: BTreeMap<NodeNo, usize> = BTreeMap::new();
        let firsts = steps.iter().filter(|step| step.transition != Transition::AcceptLoss);
        firsts.for_each(|step| *deposed.entry(map.placements[usize::from(step.shard)].primary).or_default() += 1);
        let of_deposed = map.placements.iter().filter(|p| deposed.contains_key(&p.primary)).count();
        let gathered_at = *self.ready_since.get_or_insert(now.mono) + GATHER_MS;
        if steps.len() < of_deposed && gathered_at > now.mono {
            self.look_at = Some(gathered_at);
            return None;
        }
        if !may_propose() {
            return None;
        }
        self.ready_since = None;
        Some((MapChange::Steps(steps), deposed.into_iter().collect()))
    }

    /// A step for each shard whose primary is too far behind, has no log to continue, or is not heard by most replicas.
    fn choose(&self, map: &Map) -> Vec<ShardStep> {
        let mut counts = PrimaryCounts::of(map);
        let step = |(&shard, reports): (&u16, &BTreeMap<NodeNo, DoubtReport>)| {
            let placement = &map.placements[usize::from(shard)];
            let node = match reports.get(&placement.primary) {
                Some(own) if own.doubt.best == Some(placement.primary) => {
                    // If the map shows that copies are missing, accepting the loss is an operator's decision.
                    let complete = placement.replicas.iter().filter(|r| is_complete(map, placement, r.node)).count();
                    let step = ShardStep { shard, epoch: placement.epoch, transition: Transition::AcceptLoss };
                    return (complete >= map.sources(placement.replicas.len())).then_some(step);
                }
                Some(own) => own.doubt.best.filter(|&no| is_complete(map, placement, no))?,
                None if reports.len() < map.to_commit(placement.replicas.len()) => return None,
                None => {
                    let is_draining = |no| map.member(no).is_some_and(|m| m.standing == Standing::Draining);
                    let able = reports.iter().filter(|(_, report)| report.doubt.last.is_some());
                    *able
                        .min_by_key(|&(&no, report)| {
                            let is_unfit = report.is_unfit || is_draining(no);
                            // All shards must choose alike, and a promotion fetches what it lacks.
                            let last = report.doubt.last.filter(|_| !map.gathers_primaries());
                            (placement.leaving == Some(no), Reverse(last), is_unfit, counts.load(map, no))
                        })?
                        .0
                }
            };
            counts.add(node);
            Some(ShardStep { shard, epoch: placement.epoch, transition: Transition::First { node } })
        };
        self.reports.iter().filter_map(step).collect()
    }

    /// The proposal has ended. Some of its steps may have been stale, and other shards may have become ready.
    pub(super) fn on_outcome(
        &mut self,
        now: Now,
        deposed: Vec<(NodeNo, usize)>,
        outcome: &MapOutcome,
        out: &mut ControlOutput,
    ) {
        let is_chosen = matches!(outcome, MapOutcome::Chosen(_));
        if is_chosen {
            out.deposed.extend(deposed);
        }
        self.look_at = Some(now.mono + if is_chosen { 0 } else { GATHER_MS });
    }
}

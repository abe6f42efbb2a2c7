//! Which replicas the planner names as primaries, under the replicated log.
//!
//! Each naming costs a promotion, in which the shard's requests wait. So a primary is replaced only by a replica that
//! is strictly more fit ([`Fitness`]), or to spread the work; and a node that has just lost primaries gets none back.
//!
//! The planner is not told of a failover or a hand-back. It sees in the map that a primary has changed without its
//! wish. That also works if the planner's own node was the one that stood still.
//!
//! Not here: replacing a primary that has just died (`control::failover`), and the map's own choice when an incarnation
//! ends.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::spread::spread_primaries;
use super::stopping::is_there;
use super::{MAX_STEPS, PlannerView, is_lost};
use crate::health::Hindrance;
use crate::ids::NodeNo;
use crate::map::{Map, Placement, ShardStep, Standing, Transition};

/// How long a node that was deposed or down gets no primaries. The time doubles with each further deposition.
const SHUNNED_MS: Millis = 10_000;
const SHUNNED_MOST_MS: Millis = 320_000;
/// How long afterwards a deposition counts as a repeat.
const REMEMBERED_MS: Millis = 300_000;
/// How long a stopping node stays after a handover, so that its successors can fetch the writes that only it has.
const FETCHED_MS: Millis = 1000;

/// How well a replica suits as the primary, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Good,
    Draining,
    Slow,
    /// Its disk is full, or hangs.
    BadDisk,
    WrongClock,
    /// If writes are answered early, the lowest number is best: that node stays longest when all stop.
    Stopping(NodeNo),
    /// Some members cannot reach it.
    Apart(Hindrance),
    LeavingSet,
    Unreachable,
}

fn fitness(map: &Map, view: &PlannerView, placement: &Placement, no: NodeNo) -> Fitness {
    let hindrance = view.hindered.get(&no).copied().unwrap_or(Hindrance::Probation);
    match () {
        () if !is_there(map, view, no) => Fitness::Unreachable,
        () if placement.leaving == Some(no) => Fitness::LeavingSet,
        () if hindrance >= Hindrance::BrokenLink => Fitness::Apart(hindrance),
        () if view.leaving.contains_key(&no) => {
            Fitness::Stopping(if map.answers_early(placement.replicas.len()) { no } else { NodeNo(0) })
        }
        () if view.restarting.contains(&no) => Fitness::Stopping(NodeNo(0)),
        () if view.quarantined.contains(&no) => Fitness::WrongClock,
        () if view.may_have_bad_disk(map, no) => Fitness::BadDisk,
        () if hindrance == Hindrance::Slow => Fitness::Slow,
        () if map.member(no).is_some_and(|m| m.standing == Standing::Draining) => Fitness::Draining,
        () => Fitness::Good,
    }
}

/// The complete and reachable replicas of the old set.
fn complete(map: &Map, view: &PlannerView, placement: &Placement) -> impl Iterator<Item = NodeNo> {
    placement.replicas.iter().filter(|r| !r.filling && is_there(map, view, r.node)).map(|r| r.node)
}

/// Whether a new primary could be promoted. If not, the present one is the only hope: it may still fill the others.
pub(super) fn can_promote(map: &Map, view: &PlannerView, placement: &Placement) -> bool {
    complete(map, view, placement).count() >= map.sources(placement.replicas.len())
}

/// The number of primaries on each node.
#[derive(Debug)]
pub(crate) struct PrimaryCounts(BTreeMap<NodeNo, usize>);

impl PrimaryCounts {
    pub(crate) fn of(map: &Map) -> PrimaryCounts {
        let mut counts = PrimaryCounts(BTreeMap::new());
        map.placements.iter().for_each(|placement| counts.add(placement.primary));
        counts
    }

    pub(crate) fn add(&mut self, no: NodeNo) {
        *self.0.entry(no).or_default() += 1;
    }

    /// A node's primaries in relation to its weight. Where one node should have all, it is those that the node lacks.
    pub(crate) fn load(&self, map: &Map, no: NodeNo) -> usize {
        if map.gathers_primaries() {
            return usize::MAX - self.0.get(&no).copied().unwrap_or(0);
        }
        let weight = map.member(no).map_or(1, |m| m.about.weight.max(1));
        (self.0.get(&no).copied().unwrap_or(0) << 16) / usize::from(weight)
    }
}

/// Gives all primaries to the node that has most of them, among those that can have all.
fn gather_primaries(
    map: &Map,
    view: &PlannerView,
    takes: impl Fn(NodeNo) -> bool,
    steps: &mut BTreeMap<u16, Transition>,
) {
    let is_gathered = map.placements.iter().all(|placement| placement.primary == map.placements[0].primary);
    let is_fit = |no: NodeNo, placement: &Placement| {
        complete(map, view, placement).any(|other| other == no)
            && fitness(map, view, placement, no) == Fitness::Good
            && (placement.primary == no || can_promote(map, view, placement))
    };
    let able = map.present().map(|member| member.no).filter(|&no| !is_gathered && takes(no));
    let (able, counts) = (able.filter(|&no| map.placements.iter().all(|it| is_fit(no, it))), PrimaryCounts::of(map));
    if let Some(node) = able.min_by_key(|&no| counts.load(map, no)) {
        let others = (0..).zip(&map.placements).filter(|(_, placement)| placement.primary != node);
        steps.extend(others.map(|(shard, _)| (shard, Transition::First { node })).take(MAX_STEPS));
    }
}

/// Why a node gets no primaries.
#[derive(Debug, Default)]
struct Shunning {
    until: Millis,
    /// What its last deposition has cost it; 0 if it was only down.
    penalty_ms: Millis,
    /// The shards that were taken from it.
    shards: BTreeSet<u16>,
}

#[derive(Debug, Default)]
pub(super) struct Primaries {
    /// The primary and term of each shard at the last look.
    terms: Vec<(NodeNo, u64)>,
    /// The replicas that the last plan has named, and the epoch of the map for which it was made.
    named: BTreeMap<u16, NodeNo>,
    named_at: u64,
    shunned: BTreeMap<NodeNo, Shunning>,
    /// When each node has last handed over a shard that answers writes early, or was left with one after a loss.
    handed_over: BTreeMap<NodeNo, Millis>,
    /// The losses of all shards at the last look.
    losses: Option<u64>,
    /// The shards in which rules keep keys together.
    pub(super) busy: BTreeSet<ShardId>,
}

impl Primaries {
    /// Takes note of the primaries that have changed, and of the nodes that are down. Returns when a node may get
    /// primaries again.
    pub(super) fn look(&mut self, now: Millis, map: &Map, view: &PlannerView) -> Option<Millis> {
        let named = std::mem::take(&mut self.named);
        let terms = map.placements.iter().map(|p| (p.primary, p.primary_epoch)).collect();
        for ((shard, placement), (former, term)) in
            (0..).zip(&map.placements).zip(std::mem::replace(&mut self.terms, terms))
        {
            if placement.primary_epoch == term {
                continue;
            }
            if map.answers_early(placement.replicas.len()) {
                self.handed_over.insert(former, now);
            }
            let deposed = match named.get(&shard) {
                Some(&no) if no == placement.primary => continue,
                // The plan's own change was the next one, so the named replica has lost the shard again.
                Some(&no) if placement.primary_epoch > self.named_at + 1 => no,
                _ => former,
            };
            if deposed != placement.primary && placement.names(deposed) {
                self.depose(now, deposed, shard);
            }
        }
        // One that returns may be far behind.
        for no in map.holders().into_iter().filter(|no| !view.isolated && !view.alive.contains(no)) {
            let shunning = self.shunned.entry(no).or_default();
            shunning.until = shunning.until.max(now + SHUNNED_MS);
        }
        self.handed_over.retain(|_, at| *at + FETCHED_MS > now);
        self.shunned.retain(|no, shunning| !is_lost(map, *no) && shunning.until + REMEMBERED_MS > now);
        let waiting = self.shunned.iter().filter(|(no, shunning)| view.alive.contains(no) && shunning.until > now);
        waiting.map(|(_, shunning)| shunning.until).min()
    }

    /// Whether a loss was accepted since the last call. Empty replicas count as complete then, and have yet to say that
    /// they are in a full sync. So any stopping node may have the only copy of what is left.
    pub(super) fn look_for_loss(&mut self, now: Millis, map: &Map, view: &PlannerView) -> bool {
        let losses = map.placements.iter().map(|placement| u64::from(placement.losses)).sum();
        let is_news = self.losses.replace(losses).is_some_and(|before| before < losses);
        if is_news {
            self.handed_over.extend(view.leaving.keys().map(|&no| (no, now)));
        }
        is_news
    }

    fn depose(&mut self, now: Millis, no: NodeNo, shard: u16) {
        let shunning = self.shunned.entry(no).or_default();
        // One fault may take several changes of the map.
        if shunning.until <= now || shunning.penalty_ms == 0 {
            shunning.penalty_ms = (2 * shunning.penalty_ms).clamp(SHUNNED_MS, SHUNNED_MOST_MS);
            shunning.shards.clear();
        }
        shunning.until = now + shunning.penalty_ms;
        shunning.shards.insert(shard);
    }

    /// Takes note of the steps that will be proposed.
    pub(super) fn on_planned(&mut self, map: &Map, steps: &[ShardStep]) {
        let first = |step: &ShardStep| match step.transition {
            Transition::First { node } => Some((step.shard, node)),
            _ => None,
        };
        (self.named, self.named_at) = (steps.iter().filter_map(first).collect(), map.epoch);
    }

    /// Another node plans now. The primaries that it changes are not deposed.
    pub(super) fn forget_terms(&mut self) {
        self.terms.clear();
    }

    fn shunning(&self, now: Millis, no: NodeNo) -> Option<&Shunning> {
        self.shunned.get(&no).filter(|shunning| shunning.until > now)
    }

    /// The replica that should take over from the shard's primary, if there is one.
    pub(super) fn successor(
        &self,
        now: Millis,
        map: &Map,
        view: &PlannerView,
        shard: u16,
        load: impl Fn(NodeNo) -> usize,
    ) -> Option<NodeNo> {
        let placement = &map.placements[usize::from(shard)];
        let fitness = |no| fitness(map, view, placement, no);
        let present = fitness(placement.primary);
        if present == Fitness::Good || !can_promote(map, view, placement) {
            return None;
        }
        // For a primary that must go, a shunned node is better than none, unless it has just failed with this shard.
        let may_try = |shunning: &Shunning| match present {
            Fitness::Unreachable => true,
            Fitness::Good | Fitness::Draining | Fitness::WrongClock | Fitness::Slow => false,
            _ => !shunning.shards.contains(&shard),
        };
        let is_doubtful = |no| {
            let is_on_probation = view.hindered.get(&no) == Some(&Hindrance::Probation);
            self.shunning(now, no).is_some() || view.syncing.contains(&no) || is_on_probation
        };
        complete(map, view, placement)
            .filter(|&no| fitness(no) < present && self.shunning(now, no).is_none_or(may_try))
            .min_by_key(|&no| (placement.leaving == Some(no), is_doubtful(no), fitness(no), load(no)))
    }

    /// Until when a stopping node may have answered writes that its successors lack. `Millis::MAX` while it has still
    /// to hand over.
    pub(super) fn has_answered_until(&self, map: &Map, view: &PlannerView, no: NodeNo) -> Option<Millis> {
        let answers = |p: &Placement| {
            p.primary == no && map.answers_early(p.replicas.len()) && complete(map, view, p).any(|other| other != no)
        };
        match map.placements.iter().any(answers) {
            true => Some(Millis::MAX),
            false => self.handed_over.get(&no).map(|at| at + FETCHED_MS),
        }
    }

    /// Gives each node its share of the primaries, or all to one. A node waits until all its copies are complete.
    pub(super) fn spread(&self, now: Millis, map: &Map, view: &PlannerView, steps: &mut BTreeMap<u16, Transition>) {
        let filling: BTreeSet<NodeNo> =
            map.placements.iter().flat_map(|p| &p.replicas).filter(|r| r.filling).map(|r| r.node).collect();
        let is_behind = |no| filling.contains(&no) || view.syncing.contains(&no) || view.may_have_bad_disk(map, no);
        let takes = |no| self.shunning(now, no).is_none() && !is_behind(no) && !view.hindered.contains_key(&no);
        match map.gathers_primaries() {
            true => gather_primaries(map, view, takes, steps),
            false => spread_primaries(map, view, &self.busy, takes, |it| can_promote(map, view, it), steps),
        }
    }
}

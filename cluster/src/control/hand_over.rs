//! The leader's part in a [hand-over](crate::hand_over): holds a planned change back until the primaries whose terms it
//! ends have no open work.
//!
//! The planner is not asked meanwhile, as during a proposal. A primary that is down or cut off is not waited for,
//! because its shards need the change now.
//!
//! Not here: which change is next ([`crate::planner`]), and failovers, which never wait (`failover`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::Body;
use super::proposals::{MapOutcome, ProposalWaiter};
use crate::hand_over::{EndingTerm, HandOverOrder, HandOverReport};
use crate::ids::NodeNo;
use crate::map::{Map, MapChange};
use crate::planner::PlannerView;

/// The time between two orders.
const REPEAT_MS: Millis = 100;
/// A primary that sends no report for so long is not waited for. A failover replaces a dead one much sooner.
const SILENT_MS: Millis = 3000;
/// An older report says nothing: its shards may be open again.
const REPORT_MS: Millis = 1000;
/// The longest wait for primaries that do report.
const PATIENCE_MS: Millis = 10_000;
/// The same for one on disk that lacks room. That may be its memory, or a disk on which it can commit nothing.
const SHORT_PATIENCE_MS: Millis = 300;
/// For how long the shards stay closed while the change is proposed.
const PROPOSAL_MS: Millis = 3000;
/// For so long after the voters have not answered, changes close no shards: each further try would stop them in vain.
const UNORDERED_MS: Millis = 10_000;

#[derive(Debug)]
struct OpenHandOver {
    /// `None` once it is proposed.
    change: Option<(MapChange, ProposalWaiter)>,
    /// The incarnations on which the planner has counted for it.
    alive: BTreeSet<NodeNo>,
    terms: Vec<EndingTerm>,
    /// When each primary was last heard.
    heard_at: BTreeMap<NodeNo, Millis>,
    /// The primaries that are waited for only briefly.
    cramped: BTreeSet<NodeNo>,
    /// By shard: the time of the last order after which it has had no open work.
    through_at: BTreeMap<u16, Millis>,
    began: Millis,
    /// When the wait for the primaries ends, or that for the voters.
    until: Millis,
    order_at: Millis,
}

#[derive(Debug, Default)]
pub(super) struct HandOverLeader {
    open: Option<OpenHandOver>,
    unordered_until: Millis,
}

impl HandOverLeader {
    /// Whether a change waits for its primaries.
    pub(super) fn holds_change(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.change.is_some())
    }

    /// Takes a change of the planner. Gives it back if it ends the term of no primary that is well.
    pub(super) fn on_planned(
        &mut self,
        now: Millis,
        map: &Map,
        change: (MapChange, ProposalWaiter),
        view: &PlannerView,
    ) -> Option<(MapChange, ProposalWaiter)> {
        self.open = None;
        let may_order = map.has_log() && self.unordered_until <= now;
        let Some(Ok(next)) = may_order.then(|| map.apply(&change.0)) else { return Some(change) };
        let (mut terms, mut heard_at) = (Vec::new(), BTreeMap::new());
        for ((shard, old), new) in (0..).zip(&map.placements).zip(&next.placements) {
            if old.primary != new.primary && view.can_hand_over(map, old.primary) {
                terms.push(EndingTerm { shard, term: old.term(), successor: new.primary });
                heard_at.insert(old.primary, now);
            }
        }
        if terms.is_empty() {
            return Some(change);
        }
        let (change, through_at, until) = (Some(change), BTreeMap::new(), now + PATIENCE_MS);
        let alive = view.alive.clone();
        let cramped = heard_at.keys().copied().filter(|no| view.may_have_bad_disk(map, *no)).collect();
        let (began, order_at) = (now, now);
        self.open = Some(OpenHandOver { change, alive, terms, heard_at, cramped, through_at, began, until, order_at });
        None
    }

    /// Drops a change that counts on an incarnation which does not answer any more. It might give that incarnation the
    /// only copy.
    pub(super) fn drop_if_outdated(&mut self, answers: impl Fn(NodeNo) -> bool) {
        self.open.take_if(|open| open.change.is_some() && !open.alive.iter().all(|no| answers(*no)));
    }

    /// A member cannot report, because one of its cores is busy.
    pub(super) fn on_busy(&mut self, now: Millis, member: NodeNo) {
        self.open.iter_mut().filter_map(|open| open.heard_at.get_mut(&member)).for_each(|at| *at = now);
    }

    pub(super) fn on_report(&mut self, now: Millis, map: &Map, from: NodeNo, report: &HandOverReport) {
        let Some(open) = self.open.as_mut().filter(|open| open.began <= report.sent) else { return };
        open.heard_at.entry(from).and_modify(|at| *at = now);
        let is_its_own = |shard: &&u16| map.placements.get(usize::from(**shard)).is_some_and(|p| p.primary == from);
        open.through_at.extend(report.shards.iter().filter(is_its_own).map(|&shard| (shard, report.sent.min(now))));
    }

    /// A proposal of this node to the present voters has ended.
    pub(super) fn on_outcome(&mut self, now: Millis, outcome: &MapOutcome) {
        self.unordered_until = if *outcome == MapOutcome::Unavailable { now + UNORDERED_MS } else { 0 };
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.open.as_ref().map(|open| open.order_at)
    }

    /// Repeats the order if that is due. Returns the change, once, when it should be proposed.
    pub(super) fn advance(
        &mut self,
        now: Millis,
        incarnation: &OwnIncarnation,
        out: &mut ControlOutput,
    ) -> Option<(MapChange, ProposalWaiter)> {
        let (mut open, map) = (self.open.take()?, incarnation.map_as_member()?);
        let placement = |ending: &EndingTerm| &map.placements[usize::from(ending.shard)];
        open.terms.retain(|ending| placement(ending).term() == ending.term);
        if open.order_at + REPEAT_MS <= now {
            // This node has stood still, so the silence of the others says nothing.
            open.heard_at.values_mut().for_each(|at| *at = now);
        }
        let is_recent = |at: Option<&Millis>, ms: Millis| at.is_some_and(|at| now < at + ms);
        let is_awaited = |ending: &EndingTerm| {
            is_recent(open.heard_at.get(&placement(ending).primary), SILENT_MS)
                && (now < open.began + SHORT_PATIENCE_MS || !open.cramped.contains(&placement(ending).primary))
                && !is_recent(open.through_at.get(&ending.shard), REPORT_MS)
        };
        let change = open.change.take_if(|_| open.until <= now || !open.terms.iter().any(is_awaited));
        if change.is_some() {
            open.until = now + PROPOSAL_MS;
        }
        if open.terms.is_empty() || open.until <= now {
            return change;
        }
        if open.order_at <= now {
            open.order_at = now + REPEAT_MS;
            let bytes = incarnation.envelope(Body::HandOver(HandOverOrder { sent: now, terms: open.terms.clone() }));
            out.messages.extend(map.present().map(|member| (member.about.peer, bytes.clone())));
        }
        self.open = Some(open);
        change
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::map::testing::three;
    use crate::map::{NodeStorage, ShardStep, Transition};

    #[test]
    fn a_primary_without_room_is_waited_for_but_briefly() {
        for (reports_at, proposed_at) in [(Some(20), 20), (None, SHORT_PATIENCE_MS)] {
            let mut map = three().with_log();
            map.members.iter_mut().for_each(|member| member.about.storage = NodeStorage::UsedDisk);
            let (old, out) = (map.placements[0].primary, &mut ControlOutput::default());
            let transition = Transition::First { node: NodeNo(old.0 % 3 + 1) };
            let change = MapChange::Steps(vec![ShardStep { shard: 0, epoch: map.placements[0].epoch, transition }]);
            let view = PlannerView { alive: (1..=3).map(NodeNo).collect(), full: [old].into(), ..Default::default() };
            let mut incarnation = OwnIncarnation::new(map.members[0].about.clone(), 32, map.cluster, None, 0);
            incarnation.on_map(Arc::new(map.clone()));

            let mut leader = HandOverLeader::default();
            assert!(leader.on_planned(0, &map, (change, ProposalWaiter::Nobody), &view).is_none());
            let proposal = (0..PATIENCE_MS).find(|&now| {
                let shards = Vec::from_iter(reports_at.filter(|at| *at <= now).map(|_| 0));
                leader.on_report(now, &map, old, &HandOverReport { sent: now, shards });
                leader.advance(now, &incarnation, out).is_some()
            });
            assert_eq!(proposal, Some(proposed_at));
        }
    }
}

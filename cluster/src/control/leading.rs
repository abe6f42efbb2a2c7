//! Who leads, and what the leader does: it collects the members' reports, and asks the planner for the next change.
//!
//! The lowest live voter leads; one that is slow or has a broken link only if all are hindered. This convention
//! saves work, but correctness does not depend on it: two leaders only make each other's proposals stale. Voters ask
//! the nodes that shards move to for a sign of life (`joiners`). A silent one does not lead, and the planner takes it
//! for down.
//!
//! Not here: which change comes next ([`crate::planner`]), and how it is proposed (`proposals`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::contact::{Contact, ContactChanges};
use super::events::ControlOutput;
use super::hand_over::HandOverLeader;
use super::incarnation::OwnIncarnation;
use super::joiners::JoinerWatch;
use super::message::Body;
use super::proposals::{MapOutcome, ProposalWaiter};
use super::status::MemberStatus;
use crate::health::{Hindrance, NetworkFindings};
use crate::ids::{NodeNo, Now};
use crate::map::{Map, MapChange};
use crate::planner::{Planner, PlannerSettings, PlannerView};
use crate::planted::{Bug, Planted};

/// How often the leader plans if nothing has changed.
const PLAN_MS: Millis = 500;
/// If a deadline is missed by this much, the process must have been paused.
pub const STILL_MS: Millis = 3000;
/// The delay before planning after a change.
const PLAN_SOON_MS: Millis = 10;
/// The shortest interval between two reads of the register, so that reading does not delay planning.
const READ_MS: Millis = 5000;
/// How long the voters stay as they are after new voters did not answer.
const VOTERS_MS: Millis = 10_000;
/// How long a member counts as syncing after it has said so. It says so each second.
const SAID_SYNCING_MS: Millis = 1500;

/// What a round of planning wants from the register.
#[derive(Debug)]
pub(super) enum PlannedProposal {
    /// To look for a chosen map that nobody has heard of.
    Read,
    /// A change, and who waits for it.
    Change(Box<MapChange>, ProposalWaiter),
}

pub(super) struct Leading {
    planner: Planner,
    pub(super) hand_over: HandOverLeader,
    /// The latest report of each member, and when it came.
    statuses: BTreeMap<NodeNo, (MemberStatus, Millis)>,
    /// When each member has last sent [`Body::Syncing`].
    syncing: BTreeMap<NodeNo, Millis>,
    /// The members that have sent [`Body::Answered`].
    answered: BTreeSet<NodeNo>,
    joiners: JoinerWatch,
    /// As of their last change, apart from their figures.
    network: Arc<NetworkFindings>,
    /// When to plan next; `Millis::MAX` for never.
    plan_at: Millis,
    /// Whether this node was the leader at the last check.
    led: bool,
    /// Whether a map may have been chosen that nobody knows.
    must_read: bool,
    /// The earliest time for that read.
    read_at: Millis,
    /// The earliest time for a change of voters.
    voters_at: Millis,
    planted: Planted,
}

impl Leading {
    pub(super) fn new(settings: PlannerSettings) -> Leading {
        Leading {
            planner: Planner::new(settings),
            hand_over: HandOverLeader::default(),
            statuses: BTreeMap::new(),
            syncing: BTreeMap::new(),
            answered: BTreeSet::new(),
            joiners: JoinerWatch::default(),
            network: Arc::default(),
            plan_at: Millis::MAX,
            led: false,
            must_read: false,
            read_at: 0,
            voters_at: 0,
            planted: Planted::default(),
        }
    }

    pub(super) fn set_busy_shards(&mut self, shards: BTreeSet<ShardId>) {
        self.planner.set_busy_shards(shards);
    }

    pub(super) fn plant(&mut self, planted: Planted) {
        self.planted = planted;
    }

    /// The node that plans, as far as this node can see.
    pub(super) fn leader(&self, incarnation: &OwnIncarnation, alive: &BTreeSet<NodeNo>) -> Option<NodeNo> {
        let map = incarnation.map()?;
        let seats: BTreeSet<NodeNo> = map.voters.iter().copied().collect();
        let voters = seats.into_iter().filter_map(|seat| map.seated(seat)).map(|m| m.no);
        // A probation does not count: nodes that have run for different times would disagree about it for minutes.
        let hindrance = |no: &NodeNo| self.network.hindered.get(no).filter(|why| **why > Hindrance::Probation);
        voters.filter(|no| self.answers(alive, *no)).min_by_key(hindrance)
    }

    /// Whether an incarnation is reachable, and has not fallen silent while shards moved to it.
    fn answers(&self, alive: &BTreeSet<NodeNo>, no: NodeNo) -> bool {
        alive.contains(&no) && !self.joiners.is_silent(no)
    }

    fn statuses(&self) -> impl Iterator<Item = (NodeNo, &MemberStatus)> {
        self.statuses.iter().map(|(&no, (status, _))| (no, status))
    }

    /// The members whose latest report says that they have no room.
    pub(super) fn full_members(&self) -> impl Iterator<Item = NodeNo> {
        self.statuses().filter(|(_, status)| status.is_full).map(|(no, _)| no)
    }

    /// Begins the planning of an incarnation.
    pub(super) fn on_admitted(&mut self, now: Now) {
        self.plan_at = now.mono;
    }

    pub(super) fn plan_soon(&mut self, now: Now) {
        self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
    }

    pub(super) fn on_network(&mut self, now: Now, network: &Arc<NetworkFindings>) {
        self.network = network.clone();
        self.plan_soon(now);
    }

    /// A member has sent a message.
    pub(super) fn on_heard(&mut self, now: Now, from: NodeNo) {
        self.joiners.on_heard(now.mono, from);
    }

    pub(super) fn on_status(&mut self, now: Now, incarnation: &OwnIncarnation, from: NodeNo, status: MemberStatus) {
        if incarnation.map().is_some_and(|map| map.member(from).is_some()) {
            self.statuses.insert(from, (status, now.mono));
            self.plan_soon(now);
        }
    }

    pub(super) fn on_syncing(&mut self, now: Now, incarnation: &OwnIncarnation, from: NodeNo) {
        if incarnation.map().is_some_and(|map| map.has_log() && map.member(from).is_some()) {
            self.syncing.insert(from, now.mono);
        }
    }

    pub(super) fn on_answered(&mut self, now: Now, from: NodeNo) {
        if self.statuses.contains_key(&from) && self.answered.insert(from) {
            self.plan_soon(now);
        }
    }

    /// Tells the leader that this node is in a full sync.
    pub(super) fn report_syncing(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        out: &mut ControlOutput,
    ) {
        let Some(leader) = self.leader(incarnation, alive) else { return };
        if leader == incarnation.me() {
            self.on_syncing(now, incarnation, leader);
        } else if let Some(peer) = incarnation.address_of(leader) {
            incarnation.send(peer, Body::Syncing, out);
        }
    }

    /// Brings this node's own report to the leader.
    pub(super) fn report(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        status: MemberStatus,
        out: &mut ControlOutput,
    ) {
        let Some(leader) = self.leader(incarnation, alive).filter(|_| incarnation.is_member()) else { return };
        if leader == incarnation.me() {
            self.on_status(now, incarnation, leader, status);
        } else if let Some(peer) = incarnation.address_of(leader) {
            incarnation.send(peer, status.into_body(), out);
        }
    }

    /// Forgets the reports of incarnations that are gone.
    pub(super) fn on_map(&mut self, map: &Map) {
        self.statuses.retain(|no, _| map.member(*no).is_some());
        self.answered.retain(|no| map.member(*no).is_some());
        self.syncing.retain(|no, _| map.member(*no).is_some());
    }

    pub(super) fn on_contact(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        changes: ContactChanges,
    ) {
        if changes.missed || changes.told_cores {
            self.plan_soon(now);
        }
        if changes.alive {
            // A node that is gone may have left a change unfinished.
            self.must_read |= self.led;
            self.watch_joiners(now, incarnation, alive);
        }
    }

    /// A proposal of this node has ended, whoever wanted it.
    pub(super) fn on_outcome(&mut self, now: Now, waiter: &ProposalWaiter, outcome: &MapOutcome) {
        let failed_to_read = *waiter == ProposalWaiter::Reading && *outcome == MapOutcome::Unavailable;
        self.must_read |= *outcome == MapOutcome::Unknown || failed_to_read;
        if *waiter != ProposalWaiter::Voters {
            self.hand_over.on_outcome(now.mono, outcome);
        }
        if *waiter == ProposalWaiter::Voters && matches!(outcome, MapOutcome::Unavailable | MapOutcome::Unknown) {
            // A node that should vote is alive but does not answer, perhaps because its disk has failed.
            // Everything else continues.
            self.voters_at = now.mono + VOTERS_MS;
        }
    }

    /// A voter watches the nodes that shards move to, and meanwhile the voters that would lead before it: it may have
    /// to turn the moves back in their place.
    pub(super) fn watch_joiners(&mut self, now: Now, incarnation: &OwnIncarnation, alive: &BTreeSet<NodeNo>) {
        let Some(map) = incarnation.map() else { return };
        let mut watched = BTreeSet::new();
        if let Some(me) = map.member(incarnation.me()).filter(|me| map.voters.contains(&me.seat)) {
            watched.extend(map.placements.iter().filter_map(|placement| placement.joining));
            if !watched.is_empty() {
                let before = map.voters.iter().filter(|seat| **seat < me.seat);
                watched.extend(before.filter_map(|&seat| map.seated(seat)).map(|voter| voter.no));
            }
        }
        watched.retain(|no| *no != incarnation.me() && alive.contains(no));
        self.joiners.watch(now.mono, watched, alive);
    }

    /// Asks the nodes that shards move to for a sign of life, if that is due: their clocks.
    pub(super) fn ask_joiners(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        if self.joiners.next_deadline().is_none_or(|at| at > now.mono) {
            return;
        }
        for no in self.joiners.on_deadline(now.mono) {
            if let Some(peer) = incarnation.address_of(no) {
                incarnation.send(peer, Body::ClockAsked { sent: now.mono }, out);
            }
            if self.joiners.is_silent(no) {
                self.plan_at = self.plan_at.min(now.mono);
            }
        }
    }

    /// Call it before a change that has waited for its primaries is proposed.
    pub(super) fn check_hand_over(&mut self, alive: &BTreeSet<NodeNo>) {
        self.hand_over.drop_if_outdated(|no| alive.contains(&no) && !self.joiners.is_silent(no));
    }

    /// Plans no more: this incarnation is over.
    pub(super) fn on_over(&mut self) {
        self.plan_at = Millis::MAX;
    }

    /// The next incarnation has heard nobody.
    pub(super) fn rejoin(&mut self) {
        self.statuses.clear();
        self.joiners = JoinerWatch::default();
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        [Some(self.plan_at), self.joiners.next_deadline()].into_iter().flatten().min()
    }

    /// Whether it is time to call [`Leading::plan`].
    pub(super) fn is_due(&self, now: Now) -> bool {
        self.plan_at <= now.mono
    }

    /// Whether planning is so late that the process must have been paused.
    pub(super) fn stood_still(&self, now: Millis) -> bool {
        now.saturating_sub(self.plan_at) >= STILL_MS
    }

    /// Plans the next change, if this node is the leader and its proposer is not busy.
    pub(super) fn plan(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        contact: &Contact,
        is_busy: bool,
        out: &mut ControlOutput,
    ) -> Option<PlannedProposal> {
        self.plan_at = now.mono + PLAN_MS;
        let map = incarnation.map()?;
        let leads = incarnation.is_member() && self.leader(incarnation, contact.alive()) == Some(incarnation.me());
        self.must_read |= leads && !self.led;
        self.led = leads;
        if !leads {
            self.planner.on_following();
        }
        if self.must_read && incarnation.is_member() && !is_busy && self.read_at <= now.mono {
            (self.must_read, self.read_at) = (false, now.mono + READ_MS);
            return Some(PlannedProposal::Read);
        }
        self.check_hand_over(contact.alive());
        if !leads || is_busy || self.hand_over.holds_change() {
            return None;
        }
        let view = self.view(now, incarnation, map, contact);
        let change = self.planner.plan(now.mono, map, &view);
        for member in self.planner.relieved(now.mono, map, &view) {
            incarnation.send(member.about.peer, Body::Relieved { boot: member.about.boot }, out);
        }
        if let Some(at) = self.planner.next_deadline() {
            self.plan_at = self.plan_at.min(at.max(now.mono + PLAN_SOON_MS));
        }
        let change = change?;
        let waiter = match &change {
            MapChange::Voters(_) | MapChange::VotersDone => ProposalWaiter::Voters,
            MapChange::Leave { incarnation: leaver, .. } => {
                incarnation.address_of(*leaver).map_or(ProposalWaiter::Nobody, ProposalWaiter::Leaver)
            }
            _ => ProposalWaiter::Nobody,
        };
        let (change, waiter) = self.hand_over.on_planned(now.mono, map, (change, waiter), &view)?;
        Some(PlannedProposal::Change(Box::new(change), waiter))
    }

    /// The cluster as the planner gets to see it.
    fn view(&self, now: Now, incarnation: &OwnIncarnation, map: &Map, contact: &Contact) -> PlannerView {
        let alive = contact.alive();
        let filled = self
            .statuses()
            .flat_map(|(no, status)| status.filled.iter().map(move |&(shard, epoch)| (shard, epoch, no)));
        let adopted = match self.planted.has(Bug::HastyMove) {
            true => map.members.iter().map(|m| (m.no, u64::MAX)).collect(),
            false => self.statuses().map(|(no, status)| (no, status.adopted)).collect(),
        };
        // Whoever leads since a moment ago has no report of the others yet: it has never heard them.
        let heard_at = |no| self.statuses.get(&no).map_or(0, |(_, at)| *at);
        let stopping = || self.statuses().filter_map(|(no, status)| Some((no, status.leaving?)));
        PlannerView {
            alive: alive.iter().copied().filter(|no| self.answers(alive, *no)).collect(),
            adopted,
            filled: filled.collect(),
            heard: alive.iter().filter(|&&no| no != incarnation.me()).map(|&no| (no, heard_at(no))).collect(),
            down_since: contact.away_since().clone(),
            fresh: contact.fresh(now).collect(),
            leaving: stopping().filter(|_| !map.is_on_disk()).collect(),
            answering: stopping()
                .map(|(no, _)| no)
                .filter(|no| alive.contains(no) && !self.answered.contains(no))
                .collect(),
            restarting: stopping().filter(|_| map.is_on_disk()).map(|(no, _)| no).collect(),
            quarantined: self.statuses().filter(|(_, status)| status.quarantined).map(|(no, _)| no).collect(),
            full: self.full_members().collect(),
            syncing: self
                .syncing
                .iter()
                .filter(|(_, at)| **at + SAID_SYNCING_MS > now.mono)
                .map(|(&no, _)| no)
                .collect(),
            hindered: self.network.hindered.clone(),
            isolated: contact.is_isolated(incarnation),
            voters_silent: self.voters_at > now.mono,
        }
    }
}

#[cfg(test)]
impl Leading {
    pub(super) fn plan_at_time_zero(&mut self) {
        self.plan_at = 0;
    }
}

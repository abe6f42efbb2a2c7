//! Which members this node reaches and since when, and whether it must assume that it is cut off.
//!
//! Gossip says who is alive. That is not enough to serve: a majority of the voters must also have answered this node
//! within [`LEASE_MS`]. The questions are those for their clocks (`clock_rounds`).
//!
//! Not here: gossip itself ([`crate::membership`]), and what follows from an absence ([`crate::planner`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::{ClusterEvent, ControlOutput};
use super::incarnation::{OwnIncarnation, SILENT_MS};
use super::message::{Body, Sender};
use crate::ids::{NodeNo, Now};
use crate::map::{Candidate, Member, Standing};
use crate::membership::{Identity, MemberEvent, Membership, MembershipOutput, MembershipSettings};
use crate::planner::LEASE_MS;

/// How long a member counts as new. It is longer than it takes to notice that its predecessor is gone.
const FRESH_MS: Millis = 5000;

/// Whether this node knows the newest map. One that was cut off does not: others may have given it up meanwhile. So it
/// counts as cut off until a majority of the voters has told it that they know no newer one.
#[derive(Clone, Debug)]
enum VoterContact {
    /// It does not see enough voters, or they have not answered for [`LEASE_MS`].
    Lost,
    /// It sees them again, and asks them.
    Asking { since: Millis, by: BTreeSet<NodeNo> },
    /// It knew the newest map when it saw them again.
    Current,
}

/// What [`Contact::look`] has found.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ContactChanges {
    /// A member is newly missed. One that ended right after its admission was never alive here, so this may hold alone.
    pub(super) missed: bool,
    /// Other incarnations are reachable than before.
    pub(super) alive: bool,
    /// The cores were told of other incarnations, or that this node is cut off or no longer is.
    pub(super) told_cores: bool,
    /// This node sees enough voters again, and must ask them now.
    pub(super) asks_voters: bool,
}

pub(super) struct Contact {
    settings: MembershipSettings,
    /// Exists from the admission of an incarnation until the next incarnation begins.
    membership: Option<Membership>,
    swim: MembershipOutput,
    alive: BTreeSet<NodeNo>,
    voters: VoterContact,
    /// The value that the cores received last.
    isolated: bool,
    /// Whether `ClusterEvent::Isolated` was reported.
    was_cut_off: bool,
    /// Since when each missing member is unreachable.
    away_since: BTreeMap<NodeNo, Millis>,
    /// Since when each reachable member is reachable.
    there_since: BTreeMap<NodeNo, Millis>,
    /// When this node sent the last question that each reachable member has answered, or first saw the member.
    answered: BTreeMap<NodeNo, Millis>,
}

/// Whether these incarnations are a majority of the voters.
fn is_majority(incarnation: &OwnIncarnation, incarnations: &BTreeSet<NodeNo>) -> bool {
    incarnation.map().is_some_and(|map| map.is_majority(|no| incarnations.contains(&no)))
}

impl Contact {
    pub(super) fn new(settings: MembershipSettings) -> Contact {
        Contact {
            settings,
            membership: None,
            swim: MembershipOutput::default(),
            alive: BTreeSet::new(),
            voters: VoterContact::Lost,
            isolated: true,
            was_cut_off: false,
            away_since: BTreeMap::new(),
            there_since: BTreeMap::new(),
            answered: BTreeMap::new(),
        }
    }

    pub(super) fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    pub(super) fn alive(&self) -> &BTreeSet<NodeNo> {
        &self.alive
    }

    pub(super) fn away_since(&self) -> &BTreeMap<NodeNo, Millis> {
        &self.away_since
    }

    /// The members that have become reachable a moment ago.
    pub(super) fn fresh(&self, now: Now) -> impl Iterator<Item = NodeNo> {
        self.there_since.iter().filter(move |(_, since)| **since + FRESH_MS > now.mono).map(|(&no, _)| no)
    }

    /// Whether a member has been away for so long that it may not return.
    pub(super) fn is_missed(&self, now: Now, no: NodeNo) -> bool {
        self.away_since.get(&no).is_some_and(|since| since + SILENT_MS <= now.mono)
    }

    /// Whether this node does not see a majority of the voters.
    pub(super) fn is_isolated(&self, incarnation: &OwnIncarnation) -> bool {
        self.membership.is_none() || !is_majority(incarnation, &self.alive)
    }

    pub(super) fn was_cut_off(&self) -> bool {
        self.was_cut_off
    }

    /// Whether this node waits for the voters to say that they know no newer map.
    pub(super) fn asks_voters(&self) -> bool {
        matches!(self.voters, VoterContact::Asking { .. })
    }

    /// Starts to gossip with the members of the map that has admitted this incarnation.
    pub(super) fn on_admitted(&mut self, now: Now, incarnation: &OwnIncarnation, seeds: &[SocketAddr]) {
        let Some(map) = incarnation.map() else { return };
        let identity = |about: &Candidate, no| Identity { no, ..Identity::new(about.id, about.boot, about.peer) };
        let mut settings = self.settings.clone();
        settings.seeds = seeds.to_vec();
        let mut membership = Membership::new(
            incarnation.cluster(),
            identity(incarnation.about(), incarnation.me()),
            settings,
            incarnation.seed(),
        );
        let others = map.present().filter(|m| m.no != incarnation.me()).map(|m| identity(&m.about, m.no));
        membership.join(now, others, &mut self.swim);
        self.membership = Some(membership);
    }

    /// Gives an input to the membership. Returns `false` if there is none yet.
    pub(super) fn gossip(&mut self, input: impl FnOnce(&mut Membership, &mut MembershipOutput)) -> bool {
        self.membership.as_mut().map(|membership| input(membership, &mut self.swim)).is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.membership.as_ref().and_then(Membership::next_deadline)
    }

    /// Passes on the messages of the membership.
    pub(super) fn send_gossip(&mut self, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        out.datagrams.extend(self.swim.datagrams());
        for (to, bytes) in self.swim.control() {
            incarnation.send(to, Body::Gossip(bytes), out);
        }
    }

    /// Passes on the events of the membership. Returns whether the cluster has given up this incarnation; later events
    /// are dropped then.
    pub(super) fn tell_events(&mut self, incarnation: &OwnIncarnation, out: &mut ControlOutput) -> bool {
        let events: Vec<_> = self.swim.events().collect();
        for event in events {
            match event {
                MemberEvent::Up { id, .. } => out.events.push(ClusterEvent::Up(id)),
                MemberEvent::Down { id, .. } => out.events.push(ClusterEvent::Down(id)),
                MemberEvent::Left { id, .. } => out.events.push(ClusterEvent::Left(id)),
                MemberEvent::Renamed { .. } => {}
                // Only this matters: whether the map can be changed from here. See `is_isolated`.
                MemberEvent::Isolated(_) => {}
                MemberEvent::DuplicateId { boot } if boot > incarnation.about().boot => {
                    // The map has forgotten that incarnation, but gossip heeds no lower boot as long as it knows it.
                    if self.membership.as_ref().and_then(Membership::former_boot) == Some(boot) {
                        return true;
                    }
                    out.events.push(ClusterEvent::Duplicate { boot });
                }
                MemberEvent::DuplicateId { .. } => {}
                MemberEvent::Expelled => return true,
            }
        }
        false
    }

    /// Finds out which incarnations are alive and whether this node is cut off, and tells the cores of a change.
    pub(super) fn look(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) -> ContactChanges {
        let mut changes = ContactChanges::default();
        let (Some(map), Some(membership)) = (incarnation.map(), &self.membership) else { return changes };
        let is_alive = |m: &&Member| m.no == incarnation.me() || membership.is_alive(m.about.id, m.about.boot);
        let alive: BTreeSet<NodeNo> = map.present().filter(is_alive).map(|m| m.no).collect();
        let listed = map.members.iter().filter(|m| m.standing != Standing::Lost);
        let away: Vec<NodeNo> = listed.map(|m| m.no).filter(|no| !alive.contains(no)).collect();
        self.away_since.retain(|no, _| away.contains(no));
        for no in away {
            self.away_since.entry(no).or_insert_with(|| {
                changes.missed = true;
                now.mono
            });
        }
        self.there_since.retain(|no, _| alive.contains(no));
        self.answered.retain(|no, _| alive.contains(no));
        for &no in &alive {
            self.there_since.entry(no).or_insert(now.mono);
            self.answered.entry(no).or_insert(now.mono);
        }
        changes.alive = alive != self.alive;
        self.alive = alive;
        changes.asks_voters = self.look_at_voters(now, incarnation);
        let isolated = !matches!(self.voters, VoterContact::Current);
        changes.told_cores = changes.alive || isolated != self.isolated;
        if changes.told_cores {
            if isolated != self.isolated && (isolated || self.was_cut_off) {
                self.was_cut_off = isolated;
                out.events.push(ClusterEvent::Isolated(isolated));
            }
            self.isolated = isolated;
            out.alive = Some((self.alive.clone(), isolated));
        }
        changes
    }

    /// Updates what is known about the voters. Returns whether they must be asked: this node sees enough of them again.
    fn look_at_voters(&mut self, now: Now, incarnation: &OwnIncarnation) -> bool {
        let has_answered =
            |no| no == incarnation.me() || self.answered.get(&no).is_some_and(|at| at + LEASE_MS > now.mono);
        let has_lease = incarnation.map().is_some_and(|map| map.is_majority(has_answered));
        if self.is_isolated(incarnation) || !has_lease {
            self.voters = VoterContact::Lost;
            return false;
        }
        let was_lost = matches!(self.voters, VoterContact::Lost);
        if was_lost {
            self.voters = VoterContact::Asking { since: now.mono, by: BTreeSet::from([incarnation.me()]) };
        }
        if matches!(&self.voters, VoterContact::Asking { by, .. } if is_majority(incarnation, by)) {
            self.voters = VoterContact::Current;
        }
        was_lost
    }

    /// A member has answered the question that was `sent` then. Returns whether that confirms this node's map.
    pub(super) fn on_answer(&mut self, now: Now, incarnation: &OwnIncarnation, sender: &Sender, sent: Millis) -> bool {
        self.answered.entry(sender.no).and_modify(|at| *at = sent.min(now.mono).max(*at));
        match &mut self.voters {
            VoterContact::Asking { since, by } if sent >= *since && sender.epoch <= incarnation.epoch() => {
                by.insert(sender.no);
                true
            }
            _ => false,
        }
    }

    /// This control plane stood still, and was not there to see whether the others were. Unless the process
    /// `was_silent`, they were told that it was only busy.
    pub(super) fn on_standstill(&mut self, now: Now, was_silent: bool) {
        self.away_since.values_mut().for_each(|since| *since = now.mono);
        if was_silent {
            // They may have given it up. Gossip would be slow to miss them, because it doubts itself now.
            self.voters = VoterContact::Lost;
        }
    }

    /// Stops gossiping, and tells the cores that the next incarnation reaches nobody yet.
    pub(super) fn rejoin(&mut self, out: &mut ControlOutput) {
        self.membership = None;
        self.alive.clear();
        self.away_since.clear();
        self.answered.clear();
        out.alive = Some((BTreeSet::new(), true));
        (self.voters, self.isolated) = (VoterContact::Lost, true);
    }
}

#[cfg(test)]
impl Contact {
    pub(super) fn cores_are_isolated(&self) -> bool {
        self.isolated
    }
}

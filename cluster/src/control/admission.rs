//! How a member answers nodes that want to join.
//!
//! It first sends a [`Ticket`], so that no node is admitted that has gone meanwhile. It admits no second process with
//! the id of a live one. Not here: how a node asks (`joining`), and the vote on its admission (`proposals`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender, Ticket};
use super::proposals::{MapOutcome, result_of};
use crate::ids::{NodeId, NodeNo, Now};
use crate::map::{Candidate, Map, MapChange, MapRefusal};
use crate::register::ProposalOutcome;

/// How long a ticket is valid.
const TICKET_MS: Millis = 2000;

/// What a member does for a node that wants to join.
#[derive(Debug)]
pub(super) enum JoinAnswer {
    /// Nothing. The node will ask again.
    Wait,
    /// It sends the map.
    Map,
    /// It sends this message.
    Reply(Body),
    /// It sends a new ticket.
    Ticket,
    /// It proposes to admit the node.
    Propose(MapChange),
}

#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The boot and address of former members that ask to be admitted again. If all nodes start at new addresses, this
    /// is the only way to their votes.
    returning: BTreeMap<NodeId, (u64, SocketAddr)>,
    /// Why this node admits no new member, if it does not.
    closed: Option<&'static str>,
}

/// Whether the map knows a former incarnation of this node, and not yet this one.
fn is_returning(map: &Map, id: NodeId, boot: u64) -> bool {
    map.last_life_of(id).is_some_and(|last| last.about.boot < boot)
}

impl Admission {
    pub(super) fn set_closed(&mut self, why: Option<&'static str>) {
        self.closed = why;
    }

    /// The address from which a former member asks to be admitted again.
    pub(super) fn returning_at(&self, id: NodeId) -> Option<SocketAddr> {
        self.returning.get(&id).map(|(_, peer)| *peer)
    }

    /// Forgets the nodes that have returned.
    pub(super) fn on_map(&mut self, map: &Map) {
        self.returning.retain(|id, (boot, _)| is_returning(map, *id, *boot));
    }

    /// Decides on a request to be admitted, from a program that speaks versions up to `highest`.
    pub(super) fn on_join(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        candidate: Candidate,
        highest: u16,
        ticket: Option<Ticket>,
    ) -> JoinAnswer {
        if incarnation.map().is_some_and(|map| is_returning(map, candidate.id, candidate.boot)) {
            self.returning.insert(candidate.id, (candidate.boot, candidate.peer));
        }
        let Some(map) = incarnation.map_as_member() else { return JoinAnswer::Wait };
        let admitted =
            map.life_of(candidate.id).is_some_and(|m| m.about.boot == candidate.boot && m.about == candidate);
        if admitted {
            return JoinAnswer::Map;
        }
        // If the former incarnation is still alive at another address, two processes use one id. If it has the same
        // address it must be gone, or the new process could not listen there.
        if let Some(at) = duplicate_address(incarnation, alive, candidate.id, candidate.peer) {
            return JoinAnswer::Reply(Body::Taken { boot: candidate.boot, at });
        }
        let is_fresh = |at| now.mono.checked_sub(at).is_some_and(|age| age <= TICKET_MS);
        if !ticket.is_some_and(|ticket| ticket.boot == incarnation.about().boot && is_fresh(ticket.at)) {
            return JoinAnswer::Ticket;
        }
        if let Some(why) = self.closed.filter(|_| map.last_life_of(candidate.id).is_none()) {
            return JoinAnswer::Reply(Body::Refused { boot: candidate.boot, why: why.to_owned() });
        }
        JoinAnswer::Propose(MapChange::AdmitAsked { displaces: map.displaced_by(&candidate), candidate, highest })
    }
}

/// The answer to the incarnation `boot` of the node `id` at `peer`, when the proposal to admit it has ended.
pub(super) fn after_proposal(
    incarnation: &OwnIncarnation,
    peer: SocketAddr,
    id: NodeId,
    boot: u64,
    outcome: &MapOutcome,
) -> JoinAnswer {
    let refuse = |why| JoinAnswer::Reply(Body::Refused { boot, why });
    let has_come = |map: &Map| map.last_life_of(id).is_some_and(|last| last.about.boot >= boot);
    match outcome {
        ProposalOutcome::Unavailable | ProposalOutcome::Unknown => JoinAnswer::Wait,
        // If it has the address after all, it asks again.
        ProposalOutcome::Refused(MapRefusal::Stale) => JoinAnswer::Wait,
        // The node is already in the map, or its former incarnation is.
        ProposalOutcome::Refused(MapRefusal::Duplicate { boot: known_boot, .. }) => {
            match incarnation.map().and_then(|map| map.last_life_of(id)).is_some_and(|m| m.about.peer == peer) {
                true => JoinAnswer::Map,
                false => refuse(MapRefusal::Duplicate { id, boot: *known_boot }.to_string()),
            }
        }
        _ => match result_of(outcome) {
            // That epoch had no number for it.
            Ok(()) if incarnation.map().is_some_and(|map| map.reuses_numbers() && !has_come(map)) => JoinAnswer::Ticket,
            Ok(()) => JoinAnswer::Map,
            Err(why) => refuse(why.to_string()),
        },
    }
}

/// The address of the live node with that id, if it is not `at`.
pub(super) fn duplicate_address(
    incarnation: &OwnIncarnation,
    alive: &BTreeSet<NodeNo>,
    id: NodeId,
    at: SocketAddr,
) -> Option<SocketAddr> {
    let other = incarnation.map()?.life_of(id).filter(|m| alive.contains(&m.no) && m.about.peer != at);
    other.map(|other| other.about.peer)
}

/// Whether this node invites an instance that knows no cluster. A node on disk may have data of a cluster that cannot
/// admit it yet. No empty one may take its place.
pub(super) fn invites(incarnation: &OwnIncarnation) -> bool {
    incarnation.is_member() || incarnation.map().is_some() && incarnation.about().storage.lasts()
}

/// Whether a sender that does not fit this cluster asks to join it, and so gets the reason.
pub(super) fn asks_to_join(incarnation: &OwnIncarnation, sender: &Sender, body: &Body) -> bool {
    match body {
        Body::Join { .. } => true,
        // It has no cluster yet, even if it names one.
        Body::Hello(_) => incarnation.is_member() && sender.shards != incarnation.shards(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::map::HIGHEST_VERSION;
    use crate::map::testing::{candidate, three};

    /// An admission waits behind other changes. Meanwhile its node ends, and another one joins at the same address.
    #[test]
    fn a_late_admission_does_not_end_the_node_that_has_its_address_by_then() {
        let mut incarnation = OwnIncarnation::new(candidate(1, 1), 32, 7, None, 0);
        let mut proposal_at = |map: &Map, candidate: &Candidate| {
            incarnation.on_map(Arc::new(map.clone()));
            let (now, ticket, alive) = (Now { mono: 1, wall: 1 }, Some(Ticket { boot: 1, at: 1 }), BTreeSet::new());
            match Admission::default().on_join(now, &incarnation, &alive, candidate.clone(), HIGHEST_VERSION, ticket) {
                JoinAnswer::Propose(proposal) => proposal,
                other => panic!("{other:?}"),
            }
        };
        let (before, first) = (three(), candidate(4, 1));
        let second = Candidate { peer: first.peer, ..candidate(5, 1) };
        let late = proposal_at(&before, &first);
        let map = before.after(&proposal_at(&before, &second)).unwrap();
        assert_eq!(map.after(&late).err(), Some(MapRefusal::Stale));

        // A node that can still ask is the one that listens there.
        let map = map.after(&proposal_at(&map, &first)).unwrap();
        assert!(map.life_of(first.id).is_some() && map.displaced_by(&first).is_none());
        let answer =
            after_proposal(&incarnation, first.peer, first.id, 1, &ProposalOutcome::Refused(MapRefusal::Stale));
        assert!(matches!(answer, JoinAnswer::Wait), "{answer:?}");
    }
}

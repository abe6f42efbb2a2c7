//! This node's part in changing the map: its vote, its proposer, and the changes that wait for their turn.
//!
//! One proposal runs at a time. Each has a [`ProposalWaiter`], to which the hub brings the outcome. A voter's messages
//! leave only when its promises are on disk: see [`ControlOutput::disk`]. Clients wait for a failover, so it goes ahead
//! of other changes, even of one that has begun.
//!
//! Not here: how a value is chosen ([`crate::register`]), and which changes are wanted (`leading`, `admission`).

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::{ControlOutput, Disk};
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender};
use crate::ids::{NodeId, NodeNo, Now};
use crate::map::{GenerationStage, Map, MapChange, MapRefusal, TAKEOVER_EPOCHS};
use crate::planted::{Bug, Planted};
use crate::register::{
    self, Acceptor, AcceptorState, ProposalOutcome, Proposer, ProposerOutput, RegisterHead, RegisterMessage, Rules,
};

/// Most proposals that wait.
const MAX_WAITING: usize = 256;
/// How long a proposal may wait to be started.
const WAIT_MS: Millis = 5000;
/// How long a proposal may take.
const PROPOSE_MS: Millis = 3000;

/// Why a change that an operator or the driver has asked for is not known to be made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// The map's rules forbid the change. Nothing was changed.
    #[error(transparent)]
    Refused(MapRefusal),
    /// The change may still be chosen. A later map tells.
    #[error("too few voters answer; the change may still come")]
    Unknown,
    /// The change could not be proposed or chosen, for this reason. Nothing was changed.
    #[error("{0}")]
    Failed(String),
}

/// The end of such a change.
pub type ProposalResult = Result<(), ProposalError>;

/// How a proposal has ended.
pub(super) type MapOutcome = ProposalOutcome<MapRefusal>;
/// The work that the proposer requests, in order.
pub(super) type ProposerWork = Vec<ProposerOutput<MapRefusal>>;

/// The register's rules for maps.
#[derive(Clone, Copy, Debug, Default)]
struct MapRules {
    planted: Planted,
}

impl Rules for MapRules {
    type Change = MapChange;
    type Refusal = MapRefusal;

    fn head(&self, value: &[u8]) -> Option<RegisterHead> {
        let map = Map::decode(value).ok()?;
        let config = register::VoterSet { voters: map.voters, next: map.next_voters };
        Some(RegisterHead { epoch: map.epoch, config })
    }

    fn apply(&self, current: &[u8], change: &MapChange) -> Result<Vec<u8>, MapRefusal> {
        let map = Map::decode(current).map_err(MapRefusal::Invalid)?;
        let mut next = map.after(change)?;
        if self.planted.has(Bug::TermsRepeat) {
            next.placements.iter_mut().for_each(|placement| placement.term_tag = placement.term_tag.min(1));
        }
        if self.planted.has(Bug::PossibleLossSkipsCut)
            && next.has_lost_since(&map)
            && next.sequence.stage == GenerationStage::Closed
        {
            next.sequence.stage = GenerationStage::Over;
        }
        Ok(next.encode())
    }

    fn may_leap(&self, change: &MapChange) -> bool {
        matches!(change, MapChange::Abandon(_))
    }

    fn is_superseded(&self, value: &[u8], chosen: &[u8]) -> bool {
        let supersedes = |chosen: Map| match value {
            [] => chosen.mends_forks(),
            _ => Map::decode(value).is_ok_and(|map| map.is_superseded_by(&chosen)),
        };
        value != chosen && !self.planted.has(Bug::ForksUnnoticed) && Map::decode(chosen).is_ok_and(supersedes)
    }
}

/// Who waits for the result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProposalWaiter {
    /// A node that wants to join: its address, its id, its incarnation.
    Joiner(SocketAddr, NodeId, u64),
    /// An operator on this node.
    Operator(u64),
    /// An operator on this node, who wants a takeover if the voters do not answer; and until when they may be
    /// asked again.
    Takeover(u64, Millis),
    /// This node, which checks for a chosen map that nobody has heard of.
    Reading,
    /// The planner, which wants to change the voters.
    Voters,
    /// The shards that get new primaries: how many each node loses.
    Failover(Vec<(NodeNo, usize)>),
    /// A stopping node: its address.
    Leaver(SocketAddr),
    /// This node, which has met a map of another branch.
    Fork,
    /// The shards that wait for the end of a generation.
    Generation,
    /// The planner, or nobody.
    Nobody,
}

/// A change of the map that waits to be proposed.
#[derive(Debug)]
struct PendingChange {
    change: MapChange,
    waiter: ProposalWaiter,
    /// When the request expires. It may become wrong with time: a node that waited to be admitted may be gone, and
    /// another one may have its address.
    until: Millis,
}

pub(super) struct Proposals {
    acceptor: Acceptor,
    proposer: Proposer<MapRules>,
    /// The current proposal, and those that wait.
    proposing: Option<ProposalWaiter>,
    waiting: VecDeque<PendingChange>,
    /// When the request for the current proposal expires.
    until: Millis,
    /// The proposer follows another branch than this node, where this node's changes would mean something else.
    has_yielded: bool,
}

impl Proposals {
    /// `voter` is this node's state as a voter, from its disk.
    pub(super) fn new(incarnation: &OwnIncarnation, voter: AcceptorState) -> Proposals {
        let hint = voter.accepted.as_ref().map(|(_, value)| value.as_slice());
        let mut proposer =
            Proposer::new(MapRules::default(), NodeNo(0), incarnation.ballot_incarnation(), incarnation.seed(), hint);
        if let Some(map) = incarnation.map() {
            // It was adopted, so it was chosen.
            proposer.learn(&map.encode());
        }
        let (acceptor, waiting) = (Acceptor::new(voter), VecDeque::new());
        Proposals { acceptor, proposer, proposing: None, waiting, until: 0, has_yielded: false }
    }

    pub(super) fn plant(&mut self, planted: Planted) {
        (self.proposer.planted, self.proposer.rules.planted) = (planted, planted);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.proposer.is_busy()
    }

    /// A map was chosen, which gives this node that seat.
    pub(super) fn on_map(&mut self, map: &Map, seat: Option<NodeNo>) {
        self.proposer.learn(&map.encode());
        self.proposer.set_node(seat.unwrap_or(NodeNo(0)));
    }

    /// Lets the proposer follow the branch of a chosen map. `is_foreign`: that is not this node's own.
    pub(super) fn follow_branch(&mut self, map: &Map, is_foreign: bool) -> ProposerWork {
        let (mut wants, followed) = (Vec::new(), self.proposer.chosen().and_then(|bytes| Map::decode(bytes).ok()));
        if followed.is_some_and(|followed| followed.has_parted_from(map)) || is_foreign && !self.has_yielded {
            self.proposer.change_chain(&map.encode(), &mut wants);
        }
        self.has_yielded = is_foreign;
        wants
    }

    /// Refuses a request of the seat `from` to accept a value, whatever its ballot.
    pub(super) fn refuse(
        &self,
        incarnation: &OwnIncarnation,
        (to, from): (NodeNo, NodeNo),
        peer: SocketAddr,
        ballot: register::Ballot,
        out: &mut ControlOutput,
    ) {
        let message = RegisterMessage::Refused { ballot, promised: self.acceptor.state().promised };
        let body = Body::Register { to: from, from: to, message };
        out.disk.push_back(Disk { voter: None, then: Some((peer, incarnation.envelope(body))) });
    }

    /// Answers the request of the seat `from` at `peer` to this node's seat `to`.
    pub(super) fn vote(
        &mut self,
        incarnation: &OwnIncarnation,
        (to, from): (NodeNo, NodeNo),
        peer: SocketAddr,
        message: RegisterMessage,
        out: &mut ControlOutput,
    ) {
        if let Some(answer) = self.acceptor.on_message(message) {
            let voter = answer.persist.then(|| self.acceptor.encode_state());
            let body = Body::Register { to: from, from: to, message: answer.reply };
            out.disk.push_back(Disk { voter, then: Some((peer, incarnation.envelope(body))) });
        }
    }

    /// Handles the answer of a voter.
    pub(super) fn on_answer(&mut self, now: Now, from: NodeNo, message: RegisterMessage) -> ProposerWork {
        let mut wants = Vec::new();
        self.proposer.on_message(now, from, message, &mut wants);
        wants
    }

    /// Lets a change wait for its turn. Returns `false` if its waiter has one already, or too many wait.
    pub(super) fn enqueue(
        &mut self,
        now: Now,
        change: MapChange,
        waiter: ProposalWaiter,
        out: &mut ControlOutput,
    ) -> bool {
        let known = self.waiting.iter().any(|known| known.waiter == waiter) || self.proposing.as_ref() == Some(&waiter);
        if known && waiter != ProposalWaiter::Nobody {
            return false;
        }
        if self.waiting.len() >= MAX_WAITING {
            if let ProposalWaiter::Operator(token) | ProposalWaiter::Takeover(token, _) = waiter {
                let why = "too many changes of the map are waiting; try again later";
                out.proposed.push((token, Err(ProposalError::Failed(why.into()))));
            }
            return false;
        }
        // Before a takeover, all other changes would wait for voters in vain.
        let place = match waiter {
            ProposalWaiter::Takeover(..) | ProposalWaiter::Failover(_) => 0,
            _ => self.waiting.len(),
        };
        self.waiting.insert(place, PendingChange { change, waiter, until: now.mono + WAIT_MS });
        true
    }

    /// Proposes the next waiting change, if the proposer is free. One that has waited too long ends at once.
    pub(super) fn start_next(&mut self, now: Now) -> Option<ProposerWork> {
        if self.is_busy() {
            return None;
        }
        let PendingChange { change, waiter, until } = self.waiting.pop_front()?;
        let is_urgent = matches!(waiter, ProposalWaiter::Failover(_) | ProposalWaiter::Generation);
        let is_pointless = self.has_yielded && waiter != ProposalWaiter::Fork;
        (self.proposing, self.until) = (Some(waiter), until);
        if until < now.mono || is_pointless {
            return Some(vec![ProposerOutput::Done(ProposalOutcome::Unavailable)]);
        }
        if is_urgent {
            // The leader has made the last ballots, and may be the node that has died.
            self.proposer.outbid(self.acceptor.state().promised);
        }
        let work = work_of(|wants| self.proposer.propose(now, change, PROPOSE_MS, wants));
        if is_urgent {
            self.proposer.hurry(now);
        }
        Some(work)
    }

    /// Whether a failover must wait: for another one, or for a takeover, which it could only delay.
    pub(super) fn excludes_failover(&self) -> bool {
        let mut waiters = self.proposing.iter().chain(self.waiting.iter().map(|pending| &pending.waiter));
        self.waiting.len() + 1 >= MAX_WAITING
            || waiters.any(|waiter| matches!(waiter, ProposalWaiter::Failover(_) | ProposalWaiter::Takeover(..)))
    }

    /// Gets the current proposal out of the way of the failover that waits first. A change that no voter has seen
    /// returns to the queue. A change of voters ends, because it may wait for a dead one. Any other hurries.
    pub(super) fn make_way(&mut self, now: Now) -> ProposerWork {
        let mut wants = Vec::new();
        if let Some(change) = self.proposer.withdraw() {
            let pending = PendingChange { change, waiter: self.finish(), until: self.until };
            self.waiting.insert(self.waiting.len().min(1), pending);
        } else if self.proposing == Some(ProposalWaiter::Voters) {
            self.proposer.give_up(&mut wants);
        } else {
            self.proposer.hurry(now);
        }
        wants
    }

    /// Proposes the first map of a cluster.
    pub(super) fn create(&mut self, now: Now, first: &Map) -> ProposerWork {
        work_of(|wants| self.proposer.create(now, first.encode(), PROPOSE_MS, wants))
    }

    /// Checks for a chosen map that nobody has heard of, because its proposer died or got too few answers.
    pub(super) fn read(&mut self, now: Now) -> ProposerWork {
        self.proposing = Some(ProposalWaiter::Reading);
        work_of(|wants| self.proposer.read(now, PROPOSE_MS, wants))
    }

    /// Has a map chosen by this node's vote alone.
    pub(super) fn force_map(&mut self, now: Now, token: u64, map: &Map) -> ProposerWork {
        self.proposing = Some(ProposalWaiter::Operator(token));
        work_of(|wants| self.proposer.impose(now, map.encode(), PROPOSE_MS, wants))
    }

    /// The current proposal has ended. Returns who waits for its outcome.
    pub(super) fn finish(&mut self) -> ProposalWaiter {
        self.proposing.take().unwrap_or(ProposalWaiter::Nobody)
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.proposer.next_deadline()
    }

    pub(super) fn on_deadline(&mut self, now: Now) -> ProposerWork {
        let mut wants = Vec::new();
        if self.next_deadline().is_some_and(|at| at <= now.mono) {
            self.proposer.on_deadline(now, &mut wants);
        }
        wants
    }

    pub(super) fn invariants(&self) {
        assert!(self.waiting.len() <= MAX_WAITING, "proposals that wait are bounded");
        self.acceptor.invariants();
    }
}

/// The work of a proposal that `start` begins; none if the proposer is busy.
fn work_of<E>(start: impl FnOnce(&mut ProposerWork) -> Result<(), E>) -> ProposerWork {
    let mut wants = Vec::new();
    if start(&mut wants).is_ok() { wants } else { Vec::new() }
}

/// Whether a message is for a voter, and not an answer to a proposer.
pub(super) fn asks_voter(message: &RegisterMessage) -> bool {
    matches!(message, RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. })
}

/// Whether the sender has missed a takeover. Its values must not replace the one that this voter holds.
pub(super) fn missed_takeover(incarnation: &OwnIncarnation, sender: &Sender) -> bool {
    sender.epoch < incarnation.epoch().saturating_sub(TAKEOVER_EPOCHS / 2)
}

/// Whether this node votes when `peer` asks the seat `to`.
///
/// A founder has no map yet when it asks itself. Any other node without a seat has no vote. If a machine was replaced,
/// the new node may be asked under the name of the old one, whose promises it does not know.
pub(super) fn has_vote(incarnation: &OwnIncarnation, founds: bool, to: NodeNo, peer: SocketAddr) -> bool {
    incarnation.seat() == Some(to) || founds && peer == incarnation.about().peer
}

/// Sends a message of the proposer to the voter of a seat. A returning voter may have another address than the one in
/// the map: `returning_at` knows it.
pub(super) fn send_to_voter(
    incarnation: &OwnIncarnation,
    alive: &BTreeSet<NodeNo>,
    returning_at: impl Fn(NodeId) -> Option<SocketAddr>,
    to: NodeNo,
    message: RegisterMessage,
    out: &mut ControlOutput,
) {
    let at = match incarnation.map() {
        Some(map) if incarnation.seat() != Some(to) => map
            .last_seated(to)
            .map(|m| returning_at(m.about.id).filter(|_| !alive.contains(&m.no)).unwrap_or(m.about.peer)),
        _ => Some(incarnation.about().peer),
    };
    if let Some(at) = at {
        incarnation.send(at, Body::Register { to, from: incarnation.seat().unwrap_or(NodeNo(0)), message }, out);
    }
}

/// An outcome as an operator or a refused node reads it.
pub(super) fn result_of(outcome: &MapOutcome) -> ProposalResult {
    Err(match outcome {
        ProposalOutcome::Chosen(_) | ProposalOutcome::Exists(_) => return Ok(()),
        ProposalOutcome::Refused(refusal) => ProposalError::Refused(refusal.clone()),
        ProposalOutcome::Illegal => ProposalError::Failed("the change makes no valid map".into()),
        ProposalOutcome::Unavailable => ProposalError::Failed("too few voters answer; nothing was changed".into()),
        ProposalOutcome::Unknown => ProposalError::Unknown,
    })
}

#[cfg(test)]
impl Proposals {
    pub(super) fn chosen(&self) -> Option<&[u8]> {
        self.proposer.chosen()
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = &ProposalWaiter> {
        self.waiting.iter().map(|pending| &pending.waiter)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.proposing.is_none()
    }
}

//! The proposer: changes or reads the value of the register.
//!
//! It runs one operation at a time. Each attempt has its own ballot and two phases. A higher ballot or a missing
//! answer ends an attempt. The next one follows after a random pause that doubles, so that two proposers stop
//! disturbing each other. Messages are not repeated within an attempt.
//!
//! ```text
//!   Preparing ──quorum──▶ newest value known to be chosen? ──yes──▶ change: Accepting{next} ──quorum──▶ done
//!       │ ▲                      │ no, or it is to be read: then done
//!       │ └── chosen ◀── Accepting{that value}                          │
//!       │                        │                                      │
//!       └──── refused, silence ──┴────────▶ Resting ──▶ Preparing ◀─────┘
//! ```
//!
//! New voters also have to promise, before anybody is asked to accept a value that names them, and they accept it
//! before the others are asked. Otherwise a few voters could accept a value that is then neither chosen nor given
//! up, because the new voters had already gone.
//!
//! A value is known to be chosen in three cases: another node that knew has said so ([`Proposer::learn`]);
//! majorities hold it with one and the same ballot; or majorities accepted it for this proposer.
//!
//! Invariants: a ballot carries one value. An operation that ends as [`ProposalOutcome::Unavailable`] or
//! [`ProposalOutcome::Refused`] has changed nothing and never will.

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hot::splitmix;

#[cfg(test)]
use super::Plant;
use super::{Ballot, MAX_VALUE, RegisterHead, RegisterMessage, Rules, VoterSet};
use crate::ids::{NodeNo, Now};
use crate::planted::{Bug, Planted};

/// Limit for an attempt. A round trip and a write to disk take some milliseconds.
const ATTEMPT_MS: Millis = 500;
/// The shortest pause after a failed attempt.
const PAUSE_MIN_MS: Millis = 5;
/// Upper limit for the first pause. It doubles with each attempt.
const PAUSE_MAX_MS: Millis = 50;
/// How often the limit doubles.
const DOUBLINGS: u32 = 4;
/// Far more attempts than a cluster makes for each of its maps.
const BALLOTS_PER_EPOCH: u64 = 1 << 16;

/// Work that a proposer requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposerOutput<R> {
    /// Send this to a voter, which may be on this node.
    Send {
        /// The voter.
        to: NodeNo,
        /// The message.
        message: RegisterMessage,
    },
    /// This value is chosen. Values come in the order of their epochs.
    Learned(Vec<u8>),
    /// The operation is over.
    Done(ProposalOutcome<R>),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalOutcome<R> {
    /// The new value is chosen; for a read, the current one.
    Chosen(Vec<u8>),
    /// The change does not apply to the newest chosen value. Nothing has changed.
    Refused(R),
    /// `apply` made a value that may not follow: a wrong epoch, voters without a common group, or too many bytes.
    /// Nothing has changed.
    Illegal,
    /// The register was to be created, but already has a value.
    Exists(Vec<u8>),
    /// Too few voters answered in time. Nothing has changed, and nothing will.
    Unavailable,
    /// A value with the change may be chosen, or may still become chosen, or the chain has already gone further.
    /// Read the value, then decide again.
    Unknown,
}

/// Another operation is in progress. It continues, and the new one was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a change of the map is under way")]
pub struct Busy;

#[derive(Debug)]
enum Task<C> {
    Create(Vec<u8>),
    Impose(Vec<u8>),
    Read,
    Change(C),
}

#[derive(Debug)]
struct Proposal<C> {
    task: Task<C>,
    deadline: Millis,
    /// A value with the change that voters were asked to accept, and that may still become chosen.
    open: Option<(u64, Vec<u8>)>,
    attempts: u32,
    /// See [`Proposer::hurry`].
    is_urgent: bool,
}

/// A value, with the parts that the proposer needs.
#[derive(Clone, Debug)]
struct Known {
    value: Vec<u8>,
    head: RegisterHead,
}

#[derive(Debug)]
enum ProposerPhase {
    Idle,
    /// Pausing until the next attempt.
    Resting(Millis),
    Preparing(Preparing),
    Accepting(Accepting),
}

#[derive(Debug)]
struct Preparing {
    until: Millis,
    /// The voters whose majorities are needed: those of `newest`, or of the value known at the start.
    config: VoterSet,
    /// The nodes asked so far, in order.
    asked: Vec<NodeNo>,
    /// The nodes that promised, with the ballots of their values.
    promised: BTreeMap<NodeNo, Ballot>,
    refused: Vec<NodeNo>,
    /// The value with the highest ballot received so far.
    newest: Option<(Ballot, Known)>,
    /// The next value, and the voters of the one before, once they are known. The value waits for the promises of
    /// its own voters.
    next: Option<(Known, VoterSet)>,
}

#[derive(Debug)]
struct Accepting {
    until: Millis,
    value: Known,
    /// The voters of the value and, if the value is new, those of the value before.
    configs: Vec<VoterSet>,
    /// Nodes not asked yet: see [`Accepting::may_ask`].
    later: Vec<NodeNo>,
    accepted: Vec<NodeNo>,
    refused: Vec<NodeNo>,
    /// The value was found, not made by this operation, whose own work follows.
    found: bool,
}

/// The proposer of one node.
#[derive(Debug)]
pub struct Proposer<R: Rules> {
    pub(crate) rules: R,
    node: NodeNo,
    incarnation: u64,
    random: u64,
    /// The highest counter seen in any ballot.
    highest: u64,
    /// The ballot of the current attempt.
    ballot: Ballot,
    /// The newest value known.
    known: Option<Known>,
    /// Whether `known` is chosen. Otherwise it only tells which voters to ask first.
    certain: bool,
    operation: Option<Proposal<R::Change>>,
    phase: ProposerPhase,
    pub(crate) planted: Planted,
    #[cfg(test)]
    pub(super) plant: Option<Plant>,
}

/// Whether `said` is true for a majority of each group.
fn is_quorum(config: &VoterSet, said: impl Fn(NodeNo) -> bool) -> bool {
    config.groups().all(|group| group.iter().filter(|&&node| said(node)).count() > group.len() / 2)
}

impl<R: Rules> Proposer<R> {
    /// A proposer for one incarnation of a node; see [`Ballot::incarnation`]. `hint` is any value that a voter has
    /// accepted, such as this node's own after a restart: its voters are asked first. `seed` is for the random pauses.
    pub fn new(rules: R, node: NodeNo, incarnation: u64, seed: u64, hint: Option<&[u8]>) -> Proposer<R> {
        let known = hint.and_then(|value| read(&rules, value.to_vec()));
        Proposer {
            rules,
            node,
            incarnation,
            random: seed,
            highest: 0,
            ballot: Ballot::default(),
            known,
            certain: false,
            operation: None,
            phase: ProposerPhase::Idle,
            planted: Planted::default(),
            #[cfg(test)]
            plant: None,
        }
    }

    /// Sets this node's seat, once the map has given it one. Ballots of one incarnation never repeat, so it may change
    /// at any time.
    pub fn set_node(&mut self, node: NodeNo) {
        self.node = node;
    }

    /// The newest value known to be chosen.
    pub fn chosen(&self) -> Option<&[u8]> {
        self.known.as_ref().filter(|_| self.certain).map(|known| known.value.as_slice())
    }

    /// Whether an operation is in progress.
    pub fn is_busy(&self) -> bool {
        self.operation.is_some()
    }

    /// Takes a chosen value from another node. Older values and invalid bytes are ignored.
    pub fn learn(&mut self, value: &[u8]) {
        if let Some(value) = read(&self.rules, value.to_vec()) {
            self.note_chosen(value);
        }
    }

    /// Goes on from a chosen value of another chain, whatever its epoch. A running operation ends.
    pub fn change_chain(&mut self, value: &[u8], out: &mut Vec<ProposerOutput<R::Refusal>>) {
        if self.is_busy() {
            self.give_up(out);
        }
        self.certain = false;
        self.learn(value);
    }

    /// Creates the register with its first value, and asks the voters of that value. Only for the node that
    /// creates a cluster.
    ///
    /// # Errors
    /// [`Busy`].
    pub fn create(
        &mut self,
        now: Now,
        first: Vec<u8>,
        patience: Millis,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) -> Result<(), Busy> {
        self.begin(now, Task::Create(first), patience, out)
    }

    /// Has a value chosen by its own voters alone, whatever they hold. This breaks the chain: it is for an operator
    /// who knows that the former voters are lost. The epoch must be far above all that those can have reached.
    ///
    /// # Errors
    /// [`Busy`].
    pub fn impose(
        &mut self,
        now: Now,
        value: Vec<u8>,
        patience: Millis,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) -> Result<(), Busy> {
        // Former voters that are left may vote again. Their old values must have lower ballots than this one.
        let epoch = self.rules.head(&value).map_or(0, |head| head.epoch);
        self.highest = self.highest.max(epoch.saturating_mul(BALLOTS_PER_EPOCH));
        self.begin(now, Task::Impose(value), patience, out)
    }

    /// Changes the value. The result comes within `patience`.
    ///
    /// # Errors
    /// [`Busy`].
    pub fn propose(
        &mut self,
        now: Now,
        change: R::Change,
        patience: Millis,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) -> Result<(), Busy> {
        self.begin(now, Task::Change(change), patience, out)
    }

    /// Reads the newest value that was chosen before now.
    ///
    /// # Errors
    /// [`Busy`].
    pub fn read(&mut self, now: Now, patience: Millis, out: &mut Vec<ProposerOutput<R::Refusal>>) -> Result<(), Busy> {
        self.begin(now, Task::Read, patience, out)
    }

    fn begin(
        &mut self,
        now: Now,
        task: Task<R::Change>,
        patience: Millis,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) -> Result<(), Busy> {
        if self.is_busy() {
            return Err(Busy);
        }
        self.operation =
            Some(Proposal { task, deadline: now.mono + patience, open: None, attempts: 0, is_urgent: false });
        self.attempt(now, out);
        Ok(())
    }

    /// Makes later ballots higher than this one, which some voter has promised. That saves an attempt.
    pub fn outbid(&mut self, ballot: Ballot) {
        self.highest = self.highest.max(ballot.counter);
    }

    /// Lets the operation begin again at the first refusal. Otherwise it hopes for the other voters until the attempt's
    /// time is over, and one of them may be dead.
    pub fn hurry(&mut self, now: Now) {
        if let Some(operation) = &mut self.operation {
            operation.is_urgent = true;
            self.give_way(now);
        }
    }

    /// Ends the operation without an outcome and returns its change, if no voter may have accepted that.
    pub fn withdraw(&mut self) -> Option<R::Change> {
        match self.operation.take() {
            Some(Proposal { task: Task::Change(change), open: None, .. }) => {
                self.phase = ProposerPhase::Idle;
                Some(change)
            }
            other => {
                self.operation = other;
                None
            }
        }
    }

    /// When to call [`Proposer::on_deadline`].
    pub fn next_deadline(&self) -> Option<Millis> {
        let operation = self.operation.as_ref()?;
        let phase = match &self.phase {
            ProposerPhase::Idle => return None,
            ProposerPhase::Resting(until) => *until,
            ProposerPhase::Preparing(preparing) => preparing.until,
            ProposerPhase::Accepting(accepting) => accepting.until,
        };
        Some(phase.min(operation.deadline))
    }

    /// Ends an operation or an attempt that has taken too long, or a pause.
    pub fn on_deadline(&mut self, now: Now, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let Some(operation) = &self.operation else { return };
        if now.mono >= operation.deadline {
            self.give_up(out);
        } else if self.next_deadline().is_some_and(|at| now.mono >= at) {
            self.attempt(now, out);
        }
        self.check();
    }

    /// Handles a voter's answer.
    pub fn on_message(
        &mut self,
        now: Now,
        from: NodeNo,
        message: RegisterMessage,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) {
        match message {
            RegisterMessage::Promise { ballot, accepted } => self.on_promise(now, from, ballot, accepted, out),
            RegisterMessage::Accepted { ballot } => self.on_accepted(now, from, ballot, out),
            RegisterMessage::Refused { ballot, promised } => self.on_refused(now, from, ballot, promised),
            RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. } => {}
        }
        self.check();
    }

    /// Begins an attempt with a new ballot, and asks the voters of the newest known configuration.
    fn attempt(&mut self, now: Now, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let Some(operation) = &mut self.operation else { return };
        if now.mono >= operation.deadline {
            // Answers that waited while this process was paused may lead here.
            return self.give_up(out);
        }
        operation.attempts += 1;
        let config = match (&self.known, &operation.task) {
            (None, Task::Create(first)) | (_, Task::Impose(first)) => match read(&self.rules, first.clone()) {
                Some(first) => first.head.config,
                None => return self.finish(ProposalOutcome::Illegal, out),
            },
            (Some(known), _) => known.head.config.clone(),
            // There is nobody to ask.
            (None, _) => return self.finish(ProposalOutcome::Unavailable, out),
        };
        self.highest = self.highest.saturating_add(1);
        self.ballot = Ballot { counter: self.highest, node: self.node, incarnation: self.incarnation };
        let mut preparing = Preparing {
            until: now.mono + ATTEMPT_MS,
            config: VoterSet::default(),
            asked: Vec::new(),
            promised: BTreeMap::new(),
            refused: Vec::new(),
            newest: None,
            next: None,
        };
        if let Task::Impose(value) = &operation.task {
            preparing.next = read(&self.rules, value.clone()).map(|value| (value, config.clone()));
        }
        preparing.ask(config, self.ballot, out);
        self.phase = ProposerPhase::Preparing(preparing);
    }

    fn on_promise(
        &mut self,
        now: Now,
        from: NodeNo,
        ballot: Ballot,
        accepted: Option<(Ballot, Vec<u8>)>,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) {
        if self.operation.as_ref().is_some_and(|operation| now.mono >= operation.deadline) {
            // The answer waited while this process was paused. The proposal may be wrong by now.
            return self.give_up(out);
        }
        let ProposerPhase::Preparing(preparing) = &mut self.phase else { return };
        if ballot != self.ballot || !preparing.asked.contains(&from) || preparing.promised.contains_key(&from) {
            return;
        }
        let mut shown = Ballot::default();
        // Values held by nodes that did not vote so far were never chosen, or were chosen long ago.
        if let Some((at, value)) = accepted.filter(|_| preparing.next.is_none()) {
            // An invalid value makes a voter's promise useless.
            let Some(value) = read(&self.rules, value).filter(|_| at < ballot) else { return };
            let chosen = self.known.as_ref().filter(|_| self.certain);
            let (at, value) = match chosen.filter(|chosen| self.rules.is_superseded(&value.value, &chosen.value)) {
                Some(chosen) => (Ballot::default(), chosen.clone()),
                None => (at, value),
            };
            shown = at;
            let keeps_first = planted!(self, TakesAnyValue) && preparing.newest.is_some();
            if preparing.newest.as_ref().is_none_or(|(newest, _)| at > *newest) && !keeps_first {
                if !planted!(self, StaysWithOldVoters) && value.head.config != preparing.config {
                    preparing.ask(value.head.config.clone(), ballot, out);
                }
                preparing.newest = Some((at, value));
            }
        }
        preparing.promised.insert(from, shown);
        if self.is_reached() {
            self.on_prepared(now, out);
        } else {
            self.give_way(now);
        }
    }

    /// There are enough promises: continue from the newest value.
    fn on_prepared(&mut self, now: Now, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let ProposerPhase::Preparing(mut preparing) = std::mem::replace(&mut self.phase, ProposerPhase::Idle) else {
            return;
        };
        if let Some((next, before)) = preparing.next {
            return self.accept_own(now, next, vec![before], out);
        }
        let forgotten = || {
            let chosen = self.known.as_ref().filter(|_| self.certain)?;
            self.rules.is_superseded(&[], &chosen.value).then(|| (Ballot::default(), chosen.clone()))
        };
        let Some((at, newest)) = preparing.newest.take().or_else(forgotten) else {
            let first = match self.operation.as_ref().map(|operation| &operation.task) {
                Some(Task::Create(first)) if !self.certain => read(&self.rules, first.clone()),
                _ => None,
            };
            return match first {
                Some(first) => self.accept_own(now, first, Vec::new(), out),
                // The voters know less than this node: too many of them have lost their files.
                None => self.rest(now),
            };
        };
        let known = self.known.as_ref().filter(|_| self.certain);
        let is_known = known.is_some_and(|known| known.value == newest.value);
        if !is_known && known.is_some_and(|known| known.head.epoch >= newest.head.epoch) {
            // The value was received before the known one was chosen, at a higher ballot than this one.
            return self.rest(now);
        }
        let same = |node: NodeNo| preparing.promised.get(&node) == Some(&at);
        let blind = planted!(self, BuildsOnUnchosen);
        let reads = matches!(&self.operation, Some(Proposal { task: Task::Read, .. }));
        let blind_read = reads && planted!(self, ReadsUnchosen);
        // A read writes the value that it finds, with its own ballot. That overrules all earlier proposals for
        // ever.
        let is_chosen = is_known || self.quorum(&newest.head.config, same);
        if blind || blind_read || is_chosen && !reads {
            self.learned(newest, out);
            self.on_newest(now, Some(preparing), out);
        } else {
            let configs = vec![newest.head.config.clone()];
            self.accept(now, newest, configs, true, out);
        }
    }

    /// Continues from `known`, which is chosen. It is the newest value at the beginning of this attempt, or was
    /// chosen by it. `prepared` has the promises of the attempt, if its ballot has carried no value yet.
    fn on_newest(&mut self, now: Now, prepared: Option<Preparing>, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let known = self.known.clone().expect("the newest value has just been noted");
        let again = planted!(self, AppliesAgain);
        let Some(operation) = &mut self.operation else { return };
        if let Some((epoch, value)) = operation.open.take().filter(|_| !again) {
            if epoch < known.head.epoch {
                operation.open = Some((epoch, value));
                return self.finish(ProposalOutcome::Unknown, out);
            }
            if epoch == known.head.epoch {
                if value == known.value {
                    return self.finish(ProposalOutcome::Chosen(value), out);
                }
                // Another value has its place in the chain, so it can never be chosen.
            } else {
                operation.open = Some((epoch, value));
            }
        }
        match &operation.task {
            Task::Read => self.finish(ProposalOutcome::Chosen(known.value), out),
            Task::Create(_) | Task::Impose(_) => self.finish(ProposalOutcome::Exists(known.value), out),
            Task::Change(change) => {
                let Some(preparing) = prepared else { return self.attempt(now, out) };
                let next = match self.rules.apply(&known.value, change) {
                    Err(refusal) => return self.finish(ProposalOutcome::Refused(refusal), out),
                    Ok(next) => read(&self.rules, next),
                };
                let leaps = self.rules.may_leap(change);
                let follows = |next: &Known| {
                    let is_next = next.head.epoch == known.head.epoch + 1;
                    (is_next || leaps && next.head.epoch > known.head.epoch)
                        && next.head.config.may_follow(&known.head.config)
                };
                match next.filter(follows) {
                    Some(next) => self.prepare_next(now, preparing, next, known.head.config, out),
                    None => self.finish(ProposalOutcome::Illegal, out),
                }
            }
        }
    }

    /// Asks the voters of the next value for promises, if they have not promised yet.
    fn prepare_next(
        &mut self,
        now: Now,
        mut preparing: Preparing,
        next: Known,
        before: VoterSet,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) {
        preparing.ask(next.head.config.clone(), self.ballot, out);
        preparing.next = Some((next, before));
        self.phase = ProposerPhase::Preparing(preparing);
        if self.is_reached() {
            self.on_prepared(now, out);
        } else {
            self.give_way(now);
        }
    }

    fn accept_own(
        &mut self,
        now: Now,
        next: Known,
        mut configs: Vec<VoterSet>,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) {
        if let Some(operation) = &mut self.operation {
            operation.open = Some((next.head.epoch, next.value.clone()));
        }
        configs.push(next.head.config.clone());
        if planted!(self, AcceptsByNextOnly) && !next.head.config.next.is_empty() {
            configs = vec![VoterSet { voters: next.head.config.next.clone(), next: Vec::new() }];
        }
        self.accept(now, next, configs, false, out);
    }

    fn accept(
        &mut self,
        now: Now,
        value: Known,
        configs: Vec<VoterSet>,
        found: bool,
        out: &mut Vec<ProposerOutput<R::Refusal>>,
    ) {
        let mut later = Vec::new();
        for &node in configs.iter().flat_map(VoterSet::groups).flatten() {
            if !later.contains(&node) {
                later.push(node);
            }
        }
        let until = now.mono + ATTEMPT_MS;
        let (accepted, refused) = (Vec::new(), Vec::new());
        let mut accepting = Accepting { until, value, configs, later, accepted, refused, found };
        accepting.ask(self.ballot, out);
        self.phase = ProposerPhase::Accepting(accepting);
    }

    fn on_accepted(&mut self, now: Now, from: NodeNo, ballot: Ballot, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let ProposerPhase::Accepting(accepting) = &mut self.phase else { return };
        let asked = accepting.configs.iter().flat_map(VoterSet::groups).any(|group| group.contains(&from));
        if ballot != self.ballot || !asked || accepting.accepted.contains(&from) {
            return;
        }
        accepting.accepted.push(from);
        accepting.ask(ballot, out);
        if !self.is_reached() {
            return;
        }
        let ProposerPhase::Accepting(accepting) = std::mem::replace(&mut self.phase, ProposerPhase::Idle) else {
            return;
        };
        let value = accepting.value.value.clone();
        self.learned(accepting.value, out);
        if accepting.found {
            self.on_newest(now, None, out);
        } else {
            self.finish(ProposalOutcome::Chosen(value), out);
        }
    }

    fn on_refused(&mut self, now: Now, from: NodeNo, ballot: Ballot, promised: Ballot) {
        self.highest = self.highest.max(promised.counter);
        let (asked, refused) = match &mut self.phase {
            ProposerPhase::Preparing(preparing) => (preparing.asked.contains(&from), &mut preparing.refused),
            ProposerPhase::Accepting(accepting) => {
                let mut groups = accepting.configs.iter().flat_map(VoterSet::groups);
                (groups.any(|group| group.contains(&from)), &mut accepting.refused)
            }
            ProposerPhase::Idle | ProposerPhase::Resting(_) => return,
        };
        if ballot == self.ballot && asked && !refused.contains(&from) {
            refused.push(from);
            self.give_way(now);
        }
    }

    /// Whether the phase has enough answers.
    fn is_reached(&self) -> bool {
        match &self.phase {
            ProposerPhase::Preparing(preparing) => {
                self.quorum(&preparing.config, |node| preparing.promised.contains_key(&node))
            }
            ProposerPhase::Accepting(accepting) => {
                accepting.configs.iter().all(|config| self.quorum(config, |node| accepting.accepted.contains(&node)))
            }
            ProposerPhase::Idle | ProposerPhase::Resting(_) => false,
        }
    }

    /// Ends the attempt if too many nodes have refused.
    fn give_way(&mut self, now: Now) {
        let is_urgent = self.operation.as_ref().is_some_and(|operation| operation.is_urgent);
        let hopeful = match &self.phase {
            ProposerPhase::Preparing(Preparing { refused, .. })
            | ProposerPhase::Accepting(Accepting { refused, .. })
                if is_urgent =>
            {
                refused.is_empty()
            }
            ProposerPhase::Preparing(preparing) => {
                self.quorum(&preparing.config, |node| !preparing.refused.contains(&node))
            }
            ProposerPhase::Accepting(accepting) => {
                accepting.configs.iter().all(|config| self.quorum(config, |node| !accepting.refused.contains(&node)))
            }
            ProposerPhase::Idle | ProposerPhase::Resting(_) => true,
        };
        if !hopeful {
            self.rest(now);
        }
    }

    /// Pauses before the next attempt, for a random time, so that two proposers stop disturbing each other.
    fn rest(&mut self, now: Now) {
        let attempts = self.operation.as_ref().map_or(0, |operation| operation.attempts);
        let bound = PAUSE_MAX_MS << attempts.saturating_sub(1).min(DOUBLINGS);
        let random = splitmix(&mut self.random);
        self.phase = ProposerPhase::Resting(now.mono + PAUSE_MIN_MS + random % (bound - PAUSE_MIN_MS + 1));
    }

    fn quorum(&self, config: &VoterSet, said: impl Fn(NodeNo) -> bool) -> bool {
        if planted!(self, MajorityOfUnion) || self.planted.has(Bug::JointUnion) {
            let mut all: Vec<NodeNo> = config.groups().flatten().copied().collect();
            all.sort_unstable();
            all.dedup();
            return is_quorum(&VoterSet { voters: all, next: Vec::new() }, said);
        }
        is_quorum(config, said)
    }

    fn learned(&mut self, value: Known, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let bytes = value.value.clone();
        if self.note_chosen(value) {
            out.push(ProposerOutput::Learned(bytes));
        }
    }

    fn note_chosen(&mut self, value: Known) -> bool {
        let newer = !self.certain || self.known.as_ref().is_none_or(|known| value.head.epoch > known.head.epoch);
        if newer {
            (self.known, self.certain) = (Some(value), true);
        }
        newer
    }

    /// Ends the operation now, as if its time were over.
    pub fn give_up(&mut self, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        let is_open = self.operation.as_ref().is_some_and(|operation| operation.open.is_some());
        self.finish(if is_open { ProposalOutcome::Unknown } else { ProposalOutcome::Unavailable }, out);
    }

    fn finish(&mut self, outcome: ProposalOutcome<R::Refusal>, out: &mut Vec<ProposerOutput<R::Refusal>>) {
        (self.operation, self.phase) = (None, ProposerPhase::Idle);
        out.push(ProposerOutput::Done(outcome));
    }

    fn check(&self) {
        if cfg!(debug_assertions) {
            self.invariants();
        }
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        assert_eq!(
            self.operation.is_none(),
            matches!(self.phase, ProposerPhase::Idle),
            "an operation is always in a phase"
        );
        assert!(self.ballot.counter <= self.highest, "the next ballot is higher");
        assert!(!self.certain || self.known.is_some(), "what is certain is known");
    }
}

impl Preparing {
    /// Continues with another configuration, and asks the nodes that were not asked yet.
    fn ask<R>(&mut self, config: VoterSet, ballot: Ballot, out: &mut Vec<ProposerOutput<R>>) {
        for &node in config.groups().flatten() {
            if !self.asked.contains(&node) {
                self.asked.push(node);
                out.push(ProposerOutput::Send { to: node, message: RegisterMessage::Prepare { ballot } });
            }
        }
        self.config = config;
    }
}

impl Accepting {
    /// Asks the nodes to accept that may be asked by now.
    fn ask<R>(&mut self, ballot: Ballot, out: &mut Vec<ProposerOutput<R>>) {
        let (asked, later) = std::mem::take(&mut self.later).into_iter().partition(|&node| self.may_ask(node));
        self.later = later;
        for to in Vec::into_iter(asked) {
            out.push(ProposerOutput::Send {
                to,
                message: RegisterMessage::Accept { ballot, value: self.value.value.clone() },
            });
        }
    }

    /// While the voters change, the new ones are asked first, then those that stay, then those that go. Once a
    /// current voter has accepted the value nobody may overrule it. So the new voters must be there by then:
    /// without them the register would stop for good.
    fn may_ask(&self, node: NodeNo) -> bool {
        let VoterSet { voters, next } = &self.value.head.config;
        let stays = voters.contains(&node);
        let counts = |new: &&NodeNo| self.accepted.contains(new) || stays && voters.contains(new);
        match next.contains(&node) {
            true => !stays || next.iter().filter(counts).count() > next.len() / 2,
            false => next.is_empty() || next.iter().filter(|new| self.accepted.contains(new)).count() > next.len() / 2,
        }
    }
}

/// Parses a value; `None` if it cannot be used.
fn read<R: Rules>(rules: &R, value: Vec<u8>) -> Option<Known> {
    let head = rules.head(&value)?;
    (value.len() <= MAX_VALUE && head.config.is_sound()).then_some(Known { value, head })
}

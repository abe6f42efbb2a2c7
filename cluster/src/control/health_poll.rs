//! Health polls: this node asks the members for their [health](crate::health), and answers them about its own.
//!
//! ```text
//!   driver        this node                     each member, this one too      its driver
//!     │─ poll ───────▶│── HealthAsked{round} ────────────▶│── wants_health ───────▶│ asks its cores
//!     │◀─ results ────┤◀─ HealthTold{round, report} ──────┤◀─ on_health ───────────┤
//! ```
//!
//! An answer serves its round and all earlier ones, so each report is younger than the question that it answers. A
//! health poll ends when all have answered, or after [`ANSWER_MS`]. Nothing is sent while nobody asks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_engine::Millis;

use super::calls::{is_member, partner};
use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender};
use crate::health::{HealthPoll, HealthReport};
use crate::ids::{NodeNo, Now};
use crate::map::Map;
use crate::planted::{Bug, Planted};

/// How long a member has for its answer: as long as a primary may be silent.
pub const ANSWER_MS: Millis = 500;
/// How often a question is repeated.
const AGAIN_MS: Millis = 100;
/// The shortest time between two rounds. Those who ask meanwhile share the next one.
const ROUND_MS: Millis = 10;

/// A health poll that has not ended. Those whom it still waits for are its silent members.
#[derive(Debug)]
struct OpenHealthPoll {
    round: u64,
    /// `None` until its questions have left.
    ends_at: Option<Millis>,
    result: HealthPoll,
}

/// The side that asks.
#[derive(Debug, Default)]
pub(super) struct HealthPolls {
    /// In the order of their rounds.
    open: VecDeque<OpenHealthPoll>,
    /// The last round whose questions have left, and when that was.
    round: u64,
    asked_at: Millis,
    planted: Planted,
}

impl HealthPolls {
    pub(super) fn plant(&mut self, planted: Planted) {
        self.planted = planted;
    }

    /// Adds these members to the next round, and returns its number.
    pub(super) fn begin(&mut self, incarnation: &OwnIncarnation, members: &BTreeSet<NodeNo>) -> u64 {
        if self.open.is_empty() {
            // An answer to a former process at this address must not pass for one to this process.
            self.round = self.round.max(incarnation.about().boot);
        }
        let round = self.round + 1;
        if self.open.back().is_none_or(|last| last.round != round) {
            self.open.push_back(OpenHealthPoll { round, ends_at: None, result: HealthPoll::default() });
        }
        let asks = |no: &NodeNo| *no == incarnation.me() || !self.planted.has(Bug::StatusAsksNobody);
        let asked: Vec<NodeNo> =
            members.iter().copied().filter(|no| partner(incarnation, *no).is_some() && asks(no)).collect();
        self.open.back_mut().expect("it was added").result.silent.extend(asked);
        round
    }

    pub(super) fn on_report(
        &mut self,
        incarnation: &OwnIncarnation,
        sender: &Sender,
        round: u64,
        report: &HealthReport,
        out: &mut ControlOutput,
    ) {
        let fits = |map: &Map| report.fits(map.placements.len());
        if round > self.round || !is_member(incarnation, sender) || !incarnation.map().is_some_and(|map| fits(map)) {
            return;
        }
        for OpenHealthPoll { result, .. } in self.open.iter_mut().filter(|health_poll| health_poll.round <= round) {
            if result.silent.remove(&sender.no) {
                result.reports.insert(sender.no, report.clone());
            }
        }
        self.finish(0, out);
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        let due = |health_poll: &OpenHealthPoll| match health_poll.ends_at {
            Some(ends_at) => ends_at.min(self.asked_at + AGAIN_MS),
            None => self.asked_at + ROUND_MS,
        };
        self.open.iter().map(due).min()
    }

    pub(super) fn on_deadline(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        if self.next_deadline().is_none_or(|at| at > now.mono) {
            return;
        }
        for health_poll in self.open.iter_mut().filter(|health_poll| health_poll.ends_at.is_none()) {
            (self.round, health_poll.ends_at) = (health_poll.round, Some(now.mono + ANSWER_MS));
        }
        self.asked_at = now.mono;
        self.finish(now.mono, out);
        let awaited: BTreeSet<NodeNo> =
            self.open.iter().flat_map(|health_poll| &health_poll.result.silent).copied().collect();
        for member in awaited.into_iter().filter_map(|no| partner(incarnation, no)) {
            incarnation.send(member.about.peer, Body::HealthAsked { round: self.round }, out);
        }
    }

    /// Ends the health polls that wait for nobody, or whose time is over.
    fn finish(&mut self, now: Millis, out: &mut ControlOutput) {
        self.open.retain_mut(|health_poll| {
            let is_over = health_poll.ends_at.is_some_and(|at| at <= now || health_poll.result.silent.is_empty());
            if is_over {
                out.health_polls.push((health_poll.round, std::mem::take(&mut health_poll.result)));
            }
            !is_over
        });
    }
}

/// The side that answers. Its driver gathers one report at a time.
#[derive(Debug, Default)]
pub(super) struct HealthPollAnswers {
    /// The members that get the report which is being gathered, with their rounds.
    served: BTreeMap<NodeNo, u64>,
    /// Those that have asked since that began.
    next: BTreeMap<NodeNo, u64>,
}

impl HealthPollAnswers {
    pub(super) fn on_asked(
        &mut self,
        incarnation: &OwnIncarnation,
        sender: &Sender,
        round: u64,
        out: &mut ControlOutput,
    ) {
        if is_member(incarnation, sender) && self.served.get(&sender.no).is_none_or(|served| *served < round) {
            self.next.retain(|no, _| partner(incarnation, *no).is_some());
            self.next.entry(sender.no).and_modify(|next| *next = round.max(*next)).or_insert(round);
            self.gather(out);
        }
    }

    pub(super) fn on_report(&mut self, incarnation: &OwnIncarnation, report: &HealthReport, out: &mut ControlOutput) {
        for (no, round) in std::mem::take(&mut self.served) {
            if let Some(member) = partner(incarnation, no) {
                incarnation.send(member.about.peer, Body::HealthTold { round, report: Box::new(report.clone()) }, out);
            }
        }
        self.gather(out);
    }

    fn gather(&mut self, out: &mut ControlOutput) {
        if self.served.is_empty() && !self.next.is_empty() {
            (self.served, out.wants_health) = (std::mem::take(&mut self.next), true);
        }
    }
}

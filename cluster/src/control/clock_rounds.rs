//! When this node asks the others for their clocks, and what it tells its cores of the answers.
//!
//! The same answers renew this node's contact with the voters (`contact`). Not here: which clock is wrong ([`clocks`]).

use std::collections::BTreeSet;

use gridkv_engine::Millis;

use super::clocks::{self, Clocks};
use super::events::{ClusterEvent, ControlOutput};
use super::incarnation::OwnIncarnation;
use super::message::Body;
use crate::ids::{NodeNo, Now};

#[derive(Default)]
pub(super) struct ClockRounds {
    clocks: Clocks,
    /// When the next round begins.
    ask_at: Option<Millis>,
}

impl ClockRounds {
    pub(super) fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    pub(super) fn ask_now(&mut self, now: Now) {
        self.ask_at = Some(now.mono);
    }

    /// Asks no more: this incarnation is over.
    pub(super) fn on_over(&mut self) {
        self.ask_at = None;
    }

    /// Notes a member's clock, as it answered the question that was `sent` then.
    pub(super) fn on_answer(&mut self, now: Now, from: NodeNo, sent: Millis, wall: Millis) {
        self.clocks.on_answer(now, from, sent, wall);
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.ask_at
    }

    /// Asks the others for their clocks if that is due, and evaluates the known ones as [`ClockRounds::look`] does.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        out: &mut ControlOutput,
    ) -> bool {
        if self.ask_at.is_none_or(|at| at > now.mono) {
            return false;
        }
        self.ask_at = Some(now.mono + clocks::ASK_MS);
        let Some(map) = incarnation.map_as_member() else { return false };
        for member in map.present().filter(|m| m.no != incarnation.me() && alive.contains(&m.no)) {
            incarnation.send(member.about.peer, Body::ClockAsked { sent: now.mono }, out);
        }
        let turned = self.look(now, incarnation, alive, out);
        if self.clocks.is_right() {
            // The clock may have been wrong for a moment between two checks.
            out.quarantined = out.quarantined.or(Some((false, 0)));
        }
        turned
    }

    /// Evaluates the known clocks. Returns whether this node's quarantine has begun or ended.
    pub(super) fn look(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        out: &mut ControlOutput,
    ) -> bool {
        let Some(map) = incarnation.map() else { return false };
        let found = self.clocks.look(now, alive, map.present().count());
        out.quarantined = found.say.or(out.quarantined);
        if let Some((quarantined, ahead_ms)) = found.turned {
            out.events.push(ClusterEvent::Quarantined { quarantined, ahead_ms });
        }
        for (no, ahead_ms) in found.apart {
            if let Some(member) = map.member(no) {
                out.events.push(ClusterEvent::ClocksApart { node: member.about.id, ahead_ms });
            }
        }
        found.turned.is_some()
    }
}

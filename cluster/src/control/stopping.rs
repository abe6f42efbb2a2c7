//! When a node that was told to stop may end.
//!
//! A stopping node says so, and continues to serve until the map has released it, so that no data is lost.
//! Before that the leader *relieves* it, and it answers its last clients as a member. A node on disk stays in the map,
//! and ends as soon as it is relieved. See
//! `docs/internals/protocols/leaving.md`. Not here: when the leader releases it ([`crate::planner`]).

use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::{ClusterEvent, ControlOutput};
use super::incarnation::OwnIncarnation;
use super::message::Body;
use super::proposals::MapOutcome;
use crate::map::Map;

/// How long a node on disk waits to be relieved. A hand-over takes milliseconds, unless a node has failed.
const RELIEF_MS: Millis = 5000;

#[derive(Debug, Default)]
pub(super) struct Departure {
    /// Set if this node is stopping: whether it will return.
    leaving: Option<bool>,
    /// Set while a node on disk waits to be relieved: when it ends in any case.
    relief_until: Option<Millis>,
    /// The leader that has last relieved a node in memory, and whether that node has answered its clients since.
    relieved_by: Option<SocketAddr>,
    has_answered: bool,
}

impl Departure {
    pub(super) fn leaving(&self) -> Option<bool> {
        self.leaving
    }

    /// Begins to stop, and releases a node at once that nobody needs. Returns whether the leader must be told.
    pub(super) fn begin(
        &mut self,
        now: Millis,
        incarnation: &OwnIncarnation,
        returns: bool,
        expects_others: bool,
        out: &mut ControlOutput,
    ) -> bool {
        if self.leaving.is_some() {
            return false;
        }
        if incarnation.about().storage.lasts() {
            let shares = |map: &Map| map.placements.iter().any(|p| p.names(incarnation.me()) && p.replicas.len() > 1);
            if incarnation.map_as_member().is_some_and(|map| map.has_log() && shares(map)) {
                (self.leaving, self.relief_until) = (Some(true), Some(now + RELIEF_MS));
                return true;
            }
            // Its shards wait for it on its disk.
            out.events.push(ClusterEvent::Released);
            return false;
        }
        self.leaving = Some(returns);
        // One of several instances is alone only for a moment: the next one is about to start.
        if !incarnation.is_member() || incarnation.is_alone() && !expects_others {
            out.events.push(ClusterEvent::Released);
        }
        true
    }

    /// The leader at an address has relieved the incarnation `boot`. It repeats that until the incarnation has
    /// answered, or ended.
    pub(super) fn on_relieved(
        &mut self,
        incarnation: &OwnIncarnation,
        (leader, boot): (SocketAddr, u64),
        out: &mut ControlOutput,
    ) {
        if boot != incarnation.about().boot || self.leaving.is_none() {
            return;
        } else if incarnation.about().storage.lasts() {
            return out.events.extend(self.relief_until.take().map(|_| ClusterEvent::Released));
        }
        out.ends_clients |= self.relieved_by.replace(leader).is_none();
        if self.has_answered {
            self.on_answered(incarnation, out);
        }
    }

    /// No request of this node's clients is under way, and none will begin.
    pub(super) fn on_answered(&mut self, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        self.has_answered = true;
        self.relieved_by.into_iter().for_each(|leader| incarnation.send(leader, Body::Answered, out));
    }

    /// Releases a node on disk that no leader will relieve.
    pub(super) fn on_time(&mut self, now: Millis, is_isolated: bool, out: &mut ControlOutput) {
        let is_due = |until: &mut Millis| is_isolated || *until <= now;
        out.events.extend(self.relief_until.take_if(is_due).map(|_| ClusterEvent::Released));
    }
}

/// Sends the map that has released the node at `peer`. That node is no longer a member, so it gets the map separately.
pub(super) fn tell_leaver(
    incarnation: &OwnIncarnation,
    peer: SocketAddr,
    outcome: MapOutcome,
    out: &mut ControlOutput,
) {
    if let (MapOutcome::Chosen(map), true) = (outcome, peer != incarnation.about().peer) {
        incarnation.send(peer, Body::Map(map), out);
    }
}

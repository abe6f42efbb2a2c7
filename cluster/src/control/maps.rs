//! How chosen maps spread between nodes.
//!
//! The node that had a map chosen sends it to all others. A node that missed it sees the epoch in the next message of
//! any peer, and asks. Not here: how a map is chosen (`proposals`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender};
use crate::ids::{NodeNo, Now};
use crate::map::{Map, Member};

/// The shortest interval between two maps sent to one peer.
const SEND_MAP_MS: Millis = 200;
/// Number of peers that are asked for a newer map.
const ASKED_FOR_MAP: usize = 4;

/// Sends the map to single peers, at a limited rate.
#[derive(Debug, Default)]
pub(super) struct MapSender {
    /// When a map was last sent to each address.
    sent: BTreeMap<SocketAddr, Millis>,
}

impl MapSender {
    /// Sends the map, unless that address got one a moment ago.
    pub(super) fn send(&mut self, now: Now, incarnation: &OwnIncarnation, to: SocketAddr, out: &mut ControlOutput) {
        self.send_as(now, incarnation, to, Map::encode, out);
    }

    /// The same for a former member whose program cannot read the map: [`Map::farewell`].
    pub(super) fn send_farewell(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        to: SocketAddr,
        out: &mut ControlOutput,
    ) {
        self.send_as(now, incarnation, to, Map::farewell, out);
    }

    fn send_as(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        to: SocketAddr,
        encode: impl Fn(&Map) -> Vec<u8>,
        out: &mut ControlOutput,
    ) {
        let Some(map) = incarnation.map() else { return };
        let lately = self.sent.get(&to).is_some_and(|&at| at + SEND_MAP_MS > now.mono);
        if !lately {
            self.sent.retain(|_, at| *at + SEND_MAP_MS > now.mono);
            self.sent.insert(to, now.mono);
            incarnation.send(to, Body::Map(encode(map)), out);
        }
    }

    /// Compares epochs with the sender of a message. The side with the older map gets the newer one.
    pub(super) fn on_heard(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        sender: &Sender,
        out: &mut ControlOutput,
    ) {
        // A member answers a returning node with a ticket, and is then asked. A node that waits itself answers nothing,
        // but the sender must learn whether its directory is old.
        let knows_sender = |map: &Map| map.repairs_disks() && map.last_life_of(sender.id).is_some();
        let is_told = sender.no != NodeNo(0)
            || !incarnation.is_member() && incarnation.map().is_some_and(|map| knows_sender(map));
        // A member that the map of its epoch does not name is on another branch.
        let lacks_sender = |map: &Map| {
            let is_sender = |member: &Member| (member.about.id, member.about.boot) == (sender.id, sender.boot);
            map.has_log() && sender.no != NodeNo(0) && !map.member(sender.no).is_some_and(is_sender)
        };
        if sender.epoch == incarnation.epoch() && incarnation.map().is_some_and(|map| lacks_sender(map)) {
            self.send(now, incarnation, sender.peer, out);
        } else if sender.epoch > incarnation.epoch() {
            incarnation.send(sender.peer, Body::MapWanted, out);
        } else if sender.epoch < incarnation.epoch() && is_told && sender.id != incarnation.about().id {
            self.send(now, incarnation, sender.peer, out);
        }
    }
}

/// Sends the map to every member.
pub(super) fn spread(incarnation: &OwnIncarnation, out: &mut ControlOutput) {
    let Some(map) = incarnation.map() else { return };
    let bytes = incarnation.envelope(Body::Map(map.encode()));
    for member in map.present().filter(|m| m.about.id != incarnation.about().id) {
        out.messages.push((member.about.peer, bytes.clone()));
    }
}

/// Asks some live members for their map, if this node's is older than `epoch`.
pub(super) fn ask_members(incarnation: &OwnIncarnation, alive: &BTreeSet<NodeNo>, epoch: u64, out: &mut ControlOutput) {
    let Some(map) = incarnation.map().filter(|map| epoch > map.epoch) else { return };
    for member in map.present().filter(|m| m.no != incarnation.me() && alive.contains(&m.no)).take(ASKED_FOR_MAP) {
        incarnation.send(member.about.peer, Body::MapWanted, out);
    }
}

/// Asks some seeds that are not members for their map, if this node is a member.
pub(super) fn ask_strangers(incarnation: &OwnIncarnation, seeds: &[SocketAddr], out: &mut ControlOutput) {
    let Some(map) = incarnation.map_as_member() else { return };
    for &seed in seeds.iter().filter(|seed| !map.members.iter().any(|m| m.about.peer == **seed)).take(ASKED_FOR_MAP) {
        incarnation.send(seed, Body::MapWanted, out);
    }
}

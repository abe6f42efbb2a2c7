//! What a control plane tells its driver: work, events, and warnings that are given only once.
//!
//! Nothing here changes what the cluster does. Not here: which shards have moved or are at risk ([`watch`]).

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;

#[cfg(doc)]
use super::Control;
use super::watch::{self, Moved};
use crate::busy::BusyNotice;
use crate::hand_over::HandOverOrder;
use crate::health::HealthPoll;
use crate::ids::{NodeId, NodeNo};
use crate::map::Map;
#[cfg(doc)]
use crate::register;

/// An event for logs, metrics and applications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// This incarnation was admitted.
    Admitted(NodeNo),
    /// Nobody knew a cluster, and this node was chosen to found one.
    Founds {
        /// The cluster's number.
        cluster: u64,
        /// Addresses of the other instances that it saw.
        with: Vec<SocketAddr>,
    },
    /// A node is reachable.
    Up(NodeId),
    /// A node is no longer reachable.
    Down(NodeId),
    /// A node left on purpose.
    Left(NodeId),
    /// Whether this node must assume that it is cut off.
    Isolated(bool),
    /// This node's clock differs too much from those of most others, or no longer does. While it does, the node
    /// makes no versions.
    Quarantined {
        /// Whether the clock differs too much.
        quarantined: bool,
        /// By how many milliseconds it is ahead of the others; negative if it is behind.
        ahead_ms: i64,
    },
    /// The clock of another node differs too much from this node's, and this node's clock is not known to be
    /// wrong.
    ClocksApart {
        /// The other node.
        node: NodeId,
        /// By how many milliseconds the other clock is ahead; negative if it is behind.
        ahead_ms: i64,
    },
    /// A new map was adopted.
    Map(u64),
    /// Complete copies of shards are on other nodes than in the previous map.
    Moved {
        /// The epoch of the new map.
        epoch: u64,
        /// The copies.
        copies: Vec<Moved>,
    },
    /// The data of this many shards is lost: no complete copy was left, and the cluster continues without it.
    Lost(usize),
    /// This many shards are at risk ([`watch`] defines it). Reported when the number has grown, and with 0 when
    /// none is left.
    AtRisk(usize),
    /// The cluster refuses this node for good, with this reason.
    Refused(String),
    /// Another process runs with this node's id.
    Duplicate {
        /// The incarnation that the others know.
        boot: u64,
    },
    /// The cluster has continued without this incarnation. The node may return as another incarnation.
    Expelled,
    /// The only voter of the cluster, at that address, has been unreachable for a while. Without it the map cannot
    /// change: no node is admitted, and no copy is replaced. Reported once.
    Orphaned(SocketAddr),
    /// This node was told to stop ([`Control::stop`]) and now may: the others have its data, or its disk has.
    Released,
}

/// Work for the driver, which drains it.
#[derive(Debug, Default)]
pub struct ControlOutput {
    /// Datagrams to peer addresses.
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    /// Control messages to peer addresses. They may be lost.
    pub messages: Vec<(SocketAddr, Vec<u8>)>,
    /// In this order: the data that must be on disk, and the messages that may leave after that. If writing fails,
    /// these messages and all later ones in this list must not leave.
    pub disk: VecDeque<Disk>,
    /// A map for all cores, with this incarnation's number in it (0 = none). Call [`Control::on_adopted`] when all
    /// cores have it.
    pub adopt: Option<(Arc<Map>, NodeNo)>,
    /// The reachable incarnations, for all cores, and whether this node must assume that it is cut off.
    pub alive: Option<(BTreeSet<NodeNo>, bool)>,
    /// Whether this node's clock is wrong, so that all cores must let other nodes make versions; and by how much
    /// the clock is behind. A right clock is reported every few seconds.
    pub quarantined: Option<(bool, Millis)>,
    /// For all cores: what other members say of their cores that are not well. They may be lost.
    pub busy: Vec<BusyNotice>,
    /// For all cores: members whose heartbeat is missing. They are repeated, and may be lost.
    pub unheard: Vec<NodeNo>,
    /// For all cores: the last order of a leader. It is repeated, and may be lost. Pass the cores' reports to
    /// [`Control::on_handed_over`].
    pub hand_over: Option<(NodeNo, HandOverOrder)>,
    /// Whether [`Control::network`] has changed, apart from its figures.
    pub has_network_news: bool,
    /// Events.
    pub events: Vec<ClusterEvent>,
    /// Failovers that this node has had chosen: an incarnation, and how many of its shards have other primaries now.
    pub deposed: Vec<(NodeNo, usize)>,
    /// Results of [`Control::propose`], by token: an error gives the reason of a refusal.
    pub proposed: Vec<(u64, super::ProposalResult)>,
    /// What members have sent with [`Control::call`].
    pub calls: Vec<(NodeNo, Vec<u8>)>,
    /// Results of [`Control::health_poll`], by round.
    pub health_polls: Vec<(u64, HealthPoll)>,
    /// A member asks for this node's health: gather it from now on, and call [`Control::on_health`].
    pub wants_health: bool,
    /// This node is about to leave: begin no further request of a client, and call [`Control::on_answered`] when none
    /// is under way.
    pub ends_clients: bool,
}

/// A step of the voter: first write to disk, then send the answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The voter's state, if it has changed, in the format of [`register::slots`].
    pub voter: Option<Vec<u8>>,
    /// The address and the message to send after that.
    pub then: Option<(SocketAddr, Vec<u8>)>,
}

/// Reports a new map, and its effect on the data since the `last` one. Moves are news only to a member.
pub(super) fn tell_map(last: Option<&Map>, map: &Map, was_member: bool, out: &mut ControlOutput) {
    out.events.push(ClusterEvent::Map(map.epoch));
    let lost = last.map_or(0, |last| watch::lost(last, map));
    if lost > 0 {
        out.events.push(ClusterEvent::Lost(lost));
    }
    if let Some(last) = last.filter(|_| was_member) {
        let copies = watch::moved(last, map);
        if !copies.is_empty() {
            out.events.push(ClusterEvent::Moved { epoch: map.epoch, copies });
        }
    }
}

/// The warnings that were given, so that none is repeated.
#[derive(Debug, Default)]
pub(super) struct ClusterWarnings {
    /// Number of shards at risk.
    at_risk: usize,
    /// Whether the only voter is away.
    orphaned: bool,
}

impl ClusterWarnings {
    /// Reports when more shards are at risk than before, and when none is left.
    pub(super) fn tell_risk(&mut self, map: &Map, alive: &BTreeSet<NodeNo>, out: &mut ControlOutput) {
        let at_risk = watch::at_risk(map, alive);
        if at_risk > self.at_risk || at_risk == 0 && self.at_risk > 0 {
            out.events.push(ClusterEvent::AtRisk(at_risk));
        }
        self.at_risk = at_risk;
    }

    /// Reports to a member when the only voter has been away for so long that it may not return.
    pub(super) fn look_for_voter(&mut self, map: &Map, is_missed: impl Fn(NodeNo) -> bool, out: &mut ControlOutput) {
        let [seat] = map.voters.as_slice() else { return };
        let away = map.seated(*seat).filter(|voter| is_missed(voter.no));
        if let (Some(voter), false) = (away, self.orphaned) {
            out.events.push(ClusterEvent::Orphaned(voter.about.peer));
        }
        self.orphaned = away.is_some();
    }

    /// Reports the same to the node `id`, which has asked to be admitted for long. A node that its cluster has given up
    /// can return only while somebody votes there.
    pub(super) fn look_for_lost_voter(&mut self, map: &Map, id: NodeId, out: &mut ControlOutput) {
        let [seat] = map.voters.as_slice() else { return };
        if let (Some(voter), false) = (map.seated(*seat).filter(|voter| voter.about.id != id), self.orphaned) {
            out.events.push(ClusterEvent::Orphaned(voter.about.peer));
            self.orphaned = true;
        }
    }
}

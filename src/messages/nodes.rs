//! What the messages of a core hear of the cluster: its members, their links, and the stop of this node.
//!
//! Not here: what follows for the messages of a member (`members`).

use std::collections::BTreeSet;

use gridkv_engine::Millis;

use super::CoreMessages;
use super::broker_message::BrokerMessage;
use super::members::{LinkEnding, MemberMail};
use super::topics::Neighbour;

impl CoreMessages {
    /// Tells the first core the number of this node's incarnation, and those of the other members.
    pub(crate) fn on_members(&mut self, now: Millis, me: u16, others: &BTreeSet<u16>) {
        // The others have given up the former incarnation, and forgotten what it has missed.
        if ![0, me].contains(&self.broker.me) {
            self.lose_all();
        }
        self.broker.on_members(now, me, others);
        self.is_due = true;
    }

    /// The link to the first core of a node has come up.
    pub(crate) fn on_link_up(&mut self, now: Millis, node: u16) {
        let is_older = node < self.broker.me;
        let node = Neighbour::Node(node);
        let is_first = self.broker.members.get(&node).is_some_and(|member| member.kept_bytes().is_some());
        self.broker.on_link_up(node);
        // Such a node has missed no ticket that this one knows.
        if !(is_first && is_older) {
            self.tell_passed(now, node);
        }
        self.is_due = true;
    }

    /// That link has gone down.
    pub(crate) fn on_link_down(&mut self, now: Millis, node: u16, ending: LinkEnding) {
        self.broker.on_link_down(now, Neighbour::Node(node), ending);
        self.doubt_tickets(now);
        if self.broker.members.get(&Neighbour::Node(node)).is_some_and(|member| member.broken_since().is_some()) {
            self.gaps.expected.on_broken_link(now, node);
        }
        self.is_due = true;
    }

    /// A link that a node has dialled has ended, so its new subscriptions may not arrive.
    pub(crate) fn on_caller_down(&mut self, node: u16) {
        self.broker.doubt(Neighbour::Node(node));
        self.is_due = true;
    }

    /// Whether the first core knows the subscriptions of all members, except those that are out of reach.
    pub(crate) fn has_met_members(&self, is_out_of_reach: impl Fn(u16) -> bool) -> bool {
        let mut unknown = self.broker.members.iter().filter(|(_, member)| member.is_unknown());
        self.broker.me != 0 && unknown.all(|(node, _)| matches!(node, Neighbour::Node(no) if is_out_of_reach(*no)))
    }

    /// Call it before each of a core's last turns. Returns whether this core's messages have left it. The first core
    /// waits for its siblings, and until the other nodes have confirmed all messages.
    pub(crate) fn say_farewell(&mut self) -> bool {
        let is_through = self.staged.is_empty() && self.gated.is_empty();
        if !self.has_said_farewell && is_through && (self.here != 0 || self.broker.have_siblings_left()) {
            self.broker.tell(None, BrokerMessage::Farewell);
            (self.has_said_farewell, self.is_due) = (true, true);
            return false;
        }
        let is_confirmed = self.unsent_bytes == 0 && !self.broker.members.values().any(MemberMail::has_unconfirmed);
        self.has_said_farewell && is_through && is_confirmed
    }
}

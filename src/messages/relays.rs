//! A publisher gets its reply when the other nodes have its message. So a later message, through whichever node, cannot
//! reach a subscriber first.
//!
//! ```text
//!   its core ── the message, Relay ──▶ the first core ── the message, Ask ──▶ each node that lacks messages
//!            ◀───────── Relayed ──────                ◀──────── Answer ──────
//! ```
//!
//! The publishers of a turn share one *relay*. Only their output waits for it, so a pipeline goes on.
//! A node whose link ends is not waited for: its subscribers are told of [the gap](super::gaps).
//!
//! Not here: holding output back (`clients/connections/relayed.rs`).

use std::collections::{BTreeMap, VecDeque};

use futures_channel::oneshot;
use gridkv_engine::Millis;

use super::CoreMessages;
use super::broker::AskedMembers;
use super::broker_message::BrokerMessage;
use super::topics::{Neighbour, TopicKind};

#[derive(Debug, Default)]
pub(super) struct MessageRelays {
    /// The last relay that this core has begun, and the last one that has ended.
    begun: u64,
    ended: u64,
    /// Whether the messages of this turn need the next one.
    is_wanted: bool,
    /// By the ids of clients: the relays of which their connections do not know yet.
    of_clients: BTreeMap<u64, u64>,
    of_tasks: VecDeque<(u64, oneshot::Sender<()>)>,
    /// On the first core: those that wait for other nodes, each with its core unless that is this one.
    open: VecDeque<(Option<Neighbour>, u64, AskedMembers)>,
}

impl CoreMessages {
    /// Whether a message may go to another node. Other cores than the first do not know who is behind that one.
    pub(crate) fn may_leave_node(&self, kind: TopicKind, channel: &[u8]) -> bool {
        let is_outward = |behind: &Neighbour| behind.is_node() || *behind == Neighbour::Core(0);
        let mut topics = self.topics().matching(kind, channel);
        self.broker.wants_all || topics.any(|(_, topic)| topic.counts.iter().any(|(behind, _)| is_outward(behind)))
    }

    fn next_relay(&mut self) -> u64 {
        (self.relays.is_wanted, self.is_due) = (true, true);
        self.relays.begun + 1
    }

    /// Has the further output of a client wait until the other nodes have this core's messages.
    pub(crate) fn relay_for_client(&mut self, client: u64) {
        let relay = self.next_relay();
        self.relays.of_clients.insert(client, relay);
    }

    /// Ends when the other nodes have this core's messages.
    pub(crate) fn relay_for_task(&mut self) -> oneshot::Receiver<()> {
        let ((tell, told), relay) = (oneshot::channel(), self.next_relay());
        self.relays.of_tasks.push_back((relay, tell));
        told
    }

    /// The relay that a client has come to need since the last call.
    #[inline]
    pub(crate) fn take_relay_of(&mut self, client: u64) -> Option<u64> {
        if self.relays.of_clients.is_empty() { None } else { self.relays.of_clients.remove(&client) }
    }

    pub(crate) fn last_ended_relay(&self) -> u64 {
        self.relays.ended
    }

    /// Puts the relay of this turn behind its messages.
    pub(super) fn stage_relay(&mut self) {
        if std::mem::take(&mut self.relays.is_wanted) {
            self.relays.begun += 1;
            BrokerMessage::Relay(self.relays.begun).write(&mut self.staged);
        }
    }

    pub(super) fn on_relay(&mut self, now: Millis, from: Option<Neighbour>, number: u64) {
        match self.here {
            0 => self.relays.open.push_back((from, number, self.broker.ask_about_messages(now))),
            _ => self.broker.send(Neighbour::Core(0), BrokerMessage::Relay(number)),
        }
    }

    pub(super) fn on_relayed(&mut self, number: u64) {
        let MessageRelays { ended, of_clients, of_tasks, .. } = &mut self.relays;
        *ended = number;
        of_clients.retain(|_, relay| *relay > number);
        while let Some((_, task)) = of_tasks.pop_front_if(|(relay, _)| *relay <= number) {
            _ = task.send(());
        }
    }

    /// Ends the relays that are answered. Returns whether others remain.
    pub(super) fn attend_relays(&mut self, now: Millis) -> bool {
        while let Some((core, number, _)) =
            self.relays.open.pop_front_if(|(.., asked)| self.broker.has_heard(now, asked))
        {
            self.is_due = true;
            match core {
                Some(core) => self.broker.send(core, BrokerMessage::Relayed(number)),
                None => self.on_relayed(number),
            }
        }
        !self.relays.open.is_empty()
    }
}

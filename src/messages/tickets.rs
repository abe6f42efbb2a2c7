//! The way of messages that have a [ticket](gridkv_cluster::spanning::tickets).
//!
//! ```text
//!   the client's core ── Ordered ──▶ its first core ── Ordered ──▶ all other first cores
//!                                         │ in its turn: to the subscribers of the node
//!                     ◀── Released ───────┴─────────── Await ────▶
//! ```
//!
//! The client gets its reply after `Released`, so its next message comes later on this node. `Await` does the same for
//! the others: they hold the further messages of this node back until they have let that name go. Nothing that this
//! name waits for can stand behind an `Await`, because all of that was sent before. Messages behind an `Await` wait in
//! the line of the tickets, too, so that none of them is taken for lost.
//!
//! An earlier name may never come. So a ticket that has waited for a while is `Late`, and so is each one behind it.
//! Its client gets the reply then, and the further messages of that connection get tickets that name the late one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_channel::oneshot;
use gridkv_cluster::spanning::tickets::{LastPublishers, MessageTicket, TicketLine, TicketName};
use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;

use super::broker_message::BrokerMessage;
use super::topics::{Neighbour, TopicKind};
use super::{CoreMessages, PER_MESSAGE, PushSink};

/// How long a reply waits for the messages of earlier work.
const LATE_MS: Millis = 250;

/// What waits at a first core.
#[derive(Debug)]
enum HeldMail {
    /// The broker messages of a ticket, with their sender, and whether other nodes may have to wait for them, too.
    BrokerMessages(TicketName, Vec<u8>, Option<Neighbour>, bool),
    /// A `Publish` behind a node's `Await`.
    Plain(Neighbour, Vec<u8>),
    /// The end of that `Await`, with the name that this core has given it.
    Resume(Neighbour, TicketName),
    /// A name that was sent before the link to a node came up.
    Missed(Neighbour, TicketName),
}

/// What a core knows of tickets.
#[derive(Debug, Default)]
pub(super) struct TicketDesk {
    last_number: u64,
    last_pause: u64,
    publishers: LastPublishers,
    /// The tasks of this core that wait for `Released` or `Late`, each with the id of its client.
    tasks: BTreeMap<TicketName, (oneshot::Sender<()>, Option<u64>)>,
    /// The clients of this core that have the reply to a late ticket, each with its last such name; and the reverse.
    late_by_client: BTreeMap<u64, TicketName>,
    late_clients: BTreeMap<TicketName, u64>,
    /// The tickets of this node that have had to wait: since when, and the core of their client.
    waiting: VecDeque<(Millis, Option<Neighbour>, TicketName)>,
    /// Those that are late, and still wait.
    late: BTreeSet<TicketName>,
    line: TicketLine<HeldMail>,
    /// For each node with an open `Await`, the name of its last one. That passes after all earlier ones.
    paused: BTreeMap<Neighbour, TicketName>,
    /// The `Released` and `Late` of this turn, each with the core of its client.
    released: Vec<(Option<Neighbour>, BrokerMessage<'static>)>,
}

/// The messages of one ticket.
pub(crate) type TicketMessages<'a> = [(TopicKind, &'a [u8], &'a [u8])];

impl CoreMessages {
    /// Whether anybody has subscribed to any channel.
    #[inline]
    pub(crate) fn has_channels(&self) -> bool {
        TopicKind::OF_CHANNELS.iter().any(|kind| !self.topics().of_kind(*kind).is_empty())
    }

    /// Its holder must publish with it, if only nothing.
    pub(crate) fn new_name(&mut self) -> TicketName {
        self.tickets.last_number += 1;
        TicketName { origin: self.post.id.wrapping_add(self.here.into()), number: self.tickets.last_number }
    }

    /// No other node hears of it, so it must leave no hole in the numbers of a core.
    fn new_pause(&mut self) -> TicketName {
        self.tickets.last_pause += 1;
        TicketName { origin: self.post.id.wrapping_sub(1), number: self.tickets.last_pause }
    }

    /// Work of this name commits, and has used these keys of this core. Returns the names before it.
    pub(crate) fn note_publisher(
        &mut self,
        now: Millis,
        name: TicketName,
        keys: impl Iterator<Item = KeyHash>,
    ) -> Vec<TicketName> {
        self.tickets.publishers.note(now, name, keys)
    }

    /// The last name that was noted for a key of this core.
    pub(crate) fn publisher_of(&self, now: Millis, key: KeyHash) -> Option<TicketName> {
        self.tickets.publishers.of(now, key)
    }

    /// Whether a publisher whose messages leave this core may go on.
    pub(crate) fn has_room(&self) -> bool {
        let (room, own) = (self.room(), self.staged_output + self.gated.front().map_or(0, |_| self.queued_bytes));
        own <= room.turn && self.post.has_room(self.here, room.wait_at)
    }

    pub(super) fn has_late_clients(&self) -> bool {
        !self.tickets.late_by_client.is_empty()
    }

    /// The ticket that the next message of a client must name.
    #[inline]
    pub(crate) fn late_ticket_of(&self, client: u64) -> Option<TicketName> {
        self.tickets.late_by_client.get(&client).copied()
    }

    /// Publishes messages in their turn. The result ends when all subscribers of this node are about to get them, or
    /// when they are late.
    pub(crate) fn publish_in_turn(
        &mut self,
        ticket: &MessageTicket,
        messages: &TicketMessages<'_>,
        client: Option<u64>,
    ) -> oneshot::Receiver<()> {
        let (mut broker_messages, (tell, told)) = (Vec::new(), oneshot::channel());
        for &(kind, name, body) in messages {
            self.staged_output += (name.len() + body.len() + PER_MESSAGE) * self.receivers(kind, name).max(1);
            BrokerMessage::Publish { kind, name, body }.write(&mut broker_messages);
        }
        BrokerMessage::Ordered { ticket: &ticket.to_bytes(), broker_messages: &broker_messages }
            .write(&mut self.staged);
        self.tickets.tasks.insert(ticket.name, (tell, client));
        self.is_due = true;
        told
    }

    /// Keeps a plain message of another node if it must not overtake those before it.
    pub(super) fn holds_back(&mut self, now: Millis, node: Neighbour, broker_message: BrokerMessage<'_>) -> bool {
        let is_plain =
            matches!(broker_message, BrokerMessage::Publish { kind, .. } if TopicKind::OF_CHANNELS.contains(&kind));
        let Some(&pause) = self.tickets.paused.get(&node).filter(|_| is_plain) else { return false };
        let mut bytes = Vec::new();
        broker_message.write(&mut bytes);
        self.queued_bytes += bytes.len() + size_of::<HeldMail>();
        self.tickets.line.add(now, None, vec![pause], HeldMail::Plain(node, bytes));
        true
    }

    /// Handles a broker message about tickets.
    pub(super) fn on_ticket(&mut self, now: Millis, from: Option<Neighbour>, broker_message: BrokerMessage<'_>) {
        let is_foreign = from.is_some_and(Neighbour::is_node);
        match (broker_message, from) {
            (BrokerMessage::Ordered { .. }, _) if self.here != 0 => {
                self.broker.send(Neighbour::Core(0), broker_message)
            }
            (BrokerMessage::Ordered { ticket: bytes, broker_messages }, _) => {
                let Some(MessageTicket { name, mut after }) = MessageTicket::read(bytes) else { return };
                self.gaps.expected.take(name);
                if !is_foreign && self.is_clustered {
                    self.broker.send_ticket(bytes, broker_messages);
                }
                let mut broker_messages = broker_messages;
                if is_foreign && self.is_flooded() {
                    while let Some(BrokerMessage::Publish { kind, name, .. }) =
                        BrokerMessage::take(&mut broker_messages)
                    {
                        self.admits_foreign(kind, name);
                    }
                }
                // Its twin has come another way.
                if is_foreign && broker_messages.is_empty() && self.tickets.line.has_passed(name) {
                    return;
                }
                let is_late = after.iter().any(|earlier| self.tickets.late.contains(earlier));
                self.queued_bytes += broker_messages.len() + size_of::<HeldMail>();
                let mail = HeldMail::BrokerMessages(
                    name,
                    broker_messages.to_vec(),
                    from,
                    !after.is_empty() && !broker_messages.is_empty(),
                );
                // One without messages may have been carried by a third node, and be older than the `Await`.
                after.extend(
                    from.filter(|_| !broker_messages.is_empty()).and_then(|from| self.tickets.paused.get(&from)),
                );
                self.tickets.line.add(now, Some(name), after, mail);
                match is_foreign || self.tickets.line.has_passed(name) {
                    true => {}
                    false if is_late => self.note_late(from, name),
                    false => self.tickets.waiting.push_back((now, from, name)),
                }
            }
            (BrokerMessage::Await(name), Some(node)) if is_foreign && !self.tickets.line.has_passed(name) => {
                let pause = self.new_pause();
                let after = [name].into_iter().chain(self.tickets.paused.insert(node, pause)).collect();
                self.queued_bytes += size_of::<HeldMail>();
                self.tickets.line.add(now, Some(pause), after, HeldMail::Resume(node, pause));
            }
            (BrokerMessage::Passed(runs), _) if is_foreign => self.tickets.line.on_passed_runs(now, runs),
            (BrokerMessage::Released(name), _) => {
                self.tickets.tasks.remove(&name).into_iter().for_each(|(task, _)| _ = task.send(()));
                self.tickets
                    .late_clients
                    .remove(&name)
                    .inspect(|client| _ = self.tickets.late_by_client.remove(client));
            }
            (BrokerMessage::Late(name), _) => {
                let Some((task, client)) = self.tickets.tasks.remove(&name) else { return };
                if let Some(client) = client {
                    let before = self.tickets.late_by_client.insert(client, name);
                    before.inspect(|before| _ = self.tickets.late_clients.remove(before));
                    self.tickets.late_clients.insert(name, client);
                }
                let _ = task.send(());
            }
            _ => {}
        }
    }

    fn note_late(&mut self, core: Option<Neighbour>, name: TicketName) {
        self.tickets.late.insert(name);
        self.tickets.released.push((core, BrokerMessage::Late(name)));
    }

    /// A link has ended, so names may have been lost.
    pub(super) fn doubt_tickets(&mut self, now: Millis) {
        self.tickets.line.lose_patience(now);
    }

    /// The link to a node has come up. That node must not wait for names that it has missed.
    pub(super) fn tell_passed(&mut self, now: Millis, node: Neighbour) {
        let TicketDesk { line, waiting, late, .. } = &mut self.tickets;
        self.broker.send(node, BrokerMessage::Passed(&line.passed_runs()));
        for &name in waiting.iter().map(|(_, _, name)| name).chain(&*late) {
            line.add(now, None, vec![name], HeldMail::Missed(node, name));
        }
    }

    /// Passes on the messages whose turn has come.
    pub(super) fn let_go(&mut self, now: Millis, sink: &mut impl PushSink) {
        while let Some(mail) = self.tickets.line.ready.pop_front() {
            match mail {
                HeldMail::BrokerMessages(name, broker_messages, from, has_waited) => {
                    self.queued_bytes -= broker_messages.len() + size_of::<HeldMail>();
                    let is_own = !from.is_some_and(Neighbour::is_node);
                    self.spread(&broker_messages, sink);
                    if is_own && has_waited && self.is_clustered {
                        self.broker.send_await(name);
                    }
                    self.tickets.late.remove(&name);
                    self.tickets.released.extend(is_own.then_some((from, BrokerMessage::Released(name))));
                }
                HeldMail::Missed(node, name) => {
                    let mut run = Vec::new();
                    [name; 2].into_iter().for_each(|end| end.write(&mut run));
                    self.broker.send(node, BrokerMessage::Passed(&run));
                }
                HeldMail::Plain(node, bytes) => {
                    self.queued_bytes -= bytes.len() + size_of::<HeldMail>();
                    BrokerMessage::take(&mut &bytes[..])
                        .inspect(|broker_message| self.on_broker_message(now, Some(node), *broker_message, sink));
                }
                HeldMail::Resume(node, pause) => {
                    self.queued_bytes -= size_of::<HeldMail>();
                    if self.tickets.paused.get(&node) == Some(&pause) {
                        self.tickets.paused.remove(&node);
                    }
                }
            }
        }
    }

    /// Gives the messages of a ticket to the cores of this node.
    fn spread(&mut self, mut broker_messages: &[u8], sink: &mut impl PushSink) {
        let mut buffer = Vec::new();
        while let Some(broker_message @ BrokerMessage::Publish { kind, name, body }) =
            BrokerMessage::take(&mut broker_messages)
        {
            if TopicKind::OF_CHANNELS.contains(&kind) {
                self.broker.pass_on(Some(Neighbour::Node(0)), kind, name, broker_message);
                self.deliver_behind_runs(None, (kind, name, body), &mut buffer, sink);
            }
        }
    }

    /// Ends the waits that are overdue. Returns whether others remain.
    pub(super) fn attend_tickets(&mut self, now: Millis, sink: &mut impl PushSink) -> bool {
        let is_flooded = self.tickets.line.is_waiting() && self.is_flooded();
        self.tickets.line.give_up(now, is_flooded);
        self.let_go(now, sink);
        while let Some(&(since, core, name)) = self.tickets.waiting.front() {
            match self.tickets.line.has_passed(name) {
                true => {}
                false if now.abs_diff(since) >= LATE_MS => self.note_late(core, name),
                false => break,
            }
            self.tickets.waiting.pop_front();
        }
        self.encoded = Vec::new();
        self.tickets.line.is_waiting()
    }

    /// Tells the cores of clients. Call it when their messages are posted. Returns whether there were any.
    pub(super) fn report_released(&mut self, now: Millis) -> bool {
        let released = std::mem::take(&mut self.tickets.released);
        for &(core, broker_message) in &released {
            match core {
                Some(core) => self.broker.send(core, broker_message),
                None => self.on_ticket(now, None, broker_message),
            }
        }
        !released.is_empty()
    }
}

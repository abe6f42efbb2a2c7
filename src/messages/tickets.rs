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
//! name waits for can stand behind an `Await`, because all of that was sent before.

use std::collections::{BTreeMap, VecDeque};

use futures_channel::oneshot;
use gridkv_cluster::spanning::tickets::{LastPublishers, MessageTicket, TicketLine, TicketName};
use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;

use super::letter::Letter;
use super::topics::{Neighbour, TopicKind};
use super::{CoreMessages, PER_MESSAGE, PushSink};

/// What waits at a first core.
#[derive(Debug)]
enum HeldMail {
    /// The letters of a ticket, with their sender, and whether other nodes may have to wait for them, too.
    Letters(TicketName, Vec<u8>, Option<Neighbour>, bool),
    /// The end of a node's `Await`.
    Resume(Neighbour),
}

/// What a core knows of tickets.
#[derive(Debug, Default)]
pub(super) struct TicketDesk {
    last_number: u64,
    publishers: LastPublishers,
    /// The tasks of this core that wait for `Released`.
    tasks: BTreeMap<TicketName, oneshot::Sender<()>>,
    line: TicketLine<HeldMail>,
    /// The letters behind an `Await`, by node.
    paused: BTreeMap<Neighbour, VecDeque<Vec<u8>>>,
    /// The names that were let go in this turn, each with the core of its client.
    released: Vec<(Option<Neighbour>, TicketName)>,
    /// Whether all nodes know these letters.
    is_shared: bool,
    /// A link has ended, so names may have been lost.
    has_doubts: bool,
}

/// The messages of one ticket.
pub(crate) type TicketMessages<'a> = [(TopicKind, &'a [u8], &'a [u8])];

impl CoreMessages {
    /// Whether anybody has subscribed to any channel.
    #[inline]
    pub(crate) fn has_channels(&self) -> bool {
        TopicKind::OF_CHANNELS.iter().any(|kind| !self.topics().of_kind(*kind).is_empty())
    }

    /// Sets whether the cluster has version 9.
    #[inline]
    pub(crate) fn share_tickets(&mut self, is_shared: bool) {
        self.tickets.is_shared = is_shared;
    }

    pub(crate) fn has_version_9(&self) -> bool {
        self.tickets.is_shared
    }

    /// Its holder must publish with it, if only nothing.
    pub(crate) fn new_name(&mut self) -> TicketName {
        self.tickets.last_number += 1;
        TicketName { origin: self.post.id.wrapping_add(self.here.into()), number: self.tickets.last_number }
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

    /// Whether a publisher whose messages leave this core may go on.
    pub(crate) fn has_room(&self) -> bool {
        let (room, own) = (self.room(), self.staged_output + self.gated.front().map_or(0, |_| self.queued_bytes));
        own <= room.turn && self.post.has_room(self.here, room.wait_at)
    }

    /// Publishes messages in their turn. The result ends when all subscribers of this node are about to get them.
    pub(crate) fn publish_in_turn(
        &mut self,
        ticket: &MessageTicket,
        messages: &TicketMessages<'_>,
    ) -> oneshot::Receiver<()> {
        let (mut letters, (tell, told)) = (Vec::new(), oneshot::channel());
        for &(kind, name, body) in messages {
            self.staged_output += (name.len() + body.len() + PER_MESSAGE) * self.receivers(kind, name);
            Letter::Publish { kind, name, body }.write(&mut letters);
        }
        Letter::Ordered { ticket: &ticket.to_bytes(), letters: &letters }.write(&mut self.staged);
        self.tickets.tasks.insert(ticket.name, tell);
        self.is_due = true;
        told
    }

    /// Keeps a letter of another node if it must not overtake the messages before it.
    pub(super) fn holds_back(&mut self, from: Option<Neighbour>, letter: Letter<'_>) -> bool {
        let Some(paused) = from.and_then(|from| self.tickets.paused.get_mut(&from)) else { return false };
        let is_message = match letter {
            Letter::Publish { kind, .. } => TopicKind::OF_CHANNELS.contains(&kind),
            letter => matches!(letter, Letter::Ordered { .. } | Letter::Await(_)),
        };
        if is_message {
            let mut bytes = Vec::new();
            letter.write(&mut bytes);
            self.queued_bytes += bytes.len();
            paused.push_back(bytes);
        }
        is_message
    }

    /// Handles a letter about tickets.
    pub(super) fn on_ticket(&mut self, now: Millis, from: Option<Neighbour>, letter: Letter<'_>) {
        let is_foreign = from.is_some_and(Neighbour::is_node);
        match (letter, from) {
            (Letter::Ordered { .. }, _) if self.here != 0 => self.broker.send(Neighbour::Core(0), letter),
            (Letter::Ordered { ticket: bytes, letters }, _) => {
                let Some(MessageTicket { name, after }) = MessageTicket::read(bytes) else { return };
                if !is_foreign && self.tickets.is_shared {
                    self.broker.send_ticket(bytes, letters);
                }
                let is_dropped = is_foreign && !letters.is_empty() && !self.admits(TopicKind::Channel);
                let letters = if is_dropped { Vec::new() } else { letters.to_vec() };
                self.queued_bytes += letters.len() + size_of::<HeldMail>();
                let mail = HeldMail::Letters(name, letters, from, !after.is_empty());
                self.tickets.line.add(now, Some(name), after, mail);
            }
            (Letter::Await(name), Some(node)) if is_foreign && !self.tickets.line.has_passed(name) => {
                self.tickets.paused.insert(node, VecDeque::new());
                self.tickets.line.add(now, None, vec![name], HeldMail::Resume(node));
            }
            (Letter::Passed(runs), _) if is_foreign => self.tickets.line.on_passed_runs(now, runs),
            (Letter::Released(name), _) => _ = self.tickets.tasks.remove(&name).map(|task| task.send(())),
            _ => {}
        }
    }

    /// The link to a node has come up or gone down. That node must not wait for names that it has missed.
    pub(super) fn on_link_of_tickets(&mut self, node: Neighbour, is_up: bool) {
        self.tickets.has_doubts |= !is_up;
        if is_up && self.tickets.is_shared {
            self.broker.send(node, Letter::Passed(&self.tickets.line.passed_runs()));
        }
    }

    /// Passes on the messages whose turn has come.
    pub(super) fn let_go(&mut self, now: Millis, sink: &mut impl PushSink) {
        while let Some(mail) = self.tickets.line.ready.pop_front() {
            match mail {
                HeldMail::Letters(name, letters, from, has_waited) => {
                    self.queued_bytes -= letters.len() + size_of::<HeldMail>();
                    let is_own = !from.is_some_and(Neighbour::is_node);
                    self.spread(&letters, is_own && !self.tickets.is_shared, sink);
                    if is_own && has_waited && self.tickets.is_shared {
                        self.broker.tell(Some(Neighbour::Core(0)), Letter::Await(name));
                    }
                    self.tickets.released.extend(is_own.then_some((from, name)));
                }
                HeldMail::Resume(node) => {
                    let mut letters = self.tickets.paused.remove(&node).unwrap_or_default();
                    while let Some(letter) = letters.pop_front() {
                        self.queued_bytes -= letter.len();
                        self.on_letter(now, Some(node), &mut &letter[..], sink);
                        // A later letter must not pass these messages.
                        if let Some(paused) = self.tickets.paused.get_mut(&node) {
                            *paused = std::mem::take(&mut letters);
                        } else {
                            self.let_go(now, sink);
                        }
                    }
                }
            }
        }
    }

    /// Gives the messages of a ticket to the cores of this node, and perhaps to other nodes.
    fn spread(&mut self, mut letters: &[u8], to_nodes: bool, sink: &mut impl PushSink) {
        let mut buffer = Vec::new();
        while let Some(letter @ Letter::Publish { kind, name, body }) = Letter::take(&mut letters) {
            if TopicKind::OF_CHANNELS.contains(&kind) {
                self.broker.pass_on((!to_nodes).then_some(Neighbour::Node(0)), kind, name, letter);
                self.deliver((kind, name, body), &mut buffer, sink);
            }
        }
    }

    /// Ends the waits that are overdue. Returns whether others remain.
    pub(super) fn attend_tickets(&mut self, now: Millis, sink: &mut impl PushSink) -> bool {
        if std::mem::take(&mut self.tickets.has_doubts) {
            self.tickets.line.lose_patience(now);
        }
        let is_flooded = self.tickets.line.is_waiting() && self.is_flooded();
        self.tickets.line.give_up(now, is_flooded);
        self.let_go(now, sink);
        self.encoded = Vec::new();
        self.tickets.line.is_waiting()
    }

    /// Tells the cores of clients. Call it when their messages are posted. Returns whether there were any.
    pub(super) fn report_released(&mut self, now: Millis) -> bool {
        let released = std::mem::take(&mut self.tickets.released);
        for &(core, name) in &released {
            match core {
                Some(core) => self.broker.send(core, Letter::Released(name)),
                None => self.on_ticket(now, None, Letter::Released(name)),
            }
        }
        !released.is_empty()
    }
}

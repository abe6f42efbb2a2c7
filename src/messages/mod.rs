//! Messages: publish and subscribe, keyspace notifications, `MONITOR` and `CLIENT TRACKING`, all on one path.
//!
//! ```text
//!   PUBLISH, events of keys, ─▶ staged ─▶ the core's gate ─▶ broker ─┬─▶ delivery ─▶ connections, streams
//!   lines for monitors                     siblings, nodes ─▶        └─▶ siblings, nodes
//! ```
//!
//! [`CoreMessages`] is the hub of one core. Its calls only leave work for [`CoreMessages::turn`], so a task must wake
//! its core afterwards.
//!
//! Not here: commands, sockets and links. They are above this folder.

pub(crate) mod authors;
mod broker;
pub(crate) mod broker_message;
mod delivery;
mod expected;
mod gaps;
mod listing;
mod members;
mod merging;
pub(crate) mod monitor;
mod nodes;
mod notifications;
mod own_requests;
pub(crate) mod post;
mod recent_changes;
mod relays;
pub(crate) mod room;
pub(crate) mod stream;
mod subscriptions;
mod tally;
#[cfg(test)]
mod tests;
mod tickets;
pub(crate) mod topics;
pub(crate) mod tracking;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures_channel::oneshot;
use gridkv_engine::Millis;
use gridkv_engine::command::glob;
use gridkv_net::budget::{ClientBudget, Reservation};

use broker::Broker;
use broker_message::BrokerMessage;
pub(crate) use delivery::PushSink;
use gaps::FoundGaps;
pub(crate) use members::LinkEnding;
use members::MemberMail;
use merging::EventMerge;
pub(crate) use merging::PartMark;
use notifications::EarlyEvents;
use post::{Parcel, PostOffice};
use room::MessageRoom;
use stream::StreamSender;
use tickets::TicketDesk;
use topics::{Neighbour, Subscriber, TopicKind, Topics};
use tracking::Trackers;

/// What a message takes in a subscriber's output besides its channel and its body.
const PER_MESSAGE: usize = 40;

/// Waits until all cores and nodes in reach know the subscriptions of this core.
pub(crate) enum Confirmation {
    /// A connection, and the slot of its session.
    Slot(u64, u32),
    Task(oneshot::Sender<()>),
}

pub(crate) struct CoreMessages {
    here: u16,
    post: Arc<PostOffice>,
    budget: Arc<ClientBudget>,
    counted: Reservation,
    broker: Broker,
    trackers: Trackers,
    tickets: TicketDesk,
    merge: EventMerge,
    gaps: FoundGaps,
    relays: relays::MessageRelays,
    is_clustered: bool,
    /// Set until a starting node has the settings of its cluster.
    early_events: Option<EarlyEvents>,
    has_said_farewell: bool,
    streams: BTreeMap<u64, StreamSender>,
    last_stream: u64,
    /// Broker messages of this turn, and the output that its publishers cause.
    staged: Vec<u8>,
    staged_output: usize,
    /// The last message that was delivered; kept for its memory until the end of its parcel.
    encoded: Vec<u8>,
    /// Channels and bodies of messages for the subscribers of this core alone.
    for_this_core: Vec<(TopicKind, [Vec<u8>; 2])>,
    /// Broker messages that wait until the log is safe up to a position.
    gated: VecDeque<(u64, Vec<u8>)>,
    /// Broker messages of other nodes that have come in this turn.
    arrived: Vec<(Neighbour, Vec<u8>)>,
    /// Bytes in `gated` and `arrived`, and of the messages that wait for their turn.
    queued_bytes: usize,
    /// Bytes that wait for room on links.
    unsent_bytes: usize,
    /// Those of this turn, and the others by their round.
    unasked: Vec<Confirmation>,
    asked: VecDeque<(u64, Vec<Confirmation>)>,
    /// The next turn has work; or it may have, because something waits for the disk, a link or a round.
    is_due: bool,
    is_waiting: bool,
    /// Changes of keys were dropped, and the clients that track keys do not know yet.
    has_lost_changes: bool,
    /// Messages, events and subscriptions of other nodes that found no room, or were lost between nodes.
    pub(crate) dropped: u64,
    /// Connections that were closed because they did not read their messages, or may have missed one.
    pub(crate) closed: u64,
}

impl CoreMessages {
    pub(crate) fn new(here: u16, post: Arc<PostOffice>, budget: Arc<ClientBudget>, is_clustered: bool) -> CoreMessages {
        CoreMessages {
            here,
            broker: Broker::new(here, post.cores() as u16, is_clustered),
            post,
            budget,
            counted: Reservation::default(),
            trackers: Trackers::default(),
            tickets: TicketDesk::default(),
            merge: EventMerge::default(),
            gaps: FoundGaps::default(),
            relays: relays::MessageRelays::default(),
            is_clustered,
            early_events: is_clustered.then(EarlyEvents::default),
            has_said_farewell: false,
            streams: BTreeMap::new(),
            last_stream: 0,
            staged: Vec::new(),
            staged_output: 0,
            encoded: Vec::new(),
            for_this_core: Vec::new(),
            gated: VecDeque::new(),
            arrived: Vec::new(),
            queued_bytes: 0,
            unsent_bytes: 0,
            unasked: Vec::new(),
            asked: VecDeque::new(),
            is_due: true,
            is_waiting: false,
            has_lost_changes: false,
            dropped: 0,
            closed: 0,
        }
    }

    #[inline]
    pub(crate) fn topics(&self) -> &Topics {
        &self.broker.topics
    }

    #[inline]
    fn room(&self) -> MessageRoom {
        MessageRoom::of(&self.budget, self.post.cores())
    }

    /// How many subscriptions of the cluster a message would reach, as far as this core knows.
    pub(crate) fn receivers(&self, kind: TopicKind, channel: &[u8]) -> usize {
        self.topics().matching(kind, channel).map(|(_, topic)| topic.count(|_| true)).sum()
    }

    /// Whether a message has receivers, or may have unknown ones.
    pub(crate) fn may_be_heard(&self, kind: TopicKind, channel: &[u8]) -> bool {
        self.broker.wants_all && kind.is_published() || self.topics().matching(kind, channel).next().is_some()
    }

    /// Publishes a message, and returns its [`CoreMessages::receivers`]. `None`: try again in a later turn.
    ///
    /// # Errors
    /// The message is too long.
    pub(crate) fn publish(&mut self, kind: TopicKind, channel: &[u8], body: &[u8]) -> Result<Option<usize>, String> {
        let (room, bytes) = (self.room(), channel.len() + body.len());
        self.check_size(bytes)?;
        let receivers = self.receivers(kind, channel);
        if receivers > 0 || self.broker.wants_all {
            let stays = || self.topics().matching(kind, channel).all(|(_, topic)| topic.counts.is_empty());
            let own = self.staged_output + self.gated.front().map_or(0, |_| self.queued_bytes);
            if own > room.turn || !self.post.has_room(self.here, room.wait_at) && (self.broker.wants_all || !stays()) {
                return Ok(None);
            }
            self.staged_output += (bytes + PER_MESSAGE) * receivers.max(1);
            self.stage(kind, channel, body);
        }
        Ok(Some(receivers))
    }

    /// Publishes a rare message to the subscribers of this core alone.
    pub(crate) fn publish_here(&mut self, kind: TopicKind, channel: &[u8], body: &[u8]) {
        self.for_this_core.push((kind, [channel.to_vec(), body.to_vec()]));
        self.is_due = true;
    }

    /// Whether any core of this node has a subscriber of a channel.
    pub(crate) fn has_listeners_here(&self, channel: &[u8], counts_patterns: bool) -> bool {
        let mut topics = self.topics().matching(TopicKind::Channel, channel);
        topics.any(|(pattern, topic)| (counts_patterns || pattern.is_none()) && topic.count(|it| !it.is_node()) > 0)
    }

    /// Whether a message with its channel may have so many bytes.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), String> {
        let most = self.room().message;
        if bytes <= most {
            return Ok(());
        }
        Err(format!(
            "ERR a message with its channel may have {most} bytes; store the value under a key, and publish the key"
        ))
    }

    fn stage(&mut self, kind: TopicKind, name: &[u8], body: &[u8]) {
        BrokerMessage::Publish { kind, name, body }.write(&mut self.staged);
        self.is_due = true;
    }

    /// Publishes a message whose source cannot wait.
    fn offer(&mut self, kind: TopicKind, name: &[u8], body: &[u8]) {
        if !self.may_be_heard(kind, name) {
            return;
        }
        if self.admits(kind) {
            self.stage(kind, name, body);
        } else if self.is_clustered {
            self.gaps.everywhere.note(kind, name, 0);
        }
    }

    fn is_flooded(&self) -> bool {
        let room = self.room();
        self.post.bytes() > room.drop_at || self.staged.len() + self.queued_bytes > room.events + room.message
    }

    /// Whether there is room for such a message. Counts it as dropped otherwise.
    fn admits(&mut self, kind: TopicKind) -> bool {
        let is_flooded = self.is_flooded();
        if is_flooded {
            (self.dropped, self.is_due) = (self.dropped + 1, true);
            self.has_lost_changes |= matches!(kind, TopicKind::Changes | TopicKind::Redirect);
        }
        !is_flooded
    }

    /// The same for a message of another node.
    fn admits_foreign(&mut self, kind: TopicKind, name: &[u8]) -> bool {
        let has_room = self.admits(kind);
        if !has_room {
            self.gaps.here.note(kind, name, 0);
        }
        has_room
    }

    pub(crate) fn confirm(&mut self, confirmation: Confirmation) {
        self.unasked.push(confirmation);
        self.is_due = true;
    }

    /// Has the first core tell all nodes news about libraries of functions now, and `all` at each new link.
    pub(crate) fn announce_functions(&mut self, news: &[u8], all: broker::AllFunctions) {
        self.broker.announce_functions(news, all);
        self.is_due = true;
    }

    /// What other nodes have announced since the last call.
    pub(crate) fn take_heard_functions(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.broker.heard_functions)
    }

    /// Broker messages of a node have come.
    pub(crate) fn on_frame(&mut self, node: u16, broker_messages: &[u8]) {
        self.arrived.push((Neighbour::Node(node), broker_messages.to_vec()));
        (self.queued_bytes, self.is_due) = (self.queued_bytes + broker_messages.len(), true);
    }

    /// Passes frames to `send` until that returns false for their node.
    #[inline]
    pub(crate) fn send_frames(&mut self, mut send: impl FnMut(u16, &[u8]) -> bool) {
        if self.unsent_bytes == 0 {
            return;
        }
        for (to, frames) in self.broker.outgoing() {
            while let Neighbour::Node(node) = to
                && frames.front().is_some_and(|frame| send(node, frame))
            {
                frames.pop_front();
            }
        }
        self.hand_over();
    }

    /// Makes the next turn look at the settings.
    pub(crate) fn on_settings(&mut self) {
        self.is_due = true;
    }

    /// Whether a turn has work for certain.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.is_due || self.has_mail()
    }

    /// Whether it may have.
    #[inline]
    pub(crate) fn needs_turn(&self) -> bool {
        self.is_waiting || self.has_work()
    }

    #[inline]
    pub(crate) fn has_mail(&self) -> bool {
        self.post.has_mail(self.here)
    }

    /// Handles the broker messages that siblings have sent so far.
    pub(crate) fn collect(&mut self, now: Millis, sink: &mut impl PushSink) {
        for parcel in self.post.collect(self.here) {
            self.is_due = true;
            self.on_broker_messages(now, parcel.from.map(Neighbour::Core), &parcel.broker_messages, sink);
        }
    }

    /// Routes and delivers. New messages wait for the log's `position`, of which `safe` is reached. Call it before the
    /// replies of the turn leave. Returns whether there was work.
    pub(crate) fn turn(&mut self, now: Millis, (position, safe): (u64, u64), sink: &mut impl PushSink) -> bool {
        self.collect(now, sink);
        for (from, broker_messages) in std::mem::take(&mut self.arrived) {
            self.queued_bytes -= broker_messages.len();
            self.on_broker_messages(now, Some(from), &broker_messages, sink);
        }
        for (kind, [channel, body]) in std::mem::take(&mut self.for_this_core) {
            self.deliver((kind, &channel, &body), &mut Vec::new(), sink);
        }
        self.attend_trackers(now, sink);
        self.show_subscribers();
        let mut has_worked = false;
        self.stage_relay();
        loop {
            if !self.staged.is_empty() {
                (self.queued_bytes, self.staged_output) = (self.queued_bytes + self.staged.len(), 0);
                self.gated.push_back((position, std::mem::take(&mut self.staged)));
            }
            let passes = self.gated.front().is_some_and(|(position, _)| *position <= safe);
            let Some((_, broker_messages)) = passes.then(|| self.gated.pop_front()).flatten() else { break };
            (self.queued_bytes, has_worked) = (self.queued_bytes - broker_messages.len(), true);
            self.on_broker_messages(now, None, &broker_messages, sink);
        }
        let (has_tickets, has_rounds) =
            (self.attend_tickets(now, sink), self.attend_rounds(now, sink) | self.attend_relays(now));
        let has_doubts = self.is_clustered
            && self.attend_gaps(now, sink)
                | self.broker.attend_members(now, self.room().message)
                | self.broker.has_lost_events;
        self.hand_over();
        if self.report_released(now) {
            self.hand_over();
        }
        self.is_waiting = has_tickets
            || has_rounds
            || has_doubts
            || self.queued_bytes + self.unsent_bytes > 0
            || self.has_lost_changes;
        std::mem::take(&mut self.is_due) || has_worked
    }

    /// Charges the clients' memory for all that this core holds, with so many bytes of events in its store.
    pub(crate) fn count(&mut self, event_bytes: usize) {
        let tables = self.topics().subscription_bytes() + self.topics().key_bytes();
        let kept: usize = self.broker.members.values().filter_map(MemberMail::kept_bytes).sum();
        let early = self.early_events.as_ref().map_or(0, |early| early.bytes);
        let waiting = self.merge.bytes + self.queued_bytes + self.unsent_bytes;
        let bytes = tables + kept + early + self.gaps.expected.bytes + waiting + event_bytes;
        if bytes != self.counted.bytes() {
            self.budget.count(&mut self.counted, bytes);
        }
    }

    fn on_broker_messages(
        &mut self,
        now: Millis,
        from: Option<Neighbour>,
        mut broker_messages: &[u8],
        sink: &mut impl PushSink,
    ) {
        while let Some(broker_message) = BrokerMessage::take(&mut broker_messages) {
            let node = from.filter(|from| from.is_node());
            if node.is_none_or(|it| {
                self.accepts(broker_message, self.broker.knows(it)) && !self.holds_back(now, it, broker_message)
            }) {
                self.on_broker_message(now, from, broker_message, sink);
            }
            self.let_go(now, sink);
        }
        self.encoded = Vec::new();
    }

    fn on_broker_message(
        &mut self,
        now: Millis,
        from: Option<Neighbour>,
        broker_message: BrokerMessage<'_>,
        sink: &mut impl PushSink,
    ) {
        let carrier = from.filter(|from| from.is_node());
        self.broker.on_broker_message(now, from, broker_message);
        match broker_message {
            BrokerMessage::Publish { kind: TopicKind::Changes, body, .. } => self.on_changes(body, sink),
            BrokerMessage::Publish { kind, name, body } => {
                let mut buffer = std::mem::take(&mut self.encoded);
                self.deliver_behind_runs(from, (kind, name, body), &mut buffer, sink);
                self.encoded = buffer;
            }
            BrokerMessage::Part(mark, cores) => self.on_part_mark(from, mark, cores, sink),
            BrokerMessage::Relay(number) => self.on_relay(now, from, number),
            BrokerMessage::Relayed(number) => self.on_relayed(number),
            BrokerMessage::EndStream(id) => self.leave(Subscriber::Stream(id)),
            BrokerMessage::Expect(name, tally) => self.gaps.expected.expect(now, name, tally),
            BrokerMessage::Farewell => {
                if let Some(Neighbour::Node(node)) = from {
                    self.gaps.expected.on_farewell(node);
                }
            }
            BrokerMessage::Gap { tally, .. } => self.on_own_gap(tally, sink),
            BrokerMessage::Carried { from, to, broker_message } if to == self.broker.me => {
                carrier.into_iter().for_each(|carrier| self.on_carried(now, (from, carrier), broker_message, sink));
            }
            broker_message => self.on_ticket(now, from, broker_message),
        }
    }

    /// Checks a broker message of another node. One to which this node has no link repeats its counts when there is
    /// one.
    fn accepts(&mut self, broker_message: BrokerMessage<'_>, is_known: bool) -> bool {
        match broker_message {
            _ if !broker_message.crosses_nodes() => false,
            BrokerMessage::Publish { kind, name, .. } => self.admits_foreign(kind, name),
            BrokerMessage::Carried { .. } => !self.is_flooded(),
            BrokerMessage::Ordered { .. }
            | BrokerMessage::Await(_)
            | BrokerMessage::Passed(_)
            | BrokerMessage::Farewell => true,
            BrokerMessage::Want { kind, name, count: 1.. } if is_known && self.topics().count(kind, name) == 0 => {
                // Its node has checked the same table against its own limit, which may be higher.
                let fits = self.topics().subscription_bytes() + kind.bytes_of(name) <= 2 * self.room().subscriptions;
                self.dropped += u64::from(!fits);
                kind == TopicKind::Changes && name.is_empty()
                    || fits && (kind != TopicKind::Pattern || glob::check(name).is_ok())
            }
            _ => is_known,
        }
    }

    /// Returns whether rounds are open.
    fn attend_rounds(&mut self, now: Millis, sink: &mut impl PushSink) -> bool {
        if !self.unasked.is_empty() {
            self.asked.push_back((self.broker.begin_round(now, None), std::mem::take(&mut self.unasked)));
        }
        let has_rounds = self.broker.end_rounds(now);
        let ended = self.asked.partition_point(|(round, _)| *round <= self.broker.confirmed);
        for confirmation in self.asked.drain(..ended).flat_map(|(_, waiting)| waiting) {
            match confirmation {
                Confirmation::Slot(conn, slot) => sink.confirm(conn, slot),
                Confirmation::Task(task) => _ = task.send(()),
            }
        }
        has_rounds
    }

    /// Posts the parcels for siblings, and counts those for nodes.
    fn hand_over(&mut self) {
        let before = std::mem::take(&mut self.unsent_bytes);
        for (to, parcels) in self.broker.outgoing() {
            let Neighbour::Core(core) = to else {
                self.unsent_bytes += parcels.iter().map(Vec::len).sum::<usize>();
                continue;
            };
            for broker_messages in parcels.drain(..) {
                let mut counted = Reservation::default();
                self.budget.count(&mut counted, broker_messages.len() + size_of::<Parcel>());
                self.post.send(core, Parcel { from: Some(self.here), broker_messages, _counted: counted });
            }
        }
        self.post.recount(before, self.unsent_bytes);
    }
}

#[cfg(debug_assertions)]
impl CoreMessages {
    /// Whether a [`Confirmation`] is yet to come.
    pub(crate) fn owes_confirmations(&self) -> bool {
        !self.unasked.is_empty() || !self.asked.is_empty()
    }
}

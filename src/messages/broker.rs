//! Routes messages between cores and nodes. Pure: it only takes and returns [`BrokerMessage`]s.
//!
//! ```text
//!   core 1 ──┐                      ┌── core 1        The cores of a node are all neighbours, and so are the first
//!     │    core 0 ═══ link ═══ core 0     │           cores of all nodes. A first core passes messages from one of
//!   core 2 ──┘                      └── core 2        these groups to the other, never within one.
//! ```
//!
//! So there is one way between any two cores: a message arrives at most once, and in its publisher's order. Each broker
//! tells its neighbours how many subscribers they reach through it, and sends a message only where there are any.
//!
//! A *round* of `Ask` and `Answer` shows that all cores in reach have the earlier broker messages. When a link comes
//! up, both ends send all their counts, and until then each takes the other for a subscriber of all channels
//! (`members`).
//!
//! Not here: carrying broker messages (`post`, and the links), and giving a message to a subscriber (`delivery`).

use std::cell::LazyCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;
use gridkv_engine::events::KeyspaceEvents;

use super::broker_message::{BrokerMessage, FRAME_HEAD};
use super::members::{LinkEnding, MemberMail};
use super::topics::{Neighbour, Subscriber, Topic, TopicKind, Topics};

/// A parcel takes no further broker message from this size on.
const PARCEL_BYTES: usize = 64 << 10;
/// How long a round waits for a neighbour. The link to a silent node ends sooner.
const ROUND_MS: Millis = 5000;

/// Makes the bytes of all libraries of functions, which only a new link needs.
pub(super) type AllFunctions = Box<dyn FnOnce() -> Vec<u8> + Send>;

#[derive(Debug, Default)]
struct NeighbourState {
    parcels: VecDeque<Vec<u8>>,
    /// The last round that it has answered. A node has none until it has greeted, and no round waits for it.
    answered: Option<u64>,
    /// The round behind this core's last greeting, until it is answered.
    greeting: Option<u64>,
    /// Whether it has said farewell. No round waits for it then.
    has_left: bool,
}

impl NeighbourState {
    fn send(&mut self, to: Neighbour, broker_message: BrokerMessage<'_>) {
        if to.is_node() && !broker_message.crosses_nodes() {
            return;
        }
        if self.parcels.back().is_none_or(|last| last.len() >= PARCEL_BYTES) {
            self.parcels.push_back(if to.is_node() { FRAME_HEAD.to_vec() } else { Vec::new() });
        }
        broker_message.write(self.parcels.back_mut().expect("one was added"));
    }
}

#[derive(Debug)]
struct BrokerRound {
    number: u64,
    ends_at: Millis,
    /// The neighbour for which it is made, and that one's number for it.
    asker: Option<(Neighbour, u64)>,
}

/// The members that were asked in a round whether they have their messages, and when that round is overdue.
#[derive(Debug)]
pub(super) struct AskedMembers {
    round: u64,
    ends_at: Millis,
    members: Vec<Neighbour>,
}

#[derive(Debug, Default)]
pub(super) struct Broker {
    pub(super) topics: Topics,
    neighbours: BTreeMap<Neighbour, NeighbourState>,
    /// On the first core: the number of this node's incarnation, 0 before its admission; and the other members.
    pub(super) me: u16,
    pub(super) members: BTreeMap<Neighbour, MemberMail>,
    last_notice: u64,
    /// Whether some member may have subscribers of whom this node does not know. The first core decides that.
    pub(super) wants_all: bool,
    rounds: Vec<BrokerRound>,
    last_round: u64,
    /// The last round of this core's own that has ended.
    pub(super) confirmed: u64,
    /// The last `CONFIG SET notify-keyspace-events` in the cluster, with its stamp.
    pub(super) notify: Option<(u64, KeyspaceEvents)>,
    /// The libraries of functions of this node, if it ever had any; and those that others have told.
    functions: Option<LazyCell<Vec<u8>, AllFunctions>>,
    pub(super) heard_functions: Vec<Vec<u8>>,
    /// Set when messages of another node may have been missed.
    pub(super) has_gap: bool,
    /// Set when a former primary has failed before its last keyspace events were known to be here.
    pub(super) has_lost_events: bool,
    /// Where the present message goes; kept for its memory.
    targets: Vec<Neighbour>,
}

fn want<'a>(to: Neighbour, kind: TopicKind, name: &'a [u8], topic: Option<&Topic>) -> BrokerMessage<'a> {
    let count = topic.map_or(0, |topic| topic.count(|behind| to.hears(Some(behind))));
    BrokerMessage::Want { kind, name, count: count.try_into().unwrap_or(u32::MAX) }
}

impl Broker {
    pub(super) fn new(here: u16, cores: u16, is_clustered: bool) -> Broker {
        let sibling = |core| (Neighbour::Core(core), NeighbourState { answered: Some(0), ..Default::default() });
        let neighbours = (0..cores).filter(|core| *core != here).map(sibling).collect();
        Broker { neighbours, wants_all: is_clustered, ..Broker::default() }
    }

    pub(super) fn knows(&self, neighbour: Neighbour) -> bool {
        self.neighbours.contains_key(&neighbour)
    }

    pub(super) fn have_siblings_left(&self) -> bool {
        self.neighbours.iter().all(|(to, state)| to.is_node() || state.has_left)
    }

    /// The parcels that wait for each neighbour. The first core comes last, so nothing that it passes on overtakes.
    pub(super) fn outgoing(&mut self) -> impl Iterator<Item = (Neighbour, &mut VecDeque<Vec<u8>>)> {
        self.neighbours.iter_mut().rev().map(|(to, state)| (*to, &mut state.parcels))
    }

    /// Begins or ends a subscription.
    pub(super) fn set(&mut self, subscriber: Subscriber, kind: TopicKind, name: &[u8], is_on: bool) {
        if self.topics.set(subscriber, kind, name, is_on) && kind.crosses_cores() {
            self.tell_count(None, kind, name);
        }
    }

    /// Ends all subscriptions of these kinds.
    pub(super) fn leave(&mut self, subscriber: Subscriber, kinds: &[TopicKind]) {
        for &kind in kinds {
            let names: Vec<_> = self.topics.of(subscriber, kind).cloned().collect();
            names.iter().for_each(|name| self.set(subscriber, kind, name, false));
        }
    }

    /// Handles a broker message of a neighbour, or of this core.
    pub(super) fn on_broker_message(
        &mut self,
        now: Millis,
        from: Option<Neighbour>,
        broker_message: BrokerMessage<'_>,
    ) {
        match (broker_message, from) {
            (BrokerMessage::Publish { kind, name, .. }, _) => self.pass_on(from, kind, name, broker_message),
            (BrokerMessage::Notify { stamp, letters }, _) => {
                let notify = str::from_utf8(letters).ok().and_then(|text| Some((stamp, text.parse().ok()?)));
                if notify > self.notify {
                    self.notify = notify;
                    self.tell(from, broker_message);
                }
            }
            (BrokerMessage::Want { kind, name, count }, Some(behind)) => {
                self.topics.set_count(behind, kind, name, count);
                self.tell_count(from, kind, name);
            }
            (BrokerMessage::Ask(round), Some(asker)) => _ = self.begin_round(now, Some((asker, round))),
            (BrokerMessage::Answer(round), Some(from)) => {
                let Some(state) = self.neighbours.get_mut(&from) else { return };
                state.answered = state.answered.max(Some(round));
                // Only now do all its cores know what this node wants.
                self.has_gap |= state.greeting.take_if(|asked| *asked <= round).is_some();
                self.members.entry(from).and_modify(|member| member.on_answer(round));
            }
            (BrokerMessage::Greet { wants_yours }, Some(node)) => {
                self.neighbours.entry(node).and_modify(|state| state.answered = state.answered.max(Some(0)));
                if wants_yours {
                    self.greet(node, false);
                }
                self.forget_counts(node);
            }
            (BrokerMessage::WantAll(is_on), _) => self.wants_all = is_on,
            (BrokerMessage::Farewell, Some(from)) => {
                self.neighbours.entry(from).and_modify(|state| state.has_left = true);
                self.members.entry(from).and_modify(MemberMail::on_farewell);
            }
            (BrokerMessage::Carried { from, to, .. }, Some(sender))
                if sender == Neighbour::Node(from) && to != self.me =>
            {
                self.send(Neighbour::Node(to), broker_message);
            }
            (BrokerMessage::Functions(bytes), _) => self.heard_functions.push(bytes.to_vec()),
            _ => {}
        }
    }

    pub(super) fn announce_functions(&mut self, news: &[u8], all: AllFunctions) {
        let nodes = self.neighbours.iter_mut().filter(|(to, _)| to.is_node());
        nodes.for_each(|(to, state)| state.send(*to, BrokerMessage::Functions(news)));
        self.functions = Some(LazyCell::new(all));
    }

    pub(super) fn on_members(&mut self, now: Millis, me: u16, others: &BTreeSet<u16>) {
        self.me = me;
        let gone = self.members.extract_if(.., |node, _| !matches!(node, Neighbour::Node(no) if others.contains(no)));
        self.has_lost_events |= gone.filter(|(_, member)| member.may_owe_events()).count() > 0;
        for node in others.iter().copied().map(Neighbour::Node) {
            if let Entry::Vacant(entry) = self.members.entry(node) {
                entry.insert(MemberMail::new(now));
                self.doubt(node);
            }
        }
        self.tell_want_of_all();
    }

    pub(super) fn on_link_up(&mut self, node: Neighbour) {
        self.greet(node, true);
    }

    pub(super) fn on_link_down(&mut self, now: Millis, node: Neighbour, ending: LinkEnding) {
        self.neighbours.remove(&node);
        self.members.entry(node).and_modify(|member| member.on_link_down(now, ending));
        self.tell_want_of_all();
        self.forget_counts(node);
        self.has_gap = true;
    }

    /// Sends a node all messages until it has answered a new round, if it has a link.
    pub(super) fn doubt(&mut self, node: Neighbour) {
        let Some(state) = self.neighbours.get_mut(&node) else { return };
        self.last_round += 1;
        let kept = self.members.get_mut(&node).map(|member| member.on_doubt(self.last_round)).unwrap_or_default();
        let mut kept = &kept[..];
        while let Some(broker_message) = BrokerMessage::take(&mut kept) {
            state.send(node, broker_message);
        }
        state.send(node, BrokerMessage::Ask(self.last_round));
        self.tell_want_of_all();
    }

    /// Call it before the siblings hear that counts are forgotten.
    fn tell_want_of_all(&mut self) {
        let wants_all = self.members.values().any(MemberMail::is_unknown);
        if self.me != 0 && std::mem::replace(&mut self.wants_all, wants_all) != wants_all {
            self.tell_siblings(BrokerMessage::WantAll(wants_all));
        }
    }

    /// Asks members whether messages have arrived, and tells them of lost ones. The broker messages for first links may
    /// take `most_kept` bytes. Returns whether the passing of time may bring more work.
    pub(super) fn attend_members(&mut self, now: Millis, most_kept: usize) -> bool {
        let awaited = self.members.values().filter_map(MemberMail::kept_bytes).count();
        let mut notices = Vec::new();
        for (&node, member) in &mut self.members {
            member.limit_wait(now, most_kept / awaited.max(1));
            self.has_lost_events |= member.take_lost_events();
            if let Some(round) = member.due_question(now, &mut self.last_round) {
                self.neighbours.entry(node).and_modify(|state| state.send(node, BrokerMessage::Ask(round)));
            }
            if let Some(notice) = member.due_notice(now, &mut self.last_notice).map(BrokerMessage::to_bytes) {
                notices.push((node, notice));
            }
        }
        notices.into_iter().for_each(|(node, notice)| self.carry(node, &notice));
        self.tell_want_of_all();
        self.members.values().any(MemberMail::is_waiting)
    }

    /// Sends a broker message to a member over its link, if it has one, and through a third node.
    fn carry(&mut self, node: Neighbour, broker_message: &[u8]) {
        let (Neighbour::Node(no), Some(member)) = (node, self.members.get(&node)) else { return };
        let mut thirds = self.neighbours.iter().filter(|(it, state)| **it != node && it.is_node() && !state.has_left);
        let way = member.failed_ways.checked_rem(thirds.clone().count());
        let third = way.and_then(|way| thirds.nth(way)).map(|(third, _)| *third);
        third.into_iter().chain([node]).for_each(|carrier| self.send_through(carrier, no, broker_message));
    }

    pub(super) fn send_through(&mut self, carrier: Neighbour, to: u16, broker_message: &[u8]) {
        self.send(carrier, BrokerMessage::Carried { from: self.me, to, broker_message });
    }

    /// Returns the number of the round.
    pub(super) fn begin_round(&mut self, now: Millis, asker: Option<(Neighbour, u64)>) -> u64 {
        self.last_round += 1;
        self.tell(asker.map(|(asker, _)| asker), BrokerMessage::Ask(self.last_round));
        self.rounds.push(BrokerRound { number: self.last_round, ends_at: now + ROUND_MS, asker });
        self.last_round
    }

    /// Asks the members that have not confirmed all their messages.
    pub(super) fn ask_about_messages(&mut self, now: Millis) -> AskedMembers {
        let members = Vec::from_iter(self.members.iter().filter(|(_, it)| it.has_unconfirmed()).map(|(node, _)| *node));
        self.last_round += 1;
        members.iter().for_each(|node| self.send(*node, BrokerMessage::Ask(self.last_round)));
        AskedMembers { round: self.last_round, ends_at: now + ROUND_MS, members }
    }

    /// Whether all of them have answered that still can.
    pub(super) fn has_heard(&self, now: Millis, asked: &AskedMembers) -> bool {
        let mut states = asked.members.iter().filter_map(|node| self.neighbours.get(node));
        now >= asked.ends_at || !states.any(|it| !it.has_left && it.answered.is_some_and(|last| last < asked.round))
    }

    /// Ends the rounds that are answered or overdue. Returns whether others remain.
    pub(super) fn end_rounds(&mut self, now: Millis) -> bool {
        self.rounds.retain(|round| {
            let is_asked = |to: &Neighbour| to.hears(round.asker.map(|(asker, _)| asker));
            let mut asked = self.neighbours.iter().filter(|(to, state)| is_asked(to) && !state.has_left);
            let is_open = asked.any(|(_, state)| state.answered.is_some_and(|last| last < round.number))
                || self.members.iter().any(|(to, member)| is_asked(to) && member.is_unaware(now));
            if now < round.ends_at && is_open {
                return true;
            }
            match round.asker {
                Some((to, number)) => {
                    _ = self.neighbours.entry(to).and_modify(|it| it.send(to, BrokerMessage::Answer(number)))
                }
                None => self.confirmed = self.confirmed.max(round.number),
            }
            false
        });
        !self.rounds.is_empty()
    }

    pub(super) fn send(&mut self, to: Neighbour, broker_message: BrokerMessage<'_>) {
        self.neighbours.entry(to).and_modify(|state| state.send(to, broker_message));
    }

    /// Sends a broker message that carries publications, or orders them.
    fn send_message(&mut self, to: Neighbour, broker_message: BrokerMessage<'_>) {
        self.members.entry(to).and_modify(|member| member.on_broker_message(broker_message));
        self.send(to, broker_message);
    }

    /// The other members, and the nodes that have left the map and still answer their last clients.
    fn nodes(&self) -> Vec<Neighbour> {
        let departed = self.neighbours.keys().filter(|to| to.is_node() && !self.members.contains_key(to));
        self.members.keys().chain(departed).copied().collect()
    }

    pub(super) fn send_await(&mut self, name: TicketName) {
        self.nodes().into_iter().for_each(|to| self.send_message(to, BrokerMessage::Await(name)));
    }

    /// Gives all nodes a ticket, each with those of its messages that it may have subscribers for.
    pub(super) fn send_ticket(&mut self, ticket: &[u8], broker_messages: &[u8]) {
        for to in self.nodes() {
            let (member, mut rest, mut wanted) = (self.members.get(&to), broker_messages, Vec::new());
            while let Some(broker_message @ BrokerMessage::Publish { kind, name, .. }) = BrokerMessage::take(&mut rest)
            {
                if member.is_some_and(MemberMail::is_unknown)
                    || self.topics.matching(kind, name).any(|(_, topic)| topic.counts.iter().any(|it| it.0 == to))
                {
                    broker_message.write(&mut wanted);
                }
            }
            // Its later messages must not wait for these.
            if member.is_some_and(|member| member.broken_since().is_some()) {
                self.carry(to, &BrokerMessage::Ordered { ticket, broker_messages: b"" }.to_bytes());
            }
            self.send_message(to, BrokerMessage::Ordered { ticket, broker_messages: &wanted });
        }
    }

    /// Sends a message to those who have subscribers, and hear of what comes `from` there.
    pub(super) fn pass_on(
        &mut self,
        from: Option<Neighbour>,
        kind: TopicKind,
        name: &[u8],
        broker_message: BrokerMessage<'_>,
    ) {
        let counts = self.topics.matching(kind, name).flat_map(|(_, topic)| &topic.counts);
        self.targets.extend(counts.map(|(to, _)| *to).filter(|to| to.hears(from)));
        if self.wants_all && kind.is_published() {
            let unknown = self.members.iter().filter(|(_, member)| member.is_unknown()).map(|(to, _)| *to);
            self.targets.extend(unknown.chain([Neighbour::Core(0)]).filter(|to| to.hears(from)));
        }
        self.targets.sort_unstable();
        self.targets.dedup();
        while let Some(to) = self.targets.pop() {
            self.send_message(to, broker_message);
        }
    }

    pub(super) fn tell_siblings(&mut self, broker_message: BrokerMessage<'_>) {
        self.tell(Some(Neighbour::Node(0)), broker_message);
    }

    /// Sends a broker message to all who hear of what comes `from` there.
    pub(super) fn tell(&mut self, from: Option<Neighbour>, broker_message: BrokerMessage<'_>) {
        self.neighbours
            .iter_mut()
            .filter(|(to, _)| to.hears(from))
            .for_each(|(to, state)| state.send(*to, broker_message));
    }

    fn tell_count(&mut self, from: Option<Neighbour>, kind: TopicKind, name: &[u8]) {
        let topic = self.topics.of_kind(kind).get(name);
        for (&to, state) in self.neighbours.iter_mut().filter(|(to, _)| to.hears(from)) {
            state.send(to, want(to, kind, name, topic));
        }
    }

    fn greet(&mut self, node: Neighbour, wants_yours: bool) {
        let state = self.neighbours.entry(node).or_default();
        state.send(node, BrokerMessage::Greet { wants_yours });
        for kind in TopicKind::ALL.into_iter().filter(|kind| kind.crosses_nodes()) {
            let own = self.topics.of_kind(kind).iter().filter(|(_, topic)| topic.count(|it| !it.is_node()) > 0);
            own.for_each(|(name, topic)| state.send(node, want(node, kind, name, Some(topic))));
        }
        if let Some(all) = &self.functions {
            state.send(node, BrokerMessage::Functions(all));
        }
        if let Some((stamp, events)) = self.notify {
            state.send(node, BrokerMessage::Notify { stamp, letters: events.to_string().as_bytes() });
        }
        state.greeting = Some(self.last_round + 1);
        self.doubt(node);
    }

    fn forget_counts(&mut self, node: Neighbour) {
        for kind in TopicKind::ALL.into_iter().filter(|kind| kind.crosses_nodes()) {
            let wanted =
                self.topics.of_kind(kind).iter().filter(|(_, topic)| topic.counts.iter().any(|it| it.0 == node));
            for name in wanted.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                self.topics.set_count(node, kind, &name, 0);
                self.tell_count(Some(node), kind, &name);
            }
        }
    }
}

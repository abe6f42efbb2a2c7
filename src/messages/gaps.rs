//! Tells subscribers that they may have missed a message: a connection is closed, and a stream gets `Lagged`.
//!
//! | the first core learns of a gap from | it concerns the subscribers of |
//! |---|---|
//! | the notice of a node that could not reach it | the channels in the notice |
//! | a core of any node that could not publish a message | that channel |
//! | a primary's node that has `expected` a ticket in vain | the channels of that ticket |
//! | its own lack of room for another node's message | that channel |
//! | a primary that is replaced before it has published the events of its writes, or has no room for them | keyspace events |
//! | its node's new incarnation, or long isolation: no notice can come | all channels |
//!
//! Not here: which messages another member lacks (`members`), and the caches of clients (`tracking`).

use std::collections::BTreeMap;

use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;

use super::broker_message::BrokerMessage;
use super::expected::ExpectedTickets;
use super::members::MemberMail;
use super::tally::{ChannelTally, TallyEntry};
use super::topics::{Neighbour, Subscriber, TopicKind};
use super::{CoreMessages, PushSink};

/// For how long the links of an isolated node are down before it gives its subscribers up.
const ISOLATED_MS: Millis = 5000;

/// All channels of keyspace events.
const EVENTS: TallyEntry<'_> = TallyEntry { kind: TopicKind::Channel, name: b"__key", is_prefix: true, messages: 0 };

/// The gaps that a core has found and not told yet.
#[derive(Debug, Default)]
pub(super) struct FoundGaps {
    /// Messages that the subscribers of all nodes lack, and those of this node. `dropped` has counted them.
    pub(super) everywhere: ChannelTally,
    pub(super) expected: ExpectedTickets,
    pub(super) here: ChannelTally,
    /// Set while the node is isolated: whether its subscribers have been told.
    isolation: Option<bool>,
    is_silent: bool,
}

impl CoreMessages {
    /// Sets whether subscribers are told.
    pub(crate) fn report_gaps(&mut self, is_on: bool) {
        self.gaps.is_silent = !is_on;
    }

    /// A message cannot be published, although its work may be committed.
    pub(crate) fn lose(&mut self, kind: TopicKind, channel: &[u8]) {
        if self.may_be_heard(kind, channel) {
            self.gaps.everywhere.note(kind, channel, 0);
            (self.dropped, self.is_due) = (self.dropped + 1, true);
        }
    }

    /// This core will never publish the events of some writes that may be committed.
    pub(crate) fn lose_events(&mut self) {
        self.gaps.everywhere.add(EVENTS);
        self.is_due = true;
    }

    /// Tells the first core that another member has lost a primary while keyspace events were on. Call it before that
    /// member leaves.
    pub(crate) fn on_deposed(&mut self, node: u16) {
        self.broker.members.entry(Neighbour::Node(node)).and_modify(MemberMail::on_deposed);
        self.broker.doubt(Neighbour::Node(node));
        self.is_due = true;
    }

    /// Work has run here under this name, and another node may have to publish its messages.
    pub(crate) fn expect_ticket<'a>(
        &mut self,
        now: Millis,
        name: TicketName,
        messages: impl Iterator<Item = (TopicKind, &'a [u8], &'a [u8])>,
    ) {
        let mut tally = ChannelTally::default();
        messages.for_each(|(kind, channel, _)| tally.note(kind, channel, 1));
        let tally = tally.take_bytes().unwrap_or_default();
        match self.here {
            0 => self.gaps.expected.expect(now, name, &tally),
            _ => self.broker.send(Neighbour::Core(0), BrokerMessage::Expect(name, &tally)),
        }
        self.is_due = true;
    }

    /// Sets whether this node must assume that it is cut off.
    pub(crate) fn set_isolated(&mut self, is_isolated: bool) {
        self.gaps.isolation = is_isolated.then_some(self.gaps.isolation == Some(true));
    }

    /// Any subscriber of this node may have missed messages. Their number is unknown, so they count as one.
    pub(super) fn lose_all(&mut self) {
        let all = [TopicKind::Channel, TopicKind::Sharded];
        let all = all.map(|kind| TallyEntry { kind, name: b"", is_prefix: true, messages: 0 });
        self.dropped += u64::from(all.iter().any(|entry| self.is_missed_here(*entry)));
        all.into_iter().for_each(|entry| self.gaps.here.add(entry));
    }

    fn is_missed_here(&self, entry: TallyEntry<'_>) -> bool {
        entry.concerned(self.topics()).iter().any(|topic| topic.count(|behind| !behind.is_node()) > 0)
    }

    /// Tells of the gaps of this turn. Returns whether the passing of time may bring another.
    pub(super) fn attend_gaps(&mut self, now: Millis, sink: &mut impl PushSink) -> bool {
        // One missing member may just be dead.
        let mut missing = self.broker.members.values().filter_map(|member| member.broken_since());
        let is_cut_off = self.gaps.isolation == Some(false) && missing.clone().count() > 1;
        if is_cut_off && missing.all(|since| now.abs_diff(since) >= ISOLATED_MS) {
            self.gaps.isolation = Some(true);
            self.lose_all();
        }
        let broken_since = |node| self.broker.members.get(&Neighbour::Node(node))?.broken_since();
        self.gaps.expected.end_outages(now, |node| broken_since(node).is_none());
        while let Some(tally) = self.gaps.expected.next_lost(now, self.room().message) {
            for entry in TallyEntry::read_all(&tally) {
                self.dropped += if entry.concerned(self.topics()).is_empty() { 0 } else { entry.messages };
                self.gaps.everywhere.add(TallyEntry { messages: 0, ..entry });
            }
        }
        if std::mem::take(&mut self.broker.has_lost_events) {
            self.dropped += u64::from(self.is_missed_here(EVENTS));
            self.gaps.here.add(EVENTS);
        }
        if let Some(tally) = self.gaps.everywhere.take_bytes() {
            match self.here {
                0 => self.on_own_gap(&tally, sink),
                _ => self.broker.send(Neighbour::Core(0), BrokerMessage::Gap { number: 0, tally: &tally }),
            }
        }
        if let Some(tally) = self.gaps.here.take_bytes() {
            self.tell_subscribers(&tally, sink);
        }
        is_cut_off || self.gaps.expected.bytes > 0
    }

    /// Handles a gap of which a core of this node tells. The first core passes it on to all.
    pub(super) fn on_own_gap(&mut self, tally: &[u8], sink: &mut impl PushSink) {
        self.broker.members.values_mut().for_each(|member| member.on_loss(tally));
        self.tell_subscribers(tally, sink);
    }

    /// Handles a broker message that the node `from` has sent to this one, and that the `carrier` has brought.
    pub(super) fn on_carried(
        &mut self,
        now: Millis,
        (from, carrier): (u16, Neighbour),
        mut broker_message: &[u8],
        sink: &mut impl PushSink,
    ) {
        let member = self.broker.members.get_mut(&Neighbour::Node(from));
        match (BrokerMessage::take(&mut broker_message), member) {
            (Some(BrokerMessage::Gap { number, tally }), member) => {
                // A node that has left the map still tells of its last messages.
                if member.is_none_or(|member| member.on_notice(number)) {
                    let missed = TallyEntry::read_all(tally).filter(|entry| self.is_missed_here(*entry));
                    self.dropped += missed.map(|entry| entry.messages.min(u32::MAX.into())).sum::<u64>();
                    self.tell_subscribers(tally, sink);
                }
                self.broker.send_through(carrier, from, &BrokerMessage::GapNoted(number).to_bytes());
            }
            (Some(BrokerMessage::GapNoted(number)), Some(member)) => member.on_noted(number),
            (Some(ticket @ BrokerMessage::Ordered { .. }), _) => {
                self.on_ticket(now, Some(Neighbour::Node(from)), ticket)
            }
            _ => {}
        }
    }

    fn tell_subscribers(&mut self, tally: &[u8], sink: &mut impl PushSink) {
        if self.here == 0 {
            self.broker.tell_siblings(BrokerMessage::Gap { number: 0, tally });
        }
        let mut missed = BTreeMap::<Subscriber, u64>::new();
        for entry in TallyEntry::read_all(tally).filter(|_| !self.gaps.is_silent) {
            for subscriber in entry.concerned(self.topics()).into_iter().flat_map(|topic| &topic.subscribers) {
                let sum = missed.entry(*subscriber).or_default();
                *sum = sum.saturating_add(entry.messages);
            }
        }
        for (subscriber, messages) in missed {
            match subscriber {
                Subscriber::Connection(conn) => sink.disconnect(conn),
                Subscriber::Stream(id) => self.streams[&id].miss(messages.max(1)),
            }
        }
    }
}

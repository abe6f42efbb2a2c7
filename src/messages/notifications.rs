//! Keyspace notifications: makes messages of a store's events, and keeps the choice of events equal on all nodes.
//!
//! Not here: which change has which name, and when it is committed (the engine); the order of a run's (`merging`).

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::events::{KeyEvent, KeyspaceEvents};
use gridkv_engine::store::TakenEvents;

use super::broker_message::BrokerMessage;
use super::topics::{Neighbour, TopicKind};
use super::{CoreMessages, PartMark, PushSink};

/// The events of a node that leads shards before it knows which events its cluster has chosen.
#[derive(Debug, Default)]
pub(super) struct EarlyEvents {
    events: Vec<KeyEvent>,
    pub(super) bytes: usize,
}

impl CoreMessages {
    /// The room for the store's events; `None` if nobody would hear of them.
    pub(crate) fn room_for_events(&self, chosen: KeyspaceEvents) -> Option<usize> {
        // In a cluster, the first subscriber may come between a change and its commit.
        let is_heard = chosen.is_on() && (self.is_clustered || self.has_channels())
            || self.early_events.is_some()
            || !self.topics().of_kind(TopicKind::Changes).is_empty();
        is_heard.then(|| self.room().events)
    }

    pub(crate) fn on_events(&mut self, taken: TakenEvents, chosen: KeyspaceEvents) {
        self.dropped += taken.dropped;
        if taken.dropped > 0 && chosen.is_on() && self.is_clustered {
            self.lose_events();
        }
        if self.early_events.is_none() {
            self.notify(&taken.events, chosen);
        }
        if taken.is_cleared || taken.dropped > 0 {
            self.outdate_all()
        } else {
            self.outdate(&taken.events)
        }
        if let Some(early) = &mut self.early_events {
            early.bytes += taken.events.iter().map(|event| size_of::<KeyEvent>() + event.key.len()).sum::<usize>();
            early.events.extend(taken.events);
            if early.bytes > self.room().events / 2 {
                self.end_start(chosen);
            }
        }
    }

    /// The node has the settings of its cluster.
    pub(crate) fn end_start(&mut self, chosen: KeyspaceEvents) {
        let early = self.early_events.take().unwrap_or_default();
        self.notify(&early.events, chosen);
        self.is_due = true;
    }

    fn notify(&mut self, events: &[KeyEvent], chosen: KeyspaceEvents) {
        if !self.has_channels() && !self.broker.wants_all {
            return;
        }
        for event in events {
            let (database, key) = Database::of(&event.key);
            for name in event.names(chosen).map(str::as_bytes) {
                for (letter, space, subject, body) in [('K', "keyspace", key, name), ('E', "keyevent", name, key)] {
                    if chosen.has(letter) {
                        let mut channel = format!("__{space}@{}__:", database.index()).into_bytes();
                        channel.extend_from_slice(subject);
                        self.offer(TopicKind::Channel, &channel, body);
                    }
                }
            }
        }
    }

    /// Lets the other cores know whether this one may have a subscriber of events.
    pub(super) fn show_subscribers(&self) {
        let has_any = |kind| self.topics().subscribers(kind).next().is_some();
        self.post.show_subscribers(self.here, has_any(TopicKind::Channel) || has_any(TopicKind::Pattern));
    }

    /// Whether the events of a run over several cores are to be merged.
    #[inline]
    pub(crate) fn merges_events(&self, chosen: KeyspaceEvents) -> bool {
        self.has_channels() && chosen.is_on() && !self.is_flooded()
    }

    /// The cores that merge them, for [`CoreMessages::mark_part`].
    pub(crate) fn merging_cores(&self) -> Vec<u8> {
        self.post.cores_with_subscribers().flat_map(u16::to_le_bytes).collect()
    }

    /// Tells those cores what the next events belong to.
    pub(crate) fn mark_part(&mut self, mark: PartMark, cores: &[u8]) {
        BrokerMessage::Part(mark, cores).write(&mut self.staged);
        self.is_due = true;
    }

    pub(super) fn on_part_mark(
        &mut self,
        from: Option<Neighbour>,
        mark: PartMark,
        cores: &[u8],
        sink: &mut impl PushSink,
    ) {
        for core in cores.as_chunks().0.iter().map(|core| u16::from_le_bytes(*core)) {
            if core == self.here {
                self.merge.on_mark(from, mark);
            } else {
                self.broker.send(Neighbour::Core(core), BrokerMessage::Part(mark, &core.to_le_bytes()));
            }
        }
        self.deliver_merged(sink);
    }

    /// Gives a message to the subscribers of this core, as soon as they have the events of earlier runs.
    pub(super) fn deliver_behind_runs(
        &mut self,
        from: Option<Neighbour>,
        message @ (kind, name, body): (TopicKind, &[u8], &[u8]),
        buffer: &mut Vec<u8>,
        sink: &mut impl PushSink,
    ) {
        if !self.merge.is_waiting() || !kind.is_published() {
            self.deliver(message, buffer, sink);
        } else if self.topics().matching(kind, name).any(|(_, topic)| !topic.subscribers.is_empty()) {
            // The first core also passes on the messages of transactions, which may follow any that have come earlier.
            // So its messages keep their places, like those of another node. Only its events are surely its own.
            let is_of_first = from.unwrap_or(Neighbour::Core(self.here)) == Neighbour::Core(0);
            let from = if is_of_first && !name.starts_with(b"__key") { Some(Neighbour::Node(0)) } else { from };
            self.merge.on_message(from, BrokerMessage::Publish { kind, name, body }.to_bytes());
            self.deliver_merged(sink);
        }
    }

    fn deliver_merged(&mut self, sink: &mut impl PushSink) {
        let mut buffer = Vec::new();
        for broker_message in self.merge.take_ready(self.room().events) {
            if let Some(BrokerMessage::Publish { kind, name, body }) = BrokerMessage::take(&mut &broker_message[..]) {
                self.deliver((kind, name, body), &mut buffer, sink);
            }
        }
    }

    /// Sets the choice of events for the whole cluster.
    pub(crate) fn choose_events(&mut self, now: Millis, chosen: KeyspaceEvents) {
        let stamp = self.broker.notify.map_or(now, |(last, _)| now.max(last.saturating_add(1)));
        self.broker.on_broker_message(
            now,
            None,
            BrokerMessage::Notify { stamp, letters: chosen.to_string().as_bytes() },
        );
        self.is_due = true;
    }

    /// The last such choice of any node.
    pub(crate) fn chosen_events(&self) -> Option<KeyspaceEvents> {
        self.broker.notify.map(|(_, chosen)| chosen)
    }
}

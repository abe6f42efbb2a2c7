//! Keyspace notifications: makes messages of a store's events, and keeps the choice of events equal on all nodes.
//!
//! Not here: which change has which name, and when it is committed (the engine).

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::events::{KeyEvent, KeyspaceEvents};
use gridkv_engine::store::TakenEvents;

use super::CoreMessages;
use super::letter::Letter;
use super::topics::TopicKind;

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

    /// Sets the choice of events for the whole cluster.
    pub(crate) fn choose_events(&mut self, now: Millis, chosen: KeyspaceEvents) {
        let stamp = self.broker.notify.map_or(now, |(last, _)| now.max(last.saturating_add(1)));
        self.broker.on_letter(now, None, Letter::Notify { stamp, letters: chosen.to_string().as_bytes() });
        self.is_due = true;
    }

    /// The last such choice of any node.
    pub(crate) fn chosen_events(&self) -> Option<KeyspaceEvents> {
        self.broker.notify.map(|(_, chosen)| chosen)
    }
}

//! Keyspace notifications: makes messages of a store's events, and keeps the choice of events equal on all nodes.
//!
//! Not here: which change has which name, and when it is committed (the engine).

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::events::KeyspaceEvents;
use gridkv_engine::store::TakenEvents;

use super::CoreMessages;
use super::letter::Letter;
use super::topics::TopicKind;

impl CoreMessages {
    /// The room for the store's events; `None` if nobody would hear of them.
    pub(crate) fn room_for_events(&self, chosen: KeyspaceEvents) -> Option<usize> {
        let has = |kind| !self.topics().of_kind(kind).is_empty();
        let is_heard =
            has(TopicKind::Changes) || (has(TopicKind::Channel) || has(TopicKind::Pattern)) && chosen.is_on();
        is_heard.then(|| self.room().events)
    }

    pub(crate) fn on_events(&mut self, taken: &TakenEvents, chosen: KeyspaceEvents) {
        self.dropped += taken.dropped;
        for event in &taken.events {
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
        if taken.is_cleared || taken.dropped > 0 { self.outdate_all() } else { self.outdate(&taken.events) }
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

//! What the own requests of a client mean for its cache.
//!
//! The news of a change may come after the reply to its write, when the client has read its cache again. So its core
//! invalidates the keys of a write by itself, right behind the reply.
//!
//! Not here: the changes of other clients (`tracking`), also during a script (`recent_changes`).

use super::CoreMessages;
use super::authors::{KeyAuthor, TrackedWork, UsedKeys};
use super::delivery::array;
use super::topics::{Subscriber, TopicKind};
use super::tracking::TrackingMode;

impl CoreMessages {
    /// A connection of this node as an author, if it is in a cluster and any of its clients keeps a cache.
    pub(crate) fn author_of(&self, core: u16, conn: u64) -> Option<KeyAuthor> {
        let trackers = self.topics().of_kind(TopicKind::Changes).values().next()?.count(|behind| !behind.is_node());
        (trackers > 0 && self.is_clustered).then(|| KeyAuthor::of(self.post.id, core, conn))
    }

    /// A client of this core sends coordinated work, and nothing else until that has ended.
    pub(crate) fn begin_work(&mut self, conn: u64) -> Option<TrackedWork> {
        let tracker = self.trackers.by_connection.get_mut(&conn)?;
        tracker.reads_since = tracker.notes_reads().then(|| self.trackers.recent.mark());
        Some(TrackedWork { author: tracker.is_noloop.then(|| KeyAuthor::of(self.post.id, self.here, conn)) })
    }

    /// Tracks what a request of a client has read. Returns the invalidations that must follow its reply.
    /// `is_shared`: other nodes may have run it.
    pub(crate) fn end_request(&mut self, conn: u64, mut used: UsedKeys, is_shared: bool) -> Vec<Vec<u8>> {
        let (reader, Some(tracker)) = (Subscriber::Connection(conn), self.tracker(conn)) else { return Vec::new() };
        let is_broadcast = tracker.mode == TrackingMode::Broadcast;
        // On one node such a client has the news in time. Two connections have no order.
        if is_broadcast && (!is_shared || tracker.redirect != 0) {
            return Vec::new();
        }
        used.written.retain(|_| !tracker.is_noloop && tracker.redirect == 0);
        let mut outdated = Vec::new();
        if used.is_partial {
            self.broker.leave(reader, &[TopicKind::Key]);
            self.trackers.by_connection.entry(conn).and_modify(|tracker| tracker.is_empty = true);
            outdated.push(Vec::new());
        } else {
            for (mark, key) in used.read.into_iter().filter_map(|key| Some((tracker.reads_since?, key))) {
                self.note_read(conn, &key);
                used.written.extend(self.trackers.recent.concerns(reader, &key, mark).then_some(key));
            }
            for key in used.written {
                let has_prefix = self.topics().of(reader, TopicKind::Prefix).any(|prefix| key.starts_with(prefix));
                if has_prefix || self.broker.topics.set(reader, TopicKind::Key, &key, false) {
                    outdated.push(array(&[&key], &mut Vec::new()).to_vec());
                }
            }
        }
        outdated.retain(|keys| tracker.redirect == 0 || !self.redirect(conn, keys));
        outdated
    }
}

//! What the own requests of a client mean for its cache.
//!
//! The news of a change may come after the reply to its write, when the client has read its cache again. So its core
//! invalidates the keys of a write by itself, right behind the reply.
//!
//! The keys that a script has read are known only with its reply, and one of them may have changed by then. So the core
//! remembers when it has last heard of each, by a hash. Two keys with one hash cost an invalidation too many.
//!
//! Not here: the changes of other clients (`tracking`).

use xxhash_rust::xxh3::xxh3_64;

use super::CoreMessages;
use super::authors::{KeyAuthor, TrackedWork, UsedKeys};
use super::delivery::array;
use super::topics::{Subscriber, TopicKind};
use super::tracking::TrackingMode;

const HASHES: usize = 4096;

/// The last change of the keys with one hash.
#[derive(Clone, Copy, Debug, Default)]
struct HeardChange {
    number: u64,
    /// Its author, if that needs no invalidation; and then the last change that it does need.
    spared: Option<Subscriber>,
    foreign: u64,
}

/// Numbers the changes that a core hears of.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// Empty until a client with a cache sends coordinated work.
    by_hash: Vec<HeardChange>,
    last: u64,
    last_of_all: u64,
}

impl RecentChanges {
    fn mark(&mut self) -> u64 {
        self.by_hash.resize(HASHES, HeardChange::default());
        self.last
    }

    pub(super) fn note(&mut self, key: &[u8], spared: Option<Subscriber>) {
        if !self.by_hash.is_empty() {
            self.last += 1;
            let known = &mut self.by_hash[xxh3_64(key) as usize % HASHES];
            let foreign = if known.spared == spared { known.foreign } else { known.number };
            *known = HeardChange { number: self.last, spared, foreign };
        }
    }

    pub(super) fn note_all(&mut self) {
        self.last += 1;
        self.last_of_all = self.last;
    }

    fn concerns(&self, reader: Subscriber, key: &[u8], mark: u64) -> bool {
        let known = self.by_hash[xxh3_64(key) as usize % HASHES];
        self.last_of_all.max(if known.spared == Some(reader) { known.foreign } else { known.number }) > mark
    }
}

impl CoreMessages {
    /// A connection of this node as an author, if any client of the node keeps a cache and all nodes know authors.
    pub(crate) fn author_of(&self, core: u16, conn: u64) -> Option<KeyAuthor> {
        let trackers = self.topics().of_kind(TopicKind::Changes).values().next()?.count(|behind| !behind.is_node());
        (trackers > 0 && self.has_version_9()).then(|| KeyAuthor::of(self.post.id, core, conn))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_a_script_concerns_all_but_its_spared_author() {
        let (mut recent, [own, other]) = (RecentChanges::default(), [1, 2].map(Subscriber::Connection));
        recent.mark();
        recent.note(b"early", None);
        let mark = recent.mark();
        for (key, spared) in [("own", Some(own)), ("both", None), ("both", Some(own)), ("both", Some(own))] {
            recent.note(key.as_bytes(), spared);
        }
        let seen =
            |recent: &RecentChanges, by| ["early", "own", "both"].map(|key| recent.concerns(by, key.as_bytes(), mark));
        assert_eq!([seen(&recent, own), seen(&recent, other)], [[false, false, true], [false, true, true]]);
        recent.note_all();
        assert_eq!(seen(&recent, own), [true; 3]);
    }
}

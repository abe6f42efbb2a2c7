//! `CLIENT TRACKING`: tells a client when a key changes that it may have cached.
//!
//! The client's own core notes the key before the read leaves, and hears of all keys that change in the cluster. So the
//! owner of a key keeps nothing about readers, and a failover hands nothing over. Whenever changes may have been
//! missed, all keys are invalidated. An invalidation too many is harmless. As in Redis, keys have no database here.
//!
//! ```text
//!   the body of `Changes`:   node: 8 │ for each key: writer's core: 2 │ its connection: 8 │ length: 4, key
//!                            or nothing, for all keys
//! ```
//!
//! Not here: a client's own writes and scripts (`own_requests`).

use std::collections::BTreeMap;
use std::ops::Bound;

use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_field, take_u16, take_u64};
use gridkv_engine::database::Database;
use gridkv_engine::events::KeyEvent;
use gridkv_engine::reply::Reply;
use gridkv_net::session::Push;

use super::authors::{ANY_CORE, KeyAuthor};
use super::broker_message::BrokerMessage;
use super::delivery::array;
use super::recent_changes::RecentChanges;
use super::topics::{Neighbour, Subscriber, TopicKind};
use super::{CoreMessages, PushSink};

/// Most keys in one broker message, and most prefixes of one client.
const KEYS_AT_ONCE: usize = 256;
const MOST_PREFIXES: usize = 1000;
const NO_WRITER: (u16, u64) = (u16::MAX, 0);

/// Which keys a client tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    #[default]
    Reads,
    OptIn,
    OptOut,
    Broadcast,
}

/// A client that tracks keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tracker {
    pub(crate) mode: TrackingMode,
    /// The id of the client that gets its invalidations; 0 for itself.
    pub(crate) redirect: u64,
    pub(crate) is_noloop: bool,
    pub(crate) is_broken: bool,
    /// `CLIENT CACHING` has made an exception for the next command.
    pub(crate) has_exception: bool,
    /// It was told that all keys are outdated, and has read nothing since.
    pub(crate) is_empty: bool,
    /// If the reads of its last coordinated work are tracked: when that began, among the [`RecentChanges`].
    pub(crate) reads_since: Option<u64>,
}

impl Tracker {
    /// Whether the keys that its next command reads are tracked.
    pub(super) fn notes_reads(self) -> bool {
        self.mode != TrackingMode::Broadcast && self.has_exception == (self.mode == TrackingMode::OptIn)
    }
}

#[derive(Debug, Default)]
pub(super) struct Trackers {
    pub(super) by_connection: BTreeMap<u64, Tracker>,
    pub(super) recent: RecentChanges,
    /// 0 = no limit.
    most_keys: usize,
    /// The last key that was dropped for lack of room. The next one follows it, so each has its turn.
    hand: Vec<u8>,
}

/// The commands.
impl CoreMessages {
    pub(crate) fn tracker(&self, conn: u64) -> Option<Tracker> {
        self.trackers.by_connection.get(&conn).copied()
    }

    /// `CLIENT TRACKING ON`.
    ///
    /// # Errors
    /// The text of the reply. Nothing was changed.
    pub(crate) fn start_tracking(&mut self, conn: u64, tracker: Tracker, prefixes: &[&[u8]]) -> Result<(), String> {
        let subscriber = Subscriber::Connection(conn);
        let modes = [self.tracker(conn).unwrap_or(tracker).mode, tracker.mode];
        if modes[0] != modes[1] && (modes.contains(&TrackingMode::Broadcast) || !modes.contains(&TrackingMode::Reads)) {
            return Err("ERR this client tracks keys in another mode: send CLIENT TRACKING OFF first".to_owned());
        }
        let known: Vec<&[u8]> = self.topics().of(subscriber, TopicKind::Prefix).map(|prefix| &**prefix).collect();
        if known.len() + prefixes.len() > MOST_PREFIXES {
            return Err(format!("ERR a client may track {MOST_PREFIXES} prefixes: use shorter ones"));
        }
        self.check(TopicKind::Prefix, prefixes)?;
        for (at, prefix) in prefixes.iter().enumerate() {
            let mut others = known.iter().chain(&prefixes[at + 1..]).filter(|other| *other != prefix);
            if let Some(other) = others.find(|other| other.starts_with(prefix) || prefix.starts_with(other)) {
                let [prefix, other] = [prefix, other].map(|text| text[..text.len().min(128)].escape_ascii());
                return Err(format!("ERR Prefix '{prefix}' overlaps with '{other}': keep only the shorter one"));
            }
        }
        prefixes.iter().for_each(|prefix| self.join(subscriber, TopicKind::Prefix, prefix));
        self.join(subscriber, TopicKind::Changes, b"");
        self.trackers.by_connection.insert(conn, tracker);
        Ok(())
    }

    /// `CLIENT TRACKING OFF`.
    pub(crate) fn stop_tracking(&mut self, conn: u64) {
        self.broker.leave(Subscriber::Connection(conn), &[TopicKind::Changes, TopicKind::Key, TopicKind::Prefix]);
        self.is_due |= self.trackers.by_connection.remove(&conn).is_some();
    }

    /// `CLIENT CACHING`.
    ///
    /// # Errors
    /// The text of the reply.
    pub(crate) fn make_exception(&mut self, conn: u64, word: &[u8]) -> Result<(), &'static str> {
        let (mode, error) = match word {
            _ if word.eq_ignore_ascii_case(b"yes") => {
                (TrackingMode::OptIn, "ERR CLIENT CACHING YES needs CLIENT TRACKING ON OPTIN")
            }
            _ if word.eq_ignore_ascii_case(b"no") => {
                (TrackingMode::OptOut, "ERR CLIENT CACHING NO needs CLIENT TRACKING ON OPTOUT")
            }
            _ => return Err("ERR syntax error"),
        };
        self.trackers.by_connection.get_mut(&conn).filter(|it| it.mode == mode).ok_or(error)?.has_exception = true;
        Ok(())
    }

    pub(crate) fn set_exception(&mut self, conn: u64, holds: bool) {
        self.trackers.by_connection.entry(conn).and_modify(|tracker| tracker.has_exception = holds);
    }

    /// `CLIENT GETREDIR`.
    pub(crate) fn redirect_of(&self, conn: u64) -> i64 {
        self.tracker(conn).map_or(-1, |tracker| tracker.redirect as i64)
    }

    /// `CLIENT TRACKINGINFO`.
    pub(crate) fn describe_tracking(&self, conn: u64, out: &mut impl Reply) {
        let Tracker { mode, is_noloop, is_broken, has_exception, .. } = self.tracker(conn).unwrap_or_default();
        let flags = [
            (true, if self.tracker(conn).is_some() { "on" } else { "off" }),
            (mode == TrackingMode::Broadcast, "bcast"),
            (mode == TrackingMode::OptIn, "optin"),
            (mode == TrackingMode::OptOut, "optout"),
            (has_exception, if mode == TrackingMode::OptIn { "caching-yes" } else { "caching-no" }),
            (is_noloop, "noloop"),
            (is_broken, "broken_redirect"),
        ];
        let flags = flags.iter().filter(|(holds, _)| *holds);
        out.map(3);
        out.bulk(b"flags");
        out.set(flags.clone().count());
        flags.for_each(|(_, flag)| out.bulk(flag.as_bytes()));
        out.bulk(b"redirect");
        out.integer(self.redirect_of(conn));
        out.bulk(b"prefixes");
        let prefixes = self.topics().of(Subscriber::Connection(conn), TopicKind::Prefix);
        out.array(prefixes.len());
        prefixes.for_each(|prefix| out.bulk(prefix));
    }

    /// The clients of this core that track, their keys, the pairs of both, and their prefixes.
    pub(crate) fn tracking_counts(&self) -> [usize; 4] {
        let topics = self.topics();
        let pairs = topics.subscribers(TopicKind::Key).map(|reader| topics.of(reader, TopicKind::Key).len()).sum();
        [
            self.trackers.by_connection.len(),
            topics.names(TopicKind::Key).len(),
            pairs,
            topics.names(TopicKind::Prefix).len(),
        ]
    }
}

/// Reads and changes.
impl CoreMessages {
    pub(crate) fn limit_tracked_keys(&mut self, most: usize) {
        self.trackers.most_keys = most;
    }

    /// Notes an inner key that a client is about to read.
    pub(crate) fn track(&mut self, conn: u64, key: &[u8]) {
        let Some(tracker) = self.trackers.by_connection.get_mut(&conn) else { return };
        tracker.is_empty = false;
        if tracker.notes_reads() {
            self.note_read(conn, Database::of(key).1);
        }
    }

    pub(super) fn note_read(&mut self, conn: u64, key: &[u8]) {
        self.trackers.by_connection.entry(conn).and_modify(|tracker| tracker.is_empty = false);
        if self.topics().key_bytes() < 2 * self.room().keys {
            self.join(Subscriber::Connection(conn), TopicKind::Key, key);
        } else {
            // One turn has read more than the table holds.
            (self.broker.has_gap, self.is_due) = (true, true);
        }
    }

    /// Tells the cores with tracking clients which keys have changed.
    pub(super) fn outdate(&mut self, events: &[KeyEvent]) {
        if self.topics().count(TopicKind::Changes, b"") == 0 {
            return;
        }
        for events in events.chunks(KEYS_AT_ONCE) {
            let mut body = self.post.id.to_le_bytes().to_vec();
            for event in events {
                let (core, conn) = event.writer.unwrap_or(NO_WRITER);
                body.extend(core.to_le_bytes().into_iter().chain(conn.to_le_bytes()));
                push_field(&mut body, Database::of(&event.key).1);
            }
            self.offer(TopicKind::Changes, b"", &body);
        }
    }

    /// Tells them that any key may have changed.
    pub(crate) fn outdate_all(&mut self) {
        self.offer(TopicKind::Changes, b"", b"");
    }

    pub(super) fn on_changes(&mut self, mut body: &[u8], sink: &mut impl PushSink) {
        let Some(node) = take_u64(&mut body) else { return self.invalidate_all(sink) };
        let mut changes = Vec::new();
        while let (Some(core), Some(conn), Some(key)) =
            (take_u16(&mut body), take_u64(&mut body), take_field(&mut body))
        {
            let own = match (core, conn) {
                (ANY_CORE, author) => Some(KeyAuthor::of(self.post.id, self.here, author).0),
                (core, conn) => (node == self.post.id && core == self.here).then_some(conn),
            };
            let noloop = own.filter(|conn| self.tracker(*conn).is_some_and(|it| it.is_noloop));
            let spared = noloop.map(Subscriber::Connection);
            self.trackers.recent.note(key, spared);
            self.invalidate_key(key, spared, sink);
            changes.push((key, spared));
        }
        changes.sort_unstable();
        let mut broadcasts = Vec::new();
        for (prefix, topic) in self.topics().of_kind(TopicKind::Prefix) {
            let from_prefix = &changes[changes.partition_point(|(key, _)| *key < &**prefix)..];
            let matching = &from_prefix[..from_prefix.partition_point(|(key, _)| key.starts_with(prefix))];
            if !matching.is_empty() {
                broadcasts.extend(topic.subscribers.iter().map(|subscriber| (*subscriber, matching)));
            }
        }
        for (subscriber, matching) in broadcasts {
            let mut keys: Vec<_> = matching.iter().filter(|it| it.1 != Some(subscriber)).map(|it| it.0).collect();
            keys.dedup();
            if !keys.is_empty() {
                self.invalidate(subscriber, array(&keys, &mut Vec::new()), sink);
            }
        }
    }

    /// Invalidates what was lost, and what does not fit into the table.
    pub(super) fn attend_trackers(&mut self, now: Millis, sink: &mut impl PushSink) {
        if std::mem::take(&mut self.broker.has_gap) {
            // As a broker message of another node it reaches only the siblings.
            let all = BrokerMessage::Publish { kind: TopicKind::Changes, name: b"", body: b"" };
            self.broker.on_broker_message(now, Some(Neighbour::Node(0)), all);
            self.invalidate_all(sink);
            // Redirected invalidations may be among what was lost.
            for name in &Vec::from_iter(self.topics().names(TopicKind::Redirect).map(<[u8]>::to_vec)) {
                let kind = TopicKind::Redirect;
                self.broker.on_broker_message(
                    now,
                    Some(Neighbour::Node(0)),
                    BrokerMessage::Publish { kind, name, body: b"" },
                );
                self.deliver((kind, name, b""), &mut Vec::new(), sink);
            }
        }
        if self.has_lost_changes && self.post.has_room(self.here, self.room().drop_at) && !self.is_flooded() {
            self.has_lost_changes = false;
            self.trackers.by_connection.values_mut().for_each(|tracker| tracker.is_empty = false);
            self.outdate_all();
        }
        loop {
            let keys = self.topics().of_kind(TopicKind::Key);
            if !(1..keys.len()).contains(&self.trackers.most_keys) && self.topics().key_bytes() <= self.room().keys {
                return;
            }
            let behind = keys.range::<[u8], _>((Bound::Excluded(&self.trackers.hand[..]), Bound::Unbounded));
            let Some(key) = behind.chain(keys).next().map(|(key, _)| key.to_vec()) else { return };
            self.invalidate_key(&key, None, sink);
            self.trackers.hand = key;
        }
    }

    fn invalidate_key(&mut self, key: &[u8], spared: Option<Subscriber>, sink: &mut impl PushSink) {
        let Some(topic) = self.topics().of_kind(TopicKind::Key).get(key) else { return };
        let mut buffer = Vec::new();
        let keys = array(&[key], &mut buffer);
        // A writer that is not told keeps the key: it may have read it again already.
        for reader in topic.subscribers.clone().into_iter().rev().filter(|reader| Some(*reader) != spared) {
            self.broker.set(reader, TopicKind::Key, key, false);
            self.invalidate(reader, keys, sink);
        }
    }

    fn invalidate_all(&mut self, sink: &mut impl PushSink) {
        self.trackers.recent.note_all();
        let mut told = Vec::new();
        for (conn, tracker) in &mut self.trackers.by_connection {
            // A client in broadcast mode may read on other connections.
            if !std::mem::replace(&mut tracker.is_empty, true) || tracker.mode == TrackingMode::Broadcast {
                told.push(Subscriber::Connection(*conn));
            }
        }
        for subscriber in told {
            self.broker.leave(subscriber, &[TopicKind::Key]);
            self.invalidate(subscriber, b"", sink);
        }
    }

    fn invalidate(&mut self, subscriber: Subscriber, keys: &[u8], sink: &mut impl PushSink) {
        let Subscriber::Connection(conn) = subscriber else { return };
        match self.tracker(conn).map(|tracker| tracker.redirect) {
            Some(0) => sink.push(conn, Push::Invalidation(keys)),
            Some(target) if !self.redirect(conn, keys) => sink.push(conn, Push::BrokenRedirect(target)),
            _ => {}
        }
    }

    /// Sends an invalidation to the client that gets those of a connection. Returns whether that is in reach.
    pub(super) fn redirect(&mut self, conn: u64, keys: &[u8]) -> bool {
        let Some(tracker) = self.trackers.by_connection.get_mut(&conn) else { return false };
        let target = tracker.redirect.to_le_bytes();
        let is_in_reach = self.broker.topics.count(TopicKind::Redirect, &target) > 0;
        // When its node is back, it must be told again.
        (tracker.is_broken, tracker.is_empty) = (!is_in_reach, tracker.is_empty && is_in_reach);
        self.offer(TopicKind::Redirect, &target, keys);
        is_in_reach
    }
}

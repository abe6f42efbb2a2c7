//! Begins and ends subscriptions: `SUBSCRIBE` and its relatives, and whether there is room for more.

use std::collections::BTreeSet;

use gridkv_engine::command::glob;
use gridkv_engine::reply::Reply;
use gridkv_net::resp::Writer;
use gridkv_net::session::Listening;

use super::CoreMessages;
use super::topics::{PER_SUBSCRIPTION, Subscriber, TopicKind};

/// Longest name of a topic: the channel of the longest key fits.
const LONGEST_NAME: usize = 128 << 10;

impl CoreMessages {
    /// Checks new subscriptions.
    pub(super) fn check(&self, kind: TopicKind, names: &[impl AsRef<[u8]>]) -> Result<(), String> {
        let mut bytes = self.topics().subscription_bytes();
        if kind >= TopicKind::SentinelChannel {
            // Clients that may need no login get a quarter of the room.
            bytes = bytes.max(self.topics().sentinel_bytes() + self.room().subscriptions / 4 * 3);
        }
        for name in names.iter().map(AsRef::as_ref) {
            if kind.is_pattern() {
                glob::check(name)?;
            } else if name.len() > LONGEST_NAME {
                return Err(format!("ERR the name is too long: it may have {LONGEST_NAME} bytes"));
            }
            bytes += PER_SUBSCRIPTION + if self.topics().count(kind, name) == 0 { kind.bytes_of(name) } else { 0 };
        }
        if bytes > self.room().subscriptions {
            let text = "OOM subscriptions may take a quarter of maxmemory_clients; nothing was done: end some, or \
                        raise maxmemory_clients on all nodes";
            return Err(text.to_owned());
        }
        Ok(())
    }

    /// Adds a subscription that needs no check.
    pub(crate) fn join(&mut self, subscriber: Subscriber, kind: TopicKind, name: &[u8]) {
        self.broker.set(subscriber, kind, name, true);
        self.is_due = true;
    }

    /// Forgets all about a subscriber.
    pub(crate) fn leave(&mut self, subscriber: Subscriber) {
        self.broker.leave(subscriber, &TopicKind::ALL);
        match subscriber {
            Subscriber::Connection(conn) => self.stop_tracking(conn),
            Subscriber::Stream(id) => _ = self.streams.remove(&id),
        }
        self.is_due = true;
    }

    /// Runs one of the six commands, for all its names or none.
    ///
    /// # Errors
    /// The text of the reply.
    pub(crate) fn subscribe(
        &mut self,
        (conn, is_at_sentinel): (u64, bool),
        command: &str,
        names: &[&[u8]],
        out: &mut Writer<'_>,
    ) -> Result<(), String> {
        let (subscriber, kind) = (Subscriber::Connection(conn), TopicKind::of_command(command));
        let kind = kind.at_sentinel().filter(|_| is_at_sentinel).unwrap_or(kind);
        let is_on = !command.ends_with("unsubscribe");
        if is_on {
            self.check(kind, names)?;
        }
        let all: Vec<_> =
            if names.is_empty() { self.topics().of(subscriber, kind).cloned().collect() } else { Vec::new() };
        let nothing = (names.is_empty() && all.is_empty()).then_some(None);
        for name in names.iter().copied().chain(all.iter().map(|name| &**name)).map(Some).chain(nothing) {
            out.push(3);
            out.bulk(command.as_bytes());
            match name {
                Some(name) => {
                    self.broker.set(subscriber, kind, name, is_on);
                    out.bulk(name);
                }
                None => out.null(),
            }
            let [channels, patterns, sharded] = self.subscriptions(conn);
            out.integer(if kind == TopicKind::Sharded { sharded } else { channels + patterns } as i64);
        }
        self.is_due = true;
        Ok(())
    }

    /// How many channels, patterns and sharded channels a connection has.
    pub(crate) fn subscriptions(&self, conn: u64) -> [usize; 3] {
        let count = |kind| self.topics().of(Subscriber::Connection(conn), kind).len();
        TopicKind::OF_CHANNELS.map(|kind| count(kind) + kind.at_sentinel().map_or(0, count))
    }

    /// How many subscribers of this core have any of these.
    pub(crate) fn subscribers(&self) -> usize {
        TopicKind::OF_CHANNELS.iter().flat_map(|kind| self.topics().subscribers(*kind)).collect::<BTreeSet<_>>().len()
    }

    /// Whether a message that was published on this core has not left it, or has an order that only this core knows.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.staged.is_empty() || !self.gated.is_empty() || self.has_late_clients()
    }

    /// Whether anything would be delivered to a connection.
    pub(crate) fn knows_connection(&self, conn: u64) -> bool {
        TopicKind::ALL.into_iter().any(|kind| self.topics().of(Subscriber::Connection(conn), kind).len() > 0)
    }

    pub(crate) fn listening(&self, conn: u64) -> Listening {
        Listening {
            is_subscribed: self.subscriptions(conn) != [0; 3],
            is_monitor: self.topics().of(Subscriber::Connection(conn), TopicKind::Monitor).len() > 0,
            is_tracking: self.tracker(conn).is_some(),
        }
    }
}

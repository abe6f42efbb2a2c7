//! Collects the names of the keys that change on the source, from its keyspace events.
//!
//! A thread for each primary reads all the time, because a server closes a subscriber that lags. The names have a
//! bound. Beyond it they are dropped, and a walk must find the changes.

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Instant;

use gridkv_net::line::OneLine;

use super::names::is_of_tool;
use super::source::SOURCE;
use crate::client::{ANSWER_PATIENCE, NodeAccess};
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerCommand, ServerFault, ServerReply};

/// Matches the channels of both kinds: those named after keys, and those named after events.
pub(super) const ALL_CHANNELS: &str = "__key*@*__:*";
/// The memory for names, and what each takes beside its bytes.
const MOST_BYTES: usize = 64 << 20;
const BYTES_OF_NAME: usize = 64;
const UNPOISONED: &str = "no thread panics while it notes an event";

pub(super) struct KeyspaceEvent<'a> {
    pub(super) key: DatabaseKey,
    pub(super) name: &'a [u8],
    /// The letter of `notify-keyspace-events` that turns its kind of channel on.
    pub(super) channel_letter: char,
}

impl KeyspaceEvent<'_> {
    /// Reads a message of a pattern; `None` if it is something else.
    pub(super) fn of(reply: &ServerReply) -> Option<KeyspaceEvent<'_>> {
        let [_, _, ServerReply::Text(channel), ServerReply::Text(message)] = reply.items()? else { return None };
        let (head, tail) = channel.split_at(channel.iter().position(|byte| *byte == b':')? + 1);
        let (kind, database) = str::from_utf8(head).ok()?.strip_suffix("__:")?.split_once('@')?;
        let (key, name, channel_letter) = match kind {
            "__keyspace" => (tail, &message[..], 'K'),
            "__keyevent" => (&message[..], tail, 'E'),
            _ => return None,
        };
        Some(KeyspaceEvent {
            key: DatabaseKey { database: database.parse().ok()?, name: key.into() },
            name,
            channel_letter,
        })
    }
}

pub(super) fn is_pong(reply: &ServerReply) -> bool {
    reply.items().and_then(<[_]>::first).and_then(ServerReply::text) == Some(b"pong")
}

/// The keys that have changed since they were last taken.
#[derive(Default)]
pub(super) struct ChangedKeys {
    pub(super) keys: BTreeSet<DatabaseKey>,
    bytes: usize,
    /// Whether names were dropped.
    pub(super) has_gap: bool,
    /// When the first of the events came.
    pub(super) since: Option<Instant>,
}

/// What the threads have heard.
#[derive(Default)]
struct HeardEvents {
    changed: ChangedKeys,
    /// When the last event came that a client has caused.
    written_at: Option<Instant>,
    pongs: usize,
    fault: Option<ServerFault>,
}

impl HeardEvents {
    /// `emptied` is the hash whose fields have expired in the last event of this connection.
    fn on_event(&mut self, now: Instant, event: KeyspaceEvent<'_>, emptied: &mut Option<DatabaseKey>) {
        // The import's own DUMP of an absent key causes a `keymiss`.
        if event.name == b"keymiss" || is_of_tool(&event.key) {
            return;
        }
        let is_by_server = match event.name {
            b"expired" | b"evicted" | b"hexpired" => true,
            b"del" => emptied.as_ref() == Some(&event.key),
            _ => false,
        };
        if !is_by_server {
            self.written_at = Some(now);
            *emptied = None;
        } else if event.name == b"hexpired" {
            *emptied = Some(event.key.clone());
        }
        let (changed, bytes) = (&mut self.changed, event.key.name.len() + BYTES_OF_NAME);
        changed.since.get_or_insert(now);
        changed.bytes += if changed.keys.insert(event.key) { bytes } else { 0 };
        if changed.bytes > MOST_BYTES {
            *changed = ChangedKeys { has_gap: true, since: changed.since, ..ChangedKeys::default() };
        }
    }
}

#[derive(Default)]
pub(super) struct EventListener {
    heard: Arc<(Mutex<HeardEvents>, Condvar)>,
    /// The address of each primary, and the end of its connection that takes commands.
    primaries: Vec<(String, Box<dyn Write + Send>)>,
}

fn lost(address: &str, error: &io::Error) -> ServerFault {
    let refusal = Refusal::new(format!("the events of {address} have broken off: {}", OneLine(error)));
    ServerFault::Passing(refusal.with_hint("if that repeats, raise its client-output-buffer-limit for pubsub"))
}

fn listen(address: &str, from: impl Read, (heard, has_news): &(Mutex<HeardEvents>, Condvar)) {
    let (mut from, mut emptied) = (BufReader::new(from), None);
    let fault = loop {
        match ServerReply::read(&mut from) {
            Err(error) => break lost(address, &error),
            Ok(ServerReply::Error(error)) => {
                let refusal = Refusal::new(format!("{address} refuses the subscription: {}", OneLine(&error)));
                break ServerFault::Passing(refusal.with_hint("docs/MOVING.md lists the rights that the user needs"));
            }
            Ok(reply) if is_pong(&reply) => {
                heard.lock().expect(UNPOISONED).pongs += 1;
                has_news.notify_all();
            }
            Ok(reply) => {
                if let Some(event) = KeyspaceEvent::of(&reply) {
                    heard.lock().expect(UNPOISONED).on_event(Instant::now(), event, &mut emptied);
                }
            }
        }
    };
    heard.lock().expect(UNPOISONED).fault.get_or_insert(fault);
    has_news.notify_all();
}

impl EventListener {
    /// Subscribes to one more primary. Its events are certain to come after the next [`EventListener::catch_up`].
    pub(super) fn subscribe(&mut self, access: &NodeAccess, channels: &str) -> Result<(), ServerFault> {
        let stream = access.connect_as(SOURCE).map_err(ServerFault::Passing)?.into_inner();
        let (mut to, from) = stream.split().map_err(|error| lost(&access.node, &error))?;
        send(&mut to, &ServerCommand::new(&[&"PSUBSCRIBE", &channels])).map_err(|error| lost(&access.node, &error))?;
        let (address, heard) = (access.node.clone(), self.heard.clone());
        std::thread::spawn(move || listen(&address, from, &heard));
        self.primaries.push((access.node.clone(), to));
        Ok(())
    }

    fn heard(&self) -> MutexGuard<'_, HeardEvents> {
        self.heard.0.lock().expect(UNPOISONED)
    }

    /// Waits for all events that the primaries have sent until now. So it also notices a dead connection.
    pub(super) fn catch_up(&mut self) -> Result<(), ServerFault> {
        self.heard().pongs = 0;
        for (address, to) in &mut self.primaries {
            send(to, &ServerCommand::new(&[&"PING"])).map_err(|error| lost(address, &error))?;
        }
        let is_open = |heard: &mut HeardEvents| heard.pongs < self.primaries.len() && heard.fault.is_none();
        let (mut heard, wait) =
            self.heard.1.wait_timeout_while(self.heard(), ANSWER_PATIENCE, is_open).expect(UNPOISONED);
        if wait.timed_out() {
            return Err(ServerFault::Passing(Refusal::new("the connection for the events of the source is silent")));
        }
        heard.fault.take().map_or(Ok(()), Err)
    }

    pub(super) fn take(&mut self) -> Result<ChangedKeys, ServerFault> {
        let mut heard = self.heard();
        heard.fault.take().map_or_else(|| Ok(std::mem::take(&mut heard.changed)), Err)
    }

    /// When a client has last written to the source, as far as the events show.
    pub(super) fn written_at(&self) -> Option<Instant> {
        self.heard().written_at
    }
}

fn send(to: &mut impl Write, command: &ServerCommand) -> io::Result<()> {
    to.write_all(&command.bytes).and_then(|()| to.flush())
}

impl Drop for EventListener {
    /// A thread ends when its server closes the connection.
    fn drop(&mut self) {
        self.primaries.iter_mut().for_each(|(_, to)| _ = send(to, &ServerCommand::new(&[&"QUIT"])));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each message is a channel and its content.
    fn hear(messages: impl IntoIterator<Item = (&'static str, String)>) -> HeardEvents {
        let (mut heard, mut emptied) = (HeardEvents::default(), None);
        for (channel, content) in messages {
            let reply =
                ServerReply::Array(["pmessage", "*", channel, &content].map(|it| ServerReply::Text(it.into())).into());
            KeyspaceEvent::of(&reply).into_iter().for_each(|event| heard.on_event(Instant::now(), event, &mut emptied));
        }
        heard
    }

    #[test]
    fn only_a_client_counts_as_a_writer_and_a_miss_is_no_change() {
        let quiet = [
            ("__keyevent@0__:expired", "a"),
            ("__keyspace@12__:b:c", "hexpired"),
            ("__keyspace@12__:b:c", "del"),
            ("__keyevent@0__:keymiss", "d"),
            ("__keyevent@x__:set", "e"),
        ];
        let heard = hear(quiet.map(|(channel, content)| (channel, content.to_owned())));
        let keys = Vec::from_iter(heard.changed.keys.iter().map(ToString::to_string));
        assert_eq!(keys, [r#""a" in database 0"#, r#""b:c" in database 12"#]);
        assert!(heard.written_at.is_none() && hear([("__keyevent@0__:del", "a".into())]).written_at.is_some());
    }

    #[test]
    fn too_many_names_become_a_gap() {
        let names =
            |distinct: usize| (0..70).map(move |nth| ("__keyevent@0__:set", "k".repeat((1 << 20) + nth % distinct)));
        assert!(!hear(names(2)).changed.has_gap);
        let flooded = hear(names(70)).changed;
        assert!(flooded.has_gap && flooded.keys.len() < 10);
    }
}

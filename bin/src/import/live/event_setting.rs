//! Finds out whether a server sends keyspace events for all types, and on which channels.
//!
//! `notify-keyspace-events` says so. A managed service may forbid `CONFIG`, and then a *probe* shows it: one
//! transaction that makes and deletes a key of each type.

use std::io;

use super::listener::{ALL_CHANNELS, KeyspaceEvent, is_pong};
use super::names::scratch_key;
use super::source::SOURCE;
use crate::client::{self, NodeAccess};
use crate::refusal::Refusal;
use crate::server::{CommandWord, ServerCommand, ServerFault, ServerLink, ServerReply};

const SETTING: &str = "notify-keyspace-events";
/// The classes of events that an import needs: the letter, and a command with its arguments that causes one. Its event
/// has the command's name. Streams are last, because Redis 4 has none.
const CLASSES: [(char, &str, &[&str]); 7] = [
    ('g', "del", &[]),
    ('$', "set", &["1"]),
    ('l', "rpush", &["1"]),
    ('s', "sadd", &["1"]),
    ('h', "hset", &["1", "1"]),
    ('z', "zadd", &["1", "1"]),
    ('t', "xadd", &["1", "1", "1"]),
];

/// The pattern of the channels to subscribe to; `None` if the server does not tell. `slot` is one of the server's.
pub(super) fn channels(
    link: &mut ServerLink,
    access: &NodeAccess,
    slot: u16,
) -> Result<Option<&'static str>, ServerFault> {
    let has_streams = link.facts.number("redis_version").is_none_or(|major| major >= 5);
    let count = CLASSES.len() - usize::from(!has_streams);
    let letters = match link.attempt(&[&"CONFIG", &"GET", &SETTING])?.field(SETTING).and_then(ServerReply::parse) {
        Some(letters) => letters,
        None => match probe(link, access, slot, count)? {
            Some(letters) => letters,
            None => return Ok(None),
        },
    };
    channels_of(&letters, count).map(Some).map_err(|lack| {
        ServerFault::Passing(
            Refusal::new(format!("{} sends {lack}, so --follow would miss changes", link.address)).with_hint(format!(
                "add the letters EA to its {SETTING}, with CONFIG SET or in the settings of the service"
            )),
        )
    })
}

/// The pattern for a value of the setting, or what the server sends instead of the first `count` classes.
fn channels_of(letters: &str, count: usize) -> Result<&'static str, String> {
    let classes = CLASSES[..count].iter().map(|class| class.0);
    let lacking = String::from_iter(classes.filter(|letter| !letters.contains([*letter, 'A'])));
    match () {
        () if lacking.len() == count || !letters.contains(['E', 'K']) => Err("no keyspace events".to_owned()),
        () if !lacking.is_empty() => Err(format!("no keyspace events of the classes {lacking}")),
        () if letters.contains('E') => Ok("__keyevent@*__:*"),
        () => Ok("__keyspace@*__:*"),
    }
}

/// The letters of the events that a probe causes; `None` if the server refuses the probe.
fn probe(link: &mut ServerLink, access: &NodeAccess, slot: u16, count: usize) -> Result<Option<String>, ServerFault> {
    let lost = |error: io::Error| ServerFault::Passing(access.unreachable(error));
    let mut subscriber = access.connect_as(SOURCE).map_err(ServerFault::Passing)?;
    client::send(&mut subscriber, &["PSUBSCRIBE", ALL_CHANNELS]).map_err(lost)?;
    if let Some(error) = ServerReply::read(&mut subscriber).map_err(lost)?.error() {
        return Err(link.refused(error));
    }
    let key = scratch_key(0, slot);
    let commands = Vec::from_iter(CLASSES[1..count].iter().flat_map(|(_, name, words)| {
        let words = Vec::from_iter(words.iter().map(|word| word as &dyn CommandWord));
        [ServerCommand::on(&key, name, &words), ServerCommand::on(&key, "del", &[])]
    }));
    link.ask(&[&"MULTI"])?;
    link.pipeline(&commands, drop)?;
    if link.attempt(&[&"EXEC"])?.items().is_none() {
        return Ok(None);
    }
    // The answer comes behind all events of the probe.
    client::send(&mut subscriber, &["PING"]).map_err(lost)?;
    let mut letters = String::new();
    loop {
        let reply = ServerReply::read(&mut subscriber).map_err(lost)?;
        if is_pong(&reply) || reply.error().is_some() {
            return reply.error().map_or(Ok(Some(letters)), |error| Err(link.refused(error)));
        }
        if let Some(event) = KeyspaceEvent::of(&reply).filter(|event| event.key == key) {
            letters.push(event.channel_letter);
            letters.extend(CLASSES.iter().find(|class| class.1.as_bytes() == event.name).map(|class| class.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_needs_a_kind_of_channel_and_each_class() {
        for (letters, count, expected) in [
            ("AKE", 7, Ok("__keyevent@*__:*")),
            ("g$lshztK", 7, Ok("__keyspace@*__:*")),
            ("g$lshzE", 6, Ok("__keyevent@*__:*")),
            ("g$lszE", 7, Err("no keyspace events of the classes ht")),
            ("A", 7, Err("no keyspace events")),
            ("Ex", 7, Err("no keyspace events")),
        ] {
            assert_eq!(channels_of(letters, count), expected.map_err(str::to_owned), "{letters}");
        }
    }
}

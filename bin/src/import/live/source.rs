//! The servers that an import reads: one Redis or Valkey, or each primary of a Redis Cluster.
//!
//! A scan misses a key that moves between primaries. So the source is not read while a slot migrates, and a
//! redirection or a new layout is a fault, after which the import connects again and begins another walk.

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::rdb::{DumpPayload, RdbError, WholeValue};
use gridkv_net::feed::random_seed;

use super::layout::{SlotLayout, is_migrating};
use crate::client::{NodeAccess, ServerRole};
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerCommand, ServerFault, ServerLink, ServerReply};

pub(super) const SOURCE: ServerRole = ServerRole::Second("from");
/// Payloads beyond so many bytes are dropped, and read again later. One payload may have any size.
const READ_BYTES: usize = 16 << 20;
/// How far two readings of one expiry may be apart, if a server tells only the time that is left.
const TTL_SLACK_MS: u64 = 2000;

/// A key as the source had it at one moment.
pub(super) struct DumpedKey {
    pub(super) key: DatabaseKey,
    /// `None` if there is no such key. An error says what kind of value is left out, in the plural.
    pub(super) value: Option<Result<WholeValue, &'static str>>,
    /// 0 = never.
    pub(super) expires_at: Millis,
}

/// What an import remembers of the source across its connections: the process and the number of keys of each primary.
#[derive(Default)]
pub(super) struct SourceMemory(BTreeMap<String, (Option<String>, usize)>);

impl SourceMemory {
    /// Fails if a primary has restarted without nearly all of its keys. The target may then have their only copy.
    fn note(&mut self, link: &ServerLink) -> Result<(), ServerFault> {
        let keys: usize = link.facts.databases().into_iter().map(|database| link.facts.keys_of(database)).sum();
        let process = link.facts.get("run_id").map(str::to_owned);
        match self.0.insert(link.address.clone(), (process.clone(), keys)) {
            Some((earlier, had)) if earlier != process && 10 * keys < had => Err(ServerFault::lasting(
                format!("{} has restarted with {keys} of its {had} keys; the node keeps its copies", link.address),
                "the node may have the only copy of that data; if it is to lose it too, import again with --replace",
            )),
            _ => Ok(()),
        }
    }
}

pub(super) struct ImportSource {
    pub(super) layout: SlotLayout,
    /// One for each primary of the layout.
    pub(super) links: Vec<ServerLink>,
    is_cluster: bool,
    has_expiry_time: bool,
}

fn passing(message: String, hint: &str) -> ServerFault {
    ServerFault::Passing(Refusal::new(message).with_hint(hint))
}

fn layout_of(link: &mut ServerLink) -> Result<SlotLayout, ServerFault> {
    SlotLayout::read(&link.ask(&[&"CLUSTER", &"SLOTS"])?, &link.address).ok_or_else(|| {
        passing(format!("{} knows no primary for some slots", link.address), "run `redis-cli --cluster check`")
    })
}

impl ImportSource {
    pub(super) fn open(access: &NodeAccess, memory: &mut SourceMemory) -> Result<ImportSource, ServerFault> {
        let open =
            |address: &String| ServerLink::open_any(&NodeAccess { node: address.clone(), ..access.clone() }, SOURCE);
        // Any other node of a cluster can stand in for the one that was named.
        let mut others = memory.0.keys().filter(|address| **address != access.node);
        let mut first = open(&access.node).or_else(|fault| others.find_map(|it| open(it).ok()).ok_or(fault))?;
        let is_cluster = first.facts.is_redis_cluster();
        let (layout, mut links) = if is_cluster {
            let layout = layout_of(&mut first)?;
            let links = layout.primaries.iter().map(open).collect::<Result<_, _>>()?;
            (layout, links)
        } else {
            (SlotLayout::of_one(&access.node), vec![first])
        };
        let mut has_expiry_time = true;
        for link in &mut links {
            has_expiry_time &= link.knows(&[&"PEXPIRETIME", &DatabaseKey::OF_EXPORT])?;
        }
        let mut source = ImportSource { layout, links, is_cluster, has_expiry_time };
        source.check(memory).map(|()| source)
    }

    pub(super) fn expiry_slack_ms(&self) -> u64 {
        if self.has_expiry_time { 0 } else { TTL_SLACK_MS }
    }

    /// Reads the facts of all primaries, and checks that they have all keys, and keep them.
    pub(super) fn check(&mut self, memory: &mut SourceMemory) -> Result<(), ServerFault> {
        for link in &mut self.links {
            link.read_facts()?;
            if link.facts.get("loading") == Some("1") {
                return Err(passing(format!("{} is loading its data", link.address), "wait until it has finished"));
            } else if link.facts.get("master_link_status") == Some("down") {
                return Err(passing(format!("{} is a replica without a primary", link.address), "name the primary"));
            }
            if self.is_cluster {
                if link.ask(&[&"CLUSTER", &"NODES"])?.text().is_some_and(is_migrating) {
                    let hint = "wait until the resharding ends; `redis-cli --cluster fix` ends one that is stuck";
                    return Err(passing(format!("a slot of {} is migrating", link.address), hint));
                } else if layout_of(link)? != self.layout {
                    let hint = "wait until the resharding or the failover has ended";
                    return Err(passing(format!("{} knows other primaries for some slots", link.address), hint));
                }
            }
            memory.note(link)?;
        }
        Ok(())
    }

    /// Reads some of the keys, which are of one primary and one database. Returns at least the first, and none behind
    /// one that it skips. `now` is the time of the target.
    pub(super) fn dump(&mut self, keys: &[DatabaseKey], now: Millis) -> Result<Vec<DumpedKey>, ServerFault> {
        let (link, database) = (&mut self.links[self.layout.primary_of(&keys[0].name)], keys[0].database);
        if !link.has_database(database)? {
            return Ok(keys.iter().map(|key| DumpedKey { key: key.clone(), value: None, expires_at: 0 }).collect());
        }
        let expiry = if self.has_expiry_time { "PEXPIRETIME" } else { "PTTL" };
        // One transaction for each key, because that of a cluster covers only one slot.
        let commands = Vec::from_iter(keys.iter().flat_map(|key| {
            let [dump, expiry] = ["DUMP", expiry].map(|name| ServerCommand::on(key, name, &[]));
            [ServerCommand::new(&[&"MULTI"]), dump, expiry, ServerCommand::new(&[&"EXEC"])]
        }));
        let (mut results, mut bytes, mut refusal) = (Vec::new(), 0, None);
        link.pipeline(&commands, |reply| match reply {
            ServerReply::Error(error) => _ = refusal.get_or_insert(error),
            ServerReply::Array(result) if bytes < READ_BYTES => {
                bytes += result.first().and_then(ServerReply::text).map_or(0, <[u8]>::len);
                results.push(result);
            }
            _ => {}
        })?;
        if let Some(error) = refusal.as_deref().or(results.iter().flatten().find_map(ServerReply::error)) {
            return Err(match self.is_cluster && error.starts_with("MOVED") {
                true => ServerFault::Passing(Refusal::new(format!("a slot has left {}", link.address))),
                false => link.refused(error),
            });
        }
        if results.len() > keys.len() || results.len() < keys.len() && bytes < READ_BYTES {
            return Err(link.garbled());
        }
        let dumped = |(key, result): (&DatabaseKey, Vec<ServerReply>)| {
            let [payload, ServerReply::Number(expiry)] = &result[..] else { return Err(link.garbled()) };
            let base = if self.has_expiry_time { 0 } else { now };
            let expires_at = u64::try_from(*expiry).map_or(0, |time| (base + time).max(1));
            // Old servers let a key expire inside a transaction.
            let value = payload.text().filter(|_| *expiry != -2).map(value_of);
            Ok(DumpedKey { key: key.clone(), value, expires_at })
        };
        keys.iter().zip(results).map(dumped).collect()
    }
}

fn value_of(payload: &[u8]) -> Result<WholeValue, &'static str> {
    const UNREADABLE: &str = "values whose DUMP cannot be read";
    DumpPayload::open(payload).ok_or(UNREADABLE)?.value(random_seed(), usize::MAX).map_err(|error| match error {
        RdbError::Unknown { .. } => "values of modules and of other types that GridKV lacks",
        _ => UNREADABLE,
    })
}

//! Makes some keys of the target equal to what was read from the source, unless they are another client's.
//!
//! A new key takes one command with `NX`. Any other is watched, read, judged by `ownership`, and then written in a
//! transaction, which fails if another client has come between. After a fault, the same keys may be given again.

use std::hash::RandomState;

use gridkv_engine::Millis;
use gridkv_engine::rdb::{RdbEntry, WholeValue};
use gridkv_net::feed::{FeedRefusal, RdbLoad};
use gridkv_net::line::OneLine;

use super::fingerprint::ValueFingerprint;
use super::names::is_of_tool;
use super::ownership::{KeyContent, KeyId, KeyLikeness, KeyOwnership, KeyVerdict};
use super::source::DumpedKey;
use super::target::{ImportTarget, WriteOutcome};
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerCommand, ServerFault, say};

/// What the report calls the keys that make an import fail.
pub(super) const REFUSED: &str = "keys that the node refused";
/// The values of one transaction. A larger collection grows in a draft.
const TRANSACTION_BYTES: usize = 4 << 20;
/// How often the transaction of a single key is tried before a pause.
const TRIES: usize = 8;
/// Keys that one walk names.
const MOST_NAMED: usize = 100;

/// What the target is to have under a key.
pub(super) struct WantedKey {
    key: DatabaseKey,
    id: KeyId,
    /// With its expiry; `None` removes the key.
    value: Option<(WholeValue, Millis)>,
    content: KeyContent,
}

impl WantedKey {
    fn bytes(&self) -> usize {
        let of =
            |value: &WholeValue| value.collection().map(|it| it.memory_bytes()).or(value.string().map(<[u8]>::len));
        self.key.name.len() + self.value.as_ref().and_then(|it| of(&it.0)).unwrap_or(0)
    }
}

#[derive(Default)]
pub(super) struct KeyCopier {
    pub(super) ownership: KeyOwnership,
    hasher: RandomState,
    /// Whether the target is also read for keys that seem to be current.
    compares: bool,
    /// Keys that were written or deleted.
    pub(super) written: u64,
    named: usize,
}

impl KeyCopier {
    pub(super) fn begin_walk(&mut self, compares: bool) {
        (self.compares, self.named) = (compares, 0);
        self.ownership.begin_walk();
    }

    fn name(&mut self, key: &DatabaseKey, what: &str) {
        self.named += 1;
        if self.named <= MOST_NAMED {
            say(&format!("{key} {what}"));
        }
    }

    /// Takes over all keys that the target has in a database.
    pub(super) fn adopt(&mut self, target: &mut ImportTarget, database: u32) -> Result<(), ServerFault> {
        let mut next = Some(0);
        while let Some(cursor) = next {
            let (cursor, keys) = target.link.scan(database, cursor)?;
            let keys = Vec::from_iter(keys.iter().filter(|key| !is_of_tool(key)));
            for (key, content) in keys.iter().zip(target.read(&keys, &self.hasher)?) {
                self.ownership.own(self.ownership.id_of(key), content);
            }
            next = (cursor != 0).then_some(cursor);
        }
        Ok(())
    }

    /// Leaves out what the target cannot hold. An earlier copy of such a key is outdated, and is removed.
    pub(super) fn admit(&mut self, dumped: Vec<DumpedKey>, target: &ImportTarget) -> Vec<WantedKey> {
        let now = target.now();
        self.ownership.forget_expired(now);
        let admit = |DumpedKey { key, value, expires_at }| {
            let id = self.ownership.id_of(&key);
            let was_left_out = self.ownership.on_read(id) && !self.compares;
            let value = match value.filter(|_| !(1..=now).contains(&expires_at)) {
                Some(Ok(value)) => value.alive_at(now).and_then(|it| holdable(&key, it, target).transpose()),
                Some(Err(why)) => Some(Err(why.to_owned())),
                None => None,
            };
            let value = value.transpose().unwrap_or_else(|why| {
                self.ownership.leave_out(id, &why);
                if !was_left_out {
                    self.name(&key, &format!("is left out, like all {why}"));
                }
                None
            });
            let content = value.as_ref().map(|value| ValueFingerprint::of(value, expires_at, &self.hasher));
            WantedKey { key, id, value: value.map(|value| (value, expires_at)), content }
        };
        dumped.into_iter().map(admit).collect()
    }

    /// The keys must be distinct, and of one database.
    pub(super) fn copy(&mut self, keys: &[WantedKey], target: &mut ImportTarget) -> Result<(), ServerFault> {
        let (mut new, mut commands, mut others, now) = (Vec::new(), Vec::new(), Vec::new(), target.now());
        for key in keys {
            match (&key.value, self.ownership.has_met(key.id)) {
                (None, false) => {}
                (Some((value, expires_at)), false) => {
                    let mut writes = target.writes(&key.key, (value, *expires_at), true);
                    if let (Some(only), None) = (writes.next(), writes.next()) {
                        self.ownership.on_sent(key.id, &key.content);
                        commands.push(only);
                        new.push(key);
                    } else {
                        others.push(key);
                    }
                }
                _ if self.compares || !self.ownership.seems_current(key.id, &key.content, now) => others.push(key),
                _ => {}
            }
        }
        target.create(&commands, |nth, outcome| {
            self.on_outcome(new[nth], &outcome);
            match outcome {
                WriteOutcome::Applied => {}
                WriteOutcome::Overtaken => others.push(new[nth]),
                WriteOutcome::Refused(error) => self.on_refusal(new[nth], &error),
            }
        })?;
        let mut rest = &others[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().map(|key| key.bytes()).take_while(|more| {
                bytes += more;
                bytes <= TRANSACTION_BYTES
            });
            let (keys, later) = rest.split_at(fitting.count().max(1));
            match keys {
                [key @ WantedKey { value: Some((value @ WholeValue::Collection(_), _)), .. }]
                    if key.bytes() > TRANSACTION_BYTES && self.may_write(key, now) =>
                {
                    self.replace_by_draft(key, value, target)?
                }
                _ => self.replace(keys, None, target)?,
            }
            rest = later;
        }
        Ok(())
    }

    /// Whether a key must be watched, because its verdict may be to write it.
    fn may_write(&self, key: &WantedKey, now: Millis) -> bool {
        !self.ownership.is_kept(key.id) && !self.ownership.seems_current(key.id, &key.content, now)
    }

    /// Writes a large collection to a draft, and then puts that in its place.
    fn replace_by_draft(
        &mut self,
        key: &WantedKey,
        value: &WholeValue,
        target: &mut ImportTarget,
    ) -> Result<(), ServerFault> {
        // The draft comes before the watch: in a cluster, so many writes would end the watch of an absent key.
        let (draft, outcome) = target.draft(&key.key, value)?;
        let end = match outcome {
            WriteOutcome::Refused(error) => {
                self.on_refusal(key, &error);
                Ok(())
            }
            _ => self.replace(&[key], Some(&draft), target),
        };
        end.and(target.discard(&draft))
    }

    /// Halves a transaction that fails, so that one busy or unfit key does not hold up the others. A `draft` has the
    /// value of the only key.
    fn replace(
        &mut self,
        keys: &[&WantedKey],
        draft: Option<&DatabaseKey>,
        target: &mut ImportTarget,
    ) -> Result<(), ServerFault> {
        for _ in 0..TRIES {
            match (self.try_to_replace(keys, draft, target)?, keys) {
                (WriteOutcome::Applied, _) => return Ok(()),
                (WriteOutcome::Overtaken, [_]) => {}
                (WriteOutcome::Refused(error), [key]) => {
                    self.on_refusal(key, &error);
                    return Ok(());
                }
                _ => return keys.chunks(keys.len().div_ceil(2)).try_for_each(|half| self.replace(half, None, target)),
            }
        }
        Err(ServerFault::Passing(Refusal::new(format!("{} keeps changing on {}", keys[0].key, target.link.address))))
    }

    fn try_to_replace(
        &mut self,
        keys: &[&WantedKey],
        draft: Option<&DatabaseKey>,
        target: &mut ImportTarget,
    ) -> Result<WriteOutcome, ServerFault> {
        let now = target.now();
        let is_watched = Vec::from_iter(keys.iter().map(|key| self.may_write(key, now)));
        let watched = Vec::from_iter(keys.iter().zip(&is_watched).filter(|it| *it.1).map(|it| &it.0.key));
        if let refused @ WriteOutcome::Refused(_) = target.watch(&watched)? {
            return Ok(refused);
        }
        let found = target.read(&Vec::from_iter(keys.iter().map(|key| &key.key)), &self.hasher)?;
        let (mut outdated, now) = (Vec::new(), target.now());
        for ((&key, found), is_watched) in keys.iter().zip(found).zip(is_watched) {
            match self.ownership.judge(key.id, &key.content, found, now) {
                // Any other key has only expired a moment early.
                KeyVerdict::Outdated if is_watched => outdated.push(key),
                KeyVerdict::Kept { likeness, is_news } if is_news || self.compares => match likeness {
                    KeyLikeness::Equal => {}
                    KeyLikeness::Different => self.name(&key.key, "is kept: another client has written it on the node"),
                    KeyLikeness::Missing => self.name(&key.key, "stays away: the node has deleted or lost it"),
                },
                _ => {}
            }
        }
        if outdated.is_empty() {
            if !watched.is_empty() {
                target.link.ask(&[&"UNWATCH"])?;
            }
            return Ok(WriteOutcome::Applied);
        }
        let mut commands = Vec::new();
        for &key in &outdated {
            let own = match (&key.value, draft) {
                (None, _) => vec![ServerCommand::on(&key.key, "UNLINK", &[])],
                (Some((value, expires_at)), None) => target.writes(&key.key, (value, *expires_at), false).collect(),
                // The expiry is set on the draft, so that a lost draft leaves the key as it is.
                (Some((_, expires_at)), Some(draft)) => vec![
                    match expires_at {
                        0 => ServerCommand::on(draft, "PERSIST", &[]),
                        at => ServerCommand::on(draft, "PEXPIREAT", &[at]),
                    },
                    ServerCommand::on(draft, "RENAME", &[&key.key.name]),
                ],
            };
            commands.extend(own.into_iter().map(|command| (key, command)));
        }
        self.commit(&outdated, commands, target)
    }

    /// Each command comes with its key.
    fn commit(
        &mut self,
        keys: &[&WantedKey],
        commands: Vec<(&WantedKey, ServerCommand)>,
        target: &mut ImportTarget,
    ) -> Result<WriteOutcome, ServerFault> {
        let (owners, commands): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        keys.iter().for_each(|key| self.ownership.on_sent(key.id, &key.content));
        let (outcome, errors) = target.commit(&commands)?;
        let mut fault = Ok(());
        for key in keys {
            let Some((_, error)) = errors.iter().find(|(nth, _)| owners[*nth].id == key.id) else {
                self.on_outcome(key, &outcome);
                continue;
            };
            // The node removes a collection of which it refuses a later part.
            self.ownership.on_sent(key.id, &None);
            match target.about_keys(error) {
                Ok(()) => self.on_refusal(key, error),
                general => fault = general,
            }
        }
        fault.map(|()| outcome)
    }

    fn on_outcome(&mut self, key: &WantedKey, outcome: &WriteOutcome) {
        if *outcome == WriteOutcome::Applied {
            self.ownership.on_applied(key.id);
            self.written += 1;
        } else {
            self.ownership.on_rejected(key.id);
        }
    }

    fn on_refusal(&mut self, key: &WantedKey, error: &str) {
        let why = if FeedRefusal::of(error) == FeedRefusal::StringsOnly {
            "collections, because the node stores strings only"
        } else {
            REFUSED
        };
        self.ownership.leave_out(key.id, why);
        self.name(&key.key, &format!("is refused by the node: {}", OneLine(error)));
    }
}

/// The value; or why a node cannot hold it, in the plural.
fn holdable(key: &DatabaseKey, value: WholeValue, target: &ImportTarget) -> Result<Option<WholeValue>, String> {
    let (mut load, mut entry) =
        (RdbLoad::new(target.max_value), RdbEntry::new(key.database.into(), key.name.clone(), value, 0));
    load.databases = target.link.facts.database_count();
    load.admit(&mut entry, 0);
    load.counts.left_out.into_keys().next().map_or(Ok(entry.value.ok()), Err)
}

//! The server that an export writes to: claims it, looks at its keys, and commits transactions.
//!
//! Each transaction watches the ledger, and runs only if that is as this connection has left it. So of two exporters,
//! or of a lost connection and its successor, only one applies a batch.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::collection::{CollectionEdit, CollectionKind};
use gridkv_net::feed::random_seed;
use gridkv_net::line::OneLine;

use super::FollowOrder;
use super::change::{FedChange, FedValue, kind_named};
use super::commands::KeyCommands;
use super::evictions::CountingPeriod;
use super::ledger::{ExportLedger, ExportPosition, FORMAT, POSITION, ledger_key};
use super::writes::{TargetValue, WriteTerms};
use crate::client::ServerRole;
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerCommand, ServerFault, ServerLink, ServerReply};

/// The latest expiry of a hash field in Redis.
const YEAR_4199: u64 = (1 << 46) - 1;
/// Bytes of a transaction that writes a part of due keys.
const PART_BYTES: usize = 1 << 20;
/// For so long after its last sign of life, a `--finish` keeps an export out that restarts by itself.
const FINISH_LEASE_MS: u64 = 10_000;

pub(super) struct ExportTarget {
    pub(super) link: ServerLink,
    /// With the changes of the transaction that is being made.
    pub(super) ledger: ExportLedger,
    pub(super) terms: WriteTerms,
    /// The position that the target has.
    pub(super) stored: Option<ExportPosition>,
    /// Whether it was empty, and has had no batch since.
    pub(super) is_blank: bool,
    /// Whether a watched key has ended a transaction.
    pub(super) was_overtaken: bool,
    refuses_field_expiry: bool,
    databases: BTreeSet<u32>,
}

impl ExportTarget {
    /// Connects, and reads the position.
    pub(super) fn open(order: &FollowOrder) -> Result<ExportTarget, ServerFault> {
        let mut link = ServerLink::open(&order.into, ServerRole::Second("into"))?;
        let unfit = |what, hint| Refusal::new(format!("{} is {what}", order.into.node)).with_hint(hint);
        if link.facts.is_gridkv() {
            let hint = "--into names a Redis or Valkey; docs/FEED.md shows how to mirror into GridKV";
            return Err(ServerFault::Lasting(unfit("a node of GridKV", hint)));
        } else if link.facts.number("redis_version").is_some_and(|major| major < 7) {
            return Err(ServerFault::Lasting(unfit("older than Redis 7.0", "use a newer Redis, or any Valkey")));
        } else if link.facts.get("role") == Some("slave") {
            return Err(ServerFault::Passing(unfit("a replica", "--into must lead to the primary")));
        }
        let latest = if link.facts.get("valkey_version").is_some() { i64::MAX as u64 } else { YEAR_4199 };
        let latest_field_expiry = (!order.skips_field_expiry && link.has_field_expiry()?).then_some(latest);
        let longest_word = link.longest_word()?;
        let mark = format!("gridkv-{:x}-{:x}", random_seed(), random_seed());
        let mut target = ExportTarget {
            link,
            ledger: ExportLedger::default(),
            terms: WriteTerms { mark, latest_field_expiry, longest_word },
            stored: None,
            is_blank: false,
            was_overtaken: false,
            refuses_field_expiry: latest_field_expiry.is_none() && !order.skips_field_expiry,
            databases: BTreeSet::new(),
        };
        target.stored = target.watch_position()?;
        Ok(target)
    }

    /// Becomes the only writer, and reads the ledger. `number` is that of this process, from its first claim on.
    pub(super) fn claim(&mut self, order: &FollowOrder, number: &mut Option<u64>) -> Result<(), ServerFault> {
        loop {
            self.ledger.position = match self.stored.clone() {
                Some(stored) if number.is_some_and(|own| own < stored.exporter) => return Err(self.taken_over()),
                Some(stored) if !order.finishes && self.lease_left_ms(&stored) > 0 => {
                    let message = format!("another export is finishing the switch to {}", self.link.address);
                    let hint = "leave this one stopped; if that --finish has failed, start this one again in 10 s";
                    return Err(ServerFault::lasting(message, hint));
                }
                Some(stored) => stored,
                // What has come to the target since the first claim may be the data of clients that have switched.
                None => self.first_position(order, order.replaces && !order.finishes && number.is_none())?,
            };
            self.ledger.position.exporter = number.unwrap_or(self.ledger.position.exporter + 1);
            self.ledger.position.format = Some(FORMAT);
            self.ledger.position.finishing_until = order.finishes.then(|| self.time_ms() + FINISH_LEASE_MS);
            match self.commit_watched(Vec::new()) {
                Err(_) if std::mem::take(&mut self.was_overtaken) => self.stored = self.watch_position()?,
                done => break done.map(drop)?,
            }
        }
        *number = Some(self.ledger.position.exporter);
        let mut next = Some(0u64);
        while let Some(cursor) = next {
            let reply = self.link.run(ServerCommand::on(&ledger_key(), "HSCAN", &[&cursor, &"COUNT", &"1000"]))?;
            let (cursor, fields) = reply.page().ok_or_else(|| self.link.garbled())?;
            let loaded =
                fields.as_chunks::<2>().0.iter().try_for_each(|it| self.ledger.load(it[0].text()?, it[1].text()?));
            loaded.ok_or_else(|| self.unreadable())?;
            next = (cursor != 0).then_some(cursor);
        }
        Ok(())
    }

    /// The target's time when its facts were read.
    fn time_ms(&self) -> u64 {
        self.link.facts.number("server_time_usec").unwrap_or(0) / 1000
    }

    /// A lease that is longer than any is from a clock that was set back, and does not count.
    fn lease_left_ms(&self, position: &ExportPosition) -> u64 {
        let left = position.finishing_until.and_then(|until| until.checked_sub(self.time_ms()));
        left.filter(|left| *left <= 2 * FINISH_LEASE_MS).unwrap_or(0)
    }

    fn first_position(&mut self, order: &FollowOrder, may_replace: bool) -> Result<ExportPosition, ServerFault> {
        self.link.read_facts()?;
        self.is_blank = self.link.facts.databases().is_empty();
        if !may_replace && (!self.is_blank || !order.skips_functions && !self.link.libraries()?.is_empty()) {
            return Err(ServerFault::lasting(
                format!("{} has keys or functions, and no export into it is under way", self.link.address),
                match order.finishes {
                    true => {
                        "check the address; an export that has finished needs nothing more, and --finish replaces no data"
                    }
                    false => "check the address; --replace overwrites its data, and deletes all that the source lacks",
                },
            ));
        }
        let period = Some(CountingPeriod::of(&self.link.facts));
        Ok(ExportPosition {
            period,
            evicted: self.link.facts.number("evicted_keys").unwrap_or(0),
            ..Default::default()
        })
    }

    fn watch_position(&mut self) -> Result<Option<ExportPosition>, ServerFault> {
        let (key, mut replies) = (ledger_key(), Vec::new());
        let commands = [ServerCommand::on(&key, "WATCH", &[]), ServerCommand::on(&key, "HGET", &[&POSITION])];
        self.link.pipeline(&commands, |reply| replies.push(reply))?;
        match replies.iter().find_map(ServerReply::error) {
            Some(error) if error.starts_with("WRONGTYPE") => Err(self.unreadable()),
            Some(error) => Err(self.link.refused(error)),
            None => {
                replies[1].text().map(|json| ExportPosition::read(json).ok_or_else(|| self.unreadable())).transpose()
            }
        }
    }

    fn unreadable(&self) -> ServerFault {
        let message =
            format!("{} of {} was not written by this version of the export", ledger_key(), self.link.address);
        ServerFault::lasting(message, "delete that key, and start again with --replace")
    }

    fn taken_over(&self) -> ServerFault {
        ServerFault::lasting(format!("another export has taken over {}", self.link.address), "leave this one stopped")
    }

    /// Checks that nobody else has changed the ledger, and watches it until the next transaction.
    fn fence(&mut self) -> Result<(), ServerFault> {
        match self.watch_position()? {
            found if found == self.stored => Ok(()),
            Some(_) => Err(self.taken_over()),
            None => Err(ServerFault::lasting(
                format!("{} has lost {}", self.link.address, ledger_key()),
                "that is right after --finish; after a flush or an eviction, start again with --replace",
            )),
        }
    }

    /// Checks that the target is still a primary, and has evicted no keys. That ends the export, and the next one
    /// begins with a full sync. Returns true if evictions cannot be ruled out, so that a full sync begins at once.
    pub(super) fn check(&mut self) -> Result<bool, ServerFault> {
        self.link.read_facts()?;
        if self.link.facts.get("role") == Some("slave") {
            return Err(ServerFault::Passing(Refusal::new(format!("{} has become a replica", self.link.address))));
        }
        let position = &self.ledger.position;
        if position.finishing_until.is_some() && self.lease_left_ms(position) < FINISH_LEASE_MS / 2 {
            self.ledger.position.finishing_until = Some(self.time_ms() + FINISH_LEASE_MS);
        }
        let evicted = self.link.facts.number("evicted_keys").unwrap_or(0);
        let (period, position) = (CountingPeriod::of(&self.link.facts), &mut self.ledger.position);
        let is_unbroken = evicted >= position.evicted
            && match &position.period {
                Some(earlier) => period.continues(earlier),
                None => CountingPeriod::reaches_back(&self.link.facts, position.horizon),
            };
        position.period = Some(period);
        if std::mem::replace(&mut position.evicted, evicted) == evicted && is_unbroken {
            return Ok(false);
        }
        position.cursor = None;
        self.commit(Vec::new())?;
        if !is_unbroken {
            return Ok(true);
        }
        let hint = "raise its maxmemory, and start the export again: it then makes a full sync";
        Err(ServerFault::lasting(format!("{} has evicted keys, so it lacks data", self.link.address), hint))
    }

    /// Checks that the target can hold a value.
    pub(super) fn admit(&mut self, key: &DatabaseKey, value: &FedValue<'_>) -> Result<(), ServerFault> {
        if self.databases.insert(key.database) && !self.link.has_database(key.database)? {
            let hint =
                "raise its setting `databases`; or move such keys, delete gridkv:export there, and give --replace";
            return Err(ServerFault::lasting(format!("{} lacks the database of {key}", self.link.address), hint));
        }
        let expires = |edit: &CollectionEdit<'_>| matches!(edit, CollectionEdit::Put(field) if field.deadline() != 0);
        if self.refuses_field_expiry
            && matches!(value, FedValue::Edits(it) if it.kind == CollectionKind::Hash && it.edits.iter().any(expires))
        {
            return Err(ServerFault::lasting(
                format!("fields of {key} expire, which {} does not support", self.link.address),
                "use Redis 7.4 or Valkey 9; or add --no-field-expiry, and such fields stay for ever after the switch",
            ));
        }
        Ok(())
    }

    /// Looks keys up, and watches those that expire. Leaves out those with less than `least_ttl_ms` to live.
    pub(super) fn find<'a>(
        &mut self,
        keys: &[&'a DatabaseKey],
        least_ttl_ms: i64,
    ) -> Result<Vec<(&'a DatabaseKey, TargetValue)>, ServerFault> {
        let places = Vec::from_iter(keys.iter().map(|&key| self.ledger.draft_of(key).unwrap_or_else(|| key.clone())));
        let asked = places.iter().flat_map(|key| ["TYPE", "PTTL"].map(|name| ServerCommand::on(key, name, &[])));
        let (replies, mut found, mut asked) = (self.link.run_all(&Vec::from_iter(asked))?, Vec::new(), Vec::new());
        for ((&key, place), replies) in keys.iter().zip(&places).zip(replies.chunks(2)) {
            let ttl = replies[1].number().filter(|ttl: &i64| *ttl == -1 || *ttl >= least_ttl_ms);
            let (kind, is_string) = (kind_named(&replies[0]), replies[0].text() == Some(b"string"));
            let Some(expires) = ttl.filter(|_| is_string || kind.is_some()).map(|ttl| ttl >= 0) else { continue };
            let is_list = kind == Some(CollectionKind::List);
            asked.extend(expires.then(|| ServerCommand::on(place, "WATCH", &[])));
            asked.extend(
                (expires || is_list).then(|| ServerCommand::on(place, if is_list { "LLEN" } else { "EXISTS" }, &[])),
            );
            found.push((key, TargetValue { kind, list_len: 0, expires }));
        }
        let mut counts = self.link.run_all(&asked)?.into_iter().filter_map(|reply| reply.number());
        found.retain_mut(|(_, it)| {
            let was_asked = it.expires || it.kind == Some(CollectionKind::List);
            it.list_len = if was_asked { counts.next().unwrap_or(0) } else { 0 };
            !was_asked || it.list_len > 0
        });
        Ok(found)
    }

    /// Whether changes show that a client has written. The feed does not say why a hash has lost fields, so a removal
    /// counts as an expiry if the target has made it by itself.
    pub(super) fn shows_writer(&mut self, changes: &[FedChange<'_>]) -> Result<bool, ServerFault> {
        let mut asked = Vec::new();
        for change in changes {
            match change {
                FedChange::Key(_, FedValue::Gone { has_expired: true }) => {}
                FedChange::Key(key, FedValue::Gone { .. }) => asked.push(ServerCommand::on(key, "EXISTS", &[])),
                FedChange::Key(key, FedValue::Edits(it)) if it.kind == CollectionKind::Hash && !it.edits.is_empty() => {
                    for edit in &it.edits {
                        let CollectionEdit::Remove(field) = edit else { return Ok(true) };
                        asked.push(ServerCommand::on(key, "HEXISTS", &[field]));
                    }
                }
                _ => return Ok(true),
            }
        }
        let mut has_any = false;
        self.link.pipeline(&asked, |reply| has_any |= reply != ServerReply::Number(0))?;
        Ok(has_any)
    }

    /// Commits the commands of keys with the ledger. `in_parts` is only for keys that the stored ledger has as due.
    ///
    /// Redis does not undo a transaction in which a command fails. Such a key becomes due; the result says why.
    pub(super) fn write(&mut self, mut keys: Vec<KeyCommands>, in_parts: bool) -> Result<Option<String>, ServerFault> {
        let answers = self.link.run_all(&Vec::from_iter(keys.iter().flat_map(KeyCommands::questions)))?;
        let mut answers = answers.iter().map(ServerReply::text);
        // Each command has the number of its key.
        let (mut early, mut last, mut failures) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (nth, key) in keys.iter_mut().enumerate() {
            let to = if in_parts && key.draft.is_some() { &mut early } else { &mut last };
            to.extend(key.finish(&mut answers).into_iter().map(|command| (nth, command)));
            last.extend(key.closing.drain(..).map(|command| (nth, command)));
        }
        let mut early = early.into_iter().peekable();
        while early.peek().is_some() {
            let mut bytes = 0;
            let next = || early.next_if(|_| bytes <= PART_BYTES).inspect(|it| bytes += it.1.bytes.len());
            let (owners, part): (Vec<_>, Vec<_>) = std::iter::from_fn(next).unzip();
            self.fence()?;
            let replies = self.transact(&part)?;
            self.note_failures(owners.into_iter().map(|nth| &keys[nth].key).zip(replies), &mut failures);
        }
        last.retain(|(nth, _)| !failures.contains_key(&keys[*nth].key));
        // A draft is gone if all its fields have expired. Then its key is right to be gone, too.
        let owners = Vec::from_iter(last.iter().map(|(nth, it)| (!it.is("RENAME")).then_some(&keys[*nth].key)));
        let replies = self.commit(last.into_iter().map(|it| it.1).collect())?;
        self.note_failures(
            owners.into_iter().zip(replies).filter_map(|(key, reply)| Some((key?, reply))),
            &mut failures,
        );
        if !failures.is_empty() {
            self.commit(Vec::new())?;
        }
        Ok(failures.into_values().next())
    }

    /// Makes the keys of failed commands due, and keeps the first reason for each.
    fn note_failures<'a>(
        &mut self,
        replies: impl Iterator<Item = (&'a DatabaseKey, ServerReply)>,
        failures: &mut BTreeMap<&'a DatabaseKey, String>,
    ) {
        for (key, reply) in replies {
            // Only `XCLAIM` answers with an empty array.
            if let Some(why) = reply.error().or((reply.items() == Some(&[])).then_some("an entry is missing")) {
                let text = || format!("{} has refused a write of {key}: {}", self.link.address, OneLine(why));
                failures.entry(key).or_insert_with(text);
                self.ledger.forget(key);
                self.ledger.due.insert(key, ());
            }
        }
    }

    /// Runs commands and stores the ledger, in one transaction. Returns the replies, those to the commands first.
    pub(super) fn commit(&mut self, commands: Vec<ServerCommand>) -> Result<Vec<ServerReply>, ServerFault> {
        self.fence()?;
        // The counts of the period rise all the time, and are not worth a write.
        let is_present =
            |it: &ExportPosition| *it == ExportPosition { period: it.period.clone(), ..self.ledger.position.clone() };
        if commands.is_empty() && !self.ledger.has_unsaved_notes() && self.stored.as_ref().is_some_and(is_present) {
            return self.link.ask(&[&"UNWATCH"]).map(|_| Vec::new());
        }
        self.commit_watched(commands)
    }

    fn commit_watched(&mut self, mut commands: Vec<ServerCommand>) -> Result<Vec<ServerReply>, ServerFault> {
        self.ledger.position.stamp = random_seed();
        commands.extend(self.ledger.save());
        let replies = self.transact(&commands)?;
        self.stored = Some(self.ledger.position.clone());
        Ok(replies)
    }

    /// Removes the ledger.
    pub(super) fn release(&mut self) -> Result<(), ServerFault> {
        self.fence()?;
        self.transact(&[ServerCommand::on(&ledger_key(), "UNLINK", &[])]).map(drop)
    }

    fn transact(&mut self, commands: &[ServerCommand]) -> Result<Vec<ServerReply>, ServerFault> {
        self.link.transact(commands)?.ok_or_else(|| {
            self.was_overtaken = true;
            ServerFault::Passing(Refusal::new(format!(
                "a key of {} has expired or changed meanwhile",
                self.link.address
            )))
        })
    }
}

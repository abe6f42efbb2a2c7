//! The node that an import writes to: reads its keys, and runs writes that fail if another client comes between.
//!
//! Not here: which keys may be written (`ownership`).

use std::convert::Infallible;
use std::hash::RandomState;

use gridkv_engine::Millis;
use gridkv_engine::rdb::{WholeValue, join_parts};
use gridkv_net::feed::random_seed;

use super::fingerprint::ValueFingerprint;
use super::names::scratch_key;
use super::ownership::KeyContent;
use crate::client::{NodeAccess, ServerRole};
use crate::server::{CommandWord, DatabaseKey, ServerCommand, ServerFault, ServerLink, ServerReply};

/// A draft that an import leaves behind expires after this time.
const DRAFT_LIFE_MS: u64 = 3_600_000;
/// A key that changes during so many reads has another writer.
const READS: usize = 3;

/// How a write has ended.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Applied,
    /// Another client or an expiry has come first, so nothing has changed.
    Overtaken,
    /// The node refuses a key, or these keys together, with this error. Nothing has changed.
    Refused(String),
}

pub(super) struct ImportTarget {
    pub(super) link: ServerLink,
    /// The longest word that the node takes.
    pub(super) max_value: usize,
}

impl ImportTarget {
    pub(super) fn open(access: &NodeAccess) -> Result<ImportTarget, ServerFault> {
        let mut link = ServerLink::open_any(access, ServerRole::Node)?;
        if !link.facts.is_gridkv() {
            let hint = "--from names the old server, and --into a node of GridKV";
            return Err(ServerFault::lasting(format!("{} is no node of GridKV", access.node), hint));
        }
        let max_value = link.longest_word()?;
        Ok(ImportTarget { link, max_value })
    }

    /// The time by the node's clock.
    pub(super) fn now(&self) -> Millis {
        crate::import::now().saturating_add_signed(self.link.clock_ahead_ms.unwrap_or(0))
    }

    /// What the node has under these keys.
    pub(super) fn read(&mut self, keys: &[&DatabaseKey], hasher: &RandomState) -> Result<Vec<KeyContent>, ServerFault> {
        let (mut found, mut refusal) = (Vec::new(), None);
        let commands = Vec::from_iter(keys.iter().map(|key| ServerCommand::on(key, "DUMPPART", &[&"0"])));
        self.link.pipeline(&commands, |reply| match reply {
            ServerReply::Text(part) => {
                let Ok(whole) = join_parts::<Infallible>(part, random_seed(), |_| Ok(None));
                found.push(whole.map(|(value, expires_at)| Some(ValueFingerprint::of(&value, expires_at, hasher))));
            }
            ServerReply::Error(error) => refusal = Some(error),
            _ => found.push(Some(None)),
        })?;
        if let Some(error) = refusal {
            return Err(self.link.refused(&error));
        }
        keys.iter().zip(found).map(|(key, found)| found.map_or_else(|| self.read_long(key, hasher), Ok)).collect()
    }

    fn read_long(&mut self, key: &DatabaseKey, hasher: &RandomState) -> Result<KeyContent, ServerFault> {
        let mut part = |start: usize| {
            self.link.run(ServerCommand::on(key, "DUMPPART", &[&start])).map(|reply| reply.text().map(Vec::from))
        };
        for _ in 0..READS {
            let Some(first) = part(0)? else { return Ok(None) };
            if let Some((value, expires_at)) = join_parts(first, random_seed(), &mut part)? {
                return Ok(Some(ValueFingerprint::of(&value, expires_at, hasher)));
            }
        }
        Ok(Some(ValueFingerprint::of_content(random_seed())))
    }

    /// The commands that write a value. With `is_new`, the first one does nothing if the key exists.
    pub(super) fn writes<'a>(
        &self,
        key: &'a DatabaseKey,
        (value, expires_at): (&'a WholeValue, Millis),
        is_new: bool,
    ) -> impl Iterator<Item = ServerCommand> + use<'a> {
        let max_value = self.max_value.max(1);
        let set = value.string().map(|string| {
            let mut words: Vec<&dyn CommandWord> = vec![&string];
            words.extend(is_new.then_some(&"NX" as &dyn CommandWord));
            if expires_at != 0 {
                words.extend([&"PXAT" as &dyn CommandWord, &expires_at]);
            }
            ServerCommand::on(key, "SET", &words)
        });
        set.into_iter().chain(value.parts(expires_at, max_value).map(move |part| {
            let mode: &[u8] = if is_new { b"NX" } else { b"REPLACE" };
            let words = Vec::from_iter([mode].into_iter().chain(part.chunks(max_value)));
            ServerCommand::on(key, "RESTOREPART", &Vec::from_iter(words.iter().map(|word| word as &dyn CommandWord)))
        }))
    }

    /// Sends commands that each make one key, if it is absent. Shows the number and the outcome of each that has one.
    pub(super) fn create(
        &mut self,
        commands: &[ServerCommand],
        mut take: impl FnMut(usize, WriteOutcome),
    ) -> Result<(), ServerFault> {
        let (mut replies, mut fault) = (Vec::new(), None);
        let sent = self.link.pipeline(commands, |reply| replies.push(reply));
        for (nth, reply) in replies.iter().enumerate() {
            match self.outcome(reply) {
                Ok(outcome) => take(nth, outcome),
                Err(error) => fault = Some(error),
            }
        }
        sent.and(fault.map_or(Ok(()), Err))
    }

    /// Makes the next [`ImportTarget::commit`] depend on these keys, which are of one database.
    pub(super) fn watch(&mut self, keys: &[&DatabaseKey]) -> Result<WriteOutcome, ServerFault> {
        let Some((first, rest)) = keys.split_first() else { return Ok(WriteOutcome::Applied) };
        let rest = Vec::from_iter(rest.iter().map(|key| &key.name as &dyn CommandWord));
        self.send_all(&[ServerCommand::on(first, "WATCH", &rest)])
    }

    /// Writes a large collection under another name. Returns the draft, which is whole if the outcome says so.
    pub(super) fn draft(
        &mut self,
        key: &DatabaseKey,
        value: &WholeValue,
    ) -> Result<(DatabaseKey, WriteOutcome), ServerFault> {
        // Within one slot, RENAME need not move the value to another shard.
        let (draft, mut outcome) = (scratch_key(key.database, gridkv::slot_of(&key.name)), WriteOutcome::Applied);
        for part in self.writes(&draft, (value, self.now() + DRAFT_LIFE_MS), false) {
            // A lost connection leaves the draft to its expiry.
            outcome = self.send_all(&[part]).inspect_err(|_| _ = self.discard(&draft))?;
            if outcome != WriteOutcome::Applied {
                break;
            }
        }
        Ok((draft, outcome))
    }

    pub(super) fn discard(&mut self, draft: &DatabaseKey) -> Result<(), ServerFault> {
        self.link.run(ServerCommand::on(draft, "UNLINK", &[])).map(drop)
    }

    /// Runs commands of the selected database as one transaction. Returns its outcome, and if it has run, the error of
    /// each command that has failed in it, with the command's number.
    pub(super) fn commit(
        &mut self,
        commands: &[ServerCommand],
    ) -> Result<(WriteOutcome, Vec<(usize, String)>), ServerFault> {
        // Behind a refused MULTI the commands would run one by one.
        self.link.ask(&[&"MULTI"])?;
        let queued = self.send_all(commands)?;
        let reply = self.link.attempt(&[&"EXEC"])?;
        let errors = reply.items().unwrap_or_default().iter().enumerate();
        let errors = Vec::from_iter(errors.filter_map(|(nth, reply)| Some((nth, reply.error()?.to_owned()))));
        Ok((if queued == WriteOutcome::Applied { self.outcome(&reply)? } else { queued }, errors))
    }

    /// The outcome of the first command that is refused, if any is.
    fn send_all(&mut self, commands: &[ServerCommand]) -> Result<WriteOutcome, ServerFault> {
        let mut refusal = None;
        self.link.pipeline(commands, |reply| refusal = refusal.take().or(reply.error().is_some().then_some(reply)))?;
        refusal.map_or(Ok(WriteOutcome::Applied), |reply| self.outcome(&reply))
    }

    fn outcome(&self, reply: &ServerReply) -> Result<WriteOutcome, ServerFault> {
        match reply {
            ServerReply::Null => Ok(WriteOutcome::Overtaken),
            ServerReply::Error(error) => self.about_keys(error).map(|()| WriteOutcome::Refused(error.clone())),
            _ => Ok(WriteOutcome::Applied),
        }
    }

    /// Fails unless an error is about the keys of its command, so that other keys may pass.
    pub(super) fn about_keys(&self, error: &str) -> Result<(), ServerFault> {
        let is = |starts: &[&str]| starts.iter().any(|start| error.starts_with(start));
        match is(&["ERR", "CROSSSLOT", "EXECABORT"]) && !is(&["ERR unknown", "ERR Protocol"]) && !error.contains("OOM")
        {
            true => Ok(()),
            false => Err(self.link.refused(error)),
        }
    }
}

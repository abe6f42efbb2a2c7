//! The node that an export reads: its feed, whether it has keys, and single keys whole.

use std::time::{Duration, Instant};

use gridkv_engine::collection::{CollectionEdit, CollectionKind};
use gridkv_engine::database::Database;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::rdb::{WholeValue, join_parts};
use gridkv_net::feed::random_seed;

use super::change::{FedEdits, FedValue, kind_named};
use crate::client::{NodeAccess, ServerRole};
use crate::refusal::Refusal;
use crate::server::{CommandWord, DatabaseKey, ServerCommand, ServerFault, ServerLink, ServerReply};

/// The versions of a cluster are at most so far from the clock of one node.
pub(super) const CLOCK_SLACK_MS: u64 = 60_000;
/// The elements of a full part of `DUMPPART`, and the most parts that are asked for in one transaction.
const PART_ELEMENTS: usize = 512;
const MOST_PARTS: usize = 256;

/// A key as it was at one moment.
pub(super) enum SourceValue {
    Gone,
    /// With its expiry, and its version.
    Plain((WholeValue, u64), u64),
    /// The text of a JSON document, with its expiry.
    Json(Vec<u8>, u64),
    /// The `DUMP` of another type whose elements are private, with its expiry.
    Dumped(Vec<u8>, u64),
}

impl SourceValue {
    pub(super) fn as_change(&self) -> FedValue<'_> {
        let (value, expires_at, version) = match *self {
            SourceValue::Gone => return FedValue::Gone { has_expired: false },
            SourceValue::Json(ref text, expires_at) => return FedValue::Json { text, expires_at },
            SourceValue::Dumped(ref payload, expires_at) => return FedValue::Dumped { payload, expires_at },
            SourceValue::Plain((ref value, expires_at), version) => (value, expires_at, version),
        };
        let Some(view) = value.collection() else {
            return FedValue::String { value: value.string().unwrap_or_default(), expires_at };
        };
        let edits = view.iter().map(CollectionEdit::Put).collect();
        FedValue::Edits(FedEdits { kind: view.kind(), is_new: true, is_whole: Some(true), version, expires_at, edits })
    }
}

/// The version in the stamp of a part, whose highest 16 bits are mixed with the number of a node. The others repeat
/// after 49 days, and only a recent version matters.
fn version_of(stamp: u64, latest: u64) -> u64 {
    latest.saturating_sub(latest.wrapping_sub(stamp) % (1 << 48))
}

/// The stamp and the number of all elements, from the head of a part (`engine/src/rdb/parts.rs`).
fn head_of(part: &[u8]) -> Option<(u64, usize)> {
    let [_, stamp, _, total, ..] = part.get(1..)?.as_chunks().0 else { return None };
    Some((u64::from_le_bytes(*stamp), u64::from_le_bytes(*total) as usize))
}

/// The value in the replies about a key's bytes, type and expiry; `None` if it has gone or got another type meanwhile.
fn opaque_value_of(kind: CollectionKind, replies: Vec<ServerReply>) -> Option<SourceValue> {
    let Ok([ServerReply::Text(bytes), name, ServerReply::Number(expiry @ -1..)]) = <[_; 3]>::try_from(replies) else {
        return None;
    };
    let value = if kind == CollectionKind::Json { SourceValue::Json } else { SourceValue::Dumped };
    (kind_named(&name) == Some(kind)).then(|| value(bytes, expiry.max(0) as u64))
}

pub(super) struct ExportSource {
    pub(super) link: ServerLink,
    /// When its facts were asked for.
    asked_at: Instant,
    takes_reports: bool,
}

impl ExportSource {
    pub(super) fn open(access: &NodeAccess) -> Result<ExportSource, ServerFault> {
        let link = ServerLink::open(access, ServerRole::Node)?;
        let mut source = ExportSource { link, asked_at: Instant::now(), takes_reports: true };
        source.check().map(|()| source)
    }

    /// Tells the cluster's monitoring of the lag, or that the export has finished. A node that refuses is not asked
    /// again.
    pub(super) fn report(&mut self, target: &str, lag: Option<Duration>) -> Result<(), ServerFault> {
        if self.takes_reports {
            let lag = lag.map_or("DONE".to_owned(), |lag| lag.as_millis().to_string());
            self.takes_reports = self.link.attempt(&[&"TOOLREPORT", &"EXPORT", &target, &&*lag])?.error().is_none();
        }
        Ok(())
    }

    /// Reads its facts, and checks that it may be exported.
    pub(super) fn check(&mut self) -> Result<(), ServerFault> {
        self.asked_at = Instant::now();
        self.link.read_facts()?;
        let ServerLink { facts, address, .. } = &self.link;
        if !facts.is_gridkv() {
            return Err(ServerFault::lasting(format!("{address} is no node of GridKV"), "check --from and --into"));
        }
        if facts.get("slave_left_out").or(facts.get("cluster_following")).is_some() {
            let hint = "send REPLICAOF NO ONE first: if that server is the target, each write would go round for ever";
            return Err(ServerFault::lasting(format!("{address} follows another server"), hint));
        }
        Ok(())
    }

    /// Fails if a shard has lost data since the last check, so that a lost key does not pass for a deleted one. The
    /// next connection then judges the origin.
    pub(super) fn confirm_reads(&mut self) -> Result<(), ServerFault> {
        let before: Option<u64> = self.link.facts.number("feed_shard_losses");
        self.check()?;
        let now: Option<u64> = self.link.facts.number("feed_shard_losses");
        if now > before {
            return Err(ServerFault::Passing(Refusal::new(format!("a shard of {} has lost data", self.link.address))));
        }
        Ok(())
    }

    fn time_ms(&self) -> u64 {
        self.link.facts.number("server_time_usec").unwrap_or(0) / 1000
    }

    /// A version below those of all writes from now on.
    pub(super) fn horizon(&self) -> u64 {
        Hlc::at(self.time_ms().saturating_sub(CLOCK_SLACK_MS)).0
    }

    /// The reply of `CHANGES`, which may be an error.
    pub(super) fn changes(&mut self, cursor: Option<&str>, may_wait: bool) -> Result<ServerReply, ServerFault> {
        let wait: &[&dyn CommandWord] = if may_wait { &[&"BLOCK", &"200"] } else { &[] };
        let options: &[&dyn CommandWord] = &[&"STRINGS", &"PATCHED", &"PIECES", &"MARKED"];
        self.link.attempt(&[&[&"CHANGES" as &dyn CommandWord, &cursor.unwrap_or("0")][..], wait, options].concat())
    }

    /// Those of the keys that it does not have now.
    pub(super) fn lacking(&mut self, keys: Vec<DatabaseKey>) -> Result<Vec<DatabaseKey>, ServerFault> {
        let is_possible = |key: &DatabaseKey| {
            let database = Database::among(self.link.facts.database_count(), key.database);
            database.is_some_and(|database| database.inner(&key.name).len() <= usize::from(u16::MAX))
        };
        let (asked, mut lacking): (Vec<_>, Vec<_>) = keys.into_iter().partition(is_possible);
        let replies =
            self.link.run_all(&Vec::from_iter(asked.iter().map(|key| ServerCommand::on(key, "EXISTS", &[]))))?;
        lacking.extend(asked.into_iter().zip(replies).filter(|it| it.1 == ServerReply::Number(0)).map(|it| it.0));
        Ok(lacking)
    }

    /// Reads a key whole; `None` if it changes too often for that.
    pub(super) fn value(&mut self, key: &DatabaseKey) -> Result<Option<SourceValue>, ServerFault> {
        let part = |start: usize| ServerCommand::on(key, "DUMPPART", &[&start]);
        let ServerReply::Text(mut first) = self.link.run(part(0))? else {
            return Ok(Some(SourceValue::Gone));
        };
        let kind = first.first().copied().and_then(CollectionKind::from_number);
        if let Some(kind) = kind.filter(|kind| kind.has_private_elements()) {
            return self.opaque_value(key, kind);
        }
        let ((_, total), mut parts) = (head_of(&first).ok_or_else(|| self.link.garbled())?, Vec::new());
        // A transaction shows one moment also of a busy key. Parts begin at known ranks only if elements are short.
        if first[0] != 0 && first.len() < 200 << 10 && (PART_ELEMENTS..MOST_PARTS * PART_ELEMENTS).contains(&total) {
            let all = Vec::from_iter((0..total + PART_ELEMENTS).step_by(PART_ELEMENTS).map(part));
            parts = self.link.transact(&all)?.unwrap_or_default();
            first = parts.first().and_then(ServerReply::text).map_or(first, Vec::from);
        }
        let (stamp, _) = head_of(&first).ok_or_else(|| self.link.garbled())?;
        let value = join_parts(first, random_seed(), |start| {
            match parts.get(start / PART_ELEMENTS).and_then(ServerReply::text) {
                Some(known) if start.is_multiple_of(PART_ELEMENTS) => Ok(Some(known.to_vec())),
                _ => self.link.run(part(start)).map(|reply| reply.text().map(Vec::from)),
            }
        })?;
        let latest = Hlc::at(self.time_ms() + self.asked_at.elapsed().as_millis() as u64 + CLOCK_SLACK_MS);
        // The key may have got such a type between two reads of its first part.
        let value = value.filter(|(value, _)| !value.collection().is_some_and(|it| it.kind().has_private_elements()));
        Ok(value.map(|value| SourceValue::Plain(value, version_of(stamp, latest.0))))
    }

    /// The same for a key that has just had this type, whose elements mean nothing to the target.
    ///
    /// In a transaction the read would hold a core. Without one the expiry may be newer than the value, but only after
    /// a write that the feed has yet to bring, and that replaces the key or makes it due again.
    fn opaque_value(&mut self, key: &DatabaseKey, kind: CollectionKind) -> Result<Option<SourceValue>, ServerFault> {
        let is_json = kind == CollectionKind::Json;
        let (reads, mut replies) = ([if is_json { "JSON.GET" } else { "DUMP" }, "TYPE", "PEXPIRETIME"], Vec::new());
        self.link.pipeline(&reads.map(|name| ServerCommand::on(key, name, &[])), |reply| replies.push(reply))?;
        // These errors of the first read are about this key alone, and must not keep other keys from being copied.
        let is_of_key = |error: &str| ["WRONGTYPE", "OOM", "ERR the stored"].iter().any(|it| error.starts_with(it));
        match replies.iter().find_map(ServerReply::error) {
            Some(error) if !is_of_key(error) => Err(self.link.refused(error)),
            _ => Ok(opaque_value_of(kind, replies)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_that_expires_between_two_reads_is_not_copied_without_its_expiry() {
        let read = |name: &str, expiry| {
            let replies =
                vec![ServerReply::Text(b"1".into()), ServerReply::Text(name.into()), ServerReply::Number(expiry)];
            let SourceValue::Json(_, expires_at) = opaque_value_of(CollectionKind::Json, replies)? else { return None };
            Some(expires_at)
        };
        assert_eq!([7, -1, -2].map(|expiry| read("ReJSON-RL", expiry)), [Some(7), Some(0), None]);
        assert_eq!(read("string", 7), None);
    }

    #[test]
    fn a_recent_version_is_found_in_the_stamp_of_any_node() {
        for (version, node) in [((7 << 48) - 1, 0), ((7 << 48) - 1, 1023), ((7 << 48) + 5, 3)] {
            assert_eq!(version_of(version ^ node << 48, version + 9000), version);
        }
    }
}

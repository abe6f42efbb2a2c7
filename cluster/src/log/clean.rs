//! Which keys a read under a [lease](super::lease) may see, and which cached values a new record outdates.
//!
//! A key is *clean* if no record of the tail changes it, no transaction holds it, and it has not expired. A primary's
//! store shows its tail, and a replica's does not. Another copy may know that such a record is committed.

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::journal::Changes;
use gridkv_engine::ledger::is_hidden;
use gridkv_engine::store::{Store, key_of};

use super::api::RequestRunner;
use super::context::ShardContext;
use super::copy::ShardCopy;
use super::origins::is_step;
use super::record::LogRecord;
use crate::planted::{Bug, Planted};

/// More records or bytes than these are not searched: they count as a change of all keys.
const MOST_RECORDS: u64 = 64;
const MOST_BYTES: usize = 64 << 10;

/// The keys that a record changes. `None` stands for any: a step may lock keys, and a flush names none.
fn keys_of<'a>(record: &LogRecord<'a>) -> impl Iterator<Item = Option<&'a [u8]>> + use<'a> {
    Changes::new(record.changes).map(|change| key_of(&change.ok()?).filter(|key| !is_hidden(key)))
}

impl ShardCopy {
    /// Whether a record that the store does not show may change this key; for `None`, whether it may change any.
    #[inline]
    pub(super) fn awaits_change(&self, key: Option<&[u8]>) -> bool {
        self.applied < self.log.last().index && self.search_unapplied(key)
    }

    #[inline(never)]
    fn search_unapplied(&self, key: Option<&[u8]>) -> bool {
        let (log, last) = (&self.log, self.log.last().index);
        last - self.applied > MOST_RECORDS
            || log.bytes_until(last) - log.bytes_until(self.applied) > MOST_BYTES
            || (self.applied + 1..=last).flat_map(|at| keys_of(&log.record(at))).any(|it| it.is_none() || it == key)
    }

    #[inline]
    pub(super) fn is_clean(
        &self,
        (store, wall): (&mut Store, Millis),
        (shard, hash, key): (ShardId, KeyHash, &[u8]),
        planted: Planted,
    ) -> bool {
        let is_changing = self.awaits_change(Some(key))
            || store.recorder().undo_bytes(shard) > 0 && store.recorder().is_uncommitted(hash);
        let is_locked = store.entries().has_ledger(shard) && store.is_barred(hash, key);
        let has_expired = store.entries().has_expiring(shard) && store.has_expired(hash, key, wall);
        (!is_changing || planted.has(Bug::ReadShowsUnsettled))
            && (!is_locked || planted.has(Bug::LeasedReadIgnoresLock))
            && (!has_expired || planted.has(Bug::LeasedReadExpires))
    }

    /// Whether all keys that a read names are clean.
    pub(super) fn are_clean(&self, cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, read: &[u8]) -> bool {
        let mut are_clean = true;
        runner.keys(read, &mut |key| {
            let hash = cx.store.locate(key);
            are_clean = are_clean
                && cx.view.shard(hash) == cx.shard
                && self.is_clean((cx.store, cx.now.wall), (cx.shard, hash, key), cx.core.planted);
        });
        are_clean
    }
}

/// Whether a read looks only at keys that it names. No other uses a lease: deletions by a pattern rest on scans.
pub(super) fn names_its_keys(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, read: &[u8]) -> bool {
    let mut has_keys = false;
    runner.keys(read, &mut |_| has_keys = true);
    has_keys && !runner.sees_all_keys(cx.store, cx.shard, read, cx.now.wall) || cx.core.planted.has(Bug::LeasedWalk)
}

/// Takes the keys of a new record from the threads' caches, before any other node learns that this copy has it.
#[inline(never)]
pub(super) fn outdate_caches(cx: &mut ShardContext<'_>, record: &LogRecord<'_>) {
    if is_step(record.id) && cx.core.planted.has(Bug::LockKeepsStamp) || cx.core.planted.has(Bug::RecordKeepsStamp) {
        return;
    }
    if record.changes.len() > MOST_BYTES || !cx.store.observers().has_stamps() {
        return cx.core.leases.hide(cx.shard);
    }
    for key in keys_of(record) {
        match key.map(|key| cx.store.locate(key)) {
            None => cx.core.leases.hide(cx.shard),
            hash => cx.store.observers_mut().outdate(hash),
        }
    }
}

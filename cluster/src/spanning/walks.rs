//! Reads that name no key, such as a step of a scan, and the locks that they wait for.
//!
//! A transaction is answered even if a shard is late with its share. But that shard then has its lock. So such a read
//! waits for the locks that it finds at first, and for no later one. It claims nothing, so it holds up no transaction.
//! It also waits while the shard has a flush mark.
//!
//! Not here: reads of named keys, and writes (`log/steps.rs`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::coding::take_u64;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::step::{HOLDER, PATIENCE_MS, TryField, TxnTry};
use crate::ids::NodeNo;

/// Most reads of a core whose locks are noted. A further one waits until its shard has none.
const MOST_WALKS: usize = 4096;
/// A read that is older looks anew.
const KEPT_MS: Millis = 10_000;

/// A shard with its term, and the origin and the id of a read.
pub(crate) type WalkName = (ShardId, u64, NodeNo, u64);

/// The locks that a read has found in a shard, as far as they are left.
#[derive(Clone, Debug)]
pub(crate) struct FoundLocks(Vec<TryField>);

impl FoundLocks {
    pub(crate) fn in_shard(store: &mut Store, shard: ShardId) -> FoundLocks {
        let fields = store.ledger(shard).into_iter().flat_map(|ledger| ledger.iter());
        let names = fields.filter_map(|field| TryField::try_from(field.name).ok());
        FoundLocks(names.filter(|name| name[0] == HOLDER).collect())
    }

    /// Whether the shard still has any of them.
    pub(crate) fn remain(&mut self, store: &mut Store, shard: ShardId) -> bool {
        self.0.retain(|lock| store.ledger(shard).is_some_and(|ledger| ledger.get(lock).is_some()));
        !self.0.is_empty()
    }
}

/// The reads that wait on one core, each with its end and the locks that are left of those it has found.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitingWalks(BTreeMap<WalkName, (Millis, FoundLocks)>);

impl WaitingWalks {
    /// Whether a read must wait. The store shows all that was committed before the read began.
    pub(crate) fn must_wait(&mut self, store: &mut Store, name: WalkName, now: Millis) -> bool {
        let (known, is_flushing) = (self.0.remove(&name), store.flushed_database(name.0).is_some());
        let (until, mut locks) = known.unwrap_or_else(|| (now + KEPT_MS, FoundLocks::in_shard(store, name.0)));
        let waits = locks.remain(store, name.0) || is_flushing;
        if waits && self.0.len() < MOST_WALKS {
            self.0.insert(name, (until, locks));
        }
        waits
    }

    /// Whether any may wait in a shard.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.0.range((shard, 0, NodeNo(0), 0)..).next().is_some_and(|(name, _)| name.0 == shard)
    }

    /// Drops the notes of a shard's reads that have ended in another way.
    #[inline]
    pub(crate) fn expire(&mut self, shard: ShardId, now: Millis) {
        if self.has(shard) {
            self.0.retain(|name, (until, _)| name.0 != shard || now < *until);
        }
    }
}

/// Whether a shard has a lock that may stay for long, by this wall clock. A read that can tell its client that it is
/// incomplete should do so, and not wait.
pub fn has_old_lock(store: &mut Store, shard: ShardId, wall: Millis) -> bool {
    let is_old = |mut holder: &[u8]| {
        TxnTry::take(&mut holder).and_then(|_| take_u64(&mut holder)).is_some_and(|at| at.abs_diff(wall) >= PATIENCE_MS)
    };
    store.ledger(shard).is_some_and(|all| all.iter().any(|it| it.name.first() == Some(&HOLDER) && is_old(it.value)))
        || store.flushed_database(shard).is_some()
}

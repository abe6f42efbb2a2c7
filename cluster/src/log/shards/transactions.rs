//! What the driver of a core needs for [transactions over several shards](crate::spanning).
//!
//! Not here: what a primary does with a step (`steps`).

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::LogShards;
use crate::ids::Now;
use crate::log::api::{LogRequest, RequestKind};
use crate::log::origins::OF_STEP;
use crate::planted::Bug;
use crate::quorum::Level;
use crate::spanning::step::TxnStep;
use crate::spanning::{LockTables, OverdueTxn, locked_by};

impl LogShards {
    /// Begins a [step](crate::spanning::step::TxnStep) in the shard of a hash. It ends like any write, after its commit
    /// at least. The steps that one core begins on a shard run in that order, each at most once.
    ///
    /// From now on no read of this core and no cache shows the keys of a share as they were before it.
    pub fn begin_step(
        &mut self,
        now: Now,
        store: &mut Store,
        token: u64,
        (hash, level): (KeyHash, Level),
        step: &[u8],
    ) {
        let request = LogRequest { token, hash, kind: RequestKind::Conditional, level, bytes: &[step] };
        self.begin_in(OF_STEP, now, request, |_| {});
        let Some(txn) = TxnStep::try_of_share(step) else { return };
        let (shard, at) = (self.view.shard(hash), self.place_of(hash));
        self.shards[at].requests.last_share = self.requests.last_id | OF_STEP;
        self.core.hot.forget(store, shard, None);
        if store.observers().has_stamps() && self.view.map.placement(shard).names(self.view.me) {
            let shows_locks = self.shards[at].copy.shows(self.shards[at].requests.seen);
            match locked_by(store, shard, &txn).filter(|_| shows_locks) {
                Some(hashes) => hashes.into_iter().for_each(|hash| store.observers_mut().outdate(Some(hash))),
                None => store.observers_mut().outdate(None),
            }
        }
    }

    /// The same for a release whose client has waited for it in vain. That client's reads wait for the share, so it
    /// stays under way until it has run or this incarnation ends. The driver must bound how many there are.
    pub fn begin_owed_step(&mut self, now: Now, store: &mut Store, token: u64, to: (KeyHash, Level), step: &[u8]) {
        self.begin_step(now, store, token, to, step);
        let begun = self.requests.get_mut(self.requests.last_id | OF_STEP).expect("a request ends only in a turn");
        begun.is_owed = !self.core.planted.has(Bug::OwedShareGivesUp);
    }

    /// Whether this core has begun a share in a shard that has not ended.
    #[inline]
    pub(super) fn owes_share(&self, shard: ShardId) -> bool {
        self.place(shard).is_some_and(|at| self.shards[at].requests.owes_share(&self.requests, shard, u64::MAX))
    }

    /// Whether a [bulk](crate::spanning::step::TxnTry::is_bulk) transaction has lately had locks on this core.
    pub fn has_bulk(&self, now: Millis) -> bool {
        now < self.core.locks.bulk_until
    }

    /// Whether [`LogShards::take_overdue`] has any.
    #[inline]
    pub fn has_overdue(&self) -> bool {
        !self.core.locks.overdue.is_empty()
    }

    /// The transactions that the driver must [finish](crate::spanning::coordinator::finish). One that stays open comes
    /// again.
    pub fn take_overdue(&mut self) -> Vec<OverdueTxn> {
        std::mem::take(&mut self.core.locks.overdue)
    }

    /// Until that time this core's primaries give no transaction its first lock, so that the open ones come to an end.
    /// As the lead of a sequencer it begins no batch.
    pub fn pause_transactions(&mut self, until: Millis) {
        self.core.locks.paused_until = until;
        self.batches.is_due |= self.batches.is_waiting();
    }

    /// A shard with a lock whose primary is this core.
    pub fn locked_shard(&self, store: &mut Store) -> Option<ShardId> {
        let mut led = self.shards.iter().filter(|shard| shard.as_primary().is_some()).map(|shard| shard.id);
        led.find(|shard| LockTables::has_locks(store, *shard))
    }
}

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
use crate::quorum::Level;
use crate::spanning::{LockTables, OverdueTxn};

impl LogShards {
    /// Begins a [step](crate::spanning::step::TxnStep) in the shard of a hash. It ends like any write, after its commit
    /// at least. The steps that one core begins on a shard run in that order, each at most once.
    pub fn begin_step(&mut self, now: Now, token: u64, (hash, level): (KeyHash, Level), step: &[u8]) {
        let request = LogRequest { token, hash, kind: RequestKind::Conditional, level, bytes: &[step] };
        self.begin_in(OF_STEP, now, request, |_| {});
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
    pub fn pause_transactions(&mut self, until: Millis) {
        self.core.locks.paused_until = until;
    }

    /// A shard with a lock whose primary is this core.
    pub fn locked_shard(&self, store: &mut Store) -> Option<ShardId> {
        let mut led = self.shards.iter().filter(|shard| shard.as_primary().is_some()).map(|shard| shard.id);
        led.find(|shard| LockTables::has_locks(store, *shard))
    }
}

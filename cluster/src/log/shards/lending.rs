//! A core's part in a batch [on lent keys](crate::generation::lent): it lends its keys, and later takes over their
//! changes.
//!
//! A shard is held and closed from its first loan on, so nothing expires or is evicted in it. It is held even if its
//! key is refused: each core that the lead has asked writes a part.
//!
//! Not here: writing the parts (`batches`).

use gridkv_engine::Millis;
use gridkv_engine::store::{ShardRole, Store};

use super::LogShards;
use super::turns::LentDriver;
use crate::generation::lent::{CoreLoan, LoanOrder};
use crate::generation::{BorrowedKey, KeyWish, LentChanges, PieceRefusal};
use crate::log::api::{RequestKind, RequestRun, RequestRunner};
use crate::log::context::ShardContext;
use crate::log::copy::ShardCopy;
use crate::planted::Bug;

/// A core copies so many bytes for one order, and refuses the further keys.
const MOST_COPIED: usize = 4 << 20;
/// No larger value is lent to another node, which would need a copy of all of it.
const MOST_SENT: usize = 128 << 10;

impl LogShards {
    /// Whether an order wants a key of a shard that has closed since an earlier round, as for a flush. That shard could
    /// write no part, so the watermark would never pass the batch.
    pub(super) fn wants_closed_shard(&self, store: &Store, order: &LoanOrder) -> bool {
        let mut shards = order.wishes.iter().map(|wish| store.keyspace().shard(store.locate(&wish.key)));
        store.recorder().has_closed_shards()
            && shards.any(|shard| store.recorder().role(shard) == ShardRole::Closed && !self.core.batch.held.has(shard))
    }

    /// Answers an order.
    pub(super) fn lend(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, order: LoanOrder) -> CoreLoan {
        let core = self.batches.name.unwrap_or_default();
        if !self.closing.is_empty() {
            return CoreLoan { core, keys: None };
        }
        // It may evict, so it comes before the shards are held.
        let is_full = driver.store.budget().is_disk_full() || driver.store.is_full(order.wall);
        self.record_upkeep(driver);
        order.homes.iter().for_each(|home| self.core.batch.held.add(*home));
        let (mut loan, mut room) = (Vec::with_capacity(order.wishes.len()), if is_full { 0 } else { MOST_COPIED });
        for wish in order.wishes {
            self.step(self.place_of(driver.store.locate(&wish.key)), driver, |shard, cx, _, runner| {
                let borrowed = lend_key(cx, &shard.copy, runner, (&wish, order.wall), &mut room);
                loan.push((wish.key, borrowed));
                false
            });
        }
        CoreLoan { core, keys: Some(loan) }
    }

    /// Makes the changes of a verdict. The parts follow at once, and choose the roles of the shards again.
    pub(super) fn take_over(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, changes: LentChanges) {
        for entry in &changes.entries {
            let shard = driver.store.keyspace().shard(driver.store.locate(&entry.key));
            assert!(self.core.batch.held.has(shard), "only a lent key is changed");
            driver.store.set_role(shard, ShardRole::Open);
        }
        let wall = self.batches.lent_at;
        driver.store.without_limits(|store| driver.runner.take_over(store, changes, wall));
        self.close_held(driver.store);
    }
}

fn lend_key(
    cx: &mut ShardContext<'_>,
    copy: &ShardCopy,
    runner: &mut impl RequestRunner,
    (KeyWish { key, check }, wall): (&KeyWish, Millis),
    room: &mut usize,
) -> BorrowedKey {
    let (shard, hash, kind) = (cx.shard, cx.store.locate(key), RequestKind::Sequenced);
    cx.core.batch.held.add(shard);
    if !cx.core.planted.has(Bug::HeldShardIsOpen) && cx.store.recorder().role(shard) != ShardRole::Closed {
        cx.store.set_role(shard, ShardRole::Closed);
    }
    let is_computed = cx.store.is_preparing() && cx.store.waits_for_prepared(hash);
    let entry = match () {
        () if cx.store.is_barred(hash, key) => Err(PieceRefusal::Contended),
        () if *room == 0 || is_computed || cx.shortage(0).is_some() => Err(PieceRefusal::Unfit),
        // The batch decides by its own time what has expired.
        () => cx.store.lend(key.clone(), true, 0).map_err(|_| PieceRefusal::Unfit),
    };
    let is_sent = cx.view.map.sequencer() != Some(cx.view.me);
    let bytes = entry.as_ref().map_or(0, |entry| if is_sent { entry.bytes() } else { entry.copied_bytes() });
    let entry = if bytes > *room || is_sent && bytes > MOST_SENT { Err(PieceRefusal::Unfit) } else { entry };
    *room = room.saturating_sub(if is_sent { bytes.min(MOST_SENT) } else { bytes });
    let run = RequestRun { store: cx.store, shard, kind, request: check, wall, token: None, history: copy };
    BorrowedKey { entry, remarks: runner.look_at_loan(run, key), floor: cx.store.layout_floor(shard) }
}

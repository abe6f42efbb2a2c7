//! The log's part in [transactions over several shards](crate::spanning): which requests wait for a lock, and what a
//! step may take.
//!
//! A plain write or a linearizable read of a locked key waits at the primary, and a replica forwards such a read. The
//! later writes of the same origin wait behind a write. Reads pass it, and so do steps.
//!
//! A transaction may be answered before its shares have run. So a read that names no key waits for
//! [the locks that it finds](crate::spanning::walks), and such a write for all. Reads that may be old and barriers wait
//! only for the shares that their own core has begun.
//!
//! Not here: what a step does to the ledger (`spanning/table.rs`), and its record (`primary`).

use gridkv_engine::Millis;
use gridkv_engine::store::Store;

use super::api::{DiskRoom, RequestKind, RequestRun, RequestRunner, SHORT_REPLY, ShardHistory};
use super::context::{ShardContext, USUAL_REPLY};
use super::copy::ShardCopy;
use super::wire::{Demand, Forward};
use crate::ids::NodeNo;
use crate::planted::Bug;
use crate::spanning::step::{ShardShare, StepReply, TxnStep, TxnTry};
use crate::spanning::{LockTables, StepEffect, StepPlace, drop_lock, drop_locks, has_bulk_lock};

/// The record of a staged share may exceed the usual limit by so many times the share's length.
const RECORD_PER_STAGED: u64 = 2;

/// Whether a linearizable read names a locked key.
#[inline]
pub(super) fn meets_lock(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    cx.store.entries().has_ledger(cx.shard)
        && !cx.core.planted.has(Bug::ReadIgnoresLock)
        && is_locked(cx, runner, request)
}

#[inline(never)]
fn is_locked(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    let mut is_locked = false;
    runner.keys(request, &mut |key| {
        let hash = cx.store.locate(key);
        is_locked = is_locked || cx.view.shard(hash) == cx.shard && cx.store.is_barred(hash, key);
    });
    is_locked
}

/// Whether the linearizable read of an origin with this id names no key, and must wait for a lock.
#[inline]
pub(super) fn walk_waits(
    cx: &mut ShardContext<'_>,
    runner: &mut impl RequestRunner,
    (origin, id): (NodeNo, u64),
    request: &[u8],
) -> bool {
    cx.store.entries().has_ledger(cx.shard)
        && !cx.core.planted.has(Bug::WalkIgnoresLocks)
        && runner.sees_all_keys(cx.store, cx.shard, request, cx.now.wall)
        && cx.core.locks.walks.must_wait(cx.store, (cx.shard, cx.term, origin, id), cx.now.mono)
}

/// Whether a read that may be old could miss a share of its core. `shows_locks` if this copy has that core's locks.
#[cold]
pub(super) fn may_miss_share(
    cx: &mut ShardContext<'_>,
    runner: &mut impl RequestRunner,
    request: &[u8],
    shows_locks: bool,
) -> bool {
    let mut may_miss = runner.sees_all_keys(cx.store, cx.shard, request, cx.now.wall);
    match shows_locks {
        true => may_miss |= is_locked(cx, runner, request),
        false => runner.keys(request, &mut |_| may_miss = true),
    }
    may_miss && !cx.core.planted.has(Bug::ReadPassesOwedShare)
}

/// Whether a plain request must wait at its primary. If so, it claims its keys.
#[inline]
pub(super) fn awaits_lock(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &Forward<'_>) -> bool {
    cx.store.entries().has_ledger(cx.shard) && claims_keys(cx, runner, request)
}

#[inline(never)]
fn claims_keys(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &Forward<'_>) -> bool {
    // With full disks no transaction can end before a deletion.
    let has_room = cx.shortage(0).is_none_or(|shortage| shortage.room <= DiskRoom::Removals);
    let waits = match request.kind {
        RequestKind::Conditional if runner.sees_all_keys(cx.store, cx.shard, request.bytes, cx.now.wall) => {
            let waits = has_room && LockTables::has_locks(cx.store, cx.shard);
            waits.then(|| cx.core.locks.on_waiting(cx.shard, cx.term, None));
            return waits;
        }
        RequestKind::Read => request.demand == Demand::Commit && meets_lock(cx, runner, request.bytes),
        RequestKind::Blind | RequestKind::Conditional => {
            !cx.core.planted.has(Bug::WriteIgnoresLock) && is_locked(cx, runner, request.bytes)
        }
        // It would take the ledger along.
        RequestKind::Clear if has_room => {
            cx.core.locks.on_waiting(cx.shard, cx.term, None);
            return true;
        }
        _ => false,
    };
    if waits {
        let claim_ms = runner.claim_ms(request.bytes);
        runner.keys(request.bytes, &mut |key| {
            let key = Some(cx.store.locate(key));
            cx.core.locks.on_waiting(cx.shard, cx.term, key);
            cx.core.locks.claim_at_release(cx.shard, cx.term, key, claim_ms);
        });
    }
    waits
}

/// Whether a planted bug answers this step before its commit.
#[inline]
pub(super) fn is_answered_early(cx: &ShardContext<'_>, step: &[u8]) -> bool {
    cx.core.planted.has(Bug::GrantBeforeCommit) && matches!(TxnStep::read(step), Some((_, TxnStep::Lock(_))))
        || cx.core.planted.has(Bug::OutcomeBeforeCommit)
            && matches!(TxnStep::read(step), Some((_, TxnStep::Commit { .. })))
}

/// Whether a step runs the commands of a share.
pub(super) fn runs_share(step: &[u8]) -> bool {
    matches!(TxnStep::read(step), Some((_, TxnStep::Commit { .. } | TxnStep::Release(_))))
}

/// The record of a step.
pub(super) enum StepRecord {
    Plain,
    /// It empties the shard.
    Clear,
    /// Each copy confirms it only when its disk has it.
    Synced,
}

/// Runs a step, which `is_own` if this core has begun it. Returns its reply.
pub(super) fn run(
    cx: &mut ShardContext<'_>,
    copy: &mut ShardCopy,
    runner: &mut impl RequestRunner,
    request: &[u8],
    is_own: bool,
) -> (Vec<u8>, StepRecord) {
    let Some((txn, step)) = TxnStep::read(request) else {
        return (StepReply::NotNow.to_bytes(), StepRecord::Plain);
    };
    let shortage = cx.shortage(0).map(|shortage| shortage.room);
    let StepEffect { mut reply, mut frees, clears } = match step {
        // Its driver runs plain requests without a look at locks.
        TxnStep::Lock(_) | TxnStep::Commit { .. } if cx.core.is_solo => StepReply::NotNow.into(),
        TxnStep::Lock(_) if shortage > Some(DiskRoom::Removals) => StepReply::NoRoom.into(),
        TxnStep::Stage(..) if shortage > Some(DiskRoom::Removals) => StepReply::NoRoom.into(),
        _ => {
            let before = shortage.map(|room| cx.store.budget_mut().begin_shortage(room == DiskRoom::Removals));
            let effect = run_in_table(cx, copy, runner, &txn, &step);
            before.into_iter().for_each(|before| cx.store.budget_mut().end_shortage(before));
            effect
        }
    };
    let staged = match step {
        TxnStep::Release(ShardShare::Staged(length)) | TxnStep::Commit { own: ShardShare::Staged(length), .. } => {
            length
        }
        _ => 0,
    };
    let most = cx.core.limits.record_bytes.saturating_add(staged.saturating_mul(RECORD_PER_STAGED) as usize);
    if cx.store.recorder().untaken_changes(cx.shard).len() > most {
        copy.undo_request(cx);
        frees = matches!(step, TxnStep::Release(_)) && drop_lock(cx.store, cx.shard, &txn, cx.now.wall).is_some();
        reply = StepReply::TooLarge.to_bytes();
    }
    if matches!(&step, TxnStep::Release(share) if share.runs()) && !cx.core.planted.has(Bug::ReplyNotKept) {
        reply = cx.core.locks.replies.on_release((cx.shard, cx.term), &txn, cx.now.mono, reply);
    }
    if !is_own && reply.len() > cx.core.limits.message_bytes {
        // For `Resolve` the other reply would mean that there is no outcome.
        reply = if matches!(step, TxnStep::Resolve(_)) { StepReply::NotNow } else { StepReply::Absent }.to_bytes();
    }
    if frees && cx.core.locks.is_awaited(cx.shard) {
        cx.core.unfinished.push(cx.shard);
    }
    let is_synced =
        txn.layout == TxnTry::CHANGES_LAYOUT && reply.len() <= SHORT_REPLY && !cx.core.planted.has(Bug::MoveNotSynced);
    (
        reply,
        if clears {
            StepRecord::Clear
        } else if is_synced {
            StepRecord::Synced
        } else {
            StepRecord::Plain
        },
    )
}

fn run_in_table(
    cx: &mut ShardContext<'_>,
    copy: &ShardCopy,
    runner: &mut impl RequestRunner,
    txn: &TxnTry,
    step: &TxnStep<'_>,
) -> StepEffect {
    let (shard, history): (_, &dyn ShardHistory) = (cx.shard, copy);
    let [memory, disk] = cx.full_nodes();
    let run = &mut |store: &mut Store, request: &[u8], wall: Millis| {
        let (mut reply, kind) = (Vec::new(), RequestKind::Conditional);
        runner.run(RequestRun { store, shard, kind, request, wall, token: None, history }, &mut reply);
        if reply.len() > USUAL_REPLY {
            runner.name_full_node(request, memory, disk, &mut reply);
        }
        reply
    };
    let (store, planted) = (&mut *cx.store, cx.core.planted);
    cx.core.locks.on_step(
        &mut StepPlace { store, shard, term: cx.term, now: cx.now, view: cx.view, planted, run },
        txn,
        step,
    )
}

/// Whether a request that is late is a step of a bulk transaction, or may have waited for one.
pub(super) fn is_held_up_by_bulk(cx: &ShardContext<'_>, request: &[u8]) -> bool {
    cx.now.mono < cx.core.locks.bulk_until || TxnStep::try_of(request).is_some_and(|txn| txn.is_bulk())
}

/// Looks for overdue transactions. Returns whether any is open, so that the core must tick on.
#[inline]
pub(super) fn on_tick(cx: &mut ShardContext<'_>, is_serving: bool) -> bool {
    if cx.store.entries().has_ledger(cx.shard) {
        let until = cx.now.mono + cx.core.limits.timeout_ms;
        if cx.core.locks.bulk_until < until && has_bulk_lock(cx.store, cx.shard, cx.view) {
            cx.core.locks.bulk_until = until;
        }
    }
    let is_open = cx.store.entries().has_ledger(cx.shard) && cx.placement().primary == cx.view.me;
    if !is_open || !is_serving || cx.core.planted.has(Bug::NoRecovery) {
        cx.core.locks.on_quiet(cx.shard, cx.now.mono);
    } else if cx.core.planted.has(Bug::LocksNotReplicated) && !cx.core.locks.has_term(cx.shard, cx.term) {
        drop_locks(cx.store, cx.shard, cx.now.wall);
    } else {
        cx.core.locks.on_tick(cx.store, (cx.shard, cx.term), cx.view, cx.now.mono);
    }
    is_open
}

//! The change feed of the whole cluster: asks all shards, for `CHANGES` and for the crate.
//!
//! ```text
//!   plan ── questions ──▶ the core of each shard ─┬─ solo: its own backlog
//!        ◀─ answers ─────                         └─ a linearizable read of the log, on any replica
//! ```
//!
//! Nothing is kept of a reader between two reads, and no writer knows of readers: one that waits asks again.
//!
//! | file | contains |
//! |---|---|
//! | `plan` | which shards are asked for how much, and the next cursor |
//! | `batch` | what a reader gets |
//! | `command` | `CHANGES` |
//!
//! Not here: what a shard answers ([`crate::data::feed`]).

pub(crate) mod batch;
pub(super) mod command;
mod plan;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use futures_lite::future::Boxed;
use gridkv_engine::hash::ShardId;
use gridkv_engine::together::layout::GroupLayout;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};

pub(crate) use plan::slots_of;

use crate::cluster::Level;
use crate::cluster::requests::{OrderReply, ShardOrder};
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, all_logged, on_core};
use crate::data::feed::cursor::ChangeCursor;
use crate::data::feed::wire::{FeedAsk, FeedQuestion};
use crate::data::{CoreState, feed};
use crate::{clock, executor};
use batch::{Change, ChangeBatch};
use plan::FeedPlan;

/// The usual room of a batch, and the least.
pub(crate) const BATCH_BYTES: usize = 1 << 20;
const LEAST_BYTES: usize = 1 << 10;
/// A change is in memory as an answer, as a [`Change`] and in the reply; a short one takes more room in the last two.
const COPIES: usize = 4;
/// Most reads that one core has under way.
const MOST_READS: usize = 128;
/// After so long a read ends if it waits on a full core, as its client may be gone; or if a shard has failed, as each
/// further one may take a whole timeout.
const SHORT_WAIT: Duration = Duration::from_secs(1);
/// The pause between two looks doubles from the first to the second, which holds for each 1024 shards.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(16));

const TOO_MANY: &str = "TRYAGAIN too many readers of the change feed wait on this core: use fewer, or another node";
const NO_LOG: &str = "ERR the change feed needs the replicated log, and this node is leaderless or not a member yet; \
                      `gridkv-node admin replication log` switches a leaderless cluster";

/// One read.
#[derive(Debug)]
pub(crate) struct FeedRead {
    pub(crate) cursor: ChangeCursor,
    /// Bytes of changes, about.
    pub(crate) bytes: usize,
    /// How long it waits if there are none.
    pub(crate) patience: Duration,
    pub(crate) wants_patches: bool,
}

/// Counts as a read under way until it is dropped.
struct CountedRead<'a> {
    core: &'a CoreRc,
    is_blocked: bool,
}

impl Drop for CountedRead<'_> {
    fn drop(&mut self) {
        let feed = &mut self.core.state.borrow_mut().feed;
        feed.under_way -= 1;
        feed.blocked -= usize::from(self.is_blocked);
    }
}

/// Reads a batch. With `reserved` it is a client's, whose memory is limited. `check_rights` follows each look, so a
/// reader gets nothing that was written after it lost them.
///
/// # Errors
/// The text for the reader, whose cursor still holds.
pub(crate) async fn read(
    core: &CoreRc,
    FeedRead { cursor, bytes, patience, wants_patches }: FeedRead,
    mut reserved: Option<&mut Reservation>,
    check_rights: impl Fn() -> Result<(), String>,
) -> Result<ChangeBatch, String> {
    if core.state.borrow().feed.under_way >= MOST_READS {
        return Err(TOO_MANY.to_owned());
    }
    core.state.borrow_mut().feed.under_way += 1;
    let mut counted = CountedRead { core, is_blocked: false };
    let (keyspace, until) = (core.topology.owners.keyspace_by_names(), Instant::now() + patience);
    core.state.borrow().settings.facts.feed_read_at.store(clock::unix_ms(), Ordering::Relaxed);
    let plan = FeedPlan::new(keyspace, source_of(core)?, cursor, wants_patches);
    let mut plan = if core.topology.flushes.is_shared() { plan.in_cluster() } else { plan };
    let (mut pause, longest) = (Duration::ZERO, PAUSES.1 * u32::from(keyspace.shards.get()).div_ceil(1024));
    loop {
        // Each step of a move would reset the reader.
        let awaits_keys = plan.may_wait() && core.topology.owners.rules().layout().is_some_and(GroupLayout::is_moving);
        if !awaits_keys {
            look(core, &mut plan, bytes, reserved.as_deref_mut(), !pause.is_zero()).await?;
        }
        check_rights()?;
        let left = until.saturating_duration_since(Instant::now());
        let gives_way = patience - left >= SHORT_WAIT && core.state.borrow().feed.under_way >= MOST_READS;
        if !plan.is_quiet() && !awaits_keys || left.is_zero() || gives_way || core.stopping() {
            break;
        }
        if reserved.is_some() && !std::mem::replace(&mut counted.is_blocked, true) {
            core.state.borrow_mut().feed.blocked += 1;
        }
        reserved.iter_mut().for_each(|reserved| **reserved = Reservation::default());
        pause = (2 * pause).clamp(PAUSES.0, longest);
        executor::sleep(pause.min(left)).await;
    }
    let batch = plan.finish()?;
    if !batch.changes.is_empty() && !all_logged(core).await {
        return Err(ASK_ANOTHER.to_owned());
    }
    let metrics = &mut core.state.borrow_mut().metrics;
    metrics.feed_changes += batch.changes.len() as u64;
    metrics.feed_resets += batch.changes.iter().filter(|change| matches!(change, Change::Reset { .. })).count() as u64;
    Ok(batch)
}

/// A number for this cluster, which its cursors carry.
fn source_of(core: &CoreRc) -> Result<u64, String> {
    let cluster = core.replicated_log().map(|log| log.view().map.cluster);
    let cluster = cluster.or(core.state.borrow().solo.then_some(0)).ok_or(NO_LOG)?;
    // Solo cores need no name: their terms are random. But a reset must cover the slots that the reader was told of.
    Ok(cluster ^ u64::from(core.topology.owners.keyspace_by_names().by_slots))
}

/// Asks the shards until the batch is complete. `is_waiting`: they had nothing a moment ago.
async fn look(
    core: &CoreRc,
    plan: &mut FeedPlan,
    mut bytes: usize,
    mut reserved: Option<&mut Reservation>,
    is_waiting: bool,
) -> Result<(), String> {
    let budget = core.state.borrow().mesh.budget().clone();
    let mut reserve = |need| {
        let Some(reserved) = &mut reserved else { return Ok(()) };
        if budget.grant(reserved, need, Urgency::Next) { Ok(()) } else { Err(budget.refusal(reserved, need)) }
    };
    while let Err(refusal) = reserve(MemoryNeed::of(COPIES * bytes)) {
        bytes = Some(bytes / 2).filter(|half| *half >= LEAST_BYTES).ok_or(refusal)?;
    }
    plan.look(bytes, clock::random_seed());
    let begun = Instant::now();
    loop {
        let mut refusal = None;
        let round =
            plan.next_round(|long| reserve(MemoryNeed::of_value(2 * long)).map_err(|it| refusal = Some(it)).is_ok());
        refusal.into_iter().for_each(|why| plan.fail(why));
        if round.is_empty() {
            return Ok(());
        }
        for (shard, answer) in ask(core, round, is_waiting).await? {
            plan.on_answer(shard, answer.await);
        }
        if plan.has_failed() && begun.elapsed() >= SHORT_WAIT {
            return Ok(());
        }
        match plan.awaits_disk {
            true => executor::sleep(PAUSES.0).await,
            false => futures_lite::future::yield_now().await,
        }
    }
}

/// Gives each question to the core of its shard. `skips_quiet` leaves out a shard whose copy here has nothing new.
async fn ask(
    core: &CoreRc,
    mut questions: Vec<(ShardId, FeedQuestion)>,
    skips_quiet: bool,
) -> Result<Vec<(ShardId, Boxed<OrderReply>)>, String> {
    let (owners, mut answers) = (&core.topology.owners, Vec::new());
    let owner_of = |shard| owners.owner_of(owners.keyspace().first_hash(shard)).index();
    while let Some(owner) = questions.first().map(|(shard, _)| owner_of(*shard)) {
        let its: Vec<_> = questions.extract_if(.., |(shard, _)| owner_of(*shard) == owner).collect();
        let begin = move |core: &CoreRc| {
            let asked = its.into_iter().filter(|(shard, question)| !(skips_quiet && is_quiet(core, *shard, question)));
            asked.map(|(shard, question)| (shard, ask_here(core, shard, &question.to_bytes()))).collect::<Vec<_>>()
        };
        answers.extend(on_core(core, owner, begin).await.ok_or(ASK_ANOTHER)?);
    }
    Ok(answers)
}

fn ask_here(core: &CoreRc, shard: ShardId, question: &[u8]) -> Boxed<OrderReply> {
    if !core.state.borrow().solo {
        return core.order_shard(shard, ShardOrder::Feed(question), Level::All).boxed();
    }
    let CoreState { store, now, .. } = &mut *core.state.borrow_mut();
    if store.entries().is_tiered() {
        // The turn has the disk read what is asked for.
        core.kick();
    }
    std::future::ready(feed::run_order(store, None, shard, question, *now)).boxed()
}

/// Whether this core has a copy of a shard that ends at the reader's mark.
fn is_quiet(core: &CoreRc, shard: ShardId, question: &FeedQuestion) -> bool {
    let FeedAsk::Changes(Some(mark)) = question.ask else { return false };
    let Some(log) = core.replicated_log().filter(|_| !core.state.borrow().solo) else { return false };
    let copy = log.view().map.placement(shard).is_readable(log.view().me).then(|| log.copy(shard));
    copy.is_some_and(|copy| copy.is_whole && copy.last == mark.at && mark.offset == 0 && mark.copy.is_none())
}

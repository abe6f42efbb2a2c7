//! Leads calls of the application as one run: to the cores of a node that is alone, or to the sequencer of its cluster.
//! Carries a run within one shard to the core of that shard, and waits for the keys of one that a lock has refused.
//!
//! Not here: the course of a run (`data/sequenced`, `cluster/requests/runs`), and which calls join one (`handle`).

use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::frame::{Batch, FrameKind};
use gridkv_net::sequence::RunRefusal;

use super::barriers::{await_copies, copies_may_lag};
use super::lock_waits::await_keys;
use super::spanning::ShardHost;
use super::work::has_sequencer;
use crate::cluster::requests::{RUN_REPLY_LOST, RunErrand, ShareKind, keys_of_run};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::WorkError;
use crate::data::calls::CallParcel;
use crate::data::sequenced::CallRun;
use crate::error::Error;

/// What has become of a run. Only [`RunOutcome::Replies`] means that anything was done.
pub(crate) enum RunOutcome {
    /// Pipelines keep only the order of each key here, so they need no run.
    Unordered,
    /// The node shares its shards, and there is no sequencer.
    Unsequenced,
    /// The core takes no run at present.
    Refused,
    /// Each request has a reply or a refusal, with its `slot`. Only the replies before the [`first_refusal`] count.
    Replies(Batch),
}

/// The first request of a run that is refused. No later one has had an effect.
pub(crate) fn first_refusal(replies: &Batch) -> Option<(u32, RunRefusal)> {
    replies.frames().flatten().filter_map(|frame| Some((frame.head.slot, RunRefusal::of_reply(&frame)?))).min()
}

/// Runs the next calls of a pipeline. It fails only if the node has closed.
pub(crate) async fn run_in_order(core: &CoreRc, mut run: CallRun) -> Result<RunOutcome, Error> {
    let is_ordered = core.state.borrow().orders_calls();
    if is_ordered { send(core, &mut run).await.ok_or(Error::Closed) } else { Ok(RunOutcome::Unordered) }
}

/// Runs calls that only read, or whose writes are whole, and returns all their replies. `None` if nothing was done,
/// and they need a transaction. It fails only if the node has closed.
pub(crate) async fn run_as_one_step(core: &CoreRc, mut run: CallRun) -> Result<Option<Batch>, Error> {
    for is_insistent in [false, true] {
        run.is_insistent = is_insistent;
        match send(core, &mut run).await.ok_or(Error::Closed)? {
            RunOutcome::Replies(replies) => match first_refusal(&replies) {
                None => return Ok(Some(replies)),
                Some((_, RunRefusal::Contended)) => {}
                Some(_) => break,
            },
            RunOutcome::Refused => futures_lite::future::yield_now().await,
            RunOutcome::Unordered | RunOutcome::Unsequenced => break,
        }
        // A sequencer has taken the frames.
        if run.frames.is_empty() {
            break;
        }
    }
    Ok(None)
}

/// `None` if the node has closed.
async fn send(core: &CoreRc, run: &mut CallRun) -> Option<RunOutcome> {
    if !core.state.borrow().solo {
        return send_to_sequencer(core, &mut run.frames, run.layout, run.is_whole).await;
    }
    core.follow_layout();
    let replies = core.state.borrow_mut().add_calls(run, &core.topology.owners);
    core.kick();
    match replies {
        Some(replies) => replies.await.ok().map(RunOutcome::Replies),
        None => Some(RunOutcome::Refused),
    }
}

async fn send_to_sequencer(core: &CoreRc, frames: &mut Batch, layout: u64, is_whole: bool) -> Option<RunOutcome> {
    let owners = &core.topology.owners;
    // A sequencer would stop the writes of single calls halfway at a limit.
    let has_whole_writes = is_whole && frames.frames().flatten().any(|frame| frame.kind != FrameKind::Group);
    if !has_sequencer(core, 0) || !owners.spans() || has_whole_writes {
        return Some(RunOutcome::Unsequenced);
    }
    let (may_lag, mut hashes) = (copies_may_lag(core), Vec::<KeyHash>::new());
    if may_lag {
        keys_of_run(frames, &mut |key| hashes.push(owners.keyspace().locate(key)));
    }
    let (ticket, to) = CallParcel::for_replies();
    {
        let (state, part) = (&mut *core.state.borrow_mut(), &mut *core.cluster_part.borrow_mut());
        let part = part.as_mut().filter(|_| !core.stopping())?;
        if !part.has_room() || state.store.together().version() != layout {
            return Some(RunOutcome::Refused);
        }
        state.metrics.record_foreign(frames.len());
        part.begin_calls_as_run(state, to, frames);
    }
    core.kick();
    let (replies, _) = CallParcel::close(ticket.await?, CallParcel::take_replies);
    if may_lag {
        await_copies(core, Some(hashes)).await;
    }
    Some(RunOutcome::Replies(replies))
}

/// Starts a task for each errand of this core's runs. Returns whether there was one.
#[inline]
pub(crate) fn start_run_errands(core: &CoreRc) -> bool {
    let errands = core.cluster_part.borrow_mut().as_mut().map(|part| part.take_run_errands());
    let start = |errand| match errand {
        RunErrand::Carry { number, shard, request } => carry(core, number, shard, request),
        RunErrand::AwaitKeys { number, keys, waits } => wait(core, number, keys, waits),
    };
    errands.into_iter().flatten().map(start).count() > 0
}

#[inline(never)]
fn wait(core: &CoreRc, number: usize, keys: Vec<(u32, Vec<u8>)>, waits: u8) {
    drop(spawn_counted(core, async move |core| {
        let silent = await_keys(core, keys.iter().map(|(_, key)| &key[..]), waits).await;
        let keyspace = core.topology.owners.keyspace();
        let held_up = keys.iter().filter(|(_, key)| silent.contains(&keyspace.shard(keyspace.locate(key))));
        if let Some(part) = &mut *core.cluster_part.borrow_mut() {
            part.end_wait_of_run(&mut core.state.borrow_mut(), number, held_up.map(|(request, _)| *request).min());
        }
        core.kick();
    }));
}

#[inline(never)]
fn carry(core: &CoreRc, number: usize, shard: ShardId, request: Vec<u8>) {
    drop(spawn_counted(core, async move |core| {
        // The request has its own stamp.
        let host = ShardHost::new(core, Level::Quorum, 0);
        let reply = host.request(ShareKind::Write, vec![(shard, request)]).await.swap_remove(0);
        let reply = reply.map_err(|error| match error {
            // Even a run that has its record may have ended early.
            WorkError::Unknown(_) | WorkError::NoLog => RUN_REPLY_LOST.to_owned(),
            error => error.into(),
        });
        if let Some(part) = &mut *core.cluster_part.borrow_mut() {
            let result = reply.as_ref().map(|answer| &answer.bytes[..]).map_err(String::as_str);
            part.end_carried_run(&mut core.state.borrow_mut(), number, result);
        }
        core.kick();
    }));
}

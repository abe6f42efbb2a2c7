//! Leads calls of the application to the sequencer of its cluster, as one run. Carries a run within one shard
//! to the core of that shard.
//!
//! Not here: the course of a run (`cluster/requests/runs`), and which calls join one (`handle/pipeline.rs`).

use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::Batch;

use super::barriers::{await_copies, copies_may_lag};
use super::spanning::ShardHost;
use super::work::has_sequencer;
use crate::cluster::requests::{CarriedRun, RUN_REPLY_LOST, ShareKind, keys_of_run};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::WorkError;
use crate::data::calls::CallParcel;

/// What has become of a run.
pub(crate) enum RunOutcome {
    /// There is no sequencer. Nothing was done.
    Unsequenced,
    /// The core takes no run at present. Nothing was done.
    Refused,
    /// Each request has a reply or a refusal, with its `slot`.
    Replies(Batch),
}

/// `frames` have their numbers as their `slot`, and keys that the layout of this version has named. `None` if the node
/// has closed.
pub(crate) async fn run_in_order(core: &CoreRc, mut frames: Batch, layout: u64) -> Option<RunOutcome> {
    let owners = &core.topology.owners;
    if !has_sequencer(core, 0) || !owners.spans() || core.state.borrow().solo {
        return Some(RunOutcome::Unsequenced);
    }
    let (may_lag, mut hashes) = (copies_may_lag(core), Vec::<KeyHash>::new());
    if may_lag {
        keys_of_run(&frames, &mut |key| hashes.push(owners.keyspace().locate(key)));
    }
    let (ticket, to) = CallParcel::for_replies();
    {
        let (state, part) = (&mut *core.state.borrow_mut(), &mut *core.cluster_part.borrow_mut());
        let part = part.as_mut().filter(|_| !core.stopping())?;
        if !part.has_room() || state.store.together().version() != layout {
            return Some(RunOutcome::Refused);
        }
        state.metrics.record_foreign(frames.len());
        part.begin_calls_as_run(state, to, &mut frames);
    }
    core.kick();
    let (replies, _) = CallParcel::close(ticket.await?, CallParcel::take_replies);
    if may_lag {
        await_copies(core, Some(hashes)).await;
    }
    Some(RunOutcome::Replies(replies))
}

/// Starts a task for each run that must be carried. Returns whether there was one.
#[inline]
pub(crate) fn carry_runs(core: &CoreRc) -> bool {
    let runs = core.cluster_part.borrow_mut().as_mut().map(|part| part.take_carried_runs());
    runs.into_iter().flatten().map(|run| carry(core, run)).count() > 0
}

#[inline(never)]
fn carry(core: &CoreRc, CarriedRun { number, shard, request }: CarriedRun) {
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

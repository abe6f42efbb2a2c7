//! Coordination on a node that is alone. Work runs on the core that has its keys. If they are on several, or a script
//! strays, it runs here, with the node's one permit to hold siblings.
//!
//! The reasons: `docs/internals/decisions/0036-holds.md`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use super::round::{RoundResults, WorkRound, failed, on_one_core, run_round};
use super::work::KeySet;
use super::{Coordination, WorkRetry};
use crate::cores::CoreRc;
use crate::cores::inbox::CoreMessage;
use crate::data::atomic::WorkHalt;
use crate::data::atomic::hold::{CORE_LOST, HeldCores, HoldRequest};

pub(super) struct CoreHolds<'a>(pub(super) &'a CoreRc);

impl Coordination for CoreHolds<'_> {
    async fn run(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
        let Some(home) = keys.home(self.0) else { return with_holds(self.0, keys, round).await };
        let mut results = on_one_core(self.0, home, round, round.len()).await;
        if results.pop_if(|(last, _)| matches!(last, Err(WorkHalt::Beyond(_) | WorkHalt::AllShards(_)))).is_some() {
            round[results.len()].work.sources.iter().for_each(|source| source.strays.store(true, Ordering::Relaxed));
        }
        if results.is_empty() { Err(WorkRetry::MissingKeys(keys.opened())) } else { Ok(results) }
    }
}

async fn with_holds(core: &CoreRc, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
    let topology = &core.topology;
    // Any script may stray, and further works have further keys.
    let mut is_needed = vec![keys.is_open || round.len() > 1 || !round[0].work.sources.is_empty(); topology.cores()];
    keys.cores(&topology.owners).for_each(|core| is_needed[core.index()] = true);
    let (results, logs) = {
        let _permit = topology.holding.take().await;
        // No map shares a shard before this is dropped.
        let _alone = topology.flushes.begin(1).then(|| topology.flushes.part()).ok_or(WorkRetry::Moved)?;
        let state = &mut *core.state.borrow_mut();
        let summon = |to: usize, request| _ = topology.inboxes[to].send_blocking(hold_message(request), None);
        let mut held = HeldCores::new(&topology.owners, core.id.index(), &summon);
        if !held.hold(|core| is_needed[core]) {
            return Ok(failed(1, "TRYAGAIN this node is stopping; nothing was done"));
        }
        (run_round(state, round, Some(&mut held)), held.release(state))
    };
    core.kick();
    let mut is_logged = core.logged().await;
    for log in logs {
        is_logged &= log.await.is_ok();
    }
    Ok(if is_logged { results } else { failed(results.len(), CORE_LOST) })
}

fn hold_message(request: HoldRequest) -> CoreMessage {
    CoreMessage::Run(Box::new(move |core| {
        let state = &mut *core.state.borrow_mut();
        if catch_unwind(AssertUnwindSafe(|| request.serve(state))).is_err() {
            state.metrics.panics += 1;
        }
    }))
}

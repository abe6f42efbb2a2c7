//! Runs works in a row on one core. Works of one pipeline that need the same place share such a round, and so one hop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_net::mesh::CoreId;

use super::work::PlacedWork;
use crate::cores::CoreRc;
use crate::cores::gather::on_core;
use crate::data::CoreState;
use crate::data::atomic::{self, KeySpan, ROUND_BYTES, ROUND_SLICE, WorkError, WorkHalt, WorkReach, WorkResult};
use crate::data::pace::SLICE;
use crate::data::run::{Runner, time_of};

/// Work that runs in one place, in order. Only its first may watch keys.
pub(crate) type WorkRound = Arc<[PlacedWork]>;

/// The results of the first works of a round, at least one, each with its time.
pub(crate) type RoundResults = Vec<(Result<WorkResult, WorkHalt>, Duration)>;

pub(crate) fn failed(works: usize, error: &WorkError) -> RoundResults {
    (0..works).map(|_| (Err(error.clone().into()), Duration::ZERO)).collect()
}

/// Runs works until one halts or defers commands, or they have used their time or bytes. If it `reads_copies`, they
/// all run at the time for which those were judged.
pub(super) fn run_round(state: &mut CoreState, works: &[PlacedWork], reads_copies: bool) -> RoundResults {
    let (began, mut spent, mut bytes, mut results) =
        (Instant::now(), Duration::ZERO, 0, Vec::with_capacity(works.len()));
    for placed @ PlacedWork { work, level, .. } in works {
        if !reads_copies {
            state.read_clock();
        }
        let span = if state.solo || reads_copies { KeySpan::Core } else { KeySpan::Nothing };
        let (budget, answers) = (state.mesh.budget().clone(), placed.answers().clone());
        let (runner, messages, tools) = state.parts_for_work();
        let part = work.part(Runner { now: time_of(*level, runner.now), ..runner }, &budget);
        let mut result = atomic::run(WorkReach::new(work, part, span, messages, tools, answers));
        result.iter_mut().for_each(|result| result.take_turn(state.now, &mut state.messages, state.solo));
        state.serve_waiters();
        let is_complete = result.as_ref().is_ok_and(|result| result.deferred.is_empty());
        bytes += result.as_ref().map_or(0, |result| result.reply.len());
        let before = std::mem::replace(&mut spent, began.elapsed());
        results.push((result, spent - before));
        if !is_complete || spent > if reads_copies { ROUND_SLICE } else { SLICE } || bytes > ROUND_BYTES {
            break;
        }
    }
    results
}

/// Runs up to `most` works on one core.
pub(super) async fn on_one_core(core: &CoreRc, home: CoreId, round: &WorkRound, most: usize) -> RoundResults {
    let round = round.clone();
    let run = move |core: &CoreRc| {
        core.catch_up_with_clock();
        core.before_scripts();
        core.follow_layout();
        let results = run_round(&mut core.state.borrow_mut(), &round[..most], false);
        core.kick();
        (results, core.logged())
    };
    let Some((results, logged)) = on_core(core, home.index(), run).await else {
        return failed(most, &WorkError::core_lost());
    };
    if results[0].0.is_err() || logged.await { results } else { failed(results.len(), &WorkError::core_lost()) }
}

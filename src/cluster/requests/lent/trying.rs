//! One try of a batch on lent keys: its steps run in their order, until one cannot or they have used their time.
//!
//! A step that misses a key dooms the try. That goes on to find further names, as any run on lent keys does.

use std::time::Instant;

use gridkv_cluster::generation::{LentReply, LentRound, PieceRefusal};
use gridkv_cluster::log::UsedShards;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::spanning::moving::is_below_floor;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::{RemoteEntry, Store};
use gridkv_net::request::packed::{Transaction, WatchedState};
use gridkv_net::resp::Writer;

use super::super::lent_steps::{LentStep, StepContent};
use super::super::runner::LogRunner;
use super::super::runs::{self, PieceShards, SequencerPlace};
use super::steps::run_in;
use crate::data::atomic::{
    self, AtomicWork, KeySpan, ROUND_BYTES, ROUND_SLICE, RemoteKeys, RemoteKeysRun, SEQUENCED_SCRIPT, WorkHalt,
    WorkReach, WorkResult,
};
use crate::data::run::{CallSender, Runner, StoreRole};
use crate::messages::authors::KeyAuthor;
use crate::users::address::OF_CLUSTER;

/// A try takes no further step when its replies have so many bytes, and no work may have a longer one.
const MOST_REPLIED: usize = 16 << 20;

pub(super) enum StepOutcome {
    Work(Result<WorkResult, WorkHalt>),
    Run(LentReply),
    /// An earlier work has ended its request. The sender asks for it again.
    Skipped,
}

#[derive(Default)]
pub(super) struct LentTry {
    /// Those of the first steps.
    pub(super) results: Vec<StepOutcome>,
    pub(super) changed: Vec<RemoteEntry>,
    /// The hits and the misses of its works.
    pub(super) reads: (u64, u64),
    /// The first step that has missed keys which can still be wished.
    pub(super) doomed: Option<usize>,
    /// The step that cannot run in this batch, and may have changed the scratch store.
    pub(super) unfit: Option<usize>,
    /// Whether that is work which has met a lock.
    pub(super) is_locked: bool,
    /// Whether a run has done half of a command. Its step has a lower limit now.
    pub(super) has_overrun: bool,
}

impl LogRunner<'_> {
    pub(super) fn try_steps(
        &mut self,
        steps: &mut [LentStep],
        keys: &mut RemoteKeys,
        round: &mut LentRound<'_>,
    ) -> LentTry {
        let (store, tools) = (keys.in_store_for(self.tools, round.store, round.wall), self.tools);
        let floor = round.keys.values().map(|key| key.floor).max().unwrap_or(0);
        let (mut tried, began) = (LentTry::default(), Instant::now());
        // The request of the last work, the bytes of its replies, and whether it takes no further work.
        let (mut request, mut replied, mut is_ended, mut all_replied) = (0, 0, false, 0);
        (tried.changed, tried.reads) = keys.with_run((tools, store), &mut |_| None, |store, run| {
            for (at, step) in steps.iter_mut().enumerate() {
                if std::mem::replace(&mut request, step.request) != step.request {
                    (replied, is_ended) = (0, false);
                }
                let is_outdated = is_below_floor(step.layout, floor, Planted::default());
                let result = match &mut step.content {
                    _ if is_ended => Some(StepOutcome::Skipped),
                    StepContent::Run(_) if is_outdated => Some(refused(PieceRefusal::Contended)),
                    StepContent::Run(limit) => {
                        let place = (round.pieces[step.request], step.layout);
                        Some(self.try_run((store, round), place, limit, &mut tried.has_overrun))
                    }
                    StepContent::Work(_) if is_outdated => None,
                    StepContent::Work(work) => self.try_work((store, run, round), work).map(StepOutcome::Work),
                };
                let is_first_doomed = tried.doomed.is_none() && run.is_doomed();
                let is_in_vain = is_first_doomed && run.missing.iter().any(|key| round.keys.contains_key(key));
                let Some(result) = result.filter(|_| !is_in_vain) else {
                    tried.unfit = Some(at);
                    tried.is_locked = matches!(&step.content, StepContent::Work(work) if meets_lock(work, run, round));
                    break;
                };
                tried.doomed = tried.doomed.or(is_first_doomed.then_some(at));
                let bytes = match &result {
                    StepOutcome::Work(Ok(result)) => result.reply.len() + result.shown.bytes(),
                    StepOutcome::Run((reply, _)) => reply.len(),
                    _ => 0,
                };
                (replied, all_replied) = (replied + bytes, all_replied + bytes);
                // A doomed work may fail for the keys that it lacks, and the later ones should still name theirs.
                let is_complete = matches!(&result, StepOutcome::Work(Ok(result)) if result.deferred.is_empty());
                is_ended |= !is_complete && !run.is_doomed() || replied > ROUND_BYTES;
                tried.results.push(result);
                if tried.has_overrun || all_replied > MOST_REPLIED || began.elapsed() > ROUND_SLICE {
                    break;
                }
            }
        });
        tried
    }

    /// `None` if the work needs the ledger.
    fn try_work(
        &mut self,
        (store, run, round): (&mut Store, &mut RemoteKeysRun<'_>, &LentRound<'_>),
        work: &AtomicWork,
    ) -> Option<Result<WorkResult, WorkHalt>> {
        let (now, began) = (round.wall, Instant::now());
        for watched in Transaction::read(&work.packed).iter().flat_map(Transaction::watched) {
            let key = round.keys.get(watched.key).filter(|key| key.entry.is_ok())?;
            let is_unchanged = match watched.state {
                WatchedState::Present(version) => {
                    store.version(store.locate(watched.key), watched.key, now) == Some(version)
                }
                WatchedState::AbsentAt { .. } => key.remarks.has_passed,
                WatchedState::Absent | WatchedState::Permit(..) => return None,
            };
            if !is_unchanged {
                let mut result = WorkResult::default();
                Writer::new(work.protocol, &mut result.reply).null_array();
                return Some(Ok(result));
            }
        }
        atomic::is_prepared(store, work, now).then_some(())?;
        let (sender, accounts) = (CallSender::Known(&OF_CLUSTER), self.ending.accounts.lend());
        let part = work.part(Runner { store, role: StoreRole::Lent, now, sender, accounts }, self.ending.budget);
        let answers = self.shelf.answers(began);
        let result = atomic::run(WorkReach::new(work, part, KeySpan::Lent(run), self.messages, self.tools, answers));
        let is_too_long = result.as_ref().is_ok_and(|result| result.reply.len() > MOST_REPLIED);
        let is_plain = run.unlisted.is_empty() && run.flushed.is_empty();
        (is_plain && !is_too_long && began.elapsed() < SEQUENCED_SCRIPT).then_some(result)
    }

    /// Runs the commands of a run as far as their keys are lent.
    fn try_run(
        &mut self,
        (store, round): (&mut Store, &LentRound<'_>),
        (piece, layout): (&[u8], u64),
        limit: &mut Option<(u32, PieceRefusal)>,
        has_overrun: &mut bool,
    ) -> StepOutcome {
        let (bytes, mut is_contended, mut reply) = (run_in(piece), false, Vec::new());
        runs::each_key_of_piece(bytes, &mut |command, key| match round.keys.get(key).map(|key| &key.entry) {
            Some(Ok(_)) => {}
            Some(Err(PieceRefusal::Contended)) => is_contended = true,
            _ => *limit = limit.filter(|(first, _)| *first <= command).or(Some((command, PieceRefusal::Unfit))),
        });
        if is_contended {
            return refused(PieceRefusal::Contended);
        }
        let (mark, (sender, accounts)) =
            (store.observers().event_mark(), (CallSender::Known(&OF_CLUSTER), self.ending.accounts.lend()));
        let runner = Runner { store: &mut *store, role: StoreRole::Lent, now: round.wall, sender, accounts };
        let place = SequencerPlace { runner, budget: self.ending.budget, is_quarantined: false };
        let Ok(end) = place.run(
            (layout, bytes),
            (limit.map_or(u32::MAX, |it| it.0), PieceShards::OfBatch(&mut UsedShards::default())),
            &mut reply,
        ) else {
            return refused(PieceRefusal::Unfit);
        };
        KeyAuthor::split_from(piece).0.into_iter().for_each(|author| author.sign(store, mark));
        if end.refused.is_some_and(|(command, _)| end.untouched > command) {
            (*limit, *has_overrun) = (end.refused, true);
        }
        StepOutcome::Run((reply, end.refused.or(*limit)))
    }
}

/// Whether a key that work watches, or has missed, is locked.
fn meets_lock(work: &AtomicWork, run: &RemoteKeysRun<'_>, round: &LentRound<'_>) -> bool {
    let is_locked = |key: &[u8]| round.keys.get(key).is_some_and(|it| matches!(it.entry, Err(PieceRefusal::Contended)));
    run.missing.iter().any(|key| is_locked(key))
        || Transaction::read(&work.packed).iter().flat_map(Transaction::watched).any(|watched| is_locked(watched.key))
}

fn refused(why: PieceRefusal) -> StepOutcome {
    StepOutcome::Run((Vec::new(), Some((0, why))))
}

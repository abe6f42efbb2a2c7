//! The driver's side of a sequencer's batch [on lent keys](gridkv_cluster::generation::LentRound): scripts,
//! transactions and runs that use the keys of several cores at once. The lead runs them one after the other, in one
//! scratch store.
//!
//! ```text
//!   the named keys ─▶ a try ─┬─ it has missed keys ─▶ wish those, too …
//!                       ▲    ├─ a step cannot run here ─▶ end the batch before it ─┐
//!                       │    └─ all is done ─▶ replies and changes                 │
//!                       └──────────────────────────────────────────────────────────┘
//! ```
//!
//! A try changes nothing but the scratch store, so it can be given up. A request that cannot run at the start of a
//! batch is refused, and its sender takes the locks of the ledger. One that has met a lock waits for that instead.
//!
//! | file | decides |
//! |---|---|
//! | this one | what follows a try |
//! | `steps` | what a batch consists of, and which keys it names |
//! | `trying` | whether a step can run, and where a try ends |

mod steps;
mod trying;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use gridkv_cluster::generation::{KeyWish, LentChanges, LentEnd, LentReply, LentRound, LoanRemarks, PieceRefusal};
use gridkv_cluster::log::RequestRun;
use gridkv_engine::Millis;
use gridkv_engine::coding::take_field;
use gridkv_engine::store::{RemoteEntry, Store};
use gridkv_net::request::packed::WatchedState;

use self::steps::{named_keys, steps_of};
use self::trying::{LentTry, StepOutcome};
use super::encoding::{self, LoggedRequest};
use super::lent_steps::{LentStep, LentSteps};
use super::runner::LogRunner;
use super::runs;
use super::spanning::push_result;
use crate::clock::{random_seed, unix_us};
use crate::data::atomic::{AtomicWork, RemoteKeys, SEQUENCED_SCRIPT, WorkHalt};
use crate::data::run::{StoreRole, is_unchanged};
use crate::data::share::ShareRequest;

/// From this round on, a batch ends before a step that misses keys, unless that is its first.
const IMPATIENT_ROUNDS: u32 = 5;
/// Most rounds, and most keys, of a batch. Each keeps all other batches waiting.
const MOST_ROUNDS: u32 = 16;
const MOST_KEYS: usize = 1 << 14;
/// Most bytes of its changes.
const MOST_CHANGED: usize = 16 << 20;
/// From this round on the time stands still, since names of keys may follow from it.
const FIXED_FROM: u32 = 3;

fn refusal(why: PieceRefusal) -> LentEnd {
    LentEnd::Done(vec![(Vec::new(), Some((0, why)))], LentChanges::default())
}

impl LogRunner<'_> {
    /// Whether the only piece of a sequenced request cannot run on one store of this node, or may take too long there.
    pub(super) fn runs_on_loan(store: &mut Store, piece: &[u8]) -> bool {
        encoding::with_start(piece, None, |request| match request {
            Ok(LoggedRequest::Run(bytes)) => runs::needs_remote_reads(bytes),
            Ok(LoggedRequest::Share(ShareRequest::Works(mut works))) => {
                store.owned().len() < store.keyspace().shards.get().into()
                    || take_field(&mut works)
                        .is_some_and(|work| AtomicWork::watches_keys(work) || AtomicWork::has_long_inputs(work, store))
            }
            _ => false,
        })
    }

    pub(super) fn run_round(&mut self, round: LentRound<'_>) -> LentEnd {
        let mut batch = std::mem::take(&mut self.requests.lent_steps);
        let end = catch_unwind(AssertUnwindSafe(|| self.go_on(&mut batch, round)));
        self.ending.accounts.metrics.panics += u64::from(end.is_err());
        self.ending.since = self.started.elapsed();
        if matches!(end, Ok(LentEnd::Wants(_))) {
            self.requests.lent_steps = batch;
        }
        end.unwrap_or_else(|_| refusal(PieceRefusal::Unfit))
    }

    fn go_on(&mut self, batch: &mut LentSteps, mut round: LentRound<'_>) -> LentEnd {
        if round.number == 0 {
            let (steps, now_us) = (steps_of(&round), unix_us().max(round.wall * 1000));
            *batch = LentSteps { steps, seed: random_seed(), now_us, spent: Duration::ZERO };
            return LentEnd::Wants(named_keys(&mut batch.steps, &round, MOST_KEYS));
        }
        let mut keys = RemoteKeys::new(batch.seed, false, false);
        (keys.now_us, keys.is_time_fixed, keys.is_sequenced) = (batch.now_us, round.number >= FIXED_FROM, true);
        keys.add_entries(round.keys.values().filter_map(|key| key.entry.as_ref().ok()).cloned());
        while !batch.steps.is_empty() && !self.is_quarantined {
            let began = Instant::now();
            let tried = self.try_steps(&mut batch.steps, &mut keys, &mut round);
            batch.spent += began.elapsed();
            let may_wish = round.number < MOST_ROUNDS
                && round.keys.len() + keys.missing.len() <= MOST_KEYS
                && batch.spent < SEQUENCED_SCRIPT;
            let kept = match (tried.doomed, tried.unfit) {
                (_, Some(0)) if tried.is_locked => {
                    let mut reply = Vec::new();
                    push_result(&mut reply, self.result_bytes(Err(WorkHalt::Locked(None)), true));
                    return LentEnd::Done(vec![(reply, None)], LentChanges::default());
                }
                (Some(0), _) if may_wish && round.number >= IMPATIENT_ROUNDS && batch.steps.len() > 1 => 1,
                (Some(step), _) if may_wish && (round.number < IMPATIENT_ROUNDS || step == 0) => {
                    let new = std::mem::take(&mut keys.missing).into_iter().filter(|key| !round.keys.contains_key(key));
                    batch.steps.truncate(tried.results.len());
                    return LentEnd::Wants(new.map(|key| KeyWish { key, check: Vec::new() }).collect());
                }
                (Some(step), _) | (None, Some(step)) => step,
                _ if tried.has_overrun => batch.steps.len(),
                _ if tried.changed.iter().map(RemoteEntry::bytes).sum::<usize>() > MOST_CHANGED => {
                    tried.results.len() / 2
                }
                _ => return self.finish_batch(&batch.steps, tried, round),
            };
            batch.steps.truncate(kept);
        }
        refusal(PieceRefusal::Unfit)
    }

    /// Makes the replies of a try that counts.
    fn finish_batch(&mut self, steps: &[LentStep], tried: LentTry, round: LentRound<'_>) -> LentEnd {
        let (mut replies, mut publishers) = (Vec::<LentReply>::new(), BTreeMap::new());
        for (step, result) in steps.iter().zip(tried.results) {
            replies.resize_with(step.request + 1, Default::default);
            let mut result = match result {
                StepOutcome::Work(result) => result,
                StepOutcome::Run(reply) => {
                    replies[step.request] = reply;
                    continue;
                }
                StepOutcome::Skipped => continue,
            };
            if let Ok(result) = &mut result {
                result.take_turn_by((round.wall, self.messages), false, |_, name, used| {
                    if publishers.is_empty() {
                        let keys = round.keys.iter().map(|(key, it)| (round.store.locate(key), it.remarks.publisher));
                        publishers.extend(keys.map(|(hash, publisher)| (hash, (publisher, false))));
                    }
                    let mut before = BTreeSet::new();
                    for hash in used {
                        before.extend(
                            publishers.get_mut(&hash).and_then(|it| std::mem::replace(it, (Some(name), true)).0),
                        );
                    }
                    before.into_iter().collect()
                });
            }
            push_result(&mut replies[step.request].0, self.result_bytes(result, true));
        }
        round.store.count_reads(tried.reads.0, tried.reads.1);
        let publishers =
            publishers.into_iter().filter_map(|(hash, (name, is_new))| Some((hash, name.filter(|_| is_new)?)));
        LentEnd::Done(replies, LentChanges { entries: tried.changed, publishers: publishers.collect() })
    }

    /// The check of a key is the state in which it is watched.
    pub(super) fn remarks_on(&mut self, run: RequestRun<'_>, key: &[u8]) -> LoanRemarks {
        let hash = run.store.locate(key);
        let has_passed = !run.request.is_empty() && {
            let (past, state) = (self.past_of(&run), WatchedState::from_bytes(run.request));
            is_unchanged((run.store, StoreRole::Logged(&past), run.wall), (hash, key), state)
        };
        LoanRemarks { has_passed, publisher: self.messages.publisher_of(run.wall, hash) }
    }

    pub(super) fn make_changes(&mut self, store: &mut Store, changes: LentChanges, now: Millis) {
        for entry in changes.entries {
            if let Err(error) = store.take_over(entry, now) {
                tracing::error!(%error, "a change of a sequenced request could not be made");
            }
        }
        store.keep_arrivals(now);
        for (hash, name) in changes.publishers {
            self.messages.note_publisher(now, name, [hash].into_iter());
        }
    }
}

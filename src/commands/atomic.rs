//! Leads atomic work to where it can run, and answers when its changes are safe.
//!
//! | the node | the keys that the work names | it runs |
//! |---|---|---|
//! | is alone | are on one core | there; if a script strays, again as in the next row |
//! | is alone | are on several | here, with the permit to hold siblings |
//! | has a replicated log | | on the primary of the first one, or of the first that a script uses |
//!
//! On a node that is alone, scripts of one pipeline that need the same place share a round: one hop, or one hold.
//!
//! Not here: running it ([`crate::data::atomic`]).

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use gridkv_engine::command::{AtomicRole, Spec, script_keys};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{MemoryNeed, Urgency};
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::resp::Writer;
use gridkv_net::session::ClientAccess;
use gridkv_net::session::transaction::{Packer, Watched};

use super::{after_panic, audit, scripts};
use crate::clients::{Caller, ScriptCall};
use crate::clock::unix_ms;
use crate::cluster::requests::{LONG_COMMAND, MAX_MESSAGE, NO_LOG, ShardOrder, level_of};
use crate::cores::gather::on_core;
use crate::cores::inbox::CoreMessage;
use crate::cores::{CoreRc, Counted};
use crate::data::CoreState;
use crate::data::atomic::hold::{CORE_LOST, HeldCores, HoldRequest};
use crate::data::atomic::questions::{MOST_ANSWERS, NodeAnswer, NodeQuestion, TOO_MANY_QUESTIONS};
use crate::data::atomic::{
    self, AtomicWork, KeySpan, WorkHalt, WorkPart, WorkReach, WorkResult, WorkStep, read_result,
};
use crate::data::pace::SLICE;
use crate::data::run::time_of;
use crate::executor;

const LEADERLESS: &str = "ERR a leaderless cluster runs no script that uses keys: switch it to the replicated log with \
    `gridkv-node admin replication log`";
/// A deferred reply of up to this size fits into the memory of its queued command.
const SHORT_REPLY: usize = 64;
/// How often, and after which pause, work is tried again while the cores begin or cease to share their shards,
/// or while a primary answers the questions of a script.
const TRIES: (u32, Duration) = (200, Duration::from_millis(10));
/// A round ends when its replies have so many bytes.
const ROUND_BYTES: usize = 32 << 10;

/// After so many holds a core logs, once, how to do without.
const MANY_HOLDS: u64 = 100_000;

/// Work, and where it is likely to succeed.
struct PlacedWork {
    work: AtomicWork,
    level: u32,
    first_key: Option<KeyHash>,
    /// Its core on a node that is alone; `None` if it needs holds.
    home: Option<usize>,
    /// The cores of its keys; `None` if it may need all.
    cores: Option<BTreeSet<usize>>,
    /// What its scripts have asked in earlier tries.
    answers: Mutex<Vec<Arc<NodeAnswer>>>,
}

impl PlacedWork {
    fn answers(&self) -> MutexGuard<'_, Vec<Arc<NodeAnswer>>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Work that runs in one place, in order. Only scripts share one.
type WorkRound = Arc<[PlacedWork]>;

/// The results of the first works of a round, at least one, each with its time.
type RoundResults = Vec<(Result<WorkResult, WorkHalt>, Duration)>;

/// Runs the first script, and maybe further ones. Returns their replies and times.
pub(super) async fn scripts(core: &CoreRc, caller: &Caller, calls: &[ScriptCall]) -> Vec<(Vec<u8>, Duration)> {
    let most = if core.topology.flushes.is_shared() { 1 } else { calls.len() };
    let mut round = Vec::<PlacedWork>::with_capacity(most);
    for call in &calls[..most] {
        let placed = place(core, caller, None, vec![WorkStep::Command(call.spec, call.args(), caller.database)]);
        if round.first().is_some_and(|first| first.home != placed.home) {
            break;
        }
        // An unknown script must be answered before a later `EVAL` makes it known.
        let is_refused = placed.work.sources.is_empty();
        round.push(placed);
        if is_refused {
            break;
        }
    }
    let (round, mut replies) = (round.into(), Vec::with_capacity(most));
    for (result, took) in with_answers(core, caller, &round).await {
        replies.push((reply_of(core, caller, result, round[0].work.is_limited).await, took));
    }
    replies
}

/// Runs a script, or a command with inner keys of any cores. Returns its reply.
pub(crate) async fn command(core: &CoreRc, caller: &Caller, spec: &'static Spec, args: &[&[u8]]) -> Vec<u8> {
    let placed = place(core, caller, None, vec![WorkStep::Command(spec, args.to_vec(), caller.database)]);
    answer(core, caller, placed).await
}

/// Runs a packed transaction. Returns the reply of its EXEC.
pub(crate) async fn exec(core: &CoreRc, caller: &Caller, packed: Vec<u8>) -> Vec<u8> {
    let (watched, steps) = WorkStep::all_of(&packed).expect("this node has checked and packed it");
    let placed = place(core, caller, Some(&watched), steps);
    drop(packed);
    answer(core, caller, placed).await
}

/// `watched` is `None` unless the steps are a transaction.
fn place(core: &CoreRc, caller: &Caller, watched: Option<&[Watched]>, steps: Vec<WorkStep<'_>>) -> PlacedWork {
    let (owners, is_transaction, watched) = (&core.topology.owners, watched.is_some(), watched.unwrap_or_default());
    let (mut packer, mut sources) = (Packer::new(watched, steps.len()), Vec::new());
    let (mut first_key, mut cores, mut strays) = (None, BTreeSet::new(), false);
    let mut note = |key: &[u8]| {
        let hash = owners.keyspace().locate(key);
        first_key.get_or_insert(hash);
        cores.insert(owners.owner_of(hash).index());
    };
    watched.iter().for_each(|watched| note(&watched.key));
    for step in steps {
        match step {
            WorkStep::Reply(reply) => packer.raw(reply),
            WorkStep::Command(spec, args, database) if spec.atomic_role() == AtomicRole::Script => {
                match script_keys(&args).map_err(Into::into).and_then(|_| scripts::source_of(core, spec, args[1])) {
                    Ok(source) => {
                        spec.keys(&args).for_each(|at| note(&owners.together.inner(database, args[at])));
                        let name =
                            [&source.name[..], if spec.name.starts_with("fcall") { args[1] } else { b"" }].concat();
                        packer.command_in(database, spec, &[&[args[0], &name], &args[2..]].concat());
                        strays |= source.strays.load(Ordering::Relaxed);
                        sources.push(source);
                    }
                    Err(refused) => packer.raw(&error(caller, &refused.0)),
                }
            }
            WorkStep::Command(spec, args, database) => {
                if spec.atomic_role() == AtomicRole::AllShards {
                    audit::order(core, caller, spec, &args, &Ok(()));
                    strays = true;
                }
                strays |= spec.may_leave_shard(&args, owners.keyspace(), &owners.together);
                spec.keys(&args).filter(|_| spec.first_key != 0).for_each(|at| note(args[at]));
                packer.command_in(database, spec, &args);
            }
        }
    }
    sources.sort_unstable_by_key(|source| source.name);
    sources.dedup_by_key(|source| source.name);
    let is_followed = caller.level == OF_PRIMARY;
    let work = AtomicWork {
        packed: packer.into_bytes(),
        is_transaction,
        protocol: caller.protocol,
        is_limited: caller.client != 0 && !is_followed,
        is_read_only: !is_followed && core.state.borrow().following.access() != ClientAccess::Full,
        user: caller.user.clone().filter(|user| !user.rights.needs_no_check()),
        known: (!sources.is_empty()).then(|| core.topology.scripts.clone()),
        sources,
    };
    let home = (cores.len() <= 1 && !strays).then(|| cores.first().copied().unwrap_or(core.id.index()));
    let cores = (!strays && work.sources.is_empty()).then_some(cores);
    PlacedWork { work, level: caller.level, first_key, home, cores, answers: Mutex::default() }
}

fn error(caller: &Caller, text: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    Writer::new(caller.protocol, &mut reply).error(text);
    reply
}

async fn answer(core: &CoreRc, caller: &Caller, placed: PlacedWork) -> Vec<u8> {
    let round = WorkRound::from([placed]);
    let (result, _) = with_answers(core, caller, &round).await.swap_remove(0);
    reply_of(core, caller, result, round[0].work.is_limited).await
}

/// Shows the commands of a result's scripts to monitors, and runs its deferred commands.
async fn reply_of(core: &CoreRc, caller: &Caller, result: Result<WorkResult, WorkHalt>, is_limited: bool) -> Vec<u8> {
    if let Ok(WorkResult { flush: Some(spec), .. }) = result {
        audit::order(core, caller, spec, &[], &Ok(()));
    }
    if let Some(result) = result.as_ref().ok().filter(|result| !result.shown.is_empty()) {
        // This core has shown the client's command, so these lines follow it.
        core.state.borrow_mut().messages.show_script_lines(&result.shown);
        core.kick();
    }
    let WorkResult { reply, deferred, mut counted, .. } = match result {
        Ok(result) if result.deferred.is_empty() => return result.reply,
        Ok(result) => result,
        Err(halt) => return error(caller, &halt.into_text()),
    };
    let (mut whole, mut copied) = (Vec::new(), 0);
    for command in deferred {
        let mut its = Box::pin(super::answer(core.clone(), caller.clone(), command.spec, command.args)).await;
        if let Some(at) = command.at {
            let (budget, need) = (core.state.borrow().mesh.budget().clone(), MemoryNeed::of(its.len()));
            if is_limited && its.len() > SHORT_REPLY && !budget.grant(&mut counted, need, Urgency::Next) {
                its = error(caller, &budget.refusal(&counted, need));
            }
            whole.extend_from_slice(&reply[std::mem::replace(&mut copied, at)..at]);
            whole.extend_from_slice(&its);
        }
    }
    whole.extend_from_slice(&reply[copied..]);
    whole
}

/// Tries the first work until it has the answers to all its questions.
async fn with_answers(core: &CoreRc, caller: &Caller, round: &WorkRound) -> RoundResults {
    loop {
        let mut results = anywhere(core, round).await;
        match results.pop_if(|(last, _)| matches!(last, Err(WorkHalt::Asks(_)))) {
            Some((Err(WorkHalt::Asks(question)), _)) if results.is_empty() => {
                if round[0].answers().len() == MOST_ANSWERS {
                    return failed(1, TOO_MANY_QUESTIONS);
                }
                let answer = ask_node(core, caller, *question).await;
                round[0].answers().push(answer);
            }
            _ => return results,
        }
    }
}

async fn ask_node(core: &CoreRc, caller: &Caller, question: NodeQuestion) -> Arc<NodeAnswer> {
    let caller = Caller { protocol: question.protocol, database: question.database, ..caller.clone() };
    let reply = Box::pin(super::answer(core.clone(), caller, question.spec, question.args.clone()));
    let reply = AssertUnwindSafe(reply).catch_unwind().await.unwrap_or_else(|_| after_panic(core));
    NodeAnswer::new(question, reply)
}

/// Starts the tasks that answer the questions of the scripts that this core runs as a primary.
pub(crate) fn attend_shelf(core: &CoreRc) {
    let questions = core.state.borrow_mut().shelf.take_questions(Instant::now());
    for question in questions {
        let (core, counted) = (core.clone(), Counted::new(core));
        executor::spawn_later(async move {
            let (_counted, protocol, database) = (counted, question.protocol, question.database);
            // The script has checked its user's rights.
            let caller =
                Caller { client: 0, protocol, level: 0, database, is_at_core: false, scans_cluster: false, user: None };
            let answer = ask_node(&core, &caller, question).await;
            core.state.borrow_mut().shelf.on_answer(Instant::now(), answer);
        });
    }
}

async fn anywhere(core: &CoreRc, round: &WorkRound) -> RoundResults {
    for _ in 0..TRIES.0 {
        if let Some(results) = while_alone(core, round).await {
            return results;
        }
        let began = Instant::now();
        match in_cluster(core, round).await {
            Err(WorkHalt::Error(text)) if text == NO_LOG => executor::sleep(TRIES.1).await,
            result => return vec![(result, began.elapsed())],
        }
    }
    failed(1, NO_LOG)
}

fn failed(works: usize, text: &str) -> RoundResults {
    (0..works).map(|_| (Err(WorkHalt::Error(text.into())), Duration::ZERO)).collect()
}

/// Runs works until one halts or defers commands, or they have used their time or bytes.
fn run_round(state: &mut CoreState, works: &[PlacedWork], mut held: Option<&mut HeldCores<'_>>) -> RoundResults {
    let (began, mut spent, mut bytes, mut results) =
        (Instant::now(), Duration::ZERO, 0, Vec::with_capacity(works.len()));
    for placed @ PlacedWork { work, level, .. } in works {
        state.now = unix_ms();
        if let Some(held) = &held {
            count_hold(state);
            held.begin_work(work, time_of(*level, state.now));
        }
        let result = run_in(state, placed, held.as_deref_mut());
        if let Some(held) = &mut held {
            held.end_work(state);
        }
        let is_complete = result.as_ref().is_ok_and(|result| result.deferred.is_empty());
        bytes += result.as_ref().map_or(0, |result| result.reply.len());
        let before = std::mem::replace(&mut spent, began.elapsed());
        results.push((result, spent - before));
        if !is_complete || spent > SLICE || bytes > ROUND_BYTES {
            break;
        }
    }
    results
}

fn run_in(
    state: &mut CoreState,
    placed @ PlacedWork { work, level, .. }: &PlacedWork,
    held: Option<&mut HeldCores<'_>>,
) -> Result<WorkResult, WorkHalt> {
    let (settings, budget) = (state.settings.for_work(), work.is_limited.then(|| state.mesh.budget().clone()));
    let span = held.map_or(if state.solo { KeySpan::Core } else { KeySpan::Nothing }, KeySpan::Node);
    let (runner, messages) = state.runner_and_messages();
    atomic::run(
        work,
        WorkReach::new(
            WorkPart::new(runner.at_time_of(*level), budget.as_ref(), work.packed.len()),
            span,
            settings,
            messages,
            placed.answers().clone(),
        ),
    )
}

/// Runs up to `most` works on one core, without holds.
async fn on_one_core(core: &CoreRc, home: usize, round: &WorkRound, most: usize) -> RoundResults {
    let round = round.clone();
    let run = move |core: &CoreRc| {
        let results = run_round(&mut core.state.borrow_mut(), &round[..most], None);
        core.kick();
        (results, core.logged())
    };
    let Some((results, logged)) = on_core(core, home, run).await else { return failed(most, CORE_LOST) };
    if results[0].0.is_err() || logged.await { results } else { failed(results.len(), CORE_LOST) }
}

fn lost() -> WorkHalt {
    WorkHalt::Error(CORE_LOST.into())
}

/// `None` if other nodes have data, and nothing was done.
async fn while_alone(core: &CoreRc, round: &WorkRound) -> Option<RoundResults> {
    let topology = &core.topology;
    if topology.flushes.is_shared() {
        return None;
    }
    if let Some(home) = round[0].home {
        let mut results = on_one_core(core, home, round, round.len()).await;
        if results.pop_if(|(last, _)| matches!(last, Err(WorkHalt::Beyond(_) | WorkHalt::AllShards(_)))).is_some() {
            round[results.len()].work.sources.iter().for_each(|source| source.strays.store(true, Ordering::Relaxed));
        }
        if !results.is_empty() {
            return Some(results);
        }
    }
    let (results, logs) = {
        let _permit = topology.holding.take().await;
        // No map shares a shard before this is dropped.
        let _alone = topology.flushes.begin(1).then(|| topology.flushes.part())?;
        let state = &mut *core.state.borrow_mut();
        let summon = |to: usize, request| _ = topology.inboxes[to].send_blocking(hold_message(request), None);
        let mut held = HeldCores::new(&topology.owners, core.id.index(), &summon);
        if !held.hold(|core| round[0].cores.as_ref().is_none_or(|cores| cores.contains(&core))) {
            return Some(failed(1, "TRYAGAIN this node is stopping; nothing was done"));
        }
        (run_round(state, round, Some(&mut held)), held.release(state))
    };
    core.kick();
    let mut is_logged = core.logged().await;
    for log in logs {
        is_logged &= log.await.is_ok();
    }
    Some(if is_logged { results } else { failed(results.len(), CORE_LOST) })
}

fn hold_message(request: HoldRequest) -> CoreMessage {
    CoreMessage::Run(Box::new(move |core| {
        let state = &mut *core.state.borrow_mut();
        if catch_unwind(AssertUnwindSafe(|| request.serve(state))).is_err() {
            state.metrics.panics += 1;
        }
    }))
}

fn count_hold(state: &mut CoreState) {
    state.metrics.holds += 1;
    if state.metrics.holds == MANY_HOLDS {
        tracing::info!(
            hint = "keep the application's keys in one shard with the setting `together`; a cluster needs that, too",
            "transactions or scripts often span cores, which then wait for each other"
        );
    }
}

/// Runs the first work only.
async fn in_cluster(core: &CoreRc, round: &WorkRound) -> Result<WorkResult, WorkHalt> {
    let (owners, placed) = (&core.topology.owners, &round[0]);
    let hash = match placed.first_key {
        Some(hash) => hash,
        None => match on_one_core(core, core.id.index(), round, 1).await.swap_remove(0).0 {
            Err(WorkHalt::Beyond(key)) => owners.keyspace().locate(&key),
            result => return result,
        },
    };
    if core.state.borrow().settings.is_leaderless {
        return Err(WorkHalt::Error(LEADERLESS.into()));
    }
    match at_primary(core, hash, placed.level, placed.work.to_bytes(false)).await {
        Err(WorkHalt::NoSource) => at_primary(core, hash, placed.level, placed.work.to_bytes(true)).await,
        result => result,
    }
}

async fn at_primary(core: &CoreRc, hash: KeyHash, level: u32, work: Vec<u8>) -> Result<WorkResult, WorkHalt> {
    if work.len() >= MAX_MESSAGE {
        return Err(WorkHalt::Error(LONG_COMMAND.into()));
    }
    let (shard, owner) = (core.topology.owners.keyspace().shard(hash), core.topology.owners.owner_of(hash));
    let order = move |core: &CoreRc| core.order_shard(shard, ShardOrder::Work(&work), level_of(level));
    read_result(&on_core(core, owner.index(), order).await.ok_or_else(lost)?.await.map_err(WorkHalt::Error)?)
}

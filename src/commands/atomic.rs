//! Leads atomic work to where it can run, and answers when its changes are safe.
//!
//! | the node | the keys that the work names | it runs |
//! |---|---|---|
//! | is alone | are on one core | there; if a script strays, again as in the next row |
//! | is alone | are on several | here, with the permit to hold siblings |
//! | has a replicated log | | on the primary of the first one, or of the first that a script uses |
//!
//! Not here: running it ([`crate::data::atomic`]).

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gridkv_engine::command::{AtomicRole, Spec, script_keys};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{MemoryNeed, Urgency};
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::resp::Writer;
use gridkv_net::session::ClientAccess;
use gridkv_net::session::transaction::{Packer, Watched};

use super::{audit, scripts};
use crate::clients::Caller;
use crate::clock::unix_ms;
use crate::cluster::requests::{LONG_COMMAND, MAX_MESSAGE, ShardOrder, level_of};
use crate::cores::gather::on_core;
use crate::cores::inbox::CoreMessage;
use crate::cores::{CoreRc, NO_LOG};
use crate::data::CoreState;
use crate::data::atomic::hold::{CORE_LOST, HeldCores, HoldRequest};
use crate::data::atomic::{
    self, AtomicWork, KeySpan, WorkHalt, WorkPart, WorkReach, WorkResult, WorkStep, read_result,
};
use crate::data::run::time_of;
use crate::executor;

const LEADERLESS: &str = "ERR a leaderless cluster runs no script that uses keys: switch it to the replicated log with \
    `gridkv-node admin replication log`";
/// A deferred reply of up to this size fits into the memory of its queued command.
const SHORT_REPLY: usize = 64;
/// How often, and after which pause, work is tried again while the cores begin or cease to share their shards.
const TRIES: (u32, Duration) = (200, Duration::from_millis(10));
/// After so many holds a core logs, once, how to do without.
const MANY_HOLDS: u64 = 100_000;

/// Work, and where it is likely to succeed.
struct PlacedWork {
    work: Arc<AtomicWork>,
    level: u32,
    first_key: Option<KeyHash>,
    needs_holds: bool,
    /// The cores of its keys; `None` if it may need all.
    cores: Option<BTreeSet<usize>>,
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
    let (needs_holds, cores) = (cores.len() > 1 || strays, (!strays && work.sources.is_empty()).then_some(cores));
    PlacedWork { work: Arc::new(work), level: caller.level, first_key, needs_holds, cores }
}

fn error(caller: &Caller, text: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    Writer::new(caller.protocol, &mut reply).error(text);
    reply
}

async fn answer(core: &CoreRc, caller: &Caller, placed: PlacedWork) -> Vec<u8> {
    let result = anywhere(core, &placed).await;
    let WorkResult { reply, deferred, mut counted } = match result {
        Ok(result) if result.deferred.is_empty() => return result.reply,
        Ok(result) => result,
        Err(halt) => return error(caller, &halt.into_text()),
    };
    let (mut whole, mut copied) = (Vec::new(), 0);
    for command in deferred {
        let mut its = Box::pin(super::answer(core.clone(), caller.clone(), command.spec, command.args)).await;
        if let Some(at) = command.at {
            let (budget, need) = (core.state.borrow().mesh.budget().clone(), MemoryNeed::of(its.len()));
            if placed.work.is_limited && its.len() > SHORT_REPLY && !budget.grant(&mut counted, need, Urgency::Next) {
                its = error(caller, &budget.refusal(&counted, need));
            }
            whole.extend_from_slice(&reply[std::mem::replace(&mut copied, at)..at]);
            whole.extend_from_slice(&its);
        }
    }
    whole.extend_from_slice(&reply[copied..]);
    whole
}

async fn anywhere(core: &CoreRc, placed: &PlacedWork) -> Result<WorkResult, WorkHalt> {
    for _ in 0..TRIES.0 {
        if let Some(result) = while_alone(core, placed).await {
            return result;
        }
        match in_cluster(core, placed).await {
            Err(WorkHalt::Error(text)) if text == NO_LOG => executor::sleep(TRIES.1).await,
            result => return result,
        }
    }
    Err(WorkHalt::Error(NO_LOG.into()))
}

fn run_in(
    state: &mut CoreState,
    work: &AtomicWork,
    level: u32,
    held: Option<&mut HeldCores<'_>>,
) -> Result<WorkResult, WorkHalt> {
    let (settings, budget) = (state.settings.for_work(), work.is_limited.then(|| state.mesh.budget().clone()));
    let span = held.map_or(if state.solo { KeySpan::Core } else { KeySpan::Nothing }, KeySpan::Node);
    let (runner, messages) = state.runner_and_messages();
    atomic::run(
        work,
        WorkReach::new(
            WorkPart::new(runner.at_time_of(level), budget.as_ref(), work.packed.len()),
            span,
            settings,
            messages,
        ),
    )
}

/// Runs work on one core, without holds.
async fn on_one_core(core: &CoreRc, home: usize, placed: &PlacedWork) -> Result<WorkResult, WorkHalt> {
    let (work, level) = (placed.work.clone(), placed.level);
    let run = move |core: &CoreRc| {
        core.state.borrow_mut().now = unix_ms();
        let result = run_in(&mut core.state.borrow_mut(), &work, level, None);
        core.kick();
        (result, core.logged())
    };
    let (result, logged) = on_core(core, home, run).await.ok_or_else(lost)?;
    if result.is_err() || logged.await { result } else { Err(lost()) }
}

fn lost() -> WorkHalt {
    WorkHalt::Error(CORE_LOST.into())
}

/// `None` if other nodes have data, and nothing was done.
async fn while_alone(core: &CoreRc, placed: &PlacedWork) -> Option<Result<WorkResult, WorkHalt>> {
    let topology = &core.topology;
    if topology.flushes.is_shared() {
        return None;
    }
    if !placed.needs_holds {
        let home = placed.first_key.map_or(core.id, |hash| topology.owners.owner_of(hash));
        match on_one_core(core, home.index(), placed).await {
            Err(WorkHalt::Beyond(_) | WorkHalt::AllShards(_)) => {
                placed.work.sources.iter().for_each(|source| source.strays.store(true, Ordering::Relaxed));
            }
            result => return Some(result),
        }
    }
    let (result, logs) = {
        let _permit = topology.holding.take().await;
        // No map shares a shard before this is dropped.
        let _alone = topology.flushes.begin(1).then(|| topology.flushes.part())?;
        let state = &mut *core.state.borrow_mut();
        count_hold(state);
        let summon = |to: usize, request| _ = topology.inboxes[to].send_blocking(hold_message(request), None);
        let mut held = HeldCores::new(&topology.owners, core.id.index(), &summon);
        if !held.hold(|core| placed.cores.as_ref().is_none_or(|cores| cores.contains(&core))) {
            return Some(Err(WorkHalt::Error("TRYAGAIN this node is stopping; nothing was done".into())));
        }
        state.now = unix_ms();
        held.begin_work(&placed.work, time_of(placed.level, state.now));
        (run_in(state, &placed.work, placed.level, Some(&mut held)), held.release(state))
    };
    core.kick();
    let mut is_logged = core.logged().await;
    for log in logs {
        is_logged &= log.await.is_ok();
    }
    Some(if is_logged { result } else { Err(lost()) })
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

async fn in_cluster(core: &CoreRc, placed: &PlacedWork) -> Result<WorkResult, WorkHalt> {
    let owners = &core.topology.owners;
    let hash = match placed.first_key {
        Some(hash) => hash,
        None => match on_one_core(core, core.id.index(), placed).await {
            Err(WorkHalt::Beyond(key)) => owners.keyspace().locate(&key),
            result => return result,
        },
    };
    if !core.state.borrow().settings.has_log {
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

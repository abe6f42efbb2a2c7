//! Answers coordinated work: runs the commands about the node that its scripts ask for, and those that it defers.
//!
//! Not here: where the work runs ([`crate::coordinate`]).

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use gridkv_engine::command::{AtomicRole, CommandId};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::request::packed::{Transaction, TransactionStep};
use gridkv_net::resp::Writer;
use gridkv_net::ring::ConnId;
use gridkv_net::session::ScriptTry;

use super::{after_panic, audit, messages, scripts};
use crate::clients::{Caller, WorkCall};
use crate::coordinate::{self, PlacedWork, RoundResults, WorkRound, failed};
use crate::cores::{CoreRc, Counted};
use crate::data::atomic::questions::{MOST_ANSWERS, NodeAnswer, NodeQuestion, TOO_MANY_QUESTIONS};
use crate::data::atomic::{DeferredCommand, MessageTurn, WorkError, WorkHalt, WorkResult, in_database};
use crate::data::replies::{TaskReply, error_reply};
use crate::executor;
use crate::users::address::OF_CLUSTER;

/// A deferred reply of up to this size fits into the memory of its queued command.
const SHORT_REPLY: usize = 64;

/// Runs the first work of a batch, and maybe further ones. Returns their replies and times.
pub(super) async fn first_of(
    core: &CoreRc,
    (conn, caller): (ConnId, &Caller),
    calls: &[WorkCall],
) -> Vec<(TaskReply, Duration)> {
    let most = if core.topology.flushes.is_shared() && !core.topology.owners.spans() { 1 } else { calls.len() };
    let (mut is_refused, mut missing) = (false, BTreeSet::new());
    if core.topology.flushes.is_shared() {
        let may_name = |call: &&WorkCall| call.spec.id == CommandId::EXEC || call.spec.name.starts_with("evalsha");
        for call in calls[..most].iter().filter(may_name) {
            scripts::add_missing(core, call.spec, &call.args(), &mut missing);
        }
        scripts::fetch_missing(core, missing).await;
    }
    let works = calls[..most].iter().map_while(|call| {
        let placed = (!is_refused).then(|| PlacedWork::of(core, caller, call.spec, &call.args()))?;
        // An unknown script must be answered before a later `EVAL` makes it known.
        is_refused = call.spec.atomic_role() == AtomicRole::Script && placed.work.sources.is_empty();
        Some(placed.after(call.tried.get()))
    });
    let (round, mut replies) = (coordinate::first_round(core, works), Vec::with_capacity(most));
    for ((mut result, took), placed) in with_answers(core, caller, &round).await.into_iter().zip(&*round) {
        if let Some(used) = result.as_mut().ok().and_then(|result| result.of_scripts.take()) {
            let is_shared = core.topology.flushes.is_shared();
            let outdated = core.state.borrow_mut().messages.end_request(conn.to_bits(), *used, is_shared);
            core.connections.borrow_mut().iter_mut().for_each(|all| all.invalidate(conn, &outdated));
        }
        replies.push((finish(core, caller, placed, result).await, took));
    }
    // Work that has halted behind others is placed again.
    for (call, placed) in calls.iter().zip(&*round).skip(replies.len()) {
        call.tried
            .update(|tried| ScriptTry { accounted: placed.work.accounted.load(Ordering::Relaxed) as u32, ..tried });
    }
    replies
}

/// Runs work, and returns its reply.
pub(super) async fn answer(core: &CoreRc, caller: &Caller, placed: PlacedWork) -> TaskReply {
    let round = WorkRound::from([placed]);
    let (result, _) = with_answers(core, caller, &round).await.swap_remove(0);
    finish(core, caller, &round[0], result).await
}

/// The reply to work that has ended, or is too large to run as one step.
async fn finish(
    core: &CoreRc,
    caller: &Caller,
    placed: &PlacedWork,
    result: Result<WorkResult, WorkHalt>,
) -> TaskReply {
    // Only a connection has `writes`; the crate promises one step.
    if matches!(result, Err(WorkHalt::TooLarge))
        && caller.writes.is_some()
        && placed.may_run_in_parts(&core.topology.owners)
        && !core.state.borrow().refuses_parts()
    {
        return in_parts(core, caller, Transaction::read(&placed.work.packed).expect("this node has packed it"))
            .await
            .into();
    }
    if matches!(&result, Err(WorkHalt::Error(WorkError::Unknown(_)))) {
        messages::on_unknown_result(core, &placed.work.packed);
    }
    let is_of_script = result.is_ok() && !placed.work.is_transaction && !placed.work.sources.is_empty();
    TaskReply { bytes: reply_of(core, caller, result, placed.work.is_limited).await, is_of_script }
}

/// Runs the commands of a transaction that has turned out too large for a cluster, each by itself.
async fn in_parts(core: &CoreRc, caller: &Caller, mut steps: Transaction<'_>) -> Vec<u8> {
    let (mut out, mut args, mut counted) = (Vec::new(), Vec::new(), Reservation::default());
    core.state.borrow_mut().note_parts(&caller.client.addr);
    Writer::new(caller.protocol, &mut out).array(steps.steps_left());
    while let Some(step) = steps.next_step(&mut args).expect("this node has packed it") {
        match step {
            TransactionStep::Raw(reply) => out.extend_from_slice(reply),
            TransactionStep::Command(spec) => {
                let (args, database) = in_database(spec, &args).expect("this node has packed it");
                let (caller, args) =
                    (Caller { database, ..caller.clone() }, args.iter().map(|arg| arg.to_vec()).collect());
                let reply = Box::pin(super::answer(core.clone(), caller, spec, args)).await.bytes;
                out.extend(within_budget(core, &mut counted, reply));
            }
        }
    }
    out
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
    let WorkResult { reply, deferred, mut counted, turn, .. } = match result {
        Ok(result) if result.deferred.is_empty() => return result.reply,
        Ok(result) => result,
        Err(halt) => return error_reply(&halt.into_text()),
    };
    if let MessageTurn::Ticket(ticket) = &turn {
        let all = deferred.iter().filter_map(DeferredCommand::message).collect();
        Box::pin(messages::publish_in_turn(core, caller, ticket, all)).await;
    }
    let (mut whole, mut copied) = (Vec::new(), 0);
    for command in deferred {
        let its = match messages::reply_in_turn(core, caller, &command, &turn) {
            Some(reply) => reply,
            None => Box::pin(super::answer(core.clone(), caller.clone(), command.spec, command.args)).await.bytes,
        };
        if let Some(at) = command.at {
            let its = if is_limited { within_budget(core, &mut counted, its) } else { its };
            whole.extend_from_slice(&reply[std::mem::replace(&mut copied, at)..at]);
            whole.extend_from_slice(&its);
        }
    }
    whole.extend_from_slice(&reply[copied..]);
    whole
}

/// The reply of one command of a transaction, or an error if the clients' memory has no room for it.
fn within_budget(core: &CoreRc, counted: &mut Reservation, reply: Vec<u8>) -> Vec<u8> {
    let (budget, need) = (core.state.borrow().mesh.budget().clone(), MemoryNeed::of(reply.len()));
    match reply.len() <= SHORT_REPLY || budget.grant(counted, need, Urgency::Next) {
        true => reply,
        false => error_reply(&budget.refusal(counted, need)),
    }
}

/// Tries the first work until it has the answers to all its questions.
async fn with_answers(core: &CoreRc, caller: &Caller, round: &WorkRound) -> RoundResults {
    loop {
        let mut results = coordinate::run(core, round).await;
        match results.pop_if(|(last, _)| matches!(last, Err(WorkHalt::Asks(_)))) {
            Some((Err(WorkHalt::Asks(open)), _)) if results.is_empty() => {
                if round[0].answers().len() == MOST_ANSWERS {
                    return failed(1, &WorkError::Refused(TOO_MANY_QUESTIONS.into()));
                }
                let answer = ask_node(core, caller, open.question).await;
                round[0].answers().push(answer);
            }
            _ => return results,
        }
    }
}

async fn ask_node(core: &CoreRc, caller: &Caller, question: NodeQuestion) -> Arc<NodeAnswer> {
    let caller = Caller { protocol: question.protocol, database: question.database, ..caller.clone() };
    let reply = Box::pin(super::answer(core.clone(), caller, question.spec, question.args.clone()));
    let reply = AssertUnwindSafe(reply).catch_unwind().await.map_or_else(|_| after_panic(core), |reply| reply.bytes);
    NodeAnswer::new(question, reply)
}

/// Starts the tasks that answer the questions of the scripts that this core runs as a primary.
pub(crate) fn attend_shelf(core: &CoreRc) {
    let questions = core.state.borrow_mut().shelf.take_questions(Instant::now());
    for question in questions {
        let (core, counted) = (core.clone(), Counted::new(core));
        executor::spawn_later(async move {
            let _counted = counted;
            // The script has checked its user's rights.
            let caller = Caller::trusted(OF_CLUSTER.clone(), 0);
            let answer = ask_node(&core, &caller, question).await;
            core.state.borrow_mut().shelf.on_answer(Instant::now(), answer);
        });
    }
}

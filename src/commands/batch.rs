//! The task that answers a batch of one connection's coordinated work, in its order.
//!
//! Between two rounds it acts as a session would: it waits for a client that does not read, and during `CLIENT PAUSE`;
//! it follows the user's present rights; and it runs nothing for a connection that is being closed.
//!
//! Not here: how many works run in a round, and where (`coordinated`).

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_lite::FutureExt;
use futures_lite::future::yield_now;
use gridkv_engine::command::CommandId;
use gridkv_net::budget::Reservation;
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::request::{CallEnd, CallRefusal, RefusalContext, Request, StartObstacle};
use gridkv_net::ring::ConnId;
use gridkv_net::session::BEHIND_OUTAGE;

use super::room_wait::RoomWait;
use super::{coordinated, give};
use crate::clients::{Caller, WorkCall};
use crate::cores::{CoreRc, Counted};
use crate::data::replies::error_reply;
use crate::executor;

/// The shortest and the longest time between two looks at a connection that must wait.
const PAUSES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(100));

pub(super) fn answer(core: &CoreRc, conn: ConnId, caller: Caller, calls: Vec<WorkCall>) {
    let (core, counted) = (core.clone(), Counted::new(core));
    executor::spawn_later(async move {
        let (_counted, mut left) = (counted, &calls[..]);
        if AssertUnwindSafe(run(&core, conn, caller, &mut left)).catch_unwind().await.is_err() {
            let reply = super::after_panic(&core);
            left.iter().for_each(|call| give(&core, conn, call.slot, reply.clone()));
        }
    });
}

/// Takes each call from `left` when it is answered.
async fn run(core: &CoreRc, conn: ConnId, mut caller: Caller, left: &mut &[WorkCall]) {
    let is_late = left[0].tried.get().is_late;
    let (mut reserved, mut admitted) = (Reservation::default(), if is_late { 0 } else { left.len() });
    let mut room_wait = RoomWait::default();
    while let Some(first) = left.first() {
        let mut replies = match admitted {
            0 => Vec::new(),
            _ => coordinated::first_of(core, (conn, &caller), &left[..admitted]).await,
        };
        if replies.iter().any(|(reply, _)| reply.is_outage()) && caller.is_ordered && core.replicated_log().is_some() {
            replies.resize(left.len(), (error_reply(BEHIND_OUTAGE).into(), Duration::ZERO));
        }
        // A call cannot run again when later ones have run.
        let only_reply: &[u8] = if let [(reply, _)] = &replies[..] { &reply.bytes } else { b"" };
        if let Some(pause) = room_wait.pause_after((core, conn), first.spec, only_reply) {
            replies.clear();
            executor::sleep(pause).await;
        }
        for (reply, took) in replies {
            let call = left.split_off_first().expect("each reply has its call");
            let (shown, end) = (|| super::shown(call.spec, &call.args()), CallEnd::of_reply(&reply.bytes));
            core.state.borrow_mut().accounts().account(caller.sender(), call.spec, &shown, Some(took.into()), end);
            give(core, conn, call.slot, reply);
        }
        if left.is_empty() {
            return;
        }
        // The session counts them only until its first reply.
        core.state.borrow().mesh.budget().count(&mut reserved, left.iter().map(WorkCall::bytes).sum());
        let is_open = may_go_on(core, conn, &mut caller, &left[0]).await;
        let why_not =
            |call: &WorkCall| if is_open { obstacle_of(core, &caller, call) } else { Some(StartObstacle::closing()) };
        while let Some(StartObstacle::Refused(refusal)) = left.first().and_then(why_not) {
            let call = left.split_off_first().expect("it is seen above");
            if let CallRefusal::Denied(denial) = &refusal {
                core.state
                    .borrow_mut()
                    .deny((&caller.client, caller.database), denial.refusal(caller.user_name(), RefusalContext::Alone));
            }
            core.state.borrow_mut().accounts().refuse(Some(call.spec.id), refusal.text().as_bytes());
            give(core, conn, call.slot, error_reply(refusal.text()));
        }
        admitted = left.iter().take_while(|call| why_not(call).is_none()).count();
    }
}

/// Why a call may not start now, if so.
fn obstacle_of(core: &CoreRc, caller: &Caller, call: &WorkCall) -> Option<StartObstacle> {
    let (args, state) = (call.args(), core.state.borrow());
    let request = match call.spec.id {
        CommandId::EXEC => Request::Exec(args[1], caller.protocol),
        _ => Request::Command(call.spec, &args, None),
    };
    let node = (state.following.access(), state.blocked.pause.map(|pause| pause.commands), state.settings.databases());
    caller.requester().admit_request_again(node, request).err()
}

/// Takes over the present rights. False if the user is deleted.
fn follow_user(core: &CoreRc, caller: &mut Caller) -> bool {
    if caller.level == OF_PRIMARY {
        return true;
    }
    let present = core.state.borrow().users.present(caller.user.as_deref()).cloned();
    present.map(|present| caller.user = Some(present)).is_some()
}

/// Waits until the `next` call may run, or is refused. False if the connection ends.
async fn may_go_on(core: &CoreRc, conn: ConnId, caller: &mut Caller, next: &WorkCall) -> bool {
    yield_now().await;
    let mut pause = PAUSES.0;
    loop {
        let is_behind = core.connections.borrow_mut().as_mut().and_then(|all| all.waits_for_client(conn));
        let Some(is_behind) = is_behind.filter(|_| follow_user(core, caller)) else { return false };
        let is_paused = core.state.borrow().blocked.pause.is_some();
        let waits = is_behind || is_paused && matches!(obstacle_of(core, caller, next), Some(StartObstacle::Paused));
        core.connections.borrow_mut().iter_mut().for_each(|all| all.set_batch_waiting(conn, waits));
        if !waits {
            return true;
        }
        executor::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
    }
}

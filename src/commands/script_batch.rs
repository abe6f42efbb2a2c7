//! The task that answers a batch of one connection's scripts, in their order.
//!
//! Between two rounds it acts as a session would: it waits for a client that does not read, and during `CLIENT PAUSE`;
//! it follows the user's present rights; and it runs nothing for a connection that is being closed.
//!
//! Not here: how many scripts run in a round, and where (`atomic`).

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_lite::FutureExt;
use futures_lite::future::yield_now;
use gridkv_net::budget::Reservation;
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::ring::ConnId;
use gridkv_net::session::ClientAccess;

use super::{atomic, pages};
use crate::clients::{Caller, ScriptCall};
use crate::cores::{CoreRc, Counted};
use crate::executor;

/// The shortest and the longest time between two looks at a connection that must wait.
const PAUSES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(100));

const CLOSING: &str = "TRYAGAIN this connection is being closed; nothing was done";
const FORBIDDEN: &str = "NOPERM the user's rights have changed, and no longer allow this script or its keys";
const LOADING: &str = "LOADING GridKV is copying the data of its primary";

pub(super) fn answer(core: &CoreRc, conn: ConnId, caller: Caller, calls: Vec<ScriptCall>) {
    let (core, counted) = (core.clone(), Counted::new(core));
    executor::spawn_later(async move {
        let (_counted, mut left) = (counted, &calls[..]);
        if AssertUnwindSafe(run(&core, conn, caller, &mut left)).catch_unwind().await.is_err() {
            let reply = super::after_panic(&core);
            left.iter().for_each(|call| pages::give(&core, conn, call.slot, reply.clone()));
        }
    });
}

/// Takes each call from `left` when it is answered.
async fn run(core: &CoreRc, conn: ConnId, mut caller: Caller, left: &mut &[ScriptCall]) {
    let (mut reserved, mut admitted) = (Reservation::default(), left.len());
    while admitted > 0 {
        for (reply, took) in atomic::scripts(core, &caller, &left[..admitted]).await {
            let call = left.split_off_first().expect("each reply has its call");
            super::count(core, &caller, call.spec, || call.args(), took, &reply);
            pages::give(core, conn, call.slot, reply);
        }
        if left.is_empty() {
            return;
        }
        // The session counts them only until its first reply.
        core.state.borrow().mesh.budget().count(&mut reserved, left.iter().map(ScriptCall::bytes).sum());
        let is_open = may_go_on(core, conn).await && follow_user(core, &mut caller);
        let why_not = |call: &ScriptCall| if is_open { refusal(core, &caller, call) } else { Some(CLOSING) };
        while let Some(text) = left.first().and_then(why_not) {
            let call = left.split_off_first().expect("it is seen above");
            core.state.borrow_mut().metrics.record_rejected(call.spec.id);
            pages::give(core, conn, call.slot, format!("-{text}\r\n").into_bytes());
        }
        admitted = left.iter().take_while(|call| why_not(call).is_none()).count();
    }
}

/// Takes over the present rights. False if the user is deleted.
fn follow_user(core: &CoreRc, caller: &mut Caller) -> bool {
    let Some(user) = caller.user.as_mut().filter(|_| caller.level != OF_PRIMARY) else { return true };
    core.state.borrow().users.present(Some(user)).map(|present| user.clone_from(present)).is_some()
}

/// Why a call that its session has admitted may no longer run.
fn refusal(core: &CoreRc, caller: &Caller, call: &ScriptCall) -> Option<&'static str> {
    if caller.level == OF_PRIMARY {
        return None;
    }
    if matches!(core.state.borrow().following.access(), ClientAccess::Loading | ClientAccess::Incomplete) {
        return Some(LOADING);
    }
    let user = caller.user.as_ref().filter(|user| !user.rights.needs_no_check())?;
    user.rights.check_in(caller.database, call.spec, &call.args()).is_err().then_some(FORBIDDEN)
}

/// Waits until further scripts may run. False if the connection ends.
async fn may_go_on(core: &CoreRc, conn: ConnId) -> bool {
    yield_now().await;
    let mut pause = PAUSES.0;
    loop {
        let is_behind = core.connections.borrow_mut().as_mut().and_then(|all| all.waits_for_client(conn));
        let Some(is_behind) = is_behind else { return false };
        if !is_behind && core.state.borrow().blocked.pause.is_none() {
            return true;
        }
        executor::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
    }
}

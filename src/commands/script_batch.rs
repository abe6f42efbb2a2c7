//! The task that answers a batch of one connection's scripts, in their order.
//!
//! Between two rounds it waits as a session would: for a client that does not read, and during `CLIENT PAUSE`.
//!
//! Not here: how many scripts run in a round, and where (`atomic`).

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_lite::FutureExt;
use futures_lite::future::yield_now;
use gridkv_net::budget::Reservation;
use gridkv_net::ring::ConnId;

use super::{atomic, pages};
use crate::clients::{Caller, ScriptCall};
use crate::cores::{CoreRc, Counted};
use crate::executor;

/// The shortest and the longest time between two looks at a connection that must wait.
const PAUSES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(100));

pub(super) fn answer(core: &CoreRc, conn: ConnId, caller: Caller, calls: Vec<ScriptCall>) {
    let (core, counted) = (core.clone(), Counted::new(core));
    executor::spawn_later(async move {
        let (_counted, mut left) = (counted, &calls[..]);
        if AssertUnwindSafe(run(&core, conn, &caller, &mut left)).catch_unwind().await.is_err() {
            let reply = pages::after_panic(&core);
            left.iter().for_each(|call| pages::give(&core, conn, call.slot, reply.clone()));
        }
    });
}

/// Takes each call from `left` when it is answered.
async fn run(core: &CoreRc, conn: ConnId, caller: &Caller, left: &mut &[ScriptCall]) {
    let mut reserved = Reservation::default();
    loop {
        for (reply, took) in atomic::scripts(core, caller, left).await {
            let call = left.split_off_first().expect("each reply has its call");
            super::count(core, caller, call.spec, || call.args(), took, &reply);
            pages::give(core, conn, call.slot, reply);
        }
        if left.is_empty() {
            return;
        }
        // The session counts them only until its first reply.
        core.state.borrow().mesh.budget().count(&mut reserved, left.iter().map(ScriptCall::bytes).sum());
        if !may_go_on(core, conn).await {
            return;
        }
    }
}

/// Waits until further scripts may run. False if the connection is gone.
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

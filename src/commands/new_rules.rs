//! Delays the reply of a command that forbids requests, until those have ended that were under way.
//!
//! Such a request may wait for a lock, a disk, a computation or another node, and cannot be called back from there.
//! Without this wait it would change data after `CLIENT PAUSE` has answered.
//!
//! Not here: requests that have not started ([`Requester::admit_again`](gridkv_net::request::Requester::admit_again)).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use gridkv_engine::command::Spec;

use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::executor;

/// An operator must get a reply even if a disk hangs.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The shortest and the longest time between two looks.
const BETWEEN_LOOKS: (Duration, Duration) = (Duration::from_micros(500), Duration::from_millis(50));

/// Call it when a client's command has succeeded, and so all cores have its rules.
pub(super) async fn await_earlier_requests(core: &CoreRc, spec: &Spec) {
    if matches!(spec.name, "client|pause" | "acl|setuser" | "acl|deluser" | "acl|load") {
        await_requests_before(core, spec.name).await;
    }
}

/// The same for such a command, also one that another node has got.
pub(super) async fn await_requests_before(core: &CoreRc, command: &str) {
    let is_pause = command == "client|pause";
    let look = move |core: &CoreRc| {
        let requests = core.connections.borrow().as_ref().map(|all| all.requests_under_way()).unwrap_or_default();
        // A pop that has not begun to wait, or was woken, may take an element.
        let callers = &core.state.borrow().blocked.callers;
        let pops = callers.calls().filter(|call| is_pause && call.writes() && call.is_claimed());
        (requests, BTreeSet::from_iter(pops.map(|call| call.ticket)))
    };
    let is_in_force = || !is_pause || core.state.borrow().blocked.pause.is_some();
    let (began, mut pause, mut earlier) = (Instant::now(), BETWEEN_LOOKS.0, each_core(core, look).await);
    while earlier.iter().any(|(requests, pops)| !requests.is_empty() || !pops.is_empty())
        && is_in_force()
        && !core.stopping()
    {
        if began.elapsed() > LONGEST_WAIT {
            return tracing::warn!(command, "requests from before this command are still under way");
        }
        executor::sleep(pause).await;
        pause = BETWEEN_LOOKS.1.min(pause * 2);
        for (earlier, present) in earlier.iter_mut().zip(each_core(core, look).await) {
            earlier.0.retain(|request| present.0.contains(request));
            earlier.1.retain(|ticket| present.1.contains(ticket));
        }
    }
}

//! Asks other cores of the node, from a task on one of them.
//!
//! The question is code. It travels through the other core's inbox and runs there between two turns, with exclusive
//! access to that core's state. All cores work at the same time. The asking task awaits and blocks nothing.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_channel::oneshot;

use crate::cores::CoreRc;
use crate::cores::inbox::CoreMessage;

/// The error for a client if a core no longer answers.
pub(crate) const STOPPING: &str = "ERR this node is stopping";

/// Runs `f` on every core and collects the answers in core order. Omits cores that are gone because the node stops.
pub(crate) async fn each_core<T: Send + 'static>(
    core: &CoreRc,
    f: impl Fn(&CoreRc) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let mut pending = Vec::with_capacity(core.topology.cores());
    for to in (0..core.topology.cores()).filter(|&to| to != core.id.index()) {
        let (answer, receiver) = oneshot::channel();
        // Not through this core's inbox: the metrics are gathered here, and would count their own answers as its depth.
        core.topology.inboxes[to].send(question(f.clone(), move |_, found| drop(answer.send(found)))).await;
        pending.push(receiver);
    }
    let mut own = Some(f(core));
    let mut answers = Vec::with_capacity(core.topology.cores());
    for answer in pending {
        if answers.len() == core.id.index() {
            answers.extend(own.take());
        }
        answers.extend(answer.await.ok());
    }
    answers.extend(own);
    answers
}

/// Waits until the logs of all cores have all changes so far. `false`: the node stops, and some may be missing.
pub(crate) async fn all_logged(core: &CoreRc) -> bool {
    let mut logged = 0;
    for log in each_core(core, |core| core.logged()).await {
        logged += usize::from(log.await);
    }
    logged == core.topology.cores()
}

/// Runs `f` on core `to`, which may be this core; `None` if that core is gone.
///
/// The answer returns through this core's inbox, and so with its next turn. An executor notices a wake-up from another
/// thread only when it is idle, or after a long slice.
pub(crate) async fn on_core<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
) -> Option<T> {
    let from = core.id.index();
    if to == from {
        return Some(f(core));
    }
    let (answer, receiver) = oneshot::channel();
    let reply = move |core: &CoreRc, found| {
        let give = CoreMessage::Run(Box::new(move |_| drop(answer.send(found))));
        if let Err(flume::TrySendError::Full(CoreMessage::Run(give))) = core.topology.inboxes[from].try_send(give) {
            give(core);
        }
    };
    core.topology.inboxes[to].send(question(f, reply)).await;
    receiver.await.ok()
}

/// A panic in `f` ends only this question, not the core. The asking task sees that no answer came.
fn question<T>(
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
    reply: impl FnOnce(&CoreRc, T) + Send + 'static,
) -> CoreMessage {
    CoreMessage::Run(Box::new(move |core| match catch_unwind(AssertUnwindSafe(|| f(core))) {
        Ok(found) => reply(core, found),
        Err(_) => core.state.borrow_mut().metrics.panics += 1,
    }))
}

//! Asks other cores of the node, from a task on one of them.
//!
//! The question is code. It travels through the other core's inbox and runs there between two turns, with exclusive
//! access to that core's state. All cores work at the same time. The asking task awaits and blocks nothing.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_channel::oneshot;

use crate::cores::CoreRc;
use crate::cores::inbox::CoreMessage;

/// Runs `f` on every core and collects the answers in core order. Omits cores that are gone because the node stops.
pub(crate) async fn each_core<T: Send + 'static>(
    core: &CoreRc,
    f: impl Fn(&CoreRc) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let mut pending = Vec::with_capacity(core.topology.cores());
    for to in (0..core.topology.cores()).filter(|&to| to != core.id.index()) {
        let f = f.clone();
        pending.push(ask(core, to, move |core| f(core)).await);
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
pub(crate) async fn on_core<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
) -> Option<T> {
    if to == core.id.index() {
        return Some(f(core));
    }
    ask(core, to, f).await.await.ok()
}

/// As [`on_core`], for a task that serves a client. The answer returns through the inbox, so this core must run its
/// turns: an executor notices a wake-up from another thread only when it is idle, or after a long slice.
pub(crate) async fn on_core_promptly<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
) -> Option<T> {
    let from = core.id.index();
    if to == from {
        return Some(f(core));
    }
    let (answer, receiver) = oneshot::channel();
    let run = move |core: &CoreRc| {
        let Some(found) = guarded(core, f) else { return };
        let give = CoreMessage::Run(Box::new(move |_| drop(answer.send(found))));
        if let Err(flume::TrySendError::Full(CoreMessage::Run(give))) = core.topology.inboxes[from].try_send(give) {
            give(core);
        }
    };
    core.topology.inboxes[to].send(CoreMessage::Run(Box::new(run))).await;
    receiver.await.ok()
}

/// A panic ends only this question, not the core. The asking task sees that no answer came.
fn guarded<T>(core: &CoreRc, f: impl FnOnce(&CoreRc) -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(|| f(core))).map_err(|_| core.state.borrow_mut().metrics.panics += 1).ok()
}

async fn ask<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (answer, receiver) = oneshot::channel();
    // Nobody waits any more if the asking task was dropped.
    let run = move |core: &CoreRc| _ = guarded(core, f).map(|found| answer.send(found));
    core.topology.inboxes[to].send(CoreMessage::Run(Box::new(run))).await;
    receiver
}

//! Asks other cores of the node, from a task on one of them.
//!
//! The question is code. It travels through the other core's inbox and runs there between two turns, with exclusive
//! access to that core's state. All cores work at the same time. The asking task awaits and blocks nothing.
//!
//! A hundred places ask, and generic code is compiled for each of them. So answers travel without their type, and the
//! functions that send and wait are not generic.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_net::mesh::CoreId;

use crate::clients::connections::MovesPaused;
use crate::cores::in_place::BETWEEN_LOOKS;
use crate::cores::inbox::CoreMessage;
use crate::cores::{Core, CoreRc};
use crate::executor;

/// The error for a client if a core no longer answers.
pub(crate) const STOPPING: &str = "ERR this node is stopping";
/// The same for a read, which its client may send to another node.
pub(crate) const ASK_ANOTHER: &str = "TRYAGAIN this node is stopping";

const LONGEST_MOVE: Duration = Duration::from_secs(5);

type AnyAnswer = Box<dyn Any + Send>;
type AnyQuestion = Box<dyn FnOnce(&CoreRc) -> AnyAnswer + Send>;

fn untyped<T: Send + 'static>(f: impl FnOnce(&CoreRc) -> T + Send + 'static) -> AnyQuestion {
    Box::new(move |core| Box::new(f(core)))
}

fn typed<T: 'static>(answer: AnyAnswer) -> T {
    *answer.downcast().expect("an answer has the type of its question")
}

/// Runs `f` on every core and collects the answers in core order. Omits cores that are gone because the node stops.
pub(crate) fn each_core<T: Send + 'static>(
    core: &CoreRc,
    f: impl Fn(&CoreRc) -> T + Clone + Send + 'static,
) -> impl Future<Output = Vec<T>> {
    all_typed(ask_each(core, Box::new(move || untyped(f.clone()))))
}

async fn all_typed<T: 'static>(answers: impl Future<Output = Vec<AnyAnswer>>) -> Vec<T> {
    answers.await.into_iter().map(typed).collect()
}

async fn ask_each(core: &CoreRc, copy: Box<dyn Fn() -> AnyQuestion>) -> Vec<AnyAnswer> {
    let mut pending = Vec::with_capacity(core.topology.cores());
    for to in (0..core.topology.cores()).filter(|&to| to != core.id.index()) {
        let (answer, receiver) = oneshot::channel();
        // Not through this core's inbox: the metrics are gathered here, and would count their own answers as its depth.
        core.topology.inboxes[to].send(question(copy(), move |_, found| drop(answer.send(found)))).await;
        pending.push(receiver);
    }
    let mut own = Some(copy()(core));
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

/// Keeps all connections on their cores until the result is dropped. A core that stands still is not waited for long.
pub(crate) async fn pause_moves(core: &CoreRc) -> Option<MovesPaused> {
    let (paused, began) = (core.connections.borrow().as_ref()?.pause_moves(), Instant::now());
    while !paused.is_still() && began.elapsed() < LONGEST_MOVE && !core.stopping() {
        executor::sleep(BETWEEN_LOOKS).await;
    }
    Some(paused)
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
    ask_sibling(core, to, untyped(f)).await.map(typed)
}

async fn ask_sibling(core: &CoreRc, to: usize, f: AnyQuestion) -> Option<AnyAnswer> {
    let (from, (answer, receiver)) = (core.id, oneshot::channel());
    core.topology.inboxes[to].send(question(f, move |core, found| core.answer_task(from, answer, found))).await;
    receiver.await.ok()
}

/// The same, but it begins now, so that several cores work at once.
pub(crate) fn begin_on_core<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    f: impl FnOnce(&CoreRc) -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (from, (answer, receiver)) = (core.id, oneshot::channel());
    match to == from.index() {
        true => drop(answer.send(f(core))),
        false => core.topology.post(to, question(f, move |core, found| core.answer_task(from, answer, found))),
    }
    receiver
}

/// Begins a task on core `to`, which may be this core. A panic in it becomes the error for a client. It gives `None` if
/// that core stops first.
#[cfg(feature = "search")]
pub(crate) fn begin_task<T: Send + 'static>(
    core: &CoreRc,
    to: usize,
    work: impl AsyncFnOnce(&CoreRc) -> Result<T, String> + Send + 'static,
) -> futures_lite::future::BoxedLocal<Option<Result<T, String>>> {
    use futures_lite::FutureExt;
    let (from, (answer, receiver)) = (core.id, oneshot::channel());
    let begin = move |core: &CoreRc| {
        drop(super::spawn_counted(core, async move |core| {
            let result = AssertUnwindSafe(work(core)).catch_unwind().await;
            core.state.borrow_mut().metrics.panics += u64::from(result.is_err());
            core.answer_task(from, answer, result.unwrap_or_else(|_| Err(crate::error::PANIC_REPLY.to_owned())));
        }));
    };
    if to == from.index() {
        begin(core)
    } else {
        core.topology.post(to, CoreMessage::Run(Box::new(begin)))
    }
    async move { receiver.await.ok() }.boxed_local()
}

impl Core {
    /// Answers a task of any core. The answer goes through that core's inbox, and so arrives with its next turn. An
    /// executor notices a wake-up from another thread only when it is idle, or after a long slice.
    pub(crate) fn answer_task<T: Send + 'static>(&self, to: CoreId, answer: oneshot::Sender<T>, found: T) {
        if to == self.id {
            return drop(answer.send(found));
        }
        self.topology.post(to.index(), CoreMessage::Run(Box::new(move |_| drop(answer.send(found)))));
    }
}

/// Runs work that waits for a disk on a thread of its own.
pub(crate) async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    ask_thread(Box::new(move || Box::new(work()))).await.and_then(typed)
}

async fn ask_thread(work: Box<dyn FnOnce() -> AnyAnswer + Send>) -> io::Result<AnyAnswer> {
    let (tell, told) = oneshot::channel();
    std::thread::Builder::new().name("gridkv-file".into()).spawn(move || drop(tell.send(work())))?;
    told.await.map_err(io::Error::other)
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

//! Lets clients and faults be written as `async` functions. Each is a task that takes turns with the nodes' threads.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::machines::World;
use crate::model::network::SocketId;
use crate::model::scheduler::ActorId;
use crate::model::time::Nanos;

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// A world with its tasks.
pub(crate) struct Simulation {
    world: RefCell<World>,
    /// All but the running one.
    tasks: RefCell<BTreeMap<ActorId, Task>>,
    running: Cell<ActorId>,
    is_halted: Cell<bool>,
}

impl Simulation {
    pub(crate) fn new(world: World) -> Simulation {
        Simulation {
            world: world.into(),
            tasks: RefCell::default(),
            running: ActorId(0).into(),
            is_halted: false.into(),
        }
    }

    /// A task must give the world back before it waits.
    pub(crate) fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    pub(crate) fn now(&self) -> Nanos {
        self.world().now
    }

    /// Starts a task at once. Another task may await its result, or drop that future.
    pub(crate) fn spawn<F: Future + 'static>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let result = Rc::new(Cell::new(None));
        let (id, slot) = (self.world().scheduler.add(), result.clone());
        self.tasks.borrow_mut().insert(id, Box::pin(async move { slot.set(Some(task.await)) }));
        poll_fn(move |_| result.take().map_or(Poll::Pending, Poll::Ready))
    }

    /// Runs until a task calls [`Simulation::halt`], and then drops all tasks.
    pub(crate) fn run(&self) {
        while !self.is_halted.get() {
            let id = self.world().run_threads();
            let Some(mut task) = self.tasks.borrow_mut().remove(&id) else { continue };
            self.running.set(id);
            match task.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending => drop(self.tasks.borrow_mut().insert(id, task)),
                Poll::Ready(()) => self.wake_tasks(),
            }
        }
        self.tasks.take();
    }

    pub(crate) fn halt(&self) {
        self.is_halted.set(true);
    }

    /// Lets all tasks look at their conditions again.
    pub(crate) fn wake_tasks(&self) {
        self.tasks.borrow().keys().for_each(|id| self.world().scheduler.wake(*id));
    }

    /// Waits for the deadline, a change of the socket, or [`Simulation::wake_tasks`].
    pub(crate) async fn wait(&self, socket: Option<SocketId>, deadline: Nanos) {
        self.world().listeners.extend(socket.map(|socket| (socket, self.running.get())));
        self.world().scheduler.wake_at(self.running.get(), deadline);
        let mut has_waited = false;
        poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    pub(crate) async fn sleep(&self, time: Nanos) {
        let deadline = self.now().saturating_add(time);
        while self.now() < deadline {
            self.wait(None, deadline).await;
        }
    }
}

//! What glommio would leave behind when a core ends: tasks, and the descriptors that they keep open.
//!
//! glommio drops a task with its last waker. A task that holds its core, while the core holds that waker, would stay
//! for ever, and with it the data and the channels on which callers wait.
//!
//! Not here: how the descriptors are closed (`uring`).

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::{OwnedFd, RawFd};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};

use slab::Slab;

use super::BoxedWork;
use super::wakers::{FusedWork, LEAVES_EVENTFD, WakerFuse};

type TaskCell = RefCell<Option<FusedWork>>;

#[derive(Default)]
struct Leftovers {
    tasks: RefCell<Slab<Weak<TaskCell>>>,
    /// The tasks that end with the executor.
    inert: RefCell<Vec<Rc<TaskCell>>>,
    /// The readers whose sleepers are gone: the number that each reads, and another descriptor of that eventfd.
    idle_readers: RefCell<Vec<(RawFd, OwnedFd)>>,
    fuse: RefCell<WakerFuse>,
    has_plain_wakers: Cell<bool>,
}

thread_local! {
    static LEFTOVERS: Leftovers = Leftovers::default();
}

/// From now on, tasks of this thread may have glommio's own wakers, so its eventfd stays open after the end. That is
/// so where code from outside may call glommio, and where the process ends with the node.
pub(crate) fn allow_plain_wakers() {
    LEFTOVERS.with(|left| left.has_plain_wakers.set(true));
}

/// `work`, whose waker [`cut_off`] can end.
pub(super) fn fused(work: BoxedWork) -> FusedWork {
    let fuse =
        LEFTOVERS.with(|left| (LEAVES_EVENTFD && !left.has_plain_wakers.get()).then(|| left.fuse.borrow().clone()));
    FusedWork::new(work, fuse)
}

fn poll_task(cell: &TaskCell, cx: &mut Context<'_>) -> Poll<()> {
    cell.borrow_mut().as_mut().map_or(Poll::Ready(()), |work| Pin::new(work).poll(cx))
}

/// A task and its place in the list.
struct ListedTask(Rc<TaskCell>, usize);

impl ListedTask {
    fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        poll_task(&self.0, cx)
    }
}

impl Drop for ListedTask {
    fn drop(&mut self) {
        let _ = LEFTOVERS.try_with(|left| left.tasks.borrow_mut().try_remove(self.1));
    }
}

/// `work`, which [`drop_tasks`] can end.
pub(super) fn listed(work: BoxedWork) -> impl Future<Output = ()> {
    let cell: Rc<TaskCell> = Rc::new(RefCell::new(Some(fused(work))));
    let place = LEFTOVERS.with(|left| left.tasks.borrow_mut().insert(Rc::downgrade(&cell)));
    let task = ListedTask(cell, place);
    poll_fn(move |cx| task.poll(cx))
}

/// `work`, which only [`cut_off`] ends.
pub(super) fn inert(work: BoxedWork) -> impl Future<Output = ()> {
    let cell: Rc<TaskCell> = Rc::new(RefCell::new(Some(fused(work))));
    LEFTOVERS.with(|left| left.inert.borrow_mut().push(cell.clone()));
    poll_fn(move |cx| poll_task(&cell, cx))
}

/// For the main task, at its end. A future that is dropped may spawn another.
pub(crate) fn drop_tasks() {
    loop {
        let take_all =
            |left: &Leftovers| Vec::from_iter(left.tasks.borrow().iter().filter_map(|(_, it)| it.upgrade()?.take()));
        if LEFTOVERS.with(take_all).is_empty() {
            return;
        }
    }
}

pub(super) fn add_idle_reader(reader: (RawFd, OwnedFd)) {
    let _ = LEFTOVERS.try_with(|left| left.idle_readers.borrow_mut().push(reader));
}

pub(super) fn take_idle_readers() -> Vec<(RawFd, OwnedFd)> {
    LEFTOVERS.with(|left| left.idle_readers.take())
}

/// For an executor that is dropped: ends the inert tasks, and all fused wakers. Returns whether no other waker exists.
pub(super) fn cut_off() -> bool {
    LEFTOVERS.with(|left| {
        left.inert.take().iter().for_each(|work| drop(work.take()));
        left.fuse.take().blow();
        LEAVES_EVENTFD && !left.has_plain_wakers.get()
    })
}

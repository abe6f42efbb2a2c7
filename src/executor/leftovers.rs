//! Drops the tasks that are left when a core ends.
//!
//! glommio drops a task with its last waker. A task that holds its core, while the core holds that waker, would stay
//! for ever, and with it the data and the channels on which callers wait.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use slab::Slab;

use super::BoxedWork;
use super::wakers::FusedWork;

type TaskCell = RefCell<Option<FusedWork>>;

thread_local! {
    static TASKS: RefCell<Slab<Weak<TaskCell>>> = const { RefCell::new(Slab::new()) };
}

/// A task and its place in [`TASKS`].
struct ListedTask(Rc<TaskCell>, usize);

impl ListedTask {
    fn poll(&self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        self.0.borrow_mut().as_mut().map_or(Poll::Ready(()), |work| Pin::new(work).poll(cx))
    }
}

impl Drop for ListedTask {
    fn drop(&mut self) {
        let _ = TASKS.try_with(|tasks| tasks.borrow_mut().try_remove(self.1));
    }
}

/// `work`, which [`drop_tasks`] can end.
pub(super) fn listed(work: BoxedWork) -> impl Future<Output = ()> {
    let cell: Rc<TaskCell> = Rc::new(RefCell::new(Some(FusedWork::new(work))));
    let place = TASKS.with_borrow_mut(|tasks| tasks.insert(Rc::downgrade(&cell)));
    let task = ListedTask(cell, place);
    poll_fn(move |cx| task.poll(cx))
}

/// For the main task, at its end. A future that is dropped may spawn another.
pub(crate) fn drop_tasks() {
    loop {
        let left: Vec<_> = TASKS.with_borrow(|tasks| tasks.iter().filter_map(|(_, it)| it.upgrade()?.take()).collect());
        if left.is_empty() {
            return;
        }
    }
}

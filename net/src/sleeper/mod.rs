//! How a core sleeps: on eventfds that others write to wake it, read through the executor.
//!
//! A core's turn loop is a task of an executor. Without work it awaits [`Sleeper::sleep`]; the executor
//! then has no runnable task and parks in the kernel. Three things end the sleep: a sibling or a foreign thread
//! ([`crate::signal::Signal`] writes its eventfd), a socket (the kernel writes the ring's eventfd), or another
//! task of the same executor ([`Sleeper::kick`], no system call).
//!
//! A default sleeper hears only kicks; its owner waits for the descriptor beside it. One that reads the eventfd through
//! glommio is made in `uring`.

#[cfg(all(target_os = "linux", any(feature = "glommio", feature = "glommio-ng")))]
mod uring;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// State shared by a sleep and the tasks that may end it.
#[derive(Default)]
struct Kick {
    kicked: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Kick {
    fn kick(&self) {
        if !self.kicked.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }
}

/// Puts one core to sleep. Lives on the core's executor.
#[derive(Default)]
pub struct Sleeper {
    kick: Rc<Kick>,
}

impl Sleeper {
    /// Ends the current or the next sleep. For tasks on the same executor.
    pub fn kick(&self) {
        self.kick.kick();
    }

    /// Sleeps until an eventfd is written or [`Sleeper::kick`] is called. May end early.
    pub async fn sleep(&self) {
        let kicked = |cx: &mut Context<'_>| {
            if self.kick.kicked.replace(false) {
                return Poll::Ready(());
            }
            *self.kick.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        };
        poll_fn(kicked).await;
    }
}

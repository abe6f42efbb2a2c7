//! The interface between a core and its executor: the thread that runs its tasks, timers, a queue for background work,
//! and its sleep. With io_uring the executor is glommio (`uring`); elsewhere it is a small one of our own (`poll`).
//!
//! Tasks take turns on the thread of their core and need not be `Send`. A task that never awaits blocks all others.
//!
//! **glommio may go to sleep although it has work**, if its thread loses its CPU at the wrong moment; decision 8
//! explains it. [`crate::turn::watch`] wakes it; before its first task, `crate::node::threads` replaces it.
//!
//! An executor that is dropped leaves no descriptor open, with one exception that `uring` describes.

mod agenda;
#[cfg_attr(not(all(target_os = "linux", any(feature = "glommio", feature = "glommio-ng"))), expect(dead_code))]
mod leftovers;
mod poll;
#[cfg_attr(not(all(target_os = "linux", any(feature = "glommio", feature = "glommio-ng"))), path = "no_uring.rs")]
mod uring;
mod wakers;

use std::future::Future;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::{or, yield_now};
use gridkv_net::ring::Io;
use gridkv_net::sleeper::Sleeper;
use gridkv_net::system::silence_alarm;

pub(crate) use agenda::{is_alone, note_application, quiet_until};
pub(crate) use leftovers::{allow_plain_wakers, drop_tasks};
pub(crate) use uring::WHY_ABSENT as NO_URING_EXECUTOR;

/// Parts of a busy core that its background queue gets, and that the queue of all other tasks gets.
const BACKGROUND_SHARES: u32 = 50;
const FOREGROUND_SHARES: u32 = 1000;
/// A longer time could not be added to the clock.
const LONGEST_SLEEP: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The work of a task. Both executors are compiled once for this type, not once for each future.
type BoxedWork = Pin<Box<dyn Future<Output = ()>>>;

/// The executor of the thread that created it.
pub(crate) enum Executor {
    Uring(uring::UringExecutor),
    Poll(poll::PollExecutor),
}

impl Executor {
    /// Creates the executor that goes with `io` for this thread.
    ///
    /// # Errors
    /// The system's error as text.
    pub(crate) fn new(io: Io) -> Result<Executor, String> {
        match io {
            Io::IoUring => uring::UringExecutor::new().map(Executor::Uring),
            _ => poll::PollExecutor::new().map(Executor::Poll).map_err(|error| error.to_string()),
        }
    }

    /// Runs `main` to its end, and other tasks meanwhile. Tasks that are left go on at the next call.
    pub(crate) fn run(&self, main: impl Future<Output = ()> + 'static) {
        let main = Box::pin(main);
        match self {
            Executor::Uring(executor) => executor.run(main),
            Executor::Poll(executor) => executor.run(main),
        }
    }

    /// One that parks before its first task; `None` where there is no such executor.
    #[cfg(test)]
    pub(crate) fn that_does_not_begin() -> Option<Executor> {
        uring::UringExecutor::preempted_after(Duration::from_nanos(1)).ok().map(Executor::Uring)
    }
}

/// Runs `work` as a task of this core. It may begin before this function returns: a caller that holds a borrow
/// must use [`spawn_later`].
pub(crate) fn spawn(work: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(agenda::counted(work)));
}

fn spawn_boxed(work: BoxedWork) {
    match poll::current() {
        Some(scheduler) => scheduler.spawn(work, poll::TaskClass::Foreground),
        None => uring::spawn(leftovers::listed(work)),
    }
}

/// As [`spawn`], for a task that does nothing when it is woken: [`quiet_until`] does not count it. It lives as
/// long as the executor, also after [`drop_tasks`].
pub(crate) fn spawn_inert(work: impl Future<Output = ()> + 'static) {
    match poll::current() {
        Some(scheduler) => scheduler.spawn(Box::pin(work), poll::TaskClass::Foreground),
        None => uring::spawn(leftovers::inert(Box::pin(work))),
    }
}

/// As [`spawn`], but `work` begins only when the caller awaits.
pub(crate) fn spawn_later(work: impl Future<Output = ()> + 'static) {
    // Each future around it would double its size, and copy it.
    spawn(later(Box::pin(work)));
}

async fn later(work: BoxedWork) {
    yield_now().await;
    work.await;
}

/// Lets other tasks run for this time. The task must wait for nothing else meanwhile, unless it is the application's.
pub(crate) async fn sleep(time: Duration) {
    let until = Instant::now() + time.min(LONGEST_SLEEP);
    let _entry = agenda::AgendaEntry::new(until);
    timer(until).await;
}

async fn timer(until: Instant) {
    match poll::current() {
        Some(scheduler) => scheduler.timer(until).await,
        None => uring::sleep(until.saturating_duration_since(Instant::now())).await,
    }
}

/// A queue whose tasks get a small part of their core while other tasks are ready, and all of it otherwise.
#[derive(Clone, Copy)]
pub(crate) struct BackgroundQueue(Option<uring::UringQueue>);

impl BackgroundQueue {
    /// Creates a queue on this core; it lives as long as the executor.
    pub(crate) fn new() -> BackgroundQueue {
        BackgroundQueue(poll::current().is_none().then(uring::UringQueue::background))
    }

    /// As [`spawn_later`], in this queue.
    pub(crate) fn spawn_later(self, work: impl Future<Output = ()> + 'static) {
        let work = Box::pin(agenda::counted(later(Box::pin(work))));
        match (self.0, poll::current()) {
            (Some(queue), _) => queue.spawn(leftovers::listed(work)),
            (None, scheduler) => scheduler.expect("a queue stays on its core").spawn(work, poll::TaskClass::Background),
        }
    }
}

/// The descriptor that ends a core's sleep.
pub(crate) enum WokenBy {
    /// The core has no sockets, and hears its alarm itself.
    Alarm(OwnedFd),
    /// That of its ring, which hears the alarm, too.
    Ring(OwnedFd),
}

/// The sleep of a core's turn loop, while its other tasks go on.
pub(crate) struct CoreSleep {
    sleeper: Sleeper,
    /// Set if the sleep itself watches the descriptor; otherwise the sleeper does.
    watched: Option<Rc<OwnedFd>>,
    is_alarm: bool,
    /// Set if the sleeper watches the descriptor.
    _reader: Option<uring::EventfdReader>,
}

impl CoreSleep {
    /// Must be called inside the core's executor.
    pub(crate) fn new(woken_by: WokenBy) -> CoreSleep {
        let is_alarm = matches!(woken_by, WokenBy::Alarm(_));
        let (WokenBy::Alarm(fd) | WokenBy::Ring(fd)) = woken_by;
        match poll::current() {
            Some(_) => CoreSleep { sleeper: Sleeper::default(), watched: Some(Rc::new(fd)), is_alarm, _reader: None },
            None => {
                let (sleeper, reader) = uring::sleeper(fd);
                CoreSleep { sleeper, watched: None, is_alarm, _reader: Some(reader) }
            }
        }
    }

    /// Ends the current or the next sleep. For tasks on the same executor.
    pub(crate) fn kick(&self) {
        self.sleeper.kick();
    }

    /// Sleeps until the descriptor is readable, a kick comes, or the time is `until`. May end early.
    pub(crate) async fn sleep(&self, until: Option<Instant>) {
        match until {
            Some(until) => or(self.woken(), timer(until)).await,
            None => self.woken().await,
        }
    }

    async fn woken(&self) {
        let (Some(fd), Some(scheduler)) = (&self.watched, poll::current()) else {
            return self.sleeper.sleep().await;
        };
        let readable = async {
            scheduler.readable(fd.clone()).await;
            if self.is_alarm {
                silence_alarm(fd.as_fd());
            }
        };
        or(readable, self.sleeper.sleep()).await;
    }
}

//! The executor on io_uring: glommio, or with the feature `glommio-ng` its fork. The only file of this crate that
//! calls it. How it waits for a descriptor: [`gridkv_net::sleeper`].
//!
//! Two descriptors would outlive an executor that is only dropped:
//!
//! - **The eventfd of the sleeper.** glommio never drops a task that waits for a read, and that task also holds the
//!   executor's buffers. [`EventfdReader`] lets it end.
//! - **The eventfd of glommio 0.9 itself.** Each task counts as an owner of it, and never gives that up. glommio does
//!   not tell its number, so the executor finds it by waking itself, and closes it when no waker can write to it any
//!   more ([`super::wakers`]). It stays open if code of the application has run on the core, or without `/proc`.

use std::cell::OnceCell;
use std::future::{Future, poll_fn};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use glommio::{Latency, LocalExecutor, LocalExecutorBuilder, Placement, Shares, TaskQueueHandle};
#[cfg(feature = "glommio-ng")]
use glommio_ng as glommio;
use gridkv_net::sleeper::Sleeper;
use gridkv_net::system::{adopt_eventfd, alarm, eventfd_id};
use tracing::subscriber::NoSubscriber;

use super::{BoxedWork, leftovers, wakers};

/// This build has the executor.
pub(crate) const WHY_ABSENT: Option<&str> = None;

/// Memory that an executor registers for its own file operations; it counts against the locked-memory limit.
const IO_MEMORY: usize = 64 << 10;
/// Submission entries of an executor's rings. Its own work is only timers and one eventfd.
const RING_DEPTH: usize = 64;
/// How long the turn loop may run before the executor serves its timers and background queue. They do not need it
/// that long, but it makes a sleep with work waiting rare (decision 8).
const PREEMPT: Duration = Duration::from_millis(4);
/// The pause between two looks at a reader that is ending, and the most looks. It usually takes two.
const READER_PAUSE: Duration = Duration::from_micros(50);
const READER_LOOKS: u32 = 1000;

pub(crate) struct UringExecutor {
    /// `None` only while it is dropped.
    executor: Option<LocalExecutor>,
    /// The lowest free descriptor before glommio made its eventfd. Another thread may have taken it.
    likely_eventfd: Option<RawFd>,
    /// Adds 1 to glommio's eventfd at each wake-up from outside the executor. The first run makes it. It is never
    /// dropped, because that may write, too.
    writer: Rc<OnceCell<ManuallyDrop<Waker>>>,
}

impl UringExecutor {
    pub(super) fn new() -> Result<UringExecutor, String> {
        UringExecutor::preempted_after(PREEMPT)
    }

    /// glommio registers memory for direct I/O with its three rings, and logs an error if the limit on locked
    /// memory is too low. Nothing here uses direct I/O, so the error does not matter and is suppressed.
    pub(super) fn preempted_after(time: Duration) -> Result<UringExecutor, String> {
        let builder = LocalExecutorBuilder::new(Placement::Unbound);
        let builder = builder.io_memory(IO_MEMORY).ring_depth(RING_DEPTH).preempt_timer(time);
        let likely_eventfd = alarm().ok().map(|ends| ends.heard.as_raw_fd());
        let made = tracing::subscriber::with_default(NoSubscriber::default(), || builder.make());
        let executor = Some(made.map_err(|error| error.to_string())?);
        Ok(UringExecutor { executor, likely_eventfd, writer: Rc::default() })
    }

    pub(super) fn run(&self, main: BoxedWork) {
        let writer = self.writer.clone();
        self.executor.as_ref().expect("it is not being dropped").run(async move {
            if wakers::LEAVES_EVENTFD && writer.get().is_none() {
                let _ = writer.set(ManuallyDrop::new(urgent_waker().await));
            }
            leftovers::fused(main).await;
            end_idle_readers().await;
        });
    }
}

impl Drop for UringExecutor {
    fn drop(&mut self) {
        let is_cut_off = leftovers::cut_off();
        let writer = self.writer.get().filter(|_| is_cut_off);
        let eventfd = writer.and_then(|writer| adopt_eventfd(self.likely_eventfd, writer));
        // glommio may still write to the eventfd while it drops its tasks.
        drop(self.executor.take());
        drop(eventfd);
    }
}

/// The waker of a task that has ended, in a queue whose latency matters: glommio reports each of its wake-ups.
async fn urgent_waker() -> Waker {
    let queue = glommio::executor().create_task_queue(Shares::default(), Latency::Matters(PREEMPT), "urgent");
    let own_waker = poll_fn(|cx| Poll::Ready(cx.waker().clone()));
    glommio::spawn_local_into(own_waker, queue).expect("the queue is new").await
}

pub(super) fn spawn(work: impl Future<Output = ()> + 'static) {
    glommio::spawn_local(work).detach();
}

pub(super) async fn sleep(time: Duration) {
    glommio::timer::sleep(time).await;
}

/// The two must be dropped together.
pub(super) fn sleeper(eventfd: OwnedFd) -> (Sleeper, EventfdReader) {
    let reader = EventfdReader(eventfd.try_clone().ok().map(|copy| (eventfd.as_raw_fd(), copy)));
    (Sleeper::new(eventfd), reader)
}

/// Stands for the task that reads a sleeper's eventfd. If this is dropped, that task ends before the executor's run
/// does. It is empty if the process was out of descriptors; the task then stays.
pub(super) struct EventfdReader(Option<(RawFd, OwnedFd)>);

impl Drop for EventfdReader {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(leftovers::add_idle_reader);
    }
}

/// A reader ends at its first read without a sleeper. The read is completed, not cancelled: the kernel might write to
/// the buffer of a cancelled one after glommio has freed it.
async fn end_idle_readers() {
    for (number, copy) in leftovers::take_idle_readers() {
        let _ = rustix::io::write(&copy, &1u64.to_ne_bytes());
        let id = eventfd_id(copy.as_raw_fd());
        for look in 1..=READER_LOOKS {
            sleep(READER_PAUSE).await;
            // glommio closes the descriptor in the turn after the read. Without `/proc`, nothing tells when.
            if id.map_or(look > 4, |id| eventfd_id(number) != Some(id)) {
                break;
            }
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct UringQueue(TaskQueueHandle);

impl UringQueue {
    pub(super) fn background() -> UringQueue {
        let shares = Shares::Static(super::BACKGROUND_SHARES as usize);
        UringQueue(glommio::executor().create_task_queue(shares, Latency::NotImportant, "background"))
    }

    pub(super) fn spawn(self, work: impl Future<Output = ()> + 'static) {
        glommio::spawn_local_into(work, self.0).expect("the queue lives as long as its executor").detach();
    }
}

//! The executor on io_uring: glommio, or with the feature `glommio-ng` its fork. The only file of this crate that
//! calls it. How it waits for a descriptor: [`gridkv_net::sleeper`].

use std::future::Future;
use std::os::fd::OwnedFd;
use std::time::Duration;

use glommio::{Latency, LocalExecutor, LocalExecutorBuilder, Placement, Shares, TaskQueueHandle};
#[cfg(feature = "glommio-ng")]
use glommio_ng as glommio;
use gridkv_net::sleeper::Sleeper;
use tracing::subscriber::NoSubscriber;

/// This build has the executor.
pub(crate) const WHY_ABSENT: Option<&str> = None;

/// Memory that an executor registers for its own file operations; it counts against the locked-memory limit.
const IO_MEMORY: usize = 64 << 10;
/// Submission entries of an executor's rings. Its own work is only timers and one eventfd.
const RING_DEPTH: usize = 64;
/// How long the turn loop may run before the executor serves its timers and background queue. They do not need it
/// that long, but it makes a sleep with work waiting rare (decision 8).
const PREEMPT: Duration = Duration::from_millis(4);

pub(crate) struct UringExecutor(LocalExecutor);

impl UringExecutor {
    pub(super) fn new() -> Result<UringExecutor, String> {
        UringExecutor::preempted_after(PREEMPT)
    }

    /// glommio registers memory for direct I/O with its three rings, and logs an error if the limit on locked
    /// memory is too low. Nothing here uses direct I/O, so the error does not matter and is suppressed.
    pub(super) fn preempted_after(time: Duration) -> Result<UringExecutor, String> {
        let builder = LocalExecutorBuilder::new(Placement::Unbound);
        let builder = builder.io_memory(IO_MEMORY).ring_depth(RING_DEPTH).preempt_timer(time);
        let made = tracing::subscriber::with_default(NoSubscriber::default(), || builder.make());
        made.map(UringExecutor).map_err(|error| error.to_string())
    }

    pub(super) fn run(&self, main: super::BoxedWork) {
        self.0.run(main);
    }
}

pub(super) fn spawn(work: impl Future<Output = ()> + 'static) {
    glommio::spawn_local(work).detach();
}

pub(super) async fn sleep(time: Duration) {
    glommio::timer::sleep(time).await;
}

pub(super) fn sleeper(eventfd: OwnedFd) -> Sleeper {
    Sleeper::new(eventfd)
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

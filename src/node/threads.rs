//! Threads with an executor that is known to run its tasks.
//!
//! An executor may park before its first task, if its thread loses its CPU at the wrong moment
//! ([`crate::executor`]). Nothing can wake it then, because other threads wake an executor through a task that has
//! run. So a new thread first runs a task that only keeps a waker ([`Pulse`]). A thread that does not do that in time
//! is left alone, and another one takes its place: it holds nothing yet, and ends if it ever goes on.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use core_affinity::CoreId as CpuId;
use gridkv_net::ring::{Io, Ring, RingConfig};

use crate::Error;
use crate::executor::Executor;
use crate::turn::watch::Pulse;

/// How long the first attempt may take; each further one may take twice as long.
const PATIENCE: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 6;

/// What a thread does with its executor, and with its ring if it has one.
type ThreadWork = Box<dyn FnOnce(Executor, Option<Ring>) + Send>;

/// A thread that waits for its work.
pub(crate) struct ExecutorThread {
    thread: JoinHandle<()>,
    /// Wakes its executor from now on.
    pub(crate) pulse: Arc<Pulse>,
    work: flume::Sender<ThreadWork>,
}

impl ExecutorThread {
    /// Starts a thread with the executor for `io`. It is pinned to `cpu` and has a `ring`, if these are given.
    ///
    /// # Errors
    /// The system has refused the thread, the pin, the executor or the ring.
    pub(crate) fn start(
        name: &str,
        core: usize,
        cpu: Option<usize>,
        io: Io,
        ring: Option<RingConfig>,
    ) -> Result<ExecutorThread, Error> {
        start(name, core, PATIENCE, move || {
            if let Some(id) = cpu
                && !core_affinity::set_for_current(CpuId { id })
            {
                return Err(Error::executor(core, &format!("its thread cannot be pinned to CPU {id}")));
            }
            let executor = Executor::new(io).map_err(|error| Error::executor(core, &error))?;
            Ok((executor, ring.clone().map(|config| Ring::with_io(config, io)).transpose()?))
        })
    }

    /// Gives the thread its work.
    pub(crate) fn run(self, work: impl FnOnce(Executor, Option<Ring>) + Send + 'static) -> JoinHandle<()> {
        self.work.send(Box::new(work)).expect("the thread waits for it");
        self.thread
    }
}

fn start(
    name: &str,
    core: usize,
    patience: Duration,
    make: impl Fn() -> Result<(Executor, Option<Ring>), Error> + Clone + Send + 'static,
) -> Result<ExecutorThread, Error> {
    for attempt in 0..ATTEMPTS {
        let pulse = Arc::new(Pulse::new());
        let (work, todo) = flume::bounded::<ThreadWork>(1);
        let (made, is_made) = flume::bounded(1);
        let (make, first) = (make.clone(), pulse.clone());
        let run = move || {
            let (executor, ring) = match make() {
                Ok(made) => made,
                Err(error) => {
                    let _ = made.send(Err(error));
                    return;
                }
            };
            executor.run(first.begin());
            if made.send(Ok(())).is_ok()
                && let Ok(work) = todo.recv()
            {
                work(executor, ring);
            }
        };
        let thread = thread::Builder::new().name(name.to_owned());
        #[cfg(feature = "lua")]
        let thread = thread.stack_size(gridkv_lua::STACK_BYTES);
        let thread = thread.spawn(run).map_err(|error| Error::os("starting a thread", error))?;
        match is_made.recv_timeout(patience * 2u32.pow(attempt)) {
            Ok(Ok(())) => return Ok(ExecutorThread { thread, pulse, work }),
            Ok(Err(error)) => return Err(error),
            Err(flume::RecvTimeoutError::Disconnected) => return Err(Error::Panicked),
            Err(flume::RecvTimeoutError::Timeout) => {
                tracing::warn!(core, attempt, "the executor of a core does not begin; another one takes its place");
            }
        }
    }
    Err(Error::executor(core, "it does not begin: this machine is too busy"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    /// Seen three times in 800 starts on a busy machine: a node hung in its start. An executor whose time is over at
    /// once parks before its first task, too.
    #[test]
    #[ignore = "needs io_uring"]
    fn an_executor_that_parks_before_its_first_task_is_replaced() {
        let made = Arc::new(AtomicU32::new(0));
        let count = made.clone();
        let make = move || match count.fetch_add(1, Ordering::Relaxed) {
            0 => Ok((Executor::that_does_not_begin().unwrap(), None)),
            _ => Ok((Executor::new(Io::IoUring).unwrap(), None)),
        };
        let thread = start("test", 0, Duration::from_millis(100), make).expect("the second one begins");
        let (done, is_done) = flume::bounded(1);
        let thread = thread.run(move |executor, _| executor.run(async move { done.send(()).expect("the test waits") }));
        is_done.recv_timeout(Duration::from_secs(20)).expect("it runs its work");
        thread.join().expect("it ends");
        assert_eq!(made.load(Ordering::Relaxed), 2);
    }
}

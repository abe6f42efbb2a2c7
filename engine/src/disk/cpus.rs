//! On which CPUs the threads run that write a core's files.
//!
//! A new thread inherits the pin of its core, and takes its time from that core's clients. The scheduler also likes to
//! wake a thread where its waker runs. So these threads leave the core's CPU, if the process has others.

use std::io;
use std::thread::{self, JoinHandle};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The CPUs of a core, and the other ones of its process.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriterCpus {
    core: CpuSet,
    others: CpuSet,
}

impl WriterCpus {
    /// The CPUs of the calling thread; none if the system does not tell.
    pub(super) fn allowed() -> CpuSet {
        sched_getaffinity(None).unwrap_or_default()
    }

    /// For the calling core, in a process that may use `all`.
    pub(super) fn of_this_core(all: CpuSet) -> WriterCpus {
        let (core, mut others) = (WriterCpus::allowed(), all);
        (0..CpuSet::MAX_CPU).filter(|cpu| core.is_set(*cpu)).for_each(|cpu| others.unset(cpu));
        WriterCpus { core, others }
    }

    /// Moves the calling thread to the other CPUs. Without any, it stays where it is.
    pub(super) fn leave_core(&self) {
        let _ = sched_setaffinity(None, &self.others);
    }

    /// Moves it back.
    pub(super) fn join_core(&self) {
        let _ = sched_setaffinity(None, &self.core);
    }

    /// Starts a thread on the other CPUs.
    pub(super) fn spawn(self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name(name).spawn(move || {
            self.leave_core();
            work();
        })
    }
}

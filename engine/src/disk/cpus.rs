//! On which CPUs the threads run that write a core's files.
//!
//! A new thread inherits the pin of its core, and takes its time from that core's clients. The scheduler also likes to
//! wake a thread where its waker runs. So these threads leave the core's CPU, if the process has others.

use std::io;
use std::thread::{self, JoinHandle};

use crate::system::Cpus;

/// The CPUs of a core, and the other ones of its process.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriterCpus {
    core: Cpus,
    others: Cpus,
}

impl WriterCpus {
    /// For the calling core, in a process that may use `all`.
    pub(super) fn of_this_core(all: Cpus) -> WriterCpus {
        let core = Cpus::of_thread();
        WriterCpus { core, others: all.without(&core) }
    }

    /// Moves the calling thread to the other CPUs. Without any, it stays where it is.
    pub(super) fn leave_core(&self) {
        self.others.move_here();
    }

    /// Moves it back.
    pub(super) fn join_core(&self) {
        self.core.move_here();
    }

    /// Starts a thread on the other CPUs.
    pub(super) fn spawn(self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name(name).spawn(move || {
            self.leave_core();
            work();
        })
    }
}

//! What the other tasks of this thread wait for, whichever executor runs them.
//!
//! A turn loop that knows until when no other task wants to run may keep the thread until then, and wait in its ring.
//! That is so if every task waits for a timer. A task that waits for anything else may be woken at any moment.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Instant;

#[derive(Default)]
struct Agenda {
    tasks: Cell<usize>,
    /// The end of each sleep, with a number that tells equal ones apart.
    sleeps: RefCell<BTreeSet<(Instant, u64)>>,
    serial: Cell<u64>,
    has_application: Cell<bool>,
}

thread_local! {
    static AGENDA: Agenda = Agenda::default();
}

/// Until when no other task wants to run; `None` if that is unknown.
#[inline]
pub(crate) fn quiet_until() -> Option<Instant> {
    AGENDA.with(|agenda| {
        let sleeps = agenda.sleeps.borrow();
        let is_known = !agenda.has_application.get() && agenda.tasks.get() == sleeps.len();
        sleeps.first().filter(|_| is_known).map(|(until, _)| *until)
    })
}

/// Whether the caller is the only task of this thread that will ever want to run, unless it spawns another.
#[inline]
pub(crate) fn is_alone() -> bool {
    AGENDA.with(|agenda| agenda.tasks.get() == 0 && !agenda.has_application.get())
}

/// Code of the application runs on this thread. It may leave tasks in the executor that nobody counts here.
pub(crate) fn note_application() {
    AGENDA.with(|agenda| agenda.has_application.set(true));
}

/// `work`, counted as a task from now until it ends or is dropped.
pub(super) fn counted(work: impl Future<Output = ()>) -> impl Future<Output = ()> {
    struct Count;
    impl Drop for Count {
        fn drop(&mut self) {
            let _ = AGENDA.try_with(|agenda| agenda.tasks.set(agenda.tasks.get() - 1));
        }
    }
    AGENDA.with(|agenda| agenda.tasks.set(agenda.tasks.get() + 1));
    let count = Count;
    async move {
        let _count = count;
        work.await;
    }
}

/// Counts as a sleep until it is dropped.
pub(super) struct AgendaEntry((Instant, u64));

impl AgendaEntry {
    pub(super) fn new(until: Instant) -> AgendaEntry {
        AGENDA.with(|agenda| {
            let key = (until, agenda.serial.replace(agenda.serial.get() + 1));
            agenda.sleeps.borrow_mut().insert(key);
            AgendaEntry(key)
        })
    }
}

impl Drop for AgendaEntry {
    fn drop(&mut self) {
        let _ = AGENDA.try_with(|agenda| agenda.sleeps.borrow_mut().remove(&self.0));
    }
}

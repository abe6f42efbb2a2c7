//! Decides when a script must end, and keeps it ended.
//!
//! Luau interrupts a script at each call, return, loop and step of a pattern. Those and the loops of our own functions
//! spend steps, and after some steps the host is asked. Once a script has an end, every step fails. So a `pcall` may
//! catch the error, but the script cannot call, loop or return afterwards.

use std::any::Any;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;

use mlua::{Error, Result};

use crate::host::ScriptEnd;

const STEPS_PER_POLL: usize = 4096;
/// One instruction may copy or compare the whole heap, so an interrupt costs more steps when the heap is large.
const HEAP_BYTES_PER_STEP: usize = 256 << 10;
const COPIED_BYTES_PER_STEP: usize = 256;

pub(crate) struct ScriptBudget {
    /// The limit of Lua's heap, and of each buffer that a script fills outside it.
    pub(crate) memory_bytes: usize,
    must_stop: Rc<dyn Fn() -> bool>,
    /// Zero once the script has an end.
    steps_left: Cell<usize>,
    steps_per_poll: Cell<usize>,
    interrupts_left: Cell<u64>,
    end: Cell<Option<ScriptEnd>>,
    host_panic: Cell<Option<Box<dyn Any + Send>>>,
}

impl ScriptBudget {
    pub(crate) fn new(memory_bytes: usize, must_stop: Rc<dyn Fn() -> bool>) -> Self {
        Self {
            memory_bytes,
            must_stop,
            steps_left: Cell::new(STEPS_PER_POLL),
            steps_per_poll: Cell::new(STEPS_PER_POLL),
            interrupts_left: Cell::new(u64::MAX),
            end: Cell::new(None),
            host_panic: Cell::new(None),
        }
    }

    /// Returns the end that was forced on the script, and starts afresh. Resumes a panic of the host.
    pub(crate) fn finish(&self) -> Option<ScriptEnd> {
        self.steps_left.set(STEPS_PER_POLL);
        self.steps_per_poll.set(STEPS_PER_POLL);
        self.interrupts_left.set(u64::MAX);
        let end = self.end.take();
        if let Some(payload) = self.host_panic.take() {
            panic::resume_unwind(payload);
        }
        end
    }

    pub(crate) fn limit_interrupts(&self, most: u64) {
        self.interrupts_left.set(most);
    }

    /// After slow work that has spent no steps.
    pub(crate) fn poll_at_next_step(&self) {
        self.steps_left.set(0);
    }

    /// For the rest of a script whose single steps may be slow.
    pub(crate) fn poll_at_every_step(&self) {
        self.steps_per_poll.set(0);
        self.steps_left.set(0);
    }

    #[inline]
    pub(crate) fn on_interrupt(&self, heap_bytes: usize) -> Result<()> {
        let left = self.interrupts_left.get().checked_sub(1).ok_or_else(|| self.end(ScriptEnd::Interrupted))?;
        self.interrupts_left.set(left);
        self.spend(1 + heap_bytes / HEAP_BYTES_PER_STEP)
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        let left = self.steps_left.get().saturating_sub(steps);
        self.steps_left.set(left);
        if left == 0 { self.poll() } else { Ok(()) }
    }

    #[cold]
    pub(crate) fn poll(&self) -> Result<()> {
        if self.ask_host(|| (self.must_stop)())? {
            return Err(self.end(ScriptEnd::Interrupted));
        }
        self.steps_left.set(self.steps_per_poll.get());
        Ok(())
    }

    /// Allows `len` bytes outside Lua's heap to grow by `more`.
    #[inline]
    pub(crate) fn grow(&self, len: usize, more: usize) -> Result<()> {
        if len.saturating_add(more) > self.memory_bytes {
            return Err(self.end(ScriptEnd::OutOfMemory));
        }
        self.spend_on_bytes(more)
    }

    #[inline]
    pub(crate) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.grow(buffer.len(), bytes.len())?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    pub(crate) fn spend_on_bytes(&self, bytes: usize) -> Result<()> {
        self.spend(1 + bytes / COPIED_BYTES_PER_STEP)
    }

    /// Runs code of the host, unless the script has ended. A panic ends it, and waits until Luau has unwound.
    pub(crate) fn ask_host<T>(&self, question: impl FnOnce() -> T) -> Result<T> {
        if let Some(end) = self.end.get() {
            return Err(self.end(end));
        }
        panic::catch_unwind(AssertUnwindSafe(question)).map_err(|payload| {
            self.host_panic.set(Some(payload));
            self.end(ScriptEnd::Aborted)
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.get().is_some()
    }

    /// Ends the script, and returns the error that unwinds it. The first reason stays.
    #[cold]
    pub(crate) fn end(&self, reason: ScriptEnd) -> Error {
        self.end.set(self.end.get().or(Some(reason)));
        self.steps_left.set(0);
        Error::runtime("the script was ended")
    }
}

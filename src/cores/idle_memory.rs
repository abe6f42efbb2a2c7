//! How often a core asks its allocator to return idle memory to the system.
//!
//! The allocator then goes through all blocks that were freed since it was last asked, and holds the core meanwhile. A
//! search frees millions in a second. So long work asks for itself, before much has come together.
//!
//! Not here: whether a return is wanted (`turn/background.rs`).

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The time between two returns. Some of the memory may be freed buffers of clients.
const BETWEEN_RETURNS: Duration = Duration::from_secs(1);
/// The least and the most long work between two of them.
const LEAST_WORK: Duration = Duration::from_millis(10);
const MOST_WORK: Duration = Duration::from_millis(40);
/// A return also visits each page of the core, however little was freed. So work gets this many times the duration of
/// the quickest recent one. After a slow one, more work would only make the next one slower.
const WORK_PER_RETURN: u32 = 4;

/// See the file's head.
pub(crate) struct IdleMemory {
    is_wanted: Cell<bool>,
    asked: Cell<Instant>,
    /// The long work between two returns, and what is left of it.
    work: Cell<Duration>,
    work_left: Cell<Duration>,
}

impl Default for IdleMemory {
    fn default() -> IdleMemory {
        let (work, work_left) = (LEAST_WORK.into(), LEAST_WORK.into());
        IdleMemory { is_wanted: false.into(), asked: Instant::now().into(), work, work_left }
    }
}

impl IdleMemory {
    /// A round of background work says whether it wants a return. Returns whether there was one.
    pub(crate) fn on_round(&self, is_wanted: bool, now: Instant, give_back: impl FnOnce()) -> bool {
        self.is_wanted.set(is_wanted);
        let is_due = is_wanted && now.saturating_duration_since(self.asked.get()) >= BETWEEN_RETURNS;
        if is_due {
            self.ask(give_back);
        }
        is_due
    }

    /// Counts a slice of work that frees many blocks.
    #[cfg_attr(not(feature = "search"), allow(dead_code))]
    pub(crate) fn on_long_work(&self, slice: Duration, give_back: impl FnOnce()) {
        self.work_left.set(self.work_left.get().saturating_sub(slice));
        if self.is_wanted.get() && self.work_left.get().is_zero() {
            self.ask(give_back);
        }
    }

    fn ask(&self, give_back: impl FnOnce()) {
        self.asked.set(Instant::now());
        give_back();
        let work = (self.asked.get().elapsed() * WORK_PER_RETURN).min(self.work.get() + self.work.get() / 256);
        self.work.set(work.clamp(LEAST_WORK, MOST_WORK));
        self.work_left.set(self.work.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_asks_once_a_second_and_long_work_sooner_but_only_if_that_is_wanted() {
        let (memory, returns) = (IdleMemory::default(), Cell::new(0));
        let (began, give_back) = (memory.asked.get(), || returns.set(returns.get() + 1));
        memory.on_long_work(MOST_WORK, give_back);
        assert!(!memory.on_round(false, began + BETWEEN_RETURNS, give_back));
        assert!(!memory.on_round(true, began + BETWEEN_RETURNS / 2, give_back));
        assert_eq!(returns.get(), 0);
        let counts = [Duration::ZERO, LEAST_WORK / 2, MOST_WORK].map(|slice| {
            memory.on_long_work(slice, give_back);
            returns.get()
        });
        assert_eq!(counts, [1, 1, 2]);
        assert!(memory.on_round(true, memory.asked.get() + BETWEEN_RETURNS, give_back));
    }
}

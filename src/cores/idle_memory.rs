//! How often a core asks its allocator to return idle memory to the system.
//!
//! The allocator then goes through all blocks that were freed since it was last asked, and holds the core meanwhile. A
//! search frees millions in a second. So long work asks for itself, before much has come together.
//! Each page that has become empty also costs a system call, so a structure that shrinks asks by its [`Shrinkage`].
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
/// With each return, that work may grow by this part of itself.
const GROWTH_PART: u32 = 256;
/// Work that only frees gives the allocator so many times as much to return as other work.
const FREEING_WEIGHT: u32 = 4;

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

    /// Counts a slice of work that frees many blocks. One that `only_frees` does not wait for a round to notice that.
    #[cfg_attr(not(feature = "search"), allow(dead_code))]
    pub(crate) fn on_long_work(&self, slice: Duration, only_frees: bool, give_back: impl FnOnce()) {
        let weight = if only_frees { FREEING_WEIGHT } else { 1 };
        self.work_left.set(self.work_left.get().saturating_sub(slice * weight));
        if (only_frees || self.is_wanted.get()) && self.work_left.get().is_zero() {
            self.ask(give_back);
        }
    }

    /// Asks now, whether or not that is due.
    pub(crate) fn ask(&self, give_back: impl FnOnce()) {
        self.asked.set(Instant::now());
        give_back();
        let work = (self.asked.get().elapsed() * WORK_PER_RETURN).min(self.work.get() + self.work.get() / GROWTH_PART);
        self.work.set(work.clamp(LEAST_WORK, MOST_WORK));
        self.work_left.set(self.work.get());
    }
}

/// When a structure of small blocks has shrunk enough for a return.
///
/// If its blocks go in random order, nearly all of its pages become empty with the last hundredth of them. So returns
/// follow each other ever faster: one is due whenever an eighth of what was left has gone.
#[cfg(feature = "search")]
#[derive(Default)]
pub(crate) struct Shrinkage {
    /// Its most bytes since the last return.
    most: usize,
    /// How many further returns it may ask for, unless it becomes large again.
    returns: u32,
}

#[cfg(feature = "search")]
impl Shrinkage {
    /// All pages of a smaller structure are returned within some milliseconds.
    const LARGE: usize = 16 << 20;
    /// So few bytes keep few pages.
    const LITTLE: usize = 16 << 10;
    /// Enough for the four large structures of an index to go, one after the other.
    const RETURNS: u32 = 256;

    /// Takes the present bytes of the structure.
    pub(crate) fn is_due(&mut self, bytes: usize) -> bool {
        self.most = self.most.max(bytes);
        if bytes >= Self::LARGE {
            self.returns = Self::RETURNS;
        }
        let is_due = self.returns > 0 && self.most >= Self::LITTLE && bytes < self.most - self.most / 8;
        if is_due {
            (self.most, self.returns) = (bytes, self.returns - 1);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_asks_once_a_second_and_long_work_sooner_but_only_if_that_is_wanted() {
        let (memory, returns) = (IdleMemory::default(), Cell::new(0));
        let (began, give_back) = (memory.asked.get(), || returns.set(returns.get() + 1));
        memory.on_long_work(MOST_WORK, false, give_back);
        assert!(!memory.on_round(false, began + BETWEEN_RETURNS, give_back));
        assert!(!memory.on_round(true, began + BETWEEN_RETURNS / 2, give_back));
        assert_eq!(returns.get(), 0);
        let counts = [Duration::ZERO, LEAST_WORK / 2, MOST_WORK].map(|slice| {
            memory.on_long_work(slice, false, give_back);
            returns.get()
        });
        assert_eq!(counts, [1, 1, 2]);
        assert!(memory.on_round(true, memory.asked.get() + BETWEEN_RETURNS, give_back));
    }

    #[test]
    fn work_that_only_frees_needs_no_round() {
        let (memory, returns) = (IdleMemory::default(), Cell::new(0));
        let give_back = || returns.set(returns.get() + 1);
        memory.on_long_work(MOST_WORK / FREEING_WEIGHT, true, give_back);
        memory.on_long_work(Duration::ZERO, true, give_back);
        assert_eq!(returns.get(), 1);
    }

    #[cfg(feature = "search")]
    #[test]
    fn a_large_structure_gets_a_return_for_each_eighth_and_a_small_one_few_or_none() {
        let mut shrinkage = Shrinkage::default();
        let mut due = |kib: Vec<usize>| Vec::from_iter(kib.into_iter().filter(|kib| shrinkage.is_due(kib << 10)));
        assert_eq!(due((0..8_000).chain((0..8_000).rev()).collect()), [0; 0]);
        let returns = due((0..=64_000).rev().collect());
        assert_eq!(returns[..2], [55_999, 48_999]);
        assert!(returns.len() < 64 && returns[returns.len() - 1] < 16, "{returns:?}");
        assert!(due([2_000, 500].repeat(1000)).len() < 256);
    }
}

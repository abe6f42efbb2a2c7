//! Change counters: how a thread knows, without asking the owner, that a value which it has read is still current.
//!
//! ```text
//!   owner of the key (ChangeTracker)        ChangeTable              any thread
//!   stamp: watch the counter, read it ──────── 7 ── with the value ─▶ keeps (value, 7)
//!                                              7 ◀────── load ─────── 7 = 7: the value is current
//!   change: if watched, add one ─────────────▶ 8 ◀────── load ─────── 8 ≠ 7: ask again
//!           then the write completes
//! ```
//!
//! Keys share counters by their hash, so a change may outdate the values of other keys. It never leaves its own key's
//! value current. Only the owner writes a counter, and only if it gave a stamp since the last change: writes to keys
//! that no thread reads touch no shared memory.
//!
//! A stamp also holds the table's generation, which outdates all stamps at once: when many keys change, and before a
//! counter wraps. So a stamp never repeats, and counters can be small.
//!
//! Contract: a change is counted before anybody can learn that it is done. Whoever learns that, and then checks a
//! stamp from before the change, finds it outdated.
//!
//! A table may get a [board](crate::posts) for posted writes. Then no stamp is current while a write may wait there,
//! and each change also removes the shared copy of its key.
//!
//! Not here: which operations are changes (`store/stamps.rs`), and the values that threads keep (the crate `gridkv`).

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use crate::hash::KeyHash;
use crate::posts::PostBoard;

/// A word that one thread writes and others read. A model checker brings its own.
pub trait SharedWord: Default {
    /// A counter wraps after this value.
    const LAST_COUNT: u32 = u32::MAX;
    /// As [`AtomicU32::load`].
    fn load(&self, order: Ordering) -> u32;
    /// As [`AtomicU32::store`].
    fn store(&self, value: u32, order: Ordering);
}

impl SharedWord for AtomicU32 {
    #[inline(always)]
    fn load(&self, order: Ordering) -> u32 {
        AtomicU32::load(self, order)
    }

    #[inline(always)]
    fn store(&self, value: u32, order: Ordering) {
        AtomicU32::store(self, value, order);
    }
}

/// The generation and a key's counter, at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeStamp(u64);

/// The last generation, of which no stamps are given.
const CLOSED: u32 = u32::MAX;

/// Words that change seldom, in a cache line of their own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct ChangeSummary<W> {
    generation: W,
    eviction_round: W,
    board: OnceLock<PostBoard>,
}

/// The counters of one core, which any thread may read. A clone shares them.
#[derive(Debug)]
pub struct ChangeTable<W = AtomicU32> {
    /// Their number is a power of two.
    counters: Arc<[W]>,
    summary: Arc<ChangeSummary<W>>,
}

impl<W> Clone for ChangeTable<W> {
    fn clone(&self) -> ChangeTable<W> {
        ChangeTable { counters: self.counters.clone(), summary: self.summary.clone() }
    }
}

impl<W: SharedWord> ChangeTable<W> {
    /// A table with at least so many counters.
    pub fn new(counters: usize) -> ChangeTable<W> {
        let counters = (0..counters.next_power_of_two()).map(|_| W::default()).collect();
        ChangeTable { counters, summary: Arc::default() }
    }

    /// Bytes of its counters.
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.counters)
    }

    /// The low bits of a hash depend on the whole key, so keys with one hash tag spread, too.
    #[inline(always)]
    fn place(&self, hash: KeyHash) -> usize {
        hash.0 as usize & (self.counters.len() - 1)
    }

    /// A value is current if this equals the stamp that came with it.
    #[inline(always)]
    pub fn current(&self, hash: KeyHash) -> ChangeStamp {
        if self.board().is_none_or(|board| board.is_settled(hash)) { self.counted(hash) } else { ChangeStamp(u64::MAX) }
    }

    /// The same, without regard to the writes that are posted.
    #[inline(always)]
    pub fn counted(&self, hash: KeyHash) -> ChangeStamp {
        // In this order: whoever sees a counter that has wrapped also sees the generation that began before.
        let count = self.counters[self.place(hash)].load(Ordering::Acquire);
        ChangeStamp(u64::from(self.summary.generation.load(Ordering::Acquire)) << 32 | u64::from(count))
    }

    /// Grows while the owner evicts. A thread reports each key that it reads at least once per round, so that the
    /// owner does not take the key for unused.
    #[inline(always)]
    pub fn eviction_round(&self) -> u32 {
        self.summary.eviction_round.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub fn board(&self) -> Option<&PostBoard> {
        self.summary.board.get()
    }

    /// Gives it a board, unless it has one.
    pub fn add_board(&self, make: impl FnOnce() -> PostBoard) -> &PostBoard {
        self.summary.board.get_or_init(make)
    }

    /// Outdates all stamps for good. Call it when the owner has ended.
    pub fn close(&self) {
        self.board().into_iter().for_each(PostBoard::close);
        self.summary.generation.store(CLOSED, Ordering::Release);
    }
}

/// Eviction rounds in which as many entries are evicted as a store holds.
const ROUNDS_PER_TURNOVER: usize = 16;

/// The owner's side of a [`ChangeTable`]; a table has one at a time, so no word needs a locked instruction. Its end
/// outdates all stamps.
#[derive(Debug)]
pub struct ChangeTracker<W: SharedWord = AtomicU32> {
    table: ChangeTable<W>,
    /// A bit for each counter: whether a stamp with its present value exists. Empty while none does.
    watched: Vec<u64>,
    /// Evictions until the next round.
    evictions_left: usize,
}

impl<W: SharedWord> ChangeTracker<W> {
    /// Takes over a table.
    pub fn new(table: ChangeTable<W>) -> ChangeTracker<W> {
        ChangeTracker { table, watched: Vec::new(), evictions_left: 0 }
    }

    /// A stamp that is current until the key changes; `None` if the table is closed. Take it before the value is read.
    pub fn stamp(&mut self, hash: KeyHash) -> Option<ChangeStamp> {
        let place = self.table.place(hash);
        self.watched.resize(self.table.counters.len().div_ceil(64), 0);
        self.watched[place / 64] |= 1 << (place % 64);
        Some(self.table.counted(hash)).filter(|stamp| stamp.0 >> 32 != u64::from(CLOSED))
    }

    /// Whether any stamp may be current. Only then may a key have a shared copy.
    #[inline(always)]
    pub fn has_stamps(&self) -> bool {
        !self.watched.is_empty()
    }

    /// A key changes.
    #[inline(always)]
    pub fn on_change(&mut self, hash: KeyHash) {
        if !self.watched.is_empty() {
            self.outdate_key(hash);
        }
    }

    #[inline(never)]
    fn outdate_key(&mut self, hash: KeyHash) {
        self.table.board().into_iter().for_each(|board| board.remove_copy(hash));
        let place = self.table.place(hash);
        let (bits, bit) = (&mut self.watched[place / 64], 1 << (place % 64));
        if *bits & bit == 0 {
            return;
        }
        *bits &= !bit;
        let count = self.table.counters[place].load(Ordering::Relaxed);
        if count == W::LAST_COUNT {
            self.on_change_of_all();
        }
        self.table.counters[place].store(if count == W::LAST_COUNT { 0 } else { count + 1 }, Ordering::Release);
    }

    /// Any key may change.
    pub fn on_change_of_all(&mut self) {
        if !self.watched.is_empty() {
            self.watched.clear();
            self.table.board().into_iter().for_each(PostBoard::remove_copies);
            let generation = &self.table.summary.generation;
            generation.store(generation.load(Ordering::Relaxed).saturating_add(1), Ordering::Release);
        }
    }

    /// The store has evicted an entry. It is asked for the number of its `entries` once per round.
    pub fn on_eviction(&mut self, entries: impl FnOnce() -> usize) {
        self.evictions_left = self.evictions_left.checked_sub(1).unwrap_or_else(|| {
            self.table.summary.eviction_round.store(self.table.eviction_round().wrapping_add(1), Ordering::Relaxed);
            entries() / ROUNDS_PER_TURNOVER
        });
    }
}

impl<W: SharedWord> Drop for ChangeTracker<W> {
    fn drop(&mut self) {
        self.on_change_of_all();
    }
}

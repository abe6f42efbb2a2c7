//! Brings values from disk into memory, and makes room for them. Only the backend `tiered` has values on disk.
//!
//! A value that is needed comes back into memory before its command runs: the driver asks with [`Store::is_at_hand`],
//! and if the disk must be waited for, [`StoredEntries::ask`] has it read. Whoever reads a value without that waits for
//! the disk.
//!
//! Not here: which values leave again (`tiers.rs`), the files ([`crate::disk`]), and commands that wait (the driver).

#[cfg(doc)]
use super::StoredEntries;
use super::entries::unreadable;
use super::{Store, StoreError};
use crate::backend::{InMemory, Warmed};
use crate::cold::ColdError;
use crate::hash::KeyHash;

impl Store {
    /// Whether the value of a key can be read without waiting for the disk. If it is not in memory, it is brought
    /// there. A key without an entry is at hand, too.
    ///
    /// # Errors
    /// [`ColdError`]: the value cannot be read at all.
    #[inline]
    pub fn is_at_hand(&mut self, hash: KeyHash, key: &[u8]) -> Result<bool, ColdError> {
        self.warm(hash, key, false)
    }

    /// Brings the value of a key into memory, if it is only on disk. Waits for the disk if it must.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the value cannot be read.
    #[inline]
    pub fn bring(&mut self, hash: KeyHash, key: &[u8]) -> Result<(), StoreError> {
        self.warm(hash, key, true).map(drop).map_err(unreadable)
    }

    fn warm(&mut self, hash: KeyHash, key: &[u8], waits: bool) -> Result<bool, ColdError> {
        let Some(tables) = self.entries.tiered() else { return Ok(true) };
        let warmed = tables.warm(hash, key, waits)?;
        if warmed == Warmed::Now {
            self.note_brought(hash, key);
        }
        Ok(warmed != Warmed::No)
    }

    /// Called when a value was brought from disk. Room is made when its request has run, because that may need other
    /// values which are in memory now. Only beyond the headroom it is made at once.
    fn note_brought(&mut self, hash: KeyHash, key: &[u8]) {
        self.tiers.note_brought(hash, key);
        self.budget.look_for_room();
        if !self.budget.fits_headroom(&self.entries, 0) {
            self.make_room_for_brought();
        }
    }

    /// Values that came from disk and were seldom read leave first: they need no search, and no writing. The last
    /// one stays.
    fn make_room_for_brought(&mut self) {
        let (spared, cannot_write) = (self.tiers.last_brought(), self.budget.is_disk_full() || self.tiers.is_stuck());
        while !self.budget.has_room(&self.entries, 0) && self.tiers.cool_oldest_brought(&mut self.entries, cannot_write)
        {
        }
        if !cannot_write && !self.budget.has_room(&self.entries, 0) {
            // Expired ones are left to the sweep, because this is a read.
            self.evict_for(0, spared, 0);
        }
    }

    /// Forgets what was read for a request, which has run, and makes room for the values that it has brought.
    pub fn release(&mut self, ticket: u64) {
        if let Some(keeper) = self.entries.tiered().and_then(InMemory::keeper) {
            keeper.release(ticket);
            self.make_room_for_brought();
        }
    }

    /// Whether writes should wait, because the disk is behind with the log or with the values that leave memory.
    #[inline]
    pub fn is_disk_behind(&mut self) -> bool {
        self.tiers.is_disk_behind(&mut self.entries)
    }

    /// Takes over the log and the cold files of an empty store that this one replaces.
    pub fn take_files_of(&mut self, old: &mut Store) {
        if let (Some(ours), Some(theirs)) = (self.entries.journal(), old.entries.journal()) {
            std::mem::swap(ours, theirs);
        }
        if let Some(keeper) = old.entries.tiered().and_then(InMemory::take_keeper) {
            self.entries.keep_cold_in(keeper);
        }
    }

    /// While a store is restored: moves values to disk when memory is full. Expired entries are not removed yet,
    /// because the books are not written yet.
    #[inline]
    pub(super) fn cool_restored(&mut self) {
        if self.entries.is_tiered()
            && self.budget.max_memory() > 0
            && self.memory_bytes() as u64 > self.budget.max_memory()
        {
            if self.budget.is_disk_full() || self.tiers.is_stuck() {
                // No value from a log can leave, and a search for each record would make the start take hours.
                self.budget.owe_room();
            } else {
                self.evict_for(0, None, 0);
            }
        }
    }
}

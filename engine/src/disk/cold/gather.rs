//! Collects garbage: when less than half of a cold file is still needed, the values in it move to the newest one.
//!
//! ```text
//!   snapshot: counts what each file still has ─▶ files below half ─▶ read in pieces ─▶ values that a record still
//!   refers to are appended like evicted ones ─▶ the next snapshot finds the file unused, and removes it
//! ```
//!
//! The driver takes a snapshot when there is more garbage than data (`Log::cold_garbage`), and then at least one file
//! is below half. So the cold files take at most about twice what their values need. A file with an unreadable part
//! stays as long as a value in it is needed, and does not count.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;

use super::format::StoredValue;
use super::{ColdFiles, GATHERED, HEAD};
use crate::cold::{ColdError, ColdPlace};
use crate::store::Store;

/// Bytes read at once. A core needs a fraction of a millisecond for the values in them.
const PIECE: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };

/// How far the present collection is.
#[derive(Debug, Default)]
pub(super) struct ColdGathering {
    /// Numbers of the files to be emptied.
    pub(super) files: VecDeque<u64>,
    /// Counts the snapshots, so that a read for an earlier one is not taken for one of now.
    pub(super) round: u64,
    /// Where the next piece of the first file begins, and its length if one value is longer than a piece.
    from: u64,
    longer: usize,
    /// Length of the piece that is being read.
    reading: Option<usize>,
}

impl ColdGathering {
    /// The collection that follows this one.
    pub(super) fn after(last: &ColdGathering) -> ColdGathering {
        ColdGathering { round: last.round + 1, ..ColdGathering::default() }
    }

    /// The next piece: file, offset, length.
    pub(super) fn next(&mut self) -> Option<(u64, u64, usize)> {
        let file = *self.files.front().filter(|_| self.reading.is_none())?;
        let len = PIECE.max(self.longer);
        (self.from, self.reading) = (self.from.max(HEAD as u64), Some(len));
        Some((file, self.from, len))
    }

    /// Begins with the next file.
    pub(super) fn skip(&mut self) {
        self.files.pop_front();
        (self.from, self.longer, self.reading) = (0, 0, None);
    }

    pub(super) fn is_active(&self) -> bool {
        !self.files.is_empty()
    }
}

impl ColdFiles {
    /// Leaves the present file as it is, because its values cannot be moved.
    pub(super) fn give_up(&mut self) {
        let present = self.gathering.files.front().copied();
        if let Some(file) = present.and_then(|number| self.files.get_mut(&number)) {
            file.is_stuck = true;
        }
        self.gathering.skip();
    }

    /// Takes the result of a read. The store may use the files meanwhile.
    pub(in crate::disk) fn on_read(
        cold: &RefCell<ColdFiles>,
        store: &mut Store,
        tag: u64,
        bytes: io::Result<&[u8]>,
    ) -> Result<(), ColdError> {
        if tag & GATHERED == 0 {
            cold.borrow_mut().on_value(ColdPlace::from_bits(tag), bytes);
            return Ok(());
        }
        if tag != GATHERED | cold.borrow().gathering.round {
            return Ok(());
        }
        if store.budget().is_disk_full() {
            // Copies would use up the reserve. The next snapshot finds these files again.
            let gathering = &mut cold.borrow_mut().gathering;
            *gathering = ColdGathering::after(gathering);
            return Ok(());
        }
        let moved = move_values(cold, store, bytes);
        if moved.is_err() {
            cold.borrow_mut().give_up();
        }
        moved
    }

    pub(in crate::disk) fn garbage(&self, needed: u64) -> u64 {
        if self.gathering.is_active() { 0 } else { self.bytes().saturating_sub(needed) }
    }
}

/// Moves the values in a piece of a file that records still refer to.
fn move_values(cold: &RefCell<ColdFiles>, store: &mut Store, bytes: io::Result<&[u8]>) -> Result<(), ColdError> {
    let Some(number) = cold.borrow().gathering.files.front().copied() else { return Ok(()) };
    let (seed, path, from) = {
        let cold = cold.borrow();
        let Some(file) = cold.files.get(&number) else {
            return Err(ColdError(format!("cold file {number} is missing")));
        };
        (file.salt, cold.path(file.name), cold.gathering.from)
    };
    let error = |at: u64, why: &dyn std::fmt::Display| ColdError(format!("{} at byte {at}: {why}", path.display()));
    let bytes = bytes.map_err(|why| error(from, &why))?;
    let mut at = 0;
    while let Some(rest) = bytes.get(at..)
        && let Some(size) = StoredValue::size(rest).filter(|size| *size <= rest.len())
    {
        let offset = from + at as u64;
        let value = StoredValue::parse(&rest[..size], seed ^ offset).map_err(|why| error(offset, &why))?;
        let hash = store.locate(value.key);
        if store.entries().owns(hash)
            && let Some(place) = store.entries_mut().cold_place(hash, value.key)
            && (place.file(), place.offset()) == (number, offset)
        {
            let to = cold.borrow_mut().copy(&value, place)?;
            store.entries_mut().move_cold(hash, value.key, to);
        }
        // Beyond the piece, if that ends in the space between two values.
        at += value.room();
    }
    let gathering = &mut cold.borrow_mut().gathering;
    if gathering.reading.take().is_none_or(|wanted| bytes.len() < wanted) {
        // The file ends here.
        gathering.skip();
        return Ok(());
    }
    gathering.from += at as u64;
    // A value may be longer than a piece.
    gathering.longer = if at == 0 { StoredValue::size(bytes).unwrap_or(0) } else { 0 };
    Ok(())
}

//! The values that are only on disk: where they are, and asking for them. Only the backend `tiered` has any.
//!
//! Not here: which values leave memory, and making room for those that come back (`store/tiers.rs`).

use crate::backend::{BackendDispatch, BackendError, InMemory, WantedEntries};
use crate::cold::{AwaitedValues, ColdError, ColdPlace, ColdShape, ColdValues};
use crate::collection::{CollectionKind, CollectionPages, CollectionView, LeafView};
use crate::hash::KeyHash;
use crate::journal::JournalChange;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::Store;
use crate::store::{StoreError, StoredEntries};

pub(in crate::store) fn unreadable(error: ColdError) -> StoreError {
    BackendError(error.to_string()).into()
}

/// Calls `take` with the change that gives a key a value which was read from disk.
pub(crate) fn with_loaded<T>(
    (key, value, meta): (&[u8], &[u8], Meta),
    kind: Option<CollectionKind>,
    take: impl FnOnce(JournalChange<'_>) -> T,
) -> T {
    if kind.is_none() {
        return take(JournalChange::Put { key, value, meta });
    }
    // Only a tree needs the seed.
    let mut pages = CollectionPages::new(CollectionView::packed(LeafView::new(value), 0).freeze(), meta);
    take(pages.next_page(key, usize::MAX).expect("a stored collection has an element"))
}

impl StoredEntries {
    /// The tables of a backend that has values on disk.
    #[inline]
    pub(in crate::store) fn tiered(&mut self) -> Option<&mut InMemory> {
        match &mut self.backend {
            BackendDispatch::InMemory(tables) if tables.is_tiered() => Some(tables),
            _ => None,
        }
    }

    /// Whether values may be on disk only.
    #[inline]
    pub fn is_tiered(&self) -> bool {
        matches!(&self.backend, BackendDispatch::InMemory(tables) if tables.is_tiered())
    }

    /// Sets who keeps the values that leave memory. Before that, none leaves.
    pub fn keep_cold_in(&mut self, cold: Box<dyn ColdValues>) {
        if let Some(tables) = self.tiered() {
            tables.keep_cold_in(cold);
        }
    }

    /// Whether the value of a key is only on disk. Changes nothing.
    #[inline]
    pub fn is_cold(&self, hash: KeyHash, key: &[u8]) -> bool {
        matches!(&self.backend, BackendDispatch::InMemory(tables) if tables.is_cold(tables.candidate(hash), hash, key))
    }

    /// The length of a key's value, if that is only on disk.
    pub fn cold_len(&mut self, hash: KeyHash, key: &[u8]) -> Option<usize> {
        self.tiered()?.cold_value(hash, key).map(|(_, shape, _)| shape.len)
    }

    /// Has the value of a key read from disk, for the request `ticket`. Returns its length if it must be waited for.
    /// [`StoredEntries::arrived`] then tells the ticket, once for each value.
    pub fn ask(&mut self, hash: KeyHash, key: &[u8], ticket: u64) -> Option<usize> {
        self.tiered()?.ask(hash, key, ticket)
    }

    /// As [`StoredEntries::ask`], for the first `wanted` entries, up to the one with which keys and values reach
    /// `bytes`. If nothing is awaited, a walk finds all their values without waiting, and leaves them out of memory.
    /// Call [`Store::release`] after it.
    ///
    /// # Errors
    /// [`ColdError`]: nothing is awaited any more, and one of the values cannot be read.
    pub fn ask_for_entries(
        &mut self,
        wanted: WantedEntries<'_>,
        bytes: usize,
        ticket: u64,
    ) -> Result<AwaitedValues, ColdError> {
        self.tiered().map_or(Ok(AwaitedValues::default()), |tables| tables.ask_for_entries(wanted, bytes, ticket))
    }

    /// Calls `look` with the ticket of each value that has been read since the last call.
    pub fn arrived(&mut self, look: &mut dyn FnMut(u64)) {
        if let Some(keeper) = self.tiered().and_then(InMemory::keeper) {
            keeper.arrived(look);
        }
    }

    /// Bytes that the values on disk take there.
    pub fn cold_bytes(&self) -> u64 {
        if let BackendDispatch::InMemory(tables) = &self.backend { tables.tier_size().placed } else { 0 }
    }

    /// Reads a value that an entry once had, and returns the record that restores the entry. Waits for the disk.
    pub(in crate::store) fn load_former(
        &mut self,
        place: ColdPlace,
        (key, len, meta): (&[u8], u32, Meta),
    ) -> Result<Vec<u8>, StoreError> {
        let keeper = self.tiered().and_then(InMemory::keeper).expect("only a keeper gives places");
        let (ColdShape { len, kind }, mut record) = (ColdShape::of(len), Vec::new());
        let value = keeper.load(place, key, len).map_err(unreadable)?;
        with_loaded((key, &value, meta), kind, |change| change.write(&mut record));
        Ok(record)
    }

    /// Where the value of a key is on disk, if it is there.
    pub(crate) fn cold_place(&mut self, hash: KeyHash, key: &[u8]) -> Option<ColdPlace> {
        self.tiered()?.cold_place(hash, key)
    }

    /// Notes that a value on disk was copied to another place.
    pub(crate) fn move_cold(&mut self, hash: KeyHash, key: &[u8], to: ColdPlace) {
        self.tiered().into_iter().for_each(|tables| tables.move_cold(hash, key, to));
    }
}

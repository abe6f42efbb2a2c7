//! Collections that are too long for one step of a walk. A snapshot or a full sync freezes them, and takes their pages
//! in later steps.
//!
//! Their receiver holds a *part* until the last page comes. No client may see a part, so a start and a full sync that
//! is given up remove it.

use crate::collection::{CollectionPages, CollectionView};
use crate::hash::{KeyHash, ShardId};
use crate::journal::JournalChange;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::StoredEntries;
use crate::store::{Store, StoreError};

/// Frozen collections with their keys. A walk stops at the first, so all have one hash.
#[derive(Clone, Debug, Default)]
pub struct PendingCollections(Vec<(Vec<u8>, CollectionPages)>);

impl PendingCollections {
    /// Whether no page is left.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shows a collection of at most so many bytes as one page, and keeps a longer one.
    pub(in crate::store) fn show_or_keep(
        &mut self,
        (key, view, meta): (&[u8], CollectionView<'_>, Meta),
        bytes: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) {
        let mut pages = CollectionPages::new(view.freeze(), meta);
        match view.memory_bytes() > bytes {
            true => self.0.push((key.to_vec(), pages)),
            false => pages.next_page(key, usize::MAX).into_iter().for_each(look),
        }
    }

    /// Shows the next page, of about so many bytes.
    pub fn next_page(&mut self, store: &mut Store, bytes: usize, look: &mut dyn FnMut(JournalChange<'_>)) {
        let Some((key, pages)) = self.0.last_mut() else { return };
        pages.next_page(key, bytes).into_iter().for_each(look);
        if let Some((_, pages)) = self.0.pop_if(|(_, pages)| pages.is_done()) {
            store.entries.free_later(pages.into_collection());
        }
    }

    /// Gives all up. Dropping them instead may free a million elements at once.
    pub fn release(&mut self, store: &mut Store) {
        self.0.drain(..).for_each(|(_, pages)| store.entries.free_later(pages.into_collection()));
    }
}

impl Store {
    /// As [`StoredEntries::changes`], but it stops behind a collection of more than so many `bytes`, and leaves that
    /// pending.
    pub fn changes_in_slices(
        &mut self,
        (shard, from): (ShardId, KeyHash),
        (limit, bytes): (usize, usize),
        pending: &mut PendingCollections,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        let Some(tables) = self.entries.in_memory() else {
            return self.entries.changes(shard, from, limit, look);
        };
        tables.changes_with(shard, from, limit, look, |collection, look| {
            pending.show_or_keep(collection, bytes, look);
            pending.is_empty()
        })
    }

    /// Removes the collections with this hash whose last page has not come.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn drop_parts(&mut self, shard: ShardId, hash: KeyHash) -> Result<(), StoreError> {
        let mut parts = Vec::new();
        self.entries.versions(shard, hash, 1, &mut |_, version| parts.push(version));
        parts.retain(|version| CollectionPages::is_partial(*version));
        parts.into_iter().try_for_each(|version| self.drop_version(shard, hash, version))
    }
}

//! Collections that are too long for one step of a walk. A snapshot or a full sync freezes them, and takes their pages
//! in later steps.
//!
//! Their receiver holds a *part* until the last page comes. No client may see a part, so a start and a full sync that
//! is given up remove it.

use std::sync::Arc;

use crate::collection::{CollectionPages, CollectionView, KeptView};
use crate::hash::{KeyHash, ShardId};
use crate::journal::JournalChange;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::StoredEntries;
use crate::store::{Store, StoreError};

/// Frozen collections with their keys. A walk stops at the first, so all have one hash.
#[derive(Clone, Debug, Default)]
pub struct PendingCollections(Vec<PendingCollection>);

#[derive(Clone, Debug)]
struct PendingCollection {
    key: Vec<u8>,
    pages: CollectionPages,
    view: Option<Arc<KeptView>>,
}

impl PendingCollection {
    fn release(self, store: &mut Store) {
        drop(self.view);
        store.entries.free_later(self.pages.into_collection());
        store.count_kept_views();
    }
}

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
            true => self.0.push(PendingCollection { key: key.to_vec(), pages, view: None }),
            false => pages.next_page(key, usize::MAX).into_iter().for_each(look),
        }
    }

    /// Has the store count the memory that they keep alive. Call it when the walk has stopped.
    pub(in crate::store) fn count_in(&mut self, store: &mut Store) {
        for pending in self.0.iter_mut().filter(|pending| pending.view.is_none()) {
            pending.view = store.keep_view(&pending.key, pending.pages.collection());
        }
    }

    /// Whether one takes the memory of data, although its key is gone.
    pub fn is_in_vain(&self, store: &Store) -> bool {
        self.0.iter().any(|PendingCollection { key, view, .. }| {
            view.as_ref().is_some_and(|view| view.is_burden()) && store.kind_of(store.locate(key), key, 0).is_none()
        })
    }

    /// Shows the next page, of about so many bytes.
    pub fn next_page(&mut self, store: &mut Store, bytes: usize, look: &mut dyn FnMut(JournalChange<'_>)) {
        let Some(PendingCollection { key, pages, .. }) = self.0.last_mut() else { return };
        pages.next_page(key, bytes).into_iter().for_each(look);
        if let Some(done) = self.0.pop_if(|pending| pending.pages.is_done()) {
            done.release(store);
        }
    }

    /// Gives all up. Dropping them instead may free a million elements at once.
    pub fn release(&mut self, store: &mut Store) {
        self.0.drain(..).for_each(|pending| pending.release(store));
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
        let next = tables.changes_with(shard, from, limit, look, |collection, look| {
            pending.show_or_keep(collection, bytes, look);
            pending.is_empty()
        });
        pending.count_in(self);
        next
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

//! Edits a stored collection in place. All that can refuse a write is checked before the first edit.
//!
//! Not here: where the collection is meanwhile (`backend/editing.rs`).

#[cfg(test)]
mod tests;

use std::ops::{Deref, DerefMut};

use super::{Growth, MAX_CHANGE};
use crate::Millis;
use crate::backend::{EditSite, FoundEntry};
use crate::collection::{
    Collection, CollectionChange, CollectionDraft, CollectionEditor, CollectionKind, CollectionView, LeafView,
    MAX_ELEMENTS,
};
use crate::hash::KeyHash;
use crate::hlc::Version;
use crate::record::Meta;
use crate::store::{RemovalCause, Store, StoreError};

/// A write of more bytes takes more memory than each write frees of dropped trees.
const LONG_WRITE: usize = 8 << 10;

/// The store's own draft, while it has the collection of a key.
#[derive(Debug)]
pub(super) struct LentDraft {
    pub(super) draft: Box<CollectionDraft>,
    pub(super) site: EditSite,
}

impl LentDraft {
    #[inline(always)]
    pub(super) fn editor<'a>(&'a mut self, store: &'a mut Store) -> CollectionEditor<'a> {
        self.draft.editor_in(store.entries.tables().lent_record(&mut self.site))
    }

    #[inline(always)]
    pub(super) fn view<'a>(&'a self, store: &'a mut Store) -> CollectionView<'a> {
        store.entries.tables().lent_view(&self.site, &self.draft.collection)
    }
}

/// An [`OpenCollection`] as a [`CollectionDraft`], for code that also edits apart from the store. That costs a copy of
/// a packed collection.
#[derive(Debug)]
pub struct CollectionWriter<'a>(pub(super) OpenCollection<'a>);

/// The collection of a key; empty if there is none. Dropping it stores the edits, also after a panic, so memory and log
/// never differ.
#[derive(Debug)]
pub struct OpenCollection<'a> {
    store: &'a mut Store,
    key: (KeyHash, &'a [u8]),
    now: Millis,
    /// Of the live collection that the key had.
    old: Option<Meta>,
    expires_at: Millis,
    /// The version afterwards, if it is not the clock's next.
    pub(super) version: Option<Version>,
    /// `None` only while it is dropped.
    lent: Option<LentDraft>,
}

impl Store {
    /// Makes room for a write. That may evict other keys, so a command with several keys calls it before it reads them.
    ///
    /// # Errors
    /// As [`Store::set`] and [`Store::allows_collections`].
    #[inline]
    pub fn admit_growth(&mut self, hash: KeyHash, key: &[u8], growth: Growth, now: Millis) -> Result<(), StoreError> {
        self.allows_collections()?;
        self.budget.check_write(key, growth.longest)?;
        self.settle(now);
        if growth.bytes > LONG_WRITE {
            self.entries.free_dropped_for(growth.bytes);
        }
        match growth.bytes {
            0 => self.budget.admit_removal(key),
            1..MAX_CHANGE => self.admit(hash, key, growth.bytes, now),
            _ => Err(StoreError::ChangeTooLong),
        }
    }

    /// Opens the collection under a key for edits.
    ///
    /// # Errors
    /// [`StoreError::WrongType`], too many elements, and as [`Store::admit_growth`].
    #[inline]
    pub fn open_collection<'a>(
        &'a mut self,
        key: &'a [u8],
        kind: CollectionKind,
        growth: Growth,
        now: Millis,
    ) -> Result<OpenCollection<'a>, StoreError> {
        self.open(key, (kind, growth), true, now)
    }

    /// The same as a draft.
    ///
    /// # Errors
    /// As [`Store::open_collection`].
    #[inline]
    pub fn write_collection<'a>(
        &'a mut self,
        key: &'a [u8],
        kind: CollectionKind,
        growth: Growth,
        now: Millis,
    ) -> Result<CollectionWriter<'a>, StoreError> {
        self.open(key, (kind, growth), false, now).map(CollectionWriter)
    }

    fn open<'a>(
        &'a mut self,
        key: &'a [u8],
        (kind, growth): (CollectionKind, Growth),
        may_stay: bool,
        now: Millis,
    ) -> Result<OpenCollection<'a>, StoreError> {
        let hash = self.locate(key);
        self.admit_growth(hash, key, growth, now)?;
        self.bring_collection(hash, key)?;
        let (found, shard) = (self.writable(hash, key, kind, now)?, self.entries.shard_of(hash));
        let old = found.map(|found| found.meta);
        let Meta { version, expires_at, .. } = old.unwrap_or_default();
        let mut lent = self.lend_draft((hash, key), kind, found, may_stay);
        lent.draft.begin(kind, version, self.needs_edits(shard), old.is_some() && self.recorder.is_open(shard));
        let is_too_long = lent.view(self).len() + growth.elements > MAX_ELEMENTS;
        let open =
            OpenCollection { store: self, key: (hash, key), now, old, expires_at, version: None, lent: Some(lent) };
        if is_too_long { Err(StoreError::TooManyElements) } else { Ok(open) }
    }

    /// The store's draft with the collection that was found, or with an empty one. See [`EditSite`].
    #[inline(always)]
    pub(super) fn lend_draft(
        &mut self,
        key: (KeyHash, &[u8]),
        kind: CollectionKind,
        found: Option<FoundEntry>,
        may_stay: bool,
    ) -> LentDraft {
        self.entries.preserve(key.0, key.1);
        let seed = self.config.keyspace.seed;
        let mut draft = self
            .collections
            .draft
            .take()
            .unwrap_or_else(|| Box::new(CollectionDraft::new(Collection::new(kind, seed))));
        let mut site = EditSite::Apart;
        match found {
            Some(found) => site = self.entries.tables().lend_collection(key, found, &mut draft.collection, may_stay),
            None => draft.collection.load(LeafView::new(&LeafView::empty(kind))),
        }
        self.ahead.ready.pass_to(draft.ready_memory());
        LentDraft { draft, site }
    }

    #[inline]
    pub(super) fn return_draft(&mut self, mut draft: Box<CollectionDraft>) {
        draft.end();
        draft.ready_memory().pass_to(&mut self.ahead.ready);
        self.entries.tables().large.dropped.append(&mut draft.dropped);
        self.collections.draft = Some(draft);
    }
}

impl CollectionWriter<'_> {
    /// Sets when the key expires; 0 = never.
    pub fn expire_at(&mut self, expires_at: Millis) {
        self.0.expires_at = expires_at;
        self.touch();
    }
}

impl OpenCollection<'_> {
    /// Reads and edits it.
    #[inline(always)]
    pub fn editor(&mut self) -> CollectionEditor<'_> {
        self.lent.as_mut().expect("it is not dropped").editor(self.store)
    }

    #[inline]
    fn store_edits(&mut self, draft: &mut CollectionDraft, site: EditSite) {
        let (store, (hash, key)) = (&mut *self.store, self.key);
        let shard = store.entries.shard_of(hash);
        let version = self.version.unwrap_or_else(|| store.entries.mint(self.now));
        let mut meta = Meta { version, expires_at: self.expires_at, tombstone: false };
        if !store.entries.tables().lent_view(&site, &draft.collection).is_empty() {
            if self.old.is_none() && store.recorder.is_recorded(shard) {
                store.recorder.save_entry(&mut store.entries, shard, hash, key);
            }
            draft.ready_memory().pass_to(&mut store.ahead.ready);
            if let Some(change) = draft.take_long_change() {
                store.note_long_edits(shard, key, change, meta);
            } else if let Some(change) = draft.change() {
                store.note_edits(shard, CollectionChange::record(key, change, meta));
            }
            store.place(self.key, (&mut draft.collection, site), meta);
        } else if self.old.is_some() {
            store.entries.tables().end_edits(hash, site, &mut draft.collection);
            store.take_out(shard, hash, key).expect("memory does not fail");
            store.writes += 1;
            if store.recorder.is_recorded(shard) {
                store.recorder.note_removal(shard, key, RemovalCause::Deleted);
            }
            meta.version = Version::ZERO;
        }
        if let Some(old) = self.old.filter(|_| store.recorder.is_open(shard)) {
            let (inverse, frozen) = draft.invert(meta.version);
            store.recorder.save_edits(shard, hash, CollectionChange::record(key, inverse, old), frozen);
        }
    }
}

impl Drop for OpenCollection<'_> {
    fn drop(&mut self) {
        let Some(LentDraft { mut draft, site }) = self.lent.take() else { return };
        if !draft.is_changed() && self.old.is_some() {
            self.store.note_read_of(self.key.0, self.key.1, self.now);
        }
        if draft.is_changed() {
            self.store_edits(&mut draft, site);
        } else if let Some(old) = self.old.filter(|_| site.is_tree()) {
            self.store.entries.tables().return_collection(self.key, (&mut draft.collection, site), old);
        } else {
            self.store.entries.tables().end_edits(self.key.0, site, &mut draft.collection);
        }
        self.store.return_draft(draft);
    }
}

impl Deref for CollectionWriter<'_> {
    type Target = CollectionDraft;

    #[inline]
    fn deref(&self) -> &CollectionDraft {
        &self.0.lent.as_ref().expect("it is not dropped").draft
    }
}

impl DerefMut for CollectionWriter<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut CollectionDraft {
        &mut self.0.lent.as_mut().expect("it is not dropped").draft
    }
}

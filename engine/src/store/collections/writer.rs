//! Edits a stored collection in place. All that can refuse a write is checked before the first edit.

use std::ops::{Deref, DerefMut};

use super::{Growth, MAX_CHANGE, TOO_MANY, TOO_MUCH, refusal};
use crate::Millis;
use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionKind, LeafView, MAX_ELEMENTS};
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
    /// What the draft had before, if it has taken a large collection out of its place.
    pub(super) spare: Option<Collection>,
}

/// The collection of a key, as a [`CollectionDraft`]; empty if there is none. Dropping it stores the edits, also after
/// a panic, so memory and log never differ.
#[derive(Debug)]
pub struct CollectionWriter<'a> {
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
            _ => Err(refusal(TOO_MUCH)),
        }
    }

    /// Opens the collection under a key for edits.
    ///
    /// # Errors
    /// [`StoreError::wrong_type`], too many elements, and as [`Store::admit_growth`].
    #[inline]
    pub fn write_collection<'a>(
        &'a mut self,
        key: &'a [u8],
        kind: CollectionKind,
        growth: Growth,
        now: Millis,
    ) -> Result<CollectionWriter<'a>, StoreError> {
        let hash = self.locate(key);
        self.admit_growth(hash, key, growth, now)?;
        self.bring_collection(hash, key)?;
        let (old, shard) = (self.writable(hash, key, kind, now)?, self.entries.shard_of(hash));
        let Meta { version, expires_at, .. } = old.unwrap_or_default();
        let mut lent = self.lend_draft((hash, key), kind, old.is_some());
        lent.draft.begin(kind, version, self.needs_edits(shard), old.is_some() && self.recorder.is_open(shard));
        let writer =
            CollectionWriter { store: self, key: (hash, key), now, old, expires_at, version: None, lent: Some(lent) };
        if writer.view().len() + growth.elements > MAX_ELEMENTS { Err(refusal(TOO_MANY)) } else { Ok(writer) }
    }

    /// The store's draft with the collection of a key, or with an empty one.
    #[inline]
    pub(super) fn lend_draft(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        kind: CollectionKind,
        exists: bool,
    ) -> LentDraft {
        let seed = self.config.keyspace.seed;
        let mut draft = self
            .collections
            .draft
            .take()
            .unwrap_or_else(|| Box::new(CollectionDraft::new(Collection::new(kind, seed))));
        let mut spare = None;
        match exists {
            true => spare = self.entries.tables().lend_collection(hash, key, &mut draft.collection),
            false => draft.collection.load(LeafView::new(&LeafView::empty(kind))),
        }
        LentDraft { draft, spare }
    }

    #[inline]
    pub(super) fn return_draft(&mut self, mut draft: Box<CollectionDraft>) {
        draft.end();
        self.entries.tables().large.dropped.append(&mut draft.dropped);
        self.collections.draft = Some(draft);
    }
}

impl CollectionWriter<'_> {
    /// Sets when the key expires; 0 = never.
    pub fn expire_at(&mut self, expires_at: Millis) {
        self.expires_at = expires_at;
        self.touch();
    }

    #[inline]
    fn store_edits(&mut self, draft: &mut CollectionDraft, spare: Option<Collection>) {
        let (store, (hash, key)) = (&mut *self.store, self.key);
        let shard = store.entries.shard_of(hash);
        let version = self.version.unwrap_or_else(|| store.entries.mint(self.now));
        let mut meta = Meta { version, expires_at: self.expires_at, tombstone: false };
        if !draft.view().is_empty() {
            if self.old.is_none() && store.recorder.is_recorded(shard) {
                store.recorder.save_entry(&mut store.entries, shard, hash, key);
            }
            if let Some(change) = draft.change() {
                store.note_edits(shard, CollectionChange::record(key, change, meta));
            }
            store.place(self.key, (&mut draft.collection, spare), meta);
        } else if self.old.is_some() {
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

impl Drop for CollectionWriter<'_> {
    fn drop(&mut self) {
        let Some(LentDraft { mut draft, spare }) = self.lent.take() else { return };
        if draft.is_changed() {
            self.store_edits(&mut draft, spare);
        } else if let Some(old) = self.old.filter(|_| spare.is_some()) {
            self.store.entries.tables().put_collection(self.key, (&mut draft.collection, spare), old);
        }
        self.store.return_draft(draft);
    }
}

impl Deref for CollectionWriter<'_> {
    type Target = CollectionDraft;

    #[inline]
    fn deref(&self) -> &CollectionDraft {
        &self.lent.as_ref().expect("it is not dropped").draft
    }
}

impl DerefMut for CollectionWriter<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut CollectionDraft {
        &mut self.lent.as_mut().expect("it is not dropped").draft
    }
}

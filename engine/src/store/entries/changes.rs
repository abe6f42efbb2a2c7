//! Every change of an entry: in the backend, and in the books. Those that replace or remove an entry return the
//! metadata of the old one. After an error the books are as before.

use super::ShardBooks;
use crate::backend::{Backend, BackendDispatch, BackendError, EditSite, ValuePart};
use crate::collection::Collection;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::record::Meta;
use crate::store::StoredEntries;
use crate::together::layout::is_layout;

impl StoredEntries {
    /// Writes an entry, or a tombstone.
    #[inline(always)]
    pub(in crate::store) fn put(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Meta>, BackendError> {
        self.preserve(hash, key);
        let old = self.backend.put(shard, hash, key, value, meta)?.map(|old| old.meta);
        self.account(shard, hash, key, old, Some(meta));
        Ok(old)
    }

    /// Replaces a readable entry without expiry by another such entry, if that can be done in its place.
    #[inline(always)]
    pub(in crate::store) fn overwrite(&mut self, hash: KeyHash, key: &[u8], value: &[u8], version: Version) -> bool {
        self.preserve(hash, key);
        let BackendDispatch::InMemory(tables) = &mut self.backend else { return false };
        // The books must learn of each new copy.
        if self.has_had_layout && is_layout(key) {
            return false;
        }
        let Some(old) = tables.overwrite(hash, key, value, version) else { return false };
        let (shard, bits) = (self.shard_of(hash), self.keyspace.shards.bits());
        self.books_mut(shard).digest.replace(hash, old, version, bits);
        true
    }

    /// Replaces the metadata of an entry that exists.
    pub(in crate::store) fn set_meta(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        meta: Meta,
    ) -> Result<(), BackendError> {
        self.preserve(hash, key);
        let old = self.backend.set_meta(shard, hash, key, meta)?.expect("the caller has seen the key");
        self.account(shard, hash, key, Some(old), Some(meta));
        Ok(())
    }

    /// Changes a part of a value in its place. False if the backend cannot do that.
    #[inline]
    pub(in crate::store) fn edit(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        part: ValuePart,
        meta: Meta,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> bool {
        self.preserve(hash, key);
        let shard = self.shard_of(hash);
        let Some(old) = self.backend.edit(shard, hash, key, part, meta, change) else { return false };
        self.account(shard, hash, key, Some(old), Some(meta));
        true
    }

    /// See [`InMemory::return_collection`]. Every new state of a collection passes here, but at a start.
    #[inline]
    pub(in crate::store) fn put_collection(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        collection: (&mut Collection, EditSite),
        meta: Meta,
    ) -> Option<Meta> {
        self.preserve(hash, key);
        if self.index_notes.is_some() {
            let kind = self.tables().lent_view(&collection.1, collection.0).kind();
            self.note_for_indexes(hash, key, Some(kind));
        }
        self.note_deadlines(hash, collection.0, &collection.1);
        let old = self.tables().return_collection((hash, key), collection, meta);
        self.account(self.shard_of(hash), hash, key, old, Some(meta));
        old
    }

    /// Call it for each new state of a collection.
    #[inline]
    pub(super) fn note_deadlines(&mut self, hash: KeyHash, own: &Collection, site: &EditSite) {
        let collection = self.tables().lent_view(site, own);
        if collection.may_have_deadlines() {
            let deadline = collection.earliest_deadline();
            self.field_deadlines(self.shard_of(hash)).note(deadline);
        }
    }

    /// Removes whatever is stored under a key, and leaves no tombstone.
    pub(in crate::store) fn remove(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
    ) -> Result<Option<Meta>, BackendError> {
        self.preserve(hash, key);
        let old = self.backend.remove(shard, hash, key)?.map(|old| old.meta);
        if old.is_some() {
            self.account(shard, hash, key, old, None);
        }
        Ok(old)
    }

    /// Drops the entries, the tombstones and the floor of a shard.
    pub(in crate::store) fn clear_shard(&mut self, shard: ShardId) -> Result<(), BackendError> {
        self.before_clearing(shard);
        self.backend.clear(shard)?;
        self.books_mut(shard).reset();
        Ok(())
    }

    /// The same for all shards at once. False if the backend cannot do that.
    pub(in crate::store) fn clear_all(&mut self) -> Result<bool, BackendError> {
        self.owned.clone().for_each(|shard| self.before_clearing(ShardId(shard)));
        let is_cleared = self.backend.clear_all()?;
        if is_cleared {
            self.shards.iter_mut().for_each(ShardBooks::reset);
        }
        Ok(is_cleared)
    }
}

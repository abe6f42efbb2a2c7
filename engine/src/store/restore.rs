//! Restoring a store from the changes in logs and snapshots.
//!
//! All changes go straight into the backend without updating the books. [`Store::restored`] counts everything once
//! at the end.
//!
//! Not here: files, and torn or damaged data in them ([`crate::disk`]).

use super::books::Graves;
use super::expiry::will_expire;
use super::limit::RECLAIMED_AT_ONCE;
use super::tiers::unreadable;
use super::{Store, StoreError};
use crate::backend::{Backend, BackendError, ValuePart};
use crate::cold::ColdShape;
use crate::collection::{CollectionChange, CollectionPages};
use crate::database::is_marked;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::journal::{JournalChange, OF_COLLECTION};
use crate::record::MAX_VALUE_LEN;

impl Store {
    /// Applies a change from disk. Changes that do not fit the current state are ignored, such as those of an
    /// entry that is gone: a snapshot may be newer than the changes that follow it. After the last change call
    /// [`Store::restored`], and nothing else before it.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn restore(&mut self, change: JournalChange<'_>) -> Result<(), StoreError> {
        match change {
            JournalChange::Put { key, value, meta } => {
                let hash = self.locate(key);
                self.backend.put(self.shard_of(hash), hash, key, value, meta)?;
            }
            JournalChange::Meta { key, meta } => {
                let hash = self.locate(key);
                self.backend.set_meta(self.shard_of(hash), hash, key, meta)?;
            }
            JournalChange::Patch { at: OF_COLLECTION, .. } => {
                CollectionChange::of(&change).map_or(Ok(()), |change| self.restore_edits(change))?;
            }
            JournalChange::Patch { key, at, bytes, meta } => {
                let hash = self.locate(key);
                let shard = self.shard_of(hash);
                self.tiered().map(|tables| tables.warm(hash, key, true)).transpose().map_err(unreadable)?;
                let Some(entry) = self.backend.get(shard, hash, key).filter(|entry| !entry.tombstone) else {
                    return Ok(());
                };
                let (from, to) = (at as usize, at as usize + bytes.len());
                let part = ValuePart { whole: entry.value.len().max(to), from, to };
                if part.whole <= MAX_VALUE_LEN {
                    self.backend.edit(shard, hash, key, part, meta, &mut |part| part.copy_from_slice(bytes));
                }
            }
            JournalChange::Cold { key, len, meta, place } => {
                let hash = self.locate(key);
                let Some(tables) = self.tiered() else {
                    return Err(BackendError("a value is in a file of the backend `tiered`".into()).into());
                };
                tables.put_cold(hash, key, ColdShape::of(len), meta, place);
            }
            JournalChange::Remove { key } => {
                let hash = self.locate(key);
                self.backend.remove(self.shard_of(hash), hash, key)?;
            }
            JournalChange::Clear { shard } => {
                self.backend.clear(shard)?;
                while self.backend.reclaim(RECLAIMED_AT_ONCE) {}
            }
            JournalChange::End { .. } | JournalChange::After { .. } => {}
        }
        self.cool_restored();
        Ok(())
    }

    /// Ends the restoring: drops parts of collections, counts all entries, and sets the clock to `hlc` at least.
    pub fn restored(&mut self, hlc: Hlc) {
        let bits = self.config.keyspace.shards.bits();
        let mut last = hlc;
        for at in 0..self.shards.len() {
            let shard = ShardId(self.config.owned.start + at as u16);
            let state = &mut self.shards[at];
            let (mut graves, mut parts) = (Graves::default(), Vec::new());
            self.backend.list(shard, KeyHash(0), usize::MAX, &mut |hash, entry| {
                if CollectionPages::is_partial(entry.version) {
                    return parts.push((hash, entry.key.to_vec()));
                }
                last = last.max(entry.version.hlc);
                state.digest.add(hash, entry.version, bits);
                state.live += u64::from(!entry.tombstone);
                if is_marked(entry.key) {
                    state.databases.account(entry.key, None, Some(entry.meta()));
                }
                if will_expire(entry.meta()) {
                    state.expiring += 1;
                    state.next_expiry = state.next_expiry.min(entry.expires_at);
                }
                if entry.tombstone {
                    graves.came(entry.meta(), entry.footprint() as u64);
                }
            });
            state.graves = graves;
            for (hash, key) in parts {
                // Only the backends in memory have parts, and they do not fail.
                let _ = self.backend.remove(shard, hash, &key);
            }
        }
        self.clock.resume(last);
        self.eviction.restored = (self.backend.len() > 0).then_some(last);
    }
}

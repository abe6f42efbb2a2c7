//! Changes from disk. They go straight into the backend, and the books are written once at the end.

use super::books::Graves;
use super::{unreadable, will_expire};
use crate::backend::{Backend, BackendError, EditSite, ValuePart};
use crate::cold::ColdShape;
use crate::collection::{Collection, CollectionPages};
use crate::database::is_marked;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::journal::JournalChange;
use crate::ledger::is_ledger;
use crate::record::{MAX_VALUE_LEN, Meta};
use crate::store::{StoreError, StoredEntries};
use crate::together::layout::is_layout;

/// Entries of a cleared shard that are freed in one step.
const FREED_AT_ONCE: usize = 512;

impl StoredEntries {
    /// Applies a change that is not of a collection.
    pub(in crate::store) fn restore(&mut self, change: JournalChange<'_>) -> Result<(), StoreError> {
        match change {
            JournalChange::Put { key, value, meta } => {
                let hash = self.keyspace.locate(key);
                self.backend.put(self.shard_of(hash), hash, key, value, meta)?;
            }
            JournalChange::Meta { key, meta } => {
                let hash = self.keyspace.locate(key);
                self.backend.set_meta(self.shard_of(hash), hash, key, meta)?;
            }
            JournalChange::Edits { .. } => unreachable!("the store restores collections itself"),
            JournalChange::Patch { key, at, bytes, meta } => {
                let hash = self.keyspace.locate(key);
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
                let hash = self.keyspace.locate(key);
                let Some(tables) = self.tiered() else {
                    return Err(BackendError("a value is in a file of the backend `tiered`".into()).into());
                };
                tables.put_cold(hash, key, ColdShape::of(len), meta, place);
            }
            JournalChange::Remove { key } => {
                let hash = self.keyspace.locate(key);
                self.backend.remove(self.shard_of(hash), hash, key)?;
            }
            JournalChange::Clear { shard } => {
                self.backend.clear(shard)?;
                while self.backend.reclaim(FREED_AT_ONCE) {}
            }
            JournalChange::End { .. } | JournalChange::After { .. } => {}
        }

        Ok(())
    }

    /// Stores a collection that a change has made.
    pub(in crate::store) fn restore_collection(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        collection: (&mut Collection, EditSite),
        meta: Meta,
    ) {
        self.note_deadlines(hash, collection.0, &collection.1);
        self.tables().return_collection((hash, key), collection, meta);
    }

    /// Ends the restoring: drops parts of collections, counts all entries, and sets the clock to `hlc` at least.
    /// Returns the time of the clock, if there is any entry.
    pub(in crate::store) fn recount(&mut self, hlc: Hlc) -> Option<Hlc> {
        let bits = self.keyspace.shards.bits();
        let mut last = hlc;
        for at in 0..self.shards.len() {
            let shard = ShardId(self.owned.start + at as u16);
            let state = &mut self.shards[at];
            let (mut graves, mut parts, mut has_layout) = (Graves::default(), Vec::new(), false);
            self.backend.list(shard, KeyHash(0), usize::MAX, &mut |hash, entry| {
                if CollectionPages::is_partial(entry.version) {
                    return parts.push((hash, entry.key.to_vec()));
                }
                last = last.max(entry.version.hlc);
                state.digest.add(hash, entry.version, bits);
                if is_ledger(entry.key) {
                    return (state.has_ledger, self.has_had_ledger) = (true, true);
                } else if is_layout(entry.key) {
                    return has_layout = true;
                }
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
            if has_layout {
                self.on_layout(shard);
            }
            for (hash, key) in parts {
                // Only the backends in memory have parts, and they do not fail.
                let _ = self.backend.remove(shard, hash, &key);
            }
        }
        self.clock.resume(last);
        (self.backend.len() > 0).then_some(last)
    }
}

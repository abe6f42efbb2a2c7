//! Which keys have changed since an index last looked at them.
//!
//! An index is derived: it takes the noted keys, and reads their present state. So an undo, an eviction and the replay
//! of a log are changes like any other. A shard that is emptied, or whose notes have no room, becomes *stale* instead,
//! and the index walks it anew.
//!
//! Not here: reading the documents (`store/indexed.rs`), and the indexes themselves (the crate `gridkv-search`).

use std::collections::{BTreeMap, BTreeSet};

use crate::collection::CollectionKind;
use crate::database::Database;
use crate::hash::{KeyHash, ShardId};
use crate::ledger::is_hidden;
use crate::store::StoredEntries;

/// The notes of all indexes may take an eighth of the data's memory, or else so many bytes.
const LEAST_ROOM: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };

/// The keys that an index covers. They are all in the first database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedKeys {
    pub kind: CollectionKind,
    /// Of the keys as clients write them.
    pub prefixes: Vec<Vec<u8>>,
}

impl IndexedKeys {
    /// Whether an inner key has the name of such a key.
    pub fn names(&self, inner: &[u8]) -> bool {
        let (database, key) = Database::of(inner);
        database == Database::FIRST && self.prefixes.iter().any(|prefix| key.starts_with(prefix)) && !is_hidden(inner)
    }
}

/// What an index has yet to look at.
#[derive(Debug, Default)]
pub struct IndexArrears {
    /// Inner keys.
    pub keys: BTreeSet<Box<[u8]>>,
    /// About how many of them are new documents.
    pub added: usize,
    /// The memory of `keys`.
    pub bytes: usize,
    /// The index must forget these shards, and walk them.
    pub stale: BTreeSet<ShardId>,
}

impl IndexArrears {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.stale.is_empty()
    }

    /// Takes one of the keys.
    pub fn pop(&mut self) -> Option<Box<[u8]>> {
        let key = self.keys.pop_first()?;
        (self.bytes, self.added) = (self.bytes - noted_bytes(&key), self.added.min(self.keys.len()));
        Some(key)
    }
}

fn noted_bytes(key: &[u8]) -> usize {
    key.len() + 48
}

/// The notes for all indexes of a store.
#[derive(Debug, Default)]
pub(in crate::store) struct IndexNotes {
    pub(in crate::store) indexes: BTreeMap<u64, (IndexedKeys, IndexArrears)>,
    /// The memory of all noted keys.
    pub(in crate::store) bytes: usize,
    /// See [`Store::setbacks`](crate::store::Store::setbacks).
    pub(in crate::store) setbacks: BTreeMap<ShardId, u64>,
}

impl StoredEntries {
    /// Call it before the entry of a key changes. It `becomes` a collection of that kind, or anything else.
    #[cold]
    #[inline(never)]
    pub(super) fn note_for_indexes(&mut self, hash: KeyHash, key: &[u8], becomes: Option<CollectionKind>) {
        let Some(mut notes) = self.index_notes.take() else { return };
        let IndexNotes { indexes, bytes, .. } = &mut *notes;
        let (shard, mut kind) = (self.shard_of(hash), None);
        for (covered, arrears) in indexes.values_mut().filter(|(covered, _)| covered.names(key)) {
            let was = *kind.get_or_insert_with(|| self.typed_meta(hash, key).and_then(|(_, kind)| kind));
            if ![was, becomes].contains(&Some(covered.kind)) || arrears.stale.contains(&shard) {
                continue;
            }
            if *bytes > LEAST_ROOM && *bytes > self.stored_bytes() / 8 {
                arrears.stale.insert(shard);
            } else if !arrears.keys.contains(key) {
                arrears.keys.insert(key.into());
                arrears.added += usize::from(was != Some(covered.kind));
                arrears.bytes += noted_bytes(key);
                *bytes += noted_bytes(key);
            }
        }
        self.index_notes = Some(notes);
    }

    /// Call it before a shard is emptied.
    pub(super) fn outdate_indexes(&mut self, shard: ShardId) {
        for (_, arrears) in self.index_notes.iter_mut().flat_map(|notes| notes.indexes.values_mut()) {
            arrears.stale.insert(shard);
        }
        self.note_setback(shard);
    }

    /// See [`Store::setbacks`](crate::store::Store::setbacks).
    pub fn note_setback(&mut self, shard: ShardId) {
        if let Some(notes) = &mut self.index_notes {
            *notes.setbacks.entry(shard).or_default() += 1;
        }
    }
}

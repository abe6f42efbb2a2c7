//! What the indexes of a core need of its store: the keys that have changed, their documents, and room in memory.
//!
//! A *document* is a collection in the first database. An index knows it by its shard and by its key as clients write
//! it, because its inner key changes with the rules of `together`.
//!
//! Not here: noting the changes (`entries/indexed.rs`).

use std::borrow::Cow;

use super::entries::lives;
use super::replay::key_of;
use super::{IndexArrears, IndexedKeys, Store, StoreError};
use crate::Millis;
use crate::collection::{Collection, CollectionKind};
use crate::database::{Database, KeyGroup, KeyMark, MAX_PARTS};
use crate::hash::{KeyHash, ShardId};
use crate::record::Meta;

/// More uncommitted changes of a shard than these are not searched for a document.
const SEARCHED: usize = 64;

impl Store {
    /// Notes the changes of these keys for an index from now on. All shards are stale at first.
    pub fn begin_index(&mut self, id: u64, covered: IndexedKeys) {
        self.end_index(id);
        let arrears = IndexArrears { stale: self.owned().map(ShardId).collect(), ..IndexArrears::default() };
        self.entries.index_notes.get_or_insert_default().indexes.insert(id, (covered, arrears));
    }

    /// Ends that, and returns the notes that were left.
    pub fn end_index(&mut self, id: u64) -> Option<IndexArrears> {
        let (left, notes) = (self.take_arrears(id), self.entries.index_notes.as_mut()?);
        notes.indexes.remove(&id);
        self.entries.index_notes.take_if(|notes| notes.indexes.is_empty());
        left
    }

    /// What has changed for an index since it last took that; `None` if this store does not know the index.
    pub fn arrears(&self, id: u64) -> Option<&IndexArrears> {
        Some(&self.entries.index_notes.as_ref()?.indexes.get(&id)?.1)
    }

    /// Takes that.
    pub fn take_arrears(&mut self, id: u64) -> Option<IndexArrears> {
        let notes = self.entries.index_notes.as_mut()?;
        let arrears = std::mem::take(&mut notes.indexes.get_mut(&id)?.1);
        notes.bytes -= arrears.bytes;
        Some(arrears)
    }

    /// A number that rises whenever a shard ceases to continue what it has shown: it is rolled back, emptied, or synced
    /// anew. It counts only while the store has an index.
    pub fn setbacks(&self, shard: ShardId) -> u64 {
        self.entries.index_notes.as_ref().and_then(|notes| notes.setbacks.get(&shard)).copied().unwrap_or(0)
    }

    /// Whether a shard may show a change of these keys that is not committed.
    pub fn has_uncommitted(&self, shard: ShardId, covered: &IndexedKeys) -> bool {
        self.recorder.recording(shard).is_some_and(|recording| {
            let mut inverses = recording.inverses().enumerate();
            inverses.any(|(nth, (_, it))| nth == SEARCHED || key_of(&it).is_none_or(|key| covered.names(key)))
        })
    }

    /// Adds the inner keys of the documents among about `limit` entries of a shard. Returns where to go on.
    pub fn list_documents(
        &mut self,
        (shard, from): (ShardId, KeyHash),
        limit: usize,
        covered: &IndexedKeys,
        keys: &mut Vec<Box<[u8]>>,
    ) -> Option<KeyHash> {
        let mut named = Vec::new();
        let next = self.entries.list(shard, from, limit, &mut |hash, entry| {
            named.extend(covered.names(entry.key).then(|| (hash, Box::from(entry.key))));
        });
        named.retain(|(hash, key): &(_, Box<[u8]>)| self.kind_of(*hash, key, 0) == Some(covered.kind));
        keys.extend(named.into_iter().map(|(_, key)| key));
        next
    }

    /// The hash and the inner key of the live document that a shard has under a client's key.
    pub fn find_document<'k>(
        &self,
        (shard, key): (ShardId, &'k [u8]),
        kind: CollectionKind,
        now: Millis,
    ) -> Option<(KeyHash, Cow<'k, [u8]>)> {
        // A key that moves may arrive with a group before its new core has heard of any rule.
        let groups = [KeyGroup::Database].into_iter().chain((1..=MAX_PARTS).map(KeyGroup::Prefix));
        let grouped = groups.map(|group| Cow::Owned(KeyMark::new(Database::FIRST, Some(group)).before(key)));
        [Database::FIRST.inner(key)].into_iter().chain(grouped).map(|inner| (self.locate(&inner), inner)).find(
            |(hash, inner)| self.keyspace().shard(*hash) == shard && self.kind_of(*hash, inner, now) == Some(kind),
        )
    }

    /// A frozen copy of the live collection under an inner key. It counts no use, and waits for the disk if it must.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the value on disk cannot be read.
    pub fn document(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        now: Millis,
    ) -> Result<Option<(Collection, Meta)>, StoreError> {
        self.bring(hash, key)?;
        let found = self.entries.raw_collection(hash, key).filter(|(_, meta)| lives(*meta, now));
        Ok(found.map(|(view, meta)| (view.freeze(), meta)))
    }

    /// Sets how many bytes the indexes take. They count as used, with the keys that are noted for them.
    pub fn set_index_bytes(&mut self, bytes: usize) {
        let noted = self.entries.index_notes.as_ref().map_or(0, |notes| notes.bytes);
        self.budget.set_indexed(&self.entries, bytes + noted);
    }

    /// Whether an index may grow. So many of the bytes that count for indexes are only foreseen.
    pub fn has_room_for_index(&mut self, foreseen: usize) -> bool {
        self.budget.has_room_for_index(&self.entries, foreseen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::testing::Console;

    fn with_index() -> Console {
        let mut console = Console::new();
        console.store.begin_index(7, IndexedKeys { kind: CollectionKind::Hash, prefixes: vec![b"doc:".to_vec()] });
        assert_eq!(console.store.take_arrears(7).unwrap().stale.len(), console.store.owned().len());
        console
    }

    #[test]
    fn each_change_of_a_document_is_noted_and_no_other() {
        let mut console = with_index();
        for (line, noted) in [
            ("hset doc:1 f v", "doc:1"),
            ("hset other f v", ""),
            ("set doc:text v", ""),
            ("rpush doc:list v", ""),
            ("hincrby doc:1 n 1", "doc:1"),
            ("expire doc:1 100", "doc:1"),
            ("rename doc:1 doc:2", "doc:1 doc:2"),
            ("copy other doc:3", "doc:3"),
            ("set doc:3 v", "doc:3"),
            ("move doc:2 1", "doc:2"),
            ("rename other doc:text", "doc:text"),
            ("hdel doc:text f", "doc:text"),
        ] {
            assert!(!console.run(line).contains("error"), "{line}");
            let keys = console.store.take_arrears(7).unwrap().keys;
            assert_eq!(Vec::from_iter(keys).join(&b' '), noted.as_bytes(), "{line}");
        }
    }

    #[test]
    fn a_flush_and_too_many_notes_make_shards_stale() {
        let mut console = with_index();
        console.run("flushall");
        assert_eq!(console.store.take_arrears(7).unwrap().stale.len(), console.store.owned().len());
        assert!(console.store.setbacks(ShardId(0)) > 0);
        let keys = Vec::from_iter((0..3000).map(|number| format!("doc:{number}")));
        keys.iter().for_each(|key| _ = console.run(&format!("hset {key} f v")));
        let (store, arrears) = (&console.store, console.store.arrears(7).unwrap());
        let is_known = |key: &[u8]| {
            arrears.keys.contains(key) || arrears.stale.contains(&store.keyspace().shard(store.locate(key)))
        };
        assert!(arrears.keys.len() < 2000 && keys.iter().all(|key| is_known(key.as_bytes())));
    }

    #[test]
    fn indexes_count_in_the_memory_limit() {
        let mut console = with_index();
        console.store.set_max_memory(8 << 20);
        console.store.set_index_bytes(11 << 20);
        assert!(console.run("set k v").contains("OOM"));
        assert!(!console.store.has_room_for_index(0));
        assert!(console.store.has_room_for_index(4 << 20));
        console.store.set_index_bytes(0);
        console.script("set k v => OK");
    }
}

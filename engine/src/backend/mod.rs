//! Where entries are stored: one trait, a registry by name, and the backends in memory.
//!
//! A backend stores entries and finds them. It knows nothing of clocks, expiry, versions or limits:
//! [`crate::store::Store`] does that. Each core has its own instance, so it needs no lock.
//!
//! | name | here |
//! |---|---|
//! | `memory-sharded` (default) | a table per shard: a shard is dropped or walked without touching others |
//! | `memory` | one table per core: the simplest |
//! | `file` | like `memory-sharded`, and every change is recorded for the log on disk ([`crate::journal`]) |
//! | `tiered`, `lsm` | like `file`, and values that are seldom used are only on disk ([`crate::cold`]) |
//! | `lsm-memory` | the same in a directory that is emptied at each start |
//!
//! An embedding application can add its own with [`Registry::register`]; [`conformance::run`] tests it.

mod collections;
pub mod conformance;
mod dispatch;
mod editing;
mod memory;
mod registry;
mod tiered;

use std::ops::Range;

use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta, Record};

pub(crate) use collections::place_of;
pub(crate) use dispatch::BackendDispatch;
pub(crate) use editing::{EditSite, FoundEntry};
pub use memory::InMemory;
#[cfg(test)]
pub(crate) use memory::READ_SAMPLES;
pub(crate) use memory::TableHand;
pub use registry::{
    DEFAULT_BACKEND, FILE_BACKEND, MakeBackend, Registry, SCRATCH_BACKEND, TIERED_BACKEND, TIERED_NAMES,
};
pub use tiered::WantedEntries;
pub(crate) use tiered::{UnloadedValue, WalkedValue, Warmed, can_leave};

/// The backend failed to do something. Its state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("storage backend: {0}")]
pub struct BackendError(pub String);

/// Arguments for making a backend.
#[derive(Clone, Debug)]
pub struct BackendConfig {
    /// How keys map to shards.
    pub keyspace: Keyspace,
    /// The shards of this core; the backend is never asked for others.
    pub owned: Range<u16>,
}

/// An entry that was replaced or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Old {
    /// Its metadata.
    pub meta: Meta,
    /// Length of its value.
    pub value_len: usize,
}

/// An entry without its value, which may be on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryFacts {
    /// Its metadata.
    pub meta: Meta,
    /// Length of its value.
    pub value_len: usize,
    /// Bytes of memory that it takes, as [`Entry::footprint`].
    pub footprint: usize,
}

impl EntryFacts {
    fn of_record(record: &Record) -> EntryFacts {
        EntryFacts { meta: record.meta(), value_len: record.value_len(), footprint: record.footprint() }
    }

    fn of(entry: &Entry<'_>) -> EntryFacts {
        EntryFacts { meta: entry.meta(), value_len: entry.value.len(), footprint: entry.footprint() }
    }
}

/// A part of a value that is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValuePart {
    /// Length of the whole value afterwards.
    pub whole: usize,
    /// Where the part begins.
    pub from: usize,
    /// Where it ends: at `whole`, if the value becomes longer.
    pub to: usize,
}

/// Entry storage of one core. Object safe.
///
/// `hash` is always [`Keyspace::locate`] of `key`, and `shard` its shard; callers guarantee it.
pub trait Backend {
    /// The entry under `key`.
    fn get(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>>;

    /// The entry under `key` without its value, for callers that do not need it: a value on disk is not read.
    fn describe(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        self.get(shard, hash, key).as_ref().map(EntryFacts::of)
    }

    /// Writes the entry under `key`. Returns the entry that it replaced.
    ///
    /// # Errors
    /// If the medium fails; nothing was changed.
    fn put(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError>;

    /// Changes the metadata of an existing entry. Returns the old metadata, or `None` if there is no entry.
    ///
    /// # Errors
    /// As [`Backend::put`].
    fn set_meta(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], meta: Meta)
    -> Result<Option<Meta>, BackendError>;

    /// Changes a part of an existing value, and the entry's metadata. The value grows if needed, filled with
    /// zeros. Returns the old entry. Returns `None`, without calling `change`, if there is no such entry, if its
    /// value is longer than `whole`, or if the backend cannot edit in place; the caller then reads and puts.
    fn edit(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        part: ValuePart,
        meta: Meta,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Meta>;

    /// Removes the entry under `key` and returns it.
    ///
    /// # Errors
    /// As [`Backend::put`].
    fn remove(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError>;

    /// Calls `look` with the shard's entries in hash order, starting at position `from`. It visits at least
    /// `limit` entries unless the shard ends, and more only to keep equal hashes together. Returns the position to
    /// continue from, or `None` at the shard's end.
    fn visit(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash>;

    /// As [`Backend::visit`], until `look` returns false. Entries with the hash of that last one are still visited.
    fn visit_while(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        let (mut next, mut more) = (Some(from), true);
        while more && let Some(from) = next {
            next = self.visit(shard, from, 1, &mut |hash, entry| more &= look(hash, entry));
        }
        next
    }

    /// As [`Backend::visit`], for callers that do not look at values: a value on disk is not read, and is empty here.
    fn list(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        self.visit(shard, from, limit, look)
    }

    /// As [`Backend::visit`], with the changes that restore the entries in an empty backend. A long value may count
    /// as several entries, because the caller copies it.
    fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        self.visit(shard, from, limit, &mut |_, entry| {
            look(JournalChange::Put { key: entry.key, value: entry.value, meta: entry.meta() });
        })
    }

    /// Calls `look` with the entries under exactly that hash: normally one, more when keys collide.
    fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        self.visit(shard, hash, 1, &mut |found, entry| {
            if found == hash {
                look(entry);
            }
        });
    }

    /// A hint that the entry of that hash is needed soon: load the place in the table where it would be found. If
    /// this is called for many keys at once, their cache misses overlap.
    fn prefetch_place(&self, _shard: ShardId, _hash: KeyHash) {}

    /// The second half of the hint, a while after [`Backend::prefetch_place`]: load the entry itself.
    fn prefetch_entry(&self, _shard: ShardId, _hash: KeyHash) {}

    /// A hint that so many entries will be written to a shard that has none.
    fn reserve(&mut self, _shard: ShardId, _entries: usize) {}

    /// Number of entries, tombstones included.
    fn len(&self) -> usize;

    /// Whether there is no entry.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of memory in use, including idle memory between entries. Called for each write, so it must be cheap.
    fn memory_bytes(&self) -> usize;

    /// Bytes of memory that the system has given. This may include idle memory that [`Backend::memory_bytes`] does
    /// not count.
    fn held_bytes(&self) -> usize {
        self.memory_bytes()
    }

    /// The part of [`Backend::memory_bytes`] that serves to find entries; 0 if it is not known.
    #[doc(hidden)]
    fn table_bytes(&self) -> usize {
        0
    }

    /// Drops all entries of a shard: from now on none is found. Where there may be many, [`Backend::reclaim`]
    /// should free their memory later, because the core does nothing else during this call.
    ///
    /// # Errors
    /// As [`Backend::put`].
    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError>;

    /// Drops the entries of all shards, if there is a cheaper way than [`Backend::clear`] for each. Returns false,
    /// with nothing changed, if there is none.
    ///
    /// # Errors
    /// As [`Backend::put`].
    fn clear_all(&mut self) -> Result<bool, BackendError> {
        Ok(false)
    }

    /// Frees the memory of about `entries` entries that were dropped. Returns whether there is more to free.
    fn reclaim(&mut self, _entries: usize) -> bool {
        false
    }

    /// Reduces idle memory between entries, where there is too much, by moving about `entries` of them. Returns
    /// whether there is more to do.
    fn tidy(&mut self, _entries: usize) -> bool {
        false
    }

    /// The journal of a backend that is kept on disk. At the start, the node restores the backend, then starts the
    /// journal, and empties it each turn.
    fn journal(&mut self) -> Option<&mut Journal> {
        None
    }

    /// Whether threads of the application may keep what they have read. Return true if entries change only through the
    /// methods of this trait: the backend drops none by itself, and nobody else writes to its medium. Reads that a
    /// thread answers from its cache do not reach the backend.
    fn allows_read_cache(&self) -> bool {
        false
    }

    /// Moves the tables out of a backend in memory, so that the store can call them directly.
    fn take_in_memory(&mut self) -> Option<InMemory> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::ShardCount;

    const SLICE: usize = 100;
    /// A slice ends with a segment, which has at most 448 records.
    const MOST: usize = SLICE + 448;

    /// A core with `each` entries of one tag and `each` without a tag, all of the same size.
    fn filled(name: &str, shards: u16, each: usize) -> (InMemory, Keyspace, ShardId, usize) {
        let space = Keyspace { shards: ShardCount::new(shards.into()).unwrap(), ..Keyspace::default() };
        let config = BackendConfig { keyspace: space, owned: 0..shards };
        let mut tables = Registry::default().make(name, &config).unwrap().take_in_memory().unwrap();
        for n in 0..each {
            for key in [format!("{{tag}}{n:06}"), format!("free:{n:06}")] {
                let hash = space.locate(key.as_bytes());
                tables.put(space.shard(hash), hash, key.as_bytes(), &[b'v'; 32], Meta::default()).unwrap();
            }
        }
        let size = tables.arena.memory_bytes() / (2 * each);
        (tables, space, space.shard(space.locate(b"{tag}")), size)
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_walk_for_a_snapshot_copies_few_long_values_at_a_time() {
        let (mut tables, space, shard, _) = filled(DEFAULT_BACKEND, 256, 1);
        for key in (0..40).map(|n| format!("{{tag}}long{n}")) {
            tables
                .put(shard, space.locate(key.as_bytes()), key.as_bytes(), &vec![0; 1 << 20], Meta::default())
                .unwrap();
        }
        let (mut from, mut all) = (Some(space.first_hash(shard)), 0);
        while let Some(at) = from {
            let mut seen = 0;
            from = tables.changes(shard, at, 512, &mut |_| seen += 1);
            assert!(seen <= 4, "{seen}");
            all += seen;
        }
        assert_eq!(all, in_shard(&mut tables, shard));
    }

    fn in_shard(tables: &mut InMemory, shard: ShardId) -> usize {
        let mut count = 0;
        tables.visit(shard, KeyHash(0), usize::MAX, &mut |_, _| count += 1);
        count
    }

    /// Frees everything that was dropped. Returns the number of records freed by each slice.
    fn slices(tables: &mut InMemory, record: usize) -> Vec<usize> {
        let mut slices = Vec::new();
        loop {
            let before = tables.arena.memory_bytes();
            let more = tables.reclaim(SLICE);
            slices.push((before - tables.arena.memory_bytes()) / record);
            if !more {
                return slices;
            }
        }
    }

    #[test]
    fn clearing_frees_no_record_and_reclaiming_a_slice_of_them() {
        // Few shards have their own segments even in a table of all shards. With many shards, some share one.
        let (few, many) = if cfg!(miri) { (600, 300) } else { (20_000, 2000) };
        for (name, shards, each) in
            ["memory-single", DEFAULT_BACKEND].into_iter().flat_map(|name| [(name, 32, few), (name, 1024, many)])
        {
            // One shard with many entries, next to others.
            let (mut tables, space, shard, record) = filled(name, shards, each);
            let (records, table_bytes, held) =
                (tables.arena.memory_bytes(), tables.tables_bytes, in_shard(&mut tables, shard));
            tables.clear(shard).unwrap();
            assert_eq!((in_shard(&mut tables, shard), tables.len()), (0, 2 * each - held), "{name}: gone at once");
            assert_eq!(tables.arena.memory_bytes(), records, "{name}: and freed later");
            let freed = slices(&mut tables, record);
            assert!(freed.iter().all(|records| *records <= MOST), "{name}: {freed:?}");
            assert_eq!(freed.iter().sum::<usize>(), held, "{name}");
            assert!(
                each < few || tables.tables_bytes < table_bytes * 3 / 4,
                "{name}: {} of {table_bytes}",
                tables.tables_bytes
            );

            // Clear everything. If there is no cheaper way, the store clears shard by shard.
            tables.put(shard, space.first_hash(shard), b"{tag}", b"", Meta::default()).unwrap();
            let (records, held) = (tables.arena.memory_bytes(), tables.len());
            if !tables.clear_all().unwrap() {
                (0..shards).for_each(|shard| tables.clear(ShardId(shard)).unwrap());
            }
            assert_eq!((tables.len(), tables.arena.memory_bytes()), (0, records), "{name}");
            let freed = slices(&mut tables, record);
            assert!(freed.iter().all(|records| *records <= MOST), "{name}: {freed:?}");
            assert!(freed.len() > held / MOST, "{name}: {} slices", freed.len());
            assert_eq!((tables.arena.memory_bytes(), tables.tables_bytes), (0, 0), "{name}");
        }
    }
}

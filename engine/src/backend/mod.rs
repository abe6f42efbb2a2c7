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

pub mod conformance;
mod tiered;

use std::ops::Range;
use std::rc::Rc;

use crate::arena::Arena;
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::Version;
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta, Record, prefetch};
use crate::table::{BucketPlace, RecordTable, TableBucket};
use tiered::{Tier, TierSize, no_keeper};

pub use tiered::WantedEntries;
pub(crate) use tiered::{UnloadedValue, Warmed, can_leave};

// Deprecated names, which programs of a release may use.
#[doc(hidden)]
pub use ValuePart as Part;

/// The backend failed to do something. Its state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("storage backend: {0}")]
pub struct BackendError(pub String);

/// An emptied table of at most this many bytes is kept for the next entry.
const SMALL_TABLE: usize = 512;
/// So many bytes of a value count as one more entry for [`Backend::changes`].
const CHANGE_BYTES: usize = 4096;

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

/// A backend as the store holds it. The usual ones are called directly, so that the compiler can inline reads and
/// writes.
#[repr(u8)]
pub(crate) enum Chosen {
    InMemory(InMemory),
    Other(Box<dyn Backend>),
}

impl Chosen {
    pub(crate) fn new(mut backend: Box<dyn Backend>) -> Chosen {
        match backend.take_in_memory() {
            Some(tables) => Chosen::InMemory(tables),
            None => Chosen::Other(backend),
        }
    }

    /// As [`Backend::describe`], but counts a use of the entry if uses are counted.
    #[inline]
    pub(crate) fn describe_used(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        match self {
            Chosen::InMemory(tables) => tables.read(hash, key).map(EntryFacts::of_record),
            Chosen::Other(backend) => backend.describe(shard, hash, key),
        }
    }

    /// As [`Backend::get`], but counts a use of the entry if uses are counted.
    #[inline]
    pub(crate) fn get_used(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        match self {
            Chosen::InMemory(tables) => {
                tables.bring(hash, key);
                tables.read(hash, key).map(Record::entry)
            }
            Chosen::Other(backend) => backend.get(shard, hash, key),
        }
    }
}

macro_rules! either {
    ($self:ident, $backend:ident => $call:expr) => {
        match $self {
            Chosen::InMemory($backend) => $call,
            Chosen::Other($backend) => $call,
        }
    };
}

impl Backend for Chosen {
    fn allows_read_cache(&self) -> bool {
        either!(self, backend => backend.allows_read_cache())
    }

    #[inline]
    fn get(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        either!(self, backend => backend.get(shard, hash, key))
    }

    fn describe(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        either!(self, backend => backend.describe(shard, hash, key))
    }

    #[inline]
    fn put(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError> {
        either!(self, backend => backend.put(shard, hash, key, value, meta))
    }

    fn set_meta(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        meta: Meta,
    ) -> Result<Option<Meta>, BackendError> {
        either!(self, backend => backend.set_meta(shard, hash, key, meta))
    }

    fn edit(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        part: ValuePart,
        meta: Meta,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Meta> {
        either!(self, backend => backend.edit(shard, hash, key, part, meta, change))
    }

    fn remove(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        either!(self, backend => backend.remove(shard, hash, key))
    }

    fn visit(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.visit(shard, from, limit, look))
    }

    fn visit_while(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        either!(self, backend => backend.visit_while(shard, from, look))
    }

    fn list(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.list(shard, from, limit, look))
    }

    fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.changes(shard, from, limit, look))
    }

    fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        either!(self, backend => backend.by_hash(shard, hash, look))
    }

    #[inline]
    fn prefetch_place(&self, shard: ShardId, hash: KeyHash) {
        either!(self, backend => backend.prefetch_place(shard, hash))
    }

    #[inline]
    fn prefetch_entry(&self, shard: ShardId, hash: KeyHash) {
        either!(self, backend => backend.prefetch_entry(shard, hash))
    }

    fn reserve(&mut self, shard: ShardId, entries: usize) {
        either!(self, backend => backend.reserve(shard, entries))
    }

    fn len(&self) -> usize {
        either!(self, backend => backend.len())
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        either!(self, backend => backend.memory_bytes())
    }

    fn held_bytes(&self) -> usize {
        either!(self, backend => backend.held_bytes())
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        either!(self, backend => backend.clear(shard))
    }

    fn clear_all(&mut self) -> Result<bool, BackendError> {
        either!(self, backend => backend.clear_all())
    }

    fn reclaim(&mut self, entries: usize) -> bool {
        either!(self, backend => backend.reclaim(entries))
    }

    fn tidy(&mut self, entries: usize) -> bool {
        either!(self, backend => backend.tidy(entries))
    }

    fn journal(&mut self) -> Option<&mut Journal> {
        either!(self, backend => backend.journal())
    }
}

/// Most reads that a replica keeps for its primaries.
pub(crate) const READ_SAMPLES: usize = 1024;

/// Makes a backend; called once on each core.
pub type MakeBackend = fn(&BackendConfig) -> Result<Box<dyn Backend>, BackendError>;

/// Backends by name.
#[derive(Clone, Debug)]
pub struct Registry {
    known: Vec<(String, MakeBackend)>,
}

/// Name of the default backend.
pub const DEFAULT_BACKEND: &str = "memory-sharded";

/// Name of the backend in memory that is kept on disk.
pub const FILE_BACKEND: &str = "file";

/// Name of the backend on disk that keeps only a part of the values in memory.
pub const TIERED_BACKEND: &str = "tiered";

/// Name of the same backend with files that do not outlast the node.
pub const SCRATCH_BACKEND: &str = "lsm-memory";

/// All names of backends that keep only a part of the values in memory.
pub const TIERED_NAMES: [&str; 3] = [TIERED_BACKEND, "lsm", SCRATCH_BACKEND];

impl Default for Registry {
    fn default() -> Registry {
        let mut registry = Registry { known: Vec::new() };
        registry.register(DEFAULT_BACKEND, |config| Ok(Box::new(InMemory::sharded(config))));
        registry.register("memory", |config| Ok(Box::new(InMemory::single(config))));
        registry.register(FILE_BACKEND, |config| Ok(Box::new(InMemory::journaled(config))));
        for name in TIERED_NAMES {
            registry.register(name, |config| {
                Ok(Box::new(InMemory { tier: Some(Box::default()), ..InMemory::journaled(config) }))
            });
        }
        registry
    }
}

impl Registry {
    /// Adds a backend, replacing one of the same name.
    pub fn register(&mut self, name: &str, make: MakeBackend) {
        self.known.retain(|(known, _)| known != name);
        self.known.push((name.to_owned(), make));
    }

    /// The names, in order of registration.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.known.iter().map(|(name, _)| name.as_str())
    }

    /// Makes the backend of that name.
    ///
    /// # Errors
    /// When the name is unknown (the error lists those that are), or the backend cannot start.
    pub fn make(&self, name: &str, config: &BackendConfig) -> Result<Box<dyn Backend>, BackendError> {
        match self.known.iter().find(|(known, _)| known == name) {
            Some((_, make)) => make(config),
            None => {
                let names: Vec<_> = self.names().collect();
                Err(BackendError(format!("'{name}' is unknown; there are {}", names.join(", "))))
            }
        }
    }
}

/// The backends of this crate: tables that own their records.
#[derive(Debug)]
pub struct InMemory {
    keyspace: Keyspace,
    /// One per owned shard, or one for all.
    tables: Vec<RecordTable>,
    /// How many first bits of a hash select its table, and the value of these bits for the first table.
    bits: u32,
    first: usize,
    /// Cleared tables that are being freed, segment by segment. They still count as memory in use.
    dropping: Vec<RecordTable>,
    tables_bytes: usize,
    /// Whether uses of entries are counted, for eviction. They are wherever values may be on disk, so reads that
    /// count nothing change nothing.
    pub(crate) counts_uses: bool,
    /// The hashes of the first [`READ_SAMPLES`] counted reads since they were taken, if a primary wants them.
    pub(crate) read_samples: Option<Vec<KeyHash>>,
    journal: Option<Box<Journal>>,
    /// For values that may leave memory.
    tier: Option<Box<Tier>>,
    /// Memory for the buckets and the records of all tables. Declared last, so that it is dropped after them.
    buckets: Rc<Arena>,
    arena: Arena,
}

impl InMemory {
    fn journaled(config: &BackendConfig) -> InMemory {
        InMemory { journal: Some(Box::default()), ..InMemory::sharded(config) }
    }

    fn sharded(config: &BackendConfig) -> InMemory {
        let space = config.keyspace;
        let buckets = Rc::new(Arena::for_buckets());
        let table =
            |shard| RecordTable::new(space, space.shards.bits(), space.first_hash(ShardId(shard)), buckets.clone());
        let tables = config.owned.clone().map(table).collect();
        InMemory::new(space, tables, buckets, space.shards.bits(), usize::from(config.owned.start))
    }

    fn single(config: &BackendConfig) -> InMemory {
        let buckets = Rc::new(Arena::for_buckets());
        let table = RecordTable::new(config.keyspace, 0, KeyHash(0), buckets.clone());
        InMemory::new(config.keyspace, vec![table], buckets, 0, 0)
    }

    fn new(keyspace: Keyspace, tables: Vec<RecordTable>, buckets: Rc<Arena>, bits: u32, first: usize) -> InMemory {
        let tables_bytes = tables.iter().map(RecordTable::memory_bytes).sum();
        let (dropping, arena) = (Vec::new(), Arena::new());
        let counts_uses = false;
        InMemory {
            keyspace,
            tables,
            bits,
            first,
            dropping,
            tables_bytes,
            counts_uses,
            read_samples: None,
            journal: None,
            tier: None,
            buckets,
            arena,
        }
    }

    /// The index of the table for a hash. It is out of range if the shard belongs to another core.
    #[inline]
    fn index(&self, hash: KeyHash) -> usize {
        place(hash, self.bits, self.first)
    }

    /// See [`RecordTable::read`].
    #[inline(always)]
    pub(crate) fn read(&mut self, hash: KeyHash, key: &[u8]) -> Option<&Record> {
        let counts = self.counts_uses;
        if counts {
            self.sample_read(hash);
        }
        self.table(hash).read(hash, key, counts)
    }

    #[inline]
    pub(crate) fn sample_read(&mut self, hash: KeyHash) {
        if let Some(samples) = self.read_samples.as_mut().filter(|samples| samples.len() < READ_SAMPLES) {
            samples.push(hash);
        }
    }

    /// Counts a use of the entry with that hash.
    pub(crate) fn count_use(&mut self, hash: KeyHash) {
        let mut key = None;
        self.table(hash).by_hash(hash, &mut |record| {
            key = (record.uses() < crate::record::MOST_READS).then(|| record.key().to_vec());
        });
        if let Some(key) = key {
            self.table(hash).read(hash, &key, true);
        }
    }

    #[inline(always)]
    fn bucket(&self, hash: KeyHash) -> Option<&TableBucket> {
        self.tables.get(self.index(hash))?.bucket(hash)
    }

    /// The record that probably belongs to a hash.
    #[inline(always)]
    pub(crate) fn candidate(&self, hash: KeyHash) -> Option<&Record> {
        self.bucket(hash)?.candidate(hash)
    }

    /// Finds and prefetches the records that probably belong to the first `N` hashes: first all buckets, then all
    /// records, so that the cache misses overlap.
    #[inline(always)]
    pub(crate) fn candidates<const N: usize>(
        &self,
        hashes: impl Iterator<Item = KeyHash> + Clone,
    ) -> [Option<&Record>; N] {
        let (mut buckets, mut records, size) = ([None; N], [None; N], self.arena.last_size());
        for (bucket, hash) in buckets.iter_mut().zip(hashes.clone()) {
            *bucket = self.bucket(hash).inspect(|bucket| prefetch(*bucket));
        }
        for ((record, bucket), hash) in records.iter_mut().zip(&buckets).zip(hashes) {
            *record = bucket.and_then(|bucket| bucket.candidate(hash)).inspect(|record| record.prefetch_value(size));
        }
        records
    }

    /// The record of a key, without counting a use.
    #[inline]
    pub(crate) fn record(&self, hash: KeyHash, key: &[u8]) -> Option<&Record> {
        self.tables[self.index(hash)].get(hash, key)
    }

    /// Sets how often an entry was used.
    pub(crate) fn set_uses(&mut self, hash: KeyHash, key: &[u8], uses: u8) {
        self.table(hash).get_mut(hash, key).into_iter().for_each(|record| record.set_uses(uses));
    }

    /// The idle part of [`Backend::memory_bytes`].
    pub(crate) fn idle_bytes(&self) -> usize {
        self.arena.idle_bytes() + self.buckets.idle_bytes()
    }

    /// Whether cleared tables still have to be freed.
    pub(crate) fn is_dropping(&self) -> bool {
        !self.dropping.is_empty()
    }

    /// Whether each shard has a table of its own.
    pub(crate) fn is_sharded(&self) -> bool {
        self.bits > 0
    }

    /// Calls `look` with the records of the bucket at the hand, and moves the hand on, around all tables. Skips
    /// tables that are not `open`. Returns false if the hand has reached another table.
    pub(crate) fn look_into(
        &mut self,
        hand: &mut TableHand,
        open: impl Fn(usize) -> bool,
        look: &mut impl FnMut(&mut Record),
    ) -> bool {
        let at = hand.table;
        let next = match self.tables.get_mut(at) {
            Some(table) if table.len() > 0 && open(at) => table.look_into(hand.place, look),
            _ => None,
        };
        match next {
            Some(place) => hand.place = place,
            None => {
                *hand = TableHand { table: if at + 1 < self.tables.len() { at + 1 } else { 0 }, ..TableHand::default() }
            }
        }
        next.is_some()
    }

    /// See [`RecordTable::overwrite`].
    #[inline]
    pub(crate) fn overwrite(&mut self, hash: KeyHash, key: &[u8], value: &[u8], version: Version) -> Option<Version> {
        let counts = self.counts_uses;
        let old = self.table(hash).overwrite(hash, key, value, version, counts)?;
        self.note(|| JournalChange::Put { key, value, meta: Meta { version, expires_at: 0, tombstone: false } });
        Some(old)
    }

    /// Records a change, if there is a journal.
    #[inline]
    fn note<'a>(&mut self, change: impl FnOnce() -> JournalChange<'a>) {
        if let Some(journal) = &mut self.journal {
            journal.note(change());
        }
    }

    /// Takes a part out of the table for a hash, and begins to free it. Until it is freed it counts as memory in
    /// use.
    fn drop_of(&mut self, hash: KeyHash, take: impl FnOnce(&mut RecordTable) -> RecordTable) {
        let table = self.table(hash);
        let before = table.memory_bytes();
        let mut old = vec![take(table)];
        if table.len() == 0 {
            // An empty directory, and other leftovers of clearing.
            old.push(table.take());
        }
        old.retain(|old| old.memory_bytes() > 0);
        let after = table.memory_bytes() + old.iter().map(RecordTable::memory_bytes).sum::<usize>();
        self.tables_bytes = self.tables_bytes + after - before;
        self.dropping.append(&mut old);
    }

    #[inline]
    fn table(&mut self, hash: KeyHash) -> &mut RecordTable {
        let at = self.index(hash);
        &mut self.tables[at]
    }
}

/// A position in a walk around the buckets of all tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableHand {
    table: usize,
    place: BucketPlace,
}

/// The index of the table for a hash. The hashes of the first table begin with the bits `first`.
#[inline]
fn place(hash: KeyHash, bits: u32, first: usize) -> usize {
    // Two steps, because a shift by 64 is not allowed when `bits` is 0.
    (((hash.0 >> 1) >> (63 - bits)) as usize).wrapping_sub(first)
}

/// Calls `look` with the records of a shard; see [`RecordTable::visit`].
fn walk(
    tables: &[RecordTable],
    (space, bits, first): (Keyspace, u32, usize),
    shard: ShardId,
    from: KeyHash,
    reads_values: bool,
    look: &mut dyn FnMut(KeyHash, &Record) -> bool,
) -> Option<KeyHash> {
    let begin = space.first_hash(shard);
    let next = tables[place(begin, bits, first)].visit(from.max(begin), reads_values, &mut |hash, record| {
        // A table of all shards walks on into the next one.
        space.shard(hash) == shard && look(hash, record)
    })?;
    (space.shard(next) == shard).then_some(next)
}

/// A `look` for [`walk`] that ends it after `limit` records.
fn at_least(limit: usize, mut look: impl FnMut(KeyHash, &Record)) -> impl FnMut(KeyHash, &Record) -> bool {
    let mut left = limit;
    move |hash, record| {
        look(hash, record);
        left = left.saturating_sub(1);
        left > 0
    }
}

fn old(record: &Record) -> Old {
    Old { meta: record.meta(), value_len: record.value_len() }
}

/// Calls `look` with the entry of a record, after its value was read from disk, if it is only there.
fn show(record: &Record, tier: &mut Option<Box<Tier>>, look: &mut dyn FnMut(Entry<'_>)) {
    let (Some(place), true) = (record.place(), record.is_cold()) else { return look(record.entry()) };
    let value = match tier.as_mut().and_then(|tier| tier.keeper.as_mut()) {
        Some(keeper) => keeper.load(place, record.key(), record.value_len()),
        None => Err(no_keeper()),
    };
    let value = value.unwrap_or_else(|error| panic!("a value cannot be read: {error}"));
    look(Entry { value: &value, ..record.entry() });
}

impl Backend for InMemory {
    fn allows_read_cache(&self) -> bool {
        true
    }

    fn take_in_memory(&mut self) -> Option<InMemory> {
        let nothing = InMemory::new(self.keyspace, Vec::new(), self.buckets.clone(), 0, 0);
        Some(std::mem::replace(self, nothing))
    }

    #[inline]
    fn get(&mut self, _: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.bring(hash, key);
        self.table(hash).get(hash, key).map(Record::entry)
    }

    fn describe(&mut self, _: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        self.table(hash).get(hash, key).map(EntryFacts::of_record)
    }

    #[inline]
    fn put(
        &mut self,
        _: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError> {
        self.note(|| JournalChange::Put { key, value, meta });
        let at = self.index(hash);
        let table = &mut self.tables[at];
        if let Some(record) = table.get_mut(hash, key) {
            let before = old(record);
            let size = self.tier.as_ref().map(|_| TierSize::of(record));
            if !record.overwrite(value, meta) {
                record.replace(Record::new(&self.arena, key, value, meta));
            }
            if let (Some(tier), Some(size)) = (&mut self.tier, size) {
                tier.count(at, size, TierSize::of(record));
            }
            if self.counts_uses {
                record.count_use();
            }
            return Ok(Some(before));
        }
        let record = Record::new(&self.arena, key, value, meta);
        if let Some(tier) = &mut self.tier {
            tier.count(at, TierSize::default(), TierSize::of(&record));
        }
        let before = table.memory_bytes();
        table.insert(hash, record);
        let after = table.memory_bytes();
        self.tables_bytes = self.tables_bytes + after - before;
        Ok(None)
    }

    fn set_meta(&mut self, _: ShardId, hash: KeyHash, key: &[u8], meta: Meta) -> Result<Option<Meta>, BackendError> {
        let at = self.index(hash);
        let Some(record) = self.tables[at].get_mut(hash, key) else { return Ok(None) };
        let before = record.meta();
        if !record.set_meta(meta) {
            record.replace(record.described(&self.arena, meta));
        }
        self.note(|| JournalChange::Meta { key, meta });
        Ok(Some(before))
    }

    fn edit(
        &mut self,
        _: ShardId,
        hash: KeyHash,
        key: &[u8],
        part: ValuePart,
        meta: Meta,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Meta> {
        self.bring(hash, key);
        let at = self.index(hash);
        let record = self.tables[at].get_mut(hash, key)?;
        let (size, was_placed) = (self.tier.as_ref().map(|_| TierSize::of(record)), record.place().is_some());
        if was_placed {
            // The value on disk is not the one that this makes.
            record.replace(Record::new(&self.arena, key, record.entry().value, record.meta()));
        }
        let Entry { value, .. } = record.entry();
        let before = record.entry().meta();
        if value.len() > part.whole || before.tombstone {
            if let (Some(tier), Some(size)) = (&mut self.tier, size) {
                tier.count(at, size, TierSize::of(record));
            }
            return None;
        }
        if value.len() < part.whole || !record.set_meta(meta) {
            record.extend(&self.arena, part.whole, meta);
        }
        if self.counts_uses {
            record.count_use();
        }
        let bytes = &mut record.value_mut()[part.from..part.to];
        change(bytes);
        if let Some(journal) = &mut self.journal {
            journal.note(match was_placed {
                // So that no start has to read a cold file for it.
                true => JournalChange::Put { key, value: record.entry().value, meta },
                false => JournalChange::Patch { key, at: part.from as u32, bytes, meta },
            });
        }
        if let (Some(tier), Some(size)) = (&mut self.tier, size) {
            tier.count(at, size, TierSize::of(record));
        }
        Some(before)
    }

    fn remove(&mut self, _: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        let table = self.table(hash);
        let before = table.memory_bytes();
        let Some(record) = table.remove(hash, key) else { return Ok(None) };
        let (after, is_empty) = (table.memory_bytes(), table.len() == 0);
        self.tables_bytes = self.tables_bytes + after - before;
        if is_empty && after > SMALL_TABLE {
            self.drop_of(hash, RecordTable::take);
        }
        if self.is_tiered() {
            let at = self.index(hash);
            self.tier.iter_mut().for_each(|tier| tier.count(at, TierSize::of(&record), TierSize::default()));
        }
        self.note(|| JournalChange::Remove { key });
        Ok(Some(old(&record)))
    }

    fn visit(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        let InMemory { tables, tier, keyspace, bits, first, .. } = self;
        let show = |hash, record: &Record| show(record, tier, &mut |entry| look(hash, entry));
        walk(tables, (*keyspace, *bits, *first), shard, from, false, &mut at_least(limit, show))
    }

    fn visit_while(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        let InMemory { tables, tier, keyspace, bits, first, .. } = self;
        walk(tables, (*keyspace, *bits, *first), shard, from, true, &mut |hash, record| {
            let mut more = true;
            show(record, tier, &mut |entry| more = look(hash, entry));
            more
        })
    }

    fn list(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        let space = (self.keyspace, self.bits, self.first);
        walk(&self.tables, space, shard, from, false, &mut at_least(limit, |hash, record| look(hash, record.entry())))
    }

    fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        let space = (self.keyspace, self.bits, self.first);
        let mut left = limit;
        let mut change = |_, record: &Record| {
            let (key, meta) = (record.key(), record.meta());
            look(match record.place() {
                Some(place) => JournalChange::Cold { key, len: record.value_len() as u32, meta, place },
                None => JournalChange::Put { key, value: record.entry().value, meta },
            });
            let copied = if record.place().is_some() { 0 } else { record.value_len() };
            left = left.saturating_sub(1 + copied / CHANGE_BYTES);
            left > 0
        };
        walk(&self.tables, space, shard, from, false, &mut change)
    }

    fn by_hash(&mut self, _: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        let InMemory { tables, tier, bits, first, .. } = self;
        tables[place(hash, *bits, *first)].by_hash(hash, &mut |record| show(record, tier, look));
    }

    #[inline]
    fn prefetch_place(&self, _: ShardId, hash: KeyHash) {
        if let Some(bucket) = self.bucket(hash) {
            prefetch(bucket);
        }
    }

    #[inline]
    fn prefetch_entry(&self, _: ShardId, hash: KeyHash) {
        if let Some(record) = self.candidate(hash) {
            record.prefetch_value(self.arena.last_size());
        }
    }

    fn reserve(&mut self, shard: ShardId, entries: usize) {
        // A table of all shards has entries of others, and grows with them.
        if self.bits > 0 {
            let table = self.table(self.keyspace.first_hash(shard));
            let before = table.memory_bytes();
            table.reserve(entries);
            let after = table.memory_bytes();
            self.tables_bytes = self.tables_bytes + after - before;
        }
    }

    fn len(&self) -> usize {
        self.tables.iter().map(RecordTable::len).sum()
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        self.arena.memory_bytes() + self.tables_bytes + self.buckets.idle_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.arena.held_bytes() + self.tables_bytes.max(self.buckets.held_bytes())
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        let (first, bits) = (self.keyspace.first_hash(shard), self.keyspace.shards.bits());
        let whole = self.bits > 0;
        self.drop_of(first, |table| if whole { table.take() } else { table.take_range(first, bits) });
        if self.is_tiered() {
            let at = self.index(first);
            self.tier.iter_mut().for_each(|tier| tier.clear(at));
        }
        self.note(|| JournalChange::Clear { shard });
        Ok(())
    }

    fn clear_all(&mut self) -> Result<bool, BackendError> {
        if self.bits > 0 {
            return Ok(false);
        }
        debug_assert!(self.journal.is_none(), "what is journaled is cleared shard by shard");
        self.drop_of(KeyHash(0), RecordTable::take);
        Ok(true)
    }

    fn reclaim(&mut self, entries: usize) -> bool {
        let mut looked = 0;
        while looked < entries {
            let Some(table) = self.dropping.last_mut() else { return false };
            let before = table.memory_bytes();
            match table.dismantle() {
                Some(records) => {
                    looked += records.max(1);
                    self.tables_bytes -= before - table.memory_bytes();
                }
                None => {
                    self.tables_bytes -= before;
                    self.dropping.pop();
                }
            }
        }
        !self.dropping.is_empty()
    }

    fn tidy(&mut self, entries: usize) -> bool {
        if !self.dropping.is_empty() {
            // Their records are in no table, and will be gone soon.
            return false;
        }
        let InMemory { keyspace, tables, arena, buckets, bits, first, .. } = self;
        (0..entries)
            .all(|_| RecordTable::tidy_records(arena, *keyspace, |hash| &mut tables[place(hash, *bits, *first)]))
            || (0..entries.div_ceil(64)).all(|_| {
                RecordTable::tidy_buckets(buckets, *keyspace, *bits == 0, |hash| {
                    &mut tables[place(hash, *bits, *first)]
                })
            })
    }

    fn journal(&mut self) -> Option<&mut Journal> {
        self.journal.as_deref_mut()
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
            ["memory", DEFAULT_BACKEND].into_iter().flat_map(|name| [(name, 32, few), (name, 1024, many)])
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

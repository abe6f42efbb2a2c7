//! The entries of a core as they are stored: the backend, the books of each shard, and the clock of their versions.
//!
//! Expired entries and tombstones are entries like any other here. Nothing is refused, recorded or announced: the
//! [`Store`] does that around each change, so only the store may call what changes an entry.
//!
//! | file | has |
//! |---|---|
//! | `changes.rs` | every change of an entry |
//! | `books.rs`, `databases.rs` | what is counted for each shard, and for each database |
//! | `captures.rs` | the earlier values that a capture still needs |
//! | `indexed.rs` | the changed keys that an index has yet to look at |
//! | `floors.rs` | the floor of each shard, and which entries below it go |
//! | `cold.rs` | the values that are only on disk |
//! | `walks.rs` | visits of a shard's entries in bounded steps |
//! | `restore.rs` | changes from disk, which are counted once at the end |
//!
//! Invariant: whatever changes the backend updates the books in the same call, except while the store is restored.

mod books;
pub(super) mod captures;
mod changes;
mod cold;
mod databases;
mod floors;
mod indexed;
mod restore;
mod walks;

use std::ops::Range;
use std::sync::Arc;

use crate::Millis;
use crate::backend::{Backend, BackendDispatch, EntryFacts, InMemory};
use crate::collection::Relocation;
use crate::collection::{Collection, CollectionKind, CollectionView};
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::{Clock, Hlc, TooFarAhead, Version};
use crate::journal::Journal;
use crate::ledger::is_hidden;
use crate::record::{Entry, MOST_HEAD, Meta, Record};
#[cfg(doc)]
use crate::store::Store;
use crate::store::StoreConfig;

pub(super) use books::{FieldDeadlines, ShardBooks, grave_bytes};
pub(super) use cold::unreadable;
pub(crate) use cold::with_loaded;
pub use databases::KeyCount;
pub use floors::Purged;
pub(super) use floors::is_purged;
pub use indexed::{IndexArrears, IndexedKeys};
pub use walks::Digested;

/// Entries moved at a time, if memory between entries is idle.
const MOVED_AT_ONCE: usize = 8;
/// Few leaves of a tree have fewer bytes.
const LEAST_LEAF: usize = 512;

/// The first bytes of one version of a string, or all of them.
#[derive(Debug)]
pub(super) struct StringCopy {
    pub(super) key: Vec<u8>,
    pub(super) version: Version,
    pub(super) bytes: Arc<Vec<u8>>,
}

/// The entries of one core.
pub struct StoredEntries {
    backend: BackendDispatch,
    clock: Clock,
    keyspace: Keyspace,
    owned: Range<u16>,
    /// The lowest and the highest hash of its shards.
    hashes: (KeyHash, KeyHash),
    shards: Vec<ShardBooks>,
    /// Until then no request needs to look for one in the books.
    has_had_ledger: bool,
    /// The same for copies of the layout.
    has_had_layout: bool,
    layout_news: Vec<ShardId>,
    /// See [`StoredEntries::copied_ahead`].
    pub(super) copied: Option<StringCopy>,
    pub(super) captures: Vec<captures::StoreCapture>,
    /// Set while the core has an index.
    pub(super) index_notes: Option<Box<indexed::IndexNotes>>,
}

impl StoredEntries {
    pub(super) fn new(config: &StoreConfig, backend: Box<dyn Backend>) -> StoredEntries {
        let (keyspace, owned) = (config.keyspace, config.owned.clone());
        StoredEntries {
            backend: BackendDispatch::new(backend),
            clock: Clock::new(config.node, Clock::DEFAULT_MAX_DRIFT_MS),
            keyspace,
            hashes: (keyspace.first_hash(ShardId(owned.start)), keyspace.last_hash(ShardId(owned.end - 1))),
            shards: owned.clone().map(|_| ShardBooks::new()).collect(),
            owned,
            has_had_ledger: false,
            has_had_layout: false,
            layout_news: Vec::new(),
            copied: None,
            captures: Vec::new(),
            index_notes: None,
        }
    }

    /// Whether a hash belongs to one of this store's shards.
    #[inline]
    pub fn owns(&self, hash: KeyHash) -> bool {
        (self.hashes.0..=self.hashes.1).contains(&hash)
    }

    #[inline]
    pub(super) fn shard_of(&self, hash: KeyHash) -> ShardId {
        let shard = self.keyspace.shard(hash);
        debug_assert!(self.owned.contains(&shard.0), "a key of another core");
        shard
    }

    /// Whether the backend is a built-in one, which holds all types.
    pub fn holds_collections(&self) -> bool {
        self.in_memory().is_some()
    }

    /// The tables of a built-in backend.
    #[inline(always)]
    pub(super) fn in_memory(&self) -> Option<&InMemory> {
        if let BackendDispatch::InMemory(tables) = &self.backend { Some(tables) } else { None }
    }

    /// The same, for work that leaves each entry as it is: counting uses, moving values, freeing memory.
    #[inline(always)]
    pub(super) fn in_memory_mut(&mut self) -> Option<&mut InMemory> {
        if let BackendDispatch::InMemory(tables) = &mut self.backend { Some(tables) } else { None }
    }

    /// The same with the books of all shards, for a sample.
    pub(super) fn tables_and_books(&mut self) -> Option<(&mut InMemory, &[ShardBooks])> {
        if let BackendDispatch::InMemory(tables) = &mut self.backend { Some((tables, &self.shards)) } else { None }
    }

    /// The tables, where the store is known to allow collections.
    #[inline]
    pub(super) fn tables(&mut self) -> &mut InMemory {
        let BackendDispatch::InMemory(tables) = &mut self.backend else { unreachable!("only these have collections") };
        tables
    }

    /// The journal of the backend, if it is kept on disk.
    pub fn journal(&mut self) -> Option<&mut Journal> {
        self.backend.journal()
    }

    /// See [`Backend::allows_read_cache`].
    pub(super) fn allows_read_cache(&self) -> bool {
        self.backend.allows_read_cache()
    }
}

/// The clock.
impl StoredEntries {
    /// The latest time of the clock.
    pub fn last_hlc(&self) -> Hlc {
        self.clock.last()
    }

    /// Makes the version for a write at `now`, whose entry then goes through [`Store::merge`], here and on the
    /// other replicas.
    #[inline]
    pub fn mint(&mut self, now: Millis) -> Version {
        self.clock.tick(now)
    }

    /// Takes note of a version that another node made: later versions from here are higher.
    ///
    /// # Errors
    /// [`TooFarAhead`]; the clock is unchanged.
    #[inline]
    pub fn observe(&mut self, version: Version, now: Millis) -> Result<(), TooFarAhead> {
        self.clock.observe(version, now)
    }

    /// Call this when the wall clock was wrong and is right again: see [`Clock::settle`].
    pub fn settle_clock(&mut self, now: Millis) {
        self.clock.settle(now);
    }

    /// Sets how far this node's wall clock is known to be behind. Versions of other nodes may then be ahead by
    /// that much plus the usual drift.
    pub fn set_behind(&mut self, ms: Millis) {
        self.clock.set_max_drift(Clock::DEFAULT_MAX_DRIFT_MS.saturating_add(ms));
    }

    /// Sets the clock to this time at least, however far ahead it is.
    #[inline]
    pub(super) fn resume_clock(&mut self, time: Hlc) {
        self.clock.resume(time);
    }

    pub(super) fn set_node(&mut self, node: u16) {
        self.clock.set_node(node);
    }
}

/// Reads of one entry.
impl StoredEntries {
    /// See [`Backend::prefetch_place`]. A hash of another store is ignored.
    #[inline]
    pub fn prefetch_place(&self, hash: KeyHash) {
        if self.may_prefetch(hash) {
            self.backend.prefetch_place(self.keyspace.shard(hash), hash);
        }
    }

    /// See [`Backend::prefetch_entry`]. A hash of another store is ignored.
    #[inline]
    pub fn prefetch_entry(&self, hash: KeyHash) {
        if self.may_prefetch(hash) {
            self.backend.prefetch_entry(self.keyspace.shard(hash), hash);
        }
    }

    /// The third step of that hint, for keys that hold collections.
    #[inline]
    pub fn prefetch_collections(&self, hashes: &[KeyHash]) {
        if let BackendDispatch::InMemory(tables) = &self.backend {
            tables.prefetch_collections(hashes);
        }
    }

    /// Backends are never asked for shards of another core. Those in memory check that themselves, at no cost.
    #[inline]
    fn may_prefetch(&self, hash: KeyHash) -> bool {
        matches!(self.backend, BackendDispatch::InMemory(_)) || self.owns(hash)
    }

    /// The stored entry under a key, even if it is expired or a tombstone.
    #[inline]
    pub fn raw(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        let shard = self.shard_of(hash);
        self.backend.get(shard, hash, key)
    }

    /// As [`StoredEntries::raw`], for a client's read: it counts as a use.
    pub fn raw_used(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        let shard = self.shard_of(hash);
        self.backend.get_used(shard, hash, key)
    }

    /// As [`StoredEntries::raw`], without the value, which is not read if it is on disk.
    #[inline]
    pub(super) fn facts(&mut self, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        self.backend.describe(self.shard_of(hash), hash, key)
    }

    /// The same for a client's read: it counts as a use.
    #[inline]
    pub(super) fn facts_used(&mut self, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        self.backend.describe_used(self.shard_of(hash), hash, key)
    }

    /// Calls `look` with the entries of exactly that hash, normally one. Includes expired entries and tombstones.
    pub fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        self.backend.by_hash(shard, hash, look);
    }

    /// The version that is stored under a key, be it that of a tombstone; zero if there is none. Reads no disk.
    pub fn newest(&mut self, hash: KeyHash, key: &[u8]) -> Version {
        self.backend.describe(self.shard_of(hash), hash, key).map_or(Version::ZERO, |known| known.meta.version)
    }

    /// How often an entry was used, as far as the policy counts that. Asking is no use.
    pub(crate) fn uses(&self, hash: KeyHash, key: &[u8]) -> u8 {
        let BackendDispatch::InMemory(tables) = &self.backend else { return 0 };
        tables.record(hash, key).map_or(0, Record::uses)
    }

    /// The metadata of the entry under a key, expired or not, and its kind if it is a collection.
    #[inline]
    pub(super) fn typed_meta(&self, hash: KeyHash, key: &[u8]) -> Option<(Meta, Option<CollectionKind>)> {
        let BackendDispatch::InMemory(tables) = &self.backend else { return None };
        tables.record(hash, key).map(|record| (record.meta(), record.collection_kind()))
    }

    /// The collection under a key, even if it has expired. Counts nothing. Like [`StoredEntries::raw`] it waits for the
    /// disk.
    pub fn raw_collection(&mut self, hash: KeyHash, key: &[u8]) -> Option<(CollectionView<'_>, Meta)> {
        if self.is_tiered() {
            self.typed_meta(hash, key)?.1?;
            self.tables().bring(hash, key);
        }
        let BackendDispatch::InMemory(tables) = &self.backend else { return None };
        let record = tables.record(hash, key)?;
        Some((tables.view(self.shard_of(hash), record)?, record.meta()))
    }

    /// The number of elements of a key, if it is a tree of this store; otherwise 0.
    pub(crate) fn large_len(&mut self, hash: KeyHash, key: &[u8]) -> usize {
        if !self.owns(hash) || self.is_cold(hash, key) {
            return 0;
        }
        self.raw_collection(hash, key).filter(|(view, _)| !view.is_packed()).map_or(0, |(view, _)| view.len())
    }

    /// The memory that a large collection has besides its record; 0 for any other key.
    pub(crate) fn tree_bytes(&self, hash: KeyHash, key: &[u8]) -> usize {
        let BackendDispatch::InMemory(tables) = &self.backend else { return 0 };
        let view = tables.record(hash, key).and_then(|record| tables.view(self.shard_of(hash), record));
        view.filter(|view| !view.is_packed()).map_or(0, |view| view.memory_bytes())
    }

    /// The hashes of the keys that were read since the last call: one for each read, up to a thousand or so.
    pub fn take_read_samples(&mut self) -> Vec<KeyHash> {
        let BackendDispatch::InMemory(tables) = &mut self.backend else { return Vec::new() };
        tables.read_samples.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Counts a read that another replica has served as a use of the entry with that hash, if this store has one.
    pub fn count_use(&mut self, hash: KeyHash) {
        let owns = self.owns(hash);
        if let BackendDispatch::InMemory(tables) = &mut self.backend
            && tables.counts_uses
            && owns
        {
            tables.count_use(hash);
        }
    }
}

/// Memory.
impl StoredEntries {
    /// Bytes in use by entries and tables.
    #[inline]
    pub(super) fn stored_bytes(&self) -> usize {
        self.backend.memory_bytes()
    }

    /// The part of them that [`StoredEntries::tidy`] can free.
    #[inline]
    pub(super) fn idle_bytes(&self) -> usize {
        self.in_memory().map_or(0, InMemory::idle_bytes)
    }

    /// Frees some memory that no entry needs. False if there is none.
    pub(super) fn free_idle(&mut self) -> bool {
        let Some(tables) = self.in_memory_mut() else { return false };
        if tables.is_dropping() {
            tables.reclaim(MOVED_AT_ONCE);
            return true;
        }
        tables.idle_bytes() > 0 && tables.tidy(MOVED_AT_ONCE)
    }

    /// Touches a slice of the pages for a coming record with so many bytes of key and value. Returns true if none is
    /// left.
    pub(super) fn touch_record(&mut self, bytes: usize) -> bool {
        self.in_memory().is_none_or(|tables| tables.arena().touch(MOST_HEAD + bytes))
    }

    /// Frees those pages, unless the record has come.
    pub(super) fn forget_touched_record(&mut self, bytes: usize) {
        self.in_memory().into_iter().for_each(|tables| tables.arena().forget_touched(MOST_HEAD + bytes));
    }

    #[cfg(test)]
    pub(crate) fn has_touched_record(&self) -> bool {
        self.in_memory().is_some_and(|tables| tables.arena().has_touched())
    }

    /// The number of entries, tombstones included.
    pub(super) fn stored(&self) -> usize {
        self.backend.len()
    }

    /// The part of [`Store::memory_bytes`] that the tables take.
    pub fn table_bytes(&self) -> usize {
        self.backend.table_bytes()
    }

    /// Bytes that the system has given for the data.
    pub fn held_bytes(&self) -> usize {
        self.backend.held_bytes()
    }

    /// Frees the memory of about `entries` entries that [`Store::clear`] dropped. Returns whether there is more to
    /// free.
    pub fn reclaim(&mut self, entries: usize) -> bool {
        self.backend.reclaim(entries)
    }

    /// Frees what about so many members still take after a long removal from a sorted set. Returns whether there may be
    /// more. A write never waits for this, as it may for [`StoredEntries::reclaim`].
    pub fn remove_stale_names(&mut self, members: usize) -> bool {
        self.in_memory_mut().is_some_and(|tables| tables.large.remove_stale_names(members))
    }

    /// Does about so many steps of moving large collections out of sparse pages. Returns whether there is more to do.
    pub fn relocate(&mut self, relocation: &mut Relocation, steps: usize) -> bool {
        relocation.begin_slice(steps);
        self.in_memory_mut().is_some_and(|tables| tables.large.relocate(relocation))
    }

    /// The memory of the collections that are trees.
    #[inline]
    pub fn all_tree_bytes(&self) -> usize {
        if let BackendDispatch::InMemory(tables) = &self.backend { tables.large.bytes } else { 0 }
    }

    /// Frees idle memory between entries by moving about `entries` of them. Returns whether there is more to do.
    pub fn tidy(&mut self, entries: usize) -> bool {
        self.backend.tidy(entries)
    }

    /// A hint that about so many entries will come for a shard. If it has none yet, its table gets room for them at
    /// once, within bounds.
    pub fn expect(&mut self, shard: ShardId, entries: u64) {
        if self.books(shard).digest.count == 0 {
            self.backend.reserve(shard, usize::try_from(entries).unwrap_or(usize::MAX));
        }
    }

    /// Whether any collection is a tree.
    #[inline]
    pub fn has_large_collections(&self) -> bool {
        self.all_tree_bytes() > 0
    }

    /// Whether any value is so large that a short request may be long work.
    #[inline]
    pub fn has_large_values(&self) -> bool {
        self.has_large_collections()
            || matches!(&self.backend, BackendDispatch::InMemory(tables) if tables.has_long_records())
    }

    /// Has [`StoredEntries::reclaim`] free a frozen collection, which may be the last owner of many nodes.
    pub fn free_later(&mut self, collection: Collection) {
        if let BackendDispatch::InMemory(tables) = &mut self.backend {
            tables.large.dropped.add(collection);
        }
    }

    /// Frees at least so many bytes of the trees that count as free already, before a write takes their place.
    #[inline]
    pub(in crate::store) fn free_dropped_for(&mut self, bytes: usize) {
        if let BackendDispatch::InMemory(tables) = &mut self.backend {
            tables.large.reclaim(1 + bytes / LEAST_LEAF);
        }
    }

    /// Frees the trees that count as free already. For work that builds one after the other without a pause.
    pub(crate) fn free_dropped_trees(&mut self) {
        if let BackendDispatch::InMemory(tables) = &mut self.backend {
            tables.large.dropped.free(usize::MAX);
        }
    }
}

#[inline]
pub(super) fn is_live(entry: &Entry<'_>, now: Millis) -> bool {
    !entry.tombstone && (entry.expires_at == 0 || entry.expires_at > now)
}

/// Whether a walk shows an entry.
#[inline]
pub(super) fn is_shown(entry: &Entry<'_>, now: Millis) -> bool {
    is_live(entry, now) && !is_hidden(entry.key)
}

/// As [`is_live`], for an entry without its value.
#[inline]
pub(super) fn lives(entry: Meta, now: Millis) -> bool {
    !entry.tombstone && (entry.expires_at == 0 || entry.expires_at > now)
}

/// Whether this is an entry that will expire. A tombstone may also have an expiry time: that of its entry.
#[inline]
pub(super) fn will_expire(meta: Meta) -> bool {
    meta.expires_at != 0 && !meta.tombstone
}

//! The data of one core: the meaning of reading and writing an entry.
//!
//! A [`Backend`] stores entries; the store gives them their semantics. Every write gets a version from the core's
//! hybrid logical clock, updates the digest of its shard, and is refused above the memory limit. Reads hide
//! expired and deleted entries. All reads and writes of a node end here.
//!
//! The state has five owners. Each has private fields, takes the owners that it needs as arguments, and never sees the
//! store. Callers ask an owner directly, as in `store.budget().max_memory()`.
//!
//! | owner | where | has | needs |
//! |---|---|---|---|
//! | [`StoredEntries`] | `entries/` | the backend, the books of each shard, the clock | |
//! | [`Tiers`] | `tiers.rs` | which values came from disk lately, and whether the disk keeps up | entries |
//! | [`MemoryBudget`] | `budget/`, `pool.rs` | the limits, the choice of entries to evict, the room on disk | entries, tiers |
//! | [`ChangeRecorder`] | `recorder/`, `backlog.rs`, `roles.rs` | uncommitted changes and their undo, attempts, the backlog | entries |
//! | [`KeyObservers`] | `observers/` | stamps, awaited keys, keyspace events | entries, recorder |
//!
//! [`Store`] has the operations that join them. A write passes them in this order:
//!
//! ```text
//!   set ─▶ budget: room? ─▶ recorder: the state before ─▶ entries: put ─▶ observers ─▶ recorder: the state after
//! ```
//!
//! This file has the operations on one string. The others have their own files:
//!
//! | file | decides |
//! |---|---|
//! | `collections/`, `types.rs` | how values that are no strings are read and written |
//! | `groups.rs` | how the cache misses of many reads overlap |
//! | `walk.rs`, `databases.rs` | how live entries are visited in bounded steps: all, or those of one database |
//! | `limit.rs`, `eviction.rs` | whether a write is let in, and how much is evicted for it |
//! | `replicas.rs` | what a replica tells its primaries about its memory |
//! | `ahead/` | which work is done in slices while a long request waits |
//! | `bring.rs` | how a value comes back from disk |
//! | `expiry.rs` | when an entry has expired, and who removes it |
//! | `merge.rs`, `tombstones.rs` | whether an entry from another replica replaces the local one; how long a tombstone stays |
//! | `recording.rs`, `replay.rs`, `pages.rs` | commits and rollbacks; how replicas apply changes; full syncs |
//! | `ledger.rs` | which keys a transaction over several shards has locked |
//! | `flushing.rs` | which keys a flush that is decided has yet to delete |
//! | `permits.rs` | whether a value that an application is loading may still be stored |
//! | `posts.rs` | whether there is room for writes that other threads post |
//! | `present.rs` | the copies of entries that the change feed gets |
//! | `captures.rs` | the pages that give all keys as of one moment |
//! | `indexed.rs` | the documents that the indexes of a core read |
//! | `stamps.rs`, `uses.rs` | how long a read stays true in a cache, and how reads from there count |
//! | `counters.rs` | what the statistics show |
//! | `restore.rs` | how a store is restored from the changes on disk |
//!
//! Invariants: versions of a key only grow. Code that changes an entry tells the observers in the same call.
//!
//! Not here: what commands do with the data ([`crate::command`]), and who may write (the session).

mod absent;
mod ahead;
mod arrivals;
mod backlog;
mod bring;
mod budget;
mod captures;
mod collections;
mod counters;
mod databases;
mod entries;
mod eviction;
mod expiry;
mod flushing;
mod groups;
mod idle;
mod indexed;
mod layout;
mod ledger;
mod limit;
mod merge;
pub(crate) mod observers;
mod pages;
mod permits;
mod pins;
mod pool;
mod posts;
mod present;
mod recorder;
mod recording;
mod replay;
mod replicas;
mod restore;
mod roles;
mod stamps;
#[cfg(test)]
pub(crate) mod testing;
mod tiers;
mod tombstones;
mod types;
mod uses;
mod walk;

use std::ops::Range;

use crate::Millis;
use crate::backend::{Backend, BackendConfig, BackendError, EntryFacts, InMemory, ValuePart};
use crate::buffer::LONG;
use crate::evict::EvictionPolicy;
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::{TooFarAhead, Version};
use crate::hot::KeyHeat;
use crate::journal::JournalChange;
use crate::record::{Entry, MAX_KEY_LEN, MAX_VALUE_LEN, Meta, Record};
use crate::together::TogetherRules;
use collections::CollectionsInWork;
use entries::{grave_bytes, is_live, lives};
use expiry::ExpiryState;

pub(crate) use ahead::{
    ComputedString, CopiedString, LeftWork, LoggedBytes, LongCopies, PreparedResult, WriteComputation,
};
pub use ahead::{PATIENCE_MS as PREPARATION_MS, RequestName};
pub(crate) use collections::{InstallTerms, ResultRoom};

pub use backlog::ShardBacklog;
pub use budget::LiftedLimits;
pub use budget::MemoryBudget;
pub use captures::{CaptureQuestion, CaptureStart};
pub use collections::{
    ChangeRehearsal, CollectionWriter, Growth, MirroredChange, OpenCollection, PendingCollections, PieceOutcome,
    PiecePlace, RemoteEntry, ScratchKeys,
};
pub use counters::StoreStats;
pub(crate) use entries::with_loaded;
pub use entries::{Digested, KeyCount, Purged, StoredEntries};
pub use entries::{IndexArrears, IndexedKeys};
pub use expiry::Swept;
pub use groups::READ_WINDOW;
pub use idle::CACHED_FOR_MS;
pub use layout::{GroupSize, MovingKeys};
pub use merge::Merged;
pub use observers::{EventMark, KeyListener, KeyObservers, TakenEvents};
pub use pages::{CommittedPage, HashRange, PageObstacle};
pub use permits::PermitStep;
pub use pins::KeyPins;
pub use pool::MemoryPool;
pub use present::{CopyEnd, CopyRoom};
pub use recorder::ChangeRecorder;
pub use replay::key_of;
pub use roles::{RemovalCause, ShardRole};
pub use stamps::KeyStamp;
pub use tiers::Tiers;
pub use tombstones::Shed;
pub use types::ValueType;

/// Settings of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// How keys map to shards; equal on all nodes of a cluster.
    pub keyspace: Keyspace,
    /// The shards of this core.
    pub owned: Range<u16>,
    /// This node's number in versions.
    pub node: u16,
    /// Memory limit in bytes, above which writes are refused or entries evicted; 0 = no limit.
    pub max_memory: u64,
    /// Which entries are evicted at that limit. Only backends in memory can evict.
    pub eviction: EvictionPolicy,
    /// Longest value, in bytes; [`MAX_VALUE_LEN`] at most.
    pub max_value: usize,
    /// Whether deletes leave tombstones. Needed as soon as there are replicas.
    pub keep_tombstones: bool,
}

impl StoreConfig {
    /// Settings for this store's backend.
    pub fn backend(&self) -> BackendConfig {
        BackendConfig { keyspace: self.keyspace, owned: self.owned.clone() }
    }
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        let keyspace = Keyspace::default();
        StoreConfig {
            keyspace,
            owned: 0..keyspace.shards.get(),
            node: 0,
            max_memory: 0,
            eviction: EvictionPolicy::NoEviction,
            max_value: MAX_VALUE_LEN,
            keep_tombstones: false,
        }
    }
}

/// Why a write was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The memory limit is reached: delete something, raise the limit, or write later.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The disk with the data is nearly full: free some of it, or write later. Deletes are still accepted.
    #[error("MISCONF the disk that this node keeps its data on is nearly full; writes are refused until there is room")]
    DiskFull,
    /// The key is longer than [`MAX_KEY_LEN`].
    #[error("ERR key is longer than {MAX_KEY_LEN} bytes")]
    KeyTooLong,
    /// The value is longer than [`StoreConfig::max_value`].
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    ValueTooLong,
    /// A version from too far in the future: the sender's clock is wrong.
    #[error("ERR {0}")]
    Clock(#[from] TooFarAhead),
    /// The key holds another type than the command needs.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// A collection was to be written to a custom backend.
    #[error("ERR a custom backend stores strings only; the built-in backends have all types")]
    BackendHasOnlyStrings,
    /// A collection was to be written in a leaderless cluster.
    #[error(
        "ERR a leaderless cluster stores strings only, because its replicas exchange whole values; run `gridkv-node \
         admin replication log`; if it is on disk, import its backup into a new cluster"
    )]
    ClusterHasOnlyStrings,
    /// The collection would get too many elements.
    #[error("ERR a collection has at most 4294967295 elements; nothing was done: spread them over more keys")]
    TooManyElements,
    /// The change of a collection is too long for one record.
    #[error("ERR one command logs at most 1 GiB of a collection; nothing was done: write it in parts")]
    ChangeTooLong,
    /// The key was changed since the command read it, or a transaction has locked it. The caller may try again.
    #[error("TRYAGAIN the key was changed while this command ran; nothing was done")]
    KeyChanged,
    /// A result that is built beside the data does not fit into memory.
    #[error(
        "OOM the result needs more than is free of 'maxmemory', and an eighth of it; nothing was done: ask for less at \
         once, or raise maxmemory"
    )]
    NoRoomForResult,
    /// The values that a command needs from disk are too large together.
    #[error("ERR the values that this command needs from disk exceed a quarter of maxmemory_clients: name fewer keys")]
    TooMuchFromDisk,
    /// A change from a primary or from a file is malformed, or does not follow from what the store has. Earlier changes
    /// of the same record may have been applied, so the shard needs a full sync.
    #[error("ERR a change does not fit this copy of the data: {0}")]
    Misfit(&'static str),
    /// The backend has failed.
    #[error("ERR {0}")]
    Backend(#[from] BackendError),
}

type FoundValue<'a> = Result<Option<&'a [u8]>, StoreError>;

/// Counters and leftovers of reads.
#[derive(Debug, Default)]
struct ReadCounts {
    hits: u64,
    misses: u64,
    /// An expired entry that a read found; the next operation removes it.
    doomed: Option<(KeyHash, Box<[u8]>)>,
    first: idle::FirstReads,
}

impl ReadCounts {
    #[inline(always)]
    fn has_leftovers(&self) -> bool {
        self.doomed.is_some() || self.first.is_full()
    }

    fn count(&mut self, hash: KeyHash, key: &[u8], live: bool, expires: bool) {
        if live {
            self.hits += 1;
        } else {
            self.count_dead(hash, key, expires);
        }
    }

    #[cold]
    #[inline(never)]
    fn count_dead(&mut self, hash: KeyHash, key: &[u8], expired: bool) {
        self.misses += 1;
        if expired {
            self.doomed = Some((hash, key.into()));
        }
    }

    /// The live value of a key whose record is probably `candidate`. Counts no use.
    #[inline(always)]
    fn value_at<'a>(
        &mut self,
        candidate: Option<&'a Record>,
        tables: &'a InMemory,
        hash: KeyHash,
        key: &[u8],
        now: Millis,
    ) -> FoundValue<'a> {
        match candidate {
            Some(record) if record.is_under(key) => self.value(candidate, hash, key, now),
            _ => self.searched_value(tables, hash, key, now),
        }
    }

    #[cold]
    #[inline(never)]
    fn searched_value<'a>(&mut self, tables: &'a InMemory, hash: KeyHash, key: &[u8], now: Millis) -> FoundValue<'a> {
        self.value(tables.record(hash, key), hash, key, now)
    }

    /// The value of a record, if it is live.
    #[inline(always)]
    fn value<'a>(&mut self, found: Option<&'a Record>, hash: KeyHash, key: &[u8], now: Millis) -> FoundValue<'a> {
        let Some(record) = found else {
            self.misses += 1;
            return Ok(None);
        };
        let value = record.live_value(now);
        if value.is_some() {
            self.hits += 1;
            self.first.note(hash, record.read_mark(), now);
        } else if record.is_collection() && lives(record.meta(), now) {
            self.hits += 1;
            return Err(StoreError::WrongType);
        } else {
            self.count_dead(hash, key, !record.is_tombstone());
        }
        Ok(value)
    }
}

/// The data of one core.
pub struct Store {
    /// The settings as they were given last. Each owner has taken what it needs of them.
    config: StoreConfig,
    entries: StoredEntries,
    budget: MemoryBudget,
    recorder: ChangeRecorder,
    tiers: Tiers,
    observers: KeyObservers,
    heat: KeyHeat,
    reads: ReadCounts,
    /// See [`StoreStats::writes`].
    writes: u64,
    /// See [`StoreStats::expired`].
    expired: u64,
    expiry: ExpiryState,
    collections: CollectionsInWork,
    ahead: ahead::WorkAhead,
    together: TogetherRules,
    pins: KeyPins,
    /// `None` until an absent key is watched.
    absent: Option<Box<absent::WatchedAbsences>>,
    permits: permits::LoadPermits,
    /// See [`Store::set_leaderless`].
    is_leaderless: bool,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("config", &self.config).field("stats", &self.stats()).finish_non_exhaustive()
    }
}

impl Store {
    /// Makes a store with an empty backend, which was made with [`StoreConfig::backend`].
    pub fn new(mut config: StoreConfig, backend: Box<dyn Backend>) -> Store {
        config.max_value = config.max_value.min(MAX_VALUE_LEN);
        let mut entries = StoredEntries::new(&config, backend);
        Store {
            budget: MemoryBudget::new(&config, &mut entries),
            entries,
            recorder: ChangeRecorder::new(&config),
            tiers: Tiers::new(),
            observers: KeyObservers::default(),
            heat: KeyHeat::new(config.keyspace.seed),
            reads: ReadCounts::default(),
            pins: KeyPins::default(),
            absent: None,
            permits: Default::default(),
            writes: 0,
            expired: 0,
            expiry: ExpiryState::new(),
            collections: CollectionsInWork::default(),
            ahead: ahead::WorkAhead::default(),
            together: TogetherRules::NONE,
            is_leaderless: false,
            config,
        }
    }

    /// The entries as they are stored, with their books and their clock.
    #[inline(always)]
    pub fn entries(&self) -> &StoredEntries {
        &self.entries
    }

    /// The same, for reads of the backend and for its upkeep. Only the store can change an entry.
    #[inline(always)]
    pub fn entries_mut(&mut self) -> &mut StoredEntries {
        &mut self.entries
    }

    /// The room in memory and on disk.
    #[inline(always)]
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// The same, for its settings and its checks.
    #[inline(always)]
    pub fn budget_mut(&mut self) -> &mut MemoryBudget {
        &mut self.budget
    }

    /// The changes that are noted for replicas, for an undo and for the change feed.
    #[inline(always)]
    pub fn recorder(&self) -> &ChangeRecorder {
        &self.recorder
    }

    /// The same, to take changes and to set the backlog.
    #[inline(always)]
    pub fn recorder_mut(&mut self) -> &mut ChangeRecorder {
        &mut self.recorder
    }

    /// What is noted for those who must learn that a key has changed.
    #[inline(always)]
    pub fn observers(&self) -> &KeyObservers {
        &self.observers
    }

    /// The same, to say which keys are awaited, and to take the notes.
    #[inline(always)]
    pub fn observers_mut(&mut self) -> &mut KeyObservers {
        &mut self.observers
    }

    /// The traffic between memory and disk.
    #[inline(always)]
    pub fn tiers(&self) -> &Tiers {
        &self.tiers
    }

    /// The same, for its settings.
    #[inline(always)]
    pub fn tiers_mut(&mut self) -> &mut Tiers {
        &mut self.tiers
    }

    /// How keys map to shards.
    #[inline]
    pub fn keyspace(&self) -> Keyspace {
        self.config.keyspace
    }

    /// The current settings.
    pub fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Sets whether deletes leave tombstones. Needed as soon as there are replicas.
    pub fn keep_tombstones(&mut self, keep: bool) {
        self.config.keep_tombstones = keep;
        self.budget.set_equal_replicas(keep || self.is_leaderless);
        if keep {
            // Replicas merge entries, and the backlog would not have those.
            self.recorder.end_backlog(Millis::MAX);
        }
    }

    /// The shards of this store.
    pub fn owned(&self) -> Range<u16> {
        self.config.owned.clone()
    }

    /// Hash of a key.
    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> KeyHash {
        self.config.keyspace.locate(key)
    }

    /// Checks the lengths of a key and a value.
    ///
    /// # Errors
    /// [`StoreError::KeyTooLong`], [`StoreError::ValueTooLong`].
    #[inline]
    pub fn check(&self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        if key.len() > MAX_KEY_LEN {
            return Err(StoreError::KeyTooLong);
        }
        if value_len > self.config.max_value {
            return Err(StoreError::ValueTooLong);
        }
        Ok(())
    }

    /// The live entry under a key; counts as a hit or a miss. A collection has an empty value here.
    pub fn get(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Option<Entry<'_>> {
        self.settle(now);
        self.note_read_of(hash, key, now);
        let found = self.entries.raw_used(hash, key);
        let live = found.filter(|entry| is_live(entry, now));
        self.reads.count(hash, key, live.is_some(), found.is_some_and(|entry| !entry.tombstone));
        live
    }

    /// The value of the live entry under a key; counts as a hit or a miss. It is a faster [`Store::get`]: inlined
    /// and short, so that the CPU overlaps the cache misses of several reads in a row.
    ///
    /// A value that is only on disk is waited for. Callers that can do other work meanwhile ask for it before
    /// ([`StoredEntries::ask`]).
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the value is on disk, and cannot be read.
    #[inline(always)]
    pub fn value(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<Option<&[u8]>, StoreError> {
        if self.reads.has_leftovers() || self.entries.in_memory().is_none_or(|tables| tables.counts_uses) {
            return self.settled_value(hash, key, now);
        }
        let Some(tables) = self.entries.in_memory() else { unreachable!("looked at just now") };
        self.reads.value_at(tables.candidate(hash), tables, hash, key, now)
    }

    #[cold]
    #[inline(never)]
    fn settled_value(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<Option<&[u8]>, StoreError> {
        if self.entries.in_memory().is_none() {
            return Ok(self.get(hash, key, now).map(|entry| entry.value));
        }
        self.settle(now);
        if self.entries.is_tiered() && self.entries.is_cold(hash, key) {
            self.bring(hash, key)?;
        }
        let Some(tables) = self.entries.in_memory_mut() else { unreachable!("looked at just now") };
        self.reads.value(tables.read(hash, key), hash, key, now)
    }

    /// As [`Store::get`], without counting.
    #[inline]
    pub fn peek(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Option<Entry<'_>> {
        self.entries.raw(hash, key).filter(|entry| is_live(entry, now))
    }

    /// The live entry under a key without its value, which is not read if it is on disk. Without counting.
    #[inline]
    pub fn describe(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Option<EntryFacts> {
        self.entries.facts(hash, key).filter(|entry| lives(entry.meta, now))
    }

    /// As [`Store::describe`]; counts as a hit or a miss.
    pub fn find(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Option<EntryFacts> {
        self.settle(now);
        let found = self.entries.facts_used(hash, key);
        let live = found.filter(|entry| lives(entry.meta, now));
        self.reads.count(hash, key, live.is_some(), found.is_some_and(|entry| !entry.meta.tombstone));
        live
    }

    /// Whether a key exists, without counting.
    #[inline]
    pub fn exists(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> bool {
        self.describe(hash, key, now).is_some()
    }

    /// The version of a live entry, for WATCH.
    pub fn version(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Option<Version> {
        self.describe(hash, key, now).map(|entry| entry.meta.version)
    }

    /// Sets this node's number for new versions. Each incarnation needs a new number, so that no version names two
    /// writes.
    pub fn set_node(&mut self, node: u16) {
        self.config.node = node;
        self.entries.set_node(node);
    }

    /// Writes an entry that lives until `expires_at` (0 = for ever), and replaces any old one.
    ///
    /// # Errors
    /// [`StoreError::OutOfMemory`], [`StoreError::KeyTooLong`], [`StoreError::ValueTooLong`], [`StoreError::Backend`].
    #[inline]
    pub fn set(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        expires_at: Millis,
        now: Millis,
    ) -> Result<Version, StoreError> {
        self.budget.check_write(key, value.len())?;
        self.settle(now);
        self.admit(hash, key, value.len(), now)?;
        let version = self.entries.mint(now);
        if self.recorder.may_record() {
            if self.observers.notes_events() {
                self.expire_before_write(hash, key, now);
            }
            return self.set_recorded(hash, key, value, Meta { version, expires_at, tombstone: false });
        }
        if expires_at == 0 && self.entries.overwrite(hash, key, value, version) {
            self.count_write(hash);
            return Ok(version);
        }
        self.write_anew(hash, key, value, Meta { version, expires_at, tombstone: false })?;
        Ok(version)
    }

    /// Writes a live entry, and records that if its shard's changes are.
    #[inline(never)]
    fn set_recorded(&mut self, hash: KeyHash, key: &[u8], value: &[u8], meta: Meta) -> Result<Version, StoreError> {
        let shard = self.entries.shard_of(hash);
        let is_recorded = self.recorder.is_recorded(shard);
        if is_recorded {
            self.recorder.save_entry(&mut self.entries, shard, hash, key);
        }
        if meta.expires_at == 0 && self.entries.overwrite(hash, key, value, meta.version) {
            self.count_write(hash);
            self.observers.note_event(&self.recorder, shard, key, false, Some(meta));
        } else {
            self.write(hash, key, value, meta)?;
        }
        if is_recorded {
            self.recorder.note_change(shard, JournalChange::Put { key, value, meta }, &mut self.ahead.ready);
        }
        self.observers.name_event(key, ["set", if meta.expires_at == 0 { "" } else { "expire" }]);
        Ok(meta.version)
    }

    /// Changes when an entry expires; 0 = never. False if there is no such key.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], [`StoreError::Backend`].
    pub fn set_expiry(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        expires_at: Millis,
        now: Millis,
    ) -> Result<bool, StoreError> {
        if !self.exists(hash, key, now) {
            return Ok(false);
        }
        self.budget.admit_deadline()?;
        if let Some(kind) = self.kind_of(hash, key, now) {
            self.write_collection(key, kind, Growth::NONE, now)?.expire_at(expires_at);
            return Ok(true);
        }
        let shard = self.entries.shard_of(hash);
        let meta = Meta { version: self.entries.mint(now), expires_at, tombstone: false };
        if self.recorder.is_recorded(shard) {
            self.recorder.save_part(&mut self.entries, shard, hash, key, 0..0);
        }
        self.entries.set_meta(shard, hash, key, meta)?;
        if self.recorder.is_recorded(shard) {
            self.recorder.note_change(shard, JournalChange::Meta { key, meta }, &mut self.ahead.ready);
        }
        self.after_write(shard, hash, key, false, meta);
        Ok(true)
    }

    /// Changes the bytes `from..to` of a value through `change`. A shorter value first grows to `to`, filled with
    /// zeros. An absent key is created. The expiry stays. Returns the length of the value.
    ///
    /// # Errors
    /// As [`Store::set`]; the value is unchanged.
    pub fn edit(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        part: Range<usize>,
        now: Millis,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Result<usize, StoreError> {
        self.edit_to((hash, key), (part, None), now, change)
    }

    /// The same. If the part's new bytes are `given`, the logs get those.
    #[inline]
    fn edit_to(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        (part, given): (Range<usize>, Option<&[u8]>),
        now: Millis,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Result<usize, StoreError> {
        self.settle(now);
        let shard = self.entries.shard_of(hash);
        if self.kind_of(hash, key, now).is_some() {
            return Err(StoreError::WrongType);
        }
        let known = self.describe(hash, key, now);
        let (len, expires_at) = known.map_or((None, 0), |known| (Some(known.value_len), known.meta.expires_at));
        let whole = part.end.max(len.unwrap_or(0));
        self.budget.check_write(key, whole)?;
        self.admit(hash, key, whole, now)?;
        let meta = Meta { version: self.entries.mint(now), expires_at, tombstone: false };
        if len.is_some() {
            if self.recorder.is_recorded(shard) {
                match part.len() >= LONG && self.entries.copied_ahead(hash, key).is_some() {
                    true => self.recorder.save_entry(&mut self.entries, shard, hash, key),
                    false => self.recorder.save_part(&mut self.entries, shard, hash, key, part.clone()),
                }
            }
            let edited = ValuePart { whole, from: part.start, to: part.end };
            if self.entries.edit(hash, key, edited, meta, change) {
                self.after_write(shard, hash, key, false, meta);
                if self.recorder.is_recorded(shard) {
                    self.recorder.note_part(&mut self.entries, shard, hash, key, (part, given), &mut self.ahead.ready);
                }
                return Ok(whole);
            }
        }
        let mut value = Vec::with_capacity(whole);
        value.extend_from_slice(self.peek(hash, key, now).map_or(&[], |entry| entry.value));
        value.resize(whole, 0);
        change(&mut value[part]);
        self.write_recorded(hash, key, &value, meta)?;
        Ok(whole)
    }

    /// [`Store::edit`] of several parts, in rising order: all or none, with one event. The logs get each by itself.
    /// Parts may be joined, so `change` is told which bytes it has.
    pub(crate) fn edit_parts(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        mut parts: Vec<Range<usize>>,
        now: Millis,
        change: impl Fn(Range<usize>, &mut [u8]),
    ) -> Result<(), StoreError> {
        // A shorter gap costs less than another record. A custom backend might fail between two parts.
        let gap = if self.entries.in_memory().is_some() { 32 + key.len() } else { usize::MAX };
        parts.dedup_by(|next, part| (next.start - part.end <= gap).then(|| part.end = next.end).is_some());
        let Some(last) = parts.pop() else { return Ok(()) };
        let edit = |store: &mut Store, part: Range<usize>| {
            store.edit(hash, key, part.clone(), now, &mut |bytes| change(part.clone(), bytes)).map(drop)
        };
        self.keep_unsplit(true);
        // The last part gives the value its length, so the others need no room.
        let result = edit(self, last);
        let events = self.observers.suspend_events();
        let result = self.without_limits(|store| parts.into_iter().try_fold(result?, |(), part| edit(store, part)));
        self.observers.resume_events(events);
        self.keep_unsplit(false);
        result
    }

    /// [`Store::edit`] that puts these bytes at an offset.
    #[inline]
    pub(crate) fn write_at(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        at: usize,
        bytes: &[u8],
        now: Millis,
    ) -> Result<usize, StoreError> {
        // An edit would build a new value first, and copy it again.
        if bytes.len() >= LONG && at == 0 && !self.exists(hash, key, now) {
            return self.set(hash, key, bytes, 0, now).map(|_| bytes.len());
        }
        let part = at..at.saturating_add(bytes.len());
        self.edit_to((hash, key), (part, Some(bytes)), now, &mut |part| part.copy_from_slice(bytes))
    }

    /// A copy of [`Store::value`].
    #[inline]
    pub(crate) fn copy_of(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        now: Millis,
    ) -> Result<Option<CopiedString>, StoreError> {
        let ahead = self.entries.copied_ahead(hash, key);
        Ok(self.value(hash, key, now)?.map(|value| CopiedString::of(value, ahead)))
    }

    /// Deletes an entry. Returns whether there was a readable one.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn delete(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<bool, StoreError> {
        self.settle(now);
        self.revoke_permits(hash);
        let shard = self.entries.shard_of(hash);
        let Some(entry) = self.entries.facts(hash, key).filter(|entry| !entry.meta.tombstone) else {
            return Ok(false);
        };
        if lives(entry.meta, now) {
            self.bury(shard, hash, key, now)?;
            self.observers.name_event(key, ["del", ""]);
            return Ok(true);
        }
        // No key expires under a lock, but a write that may pass the lock must not fail for that.
        match self.pins.holder_of(hash, key) {
            Some(_) => self.bury(shard, hash, key, now).map(|_| false),
            None => self.expire(shard, hash, key, now).map(|()| false),
        }
    }

    /// Renames a live entry, and replaces any entry under the new key. Value and expiry stay. False if there is no
    /// such entry.
    ///
    /// A rename needs memory only for the new key and for the tombstone of the old one. At the memory limit it is
    /// accepted if that fits the headroom. During the call the value exists up to three times. The new entry is
    /// written first, so a failure there changes nothing.
    ///
    /// # Errors
    /// [`StoreError::OutOfMemory`], [`StoreError::KeyTooLong`]: nothing is changed. [`StoreError::Backend`]: the
    /// old key may still be there, besides the new one.
    ///
    /// # Panics
    /// If both keys are the same.
    pub fn rename(&mut self, from: (KeyHash, &[u8]), to: (KeyHash, &[u8]), now: Millis) -> Result<bool, StoreError> {
        assert_ne!(from.1, to.1, "callers know that there is nothing to do");
        self.check(to.1, 0)?;
        self.settle(now);
        if self.kind_of(from.0, from.1, now).is_some() {
            return self.rename_collection(from, to, None, now);
        }
        let ahead = self.entries.copied_ahead(from.0, from.1);
        let Some(entry) = self.peek(from.0, from.1, now) else { return Ok(false) };
        let (value, expires_at) = (CopiedString::of(entry.value, ahead), entry.expires_at);
        let mut takes = Entry { key: to.1, ..entry }.footprint();
        let mut gives = entry.footprint();
        if self.config.keep_tombstones {
            takes += grave_bytes(from.1, Meta { tombstone: true, ..Meta::default() }) as usize;
        }
        gives += self.entries.facts(to.0, to.1).map_or(0, |replaced| replaced.footprint);
        self.admit_exchange(takes, gives, now)?;
        let meta = Meta { version: self.entries.mint(now), expires_at, tombstone: false };
        self.write_recorded(to.0, to.1, &value, meta)?;
        let shard = self.entries.shard_of(from.0);
        self.revoke_permits(from.0);
        self.bury(shard, from.0, from.1, now)?;
        Ok(true)
    }

    /// [`Store::write`] of a live entry that a command has made.
    #[inline]
    fn write_recorded(&mut self, hash: KeyHash, key: &[u8], value: &[u8], meta: Meta) -> Result<(), StoreError> {
        match self.recorder.may_record() {
            true => self.set_recorded(hash, key, value, meta).map(drop),
            false => self.write(hash, key, value, meta),
        }
    }

    /// [`Store::write`], not inlined, for a caller that usually writes in place.
    #[inline(never)]
    fn write_anew(&mut self, hash: KeyHash, key: &[u8], value: &[u8], meta: Meta) -> Result<(), StoreError> {
        self.write(hash, key, value, meta)
    }

    #[inline]
    fn write(&mut self, hash: KeyHash, key: &[u8], value: &[u8], meta: Meta) -> Result<(), StoreError> {
        let shard = self.entries.shard_of(hash);
        let old = self.entries.put(shard, hash, key, value, meta)?;
        self.after_write(shard, hash, key, old.is_none(), meta);
        Ok(())
    }

    /// Counts a write, and outdates what others have read of its key.
    #[inline(always)]
    fn count_write(&mut self, hash: KeyHash) {
        self.writes += 1;
        self.observers.changed(hash);
    }

    /// Tells all who must know that an entry was written.
    #[inline(always)]
    fn after_write(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], is_new: bool, meta: Meta) {
        self.count_write(hash);
        self.observers.note_event(&self.recorder, shard, key, is_new, Some(meta));
        if is_new && self.budget.evicts() {
            self.budget.welcome(&mut self.entries, hash, key);
        }
    }

    /// Removes an entry, leaving a tombstone if they are kept.
    fn bury(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], now: Millis) -> Result<(), StoreError> {
        self.bury_as(RemovalCause::Deleted, shard, hash, key, now)
    }

    fn bury_as(
        &mut self,
        cause: RemovalCause,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        now: Millis,
    ) -> Result<(), StoreError> {
        self.budget.admit_removal(key)?;
        let version = self.entries.mint(now);
        if self.config.keep_tombstones {
            return self.write(hash, key, &[], Meta { version, expires_at: 0, tombstone: true });
        }
        if !self.remove_recorded(cause, shard, hash, key)? {
            // Eviction has taken the source of a rename, which still needs its event.
            self.observers.note_event(&self.recorder, shard, key, true, None);
        }
        self.writes += 1;
        Ok(())
    }

    /// As [`Store::take_out`], and records that if the shard's changes are. Returns whether there was an entry.
    #[inline]
    fn remove_recorded(
        &mut self,
        cause: RemovalCause,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
    ) -> Result<bool, BackendError> {
        if !self.recorder.is_recorded(shard) {
            return Ok(self.take_out(shard, hash, key)?.is_some());
        }
        self.recorder.save_entry(&mut self.entries, shard, hash, key);
        let old = self.take_out(shard, hash, key)?;
        self.recorder.note_removal(shard, key, cause);
        Ok(old.is_some())
    }

    /// Removes whatever is stored under a key, and leaves no tombstone.
    fn take_out(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Meta>, BackendError> {
        let old = self.entries.remove(shard, hash, key)?;
        if let Some(old) = old {
            self.observers.changed(hash);
            self.observers.note_event(&self.recorder, shard, key, false, None);
            self.permits.on_removal(hash, old.version);
            if let Some(absent) = &mut self.absent {
                absent.on_removal(hash, old.version.hlc);
            }
        } else {
            // Work on lent keys may have created a stream and removed it again. Its readers get what was kept.
            self.observers.wake_waiters(hash);
        }
        Ok(old)
    }

    /// Drops a shard that this node no longer holds: entries, tombstones and floor. Then frees the memory of about
    /// `budget` entries. Returns whether there is more to free, by another call or with [`StoredEntries::reclaim`].
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn drop_shard(&mut self, shard: ShardId, budget: usize) -> Result<bool, StoreError> {
        self.reads.doomed = None;
        self.revoke_permits_in(shard, &|_| true);
        let books = self.entries.books(shard);
        if books.digest.count > 0 || books.floor > Version::ZERO {
            self.observers.changed_all();
            self.observers.note_clearing();
            self.entries.clear_shard(shard)?;
            self.recorder.note_in_backlog(shard, JournalChange::Clear { shard }, RemovalCause::Deleted);
        }
        Ok(self.entries.reclaim(budget))
    }

    /// Deletes all readable entries. [`StoredEntries::reclaim`] frees their memory.
    ///
    /// If tombstones are kept, each key leaves one, as with any delete, all within this call. Otherwise the tables
    /// are dropped.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn clear(&mut self, now: Millis) -> Result<(), StoreError> {
        self.keeping_layouts((self.owned(), now), |store| store.clear_shards(now))
    }

    fn clear_shards(&mut self, now: Millis) -> Result<(), StoreError> {
        self.budget.admit_clearing()?;
        // Later they would mark new keys of the same names.
        self.mark_reads();
        self.reads.doomed = None;
        self.observers.changed_all();
        self.observers.note_clearing();
        self.note_watched_before_clearing();
        self.permits = Default::default();
        let all_at_once = !self.config.keep_tombstones && self.entries.clear_all()?;
        for shard in self.config.owned.clone().map(ShardId) {
            if self.config.keep_tombstones {
                let mut keys = Vec::new();
                self.entries.list(shard, KeyHash(0), usize::MAX, &mut |hash, entry| {
                    if !entry.tombstone {
                        keys.push((hash, entry.key.to_vec(), is_live(&entry, now)));
                    }
                });
                for (hash, key, live) in keys {
                    if live {
                        self.bury(shard, hash, &key, now)?;
                    } else {
                        self.expire(shard, hash, &key, now)?;
                    }
                }
                continue;
            }
            if !all_at_once {
                self.entries.clear_shard(shard)?;
            }
            self.recorder.note_in_backlog(shard, JournalChange::Clear { shard }, RemovalCause::Deleted);
            let version = self.entries.mint(now);
            self.entries.raise_floor(shard, version);
        }
        self.writes += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Registry;
    use crate::hlc::Hlc;
    use crate::store::testing::*;

    #[test]
    fn what_is_written_in_place_counts_like_any_write() {
        for mut store in [plain(), replicated(3)] {
            let keys = ["k", "a key of 15 byt", "a key that is longer than two words"];
            let writes = [("one", 0), ("two", 0), ("longer", 0), ("expire", 100), ("expire", 200), ("plain!", 0)];
            for (now, (value, expires_at)) in (1..).zip(writes) {
                for key in keys {
                    let before = store.version(store.locate(key.as_bytes()), key.as_bytes(), now);
                    store.put(key, value, expires_at, now);
                    assert!(store.version(store.locate(key.as_bytes()), key.as_bytes(), now) > before);
                    assert_eq!(store.read(key, now).as_deref(), Some(value));
                }
                store.invariants();
            }
            assert!(store.del("k", 10));
            store.put("k", "after!", 0, 11);
            assert_eq!(store.read("k", 12).as_deref(), Some("after!"));
            assert_eq!((store.read("absent", 12), store.len(), store.stats().expiring), (None, 3, 0));
            assert_eq!((store.stats().hits, store.stats().misses, store.stats().writes), (19, 1, 20));
            store.reset_stats();
            assert_eq!((store.stats().hits, store.stats().misses, store.stats().writes), (0, 0, 0));
            store.invariants();
        }
    }

    #[test]
    fn edit_extends_with_zeros_and_keeps_the_expiry() {
        let mut store = plain();
        store.put("k", "abc", 500, 1);
        let hash = store.locate(b"k");
        assert_eq!(store.edit(hash, b"k", 4..5, 2, &mut |v| v[0] = b'!'), Ok(5));
        assert_eq!(store.read("k", 3).as_deref(), Some("abc\0!"));
        assert_eq!(store.edit(hash, b"k", 0..2, 4, &mut |v| v[0] = b'X'), Ok(5));
        assert_eq!(store.read("k", 499).as_deref(), Some("Xbc\0!"));
        assert_eq!(store.read("k", 500), None);
        store.invariants();
    }

    #[test]
    fn distant_parts_are_one_write_that_is_refused_or_undone_whole() {
        let (mut store, before) = (plain(), "-".repeat(1000));
        store.put("k", &before, 0, 1);
        let hash = store.locate(b"k");
        let edit = |store: &mut Store, last: usize| {
            store.edit_parts((hash, b"k"), vec![0..1, 1..2, last..last + 1], 1, |_, bytes| bytes.fill(b'x'))
        };
        store.set_max_memory(16 << 20);
        assert!(edit(&mut store, 100 << 20).is_err());
        store.note_events(Some(usize::MAX));
        store.begin_attempt(1);
        store.attempt_on(hash);
        edit(&mut store, 1000).unwrap();
        assert_eq!(store.read("k", 1), Some(format!("xx{}x", &before[2..])));
        assert_eq!(
            crate::journal::Changes::new(store.recorder.untaken_changes(store.entries.shard_of(hash))).count(),
            2
        );
        assert_eq!(store.observers.remove_events_since(Default::default()).len(), 1);
        store.end_attempt(false).unwrap();
        assert_eq!(store.read("k", 1), Some(before));
    }

    #[test]
    fn memory_comes_back_when_everything_is_deleted() {
        for name in ["memory-single", crate::backend::DEFAULT_BACKEND] {
            let config = StoreConfig::default();
            let backend = Registry::default().make(name, &config.backend()).unwrap();
            let mut store = Store::new(config, backend);
            for n in 0..20_000 {
                store.put(&format!("k{n}"), &"v".repeat(n % 300), if n % 3 == 0 { 1 << 40 } else { 0 }, 1);
            }
            store.clear(2).unwrap();
            assert_eq!(store.len(), 0);
            store.invariants();
            let before = store.entries.stored_bytes();
            assert!(before > 1 << 20, "{name}: freed at once, which takes long: {before} left");
            store.put("k", "v", 0, 3);
            let mut slices = 0;
            while store.entries_mut().reclaim(512) {
                slices += 1;
                store.invariants();
            }
            assert!(slices > 20, "{name}: {slices}");
            assert!(store.entries.stored_bytes() < 64 << 10, "{name}: {}", store.entries.stored_bytes());
            assert_eq!(store.len(), 1);
            store.invariants();
        }
    }

    #[test]
    fn versions_are_minted_and_seen_without_data() {
        let mut store = replicated(1);
        let seen = Version { hlc: Hlc::new(1_400, 3), node: 2 };
        assert!(store.entries_mut().observe(Version { hlc: Hlc::new(1_501, 0), node: 2 }, 1_000).is_err());
        assert_eq!(store.entries_mut().mint(1_000).hlc, Hlc::new(1_000, 0), "what was refused has not moved the clock");
        store.entries_mut().observe(seen, 1_000).unwrap();
        store.set_node(77);
        let minted = store.entries_mut().mint(1_000);
        assert!(minted > seen && minted.node == 77, "{minted:?}");
        assert!(store.is_empty());
    }

    #[test]
    fn a_dropped_shard_is_as_new_and_can_be_filled_again() {
        let (mut a, mut b) = (small(1), small(2));
        for n in 0..6000 {
            let key = if n < 3000 { format!("{{tag}}{n}") } else { format!("k{n}") };
            a.put(&key, &"v".repeat(100), if n % 5 == 0 { 1 << 40 } else { 0 }, 10);
            if n % 7 == 0 {
                a.del(&key, 10);
            }
        }
        for shard in a.owned().map(ShardId) {
            copy(&mut a, &mut b, shard, 20);
        }
        let shard = a.keyspace().shard(a.locate(b"{tag}"));
        let floor = Version { hlc: Hlc::new(5, 0), node: 0 };
        b.purge_below(shard, floor, KeyHash(0), usize::MAX).unwrap();
        let memory = b.memory_bytes();
        let writes = b.stats().writes;
        let mut slices = 1;
        while b.drop_shard(shard, 100).unwrap() {
            slices += 1;
            b.invariants();
        }
        assert!(slices > 3, "{slices}");
        assert!(b.memory_bytes() < memory * 6 / 10, "{} of {memory} left", b.memory_bytes());
        assert_eq!(
            (b.entries().digest(shard), b.entries().tombstones(shard), b.entries().tombstone_floor(shard)),
            Default::default()
        );
        assert_eq!(b.stats().writes, writes, "nothing was written");
        let differ = |a: &Store, b: &Store| {
            (0..32).filter(|&at| a.entries().digest(ShardId(at)) != b.entries().digest(ShardId(at))).count()
        };
        assert_eq!(differ(&a, &b), 1, "the other shards are as before");
        copy(&mut a, &mut b, shard, 30);
        assert_eq!(a.digests(), b.digests());
        b.invariants();
    }
}

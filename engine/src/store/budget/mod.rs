//! The memory budget: whether there is room for a write, and which entries must go for it. It removes none itself.
//!
//! A local write is refused at the limit. An entry from another replica, and a rename to a longer key, may exceed
//! it by the headroom: replicas fill unevenly, and one that refused entries that the others have would diverge.
//! Deletes are accepted at the limit, and on a full disk as long as the log has room for them.
//! No write ends above the headroom because its value is
//! large, and a value that is larger than the whole limit is refused before anything is evicted for it.
//!
//! Before a write is refused, memory that is waiting to be freed is freed. With an eviction policy, entries are
//! evicted before that (`victims.rs`), and all writes may use the headroom.
//!
//! The primary of a replicated log may have a lower limit than its own, that of a replica (`shares.rs`).
//!
//! Not here: room on disk (`disk.rs`), the removals (`store/eviction.rs`), and how memory is allocated (the arena).

mod disk;
mod horizon;
mod locks;
mod shares;
mod victims;

use std::sync::Arc;

use crate::evict::EvictionPolicy;
use crate::hash::{KeyHash, Keyspace};
use crate::record::MAX_KEY_LEN;
#[cfg(doc)]
use crate::store::StoreStats;
use crate::store::pool::{PoolMember, ResultLimit};
use crate::store::tiers::has_values_to_move;
use crate::store::{StoreConfig, StoreError, StoredEntries};
use victims::Eviction;

pub(super) use disk::BudgetBeforeDryRun;
pub use disk::LiftedLimits;
pub(super) use victims::BUCKET;

/// Entries freed before a write that found memory full checks again.
pub(super) const RECLAIMED_AT_ONCE: usize = 512;

/// Most bytes that a record and its place in a table take besides key and value.
const BESIDES_VALUE: usize = 48;

/// Size of the headroom, as a divisor of the memory limit.
pub(super) const HEADROOM: u64 = 16;
/// A write that begins below the limit may end so far above it, however small the headroom is.
const LEAST_HEADROOM: u64 = 64 << 10;
/// Work that has begun to free memory may end so many headrooms above the limit.
const HEADROOMS_TO_FINISH: u64 = 2;
/// The same for any transaction in a cache, which evicts afterwards.
const HEADROOMS_OF_CACHE: u64 = 4;
/// Bytes of overdraft for each byte of a request.
const OVERDRAFT_FACTOR: usize = 4;

/// What the limits of a store come from besides its settings, and what they are. In a limit, 0 means none.
#[derive(Clone, Copy, Debug, Default)]
struct MemoryBounds {
    /// See [`MemoryBudget::set_taken`].
    taken: u64,
    /// See [`MemoryBudget::pooled_limit`].
    pooled: Option<u64>,
    /// See [`MemoryBudget::share_limit`].
    shared: Option<(u64, u64)>,
    /// `max_memory`, or the lower limit of a replica.
    most: u64,
    /// What the headroom is a part of: the same, but the claims of other cores do not lower it.
    usual: u64,
    /// The use at which eviction stops.
    evicts_to: u64,
}

/// Most bytes of a key and its value under this memory limit.
fn largest_entry(max_memory: u64) -> usize {
    if max_memory == 0 { usize::MAX } else { usize::try_from(max_memory).unwrap_or(usize::MAX) }
}

/// What a write that does not simply fit must do, unless it is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoomVerdict {
    Granted,
    /// It may be done if eviction makes room for so many bytes.
    EvictFor(u64),
}

/// The part of [`StoreStats`] that a budget counts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BudgetCounts {
    pub(super) evicted: u64,
    pub(super) refused: u64,
    pub(super) refused_by_disk: u64,
}

/// The room of one store, in memory and on disk.
#[derive(Debug)]
pub struct MemoryBudget {
    /// Bytes in use at which local writes are refused: `max_memory` minus what other parts of the process use
    /// above their share. 0 = no limit.
    limit: u64,
    max_memory: u64,
    policy: EvictionPolicy,
    bounds: MemoryBounds,
    pool: Option<PoolMember>,
    /// The limit on results of the store that this one works for.
    lent_results: Option<Arc<ResultLimit>>,
    /// Leaderless replicas rely on equal limits, so the pool does not change theirs.
    has_equal_replicas: bool,
    /// See [`MemoryBudget::take_claim`].
    has_claimed: bool,
    max_value: usize,
    /// Longest value of a local write; `max_value` at most.
    longest_write: usize,
    /// Most bytes of a key and its value: more would not fit an empty store.
    largest_entry: usize,
    /// See [`MemoryBudget::grant_overdraft`].
    overdraft: usize,
    /// See [`MemoryBudget::grant_rest`].
    grants_rest: bool,
    /// See [`Store::without_limits`](crate::store::Store::without_limits).
    is_unlimited: bool,
    /// Bytes that frozen views keep alive, as far as they count, and those of indexes.
    viewed: usize,
    indexed: usize,
    /// Their sum, which each write needs.
    besides_entries: usize,
    /// Writes that need room on disk are refused.
    disk_full: bool,
    /// See [`MemoryBudget::hold_upkeep`].
    holds_upkeep: bool,
    /// Bytes that removals may still add to the log.
    removal_room: u64,
    is_tiered: bool,
    first_shard: u16,
    eviction: Eviction,
    counts: BudgetCounts,
}

/// The limits.
impl MemoryBudget {
    pub(super) fn new(config: &StoreConfig, entries: &mut StoredEntries) -> MemoryBudget {
        let mut budget = MemoryBudget {
            limit: config.max_memory,
            max_memory: config.max_memory,
            policy: config.eviction,
            bounds: MemoryBounds::default(),
            pool: None,
            lent_results: None,
            has_equal_replicas: config.keep_tombstones,
            has_claimed: false,
            max_value: config.max_value,
            longest_write: config.max_value,
            largest_entry: largest_entry(config.max_memory),
            overdraft: 0,
            grants_rest: false,
            is_unlimited: false,
            viewed: 0,
            indexed: 0,
            besides_entries: 0,
            disk_full: false,
            holds_upkeep: false,
            removal_room: u64::MAX,
            is_tiered: entries.is_tiered(),
            first_shard: config.owned.start,
            eviction: Eviction::new(config.owned.len()),
            counts: BudgetCounts::default(),
        };
        budget.set_policy(entries, config.eviction, config.keyspace.seed);
        budget
    }

    /// Bytes in use: by the entries, by frozen views, by indexes, and by eviction itself.
    #[inline]
    pub(super) fn memory_bytes(&self, entries: &StoredEntries) -> usize {
        entries.stored_bytes() + self.besides_entries + self.eviction.memory_bytes()
    }

    /// Sets how many bytes of frozen views count as used.
    pub(super) fn set_viewed(&mut self, entries: &StoredEntries, bytes: usize) {
        self.viewed = bytes;
        self.count_besides_entries(entries);
    }

    /// The same for indexes.
    pub(super) fn set_indexed(&mut self, entries: &StoredEntries, bytes: usize) {
        self.indexed = bytes;
        self.count_besides_entries(entries);
    }

    /// The bytes that count for indexes.
    pub fn index_bytes(&self) -> usize {
        self.indexed
    }

    fn count_besides_entries(&mut self, entries: &StoredEntries) {
        if std::mem::replace(&mut self.besides_entries, self.viewed + self.indexed) < self.besides_entries {
            self.look_for_room_if_over(entries);
        }
    }

    /// An index follows writes that were let in already, so it gets more headroom than they do.
    pub(super) fn has_room_for_index(&mut self, entries: &StoredEntries, foreseen: usize) -> bool {
        if self.max_memory == 0 {
            return true;
        }
        self.draw_on_pool(entries, 0);
        let most = self.pooled_limit().saturating_add(HEADROOMS_OF_CACHE * (self.max_memory / HEADROOM));
        self.memory_bytes(entries).saturating_sub(foreseen) as u64 <= most
    }

    pub(super) fn set_max_memory(&mut self, bytes: u64) {
        (self.max_memory, self.bounds.taken, self.bounds.pooled) = (bytes, 0, None);
        self.derive_limits();
        self.largest_entry = largest_entry(bytes);
        self.look_for_room();
    }

    /// Sets how many bytes of the limit something else uses. Local writes cannot use them. Entries from other
    /// replicas still can.
    pub fn set_taken(&mut self, bytes: u64) {
        self.bounds.taken = bytes;
        self.derive_limits();
    }

    /// See [`MemoryBudget::set_taken`].
    pub fn taken_bytes(&self) -> u64 {
        self.bounds.taken
    }

    /// Called when one of the things has changed that the limits come from.
    fn derive_limits(&mut self) {
        let max = self.pooled_limit();
        // Zero would mean no limit.
        let limit = if max == 0 { 0 } else { max.saturating_sub(self.bounds.taken).max(1) };
        let lower = |own: u64, shared: u64| match (own, shared) {
            (_, u64::MAX) => own,
            (0, _) => shared.max(1),
            _ => own.min(shared.max(1)),
        };
        (self.limit, self.bounds.most, self.bounds.evicts_to) = match self.bounds.shared {
            None => (limit, max, max),
            Some((most, _)) if self.is_tiered => (lower(limit, most), lower(max, most), lower(max, most)),
            Some((most, _)) if self.policy == EvictionPolicy::NoEviction => (lower(limit, most), lower(max, most), 0),
            Some((most, evicts_to)) => (lower(limit, most.min(evicts_to)), lower(max, most), lower(0, evicts_to)),
        };
        let even = if self.is_tiered || self.policy == EvictionPolicy::NoEviction { max } else { self.max_memory };
        self.bounds.usual = lower(max.max(even), self.bounds.shared.map_or(u64::MAX, |(most, _)| most));
    }

    /// The memory limit, or a replica's if that is lower; 0 = none.
    pub fn limit_in_force(&self) -> u64 {
        self.bounds.most
    }

    /// The memory limit; 0 = none.
    pub fn max_memory(&self) -> u64 {
        self.max_memory
    }

    #[inline]
    fn is_over(&self, entries: &StoredEntries, limit: u64) -> bool {
        limit != 0 && self.memory_bytes(entries) as u64 >= limit
    }

    #[cold]
    fn make_room(&mut self, entries: &mut StoredEntries, limit: u64) -> bool {
        while self.is_over(entries, limit) {
            if !entries.reclaim(RECLAIMED_AT_ONCE) && !entries.tidy(RECLAIMED_AT_ONCE) {
                return !self.is_over(entries, limit);
            }
        }
        true
    }

    /// Whether the limit is reached now, before anything is freed.
    #[inline]
    pub(super) fn is_reached(&mut self, entries: &StoredEntries) -> bool {
        self.draw_on_pool(entries, 0);
        self.is_over(entries, self.limit)
    }

    /// Frees memory that no entry needs, until the use is below the limit. Returns whether it is.
    pub(super) fn free_below_limit(&mut self, entries: &mut StoredEntries) -> bool {
        self.make_room(entries, self.limit)
    }

    /// Whether so many bytes more would end within the headroom.
    pub(super) fn fits_headroom(&self, entries: &StoredEntries, takes: u64) -> bool {
        self.memory_bytes(entries) as u64 + takes <= self.limit_and_headroom()
    }

    pub(super) fn counts(&self) -> BudgetCounts {
        self.counts
    }

    pub(super) fn reset_counts(&mut self) {
        self.counts = BudgetCounts::default();
    }
}

/// What a write asks.
impl MemoryBudget {
    /// Sets the longest value that a local write may make, if that is below [`super::StoreConfig::max_value`]. Entries
    /// from disk and from other replicas may be longer.
    pub fn set_longest_write(&mut self, bytes: usize) {
        self.longest_write = bytes.min(self.max_value);
    }

    /// Makes this budget refuse the values that `other` can never hold, without a memory limit of its own.
    pub fn refuse_as(&mut self, other: &MemoryBudget) {
        (self.longest_write, self.largest_entry) = (other.longest_write, other.largest_entry);
    }

    /// The length above which no value can be written, however empty the store is.
    pub fn longest_value(&self) -> usize {
        self.longest_write.min(self.largest_entry)
    }

    /// Checks whether a local write of that key and value could succeed in an empty store.
    #[inline]
    pub(crate) fn check_write(&mut self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        if self.most_bytes_of(key.len(), value_len).is_none() {
            return self.refuse_write(key, value_len);
        }
        Ok(())
    }

    #[cold]
    fn refuse_write(&mut self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        if key.len() > MAX_KEY_LEN {
            return Err(StoreError::KeyTooLong);
        }
        if value_len > self.longest_write {
            return Err(StoreError::ValueTooLong);
        }
        self.refuse_unless(false)
    }

    /// Whether a key and a value of so many bytes together can be written without further ado.
    #[inline]
    pub(super) fn fits(&self, entries: &StoredEntries, bytes: usize) -> bool {
        !self.disk_full
            && (self.limit == 0 || (self.memory_bytes(entries) + bytes + BESIDES_VALUE) as u64 <= self.limit)
    }

    /// The same, with what the pool can give.
    pub(super) fn fits_with_pool(&mut self, entries: &mut StoredEntries, bytes: usize) -> bool {
        if !self.fits(entries, bytes) {
            self.draw_on_pool(entries, bytes + BESIDES_VALUE);
        }
        self.fits(entries, bytes)
    }

    /// The most memory that a key and a value of these lengths take; `None` if even an empty store refuses them.
    #[inline]
    pub(super) fn most_bytes_of(&self, key: usize, value: usize) -> Option<usize> {
        let is_allowed = key <= MAX_KEY_LEN && value <= self.longest_write && key + value <= self.largest_entry;
        is_allowed.then_some(key + value + BESIDES_VALUE)
    }

    /// Decides on a write of so many bytes that does not [fit](MemoryBudget::fits).
    pub(super) fn admit_when_full(
        &mut self,
        entries: &mut StoredEntries,
        (hash, key): (KeyHash, &[u8]),
        bytes: usize,
    ) -> Result<RoomVerdict, StoreError> {
        if self.disk_full {
            return Err(self.refuse_for_disk());
        }
        let most = bytes + BESIDES_VALUE;
        self.draw_on_pool(entries, most);
        if (self.memory_bytes(entries) + most) as u64 <= self.limit {
            return Ok(RoomVerdict::Granted);
        }
        self.refuse_unless(bytes <= self.largest_entry)?;
        let gives = entries.facts(hash, key).map_or(0, |replaced| replaced.footprint);
        let takes = most.saturating_sub(gives) as u64;
        if self.overdraw(takes as usize) {
            return Ok(RoomVerdict::Granted);
        }
        if self.evicts() {
            return Ok(RoomVerdict::EvictFor(takes));
        }
        self.admit_growth(entries, takes).map(|()| RoomVerdict::Granted)
    }

    /// Takes so many bytes from the overdraft, if it has them.
    fn overdraw(&mut self, takes: usize) -> bool {
        let is_covered = self.overdraft > takes;
        if is_covered {
            self.overdraft -= takes;
            if self.evicts() {
                self.owe_room();
            }
        }
        is_covered
    }

    /// Admits a write that begins below the limit, and ends within the headroom.
    fn admit_growth(&mut self, entries: &mut StoredEntries, takes: u64) -> Result<(), StoreError> {
        let end = self.limit_and_headroom().max(self.bounds.most.saturating_add(LEAST_HEADROOM));
        // Zero would mean no limit.
        self.admit_within(entries, self.limit.min(end.saturating_sub(takes)).max(1))
    }

    /// The most memory that keys with so many bytes each take beyond what they replace.
    pub(super) fn growth_by<'a>(
        entries: &mut StoredEntries,
        writes: impl Iterator<Item = (&'a [u8], usize)>,
        keyspace: Keyspace,
    ) -> usize {
        let mut gives = |key| entries.facts(keyspace.locate(key), key).map_or(0, |replaced| replaced.footprint);
        writes.map(|(key, bytes)| (bytes + BESIDES_VALUE).saturating_sub(gives(key))).sum()
    }

    /// Decides on a write by which the stores of a pool grow together. Each alone would count on all that is free.
    pub(super) fn admit_in_pool(&mut self, entries: &mut StoredEntries, takes: usize) -> Result<(), StoreError> {
        if self.evicts() || self.disk_full || self.fits_with_pool(entries, takes) || self.bounds.pooled.is_none() {
            return Ok(());
        }
        self.admit_growth(entries, takes as u64)
    }

    /// Decides on several keys with so many bytes each, as on one write. A tiered store makes room for each later.
    pub(super) fn admit_all<'a>(
        &mut self,
        entries: &mut StoredEntries,
        writes: impl Iterator<Item = (&'a [u8], usize)> + Clone,
        keyspace: Keyspace,
    ) -> Result<RoomVerdict, StoreError> {
        let most = writes.clone().map(|(_, bytes)| bytes + BESIDES_VALUE).sum();
        let has_room = self.evicts() && (self.is_tiered || self.fits_headroom(entries, most as u64));
        if self.disk_full || has_room || self.fits(entries, most) {
            return Ok(RoomVerdict::Granted);
        }
        self.draw_on_pool(entries, most);
        let takes = MemoryBudget::growth_by(entries, writes, keyspace);
        if self.overdraft > takes {
            return Ok(RoomVerdict::Granted);
        }
        match self.evicts() {
            true => self.refuse_unless(takes <= self.largest_entry).map(|()| RoomVerdict::EvictFor(takes as u64)),
            false => self.admit_growth(entries, takes as u64).map(|()| RoomVerdict::Granted),
        }
    }

    /// Sets whether a command has begun to write, and must not end halfway: nothing is refused for lack of memory.
    pub fn grant_rest(&mut self, grants: bool) {
        self.grants_rest = grants;
    }

    /// Decides on an entry of so many bytes from another replica, which may use the headroom.
    pub(super) fn admit_copy(&mut self, entries: &mut StoredEntries, bytes: usize) -> Result<(), StoreError> {
        self.refuse_unless(bytes <= self.largest_entry)?;
        self.admit_within(entries, self.limit_and_headroom())
    }

    /// Decides on a write whose records take `takes` bytes and free `gives` bytes. It is always accepted if it needs no
    /// more memory than before. If it needs more, it may use the headroom.
    pub(super) fn admit_exchange(
        &mut self,
        entries: &mut StoredEntries,
        takes: usize,
        gives: usize,
    ) -> Result<RoomVerdict, StoreError> {
        // The value is appended to the log again, however much memory it frees.
        if self.disk_full {
            return Err(self.refuse_for_disk());
        }
        if self.bounds.most == 0 || takes <= gives {
            return Ok(RoomVerdict::Granted);
        }
        let more = (takes - gives) as u64;
        if !self.fits_headroom(entries, more) && self.overdraw(takes - gives) {
            return Ok(RoomVerdict::Granted);
        }
        if self.evicts() {
            return Ok(RoomVerdict::EvictFor(more));
        }
        // Zero would mean no limit.
        self.admit_within(entries, self.limit_and_headroom().saturating_sub(more).max(1)).map(|()| RoomVerdict::Granted)
    }

    /// Lets the transaction or script that begins now exceed the limit, if there is one, and the backend does
    /// not move values to disk instead. Returns false, and grants nothing, while the use is above the headroom.
    pub(super) fn grant_overdraft(&mut self, entries: &StoredEntries, request_bytes: usize) -> bool {
        if self.limit == 0 || self.is_tiered {
            return true;
        }
        let is_within = !self.is_over(entries, self.limit_and_headroom());
        if is_within {
            self.overdraft =
                request_bytes.saturating_mul(OVERDRAFT_FACTOR).saturating_add((self.bounds.usual / HEADROOM) as usize);
            if self.evicts() {
                self.overdraft = self.overdraft.max(self.room_beyond_limit(entries, HEADROOMS_OF_CACHE) as usize);
            }
        }
        is_within
    }

    /// Whether the running transaction may be refused a growth of so many bytes.
    #[inline]
    pub(super) fn may_refuse(&self, entries: &StoredEntries, bytes: usize) -> bool {
        let can_move_values = || self.is_tiered && has_values_to_move(entries, self.max_memory);
        self.limit != 0 && self.overdraft <= bytes && (bytes > self.largest_entry || !can_move_values())
    }

    /// How many bytes work that has begun to free memory may still take.
    pub(super) fn room_to_finish(&self, entries: &StoredEntries) -> u64 {
        self.room_beyond_limit(entries, HEADROOMS_TO_FINISH)
    }

    /// What is left of so many headrooms. All cores of a pool count together.
    fn room_beyond_limit(&self, entries: &StoredEntries, headrooms: u64) -> u64 {
        let used = self.memory_bytes(entries) as u64;
        let (whole, excess) = match self.pool.as_ref().filter(|_| self.bounds.pooled.is_some()) {
            Some(pool) => pool.limit_and_excess(used, self.max_memory),
            None => (self.bounds.most, 0),
        };
        let allowed = headrooms * (whole / HEADROOM).max(LEAST_HEADROOM);
        let excess = excess.max(used.saturating_sub(self.bounds.most));
        if self.disk_full { 0 } else { allowed.saturating_sub(excess) }
    }

    /// Makes that the overdraft of the running script.
    pub(super) fn grant_to_finish(&mut self, entries: &StoredEntries) {
        self.overdraft = self.overdraft.max(self.room_to_finish(entries) as usize);
    }

    pub(super) fn end_overdraft(&mut self) {
        self.overdraft = 0;
    }

    pub(super) fn refuse_unless(&mut self, may: bool) -> Result<(), StoreError> {
        let may = may || self.grants_rest || self.is_unlimited;
        self.counts.refused += u64::from(!may);
        if may { Ok(()) } else { Err(StoreError::OutOfMemory) }
    }

    fn admit_within(&mut self, entries: &mut StoredEntries, limit: u64) -> Result<(), StoreError> {
        if self.disk_full {
            return Err(self.refuse_for_disk());
        }
        let may = !self.is_over(entries, limit) || self.make_room(entries, limit);
        self.refuse_unless(may)
    }

    fn limit_and_headroom(&self) -> u64 {
        self.bounds.most.saturating_add(self.bounds.usual / HEADROOM)
    }
}

//! Eviction: how a full store makes room for a write.
//!
//! ```text
//!   a write ─▶ does it fit the limit? ──────▶ yes: done
//!               │ no: evict, at most 64 entries
//!               ▼
//!              does it fit the headroom? ───▶ yes: done, above the limit for now
//!               │ no                              │
//!               ▼                                 ▼
//!              refused: OutOfMemory ──────▶ between requests slices free the rest, and room for such a write
//! ```
//!
//! So a large value does not have to wait until thousands of small ones are evicted. A hand moves around the
//! buckets of all tables, and the sample is taken from the buckets at the hand. So each entry is examined as often
//! as any other, however uneven the shards are.
//!
//! Shards that have copies on other nodes are left alone, except by the primary of a replicated log: a copy that
//! dropped an entry would differ from the others. Tombstones are never evicted. Entries that were read from disk may be
//! spared, too: they are known by their versions, which are older than any made since.
//!
//! The backend `tiered` evicts only values: they go to disk, and their entries stay (`tiers.rs`). Nothing is lost, so a
//! write that does not fit the headroom evicts as many as it needs, and is not refused.
//!
//! Not here: which entries of a sample are evicted ([`crate::evict`]).

use super::entries::ShardBooks;
use super::tiers::has_values_to_move;
use super::{RemovalCause, ShardRole, Store};
use crate::Millis;
use crate::backend::{Backend, TableHand, can_leave};
use crate::evict::{EvictableEntry, EvictionPolicy, GhostPrints, LEAVING, READS_OF_GHOST, SAMPLE};
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::hot::splitmix;
use crate::record::Record;

/// Most entries that one write evicts.
pub(super) const VICTIMS_OF_WRITE: usize = 64;
/// If more than this part of the limit is free (a 1024th), no more entries of a sample are evicted. So large
/// values go one by one.
const ROOM_AHEAD: u32 = 10;
/// Entries moved instead of evicting one, if memory between entries is idle.
const MOVED_AT_ONCE: usize = 8;
/// Search budget for the entries that one write evicts. An empty table costs one, a bucket with entries
/// [`BUCKET`].
const SEARCH_OF_WRITE: usize = 8192;
const BUCKET: usize = 8;
/// The same for the next value that must go to disk. It ends a search among millions of keys for a few long values.
const SEARCH_FOR_VALUES: usize = 64 * SEARCH_OF_WRITE;
/// Attempts that free nothing before a write stops to make room.
const FRUITLESS: usize = 64;
/// The same for each entry that a slice may evict.
const SEARCH_OF_SLICE: usize = 8 * BUCKET;
/// Bytes of values that one slice moves to disk. They are compressed, which takes half a millisecond.
const MOVED_OF_SLICE: usize = 256 << 10;
/// Most buckets that are prefetched for the next sample. It takes four, or more where most values are on disk.
const BUCKETS_AHEAD: usize = 64;
/// After this search cost a sample is used as it is, unless it is empty.
const SEARCH_OF_SAMPLE: usize = 64 * BUCKET;
/// Evictions between two adjustments of the room for ghosts.
const FITTED_EVERY: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// Whether it may evict from any shard.
    pub(super) is_on: bool,
    /// Number of owned shards that are left alone.
    shared: usize,
    /// By shard: whether other nodes hold copies of it, or may.
    pub(super) is_shared: Vec<bool>,
    /// Eviction is paused: writes may use only the headroom.
    is_held: bool,
    /// Whether the limit is exceeded, or a write was refused for lack of room.
    pub(super) is_owing: bool,
    /// The latest time in the entries that were read from disk, if there were any.
    pub(super) restored: Option<Hlc>,
    spares_restored: bool,
    /// See [`Store::sample_reads`].
    pub(super) samples_reads: bool,
    /// Bytes of a refused write, in case the client tries again.
    wanted: u64,
    chance: u64,
    hand: TableHand,
    ghosts: GhostPrints,
    /// From the last search, kept to reuse their memory.
    sample: Vec<EvictableEntry>,
    leaving: Vec<usize>,
    keys: [Vec<u8>; LEAVING],
}

impl Eviction {
    pub(super) fn new(shards: usize) -> Eviction {
        Eviction { is_shared: vec![false; shards], ..Eviction::default() }
    }

    /// Bytes that eviction itself uses.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.ghosts.memory_bytes()
    }

    /// The next random number of the whole range.
    fn draw(&mut self) -> u64 {
        splitmix(&mut self.chance)
    }
}

/// What is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    Entries,
    /// Entries that were written after this time.
    EntriesAfter(Hlc),
    /// Values, which stay on disk.
    Values,
    /// The same, but nothing can be written: only those that are there already.
    CleanValues,
}

impl Leaving {
    #[inline]
    fn takes(self, record: &Record) -> bool {
        match self {
            Leaving::Entries => true,
            Leaving::EntriesAfter(time) => record.meta().version.hlc > time,
            Leaving::Values => can_leave(record),
            Leaving::CleanValues => can_leave(record) && record.place().is_some(),
        }
    }
}

/// The data of a record that the choice needs; `None` if it may not be evicted.
#[inline]
fn evictable(record: &Record, policy: EvictionPolicy, leaving: Leaving) -> Option<EvictableEntry> {
    let entry = leaving.takes(record).then(|| record.meta())?;
    let seen = EvictableEntry { reads: record.uses(), written: entry.version, expires_at: entry.expires_at };
    (!entry.tombstone && policy.takes(&seen)).then_some(seen)
}

impl Store {
    /// Sets the policy for a full store.
    pub fn set_eviction(&mut self, policy: EvictionPolicy) {
        self.config.eviction = policy;
        // The seed of the keys is random enough.
        self.eviction.chance = self.config.keyspace.seed;
        self.derive_limits();
        self.switch_eviction();
    }

    /// Sets which shards have copies on other nodes. These are left alone. By default no shard has copies.
    pub fn set_shared(&mut self, is_shared: impl Fn(ShardId) -> bool) {
        // Moving a value to disk changes nothing for other nodes.
        let (first, is_tiered) = (self.config.owned.start, self.entries.is_tiered());
        for (at, shared) in (first..).zip(&mut self.eviction.is_shared) {
            *shared = !is_tiered && is_shared(ShardId(at));
        }
        self.eviction.shared = self.eviction.is_shared.iter().filter(|shared| **shared).count();
        self.switch_eviction();
    }

    /// As [`Store::set_shared`], for one shard.
    pub(super) fn leave_alone(&mut self, shard: ShardId, is_shared: bool) {
        // Each replica chooses for itself which values go to disk.
        let is_shared = is_shared && !self.entries.is_tiered();
        let was_shared =
            std::mem::replace(&mut self.eviction.is_shared[usize::from(shard.0 - self.config.owned.start)], is_shared);
        self.eviction.shared = self.eviction.shared + usize::from(is_shared) - usize::from(was_shared);
        self.switch_eviction();
    }

    /// Called when changes of a primary have taken memory.
    #[inline]
    pub(super) fn look_for_room_if_over(&mut self) {
        self.eviction.is_owing |= self.eviction.is_on && !self.has_room(0);
    }

    /// Sets whether the entries that were read from disk are safe from eviction, until they are written again.
    pub fn spare_restored(&mut self, spares: bool) {
        self.eviction.spares_restored = spares;
        self.look_for_room();
    }

    /// The policy in force.
    fn policy(&self) -> EvictionPolicy {
        if self.entries.is_tiered() { EvictionPolicy::AllkeysLfu } else { self.config.eviction }
    }

    pub(super) fn switch_eviction(&mut self) {
        let (policy, shared) = (self.policy(), self.eviction.shared);
        let Some(tables) = self.entries.in_memory_mut() else { return };
        self.eviction.is_on = policy != EvictionPolicy::NoEviction && shared < self.eviction.is_shared.len();
        let samples = self.eviction.samples_reads && policy.counts_reads();
        tables.counts_uses = tables.is_tiered() || self.eviction.is_on && policy.counts_reads() || samples;
        tables.read_samples = samples.then(|| tables.read_samples.take().unwrap_or_default());
        self.eviction.is_owing = self.eviction.is_on;
        if !tables.counts_uses {
            self.eviction.ghosts = GhostPrints::default();
        }
    }

    /// A random number for a command that picks elements.
    pub fn draw(&mut self) -> u64 {
        self.eviction.draw()
    }

    /// Pauses eviction, or ends the pause: during a transaction no command may find fewer keys than the first one.
    pub fn hold_eviction(&mut self, is_held: bool) {
        self.eviction.is_held = is_held;
    }

    /// Whether [`Store::evict`] has something to do.
    #[inline]
    pub fn owes_room(&self) -> bool {
        self.eviction.is_owing
    }

    /// Called when the memory limit has changed.
    pub(super) fn look_for_room(&mut self) {
        self.eviction.is_owing = self.eviction.is_on;
    }

    /// Frees the memory that writes have taken above the limit, and room for a refused write. Evicts at most
    /// `entries` entries. Returns whether there is more to do.
    pub fn evict(&mut self, now: Millis, entries: usize) -> bool {
        if !self.eviction.is_owing || !self.has_room_for_removals() {
            return false;
        }
        self.settle(now);
        let mut search = entries * SEARCH_OF_SLICE;
        let least = if self.entries.is_tiered() { self.memory_bytes().saturating_sub(MOVED_OF_SLICE) } else { 0 };
        for round in 0..entries.div_ceil(LEAVING) {
            if self.memory_bytes() < least {
                break;
            }
            if self.has_room(self.eviction.wanted) || !self.free_some(None, &mut search, now) {
                if search == 0 && round > 0 {
                    // The tables are sparse, not empty: the next slice goes on.
                    return true;
                }
                (self.eviction.is_owing, self.eviction.wanted) = (false, 0);
                return false;
            }
        }
        true
    }

    /// Makes room for `takes` more bytes, without evicting the key `written`. Returns whether the write may be
    /// done.
    pub(super) fn evict_for(&mut self, takes: u64, written: Option<KeyHash>, now: Millis) -> bool {
        if self.entries.is_tiered() {
            return self.move_values_for(takes, written, now);
        }
        let (before, mut search) = (self.used_bytes(), SEARCH_OF_WRITE);
        // One sample less than a write may take: the last one is taken below.
        for _ in 1..if self.eviction.is_held { 0 } else { VICTIMS_OF_WRITE / LEAVING } {
            if self.has_room(takes) || !self.free_some(written, &mut search, now) {
                break;
            }
        }
        if self.has_room(takes) {
            return true;
        }
        self.eviction.is_owing = true;
        if self.memory_bytes() as u64 + takes <= self.limit_and_headroom() {
            return true;
        }
        // After the limit was lowered, memory is far above it for a while. A write goes on if it frees more than it
        // takes.
        if !self.eviction.is_held {
            self.evict_some(written, &mut search, now);
        }
        if before.saturating_sub(self.used_bytes()) as u64 > takes {
            return true;
        }
        // No room is freed for a write that needs most of the store.
        if takes <= self.bounds.most / 2 {
            self.eviction.wanted = self.eviction.wanted.max(takes);
        }
        false
    }

    /// As [`Store::evict_for`], where values go to disk. If the headroom is too small, it makes all the room that is
    /// needed, also during a transaction.
    fn move_values_for(&mut self, takes: u64, written: Option<KeyHash>, now: Millis) -> bool {
        let fits = |store: &Store| store.memory_bytes() as u64 + takes <= store.limit_and_headroom();
        let must = !fits(self);
        let (mut search, mut samples, mut fruitless) =
            if must { (SEARCH_FOR_VALUES, usize::MAX, 0) } else { (SEARCH_OF_WRITE, VICTIMS_OF_WRITE / LEAVING, 0) };
        if takes > 0 {
            self.tiers.retry_writing();
        }
        while !self.has_room(takes) && fruitless < FRUITLESS && samples > 0 {
            let (before, was_stuck) = (self.used_bytes(), self.tiers.is_stuck());
            if !self.free_idle() {
                samples -= 1;
                if (!has_values_to_move(&self.entries, self.max_memory())
                    || !self.evict_some(written, &mut search, now))
                    && was_stuck == self.tiers.is_stuck()
                {
                    break;
                }
            } else if must {
                // Idle memory is freed slab by slab, after many moves. They come to an end.
                continue;
            }
            fruitless = if self.used_bytes() < before { 0 } else { fruitless + 1 };
            if must && fruitless == 0 {
                search = SEARCH_FOR_VALUES;
            }
        }
        let has_room = self.has_room(takes);
        self.eviction.is_owing |= !has_room;
        has_room || fits(self)
    }

    /// Memory of the store without what grows when records go: the idle space between them, and the ghosts.
    fn used_bytes(&self) -> usize {
        let Some(tables) = self.entries.in_memory() else { return 0 };
        self.memory_bytes().saturating_sub(tables.idle_bytes() + self.eviction.memory_bytes())
    }

    /// Counts only data: with client buffers included, clients that read much would empty the store.
    pub(super) fn has_room(&self, takes: u64) -> bool {
        let limit = self.bounds.evicts_to;
        limit == 0 || self.memory_bytes() as u64 + takes <= limit
    }

    /// Evicts a few entries, or moves some if that frees memory. False if there is nothing to evict.
    fn free_some(&mut self, spared: Option<KeyHash>, search: &mut usize, now: Millis) -> bool {
        self.free_idle() || self.evict_some(spared, search, now)
    }

    /// Frees some memory that no entry needs. False if there is none.
    fn free_idle(&mut self) -> bool {
        let Some(tables) = self.entries.in_memory_mut() else { return false };
        if tables.is_dropping() {
            tables.reclaim(MOVED_AT_ONCE);
            return true;
        }
        tables.idle_bytes() > 0 && tables.tidy(MOVED_AT_ONCE)
    }

    fn evict_some(&mut self, spared: Option<KeyHash>, search: &mut usize, now: Millis) -> bool {
        let random = self.eviction.draw();
        let (policy, kind) = match (self.entries.is_tiered(), self.disk_full || self.tiers.is_stuck()) {
            (false, _) => {
                let spared = self.eviction.restored.filter(|_| self.eviction.spares_restored);
                (self.config.eviction, spared.map_or(Leaving::Entries, Leaving::EntriesAfter))
            }
            (true, false) => (EvictionPolicy::AllkeysLfu, Leaving::Values),
            (true, true) => (EvictionPolicy::AllkeysLfu, Leaving::CleanValues),
        };
        let Some((tables, shards)) = self.entries.tables_and_books() else { return false };
        let Eviction { is_shared, hand, sample, leaving, keys, .. } = &mut self.eviction;
        let is_sharded = tables.is_sharded();
        let is_open =
            |table: usize| !is_sharded || (!is_shared[table] && (!policy.is_volatile() || shards[table].expiring > 0));
        let has_none = |(shard, is_shared): (&ShardBooks, &bool)| {
            *is_shared || 0 == if policy.is_volatile() { shard.expiring } else { shard.live }
        };
        // One table for all shards would yield samples of shared ones for ever.
        if (policy.is_volatile() || !is_sharded) && shards.iter().zip(&*is_shared).all(has_none) {
            return false;
        }
        sample.clear();
        let (mut from, mut steps, before) = (*hand, 0, *search);
        while sample.len() < SAMPLE
            && *search > 0
            && (sample.is_empty() || before - *search < SEARCH_OF_SAMPLE)
            && (steps == 0 || *hand != from)
        {
            let mut seen = 1;
            tables.look_into(hand, is_open, &mut |record| {
                seen = BUCKET;
                sample.extend(evictable(record, policy, kind));
            });
            *search = search.saturating_sub(seen);
            steps += 1;
        }
        let aging = policy.choose(sample, now, random, leaving);
        let (Some(first), Some(last)) = (leaving.first(), leaving.iter().max()) else { return false };
        let has_expired = !self.keeps_expired && matches!(sample[*first].expires_at, at if at != 0 && at <= now);
        let mut at = 0;
        for _ in 0..steps {
            if aging == 0 && at > *last {
                break;
            }
            tables.look_into(&mut from, is_open, &mut |record| {
                if evictable(record, policy, kind).is_none() {
                    return;
                }
                if let Some(which) = leaving.iter().position(|leaves| *leaves == at) {
                    keys[which].clear();
                    keys[which].extend_from_slice(record.key());
                    if kind == Leaving::Values && record.place().is_none() {
                        record.prefetch_whole();
                    }
                }
                record.set_uses(record.uses().saturating_sub(aging));
                at += 1;
            });
        }
        // Each record of the next sample costs a cache miss. Prefetched, the misses overlap, and nothing waits for
        // them.
        let mut ahead = *hand;
        for _ in 0..BUCKETS_AHEAD.min(steps) {
            tables.look_into(&mut ahead, is_open, &mut |record| record.prefetch());
        }
        let (keys, count) = (std::mem::take(keys), leaving.len());
        let mut gone = true;
        for (at, key) in keys[..count].iter().enumerate() {
            if at > 0 && self.has_room(self.bounds.most >> ROOM_AHEAD) {
                break;
            }
            let hash = self.locate(key);
            let shard = self.entries.shard_of(hash);
            if spared == Some(hash) || self.eviction.is_shared[usize::from(shard.0 - self.config.owned.start)] {
                continue;
            }
            gone &= match has_expired && self.recorder.role(shard) != ShardRole::Closed {
                true => self.expire(shard, hash, key, now).is_ok(),
                false if self.entries.is_tiered() => self.tiers.cool(&mut self.entries, hash, key),
                false => self.drop_entry(shard, hash, key),
            };
        }
        self.eviction.keys = keys;
        gone
    }

    /// Removes an entry and leaves only its ghost. False if the backend fails or the log has no room.
    fn drop_entry(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> bool {
        if self.admit_removal(key).is_err() {
            return false;
        }
        let Ok(was_there) = self.remove_recorded(RemovalCause::Evicted, shard, hash, key) else { return false };
        if was_there {
            self.observers.name_event(key, ["evicted", ""]);
        }
        if self.config.eviction.counts_reads() {
            if self.stats.evicted.is_multiple_of(FITTED_EVERY) {
                self.eviction.ghosts.fit(self.entries.stored());
            }
            self.eviction.ghosts.came(hash);
        }
        self.stats.evicted += 1;
        self.observers.note_eviction(&self.entries);
        true
    }

    /// Called when an entry was added. If it was evicted lately, it starts with some reads.
    #[inline]
    pub(super) fn welcome(&mut self, hash: KeyHash, key: &[u8]) {
        if self.eviction.ghosts.returns(hash)
            && let Some(tables) = self.entries.in_memory_mut()
        {
            tables.set_uses(hash, key, READS_OF_GHOST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{FILE_BACKEND, Registry};
    use crate::hlc::Version;
    use crate::journal::{Changes, JournalChange};
    use crate::record::Meta;
    use crate::store::testing::*;
    use crate::store::{StoreConfig, StoreError};
    use std::cell::RefCell;
    use std::rc::Rc;

    const LIMIT: u64 = 1 << 20;
    /// The limit, plus the growth of a table after an accepted write.
    const MOST: u64 = LIMIT + (16 << 10);

    fn cache(policy: EvictionPolicy) -> Store {
        let mut store = store(StoreConfig { max_memory: LIMIT, ..StoreConfig::default() });
        store.set_eviction(policy);
        store
    }

    fn write(store: &mut Store, key: &str, len: usize, expires_at: Millis) -> Result<(), StoreError> {
        store.set(store.locate(key.as_bytes()), key.as_bytes(), &vec![b'v'; len], expires_at, 1).map(drop)
    }

    fn has(store: &mut Store, key: &str) -> bool {
        store.exists(store.locate(key.as_bytes()), key.as_bytes(), 1)
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_full_store_takes_writes_for_ever_and_keeps_what_is_read() {
        for (policy, name) in EvictionPolicy::NAMES.into_iter().skip(1) {
            let mut store = cache(policy);
            let expires_at = |n: u64| if policy.is_volatile() { 1 << 40 | n } else { 0 };
            for n in 0..12_000 {
                assert_eq!(write(&mut store, &format!("k{n}"), 100, expires_at(n)), Ok(()), "{name}: {n}");
                store.read(&format!("k{}", n % 500), 1);
                assert!(store.memory_bytes() as u64 <= MOST, "{name}: {}", store.memory_bytes());
            }
            let (hot, last) = ((0..500).filter(|n| has(&mut store, &format!("k{n}"))).count(), store.len());
            assert!(last > 4000 && store.stats().evicted == 12_000 - last, "{name}: {last} left");
            match name {
                _ if policy.counts_reads() => assert!(hot > 495, "{name}: {hot} of 500 that are read"),
                "volatile-ttl" => assert_eq!(hot, 0, "they expire first"),
                _ => assert!(hot < 300, "{name}: {hot}"),
            }
            assert_eq!(store.stats().refused, 0);
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn of_what_nobody_reads_the_oldest_go() {
        let mut store = cache(EvictionPolicy::AllkeysLru);
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        let held = store.len() as usize;
        let newest = (20_000 - held / 2..20_000).filter(|n| has(&mut store, &format!("k{n}"))).count();
        assert!(newest > held / 2 * 95 / 100, "{newest} of the last {}", held / 2);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn small_writes_go_on_while_a_lowered_limit_is_reached() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        (0..6000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        store.set_max_memory(LIMIT / 5);
        for n in 0..2000 {
            assert_eq!(write(&mut store, &format!("new{n}"), 10, 0), Ok(()), "{n}");
        }
        assert!(store.memory_bytes() as u64 <= MOST / 5 + (16 << 10), "{}", store.memory_bytes());
    }

    /// Five large values in 256 tables: each sample must find all of them, or the newest one might be evicted.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn of_few_large_values_the_last_one_stays() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        for n in 0..200 {
            write(&mut store, &format!("k{n}"), 200_000, 0).unwrap();
            for _ in 0..9 {
                assert!(store.read(&format!("k{n}"), 1).is_some() || n < 5, "{n}");
                store.read(&format!("k{}", n / 7), 1);
            }
        }
        assert!((4..=5).contains(&store.len()), "{}", store.len());
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn policies_of_expiring_keys_refuse_when_there_are_none() {
        for (policy, name) in EvictionPolicy::NAMES.into_iter().filter(|(policy, _)| policy.is_volatile()) {
            for backend in ["memory", "memory-sharded"] {
                let config = StoreConfig { max_memory: LIMIT, ..StoreConfig::default() };
                let backend = Registry::default().make(backend, &config.backend()).unwrap();
                let mut store = Store::new(config, backend);
                store.set_eviction(policy);
                (0..20).for_each(|n| write(&mut store, &format!("brief{n}"), 100, 1 << 40).unwrap());
                let lasting = (0..30_000).position(|n| write(&mut store, &format!("k{n}"), 100, 0).is_err()).unwrap();
                assert_eq!(store.stats().evicted, 20, "{name}");
                assert_eq!((store.len(), store.stats().refused), (lasting as u64, 1), "{name}: no other has gone");
                let most = LIMIT + LIMIT / 16;
                assert!(store.memory_bytes() as u64 <= most, "{} above {most}", store.memory_bytes());
            }
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_large_value_evicts_few_entries_at_once_and_gets_room_soon() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 40, 0).unwrap());
        let (held, before) = (store.len(), store.stats().evicted);
        assert_eq!(write(&mut store, "large", 300_000, 0), Err(StoreError::OutOfMemory));
        assert!(held - store.len() <= 64, "{} went", held - store.len());
        let mut slices = 0;
        while store.evict(1, 100) {
            slices += 1;
            store.invariants();
        }
        assert!(slices > 20 && store.stats().evicted > before + 2000, "{slices} slices");
        assert_eq!(write(&mut store, "large", 300_000, 0), Ok(()));
        assert!(store.memory_bytes() as u64 <= MOST);
        let held = store.len();
        assert_eq!(write(&mut store, "monster", 900_000, 0), Err(StoreError::OutOfMemory));
        while store.evict(1, 100) {}
        assert!(store.len() >= held - 64, "for what takes nearly all nobody else goes");
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn what_is_being_changed_does_not_go_for_its_own_growth() {
        let mut store = cache(EvictionPolicy::AllkeysRandom);
        let hash = store.locate(b"log");
        write(&mut store, "log", 0, 0).unwrap();
        for n in 0..12_000 {
            assert_eq!(store.edit(hash, b"log", n..n + 1, 1, &mut |part| part[0] = b'a' + (n % 26) as u8), Ok(n + 1));
            // The other keys do not evict it.
            store.hold_eviction(true);
            write(&mut store, &format!("k{n}"), 200, 0).unwrap();
            store.hold_eviction(false);
        }
        assert!(store.stats().evicted > 500);
        let log = store.read("log", 1).unwrap();
        assert!(log.bytes().enumerate().all(|(n, byte)| byte == b'a' + (n % 26) as u8));
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn tombstones_and_shared_shards_are_left_alone() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        store.keep_tombstones(true);
        for n in 0..1000 {
            write(&mut store, &format!("dead{n}"), 10, 0).unwrap();
            assert!(store.del(&format!("dead{n}"), 1));
        }
        let shared = ShardId(7);
        store.set_shared(|shard| shard == shared);
        let mut kept = Vec::new();
        for n in 0..20_000 {
            let key = format!("k{n}");
            write(&mut store, &key, 100, 0).unwrap();
            if store.keyspace().shard(store.locate(key.as_bytes())) == shared {
                kept.push(key);
            }
        }
        assert!(kept.len() > 30 && kept.iter().all(|key| has(&mut store, key)));
        assert_eq!(store.stats().tombstones, 1000);
        store.invariants();
        store.set_shared(|_| true);
        let before = store.stats().evicted;
        let refused = (0..30_000).any(|n| write(&mut store, &format!("more{n}"), 100, 0).is_err());
        assert!(refused && store.stats().evicted == before, "where all is shared nobody goes");
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn entries_from_disk_can_be_spared_while_newer_ones_go() {
        for restored in [2000, 20_000] {
            let mut store = cache(EvictionPolicy::AllkeysLru);
            for n in 0..restored {
                let meta = Meta { version: Version { hlc: Hlc(n + 1), node: 0 }, ..Meta::default() };
                store
                    .restore(JournalChange::Put { key: format!("old{n}").as_bytes(), value: &[0; 100], meta })
                    .unwrap();
            }
            store.restored(Hlc::ZERO);
            store.spare_restored(true);
            let is_over = store.memory_bytes() as u64 > LIMIT;
            let writes = if is_over { 100 } else { 20_000 };
            let refused = (0..writes).filter(|n| write(&mut store, &format!("new{n}"), 100, 0).is_err()).count();
            while store.evict(1, 100) {}
            assert_eq!(refused, if is_over { writes } else { 0 });
            assert!((0..restored).all(|n| has(&mut store, &format!("old{n}"))));
            store.spare_restored(false);
            while store.evict(1, 100) {}
            assert!(store.memory_bytes() as u64 <= MOST, "{} with {} of {restored}", store.memory_bytes(), store.len());
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_lowered_limit_leaves_the_store_about_as_full_as_it_allows() {
        for (backend, policy) in [("memory-sharded", "allkeys-lru"), ("memory", "allkeys-random")] {
            // One core of two: its only table has an empty segment for the shards of the other.
            let config = StoreConfig { eviction: policy.parse().unwrap(), owned: 0..128, ..StoreConfig::default() };
            let filled = |max_memory: u64, keys: u64| {
                let backend = Registry::default().make(backend, &config.backend()).unwrap();
                let mut store = Store::new(StoreConfig { max_memory, ..config.clone() }, backend);
                for key in (0..2 * keys).map(|n| format!("key:{n}")) {
                    if store.owns(store.locate(key.as_bytes())) {
                        write(&mut store, &key, 10, 0).unwrap();
                    }
                }
                store
            };
            let mut store = filled(0, 200_000);
            for limit in [4 * LIMIT, LIMIT / 2] {
                store.set_max_memory(limit);
                while store.evict(1, 512) {}
                let (left, fresh) = (store.len(), filled(limit, limit / 40).len());
                assert!(store.memory_bytes() as u64 <= limit, "{backend}: {}", store.memory_bytes());
                assert!(left * 10 > fresh * 6, "{backend}, {limit}: {left} are left, and {fresh} fit a new store");
            }
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn who_goes_is_noted_in_the_journal() {
        let config = StoreConfig { max_memory: LIMIT, ..StoreConfig::default() };
        let make = || Registry::default().make(FILE_BACKEND, &config.backend()).unwrap();
        let (mut store, mut again) = (Store::new(config.clone(), make()), Store::new(config.clone(), make()));
        store.set_eviction(EvictionPolicy::AllkeysLfu);
        let noted = Rc::new(RefCell::new(Vec::new()));
        let spilled = noted.clone();
        store.journal().unwrap().keep_with(move |records| spilled.borrow_mut().extend_from_slice(records));
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        store.journal().unwrap().take(|records| noted.borrow_mut().extend_from_slice(records));
        let mut removed = 0;
        for change in Changes::new(&noted.borrow()) {
            let change = change.unwrap();
            removed += u64::from(matches!(change, JournalChange::Remove { .. }));
            again.restore(change).unwrap();
        }
        again.restored(store.last_hlc());
        assert!(removed > 10_000 && removed == store.stats().evicted);
        assert_eq!(store.digests(), again.digests());
    }
}

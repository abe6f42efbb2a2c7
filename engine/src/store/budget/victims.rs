//! Which entries are evicted, and whether eviction has anything to do.
//!
//! A hand moves around the buckets of all tables, and the sample is taken from the buckets at the hand. So each entry
//! is examined as often as any other, however uneven the shards are. But the hand passes over a shard that is
//! [crowded](super::horizon) with new keys.
//!
//! Shards that have copies on other nodes are left alone, except by the primary of a replicated log: a copy that
//! dropped an entry would differ from the others. Tombstones and held locks are never evicted. Entries that were read
//! from disk may be spared, too: they are known by their versions, which are older than any made since.
//!
//! Not here: which entries of a sample go ([`crate::evict`]), and their removal (`store/eviction.rs`).

use super::horizon::EvictionHorizon;
use super::locks::is_held_lock;
use crate::Millis;
use crate::backend::{TableHand, can_leave};
use crate::evict::{EvictableEntry, EvictionPolicy, GhostPrints, LEAVING, READS_OF_GHOST, SAMPLE};
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::hot::splitmix;
use crate::ledger::is_hidden;
use crate::record::Record;
#[cfg(doc)]
use crate::store::Store;
use crate::store::entries::ShardBooks;
use crate::store::{MemoryBudget, StoredEntries, Tiers};

/// What a search pays for a bucket with entries. An empty table costs one.
pub(in crate::store) const BUCKET: usize = 8;
/// If more than this part of the limit is free (a 1024th), no more entries of a sample are evicted. So large
/// values go one by one.
const ROOM_AHEAD: u32 = 10;
/// Most buckets that are prefetched for the next sample. It takes four, or more where most values are on disk.
const BUCKETS_AHEAD: usize = 64;
/// After this search cost a sample is used as it is, unless it is empty.
const SEARCH_OF_SAMPLE: usize = 64 * BUCKET;
/// Evictions between two adjustments of the room for ghosts.
const FITTED_EVERY: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// Whether it may evict from any shard.
    is_on: bool,
    /// Number of owned shards that are left alone.
    shared: usize,
    /// By shard: whether other nodes hold copies of it, or may.
    is_shared: Vec<bool>,
    /// Eviction is paused: writes may use only the headroom.
    is_held: bool,
    /// Whether the limit is exceeded, or a write was refused for lack of room.
    is_owing: bool,
    /// The latest time in the entries that were read from disk, if there were any.
    restored: Option<Hlc>,
    spares_restored: bool,
    /// See [`MemoryBudget::sample_reads`].
    samples_reads: bool,
    /// Bytes of a refused write, in case the client tries again.
    wanted: u64,
    chance: u64,
    hand: TableHand,
    pub(super) horizon: EvictionHorizon,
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

    pub(super) fn shards(&self) -> u64 {
        self.is_shared.len() as u64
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
    fn takes(self, record: &Record, now: Millis) -> bool {
        match self {
            Leaving::Entries => !is_held_lock(record, now),
            Leaving::EntriesAfter(time) => record.meta().version.hlc > time && !is_held_lock(record, now),
            Leaving::Values => can_leave(record),
            Leaving::CleanValues => can_leave(record) && record.place().is_some(),
        }
    }
}

/// The data of a record that the choice needs; `None` if it may not be evicted.
#[inline]
fn evictable(record: &Record, policy: EvictionPolicy, leaving: Leaving, now: Millis) -> Option<EvictableEntry> {
    let entry = (leaving.takes(record, now) && !is_hidden(record.key())).then(|| record.meta())?;
    let seen = EvictableEntry { reads: record.uses(), written: entry.version, expires_at: entry.expires_at };
    (!entry.tombstone && policy.takes(&seen)).then_some(seen)
}

/// The keys of a sample that are to go, the best choice first.
pub(in crate::store) struct Victims {
    keys: [Vec<u8>; LEAVING],
    count: usize,
    first_expires_at: Millis,
}

impl Victims {
    pub(in crate::store) fn keys(&self) -> &[Vec<u8>] {
        &self.keys[..self.count]
    }

    /// Whether they were chosen because their time is over.
    pub(in crate::store) fn have_expired(&self, now: Millis) -> bool {
        self.first_expires_at != 0 && self.first_expires_at <= now
    }
}

/// Settings, and the room that is owed.
impl MemoryBudget {
    /// The seed of the keys is random enough for the choice.
    pub(in crate::store) fn set_policy(&mut self, entries: &mut StoredEntries, policy: EvictionPolicy, seed: u64) {
        (self.policy, self.eviction.chance) = (policy, seed);
        self.derive_limits();
        self.switch_eviction(entries);
    }

    fn policy_in_force(&self) -> EvictionPolicy {
        if self.is_tiered { EvictionPolicy::AllkeysLfu } else { self.policy }
    }

    /// When the keys that it evicts were written, if it has looked for any.
    pub fn horizon(&self) -> Option<Millis> {
        self.eviction.horizon.at.filter(|_| self.evicts() && !self.is_tiered)
    }

    /// Whether it may evict from any shard.
    #[inline(always)]
    pub(in crate::store) fn evicts(&self) -> bool {
        self.eviction.is_on
    }

    /// Sets whether reads are sampled for a primary, as long as the policy counts reads.
    pub(in crate::store) fn sample_reads(&mut self, entries: &mut StoredEntries, samples: bool) {
        if std::mem::replace(&mut self.eviction.samples_reads, samples) != samples {
            self.switch_eviction(entries);
        }
    }

    /// Says that the entries up to this time were read from disk.
    pub(in crate::store) fn on_restored(&mut self, latest: Option<Hlc>) {
        self.eviction.restored = latest;
    }

    /// Sets which shards have copies on other nodes. These are left alone. By default no shard has copies.
    pub(in crate::store) fn set_shared(&mut self, entries: &mut StoredEntries, is_shared: impl Fn(ShardId) -> bool) {
        // Moving a value to disk changes nothing for other nodes.
        let (first, is_tiered) = (self.first_shard, self.is_tiered);
        for (at, shared) in (first..).zip(&mut self.eviction.is_shared) {
            *shared = !is_tiered && is_shared(ShardId(at));
        }
        self.eviction.shared = self.eviction.is_shared.iter().filter(|shared| **shared).count();
        self.switch_eviction(entries);
    }

    /// As [`MemoryBudget::set_shared`], for one shard.
    pub(in crate::store) fn leave_alone(&mut self, entries: &mut StoredEntries, shard: ShardId, is_shared: bool) {
        // Each replica chooses for itself which values go to disk.
        let is_shared = is_shared && !self.is_tiered;
        let was_shared =
            std::mem::replace(&mut self.eviction.is_shared[usize::from(shard.0 - self.first_shard)], is_shared);
        self.eviction.shared = self.eviction.shared + usize::from(is_shared) - usize::from(was_shared);
        self.switch_eviction(entries);
    }

    /// Called when changes of a primary have taken memory.
    #[inline]
    pub(in crate::store) fn look_for_room_if_over(&mut self, entries: &StoredEntries) {
        self.eviction.is_owing |= self.eviction.is_on && !self.has_room(entries, 0);
    }

    /// Sets whether the entries that were read from disk are safe from eviction, until they are written again.
    pub fn spare_restored(&mut self, spares: bool) {
        self.eviction.spares_restored = spares;
        self.look_for_room();
    }

    fn switch_eviction(&mut self, entries: &mut StoredEntries) {
        let (policy, shared) = (self.policy_in_force(), self.eviction.shared);
        let Some(tables) = entries.in_memory_mut() else { return };
        self.eviction.is_on = policy != EvictionPolicy::NoEviction && shared < self.eviction.is_shared.len();
        let samples = self.eviction.samples_reads && policy.counts_reads();
        tables.counts_uses = tables.is_tiered() || self.eviction.is_on && policy.counts_reads() || samples;
        tables.read_samples = samples.then(|| tables.read_samples.take().unwrap_or_default());
        self.eviction.is_owing = self.eviction.is_on;
        if !tables.counts_uses {
            self.eviction.ghosts = GhostPrints::default();
        }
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
    pub(in crate::store) fn look_for_room(&mut self) {
        self.eviction.is_owing = self.eviction.is_on;
    }

    pub(in crate::store) fn is_eviction_held(&self) -> bool {
        self.eviction.is_held
    }

    /// Has the slices between requests make room.
    pub(in crate::store) fn owe_room(&mut self) {
        self.eviction.is_owing = true;
    }

    /// Has them make room for a refused write too, unless it needs most of the store.
    pub(in crate::store) fn owe_room_for(&mut self, takes: u64) {
        if takes <= self.bounds.usual / 2 {
            self.eviction.wanted = self.eviction.wanted.max(takes);
        }
    }

    /// The bytes of that write, or 0.
    pub(in crate::store) fn owed_room(&self) -> u64 {
        self.eviction.wanted
    }

    /// Whether the room that is owed is there.
    pub(in crate::store) fn has_owed_room(&self, entries: &StoredEntries) -> bool {
        self.has_room(entries, self.eviction.wanted)
    }

    /// The slices have made that room, or cannot.
    pub(in crate::store) fn end_owing(&mut self) {
        (self.eviction.is_owing, self.eviction.wanted) = (false, 0);
    }

    /// Memory of the store without what grows when records go: the idle space between them, and the ghosts.
    pub(in crate::store) fn used_bytes(&self, entries: &StoredEntries) -> usize {
        let Some(tables) = entries.in_memory() else { return 0 };
        self.memory_bytes(entries).saturating_sub(tables.idle_bytes() + self.eviction.memory_bytes())
    }

    /// Counts only data: with client buffers included, clients that read much would empty the store.
    pub(in crate::store) fn has_room(&self, entries: &StoredEntries, takes: u64) -> bool {
        let limit = self.bounds.evicts_to;
        limit == 0 || self.memory_bytes(entries) as u64 + takes <= limit
    }

    /// Whether so much is free that the rest of a sample stays.
    pub(in crate::store) fn has_room_ahead(&self, entries: &StoredEntries) -> bool {
        self.has_room(entries, self.bounds.most >> ROOM_AHEAD)
    }
}

/// The choice.
impl MemoryBudget {
    /// A random number of the whole range, for eviction or for a command that picks elements.
    pub fn draw(&mut self) -> u64 {
        splitmix(&mut self.eviction.chance)
    }

    /// Has the next numbers follow from this one.
    pub fn seed_draws(&mut self, seed: u64) {
        self.eviction.chance = seed;
    }

    /// Takes a sample at the cost of some of `search`, and chooses from it. `None` if nothing may go.
    pub(in crate::store) fn choose_victims(
        &mut self,
        entries: &mut StoredEntries,
        tiers: &Tiers,
        search: &mut usize,
        now: Millis,
    ) -> Option<Victims> {
        let random = self.draw();
        let (policy, kind) = match (self.is_tiered, self.disk_full || tiers.is_stuck()) {
            (false, _) => {
                let spared = self.eviction.restored.filter(|_| self.eviction.spares_restored);
                (self.policy, spared.map_or(Leaving::Entries, Leaving::EntriesAfter))
            }
            (true, false) => (EvictionPolicy::AllkeysLfu, Leaving::Values),
            (true, true) => (EvictionPolicy::AllkeysLfu, Leaving::CleanValues),
        };
        let (tables, shards) = entries.tables_and_books()?;
        let Eviction { is_shared, hand, horizon, sample, leaving, keys, .. } = &mut self.eviction;
        let is_sharded = tables.is_sharded();
        let is_open =
            |table: usize| !is_sharded || (!is_shared[table] && (!policy.is_volatile() || shards[table].expiring > 0));
        let has_none = |(shard, is_shared): (&ShardBooks, &bool)| {
            *is_shared || 0 == if policy.is_volatile() { shard.expiring } else { shard.live }
        };
        // One table for all shards would yield samples of shared ones for ever.
        if (policy.is_volatile() || !is_sharded) && shards.iter().zip(&*is_shared).all(has_none) {
            horizon.on_nothing(now);
            return None;
        }
        let keys_of = |table: usize| if policy.is_volatile() { shards[table].expiring } else { shards[table].live };
        let has_crowds = is_sharded && policy.counts_reads() && !self.is_tiered;
        if has_crowds {
            horizon.begin_sample(hand, (0..shards.len()).filter(|table| !is_shared[*table]).map(keys_of));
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
                sample.extend(evictable(record, policy, kind, now));
            });
            *search = search.saturating_sub(seen);
            steps += 1;
        }
        let aging = policy.choose(sample, now, random, leaving);
        let Some(oldest) = leaving.first().map(|first| sample[*first]) else {
            if *search > 0 {
                horizon.on_nothing(now);
            }
            return None;
        };
        // An expired key tells nothing of the others.
        if !(1..=now).contains(&oldest.expires_at) {
            let crowd =
                has_crowds.then(|| [from, *hand].map(|at| keys_of(at.table()) * u64::from(is_open(at.table()))));
            match crowd.and_then(|[first, last]| horizon.spares_after(first.max(last))) {
                Some(since) => leaving.retain(|at| sample[*at].written.hlc.millis() <= since),
                None => horizon.on_victim(now, oldest.written.hlc.millis(), aging > 0),
            }
        }
        let (Some(first), Some(last)) = (leaving.first(), leaving.iter().max()) else {
            if from.table() == hand.table() {
                horizon.on_leaving(*hand);
                *hand = hand.at_next(shards.len());
            }
            return Some(Victims { keys: std::mem::take(keys), count: 0, first_expires_at: 0 });
        };
        let mut at = 0;
        for _ in 0..steps {
            if aging == 0 && at > *last {
                break;
            }
            tables.look_into(&mut from, is_open, &mut |record| {
                if evictable(record, policy, kind, now).is_none() {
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
        Some(Victims { keys: std::mem::take(keys), count: leaving.len(), first_expires_at: sample[*first].expires_at })
    }

    /// Keeps their memory for the next choice.
    pub(in crate::store) fn return_victims(&mut self, victims: Victims) {
        self.eviction.keys = victims.keys;
    }

    /// Whether a shard is left alone, because it has copies on other nodes.
    pub(in crate::store) fn spares(&self, shard: ShardId) -> bool {
        self.eviction.is_shared[usize::from(shard.0 - self.first_shard)]
    }

    /// Called when an entry was evicted. It leaves a ghost.
    pub(in crate::store) fn on_evicted(&mut self, entries: &StoredEntries, hash: KeyHash) {
        if self.policy.counts_reads() {
            if self.counts.evicted.is_multiple_of(FITTED_EVERY) {
                self.eviction.ghosts.fit(entries.stored());
            }
            self.eviction.ghosts.came(hash);
        }
        self.counts.evicted += 1;
    }

    /// Called when an entry was added. If it was evicted lately, it starts with some reads.
    #[inline]
    pub(in crate::store) fn welcome(&mut self, entries: &mut StoredEntries, hash: KeyHash, key: &[u8]) {
        if self.eviction.ghosts.returns(hash)
            && let Some(tables) = entries.in_memory_mut()
        {
            tables.set_uses(hash, key, READS_OF_GHOST);
        }
    }
}

//! Which core of this node owns which shard: fixed when the node starts.
//!
//! Each core owns a contiguous range of shards, so a walk in hash order (SCAN, a snapshot) visits each core once.
//!
//! ```text
//!   shards   0 ........ 63 | 64 ....... 127 | 128 ...... 191 | 192 ...... 255
//!   cores        core 0    |     core 1     |     core 2     |     core 3
//! ```

use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount, ShardId};
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::GroupLayout;

/// One pinned executor of a node, counted from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CoreId(pub u16);

impl CoreId {
    /// As an index.
    #[inline]
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The owner of each shard, and how keys map to shards.
#[derive(Debug)]
pub struct KeyPlacement {
    shards: ShardCount,
    by_slots: bool,
    /// The setting `together`. Keys are named by [`KeyPlacement::rules`].
    pub together: TogetherRules,
    /// The same with the newest layout that the node knows, once there is one; and the version of that.
    changed: ArcSwap<TogetherRules>,
    layout_version: AtomicU64,
    /// Seed of the key hash. A node that joins a cluster adopts its seed before the first client can connect.
    seed: AtomicU64,
    /// See [`KeyPlacement::spans`].
    spans: AtomicBool,
    /// See [`KeyPlacement::is_sequenced`].
    is_sequenced: AtomicBool,
    owners: Box<[CoreId]>,
    cores: usize,
}

impl KeyPlacement {
    /// Distributes the shards over `cores`.
    pub fn new(keyspace: Keyspace, cores: usize) -> KeyPlacement {
        let shards = u32::from(keyspace.shards.get());
        let owners = (0..cores).flat_map(|core| shards_of(core, cores, shards).map(move |_| CoreId(core as u16)));
        let Keyspace { seed, shards, by_slots } = keyspace;
        let together = TogetherRules::NONE;
        KeyPlacement {
            shards,
            by_slots,
            together,
            changed: ArcSwap::default(),
            is_sequenced: AtomicBool::new(false),
            layout_version: 0.into(),
            seed: AtomicU64::new(seed),
            spans: false.into(),
            owners: owners.collect(),
            cores,
        }
    }

    /// How keys map to shards.
    #[inline]
    pub fn keyspace(&self) -> Keyspace {
        Keyspace { seed: self.seed.load(Ordering::Relaxed), shards: self.shards, by_slots: self.by_slots }
    }

    /// The same for one who computes a key's slot from its name alone, as readers of the change feed do. With rules,
    /// any shard may have keys of any such slot. Not for locating keys.
    pub fn keyspace_by_names(&self) -> Keyspace {
        Keyspace {
            by_slots: self.by_slots && !self.together.has_rules() && self.layout_version() == 0,
            ..self.keyspace()
        }
    }

    /// The version of the newest layout that the node knows; 0 if the rules have never changed.
    #[inline(always)]
    pub fn layout_version(&self) -> u64 {
        self.layout_version.load(Ordering::Acquire)
    }

    /// The rules by which keys are named at present.
    #[inline(always)]
    pub fn rules(&self) -> PresentRules<'_> {
        PresentRules { setting: &self.together, changed: (self.layout_version() > 0).then(|| self.changed.load()) }
    }

    /// Takes a layout over, unless a newer one is known. Returns whether it is news.
    pub fn adopt(&self, layout: GroupLayout) -> bool {
        let (version, new) = (layout.version, Arc::new(self.together.with_layout(layout)));
        self.changed.rcu(|known| if known.version() < version { new.clone() } else { known.clone() });
        self.layout_version.fetch_max(version, Ordering::AcqRel) < version
    }

    /// Adopts the seed of the cluster that this node joins. No key was hashed before.
    pub fn set_seed(&self, seed: u64) {
        self.seed.store(seed, Ordering::Relaxed);
    }

    /// Whether the node's cluster runs work over several shards as one transaction.
    #[inline]
    pub fn spans(&self) -> bool {
        self.spans.load(Ordering::Relaxed)
    }

    /// Sets that.
    pub fn set_spans(&self, spans: bool) {
        self.spans.store(spans, Ordering::Relaxed);
    }

    /// Whether the node's cluster has a sequencer, or is about to get one.
    #[inline]
    pub fn is_sequenced(&self) -> bool {
        self.is_sequenced.load(Ordering::Relaxed)
    }

    /// Sets that.
    pub fn set_sequenced(&self, is_sequenced: bool) {
        self.is_sequenced.store(is_sequenced, Ordering::Relaxed);
    }

    /// The core that owns the shard.
    #[inline]
    pub fn owner(&self, shard: ShardId) -> CoreId {
        self.owners[shard.index()]
    }

    /// The core that owns a key with this hash.
    #[inline]
    pub fn owner_of(&self, hash: KeyHash) -> CoreId {
        self.owner(self.keyspace().shard(hash))
    }

    /// The first shard of a core.
    #[inline]
    pub fn first_shard(&self, core: CoreId) -> ShardId {
        ShardId(((core.index() << self.shards.bits()) / self.cores) as u16)
    }

    /// Number of cores.
    #[inline]
    pub fn cores(&self) -> usize {
        self.cores
    }
}

/// See [`KeyPlacement::rules`]. Do not keep it.
#[derive(Debug)]
pub struct PresentRules<'a> {
    setting: &'a TogetherRules,
    changed: Option<Guard<Arc<TogetherRules>>>,
}

impl Deref for PresentRules<'_> {
    type Target = TogetherRules;

    #[inline(always)]
    fn deref(&self) -> &TogetherRules {
        self.changed.as_ref().map_or(self.setting, |changed| changed)
    }
}

/// The keys of a group by their owners, each as its hash and its position in the group. Keeps its memory.
#[derive(Debug, Default)]
pub struct KeysByOwner(Vec<Vec<(KeyHash, u32)>>);

impl KeysByOwner {
    /// Replaces its content by a part of `keys`. No branch depends on an owner, which the CPU could not predict.
    #[inline]
    pub fn sort<K: AsRef<[u8]>>(&mut self, owners: &KeyPlacement, keys: &[K], part: Range<usize>) {
        self.0.resize_with(owners.cores, Vec::new);
        self.0.iter_mut().for_each(Vec::clear);
        let (keyspace, table, lists) = (owners.keyspace(), &*owners.owners, &mut *self.0);
        // Hashing has a loop of its own, in which no key waits for the one before it.
        let (mut located, mut index) = ([(KeyHash::MIN, CoreId(0)); 32], part.start as u32);
        for window in keys[part].chunks(located.len()) {
            for (place, key) in located.iter_mut().zip(window) {
                let hash = keyspace.locate(key.as_ref());
                *place = (hash, table[keyspace.shard(hash).index()]);
            }
            for &(hash, owner) in &located[..window.len()] {
                lists[owner.index()].push((hash, index));
                index += 1;
            }
        }
    }

    /// The keys of one core.
    #[inline]
    pub fn of(&mut self, owner: CoreId) -> &mut Vec<(KeyHash, u32)> {
        &mut self.0[owner.index()]
    }

    /// The other cores that own keys.
    #[inline]
    pub fn others(&self, here: CoreId) -> impl Iterator<Item = (CoreId, &[(KeyHash, u32)])> {
        let all = (0..).map(CoreId).zip(self.0.iter().map(Vec::as_slice));
        all.filter(move |(owner, keys)| *owner != here && !keys.is_empty())
    }
}

/// The contiguous range of shards that `core` of `cores` owns. Sizes differ by at most one.
pub fn shards_of(core: usize, cores: usize, shards: u32) -> Range<u32> {
    let cut = |i: usize| (i as u64 * u64::from(shards) / cores as u64) as u32;
    cut(core)..cut(core + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shard_has_one_owner_and_the_load_is_even() {
        for (cores, shards) in [(1, 32), (2, 256), (3, 256), (7, 32), (20, 256), (32, 32)] {
            let ranges: Vec<_> = (0..cores).map(|c| shards_of(c, cores, shards)).collect();
            assert_eq!(ranges[0].start, 0);
            assert_eq!(ranges[cores - 1].end, shards);
            assert!(ranges.windows(2).all(|w| w[0].end == w[1].start));
            let sizes: Vec<_> = ranges.iter().map(|r| r.len()).collect();
            for (core, range) in ranges.iter().enumerate() {
                let owner = |shard| ShardCount::new(shards).unwrap().core_of(ShardId(shard as u16), cores as u16);
                assert!(range.clone().all(|shard| usize::from(owner(shard)) == core));
            }
            assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{sizes:?}");
        }
    }
}

//! Collections in the backends of this crate: a packed one is its record's value, a large one has a place beside it.
//!
//! The value of a large collection's record is `place:u32 flags:u8`, with the kind in the high four bits of the flags,
//! as in a leaf. Each shard has its own places, so that it is cleared without a walk. A dropped collection counts as
//! free at once, and [`Backend::reclaim`](super::Backend::reclaim) frees it. The stale names of a sorted set count
//! until they are removed.
//!
//! Not here: lending a collection for edits (`editing.rs`); the journal's records of collections, which the store notes
//! (`store/collections.rs`).

use std::collections::BTreeSet;

use slab::Slab;

use super::InMemory;
use super::memory::walk;
use super::tiered::TierSize;
use crate::collection::{
    Collection, CollectionKind, CollectionView, DroppedNodes, LeafView, Relocation, RelocationCursor,
};
use crate::facts::DataFact;
use crate::hash::{KeyHash, ShardId};
use crate::record::{Meta, Record};

/// In the last byte of a value; no leaf has it.
const LARGE: u8 = 8;
/// Nodes that a write frees, so that freeing keeps up with any load.
const FREED_BY_WRITE: usize = 16;
/// About what a write copies of a collection that has a frozen view.
const COPIED_BY_WRITE: usize = 4 << 10;

/// The place of a large collection.
#[inline]
pub(crate) fn place_of(record: &Record) -> Option<usize> {
    match *record.collection_value()? {
        [a, b, c, d, flags] if flags & LARGE != 0 => Some(u32::from_le_bytes([a, b, c, d]) as usize),
        _ => None,
    }
}

#[inline]
pub(super) fn bytes_of(collection: &Collection) -> usize {
    collection.view().memory_bytes() + size_of::<Collection>()
}

#[derive(Debug, Default)]
struct ShardCollections {
    places: Slab<Option<Collection>>,
    bytes: usize,
}

/// The large collections of a backend.
#[derive(Debug, Default)]
pub(crate) struct LargeCollections {
    /// By the number of the shard, as far as needed.
    shards: Vec<ShardCollections>,
    pub(crate) bytes: usize,
    /// Grows by about the bytes that frozen views may have come to hold alone. It wraps.
    pub(crate) turnover: usize,
    /// Those of cleared shards.
    cleared: Vec<slab::IntoIter<Option<Collection>>>,
    pub(crate) dropped: DroppedNodes,
    /// The shards and places of all sorted sets with stale names, and perhaps others.
    with_stale_names: BTreeSet<(u16, usize)>,
}

impl LargeCollections {
    /// The collection of a record, unless it is only on disk.
    #[inline]
    pub(super) fn view<'a>(&'a self, shard: ShardId, record: &'a Record, seed: u64) -> Option<CollectionView<'a>> {
        Some(match place_of(record) {
            Some(place) => self.shards[usize::from(shard.0)].places[place].as_ref()?.view(),
            None => CollectionView::packed(LeafView::new(record.collection_value()?), seed),
        })
    }

    #[inline]
    fn take(&mut self, shard: ShardId, place: usize) -> Option<Collection> {
        let shard = &mut self.shards[usize::from(shard.0)];
        let collection = shard.places[place].take()?;
        let bytes = bytes_of(&collection);
        (shard.bytes, self.bytes) = (shard.bytes - bytes, self.bytes - bytes);
        Some(collection)
    }

    /// Puts a collection into its place, or into a new one.
    #[inline]
    fn put(&mut self, shard: ShardId, place: Option<usize>, collection: Collection) -> usize {
        if let Some(replaced) = place.and_then(|place| self.take(shard, place)) {
            self.give_up(replaced);
        }
        self.turnover = self.turnover.wrapping_add(COPIED_BY_WRITE);
        if self.shards.len() <= usize::from(shard.0) {
            self.shards.resize_with(usize::from(shard.0) + 1, ShardCollections::default);
        }
        let (number, shard, bytes) = (shard.0, &mut self.shards[usize::from(shard.0)], bytes_of(&collection));
        (shard.bytes, self.bytes) = (shard.bytes + bytes, self.bytes + bytes);
        let place = place.unwrap_or_else(|| shard.places.insert(None));
        if collection.has_stale_names() {
            self.with_stale_names.insert((number, place));
        }
        shard.places[place] = Some(collection);
        place
    }

    /// Exchanges the collection in a place for another one, and counts nothing.
    #[inline]
    pub(super) fn swap(&mut self, shard: ShardId, place: usize, other: &mut Collection) {
        let place = &mut self.shards[usize::from(shard.0)].places[place];
        std::mem::swap(place.as_mut().expect("its record names it"), other);
    }

    /// Counts that a collection which had so many bytes is back in its place, after edits.
    #[inline]
    pub(super) fn count_edits(&mut self, shard: ShardId, place: usize, before: usize) {
        let (number, shard) = (shard.0, &mut self.shards[usize::from(shard.0)]);
        let collection = shard.places[place].as_ref().expect("it is back");
        let bytes = bytes_of(collection);
        (shard.bytes, self.bytes) = (shard.bytes + bytes - before, self.bytes + bytes - before);
        self.turnover = self.turnover.wrapping_add(COPIED_BY_WRITE);
        if collection.has_stale_names() {
            self.with_stale_names.insert((number, place));
        }
    }

    fn give_up(&mut self, collection: Collection) {
        self.turnover = self.turnover.wrapping_add(bytes_of(&collection));
        self.dropped.add(collection);
    }

    /// Removes at most so many stale names of sorted sets. Returns whether there may be more.
    pub(crate) fn remove_stale_names(&mut self, most: usize) -> bool {
        if let Some((shard, place)) = self.with_stale_names.pop_first()
            && self.shards[usize::from(shard)].places.contains(place)
            && let Some(mut collection) = self.take(ShardId(shard), place)
        {
            collection.remove_stale_names(most);
            self.put(ShardId(shard), Some(place), collection);
        }
        !self.with_stale_names.is_empty()
    }

    /// Goes on with a relocation until its slice ends. Returns whether there is more to do.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> bool {
        while let RelocationCursor { shard, place, rank } = relocation.cursor
            && let Some(ShardCollections { places, .. }) = self.shards.get_mut(shard)
        {
            if !relocation.step() {
                return true;
            }
            let collection = places.get_mut(place).and_then(Option::as_mut);
            relocation.cursor = match collection.and_then(|collection| collection.relocate(rank, relocation)) {
                Some(rank) => RelocationCursor { shard, place, rank },
                None if place + 1 < places.capacity() => RelocationCursor { shard, place: place + 1, rank: 0 },
                None => RelocationCursor { shard: shard + 1, place: 0, rank: 0 },
            };
        }
        relocation.unplug()
    }

    /// Call it before a record is replaced or removed.
    #[inline]
    pub(super) fn release(&mut self, shard: ShardId, record: &Record) {
        if record.is_collection() {
            self.release_place(shard, record);
        }
    }

    #[inline(never)]
    fn release_place(&mut self, shard: ShardId, record: &Record) {
        let Some(place) = place_of(record) else { return };
        self.take(shard, place).into_iter().for_each(|collection| self.give_up(collection));
        let places = &mut self.shards[usize::from(shard.0)].places;
        places.remove(place);
        if places.is_empty() {
            *places = Slab::new();
        }
    }

    pub(super) fn clear(&mut self, shard: ShardId) {
        if let Some(shard) = self.shards.get_mut(usize::from(shard.0)).map(std::mem::take).filter(|it| it.bytes > 0) {
            (self.bytes, self.turnover) = (self.bytes - shard.bytes, self.turnover.wrapping_add(shard.bytes));
            self.cleared.push(shard.places.into_iter());
        }
    }

    pub(super) fn clear_all(&mut self) {
        (0..self.shards.len()).for_each(|shard| self.clear(ShardId(shard as u16)));
    }

    /// Frees about so many nodes. Returns whether there are more.
    #[inline]
    pub(crate) fn reclaim(&mut self, nodes: usize) -> bool {
        for _ in 0..nodes.div_ceil(FREED_BY_WRITE) {
            match self.cleared.last_mut().map(Iterator::next) {
                Some(Some((_, collection))) => collection.into_iter().for_each(|it| self.dropped.add(it)),
                Some(None) => _ = self.cleared.pop(),
                None => break,
            }
        }
        !self.dropped.is_empty() && self.dropped.free(nodes) || !self.cleared.is_empty()
    }
}

impl InMemory {
    /// The collection of one of its records, unless it is only on disk.
    #[inline]
    pub(crate) fn view<'a>(&'a self, shard: ShardId, record: &'a Record) -> Option<CollectionView<'a>> {
        self.large.view(shard, record, self.keyspace.seed)
    }

    /// Shows the keys of a shard, with their collections in memory, until `look` returns false. Returns where to go on.
    pub(crate) fn walk_collections(
        &self,
        shard: ShardId,
        from: KeyHash,
        look: &mut impl FnMut(KeyHash, &[u8], Option<CollectionView<'_>>) -> bool,
    ) -> Option<KeyHash> {
        let space = (self.keyspace, self.bits, self.first);
        walk(&self.tables, space, shard, from, false, &mut |hash, record| {
            look(hash, record.key(), self.view(shard, record))
        })
    }

    /// What each new state of a collection needs.
    #[inline]
    pub(super) fn on_collection_write(&mut self) {
        self.large.reclaim(FREED_BY_WRITE);
    }

    /// Stores a collection under a key, and notes nothing in the journal. A large one is moved, and leaves an empty
    /// one. Returns the metadata of the entry that it replaces.
    pub(crate) fn put_collection(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        collection: &mut Collection,
        meta: Meta,
    ) -> Option<Meta> {
        self.on_collection_write();
        self.journal.iter().for_each(|journal| journal.facts.add(DataFact::Collections));
        let (at, shard) = (self.index(hash), self.keyspace.shard(hash));
        let InMemory { tables, large, arena, tier, keyspace, .. } = self;
        let (known, mut reference) = (tables[at].get_mut(hash, key), [0; 5]);
        let parts = match collection.view().leaf() {
            Some(leaf) => {
                known.iter().for_each(|known| large.release(shard, known));
                leaf.parts()
            }
            None => {
                reference[4] = (collection.view().kind() as u8) << 4 | LARGE;
                let spare = Collection::new(CollectionKind::List, keyspace.seed);
                let place = large.put(shard, known.as_deref().and_then(place_of), std::mem::replace(collection, spare));
                reference[..4].copy_from_slice(&(place as u32).to_le_bytes());
                [&reference[..], &[]]
            }
        };
        let Some(record) = known else {
            let (record, before) = (Record::of_collection(arena, key, parts, meta), tables[at].memory_bytes());
            tier.iter_mut().for_each(|tier| tier.count(at, TierSize::default(), TierSize::of(&record)));
            tables[at].insert(hash, record);
            self.tables_bytes = self.tables_bytes + self.tables[at].memory_bytes() - before;
            return None;
        };
        let (old, size) = (record.meta(), tier.as_ref().map(|_| TierSize::of(record)));
        if !record.overwrite_collection(parts, meta) {
            record.replace(Record::of_collection(arena, key, parts, meta));
        }
        if let (Some(tier), Some(size)) = (tier, size) {
            tier.count(at, size, TierSize::of(record));
        }
        if self.counts_uses {
            record.count_use();
        }
        Some(old)
    }
}

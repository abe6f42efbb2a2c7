//! The backends of this crate: tables of records in memory, with a journal if they are kept on disk.
//!
//! Not here: values that are only on disk (`tiered.rs`), and collections (`collections.rs`).

use std::rc::Rc;

use super::collections::LargeCollections;
use super::tiered::{Tier, TierSize, no_keeper};
use super::{Backend, BackendConfig, BackendError, EntryFacts, Old, ValuePart};
use crate::arena::Arena;
use crate::collection::{CollectionPages, CollectionView};
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::Version;
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta, Record, SHORT_RECORD, prefetch};
use crate::table::{BucketPlace, RecordTable, TableBucket, tag};

/// An emptied table of at most this many bytes is kept for the next entry.
const SMALL_TABLE: usize = 512;
/// So many bytes of a value count as one more entry for [`Backend::changes`].
const CHANGE_BYTES: usize = 4096;

/// Most reads that a replica keeps for its primaries.
pub(crate) const READ_SAMPLES: usize = 1024;

/// The backends of this crate: tables that own their records.
#[derive(Debug)]
pub struct InMemory {
    pub(super) keyspace: Keyspace,
    /// One per owned shard, or one for all.
    pub(super) tables: Vec<RecordTable>,
    /// How many first bits of a hash select its table, and the value of these bits for the first table.
    pub(super) bits: u32,
    pub(super) first: usize,
    /// Cleared tables that are being freed, segment by segment. They still count as memory in use.
    dropping: Vec<RecordTable>,
    pub(super) tables_bytes: usize,
    /// Whether uses of entries are counted, for eviction. They are wherever values may be on disk, so reads that
    /// count nothing change nothing.
    pub(crate) counts_uses: bool,
    /// The hashes of the first [`READ_SAMPLES`] counted reads since they were taken, if a primary wants them.
    pub(crate) read_samples: Option<Vec<KeyHash>>,
    pub(super) journal: Option<Box<Journal>>,
    /// For values that may leave memory.
    pub(super) tier: Option<Box<Tier>>,
    pub(crate) large: LargeCollections,
    /// Memory for the buckets and the records of all tables. Declared last, so that it is dropped after them.
    buckets: Rc<Arena>,
    pub(super) arena: Arena,
}

impl InMemory {
    pub(super) fn tiered(config: &BackendConfig) -> InMemory {
        InMemory { tier: Some(Box::default()), ..InMemory::journaled(config) }
    }

    pub(super) fn journaled(config: &BackendConfig) -> InMemory {
        InMemory { journal: Some(Box::default()), ..InMemory::sharded(config) }
    }

    pub(super) fn sharded(config: &BackendConfig) -> InMemory {
        let space = config.keyspace;
        let buckets = Rc::new(Arena::for_buckets());
        let table =
            |shard| RecordTable::new(space, space.shards.bits(), space.first_hash(ShardId(shard)), buckets.clone());
        let tables = config.owned.clone().map(table).collect();
        InMemory::new(space, tables, buckets, space.shards.bits(), usize::from(config.owned.start))
    }

    pub(super) fn single(config: &BackendConfig) -> InMemory {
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
            large: LargeCollections::default(),
            buckets,
            arena,
        }
    }

    /// The index of the table for a hash. It is out of range if the shard belongs to another core.
    #[inline]
    pub(super) fn index(&self, hash: KeyHash) -> usize {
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

    /// See [`RecordTable::mark_read`].
    pub(crate) fn mark_read(&mut self, hash: KeyHash, mark: u16) -> bool {
        self.table(hash).mark_read(hash, mark)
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
        self.bucket(hash)?.candidate(tag(hash))
    }

    /// Begins to load the packed collections of keys whose entries were prefetched, if records are long at present.
    #[inline]
    pub(crate) fn prefetch_collections(&self, hashes: &[KeyHash]) {
        if self.arena.last_size() > SHORT_RECORD {
            hashes.iter().filter_map(|hash| self.candidate(*hash)).for_each(Record::prefetch_collection);
        }
    }

    /// Finds and prefetches the records that probably belong to the first `N` hashes: first all buckets, then all
    /// records, so that the cache misses overlap.
    #[inline(always)]
    pub(crate) fn candidates<const N: usize>(
        &self,
        hashes: impl ExactSizeIterator<Item = KeyHash>,
    ) -> [Option<&Record>; N] {
        let (mut buckets, mut records, size) = ([None; N], [None; N], self.arena.last_size());
        // To keep the tags takes fewer instructions than to ask for each hash again.
        let (mut tags, count) = ([0; N], hashes.len().min(N));
        for ((bucket, own_tag), hash) in buckets.iter_mut().zip(&mut tags).zip(hashes) {
            (*bucket, *own_tag) = (self.bucket(hash).inspect(|bucket| prefetch(*bucket)), tag(hash));
        }
        for ((record, bucket), tag) in records[..count].iter_mut().zip(&buckets).zip(&tags) {
            *record = bucket.and_then(|bucket| bucket.candidate(*tag)).inspect(|record| record.prefetch_value(size));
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

    #[inline]
    pub(crate) fn has_long_records(&self) -> bool {
        self.arena.has_long_records()
    }

    /// Where the records are.
    #[inline]
    pub(crate) fn arena(&self) -> &Arena {
        &self.arena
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
            None => *hand = hand.at_next(self.tables.len()),
        }
        next.is_some()
    }

    /// See [`RecordTable::overwrite`].
    #[inline(always)]
    pub(crate) fn overwrite(&mut self, hash: KeyHash, key: &[u8], value: &[u8], version: Version) -> Option<Version> {
        let counts = self.counts_uses;
        let old = self.table(hash).overwrite(hash, key, value, version, counts)?;
        self.note(|| JournalChange::Put { key, value, meta: Meta { version, expires_at: 0, tombstone: false } });
        Some(old)
    }

    /// [`Backend::changes`]. A collection without a place on disk goes to `pages`, which returns whether to go on.
    pub(crate) fn changes_with(
        &self,
        shard: ShardId,
        from: KeyHash,
        mut left: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
        mut pages: impl FnMut((&[u8], CollectionView<'_>, Meta), &mut dyn FnMut(JournalChange<'_>)) -> bool,
    ) -> Option<KeyHash> {
        walk(&self.tables, (self.keyspace, self.bits, self.first), shard, from, false, &mut |_, record| {
            let (key, meta) = (record.key(), record.meta());
            let work = if let Some(place) = record.place() {
                look(JournalChange::Cold { key, len: record.shape().to_word(), meta, place });
                0
            } else if let Some(view) = self.view(shard, record) {
                if pages((key, view, meta), look) { view.len() / 4 + view.memory_bytes() / CHANGE_BYTES } else { left }
            } else {
                look(JournalChange::Put { key, value: record.entry().value, meta });
                record.value_len() / CHANGE_BYTES
            };
            left = left.saturating_sub(work).saturating_sub(1);
            left > 0
        })
    }

    /// Records a change, if there is a journal.
    #[inline]
    pub(super) fn note<'a>(&mut self, change: impl FnOnce() -> JournalChange<'a>) {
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
    pub(super) fn table(&mut self, hash: KeyHash) -> &mut RecordTable {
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

impl TableHand {
    pub(crate) fn table(self) -> usize {
        self.table
    }

    /// The start of the next of so many tables.
    pub(crate) fn at_next(self, tables: usize) -> TableHand {
        TableHand { table: if self.table + 1 < tables { self.table + 1 } else { 0 }, ..TableHand::default() }
    }
}

/// The index of the table for a hash. The hashes of the first table begin with the bits `first`.
#[inline]
pub(super) fn place(hash: KeyHash, bits: u32, first: usize) -> usize {
    // Two steps, because a shift by 64 is not allowed when `bits` is 0.
    (((hash.0 >> 1) >> (63 - bits)) as usize).wrapping_sub(first)
}

/// Calls `look` with the records of a shard; see [`RecordTable::visit`].
pub(super) fn walk(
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
    let (Some(place), true) = (record.place(), record.is_cold() && !record.is_collection()) else {
        return look(record.entry());
    };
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
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError> {
        self.note(|| JournalChange::Put { key, value, meta });
        let at = self.index(hash);
        let table = &mut self.tables[at];
        if let Some(record) = table.get_mut(hash, key) {
            self.large.release(shard, record);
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
        let Some(record) = self.tables[at].get_mut(hash, key).filter(|it| !it.is_collection()) else { return Ok(None) };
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
        let record = self.tables[at].get_mut(hash, key).filter(|it| !it.is_collection())?;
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

    fn remove(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        let table = self.table(hash);
        let before = table.memory_bytes();
        let Some(record) = table.remove(hash, key) else { return Ok(None) };
        let (after, is_empty) = (table.memory_bytes(), table.len() == 0);
        self.tables_bytes = self.tables_bytes + after - before;
        self.large.release(shard, &record);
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
        self.changes_with(shard, from, limit, look, |(key, view, meta), look| {
            CollectionPages::new(view.freeze(), meta).show_all(key, look);
            true
        })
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
        self.arena.memory_bytes() + self.tables_bytes + self.buckets.idle_bytes() + self.large.bytes
    }

    fn table_bytes(&self) -> usize {
        self.tables_bytes + self.buckets.idle_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.arena.held_bytes() + self.tables_bytes.max(self.buckets.held_bytes()) + self.large.bytes
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        let (first, bits) = (self.keyspace.first_hash(shard), self.keyspace.shards.bits());
        let whole = self.bits > 0;
        self.large.clear(shard);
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
        self.large.clear_all();
        self.drop_of(KeyHash(0), RecordTable::take);
        Ok(true)
    }

    fn reclaim(&mut self, entries: usize) -> bool {
        let (mut looked, has_nodes) = (0, self.large.reclaim(entries));
        while looked < entries {
            let Some(table) = self.dropping.last_mut() else { return has_nodes };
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
        has_nodes || !self.dropping.is_empty()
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

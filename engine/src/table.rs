//! The hash table of a shard: extendible hashing over buckets of one cache line.
//!
//! A directory is indexed by the hash bits after those of the shard, and points to segments. A segment is 64
//! buckets. A bucket is one cache line: seven slots, and for each a tag of eight hash bits. A read touches the
//! directory, one bucket and the record.
//!
//! ```text
//!   hash   [ shard | directory ...  |      ...      | tag: 8 | bucket: 6..8 ]
//!
//!   directory            segment (up to 64 buckets)
//!   00 ──────────────▶   [ t t t t t t t n | r r r r r r r ]   t: tag of a slot, 0 = empty
//!   01 ──────────────▶   [ t t t t t t t n | r r r r r r r ]   r: owned record
//!   10 ─┬────────────▶   ...                                   n: entries that wanted this bucket or an earlier one
//!   11 ─┘                                                         and were placed behind it
//! ```
//!
//! **Growth has no long pause.** A full segment is split in two: it has 448 records, which are all prefetched.
//! Only the directory is ever copied as a whole, and with evenly spread hashes it has one entry per several
//! hundred records. The first segment starts with 4 buckets and doubles, so that an empty node is small.
//!
//! **Hash tags in a table of all shards** are the exception. When most keys are in one shard, the directory is as
//! fine everywhere as that shard needs it: it has more entries by a factor of the number of shards, 16 bytes each.
//! 200 000 keys of one tag take 8 MB of it with 256 shards, 100 000 take 33 MB with 2048, and each doubling copies
//! it in one step. Up to 2048 shards it may become that large; with more shards, most of these keys go to the list
//! below. Tables of one shard do not have this problem.
//!
//! **Order.** Segments cover ranges of hash space. So a walk through the directory that sorts within each segment
//! visits the table in hash order. A position in hash space is therefore a cursor that growth does not disturb
//! ([`RecordTable::visit`]).
//!
//! Invariants: an entry lies in its home bucket or one of the next [`PROBES`]` - 1`, wrapping around in the
//! segment. `spilled` of a bucket is exactly the number of entries whose probe passed it. Tag 0 means an empty
//! slot. Entries that no split could separate go to a list, so that nobody can make the directory explode. These
//! are many equal hashes, from somebody who knows the seed. When entries are removed, two sparse halves of a split
//! segment are joined again, and the directory shrinks with them; the last segment halves. [`RecordTable::take`] and
//! [`RecordTable::take_range`] empty the table, or a range of hashes.
//!
//! References: Fagin et al., "Extendible Hashing" (1979); Folly's F14 for the spill count.

use std::ptr::NonNull;
use std::rc::Rc;

use crate::arena::{self, Arena};
use crate::hash::{KeyHash, Keyspace};
use crate::hlc::Version;
use crate::record::{Record, equal_bytes, prefetch};

/// Slots of a bucket.
const SLOTS: usize = 7;
/// Buckets of a full-grown segment.
const BUCKETS: usize = 64;
/// Two halves of a split segment are joined when they have at most this many records together: half of a segment,
/// so that it does not soon split again.
const SPARSE: usize = BUCKETS * SLOTS / 2;
/// Buckets of the first segment of a table.
const FIRST_BUCKETS: usize = 4;
/// Number of buckets in which an entry may lie.
const PROBES: usize = 3;
/// How many buckets ahead a walk prefetches.
const SOON: usize = 8;
/// How many records ahead a walk prefetches values.
const VALUES_AHEAD: usize = 6;
/// Records per bucket for which room is reserved: as many as a segment has on average between two splits.
const RESERVED_LOAD: usize = 5;
/// Most records for which room is reserved: a mebibyte of buckets, which is written in a fraction of a millisecond.
const MOST_RESERVED: usize = 1 << 16;
/// No index in the list of segments.
const NOWHERE: u32 = u32::MAX;
/// The directory doubles only while it has at most this many entries per segment.
const DIRECTORY_PER_SEGMENT: usize = 64;
/// A table of several shards may have more: twice as many per hash bit of the shard, for up to this many bits.
/// Hash tags may put most entries into one shard, whose part of the directory is smaller the more shards there
/// are. Six bits are enough for 2048 shards. Each further bit would double the directory that an attacker who
/// chooses the keys can cause.
const SHARED_BITS: u32 = 6;

#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(crate) struct TableBucket {
    /// Bytes 0 to 6: tags; byte 7: `spilled`.
    meta: u64,
    slots: [Option<Record>; SLOTS],
}

const _: () = assert!(size_of::<TableBucket>() == 64);

impl TableBucket {
    /// One bit for each slot with this tag.
    #[inline]
    fn matches(&self, tag: u8) -> u32 {
        equal_bytes(self.meta, tag) & ((1 << SLOTS) - 1)
    }

    #[inline]
    fn first_match(&self, tag: u8) -> Option<usize> {
        let slots = self.matches(tag);
        (slots != 0).then(|| slots.trailing_zeros() as usize)
    }

    #[inline(always)]
    fn find(&self, tag: u8, key: &[u8]) -> Option<(usize, &Record)> {
        let mut candidates = self.matches(tag);
        while candidates != 0 {
            let slot = candidates.trailing_zeros() as usize;
            if let Some(record) = &self.slots[slot]
                && record.is_under(key)
            {
                return Some((slot, record));
            }
            candidates &= candidates - 1;
        }
        None
    }

    /// The record that probably belongs to a hash with that [`tag`]. It is not read yet.
    #[inline(always)]
    pub(crate) fn candidate(&self, tag: u8) -> Option<&Record> {
        self.slots[self.first_match(tag)?].as_ref()
    }

    /// Any record in a run of buckets, which is a block of `size` bytes.
    ///
    /// # Safety
    /// The block holds buckets, and none of them changes while the record is used.
    unsafe fn any_record<'a>(block: NonNull<u8>, size: usize) -> Option<&'a Record> {
        let buckets = NonNull::slice_from_raw_parts(block.cast::<TableBucket>(), size / size_of::<TableBucket>());
        // SAFETY: as the caller says.
        unsafe { buckets.as_ref() }.iter().find_map(|bucket| bucket.slots.iter().flatten().next())
    }

    #[inline]
    fn free_slot(&self) -> Option<usize> {
        self.first_match(0)
    }

    #[inline]
    fn spilled(&self) -> u8 {
        (self.meta >> 56) as u8
    }

    fn put(&mut self, slot: usize, tag: u8, record: Record) {
        self.meta |= u64::from(tag) << (8 * slot);
        self.slots[slot] = Some(record);
    }

    fn take(&mut self, slot: usize) -> Record {
        self.meta &= !(0xff << (8 * slot));
        self.slots[slot].take().expect("a found slot holds a record")
    }
}

/// Hash bits of the tag; zero is kept for empty slots.
#[inline]
pub(crate) fn tag(hash: KeyHash) -> u8 {
    ((hash.0 >> 8) as u8).max(1)
}

/// How far to shift a hash for the index in a directory. The result does not matter for a directory with one
/// entry.
fn shift(skip: u32, depth: u32) -> u32 {
    (64 - skip - depth).min(63)
}

/// Owns a run of buckets. They are only accessed through raw pointers, so the directory's copies of the pointer
/// stay valid until the run is freed.
#[derive(Debug)]
struct Segment {
    start: NonNull<TableBucket>,
    /// Number of buckets; 0 if the segment is vacant.
    len: u16,
    /// Records in them.
    records: u16,
    /// How many hash bits, after the table's own, all its entries share. For a vacant segment: the index of the
    /// next vacant one.
    depth: u32,
}

impl Segment {
    fn new(memory: &Arena, buckets: usize, depth: u32) -> Segment {
        if buckets == 0 {
            return Segment { start: NonNull::dangling(), len: 0, records: 0, depth };
        }
        let start = memory.take(buckets * size_of::<TableBucket>()).cast::<TableBucket>();
        // SAFETY: the block has room for so many. Its size is a power of two of 256 at least, and such blocks are
        // aligned to 256.
        (0..buckets).for_each(|at| unsafe { start.add(at).write(TableBucket::default()) });
        Segment { start, len: buckets as u16, records: 0, depth }
    }

    #[inline]
    fn mask(&self) -> usize {
        self.len as usize - 1
    }

    fn buckets(&self) -> &[TableBucket] {
        // SAFETY: `new` made so many, gone only with `drop`; `self` is borrowed.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len as usize) }
    }

    fn buckets_mut(&mut self) -> &mut [TableBucket] {
        // SAFETY: as above, and `self` is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len as usize) }
    }

    /// Inserts a record whose key is absent. Returns the record if its buckets are full.
    #[inline]
    fn insert(&mut self, hash: KeyHash, record: Record) -> Result<(), Record> {
        let mask = self.mask();
        let home = hash.0 as usize & mask;
        let buckets = self.buckets_mut();
        for probe in 0..PROBES.min(mask + 1) {
            let at = (home + probe) & mask;
            let Some(slot) = buckets[at].free_slot() else { continue };
            buckets[at].put(slot, tag(hash), record);
            for passed in 0..probe {
                buckets[(home + passed) & mask].meta += 1 << 56;
            }
            self.records += 1;
            return Ok(());
        }
        Err(record)
    }

    /// Whether half of its buckets would do, and would not soon be too few.
    fn is_too_wide(&self) -> bool {
        usize::from(self.len) > FIRST_BUCKETS && self.records <= self.len + self.len / 2
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.buckets().iter().flat_map(|bucket| bucket.slots.iter().flatten())
    }

    /// Takes all records out for a rebuild, after prefetching them.
    fn drain(&mut self) -> Vec<Record> {
        self.records().for_each(Record::prefetch);
        self.records = 0;
        self.buckets_mut().iter_mut().flat_map(|bucket| std::mem::take(bucket).slots.into_iter().flatten()).collect()
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if self.len == 0 {
            return;
        }
        // SAFETY: made by `new` with that length; the directory's copies of the pointer are not used after their
        // segment is gone.
        unsafe {
            NonNull::slice_from_raw_parts(self.start, self.len as usize).drop_in_place();
            arena::release(self.start.cast(), usize::from(self.len) * size_of::<TableBucket>());
        }
    }
}

/// An entry of the directory. It has all that a read needs, so that the read does not touch the segment.
#[derive(Clone, Copy, Debug)]
struct Pointer {
    buckets: NonNull<TableBucket>,
    mask: u32,
    segment: u32,
}

impl Pointer {
    #[inline]
    fn home(&self, hash: KeyHash) -> NonNull<TableBucket> {
        // SAFETY: the index is masked to the segment's length.
        unsafe { self.buckets.add(hash.0 as usize & self.mask as usize) }
    }
}

/// A hash table that owns records. The fields that a read needs are in its first cache line.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct RecordTable {
    /// How far to shift a hash for its index in the directory.
    shift: u32,
    depth: u32,
    /// 2 to the power of `depth` entries, or none before the first insertion.
    directory: Vec<Pointer>,
    keyspace: Keyspace,
    /// Hash bits before those of the directory: the shard's, or 0 for a table of all shards.
    skip: u32,
    /// Index of the first vacant entry in `segments`.
    vacant: u32,
    /// Lowest position in hash space that belongs to the table.
    base: KeyHash,
    segments: Vec<Segment>,
    /// Number of segments as deep as the directory. At 0 the directory shrinks.
    deepest: usize,
    /// Records that no split could separate.
    crowd: Vec<Record>,
    /// Number of buckets in all segments.
    buckets: usize,
    len: usize,
    /// Allocates the buckets.
    memory: Rc<Arena>,
}

/// A bucket in the order of a walk that may visit entries twice or not at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketPlace {
    segment: usize,
    bucket: usize,
}

/// Location of an entry.
enum RecordPlace {
    Slot { bucket: NonNull<TableBucket>, slot: usize, home: usize, probe: usize, pointer: Pointer },
    Crowd(usize),
}

/// Where a record is, until its table gains or loses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordSlot {
    InBucket { segment: u32, bucket: u8, slot: u8 },
    InCrowd(u32),
}

impl RecordTable {
    /// An empty table for the hashes that share `skip` bits with `base`.
    pub(crate) fn new(keyspace: Keyspace, skip: u32, base: KeyHash, memory: Rc<Arena>) -> RecordTable {
        RecordTable {
            shift: shift(skip, 0),
            depth: 0,
            directory: Vec::new(),
            keyspace,
            skip,
            vacant: NOWHERE,
            base,
            segments: Vec::new(),
            deepest: 0,
            crowd: Vec::new(),
            buckets: 0,
            len: 0,
            memory,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes of the directory and the segments, without the records.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.directory.capacity() * size_of::<Pointer>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.buckets * size_of::<TableBucket>()
            + self.crowd.capacity() * size_of::<Record>()
    }

    /// The hash of one of its records. A table of one shard knows the shard's bits, which may take a CRC to find.
    #[inline]
    fn hash_of(&self, record: &Record) -> KeyHash {
        match self.skip {
            0 => self.keyspace.locate(record.key()),
            _ => self.keyspace.locate_beside(self.base, record.key()),
        }
    }

    #[inline]
    fn directory_index(&self, hash: KeyHash) -> usize {
        (hash.0 >> self.shift) as usize & self.directory.len().wrapping_sub(1)
    }

    #[inline]
    fn locate(&self, hash: KeyHash, key: &[u8]) -> Option<RecordPlace> {
        let pointer = *self.directory.get(self.directory_index(hash))?;
        let (tag, home) = (tag(hash), hash.0 as usize & pointer.mask as usize);
        for probe in 0..PROBES.min(pointer.mask as usize + 1) {
            // SAFETY: the index is masked to the segment's length; `point_at` keeps pointers true to the segments,
            // which live as long as the borrow of `self`.
            let (bucket, found) = unsafe {
                let bucket = pointer.buckets.add((home + probe) & pointer.mask as usize);
                (bucket, bucket.as_ref())
            };
            if let Some((slot, _)) = found.find(tag, key) {
                return Some(RecordPlace::Slot { bucket, slot, home, probe, pointer });
            }
            if found.spilled() == 0 {
                break;
            }
        }
        if self.crowd.is_empty() {
            return None;
        }
        self.crowd.iter().position(|record| record.key() == key).map(RecordPlace::Crowd)
    }

    /// The home bucket of a hash, which is not read yet. An empty table has none.
    #[inline(always)]
    pub(crate) fn bucket(&self, hash: KeyHash) -> Option<&TableBucket> {
        let pointer = self.directory.get(self.directory_index(hash))?;
        // SAFETY: as in `locate`.
        Some(unsafe { pointer.home(hash).as_ref() })
    }

    #[inline]
    pub(crate) fn get(&self, hash: KeyHash, key: &[u8]) -> Option<&Record> {
        let home = self.bucket(hash)?;
        match home.find(tag(hash), key) {
            Some((_, record)) => Some(record),
            None if home.spilled() == 0 && self.crowd.is_empty() => None,
            None => self.get_behind(hash, key),
        }
    }

    /// The record of a key; counts a use if `counts` is set. The usual outcomes are inlined and short, so that the CPU
    /// overlaps the cache misses of several reads in a row.
    #[inline(always)]
    pub(crate) fn read(&mut self, hash: KeyHash, key: &[u8], counts: bool) -> Option<&Record> {
        let mut home = self.directory.get(self.directory_index(hash))?.home(hash);
        // SAFETY: as in `locate`.
        let found = unsafe { home.as_ref() };
        match found.find(tag(hash), key) {
            Some((slot, _)) if counts => {
                // SAFETY: as in `locate`, and `self` is borrowed mutably; `found` is not used again.
                let record = unsafe { home.as_mut().slots[slot].as_mut() }?;
                record.count_use();
                Some(record)
            }
            Some((_, record)) => Some(record),
            None if found.spilled() == 0 && self.crowd.is_empty() => None,
            None => self.read_behind(hash, key, counts),
        }
    }

    #[cold]
    #[inline(never)]
    fn read_behind(&mut self, hash: KeyHash, key: &[u8], counts: bool) -> Option<&Record> {
        let record = self.get_mut(hash, key)?;
        if counts {
            record.count_use();
        }
        Some(record)
    }

    /// Calls `look` with the records of the bucket at `place`. Returns the next place, or `None` after the last
    /// one. Prefetches a bucket that comes soon.
    pub(crate) fn look_into(&mut self, place: BucketPlace, look: &mut impl FnMut(&mut Record)) -> Option<BucketPlace> {
        let BucketPlace { segment, bucket } = place;
        let soon = self.segments.get(segment).and_then(|held| match (bucket + SOON).checked_sub(held.len.into()) {
            None => held.buckets().get(bucket + SOON),
            Some(at) => self.segments.get(segment + 1)?.buckets().get(at),
        });
        soon.into_iter().for_each(|bucket| prefetch(bucket));
        let Some(held) = self.segments.get_mut(segment) else {
            // The records that no split could separate come last.
            let end = self.crowd.len().min((bucket + 1) * SLOTS);
            self.crowd.get_mut(bucket * SLOTS..end).unwrap_or_default().iter_mut().for_each(look);
            return (end < self.crowd.len()).then_some(BucketPlace { segment, bucket: bucket + 1 });
        };
        if let Some(bucket) = held.buckets_mut().get_mut(bucket) {
            bucket.slots.iter_mut().flatten().for_each(look);
        }
        if bucket + 1 < usize::from(held.len) {
            return Some(BucketPlace { segment, bucket: bucket + 1 });
        }
        let is_last = segment + 1 >= self.segments.len() && self.crowd.is_empty();
        (!is_last).then_some(BucketPlace { segment: segment + 1, bucket: 0 })
    }

    /// Finds the record of a key outside its home bucket.
    #[cold]
    fn get_behind(&self, hash: KeyHash, key: &[u8]) -> Option<&Record> {
        match self.locate(hash, key)? {
            // SAFETY: `locate` found a record there, and `self` is borrowed.
            RecordPlace::Slot { bucket, slot, .. } => unsafe { bucket.as_ref().slots[slot].as_ref() },
            RecordPlace::Crowd(at) => Some(&self.crowd[at]),
        }
    }

    /// Where the record of a key is, so that it need not be looked for again.
    #[inline]
    pub(crate) fn slot_of(&self, hash: KeyHash, key: &[u8]) -> Option<RecordSlot> {
        Some(match self.locate(hash, key)? {
            RecordPlace::Slot { slot, home, probe, pointer, .. } => {
                let bucket = ((home + probe) & pointer.mask as usize) as u8;
                RecordSlot::InBucket { segment: pointer.segment, bucket, slot: slot as u8 }
            }
            RecordPlace::Crowd(at) => RecordSlot::InCrowd(at as u32),
        })
    }

    #[inline(always)]
    pub(crate) fn in_slot(&self, slot: RecordSlot) -> &Record {
        match slot {
            RecordSlot::InBucket { segment, bucket, slot } => {
                let bucket = &self.segments[segment as usize].buckets()[usize::from(bucket)];
                bucket.slots[usize::from(slot)].as_ref().expect("the table has not changed")
            }
            RecordSlot::InCrowd(at) => &self.crowd[at as usize],
        }
    }

    #[inline(always)]
    pub(crate) fn in_slot_mut(&mut self, slot: RecordSlot) -> &mut Record {
        match slot {
            RecordSlot::InBucket { segment, bucket, slot } => {
                let bucket = &mut self.segments[segment as usize].buckets_mut()[usize::from(bucket)];
                bucket.slots[usize::from(slot)].as_mut().expect("the table has not changed")
            }
            RecordSlot::InCrowd(at) => &mut self.crowd[at as usize],
        }
    }

    /// The record of a key, to change it or to replace it by one of the same key.
    #[inline]
    pub(crate) fn get_mut(&mut self, hash: KeyHash, key: &[u8]) -> Option<&mut Record> {
        self.record_at(self.locate(hash, key)?)
    }

    /// The record at a place that [`RecordTable::locate`] has just found.
    #[inline(always)]
    fn record_at(&mut self, place: RecordPlace) -> Option<&mut Record> {
        match place {
            // SAFETY: `locate` found a record there, no change has come since, and `self` is borrowed mutably.
            RecordPlace::Slot { mut bucket, slot, .. } => unsafe { bucket.as_mut().slots[slot].as_mut() },
            RecordPlace::Crowd(at) => Some(&mut self.crowd[at]),
        }
    }

    /// Overwrites a value with one of the same length, if the record has no expiry and lies in its home bucket.
    /// Returns the old version. Counts a use if `counts` is set. Otherwise changes nothing and returns `None`.
    #[inline(always)]
    pub(crate) fn overwrite(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        version: Version,
        counts: bool,
    ) -> Option<Version> {
        let pointer = self.directory.get(self.directory_index(hash))?;
        let mut home = pointer.home(hash);
        // SAFETY: as in `locate`, and `self` is borrowed mutably.
        let home = unsafe { home.as_mut() };
        let (slot, _) = home.find(tag(hash), key)?;
        let record = home.slots[slot].as_mut()?;
        let old = record.overwrite_plain(value, version)?;
        if counts {
            record.count_use();
        }
        Some(old)
    }

    /// Calls `look` with the records of exactly that hash.
    pub(crate) fn by_hash(&self, hash: KeyHash, look: &mut dyn FnMut(&Record)) {
        let Some(pointer) = self.directory.get(self.directory_index(hash)) else { return };
        let buckets = self.segments[pointer.segment as usize].buckets();
        let (mask, home, tag) = (pointer.mask as usize, hash.0 as usize & pointer.mask as usize, tag(hash));
        let tagged = |bucket: &TableBucket, slot: usize| (bucket.meta >> (8 * slot)) as u8 == tag;
        let probed = (0..PROBES.min(mask + 1)).flat_map(|probe| {
            let bucket = &buckets[(home + probe) & mask];
            (0..SLOTS).filter(move |&slot| tagged(bucket, slot)).filter_map(|slot| bucket.slots[slot].as_ref())
        });
        probed.chain(&self.crowd).filter(|record| self.hash_of(record) == hash).for_each(look);
    }

    /// Gives the record of that hash a [mark](Record::read_mark). Returns false if it has had it.
    pub(crate) fn mark_read(&mut self, hash: KeyHash, mark: u16) -> bool {
        let (mut is_known, mut is_marked, mut unmarked) = (false, false, None);
        loop {
            self.by_hash(hash, &mut |record| match record.read_mark() == mark {
                true => is_known = true,
                false => unmarked = self.locate(hash, record.key()),
            });
            let Some(place) = unmarked.take() else { return is_marked || !is_known };
            self.record_at(place).into_iter().for_each(|record| record.set_read_mark(mark));
            is_marked = true;
        }
    }

    pub(crate) fn remove(&mut self, hash: KeyHash, key: &[u8]) -> Option<Record> {
        let place = self.locate(hash, key)?;
        self.len -= 1;
        Some(match place {
            RecordPlace::Slot { slot, home, probe, pointer, .. } => {
                let segment = &mut self.segments[pointer.segment as usize];
                let mask = segment.mask();
                segment.records -= 1;
                let buckets = segment.buckets_mut();
                for passed in 0..probe {
                    buckets[(home + passed) & mask].meta -= 1 << 56;
                }
                let record = buckets[(home + probe) & mask].take(slot);
                if segment.depth > 0 && usize::from(segment.records) <= SPARSE && segment.records.is_multiple_of(16) {
                    self.join(hash);
                } else if segment.depth == 0 && segment.is_too_wide() {
                    self.narrow();
                }
                record
            }
            RecordPlace::Crowd(at) => self.crowd.swap_remove(at),
        })
    }

    /// Moves one record to another block, if the arena wants one moved. `table_of` finds the table of a hash; all
    /// records of the arena must be in such tables. False if no record should move.
    pub(crate) fn tidy_records<'a>(
        arena: &Arena,
        keyspace: Keyspace,
        table_of: impl FnOnce(KeyHash) -> &'a mut RecordTable,
    ) -> bool {
        let Some((block, _)) = arena.next_to_move() else { return false };
        // SAFETY: the arena names a block that holds a record. It is used up to where the record moves.
        let record = unsafe { Record::at(block) };
        let hash = keyspace.locate(record.key());
        if let Some(owned) = table_of(hash).get_mut(hash, record.key()) {
            owned.move_from(block, arena);
        }
        true
    }

    /// As [`RecordTable::tidy_records`], for the buckets of one segment. An empty one is searched in the table of hash
    /// 0 if `is_one_table`: there the shards of other cores leave segments that stay empty.
    pub(crate) fn tidy_buckets<'a>(
        arena: &Arena,
        keyspace: Keyspace,
        is_one_table: bool,
        table_of: impl FnOnce(KeyHash) -> &'a mut RecordTable,
    ) -> bool {
        let Some((block, size)) = arena.next_to_move() else { return false };
        // SAFETY: the arena names a block that holds buckets. The record is not used any more when they move.
        if let Some(record) = unsafe { TableBucket::any_record(block, size) } {
            let hash = keyspace.locate(record.key());
            table_of(hash).move_buckets(hash, block);
        } else if is_one_table {
            let table = table_of(KeyHash::MIN);
            if let Some(entry) = table.directory.iter().position(|pointer| pointer.buckets.cast() == block) {
                table.move_buckets(KeyHash((entry as u64) << table.shift), block);
            }
        }
        true
    }

    /// Moves the buckets of a hash's segment out of `block`, if they lie there.
    fn move_buckets(&mut self, hash: KeyHash, block: NonNull<u8>) {
        let Some(pointer) = self.directory.get(self.directory_index(hash)) else { return };
        let segment = &mut self.segments[pointer.segment as usize];
        if segment.start.cast() != block {
            return;
        }
        let size = usize::from(segment.len) * size_of::<TableBucket>();
        let to = self.memory.take(size);
        // SAFETY: both blocks have that size; the records go with their slots, and nobody looks into the old ones
        // again.
        unsafe {
            to.copy_from_nonoverlapping(block, size);
            arena::release(block, size);
        }
        segment.start = to.cast();
        let entries = self.entries_of(hash);
        self.point(entries);
    }

    /// Adds a record whose key is not in the table.
    pub(crate) fn insert(&mut self, hash: KeyHash, mut record: Record) {
        self.len += 1;
        if self.directory.is_empty() {
            self.segments.push(Segment::new(&self.memory, FIRST_BUCKETS, 0));
            self.deepest = 1;
            self.buckets = FIRST_BUCKETS;
            self.directory.push(Pointer { buckets: NonNull::dangling(), mask: 0, segment: 0 });
            self.point(0..1);
        }
        loop {
            let index = self.directory[self.directory_index(hash)].segment;
            match self.segments[index as usize].insert(hash, record) {
                Ok(()) => return,
                Err(back) => record = back,
            }
            if !self.grow(hash) {
                self.crowd.push(record);
                return;
            }
        }
    }

    /// Makes room in the segment of `hash`. False if that would make the directory too large.
    #[cold]
    fn grow(&mut self, hash: KeyHash) -> bool {
        let index = self.directory[self.directory_index(hash)].segment;
        let segment = &mut self.segments[index as usize];
        let (depth, buckets) = (segment.depth, segment.len as usize);
        if buckets < BUCKETS {
            let mut records = segment.drain();
            records.append(&mut self.crowd);
            *segment = Segment::new(&self.memory, buckets * 2, depth);
            self.buckets += buckets;
            let range = self.entries_of(hash);
            self.point(range);
            self.replant(records);
            return true;
        }
        if depth == self.depth {
            let entries = self.directory.len() * 2;
            let per_segment = DIRECTORY_PER_SEGMENT << (self.keyspace.shards.bits() - self.skip).min(SHARED_BITS);
            if entries > per_segment * (self.segments.len() + 1) || self.skip + depth >= 40 {
                return false;
            }
            self.directory = self.directory.iter().flat_map(|&pointer| [pointer, pointer]).collect();
            self.depth += 1;
            self.deepest = 0;
            self.shift = shift(self.skip, self.depth);
        }
        self.deepest += if depth + 1 == self.depth { 2 } else { 0 };
        let range = self.entries_of(hash);
        let mut records = self.segments[index as usize].drain();
        records.append(&mut self.crowd);
        self.segments[index as usize] = Segment::new(&self.memory, BUCKETS, depth + 1);
        let sibling = self.place(Segment::new(&self.memory, BUCKETS, depth + 1));
        // The upper half of the directory entries for the segment now belong to its sibling.
        let middle = range.start + range.len() / 2;
        self.directory[middle..range.end].iter_mut().for_each(|pointer| pointer.segment = sibling);
        self.point(range.start..middle);
        self.point(middle..range.end);
        self.replant(records);
        true
    }

    /// Joins the segment of `hash` with the other half of its split, repeatedly, as long as they are sparse.
    #[cold]
    fn join(&mut self, hash: KeyHash) {
        loop {
            let entries = self.entries_of(hash);
            if entries.len() == self.directory.len() {
                return;
            }
            let pair = [entries.start, entries.start ^ entries.len()].map(|entry| self.directory[entry].segment);
            let [one, other] = pair.map(|place| &self.segments[place as usize]);
            let depth = one.depth;
            let capacity = usize::from(one.len.max(other.len)) * SLOTS;
            if other.depth != depth || usize::from(one.records + other.records) > capacity / 2 {
                return;
            }
            let [kept, gone] = if one.len < other.len { [pair[1], pair[0]] } else { pair };
            let mut records = self.segments[kept as usize].drain();
            records.append(&mut self.segments[gone as usize].drain());
            self.segments[kept as usize].depth = depth - 1;
            self.vacate(gone);
            let entries = self.entries_of(hash);
            self.directory[entries.clone()].iter_mut().for_each(|pointer| pointer.segment = kept);
            self.point(entries);
            if depth == self.depth {
                self.deepest -= 2;
                self.shrink();
            }
            self.replant(records);
            if self.segments.len() > 2 * self.directory.len() {
                self.close_vacancies();
            }
        }
    }

    /// Halves the only segment.
    #[cold]
    fn narrow(&mut self) {
        let segment = &mut self.segments[self.directory[0].segment as usize];
        let (records, buckets) = (segment.drain(), usize::from(segment.len) / 2);
        *segment = Segment::new(&self.memory, buckets, 0);
        self.buckets -= buckets;
        self.point(0..self.directory.len());
        self.replant(records);
    }

    /// Makes the list of segments as short as they are many.
    fn close_vacancies(&mut self) {
        let mut places = Vec::with_capacity(self.segments.len());
        let mut kept = 0;
        self.segments.retain(|segment| {
            places.push(kept);
            kept += u32::from(segment.len > 0);
            segment.len > 0
        });
        self.segments.shrink_to_fit();
        self.vacant = NOWHERE;
        self.directory.iter_mut().for_each(|pointer| pointer.segment = places[pointer.segment as usize]);
    }

    /// Halves the directory while no segment needs its full depth.
    fn shrink(&mut self) {
        while self.deepest == 0 && self.depth > 0 {
            self.directory = self.directory.iter().copied().step_by(2).collect();
            self.depth -= 1;
            self.shift = shift(self.skip, self.depth);
            let is_deepest = |segment: &&Segment| segment.len > 0 && segment.depth == self.depth;
            self.deepest = self.segments.iter().filter(is_deepest).count();
        }
    }

    /// Removes a segment from the list, and marks its index as vacant.
    fn vacate(&mut self, place: u32) -> Segment {
        let vacated = Segment::new(&self.memory, 0, self.vacant);
        self.vacant = place;
        let segment = std::mem::replace(&mut self.segments[place as usize], vacated);
        self.buckets -= usize::from(segment.len);
        segment
    }

    /// Adds a segment and returns its index.
    fn place(&mut self, segment: Segment) -> u32 {
        self.buckets += usize::from(segment.len);
        if self.vacant == NOWHERE {
            self.segments.push(segment);
            return self.segments.len() as u32 - 1;
        }
        let place = self.vacant;
        self.vacant = self.segments[place as usize].depth;
        self.segments[place as usize] = segment;
        place
    }

    /// The directory entries for the segment of `hash`. They are adjacent, and start at a multiple of their
    /// number.
    fn entries_of(&self, hash: KeyHash) -> std::ops::Range<usize> {
        let entry = self.directory_index(hash);
        let segment = &self.segments[self.directory[entry].segment as usize];
        let span = 1 << (self.depth - segment.depth);
        let start = entry & !(span - 1);
        start..start + span
    }

    /// Updates directory entries of one segment with its address.
    fn point(&mut self, entries: std::ops::Range<usize>) {
        for pointer in &mut self.directory[entries] {
            let segment = &self.segments[pointer.segment as usize];
            pointer.buckets = segment.start;
            pointer.mask = u32::from(segment.len) - 1;
        }
    }

    /// Inserts the records from [`Segment::drain`] again. They are already counted.
    fn replant(&mut self, records: Vec<Record>) {
        for record in records {
            let hash = self.hash_of(&record);
            let index = self.directory[self.directory_index(hash)].segment;
            if let Err(record) = self.segments[index as usize].insert(hash, record) {
                // In another order, a probe run is full that was not full before. This is rare, and the next
                // growth repairs it.
                self.crowd.push(record);
            }
        }
    }

    /// Calls `look` with records in hash order from position `from` on, until it returns false. Records with the hash
    /// of that last one are still visited. Returns the position to continue from, `None` at the end.
    ///
    /// Each call looks at all records of the first segment, so few long walks cost less than many short ones. With
    /// `reads_values`, values are prefetched.
    pub(crate) fn visit(
        &self,
        from: KeyHash,
        reads_values: bool,
        look: &mut dyn FnMut(KeyHash, &Record) -> bool,
    ) -> Option<KeyHash> {
        let mut more = true;
        let mut from = from.max(self.base);
        let mut found = Vec::with_capacity(self.len.min(BUCKETS * SLOTS));
        while let Some(pointer) = self.directory.get(self.directory_index(from)) {
            let segment = &self.segments[pointer.segment as usize];
            // The segment's range of hash space: the table's own bits and `depth` more are fixed.
            let span = u64::MAX.checked_shr(self.skip + segment.depth).unwrap_or(0);
            let last = KeyHash(from.0 | span);
            found.clear();
            segment.buckets().iter().for_each(|bucket| prefetch(bucket));
            segment.records().chain(&self.crowd).for_each(|record| {
                record.prefetch();
                found.push((from, record));
            });
            found.iter_mut().for_each(|(hash, record)| *hash = self.hash_of(record));
            found.retain(|(hash, _)| (from..=last).contains(hash));
            found.sort_unstable_by_key(|&(hash, _)| hash);
            let mut previous = None;
            for (at, &(hash, record)) in found.iter().enumerate() {
                if !more && previous != Some(hash) {
                    return Some(hash);
                }
                if reads_values && let Some((_, soon)) = found.get(at + VALUES_AHEAD) {
                    soon.prefetch_whole();
                }
                more &= look(hash, record);
                previous = Some(hash);
            }
            let end = KeyHash(self.base.0 | u64::MAX.checked_shr(self.skip).unwrap_or(0));
            if last >= end {
                return None;
            }
            from = KeyHash(last.0 + 1);
            if !more {
                return Some(from);
            }
        }
        None
    }

    /// Prepares an empty table for that many records, so that it need not grow step by step while they are inserted.
    /// For more than [`MOST_RESERVED`] it grows as usual from there on.
    pub(crate) fn reserve(&mut self, records: usize) {
        if !self.directory.is_empty() || records == 0 {
            return;
        }
        let buckets = records.min(MOST_RESERVED).div_ceil(RESERVED_LOAD);
        let depth = buckets.div_ceil(BUCKETS).next_power_of_two().trailing_zeros();
        let each = if depth > 0 { BUCKETS } else { buckets.next_power_of_two().max(FIRST_BUCKETS) };
        for segment in 0..1 << depth {
            self.segments.push(Segment::new(&self.memory, each, depth));
            self.directory.push(Pointer { buckets: NonNull::dangling(), mask: 0, segment });
        }
        (self.depth, self.deepest, self.buckets) = (depth, 1 << depth, each << depth);
        self.shift = shift(self.skip, depth);
        self.point(0..1 << depth);
    }

    /// Empties the table and returns its contents, to be freed by [`RecordTable::dismantle`].
    pub(crate) fn take(&mut self) -> RecordTable {
        let mut old =
            std::mem::replace(self, RecordTable::new(self.keyspace, self.skip, self.base, self.memory.clone()));
        // No lookups happen in it any more, so its segments may be freed one by one.
        old.directory = Vec::new();
        old
    }

    /// Removes the entries whose hashes share the first `bits` bits with `first`, and returns them, to be freed by
    /// [`RecordTable::dismantle`]. `bits` must be more than the table's own. Segments in the range are taken
    /// whole, without looking at their records. At most one segment is shared with other hashes: its records are
    /// sorted out, and so are those that no split could separate.
    pub(crate) fn take_range(&mut self, first: KeyHash, bits: u32) -> RecordTable {
        let mut old = RecordTable::new(self.keyspace, self.skip, self.base, self.memory.clone());
        let Some(pointer) = self.directory.get(self.directory_index(first)) else { return old };
        let (keyspace, depth) = (self.keyspace, bits - self.skip);
        let hashes = first..=KeyHash(first.0 | u64::MAX.checked_shr(bits).unwrap_or(0));
        let is_inside = |record: &mut Record| hashes.contains(&keyspace.locate(record.key()));
        old.crowd.extend(self.crowd.extract_if(.., is_inside));
        if self.segments[pointer.segment as usize].depth < depth {
            let mut records = self.segments[pointer.segment as usize].drain();
            old.crowd.extend(records.extract_if(.., is_inside));
            self.replant(records);
            self.len -= old.crowd.len();
            return old;
        }
        self.len -= old.crowd.len();
        let span = 1 << (self.depth - depth);
        let start = self.directory_index(first) & !(span - 1);
        let mut moved = NOWHERE;
        for entry in start..start + span {
            let place = self.directory[entry].segment;
            if place == moved {
                continue;
            }
            moved = place;
            let segment = self.vacate(place);
            self.len -= usize::from(segment.records);
            self.deepest -= usize::from(segment.depth == self.depth);
            old.buckets += usize::from(segment.len);
            old.segments.push(segment);
        }
        let fresh = self.place(Segment::new(&self.memory, FIRST_BUCKETS, depth));
        self.deepest += usize::from(depth == self.depth);
        self.directory[start..start + span].iter_mut().for_each(|pointer| pointer.segment = fresh);
        self.point(start..start + span);
        self.shrink();
        old
    }

    /// Frees at most one segment of what [`RecordTable::take`] returned. Returns the number of its records, or
    /// `None` if nothing is left.
    pub(crate) fn dismantle(&mut self) -> Option<usize> {
        let Some(segment) = self.segments.pop() else {
            let crowd = self.crowd.drain(self.crowd.len().saturating_sub(BUCKETS * SLOTS)..);
            return (crowd.len() > 0).then(|| crowd.count());
        };
        self.buckets -= segment.len as usize;
        segment.records().for_each(Record::prefetch);
        Some(segment.records().count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arena::Arena;
    use crate::record::Meta;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    thread_local! {
        static ARENA: Arena = Arena::new();
    }

    fn record(key: &[u8], value: &[u8]) -> Record {
        ARENA.with(|arena| Record::new(arena, key, value, Meta::default()))
    }

    fn table() -> (Keyspace, RecordTable) {
        let keyspace = Keyspace::default();
        (keyspace, RecordTable::new(keyspace, 0, KeyHash(0), Rc::new(Arena::for_buckets())))
    }

    impl RecordTable {
        /// Checks the invariants in the file's head.
        fn invariants(&self) {
            let mut seen = self.crowd.len();
            for (record, at) in self.crowd.iter().zip(0..) {
                assert_eq!(self.slot_of(self.hash_of(record), record.key()), Some(RecordSlot::InCrowd(at)));
            }
            assert!(self.directory.is_empty() || self.directory.len() == 1 << self.depth);
            for (index, segment) in self.segments.iter().enumerate().filter(|(_, segment)| segment.len > 0) {
                assert_eq!(usize::from(segment.records), segment.records().count());
                let entries = || self.directory.iter().enumerate().filter(|(_, p)| p.segment == index as u32);
                let range = entries().next().unwrap().0..entries().next_back().unwrap().0 + 1;
                assert_eq!((range.len(), entries().count()), (1 << (self.depth - segment.depth), range.len()));
                let mut spilled = vec![0u64; segment.len as usize];
                for (at, bucket) in segment.buckets().iter().enumerate() {
                    for (slot, record) in bucket.slots.iter().enumerate() {
                        let found = (bucket.meta >> (8 * slot)) as u8;
                        let Some(record) = record else {
                            assert_eq!(found, 0, "an empty slot has a tag");
                            continue;
                        };
                        seen += 1;
                        let hash = self.hash_of(record);
                        assert_eq!(found, tag(hash));
                        let known = RecordSlot::InBucket { segment: index as u32, bucket: at as u8, slot: slot as u8 };
                        assert_eq!(self.slot_of(hash, record.key()), Some(known));
                        assert!(range.contains(&self.directory_index(hash)));
                        let home = hash.0 as usize & segment.mask();
                        let probe = at.wrapping_sub(home) & segment.mask();
                        assert!(probe < PROBES);
                        (0..probe).for_each(|p| spilled[(home + p) & segment.mask()] += 1);
                    }
                }
                for (bucket, spilled) in segment.buckets().iter().zip(spilled) {
                    assert_eq!(u64::from(bucket.spilled()), spilled);
                }
            }
            let is_deepest = |segment: &&Segment| segment.len > 0 && segment.depth == self.depth;
            assert_eq!(self.deepest, self.segments.iter().filter(is_deepest).count());
            assert_eq!(self.buckets, self.segments.iter().map(|s| s.len as usize).sum::<usize>());
            assert_eq!(seen, self.len);
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u16, u8),
        Remove(u16),
        Get(u16),
        /// Takes out the hashes that share this many bits with that key's hash.
        Take(u16, u32),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = 0..2000u16;
        proptest::collection::vec(
            prop_oneof![
                4 => (key.clone(), any::<u8>()).prop_map(|(k, v)| Step::Put(k, v)),
                2 => key.clone().prop_map(Step::Remove),
                1 => key.clone().prop_map(Step::Get),
                1 => (key, 2..12u32).prop_map(|(k, bits)| Step::Take(k, bits)),
            ],
            1..3000,
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 40 }))]

        /// The table behaves like an ordered map.
        #[test]
        fn a_table_is_a_map(steps in steps()) {
            let (space, mut table) = table();
            let mut model = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Put(k, v) => {
                        let (key, value) = (k.to_le_bytes(), vec![v; usize::from(v % 5)]);
                        let hash = space.locate(&key);
                        match table.get_mut(hash, &key) {
                            Some(old) => *old = record(&key, &value),
                            None => table.insert(hash, record(&key, &value)),
                        }
                        model.insert(k, value);
                    }
                    Step::Remove(k) => {
                        let key = k.to_le_bytes();
                        let removed = table.remove(space.locate(&key), &key);
                        prop_assert_eq!(removed.is_some(), model.remove(&k).is_some());
                    }
                    Step::Take(k, bits) => {
                        let first = KeyHash(space.locate(&k.to_le_bytes()).0 & !(u64::MAX >> bits));
                        let top = |hash: KeyHash| hash.0 >> (64 - bits);
                        let is_taken = |k: &u16| top(space.locate(&k.to_le_bytes())) == top(first);
                        let taken = model.keys().filter(|k| is_taken(k)).count();
                        model.retain(|k, _| !is_taken(k));
                        let mut old = table.take_range(first, bits);
                        let freed: usize = std::iter::from_fn(|| old.dismantle()).sum();
                        prop_assert_eq!((freed, old.buckets), (taken, 0));
                        table.invariants();
                    }
                    Step::Get(k) => {
                        let key = k.to_le_bytes();
                        let found = table.get(space.locate(&key), &key).map(|r| r.entry().value.to_vec());
                        prop_assert_eq!(found.as_ref(), model.get(&k));
                    }
                }
            }
            table.invariants();
            prop_assert_eq!(table.len(), model.len());
            for (k, value) in &model {
                let key = k.to_le_bytes();
                prop_assert_eq!(table.get(space.locate(&key), &key).unwrap().entry().value, &value[..]);
            }
        }
    }

    /// A cursor is a position in hash space: an entry that stays is seen exactly once, however much the table
    /// grows between two pages.
    #[test]
    fn a_walk_survives_growth_between_pages() {
        let (space, mut table) = table();
        let put = |table: &mut RecordTable, n: u32| {
            let key = n.to_le_bytes();
            table.insert(space.locate(&key), record(&key, b""));
        };
        (0..500).for_each(|n| put(&mut table, n));
        let (mut seen, mut next, mut extra, mut last) = (BTreeMap::new(), Some(KeyHash(0)), 500, None);
        while let Some(from) = next {
            let mut left = 7;
            next = table.visit(from, left % 2 == 0, &mut |hash, record| {
                assert!(last < Some(hash), "in order");
                last = Some(hash);
                *seen.entry(u32::from_le_bytes(record.key().try_into().unwrap())).or_insert(0) += 1;
                left -= 1;
                left > 0
            });
            (0..40).for_each(|_| {
                put(&mut table, extra);
                extra += 1;
            });
        }
        table.invariants();
        assert!((0..500).all(|n| seen.get(&n) == Some(&1)));
        assert!(seen.values().all(|&times| times == 1));
    }

    /// A table from which most entries are removed one by one soon becomes as small as one that never had more.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_table_shrinks_as_it_grew() {
        let (space, mut table) = table();
        let key = |n: u32| n.to_le_bytes();
        (0..100_000).for_each(|n| table.insert(space.locate(&key(n)), record(&key(n), b"")));
        let full = table.memory_bytes();
        (0..100_000).filter(|n| n % 50 > 0).for_each(|n| drop(table.remove(space.locate(&key(n)), &key(n))));
        table.invariants();
        assert!(table.memory_bytes() < full / 15, "{} of {full}", table.memory_bytes());
        assert!((0..2000).all(|n| table.get(space.locate(&key(n * 50)), &key(n * 50)).is_some()));
        (0..100_000).filter(|n| n % 50 > 0).for_each(|n| table.insert(space.locate(&key(n)), record(&key(n), b"")));
        table.invariants();
        assert_eq!(table.len(), 100_000);
    }

    /// A hundred thousand entries use no more slots than a healthy load needs.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn growth_keeps_a_healthy_load() {
        let (space, mut table) = table();
        for n in 0..100_000u32 {
            let key = n.to_le_bytes();
            table.insert(space.locate(&key), record(&key, b""));
        }
        table.invariants();
        let per_entry = table.memory_bytes() / table.len();
        assert!(per_entry < 24, "{per_entry} bytes of table per entry");
        assert!(table.crowd.len() < 10);
    }

    /// Room for the announced number of records makes a table like one that has grown, with any number of records.
    #[test]
    fn a_table_with_reserved_room_is_as_large_as_one_that_grew() {
        for records in [1, 20, 200, 300, 1000, 5000, if cfg!(miri) { 6000 } else { 200_000 }] {
            let (space, mut grown) = table();
            let (_, mut reserved) = table();
            reserved.reserve(records as usize);
            for n in 0..records {
                let key = u32::to_le_bytes(n);
                grown.insert(space.locate(&key), record(&key, b""));
                reserved.insert(space.locate(&key), record(&key, b""));
            }
            reserved.invariants();
            let sizes = (reserved.memory_bytes(), grown.memory_bytes());
            assert!(sizes.0 <= sizes.1 * 2 && sizes.1 <= sizes.0 * 2, "{records} records: {sizes:?}");
            (0..records).for_each(|n| drop(reserved.remove(space.locate(&n.to_le_bytes()), &n.to_le_bytes())));
            reserved.invariants();
            assert!(reserved.buckets <= 2 * BUCKETS, "{records} records: {} buckets are left", reserved.buckets);
        }
    }

    /// Hash tags put most entries of a table of all shards into one shard. With up to 2048 shards they are still
    /// found through the directory, at the cost of its size.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_shard_that_has_most_entries_is_no_list() {
        for (bits, most) in [(5, 23), (8, 54), (10, 159), (11, 299)] {
            let space = Keyspace { shards: crate::hash::ShardCount::new(1 << bits).unwrap(), ..Keyspace::default() };
            let mut table = RecordTable::new(space, 0, KeyHash(0), Rc::new(Arena::for_buckets()));
            for n in 0..30_000u32 {
                let key = [b"{tag}", &n.to_le_bytes()[..]].concat();
                table.insert(space.locate(&key), record(&key, b""));
            }
            table.invariants();
            assert!(table.crowd.len() < 10, "{} of {} shards", table.crowd.len(), 1 << bits);
            let per_entry = table.memory_bytes() / table.len();
            assert!(per_entry <= most, "{per_entry} bytes of table per entry with {} shards", 1 << bits);
        }
    }

    /// Keys with equal hashes cannot make the directory too large.
    #[test]
    fn inseparable_entries_are_kept_and_found() {
        let (_, mut table) = table();
        let hash = KeyHash(0x1234);
        for n in 0..100u32 {
            // Inserted with the wrong hash, as an attacker who knows the seed could arrange.
            table.insert(hash, record(&n.to_le_bytes(), b"v"));
        }
        assert!(table.directory.len() <= 4096, "{}", table.directory.len());
        assert_eq!(table.len(), 100);
    }
}

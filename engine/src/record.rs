//! One entry, one block of memory.
//!
//! ```text
//!   0        8            12        14     16              16 or 24
//!   +--------+------------+---------+------+ - - - - - - - +-----------+-------------+
//!   | hlc    | value_len  | key_len | node | expiry, if any| key       | value       |
//!   +--------+------------+---------+------+ - - - - - - - +-----------+-------------+
//!              bit 31: has an expiry   bit 30: tombstone   bit 29: has a place on disk
//! ```
//!
//! A value that is on disk ([`crate::cold`]) has its place, 8 bytes, between key and value. If the highest bit of the
//! place is set, the value is only there: the record ends with the place, and `value_len` is the length on disk.
//! Values of exactly 2^29 bytes, the longest ones, have only bit 29 in `value_len`, and never a place.
//!
//! A tombstone has no length. Its bit with a length marks a collection, whose [`Entry`] shows an empty value. With a
//! place, a collection has its kind in bits 16 to 18 of `value_len`.
//!
//! Each record is owned by exactly one table slot, which may move it (`arena.rs`). A new value is written in place
//! if it needs a block of the same size; otherwise a new record is made. All `unsafe` code that reads and writes
//! these bytes is in this file.

use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use crate::Millis;
use crate::arena::{self, Arena, block_size};
use crate::cold::{ColdPlace, ColdShape};
use crate::hlc::{Hlc, Version};
use crate::kind::CollectionKind;

/// Longest key, in bytes.
pub const MAX_KEY_LEN: usize = u16::MAX as usize;
/// Longest value, in bytes: 512 MiB, as in Redis.
pub const MAX_VALUE_LEN: usize = 512 << 20;

/// The highest count of reads.
pub const MOST_READS: u8 = 7;

const HEADER: usize = 16;
const HAS_EXPIRY: u32 = 1 << 31;
const TOMBSTONE: u32 = 1 << 30;
const LEN: u32 = TOMBSTONE - 1;
const PLACED: u32 = 1 << 29;
const _: () = assert!(MAX_VALUE_LEN == PLACED as usize);
/// Where a collection with a place has its kind.
const KIND_SHIFT: u32 = ColdShape::LONGEST_PACKED.count_ones();
/// In a place: the value is only on disk.
const COLD: u64 = 1 << 63;

/// Whether a record with this length word has a place on disk.
#[inline]
fn is_placed(len: u32) -> bool {
    len & PLACED != 0 && len & (PLACED - 1) != 0
}

/// The metadata of an entry: all but its key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// Which write made the entry.
    pub version: Version,
    /// Unix milliseconds after which the entry is gone; 0 = never.
    pub expires_at: Millis,
    /// A recorded delete: it has no value.
    pub tombstone: bool,
}

/// An entry, borrowed from where it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Key.
    pub key: &'a [u8],
    /// Value; empty for a tombstone.
    pub value: &'a [u8],
    /// Which write made it.
    pub version: Version,
    /// Unix milliseconds after which it is gone; 0 = never.
    pub expires_at: Millis,
    /// A recorded delete.
    pub tombstone: bool,
}

impl Entry<'_> {
    /// Its metadata.
    pub fn meta(&self) -> Meta {
        Meta { version: self.version, expires_at: self.expires_at, tombstone: self.tombstone }
    }

    /// Bytes that its record takes in memory, rounded up to its block.
    pub fn footprint(&self) -> usize {
        block_size(size(self.key.len(), self.value.len(), self.expires_at != 0))
    }
}

/// Owns the memory of one record. Its address is a multiple of 8. The three low bits count how often the entry was
/// used, if uses are counted ([`crate::evict`]). The 16 high bits, which no address has, mark its last read.
#[derive(Debug)]
pub(crate) struct Record(NonNull<u8>);

/// The bits of the address that hold the count.
const USES: usize = MOST_READS as usize;
const MARK_SHIFT: u32 = 48;
const ADDRESS: usize = (1 << MARK_SHIFT) - 1 - USES;

#[inline]
fn size(key: usize, value: usize, has_expiry: bool) -> usize {
    HEADER + if has_expiry { 8 } else { 0 } + key + value
}

/// The most bytes of a record besides its key and its value, unless it has a place on disk.
pub(crate) const MOST_HEAD: usize = HEADER + 8;

impl Record {
    pub(crate) fn new(arena: &Arena, key: &[u8], value: &[u8], meta: Meta) -> Record {
        debug_assert!(key.len() <= MAX_KEY_LEN && value.len() <= MAX_VALUE_LEN);
        let at = arena.take(size(key.len(), value.len(), meta.expires_at != 0));
        let mut record = Record::in_block(at);
        record.write_header(key.len(), value.len(), meta);
        let from = record.key_at();
        // SAFETY: the block has room for key and value behind the header, and both come from elsewhere.
        unsafe {
            at.add(from).copy_from_nonoverlapping(NonNull::from(key).cast(), key.len());
            at.add(from + key.len()).copy_from_nonoverlapping(NonNull::from(value).cast(), value.len());
        }
        record
    }

    /// The record of a collection whose value consists of these parts.
    pub(crate) fn of_collection(arena: &Arena, key: &[u8], parts: [&[u8]; 2], meta: Meta) -> Record {
        let mut record =
            Record::in_block(arena.take(size(key.len(), parts[0].len() + parts[1].len(), meta.expires_at != 0)));
        // SAFETY: the block has room for this header, the key and both parts, which come from elsewhere.
        unsafe {
            record.write_collection(key.len(), parts, meta);
            record.block().add(record.key_at()).copy_from_nonoverlapping(NonNull::from(key).cast(), key.len());
        }
        record
    }

    /// As [`Record::overwrite`], with the value of a collection.
    #[inline]
    pub(crate) fn overwrite_collection(&mut self, parts: [&[u8]; 2], meta: Meta) -> bool {
        let fits = self.has_block_for(parts[0].len() + parts[1].len(), meta);
        if fits {
            // SAFETY: that was just checked.
            unsafe { self.write_collection(self.key_len(), parts, meta) };
        }
        fits
    }

    /// Whether its block is the one for a value of that length.
    #[inline]
    pub(crate) fn has_room_for(&self, len: usize) -> bool {
        let has_expiry = self.len_word() & HAS_EXPIRY != 0;
        self.len_word() & PLACED == 0 && block_size(size(self.key_len(), len, has_expiry)) == block_size(self.size())
    }

    /// Changes the length of a collection's value within its block. New bytes have whatever the block had there: the
    /// arena's memory begins as zeros, so it is never undefined.
    #[inline]
    pub(crate) fn resize_collection(&mut self, len: usize) {
        assert!(self.is_collection() && len > 0 && self.has_room_for(len), "the record keeps its block");
        self.write_header(self.key_len(), len | TOMBSTONE as usize, self.meta());
    }

    /// Gives a collection that has no place on disk new metadata, and keeps its value.
    #[inline]
    pub(crate) fn describe_collection(&mut self, arena: &Arena, meta: Meta) {
        let len = self.packed().len();
        if (self.len_word() & HAS_EXPIRY != 0) == (meta.expires_at != 0) {
            self.write_header(self.key_len(), len | TOMBSTONE as usize, meta);
        } else {
            self.replace(Record::of_collection(arena, self.key(), [self.packed(), &[]], meta));
        }
    }

    /// The value of a collection that has no place on disk.
    #[inline(always)]
    pub(crate) fn packed(&self) -> &[u8] {
        (self.len_word() & PLACED == 0).then(|| self.collection_value()).flatten().expect("the caller has seen it")
    }

    /// # Safety
    /// The block has the size for this header, a key of that length and both parts.
    #[inline]
    unsafe fn write_collection(&mut self, key_len: usize, [first, second]: [&[u8]; 2], meta: Meta) {
        let len = first.len() + second.len();
        debug_assert!((1..MAX_VALUE_LEN).contains(&len) && key_len <= MAX_KEY_LEN && !meta.tombstone);
        self.write_header(key_len, len | TOMBSTONE as usize, meta);
        // SAFETY: the caller promises the room, and `self` is borrowed mutably, so the parts lie elsewhere.
        unsafe {
            let at = self.block().add(self.key_at() + key_len);
            at.copy_from_nonoverlapping(NonNull::from(first).cast(), first.len());
            at.add(first.len()).copy_from_nonoverlapping(NonNull::from(second).cast(), second.len());
        }
    }

    #[inline]
    pub(crate) fn is_collection(&self) -> bool {
        self.len_word() & !HAS_EXPIRY > TOMBSTONE
    }

    /// The value, if it is a collection's, and in memory.
    #[inline]
    pub(crate) fn collection_value(&self) -> Option<&[u8]> {
        if self.len_word() & PLACED != 0 {
            return (self.is_collection() && !self.is_cold()).then(|| self.placed_value());
        }
        let (from, len) = (self.key_at() + self.key_len(), (self.len_word() & LEN) as usize);
        // SAFETY: `write_collection` wrote that many bytes there, and `self` is borrowed.
        self.is_collection().then(|| unsafe { std::slice::from_raw_parts(self.block().add(from).as_ptr(), len) })
    }

    /// `None` for a string or a tombstone.
    #[inline]
    pub(crate) fn collection_kind(&self) -> Option<CollectionKind> {
        if self.len_word() & (PLACED | TOMBSTONE) == PLACED | TOMBSTONE {
            return CollectionKind::from_number((self.len_word() >> KIND_SHIFT) as u8);
        }
        CollectionKind::from_number(self.collection_value()?.last()? >> 4)
    }

    /// The start of its memory.
    #[inline(always)]
    fn block(&self) -> NonNull<u8> {
        // SAFETY: a block begins at a multiple of 8 that is not 0, and `in_block` has checked that these bits hold it.
        unsafe { NonNull::new_unchecked(self.0.as_ptr().map_addr(|addr| addr & ADDRESS)) }
    }

    /// How often the entry was used, if uses are counted.
    #[inline]
    pub(crate) fn uses(&self) -> u8 {
        (self.0.addr().get() & USES) as u8
    }

    /// Counts a use of the entry. At the highest count nothing is written.
    #[inline]
    pub(crate) fn count_use(&mut self) {
        if self.uses() < MOST_READS {
            self.set_uses(self.uses() + 1);
        }
    }

    #[inline]
    pub(crate) fn set_uses(&mut self, uses: u8) {
        self.set_spare_bits(USES, usize::from(uses.min(MOST_READS)));
    }

    /// The period in which the entry was last read (`store/idle.rs`), or 0.
    #[inline(always)]
    pub(crate) fn read_mark(&self) -> u16 {
        (self.0.addr().get() >> MARK_SHIFT) as u16
    }

    pub(crate) fn set_read_mark(&mut self, mark: u16) {
        self.set_spare_bits(usize::MAX << MARK_SHIFT, usize::from(mark) << MARK_SHIFT);
    }

    #[inline(always)]
    fn set_spare_bits(&mut self, mask: usize, bits: usize) {
        let tagged = self.0.as_ptr().map_addr(|addr| addr & (ADDRESS | !mask) | bits & !ADDRESS);
        // SAFETY: the bits of the address stay, and they are not all 0.
        self.0 = unsafe { NonNull::new_unchecked(tagged) };
    }

    #[inline(always)]
    fn in_block(block: NonNull<u8>) -> Record {
        assert!(block.addr().get() >> MARK_SHIFT == 0, "the allocator gives addresses of at most 48 bits");
        Record(block)
    }

    /// Replaces the record by another one of the same entry, and keeps its count of uses and its mark.
    pub(crate) fn replace(&mut self, record: Record) {
        let spare = self.0.addr().get();
        *self = record;
        self.set_spare_bits(!ADDRESS, spare);
    }

    #[inline]
    fn write_header(&mut self, key: usize, value: usize, meta: Meta) {
        let has_expiry = meta.expires_at != 0;
        let len = value as u32 | if has_expiry { HAS_EXPIRY } else { 0 } | if meta.tombstone { TOMBSTONE } else { 0 };
        // SAFETY: the block is aligned to 8 and holds the header, and the expiry when there is one.
        unsafe {
            self.block().cast::<u64>().write(meta.version.hlc.0);
            self.block().add(8).cast::<u32>().write(len);
            self.block().add(12).cast::<u16>().write(key as u16);
            self.block().add(14).cast::<u16>().write(meta.version.node);
            if has_expiry {
                self.block().add(16).cast::<u64>().write(meta.expires_at);
            }
        }
    }

    #[inline]
    fn len_word(&self) -> u32 {
        // SAFETY: written by `new`, aligned to 4.
        unsafe { self.block().add(8).cast::<u32>().read() }
    }

    #[inline]
    fn key_len(&self) -> usize {
        // SAFETY: written by `new`, aligned to 2.
        unsafe { self.block().add(12).cast::<u16>().read() as usize }
    }

    /// Length of the value, wherever it is.
    #[inline]
    pub(crate) fn value_len(&self) -> usize {
        let len = self.len_word();
        match is_placed(len) {
            false => (len & LEN) as usize,
            true if len & TOMBSTONE == 0 => (len & (PLACED - 1)) as usize,
            true => len as usize & ColdShape::LONGEST_PACKED,
        }
    }

    /// The length and the kind of the value, wherever it is.
    pub(crate) fn shape(&self) -> ColdShape {
        ColdShape { len: self.value_len(), kind: self.collection_kind() }
    }

    /// The place of the value on disk, with the bit [`COLD`]; `None` if it has none.
    #[inline]
    fn place_word(&self) -> Option<u64> {
        if self.len_word() & PLACED == 0 || !is_placed(self.len_word()) {
            return None;
        }
        // SAFETY: `placed` wrote it behind the key, at any address.
        Some(unsafe { self.block().add(self.key_at() + self.key_len()).cast::<u64>().read_unaligned() })
    }

    /// Where the value is on disk, if it is there.
    pub(crate) fn place(&self) -> Option<ColdPlace> {
        self.place_word().map(ColdPlace::from_bits)
    }

    /// Notes that the value is at another place on disk, where it has one.
    pub(crate) fn set_place(&mut self, place: ColdPlace) {
        let Some(word) = self.place_word() else { return };
        // SAFETY: `placed` wrote it there, and `self` is borrowed mutably.
        unsafe {
            let at = self.block().add(self.key_at() + self.key_len()).cast::<u64>();
            at.write_unaligned(place.to_bits() | word & COLD);
        }
    }

    /// Whether the value is only on disk.
    #[inline]
    pub(crate) fn is_cold(&self) -> bool {
        self.place_word().is_some_and(|place| place & COLD != 0)
    }

    /// Metadata of the entry.
    #[inline]
    pub(crate) fn meta(&self) -> Meta {
        Meta { version: self.version(), expires_at: self.expires_at(), tombstone: self.is_tombstone() }
    }

    /// A record of an entry whose value is on disk. `value` is the value, or its length if it is only there. The
    /// value is not empty and shorter than [`MAX_VALUE_LEN`].
    pub(crate) fn placed(
        arena: &Arena,
        key: &[u8],
        value: Result<&[u8], usize>,
        meta: Meta,
        place: ColdPlace,
    ) -> Record {
        let len = value.map_or_else(|len| len, <[u8]>::len);
        assert!(len > 0 && len < MAX_VALUE_LEN && !meta.tombstone, "such a value has no place on disk");
        let (held, cold) = (value.unwrap_or_default(), if value.is_err() { COLD } else { 0 });
        let at = arena.take(size(key.len(), 8 + held.len(), meta.expires_at != 0));
        let mut record = Record::in_block(at);
        record.write_header(key.len(), len | PLACED as usize, meta);
        let from = record.key_at();
        // SAFETY: the block has room for key, place and value behind the header, and all of them come from elsewhere.
        unsafe {
            at.add(from).copy_from_nonoverlapping(NonNull::from(key).cast(), key.len());
            at.add(from + key.len()).cast::<u64>().write_unaligned(place.to_bits() | cold);
            at.add(from + key.len() + 8).copy_from_nonoverlapping(NonNull::from(held).cast(), held.len());
        }
        record
    }

    /// With a kind, marks the value of a [placed](Record::placed) record as a packed collection.
    pub(crate) fn of_kind(mut self, kind: Option<CollectionKind>) -> Record {
        if let Some(kind) = kind {
            let (len, marks) = (self.value_len(), TOMBSTONE | PLACED | (kind as u32) << KIND_SHIFT);
            assert!(self.place().is_some() && len <= ColdShape::LONGEST_PACKED, "the record keeps its size");
            self.write_header(self.key_len(), len | marks as usize, self.meta());
        }
        self
    }

    /// The value, if it is in memory.
    fn held_value(&self) -> Result<&[u8], usize> {
        if self.is_cold() { Err(self.value_len()) } else { Ok(self.entry().value) }
    }

    /// The same entry with other metadata, in a new block.
    pub(crate) fn described(&self, arena: &Arena, meta: Meta) -> Record {
        match (self.place(), self.held_value()) {
            (Some(place), value) => Record::placed(arena, self.key(), value, meta, place),
            (None, value) => Record::new(arena, self.key(), value.unwrap_or_default(), meta),
        }
    }

    #[inline]
    fn key_at(&self) -> usize {
        HEADER + if self.len_word() & HAS_EXPIRY != 0 { 8 } else { 0 }
    }

    /// Key of the entry.
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        // SAFETY: `new` wrote that many bytes there, and `self` is borrowed.
        unsafe { std::slice::from_raw_parts(self.block().add(self.key_at()).as_ptr(), self.key_len()) }
    }

    /// Whether the entry has this key. Keys of 8 to 16 bytes are compared as two words, which is faster than a
    /// call.
    #[inline]
    pub(crate) fn is_under(&self, key: &[u8]) -> bool {
        let own = self.key();
        if own.len() != key.len() {
            return false;
        }
        if let (8..=16, Some((a, b)), Some((x, y))) = (key.len(), ends(own), ends(key)) {
            return (a ^ x) | (b ^ y) == 0;
        }
        own == key
    }

    /// The value, unless the record is a tombstone or a collection, or has expired at `now`.
    #[inline]
    pub(crate) fn live_value(&self, now: Millis) -> Option<&[u8]> {
        let len = self.len_word();
        let (header, len) = match len {
            ..PLACED => (HEADER, len),
            _ if len & PLACED != 0 => return self.live_placed(now),
            _ if len & TOMBSTONE != 0 || self.expires_at() <= now => return None,
            _ => (HEADER + 8, len & LEN),
        };
        // SAFETY: `new` wrote that many bytes there, and `self` is borrowed.
        Some(unsafe { std::slice::from_raw_parts(self.block().add(header + self.key_len()).as_ptr(), len as usize) })
    }

    /// [`Record::live_value`] for a value that is on disk, too, or is very long.
    #[cold]
    fn live_placed(&self, now: Millis) -> Option<&[u8]> {
        let expires_at = self.expires_at();
        if expires_at != 0 && expires_at <= now || self.is_collection() {
            return None;
        }
        assert!(!self.is_cold(), "a value is brought into memory before it is read");
        Some(self.entry().value)
    }

    /// Whether it is a recorded delete.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.len_word() & !HAS_EXPIRY == TOMBSTONE
    }

    /// Unix milliseconds after which the entry is gone; 0 = never.
    #[inline]
    fn expires_at(&self) -> Millis {
        if self.len_word() & HAS_EXPIRY == 0 {
            return 0;
        }
        // SAFETY: `new` wrote it there when the flag is set, aligned to 8.
        unsafe { self.block().add(HEADER).cast::<u64>().read() }
    }

    /// The entry. Its value is empty if it is only on disk.
    #[inline]
    pub(crate) fn entry(&self) -> Entry<'_> {
        let len = self.len_word();
        if len & PLACED != 0 && is_placed(len) {
            return self.placed_entry();
        }
        let (key_len, value_len) = (self.key_len(), if len & TOMBSTONE == 0 { (len & LEN) as usize } else { 0 });
        let has_expiry = len & HAS_EXPIRY != 0;
        let from = HEADER + if has_expiry { 8 } else { 0 };
        // SAFETY: `new` wrote header, expiry when flagged, key and value at those places; `self` is borrowed.
        unsafe {
            let key = self.block().add(from);
            Entry {
                key: std::slice::from_raw_parts(key.as_ptr(), key_len),
                value: std::slice::from_raw_parts(key.add(key_len).as_ptr(), value_len),
                version: self.version(),
                expires_at: self.expires_at(),
                tombstone: self.is_tombstone(),
            }
        }
    }

    #[cold]
    fn placed_entry(&self) -> Entry<'_> {
        let Meta { version, expires_at, tombstone } = self.meta();
        let value = if self.is_collection() { &[] } else { self.placed_value() };
        Entry { key: self.key(), value, version, expires_at, tombstone }
    }

    /// The value behind the place; empty if there is none.
    #[cold]
    fn placed_value(&self) -> &[u8] {
        if self.place().is_none() || self.is_cold() {
            return &[];
        }
        // SAFETY: `placed` wrote that many bytes behind the place, and `self` is borrowed.
        unsafe {
            let at = self.block().add(self.key_at() + self.key_len() + 8);
            std::slice::from_raw_parts(at.as_ptr(), self.value_len())
        }
    }

    /// Gives the entry new metadata, and extends its value with zeros to `len` bytes: in place if there is room. It has
    /// no place on disk, and its value is not longer than that.
    pub(crate) fn extend(&mut self, arena: &Arena, len: usize, meta: Meta) {
        let (key_len, old_len, has_expiry) = (self.key_len(), self.value_len(), meta.expires_at != 0);
        assert!(self.place().is_none() && (old_len..=MAX_VALUE_LEN).contains(&len), "its bytes fit the new record");
        let grown = size(key_len, len, has_expiry);
        // SAFETY: the block was given for this size, and with the same header the record does not shrink.
        if has_expiry != (self.expires_at() != 0) || !unsafe { arena::extend(self.block(), self.size(), grown) } {
            let mut moved = Record::in_block(arena.take(grown));
            moved.write_header(key_len, len, meta);
            // SAFETY: in both blocks the value follows the key; the new block is another one, with room for both.
            unsafe {
                moved
                    .block()
                    .add(moved.key_at())
                    .copy_from_nonoverlapping(self.block().add(self.key_at()), key_len + old_len);
            }
            self.replace(moved);
        }
        self.write_header(key_len, len, meta);
        // SAFETY: the block has room for a value of `len` bytes now.
        unsafe { self.block().add(self.key_at() + key_len + old_len).write_bytes(0, len - old_len) }
    }

    /// The value, to change it in place. It has no place on disk.
    #[inline]
    pub(crate) fn value_mut(&mut self) -> &mut [u8] {
        debug_assert!(self.place().is_none(), "its value on disk would be another one");
        let (from, len) = (self.key_at() + self.key_len(), self.value_len());
        // SAFETY: `new` wrote that many bytes there, and `self` is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.block().add(from).as_ptr(), len) }
    }

    /// Writes value and metadata in place if they need a block of the same size, and no value is on disk. Otherwise
    /// returns false.
    #[inline]
    pub(crate) fn overwrite(&mut self, value: &[u8], meta: Meta) -> bool {
        if !self.has_block_for(value.len(), meta) {
            return false;
        }
        self.write_header(self.key_len(), value.len(), meta);
        self.value_mut().copy_from_slice(value);
        true
    }

    #[inline]
    fn has_block_for(&self, value_len: usize, meta: Meta) -> bool {
        (self.len_word() & HAS_EXPIRY != 0) == (meta.expires_at != 0) && self.has_room_for(value_len)
    }

    /// As [`Record::overwrite`], for a record that has no expiry and gets none. Returns the old version.
    #[inline]
    pub(crate) fn overwrite_plain(&mut self, value: &[u8], version: Version) -> Option<Version> {
        // No flag is set in the length of a plain record.
        if self.len_word() as usize != value.len() {
            return None;
        }
        let old = self.version();
        // SAFETY: `new` wrote header and value at those places, and `self` is borrowed mutably; `value` comes from
        // elsewhere.
        unsafe {
            self.block().cast::<u64>().write(version.hlc.0);
            self.block().add(14).cast::<u16>().write(version.node);
            let at = self.block().add(HEADER + self.key_len());
            at.copy_from_nonoverlapping(NonNull::from(value).cast(), value.len());
        }
        Some(old)
    }

    /// Which write made the entry.
    #[inline]
    fn version(&self) -> Version {
        // SAFETY: `new` wrote both there, aligned to 8 and 2.
        unsafe {
            Version { hlc: Hlc(self.block().cast::<u64>().read()), node: self.block().add(14).cast::<u16>().read() }
        }
    }

    /// Writes the metadata in place if the record has room for it. Otherwise returns false.
    pub(crate) fn set_meta(&mut self, meta: Meta) -> bool {
        let has_expiry = self.len_word() & HAS_EXPIRY != 0;
        if has_expiry != (meta.expires_at != 0) || meta.tombstone != (self.len_word() & TOMBSTONE != 0) {
            return false;
        }
        self.write_header(self.key_len(), (self.len_word() & LEN) as usize, meta);
        true
    }

    #[inline]
    fn size(&self) -> usize {
        let len = self.len_word();
        if len & PLACED != 0 && is_placed(len) {
            return self.placed_size();
        }
        size(self.key_len(), (len & LEN) as usize, len & HAS_EXPIRY != 0)
    }

    #[cold]
    fn placed_size(&self) -> usize {
        let held = if self.is_cold() { 0 } else { self.value_len() };
        size(self.key_len(), 8 + held, self.len_word() & HAS_EXPIRY != 0)
    }

    /// Bytes that the record takes in memory, rounded up to its block.
    pub(crate) fn footprint(&self) -> usize {
        block_size(self.size())
    }

    /// Borrows the record in a block. It still belongs to its owner.
    ///
    /// # Safety
    /// The block holds a record, and nobody changes or drops it while the result is used.
    pub(crate) unsafe fn at(block: NonNull<u8>) -> ManuallyDrop<Record> {
        ManuallyDrop::new(Record(block))
    }

    /// Moves the record out of `block`, if it lies there.
    pub(crate) fn move_from(&mut self, block: NonNull<u8>, arena: &Arena) {
        if self.block() != block {
            return;
        }
        let size = self.size();
        let to = arena.take(size);
        // SAFETY: both blocks have that size, and the new one is nobody else's.
        unsafe { to.copy_from_nonoverlapping(self.block(), size) };
        self.replace(Record::in_block(to));
    }

    /// Asks the CPU to load the first bytes into its cache.
    #[inline]
    pub(crate) fn prefetch(&self) {
        prefetch(self.block().as_ptr());
    }

    /// The same, with enough bytes for a short value, if the record has about `size` bytes. A CPU drops prefetches when
    /// it has too many, so a needless line costs a needed one.
    #[inline]
    pub(crate) fn prefetch_value(&self, size: usize) {
        prefetch(self.block().as_ptr());
        prefetch(self.block().as_ptr().wrapping_add(64));
        prefetch(self.block().as_ptr().wrapping_add(size.wrapping_sub(1).min(128)));
    }

    /// The same for a record that was looked at before, with its value. The CPU fetches the rest of a long one itself.
    #[inline]
    pub(crate) fn prefetch_whole(&self) {
        let len = self.size().min(PREFETCHED);
        (64..len).step_by(64).for_each(|at| prefetch(self.block().as_ptr().wrapping_add(at)));
    }

    /// The same if it has a collection, which is read from its end.
    #[inline]
    pub(crate) fn prefetch_collection(&self) {
        if let Some(last) = self.collection_value().and_then(<[u8]>::last) {
            prefetch(last);
            self.prefetch_whole();
        }
    }
}

/// So much of a record comes with [`Record::prefetch_value`].
pub(crate) const SHORT_RECORD: usize = 192;
/// Most bytes of a record that are prefetched.
const PREFETCHED: usize = 1024;

/// The first and the last eight bytes. For a key of 8 to 16 bytes that covers all of it.
#[inline]
pub(crate) fn ends(bytes: &[u8]) -> Option<(u64, u64)> {
    let (first, last) = (bytes.first_chunk::<8>()?, bytes.last_chunk::<8>()?);
    Some((u64::from_le_bytes(*first), u64::from_le_bytes(*last)))
}

/// Whether one of the sixteen bytes is `byte`.
#[inline]
pub(crate) fn words_have(first: u64, second: u64, byte: u8) -> bool {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every CPU of this architecture has SSE2.
    unsafe {
        use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_movemask_epi8, _mm_set_epi64x, _mm_set1_epi8};
        let words = _mm_set_epi64x(second as i64, first as i64);
        _mm_movemask_epi8(_mm_cmpeq_epi8(words, _mm_set1_epi8(byte as i8))) != 0
    }
    #[cfg(not(target_arch = "x86_64"))]
    [first, second].into_iter().any(|word| word.to_ne_bytes().contains(&byte))
}

/// One bit for each byte of `word` that is `byte`, from the lowest byte on.
#[inline]
pub(crate) fn equal_bytes(word: u64, byte: u8) -> u32 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every CPU of this architecture has SSE2.
    unsafe {
        use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_cvtsi64_si128, _mm_movemask_epi8, _mm_set1_epi8};
        _mm_movemask_epi8(_mm_cmpeq_epi8(_mm_cvtsi64_si128(word as i64), _mm_set1_epi8(byte as i8))) as u32 & 0xff
    }
    #[cfg(not(target_arch = "x86_64"))]
    word.to_be_bytes().into_iter().fold(0, |bits, other| bits << 1 | u32::from(other == byte))
}

/// The sum of the sixteen bytes.
#[inline(always)]
pub(crate) fn byte_sum(bytes: u128) -> usize {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every CPU of this architecture has SSE2, and all bits are valid in each of these types of 16 bytes.
    unsafe {
        use std::arch::x86_64::{__m128i, _mm_sad_epu8};
        let [bytes, zero] = std::mem::transmute::<[u128; 2], [__m128i; 2]>([bytes, 0]);
        let [low, high] = std::mem::transmute::<__m128i, [u64; 2]>(_mm_sad_epu8(bytes, zero));
        (low + high) as usize
    }
    #[cfg(not(target_arch = "x86_64"))]
    bytes.to_le_bytes().into_iter().map(u16::from).sum::<u16>().into()
}

/// Asks the CPU to load a cache line. Does nothing on CPUs without such an instruction.
#[inline]
pub(crate) fn prefetch<T>(at: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch reads nothing; any address is allowed.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(at.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}

/// Prepares the next `len` bytes of a buffer for being appended. Another thread may have read them last.
#[inline]
pub(crate) fn prefetch_behind(buffer: &[u8], len: usize) {
    prefetch_to_write(buffer.as_ptr_range().end, len.min(2 * PREFETCHED));
}

/// Asks the CPU to take `len` bytes out of the caches of other CPUs, so that this one can write them. All lines then
/// travel at once, instead of one after the other.
#[inline]
pub fn prefetch_to_write(start: *const u8, len: usize) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    for at in (0..len).step_by(64) {
        // SAFETY: a prefetch reads nothing; any address is allowed. CPUs without this one skip it.
        unsafe {
            std::arch::asm!(
                "prefetchw [{}]",
                in(reg) start.wrapping_add(at),
                options(nostack, readonly, preserves_flags)
            )
        };
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = (start, len);
}

impl Drop for Record {
    fn drop(&mut self) {
        // SAFETY: the arena gave it for a size that takes the same block, and nobody else has it. It stays on its
        // thread: it is not `Send`.
        unsafe { arena::release(self.block(), self.size()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_gives_back_what_it_was_made_of() {
        let arena = Arena::new();
        for (key, value, expires_at) in
            [("", "", 0), ("k", "v", 0), ("key", "", 77), ("a longer key", "value", 1 << 50)]
        {
            let version = Version { hlc: Hlc(9 << 40), node: 513 };
            let meta = Meta { version, expires_at, tombstone: value.is_empty() };
            let record = Record::new(&arena, key.as_bytes(), value.as_bytes(), meta);
            let entry = record.entry();
            assert_eq!((entry.key, entry.value, entry.meta()), (key.as_bytes(), value.as_bytes(), meta));
            assert_eq!(record.key(), key.as_bytes());
        }
    }

    #[test]
    fn a_value_on_disk_takes_only_its_place() {
        let arena = Arena::new();
        let place = ColdPlace::new(9, 4096, 8);
        for (key, expires_at) in [("", 0), ("key", 0), ("a longer key", 99)] {
            let meta = Meta { version: Version { hlc: Hlc(5), node: 1 }, expires_at, tombstone: false };
            let (value, key) = ([b'v'; 500], key.as_bytes());
            let clean = Record::placed(&arena, key, Ok(&value), meta, place);
            assert_eq!((clean.entry().value, clean.value_len(), clean.is_cold()), (&value[..], 500, false));
            assert_eq!(clean.live_value(98), Some(&value[..]));
            let mut cold = Record::placed(&arena, key, Err(500), meta, place);
            assert_eq!((cold.entry().value, cold.value_len(), cold.is_cold()), (&b""[..], 500, true));
            assert!(cold.footprint() + 480 < clean.footprint(), "{} {}", cold.footprint(), clean.footprint());
            assert!(expires_at == 0 || cold.live_value(99).is_none());
            assert!(!cold.overwrite(&value, meta) && cold.overwrite_plain(&value, meta.version).is_none());
            let later = Meta { version: Version { hlc: Hlc(6), node: 1 }, ..meta };
            assert!(cold.set_meta(later));
            let other = Meta { expires_at: 99 - expires_at, ..later };
            for record in [cold.described(&arena, other), clean.described(&arena, other)] {
                assert_eq!((record.key(), record.meta(), record.value_len()), (key, other, 500));
                assert_eq!(record.place(), Some(place));
            }
            assert_eq!((cold.key(), cold.meta(), cold.place(), cold.is_cold()), (key, later, Some(place), true));
            cold.set_place(ColdPlace::new(10, 0, 1));
            assert_eq!((cold.key(), cold.place(), cold.is_cold()), (key, Some(ColdPlace::new(10, 0, 1)), true));
        }
        assert!(!is_placed(MAX_VALUE_LEN as u32), "the longest values have no place");
    }

    #[test]
    fn a_record_counts_its_uses_and_is_the_same_otherwise() {
        let arena = Arena::new();
        let mut record = Record::new(&arena, b"key", b"value", Meta::default());
        for uses in [0, 1, 2, 3, 4, 5, 6, 7, 7, 7] {
            assert_eq!((record.uses(), record.key(), record.entry().value), (uses, &b"key"[..], &b"value"[..]));
            record.count_use();
        }
        record.replace(Record::new(&arena, b"key", b"other", Meta::default()));
        assert_eq!((record.uses(), record.entry().value), (7, &b"other"[..]));
        record.set_uses(2);
        let block = record.block();
        record.move_from(block, &arena);
        assert!(record.uses() == 2 && record.block() != block && record.entry().value == b"other");
    }

    #[test]
    fn only_what_takes_the_same_block_is_overwritten_in_place() {
        let (arena, meta) = (Arena::new(), Meta::default());
        let mut record = Record::new(&arena, b"k", b"abc", meta);
        assert!(record.overwrite(b"longer", meta) && record.entry().value == b"longer");
        assert!(record.overwrite(b"xyz", meta) && record.entry().value == b"xyz");
        assert!(!record.overwrite(b"too long", meta));
        assert!(!record.overwrite(b"xyz", Meta { expires_at: 5, ..meta }));
        assert_eq!(record.entry().value, b"xyz");
        record.value_mut()[0] = b'!';
        assert_eq!(record.entry().value, b"!yz");
    }
}

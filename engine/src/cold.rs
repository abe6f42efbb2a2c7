//! Values that are on disk instead of in memory: what the backend `tiered` asks of their keeper.
//!
//! A record whose value is on disk knows its [`ColdPlace`]. Three states:
//!
//! ```text
//!   hot    the value is in memory only               ── evicted: written ──▶ cold
//!   cold   the value is on disk only                 ── needed: read ──────▶ clean
//!   clean  the value is in memory and on disk        ── evicted ───────────▶ cold, without writing
//!                                                    ── changed ───────────▶ hot
//! ```
//!
//! Pure. Not here: files ([`crate::disk`]), and which values leave memory ([`crate::evict`]).

use crate::Millis;
use crate::hlc::Version;
use crate::kind::{CollectionKind, IN_THE_VALUE};

/// Values shorter than this stay in memory, because a record without its value would hardly be smaller.
pub const LEAST_COLD: usize = 64;

/// Where a value is on disk, and how many bytes to read there.
///
/// ```text
///   0 | number of the file: 36 | eighths - 1: 3 | offset / 16: 24
/// ```
///
/// The eighths are the part of the value's length that it takes on disk, rounded up: below 8 it is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColdPlace(u64);

/// Offsets are multiples of this many bytes.
pub const COLD_ALIGN: u64 = 16;
/// Bytes in front of a key there.
pub const COLD_HEAD: usize = 36;
const OFFSET_BITS: u32 = 24;
const EIGHTHS_BITS: u32 = 3;
/// The highest bit is free for the record.
const NUMBER_BITS: u32 = 63 - OFFSET_BITS - EIGHTHS_BITS;

impl ColdPlace {
    /// Offsets in a file are lower than this.
    pub const MAX_OFFSET: u64 = COLD_ALIGN << OFFSET_BITS;

    /// The place at an offset of a file, for a value of which `eighths` (1 to 8) are stored.
    ///
    /// # Panics
    /// If the offset is not a multiple of [`COLD_ALIGN`], or a number is too large.
    pub fn new(file: u64, offset: u64, eighths: u64) -> ColdPlace {
        assert!(file >> NUMBER_BITS == 0 && offset < ColdPlace::MAX_OFFSET && offset.is_multiple_of(COLD_ALIGN));
        assert!((1..=8).contains(&eighths));
        ColdPlace((file << (EIGHTHS_BITS + OFFSET_BITS)) | ((eighths - 1) << OFFSET_BITS) | (offset / COLD_ALIGN))
    }

    /// The number of the file.
    pub fn file(self) -> u64 {
        self.0 >> (OFFSET_BITS + EIGHTHS_BITS)
    }

    /// The offset in the file.
    pub fn offset(self) -> u64 {
        (self.0 & ((1 << OFFSET_BITS) - 1)) * COLD_ALIGN
    }

    /// How many eighths of the value's length are stored.
    pub fn eighths(self) -> u64 {
        (self.0 >> OFFSET_BITS & ((1 << EIGHTHS_BITS) - 1)) + 1
    }

    /// The most bytes that a value of `len` bytes takes there.
    pub fn stored(self, len: usize) -> usize {
        (len * self.eighths() as usize).div_ceil(8)
    }

    /// The most bytes that the value takes there with its key and head.
    pub fn room(self, key_len: usize, len: usize) -> u64 {
        (COLD_HEAD + key_len + self.stored(len)).next_multiple_of(COLD_ALIGN as usize) as u64
    }

    /// The place as a number below 2^63.
    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// The place of a number from [`ColdPlace::to_bits`]; the highest bit is ignored.
    pub fn from_bits(bits: u64) -> ColdPlace {
        ColdPlace(bits & (u64::MAX >> 1))
    }
}

/// What memory knows of a value on disk, besides its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ColdShape {
    pub(crate) len: usize,
    /// Set if the value is a packed collection.
    pub(crate) kind: Option<CollectionKind>,
}

impl ColdShape {
    const LEN_BITS: u32 = 29;
    /// No packed collection is longer.
    pub(crate) const LONGEST_PACKED: usize = 0xffff;

    /// Of the `len` of the journal's record of a cold value. Its highest three bits are the kind. With [`IN_THE_VALUE`]
    /// its third byte repeats the value's kind, so that `TYPE` reads no disk.
    pub(crate) fn of(word: u32) -> ColdShape {
        let (number, len) = match (word >> Self::LEN_BITS) as u8 {
            IN_THE_VALUE => ((word >> 16) as u8, word & 0xffff),
            number => (number, word & ((1 << Self::LEN_BITS) - 1)),
        };
        ColdShape { len: len as usize, kind: CollectionKind::from_number(number) }
    }

    pub(crate) fn to_word(self) -> u32 {
        let (number, last) = (self.kind.map_or(0, |kind| kind as u32), IN_THE_VALUE.into());
        self.len as u32 | number.min(last) << Self::LEN_BITS | if number > last { number << 16 } else { 0 }
    }

    /// Whether a value on disk can have this word.
    pub(crate) fn is_valid(word: u32) -> bool {
        match ColdShape::of(word) {
            ColdShape { len, kind: None } => len > 0 && len == word as usize,
            shape => (LEAST_COLD..=Self::LONGEST_PACKED).contains(&shape.len) && shape.to_word() == word,
        }
    }
}

/// A value on disk cannot be written or read. The text names the file and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ColdError(pub String);

/// The values that are being read for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AwaitedValues {
    /// Their number. The request's ticket arrives once for each.
    pub values: usize,
    /// Their bytes.
    pub bytes: usize,
}

impl AwaitedValues {
    /// Counts one more value of `len` bytes.
    pub fn add(&mut self, len: usize) {
        (self.values, self.bytes) = (self.values + 1, self.bytes + len);
    }
}

/// An entry whose value goes to disk.
#[derive(Clone, Copy, Debug)]
pub struct LeavingValue<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The write that made it.
    pub version: Version,
    /// Unix milliseconds after which it is gone; 0 = never.
    pub expires_at: Millis,
}

/// Keeps the values of one core that are not in memory.
pub trait ColdValues: std::fmt::Debug {
    /// Stores a value. From now on it can be read, but it may not be on disk yet.
    ///
    /// # Errors
    /// [`ColdError`]; nothing was stored.
    fn store(&mut self, entry: LeavingValue<'_>) -> Result<ColdPlace, ColdError>;

    /// Reads the value of `len` bytes that was stored for `key`. Waits for the disk if it must.
    ///
    /// # Errors
    /// [`ColdError`]: the disk failed, or something else is there.
    fn load(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Result<Vec<u8>, ColdError>;

    /// As [`ColdValues::load`], but returns `None` if the disk would have to be waited for.
    fn load_at_once(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Option<Result<Vec<u8>, ColdError>>;

    /// Has a value read for the request `ticket`, and returns true. [`ColdValues::arrived`] tells when it is there;
    /// until [`ColdValues::release`], [`ColdValues::load_at_once`] then finds it. Returns false if there is nothing to
    /// wait for.
    fn ask(&mut self, place: ColdPlace, key: &[u8], len: usize, ticket: u64) -> bool;

    /// Calls `look` with the ticket of each value that has arrived since the last call.
    fn arrived(&mut self, look: &mut dyn FnMut(u64));

    /// Forgets the values that were read for a request.
    fn release(&mut self, ticket: u64);

    /// Whether the disk takes values more slowly than they leave memory, so that writes should wait.
    fn is_behind(&mut self) -> bool;
}

#[cfg(test)]
pub(crate) mod testing {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    /// Cold values that are in memory. They may run out of room.
    #[derive(Clone, Debug, Default)]
    pub(crate) struct HeldValues {
        values: Vec<(Vec<u8>, Vec<u8>)>,
        /// How many more values can be stored, if that is limited.
        pub(crate) room: Rc<Cell<Option<usize>>>,
    }

    impl ColdValues for HeldValues {
        fn store(&mut self, entry: LeavingValue<'_>) -> Result<ColdPlace, ColdError> {
            if let Some(room) = self.room.get() {
                self.room.set(Some(room.checked_sub(1).ok_or_else(|| ColdError("the disk is full".into()))?));
            }
            self.values.push((entry.key.to_vec(), entry.value.to_vec()));
            Ok(ColdPlace::new(self.values.len() as u64, 0, 8))
        }

        fn load(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Result<Vec<u8>, ColdError> {
            let (of, value) = &self.values[place.file() as usize - 1];
            assert_eq!((&of[..], value.len()), (key, len));
            Ok(value.clone())
        }

        fn load_at_once(&mut self, _: ColdPlace, _: &[u8], _: usize) -> Option<Result<Vec<u8>, ColdError>> {
            None
        }

        fn ask(&mut self, _: ColdPlace, _: &[u8], _: usize, _: u64) -> bool {
            false
        }

        fn arrived(&mut self, _: &mut dyn FnMut(u64)) {}

        fn release(&mut self, _: u64) {}

        fn is_behind(&mut self) -> bool {
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_file_an_offset_and_a_length() {
        for (file, offset, eighths) in [(0, 0, 8), (1, 16, 1), ((1 << 36) - 1, ColdPlace::MAX_OFFSET - 16, 5)] {
            let place = ColdPlace::new(file, offset, eighths);
            assert_eq!((place.file(), place.offset(), place.stored(80)), (file, offset, 10 * eighths as usize));
            assert_eq!(place.stored(1), 1);
            assert_eq!(ColdPlace::from_bits(place.to_bits() | 1 << 63), place);
            assert!(place.to_bits() >> 63 == 0);
        }
    }
}

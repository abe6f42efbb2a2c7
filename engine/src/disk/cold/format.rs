//! The bytes of a cold file. Pure.
//!
//! ```text
//!   0000000007-00000-00128.cold     file 7 of the directory, written by the core of shards 0 to 127
//!
//!   head     64 bytes: "GRIDKV C" format:u32 number:u64 first:u16 end:u16 shards:u16, at 32 seed:u64, at 56 check:u64
//!   value    at each multiple of 16 that follows:
//!            check:u64 stored:u32 value_len:u32 key_len:u16 node:u16 hlc:u64 expires_at:u64 key bytes
//! ```
//!
//! `bytes` are the `stored` bytes of the value, compressed with lz4 (block format) if they are fewer than `value_len`.
//! The check is the xxh3 of what follows it, seeded by the file and the offset, so a value is accepted only where it
//! was written. All numbers are little endian.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::super::names::ColdName;
use super::super::{HEAD, file_head};
use crate::cold::{COLD_ALIGN, COLD_HEAD, LeavingValue};
use crate::hash::Keyspace;

const COLD_MAGIC: [u8; 8] = *b"GRIDKV C";
/// Shorter values are not compressed: there is little to gain.
const LEAST_COMPRESSED: usize = 256;
/// Longer ones neither: the core would do nothing else for milliseconds, and most of them are compressed already.
const MOST_COMPRESSED: usize = 1 << 20;

/// After so many values in a row that compression did not help, only one of as many is tried. Else a tenth of the time
/// for writes would go into data that is compressed already.
const TRIES: u32 = 16;

impl ColdName {
    pub(super) fn head(self, keyspace: Keyspace) -> [u8; HEAD] {
        file_head(COLD_MAGIC, self.number, self.first..self.end, keyspace)
    }

    /// The seed for the checks in this file, before the offset of a value is mixed in.
    pub(super) fn salt(self, keyspace: Keyspace) -> u64 {
        xxh3_64(&self.head(keyspace))
    }
}

/// Writes values. Keeps the memory that compression needs.
#[derive(Debug, Default)]
pub(super) struct ValueWriter {
    compressed: Vec<u8>,
    /// Values since the last one that compression made shorter.
    vain: u32,
}

impl ValueWriter {
    /// Appends a value, which will be at a multiple of [`COLD_ALIGN`]. Returns how many eighths of its length are
    /// stored.
    pub(super) fn write(&mut self, to: &mut Vec<u8>, seed: u64, entry: LeavingValue<'_>) -> u64 {
        let LeavingValue { key, value, version, expires_at } = entry;
        let at = to.len();
        to.extend_from_slice(&[0; 12]);
        to.extend_from_slice(&(value.len() as u32).to_le_bytes());
        to.extend_from_slice(&(key.len() as u16).to_le_bytes());
        to.extend_from_slice(&version.node.to_le_bytes());
        to.extend_from_slice(&version.hlc.0.to_le_bytes());
        to.extend_from_slice(&expires_at.to_le_bytes());
        to.extend_from_slice(key);
        let stored = self.compress(value).unwrap_or(value);
        to.extend_from_slice(stored);
        to[at + 8..at + 12].copy_from_slice(&(stored.len() as u32).to_le_bytes());
        let eighths = (8 * stored.len()).div_ceil(value.len().max(1)) as u64;
        seal(to, at, seed);
        eighths.max(1)
    }

    /// The value in fewer bytes, if that saves an eighth.
    fn compress(&mut self, value: &[u8]) -> Option<&[u8]> {
        if !(LEAST_COMPRESSED..=MOST_COMPRESSED).contains(&value.len()) {
            return None;
        }
        self.vain = self.vain.wrapping_add(1);
        if self.vain > TRIES && !self.vain.is_multiple_of(TRIES) {
            return None;
        }
        self.compressed.resize(lz4_flex::block::get_maximum_output_size(value.len()), 0);
        let len = lz4_flex::block::compress_into(value, &mut self.compressed).ok()?;
        if len > value.len() / 8 * 7 {
            return None;
        }
        self.vain = 0;
        Some(&self.compressed[..len])
    }
}

/// Copies a stored value to another place.
pub(super) fn copy(to: &mut Vec<u8>, seed: u64, value: &StoredValue<'_>) {
    let at = to.len();
    to.extend_from_slice(value.bytes);
    seal(to, at, seed);
}

/// Writes the check of the last value, and fills up to the next place.
fn seal(to: &mut Vec<u8>, at: usize, seed: u64) {
    let check = xxh3_64_with_seed(&to[at + 8..], seed);
    to[at..at + 8].copy_from_slice(&check.to_le_bytes());
    to.resize(at + (to.len() - at).next_multiple_of(COLD_ALIGN as usize), 0);
}

/// A value in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredValue<'a> {
    /// All of its bytes, the check included.
    bytes: &'a [u8],
    pub(super) key: &'a [u8],
    /// Length of the value.
    pub(super) len: usize,
}

impl<'a> StoredValue<'a> {
    /// Bytes up to the next value.
    pub(super) fn room(&self) -> usize {
        self.bytes.len().next_multiple_of(COLD_ALIGN as usize)
    }

    /// Bytes of the value at the beginning of `bytes`, which may be incomplete; `None` if not even its head is there.
    pub(super) fn size(bytes: &[u8]) -> Option<usize> {
        let head = bytes.get(..COLD_HEAD)?;
        Some(COLD_HEAD + number::<2>(head, 16) as usize + number::<4>(head, 8) as usize)
    }

    /// The value at the beginning of `bytes`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(super) fn parse(bytes: &'a [u8], seed: u64) -> Result<StoredValue<'a>, &'static str> {
        let size = StoredValue::size(bytes).filter(|size| *size <= bytes.len()).ok_or("the value there is cut off")?;
        let bytes = &bytes[..size];
        if number::<8>(bytes, 0) != xxh3_64_with_seed(&bytes[8..], seed) {
            return Err("the value there is damaged");
        }
        let key = &bytes[COLD_HEAD..COLD_HEAD + number::<2>(bytes, 16) as usize];
        Ok(StoredValue { bytes, key, len: number::<4>(bytes, 12) as usize })
    }

    /// The value itself.
    ///
    /// # Errors
    /// It cannot be decompressed.
    pub(super) fn value(&self) -> Result<Vec<u8>, &'static str> {
        let stored = &self.bytes[COLD_HEAD + self.key.len()..];
        if stored.len() == self.len {
            return Ok(stored.to_vec());
        }
        let value =
            lz4_flex::block::decompress(stored, self.len).map_err(|_| "the value there cannot be decompressed")?;
        if value.len() == self.len { Ok(value) } else { Err("the value there has another length") }
    }
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number[..N].copy_from_slice(&bytes[at..at + N]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::{Hlc, Version};

    fn entry(value: &[u8]) -> LeavingValue<'_> {
        let version = Version { hlc: Hlc(0x0102_0304_0506_0708), node: 9 };
        LeavingValue { key: b"key", value, version, expires_at: 77 }
    }

    #[test]
    fn what_is_written_is_read_and_text_becomes_shorter() {
        let text = b"to be or not to be, ".repeat(500);
        let noise: Vec<u8> = (0..10_000u64).map(|n| (xxh3_64(&n.to_le_bytes()) >> 9) as u8).collect();
        for (value, most) in [(&text[..], 2), (&noise, 8), (&text[..200], 8), (&noise[..64], 8), (&text[..256], 7)] {
            let mut bytes = Vec::new();
            let eighths = ValueWriter::default().write(&mut bytes, 5, entry(value));
            assert!(eighths <= most, "{eighths} eighths of {}", value.len());
            assert!(bytes.len().is_multiple_of(16));
            let found = StoredValue::parse(&bytes, 5).unwrap();
            assert_eq!((found.key, found.len, found.room()), (&b"key"[..], value.len(), bytes.len()));
            assert!(found.value().unwrap() == value);
            // A copy elsewhere is the same value, and only there.
            let mut copied = Vec::new();
            copy(&mut copied, 6, &found);
            assert_eq!(StoredValue::parse(&copied, 6).unwrap().value().unwrap(), value);
            assert!(StoredValue::parse(&copied, 5).is_err());
            for cut in [0, COLD_HEAD, found.bytes.len() - 1] {
                assert!(StoredValue::parse(&bytes[..cut], 5).is_err());
            }
            for at in (0..found.bytes.len()).step_by(7) {
                let mut damaged = bytes.clone();
                damaged[at] ^= 4;
                assert!(StoredValue::parse(&damaged, 5).is_err(), "byte {at}");
            }
        }
    }

    #[test]
    fn values_that_do_not_become_shorter_are_hardly_tried_until_others_come() {
        let noise: Vec<u8> = (0..1000u64).map(|n| (xxh3_64(&n.to_le_bytes()) >> 9) as u8).collect();
        let (mut writer, mut bytes) = (ValueWriter::default(), Vec::new());
        (0..1000).for_each(|_| _ = writer.write(&mut bytes, 5, entry(&noise)));
        let mut write = || writer.write(&mut bytes, 5, entry(&[b'v'; 1000]));
        let eighths: Vec<u64> = (0..2 * TRIES).map(|_| write()).collect();
        let first = eighths.iter().position(|eighths| *eighths == 1).unwrap();
        assert!((1..TRIES as usize).contains(&first) && eighths[first..].iter().all(|eighths| *eighths == 1));
    }

    #[test]
    fn names_are_parsed_as_they_are_written() {
        let name = ColdName { number: 7, first: 0, end: 128 };
        assert_eq!(name.to_string(), "0000000007-00000-00128.cold");
        assert_eq!(ColdName::parse("0000000007-00000-00128.cold"), Some(name));
        for wrong in ["7-0-128.cold", "0000000007-00128-00128.cold", "0000000007-00000-00128.log", ".cold"] {
            assert_eq!(ColdName::parse(wrong), None, "{wrong}");
        }
    }

    /// The bytes of version 1. Whoever changes them changes the number of the format, and reads the old one.
    #[test]
    fn the_format_is_this() {
        let keyspace = Keyspace { seed: 3, ..Keyspace::default() };
        let mut bytes = ColdName { number: 7, first: 0, end: 128 }.head(keyspace).to_vec();
        let eighths = ValueWriter::default().write(&mut bytes, 5, entry(&[b'v'; 300]));
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((eighths, hex.as_str()), (1, GOLDEN));
    }

    const GOLDEN: &str = concat!(
        "475249444b562043010000000700000000000000000080000001000000000000",
        "0300000000000000000000000000000000000000000000000d8e934d19c1c40d",
        "ec09964305eb33330d0000002c0100000300090008070605040302014d00000000000000",
        "6b65791f760100ff1360767676767676000000000000000000000000",
    );
}

//! The bytes of a posted record and of a shared copy. They are atomic words, because a reader may race with a writer.
//!
//! ```text
//!   link │ hash │ head │ deadline │ key, padded to words │ value, padded to words
//!                 head = note: 8 │ length of the value + 1, or 0 if absent: 16 │ length of the key: 16
//! ```

use std::sync::atomic::Ordering::Relaxed;

use super::BoardWord;
use crate::Millis;
use crate::hash::KeyHash;

pub(super) const LINK: usize = 0;
pub(super) const HASH: usize = 1;
const HEAD: usize = 2;
const DEADLINE: usize = 3;
const KEY: usize = 4;

/// Most bytes of the key and the value of a posted write.
pub const MOST_POSTED: usize = 1024;
/// The same for a copy.
pub const MOST_COPIED: usize = 8 * (COPY_WORDS - KEY - 1);
pub(super) const RECORD_WORDS: usize = KEY + 1 + MOST_POSTED / 8;
/// An odd number of cache lines, so that the first lines of the copies spread over all sets of the CPU's cache.
pub(super) const COPY_WORDS: usize = 40;

/// Room for the key and the value of any record.
#[derive(Debug)]
pub struct EntryBuffer([[u8; 8]; RECORD_WORDS - KEY]);

impl Default for EntryBuffer {
    fn default() -> EntryBuffer {
        EntryBuffer([[0; 8]; RECORD_WORDS - KEY])
    }
}

/// The whole state of a key after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PostedEntry<'a> {
    /// The hash of the key.
    pub hash: KeyHash,
    /// An inner key.
    pub key: &'a [u8],
    /// `None` if the key is absent.
    pub value: Option<&'a [u8]>,
    /// 0 = never.
    pub expires_at: Millis,
    /// The thread may tell the owner anything here.
    pub note: u8,
}

#[derive(Clone, Copy)]
pub(super) struct EntryHead(u64);

impl EntryHead {
    #[inline(always)]
    pub(super) fn of<W: BoardWord>(entry: &[W]) -> EntryHead {
        EntryHead(entry[HEAD].load(Relaxed))
    }

    #[inline(always)]
    fn key_len(self) -> usize {
        usize::from(self.0 as u16)
    }

    #[inline(always)]
    fn value_len(self) -> Option<usize> {
        usize::from((self.0 >> 16) as u16).checked_sub(1)
    }

    /// Those of the whole entry.
    #[inline(always)]
    pub(super) fn words(self) -> usize {
        KEY + self.key_len().div_ceil(8) + self.value_len().unwrap_or(0).div_ceil(8)
    }

    /// The value that [`read_value`] has copied.
    #[inline(always)]
    pub(super) fn value(self, buffer: &EntryBuffer) -> Option<&[u8]> {
        self.value_len().map(|len| &buffer.0.as_flattened()[..len])
    }
}

/// The last word of some bytes, if it is not whole.
#[inline(always)]
fn last_word(bytes: &[u8]) -> Option<u64> {
    let rest = Some(bytes.len() % 8).filter(|rest| *rest > 0)?;
    Some(match bytes.last_chunk() {
        Some(last) => u64::from_le_bytes(*last) >> (64 - 8 * rest),
        None => bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    })
}

#[inline(always)]
fn store_bytes<W: BoardWord>(to: &[W], bytes: &[u8]) {
    let whole = bytes.as_chunks().0;
    to[..whole.len()].iter().zip(whole).for_each(|(to, word)| to.store(u64::from_le_bytes(*word), Relaxed));
    if let Some(last) = last_word(bytes) {
        to[whole.len()].store(last, Relaxed);
    }
}

#[inline(always)]
fn load_bytes<W: BoardWord>(from: &[W], buffer: &mut EntryBuffer) {
    buffer.0.iter_mut().zip(from).for_each(|(to, word)| *to = word.load(Relaxed).to_le_bytes());
}

/// Copies the value of an entry, if it has this key. Also returns its deadline. It takes any bytes.
#[inline(always)]
pub(super) fn read_value<W: BoardWord>(
    entry: &[W],
    key: &[u8],
    buffer: &mut EntryBuffer,
) -> Option<(EntryHead, Millis)> {
    let (head, whole) = (EntryHead::of(entry), key.as_chunks().0);
    let words = entry.get(KEY..head.words()).filter(|_| head.key_len() == key.len())?;
    let (stored, value) = words.split_at(key.len().div_ceil(8));
    let is_key = stored.iter().zip(whole).all(|(word, own)| word.load(Relaxed) == u64::from_le_bytes(*own))
        && last_word(key).is_none_or(|last| stored[whole.len()].load(Relaxed) == last);
    is_key.then(|| {
        load_bytes(value, buffer);
        (head, entry[DEADLINE].load(Relaxed))
    })
}

impl<'a> PostedEntry<'a> {
    /// Those of its key and its value.
    #[inline(always)]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.map_or(0, <[u8]>::len)
    }

    #[inline(always)]
    fn head(&self) -> EntryHead {
        let value = self.value.map_or(0, |value| value.len() + 1);
        EntryHead(u64::from(self.note) << 32 | (value as u64) << 16 | self.key.len() as u64)
    }

    #[inline(always)]
    pub(super) fn words(&self) -> usize {
        assert!(self.bytes() <= MOST_POSTED, "callers post only short entries");
        self.head().words()
    }

    /// Writes all but the link.
    #[inline(always)]
    pub(super) fn write<W: BoardWord>(&self, to: &[W]) {
        to[HASH].store(self.hash.0, Relaxed);
        to[HEAD].store(self.head().0, Relaxed);
        to[DEADLINE].store(self.expires_at, Relaxed);
        store_bytes(&to[KEY..], self.key);
        store_bytes(&to[KEY + self.key.len().div_ceil(8)..], self.value.unwrap_or_default());
    }

    /// Reads a record that nobody changes.
    #[inline(always)]
    pub(super) fn read<W: BoardWord>(record: &[W], buffer: &'a mut EntryBuffer) -> PostedEntry<'a> {
        let head = EntryHead::of(record);
        load_bytes(&record[KEY..head.words()], buffer);
        let (key, value) = buffer.0.as_flattened().split_at(head.key_len().next_multiple_of(8));
        PostedEntry {
            hash: KeyHash(record[HASH].load(Relaxed)),
            key: &key[..head.key_len()],
            value: head.value_len().map(|len| &value[..len]),
            expires_at: record[DEADLINE].load(Relaxed),
            note: (head.0 >> 32) as u8,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn an_entry_of_any_lengths_fits_and_is_read_as_it_was_written_but_only_under_its_key() {
        let bytes = Vec::from_iter((0..=MOST_POSTED).map(|at| at as u8));
        for (most, words) in [(MOST_COPIED, COPY_WORDS), (MOST_POSTED, RECORD_WORDS)] {
            let (place, buffer) = (Vec::from_iter((0..words).map(|_| AtomicU64::new(7))), &mut EntryBuffer::default());
            for key in (0..20).chain([most - 1, most]).map(|len| &bytes[..len]) {
                let lengths = (0..20).chain([most - key.len()]).filter(|len| key.len() + len <= most);
                for value in lengths.map(|len| Some(&bytes[1..][..len])).chain([None]) {
                    let entry = PostedEntry { hash: KeyHash(9), key, value, expires_at: 5, note: 255 };
                    entry.write(&place);
                    assert_eq!(PostedEntry::read(&place, buffer), entry);
                    let (head, expires_at) = read_value(&place, key, buffer).unwrap();
                    assert_eq!((head.value(buffer), expires_at), (value, 5));
                    let other = [&key[..key.len().saturating_sub(1)], b"x"].concat();
                    assert!(read_value(&place, &other, buffer).is_none());
                }
            }
        }
    }
}

//! The newest values of keys that threads have cached, so that a write does not cost each of them a round trip.
//!
//! ```text
//!   thread: has no current entry ─▶ marks its slot as wanted ─▶ stamp there current? ─ yes ─▶ copies the value
//!   owner:  has served a thread's get or set ─▶ wanted? ─▶ (its log is safe) ─▶ fills the slot
//! ```
//!
//! Only the stamp makes a value valid. So nobody waits for a slot: a thread that finds it in use asks the owner, and an
//! owner leaves it as it is. A key that is only written is not wanted, and costs no copy.

use std::sync::RwLock;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::KeyStamp;

/// Most bytes of a key and its value.
const LONGEST: usize = 216;
/// A key may be in one of so many neighbouring slots.
const WAYS: usize = 4;
/// A bit of a slot's mark.
const WANTED: u16 = 1;
/// Bytes for each key that a table can hold.
pub(super) const SLOT_BYTES: usize = size_of::<FreshSlot>() + size_of::<AtomicU16>();

/// What an owner has read of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreshValue {
    pub(crate) stamp: KeyStamp,
    key_len: u8,
    /// The end of the value, which follows the key; `None` if the key is absent.
    end: Option<u8>,
    bytes: [u8; LONGEST],
}

impl FreshValue {
    /// `None` if it is too long.
    pub(crate) fn new(stamp: KeyStamp, key: &[u8], value: Option<&[u8]>) -> Option<FreshValue> {
        let (mut bytes, end) = ([0; LONGEST], key.len() + value.map_or(0, <[u8]>::len));
        bytes.get_mut(key.len()..end)?.copy_from_slice(value.unwrap_or_default());
        bytes[..key.len()].copy_from_slice(key);
        Some(FreshValue { stamp, key_len: key.len() as u8, end: value.map(|_| end as u8), bytes })
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.end.map(|end| &self.bytes[self.key_len.into()..end.into()])
    }
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct FreshSlot(RwLock<Option<FreshValue>>);

/// The table of one core.
#[derive(Debug)]
pub(crate) struct FreshValues {
    /// For each slot: some bits of the hash of its key, and [`WANTED`]; or 0. A race for one costs a miss at most.
    marks: Box<[[AtomicU16; WAYS]]>,
    slots: Box<[[FreshSlot; WAYS]]>,
}

fn wanted_mark(hash: KeyHash) -> u16 {
    ((hash.0 as u16) << 1).max(2) | WANTED
}

impl FreshValues {
    pub(super) fn new(slots: usize) -> FreshValues {
        let marks = (0..slots / WAYS).map(|_| Default::default()).collect();
        FreshValues { marks, slots: (0..slots / WAYS).map(|_| Default::default()).collect() }
    }

    #[inline]
    fn set_of(&self, hash: KeyHash) -> usize {
        ((u64::from(hash.0 as u32) * self.marks.len() as u64) >> 32) as usize
    }

    #[inline]
    fn find(&self, hash: KeyHash) -> Option<(&AtomicU16, &FreshSlot)> {
        let mut ways = self.marks.get(self.set_of(hash))?.iter().zip(&self.slots[self.set_of(hash)]);
        ways.find(|(mark, _)| mark.load(Relaxed) | WANTED == wanted_mark(hash))
    }

    /// The last value that the owner has left for a key. Check its stamp.
    pub(crate) fn get(&self, hash: KeyHash, key: &[u8]) -> Option<FreshValue> {
        let Some((mark, slot)) = self.find(hash) else {
            let marks = self.marks.get(self.set_of(hash))?;
            // The choice changes with the marks, so that two keys do not go on replacing each other.
            let any = marks
                .iter()
                .fold(usize::from(hash.0 as u16), |sum, mark| sum * 31 % 65_521 + mark.load(Relaxed) as usize);
            let free = marks.iter().find(|mark| mark.load(Relaxed) == 0);
            free.unwrap_or(&marks[any % WAYS]).store(wanted_mark(hash), Relaxed);
            return None;
        };
        if mark.load(Relaxed) & WANTED == 0 {
            mark.store(wanted_mark(hash), Relaxed);
        }
        slot.0.try_read().ok()?.filter(|fresh| fresh.bytes[..fresh.key_len.into()] == *key)
    }

    /// Whether a thread has looked for a key since the last write that the owner has left.
    #[inline]
    pub(crate) fn is_wanted(&self, hash: KeyHash, is_written: bool) -> bool {
        let wanted = self.find(hash).filter(|(mark, _)| mark.load(Relaxed) & WANTED != 0);
        if let Some((mark, _)) = wanted.filter(|_| is_written) {
            mark.store(wanted_mark(hash) & !WANTED, Relaxed);
        }
        wanted.is_some()
    }

    pub(crate) fn put(&self, hash: KeyHash, fresh: FreshValue) {
        if let Some(mut slot) = self.find(hash).and_then(|(_, slot)| slot.0.try_write().ok()) {
            *slot = Some(fresh);
        }
    }
}

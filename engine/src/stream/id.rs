//! IDs of entries, and short bytes for them and for numbers. The bytes have the order of what they stand for.
//!
//! ```text
//!   number   00..BF                 itself            id   1000_0000_0000 + time, in 6 bytes; sequence:number
//!            C000 + number          below 0x3000           FF time:number sequence:number     after the year 9000
//!            F0 + n, then n bytes                                                             all big endian
//! ```

use std::ops::{Deref, RangeInclusive};

use super::ENTRY;
use crate::collection::Element;

const SHORT_TIMES: u64 = 0xE0 << 40;
const TIME_OFFSET: u64 = (ENTRY as u64) << 40;

/// The ID of an entry: its time in the high half, its sequence number in the low one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId(pub(crate) u128);

impl EntryId {
    pub(crate) const ZERO: EntryId = EntryId(0);
    pub(crate) const MAX: EntryId = EntryId(u128::MAX);
    pub(crate) const ALL: RangeInclusive<EntryId> = Self::ZERO..=Self::MAX;

    pub(crate) fn new(time: u64, sequence: u64) -> EntryId {
        EntryId(u128::from(time) << 64 | u128::from(sequence))
    }

    pub(crate) fn time(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<EntryId> {
        self.0.checked_add(1).map(EntryId)
    }

    pub(crate) fn of(mut entry: Element<'_>) -> EntryId {
        EntryId::take(&mut entry.name)
    }

    /// The name of its entry's element.
    pub(crate) fn name(self) -> ShortBytes {
        ShortBytes::EMPTY.id(self)
    }

    /// As clients write it.
    pub(crate) fn text(self) -> ShortBytes {
        let mut digits = itoa::Buffer::new();
        let time = ShortBytes::EMPTY.bytes(digits.format(self.time()).as_bytes());
        time.bytes(b"-").bytes(digits.format(self.sequence()).as_bytes())
    }

    #[inline]
    pub(super) fn take(from: &mut &[u8]) -> EntryId {
        let time = match take_bytes(from, 1) {
            0xFF => take_number(from),
            first => (first << 40 | take_bytes(from, 5)).saturating_sub(TIME_OFFSET),
        };
        EntryId::new(time, take_number(from))
    }
}

#[inline]
fn take_bytes(from: &mut &[u8], len: usize) -> u64 {
    from.split_off(..len).unwrap_or_default().iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[inline]
pub(super) fn take_number(from: &mut &[u8]) -> u64 {
    match take_bytes(from, 1) {
        first @ ..0xC0 => first,
        first @ 0xC0..0xF0 => (first - 0xC0) << 8 | take_bytes(from, 1),
        first => take_bytes(from, first as usize - 0xF0),
    }
}

/// A name or a value, built on the stack. The longest is a header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShortBytes {
    bytes: [u8; 65],
    len: u8,
}

impl ShortBytes {
    pub(super) const EMPTY: ShortBytes = ShortBytes { bytes: [0; 65], len: 0 };

    #[inline]
    pub(super) fn bytes(mut self, bytes: &[u8]) -> ShortBytes {
        self.bytes[usize::from(self.len)..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len() as u8;
        self
    }

    #[inline]
    pub(super) fn number(self, number: u64) -> ShortBytes {
        match number {
            ..0xC0 => self.bytes(&[number as u8]),
            0xC0..0x3000 => self.bytes(&(0xC000 + number as u16).to_be_bytes()),
            _ => {
                let zeros = number.leading_zeros() as usize / 8;
                self.bytes(&[0xF8 - zeros as u8]).bytes(&number.to_be_bytes()[zeros..])
            }
        }
    }

    #[inline]
    pub(super) fn id(self, id: EntryId) -> ShortBytes {
        let time = match id.time() {
            time @ ..SHORT_TIMES => self.bytes(&(TIME_OFFSET + time).to_be_bytes()[2..]),
            time => self.bytes(&[0xFF]).number(time),
        };
        time.number(id.sequence())
    }
}

impl Deref for ShortBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_ids_and_their_order() {
        let edges = [0, 1, 0xBF, 0xC0, 0x2FFF, 0x3000, 0xFFFF, 0x1_0000, SHORT_TIMES - 1, SHORT_TIMES, u64::MAX];
        let ids = edges.map(|time| edges.map(|sequence| EntryId::new(time, sequence))).concat();
        assert!(ids.is_sorted_by(|a, b| *a.name() < *b.name()));
        assert!(ids.iter().all(|id| EntryId::take(&mut &*id.name()) == *id));
        assert_eq!(*EntryId::new(0x01A3_0000_0007, 0x123).name(), [0x11, 0xA3, 0, 0, 0, 7, 0xC1, 0x23]);
    }
}

//! The bytes of a record: one request, or one step of a primary's own. A replica applies it whole or not at all.
//!
//! ```text
//!   0             4        6          8         15     16
//!   +-------------+--------+----------+----------+------+ - - - +- - - - - +
//!   | changes_len | origin | note_len |    id    | kind |  note | changes  |      little-endian
//!   +-------------+--------+----------+----------+------+ - - - +- - - - - +
//! ```
//!
//! `changes` are [journal records](gridkv_engine::journal), so a file can hold them as they are, and new kinds of them
//! need nothing here. A record names neither its shard nor its position: its log does. Nor does it name a core.

use crate::generation::PartTag;
use crate::ids::NodeNo;

/// Bytes before the note.
const HEAD: usize = 16;
/// The highest id that fits.
pub(super) const MAX_ID: u64 = (1 << 56) - 1;

/// What a record stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RecordKind {
    /// The request `id` of the incarnation `origin`. The note is its reply.
    Request = 1,
    /// The same, with a reply that is too long to keep.
    LongRequest = 2,
    /// Expiry or eviction.
    Upkeep = 3,
    /// The first record of the shard epoch `id`. The note is the term of this record and the following ones.
    Epoch = 4,
    /// The note is the primary's digest. It may be a request, too.
    Check = 5,
    /// A request without changes, which a replica confirms only after a sync of its disk.
    Sync = 6,
    /// A [part](crate::generation) of a batch. The note is its tag, and then the reply if it is a request.
    Part = 7,
    /// The same, with a reply that is too long to keep.
    LongPart = 8,
}

impl RecordKind {
    /// Whether a replica does nothing with such a record but to keep it and to apply its changes.
    #[inline]
    pub(super) fn is_usual(self) -> bool {
        matches!(self, RecordKind::Request | RecordKind::LongRequest | RecordKind::Upkeep) || self.is_part()
    }

    #[inline]
    pub(super) fn is_part(self) -> bool {
        matches!(self, RecordKind::Part | RecordKind::LongPart)
    }
}

/// A record, borrowed from where it lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogRecord<'a> {
    pub(super) kind: RecordKind,
    /// 0 if it is no request.
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) note: &'a [u8],
    pub(super) changes: &'a [u8],
}

impl<'a> LogRecord<'a> {
    /// A record that is no request.
    pub(super) fn own(kind: RecordKind, id: u64, note: &'a [u8], changes: &'a [u8]) -> LogRecord<'a> {
        LogRecord { kind, origin: NodeNo(0), id, note, changes }
    }

    #[inline]
    pub(super) fn write(&self, to: &mut Vec<u8>) {
        to.reserve(HEAD + self.note.len() + self.changes.len());
        self.write_head(to);
        to.extend_from_slice(self.changes);
    }

    /// Appends all of it but its changes.
    #[inline]
    pub(super) fn write_head(&self, to: &mut Vec<u8>) {
        debug_assert!(self.id <= MAX_ID && self.note.len() <= usize::from(u16::MAX));
        let lengths = self.changes.len() as u64 | u64::from(self.origin.0) << 32 | (self.note.len() as u64) << 48;
        to.extend_from_slice([lengths, self.id | (self.kind as u64) << 56].map(u64::to_le_bytes).as_flattened());
        to.extend_from_slice(self.note);
    }

    /// The length of the record that these bytes begin, once they have its head.
    #[inline]
    pub(super) fn length(bytes: &[u8]) -> Option<usize> {
        let lengths = u64::from_le_bytes(*bytes.get(..HEAD)?.first_chunk()?);
        Some(HEAD + (lengths >> 48) as usize + lengths as u32 as usize)
    }

    /// Reads the first record. Returns it and its length; `None` if it is cut or malformed.
    #[inline]
    pub(super) fn read(bytes: &'a [u8]) -> Option<(LogRecord<'a>, usize)> {
        let length = LogRecord::length(bytes)?;
        Some((LogRecord::read_start(bytes.get(..length)?)?, length))
    }

    /// Reads a record whose changes are the rest of these bytes, if it has any here.
    #[inline]
    pub(super) fn read_start(bytes: &'a [u8]) -> Option<LogRecord<'a>> {
        let (lengths, rest) = bytes.split_first_chunk()?;
        let (word, rest) = rest.split_first_chunk()?;
        let (lengths, word) = (u64::from_le_bytes(*lengths), u64::from_le_bytes(*word));
        let (note, changes) = rest.split_at((lengths >> 48) as usize);
        let kind = match word >> 56 {
            1 => RecordKind::Request,
            2 => RecordKind::LongRequest,
            3 => RecordKind::Upkeep,
            4 if note.len() == 8 => RecordKind::Epoch,
            5 if note.len() == 8 => RecordKind::Check,
            6 => RecordKind::Sync,
            7 if note.len() >= PartTag::LEN => RecordKind::Part,
            8 if note.len() == PartTag::LEN => RecordKind::LongPart,
            _ => return None,
        };
        Some(LogRecord { kind, origin: NodeNo((lengths >> 32) as u16), id: word & MAX_ID, note, changes })
    }

    /// Its tag, if it is a part.
    #[inline]
    pub(super) fn tag(&self) -> Option<PartTag> {
        if self.kind.is_part() { PartTag::read(self.note) } else { None }
    }

    /// The reply that it keeps, if it is a request.
    #[inline]
    pub(super) fn reply(&self) -> &'a [u8] {
        if self.kind.is_part() { &self.note[PartTag::LEN..] } else { self.note }
    }

    /// The note of an `Epoch` or a `Check`.
    pub(super) fn word(&self) -> u64 {
        self.note.first_chunk().map_or(0, |word| u64::from_le_bytes(*word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};

    #[test]
    fn the_bytes_of_a_record_stay_as_they_are() {
        let record = LogRecord { kind: RecordKind::Request, origin: NodeNo(7), id: 0x0102, note: b"ok", changes: b"c" };
        let mut bytes = Vec::new();
        record.write(&mut bytes);
        assert_eq!(bytes, b"\x01\0\0\0\x07\0\x02\0\x02\x01\0\0\0\0\0\x01okc");
        assert_eq!(LogRecord::read(&bytes), Some((record, 19)));
        assert!((0..bytes.len()).all(|cut| LogRecord::read(&bytes[..cut]).is_none()));
    }

    #[test]
    fn each_kind_has_its_recorded_bytes() {
        use RecordKind::*;
        let kinds = [Request, LongRequest, Upkeep, Epoch, Check, Sync];
        let parts = [Part, LongPart];
        assert_each_variant!(
            [&kinds[..], &parts].concat(),
            Request,
            LongRequest,
            Upkeep,
            Epoch,
            Check,
            Sync,
            Part,
            LongPart
        );
        let tag = PartTag { batch: crate::generation::BatchNumber { generation: 2, number: 3 }, weight: 4 };
        assert_recorded("log-records-10.txt", &parts, |kind, to| {
            LogRecord::own(*kind, 1, &tag.to_bytes(), b"c").write(to);
            assert_eq!(LogRecord::read(to).and_then(|(record, _)| record.tag()), Some(tag));
        });
        assert_recorded("log-records-7.txt", &kinds, |kind, to| LogRecord::own(*kind, 1, b"one word", b"c").write(to));
    }
}

//! Buffers of logs and replies, which take a long value over instead of copying it.
//!
//! ```text
//!   while the request waits   [ room         | the value, in slices ]      a FilledCopy
//!   when it runs              [ room | heads | the value            ]      a HeadedBuffer, without a long copy
//! ```
//!
//! An offered copy is known by the addresses of its source. So the offer must end before those bytes change or go.

use std::ops::{Deref, Range};

use super::{LONG, OfferedMemory, ROOM_BEHIND, ReadyMemory, SLICE};

/// Room for the longest key, twice, and the heads of a record.
const ROOM_BEFORE: usize = ROOM_BEHIND;

fn addresses(bytes: &[u8]) -> Range<usize> {
    bytes.as_ptr().addr()..bytes.as_ptr().addr() + bytes.len()
}

fn head_of_bulk(len: usize) -> Vec<u8> {
    format!("${len}\r\n").into_bytes()
}

impl ReadyMemory {
    #[cold]
    fn take_copy_of(&mut self, bytes: &[u8]) -> Option<HeadedBuffer> {
        let Range { start, end } = addresses(bytes);
        let found = self.take(|it| matches!(it, OfferedMemory::Copy(of, _) if of.start <= start && end <= of.end));
        let OfferedMemory::Copy(source, mut copy) = found? else { return None };
        copy.truncate(end - source.start);
        copy.skip(start - source.start);
        debug_assert!(*copy == *bytes, "an offer has outlived its source");
        Some(copy)
    }

    pub(crate) fn withdraw_copies(&mut self) {
        self.0.retain(|it| !matches!(it, OfferedMemory::Copy(..)));
    }

    /// Returns whether a copy of the value has become the whole reply. Otherwise that gets its touched pages.
    pub(crate) fn become_reply(&mut self, value: &[u8], reply: &mut Vec<u8>) -> bool {
        let copy = (value.len() >= LONG).then(|| self.take_copy_of(value)).flatten();
        let Some((mut copy, start)) = copy.map(HeadedBuffer::into_parts) else { return false };
        if reply.is_empty() && copy[..start] == head_of_bulk(value.len()) {
            copy.extend_from_slice(b"\r\n");
            *reply = copy;
            return true;
        }
        copy.clear();
        self.0.push(OfferedMemory::Buffer(copy));
        self.supply(reply, value.len());
        false
    }
}

/// Bytes that may have unused room before them.
#[derive(Debug, Default)]
pub(crate) struct HeadedBuffer {
    bytes: Vec<u8>,
    /// 0 while it is empty.
    start: usize,
}

impl From<Vec<u8>> for HeadedBuffer {
    fn from(bytes: Vec<u8>) -> HeadedBuffer {
        HeadedBuffer { bytes, start: 0 }
    }
}

impl Deref for HeadedBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl HeadedBuffer {
    /// The vector that ends with its bytes, to append to.
    #[inline]
    pub(crate) fn end(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Whether another buffer can [join](HeadedBuffer::join) it without a long copy.
    #[inline]
    pub(crate) fn has_room_before(&self) -> bool {
        self.start > 0
    }

    /// Appends bytes. If they were copied ahead, it goes on in that copy.
    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8], ready: &mut ReadyMemory) {
        if bytes.len() < LONG { self.bytes.extend_from_slice(bytes) } else { self.append_long(bytes, ready) }
    }

    #[cold]
    fn append_long(&mut self, bytes: &[u8], ready: &mut ReadyMemory) {
        match ready.take_copy_of(bytes) {
            Some(copy) => self.join(copy),
            None => ready.append(&mut self.bytes, bytes),
        }
    }

    /// Appends another buffer, by moving its own bytes into the room before that one if they fit.
    pub(crate) fn join(&mut self, mut long: HeadedBuffer) {
        let Some(start) = long.start.checked_sub(self.len()) else {
            return ReadyMemory::default().append(&mut self.bytes, &long);
        };
        long.bytes[start..long.start].copy_from_slice(self);
        *self = HeadedBuffer { start, ..long };
    }

    /// Drops so many of its first bytes, but not all.
    pub(crate) fn skip(&mut self, len: usize) {
        assert!(len < self.len(), "an empty buffer has no room before it");
        self.start += len;
    }

    /// Keeps so many bytes.
    #[inline]
    pub(crate) fn truncate(&mut self, len: usize) {
        self.start = if len == 0 { 0 } else { self.start };
        self.bytes.truncate(self.start + len);
    }

    /// The vector, and where its bytes begin.
    pub(crate) fn into_parts(self) -> (Vec<u8>, usize) {
        (self.bytes, self.start)
    }
}

/// A copy of a long value that is made in slices.
#[derive(Debug)]
pub(crate) struct FilledCopy {
    buffer: HeadedBuffer,
    len: usize,
}

impl FilledCopy {
    pub(crate) fn for_log(len: usize) -> FilledCopy {
        FilledCopy::behind(vec![0; ROOM_BEFORE], len)
    }

    /// Behind the head of a bulk string.
    pub(crate) fn for_reply(len: usize) -> FilledCopy {
        FilledCopy::behind(head_of_bulk(len), len)
    }

    fn behind(mut bytes: Vec<u8>, len: usize) -> FilledCopy {
        bytes.reserve_exact(len + ROOM_BEHIND);
        FilledCopy { buffer: HeadedBuffer { start: bytes.len(), bytes }, len }
    }

    /// Copies the next slice of the value, of which `source` has the first bytes or all.
    pub(crate) fn fill_slice(&mut self, source: &[u8]) {
        let rest = source[..source.len().min(self.len)].get(self.buffer.len()..).unwrap_or_default();
        self.buffer.bytes.extend_from_slice(&rest[..rest.len().min(SLICE)]);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() == self.len
    }

    /// Offers it in the place of `source`, if it is all of that, until [`ReadyMemory::withdraw_copies`].
    pub(crate) fn offer(self, source: &[u8], ready: &mut ReadyMemory) {
        if self.is_full() && source.len() == self.len {
            ready.0.push(OfferedMemory::Copy(addresses(source), self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(mut copy: FilledCopy, source: &[u8]) -> (*const u8, ReadyMemory) {
        while !copy.is_full() {
            copy.fill_slice(source);
        }
        let (address, mut ready) = (copy.buffer.bytes.as_ptr(), ReadyMemory::default());
        copy.offer(source, &mut ready);
        (address, ready)
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_copy_stands_for_any_long_part_of_its_source_and_for_no_other_bytes() {
        let [source, other] = [3, 5].map(|step| Vec::from_iter((0..2 * LONG).map(|at| (at * step % 251) as u8)));
        let cases = [
            (4, &source[..], true),
            (0, &source[7..LONG + 9], true),
            (ROOM_BEFORE, &source[..], true),
            (ROOM_BEFORE + 1, &source[..], false),
            (4, &other[..], false),
        ];
        for (head, value, is_taken) in cases {
            let ((address, mut ready), mut buffer) =
                (offer(FilledCopy::for_log(source.len()), &source), HeadedBuffer::from(vec![9; head]));
            buffer.append(value, &mut ready);
            buffer.append(b"end", &mut ready);
            assert!(*buffer == [&vec![9; head], value, b"end"].concat(), "behind {head} bytes");
            assert_eq!(buffer.bytes.as_ptr() == address, is_taken, "behind {head} bytes");
            buffer.truncate(0);
            assert!(buffer.is_empty() && !buffer.has_room_before());
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_copy_that_lacks_a_slice_is_not_offered() {
        let (source, mut copy, mut ready) = (vec![1; LONG], FilledCopy::for_log(LONG), ReadyMemory::default());
        copy.fill_slice(&source);
        copy.offer(&source, &mut ready);
        assert!(ready.is_empty());
    }
}

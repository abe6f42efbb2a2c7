//! Buffers of logs and replies, which take a long value over instead of copying it.
//!
//! ```text
//!   while the request waits   [ room         | the value, in slices ]      a FilledCopy
//!   when it runs              [ room | heads | the value            ]      a HeadedBuffer, without a long copy
//! ```
//!
//! An offered copy is known by the addresses of its source. So the offer must end before those bytes change or go.

use std::ops::{Deref, Range};

use super::{LONG, OFFERED, ROOM_BEHIND, ReadyBuffer, SLICE, reserve_long};

/// Room for the longest key, twice, and the heads of a record.
const ROOM_BEFORE: usize = ROOM_BEHIND;

fn addresses(bytes: &[u8]) -> Range<usize> {
    bytes.as_ptr().addr()..bytes.as_ptr().addr() + bytes.len()
}

fn take_copy_of(bytes: &[u8]) -> Option<HeadedBuffer> {
    let wanted = addresses(bytes);
    let has_all = |(source, _): &(Range<usize>, _)| source.start <= wanted.start && wanted.end <= source.end;
    let (source, mut copy) =
        OFFERED.with_borrow_mut(|all| all.copies.iter().position(has_all).map(|at| all.copies.swap_remove(at)))?;
    copy.truncate(wanted.end - source.start);
    copy.skip(wanted.start - source.start);
    debug_assert!(*copy == *bytes, "an offer has outlived its source");
    Some(copy)
}

/// Appends a long value to a reply. If that has only its head yet, it goes on in a copy that was made ahead.
#[cold]
pub fn append_to_reply(reply: &mut Vec<u8>, value: &[u8]) {
    match take_copy_of(value).map(HeadedBuffer::into_parts) {
        Some((mut copy, start)) if start == reply.len() => {
            copy[..start].copy_from_slice(reply);
            *reply = copy;
        }
        unfit => {
            // Its pages are touched, at least.
            let ready = unfit.map(|(mut bytes, _)| {
                bytes.clear();
                ReadyBuffer { bytes, touched: 0 }
            });
            ReadyBuffer::offer_during(ready, || reserve_long(reply, value.len() + b"\r\n".len()));
            reply.extend_from_slice(value);
        }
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
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        if bytes.len() < LONG { self.bytes.extend_from_slice(bytes) } else { self.append_long(bytes) }
    }

    #[cold]
    fn append_long(&mut self, bytes: &[u8]) {
        match take_copy_of(bytes) {
            Some(copy) => self.join(copy),
            None => self.copy(bytes),
        }
    }

    fn copy(&mut self, bytes: &[u8]) {
        reserve_long(&mut self.bytes, bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends another buffer, by moving its own bytes into the room before that one if they fit.
    pub(crate) fn join(&mut self, mut long: HeadedBuffer) {
        let Some(start) = long.start.checked_sub(self.len()) else { return self.copy(&long) };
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
        FilledCopy::behind(ROOM_BEFORE, len)
    }

    /// With room for just the head of a bulk string.
    pub(crate) fn for_reply(len: usize) -> FilledCopy {
        FilledCopy::behind(format!("${len}\r\n").len(), len)
    }

    fn behind(start: usize, len: usize) -> FilledCopy {
        let mut bytes = Vec::with_capacity(start + len + ROOM_BEHIND);
        bytes.resize(start, 0);
        FilledCopy { buffer: HeadedBuffer { bytes, start }, len }
    }

    /// Copies the next slice of the value, of which `source` has the first bytes or all.
    pub(crate) fn fill_slice(&mut self, source: &[u8]) {
        let rest = source[..source.len().min(self.len)].get(self.buffer.len()..).unwrap_or_default();
        self.buffer.bytes.extend_from_slice(&rest[..rest.len().min(SLICE)]);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() == self.len
    }

    /// Offers it in the place of `source`, if it is all of that, until [`FilledCopy::withdraw`].
    pub(crate) fn offer(self, source: &[u8]) {
        if self.is_full() && source.len() == self.len {
            OFFERED.with_borrow_mut(|offered| offered.copies.push((addresses(source), self.buffer)));
        }
    }

    /// Frees the offered copies that nothing has taken. Returns their number.
    pub(crate) fn withdraw() -> usize {
        OFFERED.with_borrow_mut(|offered| offered.copies.drain(..).len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(mut copy: FilledCopy, source: &[u8]) -> *const u8 {
        while !copy.is_full() {
            copy.fill_slice(source);
        }
        let address = copy.buffer.bytes.as_ptr();
        copy.offer(source);
        address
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
            let (address, mut buffer) =
                (offer(FilledCopy::for_log(source.len()), &source), HeadedBuffer::from(vec![9; head]));
            buffer.append(value);
            buffer.append(b"end");
            assert!(*buffer == [&vec![9; head], value, b"end"].concat(), "behind {head} bytes");
            assert_eq!(buffer.bytes.as_ptr() == address, is_taken, "behind {head} bytes");
            buffer.truncate(0);
            assert!(buffer.is_empty() && !buffer.has_room_before());
            FilledCopy::withdraw();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_copy_that_lacks_a_slice_is_not_offered() {
        let (source, mut copy) = (vec![1; LONG], FilledCopy::for_log(LONG));
        copy.fill_slice(&source);
        copy.offer(&source);
        assert_eq!(FilledCopy::withdraw(), 0);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_reply_goes_on_in_the_pages_of_the_copy_whatever_is_before_it() {
        let value = Vec::from_iter((0..LONG).map(|at| at as u8));
        for before in [format!("${LONG}\r\n"), format!("+OK\r\n${LONG}\r\n"), String::new()] {
            let (address, mut reply) = (offer(FilledCopy::for_reply(LONG), &value), before.clone().into_bytes());
            append_to_reply(&mut reply, &value);
            assert!(reply == [before.as_bytes(), &value].concat() && reply.as_ptr() == address, "{before}");
        }
    }
}

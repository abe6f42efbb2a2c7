//! Requests that go back to their connection unserved, because there is no room for their replies.
//!
//! A session has many requests under way, and cannot know how large their replies are. The owner of a key can, but
//! must not wait for one client. So it returns the request, and the connection sends it again when its client has read
//! all earlier replies, with the room already reserved.
//!
//! ```text
//!   connection                               owner
//!     │ GET a, GET b, SET b ─────────────────▶ a is served; no room for b
//!     │ ◀─────── value of a; GET b and SET b come back: SET b must not overtake GET b
//!     │ sends nothing new; the client reads a
//!     │ GET b, again ────────────────────────▶ served or refused, never returned
//!     │ SET b, again ────────────────────────▶ served
//! ```
//!
//! The owner returns all requests of the connection until the first comes again. Lanes keep their order, so by then it
//! has seen all that were under way. A returned request is a reply `Nil` with a payload; it never leaves a node.

use crate::budget::MemoryNeed;
use crate::frame::{Batch, Frame, FrameHead, FrameKind, ReplyStatus};

/// The bit of [`FrameHead::index`] that marks a request that comes again. Its `aux` is the reserved room.
const AGAIN: u32 = 1 << 31;
/// Before the frame in the payload: u64 bytes needed, u16 owner, u8 whether it is one value, padding.
const PREFIX: usize = 16;

/// The bytes that are reserved for the reply, if the request comes again.
#[inline]
pub fn reserved_for(head: &FrameHead) -> Option<usize> {
    (head.index & AGAIN != 0).then_some(if head.kind == FrameKind::Set as u8 { 0 } else { head.aux as usize })
}

/// The index that a request was first sent with, from the head of its reply.
#[inline]
pub fn index_of(head: &FrameHead) -> u32 {
    head.index & !AGAIN
}

/// The payload of the reply, with the status [`ReplyStatus::Nil`], by which `owner` returns a request.
#[cold]
pub fn payload(owner: u16, request: &Frame<'_>, need: MemoryNeed) -> Vec<u8> {
    let mut batch = Batch::new();
    batch.push(request.head, request.kind, &[request.payload]);
    let (bytes, owner) = ((need.bytes as u64).to_le_bytes(), owner.to_le_bytes());
    [&bytes[..], &owner, &[need.is_one_value.into(), 0, 0, 0, 0, 0], batch.bytes()].concat()
}

/// A request that has come back.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReturnedRequest {
    /// The number of the core that returned it.
    pub owner: u16,
    /// The room that it lacked there.
    pub need: MemoryNeed,
    /// The slot that waits for its reply.
    pub slot: u32,
    request: Batch,
}

impl ReturnedRequest {
    /// Whether a reply is a returned request.
    #[inline]
    pub fn is(reply: &Frame<'_>) -> bool {
        reply.status() == ReplyStatus::Nil && !reply.payload.is_empty()
    }

    /// Reads such a reply; `None` if it is another.
    #[cold]
    pub fn read(reply: &Frame<'_>) -> Option<ReturnedRequest> {
        let (prefix, request) = reply.payload.split_first_chunk::<PREFIX>().filter(|_| ReturnedRequest::is(reply))?;
        let bytes = u64::from_le_bytes(*prefix.first_chunk()?) as usize;
        Some(ReturnedRequest {
            owner: u16::from_le_bytes([prefix[8], prefix[9]]),
            need: MemoryNeed { bytes, is_one_value: prefix[10] != 0 },
            slot: reply.head.slot,
            request: Batch::from_bytes(request).ok().filter(|batch| batch.len() == 1)?,
        })
    }

    /// Bytes that it takes.
    pub fn bytes(&self) -> usize {
        self.request.capacity() + size_of::<ReturnedRequest>()
    }

    /// The request to send again, when `reserved` bytes are reserved for its reply.
    ///
    /// # Panics
    /// Never: [`ReturnedRequest::read`] has checked the frame.
    pub fn again(&self, reserved: usize) -> Frame<'_> {
        let mut frame = self.request.frames().flatten().next().expect("it was checked when it was read");
        frame.head.index |= AGAIN;
        if frame.kind != FrameKind::Set {
            frame.head.aux = reserved as i64;
        }
        frame
    }
}

/// The connections whose requests a core returns at the moment, each with the number of its core.
#[derive(Debug, Default)]
pub struct Returning(std::collections::BTreeSet<(u16, u64)>);

impl Returning {
    /// Whether no connection has a returned request.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Begins to return the requests of a connection.
    pub fn begin(&mut self, from: u16, conn: u64) {
        self.0.insert((from, conn));
    }

    /// Whether a request must be returned because an earlier one was. One that comes again ends that.
    #[inline]
    pub fn returns(&mut self, from: u16, head: &FrameHead) -> bool {
        !self.0.is_empty() && self.returns_known(from, head)
    }

    #[cold]
    fn returns_known(&mut self, from: u16, head: &FrameHead) -> bool {
        // The index of a group is the slot of its first key.
        if head.kind != FrameKind::Group as u8 && reserved_for(head).is_some() {
            self.0.remove(&(from, head.conn));
        }
        self.0.contains(&(from, head.conn))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Request;

    #[test]
    fn a_request_comes_again_as_it_was_and_ends_the_returning() {
        let head = FrameHead { conn: 7, hash: 9, slot: 3, index: 2, ..FrameHead::default() };
        for (request, reserved) in [(Request::Get(b"key"), 500), (Request::Set(b"key", b"value", 77), 0)] {
            let (mut requests, mut replies, mut returning) = (Batch::new(), Batch::new(), Returning::default());
            request.write(head, &mut requests);
            let (first, need) = (requests.frames().next().unwrap().unwrap(), MemoryNeed::of_value(500));
            replies.push_reply(&head, ReplyStatus::Nil, 0, &payload(4, &first, need));
            returning.begin(1, 7);
            assert!(returning.returns(1, &first.head) && !returning.returns(2, &first.head));

            let returned = ReturnedRequest::read(&replies.frames().next().unwrap().unwrap()).unwrap();
            assert_eq!((returned.owner, returned.need, returned.slot), (4, need, 3));
            let again = returned.again(500);
            assert_eq!(format!("{:?}", Request::read(&again, &mut Vec::new()).unwrap()), format!("{request:?}"));
            assert_eq!((reserved_for(&again.head), index_of(&again.head)), (Some(reserved), 2));
            assert!(!returning.returns(1, &again.head) && !returning.returns(1, &first.head));
        }
    }
}

//! Replies in the order of the requests.
//!
//! A reply that is known at once goes straight to the output if no earlier one is outstanding. Otherwise it is parked.
//! When an outstanding reply arrives, everything up to the next outstanding one leaves.
//!
//! ```text
//!   output ◀── [One: waits] [Ready: 3 replies] [Gather: 1 of 2 parts] [Ready] ◀── new replies
//!                 first
//! ```
//!
//! Invariant: the front slot is never `Ready`. Limit: the session stops reading its input when
//! [`ReplyQueue::open`] or [`ReplyQueue::parked`] grow too large.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use gridkv_engine::reply::Reply;

use crate::request::{CallEnd, Gathering, PartIndex, PartedCall, RemoteAnswer};
use crate::resp::{Protocol, Writer};

#[derive(Debug)]
enum ReplySlot {
    /// Complete replies that wait for earlier ones: a part of [`ReplyQueue::bytes`].
    Ready(Range<usize>),
    /// Waits for one reply.
    One(Protocol, Loudness),
    /// Waits for several parts.
    Gather(Box<(Gathering, PartedCall)>, Protocol, Loudness),
}

/// Whether the client wants to read the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loudness {
    Heard,
    Quiet,
}

/// The ordered replies of one connection.
#[derive(Debug, Default)]
pub(super) struct ReplyQueue {
    slots: VecDeque<ReplySlot>,
    /// Number of the front slot.
    first: u32,
    open: usize,
    /// The bytes of all [`ReplySlot::Ready`], and of some that have left.
    bytes: Vec<u8>,
    /// How many of them have not left.
    parked: usize,
    /// Bytes of all [`ReplySlot::Gather`].
    gathered: usize,
    /// Bytes that are reserved for the reply of the front slot.
    promised: usize,
    scratch: Vec<u8>,
    /// Pushes that wait until all replies of a run, or all parts of the reply to an EXEC, have their places.
    pub(super) deferred: Vec<u8>,
}

/// The largest capacity that is kept while no reply is parked.
const KEPT_BYTES: usize = 16 << 10;
/// Bytes that have left are removed when there are more than this, and more than parked ones.
const MOST_GONE: usize = 64 << 10;

impl ReplyQueue {
    /// Number of outstanding replies.
    #[inline]
    pub(super) fn open(&self) -> usize {
        self.open
    }

    /// Bytes that wait behind outstanding replies.
    #[inline]
    pub(super) fn parked(&self) -> usize {
        self.parked
    }

    /// Bytes that it holds or has reserved. The unused part of a large buffer was never touched.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        let bytes = self.bytes.len().max(self.bytes.capacity().min(KEPT_BYTES));
        bytes + self.slots.capacity() * size_of::<ReplySlot>() + self.gathered + self.promised + self.deferred.len()
    }

    /// Frees empty buffers.
    pub(super) fn trim(&mut self) {
        if self.slots.is_empty() {
            (self.slots, self.bytes) = (VecDeque::new(), Vec::new());
        }
    }

    /// The number of the front slot, if a reply is outstanding.
    pub(super) fn first_open(&self) -> Option<u32> {
        (self.open > 0).then_some(self.first)
    }

    /// The numbers of all outstanding replies.
    pub(super) fn open_slots(&self) -> impl Iterator<Item = u32> {
        let open = (0..).zip(&self.slots).filter(|(_, slot)| !matches!(slot, ReplySlot::Ready(_)));
        open.map(|(nth, _)| self.first.wrapping_add(nth))
    }

    /// The protocol of the front slot, if it waits for one reply that its client wants.
    pub(super) fn first_heard(&self) -> Option<Protocol> {
        if let Some(ReplySlot::One(protocol, Loudness::Heard)) = self.slots.front() { Some(*protocol) } else { None }
    }

    /// Holds these bytes until the front slot is answered.
    pub(super) fn promise(&mut self, bytes: usize) {
        self.promised += if self.open > 0 { bytes } else { 0 };
    }

    /// Holds so many of those bytes no longer.
    pub(super) fn redeem(&mut self, bytes: usize) {
        self.promised = self.promised.saturating_sub(bytes);
    }

    /// Writes a reply that is already known.
    #[inline]
    pub(super) fn write<T>(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        if self.slots.is_empty() { write(out) } else { self.park(write) }
    }

    fn park<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let start = self.bytes.len();
        let result = write(&mut self.bytes);
        let end = self.bytes.len();
        self.parked += end - start;
        match self.slots.back_mut() {
            Some(ReplySlot::Ready(last)) if last.end == start => last.end = end,
            _ => self.slots.push_back(ReplySlot::Ready(start..end)),
        }
        result
    }

    /// A buffer to append replies to that get their places afterwards: by [`ReplyQueue::wait_behind`], and the last
    /// ones by [`ReplyQueue::end_parking`].
    #[inline]
    pub(super) fn parking(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Queues the replies in a part of that buffer, which may be empty, and opens a slot behind them.
    #[inline]
    pub(super) fn wait_behind(&mut self, ready: Range<usize>, protocol: Protocol) -> u32 {
        if !ready.is_empty() {
            self.parked += ready.len();
            self.slots.push_back(ReplySlot::Ready(ready));
        }
        self.wait(protocol, Loudness::Heard)
    }

    /// Queues the last replies of that buffer. Those that wait for nothing leave.
    #[inline]
    pub(super) fn end_parking(&mut self, ready: Range<usize>, out: &mut Vec<u8>) {
        self.parked += ready.len();
        self.slots.push_back(ReplySlot::Ready(ready));
        self.leave(out);
    }

    /// Writes a reply and discards it.
    pub(super) fn drop_reply<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = write(&mut self.scratch);
        self.scratch = Vec::new();
        result
    }

    #[inline]
    fn next_number(&self) -> u32 {
        self.first.wrapping_add(self.slots.len() as u32)
    }

    /// Opens a slot for one reply and returns its number.
    #[inline]
    pub(super) fn wait(&mut self, protocol: Protocol, loudness: Loudness) -> u32 {
        let number = self.next_number();
        self.slots.push_back(ReplySlot::One(protocol, loudness));
        self.open += 1;
        number
    }

    /// Opens a slot for the missing parts of `gathering`, at least one, and returns its number.
    pub(super) fn gather(&mut self, parts: (Gathering, PartedCall), protocol: Protocol, loudness: Loudness) -> u32 {
        let number = self.next_number();
        self.gathered += parts.0.held_bytes() + parts.1.shown.len();
        self.slots.push_back(ReplySlot::Gather(Box::new(parts), protocol, loudness));
        self.open += 1;
        number
    }

    /// Notes how long a part of that slot's command has taken.
    pub(super) fn note_time(&mut self, number: u32, took: Duration) {
        if let Some(ReplySlot::Gather(parts, ..)) = self.slots.get_mut(number.wrapping_sub(self.first) as usize) {
            parts.1.took = parts.1.took.max(took);
        }
    }

    /// Fills a slot. `index` names the part, if the reply has several. Returns whether the reply is now complete.
    /// `account` gets a command whose last part this was.
    #[inline]
    pub(super) fn answer(
        &mut self,
        number: u32,
        index: u32,
        answer: &RemoteAnswer<'_>,
        out: &mut Vec<u8>,
        account: impl FnOnce(&PartedCall, CallEnd<'_>),
    ) -> bool {
        match self.slots.front() {
            Some(&ReplySlot::One(protocol, Loudness::Heard)) if number == self.first => answer.render(protocol, out),
            _ => return self.answer_any(number, index, answer, out, account),
        }
        self.open -= 1;
        self.pop_answered(out);
        true
    }

    /// The same for the slot of a GET.
    #[inline(always)]
    pub(super) fn answer_value(&mut self, number: u32, value: Option<&[u8]>, out: &mut Vec<u8>) {
        let at = number.wrapping_sub(self.first) as usize;
        let Some(slot @ &mut ReplySlot::One(protocol, _)) = self.slots.get_mut(at) else { return };
        let start = self.bytes.len();
        let mut writer = Writer::new(protocol, if at == 0 { out } else { &mut self.bytes });
        match value {
            Some(value) => writer.bulk(value),
            None => writer.null(),
        }
        self.open -= 1;
        if at == 0 {
            return self.pop_answered(out);
        }
        self.parked += self.bytes.len() - start;
        *slot = ReplySlot::Ready(start..self.bytes.len());
    }

    fn answer_any(
        &mut self,
        number: u32,
        index: u32,
        answer: &RemoteAnswer<'_>,
        out: &mut Vec<u8>,
        account: impl FnOnce(&PartedCall, CallEnd<'_>),
    ) -> bool {
        let at = number.wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(at) else { return false };
        let to = if at == 0 { &mut *out } else { &mut self.bytes };
        let start = to.len();
        let loudness = match slot {
            ReplySlot::One(protocol, loudness) => {
                answer.render(*protocol, to);
                *loudness
            }
            ReplySlot::Gather(parts, protocol, loudness) => {
                let (gathering, call) = &mut **parts;
                self.gathered -= gathering.held_bytes();
                gathering.add(PartIndex::number(index), answer);
                if !gathering.is_whole() {
                    self.gathered += gathering.held_bytes();
                    if at == 0 {
                        self.promised = self.promised.saturating_sub(answer.bytes.len());
                    }
                    return false;
                }
                gathering.finish(*protocol, to);
                self.gathered -= call.shown.len();
                account(call, CallEnd::of_reply(&to[start..]));
                *loudness
            }
            ReplySlot::Ready(_) => unreachable!("a slot is answered once"),
        };
        self.open -= 1;
        if loudness == Loudness::Quiet {
            to.truncate(start);
        }
        if at > 0 {
            self.parked += to.len() - start;
            *slot = ReplySlot::Ready(start..to.len());
            return true;
        }
        self.pop_answered(out);
        true
    }

    #[inline]
    fn pop_answered(&mut self, out: &mut Vec<u8>) {
        self.promised = 0;
        self.slots.pop_front();
        self.first = self.first.wrapping_add(1);
        self.leave(out);
    }

    /// Moves replies that no longer wait to the output.
    #[inline]
    fn leave(&mut self, out: &mut Vec<u8>) {
        while let Some(ReplySlot::Ready(bytes)) = self.slots.front() {
            self.parked -= bytes.len();
            out.extend_from_slice(&self.bytes[bytes.clone()]);
            self.slots.pop_front();
            self.first = self.first.wrapping_add(1);
        }
        if self.slots.is_empty() {
            // The ring begins at its first cache line again.
            self.slots.clear();
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES);
        } else if self.bytes.len() - self.parked > self.parked.max(MOST_GONE) {
            self.forget_gone();
        }
    }

    #[cold]
    fn forget_gone(&mut self) {
        let mut kept = Vec::with_capacity(self.parked);
        for slot in &mut self.slots {
            if let ReplySlot::Ready(bytes) = slot {
                let start = kept.len();
                kept.extend_from_slice(&self.bytes[bytes.clone()]);
                *bytes = start..kept.len();
            }
        }
        self.bytes = kept;
    }
}

impl ReplyQueue {
    /// Whether this slot waits for its reply.
    pub(super) fn is_open(&self, number: u32) -> bool {
        !matches!(self.slots.get(number.wrapping_sub(self.first) as usize), None | Some(ReplySlot::Ready(_)))
    }

    pub(super) fn invariants(&self) {
        let (mut open, mut parked, mut gathers) = (0, 0, false);
        for slot in &self.slots {
            match slot {
                ReplySlot::Ready(bytes) => parked += bytes.len(),
                ReplySlot::One(..) => open += 1,
                ReplySlot::Gather(..) => (open, gathers) = (open + 1, true),
            }
            assert!(open > 0, "a reply waits only for an earlier one");
        }
        assert_eq!((self.open, self.parked), (open, parked), "the open slots and the parked bytes are counted");
        assert!(
            (open > 0 || self.promised == 0) && (gathers || self.gathered == 0),
            "memory for a reply ends with its slot"
        );
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command::{self, Merge};

    use super::*;
    use crate::frame::ReplyStatus;
    use Loudness::{Heard, Quiet};

    const P: Protocol = Protocol::Resp2;

    fn integer(aux: i64) -> RemoteAnswer<'static> {
        RemoteAnswer { status: ReplyStatus::Integer, aux, bytes: b"" }
    }

    #[test]
    fn replies_leave_in_the_order_of_requests() {
        let (mut replies, mut out) = (ReplyQueue::default(), Vec::new());
        replies.write(&mut out, |o| o.extend_from_slice(b"+a\r\n"));
        let one = replies.wait(P, Heard);
        replies.write(&mut out, |o| o.extend_from_slice(b"+b\r\n"));
        replies.write(&mut out, |o| o.extend_from_slice(b"+c\r\n"));
        let two = replies.wait(P, Heard);
        let quiet = replies.wait(P, Quiet);
        replies.write(&mut out, |o| o.extend_from_slice(b"+d\r\n"));
        assert_eq!((replies.open(), out.as_slice()), (3, &b"+a\r\n"[..]));
        assert!(replies.answer(quiet, 0, &integer(3), &mut out, |_, _| {}));
        assert!(replies.answer(two, 0, &integer(2), &mut out, |_, _| {}));
        assert_eq!(out, b"+a\r\n");
        assert!(replies.answer(one, 0, &integer(1), &mut out, |_, _| {}));
        assert_eq!(out, b"+a\r\n:1\r\n+b\r\n+c\r\n:2\r\n+d\r\n");
        assert_eq!((replies.open(), replies.parked()), (0, 0));
    }

    /// A client that always has an outstanding reply never lets the queue run empty.
    #[test]
    fn bytes_that_have_left_take_little_room() {
        let (mut replies, mut out) = (ReplyQueue::default(), Vec::new());
        let mut before = replies.wait(P, Heard);
        for round in 0..2000 {
            let mine = format!("+{round}{}\r\n", "x".repeat(200));
            replies.write(&mut out, |o| o.extend_from_slice(mine.as_bytes()));
            let [quiet, next] = [Quiet, Heard].map(|loudness| replies.wait(P, loudness));
            assert!(replies.answer(quiet, 0, &integer(0), &mut out, |_, _| {}));
            out.clear();
            assert!(replies.answer(before, 0, &integer(7), &mut out, |_, _| {}));
            assert_eq!(out, format!(":7\r\n{mine}").as_bytes());
            assert_eq!((replies.open(), replies.parked()), (1, 0));
            assert!(replies.bytes.len() <= 2 * MOST_GONE);
            before = next;
        }
    }

    #[test]
    fn parts_of_an_array_are_dealt_out_in_the_order_of_the_keys() {
        let (mut replies, mut out) = (ReplyQueue::default(), Vec::new());
        let spec = command::lookup(b"mget").unwrap();
        let call = PartedCall { spec, is_sample: None, took: Duration::ZERO, shown: Vec::new() };
        let slot = replies.gather((Gathering::new(Merge::Array, 2, vec![1, 0, 1], false), call), P, Heard);
        let part = |bytes| RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes };
        assert!(!replies.answer(slot, 1, &part(b"*2\r\n$3\r\na\nb\r\n$-1\r\n"), &mut out, |_, _| {}));
        assert!(replies.answer(slot, 0, &part(b"*1\r\n$0\r\n\r\n"), &mut out, |_, _| {}));
        assert_eq!(out, b"*3\r\n$3\r\na\nb\r\n$0\r\n\r\n$-1\r\n");
    }
}

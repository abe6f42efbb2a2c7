//! Futures of this core that wait for a sibling's reply.
//!
//! A waiter is a slot. A request carries the slot's number, and the reply brings it back. If a future is dropped
//! early, its slot becomes *abandoned* and is free again only after its last reply has arrived. So a late reply
//! can never reach another future. The mesh limits the pending requests, and so the number of slots.

use std::task::{Poll, Waker};

use bytes::Bytes;
use gridkv_net::frame::{Frame, NO_SLOT, ReplyStatus};

use crate::Error;
use crate::data::replies::{OwnedReply, ReplySink};
use crate::data::values::Values;

/// Whether a `conn` is [`LOCAL`](super::LOCAL), or that of a run of the application. No connection has the highest bit.
#[inline(always)]
pub(crate) fn is_of_application(conn: u64) -> bool {
    conn.cast_signed() < 0
}

#[derive(Debug)]
enum WaiterSlot {
    Free { next: u32 },
    One(Waker),
    Answered(OwnedReply),
    Many { group: Box<GroupedRead>, waker: Option<Waker> },
    Abandoned { replies: u32 },
}

/// A pending grouped read.
#[derive(Debug)]
pub(crate) struct GroupedRead {
    values: Values,
    /// Values that were copied from replies or from this core's own table; the only part of `values`.
    arena: Vec<u8>,
    /// Replies still expected.
    pub(crate) missing: u32,
}

impl Default for GroupedRead {
    fn default() -> GroupedRead {
        GroupedRead::new(0, 0)
    }
}

/// Assumed size of a value before one has arrived.
const FIRST_VALUE: usize = 64;
/// Most bytes preallocated for the values of a group; the buffer grows if necessary.
const MAX_EXPECTED: usize = 64 << 10;

impl GroupedRead {
    fn new(keys: usize, value: usize) -> GroupedRead {
        let arena = Vec::with_capacity((keys * value).min(MAX_EXPECTED));
        GroupedRead { values: Values::missing(keys), arena, missing: 0 }
    }

    #[inline]
    pub(crate) fn add(&mut self, key: u32, value: &[u8]) {
        self.values.place(key as usize, 0, self.arena.len(), value.len());
        self.arena.extend_from_slice(value);
    }

    /// Copies all values of a frame at once.
    #[inline]
    fn add_all(&mut self, frame: &Frame<'_>) {
        let from = self.arena.len();
        self.arena.extend_from_slice(frame.payload);
        for value in frame.values() {
            let (key, place) = value.expect("batches inside a node are whole");
            if let Some(place) = place {
                self.values.place(key as usize, 0, from + place.start, place.len());
            }
        }
    }

    pub(crate) fn fail(&mut self, key: u32, error: Error) {
        self.values.fail(key as usize, error);
    }

    pub(crate) fn into_values(mut self) -> Values {
        self.values.add_part(Bytes::from(self.arena));
        self.values
    }
}

const NONE: u32 = u32::MAX;

/// The waiting futures of one core.
#[derive(Debug)]
pub(crate) struct Waiters {
    slots: Vec<WaiterSlot>,
    free: u32,
    /// Bytes per key of the last group.
    typical: usize,
}

impl Waiters {
    pub(crate) fn new() -> Waiters {
        Waiters { slots: Vec::new(), free: NONE, typical: FIRST_VALUE }
    }

    #[inline(always)]
    fn insert(&mut self, slot: impl FnOnce() -> WaiterSlot) -> u32 {
        if self.free == NONE {
            self.free = self.slots.len() as u32;
            self.slots.push(WaiterSlot::Free { next: NONE });
        }
        let index = self.free;
        let WaiterSlot::Free { next } = self.slots[index as usize] else {
            unreachable!("the free list holds free slots")
        };
        self.free = next;
        // Made in its place, and without a drop: a free slot holds nothing.
        std::mem::forget(std::mem::replace(&mut self.slots[index as usize], slot()));
        index
    }

    #[inline]
    fn release(&mut self, index: u32) -> WaiterSlot {
        let slot = std::mem::replace(&mut self.slots[index as usize], WaiterSlot::Free { next: self.free });
        self.free = index;
        slot
    }

    /// Adds a slot for one reply, which wakes `waker`.
    #[inline]
    pub(crate) fn one(&mut self, waker: &Waker) -> u32 {
        self.insert(|| WaiterSlot::One(waker.clone()))
    }

    /// Adds a slot for a group of `keys` keys, none of them found yet.
    pub(crate) fn many(&mut self, keys: usize) -> u32 {
        let group = Box::new(GroupedRead::new(keys, self.typical));
        self.insert(|| WaiterSlot::Many { group, waker: None })
    }

    /// The group of a slot from [`Waiters::many`].
    #[inline]
    pub(crate) fn group(&mut self, index: u32) -> &mut GroupedRead {
        match &mut self.slots[index as usize] {
            WaiterSlot::Many { group, .. } => group,
            _ => unreachable!("a future fills the slot it was given"),
        }
    }

    /// Passes a reply to the slot `frame.head.slot`, or each of its values to a slot of its own.
    pub(crate) fn answer(&mut self, frame: &Frame<'_>) {
        let index = frame.head.slot;
        if index == NO_SLOT {
            for value in frame.values() {
                let (index, place) = value.expect("batches inside a node are whole");
                let mut reply = OwnedReply::default();
                reply.put_value(place.map(|place| &frame.payload[place]));
                self.answer_one(index, reply);
            }
            return;
        }
        let Some(slot) = self.slots.get_mut(index as usize) else { return };
        match slot {
            WaiterSlot::One(_) => self.answer_one(index, OwnedReply::copied(frame)),
            WaiterSlot::Many { group, waker } => {
                match frame.status() {
                    ReplyStatus::Values => group.add_all(frame),
                    ReplyStatus::Value => group.add(frame.head.index, frame.payload),
                    ReplyStatus::Nil => {}
                    _ => group.fail(frame.head.index, Error::from_reply(frame.payload)),
                }
                group.missing -= answers(frame);
                if group.missing == 0
                    && let Some(waker) = waker.take()
                {
                    waker.wake();
                }
            }
            WaiterSlot::Abandoned { replies } => {
                *replies -= answers(frame);
                if *replies == 0 {
                    self.release(index);
                }
            }
            WaiterSlot::Free { .. } | WaiterSlot::Answered(_) => debug_assert!(false, "a reply that nobody expects"),
        }
    }

    #[inline(always)]
    fn answer_one(&mut self, index: u32, reply: OwnedReply) {
        match std::mem::replace(&mut self.slots[index as usize], WaiterSlot::Answered(reply)) {
            WaiterSlot::One(waker) => waker.wake(),
            WaiterSlot::Abandoned { .. } => _ = self.release(index),
            _ => unreachable!("a single request gets one reply"),
        }
    }

    /// Polls a slot from [`Waiters::one`]; frees it when ready.
    #[inline]
    pub(crate) fn poll_one(&mut self, index: u32, current: &Waker) -> Poll<OwnedReply> {
        if let WaiterSlot::One(waker) = &mut self.slots[index as usize] {
            waker.clone_from(current);
            return Poll::Pending;
        }
        match self.release(index) {
            WaiterSlot::Answered(reply) => Poll::Ready(reply),
            _ => unreachable!("a future polls the slot it was given"),
        }
    }

    /// Polls a slot from [`Waiters::many`]; frees it when ready.
    pub(crate) fn poll_many(&mut self, index: u32, current: &Waker) -> Poll<GroupedRead> {
        let WaiterSlot::Many { group, waker } = &mut self.slots[index as usize] else {
            unreachable!("a future polls the slot it was given")
        };
        if group.missing > 0 {
            keep(waker, current);
            return Poll::Pending;
        }
        match self.release(index) {
            WaiterSlot::Many { group, .. } => {
                self.typical = group.arena.len().div_ceil(group.values.len().max(1));
                Poll::Ready(*group)
            }
            _ => unreachable!("the slot was looked at just now"),
        }
    }

    /// The future of this slot was dropped before it was ready.
    pub(crate) fn abandon(&mut self, index: u32) {
        let replies = match &self.slots[index as usize] {
            WaiterSlot::One(_) => 1,
            WaiterSlot::Answered(_) => 0,
            WaiterSlot::Many { group, .. } => group.missing,
            WaiterSlot::Free { .. } | WaiterSlot::Abandoned { .. } => {
                unreachable!("a future abandons the slot it was given, once")
            }
        };
        if replies == 0 {
            self.release(index);
        } else {
            self.slots[index as usize] = WaiterSlot::Abandoned { replies };
        }
    }

    /// Slots in use.
    #[cfg(test)]
    fn in_use(&self) -> usize {
        self.slots.iter().filter(|s| !matches!(s, WaiterSlot::Free { .. })).count()
    }
}

/// Number of requests that a frame answers.
fn answers(frame: &Frame<'_>) -> u32 {
    if frame.status() == ReplyStatus::Values { frame.head.aux as u32 } else { 1 }
}

fn keep(waker: &mut Option<Waker>, current: &Waker) {
    match waker {
        Some(known) if known.will_wake(current) => {}
        _ => *waker = Some(current.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gridkv_net::frame::{Batch, FrameHead};

    fn reply(waiters: &mut Waiters, slot: u32, index: u32, value: &[u8]) {
        let mut batch = Batch::new();
        batch.push_reply(&FrameHead { slot, index, ..FrameHead::default() }, ReplyStatus::Value, 0, value);
        let frame = batch.frames().next().unwrap().unwrap();
        waiters.answer(&frame);
    }

    #[test]
    fn a_late_reply_never_reaches_the_next_owner_of_a_slot() {
        let mut waiters = Waiters::new();
        let first = waiters.one(Waker::noop());
        waiters.abandon(first);
        let second = waiters.one(Waker::noop());
        assert_ne!(first, second, "an abandoned slot is not reused while its reply is under way");
        reply(&mut waiters, first, 0, b"late");
        assert!(waiters.poll_one(second, Waker::noop()).is_pending());
        reply(&mut waiters, second, 0, b"mine");
        assert!(matches!(waiters.poll_one(second, Waker::noop()), Poll::Ready(a) if a.bytes == "mine"));
        assert_eq!(waiters.in_use(), 0);
    }

    #[test]
    fn single_reads_that_share_a_frame_get_their_own_values() {
        let mut waiters = Waiters::new();
        let [found, dropped, missing] = [(); 3].map(|()| waiters.one(Waker::noop()));
        waiters.abandon(dropped);
        let (mut batch, head) = (Batch::new(), FrameHead::default().in_group());
        for (slot, value) in [(missing, None), (dropped, Some(&b"late"[..])), (found, Some(b"mine"))] {
            batch.push_value(&head, slot, value);
        }
        waiters.answer(&batch.frames().next().unwrap().unwrap());
        let mut value = |slot| waiters.poll_one(slot, Waker::noop()).map(|reply| reply.value().unwrap());
        assert_eq!([value(found), value(missing)], [Poll::Ready(Some("mine".into())), Poll::Ready(None)]);
        assert_eq!(waiters.in_use(), 0);
    }

    #[test]
    fn a_group_is_ready_with_its_last_reply() {
        let mut waiters = Waiters::new();
        let slot = waiters.many(3);
        waiters.group(slot).missing = 2;
        reply(&mut waiters, slot, 2, b"c");
        assert!(waiters.poll_many(slot, Waker::noop()).is_pending());
        reply(&mut waiters, slot, 0, b"a");
        let Poll::Ready(group) = waiters.poll_many(slot, Waker::noop()) else { panic!("both replies are there") };
        let values = group.into_values();
        assert_eq!([values.get(0), values.get(1), values.get(2)], [Some(&b"a"[..]), None, Some(b"c")]);
        assert_eq!(waiters.in_use(), 0);
    }
}

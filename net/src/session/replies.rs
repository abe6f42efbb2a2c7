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

use gridkv_engine::command::Merge;
use gridkv_engine::reply::Reply;

use crate::frame::ReplyStatus;
use crate::resp::{Protocol, Writer};

/// The reply to a request that another core or the node ran.
#[derive(Clone, Copy, Debug)]
pub struct RemoteAnswer<'a> {
    /// How to read `bytes`.
    pub status: ReplyStatus,
    /// The reply's number.
    pub aux: i64,
    /// The reply's bytes.
    pub bytes: &'a [u8],
}

impl RemoteAnswer<'_> {
    /// Whether the client gets an error.
    #[inline]
    pub fn is_error(&self) -> bool {
        self.status == ReplyStatus::Error || (self.status == ReplyStatus::Encoded && self.bytes.first() == Some(&b'-'))
    }

    #[inline]
    fn render(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let mut writer = Writer::new(protocol, out);
        match self.status {
            ReplyStatus::Nil => writer.null(),
            ReplyStatus::Value => writer.bulk(self.bytes),
            ReplyStatus::Integer => writer.integer(self.aux),
            ReplyStatus::Done => writer.ok(),
            ReplyStatus::Error => writer.error_bytes(self.bytes),
            ReplyStatus::Encoded => out.extend_from_slice(self.bytes),
            ReplyStatus::Values => writer.error("ERR internal error: the values of a group are answers of their own"),
        }
    }
}

/// A reply that is merged from the parts of several cores, or of several shards.
#[derive(Debug)]
pub struct Gathering {
    merge: Merge,
    missing: u32,
    sum: i64,
    /// Whether the command writes. Then the results of all parts decide which error is correct.
    writes: bool,
    /// Whether a part changed something.
    changed: bool,
    /// The error line for the client: one that leaves the outcome unknown, if there is one, else the first.
    error: Option<Vec<u8>>,
    /// For [`Merge::Array`]: the core of each key.
    order: Vec<u16>,
    /// Bytes by core, for [`Merge::Array`] and [`Merge::Concat`].
    parts: Vec<Vec<u8>>,
}

impl Gathering {
    /// Waits for `missing` parts, whose numbers are below `cores`. `order` has the part of each key.
    pub fn new(merge: Merge, missing: u32, cores: usize, order: Vec<u16>, writes: bool) -> Gathering {
        let parts = if matches!(merge, Merge::Array | Merge::Concat) { vec![Vec::new(); cores] } else { Vec::new() };
        Gathering { merge, missing, sum: 0, writes, changed: false, error: None, order, parts }
    }

    /// Adds the part of one core.
    pub fn add(&mut self, core: usize, answer: &RemoteAnswer<'_>) {
        self.missing -= 1;
        if answer.is_error() {
            let mut line = Vec::new();
            answer.render(Protocol::Resp2, &mut line);
            if self.error.as_ref().is_none_or(|known| !is_unknown(known) && is_unknown(&line)) {
                self.error = Some(line);
            }
            return;
        }
        self.sum = self.sum.saturating_add(answer.aux);
        // A deletion that found no key changed nothing.
        self.changed |= self.writes && (self.merge != Merge::Sum || answer.aux != 0);
        if let Some(part) = self.parts.get_mut(core) {
            part.extend_from_slice(answer.bytes);
        }
    }

    /// The sum of the parts' numbers.
    pub fn sum(&self) -> i64 {
        self.sum
    }

    fn held_bytes(&self) -> usize {
        self.order.len() * size_of::<u16>() + self.parts.iter().map(Vec::len).sum::<usize>()
    }

    /// Writes the whole reply.
    pub fn finish(&self, protocol: Protocol, out: &mut Vec<u8>) {
        if let Some(error) = &self.error {
            if self.changed && !is_unknown(error) {
                // The error alone would say that nothing was changed.
                out.push(b'-');
                out.extend_from_slice(PART_WRITTEN.as_bytes());
                out.extend_from_slice(error.strip_prefix(b"-").unwrap_or(error));
            } else {
                out.extend_from_slice(error);
            }
            return;
        }
        let mut writer = Writer::new(protocol, out);
        match self.merge {
            Merge::Sum => writer.integer(self.sum),
            Merge::Ok => writer.ok(),
            Merge::One => writer.integer(1),
            Merge::Concat => {
                writer.array(usize::try_from(self.sum).unwrap_or(0));
                self.parts.iter().for_each(|part| out.extend_from_slice(part));
            }
            Merge::Array => {
                writer.array(self.order.len());
                out.reserve(self.held_bytes());
                // Each part is an array of its own. Its elements are sorted into the order of the keys.
                let mut rest: Vec<&[u8]> = self.parts.iter().map(|part| after_line(part)).collect();
                for &core in &self.order {
                    let part = &mut rest[usize::from(core)];
                    let (element, behind) = part.split_at(element_len(part));
                    out.extend_from_slice(element);
                    *part = behind;
                }
            }
        }
    }
}

/// Error prefix for a command that was done for some of its keys and refused for others. The refusal follows.
pub const PART_WRITTEN: &str =
    "UNKNOWN part of the keys was written: read to find out which; the others were refused with ";

/// Whether an error line says that the outcome is unknown.
fn is_unknown(line: &[u8]) -> bool {
    line.starts_with(b"-UNKNOWN ")
}

/// The bytes after the first line.
fn after_line(bytes: &[u8]) -> &[u8] {
    memchr::memchr(b'\n', bytes).map_or(&[], |end| &bytes[end + 1..])
}

/// Length of the first element, a byte string or null, of an encoded array.
fn element_len(bytes: &[u8]) -> usize {
    let Some(line) = memchr::memchr(b'\n', bytes).map(|end| end + 1) else { return bytes.len() };
    let digits = bytes.get(1..line.saturating_sub(2)).unwrap_or_default();
    match bytes[0] {
        b'$' if digits != b"-1" => {
            // Another node may have written the digits.
            let len = digits.iter().fold(0usize, |n, digit| n.saturating_mul(10).saturating_add((digit & 15).into()));
            len.saturating_add(line + 2).min(bytes.len())
        }
        _ => line,
    }
}

#[derive(Debug)]
enum ReplySlot {
    /// Complete replies that wait for earlier ones: a part of [`ReplyQueue::bytes`].
    Ready(Range<usize>),
    /// Waits for one reply.
    One(Protocol, Loudness),
    /// Waits for several parts.
    Gather(Box<Gathering>, Protocol, Loudness),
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
    /// Pushes that wait until all parts of the reply to an EXEC have their places.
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

    /// The protocol of the front slot, if it waits for one reply that its client wants.
    pub(super) fn first_heard(&self) -> Option<Protocol> {
        if let Some(ReplySlot::One(protocol, Loudness::Heard)) = self.slots.front() { Some(*protocol) } else { None }
    }

    /// Holds these bytes until the front slot is answered.
    pub(super) fn promise(&mut self, bytes: usize) {
        self.promised += if self.open > 0 { bytes } else { 0 };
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
        self.parked += ready.len();
        self.slots.push_back(ReplySlot::Ready(ready));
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
    pub(super) fn gather(&mut self, gathering: Gathering, protocol: Protocol, loudness: Loudness) -> u32 {
        let number = self.next_number();
        self.gathered += gathering.held_bytes();
        self.slots.push_back(ReplySlot::Gather(Box::new(gathering), protocol, loudness));
        self.open += 1;
        number
    }

    /// Fills a slot. `index` names the part, if the reply has several. Returns whether the reply is now complete.
    #[inline]
    pub(super) fn answer(&mut self, number: u32, index: u32, answer: &RemoteAnswer<'_>, out: &mut Vec<u8>) -> bool {
        match self.slots.front() {
            Some(&ReplySlot::One(protocol, Loudness::Heard)) if number == self.first => answer.render(protocol, out),
            _ => return self.answer_any(number, index, answer, out),
        }
        self.open -= 1;
        self.pop_answered(out);
        true
    }

    fn answer_any(&mut self, number: u32, index: u32, answer: &RemoteAnswer<'_>, out: &mut Vec<u8>) -> bool {
        let at = number.wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(at) else { return false };
        let to = if at == 0 { &mut *out } else { &mut self.bytes };
        let start = to.len();
        let loudness = match slot {
            ReplySlot::One(protocol, loudness) => {
                answer.render(*protocol, to);
                *loudness
            }
            ReplySlot::Gather(gathering, protocol, loudness) => {
                self.gathered -= gathering.held_bytes();
                gathering.add(index as usize, answer);
                if gathering.missing > 0 {
                    self.gathered += gathering.held_bytes();
                    if at == 0 {
                        self.promised = self.promised.saturating_sub(answer.bytes.len());
                    }
                    return false;
                }
                gathering.finish(*protocol, to);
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

#[cfg(test)]
mod tests {
    use super::*;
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
        assert!(replies.answer(quiet, 0, &integer(3), &mut out));
        assert!(replies.answer(two, 0, &integer(2), &mut out));
        assert_eq!(out, b"+a\r\n");
        assert!(replies.answer(one, 0, &integer(1), &mut out));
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
            assert!(replies.answer(quiet, 0, &integer(0), &mut out));
            out.clear();
            assert!(replies.answer(before, 0, &integer(7), &mut out));
            assert_eq!(out, format!(":7\r\n{mine}").as_bytes());
            assert_eq!((replies.open(), replies.parked()), (1, 0));
            assert!(replies.bytes.len() <= 2 * MOST_GONE);
            before = next;
        }
    }

    #[test]
    fn parts_of_an_array_are_dealt_out_in_the_order_of_the_keys() {
        let (mut replies, mut out) = (ReplyQueue::default(), Vec::new());
        let slot = replies.gather(Gathering::new(Merge::Array, 2, 2, vec![1, 0, 1], false), P, Heard);
        let part = |bytes| RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes };
        assert!(!replies.answer(slot, 1, &part(b"*2\r\n$3\r\na\nb\r\n$-1\r\n"), &mut out));
        assert!(replies.answer(slot, 0, &part(b"*1\r\n$0\r\n\r\n"), &mut out));
        assert_eq!(out, b"*3\r\n$3\r\na\nb\r\n$0\r\n\r\n$-1\r\n");
    }

    /// The client's reply for a command on two cores.
    fn merged(merge: Merge, writes: bool, first: &RemoteAnswer<'_>, second: &RemoteAnswer<'_>) -> String {
        let (mut replies, mut out) = (ReplyQueue::default(), Vec::new());
        let slot = replies.gather(Gathering::new(merge, 2, 2, Vec::new(), writes), P, Heard);
        assert!(!replies.answer(slot, 0, first, &mut out));
        assert!(replies.answer(slot, 1, second, &mut out));
        String::from_utf8(out).unwrap().trim_end().to_owned()
    }

    #[test]
    fn a_part_of_a_read_that_failed_is_the_whole_reply() {
        let error = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"CLUSTERDOWN no" };
        assert_eq!(merged(Merge::Sum, false, &error, &integer(5)), "-CLUSTERDOWN no");
        assert_eq!(merged(Merge::Sum, false, &integer(5), &error), "-CLUSTERDOWN no");
    }

    #[test]
    fn a_write_is_refused_only_when_every_part_was() {
        let done = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"+OK\r\n" };
        let down = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"CLUSTERDOWN no" };
        let full = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"-OOM no\r\n" };
        let open = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"UNKNOWN 1 of 2" };
        let refused = |with: &str| format!("-{PART_WRITTEN}{with}");
        for (merge, one, other, expected) in [
            (Merge::Ok, &down, &open, "-UNKNOWN 1 of 2"),
            (Merge::Ok, &done, &open, "-UNKNOWN 1 of 2"),
            (Merge::Ok, &down, &done, &refused("CLUSTERDOWN no")),
            (Merge::Ok, &full, &done, &refused("OOM no")),
            (Merge::Sum, &full, &integer(5), &refused("OOM no")),
            (Merge::Ok, &full, &full, "-OOM no"),
            // There was no key to delete, so nothing was done.
            (Merge::Sum, &down, &integer(0), "-CLUSTERDOWN no"),
        ] {
            assert_eq!(merged(merge, true, one, other), expected);
            assert_eq!(merged(merge, true, other, one), expected);
        }
        assert!(is_unknown(format!("-{PART_WRITTEN}").as_bytes()));
    }
}

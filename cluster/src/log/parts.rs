//! A request or a reply that is longer than the window of its link goes in parts, over several turns.
//! So does a reply that no record keeps, if it finds the window full.
//!
//! ```text
//!   Part at 0 ─ Part ─ … ─ Part at the end, which holds the `Forward` or the `Reply` without its bytes
//! ```
//!
//! To the machines that is one section which comes late, or is lost if a part is. A link carries one such request and
//! one such reply at a time, and they leave a quarter of its window to others. The number of a payload keeps the parts
//! of two replies to one read apart.
//!
//! Not here: long records, whose parts are `Append`s (`backlog`), and the window (`links`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::wire::{LogSection, PayloadPart, ReplyKind};

/// A request that has not tried to go on for so long has ended, and the next may begin.
const REQUEST_MS: Millis = 200;
/// Replies and arriving payloads are dropped if they get no further in this time.
const KEPT_MS: Millis = 2500;
/// A reply that gets no further for so long has lost its share of the window to others.
const STARVED_MS: Millis = 200;

/// How far a payload is sent.
#[derive(Clone, Copy, Debug)]
struct SentPayload {
    number: u64,
    id: u64,
    offset: usize,
    idle_ms: Millis,
}

impl SentPayload {
    /// Gives `send` the next part of these bytes, and `whole` after the last. Returns whether that was it.
    fn send_next(
        &mut self,
        (bytes, most): (&[u8], usize),
        (shard, term, whole): (ShardId, u64, &LogSection<'_>),
        send: impl FnOnce(&LogSection<'_>),
    ) -> bool {
        let (SentPayload { number, id, offset, .. }, total, mut last) = (*self, bytes.len(), Vec::new());
        let bytes = if offset < total {
            &bytes[offset..total.min(offset + most)]
        } else {
            whole.write(shard, term, &mut last);
            &last[..]
        };
        let is_reply = matches!(whole, LogSection::Reply { .. });
        send(&LogSection::Part(PayloadPart { number, id, is_reply, offset, total, bytes }));
        (self.offset, self.idle_ms) = (offset + bytes.len(), 0);
        offset == total
    }
}

/// What a `Reply` says besides its bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyHead {
    pub(super) shard: ShardId,
    pub(super) term: u64,
    pub(super) id: u64,
    pub(super) index: u64,
    pub(super) kind: ReplyKind,
}

impl ReplyHead {
    #[inline]
    pub(super) fn with(self, bytes: &[u8]) -> LogSection<'_> {
        LogSection::Reply { id: self.id, index: self.index, kind: self.kind, bytes }
    }
}

#[derive(Clone, Debug, Default)]
struct ArrivingPayload {
    number: u64,
    total: usize,
    bytes: Vec<u8>,
    idle_ms: Millis,
}

/// The long payloads of one link, in both directions.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkPayloads {
    /// Its bytes stay with the request.
    request: Option<SentPayload>,
    replies: VecDeque<(SentPayload, ReplyHead, Arc<Vec<u8>>)>,
    /// The ids of those replies, which may be thousands, and the sum of their lengths.
    reply_ids: BTreeSet<u64>,
    reply_bytes: usize,
    /// A request, and a reply.
    arriving: [ArrivingPayload; 2],
}

impl LinkPayloads {
    /// Whether the request with this id is the one that goes now. If it begins, it gets that number.
    pub(super) fn admits(&mut self, id: u64, number: u64) -> bool {
        let sent = self.request.get_or_insert(SentPayload { number, id, offset: 0, idle_ms: 0 });
        if sent.id == id {
            sent.idle_ms = 0;
        }
        sent.id == id
    }

    /// Sends a further part of that request, of `most` bytes. Returns true after the last.
    pub(super) fn send_request(
        &mut self,
        bytes: (&[u8], usize),
        whole: (ShardId, u64, &LogSection<'_>),
        send: impl FnOnce(&LogSection<'_>),
    ) -> bool {
        self.request.take_if(|sent| sent.send_next(bytes, whole, send)).is_some()
    }

    /// Takes a reply. The peer's further requests wait while there are many.
    pub(super) fn add_reply(&mut self, number: u64, head: ReplyHead, bytes: Arc<Vec<u8>>) {
        self.reply_ids.insert(head.id);
        self.reply_bytes += bytes.len();
        self.replies.push_back((SentPayload { number, id: head.id, offset: 0, idle_ms: 0 }, head, bytes));
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Whether a further reply must queue. Replies that go whole would keep the window too full for any part.
    pub(super) fn is_backed_up(&self) -> bool {
        self.replies.len() > 1 || self.replies.front().is_some_and(|(sent, ..)| sent.idle_ms > STARVED_MS)
    }

    pub(super) fn replies(&self) -> usize {
        self.replies.len()
    }

    /// Whether the reply to the peer's request with this id is on its way.
    pub(super) fn has_reply(&self, id: u64) -> bool {
        self.reply_ids.contains(&id)
    }

    /// Whether a reply of this shard is on its way.
    pub(super) fn has_reply_of(&self, shard: ShardId) -> bool {
        self.replies.iter().any(|(_, head, _)| head.shard == shard)
    }

    /// Sends a further part of the first reply, if there is one.
    pub(super) fn send_reply(&mut self, most: usize, send: impl FnOnce(ShardId, u64, &LogSection<'_>)) {
        let Some((sent, head, bytes)) = self.replies.front_mut() else { return };
        let (shard, term) = (head.shard, head.term);
        if sent.send_next((&bytes[..], most), (shard, term, &head.with(&[])), |part| send(shard, term, part)) {
            self.reply_ids.remove(&head.id);
            self.reply_bytes -= bytes.len();
            self.replies.pop_front();
        }
    }

    /// Takes a part of a payload of `most` bytes at most. Returns the payload if this is its last, and none is missing.
    pub(super) fn on_part(&mut self, part: &PayloadPart<'_>, most: usize) -> Option<Vec<u8>> {
        let PayloadPart { number, is_reply, offset, total, bytes, .. } = *part;
        let arriving = &mut self.arriving[usize::from(is_reply)];
        if offset == 0 && number != arriving.number && total <= most {
            *arriving = ArrivingPayload { number, total, bytes: Vec::with_capacity(total), idle_ms: 0 };
        }
        if (number, offset, total) != (arriving.number, arriving.bytes.len(), arriving.total) {
            return None;
        } else if offset == total {
            arriving.total = 0;
            return Some(std::mem::take(&mut arriving.bytes));
        }
        arriving.bytes.extend_from_slice(bytes.get(..total - offset).unwrap_or(bytes));
        arriving.idle_ms = 0;
        None
    }

    /// Drops what has got no further. Returns whether anything is left.
    pub(super) fn on_tick(&mut self, ran_ms: Millis) -> bool {
        let is_over = |idle_ms: &mut Millis, most| {
            *idle_ms += ran_ms;
            *idle_ms > most
        };
        self.request.take_if(|sent| is_over(&mut sent.idle_ms, REQUEST_MS));
        if self.replies.front_mut().is_some_and(|(sent, ..)| is_over(&mut sent.idle_ms, KEPT_MS)) {
            (self.replies, self.reply_ids, self.reply_bytes) = Default::default();
        }
        for arriving in &mut self.arriving {
            if is_over(&mut arriving.idle_ms, KEPT_MS) {
                *arriving = ArrivingPayload::default();
            }
        }
        self.request.is_some() || !self.replies.is_empty() || self.arriving.iter().any(|arriving| arriving.total > 0)
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::ids::NodeNo;
    use crate::log::testing::TrioWorld;
    use crate::log::{LogLimits, LogRequest, RequestKind};
    use crate::quorum::Level;

    const LONG: usize = 9 << 20;

    /// Begins a write of so many bytes on the first node, in the nth shard whose primary is the second.
    fn begin(world: &mut TrioWorld, nth: u16, len: usize) {
        let (log, store) = &mut world.nodes[0];
        let shard = ShardId(1 + 3 * nth);
        assert_eq!(log.view().map.placement(shard).primary, NodeNo(2));
        let key = (0..).map(u64::to_le_bytes).find(|key| log.view().shard(store.locate(key)) == shard).unwrap();
        let (hash, kind, level) = (store.locate(&key), RequestKind::Blind, Level::Quorum);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&key, &vec![0; len]] });
    }

    /// Runs until so many requests have ended. Returns the most bytes that were under way, and all that were sent.
    fn run_until(world: &mut TrioWorld, ended: usize) -> (usize, usize) {
        let (mut most, mut all) = (0, 0);
        for _ in 0..3000 {
            if world.runner.ended >= ended {
                return (most, all);
            }
            world.run(1, 0);
            let sent_now = world.messages.iter().filter(|(due, to, ..)| *due == world.now.mono + world.delays[*to]);
            let bytes: usize = sent_now.map(|(.., bytes)| bytes.len()).sum();
            (most, all) = (most.max(bytes), all + bytes);
        }
        panic!("{} of {ended} have ended", world.runner.ended);
    }

    /// Each client sends its next write when it has its reply, so the link's window is always full.
    #[test]
    fn replies_that_go_whole_do_not_starve_those_that_wait() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        (world.runner.padding, world.delays) = (100_000, [20, 20, 1]);
        let mut begun = 0;
        for _ in 0..3000 {
            if begun < world.runner.ended + 50 {
                begin(&mut world, begun as u16 % 8, 0);
                begun += 1;
            }
            world.run(1, 0);
        }
        assert!(world.runner.ended > 500 && world.runner.refused == 0, "{} are refused", world.runner.refused);
    }

    #[test]
    fn long_requests_and_replies_go_once_and_within_the_window_however_slow_the_link_is() {
        for (delay, request, reply) in [(1, LONG, 0), (1, 0, LONG), (30, LONG, LONG)] {
            let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
            (world.delays, world.runner.padding) = ([delay; 3], reply);
            begin(&mut world, 0, request);
            let (most, all) = run_until(&mut world, 1);
            assert_eq!(world.runner.last, Some(Ok(1 + reply)));
            assert!(most < LogLimits::default().window_bytes && all < request + reply + (1 << 20), "{most}, {all}");
        }
    }

    /// The driver drops what exceeds two windows, and no record has these replies.
    #[test]
    fn the_replies_to_a_burst_of_writes_wait_for_the_window() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        world.runner.padding = 1 << 20;
        (0..50).for_each(|nth| begin(&mut world, nth % 5, 0));
        let (most, _) = run_until(&mut world, 50);
        assert!(most < 2 * LogLimits::default().window_bytes && world.runner.refused == 0, "{most}");
    }

    #[test]
    fn a_long_request_holds_back_only_the_later_writes_of_its_shard() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        [(0, LONG), (0, 0), (1, LONG), (2, 0)].into_iter().for_each(|(nth, len)| begin(&mut world, nth, len));
        assert!(run_until(&mut world, 1).1 < LONG / 2);
        run_until(&mut world, 4);
        assert_eq!((world.runner.refused, world.nodes[0].0.stats().retried), (0, 0));
    }

    #[test]
    fn a_request_that_has_lost_a_part_is_sent_again_and_runs_once() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        begin(&mut world, 0, LONG);
        world.run(3, 0);
        let lost = world.messages.iter().position(|(.., bytes)| bytes.len() > 1000).unwrap();
        world.messages.remove(lost);
        run_until(&mut world, 1);
        let writes = world.nodes[1].1.stats().writes;
        assert_eq!((world.runner.refused, world.nodes[0].0.stats().retried, writes), (0, 1, 1));
    }

    #[test]
    fn parts_of_two_payloads_never_mix_and_none_is_kept_for_ever() {
        let mut payloads = LinkPayloads::default();
        let mut give = |number, offset, bytes: &[u8]| {
            payloads.on_part(&PayloadPart { number, id: 7, is_reply: true, offset, total: 4, bytes }, 4)
        };
        let parts: [(u64, usize, &[u8]); 5] =
            [(1, 0, b"ab"), (1, 0, b"ab"), (2, 2, b"xy"), (2, 4, b""), (1, 2, b"cd!")];
        assert!(parts.into_iter().all(|(number, offset, bytes)| give(number, offset, bytes).is_none()));
        assert_eq!([give(1, 4, b""), give(1, 4, b""), give(3, 0, b"ab")], [Some(b"abcd".to_vec()), None, None]);
        assert_eq!([payloads.on_tick(KEPT_MS), payloads.on_tick(1)], [true, false]);
    }
}

//! The stream of a link: the records of all its shards in one sequence, which one receipt confirms.
//!
//! ```text
//!   primaries ── 41: Record of shard 7 │ 42: Record of shard 90 │ 43: Pause of shard 3 ──▶ replicas
//!             ◀───────────────────────── Receipt: from 41, before 44 ────────────────────
//! ```
//!
//! Each *item* has a number. A receipt names only items that were taken, so a lost message confirms nothing. A record
//! still has its shard's term and index, and one that does not fit goes to that shard's machine like an `Append`.
//!
//! **The promise.** A primary that has sent a replica its last record may promise: before anybody gets a further
//! record of that shard, or this role ends, the stream has that record or a `Pause`. While the replica has seen neither
//! a pause nor a gap in the numbers, an echo tells it that it has all that the primary had. So its reads ask no shard.
//!
//! Not here: which records are streamed (`followers`), which are taken (`replica`), and the bytes (`wire`).

use std::collections::VecDeque;
use std::ops::Range;

use gridkv_engine::hash::ShardId;

use crate::ids::NodeNo;

/// A record that a primary has streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SentRecord {
    pub(super) shard: ShardId,
    /// Whether the replica commits and applies it when it takes it.
    pub(super) commits: bool,
    pub(super) term: u64,
    pub(super) index: u64,
    /// Its request and its length, so that its commit need not load it.
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) bytes: u32,
}

/// The sender's end.
#[derive(Clone, Debug, Default)]
pub(super) struct OutgoingStream {
    /// The number of the next item.
    next: u64,
    /// The last items, which no receipt has reached. A `Pause` is `None`.
    open: VecDeque<Option<SentRecord>>,
}

impl OutgoingStream {
    pub(super) fn beginning_at(next: u64) -> OutgoingStream {
        OutgoingStream { next, open: VecDeque::new() }
    }

    #[inline]
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Numbers an item. It remembers `most` items; a shard asks for older ones itself.
    #[inline]
    pub(super) fn add(&mut self, item: Option<SentRecord>, most: usize) {
        if self.open.len() >= most {
            self.open.pop_front();
        }
        self.open.push_back(item);
        self.next += 1;
    }

    /// Moves the records that a receipt names to `confirmed`, and forgets the items before them.
    #[inline]
    pub(super) fn on_receipt(&mut self, taken: Range<u64>, confirmed: &mut Vec<SentRecord>) {
        let oldest = self.next - self.open.len() as u64;
        let [first, end] = [taken.start, taken.end].map(|number| (number.clamp(oldest, self.next) - oldest) as usize);
        confirmed.extend(self.open.drain(..end).skip(first).flatten());
    }

    /// Frees the memory of a burst.
    pub(super) fn rest(&mut self) {
        if self.open.is_empty() {
            self.open.shrink_to(1024);
        }
    }
}

/// The receiver's end.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IncomingStream {
    /// The number of the item that is due.
    next: u64,
    /// How often items were missing. A promise holds until the next gap.
    pub(super) gaps: u64,
    /// The highest round that a whole batch has echoed.
    pub(super) echoed_round: u64,
}

impl IncomingStream {
    /// A message begins with this number. Returns false if it is late or doubled, so that its promises are void.
    #[inline]
    pub(super) fn begin_message(&mut self, first: u64) -> bool {
        self.gaps += u64::from(first > self.next);
        self.next = self.next.max(first);
        first == self.next
    }

    /// All items of a message were handled, up to that number.
    #[inline]
    pub(super) fn end_message(&mut self, end: u64) {
        self.next = self.next.max(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirmed(stream: &mut OutgoingStream, taken: Range<u64>) -> Vec<u64> {
        let mut records = Vec::new();
        stream.on_receipt(taken, &mut records);
        records.iter().map(|record| record.index).collect()
    }

    #[test]
    fn a_receipt_confirms_only_the_records_that_it_names() {
        let mut stream = OutgoingStream::beginning_at(100);
        for index in 100..110 {
            let (shard, origin) = (ShardId(1), NodeNo(1));
            let record = SentRecord { shard, commits: true, term: 1, index, origin, id: 1, bytes: 16 };
            stream.add((index != 104).then_some(record), 9);
        }
        assert_eq!(confirmed(&mut stream, 0..101), [0; 0], "a former link's, and one that was forgotten");
        assert_eq!(confirmed(&mut stream, 103..106), [103, 105]);
        assert_eq!(confirmed(&mut stream, 101..107), [106], "late");
        assert_eq!(confirmed(&mut stream, Range { start: 109, end: 108 }), [0; 0]);
        assert_eq!(confirmed(&mut stream, 109..u64::MAX), [109]);
        assert!(stream.open.is_empty());
    }

    #[test]
    fn missing_items_are_a_gap_and_a_late_message_is_none() {
        let mut stream = IncomingStream::default();
        for (items, is_in_order, gaps) in
            [(5..7, true, 1), (7..7, true, 1), (7..9, true, 1), (7..9, false, 1), (10..11, true, 2), (9..10, false, 2)]
        {
            assert_eq!((stream.begin_message(items.start), stream.gaps), (is_in_order, gaps), "{items:?}");
            stream.end_message(items.end);
        }
    }
}

//! Questions of peers that wait, because their answers may be long.
//!
//! A short question can ask for megabytes, and one turn reads thousands of questions. Answered at once, they would
//! take gigabytes, and a full link would lose all but the first. So the questions wait, which costs their keys only.
//!
//! - **Reads of values** wait while the link to their asker has no room, each node's in their order.
//! - **Pages of a fill** are answered one a turn: the asker stores a page while the next one is packed, and clients
//!   wait for no more than one.
//!
//! For the protocols a question that waits is a message that took longer, and one that is dropped here was lost.
//!
//! Not here: questions that wait for the disk or for a map (the crate `gridkv-cluster`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::wire::{Ask, Message};
use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};

/// Most reads that wait, and most bytes of their keys.
const MOST_READS: usize = 32 << 10;
const MOST_KEY_BYTES: usize = 8 << 20;
/// Most questions for pages that wait.
const MOST_PAGES: usize = 256;

/// A question for the value of a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WaitingPeerRead {
    ask: Ask,
    hash: KeyHash,
    key: Box<[u8]>,
    deletes: bool,
    /// When its asker gives up.
    until: Millis,
}

impl WaitingPeerRead {
    pub(crate) fn message(&self) -> Message<'_> {
        Message::Read(self.ask, self.hash, &self.key, true, self.deletes)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pages: VecDeque<(NodeNo, Message<'static>)>,
    /// No queue is empty.
    reads: BTreeMap<NodeNo, VecDeque<WaitingPeerRead>>,
    /// Asker, operation and epoch of each read. An asker that waits repeats its question, and needs one answer.
    known: BTreeSet<(NodeNo, u64, u64)>,
    key_bytes: usize,
}

impl Backlog {
    /// Returns whether a message must not be handled now. `has_room` tells whether the link for an answer about that
    /// shard has room.
    #[inline]
    pub(crate) fn keeps(
        &mut self,
        now: Millis,
        from: NodeNo,
        message: &Message<'_>,
        has_room: impl FnOnce(ShardId) -> bool,
    ) -> bool {
        match *message {
            Message::Stream(ask, at, busy) if self.pages.len() < MOST_PAGES => {
                self.pages.push_back((from, Message::Stream(ask, at, busy)));
            }
            Message::Read(ask, hash, key, true, deletes) if self.reads.contains_key(&from) || !has_room(ask.shard) => {
                let fits = self.known.len() < MOST_READS && self.key_bytes < MOST_KEY_BYTES;
                if fits && self.known.insert((from, ask.op, ask.epoch)) {
                    self.key_bytes += key.len();
                    let read =
                        WaitingPeerRead { ask, hash, key: key.into(), deletes, until: now + Millis::from(ask.left_ms) };
                    self.reads.entry(from).or_default().push_back(read);
                }
            }
            _ => return false,
        }
        true
    }

    /// The question for a page that this turn answers.
    pub(crate) fn next_page(&mut self) -> Option<(NodeNo, Message<'static>)> {
        self.pages.pop_front()
    }

    /// Whether reads wait.
    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// The most urgent read whose link has room. Forgets those for which nobody waits any more.
    pub(crate) fn next_read(
        &mut self,
        now: Millis,
        has_room: impl Fn(NodeNo, ShardId) -> bool,
    ) -> Option<(NodeNo, WaitingPeerRead)> {
        loop {
            let firsts = self.reads.iter().filter_map(|(from, reads)| Some((*from, reads.front()?)));
            let due = firsts.filter(|(from, read)| read.until < now || has_room(*from, read.ask.shard));
            let (from, _) = due.min_by_key(|(_, read)| read.until)?;
            let reads = self.reads.get_mut(&from)?;
            let read = reads.pop_front()?;
            if reads.is_empty() {
                self.reads.remove(&from);
            }
            self.known.remove(&(from, read.ask.op, read.ask.epoch));
            self.key_bytes -= read.key.len();
            if read.until >= now {
                return Some((from, read));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: NodeNo = NodeNo(1);
    const FAST: NodeNo = NodeNo(2);

    fn read(op: u64, whole: bool) -> Message<'static> {
        Message::Read(Ask { op, shard: ShardId(3), epoch: 1, left_ms: 1000 }, KeyHash(op), b"key", whole, false)
    }

    fn drain(backlog: &mut Backlog, now: Millis, has_room: fn(NodeNo) -> bool) -> Vec<u64> {
        let next = || backlog.next_read(now, |from, _| has_room(from));
        std::iter::from_fn(next).map(|(_, read)| read.ask.op).collect()
    }

    #[test]
    fn reads_wait_for_their_own_link_in_order_and_once() {
        let mut backlog = Backlog::default();
        assert!(!backlog.keeps(0, SLOW, &read(1, true), |_| true));
        assert!(!backlog.keeps(0, SLOW, &read(2, false), |_| false), "a version is short");
        assert!(backlog.keeps(0, SLOW, &read(3, true), |_| false));
        assert!(backlog.keeps(1, SLOW, &read(4, true), |_| true), "it does not overtake");
        assert!(backlog.keeps(2, SLOW, &read(3, true), |_| false));
        assert!(backlog.keeps(3, FAST, &read(5, true), |_| false));
        assert_eq!(drain(&mut backlog, 5, |from| from == FAST), [5]);
        assert_eq!(drain(&mut backlog, 5, |_| true), [3, 4]);
        assert!(!backlog.has_reads() && backlog.known.is_empty() && backlog.key_bytes == 0);
    }

    #[test]
    fn a_link_that_never_gets_room_holds_a_bounded_number_of_reads_until_their_deadlines() {
        let mut backlog = Backlog::default();
        (0..2 * MOST_READS as u64).for_each(|op| assert!(backlog.keeps(0, SLOW, &read(op, true), |_| false)));
        assert_eq!(backlog.reads[&SLOW].len(), MOST_READS);
        assert!(drain(&mut backlog, 1000, |_| false).is_empty() && backlog.has_reads());
        assert!(drain(&mut backlog, 1001, |_| true).is_empty() && !backlog.has_reads());
    }
}

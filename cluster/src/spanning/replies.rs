//! The replies of shares that recovery has run, until their coordinators ask for them.
//!
//! A coordinator that is only slow, because its core runs a long script, still has a client. The reply of a pop is the
//! only place where its element is. So a primary keeps that reply, and gives it to the coordinator's own `Release`.
//!
//! Replies are in memory, for one term. Not here: who releases a lock, and when (`table`, `coordinator`).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::step::{StepReply, TxnTry};

/// Most replies of a core, and most bytes of all but the newest.
const MOST_REPLIES: usize = 16_384;
const MOST_BYTES: usize = 64 << 20;
/// Far longer than any work can keep a coordinator busy. One that has given up never asks.
const KEPT_MS: Millis = 600_000;

/// A shard with its term, a coordinator, and the number of its try.
type ShareName = (ShardId, u64, u64, u64);

/// Those of one core, the oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeptReplies {
    replies: VecDeque<(ShareName, Millis, Vec<u8>)>,
    bytes: usize,
}

impl KeptReplies {
    /// A `Release` with a share has this reply. Returns the one that its sender gets.
    pub(crate) fn on_release(
        &mut self,
        (shard, term): (ShardId, u64),
        txn: &TxnTry,
        now: Millis,
        reply: Vec<u8>,
    ) -> Vec<u8> {
        let name = (shard, term, txn.coordinator, txn.number);
        match (StepReply::read(&reply), txn.is_of_recovery()) {
            (Some(StepReply::Done([_, ..]) | StepReply::TooLarge), true) => {
                while self.replies.len() >= MOST_REPLIES || self.bytes > MOST_BYTES {
                    self.take(0);
                }
                self.bytes += reply.len();
                self.replies.push_back((name, now, reply));
                StepReply::Done(&[]).to_bytes()
            }
            (Some(StepReply::Absent), false) => {
                self.replies.iter().rposition(|(kept, ..)| *kept == name).and_then(|at| self.take(at)).unwrap_or(reply)
            }
            _ => reply,
        }
    }

    /// Drops those that nobody will ask for.
    #[inline]
    pub(crate) fn expire(&mut self, now: Millis) {
        while self.replies.front().is_some_and(|(_, since, _)| since + KEPT_MS <= now) {
            self.take(0);
        }
    }

    fn take(&mut self, at: usize) -> Option<Vec<u8>> {
        let (.., reply) = self.replies.remove(at)?;
        self.bytes -= reply.len();
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeNo;

    const PLACE: (ShardId, u64) = (ShardId(1), 5);

    fn txn(number: u64) -> TxnTry {
        let (incarnation, anchor) = (NodeNo(1), ShardId(0));
        TxnTry { coordinator: 7, number, age: 1, term: 1, layout: 0, patience_ms: 800, incarnation, anchor }
    }

    #[test]
    fn only_the_coordinator_gets_a_kept_reply_and_only_in_its_term() {
        let (mut kept, [job, absent]) =
            (KeptReplies::default(), [StepReply::Done(b"job"), StepReply::Absent].map(StepReply::to_bytes));
        kept.on_release(PLACE, &txn(1).for_recovery(), 0, job.clone());
        for (place, txn) in [(PLACE, txn(1).for_recovery()), (PLACE, txn(2)), ((ShardId(1), 6), txn(1))] {
            assert_eq!(kept.on_release(place, &txn, 0, absent.clone()), absent);
        }
        kept.expire(KEPT_MS - 1);
        assert_eq!(kept.on_release(PLACE, &txn(1), 0, absent), job);
        assert_eq!(kept.on_release(PLACE, &txn(3), 0, job.clone()), job);
        assert!(kept.replies.is_empty() && kept.bytes == 0);
    }

    #[test]
    fn replies_that_nobody_asks_for_are_bounded() {
        let (mut kept, long) = (KeptReplies::default(), StepReply::Done(&vec![0; 1 << 20]).to_bytes());
        (0..100).for_each(|number| _ = kept.on_release(PLACE, &txn(number).for_recovery(), 0, long.clone()));
        assert_eq!(kept.replies.len(), 64);
        kept.expire(KEPT_MS);
        assert_eq!(kept.bytes, 0);
    }
}

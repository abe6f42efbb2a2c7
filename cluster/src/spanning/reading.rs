//! Reads of several shards that take no lock, and still show one moment.
//!
//! ```text
//!   collect from the nearest copies ─▶ check ─┬─ nothing has changed: done
//!                                        ▲    └─ collect the changed shards again, linearizably
//!                                        └───────┘ a shard that was collected alone needs no check
//! ```
//!
//! A collected value is committed, and a check is a linearizable read. So a value that passes was there from before the
//! end of its collect to its check, and all were between the two rounds. A transaction that was half applied then has a
//! lock in the other half, for which the check has waited.
//!
//! The linearizable read of a single shard is itself a moment between the collects and the checks of all others. So a
//! writer that never rests in one shard does not make readers take locks.
//!
//! Not here: what is read, and how a change shows (the driver's [`TxnReads`]).

use gridkv_engine::hash::ShardId;

use crate::planted::{Bug, Planted};

/// Most checks of one read.
const CHECKS: usize = 3;

/// Which state of a shard a collect may show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAge {
    /// Any that is committed, so a copy on this node answers at once.
    MayBeOld,
    /// The present one.
    Present,
}

/// The reads of some work.
pub trait TxnReads {
    /// Why they end without a result.
    type Error;

    /// Their shards.
    fn shards(&self) -> Vec<ShardId>;

    /// Reads these shards, and notes the replies and the states of the keys, in the place of earlier ones.
    fn collect(&mut self, shards: &[ShardId], age: ReadAge) -> impl Future<Output = Result<(), Self::Error>>;

    /// Those of these shards in which a linearizable read finds that a key has changed since its collect.
    fn changed(&mut self, shards: &[ShardId]) -> impl Future<Output = Result<Vec<ShardId>, Self::Error>>;
}

/// Whether the collects show one moment. If not, the reads must run as a transaction.
///
/// # Errors
/// That of the reads.
pub async fn read_without_locks<R: TxnReads>(reads: &mut R, planted: Planted) -> Result<bool, R::Error> {
    let all = reads.shards();
    let mut wanted = all.clone();
    for check in 0..CHECKS {
        let is_alone = wanted.len() == 1;
        let may_be_old = !is_alone && check == 0;
        reads.collect(&wanted, if may_be_old { ReadAge::MayBeOld } else { ReadAge::Present }).await?;
        if planted.has(Bug::OneCollect) || is_alone && planted.has(Bug::LoneCollectEnds) {
            return Ok(true);
        }
        let unsure = Vec::from_iter(all.iter().copied().filter(|shard| !is_alone || *shard != wanted[0]));
        wanted = if unsure.is_empty() { unsure } else { reads.changed(&unsure).await? };
        if wanted.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Each check finds the next of `changes`.
    struct ScriptedReads {
        shards: u16,
        changes: VecDeque<&'static [u16]>,
        calls: Vec<String>,
    }

    fn numbers(shards: &[ShardId]) -> String {
        shards.iter().map(|shard| shard.0.to_string()).collect()
    }

    impl TxnReads for ScriptedReads {
        type Error = ();

        fn shards(&self) -> Vec<ShardId> {
            (0..self.shards).map(ShardId).collect()
        }

        async fn collect(&mut self, shards: &[ShardId], age: ReadAge) -> Result<(), ()> {
            self.calls.push(format!("{} {}", if age == ReadAge::Present { "read" } else { "old" }, numbers(shards)));
            Ok(())
        }

        async fn changed(&mut self, shards: &[ShardId]) -> Result<Vec<ShardId>, ()> {
            self.calls.push(format!("check {}", numbers(shards)));
            Ok(self.changes.pop_front().unwrap_or_default().iter().copied().map(ShardId).collect())
        }
    }

    #[test]
    fn only_what_has_changed_is_read_again_and_all_else_is_checked_afterwards() {
        for (shards, changes, is_whole, calls) in [
            (1, vec![], true, "read 0"),
            (3, vec![], true, "old 012, check 012"),
            (3, vec![&[1][..]], true, "old 012, check 012, read 1, check 02"),
            (3, vec![&[1], &[2]], true, "old 012, check 012, read 1, check 02, read 2, check 01"),
            (3, vec![&[0, 1], &[0, 1], &[1]], false, "old 012, check 012, read 01, check 012, read 01, check 012"),
        ] {
            let mut reads = ScriptedReads { shards, changes: changes.into(), calls: Vec::new() };
            let ended = std::pin::pin!(read_without_locks(&mut reads, Planted::default()))
                .poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!((ended, reads.calls.join(", ")), (Poll::Ready(Ok(is_whole)), calls.to_owned()));
        }
    }
}

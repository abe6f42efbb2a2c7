//! Reads of whole shards on this core's own copies, as a search is. The driver reads, and may take many turns for that.
//!
//! ```text
//!   a ticket ── the echo of its round ── the locks that are found then end ──▶ the driver reads ── its tail commits
//! ```
//!
//! After the echo a copy has all that was committed when the ticket was taken. A transaction may have been answered
//! before the copy has its share, but the copy then has its lock. A primary also shows its tail, so a read that may
//! have seen a part of that counts only after its commit. It does not count if the shard has had a
//! [setback](Store::setbacks) meanwhile.
//!
//! Not here: reads of named keys (`copy_reads`), and those that go through the log (`request`).

use gridkv_engine::database::Database;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::LogShards;
use super::copy_reads::{CopyVerdict, ReadTicket};
use crate::ids::Now;
use crate::log::context::may_be_old;
use crate::log::incoming::can_read_alone;
use crate::quorum::Level;
use crate::spanning::walks::FoundLocks;

/// A read of some shards of one core, until each of them is cleared or unfit.
#[derive(Clone, Debug)]
pub struct WholeShardsRead {
    ticket: ReadTicket,
    level: Level,
    before_echo: Vec<ShardId>,
    /// With their setbacks at the echo.
    locked: Vec<(ShardId, u64, FoundLocks)>,
    /// The shards that the driver may read, with their setbacks at the echo.
    pub cleared: Vec<(ShardId, u64)>,
}

/// What such a read waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WholeReadWait {
    /// Another copy must answer for the shards that are not cleared.
    Nothing,
    /// As [`CopyVerdict::AwaitsEcho`].
    Echo,
    /// The end of a transaction or a flush. Ask again after a pause.
    Locks,
}

impl LogShards {
    /// Begins a read. Judge it before the next turn.
    pub fn read_whole_shards(&self, now: Now, level: Level, shards: Vec<ShardId>) -> WholeShardsRead {
        let ticket = self.read_ticket(now, level);
        WholeShardsRead { ticket, level, before_echo: shards, locked: Vec::new(), cleared: Vec::new() }
    }

    /// Clears the shards that have become ready, and drops those that this core cannot answer for.
    pub fn judge_whole_shards(&mut self, (now, store): (Now, &mut Store), read: &mut WholeShardsRead) -> WholeReadWait {
        let WholeShardsRead { ticket, level, before_echo, locked, cleared } = read;
        before_echo.retain(|&shard| {
            let verdict = self.judge_whole_shard(now, shard, (ticket, *level));
            if verdict == CopyVerdict::Ready {
                locked.push((shard, store.setbacks(shard), FoundLocks::in_shard(store, shard)));
            }
            verdict == CopyVerdict::AwaitsEcho
        });
        locked.retain_mut(|(shard, setbacks, locks)| {
            let waits = locks.remain(store, *shard) || store.flushed_database(*shard) == Some(Database::FIRST);
            cleared.extend((!waits).then_some((*shard, *setbacks)));
            waits && store.setbacks(*shard) == *setbacks
        });
        match (before_echo.is_empty(), locked.is_empty()) {
            (false, _) => WholeReadWait::Echo,
            (true, false) => WholeReadWait::Locks,
            (true, true) => WholeReadWait::Nothing,
        }
    }

    fn judge_whole_shard(&mut self, now: Now, id: ShardId, (ticket, level): (&ReadTicket, Level)) -> CopyVerdict {
        let Some(at) = self.place(id).filter(|_| !self.core.is_solo) else { return CopyVerdict::Unfit };
        let shard = &self.shards[at];
        let may_be_alone = may_be_old(&self.view, shard.copies.into(), level) && !self.owes_share(id);
        if may_be_alone && can_read_alone(&self.view, id, &shard.copy, shard.requests.seen) {
            return CopyVerdict::Ready;
        }
        self.judge_echo(now.mono, at, ticket)
    }

    /// The last record that has a change which the store shows now. It may be the one that is written next.
    pub fn shown_index(&self, store: &Store, shard: ShardId) -> u64 {
        let applied = self.place(shard).map_or(0, |at| self.shards[at].copy.applied);
        applied + u64::from(!store.recorder().untaken_changes(shard).is_empty())
    }

    /// Whether this core's copy of a shard is committed up to that record.
    pub fn has_committed(&self, shard: ShardId, index: u64) -> bool {
        self.place(shard).is_some_and(|at| self.shards[at].copy.log.commit() >= index)
    }
}

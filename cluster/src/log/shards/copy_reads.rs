//! Reads that need no request: the driver runs them on this core's copies, as on a node that is alone.
//!
//! ```text
//!   a read that may be old ──────────────────────────────┬─▶ its keys are clean: the driver reads
//!   any other ── a ticket ── the echo of its round ──────┘   otherwise it begins a request
//! ```
//!
//! A key is *clean* if its last change is committed, it has not expired, and no transaction holds it. After the echo a
//! copy has all that was committed when the ticket was taken. Several keys must also be unchanged since then: a later
//! write may be here before an earlier one of another shard.
//!
//! Not here: reads that wait for anything else (`request`), and those under a lease (`leases`).

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::journal::Changes;
use gridkv_engine::store::{Store, key_of};

use super::LogShards;
use crate::ids::Now;
use crate::log::context::{RETRY_MS, may_be_old};
use crate::log::incoming::can_read_alone;
use crate::map::majority;
use crate::planted::Bug;
use crate::quorum::Level;
use crate::spanning::moving::is_below_floor;

/// A key counts as changed if its shard has had more records since.
const MOST_SEARCHED: u64 = 64;

/// When a read has begun, and what it asks for.
#[derive(Clone, Copy, Debug)]
pub struct ReadTicket {
    level: Level,
    round: u64,
    epoch: u64,
    taken_at: Millis,
}

/// Whether a copy may answer a read. Of two verdicts, the higher one holds for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyVerdict {
    /// It may, until the log gets its next input.
    Ready,
    /// Ask again when [`LogShards::copy_news`] has changed.
    AwaitsEcho,
    /// The read must be a request.
    Unfit,
}

/// A read of several keys that must show one moment.
#[derive(Clone, Debug)]
pub struct CopyRead {
    ticket: ReadTicket,
    /// For each key, the last record of its shard when the ticket was taken.
    applied: Vec<u64>,
}

impl CopyRead {
    /// Call [`LogShards::judge_copies`] before the log gets another input.
    pub fn new(ticket: ReadTicket) -> CopyRead {
        CopyRead { ticket, applied: Vec::new() }
    }
}

impl LogShards {
    /// The ticket of a read that begins now. Judge it before the next turn, which then asks for its echo.
    #[inline]
    pub fn read_ticket(&self, now: Now, level: Level) -> ReadTicket {
        ReadTicket { level, round: self.core.links.round(), epoch: self.view.map.epoch, taken_at: now.mono }
    }

    /// A number that changes whenever a read may no longer [await its echo](CopyVerdict::AwaitsEcho).
    #[inline]
    pub fn copy_news(&self) -> u64 {
        self.copy_news
    }

    /// Whether a read of this shard is an unfinished request.
    #[inline]
    pub fn has_reads(&self, shard: ShardId) -> bool {
        self.place(shard).map(|_| self.requests.oldest(shard)).is_some_and(|[_, read, _]| read != 0)
    }

    /// Judges the read of an inner key, which the layout of this version has named.
    #[inline]
    pub fn judge_copy(
        &mut self,
        (now, store): (Now, &mut Store),
        ticket: &ReadTicket,
        layout: u64,
        (hash, key): (KeyHash, &[u8]),
    ) -> CopyVerdict {
        let (id, planted) = (self.view.shard(hash), self.core.planted);
        let Some(at) = self.place(id).filter(|_| !self.core.is_solo) else { return CopyVerdict::Unfit };
        let (shard, wall) = (&self.shards[at], self.time_for_requests(now).wall);
        let is_weak = !self.view.isolated && may_be_old(&self.view, shard.copies.into(), ticket.level);
        let verdict = match is_weak {
            true if can_read_alone(&self.view, id, &shard.copy, shard.requests.seen) => CopyVerdict::Ready,
            true => CopyVerdict::Unfit,
            false => self.judge_echo(now.mono, at, ticket),
        };
        let heeds_lock = |log: &LogShards| match is_weak {
            true => log.owes_share(id) && !planted.has(Bug::ReadPassesOwedShare),
            false => !planted.has(Bug::CopyReadIgnoresLock),
        };
        let is_unfit = verdict == CopyVerdict::Unfit
            || is_below_floor(layout, store.layout_floor(id), planted)
            || store.recorder().undo_bytes(id) > 0
                && store.recorder().is_uncommitted(hash)
                && !planted.has(Bug::UncommittedRead)
            || store.entries().has_ledger(id) && heeds_lock(self) && store.is_barred(hash, key)
            || verdict == CopyVerdict::Ready && store.entries().has_expiring(id) && store.has_expired(hash, key, wall);
        if is_unfit {
            return CopyVerdict::Unfit;
        }
        if self.core.may_lease(&self.view, self.shards[at].copies.into(), ticket.level)
            && ticket.round == self.core.links.round()
        {
            self.core.count_read(id, false);
        }
        verdict
    }

    /// The same for several keys, which must be the same in each call.
    pub fn judge_copies<'k>(
        &mut self,
        (now, store): (Now, &mut Store),
        read: &mut CopyRead,
        layout: u64,
        keys: impl Iterator<Item = (KeyHash, &'k [u8])>,
    ) -> CopyVerdict {
        let (mut verdict, is_first) = (CopyVerdict::Ready, read.applied.is_empty());
        for (nth, (hash, key)) in keys.enumerate() {
            verdict = verdict.max(self.judge_copy((now, store), &read.ticket, layout, (hash, key)));
            if verdict == CopyVerdict::Unfit || !is_first && self.has_changed((hash, key), read.applied[nth]) {
                return CopyVerdict::Unfit;
            } else if is_first {
                read.applied.push(self.shards[self.place_of(hash)].copy.applied);
            } else if verdict == CopyVerdict::AwaitsEcho {
                break;
            }
        }
        verdict
    }

    /// Whether the copy at a place has all that was committed when a ticket was taken.
    #[inline]
    pub(super) fn judge_echo(&mut self, now: Millis, at: usize, ticket: &ReadTicket) -> CopyVerdict {
        let (shard, links, planted) = (&self.shards[at], &mut self.core.links, self.core.planted);
        if ticket.epoch != self.view.map.epoch || !shard.copy.is_whole() {
            return CopyVerdict::Unfit;
        }
        let is_new = ticket.round == links.round();
        let echoed = match (shard.as_primary(), shard.promising_link(links, planted)) {
            (Some(primary), _)
                if primary.is_serving(&shard.copy) && shard.reachable >= majority(shard.copies.into()) =>
            {
                is_new.then(|| primary.followers.ask_for_echo(links));
                primary.followers.confirmed_round(links)
            }
            (None, Some(link)) if links[link].is_alive => {
                links[link].wants_echo |= is_new;
                links[link].incoming.echoed_round
            }
            _ => return CopyVerdict::Unfit,
        };
        if echoed >= ticket.round || planted.has(Bug::CopyReadBeforeEcho) {
            CopyVerdict::Ready
        } else if now < ticket.taken_at + RETRY_MS || now < ticket.taken_at + RETRY_MS + 2 * links.farthest_ms() {
            self.is_busy = true;
            CopyVerdict::AwaitsEcho
        } else {
            CopyVerdict::Unfit
        }
    }

    /// Whether a record after this index may have changed a key.
    pub(super) fn has_changed(&self, (hash, key): (KeyHash, &[u8]), index: u64) -> bool {
        let copy = &self.shards[self.place_of(hash)].copy;
        let changes = |index| Changes::new(copy.log.record(index).changes).flatten();
        let is_known =
            (copy.log.base().max(copy.applied.saturating_sub(MOST_SEARCHED))..=copy.applied).contains(&index);
        let is_named = || (index + 1..=copy.applied).flat_map(changes).any(|it| key_of(&it).is_none_or(|it| it == key));
        (!is_known || is_named()) && !self.core.planted.has(Bug::CopyReadMissesChanges)
    }
}

//! Which records a core drops to keep its backlog within its bound.
//!
//! Old records go first, then recent ones, and last those that a replica in reach still needs, or whose replies a
//! failover may need. Within each class the shard with most of them is halved. A look at all shards is slow, so old
//! records go for many shards at once.
//!
//! Not here: what is recent (`recent`), and how a log drops records (`backlog`).

use gridkv_engine::store::Store;

use super::LogShards;
use crate::log::shard::LoggedShard;

/// Old records are dropped until this part of the bound is free, as a divisor.
const FREED_PART: usize = 32;

impl LogShards {
    /// Keeps the backlog within its bound.
    #[inline]
    pub(super) fn trim(&mut self, store: &Store) {
        let limit = store.recorder().backlog_within(self.core.limits.backlog_bytes);
        loop {
            let last = self.shards.iter().map(|shard| shard.copy.log.last().index);
            self.recent.on_size(self.core.usage.backlog_bytes, limit / 3, last);
            if self.core.usage.backlog_bytes <= limit || !self.trim_some(limit) {
                return;
            }
        }
    }

    /// Returns false if nothing may be dropped.
    #[inline(never)]
    fn trim_some(&mut self, limit: usize) -> bool {
        let applied = |shard: &LoggedShard| shard.copy.applied.min(shard.copy.last_to_trim());
        let spare = |shard: &LoggedShard| {
            if shard.awaits_repetitions(&self.core.links, self.ticked_at) {
                return shard.copy.log.base();
            }
            let needed = shard.as_primary().map(|primary| primary.followers.spare(|node| self.view.is_alive(node)));
            applied(shard).min(needed.unwrap_or(u64::MAX))
        };
        let old = |s: &LoggedShard| spare(s).min(self.recent.last_old(usize::from(s.id.0 - self.view.owned.start)));
        let must = || {
            // One long record may be on its way, whatever the bound.
            let next = |s: &LoggedShard| s.copy.log.bytes_until(spare(s) + 1) - s.copy.log.bytes_until(spare(s));
            self.core.usage.backlog_bytes - self.shards.iter().map(next).max().unwrap_or(0) > 2 * limit
        };
        let (mut goal, mut largest) = (limit - limit / FREED_PART, self.largest_until(old));
        if largest.is_empty() {
            (goal, largest) = (limit, self.largest_until(spare));
        }
        if largest.is_empty() && must() {
            (goal, largest) = (2 * limit, self.largest_until(applied));
        }
        for &(_, at, index) in &largest {
            self.shards[at].trim(index, &mut self.core.usage);
            if self.core.usage.backlog_bytes <= goal {
                break;
            }
        }
        !largest.is_empty()
    }

    /// The shards that have most bytes up to their index, or half as many, if these are worth moving the rest. Each
    /// comes with its bytes, its place and that index; the largest first.
    fn largest_until(&self, until: impl Fn(&LoggedShard) -> u64) -> Vec<(usize, usize, u64)> {
        let size = |(at, shard): (usize, &LoggedShard)| {
            let (index, log) = (until(shard), &shard.copy.log);
            Some((log.bytes_until(index), at, index)).filter(|size| size.0 > log.bytes() / 8)
        };
        let mut sizes: Vec<_> = self.shards.iter().enumerate().filter_map(size).collect();
        sizes.sort_unstable_by(|one, other| other.cmp(one));
        sizes.truncate(sizes.partition_point(|size| 2 * size.0 > sizes[0].0));
        sizes
    }
}

//! The limit of a store among others: its part of the node's pool, what it tells its primaries as a replica, and the
//! limit that it obeys as a primary.
//!
//! Not here: how the pool is divided (`store/pool.rs`), and what a primary's limit is (the crate `gridkv-cluster`).

use std::sync::Arc;

use super::HEADROOM;
use crate::Millis;
use crate::evict::EvictionPolicy;
use crate::store::pool::{PoolMember, ResultLimit};
use crate::store::tiers::has_values_to_move;
use crate::store::{MemoryBudget, MemoryPool, StoredEntries};

impl MemoryBudget {
    /// Makes [`MemoryBudget::max_memory`] this store's part of a limit that so many stores share.
    pub(in crate::store) fn join_pool(&mut self, entries: &StoredEntries, pool: &Arc<MemoryPool>, cores: usize) {
        let member = PoolMember::new(pool, cores, self.even_share(), self.pool.take());
        self.pool = (self.max_memory > 0).then_some(member);
        self.draw_on_pool(entries, 0);
    }

    fn even_share(&self) -> i64 {
        self.max_memory.min(1 << 48) as i64
    }

    /// Sets whether the store has leaderless replicas, or may get some.
    pub(in crate::store) fn set_equal_replicas(&mut self, has_some: bool) {
        self.has_equal_replicas = has_some;
    }

    /// Tells the pool this store's use, and takes over what the others have told.
    #[inline]
    pub(in crate::store) fn attend_pool(&mut self, entries: &StoredEntries) {
        if self.pool.is_some() {
            self.draw_on_pool(entries, 0);
            self.look_for_room_if_over(entries);
        }
    }

    /// The same before a write of so many bytes.
    pub(super) fn draw_on_pool(&mut self, entries: &StoredEntries, wanted: usize) {
        let (used, even) = (self.memory_bytes(entries) as i64, self.even_share());
        let (Some(member), Some(tables)) = (&mut self.pool, entries.in_memory()) else { return };
        let evicts = self.policy != EvictionPolicy::NoEviction || self.is_tiered;
        let pooled = member.draw(tables, (used, even), wanted, evicts).filter(|_| !self.has_equal_replicas);
        if std::mem::replace(&mut self.bounds.pooled, pooled) != pooled {
            self.derive_limits();
        }
    }

    /// In the place of an eviction, takes room from the other cores if their keys are much older, or it has none to
    /// evict. Returns whether its limit has risen.
    pub(in crate::store) fn claim_room(&mut self, entries: &StoredEntries, takes: u64, now: Millis) -> bool {
        let (used, even, is_primary) =
            (self.memory_bytes(entries) as i64, self.even_share(), self.bounds.shared.is_some());
        let (Some(member), Some(limit), Some(tables), false) =
            (&mut self.pool, self.bounds.pooled, entries.in_memory(), self.is_tiered)
        else {
            return false;
        };
        // A primary evicts somewhat below its limit, or for that of a replica.
        let ahead = if is_primary { 2 * used / HEADROOM as i64 } else { 0 };
        // Nothing is evicted for a write that is too large in any case.
        let wanted = used + ahead + if takes <= self.max_memory { takes as i64 } else { 0 };
        let horizon = (self.eviction.horizon.at, self.eviction.horizon.is_bare, now);
        if is_primary && wanted < limit as i64 || !member.claim(tables, (used, wanted, even), horizon) {
            return false;
        }
        (self.has_claimed, self.eviction.horizon.is_bare) = (true, false);
        self.draw_on_pool(entries, 0);
        !is_primary
    }

    /// Tells the other cores the horizon, after a search that has freed so many bytes.
    pub(in crate::store) fn after_search(&mut self, freed: usize, now: Millis) {
        if let Some((member, horizon)) = self.pool.as_mut().zip(self.eviction.horizon.at) {
            member.evicted = freed as i64;
            member.tell_horizon(horizon, now);
        }
    }

    /// Whether it has taken room from the other cores since the last call. They should have a turn soon.
    #[inline]
    pub fn take_claim(&mut self) -> bool {
        self.has_claimed && std::mem::take(&mut self.has_claimed)
    }

    /// [`MemoryBudget::max_memory`], or what the pool makes of it now.
    #[inline]
    pub fn pooled_limit(&self) -> u64 {
        self.bounds.pooled.unwrap_or(self.max_memory)
    }

    /// What the results of commands may take.
    pub(in crate::store) fn result_limit(&mut self, entries: &StoredEntries) -> Option<Arc<ResultLimit>> {
        self.draw_on_pool(entries, 0);
        self.pool.as_ref().map(PoolMember::results).or(self.lent_results.as_ref()).cloned()
    }

    /// Sets it for a store that is in no pool, because it works for another.
    pub(in crate::store) fn borrow_result_limit(&mut self, limit: Option<Arc<ResultLimit>>) {
        self.lent_results = limit;
    }

    /// The memory limit that this store's own settings give, if any.
    #[inline]
    pub(in crate::store) fn own_limit(&self, entries: &StoredEntries) -> Option<u64> {
        let max = self.pooled_limit();
        // With a policy only data counts, as for any eviction.
        let taken = if self.policy == EvictionPolicy::NoEviction { self.bounds.taken } else { 0 };
        // Values that can go to disk leave room for any write.
        (max != 0 && !has_values_to_move(entries, self.max_memory)).then(|| max.saturating_sub(taken).max(1))
    }

    /// Sets the two limits of a primary, in bytes: one that takes the place of `max_memory` if it is lower, and the use
    /// at which eviction stops. The second may be the higher, because other primaries evict, too. `None` ends that.
    #[inline]
    pub(in crate::store) fn share_limit(&mut self, entries: &StoredEntries, limits: Option<(u64, u64)>) {
        if self.bounds.shared != limits {
            self.bounds.shared = limits;
            self.derive_limits();
            self.look_for_room_if_over(entries);
        }
    }
}

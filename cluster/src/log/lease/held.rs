//! The leases of this core's copies: when each ends, when the core asks again, and for which shards.
//!
//! Only a read that follows another within the length of a lease makes the core ask. So an idle cluster stays idle,
//! and a health check costs the writers nothing. The core asks for no grant of a shard that other nodes
//! write twice as often as this one reads it.
//!
//! Not here: which answers make a lease (`shards/leases.rs`).

use std::ops::Range;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::ends::LeaseEnds;
use crate::log::api::LeaseCounts;

/// The writes and reads of a shard are forgotten in about this time.
const MEMORY_MS: f32 = 1000.0;
/// A shard is mostly written from this surplus of writes on.
const WRITTEN_FROM: f32 = 4.0;
/// The bounds of that surplus. A few reads outweigh a bulk load, and threads report their reads in lumps.
const SURPLUS: Range<f32> = -256.0..16.0;

/// What the core knows of one shard. Times are those of the lease clock.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::log) struct ShardLease {
    /// The end of the lease, and that of the primary's grant.
    pub(in crate::log) until: Millis,
    pub(in crate::log) granted_until: Millis,
    /// The floor of its layout when threads were last told of the lease.
    floor: u64,
    /// The end of its log at the last question, and by how many records the core's requests since outweigh others.
    last_index: u64,
    credit: u32,
    surplus: f32,
}

impl ShardLease {
    /// Whether a grant is worth what it costs the writers. So much time has passed since the last call.
    pub(in crate::log) fn is_worth_a_grant(&mut self, last_index: u64, passed_ms: Millis) -> bool {
        let records = last_index.saturating_sub(std::mem::replace(&mut self.last_index, last_index));
        let (new, passed) = (records as f32 - std::mem::take(&mut self.credit) as f32, passed_ms as f32 / MEMORY_MS);
        let sum = self.surplus * (1.0 - passed).max(0.0) + new / passed.max(1.0);
        self.surplus = sum.clamp(SURPLUS.start, SURPLUS.end);
        self.surplus < WRITTEN_FROM
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::log) struct HeldLeases {
    /// The node's setting, and whether the cluster's version allows it, too.
    pub(in crate::log) is_wanted: bool,
    pub(in crate::log) is_on: bool,
    /// The lease clock, as the driver has read it after the last request or message.
    pub(in crate::log) clock: Millis,
    /// The next turn asks.
    pub(in crate::log) is_due: bool,
    /// Rises when all leases end. An answer to a question of an earlier series is void.
    pub(in crate::log) series: u64,
    /// Whether peers may be bound by questions in the present map.
    pub(in crate::log) has_asked: bool,
    pub(in crate::log) for_threads: Option<LeaseEnds>,
    pub(in crate::log) counts: LeaseCounts,
    asked_at: Millis,
    renew_at: Millis,
    /// When a read has last wanted a lease.
    wanted_at: Millis,
    lease_ms: Millis,
    first: u16,
    shards: Vec<ShardLease>,
}

impl HeldLeases {
    pub(in crate::log) fn new(owned: &Range<u16>, lease_ms: Millis) -> HeldLeases {
        HeldLeases {
            lease_ms,
            first: owned.start,
            shards: vec![ShardLease::default(); owned.len()],
            ..HeldLeases::default()
        }
    }

    #[inline]
    pub(in crate::log) fn of(&mut self, shard: ShardId) -> &mut ShardLease {
        &mut self.shards[usize::from(shard.0 - self.first)]
    }

    /// The end of a shard's lease; 0 without one.
    #[inline]
    pub(in crate::log) fn end_of(&self, shard: ShardId) -> Millis {
        self.shards[usize::from(shard.0 - self.first)].until
    }

    /// A read wants the lease of a shard. Returns whether that holds.
    #[inline]
    pub(in crate::log) fn want(&mut self, shard: ShardId) -> bool {
        let pause_ms = self.clock.saturating_sub(std::mem::replace(&mut self.wanted_at, self.clock));
        self.is_due |= self.is_on && self.renew_at <= self.clock && (1..self.lease_ms).contains(&pause_ms);
        self.clock < self.end_of(shard)
    }

    /// Counts reads that a lease has served, or could have.
    #[inline]
    pub(in crate::log) fn count_reads(&mut self, shard: ShardId, reads: u32) {
        self.add_credit(shard, reads.saturating_mul(2));
    }

    /// Counts a write of this core, which its own lease does not slow down.
    #[inline]
    pub(in crate::log) fn count_own_write(&mut self, shard: ShardId) {
        self.add_credit(shard, 1);
    }

    #[inline]
    fn add_credit(&mut self, shard: ShardId, records: u32) {
        if self.is_on {
            self.of(shard).credit = self.of(shard).credit.saturating_add(records);
        }
    }

    /// The core asks now, and will not for so long. Returns the time since its last question.
    pub(in crate::log) fn on_question(&mut self, pause_ms: Millis) -> Millis {
        (self.is_due, self.has_asked, self.renew_at) = (false, true, self.clock + pause_ms);
        self.for_threads.iter().for_each(|ends| ends.set_renewal(self.renew_at));
        self.clock.saturating_sub(std::mem::replace(&mut self.asked_at, self.clock))
    }

    /// Turns leases on or off. Stamps that were given without them may be those of keys that are not clean.
    pub(in crate::log) fn switch(&mut self, store: &mut Store, is_on: bool) {
        if std::mem::replace(&mut self.is_on, is_on) != is_on {
            self.begin_series(store);
        }
    }

    /// Ends all leases. The next read asks for new ones.
    pub(in crate::log) fn end_all(&mut self, store: &mut Store) {
        if self.is_on {
            self.begin_series(store);
        }
    }

    fn begin_series(&mut self, store: &mut Store) {
        (self.series, self.renew_at, self.is_due) = (self.series + 1, 0, false);
        self.shards.iter_mut().for_each(|lease| (lease.until, lease.granted_until) = (0, 0));
        (self.first..).take(self.shards.len()).for_each(|shard| self.hide(ShardId(shard)));
        self.for_threads.iter().for_each(|ends| ends.set_renewal(0));
        store.observers_mut().outdate(None);
    }

    /// Takes a shard's lease from the threads.
    #[inline]
    pub(in crate::log) fn hide(&self, shard: ShardId) {
        self.for_threads.iter().for_each(|ends| ends.set(shard, 0));
    }

    /// Gives it to them. With another `floor` keys have left the shard, also absent ones, whose stamps are current.
    pub(in crate::log) fn show(&mut self, store: &mut Store, shard: ShardId, floor: u64) {
        if std::mem::replace(&mut self.of(shard).floor, floor) != floor {
            store.observers_mut().outdate(None);
        }
        self.for_threads.iter().for_each(|ends| ends.set(shard, self.end_of(shard)));
    }
}

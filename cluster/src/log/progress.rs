//! How far the full syncs of a core are, and how fast they go: for its metrics, and for whether its node is ready.

use gridkv_engine::Millis;

use super::api::ReplicationStats;
use super::shard::LoggedShard;
use crate::view::View;

/// Progress is counted in so many parts of a shard, as a power of two.
const PART_BITS: u32 = 10;
/// The time over which the speed is taken.
const PACE_MS: Millis = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SyncPace {
    at: Millis,
    left: u64,
    speed: u64,
}

/// The parts of a shard that this core still lacks; `None` if it waits for none.
fn left_of(shard: &LoggedShard, view: &View) -> Option<u64> {
    let placement = view.map.placement(shard.id);
    match &shard.copy.sync {
        Some(sync) if sync.has_gap() => Some(1 << PART_BITS),
        Some(sync) => {
            let in_shard = sync.cursor.0 << view.map.placements.len().trailing_zeros();
            Some((1 << PART_BITS) - (in_shard >> (u64::BITS - PART_BITS)))
        }
        // Its primary has not begun yet.
        None => (placement.is_filling(view.me) && shard.copy.log.is_void()).then_some(1 << PART_BITS),
    }
}

impl SyncPace {
    pub(super) fn on_tick(&mut self, now: Millis, view: &View, shards: &[LoggedShard]) {
        let passed = now.saturating_sub(self.at);
        if passed >= PACE_MS {
            let left = shards.iter().filter_map(|shard| left_of(shard, view)).sum();
            *self = SyncPace { at: now, left, speed: self.left.saturating_sub(left) * 1000 / passed };
        }
    }

    /// Adds the state of the full syncs.
    pub(super) fn add_to(&self, stats: &mut ReplicationStats, view: &View, shards: &[LoggedShard]) {
        stats.sync_speed = self.speed;
        for (shard, left) in shards.iter().filter_map(|shard| Some((shard, left_of(shard, view)?))) {
            stats.incomplete += 1;
            stats.sync_left += left;
            stats.sync_blocked += u64::from(!view.is_alive(view.map.placement(shard.id).primary));
        }
    }
}

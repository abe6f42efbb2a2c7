//! What the logs of a core add to its node's [`HealthReport`]: shards that stand still, and copies that are behind.
//!
//! Only a primary knows what its replicas lack, and only a replica knows that it is back from disk or in a full sync.

use gridkv_engine::Millis;

use super::context::LogCommons;
use super::followers::LogFollower;
use super::shard::LoggedShard;
use crate::health::{BEHIND_MS, CopyBehind, HealthReport, STALLED_MS};
use crate::planted::Bug;
use crate::view::View;

/// Adds the facts of one shard.
pub(super) fn add(now: Millis, shard: &LoggedShard, view: &View, core: &LogCommons, report: &mut HealthReport) {
    let (placement, copy) = (view.map.placement(shard.id), &shard.copy);
    if core.is_solo || shard.term == 0 || !placement.names(view.me) {
        return;
    }
    if copy.sync.is_some() || copy.returned.is_some() {
        report.behind.push(CopyBehind { shard: shard.id.0, node: view.me, ms: 0 });
    }
    if placement.primary != view.me {
        return;
    }
    let is_young = now < shard.term_began + STALLED_MS;
    let Some(primary) = shard.as_primary().filter(|primary| primary.is_serving(copy)) else {
        match is_young || core.planted.has(Bug::StatusMissesPromotions) {
            true => report.is_settling = true,
            false => report.stalled.push(shard.id.0),
        }
        return;
    };
    let lag_ms = |follower: &LogFollower| follower.lag_ms(now, copy.log.last().index);
    if primary.followers.reached(|follower| u64::from(lag_ms(follower) < BEHIND_MS)) == 0
        && copy.log.commit() < copy.log.last().index
    {
        report.stalled.push(shard.id.0);
    }
    for follower in primary.followers.all.iter().filter(|follower| follower.counts()) {
        let (ms, follows) = (lag_ms(follower), follower.is_whole && core.links[follower.link].is_alive);
        if ms >= BEHIND_MS || !follows && !is_young {
            report.behind.push(CopyBehind { shard: shard.id.0, node: follower.node, ms });
        } else if !follows {
            report.is_settling = true;
        }
    }
}

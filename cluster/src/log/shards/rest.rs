//! When the logs of a core tick, and when they *rest*: an idle core neither sends heartbeats nor expects any.
//!
//! A core rests after a second without a request, a section or news. The [heartbeat of each node](crate::busy) then
//! stands for all its cores. A core that is awake counts the silence on its links, and asks a silent peer for an echo,
//! for that peer may rest. So only a link decides on a doubt. The heartbeats decide when a core listens again:
//!
//! | an alert | which primaries may have been silent for a while |
//! |---|---|
//! | a node's heartbeat is missing | those on that node |
//! | a core is stuck | those on that core |
//! | a peer is *held up*: it has asked another core, and got no echo | all, for a failover needs the doubts of a majority |

use gridkv_engine::Millis;

use super::LogShards;
use crate::busy::{BusyNotice, CoreStall, NOTICE_MS};
use crate::ids::NodeNo;
use crate::log::links::{CoreLink, HEARTBEAT_MS};
use crate::planted::Bug;

/// A core at rest ticks at the multiples of this time.
pub const REST_MS: Millis = 500;
/// The time between two ticks while something waits.
const BUSY_TICK_MS: Millis = 20;
/// While this core stood still, it could not hear anybody. So no more of the time between two ticks counts.
const LONGEST_TICK_MS: Millis = HEARTBEAT_MS * 3 / 2;
/// A core rests after so long. Whatever is repeated until it succeeds is repeated sooner.
const CALM_MS: Millis = 1000;
/// The time between two walks through the shards of a core at rest, for comparisons of digests.
const WALK_MS: Millis = 5000;
/// For how long a primary has been silent, on average, when its heartbeat is missed, and when a peer is held up.
const UNHEARD_MS: Millis = 250;
const HELD_UP_MS: Millis = 300;

#[derive(Clone, Debug, Default)]
pub(super) struct CoreRest {
    /// Whether the core rested at the last tick.
    has_begun: bool,
    /// Since the last tick something has happened that shows nowhere else.
    pub(super) is_alerted: bool,
    /// The traffic of the links at that tick.
    traffic: u64,
    stirred_at: Millis,
    walked_at: Millis,
}

impl LogShards {
    /// Whether this core has been idle for a while, and still is.
    #[inline]
    pub fn is_resting(&self) -> bool {
        self.rest.has_begun && !self.is_stirred()
    }

    /// Whether a peer leaves this core without an answer. The node's heartbeats must say so.
    #[inline]
    pub fn is_held_up(&self) -> bool {
        self.core.links.iter().any(CoreLink::holds_up)
    }

    fn is_stirred(&self) -> bool {
        let links = &self.core.links;
        self.is_busy
            || self.rest.is_alerted
            || self.core.disks.is_any_short
            || links.traffic() != self.rest.traffic
            || links.iter().any(|link| link.is_busy() || link.is_receiving() || link.is_stalled)
    }

    pub(super) fn next_tick(&self) -> Millis {
        match self.is_resting() {
            true => (self.ticked_at + 1).next_multiple_of(REST_MS),
            false => self.ticked_at + if self.is_busy { BUSY_TICK_MS } else { HEARTBEAT_MS },
        }
    }

    /// The time since the last tick in which this core has listened to its peers.
    fn listened_ms(&self, now: Millis) -> Millis {
        if self.rest.has_begun { 0 } else { now.saturating_sub(self.ticked_at).min(LONGEST_TICK_MS) }
    }

    /// Lets time pass on the links. Returns how many shards this tick must look at: all or none.
    pub(super) fn begin_tick(&mut self, now: Millis) -> usize {
        let ran_ms = self.listened_ms(now);
        if self.is_stirred() {
            self.rest.stirred_at = now;
        }
        let rests = self.rest.stirred_at + CALM_MS <= now && !self.core.links.iter().any(CoreLink::is_asked);
        (self.ticked_at, self.rest.has_begun) = (now, rests);
        (self.rest.is_alerted, self.rest.traffic) = (false, self.core.links.traffic());
        self.wait_for_busy_peers(ran_ms);
        self.core.links.on_tick(now, ran_ms, rests);
        self.is_busy = self.core.links.iter().any(|link| link.follows && (!link.is_alive || link.holds_up()));
        self.on_hand_over_tick(ran_ms);
        if rests && now < self.rest.walked_at + WALK_MS {
            return 0;
        }
        self.rest.walked_at = now;
        self.shards.len()
    }

    /// The heartbeat of another node is missing.
    pub fn on_unheard(&mut self, now: Millis, node: NodeNo) {
        if !self.core.planted.has(Bug::RestsWithoutHeartbeat) {
            self.alert(now, UNHEARD_MS, |link| link.node == node);
        }
    }

    /// Follows what a heartbeat says of cores that are stuck or held up.
    pub(super) fn on_unwell_peers(&mut self, now: Millis, notice: &BusyNotice) {
        self.alert(now, NOTICE_MS, |link| {
            notice
                .cores
                .iter()
                .any(|&(core, stall)| stall == CoreStall::Stuck && link.ends_at(notice.incarnation, core))
        });
        let is_peer = |&core: &u16| self.core.links.iter().any(|link| link.ends_at(notice.incarnation, core));
        if notice.held_up.iter().any(is_peer) && !self.core.planted.has(Bug::RestsBesideHeldUpCore) {
            self.alert(now, HELD_UP_MS, |link| !link.is_busy());
        }
    }

    /// Listens again to these primaries, which may have been silent for so long.
    fn alert(&mut self, now: Millis, silent_ms: Millis, is_meant: impl Fn(&CoreLink) -> bool) {
        // The next tick adds the rest.
        let ms = silent_ms.saturating_sub(self.listened_ms(now));
        for link in self.core.links.iter_mut().filter(|link| link.follows && is_meant(link)) {
            link.on_alert(ms, self.rest.has_begun);
            self.rest.is_alerted = true;
            self.is_busy |= link.holds_up();
        }
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::log::testing::TrioWorld;

    fn idle_world() -> TrioWorld {
        let mut world = TrioWorld::new([64 << 20; 3], EvictionPolicy::NoEviction);
        world.run(10, 5);
        world.run(2000, 0);
        world
    }

    /// The messages and the ticks of all cores in so many milliseconds.
    fn count(world: &mut TrioWorld, ms: Millis) -> (usize, usize) {
        (0..ms).fold((0, 0), |(messages, ticks), _| {
            world.run(1, 0);
            let ticked = world.nodes.iter().filter(|(log, _)| log.ticked_at == world.now.mono).count();
            (messages + world.messages.len(), ticks + ticked)
        })
    }

    /// The milliseconds until the first doubt, while the first node hears nothing of the second.
    fn doubt_after(world: &mut TrioWorld, most: Millis) -> Option<Millis> {
        (1..=most).find(|_| {
            world.messages.retain(|&(_, to, from, _)| (to, from) != (0, NodeNo(2)));
            world.run(1, 0);
            !world.doubts.is_empty()
        })
    }

    #[test]
    fn idle_cores_send_nothing() {
        assert_eq!(count(&mut idle_world(), 3000), (0, 3 * 6));
    }

    #[test]
    fn a_missing_heartbeat_alone_causes_no_doubt() {
        let world = &mut idle_world();
        for _ in 0..30 {
            world.nodes[0].0.on_unheard(world.now.mono, NodeNo(2));
            world.run(NOTICE_MS, 0);
        }
        world.run(1500, 0);
        assert!(world.doubts.is_empty() && world.nodes.iter().all(|(log, _)| log.is_resting()));
    }

    #[test]
    fn a_core_at_rest_doubts_a_primary_half_a_second_after_its_last_heartbeat() {
        let world = &mut idle_world();
        assert_eq!(doubt_after(world, 2000), None, "the heartbeats of its node speak for it");
        world.nodes[0].0.on_unheard(world.now.mono, NodeNo(2));
        assert!(doubt_after(world, 2000).is_some_and(|ms| (250..=300).contains(&ms)));
    }

    #[test]
    fn a_request_on_a_silent_link_holds_its_core_up_and_then_causes_a_doubt() {
        let world = &mut idle_world();
        world.run(1, 20);
        assert_eq!((doubt_after(world, 200), world.nodes[0].0.is_held_up()), (None, false));
        assert_eq!((doubt_after(world, 100), world.nodes[0].0.is_held_up()), (None, true));
        assert!(doubt_after(world, 2000).is_some_and(|ms| (190..=230).contains(&ms)));
    }
}

//! The memory limit of shards with copies: the fullest replica sets it, and only primaries act on it.
//!
//! A replica never refuses a record. Instead each of its messages says how much *room* it has below its limit. A
//! primary's *ceiling* is its own use plus the least room of its replicas' cores, or its own limit if that is lower.
//! There it refuses writes, or evicts. So all primaries of a replica stop when it is full.
//!
//! Several primaries fill one core, and the one that hears first must not do all the evicting:
//!
//! - A primary whose shards have more keys than the others here evicts a little **below** the ceiling. That evens out
//!   what chance and delay make uneven.
//! - But a hash tag or a rule may give one primary many new keys. So primaries tell each other the age of the keys that
//!   they evict. One with much **older** keys evicts further below the ceiling, and the other only at it.
//! - An excess, as after a lower `maxmemory`, goes in **steps**. In each a primary evicts its share of it. The next
//!   step waits until the replica has those evictions and has told its room again. That report may still lack the last
//!   step of other primaries, so steps are small.
//! - A primary that is far ahead of the others **waits** for them, because even its least step costs a key.
//!
//! Replicas also send samples of their reads, or keys that are read only there would look unused.
//!
//! Nothing here is needed for safety, and any message may be lost. Not here: which keys go (the store).

use gridkv_engine::Millis;
use gridkv_engine::evict::{EvictionPolicy, is_much_older};
use gridkv_engine::store::Store;

use super::first_reads;
use super::links::{CoreLink, CoreLinks, HEARTBEAT_MS};
use super::shard::LoggedShard;
use super::wire::LogSection;
use crate::ids::{NodeNo, Now};
use crate::planted::{Bug, Planted};
use crate::view::View;

/// The room of a core without a limit, and the ceiling of one whose replicas have none.
const ANY_ROOM: i64 = i64::MAX;
const NO_CEILING: u64 = u64::MAX;
/// The shortest time between two steps.
const STEP_MS: Millis = 20;
/// All primaries together evict at most this part of the memory in one step, as a divisor.
const STEP_PART: u64 = 8;
/// Below this density a primary waits for the others, but only for so long: their policy may evict nothing.
const FAR_AHEAD: f64 = 0.5;
const AHEAD_MS: Millis = 10_000;
/// The shortest time between two samples of reads.
const SAMPLE_MS: Millis = 10;
/// A primary evicts at most this part below the ceiling, as a divisor: when its shards have a quarter more keys.
const MARGIN: u64 = 32;
const FULL_MARGIN_AT: f64 = 1.25;
/// The same for a primary whose keys are much older than those of another.
const MARGIN_OF_OLD: u64 = 16;
/// A room or a horizon is told at once when it has changed by this part, as a divisor, and by so many bytes.
const NEWS_PART: u64 = 8;
const NEWS_BYTES: u64 = 4 << 10;

/// The keys that the policy may evict, over the shards of which a core has a copy.
#[derive(Clone, Copy, Debug, Default)]
struct KeyShares {
    /// The part of them that this core can evict now.
    evictable: f64,
    /// Keys per shard where it is the primary, divided by those of all.
    density: f64,
    /// How the keys that it evicts compare with those of the other primaries.
    age: KeyAge,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum KeyAge {
    #[default]
    Alike,
    Older,
    Newer,
}

impl KeyAge {
    /// A primary that has never evicted finds its horizon by doing so.
    fn of(own: Option<Millis>, links: &CoreLinks, now: Millis) -> KeyAge {
        let others = || links.iter().filter(|link| link.is_alive && link.follows).filter_map(|link| link.horizon);
        match own {
            _ if others().any(|other| is_much_older(own.unwrap_or(0), other, now)) => KeyAge::Older,
            Some(own) if others().any(|other| is_much_older(other, own, now)) => KeyAge::Newer,
            _ => KeyAge::Alike,
        }
    }
}

impl KeyShares {
    fn count(store: &Store, view: &View, shards: &[LoggedShard]) -> KeyShares {
        let (mut all, mut own, mut evictable) = ((0, 0), (0, 0), 0);
        for shard in shards.iter().filter(|shard| view.map.placement(shard.id).names(view.me)) {
            let keys = store.evictable_keys(shard.id);
            all = (all.0 + keys, all.1 + 1);
            if shard.as_primary().is_some() {
                own = (own.0 + keys, own.1 + 1);
                evictable += if shard.can_commit(view) { keys } else { 0 };
            }
        }
        let part = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
        KeyShares { evictable: part(evictable, all.0), density: part(own.0 * all.1, all.0 * own.1), age: KeyAge::Alike }
    }

    /// How far it is behind the others with evicting, where 1 means not at all.
    fn lag(self) -> f64 {
        if self.age == KeyAge::Older { 1.0 } else { self.density }
    }

    /// What a primary with these shares evicts of an excess in one step: less if it is ahead of the others already.
    fn part_of(self, excess: u64) -> u64 {
        let ahead = self.lag().min(1.0);
        excess.min((excess as f64 * self.evictable * ahead.powi(4)).ceil() as u64)
    }

    /// Where a primary with these shares evicts.
    fn level(self, ceiling: u64) -> u64 {
        let surplus = ((self.density - 1.0) / (FULL_MARGIN_AT - 1.0)).clamp(0.0, 1.0);
        match self.age {
            KeyAge::Alike => ceiling - ((ceiling / MARGIN) as f64 * surplus) as u64,
            KeyAge::Older => ceiling - ceiling / MARGIN_OF_OLD,
            KeyAge::Newer => ceiling,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct SharedMemory {
    shares: KeyShares,
    /// The use of memory at which the present step ends.
    floor: u64,
    stepped_at: Millis,
    /// The round whose echo the next step waits for.
    asked_round: Option<u64>,
    /// The last index of each shard at that round.
    asked_ends: Vec<u64>,
    /// Since when there is an excess, and this core is far ahead.
    ahead_since: Option<Millis>,
    sampled_at: Millis,
    /// The horizon that the other primaries were told, and when.
    told: (Millis, Millis),
    /// The node whose room sets the ceiling, unless this core's own limit does.
    pub(super) fullest: Option<NodeNo>,
}

impl Default for SharedMemory {
    fn default() -> SharedMemory {
        SharedMemory {
            shares: KeyShares::default(),
            floor: NO_CEILING,
            stepped_at: 0,
            asked_round: None,
            asked_ends: Vec::new(),
            ahead_since: None,
            sampled_at: 0,
            told: (0, 0),
            fullest: None,
        }
    }
}

impl SharedMemory {
    /// Gives the store its limit. Call it before requests run, and at each tick. Returns whether steps are to come.
    #[inline]
    pub(super) fn limit(
        &mut self,
        Now { mono: now, wall }: Now,
        store: &mut Store,
        links: &mut CoreLinks,
        (view, shards, planted): (&View, &[LoggedShard], Planted),
    ) -> bool {
        if !links.iter().any(|link| link.leads || link.follows) {
            *self = SharedMemory::default();
            store.share_limit(None);
            return false;
        }
        let own = store.own_limit().unwrap_or(NO_CEILING);
        let counts = |link: &&CoreLink| link.leads && link.is_alive && link.ceiling.is_some_and(|at| at < own);
        let counts = |link: &&CoreLink| counts(link) && !planted.has(Bug::FullMemoryUntold);
        let fullest = links.iter().filter(counts).min_by_key(|link| link.ceiling);
        let ceiling = fullest.and_then(|link| link.ceiling).unwrap_or(own);
        self.fullest = fullest.map(|link| link.node);
        // A replica with fewer cores has its excess from several of this node's.
        let spread = fullest.map_or(1, |link| view.map.placements.len().div_ceil(view.owned.len() * link.cores()));
        if ceiling == NO_CEILING || store.config().eviction == EvictionPolicy::NoEviction {
            self.floor = NO_CEILING;
            store.share_limit(Some((ceiling, NO_CEILING)));
            return false;
        }
        let used = store.needed_bytes();
        let is_due = self.stepped_at + STEP_MS <= now && used > ceiling - ceiling / MARGIN_OF_OLD;
        if is_due {
            (self.shares, self.stepped_at) = (KeyShares::count(store, view, shards), now);
        }
        // All primaries share a large excess by their keys.
        let (horizon, is_near) = (store.budget().horizon(), used.abs_diff(ceiling) <= ceiling / MARGIN_OF_OLD);
        self.shares.age = if is_near { KeyAge::of(horizon, links, wall) } else { KeyAge::Alike };
        if let Some(horizon) = horizon {
            self.tell_horizon(links, horizon, Now { mono: now, wall });
        }
        let level = self.shares.level(ceiling);
        if used <= level {
            (self.floor, self.asked_round, self.ahead_since) = (level, None, None);
        } else if is_due && !self.is_evicting(store) && self.has_heard(links, ceiling, shards) && !self.waits(now) {
            let excess = (used - level).div_ceil(spread as u64).min(used / STEP_PART);
            (self.floor, self.asked_round) = (used - self.shares.part_of(excess), None);
        }
        // Between two steps each write evicts what it takes.
        store.share_limit(Some((ceiling, level.max(self.floor.min(used)))));
        used > level && self.shares.evictable > 0.0
    }

    fn tell_horizon(&mut self, links: &mut CoreLinks, horizon: Millis, now: Now) {
        let (age, change) = (now.wall.saturating_sub(horizon), horizon.abs_diff(self.told.0));
        if change > HEARTBEAT_MS.max(age / NEWS_PART) || change > 0 && self.told.1 + HEARTBEAT_MS <= now.mono {
            self.told = (horizon, now.mono);
            links.send_to_all(&LogSection::Horizon { age });
        }
    }

    /// Whether much of the last step is still to be done. Writes keep the store a little above the floor.
    fn is_evicting(&self, store: &Store) -> bool {
        store.budget().owes_room() && store.needed_bytes().saturating_sub(self.floor) > self.floor / MARGIN
    }

    /// Whether this core leaves the next step to the other primaries.
    fn waits(&mut self, now: Millis) -> bool {
        self.ahead_since = (self.shares.lag() < FAR_AHEAD).then_some(self.ahead_since.unwrap_or(now));
        self.ahead_since.is_some_and(|since| now < since + AHEAD_MS)
    }

    /// Whether the cores that a step concerns have answered since the last one, which asks them again. Those are the
    /// full replicas; or, if this core is the full one, its other primaries, which must keep up.
    fn has_heard(&mut self, links: &mut CoreLinks, ceiling: u64, shards: &[LoggedShard]) -> bool {
        let (round, mut has_heard) = (links.round(), true);
        let concerns = |link: &CoreLink| match self.fullest {
            Some(_) => link.leads && link.ceiling == Some(ceiling),
            None => link.follows,
        };
        for link in links.iter_mut().filter(|link| link.is_alive && concerns(link)) {
            has_heard &= self.asked_round.is_some_and(|asked| link.echoed_round >= asked) && !link.is_stalled;
            link.wants_echo = true;
        }
        if self.asked_round.is_none() {
            self.asked_round = Some(round);
            self.asked_ends = shards.iter().map(|shard| shard.copy.log.last().index).collect();
        }
        // An echo does not wait for records, as when the replica lacks the map of a failover.
        let lags = |node| shards.iter().zip(&self.asked_ends).any(|(shard, end)| lacks_record(shard, node, *end));
        has_heard && !self.fullest.is_some_and(lags)
    }

    /// Whether a primary has been told another room than this core has.
    pub(super) fn has_news(&self, store: &mut Store, links: &CoreLinks) -> bool {
        let room = store.room().unwrap_or(ANY_ROOM);
        links.iter().any(|link| link.follows && is_news(room, link))
    }

    /// Adds what this core's primaries should hear to the next batches. Returns its room.
    #[inline]
    pub(super) fn report(&mut self, time: Now, store: &mut Store, links: &mut CoreLinks, view: &View) -> i64 {
        let (now, room) = (time.mono, store.room().unwrap_or(ANY_ROOM));
        for link in links.iter_mut().filter(|link| link.follows && link.is_alive) {
            // The primary's own use changes, too, and with it the ceiling that this room means.
            let is_old = room != ANY_ROOM && link.sent_at + HEARTBEAT_MS <= now;
            link.owes_echo |= is_news(room, link) || is_old;
        }
        if self.sampled_at + SAMPLE_MS <= now {
            self.sampled_at = now;
            store.sample_reads(links.iter().any(|link| link.follows));
            first_reads::report(time, store, links, view);
        }
        room
    }
}

/// Whether a node follows this core in a shard, and is not known to have the record with that index.
fn lacks_record(shard: &LoggedShard, replica: NodeNo, index: u64) -> bool {
    let Some(primary) = shard.as_primary() else { return false };
    let (last, mut lacks) = (shard.copy.log.last().index, false);
    // Counted from the next record, only a replica that has not answered has no lag.
    primary.followers.add_lags(0, last + 1, |node, lag| {
        let holds = if lag.records == 0 { 0 } else { last + 1 - lag.records };
        lacks |= node == replica && holds < index.min(last);
    });
    lacks
}

#[inline]
fn is_news(room: i64, link: &CoreLink) -> bool {
    room.abs_diff(link.told_room) > NEWS_BYTES.max(room.unsigned_abs() / NEWS_PART)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use gridkv_engine::hash::ShardId;

    use super::*;
    use crate::log::testing::TrioWorld;
    use crate::outbox::Outbox;

    const MIB: u64 = 1 << 20;

    impl TrioWorld {
        /// All copies are equal and use nearly `limit`, and no primary has far less than its third of the keys.
        #[track_caller]
        fn assert_full_and_even(&self, limit: u64) {
            let digests =
                |store: &Store| (0..32).map(|shard| store.entries().digest(ShardId(shard))).collect::<Vec<_>>();
            for (_, store) in &self.nodes {
                let used = store.needed_bytes();
                assert!((limit * 9 / 10..=limit + limit / 64).contains(&used), "{used} of {limit}");
                assert_eq!(digests(store), digests(&self.nodes[0].1));
            }
            for (log, store) in &self.nodes {
                let own = (0..32).map(ShardId).filter(|&shard| log.copy(shard).is_serving);
                let keys: u64 = own.map(|shard| store.evictable_keys(shard)).sum();
                assert!(keys > store.len() / 5, "{keys} of {}, delays {:?}", store.len(), self.delays);
            }
        }
    }

    #[test]
    fn all_primaries_of_a_small_replica_evict_alike() {
        let mut world = TrioWorld::new([0, 8 * MIB, MIB], EvictionPolicy::AllkeysLfu);
        world.run(2000, 10);
        world.run(500, 0);
        world.assert_full_and_even(MIB);
        assert_eq!(world.runner.refused, 0);
        assert_eq!(
            world.nodes.iter().map(|(log, _)| log.fullest_replica()).collect::<Vec<_>>()[1..],
            [Some(NodeNo(3)), None]
        );
    }

    /// The replica goes on to tell its excess while the evictions are on their way to it.
    #[test]
    fn a_lowered_limit_takes_its_share_from_each_primary_and_no_more_however_slow_the_replica_is() {
        for delay in [1, 400] {
            let mut world = TrioWorld::new([0; 3], EvictionPolicy::AllkeysRandom);
            world.run(400, 10);
            world.run(100, 0);
            world.delays[2] = delay;
            world.nodes[2].1.set_max_memory(MIB);
            world.run(3000 + 30 * delay, 0);
            world.assert_full_and_even(MIB);
        }
    }

    #[test]
    fn a_primary_that_cannot_commit_evicts_nothing() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::AllkeysLfu);
        world.run(400, 10);
        world.run(100, 0);
        let (log, store) = &mut world.nodes[0];
        log.on_alive(world.now, store, BTreeSet::from([NodeNo(1)]), &mut Outbox::new());
        store.set_max_memory(MIB);
        world.run(1000, 0);
        assert_eq!(world.nodes[0].1.stats().evicted, 0);
    }

    #[test]
    fn without_a_policy_a_full_replica_stops_all_its_primaries_while_it_is_in_reach() {
        let mut world = TrioWorld::new([0, 0, MIB], EvictionPolicy::NoEviction);
        world.run(400, 10);
        world.run(100, 0);
        world.assert_full_and_even(MIB);
        assert_eq!(world.runner.refused as u64, world.written - world.nodes[0].1.len());
        for (log, store) in &mut world.nodes[..2] {
            log.on_alive(world.now, store, BTreeSet::from([NodeNo(1), NodeNo(2)]), &mut Outbox::new());
        }
        let before = world.nodes[0].1.len();
        world.run(100, 10);
        assert!(world.nodes[0].1.len() > before + 500);
    }
}

//! When a primary has its replicas compare their digests with its own, and whether it may overrule one that differs.
//!
//! A comparison is a record. One follows each promotion and each new shard epoch. Further ones come at an interval,
//! which doubles while the shard is idle, so that they fill neither its backlog nor its disk.
//!
//! A replica that differs asks for a full sync. But the primary may be the one that is wrong. So the replica gets no
//! page until a majority has the primary's digest, or the map has counted a possible loss.
//!
//! Not here: the comparison itself (`copy`).

use gridkv_engine::Millis;

use super::context::ShardContext;
use super::copy::ShardCopy;
use super::followers::{Followers, LogFollower};
use crate::map::majority;
use crate::planted::Bug;

/// How often the interval of an idle shard doubles.
const DOUBLINGS: u32 = 6;
/// How long a replica that differs waits for the others to agree with the primary.
const DISPUTE_MS: Millis = 2000;

/// Those of one primary.
#[derive(Clone, Debug, Default)]
pub(super) struct DigestComparisons {
    /// The index and the time of the last one in this shard epoch.
    last: Option<(u64, Millis)>,
    /// How many in a row have found the shard unchanged.
    idle: u32,
    /// Since when a replica differs, and no majority agrees with the primary.
    disputed_since: Option<Millis>,
    /// No majority will: a loss must be counted.
    pub(super) is_outvoted: bool,
}

impl DigestComparisons {
    pub(super) fn on_epoch(&mut self) {
        (self.last, self.idle) = (None, 0);
    }

    pub(super) fn is_due(&self, cx: &ShardContext<'_>, copy: &ShardCopy) -> bool {
        let Some((index, at)) = self.last else { return true };
        if copy.applied == index && cx.core.planted.has(Bug::IdleCopiesUncompared) {
            return false;
        }
        let doublings = if copy.applied > index { 0 } else { self.idle.min(DOUBLINGS) };
        copy.log.commit() >= index && at.saturating_add(cx.core.limits.check_ms << doublings) <= cx.now.mono
    }

    pub(super) fn on_record(&mut self, now: Millis, index: u64) {
        let is_idle = self.last.is_some_and(|(last, _)| last + 1 == index);
        (self.last, self.idle) = (Some((index, now)), if is_idle { self.idle.saturating_add(1) } else { 0 });
    }

    /// Lets the replicas that differ have their pages, if a majority agrees with the primary. Returns whether it has.
    pub(super) fn on_tick(&mut self, cx: &ShardContext<'_>, followers: &mut Followers) -> bool {
        if !followers.all.iter().any(LogFollower::disputes) {
            self.disputed_since = None;
            return false;
        }
        let others = || followers.all.iter().filter(|follower| follower.counts() && !follower.disputes());
        let agree = |follower: &&LogFollower| {
            follower.is_whole && self.last.is_some_and(|(index, _)| follower.applied >= index)
        };
        let need = majority(cx.placement().replicas.len()) - 1;
        if others().filter(agree).count() >= need || cx.core.planted.has(Bug::PrimaryOverrulesAll) {
            self.disputed_since = None;
            followers.all.iter_mut().for_each(|follower| follower.is_overruled |= follower.disputes());
            return true;
        }
        let since = *self.disputed_since.get_or_insert(cx.now.mono);
        self.is_outvoted |= others().count() < need || since + DISPUTE_MS <= cx.now.mono;
        false
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;
    use gridkv_engine::hash::ShardId;

    use crate::log::testing::TrioWorld;
    use crate::map::Transition;
    use crate::map::testing::step_all;
    use crate::outbox::DoubtReason;
    use crate::planted::{Bug, Planted};

    /// Its primary is the first node.
    const SHARD: ShardId = ShardId(0);

    /// An idle world in which one node has lost a key of the shard, behind the back of its log.
    fn with_broken_copy(node: usize, planted: Planted) -> TrioWorld {
        let mut world = TrioWorld::planted([0; 3], EvictionPolicy::NoEviction, planted);
        world.run(20, 10);
        world.now.mono += 10_000;
        world.run(500, 0);
        let store = &mut world.nodes[node].1;
        let mut keys = (0u64..).map(u64::to_le_bytes);
        let key = keys.find(|key| store.keyspace().shard(store.locate(key)) == SHARD).unwrap();
        store.discard(SHARD, &key);
        assert!(!are_equal(&world));
        world
    }

    fn are_equal(world: &TrioWorld) -> bool {
        world.nodes.windows(2).all(|pair| pair[0].1.entries().digest(SHARD) == pair[1].1.entries().digest(SHARD))
    }

    fn adopt(world: &mut TrioWorld, transition: Transition) {
        world.adopt(step_all(&world.nodes[0].0.view().map, transition));
        world.run(1000, 0);
    }

    fn wants_loss(world: &TrioWorld) -> bool {
        world.doubts.iter().any(|doubt| (doubt.shard, doubt.reason) == (SHARD, DoubtReason::Hopeless))
    }

    #[test]
    fn a_replica_that_differs_is_mended_right_after_a_promotion() {
        let mut world = with_broken_copy(2, Planted::default());
        adopt(&mut world, Transition::First { node: crate::ids::NodeNo(2) });
        assert!(are_equal(&world) && !wants_loss(&world));
    }

    #[test]
    fn an_idle_shard_is_compared_too_and_ever_more_seldom() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let last = |world: &TrioWorld| world.nodes[0].0.copy(SHARD).last.index;
        let (first, mut compared_at) = (last(&world), Vec::new());
        for second in 1..=100 {
            world.now.mono += 997;
            world.run(3, 0);
            compared_at.resize((last(&world) - first) as usize, second);
        }
        // A core at rest looks at its shards every five seconds.
        let [first, second, third] = compared_at[..] else { panic!("{compared_at:?}") };
        for (gap, due) in [(first, 10), (second - first, 20), (third - second, 40)] {
            assert!((due..=due + 5).contains(&gap), "{compared_at:?}");
        }
    }

    #[test]
    fn a_primary_overrules_two_replicas_only_when_a_loss_is_counted() {
        let waits_for_a_loss = |planted| {
            let mut world = with_broken_copy(0, planted);
            world.now.mono += 10_000;
            world.run(500, 0);
            (!are_equal(&world) && wants_loss(&world)).then_some(world)
        };
        for bug in Bug::OF_DIGESTS {
            assert!(waits_for_a_loss(Planted::with(bug)).is_none(), "{bug:?} is not found");
        }
        let mut world = waits_for_a_loss(Planted::default()).unwrap();
        adopt(&mut world, Transition::AcceptLoss);
        assert!(are_equal(&world) && world.nodes.iter().all(|(log, _)| log.copy(SHARD).is_whole));
    }
}

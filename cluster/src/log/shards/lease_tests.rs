//! What read leases cost, and the races that seeds seldom meet. A story of a race also runs with its rule broken.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::hash::ShardId;

use super::read_tests::{Key, begin, key_of};
use super::{LeasedRead, LogShards};
use crate::ids::NodeNo;
use crate::log::RequestKind;
use crate::log::lease::LeaseBonds;
use crate::log::testing::TrioWorld;
use crate::map::{Map, Placement, Stage};
use crate::outbox::Outbox;
use crate::planted::{Bug, Planted};
use crate::quorum::Level;

/// The nodes by their roles for the key of a story.
const PRIMARY: usize = 0;
const OTHER: usize = 1;
const HOLDER: usize = 2;

struct LeaseStory {
    world: TrioWorld,
    key: Key,
    shard: ShardId,
    /// These nodes read the key in each millisecond.
    readers: Vec<usize>,
    /// Messages between the holder and these nodes are lost.
    cut: Vec<usize>,
}

impl LeaseStory {
    fn new(planted: Planted, readers: &[usize]) -> LeaseStory {
        LeaseStory::of(TrioWorld::planted([0; 3], EvictionPolicy::NoEviction, planted), readers)
    }

    fn of(mut world: TrioWorld, readers: &[usize]) -> LeaseStory {
        world.nodes.iter_mut().for_each(|(log, store)| log.set_leases(store, true));
        let key = key_of(&world, PRIMARY as u16);
        let shard = world.nodes[0].0.view().shard(world.nodes[0].1.locate(&key));
        let mut story = LeaseStory { world, key, shard, readers: readers.to_vec(), cut: Vec::new() };
        story.run(5);
        story
    }

    fn log(&mut self, node: usize) -> &mut LogShards {
        &mut self.world.nodes[node].0
    }

    /// Whether a node answers a read of the key by itself.
    fn reads(&mut self, node: usize) -> bool {
        let (now, (log, store)) = (self.world.now, &mut self.world.nodes[node]);
        let key = (store.locate(&self.key), &self.key[..]);
        log.shows_present((now, store), (Level::Quorum, 0), [key].into_iter())
    }

    fn has_lease(&mut self, node: usize) -> bool {
        self.world.now.mono < self.world.nodes[node].0.lease_end(self.shard)
    }

    fn run(&mut self, ms: Millis) {
        for _ in 0..ms {
            self.readers.clone().into_iter().for_each(|node| _ = self.reads(node));
            self.world.run(1, 0);
            let is_cut = |ends: [usize; 2]| ends.contains(&HOLDER) && self.cut.iter().any(|node| ends.contains(node));
            self.world.messages.retain(|(_, to, from, _)| !is_cut([*to, usize::from(from.0) - 1]));
        }
    }

    /// Returns how long that has taken.
    fn run_until(&mut self, is_over: impl Fn(&LeaseStory) -> bool) -> Millis {
        let found = (0..1000).find(|_| {
            self.run(1);
            is_over(self)
        });
        found.expect("it ends within a second")
    }

    /// Returns how long the write has taken. A message takes a millisecond.
    fn write(&mut self, node: usize, level: Level) -> Millis {
        let ended = self.world.runner.ended;
        begin(&mut self.world, node, (RequestKind::Blind, level), &self.key);
        let took = self.run_until(|story| story.world.runner.ended > ended);
        assert_eq!(self.world.runner.refused, 0);
        took
    }

    /// These nodes adopt a map with another placement of the shard.
    fn change(&mut self, nodes: &[usize], change: impl Fn(&mut Placement)) {
        let mut map = Map::clone(&self.log(OTHER).view().map);
        map.epoch += 1;
        map.placements[self.shard.index()].epoch = map.epoch;
        change(&mut map.placements[self.shard.index()]);
        for &node in nodes {
            let (log, store) = &mut self.world.nodes[node];
            log.on_map(self.world.now, store, Arc::new(map.clone()), log.view().me, &mut Outbox::new());
        }
    }
}

fn name(placement: &mut Placement, node: usize) {
    (placement.primary, placement.primary_epoch) = (NodeNo(node as u16 + 1), placement.epoch);
}

fn drop_holder(placement: &mut Placement) {
    placement.replicas.retain(|replica| usize::from(replica.node.0) != HOLDER + 1);
}

/// The holder's lease rests on the primary alone. It is cut off, the race begins, and the other node writes. Only with
/// the bug does the holder then answer without that write.
fn assert_stale_only_with(bug: Bug, race: impl Fn(&mut LeaseStory)) {
    for (planted, is_stale) in [(Planted::default(), false), (Planted::with(bug), true)] {
        let story = &mut LeaseStory::new(planted, &[HOLDER]);
        story.cut = vec![OTHER];
        story.run(120);
        story.cut = vec![PRIMARY, OTHER];
        assert!(story.reads(HOLDER));
        race(story);
        story.write(OTHER, Level::Quorum);
        assert_eq!(story.reads(HOLDER), is_stale, "{planted:?}");
    }
}

#[test]
fn a_new_primary_waits_for_the_lease_that_only_it_knows_of() {
    assert_stale_only_with(Bug::NewPrimaryDoesNotWait, |story| story.change(&[PRIMARY, OTHER], |it| name(it, PRIMARY)));
}

#[test]
fn a_new_process_waits_for_the_leases_that_its_predecessor_may_have_known_of() {
    assert_stale_only_with(Bug::RestartForgets, |story| {
        let (now, core) = (story.world.now.mono, &mut story.log(PRIMARY).core);
        (core.bonds, core.limits.started_at) = (LeaseBonds::default(), now);
        story.change(&[PRIMARY, OTHER], |it| name(it, OTHER));
    });
}

#[test]
fn a_commit_waits_for_a_holder_that_has_left_the_set() {
    assert_stale_only_with(Bug::HolderLeavesWithSet, |story| story.change(&[PRIMARY, OTHER], drop_holder));
}

#[test]
fn the_promotion_after_a_counted_loss_waits_for_leases() {
    assert_stale_only_with(Bug::LossDoesNotWait, |story| {
        let (log, store) = &mut story.world.nodes[OTHER];
        log.set_leases(store, false);
        story.change(&[OTHER], |placement| {
            name(placement, OTHER);
            placement.replicas.retain(|replica| replica.node == placement.primary);
            placement.losses += 1;
        });
    });
}

/// After two moves, the other node is alone with the shard.
#[test]
fn a_move_ends_only_after_the_leases_of_its_old_set() {
    assert_stale_only_with(Bug::MoveDoesNotWait, |story| {
        story
            .change(&[PRIMARY, OTHER], |it| (it.stage, it.leaving) = (Stage::ReadNew, Some(NodeNo(HOLDER as u16 + 1))));
        story.run_until(|story| story.world.nodes[PRIMARY].0.filled().any(|(shard, _)| shard == story.shard));
        story.change(&[OTHER], |placement| {
            name(placement, OTHER);
            placement.replicas.retain(|replica| replica.node == placement.primary);
            (placement.stage, placement.leaving) = (Stage::Normal, None);
        });
    });
}

#[test]
fn a_write_takes_a_third_hop_only_at_a_replica_while_another_one_reads() {
    for (readers, hops) in [(&[][..], [2, 2, 2]), (&[HOLDER], [2, 3, 2]), (&[PRIMARY, OTHER, HOLDER], [2, 3, 3])] {
        let story = &mut LeaseStory::new(Planted::default(), readers);
        for node in [PRIMARY, OTHER, HOLDER] {
            assert_eq!(story.write(node, Level::Quorum), hops[node], "at {node} beside {readers:?}");
            story.run(3);
            assert!(readers.iter().all(|&reader| story.reads(reader)));
        }
    }
}

#[test]
fn a_hand_over_among_living_nodes_waits_for_no_lease() {
    let story = &mut LeaseStory::new(Planted::default(), &[PRIMARY, OTHER, HOLDER]);
    story.change(&[PRIMARY, OTHER, HOLDER], |it| name(it, OTHER));
    assert!(story.write(OTHER, Level::Quorum) < 10);
}

#[test]
fn a_dead_holder_costs_one_wait() {
    let story = &mut LeaseStory::new(Planted::default(), &[HOLDER]);
    story.cut = vec![PRIMARY, OTHER];
    assert!((80..=101).contains(&story.write(OTHER, Level::Quorum)));
    assert_eq!(story.write(OTHER, Level::Quorum), 2);
}

#[test]
fn a_slow_holder_gets_no_grant_until_it_keeps_up() {
    let story = &mut LeaseStory::new(Planted::default(), &[HOLDER]);
    story.world.delays[HOLDER] = 50;
    let mut slowed = 0;
    for _ in 0..50 {
        slowed += usize::from(story.write(PRIMARY, Level::Quorum) > 2);
        story.run(100);
    }
    assert_eq!(slowed, 1);
    story.world.delays[HOLDER] = 1;
    story.run(1100);
    assert!(story.reads(HOLDER));
}

#[test]
fn a_shard_that_is_mostly_written_has_no_holder_and_neither_has_one_with_early_writes() {
    for (level, writes_per_read, has_lease) in
        [(Level::Quorum, 1, true), (Level::Quorum, 4, false), (Level::One, 1, false)]
    {
        let story = &mut LeaseStory::new(Planted::default(), &[]);
        for _ in 0..200 {
            (0..writes_per_read).for_each(|_| _ = story.write(PRIMARY, level));
            begin(&mut story.world, HOLDER, (RequestKind::Read, Level::Quorum), &story.key);
            story.run(4);
        }
        assert_eq!(story.has_lease(HOLDER), has_lease, "{level:?}, {writes_per_read}");
    }
}

#[test]
fn steady_readers_keep_their_leases_and_an_idle_cluster_comes_to_rest() {
    let story = &mut LeaseStory::new(Planted::default(), &[PRIMARY, HOLDER]);
    story.readers.clear();
    for _ in 0..100 {
        story.run(50);
        assert!(story.reads(PRIMARY) && story.reads(HOLDER));
    }
    story.run(1500);
    assert!(story.world.nodes.iter().all(|(log, _)| log.is_resting()));
}

#[test]
fn a_distant_replica_and_one_that_seldom_reads_hold_up_no_write() {
    let story = &mut LeaseStory::new(Planted::default(), &[]);
    for _ in 0..3 {
        story.run(200);
        story.reads(HOLDER);
        story.run(5);
        assert_eq!(story.write(OTHER, Level::Quorum), 2);
    }
    (story.readers, story.world.delays[HOLDER]) = (vec![HOLDER], 15);
    story.run(10_000);
    assert_eq!(story.write(OTHER, Level::Quorum), 2);
}

/// The first read finds its key in the tail, and its question is lost. It might see a later write than the second.
#[test]
fn a_read_under_a_lease_does_not_pass_an_earlier_one_of_its_key() {
    for (planted, left) in [(Planted::default(), 0), (Planted::with(Bug::LeasedReadOvertakes), 1)] {
        let story = &mut LeaseStory::new(planted, &[OTHER, HOLDER]);
        begin(&mut story.world, PRIMARY, (RequestKind::Blind, Level::Quorum), &story.key);
        story.run(2);
        assert!(!story.reads(HOLDER));
        begin(&mut story.world, HOLDER, (RequestKind::Read, Level::Quorum), &story.key);
        story.run(1);
        story.world.messages.retain(|(_, to, ..)| *to != PRIMARY);
        story.run(1);
        assert!(story.reads(HOLDER) && story.log(HOLDER).under_way() == 1);
        begin(&mut story.world, HOLDER, (RequestKind::Read, Level::Quorum), &story.key);
        story.run(1);
        assert_eq!((story.log(HOLDER).under_way(), story.world.runner.found), (left, 2 - left));
    }
}

#[test]
fn a_primary_does_not_evict_a_key_that_is_read_only_under_a_lease() {
    for (planted, stays) in [(Planted::default(), true), (Planted::with(Bug::LeasedReadsUntold), false)] {
        let story =
            &mut LeaseStory::of(TrioWorld::planted([1 << 20; 3], EvictionPolicy::AllkeysLru, planted), &[HOLDER]);
        story.write(PRIMARY, Level::Quorum);
        story.world.written = 1 << 32;
        let mut is_found = false;
        for _ in 0..1500 {
            story.world.run(1, 5);
            story.world.now.wall += 1;
            if story.reads(HOLDER) {
                let store = &mut story.world.nodes[HOLDER].1;
                is_found = store.get(store.locate(&story.key), &story.key, story.world.now.wall).is_some();
            }
        }
        assert_eq!((story.has_lease(HOLDER), is_found), (true, stays));
    }
}

/// The write restores the value that the key has.
#[test]
fn a_loan_holds_until_its_key_is_written_or_its_lease_is_replaced() {
    let story = &mut LeaseStory::new(Planted::default(), &[PRIMARY, HOLDER]);
    story.write(OTHER, Level::Quorum);
    let changes: [fn(&mut LeaseStory); 2] =
        [|story| _ = story.write(OTHER, Level::Quorum), |story| story.change(&[PRIMARY, OTHER, HOLDER], |_| ())];
    for (node, change) in [PRIMARY, HOLDER].into_iter().flat_map(|node| changes.map(|change| (node, change))) {
        let mut read = LeasedRead::new(Level::Quorum, 0);
        let mut holds = |story: &mut LeaseStory| {
            story.run(50);
            assert!(story.reads(node));
            let (log, store) = &mut story.world.nodes[node];
            let key = (store.locate(&story.key), &story.key[..]);
            log.judge_loan((story.world.now, store), &mut read, [key].into_iter())
        };
        assert!(holds(story) && holds(story));
        change(story);
        assert!(!holds(story));
    }
}

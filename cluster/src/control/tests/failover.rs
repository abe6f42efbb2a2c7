//! Failover between control planes. The test plays the cores: it says which primaries they doubt.

use gridkv_engine::hash::ShardId;

use super::*;
use crate::control::message::ShardDoubt;
use crate::ids::LogPosition;
use crate::map::{Placement, ReplicationMode};
use crate::outbox::DoubtReason;

const LAST: Option<LogPosition> = Some(LogPosition { term: 1, index: 7 });
const SILENT: DoubtReason = DoubtReason::Silent { last: LAST };
/// The reports, and two round trips to the voters.
const ONE_CHANGE_MS: Millis = 6;

pub(super) fn peer(n: u16) -> SocketAddr {
    candidate(n, 0).peer
}

/// A cluster at rest, in which node `n` has the number `n`.
pub(super) fn cluster(nodes: u16) -> World {
    let mut world = World::default();
    let new = NewCluster { cluster: 77, seed: 5, shards: 32, quorums: QUORUMS, replication: ReplicationMode::Log };
    for n in 1..=nodes {
        world.start(n, 1, if n == 1 { Start::Found(new) } else { seeds() });
        assert!(world.run_until(5_000, |world| world.nodes[&peer(n)].me() == NodeNo(n)));
    }
    world.run_until(7_000, |_| false);
    assert!(world.at_rest(nodes.into(), nodes.min(3).into()));
    world
}

impl World {
    fn map_of(&self, n: u16) -> Arc<Map> {
        self.nodes[&peer(n)].map().unwrap().clone()
    }

    /// How many primaries node `of` has in the map of node `n`.
    fn primaries(&self, n: u16, of: u16) -> usize {
        self.map_of(n).placements.iter().filter(|p| p.primary == NodeNo(of)).count()
    }

    /// The cores of node `n` have doubts about some of their shards.
    fn doubt(&mut self, n: u16, reason: impl Fn(u16, &Placement) -> Option<DoubtReason>) {
        let (map, now, mut out) = (self.map_of(n), self.clock(), ControlOutput::default());
        for (shard, p) in (0..).zip(&map.placements).filter(|(_, p)| p.names(NodeNo(n))) {
            if let Some(reason) = reason(shard, p) {
                let doubt = PrimaryDoubt { shard: ShardId(shard), term: p.term(), reason };
                self.nodes.get_mut(&peer(n)).unwrap().on_doubt(now, doubt, &mut out);
            }
        }
        self.act(peer(n), out);
    }

    fn suspect(&mut self, n: u16, of: u16) {
        self.doubt(n, |_, p| (p.primary == NodeNo(of)).then_some(SILENT));
    }

    /// The reporters suspect a node every 50 ms. Returns how long it keeps some primary.
    fn fail_over(&mut self, reporters: &[u16], of: u16) -> Option<Millis> {
        let begun = self.now;
        assert!(self.primaries(reporters[0], of) > 0);
        (0..20).find_map(|_| {
            reporters.iter().for_each(|&n| self.suspect(n, of));
            let is_over = |world: &World| reporters.iter().all(|&n| world.primaries(n, of) == 0);
            self.run_until(50, is_over).then_some(self.now - begun)
        })
    }

    fn propose_at(&mut self, n: u16, change: MapChange) {
        let (now, mut out) = (self.clock(), ControlOutput::default());
        self.nodes.get_mut(&peer(n)).unwrap().propose(now, 1, change, &mut out);
        self.act(peer(n), out);
    }
}

#[test]
fn one_change_spreads_the_shards_of_a_dead_node_even_if_it_was_the_leader() {
    for (nodes, dead) in [(3, 1), (3, 3), (5, 1), (5, 4)] {
        let mut world = cluster(nodes);
        let others: Vec<u16> = (1..=nodes).filter(|n| *n != dead).collect();
        let epoch = world.map_of(1).epoch;
        world.kill(dead);
        assert_eq!(world.fail_over(&others, dead), Some(ONE_CHANGE_MS), "node {dead} of {nodes}");
        assert_eq!(world.map_of(2).epoch, epoch + 1);
        let counts: Vec<usize> = others.iter().map(|&n| world.primaries(2, n)).collect();
        assert!(counts.iter().all(|count| count.abs_diff(32 / others.len()) <= 1), "{counts:?}");
        assert_eq!(world.map_of(2).present().count(), usize::from(nodes), "suspicion gives up no life");
    }
}

#[test]
fn a_minority_or_reports_that_are_over_change_nothing() {
    let mut world = cluster(3);
    let epoch = world.map_of(1).epoch;
    assert_eq!(world.fail_over(&[2], 3), None);
    world.run_until(200, |_| false);
    assert_eq!(world.fail_over(&[1], 3), None, "node 2 hears the primary again");
    assert_eq!(world.map_of(1).epoch, epoch);
    assert_eq!(cluster(2).fail_over(&[1], 2), None, "two copies need each other");
}

#[test]
fn the_best_log_wins_and_of_equal_ones_a_node_that_stays() {
    let named = |last_of_2: Option<LogPosition>, stops: bool| {
        let mut world = cluster(3);
        let before = world.map_of(1);
        world.kill(3);
        if stops {
            let now = world.clock();
            world.nodes.get_mut(&peer(2)).unwrap().stop(now, true, &mut ControlOutput::default());
        }
        world.suspect(1, 3);
        world.doubt(2, |_, p| (p.primary == NodeNo(3)).then_some(DoubtReason::Silent { last: last_of_2 }));
        assert!(world.run_until(ONE_CHANGE_MS, |world| world.primaries(1, 3) == 0));
        let after = world.map_of(1);
        let shards = before.placements.iter().zip(&after.placements).filter(|(p, _)| p.primary == NodeNo(3));
        shards.map(|(_, p)| p.primary.0).collect::<BTreeSet<_>>()
    };
    assert_eq!(named(LAST, false), [1, 2].into());
    assert_eq!(named(LAST, true), [1].into());
    assert_eq!(named(Some(LogPosition { term: 2, index: 5 }), true), [2].into());
    assert_eq!(named(None, false), [1].into(), "a replica in a full sync counts, but cannot take over");
}

#[test]
fn the_reports_of_several_cores_make_one_change() {
    let mut world = cluster(3);
    let epoch = world.map_of(1).epoch;
    world.kill(3);
    for core in 0..4 {
        for n in [1, 2] {
            world.doubt(n, |shard, p| (shard / 8 == core && p.primary == NodeNo(3)).then_some(SILENT));
        }
        world.run_until(ONE_CHANGE_MS + 1, |_| false);
    }
    assert_eq!((world.primaries(2, 3), world.map_of(2).epoch), (0, epoch + 1));
}

#[test]
fn the_shards_of_one_stuck_core_do_not_wait_long_for_the_others() {
    let mut world = cluster(3);
    let before = world.primaries(1, 3);
    for n in [1, 2] {
        world.doubt(n, |shard, p| (shard < 16 && p.primary == NodeNo(3)).then_some(SILENT));
    }
    assert!(world.run_until(40, |world| (1..before).contains(&world.primaries(1, 3))));
}

#[test]
fn the_next_voter_is_told_if_the_first_has_died_unsuspected() {
    let mut world = cluster(5);
    let spared = |p: &Placement| p.primary == NodeNo(5) && !p.names(NodeNo(1));
    let left = |world: &World| world.map_of(2).placements.iter().filter(|p| spared(p)).count();
    assert!(left(&world) > 0);
    world.kill(1);
    world.kill(5);
    for _ in 0..6 {
        [2, 3, 4].into_iter().for_each(|n| world.suspect(n, 5));
        world.run_until(50, |_| false);
    }
    assert_eq!(left(&world), 0);
}

#[test]
fn a_primary_that_is_too_far_behind_hands_back_on_its_own_word() {
    let mut world = cluster(3);
    let before = world.primaries(1, 3);
    world.doubt(2, |_, p| (p.primary == NodeNo(3)).then_some(DoubtReason::Behind { best: NodeNo(2) }));
    world.run_until(100, |_| false);
    assert_eq!(world.primaries(1, 3), before, "only the primary can say that");
    world.doubt(3, |_, p| (p.primary == NodeNo(3)).then_some(DoubtReason::Behind { best: NodeNo(2) }));
    assert!(world.run_until(ONE_CHANGE_MS, |world| world.primaries(1, 3) == 0));
}

#[test]
fn a_loss_is_accepted_when_the_primary_says_that_no_replica_has_a_log() {
    let mut world = cluster(3);
    let losses = |world: &World| world.map_of(1).placements.iter().map(|p| p.losses as usize).sum::<usize>();
    let own = world.primaries(1, 3);
    world.doubt(2, |_, p| (p.primary == NodeNo(3)).then_some(DoubtReason::Hopeless));
    assert!(!world.run_until(100, |world| losses(world) > 0), "only the primary can say that");
    world.doubt(3, |_, p| (p.primary == NodeNo(3)).then_some(DoubtReason::Hopeless));
    assert!(world.run_until(ONE_CHANGE_MS, |world| losses(world) == own));
    assert_eq!(world.primaries(1, 3), own);
}

/// The leader is the suspect, so another voter deposes it. Gossip never misses it.
#[test]
fn a_deposed_node_gets_no_primaries_for_ten_seconds_and_then_for_twenty() {
    let mut world = cluster(3);
    for penalty in [10_000, 20_000] {
        assert!(world.fail_over(&[2, 3], 1).is_some());
        assert!(!world.run_until(penalty, |world| world.primaries(2, 1) > 0));
        assert!(world.run_until(100, |world| world.primaries(2, 1) >= 10));
        world.run_until(100, |_| false);
    }
}

/// A change of voters waits for the promise of its dead new voter for three seconds.
#[test]
fn a_failover_goes_ahead_of_a_proposal_that_waits_for_the_dead_node() {
    let mut world = cluster(3);
    world.kill(3);
    world.propose_at(1, MapChange::Voters(vec![NodeNo(3)]));
    world.run_until(10, |_| false);
    assert!(world.nodes[&peer(1)].proposals.is_busy());
    assert_eq!(world.fail_over(&[1, 2], 3), Some(ONE_CHANGE_MS));
}

#[test]
fn a_change_that_has_made_way_is_proposed_again() {
    let mut world = cluster(3);
    world.kill(3);
    world.propose_at(1, MapChange::Drain(NodeNo(3), true));
    assert!(world.fail_over(&[1, 2], 3).is_some());
    let drains = |world: &World| world.map_of(1).members[2].standing == crate::map::Standing::Draining;
    assert!(world.run_until(10, drains));
}

/// The dying leader's last ballot has reached one voter only. With that refusal, only the dead voter could complete a
/// majority.
#[test]
fn a_failover_does_not_hope_for_the_dead_voter() {
    let mut world = cluster(3);
    world.cut.push((peer(1), peer(2)));
    world.propose_at(1, MapChange::Drain(NodeNo(3), false));
    world.run_until(10, |_| false);
    world.propose_at(1, MapChange::Drain(NodeNo(3), false));
    world.kill(1);
    let took = world.fail_over(&[2, 3], 1);
    assert!(took.is_some_and(|ms| ms < 100), "{took:?}");
}

#[test]
fn doubts_about_no_shard_or_another_term_or_for_a_stranger_are_dropped() {
    let mut world = cluster(3);
    let map = world.map_of(1);
    let (shard, placement) = (0..).zip(&map.placements).find(|(_, p)| p.primary == NodeNo(3)).unwrap();
    let silent = ShardDoubt { shard, term: placement.term(), last: LAST, best: None };
    let doubts = vec![
        ShardDoubt { shard: u16::MAX, ..silent },
        ShardDoubt { term: silent.term - 1, ..silent },
        ShardDoubt { best: Some(NodeNo(9)), ..silent },
    ];
    for n in 1..=3 {
        let bytes =
            world.nodes[&peer(n)].incarnation.envelope(Body::Doubts { doubts: doubts.clone(), is_unfit: false });
        world.push(peer(n), peer(1), What::Message(bytes));
    }
    assert!(!world.run_until(1000, |world| world.map_of(1).epoch > map.epoch));
}

/// Without node 3, writes would wait for the end of that sync.
#[test]
fn a_stopping_node_waits_for_a_replica_in_a_full_sync_and_hands_over_to_another() {
    let mut world = cluster(3);
    let (now, had) = (world.clock(), world.primaries(1, 2));
    world.nodes.get_mut(&peer(3)).unwrap().stop(now, true, &mut ControlOutput::default());
    let is_released = |world: &World| world.events.contains(&(NodeId(3), ClusterEvent::Released));
    for _ in 0..20 {
        let now = world.clock();
        world.nodes.get_mut(&peer(2)).unwrap().on_syncing(now);
        assert!(!world.run_until(250, is_released));
    }
    assert_eq!((world.primaries(1, 3), world.primaries(1, 2)), (0, had));
    assert!(world.run_until(3000, is_released));
}

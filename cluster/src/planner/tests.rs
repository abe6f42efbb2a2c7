//! The planner with random clusters: its final state, the number of moves, and that it never leaves a stage too
//! early.
//!
//! The rules are implemented here a second time, based on `docs/internals/protocols/moves.md` and not on the planner.

mod log;

use proptest::prelude::*;

use super::assign::{assign, shares};
use super::*;
use crate::ids::NodeId;
use crate::map::testing::{candidate, step_all, three};
use crate::map::{Candidate, NodeStorage, Replica};
use crate::quorum::Quorums;

const Q: Quorums = Quorums { n: 3, w: 2, r: 2 };

/// Weight and zone of a node.
type Shape = (u16, u8);

fn node(n: u16, boot: u64, (weight, zone): Shape) -> Candidate {
    Candidate { weight, zone: format!("z{zone}"), ..candidate(n, boot) }
}

fn cluster(shards: u16, quorums: Quorums, shapes: &[Shape]) -> Map {
    let first = Map::create(7, 0, shards, quorums, node(1, 1, shapes[0]));
    let others = shapes.iter().enumerate().skip(1);
    others.fold(first, |map, (at, &shape)| map.apply(&MapChange::Admit(node(at as u16 + 1, 1, shape))).unwrap())
}

fn all(map: &Map) -> BTreeSet<NodeNo> {
    map.present().map(|m| m.no).collect()
}

/// Applies exchanges without cost until there are none. Returns how many of them moved an existing copy.
fn settle(map: &mut Map) -> usize {
    let mut moves = 0;
    for _ in 0..40 {
        let exchanges = assign(map, &all(map));
        if exchanges.is_empty() {
            return moves;
        }
        for Exchange { shard, leaving, joining, .. } in exchanges {
            let set = &mut map.placements[usize::from(shard)].replicas;
            assert!(joining.is_none_or(|no| set.iter().all(|r| r.node != no)));
            moves += usize::from(leaving.is_some());
            let joining = joining.map(|node| Replica { node, filling: false });
            match (leaving.map(|no| set.iter().position(|r| r.node == no).expect("it leaves a set it is in")), joining)
            {
                (Some(slot), Some(joining)) => set[slot] = joining,
                (Some(slot), None) => drop(set.remove(slot)),
                (None, joining) => set.extend(joining),
            }
        }
        assert_eq!(map.check(), Ok(()));
    }
    panic!("exchanges go on for ever: {:?}", assign(map, &all(map)));
}

fn loads(map: &Map) -> BTreeMap<NodeNo, usize> {
    let mut loads: BTreeMap<NodeNo, usize> = map.present().map(|m| (m.no, 0)).collect();
    map.placements.iter().flat_map(|p| &p.replicas).for_each(|r| *loads.entry(r.node).or_default() += 1);
    loads
}

/// Checks the sets when nothing is left to do.
fn is_right(map: &Map) -> Result<(), String> {
    let up: Vec<&Member> = map.present().filter(|m| m.standing == Standing::Up).collect();
    let zones: BTreeSet<&str> = up.iter().map(|m| m.about.zone.as_str()).collect();
    let copies = up.len().min(usize::from(map.quorums.n));
    let zone_of = |r: &Replica| map.member(r.node).unwrap().about.zone.as_str();
    for (shard, placement) in map.placements.iter().enumerate() {
        let nodes: BTreeSet<NodeNo> = placement.replicas.iter().map(|r| r.node).collect();
        if nodes.len() != copies || placement.replicas.len() != copies {
            return Err(format!("shard {shard} has {nodes:?}, not {copies} copies"));
        }
        if nodes.iter().any(|no| up.iter().all(|m| m.no != *no)) {
            return Err(format!("shard {shard} lies on a node that is not up"));
        }
        let spread = placement.replicas.iter().map(zone_of).collect::<BTreeSet<_>>().len();
        if zones.len() >= copies && spread < copies {
            return Err(format!("shard {shard} has two copies in one zone: {:?}", placement.replicas));
        }
    }
    let loads = loads(map);
    for (member, share) in map.members.iter().zip(shares(map)).filter(|(m, _)| m.standing == Standing::Up) {
        if loads[&member.no] > share.high || loads[&member.no] < share.low {
            return Err(format!("node {} of {} holds {}, should {share:?}", member.no, up.len(), loads[&member.no]));
        }
    }
    Ok(())
}

fn shapes(nodes: std::ops::RangeInclusive<usize>) -> impl Strategy<Value = Vec<Shape>> {
    let weight = prop_oneof![4 => Just(100u16), 1 => Just(50), 1 => Just(200), 1 => 1u16..500];
    (1u8..7).prop_flat_map(move |zones| prop::collection::vec((weight.clone(), 0..zones), nodes.clone()))
}

fn quorums() -> impl Strategy<Value = Quorums> {
    prop_oneof![
        3 => Just(Q),
        1 => Just(Quorums { n: 1, w: 1, r: 1 }),
        1 => Just(Quorums { n: 2, w: 2, r: 1 }),
        1 => Just(Quorums { n: 5, w: 3, r: 3 }),
        1 => Just(Quorums { n: 3, w: 1, r: 3 }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// Copies, zones and loads are right for any cluster, after its creation and after nodes were drained. Asked
    /// again, the planner has nothing to do (`settle` ends with an empty result).
    #[test]
    fn every_cluster_is_put_right(
        shapes in shapes(1..=50),
        quorums in quorums(),
        shards in 5u32..=10,
        drained in prop::collection::vec(1u16..50, 0..4),
    ) {
        let mut map = cluster(1 << shards, quorums, &shapes);
        settle(&mut map);
        is_right(&map).map_err(TestCaseError::fail)?;
        for no in drained.into_iter().map(NodeNo).filter(|no| usize::from(no.0) < shapes.len()) {
            map = map.apply(&MapChange::Drain(no, true)).unwrap();
        }
        settle(&mut map);
        is_right(&map).map_err(TestCaseError::fail)?;
    }

    /// When a node joins it takes its share, and nothing else moves. When a node leaves it gives away its copies,
    /// and nothing else moves.
    #[test]
    fn a_node_that_comes_or_goes_moves_its_share_only(nodes in 4usize..=30, shards in 8u32..=10) {
        let mut map = cluster(1 << shards, Q, &vec![(100, 0); nodes]);
        settle(&mut map);
        let before = map.clone();
        map = map.apply(&MapChange::Admit(node(99, 1, (100, 0)))).unwrap();
        let moves = settle(&mut map);
        let fair = (3 << shards) / (nodes + 1);
        prop_assert!(moves * 100 <= fair * 105, "{} moves for a share of {}", moves, fair);
        let joined = map.life_of(node(99, 1, (100, 0)).id).unwrap().no;
        prop_assert_eq!(moves, loads(&map)[&joined], "only the newcomer got anything");
        is_right(&map).map_err(TestCaseError::fail)?;

        let leaver = NodeNo(2);
        let mut map = before.apply(&MapChange::Drain(leaver, true)).unwrap();
        let moves = settle(&mut map);
        let had = loads(&before)[&leaver];
        prop_assert!(moves * 100 <= had * 105, "{} moves for {} copies", moves, had);
    }
}

/// With the shards of a small cluster, the fullest node is within a twentieth of the mean.
#[test]
fn five_nodes_and_256_shards_are_even() {
    for nodes in 2..=5 {
        let mut map = cluster(256, Q, &[(100, 0)].repeat(nodes));
        settle(&mut map);
        let loads = loads(&map);
        let (most, sum) = (*loads.values().max().unwrap(), loads.values().sum::<usize>());
        assert!(most * nodes * 100 <= sum * 105, "{loads:?}");
    }
}

/// The replacement of a killed node took its fair share of four nodes. A quarter of the shards had two copies until the
/// dead node was given up, half a minute later.
#[test]
fn a_newcomer_takes_all_places_of_a_node_that_is_down() {
    for nodes in [3, 5] {
        let mut map = cluster(256, Q, &vec![(100, 0); nodes]);
        settle(&mut map);
        let map = map.apply(&MapChange::Admit(node(9, 1, (100, 0)))).unwrap();
        let alive = all(&map).into_iter().filter(|no| *no != NodeNo(2)).collect();
        let exchanges = assign(&map, &alive);
        assert_eq!(exchanges.len(), loads(&map)[&NodeNo(2)], "of {nodes} nodes");
        assert!(exchanges.iter().all(|exchange| exchange.leaving == Some(NodeNo(2))));
    }
}

/// Gives the leaving node's place to the joining one, without the stages of a move.
fn swap_copy(map: &mut Map, exchange: Exchange) {
    let replicas = &mut map.placements[usize::from(exchange.shard)].replicas;
    replicas.iter_mut().find(|r| Some(r.node) == exchange.leaving).unwrap().node = exchange.joining.unwrap();
}

/// The first round of moves to the newcomer was cut short. The rest waited until the dead node was given up.
#[test]
fn a_newcomer_takes_the_last_places_of_a_node_that_is_down_in_a_later_round() {
    for (nodes, first_round) in [(3, 19), (3, 237), (5, 100), (5, 150)] {
        let mut map = cluster(256, Q, &vec![(100, 0); nodes]);
        settle(&mut map);
        let mut map = map.apply(&MapChange::Admit(node(9, 1, (100, 0)))).unwrap();
        let alive = all(&map).into_iter().filter(|no| *no != NodeNo(2)).collect();
        for exchange in assign(&map, &alive).into_iter().take(first_round) {
            swap_copy(&mut map, exchange);
        }
        let from_dead = assign(&map, &alive).iter().filter(|exchange| exchange.leaving == Some(NodeNo(2))).count();
        assert_eq!(from_dead, loads(&map)[&NodeNo(2)], "of {nodes} nodes, after {first_round}");
    }
}

/// Round by round the nodes that were left took all places of a third of the cluster, and filled their memory.
#[test]
fn nodes_that_are_left_take_no_more_than_the_share_of_one_node_less() {
    let mut map = cluster(256, Q, &[(100, 0); 8]);
    settle(&mut map);
    let mut map = map.apply(&MapChange::Admit(node(9, 1, (100, 0)))).unwrap();
    let alive = all(&map).into_iter().filter(|no| no.0 > 3).collect();
    for _ in 0..30 {
        for exchange in assign(&map, &alive) {
            swap_copy(&mut map, exchange);
        }
    }
    assert!(loads(&map).values().all(|&copies| copies <= 100), "{:?}", loads(&map));
}

#[test]
fn shares_follow_weights_until_a_node_holds_everything() {
    let fair = |shapes: &[Shape]| shares(&cluster(1024, Q, shapes)).iter().map(|s| s.floor).collect::<Vec<_>>();
    assert_eq!(fair(&[(100, 0); 4]), [768; 4]);
    assert_eq!(fair(&[(100, 0), (100, 0), (100, 0), (200, 0), (100, 0)]), [512, 512, 512, 1024, 512]);
    assert_eq!(fair(&[(100, 0), (100, 0), (100, 0), (900, 0), (100, 0)]), [512, 512, 512, 1024, 512]);
    // Three zones: each holds one copy of every shard, however many nodes share it.
    assert_eq!(fair(&[(100, 0), (100, 1), (100, 2), (100, 2)]), [1024, 1024, 512, 512]);
    // Two zones: one of them holds two copies, if it can.
    assert_eq!(fair(&[(100, 0), (100, 1), (100, 1), (100, 1)]), [1024, 682, 682, 682]);
}

/// A cluster controlled by the planner. Its nodes do their work at once or late.
struct World {
    map: Map,
    planner: Planner,
    now: Millis,
    /// Nodes whose process does not run.
    down: BTreeMap<NodeNo, Millis>,
    adopted: BTreeMap<NodeNo, u64>,
    boots: u64,
    shapes: Vec<Shape>,
}

impl World {
    fn new(shards: u16, quorums: Quorums, shapes: Vec<Shape>) -> World {
        let map = Map::create(7, 0, shards, quorums, node(1, 1, shapes[0]));
        let planner = Planner::new(PlannerSettings::default());
        World { map, planner, now: 0, down: BTreeMap::new(), adopted: BTreeMap::new(), boots: 1, shapes }
    }

    fn apply(&mut self, change: &MapChange) {
        if let Ok(next) = self.map.apply(change) {
            assert_eq!(next.check(), Ok(()));
            self.map = next;
        }
    }

    /// Starts the next incarnation of a node, or its first.
    fn start(&mut self, n: u16) {
        self.boots += 1;
        let shape = self.shapes[usize::from(n - 1) % self.shapes.len()];
        self.apply(&MapChange::Admit(node(n, self.boots, shape)));
        let map = &self.map;
        self.down.retain(|&no, _| map.member(no).is_some_and(|m| m.standing != Standing::Lost));
    }

    /// The leader's view. It hears nothing new from `lazy` nodes.
    fn view(&mut self, lazy: impl Fn(NodeNo) -> bool) -> PlannerView {
        let map = &self.map;
        let alive: BTreeSet<NodeNo> = map.present().map(|m| m.no).filter(|no| !self.down.contains_key(no)).collect();
        for &no in alive.iter().filter(|&&no| !lazy(no)) {
            self.adopted.insert(no, map.epoch);
        }
        let mut filled = BTreeSet::new();
        for (shard, placement) in map.placements.iter().enumerate() {
            let serves = |r: &&Replica| {
                !r.filling
                    && alive.contains(&r.node)
                    && self.adopted.get(&r.node).is_some_and(|&epoch| epoch >= placement.epoch)
            };
            let sources = placement.replicas.iter().filter(serves).count();
            if sources >= map.quorums.sources(placement.replicas.len()) {
                let filling = placement.written().filter(|&no| {
                    (placement.is_filling(no) || placement.is_merging(no)) && alive.contains(&no) && !lazy(no)
                });
                filled.extend(filling.map(|no| (shard as u16, placement.epoch, no)));
            }
        }
        let (adopted, down_since) = (self.adopted.clone(), self.down.clone());
        PlannerView { alive, adopted, filled, down_since, ..PlannerView::default() }
    }

    /// Applies one change, if there is one, and checks it against the rules.
    fn turn(&mut self, lazy: impl Fn(NodeNo) -> bool) -> bool {
        let view = self.view(lazy);
        let Some(change) = self.planner.plan(self.now, &self.map, &view) else { return false };
        keeps_rules(self.now, &self.map, &view, &change);
        let next = self.map.apply(&change).unwrap_or_else(|refusal| panic!("{refusal}: {change:?}"));
        assert_eq!(next.check(), Ok(()));
        self.map = next;
        true
    }

    /// Continues until the planner has nothing to do. Time passes only when the planner waits for it.
    fn rest(&mut self) -> usize {
        let mut changes = 0;
        loop {
            while self.turn(|_| false) {
                changes += 1;
                assert!(changes < 2000, "no rest: {:?}", self.map.placements);
            }
            match self.planner.next_deadline() {
                Some(deadline) => self.now = self.now.max(deadline),
                None => return changes,
            }
        }
    }
}

/// The rules for changes, implemented for this test.
fn keeps_rules(now: Millis, map: &Map, view: &PlannerView, change: &MapChange) {
    let standing = |no: NodeNo| map.member(no).map_or(Standing::Lost, |m| m.standing);
    let steps = match change {
        MapChange::Steps(steps) => steps,
        MapChange::GiveUp { incarnation: no, .. } => {
            assert!(!view.alive.contains(no) && now - view.down_since[no] >= 5_000);
            // An incarnation without complete copies is given up early.
            if !map.placements.iter().any(|p| p.is_readable(*no)) {
                return;
            }
            assert!(now - view.down_since[no] >= 30_000);
            // A copy that is needed to fill another one is given up late.
            let is_last_help = map.placements.iter().filter(|p| p.stage != Stage::ReadNew).any(|p| {
                let serves = |r: &&Replica| !r.filling && standing(r.node) != Standing::Lost;
                let (serving, n) = (p.replicas.iter().filter(serves), p.replicas.len());
                let rest = serving.clone().filter(|r| r.node != *no).count();
                serving.count() > rest && rest + map.quorums.of(n).0 <= n
            });
            assert!(!is_last_help || now - view.down_since[no] >= 300_000, "{no} is needed");
            // No node has to hold one and a half times as much as the fullest.
            let held = |no: NodeNo| map.placements.iter().filter(|p| p.names(no)).count();
            let fullest = view.alive.iter().map(|&no| held(no)).max().unwrap_or(0);
            let copies = map.placements.len() * view.alive.len().min(usize::from(map.quorums.n));
            let share = copies as f64 / view.alive.len() as f64;
            assert!(is_last_help || share < 1.5 * fullest as f64, "{share} of each after {fullest}");
            return;
        }
        MapChange::Voters(seats) => {
            assert!([1, 3, 5].contains(&seats.len()));
            let is_up = |seat: &NodeNo| map.seated(*seat).is_some_and(|m| m.standing == Standing::Up);
            // A node that is drained gets a vote only if it is the last one with data.
            let mut others = map.holders().into_iter().filter(|no| view.alive.contains(no));
            assert!(seats.iter().all(is_up) || others.all(|no| standing(no) != Standing::Up));
            let there = seats.iter().filter(|&&seat| map.seated(seat).is_some_and(|m| view.alive.contains(&m.no)));
            assert!(there.count() > seats.len() / 2, "those that are there decide");
            return;
        }
        _ => return,
    };
    assert!(steps.len() <= 1024);
    let moving = |map: &Map| map.placements.iter().filter(|p| p.stage != Stage::Normal).count();
    let is_balance = |step: &&ShardStep| match step.transition {
        Transition::Begin { joining: Some(_), leaving: Some(no) } => view.alive.contains(&no),
        _ => false,
    };
    let begun = steps.iter().filter(is_balance).count();
    assert!(begun == 0 || begun + moving(map) <= 64);
    for step in steps {
        let placement = &map.placements[usize::from(step.shard)];
        assert_eq!(step.epoch, placement.epoch, "a step for another epoch is lost");
        let old: Vec<NodeNo> = placement.replicas.iter().map(|r| r.node).collect();
        let (w, r) = map.quorums.of(old.len());
        let adopted = |no: &&NodeNo| view.adopted.get(no).is_some_and(|&epoch| epoch >= placement.epoch);
        let reborn = |no: &NodeNo| {
            let id = map.member(*no).unwrap().about.id;
            standing(*no) == Standing::Lost && map.members.iter().any(|m| m.about.id == id && m.no > *no)
        };
        match step.transition {
            Transition::ReadNew => {
                // No write with an older epoch can still be acknowledged.
                let late = old.iter().filter(|no| !adopted(no)).count();
                assert!(late < w, "{late} of {old:?} may still take a write of an older epoch");
                match placement.joining {
                    Some(joiner) => {
                        assert!(adopted(&&joiner));
                        assert!(view.filled.contains(&(step.shard, placement.epoch, joiner)));
                    }
                    None => {
                        let has_all = |r: &Replica| view.filled.contains(&(step.shard, placement.epoch, r.node));
                        let stay = placement.new_set().into_iter().filter(|r| standing(r.node) != Standing::Lost);
                        assert!(
                            stay.clone().count() > 0 && stay.clone().all(|r| has_all(&r)),
                            "reads would miss writes"
                        );
                    }
                }
            }
            Transition::Finish => {
                // A node that is cut off refuses a read for which its own answer is enough.
                let is_silent = |no: &NodeNo| adopted(&no) || reborn(no) || r == 1 && standing(*no) == Standing::Lost;
                let late = old.iter().filter(|no| !is_silent(no)).count();
                assert!(late < r, "{late} of {old:?} may still answer a read of the old set");
                assert!(placement.joining.is_none_or(|no| adopted(&&no) || !view.alive.contains(&no)));
            }
            Transition::Filled { node } => {
                assert!(view.filled.contains(&(step.shard, placement.epoch, node)) && placement.is_filling(node));
                // The former incarnation and the nodes that are late must not answer a read with an older epoch
                // together.
                let late = |r: &&Replica| !r.filling && standing(r.node) != Standing::Lost && !adopted(&&r.node);
                let late = placement.replicas.iter().filter(late).count();
                assert!(late == 0 || late + 1 < r, "{late} of {old:?} and a former life may answer");
            }
            Transition::Replace { old, new } => {
                assert!(
                    standing(old) == Standing::Lost && standing(new) != Standing::Lost && view.alive.contains(&new)
                );
            }
            Transition::Begin { joining, leaving } => {
                assert!(joining.is_none() || old.iter().all(|&no| standing(no) != Standing::Lost));
                assert!(joining.is_none_or(|no| standing(no) == Standing::Up && view.alive.contains(&no)));
                assert!(leaving.is_some() || old.len() < usize::from(map.quorums.n));
            }
            Transition::First { node } => assert!(view.alive.contains(&node) && placement.is_readable(node)),
            Transition::AcceptLoss => assert!(placement.replicas.iter().all(|r| r.filling)),
            Transition::Abort => {
                let is_down = |no: NodeNo| !view.alive.contains(&no);
                assert!(placement.stage == Stage::WriteBoth || placement.joining.is_some_and(is_down));
            }
        }
    }
}

/// An event in a cluster.
#[derive(Clone, Debug)]
enum Event {
    /// A node starts: for the first time, after a crash, or replacing its running process.
    Start(u16),
    Crash(u16),
    Drain(u16, bool),
    /// An operator gives up a node.
    Remove(u16),
    Pass(Millis),
    /// The planner takes some turns without news from the nodes in the mask.
    Turns(u8, u16),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let n = 1u16..12;
    let event = prop_oneof![
        4 => n.clone().prop_map(Event::Start),
        2 => n.clone().prop_map(Event::Crash),
        1 => (n.clone(), any::<bool>()).prop_map(|(n, on)| Event::Drain(n, on)),
        1 => n.prop_map(Event::Remove),
        2 => (0u64..40_000).prop_map(Event::Pass),
        6 => (1u8..12, any::<u16>()).prop_map(|(turns, lazy)| Event::Turns(turns, lazy)),
    ];
    prop::collection::vec(event, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// For any events in any order, no rule is broken. When every node finally runs, the cluster comes to rest
    /// with all copies complete and in place.
    #[test]
    fn a_cluster_comes_to_rest_from_anywhere(
        events in events(), quorums in quorums(), shards in 5u32..=8, shapes in shapes(3..=6),
    ) {
        let mut world = World::new(1 << shards, quorums, shapes);
        let incarnation = |world: &World, n: u16| world.map.life_of(candidate(n, 1).id).map(|m| m.no);
        for event in events {
            match event {
                Event::Start(n) => world.start(n),
                Event::Crash(n) => {
                    let now = world.now;
                    if let Some(no) = incarnation(&world, n) {
                        world.down.entry(no).or_insert(now);
                    }
                }
                Event::Drain(n, on) => {
                    incarnation(&world, n).into_iter().for_each(|no| world.apply(&MapChange::Drain(no, on)));
                }
                Event::Remove(n) => {
                    if let Some(no) = incarnation(&world, n).filter(|_| world.map.present().count() > 1) {
                        world.apply(&MapChange::Lose(no));
                        world.down.remove(&no);
                    }
                }
                Event::Pass(ms) => world.now += ms,
                Event::Turns(turns, lazy) => {
                    for _ in 0..turns {
                        world.turn(|no| lazy >> (no.0 % 16) & 1 == 1);
                    }
                }
            }
        }
        // All nodes run, and there are nodes for all copies.
        for n in 1..=12 {
            match incarnation(&world, n) {
                None => world.start(n),
                Some(no) if world.down.contains_key(&no) => world.start(n),
                Some(_) => {}
            }
        }
        let up: Vec<NodeNo> = world.map.present().map(|m| m.no).take(8).collect();
        up.iter().for_each(|&no| world.apply(&MapChange::Drain(no, false)));
        world.rest();
        // After too many losses at once, an operator must accept the loss.
        let stuck = |p: &Placement| p.stage != Stage::Normal || p.replicas.iter().any(|r| r.filling);
        let lost: Vec<(u16, u64)> = world.map.placements.iter().enumerate()
            .filter(|(_, p)| stuck(p)).map(|(shard, p)| (shard as u16, p.epoch)).collect();
        for &(shard, _) in &lost {
            let p = &world.map.placements[usize::from(shard)];
            let copies = p.replicas.len();
            let serving = p.replicas.iter().filter(|r| !r.filling && !is_lost(&world.map, r.node)).count();
            prop_assert!(serving < world.map.quorums.sources(copies).max(world.map.quorums.blocks_reads(copies)), "{:?}", p);
        }
        if !lost.is_empty() {
            let accept = |&(shard, epoch): &(u16, u64)| ShardStep { shard, epoch, transition: Transition::AcceptLoss };
            world.apply(&MapChange::Steps(lost.iter().map(accept).collect()));
            world.rest();
        }
        is_right(&world.map).map_err(TestCaseError::fail)?;
        for placement in &world.map.placements {
            prop_assert!(placement.stage == Stage::Normal && placement.replicas.iter().all(|r| !r.filling));
        }
        prop_assert_eq!(world.map.voters.len(), 5);
    }
}

/// From one node to five: how a cluster grows in practice. In the end orderers are evenly distributed.
#[test]
fn a_cluster_grows_from_one_node_to_five() {
    let mut world = World::new(256, Q, vec![(100, 0)]);
    for n in 2..=5 {
        world.start(n);
        world.rest();
        assert_eq!(is_right(&world.map), Ok(()));
        let mut firsts: BTreeMap<NodeNo, usize> = BTreeMap::new();
        world.map.placements.iter().for_each(|p| *firsts.entry(p.replicas[0].node).or_default() += 1);
        let fair = 256 / usize::from(n);
        assert!(firsts.values().all(|&f| f.abs_diff(fair) * 10 <= fair + 10), "{n} nodes: {firsts:?}");
        assert_eq!(
            world.map.voters.len(),
            if n < 3 {
                1
            } else if n < 5 {
                3
            } else {
                5
            }
        );
        assert!(world.map.placements.iter().all(|p| p.losses == 0));
    }
}

#[test]
fn the_next_copy_orders_when_the_first_is_down() {
    let map = three();
    let mut world = World { map, ..World::new(32, Q, vec![(100, 0)]) };
    world.rest();
    let down = NodeNo(1);
    world.down.insert(down, 0);
    assert!(world.map.placements.iter().any(|p| p.orderer() == Some(down)));
    while world.turn(|_| false) {}
    assert!(world.map.placements.iter().all(|p| p.orderer().is_some_and(|first| first != down)));
    assert_eq!(world.planner.next_deadline(), Some(30_000));
}

/// Two of three voters are stopping, and the third is away for a moment: its seat alone could decide nothing.
#[test]
fn a_vote_goes_to_a_node_that_is_there() {
    let mut world = World::new(32, Q, vec![(100, 0)]);
    (2..=4).for_each(|n| world.start(n));
    world.rest();
    let voters = world.map.voters.clone();
    let [away, leaving @ ..] = &voters[..] else { panic!("voters") };
    let mut view =
        PlannerView { leaving: leaving.iter().map(|&seat| (seat, false)).collect(), ..world.view(|_| false) };
    view.alive.remove(away);
    view.down_since.insert(*away, world.now);
    let change = world.planner.plan(world.now, &world.map, &view);
    assert_eq!(change, Some(MapChange::Voters(vec![NodeNo(4)])));
}

/// If two of five nodes fail, or all nodes of a zone, the cause is probably the network.
#[test]
fn many_nodes_down_are_not_given_up() {
    let mut world = World::new(32, Q, [(100, 0), (100, 0), (100, 1), (100, 1), (100, 2), (100, 2), (100, 2)].to_vec());
    (2..=7).for_each(|n| world.start(n));
    world.rest();
    let gives_up = |world: &mut World, down: &[u16]| {
        world.down = down.iter().map(|&n| (NodeNo(n), 0)).collect();
        world.now = 29_999;
        while world.turn(|_| false) {}
        assert!(world.map.members.iter().all(|m| m.standing == Standing::Up), "not yet");
        world.now = 30_000;
        let view = world.view(|_| false);
        let change = world.planner.plan(world.now, &world.map, &view);
        assert_eq!(world.planner.plan(world.now, &world.map, &PlannerView { isolated: true, ..view }), None);
        matches!(change, Some(MapChange::GiveUp { .. }))
    };
    assert!(gives_up(&mut world, &[1]));
    assert!(!gives_up(&mut world, &[1, 3]), "either may have the only copy of a write");
    assert!(!gives_up(&mut world, &[1, 2]), "a zone");
    assert!(!gives_up(&mut world, &[1, 3, 5]), "three of seven");
}

/// All nodes restart at once: no data is left, and the cluster continues empty instead of waiting for ever.
#[test]
fn a_cluster_of_which_nothing_is_left_starts_again() {
    let mut world = World::new(32, Q, vec![(100, 0)]);
    (2..=3).for_each(|n| world.start(n));
    world.rest();
    (2..=3).for_each(|n| world.start(n));
    world.rest();
    assert!(
        world.map.placements.iter().all(|p| p.losses == 0 && p.is_filling(p.written().max().unwrap())),
        "one has it"
    );
    world.start(1);
    world.rest();
    assert_eq!(is_right(&world.map), Ok(()));
    assert!(world.map.placements.iter().all(|p| p.losses == 1 && p.replicas.iter().all(|r| !r.filling)));
}

/// One of three copies is being filled when the node with another copy is paused. The third copy alone is not a
/// sufficient source: writes acknowledged only by the other two would be lost. So the paused node is kept, and
/// given up as soon as it is not needed.
#[test]
fn a_copy_that_another_is_filled_from_is_not_given_up() {
    let mut world = World::new(32, Q, vec![(100, 0)]);
    (2..=4).for_each(|n| world.start(n));
    world.rest();
    world.start(4);
    let filling = world.map.life_of(candidate(4, 1).id).unwrap().no;
    assert!(world.map.placements.iter().any(|p| p.is_filling(filling) && p.is_readable(NodeNo(1))));
    world.down.insert(NodeNo(1), world.now);
    world.now += 299_999;
    while world.turn(|no| no == filling) {}
    assert_eq!(world.map.member(NodeNo(1)).unwrap().standing, Standing::Up, "nothing could be filled without it");
    let mut back = world;
    back.down.clear();
    back.rest();
    assert_eq!(is_right(&back.map), Ok(()));
    assert!(back.map.placements.iter().all(|p| p.losses == 0 && p.replicas.iter().all(|r| !r.filling)));
    // The copy is complete again, so the node is not needed.
    back.down.insert(NodeNo(1), back.now);
    back.now += 30_000;
    back.rest();
    assert!(back.map.member(NodeNo(1)).is_none_or(|m| m.standing == Standing::Lost));
    assert!(back.map.placements.iter().all(|p| p.losses == 0 && p.replicas.iter().all(|r| !r.filling)));
}

/// A replaced machine never returns under its own id. The new one at its address proves that it is gone.
#[test]
fn an_incarnation_is_over_when_another_node_has_its_address() {
    let map = three();
    let lost = map.apply(&MapChange::Lose(NodeNo(2))).unwrap();
    assert!(!is_dead(&lost, NodeNo(2)), "given up, and perhaps still running");
    let successor = Candidate { id: NodeId(99), ..candidate(2, 1) };
    let map = map.apply(&MapChange::Admit(successor)).unwrap();
    assert!(is_dead(&map, NodeNo(2)) && !is_dead(&map, NodeNo(4)));
}

/// Applies what the planner wants until it rests. All nodes do at once what a change asks of them.
fn follow(mut map: Map, leaving: &[(u16, bool)]) -> Map {
    let mut planner = Planner::new(PlannerSettings::default());
    for step in 1..1000 {
        let alive = all(&map);
        let sets = map.placements.iter().enumerate();
        let filled = sets.flat_map(|(shard, p)| p.written().map(move |no| (shard as u16, p.epoch, no))).collect();
        let view = PlannerView {
            adopted: alive.iter().map(|&no| (no, map.epoch)).collect(),
            filled,
            leaving: leaving.iter().map(|&(no, returns)| (NodeNo(no), returns)).collect(),
            alive,
            ..PlannerView::default()
        };
        let Some(change) = planner.plan(step * 10_000, &map, &view) else { return map };
        map = map.apply(&change).unwrap();
    }
    panic!("it never rests: {map:?}");
}

/// Node 1 of four is stopping. Returns the map from which it is released, and how long it waited for others. `fills`:
/// whether nodes complete their copies.
fn until_released(returns: bool, fills: bool) -> (Map, Millis) {
    released_from(follow(cluster(32, Q, &[(100, 0); 4]), &[]), None, returns, fills)
}

/// The same from this map, while one node is `down`.
fn released_from(mut map: Map, down: Option<NodeNo>, returns: bool, fills: bool) -> (Map, Millis) {
    let (mut planner, begun) = (Planner::new(PlannerSettings::default()), 50_000);
    let mut now = begun;
    for _ in 0..1000 {
        let alive: BTreeSet<NodeNo> = all(&map).into_iter().filter(|no| Some(*no) != down).collect();
        let sets = map.placements.iter().enumerate().filter(|_| fills);
        let filled = sets.flat_map(|(shard, p)| p.written().map(move |no| (shard as u16, p.epoch, no))).collect();
        let adopted = alive.iter().map(|&no| (no, map.epoch)).collect();
        let leaving = [(NodeNo(1), returns)].into();
        let view = PlannerView { adopted, filled, leaving, alive, ..PlannerView::default() };
        match planner.plan(now, &map, &view) {
            Some(MapChange::Leave { incarnation: NodeNo(1), .. }) => return (map, now - begun),
            Some(change) => map = map.apply(&change).unwrap(),
            None => now = planner.next_deadline().expect("it waits for something"),
        }
    }
    panic!("it is never released: {map:?}");
}

#[test]
fn a_node_that_leaves_for_good_finds_another_taker_if_the_first_one_dies() {
    let (mut map, [incarnation, taker]) = (follow(cluster(32, Q, &[(100, 0); 5]), &[]).with_log(), [1, 5].map(NodeNo));
    for placement in &mut map.placements {
        placement.replicas = [2, 3, 4].map(|no| Replica { node: NodeNo(no), filling: false }).into();
        placement.primary = NodeNo(2);
    }
    map.placements[0].replicas[2].node = incarnation;
    (map.placements[0].stage, map.voters) = (Stage::WriteBoth, [2, 3, 4].map(NodeNo).into());
    (map.placements[0].joining, map.placements[0].leaving) = (Some(taker), Some(incarnation));
    let (map, waited) = released_from(map, Some(taker), false, true);
    let holders = BTreeSet::from_iter(map.placements[0].replicas.iter().map(|replica| replica.node.0));
    assert!(holders == [2, 3, 4].into() && waited < 5000, "after {waited} ms: {:?}", map.placements[0]);
}

/// It used to go as soon as a quorum held its shards. If another node failed within seconds, they were blocked.
#[test]
fn a_node_that_leaves_for_good_hands_its_copies_over_first() {
    let (map, waited) = until_released(false, true);
    assert!(map.placements.iter().all(|p| !p.names(NodeNo(1)) && p.replicas.len() == 3), "{map:?}");
    assert!(map.placements.iter().all(|p| p.stage == Stage::Normal && p.replicas.iter().all(|r| !r.filling)));
    assert_eq!(waited, 0);
    // If the others cannot complete them, it does not wait for ever.
    assert_eq!(until_released(false, false).1, 20_000);
    // A node that will return gets its data back then. Moving it away and back would be twice the work.
    let (map, waited) = until_released(true, true);
    assert!(map.placements.iter().any(|p| p.names(NodeNo(1))) && waited == 0);
}

/// A node was told to stop half a second after another one had been killed. It left, because the dead one still counted
/// as alive, and no shard could be served any more.
#[test]
fn nobody_leaves_on_the_word_of_a_node_that_may_just_have_died() {
    let begun = 50_000;
    let is_released = |now: Millis, heard: Millis| {
        let (mut map, mut planner) =
            (follow(cluster(32, Q, &[(100, 0); 3]), &[]), Planner::new(PlannerSettings::default()));
        loop {
            let alive = all(&map);
            let view = PlannerView {
                adopted: alive.iter().map(|&no| (no, map.epoch)).collect(),
                leaving: [(NodeNo(1), true)].into(),
                heard: [(NodeNo(2), now), (NodeNo(3), heard)].into(),
                alive,
                ..PlannerView::default()
            };
            planner.farewells.look(begun, &view);
            match planner.plan(now, &map, &view) {
                Some(MapChange::Leave { incarnation: NodeNo(1), .. }) => return true,
                Some(change) => map = map.apply(&change).unwrap(),
                None => return false,
            }
        }
    };
    assert!(!is_released(begun, begun - 1) && is_released(begun, begun));
    let later = begun + 9_000;
    assert!(!is_released(later, later - 2_000) && is_released(later, later - 1_000), "after a long hand-over");
}

#[test]
fn when_all_nodes_stop_one_takes_all_copies_and_waits() {
    for nodes in [2, 3, 5] {
        let map = follow(cluster(32, Q, &vec![(100, 0); nodes]), &[]);
        let leaving: Vec<(u16, bool)> = (1..=nodes as u16).map(|no| (no, false)).collect();
        let map = follow(map, &leaving);
        let is_last = |m: &Member| map.placements.iter().all(|p| p.replicas.iter().all(|r| r.node == m.no));
        assert!(map.present().count() == 1 && map.present().all(is_last), "{nodes} nodes: {map:?}");
        assert!(map.placements.iter().all(|p| p.losses == 0));
    }
}

/// Three nodes with one copy of each shard, all of them on the first; and a view in which all are well.
fn single_copies(storage: NodeStorage) -> (Map, PlannerView) {
    let node = |n| Candidate { storage, ..candidate(n, 1) };
    let first = Map::create(7, 0, 32, Quorums { n: 1, w: 1, r: 1 }, node(1));
    let map = [2, 3].iter().fold(first, |map, &n| map.apply(&MapChange::Admit(node(n))).unwrap());
    let adopted = all(&map).into_iter().map(|no| (no, u64::MAX)).collect();
    let view = PlannerView { alive: all(&map), adopted, voters_silent: true, ..PlannerView::default() };
    (map, view)
}

#[test]
fn a_node_on_disk_is_waited_for_however_long_it_is_away() {
    for (storage, is_given_up) in [(NodeStorage::Memory, true), (NodeStorage::EmptyDisk, false)] {
        let (mut map, mut view) = single_copies(storage);
        settle(&mut map);
        view.alive.remove(&NodeNo(3));
        view.down_since.insert(NodeNo(3), 0);
        let change = Planner::default().plan(7 * 24 * 3_600_000, &map, &view);
        assert_eq!(matches!(change, Some(MapChange::GiveUp { .. })), is_given_up, "{change:?}");
    }
}

/// Each filled shard used to cause a change of its own, thirty a second, and clients felt them.
#[test]
fn steps_of_moves_are_taken_together_while_other_shards_are_filled() {
    let ((map, mut view), mut planner) = (single_copies(NodeStorage::Memory), Planner::default());
    let map = map.apply(&planner.plan(0, &map, &view).unwrap()).unwrap();
    let mut moving = (0..).zip(&map.placements).filter_map(|(shard, p)| Some((shard, p.epoch, p.joining?)));
    view.filled.extend(moving.next());
    assert_eq!(planner.plan(10, &map, &view), None);
    assert_eq!(planner.next_deadline(), Some(BETWEEN_STEPS_MS));
    assert!(planner.plan(BETWEEN_STEPS_MS, &map, &view).is_some());
    view.filled.extend(moving);
    assert!(planner.plan(BETWEEN_STEPS_MS + 1, &map, &view).is_some(), "nothing is left to wait for");
}

/// When two of the old set have ended, the joining node may have the only copy of a write. An abort would drop it.
#[test]
fn a_move_is_not_turned_back_to_a_set_that_has_lost_its_data() {
    let map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
    let begun = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) });
    let mut map = step_all(&begun, Transition::ReadNew);
    let step = |map: &Map| {
        let view = PlannerView { alive: [NodeNo(1)].into(), ..PlannerView::default() };
        leave_stage(map, &view, 0, &map.placements[0])
    };
    assert_eq!(step(&map), Some(Transition::Abort));
    map.members[1..3].iter_mut().for_each(|member| member.standing = Standing::Lost);
    assert_eq!(step(&map), None);
}

/// A write on two of three copies may be on only one of the two that stay. So both must have merged before the third
/// one goes.
#[test]
fn a_set_gets_smaller_only_when_all_that_stay_have_merged() {
    let map = step_all(&three(), Transition::Begin { joining: None, leaving: Some(NodeNo(3)) });
    let placement = &map.placements[0];
    let step = |merged: &[u16]| {
        let adopted = all(&map).into_iter().map(|no| (no, map.epoch)).collect();
        let filled = merged.iter().map(|&no| (0, placement.epoch, NodeNo(no))).collect();
        leave_stage(&map, &PlannerView { alive: all(&map), adopted, filled, ..PlannerView::default() }, 0, placement)
    };
    assert_eq!([step(&[]), step(&[1]), step(&[2, 3])], [None; 3]);
    assert_eq!(step(&[1, 2]), Some(Transition::ReadNew));
}

/// Only reachable copies count when a node is given up. Of two nodes that are down and share a shard, one may be dead
/// and the other only cut off.
#[test]
fn a_node_is_not_given_up_for_the_copies_of_another_that_is_down() {
    let mut map = cluster(256, Q, &[(100, 0); 12]);
    settle(&mut map);
    let given_up = |down: &[NodeNo], now| {
        let alive = all(&map).into_iter().filter(|no| !down.contains(no)).collect();
        let view = PlannerView { alive, down_since: down.iter().map(|&no| (no, 0)).collect(), ..Default::default() };
        Planner::new(PlannerSettings::default()).lose(now, &map, &view)
    };
    let [one, other] = [0, 1].map(|at| map.placements[0].replicas[at].node);
    assert_eq!(given_up(&[one], 30_000), Some(one));
    assert_eq!(given_up(&[one, other], 30_000), None);
    assert!(given_up(&[one, other], 30_000 * MERCY).is_some());
}

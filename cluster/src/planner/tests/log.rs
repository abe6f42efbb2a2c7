//! The planner under the replicated log, beside an abstract log of each shard.
//!
//! The abstract log promotes, commits and reports as `docs/internals/protocols/moves.md` says. It checks that each
//! promotion finds the last committed record, unless the map has counted a loss.

use std::rc::Rc;

use super::*;

fn majority(copies: usize) -> usize {
    copies / 2 + 1
}

/// The terms of a replica's records.
type RecordTerms = Rc<Vec<u64>>;

#[derive(Default)]
struct ShardLogs {
    logs: BTreeMap<NodeNo, RecordTerms>,
    committed: RecordTerms,
    /// The last term whose primary was promoted, and the last epoch that has its first record.
    term: u64,
    epoch: u64,
    losses: u32,
}

impl ShardLogs {
    /// Does all that the `awake` incarnations can do. Returns the nodes that report the shard as filled.
    fn work(&mut self, placement: &Placement, awake: &BTreeSet<NodeNo>) -> Vec<NodeNo> {
        if self.losses != placement.losses {
            (self.losses, self.committed) = (placement.losses, RecordTerms::default());
        }
        let awake_of = |set: &[Replica]| -> Vec<NodeNo> {
            set.iter().filter(|r| !r.filling && awake.contains(&r.node)).map(|r| r.node).collect()
        };
        let (old, copies) = (awake_of(&placement.replicas), placement.replicas.len());
        if !old.contains(&placement.primary) {
            return Vec::new();
        }
        let log_of = |no: &NodeNo| self.logs.get(no).cloned().unwrap_or_default();
        let mut log = log_of(&placement.primary);
        if self.term != placement.primary_epoch {
            // The replicas that answer first have the least.
            let mut answers: Vec<RecordTerms> = old.iter().map(log_of).collect();
            answers.sort_by_key(|log| (log.last().copied(), log.len()));
            let Some(best) = answers.get(copies - majority(copies)) else { return Vec::new() };
            assert!(best.starts_with(&self.committed), "a committed record is lost: {placement:?}");
            (log, self.term) = (best.clone(), placement.primary_epoch);
        }
        if self.epoch != placement.epoch || placement.written().any(|no| !awake.contains(&no)) {
            Rc::make_mut(&mut log).push(self.term);
            self.epoch = placement.epoch;
        }
        self.logs.extend(placement.written().filter(|no| awake.contains(no)).map(|no| (no, log.clone())));
        let new_set = placement.new_set();
        let is_on_new_set = awake_of(&new_set).len() >= majority(new_set.len());
        if old.len() >= majority(copies) && (placement.stage != Stage::ReadNew || is_on_new_set) {
            self.committed = log;
        }
        let reports = |no: &NodeNo| match placement.stage {
            Stage::ReadNew => *no == placement.primary && is_on_new_set,
            _ => placement.is_filling(*no) || placement.is_merging(*no),
        };
        placement.written().filter(|no| awake.contains(no)).filter(reports).collect()
    }
}

struct LogWorld {
    map: Map,
    planner: Planner,
    now: Millis,
    /// What the leader knows. A node that is down has kept its memory.
    view: PlannerView,
    shards: Vec<ShardLogs>,
    boots: u64,
    /// Every step so far.
    steps: Vec<Transition>,
}

impl LogWorld {
    /// A cluster of equal nodes, at rest.
    fn new(shards: u16, quorums: Quorums, nodes: u16) -> LogWorld {
        let mut world = LogWorld {
            map: Map::create(7, 0, shards, quorums, candidate(1, 1)).with_log(),
            planner: Planner::default(),
            now: 0,
            view: PlannerView::default(),
            shards: (0..shards).map(|_| ShardLogs::default()).collect(),
            boots: 1,
            steps: Vec::new(),
        };
        (2..=nodes).for_each(|n| world.start(n));
        world.rest();
        world.steps.clear();
        world
    }

    fn apply(&mut self, change: &MapChange) {
        self.map = self.map.apply(change).unwrap_or_else(|_| self.map.clone());
    }

    fn start(&mut self, n: u16) {
        self.boots += 1;
        self.apply(&MapChange::Admit(candidate(n, self.boots)));
    }

    fn incarnation(&self, n: u16) -> Option<NodeNo> {
        self.map.life_of(candidate(n, 1).id).map(|m| m.no)
    }

    fn primaries(&self, n: u16) -> usize {
        self.map.placements.iter().filter(|p| p.primary == NodeNo(n)).count()
    }

    /// Names another primary for each shard of this one, as a failover or a hand-back does.
    fn depose(&mut self, no: NodeNo, other: impl Fn(&Placement) -> Option<NodeNo>) {
        let step = |(shard, p): (u16, &Placement)| {
            let node = other(p).filter(|_| p.primary == no)?;
            Some(ShardStep { shard, epoch: p.epoch, transition: Transition::First { node } })
        };
        self.apply(&MapChange::Steps((0..).zip(&self.map.placements).filter_map(step).collect()));
    }

    /// Lets all nodes work but the `lazy` ones, and applies the next change, if there is one.
    fn turn(&mut self, lazy: impl Fn(NodeNo) -> bool) -> bool {
        let LogWorld { map, view, .. } = self;
        view.down_since.retain(|no, _| map.member(*no).is_some_and(|m| m.standing != Standing::Lost));
        for away in map.members.iter().filter(|m| m.standing == Standing::Away) {
            view.down_since.entry(away.no).or_insert(self.now);
        }
        view.alive = all(map).into_iter().filter(|no| !view.down_since.contains_key(no)).collect();
        let awake: BTreeSet<NodeNo> = view.alive.iter().copied().filter(|no| !lazy(*no)).collect();
        view.adopted.extend(awake.iter().map(|&no| (no, map.epoch)));
        view.filled.retain(|(shard, epoch, _)| map.placements[usize::from(*shard)].epoch == *epoch);
        for ((shard, placement), logs) in (0..).zip(&map.placements).zip(&mut self.shards) {
            view.filled.extend(logs.work(placement, &awake).into_iter().map(|no| (shard, placement.epoch, no)));
        }
        let Some(change) = self.planner.plan(self.now, map, view) else { return false };
        if let MapChange::Steps(steps) = &change {
            steps.iter().for_each(|step| keeps_log_rules(map, view, step));
            self.steps.extend(steps.iter().map(|step| step.transition));
        }
        *map = map.apply(&change).unwrap_or_else(|refusal| panic!("{refusal}: {change:?}"));
        true
    }

    /// Plans without letting time pass, until `done` or until nothing is left. Returns the number of changes.
    fn hurry(&mut self, done: impl Fn(&Map) -> bool) -> usize {
        let changes = (0..500).take_while(|_| !done(&self.map) && self.turn(|_| false)).count();
        assert!(changes < 500, "no rest: {:?}\n{:?}", &self.steps[self.steps.len() - 20..], self.map);
        changes
    }

    /// Continues until the planner waits for nothing.
    fn rest(&mut self) {
        for _ in 0..500 {
            self.hurry(|_| false);
            let Some(deadline) = self.planner.next_deadline() else { return };
            self.now = self.now.max(deadline);
        }
        panic!("no rest: {:?}", self.map);
    }

    fn count(&self, is: impl Fn(&Transition) -> bool) -> usize {
        self.steps.iter().filter(|step| is(step)).count()
    }
}

fn is_first(step: &Transition) -> bool {
    matches!(step, Transition::First { .. })
}

fn reads_new(map: &Map) -> bool {
    map.placements.iter().any(|p| p.stage == Stage::ReadNew)
}

fn keeps_log_rules(map: &Map, view: &PlannerView, step: &ShardStep) {
    let placement = &map.placements[usize::from(step.shard)];
    let copies = placement.replicas.len();
    let complete = || placement.replicas.iter().filter(|r| !r.filling).map(|r| r.node);
    let there = || complete().filter(|no| view.alive.contains(no));
    match step.transition {
        Transition::First { node } => {
            assert!(there().any(|no| no == node) && node != placement.primary);
            assert!(there().count() > copies - majority(copies), "it cannot be promoted: {placement:?}");
            assert!(placement.leaving != Some(node) || there().count() == 1, "another one can: {placement:?}");
        }
        Transition::AcceptLoss => assert!(complete().all(|no| is_lost(map, no)), "a copy is left: {placement:?}"),
        _ => {}
    }
}

#[derive(Clone, Debug)]
enum LogEvent {
    /// An event of the leaderless tests. A node that has crashed may turn out to be paused.
    Common(Event),
    Resume(u16),
    Stop(u16, bool),
    WrongClock(u16),
    Depose(u16),
    /// The faults last until the planner is at rest.
    Rest,
}

fn log_events() -> impl Strategy<Value = Vec<LogEvent>> {
    let n = 1u16..8;
    let event = prop_oneof![
        5 => n.clone().prop_map(|n| LogEvent::Common(Event::Start(n))),
        3 => n.clone().prop_map(|n| LogEvent::Common(Event::Crash(n))),
        1 => (n.clone(), any::<bool>()).prop_map(|(n, on)| LogEvent::Common(Event::Drain(n, on))),
        1 => n.clone().prop_map(|n| LogEvent::Common(Event::Remove(n))),
        2 => (0u64..40_000).prop_map(|ms| LogEvent::Common(Event::Pass(ms))),
        12 => (1u8..6, any::<[u16; 2]>()).prop_map(|(turns, [a, b])| LogEvent::Common(Event::Turns(turns, a & b))),
        2 => n.clone().prop_map(LogEvent::Resume),
        3 => (n.clone(), any::<bool>()).prop_map(|(n, returns)| LogEvent::Stop(n, returns)),
        1 => n.clone().prop_map(LogEvent::WrongClock),
        1 => n.prop_map(LogEvent::Depose),
        2 => Just(LogEvent::Rest),
    ];
    prop::collection::vec(event, 1..40)
}

fn log_quorums() -> impl Strategy<Value = Quorums> {
    (1u8..=5).prop_flat_map(|n| {
        let size = move || prop_oneof![Just(1), Just(n / 2 + 1), Just(n)];
        (size(), size()).prop_map(move |(w, r)| Quorums { n, w, r })
    })
}

impl LogWorld {
    fn on_event(&mut self, event: LogEvent) -> Option<()> {
        match event {
            LogEvent::Common(Event::Start(n)) => self.start(n),
            LogEvent::Common(Event::Crash(n)) => _ = self.view.down_since.insert(self.incarnation(n)?, self.now),
            LogEvent::Common(Event::Drain(n, on)) => self.apply(&MapChange::Drain(self.incarnation(n)?, on)),
            LogEvent::Common(Event::Remove(n)) => {
                self.apply(&MapChange::Lose(self.incarnation(n).filter(|_| self.map.present().count() > 1)?));
            }
            LogEvent::Common(Event::Pass(ms)) => self.now += ms,
            LogEvent::Common(Event::Turns(turns, lazy)) => {
                (0..turns).for_each(|_| _ = self.turn(|no| lazy >> (no.0 % 16) & 1 == 1));
            }
            LogEvent::Resume(n) => _ = self.view.down_since.remove(&self.incarnation(n)?),
            LogEvent::Stop(n, returns) => _ = self.view.leaving.insert(self.incarnation(n)?, returns),
            LogEvent::WrongClock(n) => _ = self.view.quarantined.insert(self.incarnation(n)?),
            LogEvent::Depose(n) => {
                let no = self.incarnation(n)?;
                self.depose(no, |p| p.replicas.iter().rev().map(|r| r.node).find(|&other| other != no));
            }
            LogEvent::Rest => self.rest(),
        }
        Some(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// For any events in any order, no committed record is lost unseen, and the planner comes to rest while the faults
    /// last. When all nodes run again, only a shard that cannot promote a primary waits for an operator.
    #[test]
    fn a_cluster_with_logs_keeps_its_records_and_comes_to_rest(
        events in log_events(), quorums in log_quorums(), nodes in 1u16..=6,
    ) {
        let mut world = LogWorld::new(8, quorums, nodes);
        events.into_iter().for_each(|event| _ = world.on_event(event));
        world.view.down_since.clear();
        world.view.quarantined.clear();
        world.rest();
        for n in 1..=7 {
            match world.incarnation(n).filter(|no| !world.view.leaving.contains_key(no)) {
                Some(no) => world.apply(&MapChange::Drain(no, false)),
                None => world.start(n),
            }
        }
        all(&world.map).into_iter().for_each(|no| world.apply(&MapChange::Drain(no, false)));
        world.rest();
        let map = &world.map;
        let is_whole = |p: &Placement| p.stage == Stage::Normal && p.replicas.iter().all(|r| !r.filling);
        let mut accepted = Vec::new();
        for (shard, p) in (0..).zip(&map.placements).filter(|(_, p)| !is_whole(p)) {
            let left = p.replicas.iter().filter(|r| !r.filling && !is_lost(map, r.node)).count();
            prop_assert!(left <= p.replicas.len() - majority(p.replicas.len()), "{:?}", p);
            accepted.push(ShardStep { shard, epoch: p.epoch, transition: Transition::AcceptLoss });
        }
        world.apply(&MapChange::Steps(accepted));
        world.rest();
        is_right(&world.map).map_err(TestCaseError::fail)?;
        for (placement, logs) in world.map.placements.iter().zip(&world.shards) {
            prop_assert!(is_whole(placement) && logs.term == placement.primary_epoch, "{:?}", placement);
        }
    }

    /// Nodes that stop on purpose lose nothing and all get away but the last one, whatever the quorums are. Each has
    /// handed over its shards before the map has to choose another primary.
    #[test]
    fn nodes_that_stop_hand_over_first(
        quorums in log_quorums(), nodes in 2u16..=6, stopping in 1u8..64, returns in any::<bool>(),
    ) {
        let mut world = LogWorld::new(8, quorums, nodes);
        let stops = |n: &u16| stopping >> (n - 1) & 1 == 1;
        world.view.leaving = (1..=nodes).filter(stops).map(|n| (NodeNo(n), returns)).collect();
        let staying = usize::from(nodes) - world.view.leaving.len();
        for _ in 0..200 {
            let (before, planned) = (world.map.clone(), world.steps.len());
            if !world.turn(|_| false) {
                let Some(deadline) = world.planner.next_deadline() else { break };
                world.now = world.now.max(deadline);
            }
            let is_unplanned = |(p, next): &(&Placement, &Placement)| {
                p.primary != next.primary && !world.steps[planned..].contains(&Transition::First { node: next.primary })
            };
            for (p, _) in before.placements.iter().zip(&world.map.placements).filter(is_unplanned) {
                let is_other = |no: &NodeNo| *no != p.primary && !is_lost(&before, *no);
                let others = || p.replicas.iter().map(|r| r.node).filter(is_other);
                let matters = |no| before.answers_early(p.replicas.len()) || !world.view.leaving.contains_key(&no);
                prop_assert!(!others().any(matters), "{:?}", p);
            }
        }
        prop_assert_eq!(world.map.present().count(), staying.max(1));
        prop_assert!(world.map.placements.iter().all(|p| p.losses == 0));
    }
}

#[test]
fn one_change_spreads_the_primaries_of_a_new_cluster_over_nodes_and_cores() {
    for nodes in [2, 3, 5] {
        let mut world = LogWorld::new(256, Q, 1);
        (2..=nodes).for_each(|n| world.start(n));
        world.view.fresh = all(&world.map);
        let is_placed = |map: &Map| is_right(map).is_ok() && map.placements.iter().all(|p| p.stage == Stage::Normal);
        world.hurry(is_placed);
        let terms = |world: &LogWorld| world.map.placements.iter().map(|p| p.primary_epoch).collect::<BTreeSet<_>>();
        let before = terms(&world);
        world.hurry(|_| false);
        assert!(terms(&world).difference(&before).count() <= 1, "of {nodes} nodes");
        let fair = 256 / usize::from(nodes);
        for n in 1..=nodes {
            assert!(world.primaries(n).abs_diff(fair) * 10 <= fair, "node {n} of {nodes}: {}", world.primaries(n));
            let of_core = |core: &[Placement]| core.iter().filter(|p| p.primary == NodeNo(n)).count();
            let cores: Vec<usize> = world.map.placements.chunks(64).map(of_core).collect();
            assert!(cores.iter().all(|count| count * 8 >= fair), "node {n} of {nodes}: {cores:?}");
        }
    }
}

#[test]
fn a_node_that_drains_or_has_a_wrong_clock_hands_over_each_shard_once() {
    for event in [LogEvent::Common(Event::Drain(1, true)), LogEvent::WrongClock(1)] {
        let mut world = LogWorld::new(32, Q, 3);
        let had = world.primaries(1);
        world.on_event(event);
        world.turn(|_| false);
        world.hurry(|map| map.placements.iter().any(|p| p.stage != Stage::Normal));
        assert_eq!([1, 2, 3].map(|n| world.primaries(n)), [0, 16, 16]);
        world.rest();
        assert_eq!(world.count(is_first), had);
    }
}

/// With a write quorum of one, the new primaries must still fetch the last writes from the node.
#[test]
fn a_stopping_primary_stays_a_second_only_if_it_answers_writes_early() {
    for (w, stays) in [(2, 0), (1, 1000)] {
        let mut world = LogWorld::new(32, Quorums { w, r: 3, ..Q }, 3);
        let begun = world.now;
        world.view.leaving.insert(NodeNo(1), true);
        world.hurry(|_| false);
        if world.incarnation(1).is_some() {
            world.now = world.planner.next_deadline().unwrap();
            world.hurry(|_| false);
        }
        assert_eq!((world.incarnation(1), world.now - begun), (None, stays));
        assert_eq!(world.count(is_first), world.steps.len(), "the sets stay as they are");
    }
}

/// The others count as complete from the loss on, but have still to get the node's data.
#[test]
fn a_stopping_node_stays_after_a_loss_until_the_others_can_report_their_sync() {
    let mut world = LogWorld::new(8, Q, 3);
    (2..=3).for_each(|n| world.start(n));
    world.view.leaving.insert(NodeNo(1), true);
    while world.turn(|_| true) {}
    world.now += 25_000;
    let accept =
        |(shard, p): (u16, &Placement)| ShardStep { shard, epoch: p.epoch, transition: Transition::AcceptLoss };
    world.apply(&MapChange::Steps((0..).zip(&world.map.placements).map(accept).collect()));
    world.hurry(|_| false);
    assert_eq!(world.incarnation(1), Some(NodeNo(1)));
    world.rest();
    assert_eq!(world.incarnation(1), None);
}

/// Only the dead node's copy is needed. A move for its sake is aborted for the node that still waits.
#[test]
fn a_node_that_has_died_while_stopping_does_not_keep_another_from_leaving() {
    let mut world = LogWorld::new(8, Quorums { n: 4, w: 4, r: 1 }, 5);
    world.view.leaving = [(NodeNo(1), false), (NodeNo(2), true)].into();
    world.view.down_since.insert(NodeNo(1), world.now);
    world.rest();
    assert_eq!(world.incarnation(2), None);
}

#[test]
fn a_node_that_hands_its_shards_back_is_tried_ever_more_seldom() {
    let mut world = LogWorld::new(32, Q, 3);
    for penalty in [10_000, 20_000, 40_000] {
        world.depose(NodeNo(3), |_| Some(NodeNo(1)));
        world.hurry(|_| false);
        assert_eq!((world.primaries(3), world.planner.next_deadline()), (0, Some(world.now + penalty)));
        world.now += penalty;
        // It hands back before the planner sees the next map.
        assert!(world.turn(|_| false) && world.primaries(3) >= 10);
    }
}

#[test]
fn a_stopping_node_does_not_pass_shards_to_and_fro_with_one_that_is_behind() {
    let mut world = LogWorld::new(32, Q, 3);
    world.view.leaving.insert(NodeNo(1), true);
    for _ in 0..4 {
        [2, 3].into_iter().for_each(|n| world.depose(NodeNo(n), |p| p.names(NodeNo(1)).then_some(NodeNo(1))));
        world.turn(|_| false);
    }
    assert!(world.count(is_first) <= 64, "each other replica is tried once: {}", world.count(is_first));
}

/// Two complete copies of five cannot promote a primary. The present one can still fill the others.
#[test]
fn the_only_primary_that_can_mend_a_shard_is_kept() {
    let mut world = LogWorld::new(8, Quorums { n: 5, w: 3, r: 3 }, 5);
    (2..=5).for_each(|n| world.depose(NodeNo(n), |_| Some(NodeNo(1))));
    world.turn(|_| false);
    world.now += 10_000;
    (3..=5).for_each(|n| world.start(n));
    world.view.quarantined.insert(NodeNo(1));
    while world.turn(|no| no > NodeNo(5)) {}
    world.rest();
    assert!(world.map.placements.iter().all(|p| p.losses == 0 && p.replicas.iter().all(|r| !r.filling)));
}

#[test]
fn a_move_ends_only_on_the_primarys_report() {
    let mut world = LogWorld::new(32, Q, 3);
    world.start(4);
    world.hurry(reads_new);
    let (shard, placement) = (0..).zip(&world.map.placements).find(|(_, p)| p.stage == Stage::ReadNew).unwrap();
    let step = |reporters: &[NodeNo]| {
        let adopted = all(&world.map).into_iter().map(|no| (no, world.map.epoch)).collect();
        let filled = reporters.iter().map(|&no| (shard, placement.epoch, no)).collect();
        leave_stage(&world.map, &PlannerView { adopted, filled, ..world.view.clone() }, shard, placement)
    };
    assert_eq!([step(&[NodeNo(4)]), step(&[placement.primary])], [None, Some(Transition::Finish)]);
}

/// Without it, the old set of four would need all three others for each commit.
#[test]
fn a_stopping_node_stays_until_its_sets_have_got_smaller() {
    let mut world = LogWorld::new(32, Quorums { n: 4, w: 3, r: 2 }, 4);
    world.view.leaving.insert(NodeNo(4), false);
    world.hurry(|map| is_lost(map, NodeNo(4)));
    assert!(is_lost(&world.map, NodeNo(4)));
    assert!(world.map.placements.iter().all(|p| !p.names(NodeNo(4))), "{:?}", world.map.placements[0]);
}

#[test]
fn a_set_that_gets_smaller_turns_back_once_when_a_node_that_stays_fails() {
    let mut world = LogWorld::new(32, Q, 3);
    world.apply(&MapChange::Drain(NodeNo(1), true));
    world.hurry(reads_new);
    world.view.down_since.insert(NodeNo(2), world.now);
    world.hurry(|_| false);
    assert!(world.map.placements.iter().all(|p| p.stage == Stage::Normal && p.replicas.len() == 3));
    assert_eq!(world.count(|step| *step == Transition::Abort), 32);
}

#[test]
fn the_only_copy_goes_on_with_the_joining_node_if_its_holder_dies_in_the_last_stage() {
    for (has_reported, losses) in [(false, 1), (true, 0)] {
        let mut world = LogWorld::new(32, Quorums { n: 1, w: 1, r: 1 }, 1);
        world.start(2);
        world.hurry(reads_new);
        let (shard, placement) = (0..).zip(&world.map.placements).find(|(_, p)| p.stage == Stage::ReadNew).unwrap();
        world.view.filled.extend(has_reported.then_some((shard, placement.epoch, NodeNo(1))));
        world.start(1);
        world.hurry(|map| !reads_new(map));
        let placement = &world.map.placements[usize::from(shard)];
        assert_eq!((placement.primary, placement.losses), (NodeNo(2), losses));
    }
}

/// A cluster at rest, whose nodes have joined one after the other in these zones.
fn grown(shards: u16, zones: &str, cores: u16) -> LogWorld {
    let about = |n, zone: char| Candidate { zone: zone.into(), cores, ..candidate(n, 1) };
    let mut nodes = (1..).zip(zones.chars()).map(|(n, zone)| about(n, zone));
    let map = Map::create(7, 0, shards, Q, nodes.next().unwrap()).with_log();
    let mut world = LogWorld { map, ..LogWorld::new(shards, Q, 1) };
    world.shards.fill_with(ShardLogs::default);
    world.view = PlannerView::default();
    for node in nodes {
        world.apply(&MapChange::Admit(node));
        world.rest();
    }
    world
}

#[test]
fn no_zone_of_three_has_most_voters_in_whatever_order_the_nodes_come() {
    for (zones, voters) in [("aaabbbccc", 5), ("aaaaabc", 3), ("abaaac", 3), ("aabbc", 5), ("aabc", 3)] {
        let map = grown(32, zones, 1).map;
        let critical = crate::health::ShardReach { map: &map, alive: &all(&map) }.critical_zones().join(",");
        assert_eq!((critical.as_str(), map.voters.len()), ("", voters), "{zones}: {:?}", map.voters);
    }
}

#[test]
fn nearly_every_shard_has_a_core_of_its_own_if_there_are_enough() {
    let (map, shards) = (grown(256, "abcabcabc", 32).map, gridkv_engine::hash::ShardCount::DEFAULT);
    let cores = (0..).zip(&map.placements).map(|(shard, it)| (it.primary, shards.core_of(ShardId(shard), 32)));
    let used = BTreeSet::from_iter(cores).len();
    assert!(used >= 245, "{used} of 288 cores have a primary");
}

#[test]
fn the_spread_over_cores_leaves_the_nodes_even() {
    let world = grown(32, "aaa", 8);
    assert!((1..=3).all(|n| (10..=11).contains(&world.primaries(n))), "{:?}", [1, 2, 3].map(|n| world.primaries(n)));
}

#[test]
fn the_spread_over_nodes_and_that_over_cores_do_not_undo_each_other() {
    for (shards, zones, cores) in [(32, "abcabcabcab", 3), (64, "aaaaaaaaaaaaaaa", 5), (64, "abbbbcccccccc", 7)] {
        // It panics if the planner does not come to rest.
        assert!(!grown(shards, zones, cores).turn(|_| false));
    }
}

#[test]
fn a_node_that_alone_reaches_both_ends_of_a_broken_link_stays_and_keeps_its_primaries() {
    let world = &mut LogWorld::new(32, Q, 3);
    world.view.hindered = [1, 2].map(|no| (NodeNo(no), Hindrance::BrokenLink)).into();
    world.rest();
    world.view.leaving.insert(NodeNo(3), true);
    world.rest();
    assert_eq!((world.primaries(3), world.map.member(NodeNo(3)).unwrap().standing), (32, Standing::Up));
    world.view.hindered.clear();
    world.hurry(|map| map.member(NodeNo(3)).unwrap().standing == Standing::Away);
    assert_eq!((world.primaries(3), world.map.member(NodeNo(3)).unwrap().standing), (0, Standing::Away));
}

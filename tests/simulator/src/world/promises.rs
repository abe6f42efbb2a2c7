//! The promises, one by one: each test runs a hand-written story in a world, and checks the result.
//!
//! The nodes have real control planes, the times of a real cluster, and a perfect network. One client sends one
//! request at a time. Random seeds find unexpected faults; these tests check what every user relies on.

use gridkv_engine::hash::ShardId;

use super::{MS, World};
use crate::authority::is_whole;
use crate::history::{Asked, Came};
use crate::node::key_of;
use crate::options::{Control, Gossip, Options};
use crate::trace::Trace;
use gridkv_cluster::map::{Map, Replica, Stage, Standing, TAKEOVER_EPOCHS};
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::{membership, planner};

const KEYS: u64 = 40;
/// Time limit for everything that has no limit of its own.
const PATIENCE: u64 = 120_000;
/// After this time each copy has been compared with the others, even if something has changed meanwhile.
const REPAIRED: u64 = 120_000;

/// The times of a real cluster.
fn usual_gossip() -> Gossip {
    let times = membership::MembershipSettings::default();
    Gossip { probe_ms: times.probe_period, suspect_ms: times.suspect, exchange_ms: times.exchange, disk_us: 1000 }
}

struct Story {
    world: World,
    value: u64,
}

impl Story {
    /// Starts that many nodes with three copies, and waits until all copies are in place.
    fn new(nodes: usize) -> Story {
        Story::with(nodes, usual_gossip())
    }

    fn with(nodes: usize, gossip: Gossip) -> Story {
        Story::of(nodes, Quorums { n: 3, w: 2, r: 2 }, gossip)
    }

    fn of(nodes: usize, quorums: Quorums, gossip: Gossip) -> Story {
        let options = Options {
            nodes,
            max_nodes: nodes,
            cores: 1,
            quorums,
            keys: KEYS,
            clients: 0,
            value_bytes: 8,
            hint_bytes: 1 << 20,
            fill_streams: 4,
            fill_bytes: 100 << 20,
            skew_ms: 0,
            map_ms: 2,
            replace_after_ms: planner::PlannerSettings::default().replace_after_ms,
            moves_at_once: planner::PlannerSettings::default().moves_at_once,
            control: Control::Planes,
            gossip,
            ..Options::calm(1, 1_000_000)
        };
        let mut world = World::new(&options, Planted::default(), Trace::new());
        // All requests use the normal level, and there are no automatic requests.
        (world.looking, world.healed) = (true, true);
        let mut story = Story { world, value: 0 };
        story.until("the cluster is there", |story| story.is_whole(nodes));
        story
    }

    fn step(&mut self) {
        let event = self.world.queue.pop().expect("a node always has something to do").0;
        self.world.time = event.at;
        self.world.handle(event.what);
        assert!(self.world.violation.is_none(), "{:?}", self.world.violation);
    }

    fn now_ms(&self) -> u64 {
        self.world.time / MS
    }

    /// Lets time pass.
    fn pass(&mut self, ms: u64) {
        let end = self.world.time + ms * MS;
        while self.world.queue.peek().is_some_and(|event| event.0.at <= end) {
            self.step();
        }
        self.world.time = end;
    }

    fn until(&mut self, what: &str, condition: impl Fn(&Story) -> bool) {
        let end = self.now_ms() + PATIENCE;
        while !condition(self) {
            assert!(self.now_ms() < end, "still not so: {what}; {:?}", self.map());
            self.step();
        }
    }

    fn map(&self) -> &Map {
        self.world.map()
    }

    /// Whether that many nodes are members, all of them know it, and all copies are in place: each node holds
    /// roughly its share.
    fn is_whole(&self, nodes: usize) -> bool {
        let map = self.map();
        let present = map.present().count();
        let shards = map.placements.len();
        let copies = usize::from(map.quorums.n).min(nodes);
        let share = shards * copies / nodes;
        let held = |no| map.placements.iter().filter(|p| p.names(no)).count();
        let up = self.world.nodes.iter().filter(|node| node.up);
        map.epoch > 0
            && present == nodes
            && map.present().all(|m| m.standing == Standing::Up && held(m.no) + 1 >= share)
            && is_whole(map)
            && map.placements.iter().all(|p| p.replicas.len() == copies)
            && up.clone().count() == nodes
            && up.clone().all(|node| {
                let views = node.cores.iter().map(|core| core.shards.view());
                views.clone().all(|view| view.map.epoch == map.epoch && view.alive.len() == nodes)
            })
    }

    /// Whether each of these nodes sees `count` live nodes.
    fn see(&self, nodes: &[usize], count: usize) -> bool {
        nodes.iter().all(|&node| self.world.nodes[node].cores[0].shards.view().alive.len() == count)
    }

    /// Sends a request to a node and returns the result.
    fn ask(&mut self, node: usize, key: u64, asked: Asked) -> Came {
        let op = self.world.history.ops.len();
        self.world.start_op(0, node, (key, false), asked, true);
        while self.world.history.ops[op].end == u64::MAX {
            self.step();
        }
        self.world.history.ops[op].came
    }

    fn write(&mut self, node: usize, key: u64) -> (u64, Came) {
        self.value += 1;
        let value = self.value;
        (value, self.ask(node, key, Asked::Set { value, expires_at: 0 }))
    }

    /// Writes a new value, which must be acknowledged.
    fn set(&mut self, node: usize, key: u64) -> u64 {
        let (value, came) = self.write(node, key);
        assert!(matches!(came, Came::Written(_)), "key {key} at node {node}: {came:?}");
        value
    }

    /// Reads a key at a node.
    fn get(&mut self, node: usize, key: u64) -> Option<u64> {
        match self.ask(node, key, Asked::Get) {
            Came::Found(seen) => seen.map(|seen| seen.value),
            other => panic!("key {key} at node {node}: {other:?}"),
        }
    }

    fn stop(&mut self, node: usize) {
        self.world.stop(node);
    }

    fn start(&mut self, node: usize) {
        self.world.start(node);
    }

    /// Tells a node to stop, waits until the others release it, and returns the milliseconds until then.
    fn leave(&mut self, node: usize, returns: bool) -> u64 {
        let at = self.now_ms();
        self.world.ask_to_stop(node, returns);
        self.until("the others release it", |story| !story.world.nodes[node].up);
        self.now_ms() - at
    }

    /// The value that each holder of a key has stored.
    fn holders(&mut self, key: u64) -> Vec<Option<u64>> {
        let name = key_of(key, false);
        let shard = self.world.shard_of(key, false);
        let placement = self.map().placement(ShardId(shard)).clone();
        let mut held = Vec::new();
        for replica in placement.replicas {
            let node = &mut self.world.nodes[self.world.incarnations[&replica.node].0];
            let core = node.core_of(shard).expect("it runs");
            let store = &mut node.cores[core].store;
            let hash = store.locate(&name);
            let entry = store.entries_mut().raw(hash, &name);
            held.push(entry.filter(|entry| !entry.tombstone).map(|entry| crate::node::value_of(entry.value)));
        }
        held
    }
}

/// Assigns the keys to the nodes in turn.
fn turn(nodes: &[usize]) -> impl Iterator<Item = (u64, usize)> + use<> {
    let nodes = nodes.to_vec();
    (0..KEYS).map(move |key| (key, nodes[key as usize % nodes.len()]))
}

#[test]
fn a_node_that_never_returns_is_replaced_and_nothing_is_lost() {
    let mut story = Story::new(4);
    let mut values: Vec<u64> = turn(&[0, 1, 2, 3]).map(|(key, node)| story.set(node, key)).collect();
    let dead = story.world.nodes[3].no;
    let replace_after = story.world.options.replace_after_ms;
    story.stop(3);
    let at = story.now_ms();
    story.until("others know it", |story| story.see(&[0, 1, 2], 3));
    for (key, node) in turn(&[0, 1, 2]).step_by(2) {
        values[key as usize] = story.set(node, key);
    }
    story.pass(at + replace_after - story.now_ms());
    assert!(story.map().placements.iter().any(|p| p.names(dead)), "it could have come back");
    story.until("three others hold everything", |story| story.is_whole(3));
    assert!(story.map().placements.iter().all(|p| !p.names(dead) && p.losses == 0));
    assert!(story.now_ms() < at + replace_after + 30_000, "{} ms after its end", story.now_ms() - at);
    story.pass(REPAIRED);
    for (key, node) in turn(&[0, 1, 2]) {
        assert_eq!(story.holders(key), [Some(values[key as usize]); 3], "key {key}");
        assert_eq!(story.get(node, key), Some(values[key as usize]), "key {key}");
    }
    // The copies are complete, so another node may fail now.
    story.stop(0);
    story.until("others know it", |story| story.see(&[1, 2], 2));
    for (key, node) in turn(&[1, 2]) {
        assert_eq!(story.get(node, key), Some(values[key as usize]), "key {key}");
    }
}

/// Writes all keys, removes node 3 for an hour, and meanwhile overwrites one half of the keys and deletes the
/// other.
fn away_for_an_hour(away: fn(&mut Story), back: fn(&mut Story)) {
    const HOUR: u64 = 3_600_000;
    // Less gossip than usual, because an hour is long.
    let mut story = Story::with(4, Gossip { probe_ms: 2000, suspect_ms: 6000, exchange_ms: 30_000, disk_us: 1000 });
    let old: Vec<u64> = turn(&[0, 1, 2, 3]).map(|(key, node)| story.set(node, key)).collect();
    let stale = story.world.nodes[3].no;
    let returns = story.now_ms() + HOUR;
    away(&mut story);
    story.until("it is replaced", |story| {
        let is_there = |m: &gridkv_cluster::map::Member| m.no == stale && m.standing == Standing::Up;
        is_whole(story.map()) && !story.map().members.iter().any(is_there)
    });
    let mut values = vec![None; KEYS as usize];
    for (key, node) in turn(&[0, 1, 2]) {
        if key % 2 == 0 {
            values[key as usize] = Some(story.set(node, key));
        } else {
            assert_eq!(story.ask(node, key, Asked::Delete), Came::Deleted(true));
        }
    }
    story.pass(returns - story.now_ms());
    let of_shard = |node: usize, shard| story.world.nodes[node].cores[0].store.entries().digest(ShardId(shard)).count;
    let entries: u64 =
        (0..3).flat_map(|node| (0..32).map(move |shard| (node, shard))).map(|(n, s)| of_shard(n, s)).sum();
    assert_eq!(entries, 3 * KEYS / 2, "the tombstones are purged: nothing but its number keeps the old values out");
    back(&mut story);
    // From the first moment on, the node refuses a request or returns the current value.
    let mut refused = 0;
    let end = story.now_ms() + PATIENCE;
    while !story.is_whole(4) {
        assert!(story.now_ms() < end, "it does not come back: {:?}", story.map());
        let key = story.now_ms() % KEYS;
        if story.world.nodes[3].up {
            match story.ask(3, key, Asked::Get) {
                Came::Found(seen) => assert_eq!(seen.map(|seen| seen.value), values[key as usize], "key {key}"),
                _ => refused += 1,
            }
        }
        story.pass(7);
    }
    assert!(refused > 0, "it was asked before it knew");
    assert!(story.world.nodes[3].no > stale, "another life");
    story.pass(REPAIRED);
    for key in 0..KEYS {
        assert_eq!(story.holders(key), [values[key as usize]; 3], "key {key}, {} before", old[key as usize]);
        for node in 0..4 {
            assert_eq!(story.get(node, key), values[key as usize], "key {key} at node {node}");
        }
    }
    assert_eq!(story.world.history.check(), Ok(()));
}

#[test]
fn a_node_that_was_cut_off_for_an_hour_brings_nothing_back() {
    let away = |story: &mut Story| {
        let links = story.world.links_of(&[3]);
        story.world.network.cut(&links);
    };
    let back = |story: &mut Story| {
        let links = story.world.links_of(&[3]);
        story.world.network.mend(&links);
    };
    away_for_an_hour(away, back);
}

#[test]
fn a_node_that_stood_still_for_an_hour_brings_nothing_back() {
    let away = |story: &mut Story| story.world.nodes[3].paused_until = story.world.time + 3_600_000 * MS;
    away_for_an_hour(away, |_| {});
}

#[test]
fn a_replica_that_missed_deletes_does_not_undo_them() {
    let mut story = Story::new(3);
    for (key, node) in turn(&[0, 1, 2]) {
        story.set(node, key);
    }
    let links = story.world.links_of(&[2]);
    story.world.network.cut(&links);
    story.until("others know it", |story| story.see(&[0, 1], 2));
    for (key, node) in turn(&[0, 1]) {
        assert_eq!(story.ask(node, key, Asked::Delete), Came::Deleted(true));
    }
    assert!(story.holders(0).contains(&None) && story.holders(0).iter().any(Option::is_some), "it has missed them");
    let incarnation = story.world.nodes[2].no;
    story.world.network.mend(&links);
    story.until("it is there again", |story| story.is_whole(3));
    assert_eq!(story.world.nodes[2].no, incarnation, "it was not away for long");
    for key in 0..KEYS {
        for node in [2, 0, 1] {
            assert_eq!(story.get(node, key), None, "key {key} at node {node}");
        }
    }
    story.pass(REPAIRED);
    for key in 0..KEYS {
        assert_eq!(story.holders(key), [None; 3], "key {key}");
    }
}

#[test]
fn a_node_that_dies_is_noticed_by_all_within_five_seconds() {
    for nodes in [3, 5] {
        let mut story = Story::new(nodes);
        story.stop(1);
        let at = story.now_ms();
        let others = |story: &Story| {
            let mut others = story.world.nodes.iter().filter(|node| node.up);
            others.all(|node| node.cores[0].shards.view().alive.len() == nodes - 1)
        };
        story.until("all others know it", |story| others(story));
        let took = story.now_ms() - at;
        assert!(took < 5_000, "{took} ms, of {nodes} nodes");
        assert!(story.map().present().count() == nodes, "noticed, not given up");
    }
}

#[test]
fn a_node_that_joins_answers_for_all_keys_from_its_first_answer_on() {
    let mut story = Story::new(3);
    let values: Vec<u64> = turn(&[0, 1, 2]).map(|(key, node)| story.set(node, key)).collect();
    let node = crate::node::Node::new(3, 0);
    story.world.nodes.push(node);
    story.start(3);
    let (mut answers, mut key) = (0, 0);
    let end = story.now_ms() + PATIENCE;
    while !story.is_whole(4) {
        assert!(story.now_ms() < end, "it does not join: {:?}", story.map());
        if let Came::Found(seen) = story.ask(3, key, Asked::Get) {
            assert_eq!(seen.map(|seen| seen.value), Some(values[key as usize]), "key {key}, answer {answers}");
            answers += 1;
        }
        key = (key + 1) % KEYS;
        story.pass(1);
    }
    assert!(answers > 10, "only {answers} while it joined");
    story.pass(REPAIRED);
    for key in 0..KEYS {
        assert_eq!(story.get(3, key), Some(values[key as usize]), "key {key}");
        assert_eq!(story.holders(key), [Some(values[key as usize]); 3], "key {key}");
    }
}

#[test]
fn with_two_of_three_nodes_dead_no_write_is_acknowledged_and_none_appears_later() {
    let mut story = Story::new(3);
    let values: Vec<u64> = turn(&[0, 1, 2]).map(|(key, node)| story.set(node, key)).collect();
    let links = story.world.links_of(&[0]);
    story.world.network.cut(&links);
    let mut failed = Vec::new();
    for key in 0..KEYS {
        let (value, came) = story.write(0, key);
        assert!(matches!(came, Came::Failed | Came::Unknown), "key {key}: {came:?}");
        if came == Came::Failed {
            failed.push((key, value));
        }
        story.pass(200);
    }
    assert!(failed.len() as u64 > KEYS / 2, "as soon as it knows it says so");
    story.world.network.mend(&links);
    story.until("all are there again", |story| story.is_whole(3));
    for (key, value) in failed {
        for node in 0..3 {
            assert_ne!(story.get(node, key), Some(value), "key {key} at node {node}");
        }
    }
    for key in 0..KEYS {
        assert!(story.get(1, key).is_some_and(|value| value >= values[key as usize]), "key {key}");
    }
    assert_eq!(story.world.history.check(), Ok(()));
}

/// One clock runs a tenth too fast. While the difference is small, its writes count like all others. When it is
/// far ahead, its writes are refused, and hide nothing.
#[test]
fn a_clock_that_runs_a_tenth_fast_loses_and_hides_nothing() {
    let mut story = Story::new(3);
    story.world.history.ahead_ms = u64::MAX;
    let begun = story.now_ms();
    let (mut refused, mut taken) = (0, 0);
    let mut mine: Vec<Option<u64>> = vec![None; KEYS as usize];
    for round in 0..300 {
        story.pass(100);
        let ahead = (story.now_ms() - begun) / 10;
        story.world.nodes[0].offset_ms = ahead as i64;
        let key = round % (KEYS / 2);
        // Keys that only this node writes: its acknowledged writes are there.
        let before = story.now_ms();
        match story.write(0, KEYS / 2 + key) {
            (value, Came::Written(_)) => {
                // A write that waits for a new map is less far ahead when it is sent again.
                let took = story.now_ms() - before;
                assert!(ahead <= 510 + took, "{ahead} ms ahead, after {took} ms");
                mine[key as usize] = Some(value);
                taken += 1;
            }
            (_, came) => {
                assert!(ahead >= 490, "{came:?} when it was {ahead} ms ahead");
                refused += 1;
            }
        }
        // Shared keys: the node tries to write the newest value, and must not succeed if its clock is far off.
        if ahead > 510 {
            let (_, came) = story.write(0, key);
            assert!(!matches!(came, Came::Written(_)), "{ahead} ms ahead");
        }
        for (node, other) in [(1, 2), (2, 1)] {
            let value = story.set(node, key);
            for reader in [other, node, 0] {
                assert_eq!(story.get(reader, key), Some(value), "round {round}, node {reader}, {ahead} ms ahead");
            }
        }
    }
    assert!(taken > 30 && refused > 100, "{taken} taken, {refused} refused");
    for reader in 0..3 {
        for key in 0..KEYS / 2 {
            if let Some(value) = mine[key as usize] {
                assert_eq!(story.get(reader, KEYS / 2 + key), Some(value), "its key {key} at node {reader}");
            }
        }
    }
}

/// Instances that are stopped on purpose, one after the other, hand over what they hold. The last one serves alone.
/// Met by somebody who embeds two instances: the second one refused everything when the first had ended.
fn scale_in(quorums: Quorums, nodes: usize, returns: bool) {
    let mut story = Story::of(nodes, quorums, usual_gossip());
    let all: Vec<usize> = (0..nodes).collect();
    let mut values: Vec<u64> = turn(&all).map(|(key, node)| story.set(node, key)).collect();
    for gone in 0..nodes - 1 {
        let rest = &all[gone + 1..];
        let took = story.leave(gone, returns);
        // Most service managers kill a process after ten seconds.
        assert!(took < 8_000, "{quorums:?}: node {gone} waits for {took} ms");
        for (key, node) in turn(rest) {
            assert_eq!(story.get(node, key), Some(values[key as usize]), "{quorums:?}: key {key} at node {node}");
            values[key as usize] = story.set(node, key);
        }
    }
    assert!(story.map().placements.iter().all(|p| p.losses == 0));
    assert_eq!(story.world.history.check(), Ok(()));
}

#[test]
fn of_two_nodes_the_second_serves_alone_when_the_first_stops() {
    for returns in [false, true] {
        scale_in(Quorums { n: 3, w: 2, r: 2 }, 2, returns);
        scale_in(Quorums { n: 2, w: 2, r: 1 }, 2, returns);
    }
}

#[test]
fn a_cluster_that_is_stopped_node_by_node_loses_nothing() {
    for returns in [false, true] {
        scale_in(Quorums { n: 3, w: 2, r: 2 }, 3, returns);
        scale_in(Quorums { n: 3, w: 2, r: 2 }, 5, returns);
        scale_in(Quorums { n: 5, w: 3, r: 3 }, 5, returns);
    }
}

/// An instance is scaled away, and the machine of another one fails a moment later. The first used to go as soon as a
/// quorum held its shards: those that both had were blocked for five minutes.
#[test]
fn a_node_may_fail_right_after_another_has_left() {
    let mut story = Story::new(5);
    let mut values: Vec<u64> = turn(&[0, 1, 2, 3, 4]).map(|(key, node)| story.set(node, key)).collect();
    let took = story.leave(0, false);
    assert!(took < 8_000, "{took} ms");
    story.stop(1);
    story.until("others know it", |story| story.see(&[2, 3, 4], 3));
    for (key, node) in turn(&[2, 3, 4]) {
        assert_eq!(story.get(node, key), Some(values[key as usize]), "key {key} at node {node}");
        values[key as usize] = story.set(node, key);
    }
}

#[test]
fn a_node_hands_over_the_only_copies_before_it_stops() {
    scale_in(Quorums { n: 1, w: 1, r: 1 }, 3, false);
    scale_in(Quorums { n: 3, w: 1, r: 3 }, 4, false);
    scale_in(Quorums { n: 3, w: 3, r: 1 }, 4, false);
}

/// A killed instance is replaced by one that is killed as soon as it is a member, and so on. Each of them is forgotten.
#[test]
fn instances_that_die_young_are_forgotten() {
    for incarnations in [0, 1, 100, 1000, 3000] {
        let mut story = Story::new(2);
        story.pass(10_000);
        story.stop(1);
        story.world.nodes[1].gone = true;
        for node in 2..5 {
            story.world.nodes.push(crate::node::Node::new(node, 0));
            story.start(node);
            story.until("it is a member", |story| story.map().present().any(|m| m.no == story.world.nodes[node].no));
            if node < 4 {
                story.pass(incarnations);
                story.stop(node);
                story.world.nodes[node].gone = true;
            }
        }
        // Two of three copies were lost within seconds. The cluster waits five minutes for one of them to return.
        let end = story.now_ms() + 330_000;
        while !story.is_whole(2) {
            assert!(story.now_ms() < end, "{incarnations} ms: {:?}", story.map());
            story.step();
        }
    }
}

/// Each key is read at the nodes in turn, and written there.
fn assert_served(story: &mut Story, nodes: &[usize], values: &mut [u64]) {
    for (key, node) in turn(nodes) {
        assert_eq!(story.get(node, key), Some(values[key as usize]), "key {key} at node {node} of {nodes:?}");
        values[key as usize] = story.set(node, key);
    }
}

/// The node used to wait until the dead one was given up, half a minute later, before anything moved. With a shorter
/// `shutdown_timeout`, or much data, it ended with a loss, beside five healthy nodes.
#[test]
fn a_node_hands_over_at_once_although_another_replica_is_dead() {
    for returns in [false, true] {
        let mut story = Story::new(7);
        let mut values: Vec<u64> = turn(&[0, 1, 2, 3, 4, 5, 6]).map(|(key, node)| story.set(node, key)).collect();
        story.stop(4);
        story.pass(300);
        let took = story.leave(2, returns);
        assert!(took < 8_000, "{took} ms");
        assert_served(&mut story, &[0, 1, 3, 5, 6], &mut values);
    }
}

/// Each of the two used to leave the shards that they shared to the other one: the first went at once, and the next
/// failure left one complete copy.
#[test]
fn nodes_that_stop_together_hand_over_before_the_first_one_ends() {
    for nodes in [4, 5, 7] {
        let mut story = Story::new(nodes);
        [1, 2].into_iter().for_each(|node| story.world.ask_to_stop(node, false));
        story.until("one has ended", |story| !story.world.nodes[1].up || !story.world.nodes[2].up);
        let stays = |no| !matches!(story.world.incarnations[&no].0, 1 | 2);
        for placement in &story.map().placements {
            let complete = placement.read_set().iter().filter(|r| !r.filling && stays(r.node)).count();
            assert!(complete >= 2, "of {nodes} nodes: {placement:?}");
        }
        let at = story.now_ms();
        story.until("both have ended", |story| !story.world.nodes[1].up && !story.world.nodes[2].up);
        assert!(story.now_ms() < at + 8_000, "{} ms", story.now_ms() - at);
    }
}

/// Two of four nodes were told to stop, and at once a single node voted. When that one was killed, the map could never
/// change again, although three nodes with all data were running.
#[test]
fn a_node_may_fail_while_two_of_four_hand_over() {
    for victim in [0, 3] {
        let mut story = Story::new(4);
        story.pass(10_000);
        let mut values: Vec<u64> = turn(&[0, 1, 2, 3]).map(|(key, node)| story.set(node, key)).collect();
        [1, 2].into_iter().for_each(|node| story.world.ask_to_stop(node, false));
        let is_moving = |story: &Story| story.map().placements.iter().any(|p| p.joining.is_some());
        story.until("they hand over", |story| is_moving(story) || story.map().voters.len() == 1);
        story.stop(victim);
        story.world.nodes[victim].gone = true;
        for node in 4..7 {
            story.world.nodes.push(crate::node::Node::new(node, 0));
            story.start(node);
        }
        story.until("the new nodes have taken over", |story| story.is_whole(4));
        assert!(story.map().placements.iter().all(|p| p.losses == 0));
        assert_served(&mut story, &[3 - victim, 4, 5, 6], &mut values);
    }
}

/// It once left as the third voter, and lost the seat only afterwards. If one of the two others died in between, the
/// cluster could never change again, whichever it was.
#[test]
fn a_node_that_leaves_for_good_takes_no_vote_with_it() {
    for (nodes, stopping) in [(3, &[1][..]), (4, &[1, 2])] {
        let mut story = Story::new(nodes);
        story.pass(10_000);
        stopping.iter().for_each(|&node| story.world.ask_to_stop(node, false));
        story.until("they have ended", |story| {
            let map = story.map();
            assert!(map.voters.iter().all(|&seat| map.seated(seat).is_some()), "of {nodes}: {:?}", map.members);
            stopping.iter().all(|&node| !story.world.nodes[node].up)
        });
    }
}

/// Milliseconds until all keys are served again at a node.
fn time_until_served(story: &mut Story, node: usize) -> u64 {
    let at = story.now_ms();
    for key in 0..KEYS {
        while !matches!(story.write(node, key).1, Came::Written(_)) {
            assert!(story.now_ms() < at + PATIENCE, "key {key} is not served: {:?}", story.map());
            story.pass(10);
        }
    }
    story.now_ms() - at
}

/// The second instance of an application crashed while it took its copies. Writes need both sets of a move, so all of
/// them failed until gossip had noticed, after three seconds. If it crashed when it had all data, the move ended
/// without it, and they failed for half a minute. A single copy even went to the dead node, and was lost.
#[test]
fn a_move_to_a_node_that_dies_is_turned_back_within_two_seconds() {
    let (three, one) = (Quorums { n: 3, w: 2, r: 2 }, Quorums { n: 1, w: 1, r: 1 });
    for (nodes, quorums) in [(1, three), (1, one), (2, Quorums { n: 2, w: 2, r: 1 })] {
        for stage in [Stage::WriteBoth, Stage::ReadNew] {
            let mut story = Story::of(nodes, quorums, usual_gossip());
            story.pass(10_000);
            let values: Vec<u64> = turn(&[0]).map(|(key, node)| story.set(node, key)).collect();
            story.world.nodes.push(crate::node::Node::new(nodes, 0));
            story.start(nodes);
            story.until("shards move", |story| story.map().placements.iter().any(|p| p.stage == stage));
            story.stop(nodes);
            story.pass(1_500);
            turn(&[0]).for_each(|(key, node)| assert_eq!(story.get(node, key), Some(values[key as usize])));
            let took = time_until_served(&mut story, 0);
            assert!(took < 500, "{took} ms more, {quorums:?} in {stage:?}");
        }
    }
}

/// With two copies a voter need not share a shard with another one. So it was released for a restart a second after
/// the other one had died, and the rest had no majority.
#[test]
fn a_voter_does_not_stop_on_the_word_of_one_that_has_just_died() {
    let mut story = Story::of(4, Quorums { n: 2, w: 2, r: 1 }, usual_gossip());
    story.pass(20_000);
    let map = story.map().clone();
    let shares = |a, b| map.placements.iter().any(|p| p.names(a) && p.names(b));
    let pairs = map.voters.iter().flat_map(|&a| map.voters.iter().map(move |&b| (a, b)));
    let (stops, dies) = pairs.filter(|&(a, b)| a < b).min_by_key(|&(a, b)| shares(a, b)).expect("there are three");
    let (stops, dies) = (story.world.incarnations[&stops].0, story.world.incarnations[&dies].0);
    story.stop(dies);
    story.pass(1_000);
    story.leave(stops, true);
    story.pass(5_000);
    for node in (0..4).filter(|node| ![stops, dies].contains(node)) {
        assert!(!story.world.nodes[node].cores[0].shards.view().isolated, "{:?} vote", story.map().voters);
    }
}

/// The operator tells a node to take over.
fn order_takeover(story: &mut Story, node: usize) {
    story.until("it misses the voters", |story| story.world.nodes[node].cores[0].shards.view().isolated);
    story.pass(5_000);
    let now = story.world.nodes[node].now(story.world.time);
    let plane = story.world.nodes[node].plane.as_mut().expect("it runs");
    plane.control.take_over(now, 1, &mut plane.out);
}

fn take_over(story: &mut Story, node: usize) {
    order_takeover(story, node);
    story.until("it has taken over", |story| story.world.nodes[node].adopted() > TAKEOVER_EPOCHS);
}

/// The order waited behind another proposal. The voters returned, which ended the wait, and both were given up.
#[test]
fn a_takeover_is_refused_if_the_voters_return_meanwhile() {
    let mut story = Story::new(3);
    let links = story.world.links_of(&[0]);
    story.world.network.cut(&links);
    order_takeover(&mut story, 0);
    story.pass(300);
    story.world.network.mend(&links);
    story.pass(20_000);
    assert!(story.map().epoch < TAKEOVER_EPOCHS && story.is_whole(3), "{:?}", story.map());
}

/// Two nodes that did not see each other both took over. Both came to the same epoch, so neither ever asked for the
/// other's map.
#[test]
fn of_two_takeovers_one_wins() {
    let mut story = Story::of(3, Quorums { n: 3, w: 3, r: 1 }, usual_gossip());
    story.pass(10_000);
    story.stop(0);
    story.world.nodes[0].gone = true;
    let links = story.world.links_of(&[1]);
    story.world.network.cut(&links);
    [1, 2].into_iter().for_each(|node| take_over(&mut story, node));
    story.pass(10_000);
    story.world.network.mend(&links);
    story.until("they are one cluster", |story| story.is_whole(2));
}

/// One of two instances voted alone, and was killed without a directory. The other one had all data, and could never
/// serve it again.
#[test]
fn a_node_takes_over_when_the_votes_are_lost() {
    let (three, five) = (Quorums { n: 3, w: 2, r: 2 }, Quorums { n: 5, w: 4, r: 2 });
    // Of five voters two are left. The second one votes again later, with its old map on its disk.
    for (nodes, quorums, lost) in [(2, three, 1), (5, five, 3)] {
        let mut story = Story::of(nodes, quorums, usual_gossip());
        story.pass(10_000);
        let mut values: Vec<u64> = turn(&[0, 1]).map(|(key, node)| story.set(node, key)).collect();
        for node in 0..lost {
            story.stop(node);
            story.world.nodes[node].gone = true;
        }
        let first = (lost..nodes).min_by_key(|&node| story.world.nodes[node].no).expect("one is left");
        take_over(&mut story, first);
        for node in nodes..nodes + lost {
            story.world.nodes.push(crate::node::Node::new(node, 0));
            story.start(node);
        }
        story.until("new nodes have joined", |story| story.is_whole(nodes));
        story.until("they vote", |story| story.map().voters.len() == if nodes == 2 { 1 } else { 5 });
        assert_served(&mut story, &(lost..nodes + lost).collect::<Vec<_>>(), &mut values);
    }
}

/// The operator was wrong: the voter was only cut off, and went on. It loses what it has written since.
#[test]
fn a_takeover_in_a_partition_ends_as_one_cluster() {
    let mut story = Story::new(2);
    story.pass(10_000);
    let mut values: Vec<u64> = turn(&[0, 1]).map(|(key, node)| story.set(node, key)).collect();
    let links = story.world.links_of(&[0]);
    story.world.network.cut(&links);
    story.until("the voter goes on alone", |story| story.map().placements.iter().all(|p| p.replicas.len() == 1));
    take_over(&mut story, 1);
    story.pass(10_000);
    assert_served(&mut story, &[1], &mut values);
    story.world.network.mend(&links);
    story.until("they are one cluster", |story| story.is_whole(2));
    assert_served(&mut story, &[0, 1], &mut values);
}

/// Of four copies three must answer. A node used to leave its place empty, so one failure in the next seconds stopped
/// the shard for half a minute, although two of its three copies were there.
#[test]
fn one_of_three_may_fail_right_after_the_fourth_has_left() {
    for returns in [false, true] {
        let mut story = Story::of(4, Quorums { n: 5, w: 3, r: 3 }, usual_gossip());
        story.pass(10_000);
        let mut values: Vec<u64> = turn(&[0, 1, 2, 3]).map(|(key, node)| story.set(node, key)).collect();
        let took = story.leave(3, returns);
        assert!(took < 8_000, "{took} ms");
        story.stop(1);
        assert_served(&mut story, &[0, 2], &mut values);
    }
}

/// Only voters can end a move. So without them the nodes of the old set cannot know that the others have not, and a
/// write needs the new set, too (`docs/internals/decisions/0021-no-change-without-voters.md`).
#[test]
fn nodes_that_are_cut_off_in_a_move_write_the_shards_of_which_they_have_both_quorums() {
    let mut story = Story::new(5);
    story.pass(10_000);
    let mut values: Vec<u64> = turn(&[0]).map(|(key, node)| story.set(node, key)).collect();
    story.world.nodes.push(crate::node::Node::new(5, 0));
    story.start(5);
    story.until("shards move", |story| story.map().placements.iter().any(|p| p.stage == Stage::WriteBoth));
    let map = story.map().clone();
    let has_map = |node: &crate::node::Node| node.cores[0].shards.view().map.epoch == map.epoch;
    story.until("all know it", |story| story.world.nodes.iter().all(has_map));
    let side = [3, 4];
    let links = story.world.links_of(&side);
    story.world.network.cut(&links);
    story.pass(10_000);

    let numbers = side.map(|node| story.world.nodes[node].no);
    let has_most = |set: &[Replica]| set.iter().filter(|replica| numbers.contains(&replica.node)).count() == 2;
    let (mut served, mut held_up) = (0, 0);
    for key in 0..KEYS {
        let placement = map.placement(ShardId(story.world.shard_of(key, false)));
        let (old, new) = (has_most(&placement.replicas), has_most(&placement.new_set()));
        for (node, serves) in [(3, old && new), (0, !old)] {
            let (value, came) = story.write(node, key);
            assert_eq!(matches!(came, Came::Written(_)), serves, "key {key} at node {node}: {came:?}, {placement:?}");
            if serves {
                values[key as usize] = value;
            }
        }
        served += u32::from(old && new);
        held_up += u32::from(old && !new);
    }
    assert!(served > 0 && held_up > 0, "{served} keys were served, {held_up} waited for the move");
    story.world.network.mend(&links);
    story.until("the move ends", |story| story.is_whole(6));
    assert_served(&mut story, &[0, 1, 2, 3, 4, 5], &mut values);
}

/// Each instance was replaced as soon as the one before was ready. Newcomers got no vote in their first five seconds,
/// so one node voted alone throughout, and its death would have needed an operator.
#[test]
fn three_nodes_vote_throughout_a_quick_redeploy() {
    let mut story = Story::new(3);
    story.pass(10_000);
    for old in 0..6 {
        story.world.nodes.push(crate::node::Node::new(old + 3, 0));
        story.start(old + 3);
        story.until("it is a member", |story| story.map().present().count() == 4);
        story.world.ask_to_stop(old, false);
        story.until("the old one has ended", |story| {
            assert_eq!(story.map().voters.len(), 3, "while node {old} stops");
            !story.world.nodes[old].up
        });
        story.world.nodes[old].gone = true;
    }
}

/// A node kept its vote while it restarted, although another one could have had it. One failure in that time left too
/// few voters, and no other node could take over the conditional commands.
#[test]
fn a_voter_may_fail_while_others_restart() {
    for (nodes, restarting) in [(4, 1), (5, 2)] {
        let mut story = Story::of(nodes, Quorums { n: 5, w: 3, r: 3 }, usual_gossip());
        story.pass(10_000);
        let voters = |story: &Story| -> Vec<usize> {
            let incarnations = story.map().voters.iter().filter_map(|&seat| story.map().seated(seat));
            incarnations.map(|member| story.world.incarnations[&member.no].0).collect()
        };
        for _ in 0..restarting {
            story.leave(voters(&story)[0], true);
        }
        story.stop(voters(&story)[0]);
        let runs = |no| story.world.nodes[story.world.incarnations[&no].0].up;
        assert!(story.map().is_majority(runs), "of {nodes} nodes: {:?}", story.map().voters);
    }
}

/// The leader and the joining node were behind the same switch. The other voters noticed the joining node in time, but
/// waited for the leader until gossip had missed it.
#[test]
fn a_move_is_turned_back_although_the_leader_is_cut_off_with_the_joining_node() {
    let mut story = Story::new(5);
    story.pass(10_000);
    story.world.nodes.push(crate::node::Node::new(5, 0));
    story.start(5);
    story.until("shards move", |story| story.map().placements.iter().any(|p| p.stage == Stage::WriteBoth));
    let epoch = story.map().epoch;
    story.until("all know it", |story| story.world.nodes.iter().all(|n| n.cores[0].shards.view().map.epoch >= epoch));
    let links = story.world.links_of(&[0, 5]);
    story.world.network.cut(&links);
    story.pass(1_500);
    let took = time_until_served(&mut story, 1);
    assert!(took < 500, "{took} ms more");
}

/// With a read quorum of one a node answers alone, until it knows that it is cut off. Gossip may take long to tell it,
/// the longer the more nodes there are. The others gave it up before that, and it returned deleted values.
#[test]
fn a_node_that_is_cut_off_stops_answering_alone_before_it_is_given_up() {
    let mut story = Story::of(12, Quorums { n: 2, w: 2, r: 1 }, usual_gossip());
    story.pass(20_000);
    turn(&[0]).for_each(|(key, node)| _ = story.set(node, key));
    let (incarnation, links) = (story.world.nodes[11].no, story.world.links_of(&[11]));
    story.world.network.cut(&links);
    story.pass(planner::LEASE_MS + 1_000);
    assert!(story.map().present().any(|member| member.no == incarnation));
    for key in 0..KEYS {
        assert_eq!(story.ask(11, key, Asked::Get), Came::Failed, "key {key}");
    }
}

/// Four nodes with four copies restart in turn. Each one used to return without a place and wait like a newcomer, so
/// the next one left two copies, and one failure lost data.
#[test]
fn a_node_that_stops_waits_until_the_one_before_has_its_fourth_copy_back() {
    let mut story = Story::of(4, Quorums { n: 4, w: 3, r: 3 }, usual_gossip());
    story.pass(10_000);
    let mut values: Vec<u64> = turn(&[0, 1, 2, 3]).map(|(key, node)| story.set(node, key)).collect();
    story.leave(3, true);
    story.start(3);
    story.until("it is a member", |story| story.map().present().count() == 4);
    let took = story.leave(2, true);
    assert!(took < 4_000, "{took} ms");
    story.stop(1);
    assert_served(&mut story, &[0, 3], &mut values);
}

/// A killed voter kept its seat for ten seconds after its replacement had all its copies. A rollout that killed the
/// next node then needed an operator.
#[test]
fn the_replacement_of_a_killed_voter_votes_as_soon_as_it_has_the_copies() {
    let mut story = Story::new(3);
    story.pass(10_000);
    let dead = story.world.nodes[2].no;
    story.stop(2);
    story.world.nodes[2].gone = true;
    story.world.nodes.push(crate::node::Node::new(3, 0));
    story.start(3);
    story.until("it has the copies", |story| story.map().placements.iter().all(|p| !p.names(dead)));
    story.pass(200);
    assert!(story.map().voters.contains(&story.world.nodes[3].no), "{:?}", story.map().voters);
}

//! Dialogues with a coordinator: what it tells its client, answer by answer. Peers are played by the test.

use std::sync::Arc;

use gridkv_engine::backend::Registry;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{Store, StoreConfig};
use rkyv::util::AlignedVec;

use super::*;
use crate::ids::Now;
use crate::leaderless::shards::{Limits, Operation, Shards};
use crate::map::testing::{candidate, step_all, three};
use crate::map::{Map, MapChange, Transition};
use crate::outbox::Outbox;
use crate::planted::Planted;

const TOKEN: u64 = 7;

/// Node 1, of three that each hold everything if nothing else is said.
struct Node {
    shards: Shards,
    store: Store,
    out: Outbox,
    now: Now,
}

impl Node {
    fn new() -> Node {
        Node::with(three())
    }

    fn with(map: Map) -> Node {
        Node::within(map, Limits::default())
    }

    fn within(map: Map, limits: Limits) -> Node {
        let map = Arc::new(map);
        let mut shards = Shards::new(0..32, map.clone(), limits, Planted::default());
        let keyspace = shards.view().keyspace();
        let config = StoreConfig { keyspace, owned: 0..32, keep_tombstones: true, ..StoreConfig::default() };
        let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        let (now, mut out) = (Now { mono: 1, wall: 1_000_000_000 }, Outbox::new());
        shards.on_map(now, &mut store, map, NodeNo(1), &mut out);
        let mut node = Node { shards, store, out, now };
        node.alive(&[1, 2, 3]);
        node
    }

    fn alive(&mut self, alive: &[u16]) {
        let alive = alive.iter().map(|&no| NodeNo(no)).collect();
        self.shards.on_alive(self.now, &mut self.store, alive, &mut self.out);
        self.out.clear_sends();
    }

    fn locate(&self, key: &[u8]) -> KeyHash {
        self.store.locate(key)
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.set_at(key, value, Level::Quorum);
    }

    fn set_at(&mut self, key: &[u8], value: &[u8], level: Level) {
        let write = Operation::Write { key: (self.locate(key), key), value: Some(value), expires_at: 0, level };
        self.shards.begin(self.now, &mut self.store, TOKEN, write, &mut self.out);
    }

    fn read(&mut self, key: &[u8], level: Level) {
        let read = Operation::Read { key: (self.locate(key), key), level };
        self.shards.begin(self.now, &mut self.store, TOKEN, read, &mut self.out);
    }

    fn prepare(&mut self, token: u64, keys: &[(KeyHash, &[u8])], payload: usize, level: Level) {
        let prepare = Operation::Prepare { keys, payload, deletes: false, level, deadline: self.now.mono + 1000 };
        self.shards.begin(self.now, &mut self.store, token, prepare, &mut self.out);
    }

    /// Hints that wait.
    fn hints(&self) -> u64 {
        self.shards.stats().hints.waiting
    }

    /// Writes that were sent, by receiver, with what an answer to them names.
    fn writes(&mut self) -> Vec<(NodeNo, Ask)> {
        self.sent(|message| matches!(message, Message::Write(..)))
    }

    fn reads(&mut self) -> Vec<(NodeNo, Ask)> {
        self.sent(|message| matches!(message, Message::Read(..)))
    }

    fn sent(&mut self, wanted: impl Fn(&Message<'_>) -> bool) -> Vec<(NodeNo, Ask)> {
        let mut found = Vec::new();
        for (send, bytes) in self.out.sends() {
            let mut aligned = AlignedVec::<16>::new();
            aligned.extend_from_slice(bytes);
            if let Some(message) = Message::read(&aligned).ok().filter(&wanted) {
                found.push((send.to, message.ask()));
            }
        }
        self.out.clear_sends();
        found
    }

    fn hear(&mut self, from: NodeNo, message: &Message<'_>) {
        self.shards.on_message(self.now, &mut self.store, from, message, &mut self.out);
    }

    /// Time passes until so many milliseconds later.
    fn wait(&mut self, ms: Millis) {
        self.now = Now { mono: self.now.mono + ms, wall: self.now.wall + ms };
        self.shards.on_deadline(self.now, &mut self.store, &mut self.out);
    }

    /// How the operation has ended.
    fn outcome(&mut self) -> Option<Outcome> {
        let mut done = self.out.take_done();
        assert!(done.len() <= 1 && done.iter().all(|(token, _)| *token == TOKEN));
        done.pop().map(|(_, outcome)| outcome)
    }
}

#[test]
fn a_write_at_a_node_without_a_copy_is_acknowledged_when_w_replicas_have_stored_it() {
    let mut node = without_a_copy();
    node.set(b"k", b"v");
    let sent = node.writes();
    assert_eq!(sent.iter().map(|(to, _)| to.0).collect::<Vec<_>>(), [4, 2, 3]);
    assert_eq!(node.outcome(), None, "sent is not stored");
    node.hear(sent[0].0, &Message::Wrote(sent[0].1));
    node.hear(sent[0].0, &Message::Wrote(sent[0].1));
    assert_eq!(node.outcome(), None, "one of them is not two");
    node.hear(sent[2].0, &Message::Wrote(sent[2].1));
    assert!(matches!(node.outcome(), Some(Outcome::Written { .. })));
}

#[test]
fn a_replica_that_is_filled_does_not_count() {
    let map = three().apply(&MapChange::Admit(candidate(2, 2))).unwrap();
    let mut node = Node::with(map);
    node.alive(&[1, 3, 4]);
    node.set(b"k", b"v");
    let sent = node.writes();
    let answer = |no: u16| *sent.iter().find(|(to, _)| to.0 == no).expect("it is written to");
    let ((filling, ask), (serving, again)) = (answer(4), answer(3));
    node.hear(filling, &Message::Wrote(ask));
    assert_eq!(node.outcome(), None);
    node.hear(serving, &Message::Wrote(again));
    assert!(matches!(node.outcome(), Some(Outcome::Written { .. })));
}

#[test]
fn a_write_that_nobody_answers_is_never_acknowledged() {
    let mut node = Node::new();
    node.set(b"k", b"v");
    assert_eq!(node.writes().len(), 2);
    node.wait(999);
    assert_eq!(node.outcome(), None);
    node.wait(1);
    assert!(matches!(node.outcome(), Some(Outcome::Unknown { .. })), "they may have it");
}

#[test]
fn a_write_with_nobody_to_send_it_to_is_refused_and_leaves_nothing() {
    let mut node = Node::new();
    node.alive(&[1]);
    node.set(b"k", b"v");
    assert!(node.writes().is_empty());
    assert!(matches!(node.outcome(), Some(Outcome::Failed(Failure::NoQuorum { have: 1, need: 2, .. }))));
    let hash = node.locate(b"k");
    assert!(node.store.entries_mut().raw(hash, b"k").is_none());
}

/// The next read may ask replicas of the new set only, and of these node 2 alone may have it: a write that nobody
/// acknowledged, which the joining node missed.
#[test]
fn what_a_read_finds_while_its_shard_moves_is_on_a_quorum_of_the_new_set_first() {
    let entry = |key| {
        let version = Version { hlc: gridkv_engine::hlc::Hlc::at(1_000_000_000), node: 2 };
        Entry { key, value: b"v", version, expires_at: 0, tombstone: false }
    };
    for moves in [false, true] {
        let mut map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
        if moves {
            map = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) });
        }
        let mut node = Node::with(map);
        node.alive(&[1, 2, 3, 4]);
        node.store.merge(entry(b"k"), node.now.wall).unwrap();
        let hash = node.locate(b"k");
        let read = Operation::Read { key: (hash, b"k"), level: Level::Quorum };
        node.shards.begin(node.now, &mut node.store, TOKEN, read, &mut node.out);
        let asked = node.reads();
        let (to, ask) = asked[0];
        assert_eq!((asked.len(), to), (1, NodeNo(2)));
        node.hear(to, &Message::Found(ask, Some(Stored { hash, entry: Entry { key: &[], ..entry(b"k") } }), false));
        if moves {
            assert_eq!(node.outcome(), None, "node 2 alone is no quorum of the new set");
            let writes = node.writes();
            let (to, ask) = *writes.iter().find(|(to, _)| *to == NodeNo(4)).unwrap();
            node.hear(to, &Message::Wrote(ask));
        }
        assert!(matches!(node.outcome(), Some(Outcome::Found(Some(_)))), "moves: {moves}");
    }
}

#[test]
fn a_version_that_all_others_refuse_as_far_ahead_is_nowhere_and_has_failed() {
    let mut node = Node::new();
    node.set(b"k", b"v");
    for (to, ask) in node.writes() {
        assert_eq!(node.outcome(), None);
        node.hear(to, &Message::Refused(ask, Why::Ahead));
    }
    assert_eq!(node.outcome(), Some(Outcome::Failed(Failure::Clock)));
    let hash = node.locate(b"k");
    assert!(node.store.entries_mut().raw(hash, b"k").is_none(), "not even here");
}

/// Somebody's clock was set while it was sent for the second time: what was refused first may be stored now, or the
/// other way about.
#[test]
fn a_version_that_was_sent_twice_and_refused_may_be_there() {
    let mut node = Node::new();
    node.set(b"k", b"v");
    let first = node.writes();
    node.wait(100);
    assert_eq!(node.writes().len(), 2, "the silent are asked again");
    for (to, ask) in first {
        node.hear(to, &Message::Refused(ask, Why::Ahead));
    }
    assert!(matches!(node.outcome(), Some(Outcome::Unknown { .. })));
}

#[test]
fn a_node_with_a_wrong_clock_makes_no_versions_and_does_all_else() {
    let mut node = Node::new();
    let wall = node.now.wall;
    // It was an hour ahead for a moment.
    node.store.entries_mut().mint(wall + 3_600_000);
    node.shards.set_quarantined(node.now, &mut node.store, true, 60_000);
    node.set(b"k", b"v");
    assert_eq!(node.outcome(), Some(Outcome::Failed(Failure::Clock)));
    let hash = node.locate(b"k");
    let delete = Operation::Delete { key: (hash, b"k"), level: Level::Quorum };
    node.shards.begin(node.now, &mut node.store, TOKEN, delete, &mut node.out);
    assert_eq!(node.outcome(), Some(Outcome::Failed(Failure::Clock)));
    let change = Changed { hash, key: (*b"k").into(), value: None, expires_at: 0, version: None };
    let commit = Operation::Commit {
        changes: vec![change],
        level: Level::Quorum,
        ordered: false,
        deadline: node.now.mono + 1000,
    };
    node.shards.begin(node.now, &mut node.store, TOKEN, commit, &mut node.out);
    assert_eq!(node.outcome(), Some(Outcome::Failed(Failure::Clock)));
    assert!(node.writes().is_empty());
    let ordered = (0..).map(|n: u32| node.locate(n.to_string().as_bytes()));
    let placement = |hash| node.shards.view().placement_of(hash).orderer();
    let own = ordered.clone().find(|&hash| placement(hash) == Some(NodeNo(1))).unwrap();
    assert!(matches!(node.shards.orderer(node.now, own), Err(Failure::NoOrderer { .. })));
    let shard = node.shards.view().shard(own);
    let epoch = node.shards.view().map.placement(shard).epoch;
    let ask = Ask { op: 1, shard, epoch, left_ms: 1000 };
    node.hear(NodeNo(2), &Message::Order(ask, own, b"request"));
    assert!(node.shards.take_orders().is_empty());
    // Its clock is a minute behind: what others write now is ahead of it by as much.
    for (ahead, stored) in [(60_400, true), (70_000, false)] {
        let key = ahead.to_string().into_bytes();
        let hash = node.locate(&key);
        let version = Version { hlc: gridkv_engine::hlc::Hlc::at(wall + ahead), node: 2 };
        let entry = Entry { key: &key, value: b"v", version, expires_at: 0, tombstone: false };
        let shard = node.shards.view().shard(hash);
        let ask = Ask { op: 1, shard, epoch: node.shards.view().map.placement(shard).epoch, left_ms: 1000 };
        node.hear(NodeNo(2), &Message::Write(ask, Stored { hash, entry }));
        assert_eq!(node.store.entries_mut().raw(hash, &key).is_some(), stored);
    }
    node.out.clear_sends();
    let read = Operation::Read { key: (hash, b"k"), level: Level::One };
    node.shards.begin(node.now, &mut node.store, TOKEN, read, &mut node.out);
    assert_eq!(node.outcome(), Some(Outcome::Found(None)));
    node.shards.set_quarantined(node.now, &mut node.store, false, 0);
    assert!(node.store.entries_mut().mint(wall).hlc.millis() <= wall + 501, "what it makes now is taken by others");
    node.set(b"k", b"v");
    assert_eq!(node.writes().len(), 2);
    assert!(node.shards.orderer(node.now, own).is_ok());
}

/// The rest of the cluster may have given up this node and filled another from what is acknowledged since.
#[test]
fn a_node_that_is_cut_off_begins_no_write_that_one_copy_is_enough_for() {
    for (w, level) in [(2, Level::One), (2, Level::Exactly(1)), (1, Level::Quorum)] {
        let mut map = three();
        (map.quorums.w, map.quorums.r) = (w, 4 - w);
        let mut node = Node::with(map);
        node.alive(&[1, 2]);
        node.shards.set_isolated(true);
        node.set_at(b"k", b"v", level);
        assert!(matches!(node.outcome(), Some(Outcome::Failed(Failure::NoQuorum { .. }))), "{level:?}");
        let hash = node.locate(b"k");
        for ordered in [false, true] {
            let orderer = (0..).map(|n: u32| n.to_string().into_bytes()).find(|key| {
                let placement = node.shards.view().placement_of(node.store.locate(key));
                placement.orderer() == Some(NodeNo(1))
            });
            let key = orderer.unwrap();
            let changes = vec![Changed {
                hash: node.locate(&key),
                key: key.clone().into(),
                value: Some(b"v".to_vec()),
                expires_at: 0,
                version: None,
            }];
            let commit = Operation::Commit { changes, level, ordered, deadline: node.now.mono + 1000 };
            node.shards.begin(node.now, &mut node.store, TOKEN, commit, &mut node.out);
            assert!(matches!(node.outcome(), Some(Outcome::Failed(Failure::NoQuorum { .. }))), "{level:?} {ordered}");
        }
        assert!(node.writes().is_empty() && node.store.is_empty() && node.hints() == 0);
        // Two that have it are more than this node alone.
        node.set_at(b"k", b"v", Level::Exactly(2));
        let (to, ask) = node.writes()[0];
        node.hear(to, &Message::Wrote(ask));
        assert!(matches!(node.outcome(), Some(Outcome::Written { .. })));
        assert!(node.store.entries_mut().raw(hash, b"k").is_some());
    }
}

/// The rest of the cluster may have given up this node and filled another from what is acknowledged since.
#[test]
fn a_node_that_is_cut_off_answers_no_read_that_one_copy_is_enough_for() {
    let mut map = three();
    (map.quorums.w, map.quorums.r) = (3, 1);
    let mut node = Node::with(map);
    node.alive(&[1, 2]);
    for (isolated, refused) in [(false, false), (true, true)] {
        node.shards.set_isolated(isolated);
        for level in [Level::One, Level::Quorum, Level::Exactly(1)] {
            node.read(b"k", level);
            let outcome = node.outcome().expect("it has a copy");
            assert_eq!(matches!(outcome, Outcome::Failed(Failure::NoQuorum { .. })), refused, "{level:?}");
        }
        let keys = [(node.locate(b"k"), b"k".as_slice())];
        node.prepare(TOKEN, &keys, 0, Level::Quorum);
        assert_eq!(matches!(node.outcome(), Some(Outcome::Failed(Failure::NoQuorum { .. }))), refused);
    }
    node.read(b"k", Level::Exactly(2));
    assert_eq!(node.reads().len(), 1, "two of three: one of those that would be asked elsewhere");
    let mut map = three();
    map.quorums = crate::quorum::Quorums { n: 1, w: 1, r: 1 };
    map.placements.iter_mut().for_each(|placement| placement.replicas.truncate(1));
    let mut node = Node::with(map);
    node.shards.set_isolated(true);
    let own = (0..).map(|n: u32| n.to_string().into_bytes());
    let own = own.into_iter().find(|key| {
        let hash = node.store.locate(key);
        node.shards.view().placement_of(hash).names(NodeNo(1))
    });
    let own = own.unwrap();
    node.read(&own, Level::Quorum);
    assert_eq!(node.outcome(), Some(Outcome::Found(None)), "nobody else ever had it");
    node.set(&own, b"v");
    assert!(matches!(node.outcome(), Some(Outcome::Written { .. })));
}

#[test]
fn what_was_reported_as_refused_is_not_kept_for_a_replica_that_is_away() {
    // Node 3 goes away after it has refused, or was away from the start.
    for (away_first, why, failure) in [
        (false, Why::Ahead, Failure::Clock),
        (true, Why::Ahead, Failure::Clock),
        (false, Why::Full, Failure::Full),
        (true, Why::Full, Failure::Full),
    ] {
        let mut node = Node::new();
        if away_first {
            node.alive(&[1, 2]);
        }
        node.set(b"k", b"v");
        for (to, ask) in node.writes().into_iter().rev() {
            assert_eq!(node.outcome(), None);
            node.hear(to, &Message::Refused(ask, why));
            if to == NodeNo(3) {
                node.alive(&[1, 2]);
            }
        }
        assert_eq!(node.outcome(), Some(Outcome::Failed(failure)), "{why:?}, away first: {away_first}");
        assert_eq!(node.hints(), 0, "it would appear later");
        let hash = node.locate(b"k");
        assert!(node.store.entries_mut().raw(hash, b"k").is_none());
    }
}

#[test]
fn a_command_of_which_one_key_was_written_and_one_refused_says_so() {
    let mut map = three();
    let [(here, key), (there, other)] = {
        let node = Node::new();
        let located = |key: &'static [u8]| (node.shards.view().shard(node.locate(key)), key);
        [located(b"a"), located(b"b")]
    };
    assert_ne!(here, there);
    // Of the second one's shard all other copies are out of reach.
    for (replica, no) in map.placements[there.index()].replicas.iter_mut().zip([1, 8, 9]) {
        replica.node = NodeNo(no);
    }
    let mut node = Node::with(map);
    let change = |key: &[u8]| Changed {
        hash: node.locate(key),
        key: key.into(),
        value: Some(b"v".to_vec()),
        expires_at: 0,
        version: None,
    };
    let changes = vec![change(key), change(other)];
    let commit = Operation::Commit { changes, level: Level::Quorum, ordered: false, deadline: node.now.mono + 1000 };
    node.shards.begin(node.now, &mut node.store, TOKEN, commit, &mut node.out);
    assert_eq!(node.outcome(), None);
    let (to, ask) = node.writes()[0];
    node.hear(to, &Message::Wrote(ask));
    let failure = Failure::NoQuorum { shard: there.0, have: 1, need: 2 };
    assert_eq!(node.outcome(), Some(Outcome::Part(failure)));
}

#[test]
fn what_somebody_has_is_kept_for_those_that_are_away() {
    let mut node = Node::new();
    node.alive(&[1, 2]);
    node.set(b"k", b"v");
    assert_eq!(node.hints(), 0, "nobody has it yet");
    let (to, ask) = node.writes()[0];
    node.hear(to, &Message::Wrote(ask));
    assert!(matches!(node.outcome(), Some(Outcome::Written { .. })));
    assert_eq!(node.hints(), 1);
}

#[test]
fn long_hints_leave_a_few_at_a_time() {
    let mut limits = Limits::default();
    limits.hints.bytes_under_way = 25_000;
    let mut node = Node::within(three(), limits);
    node.alive(&[1, 2]);
    for key in 0..10 {
        node.set(&[key], &[7; 10_000]);
        let (to, ask) = node.writes()[0];
        node.hear(to, &Message::Wrote(ask));
    }
    node.shards.on_alive(node.now, &mut node.store, [1, 2, 3].map(NodeNo).into(), &mut node.out);
    for expected in [3, 3, 3, 1] {
        node.wait(100);
        node.wait(100);
        let sent = node.writes();
        assert_eq!(sent.len(), expected);
        sent.into_iter().for_each(|(to, ask)| node.hear(to, &Message::Wrote(ask)));
    }
    assert_eq!(node.shards.stats().hints.delivered, 10);
}

/// One that may have stored it went away: that the other has no room does not make it a refusal.
#[test]
fn a_write_that_one_replica_has_no_room_for_and_another_may_have_is_unknown() {
    let mut node = Node::new();
    node.set(b"k", b"v");
    let sent = node.writes();
    node.hear(NodeNo(2), &Message::Refused(sent[0].1, Why::Full));
    node.alive(&[1, 2]);
    assert_eq!(node.outcome(), None);
    node.wait(1000);
    assert!(matches!(node.outcome(), Some(Outcome::Unknown { .. })));
    assert_ne!(node.hints(), 0);
}

#[test]
fn values_that_reads_hold_and_commands_that_wait_are_counted() {
    let mut limits = Limits::default();
    limits.coordinator.bytes = 1000;
    let mut node = Node::within(three(), limits);
    let big = |key| {
        let version = Version { hlc: gridkv_engine::hlc::Hlc::at(1_000_000_000), node: 2 };
        Entry { key, value: &[7; 600], version, expires_at: 0, tombstone: false }
    };
    node.store.merge(big(b"k"), node.now.wall).unwrap();
    let answer = |node: &mut Node, asked: Vec<(NodeNo, Ask)>| {
        let hash = node.locate(b"k");
        for (to, ask) in asked {
            let entry = Entry { key: &[], value: &[], ..big(b"k") };
            node.hear(to, &Message::Found(ask, Some(Stored { hash, entry }), false));
        }
    };
    let keys = [(node.locate(b"k"), b"k".as_slice())];
    let prepare = |node: &mut Node, payload| {
        node.prepare(TOKEN + 1, &keys, payload, Level::Quorum);
    };
    let busy = Some(Outcome::Failed(Failure::Busy));
    // While a replica is slow, each read holds its copy of the value.
    node.read(b"k", Level::Quorum);
    let slow = node.reads();
    assert_eq!((slow.len(), node.outcome()), (1, None));
    node.read(b"k", Level::Quorum);
    assert_eq!(node.outcome(), busy);
    node.shards.invariants();
    node.out.clear_sends();
    answer(&mut node, slow);
    assert!(matches!(node.outcome(), Some(Outcome::Found(Some(_)))));
    node.shards.invariants();
    // Alone it may be as large as it is: the command, and then what it finds.
    prepare(&mut node, 2000);
    let slow = node.reads();
    assert_eq!((slow.len(), node.out.take_done()), (1, Vec::new()));
    node.set(b"other", b"v");
    assert_eq!(node.outcome(), busy);
    node.shards.invariants();
    answer(&mut node, slow);
    assert!(matches!(node.out.take_done()[..], [(_, Outcome::Ready(_))]));
    node.shards.invariants();
    node.set(b"other", b"v");
    assert_eq!((node.writes().len(), node.outcome()), (2, None), "all of it was given back");
}

/// They are here, so no read of them waits for anybody: it is done before it is weighed.
#[test]
fn values_found_for_a_command_are_counted_as_they_come() {
    let mut limits = Limits::default();
    limits.coordinator.bytes = 1000;
    let mut node = Node::within(three(), limits);
    let version = Version { hlc: gridkv_engine::hlc::Hlc::at(1_000_000_000), node: 2 };
    for key in [b"j", b"k"] {
        let entry = Entry { key, value: &[7; 600], version, expires_at: 0, tombstone: false };
        node.store.merge(entry, node.now.wall).unwrap();
    }
    let keys = [b"j", b"k"].map(|key| (node.locate(key), key.as_slice()));
    let prepare = |node: &mut Node| {
        node.prepare(TOKEN + 1, &keys, 0, Level::One);
        node.shards.invariants();
        node.out.take_done().pop().map(|(_, outcome)| outcome)
    };
    assert!(matches!(prepare(&mut node), Some(Outcome::Ready(_))), "alone it may be as large as it is");
    node.read(b"k", Level::Quorum);
    assert_eq!(node.outcome(), None, "it holds its copy of the value");
    assert_eq!(prepare(&mut node), Some(Outcome::Failed(Failure::Busy)));
}

/// An MGET of 4096 large values once made a node hold all of them.
#[test]
fn one_command_reads_a_bounded_number_of_bytes() {
    for level in [Level::One, Level::Quorum] {
        let mut limits = Limits::default();
        (limits.coordinator.bytes, limits.coordinator.found_bytes) = (1000, 1000);
        let mut node = Node::within(three(), limits);
        let version = Version { hlc: gridkv_engine::hlc::Hlc::at(1_000_000_000), node: 2 };
        let names = [b"a", b"b", b"c", b"d"];
        for key in names {
            node.store
                .merge(Entry { key, value: &[7; 600], version, expires_at: 0, tombstone: false }, node.now.wall)
                .unwrap();
        }
        let keys = names.map(|key| (node.locate(key), key.as_slice()));
        node.prepare(TOKEN, &keys, 0, level);
        let asked = node.reads();
        assert!(asked.len() <= 2, "the other keys are not read: {asked:?}");
        for (to, ask) in asked {
            let entry = Entry { key: &[], value: &[], version, expires_at: 0, tombstone: false };
            node.hear(to, &Message::Found(ask, Some(Stored { hash: keys[0].0, entry }), false));
        }
        assert_eq!(node.outcome(), Some(Outcome::Failed(Failure::TooLarge { mib: 0 })), "{level:?}");
        node.shards.invariants();
    }
}

/// In between another orderer may have written what is newer, and the write-back of what is old reaches a quorum just
/// as well.
#[test]
fn a_read_that_wrote_back_reads_again_when_its_shard_has_changed() {
    let before = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
    let mut node = Node::with(before.clone());
    node.alive(&[1, 2, 3, 4]);
    let version = Version { hlc: gridkv_engine::hlc::Hlc::at(1_000_000_000), node: 2 };
    let entry = Entry { key: b"k", value: b"v", version, expires_at: 0, tombstone: false };
    node.store.merge(entry, node.now.wall).unwrap();
    let keys = [(node.locate(b"k"), b"k".as_slice())];
    node.prepare(TOKEN, &keys, 0, Level::Quorum);
    let (to, ask) = node.reads()[0];
    node.hear(to, &Message::Found(ask, None, false));
    assert_eq!(node.sent(|message| matches!(message, Message::Write(..))).len(), 2, "it writes back");
    let begin = Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) };
    let map = Arc::new(step_all(&before, begin));
    node.shards.on_map(node.now, &mut node.store, map, NodeNo(1), &mut node.out);
    let sent = node.sent(|message| matches!(message, Message::Write(..) | Message::Read(..)));
    assert_eq!(sent.len(), 1, "it asks again and writes nothing");
    node.shards.invariants();
    assert_eq!(node.outcome(), None);
}

/// The orderer was at work when this node was cut off and heard of another map of the shard: it asked "again", as if it
/// were a read, and told its client that nothing was done.
#[test]
fn a_command_that_was_forwarded_is_unknown_until_its_answer_whatever_this_node_hears_of_the_map() {
    let mut map = three();
    map.placements.iter_mut().for_each(|placement| placement.replicas.rotate_left(1));
    let mut node = Node::with(map);
    node.alive(&[1, 2, 3]);
    let hash = node.locate(b"k");
    assert_eq!(node.shards.orderer(node.now, hash), Ok(NodeNo(2)));
    for answers in [true, false] {
        let forward = Operation::Forward { hash, request: b"INCR", to: NodeNo(2), deadline: node.now.mono + 2100 };
        node.shards.begin(node.now, &mut node.store, TOKEN, forward, &mut node.out);
        let (to, ask) = node.sent(|message| matches!(message, Message::Order(..)))[0];
        assert_eq!(ask.left_ms, 2000, "the orderer has to end before, so that its answer comes in time");
        node.shards.set_isolated(true);
        let mut map = (*node.shards.view().map).clone();
        map.epoch += 1;
        let shard = node.shards.view().shard(hash).index();
        map.placements[shard].epoch = map.epoch;
        node.shards.on_map(node.now, &mut node.store, Arc::new(map), NodeNo(1), &mut node.out);
        node.wait(1000);
        assert_eq!(node.outcome(), None);
        if answers {
            node.hear(to, &Message::Ordered(ask, b"1"));
            assert_eq!(node.outcome(), Some(Outcome::Ordered(b"1".to_vec())));
        } else {
            node.wait(60_000);
            assert!(matches!(node.outcome(), Some(Outcome::Unknown { .. })));
        }
    }
}

/// In the first seconds of a cluster each shard changes several times. The write of an `INCR` or `SET NX` that met such
/// a change was told as unknown at once, with most of its time left.
#[test]
fn a_write_of_the_orderer_goes_on_in_the_next_map_if_it_orders_there_too() {
    let orders = |node: &Node| node.shards.orderer(node.now, node.locate(b"k")) == Ok(NodeNo(1));
    for (skips, goes_on) in [(0, true), (1, false)] {
        let mut map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
        map.placements.iter_mut().for_each(|p| p.replicas.sort_by_key(|r| r.node));
        let mut node = Node::with(map.clone());
        assert!(orders(&node));
        commit(&mut node);
        assert_eq!(node.writes().len(), 2);
        map.epoch += skips;
        let map = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(2)) });
        node.shards.on_map(node.now, &mut node.store, Arc::new(map), NodeNo(1), &mut node.out);
        assert!(orders(&node));
        if !goes_on {
            // In a map that this node has not seen another one may have ordered.
            assert!(matches!(node.outcome(), Some(Outcome::Unknown { .. })));
            continue;
        }
        let (to, ask) = *node.writes().iter().find(|(to, _)| *to == NodeNo(3)).expect("it is of both sets");
        node.hear(to, &Message::Wrote(ask));
        assert_eq!(node.outcome(), Some(Outcome::Committed));
    }
}

/// A command that a quorum has stored is done, even if its version is far ahead of the orderer's clock by the time of
/// the last answer. Its client would otherwise repeat it.
#[test]
fn a_command_is_done_although_the_clock_is_set_back_before_its_last_answer() {
    let mut map = three();
    map.placements.iter_mut().for_each(|p| p.replicas.sort_by_key(|r| r.node));
    let mut node = Node::with(map);
    commit(&mut node);
    let (to, ask) = node.writes()[0];
    assert_eq!(node.outcome(), None);
    node.now.wall -= 3_600_000;
    node.hear(to, &Message::Wrote(ask));
    assert_eq!(node.outcome(), Some(Outcome::Committed));
}

fn commit(node: &mut Node) {
    let (hash, deadline) = (node.locate(b"k"), node.now.mono + 1000);
    let change = Changed { hash, key: b"k"[..].into(), value: Some(b"1".to_vec()), expires_at: 0, version: None };
    let commit = Operation::Commit { changes: vec![change], level: Level::Quorum, ordered: true, deadline };
    node.shards.begin(node.now, &mut node.store, TOKEN, commit, &mut node.out);
}

fn with_first(node: &mut Node, first: u16) {
    let map = Arc::new(step_all(&node.shards.view().map.clone(), Transition::First { node: NodeNo(first) }));
    node.shards.on_map(node.now, &mut node.store, map, NodeNo(1), &mut node.out);
}

/// In each planned restart some clients read `UNKNOWN` for increments that had been done.
#[test]
fn the_last_write_of_an_orderer_is_acknowledged_when_the_next_one_has_it() {
    for (takes_it, outcome) in [(true, Outcome::Committed), (false, Outcome::Unknown { have: 2, need: 2 })] {
        let mut map = three();
        map.placements.iter_mut().for_each(|p| p.replicas.sort_by_key(|r| r.node));
        let mut node = Node::with(map);
        commit(&mut node);
        node.writes();
        with_first(&mut node, 2);
        let sent = node.sent(|_| true);
        let (&(heir, inherit), &(other, write)) = match &sent[..] {
            [write, inherit] => (inherit, write),
            _ => panic!("{sent:?}"),
        };
        assert_eq!((heir, other), (NodeNo(2), NodeNo(3)));
        node.hear(other, &Message::Wrote(write));
        assert_eq!(node.outcome(), None, "a quorum has it, but the next orderer may not see it");
        node.hear(heir, &if takes_it { Message::Wrote(inherit) } else { Message::Refused(inherit, Why::NotHere) });
        assert_eq!(node.outcome(), Some(outcome));
        node.shards.invariants();
    }
}

#[test]
fn a_new_orderer_takes_the_writes_of_the_last_one_until_it_writes_itself() {
    let mut map = three();
    map.placements.iter_mut().for_each(|placement| placement.replicas.rotate_left(1));
    let mut node = Node::with(map);
    let hash = node.locate(b"k");
    let shard = node.shards.view().shard(hash);
    let inherits = |node: &mut Node, from: u16| {
        let epoch = node.shards.view().map.placement(shard).epoch;
        let version = Version { hlc: gridkv_engine::hlc::Hlc::at(node.now.wall), node: from };
        let entry = Entry { key: b"k", value: b"1", version, expires_at: 0, tombstone: false };
        let ask = Ask { op: 1 << 32, shard, epoch, left_ms: 900 };
        node.out.clear_sends();
        node.hear(NodeNo(from), &Message::Inherit(ask, Stored { hash, entry }));
        !node.sent(|message| matches!(message, Message::Wrote(_))).is_empty()
    };
    assert!(!inherits(&mut node, 2), "node 2 orders still");
    with_first(&mut node, 1);
    assert!(matches!(node.shards.orderer(node.now, hash), Err(Failure::NoOrderer { .. })), "it waits a moment");
    assert!(!inherits(&mut node, 3), "node 3 has ordered nothing");
    assert!(inherits(&mut node, 2));
    node.wait(50);
    assert_eq!(node.shards.orderer(node.now, hash), Ok(NodeNo(1)));
    assert!(inherits(&mut node, 2));
    commit(&mut node);
    assert!(!inherits(&mut node, 2), "a command has written without it");
}

#[test]
fn whoever_is_silent_is_asked_until_the_time_is_over() {
    let mut node = Node::new();
    node.set(b"k", b"v");
    node.writes();
    let mut asked = 0;
    for _ in 0..99 {
        node.wait(10);
        asked += node.writes().len();
    }
    assert_eq!((asked, node.outcome()), (6, None), "both of them, after 100, 300 and 700 ms");
}

/// A link to a node that came a moment ago may not stand yet.
#[test]
fn a_command_that_did_not_leave_for_its_orderer_has_not_run() {
    let mut map = three();
    map.placements.iter_mut().for_each(|placement| placement.replicas.rotate_left(1));
    let mut node = Node::with(map);
    let hash = node.locate(b"k");
    let forward = Operation::Forward { hash, request: b"INCR", to: NodeNo(2), deadline: node.now.mono + 1000 };
    node.shards.begin(node.now, &mut node.store, TOKEN, forward, &mut node.out);
    let (_, ask) = node.sent(|message| matches!(message, Message::Order(..)))[0];
    node.shards.on_unsent(node.now, &mut node.store, ask.op, &mut node.out);
    assert!(matches!(node.outcome(), Some(Outcome::Failed(Failure::NoOrderer { .. }))));

    node.set(b"k", b"v");
    let (_, ask) = node.writes()[0];
    node.shards.on_unsent(node.now, &mut node.store, ask.op, &mut node.out);
    node.wait(BEHIND_MS);
    assert_eq!(node.writes().len(), 2, "what was written is sent again soon");
}

/// Node 1, whose shards the nodes 4, 2 and 3 have.
fn without_a_copy() -> Node {
    let map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
    let leave = Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) };
    let steps = [leave, Transition::ReadNew, Transition::Finish];
    let mut node = Node::with(steps.into_iter().fold(map, |map, step| step_all(&map, step)));
    node.alive(&[1, 2, 3, 4]);
    node
}

/// Reads a counter, of which the replicas that answer have these values. Returns its value, and how many were asked.
fn read_counter(node: &mut Node, level: Level, values: &[(u16, u8)]) -> (u8, usize) {
    node.out.clear_sends();
    node.read(b"k", level);
    let mut asked = 0;
    loop {
        for (to, ask) in node.reads() {
            asked += 1;
            let Some(&(_, value)) = values.iter().find(|(no, _)| *no == to.0) else { continue };
            let version = Version { hlc: gridkv_engine::hlc::Hlc::at(999_999_000 + u64::from(value)), node: 2 };
            let entry = Entry { key: b"", value: &[value], version, expires_at: 0, tombstone: false };
            node.hear(to, &Message::Found(ask, Some(Stored { hash: node.locate(b"k"), entry }), true));
        }
        match node.outcome() {
            Some(Outcome::Found(found)) => return (found.map_or(0, |found| found.bytes[0]), asked),
            Some(other) => panic!("{other:?}"),
            None => node.wait(10),
        }
    }
}

#[test]
fn a_read_at_one_does_not_go_back_when_its_replica_fails() {
    for alive in [&[1, 2, 3][..], &[1, 2, 3, 4]] {
        let node = &mut without_a_copy();
        assert_eq!(read_counter(node, Level::One, &[(4, 11), (2, 5), (3, 11)]), (11, 1));
        node.alive(alive);
        assert_eq!(read_counter(node, Level::One, &[(2, 5), (3, 11)]).0, 11);
        assert_eq!(read_counter(node, Level::One, &[(2, 12), (3, 12)]).0, 12);
        node.alive(&[1, 2, 3, 4]);
        assert_eq!(read_counter(node, Level::One, &[(4, 11), (2, 12), (3, 12)]), (12, 3));
        node.wait(crate::leaderless::read_sources::DOUBT_MS);
        assert_eq!(read_counter(node, Level::One, &[(4, 12)]), (12, 1));
    }
}

#[test]
fn a_read_at_one_does_not_go_back_behind_a_read_at_all() {
    let node = &mut Node::new();
    assert_eq!(read_counter(node, Level::All, &[(2, 11), (3, 11)]), (11, 2));
    assert_eq!(read_counter(node, Level::One, &[]), (11, 0));

    let node = &mut without_a_copy();
    assert_eq!(read_counter(node, Level::All, &[(4, 5), (2, 11), (3, 11)]), (11, 3));
    assert!(matches!(node.writes()[..], [(NodeNo(4), _)]));
}

#[test]
fn the_delete_of_an_absent_key_tells_the_orderer_and_does_not_depend_on_it() {
    for answers in [true, false] {
        let mut map = three();
        map.placements.iter_mut().for_each(|placement| placement.replicas.reverse());
        let mut node = Node::with(map);
        let delete = Operation::Delete { key: (node.locate(b"k"), b"k"), level: Level::One };
        node.shards.begin(node.now, &mut node.store, TOKEN, delete, &mut node.out);
        let sent = node.sent(|message| matches!(message, Message::Read(.., true)));
        assert_eq!((sent.len(), sent[0].0, node.outcome()), (1, NodeNo(3), None));
        match answers {
            true => node.hear(NodeNo(3), &Message::Found(sent[0].1, None, false)),
            false => node.wait(EXTRAS_MS),
        }
        assert_eq!(node.outcome(), Some(Outcome::Deleted(false)));
    }
}

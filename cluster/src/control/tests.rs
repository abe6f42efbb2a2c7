//! Several control planes on a simulated network: messages take a millisecond, unless links are cut.

mod abstention;
mod failover;
mod first_node;
mod forks;
mod health_poll;
mod losses;
mod numbers;

use std::collections::{BTreeMap, BinaryHeap};
use std::net::SocketAddr;

use super::joining::JOIN_ALONE;
use super::*;
use crate::health::HealthPoll;
use crate::map::Stage;
use crate::map::testing::candidate;
use crate::quorum::Quorums;
use crate::register::{self, RegisterMessage};
use crate::{membership, planner};

enum What {
    Datagram(SocketAddr, Vec<u8>),
    Message(Vec<u8>),
}

struct Arrival {
    at: Millis,
    seq: u64,
    to: SocketAddr,
    what: What,
}

impl PartialEq for Arrival {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.seq) == (other.at, other.seq)
    }
}
impl Eq for Arrival {}
impl PartialOrd for Arrival {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Arrival {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.at, other.seq).cmp(&(self.at, self.seq))
    }
}

#[derive(Default)]
struct World {
    now: Millis,
    seq: u64,
    nodes: BTreeMap<SocketAddr, Control>,
    disks: BTreeMap<NodeId, Remembered>,
    network: BinaryHeap<Arrival>,
    events: Vec<(NodeId, ClusterEvent)>,
    cut: Vec<(SocketAddr, SocketAddr)>,
    /// The percentage of packets that are lost from one node to another. A message then comes late.
    loss: BTreeMap<(SocketAddr, SocketAddr), u64>,
    /// No link between nodes stands.
    datagrams_only: bool,
    /// Nodes whose disks have failed, so that they do not vote.
    mute: BTreeSet<SocketAddr>,
    /// Nodes whose links announce a program of the oldest version.
    old: BTreeSet<SocketAddr>,
    /// The version at which a cluster is founded.
    first_version: Option<u16>,
    /// The results of operators' orders.
    results: Vec<Result<(), String>>,
    /// The results of health polls, and the nodes whose drivers owe a report.
    health_polls: Vec<HealthPoll>,
    wants_health: Vec<SocketAddr>,
    /// By how much clocks are ahead.
    ahead: BTreeMap<SocketAddr, i64>,
    /// What the cores of each node were told about its clock.
    quarantined: BTreeMap<SocketAddr, (bool, Millis)>,
}

const QUORUMS: Quorums = Quorums { n: 3, w: 2, r: 2 };

fn founder() -> Start {
    Start::Found(NewCluster { cluster: 77, seed: 5, shards: 32, quorums: QUORUMS, replication: Default::default() })
}

fn seeds() -> Start {
    Start::Join(vec![candidate(1, 0).peer])
}

fn settings(start: Start, about: Candidate) -> ControlSettings {
    let (membership, planner) = (membership::MembershipSettings::default(), planner::PlannerSettings::default());
    ControlSettings { start, shards: 32, about, membership, planner }
}

impl World {
    fn clock(&self) -> Now {
        Now { mono: self.now, wall: 1_000_000 + self.now }
    }

    fn clock_of(&self, at: SocketAddr) -> Now {
        let Now { mono, wall } = self.clock();
        Now { mono, wall: wall.saturating_add_signed(self.ahead.get(&at).copied().unwrap_or(0)) }
    }

    fn start(&mut self, n: u16, boot: u64, start: Start) {
        self.start_as(candidate(n, boot), start);
    }

    fn start_as(&mut self, about: Candidate, start: Start) {
        let seed = about.id.0 as u64 * 1000 + about.boot;
        let settings = settings(start, about.clone());
        let remembered = self.disks.entry(about.id).or_default().clone();
        let mut control = Control::new(settings, remembered, seed);
        control.found_at(self.first_version);
        self.nodes.insert(about.peer, control);
    }

    fn kill(&mut self, n: u16) {
        self.nodes.remove(&candidate(n, 0).peer);
    }

    fn push(&mut self, from: SocketAddr, to: SocketAddr, what: What) {
        let waits = self.datagrams_only && matches!(what, What::Message(_)) && from != to;
        if !self.cut.contains(&(from, to)) && !waits {
            self.seq += 1;
            let chance = xxhash_rust::xxh3::xxh3_64(&self.seq.to_le_bytes()) % 100;
            let is_lost = self.loss.get(&(from, to)).is_some_and(|percent| chance < *percent);
            if !is_lost || matches!(what, What::Message(_)) {
                self.network.push(Arrival { at: self.now + if is_lost { 20 } else { 1 }, seq: self.seq, to, what });
            }
        }
    }

    /// Performs the requests of a node. Its cores adopt and fill at once.
    fn act(&mut self, at: SocketAddr, mut out: ControlOutput) {
        for (to, bytes) in out.datagrams.drain(..) {
            self.push(at, to, What::Datagram(at, bytes));
        }
        for (to, bytes) in out.messages.drain(..) {
            self.push(at, to, What::Message(bytes));
        }
        let id = self.nodes[&at].about().id;
        if self.mute.contains(&at) {
            out.disk.clear();
        }
        for Disk { voter, then } in out.disk.drain(..) {
            if let Some(bytes) = voter {
                let disk = self.disks.get_mut(&id).unwrap();
                disk.voter = register::slots::decode_state(&bytes).unwrap();
            }
            if let Some((to, bytes)) = then {
                self.push(at, to, What::Message(bytes));
            }
        }
        self.results.extend(out.proposed.drain(..).map(|(_, result)| result.map_err(|why| why.to_string())));
        self.health_polls.extend(out.health_polls.drain(..).map(|(_, health_poll)| health_poll));
        self.wants_health.extend(out.wants_health.then_some(at));
        self.events.extend(out.events.drain(..).map(|event| (id, event)));
        if let Some(quarantined) = out.quarantined {
            self.quarantined.insert(at, quarantined);
        }
        let now = self.clock_of(at);
        if let Some((map, me)) = out.adopt.take() {
            self.disks.get_mut(&id).unwrap().map = Some((*map).clone());
            let control = self.nodes.get_mut(&at).unwrap();
            control.on_adopted(now, map.epoch);
            let reports = |p: &crate::map::Placement| p.is_filling(me) || p.primary == me && p.stage == Stage::ReadNew;
            for (shard, placement) in map.placements.iter().enumerate().filter(|(_, p)| reports(p)) {
                control.on_filled(now, shard as u16, placement.epoch);
            }
        }
        if let Some((leader, order)) = out.hand_over.take() {
            let (shards, mut out) = (order.terms.iter().map(|it| it.shard).collect(), ControlOutput::default());
            self.nodes[&at].on_handed_over(leader, HandOverReport { sent: order.sent, shards }, &mut out);
            self.act(at, out);
        }
        if out.ends_clients {
            let mut out = ControlOutput::default();
            self.nodes.get_mut(&at).unwrap().on_answered(&mut out);
            self.act(at, out);
        }
        self.nodes[&at].invariants();
    }

    fn run_until(&mut self, deadline: Millis, mut done: impl FnMut(&World) -> bool) -> bool {
        let end = self.now + deadline;
        while self.now < end {
            if done(self) {
                return true;
            }
            let timers = self.nodes.values().filter_map(Control::next_deadline).min().unwrap_or(end);
            let arrivals = self.network.peek().map_or(end, |arrival| arrival.at);
            self.now = timers.min(arrivals).max(self.now).min(end);
            while self.network.peek().is_some_and(|arrival| arrival.at <= self.now) {
                let Arrival { to, what, .. } = self.network.pop().unwrap();
                let now = self.clock_of(to);
                let Some(control) = self.nodes.get_mut(&to) else { continue };
                let mut out = ControlOutput::default();
                match what {
                    What::Datagram(from, bytes) => control.on_datagram(now, from, &bytes, &mut out),
                    What::Message(bytes) => {
                        let is_old = Envelope::decode(&bytes).is_ok_and(|sent| self.old.contains(&sent.sender.peer));
                        control.on_peer_message(
                            now,
                            if is_old { OLDEST_VERSION } else { HIGHEST_VERSION },
                            &bytes,
                            &mut out,
                        );
                    }
                }
                self.act(to, out);
            }
            let due = self.nodes.iter().filter(|(_, c)| c.next_deadline().is_some_and(|at| at <= self.now));
            let due: Vec<_> = due.map(|(at, _)| *at).collect();
            for at in due {
                let mut out = ControlOutput::default();
                let now = self.clock_of(at);
                self.nodes.get_mut(&at).unwrap().on_deadline(now, &mut out);
                self.act(at, out);
            }
        }
        done(self)
    }

    /// Whether all nodes have the same map, in which every shard has `copies` serving replicas.
    fn at_rest(&self, nodes: usize, copies: usize) -> bool {
        let mut maps = self.nodes.values().map(|control| control.map());
        let Some(Some(first)) = maps.next() else { return false };
        let same = maps.all(|map| map.is_some_and(|map| map.epoch == first.epoch));
        let alive = self.nodes.values().all(|control| control.alive().len() == nodes && control.me() != NodeNo(0));
        let full = first
            .placements
            .iter()
            .all(|p| p.stage == Stage::Normal && p.replicas.len() == copies && p.replicas.iter().all(|r| !r.filling));
        same && alive && full && first.present().count() == nodes && first.next_voters.is_empty()
    }

    /// Orders an upgrade at node 1, and waits for its result.
    fn upgrade(&mut self) -> Result<(), String> {
        let (at, now, mut out) = (candidate(1, 0).peer, self.clock(), ControlOutput::default());
        self.nodes.get_mut(&at).unwrap().upgrade(now, 1, &mut out);
        self.act(at, out);
        assert!(self.run_until(10_000, |world| !world.results.is_empty()));
        self.results.remove(0)
    }

    fn has_version(&self, version: u16) -> bool {
        self.nodes.values().all(|control| control.map().is_some_and(|map| map.version == version))
    }

    fn three(&mut self) {
        self.start(1, 1, founder());
        self.start(2, 1, seeds());
        self.start(3, 1, seeds());
        let voters = |world: &World| world.nodes.values().filter_map(Control::map).all(|map| map.voters.len() == 3);
        assert!(self.run_until(60_000, |world| world.at_rest(3, 3) && voters(world)), "{:?}", self.nodes);
    }
}

#[test]
fn three_nodes_become_a_cluster_with_three_copies_and_three_voters() {
    let mut world = World::default();
    world.three();
    let map = world.nodes.values().next().unwrap().map().unwrap().clone();
    assert_eq!((map.cluster, map.voters.len()), (77, 3));
    assert!(world.now < 15_000, "it took {} ms", world.now);
}

#[test]
fn a_killed_node_comes_back_as_another_incarnation_and_is_filled() {
    let mut world = World::default();
    world.three();
    world.kill(2);
    let gone = |world: &World| world.nodes.values().all(|control| control.alive().len() == 2);
    assert!(world.run_until(10_000, gone), "its death is noticed");
    world.start(2, 2, seeds());
    assert!(world.run_until(30_000, |world| world.at_rest(3, 3)), "{:?}", world.nodes);
    let map = world.nodes.values().next().unwrap().map().unwrap();
    let incarnation = map.life_of(NodeId(2)).unwrap();
    assert_eq!((incarnation.about.boot, incarnation.seat.0 <= 3, incarnation.no.0 > 3), (2, true, true));
}

#[test]
fn a_founder_that_restarts_finds_its_cluster_again() {
    let mut world = World::default();
    world.three();
    world.kill(1);
    assert!(world.run_until(10_000, |world| world.nodes.values().all(|control| control.alive().len() == 2)));
    world.start(1, 2, founder());
    assert!(world.run_until(30_000, |world| world.at_rest(3, 3)), "{:?}", world.nodes);
}

#[test]
fn a_dead_node_is_replaced_and_told_so_when_it_returns() {
    let mut world = World::default();
    world.three();
    world.start(4, 1, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)));
    // Node 3 is cut off for a minute, but runs all the time.
    let cut = candidate(3, 0).peer;
    let others: Vec<_> = world.nodes.keys().copied().filter(|at| *at != cut).collect();
    world.cut = others.iter().flat_map(|&at| [(at, cut), (cut, at)]).collect();
    let replaced = |world: &World| {
        let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
        map.life_of(NodeId(3)).is_none() && map.placements.iter().all(|p| p.replicas.iter().all(|r| !r.filling))
    };
    assert!(world.run_until(90_000, replaced), "the others go on without it");
    world.cut.clear();
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)), "{:?}", world.nodes);
    assert!(world.events.contains(&(NodeId(3), ClusterEvent::Expelled)));
}

#[test]
fn another_cluster_and_another_shard_count_are_refused_with_a_reason() {
    let mut world = World::default();
    world.three();
    let other = Map::create(78, 0, 32, QUORUMS, candidate(9, 1));
    world.disks.insert(NodeId(9), Remembered { map: Some(other), ..Remembered::default() });
    world.start(9, 2, seeds());
    let refused =
        |world: &World| world.events.iter().any(|(id, e)| *id == NodeId(9) && matches!(e, ClusterEvent::Refused(_)));
    assert!(world.run_until(5_000, refused));
    let Some((_, ClusterEvent::Refused(text))) =
        world.events.iter().find(|(_, e)| matches!(e, ClusterEvent::Refused(_)))
    else {
        unreachable!()
    };
    assert!(text.contains("cluster 000000000000004d"), "{text}");
    let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
    assert!(map.life_of(NodeId(9)).is_none());
}

#[test]
fn a_second_process_with_a_nodes_id_is_refused_and_a_node_that_moved_is_not() {
    for lives in [true, false] {
        let mut world = World::default();
        world.three();
        if !lives {
            world.kill(2);
        }
        // A process with a copy of its directory, at another address.
        let elsewhere = Candidate { peer: candidate(8, 0).peer, ..candidate(2, 2) };
        world.start_as(elsewhere.clone(), seeds());
        let refused = |world: &World| {
            world.events.iter().any(|(_, e)| matches!(e, ClusterEvent::Refused(why) if why.contains("another process")))
        };
        let admitted = |world: &World| world.nodes[&elsewhere.peer].me() != NodeNo(0);
        assert!(world.run_until(30_000, |world| refused(world) || admitted(world)), "{:?}", world.nodes);
        assert_eq!((refused(&world), admitted(&world)), (lives, !lives));
        if lives {
            assert_ne!(world.nodes[&candidate(2, 0).peer].me(), NodeNo(0), "the first goes on");
            assert!(
                !world.events.iter().any(|(_, e)| matches!(e, ClusterEvent::Duplicate { .. } | ClusterEvent::Expelled))
            );
        }
    }
}

#[test]
fn a_later_incarnation_that_only_gossip_knows_ends_a_node_unless_it_had_the_same_address() {
    for is_former in [true, false] {
        let mut world = World::default();
        world.three();
        let (node, boot) = (candidate(2, 0), 1 << 40);
        let other = membership::Identity::new(node.id, boot, if is_former { node.peer } else { candidate(8, 0).peer });
        let teller = *world.nodes[&candidate(1, 0).peer].membership().unwrap().identity();
        let mut out = MembershipOutput::default();
        Membership::new(77, other, Default::default(), 1).join(world.clock(), [teller], &mut out);
        for (to, bytes) in out.datagrams() {
            world.push(other.peer, to, What::Datagram(other.peer, bytes));
        }
        let ends = |world: &World| world.events.iter().any(|(_, e)| matches!(e, ClusterEvent::Duplicate { .. }));
        let is_back = |world: &World| {
            let control = &world.nodes[&node.peer];
            control.about().boot > boot && control.me() != NodeNo(0)
        };
        assert!(world.run_until(60_000, |world| ends(world) || is_back(world)));
        assert_eq!((is_back(&world), ends(&world)), (is_former, !is_former));
    }
}

#[test]
fn an_upgrade_needs_an_answer_with_the_new_version_from_every_member() {
    let mut world = World { first_version: Some(OLDEST_VERSION), ..World::default() };
    world.old.insert(candidate(3, 0).peer);
    world.three();
    let refusal = world.upgrade().unwrap_err();
    assert!(refusal.contains("an older program runs on member 3 (10.0.0.3:7380)"), "{refusal}");
    world.old.clear();
    world.kill(3);
    let refusal = world.upgrade().unwrap_err();
    assert!(refusal.contains("no answer from member 3") && world.has_version(OLDEST_VERSION), "{refusal}");
    world.start(3, 2, seeds());
    assert!(world.run_until(30_000, |world| world.at_rest(3, 3)));
    let begun = world.now;
    assert_eq!(world.upgrade(), Ok(()));
    assert!(world.run_until(100, |world| world.has_version(HIGHEST_VERSION)) && world.now < begun + 100);
    assert_eq!(world.upgrade(), Ok(()), "once more");
}

#[test]
fn an_old_program_that_joins_during_an_upgrade_is_refused_or_stops_it() {
    let mut upgraded = BTreeSet::new();
    for lead_ms in [0, 2, 4, 8, 16, 32, 64, 128, 2000] {
        let mut world = World { first_version: Some(OLDEST_VERSION), ..World::default() };
        world.three();
        let at = candidate(4, 0).peer;
        world.old.insert(at);
        world.start(4, 1, Start::Join(vec![candidate(2, 0).peer]));
        world.run_until(lead_ms, |_| false);
        let is_upgraded = world.upgrade().is_ok();
        let is_refused = |world: &World| {
            let says_why = |e: &ClusterEvent| matches!(e, ClusterEvent::Refused(why) if why.contains("newer program"));
            world.events.iter().any(|(_, event)| says_why(event))
        };
        assert!(world.run_until(10_000, |world| is_refused(world) || world.nodes[&at].me() != NodeNo(0)));
        let map = world.nodes[&candidate(2, 0).peer].map().unwrap();
        assert_eq!(
            (map.version == HIGHEST_VERSION, map.life_of(NodeId(4)).is_none()),
            (is_upgraded, is_upgraded),
            "{lead_ms} ms"
        );
        upgraded.insert(is_upgraded);
    }
    assert_eq!(upgraded.len(), 2, "both orders occur: {upgraded:?}");
}

#[test]
fn an_old_program_that_returns_to_an_upgraded_cluster_is_refused_at_its_first_message() {
    let mut world = World { first_version: Some(OLDEST_VERSION), ..World::default() };
    world.three();
    assert_eq!(world.upgrade(), Ok(()));
    world.old.insert(candidate(3, 0).peer);
    // Without a majority no admission is even proposed.
    world.kill(2);
    world.start(3, 2, seeds());
    world.mute.insert(candidate(3, 0).peer);
    assert!(world.run_until(10, |world| matches!(world.events.last(), Some((NodeId(3), ClusterEvent::Refused(_))))));
}

#[test]
fn a_former_member_with_an_old_program_gets_a_map_that_it_can_read_and_that_no_member_takes_from_it() {
    let mut world = World { first_version: Some(OLDEST_VERSION), ..World::default() };
    world.three();
    world.run_until(5000, |_| false);
    let [first, lagging, old] = [1, 2, 3].map(|n| candidate(n, 0).peer);
    let (now, before) = (world.clock(), world.nodes[&first].map().unwrap().clone());
    let upgraded = Map { version: HIGHEST_VERSION, ..before.apply(&MapChange::Lose(NodeNo(3))).unwrap() };
    let mut deliver = |from: SocketAddr, highest, body, to: SocketAddr| {
        let (bytes, mut out) = (world.nodes[&from].incarnation.envelope(body), ControlOutput::default());
        world.nodes.get_mut(&to).unwrap().on_peer_message(now, highest, &bytes, &mut out);
        out
    };
    assert!(deliver(lagging, HIGHEST_VERSION, Body::Map(upgraded.encode()), first).adopt.is_some());
    let answers = deliver(old, OLDEST_VERSION, Body::ClockAsked { sent: 1 }, first).messages;
    let Body::Map(farewell) = Envelope::decode(&answers[0].1).unwrap().body else { panic!("no map") };
    assert_eq!((answers.len(), Map::version_of(&farewell)), (1, Some(OLDEST_VERSION)));
    assert!(deliver(first, HIGHEST_VERSION, Body::Map(farewell.clone()), old).events.contains(&ClusterEvent::Expelled));
    assert!(deliver(old, OLDEST_VERSION, Body::Map(farewell), lagging).adopt.is_none(), "it is no chosen map");
}

#[test]
fn a_cluster_is_founded_at_the_highest_version_that_all_founders_speak() {
    use crate::map::ReplicationMode::{Leaderless, Log};
    for (has_old, expected) in [(false, (HIGHEST_VERSION, Leaderless)), (true, (OLDEST_VERSION, Log))] {
        let mut world = World::default();
        world.old.extend(has_old.then_some(candidate(3, 0).peer));
        for n in 1..=3 {
            let new = NewCluster { cluster: n.into(), seed: 5, shards: 32, quorums: QUORUMS, replication: expected.1 };
            world.start(n, 1, Start::Agree { seeds: vec![candidate(1, 0).peer], expect: 3, new });
        }
        assert!(world.run_until(30_000, |world| world.nodes.values().all(|control| control.me() != NodeNo(0))));
        let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
        assert_eq!((map.version, map.replication), expected);
    }
}

/// The program of the seed speaks the oldest version, or only an older one. Its greeting does not show the map's.
#[test]
fn a_node_asks_an_older_program_for_admission_only_after_a_map_that_it_can_read() {
    let mut world = World { first_version: Some(OLDEST_VERSION), ..World::default() };
    world.three();
    let (now, seed) = (world.clock(), &world.nodes[&candidate(1, 0).peer].incarnation);
    let invitation = seed.envelope(Body::JoinAgain { boot: 1, ticket: message::Ticket { boot: 1, at: 1 } });
    let older = OLDEST_VERSION - 1;
    for (highest, version) in [(OLDEST_VERSION, OLDEST_VERSION), (OLDEST_VERSION, older), (older, older)] {
        let mut joiner = Control::new(settings(seeds(), candidate(4, 1)), Remembered::default(), 5);
        let map = seed.envelope(Body::Map(Map { version, ..Map::clone(seed.map().unwrap()) }.encode()));
        let outputs = [&invitation, &map, &invitation].map(|bytes| {
            let mut out = ControlOutput::default();
            joiner.on_peer_message(now, highest, bytes, &mut out);
            out
        });
        let is_join = |(_, bytes): &(_, Vec<u8>)| matches!(Envelope::decode(bytes).unwrap().body, Body::Join { .. });
        assert_eq!(outputs.each_ref().map(|out| out.messages.iter().any(is_join)), [false, false, version > older]);
        let refusal = ClusterEvent::Refused(OLDER_CLUSTER.to_owned());
        assert_eq!(outputs.iter().any(|out| out.events.contains(&refusal)), version == older);
    }
}

#[test]
fn an_operator_drains_a_node() {
    let mut world = World::default();
    world.three();
    world.start(4, 1, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)));
    let at = candidate(1, 0).peer;
    let no = world.nodes[&at].map().unwrap().life_of(NodeId(4)).unwrap().no;
    let mut out = ControlOutput::default();
    let now = world.clock();
    world.nodes.get_mut(&at).unwrap().propose(now, 1, MapChange::Drain(no, true), &mut out);
    world.act(at, out);
    let drained = |world: &World| {
        let map = world.nodes[&at].map().unwrap();
        map.placements.iter().all(|p| !p.names(no) && p.stage == Stage::Normal)
    };
    assert!(world.run_until(120_000, drained), "{:?}", world.nodes);
}

#[test]
fn seeds_that_moved_are_found_where_they_are_now() {
    let mut world = World::default();
    world.start(1, 1, founder());
    let at = candidate(2, 0).peer;
    world.start(2, 1, Start::Join(vec![candidate(9, 0).peer]));
    world.start(3, 1, Start::Join(Vec::new()));
    assert!(!world.run_until(5_000, |world| world.nodes[&at].me() != NodeNo(0)), "nobody is there");
    let now = world.clock();
    for n in [2, 3] {
        world.nodes.get_mut(&candidate(n, 0).peer).unwrap().set_seeds(now, vec![candidate(1, 0).peer]);
    }
    assert!(world.run_until(60_000, |world| world.at_rest(3, 3)), "{:?}", world.nodes);
}

#[test]
fn shards_that_move_and_shards_at_risk_are_told() {
    let mut world = World::default();
    world.three();
    let told = |world: &World| -> Vec<ClusterEvent> {
        let is = |event: &&(NodeId, ClusterEvent)| {
            event.0 == NodeId(1) && !matches!(event.1, ClusterEvent::Map(_) | ClusterEvent::Up(_))
        };
        world.events.iter().filter(is).map(|(_, event)| event.clone()).collect()
    };
    let added: usize = told(&world)
        .iter()
        .map(|event| if let ClusterEvent::Moved { copies, .. } = event { copies.len() } else { 0 })
        .sum();
    assert_eq!(added, 64, "two more copies of each of 32 shards");
    assert!(!told(&world).iter().any(|event| matches!(event, ClusterEvent::AtRisk(_))), "growing is no risk");
    world.events.clear();
    world.kill(2);
    world.kill(3);
    assert!(world.run_until(30_000, |world| told(world).contains(&ClusterEvent::AtRisk(32))), "{:?}", world.nodes);
    world.events.clear();
    world.start(2, 2, seeds());
    world.start(3, 2, seeds());
    assert!(world.run_until(60_000, |world| told(world).contains(&ClusterEvent::AtRisk(0))), "{:?}", world.events);
}

#[test]
fn a_node_whose_clock_is_wrong_is_quarantined_and_orders_nothing_until_it_is_mended() {
    for ahead in [10_000, -10_000] {
        let mut world = World::default();
        world.three();
        let at = candidate(3, 0).peer;
        let orders = |world: &World| {
            let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
            let no = map.life_of(NodeId(3)).unwrap().no;
            map.placements.iter().filter(|p| p.orderer() == Some(no)).count()
        };
        assert!(world.run_until(20_000, |world| orders(world) > 5), "orderers are spread");
        assert!(world.run_until(10_000, |world| world.quarantined.len() == 3), "they are asked every few seconds");
        assert!(world.quarantined.values().all(|told| *told == (false, 0)), "that it is right is said, too");
        world.ahead.insert(at, ahead);
        assert!(world.run_until(10_000, |world| world.nodes[&at].clock().0), "it notices");
        assert!(world.run_until(10_000, |world| orders(world) == 0), "others order");
        world.run_until(10_000, |_| false);
        assert_eq!(orders(&world), 0, "it is given no more");
        let told = world.quarantined[&at];
        assert_eq!((told.0, told.1 / 100), (true, if ahead < 0 { 99 } else { 0 }), "{told:?}");
        let other = &world.nodes[&candidate(1, 0).peer];
        assert_eq!((other.clock().0, other.clock().1 / 100), (false, 99));
        let apart = |(id, event): &(NodeId, ClusterEvent)| {
            matches!(event, ClusterEvent::ClocksApart { node, ahead_ms }
                if (*id, *node) == (NodeId(1), NodeId(3)) && ahead_ms.signum() == i64::signum(ahead))
        };
        assert_eq!(world.events.iter().filter(|event| apart(event)).count(), 1, "told once");
        world.ahead.clear();
        assert!(world.run_until(10_000, |world| orders(world) > 5), "{:?}", world.nodes[&at].clock());
        assert_eq!(world.quarantined[&at], (false, 0));
        let of_others = |(id, event): &(NodeId, ClusterEvent)| {
            *id != NodeId(3) && matches!(event, ClusterEvent::Quarantined { .. })
        };
        assert!(!world.events.iter().any(of_others), "nobody else ever was");
        let turns: Vec<bool> = world
            .events
            .iter()
            .filter_map(|(id, event)| match event {
                ClusterEvent::Quarantined { quarantined, .. } if *id == NodeId(3) => Some(*quarantined),
                _ => None,
            })
            .collect();
        assert_eq!(turns, [true, false]);
    }
}

#[test]
fn of_two_nodes_whose_clocks_differ_nobody_knows_who_is_wrong() {
    let mut world = World::default();
    world.start(1, 1, founder());
    world.start(2, 1, seeds());
    world.ahead.insert(candidate(2, 0).peer, 3_600_000);
    let told = |world: &World, no| {
        world.events.iter().any(|(id, event)| *id == NodeId(no) && matches!(event, ClusterEvent::ClocksApart { .. }))
    };
    assert!(world.run_until(60_000, |world| world.at_rest(2, 2)));
    assert!(world.run_until(10_000, |world| told(world, 1) && told(world, 2)), "both say so");
    world.quarantined.clear();
    world.run_until(20_000, |_| false);
    assert!(world.quarantined.is_empty(), "neither is right, neither is wrong");
    world.ahead.clear();
    assert!(world.run_until(10_000, |world| world.quarantined.len() == 2), "now both are right");
}

#[test]
fn a_machine_that_was_replaced_has_no_vote() {
    let mut world = World::default();
    world.three();
    // Another node at the address of node 2, without its data, is asked for the promises of its predecessor.
    let at = candidate(2, 0).peer;
    let about = Candidate { id: NodeId(22), ..candidate(2, 9) };
    let settings = settings(seeds(), about);
    let mut newcomer = Control::new(settings, Remembered::default(), 5);
    let asks = &world.nodes[&candidate(1, 0).peer];
    let seat = asks.map().unwrap().life_of(NodeId(2)).unwrap().seat;
    let ballot = register::Ballot { counter: 99, node: NodeNo(1), incarnation: 1 };
    let body = Body::Register { to: seat, from: NodeNo(1), message: RegisterMessage::Prepare { ballot } };
    let bytes = asks.incarnation.envelope(body);
    let (now, mut out) = (world.clock(), ControlOutput::default());
    newcomer.on_message(now, &bytes, &mut out);
    assert!(out.disk.is_empty(), "it promises nothing");
    // The node that has the seat answers.
    world.nodes.get_mut(&at).unwrap().on_message(now, &bytes, &mut out);
    assert!(out.disk.iter().any(|step| step.voter.is_some() && step.then.is_some()));
}

/// A node that was asked for admission was paused for long. Meanwhile another machine got the address of the
/// asking one. Admitting the first machine now would end the incarnation of the second.
#[test]
fn who_asked_long_ago_is_not_admitted() {
    let mut world = World::default();
    world.three();
    let (asked, first) = (candidate(1, 0).peer, candidate(4, 1));
    let about = first.clone();
    let settings = settings(seeds(), about);
    let (now, mut out) = (world.clock(), ControlOutput::default());
    let mut newcomer = Control::new(settings, Remembered::default(), 5);
    newcomer.on_deadline(now, &mut out);
    let (to, bytes) = out.messages.remove(0);
    assert_eq!(to, asked);
    out = ControlOutput::default();
    world.nodes.get_mut(&asked).unwrap().on_message(now, &bytes, &mut out);
    let again = |(_, bytes): &(SocketAddr, Vec<u8>)| {
        matches!(Envelope::decode(bytes), Ok(Envelope { body: Body::JoinAgain { .. }, .. })).then(|| bytes.clone())
    };
    let ticket = out.messages.iter().find_map(again).expect("a ticket");
    out = ControlOutput::default();
    newcomer.on_message(now, &ticket, &mut out);
    let late = out.messages.remove(0).1;

    world.start_as(Candidate { id: NodeId(44), ..first }, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)), "{:?}", world.nodes);
    for bytes in [bytes, late] {
        world.push(asked, asked, What::Message(bytes));
        assert!(!world.run_until(10_000, |_| false) && world.at_rest(4, 3));
    }
    assert!(world.nodes[&asked].map().unwrap().life_of(NodeId(4)).is_none());
    assert!(!world.events.contains(&(NodeId(44), ClusterEvent::Expelled)));
}

/// A copy of a node's directory looks like the original, but the incarnation that is already there can be recognised.
#[test]
fn a_copy_of_a_nodes_directory_does_not_end_its_incarnation() {
    let mut world = World::default();
    world.three();
    // It knows the map and the others, but does not hear from them at first, so it proposes its own admission.
    let there = candidate(9, 0).peer;
    let members = [1, 2, 3].map(|n| candidate(n, 0).peer);
    world.cut = members.iter().map(|&at| (at, there)).collect();
    world.start_as(Candidate { peer: there, ..candidate(2, 7) }, seeds());
    assert!(!world.run_until(6_000, |_| false));
    assert!(world.nodes[&there].joining.rounds() > JOIN_ALONE, "it has tried");
    world.cut.clear();
    let refused = |world: &World| {
        let told = |(id, event): &(NodeId, ClusterEvent)| *id == NodeId(2) && matches!(event, ClusterEvent::Refused(_));
        world.events.iter().any(told)
    };
    assert!(world.run_until(30_000, refused), "{:?}", world.nodes[&there]);
    let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
    let incarnation = map.life_of(NodeId(2)).unwrap();
    assert_eq!((incarnation.about.boot, incarnation.about.peer), (1, candidate(2, 0).peer));
    assert!(!world.events.contains(&(NodeId(2), ClusterEvent::Expelled)));
}

/// Other nodes still know the address of a machine that used to belong to them.
#[test]
fn a_node_comes_to_the_cluster_of_its_seeds_and_to_no_other() {
    let mut world = World::default();
    world.three();
    let theirs = world.nodes[&candidate(1, 0).peer].incarnation.envelope(Body::MapWanted);
    let map = world.nodes[&candidate(1, 0).peer].map().unwrap().clone();
    let told = world.nodes[&candidate(1, 0).peer].incarnation.envelope(Body::Map(map.encode()));
    let settings = settings(Start::Join(vec![candidate(8, 0).peer]), candidate(4, 1));
    let mut newcomer = Control::new(settings, Remembered::default(), 5);
    let (now, mut out) = (world.clock(), ControlOutput::default());
    newcomer.on_deadline(now, &mut out);
    out = ControlOutput::default();
    for bytes in [&theirs, &told] {
        newcomer.on_message(now, bytes, &mut out);
    }
    assert!(newcomer.map().is_none() && out.messages.is_empty() && newcomer.incarnation.cluster() == 0, "{out:?}");
}

/// Many nodes start at once after a power cut, and propose before they know their seats.
#[test]
fn no_two_incarnations_make_the_same_ballot() {
    let ballot = |n: u16, boot: u64| {
        let about = candidate(n, boot);
        let map = Map::create(77, 5, 32, QUORUMS, candidate(1, 1));
        let settings = settings(seeds(), about);
        let remembered = Remembered { map: Some(map), ..Remembered::default() };
        let mut control = Control::new(settings, remembered, 1);
        let wants = control.proposals.read(Now { mono: 0, wall: 0 });
        wants.into_iter().find_map(|want| match want {
            register::ProposerOutput::Send { message: RegisterMessage::Prepare { ballot }, .. } => Some(ballot),
            _ => None,
        })
    };
    assert!(ballot(2, 9).is_some());
    assert!(ballot(2, 9) != ballot(3, 9) && ballot(2, 9) != ballot(2, 10));
}

/// The node's map file is damaged, and there is no other node to ask.
#[test]
fn a_lone_node_knows_its_map_from_its_vote() {
    let mut world = World::default();
    world.start(1, 1, founder());
    assert!(world.run_until(10_000, |world| world.at_rest(1, 1)));
    world.kill(1);
    world.start(1, 2, founder());
    assert!(world.run_until(60_000, |world| world.at_rest(1, 1)), "{:?}", world.nodes);
    world.kill(1);
    world.disks.get_mut(&NodeId(1)).unwrap().map = None;
    world.start(1, 3, founder());
    assert!(world.run_until(60_000, |world| world.at_rest(1, 1)), "{:?}", world.nodes);
    let map = world.nodes[&candidate(1, 0).peer].map().unwrap();
    assert_eq!((map.cluster, map.life_of(NodeId(1)).unwrap().about.boot), (77, 3));
}

/// A node was frozen and given up. When it woke, it could reach nobody, and gossip took twenty seconds to say so,
/// because the node doubted itself. All that time it answered reads from its old copies.
#[test]
fn who_stood_still_is_isolated_until_it_knows_the_newest_map() {
    let mut world = World::default();
    world.three();
    let (at, others) = (candidate(3, 0).peer, [candidate(1, 0).peer, candidate(2, 0).peer]);
    let frozen = world.nodes.remove(&at).unwrap();
    world.run_until(60_000, |_| false);
    world.cut = others.iter().flat_map(|&other| [(at, other), (other, at)]).collect();
    world.nodes.insert(at, frozen);
    assert!(world.run_until(10, |world| world.nodes[&at].contact.cores_are_isolated()));
}

#[test]
fn a_node_that_was_only_busy_does_not_take_itself_for_cut_off() {
    for (busy_ms, is_cut_off) in [(0, true), (4000, false)] {
        let mut world = World::default();
        world.three();
        let at = candidate(3, 0).peer;
        let mut late = world.nodes.remove(&at).unwrap();
        world.run_until(4000, |_| false);
        late.on_own_stall(busy_ms);
        let mut out = ControlOutput::default();
        late.on_deadline(world.clock(), &mut out);
        assert_eq!(out.events.contains(&ClusterEvent::Isolated(true)), is_cut_off);
    }
}

/// An instance was admitted, was cut off before it heard of that, and was given up. It asked for ever under an
/// incarnation that was over: until it is a member, an instance ignores maps that do not name it.
#[test]
fn an_instance_that_was_given_up_before_it_heard_of_its_admission_joins_as_another_incarnation() {
    let mut world = World::default();
    world.three();
    let Start::Found(new) = founder() else { unreachable!() };
    world.start(4, 1, Start::Agree { seeds: vec![candidate(1, 0).peer], expect: 3, new });
    let at = candidate(4, 0).peer;
    assert!(world.run_until(10_000, |world| world.nodes[&at].joining.is_invited()));
    let map = world.nodes[&candidate(1, 0).peer].map().unwrap().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
    let (now, over) = (world.clock(), map.apply(&MapChange::Leave { incarnation: NodeNo(4), returns: true }).unwrap());
    let instance = world.nodes.get_mut(&at).unwrap();
    instance.learn(now, over, &mut ControlOutput::default());
    assert!(instance.about().boot > 1 && instance.map().is_none());
    assert!(world.run_until(30_000, |world| world.nodes[&at].me() != NodeNo(0)));
}

/// A node was given the only vote, and was killed before it had written that map. After its start it asked the former
/// voter for ever, which had left.
#[test]
fn a_node_that_has_just_become_the_only_voter_knows_it_after_a_crash() {
    let mut world = World::default();
    world.start(1, 1, founder());
    world.start(2, 1, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(2, 2)), "{:?}", world.nodes);
    [1, 2].into_iter().for_each(|node| world.kill(node));
    let disk = world.disks.get_mut(&NodeId(2)).unwrap();
    let joint = disk.map.as_ref().unwrap().apply(&MapChange::Voters(vec![NodeNo(2)])).unwrap();
    let ballot = register::Ballot { counter: 9, node: NodeNo(1), incarnation: 1 };
    let accepted = Some((ballot, joint.apply(&MapChange::VotersDone).unwrap().encode()));
    disk.voter = register::AcceptorState { promised: ballot, accepted };
    world.start(2, 2, seeds());
    assert!(world.run_until(60_000, |world| world.nodes.values().all(|node| node.me() != NodeNo(0))));
}

/// A node that was no member yet logged this error twice a second.
#[test]
fn a_node_that_waits_for_the_only_voter_says_so_once() {
    let mut world = World::default();
    (1..=2).for_each(|node| world.start(node, 1, if node == 1 { founder() } else { seeds() }));
    assert!(world.run_until(60_000, |world| world.at_rest(2, 2)), "{:?}", world.nodes);
    [1, 2].into_iter().for_each(|node| world.kill(node));
    world.start(2, 2, seeds());
    // As after any map that it hears of.
    world.nodes.values_mut().for_each(|node| node.leading.plan_at_time_zero());
    world.run_until(60_000, |_| false);
    assert_eq!(world.events.iter().filter(|(_, event)| matches!(event, ClusterEvent::Orphaned(_))).count(), 1);
}

/// A node counts from the number on its disk when it starts. Its incarnation was given up, it returned as another one,
/// and the process ended before that was on disk. This happened several times.
#[test]
fn no_two_processes_come_to_the_same_incarnation() {
    let after = |boot: u64, seed: u64, named: u64| {
        let settings = settings(seeds(), candidate(4, boot));
        let mut control = Control::new(settings, Remembered::default(), seed);
        let (now, mut out) = (Now { mono: 0, wall: 0 }, ControlOutput::default());
        match named {
            0 => control.rejoin(now, &mut out),
            named => {
                let first = Map::create(77, 5, 32, QUORUMS, candidate(1, 1));
                control.learn(now, first.apply(&MapChange::Admit(candidate(4, named))).unwrap(), &mut out);
            }
        }
        control.about().boot
    };
    assert!(after(5, 11, 0) > 5 + 1, "the next process is number 6");
    assert_ne!(after(5, 11, 0), after(6, 12, 0));
    assert!(after(5, 11, 100) > 100 + 1, "one that knows that map is number 101");
    assert_ne!(after(5, 11, 100), after(6, 12, 100));
    assert_eq!(after(5, 11, 5), 5, "that is this life");
    assert_eq!(after(5, 11, 3), 5);
}

/// The other process was seen once, and again much later. It was away in between, and nobody knew.
#[test]
fn who_was_taken_long_ago_is_not_refused_for_good() {
    let at = candidate(8, 0).peer;
    let refused = |times: &[Millis]| {
        let mut control = Control::new(settings(seeds(), candidate(4, 1)), Remembered::default(), 5);
        let mut out = ControlOutput::default();
        times.iter().for_each(|&mono| {
            control.joining.on_taken(Now { mono, wall: mono }, &control.incarnation, 1, at, &mut out)
        });
        control.joining.is_refused()
    };
    assert!(!refused(&[0, 10_500]));
    assert!(!refused(&[0, 500, 10_500, 13_000]));
    assert!(refused(&[0, 3000, 6000, 9000, 10_500]));
}

#[test]
fn a_copy_of_a_running_node_says_so_while_it_waits() {
    let mut control = Control::new(settings(seeds(), candidate(4, 1)), Remembered::default(), 5);
    let (now, at) = (Now::default(), candidate(8, 0).peer);
    control.joining.on_taken(now, &control.incarnation, 1, at, &mut ControlOutput::default());
    assert!(control.waits_for(now).is_some_and(|why| why.contains("another process with this node's id")));
}

/// The node got its new incarnation while its clock was an hour ahead. Then the clock was corrected, and the process
/// restarted.
#[test]
fn an_incarnation_that_began_with_a_wrong_clock_can_be_followed() {
    let mut world = World::default();
    world.three();
    world.start(4, 3_600_000, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)));
    world.kill(4);
    assert!(world.run_until(10_000, |world| world.nodes.values().all(|control| control.alive().len() == 3)));
    world.disks.insert(NodeId(4), Remembered::default());
    world.start(4, 2, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(4, 3)), "{:?}", world.nodes);
}

/// With `r` 1 it would read its old copies alone, although the others have given it up.
#[test]
fn who_was_cut_off_is_isolated_until_it_knows_the_newest_map() {
    let mut world = World::default();
    world.three();
    let cut = candidate(3, 0).peer;
    let others: Vec<_> = world.nodes.keys().copied().filter(|at| *at != cut).collect();
    world.cut = others.iter().flat_map(|&at| [(at, cut), (cut, at)]).collect();
    let is_told = |isolated| move |world: &World| world.events.contains(&(NodeId(3), ClusterEvent::Isolated(isolated)));
    assert!(world.run_until(20_000, is_told(true)));
    (world.datagrams_only, world.cut) = (true, Vec::new());
    assert!(world.run_until(20_000, |world| world.nodes[&cut].alive().len() == 3), "it sees the others again");
    assert!(!world.run_until(5_000, is_told(false)), "and nobody has said how the map is");
    world.datagrams_only = false;
    assert!(world.run_until(10_000, is_told(false)));
}

/// The same incarnation was given up, and the map still names it.
#[test]
fn a_lost_incarnation_that_began_with_a_wrong_clock_can_be_followed() {
    let mut world = World::default();
    world.three();
    world.kill(3);
    world.start(3, 3_600_000, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(3, 3)));
    world.kill(3);
    let (at, now, mut out) = (candidate(1, 0).peer, world.clock(), ControlOutput::default());
    let asked = world.nodes.get_mut(&at).unwrap();
    let incarnation = asked.map().unwrap().life_of(NodeId(3)).unwrap().no;
    asked.propose(now, 1, MapChange::Lose(incarnation), &mut out);
    world.act(at, out);
    let is_lost = |world: &World| world.nodes[&at].map().unwrap().life_of(NodeId(3)).is_none();
    assert!(world.run_until(10_000, is_lost));
    world.disks.insert(NodeId(3), Remembered::default());
    world.start(3, 2, seeds());
    assert!(world.run_until(60_000, |world| world.at_rest(3, 3)), "{:?}", world.events);
}

/// One of the future voters is alive, but does not vote, because its disk has failed.
#[test]
fn who_would_vote_and_is_silent_does_not_keep_the_rest_waiting() {
    let mut world = World::default();
    world.mute.insert(candidate(2, 0).peer);
    world.mute.insert(candidate(3, 0).peer);
    for (n, start) in [(1, founder()), (2, seeds()), (3, seeds())] {
        world.start(n, 1, start);
    }
    assert!(world.run_until(120_000, |world| world.at_rest(3, 3)), "{:?}", world.nodes);
    assert_eq!(world.nodes[&candidate(1, 0).peer].map().unwrap().voters.len(), 1);
}

/// The node stopped before its first map was on disk, and the map that it voted for was never chosen. It must
/// neither act on that map nor pass it on. But it knows from it which nodes to ask, although it was started
/// without seeds.
#[test]
fn what_a_voter_only_voted_for_is_no_map() {
    let mut world = World::default();
    world.three();
    world.kill(3);
    let chosen = world.nodes[&candidate(1, 0).peer].map().unwrap().clone();
    let voted = chosen.apply(&MapChange::Drain(NodeNo(1), true)).unwrap();
    let disk = world.disks.get_mut(&NodeId(3)).unwrap();
    disk.map = None;
    disk.voter.accepted = Some((register::Ballot { counter: 1, node: NodeNo(3), incarnation: 1 }, voted.encode()));
    let (alone, others) = (candidate(3, 0).peer, [candidate(1, 0).peer, candidate(2, 0).peer]);
    world.cut = others.iter().flat_map(|&at| [(at, alone), (alone, at)]).collect();
    world.start(3, 2, founder());
    assert!(!world.run_until(10_000, |world| world.nodes[&alone].map().is_some()), "nobody has told it a map");
    assert_eq!(world.nodes[&alone].proposals.chosen(), None);
    world.cut.clear();
    assert!(world.run_until(60_000, |world| world.at_rest(3, 3)), "{:?}", world.nodes);
    let map = world.nodes[&alone].map().unwrap();
    assert!(map.cluster == 77 && map.present().all(|m| m.standing == crate::map::Standing::Up), "{map:?}");
}

/// A machine is replaced while the nodes that it asked for admission are cut off. Its request must not reach the
/// map when they return: it would take the address away from the machine that has it now.
#[test]
fn a_request_to_be_admitted_does_not_outlive_its_time() {
    let mut world = World::default();
    world.three();
    let (alone, others) = (candidate(3, 0).peer, [candidate(1, 0).peer, candidate(2, 0).peer]);
    world.cut = others.iter().flat_map(|&at| [(at, alone), (alone, at)]).collect();
    // Requests of an operator keep the node busy, because it has no majority.
    for token in 0..5 {
        let (now, mut out) = (world.clock(), ControlOutput::default());
        let change = MapChange::Drain(NodeNo(2), token % 2 == 1);
        world.nodes.get_mut(&alone).unwrap().propose(now, token, change, &mut out);
        world.act(alone, out);
    }
    world.start(4, 1, Start::Join(vec![alone]));
    let joins = |waiter: &ProposalWaiter| matches!(waiter, ProposalWaiter::Joiner(..));
    assert!(world.run_until(10_000, |world| world.nodes[&alone].proposals.waiters().any(joins)));
    world.kill(4);
    assert!(!world.run_until(5_100, |_| false));
    let elsewhere = Candidate { peer: candidate(4, 0).peer, ..candidate(5, 1) };
    world.start_as(elsewhere, Start::Join(others.to_vec()));
    let at = candidate(4, 0).peer;
    assert!(world.run_until(30_000, |world| world.nodes[&at].me() != NodeNo(0)), "the others admit its successor");
    world.cut.clear();
    let idle = |world: &World| world.nodes[&alone].proposals.is_idle();
    assert!(world.run_until(60_000, |world| idle(world) && world.at_rest(4, 3)), "{:?}", world.nodes);
    let admitted =
        world.events.iter().filter(|(id, event)| *id == NodeId(5) && matches!(event, ClusterEvent::Admitted(_)));
    assert_eq!(admitted.count(), 1, "its life goes on");
}

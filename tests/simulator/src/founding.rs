//! Instances with one configuration that start together: whether they form one cluster, whatever goes wrong.
//!
//! They are real control planes without cores and data. The network loses, repeats and delays messages. During the
//! founding, instances are killed and return with a new identity, at the same or another address, and are cut off
//! from each other. The worst fault is made more frequent: the chosen founder dies, or is cut off, at that moment.
//! Seeds are names that are looked up: a lookup returns some of the addresses, or none at first.
//!
//! Checked: no node is admitted to a cluster while another cluster has a living member. All are members of one
//! cluster within [`IN_TIME`] after the last fault.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::rc::Rc;

use gridkv_cluster::control::{ClusterEvent, Control, ControlOutput, ControlSettings, NewCluster, Remembered, Start};
use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::map::{Candidate, NORMAL_WEIGHT};
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::register::slots;
use gridkv_cluster::{membership, planner};
use gridkv_engine::Millis;

use crate::random::Random;

/// Limit for forming a cluster after the last fault.
pub const IN_TIME: Millis = 40_000;
/// The longest time for which nodes are cut off from each other, and the least time between two such faults. A
/// node that is cut off for ten seconds looks like a dead one.
const CUT_MS: Millis = 9_000;
const WHOLE_MS: Millis = 2_000;
/// Length of the time with faults.
const FAULTS_MS: Millis = 25_000;
/// How long a node waits for its admission before its process ends.
const ADMISSION_MS: Millis = 60_000;

/// The result of a seed.
#[derive(Clone, Debug, Default)]
pub struct Founded {
    /// The failure, if there was one.
    pub violation: Option<String>,
    /// Time from the last fault until all were members.
    pub took: Millis,
    /// Number of instances.
    pub nodes: usize,
    /// Number of clusters that were founded, each after the end of the previous one.
    pub clusters: usize,
    /// Number of processes that died.
    pub kills: usize,
    /// The events, as text.
    pub story: Vec<String>,
}

#[derive(Clone, Debug)]
enum What {
    Datagram(SocketAddr, SocketAddr, Rc<Vec<u8>>),
    Message(SocketAddr, Rc<Vec<u8>>),
    Start(usize),
    /// Looks up the names of the seeds.
    LookUp(usize, u64),
    Kill(usize),
    Cut,
    Heal,
}

struct Slot {
    control: Option<Control>,
    address: SocketAddr,
    id: NodeId,
    disk: Remembered,
    incarnation: u64,
    started: Millis,
    /// The cluster that it is a member of.
    member: Option<u64>,
}

struct World {
    now: Millis,
    random: Random,
    slots: Vec<Slot>,
    queue: BinaryHeap<Reverse<(Millis, u64)>>,
    events: BTreeMap<u64, What>,
    next: u64,
    /// Nodes in different groups are cut off from each other.
    groups: Vec<u64>,
    /// The earliest time for the next cut.
    cut_from: Millis,
    loss: u64,
    repeated: u64,
    late: Millis,
    keeps: bool,
    moves: bool,
    partial: bool,
    cruel: bool,
    calm: bool,
    /// Clusters with several voters.
    grown: BTreeSet<u64>,
    found: Founded,
}

impl World {
    fn push(&mut self, after: Millis, what: What) {
        self.next += 1;
        self.events.insert(self.next, what);
        self.queue.push(Reverse((self.now + after, self.next)));
    }

    fn tell(&mut self, text: String) {
        self.found.story.push(format!("{:>6} ms  {text}", self.now));
    }

    fn at(&self, address: SocketAddr) -> Option<usize> {
        self.slots.iter().position(|slot| slot.address == address)
    }

    fn carry(&mut self, from: usize, to: SocketAddr, what: What) {
        let Some(target) = self.at(to) else { return };
        if self.groups[from] != self.groups[target] || self.random.chance(self.loss) {
            return;
        }
        for _ in 0..1 + u32::from(self.random.chance(self.repeated)) {
            let mut after = 1 + self.random.exponential(self.late);
            if !self.calm && self.random.chance(5) {
                after += self.random.below(5000);
            }
            self.push(after, what.clone());
        }
    }

    fn addresses(&mut self, of: usize) -> Vec<SocketAddr> {
        let (partial, early) = (self.partial, self.slots[of].started + 1000 > self.now);
        let all: Vec<SocketAddr> = self.slots.iter().map(|slot| slot.address).collect();
        all.into_iter().filter(|_| !partial || self.random.chance(if early { 300 } else { 600 })).collect()
    }

    fn start(&mut self, at: usize) {
        let seeds = self.addresses(at);
        let (cluster, seed) = (self.random.next().max(1), self.random.next());
        let count = self.slots.len();
        if !self.keeps {
            self.slots[at].id = NodeId(u128::from(self.random.next()));
            self.slots[at].disk = Remembered::default();
        }
        let slot = &mut self.slots[at];
        slot.incarnation += 1;
        slot.started = self.now;
        let peer = slot.address;
        let about = Candidate {
            id: slot.id,
            boot: 1_000_000 + self.now,
            peer,
            client: peer,
            core_ports: 0,
            cores: 1,
            zone: String::new(),
            weight: NORMAL_WEIGHT,
            storage: Default::default(),
        };
        let new = NewCluster {
            cluster,
            seed: 1,
            shards: 32,
            quorums: Quorums { n: 3, w: 2, r: 2 },
            replication: Default::default(),
        };
        let settings = ControlSettings {
            start: Start::Agree { seeds, expect: count, new },
            shards: 32,
            about,
            membership: membership::MembershipSettings::default(),
            planner: planner::PlannerSettings::default(),
        };
        slot.disk = std::mem::take(&mut slot.disk).if_founded(count, slot.id);
        slot.control = Some(Control::new(settings, slot.disk.clone(), seed));
        let incarnation = slot.incarnation;
        self.push(1000, What::LookUp(at, incarnation));
    }

    fn end(&mut self, at: usize, back: Millis) {
        let slot = &mut self.slots[at];
        if slot.control.take().is_none() {
            return;
        }
        slot.member = None;
        if self.moves {
            let [a, b, c, d] = match slot.address {
                SocketAddr::V4(v4) => v4.ip().octets(),
                SocketAddr::V6(_) => unreachable!("the world has IPv4"),
            };
            slot.address = ([a, b, c + 1, d], 7380).into();
        }
        self.found.kills += 1;
        self.push(back, What::Start(at));
    }

    fn clock(&self, at: usize) -> Now {
        Now { mono: self.now - self.slots[at].started, wall: 1_000_000 + self.now }
    }

    fn act(&mut self, at: usize, mut out: ControlOutput) {
        let own = self.slots[at].address;
        for (to, bytes) in out.datagrams.drain(..) {
            self.carry(at, to, What::Datagram(own, to, Rc::new(bytes)));
        }
        let mut messages = std::mem::take(&mut out.messages);
        for disk in out.disk.drain(..) {
            if let Some(bytes) = disk.voter {
                self.slots[at].disk.voter = slots::decode_state(&bytes).expect("a voter writes what it can read");
            }
            messages.extend(disk.then);
        }
        for (to, bytes) in messages {
            match to == own {
                true => self.push(0, What::Message(to, Rc::new(bytes))),
                false => self.carry(at, to, What::Message(to, Rc::new(bytes))),
            }
        }
        if let Some((map, me)) = out.adopt.take() {
            if map.voters.len() > 1 || map.next_voters.len() > 1 {
                self.grown.insert(map.cluster);
            }
            let now = self.clock(at);
            let slot = &mut self.slots[at];
            slot.disk.map = Some((*map).clone());
            let control = slot.control.as_mut().expect("it has just spoken");
            control.on_adopted(now, map.epoch);
            for (shard, placement) in map.placements.iter().enumerate().filter(|(_, p)| p.is_filling(me)) {
                control.on_filled(now, shard as u16, placement.epoch);
            }
        }
        for event in out.events {
            self.on_event(at, event);
        }
    }

    fn on_event(&mut self, at: usize, event: ClusterEvent) {
        match event {
            ClusterEvent::Founds { cluster, .. } => {
                self.found.clusters += 1;
                self.tell(format!("node {at} founds {cluster:016x}"));
                if self.cruel && self.now < FAULTS_MS {
                    let soon = self.random.below(30);
                    if self.random.chance(500) {
                        self.push(soon, What::Kill(at));
                    } else if self.now >= self.cut_from {
                        let groups = (0..self.slots.len()).map(|other| u64::from(other == at)).collect();
                        self.cut(groups);
                    }
                }
            }
            ClusterEvent::Admitted(no) => {
                let cluster = self.slots[at].control.as_ref().and_then(Control::map).map_or(0, |map| map.cluster);
                self.tell(format!("node {at} is member {no} of {cluster:016x}"));
                self.slots[at].member = Some(cluster);
                let other = self.slots.iter().position(|slot| slot.member.is_some_and(|other| other != cluster));
                if let Some(other) = other {
                    self.found.violation = Some(format!("two clusters: nodes {at} and {other}"));
                }
            }
            ClusterEvent::Refused(why) => {
                self.tell(format!("node {at} is refused: {why}"));
                self.end(at, 1000);
            }
            ClusterEvent::Orphaned(voter) if !self.keeps => {
                self.tell(format!("node {at} has lost the only voter, {voter}"));
                self.end(at, 1000);
            }
            ClusterEvent::Expelled => self.slots[at].member = None,
            _ => {}
        }
    }

    /// Whether a node may be killed. A cluster with several voters is founded, and has the rules of any other one:
    /// a node may only die while all votes are there.
    fn may_die(&self) -> bool {
        let maps = self.slots.iter().filter_map(|slot| slot.control.as_ref()?.map());
        let Some(map) = maps.max_by_key(|map| map.epoch).filter(|map| self.grown.contains(&map.cluster)) else {
            return true;
        };
        let votes = |seat: &NodeNo| {
            map.seated(*seat).is_some_and(|member| self.slots.iter().any(|slot| slot.id == member.about.id))
        };
        self.is_whole() && map.next_voters.is_empty() && map.voters.len() > 1 && map.voters.iter().all(votes)
    }

    fn cut(&mut self, groups: Vec<u64>) {
        self.tell(format!("cut into {groups:?}"));
        self.groups = groups;
        let long = self.random.within(100, CUT_MS);
        self.cut_from = self.now + long + WHOLE_MS;
        self.push(long, What::Heal);
    }

    fn is_whole(&self) -> bool {
        let first = self.slots[0].member;
        first.is_some() && self.slots.iter().all(|slot| slot.member == first && slot.control.is_some())
    }

    fn on_what(&mut self, what: What) {
        let mut out = ControlOutput::default();
        match what {
            What::Datagram(from, to, bytes) => {
                let Some(at) = self.at(to) else { return };
                let now = self.clock(at);
                let Some(control) = &mut self.slots[at].control else { return };
                control.on_datagram(now, from, &bytes, &mut out);
                self.act(at, out);
            }
            What::Message(to, bytes) => {
                let Some(at) = self.at(to) else { return };
                let now = self.clock(at);
                let Some(control) = &mut self.slots[at].control else { return };
                control.on_message(now, &bytes, &mut out);
                self.act(at, out);
            }
            What::Start(at) => self.start(at),
            What::LookUp(at, incarnation) => {
                if self.slots[at].incarnation == incarnation && self.slots[at].member.is_none() {
                    let (addresses, now) = (self.addresses(at), self.clock(at));
                    if let Some(control) = &mut self.slots[at].control {
                        control.set_seeds(now, addresses);
                    }
                    if now.mono > ADMISSION_MS {
                        self.tell(format!("node {at} gives up"));
                        return self.end(at, 1000);
                    }
                    self.push(1000, What::LookUp(at, incarnation));
                }
            }
            What::Kill(at) if !self.may_die() => {
                if self.now < FAULTS_MS {
                    self.push(1000, What::Kill(at));
                }
            }
            What::Kill(at) => {
                self.tell(format!("node {at} dies"));
                let back = self.random.within(50, 4000);
                self.end(at, back);
            }
            What::Cut if self.now < self.cut_from => {
                if self.now < FAULTS_MS {
                    self.push(1000, What::Cut);
                }
            }
            What::Cut => {
                let parts = self.random.within(2, 3);
                let groups = (0..self.slots.len()).map(|_| self.random.below(parts)).collect();
                self.cut(groups);
            }
            What::Heal => {
                self.groups.fill(0);
                self.tell("healed".to_owned());
            }
        }
    }

    fn step(&mut self, end: Millis) {
        let deadline = |slot: &Slot| Some(slot.started + slot.control.as_ref()?.next_deadline()?);
        let due = self.slots.iter().filter_map(deadline).min().unwrap_or(end);
        let queued = self.queue.peek().map_or(end, |Reverse((at, _))| *at);
        self.now = due.min(queued).max(self.now).min(end);
        while let Some(Reverse((at, number))) = self.queue.peek().copied()
            && at <= self.now
        {
            self.queue.pop();
            let what = self.events.remove(&number).expect("each event is queued once");
            self.on_what(what);
        }
        for at in 0..self.slots.len() {
            let now = self.clock(at);
            let Some(control) = &mut self.slots[at].control else { continue };
            if control.next_deadline().is_some_and(|due| due <= now.mono) {
                let mut out = ControlOutput::default();
                control.on_deadline(now, &mut out);
                control.invariants();
                self.act(at, out);
            }
        }
    }
}

/// Runs one seed. With `calm` there are no faults, but instances start up to a second apart.
pub fn run(seed: u64, calm: bool) -> Founded {
    let mut random = Random::new(seed, 77);
    let nodes = *random.pick(&[3, 3, 3, 4, 5, 5, 7]);
    let slot = |at: usize| Slot {
        control: None,
        address: ([10, 0, 0, at as u8 + 1], 7380).into(),
        id: NodeId(at as u128 + 1),
        disk: Remembered::default(),
        incarnation: 0,
        started: 0,
        member: None,
    };
    let mut world = World {
        now: 0,
        slots: (0..nodes).map(slot).collect(),
        queue: BinaryHeap::new(),
        events: BTreeMap::new(),
        next: 0,
        groups: vec![0; nodes],
        cut_from: 0,
        loss: if calm { 0 } else { *random.pick(&[0, 20, 100, 300]) },
        repeated: if calm { 0 } else { *random.pick(&[0, 100, 300]) },
        late: if calm { 1 } else { *random.pick(&[1, 5, 50]) },
        keeps: random.chance(250),
        moves: random.chance(500),
        partial: !calm && random.chance(500),
        cruel: !calm && random.chance(500),
        calm,
        grown: BTreeSet::new(),
        found: Founded { nodes, ..Founded::default() },
        random,
    };
    let World { keeps, moves, partial, loss, .. } = world;
    world.tell(format!("directories {keeps}, new addresses {moves}, seeds in part {partial}, loss {loss} of 1000"));
    let apart = if calm { 1000 } else { *world.random.pick(&[10, 1000, 8000]) };
    for at in 0..nodes {
        let after = world.random.below(apart);
        world.push(after, What::Start(at));
    }
    if !calm {
        for _ in 0..world.random.within(1, 8) {
            let (after, at) = (world.random.below(FAULTS_MS), world.random.below(nodes as u64) as usize);
            let what = if world.random.chance(500) { What::Kill(at) } else { What::Cut };
            world.push(after, what);
        }
    }
    let quiet = if calm { 0 } else { FAULTS_MS + CUT_MS };
    while world.now < quiet && world.found.violation.is_none() {
        world.step(quiet);
    }
    if !calm {
        (world.loss, world.repeated) = (0, 0);
        world.groups.fill(0);
    }
    let end = quiet + IN_TIME;
    while world.now < end && world.found.violation.is_none() && !world.is_whole() {
        world.step(end);
    }
    world.found.took = world.now.saturating_sub(quiet);
    if world.found.violation.is_none() && !world.is_whole() {
        let members: Vec<_> = world.slots.iter().map(|slot| slot.member.map(|c| format!("{c:016x}"))).collect();
        let waits: Vec<_> =
            world.slots.iter().enumerate().map(|(at, s)| s.control.as_ref()?.waits_for(world.clock(at))).collect();
        world.found.violation = Some(format!("not one cluster in time: {members:?}, {waits:?}"));
    }
    world.found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_that_start_together_found_one_cluster() {
        for seed in 1..=20 {
            let founded = run(seed, true);
            assert_eq!((founded.violation, founded.clusters), (None, 1), "seed {seed}");
            assert!(founded.took < 4000, "seed {seed} took {} ms", founded.took);
        }
        // In 5662 and 6556 a founder bound itself to voters that died before they had heard of it. In 15686 a node
        // that was given up waited for ever for a cluster whose only voter was dead.
        for seed in (1..=20).chain([5662, 6556, 15_686]) {
            let founded = run(seed, false);
            assert_eq!(founded.violation, None, "seed {seed}: {:#?}", founded.story);
        }
    }
}

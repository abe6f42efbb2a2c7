//! The connection between the world and the control planes: it performs their requests, as a node's driver does,
//! and checks their decisions.
//!
//! ```text
//!   datagrams, messages ──▶ network ──▶ planes of other nodes
//!   voters' states ──▶ disk, in its order ──▶ answers
//!   maps, who is alive ──▶ cores ──▶ adopted, filled, wanted ──▶ plane
//! ```
//!
//! The world tells them nothing: the nodes must find out themselves which nodes are alive, which are admitted, and
//! which map is valid. Checked: a ballot has one value, a voter's disk never goes back, an epoch has one map, and
//! a map that any node holds is on the disks of a majority of each group of its voters.
//!
//! The world is also the operator: it requests drains, and removes a node that is empty.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use xxhash_rust::xxh3::xxh3_64;

use super::{AUTHORITY, MS, What, World};
use crate::history::Rule;
use crate::node::Core;
use crate::plane::{Disk, Job, Plane, address, index_of, no_map};
use gridkv_cluster::control::{ClusterEvent, Control, ControlOutput, CoreReady};
use gridkv_cluster::generation::GenerationReport;
use gridkv_cluster::hand_over::{HandOverOrder, HandOverReport};
use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{Map, MapChange, Member, Standing};
use gridkv_cluster::membership;
use gridkv_cluster::outbox::PrimaryDoubt;
use gridkv_cluster::register::{Ballot, slots};

/// Most ballots whose votes are counted at a time.
const BALLOTS: usize = 256;
/// Number of nodes that a new one asks for its admission.
const SEEDS: usize = 3;
/// Longest time for which a proposal may wait and run.
const GIVEN_UP: u64 = 8_000_000;
/// Shortest time between two replacements of machines.
const REPLACED: u64 = 8_000_000;

/// An event for a control plane.
#[derive(Clone, Debug)]
pub(super) enum Note {
    /// From that address, to any process that runs at the node.
    Datagram(SocketAddr, Rc<Vec<u8>>),
    /// Only to that process.
    Message(Rc<Vec<u8>>),
    /// A deadline is due.
    Timer,
    /// The oldest write has become durable.
    Written,
    /// An answer of a voter, sent after its state was written to disk.
    Said(SocketAddr, Rc<Vec<u8>>),
    /// A map for a core.
    Adopt(usize, Arc<Map>, NodeNo),
    /// The reachable incarnations, for a core.
    Alive(usize, BTreeSet<NodeNo>, bool),
    /// Whether the node's clock is wrong, and by how much it is behind; for a core.
    Quarantined(usize, bool, Millis),
    /// A core has adopted that epoch.
    Adopted(u64),
    /// A core has all data of that shard.
    Filled(u16, u64),
    /// A core has met a peer with that epoch.
    Wanted(u64),
    /// A core has done its part of a stage of the switch.
    SwitchReady(CoreReady),
    /// A replica that is complete in the map is in a full sync.
    Syncing,
    /// The cores report their health.
    Health,
    /// The disk is full.
    Full,
    /// A core doubts these primaries.
    Doubts(Vec<PrimaryDoubt>),
    /// The last clients of a stopping node have their replies.
    Answered,
    /// The order of a leader, for a core.
    HandOver(usize, NodeNo, HandOverOrder),
    /// The report of a core, for that leader.
    HandedOver(NodeNo, HandOverReport),
    /// The report of a core on a generation that is ending.
    Generation(Box<GenerationReport>),
}

/// The data on the voters' disks.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// For each ballot, its value and the nodes that have accepted it.
    accepted: BTreeMap<Ballot, (Arc<Map>, BTreeSet<NodeId>)>,
    /// The progress of each disk: promise, and accepted ballot.
    reached: BTreeMap<NodeId, (Ballot, Ballot)>,
    /// Epochs of the maps that majorities have accepted.
    chosen: BTreeSet<u64>,
    /// When a machine was last replaced.
    replaced_at: Option<u64>,
}

impl Votes {
    /// A voter's disk has gone back, by no fault of its process.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.reached.remove(&id);
    }

    /// Records a voter's state that is now on disk. Returns a map if this state makes it chosen.
    fn on_disk(&mut self, id: NodeId, bytes: &[u8]) -> Result<Option<Arc<Map>>, String> {
        let Some(state) = slots::decode_state(bytes) else { return Err("a voter's state cannot be read".into()) };
        let accepted = state.accepted.as_ref().map_or(Ballot::default(), |(ballot, _)| *ballot);
        let before = self.reached.insert(id, (state.promised, accepted)).unwrap_or_default();
        if state.promised < before.0 || accepted < before.1 {
            return Err(format!(
                "the voter {id} has forgotten {before:?}, and has {:?} now",
                (state.promised, accepted)
            ));
        }
        let Some((ballot, value)) = state.accepted else { return Ok(None) };
        if let Entry::Vacant(vacant) = self.accepted.entry(ballot) {
            let map = Map::decode(&value)?;
            vacant.insert((Arc::new(map), BTreeSet::new()));
            if self.accepted.len() > BALLOTS {
                self.accepted.pop_first();
            }
        }
        let Some((map, voters)) = self.accepted.get_mut(&ballot) else { return Ok(None) };
        if !voters.insert(id) {
            return Ok(None);
        }
        if map.encode() != value {
            return Err(format!("two values at the ballot {ballot:?}"));
        }
        let has = |seat: &&NodeNo| {
            let member = map.last_seated(**seat);
            member.is_some_and(|m| voters.contains(&m.about.id))
        };
        let majority = |group: &[NodeNo]| group.is_empty() || group.iter().filter(has).count() > group.len() / 2;
        if !majority(&map.voters) || !majority(&map.next_voters) {
            return Ok(None);
        }
        self.chosen.insert(map.epoch);
        Ok(Some(map.clone()))
    }
}

impl World {
    pub(super) fn begin_with_planes(&mut self) {
        for node in 0..self.nodes.len() {
            // Like machines that are switched on one after the other.
            self.nodes[node].boot = 0;
            let after = node as u64 * self.random.within(1, 300) * MS;
            self.push(after, What::Start { node });
        }
        self.push(500 * MS, What::Operator);
    }

    pub(super) fn start_plane(&mut self, node: usize) {
        let (map, planted) = (no_map(&self.options), self.planted);
        self.nodes[node].start(&self.options, self.options.cores_of(node), &map, planted);
        if let Some(log) = self.options.log.as_ref().filter(|log| log.leases.is_some()) {
            let limits =
                gridkv_cluster::log::LogLimits { started_at: self.nodes[node].now(self.time).mono, ..log.limits };
            self.nodes[node].cores.iter_mut().for_each(|core| core.shards.set_log_limits(limits));
        }
        self.read_files(node);
        let (boot, wall) = (self.nodes[node].boot, self.nodes[node].wall(self.time));
        let seed = self.random.next();
        // The operator gives the node seeds that still exist.
        let others = (0..self.nodes.len()).filter(|&other| other != node && !self.nodes[other].gone);
        let seeds: Vec<usize> = others.take(SEEDS).collect();
        let plane = Plane::start(&self.options, &mut self.nodes[node].disk, node, &seeds, wall, planted, seed);
        self.nodes[node].plane = Some(plane);
        self.log.on_start(self.time);
        self.trace.note(self.time, node, None, || format!("starts, incarnation {boot}"));
        self.push(500 * MS, What::Sweep { node, boot });
        if self.options.log.is_some() || self.options.switches {
            self.begin_heartbeats(node);
        }
        self.turn(node);
    }

    pub(super) fn note(&mut self, node: usize, after: u64, note: Note) {
        let boot = self.nodes[node].boot;
        self.push(after, What::Plane { node, boot, note });
    }

    pub(super) fn on_note(&mut self, node: usize, boot: u64, note: Note) {
        let to_any = matches!(note, Note::Datagram(..));
        if !self.nodes[node].up || !to_any && self.nodes[node].boot != boot {
            return;
        }
        if let Note::Written = note {
            return self.written(node);
        }
        let again = note.clone();
        if !self.awake(node, || What::Plane { node, boot, note: again }) {
            return;
        }
        let time = self.time;
        let (now, pace) = (self.nodes[node].now(time), self.pace_of(node));
        let Some(plane) = &mut self.nodes[node].plane else { return };
        plane.control.set_pace(pace);
        match note {
            Note::Datagram(from, bytes) => {
                self.trace.hash(&[6, time, node as u64, xxh3_64(&bytes)]);
                plane.control.on_datagram(now, from, &bytes, &mut plane.out);
            }
            Note::Message(bytes) => {
                self.trace.hash(&[7, time, node as u64, xxh3_64(&bytes)]);
                plane.control.on_message(now, &bytes, &mut plane.out);
            }
            Note::Timer => {
                if plane.armed <= time {
                    plane.armed = u64::MAX;
                }
            }
            Note::Said(to, bytes) => return self.said(node, to, bytes),
            Note::Adopted(epoch) => match &mut plane.adopting {
                Some((adopting, left)) if *adopting == epoch => {
                    *left -= 1;
                    if *left == 0 {
                        plane.adopting = None;
                        plane.control.on_adopted(now, epoch);
                    }
                }
                _ => {}
            },
            Note::Filled(shard, epoch) => plane.control.on_filled(now, shard, epoch),
            Note::SwitchReady(ready) => plane.control.on_core_ready(now, ready),
            Note::Wanted(epoch) => plane.control.on_wanted(epoch, &mut plane.out),
            Note::Health => self.report_health(node),
            Note::Full => _ = plane.control.on_full(now),
            Note::Syncing => plane.control.on_syncing(now),
            Note::Doubts(doubts) => doubts.into_iter().for_each(|d| plane.control.on_doubt(now, d, &mut plane.out)),
            Note::Answered => plane.control.on_answered(&mut plane.out),
            Note::HandedOver(leader, report) => plane.control.on_handed_over(leader, report, &mut plane.out),
            Note::Generation(report) => plane.control.on_generation_report(*report, &mut plane.out),
            Note::HandOver(core, leader, order) => {
                self.log.renewed_at.insert(node, time);
                let Core { shards, out, .. } = &mut self.nodes[node].cores[core];
                shards.log_mut().into_iter().for_each(|log| log.on_hand_over(now.mono, leader, &order, out));
                return self.drain(node, core);
            }
            Note::Adopt(core, map, me) => return self.adopt_as(node, core, &map, me),
            Note::Alive(core, mut alive, isolated) => {
                let Core { shards, store, out, driver, .. } = &mut self.nodes[node].cores[core];
                alive.retain(|incarnation| !driver.closed.contains(incarnation));
                shards.set_isolated(isolated);
                if shards.view().alive != alive {
                    shards.on_alive(now, store, alive, out);
                }
                return self.drain(node, core);
            }
            Note::Quarantined(core, quarantined, behind) => {
                let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
                return shards.set_quarantined(now, store, quarantined, behind);
            }
            Note::Written => {}
        }
        self.turn(node);
    }

    /// Runs the control plane's part of a turn.
    pub(super) fn turn(&mut self, node: usize) {
        let (time, boot) = (self.time, self.nodes[node].boot);
        let now = self.nodes[node].now(time);
        loop {
            let Some(plane) = &mut self.nodes[node].plane else { return };
            while let Some(bytes) = plane.own.pop_front() {
                plane.control.on_message(now, &bytes, &mut plane.out);
            }
            if plane.control.next_deadline().is_some_and(|at| at <= now.mono) {
                plane.control.on_deadline(now, &mut plane.out);
            }
            plane.control.invariants();
            let out = std::mem::take(&mut plane.out);
            self.look_at(node);
            self.act(node, out);
            if self.nodes[node].plane.as_ref().is_none_or(|plane| plane.own.is_empty()) {
                break;
            }
        }
        let Some(plane) = &mut self.nodes[node].plane else { return };
        if let Some(deadline) = plane.control.next_deadline() {
            let at = ((deadline.max(1) - 1) * MS).max(time + MS);
            if at < plane.armed {
                plane.armed = at;
                self.push(at - time, What::Plane { node, boot, note: Note::Timer });
            }
        }
    }

    /// Performs the requests of a control plane.
    fn act(&mut self, node: usize, out: ControlOutput) {
        for (to, bytes) in out.datagrams {
            if let Some(index) = index_of(to).filter(|&index| index < self.nodes.len() && index != node) {
                let bytes = Rc::new(bytes);
                for at in self.network.arrivals(self.time, node, index, false).into_iter().flatten() {
                    self.note(index, at - self.time, Note::Datagram(address(node), bytes.clone()));
                }
            }
        }
        self.pass_notices(node, &out.busy, &out.unheard);
        for (to, bytes) in out.messages {
            self.say(node, to, Rc::new(bytes));
        }
        for job in out.disk {
            self.write(node, Job::Voter(job));
        }
        if out.ends_clients {
            self.note(node, MS, Note::Answered);
        }
        if out.wants_health {
            let after = self.random.within(1, MS);
            self.note(node, after, Note::Health);
        }
        out.health_polls.iter().for_each(|(round, health_poll)| self.judge_status(node, *round, health_poll));
        let adopt = out.adopt;
        if let Some((map, me)) = &adopt {
            if *me != NodeNo(0) {
                self.write(node, Job::Map(map.clone()));
            }
            let cores = self.options.cores_of(node);
            if let Some(plane) = &mut self.nodes[node].plane {
                plane.adopting = Some((map.epoch, cores));
            }
        }
        for core in 0..self.options.cores_of(node) {
            if let Some((map, me)) = &adopt {
                self.post(node, core, Note::Adopt(core, map.clone(), *me));
            }
            if let Some((alive, isolated)) = &out.alive {
                self.post(node, core, Note::Alive(core, alive.clone(), *isolated));
            }
            if let Some((leader, order)) = &out.hand_over {
                self.post(node, core, Note::HandOver(core, *leader, order.clone()));
            }
            if let Some((quarantined, behind)) = out.quarantined {
                self.post(node, core, Note::Quarantined(core, quarantined, behind));
            }
        }
        if let Some(plane) = self.nodes[node].plane.as_ref().filter(|_| out.has_network_news) {
            self.trace.note(self.time, node, None, || format!("{:?}", plane.control.network()));
        }
        for event in out.events {
            if self.trace.only().is_none()
                || !matches!(event, ClusterEvent::Map(_) | ClusterEvent::Up(_) | ClusterEvent::Moved { .. })
            {
                self.trace.note(self.time, node, None, || format!("{event:?}"));
            }
            match event {
                ClusterEvent::Refused(_) => {
                    // The process ends with an error, and its service manager starts it again.
                    self.stop(node);
                    self.on_refusal(node);
                    return self.push(2_000 * MS, What::Start { node });
                }
                ClusterEvent::Released => return self.release(node),
                ClusterEvent::Duplicate { .. } => {
                    self.stop(node);
                    return self.push(1_000 * MS, What::Start { node });
                }
                _ => {}
            }
        }
    }

    /// Updates the world's data about a node, and checks its map.
    fn look_at(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        let Some(plane) = &mut self.nodes[node].plane else { return };
        let me = plane.me();
        let fresh = plane.control.map().filter(|map| map.epoch != plane.looked).cloned();
        plane.looked = fresh.as_ref().map_or(plane.looked, |map| map.epoch);
        if self.nodes[node].no != me {
            self.nodes[node].no = me;
            self.trace.note(self.time, node, None, || format!("is number {me}"));
            if me != NodeNo(0) {
                self.incarnations.insert(me, (node, boot));
            }
        }
        let Some(map) = fresh else { return };
        if self.has_rewound() {
            return if me != NodeNo(0) {
                self.follow_branches(&map)
            };
        }
        if !self.votes.chosen.contains(&map.epoch) {
            let what = format!("n{node} has map {}, which no majority of its voters has accepted", map.epoch);
            return self.violate(Rule::OneMap, what);
        }
        self.compare(&map);
    }

    /// Checks that all maps of one epoch are equal.
    fn compare(&mut self, map: &Arc<Map>) {
        let known = &self.maps.entry(map.epoch).or_insert_with(|| map.clone()).clone();
        if !Arc::ptr_eq(known, map) && **known != **map && !self.has_rewound() {
            let voters = [known, map].map(|map| (&map.voters, &map.next_voters));
            let what = format!("two maps of epoch {}, with the voters {voters:?}", map.epoch);
            self.violate(Rule::OneMap, what);
        }
    }

    fn say(&mut self, node: usize, to: SocketAddr, bytes: Rc<Vec<u8>>) {
        let Some(index) = index_of(to).filter(|&index| index < self.nodes.len()) else { return };
        if index == node {
            if let Some(plane) = &mut self.nodes[node].plane {
                plane.own.push_back(bytes.to_vec());
            }
        } else if self.nodes[index].up {
            for at in self.network.arrivals(self.time, node, index, false).into_iter().flatten() {
                self.note(index, at - self.time, Note::Message(bytes.clone()));
            }
        }
    }

    fn said(&mut self, node: usize, to: SocketAddr, bytes: Rc<Vec<u8>>) {
        self.say(node, to, bytes);
        self.turn(node);
    }

    fn write(&mut self, node: usize, job: Job) {
        let after = 10 + self.random.exponential(self.options.gossip.disk_us);
        let disk = &mut self.nodes[node].disk;
        disk.done_at = disk.done_at.max(self.time) + after;
        disk.queue.push_back(job);
        let after = disk.done_at - self.time;
        self.note(node, after, Note::Written);
    }

    /// Completes the oldest write, even while the process is paused.
    fn written(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        let voter = match disk.queue.front() {
            Some(Job::Voter(job)) => job.voter.clone(),
            _ => None,
        };
        let (id, then) = (disk.id, disk.write());
        if let Some(bytes) = voter {
            match self.votes.on_disk(id, &bytes) {
                Err(what) => return self.violate(Rule::OneMap, what),
                Ok(Some(map)) => self.chosen(&map),
                Ok(None) => {}
            }
        }
        if let Some((to, bytes)) = then {
            let boot = self.nodes[node].boot;
            self.on_note(node, boot, Note::Said(to, Rc::new(bytes)));
        }
    }

    fn chosen(&mut self, map: &Arc<Map>) {
        self.compare(map);
        if map.epoch <= self.newest.epoch || self.has_rewound() {
            return;
        }
        self.judge_terms(map);
        self.judge_counted_losses(map);
        self.newest = map.clone();
        self.changed_at = self.time;
        self.look_for_losses(map);
        self.on_switch_map(map);
        match self.trace.only() {
            Some(shard) => {
                let placement = &map.placements[usize::from(shard)];
                if placement.epoch == map.epoch {
                    self.trace.note(self.time, AUTHORITY, None, || super::set(placement));
                }
            }
            None => {
                let epoch = map.epoch;
                self.trace.note(self.time, AUTHORITY, None, || format!("map {epoch} is chosen"));
            }
        }
    }

    // --- between the plane and the cores of a node ------------------------------------------------------------------

    /// Sends a note to a core. It arrives after all earlier ones.
    fn post(&mut self, node: usize, core: usize, note: Note) {
        // A core that is busy with a long task receives it late.
        let late = self.options.log.as_ref().map_or(100, |log| log.late_news);
        let most = if self.random.chance(late) { self.options.map_ms.max(2) } else { 2 };
        let at = self.time + self.random.within(1, most * MS);
        let Some(plane) = &mut self.nodes[node].plane else { return };
        plane.posted[core] = plane.posted[core].max(at);
        let after = plane.posted[core] - self.time;
        self.note(node, after, note);
    }

    fn adopt_as(&mut self, node: usize, core: usize, map: &Arc<Map>, me: NodeNo) {
        let time = self.time;
        self.compare(map);
        self.trace.hash(&[5, time, node as u64, map.epoch]);
        let view = self.nodes[node].cores[core].shards.view();
        let is_news = |shard: u16| {
            let known = view.map.placements[usize::from(shard)].epoch;
            view.owned.contains(&shard) && (map.placements[usize::from(shard)].epoch != known || view.me != me)
        };
        if self.trace.only().is_none_or(is_news) {
            self.trace.note(time, node, None, || format!("core {core} adopts {} as {me}", map.epoch));
        }
        if map.lineage.reunions > self.nodes[node].cores[core].shards.view().map.lineage.reunions {
            // The links of another incarnation with the same number may have closed.
            self.nodes[node].cores[core].driver.closed.clear();
        }
        self.nodes[node].cores[core].driver.closed.retain(|incarnation| map.member(*incarnation).is_some());
        self.end_solo(node, core, map, me);
        let now = self.nodes[node].now(time);
        let Core { shards, store, out, .. } = &mut self.nodes[node].cores[core];
        shards.on_map(now, store, map.clone(), me, out);
        self.drain(node, core);
        let after = self.random.within(1, 200);
        self.note(node, after, Note::Adopted(map.epoch));
    }

    /// Passes the reports of the cores to the control plane. Nothing is left for other receivers.
    pub(super) fn tell_plane(&mut self, node: usize, filled: Vec<(ShardId, u64)>, wanted: u64) -> Vec<(ShardId, u64)> {
        for (shard, epoch) in filled {
            let after = self.random.within(1, MS);
            self.trace.note(self.time, node, Some(shard.0), || format!("filled s{} e{epoch}", shard.0));
            self.note(node, after, Note::Filled(shard.0, epoch));
        }
        if wanted > 0 {
            let after = self.random.within(1, MS);
            self.note(node, after, Note::Wanted(wanted));
        }
        Vec::new()
    }

    pub(super) fn pass_doubts(&mut self, node: usize, doubts: Vec<PrimaryDoubt>) {
        if doubts.is_empty() {
            return;
        }
        for doubt in
            doubts.iter().filter(|doubt| self.options.log.iter().any(|log| log.shards.contains(&doubt.shard.0)))
        {
            self.trace
                .note(self.time, node, Some(doubt.shard.0), || format!("doubts {}: {:?}", doubt.term, doubt.reason));
        }
        let after = self.random.within(1, MS);
        self.note(node, after, Note::Doubts(doubts));
    }

    // --- faults and the operator ------------------------------------------------------------------------------------

    /// The control planes that consider themselves the leader.
    fn leaders(&self) -> impl Iterator<Item = &Control> {
        let planes = self.nodes.iter().filter_map(|node| node.plane.as_ref()).map(|plane| &plane.control);
        planes.filter(|control| control.me() != NodeNo(0) && control.leader() == Some(control.me()))
    }

    /// Whether all leaders consider an incarnation reachable, and have done so for longer than it takes to give one up.
    /// Otherwise it may be given up although it is back.
    pub(super) fn leaders_see(&self, no: NodeNo) -> bool {
        let lately = self.missed.get(&no).is_some_and(|&at| at + GIVEN_UP > self.time);
        !lately && self.leaders().all(|control| control.alive().contains(&no))
    }

    /// Records the members that a leader considers unreachable.
    fn note_missed(&mut self) {
        let present: Vec<NodeNo> = self.newest.present().map(|m| m.no).collect();
        let is_missed = |no: &NodeNo| self.leaders().any(|control| !control.alive().contains(no));
        let missed: Vec<NodeNo> = present.into_iter().filter(is_missed).collect();
        self.missed.extend(missed.into_iter().map(|no| (no, self.time)));
    }

    /// Replaces a machine by a new one. Its vote is lost, so this waits until no other vote is missing, neither of
    /// the current voters nor of those in a change that somebody has accepted.
    pub(super) fn replace_machine(&mut self, node: usize, down_ms: u64) -> bool {
        let map = self.newest.clone();
        let lately = self.votes.replaced_at.is_some_and(|at| at + REPLACED > self.time);
        let is_there = |id: NodeId| self.nodes.iter().any(|node| node.id == id && !node.gone);
        let seats = map.members.iter().filter(|m| map.voters.contains(&m.seat));
        let whole = map.voters.len() >= 3 && map.next_voters.is_empty() && seats.clone().all(|m| is_there(m.about.id));
        let open = self.nodes.iter().filter_map(|node| Map::decode(&node.disk.voter.accepted.as_ref()?.1).ok());
        let open: Vec<Map> = open.filter(|open| open.epoch > map.epoch).collect();
        let to_vote = |open: &Map, m: &Member| open.next_voters.contains(&m.seat) && m.standing != Standing::Lost;
        let whole =
            whole && open.iter().all(|o| o.members.iter().filter(|m| to_vote(o, m)).all(|m| is_there(m.about.id)));
        // Such a change may leave this node as the only voter.
        let whole = whole && open.iter().all(|open| open.next_voters.len() != 1);
        let runs = self.nodes[node].up && self.nodes[node].next.is_none();
        // Two nodes have one voter, and a drained node is about to lose its vote.
        let staying = map.present().filter(|m| m.standing == Standing::Up).count();
        let may = runs && !lately && whole && staying >= 3 && self.may_lose(node);
        let may = may && (self.options.disks().is_none() || self.can_spare_a_disk());
        if may {
            self.stop(node);
            let id = NodeId(self.nodes[node].id.0 + (1 << 16));
            self.nodes[node].id = id;
            self.nodes[node].disk = Disk::new(id);
            self.nodes[node].files.clear();
            self.note_bad_disk(node);
            self.votes.replaced_at = Some(self.time);
            self.trace.note(self.time, node, None, || "the machine is replaced".into());
            self.push(down_ms * MS, What::Start { node });
        }
        may
    }

    /// A member that an operator can reach.
    pub(super) fn shell(&mut self) -> Option<usize> {
        let can = |node: &usize| self.nodes[*node].up && self.nodes[*node].paused_until <= self.time;
        let member = |node: &usize| self.nodes[*node].plane.as_ref().is_some_and(|plane| plane.me() != NodeNo(0));
        let shells: Vec<usize> = (0..self.nodes.len()).filter(can).filter(member).collect();
        (!shells.is_empty()).then(|| *self.random.pick(&shells))
    }

    pub(super) fn propose(&mut self, change: MapChange) {
        let Some(shell) = self.shell() else { return };
        self.trace.note(self.time, shell, None, || format!("the operator asks for {change:?}"));
        let now = self.nodes[shell].now(self.time);
        let token = self.random.next();
        let Some(plane) = &mut self.nodes[shell].plane else { return };
        plane.control.propose(now, token, change, &mut plane.out);
        self.turn(shell);
    }

    pub(super) fn ask_to_drain(&mut self, node: usize) -> bool {
        let is_new = !self.draining.contains(&node);
        let staying = (0..self.nodes.len()).filter(|&other| !self.nodes[other].gone && !self.draining.contains(&other));
        if !is_new || staying.count() <= usize::from(self.options.quorums.n).max(2) {
            return false;
        }
        self.draining.push(node);
        self.propose(MapChange::Drain(self.nodes[node].no, true));
        true
    }

    /// Tells a node to stop.
    pub(super) fn ask_to_stop(&mut self, node: usize, returns: bool) {
        let now = self.nodes[node].now(self.time);
        if let Some(plane) = &mut self.nodes[node].plane {
            plane.control.stop(now, returns, &mut plane.out);
        }
        self.turn(node);
    }

    /// Lets a node tell the others that it leaves.
    pub(super) fn say_goodbye(&mut self, node: usize) {
        let now = self.nodes[node].now(self.time);
        if let Some(plane) = &mut self.nodes[node].plane {
            plane.control.leave(now, &mut plane.out);
        }
        self.turn(node);
    }

    pub(super) fn operate(&mut self) {
        self.note_missed();
        self.choose_sequence();
        let map = self.newest.clone();
        for node in self.draining.clone() {
            let id = self.nodes[node].id;
            let Some(member) = map.life_of(id) else { continue };
            let votes = map.voters.contains(&member.seat) || map.next_voters.contains(&member.seat);
            let is_named = map.placements.iter().any(|p| p.names(member.no));
            if self.nodes[node].gone {
                self.propose(MapChange::Lose(member.no));
            } else if member.standing == Standing::Up {
                self.propose(MapChange::Drain(member.no, true));
            } else if !votes && !is_named && self.nodes[node].up && self.awake_now(node) {
                self.trace.note(self.time, node, None, || "is empty and leaves".into());
                self.say_goodbye(node);
                self.nodes[node].gone = true;
                self.stop(node);
                self.propose(MapChange::Lose(member.no));
            }
        }
        self.push(500 * MS, What::Operator);
    }

    fn awake_now(&self, node: usize) -> bool {
        self.nodes[node].paused_until <= self.time
    }

    // --- the end ----------------------------------------------------------------------------------------------------

    /// The reason why the control planes have not settled, although a healthy map is chosen.
    pub(super) fn planes_unrest(&self) -> Option<String> {
        let map = &self.newest;
        if !map.next_voters.is_empty() {
            return Some("the voters are being changed".into());
        }
        let present: BTreeSet<NodeNo> = map.present().map(|m| m.no).collect();
        let incarnations: BTreeSet<NodeNo> = self.nodes.iter().filter(|node| !node.gone).map(|node| node.no).collect();
        if present != incarnations {
            return Some(format!("the map has {present:?}, and there are {incarnations:?}"));
        }
        let mut leaders = BTreeSet::new();
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.gone) {
            if node.next.is_some() {
                return Some(format!("node {index} is to stop and needed"));
            }
            let Some(control) = node.plane.as_ref().map(|plane| &plane.control) else {
                return Some(format!("node {index} is down"));
            };
            let known = control.map().map_or(0, |map| map.epoch);
            if known != map.epoch || node.adopted() < map.epoch {
                return Some(format!("node {index} has map {known} and adopted {} of {}", node.adopted(), map.epoch));
            }
            if *control.alive() != present || control.is_isolated() {
                return Some(format!("node {index} sees {:?} of {present:?}", control.alive()));
            }
            // Messages lost before the healing may still cause an incarnation to be considered unreachable for a
            // moment.
            if control.members().any(|member| member.state == membership::MemberState::Suspect) {
                return Some(format!("node {index} suspects somebody"));
            }
            let cores_see =
                node.cores.iter().all(|core| core.shards.view().alive == present && core.shards.view().me == node.no);
            if !cores_see {
                return Some(format!("the cores of node {index} see others than its plane"));
            }
            if node.cores.iter().any(|core| core.shards.view().quarantined) {
                return Some(format!("node {index} has not noticed yet that its clock is right again"));
            }
            if !node.pending.is_empty() {
                return Some(format!("node {index} has operations {:?}", node.pending));
            }
            leaders.insert(control.leader());
        }
        (leaders.len() != 1).then(|| format!("{leaders:?} lead"))
    }
}

//! A whole cluster under one virtual clock.
//!
//! ```text
//!   queue, by (time, number) ──▶ one event ──▶ machines of one core ──▶ outbox ──▶ more events
//! ```
//!
//! One thread, no real clock, no real randomness: the same options give the same run, event for event. The nodes
//! consist of the real machines and the real store. The network, the clocks, failure detection, the clients, and
//! the part of a driver that connects them are simulated.
//!
//! A run has two phases. First there are faults, and only safety is checked. Then all faults are healed. Within a
//! simulated minute the cluster must become complete, agree, and answer all requests.

mod clients;
mod faults;
mod judge;
mod log;
mod planes;
#[cfg(test)]
mod promises;
mod switch;
pub mod week;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::sync::Arc;

use gridkv_engine::hash::ShardId;
use rkyv::util::AlignedVec;
use xxhash_rust::xxh3::xxh3_64;

use self::log::CoreOutput;
use crate::authority::{Authority, MapSource, first_map, is_whole};
use crate::history::{Asked, Came, EPOCH_MS, History, Op, Rule, Seen, Violation};
use crate::network::Network;
use crate::node::{Asker, Core, Node, Pending, bytes_of, key_of, value_of};
use crate::options::{Control, Kind, Options};
use crate::plane;
use crate::random::Random;
use crate::trace::Trace;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::shards::Operation;
use gridkv_cluster::leaderless::wire::{Message, Why};
use gridkv_cluster::log::is_log_message;
use gridkv_cluster::map::{Map, MapChange, Stage, Standing};
use gridkv_cluster::outbox::{Changed, Failure, Found, Outcome};
use gridkv_cluster::outbox::{Class, Send};
use gridkv_cluster::planner::PlannerSettings;
use gridkv_cluster::planted::{Bug, Planted};
use gridkv_cluster::quorum::Level;

/// The observer that is not a node: it decides on the map.
const AUTHORITY: usize = usize::MAX;
/// The client of the final reads.
const LAST: usize = usize::MAX;
/// Time limit after healing until everything works, in microseconds. Twice that if one shard moves at a time.
const PATIENCE: u64 = 60_000_000;
/// Time after that until every operation must succeed and replicas must be equal. It allows two rounds of repair,
/// as the first may overlap the end of a fault.
const REPAIRED: u64 = 130_000_000;
/// An entry that expires within this time may be a tombstone on one replica, and not yet on another.
const EXPIRY_SLACK_MS: u64 = 1000;
const MS: u64 = 1000;

#[derive(Debug)]
enum What {
    Deliver {
        to: usize,
        boot: u64,
        incarnation: NodeNo,
        from: NodeNo,
        shard: ShardId,
        bytes: Rc<AlignedVec<16>>,
    },
    Wake {
        node: usize,
        boot: u64,
        core: usize,
    },
    Sweep {
        node: usize,
        boot: u64,
    },
    Map {
        node: usize,
        boot: u64,
        core: usize,
        map: Arc<Map>,
    },
    Admit {
        node: usize,
        boot: u64,
    },
    Start {
        node: usize,
    },
    Detect {
        observer: usize,
        subject: usize,
    },
    Adopted {
        node: usize,
        no: NodeNo,
        epoch: u64,
    },
    Filled {
        node: usize,
        no: NodeNo,
        shard: u16,
        epoch: u64,
    },
    Think,
    /// An event for a control plane.
    Plane {
        node: usize,
        boot: u64,
        note: planes::Note,
    },
    /// The operator checks whether a drained node may leave.
    Operator,
    Client {
        client: usize,
    },
    Begin {
        op: usize,
    },
    Fault {
        at: usize,
        tries: u32,
    },
    FaultEnd {
        at: usize,
    },
    Log(log::LogEvent),
    OrderSwitch,
    Heal,
    Settled,
}

#[derive(Debug)]
struct Event {
    at: u64,
    number: u64,
    what: What,
}

impl PartialEq for Event {
    fn eq(&self, other: &Event) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Event {}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Event) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Event {
    fn cmp(&self, other: &Event) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// Counters of a run.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Faults that took place, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Faults that did not fit the state of the world. Each was replaced by another one.
    pub skipped: u64,
    /// Messages lost. These do not count as faults.
    pub lost: u64,
    /// Messages delivered twice. These do not count as faults.
    pub duplicated: u64,
    /// Operations by result: done, failed, unknown.
    pub ended: [u64; 3],
    /// The same for transactions on lists.
    pub transactions: [u64; 3],
    /// Transactions that a sequencer has answered, generations, and cuts.
    pub sequenced: [u64; 3],
    /// Generations that have ended without some shard.
    pub generations_without_shards: u64,
    /// Keys that have followed a rule to another name, moves that have ended, and walks that were judged.
    pub moves: [u64; 3],
    /// Reads right after an answer that a lease has served: on a core, and in the cache of a thread.
    pub leased: [u64; 2],
    /// Operations that a promise applies to.
    pub checked: u64,
    /// Reasons for failed operations.
    pub failures: BTreeMap<&'static str, u64>,
    /// Losses that a cluster on disk has counted: those that must not be real, and those that may be.
    pub losses: [u64; 2],
    /// Changes of the map.
    pub changes: u64,
    /// Messages sent.
    pub messages: u64,
    /// Events handled.
    pub events: u64,
    /// Simulated microseconds.
    pub time: u64,
    /// Microseconds from healing until everything had settled.
    pub settled: u64,
}

#[derive(Debug)]
pub struct World {
    options: Options,
    planted: Planted,
    time: u64,
    number: u64,
    queue: BinaryHeap<Reverse<Event>>,
    nodes: Vec<Node>,
    /// The node and the boot of each incarnation.
    incarnations: BTreeMap<NodeNo, (usize, u64)>,
    network: Network,
    authority: Authority,
    /// For each node, the number of faults that cut it off from the authority.
    far: BTreeMap<usize, u32>,
    /// For each fault, the nodes that it cuts off from the authority.
    made_far: BTreeMap<usize, Vec<usize>>,
    /// For each fault, the node that it has paused.
    paused: BTreeMap<usize, usize>,
    /// When the map last changed.
    changed_at: u64,
    maps: BTreeMap<u64, Arc<Map>>,
    /// With control planes: the data on the voters' disks, and the newest map that any node knows.
    votes: planes::Votes,
    /// When a leader last considered each member unreachable.
    missed: BTreeMap<NodeNo, u64>,
    newest: Arc<Map>,
    /// For each shard, whether it must be served.
    services: Vec<week::Service>,
    /// The nodes that a week's partition separates from most voters.
    cut_off: Vec<usize>,
    /// The instance that is redeployed again and again.
    third: usize,
    /// The nodes that the operator is draining.
    draining: Vec<usize>,
    history: History,
    log: log::LogWorld,
    switch: switch::SwitchWorld,
    /// Random numbers for the world, and for the clients.
    random: Random,
    chooser: Random,
    next_value: u64,
    healed: bool,
    /// Operations of the final reads, in reverse order.
    last: Vec<(usize, u64, bool, Asked)>,
    looking: bool,
    /// Whether this is the second and last check, and since when replicas must become equal.
    is_again: bool,
    looked_at: u64,
    over: bool,
    violation: Option<Violation>,
    /// The recorded events.
    pub trace: Trace,
    /// Counters of the run.
    pub stats: Stats,
}

impl World {
    /// A new world.
    pub fn new(options: &Options, planted: Planted, trace: Trace) -> World {
        let mut random = Random::new(options.seed, 3);
        let nodes: Vec<Node> = (0..options.nodes)
            .map(|index| Node { boot: 1, ..Node::new(index, random.signed(-options.skew_ms, options.skew_ms)) })
            .collect();
        let candidates: Vec<_> = nodes.iter().map(|node| node.candidate(options.cores)).collect();
        let map = first_map(&candidates, options.shards, options.seed, options.quorums);
        let settings = PlannerSettings {
            replace_after_ms: options.replace_after_ms,
            moves_at_once: options.moves_at_once,
            ..PlannerSettings::default()
        };
        let mut world = World {
            options: options.clone(),
            planted,
            time: 0,
            number: 0,
            queue: BinaryHeap::new(),
            nodes,
            incarnations: BTreeMap::new(),
            network: Network::new(options),
            authority: Authority::new(map, settings, planted),
            far: BTreeMap::new(),
            made_far: BTreeMap::new(),
            paused: BTreeMap::new(),
            changed_at: 0,
            maps: BTreeMap::new(),
            votes: planes::Votes::default(),
            missed: BTreeMap::new(),
            newest: plane::no_map(options),
            services: vec![week::Service::default(); usize::from(options.shards)],
            cut_off: Vec::new(),
            third: options.nodes - 1,
            draining: Vec::new(),
            history: History {
                ops: Vec::new(),
                ahead_ms: options.ahead_ms(),
                reads_are_monotonic: 2 * options.quorums.r > options.quorums.n,
                sane_ahead_ms: (options.quorums.w >= 2 && options.nodes >= 2).then_some(options.skew_ms as u64),
            },
            log: log::LogWorld::new(options),
            switch: switch::SwitchWorld::default(),
            random,
            chooser: Random::new(options.seed, 4),
            next_value: 1,
            healed: false,
            last: Vec::new(),
            looking: false,
            is_again: false,
            looked_at: 0,
            over: false,
            violation: None,
            trace,
            stats: Stats::default(),
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        match self.options.control {
            Control::Authority => self.begin_with_authority(),
            Control::Planes => self.begin_with_planes(),
        }
        for client in 0..self.options.clients {
            self.push(client as u64 * MS, What::Client { client });
        }
        self.start_list_clients();
        for at in 0..self.options.faults.len() {
            self.push(self.options.faults[at].at * MS, What::Fault { at, tries: 0 });
        }
        self.push(self.options.seconds * 1000 * MS, What::Heal);
        self.meddle();
        self.begin_leases();
        self.begin_long_work();
        self.plan_trouble();
        self.ask_status();
        if self.options.switches {
            self.order_switch();
        }
    }

    fn begin_with_authority(&mut self) {
        let map = self.authority.map().clone();
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            node.boot = 0;
            node.start(&self.options, self.options.cores, &map, self.planted);
            node.no = NodeNo(index as u16 + 1);
            self.incarnations.insert(node.no, (index, 1));
        }
        for observer in 0..self.nodes.len() {
            let sees =
                (0..self.nodes.len()).filter(|&other| other != observer).map(|other| (other, self.nodes[other].no));
            self.nodes[observer].sees = sees.collect();
            let (id, no) = (self.nodes[observer].id, self.nodes[observer].no);
            self.authority.on_seen(0, id, Some(no));
            for core in 0..self.options.cores {
                self.adopt(observer, core, &map, no);
            }
            self.tell_alive(observer);
            self.push(500 * MS, What::Sweep { node: observer, boot: 1 });
        }
        self.push(100 * MS, What::Think);
    }

    fn has_planes(&self) -> bool {
        self.options.control == Control::Planes
    }

    /// The newest map that any node knows.
    fn map(&self) -> &Arc<Map> {
        match self.options.control {
            Control::Authority => self.authority.map(),
            Control::Planes => &self.newest,
        }
    }

    /// The number of the incarnation that a core of a node uses.
    fn number(&self, node: usize, core: usize) -> NodeNo {
        match self.options.control {
            Control::Authority => self.nodes[node].no,
            Control::Planes => self.nodes[node].cores[core].shards.view().me,
        }
    }

    /// Runs the world to its end.
    pub fn run(&mut self) -> Option<Violation> {
        while let Some(Reverse(event)) = self.queue.pop() {
            self.time = event.at;
            self.handle(event.what);
            // Ten busy clients of five copies need two million events by themselves.
            if self.number > 2_000_000 + 10 * (self.history.ops.len() + self.log.requests()) as u64 {
                self.violate(Rule::Liveness, "the events do not come to an end".into());
            }
            if self.over {
                break;
            }
        }
        self.stats.time = self.time;
        self.stats.messages = self.network.stats.sent;
        self.stats.events = self.trace.events;
        self.stats.changes = match self.options.control {
            Control::Authority => self.authority.changes,
            Control::Planes => self.newest.epoch,
        };
        (self.stats.lost, self.stats.duplicated) = (self.network.stats.lost, self.network.stats.duplicated);
        if self.options.log.is_some() {
            return self.judge_log_history().or(self.violation.take());
        }
        for op in &mut self.history.ops {
            op.end = op.end.min(self.time + 1);
        }
        self.stats.checked = self.history.checked() as u64;
        let after_switch = self.judge_switched();
        let broken = self.history.check().err();
        // An increment with a version from the future stays above all others until that time has come.
        let poisoned = |violation: &Violation| violation.rule == Rule::Counters && self.options.clocks_are_apart();
        let broken = broken.filter(|violation| !poisoned(violation)).or(after_switch).or(self.violation.take());
        broken.or_else(|| self.options.linearizable.then(|| crate::linearizable::violation(&self.history))?)
    }

    fn push(&mut self, after: u64, what: What) {
        self.number += 1;
        self.queue.push(Reverse(Event { at: self.time + after, number: self.number, what }));
    }

    fn violate(&mut self, rule: Rule, what: String) {
        self.over = true;
        self.violation.get_or_insert(Violation { rule, what, at: self.time, key: None });
    }

    fn handle(&mut self, what: What) {
        match what {
            What::Deliver { to, boot, incarnation, from, shard, bytes } => {
                self.deliver(to, boot, incarnation, from, shard, bytes)
            }
            What::Plane { node, boot, note } => self.on_note(node, boot, note),
            What::Operator => self.operate(),
            What::Wake { node, boot, core } => {
                if self.is_incarnation(node, boot) && self.awake(node, || What::Wake { node, boot, core }) {
                    let time = self.time;
                    let state = &mut self.nodes[node];
                    if state.cores[core].armed <= time {
                        state.cores[core].armed = u64::MAX;
                    }
                    let now = state.now(time);
                    let Core { shards, store, out, .. } = &mut state.cores[core];
                    if shards.next_deadline(now).is_some_and(|at| at <= now.mono) {
                        self.trace.hash(&[1, time, node as u64]);
                        shards.on_deadline(now, store, out);
                    }
                    self.drain(node, core);
                }
            }
            What::Sweep { node, boot } => {
                if self.is_incarnation(node, boot) && self.awake(node, || What::Sweep { node, boot }) {
                    let wall = self.nodes[node].wall(self.time);
                    for core in &mut self.nodes[node].cores {
                        core.store.sweep(wall, 64);
                    }
                    if self.options.log.is_some() || self.options.switches {
                        self.after_sweep(node);
                    }
                    self.push(500 * MS, What::Sweep { node, boot });
                }
            }
            What::Map { node, boot, core, map } => {
                if self.is_incarnation(node, boot)
                    && self.awake(node, || What::Map { node, boot, core, map: map.clone() })
                {
                    self.on_map(node, core, map);
                }
            }
            What::Admit { node, boot } => self.admit(node, boot),
            What::Start { node } => {
                if !self.nodes[node].up && !self.nodes[node].gone {
                    self.start(node);
                }
            }
            What::Detect { observer, subject } => self.detect(observer, subject),
            What::Adopted { node, no, epoch } => {
                if self.is_far(node) {
                    self.push(300 * MS, What::Adopted { node, no, epoch });
                } else {
                    self.authority.on_adopted(no, epoch);
                }
            }
            What::Filled { node, no, shard, epoch } => {
                if self.is_far(node) {
                    self.push(300 * MS, What::Filled { node, no, shard, epoch });
                } else {
                    self.authority.on_filled(shard, epoch, no);
                }
            }
            What::Think => self.think(),
            What::Client { client } if self.options.log.is_some() => self.next_requests(client),
            What::Client { client } => self.next_op(client),
            What::Begin { op } => {
                let (node, boot) = (self.history.ops[op].node, self.nodes[self.history.ops[op].node].boot);
                if !self.is_incarnation(node, boot) {
                    self.end(op, Came::Failed);
                } else if self.awake(node, || What::Begin { op }) {
                    self.begin_op(op);
                }
            }
            What::Fault { at, tries } => self.fault(at, tries),
            What::FaultEnd { at } => self.fault_end(at),
            What::Heal => self.heal(),
            What::OrderSwitch => self.order_switch(),
            What::Log(event) => self.on_log_event(event),
            What::Settled if self.options.log.is_some() => self.look_at_logs(),
            What::Settled => self.look(),
        }
    }

    fn is_incarnation(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].up && self.nodes[node].boot == boot
    }

    /// Whether a node runs now. If it is paused, the event is repeated after the pause.
    fn awake(&mut self, node: usize, again: impl FnOnce() -> What) -> bool {
        let until = self.nodes[node].paused_until;
        if until > self.time {
            self.push(until - self.time, again());
            return false;
        }
        true
    }

    fn is_far(&self, node: usize) -> bool {
        self.far.get(&node).is_some_and(|&faults| faults > 0)
    }

    // --- messages ---------------------------------------------------------------------------------------------------

    fn deliver(
        &mut self,
        to: usize,
        boot: u64,
        incarnation: NodeNo,
        from: NodeNo,
        shard: ShardId,
        bytes: Rc<AlignedVec<16>>,
    ) {
        if !self.is_incarnation(to, boot) {
            return;
        }
        let again = bytes.clone();
        if !self.awake(to, || What::Deliver { to, boot, incarnation, from, shard, bytes: again }) {
            return;
        }
        let Some(core) = self.nodes[to].core_of(shard.0) else { return };
        if self.has_planes() && self.number(to, core) != incarnation {
            return;
        }
        if is_log_message(&bytes) {
            return self.deliver_to_log(to, core, from, &bytes);
        }
        let message = match Message::read(&bytes) {
            Ok(message) => message,
            Err(error) => return self.violate(Rule::Invariants, format!("a message that cannot be read: {error}")),
        };
        self.trace.hash(&[2, self.time, to as u64, xxh3_64(&bytes)]);
        let sender = self.incarnations.get(&from).map_or(0, |incarnation| incarnation.0);
        self.trace.note(self.time, to, Some(shard.0), || format!("<- n{sender} {}", short(&message)));
        let now = self.nodes[to].now(self.time);
        let Core { shards, store, out, .. } = &mut self.nodes[to].cores[core];
        shards.on_message(now, store, from, &message, out);
        self.drain(to, core);
    }

    fn transmit(&mut self, (from, no): (usize, NodeNo), to: NodeNo, shard: ShardId, bytes: &Rc<AlignedVec<16>>) {
        let Some((index, boot)) = self.process_for(from, to) else { return };
        if index == from || !self.is_incarnation(index, boot) || self.is_silenced(from, shard) {
            return;
        }
        let wall = self.nodes[index].wall(self.time);
        let once = match (!is_log_message(bytes)).then(|| Message::read(bytes)) {
            Some(Ok(Message::Order(..))) => true,
            Some(Ok(Message::Write(_, stored))) => stored.entry.version.hlc.millis() > wall,
            _ => false,
        };
        for at in self.network.arrivals(self.time, from, index, once).into_iter().flatten() {
            let what = What::Deliver { to: index, boot, incarnation: to, from: no, shard, bytes: bytes.clone() };
            self.push(at - self.time + self.disk_delay(from), what);
        }
    }

    /// Performs all work that a core requests.
    fn drain(&mut self, node: usize, core: usize) {
        self.turn_log(node, core);
        self.turn_switched(node, core, None);
        if core < self.nodes[node].cores.len() {
            self.keep_journal(node, core);
        }
        loop {
            let Some(state) = self.nodes[node].cores.get_mut(core) else { return };
            let orders = state.shards.take_orders();
            if state.out.is_empty() && orders.is_empty() {
                break;
            }
            let mut sends: Vec<(Send, Rc<AlignedVec<16>>)> = Vec::new();
            let mut last: Option<(*const u8, Rc<AlignedVec<16>>)> = None;
            for (send, bytes) in state.out.sends() {
                let same = last.take().filter(|(at, _)| *at == bytes.as_ptr());
                let (at, shared) = same.unwrap_or_else(|| {
                    let mut copy = AlignedVec::with_capacity(bytes.len());
                    copy.extend_from_slice(bytes);
                    (bytes.as_ptr(), Rc::new(copy))
                });
                sends.push((send, shared.clone()));
                last = Some((at, shared));
            }
            state.out.clear_sends();
            let (done, filled, wanted) = (state.out.take_done(), state.out.take_filled(), state.out.take_wanted());
            let (doubts, hand_over) = (state.out.take_doubts(), state.out.take_hand_over());
            let (generation_report, letters) =
                (state.out.take_generation_report(), Vec::from_iter(state.out.take_letters()));
            let (no, boot) = (self.number(node, core), self.nodes[node].boot);
            for (Send { to, shard, class, .. }, bytes) in sends {
                // As in the node, a request to a primary waits for no disk.
                match class == Class::Request && is_log_message(&bytes) {
                    true => self.transmit((node, no), to, shard, &bytes),
                    false => self.emit(node, core, CoreOutput::Message(no, to, shard, bytes)),
                }
            }
            for letter in letters {
                match letter.awaits_log {
                    true => self.emit(node, core, CoreOutput::Letter(letter)),
                    false => self.post_letter(node, letter),
                }
            }
            let filled = self.hold_filled(node, core, filled);
            self.pass_doubts(node, doubts);
            if let Some((leader, report)) = hand_over {
                self.note(node, MS / 2, planes::Note::HandedOver(leader, report));
            }
            if let Some(report) = generation_report {
                self.note(node, MS / 2, planes::Note::Generation(report));
            }
            let filled = match self.has_planes() {
                true => self.tell_plane(node, filled, wanted),
                false => filled,
            };
            for (shard, epoch) in filled {
                let after = self.random.within(0, self.options.map_ms) * MS;
                self.trace.note(self.time, node, Some(shard.0), || format!("filled s{} e{epoch}", shard.0));
                self.push(after, What::Filled { node, no, shard: shard.0, epoch });
            }
            if wanted > 0 && !self.has_planes() && !self.is_far(node) {
                let map = self.authority.map().clone();
                let after = self.random.within(1, 40) * MS;
                self.push(after, What::Map { node, boot, core, map });
            }
            for order in orders {
                let key = u64::from_le_bytes(order.request[..].try_into().expect("a request is a key's number"));
                self.prepare(node, core, Asker::There(order.from, order.ask), key);
            }
            for (token, outcome) in done {
                self.on_done(node, core, token, outcome);
            }
        }
        self.report_readiness(node, core);
        let time = self.time;
        let state = &mut self.nodes[node];
        let (now, boot) = (state.now(time), state.boot);
        let Core { shards, armed, .. } = &mut state.cores[core];
        // Those of the log walk through all shards, and most of its events are heartbeats.
        if shards.log().is_none() || self.number.is_multiple_of(16) {
            shards.invariants();
        }
        if let Some(deadline) = shards.next_deadline(now) {
            // The machines count whole milliseconds; the first one is 1.
            let at = ((deadline.max(1) - 1) * MS).max(time + MS);
            if at < *armed {
                *armed = at;
                self.push(at - time, What::Wake { node, boot, core });
            }
        }
    }

    // --- maps -------------------------------------------------------------------------------------------------------

    fn on_map(&mut self, node: usize, core: usize, map: Arc<Map>) {
        let known = self.maps.entry(map.epoch).or_insert_with(|| map.clone());
        if !Arc::ptr_eq(known, &map) && **known != *map {
            let what = format!("two maps of epoch {}", map.epoch);
            return self.violate(Rule::OneMap, what);
        }
        let state = &self.nodes[node];
        let is_me = |m: &&gridkv_cluster::map::Member| m.about.id == state.id && m.standing != Standing::Lost;
        let me = map.members.iter().filter(is_me).find(|m| m.about.boot == state.boot).map(|m| m.no);
        let me = me.or_else(|| {
            let kept = self.planted.has(Bug::SameIncarnation).then(|| map.life_of(state.id).map(|m| m.no));
            kept.flatten()
        });
        match me {
            Some(no) => {
                if state.no != no {
                    self.nodes[node].no = no;
                    self.incarnations.insert(no, (node, self.nodes[node].boot));
                    self.trace.note(self.time, node, None, || format!("is number {no}"));
                    self.changed(node);
                }
                self.adopt(node, core, &map, no);
            }
            None if state.no != NodeNo(0) && map.epoch > state.adopted() && !state.gone => {
                // The cluster has continued without it, and its data counts nowhere. So it starts again.
                self.trace.note(self.time, node, None, || "given up, starts anew".into());
                self.stop(node);
                self.push(50 * MS, What::Start { node });
            }
            None => {}
        }
    }

    fn adopt(&mut self, node: usize, core: usize, map: &Arc<Map>, no: NodeNo) {
        let time = self.time;
        self.trace.hash(&[5, time, node as u64, map.epoch]);
        let state = &mut self.nodes[node];
        let (now, before, alive) = (state.now(time), state.adopted(), state.alive());
        let Core { shards, store, out, .. } = &mut state.cores[core];
        let is_new = shards.view().me != no;
        let known = self.trace.only().map_or(0, |shard| shards.view().map.placement(ShardId(shard)).epoch);
        if is_new {
            shards.on_alive(now, store, alive, out);
        }
        shards.on_map(now, store, map.clone(), no, out);
        if let Some(shard) = self.trace.only() {
            let epoch = map.placement(ShardId(shard)).epoch;
            let owns = self.nodes[node].core_of(shard) == Some(core);
            if owns && (known < epoch || is_new) {
                self.trace.note(time, node, Some(shard), || format!("adopts {epoch}"));
            }
        } else {
            self.trace.note(time, node, None, || format!("core {core} adopts {}", map.epoch));
        }
        self.drain(node, core);
        let epoch = self.nodes[node].adopted();
        if epoch > before || epoch == 1 {
            let after = self.random.within(1, self.options.map_ms) * MS;
            self.push(after, What::Adopted { node, no, epoch });
        }
    }

    /// Only as many nodes are killed as `w` copies tolerate, so no shard may ever be given up.
    fn look_for_losses(&mut self, map: &Map) {
        if self.bears_losses(map) {
            return;
        }
        if let Some(shard) = map.placements.iter().position(|p| p.losses > 0) {
            let placement = set(&map.placements[shard]);
            self.violate(Rule::Durability, format!("shard {shard} was given up: {placement}"));
        }
    }

    fn distribute(&mut self) {
        let map = self.authority.map().clone();
        self.changed_at = self.time;
        self.look_for_losses(&map);
        if let Some(shard) = self.trace.only() {
            let p = map.placement(ShardId(shard));
            if p.epoch == map.epoch {
                self.trace.note(self.time, AUTHORITY, None, || self::set(p));
            }
        } else {
            self.trace.note(self.time, AUTHORITY, None, || format!("map {}", map.epoch));
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].up && !self.is_far(node) {
                self.send_map(node, &map);
            }
        }
    }

    fn send_map(&mut self, node: usize, map: &Arc<Map>) {
        let (boot, base) = (self.nodes[node].boot, self.random.within(0, self.options.map_ms) * MS);
        for core in 0..self.nodes[node].cores.len() {
            let after = base + self.random.below(5 * MS);
            self.push(after, What::Map { node, boot, core, map: map.clone() });
        }
    }

    fn think(&mut self) {
        let now = self.time / MS;
        if self.authority.think(now) {
            self.distribute();
        }
        let map = self.authority.map().clone();
        // Nodes that lack the newest map receive it again.
        for node in 0..self.nodes.len() {
            let late = self.nodes[node].up && self.nodes[node].adopted() < map.epoch && !self.is_far(node);
            if late && self.random.chance(100) {
                self.send_map(node, &map);
            }
        }
        // A drained node may leave.
        let named = |no: NodeNo| map.placements.iter().any(|p| p.names(no));
        let empty =
            map.present().find(|m| m.standing == Standing::Draining && !named(m.no)).map(|m| (m.no, m.about.id));
        if let Some((no, id)) = empty
            && self.authority.ask(&MapChange::Lose(no)).is_ok()
        {
            let node = self.nodes.iter().position(|node| node.id == id).expect("members are nodes");
            self.nodes[node].gone = true;
            self.trace.note(self.time, AUTHORITY, None, || format!("n{node} is empty and goes"));
            self.stop(node);
            self.distribute();
        }
        let after = self.random.within(50, 300) * MS;
        self.push(after, What::Think);
    }

    // --- incarnations
    // ------------------------------------------------------------------------------------------------------

    fn start(&mut self, node: usize) {
        if self.has_planes() {
            return self.start_plane(node);
        }
        let map = self.authority.map().clone();
        let former = self.nodes[node].no;
        self.nodes[node].start(&self.options, self.options.cores, &map, self.planted);
        let boot = self.nodes[node].boot;
        self.trace.note(self.time, node, None, || format!("starts, incarnation {boot}"));
        if self.planted.has(Bug::SameIncarnation) && former != NodeNo(0) {
            // Does not ask for a new number: the node continues as its former incarnation.
            self.nodes[node].no = NodeNo(0);
            self.send_map(node, &map);
        }
        let after = self.random.within(10, 500) * MS;
        self.push(after, What::Admit { node, boot });
        self.push(500 * MS, What::Sweep { node, boot });
    }

    fn admit(&mut self, node: usize, boot: u64) {
        if !self.is_incarnation(node, boot) || self.nodes[node].no != NodeNo(0) {
            return;
        }
        let known = self.authority.map().life_of(self.nodes[node].id);
        if self.is_far(node) || self.planted.has(Bug::SameIncarnation) && known.is_some() {
            return self.push(500 * MS, What::Admit { node, boot });
        }
        let candidate = self.nodes[node].candidate(self.options.cores);
        if self.authority.ask(&MapChange::Admit(candidate)).is_ok() {
            self.distribute();
        }
        // Repeated until the node knows that it was admitted.
        self.push(500 * MS, What::Admit { node, boot });
    }

    /// Ends a process. The outcome of its clients' pending operations is unknown.
    fn stop(&mut self, node: usize) {
        self.trace.note(self.time, node, None, || "dies".into());
        self.copies_go(&[node]);
        self.end_log_incarnation(node);
        let pending = self.nodes[node].stop();
        for waiting in pending.into_values() {
            match waiting {
                Pending::Plain(op) | Pending::Forwarded(op) => self.end(op, Came::Unknown),
                Pending::Prepare(Asker::Here(op)) | Pending::Commit(Asker::Here(op), _) => {
                    self.end(op, Came::Unknown);
                }
                Pending::Prepare(..) | Pending::Commit(..) => {}
            }
        }
        self.changed(node);
    }

    /// The reachability of a node has changed. The others notice it after a delay.
    fn changed(&mut self, node: usize) {
        if self.has_planes() {
            return;
        }
        let observers: Vec<usize> = (0..self.nodes.len()).filter(|&other| other != node).chain([AUTHORITY]).collect();
        for observer in observers {
            self.detect_later(observer, node);
            if observer != AUTHORITY {
                self.detect_later(node, observer);
            }
        }
    }

    fn detect_later(&mut self, observer: usize, subject: usize) {
        let (quick, slow) = self.options.detect_ms;
        let after = match self.can_see(observer, subject) {
            true => self.random.within(20, quick),
            false => self.random.within(quick, slow),
        };
        self.push(after * MS, What::Detect { observer, subject });
    }

    fn can_see(&self, observer: usize, subject: usize) -> bool {
        let state = &self.nodes[subject];
        if !state.up || state.no == NodeNo(0) || state.paused_until > self.time {
            return false;
        }
        if observer == AUTHORITY {
            return !self.is_far(subject);
        }
        let open = |a, b| self.network.is_open(a, b) && self.network.is_open(b, a);
        let through =
            |k: usize| k != observer && k != subject && self.nodes[k].up && open(observer, k) && open(k, subject);
        open(observer, subject) || self.options.indirect && (0..self.nodes.len()).any(through)
    }

    fn detect(&mut self, observer: usize, subject: usize) {
        let is_seen = self.can_see(observer, subject);
        let no = self.nodes[subject].no;
        if observer == AUTHORITY {
            let id = self.nodes[subject].id;
            return self.authority.on_seen(self.time / MS, id, is_seen.then_some(no));
        }
        if !self.nodes[observer].up || !self.awake(observer, || What::Detect { observer, subject }) {
            return;
        }
        let sees = &mut self.nodes[observer].sees;
        let before = if is_seen { sees.insert(subject, no) } else { sees.remove(&subject) };
        if before != is_seen.then_some(no) {
            self.trace.note(self.time, observer, None, || {
                format!("n{subject} is {}", if is_seen { "there" } else { "away" })
            });
            self.tell_alive(observer);
        }
    }

    fn tell_alive(&mut self, node: usize) {
        let (now, alive) = (self.nodes[node].now(self.time), self.nodes[node].alive());
        for core in 0..self.nodes[node].cores.len() {
            let Core { shards, store, out, .. } = &mut self.nodes[node].cores[core];
            shards.on_alive(now, store, alive.clone(), out);
            self.drain(node, core);
        }
    }

    /// The shard of a key.
    pub fn shard_of(&self, key: u64, is_counter: bool) -> u16 {
        if self.options.log.is_some() {
            return key as u16;
        }
        let map = self.map();
        let name = key_of(key, is_counter);
        let shards = gridkv_engine::hash::ShardCount::new(map.placements.len() as u32).expect("checked");
        let keyspace = gridkv_engine::hash::Keyspace { seed: map.seed, shards, by_slots: true };
        keyspace.shard(keyspace.locate(&name)).0
    }

    /// The current time in microseconds.
    pub fn time(&self) -> u64 {
        self.time
    }
}

/// A short text for a message.
fn short(message: &Message<'_>) -> String {
    let epoch = message.ask().epoch;
    match message {
        Message::Write(_, stored) => {
            let entry = stored.entry;
            let value = if entry.tombstone { "grave".into() } else { format!("{}", value_of(entry.value)) };
            format!("Write {value} v{} e{epoch}", version(entry.version))
        }
        Message::Found(_, found, _) => match found {
            Some(stored) => format!("Found v{} e{epoch}", version(stored.entry.version)),
            None => format!("Found nothing e{epoch}"),
        },
        Message::Refused(_, why) => format!("Refused {why:?} e{epoch}"),
        other => {
            let text = format!("{other:?}");
            let name = text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned();
            format!("{name} e{epoch}")
        }
    }
}

/// The replicas of a shard, on one line.
fn set(placement: &gridkv_cluster::map::Placement) -> String {
    let copy = |r: &gridkv_cluster::map::Replica| format!("{}{}", r.node, if r.filling { " (filling)" } else { "" });
    let copies: Vec<String> = placement.replicas.iter().map(copy).collect();
    let mut text = format!("MAP {}: {} {:?}", placement.epoch, copies.join(", "), placement.stage);
    if let Some(no) = placement.joining {
        text += &format!(", {no} joins");
    }
    if let Some(no) = placement.leaving {
        text += &format!(", {no} leaves");
    }
    if placement.primary != NodeNo(0) {
        text += &format!(", primary {} since {}", placement.primary, placement.primary_epoch);
    }
    text
}

fn version(version: gridkv_engine::hlc::Version) -> String {
    let ms = version.hlc.millis() as i64 - EPOCH_MS as i64;
    format!("{ms}.{}@{}", version.hlc.counter(), version.node)
}

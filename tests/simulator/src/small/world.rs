//! One run of a small world: real machines and stores, a queue of messages and maps, and a counter as the only key.
//!
//! It judges three things: the counter's history is linearizable; after healing every node can read it, and all
//! replicas hold what is read; no replica finds that it differs.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::log::{LogLimits, LogRequest, LogShards, RequestError, RequestKind, RequestRun, RequestRunner};
use gridkv_cluster::map::{
    Candidate, HIGHEST_VERSION, Map, MapChange, NodeStorage, Quorums, Replica, ShardStep, Stage, Transition,
};
use gridkv_cluster::outbox::{DoubtReason, Outbox};
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::view::View;
use gridkv_engine::backend::Registry;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount, ShardId};
use gridkv_engine::store::{Store, StoreConfig};
use gridkv_judge::{Answer, Judgement, Operation, Outcome, Request};
use rkyv::util::AlignedVec;

use super::Story;

const SHARDS: u16 = 32;
const KEY: &[u8] = b"counter";
const TICK_MS: u64 = 60;
const MOST_TURNS: u64 = 10_000;
/// Ticks after which a step begins although a request still waits.
const PATIENCE: usize = 3;

/// A step of a story.
#[derive(Clone, Copy, Debug)]
pub(super) enum StoryStep {
    Incr(usize),
    Get(usize),
    /// The map names this node as the primary.
    Name(usize),
    /// The first node takes the place of the second.
    Move(usize, usize),
    /// The node begins another incarnation. Like `Kill`, it waits until no replica is being filled.
    Restart(usize),
    Kill(usize),
    /// The node gets and sends nothing, until `Heal`.
    Cut(usize),
    Heal,
}

/// What a schedule does instead of delivering the next message or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    Lose,
    /// It comes now, and again after the next step.
    Double,
    /// It comes after the next step.
    Delay,
    /// Nothing more comes from its sender to its receiver until the story is over.
    Block,
    /// The next step begins first.
    Hurry,
}

#[derive(Clone)]
enum Post {
    Message(NodeNo, AlignedVec),
    Map(Arc<Map>),
}

/// A sender, or `None` for maps, and a receiver.
type Channel = (Option<usize>, usize);

struct SmallNode {
    me: NodeNo,
    store: Store,
    log: LogShards,
}

/// Runs `GET` (no bytes) and `INCR` on the counter, and notes the ends.
struct Counter<'a> {
    history: &'a mut Vec<(Operation, bool)>,
    at: u64,
}

fn counter(store: &mut Store) -> Option<i64> {
    store.peek(store.locate(KEY), KEY, 0).map(|entry| i64::from_le_bytes(entry.value.try_into().expect("a number")))
}

impl RequestRunner for Counter<'_> {
    fn keys(&mut self, _: &[u8], each: &mut dyn FnMut(&[u8])) {
        each(KEY);
    }

    fn run(&mut self, run: RequestRun<'_>, reply: &mut Vec<u8>) {
        let mut value = counter(run.store);
        if !run.request.is_empty() {
            let sum = *value.insert(value.unwrap_or(0) + 1);
            run.store.set(run.store.locate(KEY), KEY, &sum.to_le_bytes(), 0, run.wall).expect("it has no limit");
        }
        reply.extend(value.into_iter().flat_map(i64::to_le_bytes));
    }

    fn refuse_as_too_large(&mut self, _: &mut Vec<u8>) {
        unreachable!("all is small")
    }

    fn finish(&mut self, token: u64, _: &[u8], result: Result<&[u8], RequestError>) {
        let outcome = match result {
            Ok(reply) => Outcome::Answered(self.at, Answer::Found(reply.try_into().ok().map(i64::from_le_bytes))),
            Err(RequestError::Failed(_)) => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        let (operation, is_open) = &mut self.history[token as usize];
        (operation.outcome, *is_open) = (outcome, false);
    }
}

pub(super) struct SmallWorld {
    map: Arc<Map>,
    shard: ShardId,
    hash: KeyHash,
    limits: LogLimits,
    planted: Planted,
    nodes: Vec<Option<SmallNode>>,
    queue: VecDeque<(Channel, Post)>,
    delayed: Vec<(Channel, Post)>,
    blocked: BTreeSet<Channel>,
    held: Vec<(Channel, Post)>,
    cut: Option<usize>,
    filled: BTreeSet<(u64, NodeNo)>,
    /// Each operation, and whether it has not ended.
    history: Vec<(Operation, bool)>,
    out: Outbox,
    now: u64,
    /// Counts the turns of all nodes: the clock of the history.
    turns: u64,
}

fn keyspace() -> Keyspace {
    Keyspace { seed: 1, shards: ShardCount::new(u32::from(SHARDS)).expect("it is valid"), by_slots: true }
}

fn candidate(node: usize, boot: u64) -> Candidate {
    let (id, peer) = (NodeId(node as u128), ([10, 0, 0, node as u8], 1).into());
    let (zone, storage) = (String::new(), NodeStorage::Memory);
    Candidate { id, boot, peer, client: peer, core_ports: 0, cores: SHARDS, zone, weight: 100, storage }
}

impl SmallWorld {
    pub(super) fn new(story: &Story, has_streams: bool, planted: Planted) -> SmallWorld {
        let (n, hash) = (story.copies as u8, keyspace().locate(KEY));
        let mut map = Map::create(1, 1, SHARDS, Quorums { n, w: n / 2 + 1, r: n / 2 + 1 }, candidate(0, 1));
        for node in 1..story.nodes {
            map = map.apply(&MapChange::Admit(candidate(node, 1))).expect("it is new");
        }
        let shard = keyspace().shard(hash);
        map.placements[shard.index()].replicas =
            (1..=u16::from(n)).map(|no| Replica { node: NodeNo(no), filling: false }).collect();
        let backlog_bytes = if story.forgets { 40 } else { 1 << 20 };
        let streamed_records = if has_streams { LogLimits::default().streamed_records } else { 0 };
        let mut world = SmallWorld {
            map: Arc::new(Map { version: HIGHEST_VERSION, ..map.with_log() }),
            shard,
            hash,
            limits: LogLimits { backlog_bytes, streamed_records, ..LogLimits::default() },
            planted,
            nodes: (0..story.nodes).map(|_| None).collect(),
            queue: VecDeque::new(),
            delayed: Vec::new(),
            blocked: BTreeSet::new(),
            held: Vec::new(),
            cut: None,
            filled: BTreeSet::new(),
            history: Vec::new(),
            out: Outbox::new(),
            now: 0,
            turns: 0,
        };
        (0..story.nodes).for_each(|node| world.start(node));
        world.settle(0);
        world
    }

    fn incarnation(&self, node: usize) -> NodeNo {
        self.map.last_life_of(NodeId(node as u128)).map_or(NodeNo(0), |member| member.no)
    }

    fn start(&mut self, node: usize) {
        let (me, owned) = (self.incarnation(node), self.shard.0..self.shard.0 + 1);
        let config = StoreConfig { keyspace: keyspace(), owned: owned.clone(), ..StoreConfig::default() };
        let backend = Registry::default().make("memory-sharded", &config.backend()).expect("it is built in");
        // Until the end nobody learns of a death or a cut: safety must not depend on that.
        let (alive, map) = ((1..10).map(NodeNo).collect(), self.map.clone());
        let view = View { me, map, alive, owned, isolated: false, quarantined: false, ends_at: None };
        let log = LogShards::new(view, self.limits, self.planted);
        self.nodes[node] = Some(SmallNode { me, store: Store::new(config, backend), log });
        self.deliver(((None, node), Post::Map(self.map.clone())));
    }

    /// Gives a node an input, and a turn.
    fn with(&mut self, node: usize, input: impl FnOnce(&mut SmallNode, Now, &mut Counter<'_>, &mut Outbox)) {
        let Some(own) = &mut self.nodes[node] else { return };
        let now = Now { mono: self.now, wall: self.now };
        self.turns += 1;
        assert!(self.turns < MOST_TURNS, "the nodes do not stop talking");
        let runner = &mut Counter { history: &mut self.history, at: self.turns };
        input(own, now, runner, &mut self.out);
        own.log.turn(now, &mut own.store, runner, &mut self.out);
        own.log.invariants();
        assert_eq!(own.log.stats().mismatches, 0, "a replica differs from its primary");
        let me = own.me;
        for (send, bytes) in self.out.sends() {
            let Some(to) = self.map.member(send.to).map(|member| member.about.id.0 as usize) else { continue };
            let mut aligned = AlignedVec::new();
            aligned.extend_from_slice(bytes);
            self.queue.push_back(((Some(node), to), Post::Message(me, aligned)));
        }
        self.out.clear_sends();
        self.filled.extend(self.out.take_filled().into_iter().map(|(_, epoch)| (epoch, me)));
        for doubt in self.out.take_doubts() {
            if let DoubtReason::Behind { best } = doubt.reason
                && doubt.term == self.map.placement(self.shard).term()
            {
                self.step_shard(Transition::First { node: best });
            }
        }
        self.plan();
    }

    fn change(&mut self, change: MapChange) {
        if let Ok(map) = self.map.apply(&change) {
            self.map = Arc::new(map);
            self.queue.extend((0..self.nodes.len()).map(|node| ((None, node), Post::Map(self.map.clone()))));
        }
    }

    fn step_shard(&mut self, transition: Transition) {
        let epoch = self.map.placement(self.shard).epoch;
        self.change(MapChange::Steps(vec![ShardStep { shard: self.shard.0, epoch, transition }]));
    }

    /// Takes the next step of a fill or a move as soon as it is reported, without any further caution.
    fn plan(&mut self) {
        let placement = self.map.placement(self.shard);
        let has_filled = |node: &NodeNo| self.filled.contains(&(placement.epoch, *node));
        let mut filling = placement.replicas.iter().filter(|replica| replica.filling).map(|replica| replica.node);
        let next = match placement.stage {
            Stage::Normal => filling.find(has_filled).map(|node| Transition::Filled { node }),
            Stage::WriteBoth => placement.joining.filter(has_filled).map(|_| Transition::ReadNew),
            Stage::ReadNew => has_filled(&placement.primary).then_some(Transition::Finish),
        };
        next.into_iter().for_each(|transition| self.step_shard(transition));
    }

    fn deliver(&mut self, ((_, to), post): (Channel, Post)) {
        self.with(to, |SmallNode { me, store, log }, now, runner, out| match post {
            Post::Message(from, bytes) => {
                log.on_message(now, store, (from, &bytes), runner, out).expect("it is well formed")
            }
            Post::Map(map) if map.member(*me).is_some() => log.on_map(now, store, map, *me, out),
            Post::Map(_) => {}
        });
    }

    /// The next message or map whose channel is open.
    fn next(&mut self) -> Option<(Channel, Post)> {
        loop {
            let next @ (channel @ (from, to), _) = &self.queue.pop_front()?;
            if !self.blocked.contains(channel) && self.cut.is_none_or(|cut| cut != *to && Some(cut) != *from) {
                return Some(next.clone());
            }
            // A cut loses messages; a blocked link brings them late.
            if from.is_none() || self.blocked.contains(channel) {
                self.held.push(next.clone());
            }
        }
    }

    fn tick(&mut self) {
        self.now += TICK_MS;
        for node in 0..self.nodes.len() {
            self.with(node, |own, now, _, out| own.log.on_deadline(now, &mut own.store, out));
        }
    }

    fn is_waiting(&self) -> bool {
        self.history.iter().any(|(_, is_open)| *is_open)
    }

    /// Delivers everything in order, for so many ticks at least, and until no request waits.
    fn settle(&mut self, ticks: usize) {
        for tick in 0.. {
            while let Some(next) = self.next() {
                self.deliver(next);
            }
            if tick >= ticks && !self.is_waiting() {
                return;
            }
            self.tick();
        }
    }

    fn request(&mut self, node: usize, request: Request) {
        if self.nodes[node].is_none() {
            return;
        }
        let (token, hash) = (self.history.len() as u64, self.hash);
        self.history.push((Operation::new(node, self.turns + 1, request, Outcome::Unknown), true));
        let (kind, bytes): (_, &[&[u8]]) =
            if request == Request::Get { (RequestKind::Read, &[]) } else { (RequestKind::Conditional, &[b"+"]) };
        let request = LogRequest { token, hash, kind, level: Level::Quorum, bytes };
        self.with(node, |own, now, _, _| own.log.begin(now, request));
    }

    fn end_incarnation(&mut self, node: usize) {
        self.nodes[node] = None;
        self.history.iter_mut().filter(|(operation, _)| operation.client == node).for_each(|known| known.1 = false);
    }

    fn take(&mut self, step: StoryStep) {
        let is_complete = self.map.placement(self.shard).replicas.iter().all(|replica| !replica.filling);
        match step {
            StoryStep::Incr(node) => self.request(node, Request::Increment),
            StoryStep::Get(node) => self.request(node, Request::Get),
            StoryStep::Name(node) => self.step_shard(Transition::First { node: self.incarnation(node) }),
            StoryStep::Move(joining, leaving) => {
                let (joining, leaving) = (Some(self.incarnation(joining)), Some(self.incarnation(leaving)));
                self.step_shard(Transition::Begin { joining, leaving });
            }
            StoryStep::Restart(node) if is_complete => {
                self.end_incarnation(node);
                self.change(MapChange::Admit(candidate(node, self.turns + 2)));
                self.start(node);
            }
            StoryStep::Kill(node) if is_complete => {
                self.end_incarnation(node);
                self.change(MapChange::Lose(self.incarnation(node)));
            }
            StoryStep::Restart(_) | StoryStep::Kill(_) => {}
            StoryStep::Cut(node) => self.cut = Some(node),
            StoryStep::Heal => {
                self.cut = None;
                self.queue.extend(std::mem::take(&mut self.held));
            }
        }
        self.queue.extend(std::mem::take(&mut self.delayed));
    }

    /// Runs the story under a schedule. Returns all departures that were possible.
    pub(super) fn run(
        mut self,
        steps: &[StoryStep],
        schedule: &[(usize, Departure)],
    ) -> Result<Vec<(usize, Departure)>, String> {
        let (mut steps, mut possible) = (steps.iter().copied(), Vec::new());
        let (mut events, mut ticks) = (0.., 0);
        loop {
            let Some(next) = self.next() else {
                let is_behind = self.map.placement(self.shard).replicas.iter().any(|replica| replica.filling);
                if ticks < PATIENCE && (self.is_waiting() || is_behind) {
                    ticks += 1;
                    self.tick();
                    continue;
                }
                let Some(step) = steps.next() else { break };
                ticks = 0;
                self.take(step);
                continue;
            };
            let event = events.next().expect("numbers do not end");
            let kinds: &[Departure] = match next.1 {
                Post::Message(..) => &[Departure::Lose, Departure::Double, Departure::Delay, Departure::Block],
                Post::Map(_) => &[Departure::Delay, Departure::Block],
            };
            let hurry = (steps.len() > 0).then_some(Departure::Hurry);
            possible.extend(kinds.iter().copied().chain(hurry).map(|departure| (event, departure)));
            match schedule.iter().find(|(at, _)| *at == event).map(|(_, departure)| *departure) {
                None => self.deliver(next),
                Some(Departure::Lose) => {}
                Some(Departure::Double) => {
                    self.delayed.push(next.clone());
                    self.deliver(next);
                }
                Some(Departure::Delay) => self.delayed.push(next),
                Some(Departure::Block) => {
                    self.blocked.insert(next.0);
                    self.held.push(next);
                }
                Some(Departure::Hurry) => {
                    self.queue.push_front(next);
                    steps.next().into_iter().for_each(|step| self.take(step));
                }
            }
        }
        self.judge().map(|()| possible)
    }

    fn judge(&mut self) -> Result<(), String> {
        self.blocked.clear();
        self.take(StoryStep::Heal);
        self.settle(0);
        // Progress may depend on that news: beside a void copy, a promotion waits for all replicas that seem alive.
        let alive = BTreeSet::from_iter(self.nodes.iter().flatten().map(|own| own.me));
        for node in 0..self.nodes.len() {
            self.with(node, |own, now, _, out| own.log.on_alive(now, &mut own.store, alive.clone(), out));
        }
        let (shard, mut patience) = (self.shard, 0..40);
        loop {
            let placement = self.map.placement(shard);
            let copies = self.nodes.iter().flatten().filter(|own| placement.names(own.me));
            let states: Vec<_> = copies.map(|own| own.log.copy(shard)).collect();
            let is_level = states.iter().all(|state| state.is_whole && state.applied == states[0].last.index);
            if is_level && states.iter().any(|state| state.is_serving) && placement.stage == Stage::Normal {
                break;
            }
            patience.next().ok_or_else(|| format!("the replicas do not come to rest: {placement:?}, {states:?}"))?;
            self.settle(1);
        }
        let first_read = self.history.len();
        (0..self.nodes.len()).for_each(|node| self.request(node, Request::Get));
        self.settle(0);
        let history: Vec<Operation> = self.history.iter().map(|known| known.0).collect();
        if let judgement @ (Judgement::Violated(_) | Judgement::Undecided(_)) = gridkv_judge::check(&history) {
            return Err(judgement.to_string());
        }
        let placement = self.map.placement(shard);
        for own in self.nodes.iter_mut().flatten().filter(|own| placement.names(own.me)) {
            let held = Answer::Found(counter(&mut own.store));
            let differs = |read: &&Operation| !matches!(read.outcome, Outcome::Answered(_, found) if found == held);
            if let Some(read) = history[first_read..].iter().find(differs) {
                return Err(format!("node {} holds {held:?} after healing, and this was read: {read}", own.me));
            }
        }
        Ok(())
    }
}

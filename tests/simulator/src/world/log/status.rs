//! Whether the status of each node is true: an operator asks the nodes in turn, and the world knows better.
//!
//! A verdict takes time, so it is compared with the flaws that held from the question until the answer.
//!
//! | the world has | the verdict must |
//! |---|---|
//! | a member that is down, paused, or cut off from the asked node | not be `ok`, and forbid restarts |
//! | a member whose disk is full, or a complete copy that has lacked a record for seconds | the same |
//! | a member whose memory is at its limit | not be `ok` |
//! | a primary that has not served for a second | call its shard blocked, if that node has answered |
//! | been healed, and come to rest | be `ok` at every node |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use gridkv_cluster::health::{
    BEHIND_MS, ClusterFacts, ClusterState, HealthPoll, HealthReport, HealthVerdict, NetworkFindings, STALLED_MS,
    ShardReach,
};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{CopyState, LogShards};
use gridkv_cluster::map::Map;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::LogEvent;
use crate::history::Rule;
use crate::node::{Core, Node};
use crate::world::{MS, What, World};

/// The time between two questions.
const ASK_US: u64 = 300 * MS;
/// A lag is measured in two overlapping parts, and each begins at a tick.
const LAG_US: u64 = (2 * BEHIND_MS + 400) * MS;

/// Something that no status may call `ok`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WorldFlaw {
    /// The incarnation has ended, or is paused until then.
    Away(NodeNo, u64),
    /// No message passes in one direction, and none has since so many cuts were mended.
    Cut(NodeNo, u64),
    /// The incarnation's disk is full.
    DiskFull(NodeNo),
    /// A core of the incarnation is at its memory limit.
    MemoryFull(NodeNo),
    /// The incarnation's copy of the shard lacks an old record of its primary.
    Behind(NodeNo, ShardId),
    /// The incarnation is the shard's primary in that term, and does not serve.
    Unserved(NodeNo, ShardId, u64),
}

/// What a node knew when it was asked, and what was wrong then.
#[derive(Debug)]
struct StatusQuestion {
    me: NodeNo,
    map: Arc<Map>,
    alive: BTreeSet<NodeNo>,
    is_isolated: bool,
    is_quarantined: bool,
    network: Arc<NetworkFindings>,
    asked_at: u64,
    flaws: BTreeSet<WorldFlaw>,
}

/// A primary at one moment.
#[derive(Clone, Copy, Debug)]
struct PrimarySample {
    at: u64,
    incarnation: NodeNo,
    /// The shard epoch that its core had adopted.
    epoch: u64,
    copy: CopyState,
}

/// The operator's questions, and the world's memory for judging the answers.
#[derive(Debug, Default)]
pub(super) struct StatusWatch {
    turn: usize,
    /// By node, its start, and the round.
    open: BTreeMap<(usize, u64, u64), StatusQuestion>,
    /// The primaries of each shard at the last questions, the oldest first.
    samples: BTreeMap<ShardId, VecDeque<PrimarySample>>,
    /// For each node, what it has answered to its last question after the healing, unless that was `ok`.
    complaints: BTreeMap<usize, Option<String>>,
}

/// The room that a node lacks.
fn lacks_of(node: &Node) -> Vec<WorldFlaw> {
    let has = |test: fn(&Store) -> bool| node.cores.iter().any(|core| test(&core.store));
    let disk = has(|store| store.budget().is_disk_full()).then_some(WorldFlaw::DiskFull(node.no));
    let memory = has(|store| store.own_limit().is_some_and(|limit| store.needed_bytes() >= limit));
    disk.into_iter().chain(memory.then_some(WorldFlaw::MemoryFull(node.no))).collect()
}

impl World {
    /// Asks the next node; after the healing, all.
    pub(in crate::world) fn ask_status(&mut self) {
        if self.options.log.is_none() {
            return;
        }
        self.sample_primaries();
        self.log.status.turn += 1;
        let (count, turn) = (self.nodes.len(), self.log.status.turn);
        for node in 0..count {
            if (self.healed || node == turn % count) && self.nodes[node].paused_until <= self.time {
                self.ask_status_at(node);
            }
        }
        self.push(ASK_US, What::Log(LogEvent::AskStatus));
    }

    fn ask_status_at(&mut self, node: usize) {
        let state = &self.nodes[node];
        let Some(control) = state.plane.as_ref().map(|plane| &plane.control) else { return };
        let Some(map) = control.map().cloned() else { return };
        let mut alive = control.alive().clone();
        alive.retain(|incarnation| !state.cores[0].driver.closed.contains(incarnation));
        let (is_isolated, is_quarantined) = (control.is_isolated() || control.was_cut_off(), control.clock().0);
        let (me, boot, asked_at, flaws) = (control.me(), state.boot, self.time, self.flaws(node, &map));
        let Some(plane) = &mut self.nodes[node].plane else { return };
        let (round, network) = (plane.control.health_poll(&alive), plane.control.network().clone());
        let question = StatusQuestion { me, map, alive, is_isolated, is_quarantined, network, asked_at, flaws };
        self.log.status.open.insert((node, boot, round), question);
        self.turn(node);
    }

    /// Gives a control plane the report of its cores.
    pub(in crate::world) fn report_health(&mut self, node: usize) {
        let now = self.nodes[node].now(self.time);
        let of = |core: &mut Core| core.shards.health(now, &mut core.store, false);
        let report = self.nodes[node].cores.iter_mut().map(of).fold(HealthReport::default(), HealthReport::merged);
        // A node may have had room for a moment.
        let (incarnation, lacks) = (self.nodes[node].no, lacks_of(&self.nodes[node]));
        for flaw in [WorldFlaw::DiskFull(incarnation), WorldFlaw::MemoryFull(incarnation)]
            .iter()
            .filter(|it| !lacks.contains(it))
        {
            self.log.status.open.values_mut().for_each(|question| _ = question.flaws.remove(flaw));
        }
        // And a primary may have served between its promotion and a `Clear`.
        let serves = |shard: &ShardId| self.log_of(incarnation, *shard).is_some_and(|log| log.copy(*shard).is_serving);
        let served: Vec<_> =
            self.options.log.iter().flat_map(|log| &log.shards).copied().map(ShardId).filter(serves).collect();
        let is_over = |flaw: &WorldFlaw| match flaw {
            WorldFlaw::Unserved(of, shard, _) => *of == incarnation && served.contains(shard),
            _ => false,
        };
        self.log.status.open.values_mut().for_each(|question| question.flaws.retain(|flaw| !is_over(flaw)));
        if let Some(plane) = &mut self.nodes[node].plane {
            plane.control.on_health(report, &mut plane.out);
        }
    }

    /// Compares the verdict of a node with the world.
    pub(in crate::world) fn judge_status(&mut self, node: usize, round: u64, health_poll: &HealthPoll) {
        let Some(question) = self.log.status.open.remove(&(node, self.nodes[node].boot, round)) else { return };
        let StatusQuestion { me, is_isolated, is_quarantined, .. } = question;
        let reach = ShardReach { map: &question.map, alive: &question.alive };
        let verdict = HealthVerdict::of(
            ClusterFacts { me, reach, is_isolated, is_quarantined, network: &question.network },
            health_poll,
        );
        self.judge_blame(node, question.asked_at, &verdict);
        let is_ok = matches!(verdict.state, ClusterState::Ok | ClusterState::TooFewNodes);
        let told = || format!("n{node} has the state `{}` with {:?}", verdict.state.name(), verdict.troubles);
        let is_hidden = |flaw: &&WorldFlaw| match **flaw {
            WorldFlaw::Unserved(primary, shard, _) if health_poll.reports.contains_key(&primary) => {
                !verdict.conditions[shard.index()].is_blocked()
            }
            WorldFlaw::MemoryFull(_) => is_ok,
            _ => is_ok || verdict.allows_restart(),
        };
        if let Some(flaw) = self.flaws(node, &question.map).intersection(&question.flaws).find(is_hidden) {
            return self.violate(Rule::TrueStatus, format!("{}, in spite of {flaw:?}", told()));
        }
        if question.asked_at > self.options.seconds * 1000 * MS {
            self.log.status.complaints.insert(node, (!is_ok || !verdict.allows_restart()).then(told));
        }
    }

    /// The complaint of some node about a cluster that is at rest.
    pub(super) fn status_unrest(&self) -> Option<String> {
        let of =
            |node| self.log.status.complaints.get(&node).cloned().unwrap_or(Some(format!("n{node} has no status")));
        self.running_nodes().into_iter().find_map(of)
    }

    /// The node of an incarnation that runs.
    fn node_of(&self, incarnation: NodeNo) -> Option<usize> {
        let &(node, boot) = self.incarnations.get(&incarnation)?;
        (self.is_incarnation(node, boot) && self.nodes[node].no == incarnation).then_some(node)
    }

    /// The logs of the core on which an incarnation that runs has a shard, unless that core works without them.
    fn log_of(&self, incarnation: NodeNo, shard: ShardId) -> Option<&LogShards> {
        let node = &self.nodes[self.node_of(incarnation)?];
        let core = &node.cores[node.core_of(shard.0)?];
        core.shards.log().filter(|log| log.view().me == incarnation && !core.driver.is_solo)
    }

    fn sample_of(&self, map: &Map, shard: ShardId) -> Option<PrimarySample> {
        let incarnation = map.placement(shard).primary;
        let log = self.log_of(incarnation, shard)?;
        let placement = Some(log.view().map.placement(shard)).filter(|placement| placement.primary == incarnation)?;
        Some(PrimarySample { at: self.time, incarnation, epoch: placement.epoch, copy: log.copy(shard) })
    }

    fn sample_primaries(&mut self) {
        for shard in self.log_options().shards.clone().into_iter().map(ShardId) {
            let sample = self.sample_of(&self.newest, shard);
            let samples = self.log.status.samples.entry(shard).or_default();
            samples.retain(|old| old.at + 2 * LAG_US > self.time);
            samples.extend(sample);
        }
    }

    /// What is wrong now with the members and shards of a map, for a node that has it.
    fn flaws(&self, asked: usize, map: &Map) -> BTreeSet<WorldFlaw> {
        let mut flaws = BTreeSet::new();
        if self.has_rewound() {
            // Two branches of the map give one number to different incarnations, so the world cannot tell whom a map
            // means.
            return flaws;
        }
        for incarnation in map.present().map(|member| member.no) {
            let Some(node) = self.node_of(incarnation) else {
                // A new incarnation may be admitted before its node has heard of that.
                flaws.extend(
                    self.incarnations.contains_key(&incarnation).then_some(WorldFlaw::Away(incarnation, u64::MAX)),
                );
                continue;
            };
            let (state, network) = (&self.nodes[node], &self.network);
            if state.paused_until > self.time {
                flaws.insert(WorldFlaw::Away(incarnation, state.paused_until));
            }
            if node != asked && !(network.is_open(asked, node) && network.is_open(node, asked)) {
                flaws.insert(WorldFlaw::Cut(incarnation, network.stats.mended));
            }
            flaws.extend(lacks_of(state));
        }
        self.log.status.samples.keys().for_each(|&shard| self.add_flaws_of_shard(map, shard, &mut flaws));
        flaws
    }

    fn add_flaws_of_shard(&self, map: &Map, shard: ShardId, flaws: &mut BTreeSet<WorldFlaw>) {
        let placement = map.placement(shard);
        let Some(now) = self.sample_of(map, shard).filter(|now| now.epoch == placement.epoch) else { return };
        let older_than = |us: u64| {
            let is_same = |old: &&PrimarySample| (old.incarnation, old.epoch) == (now.incarnation, now.epoch);
            self.log.status.samples[&shard].iter().filter(is_same).rfind(|old| old.at + us <= self.time)
        };
        if !now.copy.is_serving && older_than((STALLED_MS + 1) * MS).is_some_and(|old| !old.copy.is_serving) {
            flaws.insert(WorldFlaw::Unserved(now.incarnation, shard, placement.primary_epoch));
        }
        // A primary that was paused has not seen the time pass.
        let has_run =
            |old: &&PrimarySample| self.node_of(old.incarnation).is_some_and(|at| self.nodes[at].stood_until < old.at);
        let Some(old) = older_than(LAG_US).filter(|old| old.copy.is_serving).filter(has_run) else { return };
        // A replica with a newer map may have dropped its copy for good reason.
        let lacks = |log: &LogShards| {
            log.view().map.placement(shard).epoch == now.epoch && log.copy(shard).last.index < old.copy.last.index
        };
        let is_complete = |no: &NodeNo| placement.replicas.iter().any(|it| it.node == *no && !it.filling);
        for incarnation in map.present().map(|member| member.no).filter(is_complete) {
            if now.copy.is_serving && self.log_of(incarnation, shard).is_some_and(lacks) {
                flaws.insert(WorldFlaw::Behind(incarnation, shard));
            }
        }
    }
}

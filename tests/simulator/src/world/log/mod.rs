//! The driver of a core under the replicated log.
//!
//! ```text
//!   requests, messages, maps, timers, the sweep ──▶ (a while) ──▶ turn ──▶ replies, messages, doubts
//! ```
//!
//! | file | |
//! |---|---|
//! | `busy.rs` | heartbeats; cores that are busy for seconds |
//! | `clients.rs` | which requests are begun, and what their ends mean |
//! | `copies.rs` | the checks that look into the replicas |
//! | `crashes.rs` | on disk: kills, power cuts, bad disks, and starts |
//! | `disks.rs` | on disk: output that waits for the journal; snapshots |
//! | `full.rs` | full disks and memory, and progress meanwhile |
//! | `leases.rs`, `probes.rs` | read leases; a client that looks for stale reads |
//! | `losses.rs` | on disk: which losses may be counted, and which may be real |
//! | `moves.rs` | rules that change, and keys that follow them |
//! | `operator.rs` | moves and changes of primaries without a cause; accepted losses |
//! | `quiet.rs` | a fault among cores that rest |
//! | `rewinds.rs` | on disk: directories that go back to any moment, and what must hold then |
//! | `rest.rs` | the checks after healing |
//! | `tasks.rs` | transactions over several shards |
//! | `sequence.rs` | kills within a batch; whether an answered batch is on a majority |
//! | `marks.rs` | their keys that expire, are evicted and are flushed |
//! | `troubles.rs` | lost zones, broken links and slow nodes, and progress meanwhile |
//! | `status.rs` | whether the status of each node is true |
//!
//! The mode is that of each core, not of the world: a core without a map has no log yet.

mod busy;
mod clients;
mod copies;
mod crashes;
mod disks;
mod full;
mod leases;
mod losses;
mod marks;
mod moves;
mod operator;
mod probes;
mod quiet;
mod rest;
mod rewinds;
mod sequence;
mod status;
mod tasks;
#[cfg(test)]
mod tests;
mod troubles;

use std::collections::BTreeMap;
use std::rc::Rc;

use gridkv_cluster::generation::SequenceLetter;
use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::log::LogShards;
use gridkv_cluster::map::{Map, Placement};
use gridkv_cluster::outbox::Outbox;
use gridkv_engine::hash::{Keyspace, ShardCount, ShardId};
use gridkv_engine::store::Store;
use rkyv::util::AlignedVec;
use xxhash_rust::xxh3::xxh3_64;

use super::planes::Note;
use super::{MS, What, World};
pub(super) use crate::held::CoreOutput;
use crate::history::Rule;
use crate::log::commands::{CommandRunner, ShardKeys};
use crate::log::history::{LogHistory, LogOp};
use crate::node::Core;
use crate::options::{LogOptions, Options};

/// Turns in a row after which a core that still has work is taken to spin.
const SPINS: usize = 10_000;

/// An event that only a world with the log has.
#[derive(Clone, Copy, Debug)]
pub(super) enum LogEvent {
    /// Something happens to busy cores.
    Busy(busy::BusyEvent),
    /// Something happens to cores that rest.
    Quiet(quiet::QuietEvent),
    /// Something happens to leases.
    Lease(leases::LeaseEvent),
    /// Something happens to a transaction over several shards.
    Task(tasks::TaskEvent),
    /// Something happens to the trouble of a real network.
    Trouble(troubles::TroubleEvent),
    /// A core has collected enough inputs.
    Turn { node: usize, boot: u64, core: usize },
    /// The next letter reaches a core.
    Letter { node: usize, boot: u64, core: usize },
    /// A core notices that the links to an incarnation are closed.
    Closed { node: usize, boot: u64, core: usize, incarnation: NodeNo, incarnation_boot: u64 },
    /// The requests of a client reach a node.
    Submit { node: usize, boot: u64, client: usize },
    /// Something happens at the disk of a core.
    Disk { node: usize, boot: u64, core: usize, event: disks::DiskEvent },
    /// A node loses power, or is killed.
    Crash { node: usize, cuts_power: bool },
    /// A node is killed, if it can be spared.
    Kill { node: usize, down_ms: u64 },
    /// The operator changes a placement.
    Meddle,
    /// The operator asks for the status.
    AskStatus,
}

/// What a world knows about its logs.
#[derive(Debug, Default)]
pub(super) struct LogWorld {
    history: LogHistory,
    busy: busy::BusyWorld,
    quiet: quiet::QuietEnd,
    leases: leases::LeaseWorld,
    lists: tasks::ListWorld,
    sequence: sequence::SequenceWatch,
    /// By shard.
    keys: Vec<ShardKeys>,
    clients: Vec<clients::LogClient>,
    /// By shard.
    commits: Vec<copies::Commits>,
    /// For each shard whose loss the map has counted, the time of the first one.
    losses: BTreeMap<u16, u64>,
    /// The first of the requests that are begun after healing.
    first_probe: Option<usize>,
    /// Those that have failed in the burst of all, and are begun once more, each alone. `None` during the burst.
    second_probes: Option<Vec<LogOp>>,
    rests: bool,
    backlog: rest::BacklogProgress,
    /// Whether the trouble of a real network is there.
    is_troubled: bool,
    /// The most by which any core has put deadlines off for its distance from others.
    pub(super) allowance_ms: u64,
    /// By node: when the order of a hand-over has last given its requests a whole timeout.
    pub(super) renewed_at: BTreeMap<usize, u64>,
    /// The fault that waits for the answer to a write.
    awaits_answer: Option<usize>,
    status: status::StatusWatch,
    full: full::FullNodes,
    flaws: losses::CopyFlaws,
    old_directories: BTreeMap<NodeId, crashes::OldDirectory>,
    rewinds: rewinds::DirectoryRewinds,
}

impl LogWorld {
    pub(super) fn new(options: &Options) -> LogWorld {
        let Some(log) = &options.log else { return LogWorld::default() };
        let shards = ShardCount::new(options.shards.into()).expect("a world has a valid number of shards");
        let keyspace = Keyspace { seed: options.seed, shards, by_slots: true };
        LogWorld {
            history: LogHistory { has_leases: log.leases.is_some(), ..LogHistory::default() },
            keys: ShardKeys::all(keyspace, log),
            lists: tasks::ListWorld::new(keyspace, log),
            clients: vec![clients::LogClient::default(); options.clients],
            commits: vec![copies::Commits::default(); options.shards.into()],
            ..LogWorld::default()
        }
    }

    /// A process begins.
    pub(super) fn on_start(&mut self, time: u64) {
        self.full.changed_at = time;
    }

    /// The number of requests so far.
    pub(super) fn requests(&self) -> usize {
        self.history.ops.len()
    }
}

fn is_alone(placement: &Placement, me: NodeNo) -> bool {
    placement.written().all(|no| no == me) && !placement.is_filling(me)
}

impl World {
    fn log_options(&self) -> &LogOptions {
        self.options.log.as_ref().expect("only worlds with the log come here")
    }

    pub(super) fn on_log_event(&mut self, event: LogEvent) {
        let again = || What::Log(event);
        match event {
            LogEvent::Busy(event) => self.on_busy_event(event),
            LogEvent::Quiet(event) => self.on_quiet_event(event),
            LogEvent::Trouble(event) => self.on_trouble_event(event),
            LogEvent::Lease(event) => self.on_lease_event(event),
            LogEvent::Task(event) => self.on_task_event(event),
            LogEvent::Turn { node, boot, core } => {
                if self.is_incarnation(node, boot) && self.awake(node, again) {
                    self.nodes[node].cores[core].driver.is_turn_due = true;
                    self.drain(node, core);
                }
            }
            LogEvent::Letter { node, boot, core } => {
                if self.is_incarnation(node, boot) && self.awake(node, again) {
                    let Core { shards, driver, .. } = &mut self.nodes[node].cores[core];
                    let letter = driver.letters.pop_front().expect("each has an event");
                    shards.on_letter(letter);
                    self.drain(node, core);
                }
            }
            LogEvent::Closed { node, boot, core, incarnation, incarnation_boot } => {
                if self.is_incarnation(node, boot) && self.awake(node, again) {
                    let (now, has_rewound) = (self.nodes[node].now(self.time), self.has_rewound());
                    let Core { shards, store, out, driver, .. } = &mut self.nodes[node].cores[core];
                    if has_rewound
                        && shards.view().map.member(incarnation).is_none_or(|m| m.about.boot != incarnation_boot)
                    {
                        // Its map is of another branch, where that number names another incarnation.
                        return;
                    }
                    driver.closed.push(incarnation);
                    let mut alive = shards.view().alive.clone();
                    if alive.remove(&incarnation) {
                        shards.on_alive(now, store, alive, out);
                        self.drain(node, core);
                    }
                }
            }
            LogEvent::Submit { node, boot, client } if !self.is_incarnation(node, boot) => self.next_requests(client),
            LogEvent::Submit { node, client, .. } => {
                if self.awake(node, again) {
                    self.submit(client, node);
                }
            }
            LogEvent::Disk { node, boot, core, event } => {
                if self.is_incarnation(node, boot) {
                    self.on_disk_event(node, core, event);
                }
            }
            LogEvent::Crash { node, cuts_power } => self.crash(node, cuts_power),
            LogEvent::Kill { node, down_ms } => _ = !self.healed && self.kill(node, down_ms),
            LogEvent::Meddle => self.meddle(),
            LogEvent::AskStatus => self.ask_status(),
        }
    }

    /// Sends a letter to a core of a node. That core may be busy for a while.
    pub(super) fn post_letter(&mut self, node: usize, letter: SequenceLetter) {
        let (state, mean) = (&mut self.nodes[node], if self.random.chance(20) { 5 * MS } else { 50 });
        let Some(core) = state.cores.iter().position(|core| core.store.owned().contains(&letter.to.0)) else { return };
        state.cores[core].driver.letters.push_back(letter);
        let (boot, after) = (state.boot, 1 + self.random.exponential(mean));
        self.push(after, What::Log(LogEvent::Letter { node, boot, core }));
    }

    pub(super) fn deliver_to_log(&mut self, to: usize, core: usize, from: NodeNo, bytes: &Rc<AlignedVec<16>>) {
        self.trace.hash(&[8, self.time, to as u64, xxh3_64(bytes)]);
        if self.options.log.is_none() {
            self.turn_switched(to, core, Some((from, bytes)));
        } else {
            self.limit_core(to, core);
            let read = self.run_log(to, core, false, |log, now, store, runner, out| {
                log.on_message(now, store, (from, bytes), runner, out)
            });
            if let Some(Err(error)) = read {
                return self.violate(Rule::Invariants, format!("a message that cannot be read: {error}"));
            }
        }
        self.drain(to, core);
    }

    /// Runs the turns of a core that has work, now or after more inputs.
    pub(super) fn turn_log(&mut self, node: usize, core: usize) {
        self.limit_core(node, core);
        self.attend_tasks(node, core);
        let boot = self.nodes[node].boot;
        let Some(Core { shards, store, driver, .. }) = self.nodes[node].cores.get_mut(core) else { return };
        let (Some(log), Some(options)) = (shards.log_mut(), &self.options.log) else { return };
        if std::mem::take(&mut driver.is_turn_due) {
            driver.is_collecting = false;
        } else if driver.is_collecting || !log.has_work() && !store.recorder().has_changes() {
            return;
        } else if options.turn_us > 0 && self.random.chance(300) {
            driver.is_collecting = true;
            let after = self.random.within(1, options.turn_us);
            return self.push(after, What::Log(LogEvent::Turn { node, boot, core }));
        }
        let has_collections = options.collections > 0;
        let has_work = self.run_log(node, core, true, |log, now, store, runner, out| {
            for turns in 0.. {
                assert!(turns < SPINS, "the work of a core does not end");
                log.turn(now, store, runner, out);
                // A replica rehearses a long record over many turns, with inputs between them.
                if !log.has_work() || has_collections {
                    break;
                }
            }
            log.has_work()
        });
        if has_work == Some(true) {
            self.nodes[node].cores[core].driver.is_collecting = true;
            self.push(500, What::Log(LogEvent::Turn { node, boot, core }));
        }
    }

    /// Gives a core an input in which requests may run and end, and judges what it has done. `None` without a log.
    fn run_log<T>(
        &mut self,
        node: usize,
        core: usize,
        is_turn: bool,
        input: impl FnOnce(&mut LogShards, Now, &mut Store, &mut CommandRunner<'_>, &mut Outbox) -> T,
    ) -> Option<T> {
        self.tell_lease_clock(node, core, is_turn);
        let (now, remains) = (self.nodes[node].now(self.time), self.possible_remains(node, core));
        let Core { shards, store, out, .. } = &mut self.nodes[node].cores[core];
        let log = shards.log_mut()?;
        let map = log.view().map.clone();
        let (history, keys, value_bytes) = (&mut self.log.history, &self.log.keys[..], self.options.value_bytes);
        let first_run = history.runs.len();
        let mut runner = CommandRunner {
            history,
            keys,
            lists: &self.log.lists.cells,
            node,
            map: &map,
            value_bytes,
            is_solo: false,
            ended: Vec::new(),
        };
        let result = input(log, now, store, &mut runner, out);
        let (ended, has_work) = (runner.ended, log.has_work());
        self.log.allowance_ms = self.log.allowance_ms.max(log.allowance_ms());
        self.note_runs(core, first_run);
        self.note_remains(node, core, remains);
        // A copy that has only got an append has yet to note it, and nobody can see it before that turn.
        if !has_work || is_turn {
            self.look_at_copies(node, core);
            self.look_at_returns(node, core);
        }
        if !has_work || is_turn || !self.log.lists.cells.borrow().ended.is_empty() {
            self.look_at_sequence(node, core);
        }
        self.look_at_leases(node, core);
        self.look_at_early_writes(node, core, &ended);
        self.judge_refusals();
        ended.into_iter().for_each(|(op, told, error)| self.emit(node, core, CoreOutput::End(op, told, error)));
        self.attend_tasks(node, core);
        Some(result)
    }

    /// The sweep may have removed keys. This is also the time for the driver's regular reports.
    pub(super) fn after_sweep(&mut self, node: usize) {
        (0..self.nodes[node].cores.len()).for_each(|core| self.drain(node, core));
        self.look_for_mismatches(node);
        self.attend_full(node);
        if self.nodes[node].cores.iter().any(|core| core.store.budget().is_disk_full()) {
            self.note(node, 1, Note::Full);
        }
        if self.nodes[node].cores.iter().filter_map(|core| core.shards.log()).any(LogShards::is_catching_up) {
            self.note(node, 1, Note::Syncing);
        }
    }

    /// Whether a core runs its requests without the log. It begins to as soon as it may.
    fn goes_solo(&mut self, node: usize, core: usize) -> bool {
        let may = self.log_options().goes_solo;
        let Core { shards, store, driver, .. } = &mut self.nodes[node].cores[core];
        let Some(log) = shards.log_mut() else { return false };
        let view = log.view();
        let mut owned = view.owned.clone().map(ShardId);
        if may && !driver.is_solo && owned.all(|shard| is_alone(view.map.placement(shard), view.me)) && log.is_idle() {
            driver.is_solo = true;
            log.set_solo(store, true);
            self.trace.note(self.time, node, None, || format!("core {core} is solo"));
        }
        driver.is_solo
    }

    /// Called before a core adopts a map.
    pub(super) fn end_solo(&mut self, node: usize, core: usize, map: &Map, me: NodeNo) {
        let Core { shards, store, driver, .. } = &mut self.nodes[node].cores[core];
        let Some(log) = shards.log_mut().filter(|_| driver.is_solo) else { return };
        if log.view().me != me || !log.view().owned.clone().all(|shard| is_alone(map.placement(ShardId(shard)), me)) {
            driver.is_solo = false;
            log.set_solo(store, false);
        }
    }

    /// A process ends. Its clients hear nothing more, and its links close.
    pub(super) fn end_log_incarnation(&mut self, node: usize) {
        let Some(options) = &self.options.log else { return };
        let (incarnation, closes_links) = (self.nodes[node].no, options.closes_links);
        let incarnation_boot = self.nodes[node].plane.as_ref().map_or(0, |plane| plane.control.about().boot);
        self.log.full.changed_at = self.time;
        self.abandon_requests(node);
        self.abandon_tasks(node);
        self.close_files(node);
        for peer in (0..self.nodes.len()).filter(|&peer| closes_links && peer != node) {
            for core in 0..self.nodes[peer].cores.len() {
                if let [Some(at), _] = self.network.arrivals(self.time, node, peer, true) {
                    let closed = LogEvent::Closed {
                        node: peer,
                        boot: self.nodes[peer].boot,
                        core,
                        incarnation,
                        incarnation_boot,
                    };
                    self.push(at - self.time + MS, What::Log(closed));
                }
            }
        }
    }

    fn note_runs(&mut self, core: usize, first: usize) {
        let history = &mut self.log.history;
        for (no, run) in (first + 1..).zip(&mut history.runs[first..]) {
            let (view, shard) = (self.nodes[run.node].cores[core].shards.view(), ShardId(history.ops[run.op].shard));
            let mut later = self.maps.range(view.map.epoch + 1..).map(|(_, map)| map.placement(shard));
            run.is_dismissed = later.any(|placement| placement.replicas.iter().all(|r| r.node != view.me));
            let text = || format!("run {no} of {} after {}", run.op, run.before.last_change);
            self.trace.note(self.time, run.node, Some(shard.0), text);
        }
    }
}

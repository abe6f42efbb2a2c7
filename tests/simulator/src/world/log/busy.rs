//! The heartbeats of nodes; nodes whose cores are busy for seconds, and what that may cost.
//!
//! A busy node is paused, but its watching thread runs and sends notices. Where that is the only fault:
//!
//! - no primary changes and no request fails, however many nodes are busy, and for however long;
//! - a node that is frozen in its work loses its primaries within a second;
//! - so does one that is stuck, counted from the end of the longest work allowed;
//! - no transaction that a stuck primary has got runs on its successor.
//!
//! Some of these worlds end with a fault among cores that rest instead (`quiet.rs`).

use std::collections::BTreeMap;
use std::rc::Rc;

use gridkv_cluster::busy::{BusyNotice, CoreSigns, CoreStall, LATE_MS, LONGEST_WORK_MS, NOTICE_MS, StallWatch};
use gridkv_cluster::control::message::NodePace;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogShards;
use gridkv_engine::hash::ShardId;

use super::LogEvent;
use crate::authority::is_whole;
use crate::history::Rule;
use crate::log::history::{LogCommand, Told};
use crate::options::BusyCompany;
use crate::plane::{address, index_of};
use crate::world::planes::Note;
use crate::world::{MS, What, World};

/// How long a failover may take.
const FAILOVER: u64 = 1000 * MS;
/// How long a notice holds, with the ticks at both of its ends.
const NOTICE_HOLDS: u64 = 6 * NOTICE_MS * MS;
/// The map of a calm world has not changed for so long before the first work. The planner waits for less.
const SETTLED: u64 = 11_000 * MS;
/// The last work of a calm world begins so long before the healing, at the latest.
const LAST_WORK: u64 = (LONGEST_WORK_MS + 1500) * MS;

/// An event of this file.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum BusyEvent {
    /// The thread of a node looks at cores that are on time.
    Heartbeat { node: usize, boot: u64 },
    /// Some node begins long work.
    Begin,
    /// The thread of a node looks at the work that began then.
    Look { node: usize, boot: u64, began: u64 },
    /// This incarnation must have no primaries any more.
    Replaced(NodeNo),
}

/// The long work of one node.
#[derive(Clone, Copy, Debug)]
struct LongWork {
    began: u64,
    /// When the thread sees it for the last time: the work is over, or the process is frozen.
    seen_until: u64,
    shows_progress: bool,
    watch: StallWatch,
}

/// What a world knows about its busy cores.
#[derive(Debug, Default)]
pub(super) struct BusyWorld {
    work: BTreeMap<usize, LongWork>,
    /// By node: how often its thread has seen it at work.
    pub(super) long_works: BTreeMap<usize, u32>,
    /// By node: from when until when it has had a notice.
    noticed: BTreeMap<usize, Vec<(u64, u64)>>,
    /// While nothing may go wrong: the term of each shard, and the first request that is judged.
    pub(super) calm: Option<(Vec<u64>, usize)>,
    /// The node that is stuck, when it was last excused, and the shards whose primary it was.
    stuck: Option<(usize, u64, Vec<u16>)>,
}

impl World {
    pub(in crate::world) fn begin_long_work(&mut self) {
        if self.options.log.as_ref().is_some_and(|log| log.busy.is_some()) {
            self.push_busy(1000 * MS, BusyEvent::Begin);
        }
    }

    pub(in crate::world) fn begin_heartbeats(&mut self, node: usize) {
        self.push_busy(NOTICE_MS * MS, BusyEvent::Heartbeat { node, boot: self.nodes[node].boot });
    }

    fn push_busy(&mut self, after: u64, event: BusyEvent) {
        self.push(after, What::Log(LogEvent::Busy(event)));
    }

    /// The time since then that a request of a node may have waited for busy cores, beyond its deadline.
    pub(super) fn excused_since(&self, node: usize, call: u64) -> u64 {
        let times = self.log.busy.noticed.get(&node).into_iter().flatten();
        times.map(|&(began, end)| end.min(self.time).saturating_sub(began.max(call))).sum()
    }

    pub(super) fn on_busy_event(&mut self, event: BusyEvent) {
        self.judge_calm();
        match event {
            BusyEvent::Heartbeat { node, boot } if self.is_incarnation(node, boot) => {
                if self.nodes[node].paused_until <= self.time {
                    self.send_heartbeat(node, None);
                }
                self.begin_heartbeats(node);
            }
            BusyEvent::Begin if self.healed => {}
            BusyEvent::Begin => self.next_work(),
            BusyEvent::Look { node, boot, began } if self.is_incarnation(node, boot) => self.look_at_work(node, began),
            BusyEvent::Look { .. } | BusyEvent::Heartbeat { .. } => {}
            BusyEvent::Replaced(incarnation) => self.judge_replacement(incarnation),
        }
    }

    fn next_work(&mut self) {
        let left = (self.options.seconds * 1000 * MS).saturating_sub(self.time + MS);
        let node = self.random.below(self.nodes.len() as u64) as usize;
        let most = *self.random.pick(&[300, 1000, 4000, 7000]);
        let length = self.random.within(100, most) * MS;
        let is_free = |world: &World, node: usize| world.nodes[node].up && world.nodes[node].paused_until <= world.time;
        if self.log_options().busy == Some(BusyCompany::Faults) {
            // Notices may be lost, so it may be given up.
            let is_long = 2 * length > self.options.replace_after_ms * MS;
            if is_free(self, node) && (!is_long || self.may_lose(node)) {
                let shows_progress = self.random.chance(500);
                self.work(node, length.min(left), length.min(left), shows_progress);
            }
        } else if self.log.busy.calm.is_none() {
            if self.changed_at + SETTLED < self.time && is_whole(&self.newest) && left > LAST_WORK {
                let terms = self.newest.placements.iter().map(|placement| placement.primary_epoch).collect();
                self.log.busy.calm = Some((terms, self.log.history.ops.len()));
            }
        } else if left > LAST_WORK + 1500 * MS {
            let length = length.min(left - LAST_WORK - 1500 * MS);
            let shows_progress = length > LONGEST_WORK_MS * MS || self.random.chance(500);
            if is_free(self, node) {
                self.work(node, length, length, shows_progress);
            }
        } else if left <= LAST_WORK + 500 * MS {
            return if self.random.chance(500) { self.begin_quiet() } else { self.last_work(node, left) };
        }
        let after = if self.log_options().busy == Some(BusyCompany::Calm) { 500 } else { 3000 };
        let after = self.random.within(1, after) * MS;
        self.push_busy(after, BusyEvent::Begin);
    }

    /// The work of a node does not end: the node is stuck, or is frozen on the way.
    fn last_work(&mut self, node: usize, left: u64) {
        let (incarnation, is_frozen) = (self.nodes[node].no, self.random.chance(300));
        let excused = if is_frozen { self.random.within(0, 3000) } else { LONGEST_WORK_MS } * MS;
        self.end_calm();
        if !is_frozen {
            let shards = (0..).zip(&self.newest.placements).filter(|(_, placement)| placement.primary == incarnation);
            self.log.busy.stuck = Some((node, self.time + excused, shards.map(|(shard, _)| shard).collect()));
        }
        self.work(node, left, if is_frozen { excused } else { left }, false);
        self.push_busy(excused + FAILOVER, BusyEvent::Replaced(incarnation));
    }

    fn work(&mut self, node: usize, length: u64, seen: u64, shows_progress: bool) {
        let (state, until) = (&mut self.nodes[node], self.time + length);
        (state.paused_until, state.stood_until) = (until, until);
        let (boot, watch) = (state.boot, StallWatch::with(self.planted));
        let work = LongWork { began: self.time, seen_until: self.time + seen, shows_progress, watch };
        self.log.busy.work.insert(node, work);
        *self.stats.faults.entry("busy").or_default() += 1;
        self.trace.note(self.time, node, None, || format!("is busy for {} ms", length / MS));
        self.push_busy(LATE_MS * MS, BusyEvent::Look { node, boot, began: self.time });
    }

    fn look_at_work(&mut self, node: usize, began: u64) {
        let work = self.log.busy.work.get_mut(&node);
        let Some(work) = work.filter(|work| work.began == began && self.time < work.seen_until) else { return };
        let progress = if work.shows_progress { self.time } else { 0 };
        let signs = CoreSigns { due: work.began / MS, progress, queued_ms: 0, longest_ms: LONGEST_WORK_MS };
        let ((stall, ms), state) = (work.watch.look(self.time / MS, signs), &mut self.nodes[node]);
        state.cores.iter_mut().filter_map(|core| core.shards.log_mut()).for_each(|log| log.on_own_stall(stall, ms));
        state.plane.iter_mut().filter(|_| stall == CoreStall::Busy).for_each(|plane| plane.control.on_own_stall(ms));
        let boot = state.boot;
        *self.log.busy.long_works.entry(node).or_default() += 1;
        self.send_heartbeat(node, Some(stall));
        if stall == CoreStall::Stuck {
            self.trace.note(self.time, node, None, || "is stuck".into());
        }
        self.push_busy(NOTICE_MS * MS, BusyEvent::Look { node, boot, began });
    }

    /// What the thread of a node tells its control plane.
    pub(in crate::world) fn pace_of(&self, node: usize) -> NodePace {
        let long_works = self.log.busy.long_works.get(&node).copied().unwrap_or(0);
        NodePace {
            long_works,
            delay_ms: (self.disk_delay(node) / MS) as u16,
            is_of_disk: self.disk_delay(node) > 0,
            ..NodePace::default()
        }
    }

    /// Sends the heartbeat of a node whose cores are all on time, or all late.
    fn send_heartbeat(&mut self, node: usize, stall: Option<CoreStall>) {
        let state = &self.nodes[node];
        let control = state.plane.as_ref().map(|plane| &plane.control);
        let Some((mut notice, others)) = control.and_then(|it| BusyNotice::of_member(it.map()?, it.me())) else {
            return;
        };
        for (number, core) in (0..).zip(&state.cores) {
            notice.cores.extend(stall.map(|stall| (number, stall)));
            notice.held_up.extend(core.shards.log().is_some_and(LogShards::is_held_up).then_some(number));
        }
        let bytes = Rc::new(notice.encode());
        for to in others.into_iter().filter_map(index_of) {
            for at in self.network.arrivals(self.time, node, to, false).into_iter().flatten() {
                self.note(to, at - self.time, Note::Datagram(address(node), bytes.clone()));
            }
        }
    }

    /// Passes what a control plane says of heartbeats to the cores of its node.
    pub(in crate::world) fn pass_notices(&mut self, node: usize, notices: &[BusyNotice], unheard: &[NodeNo]) {
        if notices.is_empty() && unheard.is_empty() {
            return;
        }
        if notices.iter().any(|notice| !notice.cores.is_empty()) {
            let times = self.log.busy.noticed.entry(node).or_default();
            let began = times.pop_if(|(_, end)| *end >= self.time).map_or(self.time, |(began, _)| began);
            times.push((began, self.time + NOTICE_HOLDS));
        }
        let (now, boot) = (self.nodes[node].now(self.time).mono, self.nodes[node].boot);
        for core in 0..self.nodes[node].cores.len() {
            let Some(log) = self.nodes[node].cores[core].shards.log_mut() else { continue };
            let before = log.next_deadline();
            notices.iter().for_each(|notice| log.on_busy(now, notice));
            unheard.iter().for_each(|&incarnation| log.on_unheard(now, incarnation));
            if log.next_deadline() != before {
                self.push(1, What::Wake { node, boot, core });
            }
        }
    }

    /// From now on primaries may change, and requests may fail.
    pub(super) fn end_calm(&mut self) {
        self.log.busy.calm = None;
    }

    fn judge_calm(&mut self) {
        let Some((terms, first)) = &mut self.log.busy.calm else { return };
        let changed = self.newest.placements.iter().zip(&*terms).position(|(now, &term)| now.primary_epoch != term);
        let ops = &self.log.history.ops;
        let failed =
            ops[*first..].iter().find(|op| op.end != u64::MAX && matches!(op.told, Told::Failed | Told::Nothing));
        let what = match (changed, failed) {
            (Some(shard), _) => format!("shard {shard} has another primary, though nodes were only busy"),
            (_, Some(op)) => format!("nodes were only busy: {op}"),
            _ => return *first += ops[*first..].iter().take_while(|op| op.end != u64::MAX).count(),
        };
        self.violate(Rule::Served, what);
    }

    fn judge_replacement(&mut self, incarnation: NodeNo) {
        if let Some(shard) = self.newest.placements.iter().position(|placement| placement.primary == incarnation) {
            return self.violate(
                Rule::Served,
                format!("incarnation {incarnation} stands still, and is the primary of shard {shard}"),
            );
        }
        let Some((stuck, at, shards)) = self.log.busy.stuck.take() else { return };
        let history = &self.log.history;
        let mut elsewhere = history.runs.iter().filter(|run| run.node != stuck).map(|run| (run, &history.ops[run.op]));
        let again = elsewhere.find(|(run, op)| {
            op.command == LogCommand::Transaction
                && (op.call < at && op.end > at && shards.contains(&op.shard))
                && run.term == self.newest.placement(ShardId(op.shard)).term()
        });
        if let Some((_, op)) = again {
            self.violate(Rule::Served, format!("it ran on the successor of a stuck primary: {op}"));
        }
    }
}

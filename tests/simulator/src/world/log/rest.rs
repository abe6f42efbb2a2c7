//! The end of a world with the log: the cluster comes to rest, serves every level, and its history is judged.

use std::collections::BTreeMap;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::ShardId;

use crate::history::{Rule, Violation};
use crate::log::history::{LogCommand, LogOp, Told};
use crate::log::serial::ShardFate;
use crate::world::{LAST, MS, PATIENCE, What, World};

/// So long after the healing, nodes that were down show their logs again.
const ALL_BACK: u64 = 15_000 * MS;

/// How far the copies have got since the healing. A narrow window passes some dozen records a second, and there may be
/// thousands, so such a world has time while they advance. Each record counts once for each incarnation, so that time
/// ends.
#[derive(Debug, Default)]
pub(super) struct BacklogProgress {
    /// By shard: the last index of its longest log until [`ALL_BACK`]. Later records do not count.
    ends: BTreeMap<u16, u64>,
    /// By shard and incarnation: the highest index so far.
    reached: BTreeMap<(u16, NodeNo), u64>,
    /// From the healing to the last advance.
    advanced_after: u64,
}

impl World {
    /// Waits for rest, asks every node about every shard, and waits for rest again.
    pub(in crate::world) fn look_at_logs(&mut self) {
        let waited = self.time - self.options.seconds * 1000 * MS;
        if self.options.has_long_backlog() {
            self.note_backlog_progress(waited);
        }
        let patience = self.log.backlog.advanced_after + PATIENCE;
        match (self.unrest().or_else(|| self.log_unrest()).or_else(|| self.status_unrest()), self.log.first_probe) {
            (Some(why), _) if waited > patience => {
                return self.violate(Rule::Liveness, format!("{} s after healing, {why}", patience / 1_000_000));
            }
            (Some(_), _) => self.accept_losses(),
            (None, None) => {
                (self.stats.settled, self.looked_at) = (waited, self.time);
                self.probe();
            }
            (None, Some(first)) => {
                let probes = self.log.history.ops[first..].iter().copied();
                let failed: Vec<LogOp> = probes.filter(|op| matches!(op.told, Told::Failed | Told::Nothing)).collect();
                match failed.first().copied() {
                    Some(_) if self.changed_at > self.looked_at => self.log.first_probe = None,
                    Some(op) if self.log.second_probes.is_some() => {
                        return self.violate(Rule::Liveness, format!("at rest, shard {}: {op}", op.shard));
                    }
                    // The burst may exceed tiny limits, and gossip may still carry a suspicion from before the healing.
                    _ => match self.log.second_probes.get_or_insert(failed).pop() {
                        Some(op) => self.probe_again(op),
                        None => return self.rest(),
                    },
                }
            }
        }
        self.push(250 * MS, What::Settled);
    }

    fn note_backlog_progress(&mut self, waited: u64) {
        let BacklogProgress { ends, reached, advanced_after } = &mut self.log.backlog;
        for log in self.nodes.iter().flat_map(|node| &node.cores).filter_map(|core| core.shards.log()) {
            for shard in log.view().owned.clone() {
                let (last, end) = (log.copy(ShardId(shard)).last.index, ends.entry(shard).or_default());
                if waited < ALL_BACK {
                    *end = last.max(*end);
                }
                let reached = reached.entry((shard, log.view().me)).or_default();
                if last.min(*end) > *reached {
                    (*reached, *advanced_after) = (last.min(*end), waited);
                }
            }
        }
    }

    fn probe(&mut self) {
        (self.log.first_probe, self.log.second_probes) = (Some(self.log.history.ops.len()), None);
        let probes =
            [(LogCommand::GetAll, Level::All), (LogCommand::Get, Level::One), (LogCommand::Increment, Level::All)];
        for shard in self.log_options().shards.clone() {
            for node in self.running_nodes() {
                let ops = probes.map(|(command, level)| self.request(LAST, shard, [0, 1], command, level));
                self.begin_requests(node, &ops);
            }
        }
    }

    fn probe_again(&mut self, op: LogOp) {
        self.log.first_probe = Some(self.log.history.ops.len());
        self.begin_requests(op.origin.0, &[self.request(LAST, op.shard, op.keys, op.command, op.level)]);
    }

    fn rest(&mut self) {
        for node in self.running_nodes() {
            self.look_for_mismatches(node);
            self.nodes[node].cores.iter_mut().for_each(|core| core.store.invariants());
        }
        (self.log.rests, self.over) = (true, true);
    }

    /// Why the logs are not at rest, although the map is.
    fn log_unrest(&mut self) -> Option<String> {
        if let Some(why) = self.list_unrest() {
            return Some(why);
        }
        let map = self.newest.clone();
        let mut first_copies = vec![None; map.placements.len()];
        for (index, node) in self.nodes.iter_mut().enumerate() {
            for core in &mut node.cores {
                let Some(log) = core.shards.log() else { return Some(format!("n{index} has no log")) };
                if !core.driver.requests.is_empty() || log.under_way() > 0 || log.request_bytes() > 0 {
                    return Some(format!("n{index} holds requests: {:?}", core.driver.requests));
                }
                if !core.driver.early.is_empty() {
                    return Some(format!("n{index} does not know the fate of {:?}", core.driver.early));
                }
                for shard in log.view().owned.clone().map(ShardId) {
                    let (placement, copy, digest) =
                        (map.placement(shard), log.copy(shard), core.store.entries().digest(shard));
                    let unrest = |what: &str| Some(format!("shard {} {what} on n{index}: {copy:?}", shard.0));
                    if !placement.names(node.no) {
                        if digest.count > 0 {
                            return unrest("is not dropped");
                        }
                    } else if core.driver.is_solo {
                        continue;
                    } else if !copy.is_whole || copy.commit != copy.last || copy.applied != copy.last.index {
                        return unrest("is not complete");
                    } else if copy.is_returning {
                        return unrest("has not caught up");
                    } else if copy.is_serving != (placement.primary == node.no) {
                        return unrest("has the wrong role");
                    } else if *first_copies[shard.index()].get_or_insert((copy.last, digest)) != (copy.last, digest) {
                        return unrest("differs");
                    }
                }
            }
        }
        None
    }

    /// The earliest fault in what the clients were told.
    pub(in crate::world) fn judge_log_history(&mut self) -> Option<Violation> {
        self.log.history.ops.iter_mut().for_each(|op| op.end = op.end.min(self.time + 1));
        if self.stops_clocks() {
            let (ops, quorums) = (self.log.history.ops.iter_mut(), self.options.quorums);
            let faulty = ops.take(self.log.first_probe.unwrap_or(usize::MAX));
            faulty.filter(|op| op.may_lease(quorums)).for_each(|op| op.told = Told::Nothing);
        }
        let shards = self.options.log.iter().flat_map(|log| &log.shards);
        let violations = shards.filter_map(|&shard| {
            let fate = match self.log.losses.get(&shard).filter(|_| self.options.disks().is_none()) {
                Some(&at) => ShardFate::JudgedUntil(at),
                None if self.log.rests => ShardFate::Rests(self.newest.placement(ShardId(shard)).term()),
                None => ShardFate::JudgedUntil(u64::MAX),
            };
            match self.log.rewinds.first_at {
                Some(first_at) => self.judge_across_rewinds(shard, first_at, fate).err(),
                None => self.judge_across_losses(shard, fate).err(),
            }
        });
        violations.min_by_key(|violation| violation.at).or_else(|| self.judge_lists())
    }
}

//! Nodes whose work is counted: starts them, puts a load on them, and reads their counters before and after.
//!
//! To show its metrics is work for a node, too. So they are read twice before a load, and the difference is taken off.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::DataArgs;
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::measure::rounds::each_us;
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::procfs;
use crate::servers::replies::ServerProtocol;

/// Time limit until every shard has all its copies.
const WHOLE: Duration = Duration::from_secs(180);
/// The time after which idle nodes have come to rest.
const SETTLING: Duration = Duration::from_secs(3);

/// What all nodes together do, in all or per request. A program without a metric has `None` for its count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct WorkCounts {
    pub(super) messages: Option<f64>,
    pub(super) bytes: Option<f64>,
    pub(super) sections: Option<f64>,
    pub(super) shard_turns: Option<f64>,
    pub(crate) batches: Option<f64>,
    pub(super) wake_ups: Option<f64>,
    pub(super) system_calls: Option<f64>,
    pub(super) allocations: Option<f64>,
}

impl WorkCounts {
    /// The totals on a node's metrics page, and how often its threads have slept.
    fn read(page: &str, sleeps: u64) -> WorkCounts {
        let total = |name: &str| procfs::line(page, &format!("gridkv_{name}_total ")).map(|total| total as f64);
        WorkCounts {
            messages: total("cluster_sent_messages"),
            bytes: total("cluster_sent_bytes"),
            sections: total("cluster_log_sections"),
            shard_turns: total("cluster_log_shard_turns"),
            batches: total("batches"),
            wake_ups: Some(sleeps as f64),
            system_calls: total("ring_calls").zip(total("wakes")).map(|(calls, wakes)| calls + wakes),
            allocations: total("allocations"),
        }
    }

    /// Joins each count with that of `other`.
    fn with(self, other: WorkCounts, join: impl Fn(f64, f64) -> f64) -> WorkCounts {
        let of = |count: fn(WorkCounts) -> Option<f64>| Some(join(count(self)?, count(other)?));
        WorkCounts {
            messages: of(|it| it.messages),
            bytes: of(|it| it.bytes),
            sections: of(|it| it.sections),
            shard_turns: of(|it| it.shard_turns),
            batches: of(|it| it.batches),
            wake_ups: of(|it| it.wake_ups),
            system_calls: of(|it| it.system_calls),
            allocations: of(|it| it.allocations),
        }
    }

    /// The work per request, from two readings before the requests and one after them.
    fn per_request([first, before, after]: [WorkCounts; 3], requests: u64) -> WorkCounts {
        let less = |more: f64, less: f64| more - less;
        let (all, of_reading) = (after.with(before, less), before.with(first, less));
        all.with(of_reading, |all, of_reading| (all - of_reading).max(0.0) / requests.max(1) as f64)
    }
}

/// What one idle node costs, as a mean of all.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct IdleCost {
    pub(super) cpu_percent: f64,
    pub(super) wake_ups_per_second: f64,
    pub(super) memory_bytes: f64,
}

pub(crate) struct CountedNodes<'a> {
    nodes: NodeProcesses,
    data: &'a DataArgs,
}

impl<'a> CountedNodes<'a> {
    /// Starts a standalone node, or a cluster of several, and writes all keys and counters.
    pub(crate) fn start(
        each: &NodeArgs,
        (count, cores): (usize, usize),
        data: &'a DataArgs,
    ) -> Result<CountedNodes<'a>, RunFailure> {
        let mut nodes = NodeProcesses::new(each, loopback(count, 1)?)?;
        nodes.set_cores(&[cores]);
        nodes.serve_http();
        // With too few CPUs each request would be slow, and be copied for the log.
        nodes.set("--slowlog-threshold", "off");
        let started = if count == 1 {
            nodes.stand_alone();
            nodes.start(0, &[])
        } else {
            nodes.found(count, WHOLE).and_then(|()| nodes.wait_until_settled(WHOLE))
        };
        started.inspect_err(|_| nodes.keep_logs())?;
        let counted = CountedNodes { nodes, data };
        let mut fleet = counted.connect(count)?;
        for kind in [OperationKind::Set, OperationKind::Incr] {
            fleet.load_by(kind, 256, ProgressDisplay::unless(true))?;
        }
        Ok(counted)
    }

    fn connect(&self, connections: usize) -> Result<LoadFleet, RunFailure> {
        let requests = self.data.requests(ServerProtocol::Resp, self.data.keys)?;
        let target = LoadTarget::new(self.nodes.clients(), requests, self.data.keys);
        LoadFleet::connect(LoadTarget { connections, sleeps: true, ..target })
    }

    fn totals(&self) -> Result<WorkCounts, RunFailure> {
        let of_node = |at| Ok(WorkCounts::read(&self.nodes.metrics(at)?, self.nodes.sleeps(at)?));
        let all: Vec<_> = self.nodes.live().into_iter().map(of_node).collect::<Result<_, RunFailure>>()?;
        Ok(all.into_iter().reduce(|sum, more| sum.with(more, |sum, more| sum + more)).unwrap_or_default())
    }

    fn cpu_time(&self) -> Result<Duration, RunFailure> {
        self.nodes.live().into_iter().map(|at| self.nodes.cpu_time(at)).sum()
    }

    /// Counts the work for so many `requests` of plain clients, and its CPU time in microseconds; both per request.
    pub(crate) fn count(
        &self,
        mix: &OperationMix,
        (connections, pipeline): (usize, usize),
        requests: u64,
    ) -> Result<(WorkCounts, f64), RunFailure> {
        let (mut fleet, silent) = (self.connect(connections)?, ProgressDisplay::unless(true));
        let mut run = |requests| {
            let (label, mix, limit) = (String::new(), mix.clone(), RunLimit::Count(requests));
            fleet.run(&LoadRun { label, mix, pipeline, rate: None, limit }, silent)
        };
        // Buffers grow at first.
        run(requests / 4 + 1)?;
        let (first, before, cpu_before) = (self.totals()?, self.totals()?, self.cpu_time()?);
        let report = run(requests)?;
        let cpu_us = each_us(self.cpu_time()? - cpu_before, report.operations());
        if let Some((prefix, count)) = report.errors.first_key_value() {
            let reply = format!("{prefix} (for {count} requests)");
            return Err(RunFailure::Refused { addr: self.nodes.clients()[0], reply });
        }
        Ok((WorkCounts::per_request([first, before, self.totals()?], report.operations()), cpu_us))
    }

    /// Leaves the nodes alone for that time.
    pub(super) fn idle(&self, time: Duration) -> Result<IdleCost, RunFailure> {
        let all = self.nodes.live();
        let sum = |of: fn(&NodeProcesses, usize) -> Result<u64, RunFailure>| {
            all.iter().map(|&at| of(&self.nodes, at)).sum::<Result<u64, _>>().map(|sum| sum as f64)
        };
        std::thread::sleep(SETTLING);
        let (began, cpu, sleeps) = (Instant::now(), self.cpu_time()?, sum(NodeProcesses::sleeps)?);
        std::thread::sleep(time);
        let seconds = began.elapsed().as_secs_f64() * all.len() as f64;
        Ok(IdleCost {
            cpu_percent: 100.0 * (self.cpu_time()? - cpu).as_secs_f64() / seconds,
            wake_ups_per_second: (sum(NodeProcesses::sleeps)? - sleeps).max(0.0) / seconds,
            memory_bytes: sum(NodeProcesses::anonymous_bytes)? / all.len() as f64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_reading_is_taken_off_and_a_missing_metric_is_no_zero() {
        let page = |allocations: u64| {
            format!(
                "# HELP gridkv_allocations_total 7\ngridkv_core_allocations_total{{core=\"0\"}} 1\n\
                 gridkv_allocations_total {allocations}\ngridkv_batches_total 5\n"
            )
        };
        let readings = [(1000, 3), (1100, 4), (1250, 25)].map(|(total, sleeps)| WorkCounts::read(&page(total), sleeps));
        let expected =
            WorkCounts { allocations: Some(0.5), batches: Some(0.0), wake_ups: Some(0.2), ..Default::default() };
        assert_eq!(WorkCounts::per_request(readings, 100), expected);
    }
}

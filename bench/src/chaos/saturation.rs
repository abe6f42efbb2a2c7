//! The run without a fault: pipelined writes keep all CPUs busy, and no shard may get another primary for that.

use std::time::Duration;

use super::{WHOLE, copies};
use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::{DataArgs, SizeArgs};
use crate::load::worker::RunLimit;
use crate::load::workload::OperationMix;
use crate::servers::nodes::NodeProcesses;
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

const CONNECTIONS: usize = 48;
const PIPELINE: usize = 64;
const KEYS: u64 = 100_000;

/// What came of a time at full load.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(super) struct Saturation {
    pub(super) per_second: f64,
    pub(super) errors: u64,
    /// Shards that have another epoch afterwards. Without moves, only a new primary gives them one.
    pub(super) failovers: usize,
}

/// Waits until the primaries have settled. Then loads the cluster for that time, with a thread for each CPU.
pub(super) fn run(nodes: &NodeProcesses, length: Duration) -> Result<Saturation, RunFailure> {
    nodes.wait_until_settled(WHOLE)?;
    let before = copies::shard_epochs(nodes)?;
    let sizes = SizeArgs { key_size: SizeDistribution::Fixed(16), value_size: SizeDistribution::Fixed(64) };
    let requests = DataArgs { keys: KEYS, sizes }.requests(ServerProtocol::Resp, KEYS)?;
    let addrs = nodes.live().into_iter().map(|at| nodes.clients()[at]).collect();
    let (threads, target) = (pin::allowed()?.len(), LoadTarget::new(addrs, requests, KEYS));
    let mut fleet = LoadFleet::connect(LoadTarget { connections: CONNECTIONS, threads, sleeps: true, ..target })?;
    let mix = OperationMix::ratio("1:3").expect("it is a ratio");
    let run = LoadRun { label: "full load".into(), mix, pipeline: PIPELINE, rate: None, limit: RunLimit::Time(length) };
    let report = fleet.run(&run, ProgressDisplay::unless(false))?;
    let failovers = copies::shard_epochs(nodes)?.iter().zip(&before).filter(|(now, before)| now != before).count();
    Ok(Saturation { per_second: report.rate, errors: report.error_count(), failovers })
}

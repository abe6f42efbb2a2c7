//! Rounds: servers are loaded in turn, so that a disturbance on the machine affects neighbours alike.
//!
//! ```text
//!   round 1   a b c
//!   round 2   b c a        each round begins with another server
//!   round 3   c a b
//! ```
//!
//! Not here: the figures that a command makes of its rounds, and how it prints them.

use std::time::{Duration, Instant};

use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::figures::units;
use crate::load::fleet::{LoadFleet, LoadRun};
use crate::load::options::count;
use crate::load::report::LoadReport;
use crate::load::worker::RunLimit;
use crate::load::workload::OperationMix;
use crate::servers::child::ChildServer;

/// How many rounds there are, how long each measurement takes, and how many connections ask.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RoundArgs {
    /// Number of rounds
    #[arg(long, default_value = "5", value_parser = count, value_name = "COUNT")]
    pub(crate) rounds: usize,
    /// Length of each measurement
    #[arg(long, default_value = "1", value_parser = units::duration, value_name = "TIME")]
    pub(crate) seconds: Duration,
    /// Warm-up time before each measurement
    #[arg(long, default_value = "300ms", value_parser = units::duration, value_name = "TIME")]
    pub(crate) warmup: Duration,
    /// Connections to each server
    #[arg(long, short, default_value = "50", value_parser = count, value_name = "COUNT")]
    pub(crate) connections: usize,
    /// Show no progress
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// One measurement of a server, or of several that share a load.
#[derive(Clone, Debug)]
pub(crate) struct RoundMeasured {
    pub(crate) report: LoadReport,
    /// CPU time of the servers' processes, user and kernel.
    pub(crate) cpu: Duration,
    pub(crate) elapsed: Duration,
}

impl RoundMeasured {
    /// Microseconds of CPU time per request.
    pub(crate) fn cpu_us(&self) -> f64 {
        each_us(self.cpu, self.report.operations() + self.report.error_count())
    }
}

/// Microseconds per request.
pub(crate) fn each_us(time: Duration, requests: u64) -> f64 {
    time.as_secs_f64() * 1e6 / requests.max(1) as f64
}

/// The round, and the index of the next server in it, for each measurement.
pub(crate) fn in_turn(rounds: usize, servers: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..rounds).flat_map(move |round| (0..servers).map(move |turn| (round, (round + turn) % servers)))
}

impl RoundArgs {
    pub(crate) fn progress(&self) -> ProgressDisplay {
        ProgressDisplay::unless(self.quiet)
    }

    /// A run of one measurement's length.
    pub(crate) fn run(&self, label: String, mix: &OperationMix, pipeline: usize) -> LoadRun {
        LoadRun { label, mix: mix.clone(), pipeline, rate: None, limit: RunLimit::Time(self.seconds) }
    }

    /// Warms the servers up, and measures them.
    pub(crate) fn measure(
        &self,
        fleet: &mut LoadFleet,
        servers: &[ChildServer],
        run: &LoadRun,
        progress: ProgressDisplay,
    ) -> Result<RoundMeasured, RunFailure> {
        let cpu_time = || servers.iter().map(ChildServer::cpu_time).sum::<Result<Duration, _>>();
        self.measure_by(fleet, &cpu_time, run, progress)
    }

    /// The same for any servers whose `cpu_time` can be read.
    pub(crate) fn measure_by(
        &self,
        fleet: &mut LoadFleet,
        cpu_time: &dyn Fn() -> Result<Duration, RunFailure>,
        run: &LoadRun,
        progress: ProgressDisplay,
    ) -> Result<RoundMeasured, RunFailure> {
        if !self.warmup.is_zero() {
            fleet.run(&LoadRun { limit: RunLimit::Time(self.warmup), ..run.clone() }, ProgressDisplay::unless(true))?;
        }
        let (before, began) = (cpu_time()?, Instant::now());
        let report = fleet.run(run, progress)?;
        Ok(RoundMeasured { report, cpu: cpu_time()? - before, elapsed: began.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_begins_with_another_server() {
        let order: Vec<usize> = in_turn(3, 3).map(|(_, server)| server).collect();
        assert_eq!(order, [0, 1, 2, 1, 2, 0, 2, 0, 1]);
        assert_eq!(in_turn(2, 3).map(|(round, _)| round).collect::<Vec<_>>(), [0, 0, 0, 1, 1, 1]);
    }
}

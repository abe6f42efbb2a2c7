//! The rates of more cores than the machine has, from one real core among [emulated](super::emulated) ones.
//!
//! All cores of a node have the same work, so n of them do n times what the real one does. That gives a range:
//!
//! ```text
//!   waiting  n × the rate of its own clients: it waits for one thread, which plays all siblings and all clients
//!   busy     n ÷ the time of its busy turns for each request of those clients: it never waits
//! ```
//!
//! These are estimates, not bounds. Neither has the cost of sharing memory with many other CPUs, or of waking
//! a core that sleeps.

use serde::Serialize;

use super::emulated::{EmulatedLoad, EmulatedNode, EmulatedRound};
use crate::figures::failure::RunFailure;
use crate::figures::latency::median;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::DataArgs;
use crate::measure::rounds::{RoundArgs, each_us, in_turn};

/// The numbers of cores for which rates are projected. One core has no siblings, and so is measured.
const PROJECTED: [usize; 4] = [1, 2, 8, 20];

/// One load on one number of cores.
#[derive(Debug, Serialize)]
pub(super) struct ProjectedRate {
    cores: usize,
    /// Of the whole node.
    connections: usize,
    pipeline: usize,
    /// The time of a core for one GET of its clients, and for the one that it serves in return.
    busy_us: f64,
    /// Requests per second.
    with_waits: f64,
    always_busy: f64,
}

impl ProjectedRate {
    fn of(cores: usize, load: EmulatedLoad, rounds: &[EmulatedRound]) -> ProjectedRate {
        let middle = |of: fn(&EmulatedRound) -> f64| median(&Vec::from_iter(rounds.iter().map(of)));
        let busy_us = middle(|it| each_us(it.busy.min(it.elapsed), it.requests));
        let with_waits = cores as f64 * 1e6 / middle(|it| each_us(it.elapsed, it.requests));
        let (connections, pipeline) = (load.connections * cores, load.pipeline);
        ProjectedRate { cores, connections, pipeline, busy_us, with_waits, always_busy: cores as f64 * 1e6 / busy_us }
    }
}

/// Runs the real core on the first of two CPUs.
pub(super) fn measure(
    cpus: [usize; 2],
    pipelines: &[usize],
    rounds: &RoundArgs,
    data: &DataArgs,
) -> Result<Vec<ProjectedRate>, RunFailure> {
    let start = |&cores: &usize| EmulatedNode::start(cpus, cores, data.keys, data.sizes.value_size.mean() as usize);
    let (mut nodes, mut rates) = (PROJECTED.iter().map(start).collect::<Result<Vec<_>, _>>()?, Vec::new());
    for &pipeline in pipelines {
        let loads = PROJECTED.map(|cores| EmulatedLoad { connections: rounds.connections.div_ceil(cores), pipeline });
        let mut results = PROJECTED.map(|_| Vec::new());
        for (_, at) in in_turn(rounds.rounds, nodes.len()) {
            if interrupt::requested() {
                return Ok(rates);
            }
            results[at].push(nodes[at].measure(loads[at], rounds.warmup, rounds.seconds)?);
        }
        rates.extend((0..nodes.len()).map(|at| ProjectedRate::of(PROJECTED[at], loads[at], &results[at])));
    }
    Ok(rates)
}

pub(super) fn text(rates: &[ProjectedRate]) -> String {
    let mut table = TextTable::new(["GET, projected", "cores", "busy time", "with its waits", "always busy"]);
    for it in rates {
        let load = format!("{} connections, pipeline {}", it.connections, it.pipeline);
        table.row([
            load,
            it.cores.to_string(),
            units::latency(it.busy_us),
            units::rate(it.with_waits),
            units::rate(it.always_busy),
        ]);
    }
    format!(
        "{table}One real core has run. One thread has played its clients and all its siblings.\n\
         It has polled instead of sleeping. Keys have 16 bytes, and values 1 KiB at most.\n\
         This is no measurement of so many cores: they would also share the memory, and sleep at times.\n"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_range_goes_from_the_elapsed_time_of_the_real_core_to_its_busy_time() {
        let round =
            |requests| EmulatedRound { requests, busy: Duration::from_secs(1), elapsed: Duration::from_secs(4) };
        let load = EmulatedLoad { connections: 3, pipeline: 16 };
        let rate = ProjectedRate::of(20, load, &[1000, 500_000, 900_000].map(round));
        assert_eq!((rate.connections, rate.busy_us, rate.with_waits, rate.always_busy), (60, 2.0, 2.5e6, 10e6));
    }
}

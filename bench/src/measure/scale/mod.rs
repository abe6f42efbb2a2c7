//! `gridkv-bench scale`: what a request costs on each number of cores, and which rates follow for more.
//!
//! A request for a key of another core *hops*; with n cores (n−1)/n of uniform keys do. So two CPUs are enough to tell
//! the cost of the work from the cost of a hop. With more cores fewer hops share a batch; `projection.rs` finds what
//! that costs.
//!
//! Not here: how the two costs are measured for an application's own tasks (`callers.rs`), for its code on the cores
//! (`embedded.rs`), and for Redis clients (`clients.rs`).

mod callers;
mod clients;
mod embedded;
mod emulated;
mod projection;

use std::path::PathBuf;

use crate::figures::failure::RunFailure;
use crate::figures::{chart, interrupt};
use crate::load::options::{DataArgs, count};
use crate::load::workload::OperationMix;
use crate::measure::rounds::RoundArgs;
use crate::servers::pin;
use clients::ClientLoad;

/// Measure work, hops and waiting for each number of cores, and project the rates of more
#[derive(Debug, clap::Args)]
pub(crate) struct ScaleArgs {
    /// Largest number of cores [default: all that this process may use]
    #[arg(long, value_parser = count, value_name = "COUNT")]
    max: Option<usize>,
    /// Measure only one way to use a node: from tokio tasks (callers), from these and on its cores (embedded), or
    /// from Redis clients; or only project their GETs to more cores (projection)
    #[arg(long, value_name = "WAY")]
    only: Option<ScaledWay>,
    /// Path of gridkv-node [default: beside this program]
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// Operations of Redis clients
    #[arg(long, default_value = "get", value_name = "MIX")]
    mix: OperationMix,
    /// Requests in flight per connection; each number gets its own rounds
    #[arg(long, default_value = "1,16,64", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    pipelines: Vec<usize>,
    /// Write a chart of the embedded rates to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    rounds: RoundArgs,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ScaledWay {
    Callers,
    Embedded,
    Clients,
    Projection,
}

/// Measures and prints.
pub(crate) fn run(args: ScaleArgs) -> Result<(), RunFailure> {
    let ScaleArgs { max, only, node, mix, pipelines, svg, rounds, data } = &args;
    let cpus = pin::allowed()?;
    let max = max.unwrap_or(cpus.len());
    if !(1..=cpus.len()).contains(&max) {
        return Err(RunFailure::Usage(format!("--max must be from 1 to {}, the CPUs of this process", cpus.len())));
    }
    if matches!(only, Some(ScaledWay::Clients | ScaledWay::Projection)) && (max == 1 || svg.is_some()) {
        return Err(RunFailure::Usage(
            "--only clients and projection need 2 cores, and have no chart for --svg".into(),
        ));
    }
    if *only == Some(ScaledWay::Callers) && svg.is_some() {
        return Err(RunFailure::Usage("--only callers has no chart for --svg".into()));
    }
    let (counts, mut callers, mut curves, mut costs) = (counts(max), Vec::new(), Vec::new(), Vec::new());
    if matches!(only, None | Some(ScaledWay::Callers | ScaledWay::Embedded)) {
        callers = callers::measure(&cpus, &counts, rounds, data)?;
    }
    if matches!(only, None | Some(ScaledWay::Embedded)) {
        curves = embedded::measure(&counts, rounds, data)?;
    }
    if let Some(path) = svg {
        let series: Vec<_> = curves.iter().map(embedded::ScalingCurve::series).collect();
        std::fs::write(path, chart::svg("Operations per second over cores", &series))
            .map_err(RunFailure::io(format!("writing {}", path.display())))?;
    }
    let load = ClientLoad { node: node.as_deref(), mix, pipelines, rounds, data };
    if matches!(only, None | Some(ScaledWay::Clients)) {
        for &cores in counts[1..].iter().take_while(|_| !interrupt::requested()) {
            costs.extend(load.measure(cpus.split_at(cores))?);
        }
    }
    let projected = match cpus[..] {
        [first, second, ..] if matches!(only, None | Some(ScaledWay::Clients | ScaledWay::Projection)) => {
            projection::measure([first, second], pipelines, rounds, data)?
        }
        _ => Vec::new(),
    };
    if rounds.json {
        let document = serde_json::json!({
            "command": "scale", "keys": data.keys, "rounds": rounds.rounds, "seconds": rounds.seconds.as_secs_f64(),
            "callers": callers, "curves": curves, "clients": costs, "projection": projected,
        });
        println!("{document:#}");
        return Ok(());
    }
    println!("{} keys with values of {}; medians of {} rounds\n", data.keys, data.sizes.value_size, rounds.rounds);
    if !callers.is_empty() {
        println!("{}", callers::text(&callers));
    }
    if !curves.is_empty() {
        println!("{}", embedded::text(&curves));
    }
    if !costs.is_empty() {
        println!("{}", clients::text(mix, &costs));
    }
    if !projected.is_empty() {
        print!("{}", projection::text(&projected));
    }
    Ok(())
}

/// Every number up to 8, then powers of two and the middle between them, and `max`.
fn counts(max: usize) -> Vec<usize> {
    let halves = (3..).flat_map(|power| [1 << power, (1 << power) + (1 << (power - 1))]);
    let mut counts: Vec<usize> = (1..8).chain(halves.take_while(|&n| n < max)).filter(|&n| n < max).collect();
    counts.push(max);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_eight_cores_each_number_is_measured() {
        assert_eq!(counts(1), [1]);
        assert_eq!(counts(3), [1, 2, 3]);
        assert_eq!(counts(8), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(counts(20), [1, 2, 3, 4, 5, 6, 7, 8, 12, 16, 20]);
        assert_eq!(counts(32), [1, 2, 3, 4, 5, 6, 7, 8, 12, 16, 24, 32]);
    }
}

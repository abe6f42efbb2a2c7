//! `gridkv-bench counts`: the work behind a request, as counts. Unlike times they hardly change on a noisy machine.
//!
//! For each number of cores, a standalone node and a cluster are left idle, and then get GET, SET and INCR from plain
//! clients with each number of requests in flight. The nodes may have more cores than the machine has CPUs. A core then
//! waits for its CPU while requests collect, so it has larger batches than on a CPU of its own.
//!
//! Not here: how the counters are read (`counted.rs`).

mod counted;

use std::time::Duration;

use serde::Serialize;

pub(crate) use self::counted::CountedNodes;
use self::counted::{IdleCost, WorkCounts};
use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::{DataArgs, count};
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::nodes::NodeArgs;
use crate::servers::pin;

/// Most nodes, limited by their ports.
const MOST_NODES: usize = 9;

/// Count messages, batches, wake-ups and allocations per request, and what idle nodes cost
#[derive(Debug, clap::Args)]
pub(crate) struct CountsArgs {
    /// Numbers of nodes; 1 is a standalone node
    #[arg(long, default_value = "1,3", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    nodes: Vec<usize>,
    /// Cores of each node, also more than there are CPUs
    #[arg(long, default_value = "1,2,8,20", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    cores: Vec<usize>,
    /// Requests in flight, over all connections
    #[arg(long, default_value = "64,512,4096", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    in_flight: Vec<usize>,
    /// Most connections, over all nodes; further requests in flight are pipelined
    #[arg(long, short, default_value = "64", value_parser = count, value_name = "COUNT")]
    connections: usize,
    /// Requests of each measurement; 0 measures only idle nodes
    #[arg(long, default_value = "100k", value_parser = units::number, value_name = "COUNT")]
    requests: u64,
    /// For how long idle nodes are watched; 0 leaves that out
    #[arg(long, default_value = "5", value_parser = units::duration, value_name = "TIME")]
    idle: Duration,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    each: NodeArgs,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct CountedRow {
    nodes: usize,
    cores: usize,
    request: String,
    in_flight: usize,
    #[serde(flatten)]
    counts: WorkCounts,
    cpu_us: f64,
}

#[derive(Debug, Serialize)]
struct IdleNodesRow {
    nodes: usize,
    cores: usize,
    #[serde(flatten)]
    cost: IdleCost,
}

/// Measures and prints.
pub(crate) fn run(args: CountsArgs) -> Result<(), RunFailure> {
    if args.nodes.iter().any(|&nodes| nodes > MOST_NODES) {
        return Err(RunFailure::Usage(format!("--nodes must be at most {MOST_NODES}")));
    }
    let (mut rows, mut idle) = (Vec::new(), Vec::new());
    let setups: Vec<_> = args.nodes.iter().flat_map(|&nodes| args.cores.iter().map(move |&it| (nodes, it))).collect();
    let mut phase = ProgressDisplay::unless(args.quiet).phase("counting");
    for (done, &(nodes, cores)) in setups.iter().enumerate().take_while(|_| !interrupt::requested()) {
        phase.show(done as f64 / setups.len() as f64, 0);
        let counted = CountedNodes::start(&args.each, (nodes, cores), &args.data)?;
        if !args.idle.is_zero() {
            idle.push(IdleNodesRow { nodes, cores, cost: counted.idle(args.idle)? });
        }
        for kind in [OperationKind::Get, OperationKind::Set, OperationKind::Incr] {
            for &wanted in args.in_flight.iter().take_while(|_| args.requests > 0 && !interrupt::requested()) {
                let connections = args.connections.min(wanted);
                let pipeline = wanted / connections;
                let (counts, cpu_us) =
                    counted.count(&OperationMix::only(kind), (connections, pipeline), args.requests)?;
                let (request, in_flight) = (kind.name().to_uppercase(), connections * pipeline);
                rows.push(CountedRow { nodes, cores, request, in_flight, counts, cpu_us });
            }
        }
    }
    drop(phase);
    let cpus = pin::allowed()?.len();
    if args.json {
        let document = serde_json::json!({
            "command": "counts", "cpus": cpus, "keys": args.data.keys, "requests": args.requests,
            "interrupted": interrupt::requested(), "rows": rows, "idle": idle,
        });
        println!("{document:#}");
        return Ok(());
    }
    println!("{} keys with values of {}, on {cpus} CPUs\n", args.data.keys, args.data.sizes.value_size);
    if !rows.is_empty() {
        println!("{}", text_of_requests(&rows));
    }
    if !idle.is_empty() {
        print!("{}", text_of_idle(&idle));
    }
    Ok(())
}

/// Two significant digits at least, and no more than three decimals.
fn figure(count: Option<f64>) -> String {
    count.map_or_else(String::new, |count| {
        let decimals = [0.1, 1.0, 10.0].iter().filter(|&&below| count < below).count();
        format!("{count:.decimals$}")
    })
}

fn text_of_requests(rows: &[CountedRow]) -> String {
    let mut table = TextTable::new([
        "nodes × cores",
        "in flight",
        "messages",
        "bytes",
        "sections",
        "turns",
        "batches",
        "wakes",
        "calls",
        "allocs",
        "CPU",
    ]);
    for CountedRow { nodes, cores, request, in_flight, counts: it, cpu_us } in rows {
        let between_nodes = [it.messages, it.bytes, it.sections, it.shard_turns];
        let counts = between_nodes.into_iter().chain([it.batches, it.wake_ups, it.system_calls, it.allocations]);
        let names = [format!("{nodes} × {cores} {request}"), in_flight.to_string()];
        table.row(names.into_iter().chain(counts.map(figure)).chain([units::latency(*cpu_us)]));
    }
    format!(
        "{table}All figures are per request, for all nodes together. messages, bytes, sections: between nodes.\n\
         turns: runs of a shard's log. batches: between cores. wakes: of any thread. allocs: allocations.\n\
         calls: system calls for the rings of sockets and to wake a core, but not those of the executor.\n"
    )
}

fn text_of_idle(rows: &[IdleNodesRow]) -> String {
    let mut table = TextTable::new(["nodes × cores, idle", "% of a CPU", "wake-ups a second", "memory"]);
    for IdleNodesRow { nodes, cores, cost } in rows {
        let [cpu, wake_ups] = [cost.cpu_percent, cost.wake_ups_per_second].map(|number| figure(Some(number)));
        table.row([format!("{nodes} × {cores}"), cpu, wake_ups, units::bytes(cost.memory_bytes)]);
    }
    format!("{table}These figures are for one node.\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_has_two_significant_digits_and_a_missing_one_none() {
        let figures = [Some(0.0216), Some(0.216), Some(2.16), Some(216.4), None].map(figure);
        assert_eq!(figures, ["0.022", "0.22", "2.2", "216", ""]);
    }
}

//! Redis clients of a node with several cores: work, hops and waiting, by CPU time per request.
//!
//! A cluster client (`--core-ports`) asks the core that owns the key. A plain client asks the core that it is connected
//! to. Both are compared with as many nodes of one core each on the same CPUs, which share nothing:
//!
//! ```text
//!   work      the CPU time for a cluster client
//!   hops      the CPU time for a plain client, less the work
//!   waiting   the rest of the elapsed time of all cores: they slept, or the generator had their CPU
//! ```
//!
//! If no CPU is left for the generator, it shares the CPUs of all nodes equally. The cores then sleep more, and
//! waking up is a part of the cost of a request.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::median;
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::DataArgs;
use crate::load::workload::OperationMix;
use crate::measure::rounds::{RoundArgs, RoundMeasured, each_us, in_turn};
use crate::servers::child::{ChildServer, ServerRecipe};
use crate::servers::replies::ServerProtocol;

/// What the clients ask, and of which program.
pub(super) struct ClientLoad<'a> {
    pub(super) node: Option<&'a Path>,
    pub(super) mix: &'a OperationMix,
    pub(super) pipelines: &'a [usize],
    pub(super) rounds: &'a RoundArgs,
    pub(super) data: &'a DataArgs,
}

/// The results of one kind of client. Times are microseconds per request.
#[derive(Debug, Serialize)]
pub(super) struct ClientRow {
    client: &'static str,
    pipeline: usize,
    cores: usize,
    per_second: f64,
    work_us: f64,
    hops_us: f64,
    waiting_us: f64,
    /// CPU time by that on nodes of one core, in the same round.
    by_one_core: f64,
}

impl ClientRow {
    fn name(&self) -> String {
        format!("{} client, pipeline {}", self.client, self.pipeline)
    }
}

/// The first of `count` consecutive ports that were free a moment ago.
fn free_ports(count: usize) -> Result<u16, RunFailure> {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let some = || {
        let first = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?.local_addr().ok()?.port();
        let last = first.checked_add(count as u16 - 1)?;
        (first..=last).all(is_free).then_some(first)
    };
    let found = std::iter::repeat_with(some).take(100).flatten().next();
    found.ok_or_else(|| RunFailure::Usage(format!("found no {count} free ports in a row")))
}

impl ClientLoad<'_> {
    fn start(&self, cores: &[usize]) -> Result<ChildServer, RunFailure> {
        let mut recipe = ServerRecipe::ours(self.node)?;
        let first = free_ports(cores.len())?;
        // Without spinning, because that uses CPU time too.
        recipe.args.extend(["--core-ports", &first.to_string(), "--spin", "0us"].map(str::to_owned));
        ChildServer::start(&recipe, cores)
    }

    /// Measures a node on the CPUs `own`. The generator gets the `spare` ones if they are enough.
    pub(super) fn measure(&self, (own, spare): (&[usize], &[usize])) -> Result<Vec<ClientRow>, RunFailure> {
        let (ClientLoad { rounds, data, .. }, cores, silent) = (self, own.len(), ProgressDisplay::unless(true));
        // The load grows with the node: a thread and its connections for every two cores.
        let threads = cores / 2;
        let connect = |nodes: &[ChildServer], by_slots| {
            let addrs = nodes.iter().map(|node| node.addr).collect();
            let target = LoadTarget::new(addrs, data.requests(ServerProtocol::Resp, data.keys)?, data.keys);
            let (connections, pins) = (rounds.connections * threads, spare.get(..threads).unwrap_or_default().to_vec());
            LoadFleet::connect(LoadTarget { by_slots, connections, threads, pins, sleeps: true, ..target })
        };
        let alone = own.iter().map(|core| self.start(&[*core])).collect::<Result<Vec<_>, _>>()?;
        let together = [self.start(own)?];
        for node in alone.iter().chain(&together) {
            connect(std::slice::from_ref(node), false)?.load(1, silent)?;
        }
        let mut sides = Vec::new();
        for (nodes, by_slots) in [(&alone[..], false), (&together, true), (&together, false)] {
            sides.push((connect(nodes, by_slots)?, nodes));
        }
        let mut phase = rounds.progress().phase(format!("Redis clients on {cores} cores"));
        let mut rows = Vec::new();
        for (at, &pipeline) in self.pipelines.iter().enumerate() {
            let mut results = [const { Vec::new() }; 3];
            for (round, side) in in_turn(rounds.rounds, sides.len()) {
                phase.show((at * rounds.rounds + round) as f64 / (self.pipelines.len() * rounds.rounds) as f64, 0);
                let (fleet, nodes) = &mut sides[side];
                let measured = rounds.measure(fleet, nodes, &rounds.run(String::new(), self.mix, pipeline), silent)?;
                if let Some((prefix, count)) = measured.report.errors.first_key_value() {
                    let reply = format!("{prefix} (for {count} requests)");
                    return Err(RunFailure::Refused { addr: nodes[0].addr, reply });
                }
                if interrupt::requested() {
                    return Ok(rows);
                }
                results[side].push(measured);
            }
            rows.extend(split(cores, pipeline, &results));
        }
        Ok(rows)
    }
}

/// Tells work, hops and waiting apart. Figures of one round are compared with each other; then the median counts.
fn split(cores: usize, pipeline: usize, [alone, cluster, plain]: &[Vec<RoundMeasured>; 3]) -> [ClientRow; 2] {
    let middle = |of: &dyn Fn(usize) -> f64| median(&(0..alone.len()).map(of).collect::<Vec<_>>());
    let idle = |side: &RoundMeasured| (side.elapsed * cores as u32).saturating_sub(side.cpu);
    [("cluster", cluster), ("plain", plain)].map(|(client, side)| ClientRow {
        client,
        pipeline,
        cores,
        per_second: middle(&|round| side[round].report.rate),
        work_us: middle(&|round| cluster[round].cpu_us()),
        hops_us: middle(&|round| side[round].cpu_us() - cluster[round].cpu_us()),
        waiting_us: middle(&|round| each_us(idle(&side[round]), side[round].report.operations())),
        by_one_core: middle(&|round| side[round].cpu_us() / alone[round].cpu_us()),
    })
}

pub(super) fn text(mix: &OperationMix, rows: &[ClientRow]) -> String {
    let title = format!("{mix}, time per request");
    let mut table = TextTable::new([&title, "cores", "rate", "work", "hops", "waiting", "CPU : one core's"]);
    for row in rows {
        let times = [row.work_us, row.hops_us, row.waiting_us];
        let [work, hops, waiting] = times.map(|us| if us > 0.0 { units::latency(us) } else { String::new() });
        let (rate, ratio) = (units::rate(row.per_second), units::ratio(row.by_one_core));
        table.row([row.name(), row.cores.to_string(), rate, work, hops, waiting, ratio]);
    }
    format!(
        "{table}A cluster client asks the core that owns a key; a plain client's request may hop there.\n\
         work, hops: CPU time, as a mean of all requests. waiting: the cores had nothing to do, or no CPU.\n\
         Last column: the CPU time, by that on as many nodes of one core each.\n"
    )
}

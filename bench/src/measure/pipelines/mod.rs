//! `gridkv-bench pipelines`: what the order of pipelines costs a node or a cluster, in the cases that are hard for it.
//!
//! | server | is |
//! |---|---|
//! | subject | the node with its default settings |
//! | reference | the same program with unordered pipelines, or another program with its default settings |
//! | Valkey | a third one, only for transactions |
//!
//! Each case (`cases`) gets new servers, which one thread (`crowd`) loads in turn with the same packets. A ratio is
//! the median of the ratios within the rounds. No figure is judged. The clients of a cluster use its last node, which
//! is not the sequencer.

mod cases;
mod crowd;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;

use self::cases::{CASES, COLD_SHARE, COLD_VALUE_BYTES, CaseLoad, CaseStorage};
use self::crowd::{PATIENCE, PacketCrowd, PacketsDone};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, median_ratio};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::{count, is_chosen};
use crate::load::random::seeded;
use crate::measure::rounds::{each_us, in_turn};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::nodes::{NodeArgs, NodePlace, NodeProcesses, loopback};
use crate::servers::stepped::SteppedRelay;
use crate::servers::valkey::ValkeyServers;
use crate::servers::{pin, procfs};

/// Commands in a packet of the first writes.
const FILL_PACKET: usize = 64;
/// A measurement is so many times as long as its warm-up.
const MEASURED_TO_WARMUP: u32 = 4;
/// Keys that are asked after a measurement whether their values are on disk.
const COLD_SAMPLES: u32 = 200;
/// Time limit for a new cluster to come to rest.
const FOUNDING: Duration = Duration::from_secs(120);

/// Measure what ordered pipelines cost: rate, p99 and CPU time beside a reference
#[derive(Debug, clap::Args)]
pub(crate) struct PipelinesArgs {
    /// Another gridkv-node to compare with, on its default settings [default: --node with --pipeline-order=off,
    /// and in a cluster also with --sequence=off]
    #[arg(long, value_name = "PATH")]
    reference: Option<PathBuf>,
    /// Number of nodes of each server
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=9), value_name = "COUNT")]
    nodes: u8,
    /// Half a round trip between the nodes of a cluster; with 0, they reach each other directly
    #[arg(long, default_value = "0", value_parser = units::duration, value_name = "TIME")]
    step: Duration,
    /// Number of cores of each node; may be more than there are CPUs
    #[arg(long, default_value = "2", value_parser = count, value_name = "COUNT")]
    cores: usize,
    /// Only the cases whose names begin with one of these, with slashes between them; a wrong name lists all
    #[arg(long, value_delimiter = '/', value_name = "NAME/NAME")]
    only: Vec<String>,
    /// Number of keys; the full cache and the cold reads have more, in proportion
    #[arg(long, default_value = "20k", value_parser = count, value_name = "COUNT")]
    keys: usize,
    /// Number of rounds
    #[arg(long, default_value = "5", value_parser = count, value_name = "COUNT")]
    rounds: usize,
    /// Length of each measurement
    #[arg(long, default_value = "400ms", value_parser = units::duration, value_name = "TIME")]
    seconds: Duration,
    /// Seed of the random keys, commands and packet lengths
    #[arg(long, default_value = "1", value_name = "NUMBER")]
    seed: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    each: NodeArgs,
}

/// One figure of a case: the medians of both servers, and that of their ratios.
#[derive(Debug, Serialize)]
struct ComparedFigure {
    subject: f64,
    reference: f64,
    ratio: f64,
}

impl ComparedFigure {
    /// `None` if the case has no such figure.
    fn of(subject: &[f64], reference: &[f64]) -> Option<ComparedFigure> {
        let ratio = median_ratio(subject, reference)?;
        Some(ComparedFigure { subject: median(subject), reference: median(reference), ratio })
    }
}

/// A request is a command, or a whole transaction.
#[derive(Debug, Serialize)]
struct PipelineRow {
    case: &'static str,
    per_second: Option<ComparedFigure>,
    /// Of the round trip of a packet.
    p99_us: Option<ComparedFigure>,
    /// Per request.
    cpu_us: Option<ComparedFigure>,
    /// The same with Valkey as the reference.
    cpu_us_beside_valkey: Option<ComparedFigure>,
    evictions_per_request: Option<ComparedFigure>,
    /// The share of the GETs whose value is on disk only.
    cold_share: Option<ComparedFigure>,
}

/// The figures of one server, by round.
#[derive(Default)]
struct ServerRounds {
    per_second: Vec<f64>,
    p99_us: Vec<f64>,
    cpu_us: Vec<f64>,
    evictions_per_request: Vec<f64>,
    cold_share: Vec<f64>,
}

/// A server under measurement.
struct CaseServer<'a> {
    addr: SocketAddr,
    /// All its nodes.
    nodes: Vec<SocketAddr>,
    cpu_time: Box<dyn Fn() -> Result<Duration, RunFailure> + 'a>,
}

fn link_to(addr: SocketAddr) -> Result<ServerLink, RunFailure> {
    ServerLink::connect(addr, PATIENCE).map_err(|source| RunFailure::Connect { addr, source })
}

impl CaseServer<'_> {
    fn of(nodes: &NodeProcesses) -> CaseServer<'_> {
        let (clients, cpu_time) = (nodes.clients(), || (0..nodes.count()).map(|at| nodes.cpu_time(at)).sum());
        CaseServer { addr: clients[clients.len() - 1], nodes: clients, cpu_time: Box::new(cpu_time) }
    }

    fn failed(&self, what: impl Into<String>) -> RunFailure {
        RunFailure::Program { program: format!("the node at {}", self.addr), what: what.into() }
    }

    /// Connects the clients, and writes the keys that they will use.
    fn fill(&self, load: &CaseLoad) -> Result<PacketCrowd, RunFailure> {
        let may_miss = load.case.storage == CaseStorage::FullCache;
        let crowd = PacketCrowd::connect(self.addr, load.case.connections, may_miss)?;
        let mut keys = (0..load.first_keys()).take_while(|_| !interrupt::requested());
        crowd.exchange(|out| {
            keys.by_ref().take(FILL_PACKET).fold(0, |replies, key| {
                load.add_first_write(key, out);
                replies + 1
            })
        })?;
        Ok(crowd)
    }

    fn evicted_keys(&self) -> Result<u64, RunFailure> {
        let of_node = |addr: &SocketAddr| {
            let evicted = match link_to(*addr)?.call(&[b"INFO", b"stats"]).map_err(RunFailure::io("asking for INFO"))? {
                ServerAnswer::Value(text) => procfs::line(&String::from_utf8_lossy(&text), "evicted_keys:"),
                _ => None,
            };
            evicted.ok_or_else(|| self.failed("its INFO has no evicted_keys"))
        };
        self.nodes.iter().map(of_node).sum()
    }

    /// The share of the GETs that would now find their value on disk only. A node does not count such reads, but
    /// `MEMORY USAGE` shows where a value is, and leaves it there.
    fn cold_share(&self, load: &CaseLoad, seed: u64) -> Result<f64, RunFailure> {
        let (mut link, mut random, mut cold) = (link_to(self.addr)?, seeded(seed, u64::MAX), 0);
        for _ in 0..COLD_SAMPLES {
            let usage = link.call(&[b"MEMORY", b"USAGE", &load.cold_name(&mut random)]);
            match usage.map_err(RunFailure::io("asking for MEMORY USAGE"))? {
                ServerAnswer::Number(bytes) => cold += u32::from(bytes < COLD_VALUE_BYTES.into()),
                other => return Err(self.failed(format!("it answers MEMORY USAGE with {other:?}"))),
            }
        }
        match cold {
            0 => Err(self.failed("it has no value on disk only, so no read is cold")),
            _ => Ok(COLD_SHARE * f64::from(cold) / f64::from(COLD_SAMPLES)),
        }
    }
}

impl PipelinesArgs {
    /// What the reference is told if it is the same program.
    fn unordered(&self) -> &'static [&'static str] {
        if self.nodes == 1 { &["--pipeline-order=off"] } else { &["--pipeline-order=off", "--sequence=off"] }
    }

    /// The subject and the reference, not started yet. Both get the same CPUs.
    fn planned_nodes(&self, load: &CaseLoad) -> Result<[NodeProcesses; 2], RunFailure> {
        let count = usize::from(self.nodes);
        let (places, cpus) = (loopback(2 * count, self.cores)?, pin::allowed()?.len());
        let has_directory = matches!(load.case.storage, CaseStorage::Tiered | CaseStorage::SyncedFile);
        let plan = |args: NodeArgs, own: &[NodePlace]| {
            let place = |(own, first): (&NodePlace, &NodePlace)| NodePlace {
                cores: first.cores.clone(),
                has_directory,
                ..own.clone()
            };
            let mut nodes = NodeProcesses::new(&args, own.iter().zip(&places).map(place).collect())?;
            if count == 1 {
                nodes.stand_alone();
            } else {
                nodes.set("--cluster-timeout", "20s");
            }
            if self.cores > cpus {
                nodes.set_cores(&[self.cores]);
            }
            load.flags().iter().for_each(|flag| nodes.set_flag(flag));
            Ok::<_, RunFailure>(nodes)
        };
        let subject = plan(self.each.part("subject"), &places[..count])?;
        let mut reference = plan(self.each.part("reference").with_program(self.reference.clone()), &places[count..])?;
        if self.reference.is_none() {
            self.unordered().iter().for_each(|flag| reference.set_flag(flag));
        }
        Ok([subject, reference])
    }

    /// Returns the relay between the nodes, if they have one.
    fn start(&self, nodes: &mut NodeProcesses) -> Result<Option<Arc<SteppedRelay>>, RunFailure> {
        if self.nodes == 1 {
            return nodes.start(0, &[]).map(|()| None);
        }
        let relay = (!self.step.is_zero()).then(|| SteppedRelay::between(nodes)).transpose()?;
        nodes.found(self.nodes.into(), FOUNDING)?;
        nodes.wait_until_settled(FOUNDING)?;
        Ok(relay.inspect(|relay| relay.set_step(self.step)))
    }

    fn measure_case(&self, load: &CaseLoad, has_valkey: bool) -> Result<PipelineRow, RunFailure> {
        eprintln!("gridkv-bench: measuring {}", load.case.name);
        let is_beside_valkey = has_valkey && load.case.transaction_keys.is_some() && self.nodes == 1;
        let valkey = is_beside_valkey.then(|| ValkeyServers::start(1, None)).transpose()?;
        let mut nodes = self.planned_nodes(load)?;
        let started = nodes.iter_mut().map(|nodes| self.start(nodes)).collect::<Result<Vec<_>, _>>();
        let measured = started.and_then(|_relays| {
            let theirs = valkey.iter().map(|it| CaseServer {
                addr: it.primary(),
                nodes: vec![it.primary()],
                cpu_time: Box::new(|| it.cpu_time()),
            });
            self.measure_rounds(load, &Vec::from_iter(nodes.iter().map(CaseServer::of).chain(theirs)))
        });
        if measured.is_err() && !interrupt::requested() {
            nodes.iter_mut().for_each(NodeProcesses::keep_logs);
        }
        let [subject, reference, valkey] = measured?;
        let compared = |figure: fn(&ServerRounds) -> &[f64]| ComparedFigure::of(figure(&subject), figure(&reference));
        Ok(PipelineRow {
            case: load.case.name,
            per_second: compared(|rounds| &rounds.per_second),
            p99_us: compared(|rounds| &rounds.p99_us),
            cpu_us: compared(|rounds| &rounds.cpu_us),
            cpu_us_beside_valkey: ComparedFigure::of(&subject.cpu_us, &valkey.cpu_us),
            evictions_per_request: compared(|rounds| &rounds.evictions_per_request),
            cold_share: compared(|rounds| &rounds.cold_share),
        })
    }

    /// Returns the figures in the order of the `servers`.
    fn measure_rounds(&self, load: &CaseLoad, servers: &[CaseServer<'_>]) -> Result<[ServerRounds; 3], RunFailure> {
        let crowds = servers.iter().map(|server| server.fill(load)).collect::<Result<Vec<_>, _>>()?;
        let mut all = <[ServerRounds; 3]>::default();
        for (round, at) in in_turn(self.rounds, servers.len()).take_while(|_| !interrupt::requested()) {
            let (server, crowd, rounds, stream) = (&servers[at], &crowds[at], &mut all[at], 2 * round as u64);
            self.send_for(self.seconds / MEASURED_TO_WARMUP, load, crowd, stream)?;
            let evicted = (load.case.storage == CaseStorage::FullCache).then(|| server.evicted_keys()).transpose()?;
            let (cpu_time, began) = ((server.cpu_time)()?, Instant::now());
            let done = self.send_for(self.seconds, load, crowd, stream + 1)?;
            let (elapsed, cpu_time) = (began.elapsed(), (server.cpu_time)()? - cpu_time);
            let requests = done.replies / load.replies_per_request() as u64;
            rounds.per_second.push(requests as f64 / elapsed.as_secs_f64());
            rounds.p99_us.push(done.round_trips.at_us(0.99));
            rounds.cpu_us.push(each_us(cpu_time, requests));
            if let Some(before) = evicted {
                match server.evicted_keys()? - before {
                    0 => return Err(server.failed("it has evicted no key during a measurement of a full cache")),
                    evicted => rounds.evictions_per_request.push(evicted as f64 / requests as f64),
                }
            }
            // In a cluster, the question itself brings the value into memory.
            if load.case.storage == CaseStorage::Tiered && self.nodes == 1 {
                rounds.cold_share.push(server.cold_share(load, self.seed.wrapping_add(stream))?);
            }
        }
        Ok(all)
    }

    /// Sends the packets of one random `stream` for some time, and at least one on each connection.
    fn send_for(
        &self,
        time: Duration,
        load: &CaseLoad,
        crowd: &PacketCrowd,
        stream: u64,
    ) -> Result<PacketsDone, RunFailure> {
        let (until, mut random, mut packets) = (Instant::now() + time, seeded(self.seed, stream), 0);
        crowd.exchange(|out| {
            packets += 1;
            let goes_on = packets <= load.case.connections || Instant::now() < until;
            if goes_on { load.add_packet(&mut random, out) } else { 0 }
        })
    }
}

/// Measures and prints.
pub(crate) fn run(args: PipelinesArgs) -> Result<(), RunFailure> {
    let cases = Vec::from_iter(CASES.into_iter().filter(|case| is_chosen(&args.only, case.name)));
    if cases.is_empty() {
        let names = CASES.map(|case| case.name).join(" / ");
        return Err(RunFailure::Usage(format!("--only names no case; these are all: {names}")));
    }
    let has_valkey = cases.iter().any(|case| case.transaction_keys.is_some()) && ValkeyServers::is_installed();
    let mut rows = Vec::new();
    for case in cases {
        let load = CaseLoad::new(case, args.keys as u64, args.cores).map_err(RunFailure::Usage)?;
        match args.measure_case(&load, has_valkey) {
            _ if interrupt::requested() => break,
            row => rows.push(row?),
        }
    }
    let unordered = || format!("the same program with {}", args.unordered().join(" "));
    let reference = args.reference.as_ref().map_or_else(unordered, |program| program.display().to_string());
    if args.json {
        let document = serde_json::json!({
            "command": "pipelines", "cores": args.cores, "keys": args.keys, "rounds": args.rounds, "seed": args.seed,
            "nodes": args.nodes, "reference": reference, "interrupted": interrupt::requested(), "rows": rows,
        });
        println!("{document:#}");
    } else {
        let PipelinesArgs { nodes, cores, keys, .. } = args;
        println!("nodes: {nodes}, cores: {cores}, keys: {keys}, reference: {reference}\n\n{}", text(&rows));
    }
    Ok(())
}

fn text(rows: &[PipelineRow]) -> String {
    let mut table = TextTable::new(["case", "rate", ": ref.", "p99", ": ref.", "CPU", ": ref.", ": Valkey"]);
    let ratio = |figure: &Option<ComparedFigure>| figure.as_ref().map(|it| units::ratio(it.ratio)).unwrap_or_default();
    let cells = |figure: &Option<ComparedFigure>, shown: fn(f64) -> String| {
        [figure.as_ref().map(|it| shown(it.subject)).unwrap_or_default(), ratio(figure)]
    };
    let mut notes = String::new();
    for row in rows {
        let figures = [
            cells(&row.per_second, units::rate),
            cells(&row.p99_us, units::latency),
            cells(&row.cpu_us, units::latency),
        ];
        let (name, beside_valkey) = (row.case.to_owned(), ratio(&row.cpu_us_beside_valkey));
        table.row([name].into_iter().chain(figures.into_iter().flatten()).chain([beside_valkey]));
        let shares = [(&row.evictions_per_request, "commands evict a key"), (&row.cold_share, "GETs read from disk")];
        for (share, what) in shares {
            notes.extend(share.iter().map(|share| {
                let (subject, reference) = (100.0 * share.subject, 100.0 * share.reference);
                format!("\n{}: {subject:.1} % of the {what}; {reference:.1} % on the reference.", row.case)
            }));
        }
    }
    format!(
        "{table}rate and CPU: per command, or per transaction for MULTI. CPU: of the server.\n\
         p99: of the round trip of a packet. A ratio is the node's figure divided by the other's.{notes}"
    )
}

//! `gridkv-bench transports`: what QUIC gains on a lossy network, and what it costs on a good one.
//!
//! Each transport has three nodes in network namespaces, with encrypted links, and the clusters are measured in turn.
//! A write waits for all three copies: otherwise the faster replica would hide a lost packet. Packets between the
//! clients and the nodes are never late or lost. Each figure is the median of the rounds.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::figures::bars::{self, FigureBar, VerdictRow};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{Latencies, median};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::{DataArgs, SizeArgs};
use crate::load::workload::{OperationKind, OperationMix};
use crate::measure::rounds::{RoundArgs, RoundMeasured, in_turn};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::ClusterMode;
use crate::servers::network::SplitNetwork;
use crate::servers::nodes::{NodeArgs, NodePlace, NodeProcesses};
use crate::servers::relay::Impairment;
use crate::servers::replies::ServerProtocol;
use crate::servers::transport::LinkTransport;

const NODES: usize = 3;
const KEYS: u64 = 1000;
/// Bytes of a short and of a long value.
const VALUES: [u32; 2] = [64, 16 << 10];
const PATIENCE: Duration = Duration::from_secs(120);

const UNTUNED: Contender =
    Contender { name: "tcp-untuned", transport: LinkTransport::Tcp, flags: &[("--peer-tcp-min-rto", "0")] };
const TCP: Contender = Contender { name: "tcp", transport: LinkTransport::Tcp, flags: &[] };
const QUIC: Contender = Contender { name: "quic", transport: LinkTransport::Quic, flags: &[] };

/// Compare TCP and QUIC between nodes: latency with lost packets, and CPU time without. Needs root
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TransportsArgs {
    /// Round trip between two nodes while latency is measured
    #[arg(long, default_value = "2ms", value_parser = units::duration, value_name = "TIME")]
    round_trip: Duration,
    /// Packets between nodes that are lost meanwhile, in each direction
    #[arg(long, default_value = "1%", value_parser = units::percentage, value_name = "PERCENT")]
    loss: f64,
    /// Length of each measurement of latency; --seconds and --connections are for CPU time
    #[arg(long, default_value = "5", value_parser = units::duration, value_name = "TIME")]
    latency_seconds: Duration,
    /// Measure only this
    #[arg(long, value_enum, value_name = "WHAT")]
    only: Option<TransportFigure>,
    #[command(flatten)]
    rounds: RoundArgs,
    #[command(flatten)]
    each: NodeArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum TransportFigure {
    Latency,
    Cpu,
}

struct Contender {
    name: &'static str,
    transport: LinkTransport,
    flags: &'static [(&'static str, &'static str)],
}

#[derive(Debug, Serialize)]
struct LatencyRow {
    transport: &'static str,
    requests: u64,
    p50_us: f64,
    p90_us: f64,
    p99_us: f64,
}

#[derive(Debug, Serialize)]
struct CpuRow {
    transport: &'static str,
    value_bytes: u32,
    per_second: f64,
    /// Of all three nodes.
    cpu_us: f64,
    times_tcp: f64,
}

#[derive(Debug, Default, Serialize)]
struct TransportsReport {
    latency: Vec<LatencyRow>,
    packets: u64,
    lost_packets: u64,
    cpu: Vec<CpuRow>,
    bars: Vec<VerdictRow>,
}

fn median_of<T>(rounds: impl IntoIterator<Item = T>, figure: impl Fn(T) -> f64) -> f64 {
    median(&rounds.into_iter().map(figure).collect::<Vec<_>>())
}

/// Writes one key after the other through the first node.
fn one_at_a_time(nodes: &NodeProcesses, time: Duration) -> Result<Latencies, RunFailure> {
    let addr = nodes.clients()[0];
    let mut link = ServerLink::connect(addr, PATIENCE).map_err(|source| RunFailure::Connect { addr, source })?;
    let (mut took, start) = (Latencies::new(), Instant::now());
    while start.elapsed() < time && !interrupt::requested() {
        let (key, began) = (format!("key:{}", took.count() % KEYS), Instant::now());
        let answer = link.call(&[b"SET", key.as_bytes(), &[b'v'; VALUES[0] as usize]]);
        if let ServerAnswer::Error(reply) = answer.map_err(RunFailure::io("writing a key"))? {
            return Err(RunFailure::Refused { addr, reply });
        }
        took.record(began.elapsed().as_nanos() as u64, 1);
    }
    Ok(took)
}

impl TransportsArgs {
    /// Starts a cluster for each contender, all on the same CPUs.
    fn clusters(&self, network: &SplitNetwork, contenders: &[Contender]) -> Result<Vec<NodeProcesses>, RunFailure> {
        let places = network.places()?;
        let start = |(contender, own): (&Contender, &[NodePlace])| {
            let own =
                own.iter().zip(&places).map(|(own, first)| NodePlace { cores: first.cores.clone(), ..own.clone() });
            let mut nodes = NodeProcesses::new(&self.each.part(contender.name), own.collect())?;
            nodes.set("--write-quorum", NODES);
            nodes.set("--spin", "0us");
            contender.flags.iter().for_each(|(flag, value)| nodes.set(flag, value));
            contender.transport.choose(&mut nodes)?;
            nodes.found(NODES, PATIENCE)?;
            if nodes.mode()? == ClusterMode::Log {
                nodes.wait_until_settled(PATIENCE)?;
            }
            Ok(nodes)
        };
        contenders.iter().zip(places.chunks(NODES)).map(start).collect()
    }

    /// The rounds of each contender.
    fn in_rounds<T>(
        &self,
        contenders: &[Contender],
        clusters: &[NodeProcesses],
        mut measure: impl FnMut(usize) -> Result<T, RunFailure>,
    ) -> Result<Vec<Vec<T>>, RunFailure> {
        let mut rounds: Vec<Vec<T>> = contenders.iter().map(|_| Vec::new()).collect();
        for (_, at) in in_turn(self.rounds.rounds, contenders.len()).take_while(|_| !interrupt::requested()) {
            contenders[at].transport.wait_until_used(&clusters[at])?;
            rounds[at].push(measure(at)?);
        }
        Ok(rounds)
    }

    fn latency(&self, report: &mut TransportsReport) -> Result<(), RunFailure> {
        let contenders = [UNTUNED, TCP, QUIC];
        let impairment = Impairment { round_trip: self.round_trip, loss: self.loss };
        let network =
            SplitNetwork::new(NODES * contenders.len(), Some(impairment).filter(|it| *it != Impairment::default()))?;
        let clusters = self.clusters(&network, &contenders)?;
        let rounds = self.in_rounds(&contenders, &clusters, |at| {
            one_at_a_time(&clusters[at], self.rounds.warmup)?;
            let took = one_at_a_time(&clusters[at], self.latency_seconds)?;
            if !self.rounds.quiet {
                eprintln!("{}: p99 {}", contenders[at].name, units::latency(took.at_us(0.99)));
            }
            Ok(took)
        })?;
        for (contender, rounds) in contenders.iter().zip(&rounds) {
            let [p50_us, p90_us, p99_us] = [0.5, 0.9, 0.99].map(|share| median_of(rounds, |took| took.at_us(share)));
            let requests = rounds.iter().map(Latencies::count).sum();
            report.latency.push(LatencyRow { transport: contender.name, requests, p50_us, p90_us, p99_us });
        }
        [report.lost_packets, report.packets] = network.losses();
        // Between regions a resend takes a round trip on any transport, so the bar is for this network only.
        if impairment == (Impairment { round_trip: Duration::from_millis(2), loss: 0.01 }) {
            let measured = report.latency[2].p99_us / report.latency[0].p99_us;
            report.bars.push(VerdictRow { what: "quic : tcp-untuned", measured, bar: FigureBar::AtMost(0.25) });
        }
        Ok(())
    }

    fn under_load(&self, name: &str, nodes: &NodeProcesses, value: u32) -> Result<RoundMeasured, RunFailure> {
        let sizes = SizeArgs { key_size: SizeDistribution::Fixed(16), value_size: SizeDistribution::Fixed(value) };
        let requests = DataArgs { keys: KEYS, sizes }.requests(ServerProtocol::Resp, KEYS)?;
        let target = LoadTarget::new(nodes.clients(), requests, KEYS);
        let mut fleet =
            LoadFleet::connect(LoadTarget { connections: self.rounds.connections, sleeps: true, ..target })?;
        let run = self.rounds.run(name.to_owned(), &OperationMix::only(OperationKind::Set), 1);
        let cpu_time = || (0..NODES).map(|at| nodes.cpu_time(at)).sum();
        let measured = self.rounds.measure_by(&mut fleet, &cpu_time, &run, self.rounds.progress())?;
        match measured.report.error_count() {
            0 => Ok(measured),
            errors => Err(RunFailure::Usage(format!("{name}: {errors} requests got an error"))),
        }
    }

    fn cpu(&self, report: &mut TransportsReport) -> Result<(), RunFailure> {
        let contenders = [TCP, QUIC];
        let network = SplitNetwork::new(NODES * contenders.len(), None)?;
        let clusters = self.clusters(&network, &contenders)?;
        for value_bytes in VALUES {
            let measure = |at: usize| self.under_load(contenders[at].name, &clusters[at], value_bytes);
            let rounds = self.in_rounds(&contenders, &clusters, measure)?;
            report.cpu.extend(contenders.iter().zip(&rounds).map(|(contender, own)| CpuRow {
                transport: contender.name,
                value_bytes,
                per_second: median_of(own, |round| round.report.rate),
                cpu_us: median_of(own, RoundMeasured::cpu_us),
                times_tcp: median_of(own.iter().zip(&rounds[0]), |(own, tcp)| own.cpu_us() / tcp.cpu_us()),
            }));
        }
        Ok(())
    }

    fn tell(&self, report: &TransportsReport) {
        if !report.latency.is_empty() {
            let mut table = TextTable::new(["one SET at a time", "p50", "p90", "p99", "requests"]);
            for row in &report.latency {
                let [p50, p90, p99] = [row.p50_us, row.p90_us, row.p99_us].map(units::latency);
                table.row([row.transport.to_owned(), p50, p90, p99, row.requests.to_string()]);
            }
            let (round_trip, lost, all) = (self.round_trip, report.lost_packets, report.packets);
            println!("{table}Round trip {round_trip:?}; {lost} of {all} packets were lost.\n");
        }
        if !report.cpu.is_empty() {
            let mut table = TextTable::new(["SET without loss", "value", "rate", "CPU of all nodes", ": tcp"]);
            for row in &report.cpu {
                let (value, rate) = (units::bytes(row.value_bytes.into()), units::rate(row.per_second));
                table.row([row.transport.into(), value, rate, units::latency(row.cpu_us), units::ratio(row.times_tcp)]);
            }
            println!("{table}");
        }
        if !report.bars.is_empty() {
            print!("{}", bars::table("p99", &report.bars));
        }
    }
}

/// Measures and prints.
pub(crate) fn run(args: TransportsArgs) -> Result<(), RunFailure> {
    let mut report = TransportsReport::default();
    if args.only != Some(TransportFigure::Cpu) {
        args.latency(&mut report)?;
    }
    if args.only != Some(TransportFigure::Latency) && !interrupt::requested() {
        args.cpu(&mut report)?;
    }
    match args.rounds.json {
        true => println!("{:#}", serde_json::json!(report)),
        false => args.tell(&report),
    }
    Ok(())
}

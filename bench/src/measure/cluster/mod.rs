//! `gridkv-bench cluster`: quorum operations of a cluster on this machine, through its facade and through RESP.
//!
//! ```text
//!   facade   clients are tasks in this process   ──handle──▶    N embedded nodes in this process
//!   RESP     connections of this process        ──loopback──▶  N processes of gridkv-node
//!            in both cases the nodes talk with each other over loopback
//! ```
//!
//! - Clients are assigned to the nodes in turn, and keep their node. A node coordinates requests for data that it
//!   does not hold.
//! - Nodes, clients and connections share the cores of this machine. Only nodes are bound to cores, and idle
//!   threads sleep. So a rate is that of the whole system, including the cost of the clients.
//! - Both clusters run all the time. The cases run in turn, round after round, each when its cluster is complete.
//!   The results are medians over the rounds, with the lowest and the highest rate.
//! - Every value that is read is compared with the one written.
//!
//! Not here: the behaviour of a cluster during faults (`chaos`), and other servers (`compare`).

#[cfg(feature = "embedded")]
mod facade;

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;

use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, spread};
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::{DataArgs, count};
use crate::load::report::LoadReport;
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// Time limit until every shard has all its copies.
const WHOLE: Duration = Duration::from_secs(180);
/// Most copies in a cluster.
const MOST_COPIES: u8 = 7;
/// Most nodes, limited by their ports.
const MOST_NODES: usize = 9;

/// Measure quorum operations of a cluster on this machine
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Number of nodes
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    nodes: usize,
    /// Copies of each shard [default: 3, or as many as there are nodes]
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u8>,
    /// Copies that must hold a write before it is acknowledged [default: a majority]
    #[arg(long, value_name = "COUNT")]
    write_quorum: Option<u8>,
    /// Copies that must answer a read [default: a majority]
    #[arg(long, value_name = "COUNT")]
    read_quorum: Option<u8>,
    /// Cores of each node; nodes share cores if there are too few
    #[arg(long, default_value = "1", value_parser = count, value_name = "COUNT")]
    cores: usize,
    /// Number of clients: tasks of the facade, or connections over RESP
    #[arg(long, default_value = "32", value_parser = count, value_name = "COUNT")]
    clients: usize,
    /// Threads for these clients
    #[arg(long, default_value = "1", value_parser = count, value_name = "COUNT")]
    threads: usize,
    /// How to reach the nodes
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = ClientPath::ALL, value_name = "LIST")]
    ways: Vec<ClientPath>,
    /// Keys per get_many or set_many of the facade
    #[arg(long, default_value = "64", value_parser = count, value_name = "COUNT")]
    group: usize,
    /// Requests in flight per RESP connection
    #[arg(long, default_value = "1,16,64", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    pipelines: Vec<usize>,
    /// Number of rounds
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    rounds: usize,
    /// Length of each measurement
    #[arg(long, default_value = "5", value_parser = units::duration, value_name = "TIME")]
    seconds: Duration,
    /// Warm-up time before each measurement
    #[arg(long, default_value = "300ms", value_parser = units::duration, value_name = "TIME")]
    warmup: Duration,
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

/// How clients reach the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ClientPath {
    #[cfg(feature = "embedded")]
    Facade,
    Resp,
}

impl ClientPath {
    #[cfg(feature = "embedded")]
    const ALL: [ClientPath; 2] = [ClientPath::Facade, ClientPath::Resp];
    #[cfg(not(feature = "embedded"))]
    const ALL: [ClientPath; 1] = [ClientPath::Resp];
}

/// The number of copies, and how many must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct QuorumSizes {
    replicas: u8,
    write_quorum: u8,
    read_quorum: u8,
}

/// A case to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClusterCase {
    way: ClientPath,
    kind: OperationKind,
    /// Keys in a group for the facade, requests in flight per connection for RESP.
    together: usize,
}

impl ClusterCase {
    fn name(&self) -> &'static str {
        let reads = self.kind == OperationKind::Get;
        match self.way {
            #[cfg(feature = "embedded")]
            ClientPath::Facade if self.together > 1 => ["facade set_many", "facade get_many"][usize::from(reads)],
            #[cfg(feature = "embedded")]
            ClientPath::Facade => ["facade set", "facade get"][usize::from(reads)],
            ClientPath::Resp => ["RESP SET", "RESP GET"][usize::from(reads)],
        }
    }
}

/// The results of a case, one for each round.
#[derive(Clone, Debug, Default)]
struct CaseRounds {
    rates: Vec<f64>,
    p50_us: Vec<f64>,
    p99_us: Vec<f64>,
    /// Errors, and values that were missing or wrong.
    errors: u64,
}

impl CaseRounds {
    fn add(&mut self, report: &LoadReport) {
        let latencies = report.all();
        self.rates.push(report.rate);
        self.p50_us.push(latencies.at_us(0.5));
        self.p99_us.push(latencies.at_us(0.99));
        self.errors += report.error_count() + report.misses + report.wrong;
    }
}

/// Medians over the rounds.
#[derive(Debug, Serialize)]
struct ClusterRow {
    case: &'static str,
    together: usize,
    /// Keys per second.
    median_per_second: f64,
    least_per_second: f64,
    greatest_per_second: f64,
    rounds: Vec<f64>,
    /// For a whole group, if there is one.
    p50_us: f64,
    p99_us: f64,
    errors: u64,
}

impl ClusterRow {
    fn new(case: &ClusterCase, rounds: &CaseRounds) -> ClusterRow {
        let middle = median(&rounds.rates);
        let (least, greatest) = spread(&rounds.rates);
        ClusterRow {
            case: case.name(),
            together: case.together,
            median_per_second: middle,
            least_per_second: least,
            greatest_per_second: greatest,
            rounds: rounds.rates.clone(),
            p50_us: median(&rounds.p50_us),
            p99_us: median(&rounds.p99_us),
            errors: rounds.errors,
        }
    }
}

impl ClusterArgs {
    fn quorums(&self) -> Result<QuorumSizes, RunFailure> {
        let wrong = |text: String| Err(RunFailure::Usage(text));
        if self.nodes > MOST_NODES {
            return wrong(format!("--nodes must be at most {MOST_NODES}"));
        }
        let replicas = self.replicas.unwrap_or(3.min(self.nodes as u8));
        if !(1..=MOST_COPIES).contains(&replicas) || usize::from(replicas) > self.nodes {
            let most = self.nodes.min(MOST_COPIES.into());
            return wrong(format!(
                "--replicas must be from 1 to {most}: each of the {} node(s) holds at most one copy",
                self.nodes
            ));
        }
        let majority = replicas / 2 + 1;
        let (write_quorum, read_quorum) = (self.write_quorum.unwrap_or(majority), self.read_quorum.unwrap_or(majority));
        for (flag, quorum) in [("--write-quorum", write_quorum), ("--read-quorum", read_quorum)] {
            if !(1..=replicas).contains(&quorum) {
                return wrong(format!("{flag} must be from 1 to {replicas}, the number of copies"));
            }
        }
        let cpus = pin::allowed()?.len();
        if self.cores > cpus {
            return wrong(format!("--cores must be at most {cpus}, the CPUs that this process may use"));
        }
        Ok(QuorumSizes { replicas, write_quorum, read_quorum })
    }

    /// The cases, in order.
    fn cases(&self) -> Vec<ClusterCase> {
        let mut cases: Vec<ClusterCase> = Vec::new();
        for &way in &self.ways {
            let together = match way {
                #[cfg(feature = "embedded")]
                ClientPath::Facade => vec![1, self.group],
                ClientPath::Resp => self.pipelines.clone(),
            };
            for together in together {
                for kind in [OperationKind::Get, OperationKind::Set] {
                    let case = ClusterCase { way, kind, together };
                    if !cases.contains(&case) {
                        cases.push(case);
                    }
                }
            }
        }
        cases
    }

    fn progress(&self) -> ProgressDisplay {
        ProgressDisplay::unless(self.quiet)
    }
}

/// Node processes and the connections to them. The fleet is dropped first.
struct Processes {
    fleet: LoadFleet,
    nodes: NodeProcesses,
}

impl Processes {
    /// Founds a cluster and writes all keys.
    fn start(args: &ClusterArgs, quorums: QuorumSizes, mut nodes: NodeProcesses) -> Result<Processes, RunFailure> {
        nodes.set("--replicas", quorums.replicas);
        nodes.set("--write-quorum", quorums.write_quorum);
        nodes.set("--read-quorum", quorums.read_quorum);
        let founded = nodes.found(args.nodes, WHOLE).and_then(|()| {
            let requests = args.data.requests(ServerProtocol::Resp, args.data.keys)?;
            let mut fleet = LoadFleet::connect(LoadTarget {
                connections: args.clients,
                threads: args.threads,
                check: true,
                sleeps: true,
                ..LoadTarget::new(nodes.clients(), requests, args.data.keys)
            })?;
            fleet.load(1, args.progress())?;
            Ok(fleet)
        });
        match founded {
            Ok(fleet) => Ok(Processes { fleet, nodes }),
            Err(failure) => {
                nodes.keep_logs();
                Err(failure)
            }
        }
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        let mix = OperationMix::only(case.kind);
        let run = LoadRun { label, mix, pipeline: case.together, rate: None, limit: RunLimit::Time(length) };
        let report = self.nodes.wait_until_whole(WHOLE).and_then(|_| self.fleet.run(&run, progress));
        if report.is_err() {
            self.nodes.keep_logs();
        }
        report
    }
}

/// The measured clusters. All of them end when this is dropped.
struct Clusters {
    #[cfg(feature = "embedded")]
    facade: Option<facade::EmbeddedCluster>,
    processes: Option<Processes>,
}

impl Clusters {
    fn start(args: &ClusterArgs, quorums: QuorumSizes) -> Result<Clusters, RunFailure> {
        // Start with the processes: a missing program is then noticed first.
        let nodes = match args.ways.contains(&ClientPath::Resp) {
            true => Some(NodeProcesses::new(&args.each, loopback(args.nodes, args.cores)?)?),
            false => None,
        };
        Ok(Clusters {
            #[cfg(feature = "embedded")]
            facade: match args.ways.contains(&ClientPath::Facade) {
                true => Some(facade::EmbeddedCluster::start(args, quorums)?),
                false => None,
            },
            processes: nodes.map(|nodes| Processes::start(args, quorums, nodes)).transpose()?,
        })
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        const STARTED: &str = "the ways of all cases were started";
        match case.way {
            #[cfg(feature = "embedded")]
            ClientPath::Facade => self.facade.as_mut().expect(STARTED).run(case, label, length, progress),
            ClientPath::Resp => self.processes.as_mut().expect(STARTED).run(case, label, length, progress),
        }
    }
}

/// Runs all rounds of all cases. After an interrupt, returns the finished ones.
fn measure(args: &ClusterArgs, cases: &[ClusterCase], clusters: &mut Clusters) -> Result<Vec<CaseRounds>, RunFailure> {
    let mut all = vec![CaseRounds::default(); cases.len()];
    for round in 0..args.rounds {
        for (case, rounds) in cases.iter().zip(&mut all) {
            let label = format!("round {}/{}: {} {}", round + 1, args.rounds, case.name(), case.together);
            if !args.warmup.is_zero() && !interrupt::requested() {
                clusters.run(case, String::new(), args.warmup, ProgressDisplay::unless(true))?;
            }
            if interrupt::requested() {
                return Ok(all);
            }
            let report = clusters.run(case, label, args.seconds, args.progress())?;
            if !interrupt::requested() {
                rounds.add(&report);
            }
        }
    }
    Ok(all)
}

fn text(rows: &[ClusterRow]) -> String {
    let mut table = TextTable::new(["case", "at once", "median", "min–max", "p50", "p99", "errors"]);
    for row in rows {
        table.row([
            row.case.to_owned(),
            row.together.to_string(),
            units::rate(row.median_per_second),
            format!("{}–{}", units::count(row.least_per_second), units::count(row.greatest_per_second)),
            units::latency(row.p50_us),
            units::latency(row.p99_us),
            if row.errors > 0 { row.errors.to_string() } else { String::new() },
        ]);
    }
    format!("{table}\nRates count keys; the times of get_many and set_many are those of a whole group.\n")
}

/// Measures and prints.
pub(crate) fn run(args: ClusterArgs) -> Result<(), RunFailure> {
    let quorums = args.quorums()?;
    let cases = args.cases();
    let mut clusters = Clusters::start(&args, quorums)?;
    let all = measure(&args, &cases, &mut clusters)?;
    drop(clusters);
    let measured = cases.iter().zip(&all).filter(|(_, rounds)| !rounds.rates.is_empty());
    let rows: Vec<ClusterRow> = measured.map(|(case, rounds)| ClusterRow::new(case, rounds)).collect();
    if args.json {
        let document = json!({
            "command": "cluster", "nodes": args.nodes, "cores_per_node": args.cores, "quorums": quorums,
            "shards": args.each.shards(), "clients": args.clients, "threads": args.threads, "keys": args.data.keys,
            "key_size": args.data.sizes.key_size.to_string(), "value_size": args.data.sizes.value_size.to_string(),
            "rounds": args.rounds, "seconds": args.seconds.as_secs_f64(), "interrupted": interrupt::requested(),
            "rows": rows,
        });
        println!("{document:#}");
        return Ok(());
    }
    println!(
        "{} nodes of {} core(s) each on the {} of this machine, {} copies, write quorum {}, read quorum {}\n\
         {} clients on {} thread(s), {} keys of {}, values of {}; {} round(s) of {} s, median and range\n",
        args.nodes,
        args.cores,
        pin::allowed()?.len(),
        quorums.replicas,
        quorums.write_quorum,
        quorums.read_quorum,
        args.clients,
        args.threads,
        units::count(args.data.keys as f64),
        args.data.sizes.key_size,
        args.data.sizes.value_size,
        args.rounds,
        args.seconds.as_secs_f64(),
    );
    if interrupt::requested() {
        println!("interrupted; so far:");
    }
    print!("{}", text(&rows));
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CaseLine {
        #[command(flatten)]
        args: ClusterArgs,
    }

    pub(super) fn args(line: &str) -> ClusterArgs {
        CaseLine::try_parse_from(format!("cluster --quiet {line}").split_whitespace()).unwrap().args
    }

    #[test]
    fn quorums_follow_from_the_nodes_unless_named() {
        let of = |line| {
            let QuorumSizes { replicas, write_quorum, read_quorum } = args(line).quorums()?;
            Ok::<_, RunFailure>((replicas, write_quorum, read_quorum))
        };
        assert_eq!(of("").unwrap(), (3, 2, 2));
        assert_eq!(of("--nodes 2").unwrap(), (2, 2, 2));
        assert_eq!(of("--nodes 5 --replicas 5 --write-quorum 4 --read-quorum 2").unwrap(), (5, 4, 2));
        for line in ["--nodes 2 --replicas 3", "--replicas 0", "--write-quorum 4", "--read-quorum 0", "--nodes 10"] {
            let failure = of(line).unwrap_err();
            assert!(matches!(failure, RunFailure::Usage(_)), "{line}: {failure}");
        }
        assert!(of("--cores 4096").unwrap_err().to_string().contains("--cores"));
    }

    #[test]
    fn cases_are_reads_and_writes_in_each_way() {
        let told = |line: &str| -> Vec<(&str, usize)> {
            args(line).cases().iter().map(|case| (case.name(), case.together)).collect()
        };
        assert_eq!(
            told("--ways resp --pipelines 1,1,8"),
            [("RESP GET", 1), ("RESP SET", 1), ("RESP GET", 8), ("RESP SET", 8)]
        );
        #[cfg(feature = "embedded")]
        assert_eq!(
            told("--pipelines 16")[..5],
            [("facade get", 1), ("facade set", 1), ("facade get_many", 64), ("facade set_many", 64), ("RESP GET", 16)]
        );
    }

    #[test]
    fn a_row_is_the_median_of_the_rounds() {
        let mut rounds = CaseRounds::default();
        for (rate, us) in [(7.2e3, 100), (3.6e3, 300), (14.4e3, 200)] {
            let mut report = LoadReport::new();
            report.record(OperationKind::Get, us * 1000, 10);
            (report.rate, report.misses) = (rate, 1);
            rounds.add(&report);
        }
        let row =
            ClusterRow::new(&ClusterCase { way: ClientPath::Resp, kind: OperationKind::Get, together: 16 }, &rounds);
        assert_eq!((row.median_per_second, row.least_per_second, row.greatest_per_second), (7.2e3, 3.6e3, 14.4e3));
        assert_eq!(row.errors, 3);
        assert!((row.p50_us - 200.0).abs() < 1.0 && (row.p99_us - 200.0).abs() < 1.0);
        let text = text(&[row]);
        assert!(text.contains("RESP GET") && text.contains("7.20 k/s"), "{text}");
    }

    #[test]
    fn a_node_that_is_not_there_is_said_before_anything_starts() {
        let args = args("--node /nowhere/gridkv-node");
        let failure = Clusters::start(&args, args.quorums().unwrap()).err().unwrap().to_string();
        assert!(failure.contains("/nowhere/gridkv-node: there is no such program"), "{failure}");
    }
}

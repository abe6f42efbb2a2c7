//! `gridkv-bench cluster`: quorum operations of clusters on this machine: both replication modes, Valkey and etcd.
//!
//! ```text
//!   facade   clients are tasks in this process   ──handle──▶    N embedded nodes in this process
//!   RESP     connections of this process        ──loopback──▶  N processes of gridkv-node, or the other servers
//!            in both cases the nodes talk with each other over loopback
//! ```
//!
//! - Clients are assigned to the nodes in turn, and keep their node, whichever node holds a key.
//! - Nodes, clients and connections share the cores of this machine. Only nodes are bound to cores, and idle
//!   threads sleep. So a rate is that of the whole system, including the cost of the clients.
//! - All clusters run all the time. They take turns in each case, round after round. The results are medians over the
//!   rounds, with the lowest and the highest rate ([`cases`]).
//! - Every value that is read is compared with the one written.
//!
//! Not here: the behaviour of a cluster during faults (`chaos`), and standalone servers (`compare`).

mod cases;
mod etcd;
#[cfg(feature = "embedded")]
pub(super) mod facade;
mod processes;

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::json;

use self::cases::{CaseRounds, ClientPath, ClusterCase, ClusterKind, ClusterRow};
use self::etcd::EtcdCluster;
use self::processes::{NodeCluster, ValkeyCluster};
use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::figures::{interrupt, units};
use crate::load::options::{DataArgs, count};
use crate::load::report::LoadReport;
use crate::load::workload::OperationKind;
use crate::servers::child::find;
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodeArgs, loopback};
use crate::servers::pin;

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
    /// Replication modes [default: log,leaderless]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    replication: Vec<ClusterMode>,
    /// Other replicated servers beside the RESP cases; one that is not installed is skipped
    #[arg(long, value_enum, value_delimiter = ',', default_value = "valkey", value_name = "LIST")]
    against: Vec<ClusterRival>,
    /// Measure the log on disk with this `fsync`, beside the log in memory; Valkey gets an append-only file
    #[arg(long, value_name = "always|TIME", conflicts_with_all = ["ways", "replication"])]
    fsync: Option<String>,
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

/// A value of `--against`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ClusterRival {
    /// A primary with replicas; each pipeline of writes ends with WAIT for the write quorum
    Valkey,
    /// Through its HTTP gateway; a transaction stands for a pipeline
    Etcd,
    /// Only GridKV
    None,
}

/// The number of copies, and how many must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct QuorumSizes {
    replicas: u8,
    write_quorum: u8,
    read_quorum: u8,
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
        for &way in self.ways.iter().filter(|&&way| self.fsync.is_none() || way == ClientPath::Resp) {
            let together = match way {
                #[cfg(feature = "embedded")]
                ClientPath::Facade => vec![1, self.group],
                ClientPath::Resp => self.pipelines.clone(),
            };
            for together in together {
                for kind in [OperationKind::Get, OperationKind::Set, OperationKind::Incr] {
                    // The facade has no group of increments.
                    if kind == OperationKind::Incr && way != ClientPath::Resp && together > 1 {
                        continue;
                    }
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

/// A running cluster with its clients. It ends when this is dropped.
trait MeasuredCluster {
    /// Waits until it is complete.
    fn prepare(&mut self) -> Result<(), RunFailure> {
        Ok(())
    }

    /// The CPU time of all its servers so far, if they are processes of their own.
    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure>;

    /// Runs all clients for that time.
    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure>;
}

type Clusters = Vec<(ClusterKind, Box<dyn MeasuredCluster>)>;

fn start(args: &ClusterArgs, quorums: QuorumSizes) -> Result<Clusters, RunFailure> {
    let is_wanted = |mode: &&ClusterMode| args.replication.is_empty() || args.replication.contains(mode);
    let modes = ClusterMode::value_variants().iter().filter(is_wanted).copied();
    let kinds: Vec<(ClusterKind, ClusterMode)> = match args.fsync {
        None => modes.clone().map(|mode| (ClusterKind::Gridkv(ClientPath::Resp, mode), mode)).collect(),
        Some(_) => [ClusterKind::Gridkv(ClientPath::Resp, ClusterMode::Log), ClusterKind::InMemory]
            .map(|kind| (kind, ClusterMode::Log))
            .to_vec(),
    };
    let mut clusters: Clusters = Vec::new();
    // Start with the processes: a missing program is then noticed first.
    if args.ways.contains(&ClientPath::Resp) {
        let alike = loopback(args.nodes, args.cores)?;
        for (nth, (kind, mode)) in kinds.into_iter().enumerate() {
            let mut places = loopback((nth + 1) * args.nodes, args.cores)?.split_off(nth * args.nodes);
            places.iter_mut().zip(&alike).for_each(|(place, alike)| place.cores.clone_from(&alike.cores));
            if let Some(cluster) = NodeCluster::start(args, quorums, (kind, mode), places)? {
                clusters.push((kind, Box::new(cluster)));
            }
        }
        let is_there = |rival, program| {
            let tell =
                |_: &RunFailure| eprintln!("gridkv-bench: skipped: {program} is not in PATH; install it to compare");
            args.against.contains(&rival) && find(program).inspect_err(tell).is_ok()
        };
        if is_there(ClusterRival::Valkey, "valkey-server") {
            clusters.push((ClusterKind::Valkey, Box::new(ValkeyCluster::start(args, quorums)?)));
        }
        if is_there(ClusterRival::Etcd, "etcd") {
            clusters.push((ClusterKind::Etcd, Box::new(EtcdCluster::start(args, quorums)?)));
        }
    }
    #[cfg(feature = "embedded")]
    for mode in modes.filter(|_| args.ways.contains(&ClientPath::Facade) && args.fsync.is_none()) {
        let cluster = facade::EmbeddedCluster::start(args, quorums, mode)?;
        clusters.push((ClusterKind::Gridkv(ClientPath::Facade, mode), Box::new(cluster)));
    }
    Ok(clusters)
}

/// Runs all rounds of all cases. After an interrupt, returns the finished ones.
fn measure(args: &ClusterArgs, cases: &[ClusterCase], clusters: &mut Clusters) -> Result<Vec<ClusterRow>, RunFailure> {
    let mut all = vec![vec![CaseRounds::default(); clusters.len()]; cases.len()];
    'rounds: for round in 0..args.rounds {
        for (case, rounds) in cases.iter().zip(&mut all) {
            let mut turns: Vec<usize> = (0..clusters.len()).filter(|&at| clusters[at].0.runs(case)).collect();
            let first = round % turns.len().max(1);
            turns.rotate_left(first);
            for at in turns {
                let (kind, cluster) = &mut clusters[at];
                if interrupt::requested() {
                    break 'rounds;
                }
                cluster.prepare()?;
                if !args.warmup.is_zero() {
                    cluster.run(case, String::new(), args.warmup, ProgressDisplay::unless(true))?;
                }
                let (name, together) = (case.name(), case.together);
                let label = format!("round {}/{}: {name} {together}, {}", round + 1, args.rounds, kind.name());
                let before = cluster.cpu_time()?;
                let report = cluster.run(case, label, args.seconds, args.progress())?;
                if !interrupt::requested() {
                    rounds[at].add(&report, cluster.cpu_time()?.zip(before).map(|(after, before)| after - before));
                }
            }
        }
    }
    let rows = |(case, rounds): (&ClusterCase, &Vec<CaseRounds>)| {
        ClusterRow::of(case, &clusters.iter().map(|(kind, _)| *kind).zip(rounds).collect::<Vec<_>>())
    };
    Ok(cases.iter().zip(&all).flat_map(rows).collect())
}

/// Measures and prints.
pub(crate) fn run(args: ClusterArgs) -> Result<(), RunFailure> {
    let quorums = args.quorums()?;
    let rows = measure(&args, &args.cases(), &mut start(&args, quorums)?)?;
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
    print!("{}", ClusterRow::text(&rows));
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
        let told = |line: &str| {
            let cases = args(line).cases().into_iter();
            cases.map(|case| format!("{} {}", case.name(), case.together)).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(
            told("--ways resp --pipelines 1,1,8"),
            "RESP GET 1, RESP SET 1, RESP INCR 1, RESP GET 8, RESP SET 8, RESP INCR 8"
        );
        #[cfg(feature = "embedded")]
        assert_eq!(
            told("--ways facade"),
            "facade get 1, facade set 1, facade incr 1, facade get_many 64, facade set_many 64"
        );
    }

    #[test]
    fn a_node_that_is_not_there_is_said_before_anything_starts() {
        let args = args("--node /nowhere/gridkv-node");
        let failure = start(&args, args.quorums().unwrap()).err().unwrap().to_string();
        assert!(failure.contains("/nowhere/gridkv-node: there is no such program"), "{failure}");
    }
}

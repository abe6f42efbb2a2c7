//! `gridkv-bench chaos`: runs clusters of real processes under load, causes scheduled faults, and checks the
//! promises.
//!
//! | file | decides |
//! |---|---|
//! | [`fault`], [`scene`] | which faults there are: the place for new ones; what they can use |
//! | [`disks`] | what happens to the directory of a killed node |
//! | [`pressure`], [`findings`] | full disks and memory, busy cores, broken links, slow nodes; what they find meanwhile |
//! | [`schedule`] | in which order, to how many nodes, and how long |
//! | [`course`] | which nodes are affected; what is asked and watched meanwhile |
//! | [`promises`], [`verdict`] | the promises, and whether they were kept |
//! | [`clients`], [`habits`], [`observations`] | the load, and its observations |
//! | [`ledger`], [`counter`], [`entries`] | what a read may find |
//! | [`contention`], [`histories`] | requests on shared keys; whether each key is linearizable |
//! | [`collections`] | writes to collections; which elements each may hold |
//! | [`regrouping`] | rules of `together` that change without pause |
//! | [`transactions`] | transactions over several shards; whether they are strictly serializable |
//! | [`hot_keys`] | which keys are kept in the nodes' hot-key caches |
//! | [`leases`], `application` | which reads keep leases alive; a process that reads through the crate |
//! | [`probes`], [`outages`] | for how long a shard takes no writes |
//! | [`saturation`], [`mismatches`] | failovers without a fault; replicas that differ from their primary |
//! | [`copies`], [`fills`] | what nodes tell about copies |
//!
//! The exit code is 1 if a promise was broken; the logs are then kept.

#[cfg(feature = "embedded")]
pub(crate) mod application;
mod clients;
mod collections;
mod contention;
mod copies;
mod counter;
mod course;
mod disks;
mod entries;
mod fault;
mod fills;
mod findings;
mod habits;
mod histories;
mod hot_keys;
mod leases;
mod ledger;
mod mismatches;
mod observations;
mod outages;
mod pressure;
mod probes;
mod promises;
mod regrouping;
mod saturation;
mod scene;
mod schedule;
mod transactions;
mod verdict;

use std::time::Duration;

use serde_json::json;

use self::clients::ClientArgs;
use self::course::{ChaosRecord, Incident};
use self::entries::LastingEntries;
use self::fault::{ChaosFault, Damage};
use self::outages::Outages;
use self::pressure::full_disk::OwnDisks;
use self::pressure::half_alive::zone_of;
use self::promises::{AskedLoad, Quantiles};
use self::scene::Scene;
use self::schedule::ScheduledFault;
use self::verdict::Verdict;
use crate::figures::failure::RunFailure;
use crate::figures::units;
use crate::load::options::count;
use crate::load::random::seeded;
use crate::servers::mode::ClusterMode;
use crate::servers::network::SplitNetwork;
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::relay::Impairment;
use crate::servers::transport::LinkTransport;

/// Time limit until all copies are complete again. After that the run is aborted.
const WHOLE: Duration = Duration::from_secs(180);

/// Cause faults in a cluster of real processes under load, and check that it keeps its promises
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ChaosArgs {
    /// Faults to cause, in this order, such as kill:3 or pause/2
    #[arg(required = true, value_name = "FAULT", long_help = schedule::help())]
    faults: Vec<ScheduledFault>,
    /// Number of nodes at the start
    #[arg(long, default_value = "5", value_parser = count, value_name = "COUNT")]
    nodes: usize,
    /// Cores of the nodes in turn, such as 20 or 1,6,20; they share all CPUs [default: one each, on one CPU]
    #[arg(long, value_delimiter = ',', value_parser = count, value_name = "LIST")]
    cores: Vec<usize>,
    /// Copies of each shard
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    replicas: usize,
    /// Replication mode. Under the log, every history must be linearizable [default: that of the nodes]
    #[arg(long, value_enum, value_name = "MODE")]
    replication: Option<ClusterMode>,
    /// When the nodes sync their data to disk: always, never, or a time [default: always]
    #[arg(long, value_name = "WHEN")]
    fsync: Option<String>,
    /// Keep the nodes' data in memory. So do --embedded, --replication leaderless, and the faults that need it
    #[arg(long, conflicts_with = "fsync")]
    in_memory: bool,
    /// Give the nodes a secret and this transport. All links must use it before each fault, and at the end
    #[arg(long, value_enum, value_name = "NAME")]
    peer_transport: Option<LinkTransport>,
    /// Turn on the nodes' hot-key caches, and keep the busiest keys in them. Needs the log, and more nodes than copies
    #[arg(long)]
    hot_key_cache: bool,
    /// Turn read leases on, and now and then off, with further clients that mostly read and stay at failing nodes
    #[arg(long)]
    read_leases: bool,
    /// With --read-leases: run each node inside an application, which also reads and writes through the crate
    #[arg(long, requires = "read_leases", conflicts_with = "fsync")]
    embedded: bool,
    /// Write only strings. Otherwise a cluster under the log also gets hashes, lists, sets, sorted sets and streams
    #[arg(long)]
    no_collections: bool,
    /// The limit that `full-memory` and `squeeze` give the nodes, and fill
    #[arg(long, default_value = "256mb", value_parser = units::bytes_of, value_name = "SIZE")]
    maxmemory: u64,
    /// Lose this share of the packets between nodes, such as 1%. Needs root
    #[arg(long, default_value = "0%", value_parser = units::percentage, value_name = "PERCENT")]
    loss: f64,
    /// Delay the packets between nodes, so that a round trip takes this long. Needs root
    #[arg(long, default_value = "0", value_parser = units::duration, value_name = "TIME")]
    round_trip: Duration,
    /// Spread the faults over at least this many acknowledged writes
    #[arg(long, default_value = "0", value_parser = units::number, value_name = "COUNT")]
    writes: u64,
    /// Also run transactions over several shards, and spread the faults over at least this many
    #[arg(long, value_parser = units::number, value_name = "COUNT")]
    transactions: Option<u64>,
    /// Add and remove rules of `together` without pause, so that keys keep moving between shards
    #[arg(long)]
    regroup: bool,
    /// Shuffle the faults; the last one stays the last
    #[arg(long)]
    shuffle: bool,
    /// Length of each fault that lasts, such as a pause, a full disk or a broken link [default: random, or 30 s]
    #[arg(long = "for", value_parser = units::duration, value_name = "TIME")]
    lasts: Option<Duration>,
    /// How long a killed node stays dead. A quick restart spares the others the wait for gossip
    #[arg(long, default_value = "0", value_parser = units::duration, value_name = "TIME")]
    dead_for: Duration,
    /// How long a node may be away before other nodes replace its copies [default: that of the nodes]
    #[arg(long, value_parser = units::duration, value_name = "TIME")]
    replace_after: Option<Duration>,
    #[command(flatten)]
    entries: LastingEntries,
    #[command(flatten)]
    load: ClientArgs,
    #[command(flatten)]
    each: NodeArgs,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(mut args: ChaosArgs) -> Result<(), RunFailure> {
    if args.hot_key_cache {
        hot_keys::check_args(&args)?;
    }
    if args.read_leases && args.replication == Some(ClusterMode::Leaderless) {
        return Err(RunFailure::Usage("--read-leases needs --replication log".into()));
    }
    let mut random = seeded(args.load.seed, u64::MAX);
    let mut planned = schedule::plan(&args.faults, args.nodes, args.replicas, args.lasts, args.shuffle, &mut random)?;
    planned.iter_mut().for_each(|planned| planned.stay_dead(args.dead_for));
    let is_in_memory = args.in_memory
        || args.embedded
        || args.replication == Some(ClusterMode::Leaderless)
        || planned.iter().any(|planned| planned.fault.needs_memory());
    if !is_in_memory {
        args.fsync.get_or_insert_with(|| "always".to_owned());
    }
    // Each client waits for its replies, and so for a sync in each write.
    let rate = *args.load.rate.get_or_insert(if args.fsync.as_deref() == Some("always") { 400 } else { 2000 });
    planned.iter().try_for_each(|planned| planned.fault.check_storage(args.fsync.as_deref()))?;
    let count = args.nodes + schedule::joins(&args.faults);
    let impairment = Impairment { round_trip: args.round_trip, loss: args.loss };
    let has = |fault| planned.iter().any(|planned| planned.fault == fault);
    let is_relayed = impairment != Impairment::default() || has(ChaosFault::BrokenLink) || has(ChaosFault::SlowNetwork);
    // The nodes are dropped before their network.
    let network = match has(ChaosFault::Partition) || is_relayed {
        true => Some(SplitNetwork::new(count, is_relayed.then_some(impairment))?),
        false => None,
    };
    let places = network.as_ref().map_or_else(|| loopback(count, 1), SplitNetwork::places)?;
    let mut nodes = NodeProcesses::new(&args.each, places)?;
    nodes.set_cores(&args.cores);
    nodes.set("--replicas", args.replicas);
    nodes.set("--write-quorum", args.replicas / 2 + 1);
    nodes.set("--read-quorum", args.replicas / 2 + 1);
    args.replication.into_iter().for_each(|mode| nodes.ask_for_mode(mode));
    args.peer_transport.into_iter().try_for_each(|transport| transport.choose(&mut nodes))?;
    if args.hot_key_cache {
        hot_keys::turn_on(&mut nodes);
    }
    if args.read_leases {
        nodes.set_flag("--read-leases");
    }
    if args.embedded {
        nodes.embed()?;
    }
    if let Some(fsync) = &args.fsync {
        nodes.set("--backend", "file");
        nodes.set("--fsync", fsync);
    }
    if let Some(time) = args.replace_after {
        nodes.set("--replace-after", format!("{}ms", time.as_millis()));
    }
    if planned.iter().any(|planned| planned.fault.damage() == Damage::Pressure) {
        nodes.serve_http();
    }
    if has(ChaosFault::ZoneLoss) {
        nodes.set_zones((0..count).map(|at| format!("zone-{}", zone_of(at, count))).collect());
    }
    let _disks = match (has(ChaosFault::FullDisk), has(ChaosFault::SlowDisk)) {
        (true, true) => return Err(RunFailure::Usage("full-disk and slow-disk need a run each".into())),
        (true, false) => Some(OwnDisks::mount(&nodes)?),
        (false, true) => Some(pressure::freezing::mount(&nodes)?),
        (false, false) => None,
    };
    let keeps_directories = planned.iter().any(|planned| planned.fault.goes_back());
    // They may lose writes, which no other fault may.
    let (last, planned): (Vec<_>, Vec<_>) = planned.into_iter().partition(|it| it.fault == ChaosFault::OldMajority);
    let (network, max_memory) = (network.as_ref(), args.maxmemory);
    let (directories, findings) = Default::default();
    let scene = &mut Scene { nodes: &mut nodes, network, random, directories, max_memory, findings };
    let result = course::run(&args, &planned, scene, keeps_directories).and_then(|record| {
        let nodes = &*scene.nodes;
        let mut verdict = Verdict::default();
        let load = AskedLoad { clients: args.load.clients(), rate, mode: record.mode, do_keys_move: args.regroup };
        verdict.judge(&record, planned.len(), load);
        args.entries.check(nodes, &mut verdict)?;
        if args.fsync.is_some() {
            let losses = nodes.ask(nodes.live()[0], "STATUS").map(|status| status["shards"]["losses"].to_string());
            let losses = losses.unwrap_or_else(|| "unknown".to_owned());
            verdict.check("possible losses", losses == "0", losses);
        }
        if let Some(transport) = args.peer_transport {
            let links = transport.wait_until_used(nodes)?;
            eprintln!("all {links} links use {}", transport.name());
        }
        if let Some([lost, all]) = network.filter(|_| args.loss > 0.0).map(SplitNetwork::losses) {
            eprintln!("{lost} of {all} packets between nodes were lost");
        }
        record.collections.iter().for_each(|collections| collections.judge(&mut verdict));
        record.leases.iter().for_each(|leases| leases.judge(&mut verdict));
        record.rule_changes.iter().for_each(|changes| changes.judge(&mut verdict));
        record.transactions.iter().for_each(|transactions| transactions.judge(&mut verdict));
        record.histories.iter().for_each(|histories| histories.judge(&mut verdict));
        last.iter().enumerate().try_for_each(|(nth, last)| last.fault.press(&[], nth, Duration::ZERO, scene))?;
        scene.findings.judge(&mut verdict);
        tell(&args, &record, &verdict);
        if verdict.is_good() { Ok(()) } else { Err(RunFailure::Broken) }
    });
    if result.as_ref().is_err_and(|failure| !matches!(failure, RunFailure::Broken)) {
        // What was found so far may explain why the run could not go on.
        let mut verdict = Verdict::default();
        scene.findings.judge(&mut verdict);
        eprint!("{verdict}");
    }
    if result.is_err() {
        nodes.keep_logs();
    }
    result
}

/// Prints the result of a run, as text or as JSON.
fn tell(args: &ChaosArgs, record: &ChaosRecord, verdict: &Verdict) {
    let seconds = |figure: &dyn Fn(&Incident) -> Option<f64>| Quantiles::of(record.incidents.iter().filter_map(figure));
    let figures = [
        ("noticed_first_s", "noticed by the first", seconds(&|one| one.noticed.map(|[first, _]| first))),
        ("noticed_s", "noticed by all others", seconds(&|one| one.noticed.map(|[_, last]| last))),
        ("rejoined_s", "one cluster again", seconds(&|one| one.rejoined)),
        ("whole_s", "whole again", seconds(&|one| Some(one.whole))),
        ("longest_s", "longest operation", seconds(&|one| Some(one.all.longest()))),
        ("key_success_s", "until success, key", seconds(&|one| one.until_success().map(|[plain, _]| plain))),
        (
            "counter_success_s",
            "until success, counter",
            seconds(&|one| one.until_success().map(|[_, counter]| counter)),
        ),
    ];
    let outages = Outages::of(&record.incidents);
    if args.json {
        let mut report = json!({
            "nodes": args.nodes,
            "replication": record.mode.name(),
            "outages": outages.iter().map(Outages::json).collect::<Vec<_>>(),
            "faults": record.incidents.iter().map(Incident::json).collect::<Vec<_>>(),
            "total": record.all.total(),
            "errors": record.all.errors,
            "examples": record.all.examples,
            "bars": verdict.json(),
            "contradictions": verdict.told,
        });
        figures.iter().for_each(|(key, _, figures)| report[key] = figures.json());
        println!("{report:#}");
        return;
    }
    for (_, name, figures) in figures.iter().filter(|(_, _, figures)| !figures.is_empty()) {
        println!("{name:<22} {figures}");
    }
    println!("The longest operation is one attempt, which may have ended with an error.");
    if record.incidents.iter().any(|one| one.until_success().is_some()) {
        println!("Until success: the longest time in a fault from a request's first attempt until one succeeded.");
    }
    if !outages.is_empty() {
        print!("\n{}\n", Outages::text(&outages));
    }
    println!("all: {}", record.all.in_words());
    record.all.examples.values().for_each(|example| println!("  {example}"));
    print!("{verdict}");
}

//! `embed callers`: what an application gets that calls the node from its own tasks or threads, beside DashMap and
//! moka.
//!
//! A case is a number of keys, their distribution, a share of writes, and a caller: tasks of a multi-threaded tokio
//! runtime that await `get` and `set`, or plain threads that use `blocking()`. The node has the builder's defaults.
//! With `--nodes` it is the first node of a cluster (`cluster.rs`).
//!
//! ```text
//!   for each number of keys    load every store, once
//!     for each case            warm up the node
//!       for each round         for each store in turn: a short lead-in, then the measurement
//! ```
//!
//! Every value that is read must belong to its key. *CPU* is that of the whole process, with the node's cores.
//!
//! Not here: which requests are made (`draws.rs`), by whom (`crew.rs`), and of which stores (`stores.rs`).

mod cluster;
mod crew;
mod draws;
pub(super) mod published;
mod stores;

use std::sync::Arc;
use std::time::Duration;

use gridkv::GridKv;
use serde::Serialize;

use super::nanoseconds;
use super::stage::core_set;
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::{median, spread};
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::load::distribution::KeyDistribution;
use crate::load::options::count;
use crate::measure::rounds::{RoundArgs, in_turn};
use crew::{CallerCrew, CallerKind, CallerLoad, CallerOutcome, CallerSpan};
use draws::KeyDraws;
use stores::{CalledStoreName, LoadedStore};

/// The warm-up ends early after this many requests for each thread: 25 for each of 10 000 keys.
const WARM_REQUESTS: u64 = 250_000;
/// The default of the longest warm-up: enough for one thread to read 10 000 keys a dozen times, with a hop each.
const WARMUP: &str = "1500ms";
/// Tasks per worker in the warm-up. A single task would warm only some workers, and may then run on another.
const WARM_TASKS: usize = 32;
/// The part of a measurement's length for which its load runs before it, to take back the CPU's caches.
const LEAD_IN: f64 = 0.2;

/// Measure ordinary callers (tokio tasks, plain threads) of a node with its defaults, beside DashMap and moka
///
/// Each combination of --keys, --distribution, --writes and --callers is a case.
#[derive(Debug, clap::Args)]
pub(crate) struct CallerArgs {
    /// Who calls: tasks:COUNT of a multi-threaded tokio runtime, or threads:COUNT that use blocking()
    #[arg(long, default_value = "tasks:100,tasks:1,threads:2", value_delimiter = ',', value_name = "LIST")]
    callers: Vec<CallerKind>,
    /// Numbers of keys; each key has 16 bytes
    #[arg(long, default_value = "10k,10m", value_delimiter = ',', value_parser = key_count, value_name = "LIST")]
    keys: Vec<u32>,
    /// How keys are chosen: uniform, zipf (with a skew of 0.99) or zipf:SKEW
    #[arg(long, default_value = "uniform,zipf", value_delimiter = ',', value_parser = distribution)]
    #[arg(value_name = "LIST")]
    distribution: Vec<KeyDistribution>,
    /// Shares of writes among the requests, in percent
    #[arg(long, default_value = "0,5,50,100", value_delimiter = ',', value_name = "LIST")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
    writes: Vec<u8>,
    /// Stores to measure
    #[arg(long, default_value = "gridkv,dashmap,moka", value_delimiter = ',', value_name = "LIST")]
    stores: Vec<CalledStoreName>,
    /// Size of a value in bytes, at least 16
    #[arg(long, default_value_t = 100, value_name = "BYTES")]
    #[arg(value_parser = clap::value_parser!(u32).range(draws::LEAST_VALUE as i64..))]
    value_size: u32,
    /// Number of nodes. Several form a cluster in this process; the callers call the first, and read at level one
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32), value_name = "COUNT")]
    nodes: u8,
    /// Give each of several nodes a copy of all keys and read leases; the callers then read linearizably
    #[arg(long)]
    read_leases: bool,
    /// Cores of the node, as for its --cores [default: the node's own default]
    #[arg(long, value_parser = core_set)]
    cores: Option<String>,
    /// Size of the node's read cache; 0 turns it off [default: the node's own default]
    #[arg(long, value_parser = units::bytes_of, value_name = "BYTES")]
    read_cache: Option<u64>,
    /// Number of measurements per case and store; the median counts
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    rounds: usize,
    /// Length of each measurement
    #[arg(long, default_value = "100ms", value_parser = units::duration, value_name = "TIME")]
    seconds: Duration,
    /// Longest warm-up of the node before a case that reads; it ends earlier after 250k requests per thread
    #[arg(long, default_value = WARMUP, value_parser = units::duration, value_name = "TIME")]
    warmup: Duration,
    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
}

/// The results of a case.
#[derive(Debug, Serialize)]
pub(crate) struct CallerRow {
    keys: u32,
    distribution: String,
    pub(crate) write_percent: u8,
    caller: String,
    pub(crate) stores: Vec<CalledStoreFigures>,
}

/// The results of one store in a case, over the rounds.
#[derive(Debug, Serialize)]
pub(crate) struct CalledStoreFigures {
    store: CalledStoreName,
    /// Requests per second: median, lowest, highest.
    pub(crate) per_second: f64,
    lowest: f64,
    highest: f64,
    /// Nanoseconds of the process's CPU time per request, median.
    pub(crate) cpu_ns: f64,
    /// The share of the node's reads that its read cache has answered, if there were any.
    #[serde(skip_serializing_if = "Option::is_none")]
    hit_share: Option<f64>,
}

/// Measures and prints.
pub(crate) fn run(args: &CallerArgs) -> Result<(), RunFailure> {
    if args.read_leases && args.nodes == 1 {
        return Err(RunFailure::Usage("only a cluster has read leases: add --nodes 3, or more".into()));
    }
    let crew = CallerCrew::new(&args.callers)?;
    if !args.json {
        println!(
            "Keys of 16 bytes, values of {}; {} tokio workers; medians of {} rounds of {} s\n\
             range: the lowest and highest round. CPU: time of the whole process per request.",
            args.value_size,
            crew.workers(),
            args.rounds,
            args.seconds.as_secs_f64()
        );
        if args.nodes > 1 {
            println!(
                "A cluster of {} nodes in this process; the callers call the first, and read at level {}.",
                args.nodes,
                args.level_name()
            );
        }
    }
    let mut all = Vec::new();
    for &keys in args.keys.iter().take_while(|_| !interrupt::requested()) {
        let rows = args.measure(&crew, keys, ProgressDisplay::new(false))?;
        if !args.json {
            print!("\n{}", table(keys, &args.stores, &rows));
        }
        all.extend(rows);
    }
    if args.json {
        let document = serde_json::json!({
            "command": "embed callers", "workers": crew.workers(), "value_size": args.value_size,
            "nodes": args.nodes, "read_level": (args.nodes > 1).then_some(args.level_name()),
            "rounds": args.rounds, "seconds": args.seconds.as_secs_f64(), "cases": all,
        });
        println!("{document:#}");
    }
    Ok(())
}

/// Measures 100 tasks with uniform keys on the node alone, for `scale`: a row for each of 0, 5 and 100 % writes.
pub(crate) fn hundred_tasks(keys: u32, value_size: u32, rounds: &RoundArgs) -> Result<Vec<CallerRow>, RunFailure> {
    let args = CallerArgs {
        callers: vec![CallerKind::Tasks(100)],
        keys: vec![keys],
        distribution: vec![KeyDistribution::Uniform],
        writes: vec![0, 5, 100],
        stores: vec![CalledStoreName::Gridkv],
        value_size: value_size.max(draws::LEAST_VALUE as u32),
        nodes: 1,
        read_leases: false,
        cores: None,
        read_cache: None,
        rounds: rounds.rounds,
        seconds: rounds.seconds,
        warmup: units::duration(WARMUP).expect("it is a time").max(rounds.warmup),
        json: false,
    };
    args.measure(&CallerCrew::new(&args.callers)?, keys, rounds.progress())
}

impl CallerArgs {
    fn level_name(&self) -> &'static str {
        if self.read_leases { "quorum" } else { "one" }
    }

    /// The node that is measured.
    fn node(&self, store: CalledStoreName) -> Result<gridkv::Builder, RunFailure> {
        let mut node = self.read_cache.into_iter().fold(GridKv::builder(), gridkv::Builder::read_cache);
        if self.read_leases && store == CalledStoreName::Gridkv {
            node = node.read_leases(true).replicas(self.nodes, self.nodes / 2 + 1, self.nodes / 2 + 1);
        }
        Ok(match &self.cores {
            Some(cores) => node.cores(cores)?,
            None => node,
        })
    }

    /// Loads the stores with that many keys, and runs all cases on them. An interrupted case does not count.
    fn measure(&self, crew: &CallerCrew, keys: u32, progress: ProgressDisplay) -> Result<Vec<CallerRow>, RunFailure> {
        let (mut stores, mut rows, value_size) = (Vec::new(), Vec::new(), self.value_size as usize);
        for &name in &self.stores {
            let mut phase = progress.phase(format!("loading {keys} keys: {}", name.word()));
            phase.show(0.0, 0);
            let nodes = (0..self.nodes).map(|_| self.node(name)).collect::<Result<_, _>>()?;
            let level = if self.read_leases { gridkv::Level::Quorum } else { gridkv::Level::One };
            stores.push(LoadedStore::new(name, (nodes, level), keys, value_size)?);
        }
        let cases = self.distribution.len() * self.writes.len() * self.callers.len();
        let mixes = || self.writes.iter().flat_map(|&writes| self.callers.iter().map(move |&caller| (writes, caller)));
        for &distribution in self.distribution.iter().take_while(|_| !interrupt::requested()) {
            let draws = Arc::new(KeyDraws::new(keys, distribution));
            for (write_percent, caller) in mixes().take_while(|_| !interrupt::requested()) {
                let mut phase = progress.phase(format!("{distribution}, {write_percent} % writes, {caller}"));
                phase.show(rows.len() as f64 / cases as f64, 0);
                let load = CallerLoad { caller, draws: draws.clone(), write_percent, value_size };
                let stores = self.rounds_of(crew, &stores, &load)?;
                if !interrupt::requested() {
                    let (distribution, caller) = (distribution.to_string(), caller.to_string());
                    rows.push(CallerRow { keys, distribution, write_percent, caller, stores });
                }
            }
        }
        stores.into_iter().try_for_each(LoadedStore::close)?;
        Ok(rows)
    }

    /// Measures one case on all stores.
    fn rounds_of(
        &self,
        crew: &CallerCrew,
        stores: &[LoadedStore],
        load: &CallerLoad,
    ) -> Result<Vec<CalledStoreFigures>, RunFailure> {
        let (caller, threads) = match load.caller {
            CallerKind::Tasks(tasks) => (CallerKind::Tasks(tasks.max(WARM_TASKS * crew.workers())), crew.workers()),
            CallerKind::Threads(threads) => (load.caller, threads),
        };
        for node in stores.iter().filter(|store| !store.nodes().is_empty() && load.write_percent < 100) {
            let span = CallerSpan { time: self.warmup, requests: WARM_REQUESTS * threads as u64 };
            node.run(crew, &CallerLoad { caller, ..load.clone() }, span)?;
        }
        let before = stores.iter().map(cached_reads).collect::<Result<Vec<_>, _>>()?;
        let mut outcomes = vec![Vec::new(); stores.len()];
        for (_, at) in in_turn(self.rounds, stores.len()) {
            let run = |time| stores[at].run(crew, load, CallerSpan { time, requests: u64::MAX });
            run(self.seconds.mul_f64(LEAD_IN))?;
            outcomes[at].push(run(self.seconds)?);
        }
        let figures = |at: usize| {
            let (hits, reads) = cached_reads(&stores[at]).map(|now| (now.0 - before[at].0, now.1 - before[at].1))?;
            Ok(CalledStoreFigures::of(self.stores[at], &outcomes[at], (reads > 0).then(|| hits as f64 / reads as f64)))
        };
        (0..stores.len()).map(figures).collect()
    }
}

/// The hits of a node's read cache, and all reads that have looked into it.
fn cached_reads(store: &LoadedStore) -> Result<(u64, u64), RunFailure> {
    let Some(db) = store.nodes().first() else { return Ok((0, 0)) };
    let cache = db.blocking().stats()?.read_cache();
    Ok((cache.hits, cache.hits + cache.misses))
}

impl CalledStoreFigures {
    fn of(store: CalledStoreName, rounds: &[CallerOutcome], hit_share: Option<f64>) -> CalledStoreFigures {
        let rates: Vec<f64> = rounds.iter().map(|round| round.per_second).collect();
        let (lowest, highest) = spread(&rates);
        let cpu_ns = median(&rounds.iter().map(|round| round.cpu_ns).collect::<Vec<_>>());
        CalledStoreFigures { store, per_second: median(&rates), lowest, highest, cpu_ns, hit_share }
    }
}

/// Only the first store has its range, so that a line stays short.
fn table(keys: u32, stores: &[CalledStoreName], rows: &[CallerRow]) -> TextTable {
    let mut table = TextTable::default();
    let mut header = vec![format!("{keys} keys"), "writes".to_owned(), "caller".to_owned()];
    header.extend(stores.iter().flat_map(|store| [store.word(), "CPU"]).map(str::to_owned));
    header.insert(4, "range".to_owned());
    header.push("cache hits".to_owned());
    table.row(header);
    for row in rows {
        let mut cells = vec![row.distribution.clone(), format!("{} %", row.write_percent), row.caller.clone()];
        cells.extend(row.stores.iter().flat_map(|store| [units::rate(store.per_second), nanoseconds(store.cpu_ns)]));
        cells.insert(4, format!("{}–{}", units::count(row.stores[0].lowest), units::count(row.stores[0].highest)));
        let hits = row.stores.iter().find_map(|store| store.hit_share);
        cells.push(hits.map_or("-".to_owned(), |share| format!("{:.0} %", share * 100.0)));
        table.row(cells);
    }
    table
}

fn key_count(text: &str) -> Result<u32, String> {
    u32::try_from(count(text)?).map_err(|_| format!("there can be at most {} keys", u32::MAX))
}

fn distribution(text: &str) -> Result<KeyDistribution, String> {
    match text.parse() {
        Ok(known @ (KeyDistribution::Uniform | KeyDistribution::Zipf(_))) => Ok(known),
        _ => Err("expected uniform, zipf, or zipf:SKEW with a skew between 0 and 1".into()),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn args(line: &str) -> Result<CallerArgs, clap::Error> {
        let command = CallerArgs::augment_args(clap::Command::new("callers").no_binary_name(true));
        CallerArgs::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)
    }

    #[test]
    fn every_case_runs_on_every_store() {
        let args = args("--rounds 1 --seconds 2ms --warmup 2ms --writes 0,50").unwrap();
        let crew = CallerCrew::new(&args.callers).unwrap();
        let rows = args.measure(&crew, 1500, ProgressDisplay::unless(true)).unwrap();
        assert_eq!(rows.len(), 2 * 2 * 3);
        assert!(rows.iter().all(|row| row.stores.len() == 3 && row.stores.iter().all(|store| store.lowest > 0.0)));
        assert_eq!(table(1500, &args.stores, &rows).to_string().lines().count(), 2 + rows.len());
    }

    #[test]
    fn a_wrong_or_missing_value_ends_the_run() {
        let LoadedStore::Node(db) =
            LoadedStore::new(CalledStoreName::Gridkv, (vec![GridKv::builder()], gridkv::Level::Quorum), 1, 16).unwrap()
        else {
            unreachable!("it is a node")
        };
        let draws = Arc::new(KeyDraws::new(1, KeyDistribution::Uniform));
        let load = CallerLoad { caller: CallerKind::Tasks(1), draws, write_percent: 0, value_size: 16 };
        let crew = CallerCrew::new(&[]).unwrap();
        let run = || crew.run(&db, &load, CallerSpan { time: Duration::ZERO, requests: 1 });
        assert!(run().is_ok());
        db.blocking().set(draws::key(0), [0; 16]).unwrap();
        assert!(matches!(run(), Err(RunFailure::WrongValue(_))));
        db.blocking().delete(draws::key(0)).unwrap();
        assert!(matches!(run(), Err(RunFailure::WrongValue(_))));
        db.blocking().close().unwrap();
    }

    #[test]
    fn impossible_cases_are_refused() {
        for line in [
            "--callers tasks:0",
            "--callers threads:1m",
            "--callers 4",
            "--keys 0",
            "--nodes 0",
            "--writes 101",
            "--value-size 15",
            "--distribution latest",
        ] {
            assert!(args(line).is_err(), "{line}");
        }
    }
}

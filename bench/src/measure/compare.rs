//! `gridkv-bench compare`: GridKV and other servers on the same core, under the same load.
//!
//! Each operation and pipeline has its own rounds ([`crate::measure::rounds`]). The figures are medians over them,
//! shown with the lowest and the highest value. All servers run all the time on the same core, and sleep when they
//! have nothing to do. Only one of them is loaded. With `--busy`, a busy loop also runs on that core, like a
//! neighbour's program.
//!
//! After that, each server answers one blocking client that pauses between its requests
//! ([`crate::measure::idle`]).
//!
//! `--collections` has other workloads and tables: [`crate::measure::collections`].
//!
//! The CPU time per request is that of the whole process, user and kernel. It depends less on neighbours than a
//! rate does.
//!
//! memcached answers each of several pipelined `get`s with its own write (its clients use one `get` for many keys
//! instead). So its pipelined reads look worse than its pipelined writes.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, spread};
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::{DataArgs, PlaceArgs, count};
use crate::load::workload::{OperationKind, OperationMix};
use crate::measure::collections::CollectionArgs;
use crate::measure::idle::{self, RestingRow};
use crate::measure::rounds::{RoundArgs, in_turn};
use crate::servers::child::{ChildServer, ServerRecipe, names};
use crate::servers::keeping::ask_how_kept;
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// Most new keys that all rounds together may insert.
const MOST_INSERTS: u64 = 10_000_000_000;

/// Compare our node with other servers under the same load, one after the other
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompareArgs {
    /// Other servers: redis, valkey, gridkv, memcached, echo, or a quoted command line with {port} in it. The first
    /// three take a program and flags: valkey=/opt/bin/valkey-server, 'gridkv --io poll'
    #[arg(long, default_value = "redis", value_name = "LIST")]
    against: String,
    /// More flags for our node, such as '--io io_uring'
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    node_flags: String,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    rounds: RoundArgs,
    /// Requests in flight per connection; each number gets its own rounds
    #[arg(long, default_value = "1,16,64", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    pipelines: Vec<usize>,
    /// Operations; each gets its own rounds; write a mix as get=95+set=5
    #[arg(long, default_value = "get,set", value_delimiter = ',', value_parser = operation, value_name = "LIST")]
    ops: Vec<OperationMix>,
    /// Memory limit of our nodes, redis and valkey, all with allkeys-lfu; each `insert` then evicts
    #[arg(long, value_name = "SIZE")]
    maxmemory: Option<String>,
    /// Keep the servers' cores busy with an endless loop
    #[arg(long)]
    busy: bool,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    types: CollectionArgs,
}

fn operation(text: &str) -> Result<OperationMix, String> {
    text.replace('+', ",").parse()
}

/// The results of one server for one operation and pipeline, one for each round.
#[derive(Clone, Debug, Default)]
struct ServerRounds {
    rates: Vec<f64>,
    p99_us: Vec<f64>,
    cpu_us: Vec<f64>,
    errors: u64,
}

/// The results for one operation and pipeline, one entry per server. GridKV is the first.
#[derive(Clone, Debug)]
struct OperationSeries {
    operation: String,
    pipeline: usize,
    servers: Vec<ServerRounds>,
}

#[derive(Debug, Serialize)]
struct LoadRow {
    operation: String,
    pipeline: usize,
    server: String,
    median_per_second: f64,
    least_per_second: f64,
    greatest_per_second: f64,
    rounds: Vec<f64>,
    p99_us: f64,
    /// CPU time of the server's process per request.
    cpu_us: f64,
    errors: u64,
    /// Our rate divided by theirs; 1 for ours.
    ours_to_theirs: f64,
    /// Our CPU time divided by theirs of the same round; the median.
    cpu_ours_to_theirs: f64,
}

/// The whole output.
#[derive(Debug, Serialize)]
struct Comparison {
    /// How each server keeps its data, if it tells.
    modes: BTreeMap<String, String>,
    load: Vec<LoadRow>,
    one_connection_200_per_second: Vec<RestingRow>,
}

/// The results of each server, in the order of measuring, from the finished rounds.
fn rows(names: &[String], series: &[OperationSeries]) -> Vec<LoadRow> {
    let mut rows = Vec::new();
    for series in series {
        let ours = median(&series.servers[0].rates);
        for (name, rounds) in names.iter().zip(&series.servers).filter(|(_, rounds)| !rounds.rates.is_empty()) {
            let middle = median(&rounds.rates);
            let (least, greatest) = spread(&rounds.rates);
            let pairs = series.servers[0].cpu_us.iter().zip(&rounds.cpu_us);
            rows.push(LoadRow {
                operation: series.operation.clone(),
                pipeline: series.pipeline,
                server: name.clone(),
                median_per_second: middle,
                least_per_second: least,
                greatest_per_second: greatest,
                rounds: rounds.rates.clone(),
                p99_us: median(&rounds.p99_us),
                cpu_us: median(&rounds.cpu_us),
                errors: rounds.errors,
                ours_to_theirs: if middle > 0.0 { ours / middle } else { 0.0 },
                cpu_ours_to_theirs: median(&pairs.map(|(ours, theirs)| ours / theirs).collect::<Vec<_>>()),
            });
        }
    }
    rows
}

fn text(rows: &[LoadRow]) -> String {
    let mut table = TextTable::new([
        "operation",
        "pipeline",
        "server",
        "median",
        "min–max",
        "p99",
        "CPU each",
        "ours/theirs",
        "in CPU",
        "errors",
    ]);
    for (at, row) in rows.iter().enumerate() {
        let first = at == 0 || (&rows[at - 1].operation, rows[at - 1].pipeline) != (&row.operation, row.pipeline);
        let (operation, pipeline) = match first {
            true => (row.operation.clone(), row.pipeline.to_string()),
            false => (String::new(), String::new()),
        };
        table.row([
            operation,
            pipeline,
            row.server.clone(),
            units::rate(row.median_per_second),
            format!("{}–{}", units::count(row.least_per_second), units::count(row.greatest_per_second)),
            units::latency(row.p99_us),
            units::latency(row.cpu_us),
            if row.ours_to_theirs > 0.0 { units::ratio(row.ours_to_theirs) } else { "–".into() },
            units::ratio(row.cpu_ours_to_theirs),
            if row.errors > 0 { row.errors.to_string() } else { String::new() },
        ]);
    }
    table.to_string()
}

/// A server and the connections to it. The fleet is dropped first.
struct LoadedServer {
    fleet: LoadFleet,
    server: ChildServer,
    protocol: ServerProtocol,
}

impl CompareArgs {
    fn start(&self, recipes: &[ServerRecipe], progress: ProgressDisplay) -> Result<Vec<LoadedServer>, RunFailure> {
        let inserts = if self.ops.iter().any(|mix| mix.has(OperationKind::Insert)) { MOST_INSERTS } else { 0 };
        let mut rivals = Vec::with_capacity(recipes.len());
        for recipe in recipes {
            let server = ChildServer::start(recipe, &self.place.server_core.0)?;
            let requests = self.data.requests(recipe.protocol, self.data.keys + inserts)?;
            let target = LoadTarget::new(vec![server.addr], requests, self.data.keys);
            let mut fleet = LoadFleet::connect(self.place.hands(self.rounds.connections, target))?;
            fleet.load(1, progress)?;
            rivals.push(LoadedServer { fleet, server, protocol: recipe.protocol });
        }
        Ok(rivals)
    }

    fn measure(
        &self,
        names: &[String],
        rivals: &mut [LoadedServer],
        progress: ProgressDisplay,
    ) -> Result<Vec<OperationSeries>, RunFailure> {
        let mut all = Vec::new();
        for mix in &self.ops {
            for &pipeline in &self.pipelines {
                all.push(OperationSeries {
                    operation: mix.to_string(),
                    pipeline,
                    servers: vec![ServerRounds::default(); rivals.len()],
                });
                let series = all.last_mut().expect("just pushed");
                for (round, at) in in_turn(self.rounds.rounds, rivals.len()) {
                    let (round, rounds) = (round + 1, self.rounds.rounds);
                    let label = format!("{mix}, pipeline {pipeline}, round {round}/{rounds}: {}", names[at]);
                    let run = self.rounds.run(label, mix, pipeline);
                    let LoadedServer { fleet, server, .. } = &mut rivals[at];
                    let measured = self.rounds.measure(fleet, std::slice::from_ref(server), &run, progress)?;
                    if interrupt::requested() {
                        return Ok(all);
                    }
                    let rounds = &mut series.servers[at];
                    rounds.rates.push(measured.report.rate);
                    rounds.p99_us.push(measured.report.all().at_us(0.99));
                    rounds.cpu_us.push(measured.cpu_us());
                    rounds.errors += measured.report.error_count();
                }
            }
        }
        Ok(all)
    }

    /// Measures one connection to each server, for as long as all rounds of one operation for one server take.
    fn measure_resting(&self, names: &[String], rivals: &[LoadedServer]) -> Result<Vec<RestingRow>, RunFailure> {
        let servers = names.iter().zip(rivals).map(|(name, rival)| (name.as_str(), &rival.server, rival.protocol));
        let seconds = (self.rounds.seconds * self.rounds.rounds as u32).as_secs_f64();
        let requests = (seconds * f64::from(idle::REQUESTS_PER_SECOND)) as usize;
        idle::measure_resting(&self.place, servers.collect(), requests.max(1))
    }
}

pub(crate) fn run(args: CompareArgs) -> Result<(), RunFailure> {
    let (node, flags) = (args.place.node.as_deref(), args.node_flags.split_whitespace().map(str::to_owned));
    let mut recipes = vec![ServerRecipe::ours(node)?.with_flags(flags.collect())];
    recipes.extend(ServerRecipe::list(&args.against, node, args.place.server_core.0.len())?);
    if let Some(limit) = &args.maxmemory {
        let flags = ["--maxmemory", limit, "--maxmemory-policy", "allkeys-lfu"].map(str::to_owned);
        let limited = recipes.iter_mut().filter(|recipe| recipe.has_redis_flags());
        limited.for_each(|recipe| recipe.args.extend(flags.clone()));
    }
    if !args.types.collections.is_empty() {
        let _busy = args.busy.then(|| pin::BusyLoops::start(&args.place.server_core.0)).transpose()?;
        return args.types.compare(&recipes, args.data.keys, &args.pipelines, &args.place, &args.rounds);
    }
    let names = names(&recipes);
    let progress = args.rounds.progress();
    let mut rivals = args.start(&recipes, progress)?;
    let busy = if args.busy { Some(pin::BusyLoops::start(&args.place.server_core.0)?) } else { None };
    let series = args.measure(&names, &mut rivals, progress)?;
    let resting = if interrupt::requested() { Vec::new() } else { args.measure_resting(&names, &rivals)? };
    let asked = names.iter().zip(&rivals).filter(|(_, rival)| rival.protocol == ServerProtocol::Resp);
    let modes =
        asked.filter_map(|(name, it)| Some((name.clone(), ask_how_kept(it.server.addr, None, None)?))).collect();
    drop((busy, rivals));
    let comparison = Comparison { modes, load: rows(&names, &series), one_connection_200_per_second: resting };
    if args.rounds.json {
        println!("{}", serde_json::to_string_pretty(&comparison).expect("figures are plain data"));
        return Ok(());
    }
    println!(
        "servers on core {:?}{}, generator on {:?}, {} connections, {} keys of {}, values of {}, {} rounds of {} s\n",
        args.place.server_core.0,
        if args.busy { " with a busy loop" } else { "" },
        args.place.client_core.0,
        args.rounds.connections,
        units::count(args.data.keys as f64),
        args.data.sizes.key_size,
        args.data.sizes.value_size,
        args.rounds.rounds,
        args.rounds.seconds.as_secs_f64(),
    );
    for (name, mode) in &comparison.modes {
        println!("{name}: {mode}");
    }
    if !comparison.modes.is_empty() {
        println!();
    }
    if interrupt::requested() {
        println!("interrupted; so far:");
    }
    print!("{}", text(&comparison.load));
    if !comparison.one_connection_200_per_second.is_empty() {
        print!("\n{}", idle::resting_text(&comparison.one_connection_200_per_second));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(rates: &[f64]) -> ServerRounds {
        ServerRounds {
            rates: rates.to_vec(),
            p99_us: vec![100.0; rates.len()],
            cpu_us: vec![7.0; rates.len()],
            errors: 0,
        }
    }

    #[test]
    fn rows_are_medians_beside_ours() {
        let names = ["gridkv".to_owned(), "redis".to_owned()];
        let series = [OperationSeries {
            operation: "get".into(),
            pipeline: 16,
            servers: vec![rounds(&[3e6, 1e6, 2e6]), rounds(&[1e6, 0.9e6, 1.2e6])],
        }];
        let rows = rows(&names, &series);
        assert_eq!((rows[0].median_per_second, rows[0].ours_to_theirs), (2e6, 1.0));
        assert_eq!((rows[1].least_per_second, rows[1].greatest_per_second), (0.9e6, 1.2e6));
        assert_eq!(rows[1].ours_to_theirs, 2.0);
        let text = text(&rows);
        assert!(text.contains("2.00x") && text.contains("1.00 M–3.00 M"), "{text}");
        assert_eq!(text.matches("get").count(), 1, "the operation is named once:\n{text}");
    }

    #[test]
    fn what_was_not_measured_yet_is_left_out() {
        let names = ["gridkv".to_owned(), "redis".to_owned()];
        let series =
            [OperationSeries { operation: "get".into(), pipeline: 1, servers: vec![rounds(&[]), rounds(&[1e6])] }];
        let rows = rows(&names, &series);
        assert_eq!((rows.len(), rows[0].server.as_str(), rows[0].ours_to_theirs), (1, "redis", 0.0));
    }

    #[test]
    fn equal_names_are_numbered() {
        let recipe = |word| ServerRecipe::other(word, 1).unwrap();
        let recipes = [recipe("sh -c {port}"), recipe("echo"), recipe("sh -c {port}")];
        assert_eq!(names(&recipes), ["sh", "echo", "sh#2"]);
    }

    #[test]
    fn mixes_are_operations_too() {
        assert_eq!(operation("get=95+set=5"), "get=95,set=5".parse());
        assert!(operation("lpush").is_err());
    }
}

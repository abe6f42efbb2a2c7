//! `gridkv-bench growth`: the effect on clients while a table grows to many times its keys.
//!
//! ```text
//!   peak     a server with the first keys, reads and writes in equal parts, closed loop; then it ends
//!   growth   the same server anew, an open loop at half of the least peak: half reads, half new keys, until it has
//!            all keys; a rehash that stops the world delays the requests that were due meanwhile, and they count
//! ```
//!
//! All servers get the same rate, so that their latencies can be compared.

use std::time::Duration;

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::{DataArgs, PlaceArgs, SizeArgs, count};
use crate::load::pace::Arrivals;
use crate::load::report::{LoadReport, ReportFigures};
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::child::{ChildServer, ServerRecipe};

/// Measure pauses while a table grows, at a fixed request rate
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GrowthArgs {
    /// Other servers: redis, memcached, or a quoted command line with {port} in it
    #[arg(long, default_value = "", hide_default_value = true, value_name = "LIST")]
    against: String,
    #[command(flatten)]
    place: PlaceArgs,
    /// Number of keys at the start
    #[arg(long, default_value = "1m", value_parser = count, value_name = "COUNT")]
    from: usize,
    /// Number of keys at the end
    #[arg(long, default_value = "10m", value_parser = count, value_name = "COUNT")]
    to: usize,
    /// Requests per second [default: half of the lowest peak rate, which is measured first]
    #[arg(long, short, value_parser = count, value_name = "PER SECOND")]
    rate: Option<usize>,
    /// How long to measure the peak rate
    #[arg(long, default_value = "2", value_parser = units::duration, value_name = "TIME")]
    peak_seconds: Duration,
    /// Number of connections
    #[arg(long, short, default_value = "50", value_parser = count, value_name = "COUNT")]
    connections: usize,
    /// Most requests in flight per connection
    #[arg(long, short = 'P', default_value = "16", value_parser = count, value_name = "COUNT")]
    pipeline: usize,
    #[command(flatten)]
    sizes: SizeArgs,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct GrowthDocument {
    server: String,
    peak_per_second: Option<f64>,
    due_per_second: f64,
    from_keys: u64,
    to_keys: u64,
    interrupted: bool,
    #[serde(flatten)]
    figures: ReportFigures,
}

/// The results of one server.
struct GrowthResult {
    name: String,
    peak: Option<f64>,
    report: LoadReport,
}

fn text(rate: f64, grown: &[GrowthResult]) -> String {
    let mut table = TextTable::new(["server", "operation", "rate", "p50", "p99", "p99.9", "max", "longest pause"]);
    for server in grown {
        let share = server.report.rate / server.report.operations().max(1) as f64;
        for (at, kind) in [OperationKind::Get, OperationKind::Insert].into_iter().enumerate() {
            let latencies = server.report.of(kind);
            let p = latencies.percentiles();
            let pause = server.report.longest_pause.as_secs_f64() * 1e6;
            table.row([
                if at == 0 { server.name.clone() } else { String::new() },
                kind.name().into(),
                units::rate(share * latencies.count() as f64),
                units::latency(p.p50_us),
                units::latency(p.p99_us),
                units::latency(p.p999_us),
                units::latency(p.max_us),
                if at == 0 { units::latency(pause) } else { String::new() },
            ]);
        }
    }
    let mut text = format!("{} due\n\n{table}\n", units::rate(rate));
    for server in grown {
        let own = server.report.own_pause.as_secs_f64() * 1e6;
        let peak = server.peak.map(|peak| format!("peak {}, ", units::rate(peak))).unwrap_or_default();
        text += &format!("{}: {peak}the load generator itself paused for up to {}", server.name, units::latency(own));
        if server.report.misses > 0 {
            text += &format!(", {} reads came before their key was written", server.report.misses);
        }
        for (prefix, count) in &server.report.errors {
            text += &format!(", {count} operations ended with {prefix}");
        }
        text.push('\n');
    }
    text
}

impl GrowthArgs {
    /// Starts a server with the first keys, and a load for it.
    fn start(&self, recipe: &ServerRecipe, progress: ProgressDisplay) -> Result<(LoadFleet, ChildServer), RunFailure> {
        let server = ChildServer::start(recipe, &self.place.server_core.0)?;
        let data = DataArgs { keys: self.from as u64, sizes: self.sizes.clone() };
        // The last operations are random, so there may be a few more inserts than requested.
        let requests = data.requests(recipe.protocol, 2 * self.to as u64)?;
        let target = LoadTarget::new(vec![server.addr], requests, data.keys);
        let mut fleet = LoadFleet::connect(self.place.hands(self.connections, target))?;
        fleet.load(1, progress)?;
        Ok((fleet, server))
    }

    fn peak(&self, recipe: &ServerRecipe, progress: ProgressDisplay) -> Result<f64, RunFailure> {
        let (mut fleet, _server) = self.start(recipe, progress)?;
        let run = LoadRun {
            label: format!("{}: peak", recipe.name),
            mix: OperationMix::new(vec![(OperationKind::Get, 1), (OperationKind::Set, 1)])
                .map_err(RunFailure::Usage)?,
            pipeline: self.pipeline,
            rate: None,
            limit: RunLimit::Time(self.peak_seconds),
        };
        Ok(fleet.run(&run, progress)?.rate)
    }

    fn grow(&self, recipe: &ServerRecipe, rate: f64, progress: ProgressDisplay) -> Result<LoadReport, RunFailure> {
        let (mut fleet, _server) = self.start(recipe, progress)?;
        let run = LoadRun {
            label: format!("{}: growing", recipe.name),
            mix: OperationMix::new(vec![(OperationKind::Get, 1), (OperationKind::Insert, 1)])
                .map_err(RunFailure::Usage)?,
            pipeline: self.pipeline,
            rate: Some((rate, Arrivals::Poisson)),
            limit: RunLimit::Count(2 * (self.to - self.from) as u64),
        };
        fleet.run(&run, progress)
    }
}

pub(crate) fn run(args: GrowthArgs) -> Result<(), RunFailure> {
    if args.from >= args.to {
        return Err(RunFailure::Usage("--to must be above --from".into()));
    }
    let progress = ProgressDisplay::unless(args.quiet);
    let mut recipes = vec![ServerRecipe::ours(args.place.node.as_deref())?];
    recipes.extend(ServerRecipe::list(&args.against, args.place.node.as_deref(), args.place.server_core.0.len())?);
    let mut peaks = Vec::new();
    if args.rate.is_none() {
        for recipe in &recipes {
            peaks.push(args.peak(recipe, progress)?);
        }
    }
    let rate = match args.rate {
        Some(rate) => rate as f64,
        None => peaks.iter().copied().fold(f64::INFINITY, f64::min) / 2.0,
    };
    let mut grown = Vec::new();
    for (at, recipe) in recipes.iter().enumerate() {
        if interrupt::requested() {
            break;
        }
        let report = args.grow(recipe, rate, progress)?;
        grown.push(GrowthResult { name: recipe.name.clone(), peak: peaks.get(at).copied(), report });
    }
    if args.json {
        let told: Vec<GrowthDocument> = grown
            .iter()
            .map(|server| GrowthDocument {
                server: server.name.clone(),
                peak_per_second: server.peak,
                due_per_second: rate,
                from_keys: args.from as u64,
                to_keys: args.to as u64,
                interrupted: interrupt::requested(),
                figures: server.report.figures(),
            })
            .collect();
        println!("{}", serde_json::to_string_pretty(&told).expect("figures are plain data"));
        return Ok(());
    }
    println!(
        "from {} to {} keys of {}, values of {}, {} connections, half reads, half new keys",
        units::count(args.from as f64),
        units::count(args.to as f64),
        args.sizes.key_size,
        args.sizes.value_size,
        args.connections,
    );
    if interrupt::requested() {
        println!("interrupted; so far:");
    }
    print!("{}", text(rate, &grown));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_has_a_row_per_operation() {
        let mut report = LoadReport::new();
        report.record(OperationKind::Get, 50_000, 90);
        report.record(OperationKind::Insert, 70_000, 110);
        report.rate = 2000.0;
        report.longest_pause = Duration::from_millis(12);
        report.errors_by("OOM".into(), 3);
        let text = text(2000.0, &[GrowthResult { name: "redis".into(), peak: Some(4000.0), report }]);
        for part in ["2.00 k/s due", "900/s", "1.10 k/s", "12.0 ms", "peak 4.00 k/s", "3 operations ended with OOM"] {
            assert!(text.contains(part), "no '{part}' in\n{text}");
        }
    }
}

//! `embed`: the engine inside an application's process, compared with concurrent maps in the same process.
//!
//! | case | one operation is |
//! |---|---|
//! | `generator` | nothing: the loop that all cases share, around no operation |
//! | `local-get`, `local-set` | a task next to the data reads or overwrites keys of its own core, in place |
//! | `local-get-many` | the same for groups of keys, whose cache misses overlap |
//! | `bare-get`, `bare-set` | the same on a bare store of the engine: the difference is the cost of the node |
//! | `uniform-get`, `uniform-set` | 64 tasks per core, each awaits one operation on any key after the other |
//! | `uniform-get-many-64`, `-256` | one task per core reads that many keys of any core at once |
//! | `line` | a cache line is written on one CPU and read on another, 64 in a row: the lower limit for a hop |
//! | `hop` | one read of a sibling's key, there and back, one at a time, both cores awake |
//! | `foreign-get` | a thread outside of the node reads one key after the other, without the read cache |
//! | `foreign-get-idle` | the same with a pause before each read, so that the core is asleep when the request comes |
//! | `foreign-get-spin0` | as `foreign-get`, on a node whose cores sleep as soon as they have no work |
//! | `foreign-get-many` | 2 threads outside of the node read 64 keys at once |
//! | `dashmap-…`, `papaya-…` | as many pinned threads as cores, each with its own keys, on one shared map |
//!
//! All loops are alike. Keys have 16 bytes. They are prepared and stored in the shuffled order of their use, so
//! that the generator only walks over memory. Its cost is part of every figure, and the case `generator` shows it
//! (2 to 4 ns if the order fits into a cache). A read uses the value's length and first byte; a write overwrites
//! with a value of the same length. All maps hash with XXH3. A local write includes the same work as a write to a
//! node: version and digest.
//!
//! The cases run in turn, round after round, so that changes in the machine's speed affect all of them. The
//! results are the median over the rounds, the lowest and the highest. Rates use wall time, so other programs on
//! the cores reduce them. *CPU* is the time for which the workers' threads ran per operation, including polling,
//! and does not depend on other programs.
//!
//! Not here: the tasks and threads of an application as callers, `embed callers` ([`callers`]).

mod callers;
mod lines;
mod maps;
mod node;
mod stage;

use std::time::Duration;

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::{median, spread};
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::units;

pub(crate) use callers::hundred_tasks;
pub(crate) use node::{local_get, local_set, uniform_get, uniform_get_many_64, uniform_set};
pub(crate) use stage::{EmbeddedStage, StageOutcome, StageSetup, core_set};

/// Measure the engine inside this process, and compare it with concurrent maps.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct EmbedArgs {
    #[command(subcommand)]
    part: Option<EmbedPart>,
    /// Cores of the node, as for its --cores: all, a number, or a list such as 0-3,6
    #[arg(long, default_value = "2", value_parser = core_set)]
    cores: String,
    /// Number of keys; each has 16 bytes
    #[arg(long, default_value = "100k", value_parser = units::number)]
    keys: u64,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 100, value_name = "BYTES")]
    value_size: usize,
    /// Number of runs per case; the median counts
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// How long each case runs in each round
    #[arg(long, default_value = "1", value_parser = units::duration)]
    seconds: Duration,
    /// Run only cases whose name begins with this; may be given several times
    #[arg(long = "case", value_name = "NAME")]
    cases: Vec<String>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Subcommand)]
enum EmbedPart {
    Callers(callers::CallerArgs),
    Target(callers::published::TargetArgs),
}

/// A case to measure.
struct EmbedCase {
    name: &'static str,
    run: fn(&EmbeddedStage) -> Result<StageOutcome, RunFailure>,
    /// Whether it needs a second core.
    hops: bool,
}

const fn case(name: &'static str, run: fn(&EmbeddedStage) -> Result<StageOutcome, RunFailure>) -> EmbedCase {
    EmbedCase { name, run, hops: false }
}

const CASES: &[EmbedCase] = &[
    case("generator", node::generator),
    case("local-get", node::local_get),
    case("local-get-many", node::local_get_many),
    case("local-set", node::local_set),
    case("bare-get", node::bare_get),
    case("bare-set", node::bare_set),
    case("uniform-get", node::uniform_get),
    case("uniform-get-many-64", node::uniform_get_many_64),
    case("uniform-get-many-256", node::uniform_get_many_256),
    case("uniform-set", node::uniform_set),
    EmbedCase { name: "line", run: lines::line, hops: true },
    EmbedCase { name: "hop", run: node::hop, hops: true },
    case("foreign-get", node::foreign_get),
    case("foreign-get-idle", node::foreign_get_idle),
    case("foreign-get-spin0", node::foreign_get_without_spin),
    case("foreign-get-many", node::foreign_get_many),
    case("dashmap-get", maps::dashmap_get),
    case("dashmap-set", maps::dashmap_set),
    case("papaya-get", maps::papaya_get),
    case("papaya-set", maps::papaya_set),
];

/// The results of a case over the rounds.
#[derive(Debug, Serialize)]
struct EmbedRow {
    case: &'static str,
    /// Number of cores or threads at work.
    workers: usize,
    /// Operations per second of all workers: median, lowest, highest.
    per_second: f64,
    lowest: f64,
    highest: f64,
    /// Median of the mean per worker.
    per_worker: f64,
    /// Nanoseconds for which the workers' threads ran per operation, median.
    cpu_ns: f64,
    /// For cases that time single operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency: Option<Latency>,
}

/// Medians over the rounds; for `max_us` the highest value.
#[derive(Debug, Serialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
}

/// Measures and prints.
pub(crate) fn run(args: EmbedArgs) -> Result<(), RunFailure> {
    match &args.part {
        Some(EmbedPart::Callers(args)) => return callers::run(args),
        Some(EmbedPart::Target(args)) => return callers::published::run(args),
        None => {}
    }
    let chosen = choose(&args.cases)?;
    let setup = StageSetup { cores: args.cores, keys: args.keys, value_size: args.value_size, seconds: args.seconds };
    let progress = ProgressDisplay::new(false);
    let stage = EmbeddedStage::new(setup.clone())?;
    let skipped = |case: &EmbedCase| case.hops && stage.cores() < 2;
    let mut outcomes: Vec<Vec<StageOutcome>> = chosen.iter().map(|_| Vec::new()).collect();
    for round in 0..args.rounds {
        for (at, (case, outcomes)) in chosen.iter().zip(&mut outcomes).enumerate() {
            if skipped(case) || interrupt::requested() {
                continue;
            }
            let mut phase = progress.phase(format!("round {} of {}: {}", round + 1, args.rounds, case.name));
            let share = (round as usize * chosen.len() + at) as f64 / (args.rounds as usize * chosen.len()) as f64;
            phase.show(share, 0);
            let outcome = (case.run)(&stage)?;
            // An interrupted round does not count.
            if !interrupt::requested() {
                outcomes.push(outcome);
            }
        }
    }
    let rows: Vec<EmbedRow> = chosen
        .iter()
        .zip(&outcomes)
        .filter(|(_, outcomes)| !outcomes.is_empty())
        .map(|(case, outcomes)| row(case.name, outcomes))
        .collect();
    if args.json {
        let document = serde_json::json!({
            "command": "embed", "cores": stage.cores(), "keys": setup.keys, "value_size": setup.value_size,
            "rounds": args.rounds, "seconds": setup.seconds.as_secs_f64(), "cases": rows,
        });
        println!("{document:#}");
    } else {
        println!(
            "{} keys of 16 bytes, values of {}; {} cores; {} rounds of {} s, median and range\n",
            setup.keys,
            setup.value_size,
            stage.cores(),
            args.rounds,
            setup.seconds.as_secs_f64()
        );
        print!("{}", table(&rows));
        chosen.iter().filter(|case| skipped(case)).for_each(|case| println!("{}: needs two cores", case.name));
    }
    stage.close()
}

/// The cases with these names, or else those whose names begin with them.
fn choose(wanted: &[String]) -> Result<Vec<&'static EmbedCase>, RunFailure> {
    let names = || CASES.iter().map(|case| case.name);
    let means = |word: &str, name: &str| if names().any(|n| n == word) { name == word } else { name.starts_with(word) };
    if let Some(unknown) = wanted.iter().find(|word| !names().any(|name| means(word, name))) {
        let names = names().collect::<Vec<_>>().join(", ");
        return Err(RunFailure::Usage(format!("no case begins with '{unknown}'; the cases are {names}")));
    }
    Ok(CASES.iter().filter(|case| wanted.is_empty() || wanted.iter().any(|word| means(word, case.name))).collect())
}

fn row(case: &'static str, outcomes: &[StageOutcome]) -> EmbedRow {
    let totals: Vec<f64> = outcomes.iter().map(StageOutcome::total).collect();
    let workers = outcomes.iter().map(|o| o.rates.len()).max().unwrap_or(1).max(1);
    let (lowest, highest) = spread(&totals);
    let per_second = median(&totals);
    let each = |quantile: fn(&crate::figures::latency::Latencies) -> f64| -> Vec<f64> {
        outcomes.iter().filter_map(|o| o.latencies.as_ref()).map(quantile).collect()
    };
    let latency = outcomes.iter().any(|o| o.latencies.is_some()).then(|| Latency {
        p50_us: median(&each(|l| l.at_us(0.5))),
        p99_us: median(&each(|l| l.at_us(0.99))),
        max_us: spread(&each(|l| l.max_us())).1,
    });
    let cpu_ns = median(&outcomes.iter().map(|o| o.cpu_ns).collect::<Vec<_>>());
    EmbedRow { case, workers, per_second, lowest, highest, per_worker: per_second / workers as f64, cpu_ns, latency }
}

fn table(rows: &[EmbedRow]) -> TextTable {
    let mut table = TextTable::new(["case", "in all", "least", "greatest", "per worker", "CPU", "p50", "p99", "max"]);
    for row in rows {
        let rates = [row.per_second, row.lowest, row.highest, row.per_worker].map(units::rate);
        let mut cells = vec![row.case.to_owned()];
        cells.extend(rates);
        cells.push(nanoseconds(row.cpu_ns));
        if let Some(latency) = &row.latency {
            cells.extend([latency.p50_us, latency.p99_us, latency.max_us].map(units::latency));
        }
        table.row(cells);
    }
    table
}

/// Formats short times with a digit that `units` would drop.
fn nanoseconds(ns: f64) -> String {
    if ns < 100.0 { format!("{ns:.1} ns") } else { units::latency(ns / 1e3) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_the_median_of_the_rounds() {
        let outcome = |rates: [f64; 2]| StageOutcome { rates: rates.to_vec(), cpu_ns: rates[0], latencies: None };
        let row = row("x", &[outcome([10.0, 20.0]), outcome([1.0, 1.0]), outcome([30.0, 30.0])]);
        assert_eq!((row.per_second, row.lowest, row.highest), (30.0, 2.0, 60.0));
        assert_eq!((row.workers, row.per_worker, row.cpu_ns), (2, 15.0, 10.0));
    }

    #[test]
    fn cases_are_chosen_by_how_their_names_begin() {
        let names = |wanted: &[&str]| -> Vec<&str> {
            let wanted: Vec<String> = wanted.iter().map(|&w| w.to_owned()).collect();
            choose(&wanted).unwrap().iter().map(|case| case.name).collect()
        };
        assert_eq!(names(&["local", "hop"]), ["local-get", "local-get-many", "local-set", "hop"]);
        assert_eq!(names(&["uniform-get"]), ["uniform-get"]);
        assert_eq!(names(&["uniform-get-"]), ["uniform-get-many-64", "uniform-get-many-256"]);
        assert_eq!(names(&[]).len(), CASES.len());
        assert!(choose(&["nothing".into()]).is_err());
    }

    #[test]
    fn every_case_finds_its_keys() {
        let setup = StageSetup { cores: "1".into(), keys: 2000, value_size: 10, seconds: Duration::from_millis(5) };
        let stage = EmbeddedStage::new(setup).unwrap();
        for case in CASES.iter().filter(|case| !case.hops) {
            let outcome = (case.run)(&stage).unwrap();
            assert!(outcome.total() > 0.0, "{}", case.name);
        }
        stage.close().unwrap();
    }
}

//! `embed target`: the table that GridKV in Go has published for 20 cores, beside ours and DashMap's on this machine.
//!
//! Runtime and nodes are started on each number of CPUs, and size themselves as they would on such a machine.
//!
//! Not here: the workloads (`loads.rs`).

mod loads;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use super::CalledStoreFigures;
use super::crew::CallerCrew;
use super::stores::CalledStoreName;
use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::count;
use crate::measure::embed::nanoseconds;
use crate::measure::rounds::in_turn;
use crate::servers::pin;
use loads::{TargetLoad, TargetSetup, TargetStore};

const LEGEND: &str = "published: by GridKV in Go, on all 20 CPUs of an Intel i7-12700H. Its cluster was five separate \
    stores.\nThe rows with nodes have a real one. CPU: time of the whole process per request.\n\
    trips: of 1,000 requests, those that have waited for a core.";

/// Measure the five workloads for which GridKV in Go has published rates, beside DashMap
#[derive(Debug, clap::Args)]
pub(crate) struct TargetArgs {
    /// Numbers of CPUs for the application and its nodes together [default: each up to all]
    #[arg(long, value_delimiter = ',', value_parser = count, value_name = "LIST")]
    cpus: Vec<usize>,
    /// Number of measurements per row and store; the median counts
    #[arg(long, default_value = "5", value_parser = count, value_name = "COUNT")]
    rounds: usize,
    /// Length of each measurement, and of the warm-up before the first
    #[arg(long, default_value = "500ms", value_parser = units::duration, value_name = "TIME")]
    seconds: Duration,
    /// Also write all figures and a description of the machine to this file, as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// A row of the table.
#[derive(Clone, Copy, Debug, Serialize)]
struct TargetCase {
    name: &'static str,
    tasks: usize,
    /// Requests per second, from the README of github.com/feellmoose/gridkv.
    published: Option<f64>,
    #[serde(skip)]
    load: TargetLoad,
    /// Ours first.
    #[serde(skip)]
    setups: &'static [TargetSetup],
}

const CASES: [TargetCase; 9] = {
    use TargetLoad::{Mixed, MostlyReads, NewKeys, Pipelined, Reads};
    use TargetSetup::{Cluster, Maps, Nodes};
    let (one, five) = (&[Nodes(1), Maps(1)], &[Nodes(5), Maps(5)]);
    [
        TargetCase { name: "reads", tasks: 100, published: Some(7.43e6), load: Reads, setups: one },
        TargetCase { name: "writes of new keys", tasks: 100, published: Some(3.44e6), load: NewKeys, setups: one },
        TargetCase { name: "reads", tasks: 1, published: Some(2.82e6), load: Reads, setups: one },
        TargetCase { name: "writes of new keys", tasks: 1, published: Some(915e3), load: NewKeys, setups: one },
        TargetCase { name: "5 separate stores", tasks: 20, published: Some(4.5e6), load: Mixed, setups: five },
        TargetCase { name: "5 nodes, 1 copy", tasks: 20, published: None, load: Mixed, setups: &[Cluster(1)] },
        TargetCase { name: "5 nodes, 3 copies", tasks: 20, published: None, load: Mixed, setups: &[Cluster(3)] },
        TargetCase {
            name: "5 nodes, 3 copies, pipelines",
            tasks: 20,
            published: None,
            load: Pipelined,
            setups: &[Cluster(3)],
        },
        TargetCase {
            name: "5 nodes, 3 copies, 5 % writes",
            tasks: 20,
            published: None,
            load: MostlyReads,
            setups: &[Cluster(3)],
        },
    ]
};

/// The results of a row on one number of CPUs.
#[derive(Debug, Serialize)]
struct TargetRow {
    cpus: usize,
    #[serde(flatten)]
    case: TargetCase,
    stores: Vec<CalledStoreFigures>,
    /// Of 1,000 requests to our store, in the last round.
    round_trips: f64,
}

/// Measures and prints.
pub(crate) fn run(args: &TargetArgs) -> Result<(), RunFailure> {
    let (allowed, mut all) = (pin::allowed()?, Vec::new());
    let counts = if args.cpus.is_empty() { (1..=allowed.len()).collect() } else { args.cpus.clone() };
    if counts.iter().any(|&cpus| cpus > allowed.len()) {
        return Err(RunFailure::Usage(format!("--cpus must be from 1 to {}, the CPUs of this process", allowed.len())));
    }
    if args.seconds.is_zero() {
        return Err(RunFailure::Usage("--seconds must be above 0".into()));
    }
    if let Some(path) = &args.out {
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .map_err(RunFailure::io(format!("writing {}", path.display())))?;
    }
    // Five nodes on a large machine have thousands of descriptors.
    let most = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
    println!("Medians of {} rounds of {} s.\n{LEGEND}", args.rounds, args.seconds.as_secs_f64());
    for cpus in counts.into_iter().take_while(|_| !interrupt::requested()) {
        let rows = pin::while_on(&allowed[..cpus], || args.measure(cpus, &CASES, ProgressDisplay::new(false)))??;
        print!("\n{}", table(cpus, &rows));
        all.extend(rows);
        args.write(&all)?;
    }
    Ok(())
}

impl TargetArgs {
    /// An interrupted row does not count.
    fn measure(
        &self,
        cpus: usize,
        cases: &[TargetCase],
        progress: ProgressDisplay,
    ) -> Result<Vec<TargetRow>, RunFailure> {
        let (crew, mut rows) = (CallerCrew::new(&[])?, Vec::new());
        for &case in cases.iter().take_while(|_| !interrupt::requested()) {
            let mut phase = progress.phase(format!("{}, tasks: {}", case.name, case.tasks));
            phase.show(rows.len() as f64 / cases.len() as f64, 0);
            let (mut kept, mut outcomes) = (vec![None; case.setups.len()], vec![Vec::new(); case.setups.len()]);
            let mut round_trips = 0.0;
            for (round, at) in in_turn(1 + self.rounds, case.setups.len()) {
                let stores = kept[at].take().map_or_else(|| case.load.start(case.setups[at]), Ok)?;
                let trips = || stores.iter().map(TargetStore::round_trips).sum::<Result<u64, _>>();
                let (before, outcome) = (trips()?, case.load.run(&crew, &stores, (case.tasks, self.seconds))?);
                if at == 0 {
                    round_trips = 1000.0 * (trips()? - before) as f64 / outcome.requests as f64;
                }
                outcomes[at].extend((round > 0).then_some(outcome));
                kept[at] = (case.load != TargetLoad::NewKeys).then_some(stores);
            }
            let names = [CalledStoreName::Gridkv, CalledStoreName::Dashmap];
            let stores = names.into_iter().zip(&outcomes).map(|(name, all)| CalledStoreFigures::of(name, all, None));
            rows.extend((!interrupt::requested()).then(|| TargetRow {
                cpus,
                case,
                stores: stores.collect(),
                round_trips,
            }));
        }
        Ok(rows)
    }

    fn write(&self, rows: &[TargetRow]) -> Result<(), RunFailure> {
        let Some(path) = self.out.as_ref().filter(|_| !rows.is_empty()) else { return Ok(()) };
        let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
        let system = rustix::system::uname();
        let document = serde_json::json!({
            "command": "embed target", "version": env!("BUILD_VERSION"), "legend": LEGEND, "processor": model,
            "architecture": system.machine().to_string_lossy(), "kernel": system.release().to_string_lossy(),
            "rounds": self.rounds, "seconds": self.seconds.as_secs_f64(), "interrupted": interrupt::requested(),
            "rows": rows,
        });
        std::fs::write(path, format!("{document:#}\n")).map_err(RunFailure::io(format!("writing {}", path.display())))
    }
}

fn table(cpus: usize, rows: &[TargetRow]) -> TextTable {
    let mut table = TextTable::new([
        &format!("CPUs: {cpus}"),
        "tasks",
        "published",
        "gridkv",
        "range",
        "CPU",
        "trips",
        "dashmap",
        "CPU",
    ]);
    for TargetRow { case, stores, round_trips, .. } in rows {
        let mut cells = vec![case.name.into(), case.tasks.to_string(), case.published.map_or("-".into(), units::rate)];
        cells.extend(stores.iter().flat_map(|store| [units::rate(store.per_second), nanoseconds(store.cpu_ns)]));
        cells.insert(4, format!("{}–{}", units::count(stores[0].lowest), units::count(stores[0].highest)));
        cells.insert(6, format!("{round_trips:.1}"));
        table.row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_rows_run_on_both_stores() {
        let args = TargetArgs { cpus: Vec::new(), rounds: 1, seconds: Duration::from_millis(2), out: None };
        let rows = args.measure(1, &CASES[2..5], ProgressDisplay::unless(true)).unwrap();
        assert!(rows.iter().all(|row| row.stores.len() == 2 && row.stores.iter().all(|store| store.lowest > 0.0)));
        assert_eq!(table(1, &rows).to_string().lines().count(), 2 + 3);
    }
}

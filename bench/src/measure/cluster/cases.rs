//! What `cluster` measures, on which servers, and the figures that it makes of the rounds.

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use crate::figures::latency::{median, spread};
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::load::report::LoadReport;
use crate::load::workload::OperationKind;
use crate::measure::rounds::each_us;
use crate::servers::mode::ClusterMode;

/// How clients reach the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ClientPath {
    #[cfg(feature = "embedded")]
    Facade,
    Resp,
}

impl ClientPath {
    #[cfg(feature = "embedded")]
    pub(super) const ALL: [ClientPath; 2] = [ClientPath::Facade, ClientPath::Resp];
    #[cfg(not(feature = "embedded"))]
    pub(super) const ALL: [ClientPath; 1] = [ClientPath::Resp];
}

/// A kind of cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterKind {
    Gridkv(ClientPath, ClusterMode),
    /// Beside a log on disk: the same cluster in memory.
    InMemory,
    Valkey,
    Etcd,
}

impl ClusterKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            ClusterKind::Gridkv(_, mode) => mode.name(),
            ClusterKind::InMemory => "memory",
            ClusterKind::Valkey => "valkey",
            ClusterKind::Etcd => "etcd",
        }
    }

    /// Whether it takes part in a case. etcd has no increment.
    pub(super) fn runs(self, case: &ClusterCase) -> bool {
        match self {
            ClusterKind::Gridkv(way, _) => way == case.way,
            ClusterKind::InMemory | ClusterKind::Valkey => case.way == ClientPath::Resp,
            ClusterKind::Etcd => case.way == ClientPath::Resp && case.kind != OperationKind::Incr,
        }
    }
}

/// A case to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClusterCase {
    pub(super) way: ClientPath,
    pub(super) kind: OperationKind,
    /// Keys in a group for the facade, requests in flight per connection for RESP.
    pub(super) together: usize,
}

impl ClusterCase {
    pub(super) fn name(&self) -> String {
        match self.way {
            #[cfg(feature = "embedded")]
            ClientPath::Facade => {
                format!("facade {}{}", self.kind.name(), if self.together > 1 { "_many" } else { "" })
            }
            ClientPath::Resp => format!("RESP {}", self.kind.name().to_uppercase()),
        }
    }
}

/// The results of a case on one cluster, one for each round.
#[derive(Clone, Debug, Default)]
pub(super) struct CaseRounds {
    rates: Vec<f64>,
    p50_us: Vec<f64>,
    p99_us: Vec<f64>,
    /// Empty for embedded nodes, which share their process with the clients.
    cpu_us: Vec<f64>,
    /// Errors, and values that were missing or wrong.
    errors: u64,
}

impl CaseRounds {
    pub(super) fn add(&mut self, report: &LoadReport, cpu: Option<Duration>) {
        let latencies = report.all();
        self.rates.push(report.rate);
        self.p50_us.push(latencies.at_us(0.5));
        self.p99_us.push(latencies.at_us(0.99));
        self.cpu_us.extend(cpu.map(|cpu| each_us(cpu, report.operations())));
        self.errors += report.error_count() + report.misses + report.wrong;
    }
}

/// Medians over the rounds.
#[derive(Debug, Serialize)]
pub(super) struct ClusterRow {
    case: String,
    together: usize,
    server: &'static str,
    /// Keys per second.
    median_per_second: f64,
    least_per_second: f64,
    greatest_per_second: f64,
    rounds: Vec<f64>,
    /// For a whole group, if there is one.
    p50_us: f64,
    p99_us: f64,
    /// Of all servers together, per key.
    cpu_us: Option<f64>,
    /// The log's rate and CPU time, divided by those of this row: the medians of the ratios within the rounds.
    log_rate_ratio: Option<f64>,
    log_cpu_ratio: Option<f64>,
    errors: u64,
}

impl ClusterRow {
    /// A row for each cluster that has finished a round of the case.
    pub(super) fn of(case: &ClusterCase, all: &[(ClusterKind, &CaseRounds)]) -> Vec<ClusterRow> {
        let log = ClusterKind::Gridkv(case.way, ClusterMode::Log);
        let middle = |figures: &[f64]| (!figures.is_empty()).then(|| median(figures));
        let row = |&(kind, rounds): &(ClusterKind, &CaseRounds)| {
            let (_, ours) = all.iter().find(|(other, _)| *other == log && kind != log).copied().unzip();
            let ratio = |of: fn(&CaseRounds) -> &[f64]| {
                middle(&of(ours?).iter().zip(of(rounds)).map(|(ours, theirs)| ours / theirs).collect::<Vec<_>>())
            };
            let median_per_second = middle(&rounds.rates)?;
            let (least, greatest) = spread(&rounds.rates);
            Some(ClusterRow {
                case: case.name(),
                together: case.together,
                server: kind.name(),
                median_per_second,
                least_per_second: least,
                greatest_per_second: greatest,
                rounds: rounds.rates.clone(),
                p50_us: median(&rounds.p50_us),
                p99_us: median(&rounds.p99_us),
                cpu_us: middle(&rounds.cpu_us),
                log_rate_ratio: ratio(|rounds| &rounds.rates),
                log_cpu_ratio: ratio(|rounds| &rounds.cpu_us),
                errors: rounds.errors,
            })
        };
        all.iter().filter_map(row).collect()
    }

    pub(super) fn text(rows: &[ClusterRow]) -> String {
        let mut table = TextTable::new([
            "case",
            "at once",
            "server",
            "median",
            "min–max",
            "p50",
            "p99",
            "CPU",
            "log: rate",
            "CPU",
            "errors",
        ]);
        for row in rows {
            table.row([
                row.case.clone(),
                row.together.to_string(),
                row.server.to_owned(),
                units::rate(row.median_per_second),
                format!("{}–{}", units::count(row.least_per_second), units::count(row.greatest_per_second)),
                units::latency(row.p50_us),
                units::latency(row.p99_us),
                row.cpu_us.map(units::latency).unwrap_or_default(),
                row.log_rate_ratio.map(units::ratio).unwrap_or_default(),
                row.log_cpu_ratio.map(units::ratio).unwrap_or_default(),
                if row.errors > 0 { row.errors.to_string() } else { String::new() },
            ]);
        }
        format!(
            "{table}\nRates count keys; the times of get_many and set_many are those of a whole group.\n\
             CPU is the time of all servers per key. The ratios divide the log's figure by that of the row.\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(figures: [(f64, u64); 3]) -> CaseRounds {
        let mut rounds = CaseRounds::default();
        for (rate, us) in figures {
            let mut report = LoadReport::new();
            report.record(OperationKind::Set, us * 1000, 10);
            (report.rate, report.misses) = (rate, 1);
            rounds.add(&report, Some(Duration::from_micros(us)));
        }
        rounds
    }

    #[test]
    fn a_row_is_the_median_of_the_rounds_and_a_ratio_that_of_their_ratios() {
        let case = ClusterCase { way: ClientPath::Resp, kind: OperationKind::Set, together: 16 };
        let ours = rounds([(7.2e3, 100), (3.6e3, 300), (14.4e3, 200)]);
        let theirs = rounds([(3.6e3, 400), (1.8e3, 1200), (1e3, 100)]);
        let log = ClusterKind::Gridkv(ClientPath::Resp, ClusterMode::Log);
        let all = [(log, &ours), (ClusterKind::Valkey, &theirs), (ClusterKind::Etcd, &CaseRounds::default())];
        let rows = ClusterRow::of(&case, &all);
        let [row, valkey] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!((row.median_per_second, row.least_per_second, row.greatest_per_second), (7.2e3, 3.6e3, 14.4e3));
        assert_eq!((row.errors, row.log_rate_ratio), (3, None));
        assert!((row.p50_us - 200.0).abs() < 1.0 && (row.p99_us - 200.0).abs() < 1.0);
        let text = ClusterRow::text(&rows);
        assert!(["RESP SET", "7.20 k/s", "20.0 µs", "0.25x"].iter().all(|part| text.contains(part)), "{text}");
        assert_eq!(valkey.log_rate_ratio, Some(2.0));
    }
}

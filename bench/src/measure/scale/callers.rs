//! An ordinary caller on each number of CPUs: 100 tokio tasks that await `get` and `set` of a node with its defaults.
//!
//! Runtime and node are started on that many CPUs, and size themselves as they would on such a machine. The cost of a
//! request is the CPU time of the whole process. It includes any hop, because the caller is on no core of the node.
//!
//! Not here: the loops, which are those of `embed callers`.

use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::DataArgs;
use crate::measure::embed;
use crate::measure::rounds::RoundArgs;
use crate::servers::pin;

/// The most keys in use: a working set that an application reads again and again.
const WORKING_SET: u64 = 10_000;

/// The results of one share of writes on one number of CPUs.
#[derive(Debug, Serialize)]
pub(super) struct ScaledCallerRow {
    cpus: usize,
    keys: u32,
    write_percent: u8,
    per_second: f64,
    cpu_us: f64,
}

impl ScaledCallerRow {
    fn name(&self) -> String {
        format!("tokio tasks, {} % writes", self.write_percent)
    }
}

/// Measures on the first `counts` of `all` CPUs.
pub(super) fn measure(
    all: &[usize],
    counts: &[usize],
    rounds: &RoundArgs,
    data: &DataArgs,
) -> Result<Vec<ScaledCallerRow>, RunFailure> {
    let (keys, value_size) = (data.keys.clamp(1, WORKING_SET) as u32, data.sizes.value_size.mean() as u32);
    let mut rows = Vec::new();
    for &cpus in counts.iter().take_while(|_| !interrupt::requested()) {
        let measured = pin::while_on(&all[..cpus], || embed::hundred_tasks(keys, value_size, rounds))??;
        rows.extend(measured.iter().map(|row| ScaledCallerRow {
            cpus,
            keys,
            write_percent: row.write_percent,
            per_second: row.stores[0].per_second,
            cpu_us: row.stores[0].cpu_ns / 1e3,
        }));
    }
    rows.sort_by_key(|row| row.write_percent);
    Ok(rows)
}

pub(super) fn text(rows: &[ScaledCallerRow]) -> String {
    let mut table = TextTable::new(["ordinary caller", "keys", "CPUs", "rate", "CPU each"]);
    for row in rows {
        let (rate, cpu) = (units::rate(row.per_second), units::latency(row.cpu_us));
        table.row([row.name(), row.keys.to_string(), row.cpus.to_string(), rate, cpu]);
    }
    format!(
        "{table}100 tasks await get and set of uniform keys. They share the CPUs with a node that has its defaults.\n"
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct ScaledLine {
        #[command(flatten)]
        rounds: RoundArgs,
        #[command(flatten)]
        data: DataArgs,
    }

    #[test]
    fn reads_and_writes_are_measured_on_one_cpu() {
        let line = ScaledLine::parse_from("scale -q --rounds 1 --seconds 2ms --keys 50 --value-size 1".split(' '));
        let rows = measure(&pin::allowed().unwrap(), &[1], &line.rounds, &line.data).unwrap();
        assert_eq!(rows.iter().map(|row| row.write_percent).collect::<Vec<_>>(), [0, 5, 100]);
        assert!(rows.iter().all(|row| row.per_second > 0.0 && row.cpu_us > 0.0));
    }
}

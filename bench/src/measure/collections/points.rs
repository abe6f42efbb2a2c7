//! The CPU time of commands that touch one element, or a few.
//!
//! A measurement consists of whole passes ([`Population::pass`]). The sizes are restored after each, and checked at
//! the end. *Busy* is the server's CPU time divided by the time that passed: far below 100 %, it had to wait.

use std::time::Duration;

use serde::Serialize;

use super::server::{CheckedServer, ServerEffort};
use super::workloads::{PointWorkload, Population};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, spread};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::measure::rounds::{RoundArgs, each_us, in_turn};

#[derive(Debug, Serialize)]
pub(super) struct PointRow {
    operation: &'static str,
    #[serde(flatten)]
    on: Population,
    pipeline: usize,
    server: String,
    cpu_us: f64,
    rounds_cpu_us: Vec<f64>,
    busy: f64,
    /// Our CPU time divided by theirs of the same round; the median.
    cpu_ours_to_theirs: f64,
}

/// Measures all workloads of a type on filled servers. GridKV is the first.
pub(super) fn measure(
    servers: &mut [CheckedServer],
    on: Population,
    pipelines: &[usize],
    args: &RoundArgs,
) -> Result<Vec<PointRow>, RunFailure> {
    let (mut rows, mut sent) = (Vec::new(), vec![0; servers.len()]);
    for &(operation, workload) in PointWorkload::of(on.kind) {
        for &pipeline in pipelines {
            let mut progress = args.progress().phase(format!("{operation}, {} × {}", on.keys, on.elements));
            let mut efforts = vec![Vec::new(); servers.len()];
            for (round, at) in in_turn(args.rounds, servers.len()) {
                progress.show(round as f64 / args.rounds as f64, 0);
                let mut load_for = |time: Duration| {
                    let mut effort = ServerEffort::default();
                    while effort.elapsed < time && !interrupt::requested() {
                        let pass = sent[at]..sent[at] + on.pass();
                        sent[at] = pass.end;
                        let requests: Vec<_> = pass.clone().map(|nth| workload.request(on, nth)).collect();
                        servers[at].measure(&requests, pipeline, &mut effort)?;
                        servers[at].run(pass.filter_map(|nth| workload.opposite(on, nth)))?;
                    }
                    Ok::<_, RunFailure>(effort)
                };
                load_for(args.warmup)?;
                efforts[at].push(load_for(args.seconds.max(Duration::from_nanos(1)))?);
            }
            if interrupt::requested() {
                return Ok(rows);
            }
            let cpu_us = |effort: &ServerEffort| each_us(effort.cpu, effort.requests);
            for (server, theirs) in servers.iter().zip(&efforts) {
                let rounds_cpu_us: Vec<_> = theirs.iter().map(cpu_us).collect();
                let ratios: Vec<_> =
                    efforts[0].iter().zip(&rounds_cpu_us).map(|(ours, us)| cpu_us(ours) / us).collect();
                let busy: Vec<_> = theirs.iter().map(|effort| effort.cpu.div_duration_f64(effort.elapsed)).collect();
                rows.push(PointRow {
                    operation,
                    on,
                    pipeline,
                    server: server.name.clone(),
                    cpu_us: median(&rounds_cpu_us),
                    rounds_cpu_us,
                    busy: median(&busy),
                    cpu_ours_to_theirs: median(&ratios),
                });
            }
        }
    }
    servers.iter_mut().try_for_each(|server| server.run(on.census()))?;
    Ok(rows)
}

pub(super) fn table(rows: &[PointRow]) -> TextTable {
    let mut table = TextTable::new([
        "operation",
        "keys × elements",
        "pipeline",
        "server",
        "CPU each",
        "min–max",
        "busy",
        "ours/theirs",
    ]);
    for row in rows {
        let (least, greatest) = spread(&row.rounds_cpu_us);
        table.row([
            row.operation.to_owned(),
            format!("{} × {}", row.on.keys, row.on.elements),
            row.pipeline.to_string(),
            row.server.clone(),
            units::latency(row.cpu_us),
            format!("{}–{}", units::latency(least), units::latency(greatest)),
            format!("{:.0} %", row.busy * 100.0),
            units::ratio(row.cpu_ours_to_theirs),
        ]);
    }
    table
}

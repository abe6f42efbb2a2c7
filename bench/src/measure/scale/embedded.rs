//! A node inside this process: how its rates grow with the cores, what hops cost, and the fit of the scalability law.
//!
//! For each number of cores, a node is started and loaded, and runs the cases of [`crate::measure::embed`]:
//!
//! ```text
//!   local     on every core, keys of that core       cores share nothing: any loss is the machine's
//!   uniform   on every core, keys of any core,       (n−1)/n of the operations hop
//!             64 tasks, or reads of 64 keys at once
//! ```
//!
//! *Efficiency* is the rate divided by n times the rate of one core. *Per hop* is the additional core time of an
//! operation that hops: (n / X(n) − 1 / X(1)) · n / (n−1), with X the uniform rate. The machine's own loss is part
//! of it, and so is waiting: these cores poll, so their CPU time is the elapsed time.

use serde::Serialize;

use crate::figures::chart::ChartSeries;
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::median;
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::figures::usl::{ScalabilityLaw, ScalingLimit};
use crate::load::options::DataArgs;
use crate::measure::embed::{self, EmbeddedStage, StageOutcome, StageSetup};
use crate::measure::rounds::RoundArgs;

struct ScaledLoad {
    name: &'static str,
    run: fn(&EmbeddedStage) -> Result<StageOutcome, RunFailure>,
}

/// The loads. Tables refer to them by index.
const LOADS: [ScaledLoad; 5] = [
    ScaledLoad { name: "local GET", run: embed::local_get },
    ScaledLoad { name: "uniform GET, 64 tasks", run: embed::uniform_get },
    ScaledLoad { name: "uniform GET, 64 at once", run: embed::uniform_get_many_64 },
    ScaledLoad { name: "local SET", run: embed::local_set },
    ScaledLoad { name: "uniform SET, 64 tasks", run: embed::uniform_set },
];
const LOCAL_GET: usize = 0;
const UNIFORM_GET: usize = 1;
const MANY_GET: usize = 2;
const LOCAL_SET: usize = 3;
const UNIFORM_SET: usize = 4;

/// The rates of one load for all numbers of cores.
#[derive(Debug, Serialize)]
pub(super) struct ScalingCurve {
    load: &'static str,
    /// (cores, operations per second).
    points: Vec<(usize, f64)>,
    law: Option<ScalabilityLaw>,
}

impl ScalingCurve {
    fn new(load: &'static str, points: Vec<(usize, f64)>) -> ScalingCurve {
        let law = ScalabilityLaw::fit(&points.iter().map(|&(n, rate)| (n as f64, rate)).collect::<Vec<_>>());
        ScalingCurve { load, points, law }
    }

    fn at(&self, cores: usize) -> Option<f64> {
        self.points.iter().find(|p| p.0 == cores).map(|p| p.1)
    }

    fn efficiency(&self, cores: usize) -> Option<f64> {
        Some(self.at(cores)? / (cores as f64 * self.at(1)?))
    }

    /// Nanoseconds of core time that a hop adds.
    fn per_hop(&self, cores: usize) -> Option<f64> {
        let n = cores as f64;
        (cores > 1).then_some(())?;
        Some((n / self.at(cores)? - 1.0 / self.at(1)?) * n / (n - 1.0) * 1e9)
    }

    pub(super) fn series(&self) -> ChartSeries {
        let most = self.points.last().map_or(1, |point| point.0) as f64;
        let samples = (0..=100).map(|step| 1.0 + (most - 1.0) * f64::from(step) / 100.0);
        ChartSeries {
            name: self.load.to_owned(),
            points: self.points.iter().map(|&(cores, rate)| (cores as f64, rate)).collect(),
            curve: self.law.iter().flat_map(|law| samples.clone().map(|cores| (cores, law.at(cores)))).collect(),
        }
    }
}

/// Runs all loads on each of `counts` cores. Keys have 16 bytes, values the mean size of `data`.
pub(super) fn measure(counts: &[usize], args: &RoundArgs, data: &DataArgs) -> Result<Vec<ScalingCurve>, RunFailure> {
    let progress = args.progress();
    let mut rates: Vec<Vec<Vec<f64>>> = LOADS.iter().map(|_| vec![Vec::new(); counts.len()]).collect();
    for round in 0..args.rounds {
        for (at, &cores) in counts.iter().enumerate() {
            if interrupt::requested() {
                break;
            }
            let mut phase = progress.phase(format!("round {} of {}: {cores} cores", round + 1, args.rounds));
            phase.show((round * counts.len() + at) as f64 / (args.rounds * counts.len()) as f64, 0);
            let setup = StageSetup {
                cores: cores.to_string(),
                keys: data.keys,
                value_size: data.sizes.value_size.mean() as usize,
                seconds: args.seconds,
            };
            let stage = EmbeddedStage::new(setup)?;
            for (load, rates) in LOADS.iter().zip(&mut rates) {
                let outcome = (load.run)(&stage)?;
                if !interrupt::requested() {
                    rates[at].push(outcome.total());
                }
            }
            stage.close()?;
        }
    }
    let measured = |rates: &Vec<Vec<f64>>| {
        counts.iter().zip(rates).filter(|(_, r)| !r.is_empty()).map(|(&n, r)| (n, median(r))).collect()
    };
    Ok(LOADS.iter().zip(&rates).map(|(load, rates)| ScalingCurve::new(load.name, measured(rates))).collect())
}

pub(super) fn text(curves: &[ScalingCurve]) -> String {
    let mut text = String::new();
    let rate = |curve: &ScalingCurve, n: usize| curve.at(n).map(units::rate).unwrap_or_default();
    let percent = |share: Option<f64>| share.map(|s| format!("{:.0} %", s * 100.0)).unwrap_or_default();
    let per_hop = |curve: &ScalingCurve, n| curve.per_hop(n).map(|ns| format!("{ns:.0} ns")).unwrap_or_default();
    let of_local =
        |uniform: &ScalingCurve, local: &ScalingCurve, n| percent(uniform.at(n).zip(local.at(n)).map(|(u, l)| u / l));

    let (local, uniform, many) = (&curves[LOCAL_GET], &curves[UNIFORM_GET], &curves[MANY_GET]);
    let mut get = TextTable::new([
        "embedded GET, cores",
        "local",
        "effic.",
        "64 tasks",
        "effic.",
        "of local",
        "per hop",
        "64 at once",
        "effic.",
        "per hop",
    ]);
    for &(n, _) in &local.points {
        get.row([
            n.to_string(),
            rate(local, n),
            percent(local.efficiency(n)),
            rate(uniform, n),
            percent(uniform.efficiency(n)),
            of_local(uniform, local, n),
            per_hop(uniform, n),
            rate(many, n),
            percent(many.efficiency(n)),
            per_hop(many, n),
        ]);
    }
    text += &format!("{get}\n");
    let (local, uniform) = (&curves[LOCAL_SET], &curves[UNIFORM_SET]);
    let mut set =
        TextTable::new(["embedded SET, cores", "local", "effic.", "64 tasks", "effic.", "of local", "per hop"]);
    for &(n, _) in &local.points {
        set.row([
            n.to_string(),
            rate(local, n),
            percent(local.efficiency(n)),
            rate(uniform, n),
            percent(uniform.efficiency(n)),
            of_local(uniform, local, n),
            per_hop(uniform, n),
        ]);
    }
    text += &format!(
        "{set}local: each core uses its own keys. Otherwise any keys, from 64 tasks a core or 64 in one call.\n\
         effic.: the rate per core, by that of one core. per hop: what a key of another core costs more.\n"
    );
    // Two points fit any law.
    if local.points.len() < 3 {
        return text;
    }
    let mut laws = TextTable::new(["fitted law X(n) = λn / (1 + σ(n−1) + κn(n−1))", "λ", "σ", "κ", "projected limit"]);
    for curve in curves {
        if let Some(law) = &curve.law {
            laws.row([
                curve.load.to_owned(),
                units::rate(law.lambda),
                format!("{:.4}", law.sigma),
                format!("{:.6}", law.kappa),
                limit(law.limit()),
            ]);
        }
    }
    format!("{text}\n{laws}")
}

fn limit(limit: ScalingLimit) -> String {
    match limit {
        ScalingLimit::Peak { workers, rate } => format!("{} at {workers:.0} cores", units::rate(rate)),
        ScalingLimit::Ceiling(rate) => format!("below {}", units::rate(rate)),
        ScalingLimit::None => "none seen".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn efficiency_and_hops_follow_from_the_rates() {
        // One core takes 100 ns. On two, a local operation takes 100 ns, and one that hops takes 300 ns of core
        // time.
        let curve = ScalingCurve::new("x", vec![(1, 1e7), (2, 1e7)]);
        assert!((curve.efficiency(2).unwrap() - 0.5).abs() < 1e-9);
        assert!((curve.per_hop(2).unwrap() - 200.0).abs() < 1e-9);
        assert_eq!((curve.per_hop(1), curve.efficiency(3)), (None, None));
    }

    #[test]
    fn a_report_names_every_load() {
        let curves: Vec<ScalingCurve> =
            LOADS.iter().map(|load| ScalingCurve::new(load.name, vec![(1, 1e6), (2, 1.9e6), (4, 3.5e6)])).collect();
        let text = text(&curves);
        assert!(LOADS.iter().all(|load| text.contains(load.name)), "{text}");
        assert!(text.contains("95 %") && !text.contains("NaN"), "{text}");
    }
}

//! From the cost of work, hops and batches to the rates of more cores.
//!
//! A hop has a price of its own, and a share in that of its two batches, with their wake-ups. With more cores the same
//! requests in flight make more and smaller batches:
//!
//! ```text
//!   n / (work + (n−1)/n · hop + batches per request · batch)   requests per second
//! ```
//!
//! For Redis clients the batches are counted on a node of n cores, and pipelines of several lengths tell the two prices
//! apart. Code on the cores polls, and needs a CPU for each. So its batches are computed, and its rate is a range: from
//! all of the cost being that of batches to none of it.

use serde::Serialize;

use crate::figures::table::TextTable;
use crate::figures::units;

/// The numbers of cores for which rates are projected.
pub(super) const PROJECTED: [usize; 3] = [8, 16, 20];

/// Microseconds of a core for one request of a load.
#[derive(Debug, Serialize)]
pub(super) struct RequestCost {
    pub(super) load: String,
    pub(super) work_us: f64,
    /// In addition, on both cores, if the request hops.
    pub(super) hop_us: f64,
    /// `None` if no request hops, or the hop is part of the work.
    pub(super) batches: Option<BatchCounts>,
}

/// Batches between cores per request.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct BatchCounts {
    /// On the cores whose costs were measured, and on each of [`PROJECTED`].
    pub(super) measured: f64,
    pub(super) projected: [f64; 3],
    pub(super) are_counted: bool,
}

impl BatchCounts {
    /// For cores that send so many uniform requests in a turn: a batch to each sibling that gets any, and one back.
    pub(super) fn computed(requests: u32, measured: usize) -> BatchCounts {
        let of = |cores: usize| {
            let (n, q) = (cores as f64, f64::from(requests));
            2.0 * (n - 1.0) * (1.0 - (1.0 - 1.0 / n).powf(q)) / q
        };
        BatchCounts { measured: of(measured), projected: PROJECTED.map(of), are_counted: false }
    }
}

/// The part of uniform requests that hop.
fn hopping(cores: usize) -> f64 {
    (cores as f64 - 1.0) / cores as f64
}

/// The rates that follow for a load on each of [`PROJECTED`], in requests per second.
#[derive(Debug, Serialize)]
pub(super) struct ProjectedRates {
    load: String,
    least: [f64; 3],
    most: [f64; 3],
}

/// The price of a batch: the slope of the line through the batches and the cost of hops of all counted loads.
fn batch_us(costs: &[RequestCost], measured: usize) -> Option<f64> {
    let point = |cost: &RequestCost| {
        cost.batches.filter(|it| it.are_counted).map(|it| (it.measured, cost.hop_us.max(0.0) * hopping(measured)))
    };
    let points: Vec<(f64, f64)> = costs.iter().filter_map(point).collect();
    let mean = |of: &dyn Fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / points.len() as f64;
    let (x, y) = (mean(&|point| point.0), mean(&|point| point.1));
    let spread = mean(&|point| (point.0 - x).powi(2));
    (spread > 0.0).then(|| (mean(&|point| (point.0 - x) * (point.1 - y)) / spread).max(0.0))
}

/// The projection from `costs` on that many cores. Noise may make a hop look like a gain; that is not projected.
pub(super) fn rates(costs: &[RequestCost], measured: usize) -> Vec<ProjectedRates> {
    let fitted = batch_us(costs, measured);
    let project = |cost: &RequestCost| {
        let (hop_us, batches) = (cost.hop_us.max(0.0), cost.batches.filter(|it| it.measured > 0.0));
        let (before, after) = batches.map_or((0.0, [0.0; 3]), |it| (it.measured, it.projected));
        // The batches cost no more than the hops have cost in all.
        let highest = batches.map_or(0.0, |_| hop_us * hopping(measured) / before);
        let known = fitted.filter(|_| batches.is_some_and(|it| it.are_counted)).map(|price| price.min(highest));
        let at_price = |batch_us: f64| {
            let own_us = if batch_us > 0.0 { hop_us - batch_us * before / hopping(measured) } else { hop_us };
            let us = |at: usize| cost.work_us + hopping(PROJECTED[at]) * own_us + after[at] * batch_us;
            std::array::from_fn(|at| PROJECTED[at] as f64 / us(at) * 1e6)
        };
        let (least, most) = (at_price(known.unwrap_or(highest)), at_price(known.unwrap_or(0.0)));
        ProjectedRates { load: cost.load.clone(), least, most }
    };
    costs.iter().map(project).collect()
}

pub(super) fn text(costs: &[RequestCost], measured: usize) -> String {
    let mut table =
        TextTable::new(["projection, not measured", "work", "per hop", "batches", "8 cores", "16 cores", "20 cores"]);
    for (cost, rates) in costs.iter().zip(rates(costs, measured)) {
        let hop = if cost.hop_us > 0.0 { units::latency(cost.hop_us) } else { String::new() };
        let batches = cost.batches.map(|it| format!("{:.3} → {:.2}", it.measured, it.projected[2]));
        let rates = rates.least.iter().zip(rates.most).map(|(&least, most)| match least < most {
            true => format!("{}–{}", units::count(least), units::rate(most)),
            false => units::rate(most),
        });
        let cells = [cost.load.clone(), units::latency(cost.work_us), hop, batches.unwrap_or_default()];
        table.row(cells.into_iter().chain(rates));
    }
    let price = batch_us(costs, measured).map(|us| format!(" A batch of theirs costs {}.", units::latency(us)));
    format!(
        "{table}The projection assumes a CPU for each core, clients elsewhere, no waiting, and the costs of {measured} \
         cores.\nbatches: per request, on {measured} and on 20 cores; counted for Redis clients.{}\nIt is an \
         estimate: cores that share CPUs make fewer batches, and wake each other more often.\n",
        price.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(hop_us: f64, batches: Option<BatchCounts>) -> RequestCost {
        RequestCost { load: String::new(), work_us: 1.0, hop_us, batches }
    }

    /// Microseconds per request on 8 cores: at least, and at most.
    fn on_eight(costs: &[RequestCost]) -> Vec<[f64; 2]> {
        let us = |rate: f64| (8e9 / rate).round() / 1e3;
        rates(costs, 2).iter().map(|rates| [us(rates.most[0]), us(rates.least[0])]).collect()
    }

    #[test]
    fn a_projection_charges_the_requests_that_hop_and_says_what_it_is() {
        let costs = [0.0, 2.0, -0.5].map(|hop_us| cost(hop_us, None));
        assert_eq!(on_eight(&costs), [[1.0; 2], [2.75; 2], [1.0; 2]]);
        assert!(text(&costs, 2).starts_with("projection, not measured"));
    }

    /// A hop costs 0.4 µs, and a batch 5 µs.
    #[test]
    fn counted_batches_are_charged_at_the_price_that_two_pipelines_show() {
        let counted =
            |measured, projected| Some(BatchCounts { measured, projected: [projected; 3], are_counted: true });
        let costs = [cost(1.4, counted(0.1, 1.0)), cost(0.5, counted(0.01, 0.2))];
        assert_eq!(on_eight(&costs), [[6.35; 2], [2.35; 2]]);
        assert_eq!(on_eight(&costs[..1]), [[2.225, 8.0]], "one pipeline gives only a range");
    }

    #[test]
    fn the_same_requests_make_more_batches_on_more_cores() {
        let batches = BatchCounts::computed(64, 2);
        assert_eq!([batches.measured, batches.projected[2]].map(|count| (count * 1e3).round()), [31.0, 571.0]);
    }
}

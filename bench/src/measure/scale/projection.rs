//! From the cost of work and hops to the rates of more cores.

use serde::Serialize;

use crate::figures::table::TextTable;
use crate::figures::units;

/// The numbers of cores for which rates are projected.
const PROJECTED: [usize; 3] = [8, 16, 20];

/// Microseconds of a core for one request of a load.
#[derive(Debug, Serialize)]
pub(super) struct RequestCost {
    pub(super) load: String,
    pub(super) work_us: f64,
    /// In addition, on both cores, if the request hops.
    pub(super) hop_us: f64,
}

impl RequestCost {
    /// Requests per second. Noise may make a hop look like a gain; that is not projected.
    fn rate(&self, cores: usize) -> f64 {
        let n = cores as f64;
        n / (self.work_us + (n - 1.0) / n * self.hop_us.max(0.0)) * 1e6
    }
}

/// The projection from `costs` on that many cores.
pub(super) fn text(costs: &[RequestCost], measured: usize) -> String {
    let mut table = TextTable::new(["projection, not measured", "work", "per hop", "8 cores", "16 cores", "20 cores"]);
    for cost in costs {
        let hop = if cost.hop_us > 0.0 { units::latency(cost.hop_us) } else { String::new() };
        let rates = PROJECTED.map(|cores| units::rate(cost.rate(cores)));
        table.row([cost.load.clone(), units::latency(cost.work_us), hop].into_iter().chain(rates));
    }
    format!(
        "{table}The projection assumes a CPU for each core, clients elsewhere, no waiting, and the costs of {measured} \
         cores.\nWith more cores fewer hops share a batch, and all share the memory: read it as an upper bound.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_projection_charges_the_requests_that_hop_and_says_what_it_is() {
        let costs = [0.0, 2.0, -0.5].map(|hop_us| RequestCost { load: String::new(), work_us: 1.0, hop_us });
        assert_eq!(costs.each_ref().map(|cost| cost.rate(4).round()), [4e6, 1.6e6, 4e6]);
        assert!(text(&costs, 2).starts_with("projection, not measured"));
    }
}

//! Sums up, for each kind of fault, for how long shards took no writes ([`super::probes`]), and the errors.

use serde_json::{Value, json};

use super::course::Incident;
use super::fault::ChaosFault;
use super::promises::Quantiles;
use crate::figures::table::TextTable;

/// All faults of one kind.
#[derive(Clone, Debug)]
pub(super) struct Outages {
    fault: ChaosFault,
    times: usize,
    /// The longest gap of each probed shard in each fault.
    gaps: Quantiles,
    shards: usize,
    /// Error replies to the probes, and to the clients of nodes that were not affected.
    errors: [u64; 2],
}

impl Outages {
    /// One for each kind of fault that hit a primary, in the order of their first appearance.
    pub(super) fn of(incidents: &[Incident]) -> Vec<Outages> {
        let mut all: Vec<Outages> = Vec::new();
        for fault in incidents.iter().filter(|one| !one.probed.is_empty()).map(|one| one.fault) {
            if all.iter().any(|outages| outages.fault == fault) {
                continue;
            }
            let same = incidents.iter().filter(|one| one.fault == fault);
            let probed = same.clone().flat_map(|one| &one.probed);
            let of_clients = same.clone().map(|one| one.all.without(&one.victims()));
            all.push(Outages {
                fault,
                times: same.count(),
                gaps: Quantiles::of(probed.clone().map(|shard| shard.gap_s)),
                shards: probed.clone().count(),
                errors: [
                    probed.map(|shard| shard.errors).sum(),
                    of_clients.map(|counts| counts.refused + counts.unknown).sum(),
                ],
            });
        }
        all
    }

    pub(super) fn json(&self) -> Value {
        json!({"fault": self.fault, "times": self.times, "shards": self.shards, "gap_s": self.gaps.json(),
               "probe_errors": self.errors[0], "client_errors": self.errors[1]})
    }

    pub(super) fn text(all: &[Outages]) -> String {
        let header = ["until writes again", "times", "shards", "p50", "p95", "max", "errors: probes", "clients"];
        let mut table = TextTable::new(header);
        for one in all {
            let gaps = [0.5, 0.95, 1.0].map(|quantile| format!("{:.0} ms", one.gaps.at(quantile) * 1e3));
            let counts = [one.fault.name(), one.times.to_string(), one.shards.to_string()];
            table.row(counts.into_iter().chain(gaps).chain(one.errors.map(|count| count.to_string())));
        }
        format!("{table}The longest time between two acknowledged increments in a shard whose primary was affected.\n")
    }
}

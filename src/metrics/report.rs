//! The metrics of a node for `serde`, under the names of the metrics page: for an application to log or send.
//!
//! ```text
//!   {"uptime_seconds": 12.5, "total": {…}, "cores": [{…}, …]}         a node
//!   {"keys": 7, "hits_total": 3, …, "commands": {"get": {"calls": 3, "failed": 0, "rejected": 0, "usec": 2}},
//!    "errors": {"OOM": 1}, "request_latency_seconds": {"0.5": 0.00001, …}}              a core, or all together
//! ```
//!
//! Unused commands and errors that did not occur are omitted.

use serde::ser::{Serialize, SerializeMap, SerializeStruct, Serializer};

use super::{CoreMetrics, NUMBERS, NodeMetrics, QUANTILES};

impl Serialize for NodeMetrics {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut node = to.serialize_struct("NodeMetrics", 3)?;
        node.serialize_field("uptime_seconds", &self.uptime.as_secs_f64())?;
        node.serialize_field("total", &self.total())?;
        node.serialize_field("cores", &self.cores)?;
        node.end()
    }
}

impl Serialize for CoreMetrics {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut core = to.serialize_map(None)?;
        for number in &NUMBERS {
            core.serialize_entry(number.name, &(number.get)(self))?;
        }
        core.serialize_entry("longest_turn_seconds", &self.longest_turn.as_secs_f64())?;
        core.serialize_entry(
            "commands",
            &Entries(|| self.commands().map(|(spec, called)| (spec.name, Counts(called)))),
        )?;
        core.serialize_entry("errors", &Entries(|| self.errors().filter(|(_, count)| *count > 0)))?;
        let seconds = |quantile: f64| self.latency.0.value_at_quantile(quantile) as f64 / 1e9;
        let quantiles = || QUANTILES.iter().map(|quantile| (quantile.to_string(), seconds(*quantile)));
        core.serialize_entry("request_latency_seconds", &Entries(quantiles))?;
        core.end()
    }
}

/// A map whose entries are created during serialization.
struct Entries<F>(F);

impl<K: Serialize, V: Serialize, I: Iterator<Item = (K, V)>, F: Fn() -> I> Serialize for Entries<F> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map((self.0)())
    }
}

struct Counts<'a>(super::Called<'a>);

impl Serialize for Counts<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Counts(called) = self;
        let counts = [
            ("calls", called.calls),
            ("failed", called.failed),
            ("rejected", called.rejected),
            ("usec", called.usec()),
        ];
        to.collect_map(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::node;

    #[test]
    fn the_numbers_have_the_names_of_the_page_and_add_up() {
        let json = serde_json::to_value(node()).unwrap();
        assert_eq!(json["uptime_seconds"], 1.5);
        assert_eq!(json["total"]["keys"], 10);
        assert_eq!(json["cores"][1]["keys"], 0);
        assert_eq!(json["total"]["commands"]["get"]["calls"], 14);
        assert_eq!(json["total"]["errors"], serde_json::json!({"OOM": 2, "other": 2}));
        assert!(json["total"]["request_latency_seconds"]["0.5"].as_f64().unwrap() < 2e-6);
    }
}

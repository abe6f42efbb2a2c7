//! Presentation of results, and reasons for missing ones: units, tables, latencies, progress, failures.

pub(crate) mod bars;
#[cfg(feature = "embedded")]
pub(crate) mod chart;
pub(crate) mod failure;
pub(crate) mod interrupt;
pub(crate) mod latency;
pub(crate) mod progress;
pub(crate) mod table;
pub(crate) mod units;
#[cfg(feature = "embedded")]
pub(crate) mod usl;

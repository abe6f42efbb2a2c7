//! The parts of a load: operations, keys and values, rate, connections.

pub(crate) mod collections;
pub(crate) mod data;
pub(crate) mod distribution;
pub(crate) mod fleet;
pub(crate) mod options;
pub(crate) mod pace;
pub(crate) mod random;
pub(crate) mod report;
pub(crate) mod requests;
pub(crate) mod routes;
pub(crate) mod worker;
pub(crate) mod workload;

//! The crate `gridkv`: nodes in the process of the test.

mod embedded;
mod embedded_cluster;
mod handles;
mod read_cache;
mod read_cache_model;
#[path = "../support/mod.rs"]
mod support;
mod ways;

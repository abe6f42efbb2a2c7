//! Programs that follow the manual of the last release still compile, and their tests pass.
//!
//! If this does not compile, a promise is broken: mend the crate. Edit `promised/` only together with an upgrade step
//! in `CHANGELOG.md`. `docs/COMPATIBILITY.md` has the promises.

// No lint applies to a record.
#![allow(warnings, clippy::all)]

// The examples name their shared library so.
extern crate self as measured;
pub use promised::shared::*;

#[path = "../support/scratch.rs"]
mod scratch;
mod unfinished;

#[rustfmt::skip]
mod promised {
    mod api;
    #[path = "examples/shared/lib.rs"] pub mod shared;
    #[path = "examples/embedded.rs"] mod embedded;
    #[path = "examples/custom_backend.rs"] mod custom_backend;
    #[path = "examples/custom_transport.rs"] mod custom_transport;
    #[path = "examples/kubernetes.rs"] mod kubernetes;
    #[path = "examples/leaderboard.rs"] mod leaderboard;
    #[path = "examples/mirror.rs"] mod mirror;
    #[path = "examples/01_high_concurrency/main.rs"] mod high_concurrency;
    #[path = "examples/02_strong_consistency/main.rs"] mod strong_consistency;
    #[path = "examples/03_high_availability/main.rs"] mod high_availability;
    #[path = "examples/04_low_latency/main.rs"] mod low_latency;
    #[path = "examples/05_large_cluster/main.rs"] mod large_cluster;
    #[path = "examples/06_dev_testing/tests.rs"] mod dev_testing;
}

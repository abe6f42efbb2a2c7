//! Programs that were written against the releases still compile, and their tests pass.
//!
//! If this does not compile, a promise is broken: mend the crate, never the folders of the releases.
//! `docs/COMPATIBILITY.md` has the promises.

// No lint applies to a record.
#![allow(warnings, clippy::all)]

// The examples name their shared library so. It is the same in all releases that have one.
extern crate self as measured;
pub use a327891::shared::*;

#[path = "../support/scratch.rs"]
mod scratch;
mod unfinished;

#[rustfmt::skip]
mod b5790df {
    mod api;
    #[path = "examples/embedded.rs"] mod embedded;
}

#[rustfmt::skip]
mod a327891 {
    mod api;
    #[path = "examples/shared/lib.rs"] pub mod shared;
    #[path = "examples/embedded.rs"] mod embedded;
    #[path = "examples/custom_backend.rs"] mod custom_backend;
    #[path = "examples/01_high_concurrency/main.rs"] mod high_concurrency;
    #[path = "examples/02_strong_consistency/main.rs"] mod strong_consistency;
    #[path = "examples/03_high_availability/main.rs"] mod high_availability;
    #[path = "examples/04_low_latency/main.rs"] mod low_latency;
    #[path = "examples/05_large_cluster/main.rs"] mod large_cluster;
    #[path = "examples/06_dev_testing/tests.rs"] mod dev_testing;
}

#[rustfmt::skip]
#[path = "1152e539"]
mod r1152e539 {
    mod api;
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

// Its examples are those of 1152e539, byte for byte.
#[rustfmt::skip]
mod a99fcc0a {
    mod api;
}

// Its other examples are those of 1152e539.
#[rustfmt::skip]
#[path = "34661fe2"]
mod r34661fe2 {
    mod api;
    #[path = "examples/04_low_latency/main.rs"] mod low_latency;
}

// Its other examples are those of 34661fe2.
#[rustfmt::skip]
#[path = "864bf68e"]
mod r864bf68e {
    mod api;
    #[path = "examples/05_large_cluster/main.rs"] mod large_cluster;
}

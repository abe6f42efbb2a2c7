//! The crate `gridkv`: nodes in the process of the test.

mod calls;
mod closed_nodes;
mod cluster_versions;
mod command_statistics;
mod documents;
mod drivers;
mod embedded;
mod embedded_cluster;
mod faults;
mod first_node;
mod following;
mod guarantees;
mod handles;
mod hot_keys;
mod kept;
mod loads;
mod loan_model;
mod locks;
mod messages;
mod posts;
mod read_cache;
mod read_cache_model;
mod regrouping;
mod replicated_cache;
mod replicated_log;
mod scans;
mod sequence;
mod shutdown;
mod switch;
mod together;
mod transports;
mod typed_floats;
mod ways;

use gridkv_tests as support;

mod atomic {
    mod embedded;
    mod history;
}

mod blocking {
    mod embedded;
}

mod feed {
    mod collections;
    mod embedded;
}

/// The same tests run in each replication mode.
#[path = "."]
mod log {
    const MODE: &str = "log";
    mod cluster_on_disk;
}

/// The clusters on disk of a327891 have this one.
#[path = "."]
mod leaderless {
    const MODE: &str = "leaderless";
    #[expect(clippy::duplicate_mod, reason = "it runs once for each mode")]
    mod cluster_on_disk;
}

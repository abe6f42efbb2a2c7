//! Clusters of real processes.

mod bulk_transactions;
mod clients;
mod cluster;
mod cluster_backup;
mod cluster_versions;
mod counts;
mod databases;
mod defaults;
mod failures;
mod flushes;
mod founding;
mod half_alive;
mod like_redis;
mod lost_messages;
mod mixed_transactions;
mod network;
mod one_server;
mod pipeline_order;
mod planned_changes;
mod read_leases;
mod read_order;
mod replicated_cache;
mod replicated_commands;
mod replicated_disks;
mod replicated_log;
mod rolling_upgrade;
mod round_trips;
mod scans;
mod sequence;
mod shutdown;
mod spread_generations;
mod status;
mod transports;
mod write_sizes;

use gridkv_tests as support;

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

//! The replication mode and the version of a cluster, as an application sees them.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::{GridKv, ReplicationMode};

use crate::support::until;

#[test]
fn an_application_sees_the_mode_the_version_and_the_primaries() {
    let start = |mode, seeds: &[String]| {
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().shutdown_timeout(Duration::ZERO);
        let builder = builder.sequence(false);
        builder.peer_listen("127.0.0.1:0".parse().unwrap()).seeds(seeds.to_vec()).replication(mode).start().unwrap()
    };
    let view = |db: &GridKv| block_on(db.cluster_status()).unwrap().unwrap();
    let alone = start(ReplicationMode::Leaderless, &[]);
    let seen = view(&alone);
    assert_eq!((seen.replication, seen.version, seen.primaries.len()), (ReplicationMode::Leaderless, 11, 0));
    assert!(Arc::ptr_eq(&seen.map, &view(&alone).map), "a map is converted once");

    let first = start(ReplicationMode::Log, &[]);
    let second = start(ReplicationMode::Log, &[first.peer_addr().unwrap().to_string()]);
    let seen = until("the joiner is a primary", || {
        Some(view(&second)).filter(|seen| seen.primaries.iter().any(|primary| primary.node == seen.me))
    });
    assert_eq!((seen.replication, seen.version, seen.primaries.len()), (ReplicationMode::Log, 11, 32));
    for (placement, primary) in seen.map.placements.iter().zip(seen.primaries.iter()) {
        assert_eq!(placement.orderer(), Some(primary.node));
        assert!((1..=placement.epoch).contains(&primary.term));
    }
}

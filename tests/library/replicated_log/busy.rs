//! A core that the application blocks for good is replaced.

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::GridKv;

use super::{SHARDS, embedded};
use crate::support::until;

fn primaries_of(node: &GridKv, me: gridkv::cluster::NodeNo) -> usize {
    block_on(node.cluster_status()).unwrap().unwrap().primaries.iter().filter(|primary| primary.node == me).count()
}

/// Code of the application blocks the only core of a node: first for less than the longest work, then for good.
#[test]
fn a_core_that_stays_blocked_loses_its_primaries() {
    let first = embedded(1, None);
    let nodes = [embedded(1, Some(&first)), embedded(1, Some(&first)), first];
    let incarnations = nodes.each_ref().map(|node| block_on(node.cluster_status()).unwrap().unwrap().me);
    until("three voters, and the primaries are spread", || {
        let has_voters = block_on(nodes[1].cluster_status()).unwrap().unwrap().map.voters.len() == 3;
        (has_voters && incarnations.iter().all(|&incarnation| primaries_of(&nodes[1], incarnation) >= SHARDS / 3))
            .then_some(())
    });
    let before = primaries_of(&nodes[1], incarnations[0]);
    block_on(nodes[0].on_core(0, |_| async { std::thread::sleep(Duration::from_millis(1500)) })).unwrap();
    assert_eq!(primaries_of(&nodes[1], incarnations[0]), before);

    let (release, blocked) = flume::bounded::<()>(0);
    std::thread::scope(|threads| {
        let _release = release;
        threads.spawn(|| block_on(nodes[0].on_core(0, move |_| async move { _ = blocked.recv() })));
        until("others have its primaries", || (primaries_of(&nodes[1], incarnations[0]) == 0).then_some(()));
        (0..100).for_each(|n| assert_eq!(block_on(nodes[1].incr(format!("k{n}"), 1)).unwrap(), 1));
    });
}

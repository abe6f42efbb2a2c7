//! An embedded node flushes a cache that it shares with a process.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::GridKv;

use crate::support::resp::{Reply, ask};
use crate::support::{Node, free_peer_address, until};

const SHARDS: u64 = 32;

/// The keys of which this node has a copy.
fn keys(node: &Node) -> BTreeSet<Vec<u8>> {
    ask(&mut node.connect(), "KEYS *").elements().iter().map(|key| key.bytes().to_vec()).collect()
}

#[test]
fn an_application_clears_the_whole_cluster() {
    let peer = free_peer_address().to_string();
    let flags = ["--replication", "log", "--replicas", "1", "--shards", "32", "--cores", "1", "--peer-listen", &peer];
    let node = Node::start(&flags);
    let (client, value) = (&mut node.connect(), "v".repeat(1000));
    (0..200).for_each(|key| assert_eq!(ask(client, &format!("SET key:{key} {value} EX 3600")), Reply::ok()));
    let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().peer_listen(free_peer_address());
    let db = builder.seeds([peer]).shutdown_timeout(Duration::ZERO).start().unwrap();
    until("each has its shards", || {
        let status = node.status();
        (status["shards"]["moving"] == 0 && status["here"]["copies"] == SHARDS / 2).then_some(())
    });
    assert!(!keys(&node).is_empty());
    block_on(db.clear()).unwrap();
    until("the other node is empty", || keys(&node).is_empty().then_some(()));
    assert!((0..200).all(|key| block_on(db.get(format!("key:{key}"))) == Ok(None)));
}

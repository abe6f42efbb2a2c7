//! In a cluster with read leases, the threads' caches serve linearizable reads.

use futures_lite::future::block_on;
use gridkv::{Blocking, Level, SetOptions};

use super::cache;
use super::cluster::cluster;
use crate::support::until;

/// Reads a key until this thread's cache answers. Each read must find that value.
fn cache_has(node: &Blocking, key: &str, value: Option<&str>) {
    until("a read is a hit", || {
        let before = cache(node).hits;
        (0..8).for_each(|_| assert_eq!(node.get(key).unwrap().as_deref(), value.map(str::as_bytes), "{key}"));
        (cache(node).hits > before).then_some(())
    });
}

#[test]
fn a_cached_read_shows_each_kind_of_write_of_any_node_at_once() {
    let all = cluster(3, 0);
    let nodes = Vec::from_iter(all.iter().map(|node| node.blocking()));
    let run = |at: usize, line: &str| {
        let (name, args) = line.split_once(' ').unwrap();
        block_on(args.split(' ').fold(all[at].command(name), |call, arg| call.arg(arg)).into_future()).unwrap();
    };
    let all_have = |key: &str, value| nodes.iter().for_each(|node| cache_has(node, key, value));
    run(0, "CONFIG SET read-leases yes");
    for (at, writer) in nodes.iter().enumerate() {
        all_have("a", None);
        writer.set("a", "plain").unwrap();
        all_have("a", Some("plain"));
        all_have("b", None);
        run(at, "MSET a both b both");
        all_have("b", Some("both"));
        all_have("a", Some("both"));
        writer.set_with("a", "all", SetOptions::new().level(Level::All)).unwrap();
        all_have("a", Some("all"));
        run(at, "FLUSHALL SYNC");
    }

    all_have("a", None);
    let hits = cache(&nodes[1]).hits;
    nodes[1].get_with("a", Level::All).unwrap();
    run(0, "CONFIG SET read-leases no");
    (0..8).for_each(|_| assert_eq!(nodes[1].get("a"), Ok(None)));
    assert_eq!(cache(&nodes[1]).hits, hits);
}

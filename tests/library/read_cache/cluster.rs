//! The caches under the replicated log: those of threads, and those of cores for hot keys of other nodes.

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::config::ClusterConfig;
use gridkv::{Builder, Bytes, Config, GridKv, Level, SetOptions};

use crate::support::{free_address, free_peer_address, until};

/// Nodes with three copies of each shard, none of which moves.
pub(crate) fn cluster(nodes: usize, hot_key_cache: usize) -> Vec<GridKv> {
    let mut all: Vec<GridKv> = Vec::new();
    for _ in 0..nodes {
        let cluster = Some(ClusterConfig { timeout: Duration::from_secs(20), ..ClusterConfig::default() });
        let node =
            Builder::from_config(Config { cluster, listen: Some(free_address()), http: None, ..Config::default() })
                .cores("1")
                .unwrap()
                .shards(32)
                .unwrap();
        let node = node.peer_listen(free_peer_address()).shutdown_timeout(Duration::ZERO).hot_key_cache(hot_key_cache);
        all.push(node.seeds(all.first().map(|first| first.peer_addr().unwrap().to_string())).start().unwrap());
    }
    for node in &all {
        node.blocking().ready().unwrap();
        until("all copies are complete", || {
            let view = block_on(node.cluster_status()).unwrap()?;
            let mut placements = view.map.placements.iter();
            placements
                .all(|p| p.joining.is_none() && p.replicas.iter().filter(|r| !r.filling).count() == 3)
                .then_some(())
        });
    }
    all
}

fn hits(node: &GridKv) -> u64 {
    super::cache(&node.blocking()).hits
}

fn one(node: &GridKv, key: &str) -> Option<Bytes> {
    node.blocking().get_with(key, Level::One).unwrap()
}

fn set(node: &GridKv, key: &str, value: &str, level: Level) {
    node.blocking().set_with(key, value, SetOptions::new().level(level)).unwrap();
}

/// Reads a key until this thread's cache answers with that value.
pub(crate) fn cache_has(node: &GridKv, key: &str, value: Option<&str>) {
    until("a read is a hit", || {
        let (before, found) = (hits(node), one(node, key));
        (hits(node) > before && found.as_deref() == value.map(str::as_bytes)).then_some(())
    });
}

/// On each node in turn, so on the key's primary, on its replicas, and on those without a copy.
fn caches_keep_the_promises(nodes: &[GridKv]) {
    for (node, other) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        cache_has(node, "k", None);
        for (value, level) in [("a", Level::One), ("b", Level::Quorum)].repeat(2) {
            set(node, "k", value, level);
            assert_eq!(one(node, "k").unwrap(), value, "a node shows its own writes");
            cache_has(node, "k", Some(value));
        }
        let before = hits(node);
        assert_eq!(node.blocking().get("k").unwrap().unwrap(), "b");
        set(other, "k", "other", Level::Quorum);
        assert_eq!(node.blocking().get("k").unwrap().unwrap(), "other");
        assert_eq!(hits(node), before, "a linearizable read uses no cache");
        cache_has(node, "k", Some("other"));
        node.command("FLUSHALL").wait().unwrap();
        assert_eq!(one(node, "k"), None);
    }
}

#[test]
fn threads_cache_the_copies_of_their_node() {
    let nodes = cluster(3, 0);
    caches_keep_the_promises(&nodes);
    for (round, writer) in nodes.iter().cycle().take(30).enumerate() {
        let value = round.to_string();
        set(writer, "k", &value, Level::All);
        nodes.iter().for_each(|node| assert_eq!(one(node, "k").unwrap(), value, "a write at `all` is seen"));
        nodes.iter().for_each(|node| cache_has(node, "k", Some(&value)));
    }
    let last = nodes.into_iter().next_back().unwrap();
    until("a node that is cut off refuses", || last.blocking().get_with("k", Level::One).err());
}

#[test]
fn a_node_without_a_copy_caches_a_hot_key_until_it_changes_or_expires() {
    let nodes = cluster(4, 1 << 20);
    caches_keep_the_promises(&nodes);
    nodes[0].blocking().set_with("k", "brief", SetOptions::new().ttl(Duration::from_millis(600))).unwrap();
    until("the key has expired", || {
        let is_gone = nodes[0].blocking().get("k").unwrap().is_none();
        let shown = nodes.iter().filter_map(|node| one(node, "k")).count();
        is_gone.then(|| assert_eq!(shown, 0))
    });
}

//! A flush deletes all its keys or none, whichever nodes are killed meanwhile.

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, Scratch, until};

/// Far more than a core or a shard deletes in one step. They are in four shards.
const KEYS: i64 = 80_000;
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

fn in_database(node: &Node, database: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", database]), Reply::ok());
    client
}

fn insist(client: &mut Client, line: &str) -> Reply {
    until("the command is served", || Some(ask(client, line)).filter(|reply| !reply.is_error()))
}

/// Fills database 0, and gives database 1 a key in each of the same shards.
fn fill(node: &Node) {
    let (mut client, mut other) = (node.connect(), in_database(node, "1"));
    for (first, tag) in (0..KEYS).step_by(1000).zip(TAGS.iter().cycle()) {
        let pairs = String::from_iter((first..first + 1000).map(|key| format!(" {{{tag}}}{key} v")));
        insist(&mut client, &format!("MSET{pairs}"));
    }
    TAGS.iter().for_each(|tag| _ = insist(&mut other, &format!("SET {tag} v")));
}

/// The keys of database 0 in a node's own copies. This waits for no lock.
fn stored(client: &mut Client) -> i64 {
    let info = text(&ask(client, "INFO keyspace"));
    info.split_once("db0:keys=").map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
}

/// Sends a flush, and returns as soon as a fifth of its keys are gone.
fn begin_flush(node: &Node) -> Client {
    let (mut client, mut watcher) = (node.connect(), in_database(node, "1"));
    until("the node has all keys", || (stored(&mut watcher) >= KEYS).then_some(()));
    client.send_raw(&encode(&["FLUSHDB"]));
    until("the flush has begun", || (0..1000).find(|_| stored(&mut watcher) < KEYS * 4 / 5));
    client
}

fn sizes(node: &Node) -> [i64; 2] {
    ["0", "1"].map(|database| insist(&mut in_database(node, database), "DBSIZE").integer())
}

#[test]
fn a_standalone_node_finishes_its_flush_once_with_any_number_of_cores() {
    for (backend, cores) in [("file", ["1", "2"]), ("tiered", ["2", "1"])] {
        let dir = Scratch::new("flush");
        let flags = ["--backend", backend, "--dir", dir.path(), "--peer-listen", "none", "--maxmemory", "64mb"];
        let start = |cores| Node::start(&[&flags[..], &["--oversubscribe", "--cores", cores]].concat());
        let restart = |mut node: Node, cores| {
            node.signal(libc::SIGKILL);
            node.wait();
            start(cores)
        };
        let node = start(cores[0]);
        fill(&node);
        let _client = begin_flush(&node);
        let node = restart(node, cores[1]);
        assert_eq!(sizes(&node), [0, 4], "{backend}");
        assert_eq!(ask(&mut node.connect(), "MSET {a}0 new {b}1000 new"), Reply::ok());
        assert_eq!(sizes(&restart(node, cores[0])), [2, 4], "{backend}");
    }
}

#[test]
fn a_cluster_finishes_its_flush_after_all_nodes_were_killed() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::restartable(nodes, &["--backend", "file", "--fsync", "always"]);
        fill(&cluster.nodes[0]);
        let _client = begin_flush(&cluster.nodes[0]);
        cluster.end_all(libc::SIGKILL);
        (0..nodes).for_each(|at| cluster.nodes[at] = cluster.begin(at));
        cluster.nodes.iter_mut().for_each(Node::until_ready);
        assert!(nodes > 1 || stored(&mut cluster.nodes[0].connect()) == 0, "a node that is alone finishes it first");
        insist(&mut cluster.nodes[0].connect(), "MSET {a}0 new {b}1000 new");
        assert_eq!(sizes(&cluster.nodes[0]), [2, 4], "{nodes} nodes");
    }
}

#[test]
fn the_other_nodes_finish_the_flush_of_a_killed_one() {
    let mut cluster = Cluster::of_three();
    fill(&cluster.nodes[0]);
    let _client = begin_flush(&cluster.nodes[0]);
    cluster.end(0, libc::SIGKILL);
    assert_eq!(sizes(&cluster.nodes[1]), [0, 4]);
}

#[test]
fn a_long_flush_needs_no_parts_and_ends_before_its_reply() {
    let cluster = Cluster::of_three();
    fill(&cluster.nodes[0]);
    let mut client = cluster.nodes[1].connect();
    assert_eq!(ask(&mut client, "FLUSHDB ASYNC"), Reply::ok());
    assert_eq!(ask(&mut client, "CLIENT CONSISTENCY one"), Reply::ok());
    assert_eq!(ask(&mut client, "DBSIZE"), Reply::Integer(0));
    assert_eq!(sizes(&cluster.nodes[2]), [0, 4]);
}

#[test]
fn a_flush_that_cannot_reach_a_shard_deletes_nothing() {
    let mut cluster = Cluster::restartable(3, &["--backend", "file", "--fsync", "always", "--replicas", "1"]);
    let mut client = cluster.nodes[0].connect();
    (0..100).for_each(|key| _ = insist(&mut client, &format!("SET {key} v")));
    cluster.end(2, libc::SIGKILL);
    assert!(ask(&mut client, "FLUSHALL").is_error());
    cluster.start_again(2);
    (0..100).for_each(|key| assert_eq!(insist(&mut client, &format!("GET {key}")), Reply::bulk("v")));
}

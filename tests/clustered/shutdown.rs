//! `gridkv-node admin shutdown` stops a whole cluster of real processes, and says first what that costs.
//!
//! Each node would wait ten minutes for a hand-over, which is longer than a test waits for its end.
//!
//! Not here: nodes of the last release (`rolling_upgrade.rs`).

use std::sync::atomic::{AtomicI64, Ordering};

use crate::support::resp::{Reply, ask};
use crate::support::{Cluster, Node, Seeds, until};
use gridkv_cluster::map::Map;
use serde_json::Value;

const KEYS: usize = 200;
/// The bytes before the map in its file.
const MAP_HEADER: usize = 16;

/// Three members that expect each other. Every second one has two cores.
fn plan(flags: &str) -> Cluster {
    let flags = format!("--expect-nodes 3 --shutdown-timeout 10m {flags}");
    let plan = Cluster::plan(3, &Vec::from_iter(flags.split_whitespace())).seeds(Seeds::All);
    plan.each_member(|at, member| member.patient().with_cores(1 + at % 2))
}

fn start(site: &Cluster) -> [Node; 3] {
    let mut nodes = [0, 1, 2].map(|at| site.begin(at));
    nodes.iter_mut().for_each(Node::until_ready);
    until("all nodes vote, and have all their copies", || {
        let is_whole = |status: Value| {
            status["state"] == "ok"
                && status["shards"]["moving"] == 0
                && status["here"]["copies"] != 0
                && status["voters"].as_array().is_some_and(|voters| voters.len() == 3)
        };
        nodes.iter().map(Node::status).all(is_whole).then_some(())
    });
    nodes
}

fn fill(node: &Node) {
    let mut client = node.connect();
    for key in 0..KEYS {
        until("the key is written", || (ask(&mut client, &format!("SET {key} v")) == Reply::ok()).then_some(()));
    }
}

/// What the command prints, as an error if it fails.
fn shutdown(node: &Node, flags: &[&str]) -> Result<String, String> {
    node.admin(&[&["shutdown"], flags].concat()).result()
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is missing in:\n{text}");
}

fn assert_all_end(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(|node| assert!(node.wait().success()));
}

fn in_memory(flags: &'static str) {
    let site = plan(flags);
    let mut nodes = start(&site);
    fill(&nodes[0]);
    until("each key is counted once", || {
        let plan: Value =
            serde_json::from_str(&shutdown(&nodes[1], &["--dry-run", "--yes", "--json"]).unwrap()).unwrap();
        (plan["keys"] == KEYS).then_some(())
    });
    assert_says(
        &shutdown(&nodes[1], &["--force"]).unwrap_err(),
        "nothing was stopped; this would cost: all data is lost",
    );
    assert!(ask(&mut nodes[1].connect(), "CLUSTER GRIDKV SHUTDOWN YES PLEASE").is_error());
    nodes.iter().for_each(|node| assert!(!node.output().contains("shuts the cluster down")));

    let said = shutdown(&nodes[1], &["--yes"]).unwrap();
    assert_says(&said, "warning: all data is lost");
    assert_says(&said, "done: 3 of 3 nodes stop now");
    assert_all_end(&mut nodes);
    nodes.iter().for_each(|node| assert_says(&node.output(), "shuts the cluster down"));

    // The same directories give an empty cluster, which needs no consent.
    let mut nodes = start(&site);
    until("it serves", || (ask(&mut nodes[0].connect(), "DEL 1") == Reply::Integer(0)).then_some(()));
    assert_says(&shutdown(&nodes[0], &[]).unwrap(), "no data is lost");
    assert_all_end(&mut nodes);
}

#[test]
fn data_in_memory_ends_only_with_consent_under_the_log() {
    in_memory("--replication log");
}

#[test]
fn data_in_memory_ends_only_with_consent_in_a_leaderless_cluster() {
    in_memory("--replication leaderless --replicas 2 --write-quorum 2 --read-quorum 1");
}

/// Stops all nodes in that way while clients count, and starts them again.
fn on_disk(flags: &'static str, stop: impl FnOnce(&[Node])) {
    let site = plan(flags);
    let mut nodes = start(&site);
    let acknowledged = [const { AtomicI64::new(0) }; 6];
    let clients = Vec::from_iter((0..acknowledged.len()).map(|key| nodes[key % 3].connect()));
    std::thread::scope(|scope| {
        for (key, (mut client, last)) in clients.into_iter().zip(&acknowledged).enumerate() {
            scope.spawn(move || {
                while let Some(reply) = client.try_call(&["INCR", &key.to_string()]) {
                    if let Reply::Integer(count) = reply {
                        last.store(count, Ordering::Relaxed);
                    }
                }
            });
        }
        until("all count", || acknowledged.iter().all(|last| last.load(Ordering::Relaxed) > 20).then_some(()));
        stop(&nodes);
        assert_all_end(&mut nodes);
        // After a failure, too, the clients end with the nodes.
        drop(nodes);
    });
    let nodes = start(&site);
    for (key, last) in acknowledged.into_iter().enumerate() {
        let read = || Some(ask(&mut nodes[0].connect(), &format!("INCRBY {key} 0"))).filter(|reply| !reply.is_error());
        assert!(until("the counter is served", read).integer() >= last.into_inner());
    }
    assert_eq!(nodes[0].status()["shards"]["losses"], 0);
}

fn by_command(nodes: &[Node]) {
    assert_says(&shutdown(&nodes[2], &[]).unwrap(), "no data is lost: it stays on disk");
}

#[test]
fn data_on_disk_returns_under_the_log() {
    on_disk("--backend file --fsync never", by_command);
}

#[test]
fn data_on_disk_returns_in_a_leaderless_cluster() {
    on_disk("--backend file --replication leaderless --replicas 1 --write-quorum 1 --read-quorum 1", by_command);
}

#[test]
fn data_on_disk_returns_after_a_signal_to_all_nodes() {
    on_disk("--backend file --fsync never", |nodes| nodes.iter().for_each(|node| node.signal(libc::SIGTERM)));
}

#[test]
fn the_node_that_is_left_with_all_data_after_a_signal_to_all_names_the_command_that_ends_it() {
    let site = plan("");
    let mut nodes = start(&site);
    fill(&nodes[0]);
    nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
    let last = until("one is left", || nodes.iter().find(|node| node.output().contains("gridkv-node admin shutdown")));
    assert_says(&shutdown(last, &["--yes"]).unwrap(), &format!("{KEYS} keys\ndone: 1 of 1 nodes"));
    assert_all_end(&mut nodes);
}

#[test]
fn an_unreachable_member_is_named_and_left_running_and_no_majority_is_needed() {
    let site = plan("--replace-after 10m");
    let mut nodes = start(&site);
    nodes[2].signal(libc::SIGSTOP);
    let said = shutdown(&nodes[0], &["--yes"]).unwrap_err();
    assert_says(&said, "cannot be stopped: unreachable");
    assert_says(&said, "nothing was stopped");
    let left = format!("2 of 3 nodes stop now; these may still run: {} (unreachable)", site.members[2].peer);
    assert_says(&shutdown(&nodes[0], &["--force"]).unwrap(), &left);
    assert_all_end(&mut nodes[..2]);
    nodes[2].signal(libc::SIGCONT);
    assert_says(&shutdown(&nodes[2], &["--force"]).unwrap(), "1 of 3 nodes stop now");
    assert_all_end(&mut nodes[2..]);
}

/// The third node is a member again, but cannot open its ports: its file of a long catalog hangs.
#[test]
fn a_member_that_is_still_starting_ends_with_success_too() {
    let site = plan("--replace-after 10m");
    let mut nodes = start(&site);
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    let library = format!("#!lua name=long\nredis.register_function('f', function() end) --{}", "x".repeat(100_000));
    // A node reads that file only for what its map lacks. If a change of the map defeats a trim, a later one works.
    until("the library has left the map", || {
        assert!(!nodes[0].connect().call(&["FUNCTION", "LOAD", "REPLACE", &library]).is_error());
        let map = Map::decode(&std::fs::read(site.folder.join("0/map")).unwrap()[MAP_HEADER..]).unwrap();
        map.catalog.filter(|log| log.base != 0)
    });
    let catalog = site.folder.join("2/catalog");
    _ = std::fs::remove_file(&catalog);
    assert!(std::process::Command::new("mkfifo").arg(catalog).status().unwrap().success());
    nodes[2] = site.begin(2);
    until("it has joined", || nodes[2].output().contains("is a member of its cluster").then_some(()));
    assert_says(&until("all take the order", || shutdown(&nodes[0], &["--yes"]).ok()), "3 of 3 nodes stop now");
    assert_all_end(&mut nodes);
    assert_says(&nodes[2].output(), "stopped before the node was ready");
}

#[test]
fn a_standalone_node_says_how_it_is_stopped() {
    assert_says(&shutdown(&Node::with_cores(1), &["--yes"]).unwrap_err(), "stop it with SIGTERM");
}

//! `gridkv-node admin shutdown` stops a whole cluster of real processes, and says first what that costs.
//!
//! Each node would wait ten minutes for a hand-over, which is longer than a test waits for its end.
//!
//! Not here: nodes of the last release (`rolling_upgrade.rs`).

use std::sync::atomic::{AtomicI64, Ordering};

use crate::support::resp::{Reply, ask};
use crate::support::{Node, Scratch, cpus, free_peer_address, refused, until};
use futures_lite::future::block_on;
use gridkv::{Error, GridKv};
use serde_json::Value;

const KEYS: usize = 200;

/// The addresses, directories and flags of three nodes.
struct Site {
    peers: [String; 3],
    folder: Scratch,
    flags: &'static str,
}

impl Site {
    fn new(flags: &'static str) -> Site {
        let peers = [(); 3].map(|()| free_peer_address().to_string());
        Site { peers, folder: Scratch::new("shutdown"), flags }
    }

    fn start(&self) -> [Node; 3] {
        let mut nodes = [0, 1, 2].map(|n: usize| {
            let (peer, seeds, cores) = (&self.peers[n], self.peers.join(","), (1 + n % 2).min(cpus()));
            let flags = format!(
                "--cores {cores} --shards 32 --peer-listen {peer} --seed {seeds} --expect-nodes 3 \
                 --shutdown-timeout 10m --cluster-timeout 20s {} --dir",
                self.flags
            );
            let dir = self.folder.join(n.to_string());
            Node::begin(&Vec::from_iter(flags.split_whitespace().chain(dir.to_str())))
        });
        nodes.iter_mut().for_each(Node::until_ready);
        until("all nodes vote, and have all their copies", || {
            let is_whole = |status: Value| {
                status["state"] == "ok"
                    && status["shards"]["moving"] == 0
                    && status["here"]["copies"] != 0
                    && status["voters"].as_array().is_some_and(|voters| voters.len() == 3)
            };
            nodes.iter().map(status).all(is_whole).then_some(())
        });
        nodes
    }
}

fn status(node: &Node) -> Value {
    serde_json::from_slice(ask(&mut node.connect(), "CLUSTER GRIDKV STATUS").bytes()).unwrap()
}

fn fill(node: &Node) {
    let mut client = node.connect();
    for key in 0..KEYS {
        until("the key is written", || (ask(&mut client, &format!("SET {key} v")) == Reply::ok()).then_some(()));
    }
}

/// What the command prints, as an error if it fails.
fn shutdown(node: &Node, flags: &[&str]) -> Result<String, String> {
    let ended = refused(&[&["admin", "shutdown", "--node", &node.resp.to_string()], flags].concat());
    if ended.status.success() { Ok(ended.output) } else { Err(ended.output) }
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is missing in:\n{text}");
}

fn assert_all_end(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(|node| assert!(node.wait().success()));
}

fn in_memory(flags: &'static str) {
    let site = Site::new(flags);
    let mut nodes = site.start();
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
    let mut nodes = site.start();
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
    let site = Site::new(flags);
    let mut nodes = site.start();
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
    let nodes = site.start();
    for (key, last) in acknowledged.into_iter().enumerate() {
        let read = || Some(ask(&mut nodes[0].connect(), &format!("INCRBY {key} 0"))).filter(|reply| !reply.is_error());
        assert!(until("the counter is served", read).integer() >= last.into_inner());
    }
    assert_eq!(status(&nodes[0])["shards"]["losses"], 0);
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
    let site = Site::new("");
    let mut nodes = site.start();
    fill(&nodes[0]);
    nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
    let last = until("one is left", || nodes.iter().find(|node| node.output().contains("gridkv-node admin shutdown")));
    assert_says(&shutdown(last, &["--yes"]).unwrap(), &format!("{KEYS} keys\ndone: 1 of 1 nodes"));
    assert_all_end(&mut nodes);
}

#[test]
fn an_unreachable_member_is_named_and_left_running_and_no_majority_is_needed() {
    let site = Site::new("--replace-after 10m");
    let mut nodes = site.start();
    nodes[2].signal(libc::SIGSTOP);
    let said = shutdown(&nodes[0], &["--yes"]).unwrap_err();
    assert_says(&said, "cannot be stopped: unreachable");
    assert_says(&said, "nothing was stopped");
    let left = format!("2 of 3 nodes stop now; these may still run: {} (unreachable)", site.peers[2]);
    assert_says(&shutdown(&nodes[0], &["--force"]).unwrap(), &left);
    assert_all_end(&mut nodes[..2]);
    nodes[2].signal(libc::SIGCONT);
    assert_says(&shutdown(&nodes[2], &["--force"]).unwrap(), "1 of 3 nodes stop now");
    assert_all_end(&mut nodes[2..]);
}

#[test]
fn an_embedded_node_without_a_port_for_clients_closes_with_consent_and_can_give_the_order() {
    for is_ordered_by_application in [false, true] {
        let peer = free_peer_address().to_string();
        let mut node = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &peer]);
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap();
        let db = builder.peer_listen(free_peer_address()).seeds([peer]).start().unwrap();
        until("both know each other", || (status(&node)["members"]["alive"] == 2).then_some(()));
        assert_says(&shutdown(&node, &[]).unwrap_err(), "their requests fail: 1 embedded node");
        match is_ordered_by_application {
            true => drop(db.command("CLUSTER").args(["GRIDKV", "SHUTDOWN", "YES"]).wait().unwrap()),
            false => assert_says(&shutdown(&node, &["--yes"]).unwrap(), "stops; its application goes on"),
        }
        assert!(node.wait().success());
        until("the handle is closed", || matches!(block_on(db.get("k")), Err(Error::Closed)).then_some(()));
        block_on(db.close()).unwrap();
    }
}

#[test]
fn a_standalone_node_says_how_it_is_stopped() {
    assert_says(&shutdown(&Node::with_cores(1), &["--yes"]).unwrap_err(), "stop it with SIGTERM");
}

//! `admin status`, `/readyz` and `/safe-to-restart` tell the truth at every node, wherever the trouble is.
//!
//! Not here: replicas that are behind (the simulator), and the same under load (`gridkv-bench chaos`).

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::resp::{Reply, ask};
use crate::support::{Node, Scratch, free_peer_address, refused, until};

const ON_DISK: &[&str] = &["--backend", "file", "--fsync", "200ms"];

/// Three nodes with three copies.
struct WatchedCluster {
    nodes: Vec<Node>,
    peers: [String; 3],
    flags: &'static [&'static str],
    /// The file system of the third node, if it has its own.
    mount: Option<SmallDisk>,
    folder: Scratch,
}

/// A tmpfs, until this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(&self, options: &str) {
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.0).status();
        assert!(status.unwrap().success(), "a tmpfs cannot be mounted with {options}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn status(node: &Node) -> Value {
    serde_json::from_slice(ask(&mut node.connect(), "CLUSTER GRIDKV STATUS").bytes()).expect("the answer is JSON")
}

fn code(node: &Node, page: &str) -> u16 {
    node.http_get(page).expect("the node answers").0
}

fn names(status: &Value, peer: &str, trouble: &str) -> bool {
    status["troubles"].as_array().unwrap().iter().any(|it| it["peer"] == peer && it["trouble"] == trouble)
        && status["to_do"].is_string()
}

impl WatchedCluster {
    fn start(flags: &'static [&'static str], has_small_disk: bool) -> WatchedCluster {
        let (peers, folder) = ([(); 3].map(|()| free_peer_address().to_string()), Scratch::new("status"));
        let mount = has_small_disk.then(|| SmallDisk(folder.join("2")));
        if let Some(disk) = &mount {
            std::fs::create_dir(&disk.0).unwrap();
            disk.mount("size=1g,mode=700");
        }
        let mut cluster = WatchedCluster { nodes: Vec::new(), peers, flags, mount, folder };
        cluster.nodes = (0..3).map(|at| cluster.begin(at)).collect();
        cluster.until_well();
        let mut client = cluster.nodes[0].connect();
        (0..100).for_each(|key| assert_eq!(ask(&mut client, &format!("SET k{key} {key:01000}")), Reply::ok()));
        cluster
    }

    fn begin(&self, at: usize) -> Node {
        let (dir, seeds) = (self.folder.join(at.to_string()), self.peers.join(","));
        let mut flags = vec!["--cores", "1", "--shards", "32", "--cluster-timeout", "20s", "--expect-nodes", "3"];
        flags.extend(["--peer-listen", &self.peers[at], "--seed", &seeds, "--dir", dir.to_str().unwrap()]);
        Node::begin(&[&flags, self.flags].concat())
    }

    fn until_well(&mut self) {
        self.nodes.iter_mut().for_each(Node::until_ready);
        for node in &self.nodes {
            until("all is well", || {
                let status = status(node);
                let is_ok = status["state"] == "ok" && status["voters"].as_array()?.len() == 3;
                (is_ok && code(node, "/safe-to-restart") == 200).then_some(())
            });
        }
    }

    /// Waits until every node has the state `full` for that trouble of the third one, and takes clients.
    fn until_full(&self, trouble: &str) {
        for node in &self.nodes {
            let is_full = |status: &Value| status["state"] == "full" && names(status, &self.peers[2], trouble);
            until("the status names the full node", || Some(status(node)).filter(is_full));
            let has_metric = || node.http_get("/metrics").unwrap().1.contains("\ngridkv_cluster_members_full 1\n");
            until("the metrics count it, and the node is ready", || {
                (has_metric() && code(node, "/readyz") == 200).then_some(())
            });
        }
    }
}

#[test]
fn the_first_answer_after_a_freeze_shows_it_and_the_tool_gives_up_on_the_frozen_node() {
    let mut cluster = WatchedCluster::start(&[], false);
    let [first, second, frozen] = &cluster.nodes[..] else { unreachable!() };
    frozen.signal(libc::SIGSTOP);
    until("it stands still", || frozen.stands_still().then_some(()));
    std::thread::scope(|threads| {
        threads.spawn(|| {
            let (began, address) = (Instant::now(), frozen.resp.to_string());
            let output = refused(&["admin", "status", "--node", &address]).output;
            assert!(output.contains("is silent") && began.elapsed() < Duration::from_secs(20), "{output}");
        });
        threads.spawn(|| assert_eq!(code(second, "/safe-to-restart"), 503));
        let status = status(first);
        assert!(status["state"] != "ok" && status["shards"]["degraded"] == 32, "{status}");
        assert!(status["to_do"].as_str().unwrap().contains(&cluster.peers[2]), "{status}");
        until("the others stay ready", || (code(first, "/readyz") == 200).then_some(()));
    });
    frozen.signal(libc::SIGCONT);
    cluster.until_well();
}

#[test]
fn full_memory_shows_at_every_node_before_a_write_is_refused() {
    let mut cluster = WatchedCluster::start(&[], false);
    assert_eq!(ask(&mut cluster.nodes[2].connect(), "CONFIG SET maxmemory 50kb"), Reply::ok());
    cluster.until_full("memory full");
    until("a restart may be the cure", || (code(&cluster.nodes[0], "/safe-to-restart") == 200).then_some(()));
    assert_eq!(ask(&mut cluster.nodes[2].connect(), "CONFIG SET maxmemory 0"), Reply::ok());
    cluster.until_well();
}

#[test]
#[ignore = "needs the right to mount"]
fn a_full_disk_shows_at_every_node_and_leaves_all_ready() {
    let mut cluster = WatchedCluster::start(ON_DISK, true);
    cluster.mount.iter().for_each(|disk| disk.mount("remount,size=200m"));
    cluster.until_full("disk full");
    cluster.nodes.iter().for_each(|node| assert_eq!(code(node, "/safe-to-restart"), 503));
    cluster.mount.iter().for_each(|disk| disk.mount("remount,size=1g"));
    cluster.until_well();
}

/// Two copies that may have lost their ends wait for the third, although the map shows a quorum.
#[test]
fn shards_that_wait_for_a_copy_after_a_crash_count_as_blocked() {
    let mut cluster =
        WatchedCluster::start(&["--backend", "file", "--fsync", "200ms", "--replace-after", "10m"], false);
    cluster.nodes.iter().for_each(|node| node.signal(libc::SIGKILL));
    cluster.nodes.iter_mut().for_each(|node| _ = node.wait());
    (0..2).for_each(|at| cluster.nodes[at] = cluster.begin(at));
    for node in &cluster.nodes[..2] {
        let waits = || {
            let page = node.http_get("/metrics")?.1;
            (page.contains("\ngridkv_cluster_members_alive 2\n")
                && page.contains("\ngridkv_cluster_shards_blocked 32\n"))
            .then_some(())
        };
        until("all shards are blocked", waits);
        assert_eq!([code(node, "/readyz"), code(node, "/safe-to-restart")], [503; 2]);
    }
    cluster.nodes[2] = cluster.begin(2);
    cluster.until_well();
}

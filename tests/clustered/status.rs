//! `admin status`, `/readyz` and `/safe-to-restart` tell the truth at every node, wherever the trouble is.
//!
//! Not here: replicas that are behind (the simulator), and the same under load (`gridkv-bench chaos`).

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::resp::{Reply, ask};
use crate::support::{Cluster, Node, Seeds, refused, until};

const ON_DISK: &[&str] = &["--backend", "file", "--fsync", "200ms"];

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

fn code(node: &Node, page: &str) -> u16 {
    node.http_get(page).expect("the node answers").0
}

fn names(status: &Value, peer: &str, trouble: &str) -> bool {
    status["troubles"].as_array().unwrap().iter().any(|it| it["peer"] == peer && it["trouble"] == trouble)
        && status["to_do"].is_string()
}

/// Three members that expect each other.
fn plan(flags: &[&str]) -> Cluster {
    Cluster::plan(3, &["--expect-nodes", "3"]).seeds(Seeds::All).each_member(|_, member| member.with(flags).patient())
}

/// Starts them, and writes some keys.
fn filled(plan: Cluster) -> Cluster {
    let mut cluster = plan.start_together();
    until_well(&mut cluster);
    let mut client = cluster.nodes[0].connect();
    (0..100).for_each(|key| assert_eq!(ask(&mut client, &format!("SET k{key} {key:01000}")), Reply::ok()));
    cluster
}

fn until_well(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    for node in &cluster.nodes {
        until("all is well", || {
            let status = node.status();
            let is_ok = status["state"] == "ok" && status["voters"].as_array()?.len() == 3;
            (is_ok && code(node, "/safe-to-restart") == 200).then_some(())
        });
    }
}

/// Waits until every node has the state `full` for that trouble of the third one, and takes clients.
fn until_full(cluster: &Cluster, trouble: &str) {
    for node in &cluster.nodes {
        let is_full = |status: &Value| status["state"] == "full" && names(status, &cluster.members[2].peer, trouble);
        until("the status names the full node", || Some(node.status()).filter(is_full));
        let has_metric = || node.http_get("/metrics").unwrap().1.contains("\ngridkv_cluster_members_full 1\n");
        until("the metrics count it, and the node is ready", || {
            (has_metric() && code(node, "/readyz") == 200).then_some(())
        });
    }
}

#[test]
fn the_first_answer_after_a_freeze_shows_it_and_the_tool_gives_up_on_the_frozen_node() {
    let mut cluster = filled(plan(&[]));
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
        let status = first.status();
        assert!(status["state"] != "ok" && status["shards"]["degraded"] == 32, "{status}");
        assert!(status["to_do"].as_str().unwrap().contains(&cluster.members[2].peer), "{status}");
        until("the others stay ready", || (code(first, "/readyz") == 200).then_some(()));
    });
    frozen.signal(libc::SIGCONT);
    until_well(&mut cluster);
}

#[test]
fn full_memory_shows_at_every_node_before_a_write_is_refused() {
    let mut cluster = filled(plan(&[]));
    assert_eq!(ask(&mut cluster.nodes[2].connect(), "CONFIG SET node-maxmemory 50kb"), Reply::ok());
    until_full(&cluster, "memory full");
    until("a restart may be the cure", || (code(&cluster.nodes[0], "/safe-to-restart") == 200).then_some(()));
    assert_eq!(ask(&mut cluster.nodes[2].connect(), "CONFIG SET node-maxmemory 0"), Reply::ok());
    until_well(&mut cluster);
}

#[test]
#[ignore = "needs the right to mount"]
fn a_full_disk_shows_at_every_node_and_leaves_all_ready() {
    let plan = plan(ON_DISK);
    // The folder is removed after the disk in it is unmounted.
    let _folder = plan.folder.clone();
    let disk = SmallDisk(plan.members[2].dir.clone());
    std::fs::create_dir(&disk.0).unwrap();
    disk.mount("size=1g,mode=700");
    let mut cluster = filled(plan);
    disk.mount("remount,size=200m");
    until_full(&cluster, "disk full");
    cluster.nodes.iter().for_each(|node| assert_eq!(code(node, "/safe-to-restart"), 503));
    disk.mount("remount,size=1g");
    until_well(&mut cluster);
}

/// Two copies that may have lost their ends wait for the third, although the map shows a quorum.
#[test]
fn shards_that_wait_for_a_copy_after_a_crash_count_as_blocked() {
    let mut cluster = filled(plan(&["--backend", "file", "--fsync", "200ms", "--replace-after", "10m"]));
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
    until_well(&mut cluster);
}

//! The replication mode and the version of a cluster, as an operator sets and sees them.
//!
//! Not here: what needs the program of the last release (`rolling_upgrade.rs`).

use std::fs;
use std::path::Path;

use crate::support::resp::Reply;
use crate::support::{Node, Scratch, free_peer_address, refused, until};

fn begin(peer: &str, flags: &[&str]) -> Node {
    Node::begin(&[&["--cores", "1", "--shards", "32", "--peer-listen", peer], flags].concat())
}

/// The version and the mode of the node's cluster, once the node is a member.
fn version_and_mode(node: &Node) -> (u64, String) {
    until("the node is a member, and listens", || node.output().contains("ready: ").then_some(()));
    let status = until("the node answers", || node.try_status());
    (status["version"].as_u64().unwrap(), status["replication"].as_str().unwrap().to_owned())
}

#[test]
fn the_founder_sets_the_mode_and_a_joiner_with_the_other_one_warns() {
    for (mode, other) in [("log", "leaderless"), ("leaderless", "log")] {
        let [first, second, third] = [(); 3].map(|()| free_peer_address().to_string());
        let founder = begin(&first, &["--replication", mode]);
        assert_eq!(version_and_mode(&founder), (11, mode.into()));
        assert!(founder.output().contains("the setting `replication` says so"));
        let differing = begin(&second, &["--seed", &first, "--replication", other]);
        let indifferent = begin(&third, &["--seed", &first]);
        for joiner in [&differing, &indifferent] {
            assert_eq!(version_and_mode(joiner), (11, mode.into()));
        }
        let warning = format!("the cluster has replication {mode}; this node's setting, {other}, has no effect");
        assert!(differing.output().contains(&warning));
        assert!(!indifferent.output().contains("has no effect") && !founder.output().contains("has no effect"));
    }
}

#[test]
fn the_log_is_refused_with_scratch_files() {
    let scratch = Scratch::new("log-on-disk");
    let dir = scratch.join("node");
    let flags = ["--backend", "lsm-memory", "--maxmemory", "64mb", "--replicas", "1", "--dir", dir.to_str().unwrap()];
    let refusal = refused(&[&flags[..], &["--replication", "log", "--peer-listen", "127.0.0.1:0"]].concat());
    let said = refusal.output;
    assert!(!refusal.status.success() && !dir.exists(), "{said}");
    assert!(said.contains("`log` does not support") && said.contains("choose `leaderless`"), "{said}");
    let unasked =
        refused(&[&flags[..], &["--listen", "none", "--http", "none", "--peer-listen", "127.0.0.1:0"]].concat());
    assert!(!unasked.status.success() && unasked.output.contains("--replication leaderless"), "{}", unasked.output);
}

#[test]
fn values_on_disk_are_refused_in_a_cluster_with_the_log() {
    let scratch = Scratch::new("log-and-scratch");
    let dir = scratch.join("node");
    let (peer, own) = (free_peer_address().to_string(), [0, 1].map(|n| dir.join(n.to_string())));
    let mut founder = begin(&peer, &["--replication", "log", "--replicas", "1", "--dir", own[0].to_str().unwrap()]);
    founder.until_ready();
    let assert_refused = |peer: &str, dir: &Path, more: &[&str]| {
        let flags =
            ["--backend", "lsm-memory", "--maxmemory", "64mb", "--replicas", "1", "--dir", dir.to_str().unwrap()];
        let mut node = begin(peer, &[&flags[..], more].concat());
        assert!(!node.wait().success() && node.output().contains("--replication log, which `lsm-memory`"));
    };
    assert_refused(&free_peer_address().to_string(), &own[1], &["--seed", &peer]);
    drop(founder);
    assert_refused(&peer, &own[0], &[]);
}

#[test]
fn a_new_cluster_needs_no_upgrade_and_each_directory_names_its_version() {
    let scratch = Scratch::new("upgrade-alone");
    let dir = scratch.join("node");
    let (first, second) = (free_peer_address().to_string(), free_peer_address().to_string());
    let own = [0, 1].map(|n| dir.join(n.to_string()));
    let has_version = |n: usize| fs::read_to_string(own[n].join("identity")).unwrap().contains("version = 11");
    let on_disk = |n: usize| {
        ["--backend", "file", "--replication", "leaderless", "--replicas", "1", "--dir", own[n].to_str().unwrap()]
    };
    let mut node = begin(&first, &on_disk(0));
    node.until_ready();
    assert_eq!(node.connect().call(&["SET", "k", "v"]), Reply::ok());

    let monitor = ["ACL", "SETUSER", "monitor", "on", ">sesame", "+cluster|info"];
    assert_eq!(node.connect().call(&monitor), Reply::ok());
    let said = node.admin(&["upgrade", "--user", "monitor", "--password", "sesame"]).result().unwrap_err();
    assert!(said.contains("+cluster|gridkv"), "{said}");

    let done = "done: the cluster has version 11, and admits no older program\n";
    assert_eq!(node.admin(&["upgrade"]).result(), Ok(done.into()));
    assert!(has_version(0));
    assert_eq!(node.admin(&["upgrade", "--json"]).result(), Ok("{\"ok\":true,\"version\":11}\n".into()), "once more");

    drop(node);
    let mut nodes = [begin(&first, &on_disk(0)), begin(&second, &[&on_disk(1)[..], &["--seed", &first]].concat())];
    for node in &mut nodes {
        node.until_ready();
        assert_eq!(version_and_mode(node), (11, "leaderless".into()));
        until("the key is read", || (node.connect().call(&["GET", "k"]) == Reply::bulk("v")).then_some(()));
    }
    until("the joiner's directory has the version", || has_version(1).then_some(()));
}

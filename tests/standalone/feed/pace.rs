//! Bursts of writers, and readers that are gone, cost a reader that keeps up nothing.

use super::mirror::keys;
use super::{changes, error};
use crate::support::resp::{Reply, ask, encode, text};
use crate::support::{Cluster, Node, until};

#[test]
fn a_burst_in_one_shard_of_a_full_backlog_resets_nobody() {
    let (small, value) = (["--backlog-size", "1mb"], "v".repeat(10_000));
    let (alone, cluster) = (Node::start(&[&["--cores", "1"], &small[..]].concat()), Cluster::of_three_with(&small));
    for node in [&alone, &cluster.nodes[0]] {
        let (mut client, cursor) = (node.connect(), &mut "$".to_owned());
        changes(&mut client, &mut "$".to_owned());
        keys(300).for_each(|key| assert_eq!(client.call(&["SET", &key, &value]), Reply::ok()));
        changes(&mut client, cursor);
        for key in keys(10) {
            (0..25).for_each(|_| assert_eq!(client.call(&["SET", &key, &value]), Reply::ok()));
            assert!(changes(&mut client, cursor).iter().all(|line| line.starts_with("set ")), "{key} was reset");
        }
    }
}

#[test]
fn readers_that_wait_give_way_on_a_full_core() {
    let node = Node::start(&["--cores", "1", "--shards", "32"]);
    let (begun, mut readers) = (std::time::Instant::now(), (0..128).map(|_| node.connect()).collect::<Vec<_>>());
    readers.iter_mut().for_each(|reader| reader.send_raw(&encode(&["CHANGES", "$", "BLOCK", "0"])));
    drop(readers);
    until("a further reader has waited", || match node.connect().call(&["CHANGES", "$", "BLOCK", "100"]) {
        reply if reply.is_error() => {
            assert!(error(reply).starts_with("TRYAGAIN") && begun.elapsed().as_secs() < 40);
            None
        }
        _ => Some(()),
    });
}

#[test]
fn a_reader_that_waits_is_a_blocked_client() {
    let node = Node::start(&["--cores", "1"]);
    let (mut reader, mut other) = (node.connect(), node.connect());
    let shows = |line| text(&ask(&mut node.connect(), "INFO")).lines().any(|shown| shown == line);
    reader.send_raw(&encode(&["CHANGES", "$", "BLOCK", "0"]));
    until("it waits", || (shows("blocked_clients:1") && shows("feed_readers:1")).then_some(()));
    ask(&mut other, "SET k v");
    reader.receive();
    assert_eq!(["blocked_clients:0", "feed_readers:0", "feed_changes:1"].map(shows), [true; 3]);
}

#[test]
fn the_wait_of_a_reader_is_no_latency_and_the_list_of_rules_names_the_feed() {
    let node = Node::start(&["--cores", "1"]);
    let names_feed = || node.admin(&["together", "list"]).success().contains("change feed");
    assert!(!names_feed());
    let (before, began) = (node.metric("gridkv_request_duration_seconds_sum"), std::time::Instant::now());
    assert!(!ask(&mut node.connect(), "CHANGES $ BLOCK 500").is_error() && began.elapsed().as_millis() >= 500);
    assert!(names_feed());
    assert!(node.metric("gridkv_request_duration_seconds_sum") - before < 0.5);
}

/// The smallest batch asks four shards at a time, and a third of the 256 have their only copy on a frozen node.
#[test]
fn the_timeouts_of_shards_that_do_not_answer_do_not_add_up() {
    let plan = Cluster::plan(3, &["--shards", "256", "--replicas", "1", "--cluster-timeout", "1100ms"]);
    let nodes = plan.each_member(|_, member| member.without_dir()).start().nodes;
    until("the last node has its shards", || {
        let status = nodes[2].status();
        (status["here"]["copies"].as_u64()? >= 80 && status["shards"]["moving"] == 0).then_some(())
    });
    let mut client = nodes[0].connect();
    let first = until("a cursor", || Some(ask(&mut client, "CHANGES $")).filter(|reply| !reply.is_error()));
    nodes[2].signal(libc::SIGSTOP);
    until("it is frozen", || nodes[2].stands_still().then_some(()));
    let failed = || nodes[0].count("gridkv_cluster_operations_failed_total");
    let before = failed();
    let reply = client.call(&["CHANGES", &text(&first.elements()[0]), "BYTES", "1024"]);
    let shards = failed() - before;
    nodes[2].signal(libc::SIGCONT);
    // On a slow machine the node may already count as dead. Then nothing waits for it.
    assert!(error(reply).starts_with("CLUSTERDOWN") || (1..=4).contains(&shards), "{shards} shards have failed");
}

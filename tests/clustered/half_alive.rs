//! No zone, link, slow machine or crowd of clients takes service from the clients of healthy nodes.
//!
//! Not here: the same under load, and slow disks (`gridkv-bench chaos`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::network::Network;
use crate::support::resp::{Reply, ask, encode};
use crate::support::{Cluster, Node, RaiseOnDrop, SPREAD, UNORDERED, until};

/// Three nodes, with a network between them.
fn networked(flags: &[&str]) -> (Cluster, Network) {
    let plan = Cluster::plan(3, flags);
    let network = Network::between(plan.members.iter().map(|member| member.peer.parse().unwrap()).collect());
    let cluster = plan.each_member(|at, it| it.patient().with(&["--advertise", &network.advertised[at]])).start();
    cluster.until_whole();
    until_at_rest(&cluster);
    (cluster, network)
}

fn members(node: &Node) -> Vec<Value> {
    serde_json::from_slice(ask(&mut node.connect(), "CLUSTER GRIDKV MEMBERS").bytes()).unwrap()
}

fn primaries(node: &Node) -> Vec<u64> {
    members(node).iter().map(|member| member["orders"].as_u64().unwrap()).collect()
}

fn until_at_rest(cluster: &Cluster) {
    cluster.until_primaries_rest();
    cluster.until_all("all is well", |status| status["state"] == "ok");
}

fn is_ready(node: &Node) -> bool {
    node.http_get("/readyz").expect("the node answers").0 == 200
}

fn troubles<'a>(status: &'a Value, trouble: &str) -> Vec<&'a Value> {
    status["troubles"].as_array().unwrap().iter().filter(|it| it["trouble"] == trouble).collect()
}

/// Increments keys of all shards through a node, which must find them at that count.
fn count_up(node: &Node, to: i64) {
    let mut client = node.connect();
    (0..1000).for_each(|key| client.send_raw(&encode(&["INCR", &format!("k{key}")])));
    (0..1000).for_each(|key| assert_eq!(client.receive(), Reply::Integer(to), "k{key}"));
}

#[test]
fn both_ends_of_a_broken_link_serve_all_keys_and_every_status_names_it() {
    let (cluster, network) = networked(&["--sentinel-name=mymaster"]);
    // The first node leads.
    network.cut(0, 1);
    for node in &cluster.nodes {
        until("the third node has all primaries", || (primaries(node)[..2] == [0, 0]).then_some(()));
        until("the node is ready", || is_ready(node).then_some(()));
    }
    (1..).zip(&cluster.nodes).for_each(|(count, node)| count_up(node, count));
    cluster.until_all("the link is named", |status| {
        let to_do = status["to_do"].as_str().unwrap_or_default();
        troubles(status, "broken link").len() == 1 && network.advertised[..2].iter().all(|end| to_do.contains(end))
    });
    let third = Reply::bulk(cluster.nodes[2].resp.port().to_string());
    until("all Sentinels name the third node", || {
        let named = cluster.each(|client| ask(client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"));
        named.iter().all(|it| *it != Reply::Null && it.elements().get(1) == Some(&third)).then_some(())
    });
    network.heal();
    until_at_rest(&cluster);
    count_up(&cluster.nodes[1], 4);
}

#[test]
fn every_status_names_a_flapping_link_and_its_ends_give_up_their_primaries() {
    let ((cluster, network), is_over) = (networked(&[]), AtomicBool::new(false));
    thread::scope(|threads| {
        let _end = RaiseOnDrop(&is_over);
        threads.spawn(|| {
            // Too short for the link to count as broken.
            while !is_over.load(Ordering::Relaxed) {
                network.cut(0, 1);
                thread::sleep(Duration::from_millis(300));
                network.heal();
                thread::sleep(Duration::from_millis(400));
            }
        });
        cluster.until_all("the link is named", |status| {
            status["state"] == "degraded" && troubles(status, "lossy link").len() == 1
        });
        for node in &cluster.nodes {
            until("the third node has all primaries", || (primaries(node)[..2] == [0, 0]).then_some(()));
        }
        (1..).zip(&cluster.nodes).for_each(|(count, node)| count_up(node, count));
    });
}

#[test]
fn a_slow_node_gives_up_its_primaries_and_gets_them_back() {
    assert_slow_node_gives_up(&networked(&[SPREAD, UNORDERED]).0, 2);
}

#[test]
fn a_slow_sequencer_hands_over() {
    let cluster = networked(&[]).0;
    assert_eq!(primaries(&cluster.nodes[1]), [32, 0, 0]);
    assert_slow_node_gives_up(&cluster, 0);
}

fn assert_slow_node_gives_up(cluster: &Cluster, slow: usize) {
    let (is_over, witness) = (AtomicBool::new(false), &cluster.nodes[2 - slow]);
    thread::scope(|threads| {
        let _end = RaiseOnDrop(&is_over);
        threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                for (signal, ms) in [(libc::SIGSTOP, 300), (libc::SIGCONT, 30)] {
                    cluster.nodes[slow].signal(signal);
                    thread::sleep(Duration::from_millis(ms));
                }
            }
        });
        until("it is named, and has no primaries", || {
            let (status, member) = (witness.status(), members(witness).remove(slow));
            let is_named = troubles(&status, "slow").iter().map(|it| &it["peer"]).eq([&member["peer"]]);
            (is_named && member["orders"] == 0 && member["round_trip_ms"].as_u64()? > 20).then_some(())
        });
        count_up(&cluster.nodes[1], 1);
    });
    until_at_rest(cluster);
}

#[test]
fn a_node_that_is_cut_off_is_not_ready_and_calls_no_sentinel_client() {
    let (cluster, network) = networked(&["--sentinel-name=mymaster"]);
    let (lonely, master) = (&cluster.nodes[2], || cluster.ask(2, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"));
    assert_eq!(master().elements()[1], Reply::bulk(cluster.nodes[0].resp.port().to_string()));
    network.cut_off(2);
    until("it is not ready", || {
        let named = format!("{:?}", master());
        assert!(!named.contains(&lonely.resp.port().to_string()), "it names itself: {named}");
        (!is_ready(lonely)).then_some(())
    });
    network.heal();
    until("it is ready again", || is_ready(lonely).then_some(()));
}

#[test]
fn the_votes_leave_the_zone_that_was_there_first_and_its_loss_stops_nothing() {
    let zones = ["a", "a", "a", "b", "c"];
    let mut cluster = Cluster::plan(5, &[]).each_member(|at, member| member.patient().with(&["--zone", zones[at]]));
    cluster.grow_to(4);
    cluster.until_all("two zones are too few", |status| {
        status["critical_zones"] == serde_json::json!(["a"]) && status["to_do"].to_string().contains("three zones")
    });
    cluster.grow_to(5);
    cluster.until_all("any zone may fail", |status| {
        status["critical_zones"] == serde_json::json!([]) && status["shards"]["moving"] == 0
    });
    count_up(&cluster.nodes[0], 1);
    (0..3).for_each(|at| cluster.kill(at));
    count_up(&cluster.nodes[3], 2);
    assert!(cluster.nodes[3..].iter().all(is_ready));
}

#[test]
fn a_crowd_that_arrives_at_once_with_info_gets_no_error() {
    let cluster = Cluster::plan(3, &[]).start();
    cluster.until_whole();
    until_at_rest(&cluster);
    // Stays below the usual limit of open files.
    let mut crowd = Vec::from_iter((0..900).map(|_| cluster.nodes[0].connect()));
    for (key, client) in crowd.iter_mut().enumerate() {
        client.send_raw(&[encode(&["INFO", "ALL"]).repeat(4), encode(&["GET", &key.to_string()])].concat());
    }
    for client in &mut crowd {
        (0..4).for_each(|_| assert!(!client.receive().is_error()));
        assert_eq!(client.receive(), Reply::Null);
    }
    assert!(!cluster.nodes[0].output().contains("cut off"), "{}", cluster.nodes[0].output());
}

#[test]
fn deep_pipelines_leave_room_for_other_clients_when_a_node_has_enough_under_way() {
    let cluster = Cluster::of_three_with(&[SPREAD, UNORDERED]);
    let under_way = || cluster.nodes[0].status()["here"]["under_way"].as_u64().unwrap();
    let pipeline =
        |client: usize| Vec::from_iter((0..500).map(|key| encode(&["SET", &format!("{client}:{key}"), "v"])));
    let mut crowd = Vec::from_iter((0..30).map(|_| cluster.nodes[0].connect()));
    // A connection earns its depth with its first replies.
    for (at, client) in crowd.iter_mut().enumerate() {
        client.send_raw(&pipeline(at).concat());
        (0..500).for_each(|_| assert_eq!(client.receive(), Reply::ok()));
    }
    cluster.nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    crowd.iter_mut().enumerate().for_each(|(at, client)| client.send_raw(&pipeline(at).concat()));
    until("the node has enough under way", || (under_way() > 1024).then_some(()));
    let held = under_way();
    cluster.nodes[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
    // On a busy machine the links look long, so the node takes up to 6,144 of its 8,192, and a few more of each client.
    assert!(held < 8192 - 512, "{held} requests are under way");
    crowd.iter_mut().for_each(|client| (0..500).for_each(|_| assert_eq!(client.receive(), Reply::ok())));
}

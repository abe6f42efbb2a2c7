//! The sequence in a cluster with more nodes than copies: growth, what passes the sequencer, misses and local faults.
//!
//! Not here: what it shares with smaller clusters (`sequence`), and its round trips (`round_trips`).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use serde_json::Value;

use crate::sequence::{COUNTS, for_each, number, send, switch_on, whole_packets};
use crate::support::resp::{Reply, ask, text};
use crate::support::{Cluster, Node, RaiseOnDrop, SPREAD, until};

const SEQUENCED: &str = "gridkv_cluster_sequence_requests_total";
const SPECULATIVE: &str = "gridkv_cluster_sequence_speculative_total";
const HITS: &str = "gridkv_cluster_hot_key_cache_hits_total";
const MISSES: &str = "gridkv_cluster_sequence_misses_total";

fn sum(cluster: &Cluster, metric: &str) -> u64 {
    cluster.nodes.iter().map(|node| node.count(metric)).sum()
}

/// Five nodes whose next batch is speculative.
fn speculating() -> Cluster {
    let cluster = Cluster::with_cores([1; 5], &[]);
    switch_on(&cluster);
    until("a batch is speculative", || {
        let before = sum(&cluster, SPECULATIVE);
        send(&mut cluster.nodes[1].connect(), &for_each(20, "SET warm# 1\n"));
        (sum(&cluster, SPECULATIVE) > before).then_some(())
    });
    cluster
}

/// Six nodes, of which any two may fail without a loss of the voters' majority. Also their sequencer, and for each
/// shard the nodes with its copies. Not every two nodes have a shard in common.
fn six_nodes() -> (Cluster, usize, Vec<Vec<usize>>) {
    let cluster = Cluster::with_cores([1; 6], &["--cluster-timeout", "2s"]);
    cluster.until_all("five nodes vote", |status| status["voters"].as_array().unwrap().len() == 5);
    let sequencer = switch_on(&cluster);
    let numbers = Vec::from_iter(cluster.nodes.iter().map(|node| node.status()["me"].clone()));
    let shards: Vec<Value> = serde_json::from_slice(cluster.ask(0, "CLUSTER GRIDKV SHARDS").bytes()).unwrap();
    let holders = |shard: &Value| {
        Vec::from_iter((0..6).filter(|at| shard["replicas"].as_array().unwrap().contains(&numbers[*at])))
    };
    let holders = shards.iter().map(holders).collect();
    (cluster, sequencer, holders)
}

fn other_than<'a>(cluster: &'a Cluster, left_out: &[usize]) -> &'a Node {
    &cluster.nodes[(0..6).find(|at| !left_out.contains(at)).unwrap()]
}

#[test]
fn the_status_says_whether_pipelines_are_ordered() {
    let cases: [(&[&str], _); 4] = [
        (&[], "ordered"),
        (&["--replicas", "2"], "ordered, command by command"),
        (&["--pipeline-order", "off"], "ordered only for each key"),
        (&[SPREAD], "ordered, command by command"),
    ];
    for (flags, expected) in cases {
        let cluster = Cluster::with_cores([1; 4], flags);
        cluster.until_all("the order is known", |status| status["pipelines"] == expected);
        let shown = cluster.nodes[0].admin(&["status"]).success();
        assert!(shown.lines().any(|line| line.starts_with("pipelines") && line.ends_with(expected)), "{shown}");
    }
}

/// The reader would see a later counter ahead of an earlier one if a pipeline lost its order.
#[test]
fn pipelines_stay_ordered_while_a_cluster_grows_from_one_node_to_six_and_shrinks_again() {
    let mut cluster = Cluster::plan(6, &["--cluster-timeout", "20s"]);
    cluster.grow_to(1);
    let (is_done, done) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let [mut writer, mut reader] = [(); 2].map(|()| cluster.nodes[0].connect());
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        scope.spawn(move || {
            while !is_done.load(Relaxed) {
                let count = done.load(Relaxed) as i64 + 1;
                assert_eq!(send(&mut writer, COUNTS), vec![Reply::Integer(count); 8]);
                done.fetch_add(1, Relaxed);
            }
        });
        scope.spawn(move || {
            while !is_done.load(Relaxed) {
                let counts = Vec::from_iter(send(&mut reader, "GET d\nGET c\nGET b\nGET a").iter().map(number));
                assert!(counts.is_sorted(), "{counts:?}");
            }
        });
        let go_on = |node: &Node| {
            until("there is a sequencer", || (!node.status()["sequence"]["sequencer"].is_null()).then_some(()));
            let before = done.load(Relaxed);
            until("pipelines are answered", || (done.load(Relaxed) > before + 20).then_some(()));
        };
        for count in [3, 4, 6] {
            cluster.grow_to(count);
            cluster.until_whole();
            go_on(&cluster.nodes[0]);
        }
        while cluster.nodes.len() > 3 {
            let last = cluster.nodes.len() - 1;
            cluster.run(0, &format!("CLUSTER GRIDKV DRAIN {}", cluster.nodes[last].status()["me"]));
            until("it is drained", || (cluster.nodes[last].status()["here"]["copies"] == 0).then_some(()));
            cluster.end(last, libc::SIGTERM);
            cluster.nodes.pop();
            go_on(&cluster.nodes[0]);
        }
    });
    assert_eq!(whole_packets(&cluster.nodes[1]), done.load(Relaxed));
}

/// Each connection meets shards of its own core and of others.
#[test]
fn lone_commands_runs_within_a_shard_and_unordered_connections_do_not_pass_the_sequencer() {
    let cluster = Cluster::with_cores([2, 1, 3, 1, 2], &["--pin-connections"]);
    switch_on(&cluster);
    let long = "e".repeat(100_000);
    for (at, mut client) in cluster.nodes.iter().map(Node::connect).enumerate() {
        for tag in (0..8).map(|nth| format!("{{{at}:{nth}}}")) {
            let mut send = |lines: &str| send(&mut client, &lines.replace('@', &tag));
            assert_eq!(send(&format!("RPUSH @list {long}")), [Reply::Integer(1)]);
            // A reply that is longer than foreseen makes the shard take the first write back, and run all again.
            let replies = send("INCR @n\nLRANGE @list 0 -1\nMSET @a 1 @b 2\nRENAME @a @c\nINCR @n\nMGET @a @c");
            assert_eq!([&replies[0], &replies[4]], [&Reply::Integer(1), &Reply::Integer(2)]);
            assert_eq!(text(&replies[1].elements()[0]), long);
            assert_eq!(replies[5].elements(), [Reply::Null, Reply::bulk("1")]);
            let replies = send("INCR @n\nBLPOP @absent 0.001\nINCR @n\nGET @n\nGET @b");
            assert_eq!(replies[2..], [Reply::Integer(4), Reply::bulk("4"), Reply::bulk("2")]);
        }
        ask(&mut client, "CLIENT ORDERED off");
        assert!(!send(&mut client, &for_each(20, "INCR k#\nGET k#\n")).iter().any(Reply::is_error));
    }
    assert_eq!(sum(&cluster, SEQUENCED), 0);
    send(&mut cluster.nodes[0].connect(), &for_each(20, "INCR k#\n"));
    assert_eq!(sum(&cluster, SEQUENCED), 1);
}

/// Other cores have written the parts for the commands behind the pop by the time that the lead hears of it.
#[test]
fn a_miss_costs_one_generation_and_no_client_sees_it() {
    let cluster = speculating();
    let (client, counts) = (&mut cluster.nodes[1].connect(), for_each(30, "INCR n#\n"));
    for round in 0..3 {
        let replies = send(client, &format!("{counts}BLPOP absent 0.01\n{counts}"));
        assert_eq!(replies[..30], vec![Reply::Integer(2 * round + 1); 30]);
        assert_eq!(replies[31..], vec![Reply::Integer(2 * round + 2); 30]);
    }
    assert_eq!(sum(&cluster, MISSES), 1);
}

/// The writes fall between the parts of the missed batch and its cut.
#[test]
fn a_miss_drops_no_write_that_was_answered_at_level_one() {
    let cluster = speculating();
    let (is_done, written) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let mut writer = cluster.nodes[2].connect();
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        scope.spawn(move || {
            ask(&mut writer, "CLIENT CONSISTENCY one");
            while !is_done.load(Relaxed) {
                assert_eq!(ask(&mut writer, &format!("SET one{} 1", written.load(Relaxed))), Reply::ok());
                written.fetch_add(1, Relaxed);
            }
        });
        until("the writer has begun", || (written.load(Relaxed) > 0).then_some(()));
        send(&mut cluster.nodes[1].connect(), &format!("SET a 1\nBLPOP absent 0.01\n{}", for_each(200, "INCR n#\n")));
    });
    let count = written.load(Relaxed) as usize;
    assert_eq!(cluster.ask(0, &format!("EXISTS{}", for_each(count, " one#"))), Reply::Integer(count as i64));
    assert_eq!(sum(&cluster, MISSES), 1);
}

#[test]
fn a_hot_key_shows_a_sequenced_write_of_its_node() {
    let cluster = Cluster::with_cores([2, 1, 1, 1, 1], &["--hot-key-cache", "1mb"]);
    cluster.until_primaries_rest();
    let (client, before) = (&mut cluster.nodes[0].connect(), sum(&cluster, SEQUENCED));
    for round in 0..12 {
        let (pipeline, mset) = (for_each(20, &format!("SET k# {round}\n")), for_each(20, &format!(" k# {round}")));
        let script = for_each(20, &format!("redis.call('SET','k#',{round});"));
        let write = [pipeline, format!("MSET{mset}"), format!("EVAL {script} 0")];
        ask(client, "CLIENT CONSISTENCY default");
        assert!(!send(client, &write[round % 3]).iter().any(Reply::is_error));
        ask(client, "CLIENT CONSISTENCY one");
        until_hits(&cluster.nodes[0], || {
            assert_eq!(send(client, &for_each(20, "GET k#\n")), vec![Reply::bulk(round.to_string()); 20]);
        });
    }
    assert!(sum(&cluster, SEQUENCED) >= before + 12);
}

/// Repeats reads until the hot-key cache of a node has answered some.
fn until_hits(node: &Node, mut read: impl FnMut()) {
    let before = node.count(HITS);
    until("the cache has hits", || {
        (0..5).for_each(|_| read());
        (node.count(HITS) >= before + 20).then_some(())
    });
}

#[test]
fn a_hot_key_follows_the_sequenced_writes_of_other_nodes() {
    let cluster = Cluster::with_cores([1; 5], &["--hot-key-cache", "1mb"]);
    cluster.until_primaries_rest();
    let [mut reader, mut writer] = [0, 1].map(|at| cluster.nodes[at].connect());
    ask(&mut reader, "CLIENT CONSISTENCY one");
    let mut last = vec![0; 20];
    for round in 1..5 {
        send(&mut writer, &for_each(20, "INCR k#\n"));
        let mut read = || {
            let counts = Vec::from_iter(send(&mut reader, &for_each(20, "GET k#\n")).iter().map(number));
            assert!(counts.iter().zip(&last).all(|(new, old)| new >= old), "{last:?}, and then {counts:?}");
            last = counts;
            last == [round; 20]
        };
        until("the reader sees the writes", || read().then_some(()));
        until_hits(&cluster.nodes[0], || assert!(read()));
    }
}

/// Two frozen nodes have the majority of some shards, and of no voters.
#[test]
fn shards_without_a_quorum_are_left_out_of_a_spread_generation_until_they_return() {
    let (cluster, sequencer, holders) = six_nodes();
    let frozen = &holders.iter().find(|nodes| !nodes.contains(&sequencer)).unwrap()[..2];
    let (node, is_done) = (other_than(&cluster, &[frozen[0], frozen[1], sequencer]), &AtomicBool::new(false));
    let left_out = |is_meant: fn(u64) -> bool| {
        until("a generation has begun", || {
            let sequence = &node.status()["sequence"];
            (!sequence["sequencer"].is_null() && is_meant(sequence["left_out"].as_u64()?)).then_some(())
        })
    };
    let keys = for_each(64, " key#");
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        scope.spawn(|| {
            let client = &mut node.connect();
            while !is_done.load(Relaxed) {
                send(client, &format!("MULTI\n{}EXEC", for_each(64, "INCR key#\n")));
            }
        });
        until("the writer has begun", || (number(&ask(&mut node.connect(), "GET key0")) > 3).then_some(()));
        frozen.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGSTOP));
        left_out(|count| count > 0);
    });
    let client = &mut node.connect();
    let served = until("the other shards serve", || {
        let has_quorum = |key: &&str| !ask(client, &format!("GET {key}")).is_error();
        Some(Vec::from_iter(keys.split_whitespace().filter(has_quorum).take(16))).filter(|it| it.len() == 16)
    });
    let client = &mut node.connect();
    // Another node may have become the sequencer.
    let sequenced =
        || (0..6).filter(|at| !frozen.contains(at)).map(|at| cluster.nodes[at].count(SEQUENCED)).sum::<u64>();
    let reads = String::from_iter(served.iter().map(|key| format!("INCRBY {key} 0\n")));
    let counts = until("a pipeline is sequenced", || {
        let (before, counts) = (sequenced(), send(client, &reads));
        assert!(counts.iter().all(|count| count.integer() == counts[0].integer()), "{counts:?}");
        (sequenced() > before).then_some(counts)
    });

    frozen.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGCONT));
    left_out(|count| count == 0);
    let all = until("all shards serve", || Some(ask(client, &format!("MGET{keys}"))).filter(|it| !it.is_error()));
    assert_eq!(Vec::from_iter(all.elements().iter().map(number)), [counts[0].integer() as u64; 64]);
}

/// The sequencer and another node have the majority of some shards. The lower half of the shards has parts of
/// unfinished transactions.
#[test]
fn without_the_sequencer_and_some_shards_the_others_serve_and_the_status_says_what_is_awaited() {
    let (cluster, sequencer, holders) = six_nodes();
    let mut partners = holders.iter().filter(|nodes| nodes.contains(&sequencer)).flatten();
    let frozen = [sequencer, *partners.find(|at| !holders[0].contains(at)).unwrap()];
    let (node, is_done) = (other_than(&cluster, &frozen), &AtomicBool::new(false));
    let client = &mut node.connect();
    let is_low = |key: &String| crate::support::resp::slot_of(key.as_bytes()) < 8192;
    let (low, high): (Vec<_>, Vec<_>) = (0..200).map(|nth| format!("key{nth}")).partition(is_low);
    let each = |keys: &[String], line: &str| String::from_iter(keys.iter().map(|key| line.replace('#', key)));
    assert!(!send(client, &each(&high, "SET # 1\n")).iter().any(Reply::is_error));
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        for _ in 0..4 {
            scope.spawn(|| {
                let client = &mut node.connect();
                while !is_done.load(Relaxed) {
                    ask(client, &format!("MSET{}", each(&low, " # 1")));
                }
            });
        }
        until("the writers have begun", || (ask(client, &format!("EXISTS {}", low[0])).integer() == 1).then_some(()));
        frozen.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGSTOP));
        until("the status names the shards", || {
            let status = node.status();
            let is_told = status["to_do"].as_str()?.contains("there is no sequencer until");
            (is_told && !status["sequence"]["waits_for_shards"].as_array()?.is_empty()).then_some(())
        });
    });
    assert_eq!(node.status()["pipelines"], "ordered, command by command");
    let served = until("other shards serve lone requests", || {
        let is_served = |key: &&String| ask(client, &format!("INCRBY {key} 0")) == Reply::Integer(1);
        Some(Vec::from_iter(high.iter().filter(is_served).take(16).cloned())).filter(|keys| keys.len() == 16)
    });
    until("they serve pipelines and MSET", || {
        let is_served = send(client, &each(&served, "INCRBY # 0\n")) == vec![Reply::Integer(1); 16];
        (is_served && ask(client, &format!("MSET{}", each(&served, " # 1"))) == Reply::ok()).then_some(())
    });

    frozen.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGCONT));
    cluster.sequencer();
    until("all shards serve", || {
        let reads = each(&low, "GET #\n") + &each(&high, "GET #\n");
        (send(client, &reads) == vec![Reply::bulk("1"); 200]).then_some(())
    });
}

/// Shard 0 admits the runs of all nodes at first. No batch uses it when it loses its quorum, so it is not left out.
#[test]
fn a_pipeline_on_healthy_keys_needs_no_other_shard() {
    let (cluster, sequencer, holders) = six_nodes();
    let frozen = Vec::from_iter(holders[0].iter().copied().filter(|at| *at != sequencer));
    assert_eq!(frozen.len(), 2, "{holders:?}");
    frozen.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGSTOP));
    let node = other_than(&cluster, &frozen);
    until("both count as dead", || (node.status()["members"]["alive"] == 4).then_some(()));
    until("a pipeline is served", || {
        let client = &mut node.connect();
        let healthy = (0..64).filter(|nth| !ask(client, &format!("INCR key{nth}")).is_error()).take(8);
        let lines = String::from_iter(healthy.map(|nth| format!("INCR key{nth}\n")));
        let replies = send(client, &lines);
        (replies.len() == 8 && !replies.iter().any(Reply::is_error)).then_some(())
    });
}

//! A cache with copies, under the replicated log: memory limits, eviction, flushing, slots, and the lag of replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::support::resp::{Client, Reply, ask, slot_of};
use crate::support::{Cluster, Node, SPREAD, UNORDERED, free_port_pair, until};

const LFU: &[&str] = &["--maxmemory-policy", "allkeys-lfu"];
const SHARDS: u64 = 32;
const MIB: u64 = 1 << 20;
/// About so many of the tests' entries fit into a MiB.
const PER_MIB: usize = 950;

/// Three nodes, each with its own further flags, when all copies are complete and the primaries are in their places.
fn cluster(flags: [&[&str]; 3]) -> Vec<Node> {
    let plan = Cluster::plan(3, &["--replication", "log", "--scan-scope", "node", "--server-mode=auto"]);
    let mut plan = plan.each_member(|at, member| member.with(flags[at]).patient().without_dir());
    plan.grow_to(1);
    let cluster = plan.start_together();
    cluster.until_all("the cluster is at rest", |status| {
        status["state"] == "ok" && status["members"]["alive"] == 3 && status["shards"]["moving"] == 0
    });
    cluster.until_primaries_rest();
    cluster.nodes
}

fn memory(node: &Node) -> u64 {
    node.metric("gridkv_memory_bytes") as u64
}

fn configure(nodes: &[Node], setting: &str) {
    for node in nodes {
        assert_eq!(ask(&mut node.connect(), &format!("CONFIG SET {setting}")), Reply::ok());
    }
}

fn pipeline(client: &mut Client, lines: impl Iterator<Item = String>) -> Vec<Reply> {
    let words = |line: String| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    client.pipeline(&lines.map(words).collect::<Vec<_>>())
}

/// Sets keys to values of 1000 bytes that expire in an hour, in short pipelines. Returns the replies that are not `OK`.
fn try_write(client: &mut Client, keys: Range<usize>) -> Vec<Reply> {
    let (value, keys) = ("v".repeat(1000), keys.collect::<Vec<_>>());
    let set = |keys: &[usize]| pipeline(client, keys.iter().map(|key| format!("SET key:{key} {value} EX 3600")));
    keys.chunks(25).flat_map(set).filter(|reply| *reply != Reply::ok()).collect()
}

#[track_caller]
fn write(client: &mut Client, keys: Range<usize>) {
    assert_eq!(try_write(client, keys), []);
}

/// The keys of which this node has a copy.
fn keys(node: &Node) -> BTreeSet<Vec<u8>> {
    ask(&mut node.connect(), "KEYS *").elements().iter().map(|key| key.bytes().to_vec()).collect()
}

/// Waits until all nodes have the same keys, and returns them.
fn equal_keys(nodes: &[Node]) -> BTreeSet<Vec<u8>> {
    until("all copies have the same keys", || {
        let first = keys(&nodes[0]);
        nodes[1..].iter().all(|node| keys(node) == first).then_some(first)
    })
}

/// The client port of each key's primary, as `CLUSTER SLOTS` names it.
fn primaries<'k>(node: &Node, keys: impl Iterator<Item = &'k [u8]>) -> Vec<u16> {
    let mut client = node.connect();
    let ranges = ask(&mut client, "CLUSTER SLOTS");
    let port = |slot: u16| {
        let range = ranges.elements().iter().map(Reply::elements).find(|range| i64::from(slot) <= range[1].integer());
        range.expect("every slot has a node")[2].elements()[1].integer() as u16
    };
    keys.map(slot_of).map(port).collect()
}

/// The first so many keys, by their primary. Take them early: a node that is slow for a moment loses all its primaries.
fn thirds(nodes: &[Node], keys: usize) -> Vec<BTreeSet<Vec<u8>>> {
    let names = Vec::from_iter((0..keys).map(|key| format!("key:{key}").into_bytes()));
    until("each node is the primary of a third", || {
        let ports = primaries(&nodes[0], names.iter().map(Vec::as_slice));
        let third = |node: &Node| {
            let own = names.iter().zip(&ports).filter(|(_, port)| **port == node.resp.port());
            Some(BTreeSet::from_iter(own.map(|(name, _)| name.clone()))).filter(|own| own.len() > keys / 5)
        };
        nodes.iter().map(third).collect()
    })
}

/// None of the [`thirds`] has far fewer of these keys than the others.
#[track_caller]
fn assert_even(thirds: &[BTreeSet<Vec<u8>>], keys: &BTreeSet<Vec<u8>>) {
    let counts = Vec::from_iter(thirds.iter().map(|third| third.intersection(keys).count()));
    assert!(counts.iter().all(|count| *count > keys.len() / 6), "{counts:?}");
}

/// The last node comes within its limit of a MiB, and the cache stays nearly full and even.
#[track_caller]
fn assert_shrinks_evenly(nodes: &[Node], thirds: &[BTreeSet<Vec<u8>>]) {
    until("the replica is within its new limit", || (memory(&nodes[2]) <= MIB).then_some(()));
    let kept = equal_keys(nodes);
    assert!(kept.len() > PER_MIB * 2 / 3, "{}", kept.len());
    assert_even(thirds, &kept);
}

#[test]
fn a_full_cache_takes_writes_under_each_policy_and_its_copies_stay_equal() {
    let nodes = cluster([&["--maxmemory", "1mb"]; 3]);
    let evicted = || nodes.iter().map(|node| node.metric("gridkv_evicted_keys_total")).sum::<f64>() as usize;
    let policies = "allkeys-lru allkeys-lfu allkeys-random volatile-lru volatile-lfu volatile-random volatile-ttl";
    let thirds = thirds(&nodes, policies.split(' ').count() * 2 * PER_MIB);
    for (round, policy) in policies.split(' ').enumerate() {
        configure(&nodes, &format!("maxmemory-policy {policy}"));
        let written = (round + 1) * 2 * PER_MIB;
        write(&mut nodes[round % 3].connect(), round * 2 * PER_MIB..written);
        until("all are within the limit", || nodes.iter().all(|node| memory(node) <= MIB).then_some(()));
        let kept = until("each key is there or was evicted once", || {
            Some(equal_keys(&nodes)).filter(|kept| kept.len() + evicted() == written)
        });
        assert!(kept.len() > PER_MIB * 3 / 4, "{policy}: only {} keys are left", kept.len());
        assert_even(&thirds, &kept);
    }
    let info = ask(&mut nodes[1].connect(), "INFO memory");
    assert!(String::from_utf8_lossy(info.bytes()).contains("maxmemory_policy_halted:\r\n"));
    nodes[0].json("REPAIR");
    let repair = until("the repair ends", || Some(nodes[0].json("REPAIR-STATUS")).filter(|r| r["running"] == false));
    let counts = ["shards", "done", "differed", "incomplete"].map(|name| repair[name].as_u64());
    assert_eq!(counts, [SHARDS, SHARDS, 0, 0].map(Some), "{repair}");
    assert!(nodes.iter().all(|node| node.metric("gridkv_cluster_log_mismatches_total") == 0.0));
}

#[test]
fn the_smallest_replica_sets_the_limit_and_its_own_shards_are_not_drained_first() {
    let nodes = cluster([&["--cores", "2"], &["--maxmemory", "64mb"], &["--maxmemory", "4mb"]]);
    configure(&nodes, "maxmemory-policy allkeys-lfu");
    let mut client = nodes[0].connect();
    let thirds = thirds(&nodes, 20 * 500);
    for part in 0..20 {
        write(&mut client, part * 500..(part + 1) * 500);
        assert!(memory(&nodes[2]) <= 4 * MIB + MIB / 2, "{} bytes", memory(&nodes[2]));
    }
    let kept = equal_keys(&nodes);
    assert!(kept.len() > 3 * PER_MIB, "{}", kept.len());
    assert_even(&thirds, &kept);

    // No client writes now, so the replica must tell its primaries by itself.
    configure(&nodes[2..], "maxmemory 1mb");
    assert_shrinks_evenly(&nodes, &thirds);
}

/// After a failover, the replica answers its new primaries before it takes their evictions.
#[test]
fn primaries_do_not_evict_again_for_a_full_replica_that_is_behind() {
    let nodes = cluster([LFU; 3]);
    let thirds = thirds(&nodes, 4 * PER_MIB);
    write(&mut nodes[0].connect(), 0..4 * PER_MIB);
    configure(&nodes[2..], "maxmemory 1mb");
    nodes[2].signal(libc::SIGSTOP);
    let led = || nodes[..2].iter().map(|node| node.metric("gridkv_cluster_log_primaries") as u64).sum::<u64>();
    until("the others have all primaries", || (led() == SHARDS).then_some(()));
    nodes[2].signal(libc::SIGCONT);
    assert_shrinks_evenly(&nodes, &thirds);
}

/// The first node is late because it gets its policy late.
#[test]
fn a_primary_that_evicts_late_does_not_drain_the_others() {
    let nodes = cluster([&[], LFU, LFU]);
    let thirds = thirds(&nodes, 4 * PER_MIB);
    write(&mut nodes[0].connect(), 0..4 * PER_MIB);
    configure(&nodes[2..], "maxmemory 1mb");
    // The delay is the fault that is tested.
    std::thread::sleep(Duration::from_secs(5));
    configure(&nodes[..1], "maxmemory-policy allkeys-lfu");
    assert_shrinks_evenly(&nodes, &thirds);
}

#[test]
fn without_a_policy_all_primaries_refuse_writes_while_one_replica_is_full() {
    let nodes = cluster([&[], &[], &["--maxmemory", "1mb"]]);
    let mut client = nodes[0].connect();
    let refused = try_write(&mut client, 0..2 * PER_MIB);
    assert!(refused.iter().all(|reply| reply.bytes().starts_with(b"OOM ")), "{:?}", refused.first());
    let kept = equal_keys(&nodes);
    assert_eq!(kept.len() + refused.len(), 2 * PER_MIB, "a refused write changes nothing, and nothing is evicted");
    // What a process uses besides data may take half of its limit.
    assert!(kept.len() > PER_MIB / 3 && memory(&nodes[2]) <= MIB + MIB / 4, "{} keys", kept.len());
    let status = until("the status says so", || Some(nodes[0].status()).filter(|s| s["state"] == "full"));
    assert!(status["to_do"].as_str().is_some_and(|text| text.starts_with("the memory of the replica ")), "{status}");

    let deleted = pipeline(&mut client, kept.iter().map(|key| format!("DEL {}", key.escape_ascii())));
    assert!(deleted.iter().all(|count| count.integer() == 1));
    until("deletes have made room", || try_write(&mut client, 0..100).is_empty().then_some(()));
    configure(&nodes[2..], "maxmemory 0");
    until("the limit is gone", || try_write(&mut client, 0..2 * PER_MIB).is_empty().then_some(()));
}

#[test]
fn keys_that_are_read_only_at_replicas_are_not_evicted() {
    let nodes = cluster([&["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lfu"]; 3]);
    let (mut writer, mut reader) = (nodes[0].connect(), nodes[1].connect());
    write(&mut writer, 0..150);
    let names: Vec<String> = (0..150).map(|key| format!("key:{key}")).collect();
    let ports = primaries(&nodes[0], names.iter().map(String::as_bytes));
    let hot: Vec<&String> = names.iter().zip(ports).filter(|(_, p)| *p != nodes[1].resp.port()).map(|k| k.0).collect();
    for part in 1..30 {
        for _ in 0..2 {
            pipeline(&mut reader, hot.iter().map(|key| format!("GET {key}")));
        }
        write(&mut writer, part * 150..(part + 1) * 150);
    }
    let kept = equal_keys(&nodes);
    let left = hot.iter().filter(|key| kept.contains(key.as_bytes())).count();
    let forwarded = nodes[1].metric("gridkv_cluster_log_forwarded_total") as usize;
    assert!(forwarded < hot.len(), "the replica serves the reads itself, but has forwarded {forwarded}");
    assert!(hot.len() > 50 && left >= hot.len() * 9 / 10, "{left} of {}", hot.len());
}

#[test]
fn flushing_empties_all_shards_in_the_order_of_the_connection() {
    // Each node has no copy of a third of the shards.
    let mut nodes = cluster([&["--replicas", "2", "--cores", "2"], &[], &[]]);
    let mut client = nodes[0].connect();
    let fill = |client: &mut Client, database: u8| {
        assert_eq!(ask(client, &format!("SELECT {database}")), Reply::ok());
        // Those with one hash tag take several slices.
        let sets = (0..900).map(|key| format!("SET {}{key} v", if key < 600 { "{tag}" } else { "key:" }));
        assert!(pipeline(client, sets).iter().all(|reply| *reply == Reply::ok()));
    };
    let copies = |nodes: &[Node], database: u8| -> i64 {
        let lines = [format!("SELECT {database}"), "DBSIZE".into()];
        nodes.iter().map(|node| pipeline(&mut node.connect(), lines.iter().cloned())[1].integer()).sum()
    };
    for (flush, left) in [("FLUSHDB", 1800), ("FLUSHALL ASYNC", 0)] {
        fill(&mut client, 0);
        fill(&mut client, 3);
        let lines = ["SET before v", flush, "SET after v", "MGET before after {tag}7 key:700"];
        let found = Reply::Array(vec![Reply::Null, Reply::bulk("v"), Reply::Null, Reply::Null]);
        let replies = pipeline(&mut client, lines.into_iter().map(String::from));
        assert_eq!(replies, [Reply::ok(), Reply::ok(), Reply::ok(), found], "{flush}");
        until("all copies have followed", || ([copies(&nodes, 0), copies(&nodes, 3)] == [left, 2]).then_some(()));
    }
    assert!(ask(&mut client, "FLUSHALL NOW").bytes().starts_with(b"ERR syntax"));

    // Two copies are the quorum, so the shards of a dead node take no writes.
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    // The state is `blocked` sooner if a write was under way. Until the node counts as dead, a flush waits for it.
    until("the first node knows", || (nodes[0].status()["members"]["alive"] == 2).then_some(()));
    let reply = ask(&mut client, "FLUSHALL");
    assert!(reply.bytes().starts_with(b"UNKNOWN some keys may be left"), "{reply:?}");
}

#[test]
fn slots_name_the_core_of_each_primary() {
    let ports = [(); 3].map(|()| free_port_pair().to_string());
    let flags = ports.each_ref().map(|port| ["--cores", "2", "--core-ports", port, SPREAD]);
    let nodes = cluster(flags.each_ref().map(|flags| &flags[..]));
    let first_ports: BTreeMap<u64, i64> = (nodes.iter().zip(&ports))
        .map(|(node, port)| (node.status()["me"].as_u64().expect("a number"), port.parse().expect("a port")))
        .collect();
    for node in &nodes {
        until("the slots lead to the primaries", || {
            let (shards, ranges) = (node.json("SHARDS"), ask(&mut node.connect(), "CLUSTER SLOTS"));
            let mut named = Vec::new();
            for range in ranges.elements().iter().map(Reply::elements) {
                assert_eq!(range.len(), 3, "no replica is listed");
                let count = (range[1].integer() + 1 - range[0].integer()) as u64 * SHARDS / 16384;
                named.extend((0..count).map(|_| range[2].elements()[1].integer()));
            }
            let port = |shard: usize| Some(first_ports[&shards[shard]["orderer"].as_u64()?] + shard as i64 / 16);
            (named == (0..SHARDS as usize).map(port).collect::<Option<Vec<_>>>()?).then_some(())
        });
    }
}

#[test]
fn a_frozen_replica_lags_at_each_other_node_until_it_has_caught_up() {
    let nodes = cluster([&[SPREAD, UNORDERED]; 3]);
    let me = nodes[2].status()["me"].clone();
    let lag = |node: &Node| {
        let replicas = node.status()["lag"]["replicas"].clone();
        replicas.as_array().expect("a list").iter().find(|replica| replica["no"] == me).expect("it is there").clone()
    };
    nodes[2].signal(libc::SIGSTOP);
    write(&mut nodes[0].connect(), 0..200);
    for node in &nodes[..2] {
        let seen = until("the lag has grown", || Some(lag(node)).filter(|lag| lag["seconds"].as_f64() > Some(0.5)));
        assert!(seen["records"].as_u64() >= Some(30), "{seen}");
        let replica = format!("{{replica={}}}", seen["peer"]);
        assert!(node.metric(&format!("gridkv_cluster_replica_lag_seconds{replica}")) > 0.5);
        assert!(node.metric(&format!("gridkv_cluster_replica_lag_records{replica}")) >= 30.0);
    }
    let shown = nodes[0].admin(&["status"]).stdout;
    let line = shown.lines().find(|line| line.starts_with("replica lag")).unwrap_or_else(|| panic!("{shown}"));
    assert!(line.contains(&format!("{}: ", lag(&nodes[0])["peer"].as_str().expect("text"))), "{line}");
    assert!(line.contains(" records, "), "{line}");
    until("the log has the failover", || nodes[..2].iter().any(|n| n.output().contains("failover")).then_some(()));
    assert!(nodes[0].metric("gridkv_cluster_operations_total") >= 200.0);

    nodes[2].signal(libc::SIGCONT);
    until("it has caught up", || nodes[..2].iter().all(|node| lag(node)["records"] == 0).then_some(()));
    assert_eq!(equal_keys(&nodes).len(), 200);
}

//! Reads of one key take different ways in a cluster. In a pipeline none gets an older value than the one before it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::support::resp::{Reply, ask};
use crate::support::{Cluster, RaiseOnDrop};

const READS: [&str; 5] = [
    "HGET rising count",
    "HVALS rising",
    "MULTI;HGET rising count;EXEC",
    "CLIENT CONSISTENCY all;HGET rising count;CLIENT CONSISTENCY default",
    "EVAL_RO return(redis.call('HVALS',KEYS[1])) 1 rising",
];

fn count_in(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Array(elements) => count_in(&elements[0]),
        Reply::Bulk(count) => str::from_utf8(count).unwrap().parse().ok(),
        _ => None,
    }
}

fn assert_counts_never_fall(flags: &[&str]) {
    let (cluster, is_over) = (Cluster::of_three_with(flags), AtomicBool::new(false));
    let [mut writers, mut readers] = [(); 2].map(|()| Vec::from_iter(cluster.nodes.iter().map(|node| node.connect())));
    ask(&mut writers[0], "HINCRBY rising count 1");
    std::thread::scope(|scope| {
        let _ends = RaiseOnDrop(&is_over);
        scope.spawn(|| {
            for at in (0..3).cycle().take_while(|_| !is_over.load(Relaxed)) {
                ask(&mut writers[at], "HINCRBY rising count 1");
            }
        });
        for lines in READS.iter().flat_map(|first| READS.map(|second| format!("{first};{second}"))) {
            let commands = Vec::from_iter(lines.split(';').map(|line| line.split(' ').map(Vec::from).collect()));
            for at in (0..3).cycle().take(30) {
                let replies = readers[at].pipeline(&commands);
                let counts = Vec::from_iter(replies.iter().filter_map(count_in));
                assert!(counts.len() == 2 && counts.is_sorted(), "{lines} at node {at}: {counts:?} in {replies:?}");
            }
        }
    });
}

#[test]
fn no_read_passes_one_that_awaits_its_echo() {
    assert_counts_never_fall(&[]);
}

#[test]
fn no_read_under_a_lease_passes_one_without() {
    assert_counts_never_fall(&["--read-leases"]);
}

/// Each node raises a counter, and a script keeps locking its neighbour, for which only some of the reads wait.
fn assert_no_way_goes_back(flags: &[&str], levels: &[&str]) {
    const RENAME: &str = "EVAL redis.call('SET',KEYS[1],redis.call('INCR',KEYS[2])) 2 {u}name renames";
    let cluster = Cluster::of_three_with(&[flags, &["--together-learning=false"]].concat());
    let lines = ["MGET {u}count {u}name", "GET {u}count", "GET {u}count"].repeat(2);
    let reads = Vec::from_iter(lines.iter().map(|line| line.split(' ').map(Vec::from).collect()));
    let is_over = &AtomicBool::new(false);
    cluster.nodes[0]
        .connect()
        .pipeline(&["CLIENT CONSISTENCY all", "SET {u}count 0"].map(|line| line.split(' ').map(Vec::from).collect()));
    std::thread::scope(|scope| {
        let _ends = RaiseOnDrop(is_over);
        for (node, line) in cluster.nodes.iter().zip(["INCR {u}count", "INCR {u}count", RENAME]) {
            let mut writer = node.connect();
            scope.spawn(move || while !is_over.load(Relaxed) && !ask(&mut writer, line).is_error() {});
        }
        for node in &cluster.nodes {
            let (mut reader, mut last) = (node.connect(), 0);
            for level in levels.iter().cycle().take(45) {
                ask(&mut reader, &format!("CLIENT CONSISTENCY {level}"));
                let replies = reader.pipeline(&reads);
                let counts = Vec::from_iter(replies.iter().filter_map(count_in));
                assert_eq!(counts.len(), reads.len(), "{replies:?}");
                assert!(last <= counts[0] && counts.is_sorted(), "at {level}: {last}, and then {counts:?}");
                last = counts[reads.len() - 1];
            }
        }
    });
}

#[test]
fn no_read_passes_one_that_waits_for_a_lock() {
    assert_no_way_goes_back(&[], &["quorum", "one", "all"]);
}

#[test]
fn no_read_under_a_lease_passes_one_that_waits_for_a_lock() {
    assert_no_way_goes_back(&["--read-leases"], &["quorum"]);
}

#[test]
fn no_read_goes_back_on_a_node_without_a_copy_or_in_its_cache() {
    assert_no_way_goes_back(&["--replicas", "2", "--hot-key-cache", "1mb"], &["one", "one", "quorum"]);
}

/// The values find no room, and are read when the client has taken the earlier ones. Their lengths need no room.
#[test]
fn no_read_passes_one_that_was_returned_for_lack_of_memory() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients", "16mb"]);
    let [mut writer, mut reader] = [(); 2].map(|()| cluster.nodes[0].connect());
    ask(&mut writer, "SETRANGE growing 900000 x");
    reader.send_raw(&b"GET growing\r\nSTRLEN growing\r\n".repeat(16));
    let lengths = Vec::from_iter((0..16).flat_map(|_| {
        ask(&mut writer, "APPEND growing x");
        [reader.receive().bytes().len() as i64, reader.receive().integer()]
    }));
    assert!(lengths.is_sorted(), "{lengths:?}");
}

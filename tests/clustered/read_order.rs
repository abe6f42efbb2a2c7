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

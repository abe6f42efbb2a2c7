//! Pipelines are ordered under every setting but `pipeline_order = off`.
//!
//! Not here: runs, and what a failover leaves of a pipeline (`sequence`, `spread_generations`).

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::sequence::{for_each, number, send};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Member, Node, RaiseOnDrop, SPREAD, UNORDERED, free_ports, until};

const COUNTERS: usize = 8;
const PIPELINES: usize = 40;

/// One client raises counters in their order, and another reads them in the opposite order. So no counter may be
/// higher than the next one that is read. Returns the first reading that breaks that rule.
fn overtaking(mut writer: Client, mut reader: Client) -> Option<Vec<u64>> {
    let reads = String::from_iter((0..COUNTERS).rev().map(|nth| format!("GET counter{nth}\n")));
    let (writes, is_done) = (for_each(COUNTERS, "INCR counter#\n").repeat(2), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let _done = RaiseOnDrop(is_done);
            for _ in 0..PIPELINES {
                assert!(!send(&mut writer, &writes).iter().any(Reply::is_error));
            }
        });
        let mut read = || Vec::from_iter(send(&mut reader, &reads).iter().map(number));
        std::iter::from_fn(|| (!is_done.load(Relaxed)).then(&mut read)).find(|counts| !counts.is_sorted())
    })
}

fn assert_ordered(cluster: &Cluster, how: &str) {
    cluster.until_primaries_rest();
    cluster.until_all("the order is known", |status| status["pipelines"] == how);
    assert_eq!(overtaking(cluster.nodes[1].connect(), cluster.nodes[2].connect()), None);
}

#[test]
fn the_reader_notices_an_unordered_pipeline() {
    let cluster = Cluster::of_three_with(&[SPREAD, UNORDERED]);
    until("a write overtakes another", || overtaking(cluster.nodes[1].connect(), cluster.nodes[2].connect()));
}

#[test]
fn a_single_node_keeps_the_order_with_core_ports_or_commands_in_parts() {
    let ports = free_ports(4).to_string();
    for flags in [&["--core-ports", &ports][..], &["--together", "loose"]] {
        let node = Node::start(&[&["--cores", "4", "--oversubscribe"], flags].concat());
        assert_eq!(overtaking(node.connect(), node.connect()), None, "{flags:?}");
    }
}

#[test]
fn a_cluster_keeps_its_sequencer_with_the_hot_key_cache_core_ports_and_commands_in_parts() {
    let flags = ["--hot-key-cache", "1mb", "--together", "loose"];
    let with_ports = |_, member: &Member| member.with(&["--core-ports", &free_ports(2).to_string()]);
    let cluster = Cluster::plan_restartable(3, &flags).each_member(with_ports).start();
    cluster.until_whole();
    assert_ordered(&cluster, "ordered");
}

#[test]
fn a_cluster_without_the_sequence_keeps_the_order() {
    assert_ordered(&Cluster::of_three_with(&[SPREAD]), "ordered, command by command");
}

#[test]
fn a_cluster_with_one_copy_keeps_the_order() {
    assert_ordered(&Cluster::of_three_with(&["--replicas", "1"]), "ordered, command by command");
}

/// The read quorum is still a majority, so reads are not old.
#[test]
fn a_write_quorum_of_one_keeps_the_order_and_true_reads() {
    let cluster = Cluster::of_three_with(&["--replication", "log", "--write-quorum", "1"]);
    assert_ordered(&cluster, "ordered, command by command");
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Node::connect));
    for round in 0..300 {
        let key = format!("key{}", round / 6);
        assert_eq!(ask(&mut clients[round % 3], &format!("SET {key} {round}")), Reply::ok());
        let reader = &mut clients[(round + 1 + round / 3 % 2) % 3];
        assert_eq!(ask(reader, &format!("GET {key}")), Reply::bulk(round.to_string()));
    }
}

#[test]
fn pipelines_keep_their_order_at_any_level_and_under_leases() {
    let cluster = Cluster::of_three_with(&["--read-leases"]);
    assert_ordered(&cluster, "ordered");
    for (of_writer, of_reader) in [("one", "default"), ("2", "all"), ("all", "2")] {
        let [writer, reader] = [(1, of_writer), (2, of_reader)].map(|(at, level)| {
            let mut client = cluster.nodes[at].connect();
            assert_eq!(ask(&mut client, &format!("CLIENT CONSISTENCY {level}")), Reply::ok());
            client
        });
        assert_eq!(overtaking(writer, reader), None, "writes at {of_writer}, reads at {of_reader}");
    }
}

/// Under `loose`, a node of one core takes all keys of an `MSET` for its own. The sequencer has several cores.
#[test]
fn commands_in_parts_keep_their_place_in_a_pipeline() {
    let cluster = Cluster::with_cores([3, 1, 1, 2], &["--together", "loose"]);
    cluster.until_primaries_rest();
    for (at, level) in [(1, "default"), (3, "default"), (1, "all")] {
        let client = &mut cluster.nodes[at].connect();
        ask(client, &format!("CLIENT CONSISTENCY {level}"));
        for round in 0..20 {
            let [set, get] = [format!(" k# {round}"), " k#".to_owned()].map(|words| for_each(16, &words));
            let replies = send(client, &format!("MSET{set}\nINCR k0\nINCR k9\nMGET{get}\nDEL{get}\nEXISTS{get}"));
            let found = Vec::from_iter(replies[3].elements().iter().map(number));
            assert_eq!(found, Vec::from_iter((0..16).map(|nth| round + u64::from(nth % 9 == 0))), "at {level}");
            assert_eq!(replies[4..], [16, 0].map(Reply::Integer), "at {level}");
        }
    }
}

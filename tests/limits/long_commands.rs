//! No client keeps a core to itself: a pipeline of long commands takes turns, and such a transaction is refused.

use std::collections::BTreeSet;

use crate::support::resp::{Client, Reply, encode, text};
use crate::support::{Cluster, Node, until};

const COMMANDS: usize = 400;

/// How often a node has run `BITCOUNT`.
fn calls(client: &mut Client) -> usize {
    let info = String::from_utf8_lossy(client.call(&["INFO", "commandstats"]).bytes()).into_owned();
    let calls =
        info.lines().find_map(|line| line.strip_prefix("cmdstat_bitcount:calls=")?.split(',').next()?.parse().ok());
    calls.unwrap_or(0)
}

/// One client sends long commands on `key` at once. Another one asks all cores meanwhile, and so sees how many commands
/// have run between two of its own.
///
/// The pipeline is work for seconds, so a client that waits for a CPU misses little of it.
fn takes_turns(node: &Node, mut heavy: Client, key: &str) {
    let (mut other, mut seen) = (node.connect(), BTreeSet::from([0]));
    assert_eq!(heavy.call(&["SETBIT", key, "100000000", "1"]), Reply::Integer(0));
    heavy.send_raw(&encode(&["BITCOUNT", key]).repeat(COMMANDS));
    until("a client is served amid the pipeline", || {
        assert!(seen.last() < Some(&COMMANDS), "it was served only after {seen:?} commands");
        seen.insert(calls(&mut other));
        (seen.len() > 12).then_some(())
    });
    // One bit in one byte makes the rest short.
    assert_eq!(other.call(&["SET", key, "@"]), Reply::ok());
    (0..COMMANDS).for_each(|_| assert_eq!(heavy.receive(), Reply::Integer(1)));
}

#[test]
fn a_pipeline_takes_turns_on_the_core_of_its_connection() {
    let node = Node::with_cores(1);
    takes_turns(&node, node.connect(), "k");
}

#[test]
fn a_pipeline_takes_turns_on_the_core_of_its_key() {
    let node = Node::with_cores(2);
    let mut heavy = node.connect();
    let hops = |client: &mut Client| -> u64 {
        let page = text(&client.call(&["INFO", "everything"]));
        page.split([',', ':']).filter_map(|part| part.strip_prefix("hops_served=")?.parse::<u64>().ok()).sum()
    };
    let key = (0..100).map(|n| format!("k{n}")).find(|key| {
        let before = hops(&mut heavy);
        heavy.call(&["GET", key]);
        hops(&mut heavy) > before
    });
    takes_turns(&node, heavy, &key.expect("the other core has a key"));
}

#[test]
fn a_pipeline_takes_turns_in_a_cluster() {
    let cluster = Cluster::of_three();
    takes_turns(&cluster.nodes[0], cluster.nodes[0].connect(), "k");
}

#[test]
fn a_pipeline_goes_on_by_itself_after_its_client_has_finished_sending() {
    let node = Node::with_cores(1);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "k", &"v".repeat(200)]), Reply::ok());
    client.send_raw(&[encode(&["LCS", "k", "k", "LEN"]), encode(&["INCR", "n"])].concat().repeat(100));
    client.socket().shutdown(std::net::Shutdown::Write).expect("it is connected");
    for n in 1..=100 {
        assert_eq!([client.receive(), client.receive()], [Reply::Integer(200), Reply::Integer(n)]);
    }
    until("the connection ends", || client.try_receive().is_none().then_some(()));
}

fn refuses_a_long_transaction(node: &Node) {
    let mut client = node.connect();
    for key in ["a", "b", "c", "d"] {
        let mut exec = |scans: usize| {
            let scan = encode(&["DIGEST", key]).repeat(scans);
            let make = encode(&["SETRANGE", key, "4000000", "v"]);
            client.send_raw(&[encode(&["MULTI"]), make, scan, encode(&["EXEC"])].concat());
            let reply = (0..scans + 3).map(|_| client.receive()).last().expect("that of EXEC");
            (reply, client.call(&["EXISTS", key]).integer())
        };
        let (Reply::Error(text), 0) = exec(300) else { panic!("it has run") };
        assert!(text.starts_with("EXECABORT") && text.contains("without MULTI"), "{text}");
        assert_eq!(exec(3).0.elements().len(), 4);
    }
}

#[test]
fn a_transaction_with_too_much_work_is_refused_and_changes_nothing() {
    refuses_a_long_transaction(&Node::with_cores(2));
    refuses_a_long_transaction(&Cluster::of_three().nodes[0]);
}

/// Only commands that scan may make a transaction over several shards wait for its next turn.
#[test]
fn one_core_runs_nobody_else_inside_an_ordinary_transaction() {
    const STEPS: i64 = 20_000;
    let node = Node::with_cores(1);
    let (mut writer, mut reader) = (node.connect(), node.connect());
    let others: Vec<u8> = (0..20).flat_map(|key| encode(&["SET", &format!("other{key}"), "v"])).collect();
    let steps = encode(&["INCR", "n"]).repeat(STEPS as usize);
    writer.send_raw(&[encode(&["MULTI"]), others, steps, encode(&["EXEC"])].concat());
    let seen = until("the transaction shows", || Some(reader.call(&["INCRBY", "n", "0"]).integer()).filter(|n| *n > 0));
    assert_eq!(seen, STEPS);
}

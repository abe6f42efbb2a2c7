//! No client keeps a core to itself: a pipeline of long commands takes turns, and such a transaction is refused.

use std::io::Write;

use crate::support::resp::{Client, Reply, encode};
use crate::support::{Cluster, Node, until};

const COMMANDS: usize = 400;

/// How often a node has run `LCS`.
fn calls(client: &mut Client) -> usize {
    let info = String::from_utf8_lossy(client.call(&["INFO", "commandstats"]).bytes()).into_owned();
    let calls = info.lines().find_map(|line| line.strip_prefix("cmdstat_lcs:calls=")?.split(',').next()?.parse().ok());
    calls.unwrap_or(0)
}

/// One client sends long commands on `key` at once. Another one asks all cores meanwhile, and so sees how many commands
/// have run between two of its own.
fn takes_turns(node: &Node, key: &str) {
    let (mut heavy, mut other) = (node.connect(), node.connect());
    assert_eq!(heavy.call(&["SET", key, &"v".repeat(200)]), Reply::ok());
    // On a busy machine the other client may be too slow to see the turns.
    until("a client is served amid the pipeline", || {
        let before = calls(&mut other);
        heavy.socket().write_all(&encode(&["LCS", key, key, "LEN"]).repeat(COMMANDS)).expect("the node reads");
        let mut seen = vec![before];
        while seen.last() != Some(&(before + COMMANDS)) {
            seen.push(calls(&mut other));
        }
        seen.dedup();
        assert!((0..COMMANDS).all(|_| heavy.receive() == Reply::Integer(200)));
        (seen.len() > 12).then_some(())
    });
}

#[test]
fn a_pipeline_takes_turns_on_the_core_of_its_connection() {
    takes_turns(&Node::with_cores(1), "k");
}

#[test]
fn a_pipeline_takes_turns_on_the_core_of_its_key() {
    let node = Node::with_cores(2);
    ["a", "b", "c", "d", "e", "f"].iter().for_each(|key| takes_turns(&node, key));
}

#[test]
fn a_pipeline_takes_turns_in_a_cluster() {
    takes_turns(&Cluster::of_three().nodes[0], "k");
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

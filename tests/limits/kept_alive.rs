//! What readers and transactions keep alive of replaced collections stays within the bound on resident memory.

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{self, Node};

const LIMIT: usize = 32 << 20;

fn node(flags: &[&str]) -> Node {
    Node::start(&[&["--cores", &support::cpus().min(2).to_string(), "--maxmemory", "32mb"], flags].concat())
}

/// A list of 4 MB.
fn push(client: &mut Client, key: &str) {
    let words = [vec!["RPUSH".to_owned(), key.to_owned()], vec!["x".repeat(10_000); 100]].concat();
    for _ in 0..4 {
        // A cache refuses a long write until it has evicted for it.
        support::until("the list grows", || (!client.call(&words).is_error()).then_some(()));
    }
}

/// The bound of `docs/OPERATIONS.md`, from what the process has needed while it was empty.
#[track_caller]
fn assert_within_bound(node: &Node, empty: usize) {
    let grown = node.peak_memory() - empty;
    assert!(grown <= LIMIT * 115 / 100 + (48 << 20), "the process has grown by {} MiB", grown >> 20);
}

#[test]
fn a_reader_of_the_feed_keeps_no_evicted_lists() {
    let node = node(&["--maxmemory-policy", "allkeys-lru"]);
    let (mut writer, mut reader, mut cursor, empty) =
        (node.connect(), node.connect(), "0".to_owned(), node.peak_memory());
    for list in 0..30 {
        push(&mut writer, &format!("list{list}"));
        loop {
            let reply = ask(&mut reader, &format!("CHANGES {cursor} BYTES 4000000"));
            cursor = text(&reply.elements()[0]);
            if text(&reply.elements()[1]) == "current" {
                break;
            }
        }
    }
    assert_within_bound(&node, empty);
}

#[test]
fn clients_that_stop_reading_keep_no_evicted_lists() {
    let node = node(&["--maxmemory-policy", "allkeys-lru", "--maxmemory-clients", "1gb"]);
    let (mut writer, empty) = (node.connect(), node.peak_memory());
    let stalled = (0..12).map(|list| {
        (0..3).for_each(|_| push(&mut writer, &format!("list{list}")));
        let mut reader = node.connect();
        reader.send_raw(&encode(&["LRANGE", &format!("list{list}"), "0", "-1"]));
        reader.socket().peek(&mut [0]).unwrap();
        reader
    });
    let _stalled = Vec::from_iter(stalled);
    assert_within_bound(&node, empty);
}

#[test]
fn a_script_that_replaces_its_result_again_and_again_is_refused() {
    let node = node(&["--maxmemory-clients", "1gb"]);
    let (mut client, empty) = (node.connect(), node.peak_memory());
    push(&mut client, "{a}list");
    let script = |times| format!("for i = 1, {times} do redis.call('COPY', KEYS[1], KEYS[2], 'REPLACE') end return 1");
    let mut run = |times: usize| client.call(&["EVAL", &script(times), "2", "{a}list", "{a}copy"]);
    let refusal = run(50);
    assert!(refusal.is_error() && text(&refusal).starts_with("OOM the result needs"), "{refusal:?}");
    assert_eq!(run(2), Reply::Integer(1));
    assert_within_bound(&node, empty);
}

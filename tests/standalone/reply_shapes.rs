//! Replies that a client library depends on, byte by byte as Redis gives them.

use crate::support::resp::{Reply, encode};
use crate::support::{Node, free_peer_address};

/// All replies to the commands of a script, with a blank for each end of a line.
fn replies(node: &Node, script: &str) -> String {
    let mut client = node.connect();
    let commands = script.split("; ").chain(["QUIT"]);
    client.send_raw(&commands.flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<_>>());
    let said = String::from_utf8(client.drain()).expect("these replies are text").replace("\r\n", " ");
    said.strip_suffix(" +OK ").unwrap_or_else(|| panic!("{script}: QUIT is not answered: {said}")).to_owned()
}

#[test]
fn a_transaction_gives_a_whole_array_or_changes_nothing() {
    const REFUSED: &str = "+OK -ERR Command not allowed inside a transaction +QUEUED -EXECABORT Transaction discarded \
                           because of previous errors. +PONG";
    let node = Node::with_cores(2);
    for (script, expected) in [
        ("MULTI; CLIENT REPLY OFF; GET a; EXEC; PING", REFUSED),
        ("MULTI; CLIENT REPLY SKIP; GET a; EXEC; PING", REFUSED),
        ("MULTI; CLIENT REPLY ON; GET a; EXEC", "+OK +QUEUED +QUEUED *2 +OK $-1"),
        ("CLIENT REPLY OFF; MULTI; CLIENT REPLY ON; DBSIZE; EXEC; CLIENT REPLY ON", "+OK"),
        ("MULTI; WAIT 1 0; EXEC", "+OK +QUEUED *1 :0"),
        (
            "MULTI; EXEC now; PING",
            "+OK -EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command +PONG",
        ),
    ] {
        assert_eq!(replies(&node, script), expected, "{script}");
    }
    // Some of these keys belong to the core of the connection, and some to the other one.
    for key in 0..8 {
        let script = format!(
            "WATCH {key}; SET {key} v; MULTI; CLIENT SETNAME ann; CLIENT CONSISTENCY one; EXEC; CLIENT GETNAME; CLIENT \
             CONSISTENCY"
        );
        assert_eq!(replies(&node, &script), "+OK +OK +OK +QUEUED +QUEUED *-1 $-1 $6 quorum");
    }
}

#[test]
fn commands_about_the_connection_and_the_node_answer_as_in_redis() {
    let node = Node::with_cores(2);
    for (script, expected) in [
        ("CLIENT REPLY SKIP; CLIENT REPLY SKIP; ECHO a; ECHO b", "$1 b"),
        ("CLIENT REPLY SKIP; RESET; PING", "+PONG"),
        ("CLIENT REPLY OFF; RESET; PING", "+RESET +PONG"),
        ("CLIENT LIST ID 0 -1; PING", "$0  +PONG"),
        ("CLIENT KILL MAXAGE 0", "-ERR maxage should be greater than 0"),
        ("CONFIG GET MaxMemory-Policy", "*2 $16 MaxMemory-Policy $10 noeviction"),
        ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
    ] {
        assert_eq!(replies(&node, script), expected, "{script}");
    }
}

#[test]
fn the_further_addresses_of_a_slot_are_a_map() {
    let node = Node::start(&["--server-mode=auto", "--cores", "1", "--peer-listen", &free_peer_address().to_string()]);
    let mut client = node.connect();
    for (protocol, further) in [("2", Reply::Array(Vec::new())), ("3", Reply::Map(Vec::new()))] {
        client.call(&["HELLO", protocol]);
        assert_eq!(client.call(&["CLUSTER", "SLOTS"]).elements()[0].elements()[2].elements()[3], further);
    }
}

#[test]
fn uses_of_a_key_are_told_under_the_lfu_policies_and_asking_is_no_use() {
    let node = Node::with_cores(1);
    for policy in ["allkeys-lfu", "volatile-lfu"] {
        let script = format!(
            "CONFIG SET maxmemory-policy {policy}; SET {policy} v; OBJECT FREQ {policy}; GET {policy}; GET {policy}; \
             OBJECT REFCOUNT {policy}; OBJECT FREQ {policy}; OBJECT FREQ {policy}; OBJECT FREQ nothing"
        );
        assert_eq!(replies(&node, &script), "+OK +OK :0 $1 v $1 v :1 :2 :2 $-1");
    }
    for policy in ["noeviction", "allkeys-lru", "volatile-ttl"] {
        let said = replies(&node, &format!("CONFIG SET maxmemory-policy {policy}; OBJECT FREQ allkeys-lfu"));
        assert_eq!(said, "+OK :0", "the key is not hot");
    }
}

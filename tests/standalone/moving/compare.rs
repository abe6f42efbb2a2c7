//! `gridkv-node compare` finds each kind of difference.

use std::net::SocketAddr;

use super::text;
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, ask};
use crate::support::{Cluster, Node, node_command};

/// Sends commands, with `|` between them, which must succeed.
#[track_caller]
pub(super) fn run_all(server: &mut Client, lines: &str) {
    for line in lines.split('|') {
        let reply = ask(server, line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
}

#[track_caller]
pub(super) fn assert_compared([from, with]: [SocketAddr; 2], flags: &[&str], code: i32, parts: &[&str]) {
    let addresses = ["compare", "--from", &from.to_string(), "--with", &with.to_string()];
    let output = node_command(&[&addresses, flags].concat()).output().expect("gridkv-node runs");
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.code() == Some(code) && parts.iter().all(|part| said.contains(part)), "{said}");
}

#[test]
fn each_kind_of_difference_is_named() {
    let pairs = Vec::from_iter((0..300).map(|n| format!("{n} {n}"))).join(" ");
    let entries = String::from_iter((1..80).map(|n| format!("XADD @ {n} f v|")));
    let stream = &*format!("{entries}XGROUP CREATE @ g 0|XREADGROUP GROUP g c STREAMS @ >");
    let cases = [
        ("SET @ v", "DEL @", "is only on"),
        ("PING", "SET @ v", "is only on"),
        ("RPUSH @ v", "SET @ v", "is a list"),
        ("SET @ v PXAT 9000000000000", "PEXPIREAT @ 9000000000001", "expires at"),
        ("SETRANGE @ 600000 a", "SETRANGE @ 600000 b", "differs in its content"),
        ("RPUSH @ $ a b", "LSET @ -1 a|LSET @ -2 b", "differs in its content"),
        ("SADD @ $", "SADD @ more", "has the length 300"),
        ("ZADD @ $", "ZINCRBY @ 1e-9 299", "differs in its content"),
        ("HSET @ $", "HSET @ 7 8 8 7", "differs in its content"),
        ("HSET @ $", "HEXPIRE @ 9999 FIELDS 1 7", "differs in the expiry of fields"),
        (stream, "XDEL @ 79|XADD @ 80 f v", "differs in its content"),
        (stream, "XSETID @ 99", "differs in its last ID"),
        (stream, "XSETID @ 79 ENTRIESADDED 99", "differs in entries-added"),
        (stream, "XCLAIM @ g c 0 79", "differs only in delivery counts"),
        (stream, "XACK @ g 79", "differs in groups"),
        (stream, "XGROUP CREATECONSUMER @ g d", "differs only in"),
    ];
    let nodes = [1, 2].map(Node::with_cores);
    let run = |node: &Node, nth: usize, lines: &str| {
        run_all(&mut node.connect(), &format!("SELECT {nth}|{}", lines.replace('@', "a\nb").replace('$', &pairs)));
    };
    cases.iter().enumerate().for_each(|(nth, case)| nodes.iter().for_each(|node| run(node, nth, case.0)));
    let sides = nodes.each_ref().map(|node| node.resp);
    assert_compared(sides, &[], 0, &["the same 15 keys"]);
    cases.iter().enumerate().for_each(|(nth, case)| run(&nodes[1], nth, case.1));
    nodes[0].connect().call(&["FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('f', function() end)"]);
    let lines =
        Vec::from_iter(cases.iter().enumerate().map(|(nth, it)| format!(r#""a\nb" in database {nth} {}"#, it.2)));
    let parts = lines.iter().map(String::as_str).chain(["\"shop\" is only on", "differ in 17 of"]);
    assert_compared(sides, &[], 1, &Vec::from_iter(parts));
    assert_compared([sides[0]; 2], &[], 1, &["the same server"]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_server_with_fewer_commands_and_more_databases_is_compared() {
    let flags = ["--databases", "20", "--rename-command", "PEXPIRETIME", "", "--rename-command", "FUNCTION", ""];
    let (server, node) = (RedisServer::start(&flags), Node::with_cores(1));
    [server.connect(), node.connect()].iter_mut().for_each(|side| run_all(side, "HSET h f v|EXPIREAT h 9000000000"));
    assert_compared([server.address, node.resp], &[], 0, &["equal"]);
    run_all(&mut server.connect(), "SELECT 19|SET k v");
    assert_compared([server.address, node.resp], &[], 1, &["\"k\" in database 19 is only on"]);
}

#[test]
fn two_nodes_of_one_cluster_are_compared_with_a_warning() {
    let cluster = Cluster::of_three_with(&["--shards", "32"]);
    assert_compared([0, 1].map(|at| cluster.nodes[at].resp), &[], 0, &["are nodes of one cluster", "equal"]);
}

//! On one node the patterns of SORT read any keys, with any number of cores and through every door.

use super::{assert_error, eval, multi, statistic, words};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Node};

/// Enough for several batches of keys.
const USERS: usize = 6000;

/// Users whose weights fall as their numbers rise. Each tenth has no name.
fn fill(client: &mut Client) {
    let lines = (0..USERS).flat_map(|n| {
        let field = if n % 10 == 0 { "mail" } else { "name" };
        [format!("RPUSH ids {n}"), format!("SET weight:{n} -{n}"), format!("HSET user:{n} {field} u{n}")]
    });
    let replies = client.pipeline(&lines.map(|line| words(&line)).collect::<Vec<_>>());
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
}

fn name(n: usize) -> Reply {
    if n.is_multiple_of(10) { Reply::Null } else { Reply::bulk(format!("u{n}")) }
}

#[test]
fn patterns_read_any_keys_alone_in_a_transaction_and_in_a_script() {
    for flags in [&["--cores", "1"][..], &["--cores", "4"], &["--cores", "2", "--together", "user:,db:3"]] {
        let node = Node::start(&[flags, &["--oversubscribe"]].concat());
        let client = &mut node.connect();
        for database in [0, 2, 3] {
            ask(client, &format!("SELECT {database}"));
            fill(client);
            let line = "SORT_RO ids BY weight:* GET # GET user:*->name";
            let all = (0..USERS).rev().flat_map(|n| [Reply::bulk(n.to_string()), name(n)]);
            let all = Reply::Array(all.collect());
            assert!(ask(client, line) == all, "{flags:?}, database {database}");
            assert!(multi(client, &[line]).elements() == [all.clone()]);
            assert!(eval(client, &format!("return redis.call('{}')", line.replace(' ', "', '")), &["ids"]) == all);
            for target in 0..8 {
                let store = format!("SORT ids BY weight:* DESC LIMIT 1 2 GET user:*->name STORE best{target}");
                assert_eq!(ask(client, &store), Reply::Integer(2));
                assert_eq!(ask(client, &format!("LRANGE best{target} 0 -1")).elements(), [name(1), name(2)]);
            }
            ask(client, "FLUSHDB");
        }
    }
}

#[test]
fn a_pattern_sees_the_writes_before_it_and_a_failed_sort_stores_nothing() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    ask(client, "RPUSH ids 0 1 2 3 4 5 6 7");
    for round in 0..8 {
        let mut lines: Vec<String> = (0..8).map(|n| format!("SET w{n} {}", (n + 8 - round) % 8)).collect();
        lines.push("SORT ids BY w* LIMIT 0 1".into());
        let first = Reply::Array(vec![Reply::bulk(round.to_string())]);
        let reply = match round % 2 {
            0 => client.pipeline(&lines.iter().map(|line| words(line)).collect::<Vec<_>>()).pop(),
            _ => multi(client, &lines).elements().last().cloned(),
        };
        assert_eq!(reply, Some(first));
    }
    for n in 0..8 {
        ask(client, &format!("MSET w{n} heavy kept 1"));
        assert_error(ask(client, "SORT ids BY w* STORE kept"), "can't be converted");
        assert_eq!(ask(client, "GET kept"), Reply::bulk("1"));
        ask(client, &format!("SET w{n} 1"));
    }
    // The script has run on one core until it met the pattern. That try leaves nothing.
    let script = "redis.call('INCR', KEYS[1]) return redis.call('SORT', KEYS[2], 'BY', 'w*', 'STORE', 'out')";
    assert_eq!(eval(client, script, &["{ids}runs", "ids"]), Reply::Integer(8));
    assert_eq!(ask(client, "GET {ids}runs"), Reply::bulk("1"));
}

#[test]
fn long_values_arrive_whole_and_too_many_are_refused() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    for n in 0..16 {
        ask(client, &format!("RPUSH ids {n}"));
        ask(client, &format!("SETRANGE page{n} 700000 {n}"));
    }
    assert_eq!(ask(client, "SORT ids GET page* STORE pages"), Reply::Integer(16));
    for n in 0..16 {
        assert!(ask(client, &format!("LINDEX pages {n}")) == ask(client, &format!("GET page{n}")), "page {n}");
    }
    assert_error(ask(client, &format!("SORT ids{}", " GET page*".repeat(30))), "256 MiB");
    assert_eq!(ask(client, "SORT ids BY none LIMIT 0 1 GET missing*").elements(), [Reply::Null]);
}

#[test]
fn what_patterns_read_counts_against_the_memory_limit() {
    let node = Node::start(&["--cores", "2", "--oversubscribe", "--maxmemory", "16mb"]);
    let client = &mut node.connect();
    ask(client, &format!("RPUSH ids{}", " 1".repeat(200)));
    ask(client, "SETRANGE w1 1000000 x");
    for line in ["SORT ids BY w* ALPHA LIMIT 0 1", "SORT_RO ids GET w*", "SORT ids GET w* STORE out"] {
        assert_error(ask(client, line), "OOM the result");
    }
    assert_eq!(ask(client, "SORT ids LIMIT 0 2 GET w* STORE out"), Reply::Integer(2));
}

#[test]
fn a_pattern_with_the_tag_of_its_key_holds_no_core() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    ask(client, "RPUSH {u}ids 1 2");
    ask(client, "MSET {u}1 9 {u}2 8");
    assert_eq!(ask(client, "SORT {u}ids BY {u}*").elements(), ["2", "1"].map(Reply::bulk));
    assert_eq!(statistic(client, "holds"), 0);
}

#[test]
fn a_cluster_reads_the_keys_of_a_pattern_in_other_shards() {
    let cluster = Cluster::of_three();
    let client = &mut cluster.nodes[0].connect();
    ask(client, "RPUSH ids 1 2");
    ask(client, "MSET w1 9 w2 8");
    assert_eq!(ask(client, "SORT ids BY w*").elements(), ["2", "1"].map(Reply::bulk));
    let sorted = eval(client, "return redis.call('SORT', KEYS[1], 'BY', 'w*')", &["ids"]);
    assert_eq!(sorted.elements(), ["2", "1"].map(Reply::bulk));
}

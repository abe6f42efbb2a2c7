//! A transaction and a flush each happen at one moment.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::{multi, words};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Node, RaiseOnDrop};

const KEYS: usize = 8;

fn with_cores(cores: &str) -> Node {
    Node::start(&["--cores", cores, "--oversubscribe", "--spin", "0", "--together-learning=false"])
}

fn for_each_key(line: &str) -> Vec<String> {
    (0..KEYS).map(|n| line.replace('#', &format!("key{n}"))).collect()
}

#[track_caller]
fn one_reply(client: &mut Client, line: &str) -> Reply {
    let replies = multi(client, &for_each_key(line));
    assert!(replies.elements().iter().all(|reply| *reply == replies.elements()[0]), "{line}: {replies:?}");
    replies.elements()[0].clone()
}

fn assert_one_time(client: &mut Client) {
    let script = "local n = 0 for i = 0, 7 do n = n + redis.call('EXISTS', 'key' .. i) end return n";
    for round in 0..60 {
        one_reply(client, "SET # 1 PX 15");
        if round % 2 == 0 {
            one_reply(client, "PEXPIRETIME #");
            while one_reply(client, "SET # 2 XX KEEPTTL") != Reply::Null {}
        } else {
            let alive = std::iter::repeat_with(|| client.call(&["EVAL", script, "0"]).integer());
            assert_eq!(alive.into_iter().find(|alive| *alive != KEYS as i64), Some(0));
        }
        let end = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() + 10;
        one_reply(client, &format!("SET # 1 PXAT {end}"));
        let watched = format!("key{}", round % KEYS);
        while ask(client, &format!("WATCH {watched}")) == Reply::ok() && ask(client, "EXISTS key0").integer() == 1 {
            let replies = multi(client, &for_each_key("SET # 2 XX KEEPTTL"));
            assert!(replies == Reply::Null || !replies.elements().contains(&Reply::Null), "{watched}: {replies:?}");
        }
        ask(client, "UNWATCH");
    }
}

#[test]
fn keys_with_one_deadline_end_together_on_four_cores() {
    assert_one_time(&mut with_cores("4").connect());
}

#[test]
fn keys_with_one_deadline_end_together_on_three_nodes() {
    assert_one_time(&mut Cluster::of_three_with(&["--together-learning=false"]).nodes[0].connect());
}

/// A group of keys ends in each millisecond. The reads of other clients remove the keys that they find expired.
#[test]
fn a_sequenced_command_finds_all_keys_with_one_deadline_or_none() {
    const GROUPS: u128 = 16;
    let node = with_cores("4");
    let of_group = |group: u128, behind: &str| for_each_key(&format!("{group}:#{behind}")).join(" ");
    let reads = Vec::from_iter((0..GROUPS).map(|group| words(&format!("MGET {}", of_group(group, "")))));
    let is_over = &AtomicBool::new(false);
    let has_any = &|client: &mut Client| {
        let count = |reply: &Reply| reply.elements().iter().filter(|value| **value != Reply::Null).count();
        let counts = Vec::from_iter(client.pipeline(&reads).iter().map(count));
        assert!(counts.iter().all(|count| count.is_multiple_of(KEYS)), "{counts:?}");
        counts.contains(&KEYS)
    };
    std::thread::scope(|threads| {
        let (_ends, mut writer) = (RaiseOnDrop(is_over), node.connect());
        let gets = Vec::from_iter(
            (0..GROUPS).map(|group| words(&format!("EVAL return(redis.call('GET',KEYS[1])) 1 {group}:key0"))),
        );
        for nth in 0..4 {
            let (mut client, gets) = (node.connect(), gets.clone());
            threads.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    if nth < 2 { _ = has_any(&mut client) } else { _ = client.pipeline(&gets) }
                }
            });
        }
        for _ in 0..100 {
            let first = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() + 10;
            let write = |group| words(&format!("MSETEX {KEYS} {} PXAT {}", of_group(group, " 1"), first + group));
            writer.pipeline(&Vec::from_iter((0..GROUPS).map(write)));
            while has_any(&mut writer) {}
        }
    });
}

#[test]
fn no_part_of_a_transaction_outlasts_a_flush() {
    for (cores, flush, others) in [("4", "FLUSHALL", 0), ("4", "FLUSHDB", 100), ("1", "FLUSHDB", 20_000)] {
        let (node, is_over) = (with_cores(cores), AtomicBool::new(false));
        let client = &mut node.connect();
        let fill = "redis.call('SELECT', 1) for n = 1, ARGV[1] do redis.call('SET', n, 1) end";
        assert!(!client.call(&["EVAL", fill, "0", &others.to_string()]).is_error());
        std::thread::scope(|scope| {
            let _cleanup = RaiseOnDrop(&is_over);
            for mut writer in [(); 2].map(|()| node.connect()) {
                let is_over = &is_over;
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        one_reply(&mut writer, "INCR #");
                    }
                });
            }
            for _ in 0..150 {
                assert_eq!(ask(client, flush), Reply::ok());
                one_reply(client, "GET #");
            }
        });
        ask(client, "SELECT 1");
        assert_eq!(ask(client, "DBSIZE"), Reply::Integer(others));
    }
}

#[test]
fn no_run_that_is_undone_counts_as_a_change_of_a_watched_key() {
    let node = with_cores("4");
    let client = &mut node.connect();
    for key in for_each_key("#") {
        ask(client, &format!("WATCH {key}"));
        let replies = multi(client, &[&format!("SET {key} 1")[..], "EVAL redis.call('MGET','a','b','c','d') 0"]);
        assert_eq!(replies.elements()[0], Reply::ok());
    }
}

#[test]
fn watch_notices_a_key_that_was_created_and_is_gone_again() {
    assert_notices_passing_keys(&with_cores("2"));
    assert_notices_passing_keys(&Cluster::of_three_with(&["--together-learning=false"]).nodes[0]);
}

fn assert_notices_passing_keys(node: &Node) {
    let (client, other) = (&mut node.connect(), &mut node.connect());
    let script = "EVAL redis.call('SET',KEYS[1],1)redis.call('MSET','a',1,'b',1,'c',1)redis.call('DEL',KEYS[1]) 1 #";
    for (between, is_noticed) in
        [("SET # 1;DEL #", true), ("SET # 1;FLUSHALL", true), (script, true), ("SET x 1;DEL x;DEL #", false)]
    {
        for key in for_each_key("#") {
            ask(client, &format!("WATCH {key}"));
            between.replace('#', &key).split(';').for_each(|line| assert!(!ask(other, line).is_error()));
            assert_eq!(multi(client, &["INCR count"]) == Reply::Null, is_noticed, "{between} of {key}");
        }
    }
}

#[test]
fn keys_and_dbsize_find_each_key_once_while_it_is_renamed() {
    let (node, is_over) = (Node::with_cores(4), &AtomicBool::new(false));
    let (mut reader, mut writer) = (node.connect(), node.connect());
    one_reply(&mut writer, "SET a# 1");
    let renames = [for_each_key("RENAME a# b#"), for_each_key("RENAME b# a#")].concat();
    let renames = Vec::from_iter(renames.iter().map(|line| words(line)));
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert!(writer.pipeline(&renames).iter().all(|reply| *reply == Reply::ok()));
            }
        });
        for _ in 0..200 {
            assert_eq!(ask(&mut reader, "KEYS *").elements().len(), KEYS);
            assert_eq!(ask(&mut reader, "DBSIZE"), Reply::Integer(KEYS as i64));
        }
    });
}

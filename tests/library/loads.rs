//! A write or a delete ends the right of a running `get_or_load` to store its value, and to be joined.

use std::time::Duration;

use futures_lite::future::{block_on, or};
use gridkv::{Error, GridKv, LoadOptions};

use crate::embedded_cluster::{three, three_leaderless};
use crate::support::resp::{Client, ask};

const WRITES: [&str; 3] = ["SET key new", "MSET key new a 1 b 1", "INCR key"];
const DELETES: [&str; 7] = [
    "DEL key",
    "UNLINK a key b",
    "GETDEL key",
    "EXPIRE key 0",
    "DELPREFIX ke",
    "SET key 1|DEL key",
    "SET key 1 PXAT 1",
];
const ORDERED_DELETES: [&str; 6] = [
    "FLUSHALL",
    "FLUSHDB",
    "SELECT 1|SET key 1|SELECT 0|FLUSHDB",
    "MULTI|DEL key|SET a 1|SET b 1|EXEC",
    "MULTI|SET a 1|RENAME a b|DEL key|EXEC",
    "MULTI|SET a 1|FLUSHDB|EXEC",
];
const HARMLESS: [&str; 4] = ["GET key", "MGET a key b", "DEL other|DELPREFIX x", "SELECT 1|DEL key"];

fn send(db: &GridKv, lines: &str) {
    let client = &mut Client::connect(db.resp_addr().unwrap());
    lines.split('|').for_each(|line| assert!(!ask(client, line).is_error(), "{line}"));
}

/// Loads "old" into an absent key, and runs `meanwhile` during that.
fn load_beside(db: &GridKv, meanwhile: impl Future<Output = ()>) -> Option<gridkv::Bytes> {
    send(db, "DEL key");
    let load = || async {
        meanwhile.await;
        Ok::<_, Error>("old")
    };
    assert_eq!(block_on(db.get_or_load("key", LoadOptions::new(), load)).unwrap(), "old");
    block_on(db.get("key")).unwrap()
}

fn assert_outdates(loader: &GridKv, writer: &GridKv, cases: &[&[&str]]) {
    for lines in cases.concat() {
        assert_ne!(load_beside(loader, async { send(writer, lines) }), Some("old".into()), "{lines}");
        let later = async {
            send(writer, lines);
            assert_ne!(
                loader.get_or_load("key", LoadOptions::new(), async || Ok::<_, Error>("new")).await.unwrap(),
                "old"
            );
        };
        let joined = async {
            smol::Timer::after(Duration::from_secs(60)).await;
            panic!("a request has joined the load after {lines}");
        };
        assert!(load_beside(loader, or(later, joined)).is_none_or(|value| value != "old"), "{lines}");
    }
    for lines in HARMLESS {
        // A move of the shard may end a right, too.
        assert!((0..3).any(|_| load_beside(loader, async { send(writer, lines) }).is_some()), "{lines}");
    }
}

fn node(cores: &str) -> GridKv {
    GridKv::builder().cores(cores).unwrap().listen("127.0.0.1:0".parse().unwrap()).start().unwrap()
}

#[test]
fn a_client_outdates_a_load_on_one_node() {
    for db in ["1", "2"].map(node) {
        assert_outdates(&db, &db, &[&WRITES, &DELETES, &ORDERED_DELETES]);
        assert_eq!(load_beside(&db, async { db.set("key", "new").await.unwrap() }).unwrap(), "new");
        assert_eq!(load_beside(&db, async { assert!(!db.delete("key").await.unwrap()) }), None);
        assert_eq!(load_beside(&db, async { db.clear().await.unwrap() }), None);
    }
}

#[test]
fn another_node_outdates_a_load() {
    let nodes = three();
    for at in 0..3 {
        assert_outdates(&nodes[at], &nodes[(at + 1) % 3], &[&WRITES, &DELETES, &ORDERED_DELETES]);
    }
    // Beside many keys of another database, a shard is flushed in slices.
    send(&nodes[1], &format!("SELECT 1|MSET{}", String::from_iter((0..4100).map(|n| format!(" {{key}}{n} 1")))));
    assert_eq!(load_beside(&nodes[0], async { send(&nodes[1], "SET {key}0 1|FLUSHDB") }), None);
}

#[test]
fn each_node_outdates_a_leaderless_load() {
    let nodes = three_leaderless();
    for at in 0..3 {
        let others = ["MULTI|DEL key|EXEC", "CLIENT CONSISTENCY one|DEL key"];
        assert_outdates(&nodes[at], &nodes[(at + 1) % 3], &[&WRITES, &DELETES, &others]);
    }
}

#[test]
fn a_stale_or_unreadable_value_is_replaced_only_if_nobody_writes() {
    let db = node("1");
    let map = db.map::<u32>("n").ttl(Duration::from_secs(100)).stale(Duration::from_secs(1000));
    for before in ["SET n:k 1 EX 500", "SET n:k text"] {
        for (meanwhile, after) in [("PING", Some(2)), ("SET n:k 1", Some(1)), ("DEL n:k", None), ("RENAME n:k a", None)]
        {
            send(&db, before);
            let load = async || {
                send(&db, meanwhile);
                Ok::<_, Error>(2)
            };
            assert_eq!((block_on(map.get_or_load("k", load)), block_on(map.get("k"))), (Ok(2), Ok(after)));
        }
    }
}

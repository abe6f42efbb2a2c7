//! Strings beside collections, on the ways to a value that pass no command: scans, groups of reads, and caches.

use gridkv::{GridKv, Level};

use super::cluster::{cache_has, cluster};
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{cpus, free_address, until};

/// Enough keys of each type for every core and node.
const KEYS: usize = 10;

fn keys_of(name: &str) -> Vec<String> {
    (0..KEYS).map(|number| format!("{name}{number}")).collect()
}

fn connect(db: &GridKv) -> Client {
    Client::connect(db.resp_addr().expect("it listens"))
}

fn scanned(client: &mut Client, name: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let reply = ask(client, &format!("SCAN {cursor} COUNT 3 TYPE {name}"));
        cursor = text(&reply.elements()[0]);
        keys.extend(reply.elements()[1].elements().iter().map(text));
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

fn no_collection_passes_for_a_string(db: &GridKv) {
    let (mut client, db) = (connect(db), db.blocking());
    for number in 0..KEYS {
        db.set(format!("string{number}"), "").unwrap();
        // The read cache learns that the key is absent.
        (0..50).for_each(|_| assert_eq!(db.get(format!("hash{number}")).unwrap(), None));
        assert_eq!(ask(&mut client, &format!("HSET hash{number} f v")), Reply::Integer(1));
        assert_eq!(ask(&mut client, &format!("RPUSH list{number} v")), Reply::Integer(1));
    }
    for name in ["string", "hash", "list"] {
        assert_eq!(scanned(&mut client, name), keys_of(name));
    }
    assert!(scanned(&mut client, "zset").is_empty() && scanned(&mut client, "unknown").is_empty());
    assert_eq!([db.scan("").map(Result::unwrap).count(), db.scan_keys("").count()], [KEYS, 3 * KEYS]);

    let keys = [keys_of("hash"), keys_of("string")].concat();
    let values = ask(&mut client, &format!("MGET {}", keys.join(" ")));
    assert_eq!(values.elements(), [vec![Reply::Null; KEYS], vec![Reply::bulk(""); KEYS]].concat());
    let values = db.get_many(&keys).unwrap();
    assert_eq!(values.found(), KEYS);
    for (at, key) in keys[..KEYS].iter().enumerate() {
        assert!(db.exists(key).unwrap() && db.get(key).is_err() && values.result(at).is_err(), "{key}");
        assert!(matches!(client.call(&["GET", key]), Reply::Error(text) if text.starts_with("WRONGTYPE ")));
    }
}

/// Nobody names the key while it waits, so the sweep removes it.
fn a_hash_goes_with_its_last_field(db: &GridKv) {
    let mut client = connect(db);
    assert_eq!(ask(&mut client, "HSETEX short PX 20 FIELDS 2 a 1 b 2"), Reply::Integer(1));
    until("the hash is gone", || ask(&mut client, "KEYS shor*").elements().is_empty().then_some(()));
    assert_eq!(ask(&mut client, "HPEXPIRE hash0 1 FIELDS 1 f").elements(), [Reply::Integer(1)]);
    until("the read cache knows", || (!db.blocking().exists("hash0").unwrap()).then_some(()));
}

#[test]
fn on_the_cores_of_one_node() {
    let db = GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().listen(free_address()).start().unwrap();
    no_collection_passes_for_a_string(&db);
    assert!(text(&ask(&mut connect(&db), "DEBUG OBJECT list0")).contains(" encoding:listpack "));
    a_hash_goes_with_its_last_field(&db);
}

#[test]
fn in_a_cluster_whose_nodes_lack_some_shards() {
    let nodes = cluster(4, 1 << 20);
    no_collection_passes_for_a_string(&nodes[3]);
    a_hash_goes_with_its_last_field(&nodes[3]);
    for (node, other) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        cache_has(node, "hot", None);
        assert_eq!(ask(&mut connect(other), "SADD hot m"), Reply::Integer(1));
        let refusal = until("the caches know", || {
            node.blocking().get_with("hot", Level::One).map(|value| assert_eq!(value, None)).err()
        });
        assert!(refusal.to_string().contains("WRONGTYPE"), "{refusal}");
        assert_eq!(ask(&mut connect(other), "SREM hot m"), Reply::Integer(1));
        nodes.iter().for_each(|node| _ = until("the set is gone", || node.blocking().get_with("hot", Level::One).ok()));
    }
}

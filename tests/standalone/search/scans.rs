//! A query equals a scan: after seeded writes of all kinds, and through expiry, eviction, undo, failovers, moves and
//! restarts.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Node, RaiseOnDrop, Scratch, until};

const KEYS: u64 = 60;

/// Writes documents of both kinds under the same names, and compares.
struct Librarian(u64);

impl Librarian {
    fn new(client: &mut Client) -> Librarian {
        check(client, "FT.CREATE hashes PREFIX 1 doc: SCHEMA tag TAG n NUMERIC => OK");
        check(client, "FT.CREATE jsons ON JSON PREFIX 1 doc: SCHEMA $.tag AS tag TAG $.n AS n NUMERIC => OK");
        Librarian(std::env::var("GRIDKV_SEED").map_or(1, |seed| seed.parse().unwrap()) * 0x9e37_79b9 + 1)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }

    /// Many of them fail, for a wrong type or on purpose.
    fn write(&mut self, client: &mut Client, count: usize) {
        for _ in 0..count {
            let [key, other] = [(); 2]
                .map(|()| format!("{}:{}", ["doc", "doc", "doc", "not"][self.below(4) as usize], self.below(KEYS)));
            let (tag, n, padding) =
                (format!("t{}", self.below(3)), self.below(100), "x".repeat(self.below(3) as usize * 3000));
            let document = format!(r#"{{"tag":"{tag}","padding":"{padding}","n":{n}}}"#);
            let hash = format!("HSET {key} tag {tag} n {n} padding x{padding}");
            let lines = match self.below(16) {
                0..3 => vec![hash],
                3..6 => vec![format!("JSON.SET {key} $ {document}")],
                6 => vec![format!("HINCRBY {key} n 7"), format!("JSON.NUMINCRBY {key} $.n 7")],
                7 => vec![format!("HDEL {key} tag"), format!("JSON.DEL {key} $.tag")],
                8 => vec![format!("DEL {key} {other}")],
                9 => vec![format!("RENAME {key} {other}")],
                10 => vec![format!("COPY {key} {other} REPLACE"), format!("SET {key} text")],
                11 => vec![format!("PEXPIRE {key} {}", 1 + n / 10)],
                12 => vec![format!("HPEXPIRE {key} {} FIELDS 1 tag", 1 + n / 10)],
                13 => vec!["MULTI".into(), format!("DEL {other}"), hash, "EXEC".into()],
                14 => vec![format!("MOVE {key} 1")],
                // A script that needs more than its memory is undone.
                _ => vec![format!(
                    "EVAL redis.call('DEL',KEYS[1]);redis.call('HSET',KEYS[1],'tag','t0','n',5);string.rep('x',2^30) 1 {key}"
                )],
            };
            lines.iter().for_each(|line| _ = ask(client, line));
        }
    }

    /// For each index, the documents of a tag within a range.
    fn scan(client: &mut Client, tag: &str, least: u64) -> Option<[BTreeSet<String>; 2]> {
        let (mut found, keys) =
            (<[BTreeSet<String>; 2]>::default(), Some(ask(client, "KEYS doc:*")).filter(|it| !it.is_error())?);
        let reads = ["HMGET @ tag n", "JSON.GET @ .tag", "JSON.GET @ .n"];
        for key in keys.elements().iter().map(flat) {
            let replies =
                client.pipeline(&reads.map(|read| read.replace('@', &key).split(' ').map(Vec::from).collect()));
            for (kind, text) in
                [flat(&replies[0]), format!("{} {}", flat(&replies[1]), flat(&replies[2]))].iter().enumerate()
            {
                let (its, n) = text.split_once(' ').unwrap();
                if its.trim_matches('"') == tag && n.parse().is_ok_and(|n: u64| n >= least) {
                    found[kind].insert(key.clone());
                }
            }
        }
        Some(found)
    }

    /// Compares a query with the scans before and after it, when those are equal. Returns its hits.
    fn compare(&mut self, client: &mut Client) -> usize {
        let (tag, least) = (format!("t{}", self.below(3)), self.below(40));
        let query = format!("@tag:{{{tag}}} @n:[{least} +inf]");
        until("no key expires during a query", || {
            let before = Self::scan(client, &tag, least)?;
            let replies = ["hashes", "jsons"]
                .map(|index| client.call(&["FT.SEARCH", index, &query, "NOCONTENT", "LIMIT", "0", "999"]));
            (!replies.iter().any(Reply::is_error) && before == Self::scan(client, &tag, least)?).then_some(())?;
            for (reply, keys) in replies.iter().zip(&before) {
                assert_eq!(BTreeSet::from_iter(reply.elements()[1..].iter().map(flat)), *keys, "{query}");
                assert_eq!(reply.elements()[0].integer() as usize, keys.len());
            }
            Some(before[0].len() + before[1].len())
        })
    }

    /// Writes with the first client, and compares with each.
    fn work(&mut self, nodes: &[&Node], rounds: usize) {
        let (mut clients, mut hits) = (Vec::from_iter(nodes.iter().map(|node| node.connect())), 0);
        for _ in 0..rounds {
            self.write(&mut clients[0], 40);
            hits += clients.iter_mut().map(|client| self.compare(client)).sum::<usize>();
        }
        assert!(hits > 0);
    }
}

#[test]
fn on_a_node_whose_keys_move_are_evicted_and_are_not_swept() {
    let node = Node::with_cores(3);
    let client = &mut node.connect();
    let mut librarian = Librarian::new(client);
    for order in [
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "CLUSTER GRIDKV TOGETHER ADD doc:",
        "SWAPDB 0 1",
        "CLUSTER GRIDKV TOGETHER REMOVE doc:",
    ] {
        until(order, || (!ask(client, order).is_error()).then_some(()));
        librarian.work(&[&node], 6);
    }
    check(client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 12mb => OK");
    let filler = "x".repeat(20_000);
    for number in 0..1500 {
        client.call(&["SET", &format!("filler:{number}"), &filler]);
        if number % 250 == 0 {
            librarian.work(&[&node], 3);
        }
    }
    assert!(!flat(&ask(client, "INFO stats")).contains("evicted_keys:0"));
}

#[test]
fn on_a_tiered_node_that_restarts() {
    let folder = Scratch::new("tiered-index");
    let start = || Node::start(&["--cores", "1", "--backend", "tiered", "--dir", folder.path(), "--maxmemory", "8mb"]);
    let mut node = start();
    let mut librarian = Librarian::new(&mut node.connect());
    for number in 0..3000 {
        let words = ["HSET", &format!("doc:cold{number}"), "tag", "cold", "padding", &"x".repeat(5000)];
        assert_eq!(node.connect().call(&words), Reply::Integer(2));
    }
    for _ in 0..2 {
        let found = node.connect().call(&["FT.SEARCH", "hashes", "@tag:{cold}", "LIMIT", "0", "200"]);
        assert_eq!((found.elements()[0].integer(), found.elements().len()), (3000, 401));
        librarian.write(&mut node.connect(), 200);
        node.signal(libc::SIGKILL);
        node.wait();
        node = start();
    }
    librarian.compare(&mut node.connect());
}

#[test]
fn on_a_cluster_that_fails_over_grows_and_restarts_a_node() {
    let mut cluster = Cluster::plan_restartable(4, &["--shards", "32"]);
    cluster.grow_to(3);
    cluster.until_whole();
    let mut librarian = Librarian::new(&mut cluster.nodes[0].connect());
    librarian.work(&Vec::from_iter(&cluster.nodes), 4);
    let gone = cluster.sequencer();
    cluster.kill(gone);
    librarian.work(&[&cluster.nodes[(gone + 1) % 3], &cluster.nodes[(gone + 2) % 3]], 4);
    cluster.restart(gone);
    librarian.work(&Vec::from_iter(&cluster.nodes), 3);
    cluster.grow_to(4);
    librarian.work(&Vec::from_iter(cluster.nodes.iter().rev()), 4);
    cluster.until_primaries_rest();
    librarian.work(&Vec::from_iter(&cluster.nodes), 2);
}

#[test]
fn each_node_sees_an_acknowledged_transaction_whole_while_others_write() {
    let (cluster, is_over) = (Cluster::with_cores([2, 1, 2], &["--shards", "32"]), AtomicBool::new(false));
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Node::connect));
    let mut librarian = Librarian::new(&mut clients[0]);
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                librarian.write(&mut cluster.nodes[1].connect(), 20);
            }
        });
        for round in 0..90 {
            let writes = (0..4).map(|key| format!("HSET doc:own{key} tag r{round}"));
            for line in ["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()]) {
                assert!(!ask(&mut clients[round % 3], &line).is_error());
            }
            check(&mut clients[round / 3 % 3], &format!("FT.SEARCH hashes @tag:{{r{round}}} LIMIT 0 0 => 4"));
        }
    });
}

//! Mirrors of all five types.

use gridkv::{Change, ChangeCursor, FeedState, GridKv};

use super::embedded::{builder, cluster_with};
use super::mirror::Mirror;
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Node, until};

const TYPES: [&str; 5] = ["hash", "list", "set", "zset", "stream"];

/// Makes the first collection of each type large.
pub(crate) fn fill(client: &mut Client, elements: usize) {
    for start in (0..elements).step_by(100) {
        let pairs = Vec::from_iter((start..start + 100).map(|n| format!("{n} {n:0400}"))).join(" ");
        for command in ["HSET hash0", "RPUSH list0", "SADD set0", "ZADD zset0", "XADD stream0 *"] {
            until("a write succeeds", || (!ask(client, &format!("{command} {pairs}")).is_error()).then_some(()));
        }
    }
}

/// Sends so many random writes to three collections of each type. The first one is never deleted.
pub(crate) fn edit(client: &mut Client, seed: &mut u64, writes: usize) {
    let line = |_| {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (k, n, kind) = ((*seed >> 20) % 3, (*seed >> 30) % 20, TYPES[(*seed >> 40) as usize % 5]);
        let line = match (*seed >> 50) % 22 {
            0 | 1 => format!("HINCRBY hash{k} f{n} 1"),
            2 => format!("HDEL hash{k} {n} f{n}"),
            3 => format!("HEXPIRE hash{k} 9999 FIELDS 1 f{n}"),
            4 => format!("LPUSH list{k} {n} x"),
            5 => format!("RPUSH list{k} {n}"),
            6 => format!("LPOP list{k}"),
            7 => format!("LSET list{k} 1 {n}"),
            8 => format!("LREM list{k} 1 x"),
            9 => format!("SADD set{k} {n} m{n}"),
            10 => format!("SPOP set{k}"),
            11 | 12 => format!("ZINCRBY zset{k} 1.5 {n}"),
            13 => format!("ZPOPMIN zset{k}"),
            14 | 15 => format!("XADD stream{k} MAXLEN 40 * n {n}"),
            16 => format!("XGROUP CREATE stream{k} g $"),
            17 => format!("XREADGROUP GROUP g c{n} COUNT 1 STREAMS stream{k} >"),
            18 => format!("EXPIRE {kind}{k} {}", 9999 + n),
            19 => format!("PERSIST {kind}{k}"),
            _ => format!("DEL {kind}2"),
        };
        line.split(' ').map(Vec::from).collect()
    };
    client.pipeline(&(0..writes).map(line).collect::<Vec<_>>());
}

/// A collection as a Redis client keeps it, by the rules of the manual.
#[derive(Default)]
pub(crate) struct MirroredCollection {
    kind: String,
    version: String,
    expiry: i64,
    /// Names, with their values or scores.
    elements: Vec<(Vec<u8>, Vec<u8>)>,
}

fn score(bytes: &[u8]) -> f64 {
    std::str::from_utf8(bytes).unwrap().parse().unwrap()
}

impl MirroredCollection {
    pub(crate) fn apply(&mut self, change: &[Reply]) {
        let [kind, version, expiry, edits] = change else { panic!("{change:?}") };
        if text(version) <= self.version {
            return;
        }
        (self.kind, self.version, self.expiry) = (text(kind), text(version), expiry.integer());
        for edit in edits.elements().iter().map(Reply::elements) {
            let (verb, number) = (text(&edit[0]), |at: usize| edit[at].integer() as usize);
            if self.kind != "list" && verb != "cut" {
                self.elements.retain(|(name, _)| name != edit[1].bytes());
            }
            match verb.as_str() {
                "put" => {
                    self.elements.push((edit[1].bytes().into(), edit.get(2).map_or(vec![], |it| it.bytes().into())))
                }
                "insert" => self.elements.insert(number(2), (edit[1].bytes().into(), vec![])),
                "cut" => {
                    self.elements = self.ordered();
                    self.elements.drain(number(1)..self.elements.len().min(number(1) + number(2)));
                }
                _ => assert_eq!(verb, "remove"),
            }
        }
    }

    fn ordered(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut elements = self.elements.clone();
        match self.kind.as_str() {
            "list" => {}
            "zset" => elements.sort_by(|a, b| score(&a.1).total_cmp(&score(&b.1)).then(a.cmp(b))),
            _ => elements.sort(),
        }
        elements
    }
}

fn names() -> impl Iterator<Item = (&'static str, String)> {
    TYPES.into_iter().flat_map(|kind| (0..3).map(move |k| (kind, format!("{kind}{k}"))))
}

fn read(client: &mut Client, line: &str) -> Reply {
    until("a read succeeds", || Some(ask(client, line)).filter(|reply| !reply.is_error()))
}

/// The elements of a key; of a stream, its `DUMP`, which has the groups too.
fn elements(client: &mut Client, kind: &str, key: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (line, width) = match kind {
        "hash" => (format!("HGETALL {key}"), 2),
        "list" => (format!("LRANGE {key} 0 -1"), 1),
        "set" => (format!("SMEMBERS {key}"), 1),
        "zset" => (format!("ZRANGE {key} 0 -1 WITHSCORES"), 2),
        _ => return vec![(format!("{:?}", read(client, &format!("DUMP {key}"))).into(), vec![])],
    };
    let value =
        |it: &Reply| if kind == "zset" { format!("{:?}", score(it.bytes())).into() } else { it.bytes().to_vec() };
    let reply = read(client, &line);
    let elements = reply.elements().chunks(width).map(|it| (it[0].bytes().into(), it.get(1).map_or(vec![], value)));
    MirroredCollection { kind: kind.into(), elements: elements.collect(), ..MirroredCollection::default() }.ordered()
}

pub(crate) fn assert_mirrored(mirror: &Mirror, client: &mut Client) {
    let none = MirroredCollection::default();
    for (kind, key) in names() {
        let copy = mirror.collections.get(key.as_bytes()).unwrap_or(&none);
        assert_eq!(copy.expiry, read(client, &format!("PEXPIRETIME {key}")).integer().max(0), "{key}");
        if kind == "stream" {
            let entries = copy.elements.iter().filter(|(name, _)| name[0] >= 0x10).count();
            assert_eq!(entries as i64, read(client, &format!("XLEN {key}")).integer(), "{key}");
        } else {
            assert!(copy.ordered() == elements(client, kind, &key), "{key}");
        }
    }
}

#[test]
fn large_collections_come_in_pieces_while_they_are_written_and_then_as_edits() {
    let node = Node::start(&["--cores", "2"]);
    let (mut client, mut mirror, mut seed) = (node.connect(), Mirror::default(), 1);
    fill(&mut client, 1000);
    let batches = (0..500).position(|_| {
        edit(&mut client, &mut seed, 20);
        mirror.read(&mut client, &["BYTES", "30000"]).unwrap() != "copying"
    });
    assert!(batches.is_some_and(|batches| batches > 20), "{batches:?}");
    mirror.catch_up(&mut client);
    assert_mirrored(&mirror, &mut client);
    ask(&mut client, "SADD set0 new");
    ask(&mut client, "EXPIRE set0 5000");
    let reply = client.call(&["CHANGES", mirror.cursor.as_ref().unwrap()]);
    let edits = reply.elements()[2].elements().iter().map(|change| change.elements()[6].elements().len());
    assert_eq!(edits.collect::<Vec<_>>(), [1, 0]);
}

/// Applies each batch, forgets its cursor, and reads from the same place again, after `between`. Returns the resets.
fn follow_twice(source: &GridKv, mirror: &GridKv, cursor: &mut ChangeCursor, mut between: impl FnMut()) -> usize {
    let mut resets = 0;
    loop {
        let [_, batch] = [(); 2].map(|()| {
            between();
            let batch = until("a batch is read", || source.blocking().changes(cursor.clone()).next()?.ok());
            until("it is applied", || mirror.blocking().apply(&batch.changes).inspect_err(|it| eprintln!("{it}")).ok());
            batch
        });
        resets += batch.changes.iter().filter(|change| matches!(change, Change::Reset { .. })).count();
        *cursor = batch.cursor;
        if batch.state == FeedState::Current {
            return resets;
        }
    }
}

#[test]
fn a_mirror_stays_equal_over_repeated_batches_resets_and_a_lost_node() {
    let alone = || vec![builder("2").backlog_size(256 << 10).start().unwrap()];
    for (source, mirror) in [(cluster_with(32, 256 << 10), alone()), (alone(), cluster_with(32, 16 << 20))] {
        let [mut from, mut to] = [&source, &mirror].map(|nodes| Client::connect(nodes[0].resp_addr().unwrap()));
        let (mut cursor, mut seed) = (ChangeCursor::start(), 2);
        for round in 0..5 {
            match round {
                0 | 2 => fill(&mut from, 1000),
                3 => source.iter().skip(2).chain(mirror.get(2)).for_each(|node| node.blocking().close().unwrap()),
                _ => {}
            }
            let resets = follow_twice(&source[0], &mirror[0], &mut cursor, || edit(&mut from, &mut seed, 100));
            assert!(round != 2 || resets > 0);
            for (kind, key) in names() {
                let [here, there] = [&mut from, &mut to]
                    .map(|client| (elements(client, kind, &key), read(client, &format!("PEXPIRETIME {key}"))));
                assert!(here == there, "{key} in round {round}");
            }
        }
    }
}

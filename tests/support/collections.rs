//! Writes and reads collections of all five types, for tests that compare a mirror with its source.

use crate::resp::{Client, Reply, ask};
use crate::until;

const TYPES: [&str; 5] = ["hash", "list", "set", "zset", "stream"];

/// Makes the first collection of each type large.
pub fn fill(client: &mut Client, elements: usize) {
    for start in (0..elements).step_by(100) {
        let pairs = Vec::from_iter((start..start + 100).map(|n| format!("{n} {n:0400}"))).join(" ");
        for command in ["HSET hash0", "RPUSH list0", "SADD set0", "ZADD zset0", "XADD stream0 *"] {
            until("a write succeeds", || (!ask(client, &format!("{command} {pairs}")).is_error()).then_some(()));
        }
    }
}

/// Sends so many random writes to three collections of each type. The first one is never deleted.
pub fn edit(client: &mut Client, seed: &mut u64, writes: usize) {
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

pub fn names() -> impl Iterator<Item = (&'static str, String)> {
    TYPES.into_iter().flat_map(|kind| (0..3).map(move |k| (kind, format!("{kind}{k}"))))
}

pub fn read(client: &mut Client, line: &str) -> Reply {
    until("a read succeeds", || Some(ask(client, line)).filter(|reply| !reply.is_error()))
}

/// The elements of a key; of a stream, its `DUMP`, which has the groups too.
pub fn elements(client: &mut Client, kind: &str, key: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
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
    ordered(kind, elements.collect())
}

/// Sorts names with their values or scores, so that equal collections compare equal.
pub fn ordered(kind: &str, mut elements: Vec<(Vec<u8>, Vec<u8>)>) -> Vec<(Vec<u8>, Vec<u8>)> {
    match kind {
        "list" => {}
        "zset" => elements.sort_by(|a, b| score(&a.1).total_cmp(&score(&b.1)).then(a.cmp(b))),
        _ => elements.sort(),
    }
    elements
}

fn score(bytes: &[u8]) -> f64 {
    std::str::from_utf8(bytes).unwrap().parse().unwrap()
}

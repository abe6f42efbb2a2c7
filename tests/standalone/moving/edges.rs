//! Values at the lengths and numbers where an encoding of Redis changes travel from a real server into a node and back.
//!
//! ```text
//!   server ── its commands: REPLICAOF, append-only file ──▶ node
//!   server ── its encodings: DUMP, import, full sync ─────▶ node ── DUMP, export ──▶ a server that packs all it can
//!   that server ── DUMP, import, full sync ───────────────▶ node
//! ```
//!
//! Each server has a walk over all edges, and a property test that mixes them; `PROPTEST_RNG_SEED` chooses the values.
//! No server of today writes ziplists or zipmaps: `engine/src/rdb/packed/tests.rs` walks their edges.

use std::collections::BTreeSet;
use std::path::Path;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;

use super::files::assert_ends;
use super::types::{content, export};
use super::{ask, import, info, text, until_level};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, until};

/// The last length of a string before something changes.
const LENGTHS: [usize; 12] = [
    1,      // below it is the empty string
    20,     // LZF is not tried
    63,     // six bits of a length, in RDB and in listpacks
    125,    // one byte behind the item of a listpack
    253,    // one byte in a zipmap, and in the next item of a ziplist
    4095,   // twelve bits in a listpack
    8191,   // the node of a list; how far back LZF looks
    16_377, // two bytes behind the item, in Redis 7.0
    16_378, // the same in Valkey 9.1
    16_383, // fourteen bits in RDB
    65_535, // the largest node of a list; what the node's reader takes at once
    65_536,
];
/// The lengths of strings behind which servers write different bytes. The third, 256 MiB, is left to a unit test.
const DISPUTED: [usize; 2] = [16_378, 2_097_146];
/// Strings repeat after so many bytes: the edges of LZF's literals, repeats and distances. The last never repeats.
const PERIODS: [usize; 13] = [1, 8, 9, 31, 32, 33, 256, 257, 264, 265, 8192, 8193, usize::MAX];
/// Texts that a server must not take for integers.
const ALMOST_NUMBERS: [&str; 7] = ["-0", "+1", "01", "1.0", "1 ", "-", "1e3"];
const SCORES: &str = "0 -0 0.1 -1.5 inf -inf 5e-324 2.2250738585072014e-308 1.7976931348623157e308 1e17 1e21 1e-7 \
                      4503599627370495.5 19.99";
/// Milliseconds, from the year 2100 to the latest expiry of a field in Redis. Their differences are edges, too.
const DEADLINES: [u64; 9] = {
    let first = 4_102_444_800_000;
    let far = first + (1 << 32);
    [first, first + 62, first + 63, first + 16_382, first + 16_383, far - 2, far - 1, (1 << 46) - 2, (1 << 46) - 1]
};

/// Each edge, one less and one more.
fn around(edges: &[usize]) -> Vec<usize> {
    Vec::from_iter(edges.iter().flat_map(|edge| edge - 1..=edge + 1).collect::<BTreeSet<_>>())
}

/// The integers around each width that some encoding has, in their order.
fn numbers() -> Vec<i128> {
    let edges = [0, 6, 7, 12, 14, 15, 23, 31, 32, 52, 53, 62, 63, 64].map(|bits| 1i128 << bits);
    let near = edges.into_iter().chain([12]).flat_map(|edge| edge - 1..=edge + 1);
    Vec::from_iter(near.flat_map(|number| [number, -number]).collect::<BTreeSet<_>>())
}

/// IDs in their order, which differ from the first by those numbers in both parts. The last is the highest that exists.
fn ids() -> Vec<String> {
    let middle = 1u64 << 40;
    let near = numbers().into_iter().map(|it| (it.unsigned_abs() as u64, middle.wrapping_add(it as u64)));
    let all: BTreeSet<_> = near.chain([(u64::MAX, u64::MAX)]).collect();
    all.iter().map(|(time, sequence)| format!("{time}-{sequence}")).collect()
}

#[derive(Clone, Debug)]
enum Item {
    Bytes { len: usize, period: usize },
    Text(String),
}

impl Item {
    fn of(text: impl ToString) -> Item {
        Item::Text(text.to_string())
    }

    fn bytes(&self) -> Vec<u8> {
        match *self {
            Item::Text(ref text) => text.clone().into_bytes(),
            Item::Bytes { len, period } => {
                let noise =
                    std::iter::successors(Some(len as u64), |it| Some(it.wrapping_mul(0x5851_F42D_4C95_7F2D) ^ 0x9E37));
                let mut bytes: Vec<u8> = noise.skip(2).take(period.min(len)).map(|it| (it >> 56) as u8).collect();
                bytes = bytes.repeat(len.div_ceil(period));
                bytes.truncate(len);
                bytes
            }
        }
    }
}

/// What is made of a sample's items.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    /// Of the middle item.
    String,
    List,
    Set,
    SortedSet,
    /// Each item is a field, and the value of the field before.
    Hash,
    /// The same, but the fields expire if the server can do that.
    TimedHash,
    /// Each item is a value of an entry. The first entry is deleted, and the others are pending.
    Stream,
    /// Each item names the field of an entry, a group and a consumer.
    StreamOfNames,
    /// A short entry, and one that has all items as its fields and values.
    WideStream,
}

const SHAPES: [Shape; 9] = {
    use Shape::*;
    [String, List, Set, SortedSet, Hash, TimedHash, Stream, StreamOfNames, WideStream]
};

/// A key and its value.
#[derive(Clone, Debug)]
struct Sample {
    key: String,
    shape: Shape,
    items: Vec<Item>,
    /// Where it begins in the lists of scores, deadlines and IDs.
    turn: usize,
}

impl Sample {
    fn new(name: impl std::fmt::Display, shape: Shape, items: impl IntoIterator<Item = Item>, turn: usize) -> Sample {
        Sample { key: format!("{shape:?}:{name}"), shape, items: items.into_iter().collect(), turn }
    }

    /// Whether its `DUMP` may be for Valkey 9 alone.
    fn needs_valkey(&self, peer: &Peer) -> bool {
        let is_disputed = |item: &Item| matches!(item, Item::Bytes { len, .. } if DISPUTED.contains(len));
        match self.shape {
            Shape::Stream | Shape::StreamOfNames | Shape::WideStream => self.items.iter().any(is_disputed),
            shape => shape == Shape::TimedHash && peer.has_timed_fields(),
        }
    }

    fn write(&self, server: &mut Client, peer: &Peer) {
        let items: Vec<_> = self.items.iter().map(Item::bytes).collect();
        // `@` is the key, and `$` stands for the words.
        let mut run = |line: &str, words: &[&[u8]]| {
            let all = line.split(' ').flat_map(|word| match word {
                "@" => vec![self.key.as_bytes()],
                "$" => words.to_vec(),
                word => vec![word.as_bytes()],
            });
            let reply = server.call(&all.collect::<Vec<_>>());
            assert!(!reply.is_error(), "{line} of {}: {reply:?}", self.key);
        };
        let items: Vec<&[u8]> = items.iter().map(Vec::as_slice).collect();
        let mut deadlines = DEADLINES.iter().cycle().skip(self.turn);
        let ids = ids().into_iter().skip(self.turn % 40);
        match self.shape {
            Shape::String => run("SET @ $", &[items[items.len() / 2]]),
            Shape::List => run("RPUSH @ $", &items),
            Shape::Set => run("SADD @ $", &items),
            Shape::SortedSet => {
                let scores: Vec<_> =
                    SCORES.split(' ').map(str::to_owned).chain(numbers().iter().map(i128::to_string)).collect();
                let pairs = scores.iter().cycle().skip(self.turn).zip(&items);
                run("ZADD @ $", &pairs.flat_map(|(score, item)| [score.as_bytes(), item]).collect::<Vec<_>>());
            }
            Shape::Hash | Shape::TimedHash => {
                let pairs = items.iter().zip(items.iter().cycle().skip(1));
                run("HSET @ $", &pairs.flat_map(|(field, value)| [*field, *value]).collect::<Vec<_>>());
                if self.shape == Shape::TimedHash && peer.has_timed_fields() {
                    for (field, deadline) in items.iter().skip(1).zip(&mut deadlines) {
                        run(&format!("HPEXPIREAT @ {deadline} FIELDS 1 $"), &[field]);
                    }
                }
            }
            Shape::Stream => {
                let ids: Vec<_> = ids.take(items.len()).collect();
                ids.iter().zip(&items).for_each(|(id, item)| run(&format!("XADD @ {id} f $ g y"), &[item]));
                run(&format!("XDEL @ {}", ids[0]), &[]);
                run("XGROUP CREATE @ group 0", &[]);
                run("XREADGROUP GROUP group reader STREAMS @ >", &[]);
            }
            Shape::StreamOfNames => {
                for (id, item) in ids.zip(&items) {
                    run(&format!("XADD @ {id} $ y"), &[item]);
                }
                for item in items.iter().collect::<BTreeSet<_>>() {
                    run("XGROUP CREATE @ $ 0", &[item]);
                    run("XREADGROUP GROUP $ COUNT 1 STREAMS @ >", &[item, item]);
                }
            }
            Shape::WideStream => {
                run("XADD @ 1 f v", &[]);
                run("XADD @ 2 $", &[&items[..], &items[..items.len() % 2]].concat());
            }
        }
        if self.turn % 2 == 1 {
            run(&format!("PEXPIREAT @ {}", deadlines.next().unwrap()), &[]);
        }
    }

    /// All that must arrive. The expiry of the key is first.
    fn read(&self, server: &mut Client, peer: &Peer) -> Vec<Reply> {
        let mut all = vec![server.call(&["PEXPIRETIME", &self.key])];
        all.extend(content(server, &self.key));
        if self.shape == Shape::TimedHash && peer.has_timed_fields() {
            let head = ["HPEXPIRETIME", &self.key, "FIELDS", &self.items.len().to_string()].map(Vec::from);
            all.push(server.call(&head.into_iter().chain(self.items.iter().map(Item::bytes)).collect::<Vec<_>>()));
        }
        all
    }
}

fn every_edge() -> Vec<Sample> {
    let (mut all, counted) = (Vec::new(), |count| (0..count).map(Item::of));
    let between = |len, period| [Item::of("a"), Item::Bytes { len, period }, Item::of("y")];
    for (turn, len) in around(&LENGTHS).into_iter().enumerate() {
        all.extend(SHAPES.map(|shape| Sample::new(len, shape, between(len, PERIODS[turn % PERIODS.len()]), turn)));
        // A node takes no longer key.
        all.extend((len < 65_536).then(|| Sample { key: "k".repeat(len), ..all[1].clone() }));
    }
    for len in around(&DISPUTED[1..]) {
        let shapes = [Shape::List, Shape::Set, Shape::SortedSet, Shape::Stream];
        all.extend(shapes.map(|shape| Sample::new(len, shape, between(len, 8000), 0)));
        all.push(Sample::new(len, Shape::Hash, [Item::Bytes { len, period: 8000 }], 0));
    }
    for period in PERIODS {
        let lens = [2, 3, 8, 9, 10, 263, 264, 265, 266].map(|repeated| period.min(9000) + repeated);
        all.extend(
            lens.map(|len| Sample::new(format!("{len}/{period}"), Shape::String, [Item::Bytes { len, period }], 0)),
        );
    }
    let texts: Vec<_> = numbers().into_iter().map(Item::of).chain(ALMOST_NUMBERS.map(Item::of)).collect();
    all.extend(SHAPES.map(|shape| Sample::new("numbers", shape, texts.clone(), 0)));
    all.push(Sample::new("scores", Shape::SortedSet, counted(120), 0));
    for number in numbers() {
        all.push(Sample { key: number.to_string(), ..Sample::new("", Shape::String, [Item::of(number)], 0) });
        all.push(Sample::new(format!("with{number}"), Shape::Set, [Item::of(-1), Item::of(number)], 0));
    }
    for count in around(&[63, 128, 512]) {
        let shapes = [Shape::List, Shape::Set, Shape::SortedSet, Shape::Hash];
        all.extend(shapes.map(|shape| Sample::new(format!("{count}items"), shape, counted(count), 0)));
    }
    all.extend([16_383, 16_384].map(|count| Sample::new(format!("{count}items"), Shape::List, counted(count), 0)));
    // Listpacks of 65,534, 65,535 and 65,536 items: a pair has two, and such a stream 15 beside its pairs.
    all.push(Sample::new("32767items", Shape::SortedSet, counted(32_767), 0));
    all.push(Sample::new("65520items", Shape::WideStream, counted(65_520), 0));
    all.push(Sample::new("32768items", Shape::Hash, counted(32_768), 0));
    all
}

fn samples() -> impl Strategy<Value = Vec<Sample>> {
    let near = prop_oneof![4 => select(&LENGTHS[..]), 1 => Just(DISPUTED[0])];
    let item = prop_oneof![
        6 => (near, -2..=2isize, select(&PERIODS[..]))
            .prop_map(|(edge, by, period)| Item::Bytes { len: edge.saturating_add_signed(by), period }),
        3 => select(numbers()).prop_map(Item::of),
        1 => select(&ALMOST_NUMBERS[..]).prop_map(Item::of),
    ];
    let sample = (select(&SHAPES[..]), prop::collection::vec(item, 1..9), 0..120usize);
    prop::collection::vec(sample, 1..80).prop_map(|all| {
        all.into_iter().enumerate().map(|(nth, (shape, items, turn))| Sample::new(nth, shape, items, turn)).collect()
    })
}

/// A kind of real server.
struct Peer {
    program: String,
    /// What `export` calls it.
    format: &'static str,
}

impl Peer {
    fn named_by(variable: &str, format: &'static str) -> Peer {
        Peer { program: std::env::var(variable).unwrap_or_else(|_| panic!("{variable} must name the server")), format }
    }

    fn has_timed_fields(&self) -> bool {
        self.format != "redis-7.0"
    }

    fn start(&self, flags: &str) -> RedisServer {
        let flags = format!("--sanitize-dump-payload yes --repl-diskless-sync-delay 0 {flags}");
        let server = RedisServer::of_program(&self.program, &flags.split(' ').collect::<Vec<_>>());
        until("the server has loaded its file", || (!ask(&mut server.connect(), "DBSIZE").is_error()).then_some(()));
        server
    }
}

/// Samples, and what a real server has made of them.
struct Journey<'a> {
    peer: &'a Peer,
    samples: &'a [Sample],
    expected: Vec<Vec<Reply>>,
}

impl Journey<'_> {
    fn compare(&self, server: &mut Client, way: &str) {
        for (sample, expected) in self.samples.iter().zip(&self.expected) {
            assert!(sample.read(server, self.peer) == *expected, "{:.40} differs after {way}", sample.key);
        }
    }

    /// Replaces all keys of `to` by `DUMP` and `RESTORE`. Those that it must refuse stay.
    fn restore(&self, from: &mut Client, to: &mut Client, must_refuse: impl Fn(&Sample) -> bool, way: &str) {
        for (sample, expected) in self.samples.iter().zip(&self.expected) {
            let (key, expiry) = (sample.key.as_bytes(), expected[0].integer().max(0).to_string());
            let payload = from.call(&[b"DUMP", key]);
            let reply = to.call(&[b"RESTORE", key, expiry.as_bytes(), payload.bytes(), b"REPLACE", b"ABSTTL"]);
            let is_refused = text(reply.bytes()).contains("payload version") && must_refuse(sample);
            assert!(reply == Reply::ok() || is_refused, "{:.40} in {way}: {reply:?}", sample.key);
        }
        self.compare(to, way);
    }

    fn import(&self, file: &Path, node: &Node, way: &str) {
        assert_eq!(ask(&mut node.connect(), "FLUSHALL"), Reply::ok());
        assert_ends(&import(file, node), true, "were imported");
        self.compare(&mut node.connect(), way);
    }

    /// The three ways on which a node reads the encodings of a server.
    fn bring_in(&self, server: &RedisServer, node: &Node, name: &str) {
        self.import(&server.snapshot(), node, &format!("the import of {name}"));
        self.restore(&mut server.connect(), &mut node.connect(), |_| false, &format!("RESTORE from {name}"));
        follow(server, node);
        promote(server, node);
        self.compare(&mut node.connect(), &format!("a full sync with {name}"));
    }
}

fn follow(server: &RedisServer, node: &Node) {
    assert_eq!(ask(&mut node.connect(), &format!("REPLICAOF 127.0.0.1 {}", server.address.port())), Reply::ok());
    until_level(&mut server.connect(), &mut node.connect());
}

fn promote(server: &RedisServer, node: &Node) {
    let client = &mut node.connect();
    until_level(&mut server.connect(), client);
    assert_eq!(info(client, "slave_left_out").unwrap(), "0");
    assert_eq!(ask(client, "REPLICAOF NO ONE"), Reply::ok());
}

fn travel(peer: &Peer, samples: &[Sample]) {
    let node = Node::with_cores(1);
    let folder = Scratch::new("edges");
    let server =
        peer.start("--appendonly yes --appendfsync no --auto-aof-rewrite-percentage 0 --enable-debug-command yes");
    let real = &mut server.connect();
    // Later servers give such an item of a list a plain node by themselves.
    assert_eq!(ask(real, "DEBUG QUICKLIST-PACKED-THRESHOLD 8192"), Reply::ok());
    follow(&server, &node);
    samples.iter().for_each(|sample| sample.write(real, peer));
    let journey = Journey { peer, samples, expected: samples.iter().map(|sample| sample.read(real, peer)).collect() };
    promote(&server, &node);
    journey.compare(&mut node.connect(), "following its commands");
    let directory = text(ask(real, "CONFIG GET dir").elements()[1].bytes());
    journey.import(Path::new(&directory), &node, "the import of the append-only file");
    journey.bring_in(&server, &node, "the usual encodings");

    assert_ends(&export(&folder.join("dump.rdb"), &node, peer.format), true, "were exported");
    let packed = peer.start(&format!(
        "--dir {} --rdbcompression no --list-max-listpack-size -5 --set-max-intset-entries 99999 \
         --hash-max-listpack-entries 99999 --hash-max-listpack-value 9mb \
         --zset-max-listpack-entries 99999 --zset-max-listpack-value 9mb{}",
        folder.display(),
        if peer.has_timed_fields() { " --set-max-listpack-entries 999 --set-max-listpack-value 9999999" } else { "" },
    ));
    journey.compare(&mut packed.connect(), "the export");
    let must_refuse = |sample: &Sample| peer.format != "valkey-9" && sample.needs_valkey(peer);
    journey.restore(&mut node.connect(), real, must_refuse, "RESTORE from the node");
    journey.bring_in(&packed, &node, "the packed encodings");
}

/// The two tests of a server, in a module that a script can name.
macro_rules! with_server {
    ($module:ident, $needs:literal, $peer:expr) => {
        mod $module {
            use super::*;

            #[test]
            #[ignore = $needs]
            fn every_edge_travels_unchanged() {
                travel(&$peer, &every_edge());
            }

            #[test]
            #[ignore = $needs]
            fn generated_values_travel_unchanged() {
                let config = ProptestConfig {
                    cases: 6,
                    max_shrink_time: 60_000,
                    failure_persistence: None,
                    ..ProptestConfig::default()
                };
                let peer = $peer;
                let run = TestRunner::new(config).run(&samples(), |samples| {
                    travel(&peer, &samples);
                    Ok(())
                });
                run.unwrap_or_else(|failure| panic!("{failure}"));
            }
        }
    };
}

with_server!(redis_7, "needs Redis 7.0", Peer { program: "redis-server".to_owned(), format: "redis-7.0" });
with_server!(redis_8, "needs Redis 8", Peer::named_by("REDIS_8_SERVER", "redis-8.8"));
with_server!(valkey_9, "needs Valkey", Peer::named_by("VALKEY_SERVER", "valkey-9"));

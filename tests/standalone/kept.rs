//! Data on disk: nodes are killed or stopped, their files cut or damaged, and then they start again in the same
//! directory.
//!
//! Every acknowledged write must be there afterwards. A kill loses no acknowledged write with any `fsync`, because
//! the operating system goes on. The engine's tests cut files to test power failures.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::resp::{Client, Reply, encode};
use crate::support::{self, Node, RaiseOnDrop, Refusal, Scratch, cpus, node_command, refused, until};

const SHARDS: &str = "32";

/// A directory that is removed at the end of the test.
struct Directory(Scratch);

impl Directory {
    fn new() -> Directory {
        Directory(Scratch::new("kept"))
    }

    fn path(&self) -> &str {
        self.0.path()
    }

    /// Starts a node here with `cores` cores, or fewer if the machine has fewer.
    fn start(&self, cores: usize, fsync: &str) -> Node {
        let cores = cores.min(cpus()).to_string();
        let flags = ["--backend", "file", "--dir", self.path(), "--shards", SHARDS];
        Node::start(&[&flags[..], &["--cores", &cores, "--fsync", fsync]].concat())
    }

    /// The output of a node that must refuse to start here.
    fn refused(&self, flags: &[&str]) -> Refusal {
        let here = ["--backend", "file", "--dir", self.path(), "--peer-listen", "none", "--cores", "1"];
        let refusal = refused(&[&here[..], &["--listen", "127.0.0.1:0", "--http", "none"], flags].concat());
        assert_eq!(refusal.status.code(), Some(1), "{}", refusal.output);
        refusal
    }

    /// The names of all data files, in order.
    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("data")).expect("there is data");
        let mut names: Vec<String> = entries
            .map(|entry| entry.expect("a folder can be listed").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    /// The newest file with this ending.
    fn newest(&self, kind: &str) -> PathBuf {
        let name = self.names().into_iter().rfind(|name| name.ends_with(kind));
        self.0.join("data").join(name.unwrap_or_else(|| panic!("no {kind} in {:?}", self.names())))
    }
}

fn stop(mut node: Node) {
    node.signal(libc::SIGTERM);
    assert!(node.wait().success(), "{}", node.output());
}

fn kill(node: &mut Node) {
    node.signal(libc::SIGKILL);
    assert!(!node.wait().success());
}

/// Waits until everything appended is on disk.
fn until_synced(node: &Node) {
    until("the log is on disk", || {
        let written = node.count("gridkv_log_written_bytes_total");
        (node.count("gridkv_log_synced_bytes_total") == written).then_some(())
    });
}

/// Makes every core take a snapshot, and waits for all of them.
fn snapshot(node: &Node) {
    let cores = node.count("gridkv_cores");
    let done = node.count("gridkv_snapshots_total") + cores;
    let mut client = node.connect();
    until("a snapshot begins", || {
        let begun = client.call(&["BGSAVE"]);
        (begun == Reply::Simple("Background saving started".into())).then_some(())
    });
    until("every core has taken a snapshot", || (node.count("gridkv_snapshots_total") >= done).then_some(()));
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is past 1970").as_millis() as u64
}

fn words(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// The state of a key: its value, and its expiry in unix milliseconds or -1. `None` if the key does not exist.
type Held = Option<(Vec<u8>, i64)>;

/// For every written key: its state at the last acknowledged write, then the state after each unacknowledged
/// write, in order.
type Known = BTreeMap<Vec<u8>, Vec<Held>>;

/// The node's state of these keys, in order.
fn held<'a>(client: &mut Client, keys: impl Iterator<Item = &'a Vec<u8>>) -> Vec<Held> {
    let keys: Vec<&Vec<u8>> = keys.collect();
    let mut held = Vec::new();
    for keys in keys.chunks(100) {
        let commands = keys.iter().flat_map(|key| [words(&[b"GET", key]), words(&[b"PEXPIRETIME", key])]);
        let replies = client.pipeline(&commands.collect::<Vec<_>>());
        held.extend(replies.chunks(2).map(|replies| match &replies[0] {
            Reply::Bulk(value) => Some((value.clone(), replies[1].integer())),
            other => {
                assert_eq!((other, replies[1].integer()), (&Reply::Null, -2));
                None
            }
        }));
    }
    held
}

/// Pseudo-random numbers.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }
}

/// A write: its bytes, the number of reply lines, and the keys' states after it.
struct Order {
    bytes: Vec<u8>,
    answer: String,
    makes: Vec<(Vec<u8>, Held)>,
}

/// A client that writes to its own keys and remembers the expected states.
struct Writer {
    number: usize,
    /// How many keys of each kind it writes.
    keys: u64,
    dice: Dice,
    written: u64,
    known: Known,
}

impl Writer {
    fn new(number: usize, keys: u64) -> Writer {
        Writer {
            number,
            keys,
            dice: Dice(0x9e37_79b9_7f4a_7c15 ^ (number as u64 + 1)),
            written: 0,
            known: Known::new(),
        }
    }

    /// Writes until the node no longer answers; counts the answers.
    fn write(&mut self, node: std::net::SocketAddr, answered: &AtomicU64) {
        let stream = TcpStream::connect(node).expect("the node listens");
        stream.set_read_timeout(Some(support::PATIENCE)).expect("an option of a socket");
        let mut stream = BufReader::new(stream);
        loop {
            let orders: Vec<Order> = (0..=self.dice.below(24)).map(|_| self.order()).collect();
            let bytes: Vec<u8> = orders.iter().flat_map(|order| order.bytes.clone()).collect();
            // A write that the node does not receive gets no answer either.
            let _ = stream.get_mut().write_all(&bytes);
            for order in orders {
                for expected in order.answer.lines() {
                    let mut line = String::new();
                    // When a node is killed, its last reply may be cut, or the connection reset.
                    if stream.read_line(&mut line).is_err() || !line.ends_with("\r\n") {
                        let _ = stream.get_ref().shutdown(Shutdown::Both);
                        return;
                    }
                    assert_eq!(line.trim_end(), expected, "{}", String::from_utf8_lossy(&order.bytes));
                }
                for (key, _) in &order.makes {
                    self.known.get_mut(key).expect("it was written").remove(0);
                }
                answered.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// A unique value.
    fn value(&mut self) -> Vec<u8> {
        self.written += 1;
        let mut value = format!("{}/{}/", self.number, self.written).into_bytes();
        let longest = if self.dice.below(20) == 0 { 20_000 } else { 200 };
        value.resize(value.len() + self.dice.below(longest) as usize, b'x');
        value
    }

    /// Creates the next write, and records it as unacknowledged.
    fn order(&mut self) -> Order {
        let (w, i) = (self.number, self.dice.below(self.keys));
        let order = match self.dice.below(10) {
            0..=5 => self.string(format!("string:{w}:{i}").into_bytes()),
            6..=7 => self.counter(format!("counter:{w}:{i}").into_bytes()),
            _ => self.pair(format!("{{pair:{w}:{i}}}")),
        };
        for (key, held) in &order.makes {
            self.known.entry(key.clone()).or_insert_with(|| vec![None]).push(held.clone());
        }
        order
    }

    /// The state after all sent writes.
    fn last(&self, key: &[u8]) -> Held {
        self.known.get(key).and_then(|states| states.last().cloned()).flatten()
    }

    fn string(&mut self, key: Vec<u8>) -> Order {
        let was = self.last(&key);
        let (value, expires) = was.clone().unwrap_or((Vec::new(), -1));
        let new = self.value();
        let (bytes, answer, held) = match self.dice.below(8) {
            0 => (encode(&[&b"DEL"[..], &key]), u8::from(was.is_some()).into(), None),
            1 if value.len() < 50_000 => {
                let whole = [value, new.clone()].concat();
                (encode(&[b"APPEND", &key[..], &new]), whole.len(), Some((whole, expires)))
            }
            2 => {
                let at = self.dice.below(value.len() as u64 + 20) as usize;
                let mut whole = value;
                whole.resize(whole.len().max(at + new.len()), 0);
                whole[at..at + new.len()].copy_from_slice(&new);
                let bytes = encode(&[b"SETRANGE", &key[..], at.to_string().as_bytes(), &new]);
                (bytes, whole.len(), Some((whole, expires)))
            }
            3 => {
                let at = (now() + (1 << 32) + self.written) as i64;
                let bytes = encode(&[b"PEXPIREAT", &key[..], at.to_string().as_bytes()]);
                (bytes, u8::from(was.is_some()).into(), was.map(|(value, _)| (value, at)))
            }
            4 => {
                let bytes = encode(&[b"PERSIST", &key[..]]);
                (bytes, u8::from(expires >= 0).into(), was.map(|(value, _)| (value, -1)))
            }
            _ => {
                let bytes = encode(&[b"SET", &key[..], &new]);
                return Order { bytes, answer: "+OK".into(), makes: vec![(key, Some((new, -1)))] };
            }
        };
        Order { bytes, answer: format!(":{answer}"), makes: vec![(key, held)] }
    }

    fn counter(&mut self, key: Vec<u8>) -> Order {
        let (was, by) = (self.last(&key), self.dice.below(1000) as i64 - 300);
        let was: i64 = was.map_or(0, |(value, _)| String::from_utf8(value).unwrap().parse().expect("a number"));
        let is = (was + by).to_string();
        let bytes = encode(&[b"INCRBY", &key[..], by.to_string().as_bytes()]);
        Order { bytes, answer: format!(":{is}"), makes: vec![(key, Some((is.into_bytes(), -1)))] }
    }

    fn pair(&mut self, tag: String) -> Order {
        let value = self.value();
        let keys = ["a", "b"].map(|end| format!("{tag}{end}").into_bytes());
        let sets = keys.iter().map(|key| encode(&[b"SET", &key[..], &value]));
        let commands = [encode(&["MULTI"])].into_iter().chain(sets).chain([encode(&["EXEC"])]);
        Order {
            bytes: commands.collect::<Vec<_>>().concat(),
            answer: "+OK\n+QUEUED\n+QUEUED\n*2\n+OK\n+OK".into(),
            makes: keys.into_iter().map(|key| (key, Some((value.clone(), -1)))).collect(),
        }
    }

    /// Asserts that the node has all acknowledged writes, and of the others a prefix. Continues from that state.
    fn check(&mut self, client: &mut Client) {
        let found = held(client, self.known.keys());
        for ((key, states), found) in self.known.iter_mut().zip(found) {
            let shown = String::from_utf8_lossy(key);
            let short = |held: &Held| {
                let held =
                    held.as_ref().map(|(value, at)| (value.len(), String::from_utf8_lossy(value).into_owned(), *at));
                held.map(|(len, text, at)| format!("{len} bytes {:.30} until {at}", text))
            };
            assert!(
                states.contains(&found),
                "{shown}: there is {:?}; answered was {:?}, sent {:?}",
                short(&found),
                short(&states[0]),
                states[1..].iter().map(short).collect::<Vec<_>>()
            );
            *states = vec![found];
        }
        for (key, states) in self.known.iter().filter(|(key, _)| key.ends_with(b"}a")) {
            let other = [&key[..key.len() - 1], b"b"].concat();
            assert_eq!(Some(states), self.known.get(&other), "half a transaction: {}", String::from_utf8_lossy(key));
        }
    }
}

/// Starts a node and checks that it has everything that earlier ones acknowledged. Then lets the writers write,
/// and kills the node after `enough` answers. Calls `meanwhile` repeatedly until then.
fn storm(node: &mut Node, writers: &mut [Writer], enough: u64, mut meanwhile: impl FnMut(&Node)) {
    check(node, writers);
    let answered = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let running: Vec<_> = writers
            .iter_mut()
            .map(|writer| {
                let (address, answered) = (node.resp, &answered);
                scope.spawn(move || writer.write(address, answered))
            })
            .collect();
        until("enough writes were answered", || {
            meanwhile(node);
            // A writer that has ended early has found a wrong answer; joining it shows which.
            let done = answered.load(Ordering::Relaxed) >= enough || running.iter().any(|writer| writer.is_finished());
            done.then_some(())
        });
        kill(node);
    });
    assert!(answered.into_inner() >= enough);
}

fn check(node: &Node, writers: &mut [Writer]) {
    let mut client = node.connect();
    let mut keys = 0;
    for writer in writers {
        writer.check(&mut client);
        keys += writer.known.values().filter(|states| states[0].is_some()).count();
    }
    assert_eq!(client.call(&["DBSIZE"]).integer(), keys as i64, "keys that nobody wrote, or that were deleted");
}

/// How often a node is killed with each backend and each `fsync`. `GRIDKV_KILLS=100` takes some ten minutes.
fn kills() -> usize {
    std::env::var("GRIDKV_KILLS").map_or(2, |kills| kills.parse().expect("GRIDKV_KILLS is a number"))
}

/// Kills nodes under load, one after the other in the same directory, with each `fsync` in turn. Some keys are written
/// only at the beginning: `ballast` of them, with 1000 bytes each.
fn kill_again_and_again(backend: &[&str], ballast: usize) {
    let directory = Directory::new();
    let mut writers: Vec<Writer> =
        (0..4).map(|number| Writer::new(ballast + number, 12 + ballast as u64 / 20)).collect();
    let start = |round: usize, fsync| {
        let cores = (1 + round % 2).min(cpus()).to_string();
        let flags = ["--dir", directory.path(), "--shards", SHARDS, "--cores", &cores, "--fsync", fsync];
        Node::start(&[backend, &flags].concat())
    };
    let held = Some((vec![b'.'; 1000], -1));
    writers[0].known = (0..ballast).map(|n| (format!("ballast:{n}").into_bytes(), vec![held.clone()])).collect();
    let sets: Vec<_> = writers[0].known.keys().map(|key| words(&[b"SET", key, &[b'.'; 1000]])).collect();
    let mut node = start(0, "never");
    assert!(node.connect().pipeline(&sets).iter().all(|reply| *reply == Reply::ok()));
    kill(&mut node);
    let (mut dice, mut answered) = (Dice(7 + ballast as u64), 0);
    for round in 0..kills() {
        for (at, fsync) in ["always", "100ms", "never"].into_iter().enumerate() {
            let mut node = start(round + at, fsync);
            let (enough, snapshots) = (200 + dice.below(2000), dice.below(2) == 0);
            let mut client = node.connect();
            storm(&mut node, &mut writers, enough, |_| _ = snapshots.then(|| client.call(&["BGSAVE"])));
            answered += enough;
        }
        println!("{backend:?}: {} kills, {answered} answered writes, none is missing", 3 * (round + 1));
    }
    let node = start(1, "never");
    check(&node, &mut writers);
    stop(node);
    check(&start(0, "never"), &mut writers);
}

#[test]
fn a_kill_under_load_takes_nothing_that_was_answered() {
    kill_again_and_again(&["--backend", "file"], 0);
}

/// The memory of these nodes holds a quarter of the values; the others are in cold files.
#[test]
fn a_kill_takes_no_value_that_was_only_on_disk() {
    kill_again_and_again(&["--backend", "tiered", "--maxmemory", "2mb"], 8000);
}

#[test]
fn a_kill_while_snapshots_are_taken_takes_nothing_either() {
    let directory = Directory::new();
    let mut writers: Vec<Writer> = (10..14).map(|number| Writer::new(number, 12)).collect();
    // These keys are never written again: after the first snapshots, only snapshots have them.
    let held = Some((vec![b'.'; 500], -1));
    writers[0].known = (0..4000).map(|n| (format!("ballast:{n}").into_bytes(), vec![held.clone()])).collect();
    let ballast: Vec<_> = writers[0].known.keys().map(|key| words(&[b"SET", key, &[b'.'; 500]])).collect();
    let mut node = directory.start(1, "never");
    assert!(node.connect().pipeline(&ballast).iter().all(|reply| *reply == Reply::ok()));
    for (round, fsync) in ["100ms", "always", "never", "100ms"].into_iter().enumerate() {
        let mut client = node.connect();
        storm(&mut node, &mut writers, 1000 + 500 * round as u64, |_| {
            let said = client.call(&["BGSAVE"]);
            let under_way = said == Reply::Error("ERR Background save already in progress".into());
            assert!(under_way || said == Reply::Simple("Background saving started".into()), "{said:?}");
        });
        node = directory.start(1 + (round + 1) % 2, fsync);
    }
    check(&node, &mut writers);
    kill(&mut node);

    let node = directory.start(2, "never");
    snapshot(&node);
    let (cores, names) = (node.count("gridkv_cores") as usize, directory.names());
    let of = |kind: &str| names.iter().filter(|name| name.ends_with(kind)).count();
    assert_eq!((of(".snapshot"), of(".log"), names.len()), (cores, cores, 2 * cores + 5), "{names:?}");
    assert!(
        ["LOCK", "files", "history", "layout", "reserve"].iter().all(|name| names.contains(&(*name).into())),
        "{names:?}"
    );
    assert!(node.count("gridkv_log_since_snapshot_bytes") < 10_000);
    check(&node, &mut writers);
    stop(node);
    check(&directory.start(1, "always"), &mut writers);
}

#[test]
fn what_was_answered_is_synced_if_it_is_to_be() {
    let directory = Directory::new();
    let node = directory.start(2, "always");
    let mut client = node.connect();
    let mut written = 0;
    // If a turn writes more than may be held in memory, the log is appended to in the middle of the turn.
    for len in [1, 100_000, 5 << 20, 3, 9 << 20] {
        for key in ["a", "b", "c", "d"] {
            assert_eq!(client.call(&[&b"SET"[..], key.as_bytes(), &vec![b'v'; len]]), Reply::ok());
            written += len as u64;
            let synced = node.count("gridkv_log_synced_bytes_total");
            assert!(synced >= written, "{synced} bytes are on disk, {written} were answered, the last of them {len}");
        }
    }
    stop(node);
}

/// A core with little to read once served clients while others still read: `/readyz` was right only for that core.
#[test]
fn a_node_is_ready_when_all_its_cores_have_read() {
    let directory = Directory::new();
    let node = directory.start(2, "never");
    // All keys are in one shard.
    for n in 0..12 {
        assert_eq!(node.connect().call(&["SET", &format!("{{one}}{n}"), &"x".repeat(4 << 20)]), Reply::ok());
    }
    let cores = node.count("gridkv_cores") as usize;
    stop(node);
    let node = directory.start(2, "never");
    let output = node.output();
    let read = output.lines().filter(|line| line.contains("data was read from disk")).count();
    assert_eq!(read, cores, "{output}");
}

#[test]
fn a_node_that_was_stopped_goes_on_where_it_was() {
    let directory = Directory::new();
    let node = directory.start(2, "never");
    let mut client = node.connect();
    let later = now() + 1_000_000_000;
    for n in 0..300 {
        let (key, value) = (format!("key:{n}"), format!("value:{n}"));
        assert_eq!(client.call(&["SET", &key, &value]), Reply::ok());
    }
    let at = later.to_string();
    assert_eq!(client.call(&["PEXPIREAT", "key:1", &at]), Reply::Integer(1));
    assert_eq!(client.call(&["SET", "big", &"x".repeat(3 << 20)]), Reply::ok());
    assert_eq!(client.call(&["SET", "short", "x", "PX", "3000"]), Reply::ok());
    let short = client.call(&["PEXPIRETIME", "short"]).integer() as u64;
    assert_eq!(client.call(&["DEL", "key:0"]), Reply::Integer(1));
    stop(node);
    until("the entry has expired, and nobody was there to see it", || (now() > short).then_some(()));

    let mut node = directory.start(1, "never");
    let mut client = node.connect();
    for (key, held) in [
        ("key:0", None),
        ("short", None),
        ("key:1", Some((b"value:1".to_vec(), later as i64))),
        ("key:299", Some((b"value:299".to_vec(), -1))),
        ("big", Some((vec![b'x'; 3 << 20], -1))),
    ] {
        assert!(self::held(&mut client, [key.as_bytes().to_vec()].iter()) == [held], "{key}");
    }
    // Reading the expired key has removed it.
    assert_eq!(client.call(&["DBSIZE"]), Reply::Integer(300));
    assert_eq!(client.call(&["FLUSHALL"]), Reply::ok());
    assert_eq!(client.call(&["SET", "key:2", "new"]), Reply::ok());
    for line in ["SELECT 1", "MSET key:2 a key:3 b", "SELECT 2", "SET key:2 c", "FLUSHDB"] {
        assert_eq!(client.call(&line.split(' ').collect::<Vec<_>>()), Reply::ok(), "{line}");
    }
    kill(&mut node);

    let node = directory.start(2, "never");
    let mut client = node.connect();
    assert_eq!(client.call(&["GET", "key:2"]), Reply::bulk("new"));
    for (database, keys) in [("0", 1), ("1", 2), ("2", 0)] {
        assert_eq!(client.call(&["SELECT", database]), Reply::ok());
        assert_eq!(client.call(&["DBSIZE"]), Reply::Integer(keys), "database {database}");
    }
    assert_eq!(client.call(&["FLUSHALL"]), Reply::ok());
    stop(node);
    let node = directory.start(1, "never");
    assert_eq!(node.connect().call(&["DBSIZE"]), Reply::Integer(0));
}

/// Changes a byte of a text in a file.
fn spoil(path: &Path, text: &[u8]) {
    let mut bytes = fs::read(path).expect("the file is there");
    let at = bytes.windows(text.len()).position(|window| window == text).expect("the text is in the file");
    bytes[at] ^= 0x20;
    fs::write(path, bytes).expect("the file can be written");
}

#[test]
fn a_damaged_file_is_named_and_what_was_torn_is_cut_off() {
    let directory = Directory::new();
    let mut node = directory.start(1, "100ms");
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "first", "held by the log"]), Reply::ok());
    until_synced(&node);
    assert_eq!(client.call(&["SET", "second", "written after that"]), Reply::ok());
    kill(&mut node);

    let log = directory.newest(".log");
    spoil(&log, b"held by the log");
    let refusal = directory.refused(&["--shards", SHARDS]).output;
    let said = refusal.lines().find(|line| line.starts_with("error: ")).unwrap_or_else(|| panic!("{refusal}"));
    assert!(said.contains(log.to_str().unwrap()) && said.contains("is damaged at byte "), "{refusal}");
    assert!(refusal.contains("hint: ") && refusal.contains("backup"), "{refusal}");
    // Reading the log has changed nothing.
    spoil(&log, b"Held by the log");

    // Nothing proves that the end was on disk, so it may be missing. Two cores find that at the same time. Once,
    // one of them cut the file while the other read it, which the other took for a disk failure.
    let bytes = fs::read(&log).expect("the file is there");
    for _ in 0..12 {
        // With the list of files, which would miss them.
        for name in directory.names().iter().filter(|name| name.ends_with(".log") || *name == "files") {
            fs::remove_file(log.with_file_name(name)).expect("the file can be removed");
        }
        fs::write(&log, &bytes[..bytes.len() - 3]).expect("the file can be written");
        let mut node = directory.start(2, "100ms");
        let found = held(&mut node.connect(), [b"first".to_vec(), b"second".to_vec()].iter());
        assert_eq!(found, [Some((b"held by the log".to_vec(), -1)), None]);
        let (said, name) = (node.output(), log.file_name().unwrap().to_str().unwrap());
        let warned = |line: &str| line.contains("WARN") && line.contains("is cut off") && line.contains(name);
        assert!(said.lines().any(warned), "{said}");
        kill(&mut node);
    }
    let node = directory.start(2, "100ms");
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "second", "written again"]), Reply::ok());
    snapshot(&node);
    stop(node);

    let node = directory.start(1, "100ms");
    assert!(!node.output().contains("is cut off"), "{}", node.output());
    let mut client = node.connect();
    assert_eq!(client.call(&["GET", "second"]), Reply::bulk("written again"));
    snapshot(&node);
    assert_eq!(client.call(&["SET", "third", "written last"]), Reply::ok());
    stop(node);
    // A closed log must be complete to its end.
    let log = directory.newest(".log");
    spoil(&log, b"written last");
    let refusal = directory.refused(&["--shards", SHARDS]).output;
    assert!(refusal.contains(" is damaged at byte ") && refusal.contains(log.to_str().unwrap()), "{refusal}");
    spoil(&log, b"Written last");
    // A snapshot must be complete.
    let snapshot = directory.newest(".snapshot");
    spoil(&snapshot, b"written again");
    let refusal = directory.refused(&["--shards", SHARDS]).output;
    assert!(refusal.contains("error: ") && refusal.contains(snapshot.to_str().unwrap()), "{refusal}");
}

#[test]
fn a_directory_is_of_one_node_and_of_one_layout() {
    let directory = Directory::new();
    let node = directory.start(1, "never");
    assert_eq!(node.connect().call(&["SET", "key", "value"]), Reply::ok());
    let refusal = directory.refused(&["--shards", SHARDS]).output;
    assert!(refusal.contains("is in use by another process"), "{refusal}");
    assert!(refusal.contains("hint: stop the other node, or give this one another directory"), "{refusal}");
    assert_eq!(node.connect().call(&["GET", "key"]), Reply::bulk("value"));
    stop(node);

    for (flags, said) in [
        (&["--shards", "64"][..], "it was made with 32 shards, not 64"),
        (&["--shards", SHARDS, "--hash-seed", "5"], "it was made with the hash seed "),
    ] {
        let refusal = directory.refused(flags).output;
        assert!(refusal.contains("error: ") && refusal.contains(said), "{refusal}");
        assert!(refusal.contains("layout") && refusal.contains("hint: start with the settings"), "{refusal}");
    }
    // Without the backend the node would be empty, and its writes would be lost at the next start.
    let refusal = refused(&["--dir", directory.path(), "--listen", "127.0.0.1:0", "--http", "none"]).output;
    assert!(refusal.contains("holds data, which the backend") && refusal.contains("--backend file"), "{refusal}");
    let node = directory.start(1, "never");
    assert_eq!(node.connect().call(&["GET", "key"]), Reply::bulk("value"));
}

/// Runs `gridkv-node` with an order about data. Returns its exit code and what it printed.
fn order(arguments: &[&str]) -> (Option<i32>, String) {
    let output = node_command(arguments).output().expect("gridkv-node runs");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

/// A client writes each number to all keys in turn. So at one moment the keys have at most two numbers, and the first
/// keys have the later one, whichever cores own them.
#[test]
fn a_backup_of_a_busy_node_has_one_moment() {
    let (directory, copy) = (Directory::new(), Directory::new());
    let node = directory.start(2, "5s");
    let keys: Vec<String> = (0..16).map(|n| format!("key:{n}")).collect();
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    let backup = std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&stop);
        scope.spawn(|| {
            let mut client = node.connect();
            for number in 1.. {
                for key in &keys {
                    assert_eq!(client.call(&["SET", key, &number.to_string()]), Reply::ok());
                }
                written.store(number, Ordering::Relaxed);
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        until("the client has written", || (written.load(Ordering::Relaxed) > 20).then_some(()));
        let made = order(&["admin", "backup", "one", "--node", &node.resp.to_string()]);
        let after = written.load(Ordering::Relaxed);
        until("the client goes on", || (written.load(Ordering::Relaxed) > after + 20).then_some(()));
        made
    });
    assert_eq!(backup.0, Some(0), "{}", backup.1);
    let folder = backup.1.split(" (").next().expect("it names its folder");
    let (code, said) = order(&["restore", folder, copy.path()]);
    assert_eq!(code, Some(0), "{said}");
    let restored = copy.start(1, "5s");
    let mut client = restored.connect();
    let numbers: Vec<u64> =
        keys.iter().map(|key| String::from_utf8_lossy(client.call(&["GET", key]).bytes()).parse().unwrap()).collect();
    assert!(numbers[0] > 20 && numbers[0] - numbers[15] <= 1, "{numbers:?}");
    assert!(numbers.is_sorted_by(|a, b| a >= b), "{numbers:?}");
    assert!(numbers[0] < written.load(Ordering::Relaxed), "it has what was written after the backup");
}

#[test]
fn backups_are_made_by_schedule_and_the_last_ones_kept() {
    let directory = Directory::new();
    let flags = ["--backend", "file", "--dir", directory.path(), "--cores", "1"];
    let node = Node::start(&[&flags[..], &["--backup-interval", "1s", "--backups-kept", "2"]].concat());
    let folder = directory.0.join("data/backups");
    let names = || -> Vec<PathBuf> {
        let found = fs::read_dir(&folder).into_iter().flatten().map(|entry| entry.expect("it can be listed").path());
        let mut found: Vec<_> = found.filter(|path| path.join("backup").exists()).collect();
        found.sort();
        found
    };
    let first = until("there is a backup", || names().first().cloned());
    until("the first one was removed", || (!first.exists()).then_some(()));
    until("two are there", || (names().len() == 2).then_some(()));
    drop(node);
}

#[test]
fn a_damaged_directory_is_checked_and_salvaged() {
    let (directory, new) = (Directory::new(), Directory::new());
    let node = directory.start(1, "always");
    let mut client = node.connect();
    for n in 0..100 {
        assert_eq!(client.call(&["SET", &format!("key:{n}"), &"v".repeat(100)]), Reply::ok());
    }
    stop(node);
    let (code, said) = order(&["check", directory.path()]);
    assert!(code == Some(0) && said.contains("are in order"), "{said}");
    let log = directory.newest("log");
    let mut bytes = fs::read(&log).expect("the log can be read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&log, &bytes).expect("the log can be written");
    let (code, said) = order(&["check", directory.path()]);
    assert!(code == Some(1) && said.contains("is damaged at byte") && said.contains("salvage"), "{said}");
    let (code, said) = order(&["salvage", directory.path(), new.path()]);
    assert!(code == Some(0) && said.contains("keys were saved"), "{said}");
    let restored = new.start(2, "5s");
    let Reply::Integer(left) = restored.connect().call(&["DBSIZE"]) else { panic!("DBSIZE answers a number") };
    assert!((40..60).contains(&left), "{left} keys are left of 100");
}

//! More data than memory: nodes with the backend `tiered`, whose values are mostly on disk.
//!
//! `tests/standalone/kept.rs` kills such nodes under load, like those with the backend `file`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, refused, until};
use rustix::fs::{Advice, fadvise};

const KEYS: usize = 8000;

/// A directory that is removed at the end of the test.
struct Directory(Scratch);

impl Directory {
    fn new() -> Directory {
        Directory(Scratch::new("tiered"))
    }

    /// Starts a node here whose memory holds a quarter of [`KEYS`] values.
    fn start(&self, backend: &str) -> Node {
        let dir = self.0.path();
        Node::start(&["--backend", backend, "--dir", dir, "--maxmemory", "2mb", "--shards", "32", "--cores", "2"])
    }
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// The value of a key: 1000 bytes that do not become much shorter.
fn value(n: usize) -> String {
    let mut x = n as u64 + 1;
    let digits = std::iter::repeat_with(|| {
        x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        format!("{:016x}", x ^ x >> 31)
    });
    digits.take(63).collect::<String>()[..1000].to_owned()
}

fn fill(client: &mut Client) {
    for from in (0..KEYS).step_by(500) {
        let sets: Vec<_> = (from..from + 500).map(|n| words(&["SET", &format!("key:{n}"), &value(n)])).collect();
        assert!(client.pipeline(&sets).iter().all(|reply| *reply == Reply::ok()));
    }
}

fn check_all(client: &mut Client) {
    for from in (0..KEYS).step_by(500) {
        let gets: Vec<_> = (from..from + 500).map(|n| words(&["GET", &format!("key:{n}")])).collect();
        for (at, reply) in client.pipeline(&gets).into_iter().enumerate() {
            assert!(reply == Reply::bulk(value(from + at)), "key:{}: {reply:?}", from + at);
        }
    }
}

fn cold_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().map(|file| file.expect("it can be listed").path());
    files.filter(|path| path.extension().is_some_and(|kind| kind == "cold")).collect()
}

/// Makes the operating system forget the cold files, so that values must be read from the disk.
fn forget(dir: &Path) {
    for path in cold_files(dir) {
        // Another core may just remove one.
        let Ok(file) = File::open(path) else { continue };
        file.sync_all().expect("it can be synced");
        fadvise(&file, 0, None, Advice::DontNeed).expect("it is a file");
    }
}

#[test]
fn values_come_back_from_disk_whatever_a_command_does_with_them() {
    let dir = Directory::new();
    let node = dir.start("tiered");
    let data = dir.0.join("data");
    let mut client = node.connect();
    fill(&mut client);
    let cold: u64 = cold_files(&data).iter().map(|path| fs::metadata(path).map_or(0, |file| file.len())).sum();
    assert!(cold > KEYS as u64 * 500, "only {cold} bytes have left memory");
    check_all(&mut client);
    forget(&data);
    check_all(&mut client);

    forget(&data);
    let key = |n: usize| format!("key:{n}");
    let grown = format!("{}!", value(1));
    let own = |text: &str| Reply::bulk(text);
    let commands = [
        (words(&["APPEND", &key(1), "!"]), Reply::Integer(1001)),
        (words(&["GET", &key(1)]), own(&grown)),
        (words(&["GETRANGE", &key(2), "10", "19"]), own(&value(2)[10..20])),
        (words(&["STRLEN", &key(3)]), Reply::Integer(1000)),
        (words(&["SET", &key(4), "new", "GET"]), own(&value(4))),
        (words(&["GET", &key(5)]), own(&value(5))),
        (words(&["SET", &key(5), "new"]), Reply::ok()),
        (words(&["GET", &key(5)]), own("new")),
        (words(&["GETDEL", &key(6)]), own(&value(6))),
        (words(&["EXISTS", &key(6), &key(7)]), Reply::Integer(1)),
        (
            words(&["MGET", &key(8), &key(9), &key(10)]),
            Reply::Array(vec![own(&value(8)), own(&value(9)), own(&value(10))]),
        ),
        (words(&["EXPIRE", &key(11), "1000"]), Reply::Integer(1)),
        (words(&["GET", &key(11)]), own(&value(11))),
        (words(&["SETRANGE", &key(12), "0", "X"]), Reply::Integer(1000)),
        (words(&["GET", &key(12)]), own(&format!("X{}", &value(12)[1..]))),
        (words(&["INCR", &key(13)]), Reply::Error("ERR value is not an integer or out of range".into())),
        (words(&["MULTI"]), Reply::ok()),
        (words(&["GET", &key(14)]), Reply::Simple("QUEUED".into())),
        (words(&["APPEND", &key(14), "?"]), Reply::Simple("QUEUED".into())),
        (words(&["EXEC"]), Reply::Array(vec![own(&value(14)), Reply::Integer(1001)])),
        (words(&["DBSIZE"]), Reply::Integer(KEYS as i64 - 1)),
    ];
    let (sent, expected): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
    for (at, (found, expected)) in client.pipeline(&sent).into_iter().zip(expected).enumerate() {
        assert!(found == expected, "{}: {found:?}", String::from_utf8_lossy(&sent[at].join(&b' ')));
    }
}

/// Only the client was told, so a dying disk left no trace in the log.
#[test]
fn a_value_that_cannot_be_read_is_in_the_log() {
    let dir = Directory::new();
    let node = dir.start("tiered");
    let mut client = node.connect();
    fill(&mut client);
    until("a value is unreadable", || {
        cold_files(&dir.0.join("data")).iter().for_each(|path| fs::write(path, "").expect("a file"));
        (0..500).find(|n| client.call(&["GET", &format!("key:{n}")]).is_error())
    });
    let is_told = |line: &str| line.contains("ERROR") && line.contains("cannot be read") && line.contains(".cold");
    until("the log names the file", || node.output().lines().any(is_told).then_some(()));
}

#[test]
fn files_of_lsm_memory_do_not_outlast_the_node() {
    let dir = Directory::new();
    let mut node = dir.start("lsm-memory");
    let mut client = node.connect();
    fill(&mut client);
    check_all(&mut client);
    assert!(!cold_files(&dir.0.join("scratch")).is_empty());
    node.signal(libc::SIGKILL);
    assert!(!node.wait().success());
    let mut node = dir.start("lsm-memory");
    assert_eq!(node.connect().call(&["DBSIZE"]), Reply::Integer(0));
    assert!(cold_files(&dir.0.join("scratch")).is_empty(), "what the killed node left is removed");
    fill(&mut node.connect());
    node.signal(libc::SIGTERM);
    assert!(node.wait().success(), "{}", node.output());
    until("its files are gone", || cold_files(&dir.0.join("scratch")).is_empty().then_some(()));
}

#[test]
fn settings_that_make_no_sense_are_refused_with_advice() {
    let dir = Directory::new();
    let path = dir.0.to_str().expect("a path that can be printed");
    for (flags, problem, advice) in [
        (&["--dir", path, "--peer-listen", "none"][..], "maxmemory: the backend `tiered` needs a memory limit", "4gb"),
        (
            &["--maxmemory", "4mb", "--dir", "", "--peer-listen", "none"],
            "dir: the backend `tiered` needs a directory",
            "set `dir`",
        ),
        (
            &["--maxmemory", "4mb", "--dir", path, "--replication", "leaderless"],
            "backend: `tiered` does not work with several leaderless copies",
            "`none`",
        ),
    ] {
        let refusal = refused(&[&["--backend", "tiered"], flags].concat());
        assert!(!refusal.status.success(), "{flags:?}");
        assert!(refusal.output.contains(problem) && refusal.output.contains(advice), "{}", refusal.output);
    }
}

/// A single core has no sibling whose work makes it look at the sequence. A node of a test ends if a turn fails to.
#[test]
fn a_single_core_runs_a_pipeline_as_soon_as_its_values_have_come() {
    let dir = Directory::new();
    let node = Node::start(&["--backend", "tiered", "--dir", dir.0.path(), "--maxmemory", "2mb", "--cores", "1"]);
    let mut client = node.connect();
    fill(&mut client);
    check_all(&mut client);
}

#[test]
fn one_command_brings_a_limited_amount_from_disk() {
    let dir = Directory::new();
    let node = dir.start("tiered");
    let mut client = node.connect();
    fill(&mut client);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory-clients", "4mb"]), Reply::ok());
    let mget = |keys: usize, different: usize| -> Vec<String> {
        std::iter::once("MGET".to_owned()).chain((0..keys).map(|n| format!("key:{}", n % different))).collect()
    };
    let refusal = client.call(&mget(KEYS, KEYS));
    assert!(refusal.is_error() && String::from_utf8_lossy(refusal.bytes()).contains("maxmemory_clients"));
    assert_eq!(client.call(&mget(600, 300)).elements()[599], Reply::bulk(value(299)));
    check_all(&mut client);
}

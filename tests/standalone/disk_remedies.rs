//! What the manual advises for a full disk and after a mistake works in these cases.
//!
//! A full disk is a tmpfs, so those tests need the right to mount one.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, cpus, free_peer_address, node_command, until};

/// A folder for nodes, which is removed at the end of the test.
struct Disk {
    path: Scratch,
    is_mounted: bool,
}

impl Disk {
    fn shared(name: &str) -> Disk {
        let path = Scratch::new(name);
        Disk { path, is_mounted: false }
    }

    /// A file system of its own, with 1 GiB.
    fn own(name: &str) -> Disk {
        let mut disk = Disk::shared(name);
        disk.is_mounted = disk.mount("size=1g");
        assert!(disk.is_mounted, "a tmpfs cannot be mounted");
        disk
    }

    fn mount(&self, options: &str) -> bool {
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.path).output();
        output.is_ok_and(|output| output.status.success())
    }

    fn used(&self) -> u64 {
        let disk = rustix::fs::statvfs(&*self.path).unwrap();
        (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    }

    /// Another program takes every free byte.
    fn fill(&self) {
        until("the disk shrinks", || self.mount(&format!("remount,size={}", self.used() + (4 << 20))).then_some(()));
        let mut other = File::options().create(true).append(true).open(self.path.join("other")).unwrap();
        while other.write_all(&[0; 1 << 16]).is_ok() {}
    }

    fn make_room(&self) {
        assert!(self.mount("remount,size=1g"));
    }

    fn dir(&self, name: &str) -> String {
        self.path.join(name).to_str().unwrap().to_owned()
    }

    fn start(&self, name: &str, cores: usize, flags: &[&str]) -> Node {
        let cores = cores.min(cpus()).to_string();
        Node::start(&[&["--dir", &self.dir(name), "--shards", "32", "--cores", &cores], flags].concat())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.is_mounted {
            let _ = Command::new("umount").arg("-l").arg(&self.path).status();
        }
    }
}

const FILE: &[&str] = &["--backend", "file"];
const TIERED: &[&str] = &["--backend", "tiered", "--maxmemory", "2mb"];

fn key(n: usize) -> Vec<u8> {
    format!("key:{n}").into_bytes()
}

fn value(n: usize) -> Vec<u8> {
    n.to_le_bytes().repeat(250)
}

fn load(client: &mut Client, keys: usize, key: impl Fn(usize) -> Vec<u8>) {
    let sets: Vec<_> = (0..keys).map(|n| vec![b"SET".to_vec(), key(n), value(n)]).collect();
    for sets in sets.chunks(100) {
        assert!(client.pipeline(sets).iter().all(|reply| *reply == Reply::ok()));
    }
}

/// Checks that the node has these keys with their values, and no others.
fn has_exactly(node: &Node, keys: std::ops::Range<usize>) {
    let mut client = node.connect();
    assert_eq!(client.call(&["DBSIZE"]).integer(), keys.len() as i64);
    for some in keys.collect::<Vec<_>>().chunks(100) {
        let found = client.pipeline(&some.iter().map(|n| vec![b"GET".to_vec(), key(*n)]).collect::<Vec<_>>());
        assert!(found.into_iter().eq(some.iter().map(|n| Reply::bulk(value(*n)))), "from {}", some[0]);
    }
}

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("MISCONF"))
}

fn says(node: &Node, command: &[&str], text: &str) -> bool {
    String::from_utf8_lossy(node.connect().call(command).bytes()).contains(text)
}

fn until_full(node: &Node) {
    until("all cores know", || (node.count("gridkv_disk_full") == node.count("gridkv_cores")).then_some(()));
}

fn until_writable(node: &Node) {
    until("all cores have room", || (node.count("gridkv_disk_full") == 0).then_some(()));
    assert_eq!(node.connect().call(&["SET", "later", "v"]), Reply::ok());
}

fn end(mut node: Node, signal: i32) {
    node.signal(signal);
    assert_eq!(node.wait().success(), signal == libc::SIGTERM, "{}", node.output());
}

/// The first deletes come before the node has noticed. It is killed and stopped, and each time the other program takes
/// all that has become free.
fn outlives_a_full_disk(name: &str, flags: &[&str]) {
    let disk = Disk::own(name);
    let node = disk.start("node", 2, flags);
    let mut client = node.connect();
    load(&mut client, 3000, key);
    disk.fill();
    let delete = |keys: std::ops::Range<usize>| [vec![b"DEL".to_vec()], keys.map(key).collect()].concat();
    assert_eq!(client.call(&delete(0..1500)).integer(), 1500);
    until_full(&node);
    assert!(is_refused(&client.call(&["SET", "k", "v"])));
    has_exactly(&node, 1500..3000);
    assert!(says(&node, &["INFO"], "aof_last_write_status:err") && says(&node, &["MEMORY", "DOCTOR"], "The disk"));
    assert!(node.count("gridkv_disk_refused_writes_total") == 1 && !says(&node, &["MEMORY", "DOCTOR"], "raise"));
    end(node, libc::SIGKILL);

    for first in [1500, 1600] {
        disk.fill();
        let node = disk.start("node", 2, flags);
        disk.fill();
        has_exactly(&node, first..3000);
        assert!(is_refused(&node.connect().call(&["SET", "k", "v"])));
        assert_eq!(node.connect().call(&delete(first..first + 100)).integer(), 100);
        disk.fill();
        assert!(!node.output().contains("memory is full"));
        end(node, libc::SIGTERM);
    }
    disk.fill();
    let node = disk.start("node", 1, flags);
    has_exactly(&node, 1700..3000);
    disk.make_room();
    until_writable(&node);
    assert!(says(&node, &["INFO"], "aof_last_write_status:ok") && !says(&node, &["MEMORY", "DOCTOR"], "The disk"));
}

#[test]
#[ignore = "needs the right to mount"]
fn a_node_that_syncs_each_write_outlives_a_full_disk() {
    outlives_a_full_disk("always", &[FILE, &["--fsync", "always"]].concat());
}

#[test]
#[ignore = "needs the right to mount"]
fn a_node_with_values_on_disk_outlives_a_full_disk() {
    outlives_a_full_disk("tiered", &[TIERED, &["--fsync", "never"]].concat());
}

#[test]
#[ignore = "needs the right to mount"]
fn a_node_of_a_cluster_outlives_a_full_disk() {
    let peers = free_peer_address().to_string();
    outlives_a_full_disk("cluster", &[FILE, &["--replicas", "1", "--peer-listen", &peers]].concat());
}

#[test]
#[ignore = "needs the right to mount"]
fn a_disk_that_fills_up_under_load_takes_nothing_that_was_answered() {
    for (name, flags) in [("busy-file", FILE), ("busy-tiered", TIERED)] {
        let disk = Disk::own(name);
        let node = disk.start("node", 1, flags);
        let answered = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut client = node.connect();
                let refusal = (0..).find_map(|n| {
                    answered.store(n, Ordering::Relaxed);
                    Some(client.call(&[b"SET".to_vec(), key(n), value(n)])).filter(Reply::is_error)
                });
                assert!(refusal.as_ref().is_some_and(is_refused), "{refusal:?}");
            });
            until("memory is full", || (answered.load(Ordering::Relaxed) > 1500).then_some(()));
            disk.fill();
        });
        let keys = 0..answered.into_inner();
        has_exactly(&node, keys.clone());
        assert!(!node.output().contains("memory is full"), "{}", node.output());
        end(node, libc::SIGKILL);
        has_exactly(&disk.start("node", 1, flags), keys);
    }
}

/// A flush is one step only if the disk has room for that. It is the cure of a full disk, so it is never refused.
#[test]
#[ignore = "needs the right to mount"]
fn a_disk_without_room_for_deletes_is_flushed_on_several_cores() {
    for flush in ["FLUSHALL", "FLUSHDB"] {
        let (disk, long) = (Disk::own("flush"), |n: usize| [key(n), vec![b'.'; 30_000]].concat());
        let node = disk.start("node", 2, FILE);
        let mut client = node.connect();
        load(&mut client, 1400, long);
        disk.fill();
        assert!((0..1400).any(|n| is_refused(&client.call(&[b"DEL".to_vec(), long(n)]))));
        assert_eq!(client.call(&[flush]), Reply::ok());
        assert_eq!(client.call(&["DBSIZE"]).integer(), 0);
    }
}

/// The keys are so long that their removal needs more space than the node holds for its log.
#[test]
#[ignore = "needs the right to mount"]
fn when_even_deletes_have_no_room_reads_go_on_and_flushall_frees_the_disk() {
    let disk = Disk::own("deletes");
    let long = |n: usize| [key(n), vec![b'.'; 30_000]].concat();
    let node = disk.start("node", 1, FILE);
    let mut client = node.connect();
    load(&mut client, 700, long);
    client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    client.call(&["SET", "brief", "v", "PX", "1"]);
    disk.fill();
    let refused = (0..700).find(|n| is_refused(&client.call(&[b"DEL".to_vec(), long(*n)]))).unwrap();
    assert!(refused > 400, "{refused}");
    client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "1"]);
    client.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "1mb"]);
    assert_eq!(client.call(&["EXISTS", "brief"]).integer(), 0);
    assert_eq!(client.call(&[b"GET".to_vec(), long(refused)]), Reply::bulk(value(refused)));
    assert_eq!(client.call(&["FLUSHALL"]), Reply::ok());
    end(node, libc::SIGKILL);

    disk.fill();
    let node = disk.start("node", 1, FILE);
    let is_large = |entry: fs::DirEntry| entry.metadata().is_ok_and(|file| file.len() > 1 << 20);
    until("the node takes a snapshot", || (node.count("gridkv_snapshots_total") > 0).then_some(()));
    assert!(!fs::read_dir(disk.dir("node/data")).unwrap().flatten().any(is_large));
    assert_eq!(node.count("gridkv_history_bytes"), 0);
    has_exactly(&node, 0..0);
}

fn snapshot(node: &Node) {
    let done = node.count("gridkv_snapshots_total") + node.count("gridkv_cores");
    assert!(!node.connect().call(&["BGSAVE"]).is_error());
    until("every core has a snapshot", || {
        (node.count("gridkv_snapshots_total") >= done && says(node, &["INFO"], "bgsave_in_progress:0")).then_some(())
    });
}

/// A time after all that was answered, and before all that follows.
fn moment() -> String {
    let now = SystemTime::now();
    until("the clock goes on", || now.elapsed().is_ok_and(|since| since > Duration::from_millis(2)).then_some(()));
    humantime::format_rfc3339_millis(now).to_string()
}

/// Makes a backup and restores it into `restored`. Returns the error, if there is one.
fn go_back(disk: &Disk, node: &Node, until: &str) -> Result<(), String> {
    let backup = disk.dir("node/data/backups/oops");
    let _ = fs::remove_dir_all(&backup);
    assert!(!node.connect().call(&["CLUSTER", "GRIDKV", "BACKUP", "oops"]).is_error());
    let output = node_command(&["restore", &backup, &disk.dir("restored"), "--until", until]).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn a_flushall_is_undone_after_several_snapshots_and_a_restart() {
    for (name, flags) in [("undo-file", FILE), ("undo-tiered", TIERED)] {
        let disk = Disk::shared(name);
        let node = disk.start("node", 2, flags);
        load(&mut node.connect(), 2000, key);
        snapshot(&node);
        let before = moment();
        assert_eq!(node.connect().call(&["FLUSHALL"]), Reply::ok());
        snapshot(&node);
        snapshot(&node);
        end(node, libc::SIGKILL);
        let node = disk.start("node", 1, flags);
        load(&mut node.connect(), 2000, |n| key(n + 1));
        snapshot(&node);
        assert_eq!(go_back(&disk, &node, &before), Ok(()));
        has_exactly(&disk.start("restored", 2, flags), 0..2000);
    }
}

#[test]
fn history_ends_after_its_time_and_the_error_names_a_moment_that_works() {
    let disk = Disk::shared("brief");
    let node = disk.start("node", 1, &[FILE, &["--keep-history", "1s"]].concat());
    let before = moment();
    load(&mut node.connect(), 10, key);
    snapshot(&node);
    until("the history is gone", || {
        fs::read_dir(disk.dir("node/data/history")).unwrap().next().is_none().then_some(())
    });
    let error = go_back(&disk, &node, &before).unwrap_err();
    let since = error.split(' ').find(|word| word.ends_with('Z')).expect(&error);
    assert_eq!(go_back(&disk, &node, since), Ok(()));
    has_exactly(&disk.start("restored", 1, FILE), 0..10);
}

#[test]
fn the_last_save_of_a_node_in_memory_is_its_start() {
    let seconds = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    let before = seconds();
    let saved = Node::with_cores(1).connect().call(&["LASTSAVE"]).integer();
    assert!((before - 1..=seconds()).contains(&saved), "{saved}");
}

#[test]
fn a_restore_warns_of_a_moment_that_leaves_out_all_or_nothing() {
    let disk = Disk::shared("moments");
    let node = disk.start("node", 1, FILE);
    load(&mut node.connect(), 10, key);
    assert!(!node.connect().call(&["CLUSTER", "GRIDKV", "BACKUP", "b"]).is_error());
    for (name, until, said) in [
        ("early", "2020-01-01 01:30+01:00", "as of 2020-01-01T00:30:00Z\nwarning: there was no key"),
        ("west", "2020-01-01T01:30:15-02:30", "as of 2020-01-01T04:00:15Z\n"),
        ("late", "2200-01-01 00:00:00", "warning: the backup is older than that moment"),
    ] {
        let arguments = ["restore", &disk.dir("node/data/backups/b"), &disk.dir(name), "--until", until];
        let output = node_command(&arguments).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(said), "{output:?}");
    }
}

#[test]
#[ignore = "needs the right to mount"]
fn a_tiered_node_starts_on_a_full_disk_with_logs_far_above_its_memory() {
    let disk = Disk::own("tiered-start");
    let node = disk.start("node", 1, TIERED);
    load(&mut node.connect(), 15_000, key);
    end(node, libc::SIGTERM);
    disk.fill();
    let node = disk.start("node", 1, TIERED);
    assert_eq!(node.connect().call(&["DBSIZE"]), Reply::Integer(15_000));
    disk.make_room();
    until_writable(&node);
    has_some(&node, [0, 7_000, 14_999]);
}

fn has_some(node: &Node, keys: [usize; 3]) {
    for n in keys {
        assert_eq!(node.connect().call(&[b"GET".to_vec(), key(n)]), Reply::bulk(value(n)));
    }
}

#[test]
#[ignore = "needs the right to mount"]
fn every_core_can_delete_after_each_start_on_a_full_disk() {
    let disk = Disk::own("starts");
    let mut node = disk.start("node", 2, FILE);
    load(&mut node.connect(), 100, key);
    for start in 0..4 {
        end(node, libc::SIGTERM);
        disk.fill();
        node = disk.start("node", 2, FILE);
        disk.fill();
        for n in start * 20..(start + 1) * 20 {
            assert_eq!(node.connect().call(&[b"DEL".to_vec(), key(n)]), Reply::Integer(1), "start {start}");
        }
    }
}

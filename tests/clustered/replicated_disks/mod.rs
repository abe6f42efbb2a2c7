//! Real processes that keep three copies on disk. All of them may stop at once, and any one disk may go bad: no
//! acknowledged write is lost, and the log says what happened.
//!
//! Not here: power cuts and hanging disks (`scripts/test-power`), and linearizability (`gridkv-bench chaos`).

mod collections;
mod full;
mod old_directories;

use std::fs;
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::resp::{Client, Reply, encode};
use crate::support::{self, Cluster, Node, RaiseOnDrop, until};
use serde_json::Value;

const FILE: &[&str] = &["--backend", "file", "--fsync", "always"];
const INTERVAL: &[&str] = &["--backend", "file", "--fsync", "200ms"];
const TIERED: &[&str] = &["--backend", "tiered", "--maxmemory", "2mb"];
const KEYS: usize = 1000;
/// With values of a kilobyte, that is more than twice [`TIERED`]'s memory.
const MANY_KEYS: usize = 5000;

/// A cluster with a record of the keys that were written to it.
struct WrittenCluster {
    cluster: Cluster,
    /// For each key the last round whose write was acknowledged.
    rounds: Vec<u32>,
}

impl Deref for WrittenCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for WrittenCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

fn value(key: usize, round: u32) -> String {
    format!("{round:05}{key:05}").repeat(100)
}

fn for_keys(client: &mut Client, keys: &[usize], command: impl Fn(usize) -> String) -> Vec<Reply> {
    let words = |key: &usize| command(*key).split(' ').map(Vec::from).collect();
    keys.chunks(100).flat_map(|keys| client.pipeline(&keys.iter().map(words).collect::<Vec<_>>())).collect()
}

/// The replies for the first `count` keys. A command is repeated while it fails.
fn insist(node: &Node, count: usize, command: impl Fn(usize) -> String) -> Vec<Reply> {
    let (mut client, mut replies) = (node.connect(), vec![Reply::ok(); count]);
    let mut open = Vec::from_iter(0..count);
    until("every key is served", || {
        open.iter().zip(for_keys(&mut client, &open, &command)).for_each(|(&key, reply)| replies[key] = reply);
        open.retain(|&key| replies[key].is_error());
        open.is_empty().then_some(())
    });
    replies
}

/// The files of one kind in a node's directory, the longest last.
fn files(dir: &Path, kind: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join("data")).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|found| found == kind)).collect();
    paths.sort_by_cached_key(|path| fs::metadata(path).map_or(0, |file| file.len()));
    paths
}

fn change_log(dir: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let path = files(dir, "log").pop().expect("a log");
    let mut bytes = fs::read(&path).unwrap();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != b'~').expect("frames in front of the padding") + 1);
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn until_logged(node: &Node, words: &str) {
    until(&format!("the log says {words:?}"), || node.output().contains(words).then_some(()));
}

impl WrittenCluster {
    /// One node with so many keys.
    fn alone(flags: &[&str], keys: usize) -> WrittenCluster {
        let mut cluster = WrittenCluster { cluster: Cluster::plan_restartable(3, flags), rounds: vec![0; keys] };
        cluster.add();
        cluster.write(0, keys);
        cluster
    }

    fn of_three(flags: &[&str], keys: usize) -> WrittenCluster {
        let mut cluster = WrittenCluster::alone(flags, keys);
        cluster.add();
        cluster.add();
        cluster
    }

    fn dir(&self, at: usize) -> PathBuf {
        self.folder.join(at.to_string())
    }

    fn add(&mut self) {
        self.cluster.grow_to(self.nodes.len() + 1);
        self.until_safe();
    }

    /// Starts these nodes in this order. Each has read its files before the next one starts.
    fn start_in_order(&mut self, order: &[usize]) {
        for &at in order {
            self.nodes[at] = self.begin(at);
            until_logged(&self.nodes[at], "data was read from disk");
        }
        self.until_safe();
    }

    fn until_safe(&mut self) {
        self.nodes.iter_mut().for_each(Node::until_ready);
        let count = self.nodes.len();
        for node in &self.nodes {
            until("every shard has its copies", || {
                let status = node.status();
                let all = ["alive", "present"].iter().all(|what| status["members"][what] == count);
                let rests = ["blocked", "filling", "moving"].iter().all(|what| status["shards"][what] == 0);
                let is_safe = || {
                    let is_full = status["shards"]["degraded"] == 0 && status["voters"].as_array()?.len() == 3;
                    Some(is_full && node.http_get("/safe-to-restart")?.0 == 200)
                };
                (all && rests && status["here"]["copies"] == 32 && (count < 3 || is_safe()?)).then_some(())
            });
        }
    }

    /// Gives the first `count` keys new values.
    fn write(&mut self, through: usize, count: usize) {
        let round = self.rounds.iter().max().expect("there are keys") + 2;
        insist(&self.nodes[through], count, |key| format!("SET k{key} {}", value(key, round)));
        self.rounds[..count].fill(round);
    }

    /// Runs `faults` while a client of the first node overwrites about fifty keys, round after round.
    fn under_load(&mut self, faults: impl FnOnce(&mut WrittenCluster)) {
        let (mut client, mut rounds, is_over) = (self.nodes[0].connect(), self.rounds.clone(), AtomicBool::new(false));
        let (first, count) = (rounds.iter().max().expect("there are keys") + 2, rounds.len());
        let keys = Vec::from_iter((0..count).step_by(count / 100 * 2 + 1));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for round in (first..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let set = |&key: &usize| encode(&["SET", &format!("k{key}"), &value(key, round)]);
                    let _ = client.socket().write_all(&Vec::from_iter(keys.iter().flat_map(set)));
                    for &key in &keys {
                        match client.try_receive() {
                            Some(reply) if reply.is_error() => {}
                            Some(_) => rounds[key] = round,
                            None => return,
                        }
                    }
                }
            });
            let _ending = RaiseOnDrop(&is_over);
            faults(self);
        });
        self.rounds = rounds;
    }

    /// Returns when the first node has had some writes acknowledged.
    fn until_written(&self) {
        let read = || insist(&self.nodes[0], 1, |key| format!("GET k{key}"));
        let before = read();
        until("the writer begins another round", || (read() != before).then_some(()));
    }

    /// Asserts that each node's own copy has a whole value of each key's acknowledged round, or of a later one.
    fn assert_all(&self) {
        let count = self.rounds.len();
        let values = insist(&self.nodes[0], count, |key| format!("GET k{key}"));
        for (key, reply) in values.iter().enumerate() {
            let round = str::from_utf8(&reply.bytes()[..5]).unwrap().parse().unwrap();
            assert!(round >= self.rounds[key] && *reply == Reply::bulk(value(key, round)), "k{key}: {round}");
        }
        for node in &self.nodes {
            let mut client = node.connect();
            assert_eq!(client.call(&["CLIENT", "CONSISTENCY", "one"]), Reply::ok());
            assert_eq!(client.call(&["CONFIG", "SET", "scan-scope", "node"]), Reply::ok());
            until("the node's own copy has all values", || {
                let own = for_keys(&mut client, &Vec::from_iter(0..count), |key| format!("GET k{key}"));
                (own == values && client.call(&["KEYS", "*"]).elements().len() == count).then_some(())
            });
        }
    }

    fn assert_no_loss(&self) {
        self.assert_all();
        for node in &self.nodes {
            assert!(node.status()["shards"]["losses"] == 0 && !node.output().contains("may be lost"));
        }
    }

    fn snapshot(&self, at: usize) {
        let logs = files(&self.dir(at), "log");
        until("a snapshot begins", || (!self.nodes[at].connect().call(&["BGSAVE"]).is_error()).then_some(()));
        until("the logs are replaced", || logs.iter().all(|log| !log.exists()).then_some(()));
    }

    /// Kills the last node under load, harms its directory, and starts it. Some log must then say `words`.
    fn assert_repaired(&mut self, words: &str, harm: impl FnOnce(&Path)) {
        self.under_load(|cluster| {
            cluster.until_written();
            cluster.end(2, libc::SIGKILL);
            harm(&cluster.dir(2));
            cluster.until_written();
            cluster.start_in_order(&[2]);
            cluster.until_written();
        });
        let is_logged = || self.nodes.iter().any(|node| node.output().contains(words));
        until(&format!("a log says {words:?}"), || is_logged().then_some(()));
        self.assert_no_loss();
        until("the damaged files are removed", || (!self.dir(2).join("data/damaged").exists()).then_some(()));
        // The repair is on the disk, and the node can stand in for another one.
        self.end_all(libc::SIGTERM);
        fs::remove_dir_all(self.dir(0).join("data")).unwrap();
        self.start_in_order(&[2, 1, 0]);
        self.assert_no_loss();
    }
}

#[test]
fn a_node_on_disk_works_alone_and_others_join_it() {
    let mut cluster = WrittenCluster::alone(&["--backend", "file"], KEYS);
    let alone = cluster.nodes[0].status();
    assert!(alone["replication"] == "log" && alone["replicas"] == 3, "{alone:#}");
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        cluster.write(0, 100);
        cluster.end(0, signal);
        cluster.start_in_order(&[0]);
        cluster.assert_all();
    }
    cluster.under_load(|cluster| (0..2).for_each(|_| cluster.add()));
    cluster.assert_all();
}

#[test]
fn a_node_that_returns_gets_only_what_it_missed() {
    let mut cluster = WrittenCluster::of_three(INTERVAL, MANY_KEYS);
    let filled = |node: &Node| node.status()["here"]["filled_bytes"].as_u64().unwrap() as usize;
    assert!(filled(&cluster.nodes[2]) >= MANY_KEYS * 1000, "a full sync is counted");
    for signal in [libc::SIGTERM, libc::SIGKILL] {
        cluster.end(2, signal);
        cluster.write(0, MANY_KEYS / 100);
        cluster.start_in_order(&[2]);
        cluster.assert_no_loss();
        let bytes = filled(&cluster.nodes[2]);
        assert!(bytes <= MANY_KEYS * 1000 * 4 / 100, "{bytes} bytes after signal {signal}");
    }
}

fn end_all_and_move(flags: &[&str], signal: i32) -> WrittenCluster {
    let mut cluster = WrittenCluster::of_three(flags, KEYS);
    for order in [[2, 0, 1], [1, 2, 0]] {
        cluster.under_load(|cluster| {
            cluster.until_written();
            cluster.end_all(signal);
        });
        cluster.members.iter_mut().for_each(|member| *member = member.on_own_host());
        cluster.start_in_order(&order);
        cluster.assert_all();
    }
    cluster
}

#[test]
fn all_nodes_stop_and_return_in_any_order_at_new_addresses() {
    end_all_and_move(INTERVAL, libc::SIGTERM).assert_no_loss();
}

#[test]
fn all_nodes_are_killed_and_return_in_any_order_at_new_addresses() {
    end_all_and_move(FILE, libc::SIGKILL).assert_no_loss();
}

#[test]
fn with_an_interval_a_kill_of_all_nodes_loses_nothing_but_counts_as_a_possible_loss() {
    let cluster = end_all_and_move(INTERVAL, libc::SIGKILL);
    assert_ne!(cluster.nodes[0].status()["shards"]["losses"], 0);
    assert!(cluster.nodes.iter().any(|node| node.output().contains("may be lost")));
}

#[test]
fn all_nodes_return_from_snapshots_that_were_taken_under_load() {
    let mut cluster = WrittenCluster::of_three(FILE, KEYS);
    for signal in [libc::SIGKILL, libc::SIGTERM] {
        cluster.under_load(|cluster| {
            (0..3).for_each(|at| cluster.snapshot(at));
            cluster.end_all(signal);
        });
        cluster.start_in_order(&[1, 0, 2]);
        cluster.assert_no_loss();
    }
}

#[test]
fn a_torn_end_is_repaired() {
    WrittenCluster::of_three(FILE, KEYS).assert_repaired("the end of a log is incomplete", |dir| {
        change_log(dir, |bytes| bytes.truncate(bytes.len() - 7));
    });
}

#[test]
fn a_flipped_bit_is_repaired() {
    WrittenCluster::of_three(FILE, KEYS).assert_repaired("the data on disk is damaged", |dir| {
        change_log(dir, |bytes| bytes[5000] ^= 1);
    });
}

#[test]
fn a_damaged_layout_is_repaired() {
    WrittenCluster::of_three(FILE, 100).assert_repaired("layout is damaged", |dir| {
        let (path, text) = (dir.join("data/layout"), fs::read_to_string(dir.join("data/layout")).unwrap());
        fs::write(path, text.replace("has = notes", "has =")).unwrap();
    });
}

#[test]
fn a_damaged_list_of_shards_is_written_again() {
    let mut cluster = WrittenCluster::of_three(FILE, 10);
    cluster.end(2, libc::SIGTERM);
    let path = cluster.dir(2).join("data/shards");
    let damaged = fs::read_to_string(&path).unwrap().replace("cluster = ", "cluster = 0");
    fs::write(&path, &damaged).unwrap();
    cluster.start_in_order(&[2]);
    until_logged(&cluster.nodes[2], "the file `shards` is damaged");
    until("it is whole", || (!fs::read_to_string(&path).unwrap().contains("cluster = 0")).then_some(()));
    cluster.assert_no_loss();
}

/// Of two nodes only the first votes, so the second has no other copy of the map.
#[test]
fn a_member_that_has_lost_its_map_founds_no_second_cluster() {
    let mut cluster = WrittenCluster::alone(FILE, 10);
    cluster.add();
    cluster.end(1, libc::SIGTERM);
    let dir = cluster.dir(1);
    fs::write(dir.join("map"), "damage").unwrap();
    let flags = ["--peer-listen", &cluster.members[1].peer, "--dir", dir.to_str().unwrap(), "--shards", "32"];
    let ended = support::refused(&[&flags, FILE, &["--listen", "127.0.0.1:0", "--http", "none"]].concat());
    assert!(!ended.status.success() && ended.output.contains("set --seed"), "{}", ended.output);
    cluster.start_in_order(&[1]);
    cluster.assert_no_loss();
}

/// The files are from before a loss that an earlier process has seen. A later refill is no reason to remove them.
#[test]
fn files_that_are_set_aside_stay_once_a_loss_is_counted() {
    let mut cluster = WrittenCluster::of_three(INTERVAL, 10);
    let kept = cluster.dir(2).join("data/damaged");
    fs::create_dir(&kept).unwrap();
    cluster.end_all(libc::SIGKILL);
    cluster.start_in_order(&[0, 1, 2]);
    cluster.assert_all();
    assert_ne!(cluster.nodes[0].status()["shards"]["losses"], 0);
    cluster.end(2, libc::SIGTERM);
    fs::remove_file(files(&cluster.dir(2), "log").pop().expect("a log")).unwrap();
    cluster.start_in_order(&[2]);
    until_logged(&cluster.nodes[2], "the data on disk is damaged");
    cluster.assert_all();
    cluster.end(2, libc::SIGTERM);
    assert!(kept.join("2/layout").exists());
}

#[test]
fn a_missing_file_is_repaired() {
    WrittenCluster::of_three(FILE, KEYS).assert_repaired("the data on disk is damaged", |dir| {
        fs::remove_file(files(dir, "log").pop().expect("a log")).unwrap();
    });
}

#[test]
fn an_empty_data_directory_is_filled() {
    WrittenCluster::of_three(FILE, KEYS).assert_repaired("the data directory is empty", |dir| {
        fs::remove_dir_all(dir.join("data")).unwrap();
    });
}

#[test]
fn a_node_whose_whole_directory_is_gone_is_filled() {
    WrittenCluster::of_three(FILE, KEYS)
        .assert_repaired("a node is declared dead", |dir| fs::remove_dir_all(dir).unwrap());
}

#[test]
fn a_member_does_not_run_alone_in_its_directory() {
    let mut cluster = WrittenCluster::of_three(FILE, 10);
    cluster.end(2, libc::SIGTERM);
    let dir = cluster.dir(2);
    let alone =
        ["--peer-listen", "none", "--listen", "127.0.0.1:0", "--http", "none", "--shards", "32", "--backend", "file"];
    let ended = support::refused(&[&alone[..], &["--dir", dir.to_str().unwrap()]].concat());
    assert!(!ended.status.success() && ended.output.contains("a cluster with several copies"), "{}", ended.output);
    cluster.start_in_order(&[2]);
    cluster.until_safe();
    cluster.assert_all();
}

#[test]
fn an_old_directory_is_brought_up_to_date() {
    let mut cluster = WrittenCluster::of_three(FILE, KEYS);
    let old = cluster.folder.join("old");
    cluster.end(2, libc::SIGTERM);
    assert!(Command::new("cp").arg("-a").args([&cluster.dir(2), &old]).status().unwrap().success());
    cluster.start_in_order(&[2]);
    cluster.write(2, KEYS / 2);
    cluster.assert_repaired("directory is old", |dir| {
        fs::remove_dir_all(dir).unwrap();
        fs::rename(&old, dir).unwrap();
    });
}

#[test]
fn damaged_cold_values_are_repaired() {
    let mut cluster = WrittenCluster::of_three(TIERED, MANY_KEYS);
    // Until a snapshot, cold values may wait in a buffer.
    cluster.snapshot(2);
    cluster.under_load(|cluster| {
        let mut client = cluster.nodes[2].connect();
        assert_eq!(client.call(&["CLIENT", "CONSISTENCY", "one"]), Reply::ok());
        let path = files(&cluster.dir(2), "cold").pop().expect("values are on disk");
        let file = fs::File::options().write(true).open(path).unwrap();
        for at in (5000..file.metadata().unwrap().len()).step_by(20_000) {
            file.write_all_at(b"damage", at).unwrap();
        }
        until("the node meets the damage", || {
            let replies = for_keys(&mut client, &Vec::from_iter(0..MANY_KEYS), |key| format!("GET k{key}"));
            assert!(replies.iter().all(|reply| reply.is_error() || reply.bytes().iter().all(u8::is_ascii_digit)));
            cluster.nodes[2].output().contains("cannot be read").then_some(())
        });
    });
    cluster.assert_no_loss();
}

#[test]
fn three_copies_hold_more_data_than_memory() {
    let mut cluster = WrittenCluster::of_three(TIERED, MANY_KEYS);
    // Each replica must fetch the beginning of a value from its disk.
    let (mut client, keys) = (cluster.nodes[1].connect(), Vec::from_iter(0..MANY_KEYS));
    insist(&cluster.nodes[0], MANY_KEYS, |key| format!("SET k{key} {}", &value(key, 9)[..900]));
    let lengths = for_keys(&mut client, &keys, |key| format!("APPEND k{key} {}", &value(key, 9)[900..]));
    assert_eq!(lengths.iter().find(|length| **length != Reply::Integer(1000)), None);
    cluster.rounds.fill(9);
    cluster.assert_no_loss();
    (0..3).for_each(|at| cluster.snapshot(at));
    assert!((0..3).all(|at| !files(&cluster.dir(at), "cold").is_empty()));
    cluster.assert_repaired("the data directory is empty", |dir| fs::remove_dir_all(dir.join("data")).unwrap());
}

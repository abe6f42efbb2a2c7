//! Full disks and full memory are states that a cluster can leave: reads go on, a refusal names the full node, removals
//! reach every replica, and data that has fitted fits again.

use super::*;
use crate::support::resp::{ask, text};

const NO_HISTORY: &[&str] = &["--backend", "file", "--keep-history", "0"];

/// The file system of a node's directory.
struct OwnDisk(PathBuf);

impl OwnDisk {
    fn mount(&self, options: &str) {
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.0).status();
        assert!(status.is_ok_and(|status| status.success()), "a tmpfs cannot be mounted with {options}");
    }

    /// Another program takes every free byte.
    fn fill(&self) {
        let disk = rustix::fs::statvfs(&self.0).unwrap();
        self.mount(&format!("remount,size={}", (disk.f_blocks - disk.f_bfree) * disk.f_frsize + (4 << 20)));
        let mut other = fs::File::create(self.0.join("other")).unwrap();
        while other.write_all(&[0; 1 << 16]).is_ok() {}
    }
}

impl Drop for OwnDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Three nodes, of which the last two have disks of their own.
fn with_own_disks() -> (WrittenCluster, [OwnDisk; 2]) {
    let mut cluster = WrittenCluster::alone(NO_HISTORY, 100);
    let disks = [1, 2].map(|at| {
        let disk = OwnDisk(cluster.dir(at));
        fs::create_dir_all(&disk.0).unwrap();
        disk.mount("size=1g");
        cluster.add();
        disk
    });
    (cluster, disks)
}

fn info(node: &Node, section: &str, name: &str) -> usize {
    let all = text(&ask(&mut node.connect(), &format!("INFO {section}")));
    let rest = all.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
    rest.split(',').next().and_then(|number| number.parse().ok()).expect("a number")
}

fn until_holds(node: &Node, keys: usize) {
    until(&format!("the node holds {keys} keys"), || (info(node, "keyspace", "db0:keys=") == keys).then_some(()));
}

/// Waits until each of a hundred writes through this node is refused with the code, in the name of one of `full`.
fn until_refused(node: &Node, line: &str, code: &str, full: &[support::Member]) {
    let is_named = |reply: &Reply| {
        reply.is_error() && text(reply).contains(code) && full.iter().any(|member| text(reply).contains(&member.peer))
    };
    let keys = Vec::from_iter(0..100);
    until(&format!("{line} gets {code}"), || {
        let replies = for_keys(&mut node.connect(), &keys, |key| line.replace('#', &format!("{{k{key}}}new")));
        replies.iter().all(is_named).then_some(())
    });
}

/// Fills the log of the last node with 24 MB, which the others take.
fn leave_behind(cluster: &WrittenCluster, disk: &OwnDisk) {
    disk.fill();
    until_logged(&cluster.nodes[2], "the disk is nearly full");
    insist(&cluster.nodes[0], 400, |key| format!("SET long{} {}", key % 100, "v".repeat(60_000)));
}

#[test]
#[ignore = "needs the right to mount"]
fn two_full_disks_refuse_writes_at_once_and_take_reads_and_removals() {
    let (mut cluster, disks) = with_own_disks();
    disks.iter().for_each(OwnDisk::fill);
    for node in &cluster.nodes {
        until_refused(node, "SET # v", "MISCONF", &cluster.members[1..]);
    }
    until_refused(
        &cluster.nodes[0],
        "EVAL return(redis.call('SET',KEYS[1],'v')) 1 #",
        "MISCONF",
        &cluster.members[1..],
    );
    insist(&cluster.nodes[0], 100, |key| format!("DEL {{k{key}}}new"));
    cluster.assert_all();
    insist(&cluster.nodes[0], 40, |key| format!("DEL k{key}"));
    cluster.nodes.iter().for_each(|node| until_holds(node, 60));
    insist(&cluster.nodes[1], 1, |_| "FLUSHALL".into());
    cluster.nodes.iter().for_each(|node| until_holds(node, 0));
    disks[0].mount("remount,size=1g");
    cluster.write(0, 100);
}

#[test]
#[ignore = "needs the right to mount"]
fn a_replica_that_is_left_behind_gets_removals_and_catches_up_when_it_has_room() {
    let (mut cluster, disks) = with_own_disks();
    leave_behind(&cluster, &disks[1]);
    insist(&cluster.nodes[0], 100, |key| format!("DEL long{key}"));
    insist(&cluster.nodes[0], 40, |key| format!("DEL k{key}"));
    until_holds(&cluster.nodes[2], 60);
    insist(&cluster.nodes[0], 1, |_| "FLUSHALL".into());
    until_holds(&cluster.nodes[2], 0);
    cluster.write(0, 100);
    disks[1].mount("remount,size=1g");
    until_holds(&cluster.nodes[2], 100);
    cluster.assert_all();
}

#[test]
#[ignore = "needs the right to mount"]
fn reads_go_on_when_one_replica_is_left_behind_and_another_dies() {
    let (mut cluster, disks) = with_own_disks();
    leave_behind(&cluster, &disks[1]);
    cluster.end(1, libc::SIGKILL);
    until_refused(&cluster.nodes[0], "SET # v", "MISCONF", &cluster.members[2..]);
    for node in [0, 2].map(|at| &cluster.nodes[at]) {
        let values = insist(node, 100, |key| format!("GET k{key}"));
        assert!((0..100).all(|key| values[key] == Reply::bulk(value(key, cluster.rounds[key]))));
    }
}

#[test]
fn hashes_that_fill_the_memory_fit_again_after_a_restart_and_a_refusal_names_the_fullest_node() {
    const LIMIT: usize = 6 << 20;
    let mut cluster = WrittenCluster::of_three(&["--maxmemory", "6mb", "--backlog-size", "64kb"], 1);
    let (mut client, keys) = (cluster.nodes[0].connect(), Vec::from_iter(0..24));
    let fields = |round: usize| (0..20).map(|at| format!(" {round}.{at} {}", "v".repeat(200))).collect::<String>();
    for round in (0..).take_while(|_| info(&cluster.nodes[2], "memory", "used_memory:") < LIMIT / 100 * 97) {
        let replies = for_keys(&mut client, &keys, |key| format!("HSET hash{key}{}", fields(round)));
        if replies.iter().all(|reply| reply.is_error() && text(reply).starts_with("OOM")) {
            break;
        }
    }
    let before = info(&cluster.nodes[2], "memory", "used_memory:");
    cluster.end(2, libc::SIGTERM);
    cluster.nodes[2] = cluster.begin(2);
    cluster.until_safe();
    let after = info(&cluster.nodes[2], "memory", "used_memory:");
    assert!(after <= before, "{before} bytes, then {after}");

    assert_eq!(ask(&mut cluster.nodes[2].connect(), "CONFIG SET node-maxmemory 3mb"), Reply::ok());
    for line in [
        "SET # v",
        "SADD # v",
        "EVAL return(redis.call('SET',KEYS[1],'v')) 1 #",
        "MSET # v other v",
        "EVAL return(redis.call('SADD',KEYS[1],'v')) 2 #set other",
    ] {
        until_refused(&cluster.nodes[0], line, "OOM command not allowed", &cluster.members[2..]);
    }
}

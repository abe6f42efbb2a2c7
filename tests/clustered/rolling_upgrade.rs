//! A running cluster of a release upgrades node by node, under writes, and loses none of them.
//!
//! It can go back until `admin upgrade`; afterwards the release is refused.
//!
//! `GRIDKV_RELEASES` names a folder with the `gridkv-node` of each release, under the release's name.
//! `scripts/test-long` builds them.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use crate::support::dialogue::flat;
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Member, Node, RaiseOnDrop, Scratch, node_binary, until};
use gridkv_cluster::map::{HIGHEST_VERSION, Map};
use gridkv_cluster::register::slots::{self, Slot};
use serde_json::Value;

const KEYS: usize = 1000;
const TOO_OLD: &str = "the cluster has version 10, and this node's program speaks only version";

/// Members whose seed is the first. They keep their ports and directories with either program.
fn plan(cores: &[usize], flags: &[&str]) -> Vec<Member> {
    let cluster = Cluster::plan(cores.len(), flags);
    let first = cluster.members[0].peer.clone();
    let planned = |n: usize, member: &Member| {
        let member = member.patient().with_fixed_ports().with_cores(cores[n]);
        if n == 0 { member } else { member.with(&["--seed", &first]) }
    };
    cluster.each_member(planned).members
}

/// A member that starts only once.
fn without_dir(flags: &[&str]) -> Member {
    Member::new(flags).patient().without_dir()
}

/// Unless a flag says otherwise, the new program asks for the log. That must not harm a cluster with the release.
fn begin(member: &Member, program: &Path) -> Node {
    let mut command = member.command(program, &[]);
    command.envs((program == node_binary()).then_some(("GRIDKV_REPLICATION", "log")));
    member.spawn(command)
}

fn start(member: &Member, program: &Path) -> Node {
    let mut node = begin(member, program);
    node.until_ready();
    node
}

fn start_all(members: &[Member], program: &Path) -> Vec<Node> {
    members.iter().map(|member| start(member, program)).collect()
}

/// Runs this program's `admin` at a node. Returns what it prints, as an error if it fails.
fn admin(node: &Node, words: &[&str]) -> Result<String, String> {
    node.admin(words).result()
}

/// Waits for a node that must fail with this reason.
fn assert_refused(mut node: Node, reason: &str) {
    assert!(!node.wait().success() && node.output().contains(reason), "{reason:?} is missing");
}

fn program_of(release: &str) -> PathBuf {
    let folder = std::env::var_os("GRIDKV_RELEASES").expect("GRIDKV_RELEASES names the folder with the programs");
    let program = Path::new(&folder).join(release);
    assert!(program.is_file(), "{} is missing: `scripts/test-long upgrade` builds it", program.display());
    program
}

fn until_whole(nodes: &[Node]) {
    for node in nodes {
        until("all copies of every shard, and any node may stop", || {
            let status = node.status();
            let is_whole = ["degraded", "moving", "filling"].iter().all(|what| status["shards"][what] == 0);
            (is_whole && status["members"]["alive"] == nodes.len() && node.http_get("/safe-to-restart")?.0 == 200)
                .then_some(())
        });
    }
}

/// For each key, this command with the key behind its name, in the key's database.
fn for_keys(node: &Node, words: impl Fn(usize) -> String) -> Vec<Reply> {
    let commands = (0..KEYS).flat_map(|key| [format!("SELECT {}", key % 16), words(key)]);
    let commands: Vec<_> = commands.map(|command| command.split(' ').map(Vec::from).collect()).collect();
    node.connect().pipeline(&commands).into_iter().skip(1).step_by(2).collect()
}

/// Commands that add 1 to the counter `KEY`, and answer with the sum.
const OF_STRING: &[&[&str]] = &[&["INCR", "KEY"]];
const OF_HASH: &[&[&str]] = &[
    &["HINCRBY", "KEY", "count", "1"],
    &["EVAL", "return redis.call('hincrby', KEYS[1], 'count', 1)", "1", "KEY"],
    &["FCALL", "count", "1", "KEY"],
];
/// The script also counts in a key of another shard, and fails if only one of the two was ever written.
const OF_TWINS: &[&[&str]] = &[&[
    "EVAL",
    "local sum = redis.call('incr', KEYS[1]) assert(sum == redis.call('incr', 'twin:' .. KEYS[1])) return sum",
    "1",
    "KEY",
]];

/// Increments a counter through one node, with each command in turn. Each increment is done at most once, and an
/// acknowledged one exactly once. The nodes must outlive it, because it takes `CLUSTERDOWN` for a failure.
fn count(member: &Member, commands: &[&[&str]], acknowledged: &AtomicI64, is_over: &AtomicBool) {
    let (key, mut client, mut unknown) = (format!("counter:{}", member.resp()), None, 0);
    let mut commands = commands.iter().cycle();
    while !is_over.load(Ordering::Relaxed) {
        let Some(open) = &mut client else {
            let is_up = || TcpStream::connect(member.resp()).is_ok();
            until("the node is back", || (is_over.load(Ordering::Relaxed) || is_up()).then_some(()));
            client = Client::try_connect(member.resp()).ok();
            continue;
        };
        let words = commands.next().unwrap().iter().map(|&word| if word == "KEY" { &key } else { word });
        match open.try_call(&Vec::from_iter(words)) {
            Some(Reply::Integer(now)) => {
                let last = acknowledged.swap(now, Ordering::Relaxed);
                assert!((last + 1..=last + 1 + unknown).contains(&now), "{key}: {now} after {last}");
                unknown = 0;
            }
            Some(Reply::Error(text)) if text.starts_with("UNKNOWN") => unknown += 1,
            // A node in memory gets the functions when its first link is up.
            Some(Reply::Error(text)) if text == "ERR Function not found" => {}
            // A core of 1152e539 says so until it has its first map.
            Some(Reply::Error(text)) if text.starts_with("ERR a leaderless cluster runs no script") => {}
            Some(Reply::Error(text)) => assert!(text.starts_with("TRYAGAIN") || text.starts_with("LOADING"), "{text}"),
            Some(reply) => panic!("{reply:?}"),
            None => (client, unknown) = (None, unknown + 1),
        }
    }
}

/// Asserts that each node has all keys, and takes the writes of its counter.
fn assert_nothing_lost(nodes: &[Node], counters: &[AtomicI64]) {
    until_whole(nodes);
    for (node, counter) in nodes.iter().zip(counters) {
        let wanted = counter.load(Ordering::Relaxed) + 20;
        until("each node takes writes", || (counter.load(Ordering::Relaxed) >= wanted).then_some(()));
        let values = (0..KEYS).map(|key| Reply::bulk(format!("v{key}")));
        assert!(for_keys(node, |key| format!("GET k{key}")).into_iter().eq(values));
    }
}

fn stop(node: &mut Node) {
    node.signal(libc::SIGTERM);
    assert!(node.wait().success());
}

fn upgrade(size: usize, has_secret: bool) {
    let released = program_of("a327891");
    let dir = Scratch::new("upgrade");
    let secret = dir.join("secret");
    fs::write(&secret, Command::new(&released).arg("secret").output().expect("the release runs").stdout).unwrap();
    let flags: &[&str] = if has_secret { &["--secret-file", secret.to_str().unwrap()] } else { &[] };
    let mut members = plan(&Vec::from_iter((0..=size).map(|n| 1 + n % 2)), flags);
    let newcomer = members.pop().unwrap();
    let mut nodes = start_all(&members, &released);
    until_whole(&nodes);
    let expiry = |key: usize| 4_102_444_800_000 + key as i64;
    let written = for_keys(&nodes[0], |key| format!("SET k{key} v{key} PXAT {}", expiry(key)));
    assert!(written.iter().all(|reply| *reply == Reply::ok()));

    let counters: Vec<AtomicI64> = members.iter().map(|_| AtomicI64::new(0)).collect();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        for (member, counter) in members.iter().zip(&counters) {
            scope.spawn(|| count(member, OF_STRING, counter, &is_over));
        }
        // All nodes also go back once, so that the release reads the files and the copies of this version.
        for (round, program) in [node_binary(), &released, node_binary()].into_iter().enumerate() {
            for n in 0..size {
                if round == 0 && n == size - 1 {
                    let refusal = admin(&nodes[0], &["upgrade"]).unwrap_err();
                    assert!(refusal.contains("an older program runs on member ") && refusal.contains(&members[n].peer));
                    assert!(admin(&nodes[n], &["upgrade"]).unwrap_err().contains("runs an older program"));
                }
                stop(&mut nodes[n]);
                nodes[n] = start(&members[n], program);
                assert_nothing_lost(&nodes, &counters);
            }
        }
        assert!(nodes.iter().all(|node| node.status()["version"] == 6));
        admin(&nodes[size - 1], &["upgrade"]).unwrap();
        for node in &nodes {
            until("each node has the version", || (node.status()["version"] == HIGHEST_VERSION).then_some(()));
            assert_eq!(node.status()["replication"], "leaderless");
        }
        assert_refused(begin(&newcomer, &released), TOO_OLD);
        assert_nothing_lost(&nodes, &counters);
        for n in 0..size {
            stop(&mut nodes[n]);
            assert_refused(begin(&members[n], &released), "identity");
            nodes[n] = start(&members[n], node_binary());
            assert_nothing_lost(&nodes, &counters);
        }
        let expiries = (0..KEYS).map(|key| Reply::Integer(expiry(key)));
        assert!(for_keys(&nodes[0], |key| format!("PEXPIRETIME k{key}")).into_iter().eq(expiries));
    });
}

#[test]
#[ignore = "needs the programs of the releases"]
fn two_nodes_upgrade_node_by_node() {
    upgrade(2, false);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn three_nodes_upgrade_node_by_node() {
    upgrade(3, false);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn five_nodes_upgrade_node_by_node() {
    upgrade(5, false);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_with_a_secret_upgrades_node_by_node() {
    upgrade(3, true);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_on_disk_with_one_copy_upgrades_and_grows_to_three() {
    let released = program_of("a327891");
    let members = plan(&[1, 2, 1], &["--backend", "file", "--replicas", "1"]);
    let until_all = |nodes: &[Node], what: &str, is_so: &dyn Fn(&Value) -> bool| {
        for node in nodes {
            until(what, || {
                let status = node.status();
                let rests = ["degraded", "blocked", "moving", "filling"].iter().all(|of| status["shards"][of] == 0);
                (rests && status["members"]["alive"] == 3 && is_so(&status)).then_some(())
            });
        }
    };
    let assert_keys = |node: &Node| {
        let values = Vec::from_iter((0..KEYS).map(|key| Reply::bulk(format!("v{key}"))));
        let read = || Some(for_keys(node, |key| format!("GET k{key}")));
        assert!(until("every key is served", || read().filter(|all| !all.iter().any(Reply::is_error))) == values);
    };
    let (counter, is_over) = (AtomicI64::new(0), AtomicBool::new(false));
    let until_counted = || {
        let wanted = counter.load(Ordering::Relaxed) + 20;
        until("the cluster takes writes", || (counter.load(Ordering::Relaxed) >= wanted).then_some(()));
    };
    let mut nodes = start_all(&members, &released);
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        until_all(&nodes, "the shards are spread", &|status| status["here"]["copies"].as_u64() >= Some(10));
        assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));
        scope.spawn(|| count(&members[0], OF_STRING, &counter, &is_over));
        for (node, member) in nodes.iter_mut().zip(&members) {
            stop(node);
            *node = start(member, node_binary());
            assert_keys(node);
            until_counted();
        }
        until_all(&nodes, "all nodes are back", &|_| true);
        admin(&nodes[0], &["upgrade"]).unwrap();
        until_all(&nodes, "each node has the version", &|status| status["version"] == HIGHEST_VERSION);
        admin(&nodes[1], &["replication", "log"]).unwrap();
        until_all(&nodes, "each node has the log", &|status| status["replication"] == "log");
        until_counted();
        assert_eq!(nodes[2].connect().call(&["CLUSTER", "GRIDKV", "REPLICAS", "3"]), Reply::ok());
        let has_all = |status: &Value| status["replicas"] == 3 && status["here"]["copies"] == 32;
        until_all(&nodes, "each node has every shard", &has_all);
        // Any two nodes have all data, and the third gets it back from them.
        for n in 0..3 {
            until_whole(&nodes);
            stop(&mut nodes[n]);
            assert_keys(&nodes[(n + 1) % 3]);
            fs::remove_dir_all(members[n].dir.join("data")).unwrap();
            nodes[n] = start(&members[n], node_binary());
            until_all(&nodes, "each node has every shard again", &has_all);
            until_counted();
        }
        assert_keys(&nodes[2]);
        assert_eq!(nodes[0].status()["shards"]["losses"], 0);
    });
}

/// Leaves a stopped node that is alone so many numbers for lives, as if it had started very often.
fn leave_numbers(dir: &Path, numbers: u16) {
    let [a, b] = ["voter.a", "voter.b"].map(|slot| fs::read(dir.join(slot)).unwrap());
    let mut voter = slots::recover(&a, &b).unwrap().expect("it has voted");
    let (_, value) = voter.state.accepted.as_mut().expect("it has accepted a map");
    let map = Map::decode(value).unwrap();
    *value = Map { epoch: map.epoch + 400_000, next_no: u16::MAX - numbers, ..map }.encode();
    let slot = if Slot::of(voter.generation) == Slot::A { "voter.a" } else { "voter.b" };
    fs::write(dir.join(slot), slots::encode_slot(voter.generation, &voter.state)).unwrap();
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_that_has_used_all_numbers_for_lives_upgrades_node_by_node() {
    let (released, members) = (program_of("1152e539"), plan(&[1, 2, 1], &["--backend", "file"]));
    stop(&mut start(&members[0], &released));
    leave_numbers(&members[0].dir, 3);
    let mut nodes = start_all(&members, &released);
    until_whole(&nodes);
    assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));
    stop(&mut nodes[2]);
    assert_refused(begin(&members[2], &released), "which is the most");
    nodes[2] = start(&members[2], node_binary());

    let (counters, is_over) = ([(); 3].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        for (member, counter) in members.iter().zip(&counters) {
            scope.spawn(|| count(member, OF_STRING, counter, &is_over));
        }
        for (step, n) in [1, 0, 2].into_iter().enumerate() {
            assert_nothing_lost(&nodes, &counters);
            if step == 2 {
                admin(&nodes[0], &["upgrade"]).unwrap();
            }
            stop(&mut nodes[n]);
            nodes[n] = start(&members[n], node_binary());
        }
        assert_nothing_lost(&nodes, &counters);
    });
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_bootstrap_with_the_release_gives_version_6() {
    let nodes = bootstrap_with("a327891");
    assert_eq!(nodes[0].status()["version"], 6);
    assert!(nodes[2].output().contains("this node's setting, log, has no effect"));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_bootstrap_with_1152e539_gives_version_7() {
    assert_eq!(bootstrap_with("1152e539")[0].status()["version"], 7);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_bootstrap_with_a99fcc0a_gives_version_8() {
    assert_eq!(bootstrap_with("a99fcc0a")[0].status()["version"], 8);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_bootstrap_with_34661fe2_gives_version_9() {
    assert_eq!(bootstrap_with("34661fe2")[0].status()["version"], 9);
}

/// Three nodes that start together, of which the second runs a release.
fn bootstrap_with(release: &str) -> [Node; 3] {
    let released = program_of(release);
    let members = [(); 3].map(|()| without_dir(&["--expect-nodes", "3"]));
    let seeds = members.each_ref().map(|member| member.peer.as_str()).join(",");
    let programs = [node_binary(), &released, node_binary()];
    let mut nodes = [0, 1, 2].map(|n| begin(&members[n].with(&["--seed", &seeds]), programs[n]));
    nodes.iter_mut().for_each(Node::until_ready);
    until_whole(&nodes);
    nodes
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_node_that_is_alone_with_the_log_refuses_the_release() {
    let released = program_of("a327891");
    let first = without_dir(&[]);
    let node = start(&first, node_binary());
    assert_refused(begin(&without_dir(&["--seed", &first.peer]), &released), TOO_OLD);
    assert_refused(begin(&without_dir(&["--seed", &first.peer, "--expect-nodes", "2"]), &released), TOO_OLD);
    assert_eq!(node.status()["members"]["present"], 1);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_node_of_the_release_that_was_removed_while_it_stood_still_ends_with_the_reason() {
    ["a327891", "1152e539"].into_iter().for_each(remove_while_frozen);
}

fn remove_while_frozen(release: &str) {
    let released = program_of(release);
    let first = without_dir(&["--replication", "leaderless"]);
    let second = without_dir(&["--seed", &first.peer]);
    let nodes = [start(&first, node_binary()), start(&second, &released)];
    until_whole(&nodes);
    let [founder, old] = nodes;
    old.signal(libc::SIGSTOP);
    let refusal = admin(&founder, &["upgrade"]).unwrap_err();
    assert!(refusal.contains(&format!("no answer from member 2 ({})", second.peer)), "{refusal}");
    until("the member is removed", || admin(&founder, &["remove", "2"]).ok());
    admin(&founder, &["upgrade"]).unwrap();
    old.signal(libc::SIGCONT);
    assert_refused(old, TOO_OLD);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_shutdown_names_the_nodes_of_the_release_which_it_cannot_stop() {
    let released = program_of("a327891");
    let first = without_dir(&[]);
    let new = || start(&without_dir(&["--seed", &first.peer]), node_binary());
    let mut nodes = [start(&first, &released), new(), new()];
    until_whole(&nodes);
    for node in &nodes {
        let said = admin(node, &["shutdown", "--yes"]).unwrap_err();
        assert!(said.contains("older program"), "{said}");
    }
    let said = admin(&nodes[1], &["shutdown", "--force"]).unwrap();
    assert!(said.contains(&format!("these may still run: {} (older program)", first.peer)), "{said}");
    assert!(nodes[1].wait().success() && nodes[2].wait().success());
    nodes[0].assert_well();
    assert_eq!(nodes[0].connect().try_call(&["SHUTDOWN", "NOW"]), None);
    assert!(nodes[0].wait().success());
}

/// For each type: a command that adds the element `N` to a collection, and the one that counts its elements.
const COLLECTIONS: [(&str, &str); 5] = [
    ("HSET hash N N", "HLEN hash"),
    ("RPUSH list N", "LLEN list"),
    ("SADD set member:N", "SCARD set"),
    ("ZADD zset N N", "ZCARD zset"),
    ("XADD stream N-1 field N", "XLEN stream"),
];

/// Writes the next element of each collection, in a transaction with `WATCH` for the odd ones.
fn add_elements(client: &mut Client, elements: &mut i64) {
    *elements += 1;
    for (add, _) in COLLECTIONS {
        let (add, key) = (add.replace('N', &elements.to_string()), add.split(' ').nth(1).unwrap());
        let watched = [&format!("WATCH {key}"), "MULTI", &add, "EXEC"];
        for line in if *elements % 2 == 1 { &watched[..] } else { &watched[2..3] } {
            let reply = ask(client, line);
            assert!(!reply.is_error() && reply != Reply::Null, "{line}: {reply:?}");
        }
    }
}

/// Loads the function of `OF_HASH`, and the function `edition`, which answers with this number.
fn load_functions(node: &Node, edition: i64) {
    let code = format!(
        "#!lua name=upgrade\n\
         redis.register_function('count', function(keys) return redis.call('hincrby', keys[1], 'count', 1) end)\n\
         redis.register_function('edition', function() return {edition} end)"
    );
    assert_eq!(node.connect().call(&["FUNCTION", "LOAD", "REPLACE", &code]), Reply::bulk("upgrade"));
}

/// Asserts that what is sent to each node reaches all others: collections, functions and messages.
fn assert_all_agree(nodes: &[Node], elements: &mut i64) {
    for sender in nodes {
        let mut subscribers = Vec::from_iter(nodes.iter().map(Node::connect));
        subscribers.iter_mut().for_each(|subscriber| _ = ask(subscriber, "SUBSCRIBE news"));
        add_elements(&mut sender.connect(), elements);
        load_functions(sender, *elements);
        assert_eq!(ask(&mut sender.connect(), "PUBLISH news text"), Reply::Integer(nodes.len() as i64));
        for (mut client, mut subscriber) in nodes.iter().map(Node::connect).zip(subscribers) {
            for (_, length) in COLLECTIONS {
                assert_eq!(ask(&mut client, length), Reply::Integer(*elements), "{length}");
            }
            assert_eq!(ask(&mut client, "FCALL edition 0"), Reply::Integer(*elements));
            assert_eq!(ask(&mut client, "KEYS zse?"), Reply::Array(vec![Reply::bulk("zset")]));
            assert_eq!(subscriber.receive().elements()[2], Reply::bulk("text"));
            ask(&mut subscriber, "UNSUBSCRIBE");
        }
    }
}

/// Three nodes of 1152e539 get this program, go back, and get it again. At each step both programs work together.
fn upgrade_from_1152e539(flags: &[&str]) {
    let (released, has_log, is_on_disk) = (program_of("1152e539"), flags.contains(&"log"), flags.contains(&"file"));
    let members = plan(&[1, 2, 1], flags);
    let (counters, is_over, mut elements) = ([0; 3].map(AtomicI64::new), AtomicBool::new(false), 0);
    let mut nodes = start_all(&members, &released);
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        until_whole(&nodes);
        assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));
        if has_log {
            load_functions(&nodes[0], 0);
            // Collections take their large form above 128 elements, and the upgrade begins just below.
            let mut client = nodes[0].connect();
            (0..120).for_each(|_| add_elements(&mut client, &mut elements));
        }
        for (member, counter) in members.iter().zip(&counters) {
            scope.spawn(|| count(member, if has_log { OF_HASH } else { OF_STRING }, counter, &is_over));
        }
        for (round, program) in [node_binary(), &released, node_binary()].into_iter().enumerate() {
            // A leaderless cluster goes to this program and back at version 6, and then again at version 7.
            if round == 2 && !has_log {
                assert_eq!(nodes[0].connect().call(&["CLUSTER", "GRIDKV", "UPGRADE"]), Reply::Integer(7));
            }
            for n in 0..3 {
                stop(&mut nodes[n]);
                nodes[n] = start(&members[n], program);
                assert_nothing_lost(&nodes, &counters);
                assert_eq!(nodes[n].status()["version"], if has_log || round > 1 { 7 } else { 6 });
                if has_log {
                    assert_all_agree(&nodes, &mut elements);
                    let refused = ask(&mut nodes[n].connect(), "MSETNX a 1 b 2");
                    assert!(matches!(refused, Reply::Error(text) if text.starts_with("CROSSSLOT")));
                    assert_eq!(ask(&mut nodes[n].connect(), "MSET k1 v1 k2 v2 k3 v3"), Reply::ok());
                }
                if is_on_disk {
                    admin(&nodes[n], &["backup", &format!("step-{round}-{n}")]).unwrap();
                }
            }
        }
        admin(&nodes[0], &["upgrade"]).unwrap();
        for n in 0..3 {
            until("each node has the version", || (nodes[n].status()["version"] == HIGHEST_VERSION).then_some(()));
            stop(&mut nodes[n]);
            nodes[n] = start(&members[n], node_binary());
            assert_nothing_lost(&nodes, &counters);
            if has_log {
                assert_all_agree(&nodes, &mut elements);
                for line in ["RENAME k1 rule:k1", "RENAME rule:k1 other", "RENAME other k1"] {
                    assert_eq!(ask(&mut nodes[n].connect(), line), Reply::ok(), "{line}");
                }
            }
        }
        let rules = flags.iter().skip_while(|flag| **flag != "--together").copied();
        let flags = Vec::from_iter(["--seed", &members[0].peer].into_iter().chain(rules));
        let newcomer = without_dir(&flags);
        assert_refused(begin(&newcomer, &released), TOO_OLD);
    });
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_leaderless_cluster_of_1152e539_upgrades_and_goes_back() {
    upgrade_from_1152e539(&["--replication", "leaderless"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_1152e539_with_the_log_in_memory_upgrades_and_goes_back() {
    upgrade_from_1152e539(&["--replication", "log"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_1152e539_with_the_log_on_disk_upgrades_and_goes_back() {
    upgrade_from_1152e539(&["--replication", "log", "--backend", "file", "--together", "rule: counter:"]);
}

/// Three nodes of 1152e539 with the log, and their members.
fn three_of_1152e539() -> (Vec<Member>, Vec<Node>) {
    let members = plan(&[1; 3], &["--replication", "log"]);
    let nodes = start_all(&members, &program_of("1152e539"));
    until_whole(&nodes);
    (members, nodes)
}

fn replace_program(nodes: &mut [Node], members: &[Member], n: usize) {
    stop(&mut nodes[n]);
    nodes[n] = start(&members[n], node_binary());
    until_whole(nodes);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn commands_that_1152e539_does_not_know_wait_for_the_upgrade() {
    let (members, mut nodes) = three_of_1152e539();
    replace_program(&mut nodes, &members, 0);
    let lines = [
        "XADD KEY ACKED MAXLEN 5 * a b",
        "XADD KEY NOMKSTREAM MAXLEN ~ 5 LIMIT 9 keepref * a b",
        "XTRIM KEY MAXLEN 0 DELREF",
        "XDELEX KEY IDS 1 1-1",
        "XACKDEL KEY g IDS 1 1-1",
        "RESTORE-ASKING KEY 0 payload REPLACE",
        "JSON.SET json:KEY $ 1",
        "BF.ADD bloom:KEY a",
    ];
    let replies = |node: &Node, key: &str| {
        let (client, mut replies) = (&mut node.connect(), Vec::new());
        for line in lines.map(|line| line.replace("KEY", key)) {
            replies.push(ask(client, &line));
            replies.extend(["MULTI", &line, "EXEC"].map(|line| ask(client, line)).into_iter().skip(2));
        }
        replies
    };
    let names_upgrade = |reply: &Reply| reply.is_error() && text(reply).contains("admin upgrade");
    for key in ["acked", "b", "c", "d", "e", "f"] {
        assert_eq!(ask(&mut nodes[0].connect(), &format!("XADD {key} MAXLEN 5 1-1 acked delref")), Reply::bulk("1-1"));
        let replies = replies(&nodes[0], key);
        assert!(replies.iter().all(names_upgrade), "{replies:?}");
    }
    (1..3).for_each(|n| replace_program(&mut nodes, &members, n));
    // The release can still come back, so no script may store a type that it lacks.
    let script = "EVAL return(redis.call('JSON.SET',KEYS[1],'$','1')) 1 scripted";
    assert!(names_upgrade(&ask(&mut nodes[0].connect(), script)));
    admin(&nodes[0], &["upgrade"]).unwrap();
    until("they run", || (!replies(&nodes[0], "b").iter().any(names_upgrade)).then_some(()));
    assert_eq!(ask(&mut nodes[0].connect(), "XDELEX c IDS 1 1-1").elements(), [Reply::Integer(1)]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn each_node_of_1152e539_keeps_its_own_users_and_settings_until_they_are_shared() {
    let (members, mut nodes) = three_of_1152e539();
    let each = |nodes: &[Node], line: &str| Vec::from_iter(nodes.iter().map(|node| ask(&mut node.connect(), line)));
    let knows = |nodes: &[Node], user: &str| {
        Vec::from_iter(each(nodes, &format!("AUTH {user} sesame")).iter().map(|reply| *reply == Reply::ok()))
    };
    let lengths = |nodes: &[Node]| {
        Vec::from_iter(each(nodes, "CONFIG GET slowlog-max-len").iter().map(|reply| text(&reply.elements()[1])))
    };
    let assert_own = |nodes: &[Node], user: &str, length: i64| {
        for line in [format!("ACL SETUSER {user} on >sesame"), format!("CONFIG SET slowlog-max-len {length}")] {
            assert_eq!(ask(&mut nodes[0].connect(), &line), Reply::ok());
        }
        assert_eq!(knows(nodes, user), [true, false, false]);
        assert_eq!(lengths(nodes), [&length.to_string(), "128", "128"]);
        assert_eq!(ask(&mut nodes[0].connect(), &format!("CLIENT KILL USER {user}")), Reply::Integer(0));
        load_functions(&nodes[0], length);
        assert_eq!(each(nodes, "FCALL edition 0"), vec![Reply::Integer(length); 3]);
    };
    replace_program(&mut nodes, &members, 0);
    assert_own(&nodes, "ann", 1);
    (1..3).for_each(|n| replace_program(&mut nodes, &members, n));
    let differing = serde_json::json!({ "shared": false, "differing": [nodes[1].resp, nodes[2].resp] });
    until("the status names the others", || (nodes[0].status()["users"] == differing).then_some(()));
    assert!(admin(&nodes[0], &["share", "--yes"]).unwrap_err().contains("admin upgrade"));
    admin(&nodes[0], &["upgrade"]).unwrap();
    until("each node has the version", || {
        nodes.iter().all(|node| node.status()["version"] == HIGHEST_VERSION).then_some(())
    });
    assert_own(&nodes, "bob", 2);

    assert_eq!(ask(&mut nodes[1].connect(), "ACL SETUSER eve on >sesame"), Reply::ok());
    let shown = admin(&nodes[0], &["share"]).unwrap_err();
    assert!(["bob is added", "eve is deleted", "slowlog_len changes"].iter().all(|it| shown.contains(it)), "{shown}");
    assert_eq!(knows(&nodes, "eve"), [false, true, false]);
    admin(&nodes[0], &["share", "--yes"]).unwrap();
    assert_eq!(ask(&mut nodes[2].connect(), "ACL DELUSER ann"), Reply::Integer(1));
    replace_program(&mut nodes, &members, 0);
    assert_eq!(["ann", "bob", "eve"].map(|user| knows(&nodes, user)), [[false; 3], [true; 3], [false; 3]]);
    assert_eq!(lengths(&nodes), ["2"; 3]);
    assert_eq!(each(&nodes, "FCALL edition 0"), vec![Reply::Integer(2); 3]);
}

/// Asserts that each node coordinates each kind of work over several shards, and that the next node sees the result.
fn assert_transactions_span(nodes: &[Node]) {
    for (writer, reader) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let [mut writer, mut reader] = [writer, reader].map(Node::connect);
        assert_eq!(ask(&mut writer, "MSETNX span:a 1 span:b 2"), Reply::Integer(1));
        let [.., sums] = ["WATCH span:a", "MULTI", "INCR span:a", "INCR span:b", "EXEC"].map(|it| ask(&mut writer, it));
        assert_eq!(sums.elements(), [2, 3].map(Reply::Integer));
        assert_eq!(ask(&mut writer, "RENAME span:a span:c"), Reply::ok());
        assert_eq!(ask(&mut writer, "SUNIONSTORE span:d set"), ask(&mut reader, "SCARD set"));
        assert_eq!(ask(&mut reader, "MGET span:b span:c").elements(), ["3", "2"].map(Reply::bulk));
        assert_eq!(reader.call(&["EVAL", "return #redis.call('keys', 'span:*')", "0"]), Reply::Integer(3));
        assert_eq!(ask(&mut reader, "DEL span:a span:b span:c span:d"), Reply::Integer(3));
    }
}

/// Gives the user `ann` this number as her password, and sets `slowlog-max-len` to it.
fn change_catalog(node: &Node, edition: i64) {
    for line in [format!("ACL SETUSER ann on resetpass >{edition}"), format!("CONFIG SET slowlog-max-len {edition}")] {
        assert_eq!(ask(&mut node.connect(), &line), Reply::ok(), "{line}");
    }
}

/// Asserts that all nodes have the last change of users and settings, and get one from each node.
fn assert_catalog_is_shared(nodes: &[Node], edition: &mut i64) {
    let assert_known = |edition: i64| {
        for mut client in nodes.iter().map(Node::connect) {
            assert_eq!(text(&ask(&mut client, "CONFIG GET slowlog-max-len").elements()[1]), edition.to_string());
            assert!(ask(&mut client, &format!("AUTH ann {}", edition - 1)).is_error());
            assert_eq!(ask(&mut client, &format!("AUTH ann {edition}")), Reply::ok());
        }
    };
    assert_known(*edition);
    for node in nodes {
        *edition += 1;
        change_catalog(node, *edition);
        assert_known(*edition);
    }
}

/// Waits for the end of a move, and asserts that each node has so many rules.
fn assert_rules(nodes: &[Node], count: usize) {
    for node in nodes {
        until("all keys have moved", || node.json("TOGETHER PROGRESS")["moving"].is_null().then_some(()));
        assert_eq!(node.json("TOGETHER LIST")["rules"].as_array().unwrap().len(), count);
    }
}

/// Asserts what version 9 adds, from each node to the next: a transaction's message follows its commit, a waiting
/// `XREAD` gets its entry, and a client's id reaches its node.
fn assert_version_9_works(nodes: &[Node]) {
    for (writer, reader) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let [mut writer, mut subscriber, mut reader] = [writer, reader, reader].map(Node::connect);
        let id = ask(&mut reader, "CLIENT ID").integer();
        ask(&mut subscriber, "SUBSCRIBE results");
        reader.send_raw(b"XREAD BLOCK 0 STREAMS result:log 0\r\n");
        for line in ["MULTI", "SET result done", "XADD result:log 1-1 a b", "PUBLISH results done", "EXEC"] {
            assert!(!ask(&mut writer, line).is_error(), "{line}");
        }
        assert_eq!(subscriber.receive().elements()[2], Reply::bulk("done"));
        assert_eq!(flat(&reader.receive()), "result:log 1-1 a b");
        assert_eq!(ask(&mut reader, "DEL result result:log"), Reply::Integer(2));
        assert_eq!(ask(&mut writer, &format!("CLIENT KILL ID {id}")), Reply::Integer(1));
    }
}

/// Three nodes of a release get this program, go back, and get it again, all at its version, which is at least 8. With
/// the log, each node stops right after a change of the rules, while transactions over several shards run.
fn upgrade_from(release: &str, version: i64, flags: &[&str]) {
    let (released, has_log, is_on_disk) = (program_of(release), flags.contains(&"log"), flags.contains(&"file"));
    // Learning would bring each counter and its twin into one shard.
    let members = plan(&[1, 2, 1], &[flags, &["--together-learning=false"]].concat());
    let (counters, is_over, mut elements, mut edition) = ([0; 3].map(AtomicI64::new), AtomicBool::new(false), 0, 1);
    let mut nodes = start_all(&members, &released);
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        until_whole(&nodes);
        if !has_log {
            assert_eq!(ask(&mut nodes[0].connect(), "CLUSTER GRIDKV UPGRADE"), Reply::Integer(version));
            until("each node has the version", || {
                nodes.iter().all(|node| node.status()["version"] == version).then_some(())
            });
            admin(&nodes[0], &["share", "--yes"]).unwrap();
        }
        change_catalog(&nodes[0], edition);
        assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));
        for (member, counter) in members.iter().zip(&counters) {
            scope.spawn(|| count(member, if has_log { OF_TWINS } else { OF_STRING }, counter, &is_over));
        }
        let steps = [node_binary(), &released, node_binary()].into_iter().flat_map(|it| [(0, it), (1, it), (2, it)]);
        for (step, (n, program)) in steps.enumerate() {
            let (order, rules) = [("add", 2), ("remove", 0)][step % 2];
            if has_log {
                admin(&nodes[n], &["together", order, "db:1", "counter:", "--no-wait"]).unwrap();
            }
            stop(&mut nodes[n]);
            nodes[n] = start(&members[n], program);
            assert_nothing_lost(&nodes, &counters);
            assert_eq!(nodes[n].status()["version"], version);
            assert_catalog_is_shared(&nodes, &mut edition);
            if has_log {
                assert_rules(&nodes, rules);
                assert_all_agree(&nodes, &mut elements);
                assert_transactions_span(&nodes);
            }
            if has_log && version >= 9 {
                assert_version_9_works(&nodes);
            }
            if is_on_disk {
                admin(&nodes[n], &["backup", &format!("step-{step}")]).unwrap();
            }
        }
        admin(&nodes[0], &["upgrade"]).unwrap();
        for node in &nodes {
            until("each node has the version", || (node.status()["version"] == HIGHEST_VERSION).then_some(()));
        }
        assert_nothing_lost(&nodes, &counters);
        if has_log {
            assert_version_9_works(&nodes);
            assert!(nodes[0].status()["sequence"].is_null(), "only its operator gives a cluster the sequence");
            admin(&nodes[0], &["sequence", "on"]).unwrap();
            until("there is a sequencer", || nodes[0].status()["sequence"]["sequencer"].as_u64());
            assert_nothing_lost(&nodes, &counters);
        }
        assert_refused(begin(&without_dir(&["--seed", &members[0].peer]), &released), TOO_OLD);
    });
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_leaderless_cluster_of_a99fcc0a_upgrades_and_goes_back() {
    upgrade_from("a99fcc0a", 8, &["--replication", "leaderless"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_a99fcc0a_with_the_log_in_memory_upgrades_and_goes_back() {
    upgrade_from("a99fcc0a", 8, &["--replication", "log"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_a99fcc0a_with_the_log_on_disk_upgrades_and_goes_back() {
    upgrade_from("a99fcc0a", 8, &["--replication", "log", "--backend", "file"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_leaderless_cluster_of_34661fe2_upgrades_and_goes_back() {
    upgrade_from("34661fe2", 9, &["--replication", "leaderless"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_34661fe2_with_the_log_in_memory_upgrades_and_goes_back() {
    upgrade_from("34661fe2", 9, &["--replication", "log", "--read-leases"]);
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_of_34661fe2_with_the_log_on_disk_upgrades_and_goes_back() {
    upgrade_from("34661fe2", 9, &["--replication", "log", "--backend", "file"]);
}

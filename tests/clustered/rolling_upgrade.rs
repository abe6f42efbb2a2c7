//! A running cluster of the last release upgrades node by node, under writes, and loses none of them. It can go back in
//! the same way. Each node keeps its command line, so the new program must not apply its own defaults to the cluster.
//!
//! `GRIDKV_RELEASES` names a folder with the `gridkv-node` of the release, under the release's name.
//! `scripts/test-long` builds it.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use crate::support::dialogue::flat;
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Member, Node, RaiseOnDrop, Scratch, node_binary, until};
use gridkv_cluster::map::HIGHEST_VERSION;
use serde_json::Value;

const LAST_RELEASE: &str = "864bf68e";
/// The cluster version with which the release bootstraps the replicated log.
const RELEASED_VERSION: i64 = 10;
const KEYS: usize = 1000;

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

/// Each process has a new working directory, as in a container, and no settings but the member's.
fn begin(member: &Member, program: &Path) -> Node {
    let (mut command, working) = (member.command(program, &[]), member.dir.with_extension("working"));
    let _ = fs::remove_dir_all(&working);
    fs::create_dir_all(&working).unwrap();
    command.env_clear().current_dir(working);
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

fn released_program() -> PathBuf {
    let folder = std::env::var_os("GRIDKV_RELEASES").expect("GRIDKV_RELEASES names the folder with the programs");
    let program = Path::new(&folder).join(LAST_RELEASE);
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

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_on_disk_with_one_copy_upgrades_and_grows_to_three() {
    let released = released_program();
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

#[test]
#[ignore = "needs the programs of the releases"]
fn both_programs_bootstrap_a_cluster_together() {
    let members = [(); 3].map(|()| Member::new(&["--expect-nodes", "3", "--backend", "file"]).patient());
    let seeds = members.each_ref().map(|member| member.peer.as_str()).join(",");
    let programs = [node_binary(), &released_program(), node_binary()];
    let mut nodes = [0, 1, 2].map(|n| begin(&members[n].with(&["--seed", &seeds]), programs[n]));
    nodes.iter_mut().for_each(Node::until_ready);
    until_whole(&nodes);
    assert_eq!(nodes[0].status()["version"], RELEASED_VERSION);
    assert_all_agree(&nodes, &mut 0);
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

/// Loads the function `edition`, which answers with this number.
fn load_functions(node: &Node, edition: i64) {
    let code = format!("#!lua name=upgrade\nredis.register_function('edition', function() return {edition} end)");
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

/// Asserts, from each node to the next, that a transaction's message follows its commit, a waiting `XREAD` gets its
/// entry, and a client's id reaches its node.
fn assert_clients_are_reached(nodes: &[Node]) {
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

/// Asserts that each node finds the documents that all have written, and adds one through each.
fn assert_documents_are_found(nodes: &[Node], documents: &mut i64) {
    for node in nodes {
        *documents += 1;
        let line = format!(r#"JSON.SET note:{documents} $ {{"text":"word"}}"#);
        assert_eq!(node.connect().call(&Vec::from_iter(line.split(' '))), Reply::ok());
    }
    for node in nodes {
        let found = || Some(ask(&mut node.connect(), "FT.SEARCH notes word LIMIT 0 0")).filter(|it| !it.is_error());
        assert_eq!(until("the index is built", found).elements(), [Reply::Integer(*documents)]);
    }
}

/// Whether a node keeps its data on disk, and whether it looks like a Redis Cluster.
fn appearance(node: &Node) -> [bool; 2] {
    let info = text(&ask(&mut node.connect(), "INFO everything"));
    ["aof_enabled:1", "cluster_enabled:1"].map(|line| info.contains(line))
}

/// The release bootstraps a leaderless cluster at an older version.
fn raise_to_released_version(nodes: &[Node]) {
    admin(&nodes[0], &["upgrade"]).unwrap();
    for node in nodes {
        until("each node has the version", || (node.status()["version"] == RELEASED_VERSION).then_some(()));
    }
}

/// The release names the format that it cannot read, and does not take it for damage.
fn assert_data_is_refused(member: &Member, released: &Path) {
    let data = member.dir.join("data");
    let layout = fs::read(data.join("layout")).unwrap();
    let mut node = begin(member, released);
    assert!(!node.wait().success() && node.output().contains("reads only the formats"), "{}", node.output());
    assert!(fs::read(data.join("layout")).unwrap() == layout && !data.join("damaged").exists());
}

/// The nodes get this program, go back, and get it again. On disk they go back without their data. With the log, each
/// node stops right after a change of the rules, while transactions over several shards run.
fn upgrade(members: &[Member]) {
    let (released, flags) = (released_program(), members[0].flags(&[]));
    let (has_log, is_on_disk) = (!flags.contains(&"leaderless"), flags.contains(&"file"));
    // Learning would bring each counter and its twin into one shard.
    let mut members = Vec::from_iter(members.iter().map(|member| member.with(&["--together-learning=false"])));
    let (counters, is_over) = (Vec::from_iter(members.iter().map(|_| AtomicI64::new(0))), AtomicBool::new(false));
    let (mut elements, mut documents, mut edition) = (0, 0, 1);
    let mut nodes = start_all(&members, &released);
    if !flags.contains(&"--dir") {
        members[0] = members[0].with(&["--seed", &members[1].peer]);
    }
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        until_whole(&nodes);
        if !has_log {
            raise_to_released_version(&nodes);
        }
        let (version, looks) = (nodes[0].status()["version"].clone(), appearance(&nodes[0]));
        assert_eq!(looks, [is_on_disk, !flags.contains(&"standalone")]);
        if has_log {
            change_catalog(&nodes[0], edition);
            let index = "FT.CREATE notes ON JSON PREFIX 1 note: SCHEMA $.text AS text TEXT";
            assert_eq!(ask(&mut nodes[0].connect(), index), Reply::ok());
        }
        assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));
        for (member, counter) in members.iter().zip(&counters) {
            scope.spawn(|| count(member, if has_log { OF_TWINS } else { OF_STRING }, counter, &is_over));
        }
        let programs = [node_binary(), &released, node_binary()].into_iter();
        for (step, (n, program)) in programs.flat_map(|it| (0..members.len()).map(move |n| (n, it))).enumerate() {
            let (order, rules) = [("add", 2), ("remove", 0)][step % 2];
            if has_log {
                admin(&nodes[n], &["together", order, "db:1", "counter:", "--no-wait"]).unwrap();
            }
            stop(&mut nodes[n]);
            if is_on_disk && program == released {
                assert_data_is_refused(&members[n], program);
                fs::remove_dir_all(members[n].dir.join("data")).unwrap();
            }
            nodes[n] = start(&members[n], program);
            assert_nothing_lost(&nodes, &counters);
            assert_eq!((&nodes[n].status()["version"], appearance(&nodes[n])), (&version, looks), "step {step}");
            if has_log {
                assert_catalog_is_shared(&nodes, &mut edition);
                assert_rules(&nodes, rules);
                assert_all_agree(&nodes, &mut elements);
                assert_transactions_span(&nodes);
                assert_clients_are_reached(&nodes);
                assert_documents_are_found(&nodes, &mut documents);
            }
            if is_on_disk {
                admin(&nodes[n], &["backup", &format!("step-{step}")]).unwrap();
            }
        }
        admin(&nodes[0], &["upgrade"]).unwrap();
        for node in &nodes {
            until("each node has the version", || (node.status()["version"] == HIGHEST_VERSION).then_some(()));
            assert_eq!(node.status()["replication"], if has_log { "log" } else { "leaderless" });
        }
        assert_nothing_lost(&nodes, &counters);
    });
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_default_cluster_upgrades_and_stays_in_memory() {
    upgrade(&plan(&[1, 2, 1], &[]));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_without_directories_upgrades_and_stays_in_memory() {
    upgrade(&Vec::from_iter(plan(&[1, 2, 1], &[]).iter().map(Member::without_dir)));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_on_disk_upgrades() {
    upgrade(&plan(&[1, 2, 1], &["--backend", "file"]));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_cluster_without_the_sequence_upgrades() {
    upgrade(&plan(&[1, 2, 1], &["--sequence=off", "--read-leases"]));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn a_leaderless_cluster_upgrades() {
    upgrade(&plan(&[1, 2, 1], &["--replication", "leaderless"]));
}

/// The files below a directory, which may be missing.
fn files_below(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files_at = |path: PathBuf| match path.is_dir() {
        true => files_below(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    };
    paths.flat_map(files_at).collect()
}

/// Asserts that this program ends as that member, and says what to do about the older version of its cluster.
fn assert_meets_older_cluster(member: &Member) {
    let mut node = begin(member, node_binary());
    assert!(!node.wait().success());
    let said = node.output();
    assert!(said.contains("runs at a version below 10") && said.contains("`gridkv-node admin upgrade`"), "{said}");
}

/// A new node and a member start with this program. Then the operator takes either way that the error names.
#[test]
#[ignore = "needs the programs of the releases"]
fn a_node_changes_nothing_in_a_running_cluster_of_an_older_version() {
    let (released, folder) = (released_program(), Scratch::new("older"));
    fs::write(folder.join("secret"), Command::new(&released).arg("secret").output().unwrap().stdout).unwrap();
    let on_disk = ["--backend", "file", "--replicas", "1"];
    for flags in [&on_disk[..], &["--backend", "memory", "--secret-file", &folder.at("secret")]] {
        let mut members = plan(&[1, 2, 1, 1], &[&["--replication", "leaderless"], flags].concat());
        let (newcomer, is_on_disk) = (members.pop().unwrap(), flags == on_disk);
        let mut nodes = start_all(&members, &released);
        let until_at_rest = |nodes: &[Node]| {
            let is_at_rest = |status: Value| {
                ["degraded", "blocked", "moving", "filling"].iter().all(|what| status["shards"][what] == 0)
                    && status["members"]["alive"] == 3
                    && status["here"]["copies"].as_u64() >= Some(10)
            };
            until("the shards are spread", || nodes.iter().all(|node| is_at_rest(node.status())).then_some(()));
        };
        until_at_rest(&nodes);
        assert!(for_keys(&nodes[0], |key| format!("SET k{key} v{key}")).iter().all(|reply| *reply == Reply::ok()));

        assert_meets_older_cluster(&newcomer);
        assert!(!is_on_disk || files_below(&newcomer.dir).is_empty(), "{:?}", files_below(&newcomer.dir).keys());
        assert_eq!(nodes[0].status()["members"]["present"], 3, "the newcomer was admitted");

        stop(&mut nodes[1]);
        let files = files_below(&members[1].dir);
        assert_meets_older_cluster(&members[1]);
        assert!(files_below(&members[1].dir) == files);
        if !is_on_disk {
            // Without its secret it could ask nobody.
            fs::rename(folder.join("secret"), folder.join("away")).unwrap();
            let mut node = begin(&members[1], node_binary());
            assert!(!node.wait().success() && node.output().contains("secret_file"), "{}", node.output());
            fs::rename(folder.join("away"), folder.join("secret")).unwrap();
            assert!(files_below(&members[1].dir) == files);
        }
        nodes[1] = start(&members[1], &released);
        until_at_rest(&nodes);

        if is_on_disk {
            nodes.iter_mut().for_each(stop);
            nodes = Vec::from_iter(members.iter().map(|member| begin(member, node_binary())));
            nodes.iter_mut().for_each(Node::until_ready);
        } else {
            raise_to_released_version(&nodes);
            stop(&mut nodes[1]);
            nodes[1] = start(&members[1], node_binary());
        }
        until_at_rest(&nodes);
        let joined = start(&newcomer, node_binary());
        assert_eq!(joined.status()["version"], RELEASED_VERSION);
        let read = || Some(for_keys(&joined, |key| format!("GET k{key}")));
        let values = until("every key is served", || read().filter(|all| !all.iter().any(Reply::is_error)));
        assert!(values.into_iter().eq((0..KEYS).map(|key| Reply::bulk(format!("v{key}")))));
    }
}

#[test]
#[ignore = "needs the programs of the releases"]
fn two_nodes_upgrade() {
    upgrade(&plan(&[1, 2], &[]));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn five_nodes_upgrade() {
    upgrade(&plan(&[1, 2, 1, 2, 1], &[]));
}

#[test]
#[ignore = "needs the programs of the releases"]
fn one_plain_server_with_a_secret_upgrades() {
    let folder = Scratch::new("upgrade");
    let made = Command::new(released_program()).arg("secret").output().expect("the release runs");
    fs::write(folder.join("secret"), made.stdout).unwrap();
    upgrade(&plan(&[1, 2, 1], &["--secret-file", &folder.at("secret"), "--server-mode", "standalone"]));
}

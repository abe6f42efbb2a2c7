//! A cluster of real processes that keep one copy of each shard on disk. Whatever is killed, and whenever, no
//! acknowledged write is lost; and no mistake at a start deletes data.

use super::MODE;

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::support::resp::{Client, Reply};
use crate::support::{Member, Node, free_peer_address, refused, until};
use serde_json::Value;

/// With values of a kilobyte, that is three times [`TIERED`]'s memory.
const KEYS: usize = 6000;
const TIERED: &[&str] = &["--backend", "tiered", "--maxmemory", "2mb"];
const FILE: &[&str] = &["--backend", "file", "--fsync", "always"];

/// Every second one has two cores.
fn machine(backend: &[&str]) -> Member {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let cores = 1 + COUNT.fetch_add(1, Ordering::Relaxed) % 2;
    Member::new(&["--replicas", "1", "--replication", MODE]).with(backend).with_cores(cores)
}

fn kill(node: &mut Node) {
    node.signal(libc::SIGKILL);
    node.wait();
}

fn member(node: &Node, machine: &Member) -> Value {
    let members = node.json("MEMBERS");
    members.as_array().unwrap().iter().rfind(|member| member["peer"] == *machine.peer).expect("a member").clone()
}

/// Waits until so many nodes share the shards evenly.
fn spread(node: &Node, count: usize) {
    until("the shards are spread", || {
        let has_share =
            |member: &&Value| member["alive"] == true && member["shards"].as_u64() >= Some(32 / count as u64);
        let holders = node.json("MEMBERS").as_array()?.iter().filter(has_share).count();
        (holders == count && ["moving", "filling", "blocked"].iter().all(|what| node.status()["shards"][what] == 0))
            .then_some(())
    });
}

fn value(key: usize, round: u32) -> String {
    format!("{round:05}{key:05}").repeat(100)
}

fn for_keys(client: &mut Client, keys: &[usize], command: impl Fn(usize) -> String) -> Vec<Reply> {
    let words = |key: &usize| command(*key).split(' ').map(Vec::from).collect();
    keys.chunks(100).flat_map(|keys| client.pipeline(&keys.iter().map(words).collect::<Vec<_>>())).collect()
}

fn fill(node: &Node) {
    let replies =
        for_keys(&mut node.connect(), &Vec::from_iter(0..KEYS), |key| format!("SET k{key} {}", value(key, 0)));
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
}

/// Asserts that each key has a whole value of its acknowledged round, or of a later one.
fn assert_all(node: &Node, acknowledged: &[u32]) {
    let mut unread = Vec::from_iter(0..KEYS);
    until("every key is served", || {
        let mut replies = for_keys(&mut node.connect(), &unread, |key| format!("GET k{key}")).into_iter();
        unread.retain(|&key| {
            let reply = replies.next().unwrap();
            if !reply.is_error() {
                let round = str::from_utf8(&reply.bytes()[..5]).unwrap().parse().unwrap();
                assert!(round >= acknowledged[key] && reply == Reply::bulk(value(key, round)), "k{key}: {round}");
            }
            reply.is_error()
        });
        unread.is_empty().then_some(())
    });
}

/// Runs `faults` while a client overwrites every seventh key. Returns the last acknowledged round of each key.
fn under_load(mut client: Client, faults: impl FnOnce()) -> Vec<u32> {
    let is_over = std::sync::Arc::new(AtomicBool::new(false));
    let ends = is_over.clone();
    let writer = std::thread::spawn(move || {
        let mut acknowledged = vec![0; KEYS];
        let writes = (1..).flat_map(|round| (0..KEYS).step_by(7).map(move |key| (round, key)));
        for (round, key) in writes.take_while(|_| !ends.load(Ordering::Relaxed)) {
            if client.call(&["SET", &format!("k{key}"), &value(key, round)]) == Reply::ok() {
                acknowledged[key] = round;
            }
        }
        acknowledged
    });
    faults();
    is_over.store(true, Ordering::Relaxed);
    writer.join().expect("the writer's node stays")
}

#[test]
fn a_node_with_data_grows_into_a_cluster_and_shrinks_again_while_nodes_are_killed() {
    let [a, b, c] = [TIERED, TIERED, FILE].map(machine);
    let mut alone = Node::start(&[&["--cores", "1", "--shards", "32", "--dir", a.path()], TIERED].concat());
    fill(&alone);
    kill(&mut alone);
    let mut first = a.start(&[]);
    let (mut second, mut third) = (b.start(&[&a]), c.start(&[&a]));
    let acknowledged = under_load(first.connect(), || {
        for _ in 0..2 {
            kill(&mut third);
            third = c.start(&[&a]);
        }
        spread(&first, 3);
        for (node, machine) in [(&mut second, &b), (&mut third, &c)] {
            let drain = || first.order(&["DRAIN", &member(&first, machine)["no"].to_string()]);
            until("it is drained", || (drain() == Reply::ok()).then_some(()));
            let has_begun = || first.status()["shards"]["moving"] != 0 || member(&first, machine)["shards"] == 0;
            until("its shards move", || has_begun().then_some(()));
            kill(node);
            *node = machine.start(&[&a]);
        }
        spread(&first, 1);
    });
    assert_all(&second, &acknowledged);
    kill(&mut first);
    let first = a.start(&[]);
    assert_all(&first, &acknowledged);
    assert_eq!(first.status()["shards"]["losses"], 0);
}

#[test]
fn all_nodes_are_killed_and_return_at_other_addresses() {
    let [mut a, mut b, mut c] = [TIERED, FILE, TIERED].map(machine);
    let mut nodes = [a.start(&[]), b.start(&[&a]), c.start(&[&a])];
    spread(&nodes[0], 3);
    until("all vote", || (member(&nodes[2], &c)["voter"] == true).then_some(()));
    fill(&nodes[1]);
    nodes.iter_mut().for_each(kill);
    std::mem::swap(&mut a.peer, &mut b.peer);
    c.peer = free_peer_address().to_string();
    let mut nodes = [&a, &b, &c].map(|machine| Node::begin(&machine.flags(&[&a, &b, &c])));
    nodes.iter_mut().for_each(Node::until_ready);
    assert_all(&nodes[0], &[0; KEYS]);
    let lengths = for_keys(&mut nodes[2].connect(), &[1, 2, 3, 4, 5, 6], |key| format!("APPEND k{key} !"));
    assert!(lengths.iter().all(|length| length.integer() == 1001), "commands find values on disk");
}

#[test]
fn mistakes_at_a_start_delete_nothing_and_a_backup_replaces_a_lost_disk() {
    let [a, b] = [FILE, TIERED].map(machine);
    let (first, mut second) = (a.start(&[]), b.start(&[&a]));
    spread(&first, 2);
    fill(&first);
    assert!(machine(&[]).refusal(&[&a]).contains("the cluster keeps its data on disk"));
    assert!(!second.order(&["BACKUP", "monday", "LOCAL"]).is_error());
    let later = |command: &str| {
        for_keys(&mut first.connect(), &Vec::from_iter(0..100), |key| command.replace('#', &key.to_string()))
    };
    later("SET later# x");
    second.signal(libc::SIGTERM);
    assert!(second.wait().success() && second.output().contains("keeps its shards on disk"));

    let (data, aside) = (b.dir.join("data"), b.dir.join("aside"));
    fs::rename(&data, &aside).unwrap();
    assert!(b.refusal(&[&a]).contains("holds the only copy"));
    assert!(!first.order(&["BACKUP", "other", "LOCAL"]).is_error());
    assert!(refused(&["restore", &format!("{}/data/backups/other", a.path()), b.path()]).status.success());
    assert!(b.refusal(&[&a]).contains("lacks 16 of this node's shards"));
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&aside, &data).unwrap();
    let alone =
        ["--shards", "32", "--dir", b.path(), "--peer-listen", "none", "--listen", "127.0.0.1:0", "--http", "none"];
    assert!(refused(&[&alone, TIERED].concat()).output.contains("with 16 of 32 shards"));

    let remove = || first.order(&["REMOVE", &member(&first, &b)["no"].to_string()]);
    until("it is removed", || (remove() == Reply::ok()).then_some(()));
    assert!(b.refusal(&[&a]).contains("joining would delete that data"));
    assert_eq!(first.status()["shards"]["losses"], 0, "only an operator gives up data");
    until("the empty copies are in place", || (first.status()["shards"]["filling"] == 16).then_some(()));
    let answers = later("GET later#");
    assert!(answers.iter().any(Reply::is_error), "{answers:?}");
    assert!(
        answers.iter().all(|answer| answer.is_error() || *answer == Reply::bulk("x")),
        "no key is said to be absent"
    );
    assert!(!first.order(&["ACCEPT-LOSS", "all"]).is_error());
    spread(&first, 1);

    let import = |dir: PathBuf| refused(&["import", dir.to_str().unwrap(), "--into", &first.resp.to_string()]);
    assert!(import(data.join("backups/monday")).status.success());
    assert_all(&first, &[0; KEYS]);
    assert!(later("EXISTS later#").iter().any(|found| found.integer() == 0), "a backup ends at its moment");
    assert!(import(b.dir.clone()).status.success());
    assert!(later("EXISTS later#").iter().all(|found| found.integer() == 1));
}

/// The map of the node that takes over may be old. Nodes that returned with their places in it dropped the shards that
/// they had got since, and served others as empty.
#[test]
fn after_a_takeover_the_data_of_other_nodes_comes_back_by_import() {
    let [a, b] = [FILE, FILE].map(machine);
    let (mut first, second) = (a.start(&[]), b.start(&[&a]));
    spread(&first, 2);
    fill(&first);
    kill(&mut first);
    until("its end is noticed", || (second.status()["members"]["alive"] == 1).then_some(()));
    assert_eq!(second.order(&["TAKEOVER"]), Reply::ok());
    assert!(a.refusal(&[&b]).contains("joining would delete that data"));
    assert!(!second.order(&["ACCEPT-LOSS", "all"]).is_error());
    spread(&second, 1);
    let import = |more: &[&str]| refused(&[&["import", a.path(), "--into", &second.resp.to_string()], more].concat());
    assert!(import(&[]).status.success());
    assert_all(&second, &[0; KEYS]);

    // What clients have written since is newer than the directory.
    let ask_all = |keys: std::ops::Range<usize>, command: fn(usize) -> String| {
        for_keys(&mut second.connect(), &Vec::from_iter(keys), command)
    };
    ask_all(0..KEYS / 2, |key| format!("SET k{key} new"));
    ask_all(KEYS / 2..KEYS, |key| format!("DEL k{key}"));
    assert!(import(&["--keep-existing"]).status.success());
    let values = ask_all(0..KEYS, |key| format!("GET k{key}"));
    let (kept, others) = values.split_at(KEYS / 2);
    assert!(kept.iter().all(|value| *value == Reply::bulk("new")), "{kept:?}");
    assert!(others.iter().any(|value| matches!(value, Reply::Bulk(_))), "missing keys come back");
}

/// Two of three nodes came back without their volumes. They founded an empty cluster that was ready for traffic, and
/// the node with data was told to remove its directory.
#[test]
fn no_empty_cluster_is_founded_beside_a_node_with_data() {
    let machines = [FILE, FILE, FILE].map(machine);
    let seeds: Vec<&Member> = machines.iter().collect();
    let flags = |at: usize| [&machines[at].flags(&seeds)[..], &["--expect-nodes", "3"]].concat();
    let mut nodes = [0, 1, 2].map(|at| Node::begin(&flags(at)));
    nodes.iter_mut().for_each(Node::until_ready);
    until("all three vote", || nodes.iter().all(|node| node.status()["voters"][2].is_u64()).then_some(()));
    spread(&nodes[0], 3);
    fill(&nodes[0]);
    nodes.iter_mut().for_each(kill);
    machines[1..].iter().for_each(|machine| fs::remove_dir_all(&machine.dir).unwrap());
    let nodes =
        [0, 1, 2].map(|at| Node::launch(&[&flags(at)[..], &["--listen", "127.0.0.1:0", "--http", "none"]].concat()));
    let said = |text| nodes.iter().filter(|node| node.output().contains(text)).count();
    until("they decide", || (said("bootstraps a new") > 0 || said("too few of its voters answer") == 3).then_some(()));
    assert_eq!(said("bootstraps a new"), 0);
}

#[test]
fn a_damaged_value_is_an_error_at_every_node_and_ends_none() {
    let [a, b] = [TIERED, FILE].map(machine);
    let mut nodes = [a.start(&[]), b.start(&[&a])];
    spread(&nodes[0], 2);
    fill(&nodes[0]);
    assert!(!nodes[0].connect().call(&["BGSAVE"]).is_error());
    until("the snapshot has ended", || nodes[0].output().contains("a snapshot was taken").then_some(()));
    let files = fs::read_dir(a.dir.join("data")).unwrap().map(|file| file.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|kind| kind == "cold")) {
        fs::write(&path, vec![0x55; fs::metadata(&path).unwrap().len() as usize]).unwrap();
    }
    for node in &nodes {
        let replies = for_keys(&mut node.connect(), &Vec::from_iter(0..KEYS), |key| format!("GET k{key}"));
        assert!(replies.iter().any(|reply| format!("{reply:?}").contains("cannot read the value from its disk")));
    }
    // The shards cannot move until their damaged values are overwritten.
    assert_eq!(nodes[1].order(&["DRAIN", "1"]), Reply::ok());
    until("its shards move", || (nodes[1].status()["shards"]["moving"] != 0).then_some(()));
    fill(&nodes[1]);
    spread(&nodes[1], 1);
    assert_all(&nodes[1], &[0; KEYS]);
    nodes.iter_mut().for_each(Node::assert_well);
}

/// An APPEND waited for the disk when the first move began, and ran after the SET behind it.
#[test]
fn a_pipeline_keeps_its_order_when_the_first_move_begins() {
    static HAS_MOVED: AtomicBool = AtomicBool::new(false);
    let [a, b] = [TIERED, TIERED].map(machine);
    let first = a.start(&[]);
    fill(&first);
    // Without a pause, so that some APPEND waits for its cold value when the map changes.
    let write = |mut client: Client, keys: &[usize]| {
        let (mut rounds, mut unknown) = (vec![0; KEYS], vec![0; KEYS]);
        let batches = keys.chunks(100).cycle().take_while(|_| !HAS_MOVED.load(Ordering::Relaxed));
        for (batch, round) in batches.zip(1..) {
            let both = |&key| [format!("APPEND k{key} x"), format!("SET k{key} {}", value(key, round))];
            let lines = batch.iter().flat_map(both).chain(batch.iter().map(|key| format!("STRLEN k{key}")));
            let commands: Vec<_> = lines.map(|line| line.split(' ').map(Vec::from).collect()).collect();
            // A SET that is refused leaves what its APPEND has made.
            let replies = until("a batch is written", || {
                let all = client.pipeline(&commands);
                // Such an APPEND may still run, also after the next try.
                for (&key, reply) in batch.iter().zip(all.iter().step_by(2)) {
                    unknown[key] += usize::from(matches!(reply, Reply::Error(text) if text.starts_with("UNKNOWN")));
                }
                (!all.iter().any(Reply::is_error)).then_some(all)
            });
            for (&key, len) in batch.iter().zip(&replies[2 * batch.len()..]) {
                assert!((1000..=1000 + unknown[key]).contains(&(len.integer() as usize)), "SET overtook APPEND");
                rounds[key] = round;
            }
        }
        for batch in keys.chunks(100) {
            let replies = until("a batch is read", || {
                Some(for_keys(&mut client, batch, |key| format!("GET k{key}")))
                    .filter(|all| !all.iter().any(Reply::is_error))
            });
            for (&key, reply) in batch.iter().zip(replies) {
                let is_right = |late| reply == Reply::bulk(value(key, rounds[key]) + &"x".repeat(late));
                let found = reply.bytes().escape_ascii();
                assert!((0..=unknown[key]).any(is_right), "k{key} after round {}: {found}", rounds[key]);
            }
        }
    };
    let writers = [0, 1, 2, 3, 4, 5].map(|no| {
        let (client, keys) = (first.connect(), Vec::from_iter((no..KEYS).step_by(6)));
        std::thread::spawn(move || write(client, &keys))
    });
    let _second = b.start(&[&a]);
    until("shards have moved", || (member(&first, &a)["shards"] == 16).then_some(()));
    HAS_MOVED.store(true, Ordering::Relaxed);
    assert!(writers.into_iter().all(|writer| writer.join().is_ok()));
}

/// The move waited for ever, and no key of its shards could be read.
#[test]
fn shards_stay_where_they_are_if_their_target_has_no_room() {
    let [a, b] = [FILE, &["--backend", "file", "--maxmemory", "1mb"]].map(machine);
    let first = a.start(&[]);
    fill(&first);
    let second = b.start(&[&a]);
    until("it is full", || second.output().contains("no room for further shards").then_some(()));
    let advice = format!("no shard can move to {}", b.peer);
    until("the leader names it", || first.status()["to_do"].as_str()?.contains(&advice).then_some(()));
    until("no shard moves", || (first.status()["shards"]["moving"] == 0).then_some(()));
    assert_all(&first, &[0; KEYS]);
}

#[test]
fn a_start_that_is_refused_for_its_shards_leaves_a_directory_that_takes_the_right_number() {
    let [a, b] = [FILE, FILE].map(machine);
    let first = a.start(&[]);
    let mut flags: Vec<&str> = b.flags(&[&a]).into_iter().map(|flag| if flag == "32" { "64" } else { flag }).collect();
    flags.extend(["--listen", "127.0.0.1:0", "--http", "none"]);
    let refusal = refused(&flags).output;
    assert!(refusal.contains("start it with --shards 32"), "{refusal}");
    let mut second = b.start(&[&a]);
    spread(&first, 2);
    // Now it holds shards, though no key.
    kill(&mut second);
    let layout = || fs::read_to_string(b.dir.join("data/layout")).expect("the directory has a layout");
    let before = layout();
    assert!(!refused(&flags).status.success());
    assert_eq!(layout(), before);
}

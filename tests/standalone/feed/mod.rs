//! The change feed: `CHANGES` on real nodes. The calls of the crate are in `tests/library/feed/`.

mod collections;
mod mirror;
mod pace;

use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::collections::{edit, fill};
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, Scratch, free_peer_address, until};
use mirror::{Mirror, keys, write};

/// The changes of a reply as lines; it moves the cursor.
fn lines(reply: &Reply, cursor: &mut String) -> Vec<String> {
    *cursor = text(&reply.elements()[0]);
    let word = |part: &Reply| if let Reply::Integer(number) = part { number.to_string() } else { text(part) };
    let line = |change: &Reply| change.elements().iter().map(word).collect::<Vec<_>>().join(" ");
    reply.elements()[2].elements().iter().map(line).collect()
}

fn changes(client: &mut Client, cursor: &mut String) -> Vec<String> {
    lines(&client.call(&["CHANGES", cursor]), cursor)
}

fn error(reply: Reply) -> String {
    let Reply::Error(text) = reply else { panic!("{reply:?}") };
    text
}

fn tells_each_change_whole(node: &Node, reader: &Node) {
    let (mut writer, mut reader, cursor) = (node.connect(), reader.connect(), &mut "$".to_owned());
    ask(&mut writer, "SET before 1");
    assert_eq!(changes(&mut reader, cursor), [""; 0]);
    let story: [(&str, &[&str]); 7] = [
        ("SET k one", &["set 0 k one 0"]),
        ("APPEND k two", &["set 0 k onetwo 0"]),
        ("PEXPIREAT k 99999999999999", &["set 0 k onetwo 99999999999999"]),
        ("SET k other NX", &[]),
        ("MOVE k 5", &["set 5 k onetwo 99999999999999", "remove 0 k deleted"]),
        ("MSET {a}1 x {a}2 y", &["set 0 {a}1 x 0", "set 0 {a}2 y 0"]),
        ("RENAME {a}1 {a}3", &["set 0 {a}3 x 0", "remove 0 {a}1 deleted"]),
    ];
    for (command, expected) in story {
        assert!(!ask(&mut writer, command).is_error());
        assert_eq!(changes(&mut reader, cursor), expected, "{command}");
    }
    // A reader that waits gets the next change, and an expiry that nobody has looked for.
    reader.send_raw(&encode(&["CHANGES", cursor, "BLOCK", "0"]));
    ask(&mut writer, "SET brief v PX 20");
    let mut seen = lines(&reader.receive(), cursor);
    while seen.len() < 2 {
        seen.extend(lines(&reader.call(&["CHANGES", cursor, "BLOCK", "0"]), cursor));
    }
    assert!(seen[0].starts_with("set 0 brief v 1") && seen[1] == "remove 0 brief expired", "{seen:?}");

    // Keys of several shards come in any order, and without the locks of their transaction.
    for command in ["MSET left 1 right 2", "RENAME left middle", "DEL middle right"] {
        assert!(!ask(&mut writer, command).is_error());
        let mut seen = changes(&mut reader, cursor);
        seen.sort();
        let expected = match &command[..3] {
            "MSE" => ["set 0 left 1 0", "set 0 right 2 0"],
            "REN" => ["remove 0 left deleted", "set 0 middle 1 0"],
            _ => ["remove 0 middle deleted", "remove 0 right deleted"],
        };
        assert_eq!(seen, expected, "{command}");
    }

    let mut mirror = Mirror::default();
    mirror.catch_up(&mut reader);
    assert_eq!(mirror.entries.len(), 4);
    ask(&mut writer, "FLUSHALL");
    ask(&mut writer, "SET key:0 after");
    mirror.catch_up(&mut reader);
    mirror.assert_equal(&mut reader, keys(1));
    assert_eq!(mirror.resets, [0..=16383], "a flush is no reset");
}

#[test]
fn a_node_tells_each_change_whole() {
    let peer = free_peer_address().to_string();
    for peer in ["none", &peer] {
        let node = Node::start(&["--cores", "2", "--peer-listen", peer]);
        tells_each_change_whole(&node, &node);
    }
}

#[test]
fn a_cluster_tells_each_change_whole_through_any_node() {
    let cluster = Cluster::of_three();
    tells_each_change_whole(&cluster.nodes[0], &cluster.nodes[2]);
}

#[test]
fn evicted_keys_say_so() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"]);
    let (mut client, cursor, mut names) = (node.connect(), &mut "$".to_owned(), keys(u64::MAX));
    changes(&mut client, cursor);
    until("a key is evicted", || {
        client.call(&["SET", &names.next()?, &"v".repeat(20_000)]);
        changes(&mut client, cursor)
            .into_iter()
            .find(|line| line.starts_with("remove 0 key:") && line.ends_with(" evicted"))
    });
}

#[test]
fn a_reader_that_is_too_slow_is_told_and_gets_a_copy() {
    let small = ["--backlog-size", "64kb"];
    let (alone, cluster) = (Node::start(&[&["--cores", "2"], &small[..]].concat()), Cluster::of_three_with(&small));
    for (node, resets) in [(&alone, 0..=16383), (&cluster.nodes[1], 15360..=15871)] {
        let (mut client, mut mirror, mut seed) = (node.connect(), Mirror::default(), 1);
        write(&mut client, &mut seed, (100, 500));
        mirror.catch_up(&mut client);
        // All in the slot 15495. A key that is deleted meanwhile must not stay.
        ask(&mut client, "SET {a}gone 1");
        mirror.catch_up(&mut client);
        ask(&mut client, "DEL {a}gone");
        for _ in 0..300 {
            client.call(&["SET", "{a}", &"v".repeat(1000)]);
        }
        mirror.catch_up(&mut client);
        assert_eq!(mirror.resets[1..], [resets]);
        mirror.assert_equal(&mut client, keys(500).chain(["{a}".to_owned()]));

        // A copy in small batches, while writes go on.
        let mut mirror = Mirror::default();
        write(&mut client, &mut seed, (2000, 500));
        while mirror.read(&mut client, &["BYTES", "2000"]).unwrap() == "copying" {
            write(&mut client, &mut seed, (2, 500));
        }
        mirror.catch_up(&mut client);
        mirror.assert_equal(&mut client, keys(500).chain(["{a}".to_owned()]));
    }
}

#[test]
fn values_on_disk_are_copied_and_changed_like_others() {
    let scratch = Scratch::new("feed");
    let dir = scratch.join("node");
    let flags = ["--backend", "tiered", "--maxmemory", "2mb"];
    let alone = Node::start(&[&flags[..], &["--cores", "2", "--dir", dir.to_str().unwrap()]].concat());
    let cluster = Cluster::of_three_with(&flags);
    for node in [&alone, &cluster.nodes[0]] {
        let (mut client, mut mirror) = (node.connect(), Mirror::default());
        edit(&mut client, &mut 1, 500);
        // Three times as much as fits into memory.
        for key in keys(3000) {
            assert_eq!(client.call(&["SET", &key, &key.repeat(250)]), Reply::ok());
        }
        mirror.catch_up(&mut client);
        keys(100).for_each(|key| drop(client.call(&["EXPIRE", &key, "10000"])));
        mirror.catch_up(&mut client);
        mirror.assert_equal(&mut client, keys(3000));
        collections::assert_mirrored(&mirror, &mut client);
    }
}

#[test]
fn only_a_reader_that_has_asked_from_its_start_gets_patches() {
    let (alone, cluster) = (Node::with_cores(1), Cluster::of_three());
    for (node, is_alone) in [(&alone, true), (&cluster.nodes[0], false)] {
        let (client, [whole, patched]) = (&mut node.connect(), &mut ["$", "$"].map(String::from));
        changes(client, whole);
        // `#` stands for 100,000 bytes.
        let long = "-".repeat(100_000);
        let mut after = |writes: &[&str], cursor: &mut String| {
            writes.iter().for_each(|line| assert!(!ask(client, &line.replace('#', &long)).is_error()));
            let seen = lines(&client.call(&["CHANGES", cursor, "STRINGS", "PATCHED"]), cursor);
            seen.join("|").replace(&long, "#")
        };
        assert_eq!(after(&[], patched), "");
        assert_eq!(
            after(&["SET k x#", "SET k a#", "APPEND k b"], patched),
            if is_alone { "set 0 k a#b 0" } else { "set 0 k x# 0|set 0 k a# 0" }.to_owned() + "|patch 0 k 100001 b 0"
        );
        let seen = after(&["BITFIELD k SET u8 0 65 SET u8 800008 66"], patched);
        assert_eq!(seen, "patch 0 k 100001 B 0|patch 0 k 0 A 0");
        assert_eq!(after(&["PEXPIREAT k 99999999999999"], patched), "patch 0 k 0  99999999999999");
        let seen = after(&[], whole);
        assert!(seen.ends_with("set 0 k A#B 99999999999999") && !seen.contains("patch"), "{seen}");
        assert_eq!(after(&["SET k a", "APPEND k b"], patched), "set 0 k a 0|set 0 k ab 0");
        assert_eq!(changes(client, patched), [""; 0], "the cursor holds without the option, too");
    }
}

#[test]
fn mistakes_are_refused_with_the_way_out() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (line, expected) in [
        ("CHANGES", "wrong number of arguments"),
        ("CHANGES 17", "invalid cursor: pass 0"),
        ("CHANGES 0 COUNT 5", "CHANGES cursor [BLOCK milliseconds] [BYTES bytes]"),
        ("CHANGES 0 BLOCK", "syntax error"),
        ("CHANGES 0 BLOCK -1", "timeout is negative"),
        ("CHANGES 0 BYTES 5", "BYTES must be from 1024"),
    ] {
        let text = error(ask(&mut client, line));
        assert!(text.contains(expected), "{line}: {text}");
    }
    for (rules, is_allowed) in [("%R~*", true), ("~*", true), ("~user:*", false), ("%W~*", false), ("~* db=0", false)] {
        assert_eq!(ask(&mut client, &format!("ACL SETUSER reader reset on >pass +changes {rules}")), Reply::ok());
        let mut reader = node.connect();
        assert_eq!(ask(&mut reader, "AUTH reader pass"), Reply::ok());
        let reply = ask(&mut reader, "CHANGES 0");
        assert!(if is_allowed { !reply.is_error() } else { error(reply).starts_with("NOPERM") }, "{rules}");
    }
    let leaderless = Cluster::of_three_with(&["--replication", "leaderless"]);
    assert!(error(ask(&mut leaderless.nodes[0].connect(), "CHANGES 0")).contains("admin replication log"));
}

#[test]
fn a_cursor_of_another_life_or_another_node_is_reset() {
    let (first, second, mut mirror) = (Node::start(&[]), Node::start(&[]), Mirror::default());
    ask(&mut first.connect(), "SET key:0 first");
    ask(&mut second.connect(), "SET key:1 second");
    mirror.catch_up(&mut first.connect());
    mirror.catch_up(&mut second.connect());
    assert_eq!(mirror.resets, [0..=16383, 0..=16383]);
    mirror.assert_equal(&mut second.connect(), keys(2));
}

fn member(seed: Option<&str>, cores: &str) -> (Node, String) {
    let peer = free_peer_address().to_string();
    let mut flags = vec!["--cores", cores, "--shards", "32", "--peer-listen", &peer, "--replace-after", "2s"];
    // On a busy machine, a pipeline of thousands of reads takes more than the default second.
    flags.extend(["--cluster-timeout", "20s"]);
    flags.extend(seed.iter().flat_map(|seed| ["--seed", seed]));
    (Node::start(&flags), peer)
}

fn is_settled(node: &Node, members: usize) -> bool {
    let status = node.status();
    let copies = text(&ask(&mut node.connect(), "INFO keyspace")).contains("db0:");
    copies
        && status["members"]["alive"] == members
        && status["shards"]["degraded"] == 0
        && status["shards"]["moving"] == 0
}

#[test]
fn a_cursor_outlasts_kills_and_moves() {
    let (first, seed) = member(None, "1");
    let mut nodes = vec![first, member(Some(&seed), "2").0, member(Some(&seed), "1").0];
    let (mut writer, mut random) = (nodes[1].connect(), 1);
    write(&mut writer, &mut random, (2000, 2000));
    fill(&mut writer, 200);
    nodes.iter().for_each(|node| until("three copies", || is_settled(node, 3).then_some(())));
    // One reader follows all the time, through one node after the other. The other one sleeps through it all.
    let (mut eager, mut sleepy) = (Mirror::default(), Mirror::default());
    eager.catch_up(&mut writer);
    sleepy.catch_up(&mut writer);
    let stops = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..20_000).take_while(|_| !stops.load(Ordering::Relaxed)) {
                write(&mut writer, &mut random, (2, 2000));
                edit(&mut writer, &mut random, 1);
            }
        });
        let mut follow = |nodes: &[Node]| {
            until("the cluster has settled", || {
                // Errors leave the cursor as it is.
                nodes.iter().for_each(|node| drop(eager.read(&mut node.connect(), &[])));
                nodes.iter().all(|node| is_settled(node, nodes.len())).then_some(())
            });
        };
        nodes.extend(["2", "1"].map(|cores| member(Some(&seed), cores).0));
        follow(&nodes);
        for victim in [2, 0] {
            nodes.remove(victim).signal(libc::SIGKILL);
            follow(&nodes);
        }
        stops.store(true, Ordering::Relaxed);
    });
    for (mirror, node) in [(&mut eager, &nodes[1]), (&mut sleepy, &nodes[2])] {
        mirror.catch_up(&mut node.connect());
        mirror.assert_equal(&mut node.connect(), keys(2000));
        collections::assert_mirrored(mirror, &mut node.connect());
        assert_eq!(mirror.resets[1..], [], "the backlog has moved with each shard");
    }
}

//! All that a node holds for its clients stays within `maxmemory_clients`, whatever they send or do not read.

use std::io::{Read, Write};
use std::time::Duration;

use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, encode, info_number, text};
use crate::support::{Cluster, Node, Scratch, until};

const MIB: usize = 1 << 20;
/// The limit of these nodes. Each test asks for more than ten times as much.
const LIMIT: usize = 16 * MIB;
/// The most by which a node may grow: the limit, copies in passing, and what the allocator keeps of them.
const MOST_GROWTH: usize = 7 * LIMIT;

fn limited(cores: usize, more: &[&str]) -> Node {
    let cores = cores.to_string();
    Node::start(&[&["--cores", &cores, "--maxmemory", "64mb", "--maxmemory-clients", "16mb"], more].concat())
}

#[track_caller]
fn assert_bounded(node: &Node, before: usize) {
    let grown = node.peak_memory().saturating_sub(before);
    println!("grew by {} MiB", grown / MIB);
    assert!(grown <= MOST_GROWTH, "the node grew by {} MiB", grown / MIB);
}

#[track_caller]
fn assert_refused(reply: &Reply) {
    let Reply::Error(text) = reply else { panic!("it was not refused") };
    assert!(text.contains("OOM") && text.contains("raise maxmemory_clients"), "{text}");
}

/// Bytes that the node holds for clients.
fn held(client: &mut Client) -> usize {
    info_number(client, "memory", "mem_clients_normal")
}

fn until_all_is_back(node: &Node) {
    let mut client = node.connect();
    until("the memory for clients is free", || (held(&mut client) < 64 << 10).then_some(()));
}

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn value(n: usize, len: usize) -> Vec<u8> {
    vec![b'a' + (n % 26) as u8; len]
}

/// Sets the keys `big0`, `big1` and so on. Eight are enough for each core to have one.
fn fill(client: &mut Client, keys: usize, len: usize) {
    for n in 0..keys {
        assert_eq!(client.call(&[b"SET".to_vec(), format!("big{n}").into_bytes(), value(n, len)]), Reply::ok());
    }
}

fn assert_small_requests_are_served(client: &mut Client) {
    let text = "s".repeat(20_000);
    assert_eq!(client.call(&["SET", "small", &text]), Reply::ok());
    assert_eq!(client.call(&["GET", "small"]), Reply::bulk(&text));
}

/// Asks for replies of hundreds of MiB in each way. None of these requests has an effect.
fn ask_for_too_much(client: &mut Client) {
    for keys in [1, 8] {
        let names: Vec<String> = (0..400).map(|n| format!("big{}", n % keys)).collect();
        assert_refused(&client.call(&words(&format!("MGET {}", names.join(" ")))));
    }
    for n in 0..8 {
        for read in [format!("GET big{n}"), format!("GETRANGE big{n} 1 -1"), format!("DUMP big{n}")] {
            let queued = [vec![words("MULTI"), words(&format!("APPEND big{n} x"))], vec![words(&read); 300]].concat();
            assert!(client.pipeline(&queued).iter().all(|reply| !reply.is_error()));
            assert_refused(&client.call(&["EXEC"]));
        }
        assert!(client.call(&words(&format!("MGET big{n} absent big{n}"))).elements()[2].bytes() == value(n, MIB));
    }
}

/// The client has only seen small replies, so the node lets hundreds of its requests go to other cores at once. Each
/// write must come between the reads around it.
fn run_a_long_pipeline(client: &mut Client) {
    assert!(client.pipeline(&vec![words("MGET a b c d e f g h"); 600]).iter().all(|reply| !reply.is_error()));
    let reads = |n: usize| [format!("GET big{}", n % 8), format!("GETRANGE big{} 0 -1", n % 8)][n / 8 % 2].clone();
    let mut lines: Vec<String> = (0..240).map(reads).collect();
    lines.extend((0..8).flat_map(|n| [format!("SET big{n} new"), format!("GET big{n}")]));
    client.send_raw(&lines.iter().flat_map(|line| encode(&words(line))).collect::<Vec<u8>>());
    for n in 0..240 {
        match client.receive() {
            Reply::Bulk(bytes) => assert!(bytes == value(n % 8, MIB), "reply {n} has {} bytes", bytes.len()),
            other => panic!("reply {n} is {other:?}"),
        }
    }
    (0..8).for_each(|_| assert_eq!((client.receive(), client.receive()), (Reply::ok(), Reply::bulk("new"))));
}

#[test]
fn a_reply_that_is_too_large_is_refused_and_a_long_pipeline_is_served() {
    for cores in [1, 2] {
        let node = limited(cores, &[]);
        let mut client = node.connect();
        fill(&mut client, 8, MIB);
        let before = node.peak_memory();
        ask_for_too_much(&mut client);
        run_a_long_pipeline(&mut client);
        // Outside of a control group the allocator keeps large blocks for a while that another core has freed.
        assert_bounded(&node, before + (cores - 1) * 4 * LIMIT);
        until_all_is_back(&node);
    }
}

#[test]
fn the_limit_holds_in_a_cluster() {
    let cluster = Cluster::of_three();
    for node in &cluster.nodes {
        assert_eq!(node.connect().call(&words("CONFIG SET maxmemory-clients 16mb maxmemory 64mb")), Reply::ok());
    }
    let mut client = cluster.nodes[0].connect();
    fill(&mut client, 8, MIB);
    let before: Vec<usize> = cluster.nodes.iter().map(Node::peak_memory).collect();
    ask_for_too_much(&mut client);
    run_a_long_pipeline(&mut client);
    for (node, before) in cluster.nodes.iter().zip(before) {
        assert_bounded(node, before);
        until_all_is_back(node);
    }
}

#[test]
fn the_limit_holds_for_values_on_disk() {
    let scratch = Scratch::new("client-memory");
    let dir = scratch.join("node");
    let path = dir.to_str().expect("a path that can be printed");
    let memory = ["--maxmemory", "16mb", "--maxmemory-clients", "16mb"];
    let node =
        Node::start(&[&["--backend", "tiered", "--dir", path, "--shards", "32", "--cores", "2"], &memory[..]].concat());
    let mut client = node.connect();
    fill(&mut client, 200, MIB);
    let before = node.peak_memory();
    let names: Vec<String> = (0..200).map(|n| format!("big{n}")).collect();
    assert_refused(&client.call(&words(&format!("MGET {}", names.join(" ")))));
    client.send_raw(&names.iter().flat_map(|name| encode(&["GET", name])).collect::<Vec<u8>>());
    (0..200).for_each(|n| assert!(client.receive().bytes() == value(n, MIB), "reply {n}"));
    run_a_long_pipeline(&mut client);
    // Values that come from disk pass through the store, which has a limit of the same size.
    assert_bounded(&node, before + LIMIT);
    until_all_is_back(&node);
}

/// Each client asks for a little, or sends a little, and then does nothing more.
#[test]
fn clients_that_stall_are_closed_and_others_are_served() {
    let half_sent = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4000000\r\n"[..], &value(0, 3 * MIB)].concat();
    let many_arguments = [&b"*1000000\r\n$3\r\nDEL\r\n"[..], &b"$0\r\n\r\n".repeat(MIB / 4)].concat();
    let queued = [encode(&["MULTI"]), encode(&[b"SET".to_vec(), b"k".to_vec(), value(0, 10_000)]).repeat(300)].concat();
    let watched = (0..300).flat_map(|n| encode(&["WATCH".to_owned(), format!("{n:>10000}")])).collect();
    let unread = encode(&["GET", "big0"]).repeat(8);
    for (kind, request) in [half_sent, many_arguments, queued, watched, unread].iter().enumerate() {
        println!("kind {kind}");
        let mut node = limited(2, &[]);
        let mut good = node.connect();
        fill(&mut good, 1, 4 * MIB);
        let before = node.peak_memory();
        let hogs: Vec<Client> = (0..60).map(|_| node.connect()).collect();
        std::thread::scope(|scope| {
            // The node may close a connection before all is written.
            let writing: Vec<_> = hogs.iter().map(|hog| scope.spawn(|| _ = hog.socket().write_all(request))).collect();
            until("all is written", || {
                assert_small_requests_are_served(&mut good);
                writing.iter().all(|thread| thread.is_finished()).then_some(())
            });
        });
        assert_small_requests_are_served(&mut good);
        assert_bounded(&node, before);
        drop(hogs);
        until_all_is_back(&node);

        // One alone stays until another client needs its memory.
        let large = [b"SET".to_vec(), b"large".to_vec(), value(0, 11 * MIB)];
        until("it is closed", || {
            let mut hog = node.connect();
            let id = hog.call(&["CLIENT", "ID"]).integer().to_string();
            hog.send_raw(request);
            until("it holds memory", || (held(&mut good) > 2 * MIB).then_some(()));
            until("a large request gets room", || (good.call(&large) == Reply::ok()).then_some(()));
            // The large request may have come before the hog had all that it asks for, and so has fitted beside it.
            let is_closed = good.call(&["CLIENT", "LIST", "ID", &id]).bytes().is_empty();
            drop(hog);
            until_all_is_back(&node);
            is_closed.then_some(())
        });
        assert!(
            node.output().lines().any(|line| line.contains("closed a client") && line.contains("maxmemory_clients"))
        );
        node.assert_well();
    }
}

#[test]
fn a_request_that_is_too_large_is_skipped_and_its_connection_goes_on() {
    let node = limited(2, &[]);
    let mut client = node.connect();
    let before = node.peak_memory();
    let long_value = encode(&[b"SET".to_vec(), b"k".to_vec(), value(0, 15 * MIB), b"NX".to_vec()]);
    let pairs = |count: usize, len: usize| {
        let pair = encode(&[b"k".to_vec(), value(0, len)]).split_off(4);
        [format!("*{}\r\n$4\r\nMSET\r\n", 2 * count + 1).into_bytes(), pair.repeat(count)].concat()
    };
    for request in [long_value, pairs(200, MIB), pairs(200_000, 1)] {
        client.send_raw(
            &[encode(&["MULTI"]), request.clone(), encode(&["EXEC"]), request, encode(&["GET", "k"])].concat(),
        );
        assert_eq!(client.receive(), Reply::ok());
        assert_refused(&client.receive());
        assert!(matches!(client.receive(), Reply::Error(text) if text.starts_with("EXECABORT")));
        assert_refused(&client.receive());
        assert_eq!(client.receive(), Reply::Null);
    }
    assert_bounded(&node, before);
}

#[test]
fn a_write_whose_reply_has_no_room_is_not_done() {
    let node = limited(2, &[]);
    let mut client = node.connect();
    fill(&mut client, 8, 2 * MIB);
    assert_eq!(client.call(&words("CONFIG SET maxmemory-clients 2mb")), Reply::ok());
    for n in 0..8 {
        for write in ["GETDEL _", "GETSET _ new", "SET _ new GET", "GETEX _ PX 1"] {
            assert_refused(&client.call(&words(&write.replace('_', &format!("big{n}")))));
        }
        assert_eq!(client.call(&words(&format!("STRLEN big{n}"))), Reply::Integer(2 * MIB as i64));
        // Here the reply becomes large only while the transaction runs.
        let lines = ["MULTI", "SETRANGE _ 1000000 x", "GET _", "GETDEL _", "STRLEN _", "EXEC"];
        let replies = client.pipeline(&lines.map(|line| words(&line.replace('_', &format!("grown{n}")))));
        assert!(text(&replies[5]).starts_with("EXECABORT Transaction discarded because of: OOM"), "{:?}", replies[5]);
        assert_eq!(client.call(&words(&format!("EXISTS grown{n}"))), Reply::Integer(0));
    }
}

/// The size of such a reply is known only when its computation ends, long after the command has run.
#[test]
fn a_computed_reply_that_has_no_room_is_refused_and_its_connection_goes_on() {
    for cores in [1, 2] {
        let node = limited(cores, &[]);
        let mut client = node.connect();
        for key in ["a", "b", "c"] {
            for n in 0..14 {
                assert!(!client.call(&[b"RPUSH".to_vec(), key.into(), value(n, MIB)]).is_error());
            }
            let replies = client.pipeline(&["PING", &format!("DUMP {key}"), &format!("DEL {key}")].map(words));
            assert_refused(&replies[1]);
            assert!(!replies[0].is_error() && !replies[2].is_error(), "{replies:?}");
        }
        until_all_is_back(&node);
    }
}

#[test]
fn keys_are_listed_in_parts_or_not_at_all() {
    let node = limited(2, &[]);
    let mut client = node.connect();
    let sets: Vec<_> = (0..4000).map(|n| vec![b"SET".to_vec(), format!("{n:>5000}").into_bytes(), vec![]]).collect();
    assert!(client.pipeline(&sets).iter().all(|reply| *reply == Reply::ok()));
    assert_refused(&client.call(&["KEYS", "*"]));
    let (mut cursor, mut keys) = (b"0".to_vec(), 0);
    while keys == 0 || cursor != b"0" {
        let reply = client.call(&[&b"SCAN"[..], &cursor, b"COUNT", b"1000000"]);
        let found = reply.elements()[1].elements().len();
        assert!(found * 5000 < LIMIT / 2, "{found} keys at once");
        (cursor, keys) = (reply.elements()[0].bytes().to_vec(), keys + found);
    }
    assert_eq!(keys, 4000);
}

/// Together they ask for much more than the limit, but each reads its reply.
#[test]
fn clients_that_read_take_turns() {
    let node = limited(2, &[]);
    fill(&mut node.connect(), 8, 2 * MIB);
    let before = node.peak_memory();
    std::thread::scope(|scope| {
        for n in 0..24 {
            let mut client = node.connect();
            scope.spawn(move || {
                assert!(client.call(&words(&format!("GET big{}", n % 8))).bytes() == value(n % 8, 2 * MIB))
            });
        }
    });
    assert_bounded(&node, before);
}

/// Together they send much more than the limit, faster than the node can take it. It reads only what has room.
#[test]
fn clients_that_load_data_take_turns() {
    let node = limited(2, &[]);
    for (len, count) in [(1000, 2000), (MIB / 2, 4)] {
        let set = |n: usize| encode(&[b"SET".to_vec(), vec![b'a' + (n % 8) as u8], value(n, len)]);
        let requests: Vec<u8> = (0..count).flat_map(set).collect();
        std::thread::scope(|scope| {
            for _ in 0..50 {
                let (mut client, requests) = (node.connect(), &requests);
                scope.spawn(move || {
                    client.send_raw(requests);
                    (0..count).for_each(|_| assert_eq!(client.receive(), Reply::ok()));
                });
            }
        });
    }
}

/// The copy of a request takes over the room of its input, so the next request needs room of its own. A transaction
/// keeps the copy here, as the lane to a slow core does.
#[test]
fn a_pipeline_of_long_requests_leaves_room_for_a_latecomer() {
    let node = limited(1, &[]);
    let (mut loader, mut latecomer) = (node.connect(), node.connect());
    let set = encode(&[b"SET".to_vec(), b"k".to_vec(), value(0, 9 * MIB)]);
    let (most, end) = set.split_at(set.len() - 1);
    assert_eq!(loader.call(&["MULTI"]), Reply::ok());
    loader.send_raw(most);
    until("the node has read it", || {
        (info_number(&mut latecomer, "stats", "total_net_input_bytes") > most.len()).then_some(())
    });
    // One read ends the first request and announces the second.
    loader.send_raw(&[end, &set[..100]].concat());
    assert!(!loader.receive().is_error());
    assert_small_requests_are_served(&mut latecomer);
    assert!(held(&mut latecomer) <= LIMIT / 4 * 3);
}

/// Each of them has sent little so far, but has announced a million arguments.
#[test]
fn commands_with_very_many_arguments_leave_room_for_a_latecomer() {
    let node = limited(1, &[]);
    let (mut loader, mut latecomer) = (node.connect(), node.connect());
    let mut hogs: Vec<Client> = (0..50).map(|_| node.connect()).collect();
    hogs.iter_mut().for_each(|hog| assert!(!hog.call(&["PING"]).is_error()));
    loader.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12400000\r\n");
    until("it has its room", || (held(&mut latecomer) > 11 * MIB).then_some(()));
    let beginning = [&b"*1000000\r\n$3\r\nDEL\r\n"[..], &b"$0\r\n\r\n".repeat(10_000)].concat();
    hogs.iter_mut().for_each(|hog| hog.send_raw(&beginning));
    // In each of these turns the node reads on, where it may.
    (0..20).for_each(|_| assert!(!latecomer.call(&["PING"]).is_error()));
    assert_small_requests_are_served(&mut node.connect());
}

/// Large replies fill the memory that requests may wait for, while more requests keep coming.
#[test]
fn clients_that_read_while_they_send_are_slowed_and_not_closed() {
    let node = limited(2, &[]);
    fill(&mut node.connect(), 8, MIB / 2);
    let round = |n: usize| {
        let read = format!("MGET big{} big{}", n % 8, (n + 3) % 8);
        [encode(&words(&read)), encode(&[b"SET".to_vec(), vec![b'a' + (n % 8) as u8], value(n, 100_000)])].concat()
    };
    let requests: Vec<u8> = (0..20).flat_map(round).collect();
    std::thread::scope(|scope| {
        for _ in 0..40 {
            let (mut client, requests) = (node.connect(), &requests);
            let mut socket = client.socket().try_clone().expect("a descriptor");
            scope.spawn(move || socket.write_all(requests).expect("the node reads on"));
            scope.spawn(move || {
                for _ in 0..40 {
                    // On a slow machine a request may wait too long for others.
                    let reply = client.receive();
                    if reply.is_error() {
                        assert_refused(&reply);
                    }
                }
            });
        }
    });
    until_all_is_back(&node);
}

/// The reply of one core counts while it waits for that of the other. All requests come in the same turn.
#[test]
fn simultaneous_reads_over_two_cores_do_not_share_one_grant() {
    let node = limited(2, &[]);
    let mut clients = Vec::from_iter((0..40).map(|_| node.connect()));
    let keys_of = |client| Vec::from_iter((0..8).map(|n| format!("k{client}x{n}"))).join(" ");
    for (n, client) in clients.iter_mut().enumerate() {
        for key in words(&keys_of(n)) {
            assert_eq!(client.call(&[b"SET".to_vec(), key, value(n, MIB / 16)]), Reply::ok());
        }
    }
    let (before, sent) = (node.peak_memory(), std::time::Instant::now());
    node.signal(libc::SIGSTOP);
    for (n, client) in clients.iter_mut().enumerate() {
        client.send_raw(&encode(&words(&format!("MGET {}", vec![keys_of(n); 8].join(" ")))));
    }
    node.signal(libc::SIGCONT);
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || match client.receive() {
                reply if reply.is_error() => {
                    assert_refused(&reply);
                    assert!(sent.elapsed() >= Duration::from_secs(3), "it has not waited for the others");
                }
                reply => assert_eq!(reply.elements().len(), 64),
            });
        }
    });
    assert_bounded(&node, before);
    until_all_is_back(&node);
}

#[test]
fn reads_over_two_cores_are_told_if_they_never_fit_and_end_with_their_client() {
    let node = limited(2, &[]);
    let (mut client, mut leaving) = (node.connect(), node.connect());
    fill(&mut client, 56, MIB / 4);
    let read = |keys| words(&format!("MGET{}", String::from_iter((0..keys).map(|n| format!(" big{n}")))));
    leaving.send_raw(&encode(&read(24)).repeat(20));
    assert_eq!(leaving.receive().elements().len(), 24);
    assert_eq!(client.call(&words("CLIENT KILL TYPE normal")), Reply::Integer(1));
    drop(leaving);
    until("the client is gone", || (info_number(&mut client, "clients", "connected_clients") == 1).then_some(()));
    until_all_is_back(&node);
    let refusal = text(&client.call(&read(56)));
    assert_eq!(info_number(&mut client, "everything", "panics"), 0);
    assert!(refusal.starts_with("OOM") && refusal.contains("ask for less at once"), "{refusal}");
}

/// Longer than a client above its share may stall.
const LONG_STALL: Duration = Duration::from_secs(12);

/// The kernel holds megabytes of the reply, and takes no more from the node in all that time.
#[test]
fn a_client_that_reads_slowly_is_not_closed() {
    const PARTS: u32 = 100;
    let node = limited(1, &[]);
    let mut client = node.connect();
    fill(&mut client, 1, 10 * MIB);
    client.send_raw(&encode(&["GET", "big0"]));
    let mut reply = vec![0; 10 * MIB];
    let (start, rest) = reply.split_at_mut(PARTS as usize * 8000);
    for part in start.chunks_mut(8000) {
        client.socket().read_exact(part).expect("the reply goes on");
        std::thread::sleep(LONG_STALL / PARTS);
    }
    client.socket().read_exact(rest).expect("the reply goes on");
}

#[test]
fn the_time_in_which_a_node_stands_still_does_not_count_against_a_client() {
    let node = limited(1, &[]);
    let (mut client, mut other) = (node.connect(), node.connect());
    let set = encode(&[b"SET".to_vec(), b"k".to_vec(), value(0, 10 * MIB)]);
    let (most, end) = set.split_at(set.len() - 1);
    client.send_raw(most);
    until("the node has read it", || {
        (info_number(&mut other, "stats", "total_net_input_bytes") > most.len()).then_some(())
    });
    // The round that removes expired keys also looks for clients that stall.
    let mut until_a_round = || {
        let before = info_number(&mut other, "stats", "expired_keys");
        assert_eq!(other.call(&["SET", "brief", "v", "PX", "1"]), Reply::ok());
        until("the key is removed", || (info_number(&mut other, "stats", "expired_keys") > before).then_some(()));
    };
    until_a_round();
    node.signal(libc::SIGSTOP);
    std::thread::sleep(LONG_STALL);
    node.signal(libc::SIGCONT);
    until_a_round();
    client.send_raw(end);
    assert_eq!(client.try_receive(), Some(Reply::ok()));
}

/// The client pauses for longer than the node waits for the rest of a refused request.
#[test]
fn a_client_that_is_closed_gets_its_earlier_replies_and_the_error() {
    let node = Node::start(&["--cores", "2", "--maxmemory", "0", "--max-value", "8mb"]);
    fill(&mut node.connect(), 8, 6 * MIB);
    let too_long = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$20000000\r\n";
    let mut clients: Vec<Client> = (0..8).map(|_| node.connect()).collect();
    for (n, client) in clients.iter_mut().enumerate() {
        // The replies of another core come after the refusal.
        let reads = [encode(&words(&format!("GET big{n}"))), encode(&words(&format!("GET big{}", (n + 1) % 8)))];
        client.send_raw(&[&reads.concat().repeat(2), &too_long[..]].concat());
    }
    for _ in 0..2 {
        let mut silent = node.connect();
        silent.send_raw(too_long);
        silent.drain();
    }
    for client in &mut clients {
        (0..4).for_each(|_| assert_eq!(client.receive().bytes().len(), 6 * MIB));
        assert!(client.receive().is_error());
    }
    clients.iter_mut().for_each(|client| assert_eq!(client.try_receive(), None));
}

#[test]
fn short_replies_add_up_in_a_transaction() {
    for cores in [1, 2] {
        let node = limited(cores, &[]);
        let mut client = node.connect();
        assert_eq!(client.call(&["MSET", "{a}1", &"ab".repeat(100), "{a}2", &"a".repeat(100)]), Reply::ok());
        for line in ["LCS {a}1 {a}2 IDX WITHMATCHLEN", "COMMAND LIST"] {
            for (count, fits) in [(100, true), (5000, false)] {
                let queued = [vec![words("MULTI")], vec![words(line); count]].concat();
                assert!(client.pipeline(&queued).iter().all(|reply| !reply.is_error()));
                let replies = client.call(&["EXEC"]);
                if fits { assert_eq!(replies.elements().len(), count) } else { assert_refused(&replies) }
            }
        }
    }
}

#[test]
fn users_and_their_compiled_patterns_are_bounded() {
    let node = limited(1, &[]);
    let mut client = node.connect();
    let before = node.peak_memory();
    let mut set = |name: usize, patterns: usize, pattern: &str| {
        let rules: String = (0..patterns).map(|n| format!(" ~{n}{pattern}")).collect();
        client.call(&words(&format!("ACL SETUSER u{name}{rules}")))
    };
    assert!(matches!(set(0, 20, &"*?".repeat(30_000)), Reply::Error(text) if text.contains("65536 bytes at most")));
    for (patterns, pattern) in [(1, "*?".repeat(10_000)), (500, "?".to_owned()), (1000, ":*".to_owned())] {
        let replies: Vec<Reply> = (0..30).map(|name| set(name, patterns, &pattern)).collect();
        assert!(matches!(&replies[29], Reply::Error(text) if text.contains("raise maxmemory_clients")));
        assert_eq!(replies[0], Reply::ok());
        (0..30).for_each(|name| _ = node.connect().call(&words(&format!("ACL DELUSER u{name}"))));
    }
    let grown = node.peak_memory() - before;
    assert!(grown < 2 * LIMIT, "the node grew by {} MiB", grown / MIB);
}

#[test]
fn a_file_of_users_does_not_depend_on_the_limit() {
    let scratch = Scratch::new("many-users");
    let path = scratch.join("many-users.acl");
    let rules: String = (0..100).map(|n| format!(" ~app:{n}:[0-9]*")).collect();
    let users: String = (0..50).map(|n| format!("user u{n} on >secret +@read{rules}\n")).collect();
    std::fs::write(&path, users + "user default on nopass ~* +@all\n").expect("a directory for tests");
    let node = limited(1, &["--aclfile", path.to_str().expect("a path that can be printed")]);
    let mut client = node.connect();
    assert_eq!(client.call(&words("ACL LOAD")), Reply::ok());
    assert_eq!(client.call(&words("ACL LIST")).elements().len(), 51);
    assert_eq!(client.call(&words("ACL SETUSER u0 off")), Reply::ok());
}

#[test]
fn idle_clients_keep_no_buffers() {
    let node = limited(2, &[]);
    let mut clients: Vec<Client> = (0..1000).map(|_| node.connect()).collect();
    fill(&mut clients[0], 1, 200_000);
    let before = node.peak_memory();
    for client in &mut clients {
        (0..2).for_each(|_| assert_eq!(client.call(&["GET", "big0"]).bytes().len(), 200_000));
    }
    assert_bounded(&node, before);
    until_all_is_back(&node);
    assert!(clients.iter_mut().all(|client| !client.call(&["PING"]).is_error()));
}

#[test]
fn without_maxmemory_one_value_passes_the_limit() {
    let node = Node::start(&["--cores", "2", "--maxmemory", "0", "--maxmemory-clients", "1mb", "--max-value", "8mb"]);
    let mut client = node.connect();
    fill(&mut client, 8, 8 * MIB);
    for n in 0..8 {
        let (key, long) = (format!("big{n}").into_bytes(), value(n, 8 * MIB));
        assert!(client.call(&[b"GET", &key[..]]).bytes() == long);
        assert!(client.call(&[&b"GETSET"[..], &key, &long]).bytes() == long);
        assert_refused(&client.call(&[&b"MGET"[..], &key, &key]));
    }
}

#[test]
fn a_long_json_reply_is_one_value_and_counts_until_it_is_read() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "0", "--maxmemory-clients", "4mb"]);
    let (mut client, mut slow) = (node.connect(), node.connect());
    let document = format!("\"{}\"", "x".repeat(5 * MIB));
    assert_eq!(client.call(&["JSON.SET", "long", "$", &document]), Reply::ok());
    let replies = client.pipeline(&["MULTI", "JSON.GET long", "EXEC"].map(words));
    assert!(replies[2].elements()[0].bytes() == document.as_bytes());

    // The reply is far longer than its document, and than what the kernel takes.
    assert_eq!(client.call(&words("CONFIG SET maxmemory-clients 64mb")), Reply::ok());
    assert_eq!(client.call(&["JSON.SET", "list", "$", &format!("[{}]", ["1"; 100_000].join(","))]), Reply::ok());
    slow.send_raw(&encode(&["JSON.GET", "list", "INDENT", &" ".repeat(200)]));
    until("the reply counts", || (held(&mut client) > 19 * MIB).then_some(()));
    assert_eq!(slow.receive().bytes().len(), 100_000 * 202 + 1);
    until_all_is_back(&node);
}

#[test]
#[ignore = "needs redis-server"]
fn the_changes_of_a_primary_are_never_refused() {
    let redis = RedisServer::start(&[]);
    let node = Node::start(&["--cores", "2", "--maxmemory", "64mb", "--maxmemory-clients", "1mb"]);
    let (mut client, mut primary) = (node.connect(), redis.connect());
    assert_eq!(primary.call(&words("SET copied 1")), Reply::ok());
    assert_eq!(client.call(&words(&format!("REPLICAOF 127.0.0.1 {}", redis.address.port()))), Reply::ok());
    until("the copy is there", || (client.call(&words("GET copied")) == Reply::bulk("1")).then_some(()));
    fill(&mut primary, 8, 2 * MIB);
    for n in 0..8 {
        let length = words(&format!("STRLEN big{n}"));
        until("the value is there", || (client.call(&length) == Reply::Integer(2 * MIB as i64)).then_some(()));
    }
}

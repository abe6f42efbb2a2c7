//! `import --from` copies real servers while they run, and leaves the writes of other clients on the target alone.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use super::back::writer::{RandomWriter, differences, fill};
use super::back::{assert_ends, load, until_reply, until_said};
use super::compare::{assert_compared, run_all};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, slot_of, text};
use crate::support::{Cluster, Node, RaiseOnDrop, Scratch, free_address, node_command, refused, until};

const EVENTS: [&str; 2] = ["--notify-keyspace-events", "EA"];

fn importer(from: SocketAddr, into: &Node, flags: &[&str]) -> Node {
    let addresses = ["import", "--from", &from.to_string(), "--into", &into.resp.to_string()];
    Node::spawn(node_command(&[&addresses, flags].concat()))
}

fn follower(from: SocketAddr, into: &Node, flags: &[&str]) -> Node {
    let running = importer(from, into, &[&["--follow"], flags].concat());
    until_said(&running, "following");
    running
}

/// Returns all that it has said.
#[track_caller]
fn finish(mut running: Node, code: i32) -> String {
    running.signal(libc::SIGINT);
    assert_eq!(running.wait().code(), Some(code));
    running.output()
}

#[track_caller]
fn assert_has(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)), "{said}");
}

#[track_caller]
fn assert_same(server: &RedisServer, node: &Node) {
    assert_eq!(differences(&mut server.connect(), &mut node.connect()), [""; 0]);
    assert_compared([server.address, node.resp], &[], 0, &["equal"]);
}

/// Waits until the target has all that was written to the source before: the second marker is of a later round.
fn pass_marker(source: &mut Client, target: &mut Client, value: &str) {
    for marker in [1, 2].map(|nth| format!("{value}.{nth}")) {
        run_all(source, &format!("SET marker {marker}"));
        until_reply(target, "GET marker", Reply::bulk(marker));
    }
}

fn program(variable: &str) -> String {
    std::env::var(variable).expect("scripts/test names the server")
}

#[test]
fn a_copy_keeps_the_keys_of_the_node_unless_it_is_to_replace_them() {
    let [old, node] = [1, 2].map(Node::with_cores);
    let (source, target) = (&mut old.connect(), &mut node.connect());
    fill(source);
    run_all(source, "MSET both 1 other old|SET timed v PXAT 9000000000000|SELECT 9|SADD ninth a");
    run_all(target, "MSET both 1 other new own 1");
    load(source, "shop", "1");
    assert_ends(importer(old.resp, &node, &[]), 1, "\"other\" in database 0 is kept");
    assert_ends(importer(old.resp, &node, &["--keep-existing"]), 0, "1 keys that another client has written");
    assert_eq!(differences(source, target), ["other of database 0", "own of database 0"]);
    load(source, "shop", "2");
    assert_ends(importer(old.resp, &node, &["--replace"]), 0, "3 strings, 6 collections and 1 function libraries");
    assert_eq!(differences(source, target), [""; 0]);

    assert_ends(importer(node.resp, &node, &[]), 1, "have the same data");
    assert_ends(importer(free_address(), &node, &["--replace"]), 1, "no answer from");
    for words in [&["dump.rdb", "--from", "a"][..], &["dump.rdb", "--follow"], &["--replace"]] {
        assert_eq!(refused(&[&["import"], words].concat()).status.code(), Some(2), "{words:?}");
    }
}

#[test]
#[ignore = "needs Valkey"]
fn a_cluster_follows_a_valkey_through_faults_and_the_comparison_mends_the_rest() {
    let valkey = RedisServer::of_program(&program("VALKEY_SERVER"), &["--notify-keyspace-events", "KAm"]);
    let mut cluster = Cluster::restartable(3, &["--shards", "32"]);
    let (source, mut writer) = (&mut valkey.connect(), RandomWriter::without(&[]));
    fill(source);
    ["kept", "dropped"].iter().for_each(|name| load(source, name, "1"));
    run_all(source, "SELECT 1|SET flushed 1|SELECT 0");
    let running = follower(valkey.address, &cluster.nodes[2], &[]);
    for round in 0..8 {
        writer.write(source, 200);
        match round {
            2 => run_all(source, "CLIENT KILL TYPE pubsub"),
            3 => cluster.kill(0),
            4 | 6 => run_all(&mut cluster.nodes[2].connect(), "CLIENT KILL TYPE normal"),
            5 => run_all(source, "CLIENT KILL TYPE normal"),
            _ => {}
        }
        writer.write(source, 100);
        pass_marker(&mut valkey.connect(), &mut cluster.nodes[2].connect(), &round.to_string());
    }
    // None of these causes an event.
    run_all(source, "CONFIG SET notify-keyspace-events K|SELECT 1|FLUSHDB|SET unheard 1|FUNCTION DELETE dropped");
    load(source, "kept", "2");
    assert_has(&finish(running, 0), &["the comparison has mended", "finished"]);
    assert_same(&valkey, &cluster.nodes[2]);
}

#[test]
#[ignore = "needs Redis 8"]
fn events_bring_every_change_of_redis_8() {
    let (server, node) = (RedisServer::of_program(&program("REDIS_8_SERVER"), &EVENTS), Node::with_cores(2));
    let (source, target) = (&mut server.connect(), &mut node.connect());
    fill(source);
    let running = follower(server.address, &node, &[]);
    // Reads and acknowledgements of groups cause no events.
    let mut writer = RandomWriter::without(&["XREADGROUP", "XACK", "XAUTOCLAIM"]);
    for _ in 0..4 {
        writer.write(source, 400);
        until("both are equal", || differences(source, target).is_empty().then_some(()));
    }
    run_all(source, "XGROUP CREATE y g 0 MKSTREAM|XADD y 1 f v|XREADGROUP GROUP g c STREAMS y >|ARSET array 0 a");
    pass_marker(source, target, "read");
    run_all(source, "XACK y g 1");
    let said = finish(running, 0);
    assert_has(&said, &["\"array\" in database 0 is left out", "left out: 1 values of modules and of other types"]);
    assert!(!said.contains("mended 0 keys") && !said.contains("waiting"), "{said}");
    run_all(source, "DEL array");
    assert_same(&server, &node);
}

#[test]
#[ignore = "needs redis-server"]
fn what_another_client_writes_on_the_target_is_never_overwritten_or_deleted() {
    let (server, node) = (RedisServer::start(&EVENTS), Node::with_cores(2));
    let (source, target) = (&mut server.connect(), &mut node.connect());
    run_all(source, "MSET changed 1 dropped 1 deleted 1 flushed 1 plain 1|RPUSH list a|PFADD counted a");
    load(source, "shop", "1");
    let running = follower(server.address, &node, &[]);
    run_all(target, "MSET changed own dropped own flushed own made own|DEL deleted|RPUSH list own|PFCOUNT counted");
    load(target, "shop", "'own'");
    run_all(source, "MSET changed 2 deleted 2 made 2 plain 2|DEL dropped|RPUSH list b|PFADD counted b");
    pass_marker(source, target, "1");
    assert_eq!([ask(target, "GET plain"), ask(target, "PFCOUNT counted")], [Reply::bulk("2"), Reply::Integer(2)]);
    run_all(source, "FLUSHALL|FUNCTION FLUSH|SET deleted 3");
    let said = finish(running, 1);
    assert_has(&said, &["5 keys that another client has written", "\"deleted\" in database 0 stays away", "\"shop\""]);
    assert_eq!(ask(target, "MGET changed dropped flushed made").elements(), vec![Reply::bulk("own"); 4]);
    assert_eq!([ask(target, "LINDEX list 1"), ask(target, "FCALL shop 0")], [Reply::bulk("own"), Reply::bulk("own")]);
    assert_eq!(ask(target, "DBSIZE"), Reply::Integer(5));
}

/// The client writes each key once, at a moment when the import is busy with that key.
#[test]
#[ignore = "needs redis-server"]
fn a_write_that_races_with_the_import_stays_and_the_end_waits_for_the_writers() {
    const KEYS: usize = 200;
    let (server, node, ends) = (RedisServer::start(&EVENTS), Node::with_cores(2), AtomicBool::new(false));
    let (mut running, target) = (follower(server.address, &node, &[]), &mut node.connect());
    std::thread::scope(|scope| {
        let _ends = RaiseOnDrop(&ends);
        scope.spawn(|| {
            let (source, all) = (&mut server.connect(), Vec::from_iter((0..KEYS).map(|nth| format!("INCR k{nth}"))));
            let all = Vec::from_iter(all.iter().map(|line| line.split(' ').map(Vec::from).collect()));
            while !ends.load(Ordering::Relaxed) {
                source.pipeline(&all);
            }
        });
        until("the keys arrive", || (ask(target, "DBSIZE") == Reply::Integer(KEYS as i64)).then_some(()));
        for nth in 0..KEYS {
            run_all(target, &format!("SET k{nth} own"));
            // A transaction over all keys takes the time in which the import gets to its next step.
            run_all(target, "MULTI|KEYS *|EXEC");
        }
        running.signal(libc::SIGTERM);
        until_said(&running, "finishing");
    });
    assert_eq!(running.wait().code(), Some(1));
    (0..KEYS).for_each(|nth| assert_eq!(ask(target, &format!("GET k{nth}")), Reply::bulk("own"), "{nth}"));
}

#[test]
#[ignore = "needs redis-server"]
fn a_source_without_events_is_refused_before_the_copy_also_if_it_hides_its_settings() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("live"));
    let (server, target) = (RedisServer::start(&[]), &mut node.connect());
    let rights = "~* &* +@read +@connection +@transaction +info +function|list +psubscribe";
    let source = &mut server.connect();
    for (user, more) in [("reader", "-@write"), ("app", "+@write")] {
        assert_eq!(ask(source, &format!("ACL SETUSER {user} on >sesame {rights} {more}")), Reply::ok());
    }
    run_all(source, "SET k v");
    let password = folder.file("password", &[b"sesame"]);
    let login = |user| ["--from-user", user, "--from-password-file", password.to_str().unwrap()];
    for (setting, words) in [("Ex", "no keyspace events, so"), ("Kg$lsz", "no keyspace events of the classes ht")] {
        run_all(source, &format!("CONFIG SET notify-keyspace-events {setting}"));
        assert_ends(importer(server.address, &node, &["--follow"]), 1, words);
        assert_ends(importer(server.address, &node, &[&["--follow"], &login("app")[..]].concat()), 1, words);
    }
    assert_eq!([ask(source, "DBSIZE"), ask(target, "DBSIZE")], [Reply::Integer(1), Reply::Integer(0)]);
    run_all(source, "CONFIG SET notify-keyspace-events KA");
    for (user, is_unsure) in [("app", false), ("reader", true)] {
        let running = follower(server.address, &node, &[&["--replace"], &login(user)[..]].concat());
        pass_marker(source, target, user);
        let said = running.output();
        assert!(said.contains("may send no keyspace events") == is_unsure && !said.contains("sesame"), "{said}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn large_keys_arrive_unfit_ones_are_named_and_a_full_node_is_waited_for() {
    let flags = ["--databases", "20", "--rename-command", "PEXPIRETIME", ""];
    let server = RedisServer::start(&[&EVENTS[..], &flags].concat());
    // The large key is longer than the backlog of its shard.
    let limits = ["--max-value", "1mb", "--maxmemory", "16mb", "--backlog-size", "1mb"];
    let cluster = Cluster::restartable(2, &[&limits[..], &["--shards", "32"]].concat());
    let node = &cluster.nodes[0];
    let (source, target, item) = (&mut server.connect(), &mut node.connect(), "v".repeat(1_000_000));
    run_all(source, "SET grows v|SET timed v EX 9999|SELECT 19|SET high v|SELECT 0");
    let running = follower(server.address, node, &[]);
    run_all(source, &format!("MULTI|{}EXPIRE large 9999|EXEC", format!("RPUSH large {item}|").repeat(20)));
    until_said(&running, "OOM");
    (0..2).for_each(|at| cluster.run(at, "CONFIG SET maxmemory 1gb"));
    until_reply(target, "LLEN large", Reply::Integer(20));
    assert!(ask(target, "TTL large").integer() > 9000);
    run_all(source, "PERSIST large|SETRANGE grows 2000000 v");
    let parts = ["1 keys of databases that the node lacks", "1 values that are longer than the node's max_value"];
    assert_has(&finish(running, 0), &parts);
    run_all(source, "DEL grows|SELECT 19|DEL high");
    assert_compared([server.address, node.resp], &[], 0, &["the same 2 keys"]);
    assert_eq!(ask(target, "DBSIZE"), Reply::Integer(2));
}

#[test]
#[ignore = "needs redis-server"]
fn the_node_keeps_its_copies_if_the_source_restarts_empty() {
    let (server, node) = (RedisServer::start(&EVENTS), Node::with_cores(1));
    run_all(&mut server.connect(), "MSET a 1 b 2");
    let running = follower(server.address, &node, &[]);
    let _empty = server.restart_empty(&EVENTS);
    assert_ends(running, 1, "has restarted with 0 of its 2 keys");
    assert_eq!(ask(&mut node.connect(), "DBSIZE"), Reply::Integer(2));
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_cluster_is_followed_through_the_migration_of_a_slot() {
    let buses = [(); 2].map(|()| free_address().port().to_string());
    let start = |bus: &String| {
        RedisServer::start(&[&EVENTS[..], &["--cluster-enabled", "yes", "--cluster-port", bus.as_str()]].concat())
    };
    let (servers, node) = (buses.each_ref().map(start), Node::with_cores(1));
    let ([low, high], target) = (&mut servers.each_ref().map(RedisServer::connect), &mut node.connect());
    let (port, slot) = (servers[1].address.port(), slot_of(b"bar"));
    run_all(low, "CLUSTER ADDSLOTSRANGE 0 8191|CLUSTER SET-CONFIG-EPOCH 1");
    run_all(high, "CLUSTER ADDSLOTSRANGE 8192 16383|CLUSTER SET-CONFIG-EPOCH 2");
    run_all(low, &format!("CLUSTER MEET 127.0.0.1 {port} {}", buses[1]));
    for server in [&mut *low, &mut *high] {
        until("the cluster is up", || text(&ask(server, "CLUSTER INFO")).contains("cluster_state:ok").then_some(()));
    }
    run_all(low, "MSET {bar}moved 1 {bar}later 1|SET b 1");
    run_all(high, "HSET foo f 1");
    assert_ends(importer(servers[1].address, &node, &[]), 0, "3 strings and 1 collections");
    let running = follower(servers[0].address, &node, &["--replace"]);
    run_all(high, "HSET foo f 2");
    until_reply(target, "HGET foo f", Reply::bulk("2"));

    let [from, to] = [&mut *low, &mut *high].map(|server| text(&ask(server, "CLUSTER MYID")));
    run_all(high, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"));
    run_all(low, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}|MIGRATE 127.0.0.1 {port} {{bar}}moved 0 60000"));
    until_said(&running, "waiting");
    assert_eq!(ask(target, "GET {bar}moved"), Reply::bulk("1"));
    run_all(low, &format!("SET {{bar}}later 2|DEL b|MIGRATE 127.0.0.1 {port} {{bar}}later 0 60000"));
    [high, low].into_iter().for_each(|server| run_all(server, &format!("CLUSTER SETSLOT {slot} NODE {to}")));
    assert_has(&finish(running, 0), &["2 strings and 1 collections"]);
    assert_eq!(ask(target, "MGET {bar}moved {bar}later").elements(), ["1", "2"].map(Reply::bulk));
    assert_eq!(ask(target, "DBSIZE"), Reply::Integer(3));
}

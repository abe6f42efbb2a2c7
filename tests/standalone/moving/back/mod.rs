//! The way back: `export --follow` into real servers, with faults on both sides.

mod obstacles;
mod safety;
pub(super) mod writer;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use super::compare::{assert_compared, run_all};
use super::until_level;
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Node, RaiseOnDrop, Scratch, free_address, node_command, refused, until};
use writer::{RandomWriter, differences, fill};

/// Writes of which Valkey tells its replicas only a part.
const UNREPLICATED: [&str; 2] = ["XREADGROUP", "XAUTOCLAIM"];

fn exporter(from: impl ToString, into: SocketAddr, flags: &[&str]) -> Node {
    let addresses = ["export", "--follow", "--from", &from.to_string(), "--into", &into.to_string()];
    Node::spawn(node_command(&[&addresses, flags].concat()))
}

pub(super) fn until_said(exporter: &Node, words: &str) {
    until(words, || exporter.output().contains(words).then_some(()));
}

#[track_caller]
pub(super) fn assert_ends(mut exporter: Node, code: i32, words: &str) {
    assert_eq!(exporter.wait().code(), Some(code));
    until_said(&exporter, words);
}

pub(super) fn until_reply(server: &mut Client, line: &str, reply: Reply) {
    until(line, || (ask(server, line) == reply).then_some(()));
}

#[track_caller]
fn assert_same(node: &Node, server: &RedisServer) {
    assert_eq!(differences(&mut node.connect(), &mut server.connect()), [""; 0]);
    assert_compared([node.resp, server.address], &[], 0, &["equal"]);
}

pub(super) fn load(server: &mut Client, name: &str, result: &str) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)");
    assert_eq!(server.call(&["FUNCTION", "LOAD", "REPLACE", &code]), Reply::bulk(name));
}

fn server_named_by(variable: &str) -> RedisServer {
    let program = std::env::var(variable).expect("scripts/test names the server");
    RedisServer::of_program(&program, &["--repl-diskless-sync-delay", "0"])
}

#[test]
#[ignore = "needs Valkey"]
fn data_moves_from_valkey_into_a_cluster_and_back_while_all_parts_are_killed() {
    let (valkey, mut cluster) = (server_named_by("VALKEY_SERVER"), Cluster::restartable(3, &["--shards", "32"]));
    let (old, new, mut writer) =
        (&mut valkey.connect(), &mut cluster.nodes[2].connect(), RandomWriter::without(&UNREPLICATED));
    fill(old);
    ["kept", "dropped"].iter().for_each(|name| load(old, name, "1"));
    run_all(new, &format!("REPLICAOF 127.0.0.1 {}", valkey.address.port()));
    for _ in 0..3 {
        writer.write(old, 300);
        until_level(old, new);
    }
    assert_ends(exporter(cluster.nodes[0].resp, valkey.address, &["--replace"]), 1, "follows another server");
    run_all(new, "REPLICAOF NO ONE");
    assert_same(&cluster.nodes[2], &valkey);

    let all = Vec::from_iter(cluster.nodes.iter().map(|node| node.resp.to_string())).join(",");
    writer.leave_out(&[]);
    writer.write(new, 200);
    assert!(!differences(new, old).is_empty());
    let mut running = exporter(cluster.nodes[0].resp, valkey.address, &["--replace"]);
    for round in 0..12 {
        std::thread::scope(|scope| {
            scope.spawn(|| (0..8).for_each(|_| writer.write(new, 25)));
            // The fault meets an exporter that is at work.
            let (marker, value) = (format!("SET round {round}"), Reply::bulk(round.to_string()));
            until_reply(&mut cluster.nodes[2].connect(), &marker, Reply::ok());
            until_reply(old, "GET round", value);
            match round {
                2 => cluster.kill(0),
                5 | 7 | 9 => {
                    running.signal(libc::SIGKILL);
                    running = exporter(&all, valkey.address, &[]);
                }
                _ => run_all(old, "CLIENT KILL TYPE normal"),
            }
        });
    }
    load(new, "kept", "2");
    run_all(new, "FUNCTION DELETE dropped");
    assert_ends(exporter(&all, valkey.address, &["--finish"]), 0, "safe to switch");
    assert_ends(running, 1, "taken over");
    assert_same(&cluster.nodes[2], &valkey);
}

/// No key may be copied again here, because that would hide a wrong command.
fn edits_arrive(server: &RedisServer, left_out: &[&str]) {
    let (node, mut writer) = (Node::with_cores(2), RandomWriter::without(left_out));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    fill(source);
    let running = exporter(node.resp, server.address, &[]);
    for round in 0..40 {
        writer.write(source, 100);
        run_all(source, &format!("SELECT 0|SET round {round}"));
        until_reply(target, "GET round", Reply::bulk(round.to_string()));
        if round % 4 == 0 {
            until("both are equal", || (differences(source, target) == ["gridkv:export of database 0"]).then_some(()));
        }
    }
    until_said(&running, "safe to switch");
    assert!(!running.output().contains("copied again"));
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, server);
}

#[test]
#[ignore = "needs redis-server"]
fn all_edits_arrive_in_redis_7() {
    edits_arrive(&RedisServer::start(&[]), &["PEXPIRE", "FIELDS"]);
}

#[test]
#[ignore = "needs Redis 8"]
fn all_edits_arrive_in_redis_8() {
    edits_arrive(&server_named_by("REDIS_8_SERVER"), &["PEXPIRE"]);
}

#[test]
#[ignore = "needs redis-server"]
fn keys_that_edits_cannot_mend_are_copied_again() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    fill(source);
    run_all(source, "EXPIRE l0 9999|EXPIRE h0 9999|XADD y 1 f v|XGROUP CREATE y g 0|SETBIT b 999999 1");
    let running = exporter(node.resp, server.address, &[]);
    until_said(&running, "safe to switch");
    assert!(!running.output().contains("copied again"));
    assert_compared([node.resp, server.address], &[], 0, &["equal"]);
    drop(running);
    // Three keys expire on the target before it hears that they stay, a command fails inside EXEC, and a trim skips
    // entries.
    run_all(target, "PEXPIRE l0 0|PEXPIRE h0 0|PEXPIRE b 0|XGROUP DESTROY y g");
    run_all(source, "PERSIST l0|RPUSH l0 a|HSET h0 f v|SETBIT b 0 1|XREADGROUP GROUP g c STREAMS y >");
    run_all(source, "XACK x0 g 0-50|XTRIM x0 MAXLEN 0 ACKED");
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "5 keys copied again");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs redis-server"]
fn a_busy_key_that_is_copied_again_gets_each_edit_once() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let (source, target, stop) = (&mut node.connect(), &mut server.connect(), AtomicBool::new(false));
    let (_running, lists) = (exporter(node.resp, server.address, &[]), ["a", "b", "c", "d", "e"]);
    lists.iter().for_each(|list| run_all(source, &format!("RPUSH {list}{}", " x".repeat(600))));
    std::thread::scope(|scope| {
        let _stop = RaiseOnDrop(&stop);
        scope.spawn(|| {
            for n in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                run_all(source, &format!("LPUSH {} {n}", lists[n / 3 % lists.len()]));
            }
        });
        for list in lists {
            // With an expiry the key is watched, so its deletion is like an expiry on the target.
            run_all(&mut node.connect(), &format!("EXPIREAT {list} 9000000000"));
            until_reply(target, &format!("EXPIRETIME {list}"), Reply::Integer(9_000_000_000));
            run_all(target, &format!("DEL {list}"));
            until_reply(target, &format!("EXISTS {list}"), Reply::Integer(1));
        }
    });
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs redis-server"]
fn a_reset_reconciles_the_target_and_only_a_flush_empties_it() {
    let (node, server) = (Node::start(&["--cores", "1", "--backlog-size", "1mb"]), RedisServer::start(&[]));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    run_all(source, "MSET stays 1 goes 2");
    let running = exporter(node.resp, server.address, &[]);
    until_said(&running, "following");
    drop(running);
    let empty = Node::with_cores(1);
    assert_ends(exporter(empty.resp, server.address, &["--replace"]), 1, "--allow-emptying");

    run_all(source, "DEL goes");
    (0..3000).for_each(|_| run_all(source, &format!("SET busy {:01000}", 0)));
    let running = exporter(node.resp, server.address, &[]);
    until("the deleted key goes", || {
        assert_eq!(ask(target, "GET stays"), Reply::bulk("1"));
        (ask(target, "GET goes") == Reply::Null).then_some(())
    });
    until_said(&running, "the feed was reset");
    run_all(source, "FLUSHALL|RPUSH a 1|SELECT 9|SET b 2|FLUSHDB|SET c 3|SWAPDB 0 1");
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs redis-server"]
fn the_export_waits_for_a_target_that_refuses_writes_and_repeats_no_edit() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    let running = exporter(node.resp, server.address, &[]);
    until_said(&running, "following");
    for (len, (setting, error)) in (1..).zip([("maxmemory", "OOM"), ("min-replicas-to-write", "NOREPLICAS")]) {
        run_all(target, &format!("CONFIG SET {setting} 1"));
        run_all(source, "RPUSH list a");
        until_said(&running, error);
        run_all(target, &format!("CONFIG SET {setting} 0"));
        until_reply(target, "LLEN list", Reply::Integer(len));
    }
    load(source, "luau", "if true then 1 else 2");
    until_said(&running, "incomplete: the target refuses the function library \"luau\"");
    run_all(source, "FUNCTION FLUSH|SET timed v EX 9999");
    until_reply(target, "GET timed", Reply::bulk("v"));
    run_all(target, "CONFIG SET maxmemory-policy volatile-lru maxmemory 1|PING|CONFIG SET maxmemory 0");
    assert_ends(running, 1, "has evicted keys");
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_target_that_does_not_fit_is_refused() {
    let node = Node::with_cores(1);
    run_all(&mut node.connect(), "SELECT 9|HSETEX h EX 9999 FIELDS 1 f v");
    let bus = free_address().port().to_string();
    for (flags, line, words) in [
        (&[][..], "SELECT 3|SET other data", "--replace"),
        (&[], "SET gridkv:export data", "delete that key"),
        (&[], "PING", "--no-field-expiry"),
        (&[], "ACL SETUSER default -multi", "NOPERM"),
        (&[], "CONFIG SET requirepass sesame", "--into-password-file"),
        (&["--databases", "2"], "PING", "lacks the database of \"h\""),
        (&["--cluster-enabled", "yes", "--cluster-port", &bus], "PING", "Redis Cluster"),
    ] {
        let server = RedisServer::start(flags);
        run_all(&mut server.connect(), line);
        assert_ends(exporter(node.resp, server.address, &[]), 1, words);
    }
}

#[test]
#[ignore = "needs redis-server, openssl"]
fn both_sides_may_demand_tls_and_a_user_with_few_rights() {
    let (folder, address) = (Scratch::new("back-tls"), free_address());
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj /CN=a \
                   -addext subjectAltName=IP:127.0.0.1";
    let made = std::process::Command::new("openssl").args(request.split(' ')).current_dir(&folder).output();
    assert!(made.unwrap().status.success());
    let (crt, key, port) = (&*folder.at("crt"), &*folder.at("key"), &*address.port().to_string());
    let server = RedisServer::start(&[
        "--tls-port",
        port,
        "--tls-cert-file",
        crt,
        "--tls-key-file",
        key,
        "--tls-ca-cert-file",
        crt,
    ]);
    let node = Node::start(&["--cores", "1", "--tls", "optional", "--tls-cert", crt, "--tls-key", key]);
    fill(&mut node.connect());
    load(&mut node.connect(), "shop", "1");
    let rights = "~* +@read +@connection +@transaction +info +function|list";
    for (mut side, more) in [(node.connect(), ">one +changes"), (server.connect(), ">two +@write")] {
        assert_eq!(ask(&mut side, &format!("ACL SETUSER mover on {rights} {more}")), Reply::ok());
    }
    let from = ["--tls", crt, "--user", "mover", "--password", "one"];
    let second = [("tls", crt), ("cert", crt), ("key", key), ("user", "mover"), ("password", "two")];
    let [into, with] = ["into", "with"].map(|name| second.map(|(flag, value)| format!("--{name}-{flag}={value}")));
    let [into, with] = [&into, &with].map(|flags| [&from[..], &flags.each_ref().map(String::as_str)].concat());
    assert_ends(exporter(node.resp, address, &from), 1, "--into-tls");
    assert_ends(exporter(node.resp, address, &[&into[..], &["--finish"]].concat()), 0, "finished");
    assert_compared([node.resp, address], &with, 0, &["5 keys and 1 function libraries"]);
}

#[test]
fn an_export_needs_a_target_that_is_not_gridkv() {
    let node = Node::with_cores(1);
    assert_ends(exporter(node.resp, node.resp, &["--replace"]), 1, "is a node of GridKV");
    let at = &*node.resp.to_string();
    for flags in
        [&["--follow"][..], &["--into", at], &["dump.rdb", "--follow", "--into", at], &["dump.rdb", "--finish"]]
    {
        assert_eq!(refused(&[&["export", "--from", at], flags].concat()).status.code(), Some(2), "{flags:?}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn neither_a_source_that_lost_a_large_database_nor_a_second_finish_deletes_keys() {
    let (node, restarted, server) = (Node::with_cores(1), Node::with_cores(1), RedisServer::start(&[]));
    let keys = |count| format!("MSET{}", String::from_iter((0..count).map(|nth| format!(" {nth} x"))));
    run_all(&mut node.connect(), &format!("{}|SELECT 1|{}", keys(9000), keys(300)));
    run_all(&mut restarted.connect(), &format!("SELECT 1|{}", keys(300)));
    until_said(&exporter(node.resp, server.address, &[]), "safe to switch");
    assert_ends(exporter(restarted.resp, server.address, &["--finish"]), 1, "--allow-emptying");
    assert_ends(exporter(node.resp, server.address, &["--replace", "--finish"]), 0, "finished");
    run_all(&mut server.connect(), "SET after switch");
    assert_ends(exporter(node.resp, server.address, &["--replace", "--finish"]), 1, "no export into it");
    assert_eq!(ask(&mut server.connect(), "DBSIZE"), Reply::Integer(9001));
}

#[test]
#[ignore = "needs redis-server"]
fn switching_is_not_called_safe_while_a_server_is_silent() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let running = exporter(node.resp, server.address, &[]);
    until_said(&running, "safe to switch");
    run_all(&mut server.connect(), "CLIENT PAUSE 1000000");
    until_said(&running, "waiting: a server is slow");
}

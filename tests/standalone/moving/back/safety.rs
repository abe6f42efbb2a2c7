//! The export destroys no data, and reports no false success.

use serde_json::Value;

use super::*;
use crate::support::resp::text;
use crate::support::{free_peer_address, root};

fn assert_finishes(node: &Node, server: &RedisServer, flags: &[&str]) -> String {
    let mut last = exporter(node.resp, server.address, &[flags, &["--finish"]].concat());
    assert_eq!(last.wait().code(), Some(0));
    until_said(&last, "finished");
    assert_same(node, server);
    last.output()
}

#[test]
#[ignore = "needs redis-server"]
fn another_source_with_most_of_the_keys_changes_the_target_only_on_demand() {
    for is_member in [false, true] {
        let start = || {
            let peer = if is_member { free_peer_address().to_string() } else { "none".to_owned() };
            Node::start(&["--cores", "1", "--peer-listen", &peer])
        };
        let (node, other, server) = (start(), start(), RedisServer::start(&[]));
        run_all(&mut node.connect(), "MSET balance new order 1");
        run_all(&mut other.connect(), "SET balance old");
        let running = exporter(node.resp, server.address, &[]);
        until_said(&running, "following");
        assert_ends(exporter(other.resp, server.address, &["--replace", "--finish"]), 1, "only copy");
        assert_ends(exporter(other.resp, server.address, &["--replace"]), 1, "only copy");
        assert_compared([node.resp, server.address], &[], 0, &["equal"]);
        run_all(&mut node.connect(), "SET order 2");
        until_reply(&mut server.connect(), "GET order", Reply::bulk("2"));
        let _forced = exporter(other.resp, server.address, &["--allow-emptying"]);
        until_reply(&mut server.connect(), "GET order", Reply::Null);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_restarted_node_is_followed_and_its_restored_backup_is_not() {
    let (folder, server) = (Scratch::new("back-restored"), RedisServer::start(&[]));
    let start = |dir| Node::start(&["--cores", "1", "--backend", "file", "--dir", &folder.at(dir)]);
    let node = start("first");
    run_all(&mut node.connect(), "SET balance old");
    node.admin(&["backup", "night"]).success();
    run_all(&mut node.connect(), "MSET balance new order 1");
    until_said(&exporter(node.resp, server.address, &[]), "following");
    drop(node);
    let restore = node_command(&["restore", &folder.at("first/data/backups/night"), &folder.at("second")]).output();
    assert!(restore.unwrap().status.success());
    assert_ends(exporter(start("second").resp, server.address, &["--finish"]), 1, "only copy");
    assert_eq!(ask(&mut server.connect(), "GET balance"), Reply::bulk("new"));
    assert_finishes(&start("first"), &server, &[]);
}

#[test]
#[ignore = "needs redis-server"]
fn evictions_are_mended_although_the_target_has_forgotten_their_count() {
    for restarts in [true, false] {
        let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
        run_all(&mut node.connect(), "SET order 1|SET session 1 EX 9999");
        until_said(&exporter(node.resp, server.address, &[]), "following");
        let target = &mut server.connect();
        run_all(target, "CONFIG SET maxmemory-policy volatile-lru maxmemory 1");
        until_reply(target, "GET session", Reply::Null);
        run_all(target, "CONFIG SET maxmemory 0|CONFIG RESETSTAT");
        let next =
            restarts.then(|| RedisServer::start(&["--dir", server.snapshot().parent().unwrap().to_str().unwrap()]));
        if let Some(next) = &next {
            // Its counts pass those of the first process.
            (0..300).for_each(|_| until_reply(&mut next.connect(), "GET order", Reply::bulk("1")));
        }
        assert_finishes(&node, next.as_ref().unwrap_or(&server), &[]);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_large_key_stays_whole_while_it_is_copied_again() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    for n in 1..=300 {
        let long = format!("{n:05000}");
        run_all(source, &format!("HSET h {n} {long}|RPUSH l {long}|SADD s {long}|ZADD z 0 {long}|XADD x {n} f {long}"));
    }
    run_all(source, "EXPIRE h 9999");
    until_said(&exporter(node.resp, server.address, &[]), "following");
    for cause in ["DEL gridkv:export", "HSET gridkv:export d0:h null d0:l null d0:s null d0:z null d0:x null"] {
        run_all(target, cause);
        let mut running = exporter(node.resp, server.address, &["--replace"]);
        let mut may_kill = true;
        until("the copy ends", || {
            for line in ["HLEN h", "LLEN l", "SCARD s", "ZCARD z", "XLEN x"] {
                assert_eq!(ask(target, line), Reply::Integer(300), "{line} after {cause}");
            }
            if !ask(target, "KEYS *:draft:*").elements().is_empty() && std::mem::take(&mut may_kill) {
                running.signal(libc::SIGKILL);
                running = exporter(node.resp, server.address, &[]);
            }
            ["following", "safe to"].iter().any(|words| running.output().contains(words)).then_some(())
        });
        assert_compared([node.resp, server.address], &[], 0, &["equal"]);
    }
}

#[test]
#[ignore = "needs Valkey"]
fn a_library_that_the_target_cannot_take_leaves_it_running_with_the_old_version() {
    let (node, server, folder) = (Node::with_cores(1), server_named_by("VALKEY_SERVER"), Scratch::new("back-fatal"));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    load(source, "shop", "redis.log(0, 'harmless') or 1");
    until_said(&exporter(node.resp, server.address, &[]), "following");
    for (result, words) in [
        ("if true then 2 else 3", "target refuses"),
        ("2 end) redis.log(0, 'x') local _ = (function()", "crashes Valkey"),
    ] {
        load(source, "shop", result);
        until_said(&exporter(node.resp, server.address, &["--finish"]), words);
        assert_eq!(ask(target, "FCALL shop 0"), Reply::Integer(1));
    }
    let to_file = ["export", &folder.at("dump.rdb"), "--format", "valkey-9", "--from", &node.resp.to_string()];
    assert_ends(Node::spawn(node_command(&to_file)), 0, "left out: 1 function libraries that crash Valkey");
}

/// The recorded cursor is of a process that has ended. So each sample is tried as it is, and with a present place.
#[test]
#[ignore = "needs redis-server"]
fn the_export_continues_from_what_each_release_has_stored() {
    for file in std::fs::read_dir(root().join("tests/releases/export")).unwrap() {
        let sample: Value = serde_json::from_slice(&std::fs::read(file.unwrap().path()).unwrap()).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| continue_from(&sample, false));
            continue_from(&sample, true);
        });
    }
}

fn continue_from(sample: &Value, is_present: bool) {
    let (server, node) = (RedisServer::start(&[]), Node::with_cores(1));
    let (source, target) = (&mut node.connect(), &mut server.connect());
    for (name, side) in [("source", &mut *source), ("target", &mut *target)] {
        sample[name].as_array().unwrap().iter().for_each(|line| run_all(side, line.as_str().unwrap()));
    }
    for (field, value) in sample["ledger"].as_object().unwrap() {
        target.call(&["HSET", "gridkv:export", field, value.as_str().unwrap()]);
    }
    let mut position: Value = serde_json::from_str(sample["ledger"]["position"].as_str().unwrap()).unwrap();
    if is_present {
        position["cursor"] = text(&ask(source, "CHANGES $ STRINGS PATCHED").elements()[0]).into();
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        position["horizon"] = ((now_ms - 30_000) << 16).into();
        position.as_object_mut().unwrap().retain(|name, _| name != "origin" && name != "period");
        // The recorded version is of another clock.
        target.call(&["HSET", "gridkv:export", "position", &position.to_string(), "v0:new", "1"]);
    }
    run_all(source, "APPEND text b|RPUSH new b|XADD log 3 g x|XACK log g 1|XREADGROUP GROUP g ann STREAMS log >");
    let said = assert_finishes(&node, &server, if position["origin"].is_null() { &[] } else { &["--allow-emptying"] });
    assert!(said.contains("resuming"), "{said}");
    assert_eq!([said.contains(" 1 keys copied again"), !said.contains("was reset")], [is_present; 2], "{said}");
}

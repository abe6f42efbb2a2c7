//! Collections of every size and encoding, on their way in and out.

use std::fs;
use std::path::Path;
use std::process::Output;

use super::files::assert_ends;
use super::{ask, assert_equal, golden, import, info, text, until_level};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, free_peer_address, node_command, until};

/// The type and the value of a key, in a form that all servers share. Times of consumers are left out.
pub(crate) fn content(server: &mut Client, key: &str) -> Vec<Reply> {
    let mut read = |line: &str| ask(server, &line.replace('@', key));
    let mut all = vec![read("TYPE @")];
    let sorted = |reply: Reply, width| {
        let mut items: Vec<_> = reply.elements().chunks(width).collect();
        items.sort_by_key(|item| item[0].bytes());
        items.concat()
    };
    match text(all[0].bytes()).as_str() {
        "string" => all.push(read("GET @")),
        "list" => all.push(read("LRANGE @ 0 -1")),
        "set" => all.extend(sorted(read("SMEMBERS @"), 1)),
        "zset" => all.extend(read("ZRANGE @ 0 -1 WITHSCORES").elements().chunks(2).flat_map(|pair| {
            [pair[0].clone(), Reply::bulk((text(pair[1].bytes()).parse::<f64>().unwrap() + 0.0).to_string())]
        })),
        "hash" => {
            all.extend(sorted(read("HGETALL @"), 2));
            let expiry = Some(read("HPEXPIRETIME @ FIELDS 1 f"));
            all.extend(expiry.filter(|reply| !reply.is_error() && reply.elements()[0].integer() > 0));
        }
        "stream" => {
            let named = |map: &Reply, name: &str| {
                map.elements().chunks(2).find(|pair| pair[0] == Reply::bulk(name)).expect(name)[1].clone()
            };
            let full = read("XINFO STREAM @ FULL COUNT 0");
            all.extend(["entries", "last-generated-id"].map(|name| named(&full, name)));
            for group in named(&full, "groups").elements() {
                all.extend(["name", "last-delivered-id", "pending"].map(|name| named(group, name)));
            }
        }
        _ => {}
    }
    all
}

pub(crate) fn export(file: &Path, node: &Node, format: &str) -> Output {
    let arguments = ["export", file.to_str().unwrap(), "--from", &node.resp.to_string(), "--format", format];
    node_command(&arguments).output().expect("gridkv-node runs")
}

/// Fills databases 0 and 1. Items have the lengths and the numbers at which encodings change.
fn fill(server: &mut Client) {
    let numbers = (0..63).flat_map(|bits| [(1i64 << bits) - 1, -(1 << bits) - 1]).map(|number| number.to_string());
    let strings = [0, 63, 64, 125, 126, 254, 4095, 4096, 16_377, 16_379, 70_000].map(|len| "x".repeat(len));
    let items: Vec<String> = numbers.chain(strings).chain((0..1200).map(|n| format!("item{n}"))).collect();
    let mut lines = Vec::new();
    for (database, len) in [(1, 5), (1, 50), (0, 126), (0, 128), (0, items.len())] {
        lines.push(format!("SELECT {database}"));
        for (n, item) in (1..).zip(&items[..len]) {
            let writes =
                format!("RPUSH l# $|SADD s# $|HSET h# $ {n}|ZADD z# {n}.1 $|XADD x# {n}-{} f{} $ g 1", n % 3, n / 9);
            lines.extend(writes.replace('#', &len.to_string()).replace('$', item).split('|').map(str::to_owned));
        }
        let more = "XGROUP CREATE x# g 0|XREADGROUP GROUP g ann COUNT 3 STREAMS x# >|XREADGROUP GROUP g bob STREAMS x# >|\
                    XDEL x# 2-2|XGROUP CREATE empty# g 7 MKSTREAM|ZADD z# -inf low|EXPIRE l# 9999|\
                    HSET h# f v|SET k# v EX 9999";
        lines.extend(more.replace('#', &len.to_string()).split('|').map(str::to_owned));
    }
    for batch in lines.chunks(100) {
        let batch: Vec<_> = batch.iter().map(|line| line.split(' ').map(Vec::from).collect()).collect();
        assert_eq!(server.pipeline(&batch).into_iter().find(Reply::is_error), None);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn all_types_come_from_a_real_server_and_go_back() {
    let (server, folder) = (RedisServer::start(&["--repl-diskless-sync-delay", "0"]), Scratch::new("back"));
    let (node, redis) = (Node::with_cores(2), &mut server.connect());
    let client = &mut node.connect();
    fill(redis);
    for key in ask(redis, "KEYS *").elements().iter().map(Reply::bytes) {
        let (before, payload) = (content(redis, &text(key)), redis.call(&[b"DUMP", key]));
        assert_eq!(client.call(&[b"RESTORE", key, b"99000", payload.bytes()]), Reply::ok());
        assert!(client.call(&[b"TTL", key]).integer() > 0);
        let payload = client.call(&[b"DUMP", key]);
        assert_eq!(redis.call(&[b"RESTORE", &b"back"[..], b"0", payload.bytes(), b"REPLACE"]), Reply::ok());
        assert!(content(redis, "back") == before, "{}", text(key));
    }
    let format = match ["h126", "h1337"].map(|key| ask(redis, &format!("HEXPIRE {key} 9999 FIELDS 1 f")).is_error()) {
        [true, _] => "redis-7.0",
        _ if text(ask(redis, "INFO server").bytes()).contains("valkey_version") => "valkey-9",
        _ => "redis-7.4",
    };
    assert_ends(&import(&server.snapshot(), &node), true, "collections were imported");
    assert_equal(redis, client);

    ask(client, &format!("REPLICAOF 127.0.0.1 {}", server.address.port()));
    until_level(redis, client);
    let changes = "RENAME x1337 x|COPY h1337 {t}h|ZUNIONSTORE {t}z 2 z1337 s1337|ZRANGESTORE {t}top {t}z 0 9|\
                   XTRIM x MAXLEN ~ 10 LIMIT 300|XAUTOCLAIM x g eve 0 0 COUNT 500|SPOP s1337 700";
    changes.split('|').for_each(|line| assert!(!ask(redis, line).is_error(), "{line}"));
    until_level(redis, client);
    assert_equal(redis, client);
    assert_eq!(info(client, "slave_left_out").unwrap(), "0");

    let file = folder.file("dump.rdb", &[b"old"]);
    assert_ends(&export(&file, &node, format), true, "collections were exported");
    let loaded = RedisServer::start(&["--dir", folder.to_str().unwrap(), "--sanitize-dump-payload", "yes"]);
    until("the file is loaded", || (!ask(&mut loaded.connect(), "DBSIZE").is_error()).then_some(()));
    assert_equal(redis, &mut loaded.connect());
}

/// With one copy, a plain `SCAN` shows only the keys of one node.
#[test]
fn a_cluster_is_exported_through_one_node() {
    let (seed, folder) = (free_peer_address().to_string(), Scratch::new("cluster"));
    let flags = [
        "--scan-scope=node",
        "--cores",
        "1",
        "--shards",
        "32",
        "--replicas",
        "1",
        "--cluster-timeout",
        "20s",
        "--peer-listen",
    ];
    let first = Node::start(&[&flags[..], &[&seed]].concat());
    let client = &mut first.connect();
    fill(client);
    ask(client, "HEXPIRE h1337 9999 FIELDS 1 f");
    ask(client, "SETRANGE long 5000000 x");
    let all = ask(client, "DBSIZE").integer();
    let _second = Node::start(&[&flags[..], &["127.0.0.1:0", "--seed", &seed]].concat());
    until("keys have moved", || (ask(client, "DBSIZE").integer() < all).then_some(()));
    let (file, copy) = (folder.join("dump.rdb"), Node::with_cores(2));
    assert_ends(&export(&file, &first, "redis-7.0"), true, "warning: fields of 1 hashes");
    assert_ends(&export(&file, &first, "valkey-9"), true, "6 strings and 30 collections");
    assert_ends(&import(&file, &copy), true, "6 strings and 30 collections");
    ask(client, "SCANCLUSTER");
    assert_equal(client, &mut copy.connect());

    ask(&mut copy.connect(), "LTRIM l1337 0 0");
    let again = ["import", file.to_str().unwrap(), "--into", &copy.resp.to_string(), "--keep-existing"];
    assert_ends(&node_command(&again).output().unwrap(), true, "left out: 36 keys that the node had");
    assert_eq!(ask(&mut copy.connect(), "LLEN l1337"), Reply::Integer(1));
}

#[test]
fn a_list_that_is_being_written_is_exported_as_it_was_at_one_moment() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("busy"));
    let (client, file) = (&mut node.connect(), folder.join("dump.rdb"));
    ask(client, &(0..20_000).fold("RPUSH l".to_owned(), |line, n| line + &format!(" {n}")));
    let arguments = ["export", file.to_str().unwrap(), "--from", &node.resp.to_string()];
    let mut exporter = node_command(&arguments).spawn().unwrap();
    while exporter.try_wait().unwrap().is_none() {
        ask(client, "RPOPLPUSH l l");
    }
    assert!(exporter.wait().unwrap().success());
    assert_ends(&import(&file, &node), true, "1 collections");
    assert!(ask(client, "SORT l").elements().iter().cloned().eq((0..20_000).map(|n| Reply::bulk(n.to_string()))));
}

#[test]
fn an_export_writes_a_disputed_length_for_its_server_and_names_the_stream() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("disputed"));
    let (client, file) = (&mut node.connect(), folder.join("dump.rdb"));
    let value = "x".repeat(16_378);
    for line in ["XADD near 1 f @x", "RPUSH list @", "SELECT 3", "XADD line\nbreak 1 f @"] {
        assert!(!ask(client, &line.replace('@', &value)).is_error());
    }
    let (padded, shortest) = (&b"x\x00\xff\xff\x04"[..], &b"x\x7f\xff\x04"[..]);
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    for (format, end, advice) in [
        ("redis-7.0", padded, Some("valkey-9 or --format redis-8.8")),
        ("redis-7.4", padded, Some("redis-8.8")),
        ("redis-8.8", shortest, None),
        ("valkey-9.0", padded, Some("valkey-9")),
        ("valkey-9", shortest, Some("valkey-9.0")),
    ] {
        let said = text(&export(&file, &node, format).stdout);
        assert!(has(&fs::read(&file).unwrap(), end), "{format}");
        let expected = advice.map(|advice| format!("{advice}\n  \"line\\nbreak\" in database 3\n"));
        assert_eq!(said.split_once("give --format ").map(|(_, rest)| rest.to_owned()), expected, "{format}");
    }
    let payload = ask(client, "DUMP line\nbreak");
    assert!(has(payload.bytes(), shortest));
    assert_eq!(payload.bytes()[payload.bytes().len() - 10], 80, "servers that would abort refuse this version");
}

#[test]
fn an_export_never_replaces_a_symbolic_link() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("link"));
    let link = folder.join("latest.rdb");
    std::os::unix::fs::symlink("dump.rdb", &link).unwrap();
    assert_ends(&export(&link, &node, "redis-7.0"), false, "symbolic link to dump.rdb");
    let file = folder.file("dump.rdb", &[b"old"]);
    assert_ends(&export(&link, &node, "redis-7.0"), true, "exported");
    assert!(link.is_symlink() && fs::read(file).unwrap().starts_with(b"REDIS"));
}

#[test]
fn the_wrong_tool_or_option_for_an_rdb_file_names_the_right_one() {
    let folder = Scratch::new("hints");
    folder.file("dump.rdb", &[b"REDIS"]);
    for (arguments, hint) in [
        (["export", "dump.rdb", "--node=./socket"], "address as --from"),
        (["import", "dump.rdb", "--node=./socket"], "address as --into"),
        (["restore", "dump.rdb", "new"], "gridkv-node import dump.rdb"),
    ] {
        assert_ends(&node_command(&arguments).current_dir(&folder).output().unwrap(), false, hint);
    }
}

#[test]
fn a_failed_export_leaves_the_earlier_file() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("failed"));
    let file = folder.file("dump.rdb", &[b"old"]);
    import(&golden("redis-7.0.rdb"), &node);
    ask(&mut node.connect(), "ACL SETUSER default resetkeys ~plain");
    assert_ends(&export(&file, &node, "redis-7.0"), false, "NOPERM");
    assert_ends(&export(&folder, &node, "redis-7.0"), false, "not a regular file");
    assert_eq!((fs::read(file).unwrap(), fs::read_dir(&folder).unwrap().count()), (b"old".to_vec(), 1));
}

#[test]
#[ignore = "needs redis-server"]
fn an_import_of_collections_into_redis_fails() {
    let (server, file) = (RedisServer::start(&[]), golden("redis-7.0.rdb"));
    let into = server.connect().socket().peer_addr().unwrap().to_string();
    let ended = node_command(&["import", file.to_str().unwrap(), "--into", &into]).output().unwrap();
    assert_ends(&ended, false, "load the file at their start");
}

//! `SYNC`, as `redis-cli --rdb` uses it.

use std::io::{BufRead, BufReader, Read};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{assert_equal, assert_sum, open_accounts, set_ballast, transfer};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, RaiseOnDrop, Scratch, collections, refused, until};

/// Asks for a file, and returns the connection at its first byte, and its end mark.
fn begin_sync(mut client: Client) -> (impl Read, Vec<u8>) {
    assert_eq!(ask(&mut client, "REPLCONF capa eof"), Reply::ok());
    client.send_raw(&encode(&["SYNC"]));
    let (mut from, mut line) = (BufReader::new(client.socket().try_clone().unwrap()), String::new());
    from.read_line(&mut line).unwrap();
    (from, line.strip_prefix("$EOF:").unwrap_or_else(|| panic!("{line}")).trim_end().into())
}

/// `None` if the connection ends before the mark.
fn read_file((mut from, mark): (impl Read, Vec<u8>)) -> Option<Vec<u8>> {
    let (mut file, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    while !file.ends_with(&mark) {
        let len = from.read(&mut buffer).ok().filter(|len| *len > 0)?;
        file.extend_from_slice(&buffer[..len]);
    }
    file.truncate(file.len() - mark.len());
    Some(file)
}

#[test]
fn a_file_has_its_moment_and_takes_little_memory_however_slowly_it_is_read() {
    // Under so low a limit the allocator takes no huge pages, which add up to 10 MB a core by chance.
    let node = Node::start(&["--cores", "2", "--oversubscribe", "--maxmemory", "120mb"]);
    let (restored, folder) = (Node::with_cores(1), Scratch::new("sync"));
    set_ballast(&node, 0..12_000, 0);
    let (before, sync) = (node.peak_memory(), begin_sync(node.connect()));
    set_ballast(&node, 0..500, 1);
    assert_eq!(ask(&mut node.connect(), "DEL ballast:777"), Reply::Integer(1));
    let file = folder.file("dump.rdb", &[&read_file(sync).unwrap()]);
    assert!(node.peak_memory() < before + (24 << 20), "{before} {}", node.peak_memory());
    assert!(refused(&["import", file.to_str().unwrap(), "--into", &restored.resp.to_string()]).status.success());
    set_ballast(&node, 0..800, 0);
    assert_equal(node.resp, restored.resp);
}

#[test]
fn a_file_has_a_long_stream_and_a_large_hash_without_a_copy_of_it() {
    let (node, restored, folder) = (Node::with_cores(1), Node::with_cores(1), Scratch::new("sync"));
    let (mut client, value) = (node.connect(), "v".repeat(1000));
    let fill = "for n = 1, ARGV[1] do redis.call(ARGV[2], KEYS[1], ARGV[3] .. n, unpack(ARGV, 4)) end";
    assert_eq!(client.call(&["EVAL", fill, "1", "stream", "5000", "XADD", "1-", "f", "v"]), Reply::Null);
    for round in 0..40 {
        assert_eq!(
            client.call(&["EVAL", fill, "1", "hash", "1000", "HSET", &format!("{round}:"), &value]),
            Reply::Null
        );
    }
    let (before, file) = (node.peak_memory(), read_file(begin_sync(node.connect())).expect("the file is whole"));
    assert!(node.peak_memory() < before + (20 << 20), "{before} {}", node.peak_memory());
    let file = folder.file("dump.rdb", &[&file]);
    assert!(refused(&["import", file.to_str().unwrap(), "--into", &restored.resp.to_string()]).status.success());
    let counts = ["XLEN stream", "HLEN hash"].map(|line| ask(&mut restored.connect(), line).integer());
    assert_eq!(counts, [5000, 40_000]);
}

#[test]
fn a_replica_and_a_user_without_all_keys_are_refused_and_a_file_ends_with_the_rights_of_its_reader() {
    let node = Node::with_cores(1);
    set_ballast(&node, 0..6000, 0);
    let mut replica = node.connect();
    for line in ["SYNC", "REPLCONF listening-port 6379", "REPLCONF capa eof capa psync2", "PSYNC ? -1", "SYNC"] {
        assert!(text(&ask(&mut replica, line)).contains("export --follow"), "{line}");
    }
    let (mut admin, mut ann) = (node.connect(), node.connect());
    assert_eq!(ask(&mut admin, "ACL SETUSER ann on nopass +sync +replconf ~a*"), Reply::ok());
    assert_eq!([ask(&mut ann, "AUTH ann x"), ask(&mut ann, "REPLCONF capa eof")], [Reply::ok(), Reply::ok()]);
    assert!(text(&ask(&mut ann, "SYNC")).contains("%R~*"));
    assert_eq!(ask(&mut admin, "ACL SETUSER ann %R~*"), Reply::ok());
    let sync = begin_sync(ann);
    assert_eq!(ask(&mut admin, "ACL SETUSER ann resetkeys"), Reply::ok());
    assert!(read_file(sync).is_none());
}

#[test]
#[ignore = "needs redis-cli, redis-server"]
fn redis_cli_writes_a_file_of_the_whole_cluster_that_redis_loads() {
    let (cluster, folder) = (Cluster::of_three(), Scratch::new("sync"));
    cluster.until_whole();
    open_accounts(&cluster.nodes[0]);
    collections::fill(&mut cluster.nodes[0].connect(), 3000);
    let library = "#!lua name=shop\nredis.register_function('price', function() return 7 end)";
    assert!(!cluster.nodes[0].connect().call(&["FUNCTION", "LOAD", library]).is_error());
    let load = |node: &Node, option: &str| {
        let (host, port) = (node.resp.ip().to_string(), node.resp.port().to_string());
        let arguments = ["-h", &host, "-p", &port, option, &folder.at("dump.rdb")];
        let output = Command::new("redis-cli").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let redis = RedisServer::start(&["--dir", folder.path()]);
        until("the file is loaded", || (ask(&mut redis.connect(), "FCALL price 0") == Reply::Integer(7)).then_some(()));
        redis
    };
    let (done, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for (seed, client) in (0..).zip(cluster.nodes.iter().map(Node::connect)) {
            scope.spawn(move || transfer(client, seed, done, is_over));
        }
        until("transfers run", || (done.load(Ordering::Relaxed) > 20).then_some(()));
        cluster.nodes.iter().for_each(|node| _ = assert_sum(&mut load(node, "--rdb").connect()));
    });
    let redis = load(&cluster.nodes[1], "--rdb");
    assert_equal(cluster.nodes[0].resp, redis.connect().socket().peer_addr().unwrap());
    assert_eq!(ask(&mut load(&cluster.nodes[2], "--functions-rdb").connect(), "DBSIZE"), Reply::Integer(0));
}

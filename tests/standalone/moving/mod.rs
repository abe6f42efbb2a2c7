//! Moving in from Redis or Valkey: importing snapshots, and following a running server until the switch.

mod back;
mod compare;
mod edges;
mod files;
mod judge;
mod live;
mod stream;
mod types;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask};
use crate::support::{self, Node, Scratch, node_command, root, until};

fn import(file: &Path, node: &Node) -> Output {
    let arguments = ["import", file.to_str().expect("a path of text"), "--into", &node.resp.to_string()];
    node_command(&arguments).output().expect("gridkv-node runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn golden(name: &str) -> PathBuf {
    root().join("engine/src/rdb/golden").join(name)
}

/// A field of INFO.
fn info(client: &mut Client, field: &str) -> Option<String> {
    let text = text(client.call(&["INFO", "replication"]).bytes());
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':').map(str::to_owned))
}

#[test]
fn snapshots_of_four_servers_are_imported() {
    for (name, start) in [
        ("redis-6.2.rdb", "8 strings and 6 collections were imported from "),
        ("redis-7.0.rdb", "8 strings, 6 collections and 1 function libraries were imported from "),
        ("valkey-9.1.rdb", "8 strings, 6 collections and 1 function libraries were imported from "),
    ] {
        let node = Node::with_cores(2);
        let output = import(&golden(name), &node);
        assert!(output.status.success(), "{}", text(&output.stderr));
        let said = text(&output.stdout);
        assert!(said.starts_with(start) && said.ends_with(" s\n"), "{said}");
        let mut client = node.connect();
        for (line, reply) in [
            ("GET plain", Reply::bulk("hello")),
            ("GET negative", Reply::bulk("-7")),
            ("GET repeated", Reply::bulk("a".repeat(68))),
            ("GET empty", Reply::bulk("")),
            ("PEXPIRETIME timed", Reply::Integer(4_102_444_800_000)),
            ("PEXPIRETIME plain", Reply::Integer(-1)),
            ("DBSIZE", Reply::Integer(13)),
            ("SELECT 3", Reply::ok()),
            ("GET other", Reply::bulk("in three")),
        ] {
            assert_eq!(ask(&mut client, line), reply, "{name}: {line}");
        }
    }
}

#[test]
fn an_import_that_fails_says_why() {
    let node = Node::start(&["--cores", "1", "--requirepass", "sesame"]);
    let scratch = Scratch::new("cut");
    let cut = scratch.join("cut.rdb");
    let whole = fs::read(golden("redis-7.0.rdb")).expect("the file is there");
    let refused = |output: Output, words: [&str; 2]| {
        let said = text(&output.stderr);
        assert!(output.status.code() == Some(1) && words.iter().all(|word| said.contains(word)), "{said}");
    };
    refused(import(&golden("redis-7.0.rdb"), &node), ["NOAUTH", "hint: give the password with --password"]);
    refused(import(&root().join("README.md"), &node), ["it is not an RDB file", "hint: use the file that BGSAVE"]);
    refused(import(Path::new("/nowhere/dump.rdb"), &node), ["/nowhere/dump.rdb cannot be opened", "error"]);
    fs::write(&cut, &whole[..whole.len() - 4]).expect("a file in the temporary directory");
    let arguments = ["import", cut.to_str().unwrap(), "--into", &node.resp.to_string(), "--password", "sesame"];
    refused(
        node_command(&arguments).output().unwrap(),
        ["truncated", "8 strings, 6 collections and 1 function libraries before that were imported"],
    );
}

/// Waits until the node has applied everything that the server has written.
fn until_level(redis: &mut Client, node: &mut Client) {
    until("the node has applied all changes", || {
        let written = info(redis, "master_repl_offset");
        let is_up = info(node, "master_link_status").as_deref() == Some("up");
        (is_up && info(node, "slave_repl_offset") == written).then_some(())
    });
}

/// Every key of the server's first databases is on the node, with its expiry, and nothing else.
fn assert_equal(redis: &mut Client, node: &mut Client) {
    for database in ["0", "1"] {
        let select = format!("SELECT {database}");
        assert_eq!([ask(redis, &select), ask(node, &select)], [Reply::ok(), Reply::ok()]);
        for key in redis.call(&["KEYS", "*"]).elements() {
            let key = key.bytes();
            assert!(types::content(node, &text(key)) == types::content(redis, &text(key)), "{}", text(key));
            assert_eq!(node.call(&[b"PEXPIRETIME", key]), redis.call(&[b"PEXPIRETIME", key]), "{}", text(key));
        }
        assert_eq!(ask(node, "DBSIZE"), ask(redis, "DBSIZE"), "database {database}");
    }
    assert_eq!([ask(redis, "SELECT 0"), ask(node, "SELECT 0")], [Reply::ok(), Reply::ok()]);
}

fn follow(flags: &[&str]) {
    let (server, node) = (RedisServer::start(flags), Node::with_cores(2));
    let (mut redis, mut client) = (server.connect(), node.connect());
    for number in 0..1000 {
        redis.call(&["SET", &format!("key:{number}"), &"v".repeat(number % 200)]);
    }
    for line in ["RPUSH list a b", "SADD set x", "SET timed x PX 100000000", "SELECT 1", "SET one 1", "SELECT 0"] {
        assert!(!ask(&mut redis, line).is_error(), "{line}");
    }
    ask(&mut client, "SET old x");
    let [host, port] = [server.address.ip().to_string(), server.address.port().to_string()];
    let follow = ["REPLICAOF", &host, &port];
    assert_eq!(client.call(&follow), Reply::ok());
    until_level(&mut redis, &mut client);
    assert_equal(&mut redis, &mut client);

    // Clients read and do not write.
    assert!(ask(&mut client, "GET key:7").bytes().len() == 7);
    for line in ["SET a b", "DEL key:7", "FLUSHALL", "INCR n"] {
        let reply = ask(&mut client, line);
        assert!(reply.is_error() && reply.bytes().starts_with(b"READONLY "), "{line}: {reply:?}");
    }
    assert_eq!(ask(&mut client, "ROLE").elements()[0], Reply::bulk("slave"));

    let changes = [
        "INCR key:0x",
        "APPEND key:1 more",
        "SETRANGE key:2 5 xyz",
        "DEL key:3 key:4 key:5",
        "EXPIRE key:6 5000",
        "GETEX timed PERSIST",
        "RENAME key:7 renamed",
        "RENAMENX key:8 other",
        "COPY key:9 key:10 REPLACE",
        "COPY key:11 key:11 DB 1",
        "MOVE key:12 1",
        "MSET a 1 b 2 c 3",
        "MSETNX d 1 e 2 f 3",
        "BITOP XOR mixed key:90 key:91",
        "SET key:15 x XX KEEPTTL",
        "SET key:16 x EX 5000 GET",
        "RENAME list key:13",
        "SUNIONSTORE key:14 set",
        "LPUSH other-list a",
        "MULTI",
        "SET in:1 x",
        "INCR in:2",
        "LPUSH l a",
        "EXEC",
        "SELECT 1",
        "INCRBYFLOAT one 1.5",
        "SETEX short 5000 x",
        "SELECT 0",
        "EVAL redis.call('set','by-script',1) 0",
    ];
    for line in changes {
        // The script is one word.
        let words: Vec<&str> = line.split(' ').collect();
        assert!(!redis.call(&words).is_error(), "{line}");
    }
    assert_eq!(ask(&mut redis, "WAIT 1 10000"), Reply::Integer(1), "the node acknowledges changes");
    until_level(&mut redis, &mut client);
    assert_equal(&mut redis, &mut client);
    assert_eq!(info(&mut client, "slave_left_out").unwrap(), "0");

    // A broken link costs nothing but time.
    for round in 0..3 {
        assert_eq!(ask(&mut redis, "CLIENT KILL TYPE replica"), Reply::Integer(1));
        ask(&mut redis, &format!("SET after:{round} x"));
        until_level(&mut redis, &mut client);
    }
    assert!(node.output().contains("nothing was missed"));
    assert_equal(&mut redis, &mut client);

    assert_eq!(ask(&mut client, "REPLICAOF NO ONE"), Reply::ok());
    assert_eq!(ask(&mut client, "SET key:1 mine"), Reply::ok());
    ask(&mut redis, "SET key:1 theirs");
    assert_eq!(ask(&mut client, "GET key:1"), Reply::bulk("mine"));
    assert_eq!(ask(&mut client, "ROLE").elements()[0], Reply::bulk("master"));
}

/// Once such keys were lost: when the change arrived, they had expired here.
#[test]
#[ignore = "needs redis-server"]
fn a_key_that_is_prolonged_in_time_lives_on_however_late_the_node_learns_it() {
    let (server, node) = (RedisServer::start(&[]), Node::with_cores(2));
    let (mut redis, mut client) = (server.connect(), node.connect());
    let [host, port] = [server.address.ip().to_string(), server.address.port().to_string()];
    assert_eq!(client.call(&["REPLICAOF", &host, &port]), Reply::ok());
    until_level(&mut redis, &mut client);
    for number in 0..80 {
        assert_eq!(redis.call(&["SET", &format!("key:{number}"), "v", "PX", "1500"]), Reply::ok());
    }
    until_level(&mut redis, &mut client);
    node.signal(libc::SIGSTOP);
    for number in 0..10 {
        let key = |nth: i64| format!("key:{}", 8 * number + nth);
        for words in [
            &["PERSIST", &key(0)][..],
            &["PEXPIRE", &key(1), "100000000"],
            &["GETEX", &key(2), "PERSIST"],
            &["SET", &key(3), "w", "EX", "100000"],
            &["RENAME", &key(4), &format!("new:{number}")],
            &["PERSIST", &format!("new:{number}")],
            &["COPY", &key(5), &format!("copy:{number}")],
            &["PERSIST", &format!("copy:{number}")],
            &["APPEND", &key(6), "w"],
            &["PERSIST", &key(6)],
        ] {
            assert!(!redis.call(words).is_error(), "{words:?}");
        }
    }
    until("the first expiries are over", || (redis.call(&["EXISTS", "key:79"]) == Reply::Integer(0)).then_some(()));
    node.signal(libc::SIGCONT);
    until_level(&mut redis, &mut client);
    // Both delete what has expired bit by bit, so their counts agree for a moment before that is done.
    let left = [Reply::Integer(70), Reply::Integer(70)];
    until("seven keys of each eight and its copy are left, here and there", || {
        ([redis.call(&["DBSIZE"]), client.call(&["DBSIZE"])] == left).then_some(())
    });
    assert_equal(&mut redis, &mut client);
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_follows_a_server_that_sends_files() {
    follow(&["--repl-diskless-sync", "no"]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_follows_a_server_that_sends_its_memory() {
    follow(&["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"]);
}

/// The primary needs a password, dies while it is copied, and comes back.
#[test]
#[ignore = "needs redis-server"]
fn a_node_waits_for_a_server_that_it_cannot_follow_yet() {
    let (server, node) = (RedisServer::start(&["--requirepass", "sesame"]), Node::with_cores(1));
    let (mut redis, mut client) = (server.connect(), node.connect());
    ask(&mut redis, "AUTH sesame");
    ask(&mut redis, "SET k v");
    ask(&mut client, "SET mine x");
    let [host, port] = [server.address.ip().to_string(), server.address.port().to_string()];
    assert_eq!(client.call(&["SLAVEOF", &host, &port]), Reply::ok());
    until("the log says what to do", || node.output().contains("set masterauth").then_some(()));
    assert_eq!(ask(&mut client, "GET mine"), Reply::bulk("x"), "nothing is lost before there is something better");
    assert!(support::resp::text(&ask(&mut client, "REPLICAOF no one")).contains("was not up"));
    assert_eq!(ask(&mut client, "CONFIG SET masterauth sesame"), Reply::ok());
    assert_eq!(client.call(&["REPLICAOF", &host, &port]), Reply::ok());
    until_level(&mut redis, &mut client);
    assert_eq!([ask(&mut client, "GET mine"), ask(&mut client, "GET k")], [Reply::Null, Reply::bulk("v")]);
    drop((redis, server));
    until("the link is down", || (info(&mut client, "master_link_status")? == "down").then_some(()));
    assert_eq!(ask(&mut client, "GET k"), Reply::bulk("v"));
    assert!(support::resp::text(&ask(&mut client, "REPLICAOF NO ONE")).contains("was not up"));
    assert_eq!(ask(&mut client, "SET k w"), Reply::ok());
}

#[test]
fn an_import_names_a_missing_password_before_a_long_value_and_the_keys_that_a_cache_evicts() {
    let scratch = Scratch::new("long");
    let file = scratch.join("long.aof");
    let set = |n: usize| support::resp::encode(&["SET".to_owned(), format!("k{n}"), "v".repeat(100_000)]);
    fs::write(&file, (0..60).flat_map(set).collect::<Vec<u8>>()).expect("a file in the temporary directory");
    let said = text(&import(&file, &Node::start(&["--cores", "1", "--requirepass", "sesame"])).stderr);
    assert!(said.contains("NOAUTH") && said.contains("--password"), "{said}");
    let output = import(&file, &Node::start(&["--cores", "1", "--backend", "cache", "--maxmemory", "3mb"]));
    assert!(text(&output.stderr).contains("warning: the node evicted"), "{output:?}");
}

#[test]
fn damaged_files_replace_no_key_and_lose_none_in_silence() {
    let node = Node::start(&["--cores", "1"]);
    let scratch = Scratch::new("damaged");
    let dir = scratch.join("node");
    fs::create_dir_all(&dir).expect("a directory in target/tmp");
    let write = |name: &str, bytes: &[u8]| fs::write(dir.join(name), bytes).expect("a file");
    let whole = fs::read(golden("redis-7.0.rdb")).expect("the file is there");
    let mut wrong_sum = whole.clone();
    *wrong_sum.last_mut().expect("it has bytes") ^= 1;
    write("dump.rdb", &wrong_sum);
    let said = text(&import(&dir.join("dump.rdb"), &node).stderr);
    assert!(said.contains("its checksum is wrong; nothing was imported"), "{said}");

    write("a.manifest", b"file a.1.base.rdb seq 1 type b\n");
    write("a.1.incr.aof", &support::resp::encode(&["SET", "late", "1"]));
    write("a.1.base.rdb", b"");
    assert!(!import(&dir, &node).status.success(), "the base is empty");
    assert_eq!(ask(&mut node.connect(), "DBSIZE"), Reply::Integer(0));
    write("a.1.base.rdb", &whole);
    let said = text(&import(&dir, &node).stdout);
    assert!(said.contains("1 files of changes that the manifest does not name"), "{said}");
}

#[test]
fn the_lowest_numbers_saturate_a_bit_field_as_in_redis() {
    let node = Node::start(&["--cores", "1"]);
    let client = &mut node.connect();
    for (number, byte) in [(i64::MIN, 0x7f), (i64::MIN + 127, 0x7f), (i64::MIN + 128, 0x80), (-129, 0x80)] {
        ask(client, &format!("BITFIELD k OVERFLOW SAT SET i8 0 {number}"));
        assert_eq!(ask(client, "GET k").bytes(), [byte], "{number}");
    }
}

#[test]
fn an_import_into_a_node_that_presents_a_cluster_points_to_the_server_mode() {
    let peers = support::free_peer_address().to_string();
    for (peers, is_cluster) in [(&*peers, true), ("none", false)] {
        let output = import(
            &golden("redis-7.0.rdb"),
            &Node::start(&["--cores", "1", "--peer-listen", peers, "--server-mode=auto"]),
        );
        assert_eq!(text(&output.stderr).contains("--server-mode standalone"), is_cluster, "{output:?}");
    }
}

//! Clusters under the replicated log, as real processes: commands give the replies of a single node, and the loss of a
//! primary costs time and nothing else.
//!
//! Longer, and with a linearizability check: `gridkv-bench chaos`.

mod busy;
mod long_values;
mod placement;
mod spanning;
mod whole;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, RaiseOnDrop, SPREAD, Scratch, UNORDERED, new_secret, until};

const SHARDS: usize = 32;
const MIB: usize = 1 << 20;

/// With this scope, `KEYS` and `DBSIZE` show what a node holds itself.
fn log_cluster(count: usize, flags: &[&str]) -> Cluster {
    Cluster::restartable(count, &[&["--replication", "log", "--scan-scope", "node"], flags].concat())
}

fn until_primary(cluster: &Cluster, at: usize) {
    until("the node is the primary of some shards", || (cluster.nodes[at].membership()["orders"] != 0).then_some(()));
}

fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Reply> {
    let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    client.pipeline(&lines.into_iter().map(|line| words(line.as_ref())).collect::<Vec<_>>())
}

/// The number behind `name` in the reply to `INFO everything`; 0 if there is none.
fn info(node: &Node, name: &str) -> u64 {
    let all = text(&ask(&mut node.connect(), "INFO everything"));
    let rest = all.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
    rest.split(',').next().and_then(|number| number.parse().ok()).expect("a number")
}

/// Commands of all kinds, in which `_` stands for a prefix of the keys.
const SCRIPT: &str = "SET _a 1;GET _a;GET _none;INCR _a;INCRBY _a 5000000000;APPEND _a x;INCR _a;STRLEN _a;GETSET _a 2;\
    SET _a 3 NX;SET _a 3 XX GET;SETEX _t 1000 v;PERSIST _t;TTL _t;PEXPIREAT _t 1;GET _t;SETNX _t w;GETDEL _t;DEL _t;\
    MSET _1 a _2 b _3 c _4 d _5 e _6 f _1 g;MGET _6 _1 _none _3 _2 _6 _5 _4;EXISTS _1 _1 _2 _none _6;TOUCH _1 _5 _none;\
    MSET _1 a _2;MSETEX 3 _1 x _2 y _3 z EXAT 4000000000;EXPIRETIME _2;MSETEX 2 _1 x _2 y EX no;UNLINK _1 _2 _none _2;\
    DEL _3 _4 _5 _6 _1;MGET _1 _6;MSETNX {_}a 1 {_}b 2;RENAME {_}a {_}c;COPY {_}c {_}a;BITOP OR {_}d {_}a {_}b;\
    LCS {_}a {_}c;MGET {_}a {_}b {_}c {_}d;SETBIT _b 100 1;BITCOUNT _b;SETRANGE _b 3 abc;GETRANGE _b 2 6;TYPE _b;\
    MULTI;INCR {_}n;PING;GET {_}n;INCR {_}d;EXEC;MULTI;GET {_}n;GET {_}none;EXEC;MULTI;INCR _p;INCR _q;INCR _r;EXEC;\
    MOVE _a 3;GET _a;SELECT 3;MGET _a _b;INCRBYFLOAT _a 0.5;SELECT 0;DELIFEQ _b no;DUMP {_}n;OBJECT ENCODING {_}n";

#[test]
fn every_node_answers_like_a_single_one_at_every_level() {
    // With four nodes each lacks some shards.
    let (cluster, single) = (log_cluster(4, &[]), Node::with_cores(1));
    for (at, node) in cluster.nodes.iter().enumerate() {
        for (level, protocol) in [("quorum", "2"), ("one", "3"), ("all", "3"), ("2", "2")] {
            let script = SCRIPT.replace('_', &format!("{at}{level}:"));
            let [found, expected] = [node, &single].map(|node| {
                let mut client = node.connect();
                client.call(&["HELLO", protocol]);
                assert_eq!(client.call(&["CLIENT", "CONSISTENCY", level]), Reply::ok());
                pipeline(&mut client, script.split(';'))
            });
            for ((line, found), expected) in script.split(';').zip(found).zip(expected) {
                assert_eq!(found, expected, "{line} at node {at}, level {level}");
            }
        }
    }
    let mut client = cluster.nodes[0].connect();
    let many: Vec<String> = ["MGET".to_owned()].into_iter().chain((0..4097).map(|key| format!("{{a}}{key}"))).collect();
    assert_eq!(client.call(&many).elements().len(), 4097);
    assert_eq!(ask(&mut client, "WAIT 1 0"), Reply::Integer(1));
}

#[test]
fn what_one_node_has_acknowledged_is_read_at_the_others_and_counted_once() {
    let cluster = log_cluster(3, &[]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::connect).collect();
    for round in 0..90 {
        let key = format!("key:{}", round % 30);
        assert_eq!(clients[0].call(&["INCR", &key]), Reply::Integer(round / 30 + 1));
        assert_eq!(clients[1].call(&["GET", &key]), Reply::bulk((round / 30 + 1).to_string()));
        assert_eq!(clients[1].call(&["GET", &format!("no:{round}")]), Reply::Null);
    }
    let counted = |name| cluster.nodes.iter().map(|node| info(node, name)).collect::<Vec<_>>();
    assert_eq!([counted("cmdstat_incr:calls="), counted("cmdstat_get:calls=")], [[90, 0, 0], [0, 180, 0]]);
    assert_eq!([counted("keyspace_hits:"), counted("keyspace_misses:")], [[0, 90, 0], [0, 90, 0]]);

    // After a write at `all`, each node's own copy has it.
    assert_eq!(ask(&mut clients[2], "CLIENT CONSISTENCY all"), Reply::ok());
    assert_eq!(ask(&mut clients[0], "CLIENT CONSISTENCY one"), Reply::ok());
    for key in 0..30 {
        assert_eq!(ask(&mut clients[2], &format!("SET key:{key} all")), Reply::ok());
        assert_eq!(ask(&mut clients[0], &format!("GET key:{key}")), Reply::bulk("all"));
    }
    assert!(clients.iter_mut().all(|client| ask(client, "KEYS key:*").elements().len() == 30));

    clients.iter_mut().for_each(|client| assert_eq!(ask(client, "CONFIG SET slowlog-log-slower-than 0"), Reply::ok()));
    (0..SHARDS * 2)
        .for_each(|key| assert_eq!(ask(&mut clients[2], &format!("APPEND slow:{key} x")), Reply::Integer(1)));
    let is_append = |entry: &&Reply| entry.elements()[3].elements()[0].bytes().eq_ignore_ascii_case(b"append");
    let mut noted = |at: usize| ask(&mut clients[at], "SLOWLOG GET 128").elements().iter().filter(is_append).count();
    assert_eq!([noted(0), noted(1), noted(2)], [0, 0, SHARDS * 2]);

    // An expired key is gone for all, and its primary removes it from every copy.
    assert_eq!(ask(&mut clients[1], "SET brief x PX 1"), Reply::ok());
    until("it has expired", || (ask(&mut clients[2], "GET brief") == Reply::Null).then_some(()));
    assert_eq!(ask(&mut clients[1], "GET brief"), Reply::Null);
    assert!((0..SHARDS * 2).all(|key| ask(&mut clients[1], &format!("PEXPIRE slow:{key} 1")) == Reply::Integer(1)));
    until("no copy has them", || clients.iter_mut().all(|it| ask(it, "DBSIZE") == Reply::Integer(30)).then_some(()));
}

#[test]
fn pipelined_writes_keep_their_order_even_if_some_are_returned_for_lack_of_memory() {
    let cluster = log_cluster(3, &[]);
    for (at, node) in cluster.nodes.iter().enumerate() {
        let lines =
            (0..200).flat_map(|_| [format!("INCR n{at}"), format!("MSET x 1 m{at} 0 y 1"), format!("INCR m{at}")]);
        for (round, replies) in (1..).zip(pipeline(&mut node.connect(), lines).chunks(3)) {
            assert_eq!(replies, [Reply::Integer(round), Reply::ok(), Reply::Integer(1)]);
        }
    }
    // The node has two cores, and its memory for clients is enough for one such reply at a time.
    let mut client = cluster.nodes[1].connect();
    assert_eq!(ask(&mut client, "CLIENT CONSISTENCY all"), Reply::ok());
    let keys: Vec<String> = (0..8).map(|key| format!("long:{key}")).collect();
    keys.iter().for_each(|key| assert_eq!(client.call(&["SET", key, &"x".repeat(MIB)]), Reply::ok()));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory-clients 6mb"), Reply::ok());
    let lines = keys.iter().flat_map(|key| [format!("GETDEL {key}"), format!("APPEND {key} y"), format!("GET {key}")]);
    for replies in pipeline(&mut client, lines).chunks(3) {
        assert_eq!((replies[0].bytes().len(), &replies[1..]), (MIB, &[Reply::Integer(1), Reply::bulk("y")][..]));
    }
}

#[test]
fn exec_runs_only_if_no_watched_key_has_changed() {
    let cluster = log_cluster(3, &[]);
    let (mut watcher, mut other) = (cluster.nodes[1].connect(), cluster.nodes[2].connect());
    // What another client does to a key, which is absent or has a value, and whether that is a change.
    let cases = [
        (false, "GET _", false),
        (false, "SET {_}beside 1", false),
        (false, "DEL _", false),
        (false, "SET _ 1", true),
        (false, "SET _ 1;DEL _", true),
        (true, "SET {_}beside 1", false),
        (true, "SET _ 2 NX", false),
        (true, "SET _ 1", true),
        (true, "DEL _;SET _ 1", true),
        (true, "EXPIRE _ 1000", true),
    ];
    // So many keys have their primaries on all nodes.
    for (round, (is_present, between, is_change)) in cases.into_iter().cycle().take(60).enumerate() {
        let (key, inside) = (format!("key{round}"), if round / 10 % 2 == 0 { "INCR {_}n" } else { "GET _" });
        let lines = |script: &str| script.replace('_', &key).split(';').map(str::to_owned).collect::<Vec<_>>();
        if is_present {
            assert_eq!(other.call(&["SET", &key, "1"]), Reply::ok());
        }
        assert_eq!(watcher.call(&["WATCH", &key]), Reply::ok());
        assert!(!pipeline(&mut other, lines(between)).iter().any(Reply::is_error));
        let reply = pipeline(&mut watcher, lines(&format!("MULTI;{inside};EXEC"))).remove(2);
        assert!(!reply.is_error() && (reply == Reply::Null) == is_change, "{between}, then {inside}: {reply:?}");
    }
    // A key that has expired before its WATCH is absent, although the WATCH itself removes it.
    for node in &cluster.nodes {
        assert_eq!(ask(&mut node.connect(), "DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
    }
    ["SET brief 1 PX 1", "SET later 1 PX 1"].iter().for_each(|line| assert_eq!(ask(&mut other, line), Reply::ok()));
    until("both have expired", || (ask(&mut other, "GET later") == Reply::Null).then_some(()));
    let replies = pipeline(&mut watcher, ["WATCH brief", "MULTI", "INCR brief", "EXEC"]);
    assert_eq!(replies[3], Reply::Array(vec![Reply::Integer(1)]));
}

/// Increments many counters through these nodes while `disturb` runs. No increment may fail, be lost or count twice.
/// `disturb` gets a function that waits until all counters have advanced.
fn count_during(clients: Vec<Client>, disturb: impl FnOnce(&dyn Fn())) {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let (run, is_over) = (RUNS.fetch_add(1, Ordering::Relaxed), &AtomicBool::new(false));
    let rounds: Vec<AtomicU64> = clients.iter().map(|_| AtomicU64::new(0)).collect();
    std::thread::scope(|scope| {
        for (at, (mut client, rounds)) in clients.into_iter().zip(&rounds).enumerate() {
            scope.spawn(move || {
                let _over = RaiseOnDrop(is_over);
                let lines: Vec<String> = (0..SHARDS * 6).map(|nth| format!("INCR n:{run}:{at}:{}", nth / 3)).collect();
                while !is_over.load(Ordering::Relaxed) {
                    let before = rounds.load(Ordering::Relaxed) as i64 * 3;
                    for (nth, reply) in pipeline(&mut client, &lines).into_iter().enumerate() {
                        assert_eq!(reply, Reply::Integer(before + nth as i64 % 3 + 1), "{}", lines[nth]);
                    }
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let _over = RaiseOnDrop(is_over);
        disturb(&|| {
            for rounds in &rounds {
                let goal = rounds.load(Ordering::Relaxed) + 3;
                let has_ended = || rounds.load(Ordering::Relaxed) >= goal || is_over.load(Ordering::Relaxed);
                until("the counters advance", || has_ended().then_some(()));
            }
        });
    });
}

/// Ends nodes in turn under load, and starts each again.
fn lose_nodes(cluster: &mut Cluster, victims: &[usize], signal: i32) {
    let keys = || (0..200).map(|key| format!("kept:{key}"));
    let replies = pipeline(&mut cluster.nodes[0].connect(), keys().map(|key| format!("SET {key} {key}")));
    assert!(replies.iter().all(|reply| *reply == Reply::ok()));
    for &victim in victims {
        let others = cluster.nodes.iter().enumerate().filter(|(at, _)| *at != victim);
        count_during(others.map(|(_, node)| node.connect()).collect(), |advance| {
            advance();
            cluster.end(victim, signal);
            advance();
            cluster.start_again(victim);
            advance();
        });
        // Its own copies are complete again.
        let mut client = cluster.nodes[victim].connect();
        assert_eq!(ask(&mut client, "KEYS kept:*").elements().len(), 200);
        assert_eq!(
            pipeline(&mut client, keys().map(|key| format!("GET {key}"))),
            keys().map(Reply::bulk).collect::<Vec<_>>()
        );
    }
}

#[test]
fn killed_primaries_cost_no_error_and_no_increment_counts_twice() {
    let mut cluster = log_cluster(3, &[]);
    until_primary(&cluster, 0);
    lose_nodes(&mut cluster, &[0, 1, 2], libc::SIGKILL);
}

#[test]
fn the_same_holds_with_tls_and_without_io_uring() {
    let folder = Scratch::new("log");
    let mut cluster = log_cluster(3, &["--secret-file", &new_secret(&folder), "--io", "poll"]);
    until_primary(&cluster, 0);
    lose_nodes(&mut cluster, &[0], libc::SIGKILL);
}

#[test]
fn nodes_stop_and_are_drained_under_load() {
    let mut cluster = log_cluster(3, &[]);
    lose_nodes(&mut cluster, &[0], libc::SIGTERM);
    count_during(cluster.nodes.iter().map(Node::connect).collect(), |advance| {
        let number = cluster.nodes[1].membership()["no"].to_string();
        assert_eq!(cluster.nodes[0].connect().call(&["CLUSTER", "GRIDKV", "DRAIN", &number]), Reply::ok());
        until("it holds nothing", || (cluster.nodes[1].membership()["shards"] == 0).then_some(()));
        advance();
    });
    // The last node is alone with all data.
    cluster.end(1, libc::SIGTERM);
    count_during(vec![cluster.nodes[0].connect()], |advance| {
        let number = cluster.nodes[2].membership()["no"].to_string();
        assert_eq!(cluster.nodes[0].connect().call(&["CLUSTER", "GRIDKV", "DRAIN", &number]), Reply::ok());
        until("it holds nothing", || (cluster.nodes[2].membership()["shards"] == 0).then_some(()));
        advance();
    });
    assert_eq!(ask(&mut cluster.nodes[0].connect(), "KEYS kept:*").elements().len(), 200);
}

#[test]
fn a_frozen_primary_is_replaced_and_shows_no_old_value_afterwards() {
    for placement in [SPREAD, "--sequence=on"] {
        let mut cluster = log_cluster(3, &[placement]);
        // The first node is the sequencer.
        cluster.nodes.swap(0, 2);
        assert_frozen_primary_is_replaced(&cluster);
    }
}

fn assert_frozen_primary_is_replaced(cluster: &Cluster) {
    until_primary(cluster, 2);
    let (mut writer, mut reader) = (cluster.nodes[0].connect(), cluster.nodes[2].connect());
    let keys = || (0..SHARDS * 4).map(|key| format!("key:{key}"));
    let mut set_all = |value: &str| {
        let replies = pipeline(&mut writer, keys().map(|key| format!("SET {key} {value}")));
        assert!(replies.iter().all(|reply| *reply == Reply::ok()), "{replies:?}");
    };
    set_all("old");
    let mut watchers: Vec<_> =
        keys().take(16).map(|key| (format!("{{{key}}}absent"), cluster.nodes[1].connect())).collect();
    watchers.iter_mut().for_each(|(key, watcher)| assert_eq!(watcher.call(&["WATCH", key]), Reply::ok()));
    cluster.nodes[2].signal(libc::SIGSTOP);
    set_all("new");
    reader.send_raw(&keys().flat_map(|key| encode(&["GET", &key])).collect::<Vec<u8>>());
    cluster.nodes[2].signal(libc::SIGCONT);
    for key in keys() {
        let reply = reader.receive();
        assert!(reply.is_error() || reply == Reply::bulk("new"), "{key}: {reply:?}");
    }
    // A WATCH outlasts the failover.
    for (nth, (key, mut watcher)) in watchers.into_iter().enumerate() {
        if nth % 2 == 0 {
            let replies = pipeline(&mut writer, [format!("SET {key} 1"), format!("DEL {key}")]);
            assert_eq!(replies, [Reply::ok(), Reply::Integer(1)]);
        }
        let expected = if nth % 2 == 0 { Reply::Null } else { Reply::Array(vec![Reply::Integer(1)]) };
        assert_eq!(pipeline(&mut watcher, ["MULTI", &format!("INCR {key}"), "EXEC"])[2], expected, "{key}");
    }
}

#[test]
fn without_a_quorum_errors_say_whether_a_write_may_have_been_done() {
    let mut cluster = log_cluster(3, &["--cluster-timeout", "300ms"]);
    let mut client = cluster.nodes[0].connect();
    let lines = |name: &str| (0..SHARDS).map(|key| format!("{name} key:{key}")).collect::<Vec<_>>();
    until("all shards serve", || (!pipeline(&mut client, lines("GET")).iter().any(Reply::is_error)).then_some(()));
    let kinds = |replies: Vec<Reply>| -> Vec<String> {
        let kind = |reply| match reply {
            Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
            reply => panic!("one of three has answered: {reply:?}"),
        };
        replies.into_iter().map(kind).collect()
    };
    let is_refusal = |kind: &String| ["CLUSTERDOWN", "TRYAGAIN", "TIMEOUT"].contains(&kind.as_str());
    cluster.nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    let (writes, reads) = (kinds(pipeline(&mut client, lines("INCR"))), kinds(pipeline(&mut client, lines("GET"))));
    assert!(writes.iter().any(|kind| kind == "UNKNOWN"), "{writes:?}");
    assert!(reads.iter().all(is_refusal), "{reads:?}");
    (1..3).for_each(|at| cluster.end(at, libc::SIGKILL));
    until("writes are refused", || kinds(pipeline(&mut client, lines("INCR"))).iter().all(is_refusal).then_some(()));
}

#[test]
fn a_flush_has_the_level_of_its_connection() {
    let mut cluster = log_cluster(3, &["--cluster-timeout", "300ms"]);
    let mut client = cluster.nodes[0].connect();
    cluster.end(2, libc::SIGKILL);
    until("a quorum is enough", || (ask(&mut client, "FLUSHALL") == Reply::ok()).then_some(()));
    assert_eq!(ask(&mut client, "CLIENT CONSISTENCY all"), Reply::ok());
    assert!(ask(&mut client, "FLUSHALL").is_error() && ask(&mut client, "FLUSHDB").is_error());
}

/// Replies wait for the window of their link, for longer than a request waits before it is sent again.
#[test]
fn long_replies_that_wait_for_their_link_travel_once() {
    let cluster = log_cluster(2, &["--replicas", "1"]);
    until("each node has half", || (cluster.nodes[1].membership()["shards"] == SHARDS / 2).then_some(()));
    cluster.until_whole();
    let (mut client, value) = (cluster.nodes[0].connect(), "v".repeat(MIB));
    let words: Vec<String> = ["MGET".to_owned()].into_iter().chain((0..100).map(|key| format!("key:{key}"))).collect();
    words[1..].iter().for_each(|key| assert_eq!(client.call(&["SET", key, &value]), Reply::ok()));
    let received = || cluster.nodes[0].count("gridkv_cluster_received_bytes_total") as usize;
    let (before, elsewhere) = (received(), ask(&mut cluster.nodes[1].connect(), "DBSIZE").integer() as usize);
    assert!(client.call(&words).elements().iter().map(Reply::bytes).eq([value.as_bytes(); 100]));
    // These wait behind any further replies.
    assert_eq!(pipeline(&mut client, words[1..].iter().map(|key| format!("EXISTS {key}"))).len(), 100);
    let mib = (received() - before) / MIB;
    assert!(mib < elsewhere * 2, "{mib} MiB have come for {elsewhere} values");
}

//! `XDELEX`, `XACKDEL`, the options of `XADD` and `XTRIM`, `SWAPDB`, `SAVE`, and `MIGRATE` from a Redis.

use crate::model::Chance;
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, Scratch, until};

fn redis_8(flags: &[&str]) -> RedisServer {
    RedisServer::of_program(&std::env::var("REDIS_8_SERVER").expect("scripts/test sets it"), flags)
}

/// A command on streams with some twenty entries. Some are wrong.
fn command(chance: &mut Chance, last_id: &mut u64) -> String {
    let (key, group) = (*chance.pick(&["s", "s", "s", "t"]), *chance.pick(&["g", "h"]));
    let policy = *chance.pick(&["", "KEEPREF ", "DELREF ", "delref ", "ACKED ", "acked ", "ACKED DELREF "]);
    let mut id = || (*last_id + 2).saturating_sub(chance.below(20)).to_string();
    let (one, other) = (id(), id());
    let ids = [format!("1 {one}"), format!("2 {one} {other}"), format!("2 {one}"), format!("2 {one} x"), "0 1".into()];
    let ids = &ids[*chance.pick(&[0, 0, 0, 1, 1, 1, 1, 2, 3, 4])];
    let trim = [format!("MAXLEN {}", chance.below(25)), format!("MINID {one}")];
    let trim = chance.pick(&trim);
    match chance.below(24) {
        0..=7 => {
            *last_id += 1;
            let options = if chance.below(6) == 0 { format!("{policy}{trim} ") } else { String::new() };
            format!("XADD {key} {options}{last_id} f v")
        }
        8 => format!("XGROUP CREATE {key} {group} 0"),
        9..=11 => format!("XREADGROUP GROUP {group} c COUNT 4 STREAMS {key} >"),
        12 => format!("XACK {key} {group} {one} {other}"),
        13..=16 => format!("XACKDEL {key} {group} {policy}IDS {ids}"),
        17 | 18 => format!("XDELEX {key} {policy}IDS {ids}"),
        19 => format!("XTRIM {key} {policy}{trim}"),
        20 => format!("XPENDING {key} {group}"),
        21 => format!("XRANGE {key} - +"),
        _ if chance.below(6) > 0 => format!("XLEN {key}"),
        _ => format!("SWAPDB {} {}", chance.pick(&["0", "0", "1", "x"]), chance.pick(&["0", "1", "1", "16", "y"])),
    }
}

fn assert_agree(ours: &mut Client, theirs: &mut Client, lines: impl IntoIterator<Item = String>) {
    for (nth, line) in lines.into_iter().enumerate() {
        assert_eq!(ask(ours, &line), ask(theirs, &line), "command {nth}: {line}");
    }
}

#[test]
#[ignore = "needs Redis 8"]
fn random_commands_get_the_replies_of_redis_8() {
    let (server, node, cluster) = (redis_8(&[]), Node::with_cores(2), Cluster::of_three());
    for (seed, node, count) in [(1, &node, 3000), (2, &node, 3000), (3, &cluster.nodes[1], 600)] {
        let (mut chance, mut last_id) = (Chance(seed), 0);
        let commands = std::iter::repeat_with(|| command(&mut chance, &mut last_id)).take(count);
        assert_agree(&mut node.connect(), &mut server.connect(), ["FLUSHALL".to_owned()].into_iter().chain(commands));
    }
}

#[test]
#[ignore = "needs Redis 8"]
fn long_streams_are_trimmed_as_in_redis_8() {
    let (server, node) = (redis_8(&[]), Node::with_cores(1));
    let many = Vec::from_iter((1..=1500).rev().map(|id| id.to_string())).join(" ");
    for policy in ["KEEPREF", "DELREF", "ACKED"] {
        let lines = format!(
            "XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 150 NOACK STREAMS s >; XREADGROUP GROUP g c COUNT 1500 \
             STREAMS s >; XTRIM s MAXLEN ~ 1970 {policy}; XTRIM s MINID ~ 400 LIMIT 60 {policy}; XTRIM s MAXLEN ~ 0 \
             LIMIT 250 {policy}; XPENDING s g; XACKDEL s g {policy} IDS 1500 {many}; XDELEX s {policy} IDS 1500 \
             {many}; XPENDING s g; XRANGE s - +; DEL s"
        );
        let added = (1..=2000).map(|id| format!("XADD s {id} f v"));
        assert_agree(&mut node.connect(), &mut server.connect(), added.chain(lines.split("; ").map(str::to_owned)));
    }
}

#[test]
#[ignore = "needs Redis 8"]
fn a_redis_migrates_keys_into_a_node_also_from_a_cluster() {
    for is_cluster in ["no", "yes"] {
        let bus = crate::support::free_address().port().to_string();
        let (server, node) = (redis_8(&["--cluster-enabled", is_cluster, "--cluster-port", &bus]), Node::with_cores(2));
        let (from, to) = (&mut server.connect(), &mut node.connect());
        ask(from, "CLUSTER ADDSLOTSRANGE 0 16383");
        until("the server takes writes", || (ask(from, "SET {k}s v EX 1000") == Reply::ok()).then_some(()));
        ask(from, "RPUSH {k}l a b");
        let port = node.resp.port().to_string();
        assert_eq!(from.call(&["MIGRATE", "127.0.0.1", &port, "", "0", "20000", "KEYS", "{k}s", "{k}l"]), Reply::ok());
        assert_eq!(ask(to, "LRANGE {k}l 0 -1").elements(), ["a", "b"].map(Reply::bulk));
        assert!((900..=1000).contains(&ask(to, "TTL {k}s").integer()) && ask(from, "DBSIZE").integer() == 0);
        assert_eq!(text(&ask(to, "INFO commandstats")).contains("restore-asking"), is_cluster == "yes");
    }
}

#[test]
#[ignore = "needs Redis 8"]
fn a_follower_of_a_cluster_node_warns_that_it_gets_only_a_part() {
    // The second server lacks HELLO, as those before version 6 do.
    for (rights, more) in [("+psync +replconf +ping", &[][..]), ("+@all", &["--rename-command", "hello", "other"])] {
        let bus = crate::support::free_address().port().to_string();
        let server = redis_8(&[&["--cluster-enabled", "yes", "--cluster-port", &bus], more].concat());
        let port = text(&ask(&mut server.connect(), "CONFIG GET port").elements()[1]);
        assert_eq!(ask(&mut server.connect(), "CONFIG SET repl-diskless-sync-delay 0"), Reply::ok());
        assert_eq!(ask(&mut server.connect(), &format!("ACL SETUSER mover reset on >sesame {rights}")), Reply::ok());
        let node = Node::with_cores(1);
        for line in ["CONFIG SET masteruser mover masterauth sesame", &format!("REPLICAOF 127.0.0.1 {port}")] {
            assert_eq!(ask(&mut node.connect(), line), Reply::ok());
        }
        until("the copy", || node.output().contains("the data of the primary was copied").then_some(()));
        assert!(node.output().contains("only the keys of its own slots"), "{rights}");
        assert!(ask(&mut server.connect(), "ACL LOG").elements().is_empty(), "the primary has denied a command");
    }
}

#[test]
fn swapdb_moves_all_types_and_wakes_watchers_and_waiters() {
    let (node, cluster) =
        (Node::start(&["--cores", "2", "--oversubscribe", "--together", "db:2"]), Cluster::of_three());
    for node in [&node, &cluster.nodes[0]] {
        let [client, watcher, waiter] = &mut [(); 3].map(|()| node.connect());
        for line in ["SET both zero EX 1000", "HSET h f v", "SELECT 2", "SET both two", "RPUSH l a b"] {
            assert!(!ask(client, line).is_error());
        }
        (0..600).for_each(|n| assert_eq!(ask(client, &format!("SET k{n} {n}")), Reply::ok()));
        ask(watcher, "WATCH h");
        waiter.send_raw(b"BLPOP l 0\r\n");
        assert_eq!(ask(client, "SWAPDB 0 2"), Reply::ok());
        assert_eq!(waiter.receive().elements(), ["l", "a"].map(Reply::bulk));
        assert_eq!(["MULTI", "EXEC"].map(|line| ask(watcher, line))[1], Reply::Null);
        assert_eq!(["GET both", "HGET h f"].map(|line| text(&ask(client, line))), ["zero", "v"]);
        assert_eq!(["GET both", "GET k599"].map(|line| text(&ask(waiter, line))), ["two", "599"]);
        assert_eq!(["DBSIZE", "TTL both"].map(|line| ask(waiter, line).integer()), [602, -1]);
        assert!(ask(client, "DBSIZE").integer() == 2 && ask(client, "TTL both").integer() > 900);
        ask(client, "ACL SETUSER ann on nopass ~* +@all db=0,1");
        ask(client, "AUTH ann any");
        assert!(text(&ask(client, "SWAPDB 0 2")).starts_with("NOPERM"));
    }
}

#[test]
fn a_swap_that_is_too_large_changes_nothing() {
    let node = Node::start(&["--cores", "1", "--maxmemory-clients", "16mb"]);
    let (client, value) = (&mut node.connect(), "v".repeat(20_000));
    (0..1000).for_each(|n| assert_eq!(ask(client, &format!("SET k{n} {value}")), Reply::ok()));
    let refusal = text(&ask(client, "SWAPDB 0 1"));
    assert!(refusal.starts_with("OOM") && refusal.contains("nothing was done"), "{refusal}");
    assert_eq!(["DBSIZE", "STRLEN k0", "STRLEN k999"].map(|line| ask(client, line).integer()), [1000, 20_000, 20_000]);
}

#[test]
fn save_returns_with_a_snapshot_and_a_swap_outlasts_a_kill() {
    let folder = Scratch::new("save");
    let start = || Node::start(&["--cores", "2", "--oversubscribe", "--backend", "file", "--dir", &folder.at("")]);
    let snapshots = || {
        let files = std::fs::read_dir(folder.join("data")).unwrap().flatten();
        files.filter(|file| file.path().extension().is_some_and(|ending| ending == "snapshot")).count()
    };
    let node = start();
    let client = &mut node.connect();
    assert_eq!((ask(client, "MSET a 1 b 2 c 3"), snapshots()), (Reply::ok(), 0));
    assert_eq!((ask(client, "SAVE"), snapshots()), (Reply::ok(), 2));
    assert_eq!(ask(client, "SWAPDB 0 1"), Reply::ok());
    drop(node);
    let node = start();
    let client = &mut node.connect();
    let replies = ["DBSIZE", "SELECT 1", "DBSIZE"].map(|line| ask(client, line));
    assert_eq!(replies, [Reply::Integer(0), Reply::ok(), Reply::Integer(3)]);
    assert!(text(&ask(&mut Node::with_cores(1).connect(), "SAVE")).contains("keeps nothing on disk"));
}

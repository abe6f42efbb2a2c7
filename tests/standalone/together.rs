//! The setting `together`: every door finds the same keys, and no node runs with other rules than its data has.

use crate::support::dialogue::{check, flat};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, slot_of};
use crate::support::{self, Cluster, Node, Scratch, free_peer_address, refused, until};

const RULES: &str = "db:2,bull:,app:*:";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn start(flags: &str) -> Node {
    Node::start(&words(&format!("--cores {} {flags}", support::cpus().min(2))))
}

#[track_caller]
fn assert_refused(flags: &str, why: &str) {
    let end = refused(&words(&format!("--cores 1 --listen none --http none {flags}")));
    assert!(!end.status.success() && end.output.contains(why), "{}", end.output);
}

fn run(subcommand: &str) {
    let end = refused(&words(subcommand));
    assert!(end.status.success(), "{subcommand}: {}", end.output);
}

fn check_commands(node: &Node) {
    check(
        &mut node.connect(),
        "CONFIG GET together => together db:2 bull: app:*:
         CONFIG SET together db:0 =~ ERR
         INFO server =~ redis_mode:standalone
         INFO cluster =~ cluster_enabled:0
         HELLO 2 =~ mode standalone
         SET bull:a 1 => OK
         INCR bull:a => 2
         RENAME bull:a bull:{tag}b => OK
         GET bull:{tag}b => 2
         KEYS bull:{tag}b => bull:{tag}b
         KEYS b* => bull:{tag}b
         RANDOMKEY => bull:{tag}b
         SCAN 0 COUNT 10000 =~ bull:{tag}b
         COPY bull:{tag}b bull:c DB 1 => 1
         MOVE bull:{tag}b 1 => 1
         MSETNX app:x:w1 9 app:x:w2 8 => 1
         RPUSH app:x:ids 1 2 => 2
         SORT app:x:ids BY app:x:w* GET # GET app:x:w* => 2 8 1 9
         LMPOP 2 app:x:none app:x:ids LEFT => app:x:ids 1
         MSET app:y:a 1 app:z 2 => OK
         DELPREFIX app: => 5
         DBSIZE => 0
         SELECT 1 => OK
         MGET bull:{tag}b bull:c => 2 2
         SELECT 2 => OK
         RPUSH jobs a b => 2
         WATCH jobs other => OK
         MULTI => OK
         LMOVE jobs unacked LEFT LEFT => QUEUED
         SET a taken => QUEUED
         EXEC => a OK
         SORT unacked ALPHA GET * => taken
         DBSIZE => 3
         FLUSHDB => OK
         GET a => nil
         SELECT 1 => OK
         DBSIZE => 2",
    );
}

#[test]
fn commands_and_rights_see_kept_keys_by_their_names() {
    let node = start(&format!("--together {RULES}"));
    check_commands(&node);
    let client = &mut node.connect();
    check(client, "SET bull:a 1 => OK");
    assert_eq!(client.call(&[&b"GET"[..], b"\xff\x20bull:a"]), Reply::Null);
    assert_eq!(flat(&ask(client, &format!("GET bull:{}", "k".repeat(65529)))), "ERR key is longer than 65533 bytes");
    check(
        client,
        "ACL SETUSER worker on >secret ~bull:* +@all => OK
         AUTH worker secret => OK
         GET app:x:a =~ NOPERM
         MULTI => OK
         GET bull:a => QUEUED
         EXEC => 1",
    );
}

#[test]
fn a_cluster_keeps_keys_together_through_a_failover() {
    let mut cluster = Cluster::of_three_with(&["--together", RULES, "--replication", "log", "--server-mode=auto"]);
    check_commands(&cluster.nodes[1]);
    let (client, bull) = (&mut cluster.nodes[0].connect(), slot_of(b"bull:"));
    check(
        client,
        &format!(
            "CLUSTER KEYSLOT bull:x => {bull}
             SET rq:a 1 => OK
             RENAME rq:a rq:b => OK
             MOVE rq:b 2 => 1
             RPUSH bull:wait job => 1"
        ),
    );
    until("the copy is here", || {
        (flat(&ask(client, &format!("CLUSTER GETKEYSINSLOT {bull} 9"))) == "bull:wait").then_some(())
    });
    let primary = primaries(client, &[bull])[0];
    cluster.nodes.retain(|node| i64::from(node.resp.port()) != primary);
    let client = &mut cluster.nodes[0].connect();
    until("another primary serves", || (flat(&ask(client, "LLEN bull:wait")) == "1").then_some(()));
    check(client, "LMOVE bull:wait bull:active LEFT LEFT => job");
}

#[test]
fn a_cluster_without_transactions_over_several_shards_suggests_a_rule() {
    let cluster = Cluster::of_three_with(&["--together", RULES, "--replication", "leaderless"]);
    check(
        &mut cluster.nodes[0].connect(),
        "RENAME rq:a rq:b =~ CROSSSLOT 'rq:a' and 'rq:b' are in different shards
         RENAME rq:a rq:b =~ together = rq:
         RENAME a b =~ together = db:0
         MULTI => OK
         RENAME rq:a rq:b => QUEUED
         DEL rq:a => QUEUED
         EXEC =~ CROSSSLOT
         MOVE a 2 =~ CROSSSLOT 'a' of database 0 and 'a' of database 2",
    );
}

/// The port of each slot's primary.
fn primaries(client: &mut Client, slots: &[u16]) -> Vec<i64> {
    let ranges = ask(client, "CLUSTER SLOTS");
    let port = |slot: &u16| {
        let has_it = |range: &&[Reply]| (range[0].integer()..=range[1].integer()).contains(&i64::from(*slot));
        ranges.elements().iter().map(Reply::elements).find(has_it).unwrap()[2].elements()[1].integer()
    };
    slots.iter().map(port).collect()
}

#[test]
fn each_node_becomes_the_primary_of_its_share_of_the_groups() {
    let cluster = Cluster::of_three_with(&[
        "--together",
        "db:0 db:1 db:2 db:3 db:4 db:5",
        "--replication",
        "log",
        "--server-mode=auto",
    ]);
    let client = &mut cluster.nodes[0].connect();
    let slots = [0, 1, 2, 3, 4, 5].map(|database| {
        ask(client, &format!("SELECT {database}"));
        ask(client, "CLUSTER KEYSLOT any").integer() as u16
    });
    until("each has two", || {
        let ports = primaries(client, &slots);
        ports.iter().all(|port| ports.iter().filter(|other| *other == port).count() == 2).then_some(())
    });
}

#[test]
fn a_cluster_refuses_other_rules_and_its_members_remember_theirs() {
    for backend in ["memory", "file"] {
        let (folder, seed) = (Scratch::new(backend), free_peer_address());
        let common = format!("--backend {backend} --shards 32 --cluster-timeout 20s");
        let first = start(&format!("{common} --peer-listen {seed} --dir {} --together {RULES}", folder.at("a")));
        check(&mut first.connect(), "SET bull:a 1 => OK");
        let joiner = format!("{common} --peer-listen {} --seed {seed} --dir {}", free_peer_address(), folder.at("b"));
        assert_refused(&joiner, "CONFIG GET together");
        assert_refused(&format!("{joiner} --together bull:"), "CONFIG GET together");
        let second = start(&format!("{joiner} --together loose,app:*:,bull:,db:2"));
        check(&mut second.connect(), "GET bull:a => 1");
        until("it has stored the map", || folder.join("b/map").exists().then_some(()));
        drop((first, second));
        assert_refused(&joiner, "start the node with --together 'db:2 bull: app:*:'");
    }
}

#[test]
fn a_directory_and_its_backups_keep_their_rules_and_an_import_changes_them() {
    let folder = Scratch::new("disk");
    let on_disk = |name| format!("--peer-listen none --backend file --dir {}", folder.at(name));
    let has_all = |node: &Node| {
        check(&mut node.connect(), "MGET bull:a plain => 1 2\nDBSIZE => 2\nSELECT 2 => OK\nLRANGE jobs 0 -1 => a");
    };
    assert_refused("--peer-listen none --together bull", "ends with a colon");
    let node = start(&format!("{} --together {RULES}", on_disk("old")));
    check(&mut node.connect(), "MSET bull:a 1 plain 2 => OK\nSELECT 2 => OK\nRPUSH jobs a => 1");
    run(&format!("admin backup one --node {}", node.resp));
    run(&format!("export {} --from {}", folder.at("dump.rdb"), node.resp));
    drop(node);
    run(&format!("restore {} {}", folder.at("old/data/backups/one"), folder.at("restored")));
    for name in ["old", "restored"] {
        for rules in ["", "--together bull:"] {
            assert_refused(&format!("{} {rules}", on_disk(name)), "start the node with --together 'db:2 bull: app:*:'");
        }
        has_all(&start(&format!("{} --together {RULES}", on_disk(name))));
    }
    for (source, name, rules) in [("dump.rdb", "other", "--together db:0"), ("old", "plain", "")] {
        let node = start(&format!("{} {rules}", on_disk(name)));
        run(&format!("import {} --into {}", folder.at(source), node.resp));
        has_all(&node);
    }
    assert_refused(&format!("{} --together db:0", on_disk("plain")), "start the node without --together");
}

#[test]
#[ignore = "needs redis-server"]
fn a_follower_repeats_commands_whose_hash_tag_a_rule_overrides() {
    let (redis, node) = (RedisServer::start(&["--repl-diskless-sync-delay", "0"]), start("--together bull:,db:2"));
    let (source, copy) = (&mut redis.connect(), &mut node.connect());
    check(source, "SADD bull:{t} a => 1");
    check(copy, &format!("REPLICAOF 127.0.0.1 {} => OK", redis.address.port()));
    until("the copy", || (flat(&ask(copy, "SCARD bull:{t}")) == "1").then_some(()));
    check(source, "SUNIONSTORE {t} bull:{t} => 1\nSUNIONSTORE bull:b bull:{t} => 1\nMOVE bull:{t} 2 => 1");
    until("the changes", || (flat(&ask(copy, "SCARD bull:{t}")) == "0").then_some(()));
    check(copy, "SMEMBERS {t} => a\nSMEMBERS bull:b => a\nSELECT 2 => OK\nSMEMBERS bull:{t} => a");
}

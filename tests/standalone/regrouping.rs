//! Rules of `together` that change while a node or a cluster serves: by an order, and by learning.
//!
//! Longer, and under faults: the simulator, and `gridkv-bench chaos --regroup`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::Value;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, RaiseOnDrop, SPREAD, Scratch, until};

/// Each changes the rules of all keys of the workload, and leaves others than the one before.
const ORDERS: [&str; 5] = ["ADD q:", "ADD db:0 db:1", "REMOVE q: db:0", "ADD q:*:", "REMOVE q:*: db:1"];
/// Keys of database 1, which nobody changes.
const FIXED: usize = 300;

fn two_cores(more: &[&str]) -> Node {
    Node::start(&[&["--cores", "2", "--oversubscribe", "--shards", "32"], more].concat())
}

fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Reply> {
    let words = |line: &str| line.split(' ').map(|word| word.replace('~', " ").into_bytes()).collect();
    client.pipeline(&Vec::from_iter(lines.into_iter().map(|line| words(line.as_ref()))))
}

#[track_caller]
fn together(client: &mut Client, order: &str) -> Value {
    serde_json::from_slice(ask(client, &format!("CLUSTER GRIDKV TOGETHER {order}")).bytes()).unwrap()
}

#[track_caller]
fn change(client: &mut Client, order: &str) {
    together(client, order);
    until("all keys have moved", || together(client, "PROGRESS")["moving"].is_null().then_some(()));
}

/// Each with its origin.
fn rules(client: &mut Client) -> Vec<String> {
    let shown = |rule: &Value| format!("{} {}", rule["rule"].as_str().unwrap(), rule["origin"].as_str().unwrap());
    together(client, "LIST")["rules"].as_array().unwrap().iter().map(shown).collect()
}

fn in_database_1(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(ask(&mut client, "SELECT 1"), Reply::ok());
    client
}

/// Keys of each type, and a large one.
fn fill(node: &Node) {
    let writes = ["SET _ v EXAT 4000000000", "HSET _ f v", "RPUSH _ a b", "SADD _ 1", "ZADD _ 1.5 a", "XADD _ 1-1 f v"];
    let fixed = (0..FIXED).map(|n| writes[n % writes.len()].replace('_', &format!("q:{}:{n}", n % 7)));
    let more = ["HEXPIREAT q:1:1 4000000000 FIELDS 1 f".to_owned(), "XGROUP CREATE q:5:5 g 0".to_owned()];
    let large = (0..30).map(|n| format!("RPUSH q:2:2{}", format!(" {n:050}").repeat(100)));
    let replies = pipeline(&mut in_database_1(node), fixed.chain(more).chain(large));
    assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
}

/// All that those keys have.
fn contents(node: &Node) -> Vec<Reply> {
    let reads = (0..FIXED).flat_map(|n| ["DUMP", "EXPIRETIME"].map(|read| format!("{read} q:{}:{n}", n % 7)));
    pipeline(&mut in_database_1(node), reads.chain(["DBSIZE".to_owned()]))
}

fn scan(client: &mut Client) -> BTreeSet<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let reply = ask(client, &format!("SCAN {cursor} COUNT 40"));
        keys.extend(reply.elements()[1].elements().iter().map(text));
        cursor = text(&reply.elements()[0]);
        assert!(cursor.len() <= 14, "Lua would round {cursor}");
        if cursor == "0" {
            return keys;
        }
    }
}

/// One round of a client's work, which checks each reply.
type Workload = fn(&mut Client, i64);

const WORKLOADS: [Workload; 6] = [
    // Writes of one key keep their order, and reads see them.
    |client, round| {
        let lines = (0..8).flat_map(|n| {
            ["SET q:s:_ old", "SET q:s:_ new", "APPEND q:s:_ er", "INCR q:n:_", "GET q:s:_"]
                .map(|it| it.replace('_', &n.to_string()))
        });
        let wanted = [Reply::ok(), Reply::ok(), Reply::Integer(5), Reply::Integer(round + 1), Reply::bulk("newer")];
        pipeline(client, lines).chunks(wanted.len()).for_each(|replies| assert_eq!(replies, wanted));
    },
    // A key that does not exist is created under one name.
    |client, round| {
        let lines = ["SETNX q:once:_ 1", "SETNX q:once:_ 2", "GETDEL q:once:_", "EXISTS q:once:_"];
        let replies = pipeline(client, lines.map(|line| line.replace('_', &round.to_string())));
        assert_eq!(replies, [Reply::Integer(1), Reply::Integer(0), Reply::bulk("1"), Reply::Integer(0)]);
    },
    |client, round| {
        let script = "EVAL redis.call('decr',KEYS[1])return~redis.call('incr','q:b:0') 1 q:a:1";
        let replies = pipeline(client, ["MULTI", "DECR q:a:0", "INCR q:b:0", "EXEC", script, "MGET q:a:0 q:a:1 q:b:0"]);
        let balances = [-round - 1, -round - 1, 2 * round + 2].map(|sum| Reply::bulk(sum.to_string()));
        assert_eq!(replies[5].elements(), balances, "{replies:?}");
    },
    |client, round| loop {
        let replies = pipeline(client, ["WATCH q:w:0", "MULTI", "INCR q:w:0", "EXEC"]);
        if replies[3] != Reply::Null {
            break assert_eq!(replies[3].elements(), [Reply::Integer(round + 1)]);
        }
    },
    |client, _| {
        assert_eq!(ask(client, "SELECT 1"), Reply::ok());
        assert_eq!(scan(client).len(), FIXED);
    },
    |client, _| {
        let replies = pipeline(client, ["SELECT 1", "DBSIZE", "KEYS q:*"]);
        assert_eq!((replies[1].integer(), replies[2].elements().len()), (FIXED as i64, FIXED));
    },
];

fn clients_notice_nothing(nodes: &[Node]) {
    fill(&nodes[0]);
    let (before, is_over, rounds) = (contents(&nodes[0]), AtomicBool::new(false), WORKLOADS.map(|_| AtomicU64::new(0)));
    let node = |nth: usize| &nodes[nth % nodes.len()];
    std::thread::scope(|scope| {
        for (nth, workload) in WORKLOADS.into_iter().enumerate() {
            let (mut client, is_over, rounds) = (node(nth).connect(), &is_over, &rounds[nth]);
            scope.spawn(move || {
                let _end = RaiseOnDrop(is_over);
                while !is_over.load(Ordering::Relaxed) {
                    workload(&mut client, rounds.fetch_add(1, Ordering::Relaxed) as i64);
                }
            });
        }
        let _end = RaiseOnDrop(&is_over);
        for (nth, order) in ORDERS.into_iter().enumerate() {
            let (mut waiter, mut admin) = (node(nth + 1).connect(), node(nth).connect());
            waiter.send_raw(b"BLPOP q:none:0 q:jobs:0 0\r\n");
            change(&mut admin, order);
            assert_eq!(ask(&mut admin, "RPUSH q:jobs:0 job"), Reply::Integer(1));
            assert_eq!(waiter.receive().elements()[1], Reply::bulk("job"));
            assert_eq!(contents(node(nth + 2)), before, "after {order}");
        }
    });
    assert!(rounds.iter().all(|rounds| rounds.load(Ordering::Relaxed) > 1), "{rounds:?}");
}

#[test]
fn clients_of_a_node_notice_nothing_while_rules_change() {
    clients_notice_nothing(&[two_cores(&["--peer-listen", "none", "--together-learning=false"])]);
}

#[test]
fn clients_of_a_cluster_notice_nothing_while_rules_change() {
    let cluster = Cluster::with_cores([1, 2, 1], &["--together-learning=false"]);
    // With two copies each node lacks some shards.
    assert!(!ask(&mut cluster.nodes[0].connect(), "CLUSTER GRIDKV REPLICAS 2").is_error());
    clients_notice_nothing(&cluster.nodes);
}

#[test]
fn keys_and_rules_outlast_a_kill_in_the_middle_of_a_move_and_rules_a_flush() {
    for (backend, peer) in [("file", "none"), ("tiered", "127.0.0.1:0")] {
        let folder = Scratch::new("regrouping");
        let flags = ["--backend", backend, "--maxmemory", "200mb", "--fsync", "always", "--peer-listen", peer];
        let start = || two_cores(&[&flags[..], &["--together", "set:", "--dir", folder.to_str().unwrap()]].concat());
        let mut node = start();
        fill(&node);
        let before = contents(&node);
        for order in &ORDERS[..4] {
            let mut client = node.connect();
            together(&mut client, order);
            let has_begun = |moving: &Value| moving.is_null() || moving["done"].as_f64() > Some(0.2);
            while !has_begun(&together(&mut client, "PROGRESS")["moving"]) {}
            node.signal(libc::SIGKILL);
            node.wait();
            node = start();
            assert_eq!(contents(&node), before, "{backend}, after {order}");
            until("the move goes on", || together(&mut node.connect(), "PROGRESS")["moving"].is_null().then_some(()));
        }
        assert_eq!(contents(&node), before);
        assert_eq!(pipeline(&mut node.connect(), ["FLUSHALL", "SET q:1:a 1"]), [Reply::ok(), Reply::ok()]);
        node.signal(libc::SIGKILL);
        node.wait();
        let node = start();
        assert_eq!(rules(&mut node.connect()), ["db:1 operator", "set: setting", "q:*: operator"]);
        assert_eq!(pipeline(&mut node.connect(), ["GET q:1:a", "DBSIZE"]), [Reply::bulk("1"), Reply::Integer(1)]);
    }
}

/// Runs jobs of a queue beside a cache until the node has a rule, or for so many rounds.
fn run_jobs(node: &Node, most: usize) -> Vec<String> {
    let mut client = node.connect();
    for round in 0..most {
        let job = |n: usize| {
            let lines = [
                "MULTI",
                "HSET jobs:mail:_ payload 0123456789012345678901234567890123456789012345678901234567890123456789",
                "RPUSH jobs:mail:wait _",
                "INCR jobs:mail:id",
                // Plain commands alone take no locks on a single node, which then needs no rule for them.
                "PING",
                "EXEC",
                "SET cache:_ v",
                "GET cache:_",
            ];
            lines.map(|line| line.replace('_', &(10 * round + n).to_string()))
        };
        assert!(!pipeline(&mut client, (0..10).flat_map(job)).iter().any(Reply::is_error));
        if round % 16 == 0 && !rules(&mut client).is_empty() {
            break;
        }
    }
    rules(&mut client)
}

#[test]
fn the_keys_of_a_queue_are_learned_and_those_of_a_cache_are_not() {
    let (alone, cluster) = (
        two_cores(&["--peer-listen", "127.0.0.1:0", "--server-mode=auto"]),
        Cluster::of_three_with(&[SPREAD, "--server-mode=auto"]),
    );
    for node in [&alone, &cluster.nodes[1]] {
        assert_eq!(
            until("a rule is learned", || Some(run_jobs(node, 100)).filter(|it| !it.is_empty())),
            ["jobs:mail: learned"]
        );
        let client = &mut node.connect();
        until("its keys have moved", || together(client, "PROGRESS")["moving"].is_null().then_some(()));
        let (rule, jobs) = (&together(client, "LIST")["rules"][0], ask(client, "LLEN jobs:mail:wait").integer());
        // Each call of `run_jobs` writes the same 1,000 hashes again, and a fast node takes many calls to learn.
        assert!(
            rule["hot_key"].as_str().unwrap().starts_with("jobs:mail:")
                && rule["bytes"].as_u64() > Some(50 * jobs.min(1000) as u64),
            "{rule}"
        );
        assert_eq!(ask(client, "GET jobs:mail:id"), Reply::bulk(jobs.to_string()));
        let slots = ["jobs:mail:1", "jobs:mail:wait", "cache:1", "cache:2"]
            .map(|key| ask(client, &format!("CLUSTER KEYSLOT {key}")));
        assert!(slots[0] == slots[1] && slots[2] != slots[3], "{slots:?}");
        assert!(node.output().contains("learned rules of together"), "{}", node.output());
        change(client, "REMOVE jobs:mail:");
        assert_eq!(rules(client), [""; 0]);
    }
}

/// The scripts of a pipeline share a transaction, but not their keys.
#[test]
fn queues_whose_scripts_are_mixed_in_pipelines_each_get_a_group() {
    const JOB: &str = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', ARGV[1] .. id, 'to', 7) \
        redis.call('LPUSH', KEYS[2], id) redis.call('LMOVE', KEYS[2], KEYS[3], 'RIGHT', 'LEFT') \
        redis.call('INCR', KEYS[4]) return redis.call('DEL', ARGV[1] .. redis.call('RPOP', KEYS[3]))";
    let dir = Scratch::new("queues");
    let start = || two_cores(&["--peer-listen", "none", "--backend", "file", "--dir", &dir.at("node")]);
    let node = start();
    let (client, mut chance) = (&mut node.connect(), 1_u64);
    let mut job = |_| {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let [a, b, c, d, stem] = ["id", "wait", "active", "done", ""].map(|it| format!("jobs:q{}:{it}", chance >> 61));
        Vec::from(["EVAL", JOB, "4", &a, &b, &c, &d, &stem].map(|word| word.as_bytes().to_vec()))
    };
    until("each queue has a rule", || {
        for _ in 0..20 {
            let jobs = Vec::from_iter((0..16).map(&mut job));
            assert!(client.pipeline(&jobs).iter().all(|reply| *reply == Reply::Integer(1)));
        }
        let rules = rules(client);
        (0..8).all(|n| rules.iter().any(|rule| rule.starts_with(&format!("jobs:q{n}:")))).then_some(())
    });
    until("all keys have moved", || together(client, "PROGRESS")["moving"].is_null().then_some(()));
    let state = |client: &mut Client| {
        let listed = together(client, "LIST");
        let groups = BTreeSet::from_iter(listed["rules"].as_array().unwrap().iter().map(|it| it["group"].to_string()));
        (groups, pipeline(client, (0..8).map(|n| format!("GET jobs:q{n}:id"))))
    };
    let before = state(client);
    assert!(before.0.len() == 8 && !before.1.contains(&Reply::Null), "{before:?}");
    drop(node);
    assert_eq!(state(&mut start().connect()), before);
}

#[test]
fn wrong_orders_change_nothing() {
    let node = two_cores(&[]);
    let client = &mut node.connect();
    for (order, why) in [
        ("", "takes LIST"),
        ("ADD", "takes LIST"),
        ("ADD a: b", "ends with a colon"),
        ("REMOVE a:", "no rule"),
        ("ADD loose", "setting"),
    ] {
        let reply = ask(client, format!("CLUSTER GRIDKV TOGETHER {order}").trim());
        assert!(
            matches!(&reply, Reply::Error(text) if text.starts_with("ERR") && text.contains(why)),
            "{order}: {reply:?}"
        );
    }
    assert_eq!(together(client, "LIST").to_string(), r#"{"learning":true,"moving":null,"rules":[]}"#);
}

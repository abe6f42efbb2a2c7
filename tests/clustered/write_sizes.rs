//! A write logs what it changes: a small change to a large value costs few bytes on disk and between nodes.

use std::collections::BTreeSet;

use crate::counts::totals;
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, Scratch, until};

/// Most bytes that a case may add to the log of each copy. The smallest value, a HyperLogLog, has 12 kB.
const MOST_LOGGED: f64 = 4000.0;
/// The same for the messages to each copy.
const MOST_SENT: f64 = 10_000.0;

/// Each case changes a value of [`fill`]. `|` ends a case, and `;` one of its commands. `#` makes an element long.
const CASES: &str = "\
    APPEND b x|SETRANGE b 500 x|SETBIT b 0 1|BITFIELD b SET u1 8 1 INCRBY u8 400000 1 SET u8 800100 7|GETEX b EX 9999|\
    PERSIST b|EXPIRE b 9999|PEXPIRE h 9999999|EXPIREAT l 9999999999|PEXPIREAT z 9999999999999|PERSIST h|\
    PFADD {p} a b c d e f|PFMERGE {p} {p}2|\
    HSET h a 1|HMSET h b 1|HSETNX h c 1|HINCRBY h a 1|HINCRBYFLOAT h a 0.5|HDEL h 1|HGETDEL h FIELDS 1 2|\
    HEXPIRE h 9999 FIELDS 1 3|HPEXPIRE h 9999999 FIELDS 1 4|HEXPIREAT h 9999999999 FIELDS 1 5|HPERSIST h FIELDS 1 3|\
    HPEXPIREAT h 9999999999999 FIELDS 1 6|HGETEX h EX 9999 FIELDS 1 7|HSETEX h EX 9999 FIELDS 1 d 1|\
    LPUSH l a|RPUSH l a|LPUSHX l b|RPUSHX l b|LREM l 0 a|LSET l 300 a|LINSERT l BEFORE a b|LTRIM l 1 -2|LPOP l|RPOP l|\
    LMPOP 2 l l2 LEFT|BLPOP l 0|BRPOP l l2 0|BLMPOP 0 1 l RIGHT|LMOVE l l2 LEFT RIGHT|LMOVE l l LEFT RIGHT|\
    RPOPLPUSH l l2|BLMOVE l l2 LEFT LEFT 0|BRPOPLPUSH l l2 0|\
    SADD s a|SREM s 1|SMOVE s s2 a|SPOP s|SPOP s 2|\
    ZADD z 5 a|ZINCRBY z 200 a|ZREM z a|ZREMRANGEBYRANK z 50 51|ZREMRANGEBYSCORE z 200 201|ZREMRANGEBYLEX z - [#100|\
    ZPOPMIN z|ZPOPMAX z|ZMPOP 1 z MIN|BZPOPMIN z 0|BZPOPMAX z 0|BZMPOP 0 1 z MAX|GEOADD z 13 38 a|\
    XADD x 900 f v|XADD x MAXLEN 399 901 f v|XDEL x 300|XDELEX x DELREF IDS 1 301|XTRIM x MINID 110|XSETID x 999|\
    XREADGROUP GROUP g c COUNT 1 STREAMS x >|XACK x g 200|XACKDEL x g IDS 1 201|XCLAIM x g d 0 202|\
    XAUTOCLAIM x g d 0 203 COUNT 1|XGROUP CREATE x g2 0|XGROUP SETID x g 0|XGROUP CREATECONSUMER x g e|\
    XGROUP DELCONSUMER x g d|XGROUP DESTROY x g|\
    MULTI;SETBIT b 16 1;HSET h e 1;RPUSH l c;EXEC|EVAL redis.call('SETBIT',KEYS[1],24,1) 1 b|\
    EVAL redis.call('SADD',KEYS[1],redis.call('LPOP',KEYS[2])) 2 s l|\
    JSON.SET j $.m300 1|JSON.MSET j $.m301 1 j $.new true|JSON.MERGE j $ {\"m302\":null}|JSON.DEL j $.m303|\
    JSON.FORGET j $.m304|JSON.TOGGLE j $.new|JSON.NUMINCRBY j $.m300 1|JSON.NUMMULTBY j $.m300 2|\
    JSON.NUMPOWBY j $.m300 2|JSON.CLEAR j $.m300|JSON.STRAPPEND j $.m305 \"x\"|JSON.ARRAPPEND j $.a 1|\
    JSON.ARRINSERT j $.a 200 1|JSON.ARRPOP j $.a|JSON.ARRTRIM j $.a 1 -2|\
    BF.RESERVE f2 0.01 1000000|BF.ADD f a|BF.MADD f b c|BF.INSERT f ITEMS d|\
    DELEX b2|DEL l2|UNLINK s2";

/// The writing commands without a case, behind the reason.
const WITHOUT_CASE: [(&str, &str); 8] = [
    ("the request or the reply has the whole value", "set setnx setex psetex getset mset msetnx msetex delifeq getdel"),
    ("the request has the stored form of the change", "restore restore-asking restorepart applyedits bf.loadchunk"),
    ("a number is never large", "incr decr incrby decrby increx incrbyfloat"),
    ("a key gets a whole value, perhaps in another shard", "rename renamenx copy move swapdb"),
    (
        "the result replaces a value",
        "bitop sort sunionstore sinterstore sdiffstore zunionstore zinterstore zdiffstore zrangestore geosearchstore \
         georadius georadiusbymember pfdebug",
    ),
    ("the cost follows the number of shards and keys", "flushall flushdb delprefix"),
    (
        "it changes a definition, or sends DEL",
        "ft.create ft.alter ft.dropindex ft.drop ft.aliasadd ft.aliasupdate ft.aliasdel ft.synupdate ft.del",
    ),
    ("it changes no key", "function|load function|delete function|flush function|restore"),
];

fn run(client: &mut Client, case: &str) {
    for line in case.split(';') {
        let reply = ask(client, &line.replace('#', &"-".repeat(100)));
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
}

/// Makes strings of 100 kB, collections of 40 kB, and a dense HyperLogLog.
fn fill(client: &mut Client) {
    let pairs = Vec::from_iter((100..500).map(|n| format!("{} #{n}", n - 100))).join(" ");
    for command in ["HSET h", "RPUSH l", "RPUSH l2", "SADD s", "SADD s2", "ZADD z"] {
        run(client, &format!("{command} {pairs}"));
    }
    let entry = |n| format!("XADD x {n} f {n:0100}").split(' ').map(Vec::from).collect();
    client.pipeline(&Vec::from_iter((100..500).map(entry)));
    run(client, "XGROUP CREATE x g 0;XREADGROUP GROUP g c COUNT 300 STREAMS x >");
    ["b", "b2"].iter().for_each(|key| run(client, &format!("SET {key} {}", "#".repeat(1000))));
    let members = String::from_iter((100..500).map(|n| format!(r##""m{n}":"#","##)));
    run(client, &format!(r##"JSON.SET j $ {{{members}"a":[{}0]}}"##, r##""#","##.repeat(400)));
    let items = String::from_iter((0..2000).map(|n| format!(" {n}")));
    run(client, &format!("BF.RESERVE f 0.01 50000;BF.MADD f{items}"));
    run(client, "PFADD {p};PFDEBUG TODENSE {p};PFADD {p}2 g h i j k l");
}

/// The cases that are above a bound. `counts` gives the logged and the sent bytes for each copy.
fn costly_cases(node: &Node, replicas: i64, counts: impl Fn() -> [f64; 2]) -> BTreeSet<&'static str> {
    let client = &mut node.connect();
    let settle = |client: &mut Client| {
        let all = Reply::Array(vec![Reply::Integer(1), Reply::Integer(replicas)]);
        assert_eq!(ask(client, &format!("WAITAOF 1 {replicas} 0")), all);
    };
    run(client, "FLUSHALL");
    fill(client);
    settle(client);
    let mut before = counts();
    let is_costly = |case: &&str| {
        run(client, case);
        settle(client);
        let after = until(&format!("{case} writes"), || Some(counts()).filter(|after| after[0] > before[0]));
        let [logged, sent] = [0, 1].map(|at| after[at] - before[at]);
        println!("{logged:.0} bytes logged, {sent:.0} sent: {case}");
        before = after;
        // The reply of GETEX has the whole value.
        logged > MOST_LOGGED || sent > MOST_SENT && !case.starts_with("GETEX")
    };
    CASES.split('|').filter(is_costly).collect()
}

fn strings(client: &mut Client) -> Reply {
    until("the strings can be read", || Some(ask(client, "MGET b {p}")).filter(|reply| !reply.is_error()))
}

#[test]
fn each_writing_command_has_a_case_or_a_reason() {
    let commands = ask(&mut Node::with_cores(1).connect(), "COMMAND");
    let all = commands.elements().iter().flat_map(|command| command.elements()[9].elements().iter().chain([command]));
    let writing = all.map(Reply::elements).filter(|it| it[2].elements().iter().any(|flag| flag.bytes() == b"write"));
    let has_case =
        |name: &str| CASES.split('|').any(|it| it.starts_with(&(name.to_uppercase().replace('|', " ") + " ")));
    let others = BTreeSet::from_iter(writing.map(|it| text(&it[0])).filter(|name| !has_case(name)));
    assert_eq!(others, WITHOUT_CASE.iter().flat_map(|(_, names)| names.split(' ').map(String::from)).collect());
}

#[test]
fn a_node_logs_only_what_a_write_changes() {
    let folder = Scratch::new("write-sizes");
    let flags = ["--backend", "file", "--dir", folder.path(), "--cores", "2", "--oversubscribe"];
    let mut nodes = [Node::start(&flags)];
    assert_eq!(costly_cases(&nodes[0], 0, || [totals(&nodes, ["log_written_bytes"])[0], 0.0]), BTreeSet::new());
    let written = strings(&mut nodes[0].connect());
    nodes[0].signal(libc::SIGKILL);
    nodes[0].wait();
    assert!(strings(&mut Node::start(&flags).connect()) == written);
}

#[test]
fn a_cluster_logs_and_sends_only_what_a_write_changes() {
    let cluster = Cluster::of_three_with(&["--backend", "file"]);
    cluster.until_whole();
    cluster.until_primaries_rest();
    let counts = || {
        let names = ["log_written_bytes", "cluster_sent_bytes", "cluster_sent_control_bytes"];
        let [logged, sent, control] = totals(&cluster.nodes, names);
        [logged / 3.0, (sent - control) / 3.0]
    };
    // The counters include the cluster's own work, which does not meet the same case each time.
    let mut costly = BTreeSet::from_iter(CASES.split('|'));
    for _ in 0..3 {
        if !costly.is_empty() {
            costly = &costly & &costly_cases(&cluster.nodes[0], 2, counts);
        }
    }
    assert_eq!(costly, BTreeSet::new());
    assert!(cluster.each(strings).windows(2).all(|pair| pair[0] == pair[1]));
}

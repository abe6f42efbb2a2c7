//! Long work goes in slices wherever it runs: on primaries, on replicas, and for a node that has no copy of the key.
//!
//! Which commands go in slices is judged by counted work in `engine/src/command/slice_tests.rs`. These tests check the
//! ways through the driver.

use std::time::{Duration, Instant};

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{self, Cluster, Node, until};

const COUNT: usize = 12_000;

fn spread(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(" ")
}

fn numbers(count: usize, copies: usize) -> String {
    spread((1..=count).map(|number| spread((0..copies).map(|_| number.to_string()))))
}

fn are_numbers(reply: &Reply, numbers: impl Iterator<Item = usize>) -> bool {
    reply.elements().iter().map(text).eq(numbers.map(|number| number.to_string()))
}

/// Two copies, so that each key has a primary, a replica, and a node without a copy.
fn cluster() -> Cluster {
    Cluster::of_three_with(&["--replicas", "2"])
}

fn gives_the_right_long_replies(client: &mut Client) {
    assert_eq!(ask(client, &format!("ZADD z {}", numbers(COUNT, 2))).integer(), COUNT as i64);
    assert!(are_numbers(&ask(client, "ZRANGE z 0 -1"), 1..=COUNT));
    assert!(are_numbers(&ask(client, &format!("ZMSCORE z {}", numbers(COUNT, 1))), 1..=COUNT));
    assert!(are_numbers(&ask(client, "SORT z DESC"), (1..=COUNT).rev()));
    assert!(are_numbers(&ask(client, "ZPOPMIN z 3000"), (1..=3000).flat_map(|number| [number; 2])));
    assert_eq!(ask(client, "BZMPOP 1 1 z MAX COUNT 3000").elements()[1].elements().len(), 3000);
    assert_eq!(ask(client, "ZREMRANGEBYSCORE z 3002 8999").integer(), 5998);
    // The removed names are still in the way, or have just gone.
    assert_eq!(ask(client, "ZADD z 5000 5000 7 6000").integer(), 2);
    assert_eq!(ask(client, "RENAME z {z}new"), Reply::ok());
    assert!(are_numbers(&ask(client, "ZRANGE {z}new 0 -1"), [6000, 3001, 5000, 9000].into_iter()));

    assert_eq!(ask(client, &format!("HSET h {}", numbers(COUNT, 2))).integer(), COUNT as i64);
    assert_eq!(ask(client, &format!("HPEXPIRE h 1 FIELDS 9000 {}", numbers(9000, 1))).elements().len(), 9000);
    until("the fields have expired", || (ask(client, "HLEN h").integer() == 3000).then_some(()));
    assert_eq!(ask(client, "HKEYS h").elements().len(), 3000);

    let entries: Vec<_> = (1..=3000).map(|id| encode(&["XADD", "q", &id.to_string(), "f", "v"])).collect();
    client.send_raw(&entries.concat());
    assert!(entries.iter().all(|_| !client.receive().is_error()));
    assert_eq!(ask(client, "XREAD BLOCK 1 STREAMS q 0").elements()[0].elements()[1].elements().len(), 3000);

    assert_eq!(ask(client, "SETRANGE {b}long 4200000 a").integer(), 4_200_001);
    assert_eq!(ask(client, "SET {b}short c"), Reply::ok());
    assert_eq!(ask(client, "BITOP XOR {b}both {b}long {b}short").integer(), 4_200_001);
    assert_eq!(ask(client, "BITCOUNT {b}both").integer(), 3 + 4);
    assert_eq!(ask(client, "DEL {z}new h q {b}long {b}short {b}both").integer(), 6);
}

#[test]
fn long_commands_give_the_right_replies_through_every_node() {
    gives_the_right_long_replies(&mut Node::with_cores(support::cpus().min(2)).connect());
    cluster().nodes.iter().for_each(|node| gives_the_right_long_replies(&mut node.connect()));
}

/// More than a core takes without preparing their table.
const MANY: usize = 140_000;
/// More bytes than it copies without preparing.
const LONG: usize = 5 << 20;

fn call(client: &mut Client, line: &str, long: &str) -> Reply {
    client.send_raw(&encode(&line.split(' ').map(|word| if word == "$" { long } else { word }).collect::<Vec<_>>()));
    client.receive()
}

fn takes_long_requests(client: &mut Client, tag: usize) {
    // The key gets a mark there.
    assert_eq!(ask(client, &format!("SELECT {}", tag % 2)), Reply::ok());
    let items = spread((0..MANY).map(|number| format!("{number:030}")));
    // What is behind such a request waits, and is not lost.
    let lines = [format!("RPUSH l{tag} {items}"), format!("LLEN l{tag}"), format!("SMISMEMBER s{tag} {items}")];
    client.send_raw(&lines.map(|line| encode(&line.split(' ').collect::<Vec<_>>())).concat());
    assert_eq!([client.receive().integer(), client.receive().integer()], [MANY as i64; 2]);
    assert_eq!(client.receive().elements().len(), MANY);
    let popped = ask(client, &format!("BLMPOP 1 1 l{tag} LEFT COUNT {MANY}"));
    assert!(popped.elements()[1].elements().iter().map(text).eq(items.split(' ')));

    let long: String = (0..LONG).map(|at| char::from(b'a' + ((at + tag) % 23) as u8)).collect();
    for (write, read) in [("SET v{} $", "GET v{}"), ("HSET h{} f $", "HGET h{} f"), ("RPUSH l{} $", "LINDEX l{} 0")] {
        let [write, read] = [write, read].map(|line| line.replace("{}", &tag.to_string()));
        assert!(!call(client, &write, &long).is_error(), "{write}");
        assert!(text(&ask(client, &read)) == long, "{read}");
    }
    let document = format!("\"{long}\"");
    assert_eq!(call(client, &format!("JSON.SET j{tag} . $"), &document), Reply::ok());
    assert!(text(&ask(client, &format!("JSON.GET j{tag}"))) == document);
    let twice = ask(client, &format!("JSON.MGET j{tag} j{tag} ."));
    assert!(twice.elements().iter().map(text).eq([document.clone(), document]));
    let other = long.to_uppercase();
    for (line, new, old) in [("GETSET v{} $", &other, &long), ("SET v{} $ GET", &long, &other)] {
        let found = text(&call(client, &line.replace("{}", &tag.to_string()), new));
        assert!(found == *old, "{line}: {found:.200}");
    }
}

#[test]
fn long_values_and_very_many_arguments_arrive_whole_through_every_node() {
    let node = Node::with_cores(support::cpus().min(2));
    (0..2).for_each(|tag| takes_long_requests(&mut node.connect(), tag));
    // Some of these keys belong to the other core. Their replies keep their places among the short ones.
    let (mut client, long) = (node.connect(), |key: usize| key.to_string().repeat(LONG));
    (0..4).for_each(|key| assert_eq!(call(&mut client, &format!("SET {key} $"), &long(key)), Reply::ok()));
    for command in ["GET", "GETDEL"] {
        let lines = (0..4).flat_map(|key| [encode(&[command, &key.to_string()]), encode(&["GET", "absent"])]);
        client.send_raw(&lines.collect::<Vec<_>>().concat());
        for key in 0..4 {
            assert!(text(&client.receive()) == long(key) && client.receive() == Reply::Null, "{command} {key}");
        }
    }
    let cluster = cluster();
    cluster.nodes.iter().enumerate().for_each(|(tag, node)| takes_long_requests(&mut node.connect(), tag));
}

/// A client of the same node reads the same shard again and again while a command runs. On a busy machine that may take
/// a few tries.
fn lets_others_pass(node: &Node, line: &str) {
    let (mut sender, mut other) = (node.connect(), node.connect());
    until(line, || {
        sender.send_raw(&encode(&line.split(' ').collect::<Vec<_>>()));
        let mut served = 0;
        sender.socket().set_nonblocking(true).unwrap();
        while served < 5 && sender.socket().peek(&mut [0]).is_err() {
            served += 1 + ask(&mut other, "EXISTS {s}other").integer();
        }
        sender.socket().set_nonblocking(false).unwrap();
        assert!(are_numbers(&sender.receive(), [100_000].into_iter()), "{line}");
        (served == 5).then_some(())
    });
}

/// `SORT` counts as a write, so its primary runs it.
#[test]
fn a_primary_serves_others_while_it_computes_for_another_node() {
    let cluster = cluster();
    assert_eq!(ask(&mut cluster.nodes[0].connect(), &format!("SADD s {}", numbers(100_000, 1))).integer(), 100_000);
    for node in &cluster.nodes {
        lets_others_pass(node, "SORT_RO s LIMIT 99999 1");
        lets_others_pass(node, "SORT s LIMIT 99999 1");
    }
}

fn records(cluster: &Cluster) -> u64 {
    let of = |node: &Node| {
        let (_, page) = node.http_get("/metrics").expect("it serves HTTP");
        let line = page.lines().find(|line| line.starts_with("gridkv_cluster_log_records_total")).expect("the metric");
        line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    cluster.nodes.iter().map(of).sum()
}

/// An attempt at each key would be a record, and the next one would wait for its commit.
#[test]
fn a_blocking_command_asks_the_keys_of_many_shards_side_by_side() {
    let cluster = cluster();
    let (mut client, mut other) = (cluster.nodes[0].connect(), cluster.nodes[1].connect());
    let (keys, before) = (spread((0..600).map(|number| format!("k{number}"))), records(&cluster));
    assert!(!ask(&mut client, &format!("BLPOP {keys} 0.01")).is_error());
    assert!(records(&cluster) - before < 100, "{} records", records(&cluster) - before);
    assert!(ask(&mut client, &format!("BLMPOP 0 600 {keys} SIDEWAYS")).is_error());

    ["k500", "k77", "k599"].iter().for_each(|key| _ = ask(&mut other, &format!("RPUSH {key} item")));
    for key in ["k77", "k500", "k599"] {
        assert_eq!(text(&ask(&mut client, &format!("BLPOP {keys} 0")).elements()[0]), key);
    }
    client.send_raw(&encode(&format!("BZPOPMIN {keys} 0").split(' ').collect::<Vec<_>>()));
    ask(&mut other, "ZADD k300 1 member");
    assert_eq!(text(&client.receive().elements()[0]), "k300");

    ["k400", "k9"].iter().for_each(|key| _ = ask(&mut other, &format!("XADD {key} 1 f v")));
    let found = ask(&mut client, &format!("XREAD STREAMS {keys}{}", " 0".repeat(600)));
    assert!(found.elements().iter().map(|stream| text(&stream.elements()[0])).eq(["k9", "k400"]));
    let newest = format!("XREAD BLOCK 0 STREAMS {keys}{}", " $".repeat(600));
    client.send_raw(&encode(&newest.split(' ').collect::<Vec<_>>()));
    client.socket().set_nonblocking(true).unwrap();
    until("an entry is newer than the read", || {
        ask(&mut other, "XADD k400 * f v");
        client.socket().peek(&mut [0]).ok()
    });
    client.socket().set_nonblocking(false).unwrap();
    assert!(client.receive().elements().iter().map(|stream| text(&stream.elements()[0])).eq(["k400"]));
    assert!(
        text(&ask(&mut client, &format!("XREADGROUP GROUP g c STREAMS {keys}{}", " >".repeat(600))))
            .starts_with("NOGROUP")
    );
}

#[test]
fn every_copy_frees_the_members_of_a_long_removal_in_the_background() {
    let cluster = Cluster::of_three();
    let mut client = cluster.nodes[0].connect();
    assert_eq!(ask(&mut client, &format!("ZADD z {}", numbers(COUNT, 2))).integer(), COUNT as i64);
    let full = ask(&mut client, "MEMORY USAGE z").integer();
    assert_eq!(ask(&mut client, &format!("ZREMRANGEBYSCORE z 11 {COUNT}")).integer(), COUNT as i64 - 10);
    for mut client in cluster.nodes.iter().map(Node::connect) {
        until("the set is small", || (ask(&mut client, "MEMORY USAGE z").integer() < full / 20).then_some(()));
        assert!(are_numbers(&ask(&mut client, "ZRANGE z 0 -1"), 1..=10));
    }
}

/// Sends a command until no other client has waited for half of its time. Returns its reply.
fn without_a_stall(client: &mut Client, others: &mut [Client], line: impl Fn(usize) -> String) -> Reply {
    let mut tries = 0..;
    until(&format!("{} goes in slices", line(0)), || {
        let (line, began, mut longest) = (line(tries.next()?), Instant::now(), Duration::ZERO);
        std::thread::scope(|scope| {
            let asking = scope.spawn(|| ask(client, &line));
            for other in (0..others.len()).cycle().take_while(|_| !asking.is_finished()) {
                let sent = Instant::now();
                ask(&mut others[other], "PING");
                longest = longest.max(sent.elapsed());
            }
            (longest < began.elapsed() / 2).then(|| asking.join().unwrap())
        })
    })
}

fn combines_keys_in_slices(nodes: &[&Node]) {
    let (client, keys) = (&mut nodes[0].connect(), ["a", "b", "c", "d", "e", "f"]);
    let others = &mut Vec::from_iter(nodes.iter().flat_map(|node| (0..4).map(|_| node.connect())));
    let each = |words: &dyn Fn(&str) -> String| spread(keys.iter().map(|key| words(key)));
    for key in keys {
        assert_eq!(ask(client, &format!("SADD s{key} {}", numbers(4000, 1))).integer(), 4000);
        assert_eq!(ask(client, &format!("JSON.SET {key} $ [{}1]", "0,".repeat(10_000))), Reply::ok());
    }
    let found = without_a_stall(client, others, |_| format!("JSON.MGET {} $[?(@>0)]", keys.join(" ")));
    assert!(found.elements().iter().map(text).eq(["[1]"; 6]), "{found:?}");
    assert!(nodes.len() > 1 || !text(&ask(client, "INFO stats")).contains("keyspace_hits:0\r"));
    let set = |nth: usize| format!("JSON.MSET {}", each(&|key| format!("{key} $[?(@>0)] {}", nth + 2)));
    assert_eq!(without_a_stall(client, others, set), Reply::ok());
    let union =
        without_a_stall(client, others, |_| format!("SUNION {}", each(&|key| vec![format!("s{key}"); 8].join(" "))));
    assert_eq!(union.elements().len(), 4000);
}

#[test]
fn commands_that_combine_keys_of_several_cores_or_shards_go_in_slices() {
    combines_keys_in_slices(&[&Node::with_cores(3)]);
    let cluster = Cluster::with_cores([1; 3], &[]);
    cluster.until_whole();
    cluster.until_primaries_rest();
    combines_keys_in_slices(&Vec::from_iter(&cluster.nodes));
}

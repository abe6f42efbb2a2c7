//! A big key stalls nobody: long replies leave as their client reads, and long writes are computed in slices.

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{self, Cluster, Node, until};

/// Hash tags of the first and of the last core.
const TAGS: [&str; 2] = ["{b}", "{a}"];

fn item(number: usize, len: usize) -> Vec<u8> {
    format!("{number:0len$}").into_bytes()
}

fn fill(client: &mut Client, command: &str, key: &str, (count, len): (usize, usize)) {
    for first in (0..count).step_by(500) {
        let items = (first..count.min(first + 500)).map(|number| item(number, len));
        let words: Vec<Vec<u8>> = [command.into(), key.into()].into_iter().chain(items).collect();
        client.call(&words).integer();
    }
}

fn send(client: &mut Client, lines: &[&str]) {
    client.send_raw(&lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<_>>());
}

fn has_reply(client: &Client) -> bool {
    client.socket().set_nonblocking(true).unwrap();
    let has = client.socket().peek(&mut [0]).is_ok();
    client.socket().set_nonblocking(false).unwrap();
    has
}

/// The reply is twice the memory for all clients, and its key is gone before it is read.
fn reads_a_frozen_list(node: &Node, key: &str) {
    let (mut reader, mut other, (count, len)) = (node.connect(), node.connect(), (32_000, 1000));
    fill(&mut other, "RPUSH", key, (count, len));
    send(&mut reader, &[&format!("LRANGE {key} 0 -1"), "ECHO after"]);
    until("the reply has begun", || has_reply(&reader).then_some(()));
    assert_eq!(ask(&mut other, &format!("LSET {key} -1 changed")), Reply::ok());
    assert_eq!(ask(&mut other, &format!("DEL {key}")).integer(), 1);
    assert!(reader.receive().elements().iter().map(Reply::bytes).eq((0..count).map(|number| item(number, len))));
    assert_eq!(text(&reader.receive()), "after");
}

/// Another client is served again and again meanwhile, and the commands behind it see its result.
fn combines_in_slices(node: &Node, tag: &str) {
    let (mut writer, mut other, count) = (node.connect(), node.connect(), 90_000);
    fill(&mut writer, "SADD", &format!("{tag}set"), (count, 8));
    for line in ["ZUNIONSTORE #all 2 #set #set", "ZINTERCARD 2 #all #set"] {
        until(line, || {
            send(&mut writer, &[&line.replace('#', tag), &format!("ZCARD {tag}all")]);
            let mut served = 0;
            while !has_reply(&writer) {
                assert_eq!(ask(&mut other, &format!("EXISTS {tag}other")).integer(), 0);
                served += 1;
            }
            assert_eq!([writer.receive().integer(), writer.receive().integer()], [count as i64; 2]);
            (served > 10).then_some(())
        });
    }
    send(&mut writer, &[&format!("ZUNIONSTORE {tag}all 1 {tag}set"), &format!("SET {tag}all later"), "DBSIZE"]);
    assert!((0..3).all(|_| !writer.receive().is_error()));
    assert_eq!(text(&ask(&mut other, &format!("GET {tag}all"))), "later");
    ask(&mut other, &format!("DEL {tag}all {tag}set"));
}

/// A short request fills megabytes of a new filter, on a core that has nothing large yet.
fn fills_a_filter_in_slices(node: &Node, tag: &str) {
    let (mut writer, mut other) = (node.connect(), node.connect());
    let items = String::from_iter((0..900).map(|number| format!(" {number}")));
    let line = format!("BF.INSERT {tag}filter CAPACITY 50000 ERROR 1e-60 ITEMS{items}");
    until("another client is served meanwhile", || {
        send(&mut writer, &[&line, &format!("BF.CARD {tag}filter")]);
        let served = (0..).take_while(|_| ask(&mut other, &format!("EXISTS {tag}other")).integer() == 0);
        let served = served.take_while(|_| !has_reply(&writer)).count();
        assert_eq!((writer.receive().elements().len(), writer.receive().integer()), (900, 900));
        assert_eq!(ask(&mut writer, &format!("DEL {tag}filter")).integer(), 1);
        (served > 10).then_some(())
    });
}

fn node() -> Node {
    Node::start(&["--cores", &support::cpus().min(2).to_string(), "--maxmemory-clients", "16mb"])
}

#[test]
fn a_node_reads_and_combines_in_slices() {
    let mut node = node();
    TAGS.iter().for_each(|tag| fills_a_filter_in_slices(&node, tag));
    for tag in TAGS {
        reads_a_frozen_list(&node, tag);
        combines_in_slices(&node, tag);
    }
    node.assert_well();
}

#[test]
fn primaries_and_replicas_read_and_combine_in_slices() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients", "16mb"]);
    cluster.nodes.iter().for_each(|node| fills_a_filter_in_slices(node, TAGS[0]));
    for node in &cluster.nodes {
        reads_a_frozen_list(node, TAGS[0]);
        combines_in_slices(node, TAGS[0]);
    }
}

#[test]
fn a_reply_that_must_be_whole_is_refused_beyond_the_memory_for_clients() {
    let node = node();
    let mut client = node.connect();
    for key in TAGS {
        client.call(&["HSET", key, "f", &"v".repeat(1 << 20)]);
        let refusal = ask(&mut client, &format!("HMGET {key}{}", " f".repeat(4000)));
        assert!(refusal.is_error() && text(&refusal).contains("maxmemory_clients"));
        assert_eq!(ask(&mut client, &format!("HMGET {key} f f")).elements().len(), 2);
    }
}

#[test]
fn pipelines_of_long_replies_keep_their_order_and_their_silence() {
    let node = node();
    let mut client = node.connect();
    TAGS.iter().zip([2000, 3000]).for_each(|(key, count)| fill(&mut client, "RPUSH", key, (count, 8)));
    send(
        &mut client,
        &["LRANGE {b} 0 -1", "LPOP {b}", "CLIENT REPLY SKIP", "LRANGE {a} 0 -1", "LRANGE {a} 1 -1"].repeat(20),
    );
    for round in 0..20 {
        assert_eq!(client.receive().elements().len(), 2000 - round);
        assert_eq!(client.receive().bytes(), item(round, 8));
        assert_eq!(client.receive().elements().len(), 2999);
    }
}

#[test]
fn clients_that_do_not_read_cannot_keep_views_for_ever() {
    let node = node();
    let (mut other, mut readers) = (node.connect(), [(); 6].map(|()| node.connect()));
    fill(&mut other, "RPUSH", "list", (32_000, 1000));
    readers.iter_mut().for_each(|reader| send(reader, &["LRANGE list 0 -1"]));
    until("half of them are closed", || (text(&ask(&mut other, "CLIENT LIST")).lines().count() <= 4).then_some(()));
    assert!(node.output().contains("reads a large collection slowly"));
}

/// The most memory that the process has ever had, in MiB.
fn peak(node: &Node) -> usize {
    node.peak_memory() >> 20
}

/// Its sets `{a}0` to `{a}3` fill most of its memory.
fn crowded_node() -> (Node, Client) {
    let node = Node::start(&["--cores", "1", "--maxmemory", "64mb", "--maxmemory-clients", "16mb"]);
    let mut client = node.connect();
    (0..4).for_each(|nth| fill(&mut client, "SADD", &format!("{{a}}{nth}"), (60_000, 200 + nth)));
    (node, client)
}

#[test]
fn a_result_without_room_is_refused_before_it_takes_the_memory() {
    let (node, mut client) = crowded_node();
    let (all, before) = ("{a}0 {a}1 {a}2 {a}3", peak(&node));
    for line in ["SUNIONSTORE {a}to #", "SUNION #", "ZUNIONSTORE {a}to 4 #", "ZUNION 4 #"] {
        let line = line.replace('#', all);
        assert!(text(&ask(&mut client, &line)).starts_with("OOM the result needs"), "{line}");
        send(&mut client, &["MULTI", &line, "EXEC"]);
        let [.., done] = [(); 3].map(|()| client.receive());
        // A transaction that would store too much does not begin.
        let refusal = if line.contains("STORE") && done.is_error() { &done } else { &done.elements()[0] };
        assert!(refusal.is_error() && text(refusal).contains("OOM "), "{line}: {refusal:?}");
    }
    assert!(peak(&node) - before < 30, "from {before} to {} MiB", peak(&node));
    assert_eq!(ask(&mut client, "DBSIZE").integer(), 4);
    assert_eq!(ask(&mut client, "SUNION {a}0 {a}0").elements().len(), 60_000);
}

#[test]
fn a_transaction_does_not_pile_up_the_results_that_it_replaces() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "64mb"]);
    let mut client = node.connect();
    fill(&mut client, "SADD", "{a}set", (10_000, 500));
    let before = peak(&node);
    let transaction = [&["MULTI"][..], &["SUNIONSTORE {a}to {a}set"; 30], &["EXEC"]].concat();
    assert!(!client.call(&["CONFIG", "SET", "refuse-parts", "no"]).is_error());
    send(&mut client, &transaction);
    let [.., done] = [(); 32].map(|()| client.receive());
    assert!(done.elements().iter().all(|reply| reply.integer() == 10_000));
    assert!(peak(&node) - before < 50, "from {before} to {} MiB", peak(&node));
    // As one step it would have to keep each result, to undo it.
    assert!(!client.call(&["CONFIG", "SET", "refuse-parts", "yes"]).is_error());
    assert_eq!(client.call(&["DEL", "{a}to"]).integer(), 1);
    send(&mut client, &transaction);
    let [.., refused] = [(); 32].map(|()| client.receive());
    assert!(refused.is_error() && client.call(&["EXISTS", "{a}to"]).integer() == 0, "{refused:?}");
}

#[test]
fn a_collection_that_fills_the_memory_shrinks_without_a_copy() {
    for (add, remove, removed) in [
        ("SADD", "SPOP key 20000", 20_000),
        ("ZADD", "ZREMRANGEBYRANK key 0 19999", 20_000),
        ("RPUSH", "LREM key 0 often", 56_000),
    ] {
        let node = Node::start(&["--cores", "1", "--maxmemory", "64mb"]);
        let mut client = node.connect();
        let (count, len) = if add == "ZADD" { (56_000, 450) } else { (56_000, 900) };
        for first in (0..count).step_by(500) {
            let words = (first..first + 500).flat_map(|number| match add {
                "SADD" => vec![item(number, len)],
                "ZADD" => vec![b"0".to_vec(), item(number, len)],
                _ => vec![b"often".to_vec(), item(number, len)],
            });
            client.call(&[add.into(), b"key".to_vec()].into_iter().chain(words).collect::<Vec<Vec<u8>>>()).integer();
        }
        let (before, reply) = (peak(&node), ask(&mut client, remove));
        assert_eq!(if add == "SADD" { reply.elements().len() as i64 } else { reply.integer() }, removed);
        // The reply of SPOP has 18 MB.
        assert!(add == "SADD" || peak(&node) - before < 10, "{remove}: from {before} to {} MiB", peak(&node));
    }
}

#[test]
fn the_long_commands_of_a_transaction_are_refused_after_a_bounded_amount_of_work() {
    let node = node();
    let mut client = node.connect();
    client.call(&["SADD", "{a}set", "member"]);
    client.call(&["HSET", "{a}hash", "f", &"v".repeat(1 << 20)]);
    fill(&mut client, "RPUSH", "{a}list", (200_000, 1));
    fill(&mut client, "RPUSH", "{a}short", (500, 1));
    let fields = format!("HMGET {{a}}hash{}", " f".repeat(20));
    for long in ["SRANDMEMBER {a}set -5000000", "LPOS {a}list none", "LREM {a}list 0 none", &fields] {
        send(&mut client, &[&["MULTI"][..], &[long; 120], &["LREM {a}short 0 0", "SCARD {a}set", "EXEC"]].concat());
        let [.., done] = [(); 124].map(|()| client.receive());
        assert!(done.is_error() && text(&done).starts_with("EXECABORT"), "{long}: {done:?}");
        assert_eq!(ask(&mut client, "LLEN {a}short"), Reply::Integer(500));
        // Where nothing is written, the commands before the limit keep their replies.
        if !long.starts_with("LREM") {
            send(&mut client, &[&["MULTI"][..], &[long; 120], &["SCARD {a}set", "EXEC"]].concat());
            let [.., done] = [(); 123].map(|()| client.receive());
            let [.., last, short] = done.elements() else { panic!("{done:?}") };
            assert!(last.is_error() && text(last).contains("send it without MULTI"), "{long}: {last:?}");
            assert_eq!(short.integer(), 1);
        }
    }
}

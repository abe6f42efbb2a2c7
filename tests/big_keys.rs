//! A big key stalls nobody: long replies leave as their client reads, and long writes are computed in slices.

mod support;

use support::resp::{Client, Reply, ask, encode, text};
use support::{Cluster, Node, until};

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
    let (mut writer, mut other, count) = (node.connect(), node.connect(), 30_000);
    fill(&mut writer, "SADD", &format!("{tag}set"), (count, 8));
    for line in ["ZUNIONSTORE #all 2 #set #set", "ZINTERCARD 2 #all #set"] {
        // A replica that lags passes a read to the primary, which answers it in one piece.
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

fn node() -> Node {
    Node::start(&["--cores", &support::cpus().min(2).to_string(), "--maxmemory-clients", "16mb"])
}

#[test]
fn a_node_reads_and_combines_in_slices() {
    let mut node = node();
    for tag in TAGS {
        reads_a_frozen_list(&node, tag);
        combines_in_slices(&node, tag);
    }
    node.assert_well();
}

#[test]
fn primaries_and_replicas_read_and_combine_in_slices() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients", "16mb"]);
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
        let refusal = ask(&mut client, &format!("HMGET {key}{}", " f".repeat(5000)));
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

//! What a node makes of a stream that the test writes itself: those of old servers, and those at its limits.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use super::{ask, info};
use crate::support::resp::{Client, Reply, encode};
use crate::support::{Cluster, Node, PATIENCE, until};

pub(crate) fn commands(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// A snapshot without a checksum.
pub(crate) fn snapshot(body: &[u8]) -> Vec<u8> {
    [b"REDIS0009", body, b"\xff\0\0\0\0\0\0\0\0"].concat()
}

/// A node that follows the test.
struct Followed {
    node: Node,
    client: Client,
    stream: TcpStream,
    sent: i64,
}

impl Followed {
    fn start(flags: &[&str], body: &[u8]) -> Followed {
        Followed::of(Node::start(&[&["--cores", "2"], flags].concat()), body)
    }

    fn of(node: Node, body: &[u8]) -> Followed {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = node.connect();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(ask(&mut client, &format!("REPLICAOF 127.0.0.1 {port}")), Reply::ok());
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
        loop {
            let count: usize = lines.next().unwrap()[1..].parse().unwrap();
            if lines.by_ref().take(2 * count).collect::<Vec<_>>()[1] == "PSYNC" {
                break;
            }
            stream.write_all(b"+OK\r\n").unwrap();
        }
        let data = snapshot(body);
        write!(stream, "+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), data.len()).unwrap();
        stream.write_all(&data).unwrap();
        Followed { node, client, stream, sent: 0 }
    }

    /// Sends bytes, and waits until the node says that they are applied.
    fn apply(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
        self.sent += bytes.len() as i64;
        until("the node is level", || (self.number("slave_repl_offset") == self.sent).then_some(()));
    }

    fn number(&mut self, field: &str) -> i64 {
        info(&mut self.client, field).unwrap().parse().unwrap()
    }

    /// The values of keys, with `-` for none.
    fn values(&mut self, keys: &str) -> String {
        let reply = ask(&mut self.client, &format!("MGET {keys}"));
        let text = |value: &Reply| if *value == Reply::Null { "-".to_owned() } else { super::text(value.bytes()) };
        reply.elements().iter().map(text).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn times_to_live_count_from_their_arrival() {
    let mut followed = Followed::start(&[], b"");
    let restore = encode(&[&b"RESTORE"[..], b"d", b"1000000", b"\x00\x05hello\x0a\x00cr\xdfve4 \x0a"]);
    let lines = ["MSET a v b v c v", "EXPIRE a 1000", "PEXPIRE b 1000000", "GETEX c EX 1000", "SETEX e 1000 v"];
    followed.apply(&[commands(&lines), restore].concat());
    for key in ["a", "b", "c", "d", "e"] {
        let left = followed.client.call(&["TTL", key]).integer();
        assert!((900..=1000).contains(&left), "{key}: {left}");
    }
}

#[test]
fn changes_begin_in_the_database_that_the_snapshot_names() {
    let mut followed = Followed::start(&[], b"\xfa\x0erepl-stream-db\xc0\x03\xfe\x05\x00\x01k\x03old");
    followed.apply(&commands(&["SET k new"]));
    for (database, value) in [("0", "-"), ("3", "new"), ("5", "old")] {
        followed.client.call(&["SELECT", database]);
        assert_eq!(followed.values("k"), value, "database {database}");
    }
}

#[test]
fn commands_across_the_border_of_database_15_leave_no_false_string() {
    let mut followed = Followed::start(&[], b"");
    followed.apply(&commands(&["MSET a 1 b 2 c 3 d 4", "COPY a b DB 20", "MOVE c 20", "SELECT 20", "SET a 9"]));
    followed.apply(&commands(&["COPY a d DB 0 REPLACE", "MOVE c 0", "FLUSHDB", "SELECT 0", "INCR c"]));
    assert_eq!((followed.values("a b c d").as_str(), followed.number("slave_left_out")), ("1 2 - -", 7));
    followed.apply(&commands(&["SELECT 20", "FLUSHALL", "SELECT 0", "INCR c"]));
    assert_eq!(followed.values("a b c"), "- - 1");
}

#[test]
fn a_string_is_gone_when_another_type_or_a_script_takes_its_key() {
    let mut followed = Followed::start(&[], b"");
    followed.apply(&commands(&[
        "MSET a 1 b 2 c 3 d 4 e 5",
        "SORT l BY w* STORE a",
        "GEORADIUS g 1 1 9 km STOREDIST b",
    ]));
    followed.apply(&commands(&["EVALSHA 0a 1 c e", "INCR c", "XNACK d g FAIL IDS 1 1", "TS.ADD j 1 1"]));
    assert_eq!((followed.values("a b c d e").as_str(), followed.number("slave_left_out")), ("- - - - 5", 5));
    until("the log names them", || followed.node.output().contains("ts.add commands").then_some(()));
}

#[test]
fn a_write_beyond_the_limits_of_a_document_costs_only_its_key() {
    let mut followed = Followed::start(&[], b"");
    let (long, deep) = (format!(r#"JSON.SET a $ ["{}"]"#, "b".repeat(40_000)), "[".repeat(128) + &"]".repeat(128));
    followed.apply(&commands(&["SET kept 1", &long, "JSON.SET b $ [9223372036854775807]", "JSON.SET c $ [1]"]));
    followed.apply(&commands(&[
        r#"JSON.DEL a $[?(@=~"a")]"#,
        "JSON.NUMMULTBY b $[0] 4",
        &format!("JSON.SET c $[0] {deep}"),
    ]));
    assert_eq!((followed.values("a b c kept").as_str(), followed.number("slave_left_out")), ("- - - 1", 3));
}

#[test]
fn a_long_value_is_removed_and_never_returns_in_part() {
    let (fits, long) = ("v".repeat(1024), "v".repeat(200_000));
    let in_snapshot = [b"\x00\x01a\x44\x01", &long.as_bytes()[..1025]].concat();
    let mut followed = Followed::start(&["--max-value", "1kb"], &in_snapshot);
    followed.apply(&commands(&["MSET b 1 c 1 d 1 e 1 f 1 g 1", &format!("MSET b {long} fits {fits}")]));
    followed.apply(&commands(&[&format!("APPEND c {fits}"), "APPEND c x", "SETRANGE d 1024 x", "SETBIT e 8192 1"]));
    followed.apply(&commands(&["APPEND a x", "SETRANGE b 0 x", "SETBIT d 0 1", "BITFIELD e SET u8 0 1"]));
    followed.apply(&commands(&["BITOP OR f a fits", "RENAME b g", "APPEND g x", "INCR b"]));
    assert_eq!(followed.values("a b c d e f g fits"), format!("- 1 - - - - - {fits}"));
    assert_eq!(followed.number("slave_left_out"), 13);
    followed.apply(&commands(&["SET a 1", "DEL c", "APPEND a 2", "APPEND c 3"]));
    assert_eq!(followed.values("a c"), "12 3");
}

#[test]
fn limits_on_clients_do_not_apply_to_the_primary() {
    let limits = ["--max-args", "16", "--max-key", "8", "--max-value", "4mb", "--query-buffer", "5mb"];
    let mut followed = Followed::start(&limits, b"");
    let large = "v".repeat(3 << 20);
    followed.apply(&commands(&[
        &format!("MSET a {large} b {large}"),
        &format!("BITFIELD n{} SET u8 0 55", " INCRBY u8 0 1".repeat(66_000)),
        &format!("SET a-long-key 1 PXAT {}", i64::MAX),
        "RENAME a-long-key short",
    ]));
    assert_eq!((followed.values("n short").as_str(), followed.number("slave_left_out")), ("7 1", 0));
    assert_eq!(ask(&mut followed.client, "STRLEN b"), Reply::Integer(3 << 20));
}

/// A client may send 1,048,576 words.
#[test]
fn a_command_of_the_primary_may_have_any_number_of_words() {
    let mut followed = Followed::start(&[], b"");
    followed.apply(&commands(&["SADD s a b c", &format!("SREM s a{} b", " x".repeat(1 << 20)), "SADD s d"]));
    assert_eq!(ask(&mut followed.client, "SORT_RO s ALPHA").elements(), ["c", "d"].map(Reply::bulk));
    assert_eq!(followed.number("slave_left_out"), 0);
}

/// In a cluster a command has at most 64 MiB, and 4096 keys. The primary of this test sends no second snapshot.
#[test]
fn a_command_that_no_cluster_takes_is_applied_all_the_same() {
    let mut cluster = Cluster::of_three_with(&["--replication", "log"]);
    let mut followed = Followed::of(cluster.nodes.remove(0), b"");
    let (half, keys) = ("v".repeat(33 << 20), (0..5000).map(|n| format!(" {{t}}{n}")).collect::<String>());
    followed.apply(&commands(&["HSET h a 1 b 2", "PEXPIREAT h 4102444800000", &format!("HDEL h {half} a {half}")]));
    followed.apply(&commands(&["SADD {t}7 x", &format!("SUNIONSTORE {{t}}all{keys}")]));
    assert_eq!(ask(&mut followed.client, "HGETALL h").elements(), ["b", "2"].map(Reply::bulk));
    assert_eq!(ask(&mut followed.client, "PEXPIRETIME h"), Reply::Integer(4_102_444_800_000));
    assert_eq!(ask(&mut followed.client, "SMEMBERS {t}all").elements(), [Reply::bulk("x")]);
    assert_eq!(followed.number("slave_left_out"), 0);
}

#[test]
fn a_transaction_of_the_primary_may_have_any_number_of_commands() {
    let mut followed = Followed::start(&["--multi-queue", "16"], b"");
    followed.apply(&commands(&[&["MULTI"][..], &["INCR n"; 1000], &["EXEC"]].concat()));
    assert_eq!(followed.values("n"), "1000");
}

#[test]
fn a_new_max_value_holds_for_the_next_change() {
    let mut followed = Followed::start(&["--max-value", "1mb"], b"");
    let large = commands(&[&format!("SET k {}", "v".repeat(2 << 20))]);
    for (limit, length) in [("4mb", 2 << 20), ("1mb", 0)] {
        assert_eq!(followed.client.call(&["CONFIG", "SET", "proto-max-bulk-len", limit]), Reply::ok());
        followed.apply(&large);
        assert_eq!(ask(&mut followed.client, "STRLEN k"), Reply::Integer(length), "{limit}");
    }
    assert_eq!(followed.number("slave_left_out"), 1);
}

#[test]
fn a_transaction_whose_end_never_comes_is_not_applied() {
    let mut followed = Followed::start(&[], b"");
    followed.apply(&commands(&["MSET from 10 to 0"]));
    followed.stream.write_all(&commands(&["MULTI", "DECRBY from 10"])).unwrap();
    followed.stream.shutdown(std::net::Shutdown::Write).unwrap();
    until("the link is down", || (info(&mut followed.client, "master_link_status")? == "down").then_some(()));
    assert!(!ask(&mut followed.client, "REPLICAOF NO ONE").is_error());
    assert_eq!(followed.values("from to"), "10 0");
}

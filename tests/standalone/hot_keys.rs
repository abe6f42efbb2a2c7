//! Hot keys, as an operator and a client see them.

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, until};
use serde_json::Value;

fn repeat(client: &mut Client, times: usize, words: &[&[u8]]) {
    let command: Vec<Vec<u8>> = words.iter().map(|word| word.to_vec()).collect();
    assert!(!client.pipeline(&vec![command; times]).iter().any(Reply::is_error));
}

fn listed(client: &mut Client) -> Vec<Value> {
    serde_json::from_slice(ask(client, "CLUSTER GRIDKV HOTKEYS 100").bytes()).expect("a list in JSON")
}

fn names(list: &[Value]) -> Vec<&str> {
    let mut names: Vec<&str> = list.iter().map(|hot| hot["key"].as_str().expect("a text")).collect();
    names.sort_unstable();
    names
}

/// The first letter of a key says whether it is read or written. With two cores, some keys belong to the sibling.
fn every_request_counts(node: &Node) {
    let mut client = node.connect();
    let script = "GET r1; SET w1 v; MGET r2 r3; MSET w2 v w3 v; INCR w4; DEL w5; STRLEN r4; SET w6 v EX 100; \
                  MULTI; INCR w7; EXEC; OBJECT ENCODING never; MEMORY USAGE never";
    let expected = ["r1", "r2", "r3", "r4", "r5", "w1", "w2", "w3", "w4", "w5", "w6", "w7"];
    let list = until("all keys are hot", || {
        script.split("; ").for_each(|line| assert!(!ask(&mut client, line).is_error(), "{line}"));
        repeat(&mut client, 4, &[b"GET", b"r5"]);
        Some(listed(&mut client)).filter(|list| list.len() >= expected.len())
    });
    assert_eq!(names(&list), expected);
    for hot in &list {
        let other =
            if hot["key"].as_str().unwrap().starts_with('r') { "writes_per_second" } else { "reads_per_second" };
        assert!(hot[other] == 0 && hot["per_second"] != 0, "{hot}");
    }
    assert!(list.is_sorted_by_key(|hot| std::cmp::Reverse(hot["per_second"].as_u64())), "{list:?}");
    assert_eq!(ask(&mut client, "CONFIG RESETSTAT"), Reply::ok());
    assert!(listed(&mut client).is_empty());
}

#[test]
fn requests_of_clients_count() {
    every_request_counts(&Node::with_cores(2));
}

#[test]
fn requests_on_replicated_keys_count_at_the_node_that_was_asked() {
    let cluster = Cluster::of_three();
    every_request_counts(&cluster.nodes[1]);
    assert!(listed(&mut cluster.nodes[0].connect()).is_empty());
}

#[test]
fn the_admin_command_shows_any_key_safely_and_nothing_else_shows_it() {
    let node = Node::with_cores(2);
    assert!(node.admin(&["hotkeys"]).success().starts_with("no hot keys"));
    let (mut first, mut third, long) = (node.connect(), node.connect(), "private".repeat(1000));
    assert_eq!(ask(&mut third, "SELECT 3"), Reply::ok());
    until("all keys are hot", || {
        repeat(&mut third, 90, &[b"SET", "private größe".as_bytes(), b"v"]);
        repeat(&mut first, 30, &[b"GET", b"\xff\x01\"\\\n\x1b[2J\xe2\x80\xae"]);
        repeat(&mut first, 10, &[b"GET", long.as_bytes()]);
        (listed(&mut first).len() == 3).then_some(())
    });
    let (binary, cut) = (r#"\xff\x01\"\\\x0a\x1b[2J\xe2\x80\xae"#, &long[..256]);
    let list: Vec<Value> = serde_json::from_str(&node.admin(&["hotkeys", "--json"]).success()).expect("JSON");
    let facts = |hot: &Value| serde_json::json!([hot["key"], hot["database"], hot["key_len"], hot["truncated"]]);
    let expected = serde_json::json!([["private größe", 3, 15, false], [binary, 0, 12, false], [cut, 0, 7000, true]]);
    assert_eq!(list.iter().map(facts).collect::<Value>(), expected);

    let table = node.admin(&["hotkeys"]).success();
    let ends =
        ["DB  KEY", "3   \"private größe\"", &format!("0   \"{binary}\""), &format!("\"{cut}\"... (7000 bytes)")];
    assert!(table.lines().count() == 4 && table.lines().zip(ends).all(|(line, end)| line.ends_with(end)), "{table}");
    assert_eq!(node.admin(&["hotkeys", "--count", "1"]).success().lines().count(), 2);
    for wrong in ["0", "101", "-1", "many", "1 2"] {
        let reply = ask(&mut first, &format!("CLUSTER GRIDKV HOTKEYS {wrong}"));
        assert_eq!(reply, Reply::Error("ERR HOTKEYS takes a count from 1 to 100, or no argument".into()));
    }
    let elsewhere = [node.http_get("/metrics").unwrap().1, text(&ask(&mut first, "INFO everything")), node.output()];
    assert!(!elsewhere.concat().contains("private") && !node.output().to_lowercase().contains("hotkeys"));
}

#[test]
fn a_user_sees_only_keys_that_it_may_read() {
    let node = Node::with_cores(1);
    let (mut first, mut third, long) = (node.connect(), node.connect(), "a".repeat(300) + "z");
    assert_eq!(ask(&mut third, "SELECT 3"), Reply::ok());
    let cut = &long[..256];
    for (rules, expected) in [
        ("+cluster|gridkv ~*", &["a1", "a3", cut, "b1"][..]),
        ("+cluster|gridkv", &[]),
        ("+cluster|gridkv %R~a* %W~b*", &["a1", "a3", cut]),
        ("+cluster|gridkv ~* db=3", &["a3"]),
        ("+cluster|gridkv ~b1 (+strlen ~*)", &["b1"]),
        // It matches the part that is shown, but not the key.
        ("+cluster|gridkv ~*a", &[]),
    ] {
        until("all keys are hot", || {
            repeat(&mut first, 20, &[b"MGET", b"a1", b"b1", long.as_bytes()]);
            repeat(&mut third, 20, &[b"GET", b"a3"]);
            (listed(&mut first).len() == 4).then_some(())
        });
        assert_eq!(ask(&mut first, &format!("ACL SETUSER ann reset on >pw {rules}")), Reply::ok());
        let mut ann = node.connect();
        assert_eq!(ask(&mut ann, "AUTH ann pw"), Reply::ok());
        assert_eq!(names(&listed(&mut ann)), expected, "{rules}");
    }
    assert_eq!(ask(&mut first, "ACL SETUSER monitor on >pw ~* +cluster|info"), Reply::ok());
    assert_eq!(ask(&mut third, "AUTH monitor pw"), Reply::ok());
    assert!(matches!(ask(&mut third, "CLUSTER GRIDKV HOTKEYS"), Reply::Error(why) if why.starts_with("NOPERM")));
}

#[test]
fn object_freq_is_the_rate_of_a_hot_key_unless_the_policy_is_lfu() {
    let (node, cluster) = (Node::with_cores(2), Cluster::of_three());
    for mut client in [node.connect(), cluster.nodes[0].connect()] {
        assert_eq!(ask(&mut client, "MSET hot v cold v"), Reply::ok());
        until("the key is hot", || {
            repeat(&mut client, 200, &[b"GET", b"hot"]);
            (ask(&mut client, "OBJECT FREQ hot").integer() >= 100).then_some(())
        });
        (0..50).for_each(|_| assert_eq!(ask(&mut client, "OBJECT FREQ cold").integer(), 0));
        assert_eq!(ask(&mut client, "OBJECT FREQ absent"), Reply::Null);
        assert_eq!(ask(&mut client, "CONFIG SET maxmemory-policy allkeys-lfu"), Reply::ok());
        assert!(ask(&mut client, "OBJECT FREQ hot").integer() <= 7);
    }
}

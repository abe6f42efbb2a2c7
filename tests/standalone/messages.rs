//! Publish and subscribe, keyspace notifications, `MONITOR` and `CLIENT TRACKING`, over cores and nodes.

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, Scratch, until};

/// A reply as words.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(all) | Reply::Push(all) => all.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Integer(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        other => text(other),
    }
}

fn say(client: &mut Client, line: &str) -> String {
    flat(&ask(client, line))
}

fn hear(client: &mut Client) -> String {
    flat(&client.receive())
}

/// Sends commands that are separated by `|` at once.
fn send(client: &mut Client, lines: &str) {
    client.send_raw(&lines.split('|').flat_map(|line| encode(&Vec::from_iter(line.split(' ')))).collect::<Vec<u8>>());
}

fn on_core(node: &Node, core: usize) -> Client {
    until("a connection to that core", || {
        let mut client = node.connect();
        say(&mut client, "CLIENT INFO").contains(&format!(" core={core} ")).then_some(client)
    })
}

fn until_info(client: &mut Client, line: &str) {
    until(line, || say(client, "INFO").lines().any(|shown| shown == line).then_some(()));
}

fn pair(flags: &[&str]) -> (Node, Client, Client) {
    let node = Node::start(&[&["--cores", "2"], flags].concat());
    let (first, second) = (on_core(&node, 0), on_core(&node, 1));
    (node, first, second)
}

#[test]
fn messages_keep_their_order_and_their_namespace_across_cores() {
    let (node, mut publisher, mut subscriber) = pair(&[]);
    assert_eq!(say(&mut subscriber, "SUBSCRIBE news"), "subscribe news 1");
    assert_eq!(say(&mut subscriber, "PSUBSCRIBE s*"), "psubscribe s* 2");
    assert_eq!(say(&mut subscriber, "SSUBSCRIBE sport"), "ssubscribe sport 1");
    assert!(say(&mut subscriber, "GET a").starts_with("ERR Can't execute 'get'"));
    assert_eq!([say(&mut publisher, "PUBLISH sport a"), say(&mut publisher, "SPUBLISH sport b")], ["1", "1"]);
    assert_eq!([hear(&mut subscriber), hear(&mut subscriber)], ["pmessage s* sport a", "smessage sport b"]);
    assert_eq!(say(&mut publisher, "PUBSUB SHARDNUMSUB news sport"), "news 0 sport 1");
    assert_eq!(say(&mut publisher, "PUBSUB CHANNELS n*"), "news");

    // A pool of connections publishes through any core.
    let mut pool = [publisher, on_core(&node, 1)];
    (0..100).for_each(|n| assert_eq!(say(&mut pool[n % 2], &format!("PUBLISH news {n}")), "1"));
    (0..100).for_each(|n| assert_eq!(hear(&mut subscriber), format!("message news {n}")));

    assert!(say(&mut pool[0], "CLIENT LIST TYPE pubsub").contains("flags=P db=0 sub=1 psub=1 ssub=1"));
    assert_eq!(say(&mut pool[0], "CLIENT KILL TYPE pubsub"), "1");
    until_info(&mut pool[0], "pubsub_channels:0");
}

#[test]
fn no_message_comes_before_the_confirmation_or_after_the_end() {
    let (_node, mut publisher, mut subscriber) = pair(&[]);
    for _ in 0..30 {
        send(&mut publisher, &["PUBLISH news x"; 200].join("|"));
        assert_eq!(say(&mut subscriber, "SUBSCRIBE news"), "subscribe news 1");
        send(&mut publisher, &["PUBLISH news x"; 200].join("|"));
        send(&mut subscriber, "UNSUBSCRIBE");
        while hear(&mut subscriber) != "unsubscribe news 0" {}
        (0..400).for_each(|_| _ = publisher.receive());
        assert_eq!(say(&mut subscriber, "PING"), "PONG");
    }
}

#[test]
fn a_message_does_not_tear_the_reply_to_a_transaction() {
    let (_node, mut client, _) = pair(&[]);
    ask(&mut client, "HELLO 3");
    assert!(matches!(ask(&mut client, "SUBSCRIBE news"), Reply::Push(_)));
    send(&mut client, "MULTI|PUBLISH news x|PUBSUB NUMPAT|DBSIZE|EXEC");
    assert_eq!([(); 6].map(|()| hear(&mut client))[4..], ["1 0 0", "message news x"]);
}

#[test]
fn a_subscriber_that_does_not_read_is_closed_and_others_go_on() {
    let (node, mut publisher, mut stuck) = pair(&["--maxmemory-clients", "16mb"]);
    let (mut reader, body) = (on_core(&node, 1), "x".repeat(256 << 10));
    assert_eq!(say(&mut stuck, "SUBSCRIBE news"), say(&mut reader, "SUBSCRIBE news"));
    until("one subscriber is left", || {
        let receivers = publisher.call(&["PUBLISH", "news", &body]).integer();
        assert_eq!(reader.receive().elements()[2].bytes().len(), body.len());
        (receivers == 1).then_some(())
    });
    assert!(text(&publisher.call(&["PUBLISH", "news", &body.repeat(9)])).contains("publish the key"));

    let mut long = (0..100).map(|n| flat(&reader.call(&["SUBSCRIBE", &format!("{n}{}", &body[..100_000])])));
    assert!(long.any(|reply| reply.starts_with("OOM subscriptions")));
}

#[test]
fn a_subscriber_outlasts_the_idle_timeout_but_not_its_rights() {
    let (node, mut admin, mut subscriber) = pair(&[]);
    assert_eq!(say(&mut admin, "ACL SETUSER shop on nopass ~* +@all &shop:*"), "OK");
    assert_eq!(say(&mut subscriber, "AUTH shop x"), "OK");
    for line in ["PUBLISH bank x", "SPUBLISH bank x", "SUBSCRIBE shop:1 bank", "PSUBSCRIBE shop:1*"] {
        assert!(say(&mut subscriber, line).starts_with("NOPERM No permissions to access a channel"), "{line}");
    }
    assert_eq!(say(&mut subscriber, "SUBSCRIBE shop:1"), "subscribe shop:1 1");
    assert_eq!(say(&mut admin, "CONFIG SET timeout 1"), "OK");
    assert_eq!(admin.try_receive(), None);
    until("no timeout", || node.connect().try_call(&["CONFIG", "SET", "timeout", "0"]));
    assert_eq!(say(&mut subscriber, "PING"), "pong ");
    assert_eq!(say(&mut node.connect(), "ACL SETUSER shop resetchannels"), "OK");
    assert_eq!(subscriber.try_receive(), None);
}

/// Commands, and their events. All keys get one hash tag.
const EVENTS: &str = "\
    SET @a 1 > new set|SET @a 2 > set|SET @a 3 NX >|SET @a 1 EX 900 > set expire|SET @a 2 KEEPTTL > set|\
    INCR @a > incrby|APPEND @a 1 > append|PERSIST @a > persist|GETEX @a EX 900 > expire|SETBIT @a 0 1 > setbit|\
    COPY @a @b > new copy_to|RENAME @b @a > rename_from new rename_to|EXPIRE @a -1 > del|DEL @a >|\
    RPUSH @a 1 2 3 > new rpush|LPOP @a > lpop|LMOVE @a @a LEFT RIGHT > rpush lpop|SORT @a STORE @b > new sortstore|\
    LMPOP 1 @a RIGHT > rpop|RPOPLPUSH @a @b > lpush rpop del|LTRIM @b 1 0 > ltrim del|\
    SADD @a 1 > new sadd|SADD @a 1 >|SUNIONSTORE @b @a > new sunionstore|SPOP @b > spop del|\
    SMOVE @a @b 1 > srem del new sadd|SINTERSTORE @b @a > del|\
    ZADD @a 1 incr > new zadd|ZADD @a INCR 1 x > zincr|ZMPOP 1 @a MIN > zpopmin|ZREM @a x > zrem del|\
    HSET @a f 1 g 2 > new hset|HSET @a f 1 > hset|HGETDEL @a FIELDS 1 g > hdel|\
    HPEXPIRE @a 50 FIELDS 1 f > hexpire hexpired del|\
    XADD @a * f 1 > new xadd|XADD @a MAXLEN 1 * f 1 > xadd xtrim|XGROUP CREATE @a g 0 > xgroup-create|\
    XREADGROUP GROUP g c STREAMS @a 0 > xgroup-createconsumer|XREADGROUP GROUP g c STREAMS @a 0 >|\
    PSETEX @a 50 x > set expire expired|SET @a 1 > new set";

fn check_events(writer: &mut Client, subscriber: &mut Client) {
    assert_eq!(say(subscriber, "PSUBSCRIBE __keyspace@0__:*"), "psubscribe __keyspace@0__:* 1");
    for (line, names) in EVENTS.split('|').filter_map(|case| case.split_once(" >")) {
        assert!(!ask(writer, &line.replace('@', "{t}")).is_error(), "{line}");
        names.split_whitespace().for_each(|name| assert_eq!(text(&subscriber.receive().elements()[3]), name, "{line}"));
    }
}

#[test]
fn changes_have_the_names_of_redis_also_on_disk() {
    let scratch = Scratch::new("disk");
    let dir = scratch.at("node");
    let flags = ["--notify-keyspace-events", "KAn", "--backend", "file", "--fsync", "always", "--dir", &dir];
    let (_node, mut writer, mut subscriber) = pair(&flags);
    check_events(&mut writer, &mut subscriber);
}

#[test]
fn a_message_passes_a_blocking_command_of_its_subscriber() {
    let (_node, mut writer, mut subscriber) = pair(&[]);
    ask(&mut subscriber, "HELLO 3");
    assert_eq!(say(&mut subscriber, "SUBSCRIBE news"), "subscribe news 1");
    for (waits, wakes, woken) in [("BLPOP l 0", "RPUSH l a", "l"), ("BZPOPMIN y z 0", "ZADD z 1 a", "z")] {
        send(&mut subscriber, &format!("SET before 1|{waits}|ECHO after"));
        assert_eq!(hear(&mut subscriber), "OK");
        until_info(&mut writer, "blocked_clients:1");
        say(&mut writer, "PUBLISH news first");
        assert_eq!(hear(&mut subscriber), "message news first");
        say(&mut writer, wakes);
        assert_eq!(flat(&subscriber.receive().elements()[0]), woken);
        assert_eq!(hear(&mut subscriber), "after");
    }
}

#[test]
fn invalidations_pass_a_waiting_read_whose_streams_are_then_invalidated_again() {
    let (_node, mut writer, mut reader) = pair(&[]);
    for line in ["HELLO 3", "SUBSCRIBE news", "CLIENT TRACKING on", "SELECT 1", "GET k"] {
        assert!(!ask(&mut reader, line).is_error());
    }
    send(&mut reader, "XREAD BLOCK 0 STREAMS s $");
    until_info(&mut writer, "blocked_clients:1");
    for (line, push) in [("PUBLISH news 1", "message news 1"), ("SET k 1", "invalidate k"), ("SET s 1", "invalidate s")]
    {
        say(&mut writer, line);
        assert_eq!(hear(&mut reader), push);
    }
    say(&mut writer, "SELECT 1");
    say(&mut writer, "XADD s 1-1 f v");
    assert!(matches!(reader.receive(), Reply::Map(_)));
    assert_eq!(hear(&mut reader), "invalidate s");
}

#[test]
fn a_monitor_sees_the_commands_of_other_cores_without_passwords() {
    let (_node, mut client, mut monitor) = pair(&[]);
    assert_eq!(say(&mut monitor, "MONITOR"), "OK");
    send(&mut client, "SELECT 3|CONFIG GET port|SET k a\"\n|AUTH sesame");
    for end in [r#""SELECT" "3""#, r#""SET" "k" "a\"\n""#, r#""AUTH" "(redacted)""#] {
        let line = hear(&mut monitor);
        assert!(line.ends_with(end) && line.contains(" [3 127.0.0.1:"), "{line}");
    }
}

#[test]
fn an_invalidation_follows_its_read_and_nothing_stays_of_a_closed_client() {
    let (_node, mut writer, mut reader) = pair(&[]);
    ask(&mut reader, "HELLO 3");
    assert_eq!(say(&mut reader, "CLIENT TRACKING ON"), "OK");
    for n in 0..50 {
        send(&mut reader, &format!("GET {n}"));
        assert_eq!(say(&mut writer, &format!("SET {n} 1")), "OK");
        assert!(!matches!(reader.receive(), Reply::Push(_)));
        assert_eq!(say(&mut writer, &format!("APPEND {n} 2")), "2");
        assert_eq!(hear(&mut reader), format!("invalidate {n}"));
    }
    ask(&mut reader, "MGET a b c");
    until_info(&mut writer, "tracking_total_items:3");
    drop(reader);
    until_info(&mut writer, "tracking_total_keys:0");
}

#[test]
fn one_subscription_hears_the_cluster_while_nodes_join_and_die() {
    let cluster = Cluster::plan(3, &["--cores", "2", "--cluster-timeout", "20s", "--pin-connections"]);
    let start = |n: usize| {
        let mut node = cluster.begin(n);
        node.until_ready();
        node
    };
    let first = start(0);
    let (mut news, mut events) = (on_core(&first, 1), on_core(&first, 1));
    assert_eq!(say(&mut news, "CONFIG SET notify-keyspace-events KAn"), "OK");
    assert_eq!(say(&mut news, "SUBSCRIBE news"), "subscribe news 1");
    let (second, third) = (start(1), start(2));
    let (mut writer, mut doomed) = (on_core(&second, 1), on_core(&third, 1));
    until("the shards are at rest, and there is a sequencer", || {
        let status: serde_json::Value = serde_json::from_str(&say(&mut writer, "CLUSTER GRIDKV STATUS")).unwrap();
        let is_whole = status["members"]["alive"] == 3 && status["shards"]["degraded"] == 0;
        status["sequence"]["sequencer"].as_u64().filter(|_| is_whole && status["shards"]["moving"] == 0)
    });

    // More than a link queues: the publisher waits, and nothing is lost.
    assert_eq!(say(&mut doomed, "SUBSCRIBE news"), "subscribe news 1");
    let body = |n: usize| format!("{n:060000}");
    (0..100).for_each(|n| send(&mut writer, &format!("PUBLISH news {}", body(n))));
    for n in 0..100 {
        assert_eq!(hear(&mut writer), "2");
        assert!([&mut news, &mut doomed].into_iter().all(|it| text(&it.receive().elements()[2]) == body(n)), "{n}");
    }

    check_events(&mut writer, &mut events);
    let mut reader = on_core(&first, 1);
    ask(&mut reader, "HELLO 3");
    assert_eq!(say(&mut reader, "CLIENT TRACKING ON"), "OK");
    for n in 0..30 {
        assert_eq!(say(&mut reader, &format!("GET {n}")), "nil");
        assert_eq!(say(&mut writer, &format!("SET {n} x")), "OK");
        assert_eq!(hear(&mut reader), format!("invalidate {n}"));
        ["new", "set"].iter().for_each(|name| assert!(hear(&mut events).ends_with(&format!(":{n} {name}"))));
    }

    drop(third);
    assert_eq!(hear(&mut reader), "invalidate nil");
    until("its subscriber is forgotten", || (say(&mut writer, "PUBSUB NUMSUB news") == "news 1").then_some(()));
    let third = start(2);
    let mut back = on_core(&third, 1);
    until("the node publishes again", || (say(&mut back, "PUBLISH news back") == "1").then_some(()));
    assert_eq!(hear(&mut news), "message news back");

    // A write that no other node has is no event.
    [&second, &third].iter().for_each(|node| node.signal(libc::SIGSTOP));
    let mut lonely = on_core(&first, 1);
    (0..16).for_each(|n| send(&mut lonely, &format!("SET {n} y")));
    until("the writes have begun", || say(&mut first.connect(), "CLIENT LIST").contains("cmd=set ").then_some(()));
    assert_eq!(say(&mut events, "PSUBSCRIBE other"), "psubscribe other 2");
    assert_eq!(say(&mut events, "PING"), "pong ");
}

//! Blocking commands and pauses on one node; `cluster` has several, and `rights` users.

mod cluster;
mod rights;

use std::io::Write;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use crate::support::resp::{Client, Reply, ask, encode, info_number, text};
use crate::support::{self, Node, Scratch, until};

/// Keys of several shards, and of both cores.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// A reply in one line.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => number.to_string(),
        Reply::Array(all) => all.iter().map(shown).collect::<Vec<_>>().join(" "),
        Reply::Map(all) => all.iter().map(|(key, its)| shown(key) + ": " + &shown(its)).collect::<Vec<_>>().join(" "),
        Reply::Null => "nil".to_owned(),
        _ => text(reply),
    }
}

/// Sends commands with `; ` between them, in one piece.
fn send(client: &mut Client, lines: &str) {
    let commands = lines.split("; ").flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&commands.collect::<Vec<_>>());
}

/// The replies to such commands; of an error its first word.
fn run(node: &Node, lines: &str) -> String {
    let client = &mut node.connect();
    send(client, lines);
    lines.split("; ").map(|_| next(client)).collect::<Vec<_>>().join("; ")
}

fn next(client: &mut Client) -> String {
    match client.receive() {
        Reply::Error(text) => text.split(' ').take(1).collect(),
        reply => shown(&reply),
    }
}

fn until_blocked(node: &Node, clients: usize) {
    let line = format!("blocked_clients:{clients}\r\n");
    until(&line, || run(node, "INFO clients").contains(&line).then_some(()));
}

/// A client that waits in one of these commands, and its ID.
fn blocked_with_id(node: &Node, lines: &str) -> (Client, i64) {
    let mut client = node.connect();
    let id = ask(&mut client, "CLIENT ID").integer();
    send(&mut client, lines);
    until(lines, || {
        let listed = run(node, &format!("CLIENT LIST ID {id}"));
        listed.split(' ').find_map(|field| field.strip_prefix("flags="))?.contains('b').then_some(())
    });
    (client, id)
}

fn blocked(node: &Node, lines: &str) -> Client {
    blocked_with_id(node, lines).0
}

/// Each kind of command waits on one node for all keys, and is woken through another by each key.
fn each_command_is_woken(waits: &Node, writes: &Node) {
    let all = KEYS.join(" ");
    for key in KEYS {
        let clients = [(); 3].map(|()| blocked(waits, &format!("BLPOP {key} 0")));
        run(writes, &format!("RPUSH {key} 0 1 2"));
        assert_eq!(clients.map(|mut client| next(&mut client)), [0, 1, 2].map(|item| format!("{key} {item}")));
        for (wait, write, reply) in [
            (format!("BLPOP {all} 0"), "RPUSH K x", "K x"),
            (format!("BLMPOP 0 8 {all} RIGHT COUNT 5"), "RPUSH K x y", "K y x"),
            (format!("BZPOPMAX {all} 0"), "ZADD K 1 x 2 y", "K y 2"),
            (format!("BZMPOP 0 8 {all} MIN"), "ZADD K 1 x 2 y", "K x 1"),
            (format!("BLMOVE {key} {{{key}}}to LEFT LEFT 0"), "RPUSH K x", "x"),
            (format!("XREAD BLOCK 0 STREAMS {all}{}", " $".repeat(8)), "XADD K 1 f v", "K 1-0 f v"),
        ] {
            let mut client = blocked(waits, &wait);
            run(writes, &write.replace('K', key));
            assert_eq!(next(&mut client), reply.replace('K', key), "{wait}");
            run(writes, &format!("DEL {key}"));
        }
    }
    KEYS.iter().for_each(|key| assert_eq!(run(writes, &format!("XGROUP CREATE {key} g 0 MKSTREAM")), "OK"));
    let read = format!("XREADGROUP GROUP g me BLOCK 0 STREAMS {all}{}", " >".repeat(8));
    let clients = KEYS.map(|_| blocked(waits, &read));
    KEYS.iter().for_each(|key| _ = run(writes, &format!("XADD {key} 1 f v")));
    let mut replies = clients.map(|mut client| next(&mut client));
    replies.sort();
    assert_eq!(replies, KEYS.map(|key| format!("{key} 1-0 f v")));
    let entries = KEYS.map(|key| format!("{key}: 1-0 f v")).join(" ");
    assert!(run(waits, &format!("HELLO 3; XREAD BLOCK 0 STREAMS {all}{}", " 0".repeat(8))).ends_with(&entries));
}

/// Consumers with short timeouts get each item once.
fn items_arrive_once(nodes: &[Node]) {
    const ITEMS: usize = 120;
    let consume = |node: &Node| {
        let mut client = node.connect();
        std::thread::spawn(move || {
            let pop = format!("BLPOP {} end 0.002", KEYS.join(" "));
            let replies = std::iter::repeat_with(|| shown(&ask(&mut client, &pop))).filter(|reply| reply != "nil");
            replies
                .take_while(|reply| reply != "end x")
                .map(|reply| reply[2..].parse().unwrap())
                .collect::<Vec<usize>>()
        })
    };
    let consumers: Vec<_> = nodes.iter().cycle().take(4).map(consume).collect();
    let producer = &mut nodes[0].connect();
    (0..ITEMS).for_each(|item| _ = ask(producer, &format!("RPUSH {} {item}", KEYS[item % 8])).integer());
    until("all are taken", || (ask(producer, &format!("EXISTS {}", KEYS.join(" "))).integer() == 0).then_some(()));
    ask(producer, "RPUSH end x x x x");
    let mut items: Vec<usize> = consumers.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    items.sort_unstable();
    assert_eq!(items, Vec::from_iter(0..ITEMS));
}

#[test]
fn each_command_waits_for_keys_of_all_cores() {
    let scratch = Scratch::new("blocking");
    let dir = scratch.at("node");
    let cores = support::cpus().min(2).to_string();
    for flags in [&[][..], &["--backend", "tiered", "--maxmemory", "64mb", "--dir", &dir, "--fsync", "always"]] {
        let nodes = [Node::start(&[&["--cores", &cores], flags].concat())];
        items_arrive_once(&nodes);
        each_command_is_woken(&nodes[0], &nodes[0]);
    }
}

#[test]
fn clients_are_served_in_their_order_and_keys_in_theirs() {
    let node = &Node::with_cores(2);
    let clients = ["a", "b a", "a c", "a", "c b a"].map(|keys| blocked(node, &format!("BLPOP {keys} 0")));
    run(node, "RPUSH a 0 1 2 3 4 5");
    assert_eq!(clients.map(|mut client| next(&mut client)), ["a 0", "a 1", "a 2", "a 3", "a 4"]);
    assert_eq!(run(node, "RPUSH b x y; BRPOP c b a 0; BRPOP c a b 0"), "2; b y; a 5");
    assert!(run(node, "INFO commandstats").contains("cmdstat_blpop:calls=5,"));
}

#[test]
fn the_push_of_a_move_wakes_the_next_client() {
    let node = &Node::with_cores(2);
    let clients = ["BLPOP b {a}3 0", "BRPOPLPUSH {a}2 {a}3 0"].map(|line| blocked(node, line));
    run(node, "RPUSH {a}1 x; RPOPLPUSH {a}1 {a}2");
    assert_eq!(clients.map(|mut client| next(&mut client)), ["{a}3 x", "x"]);
}

#[test]
fn earlier_replies_of_a_pipeline_leave_and_later_commands_wait() {
    let node = &Node::with_cores(2);
    let client = &mut blocked(node, "INCR a; INCR b; BLPOP c 0; INCR a");
    assert_eq!([next(client), next(client), run(node, "GET a"), run(node, "RPUSH c x")], ["1"; 4]);
    assert_eq!([next(client), next(client)], ["c x", "2"]);
}

#[test]
fn a_client_that_is_woken_into_an_error_waits_no_more() {
    let node = &Node::with_cores(2);
    let client = &mut blocked(node, "BRPOPLPUSH a {a}to 0");
    run(node, "SET {a}to text; RPUSH a x");
    assert_eq!([next(client), run(node, "DEL {a}to; RPUSH a y"), run(node, "LLEN a")], ["WRONGTYPE", "1; 2", "2"]);
    until_blocked(node, 0);
}

/// A consumer waits on one node, and its stream or group goes through another. Nobody touches the key afterwards.
fn consumers_learn_that_their_group_is_gone(waits: &Node, writes: &Node) {
    for (change, error) in [
        ("PEXPIRE K 20", "NOGROUP"),
        ("PEXPIREAT K 1", "NOGROUP"),
        ("XGROUP DESTROY K g", "NOGROUP"),
        ("DEL K", "NOGROUP"),
        ("UNLINK K", "NOGROUP"),
        ("DELPREFIX K", "NOGROUP"),
        ("FLUSHALL", "NOGROUP"),
        ("FLUSHDB ASYNC", "NOGROUP"),
        ("MOVE K 1; SELECT 1; DEL K", "NOGROUP"),
        ("RENAME K {K}other", "NOGROUP"),
        ("XADD {K}other * f v; RENAME {K}other K", "NOGROUP"),
        ("XADD {K}other * f v; COPY {K}other K REPLACE", "NOGROUP"),
        ("MULTI; DEL K; XADD K * f v; EXEC", "NOGROUP"),
        ("SUNIONSTORE K {K}none", "NOGROUP"),
        ("SET K text", "WRONGTYPE"),
    ] {
        for key in &KEYS[..4] {
            let with_key = |lines: &str| lines.replace(" K", &format!(" {key}")).replace("{K", &format!("{{{key}"));
            run(writes, &with_key("DEL K {K}other; XGROUP CREATE K g 0 MKSTREAM"));
            let clients = [(); 2].map(|()| blocked(waits, &format!("XREADGROUP GROUP g me BLOCK 0 STREAMS {key} >")));
            run(writes, &with_key(change));
            assert_eq!(clients.map(|mut client| next(&mut client)), [error; 2], "{change} of {key}");
        }
    }
}

#[test]
fn a_consumer_learns_at_once_that_its_group_is_gone() {
    for cores in [1, 2] {
        let node = &Node::with_cores(cores);
        consumers_learn_that_their_group_is_gone(node, node);
    }
}

#[test]
fn a_consumer_learns_at_once_that_its_stream_is_evicted() {
    let node = &Node::with_cores(2);
    let clients = KEYS.map(|key| {
        run(node, &format!("XGROUP CREATE {key} g 0 MKSTREAM"));
        blocked(node, &format!("XREADGROUP GROUP g me BLOCK 0 STREAMS {key} >"))
    });
    assert_eq!(run(node, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), "OK");
    assert_eq!(clients.map(|mut client| next(&mut client)), ["NOGROUP"; 8]);
}

#[test]
fn a_reader_outlasts_its_stream() {
    let node = &Node::with_cores(2);
    run(node, "XADD s 5 f old");
    let client = &mut blocked(node, "XREAD BLOCK 0 STREAMS s $");
    ["SET s text", "DEL s", "XADD s 6 f new"].iter().for_each(|line| _ = run(node, line));
    assert_eq!(next(client), "s 6-0 f new");
}

#[test]
fn a_close_is_noticed_behind_many_commands() {
    let node = &Node::with_cores(2);
    let mut client = blocked(node, "BLPOP jobs 0");
    client.send_raw(&encode(&["ECHO", &"x".repeat(1000)]).repeat(4000));
    drop(client);
    until_blocked(node, 0);
    assert_eq!(run(node, "RPUSH jobs job; LLEN jobs"), "1; 1");
}

#[test]
fn a_blocked_client_holds_only_its_share_and_is_read_on_when_that_grows() {
    let node = &Node::start(&["--cores", "1", "--maxmemory-clients", "64mb"]);
    let client = blocked(node, "BLPOP jobs 0");
    let (mut socket, commands) = (client.socket(), encode(&["ECHO", &"x".repeat(1000)]).repeat(24_000));
    socket.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    // This ends early if the kernel does not hold the rest.
    let _ = socket.write_all(&commands);
    let held = info_number(&mut node.connect(), "memory", "mem_clients_normal");
    assert!(held < 12 << 20, "{held} bytes are held");
    drop(client);
    assert_eq!(run(node, "CONFIG SET maxmemory-clients 2gb"), "OK");
    until_blocked(node, 0);
    assert_eq!(run(node, "RPUSH jobs job; LLEN jobs"), "1; 1");
}

#[test]
fn a_closed_client_takes_nothing() {
    let node = &Node::with_cores(2);
    drop(blocked(node, "BLPOP a b 0; LPOP a"));
    let (mut killed, id) = blocked_with_id(node, "BLPOP a b 0");
    run(node, &format!("CLIENT KILL ID {id}"));
    assert_eq!(killed.try_receive(), None);
    until_blocked(node, 0);
    assert_eq!([run(node, "RPUSH a x"), run(node, "LPOP a")], ["1", "x"]);
    // The push and the end of the connection arrive together.
    let producer = &mut node.connect();
    for key in KEYS.iter().cycle().take(40) {
        let mut client = blocked(node, &format!("BLPOP {key} 0"));
        send(producer, &format!("RPUSH {key} x"));
        client.socket().shutdown(Shutdown::Write).unwrap();
        next(producer);
        let reply = client.try_receive().unwrap_or_else(|| ask(producer, &format!("BLPOP {key} 0")));
        assert_eq!([shown(&reply), run(node, "DBSIZE")], [format!("{key} x"), "0".into()]);
    }
}

#[test]
fn a_wait_ends_by_its_timeout_by_an_order_or_with_the_node_but_not_as_idle() {
    let node = &mut Node::with_cores(2);
    let began = Instant::now();
    assert_eq!(run(node, "BLPOP a b 0.05; XREAD BLOCK 50 STREAMS a b $ $; BZPOPMIN a 1e-9"), "nil; nil; nil");
    assert!(began.elapsed() >= Duration::from_millis(100));
    assert_eq!(run(node, "BLPOP a -1; BLPOP a x; BLPOP a inf; BLMPOP 0 1 a UP"), "ERR; ERR; ERR; ERR");
    assert_eq!(run(node, "MULTI; BLPOP a 0; BRPOP b 0; EXEC"), "OK; QUEUED; QUEUED; nil nil");
    for (how, reply) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
        let (mut client, id) = blocked_with_id(node, "BLPOP a b 9e15");
        assert_eq!(run(node, &format!("CLIENT UNBLOCK {id} {how}; CLIENT UNBLOCK {id}")), "1; 0");
        assert_eq!(next(&mut client), reply);
    }
    let [mut served, mut left] = ["BLPOP a 0", "BLPOP b 0"].map(|line| blocked(node, line));
    assert_eq!(run(node, "CONFIG SET timeout 1"), "OK");
    assert_eq!(node.connect().try_receive(), None);
    run(node, "CONFIG SET timeout 0; RPUSH a x");
    assert_eq!(next(&mut served), "a x");
    node.signal(libc::SIGTERM);
    assert_eq!(left.try_receive(), None);
    assert!(node.wait().success());
}

#[test]
fn waiting_clients_share_the_memory_for_clients() {
    let node = &Node::start(&["--cores", "1", "--maxmemory-clients", "16mb"]);
    let keys = (0..8000).map(|key| key.to_string()).collect::<Vec<_>>().join(" ");
    let client = blocked(node, &format!("BLPOP {keys} 0"));
    assert_eq!(run(node, &format!("BLPOP {keys} 0")), "OOM");
    drop(client);
    until("the memory is free", || (run(node, &format!("BLPOP {keys} 0.001")) == "nil").then_some(()));
}

#[test]
fn a_pause_holds_commands_back_until_it_ends() {
    let node = &Node::with_cores(2);
    run(node, "CLIENT PAUSE 600000 WRITE");
    let clients = ["SET a 1", "INCR b"].map(|line| blocked(node, line));
    assert_eq!(run(node, "CLIENT PAUSE 0 WRITE; MGET a b; GET a"), "OK; nil nil; nil");
    until_blocked(node, 2);
    assert_eq!(run(node, "CLIENT PAUSE 600000; CLIENT UNPAUSE"), "OK; OK");
    assert_eq!(clients.map(|mut client| next(&mut client)), ["OK", "1"]);
    let began = Instant::now();
    assert_eq!(run(node, "CLIENT PAUSE 100; GET a"), "OK; 1");
    assert!(began.elapsed() >= Duration::from_millis(100));
}

#[test]
fn a_waiting_client_is_served_before_the_next_command() {
    for node in [Node::with_cores(1), Node::with_cores(2)] {
        for key in KEYS {
            for (wait, writes, replies, served) in [
                ("BLPOP K 0", "RPUSH K x; LPOP K", "1; nil", "K x"),
                ("BLPOP K 0", "EVAL return(redis.call('RPUSH',KEYS[1],'x')) 1 K; DEL K", "1; 0", "K x"),
                ("BZPOPMIN K 0", "MULTI; ZADD K 1 x; EXEC; ZCARD K", "OK; QUEUED; 1; 0", "K x 1"),
            ] {
                let mut client = blocked(&node, &wait.replace(" K", &format!(" {key}")));
                assert_eq!(run(&node, &writes.replace(" K", &format!(" {key}"))), replies, "{key}: {writes}");
                assert_eq!(next(&mut client), served.replace('K', key));
            }
            assert_eq!(run(&node, &format!("XGROUP CREATE {key} g $ MKSTREAM")), "OK");
            let mut consumer = blocked(&node, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {key} >"));
            assert_eq!(run(&node, &format!("XADD {key} 1 f v; XREADGROUP GROUP g d STREAMS {key} >")), "1-0; nil");
            assert_eq!(next(&mut consumer), format!("{key} 1-0 f v"));
        }
    }
}

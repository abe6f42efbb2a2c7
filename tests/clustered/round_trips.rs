//! How many round trips between nodes a client of a cluster waits for. Loopback hides them from every benchmark.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, PATIENCE, RaiseOnDrop, Relay, SPREAD, UNORDERED, until};

fn three_nodes() -> (Relay, Cluster) {
    let (relay, cluster) =
        Relay::start(Cluster::plan(3, &["--shards", "256", "--together-learning=false", SPREAD, UNORDERED]));
    cluster.until_all("each node has primaries", |status| status["lag"]["primary_of"].as_u64() >= Some(80));
    (relay, cluster)
}

/// The commands of these lines, so many times, with `#` replaced by 0, 1, 2 and so on.
fn repeated(times: usize, lines: &str) -> Vec<Vec<Vec<u8>>> {
    let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    (0..times).flat_map(|n| Vec::from_iter(lines.replace('#', &n.to_string()).lines().map(words))).collect()
}

fn send(client: &mut Client, commands: &[Vec<Vec<u8>>]) -> Vec<Reply> {
    let replies = client.pipeline(commands);
    assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
    replies
}

/// A count is never too low, so one that is low enough settles it.
fn at_most(most: f64, what: &str, (relay, cluster): &(Relay, Cluster), mut work: impl FnMut() + Send) {
    let (began, mut least) = (std::time::Instant::now(), f64::MAX);
    while least > most && began.elapsed() < PATIENCE {
        least = least.min(relay.round_trips(cluster, &mut work));
    }
    assert!((1.0..=most).contains(&least), "{what} takes {least} round trips, not {most}");
}

fn check(rows: &[(usize, &str, f64)]) {
    check_at(&three_nodes(), 0, rows);
}

fn check_at(nodes: &(Relay, Cluster), at: usize, rows: &[(usize, &str, f64)]) {
    let client = &mut nodes.1.nodes[at].connect();
    for (times, lines, most) in rows {
        let commands = repeated(*times, lines);
        at_most(*most, &format!("{times} times {lines:?}"), nodes, || drop(send(client, &commands)));
    }
}

#[test]
fn with_a_sequencer_an_ordered_pipeline_takes_one_round_trip_through_any_node() {
    check_sequenced(&Relay::start(Cluster::plan(3, &["--shards", "256"])));
}

#[test]
fn so_it_does_on_several_cores() {
    let plan = Cluster::plan(3, &["--shards", "256"]);
    check_sequenced(&Relay::start(plan.each_member(|_, member| member.with_cores(2))));
}

#[test]
fn on_six_nodes_an_ordered_pipeline_takes_three_round_trips_and_a_lone_command_two() {
    let nodes = Relay::start(Cluster::plan(6, &["--shards", "64"]));
    let sequencer = crate::sequence::switch_on(&nodes.1);
    let rows = [
        (16, "SET k# 1\nMSET a# 1 b# 2 c# 3\nMULTI\nDECR a#\nINCR b#\nEXEC\nGET c#", 3.0),
        (16, "INCR {one}#\nGET {one}#", 2.0),
        (1, "SET k 1", 2.0),
        (1, "GET k", 2.0),
    ];
    check_at(&nodes, (sequencer + 1) % 6, &rows);
}

fn check_sequenced(nodes: &(Relay, Cluster)) {
    let sequencer = crate::sequence::switch_on(&nodes.1);
    let rows = [
        "SET k# 1",
        "GET k#",
        "MSET a# 1 b# 2 c# 3 d# 4 e# 5 f# 6",
        "MGET a# b# c# absent",
        "SET k# 1\nGET a#\nDEL a# b#",
        "INCR k#\nEXPIRE k# 600\nTTL k#",
        "MULTI\nDECR a#\nINCR b#\nEXEC",
        "RPUSH queue# job\nBLPOP first second queue# 0",
        "SET from# 1\nRENAME from# to#",
        "SET k# 1\nPUBLISH news k#",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 k#",
        "EVAL redis.call('INCR',ARGV[1])return(redis.call('INCR',KEYS[1])) 1 k# undeclared#",
    ];
    let rows = Vec::from_iter(rows.iter().flat_map(|lines| [(1, *lines, 1.0), (16, *lines, 1.0)]));
    [sequencer, (sequencer + 1) % 3].into_iter().for_each(|at| check_at(nodes, at, &rows));
}

#[test]
fn a_pipeline_waits_only_for_its_own_keys() {
    check(&[
        (16, "SET k# 1", 1.0),
        (16, "GET k#", 1.0),
        (16, "INCR k#\nTTL k#", 2.0),
        (16, "GET k#\nEXPIRE k# 600", 2.0),
        (16, "SET k# 1\nPUBLISH news k#", 1.0),
        (16, "MULTI\nINCR k#\nEXEC", 1.0),
        (16, "MULTI\nINCR a#\nINCR b#\nEXEC", 3.0),
        (16, "EVAL return(redis.call('INCR',KEYS[1])) 1 {one}#", 1.0),
    ]);
}

#[test]
fn a_read_of_several_shards_takes_one_round_trip_and_a_write_three() {
    check(&[
        (1, "MSET a 1 b 2 c 3 d 4 e 5 f 6", 3.0),
        (1, "MGET a b c d e f absent", 1.0),
        (1, "EXISTS a b c d e f absent", 1.0),
        (1, "MULTI\nGET a\nSTRLEN b\nTTL c\nHLEN absent\nEXEC", 1.0),
        (1, "DEL a b c d e f", 3.0),
        (1, "MULTI\nINCR a\nEXPIRE a 600\nSPOP b\nINCR c\nEXEC", 3.0),
    ]);
}

#[test]
fn a_read_of_keys_at_rest_begins_no_request_and_shows_the_last_write_of_any_node() {
    let (_relay, cluster) = three_nodes();
    let [mut reader, mut writer] = [0, 1].map(|at| cluster.nodes[at].connect());
    let begun = || cluster.nodes[0].metric("gridkv_cluster_operations_total");
    send(&mut writer, &repeated(8, "HSET h# f v"));
    let reads = [
        ("default", "GET k#\nMGET k# other#\nMULTI\nHGET h# f\nTTL k#\nEXEC"),
        ("default", "GETRANGE k# 0 -1\nHGET h# f\nHGETALL h#\nTTL k#\nEXISTS k#\nZRANGE absent 0 9"),
        ("one", "GET k#\nHGETALL h#"),
    ];
    for (level, reads) in reads {
        let mut round = 0;
        until("a round has begun no request", || {
            round += 1;
            send(&mut writer, &repeated(8, &format!("SET k# {round}")));
            ask(&mut reader, "CLIENT CONSISTENCY default");
            let first = repeated(8, reads.lines().next().unwrap());
            assert_eq!(send(&mut reader, &first), vec![Reply::bulk(round.to_string()); 8]);
            ask(&mut reader, &format!("CLIENT CONSISTENCY {level}"));
            let before = begun();
            assert_eq!(send(&mut reader, &repeated(8, reads))[0], Reply::bulk(round.to_string()));
            (begun() == before).then_some(())
        });
    }
}

#[test]
fn both_directions_between_two_cores_take_one_connection() {
    let (relay, cluster) = three_nodes();
    let writes = repeated(50, &format!("SET k# {}", "v".repeat(10_000)));
    until("three connections have all records", || {
        relay.take_bytes();
        cluster.nodes.iter().for_each(|node| drop(send(&mut node.connect(), &writes)));
        let is_busy = |bytes: &usize| *bytes > 50_000;
        let busy = Vec::from_iter(relay.take_bytes().into_iter().filter(|ways| ways.iter().any(is_busy)));
        (busy.len() == 3 && busy.iter().flatten().all(is_busy)).then_some(())
    });
}

#[test]
fn a_script_locks_the_keys_that_it_finds_in_a_further_round_trip_each() {
    let nodes = three_nodes();
    let client = &mut nodes.1.nodes[0].connect();
    ask(client, "MSET a b b c c d");
    let chain = "local key = KEYS[1] for _ = 1, 3 do key = redis.call('GET', key) end return redis.call('INCR', key)";
    at_most(3.0, "declared keys", &nodes, || drop(send(client, &script(chain, &["a", "b", "c", "d"]))));
    // The first try goes to the primary of its one declared key.
    at_most(7.0, "a chain of three", &nodes, || drop(send(client, &script(chain, &["a"]))));
}

#[test]
fn a_pop_goes_straight_to_the_key_that_has_something() {
    let nodes = three_nodes();
    let client = &mut nodes.1.nodes[0].connect();
    send(client, &repeated(5000, "RPUSH c #"));
    at_most(3.0, "the last key", &nodes, || assert_eq!(text(&ask(client, "BLPOP a b c 0").elements()[0]), "c"));
    at_most(1.0, "the first key", &nodes, || assert_eq!(text(&ask(client, "BLPOP c a b 0").elements()[0]), "c"));
    // This node's copy does not show it yet.
    for n in 0..50 {
        ask(&mut nodes.1.nodes[1 + n % 2].connect(), "RPUSH b first");
        assert_eq!(text(&ask(client, "BLPOP a b c 0").elements()[1]), "first");
    }
}

#[test]
fn every_request_behind_a_transaction_sees_it() {
    let (relay, cluster) = three_nodes();
    let [mut own, mut other] = [0, 1].map(|at| cluster.nodes[at].connect());
    let mut cursor = text(&ask(&mut other, "CHANGES $").elements()[0]);
    let mut after_mset = |check: &mut (dyn FnMut(&mut Client, &mut Client) + Send)| {
        for _ in 0..4 {
            relay.round_trips(&cluster, || {
                let words = Vec::from_iter((0..20).map(|n| format!("k{n} 1")));
                assert_eq!(ask(&mut own, &format!("MSET {}", words.join(" "))), Reply::ok());
                check(&mut own, &mut other);
            });
            ask(&mut own, "DELPREFIX k");
        }
    };
    after_mset(&mut |_, other| {
        let reply = ask(other, &format!("CHANGES {cursor}"));
        let sets = reply.elements()[2].elements().iter().filter(|change| text(&change.elements()[0]) == "set");
        assert_eq!((text(&reply.elements()[1]), sets.count()), ("current".to_owned(), 20));
        cursor = text(&reply.elements()[0]);
    });
    after_mset(&mut |_, other| assert_eq!(ask(other, "DBSIZE"), Reply::Integer(20)));
    after_mset(&mut |_, other| assert_eq!(ask(other, "DELPREFIX k"), Reply::Integer(20)));
    // Two copies have the lock and the outcome already. The third has the share only if `WAIT` has followed it.
    after_mset(&mut |own, other| {
        assert_eq!(ask(own, "WAIT 2 0"), Reply::Integer(2));
        ask(other, "CLIENT CONSISTENCY one");
        assert_eq!(send(other, &repeated(20, "GET k#")), vec![Reply::bulk("1"); 20]);
        ask(other, "CLIENT CONSISTENCY default");
    });
    for read in ["GET k#", "EXISTS k# absent#", "DBSIZE"] {
        after_mset(&mut |own, _| {
            ask(own, "CLIENT CONSISTENCY one");
            let expected = [Reply::bulk("1"), Reply::Integer(if read == "DBSIZE" { 20 } else { 1 })];
            let replies = send(own, &repeated(20, read));
            assert!(replies.iter().all(|reply| expected.contains(reply)), "{read}: {replies:?}");
            ask(own, "CLIENT CONSISTENCY default");
        });
    }
}

#[test]
fn the_counts_of_nodes_with_single_copies_show_a_transaction_that_is_answered() {
    let (relay, cluster) = Relay::start(Cluster::plan(3, &["--replicas", "1", "--together-learning=false"]));
    cluster.until_all("each node has primaries", |status| status["lag"]["primary_of"].as_u64() >= Some(8));
    let mut clients = [0, 1, 2].map(|at| cluster.nodes[at].connect());
    for written in [0, 20, 40] {
        relay.round_trips(&cluster, || {
            let words = Vec::from_iter((0..20).map(|n| format!("k{} 1", written + n)));
            assert_eq!(ask(&mut clients[0], &format!("MSET {}", words.join(" "))), Reply::ok());
            let counted: i64 = clients.iter_mut().map(|client| ask(client, "DBSIZE").integer()).sum();
            // A shard that moves is on two nodes for a moment.
            assert!(counted >= written + 20, "{counted} keys after {written}");
        });
    }
}

#[test]
fn a_pipeline_that_runs_as_one_transaction_gets_the_replies_of_one_that_does_not() {
    let cluster = Cluster::with_cores([2, 1, 1], &["--together-learning=false"]);
    let client = &mut cluster.nodes[0].connect();
    ask(client, "CONFIG SET script-time-limit 200ms");
    let troubles = [
        "return(redis.call('INCR','k7'))",
        "redis.call('SET',KEYS[1],'kept');redis.call('LPUSH',KEYS[1],1)",
        "return(redis.call('PUBLISH','news',redis.call('INCR',KEYS[1])))",
        "return(redis.call('DBSIZE'))",
        "return(redis.call('APPEND','long','x'))",
        "redis.call('INCR',KEYS[1]);repeat\tuntil(false)",
    ];
    for trouble in troubles {
        let each = "EVAL return(redis.call('INCR',KEYS[1])) 1 k#\nGET k7\nINCRBY k5 10\nDEL k1 k9";
        let mut commands = repeated(8, each);
        commands.insert(13, repeated(1, &format!("EVAL {trouble} 1 k2")).remove(0));
        commands.extend(repeated(10, "GET k#"));
        let [together, apart] = [commands.len(), 1].map(|at_once| {
            send(client, &repeated(1, "FLUSHALL\nSETRANGE long 1000000 x"));
            Vec::from_iter(commands.chunks(at_once).flat_map(|commands| client.pipeline(commands)))
        });
        assert_eq!(together, apart, "{trouble}");
    }
}

#[test]
fn scripts_that_share_a_transaction_have_their_own_chance_time_and_refusals() {
    let cluster = Cluster::of_three_with(&["--together-learning=false"]);
    let client = &mut cluster.nodes[0].connect();
    let distinct = |replies: &[Reply]| BTreeSet::from_iter(replies.iter().map(|it| format!("{it:?}"))).len();
    let drawn = send(client, &repeated(12, "EVAL return(math.random(100)) 1 k#"));
    assert!(distinct(&drawn) > 4, "{drawn:?}");
    // Its runs stop the time.
    let chain = "local key = KEYS[1] for _ = 1, 12 do key = redis.call('GET', key) end return key";
    let name = |n: u32| format!("{:x}", n.wrapping_mul(2_654_435_761));
    (0..12).for_each(|n| assert_eq!(ask(client, &format!("SET {} {}", name(n), name(n + 1))), Reply::ok()));
    for _ in 0..5 {
        let mut commands = repeated(4, "EVAL return(redis.call('TIME')) 1 k#");
        commands.extend(script(chain, &[&name(0)]));
        let replies = send(client, &commands);
        assert_eq!(distinct(&replies), 5, "{replies:?}");
    }
    let counts = repeated(8, "EVAL return(redis.call('INCR',KEYS[1])) 1 n#");
    send(client, &counts);
    send(client, &repeated(200, &format!("SET fill# {}", "x".repeat(20_000))));
    ask(client, "CONFIG SET node-maxmemory 1mb");
    until("each is refused alone", || {
        counts.iter().all(|it| client.pipeline(std::slice::from_ref(it))[0].is_error()).then_some(())
    });
    let replies = client.pipeline(&counts);
    assert!(replies.iter().all(|reply| reply.is_error() && text(reply).contains("OOM")), "{replies:?}");
}

#[test]
fn a_scan_takes_one_round_trip_for_each_call() {
    let nodes = three_nodes();
    let client = &mut nodes.1.nodes[0].connect();
    at_most(2.0, "KEYS in an empty database", &nodes, || assert_eq!(ask(client, "KEYS a*").elements(), []));
    send(client, &repeated(500, "SET k# 1"));
    at_most(60.0, "a SCAN of 500 keys by 10", &nodes, || {
        let (mut cursor, mut keys) = ("0".to_owned(), 0);
        while keys == 0 || cursor != "0" {
            let reply = ask(client, &format!("SCAN {cursor} COUNT 10"));
            (cursor, keys) = (text(&reply.elements()[0]), keys + reply.elements()[1].elements().len());
        }
        assert_eq!(keys, 500);
    });
}

#[test]
fn a_message_follows_the_earlier_writes_of_its_pipeline_and_each_key_keeps_its_order() {
    let cluster = Cluster::with_cores([2, 1, 1], &[]);
    let [mut writer, mut listener, mut reader] = [0, 1, 2].map(|at| cluster.nodes[at].connect());
    ask(&mut listener, "SUBSCRIBE news");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let replies = send(&mut writer, &repeated(1000, "GET k#\nSET k# 1\nGET k#\nINCR k#\nPUBLISH news k#"));
            let each = [Reply::Null, Reply::ok(), Reply::bulk("1"), Reply::Integer(2), Reply::Integer(1)];
            assert!(replies.chunks(5).all(|replies| replies == each), "{replies:?}");
        });
        for key in (0..1000).map(|n| format!("k{n}")) {
            assert_eq!(text(&listener.receive().elements()[2]), key);
            assert_eq!(reader.call(&["GET", &key]), Reply::bulk("2"), "{key}");
        }
    });
}

#[test]
fn readers_take_no_locks_because_of_one_busy_writer() {
    let (cluster, is_over) = (Cluster::of_three_with(&["--together-learning=false"]), AtomicBool::new(false));
    let client = &mut cluster.nodes[0].connect();
    std::thread::scope(|scope| {
        let _over = RaiseOnDrop(&is_over);
        scope.spawn(|| {
            let (writer, commands) = (&mut cluster.nodes[1].connect(), repeated(20, "INCR hot"));
            while !is_over.load(Relaxed) {
                send(writer, &commands);
            }
        });
        let mut seen = Vec::new();
        until("the reader has seen many values", || {
            seen.extend((0..50).map(|_| ask(client, "MGET a hot b c").elements()[1].clone()));
            seen.dedup();
            (seen.len() > 300).then_some(())
        });
    });
    let stats = text(&ask(client, "INFO stats"));
    assert!(stats.contains("spanning_transactions:0\r"), "{stats}");
}

fn script(text: &str, keys: &[&str]) -> Vec<Vec<Vec<u8>>> {
    let count = keys.len().to_string();
    vec![["EVAL", text, &count].iter().chain(keys).map(|word| word.as_bytes().to_vec()).collect()]
}

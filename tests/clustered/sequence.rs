//! A cluster with the sequence: order, replies, limits, and what a failover leaves.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::SystemTime;

use crate::cluster_backup::{gather, succeeds};
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Member, Node, RaiseOnDrop, SPREAD, Seeds, free_port_pair, sequencer_of, until};

const ONE_CORE: [usize; 3] = [1; 3];
const UNEQUAL_CORES: [usize; 3] = [3, 2, 4];
/// More nodes than copies, so that their generations are spread.
const FIVE_NODES: [usize; 5] = [1, 2, 1, 3, 1];

/// Switches a cluster to the sequence. Returns the index of the sequencer, once all nodes know it.
pub(crate) fn switch_on(cluster: &Cluster) -> usize {
    cluster.until_whole();
    cluster.run(0, "CLUSTER GRIDKV SEQUENCE ON");
    cluster.until_primaries_rest();
    cluster.sequencer()
}

#[test]
fn a_new_cluster_has_the_sequence_unless_its_first_node_refuses_or_has_one_copy() {
    let has_it = |flags: &[&str]| !Member::new(flags).start(&[]).status()["sequence"].is_null();
    assert!(!has_it(&[SPREAD]) && !has_it(&["--replicas", "1"]));
    let ports = free_port_pair().to_string();
    for flags in [
        &[][..],
        &["--replicas", "5"],
        &["--core-ports", &ports],
        &["--together", "loose"],
        &["--hot-key-cache", "1mb"],
    ] {
        assert!(has_it(flags), "{flags:?}");
    }
    // Only a founder chooses, and only once.
    let first = Member::new(&["--backend", "file"]);
    let mut node = first.with(&[SPREAD]).start(&[]);
    node.signal(libc::SIGTERM);
    assert!(node.wait().success());
    let nodes = [first.start(&[]), Member::new(&["--backend", "file"]).start(&[&first])];
    assert!(nodes.iter().all(|node| node.status()["sequence"].is_null()));
    let late = Member::new(&["--backend", "file", "--sequence", "on"]).start(&[&first]);
    until("it warns", || late.output().contains("use `gridkv-node admin sequence on`").then_some(()));
}

/// With one copy its founder has made no choice, like a founder of an earlier release.
#[test]
fn a_cluster_that_comes_to_suit_the_sequence_gets_it_unless_somebody_has_refused() {
    let [plain, refusing, ordered] = [&[][..], &[SPREAD], &[]].map(|flags| {
        let with_flags = |at, member: &Member| member.patient().with(if at == 1 { flags } else { &[] });
        Cluster::plan(2, &["--replicas", "1"]).each_member(with_flags).start()
    });
    ordered.run(0, "CLUSTER GRIDKV SEQUENCE OFF");
    for cluster in [&refusing, &ordered] {
        cluster.nodes[0].admin(&["replicas", "2"]).success();
        cluster.until_all("it suits the sequence", |status| status["could_sequence"] == true);
    }
    plain.nodes[0].admin(&["replicas", "2"]).success();
    plain.sequencer();
    for cluster in [&refusing, &ordered] {
        assert!(cluster.nodes.iter().all(|node| node.status()["sequence"].is_null()));
    }
}

fn commands(lines: &str) -> Vec<Vec<Vec<u8>>> {
    lines.lines().map(|line| line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()).collect()
}

/// A text so many times, with its `#` replaced by 0, 1, 2 and so on.
pub(crate) fn for_each(count: usize, text: &str) -> String {
    (0..count).map(|n| text.replace('#', &n.to_string())).collect()
}

pub(crate) fn send(client: &mut Client, lines: &str) -> Vec<Reply> {
    client.pipeline(&commands(lines))
}

pub(crate) fn number(reply: &Reply) -> u64 {
    if *reply == Reply::Null { 0 } else { text(reply).parse().unwrap() }
}

fn assert_same_replies<const N: usize>(cores: [usize; N]) {
    let (cluster, single) = (Cluster::with_cores(cores, &[]), Node::with_cores(1));
    switch_on(&cluster);
    let lines = "FLUSHALL\nSET a 1\nGET a\nGET absent\nMSET b 2 c 3 d x\nMGET a b absent d\nINCR d\nINCR c\nLPUSH a 1
        RPUSH l 1 2 3\nLMOVE l m LEFT RIGHT\nLRANGE l 0 -1\nRENAME m n\nEXISTS l m n\nMSETNX a 1 z 1\nMSET a\nPING
        MULTI\nINCR a\nINCR d\nDEL b c\nEXEC\nMULTI\nGET a\nMGET b c\nEXEC\nMULTI\nEXEC\nMULTI\nNOSUCH\nEXEC
        WATCH a absent other\nMULTI\nINCR a\nINCR b\nEXEC\nWATCH a b\nSET b 7\nMULTI\nINCR a\nEXEC
        EVAL return{redis.call('INCR','u'),redis.call('INCR',KEYS[1])} 1 a\nSORT l BY w* GET o*\nBLPOP absent l 1
        SADD s 1 2\nSADD t 2 3\nSINTERSTORE both s t\nSMEMBERS both\nSET e 1 PXAT 1\nGET e\nSELECT 1\nGET a\nSET a 9
        MGET a b\nSELECT 0\nGET a\nPUBLISH news 1\nINCR a\nPUBLISH news 2\nPUBLISH news 3\nLPUSH a 1\nSPUBLISH news 4
        RPUSH p 1\nRENAME p q\nRENAME p r\nLMOVE q r LEFT LEFT\nCOPY r o\nBLPOP p q o r 1\nSINTER s t both
        WATCH x y z\nSET y 1\nDEL y\nMULTI\nINCR x\nINCR z\nEXEC\nWATCH x y z\nMULTI\nINCR x\nINCR z\nEXEC
        EVAL redis.call('SET','v',1);redis.call('LPUSH',KEYS[1],1) 1 a\nEVAL return(redis.call('DBSIZE')) 1 a\nGET v";
    let expected = send(&mut single.connect(), lines);
    for node in &cluster.nodes {
        let replies = send(&mut node.connect(), lines);
        for ((line, reply), expected) in lines.lines().zip(&replies).zip(&expected) {
            assert_eq!(reply, expected, "{line}");
        }
    }
}

#[test]
fn a_pipeline_gets_the_replies_of_a_single_node() {
    assert_same_replies(ONE_CORE);
}

#[test]
fn a_pipeline_gets_the_replies_of_a_single_node_on_several_cores() {
    assert_same_replies(UNEQUAL_CORES);
}

#[test]
fn a_pipeline_gets_the_replies_of_a_single_node_on_five_nodes() {
    assert_same_replies(FIVE_NODES);
}

fn assert_no_gaps<const N: usize>(cores: [usize; N]) {
    let cluster = Cluster::with_cores(cores, &[]);
    const SCRIPT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1 other";
    switch_on(&cluster);
    assert_eq!(cluster.ask(0, "SETRANGE long 40000 x"), Reply::Integer(40_001));
    let (is_done, mut taken) = (&AtomicBool::new(false), 0);
    let pushed: usize = std::thread::scope(|scope| {
        let push = |node: &Node| {
            let (client, mut pushed) = (&mut node.connect(), 0);
            while !is_done.load(Relaxed) {
                assert!(!send(client, "INCR count\nRPUSH queue job\nINCR again").iter().any(Reply::is_error));
                pushed += 1;
            }
            pushed
        };
        let (pushers, raise) =
            (Vec::from_iter(cluster.nodes.iter().map(|node| scope.spawn(move || push(node)))), RaiseOnDrop(is_done));
        let mut clients = Vec::from_iter(cluster.nodes.iter().map(Node::connect));
        for round in 0..300 {
            let replies = send(
                &mut clients[round % 3],
                "CLIENT CONSISTENCY default\nGET again\nLRANGE queue 0 -1\nDEL queue\nGET count",
            )
            .split_off(1);
            taken += replies[1].elements().len();
            assert_eq!([number(&replies[0]), number(&replies[3])], [taken as u64; 2]);
            let replies = send(&mut clients[round % 3], "GET again\nGET count");
            assert_eq!(replies[0], replies[1]);
            // A long reply would end a round of scripts.
            if round % 10 < 2 {
                let between = ["GET again\nGET long\nGET count", "MULTI\nGET again\nEXEC\nGET count"][round % 10];
                let replies = send(&mut clients[round % 3], &format!("{SCRIPT}\n{between}\n{SCRIPT}"));
                let again = if between.starts_with("MULTI") { &replies[3].elements()[0] } else { &replies[1] };
                assert_eq!(*again, replies[replies.len() - 2], "{between}");
            }
            // The next packet begins at a level that has no order.
            ask(&mut clients[round % 3], "CLIENT CONSISTENCY one");
        }
        drop(raise);
        pushers.into_iter().map(|pusher| pusher.join().unwrap()).sum()
    });
    assert_eq!(taken + cluster.ask(0, "LLEN queue").integer() as usize, pushed);
}

#[test]
fn no_other_client_comes_between_the_commands_of_a_packet() {
    assert_no_gaps(ONE_CORE);
}

#[test]
fn no_other_client_comes_between_the_commands_of_a_packet_on_several_cores() {
    assert_no_gaps(UNEQUAL_CORES);
}

#[test]
fn no_other_client_comes_between_the_commands_of_a_packet_on_five_nodes() {
    assert_no_gaps(FIVE_NODES);
}

fn assert_long_replies<const N: usize>(cores: [usize; N]) {
    let cluster = Cluster::with_cores(cores, &[]);
    let client = &mut cluster.nodes[(switch_on(&cluster) + 1) % 3].connect();
    let value = vec![b'v'; 1 << 20];
    for _ in 0..20 {
        client.call(&[b"RPUSH", &b"list"[..], &value]);
    }
    client.call(&[b"SET", &b"string"[..], &value]);
    let lines =
        format!("INCR n\nLRANGE list 0 -1\nINCR n\n{}LPOP list 19\nINCR n\nLLEN list", "GET string\n".repeat(40));
    let lengths = Vec::from_iter(send(client, &lines).iter().map(|reply| match reply {
        Reply::Integer(number) => *number as usize,
        Reply::Array(all) => all.iter().map(|it| it.bytes().len()).sum(),
        reply => reply.bytes().len(),
    }));
    assert_eq!(lengths, [&[1, 20 << 20, 2][..], &[1 << 20; 40], &[19 << 20, 3, 1]].concat());
}

#[test]
fn replies_that_no_run_can_take_still_come_whole_and_in_order() {
    assert_long_replies(ONE_CORE);
}

#[test]
fn replies_that_no_run_can_take_still_come_whole_and_in_order_on_several_cores() {
    assert_long_replies(UNEQUAL_CORES);
}

#[test]
fn replies_that_no_run_can_take_still_come_whole_and_in_order_on_five_nodes() {
    assert_long_replies(FIVE_NODES);
}

/// The connection's core has only some of the lists, and cannot foresee the replies for the others.
#[test]
fn a_long_reply_opens_no_gap() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    switch_on(&cluster);
    let (is_done, client) = (&AtomicBool::new(false), &mut cluster.nodes[2].connect());
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        for mut other in cluster.nodes.iter().map(Node::connect) {
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    send(&mut other, "INCR count\nINCR again");
                }
            });
        }
        for nth in 0..16 {
            let elements = 50 << (nth % 2 * 4);
            ask(client, &format!("RPUSH list{nth}{}", format!(" {}", "e".repeat(1000)).repeat(elements)));
            let replies = send(client, &format!("GET count\nLRANGE list{nth} 0 -1\nDEL list{nth}\nGET again"));
            assert_eq!((&replies[0], replies[1].elements().len()), (&replies[3], elements));
        }
    });
}

#[test]
fn a_long_read_of_a_document_lets_other_clients_run_and_a_short_one_opens_no_gap() {
    let cluster = Cluster::with_cores(ONE_CORE, &[]);
    let sequencer = &cluster.nodes[switch_on(&cluster)];
    let (is_done, client, mut other) = (&AtomicBool::new(false), &mut sequencer.connect(), sequencer.connect());
    for (key, items) in [("short", 30_000), ("long", 150_000)] {
        assert_eq!(ask(client, &format!("JSON.SET {key} $ [{}1]", "0,".repeat(items))), Reply::ok());
    }
    std::thread::scope(|scope| {
        let _done = RaiseOnDrop(is_done);
        scope.spawn(move || {
            while !is_done.load(Relaxed) {
                ask(&mut other, "INCR count");
            }
        });
        let mut has_gap = |key: &str, items: i64| {
            let replies = send(client, &format!("INCR count\nJSON.ARRINDEX {key} . 1\nINCR count"));
            assert_eq!(replies[1], Reply::Integer(items));
            replies[2].integer() > replies[0].integer() + 1
        };
        until("another client comes in between", || has_gap("long", 150_000).then_some(()));
        assert!((0..5).all(|_| !has_gap("short", 30_000)));
    });
}

/// Each script follows a chain of keys that it does not declare, moves money, and publishes the number of its transfer.
fn assert_lent_scripts<const N: usize>(cores: [usize; N]) {
    const TRANSFER: &str = "local to = redis.call('GET', redis.call('GET', KEYS[1] .. ':next') .. ':next')
        redis.call('HINCRBY', KEYS[1], 'money', -7) redis.call('HINCRBY', to, 'money', 7)
        local count = redis.call('RPUSH', 'transfers', to) redis.call('PUBLISH', 'news', count) return count";
    let cluster = Cluster::with_cores(cores, &[]);
    switch_on(&cluster);
    let (client, listener) = (&mut cluster.nodes[0].connect(), &mut cluster.nodes[1].connect());
    (0..20).for_each(|n| assert_eq!(ask(client, &format!("SET a{n}:next a{}", (n + 3) % 20)), Reply::ok()));
    ask(listener, "SUBSCRIBE news");
    std::thread::scope(|scope| {
        for (nth, mut client) in cluster.nodes.iter().cycle().take(6).map(Node::connect).enumerate() {
            scope.spawn(move || {
                let call = |n: usize| ["EVAL", TRANSFER, "1", &format!("a{}", (n * nth) % 20)].map(Vec::from).to_vec();
                for calls in Vec::from_iter((0..40).map(call)).chunks(4) {
                    assert!(client.pipeline(calls).iter().map(Reply::integer).is_sorted());
                    assert!(!send(&mut client, "MULTI\nHINCRBY a1 money 1\nHINCRBY a2 money -1\nEXEC")[3].is_error());
                }
            });
        }
    });
    (1..=240).for_each(|count| assert_eq!(number(&listener.receive().elements()[2]), count));
    let balances = send(client, &for_each(20, "HINCRBY a# money 0\n"));
    assert_eq!(balances.iter().map(Reply::integer).sum::<i64>(), 0);
    let counts = cluster.each(|client| text(&ask(client, "INFO stats")).contains("spanning_transactions:0\r"));
    assert_eq!(counts, [true; N]);
}

#[test]
fn scripts_over_several_cores_take_no_locks_and_publish_in_the_order_of_their_commits() {
    assert_lent_scripts(UNEQUAL_CORES);
}

#[test]
fn scripts_over_several_nodes_take_no_locks_and_publish_in_the_order_of_their_commits() {
    assert_lent_scripts(FIVE_NODES);
}

#[test]
fn work_that_is_too_long_or_too_large_for_lent_keys_still_runs_once() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    switch_on(&cluster);
    let client = &mut cluster.nodes[1].connect();
    let slow = "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end
        for _, key in ipairs(KEYS) do redis.call('INCR', key) end
        local began = now() repeat until now() > began + 150000 return redis.call('GET', KEYS[1])";
    assert_eq!(client.call(&["EVAL", slow, "4", "a", "b", "c", "d"]), Reply::bulk("1"));

    send(client, &(String::from_iter((0..40).map(|n| format!("SET link{n} link{}\n", n + 1))) + "SET link40 a"));
    let chain = "local key = KEYS[1] for _ = 0, 40 do key = redis.call('GET', key) end return redis.call('INCR', key)";
    assert_eq!(client.call(&["EVAL", chain, "1", "link0"]), Reply::Integer(2));

    ask(client, "SETRANGE large0 6000000 x");
    let renames = String::from_iter((0..8).map(|n| format!("INCR a\nRENAME large{n} large{}\n", n + 1)));
    assert_eq!(
        send(client, &format!("{renames}STRLEN large8\nGET a"))[16..],
        [Reply::Integer(6_000_001), Reply::bulk("10")]
    );
}

#[test]
fn the_messages_of_a_pipeline_keep_their_order_and_follow_its_earlier_writes() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    switch_on(&cluster);
    let [mut writer, mut listener, mut reader] = [0, 1, 2].map(|at| cluster.nodes[at].connect());
    ask(&mut listener, "SUBSCRIBE news");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The pop refuses its run, so the messages behind it are read again.
            let each = "INCR k#\nPUBLISH news k#\nGET k#\n";
            let lines = format!("{}BLPOP absent 0.01\n{}", for_each(300, each), for_each(300, &each.replace('k', "l")));
            let mut replies = send(&mut writer, &lines);
            replies.remove(900);
            assert!(replies.chunks(3).all(|it| it == [Reply::Integer(1), Reply::Integer(1), Reply::bulk("1")]));
        });
        for key in ["k", "l"].iter().flat_map(|stem| (0..300).map(move |n| format!("{stem}{n}"))) {
            assert_eq!(text(&listener.receive().elements()[2]), key);
            assert_eq!(reader.call(&["GET", &key]), Reply::bulk("1"), "{key}");
        }
    });
}

#[test]
fn a_waiting_reader_gets_an_entry_that_a_later_command_on_lent_keys_removes() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    switch_on(&cluster);
    let mut reader = cluster.nodes[0].connect();
    let reading = std::thread::spawn(move || ask(&mut reader, "XREAD BLOCK 0 STREAMS stream $"));
    let lines = format!("SET a 1\nSUNIONSTORE{}\nXADD stream 7-0 f v\nDEL stream", for_each(8, " set#"));
    // Nothing tells when its first attempt has ended.
    until("the reader has an entry", || {
        assert!(!send(&mut cluster.nodes[1].connect(), &lines).iter().any(Reply::is_error));
        reading.is_finished().then_some(())
    });
    assert_eq!(text(&reading.join().unwrap().elements()[0].elements()[1].elements()[0].elements()[0]), "7-0");
}

/// A run passes through one shard on its node, and the other shards there know nothing of it.
#[test]
fn wait_and_a_change_to_level_one_cover_all_shards_of_a_run() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    let node = &cluster.nodes[(switch_on(&cluster) + 1) % 3];
    let (client, begun) = (&mut node.connect(), || node.count("gridkv_cluster_operations_total"));
    for (round, lines) in
        ["WAIT 2 0", "MULTI\nCLIENT CONSISTENCY one\nEXEC", "CLIENT CONSISTENCY one"].iter().enumerate()
    {
        send(client, &format!("CLIENT CONSISTENCY default\n{}", for_each(100, &format!("SET k# {round}\n"))));
        let before = begun();
        assert!(!send(client, lines).iter().any(Reply::is_error));
        until("barriers have gone to many shards", || (begun() >= before + 10).then_some(()));
    }
    assert_eq!(send(client, &for_each(100, "GET k#\n")), vec![Reply::bulk("2"); 100]);
    assert_eq!(ask(client, "CLIENT CONSISTENCY"), Reply::bulk("one"));
}

#[test]
fn a_new_cluster_has_the_sequence_if_its_founder_asks_and_any_other_says_how_to_get_it() {
    let cluster = Cluster::of_three();
    sequencer_of(&Vec::from_iter(&cluster.nodes));
    cluster.nodes[1].admin(&["sequence", "off"]).success();
    cluster.until_all("the sequence is off", |status| status["sequence"].is_null());
    assert!(cluster.nodes[2].admin(&["status"]).success().contains("admin sequence on"));
}

#[test]
fn a_reply_that_a_count_makes_long_is_not_built_in_a_run() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients=32mb"]);
    let node = &cluster.nodes[switch_on(&cluster)];
    let client = &mut node.connect();
    client.call(&["SADD", "s", &"m".repeat(1000)]);
    let (before, replies) = (node.peak_memory(), send(client, "INCR n\nSRANDMEMBER s -200000\nINCR n"));
    assert_eq!([&replies[0], &replies[2]], [&Reply::Integer(1), &Reply::Integer(2)]);
    assert!(node.peak_memory() < before + (100 << 20), "{} bytes more", node.peak_memory() - before);
}

/// The other cores have run the commands behind the pop by the time that they hear of it.
#[test]
fn a_pop_that_finds_nothing_in_its_run_waits_and_holds_up_the_rest() {
    let cluster = Cluster::with_cores(UNEQUAL_CORES, &[]);
    switch_on(&cluster);
    let (client, counts) = (&mut cluster.nodes[0].connect(), for_each(12, "INCR n#\r\n"));
    client.send_raw(format!("{counts}BLPOP queue 0\r\n{counts}").as_bytes());
    (0..12).for_each(|_| assert_eq!(client.receive(), Reply::Integer(1)));
    until("the client waits", || text(&cluster.ask(0, "INFO clients")).contains("blocked_clients:1").then_some(()));
    assert!(cluster.ask(1, &format!("MGET{}", for_each(12, " n#"))).elements().iter().all(|it| number(it) == 1));
    cluster.ask(2, "RPUSH queue job");
    assert_eq!(client.receive().elements()[1], Reply::bulk("job"));
    (0..12).for_each(|_| assert_eq!(client.receive(), Reply::Integer(2)));
}

#[test]
fn a_full_core_of_the_sequencer_leaves_no_half_of_a_command_or_a_transaction() {
    let cluster = Cluster::with_cores([2; 3], &["--maxmemory=4mb"]);
    switch_on(&cluster);
    let (client, value, mut refusals) = (&mut cluster.nodes[0].connect(), "v".repeat(4000), 0);
    for round in 0..5000 {
        let write = match round % 2 {
            0 => format!("MSET{}", for_each(8, &format!(" {round}:# {value}"))),
            _ => format!("MULTI\n{}EXEC", for_each(8, &format!("SET {round}:# {value}\n"))),
        };
        let mut replies = send(client, &format!("{write}\nEXISTS{}", for_each(8, &format!(" {round}:#"))));
        let (found, is_refused) = (replies.pop().unwrap(), replies.iter().any(Reply::is_error));
        assert_eq!(found, Reply::Integer(if is_refused { 0 } else { 8 }), "{replies:?}");
        refusals += usize::from(is_refused);
        if refusals == 20 {
            return;
        }
    }
    panic!("the memory has no limit");
}

/// One command for each type, on keys of many shards. Each counts the packets.
pub(crate) const COUNTS: &str =
    "INCR a\nINCR b\nRPUSH list 1\nHINCRBY hash f 1\nAPPEND text x\nINCR c\nRPUSH other 1\nINCR d";
const READ_COUNTS: &str = "GET a\nGET b\nLLEN list\nHGET hash f\nSTRLEN text\nGET c\nLLEN other\nGET d";

/// The number of packets whose changes a node shows, all of which must be whole.
pub(crate) fn whole_packets(node: &Node) -> u64 {
    let replies = until("the keys are served", || {
        Some(send(&mut node.connect(), READ_COUNTS)).filter(|replies| !replies.iter().any(Reply::is_error))
    });
    let count = |reply: &Reply| if let Reply::Integer(count) = reply { *count as u64 } else { number(reply) };
    assert!(replies.iter().all(|reply| count(reply) == count(&replies[0])), "{replies:?}");
    count(&replies[0])
}

/// Sends packets through all nodes while `meanwhile` runs, which ends the nodes. Returns how many were answered.
fn count_until_killed(cluster: &Cluster, meanwhile: impl FnOnce(&dyn Fn())) -> u64 {
    let (done, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let packet: &[u8] = &Vec::from_iter(commands(COUNTS).iter().flat_map(|words| encode(words)));
    std::thread::scope(|scope| {
        let _stop = RaiseOnDrop(is_over);
        for mut client in cluster.nodes.iter().cycle().take(9).map(Node::connect) {
            scope.spawn(move || {
                while !is_over.load(Relaxed)
                    && client.socket().write_all(packet).is_ok()
                    && (0..8).all(|_| client.try_receive().is_some_and(|reply| !reply.is_error()))
                {
                    done.fetch_add(1, Relaxed);
                }
            });
        }
        meanwhile(&|| {
            let before = done.load(Relaxed);
            until("packets are answered", || (done.load(Relaxed) > before + 60).then_some(()));
        });
        cluster.nodes.iter().for_each(|node| node.signal(libc::SIGKILL));
    });
    done.load(Relaxed)
}

fn on_disk(nodes: usize, flags: &[&str]) -> Cluster {
    let with_cores = |at: usize| ["--oversubscribe", "--cores", ["2", "3", "2", "1"][at]];
    let plan = Cluster::plan(nodes, flags).seeds(Seeds::Others);
    let cluster = plan.each_member(|at, member| member.patient().on_own_host().with(&with_cores(at))).start();
    switch_on(&cluster);
    cluster
}

/// The second start reads what the first one has written about the parts that it has withheld.
#[test]
fn kills_of_all_nodes_on_disk_lose_no_answered_packet_and_tear_none() {
    for (nodes, backend) in [(3, "file"), (3, "tiered"), (4, "file")] {
        let flags = ["--backend", backend, "--fsync", "always", "--maxmemory=16mb"];
        let (mut cluster, mut before) = (on_disk(nodes, &flags), 0);
        for round in 0..3 {
            let answered = count_until_killed(&cluster, |go_on| {
                go_on();
                cluster.nodes.iter().filter(|_| round == 1).for_each(|node| _ = ask(&mut node.connect(), "BGSAVE"));
                go_on();
            });
            cluster.nodes.iter_mut().for_each(|node| _ = node.wait());
            (0..nodes).for_each(|at| cluster.nodes[at] = cluster.begin(at));
            cluster.nodes.iter_mut().for_each(Node::until_ready);
            sequencer_of(&Vec::from_iter(&cluster.nodes));
            let found = whole_packets(&cluster.nodes[round]);
            assert!((before + answered..=before + answered + 9).contains(&found), "{before} + {answered}: {found}");
            before = found;
        }
    }
}

#[test]
fn an_import_of_a_moment_or_of_the_directories_of_killed_nodes_has_whole_packets() {
    assert_whole_imports(3);
}

#[test]
fn an_import_from_more_nodes_than_copies_has_whole_packets() {
    assert_whole_imports(4);
}

fn assert_whole_imports(nodes: usize) {
    let (mut cluster, mut moments, mut backups) = (on_disk(nodes, &["--backend", "file"]), Vec::new(), Vec::new());
    let answered = count_until_killed(&cluster, |go_on| {
        for _ in 0..8 {
            go_on();
            moments.push(humantime::format_rfc3339_millis(SystemTime::now()).to_string());
        }
        go_on();
        backups.extend(["a", "b", "c", "d"].map(|name| gather(&cluster.nodes[0], name)));
        go_on();
    });
    cluster.nodes.iter_mut().for_each(|node| _ = node.wait());
    let imported = |source: &[&str]| {
        let node = Node::with_cores(1);
        succeeds(&[&["import"], source, &["--into", &node.resp.to_string()]].concat());
        whole_packets(&node)
    };
    let parts = backups[0].at("");
    assert!(std::fs::read_dir(&parts).unwrap().count() > 1, "the backup is on one disk");
    let mut counts = Vec::from_iter(moments.iter().map(|moment| imported(&[&parts, "--until", moment])));
    counts.extend(backups.iter().map(|it| it.at("")).chain([cluster.folder.at("")]).map(|it| imported(&[&it])));
    assert!(counts.is_sorted() && counts[0] < counts[7] && counts[12] >= answered, "{counts:?}, {answered}");
}

/// The cluster is back after the first reply, so it could run the rest.
#[test]
fn no_write_runs_behind_a_command_of_its_pipeline_that_the_cluster_has_failed() {
    let cluster = Cluster::of_three_with(&["--cluster-timeout", "300ms"]);
    let sequencer = sequencer_of(&Vec::from_iter(&cluster.nodes));
    let signal = |signal| (0..3).filter(|at| *at != sequencer).for_each(|at| cluster.nodes[at].signal(signal));
    let script = "EVAL redis.call('RPUSH',KEYS[1],1)redis.call('RPUSH',KEYS[2],1) 2 late other\n";
    let rest = format!("{script}RPUSH late 1\nPUBLISH news 1\nSET late 1\nMULTI\nRPUSH late 1\nEXEC\n{script}");
    for first in ["SET a 1\nSET b 1\nPUBLISH news 1\n", "EVAL redis.call('SET','a',1) 1 b\n"] {
        let (client, lines) = (&mut cluster.nodes[sequencer].connect(), commands(&format!("{first}{rest}")));
        until("the cluster takes writes", || (ask(client, "MSET a 0 b 0") == Reply::ok()).then_some(()));
        signal(libc::SIGSTOP);
        client.send_raw(&Vec::from_iter(lines.iter().flat_map(|words| encode(words))));
        assert!(client.receive().is_error());
        signal(libc::SIGCONT);
        for (before, words) in lines.iter().zip(&lines[1..]) {
            let (reply, is_queued) = (client.receive(), words[0] == b"MULTI" || before[0] == b"MULTI");
            assert_eq!(reply.is_error(), !is_queued, "{reply:?}");
            assert!(words[0] != b"EXEC" || text(&reply).starts_with("TRYAGAIN"), "{reply:?}");
        }
        until("the next pipeline runs", || {
            send(client, "SET a 2\nSET b 2").iter().all(|it| !it.is_error()).then_some(())
        });
    }
}

/// The pipeline is far longer than a node keeps, and the cluster is back after the first error.
#[test]
fn a_bulk_load_that_meets_an_outage_leaves_only_its_beginning() {
    const ITEMS: usize = 20_000;
    let cluster = Cluster::of_three_with(&["--cluster-timeout", "300ms"]);
    let sequencer = sequencer_of(&Vec::from_iter(&cluster.nodes));
    let signal = |signal| (0..3).filter(|at| *at != sequencer).for_each(|at| cluster.nodes[at].signal(signal));
    let client = &mut cluster.nodes[sequencer].connect();
    until("the cluster takes writes", || (ask(client, "SET a 0") == Reply::ok()).then_some(()));
    let socket = TcpStream::connect(cluster.nodes[sequencer].resp).unwrap();
    let mut replies = BufReader::new(&socket).lines().map_while(Result::ok);
    let push = |n: usize| format!("RPUSH items {n:0100}\r\n");
    signal(libc::SIGSTOP);
    std::thread::scope(|scope| {
        scope.spawn(|| (&socket).write_all(String::from_iter((0..ITEMS).map(push)).as_bytes()));
        assert!(replies.next().unwrap().starts_with('-'));
        signal(libc::SIGCONT);
        assert!(replies.by_ref().take(ITEMS - 1).all(|reply| reply.starts_with('-')));
    });
    until("the cluster takes writes again", || (ask(client, "SET a 1") == Reply::ok()).then_some(()));
    // The network has held the rest back until now.
    _ = (&socket).write_all(push(ITEMS).as_bytes());
    assert_eq!(replies.next(), None);
    let items = ask(client, "LRANGE items 0 -1");
    assert!(items.elements().iter().enumerate().all(|(n, item)| text(item).parse() == Ok(n)));
}

#[test]
fn the_error_of_a_script_stops_no_write_of_its_pipeline() {
    let cluster = Cluster::of_three_with(&[]);
    for (node, code) in cluster.nodes.iter().zip(["UNKNOWN", "CLUSTERDOWN", "CLOCK"]) {
        let (client, script) = (&mut node.connect(), format!("EVAL return{{err=ARGV[1]}} 1 job {code}\n"));
        let replies = send(client, &format!("{script}SET a 1\n{script}EVAL redis.call('DEL','a') 1 a\nMSET b 1 c 1"));
        let failed = Reply::Error(code.into());
        assert_eq!(replies, [failed.clone(), Reply::ok(), failed, Reply::Null, Reply::ok()]);
    }
}

/// Its commands go to the cores of the sequencer one by one. An array of errors would say that it has run.
#[test]
fn a_transaction_that_the_cluster_has_failed_gets_one_error_and_ends_the_writes_of_its_pipeline() {
    let cluster = Cluster::with_cores([2; 3], &["--cluster-timeout", "300ms"]);
    let sequencer = switch_on(&cluster);
    let signal = |signal| (0..3).filter(|at| *at != sequencer).for_each(|at| cluster.nodes[at].signal(signal));
    let mset = format!("MSET{}\n", for_each(16, " key# 1"));
    for steps in [for_each(16, "INCR key#\n"), mset.clone()] {
        let client = &mut cluster.nodes[sequencer].connect();
        until("the cluster takes writes", || (ask(client, mset.trim()) == Reply::ok()).then_some(()));
        signal(libc::SIGSTOP);
        let transaction = format!("MULTI\n{steps}EXEC\n");
        let replies =
            send(client, &format!("{transaction}ECHO between\n{transaction}EVAL redis.call('SET','a',1) 1 a"));
        signal(libc::SIGCONT);
        let (half, [.., second, script]) = (replies.len() / 2, &replies[..]) else { unreachable!() };
        assert!(replies[half - 2].is_error() && second.is_error(), "{replies:?}");
        assert_eq!(replies[half - 1], Reply::bulk("between"));
        assert!(text(script).contains("an earlier command of this pipeline"), "{script:?}");
    }
}

fn assert_failover<const N: usize>(cores: [usize; N]) {
    let cluster = Cluster::with_cores(cores, &[]);
    let sequencer = switch_on(&cluster);
    let others = Vec::from_iter((0..N).filter(|at| *at != sequencer).map(|at| &cluster.nodes[at]));
    let is_done = &AtomicBool::new(false);
    let counted = |at_least: u64| {
        let client = &mut others[0].connect();
        until("the writers go on", || {
            let reply = Some(ask(client, "GET a")).filter(|reply| !reply.is_error())?;
            Some(number(&reply)).filter(|count| *count >= at_least)
        })
    };
    let done: u64 = std::thread::scope(|scope| {
        let write = |node: &Node| {
            let (client, mut done) = (&mut node.connect(), 0);
            while !is_done.load(Relaxed) {
                let replies = send(client, "INCR a\nINCR b\nINCR c\nINCR d");
                assert!(replies.iter().all(|reply| *reply == replies[0] && !reply.is_error()), "{replies:?}");
                done += 1;
            }
            done
        };
        let writers = Vec::from_iter((0..6).map(|nth| others[nth % 2]).map(|node| scope.spawn(move || write(node))));
        let raise = RaiseOnDrop(is_done);
        counted(500);
        cluster.nodes[sequencer].signal(libc::SIGKILL);
        sequencer_of(&others);
        counted(counted(0) + 500);
        drop(raise);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    let counts = ask(&mut others[1].connect(), "MGET a b c d");
    assert_eq!(Vec::from_iter(counts.elements().iter().map(number)), [done; 4]);
}

#[test]
fn a_kill_of_the_sequencer_loses_no_reply_and_runs_nothing_twice() {
    assert_failover(ONE_CORE);
}

#[test]
fn a_kill_of_the_sequencer_loses_no_reply_and_runs_nothing_twice_on_several_cores() {
    assert_failover(UNEQUAL_CORES);
}

#[test]
fn a_kill_of_the_sequencer_loses_no_reply_and_runs_nothing_twice_on_five_nodes() {
    assert_failover(FIVE_NODES);
}

#[test]
fn operators_and_sentinel_clients_are_shown_the_sequencer_and_cluster_clients_all_nodes() {
    let mut cluster = Cluster::restartable(3, &["--server-mode=auto"]);
    // After its restart another node is the sequencer, and yet another one may have run longest.
    let first = switch_on(&cluster);
    cluster.kill(first);
    cluster.start_again(first);
    cluster.until_whole();
    let at = sequencer_of(&Vec::from_iter(&cluster.nodes));
    let (sequencer, other) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    cluster.run(at, "MSET a 1 b 2 c 3 d 4");
    assert_eq!(sequencer.count("gridkv_cluster_sequence_requests_total"), 1);
    assert_eq!([sequencer, other].map(|node| node.count("gridkv_cluster_sequencer")), [1, 0]);
    assert_eq!(other.count("gridkv_cluster_sequencer_missing"), 0);
    assert!(sequencer.admin(&["status"]).success().contains("this node; 0 batches await their commit"));
    let port = |node: &Node| node.resp.port();
    until("Sentinel names the sequencer", || {
        let named = ask(&mut other.connect(), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        (text(&named.elements()[1]) == port(sequencer).to_string()).then_some(())
    });
    let slots = ask(&mut other.connect(), "CLUSTER SLOTS");
    let named = Vec::from_iter(slots.elements().iter().map(|range| range.elements()[2].elements()[1].integer()));
    assert!(cluster.nodes.iter().all(|node| named.contains(&port(node).into())), "{slots:?}");
}

#[test]
fn switching_off_spreads_the_primaries_again() {
    let cluster = Cluster::of_three();
    let sequencer = switch_on(&cluster);
    cluster.run(sequencer, "MSET a 1 b 2 c 3");
    cluster.run(1, "CLUSTER GRIDKV SEQUENCE OFF");
    cluster.until_all("each node has primaries", |status| {
        status["sequence"].is_null() && status["lag"]["primary_of"].as_u64() > Some(0)
    });
    assert_eq!(cluster.each(|client| ask(client, "EXISTS a b c").integer()), [3; 3]);
}

//! A cluster whose operator has chosen the sequence: order, replies, limits, and what a failover leaves.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, RaiseOnDrop, until};

/// Switches a cluster to the sequence. Returns the index of the sequencer, once all nodes know it.
pub(crate) fn switch_on(cluster: &Cluster) -> usize {
    cluster.until_whole();
    cluster.run(0, "CLUSTER GRIDKV SEQUENCE ON");
    sequencer_of(&Vec::from_iter(&cluster.nodes))
}

fn sequencer_of(nodes: &[&Node]) -> usize {
    until("all nodes know the sequencer", || {
        let all = Vec::from_iter(nodes.iter().map(|node| node.status()));
        let agree = all.iter().all(|status| status["sequence"] == all[0]["sequence"]);
        all.iter().position(|status| agree && status["me"] == status["sequence"]["sequencer"])
    })
}

fn commands(lines: &str) -> Vec<Vec<Vec<u8>>> {
    lines.lines().map(|line| line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()).collect()
}

fn send(client: &mut Client, lines: &str) -> Vec<Reply> {
    client.pipeline(&commands(lines))
}

fn number(reply: &Reply) -> u64 {
    if *reply == Reply::Null { 0 } else { text(reply).parse().unwrap() }
}

#[test]
fn a_pipeline_gets_the_replies_of_a_single_node() {
    let (cluster, single) = (Cluster::of_three(), Node::with_cores(1));
    switch_on(&cluster);
    let lines = "FLUSHALL\nSET a 1\nGET a\nGET absent\nMSET b 2 c 3 d x\nMGET a b absent d\nINCR d\nINCR c\nLPUSH a 1
        RPUSH l 1 2 3\nLMOVE l m LEFT RIGHT\nLRANGE l 0 -1\nRENAME m n\nEXISTS l m n\nMSETNX a 1 z 1\nMSET a\nPING
        MULTI\nINCR a\nINCR d\nDEL b c\nEXEC\nMULTI\nGET a\nMGET b c\nEXEC\nMULTI\nEXEC\nMULTI\nNOSUCH\nEXEC
        WATCH a absent other\nMULTI\nINCR a\nINCR b\nEXEC\nWATCH a b\nSET b 7\nMULTI\nINCR a\nEXEC
        EVAL return{redis.call('INCR','u'),redis.call('INCR',KEYS[1])} 1 a\nSORT l BY w* GET o*\nBLPOP absent l 1
        SADD s 1 2\nSADD t 2 3\nSINTERSTORE both s t\nSMEMBERS both\nSET e 1 PXAT 1\nGET e\nSELECT 1\nGET a\nSET a 9
        MGET a b\nSELECT 0\nGET a";
    let expected = send(&mut single.connect(), lines);
    for node in &cluster.nodes {
        let replies = send(&mut node.connect(), lines);
        for ((line, reply), expected) in lines.lines().zip(&replies).zip(&expected) {
            assert_eq!(reply, expected, "{line}");
        }
    }
}

#[test]
fn no_other_client_comes_between_the_commands_of_a_packet() {
    let cluster = Cluster::of_three();
    switch_on(&cluster);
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
            // The next packet begins at a level that has no order.
            ask(&mut clients[round % 3], "CLIENT CONSISTENCY one");
        }
        drop(raise);
        pushers.into_iter().map(|pusher| pusher.join().unwrap()).sum()
    });
    assert_eq!(taken + cluster.ask(0, "LLEN queue").integer() as usize, pushed);
}

#[test]
fn replies_that_no_run_can_take_still_come_whole_and_in_order() {
    let cluster = Cluster::of_three();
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
fn a_reply_that_a_count_makes_long_is_not_built_in_a_run() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients=32mb"]);
    let node = &cluster.nodes[switch_on(&cluster)];
    let client = &mut node.connect();
    client.call(&["SADD", "s", &"m".repeat(1000)]);
    let (before, replies) = (node.peak_memory(), send(client, "INCR n\nSRANDMEMBER s -200000\nINCR n"));
    assert_eq!([&replies[0], &replies[2]], [&Reply::Integer(1), &Reply::Integer(2)]);
    assert!(node.peak_memory() < before + (100 << 20), "{} bytes more", node.peak_memory() - before);
}

#[test]
fn a_pop_that_finds_nothing_in_its_run_waits_and_holds_up_the_rest() {
    let cluster = Cluster::of_three();
    switch_on(&cluster);
    let client = &mut cluster.nodes[0].connect();
    client.send_raw(b"INCR n\r\nBLPOP queue 0\r\nINCR n\r\n");
    assert_eq!(client.receive(), Reply::Integer(1));
    until("the client waits", || text(&cluster.ask(0, "INFO clients")).contains("blocked_clients:1").then_some(()));
    assert_eq!(number(&cluster.ask(1, "GET n")), 1);
    cluster.ask(2, "RPUSH queue job");
    assert_eq!([client.receive().elements()[1].clone(), client.receive()], [Reply::bulk("job"), Reply::Integer(2)]);
}

#[test]
fn a_kill_of_the_sequencer_loses_no_reply_and_runs_nothing_twice() {
    let cluster = Cluster::of_three();
    let sequencer = switch_on(&cluster);
    let others = Vec::from_iter((0..3).filter(|at| *at != sequencer).map(|at| &cluster.nodes[at]));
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

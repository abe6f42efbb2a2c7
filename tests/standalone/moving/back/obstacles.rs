//! The export gets past swapped databases, a small target, a frozen node and its own restarts, and names a
//! wrong clock.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

fn put(server: &mut Client, prefix: &str, count: usize) {
    let set = |nth| ["SET".into(), format!("{prefix}{nth}"), "v".repeat(10_000)].map(String::into_bytes).into();
    assert!(server.pipeline(&Vec::from_iter((0..count).map(set))).iter().all(|reply| *reply == Reply::ok()));
}

#[test]
#[ignore = "needs redis-server"]
fn a_swap_that_resets_the_feed_is_no_loss_of_data() {
    let (node, server) = (Node::start(&["--cores", "1", "--backlog-size", "1mb"]), RedisServer::start(&[]));
    put(&mut node.connect(), "k", 400);
    let running = exporter(node.resp, server.address, &[]);
    until_said(&running, "following");
    run_all(&mut node.connect(), "SWAPDB 0 1");
    until_said(&running, "the feed was reset");
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs redis-server"]
fn a_target_needs_no_room_for_old_and_new_keys_nor_for_an_item_that_is_deleted() {
    let server = RedisServer::start(&["--maxmemory", "12mb", "--proto-max-bulk-len", "1mb"]);
    let node = Node::with_cores(1);
    let (source, target) = (&mut node.connect(), &mut server.connect());
    put(source, "new", 650);
    put(target, "old", 650);
    let running = exporter(node.resp, server.address, &["--replace"]);
    until_said(&running, "following");
    drop(running);
    run_all(source, &format!("RPUSH list a {}|RPOP list", "v".repeat(2 << 20)));
    assert_ends(exporter(node.resp, server.address, &["--finish"]), 0, "finished");
    assert_same(&node, &server);
}

#[test]
#[ignore = "needs redis-server"]
fn an_export_that_restarts_does_not_take_over_from_one_that_finishes() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    // The target refuses this library, so that the switch is not safe yet.
    load(&mut node.connect(), "luau", "if true then 1 else 2");
    let finishing = exporter(node.resp, server.address, &["--finish"]);
    until_said(&finishing, "incomplete");
    assert_ends(exporter(node.resp, server.address, &[]), 1, "another export is finishing");
    run_all(&mut node.connect(), "FUNCTION FLUSH");
    assert_ends(finishing, 0, "finished");
}

#[test]
#[ignore = "needs redis-server"]
fn the_export_leaves_a_frozen_node_long_before_its_usual_timeout() {
    let (cluster, server) = (Cluster::restartable(3, &["--shards", "32"]), RedisServer::start(&[]));
    cluster.until_whole();
    let running = exporter(cluster.nodes[0].resp, server.address, &[]);
    until_said(&running, "following");
    let began = std::time::Instant::now();
    cluster.nodes[0].signal(libc::SIGSTOP);
    until_reply(&mut cluster.nodes[1].connect(), "SET k v", Reply::ok());
    until_reply(&mut server.connect(), "GET k", Reply::bulk("v"));
    assert!(began.elapsed().as_secs() < 30, "{}", running.output());
}

/// Passes one connection on, and shows the server's clock 1,000,000,000 s ahead.
fn relay_with_another_clock(listener: &TcpListener, server: SocketAddr) {
    let (mut client, mut server) = (listener.accept().unwrap().0, TcpStream::connect(server).unwrap());
    let (mut requests, replies) = (client.try_clone().unwrap(), BufReader::new(server.try_clone().unwrap()));
    std::thread::spawn(move || std::io::copy(&mut requests, &mut server));
    client.set_nodelay(true).unwrap();
    for mut line in replies.split(b'\n').map_while(Result::ok) {
        if line.starts_with(b"server_time_usec:") {
            line["server_time_usec:".len()] += 1;
        }
        line.push(b'\n');
        _ = client.write_all(&line);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn the_export_warns_if_the_clock_of_the_target_is_ahead() {
    let (node, server) = (Node::with_cores(1), RedisServer::start(&[]));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (relay, address) = (listener.local_addr().unwrap(), server.address);
    std::thread::spawn(move || relay_with_another_clock(&listener, address));
    until_said(&exporter(node.resp, relay, &[]), "1000000000 s ahead of that of");
    let direct = exporter(node.resp, address, &[]);
    until_said(&direct, "following");
    assert!(!direct.output().contains("clock"));
}

//! A subscriber gets each message that is committed after it has subscribed, or its connection ends.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::network::Network;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, RaiseOnDrop, until};

/// Sends commands that are separated by `|` at once. Returns their number.
fn send(client: &mut Client, lines: &str) -> usize {
    client.send_raw(&Vec::from_iter(lines.split('|').flat_map(|line| encode(&Vec::from_iter(line.split(' '))))));
    lines.split('|').count()
}

fn subscriber(node: &Node, line: &str) -> Client {
    let mut client = node.connect();
    assert!(!ask(&mut client, line).is_error(), "{line}");
    client
}

fn hear(client: &mut Client) -> String {
    text(client.receive().elements().last().unwrap())
}

fn dropped(node: &Node) -> u64 {
    let info = text(&ask(&mut node.connect(), "INFO stats"));
    info.lines().find_map(|line| line.strip_prefix("pubsub_dropped_messages:")).unwrap().parse().unwrap()
}

fn networked() -> (Cluster, Network) {
    let plan = Cluster::plan(3, &["--notify-keyspace-events", "K$"]);
    let network = Network::between(plan.members.iter().map(|member| member.peer.parse().unwrap()).collect());
    let cluster = plan.each_member(|at, it| it.patient().with(&["--advertise", &network.advertised[at]])).start();
    cluster.until_whole();
    (cluster, network)
}

/// Ways to subscribe for the result `@`, and to store and announce it.
const JOBS: [(&str, &str); 5] = [
    ("SUBSCRIBE @", "MULTI|SET @ 1|SREM running @|INCR finished|PUBLISH @ set|EXEC"),
    ("SSUBSCRIBE @", "MULTI|SET @ 1|SPUBLISH @ set|EXEC"),
    ("PSUBSCRIBE @*", "EVAL redis.call('SET',KEYS[1],1)redis.call('PUBLISH',KEYS[1],'set') 1 @"),
    ("SUBSCRIBE @", "EVAL redis.call('MSET',KEYS[1],1,KEYS[2],1)redis.call('PUBLISH',KEYS[1],'set') 2 @ last"),
    ("SUBSCRIBE __keyspace@0__:@", "SET @ 1"),
];

fn wait_for_results(nodes: &[Node]) {
    let pair = |nth: usize, (subscribe, finish): (&str, &str)| {
        let (mut worker, node) = (nodes[nth % nodes.len()].connect(), &nodes[nth / 2 % nodes.len()]);
        let mut reader = node.connect();
        for job in 0..10 {
            let (key, mut waiter) = (format!("result:{nth}:{job:02}"), node.connect());
            let (head, tail) = subscribe.rsplit_once('@').unwrap();
            ask(&mut reader, &format!("DEL {key}"));
            let commands = send(&mut worker, &finish.replace('@', &key));
            ask(&mut waiter, &format!("{head}{key}{tail}"));
            if reader.call(&["EXISTS", &key]) == Reply::Integer(0) {
                assert_eq!(hear(&mut waiter), "set", "{finish}");
            }
            (0..commands).for_each(|_| assert!(!worker.receive().is_error(), "{finish}"));
        }
    };
    for job in JOBS {
        thread::scope(|scope| (0..6).for_each(|nth| _ = scope.spawn(move || pair(nth, job))));
    }
}

#[test]
fn a_client_that_subscribes_and_finds_no_result_gets_its_message_in_a_cluster() {
    wait_for_results(&Cluster::with_cores([2, 1, 1], &["--notify-keyspace-events", "K$"]).nodes);
}

#[test]
fn a_client_that_subscribes_and_finds_no_result_gets_its_message_on_four_cores() {
    wait_for_results(&[Node::start(&["--cores", "4", "--oversubscribe", "--notify-keyspace-events", "K$"])]);
}

#[test]
fn a_broken_link_disconnects_the_subscribers_whose_messages_it_loses() {
    let (cluster, network) = networked();
    let lines = ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE sport", "SUBSCRIBE sport"];
    let [news, pattern, sharded, mut spared] = lines.map(|line| subscriber(&cluster.nodes[0], line));
    let mut elsewhere = subscriber(&cluster.nodes[2], "SUBSCRIBE news");
    network.cut(0, 1);
    // The publisher's node does not know of the cut yet, and never hears of the next subscriber.
    assert_eq!(cluster.ask(1, "PUBLISH news a"), Reply::Integer(3));
    let late = subscriber(&cluster.nodes[0], "SUBSCRIBE late");
    for line in ["SPUBLISH sport b", "PUBLISH unheard c", "PUBLISH late d"] {
        assert!(!cluster.ask(1, line).is_error());
    }
    assert_eq!([news, pattern, sharded, late].map(|mut client| client.try_receive()), [None, None, None, None]);
    assert_eq!((hear(&mut elsewhere).as_str(), dropped(&cluster.nodes[0])), ("a", 3));

    until("the setting changes", || {
        (cluster.ask(0, "CONFIG SET pubsub-disconnect-on-loss no") == Reply::ok()).then_some(())
    });
    cluster.ask(1, "PUBLISH sport e");
    until("the loss is counted", || (dropped(&cluster.nodes[0]) == 4).then_some(()));
    cluster.ask(2, "PUBLISH sport f");
    assert_eq!(hear(&mut spared), "f");
}

#[test]
fn a_writer_does_not_wait_for_a_message_behind_a_broken_link() {
    let (cluster, network) = networked();
    let mut news = subscriber(&cluster.nodes[2], "SUBSCRIBE news");
    network.cut(0, 1);
    for node in &cluster.nodes[..2] {
        until("both ends have given up their primaries", || {
            let members: Vec<serde_json::Value> =
                serde_json::from_slice(ask(&mut node.connect(), "CLUSTER GRIDKV MEMBERS").bytes()).unwrap();
            members[..2].iter().all(|member| member["orders"] == 0).then_some(())
        });
        // This ends when the node has given the link up.
        subscriber(node, "SUBSCRIBE other");
    }
    let mut clients = [0, 1].map(|at| cluster.nodes[at].connect());
    let mut count = 0;
    // Each wait for a name that does not come takes 250 ms at least.
    until("a script that follows one of the other end gets its reply at once", || {
        count += 1;
        let began = Instant::now();
        ask(&mut clients[count % 2], "EVAL redis.call('PUBLISH','news',redis.call('INCR',KEYS[1])) 1 k");
        let took = began.elapsed();
        assert_eq!(hear(&mut news), count.to_string());
        (count > 4 && took < Duration::from_millis(240)).then_some(())
    });
}

#[test]
fn a_restart_loses_no_message_and_a_death_disconnects_nobody() {
    let mut cluster = Cluster::restartable(3, &[]);
    let mut news = subscriber(&cluster.nodes[0], "SUBSCRIBE news");
    let (mut publisher, sent, is_over) = (cluster.nodes[1].connect(), AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _over = RaiseOnDrop(&is_over);
        let listening = scope.spawn(|| std::iter::repeat_with(|| hear(&mut news)).take_while(|it| it != "end").count());
        let publishing = scope.spawn(|| {
            let body = "x".repeat(20_000);
            while !is_over.load(Relaxed) && publisher.try_call(&["PUBLISH", "news", &body]).is_some() {
                sent.fetch_add(1, Relaxed);
            }
        });
        until("messages flow", || (sent.load(Relaxed) > 10).then_some(()));
        cluster.end(1, libc::SIGTERM);
        publishing.join().unwrap();
        assert_eq!(ask(&mut cluster.restart(1), "PUBLISH news end"), Reply::Integer(1));
        assert!(listening.join().unwrap() >= sent.load(Relaxed));
    });

    let _doomed = subscriber(&cluster.nodes[2], "SUBSCRIBE news");
    cluster.until_whole();
    cluster.kill(2);
    cluster.ask(1, "PUBLISH news meanwhile");
    assert_eq!(hear(&mut news), "meanwhile");
    assert_eq!(ask(&mut cluster.restart(2), "PUBLISH news back"), Reply::Integer(1));
    assert_eq!(hear(&mut news), "back");
    assert_eq!(cluster.nodes.iter().map(dropped).sum::<u64>(), 0);
}

//! A cluster of real processes. Acknowledged writes survive the death of any node; a side without a majority
//! returns errors.
//!
//! Longer and under load: `gridkv-bench chaos`.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::resp::{Client, Reply};
use crate::support::{self, Member, Node, until};
use serde_json::Value;

const SHARDS: &str = "32";
const KEYS: usize = 300;

fn member() -> Member {
    Member::new(&[]).on_own_host()
}

/// Three nodes with all copies of their shards.
fn three() -> ([Member; 3], [Node; 3]) {
    three_with(&[])
}

/// The same, with these flags for the node that founds the cluster.
fn three_with(flags: &[&str]) -> ([Member; 3], [Node; 3]) {
    let places = [member(), member(), member()];
    let mut first = places[0].with(flags).begin(&[]);
    first.until_ready();
    let second = places[1].start(&[&places[0]]);
    let third = places[2].start(&[&places[0], &places[1]]);
    let nodes = [first, second, third];
    nodes.iter().for_each(|node| whole(node, 3));
    (places, nodes)
}

/// Number of copies on a node, and how many of them are being filled.
fn copies(node: &Node) -> (u64, u64) {
    let me = node.membership();
    (me["shards"].as_u64().expect("a number"), me["filling"].as_u64().expect("a number"))
}

/// Waits until a node sees `count` nodes with all copies that they should have.
fn whole(node: &Node, count: usize) {
    until("every shard has its copies", || {
        let status = node.try_status()?;
        let all = status["members"]["alive"] == count && status["members"]["present"] == count;
        let none = |what: &str| status["shards"][what] == 0;
        (all && none("degraded") && none("filling") && none("moving")).then_some(())
    });
}

fn set(client: &mut Client, key: usize, value: &str) {
    assert_eq!(client.call(&["SET", &format!("key:{key}"), value]), Reply::ok());
}

fn assert_holds(node: &Node, value: &str) {
    let mut client = node.connect();
    for key in 0..KEYS {
        assert_eq!(client.call(&["GET", &format!("key:{key}")]), Reply::bulk(value), "key:{key}");
    }
}

#[test]
fn clients_are_told_the_address_that_is_advertised() {
    let place = member();
    let node =
        Node::start(&["--server-mode=auto", "--peer-listen", &place.peer, "--advertise-client", "192.0.2.7:7000"]);
    let slots = until("the node knows its slots", || {
        let slots = node.connect().call(&["CLUSTER", "SLOTS"]);
        (!slots.elements().is_empty()).then_some(slots)
    });
    let address = slots.elements()[0].elements()[2].elements();
    assert_eq!((address[0].bytes(), address[1].integer()), (&b"192.0.2.7"[..], 7000));
}

#[test]
fn what_was_acknowledged_outlives_each_node_in_turn() {
    let (places, mut nodes) = three();
    for victim in 0..3 {
        let value = format!("round {victim}");
        let survivor = (victim + 1) % 3;
        let mut client = nodes[victim].connect();
        (0..KEYS / 2).for_each(|key| set(&mut client, key, &value));
        nodes[victim].signal(libc::SIGKILL);
        nodes[victim].wait();
        // Two of three nodes are enough, as soon as they know that the third is gone.
        let mut client = nodes[survivor].connect();
        for key in KEYS / 2..KEYS {
            until("a quorum acknowledges", || {
                (client.call(&["SET", &format!("key:{key}"), &value]) == Reply::ok()).then_some(())
            });
        }
        assert_holds(&nodes[survivor], &value);
        let seeds: Vec<&Member> = (0..3).filter(|&at| at != victim).map(|at| &places[at]).collect();
        nodes[victim] = places[victim].start(&seeds);
        assert_eq!(copies(&nodes[victim]), (32, 0), "when it is ready its copies are complete");
        nodes.iter().for_each(|node| whole(node, 3));
        nodes.iter().for_each(|node| assert_holds(node, &value));
    }
}

/// Four of these deploys in a row once left a cluster that refused most writes for ever.
#[test]
fn a_third_instance_that_is_deployed_again_and_again_disturbs_nobody() {
    let places = [member(), member()];
    let first = places[0].without_dir().begin(&[]);
    until("the first one serves", || (first.http_get("/readyz")?.0 == 200).then_some(()));
    let mut second = places[1].without_dir().begin(&[&places[0]]);
    second.until_ready();
    whole(&first, 2);
    let mut client = first.connect();
    let mut instance: Option<Node> = None;
    for round in 0..10 {
        let value = format!("round {round}");
        // Stop or kill the instance, sometimes soon after its start.
        if let Some(mut former) = instance.take() {
            former.signal(if round % 3 == 0 { libc::SIGKILL } else { libc::SIGTERM });
            let status = former.wait();
            assert!(round % 3 == 0 || status.success(), "{status}");
        }
        let place = member();
        instance = Some(place.without_dir().begin(&[&places[0], &places[1]]));
        if round % 2 == 0 {
            instance.as_mut().expect("it has just been started").until_ready();
        }
        for key in 0..KEYS {
            let deadline = Instant::now() + Duration::from_secs(5);
            while client.call(&["SET", &format!("key:{key}"), &value]) != Reply::ok() {
                assert!(Instant::now() < deadline, "round {round}: a write is refused for 5 s");
            }
        }
        assert_holds(&second, &value);
    }
    instance.as_mut().expect("the last one runs").until_ready();
    whole(&first, 3);
    assert_holds(&first, "round 9");
    assert_holds(instance.as_ref().expect("the last one runs"), "round 9");
}

/// A client that writes without a pause must not lose a value, at any moment of a deploy.
#[test]
fn what_is_written_while_an_instance_is_deployed_anew_is_read_back() {
    let places = [member(), member()];
    let mut nodes = [places[0].without_dir().begin(&[]), places[1].without_dir().begin(&[&places[0]])];
    nodes.iter_mut().for_each(Node::until_ready);
    let over = AtomicBool::new(false);
    // The last acknowledged value of each key.
    let write = || {
        let (mut client, mut acknowledged) = (nodes[0].connect(), vec![0; KEYS]);
        for number in 1.. {
            let (key, begun) = (number % KEYS, Instant::now());
            // A write with an unknown result may happen later, so repeat the same value until it is acknowledged.
            while client.call(&["SET", &format!("key:{key}"), &number.to_string()]) != Reply::ok() {
                assert!(begun.elapsed() < Duration::from_secs(5), "a write is refused for 5 s");
            }
            acknowledged[key] = number;
            let found = nodes[1].connect().call(&["GET", &format!("key:{key}")]);
            assert!(found.is_error() || found == Reply::bulk(number.to_string()), "key:{key}: {found:?}, not {number}");
            if over.load(Ordering::Relaxed) {
                return acknowledged;
            }
        }
        unreachable!("numbers do not end")
    };
    let (acknowledged, last) = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let mut instance: Option<Node> = None;
        for round in 0..6 {
            if let Some(mut former) = instance.take() {
                former.signal(if round % 2 == 0 { libc::SIGKILL } else { libc::SIGTERM });
                former.wait();
            }
            let mut next = member().without_dir().begin(&[&places[0], &places[1]]);
            next.until_ready();
            instance = Some(next);
        }
        over.store(true, Ordering::Relaxed);
        (writer.join().expect("the writer has seen no loss"), instance.expect("the last one runs"))
    });
    for node in nodes.iter().chain([&last]) {
        let mut client = node.connect();
        for (key, number) in acknowledged.iter().enumerate().filter(|(_, number)| **number > 0) {
            let found = client.call(&["GET", &format!("key:{key}")]);
            assert_eq!(found, Reply::bulk(number.to_string()), "key:{key}");
        }
    }
}

/// The histogram once showed 30 µs for a write that had taken 809 ms, and hits and misses stayed 0.
#[test]
fn a_node_of_a_cluster_counts_what_its_clients_see() {
    let (_places, nodes) = three();
    let mut client = nodes[0].connect();
    let number = |name: &str| nodes[0].metric(name);
    let before = ["gridkv_hits_total", "gridkv_misses_total"].map(number);
    set(&mut client, 1, "x");
    assert_eq!(client.call(&["GET", "key:1"]), Reply::bulk("x"));
    assert_eq!(client.call(&["GET", "key:2"]), Reply::Null);
    assert_eq!(client.call(&["EXISTS", "key:1", "key:2"]), Reply::Integer(1));
    assert_eq!(["gridkv_hits_total", "gridkv_misses_total"].map(number), [before[0] + 2.0, before[1] + 2.0]);
    let before = number("gridkv_request_duration_seconds_sum");
    nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    let asked = Instant::now();
    let written = std::thread::scope(|scope| {
        let written = scope.spawn(|| client.call(&["SET", "key:1", "y"]));
        std::thread::sleep(Duration::from_millis(400));
        nodes[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
        written.join().expect("it is answered")
    });
    assert_eq!(written, Reply::ok());
    let (took, said) = (asked.elapsed().as_secs_f64(), number("gridkv_request_duration_seconds_sum") - before);
    assert!((0.39..took + 0.1).contains(&said), "it took {took} s, and {said} s were counted");
}

/// Nodes were once stopped as soon as the previous one was back, still without data: most of the data was lost,
/// without an error.
#[test]
fn nodes_that_are_restarted_in_turn_lose_nothing() {
    let (places, mut nodes) = three();
    let mut client = nodes[0].connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "x"));
    for turn in 0..6 {
        let at = turn % 3;
        nodes[at].signal(libc::SIGTERM);
        assert!(nodes[at].wait().success(), "{}", nodes[at].output());
        nodes[at] = places[at].begin(&[&places[(at + 1) % 3], &places[(at + 2) % 3]]);
    }
    nodes.iter_mut().for_each(Node::until_ready);
    nodes.iter().for_each(|node| whole(node, 3));
    nodes.iter().for_each(|node| assert_holds(node, "x"));
}

/// Clients that repeated a command after `UNKNOWN` or a closed connection once counted twice: it had been done.
#[test]
fn an_increment_that_a_planned_restart_interrupts_is_done_once() {
    let (places, mut nodes) = three();
    let addresses = Mutex::new(nodes.each_ref().map(|node| node.resp));
    let over = AtomicBool::new(false);
    let count = |at: usize| {
        let (key, mut client) = (format!("counter:{at}"), None);
        let connect = || {
            until("a node takes clients", || {
                let address = addresses.lock().expect("nobody panics with it")[at];
                Client::try_connect(address).ok()
            })
        };
        for number in 1.. {
            loop {
                let open = client.get_or_insert_with(connect);
                match open.try_call(&["INCR", &key]) {
                    Some(Reply::Integer(now)) => {
                        assert_eq!(now, number, "{key}: all before were done once");
                        break;
                    }
                    // Nothing was done.
                    Some(Reply::Error(text)) => assert!(text.starts_with("TRYAGAIN"), "{key}, {number}: {text}"),
                    Some(reply) => panic!("{reply:?}"),
                    None => client = None,
                }
            }
            if over.load(Ordering::Relaxed) {
                return number;
            }
        }
        unreachable!("numbers do not end")
    };
    std::thread::scope(|scope| {
        let counters: Vec<_> = (0..3).map(|at| scope.spawn(move || count(at))).collect();
        for at in [0, 1, 2, 0, 1, 2] {
            nodes[at].signal(libc::SIGTERM);
            assert!(nodes[at].wait().success(), "{}", nodes[at].output());
            nodes[at] = places[at].start(&[&places[(at + 1) % 3], &places[(at + 2) % 3]]);
            addresses.lock().expect("nobody panics with it")[at] = nodes[at].resp;
        }
        over.store(true, Ordering::Relaxed);
        for (at, counter) in counters.into_iter().enumerate() {
            assert!(counter.join().expect("all were done once") > 100, "node {at} worked between the restarts");
        }
    });
}

/// The second of two nodes once refused everything when the first was told to stop.
#[test]
fn nodes_that_stop_one_by_one_leave_the_last_one_with_everything() {
    for flags in [&[][..], &["--replicas", "1"]] {
        let places = [member(), member(), member()];
        let seeds = [&places[0]];
        let mut last = places[0].without_dir().with(flags).begin(&[]);
        last.until_ready();
        let mut others =
            [places[1].without_dir().with(flags).begin(&seeds), places[2].without_dir().with(flags).begin(&seeds)];
        others.iter_mut().for_each(Node::until_ready);
        let is_spread = || others.iter().all(|node| copies(node).0 > 0 && copies(node).1 == 0).then_some(());
        until("each node has copies", is_spread);
        let mut client = last.connect();
        (0..KEYS).for_each(|key| set(&mut client, key, "before"));
        for node in &mut others {
            node.signal(libc::SIGTERM);
            let status = node.wait();
            assert!(status.success(), "{flags:?}: {status}, {}", node.output());
            assert_holds(&last, "before");
            assert_eq!(client.call(&["SET", "another", "key"]), Reply::ok(), "{flags:?}: it serves at once");
        }
        let mut newcomer = places[1].without_dir().with(flags).begin(&seeds);
        newcomer.until_ready();
        assert_holds(&newcomer, "before");
    }
}

#[test]
fn a_node_that_cannot_be_spared_says_what_is_lost_with_it() {
    let places = [member(), member(), member()];
    let mut first = places[0].start(&[]);
    let mut flags = vec!["--cores", "1", "--shards", SHARDS, "--peer-listen", &places[1].peer];
    flags.extend(["--seed", &places[0].peer, "--shutdown-timeout", "2s"]);
    let mut second = Node::start(&flags);
    let mut third = places[2].start(&[&places[0]]);
    [&first, &second, &third].into_iter().for_each(|node| whole(node, 3));
    third.signal(libc::SIGKILL);
    third.wait();
    until("its end is noticed", || (first.try_status()?["members"]["alive"] == 2).then_some(()));
    second.signal(libc::SIGTERM);
    // It serves until its time is over.
    set(&mut second.connect(), 1, "x");
    assert_eq!(second.wait().code(), Some(1));
    let said = second.output();
    assert!(said.contains("ERROR") && said.contains("data is lost") && said.contains("shards=32"), "{said}");
    first.signal(libc::SIGTERM);
    until("it waits", || first.output().contains("this node waits before it stops").then_some(()));
    first.signal(libc::SIGINT);
    assert_eq!(first.wait().code(), Some(130));
    assert!(first.output().contains("ERROR a second signal"), "{}", first.output());
}

/// Of two instances one votes alone. When it was killed, the other one had all data, and no way to serve it.
#[test]
fn the_instance_that_is_left_takes_over_on_an_operators_word() {
    let places = [member(), member(), member()];
    let mut first = places[0].without_dir().begin(&[]);
    first.until_ready();
    let mut second = places[1].without_dir().begin(&[&places[0]]);
    second.until_ready();
    [&first, &second].into_iter().for_each(|node| whole(node, 2));
    let mut client = second.connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "before"));
    assert!(client.call(&["CLUSTER", "GRIDKV", "TAKEOVER"]).is_error(), "the voter is there");
    first.signal(libc::SIGKILL);
    first.wait();
    until("it names the way out", || second.try_status()?["to_do"].as_str()?.contains("admin takeover").then_some(()));
    assert!(second.admin(&["takeover"]).success().starts_with("done"));
    let mut third = places[2].without_dir().begin(&[&places[1]]);
    third.until_ready();
    [&second, &third].into_iter().for_each(|node| whole(node, 2));
    assert_holds(&third, "before");
}

/// For three seconds after a kill the others once said that all is well, and that the next node may be restarted.
#[test]
fn the_end_of_a_process_shows_as_soon_as_requests_notice_it() {
    let (_places, mut nodes) = three();
    let mut client = nodes[0].connect();
    until("all is well", || (nodes[0].http_get("/safe-to-restart")?.0 == 200).then_some(()));
    for node in &mut nodes[1..] {
        node.signal(libc::SIGKILL);
        node.wait();
    }
    let is_refused = |reply| matches!(reply, Reply::Error(text) if text.starts_with("CLUSTERDOWN"));
    until("requests notice it", || is_refused(client.call(&["GET", "key:1"])).then_some(()));
    assert_eq!(nodes[0].http_get("/safe-to-restart").expect("an answer").0, 503);
    let status = nodes[0].try_status().expect("a status");
    assert_eq!((&status["members"]["alive"], &status["shards"]["blocked"]), (&1.into(), &32.into()), "{status}");
}

/// A node was once given up, and the voters went from three to one, without a line in any log.
#[test]
fn the_log_tells_each_change_of_members_and_each_move_once() {
    let places = [member(), member(), member()];
    let flags = ["--replace-after", "2s"];
    let mut first = places[0].without_dir().with(&flags).begin(&[]);
    first.until_ready();
    let others = [1, 2].map(|at| places[at].without_dir().with(&flags).begin(&[&places[0]]));
    let count = |words: &str| first.output().lines().filter(|line| line.contains(words)).count();
    let is_at_rest = || count("shards begin to move") == count("no shard moves any more");
    whole(&first, 3);
    until("three vote", || (first.try_status()?["voters"].as_array()?.len() == 3 && is_at_rest()).then_some(()));
    let moves = count("shards begin to move");
    assert!((1..=2).contains(&moves) && count("declared dead") == 0, "{}", first.output());
    others[1].signal(libc::SIGKILL);
    until("the sets are smaller", || (count("fewer nodes are left than copies") == 1 && is_at_rest()).then_some(()));
    let given_up = format!("a node is declared dead: the cluster goes on without its copies at={}", places[2].peer);
    assert_eq!([count(&given_up), count("one node votes alone")], [1, 1], "{}", first.output());
}

/// Gossip had not missed the killed node yet, so its replacement was ready at once, without a copy. A rollout that went
/// on then lost the data.
#[test]
fn the_replacement_of_a_killed_node_is_ready_when_it_has_the_copies() {
    let (places, mut nodes) = three();
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    let mut new = member().without_dir().begin(&[&places[0]]);
    new.until_ready();
    until("it is ready", || (new.http_get("/readyz")?.0 == 200).then_some(()));
    assert_eq!(copies(&new), (32, 0));
}

/// Readiness was once noted only when somebody asked: a node that nobody had asked was not ready when another died.
#[test]
fn a_node_that_was_ready_stays_so_although_nobody_has_asked() {
    let places = [member(), member(), member()];
    let mut first = places[0].start(&[]);
    let others = [1, 2].map(|at| places[at].begin(&[&places[0]]));
    whole(&first, 3);
    until("it says so", || others[0].output().contains("this node is ready for traffic").then_some(()));
    first.signal(libc::SIGKILL);
    first.wait();
    until("its end is noticed", || (others[0].try_status()?["members"]["alive"] == 2).then_some(()));
    assert_eq!(others[0].http_get("/readyz").expect("an answer").0, 200);
}

#[test]
fn systemd_is_told_when_the_copies_are_complete() {
    let (places, nodes) = three();
    let (place, resp) = (member(), support::free_address());
    let name = format!("gridkv-notify-{}", std::process::id());
    let address = UnixAddress::from_abstract_name(&name).expect("a short name");
    let systemd = UnixDatagram::bind_addr(&address).expect("nobody else has it");
    systemd.set_read_timeout(Some(support::PATIENCE)).expect("an option of a socket");
    let [_first, _second, mut third] = nodes;
    third.signal(libc::SIGTERM);
    assert!(third.wait().success());
    let (listen, dir) = (resp.to_string(), places[2].dir.to_str().expect("a plain path"));
    let flags = ["--listen", &listen, "--http", "none", "--cores", "1", "--shards", SHARDS, "--dir", dir];
    let mut command = support::node_command(&flags);
    command.args(["--peer-listen", &place.peer, "--seed", &places[0].peer]).env("NOTIFY_SOCKET", format!("@{name}"));
    let mut child = command.stderr(Stdio::null()).spawn().expect("it starts");
    let mut said = [0; 64];
    let told = systemd.recv(&mut said).map(|len| (len, Client::connect(resp).call(&["CLUSTER", "GRIDKV", "STATUS"])));
    child.kill().and_then(|()| child.wait()).expect("our own child");
    let (len, status) = told.expect("it says something");
    let status: Value = serde_json::from_slice(status.bytes()).expect("the status is JSON");
    assert_eq!(&said[..len], b"READY=1");
    assert_eq!((&status["here"]["copies"], &status["shards"]["filling"]), (&32.into(), &0.into()), "{status}");
}

/// A link takes 4 MB. Further answers were once lost, each time they were asked for, until the command timed out.
#[test]
fn one_command_reads_more_from_another_node_than_a_link_holds() {
    let places = [member(), member()];
    let flags = ["--replicas", "1", "--cluster-timeout", "2s"];
    let mut nodes =
        [places[0].without_dir().with(&flags).begin(&[]), places[1].without_dir().with(&flags).begin(&[&places[0]])];
    nodes.iter_mut().for_each(Node::until_ready);
    until("each node has half", || (copies(&nodes[1]) == (16, 0)).then_some(()));
    whole(&nodes[0], 2);
    let (mut client, value) = (nodes[0].connect(), "v".repeat(1 << 20));
    let keys: Vec<String> = (0..100).map(|key| format!("key:{key}")).collect();
    (0..keys.len()).for_each(|key| set(&mut client, key, &value));
    let mut call = |name| client.call(&[name].into_iter().chain(keys.iter().map(String::as_str)).collect::<Vec<_>>());
    let values = call("MGET");
    assert!(!values.is_error(), "{values:?}");
    assert!(values.elements().len() == keys.len() && values.elements().iter().all(|v| v.bytes() == value.as_bytes()));
    assert_eq!([call("EXISTS"), call("DEL"), call("EXISTS")], [100, 100, 0].map(Reply::Integer));
}

#[test]
fn a_node_without_a_quorum_says_so() {
    let (_places, mut nodes) = three();
    let mut client = nodes[0].connect();
    set(&mut client, 1, "before");
    for node in &mut nodes[1..] {
        node.signal(libc::SIGKILL);
        node.wait();
    }
    for command in [&["SET", "key:1", "after"][..], &["GET", "key:1"], &["DEL", "key:1"], &["INCR", "n"]] {
        until("it is refused", || {
            let reply = client.call(command);
            assert!(reply.is_error(), "acknowledged by one of three: {command:?} {reply:?}");
            let Reply::Error(text) = reply else { unreachable!("it is an error") };
            (text.starts_with("CLUSTERDOWN") || text.starts_with("TRYAGAIN")).then_some(())
        });
    }
}

/// With a read quorum of one a node answers from its own copy. After a long pause it did so for the requests that had
/// waited in its sockets, although the others had given it up and written newer values.
#[test]
fn a_node_that_stood_still_answers_no_read_from_its_old_copy() {
    let places = [member(), member(), member()];
    let seeds: Vec<&Member> = places.iter().collect();
    let flags = ["--expect-nodes", "3", "--write-quorum", "3", "--read-quorum", "1", "--replace-after", "1s"];
    let mut nodes = places.each_ref().map(|place| place.without_dir().with(&flags).begin(&seeds));
    nodes.iter_mut().for_each(Node::until_ready);
    nodes.iter().for_each(|node| whole(node, 3));
    until("all three vote", || (nodes[0].try_status()?["voters"].as_array()?.len() == 3).then_some(()));
    let (mut writer, mut reader) = (nodes[0].connect(), nodes[2].connect());
    set(&mut writer, 1, "old");
    assert_eq!(reader.call(&["GET", "key:1"]), Reply::bulk("old"));

    nodes[2].signal(libc::SIGSTOP);
    until("the others go on", || (writer.call(&["SET", "key:2", "any"]) == Reply::ok()).then_some(()));
    until("it misses a write", || (writer.call(&["SET", "key:1", "new"]) == Reply::ok()).then_some(()));
    reader.send_raw(b"GET key:1\r\n");
    nodes[2].signal(libc::SIGCONT);
    let reply = reader.receive();
    assert!(reply.is_error() || reply == Reply::bulk("new"), "{reply:?}");
    until("it serves again", || (reader.call(&["GET", "key:1"]) == Reply::bulk("new")).then_some(()));
}

/// The commands are sent before the other nodes notice that the orderer has stopped.
#[test]
fn a_command_whose_orderer_stands_still_says_so() {
    let (_places, nodes) = three_with(&["--replication", "leaderless"]);
    until("it orders some shards", || {
        let members = nodes[1].connect().call(&["CLUSTER", "GRIDKV", "MEMBERS"]);
        let members: Vec<Value> = serde_json::from_slice(members.bytes()).expect("a list of members");
        members.iter().any(|member| member["me"] == true && member["orders"] != 0).then_some(())
    });
    let mut client = nodes[0].connect();
    let counts: Vec<Vec<Vec<u8>>> = (0..64).map(|n| vec![b"INCR".to_vec(), format!("n:{n}").into_bytes()]).collect();
    nodes[1].signal(libc::SIGSTOP);
    let replies = client.pipeline(&counts);
    nodes[1].signal(libc::SIGCONT);
    let (failed, counted): (Vec<_>, Vec<_>) = replies.into_iter().partition(Reply::is_error);
    assert!(counted.len() > 16 && counted.iter().all(|reply| reply.integer() == 1), "two of three stand: {counted:?}");
    let of_orderer =
        |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("UNKNOWN the primary of the shard"));
    assert!(!failed.is_empty() && failed.iter().all(of_orderer), "{failed:?}");
}

#[test]
fn a_write_is_newer_than_what_another_node_acknowledged_before() {
    let (_places, nodes) = three();
    let mut clients = nodes.each_ref().map(Node::connect);
    for round in 0..300 {
        for (at, client) in clients.iter_mut().enumerate() {
            set(client, round, &format!("{round} by {at}"));
        }
        let found = clients[round % 3].call(&["GET", &format!("key:{round}")]);
        assert_eq!(found, Reply::bulk(format!("{round} by 2")));
    }
}

#[test]
fn what_was_deleted_stays_deleted_when_a_node_returns() {
    let (places, mut nodes) = three();
    let mut client = nodes[0].connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "x"));
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    for key in 0..KEYS {
        until("a quorum deletes", || (!client.call(&["DEL", &format!("key:{key}")]).is_error()).then_some(()));
    }
    nodes[2] = places[2].start(&[&places[0]]);
    nodes.iter().for_each(|node| whole(node, 3));
    for node in &nodes {
        let mut client = node.connect();
        for key in 0..KEYS {
            assert_eq!(client.call(&["EXISTS", &format!("key:{key}")]), Reply::Integer(0), "key:{key}");
        }
    }
}

#[test]
fn what_is_written_at_any_of_five_nodes_is_read_at_every_other() {
    let mut places: Vec<Member> = Vec::new();
    let mut nodes: Vec<Node> = Vec::new();
    for _ in 0..5 {
        let place = member();
        nodes.push(place.start(&places.iter().take(2).collect::<Vec<_>>()));
        places.push(place);
    }
    nodes.iter().for_each(|node| whole(node, 5));
    let mut clients: Vec<Client> = nodes.iter().map(Node::connect).collect();
    for key in 0..KEYS {
        set(&mut clients[key % 5], key, &key.to_string());
    }
    for (at, client) in clients.iter_mut().enumerate() {
        for key in 0..KEYS {
            let found = client.call(&["GET", &format!("key:{key}")]);
            assert_eq!(found, Reply::bulk(key.to_string()), "key:{key} of node {} at node {at}", key % 5);
        }
    }
    // Delete each key through another node; afterwards no node has it.
    for key in 0..KEYS {
        assert_eq!(clients[(key + 3) % 5].call(&["DEL", &format!("key:{key}")]), Reply::Integer(1), "key:{key}");
    }
    for client in &mut clients {
        for key in 0..KEYS {
            assert_eq!(client.call(&["EXISTS", &format!("key:{key}")]), Reply::Integer(0), "key:{key}");
        }
    }
}

#[test]
fn a_node_that_joins_answers_for_all_keys() {
    let (places, nodes) = three();
    let mut client = nodes[0].connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "x"));
    let place = member();
    let fourth = place.start(&[&places[0], &places[1]]);
    // Check while copies still move to the node, and again when it has them all.
    assert_holds(&fourth, "x");
    whole(&fourth, 4);
    assert_holds(&fourth, "x");
    let mut client = fourth.connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "y"));
    nodes.iter().for_each(|node| assert_holds(node, "y"));
}

#[test]
fn a_node_says_of_itself_that_it_is_one_of_a_cluster_or_stands_alone() {
    let place = member().with(&["--server-mode=auto"]);
    for (node, mode, enabled) in [(place.start(&[]), "cluster", 1), (Node::start(&[]), "standalone", 0)] {
        let mut client = node.connect();
        let Reply::Array(fields) = client.call(&["HELLO", "2"]) else { panic!("HELLO answers with fields") };
        let at = fields.iter().position(|field| *field == Reply::bulk("mode")).expect("it tells its mode");
        assert_eq!(fields[at + 1], Reply::bulk(mode));
        let Reply::Bulk(info) = client.call(&["INFO"]) else { panic!("INFO answers with a text") };
        let info = String::from_utf8(info).expect("INFO is a text");
        for line in [format!("redis_mode:{mode}\r\n"), format!("cluster_enabled:{enabled}\r\n")] {
            assert!(info.contains(&line), "{line} {info}");
        }
        assert_eq!(client.call(&["CLUSTER", "INFO"]).is_error(), enabled == 0);
    }
}

#[test]
fn a_second_process_with_the_directory_of_a_node_gives_up_and_the_node_goes_on() {
    let (places, mut nodes) = three();
    let copy = member();
    std::fs::create_dir(&copy.dir).expect("a directory");
    for entry in std::fs::read_dir(&places[1].dir).expect("the directory of a node") {
        let entry = entry.expect("an entry of it");
        std::fs::copy(entry.path(), copy.dir.join(entry.file_name())).expect("a copy");
    }
    let dir = copy.dir.to_str().expect("a plain path");
    let flags = ["--listen", "127.0.0.1:0", "--http", "none", "--cores", "1", "--shards", SHARDS, "--dir", dir];
    let refusal = support::refused(&[&flags[..], &["--peer-listen", &copy.peer, "--seed", &places[0].peer]].concat());
    assert!(!refusal.status.success());
    assert!(refusal.output.contains("another process with this node's id"), "{}", refusal.output);
    assert!(refusal.output.contains(&places[1].peer), "{}", refusal.output);
    nodes.iter_mut().for_each(Node::assert_well);
    nodes.iter().for_each(|node| whole(node, 3));
}

#[test]
fn an_operator_has_copies_compared_and_sees_the_end() {
    let (_places, mut nodes) = three();
    let mut client = nodes[0].connect();
    (0..KEYS).for_each(|key| set(&mut client, key, "x"));
    // The order works on any node.
    for node in &nodes {
        let end: Value = serde_json::from_str(&node.admin(&["repair", "--json"]).success()).expect("JSON");
        assert_eq!((&end["running"], &end["shards"], &end["done"]), (&false.into(), &32.into(), &32.into()), "{end}");
        assert_eq!(end["incomplete"], 0, "{end}");
    }
    assert!(
        nodes[1]
            .admin(&["repair", "--shard", "7"])
            .success()
            .starts_with("shards compared: 1, different: 0; entries sent: 0")
    );
    assert!(client.call(&["CLUSTER", "GRIDKV", "REPAIR", "32"]).is_error());
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    let end: Value = until("it says what it could not compare", || {
        let end: Value = serde_json::from_str(&nodes[0].admin(&["repair", "--json"]).success()).expect("JSON");
        (end["incomplete"] == 32).then_some(end)
    });
    assert_eq!(end["done"], 32, "{end}");
}

#[test]
fn a_node_that_waits_for_its_cluster_can_be_stopped() {
    let place = member();
    let flags = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", &place.peer, "--seed", "127.0.0.1:1"];
    let mut child =
        support::node_command(&flags).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    // When a starting node listens for peers, it also handles signals.
    let peer: std::net::SocketAddr = place.peer.parse().expect("an address");
    until("it listens for peers", || std::net::TcpStream::connect(peer).ok());
    let killed = std::process::Command::new("kill").arg(child.id().to_string()).status().expect("kill runs");
    assert!(killed.success());
    // If it had waited for its cluster to the end, it would have failed.
    assert!(child.wait().expect("our own child").success());
}

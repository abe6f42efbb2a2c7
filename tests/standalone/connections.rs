//! Which core serves a connection: they are spread evenly, move to their keys, and read hot keys where they are.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use gridkv_net::trust::client::TrustedServers;

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, PATIENCE, RaiseOnDrop, Scratch, node_command, until};

fn start(cores: &str, flags: &[&str]) -> Node {
    Node::start(&[&["--cores", cores, "--oversubscribe"], flags].concat())
}

fn numbers(page: &Reply, name: &str) -> Vec<u64> {
    text(page).split_whitespace().filter_map(|word| word.strip_prefix(name)?.parse().ok()).collect()
}

fn core_of(client: &mut Client) -> u64 {
    numbers(&ask(client, "CLIENT INFO"), "core=")[0]
}

fn statistic(client: &mut Client, name: &str) -> u64 {
    numbers(&ask(client, "INFO stats"), &format!("{name}:"))[0]
}

/// Enough requests for one key to show where the client belongs.
fn use_key(client: &mut Client, key: usize) {
    client.pipeline(&vec![vec![b"STRLEN".to_vec(), key.to_string().into_bytes()]; 70]);
}

fn move_away(client: &mut Client) {
    let (from, mut keys) = (core_of(client), 0..);
    until("the connection has moved", || {
        use_key(client, keys.next()?);
        (core_of(client) != from).then_some(())
    });
}

fn assert_stays(client: &mut Client) {
    let core = core_of(client);
    for key in 0..30 {
        use_key(client, key);
        assert_eq!(core_of(client), core);
    }
}

#[test]
fn a_connection_moves_to_its_keys_with_its_id_its_choices_and_what_it_watches() {
    let node = start("3", &[]);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    let id = ask(client, "CLIENT ID");
    ["SELECT 3", "CLIENT SETNAME mover"].into_iter().for_each(|line| assert_eq!(ask(client, line), ask(other, line)));
    for (line, runs) in [("GET watched", true), ("SET watched 1", false), ("GET watched", true), ("DEL watched", false)]
    {
        ask(client, "WATCH watched");
        move_away(client);
        ask(other, line);
        let [.., done] = ["MULTI", "INCR runs", "EXEC"].map(|line| ask(client, line));
        assert_eq!(matches!(done, Reply::Array(_)), runs, "{line}");
    }
    assert_eq!([ask(client, "CLIENT ID"), ask(client, "CLIENT GETNAME")], [id, Reply::bulk("mover")]);
    assert_eq!(ask(other, "GET runs"), Reply::bulk("2"));
}

/// Each pipeline counts on another key. It follows the last reply at once, and so may arrive during a move.
fn count_while_moving(stream: impl Read + Write, is_over: &AtomicBool, own: usize) {
    let mut stream = BufReader::new(stream);
    for key in (0..).take_while(|_| !is_over.load(SeqCst)) {
        let requests = encode(&["INCR", &format!("{own}:{key}")]).repeat(70);
        requests.chunks(1000).for_each(|piece| stream.get_mut().write_all(piece).unwrap());
        for (count, line) in (1..=70).zip(stream.by_ref().lines()) {
            assert_eq!(line.unwrap(), format!(":{count}"));
        }
    }
}

#[test]
fn no_request_is_lost_or_reordered_and_no_list_of_clients_misses_one_that_moves() {
    let dir = Scratch::new("moves");
    let secret = dir.file("secret", &[&node_command(&["secret"]).output().unwrap().stdout]);
    std::fs::set_permissions(secret, PermissionsExt::from_mode(0o600)).unwrap();
    let trusted =
        TrustedServers::new(&node_command(&["secret", "ca", &dir.at("secret")]).output().unwrap().stdout).unwrap();
    for io in ["auto", "poll"] {
        let node = start("8", &["--io", io, "--secret-file", &dir.at("secret")]);
        let (watcher, is_over) = (&mut node.connect(), AtomicBool::new(false));
        let [plain, secured] = [(); 2].map(|()| {
            let socket = TcpStream::connect(node.resp).unwrap();
            socket.set_read_timeout(Some(PATIENCE)).and(socket.set_nodelay(true)).map(|()| socket).unwrap()
        });
        std::thread::scope(|threads| {
            let _ends = RaiseOnDrop(&is_over);
            threads.spawn(|| count_while_moving(plain, &is_over, 0));
            threads.spawn(|| count_while_moving(trusted.connect("localhost", secured).unwrap(), &is_over, 1));
            let mut cores = || numbers(&ask(watcher, "CLIENT LIST"), "core=");
            let (mut before, mut moves) = (until("all are there", || Some(cores()).filter(|it| it.len() == 3)), [0; 3]);
            until("both have often moved", || {
                let now = cores();
                assert_eq!(now.len(), 3);
                (0..3).for_each(|at| moves[at] += usize::from(now[at] != before[at]));
                before = now;
                (moves.iter().filter(|moves| **moves >= 30).count() == 2).then_some(())
            });
        });
    }
}

#[test]
fn a_connection_stays_while_it_listens_and_hears_everything_after_a_move() {
    let node = start("3", &[]);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    ask(client, "HELLO 3");
    let redirect = format!("CLIENT TRACKING ON BCAST REDIRECT {}", ask(client, "CLIENT ID").integer());
    for (begins, causes, heard, ends) in [
        ("SUBSCRIBE news", "PUBLISH news hello", "message", "UNSUBSCRIBE"),
        ("CLIENT TRACKING ON", "SET 7 new", "invalidate", "CLIENT TRACKING OFF"),
        (&redirect, "SET 7 newer", "invalidate", "PING"),
    ] {
        move_away(client);
        assert!(!ask(if begins == redirect { other } else { client }, begins).is_error());
        assert_stays(client);
        ask(other, causes);
        assert_eq!(client.receive().elements()[0], Reply::bulk(heard));
        ask(client, ends);
    }
}

#[test]
fn a_node_is_ready_only_when_its_last_core_listens() {
    for _ in 0..10 {
        let first = crate::support::free_ports(8);
        let node = Node::begin(&["--cores", "8", "--oversubscribe", "--core-ports", &first.to_string()]);
        let began = std::time::Instant::now();
        // It asks without a pause, because the cores start within a millisecond of each other.
        while node.http_get("/readyz").is_none_or(|(status, _)| status != 200) {
            assert!(began.elapsed() < crate::support::PATIENCE);
        }
        (first..first + 8).rev().for_each(|port| _ = Client::connect((node.resp.ip(), port).into()));
    }
}

#[test]
fn connections_to_the_port_of_a_core_stay_and_all_do_if_they_are_pinned() {
    let node = Node::with_core_ports();
    assert_stays(&mut Client::connect(
        (node.resp.ip(), node.core_ports().split(',').next().unwrap().parse().unwrap()).into(),
    ));
    let client = &mut node.connect();
    assert_eq!(ask(client, "CONFIG SET pin-connections yes"), Reply::ok());
    assert_stays(client);
    assert_eq!(statistic(client, "connections_moved"), 0);
}

#[test]
fn connections_with_keys_anywhere_are_spread_evenly() {
    let node = start("8", &[]);
    let mut clients = Vec::from_iter((0..48).map(|_| node.connect()));
    let reads = Vec::from_iter((0..70).map(|key| vec![b"GET".to_vec(), key.to_string().into_bytes()]));
    until("each core has six", || {
        clients.iter_mut().for_each(|client| drop(client.pipeline(&reads)));
        let cores = numbers(&ask(&mut clients[0], "CLIENT LIST"), "core=");
        (0..8).all(|core| cores.iter().filter(|it| **it == core).count() == 6).then_some(())
    });
}

#[test]
fn other_cores_answer_the_gets_of_a_hot_key_and_never_with_an_old_value() {
    let node = start("4", &["--pin-connections"]);
    let (writer, mut readers) = (&mut node.connect(), Vec::from_iter((0..10).map(|_| node.connect())));
    let command = |line: &str| Vec::from_iter(line.split(' ').map(Vec::from));
    let mut until_copied = |writer: &mut Client, value: &Reply| {
        let before = statistic(writer, "hot_copy_hits");
        until("copies answer", || {
            for reader in &mut readers {
                assert!(reader.pipeline(&vec![command("GET hot"); 200]).iter().all(|reply| reply == value));
            }
            (statistic(writer, "hot_copy_hits") > before + 1000).then_some(())
        });
    };
    for (line, value) in [
        ("SET hot 1", Reply::bulk("1")),
        ("MSET a 2 b 2 c 2 d 2 hot 2", Reply::bulk("2")),
        ("APPEND hot 3", Reply::bulk("23")),
        ("RENAME a hot", Reply::bulk("2")),
        ("FLUSHALL", Reply::Null),
        ("SET hot 4", Reply::bulk("4")),
    ] {
        assert!(!ask(writer, line).is_error());
        until_copied(writer, &value);
    }
    for (old, new) in (4..12).map(|old| (old.to_string(), (old + 1).to_string())) {
        let replies = node.connect().pipeline(&["GET hot", &format!("SET hot {new}"), "GET hot"].map(command));
        assert_eq!(replies, [Reply::bulk(old), Reply::ok(), Reply::bulk(&new)]);
        until_copied(writer, &Reply::bulk(new));
    }
}

#[test]
fn no_two_clients_of_a_cluster_have_the_same_id() {
    let cluster = Cluster::of_three();
    let ids_at = |node: &Node| [(); 200].map(|()| ask(&mut node.connect(), "CLIENT ID").integer());
    let ids = std::collections::BTreeSet::from_iter(cluster.nodes.iter().flat_map(ids_at));
    assert_eq!(ids.len(), 600);
    assert!(ids.iter().all(|id| (1..1 << 53).contains(id)));
}

#[test]
fn a_writer_moves_with_what_wait_must_know_unless_a_failover_may_undo_its_write() {
    let cluster = Cluster::with_cores([2, 1, 1], &["--replication", "log"]);
    let client = &mut cluster.nodes[0].connect();
    let write_at = |client: &mut Client, level: &str| {
        for line in [&format!("CLIENT CONSISTENCY {level}"), "SET k v", "CLIENT CONSISTENCY quorum"] {
            assert_eq!(ask(client, line), Reply::ok());
        }
    };
    write_at(client, "all");
    move_away(client);
    assert_eq!(ask(client, "WAIT 0 0"), Reply::Integer(2));
    write_at(client, "one");
    assert_stays(client);
    assert_eq!(ask(client, "WAIT 2 0"), Reply::Integer(2));
    move_away(client);
}

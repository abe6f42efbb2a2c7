//! Scans of the whole cluster and deletion by prefix, on real nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{self, Cluster, Node, until};

/// So many nodes of at most five, at rest. Every second one has two cores.
fn start(count: usize, has_core_ports: bool, flags: &str) -> Cluster {
    let mut cluster = Cluster::plan(5, &Vec::from_iter(flags.split(' '))).each_member(|at, member| {
        let member = member.without_dir().with_cores(1 + at % 2);
        if has_core_ports { member.with(&["--core-ports", &support::free_port_pair().to_string()]) } else { member }
    });
    cluster.grow_to(count);
    until("the cluster is at rest", || cluster.is_at_rest(count).then_some(()));
    cluster
}

/// Writes so many keys, and returns them sorted.
fn fill(client: &mut Client, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}{number:04}")).collect();
    let sets: Vec<_> = keys.iter().map(|key| ["SET", key, key].map(Vec::from).to_vec()).collect();
    until("all are written", || client.pipeline(&sets).iter().all(|reply| *reply == Reply::ok()).then_some(()));
    keys
}

fn sorted(keys: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut keys = Vec::from_iter(keys);
    keys.sort();
    keys
}

fn listed(client: &mut Client, line: &str) -> Vec<String> {
    sorted(ask(client, line).elements().iter().map(text))
}

fn error(reply: Reply) -> String {
    let Reply::Error(text) = reply else { panic!("no error: {reply:?}") };
    text
}

#[derive(Default)]
struct Walk {
    cursor: u64,
    keys: Vec<String>,
}

impl Walk {
    /// One `SCAN`. Returns whether it was the last; an error leaves the cursor as it is.
    fn step(&mut self, client: &mut Client, options: &str) -> Result<bool, String> {
        let reply = ask(client, &format!("SCAN {} {options}", self.cursor));
        if reply.is_error() {
            return Err(error(reply));
        }
        self.cursor = text(&reply.elements()[0]).parse().unwrap();
        self.keys.extend(reply.elements()[1].elements().iter().map(text));
        Ok(self.cursor == 0)
    }

    /// Walks to the end, with each step at the next client.
    fn finish(mut self, clients: &mut [Client], options: &str) -> Vec<String> {
        let mut turns = (0..clients.len()).cycle();
        while !until("a step", || self.step(&mut clients[turns.next()?], options).ok()) {}
        sorted(self.keys)
    }
}

fn check_all_commands(nodes: &[Node]) {
    let clients = &mut nodes.iter().map(Node::connect).collect::<Vec<_>>();
    assert_eq!(ask(&mut clients[0], "RANDOMKEY"), Reply::Null);
    // Those with a hash tag take several pages and slices.
    let (spread, tagged) = (fill(&mut clients[0], "key:", 400), fill(&mut clients[0], "{t}*", 600));
    let (all, other) = ([&spread[..], &tagged].concat(), &mut nodes[nodes.len() - 1].connect());
    ask(other, "SELECT 3");
    let few = fill(other, "key:", 3);
    for client in clients.iter_mut() {
        // Leaderless replicas count for themselves.
        until("all are counted", || (ask(client, "DBSIZE").integer() == 1000).then_some(()));
        assert_eq!(listed(client, "KEYS *"), all);
        assert_eq!(listed(client, "KEYS key:0123"), ["key:0123"]);
        assert!(all.contains(&text(&ask(client, "RANDOMKEY"))));
    }
    assert_eq!(Walk::default().finish(clients, "COUNT 17"), all);
    assert_eq!(Walk::default().finish(clients, "MATCH key:00?? TYPE string COUNT 300"), spread[..100]);
    assert!(Walk::default().finish(clients, "TYPE list").is_empty());

    let (mut short, mut drawn) = (Walk::default(), BTreeSet::new());
    assert_eq!(short.step(other, "COUNT 10"), Ok(true), "a few keys take one call");
    assert_eq!(sorted(short.keys), few);
    until("each key was drawn", || (drawn.insert(text(&ask(other, "RANDOMKEY"))) && drawn.len() == 3).then_some(()));
    assert_eq!(sorted(drawn), few);
    let [.., done] = ["MULTI", "SET k v", "DBSIZE", "KEYS k", "EXEC"].map(|line| ask(other, line));
    let left = Reply::Array(vec![Reply::bulk("k")]);
    assert_eq!(done.elements(), [Reply::ok(), Reply::Integer(4), left.clone()]);
    assert_eq!(["DELPREFIX key:", "KEYS *"].map(|line| ask(other, line)), [Reply::Integer(3), left]);

    let client = &mut clients[0];
    assert!(error(client.call(&["DELPREFIX", ""])).contains("FLUSHDB"));
    for (prefix, deleted) in [("key*", 0), ("{t}*", 600), ("key:00", 100), ("key:00", 0)] {
        assert_eq!(client.call(&["DELPREFIX", prefix]).integer(), deleted, "{prefix}");
    }
    clients.iter_mut().for_each(|client| assert_eq!(listed(client, "KEYS *"), spread[100..]));
}

/// Asserts that the ports of `CLUSTER SLOTS` have each key once, as soon as the slots stay where they are.
fn check_masters(node: &Node, keys: usize) {
    let connect = || redis::cluster::ClusterClient::new([format!("redis://{}", node.resp)])?.get_connection();
    until("a cluster client counts each key once", || {
        let mut knowing = connect().unwrap();
        let count: usize = redis::cmd("DBSIZE").query(&mut knowing).unwrap();
        let all = sorted(redis::cmd("KEYS").arg("*").query::<Vec<String>>(&mut knowing).unwrap());
        let slots = ask(&mut node.connect(), "CLUSTER SLOTS");
        let ports = BTreeSet::from_iter(slots.elements().iter().map(|it| it.elements()[2].elements()[1].integer()));
        let clients = ports.iter().map(|port| Client::connect(SocketAddr::new(node.resp.ip(), *port as u16)));
        let walked = sorted(clients.flat_map(|client| Walk::default().finish(&mut [client], "COUNT 20")));
        ([count, all.len(), BTreeSet::from_iter(&all).len()] == [keys; 3] && walked == all).then_some(())
    });
}

fn set_scope(nodes: &[Node], scope: &str) {
    nodes.iter().for_each(|node| assert_eq!(node.connect().call(&["CONFIG", "SET", "scan-scope", scope]), Reply::ok()));
}

/// Waits until the nodes' answers add up to so many keys.
fn until_sum(nodes: &[Node], sum: usize) {
    let walked = |node: &Node| Walk::default().finish(&mut [node.connect()], "COUNT 1000").len();
    let counted = |node: &Node| ask(&mut node.connect(), "DBSIZE").integer() as usize;
    until("the sum", || {
        ([sum; 2] == [nodes.iter().map(walked).sum::<usize>(), nodes.iter().map(counted).sum()]).then_some(())
    });
}

#[test]
fn each_of_five_nodes_answers_for_all_unless_it_is_told_otherwise() {
    let Cluster { nodes, .. } = &start(5, true, "--cluster-timeout 20s");
    check_all_commands(nodes);
    check_masters(&nodes[0], 300);
    let (mut wide, mut narrow, clients) = (Walk::default(), Walk::default(), &mut [nodes[0].connect()]);
    assert_eq!(wide.step(&mut clients[0], "COUNT 50"), Ok(false));
    set_scope(nodes, "node");
    assert!(wide.step(&mut clients[0], "COUNT 50").unwrap_err().contains("scan_scope"));
    until_sum(nodes, 900);
    check_masters(&nodes[1], 300);

    let own = listed(&mut clients[0], "KEYS *");
    assert_eq!(narrow.step(&mut clients[0], "COUNT 50"), Ok(false));
    set_scope(nodes, "cluster");
    assert_eq!(wide.finish(clients, "COUNT 50").len(), 300);
    let widened = narrow.finish(clients, "COUNT 50");
    assert!(own.iter().all(|key| widened.contains(key)));
}

#[test]
fn leaderless_nodes_and_single_copies_answer_for_all_unless_they_are_told_otherwise() {
    for (count, copies, mode) in [(5, 3, "leaderless"), (2, 1, "leaderless"), (2, 1, "log")] {
        let flags = format!("--cluster-timeout 20s --replicas {copies} --replication {mode}");
        let Cluster { nodes, .. } = &start(count, true, &flags);
        fill(&mut nodes[0].connect(), "first:", 200);
        until_sum(nodes, 200 * count);
        check_masters(&nodes[0], 200);
        set_scope(nodes, "node");
        until_sum(nodes, 200 * copies);
        check_masters(&nodes[0], 200);
        assert_eq!(ask(&mut nodes[1].connect(), "DELPREFIX first:").integer(), 200, "whatever the scope");
        until_sum(nodes, 0);
        set_scope(nodes, "auto");
        check_all_commands(nodes);
    }
}

#[test]
fn the_masters_have_each_key_once_for_clients_of_redis_cluster() {
    for (count, flags) in [(3, "--replicas 3"), (4, "--replicas 3"), (3, "--replication leaderless")] {
        let cluster = &mut start(count, false, &format!("--cluster-timeout 20s --server-mode auto {flags}"));
        let all = fill(&mut cluster.nodes[0].connect(), "key:", 200);
        check_masters(&cluster.nodes[0], 200);
        until_sum(&cluster.nodes, 200);

        let mut plain = cluster.nodes[1].connect();
        assert_eq!(ask(&mut plain, "SCANCLUSTER"), Reply::ok());
        assert_eq!(listed(&mut plain, "KEYS *"), all);
        assert_eq!(Walk::default().finish(&mut [plain], "COUNT 50"), all);
        set_scope(&cluster.nodes, "cluster");
        until_sum(&cluster.nodes, 200 * count);
        set_scope(&cluster.nodes, "auto");

        cluster.end(count - 1, libc::SIGTERM);
        cluster.nodes.pop();
        until("the node has left", || cluster.is_at_rest(count - 1).then_some(()));
        check_masters(&cluster.nodes[0], 200);
    }
}

#[test]
fn a_plain_client_of_any_default_node_sees_all_keys() {
    let Cluster { nodes, .. } = &start(2, false, "--cluster-timeout 20s --replicas 1");
    check_all_commands(nodes);
}

#[test]
fn a_standalone_node_answers_the_same_and_deletes_only_what_its_user_may_write() {
    let nodes = [Node::with_cores(support::cpus().min(2))];
    check_all_commands(&nodes);
    let client = &mut nodes[0].connect();
    assert_eq!(ask(client, "ACL SETUSER app on >secret +@all ~key:01* %R~key:02* ~key:03 ~key:?"), Reply::ok());
    assert_eq!(ask(client, "AUTH app secret"), Reply::ok());
    for prefix in ["key:0", "key:02", "key:03"] {
        assert!(error(client.call(&["DELPREFIX", prefix])).starts_with("NOPERM"), "{prefix}");
    }
    assert_eq!(
        ["DELPREFIX key:011", "DELPREFIX key:01", "DBSIZE"].map(|line| ask(client, line).integer()),
        [10, 90, 200]
    );
    let is_audit = |line: &str| line.contains("DELPREFIX key:011") && line.contains("user=\"app\"");
    until("the audit log has it", || nodes[0].output().lines().any(is_audit).then_some(()));
}

fn check_moves_and_kills(mode: &str) {
    let mut members = start(3, false, &format!("--replace-after 2s --scan-scope cluster --replication {mode}"));
    let (keys, mut slow) = (fill(&mut members.nodes[0].connect(), "key:", 1500), Walk::default());
    // One walk lasts through all changes. Others follow each other while shards move.
    let mut walk_until_rest = |members: &Cluster| {
        let clients = &mut members.nodes.iter().map(Node::connect).collect::<Vec<_>>();
        assert!(!until("a step", || slow.step(clients.last_mut()?, "COUNT 200").ok()));
        until("the cluster is at rest", || {
            assert_eq!(Walk::default().finish(clients, "COUNT 100"), keys);
            members.is_at_rest(clients.len()).then_some(())
        });
    };
    for count in [4, 5] {
        members.grow_to(count);
        walk_until_rest(&members);
    }
    members.nodes.remove(0).signal(libc::SIGKILL);
    walk_until_rest(&members);
    assert_eq!(slow.finish(&mut [members.nodes[0].connect()], "COUNT 50"), keys);

    // The last node lacks some shards, and has no quorum for the others.
    members.nodes[1..].iter().for_each(|node| node.signal(libc::SIGKILL));
    members.nodes.truncate(1);
    std::thread::scope(|scope| {
        for line in ["SCAN 0 COUNT 10000", "KEYS *", "DBSIZE", "RANDOMKEY", "DELPREFIX key:"] {
            let mut client = members.nodes[0].connect();
            scope.spawn(move || assert!(error(ask(&mut client, line)).contains("shard"), "{line}"));
        }
    });
}

#[test]
fn a_walk_is_whole_or_fails_while_shards_move_and_nodes_die() {
    check_moves_and_kills("log");
}

#[test]
fn a_leaderless_walk_is_whole_or_fails_while_shards_move_and_nodes_die() {
    check_moves_and_kills("leaderless");
}

#[test]
fn keys_beyond_the_memory_for_clients_are_refused_and_a_walk_gets_them() {
    let flags = "--cluster-timeout 20s --replicas 1 --scan-scope cluster --maxmemory-clients 16mb";
    let Cluster { nodes, .. } = &start(2, false, flags);
    let mut client = nodes[0].connect();
    let keys: Vec<_> = (10..30).flat_map(|part| fill(&mut client, &part.to_string().repeat(25_000), 10)).collect();
    assert!(error(ask(&mut client, "KEYS *")).starts_with("OOM"));
    let mut walk = Walk::default();
    assert_eq!(walk.step(&mut client, "COUNT 10000"), Ok(false));
    assert!(walk.finish(&mut [client], "COUNT 10000") == keys);
}

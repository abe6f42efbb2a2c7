//! Nodes that start together with one configuration form one cluster. A refused node says why. A first node
//! without seeds and directory finds its cluster again after a restart.

use std::net::{TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use crate::support::resp::Reply;
use crate::support::{
    Cluster, Member, Node, Scratch, Seeds, free_address, free_peer_address, node_command, refused, until,
};

/// Instances with the same configuration; their seeds are the addresses of all of them.
fn plan(count: usize) -> Cluster {
    Cluster::plan(count, &["--expect-nodes", &count.to_string()])
        .seeds(Seeds::All)
        .each_member(|_, member| member.without_dir())
}

/// Waits until all nodes are members of one cluster. Returns its name.
fn common_name(instances: &Cluster) -> String {
    let names: Vec<String> = instances.nodes.iter().map(|node| cluster(node, instances.nodes.len())).collect();
    assert!(names.iter().all(|name| *name == names[0]), "{names:?}");
    names[0].clone()
}

/// Waits until a node's cluster has `members` members. Returns its name.
fn cluster(node: &Node, members: usize) -> String {
    until("the cluster has all members", || {
        let status = node.try_status()?;
        (status["members"]["alive"] == members).then(|| status["cluster"].to_string())
    })
}

#[test]
fn three_instances_with_one_configuration_found_one_cluster_and_a_restart_finds_it() {
    let mut instances = plan(3).start_together();
    let name = common_name(&instances);
    let founders =
        instances.nodes.iter().filter(|node| node.output().contains("bootstraps a new, empty cluster")).count();
    assert_eq!(founders, 1);
    let founder =
        instances.nodes.iter().position(|node| node.output().contains("bootstraps a new")).expect("there is one");
    assert_eq!(instances.nodes[founder].connect().call(&["SET", "key", "value"]), Reply::ok());

    // It has no directory, so it has forgotten everything. It returns at once, so no node has noticed its absence.
    instances.nodes[founder].signal(libc::SIGKILL);
    instances.nodes[founder].wait();
    instances.nodes[founder] = instances.begin(founder);
    instances.nodes[founder].until_ready();
    assert_eq!(common_name(&instances), name);
    assert_eq!(instances.nodes[founder].connect().call(&["GET", "key"]), Reply::bulk("value"));
}

/// In these seconds shards get their copies and orderers, and links to new members are not up yet. Once, 1 to 3 of
/// 40 logins ended with `UNKNOWN` long before their timeout.
#[test]
fn whoever_logs_in_in_the_first_seconds_of_a_cluster_is_served() {
    let mut instances = plan(3);
    instances.nodes = (0..3).map(|at| instances.begin(at)).collect();
    let login = |node: &Node, at: usize| {
        let mut client = until("it answers", || TcpStream::connect(node.resp).ok().map(|_| node.connect()));
        let (begun, mut count) = (Instant::now(), 0);
        while begun.elapsed() < Duration::from_secs(4) {
            let token = format!("{at}-{count}");
            let commands: [(&[&str], Reply); 3] = [
                (&["SET", &format!("session:{token}"), &token, "NX", "EX", "60"], Reply::ok()),
                (&["INCR", &format!("logins:{token}")], Reply::Integer(1)),
                (&["GET", &format!("session:{token}")], Reply::bulk(&token)),
            ];
            for (command, expected) in commands {
                let (asked, reply) = (Instant::now(), client.call(command));
                assert_eq!(
                    reply,
                    expected,
                    "{command:?}, {:?} after the first, {:?}",
                    begun.elapsed(),
                    asked.elapsed()
                );
            }
            count += 1;
        }
    };
    std::thread::scope(|scope| {
        for (at, node) in instances.nodes.iter().enumerate() {
            scope.spawn(move || login(node, at));
        }
    });
    common_name(&instances);
}

/// Two instances were deployed anew without waiting. The second one was alone when it was told to stop, so it ended at
/// once, with code 0, and its successors founded an empty cluster.
#[test]
fn the_last_of_the_expected_instances_waits_for_a_successor() {
    let mut instances = plan(2).start_together();
    let name = common_name(&instances);
    assert_eq!(instances.nodes[0].connect().call(&["SET", "key", "value"]), Reply::ok());
    instances.nodes[0].signal(libc::SIGTERM);
    assert!(instances.nodes[0].wait().success());
    instances.nodes[1].signal(libc::SIGTERM);
    until("it waits", || instances.nodes[1].output().contains("no other node runs").then_some(()));
    instances.nodes[0] = instances.begin(0);
    assert!(instances.nodes[1].wait().success());
    instances.nodes[0].until_ready();
    assert_eq!(cluster(&instances.nodes[0], 1), name);
    let mut client = instances.nodes[0].connect();
    assert_eq!(client.call(&["GETDEL", "key"]), Reply::bulk("value"));
    instances.nodes[0].signal(libc::SIGTERM);
    assert!(instances.nodes[0].wait().success(), "without keys it has nothing to wait for");
}

/// Two new instances that expect each other, and have one more seed: the address of an old node.
struct Successors([Node; 2]);

impl Successors {
    fn of(old: &str, more: &[&str]) -> Successors {
        let peers = [0; 2].map(|_| free_peer_address().to_string());
        let seeds = format!("{old},{}", peers.join(","));
        let common = ["--cores", "1", "--shards", "32", "--seed", &seeds, "--expect-nodes", "2", "--http", "none"];
        let launch = |peer: &String| {
            Node::launch(&[&common[..], more, &["--listen", "127.0.0.1:0", "--peer-listen", peer]].concat())
        };
        Successors(peers.each_ref().map(launch))
    }

    /// How many of them have logged this text.
    fn said(&self, text: &str) -> usize {
        self.0.iter().filter(|node| node.output().contains(text)).count()
    }

    /// Asserts that both wait for this reason, and found no cluster.
    fn assert_wait(&self, reason: &str) {
        until("they decide", || (self.said("bootstraps a new") > 0 || self.said(reason) == 2).then_some(()));
        assert_eq!(self.said("bootstraps a new"), 0, "{}", self.0[0].output());
    }
}

/// The path of a new secret.
struct SecretFile(String, #[expect(dead_code, reason = "it removes the file")] Scratch);

impl SecretFile {
    fn new(name: &str) -> SecretFile {
        let folder = Scratch::new(name);
        let path = folder.at("secret");
        std::fs::write(&path, node_command(&["secret"]).output().expect("gridkv-node runs").stdout).unwrap();
        SecretFile(path, folder)
    }
}

/// New instances had a wrong flag, or the first secret. The members refused them, so they saw no cluster, and founded
/// an empty one that was ready for traffic.
#[test]
fn instances_that_a_member_refuses_found_no_cluster_beside_it() {
    let secret = SecretFile::new("first");
    for (shards, more) in [("64", &[][..]), ("32", &["--secret-file", &secret.0])] {
        let peer = free_peer_address().to_string();
        let mut member = Node::start(&["--cores", "1", "--shards", shards, "--peer-listen", &peer]);
        let new = Successors::of(&peer, more);
        new.assert_wait("no new cluster is bootstrapped");
        member.signal(libc::SIGTERM);
        member.wait();
        until("they found a cluster", || (new.said("bootstraps a new") == 1).then_some(()));
    }
}

/// The last old instance stood still for two seconds while its successors started. They were as many as expected, so
/// they founded an empty cluster after one second.
#[test]
fn instances_wait_for_a_seed_that_is_slow_to_answer() {
    let peer = free_peer_address().to_string();
    let member = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &peer]);
    member.signal(libc::SIGSTOP);
    let new = Successors::of(&peer, &[]);
    new.assert_wait("may only be slow");
    member.signal(libc::SIGCONT);
    cluster(&member, 3);
}

/// A proxy in front of a dead node accepts connections and hangs up. That was taken for a node without a secret.
#[test]
fn a_seed_that_only_hangs_up_does_not_prevent_a_founding() {
    let proxy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (seed, secret) = (proxy.local_addr().unwrap().to_string(), SecretFile::new("proxy"));
    std::thread::spawn(move || proxy.incoming().for_each(drop));
    let new = Successors::of(&seed, &["--secret-file", &secret.0]);
    until("they decide", || {
        (new.said("bootstraps a new") + new.said("no new cluster is bootstrapped") > 0).then_some(())
    });
    assert_eq!(new.said("bootstraps a new"), 1);
}

/// One of three instances had `--replicas 1` by mistake, and happened to found the cluster. Nobody said a word.
#[test]
fn instances_with_other_replicas_do_not_vote_together() {
    let peers = [0; 2].map(|_| free_peer_address().to_string());
    let common = ["--cores", "1", "--seed", &peers.join(","), "--expect-nodes", "2", "--http", "none", "--listen"];
    let launch = |peer: &str, replicas| {
        Node::launch(&[&common[..], &["127.0.0.1:0", "--peer-listen", peer, "--replicas", replicas]].concat())
    };
    Successors([launch(&peers[0], "3"), launch(&peers[1], "1")]).assert_wait("give all the same replicas");
}

#[test]
fn five_instances_with_one_configuration_found_one_cluster() {
    common_name(&plan(5).start_together());
}

#[test]
fn a_node_that_cannot_be_admitted_ends_at_once_and_says_why() {
    let peer = free_peer_address().to_string();
    let member = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &peer]);
    let (resp, http) = (member.resp.to_string(), member.http.to_string());
    for (shards, seed, hint) in [
        ("64", &peer, "hint: start it with --shards 32"),
        ("32", &resp, "hint: name a --peer-listen address"),
        ("32", &http, "hint: name a --peer-listen address"),
    ] {
        let (listen, own) = (free_address().to_string(), free_peer_address().to_string());
        let flags = ["--cores", "1", "--listen", &listen, "--http", "none", "--peer-listen", &own];
        let begun = Instant::now();
        let refusal = refused(&[&flags[..], &["--shards", shards, "--seed", seed]].concat());
        assert!(!refusal.status.success() && refusal.output.contains(hint), "{}", refusal.output);
        assert!(refusal.output.contains(&format!("{seed} refuses it")), "{}", refusal.output);
        // The node gets the refusal within milliseconds; otherwise it would wait for a minute.
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
    }
    let output = member.output();
    assert!(output.contains("this node refuses another one") && output.contains("--shards 32"), "{output}");
}

/// The second node was once ready, and nobody noticed that there were two clusters.
#[test]
fn a_founder_by_mistake_that_is_started_again_with_a_seed_names_both_clusters() {
    let scratch = Scratch::new("founding");
    let dir = scratch.join("node");
    let (first, second) = (free_peer_address().to_string(), free_peer_address().to_string());
    let common = ["--cores", "1", "--shards", "32"];
    let one = Node::start(&[&common[..], &["--peer-listen", &first]].concat());
    assert_eq!(one.connect().call(&["SET", "key", "value"]), Reply::ok());
    let place = ["--peer-listen", &second, "--dir", dir.to_str().expect("a plain path")];
    let mut two = Node::start(&[&common[..], &place].concat());
    two.signal(libc::SIGTERM);
    assert!(two.wait().success());
    let (listen, http) = (free_address().to_string(), free_address().to_string());
    let again = refused(&[&common[..], &place, &["--seed", &first, "--listen", &listen, "--http", &http]].concat());
    let told = "does not take a node of cluster";
    assert!(!again.status.success() && again.output.contains(told), "{}", again.output);
    assert!(again.output.contains("hint: correct the seeds, or restart"), "{}", again.output);
    assert!(one.output().contains(told), "{}", one.output());
    assert_eq!(one.connect().call(&["GET", "key"]), Reply::bulk("value"));
}

/// In a container a node listens on all addresses, and nobody knows its own before it starts.
#[test]
fn instances_on_all_addresses_find_their_own_and_the_health_check_waits_for_them() {
    let peers = [0; 3].map(|_| free_peer_address());
    let seeds = peers.map(|peer| peer.to_string()).join(",");
    let begin = |peer: &std::net::SocketAddr| {
        let everywhere = format!("0.0.0.0:{}", peer.port());
        let common = ["--cores", "1", "--shards", "32", "--seed", &seeds, "--expect-nodes", "3", "--insecure"];
        Node::begin(&[&common[..], &["--peer-listen", &everywhere]].concat())
    };
    let health = |node: &Node| refused(&["health", "--http", &node.http.to_string()]);
    let mut nodes = vec![begin(&peers[0])];
    let alone = until("it says why", || Some(health(&nodes[0])).filter(|said| said.output.contains("not a member")));
    assert_eq!(alone.status.code(), Some(1), "{}", alone.output);
    nodes.extend(peers[1..].iter().map(begin));
    for (node, peer) in nodes.iter_mut().zip(peers) {
        node.until_ready();
        cluster(node, 3);
        assert!(node.output().contains(&format!("advertise={peer}")), "{}", node.output());
        let ready = health(node);
        assert!(ready.status.success() && ready.output == "ready\n", "{}", ready.output);
    }
}

/// A first node without seeds, and others that name it. None has a directory. A key is set, and a lock is held.
fn with_first_node(count: usize, flags: &[&str]) -> Cluster {
    let nodes = Cluster::plan(count, flags).each_member(|_, member| member.patient().without_dir()).start();
    nodes.run(0, "SET stock 5");
    nodes.run(0, "SET lock first NX");
    nodes
}

#[track_caller]
fn assert_has_the_keys(nodes: &Cluster, at: usize) {
    assert_eq!(nodes.ask(at, "GET stock"), Reply::bulk("5"));
    assert_ne!(nodes.ask(at, "SET lock second NX"), Reply::ok(), "the lock is held");
}

/// Ends the first node with a signal, and starts it again when the others no longer count it.
fn assert_first_node_returns(mut nodes: Cluster, signal: i32) {
    let name = common_name(&nodes);
    nodes.end(0, signal);
    cluster(&nodes.nodes[1], nodes.nodes.len() - 1);
    nodes.start_again(0);
    assert_eq!(common_name(&nodes), name);
    assert_has_the_keys(&nodes, 0);
}

#[test]
fn a_first_node_that_is_killed_finds_its_cluster_again() {
    assert_first_node_returns(with_first_node(3, &[]), libc::SIGKILL);
}

#[test]
fn a_first_node_that_has_left_finds_its_cluster_again_also_with_a_secret() {
    let secret = SecretFile::new("returns");
    assert_first_node_returns(with_first_node(3, &["--secret-file", &secret.0]), libc::SIGTERM);
}

#[test]
fn the_first_of_two_leaderless_nodes_finds_the_other_again() {
    assert_first_node_returns(with_first_node(2, &["--replication", "leaderless"]), libc::SIGTERM);
}

#[test]
fn a_first_node_whose_disk_is_replaced_finds_its_cluster_again() {
    let mut nodes = Cluster::plan(3, &["--backend", "file"]).each_member(|_, member| member.patient()).start();
    nodes.run(0, "MSET stock 5 lock first");
    nodes.kill(0);
    std::fs::remove_dir_all(&nodes.members[0].dir).unwrap();
    nodes.start_again(0);
    assert_has_the_keys(&nodes, 0);
}

/// The first of two nodes is the only voter, so nobody can admit its next process.
#[test]
fn the_first_of_two_nodes_serves_nobody_after_a_kill_until_the_other_takes_over() {
    let mut nodes = with_first_node(2, &[]);
    nodes.kill(0);
    nodes.nodes[0] = nodes.begin(0);
    until("it says why it waits", || nodes.nodes[0].output().contains("too few of its voters answer").then_some(()));
    assert_eq!(nodes.nodes[0].http_get("/readyz").map(|(status, _)| status), Some(503));
    until("the other takes over", || nodes.nodes[1].admin(&["takeover"]).result().ok());
    nodes.nodes[0].until_ready();
    assert_has_the_keys(&nodes, 0);
}

/// Kills the first node, and starts `next` in its place while all others are frozen. It must end when they go on.
fn assert_gives_way(nodes: &mut Cluster, next: &Member) {
    nodes.nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    nodes.kill(0);
    let mut second = next.start(&[]);
    assert_eq!(second.connect().call(&["SET", "stock", "6"]), Reply::ok());
    nodes.nodes[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
    assert_eq!(second.wait().code(), Some(1));
    assert!(second.output().contains("its former one still runs"), "{}", second.output());
}

#[test]
fn a_first_node_stops_when_old_members_appear_late_and_its_next_start_joins_them() {
    let secret = SecretFile::new("late");
    let mut nodes = with_first_node(3, &["--secret-file", &secret.0]);
    let first = nodes.members[0].clone();
    assert_gives_way(&mut nodes, &first);
    nodes.start_again(0);
    assert_has_the_keys(&nodes, 0);
}

#[test]
fn the_directory_of_a_second_cluster_is_refused() {
    let mut nodes = Cluster::plan(3, &[]).start();
    let first = nodes.members[0].clone();
    std::fs::rename(&first.dir, nodes.folder.join("lost")).unwrap();
    assert_gives_way(&mut nodes, &first);
    let refusal = first.refusal(&[]);
    assert!(refusal.contains("belongs to a second cluster") && refusal.contains("--seed 127."), "{refusal}");
}

/// One stranger is given the node as a seed by mistake. The other runs longer than the node, calls its address from the
/// start, and has another secret.
#[test]
fn members_of_other_clusters_do_not_stop_a_first_node() {
    let (first, secret) = (Member::new(&[]).without_dir(), SecretFile::new("stranger"));
    let mut others = Vec::new();
    let mut start_stranger = |flags: &[&str]| {
        let founder = Member::new(flags).without_dir();
        others.push(founder.start(&[]));
        // It must not ask the first node before it is a member.
        let stranger = Member::new(flags);
        stranger.start(&[&founder]).signal(libc::SIGKILL);
        others.push(stranger.start(&[&founder, &first]));
    };
    start_stranger(&["--secret-file", &secret.0]);
    let mut node = first.start(&[]);
    assert_eq!(node.connect().call(&["SET", "key", "value"]), Reply::ok());
    start_stranger(&[]);
    // The last datagram is the heartbeat of an old member, but no node listens at its sender's address.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for datagram in [&b"GB"[..], b"GK\x01\x01 no cluster and no packet", b"GBany name\0\0\0\0\0\0\0\0\0\x01"] {
        socket.send_to(datagram, &first.peer).unwrap();
    }
    let refusals = || node.output().matches("does not take a node of cluster").count();
    until("the stranger is refused", || (refusals() > 0).then_some(()));
    until("its status names the seed", || others[3].status().to_string().contains("look at the seed").then_some(()));
    node.assert_well();
    assert_eq!(node.connect().call(&["GET", "key"]), Reply::bulk("value"));
}

/// Each node is killed as soon as the one before is ready. All of them are new to the cluster by the end.
#[test]
fn the_next_node_may_be_killed_as_soon_as_a_restarted_one_is_ready() {
    let mut nodes = plan(3).each_member(|_, member| member.patient()).start_together();
    nodes.run(0, "MSET stock 5 lock first");
    for at in (0..3).chain(0..2) {
        nodes.kill(at);
        nodes.nodes[at] = nodes.begin(at);
        nodes.nodes[at].until_ready();
        assert_eq!(nodes.nodes[at].status()["voters"].as_array().map(Vec::len), Some(3));
    }
    assert_has_the_keys(&nodes, 2);
}

/// The old node is frozen, so its links stay open. It still counts as alive when its successor joins.
#[test]
fn the_successor_of_a_node_that_has_vanished_is_ready_only_with_its_copies_and_its_vote() {
    let nodes = with_first_node(3, &[]);
    nodes.nodes[2].signal(libc::SIGSTOP);
    let status = Member::new(&[]).without_dir().start(&[&nodes.members[0]]).status();
    assert!(status["here"]["copies"] == 32 && status["failures_tolerated"] == 1, "{status}");
}

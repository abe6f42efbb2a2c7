//! A leaderless cluster of real processes switches to the replicated log under load. No client sees an error, and if a
//! node fails in any stage, nothing that was acknowledged is lost or done twice.
//!
//! The node that fails is this program: it embeds a node that freezes when its map reaches a stage (`src/fault.rs`).

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::Scope;
use std::time::Duration;

use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, Member, Node, RaiseOnDrop, until};

const KEYS: usize = 600;

/// Members with so many cores and with fixed ports, of which none runs yet.
fn plan(cores: &[usize]) -> Cluster {
    let plan = Cluster::plan(cores.len(), &["--replication", "leaderless"]);
    plan.each_member(|at, member| member.patient().with_fixed_ports().with_cores(cores[at]))
}

fn start(plan: &Cluster, at: usize) -> Node {
    let mut node = plan.begin(at);
    node.until_ready();
    node
}

/// Starts a node that freezes in that stage.
fn start_to_freeze(plan: &Cluster, at: usize, stage: &str) -> Node {
    let (member, seed) = (&plan.members[at], &plan.members[0]);
    let mut command = Command::new(std::env::current_exe().expect("a running test has a path"));
    command.args(["--ignored", "--exact", "switch::embedded_node"]).env("FREEZE_IN_STAGE", stage);
    let addresses = format!("{} {} {} {}", member.resp(), member.http(), member.peer, seed.peer);
    command.env("NODE_ADDRESSES", addresses).env("NODE_DIR", &member.dir);
    let mut node = Node::spawn(command);
    (node.resp, node.http) = (member.resp(), member.http());
    node.until_ready();
    node
}

#[test]
#[ignore = "no test: the other tests run it as a node"]
fn embedded_node() {
    let [addresses, dir] = ["NODE_ADDRESSES", "NODE_DIR"].map(|name| std::env::var(name).expect("a test has set it"));
    let at: Vec<SocketAddr> = addresses.split(' ').map(|at| at.parse().unwrap()).collect();
    let builder = gridkv::GridKv::builder().cores("1").unwrap().shards(32).unwrap().dir(dir);
    let _node = builder.listen(at[0]).http(at[1]).peer_listen(at[2]).seeds([at[3].to_string()]).start().unwrap();
    loop {
        std::thread::park();
    }
}

fn until_whole(nodes: &[Node]) {
    for node in nodes {
        until("every shard has its copies", || {
            let status = node.status();
            let is_whole = ["degraded", "moving", "filling"].iter().all(|what| status["shards"][what] == 0);
            (is_whole && status["members"]["alive"] == nodes.len()).then_some(())
        });
    }
}

/// Orders the switch until it is done. The planner may still change the map, and a busy machine may be too slow.
fn switch(nodes: &[Node]) {
    until("the switch is done", || {
        let wait = |why: &String| {
            eprint!("{why}");
            std::thread::sleep(Duration::from_millis(200));
        };
        nodes[0].admin(&["replication", "log"]).result().inspect_err(wait).ok()
    });
    for node in nodes {
        until("every node has the log", || (node.json("REPLICATION-STATUS")["replication"] == "log").then_some(()));
    }
}

fn for_keys(node: &Node, command: impl Fn(usize) -> String) -> Vec<Reply> {
    let commands: Vec<_> = (0..KEYS).map(|key| command(key).split(' ').map(Vec::from).collect()).collect();
    node.connect().pipeline(&commands)
}

/// Of three keys one stays, one is deleted, and one expires at once.
fn fill(node: &Node) {
    let written = for_keys(node, |key| format!("SET k{key} v{key} PX {}", if key % 3 == 2 { 1 } else { 3_600_000 }));
    let deleted = for_keys(node, |key| format!("DEL k{}", key / 3 * 3 + 1));
    assert!(!written.iter().chain(&deleted).any(Reply::is_error));
}

fn assert_filled(node: &Node) {
    let values = (0..KEYS).map(|key| if key % 3 == 0 { Reply::bulk(format!("v{key}")) } else { Reply::Null });
    assert_eq!(for_keys(node, |key| format!("GET k{key}")), Vec::from_iter(values));
}

/// A client at each node, which counts. They end with this value, after a failure too.
struct Load<'a> {
    counts: &'a [AtomicI64],
    is_over: RaiseOnDrop<'a>,
}

impl<'a> Load<'a> {
    /// `has_faults`: errors and broken connections are expected.
    fn start(&self, scope: &'a Scope<'a, '_>, machines: &'a [Member], has_faults: bool) {
        let is_over = self.is_over.0;
        for (machine, acknowledged) in machines.iter().zip(self.counts) {
            scope.spawn(move || count(machine.resp(), acknowledged, is_over, has_faults));
        }
        self.until_served();
    }

    fn until_served(&self) {
        self.until_served_at(0..self.counts.len());
    }

    fn until_served_at(&self, nodes: std::ops::Range<usize>) {
        for count in &self.counts[nodes] {
            let wanted = count.load(Ordering::Relaxed) + 10;
            until("the node takes writes", || (count.load(Ordering::Relaxed) >= wanted).then_some(()));
        }
    }
}

/// Increments a counter: each increment is done at most once, and an acknowledged one exactly once. Without faults it
/// also writes keys of several shards in one command, and reads them back.
fn count(at: SocketAddr, acknowledged: &AtomicI64, is_over: &AtomicBool, has_faults: bool) {
    let (key, mut client, mut unknown) = (format!("counter:{at}"), None, 0);
    while !is_over.load(Ordering::Relaxed) {
        let Some(open) = &mut client else {
            let is_up = || TcpStream::connect(at).is_ok();
            until("the node is back", || (is_over.load(Ordering::Relaxed) || is_up()).then_some(()));
            client = is_up().then(|| Client::connect(at));
            continue;
        };
        match open.try_call(&["INCR", &key]) {
            Some(Reply::Integer(now)) => {
                let last = acknowledged.swap(now, Ordering::Relaxed);
                assert!((last + 1..=last + 1 + unknown).contains(&now), "{key}: {now} after {last}");
                unknown = 0;
                if !has_faults {
                    let (three, value) = (format!("a{at} b{at} c{at}"), Reply::bulk(now.to_string()));
                    assert_eq!(ask(open, &format!("MSET a{at} {now} b{at} {now} c{at} {now}")), Reply::ok());
                    assert_eq!(ask(open, &format!("MGET {three}")).elements(), [(); 3].map(|()| value.clone()));
                }
            }
            Some(Reply::Error(text)) if has_faults => {
                unknown += i64::from(text.starts_with("UNKNOWN"));
            }
            None if has_faults => (client, unknown) = (None, unknown + 1),
            other => panic!("{key}: {other:?}"),
        }
        // Several clusters share the machine.
        std::thread::sleep(Duration::from_millis(if has_faults { 10 } else { 1 }));
    }
}

/// A leaderless cluster with data.
fn prepare(nodes: &[Node]) {
    until_whole(nodes);
    fill(&nodes[0]);
}

#[test]
fn a_cluster_switches_under_load_and_no_client_sees_an_error() {
    // With four nodes, each lacks some shards. Their numbers of cores differ.
    let plan = plan(&[1, 2, 1, 2]);
    let nodes: Vec<Node> = (0..4).map(|at| start(&plan, at)).collect();
    prepare(&nodes);
    until("every node orders commands, so that no change of orderers disturbs the clients", || {
        nodes[0].json("MEMBERS").as_array()?.iter().all(|member| member["orders"] != 0).then_some(())
    });
    assert!(nodes[0].metric("gridkv_tombstones") > 0.0);
    let (mut watcher, mut other) = (nodes[1].connect(), nodes[2].connect());
    assert_eq!(ask(&mut watcher, "WATCH watched"), Reply::ok());

    let (counts, is_over) = ([(); 4].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = Load { counts: &counts, is_over: RaiseOnDrop(&is_over) };
        load.start(scope, &plan.members, false);
        switch(&nodes);
        load.until_served();
    });

    nodes.iter().for_each(assert_filled);
    assert_eq!(ask(&mut other, "SET watched 1"), Reply::ok());
    assert!(["MULTI", "SET watched 2", "EXEC"].iter().all(|line| !ask(&mut watcher, line).is_error()));
    assert_eq!(ask(&mut other, "GET watched"), Reply::bulk("1"), "a WATCH from before the switch holds");
    for node in &nodes {
        until("the primaries have removed all tombstones", || (node.metric("gridkv_tombstones") == 0.0).then_some(()));
    }
    assert!(nodes[3].admin(&["replication", "log"]).success().contains("already"));
    assert!(nodes[3].admin(&["replication", "leaderless"]).failure().contains("no way back"));
    assert_eq!(ask(&mut other, "FLUSHALL"), Reply::ok(), "only the log takes it");
}

#[test]
fn a_node_alone_switches_and_then_shares_its_data() {
    let plan = plan(&[2, 1]);
    let mut nodes = vec![start(&plan, 0)];
    prepare(&nodes);
    switch(&nodes);
    assert_filled(&nodes[0]);
    nodes.push(start(&plan, 1));
    until_whole(&nodes);
    until("the second node has the data", || {
        (ask(&mut nodes[1].connect(), "GET k0") == Reply::bulk("v0")).then_some(())
    });
    nodes.iter().for_each(assert_filled);
}

/// What becomes of the node that has frozen.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Killed,
    /// It goes on when the others have served without it.
    Thawed,
}

/// The third node freezes in a stage of a switch that the node `by` has begun.
fn fail_in(stage: &str, by: usize, fate: Fate) {
    let plan = plan(&[1; 3]);
    let mut nodes = vec![start(&plan, 0), start(&plan, 1), start_to_freeze(&plan, 2, stage)];
    prepare(&nodes);
    let (counts, is_over) = ([(); 3].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = Load { counts: &counts, is_over: RaiseOnDrop(&is_over) };
        load.start(scope, &plan.members, true);
        // The order may never be answered, so the test does not wait for that.
        let mut orders = Vec::new();
        until("the node freezes", || {
            if nodes[0].json("REPLICATION-STATUS")["stage"].is_null() && !nodes[2].stands_still() {
                orders.push(nodes[by].connect());
                orders.last_mut()?.send_raw(b"CLUSTER GRIDKV REPLICATION LOG\r\n");
                std::thread::sleep(Duration::from_millis(100));
            }
            nodes[2].stands_still().then_some(())
        });
        if fate == Fate::Killed {
            nodes[2].signal(libc::SIGKILL);
            nodes[2].wait();
        }
        let status = until("the switch ends", || {
            Some(nodes[0].json("REPLICATION-STATUS")).filter(|status| status["stage"].is_null())
        });
        if stage != "log" {
            assert_eq!(status["replication"], "leaderless");
            // The planner may come first.
            let is_told = |why: &str| why.contains("member 3") || why.contains("the map has changed");
            assert!(by != 0 || status["failure"].as_str().is_some_and(is_told), "{status}");
        }
        load.until_served_at(0..2);
        match fate {
            Fate::Killed => nodes[2] = start(&plan, 2),
            Fate::Thawed => nodes[2].signal(libc::SIGCONT),
        }
        until_whole(&nodes);
        load.until_served();
        switch(&nodes);
        load.until_served();
    });
    nodes.iter().for_each(assert_filled);
}

#[test]
fn a_node_is_killed_during_the_repair_pass() {
    fail_in("repair", 0, Fate::Killed);
}

#[test]
fn a_node_is_killed_during_the_pause() {
    fail_in("pause", 0, Fate::Killed);
}

#[test]
fn the_node_that_switches_is_killed_while_all_are_sealed() {
    fail_in("seal", 2, Fate::Killed);
}

#[test]
fn a_node_is_killed_before_it_adopts_the_log() {
    fail_in("log", 0, Fate::Killed);
}

#[test]
fn a_sealed_node_is_frozen_until_the_switch_is_cancelled() {
    fail_in("seal", 0, Fate::Thawed);
}

#[test]
fn a_node_is_frozen_across_the_switch() {
    fail_in("log", 0, Fate::Thawed);
}

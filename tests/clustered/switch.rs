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
use crate::support::{Node, Scratch, cpus, free_address, free_peer_address, node_command, until};
use serde_json::Value;

const KEYS: usize = 600;

/// The addresses and the directory of a node, which outlive its process.
struct Machine {
    resp: SocketAddr,
    http: SocketAddr,
    peer: SocketAddr,
    seed: Option<SocketAddr>,
    dir: Scratch,
}

impl Machine {
    fn all(count: usize) -> Vec<Machine> {
        let peers: Vec<SocketAddr> = (0..count).map(|_| free_peer_address()).collect();
        let machine = |(n, &peer)| Machine {
            resp: free_address(),
            http: free_address(),
            peer,
            seed: (n > 0).then_some(peers[0]),
            dir: Scratch::new("switch"),
        };
        peers.iter().enumerate().map(machine).collect()
    }

    fn start(&self, cores: usize) -> Node {
        let mut command = node_command(&["--replication", "leaderless", "--shards", "32", "--cluster-timeout", "20s"]);
        command.args(["--cores", &cores.min(cpus()).to_string()]).arg("--dir").arg(&self.dir);
        let addresses = [("--listen", self.resp), ("--http", self.http), ("--peer-listen", self.peer)];
        for (flag, address) in addresses.into_iter().chain(self.seed.map(|seed| ("--seed", seed))) {
            command.args([flag, &address.to_string()]);
        }
        self.spawn(command)
    }

    /// Starts a node that freezes in that stage.
    fn start_to_freeze(&self, stage: &str) -> Node {
        let mut command = Command::new(std::env::current_exe().expect("a running test has a path"));
        let addresses = [self.resp, self.http, self.peer, self.seed.expect("it joins")].map(|at| at.to_string());
        command.args(["--ignored", "--exact", "switch::embedded_node"]).env("FREEZE_IN_STAGE", stage);
        command.env("NODE_ADDRESSES", addresses.join(" ")).env("NODE_DIR", &self.dir);
        self.spawn(command)
    }

    fn spawn(&self, command: Command) -> Node {
        let mut node = Node::spawn(command);
        (node.resp, node.http) = (self.resp, self.http);
        node.until_ready();
        node
    }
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

fn json(node: &Node, what: &str) -> Value {
    serde_json::from_slice(node.connect().call(&["CLUSTER", "GRIDKV", what]).bytes()).expect("the answer is JSON")
}

fn until_whole(nodes: &[Node]) {
    for node in nodes {
        until("every shard has its copies", || {
            let status = json(node, "STATUS");
            let is_whole = ["degraded", "moving", "filling"].iter().all(|what| status["shards"][what] == 0);
            (is_whole && status["members"]["alive"] == nodes.len()).then_some(())
        });
    }
}

/// Runs `gridkv-node admin`. Returns its output, as an error if it has failed.
fn admin(at: SocketAddr, words: &[&str]) -> Result<String, String> {
    let output = node_command(&["admin", "--node", &at.to_string()]).args(words).output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("it prints text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Orders the switch until it is done. The planner may still change the map, and a busy machine may be too slow.
fn switch(nodes: &[Node]) {
    until("the switch is done", || {
        let wait = |why: &String| {
            eprint!("{why}");
            std::thread::sleep(Duration::from_millis(200));
        };
        admin(nodes[0].resp, &["replication", "log"]).inspect_err(wait).ok()
    });
    for node in nodes {
        until("every node has the log", || (json(node, "REPLICATION-STATUS")["replication"] == "log").then_some(()));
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

fn metric(node: &Node, name: &str) -> f64 {
    let (_, page) = node.http_get("/metrics").expect("the page");
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    page.lines().find_map(value).unwrap_or_else(|| panic!("there is no metric {name}"))
}

/// A client at each node, which counts. They end with this value, after a failure too.
struct Load<'a> {
    counts: &'a [AtomicI64],
    is_over: &'a AtomicBool,
}

impl<'a> Load<'a> {
    /// `has_faults`: errors and broken connections are expected.
    fn start(&self, scope: &'a Scope<'a, '_>, machines: &'a [Machine], has_faults: bool) {
        let is_over = self.is_over;
        for (machine, acknowledged) in machines.iter().zip(self.counts) {
            scope.spawn(move || count(machine.resp, acknowledged, is_over, has_faults));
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

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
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

/// A leaderless cluster that is upgraded, with data.
fn prepare(nodes: &[Node]) {
    until_whole(nodes);
    fill(&nodes[0]);
    until("the cluster is upgraded", || admin(nodes[0].resp, &["upgrade"]).ok());
}

#[test]
fn a_cluster_switches_under_load_and_no_client_sees_an_error() {
    // With four nodes, each lacks some shards. Their numbers of cores differ.
    let machines = Machine::all(4);
    let nodes: Vec<Node> = machines.iter().enumerate().map(|(n, machine)| machine.start(1 + n % 2)).collect();
    until_whole(&nodes);
    assert!(admin(nodes[0].resp, &["replication", "log"]).unwrap_err().contains("gridkv-node admin upgrade"));
    prepare(&nodes);
    until("every node orders commands, so that no change of orderers disturbs the clients", || {
        json(&nodes[0], "MEMBERS").as_array()?.iter().all(|member| member["orders"] != 0).then_some(())
    });
    assert!(metric(&nodes[0], "gridkv_tombstones") > 0.0);
    let (mut watcher, mut other) = (nodes[1].connect(), nodes[2].connect());
    assert_eq!(ask(&mut watcher, "WATCH watched"), Reply::ok());

    let (counts, is_over) = ([(); 4].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = Load { counts: &counts, is_over: &is_over };
        load.start(scope, &machines, false);
        switch(&nodes);
        load.until_served();
    });

    nodes.iter().for_each(assert_filled);
    assert_eq!(ask(&mut other, "SET watched 1"), Reply::ok());
    assert!(["MULTI", "SET watched 2", "EXEC"].iter().all(|line| !ask(&mut watcher, line).is_error()));
    assert_eq!(ask(&mut other, "GET watched"), Reply::bulk("1"), "a WATCH from before the switch holds");
    for node in &nodes {
        until("the primaries have removed all tombstones", || (metric(node, "gridkv_tombstones") == 0.0).then_some(()));
    }
    assert!(admin(nodes[3].resp, &["replication", "log"]).unwrap().contains("already"));
    assert!(admin(nodes[3].resp, &["replication", "leaderless"]).unwrap_err().contains("no way back"));
    assert_eq!(ask(&mut other, "FLUSHALL"), Reply::ok(), "only the log takes it");
}

#[test]
fn a_node_alone_switches_and_then_shares_its_data() {
    let machines = Machine::all(2);
    let mut nodes = vec![machines[0].start(2)];
    prepare(&nodes);
    switch(&nodes);
    assert_filled(&nodes[0]);
    nodes.push(machines[1].start(1));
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
    let machines = Machine::all(3);
    let mut nodes = vec![machines[0].start(1), machines[1].start(1), machines[2].start_to_freeze(stage)];
    prepare(&nodes);
    let (counts, is_over) = ([(); 3].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = Load { counts: &counts, is_over: &is_over };
        load.start(scope, &machines, true);
        // The order may never be answered, so the test does not wait for that.
        let mut orders = Vec::new();
        until("the node freezes", || {
            if json(&nodes[0], "REPLICATION-STATUS")["stage"].is_null() && !nodes[2].stands_still() {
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
            Some(json(&nodes[0], "REPLICATION-STATUS")).filter(|status| status["stage"].is_null())
        });
        if stage != "log" {
            assert_eq!(status["replication"], "leaderless");
            // The planner may come first.
            let is_told = |why: &str| why.contains("member 3") || why.contains("the map has changed");
            assert!(by != 0 || status["failure"].as_str().is_some_and(is_told), "{status}");
        }
        load.until_served_at(0..2);
        match fate {
            Fate::Killed => nodes[2] = machines[2].start(1),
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

//! A running cluster of the last release upgrades node by node, under writes, and loses none of them.
//!
//! The tests need that release's `gridkv-node`, named by `GRIDKV_RELEASED_NODE`; `scripts/test-long` builds it.

mod support;

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use serde_json::Value;
use support::resp::{Client, Reply};
use support::{Node, cpus, free_address, free_peer_address, node_binary, until};

const KEYS: usize = 1000;

/// The addresses and the directory that a node has with either program.
struct Machine {
    resp: SocketAddr,
    http: SocketAddr,
    flags: Vec<String>,
}

impl Machine {
    fn start(&self, program: &Path) -> Node {
        let mut command = Command::new(program);
        command.env_clear().args(&self.flags).args(["--listen", &self.resp.to_string()]);
        command.args(["--http", &self.http.to_string()]);
        let mut node = Node::spawn(command);
        (node.resp, node.http) = (self.resp, self.http);
        node.until_ready();
        node
    }
}

/// Removes the directories and ends the writers, after a failure too.
struct Cleanup<'a>(&'a Path, &'a AtomicBool);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        self.1.store(true, Ordering::Relaxed);
        let _ = fs::remove_dir_all(self.0);
    }
}

fn until_whole(nodes: &[Node]) {
    for node in nodes {
        until("three copies of every shard, and any node may stop", || {
            let status = node.connect().call(&["CLUSTER", "GRIDKV", "STATUS"]);
            let status: Value = serde_json::from_slice(status.bytes()).expect("the answer is JSON");
            let is_whole = ["degraded", "moving", "filling"].iter().all(|what| status["shards"][what] == 0);
            (is_whole && status["members"]["alive"] == 3 && node.http_get("/safe-to-restart")?.0 == 200).then_some(())
        });
    }
}

/// For each key, this command with the key behind its name, in the key's database.
fn for_keys(node: &Node, words: impl Fn(usize) -> String) -> Vec<Reply> {
    let commands = (0..KEYS).flat_map(|key| [format!("SELECT {}", key % 16), words(key)]);
    let commands: Vec<_> = commands.map(|command| command.split(' ').map(Vec::from).collect()).collect();
    node.connect().pipeline(&commands).into_iter().skip(1).step_by(2).collect()
}

/// Increments a counter through one node. Each increment is done at most once, and an acknowledged one exactly once.
fn count(machine: &Machine, acknowledged: &AtomicI64, is_over: &AtomicBool) {
    let (key, mut client, mut unknown) = (format!("counter:{}", machine.resp), None, 0);
    while !is_over.load(Ordering::Relaxed) {
        let Some(open) = &mut client else {
            let is_up = || TcpStream::connect(machine.resp).is_ok();
            until("the node is back", || (is_over.load(Ordering::Relaxed) || is_up()).then_some(()));
            client = is_up().then(|| Client::connect(machine.resp));
            continue;
        };
        match open.try_call(&["INCR", &key]) {
            Some(Reply::Integer(now)) => {
                let last = acknowledged.swap(now, Ordering::Relaxed);
                assert!((last + 1..=last + 1 + unknown).contains(&now), "{key}: {now} after {last}");
                unknown = 0;
            }
            Some(Reply::Error(text)) if text.starts_with("UNKNOWN") => unknown += 1,
            Some(Reply::Error(text)) => assert!(text.starts_with("TRYAGAIN") || text.starts_with("LOADING"), "{text}"),
            Some(reply) => panic!("{reply:?}"),
            None => (client, unknown) = (None, unknown + 1),
        }
    }
}

fn upgrade(has_secret: bool) {
    let Some(released) = std::env::var_os("GRIDKV_RELEASED_NODE").map(PathBuf::from) else {
        return eprintln!("skipped: GRIDKV_RELEASED_NODE does not name the gridkv-node of the last release");
    };
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("upgrade-{}-{has_secret}", std::process::id()));
    let (secret, peers) = (dir.join("secret"), [(); 3].map(|()| free_peer_address().to_string()));
    fs::create_dir_all(&dir).unwrap();
    fs::write(&secret, Command::new(&released).arg("secret").output().expect("the release runs").stdout).unwrap();
    let machines = [0, 1, 2].map(|n| {
        let (own, cores) = (dir.join(n.to_string()), (1 + n % 2).min(cpus()).to_string());
        let mut flags = vec!["--cores", &cores, "--shards", "32", "--cluster-timeout", "20s"];
        flags.extend(["--peer-listen", &peers[n], "--dir", own.to_str().unwrap()]);
        flags.extend(["--seed", &peers[0]].into_iter().filter(|_| n > 0));
        flags.extend(["--secret-file", secret.to_str().unwrap()].into_iter().filter(|_| has_secret));
        Machine { resp: free_address(), http: free_address(), flags: flags.into_iter().map(String::from).collect() }
    });
    let mut nodes = machines.each_ref().map(|machine| machine.start(&released));
    until_whole(&nodes);
    let expiry = |key: usize| 4_102_444_800_000 + key as i64;
    let written = for_keys(&nodes[0], |key| format!("SET k{key} v{key} PXAT {}", expiry(key)));
    assert!(written.iter().all(|reply| *reply == Reply::ok()));

    let (counters, is_over) = ([(); 3].map(|()| AtomicI64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _cleanup = Cleanup(&dir, &is_over);
        for (machine, counter) in machines.iter().zip(&counters) {
            scope.spawn(|| count(machine, counter, &is_over));
        }
        // The first node also goes back once, so that the release reads the files and the copies of this version.
        for (n, program) in
            [(0, node_binary()), (1, node_binary()), (0, &released), (2, node_binary()), (0, node_binary())]
        {
            nodes[n].signal(libc::SIGTERM);
            assert!(nodes[n].wait().success());
            nodes[n] = machines[n].start(program);
            until_whole(&nodes);
            for (node, counter) in nodes.iter().zip(&counters) {
                let wanted = counter.load(Ordering::Relaxed) + 20;
                until("each node takes writes", || (counter.load(Ordering::Relaxed) >= wanted).then_some(()));
                let values = (0..KEYS).map(|key| Reply::bulk(format!("v{key}")));
                assert!(for_keys(node, |key| format!("GET k{key}")).into_iter().eq(values));
            }
        }
        let expiries = (0..KEYS).map(|key| Reply::Integer(expiry(key)));
        assert!(for_keys(&nodes[0], |key| format!("PEXPIRETIME k{key}")).into_iter().eq(expiries));
    });
}

#[test]
#[ignore = "needs the last release's program in GRIDKV_RELEASED_NODE"]
fn a_cluster_upgrades_node_by_node() {
    upgrade(false);
}

#[test]
#[ignore = "needs the last release's program in GRIDKV_RELEASED_NODE"]
fn a_cluster_with_a_secret_upgrades_node_by_node() {
    upgrade(true);
}

//! Starts real nodes for the black-box tests and connects to them.
//!
//! These tests see only what a user sees: a process, its exit code, its log, a port.
//!
//! - [`Node`] owns one `gridkv-node` process. It is ready when the constructor returns, and ends when the value is
//!   dropped. If the test fails, the node's output is printed.
//! - [`Cluster`] owns three nodes that all hold every key.
//! - [`resp`] is a small RESP client of our own, which can also send invalid bytes.
//! - [`Scratch`] is a folder for the files of one test.
//! - [`until`] waits for a condition; no test waits for a fixed time.
//!
//! The binary is `$GRIDKV_NODE` if set (`scripts/test` sets it), otherwise the one that cargo builds with
//! the profile that this test was built with.

#![allow(unreachable_pub, dead_code, reason = "every test program has a copy and uses its own part of it")]

pub mod redis;
pub mod resp;
mod scratch;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

pub use scratch::Scratch;

/// How long a test waits before it fails. Long, because only a broken node reaches it.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value. Panics with `what` after [`PATIENCE`].
pub fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < deadline, "still not so after {PATIENCE:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The node's binary; built first if no path was given.
pub fn node_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("GRIDKV_NODE") {
            return PathBuf::from(given);
        }
        let test = std::env::current_exe().expect("a running test has a path");
        let profile = test.parent().and_then(Path::parent).expect("tests lie in target/<profile>/deps");
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--quiet", "--package", "gridkv-node"]).current_dir(root());
        if profile.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().expect("cargo runs").success(), "gridkv-node does not build");
        profile.join("gridkv-node")
    })
}

/// A local address that is free at the moment and that this process has not used before.
pub fn free_address() -> SocketAddr {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    until("a port that nobody has", || {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a listener has an address");
        GIVEN.lock().expect("nobody panics with it").insert(address.port()).then_some(address)
    })
}

/// The same for a node's peers, which use one port for TCP and UDP.
pub fn free_peer_address() -> SocketAddr {
    until("a port that is free for TCP and UDP", || {
        let address = free_address();
        UdpSocket::bind(address).is_ok().then_some(address)
    })
}

/// The first of two free ports in a row, for `--core-ports`.
pub fn free_port_pair() -> u16 {
    until("two free ports, one after the other", || {
        let first = free_address().port();
        TcpListener::bind(("127.0.0.1", first.checked_add(1)?)).is_ok().then_some(first)
    })
}

/// How many CPUs this process may use.
pub fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get())
}

/// A command line for `gridkv-node` without any GridKV variables in its environment.
pub fn node_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(node_binary());
    command.args(arguments).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("GRIDKV_") {
            command.env_remove(name);
        }
    }
    command
}

/// The exit status and output of a node that refused to start.
pub struct Refusal {
    pub status: ExitStatus,
    pub output: String,
}

/// Runs `gridkv-node`, which must end by itself.
pub fn refused(arguments: &[&str]) -> Refusal {
    let (log, path) = log_file();
    let mut child = node_command(arguments)
        .stdout(log.try_clone().expect("a file handle"))
        .stderr(log)
        .spawn()
        .expect("gridkv-node starts");
    let status = wait_for_exit(&mut child, &format!("gridkv-node {arguments:?} ends by itself"));
    Refusal { status, output: std::fs::read_to_string(path).expect("the log can be read") }
}

fn wait_for_exit(child: &mut Child, what: &str) -> ExitStatus {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = child.try_wait().expect("our own child can be waited for") {
            return status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            let _ = child.wait();
            panic!("still not so after {PATIENCE:?}: {what}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn log_file() -> (File, PathBuf) {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("node-{}-{count}.log", std::process::id()));
    (File::create(&path).expect("a log file in target/tmp"), path)
}

/// A running node.
pub struct Node {
    child: Child,
    ended: bool,
    pub resp: SocketAddr,
    pub http: SocketAddr,
    log: PathBuf,
}

impl Node {
    /// Starts a node with these flags besides its addresses, and waits until it is ready. It stands alone unless
    /// the flags contain `--peer-listen`.
    pub fn start(flags: &[&str]) -> Node {
        let mut node = Node::begin(flags);
        node.until_ready();
        node
    }

    /// The same without waiting.
    pub fn begin(flags: &[&str]) -> Node {
        Node::begin_in(&[], flags)
    }

    /// The same with these variables in its environment.
    pub fn begin_in(variables: &[(&str, &str)], flags: &[&str]) -> Node {
        let (resp, http) = (free_address(), free_address());
        let alone: &[&str] = if flags.contains(&"--peer-listen") { &[] } else { &["--peer-listen", "none"] };
        let addresses = ["--listen", &resp.to_string(), "--http", &http.to_string()];
        let mut command = node_command(&[&addresses[..], alone, flags].concat());
        command.envs(variables.iter().copied());
        let mut node = Node::spawn(command);
        (node.resp, node.http) = (resp, http);
        node
    }

    /// Waits until the node says that it is ready.
    pub fn until_ready(&mut self) {
        until("the node says that it is ready", || {
            if let Some(status) = self.child.try_wait().expect("our own child can be waited for") {
                self.ended = true;
                panic!("the node ended with {status} before it was ready");
            }
            (self.http_get("/readyz")?.0 == 200).then_some(())
        });
    }

    /// Starts a process with exactly these flags. It may not be ready yet, and only its log has its addresses.
    pub fn launch(flags: &[&str]) -> Node {
        Node::spawn(node_command(flags))
    }

    /// The same for a command that becomes a node.
    pub fn spawn(mut command: Command) -> Node {
        let (log, path) = log_file();
        let child =
            command.stdout(log.try_clone().expect("a file handle")).stderr(log).spawn().expect("gridkv-node starts");
        let unknown = SocketAddr::from(([127, 0, 0, 1], 0));
        Node { child, ended: false, resp: unknown, http: unknown, log: path }
    }

    /// A node that stands alone, with two cores that each have a port of their own.
    pub fn with_core_ports() -> Node {
        let first = free_port_pair();
        Node::start(&["--cores", "2", "--peer-listen", "none", "--core-ports", &first.to_string()])
    }

    /// The ports of a node's cores, with commas between them.
    pub fn core_ports(&self) -> String {
        let slots = self.connect().call(&["CLUSTER", "SLOTS"]);
        let ports: BTreeSet<i64> =
            slots.elements().iter().map(|range| range.elements()[2].elements()[1].integer()).collect();
        ports.iter().map(i64::to_string).collect::<Vec<_>>().join(",")
    }

    /// Starts a node with `cores` cores, however many CPUs the machine has.
    pub fn with_cores(cores: usize) -> Node {
        let more: &[&str] = if cores > cpus() { &["--oversubscribe"] } else { &[] };
        Node::start(&[&["--cores", &cores.to_string()], more].concat())
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The most memory that the process has ever had.
    pub fn peak_memory(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the node runs");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
        kib.map(|kib: usize| kib << 10).expect("VmHWM in /proc/<pid>/status")
    }

    /// A new RESP connection.
    pub fn connect(&self) -> resp::Client {
        resp::Client::connect(self.resp)
    }

    /// Status and body of a page on the node's HTTP port; `None` if it does not answer.
    pub fn http_get(&self, path: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect_timeout(&self.http, Duration::from_secs(5)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        let (head, body) = text.split_once("\r\n\r\n")?;
        let status = head.split_whitespace().nth(1)?.parse().ok()?;
        Some((status, body.to_owned()))
    }

    /// The node's standard output and error so far.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Resident memory of the process in bytes, without what only mirrors files: the kernel drops parts of the program
    /// and reads them again as it likes.
    pub fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the node runs");
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).expect("RssAnon in /proc/<pid>/status");
        let kib: u64 = line.split_whitespace().nth(1).expect("a number").parse().expect("a number");
        kib * 1024
    }

    /// How many file descriptors the node has open.
    pub fn open_files(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("the node runs").count()
    }

    /// Sends a signal. After SIGSTOP no thread of the node runs any more: it may take milliseconds to stop.
    pub fn signal(&self, signal: i32) {
        // SAFETY: kill takes no pointers; the pid is that of a child which we have not yet waited for, so it cannot
        // have been given to another process.
        let done = unsafe { libc::kill(self.pid() as i32, signal) };
        assert_eq!(done, 0, "a signal can be sent to our own child");
        if signal == libc::SIGSTOP {
            until("all threads of the node stand still", || self.stands_still().then_some(()));
        }
    }

    /// Whether the process is stopped.
    pub fn stands_still(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).expect("the node lives");
        let mut states =
            threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        states.all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
    }

    /// Waits for the end of the process.
    pub fn wait(&mut self) -> ExitStatus {
        let status = wait_for_exit(&mut self.child, "the node ends");
        self.ended = true;
        status
    }

    /// Asserts that the process is alive and serves new connections.
    pub fn assert_well(&mut self) {
        if let Some(status) = self.child.try_wait().expect("our own child can be waited for") {
            self.ended = true;
            panic!("the node died: {status}");
        }
        let mut client = self.connect();
        assert_eq!(client.call(&["PING"]), resp::Reply::Simple("PONG".into()));
    }
}

/// Three nodes that all hold every key. Dropping it removes them and their directories.
pub struct Cluster {
    pub nodes: Vec<Node>,
    directories: Scratch,
}

impl Cluster {
    /// Starts three nodes of one core each, and waits until every node sees three complete copies of every shard.
    pub fn of_three() -> Cluster {
        Cluster::of_three_with(&[])
    }

    /// The same, with more flags for each node.
    pub fn of_three_with(more: &[&str]) -> Cluster {
        Cluster::with_cores([1; 3], more)
    }

    /// The same with so many cores each, however many CPUs the machine has.
    pub fn with_cores(cores: [usize; 3], more: &[&str]) -> Cluster {
        let mut cluster = Cluster { nodes: Vec::new(), directories: Scratch::new("cluster") };
        let mut founder: Option<String> = None;
        for (n, count) in cores.into_iter().enumerate() {
            let peer = free_peer_address().to_string();
            let directory = cluster.directories.join(n.to_string());
            std::fs::create_dir_all(&directory).expect("a directory in target/tmp");
            let directory = directory.to_str().expect("a path that can be printed");
            // These tests check the replies, not the speed of a busy machine.
            let patience = ["--cluster-timeout", "20s"];
            let cores = count.to_string();
            let mut flags = vec!["--cores", &cores, "--shards", "32", "--peer-listen", &peer, "--dir", directory];
            flags.extend((count > cpus()).then_some("--oversubscribe"));
            flags.extend(patience.iter().chain(more));
            if let Some(founder) = &founder {
                flags.extend(["--seed", founder]);
            }
            cluster.nodes.push(Node::start(&flags));
            founder.get_or_insert(peer);
        }
        for node in &cluster.nodes {
            let mut client = node.connect();
            until("three copies of every shard", || {
                let info = client.call(&["CLUSTER", "INFO"]);
                let ok = info.bytes().starts_with(b"cluster_state:ok\r\n");
                let status = client.call(&["CLUSTER", "GRIDKV", "STATUS"]);
                let status: serde_json::Value = serde_json::from_slice(status.bytes()).expect("JSON");
                let whole = status["shards"]["degraded"] == 0 && status["shards"]["moving"] == 0;
                (ok && whole && status["members"]["alive"] == 3).then_some(())
            });
        }
        cluster
    }

    /// The nodes' client ports, for programs that read them from their environment.
    pub fn ports(&self) -> String {
        self.nodes.iter().map(|node| node.resp.port().to_string()).collect::<Vec<_>>().join(",")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if !self.ended {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- output of the node on {} ---\n{}--- end of output ---", self.resp, self.output());
        }
        let _ = std::fs::remove_file(&self.log);
    }
}

//! One process of `gridkv-node`: its start, its ports, its signals and its end. `operator.rs` asks for its state.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use crate::program::{log_file, wait_for_exit};
use crate::{cpus, free_address, free_port_pair, node_command, resp, until};

const ABORTED: &str = "a node has aborted, as it does at a broken invariant";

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
        assert_ne!(status.signal(), Some(libc::SIGABRT), "{ABORTED}");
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

impl Drop for Node {
    fn drop(&mut self) {
        let mut has_aborted = false;
        if !self.ended {
            let _ = self.child.kill();
            has_aborted = self.child.wait().is_ok_and(|status| status.signal() == Some(libc::SIGABRT));
        }
        if has_aborted || std::thread::panicking() {
            eprintln!("--- output of the node on {} ---\n{}--- end of output ---", self.resp, self.output());
        }
        let _ = std::fs::remove_file(&self.log);
        assert!(!has_aborted || std::thread::panicking(), "{ABORTED}");
    }
}

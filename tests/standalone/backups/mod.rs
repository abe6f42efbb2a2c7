//! `gridkv-node backup`, `backups`, `check` and `import` with real nodes, and `redis-cli --rdb`.

mod bucket;
mod faults;
mod folders;
mod rdb_file;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Node, Scratch, node_command, until};

const ACCOUNTS: u64 = 200;
const BALANCE: i64 = 1000;

/// A place, and the whole environment of the tools that use it.
struct TestPlace {
    address: String,
    variables: Vec<(&'static str, String)>,
    folder: Scratch,
}

/// A tool that runs. Dropping it kills it.
struct RunningTool {
    child: Child,
    log: String,
}

impl TestPlace {
    fn new() -> TestPlace {
        let folder = Scratch::new("place");
        TestPlace { address: folder.at("place"), variables: Vec::new(), folder }
    }

    fn at(&self, name: &str) -> String {
        format!("{}/{name}", self.address)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = node_command(arguments);
        command.env_clear().envs(self.variables.iter().cloned());
        command
    }

    fn begin(&self, arguments: &[&str]) -> RunningTool {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let log = self.folder.at(&format!("{}.log", COUNT.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&log).unwrap();
        RunningTool {
            child: self.command(arguments).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(),
            log,
        }
    }

    fn begin_backup(&self, node: impl ToString, more: &[&str]) -> RunningTool {
        self.begin(&[&["backup", "--to", &self.address, "--node", &node.to_string()], more].concat())
    }

    fn back_up(&self, node: &Node, more: &[&str]) -> String {
        self.begin_backup(node.resp, more).end().unwrap()
    }

    fn list(&self) -> Vec<Value> {
        let output = self.command(&["backups", &self.address, "--json"]).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn names(&self) -> Vec<String> {
        self.list().iter().map(|backup| backup["name"].as_str().unwrap().to_owned()).collect()
    }

    fn check(&self, name: &str) -> Result<String, String> {
        self.begin(&["check", &self.at(name)]).end()
    }

    fn import(&self, name: &str, into: &Node) -> Result<String, String> {
        self.begin(&["import", &self.at(name), "--into", &into.resp.to_string()]).end()
    }

    /// The files of the pieces, if it is a folder.
    fn pieces(&self) -> Vec<String> {
        let entries = |folder| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = entries(self.at("pieces").into()).flat_map(entries).map(|path| path.display().to_string());
        let mut pieces = Vec::from_iter(files.filter(|path| !path.ends_with(".tmp")));
        pieces.sort();
        pieces
    }
}

impl RunningTool {
    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn end(mut self) -> Result<String, String> {
        let status = until("the tool ends", || self.child.try_wait().unwrap());
        if status.success() { Ok(self.output()) } else { Err(self.output()) }
    }
}

impl Drop for RunningTool {
    fn drop(&mut self) {
        _ = (self.child.kill(), self.child.wait());
    }
}

/// A way to a node that holds a long reply back after so many bytes, so that a test can act in the middle of a backup.
struct Barrier {
    address: SocketAddr,
    /// Whether a reply has reached it, and whether it is open.
    flags: Arc<[AtomicBool; 2]>,
}

impl Barrier {
    fn before(node: &Node, bytes: u64) -> Barrier {
        let (listener, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), node.resp);
        let barrier = Barrier { address: listener.local_addr().unwrap(), flags: Arc::default() };
        let flags = barrier.flags.clone();
        std::thread::spawn(move || {
            for tool in listener.incoming().flatten() {
                let Ok(node) = TcpStream::connect(node) else { continue };
                // Otherwise the kernel may take the whole reply.
                socket2::SockRef::from(&node).set_recv_buffer_size(128 << 10).unwrap();
                let (mut from, mut to, flags) = (tool.try_clone().unwrap(), node.try_clone().unwrap(), flags.clone());
                std::thread::spawn(move || _ = (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
                std::thread::spawn(move || {
                    if std::io::copy(&mut (&node).take(bytes), &mut &tool).is_ok_and(|passed| passed == bytes) {
                        flags[0].store(true, Ordering::Relaxed);
                        until("the barrier opens", || flags[1].load(Ordering::Relaxed).then_some(()));
                        _ = std::io::copy(&mut &node, &mut &tool);
                    }
                    _ = ((&tool).flush(), tool.shutdown(Shutdown::Both));
                });
            }
        });
        barrier
    }

    fn until_reached(&self) {
        until("the backup is under way", || self.flags[0].load(Ordering::Relaxed).then_some(()));
    }
}

impl Drop for Barrier {
    fn drop(&mut self) {
        self.flags[1].store(true, Ordering::Relaxed);
    }
}

/// Bytes that hardly compress.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    static POOL: LazyLock<Vec<u8>> =
        LazyLock::new(|| Vec::from_iter((0..1u64 << 17).map(|nth| xxh3_64(&nth.to_le_bytes()).to_le_bytes())).concat());
    let mut bytes = seed.to_le_bytes().to_vec();
    while bytes.len() < len {
        let start = xxh3_64(&(seed + bytes.len() as u64).to_le_bytes()) as usize % POOL.len();
        bytes.extend_from_slice(&POOL[start..POOL.len().min(start + len - bytes.len())]);
    }
    bytes
}

/// Gives the keys `ballast:N` values of 4,000 bytes.
fn set_ballast(node: &Node, keys: impl Iterator<Item = u64>, version: u64) {
    let set = |key: u64| vec![b"SET".to_vec(), format!("ballast:{key}").into_bytes(), noise(key << 8 | version, 4000)];
    let mut client = node.connect();
    for commands in Vec::from_iter(keys.map(set)).chunks(100) {
        assert!(client.pipeline(commands).iter().all(|reply| *reply == Reply::ok()));
    }
}

fn open_accounts(node: &Node) {
    let set = |nth| ["SET".to_owned(), format!("account:{nth}"), BALANCE.to_string()].map(String::into_bytes).to_vec();
    assert!(node.connect().pipeline(&Vec::from_iter((0..ACCOUNTS).map(set))).iter().all(|reply| *reply == Reply::ok()));
}

/// Moves money between accounts until the test is over, and counts the transfers.
fn transfer(mut client: Client, mut seed: u64, done: &AtomicU64, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        seed = xxh3_64(&seed.to_le_bytes());
        let (from, to) = (seed % ACCOUNTS, (seed >> 32) % ACCOUNTS);
        let lines = ["MULTI", &format!("DECRBY account:{from} 7"), &format!("INCRBY account:{to} 7"), "EXEC"];
        let replies = client.pipeline(&lines.map(|line| line.split(' ').map(Vec::from).collect()));
        done.fetch_add(u64::from(!replies[3].is_error()), Ordering::Relaxed);
    }
}

/// Returns the balances.
fn assert_sum(client: &mut Client) -> Vec<i64> {
    let balance = |nth| text(&ask(client, &format!("GET account:{nth}"))).parse::<i64>().unwrap();
    let balances = Vec::from_iter((0..ACCOUNTS).map(balance));
    assert_eq!(balances.iter().sum::<i64>(), BALANCE * ACCOUNTS as i64, "a transfer is in the backup by half");
    balances
}

fn assert_equal(first: SocketAddr, second: SocketAddr) {
    let ended = crate::support::refused(&["compare", "--from", &first.to_string(), "--with", &second.to_string()]);
    assert!(ended.status.success(), "{}", ended.output);
}

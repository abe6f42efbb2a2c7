//! A node in a control group of 256 MiB, as in a container: it finds the limit, and is never killed for exceeding it.
//!
//! Each test makes a group below its own. While a node runs, a thread watches its group: an eighth must stay free of
//! memory that the kernel cannot drop.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::support;
use crate::support::Scratch;
use crate::support::resp::{Client, Reply, encode};

const MIB: usize = 1 << 20;
const GROUP: usize = 256 * MIB;

/// A control group with a memory limit, and a directory for its node.
struct MemoryGroup {
    path: PathBuf,
    dir: Scratch,
    limit: usize,
}

impl MemoryGroup {
    fn new(bytes: usize) -> MemoryGroup {
        MemoryGroup::make(bytes).unwrap_or_else(|why| panic!("no control group can be made: {why}"))
    }

    fn make(bytes: usize) -> Result<MemoryGroup, String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("gridkv-test-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let own = fs::read_to_string("/proc/self/cgroup").map_err(|error| format!("/proc/self/cgroup: {error}"))?;
        let below = |mark: &str| own.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (parent, limit, swap) = match (below(":memory:"), below("0::")) {
            (Some(own), _) => (format!("/sys/fs/cgroup/memory{own}"), "memory.limit_in_bytes", "memory.swappiness"),
            (_, Some(own)) => (format!("/sys/fs/cgroup{own}"), "memory.max", "memory.swap.max"),
            _ => return Err("this process is in none".to_owned()),
        };
        let (path, dir) = (Path::new(&parent).join(&name), Scratch::new("group"));
        fs::create_dir(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let group = MemoryGroup { path, dir, limit: bytes };
        fs::write(group.path.join(limit), bytes.to_string()).map_err(|error| format!("{limit}: {error}"))?;
        // Absent where there is no swap.
        let _ = fs::write(group.path.join(swap), "0");
        Ok(group)
    }

    /// `gridkv-node` with these flags, in this group from its first instruction on.
    fn command(&self, flags: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.path);
        command.arg(support::node_binary()).args(flags.split_whitespace()).current_dir(&self.dir).env_clear();
        command
    }

    /// Starts a node, with a port for peers unless the flags say otherwise.
    fn start(&self, flags: &str) -> Contained {
        let (resp, log) = (support::free_address(), self.dir.join(format!("{}.log", support::free_address().port())));
        let peer = format!("--peer-listen {}", support::free_peer_address());
        let peer = if flags.contains("--peer-listen") { "" } else { &peer };
        let mut command = self.command(&format!("--listen {resp} --http none {peer} {flags}"));
        let child = command.stderr(fs::File::create(&log).expect("a log")).spawn().expect("a shell starts");
        let mut node = Contained { child, resp, log, margin: Some(MarginWatch::start(self)) };
        support::until("the node is ready", || {
            node.assert_alive();
            (node.output().contains("ready:") && TcpStream::connect(resp).is_ok()).then_some(())
        });
        node
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// What a group is charged for, without the pages of files, in either version of control groups. Unlike the resident
/// size, the kernel's lists have all of a huge page that is mapped in part.
fn charged(group: &Path) -> usize {
    let read = |name| fs::read_to_string(group.join(name)).unwrap_or_default();
    let stat = read("memory.stat") + "kernel " + &read("memory.kmem.usage_in_bytes");
    let counts = |name| ["active_anon", "inactive_anon", "unevictable", "kernel", "sock"].contains(&name);
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    lines.filter(|(name, _)| counts(*name)).filter_map(|(_, bytes)| bytes.parse::<usize>().ok()).sum()
}

/// Samples [`charged`]. The kernel's own peak includes the page cache, which fills any group.
struct MarginWatch {
    limit: usize,
    stop: mpsc::Sender<()>,
    peak: JoinHandle<usize>,
}

impl MarginWatch {
    fn start(group: &MemoryGroup) -> MarginWatch {
        let (path, (stop, stopped)) = (group.path.clone(), mpsc::channel());
        let peak = std::thread::spawn(move || {
            let mut peak = 0;
            while stopped.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
                peak = charged(&path).max(peak);
            }
            peak
        });
        MarginWatch { limit: group.limit, stop, peak }
    }

    fn assert_kept(self) {
        drop(self.stop);
        let peak = self.peak.join().expect("it only reads");
        println!("{}: {} of {} MiB", std::thread::current().name().unwrap_or_default(), peak / MIB, self.limit / MIB);
        assert!(peak <= self.limit / 8 * 7, "a peak of {} MiB leaves no eighth free", peak / MIB);
    }
}

/// A node in such a group.
struct Contained {
    child: Child,
    resp: SocketAddr,
    log: PathBuf,
    margin: Option<MarginWatch>,
}

impl Contained {
    fn output(&self) -> String {
        fs::read_to_string(&self.log).expect("the log")
    }

    fn assert_alive(&mut self) {
        assert_eq!(self.child.try_wait().expect("our own child"), None, "the node has ended");
    }

    fn signal(&self, name: &str) {
        let mut kill = Command::new("/bin/sh");
        assert!(kill.args(["-c", &format!("kill -{name} {}", self.child.id())]).status().expect("a shell").success());
    }

    /// The most that was resident, without the pages of the program's file, which the kernel can drop.
    fn peak_of_own_memory(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("the node runs");
        let kib = |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        let bytes = |name| kib(name).and_then(|kib| kib.parse::<usize>().ok()).expect("a number") << 10;
        bytes("VmHWM:") - bytes("RssFile:")
    }

    fn call(&self, line: &str) -> Reply {
        Client::connect(self.resp).call(&line.split(' ').collect::<Vec<_>>())
    }

    fn number(&self, name: &str) -> usize {
        let info = String::from_utf8_lossy(self.call("INFO everything").bytes()).into_owned();
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("no {name} in {info}")).parse().expect("a number")
    }

    /// Has `clients` connections write new keys with values of `len` bytes, `total` bytes in all. A connection may be
    /// closed for the memory that it takes; it comes back.
    fn flood(&mut self, clients: usize, len: usize, total: usize) {
        let (resp, value) = (self.resp, &vec![b'v'; len]);
        let depth = (MIB / 4 / len).clamp(1, 500);
        std::thread::scope(|scope| {
            for own in 0..clients {
                scope.spawn(move || {
                    let mut client = Client::connect(resp);
                    for round in 0..total.div_ceil(clients * depth * len) {
                        let set = |n| encode(&[b"SET", format!("{len}:{own}:{round}:{n}").as_bytes(), value]);
                        let is_sent = client.socket().write_all(&(0..depth).map(set).collect::<Vec<_>>().concat());
                        if is_sent.is_err() || !(0..depth).all(|_| client.try_receive().is_some()) {
                            client = Client::connect(resp);
                        }
                    }
                });
            }
        });
        self.assert_alive();
    }
}

impl Drop for Contained {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let status = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- output of the node ({status:?}) ---\n{}", self.output());
        } else if let Some(margin) = self.margin.take() {
            margin.assert_kept();
        }
    }
}

#[test]
#[ignore = "needs a control group"]
fn the_program_takes_the_limit_that_fits_and_tells_it_everywhere() {
    let group = MemoryGroup::new(GROUP);
    let node = group.start("--cores 1 --backend memory");
    let limit = node.number("maxmemory");
    assert!((120 * MIB..GROUP / 4 * 3).contains(&limit), "{limit}");
    assert_eq!((node.number("total_system_memory"), node.number("maxmemory_automatic")), (GROUP, 1));
    assert_eq!(node.call("CONFIG GET maxmemory").elements()[1], Reply::bulk(limit.to_string()));
    let (mib, log) = (limit / MIB, node.output());
    assert!(log.contains("limits memory to 256mb") && log.contains(&format!("maxmemory {mib}mb")), "{log}");
    let printed = group.command("--cores 1 --backend memory --print-config").output().expect("it runs").stdout;
    let printed = String::from_utf8(printed).expect("text");
    let line = printed.lines().find(|line| line.starts_with("maxmemory =")).expect("the setting");
    assert!(line.contains(&format!("\"{mib}mb\"")) && line.ends_with("# control group"), "{line}");
    assert!(node.call("SETRANGE k 60000000 v").is_error(), "no command makes a value that SET would refuse");

    let warning = "maxmemory 1gb is more than the 256mb of this control group";
    assert_eq!(node.call("CONFIG SET maxmemory 1gb"), Reply::ok());
    support::until("the log warns", || node.output().contains(warning).then_some(()));
    assert_eq!(node.number("maxmemory_automatic"), 0);
    assert!(group.start("--cores 1 --maxmemory 1gb").output().contains(warning));
    assert_eq!(group.start("--cores 1 --maxmemory 0").number("maxmemory"), 0);
}

/// Writes values of every size, each time more than the group holds, until the node has refused or evicted some.
fn is_written_to_without_end(cores: usize, flags: &str) {
    let group = MemoryGroup::new(GROUP);
    let mut node = group.start(&format!("--cores {} {flags}", cores.min(support::cpus())));
    node.flood(2, 500, GROUP);
    assert!(node.number("used_memory") > node.number("maxmemory") / 10 * 8, "the limit is used");
    assert!(node.number("refused_writes") + node.number("evicted_keys") > 0 || flags.contains("tiered"));
    node.flood(200, 100_000, GROUP);
    let longest = if flags.contains("--peer-listen none") { 7 * MIB } else { 5 * MIB };
    node.flood(2, longest, GROUP);
    node.flood(48, 4 * MIB, GROUP);
    let last = (longest - 1).to_string();
    let sparse: Vec<u8> = (0..40).flat_map(|n| encode(&["SETRANGE", &n.to_string(), &last, "v"])).collect();
    let mut client = Client::connect(node.resp);
    client.send_raw(&sparse);
    assert!((0..40).all(|_| client.try_receive().is_some()), "small requests that make large values");
    assert_eq!(node.call("PING"), Reply::Simple("PONG".into()));
}

#[test]
#[ignore = "needs a control group"]
fn a_full_node_refuses() {
    is_written_to_without_end(1, "");
}

#[test]
#[ignore = "needs a control group"]
fn a_full_cache_evicts() {
    is_written_to_without_end(2, "--backend cache");
}

/// The group is large enough for huge pages. Short values fill them, and then most of them give way to long ones.
#[test]
#[ignore = "needs a control group"]
fn memory_that_a_node_returns_leaves_its_group() {
    let group = MemoryGroup::new(4 * GROUP);
    let mut node = group.start("--cores 1 --peer-listen none --maxmemory 128mb --maxmemory-policy allkeys-random");
    node.flood(1, 4000, 128 * MIB);
    node.flood(1, 100_000, 96 * MIB);
    let (charged, resident) = (charged(&group.path) / MIB, node.peak_of_own_memory() / MIB);
    assert!((resident / 2..resident + 16).contains(&charged), "{charged} MiB are charged for {resident} MiB");
}

#[test]
#[ignore = "needs a control group"]
fn a_full_node_on_disk_evicts() {
    is_written_to_without_end(2, "--backend file --dir . --peer-listen none --maxmemory-policy allkeys-lru");
}

#[test]
#[ignore = "needs a control group"]
fn a_full_tiered_node_moves_values_to_disk() {
    is_written_to_without_end(1, "--backend tiered --dir . --peer-listen none");
}

#[test]
#[ignore = "needs a control group"]
fn the_automatic_limit_evicts_nothing_that_was_read_from_disk() {
    let group = MemoryGroup::new(GROUP);
    let flags = "--cores 1 --backend file --dir . --peer-listen none --maxmemory-policy allkeys-lru";
    let mut node = group.start(&format!("{flags} --maxmemory 0"));
    node.flood(1, 60_000, 180 * MIB);
    let keys = node.call("DBSIZE");
    drop(node);
    let mut node = group.start(flags);
    assert!(node.number("used_memory") > node.number("maxmemory"));
    assert!(node.output().contains("all keys stay"));
    node.flood(1, 50_000, 10 * MIB);
    assert_eq!((node.call("DBSIZE"), node.number("evicted_keys")), (keys, 0));
    assert_eq!(node.call("CONFIG SET maxmemory 100mb"), Reply::ok());
    support::until("a limit that was chosen evicts", || (node.number("used_memory") <= 100 * MIB).then_some(()));
}

/// Starts a node in each of three groups, and waits until each has a copy of every shard.
fn start_cluster(groups: &[MemoryGroup]) -> Vec<Contained> {
    let peers = [(); 3].map(|()| support::free_peer_address());
    let start = |(n, group): (usize, &MemoryGroup)| {
        let seed = if n == 0 { String::new() } else { format!("--seed {}", peers[0]) };
        group.start(&format!("--cores 1 --shards 32 --cluster-timeout 20s --dir . --peer-listen {} {seed}", peers[n]))
    };
    let nodes: Vec<Contained> = groups.iter().enumerate().map(start).collect();
    for node in &nodes {
        support::until("three copies of every shard", || {
            let status: serde_json::Value = serde_json::from_slice(node.call("CLUSTER GRIDKV STATUS").bytes()).ok()?;
            let is_whole = status["shards"]["degraded"] == 0 && status["shards"]["moving"] == 0;
            (is_whole && status["members"]["alive"] == 3).then_some(())
        });
    }
    nodes
}

#[test]
#[ignore = "needs a control group"]
fn three_nodes_carry_a_value_of_the_automatic_max_value() {
    let groups = (0..3).map(|_| MemoryGroup::new(GROUP)).collect::<Vec<_>>();
    let nodes = start_cluster(&groups);
    let longest = nodes[0].call("CONFIG GET proto-max-bulk-len").elements()[1].bytes().to_vec();
    let longest: usize = String::from_utf8_lossy(&longest).parse().expect("a number");
    assert!(longest >= 4 * MIB, "{longest}");
    for (n, writer) in nodes.iter().enumerate() {
        let value = vec![b'a' + n as u8; longest];
        assert_eq!(Client::connect(writer.resp).call(&[&b"SET"[..], b"k", &value]), Reply::ok());
        assert!(nodes.iter().all(|reader| reader.call("GET k").bytes() == value));
    }
}

#[test]
#[ignore = "needs a control group"]
fn what_nodes_hold_for_one_that_stands_still_fits_their_groups_and_it_is_repaired() {
    const LEN: usize = 50_000;
    let groups = (0..3).map(|_| MemoryGroup::new(GROUP / 2)).collect::<Vec<_>>();
    let mut nodes = start_cluster(&groups);
    let keys = nodes[0].number("maxmemory") / 4 * 3 / LEN;
    let write_all = |node: &Contained, byte: u8| {
        let mut client = Client::connect(node.resp);
        for key in 0..keys {
            assert_eq!(client.call(&[&b"SET"[..], key.to_string().as_bytes(), &[byte; LEN]]), Reply::ok());
        }
    };
    write_all(&nodes[0], b'a');
    nodes[2].signal("STOP");
    for node in &nodes[..2] {
        support::until("the others miss it", || node.output().contains("a node cannot be reached").then_some(()));
    }
    write_all(&nodes[0], b'b');
    write_all(&nodes[1], b'c');
    nodes[2].signal("CONT");
    // Far more than the hints hold. At this level a node answers from its own copy, and repairs nothing.
    let mut client = Client::connect(nodes[2].resp);
    assert_eq!(client.call(&["CLIENT", "CONSISTENCY", "one"]), Reply::ok());
    for key in 0..keys {
        support::until("the copy is repaired", || {
            nodes.iter_mut().for_each(Contained::assert_alive);
            (client.call(&["GET", &key.to_string()]) == Reply::bulk([b'c'; LEN])).then_some(())
        });
    }
    for node in &nodes {
        let peak = node.peak_of_own_memory();
        assert!(peak < GROUP / 2 - GROUP / 16, "{} MiB leave no room for clients", peak / MIB);
    }
}

#[test]
#[ignore = "needs a control group"]
fn a_full_node_takes_only_the_connections_that_its_group_carries() {
    let group = MemoryGroup::new(GROUP / 4);
    let mut node = group.start("--cores 1");
    let most = node.number("maxclients");
    assert!((500..1000).contains(&most) && node.output().contains(&format!("max_connections {most}")), "{most}");
    node.flood(1, 1000, GROUP / 4);
    support::until("the earlier clients are gone", || (node.number("connected_clients") == 1).then_some(()));
    let mut clients = Vec::new();
    while clients.len() < most {
        support::until("a client within the limit is served", || {
            let mut client = Client::connect(node.resp);
            client.try_call(&[&b"ECHO"[..], &[b'e'; 3000]]).filter(|reply| !reply.is_error())?;
            clients.push(client);
            Some(())
        });
    }
    assert!(Client::connect(node.resp).receive().is_error());
    node.assert_alive();
    drop(node);
    assert_eq!(group.start("--cores 1 --max-connections 900").number("maxclients"), 900);
}

#[test]
#[ignore = "needs a control group"]
fn data_on_disk_that_is_larger_than_the_group_ends_the_start_with_advice() {
    let (large, small) = (MemoryGroup::new(GROUP), MemoryGroup::new(GROUP / 2));
    let flags = format!("--cores 1 --dir {} --peer-listen none", large.dir.display());
    let mut node = large.start(&format!("{flags} --backend file"));
    node.flood(1, 60_000, 135 * MIB);
    let keys = node.call("DBSIZE");
    drop(node);
    let files = || {
        let entries = fs::read_dir(large.dir.join("data")).expect("the data").map(|entry| entry.expect("a file"));
        // By content: a start frees the space behind the end of a log, which changes its time.
        let content = |path| fs::read(path).ok().map(|bytes| xxhash_rust::xxh3::xxh3_64(&bytes));
        entries.map(|entry| (entry.file_name(), content(entry.path()))).collect::<BTreeMap<_, _>>()
    };
    let before = files();
    let listen = format!("--listen {} --http none", support::free_address());
    let ended = small.command(&format!("{flags} --backend file {listen}")).output().expect("it runs");
    let log = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{log}");
    assert!(["128mb", "more memory", "tiered"].iter().all(|words| log.contains(words)), "{log}");
    assert_eq!(files(), before);
    assert_eq!(small.start(&format!("{flags} --backend tiered")).call("DBSIZE"), keys);
}

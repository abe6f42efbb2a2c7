//! The nodes of a cluster as processes: started, killed, restarted, paused, and asked for their state.
//!
//! - Each node has a directory in a common folder, with its log in it. Its ports are fixed, and outside the range
//!   that the kernel gives to clients, so a killed node finds them free again.
//! - All nodes are killed when [`NodeProcesses`] is dropped, even by a panic. If this process is killed, the
//!   kernel kills them (if `setpriv` is installed), including the paused ones.
//! - Every wait has a time limit, and ends early when somebody presses Ctrl-C.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::servers::child::{cpu_time, find, ours};
use crate::servers::http::HttpLink;
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::{ClusterMode, Settling};
use crate::servers::{pin, procfs};

/// The first ports for clients and for peers.
const CLIENT_PORTS: u16 = 7010;
const PEER_PORTS: u16 = 7110;
/// The distance from a node's port for clients to that for HTTP.
const HTTP_OFFSET: u16 = 200;
/// Time limits for a node to start, and for one question.
const START_PATIENCE: Duration = Duration::from_secs(60);
const ASK_PATIENCE: Duration = Duration::from_secs(2);
/// Time limit for a node to list its keys.
const COUNT_PATIENCE: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(20);
/// Most bytes of a log that are shown.
const TAIL: u64 = 2000;

#[derive(Clone, Debug)]
pub(crate) struct NodePlace {
    /// Words before its command line.
    pub(crate) before: Vec<String>,
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) cores: Vec<usize>,
    /// Whether it has a directory. Without one, a restarted process is another node.
    pub(crate) has_directory: bool,
}

/// Places on the loopback device, with an address that only this process uses, and `each` cores per node.
pub(crate) fn loopback(count: usize, each: usize) -> Result<Vec<NodePlace>, RunFailure> {
    let (pid, cpus) = (std::process::id(), pin::allowed()?);
    let ip = Ipv4Addr::new(127, 1 + (pid >> 16 & 0x3f) as u8, (pid >> 8) as u8, pid as u8);
    let place = |at: usize| NodePlace {
        before: Vec::new(),
        client: SocketAddr::from((ip, CLIENT_PORTS + at as u16)),
        peer: SocketAddr::from((ip, PEER_PORTS + at as u16)),
        cores: pin::turn(&cpus, at, each),
        has_directory: true,
    };
    Ok((0..count).map(place).collect())
}

/// Where the node with this address for clients serves HTTP, after [`NodeProcesses::serve_http`].
pub(crate) fn http_beside(client: SocketAddr) -> SocketAddr {
    SocketAddr::new(client.ip(), client.port() + HTTP_OFFSET)
}

/// Settings of all nodes.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Path of gridkv-node
    #[arg(long, value_name = "PATH", help_heading = "Nodes")]
    node: Option<PathBuf>,
    /// Folder for the nodes' directories and logs; removed at the end unless something went wrong
    #[arg(long, value_name = "PATH", help_heading = "Nodes")]
    folder: Option<PathBuf>,
    /// Log level of the nodes
    #[arg(long, default_value = "info", value_name = "LEVEL", help_heading = "Nodes")]
    log_level: String,
    /// Number of shards in the cluster
    #[arg(long, default_value = "256", value_name = "COUNT", help_heading = "Nodes")]
    shards: u32,
    /// A further flag for every node, such as --node-flag=--spin=0us; may be repeated
    #[arg(long = "node-flag", allow_hyphen_values = true, value_name = "FLAG", help_heading = "Nodes")]
    flags: Vec<String>,
    /// The name of this cluster's own folder in `folder`, if several share that.
    #[arg(skip)]
    part: Option<&'static str>,
}

impl NodeArgs {
    /// The usual settings, for one of several clusters.
    pub(crate) fn in_folder(node: Option<PathBuf>, folder: PathBuf) -> NodeArgs {
        NodeArgs { node, folder: Some(folder), log_level: "warn".into(), shards: 256, flags: Vec::new(), part: None }
    }

    /// The same settings for one of several clusters, each with a folder of its own in the common one.
    pub(crate) fn part(&self, name: &'static str) -> NodeArgs {
        NodeArgs { part: Some(name), ..self.clone() }
    }

    /// The same settings for another `program`, if there is one.
    pub(crate) fn with_program(self, program: Option<PathBuf>) -> NodeArgs {
        NodeArgs { node: program.or(self.node), ..self }
    }

    /// Shards of the cluster.
    pub(crate) fn shards(&self) -> u32 {
        self.shards
    }
}

/// The state of a cluster, as one node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterHealth {
    pub(crate) present: u64,
    pub(crate) alive: u64,
    pub(crate) degraded: u64,
    pub(crate) filling: u64,
    pub(crate) moving: u64,
    pub(crate) isolated: bool,
    pub(crate) cluster: u64,
    pub(crate) epoch: u64,
}

impl ClusterHealth {
    /// Whether all `count` nodes are reachable, and every shard has all its copies.
    pub(crate) fn is_whole(&self, count: usize) -> bool {
        let count = count as u64;
        (self.present, self.alive) == (count, count)
            && self.degraded + self.filling + self.moving == 0
            && !self.isolated
    }
}

#[derive(Debug)]
pub(crate) struct NodeProcesses {
    args: NodeArgs,
    /// Flags for all nodes, in addition to those that follow from the arguments.
    flags: Vec<String>,
    /// By node: a flag that only it gets.
    own_flags: Vec<Option<String>>,
    /// `None` leaves the choice to the nodes.
    mode: Option<ClusterMode>,
    serves_http: bool,
    /// The numbers of cores that the nodes get in turn, on any CPUs. If empty, each gets the CPUs of its place.
    core_counts: Vec<usize>,
    /// By node; empty for none.
    zones: Vec<String>,
    is_standalone: bool,
    is_embedded: bool,
    program: PathBuf,
    folder: PathBuf,
    places: Vec<NodePlace>,
    running: Vec<Option<Child>>,
    keep: bool,
}

impl NodeProcesses {
    /// Prepares nodes at `places`, without starting them.
    pub(crate) fn new(args: &NodeArgs, places: Vec<NodePlace>) -> Result<NodeProcesses, RunFailure> {
        let program = ours(args.node.as_deref())?;
        let unnamed = || std::env::temp_dir().join(format!("gridkv-nodes-{}", std::process::id()));
        let mut folder = args.folder.clone().unwrap_or_else(unnamed);
        folder.extend(args.part);
        fs::create_dir_all(&folder).map_err(RunFailure::io(format!("making {}", folder.display())))?;
        if folder.join("node-0").exists() {
            // The old nodes would wait for their former cluster.
            let what = format!("--folder: {} holds nodes of another run", folder.display());
            return Err(RunFailure::Usage(what));
        }
        let running = places.iter().map(|_| None).collect();
        Ok(NodeProcesses {
            args: args.clone(),
            flags: Vec::new(),
            own_flags: vec![None; places.len()],
            mode: None,
            serves_http: false,
            core_counts: Vec::new(),
            zones: Vec::new(),
            is_standalone: false,
            is_embedded: false,
            program,
            folder,
            places,
            running,
            keep: false,
        })
    }

    /// Adds a setting for all nodes that are started from now on.
    pub(crate) fn set(&mut self, flag: &str, value: impl ToString) {
        self.flags.extend([flag.to_owned(), value.to_string()]);
    }

    /// The same for a flag of one word.
    pub(crate) fn set_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// Sets the flag that one node gets at its next starts.
    pub(crate) fn set_own(&mut self, at: usize, flag: Option<String>) {
        self.own_flags[at] = flag;
    }

    /// As [`NodeProcesses::set`], for a setting that names a file with this `text`, which only this user can read.
    pub(crate) fn set_file(&mut self, flag: &str, text: &str) -> Result<(), RunFailure> {
        let path = self.folder.join(flag.trim_start_matches('-'));
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(RunFailure::io(format!("writing {}", path.display())))?;
        self.set(flag, path.display());
        Ok(())
    }

    /// Has all nodes that are started from now on serve HTTP.
    pub(crate) fn serve_http(&mut self) {
        self.serves_http = true;
    }

    /// Gives the nodes these numbers of cores in turn, also more than there are CPUs.
    pub(crate) fn set_cores(&mut self, counts: &[usize]) {
        self.core_counts = counts.to_vec();
    }

    /// Gives each node its zone.
    pub(crate) fn set_zones(&mut self, zones: Vec<String>) {
        self.zones = zones;
    }

    /// Has all nodes that are started from now on take part in no cluster.
    pub(crate) fn stand_alone(&mut self) {
        self.is_standalone = true;
    }

    /// Has all nodes that are started from now on run inside an application, which this program plays.
    pub(crate) fn embed(&mut self) -> Result<(), RunFailure> {
        if !cfg!(feature = "embedded") {
            return Err(RunFailure::Usage("--embedded needs a gridkv-bench with its default features".into()));
        }
        self.program = std::env::current_exe().map_err(RunFailure::io("finding this program"))?;
        self.is_embedded = true;
        Ok(())
    }

    /// Asks for a replication mode. A program that has no such setting ignores it: see [`NodeProcesses::mode`].
    pub(crate) fn ask_for_mode(&mut self, mode: ClusterMode) {
        self.mode = Some(mode);
    }

    /// The replication mode of the running cluster. Fails if another one was asked for.
    pub(crate) fn mode(&self) -> Result<ClusterMode, RunFailure> {
        let asked = self.live()[0];
        let status = self.wait(START_PATIENCE, asked, "does not report its status", || self.ask(asked, "STATUS"))?;
        let mode = if status["replication"] == "log" { ClusterMode::Log } else { ClusterMode::Leaderless };
        match self.mode {
            Some(wanted) if wanted != mode => Err(RunFailure::Usage(format!(
                "{} has no replication mode {}; use a newer gridkv-node, or --replication {}",
                self.program.display(),
                wanted.name(),
                mode.name()
            ))),
            _ => Ok(mode),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        self.places.iter().map(|place| place.client).collect()
    }

    /// The address of a node for its peers.
    pub(crate) fn peer(&self, at: usize) -> SocketAddr {
        self.places[at].peer
    }

    /// Keeps the directories and logs when this is dropped, and prints where they are.
    pub(crate) fn keep_logs(&mut self) {
        self.keep = true;
        eprintln!("gridkv-bench: logs are kept in {}", self.folder.display());
    }

    /// The indices of the running nodes.
    pub(crate) fn live(&self) -> Vec<usize> {
        (0..self.running.len()).filter(|&at| self.running[at].is_some()).collect()
    }

    /// Starts a node with these `seeds`, and waits until it answers.
    pub(crate) fn start(&mut self, at: usize, seeds: &[usize]) -> Result<(), RunFailure> {
        self.begin(at, seeds)?;
        self.wait_until_it_answers(at)
    }

    /// Starts a node with these `seeds`, and waits only for its ports.
    pub(crate) fn begin(&mut self, at: usize, seeds: &[usize]) -> Result<(), RunFailure> {
        let place = &self.places[at];
        let http = self.serves_http.then(|| http_beside(place.client));
        // A killed process ends before its sockets are closed: the kernel cleans up its rings later.
        self.wait(START_PATIENCE, at, "does not find its ports free", || {
            (is_free(place.client) && is_free(place.peer) && http.is_none_or(is_free)).then_some(())
        })?;
        let dir = self.directory(at);
        fs::create_dir_all(&dir).map_err(RunFailure::io(format!("making {}", dir.display())))?;
        let log = self.log(at);
        let said = File::options().create(true).append(true).open(&log);
        let said = said.map_err(RunFailure::io(format!("opening {}", log.display())))?;
        let twice = said.try_clone().map_err(RunFailure::io("sharing a node's log"))?;
        let mut line: Vec<String> = Vec::new();
        if let Ok(setpriv) = find("setpriv") {
            line.push(setpriv.display().to_string());
            line.extend(["--pdeathsig", "KILL", "--"].map(str::to_owned));
        }
        line.extend(place.before.iter().cloned());
        line.push(self.program.display().to_string());
        line.extend(self.is_embedded.then(|| super::door::APPLICATION.to_owned()));
        let cores = self.core_counts.iter().cycle().nth(at);
        line.extend(cores.map(|_| "--oversubscribe".to_owned()));
        for (flag, value) in [
            ("--listen", place.client.to_string()),
            ("--http", http.map_or("none".to_owned(), |http| http.to_string())),
            ("--peer-listen", if self.is_standalone { "none".to_owned() } else { place.peer.to_string() }),
            ("--cores", cores.map_or_else(|| pin::words(&place.cores), usize::to_string)),
            ("--shards", self.args.shards.to_string()),
            ("--log-level", self.args.log_level.clone()),
        ] {
            line.extend([flag.to_owned(), value]);
        }
        if place.has_directory {
            line.extend(["--dir".to_owned(), dir.display().to_string()]);
        }
        line.extend(self.flags.iter().chain(&self.args.flags).chain(&self.own_flags[at]).cloned());
        line.extend(self.zones.get(at).map(|zone| format!("--zone={zone}")));
        for &seed in seeds {
            line.extend(["--seed".to_owned(), self.places[seed].peer.to_string()]);
        }
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).stdin(Stdio::null()).stdout(said).stderr(twice).process_group(0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GRIDKV_")) {
            command.env_remove(name);
        }
        // Flags beat these. Some loads are those of cluster clients.
        command.envs([("GRIDKV_BACKEND", "memory-sharded"), ("GRIDKV_SERVER_MODE", "auto")]);
        // The networks of `chaos` are closed. A variable and not a flag, because older programs ignore it.
        if !place.client.ip().is_loopback() {
            command.env("GRIDKV_INSECURE", "yes");
        }
        if let Some(mode) = self.mode {
            command.env("GRIDKV_REPLICATION", mode.name());
        }
        let child = command.spawn().map_err(|error| self.failed(at, &error.to_string()))?;
        self.running[at] = Some(child);
        Ok(())
    }

    /// Waits until a started node answers, which it does once it is a member of its cluster.
    pub(crate) fn wait_until_it_answers(&mut self, at: usize) -> Result<(), RunFailure> {
        let deadline = Instant::now() + START_PATIENCE;
        loop {
            if matches!(self.call(at, &[b"PING"]), Some(ServerAnswer::Done)) {
                return Ok(());
            }
            if let Some(Ok(Some(status))) = self.running[at].as_mut().map(Child::try_wait) {
                return Err(self.failed(at, &format!("ended at once ({status})")));
            }
            self.pause(deadline, at, "did not answer in time")?;
        }
    }

    /// Founds a cluster of the first `count` nodes, one after the other.
    pub(crate) fn found(&mut self, count: usize, patience: Duration) -> Result<(), RunFailure> {
        for at in 0..count {
            let seeds: &[usize] = if at == 0 { &[] } else { &[0] };
            self.start(at, seeds)?;
        }
        self.wait_until_whole(patience).map(drop)
    }

    /// Kills a node, like a crash.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(mut child) = self.running[at].take() {
            // It may have ended already. There is nobody to report an error to.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Kills several nodes before any can notice the death of another.
    pub(crate) fn kill_at_once(&mut self, all: &[usize]) -> Result<(), RunFailure> {
        all.iter().try_for_each(|&at| self.signal(at, Signal::KILL))?;
        all.iter().for_each(|&at| self.kill(at));
        Ok(())
    }

    /// Tells a node to stop. It ends when the others no longer need its copies ([`NodeProcesses::has_left`]).
    pub(crate) fn tell_to_stop(&self, at: usize) -> Result<(), RunFailure> {
        self.signal(at, Signal::TERM)
    }

    /// Whether a node that was told to stop has ended. Fails if the node reported that data is lost with it.
    pub(crate) fn has_left(&mut self, at: usize) -> Result<bool, RunFailure> {
        let Some(Ok(Some(status))) = self.running[at].as_mut().map(Child::try_wait) else { return Ok(false) };
        self.running[at] = None;
        match status.success() {
            true => Ok(true),
            false => Err(self.failed(at, &format!("was told to stop and failed ({status})"))),
        }
    }

    /// Replaces a node that has ended by a new one, with another peer address and without a directory. Clients
    /// find it at the old address, as behind a service name.
    pub(crate) fn replace(&mut self, at: usize) {
        let last = self.places.iter().map(|place| place.peer.port()).max().expect("there is a place");
        let place = &mut self.places[at];
        place.peer.set_port(last + 1);
        place.has_directory = false;
    }

    /// Pauses a node, like a machine that hangs: its connections stay open, new ones are accepted, and everything
    /// sent to it waits.
    pub(crate) fn stop(&self, at: usize) -> Result<(), RunFailure> {
        self.signal(at, Signal::STOP)?;
        // On a busy machine its threads may run on for a while.
        let pid = Pid::from_child(self.running[at].as_ref().expect("it has got the signal"));
        let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), events).map(drop).map_err(|error| self.failed(at, &format!("does not pause: {error}")))
    }

    /// Continues a paused node.
    pub(crate) fn go_on(&self, at: usize) -> Result<(), RunFailure> {
        self.signal(at, Signal::CONT)
    }

    fn signal(&self, at: usize, signal: Signal) -> Result<(), RunFailure> {
        // The process id is not reused until somebody has waited for the process.
        let child = self.running[at].as_ref().ok_or_else(|| self.failed(at, "does not run"))?;
        kill_process(Pid::from_child(child), signal)
            .map_err(|error| self.failed(at, &format!("could not be sent {signal:?}: {error}")))
    }

    /// Checks that all started nodes still run.
    pub(crate) fn check(&mut self) -> Result<(), RunFailure> {
        for at in 0..self.running.len() {
            if let Some(Ok(Some(status))) = self.running[at].as_mut().map(Child::try_wait) {
                return Err(self.failed(at, &format!("ended by itself ({status})")));
            }
        }
        Ok(())
    }

    /// The CPU time of a node so far.
    pub(crate) fn cpu_time(&self, at: usize) -> Result<Duration, RunFailure> {
        cpu_time(self.running[at].as_ref().ok_or_else(|| self.failed(at, "does not run"))?)
    }

    /// How often the threads of a node have gone to sleep so far.
    pub(crate) fn sleeps(&self, at: usize) -> Result<u64, RunFailure> {
        procfs::sleeps(self.running[at].as_ref().ok_or_else(|| self.failed(at, "does not run"))?.id())
    }

    /// The resident memory of a node, without files such as its program.
    pub(crate) fn anonymous_bytes(&self, at: usize) -> Result<u64, RunFailure> {
        let child = self.running[at].as_ref().ok_or_else(|| self.failed(at, "does not run"))?;
        Ok(procfs::figure(&child.id().to_string(), "status", "RssAnon:")? << 10)
    }

    /// How often shards have failed over from these nodes. The logs say so, and unlike metrics outlast restarts.
    pub(crate) fn failovers_from(&self, of: &[usize]) -> Result<usize, RunFailure> {
        if ["off", "error", "warn"].contains(&self.args.log_level.as_str()) {
            return Err(RunFailure::Usage("failovers are counted in the logs: leave out --log-level".into()));
        }
        let names: Vec<String> = of.iter().map(|&at| self.peer(at).to_string()).collect();
        let is_one = |line: &&str| line.contains("failover:") && names.iter().any(|name| line.contains(name));
        let logs = (0..self.count()).filter_map(|at| fs::read(self.log(at)).ok());
        Ok(logs.map(|log| String::from_utf8_lossy(&log).lines().filter(is_one).count()).sum())
    }

    /// The status code of a page, after [`NodeProcesses::serve_http`].
    pub(crate) fn http_status(&self, at: usize, page: &str) -> Option<u16> {
        self.http_get(at, page).map(|(status, _)| status)
    }

    /// The metrics page of a node.
    pub(crate) fn metrics(&self, at: usize) -> Result<String, RunFailure> {
        self.wait(START_PATIENCE, at, "does not show its metrics", || {
            self.http_get(at, "/metrics").map(|(_, page)| page).filter(|page| page.contains("gridkv_keys"))
        })
    }

    fn http_get(&self, at: usize, page: &str) -> Option<(u16, String)> {
        HttpLink::new(http_beside(self.places[at].client), ASK_PATIENCE).get(page).ok()
    }

    /// Sends a request to one node.
    pub(crate) fn call(&self, at: usize, words: &[&[u8]]) -> Option<ServerAnswer> {
        ServerLink::connect(self.places[at].client, ASK_PATIENCE).ok()?.call(words).ok()
    }

    /// Number of keys that match `pattern` in a node's own copies.
    pub(crate) fn keys(&self, at: usize, pattern: &str) -> Option<u64> {
        let mut link = ServerLink::connect(self.places[at].client, COUNT_PATIENCE).ok()?;
        // A program that refuses this setting lists only its own copies anyway.
        link.call(&[b"CONFIG", b"SET", b"scan-scope", b"node"]).ok()?;
        link.count(&[b"KEYS", pattern.as_bytes()]).ok()
    }

    /// Requests `CLUSTER GRIDKV what` from one node.
    pub(crate) fn ask(&self, at: usize, what: &str) -> Option<Value> {
        match self.call(at, &[b"CLUSTER", b"GRIDKV", what.as_bytes()])? {
            ServerAnswer::Value(body) => serde_json::from_slice(&body).ok(),
            _ => None,
        }
    }

    /// The state of the cluster, as this node reports it.
    pub(crate) fn health(&self, at: usize) -> Option<ClusterHealth> {
        let status = self.ask(at, "STATUS")?;
        Some(ClusterHealth {
            present: status["members"]["present"].as_u64()?,
            alive: status["members"]["alive"].as_u64()?,
            degraded: status["shards"]["degraded"].as_u64()?,
            // Copies that are back from disk are incomplete too. Older programs do not report them.
            filling: status["shards"]["filling"].as_u64()? + status["here"]["returning"].as_u64().unwrap_or(0),
            moving: status["shards"]["moving"].as_u64()?,
            isolated: status["isolated"].as_bool()?,
            cluster: u64::from_str_radix(status["cluster"].as_str()?, 16).ok()?,
            epoch: status["epoch"].as_u64()?,
        })
    }

    /// The number of a node's current incarnation, as node `asked` sees it, and whether it is reachable.
    pub(crate) fn incarnation(&self, asked: usize, of: usize) -> Option<(u64, bool)> {
        let peer = self.places[of].peer.to_string();
        let members = self.ask(asked, "MEMBERS")?;
        let mut incarnations =
            members.as_array()?.iter().filter(|member| member["peer"] == peer && member["standing"] != "lost");
        let member = incarnations.next_back()?;
        Some((member["no"].as_u64()?, member["alive"].as_bool()?))
    }

    /// Waits until every running node sees every shard with all its copies. Returns the time that it took.
    pub(crate) fn wait_until_whole(&mut self, patience: Duration) -> Result<Duration, RunFailure> {
        let start = Instant::now();
        let live = self.live();
        for &at in &live {
            loop {
                let health = self.health(at);
                if health.is_some_and(|health| health.is_whole(live.len())) {
                    break;
                }
                self.check()?;
                self.pause(start + patience, at, &format!("does not see the whole cluster; it reports {health:?}"))?;
            }
        }
        Ok(start.elapsed())
    }

    /// Waits until the primaries are spread over the nodes or on the sequencer, and no longer change.
    pub(crate) fn wait_until_settled(&self, patience: Duration) -> Result<(), RunFailure> {
        let (asked, mut settling) = (self.live()[0], Settling::default());
        self.wait(patience, asked, "does not see the primaries in their places", || {
            let (status, shards) = (self.ask(asked, "STATUS")?, self.ask(asked, "SHARDS")?);
            let primaries: Option<Vec<u64>> =
                shards.as_array()?.iter().map(|shard| shard["orderer"].as_u64()).collect();
            let staying = status["members"]["present"].as_u64()? - status["members"]["draining"].as_u64()?;
            let sequence = status.get("sequence").filter(|sequence| sequence["obstacle"].is_null());
            sequence.is_none_or(|sequence| sequence["sequencer"].is_u64()).then_some(())?;
            let nodes = if sequence.is_some_and(|it| it["has_all_primaries"] == true) { 1 } else { staying as usize };
            settling.is_over(Instant::now(), status["epoch"].as_u64()?, &primaries?, nodes).then_some(())
        })
    }

    /// Waits until all running nodes see each other and have the same map. If that takes too long, the error says
    /// `what` about node `at`.
    pub(crate) fn wait_until_one_cluster(&self, patience: Duration, at: usize, what: &str) -> Result<(), RunFailure> {
        let live = self.live();
        let count = live.len() as u64;
        self.wait(patience, at, what, || {
            let views: Option<Vec<_>> = live.iter().map(|&at| self.health(at)).collect();
            let views = views?;
            let same = views.iter().all(|view| (view.cluster, view.epoch) == (views[0].cluster, views[0].epoch));
            let reached = views.iter().all(|view| (view.alive, view.present) == (count, count) && !view.isolated);
            (same && reached).then_some(())
        })
    }

    /// Sleeps a little, or fails with `what` if the time is over.
    pub(crate) fn pause(&self, deadline: Instant, at: usize, what: &str) -> Result<(), RunFailure> {
        self.check_time(deadline, at, what)?;
        std::thread::sleep(ASK_EVERY);
        Ok(())
    }

    /// The same without the sleep.
    pub(crate) fn check_time(&self, deadline: Instant, at: usize, what: &str) -> Result<(), RunFailure> {
        if interrupt::requested() {
            return Err(RunFailure::Usage("interrupted".into()));
        }
        if Instant::now() > deadline { Err(self.failed(at, what)) } else { Ok(()) }
    }

    /// Waits until `condition` returns a value. If that takes too long, the error says `what` about node `at`.
    pub(crate) fn wait<T>(
        &self,
        patience: Duration,
        at: usize,
        what: &str,
        mut condition: impl FnMut() -> Option<T>,
    ) -> Result<T, RunFailure> {
        let deadline = Instant::now() + patience;
        loop {
            if let Some(value) = condition() {
                return Ok(value);
            }
            self.pause(deadline, at, what)?;
        }
    }

    /// A node's `--dir`.
    pub(crate) fn directory(&self, at: usize) -> PathBuf {
        self.folder.join(format!("node-{at}"))
    }

    fn log(&self, at: usize) -> PathBuf {
        self.folder.join(format!("node-{at}.log"))
    }

    fn failed(&self, at: usize, what: &str) -> RunFailure {
        let tail = || {
            let mut log = File::open(self.log(at)).ok()?;
            let len = log.seek(SeekFrom::End(0)).ok()?;
            log.seek(SeekFrom::Start(len.saturating_sub(TAIL))).ok()?;
            let mut bytes = Vec::new();
            log.read_to_end(&mut bytes).ok()?;
            Some(String::from_utf8_lossy(&bytes).trim_end().to_owned())
        };
        let what = format!("{what}; the end of its log:\n{}", tail().unwrap_or_default());
        RunFailure::Program { program: format!("node {at}"), what }
    }
}

/// Whether nothing listens at that address. Addresses in other networks cannot be checked, and count as free.
///
/// It only binds, and does not listen: otherwise a client that tries the port would be accepted, and a node would
/// find the port taken.
fn is_free(addr: SocketAddr) -> bool {
    let bound = || {
        let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &addr)
    };
    let in_use = |error: std::io::Error| error.kind() == std::io::ErrorKind::AddrInUse;
    bound() != Err(Errno::ADDRINUSE) && !UdpSocket::bind(addr).is_err_and(in_use)
}

impl Drop for NodeProcesses {
    fn drop(&mut self) {
        for at in 0..self.running.len() {
            self.kill(at);
        }
        if !self.keep && !std::thread::panicking() {
            // If the files cannot be removed they stay. The run itself is done.
            let _ = fs::remove_dir_all(&self.folder);
            // The common folder goes with the last of its clusters.
            let _ = self.args.part.and(self.folder.parent()).map(fs::remove_dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A process that does nothing, as the only node.
    fn idle() -> NodeProcesses {
        let child = Command::new("sleep").arg("600").stdin(Stdio::null()).process_group(0).spawn();
        NodeProcesses {
            args: NodeArgs::in_folder(None, PathBuf::new()),
            flags: Vec::new(),
            own_flags: Vec::new(),
            mode: None,
            program: "sleep".into(),
            folder: std::env::temp_dir().join(format!("gridkv-nodes-test-{}", std::process::id())),
            places: Vec::new(),
            running: vec![Some(child.expect("there is a program that sleeps"))],
            keep: false,
            serves_http: false,
            core_counts: Vec::new(),
            zones: Vec::new(),
            is_standalone: false,
            is_embedded: false,
        }
    }

    /// Waits until the kernel reports one of these states for the process; `-` if there is no process.
    fn wait_for_state(pid: u32, wanted: &str) {
        let state = || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            stat.rsplit(')').next()?.trim_start().chars().next()
        };
        let deadline = Instant::now() + START_PATIENCE;
        while !wanted.contains(state().unwrap_or('-')) {
            assert!(Instant::now() < deadline, "{:?}, not one of {wanted}", state());
            std::thread::sleep(ASK_EVERY);
        }
    }

    #[test]
    fn a_node_is_stopped_and_goes_on() {
        let nodes = idle();
        let pid = nodes.running[0].as_ref().expect("it runs").id();
        nodes.stop(0).unwrap();
        wait_for_state(pid, "T");
        nodes.go_on(0).unwrap();
        wait_for_state(pid, "SR");
    }

    #[test]
    fn a_stopped_node_does_not_outlive_us() {
        let nodes = idle();
        let pid = nodes.running[0].as_ref().expect("it runs").id();
        nodes.stop(0).unwrap();
        wait_for_state(pid, "T");
        drop(nodes);
        wait_for_state(pid, "-");
    }

    #[test]
    fn a_port_is_free_when_nobody_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        assert!(!is_free(addr));
        drop(listener);
        assert!(is_free(addr));
        assert!(is_free("192.0.2.1:7010".parse().unwrap()), "it is not ours to ask for");
    }

    #[test]
    fn who_does_not_run_cannot_be_stopped() {
        let mut nodes = idle();
        nodes.kill(0);
        assert!(nodes.stop(0).unwrap_err().to_string().contains("does not run"));
    }
}

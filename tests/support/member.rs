//! The address, directory and flags of a node in a cluster. They outlive its process, so that it can start again.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use crate::program::command_of;
use crate::{Node, Scratch, cpus, free_address, free_address_on_own_host, free_peer_address, node_binary, refused};

/// A [`crate::Cluster`] has one for each node. A test that chooses the seeds of each start uses members by themselves.
///
/// It has one core and 32 shards, unless its flags say otherwise. The methods that return a member return a variant of
/// this one, in the same place.
#[derive(Clone)]
pub struct Member {
    pub peer: String,
    /// The node makes it.
    pub dir: PathBuf,
    has_dir: bool,
    flags: Vec<String>,
    /// For RESP and HTTP. Without them, each process gets new ones.
    ports: Option<[SocketAddr; 2]>,
    _folder: Arc<Scratch>,
}

impl Member {
    pub fn new(flags: &[&str]) -> Member {
        Member::in_folder(Arc::new(Scratch::new("member")), "node").with(flags)
    }

    pub(crate) fn in_folder(folder: Arc<Scratch>, name: &str) -> Member {
        let (peer, dir) = (free_peer_address().to_string(), folder.join(name));
        Member { peer, dir, has_dir: true, flags: Vec::new(), ports: None, _folder: folder }
    }

    /// With further flags.
    pub fn with(&self, flags: &[&str]) -> Member {
        let mut member = self.clone();
        member.flags.extend(flags.iter().map(ToString::to_string));
        member
    }

    /// With so many cores, or fewer if the machine has fewer CPUs.
    pub fn with_cores(&self, cores: usize) -> Member {
        self.with(&["--cores", &cores.min(cpus()).to_string()])
    }

    /// For tests that check the replies, not the speed of a busy machine. A timeout in the flags stays.
    pub fn patient(&self) -> Member {
        if self.value_of("--cluster-timeout").is_some() {
            self.clone()
        } else {
            self.with(&["--cluster-timeout", "20s"])
        }
    }

    /// Like a pod: each process is a new node.
    pub fn without_dir(&self) -> Member {
        Member { has_dir: false, ..self.clone() }
    }

    /// With a new peer address, whose IP address no other node has.
    pub fn on_own_host(&self) -> Member {
        Member { peer: free_address_on_own_host().to_string(), ..self.clone() }
    }

    /// Clients find each of its processes at the same ports.
    pub fn with_fixed_ports(&self) -> Member {
        Member { ports: Some([free_address(), free_address()]), ..self.clone() }
    }

    /// Its fixed address for RESP.
    pub fn resp(&self) -> SocketAddr {
        self.ports.expect("the member has fixed ports")[0]
    }

    /// Its fixed address for HTTP.
    pub fn http(&self) -> SocketAddr {
        self.ports.expect("the member has fixed ports")[1]
    }

    /// Its directory, for a command line.
    pub fn path(&self) -> &str {
        self.dir.to_str().expect("a path that can be printed")
    }

    pub(crate) fn value_of(&self, flag: &str) -> Option<&str> {
        self.flags.iter().skip_while(|word| *word != flag).nth(1).map(String::as_str)
    }

    /// Its command line, without the ports for clients.
    pub fn flags<'a>(&'a self, seeds: &[&'a Member]) -> Vec<&'a str> {
        let mut flags = vec!["--peer-listen", &self.peer];
        let defaults = [["--cores", "1"], ["--shards", "32"]].into_iter();
        flags.extend(defaults.filter(|[flag, _]| self.value_of(flag).is_none()).flatten());
        if self.has_dir {
            flags.extend(["--dir", self.path()]);
        }
        flags.extend(seeds.iter().flat_map(|seed| ["--seed", seed.value_of("--advertise").unwrap_or(&seed.peer)]));
        flags.extend(self.flags.iter().map(String::as_str));
        flags
    }

    /// Starts a process, and waits until it is ready.
    pub fn start(&self, seeds: &[&Member]) -> Node {
        let mut node = self.begin(seeds);
        node.until_ready();
        node
    }

    /// The same without waiting.
    pub fn begin(&self, seeds: &[&Member]) -> Node {
        self.spawn(self.command(node_binary(), seeds))
    }

    /// Its command line for any `gridkv-node`, such as that of a release. [`Member::spawn`] runs it.
    pub fn command(&self, program: &Path, seeds: &[&Member]) -> Command {
        command_of(program, &self.flags(seeds))
    }

    /// Adds the ports for clients to a command, and starts it without waiting.
    pub fn spawn(&self, mut command: Command) -> Node {
        let [resp, http] = self.ports.unwrap_or_else(|| [free_address(), free_address()]);
        command.args(["--listen", &resp.to_string(), "--http", &http.to_string()]);
        let mut node = Node::spawn(command);
        (node.resp, node.http) = (resp, http);
        node
    }

    /// The output of a process that must refuse to start.
    pub fn refusal(&self, seeds: &[&Member]) -> String {
        let ended = refused(&[&self.flags(seeds)[..], &["--listen", "127.0.0.1:0", "--http", "none"]].concat());
        assert!(!ended.status.success(), "{}", ended.output);
        ended.output
    }
}

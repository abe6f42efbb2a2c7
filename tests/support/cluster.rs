//! Starts, ends and restarts the nodes of a test's cluster.
//!
//! Most tests take [`Cluster::of_three`]. Others plan their members, start them, and wait for their own condition:
//!
//! ```text
//! let cluster = Cluster::plan(5, &["--replicas", "2"]).each_member(|_, member| member.without_dir()).start();
//! cluster.until_all("all have joined", |status| status["members"]["alive"] == 5);
//! ```

use std::sync::Arc;

use serde_json::Value;

use crate::resp::{Client, Reply, ask};
use crate::{Member, Node, Scratch, cpus, until};

/// The flag of a cluster without a sequencer, whose nodes all have primaries.
pub const SPREAD: &str = "--sequence=off";
/// The flag of a node whose pipelines keep their order only for each key.
pub const UNORDERED: &str = "--pipeline-order=off";

/// The members that a starting node gets as seeds.
#[derive(Clone, Copy)]
pub enum Seeds {
    /// The first member, which itself gets none.
    First,
    /// All others that were started.
    Others,
    /// All of the plan. Without `--expect-nodes`, the first process gets none and bootstraps the cluster.
    All,
}

/// Dropping it removes its nodes and their directories.
pub struct Cluster {
    /// The last process of each member that was started. A test that removes one starts no further node.
    pub nodes: Vec<Node>,
    pub members: Vec<Member>,
    /// Member `n` has its directory `n`.
    pub folder: Arc<Scratch>,
    seeds: Seeds,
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
    pub fn with_cores<const N: usize>(cores: [usize; N], more: &[&str]) -> Cluster {
        let plan = Cluster::plan(N, more).each_member(|at, member| {
            let member = member.patient().with(&["--cores", &cores[at].to_string()]);
            member.with((cores[at] > cpus()).then_some("--oversubscribe").as_slice())
        });
        let cluster = plan.start();
        for node in &cluster.nodes {
            let mut client = node.connect();
            until("three copies of every shard", || {
                let status = client.call(&["CLUSTER", "GRIDKV", "STATUS"]);
                let status: Value = serde_json::from_slice(status.bytes()).expect("JSON");
                let whole = status["shards"]["degraded"] == 0 && status["shards"]["moving"] == 0;
                (whole
                    && status["shards"]["blocked"] == 0
                    && status["state"] != "isolated"
                    && status["members"]["alive"] == N)
                    .then_some(())
            });
        }
        cluster
    }

    /// So many nodes that can each start again, after [`Cluster::until_whole`]. Every second one has two cores.
    pub fn restartable(count: usize, flags: &[&str]) -> Cluster {
        let cluster = Cluster::plan_restartable(count, flags).start();
        cluster.until_whole();
        cluster
    }

    /// The same members, of which none runs yet.
    pub fn plan_restartable(count: usize, flags: &[&str]) -> Cluster {
        let plan = Cluster::plan(count, flags).seeds(Seeds::Others);
        plan.each_member(|at, member| member.patient().on_own_host().with_cores(1 + at % 2))
    }

    /// So many members with these flags and [`Seeds::First`], of which none runs yet.
    pub fn plan(count: usize, flags: &[&str]) -> Cluster {
        Cluster::plan_in(Scratch::new("cluster"), count, flags)
    }

    /// The same in a folder that has files already.
    pub fn plan_in(folder: Scratch, count: usize, flags: &[&str]) -> Cluster {
        let folder = Arc::new(folder);
        let members = (0..count).map(|at| Member::in_folder(folder.clone(), &at.to_string()).with(flags)).collect();
        Cluster { nodes: Vec::new(), members, folder, seeds: Seeds::First }
    }

    /// Changes the plan of each member. `change` also gets the member's index.
    pub fn each_member(mut self, change: impl Fn(usize, &Member) -> Member) -> Cluster {
        self.members = self.members.iter().enumerate().map(|(at, member)| change(at, member)).collect();
        self
    }

    pub fn seeds(self, seeds: Seeds) -> Cluster {
        Cluster { seeds, ..self }
    }

    /// Starts the remaining members. Each is ready before the next one starts.
    pub fn start(mut self) -> Cluster {
        self.grow_to(self.members.len());
        self
    }

    /// Starts the remaining members at once, and waits until all are ready.
    pub fn start_together(mut self) -> Cluster {
        (self.nodes.len()..self.members.len()).for_each(|at| self.nodes.push(self.begin(at)));
        self.nodes.iter_mut().for_each(Node::until_ready);
        self
    }

    /// Starts members one by one, until there are so many nodes.
    pub fn grow_to(&mut self, count: usize) {
        for at in self.nodes.len()..count {
            self.nodes.push(self.begin(at));
            self.nodes[at].until_ready();
        }
    }

    /// A new process of a member, which may not be ready yet.
    pub fn begin(&self, at: usize) -> Node {
        let is_seed = |other: &usize| match self.seeds {
            Seeds::First => *other == 0 && at > 0,
            Seeds::Others => *other != at && *other < self.nodes.len(),
            Seeds::All => !self.nodes.is_empty() || self.members[at].value_of("--expect-nodes").is_some(),
        };
        let seeds = (0..self.members.len()).filter(is_seed).map(|seed| &self.members[seed]);
        self.members[at].begin(&Vec::from_iter(seeds))
    }

    /// Starts a member that has ended, and returns the first connection that it takes.
    pub fn restart(&mut self, at: usize) -> Client {
        self.nodes[at] = self.begin(at);
        until("the node listens", || Client::try_connect(self.nodes[at].resp).ok())
    }

    /// Starts a member that has ended, and waits until the cluster is whole.
    pub fn start_again(&mut self, at: usize) {
        self.nodes[at] = self.begin(at);
        self.nodes[at].until_ready();
        self.until_whole();
    }

    /// Ends a node with a signal. Unless it is killed, it must end with success.
    pub fn end(&mut self, at: usize, signal: i32) {
        end_nodes(&mut self.nodes[at..=at], signal);
    }

    /// The same for all nodes at once.
    pub fn end_all(&mut self, signal: i32) {
        end_nodes(&mut self.nodes, signal);
    }

    pub fn kill(&mut self, at: usize) {
        self.end(at, libc::SIGKILL);
    }

    /// Waits until a condition holds for the status of all nodes.
    pub fn until_all(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        until(what, || self.nodes.iter().all(|node| holds(&node.status())).then_some(()));
    }

    /// Waits until each node sees all copies, and enough voters for a failover.
    pub fn until_whole(&self) {
        for node in &self.nodes {
            until("every shard has its copies", || {
                let status = node.status();
                if let Some(mode) = self.members[0].value_of("--replication") {
                    assert_eq!(status["replication"], mode);
                }
                let all = ["alive", "present"].iter().all(|what| status["members"][what] == self.nodes.len());
                let rests = ["degraded", "filling", "moving"].iter().all(|what| status["shards"][what] == 0);
                let votes = self.nodes.len() < 3 || status["voters"].as_array()?.len() >= 3;
                (all && rests && votes).then_some(())
            });
        }
    }

    /// Waits until all nodes know the sequencer, if there can be one. Unless that has all primaries, each node must
    /// have about its share of them.
    pub fn until_primaries_rest(&self) {
        // The primaries may be even while copies still move, and change again with those.
        self.until_all("the copies are in their places", |status| {
            let [own, copies, shards] = [&status["here"]["copies"], &status["replicas"], &status["shards"]["total"]];
            let nodes = self.nodes.len() as u64;
            let share = shards.as_u64().unwrap() * copies.as_u64().unwrap().min(nodes) / nodes;
            status["shards"]["moving"] == 0 && own.as_u64().unwrap().abs_diff(share) <= (share * 3).div_ceil(100)
        });
        self.until_all("the primaries are in their places", |status| match status.get("sequence") {
            Some(sequence) if sequence["obstacle"].is_null() && sequence["sequencer"].is_null() => false,
            Some(sequence) if sequence["has_all_primaries"] == true => true,
            _ => {
                let (own, all) = (status["lag"]["primary_of"].as_u64(), status["shards"]["total"].as_u64().unwrap());
                // The planner leaves a node up to a tenth above its share: 12 of 32 shards, for one of three nodes.
                let nodes = self.nodes.len() as u64;
                own.is_some_and(|own| own + 1 >= all / nodes && own <= all.div_ceil(nodes) + 1)
            }
        });
    }

    /// Whether so many members are alive, and the nodes have equal parts of complete copies.
    pub fn is_at_rest(&self, alive: usize) -> bool {
        let all: Vec<Value> = self.nodes.iter().map(Node::status).collect();
        let copies = |status: &Value| status["here"]["copies"].as_u64().expect("a number");
        all.iter().all(|status| {
            let is_whole = status["shards"]["degraded"] == 0 && status["shards"]["moving"] == 0;
            is_whole && status["members"]["alive"] == alive && copies(status).abs_diff(copies(&all[0])) <= 3
        })
    }

    /// The index of the sequencer, once all nodes know it.
    pub fn sequencer(&self) -> usize {
        sequencer_of(&Vec::from_iter(&self.nodes))
    }

    /// Sends a command to a node, over a new connection.
    pub fn ask(&self, at: usize, line: &str) -> Reply {
        ask(&mut self.nodes[at].connect(), line)
    }

    /// The same for a command that must get `OK`.
    #[track_caller]
    pub fn run(&self, at: usize, line: &str) {
        assert_eq!(self.ask(at, line), Reply::ok(), "{line}");
    }

    /// What a new connection to each node finds.
    pub fn each<T>(&self, look: impl Fn(&mut Client) -> T) -> Vec<T> {
        self.nodes.iter().map(|node| look(&mut node.connect())).collect()
    }

    /// The nodes' client ports, for programs that read them from their environment.
    pub fn ports(&self) -> String {
        self.nodes.iter().map(|node| node.resp.port().to_string()).collect::<Vec<_>>().join(",")
    }
}

fn end_nodes(nodes: &mut [Node], signal: i32) {
    nodes.iter().for_each(|node| node.signal(signal));
    nodes.iter_mut().for_each(|node| assert!(node.wait().success() || signal == libc::SIGKILL, "{}", node.output()));
}

/// The index of the sequencer among these nodes, once all know it.
pub fn sequencer_of(nodes: &[&Node]) -> usize {
    until("all nodes know the sequencer", || {
        let all = Vec::from_iter(nodes.iter().map(|node| node.status()));
        let agree = all.iter().all(|status| status["sequence"] == all[0]["sequence"]);
        all.iter().position(|status| agree && status["me"] == status["sequence"]["sequencer"])
    })
}

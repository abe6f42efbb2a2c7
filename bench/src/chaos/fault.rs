//! The possible faults. A fault is one variant with a start and an end.
//!
//! ```text
//!   whole ── begin ──▶ the others notice ── they go on ── end ──▶ one cluster ──▶ whole ── next
//! ```
//!
//! To add a fault, add a variant. The compiler then asks for its start, its end, its length, and its [`Damage`],
//! which determines the checks ([`super::promises`]). Not here: choosing nodes and watching clients
//! ([`super::course`]).

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::SliceRandom;

use super::clients::ChaosClients;
use super::fills::{SecondKill, kill_in_fill};
use super::pressure::half_alive::{self, Slowness};
use super::scene::Scene;
use super::{WHOLE, copies, disks, pressure};
use crate::figures::failure::RunFailure;
use crate::servers::link::ServerAnswer;
use crate::servers::nodes::NodeProcesses;

/// The longest wait, before a node is stopped, for its last replies to the clients that avoid it.
const TURN_AWAY: Duration = Duration::from_secs(2);

/// Something that happens to some nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ChaosFault {
    /// Kill a process, and start it again
    Kill,
    /// Like kill; while copies are filled, also kill that process or one that sends it data (in memory)
    KillInFill,
    /// Stop a node and start it again; up to five in a row, without a wait for complete copies
    Restart,
    /// Like restart, but a new node takes its place: new identity, new address, no directory (in memory)
    Redeploy,
    /// Pause a process up to five times, each time too short for the others to notice
    Blink,
    /// Pause a process until the others have noticed, and longer
    Pause,
    /// Cut the network between some nodes and the others (needs root)
    Partition,
    /// Add a new node
    Join,
    /// Drain a node: move all its copies away
    Drain,
    /// No fault: keep all CPUs busy with pipelined requests, and count failovers
    Load,
    /// No fault: make a backup of the cluster into the directories of its nodes (on disk)
    Backup,
    /// Like kill, and remove the node's data or its whole directory (on disk)
    Wipe,
    /// Like kill, and flip a bit in one of the node's files (on disk)
    Corrupt,
    /// Like kill, and give the node its directory from any earlier moment of the run (on disk)
    Rewind,
    /// Kill all nodes at once, and start them again (on disk, with --fsync always)
    Blackout,
    /// Fill the disks of some nodes, or of all; then remove keys, and make room (on disk; needs root)
    FullDisk,
    /// Fill some nodes, or all, with collections up to --maxmemory, and restart one; then remove them
    FullMemory,
    /// Hold the core of a primary for seconds, in turn with a transaction and with a script
    Busy,
    /// Keep all nodes at 95 % of --maxmemory, with big commands, a feed reader, restarts and eight busy loops
    Squeeze,
    /// After all other faults: an old directory returns with a node that was down (on disk; needs --nodes 3)
    OldMajority,
    /// Put the nodes into three zones; kill all nodes of one, and start them again
    ZoneLoss,
    /// Cut the link between two nodes, every second time in one direction only (needs root)
    BrokenLink,
    /// Pause a process for 300 ms in every 330
    SlowCpu,
    /// Delay all packets to a node by 300 ms (needs root)
    SlowNetwork,
    /// Freeze the disk of a node for 300 ms in every 330, and at last for seconds (on disk; needs root)
    SlowDisk,
}

/// The effect of a fault on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// Processes end, and may lose their data.
    Death,
    /// No loss: processes end when the others no longer need their copies.
    Handover,
    /// Processes are paused, and continue with an outdated view.
    Stillness,
    /// Messages between two sides are lost, while both sides run.
    Cut,
    /// No loss: copies move because the members change.
    Move,
    /// None: the nodes only compete for the CPUs.
    Strain,
    /// Nodes lack room or time. Such a fault has its own course and its own checks ([`super::pressure`]).
    Pressure,
}

impl ChaosFault {
    /// Its word in a schedule.
    pub(super) fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).expect("every fault has a name").get_name().to_owned()
    }

    pub(super) fn damage(self) -> Damage {
        match self {
            ChaosFault::Kill | ChaosFault::KillInFill => Damage::Death,
            ChaosFault::Wipe | ChaosFault::Corrupt | ChaosFault::Rewind => Damage::Death,
            ChaosFault::Restart | ChaosFault::Redeploy => Damage::Handover,
            ChaosFault::Blink | ChaosFault::Pause => Damage::Stillness,
            ChaosFault::Partition => Damage::Cut,
            ChaosFault::Join | ChaosFault::Drain => Damage::Move,
            ChaosFault::Load => Damage::Strain,
            ChaosFault::FullDisk | ChaosFault::FullMemory | ChaosFault::Busy | ChaosFault::Backup => Damage::Pressure,
            ChaosFault::Squeeze | ChaosFault::OldMajority | ChaosFault::Blackout => Damage::Pressure,
            ChaosFault::ZoneLoss | ChaosFault::BrokenLink => Damage::Pressure,
            ChaosFault::SlowCpu | ChaosFault::SlowNetwork | ChaosFault::SlowDisk => Damage::Pressure,
        }
    }

    /// Whether it rests on nodes that start without their data.
    pub(super) fn needs_memory(self) -> bool {
        matches!(self, ChaosFault::KillInFill | ChaosFault::Redeploy)
    }

    /// Refuses a fault that cannot happen to nodes on disk, or to nodes in memory.
    pub(super) fn check_storage(self, fsync: Option<&str>) -> Result<(), RunFailure> {
        use ChaosFault::*;
        let needs_disk =
            matches!(self, Backup | Blackout | Wipe | Corrupt | Rewind | FullDisk | OldMajority | SlowDisk);
        let why = match fsync {
            None if needs_disk => {
                "needs nodes on disk: leave out --in-memory, --embedded, --replication leaderless, and the faults \
                 kill-in-fill and redeploy"
            }
            Some(_) if self.needs_memory() => "needs nodes in memory: leave out --fsync",
            Some(when) if self == Blackout && when != "always" => "needs --fsync always",
            _ => return Ok(()),
        };
        Err(RunFailure::Usage(format!("{} {why}", self.name())))
    }

    /// Whether it takes nodes away without warning.
    pub(super) fn is_sudden(self) -> bool {
        matches!(self.damage(), Damage::Death | Damage::Stillness | Damage::Cut)
    }

    /// Whether the processes of the nodes that it affects may end.
    pub(super) fn ends_processes(self) -> bool {
        matches!(self.damage(), Damage::Death | Damage::Handover)
            || matches!(
                self,
                ChaosFault::FullMemory | ChaosFault::Squeeze | ChaosFault::Blackout | ChaosFault::ZoneLoss
            )
    }

    /// Whether it gives a node an earlier directory.
    pub(super) fn goes_back(self) -> bool {
        matches!(self, ChaosFault::Rewind | ChaosFault::OldMajority)
    }

    /// Whether it is one of [`pressure::half_alive`].
    pub(super) fn needs_workaround(self) -> bool {
        use ChaosFault::*;
        matches!(self, ZoneLoss | BrokenLink | SlowCpu | SlowNetwork | SlowDisk)
    }

    /// Whether `--for` sets its length.
    pub(super) fn has_free_length(self) -> bool {
        use ChaosFault::*;
        matches!(self, Pause | Partition | Load | FullDisk | FullMemory | Squeeze) || self.needs_workaround()
    }

    /// Whether the other nodes must notice the fault before it ends.
    pub(super) fn is_noticed(self) -> bool {
        self.is_sudden() && self != ChaosFault::Blink
    }

    /// Whether more than half of the complete copies of each shard stay available, so that all keys must soon be
    /// served.
    pub(super) fn spares_a_majority(self) -> bool {
        self != ChaosFault::KillInFill && matches!(self.damage(), Damage::Death | Damage::Handover)
    }

    /// The shortest and the longest time that it lasts, in milliseconds, if it affects `hit` of `nodes`. A fault
    /// that must be noticed lasts at least until then.
    ///
    /// One lost node is noticed within 5 s, two on a busy machine within 7.
    pub(super) fn lasts_ms(self, hit: usize, nodes: usize) -> [u64; 2] {
        match self {
            ChaosFault::Blink => [200, 2000],
            ChaosFault::Pause if hit * 2 > nodes => [2000, 8000],
            ChaosFault::Pause if hit > 1 => [9000, 15_000],
            ChaosFault::Pause => [6000, 15_000],
            ChaosFault::Partition | ChaosFault::Load | ChaosFault::Squeeze => [30_000, 30_000],
            ChaosFault::FullDisk | ChaosFault::FullMemory => [4000, 10_000],
            ChaosFault::Busy => [2000, 3000],
            ChaosFault::ZoneLoss | ChaosFault::BrokenLink => [3000, 15_000],
            ChaosFault::SlowCpu | ChaosFault::SlowNetwork | ChaosFault::SlowDisk => [3000, 8000],
            ChaosFault::OldMajority | ChaosFault::Blackout | ChaosFault::Backup => [0, 0],
            ChaosFault::Kill | ChaosFault::KillInFill | ChaosFault::Restart | ChaosFault::Redeploy => [0, 0],
            ChaosFault::Join | ChaosFault::Drain => [0, 0],
            ChaosFault::Wipe | ChaosFault::Corrupt | ChaosFault::Rewind => [0, 0],
        }
    }

    /// Most repetitions in a row. They affect the same nodes, except with [`Damage::Handover`].
    pub(super) fn most_times(self) -> u64 {
        if self == ChaosFault::Blink || self.damage() == Damage::Handover { 5 } else { 1 }
    }

    /// The default number of affected nodes.
    pub(super) fn usual_hit(self, nodes: usize) -> usize {
        match self {
            ChaosFault::Partition => (nodes - 1) / 2,
            ChaosFault::Squeeze | ChaosFault::Blackout => nodes,
            _ => 1,
        }
    }

    /// Begins the fault on the nodes `hit`.
    pub(super) fn begin(self, hit: &[usize], scene: &mut Scene<'_>, clients: &ChaosClients) -> Result<(), RunFailure> {
        match self {
            ChaosFault::Kill | ChaosFault::KillInFill => {
                hit.iter().for_each(|&node| scene.nodes.kill(node));
                Ok(())
            }
            ChaosFault::Wipe | ChaosFault::Corrupt | ChaosFault::Rewind => self.harm_disks(hit, scene),
            ChaosFault::Restart | ChaosFault::Redeploy => {
                hit.iter().try_for_each(|&node| scene.nodes.tell_to_stop(node))
            }
            ChaosFault::Blink | ChaosFault::Pause => {
                hit.iter().for_each(|&node| clients.set_aside(node));
                clients.wait_until_turned_away(Instant::now() + TURN_AWAY);
                hit.iter().try_for_each(|&node| scene.nodes.stop(node))
            }
            ChaosFault::Partition => scene.network.expect("a schedule with a partition has a network").split(hit),
            ChaosFault::Join => hit.iter().try_for_each(|&node| {
                let seeds = scene.nodes.live();
                scene.nodes.start(node, &seeds)?;
                let what = "does not know the node that joins";
                scene.nodes.wait(WHOLE, seeds[0], what, || scene.nodes.incarnation(seeds[0], node))?;
                clients.use_nodes(node + 1);
                Ok(())
            }),
            ChaosFault::Drain => hit.iter().try_for_each(|&node| begin_drain(scene.nodes, node)),
            ChaosFault::Load | ChaosFault::Squeeze | ChaosFault::Busy | ChaosFault::Blackout => Ok(()),
            ChaosFault::FullDisk | ChaosFault::FullMemory | ChaosFault::OldMajority | ChaosFault::Backup => Ok(()),
            ChaosFault::ZoneLoss | ChaosFault::BrokenLink => Ok(()),
            ChaosFault::SlowCpu | ChaosFault::SlowNetwork | ChaosFault::SlowDisk => Ok(()),
        }
    }

    /// Ends the fault. Returns the second node that was killed, if there was one.
    pub(super) fn end(
        self,
        hit: &[usize],
        scene: &mut Scene<'_>,
        clients: &ChaosClients,
    ) -> Result<Option<SecondKill>, RunFailure> {
        match self {
            ChaosFault::Kill | ChaosFault::Wipe | ChaosFault::Corrupt | ChaosFault::Rewind => {
                start_again(scene.nodes, hit)?;
            }
            ChaosFault::KillInFill => {
                start_again(scene.nodes, hit)?;
                return kill_in_fill(scene.nodes, hit[0], &mut scene.random);
            }
            ChaosFault::Restart | ChaosFault::Redeploy => self.follow(hit, scene)?,
            ChaosFault::Blink | ChaosFault::Pause => {
                hit.iter().try_for_each(|&node| scene.nodes.go_on(node))?;
                hit.iter().for_each(|&node| clients.take_back(node));
            }
            ChaosFault::Partition => scene.network.expect("it began with one").heal(hit)?,
            // Before the first move is planned, the cluster also reports itself as complete.
            ChaosFault::Join | ChaosFault::Drain => {
                let (nodes, asked) = (&*scene.nodes, scene.nodes.live()[0]);
                let what = "does not see the copies spread to the new node";
                nodes.wait(WHOLE, asked, what, || copies::are_spread(nodes)?.then_some(()))?;
            }
            ChaosFault::Load | ChaosFault::Squeeze | ChaosFault::Busy | ChaosFault::Blackout => {}
            ChaosFault::FullDisk | ChaosFault::FullMemory | ChaosFault::OldMajority | ChaosFault::Backup => {}
            ChaosFault::ZoneLoss | ChaosFault::BrokenLink => {}
            ChaosFault::SlowCpu | ChaosFault::SlowNetwork | ChaosFault::SlowDisk => {}
        }
        Ok(None)
    }

    /// Kills the nodes, and changes their directories.
    fn harm_disks(self, hit: &[usize], scene: &mut Scene<'_>) -> Result<(), RunFailure> {
        let nodes = &mut *scene.nodes;
        if self == ChaosFault::Rewind {
            hit.iter().for_each(|&node| nodes.kill(node));
            hit.iter().try_for_each(|&node| scene.directories.keep(nodes, node, &mut scene.random))?;
            start_again(nodes, hit)?;
            nodes.wait_until_whole(WHOLE)?;
            // Meanwhile they confirm writes, and vote for maps, that the copies lack.
            nodes.wait_until_settled(WHOLE)?;
        }
        hit.iter().for_each(|&node| nodes.kill(node));
        hit.iter().try_for_each(|&node| match self {
            ChaosFault::Wipe => {
                scene.directories.forget(node);
                disks::wipe(&nodes.directory(node), &mut scene.random)
            }
            ChaosFault::Corrupt => disks::corrupt(&nodes.directory(node), &mut scene.random),
            _ => scene.directories.put_back(nodes, node, &mut scene.random),
        })
    }

    /// Runs the `nth` fault of its kind from start to end, if it is one of [`Damage::Pressure`].
    pub(super) fn press(
        self,
        hit: &[usize],
        nth: usize,
        lasts: Duration,
        scene: &mut Scene<'_>,
    ) -> Result<(), RunFailure> {
        match self {
            ChaosFault::FullDisk => pressure::full_disk::run(scene, hit, lasts),
            ChaosFault::FullMemory => pressure::full_memory::run(scene, hit, lasts),
            ChaosFault::Busy => pressure::busy::run(scene, hit[0], nth, lasts),
            ChaosFault::Backup => {
                pressure::back_up(scene, hit[0], nth);
                Ok(())
            }
            ChaosFault::Squeeze => pressure::squeeze::run(scene, lasts),
            ChaosFault::Blackout => {
                scene.nodes.kill_at_once(hit)?;
                hit.iter().try_for_each(|&node| scene.nodes.begin(node, hit))?;
                hit.iter().try_for_each(|&node| scene.nodes.wait_until_it_answers(node))
            }
            ChaosFault::OldMajority => pressure::old_majority::run(scene, nth),
            ChaosFault::ZoneLoss => half_alive::lose_zone(scene, hit, lasts),
            ChaosFault::BrokenLink => {
                half_alive::break_link(scene, hit[0], nth, lasts);
                Ok(())
            }
            ChaosFault::SlowCpu => half_alive::slow_down(scene, hit[0], Slowness::Cpu, lasts),
            ChaosFault::SlowNetwork => half_alive::slow_down(scene, hit[0], Slowness::Network, lasts),
            ChaosFault::SlowDisk => half_alive::slow_down(scene, hit[0], Slowness::Disk, lasts),
            _ => Ok(()),
        }
    }

    /// Starts a successor for each node that was told to stop, as soon as that node has ended.
    fn follow(self, hit: &[usize], scene: &mut Scene<'_>) -> Result<(), RunFailure> {
        let (mut leaving, deadline) = (hit.to_vec(), Instant::now() + WHOLE);
        while let Some(&first) = leaving.first() {
            for node in leaving.clone() {
                if scene.nodes.has_left(node)? {
                    leaving.retain(|&other| other != node);
                    if self == ChaosFault::Redeploy {
                        scene.nodes.replace(node);
                    }
                    let seeds = seeds(scene, hit);
                    scene.nodes.begin(node, &seeds)?;
                }
            }
            scene.nodes.pause(deadline, first, "was told to stop, but still runs")?;
        }
        hit.iter().try_for_each(|&node| scene.nodes.wait_until_it_answers(node))
    }
}

fn start_again(nodes: &mut NodeProcesses, killed: &[usize]) -> Result<(), RunFailure> {
    killed.iter().try_for_each(|&node| nodes.start(node, &nodes.live()))
}

/// The seeds for a node that is started while `hit` are affected: one node that stays, several of these, or all
/// nodes, like a list shared by all. That list includes the node itself, and some that are not running.
fn seeds(scene: &mut Scene<'_>, hit: &[usize]) -> Vec<usize> {
    let mut seeds: Vec<usize> = scene.nodes.live().into_iter().filter(|at| !hit.contains(at)).collect();
    if seeds.is_empty() || scene.random.random() {
        seeds = (0..scene.nodes.count()).collect();
    } else {
        seeds.truncate(scene.random.random_range(1..=seeds.len()));
    }
    seeds.shuffle(&mut scene.random);
    seeds
}

/// Tells a node to give away its copies, and waits until it has begun.
fn begin_drain(nodes: &NodeProcesses, node: usize) -> Result<(), RunFailure> {
    let asked = *nodes.live().iter().find(|&&other| other != node).expect("a cluster has more nodes than one");
    let (incarnation, _) =
        nodes.wait(WHOLE, asked, "does not know the node that is to be drained", || nodes.incarnation(asked, node))?;
    let no = incarnation.to_string();
    nodes.wait(WHOLE, asked, "does not begin to drain", || {
        let answer = nodes.call(asked, &[b"CLUSTER", b"GRIDKV", b"DRAIN", no.as_bytes()])?;
        let is_draining = matches!(&answer, ServerAnswer::Error(text) if text.contains("already"));
        (is_draining || answer == ServerAnswer::Done).then_some(())
    })
}

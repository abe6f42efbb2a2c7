//! The state of a run: its machines, with their processes and threads. `processes.rs` and `turns.rs` change it.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::Xxh3;

use crate::kernel::{Hardware, ProcessState, ThreadState};
use crate::model::chance::Chance;
use crate::model::network::{LinkHabits, Network, SocketId};
use crate::model::scheduler::{ActorId, Scheduler};
use crate::model::time::Nanos;
use crate::trace::{RealThread, SystemCall, TracedProgram};

/// How threads take turns without a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TurnHabits {
    /// A thread that does not wait gets about so many turns in a row.
    pub(crate) streak: u64,
    /// One turn in so many ends early, at a reading of a clock.
    pub(crate) preempt_one_in: u64,
    /// After one turn in so many, the thread loses its CPU for up to 5 ms.
    pub(crate) stall_one_in: u64,
}

/// Holds the id of the process's main thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProcessId(pub(super) ActorId);

/// How a process has ended by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProcessEnd {
    Exit(i32),
    /// The text says what the process did.
    Crash(String),
}

pub(super) struct Process {
    pub(super) machine: usize,
    pub(super) program: TracedProgram,
    pub(super) state: ProcessState,
    /// From `SIGSTOP` to `SIGCONT`, its threads get no turn.
    pub(super) is_stopped: bool,
    pub(super) parent: Option<ProcessId>,
}

pub(super) struct Thread {
    pub(super) owner: ProcessId,
    pub(super) real: RealThread,
    pub(super) state: ThreadState,
    /// The call at which the thread stands. A new thread and its parent have none.
    pub(super) call: Option<SystemCall>,
}

impl Thread {
    pub(super) fn new(owner: ProcessId, real: RealThread) -> Thread {
        Thread { owner, real, state: ThreadState::default(), call: None }
    }
}

pub(crate) struct Machine {
    pub(crate) hardware: Hardware,
    /// Of the last process that the tool has started, unless it has killed that one.
    pub(crate) end: Option<ProcessEnd>,
    /// The time of that end.
    pub(crate) ended: Nanos,
    /// The process that the tool has started. Any other one on the machine is a child of it.
    pub(super) process: Option<ProcessId>,
}

impl Machine {
    pub(crate) fn new(hardware: Hardware) -> Machine {
        Machine { hardware, end: None, ended: 0, process: None }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }
}

/// All simulated state.
pub(crate) struct World {
    pub(crate) now: Nanos,
    pub(crate) network: Network,
    pub(crate) scheduler: Scheduler,
    pub(crate) machines: Vec<Machine>,
    pub(crate) turns: u64,
    /// For how long threads have spun.
    pub(crate) spinning_time: Nanos,
    /// A hash of all turns: their times, threads, calls and results.
    pub(crate) fingerprint: Xxh3,
    /// The tasks that wait for a socket.
    pub(super) listeners: BTreeMap<SocketId, ActorId>,
    pub(super) processes: BTreeMap<ProcessId, Process>,
    pub(super) threads: BTreeMap<ActorId, Thread>,
    /// So many turns in a row have only looked for work.
    pub(super) idle_turns: u64,
    pub(super) habits: TurnHabits,
    pub(super) chance: Chance,
}

impl World {
    pub(crate) fn new(seed: u64, habits: TurnHabits, links: LinkHabits, machines: Vec<Machine>) -> World {
        World {
            now: 0,
            network: Network::new(links, Chance::new(seed, "network")),
            scheduler: Scheduler::new(habits.streak, Chance::new(seed, "scheduler")),
            machines,
            turns: 0,
            spinning_time: 0,
            idle_turns: 0,
            fingerprint: Xxh3::new(),
            listeners: BTreeMap::new(),
            processes: BTreeMap::new(),
            threads: BTreeMap::new(),
            habits,
            chance: Chance::new(seed, "kernel"),
        }
    }
}

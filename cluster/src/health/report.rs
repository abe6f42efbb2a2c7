//! What a member says about itself and about the replicas of its primaries, and what a health poll has brought.
//!
//! Each core adds its facts to a report, and the node merges them. A report is empty while all is well. Not here: what
//! the replicated log adds (`log/health.rs`), and what follows from the reports (`verdict`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::store::Store;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeNo;
use crate::map::{MAX_COPIES, MAX_MEMBERS};

/// From this lag on, a replica cannot stand in for another one at once.
pub const BEHIND_MS: Millis = 1000;
/// A planned change of primary takes less. After it, a shard that is not served counts as blocked.
pub const STALLED_MS: Millis = 500;
/// Recovery ends an overdue transaction sooner, unless the shard that decides it is blocked.
pub const STUCK_LOCK_MS: Millis = 1000;

/// A condition that only the node itself knows of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum NodeFault {
    /// Its disk is too full for writes.
    DiskFull,
    /// Its disk has taken no write for a second.
    DiskHangs,
    /// It cannot write its directory, so it does not vote.
    CannotVote,
    /// Its clock differs too much from most others.
    WrongClock,
    /// It does not reach a majority of the voters.
    CutOff,
    /// It was told to stop. That is no harm, but no other node should stop now.
    Stopping,
    /// It cannot use the files of its secret or certificate. It runs on, but could not start again.
    CannotStart,
    /// It is the sequencer of a spread generation, and its lead has no CPU time left.
    SequencerAtLimit,
}

/// A copy that the map calls complete, and that lacks writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CopyBehind {
    /// The shard.
    pub shard: u16,
    /// The node with the copy.
    pub node: NodeNo,
    /// For how long it has lacked a write; 0 if that is not known.
    pub ms: Millis,
}

/// The oldest overdue lock of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StuckLock {
    /// The shard that has it.
    pub shard: u16,
    /// The shard that must say what becomes of its transaction.
    pub anchor: u16,
    /// For how long it has been overdue.
    pub ms: Millis,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HealthReport {
    /// In order, each once.
    pub faults: Vec<NodeFault>,
    /// The nodes for whose memory this one refuses writes: itself, or replicas of its primaries. In order, each once.
    pub full_memory: Vec<NodeNo>,
    /// Shards whose primary is this node, and that run no requests or commit nothing.
    pub stalled: Vec<u16>,
    /// Copies of this node that are catching up, and replicas that are behind its primaries.
    pub behind: Vec<CopyBehind>,
    /// Whether a shard has just got this node as its primary, and not all replicas follow yet.
    pub is_settling: bool,
    /// Those in its primaries.
    pub stuck_locks: Vec<StuckLock>,
}

impl HealthReport {
    /// What a store of the incarnation `me` has to report. `refused_for`: its node has lately refused a write, and that
    /// node's memory sets the limit.
    pub fn of_store(wall: Millis, me: NodeNo, store: &mut Store, refused_for: Option<NodeNo>) -> HealthReport {
        let mut report = HealthReport::default();
        report.add_fault(NodeFault::DiskFull, store.budget().is_disk_full());
        // A cache is always at its limit. A core that hovers there stays full, until keys go or the limit rises.
        let is_at_limit =
            store.config().eviction == EvictionPolicy::NoEviction && store.room().is_some_and(|room| room <= 0);
        let (used, limit) = (store.memory_bytes() as u64, store.budget().limit_in_force());
        if is_at_limit {
            report.full_memory.push(me);
        } else if refused_for.is_some() && (limit != 0 && used >= limit - limit / 8 || store.is_full(wall)) {
            report.full_memory.extend(refused_for);
        }
        report
    }

    /// Adds a fault, if it `holds`.
    pub fn add_fault(&mut self, fault: NodeFault, holds: bool) {
        if holds {
            insert(&mut self.faults, fault);
        }
    }

    /// This report together with that of another core.
    pub fn merged(mut self, other: HealthReport) -> HealthReport {
        other.faults.into_iter().for_each(|fault| insert(&mut self.faults, fault));
        other.full_memory.into_iter().for_each(|node| insert(&mut self.full_memory, node));
        self.stalled.extend(other.stalled);
        self.behind.extend(other.behind);
        self.stuck_locks.extend(other.stuck_locks);
        self.is_settling |= other.is_settling;
        self
    }

    /// Whether a node of a cluster with so many shards can have this much to say. A move has one copy more.
    pub(crate) fn fits(&self, shards: usize) -> bool {
        self.faults.is_sorted_by(|a, b| a < b)
            && self.full_memory.len() <= MAX_MEMBERS
            && self.stalled.len() <= shards
            && self.stuck_locks.len() <= shards
            && self.behind.len() <= shards * (MAX_COPIES + 1)
    }
}

fn insert<T: Ord>(sorted: &mut Vec<T>, item: T) {
    if let Err(at) = sorted.binary_search(&item) {
        sorted.insert(at, item);
    }
}

/// The result of asking the members. The default is that of asking nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthPoll {
    /// What each has said. The report of a program that knows no health polls is empty.
    pub reports: BTreeMap<NodeNo, HealthReport>,
    /// Those that were asked, and have not answered in time.
    pub silent: BTreeSet<NodeNo>,
}

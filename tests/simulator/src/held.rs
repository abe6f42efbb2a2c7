//! The output that a simulated core holds until its journal has what came before, and the state of that wait.
//!
//! Not here: when output leaves (`world/log/disks.rs`).
#![allow(missing_docs)]

use std::collections::VecDeque;
use std::rc::Rc;

use gridkv_cluster::generation::SequenceLetter;
use gridkv_cluster::ids::{LogPosition, NodeNo};
use gridkv_cluster::log::RequestError;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::PendingCollections;
use rkyv::util::AlignedVec;

use crate::files::FrameFile;
use crate::log::history::{ShardContents, Told};

/// What a replica calls committed after a turn.
#[derive(Debug)]
pub struct CommitReport {
    pub shard: u16,
    pub node: usize,
    /// How many losses its map has counted.
    pub losses: u32,
    pub commit: LogPosition,
    /// The records that it has not reported before.
    pub records: Vec<LogPosition>,
    /// What its store has, and how many keys, if that shows the commit.
    pub contents: Option<(ShardContents, u64)>,
}

/// What a core tells anybody.
#[derive(Debug)]
pub enum CoreOutput {
    /// Values for the caches of threads.
    Cached(Vec<crate::threads::CachedRead>),
    /// From an incarnation, to an incarnation.
    Message(NodeNo, NodeNo, ShardId, Rc<AlignedVec<16>>),
    /// For a core of its node.
    Letter(SequenceLetter),
    /// The end of a request.
    End(usize, Told, Option<RequestError>),
    /// The end of a request of a transaction.
    EndOfList(u64, Result<Vec<u8>, RequestError>),
    /// What a task has read in the copies of this core.
    Copied(u64),
    /// For the judges: a crash may take back a commit that nobody has seen.
    Commit(Box<CommitReport>),
    /// For the judges: the log of a shard ends here.
    Reached(u16, LogPosition),
    /// For the judges: the journal has the first map of this incarnation.
    Admitted,
    /// For the judges: a copy has caught up.
    Current(u16),
    /// What follows waits for a sync.
    Sync,
}

#[derive(Debug)]
pub struct RunningSnapshot {
    pub file: FrameFile,
    /// Where its new log begins.
    pub from: u64,
    /// The next entry. `None` after the last one.
    pub next: Option<(ShardId, KeyHash)>,
    pub pending: PendingCollections,
    /// It counts when the log is synced up to there.
    pub needs: u64,
    /// Whether its parts are committed or undone.
    pub is_settled: bool,
}

/// The state of a core's driver.
#[derive(Debug, Default)]
pub struct DiskDriver {
    /// New output waits for the log up to there.
    pub awaited: u64,
    /// Output, each behind that position at its time.
    pub held: VecDeque<(u64, CoreOutput)>,
    /// The same for reports of filled shards. They wait for a sync, and hold up nothing.
    pub filled: VecDeque<(u64, (ShardId, u64))>,
    pub wants_synced: u64,
    pub is_appending: bool,
    pub is_syncing: bool,
    pub has_timer: bool,
    pub snapshot: Option<RunningSnapshot>,
    pub has_incarnation: bool,
    /// Whether its files name this incarnation.
    pub has_noted_incarnation: bool,
    /// The shards whose copies have not caught up since a crash.
    pub flawed: Vec<u16>,
}

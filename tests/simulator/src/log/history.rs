//! The requests of a world with the replicated log, each run of them, and what their clients were told.
//!
//! A request may run several times, on several nodes. Each run notes what its shard held before and after, and its
//! reply names the run. So the history says what a client's answer rests on, without a word about logs or terms.

use std::fmt;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::RequestKind;
use gridkv_cluster::quorum::{Level, Quorums};
use gridkv_engine::Millis;

use crate::options::MOST_KEYS;

/// The number of a run. Runs count from 1, in the order of true time.
pub type RunNo = usize;

/// A level whose reads are linearizable with any quorums, and may use a lease.
pub const LEASED: Level = Level::Exactly(2);

/// What a request does. Most commands are about its first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCommand {
    /// `GET`.
    Get,
    /// `MGET` of all keys of the shard.
    GetAll,
    /// `SET`, with a lifetime unless that is 0.
    Set(Millis),
    /// `SET GET`, with a reply that is too long for a record.
    Swap,
    /// `DEL`, without a count.
    Erase,
    /// `DEL`.
    Delete,
    /// `SET NX`.
    SetIfAbsent,
    /// `SET IFEQ`, with the value that this run saw.
    SetIfEqual(RunNo),
    /// `INCR`.
    Increment,
    /// `APPEND`.
    Append,
    /// `SETRANGE`.
    SetRange,
    /// Edits of a collection, which replaces a string.
    Edit,
    /// `PEXPIRE`; `PERSIST` for 0.
    Expire(Millis),
    /// `RENAME` to the second key.
    Rename,
    /// `EXEC` of a write to each key.
    Transaction,
    /// The same after a `WATCH` of the first key, in that run.
    Watched(RunNo),
    /// Empties the shard.
    Clear,
}

impl LogCommand {
    /// What the log is told about it.
    pub fn kind(self) -> RequestKind {
        match self {
            LogCommand::Get | LogCommand::GetAll => RequestKind::Read,
            LogCommand::Set(_) | LogCommand::Erase => RequestKind::Blind,
            LogCommand::Clear => RequestKind::Clear,
            _ => RequestKind::Conditional,
        }
    }
}

/// What a client was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Nothing yet, or that the outcome is unknown.
    Nothing,
    /// It was not done, and never will be.
    Failed,
    /// It was done. The reply is empty or lost.
    Done,
    /// The reply of this run.
    Reply(RunNo),
}

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOp {
    /// Its client.
    pub client: usize,
    /// The node that began it, and its incarnation.
    pub origin: (usize, NodeNo),
    /// Its shard.
    pub shard: u16,
    /// Two different keys of the shard.
    pub keys: [usize; 2],
    /// What it does.
    pub command: LogCommand,
    /// Its level.
    pub level: Level,
    /// When it was begun, in microseconds. The numbers of requests follow the same order.
    pub call: u64,
    /// When it ended; `u64::MAX` until then.
    pub end: u64,
    /// How it ended.
    pub told: Told,
}

impl LogOp {
    /// A bit for each key that it looks at.
    pub fn named_keys(&self) -> u16 {
        match self.command {
            LogCommand::GetAll => u16::MAX,
            LogCommand::Rename | LogCommand::Transaction | LogCommand::Watched(_) => {
                1 << self.keys[0] | 1 << self.keys[1]
            }
            _ => 1 << self.keys[0],
        }
    }

    /// Whether its level gives up linearizability: a read may be old, a write may be answered before its commit.
    pub fn is_weak(&self, quorums: Quorums) -> bool {
        match (self.command.kind(), self.level) {
            (RequestKind::Read, Level::Quorum) => quorums.r + quorums.w <= quorums.n && 2 * quorums.r <= quorums.n,
            (RequestKind::Read, level) => matches!(level, Level::One | Level::Exactly(1)),
            // A set may have fewer replicas than the cluster wants.
            (RequestKind::Blind, level) => (1..=quorums.n.into()).any(|n| level.need(quorums.of(n).0, n) <= n / 2),
            _ => false,
        }
    }

    /// Whether it is a linearizable read that may use a lease.
    pub fn may_lease(&self, quorums: Quorums) -> bool {
        self.command.kind() == RequestKind::Read && self.level != Level::All && !self.is_weak(quorums)
    }

    /// Whether it needs more copies than the write quorum has.
    pub fn is_strong(&self, quorums: Quorums) -> bool {
        self.level.need(quorums.w.into(), quorums.n.into()) > quorums.w.into()
    }
}

impl fmt::Display for LogOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogOp { command, keys, level, origin, call, end, told, .. } = self;
        let end = if *end == u64::MAX { "?".into() } else { end.to_string() };
        write!(f, "[{command:?} {keys:?} {level:?} at n{}, {call} to {end} us: {told:?}]", origin.0)
    }
}

/// The contents of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardContents {
    /// For each key, a hash of its value, version and expiry; 0 if it is absent.
    pub entries: [u64; MOST_KEYS],
    /// A bit for each key that has an expiry.
    pub expiring: u16,
    /// The last run that has changed the shard; 0 if the shard is empty.
    pub last_change: RunNo,
}

impl ShardContents {
    /// The number of keys.
    pub fn count(&self) -> usize {
        self.entries.iter().filter(|&&entry| entry != 0).count()
    }

    /// A key in which `later` differs, other than by an expiry.
    pub fn unexplained(&self, later: &ShardContents) -> Option<usize> {
        let has_expired = |key: usize| later.entries[key] == 0 && self.expiring >> key & 1 == 1;
        (0..MOST_KEYS).find(|&key| self.entries[key] != later.entries[key] && !has_expired(key))
    }
}

/// One run of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandRun {
    /// The number of the request.
    pub op: usize,
    /// The node on which it ran.
    pub node: usize,
    /// The epoch in which the shard's primary was named, as that node knew it.
    pub term: u64,
    /// Whether that node's replica had left the set, without knowing it.
    pub is_dismissed: bool,
    /// Whether it only repeats an earlier run, whose reply a hot-key cache has kept.
    pub is_cached: bool,
    /// Whether it is a read that has not waited for the commit of changes of other keys.
    pub is_passing: bool,
    /// What it found. Those of its own keys that had expired by its clock are absent.
    pub before: ShardContents,
    /// What it left.
    pub after: ShardContents,
    /// What `WATCH` remembers; `None` without the log.
    pub index: Option<u64>,
    /// Whether it was told that its watched key had not changed.
    pub is_watch_intact: bool,
    /// Whether a request was refused as too large before the next run. If that was its own, it was taken back.
    pub may_be_refused: bool,
    /// A hash of its reply.
    pub reply: u64,
}

impl CommandRun {
    /// Whether it has changed the shard.
    pub fn is_change(&self) -> bool {
        self.before != self.after
    }

    /// Whether it has changed one of these keys, given as bits.
    pub fn has_changed(&self, keys: u16) -> bool {
        (0..MOST_KEYS).any(|key| keys >> key & 1 == 1 && self.before.entries[key] != self.after.entries[key])
    }
}

/// The entries with which a shard goes on after a counted loss that has left no whole copy. A full sync may have
/// brought only some keys, so no run need have left them together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardRemains {
    /// Their shard.
    pub shard: u16,
    /// When the new log began, in microseconds.
    pub at: u64,
    /// The number of runs until then.
    pub runs: RunNo,
    /// What the store of its primary had then.
    pub contents: ShardContents,
}

/// All requests and runs of a world.
#[derive(Clone, Debug, Default)]
pub struct LogHistory {
    /// In the order in which they were begun.
    pub ops: Vec<LogOp>,
    /// In the order of true time.
    pub runs: Vec<CommandRun>,
    /// When a core has called a write safe that it had answered early, as it would for `WAIT`.
    pub confirmed: std::collections::BTreeMap<usize, u64>,
    /// The nodes that refusals have called full, until the world has looked at them.
    pub named_full: Vec<NodeNo>,
    /// Only a world in which directories have gone back has any.
    pub remains: Vec<ShardRemains>,
    /// Whether reads may use leases.
    pub has_leases: bool,
}

impl LogHistory {
    /// The run with that number.
    pub fn run(&self, no: RunNo) -> &CommandRun {
        &self.runs[no - 1]
    }

    /// A change, the one that it follows, and so on.
    pub fn lineage(&self, change: RunNo) -> impl Iterator<Item = RunNo> {
        let before =
            |no: &RunNo| Some(self.runs.get(no.checked_sub(1)?)?.before.last_change).filter(|before| before < no);
        std::iter::successors(Some(change), before).take_while(|&no| no != 0)
    }

    /// Whether a run has found the remains with which its shard has gone on since the run `previous`.
    pub fn finds_remains(&self, previous: RunNo, no: RunNo) -> bool {
        let run = self.run(no);
        let is_between = |it: &&ShardRemains| it.shard == self.ops[run.op].shard && (previous..no).contains(&it.runs);
        self.remains.iter().filter(is_between).any(|remains| remains.contents.unexplained(&run.before).is_none())
    }

    /// A run and its request, for a report.
    pub fn describe(&self, no: RunNo) -> String {
        let Some(run) = self.runs.get(no.wrapping_sub(1)) else { return format!("run {no}") };
        format!("run {no} on n{} (after run {}) of {} {}", run.node, run.before.last_change, run.op, self.ops[run.op])
    }
}

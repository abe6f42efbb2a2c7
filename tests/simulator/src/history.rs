//! The results that clients got, and the check that all promises were kept.
//!
//! The checkers know nothing of the protocols. They see operations with their call times, end times and results,
//! but no messages, maps or stores.
//!
//! ```text
//!   time ──▶    set 7 ├────────┤ written at version 31
//!                                    get ├─────┤ must be 31 or newer: the floor of this key
//! ```
//!
//! The **floor** of a key is the least that every later operation must see. It is the newest version that a quorum
//! write was acknowledged with, or that a quorum read returned. After the acknowledgement of a delete that began
//! later, only versions *above* the floor are allowed. An absent key is correct only if some operation may have
//! deleted it with a version above the floor. Versions decide between writes, so "newer" refers to versions, not
//! to times: a write by a clock that is behind loses, and that is no violation.
//!
//! [`Rule`] lists the promises that are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use gridkv_engine::Millis;
use gridkv_engine::hlc::{Hlc, Version};

use gridkv_cluster::planted::Bug;

/// Unix milliseconds at the start of every world.
pub const EPOCH_MS: Millis = 1_700_000_000_000;

/// How far ahead of a replica's clock a version may be.
const MAX_DRIFT_MS: Millis = 500;

/// The request of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// Write this value.
    Set {
        /// The value; no other operation writes the same one.
        value: u64,
        /// Unix milliseconds; 0 = never.
        expires_at: Millis,
    },
    /// Write a tombstone without reading.
    Erase,
    /// Delete the key if it exists.
    Delete,
    /// Read.
    Get,
    /// Increment by one.
    Count,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The value.
    pub value: u64,
    /// Its version.
    pub version: Version,
    /// Its expiry; 0 = never.
    pub expires_at: Millis,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Came {
    /// It was not done, and never will be.
    Failed,
    /// The outcome is unknown.
    Unknown,
    /// It was written with that version.
    Written(Version),
    /// It was deleted; the flag says whether there was a value.
    Deleted(bool),
    /// The value read, if there was one.
    Found(Option<Seen>),
    /// The counter after the increment.
    Counted(u64),
}

/// One operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Op {
    /// The client.
    pub client: usize,
    /// The node that it asked.
    pub node: usize,
    /// The key. Counters and other keys have separate numbers, see [`Op::is_counter`].
    pub key: u64,
    /// Whether the key is a counter: it is only incremented and read.
    pub is_counter: bool,
    /// The request.
    pub asked: Asked,
    /// Whether it asked for a quorum or more.
    pub quorum: bool,
    /// Start time in microseconds.
    pub call: u64,
    /// End time.
    pub end: u64,
    /// The node's wall clock when it answered.
    pub wall: Millis,
    /// The result.
    pub came: Came,
}

/// All operations of a run, and some facts about its clocks.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// In any order.
    pub ops: Vec<Op>,
    /// The most that any clock was ahead of the true time.
    pub ahead_ms: Millis,
    /// Whether any two read quorums overlap. Only then does a read see an unacknowledged write that an earlier
    /// read has seen.
    pub reads_are_monotonic: bool,
    /// The most that a normal clock is ahead; `None` if a single node may acknowledge writes alone.
    pub sane_ahead_ms: Option<Millis>,
}

/// A promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Every later quorum read sees an acknowledged quorum write, or something newer.
    Durability,
    /// Successive quorum reads do not go back.
    Monotonic,
    /// Deleted values do not come back.
    Resurrection,
    /// Failed writes are never seen.
    FailedNeverSeen,
    /// Reads return only written values, with the key and the version of the write.
    OneVersion,
    /// Every increment is done once, and none is lost.
    Counters,
    /// No value is served after its expiry, by the clock of the node that serves it.
    Expiry,
    /// No version from the far future is acknowledged.
    Future,
    /// If more than half of a shard's complete copies are left, the shard is served again within seconds, whatever
    /// other nodes do.
    Served,
    /// In the end, replicas are equal.
    Convergence,
    /// Two nodes never hold different maps of one epoch.
    OneMap,
    /// Machines keep their invariants and never panic.
    Invariants,
    /// After all faults are healed, everything works again within a minute, or within two if one shard moves at a
    /// time.
    Liveness,
    /// The same seed gives the same run.
    Determinism,
    /// The history of each key is linearizable. The leaderless mode does not promise that.
    Linearizable,
    /// The linearizability checker comes to a result.
    Undecided,
    /// A request takes effect at most once, and its reply is that of the run that did.
    ExactlyOnce,
    /// The writes that a core begins on a shard take effect in that order.
    WriteOrder,
    /// A read at level `one` sees the finished writes of its core, and those at level `all`.
    OwnWrites,
    /// What is committed never leaves the log, and a read at level `one` shows nothing else.
    Committed,
    /// Replicas at one position of the log have the same contents.
    EqualCopies,
    /// No status is `ok` while a member is away, full or behind, or a shard is not served; after healing it is.
    TrueStatus,
    /// One order of all transactions explains their replies and the final lists, and keeps to their times.
    Serializable,
    /// Each version of the layout has one content. In the end each key has one entry, under the name that it gives.
    OneName,
    /// A walk over all shards within one even epoch finds each key once that has existed throughout.
    WholeWalk,
    /// A committed transaction gets the reply of each shard whose primary has stayed.
    KeptReply,
    /// All keys of a transaction end by one time. None that it has locked expires, is evicted or is flushed under it.
    OneMoment,
    /// The messages of transactions that share a key are delivered in the order of their commits.
    MessageOrder,
}

impl Rule {
    /// The promises that a planted bug breaks, at least one of which must be detected. Other violations may come
    /// first, such as a node that never settles because of the bug. They do not prove that the bug's own damage is
    /// detected.
    pub fn broken_by(bug: Bug) -> &'static [Rule] {
        use Rule::*;
        match bug {
            Bug::RunsInParts
            | Bug::GrantBeforeCommit
            | Bug::OutcomeBeforeCommit
            | Bug::LocksNotReplicated
            | Bug::ReadIgnoresLock
            | Bug::WriteIgnoresLock
            | Bug::CommitIgnoresLock
            | Bug::NoFence
            | Bug::FenceOutlivesTerm
            | Bug::AbortOnTimeout
            | Bug::RetryAfterTimeout
            | Bug::ForgetEarly
            | Bug::ReleaseAnyLock
            | Bug::CommitSkipsCheck
            | Bug::LoneCollectEnds
            | Bug::WalkIgnoresLocks
            | Bug::CopyReadBeforeEcho
            | Bug::CopyReadIgnoresLock
            | Bug::CopyReadMissesChanges
            | Bug::OneCollect => &[Serializable],
            Bug::PrimaryIgnoresWatermark
            | Bug::ReplicaIgnoresWatermark
            | Bug::CountsOnArrival
            | Bug::WatermarkSkipsGaps
            | Bug::ReadShardGetsNoPart
            | Bug::RelaysPart
            | Bug::ReportsBeforeHeld
            | Bug::CutKeepsIncomplete
            | Bug::CutSkipsGaps
            | Bug::CutIgnoresWatermark
            | Bug::CutWithoutLead
            | Bug::LeftOutKeepsParts
            | Bug::ReplicaCountsInSpread
            | Bug::MissIsNumbered
            | Bug::SyncForgetsBatch
            | Bug::GenerationEndsBeforeDrop
            | Bug::OverrunIsSealed
            | Bug::HeldShardIsOpen
            | Bug::CountsBeforeJournal
            | Bug::StartShowsOpenParts
            | Bug::PossibleLossSkipsCut
            | Bug::SnapshotHasOpenParts => &[Serializable, Committed],
            Bug::PromotionKeepsParts => &[Liveness],
            Bug::ReplyNotKept => &[KeptReply],
            Bug::ReadPassesOwedShare | Bug::OwedShareGivesUp => &[OwnWrites],
            Bug::WholeLockIgnoresKeys | Bug::LockedKeyEvicted | Bug::TimeOfEachLock | Bug::TimeOfCoordinator => {
                &[OneMoment]
            }
            Bug::MessagesUnordered => &[MessageOrder],
            Bug::YoungerWaits | Bug::OneQueue | Bug::NoRecovery | Bug::RestTrustsClock => &[Liveness],
            Bug::SourceKeepsKeys
            | Bug::NoFloorWithoutKeys
            | Bug::AnchorWritesLayout
            | Bug::LockIgnoresFloor
            | Bug::FlushDropsLayout
            | Bug::RequestIgnoresFloor => &[Serializable, OneName, WholeWalk],
            Bug::MoveNotSynced => &[Durability],
            Bug::WalkIgnoresEpoch => &[WholeWalk],
            Bug::BusyCoreIsSilent
            | Bug::BusyNodeIsDown
            | Bug::BrokenLinkIgnored
            | Bug::NoProbation
            | Bug::BusyTimeCounts
            | Bug::StuckCoreStaysBusy
            | Bug::StuckWorkRunsAgain
            | Bug::RestsWithoutHeartbeat
            | Bug::RestsBesideHeldUpCore => &[Served],
            Bug::FillingVotes
            | Bug::AnyEpoch
            | Bug::WriteNewOnly
            | Bug::HastyMove
            | Bug::HintCounts
            | Bug::OneSource
            | Bug::SameIncarnation => &[Durability, Monotonic, Counters],
            Bug::SyncClears => &[Durability, Monotonic, Counters, Resurrection],
            Bug::StatusAsksNobody | Bug::StatusMissesPromotions => &[TrueStatus],
            Bug::LinkBreaksUnvouched | Bug::DistantNodesAreSlow | Bug::BusyNodeIsSlow => &[TrueStatus, Served],
            Bug::NoBlockingRepair => &[Monotonic],
            Bug::ExpiredDropped | Bug::PurgeWithoutFence | Bug::NoTombstones => &[Durability, Monotonic, Resurrection],
            Bug::AgainWithNewVersion => &[OneVersion],
            Bug::AnyFuture => &[Future],
            Bug::JointUnion | Bug::VoterForgets | Bug::OldVoterVotes | Bug::TermsRepeat => &[OneMap],
            Bug::ForksUnnoticed => &[Committed, EqualCopies, Liveness],
            Bug::NamesakesShareIds => &[Invariants, Liveness],
            Bug::LostCommitsUncounted => &[Committed],
            Bug::UndoneWritesUnnoticed | Bug::EmptyCopyWinsAlone => &[Durability],
            Bug::NumbersRunOut | Bug::RetriesLockAll => &[Liveness],
            Bug::FillNeverExpires => &[Expiry, Convergence],
            Bug::PageTooLate => &[Durability, Convergence],
            Bug::SwitchesUnequal => &[Durability, Monotonic, Resurrection, Counters, Linearizable, EqualCopies],
            // It does hold what it confirms. But it cannot serve, so its shard may never do so again.
            Bug::SyncingCounts => &[Linearizable, Durability, Committed, Liveness],
            Bug::RetryRunsTwice => &[ExactlyOnce],
            Bug::FullDiskUntold
            | Bug::FullReplicaIgnoresRemovals
            | Bug::ReadsWaitForRoom
            | Bug::FullMemoryUntold
            | Bug::LeasedReadsUntold
            | Bug::RefillGrows => &[Served],
            Bug::PrimaryOverrulesAll | Bug::IdleCopiesUncompared => &[EqualCopies],
            Bug::ReadPassesItsWrite => &[Linearizable, Durability, OwnWrites],
            Bug::CacheMissesChanges | Bug::CacheMissesOwnWrite | Bug::CacheFillOvertaken => &[OwnWrites],
            Bug::UnconfirmedRead
            | Bug::CacheForAllLevels
            | Bug::UncommittedRead
            | Bug::HastyReplicaRead
            | Bug::GapIgnored
            | Bug::ReadBeforeEcho
            | Bug::PauseUntold
            | Bug::ReadIndexIsCommit
            | Bug::ReplicaExpires => &[Linearizable, Durability],
            Bug::UndoForgotten
            | Bug::ChangeLeftOut
            | Bug::PageOvertakes
            | Bug::PageShowsTail
            | Bug::PageBeforeApply
            | Bug::TransferMissesEdits => &[Linearizable, Durability, EqualCopies],
            Bug::PromotionAsksNobody
            | Bug::LongestLogWins
            | Bug::ServesBeforeFirstCommit
            | Bug::CutsTailEarly
            | Bug::TakesOlderTerm
            | Bug::ReceiptAcrossTerms
            | Bug::FillingCounts
            | Bug::FilledTooSoon
            | Bug::ShortCounts
            | Bug::TailNotNoted
            | Bug::TailLostWithOldLog
            | Bug::OldDirectoryCounts
            | Bug::AnswersBeforeSync
            | Bug::AdvanceNotAwaited
            | Bug::MoveCommitsOldOnly => &[Linearizable, Durability, Committed],
            Bug::PromotionDoesNotWait
            | Bug::NewPrimaryDoesNotWait
            | Bug::WaitsOnlyForPrimary
            | Bug::RestartForgets
            | Bug::EchoOfLaterTerm
            | Bug::CloseEndsLease
            | Bug::GrantWithoutIndex
            | Bug::GrantOutlivesTerm
            | Bug::GrantAlone
            | Bug::CommitSkipsHolders
            | Bug::AnswerOnReceipt
            | Bug::LockSkipsHolders
            | Bug::StandingSkipsHolders
            | Bug::EarlyWriteSkipsHolders
            | Bug::ReadShowsUnsettled
            | Bug::EchoReadShowsUnsettled
            | Bug::LeasedReadIgnoresLock
            | Bug::LeasedReadExpires
            | Bug::LeaseIgnoresFloor
            | Bug::LeasedReadOvertakes
            | Bug::LeasedWalk
            | Bug::LevelAllUsesLease
            | Bug::ForwardTrustsLease
            | Bug::NoMargin
            | Bug::LeaseFromArrival
            | Bug::ClockOfTurn
            | Bug::ClockStops
            | Bug::RecordKeepsStamp
            | Bug::LockKeepsStamp
            | Bug::StampOfUnsettled
            | Bug::LayoutKeepsStamps
            | Bug::MoveDoesNotWait
            | Bug::HolderLeavesWithSet
            | Bug::LossDoesNotWait => &[Linearizable, Durability, OwnWrites, Serializable],
        }
    }
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The promise.
    pub rule: Rule,
    /// A description.
    pub what: String,
    /// When it was detected, in microseconds.
    pub at: u64,
    /// The key that it concerns, if there is one, and whether that is a counter. Under the log, the shard.
    pub key: Option<(u64, bool)>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.what)
    }
}

/// The least that later operations must see: a version, and whether it was deleted afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Floor {
    version: Version,
    /// Only newer versions may be seen.
    above: bool,
    /// Whether it was set by a write, and not only by a read.
    written: bool,
    /// Whether the version itself is a tombstone.
    grave: bool,
}

impl Floor {
    const NONE: Floor = Floor { version: Version::ZERO, above: false, written: false, grave: false };
}

fn violation(rule: Rule, op: &Op, what: String) -> Result<(), Violation> {
    Err(Violation { rule, what, at: op.end, key: Some((op.key, op.is_counter)) })
}

impl Op {
    fn is_read(&self) -> bool {
        matches!(self.came, Came::Found(_) | Came::Deleted(_))
    }

    /// An upper limit for the version of this operation.
    fn highest(&self, ahead_ms: Millis) -> Version {
        match self.came {
            Came::Written(version) => version,
            // A clock that has seen a version from the future gives later versions than its own time.
            _ => Version { hlc: Hlc::at(EPOCH_MS + self.end / 1000 + ahead_ms + 2), node: u16::MAX },
        }
    }

    /// Whether this operation may have removed the key for a read that ended at `end`.
    fn can_remove(&self, floor: Version, end: u64, ahead_ms: Millis) -> bool {
        let removes = match self.asked {
            Asked::Erase => true,
            Asked::Delete => self.came != Came::Deleted(false),
            Asked::Set { expires_at, .. } => expires_at != 0 && expires_at <= EPOCH_MS + end / 1000 + ahead_ms + 1,
            Asked::Get | Asked::Count => false,
        };
        removes && self.came != Came::Failed && self.call <= end && self.highest(ahead_ms) >= floor
    }

    fn describe(&self) -> String {
        let Op { client, node, key, asked, call, end, came, .. } = self;
        let quorum = if self.quorum { "quorum" } else { "one" };
        let kind = if self.is_counter { "counter" } else { "key" };
        let (call, end) = (call / 1000, end / 1000);
        format!("client {client} at node {node}, {kind} {key}, {quorum} {asked:?} {call}..{end} ms: {came:?}")
    }
}

impl History {
    /// Checks all promises.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), Violation> {
        self.check_values()?;
        let mut keys: BTreeMap<(bool, u64), Vec<&Op>> = BTreeMap::new();
        self.ops.iter().for_each(|op| keys.entry((op.is_counter, op.key)).or_default().push(op));
        for ((is_counter, _), ops) in keys {
            if is_counter {
                check_counter(&ops, self.reads_are_monotonic)?;
            } else {
                self.check_key(&ops)?;
            }
        }
        Ok(())
    }

    /// Checks which values single reads may return at all.
    fn check_values(&self) -> Result<(), Violation> {
        let mut made: BTreeMap<u64, &Op> = BTreeMap::new();
        for op in &self.ops {
            if let Asked::Set { value, .. } = op.asked {
                made.insert(value, op);
            }
        }
        let mut version_of: BTreeMap<u64, Version> = BTreeMap::new();
        let mut value_of: BTreeMap<(u64, Version), u64> = BTreeMap::new();
        for op in &self.ops {
            let (value, version) = match (op.asked, op.came) {
                (Asked::Set { value, .. }, Came::Written(version)) => (value, version),
                (_, Came::Found(Some(seen))) => {
                    if seen.expires_at != 0 && op.wall >= seen.expires_at {
                        let late = op.wall - seen.expires_at;
                        return violation(Rule::Expiry, op, format!("served {late} ms late: {}", op.describe()));
                    }
                    if op.is_counter {
                        continue;
                    }
                    let Some(write) = made.get(&seen.value).filter(|write| write.key == op.key && !write.is_counter)
                    else {
                        return violation(Rule::OneVersion, op, format!("nobody wrote it: {}", op.describe()));
                    };
                    if write.came == Came::Failed {
                        let what = format!("{} saw {}", op.describe(), write.describe());
                        return violation(Rule::FailedNeverSeen, op, what);
                    }
                    let expires = matches!(write.asked, Asked::Set { expires_at, .. } if expires_at != seen.expires_at);
                    if write.call > op.end || expires {
                        return violation(Rule::OneVersion, op, format!("{} saw {}", op.describe(), write.describe()));
                    }
                    (seen.value, seen.version)
                }
                _ => continue,
            };
            let is_on_quorum = op.quorum && (self.reads_are_monotonic || matches!(op.came, Came::Written(_)));
            if let Some(sane) = self.sane_ahead_ms.filter(|_| is_on_quorum) {
                let ahead = version.hlc.millis().saturating_sub(EPOCH_MS + op.end / 1000);
                if ahead > sane + MAX_DRIFT_MS + 1 {
                    return violation(Rule::Future, op, format!("{ahead} ms ahead: {}", op.describe()));
                }
            }
            let known = *version_of.entry(value).or_insert(version);
            let holder = *value_of.entry((op.key, version)).or_insert(value);
            if known != version || holder != value {
                let what =
                    format!("value {value} has version {version:?}, and it or its version was seen with another: ");
                return violation(Rule::OneVersion, op, what + &op.describe());
            }
        }
        Ok(())
    }

    /// Checks durability, monotonic reads and resurrection for one key.
    fn check_key(&self, ops: &[&Op]) -> Result<(), Violation> {
        let mut removers: Vec<&Op> = ops
            .iter()
            .copied()
            .filter(|op| !matches!(op.asked, Asked::Get | Asked::Set { expires_at: 0, .. }) && op.came != Came::Failed)
            .collect();
        removers.sort_by_key(|op| std::cmp::Reverse(op.end));
        // One clock may say that a value has expired while another does not.
        let expires = |op: &&Op| match (op.asked, op.came) {
            (Asked::Set { expires_at, .. }, Came::Written(version)) if expires_at != 0 => Some(version),
            (_, Came::Found(Some(seen))) if seen.expires_at != 0 => Some(seen.version),
            _ => None,
        };
        let expiring: BTreeSet<Version> = ops.iter().filter_map(expires).collect();
        let mut floor = Floor::NONE;
        let mut floors = vec![Floor::NONE; ops.len()];
        // If times are equal, calls sort before ends: such operations overlap.
        let mut events: Vec<(u64, bool, usize)> =
            (0..ops.len()).flat_map(|at| [(ops[at].call, false, at), (ops[at].end, true, at)]).collect();
        events.sort_unstable();
        for (_, is_end, at) in events {
            let op = ops[at];
            if !is_end {
                floors[at] = floor;
                continue;
            }
            if !op.quorum {
                continue;
            }
            let seen = floors[at];
            self.check_read(op, seen, &removers)?;
            let could_be_there = |other: &&Op| {
                let writes = matches!(other.asked, Asked::Set { .. }) && other.came != Came::Failed;
                writes && other.call <= op.end && other.highest(self.ahead_ms) >= seen.version
            };
            if op.came == Came::Deleted(true) && !ops.iter().any(could_be_there) {
                let what = format!("{} has deleted something, and nothing can be there", op.describe());
                return violation(Rule::Resurrection, op, what);
            }
            let next = match op.came {
                Came::Written(version) => {
                    Floor { version, above: false, written: true, grave: op.asked == Asked::Erase }
                }
                Came::Found(Some(found)) if self.reads_are_monotonic => {
                    Floor { version: found.version, above: false, written: false, grave: false }
                }
                Came::Deleted(true) => Floor { above: true, ..seen },
                // The value that hid it is on a quorum now, even if it is a tombstone.
                Came::Found(None) | Came::Deleted(false)
                    if self.reads_are_monotonic && !expiring.contains(&seen.version) =>
                {
                    Floor { above: true, ..seen }
                }
                _ => continue,
            };
            floor = floor.max(next);
        }
        Ok(())
    }

    fn check_read(&self, op: &Op, floor: Floor, removers: &[&Op]) -> Result<(), Violation> {
        let behind = || match () {
            () if floor.above || floor.grave => Rule::Resurrection,
            () if floor.written => Rule::Durability,
            () => Rule::Monotonic,
        };
        match op.came {
            Came::Found(Some(seen)) => {
                let is_fine = if floor.above { seen.version > floor.version } else { seen.version >= floor.version };
                if !is_fine {
                    return violation(behind(), op, format!("{} must see {floor:?} or newer", op.describe()));
                }
            }
            Came::Found(None) | Came::Deleted(false) => {
                let is_fine = floor.version == Version::ZERO
                    || floor.above
                    || floor.grave
                    || removers.iter().any(|other| other.can_remove(floor.version, op.end, self.ahead_ms));
                if !is_fine {
                    return violation(behind(), op, format!("{} must see {floor:?}, nobody deleted it", op.describe()));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// A counter never returns less than an acknowledged count, no two increments return the same number, and the
/// final value is the number of increments.
fn check_counter(ops: &[&Op], reads_are_monotonic: bool) -> Result<(), Violation> {
    let value = |op: &Op| match op.came {
        Came::Counted(n) => Some(n),
        Came::Found(found) => Some(found.map_or(0, |seen| seen.value)),
        _ => None,
    };
    let mut events: Vec<(u64, bool, usize)> =
        (0..ops.len()).flat_map(|at| [(ops[at].call, false, at), (ops[at].end, true, at)]).collect();
    events.sort_unstable();
    let (mut floor, mut possible, mut acked) = (0, 0, 0);
    let mut floors = vec![(0, 0); ops.len()];
    let mut returned = BTreeSet::new();
    for (_, is_end, at) in events {
        let op = ops[at];
        if !is_end {
            floors[at] = (floor, acked);
            possible += u64::from(op.asked == Asked::Count && op.came != Came::Failed);
            continue;
        }
        let Some(n) = value(op).filter(|_| op.quorum) else { continue };
        let (seen, done) = floors[at];
        let counts = matches!(op.came, Came::Counted(_));
        let wrong = match () {
            () if counts && !returned.insert(n) => "another count returned the same",
            () if n < seen || counts && n == seen => "the counter went back",
            () if n < done => "a count is lost",
            () if n > possible => "there are more counts than were asked for",
            () => "",
        };
        if !wrong.is_empty() {
            let what =
                format!("{wrong}: {} (had been {seen}, {done} acknowledged, {possible} possible)", op.describe());
            return violation(Rule::Counters, op, what);
        }
        // A read may see an increment whose outcome is unknown, and which the next orderer did not see and
        // overwrites.
        let is_known = returned.last().is_some_and(|&last| last >= n);
        if counts || reads_are_monotonic && is_known {
            floor = floor.max(n);
        }
        acked += u64::from(counts);
    }
    Ok(())
}

impl History {
    /// Number of operations with a result that a promise applies to.
    pub fn checked(&self) -> usize {
        self.ops
            .iter()
            .filter(|op| op.quorum && (op.is_read() || matches!(op.came, Came::Written(_) | Came::Counted(_))))
            .count()
    }
}

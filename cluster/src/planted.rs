//! Bugs on purpose: what the protocols would be without one of their rules.
//!
//! A checker that has never found anything may be blind. With the feature `planted` a machine can be told to break one
//! rule, and the simulator must notice. Without the feature every question here is answered by a constant, so none of
//! this is in a node.

use gridkv_engine::Millis;
use gridkv_engine::record::Entry;
use gridkv_engine::store::{Merged, Store, StoreError};

/// A rule to be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A filling replica counts and is read: a quorum forgets.
    FillingVotes,
    /// A replica serves any shard epoch.
    AnyEpoch,
    /// A read answers before what it saw is on a quorum.
    NoBlockingRepair,
    /// An expired entry is dropped at once, without its tombstone.
    ExpiredDropped,
    /// A purge without a fence before it.
    PurgeWithoutFence,
    /// What is sent again gets a new version.
    AgainWithNewVersion,
    /// A move writes to the new set only.
    WriteNewOnly,
    /// A move is over before the old set has heard of it.
    HastyMove,
    /// A hint counts as a replica.
    HintCounts,
    /// Versions from the far future are taken.
    AnyFuture,
    /// A full sync clears what was there.
    SyncClears,
    /// One source is enough to fill a replica.
    OneSource,
    /// A restarted node keeps the place of its former incarnation.
    SameIncarnation,
    /// A change of voters needs the majority of the union, not of both sets.
    JointUnion,
    /// A voter forgets its promises in a restart.
    VoterForgets,
    /// Deletes leave no tombstone.
    NoTombstones,
    /// What a replica is filled with does not expire.
    FillNeverExpires,
    /// A page begins one hash late.
    PageTooLate,
    /// A new primary asks no other replica.
    PromotionAsksNobody,
    /// The longest log wins a promotion, whatever its term.
    LongestLogWins,
    /// A new primary serves before its first record is committed, from what it has applied.
    ServesBeforeFirstCommit,
    /// A replica cuts its tail as soon as it hears of a new primary.
    CutsTailEarly,
    /// A replica takes records of an older term.
    TakesOlderTerm,
    /// A primary answers reads without asking whether it still is one.
    UnconfirmedRead,
    /// A read is answered before what it saw is committed.
    UncommittedRead,
    /// A read at a replica does not wait until the replica has caught up.
    HastyReplicaRead,
    /// A read at a replica waits only for what the primary knows to be committed.
    ReadIndexIsCommit,
    /// A replica relies on a promise although items of the stream are missing.
    GapIgnored,
    /// A receipt covers records of a term that the replica has left, or not yet adopted.
    ReceiptAcrossTerms,
    /// A replica that has a promise reads before the echo.
    ReadBeforeEcho,
    /// A primary leaves a record out of the stream without a `Pause`.
    PauseUntold,
    /// A filling replica counts for commits and promotions.
    FillingCounts,
    /// A replica reports that it is filled before its last page.
    FilledTooSoon,
    /// A replica in a full sync confirms records, and offers its log in a promotion.
    SyncingCounts,
    /// A deposed primary forgets to undo its tail.
    UndoForgotten,
    /// A replica leaves out the changes of a record now and then.
    ChangeLeftOut,
    /// A replica answers a linearizable read of an expired key by its own clock.
    ReplicaExpires,
    /// A retried request runs again.
    RetryRunsTwice,
    /// A page is installed before the records that came before it.
    PageOvertakes,
    /// A page shows changes that are not committed.
    PageShowsTail,
    /// A long collection misses the changes that are made while its pieces travel.
    TransferMissesEdits,
    /// In the last stage of a move, commits need only the old set.
    MoveCommitsOldOnly,
    /// The status of a node rests on its own view and its own cores.
    StatusAsksNobody,
    /// A shard whose promotion waits does not count as blocked.
    StatusMissesPromotions,
    /// The cluster switches to the log without comparing digests.
    SwitchesUnequal,
    /// A replica that may have lost its end counts in a promotion.
    ShortCounts,
    /// A replica confirms records that its journal lacks.
    TailNotNoted,
    /// The new log of a snapshot does not begin with the tails.
    TailLostWithOldLog,
    /// Yesterday's directory counts like that of the last incarnation.
    OldDirectoryCounts,
    /// Output does not wait for the sync.
    AnswersBeforeSync,
    /// A replica confirms a record without waiting for the sync of its advance.
    AdvanceNotAwaited,
    /// A voter votes at once after a restart, however old its directory is.
    OldVoterVotes,
    /// A term is only an epoch, so two branches of the map give out the same ones.
    TermsRepeat,
    /// A node takes any map with a higher epoch, whatever it descends from.
    ForksUnnoticed,
    /// A primary overwrites committed records of a replica, and no loss is counted.
    LostCommitsUncounted,
    /// Each incarnation counts its requests from 0, although two branches give out the same numbers.
    NamesakesShareIds,
    /// A write that was answered early counts as kept, whatever a failover has done to it.
    UndoneWritesUnnoticed,
    /// Only the primary's own disk refuses writes.
    FullDiskUntold,
    /// A replica without room for a record refuses all later ones, also removals.
    FullReplicaIgnoresRemovals,
    /// Reads wait for a commit that full disks make impossible.
    ReadsWaitForRoom,
    /// They pass such a tail even if it changes their keys.
    ReadPassesItsWrite,
    /// Only the primary's own memory refuses writes.
    FullMemoryUntold,
    /// A copy that is filled takes a seventh more memory than its source, as it does if each leaf is split in halves.
    RefillGrows,
    /// A new primary makes pages while it still applies long records that are committed.
    PageBeforeApply,
    /// A primary overwrites replicas that differ, even if they are the majority.
    PrimaryOverrulesAll,
    /// Digests are compared only after writes.
    IdleCopiesUncompared,
    /// No node is admitted when all numbers have been given once.
    NumbersRunOut,
    /// The hot-key cache answers linearizable reads, too.
    CacheForAllLevels,
    /// It keeps keys that the log has changed.
    CacheMissesChanges,
    /// It keeps keys that its own core has written.
    CacheMissesOwnWrite,
    /// It takes values from before a write of its own core that has ended.
    CacheFillOvertaken,
    /// Replicas doubt a primary whose core is busy.
    BusyCoreIsSilent,
    /// Gossip takes a node for down whose first core is busy.
    BusyNodeIsDown,
    /// Requests time out while they wait for a busy core.
    BusyTimeCounts,
    /// A core is excused for ever.
    StuckCoreStaysBusy,
    /// A round trip counts although one of its ends has done long work.
    BusyNodeIsSlow,
    /// The ends of a broken link keep their primaries.
    BrokenLinkIgnored,
    /// A link is called broken although nobody hears its other end.
    LinkBreaksUnvouched,
    /// A node is slow by its own delay, whatever that of the others.
    DistantNodesAreSlow,
    /// A node gets primaries as soon as it has recovered.
    NoProbation,
    /// Long work that a stuck primary has got goes to its successor, too.
    StuckWorkRunsAgain,
    /// A core rests on although the heartbeat of its primary's node is missing.
    RestsWithoutHeartbeat,
    /// A core rests on although a peer is held up.
    RestsBesideHeldUpCore,
    /// A transaction over several shards runs in parts.
    RunsInParts,
    /// A `Lock` is answered before its commit.
    GrantBeforeCommit,
    /// So is a `Commit`.
    OutcomeBeforeCommit,
    /// A new primary drops the locks of its shard.
    LocksNotReplicated,
    /// A plain read passes a lock.
    ReadIgnoresLock,
    /// A plain write does.
    WriteIgnoresLock,
    /// A `Commit` uses a key of its shard that another transaction has locked.
    CommitIgnoresLock,
    /// `Resolve` says that a transaction is aborted, and its late `Commit` still runs.
    NoFence,
    /// A `Commit` runs in a later term, whose primary lacks the fences.
    FenceOutlivesTerm,
    /// A coordinator releases its locks when its `Commit` has timed out.
    AbortOnTimeout,
    /// It runs the work again then.
    RetryAfterTimeout,
    /// The outcome is removed before all shards have their changes.
    ForgetEarly,
    /// `Release` applies its changes without looking for its lock.
    ReleaseAnyLock,
    /// A read of several shards is not validated.
    OneCollect,
    /// The other shards are not checked after such a read has collected one alone.
    LoneCollectEnds,
    /// A read that names no key waits for no lock.
    WalkIgnoresLocks,
    /// A read that may be old does not wait for the shares that its core still owes.
    ReadPassesOwedShare,
    /// Such a share fails like any request, so nothing waits for it any more.
    OwedShareGivesUp,
    /// A linearizable read of a copy does not wait for its echo.
    CopyReadBeforeEcho,
    /// It does not look for a lock.
    CopyReadIgnoresLock,
    /// One of several keys does not look whether they have changed before the echo.
    CopyReadMissesChanges,
    /// A younger transaction waits with its locks.
    YoungerWaits,
    /// Steps stand behind plain writes that wait for a lock.
    OneQueue,
    /// Nobody finishes a transaction whose coordinator is gone.
    NoRecovery,
    /// A step of a move leaves its keys under their old names, too.
    SourceKeepsKeys,
    /// A step that finds no key leaves the floor of its shard as it is.
    NoFloorWithoutKeys,
    /// A step writes the layout in the record that decides it, which may be undone.
    AnchorWritesLayout,
    /// A lock is granted below the floor.
    LockIgnoresFloor,
    /// A flush takes the shard's copy of the layout along.
    FlushDropsLayout,
    /// The steps of a move do not wait for the disks.
    MoveNotSynced,
    /// A plain request runs below the floor.
    RequestIgnoresFloor,
    /// A walk over all shards counts although keys have moved meanwhile.
    WalkIgnoresEpoch,
    /// A move rests for as long as a wrong clock has asked for.
    RestTrustsClock,
    /// Each further try asks all its shards at once. Few worlds fail by that load, so only named tests plant it.
    RetriesLockAll,
    /// After a counted loss an empty copy waits only for the nodes that count as alive. Only a named test plants it.
    EmptyCopyWinsAlone,
    /// The reply of a share that recovery has run is dropped.
    ReplyNotKept,
    /// The anchor commits without looking at its watched keys.
    CommitSkipsCheck,
    /// A lock of a whole shard is granted beside those of its keys.
    WholeLockIgnoresKeys,
    /// A locked key is evicted.
    LockedKeyEvicted,
    /// Each share runs at the time of its own lock.
    TimeOfEachLock,
    /// Keys end by the clock of the coordinator.
    TimeOfCoordinator,
    /// Messages are delivered as they arrive.
    MessagesUnordered,
    /// No copy waits for the end of leases before a promotion.
    PromotionDoesNotWait,
    /// Only the other replicas do.
    NewPrimaryDoesNotWait,
    /// They wait only for the lease of the former primary.
    WaitsOnlyForPrimary,
    /// A new process does not respect what its predecessor has promised.
    RestartForgets,
    /// A core answers the question for a lease of an earlier map.
    EchoOfLaterTerm,
    /// A closed link ends a bond.
    CloseEndsLease,
    /// A replica takes a grant although it lacks records.
    GrantWithoutIndex,
    /// Leases outlast their map.
    GrantOutlivesTerm,
    /// A replica needs no majority beside its grant.
    GrantAlone,
    /// A primary commits without the holders of leases.
    CommitSkipsHolders,
    /// So does a replica that is a quorum with it.
    AnswerOnReceipt,
    /// So does a primary with a lock.
    LockSkipsHolders,
    /// So does a primary that hears where a replica stands.
    StandingSkipsHolders,
    /// A write below a majority is answered without them.
    EarlyWriteSkipsHolders,
    /// A read under a lease does not look at the tail.
    ReadShowsUnsettled,
    /// Neither does one after an echo, at a replica.
    EchoReadShowsUnsettled,
    /// A read under a lease does not look at locks.
    LeasedReadIgnoresLock,
    /// It hides an expired key by its own clock.
    LeasedReadExpires,
    /// It looks for a key that has left the shard.
    LeaseIgnoresFloor,
    /// It passes an earlier read of its key.
    LeasedReadOvertakes,
    /// A read that names no key uses a lease.
    LeasedWalk,
    /// So does one at level `all`.
    LevelAllUsesLease,
    /// A primary without a lease answers as if it had one.
    ForwardTrustsLease,
    /// Others respect a lease no longer than it lasts.
    NoMargin,
    /// A lease counts from the answer.
    LeaseFromArrival,
    /// The driver reads the lease clock only in a turn.
    ClockOfTurn,
    /// That clock leaves out a pause.
    ClockStops,
    /// A record outdates the threads' values only when it is applied.
    RecordKeepsStamp,
    /// Threads go on reading a locked key.
    LockKeepsStamp,
    /// They may cache a key that is not clean.
    StampOfUnsettled,
    /// They keep the absence of a key that has left the shard.
    LayoutKeepsStamps,
    /// A set changes while leases of the old one run.
    MoveDoesNotWait,
    /// A primary forgets a holder that has left the set.
    HolderLeavesWithSet,
    /// The promotion after a counted loss does not wait.
    LossDoesNotWait,
    /// A primary that evicts does not hear of the reads under leases.
    LeasedReadsUntold,
    /// A primary commits a part as soon as it is held.
    PrimaryIgnoresWatermark,
    /// So does a replica.
    ReplicaIgnoresWatermark,
    /// A replica counts a part although it and the primary are no quorum.
    CountsOnArrival,
    /// The watermark rises to a whole batch behind one that lacks a part.
    WatermarkSkipsGaps,
    /// A shard that a batch has only read gets no part.
    ReadShardGetsNoPart,
    /// A replica tells the origin that a part is committed.
    RelaysPart,
    /// A primary reports parts that are on no quorum.
    ReportsBeforeHeld,
    /// The cut includes a batch that lacks a part.
    CutKeepsIncomplete,
    /// The cut is the highest whole batch.
    CutSkipsGaps,
    /// A full sync does not bring the number of the last committed batch.
    SyncForgetsBatch,
    /// A promotion keeps the parts above the cut.
    PromotionKeepsParts,
    /// A generation ends before the drop of those parts is on a quorum.
    GenerationEndsBeforeDrop,
    /// A core keeps a command that another core has refused.
    OverrunIsSealed,
    /// A shard runs plain writes while the changes of a batch may be undone there.
    HeldShardIsOpen,
    /// The lead of a replica hears of a part before the journal has it.
    CountsBeforeJournal,
    /// A start shows the open parts of a former primary.
    StartShowsOpenParts,
    /// A snapshot counts although it has open parts.
    SnapshotHasOpenParts,
    /// A cut that lacks reports heeds only the committed batches.
    CutIgnoresWatermark,
    /// A cut that lacks reports does not wait for that of the lead.
    CutWithoutLead,
    /// A loss that is merely possible ends a generation without a cut.
    PossibleLossSkipsCut,
    /// A shard that is left out keeps its parts above the cut.
    LeftOutKeepsParts,
    /// A replica counts its parts in a spread generation, too.
    ReplicaCountsInSpread,
    /// The lead completes a speculative batch although a core has sealed a command that another has refused.
    MissIsNumbered,
}

#[cfg(any(test, feature = "planted"))]
impl Bug {
    /// Those of the control plane and of leaderless replication.
    pub const ALL: [Bug; 18] = [
        Bug::FillingVotes,
        Bug::AnyEpoch,
        Bug::NoBlockingRepair,
        Bug::ExpiredDropped,
        Bug::PurgeWithoutFence,
        Bug::AgainWithNewVersion,
        Bug::WriteNewOnly,
        Bug::HastyMove,
        Bug::HintCounts,
        Bug::AnyFuture,
        Bug::SyncClears,
        Bug::OneSource,
        Bug::SameIncarnation,
        Bug::JointUnion,
        Bug::VoterForgets,
        Bug::NoTombstones,
        Bug::FillNeverExpires,
        Bug::PageTooLate,
    ];

    /// Those of the replicated log.
    pub const OF_LOG: [Bug; 24] = [
        Bug::PromotionAsksNobody,
        Bug::LongestLogWins,
        Bug::ServesBeforeFirstCommit,
        Bug::CutsTailEarly,
        Bug::TakesOlderTerm,
        Bug::UnconfirmedRead,
        Bug::UncommittedRead,
        Bug::HastyReplicaRead,
        Bug::ReadIndexIsCommit,
        Bug::GapIgnored,
        Bug::ReceiptAcrossTerms,
        Bug::ReadBeforeEcho,
        Bug::PauseUntold,
        Bug::FillingCounts,
        Bug::FilledTooSoon,
        Bug::SyncingCounts,
        Bug::UndoForgotten,
        Bug::ChangeLeftOut,
        Bug::ReplicaExpires,
        Bug::RetryRunsTwice,
        Bug::PageOvertakes,
        Bug::PageShowsTail,
        Bug::MoveCommitsOldOnly,
        Bug::UndoneWritesUnnoticed,
    ];

    /// Those of the replicated log on disk.
    pub const OF_DISK: [Bug; 7] = [
        Bug::ShortCounts,
        Bug::TailNotNoted,
        Bug::TailLostWithOldLog,
        Bug::OldDirectoryCounts,
        Bug::AnswersBeforeSync,
        Bug::AdvanceNotAwaited,
        Bug::OldVoterVotes,
    ];

    /// Those of the status, under the replicated log.
    pub const OF_STATUS: [Bug; 2] = [Bug::StatusAsksNobody, Bug::StatusMissesPromotions];

    /// Those of directories that go back in time.
    pub const OF_REWINDS: [Bug; 4] =
        [Bug::TermsRepeat, Bug::ForksUnnoticed, Bug::LostCommitsUncounted, Bug::NamesakesShareIds];

    /// Those of full disks.
    pub const OF_FULL_DISKS: [Bug; 4] =
        [Bug::FullDiskUntold, Bug::FullReplicaIgnoresRemovals, Bug::ReadsWaitForRoom, Bug::ReadPassesItsWrite];

    /// Those of full memory.
    pub const OF_FULL_MEMORY: [Bug; 2] = [Bug::FullMemoryUntold, Bug::RefillGrows];

    /// Those of the comparison of digests. They show only beside broken memory, so its own tests look for them.
    pub const OF_DIGESTS: [Bug; 2] = [Bug::PrimaryOverrulesAll, Bug::IdleCopiesUncompared];

    /// Those of collections.
    pub const OF_COLLECTIONS: [Bug; 2] = [Bug::TransferMissesEdits, Bug::PageBeforeApply];

    /// Those of the hot-key cache.
    pub const OF_CACHE: [Bug; 4] =
        [Bug::CacheForAllLevels, Bug::CacheMissesChanges, Bug::CacheMissesOwnWrite, Bug::CacheFillOvertaken];

    /// Those about busy cores.
    pub const OF_BUSY: [Bug; 7] = [
        Bug::BusyCoreIsSilent,
        Bug::BusyNodeIsDown,
        Bug::BusyTimeCounts,
        Bug::StuckCoreStaysBusy,
        Bug::StuckWorkRunsAgain,
        Bug::RestsWithoutHeartbeat,
        Bug::RestsBesideHeldUpCore,
    ];

    /// Those about broken links and slow nodes.
    pub const OF_NETWORK: [Bug; 5] = [
        Bug::BrokenLinkIgnored,
        Bug::LinkBreaksUnvouched,
        Bug::DistantNodesAreSlow,
        Bug::BusyNodeIsSlow,
        Bug::NoProbation,
    ];

    /// Those of transactions over several shards.
    pub const OF_TRANSACTIONS: [Bug; 31] = [
        Bug::RunsInParts,
        Bug::GrantBeforeCommit,
        Bug::OutcomeBeforeCommit,
        Bug::LocksNotReplicated,
        Bug::ReadIgnoresLock,
        Bug::WriteIgnoresLock,
        Bug::CommitIgnoresLock,
        Bug::NoFence,
        Bug::FenceOutlivesTerm,
        Bug::AbortOnTimeout,
        Bug::RetryAfterTimeout,
        Bug::ForgetEarly,
        Bug::ReleaseAnyLock,
        Bug::OneCollect,
        Bug::LoneCollectEnds,
        Bug::WalkIgnoresLocks,
        Bug::ReadPassesOwedShare,
        Bug::OwedShareGivesUp,
        Bug::CopyReadBeforeEcho,
        Bug::CopyReadIgnoresLock,
        Bug::CopyReadMissesChanges,
        Bug::YoungerWaits,
        Bug::OneQueue,
        Bug::NoRecovery,
        Bug::ReplyNotKept,
        Bug::CommitSkipsCheck,
        Bug::WholeLockIgnoresKeys,
        Bug::LockedKeyEvicted,
        Bug::TimeOfEachLock,
        Bug::TimeOfCoordinator,
        Bug::MessagesUnordered,
    ];

    /// Those of keys that move. [`Bug::MoveNotSynced`] shows only on disk.
    pub const OF_MOVES: [Bug; 9] = [
        Bug::SourceKeepsKeys,
        Bug::NoFloorWithoutKeys,
        Bug::AnchorWritesLayout,
        Bug::LockIgnoresFloor,
        Bug::FlushDropsLayout,
        Bug::MoveNotSynced,
        Bug::RequestIgnoresFloor,
        Bug::WalkIgnoresEpoch,
        Bug::RestTrustsClock,
    ];

    /// Those of read leases that seeds find. The log's own tests plant the others.
    pub const OF_LEASES: [Bug; 30] = [
        Bug::PromotionDoesNotWait,
        Bug::WaitsOnlyForPrimary,
        Bug::EchoOfLaterTerm,
        Bug::CloseEndsLease,
        Bug::GrantWithoutIndex,
        Bug::GrantOutlivesTerm,
        Bug::GrantAlone,
        Bug::CommitSkipsHolders,
        Bug::AnswerOnReceipt,
        Bug::LockSkipsHolders,
        Bug::StandingSkipsHolders,
        Bug::EarlyWriteSkipsHolders,
        Bug::ReadShowsUnsettled,
        Bug::EchoReadShowsUnsettled,
        Bug::LeasedReadIgnoresLock,
        Bug::LeasedReadExpires,
        Bug::LeaseIgnoresFloor,
        Bug::LeasedWalk,
        Bug::LevelAllUsesLease,
        Bug::ForwardTrustsLease,
        Bug::NoMargin,
        Bug::LeaseFromArrival,
        Bug::ClockOfTurn,
        Bug::ClockStops,
        Bug::RecordKeepsStamp,
        Bug::LockKeepsStamp,
        Bug::StampOfUnsettled,
        Bug::LayoutKeepsStamps,
        Bug::AnswersBeforeSync,
        Bug::OneCollect,
    ];

    /// Those of the sequence.
    pub const OF_SEQUENCE: [Bug; 14] = [
        Bug::PrimaryIgnoresWatermark,
        Bug::ReplicaIgnoresWatermark,
        Bug::CountsOnArrival,
        Bug::WatermarkSkipsGaps,
        Bug::ReadShardGetsNoPart,
        Bug::RelaysPart,
        Bug::ReportsBeforeHeld,
        Bug::CutKeepsIncomplete,
        Bug::CutSkipsGaps,
        Bug::SyncForgetsBatch,
        Bug::PromotionKeepsParts,
        Bug::GenerationEndsBeforeDrop,
        Bug::OverrunIsSealed,
        Bug::HeldShardIsOpen,
    ];

    /// Those of the sequence on disk.
    pub const OF_SEQUENCE_ON_DISK: [Bug; 4] =
        [Bug::CountsBeforeJournal, Bug::StartShowsOpenParts, Bug::SnapshotHasOpenParts, Bug::PossibleLossSkipsCut];

    /// Those of spread generations.
    pub const OF_SPREAD_GENERATIONS: [Bug; 5] = [
        Bug::CutIgnoresWatermark,
        Bug::CutWithoutLead,
        Bug::LeftOutKeepsParts,
        Bug::ReplicaCountsInSpread,
        Bug::MissIsNumbered,
    ];

    /// Those of the switch from leaderless replication to the log.
    pub const OF_SWITCH: [Bug; 1] = [Bug::SwitchesUnequal];
}

/// Which rule is broken, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    #[cfg(any(test, feature = "planted"))]
    bug: Option<Bug>,
}

impl Planted {
    /// That rule is broken.
    #[cfg(any(test, feature = "planted"))]
    pub fn with(bug: Bug) -> Planted {
        Planted { bug: Some(bug) }
    }

    /// Whether that rule is broken.
    #[inline]
    pub fn has(self, bug: Bug) -> bool {
        #[cfg(any(test, feature = "planted"))]
        return self.bug == Some(bug);
        #[cfg(not(any(test, feature = "planted")))]
        {
            let _ = bug;
            false
        }
    }
}

impl Planted {
    /// [`Store::merge`], as it would be without one of its rules.
    #[inline]
    pub(crate) fn merge(self, store: &mut Store, entry: Entry<'_>, wall: Millis) -> Result<Merged, StoreError> {
        if self.has(Bug::AnyFuture) {
            return store.merge(entry, wall.max(entry.version.hlc.millis()));
        }
        if self.has(Bug::NoTombstones) && entry.tombstone {
            let hash = store.locate(entry.key);
            if store.entries_mut().raw(hash, entry.key).is_some_and(|known| known.version < entry.version) {
                store.delete(hash, entry.key, wall)?;
            }
            return Ok(Merged::Applied);
        }
        store.merge(entry, wall)
    }
}

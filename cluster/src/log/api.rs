//! What the driver of a core gives to the replicated log, and what it gets back.
//!
//! The log knows no commands. A request is bytes, which the driver's [`RequestRunner`] runs on the store of whichever
//! node the log chooses.

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::feed::ShardRecords;
use super::used_shards::UsedShards;
use crate::generation::{LentChanges, LentEnd, LentRound, LoanRemarks, PieceEnd, PieceRefusal};
use crate::ids::{LogPosition, NodeNo};
use crate::outbox::Failure;
use crate::quorum::Level;

/// What a request may do to its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RequestKind {
    /// It changes nothing, and may run more than once. Reads are not ordered with other unfinished requests, except
    /// [those of one reader](super::LogShards::order_last_read).
    Read = 0,
    /// A write whose reply tells nothing about the data. Below a majority it is answered before its commit.
    Blind = 1,
    /// Any other write.
    Conditional = 2,
    /// Empties the shard. It has no bytes, and an empty reply.
    Clear = 3,
    /// Compares the digests of the shard's replicas at one position. The log begins these itself.
    Check = 4,
    /// Changes nothing. Once its level's replicas hold it, they hold this core's earlier writes. It has no bytes, and
    /// an empty reply.
    Barrier = 5,
    /// A barrier that each replica confirms only when its disk has it.
    Sync = 6,
    /// A conditional write that consists of [pieces](crate::generation::push_piece), which may use all shards. It is
    /// refused unless its primary is the sequencer.
    Sequenced = 7,
}

impl RequestKind {
    #[inline]
    pub(super) fn may_change(self) -> bool {
        matches!(self, RequestKind::Blind | RequestKind::Clear) || self.is_conditional()
    }

    /// Whether it is a write whose result may depend on the data.
    #[inline]
    pub(super) fn is_conditional(self) -> bool {
        matches!(self, RequestKind::Conditional | RequestKind::Sequenced)
    }
}

/// A request for one shard. The writes that one core begins on a shard run in that order, each at most once.
#[derive(Clone, Copy, Debug)]
pub struct LogRequest<'a> {
    /// The driver's number for it, below 2^63.
    pub token: u64,
    /// The hash of its first key, or any other hash of its shard.
    pub hash: KeyHash,
    /// What it may do.
    pub kind: RequestKind,
    /// How many replicas it asks for.
    pub level: Level,
    /// Parts whose concatenation is passed to the [`RequestRunner`]. It must not begin with eight bytes of 255, nor of
    /// 254.
    pub bytes: &'a [&'a [u8]],
}

/// Why a request has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// It was not done, and never will be.
    Failed(Failure),
    /// A write that may have been done, or may still be: no answer came in time.
    Unknown,
    /// A write that has run. The log has not kept its reply, which was lost with a primary or a link.
    ReplyLost,
}

/// Which changes the disk of a core still has room for; the most first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DiskRoom {
    /// All.
    #[default]
    Plenty,
    /// Those that remove keys or elements.
    Removals,
    /// Those that empty a shard.
    Clearing,
    /// None.
    Nothing,
}

impl DiskRoom {
    /// From the lowest two bits.
    pub(super) fn from_bits(bits: u64) -> DiskRoom {
        [DiskRoom::Plenty, DiskRoom::Removals, DiskRoom::Clearing, DiskRoom::Nothing][bits as usize & 3]
    }
}

/// Why a shard refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct DiskShortage {
    /// What it still takes.
    pub room: DiskRoom,
    /// The node that has no more room.
    pub node: NodeNo,
}

/// The recent records of a shard, as a request may see them. `WATCH` needs them for keys that are absent.
pub trait ShardHistory {
    /// The index of the last record that the store shows.
    fn index(&self) -> u64;

    /// That of the last one of those which no failover takes back.
    fn committed_index(&self) -> u64 {
        self.index()
    }

    /// Whether a later record than `index` has changed the key. Also true if those records are not kept any more.
    fn has_changed(&self, key: &[u8], index: u64) -> bool;

    /// For judges: whether the request is a read that does not wait for the commit of changes of other keys.
    fn is_passing(&self) -> bool {
        false
    }

    /// For judges: whether the copy has records that are not both committed and applied.
    fn has_tail(&self) -> bool {
        false
    }

    /// The records themselves; `None` on a solo core, which writes none.
    fn records(&self) -> Option<&dyn ShardRecords> {
        None
    }
}

/// One run of a request.
pub struct RequestRun<'a> {
    /// The store to run it on. A write must touch no other shard.
    pub store: &'a mut Store,
    /// Its shard.
    pub shard: ShardId,
    /// Its kind, as its sender says.
    pub kind: RequestKind,
    /// Its bytes. Those of another node may be anything.
    pub request: &'a [u8],
    /// Unix milliseconds, for expiry.
    pub wall: Millis,
    /// Its token, if this core has begun it.
    pub token: Option<u64>,
    /// The recent records of the shard.
    pub history: &'a dyn ShardHistory,
}

/// Tells one read from all others. A reply that was begun under this name may answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadName {
    pub(super) shard: ShardId,
    pub(super) term: u64,
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) is_linearizable: bool,
}

impl ReadName {
    /// The shard that it reads.
    pub fn shard(self) -> ShardId {
        self.shard
    }

    /// Whether its reply shows the present. Otherwise it may be old, and this copy's clock hides what has expired.
    pub fn is_linearizable(self) -> bool {
        self.is_linearizable
    }
}

/// The driver's commands.
pub trait RequestRunner {
    /// Calls `each` with every key that the request may look at.
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8]));

    /// The same without those whose values it replaces unseen.
    fn needed_keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        self.keys(request, each);
    }

    /// Whether a request may look at keys that it does not name, and must see every transaction that is answered.
    fn sees_all_keys(&mut self, _store: &mut Store, _shard: ShardId, _request: &[u8], _wall: Millis) -> bool {
        false
    }

    /// For how long a request that has waited for a lock keeps new locks off its keys after the release.
    fn claim_ms(&mut self, _request: &[u8]) -> Millis {
        0
    }

    /// Runs a request, and appends its reply.
    fn run(&mut self, run: RequestRun<'_>, reply: &mut Vec<u8>);

    /// Whether the changes of the write that has just run must be undone. Its reply stands.
    fn takes_back(&mut self) -> bool {
        false
    }

    /// As [`RequestRunner::run`] for the commands below `limit` in a piece of a [`RequestKind::Sequenced`]. It may use
    /// any shard of its store that it has added to `used`, and must heed the locks and the floor there. It may be
    /// undone, and run again. Only one that [may take long](RequestRunner::may_take_long) is refused for the size of
    /// its changes or its reply, so any other must bound them itself.
    fn run_piece(&mut self, _run: RequestRun<'_>, _limit: u32, _used: &mut UsedShards, _out: &mut Vec<u8>) -> PieceEnd {
        PieceEnd::refusing(PieceRefusal::Unfit)
    }

    /// Whether such a piece changes nothing, so that its sender repeats it if its reply is lost.
    fn only_reads(&mut self, _piece: &[u8]) -> bool {
        false
    }

    /// Whether the only piece of such a request goes to [`RequestRunner::run_lent`] instead.
    fn needs_remote_reads(&mut self, _store: &mut Store, _piece: &[u8]) -> bool {
        false
    }

    /// Runs such pieces on the lead, with keys that all cores have lent. It must heed their floors, and bound the size
    /// of its changes and replies.
    fn run_lent(&mut self, _round: LentRound<'_>) -> LentEnd {
        unreachable!("no piece needs loans")
    }

    /// This core lends a key. The request is the [check](crate::generation::KeyWish::check), and may be empty.
    fn look_at_loan(&mut self, _run: RequestRun<'_>, _key: &[u8]) -> LoanRemarks {
        LoanRemarks::default()
    }

    /// Makes the changes to the keys that this core has lent. The store refuses none.
    fn take_over(&mut self, _store: &mut Store, _changes: LentChanges, _wall: Millis) {
        unreachable!("no piece needs loans")
    }

    /// As [`RequestRunner::run`] for a read, whose reply may take several turns. Until it is whole, this returns false
    /// and appends nothing, and the driver calls [`LogShards::on_prepared`](super::LogShards::on_prepared) at its end.
    /// The reply shows the store as it was at an earlier call with this name, or as it is.
    fn read(&mut self, run: RequestRun<'_>, _name: ReadName, reply: &mut Vec<u8>) -> bool {
        self.run(run, reply);
        true
    }

    /// Whether it has begun replies to reads, and not yet given them to the log.
    fn has_long_reads(&self) -> bool {
        false
    }

    /// Whether a write can run without a long computation, and spoils none. If not, the driver calls
    /// [`LogShards::on_prepared`](super::LogShards::on_prepared) when that may have changed.
    fn is_prepared(&mut self, _store: &mut Store, _shard: ShardId, _request: &[u8], _wall: Millis) -> bool {
        true
    }

    /// Whether a request may need such a computation, or such a reply, and so more time.
    fn may_be_prepared(&mut self, _request: &[u8]) -> bool {
        false
    }

    /// Whether a request may keep a core busy for long, as a script or a transaction may.
    fn may_take_long(&mut self, _request: &[u8]) -> bool {
        false
    }

    /// Whether this turn may begin further requests. If not, they get the next one, after its output has left.
    fn has_time(&self) -> bool {
        true
    }

    /// Appends the reply to a request that has changed nothing, because its changes or its reply are too large.
    fn refuse_as_too_large(&mut self, reply: &mut Vec<u8>);

    /// If the last [read](RequestRunner::read) has given a reply that an earlier call began: the index of its shard's
    /// history in that call.
    fn take_frozen_index(&mut self) -> Option<u64> {
        None
    }

    /// Whether a linearizable read of this core must run at the primary, because only that has what it needs.
    fn needs_primary(&self, _token: u64) -> bool {
        false
    }

    /// A number for the client of a write of this core that is about to end, if that client may ask whether a failover
    /// has undone the write: [`LogShards::take_undone`](super::LogShards::take_undone).
    fn writer(&mut self, _token: u64) -> Option<u64> {
        None
    }

    /// Appends the reply to a write that cannot run during this shortage, and returns true. One that may only remove
    /// data can run as long as there is room for removals.
    fn refuse_for_disk(&mut self, _request: &[u8], _shortage: DiskShortage, _reply: &mut Vec<u8>) -> bool {
        false
    }

    /// If the store has refused a write for lack of memory or disk, has its reply name the node that lacks it.
    fn name_full_node(&mut self, _request: &[u8], _memory: NodeNo, _disk: NodeNo, _reply: &mut Vec<u8>) {}

    /// A request of this core has ended. Called once for each, with its bytes.
    fn finish(&mut self, token: u64, request: &[u8], result: Result<&[u8], RequestError>);

    /// The same for a reply that is too long to copy.
    fn finish_long(&mut self, token: u64, request: &[u8], reply: Vec<u8>) {
        self.finish(token, request, Ok(&reply));
    }
}

/// Each record has a reply of up to so many bytes. A longer one is kept only if its request has changed something.
pub const SHORT_REPLY: usize = 1024;

/// Bounds and times of a core's replicated logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// How long a request may take, retries included.
    pub timeout_ms: Millis,
    /// Bytes of committed records that a core keeps. Twice as many while replicas still need them.
    pub backlog_bytes: usize,
    /// Bytes of a shard's uncommitted records and their undo, from which on its writes wait.
    pub shard_tail_bytes: usize,
    /// The same for all shards of a core. It also bounds the requests of peers that wait, and the replies that do.
    pub core_tail_bytes: usize,
    /// Bytes that are sent on a link before the peer confirms them.
    pub window_bytes: usize,
    /// Bytes of records in one append, and of entries in one page.
    pub page_bytes: usize,
    /// A replica that lacks more records of a shard gets them in an append, not in its link's stream. With 0, all.
    pub streamed_records: u64,
    /// Entries that one page looks at.
    pub page_entries: usize,
    /// Shards of a core that ask for pages at the same time.
    pub syncs_at_once: usize,
    /// The longest request or reply that travels between nodes.
    pub message_bytes: usize,
    /// The longest reply that a record has; below 64 KiB. A longer one goes to its origin ahead of the record.
    pub kept_reply_bytes: usize,
    /// Most bytes of changes of one request.
    pub record_bytes: usize,
    /// The time between two comparisons of a changing shard's digests. That of an idle one grows to 64 times as much.
    pub check_ms: Millis,
    /// How long a promotion waits for an absent replica, if those that have answered may have lost their ends.
    pub patience_ms: Millis,
    /// Bytes of the hot-key cache; 0 turns it off.
    pub hot_bytes: usize,
    /// Misses within a second that make a key hot.
    pub hot_misses: u8,
    /// The length of a read lease. All nodes must have the same, so only simulations choose another.
    pub lease_ms: Millis,
    /// For how long a primary grants no lease after a late receipt, or after a write that was answered early.
    pub lease_pause_ms: Millis,
    /// For how long, at least, the lead of a spread generation lets its cores agree first, after a batch that needed
    /// that.
    pub caution_ms: Millis,
    /// When the process has begun, which may have had a predecessor.
    pub started_at: Millis,
}

impl LogLimits {
    /// For how long others respect a lease. That is enough if each clock runs within 10 % of real time.
    pub(super) fn bond_ms(&self) -> Millis {
        self.lease_ms + self.lease_ms / 4
    }

    /// The shortest time between two questions for leases.
    pub(super) fn renewal_ms(&self) -> Millis {
        self.lease_ms / 4
    }
}

impl Default for LogLimits {
    fn default() -> LogLimits {
        LogLimits {
            timeout_ms: 1500,
            backlog_bytes: 16 << 20,
            shard_tail_bytes: 1 << 20,
            core_tail_bytes: 32 << 20,
            window_bytes: 2 << 20,
            page_bytes: 64 << 10,
            streamed_records: 64,
            page_entries: 2048,
            syncs_at_once: 4,
            message_bytes: (64 << 20) + (128 << 10),
            kept_reply_bytes: 16 << 10,
            record_bytes: 256 << 20,
            check_ms: 10_000,
            patience_ms: 30_000,
            hot_bytes: 0,
            hot_misses: 4,
            lease_ms: 80,
            lease_pause_ms: 1000,
            caution_ms: 10_000,
            started_at: 0,
        }
    }
}

/// Counters and sizes of a core's replicated logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationStats {
    /// Records written as a primary.
    pub records: u64,
    /// Requests that this core has run as the sequencer.
    pub sequenced: u64,
    /// Batches that it has numbered, and that its watermark has not reached.
    pub open_batches: u64,
    /// Batches whose cores it has let write their parts before they agree.
    pub speculative_batches: u64,
    /// Those for which it has had to close a generation.
    pub missed_batches: u64,
    /// Terms that this core has begun as a primary.
    pub promotions: u64,
    /// Requests that this core has begun.
    pub begun: u64,
    /// Turns of the machines of shards. The usual request needs none.
    pub shard_turns: u64,
    /// Sections of messages that were sent.
    pub sections: u64,
    /// Requests sent to another node.
    pub forwarded: u64,
    /// Requests sent again, after a silence or to a new primary.
    pub retried: u64,
    /// Requests that ended as [`RequestError::Unknown`] or [`RequestError::ReplyLost`].
    pub unknown: u64,
    /// Requests that ended as [`RequestError::Failed`].
    pub failed: u64,
    /// Full syncs of a shard that have ended.
    pub syncs: u64,
    /// Entries that full syncs have received.
    pub synced_entries: u64,
    /// Their bytes.
    pub synced_bytes: u64,
    /// How often a replica differed from its primary at the same position, or could not apply a record.
    pub mismatches: u64,
    /// How often a replica had a committed record that this primary's log lacks.
    pub lost_commits: u64,
    /// Values on disk that could not be read, and were fetched from another replica.
    pub damaged_values: u64,
    /// Copies from disk that another incarnation than the last one had left.
    pub old_copies: u64,
    /// Copies from disk that may have lost their end, old ones too.
    pub short_copies: u64,
    /// Copies that are back from disk, and have not caught up.
    pub returning: u64,
    /// Shards whose primary is this node.
    pub primaries: u64,
    /// Shards in a full sync.
    pub syncing: u64,
    /// The same with new copies whose full sync has not begun.
    pub incomplete: u64,
    /// Of these, shards whose primary is out of reach.
    pub sync_blocked: u64,
    /// What they still lack, in 1/1024 of a shard.
    pub sync_left: u64,
    /// How much of that came in a second lately.
    pub sync_speed: u64,
    /// How often a new copy had to wait, because this core's memory was full.
    pub times_full: u64,
    /// Copies that get only removals, because this core's disk is full.
    pub left_behind: u64,
    /// Bytes of uncommitted records and their undo, on primaries.
    pub tail_bytes: u64,
    /// Bytes of all records that are kept.
    pub backlog_bytes: u64,
    /// Reads that the hot-key cache has answered.
    pub hot_hits: u64,
    /// Reads that it could have answered, had it had their keys.
    pub hot_misses: u64,
    /// Its bytes.
    pub hot_bytes: u64,
}

/// Keys of a core's linearizable reads while leases are on, apart from those at level `all`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseCounts {
    /// Those that were read under a lease.
    pub leased: u64,
    /// All others.
    pub unleased: u64,
}

/// How far another node is behind this core, over the shards whose primary is here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLag {
    /// Records that it has not confirmed.
    pub records: u64,
    /// For how long it has lacked the oldest of them, about. Copies that a move is filling do not count.
    pub ms: Millis,
    /// Its shards that are in a full sync.
    pub syncing: u64,
}

/// The state of this core's copy of a shard, for judges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyState {
    /// The last record that it knows to be committed.
    pub commit: LogPosition,
    /// The same, but lower in a copy that is returning.
    pub sure: LogPosition,
    /// Its last record.
    pub last: LogPosition,
    /// The index of the last record that the store shows.
    pub applied: u64,
    /// Whether the store has all entries of that moment.
    pub is_whole: bool,
    /// Whether this is a primary that runs requests.
    pub is_serving: bool,
    /// Whether an earlier incarnation has left it, and it has not caught up. `commit` is then only the last record it
    /// shows.
    pub is_returning: bool,
    /// The generation and the number of the last batch of which it has committed a part.
    pub last_batch: (u64, u64),
}

/// How far a comparison of replicas is that somebody has asked for, or how it ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckProgress {
    /// The shard that was asked for; `None` for all.
    pub only: Option<u16>,
    /// Shards to compare.
    pub shards: u64,
    /// Of these, shards that are done.
    pub done: u64,
    /// Shards of which a replica differed. It gets a full sync.
    pub differed: u64,
    /// Shards of which a replica was away, or in a full sync.
    pub incomplete: u64,
}

//! What the machines of a core want done: messages to peers, ends of client operations, news for the control plane.
//!
//! Machines add to it, the driver drains it; neither can do the other's part. A message is written once, as the bytes
//! that travel, and may go to several peers.

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::Version;

use crate::generation::{GenerationReport, SequenceLetter};
use crate::hand_over::HandOverReport;
use crate::ids::{LogPosition, NodeNo};

/// A message must start at a multiple of this address to be read.
pub const MESSAGE_ALIGN: usize = 8;

/// A message of a replication mode. The outbox knows no more of it than this.
pub(crate) trait PeerMessage {
    /// The shard that it is about, and the operation that it belongs to.
    fn subject(&self) -> (ShardId, u64);

    /// Appends the bytes that travel.
    fn append_to(&self, bytes: &mut Vec<u8>);
}

/// How much a message matters when a link is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// An answer: work that is done would be lost.
    Answer,
    /// Part of a client's operation.
    Request,
    /// Filling, repair, hints: it is tried again.
    Background,
    /// An answer of many entries. When the link is full the asker is told, and asks again.
    Bulk,
}

/// A message to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Send {
    /// To whom.
    pub to: NodeNo,
    /// It goes to the core that owns this shard there.
    pub shard: ShardId,
    /// What happens to it when the link is full.
    pub class: Class,
    /// The operation that it belongs to.
    pub op: u64,
    start: usize,
    end: usize,
}

/// How a client's operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write is on as many replicas as its level asks for.
    Written {
        /// Its version.
        version: Version,
    },
    /// Whether a key was there to be deleted; if so it is deleted on as many replicas as the level asks for.
    Deleted(bool),
    /// What a read found.
    Found(Option<Value>),
    /// What a quorum holds under the keys of an `Operation::Prepare`, in their order.
    Ready(Vec<Found>),
    /// Everything of an `Operation::Commit` is on a quorum.
    Committed,
    /// What the orderer answered to a forwarded request.
    Ordered(Vec<u8>),
    /// It was not done, and it never will be.
    Failed(Failure),
    /// Some keys of an `Operation::Commit` are on a quorum, and none of the others was or will be
    /// written: why one of these was refused.
    Part(Failure),
    /// It may have been done, or may still be: too few replicas have answered in time.
    Unknown {
        /// Replicas that have it for sure.
        have: usize,
        /// Replicas that were needed.
        need: usize,
    },
}

/// A key that was read for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its hash.
    pub hash: KeyHash,
    /// The key.
    pub key: Box<[u8]>,
    /// What is there to read.
    pub value: Option<Value>,
    /// The newest version seen, of a tombstone too.
    pub newest: Version,
    /// Made before the key was read: the version of what the command writes, if nothing newer was seen.
    pub since: Version,
}

impl Found {
    /// The version for what a command writes under this key; `None` when it takes a new one.
    ///
    /// It dates from before the key was read. If this process stands still between reading and writing, what others
    /// wrote meanwhile is newer, and what it writes on old knowledge does not replace it.
    pub fn version(&self) -> Option<Version> {
        (self.since > self.newest).then_some(self.since)
    }
}

/// What a command changed: the value that a key has now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Its hash.
    pub hash: KeyHash,
    /// The key.
    pub key: Box<[u8]>,
    /// Its value; `None` when it is gone.
    pub value: Option<Vec<u8>>,
    /// When it expires, in unix milliseconds; 0 = never.
    pub expires_at: Millis,
    /// See [`Found::version`].
    pub version: Option<Version>,
}

/// A value that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Which write made it.
    pub version: Version,
    /// When it expires, in unix milliseconds; 0 = never.
    pub expires_at: Millis,
}

/// Why an operation was not done. Nothing was changed anywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Too few replicas of the shard can be reached.
    #[error(
        "CLUSTERDOWN too few complete replicas of shard {shard} can be reached: {have} of {need} (what to do: gridkv-node admin status)"
    )]
    NoQuorum {
        /// The shard.
        shard: u16,
        /// Replicas that count and can be reached.
        have: usize,
        /// Replicas that are needed.
        need: usize,
    },
    /// The replica that orders conditional commands of the shard cannot be reached or is not ready.
    #[error("TRYAGAIN the primary of shard {shard} is not ready; nothing was done: send the command again")]
    NoOrderer {
        /// The shard.
        shard: u16,
    },
    /// No answer in time, and no write was begun.
    #[error("TIMEOUT the replicas of shard {shard} did not answer in time; nothing was written")]
    TimedOut {
        /// The shard.
        shard: u16,
    },
    /// A replica has no memory left for it.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    Full,
    /// The disk of a replica is nearly full.
    #[error(
        "MISCONF the disk of the node that holds shard {shard} is nearly full; writes are refused until there is room"
    )]
    DiskFull {
        /// The shard.
        shard: u16,
    },
    /// The value lies on the disk of a replica, and cannot be read there.
    #[error("ERR the node that holds shard {shard} cannot read the value from its disk; its log names the file")]
    Unreadable {
        /// The shard.
        shard: u16,
    },
    /// This node's clock is too far off.
    #[error(
        "CLOCK the clock of this node is too far from those of the others; nothing was written: correct its clock (NTP), or write through another node"
    )]
    Clock,
    /// Too many operations are under way.
    #[error("OVERLOADED too many operations are under way on this core; try again later")]
    Busy,
    /// The values of a command's keys are too large together.
    #[error(
        "ERR in a cluster one command reads at most {mib} MiB of values on each core; nothing was done: send it in parts"
    )]
    TooLarge {
        /// The limit.
        mib: usize,
    },
    /// The node has not been admitted to its cluster yet.
    #[error("LOADING the node is not a member of its cluster yet")]
    NotAdmitted,
}

/// A replica's doubt about the primary of its shard, for the control plane. It is repeated while it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryDoubt {
    /// The shard.
    pub shard: ShardId,
    /// The epoch in which the primary was named.
    pub term: u64,
    /// What is wrong.
    pub reason: DoubtReason,
}

/// Why a shard needs another primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DoubtReason {
    /// This replica does not hear it.
    Silent {
        /// The end of this replica's log; `None` during a full sync, when it cannot become the primary.
        last: Option<LogPosition>,
    },
    /// This node is the primary, and too far behind to catch up.
    Behind {
        /// The most up-to-date replica.
        best: NodeNo,
    },
    /// This node is the primary, and no replica that is left has a log which it may continue. Or it would overwrite a
    /// replica that may be right. Either way it goes on only when the map has counted a possible loss.
    Hopeless,
}

/// What the machines want done, in order.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    sends: Vec<Send>,
    done: Vec<(u64, Outcome)>,
    filled: Vec<(ShardId, u64)>,
    wanted_epoch: u64,
    doubts: Vec<PrimaryDoubt>,
    hand_over: Option<(NodeNo, HandOverReport)>,
    generation: Option<Box<GenerationReport>>,
    letters: Vec<SequenceLetter>,
}

impl Outbox {
    /// An empty one.
    pub fn new() -> Outbox {
        Outbox::default()
    }

    /// Writes one message for several peers.
    pub(crate) fn send(&mut self, to: &[NodeNo], class: Class, message: &impl PeerMessage) {
        if !to.is_empty() {
            self.send_in_place(to, class, message.subject(), |bytes| message.append_to(bytes));
        }
    }

    /// Lets `append` write a message where it will be sent from, and returns its result.
    pub(crate) fn send_in_place<T>(
        &mut self,
        to: &[NodeNo],
        class: Class,
        (shard, op): (ShardId, u64),
        append: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> T {
        let start = self.bytes.len().next_multiple_of(MESSAGE_ALIGN);
        self.bytes.resize(start, 0);
        let result = append(&mut self.bytes);
        let end = self.bytes.len();
        self.sends.extend(to.iter().map(|&to| Send { to, shard, class, op, start, end }));
        result
    }

    /// Ends an operation before it began.
    pub fn fail(&mut self, token: u64, failure: Failure) {
        self.done(token, Outcome::Failed(failure));
    }

    /// Ends the operation of that token.
    pub(crate) fn done(&mut self, token: u64, outcome: Outcome) {
        self.done.push((token, outcome));
    }

    /// This core holds everything of the shard that it needs in that epoch.
    pub(crate) fn filled(&mut self, shard: ShardId, epoch: u64) {
        self.filled.push((shard, epoch));
    }

    /// A shard needs another primary.
    pub(crate) fn doubt(&mut self, doubt: PrimaryDoubt) {
        self.doubts.push(doubt);
    }

    /// Takes the doubts about primaries.
    pub fn take_doubts(&mut self) -> Vec<PrimaryDoubt> {
        std::mem::take(&mut self.doubts)
    }

    /// Tells a leader how far this core's primaries are. A report replaces the one before.
    pub(crate) fn report_hand_over(&mut self, leader: NodeNo, report: HandOverReport) {
        self.hand_over = Some((leader, report));
    }

    /// Takes the last report of a hand-over, and the leader that it is for.
    pub fn take_hand_over(&mut self) -> Option<(NodeNo, HandOverReport)> {
        self.hand_over.take()
    }

    /// Tells what this core's primaries hold of a generation that is ending. A report replaces the one before.
    pub(crate) fn report_generation(&mut self, report: GenerationReport) {
        self.generation = Some(Box::new(report));
    }

    /// Takes the last report on a generation.
    pub fn take_generation_report(&mut self) -> Option<Box<GenerationReport>> {
        self.generation.take()
    }

    pub(crate) fn write_letter(&mut self, letter: SequenceLetter) {
        self.letters.push(letter);
    }

    /// Takes the letters to the cores of this node, in their order.
    #[inline]
    pub fn take_letters(&mut self) -> impl ExactSizeIterator<Item = SequenceLetter> {
        self.letters.drain(..)
    }

    /// A peer has a newer map.
    pub(crate) fn want_map(&mut self, epoch: u64) {
        self.wanted_epoch = self.wanted_epoch.max(epoch);
    }

    /// Whether there is nothing to drain.
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
            && self.done.is_empty()
            && self.filled.is_empty()
            && self.wanted_epoch == 0
            && self.doubts.is_empty()
            && self.hand_over.is_none()
            && self.generation.is_none()
            && self.letters.is_empty()
    }

    /// Bytes of all messages.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The messages, in the order in which they were written.
    pub fn sends(&self) -> impl Iterator<Item = (Send, &[u8])> {
        self.sends.iter().map(|send| (*send, &self.bytes[send.start..send.end]))
    }

    /// Takes the ends of operations, by token.
    pub fn take_done(&mut self) -> Vec<(u64, Outcome)> {
        std::mem::take(&mut self.done)
    }

    /// Takes the shards that became complete, each with its epoch.
    pub fn take_filled(&mut self) -> Vec<(ShardId, u64)> {
        std::mem::take(&mut self.filled)
    }

    /// Takes the shard epoch that a peer has and this node has not; 0 = none.
    pub fn take_wanted(&mut self) -> u64 {
        std::mem::take(&mut self.wanted_epoch)
    }

    /// Forgets the messages, once they are sent.
    pub fn clear_sends(&mut self) {
        self.sends.clear();
        if self.bytes.capacity() > KEPT {
            self.bytes = Vec::new();
        } else {
            self.bytes.clear();
        }
    }
}

/// Bytes that an emptied outbox keeps: room for the pages of all streams of a fill, which would be copied again and
/// again while a new buffer grows.
const KEPT: usize = 2 << 20;

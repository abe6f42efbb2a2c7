//! What the cores with primaries tell each other about the sequence.
//!
//! ```text
//!   a request's core ── Admitted ──▶ the lead ── Order ───▶ each core of a piece or a request
//!                                             ◀─ Report ──   it has run its pieces, and holds their shards
//!                                             ── Verdict ─▶  it writes its parts
//!   any core, on any node ── Held ─▶ the lead ── Watermark ─▶ those that wait
//! ```
//!
//! After a [speculative](super::caution) order a core writes its parts at once, and gets no verdict. A batch
//! [on lent keys](super::lent) has `Borrow` and `Loan` in the place of `Order` and `Report`.
//!
//! The *lead* is the core of the first shard that is not left out. No letter is lost while its generation is open.
//! Those of one core to another keep their order, except that others may pass one which [awaits the
//! log](SequenceLetter::awaits_log). Only in a *spread* generation, whose primaries are on several nodes, do letters
//! leave their node.

use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::lent::{CoreLoan, LentChanges, LoanOrder};
use super::pieces::{PieceEnd, SequencedRequest};
use super::tag::{BatchNumber, PartTag};
use crate::ids::NodeNo;

/// A letter to a core of this node, which may be the sender itself.
#[derive(Clone, Debug)]
pub struct SequenceLetter {
    /// It is for the core that owns this shard.
    pub to: ShardId,
    /// Whether it must wait until the journal has all earlier changes, as a message does.
    pub awaits_log: bool,
    pub(crate) generation: u64,
    pub(crate) route: LetterRoute,
    pub(crate) content: LetterContent,
}

/// Whether a letter crosses nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LetterRoute {
    Within,
    /// The core that gets it sends it on, to the primary of this shard.
    Onward(ShardId),
    /// It has come from that node.
    Arrived(NodeNo),
}

#[derive(Clone, Debug)]
pub(crate) enum LetterContent {
    Admitted(Vec<SequencedRequest>),
    Order(BatchOrder),
    Report(BatchReport),
    Borrow(LoanOrder),
    Loan(CoreLoan),
    Verdict(BatchVerdict),
    Held(HeldWeights),
    Watermark(BatchNumber),
}

/// Has a core take back what it has done of the batch, and run its pieces.
#[derive(Clone, Debug)]
pub(crate) struct BatchOrder {
    pub(crate) wall: Millis,
    pub(crate) requests: Arc<[SequencedRequest]>,
    /// For each of the first requests, the first command that must not run. The other requests have left the batch.
    pub(crate) limits: Vec<u32>,
    /// Set if the order is speculative: a core that refuses nothing writes its parts with this tag, before it reports.
    pub(crate) tag: Option<PartTag>,
}

#[derive(Clone, Debug)]
pub(crate) struct RanPiece {
    /// The place of its request in the batch, and its own in that request.
    pub(crate) request: usize,
    pub(crate) nth: usize,
    pub(crate) end: PieceEnd,
    pub(crate) reply: Range<usize>,
}

/// What has become of the shards that a core has used for a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReportedShards {
    #[default]
    Unused,
    /// They await the verdict.
    Held,
    /// They have their parts.
    Sealed,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BatchReport {
    /// The first shard of its core.
    pub(crate) core: u16,
    /// The first request that must wait for a later batch, if any.
    pub(crate) postponed: Option<usize>,
    pub(crate) shards: ReportedShards,
    pub(crate) pieces: Vec<RanPiece>,
    pub(crate) replies: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BatchVerdict {
    /// The batch, with the weight of all parts of that core. Without one the core takes all back.
    pub(crate) tag: Option<PartTag>,
    /// For each request that the core has admitted: its shard, its id, and its reply.
    pub(crate) replies: Vec<(ShardId, u64, Vec<u8>)>,
    /// What the batch has done to the keys that this core has lent.
    pub(crate) changes: LentChanges,
}

/// The parts that a core has counted since its last such letter.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldWeights {
    /// The first shard of that core.
    pub(crate) core: u16,
    /// Its own watermark.
    pub(crate) watermark: u64,
    /// By the numbers of batches.
    pub(crate) weights: Vec<(u64, u32)>,
}

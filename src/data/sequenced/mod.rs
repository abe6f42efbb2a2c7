//! A core's part in commands over several cores that need no locks: `MGET`, `MSET`, `DEL` and their like.
//!
//! No part of such a command depends on another one, so all cores only have to run them in
//! [one order](gridkv_net::sequence). Nothing ever waits for one. If anything is in its way, it is refused, and its
//! session has it run with locks.
//!
//! | file | decides |
//! |---|---|
//! | `drafts` | which runs share a batch, and which cores get it |
//! | `votes` | whether a core can promise to run its part, and when it takes that back |
//! | `parts` | how a part runs |
//!
//! Not here: when a core catches up (`cores/sequence.rs`).

mod drafts;
mod parts;
mod votes;

use std::sync::Arc;

use gridkv_net::budget::Reservation;
use gridkv_net::frame::{Batch, Frame};
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::{RunSet, SequenceLanes, SequencedBatch};

use drafts::SequenceDrafts;

/// This core's part of a batch, from its arrival to its run.
pub(crate) struct HeldPart {
    pub(crate) batch: Arc<SequencedBatch>,
    here: CoreId,
    /// Memory of the store that its writes may take.
    promised: usize,
    /// Whether it keeps the node from sharing its shards, like [a flush](super::flush).
    keeps_alone: bool,
    /// The ticket and the memory of the values that it has from disk.
    brought: Option<(u64, Reservation)>,
}

impl HeldPart {
    /// Each frame, with its run.
    fn frames(&self) -> impl Iterator<Item = (RunSet, Frame<'_>)> {
        let frames = self.requests().frames().map(|frame| frame.expect("batches inside a node are whole"));
        frames.map(|frame| (1 << frame.head.aux, frame))
    }

    fn requests(&self) -> &Batch {
        &self.batch.parts[self.here.index()]
    }
}

/// See the file's head.
pub(crate) struct CoreSequence {
    pub(crate) lanes: SequenceLanes,
    pub(crate) drafts: SequenceDrafts,
    /// The parts that have come and not run.
    pub(crate) held: Vec<HeldPart>,
    /// Replies for the connections of this core.
    pub(crate) own_replies: Batch,
    /// The sum of [`HeldPart::promised`].
    promised: usize,
}

impl CoreSequence {
    pub(crate) fn new(lanes: SequenceLanes) -> CoreSequence {
        let (drafts, held, own_replies) = Default::default();
        CoreSequence { lanes, drafts, held, own_replies, promised: 0 }
    }

    /// Whether a part may concern any key at present.
    #[inline(always)]
    pub(crate) fn is_active(&self) -> bool {
        !self.held.is_empty() | self.lanes.bell.is_behind()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.lanes.bell.is_behind() || !self.drafts.is_empty() || !self.own_replies.is_empty()
    }
}

#[cfg(debug_assertions)]
impl CoreSequence {
    pub(super) fn invariants(&self) {
        let promised: usize = self.held.iter().map(|part| part.promised).sum();
        assert_eq!(self.promised, promised, "a promise of room ends with its part");
    }
}

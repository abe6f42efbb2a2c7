//! A core's part in runs: plain commands over several cores, which need no locks.
//!
//! No part of a run depends on another one, so all cores only have to run them in [one order](gridkv_net::sequence).
//! Nothing ever waits for a part that has no number. If anything is in its way, it is refused, and its session sends it
//! again.
//!
//! | file | decides |
//! |---|---|
//! | `calls` | how a run of the application gets into a batch, and gets its replies |
//! | `drafts` | which runs share a batch, and which cores get it and vote on it |
//! | `guard` | what this core wants to vote on, and which votes it withdraws for a script |
//! | `votes` | whether a core can promise to run its part, and when it refuses one later |
//! | `costs` | how much a run may take of a core |
//! | `parts` | how a part runs |
//!
//! Not here: when a core catches up (`cores/sequence.rs`).

mod calls;
pub(crate) mod costs;
mod drafts;
mod guard;
mod parts;
mod votes;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_net::budget::Reservation;
use gridkv_net::frame::{Batch, Frame, FrameKind};
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::{BatchedRun, RunRefusal, RunSet, SequenceLanes, SequencedBatch};

use super::CoreState;
use calls::AwaitedRuns;
pub(crate) use calls::CallRun;
use drafts::SequenceDrafts;

/// This core's part of a batch, from its arrival to its run.
pub(crate) struct HeldPart {
    pub(crate) batch: Arc<SequencedBatch>,
    here: CoreId,
    /// Memory of the store that its writes may take.
    promised: usize,
    /// Its number among the requests that wait for values or locks, and whether it still does.
    ticket: Option<u64>,
    is_waiting: bool,
    /// Whether this core has taken its vote back for a script, and how often it has.
    is_withdrawn: bool,
    withdrawals: u64,
    /// Memory for clients: for those values, and for its replies.
    reserved: Reservation,
}

/// One run of a part.
#[derive(Clone, Copy)]
struct PartOfRun<'a> {
    bit: RunSet,
    run: &'a BatchedRun,
    wholes: &'a [Range<u32>],
}

impl PartOfRun<'_> {
    /// The transaction, or the like, that has this request.
    #[inline]
    fn whole_of(&self, request: u32) -> Option<&Range<u32>> {
        self.wholes.get(self.wholes.partition_point(|whole| whole.end <= request)).filter(|it| it.start <= request)
    }

    /// The first request of which nothing is done, by the votes so far.
    fn refused(&self, vetoed: RunSet) -> Option<(u32, RunRefusal)> {
        self.run.refused().into_iter().chain((vetoed & self.bit != 0).then_some((0, RunRefusal::Contended))).min()
    }

    /// Refuses the run from the command that has this request. Call it before the vote.
    fn refuse_from(&self, request: u32, why: RunRefusal) {
        self.run.refuse_from(self.whole_of(request).map_or(request, |whole| whole.start), why);
    }
}

/// The frames for a core, each with its run.
fn frames_of(batch: &SequencedBatch, core: CoreId) -> impl Iterator<Item = (PartOfRun<'_>, Frame<'_>)> {
    let mut nth = 0;
    batch.parts[core.index()].frames().map(
        // As a call, it costs each request 90 instructions.
        #[inline(always)]
        move |frame| {
            let frame = frame.expect("batches inside a node are whole");
            nth += batch.runs[nth..].iter().take_while(|run| run.conn != frame.head.conn).count();
            let run = &batch.runs[nth];
            (PartOfRun { bit: 1 << nth, run, wholes: &batch.wholes[run.wholes.clone()] }, frame)
        },
    )
}

/// The first request of a frame.
fn first_of(frame: &Frame<'_>) -> u32 {
    let key = (frame.kind == FrameKind::Group).then(|| frame.keys(0).next()).flatten();
    key.and_then(Result::ok).map_or(frame.head.slot, |key| key.index)
}

impl HeldPart {
    fn requests(&self) -> &Batch {
        &self.batch.parts[self.here.index()]
    }
}

pub(crate) struct CoreSequence {
    pub(crate) lanes: SequenceLanes,
    pub(crate) drafts: SequenceDrafts,
    pub(crate) calls: AwaitedRuns,
    /// The parts that have come and not run.
    pub(crate) held: Vec<HeldPart>,
    /// Whether code of the application may use keys in place.
    pub(crate) has_code_in_place: bool,
    /// Replies for the connections of this core, and earlier ones that wait for a position of the log. Otherwise the
    /// next run of a connection could be on another core's disk before this one's.
    own_replies: Batch,
    gated_replies: VecDeque<(u64, Batch)>,
    /// The sum of [`HeldPart::promised`].
    promised: usize,
    /// When a key was last about to be locked.
    guarded_at: Millis,
}

impl CoreSequence {
    pub(crate) fn new(lanes: SequenceLanes) -> CoreSequence {
        let (drafts, calls, held, has_code_in_place, own_replies, gated_replies) = Default::default();
        CoreSequence {
            lanes,
            drafts,
            calls,
            held,
            has_code_in_place,
            own_replies,
            gated_replies,
            promised: 0,
            guarded_at: 0,
        }
    }

    /// Whether a part may concern any key at present.
    #[inline(always)]
    pub(crate) fn is_active(&self) -> bool {
        !self.held.is_empty() | self.lanes.bell.is_behind()
    }

    #[inline(always)]
    pub(crate) fn has_own_replies(&self) -> bool {
        !self.own_replies.is_empty() | !self.gated_replies.is_empty()
    }

    /// The log is `safe` up to there.
    pub(crate) fn has_work(&self, safe: u64) -> bool {
        self.lanes.bell.is_behind()
            || !self.drafts.is_empty()
            || !self.own_replies.is_empty()
            || self.gated_replies.front().is_some_and(|(position, _)| *position <= safe)
    }
}

impl CoreState {
    /// Takes replies for this core's connections, if the log has what they show.
    pub(crate) fn next_own_replies(&mut self) -> Option<Batch> {
        if !self.sequence.own_replies.is_empty() {
            let position = if self.mesh.cores() > 1 { self.log_position() } else { 0 };
            let replies = std::mem::replace(&mut self.sequence.own_replies, self.mesh.spare());
            self.sequence.gated_replies.push_back((position, replies));
        }
        self.sequence.gated_replies.front().filter(|(position, _)| self.gate.passes(*position))?;
        self.sequence.gated_replies.pop_front().map(|(_, replies)| replies)
    }
}

#[cfg(debug_assertions)]
impl CoreSequence {
    pub(super) fn invariants(&self, has_locks: bool) {
        let promised: usize = self.held.iter().map(|part| part.promised).sum();
        assert_eq!(self.promised, promised, "a promise of room ends with its part");
        assert!(!has_locks || self.guarded_parts().is_some(), "a core with locks votes on all runs that write");
    }
}

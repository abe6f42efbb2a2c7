//! Collects the runs that the connections of a core begin in a turn, and sends them as one batch of reads and one of
//! writes. So the node's counter, the votes and a joint write on disk are paid once for all.

use std::sync::{Arc, Weak};

use gridkv_net::budget::{ClientBudget, FREE_BYTES};
use gridkv_net::frame::Batch;
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::{MOST_RUNS, RunSet, SequenceBallot, SequencedBatch};

use crate::data::CoreState;

/// A batch takes no further run if it has so many bytes. One with more is not used again.
const FULL_BYTES: usize = 64 << 10;
const MOST_KEPT: usize = 8;
/// They pile up only while a core takes nothing from its lane.
const MOST_OPEN: usize = 16;

/// See the file's head.
#[derive(Default)]
pub(crate) struct SequenceDrafts {
    /// With the number of their runs.
    open: Vec<(SequencedBatch, u8)>,
    /// The place in `open` of the newest run.
    newest: usize,
    /// Batches whose buffers are used again when all members are done with them.
    sent: Vec<Arc<SequencedBatch>>,
    /// The last long one that has left while the memory for clients was tight.
    awaited: Weak<SequencedBatch>,
}

fn bytes_of(batch: &SequencedBatch) -> usize {
    batch.parts.iter().map(|part| part.bytes().len()).sum()
}

impl SequenceDrafts {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// A run asks for no memory: if all clients held a request and asked for its copy, none might get it. Instead, long
    /// runs go one after another while that memory is tight.
    pub(crate) fn has_room(&self, budget: &ClientBudget) -> bool {
        let has_long = || self.awaited.strong_count() > 0 || self.open.iter().any(|it| bytes_of(&it.0) > FREE_BYTES);
        self.open.len() < MOST_OPEN && !(budget.is_tight() && has_long())
    }

    /// Begins a run on core `home` of so many `cores`.
    pub(crate) fn begin_run(&mut self, writes: bool, home: CoreId, cores: usize) {
        let has_room = |(batch, runs): &(SequencedBatch, u8)| {
            batch.writes == writes && batch.members.is_empty() && *runs < MOST_RUNS && bytes_of(batch) < FULL_BYTES
        };
        self.newest = self.open.iter().rposition(has_room).unwrap_or(self.open.len());
        if self.newest == self.open.len() {
            let done = self.sent.iter().position(|batch| Arc::strong_count(batch) == 1);
            let done = done.and_then(|at| Arc::into_inner(self.sent.swap_remove(at)));
            let (mut members, mut parts) = done.map(|batch| (batch.members, batch.parts)).unwrap_or_default();
            members.drain(..).for_each(|member| parts[member.index()].clear(2 * FULL_BYTES / cores));
            parts.resize_with(cores, Batch::new);
            let ballot = SequenceBallot::default();
            self.open.push((SequencedBatch { ballot, home, writes, needs_votes: writes, members, parts }, 0));
        }
        self.open[self.newest].1 += 1;
    }

    /// The number of the newest run in its batch.
    pub(crate) fn run(&self) -> u8 {
        self.open[self.newest].1 - 1
    }

    /// Where that run's frames for a core go.
    #[inline]
    pub(crate) fn part(&mut self, to: CoreId) -> &mut Batch {
        &mut self.open[self.newest].0.parts[to.index()]
    }
}

impl CoreState {
    /// Sends the next draft whose lanes have room, and votes for it. `refused` is asked for a joint write on disk.
    pub(crate) fn send_draft(&mut self, refused: impl FnOnce() -> RunSet) -> Option<Arc<SequencedBatch>> {
        let (drafts, lanes, is_kept) = (&mut self.sequence.drafts, &mut self.sequence.lanes, self.kept.is_some());
        let at = drafts.open.iter_mut().position(|(batch, _)| {
            if batch.members.is_empty() {
                // Each log gets the number of a joint write.
                let members = (0..).zip(&batch.parts).filter(|(_, part)| is_kept && batch.writes || !part.is_empty());
                batch.members.extend(members.map(|(core, _)| CoreId(core)));
            }
            batch.members.iter().all(|to| lanes.has_room(*to))
        })?;
        let (mut batch, mut siblings) = (drafts.open.remove(at).0, 0);
        batch.needs_votes |= self.store.entries().is_tiered();
        batch.ballot = SequenceBallot::new(1 + if batch.needs_votes { batch.members.len() as u16 } else { 0 });
        for &to in batch.members.iter().filter(|to| **to != batch.home) {
            self.mesh.expect_replies(to, batch.parts[to.index()].len());
            siblings += 1;
        }
        let bytes = bytes_of(&batch);
        if bytes > FULL_BYTES {
            self.mesh.budget().count(batch.parts[0].reservation(), bytes);
        }
        let batch = Arc::new(batch);
        lanes.send(&batch);
        batch.ballot.vote(if is_kept && batch.writes { refused() } else { 0 });
        if bytes > FREE_BYTES && self.mesh.budget().is_tight() {
            drafts.awaited = Arc::downgrade(&batch);
        } else if bytes <= FULL_BYTES && drafts.sent.len() < MOST_KEPT {
            drafts.sent.push(batch.clone());
        }
        self.metrics.record_turn(true, siblings, 0);
        Some(batch)
    }
}

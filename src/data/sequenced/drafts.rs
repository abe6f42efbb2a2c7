//! Collects the runs that the connections of a core begin in a turn. Those that need no vote share one batch, and so
//! the node's counter and the wake-ups. The others share one only if they have the same voters: a busy core must not
//! delay a run that has no key there. Unordered pipelines ask for speed instead, and share all their votes.

use std::sync::{Arc, Weak};

use gridkv_engine::disk::JointChange;
use gridkv_net::budget::{ClientBudget, FREE_BYTES};
use gridkv_net::frame::Batch;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::KeyPlacement;
use gridkv_net::sequence::{ALL_RUNS, BatchedRun, MOST_RUNS, RunTerms, SequenceBallot, SequencedBatch};

use crate::data::CoreState;

/// A batch takes no further run if it has so many bytes. One with more is not used again.
const FULL_BYTES: usize = 64 << 10;
const MOST_KEPT: usize = 8;
/// They pile up only if their runs have other voters, or while a core takes nothing from its lane.
const MOST_OPEN: usize = 32;

/// A batch that has not left.
struct BatchDraft {
    batch: SequencedBatch,
    bytes: usize,
    /// Whether it takes runs with any voters.
    is_common: bool,
    /// Whether the lane to a member is full. Runs without such a member must not wait with it.
    is_held_up: bool,
    /// The oldest rules by which its keys are named.
    layout: u64,
    /// The first shards of its writers.
    logs: Vec<u16>,
}

/// The run that a session is writing.
#[derive(Default)]
struct RunDraft {
    /// For each core: its frames, and whether one of them writes.
    parts: Vec<(Batch, bool)>,
    members: Vec<CoreId>,
    voters: Vec<CoreId>,
}

#[derive(Default)]
pub(crate) struct SequenceDrafts {
    run: RunDraft,
    /// All frames of that run, if it goes to a cluster's sequencer.
    pub(crate) remote: Batch,
    open: Vec<BatchDraft>,
    /// Batches whose buffers are used again when all members are done with them.
    sent: Vec<Arc<SequencedBatch>>,
    /// The last long one that has left while the memory for clients was tight.
    awaited: Weak<SequencedBatch>,
}

impl SequenceDrafts {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Begins a run in a node with so many `cores`, if there is room for one.
    ///
    /// A run asks for no memory: if all clients held a request and asked for its copy, none might get it. Instead, long
    /// runs go one after another while that memory is tight.
    pub(crate) fn begin_run(&mut self, budget: &ClientBudget, cores: usize) -> bool {
        let RunDraft { parts, members, .. } = &mut self.run;
        parts.resize_with(cores, Default::default);
        // A session that has panicked may have left some.
        members.drain(..).for_each(|member| parts[member.index()] = Default::default());
        if !self.remote.is_empty() {
            self.remote = Batch::new();
        }
        let has_long = || self.awaited.strong_count() > 0 || self.open.iter().any(|draft| draft.bytes > FREE_BYTES);
        self.open.len() < MOST_OPEN && !(budget.is_tight() && has_long())
    }

    /// Where that run's next frame for a core goes.
    #[inline]
    pub(crate) fn part(&mut self, to: CoreId, writes: bool) -> &mut Batch {
        let (part, has_writes) = &mut self.run.parts[to.index()];
        if part.is_empty() {
            self.run.members.push(to);
        }
        *has_writes |= writes;
        part
    }

    /// An empty batch, with the buffers of an earlier one.
    fn empty_batch(&mut self, cores: usize) -> SequencedBatch {
        let done = self.sent.iter().position(|batch| Arc::strong_count(batch) == 1);
        let done = done.and_then(|at| Arc::into_inner(self.sent.swap_remove(at)));
        let SequencedBatch { mut members, mut voters, mut runs, mut wholes, mut parts, .. } = done.unwrap_or_default();
        members.drain(..).for_each(|member| parts[member.index()].clear(2 * FULL_BYTES / cores));
        parts.resize_with(cores, Batch::new);
        voters.clear();
        runs.clear();
        wholes.clear();
        SequencedBatch { members, voters, runs, wholes, parts, ..SequencedBatch::default() }
    }

    /// The place in `open` of the batch for the run that is being written.
    fn batch_for(&mut self, terms: &RunTerms, home: CoreId, is_held_up: bool) -> usize {
        let is_common = !terms.is_ordered && !self.run.voters.is_empty();
        let fits = |BatchDraft { batch, bytes, is_common: takes_any, is_held_up: waits, .. }: &BatchDraft| {
            (*takes_any, *waits, batch.is_insistent) == (is_common, is_held_up, terms.is_insistent)
                && (is_common || batch.voters == self.run.voters)
                && batch.runs.len() < MOST_RUNS.into()
                && *bytes < FULL_BYTES
        };
        self.open.iter().rposition(fits).unwrap_or_else(|| {
            let batch =
                SequencedBatch { home, is_insistent: terms.is_insistent, ..self.empty_batch(self.run.parts.len()) };
            self.open.push(BatchDraft { batch, bytes: 0, is_common, is_held_up, layout: u64::MAX, logs: Vec::new() });
            self.open.len() - 1
        })
    }
}

impl CoreState {
    /// Adds the run that a session has written to a batch.
    pub(crate) fn add_run(&mut self, terms: &RunTerms, owners: &KeyPlacement) {
        self.show_outline();
        let (drafts, lanes) = (&mut self.sequence.drafts, &self.sequence.lanes);
        let RunDraft { parts, members, voters } = &mut drafts.run;
        let (layout, is_tight) = (self.store.together().version(), self.mesh.budget().is_tight());
        // A log holds all later replies until the others have their parts, and a subscriber's core all later messages.
        // So a busy core must not get such a part unasked.
        let is_merged = terms.is_ordered && self.messages.merges_events(self.settings.config.notify_keyspace_events);
        let is_joint =
            (is_merged || self.kept.is_some()) && members.iter().filter(|to| parts[to.index()].1).count() > 1;
        let votes = |to: &&CoreId| {
            is_joint && parts[to.index()].1 || lanes.conditions_of(**to).include(terms, layout, is_tight)
        };
        voters.clear();
        voters.extend(members.iter().filter(votes));
        voters.sort_unstable_by_key(|voter| voter.0);

        let is_held_up = !members.iter().all(|to| lanes.has_room(*to));
        let at = drafts.batch_for(terms, self.mesh.here(), is_held_up);
        let (draft, run) = (&mut drafts.open[at], &mut drafts.run);
        let (batch, keep) = (&mut draft.batch, 2 * FULL_BYTES / run.parts.len());
        batch.runs.push(BatchedRun::new(terms, &mut batch.wholes));
        (batch.writes, draft.layout) = (batch.writes || terms.firm > 0, draft.layout.min(layout));
        if is_merged && is_joint && batch.merging_cores.is_empty() {
            batch.merging_cores = self.messages.merging_cores();
        }
        for &voter in &run.voters {
            if let Err(place) = batch.voters.binary_search_by_key(&voter.0, |known| known.0) {
                batch.voters.insert(place, voter);
            }
        }
        for to in run.members.drain(..) {
            let ((frames, writes), part) = (&mut run.parts[to.index()], &mut batch.parts[to.index()]);
            if std::mem::take(writes) && is_joint && !batch.writers.contains(&to) {
                batch.writers.push(to);
                draft.logs.extend(self.kept.is_some().then(|| owners.first_shard(to).0));
            }
            draft.bytes += frames.bytes().len();
            if part.is_empty() {
                batch.members.push(to);
                std::mem::swap(part, frames);
            } else {
                part.append(frames);
            }
            frames.clear(keep);
        }
    }

    /// Sends the next draft whose lanes have room, and votes for it.
    pub(crate) fn send_draft(&mut self) -> Option<Arc<SequencedBatch>> {
        let (drafts, lanes) = (&mut self.sequence.drafts, &mut self.sequence.lanes);
        let at = drafts.open.iter_mut().position(|draft| {
            draft.is_held_up = !draft.batch.members.iter().all(|to| lanes.has_room(*to));
            !draft.is_held_up
        })?;
        let (BatchDraft { mut batch, bytes, layout, logs, .. }, mut siblings) = (drafts.open.remove(at), 0);
        batch.ballot = SequenceBallot::new(1 + batch.voters.len() as u16);
        batch.joint = (!logs.is_empty()).then(|| JointChange::new(logs.into_iter()));
        let may_share = batch.writes && self.settings.config.cluster.is_some();
        batch.keeps_alone = may_share && self.flushes.begin(batch.members.len());
        for &to in batch.members.iter().filter(|to| **to != batch.home) {
            self.mesh.expect_replies(to, batch.parts[to.index()].len());
            siblings += 1;
        }
        if bytes > FULL_BYTES {
            self.mesh.budget().count(batch.parts[batch.members[0].index()].reservation(), bytes);
        }
        let batch = Arc::new(batch);
        let is_sound = lanes.send(&batch, layout) && batch.keeps_alone == may_share;
        batch.ballot.vote(if is_sound { 0 } else { ALL_RUNS });
        if bytes > FREE_BYTES && self.mesh.budget().is_tight() {
            drafts.awaited = Arc::downgrade(&batch);
        } else if bytes <= FULL_BYTES && drafts.sent.len() < MOST_KEPT {
            drafts.sent.push(batch.clone());
        }
        self.metrics.record_turn(true, siblings, 0);
        Some(batch)
    }
}

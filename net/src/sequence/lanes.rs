//! Carries the parts of sequenced commands to their cores.
//!
//! They have lanes of their own, because a core must always take them, while it may leave other requests in the
//! [mesh](crate::mesh). Their replies take the mesh.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use gridkv_engine::Millis;
use gridkv_engine::disk::JointChange;
use rtrb::{Consumer, Producer, RingBuffer};

use super::{BatchedRun, SequenceBallot, SequenceBell, Sequencer, VoteConditions};
use crate::frame::Batch;
use crate::mesh::{CoreId, LANE_BATCHES};
use crate::signal::Signal;

/// Runs that a core's connections have begun in one turn.
#[derive(Debug, Default)]
pub struct SequencedBatch {
    /// The sender has a vote, which it gives when all members have the batch.
    pub ballot: SequenceBallot,
    /// The sender.
    pub home: CoreId,
    /// Whether any of its runs writes.
    pub writes: bool,
    /// As [`RunTerms::is_insistent`](super::RunTerms::is_insistent).
    pub is_insistent: bool,
    /// Whether it keeps the node from sharing its shards, until each member has run its part.
    pub keeps_alone: bool,
    /// The cores that get it.
    pub members: Vec<CoreId>,
    /// The members that have a vote, too, in their order.
    pub voters: Vec<CoreId>,
    /// The members whose parts wait for each other: in their logs, or as keyspace notifications.
    pub writers: Vec<CoreId>,
    /// The change in those logs.
    pub joint: Option<Arc<JointChange>>,
    /// The cores that merge those notifications, each as two bytes.
    pub merging_cores: Vec<u8>,
    /// In the order of their frames.
    pub runs: Vec<BatchedRun>,
    /// See [`BatchedRun::wholes`].
    pub wholes: Vec<Range<u32>>,
    /// For each core of the node.
    pub parts: Vec<Batch>,
}

#[derive(Debug)]
struct MemberLane {
    ring: Producer<Arc<SequencedBatch>>,
    bell: Arc<SequenceBell>,
    signal: Arc<Signal>,
}

/// One core's lanes to and from all cores, also itself.
pub struct SequenceLanes {
    /// The node's counter.
    pub sequencer: Sequencer,
    /// The bell of this core.
    pub bell: Arc<SequenceBell>,
    /// Wake-ups that it has caused; its owner takes them.
    pub wakes: u32,
    clock: Arc<dyn Fn() -> Millis + Send + Sync>,
    outgoing: Vec<MemberLane>,
    incoming: Vec<Consumer<Arc<SequencedBatch>>>,
}

impl std::fmt::Debug for SequenceLanes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SequenceLanes").field("bell", &self.bell).finish_non_exhaustive()
    }
}

impl SequenceLanes {
    /// The lanes of the cores that have these signals, in their order. The `clock` gives unix milliseconds.
    pub fn build(signals: &[Arc<Signal>], clock: impl Fn() -> Millis + Send + Sync + 'static) -> Vec<SequenceLanes> {
        let (sequencer, clock) = (Sequencer::default(), Arc::new(clock));
        let end = |_| {
            let (bell, outgoing, incoming) = Default::default();
            SequenceLanes { sequencer: sequencer.clone(), bell, wakes: 0, clock: clock.clone(), outgoing, incoming }
        };
        let mut ends = Vec::from_iter(signals.iter().map(end));
        for from in 0..ends.len() {
            for (to, signal) in signals.iter().cloned().enumerate() {
                let ((ring, exit), bell) = (RingBuffer::new(LANE_BATCHES), ends[to].bell.clone());
                ends[from].outgoing.push(MemberLane { ring, bell, signal });
                ends[to].incoming.push(exit);
            }
        }
        ends
    }

    /// Whether a batch for that core would be taken.
    pub fn has_room(&self, to: CoreId) -> bool {
        !self.outgoing[to.index()].ring.is_full()
    }

    /// What a core wants to vote on.
    #[inline]
    pub fn conditions_of(&self, core: CoreId) -> &VoteConditions {
        &self.outgoing[core.index()].bell.conditions
    }

    /// Gives a batch to its members, which have room. Then vote, and [announce](SequenceLanes::announce) it. Returns
    /// false if a member without a vote has begun to guard against keys of this `layout`: then refuse all runs.
    #[must_use]
    pub fn send(&mut self, batch: &Arc<SequencedBatch>, layout: u64) -> bool {
        for to in &batch.members {
            self.outgoing[to.index()].ring.push(batch.clone()).expect("room was seen, and there is one producer");
        }
        let is_unasked = |to: &CoreId| self.conditions_of(*to).guards_against(layout) && !batch.voters.contains(to);
        fence(Ordering::SeqCst);
        !batch.writes || !batch.members.iter().any(is_unasked)
    }

    /// Has the members of a batch look at it, or its voters while it lacks votes.
    pub fn announce(&mut self, batch: &SequencedBatch) {
        if self.number(batch).is_none() {
            batch.voters.iter().for_each(|to| self.outgoing[to.index()].bell.ring());
            self.wake(&batch.voters);
        }
    }

    /// The number of a batch; `None` while votes are missing.
    pub fn number(&mut self, batch: &SequencedBatch) -> Option<u64> {
        let mut has_rung = false;
        let number = self.sequencer.number(&batch.ballot, || {
            batch.members.iter().for_each(|to| self.outgoing[to.index()].bell.ring());
            has_rung = true;
            (self.clock)()
        });
        if has_rung {
            self.wake(&batch.members);
        }
        number
    }

    fn wake(&mut self, cores: &[CoreId]) {
        for to in cores.iter().map(|to| &self.outgoing[to.index()]) {
            self.wakes += u32::from(!Arc::ptr_eq(&to.bell, &self.bell) && to.signal.wake());
        }
    }

    /// Takes all batches that have come before this call.
    pub fn take(&mut self, mut each: impl FnMut(Arc<SequencedBatch>)) {
        for ring in self.incoming.iter_mut().filter(|ring| !ring.is_empty()) {
            ring.read_chunk(ring.slots()).expect("only this end takes batches out").into_iter().for_each(&mut each);
        }
    }
}

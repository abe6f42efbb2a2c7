//! Carries the parts of sequenced commands to their cores.
//!
//! They have lanes of their own, because a core must always take them, while it may leave other requests in the
//! [mesh](crate::mesh). Their replies take the mesh.

use std::sync::Arc;

use gridkv_engine::Millis;
use rtrb::{Consumer, Producer, RingBuffer};

use super::{SequenceBallot, SequenceBell, Sequencer};
use crate::frame::Batch;
use crate::mesh::{CoreId, LANE_BATCHES};
use crate::signal::Signal;

/// The runs that a core's connections have begun in one turn. Either all read, or all write.
#[derive(Debug)]
pub struct SequencedBatch {
    /// The sender has a vote, which it gives when all members have the batch.
    pub ballot: SequenceBallot,
    /// The sender.
    pub home: CoreId,
    /// Whether its commands write.
    pub writes: bool,
    /// Whether each member has a vote, too.
    pub needs_votes: bool,
    /// The cores that get it.
    pub members: Vec<CoreId>,
    /// For each core of the node. The `aux` of a frame is the number of its run.
    pub parts: Vec<Batch>,
}

#[derive(Debug)]
struct MemberLane {
    ring: Producer<Arc<SequencedBatch>>,
    bell: Arc<SequenceBell>,
    signal: Arc<Signal>,
}

/// One core's lanes to and from all cores, also itself.
#[derive(Debug)]
pub struct SequenceLanes {
    /// The node's counter.
    pub sequencer: Sequencer,
    /// The bell of this core.
    pub bell: Arc<SequenceBell>,
    /// Wake-ups that it has caused; its owner takes them.
    pub wakes: u32,
    clock: fn() -> Millis,
    outgoing: Vec<MemberLane>,
    incoming: Vec<Consumer<Arc<SequencedBatch>>>,
}

impl SequenceLanes {
    /// The lanes of the cores that have these signals, in their order. The `clock` gives unix milliseconds.
    pub fn build(signals: &[Arc<Signal>], clock: fn() -> Millis) -> Vec<SequenceLanes> {
        let sequencer = Sequencer::default();
        let end = |_| {
            let (bell, outgoing, incoming) = Default::default();
            SequenceLanes { sequencer: sequencer.clone(), bell, wakes: 0, clock, outgoing, incoming }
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

    /// Gives a batch to its members, which have room. Then vote, and [announce](SequenceLanes::announce) it.
    pub fn send(&mut self, batch: &Arc<SequencedBatch>) {
        for to in &batch.members {
            self.outgoing[to.index()].ring.push(batch.clone()).expect("room was seen, and there is one producer");
        }
    }

    /// Has the members of a batch look at it.
    pub fn announce(&mut self, batch: &SequencedBatch) {
        if self.number(batch).is_none() {
            batch.members.iter().for_each(|to| self.outgoing[to.index()].bell.ring());
            self.wake(batch);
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
            self.wake(batch);
        }
        number
    }

    fn wake(&mut self, batch: &SequencedBatch) {
        for to in batch.members.iter().map(|to| &self.outgoing[to.index()]) {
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

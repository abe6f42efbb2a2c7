//! Questions that wait for the disk, while their core goes on.
//!
//! ```text
//!   Read, Fetch, Stream of a peer ─┬─ values are only on disk ─▶ the store has them read ─▶ asked again
//!   a read of this core's own copy ┘
//!   Write of a peer ──────────────── the disk is behind ───────▶ it has caught up ────────▶ asked again
//! ```
//!
//! For the protocols this is a message that took longer, so they need no order here. A question is checked anew when
//! it is asked again. Reads beyond a bound of bytes wait for their turn. A question for which there is no room at all
//! is dropped like a lost message.
//!
//! Not here: files and reads (the engine), and requests on a core that shares no shard (the driver).

use std::collections::{BTreeMap, VecDeque};

use gridkv_engine::Millis;
use gridkv_engine::cold::AwaitedValues;
use gridkv_engine::store::Store;
use rkyv::util::AlignedVec;

use crate::ids::NodeNo;
use crate::leaderless::wire::Message;

/// Marks the tickets under which the machines of a core have values read. The driver's own are lower.
pub const CLUSTER_TICKET: u64 = 1 << 63;

/// Most questions that wait, and most bytes of them and their values.
const MOST_WAITING: usize = 16 << 10;
const MOST_BYTES: usize = 32 << 20;
/// Most reads that wait for their turn. Each holds a key.
const MOST_UNASKED: usize = 1024;
/// A write that has waited so long is dropped. Its sender has repeated it since, or given up.
const WRITE_MS: Millis = 1000;

/// Who waits.
#[derive(Debug)]
pub(crate) enum DiskWaiter {
    /// A peer, with its message.
    Peer(NodeNo, AlignedVec),
    /// An operation of this core's coordinator.
    Operation(u64),
}

impl DiskWaiter {
    pub(crate) fn peer(from: NodeNo, message: &Message<'_>) -> DiskWaiter {
        DiskWaiter::Peer(from, message.to_aligned())
    }
}

#[derive(Debug)]
struct ColdQuestion {
    waiter: DiskWaiter,
    /// Values that have not arrived.
    missing: usize,
    bytes: usize,
}

/// The waiting questions of one core, by ticket.
#[derive(Debug, Default)]
pub(crate) struct ColdQuestions {
    reads: BTreeMap<u64, ColdQuestion>,
    /// With the time of their arrival.
    writes: BTreeMap<(Millis, u64), ColdQuestion>,
    /// Reads for whose values there is no room yet.
    unasked: VecDeque<DiskWaiter>,
    bytes: usize,
    /// Of those, the bytes of `reads`.
    read_bytes: usize,
    last: u64,
}

impl ColdQuestions {
    /// A new ticket, if one more question may wait.
    pub(crate) fn ticket(&mut self) -> Option<u64> {
        self.last += 1;
        self.has_room().then_some(CLUSTER_TICKET | self.last)
    }

    fn has_room(&self) -> bool {
        self.reads.len() + self.writes.len() < MOST_WAITING && self.bytes < MOST_BYTES
    }

    /// Keeps a read that got no ticket.
    pub(crate) fn keep_unasked(&mut self, waiter: DiskWaiter) {
        if self.unasked.len() < MOST_UNASKED {
            self.unasked.push_back(waiter);
        }
    }

    /// The next of these, if it gets a ticket now.
    pub(crate) fn next_unasked(&mut self) -> Option<DiskWaiter> {
        self.has_room().then(|| self.unasked.pop_front())?
    }

    fn count(&mut self, waiter: DiskWaiter, awaited: AwaitedValues) -> ColdQuestion {
        let bytes = awaited.bytes + if let DiskWaiter::Peer(_, message) = &waiter { message.len() } else { 0 };
        self.bytes += bytes;
        ColdQuestion { waiter, missing: awaited.values, bytes }
    }

    /// Keeps a question until the values have arrived that the store reads under `ticket`.
    pub(crate) fn keep_read(&mut self, ticket: u64, waiter: DiskWaiter, awaited: AwaitedValues) {
        let question = self.count(waiter, awaited);
        self.read_bytes += question.bytes;
        self.reads.insert(ticket, question);
    }

    /// Keeps a write until the disk has caught up.
    pub(crate) fn keep_write(&mut self, now: Millis, waiter: DiskWaiter) {
        if let Some(ticket) = self.ticket() {
            let question = self.count(waiter, AwaitedValues::default());
            self.writes.insert((now, ticket), question);
        }
    }

    /// A value has arrived. Returns who waits for it, if it was the last one.
    pub(crate) fn on_value(&mut self, ticket: u64) -> Option<DiskWaiter> {
        let missing = &mut self.reads.get_mut(&ticket)?.missing;
        *missing -= 1;
        let question = (*missing == 0).then(|| self.reads.remove(&ticket))??;
        self.bytes -= question.bytes;
        self.read_bytes -= question.bytes;
        Some(question.waiter)
    }

    pub(crate) fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The next write that may be stored now.
    pub(crate) fn next_write(&mut self, now: Millis, store: &mut Store) -> Option<DiskWaiter> {
        while !store.is_disk_behind() {
            let ((came, _), question) = self.writes.pop_first()?;
            self.bytes -= question.bytes;
            if now < came + WRITE_MS {
                return Some(question.waiter);
            }
        }
        None
    }
}

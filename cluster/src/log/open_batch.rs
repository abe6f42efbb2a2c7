//! What a core of the sequencer keeps of the requests that it has admitted, and of the batch that it has run.
//!
//! The shards that a batch has used are *held* until its verdict: their changes are in no record, and may be undone. A
//! held shard runs no other request. A shard that was only read is held, too, and gets an empty part: the batch must
//! not outlast what it has seen there.
//!
//! Not here: admitting (`admission`), and running and sealing a batch (`shards/batches`).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::wire::Demand;
use crate::era::letters::SequencedRequest;
use crate::ids::NodeNo;

/// The shards that requests have read or changed.
#[derive(Clone, Debug, Default)]
pub struct UsedShards {
    list: Vec<ShardId>,
    /// By the number of the shard.
    is_listed: Vec<bool>,
}

impl UsedShards {
    /// Call it before a request looks at a key of this shard.
    #[inline]
    pub fn add(&mut self, shard: ShardId) {
        if self.is_listed.len() <= shard.index() {
            self.is_listed.resize(shard.index() + 1, false);
        }
        if !std::mem::replace(&mut self.is_listed[shard.index()], true) {
            self.list.push(shard);
        }
    }

    #[inline(always)]
    pub(super) fn has(&self, shard: ShardId) -> bool {
        self.is_listed.get(shard.index()).is_some_and(|is_listed| *is_listed)
    }

    pub(super) fn all(&self) -> &[ShardId] {
        &self.list
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<ShardId> {
        self.list.pop().inspect(|shard| self.is_listed[shard.index()] = false)
    }

    /// Keeps only those for which `keeps` says so.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(ShardId) -> bool) {
        self.list.retain(|shard| {
            self.is_listed[shard.index()] = keeps(*shard);
            self.is_listed[shard.index()]
        });
    }
}

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenBatch {
    pub(super) held: UsedShards,
    /// The requests of which the lead has not been told.
    pub(super) admitted: Vec<SequencedRequest>,
    /// The bytes of all admitted requests that have no record yet.
    pub(super) admitted_bytes: usize,
    /// The shards whose requests wait until those are fewer.
    pub(super) waiting: UsedShards,
    /// Until when requests wait for the next era.
    pub(super) awaits_era_until: Millis,
}

/// A request that waits for the verdict on its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdmittedRequest {
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) demand: Demand,
    pub(super) era: u64,
    pub(super) bytes: usize,
}

/// Those of a primary, oldest first. They get their records in that order.
pub(super) type AdmittedRequests = VecDeque<AdmittedRequest>;

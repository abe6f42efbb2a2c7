//! What a core with primaries keeps of the requests that it has admitted, and of the batch that it has run.
//!
//! The shards that a batch has used are *held* until its verdict: their changes are in no record, and may be undone. A
//! held shard runs no other request. A shard that was only read is held, too, and gets an empty part: the batch must
//! not outlast what it has seen there.
//!
//! Not here: admitting (`admission`), and running and sealing a batch (`shards/batches`).

use std::collections::VecDeque;
use std::sync::Arc;

use gridkv_engine::Millis;

use super::used_shards::UsedShards;
use super::wire::Demand;
use crate::generation::pieces::SequencedRequest;
use crate::ids::NodeNo;

#[derive(Clone, Debug, Default)]
pub(super) struct OpenBatch {
    pub(super) held: UsedShards,
    /// The requests of which the lead has not been told.
    pub(super) admitted: Vec<SequencedRequest>,
    /// The bytes of all admitted requests that have no record yet.
    pub(super) admitted_bytes: usize,
    /// The shards whose requests wait until those are fewer.
    pub(super) waiting: UsedShards,
    /// Until when requests wait for the next generation.
    pub(super) awaits_generation_until: Millis,
}

/// A request that waits for the verdict on its batch.
#[derive(Clone, Debug)]
pub(super) struct AdmittedRequest {
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) demand: Demand,
    pub(super) generation: u64,
    pub(super) bytes: usize,
    /// The request itself, if its reply goes to another node.
    pub(super) pieces: Option<Arc<[u8]>>,
}

/// Those of a primary, oldest first. They get their records in that order.
pub(super) type AdmittedRequests = VecDeque<AdmittedRequest>;

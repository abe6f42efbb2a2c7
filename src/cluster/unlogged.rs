//! What a core must not tell its cluster before its log has it.
//!
//! - **Answers to peers** wait at the [`Gate`], like replies to clients.
//! - **That a shard is complete** waits for a sync, at every `fsync`. The former holder drops the shard after this
//!   report, so a power failure here would lose data of any age.

use std::collections::VecDeque;

use gridkv_cluster::outbox::Send;
use gridkv_engine::disk::Log;
use gridkv_engine::hash::ShardId;

use crate::data::gate::{Gate, GatedQueue};

/// From this many bytes of waiting answers on, further ones are lost. Their askers ask again.
const MOST_BYTES: usize = 64 << 20;

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Unlogged {
    answers: GatedQueue<(Send, Vec<u8>)>,
    bytes: usize,
    /// Complete shards with their epochs, each with the position of the log behind its last entry.
    filled: VecDeque<(u64, (ShardId, u64))>,
}

impl Unlogged {
    /// Keeps an answer until the gate lets the present output pass.
    pub(crate) fn keep_answer(&mut self, gate: &Gate, send: Send, bytes: &[u8]) {
        if self.bytes < MOST_BYTES {
            self.bytes += bytes.len();
            self.answers.push((send, bytes.to_vec()));
            self.answers.seal(gate.position());
        }
    }

    /// The next answer that may leave.
    #[inline]
    pub(crate) fn next_answer(&mut self, gate: &Gate) -> Option<(Send, Vec<u8>)> {
        self.answers.pop(gate).inspect(|(_, bytes)| self.bytes -= bytes.len())
    }

    /// Takes shards that became complete, whose entries `log` must have got. Returns those that are on disk.
    pub(crate) fn synced(&mut self, log: &mut Log, filled: Vec<(ShardId, u64)>) -> Vec<(ShardId, u64)> {
        self.filled.extend(filled.into_iter().map(|shard| (log.written(), shard)));
        let on_disk = log.synced();
        let count = self.filled.partition_point(|(position, _)| *position <= on_disk);
        if count < self.filled.len() {
            log.sync();
        }
        self.filled.drain(..count).map(|(_, shard)| shard).collect()
    }
}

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

/// The default of [`Unlogged::most_bytes`].
const MOST_BYTES: usize = 64 << 20;

#[derive(Debug)]
pub(crate) struct Unlogged {
    answers: GatedQueue<(Send, Vec<u8>)>,
    bytes: usize,
    /// From this many bytes of waiting answers on, further ones are lost. Their askers ask again.
    most_bytes: usize,
    /// Complete shards with their epochs, each with the position of the log behind its last entry.
    filled: VecDeque<(u64, (ShardId, u64))>,
}

impl Unlogged {
    pub(crate) fn new(most_bytes: Option<usize>) -> Unlogged {
        let (answers, filled) = Default::default();
        Unlogged { answers, bytes: 0, most_bytes: most_bytes.unwrap_or(MOST_BYTES), filled }
    }

    /// Keeps an answer until the gate lets the present output pass.
    pub(crate) fn keep_answer(&mut self, gate: &Gate, send: Send, bytes: &[u8]) {
        if self.bytes < self.most_bytes {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use gridkv_engine::backend::{FILE_BACKEND, Registry};
    use gridkv_engine::disk::DataDirectory;
    use gridkv_engine::hlc::Hlc;
    use gridkv_engine::store::{Store, StoreConfig};

    use super::*;
    use crate::scratch::Scratch;

    #[test]
    fn a_shard_is_reported_when_its_entries_are_synced() {
        let (dir, config) = (Scratch::new("unlogged"), StoreConfig::default());
        let place = Arc::new(DataDirectory::open(&dir, config.keyspace.shards, None, 1).unwrap());
        let mut store = Store::new(config.clone(), Registry::default().make(FILE_BACKEND, &config.backend()).unwrap());
        let (wake, woken) = flume::unbounded();
        let (mut log, _) = Log::open(&place, &mut store, move || _ = wake.send(())).unwrap();
        log.append(&mut vec![0; 100], Hlc::ZERO);
        log.wait_for_appends();
        let mut unlogged = Unlogged::new(None);
        assert_eq!(unlogged.synced(&mut log, vec![(ShardId(3), 9)]), []);
        while log.synced() < log.written() {
            woken.recv_timeout(Duration::from_secs(30)).expect("a sync was asked for");
        }
        assert_eq!(unlogged.synced(&mut log, Vec::new()), [(ShardId(3), 9)]);
    }
}

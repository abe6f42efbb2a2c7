//! The counters of a store: its keys and its memory now, and what it has done since the start.
//!
//! Not here: the counters of each shard, which these sum up (`entries/books.rs`).

use super::{KeyCount, Store};
use crate::database::Database;

/// Counters of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Readable keys, including expired ones that were not noticed yet.
    pub keys: u64,
    /// Of these, keys with an expiry.
    pub expiring: u64,
    /// Both numbers for each of the databases 0 to 15.
    pub databases: [KeyCount; Database::COUNT],
    /// Tombstones held.
    pub tombstones: u64,
    /// Bytes in use by tombstones.
    pub tombstone_bytes: u64,
    /// Bytes in use: entries and tables.
    pub memory_bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Entries that expired.
    pub expired: u64,
    /// Entries evicted to make room.
    pub evicted: u64,
    /// Writes, deletes included, since the start.
    pub writes: u64,
    /// Writes refused by the memory limit or by a full disk.
    pub refused: u64,
    /// Of these, the writes refused by a full disk.
    pub refused_by_disk: u64,
}

impl Store {
    /// Number of keys, including expired ones that were not noticed yet.
    pub fn len(&self) -> u64 {
        self.entries.all_books().iter().map(|shard| shard.live).sum::<u64>() - u64::from(self.reads.doomed.is_some())
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets hits, misses, expired, evicted, writes and refused to zero, and forgets the hot keys.
    pub fn reset_stats(&mut self) {
        (self.writes, self.expired) = (0, 0);
        self.budget.reset_counts();
        (self.reads.hits, self.reads.misses) = (0, 0);
        self.heat.forget();
        self.heat.take_reads_in_place();
    }

    /// Counts reads of clients that were answered with the help of other replicas.
    pub fn count_reads(&mut self, hits: u64, misses: u64) {
        self.reads.hits += hits;
        self.reads.misses += misses;
    }

    /// A number that changes with each read and write, also with one that another node has run.
    pub(super) fn activity(&self) -> u64 {
        self.entries.last_hlc().0.wrapping_add(self.reads.hits + self.reads.misses + self.writes)
    }

    /// Returns hits and misses since the last call, and resets them.
    pub fn take_reads(&mut self) -> (u64, u64) {
        (std::mem::take(&mut self.reads.hits), std::mem::take(&mut self.reads.misses))
    }

    /// Counters and sizes now.
    pub fn stats(&self) -> StoreStats {
        let counts = self.budget.counts();
        StoreStats {
            keys: self.len(),
            expiring: self.entries.all_books().iter().map(|s| s.expiring).sum(),
            databases: self.counts(),
            tombstones: self.entries.all_books().iter().map(|s| s.graves.count).sum(),
            tombstone_bytes: self.entries.all_books().iter().map(|s| s.graves.bytes).sum(),
            memory_bytes: self.memory_bytes() as u64,
            hits: self.reads.hits,
            misses: self.reads.misses,
            expired: self.expired,
            evicted: counts.evicted,
            writes: self.writes,
            refused: counts.refused,
            refused_by_disk: counts.refused_by_disk,
        }
    }

    /// Checks the books of each shard by walking everything. For tests and the simulator.
    ///
    /// # Panics
    /// If they are wrong.
    pub fn invariants(&mut self) {
        self.reads.doomed = None;
        self.entries.check_books(self.expiry.half_swept());
    }
}

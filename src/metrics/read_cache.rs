//! The statistics of the read caches in an application's threads.

use super::NodeMetrics;

/// What the [read cache](crate::Builder::read_cache) has done and holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadCacheStats {
    /// Reads that a thread has answered itself. They also count as commands, and as hits or misses of the store.
    pub hits: u64,
    /// Reads that looked into the cache and then went to a core.
    pub misses: u64,
    /// Bytes in use by all threads and the change counters. Core 0 reports those of the whole node.
    pub bytes: u64,
    /// The limit for `bytes`; 0 if the cache is turned off.
    pub limit_bytes: u64,
}

impl NodeMetrics {
    /// The read caches of all threads together.
    pub fn read_cache(&self) -> ReadCacheStats {
        self.total().read_cache
    }
}

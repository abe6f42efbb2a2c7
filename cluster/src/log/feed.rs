//! What the change feed may read of a shard's log. Two logs with one position have the same records up to it, so a
//! reader can continue at any replica.
//!
//! On a primary these records include the tail. The reply to a linearizable read waits for its commit.
//!
//! Not here: cursors, and what a reader gets (the crate `gridkv`).

use crate::ids::LogPosition;

/// The kept records that a store shows of one shard.
pub trait ShardRecords {
    /// The last one.
    fn last(&self) -> LogPosition;

    /// The term of one of them, or of the record that was trimmed last.
    fn term_at(&self, index: u64) -> Option<u64>;

    /// The [changes](gridkv_engine::journal) of one of them.
    fn changes(&self, index: u64) -> Option<&[u8]>;
}

//! What the change feed may read of a shard's log. Two logs with one position have the same records up to it, so a
//! reader can continue at any replica.
//!
//! Not here: cursors, and what a reader gets (the crate `gridkv`).

use crate::ids::LogPosition;

/// The backlog of one copy of a shard.
pub trait CommittedRecords {
    /// The last committed record that the store shows.
    fn last_shown(&self) -> LogPosition;

    /// The term of a record that is kept, committed or not, or of the one that was trimmed last.
    fn term_at(&self, index: u64) -> Option<u64>;

    /// The [changes](gridkv_engine::journal) of a committed record that is kept.
    fn changes(&self, index: u64) -> Option<&[u8]>;
}

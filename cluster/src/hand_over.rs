//! The words of a planned change of primaries, in which each primary first ends its open work.
//!
//! ```text
//!   leader ── HandOverOrder, repeated ──▶ all cores of all nodes: requests of these shards get more time
//!                                         their primaries: run nothing more, commit, answer
//!          ◀─ HandOverReport ──────────── those that are through
//!   leader ── the change ──▶ the map
//! ```
//!
//! A long reply, a keyspace event and the entry that wakes a reader exist only at the primary. No rule of safety
//! depends on a hand-over: if one of its waits runs out, the change is a failover.
//!
//! Not here: the leader's part (`control/hand_over.rs`), and a core's (`log/shards/hand_over.rs`).

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeNo;

/// A shard whose term a planned change will end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct EndingTerm {
    /// The shard.
    pub shard: u16,
    /// Its present term.
    pub term: u64,
    /// The primary of its next term.
    pub successor: NodeNo,
}

/// Tells all nodes that these terms are about to end. It holds for a second, unless it is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HandOverOrder {
    /// When the leader has sent it, by its own monotonic clock.
    pub sent: u64,
    /// Ascending by shard.
    pub terms: Vec<EndingTerm>,
}

/// The answer of a primary's core to a [`HandOverOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct HandOverReport {
    /// As in the last order that the core has got.
    pub sent: u64,
    /// The shards that have no open work. They begin none while that order holds.
    pub shards: Vec<u16>,
}

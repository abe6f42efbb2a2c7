//! What a read and its table keep about the chain of its reader.
//!
//! Not here: the rules of those chains (`read_order`).

use std::collections::BTreeMap;

use gridkv_engine::hash::ShardId;

use crate::ids::LogPosition;

/// The place of a read in its chain.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChainLink {
    /// The reader, if `is_linked`.
    pub(super) reader: u64,
    /// The id of the reader's next read; 0 if there is none.
    pub(super) next: u64,
    /// The position that the earlier reads have shown, once they have ended.
    pub(super) floor: LogPosition,
    pub(super) is_linked: bool,
    pub(super) awaits_earlier: bool,
    /// The index knows of this read, and of all older ones of its shard.
    pub(super) is_indexed: bool,
    pub(super) parked: ParkedReply,
}

/// The result of a read that has waited for earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ParkedReply {
    #[default]
    None,
    Kept,
    Dropped,
}

/// By shard and reader, the id of each indexed read that is the last of its chain.
pub(super) type ChainEnds = BTreeMap<(ShardId, u64), u64>;

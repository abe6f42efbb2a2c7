//! What a copy is worth that an earlier incarnation of its node has left.
//!
//! | worth | its last incarnation | in a promotion |
//! |---|---|---|
//! | intact | stopped cleanly, or synced before each answer | counts |
//! | torn | synced before each answer, and the end of its file is unreadable | counts if all replicas have answered |
//! | short | may have lost its end, or is not the last one of the map | offers its log, and never counts |
//!
//! Not here: when the worth changes (`returning`).

use crate::ids::{LogPosition, NodeNo};

/// Best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum CopyWorth {
    #[default]
    Current = 0,
    Intact = 1,
    Torn = 2,
    Short = 3,
}

impl CopyWorth {
    /// The worth in two bits of a note or a message.
    pub(super) fn from_bits(bits: u8) -> CopyWorth {
        [CopyWorth::Current, CopyWorth::Intact, CopyWorth::Torn, CopyWorth::Short][usize::from(bits & 3)]
    }
}

/// A copy that is not current.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReturnedCopy {
    pub(super) worth: CopyWorth,
    /// The incarnation that has left it.
    pub(super) incarnation: NodeNo,
    /// The shard epoch in which this incarnation has got it.
    pub(super) epoch: u64,
    /// The last record that is known to be committed, and the last one that is only treated so.
    pub(super) sure: LogPosition,
    pub(super) shown: u64,
}

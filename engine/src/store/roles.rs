//! The part that a store plays for a shard, and why a key was removed: the words of recording and of the change feed.

#[cfg(doc)]
use super::Store;

/// The part that a store plays for a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardRole {
    /// The shard has no replicated log.
    #[default]
    Unlogged,
    /// The store decides what changes, and records it.
    Open,
    /// Only [`Store::replay`] changes the shard. Expiry and eviction leave it alone.
    Closed,
}

/// Why a key was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RemovalCause {
    /// A command has deleted it.
    Deleted = 0,
    /// Its time was over.
    Expired = 1,
    /// Memory was needed.
    Evicted = 2,
}

impl RemovalCause {
    /// The cause in the bytes of a `Remove`.
    pub fn of(change: &[u8]) -> RemovalCause {
        match change.get(1) {
            Some(1) => RemovalCause::Expired,
            Some(2) => RemovalCause::Evicted,
            _ => RemovalCause::Deleted,
        }
    }

    /// Writes it into the bytes of a change. `Deleted` leaves any change as it is.
    pub(super) fn mark(self, change: &mut [u8]) {
        change[1] |= self as u8;
    }
}

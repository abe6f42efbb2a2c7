//! Decides what a core may still do as its disk fills up. Pure.
//!
//! ```text
//!   256 MiB or more                      everything
//!   less, or the log finds no space      reads, deletes, expiry, and a snapshot that fits twice
//!   none, and the log's own is used up   reads; FLUSHALL, which takes a few bytes and makes the snapshot fit
//! ```
//!
//! A change is refused before it is made, because a change that the log cannot take holds up all replies of its core.
//! Not here: the space that a node holds for these cases ([`gridkv_engine::disk`]).

/// Writes are refused when fewer bytes are left. This is enough for a second's writes and the end of a snapshot.
pub(crate) const LEAST_SPACE: u64 = 256 << 20;
/// A snapshot may use those bytes if it fits twice, with this much to spare.
const SNAPSHOT_MARGIN: u64 = 4 << 20;
/// With fewer free bytes a start keeps all values of its logs in memory, and writes no cold files.
pub(crate) const LEAST_FOR_COLD_FILES: u64 = 64 << 20;

/// What a core knows about the space on its disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceLeft {
    /// Free for any program.
    pub(crate) free: u64,
    /// Held by the node for a start or a snapshot.
    pub(crate) reserved: u64,
    /// Held by this core for its log.
    pub(crate) of_log: u64,
    /// The log or a cold file got no more, whatever `free` says: a quota does not show there.
    pub(crate) is_short: bool,
    /// The cores that share the disk. They hold about the same, and take their snapshots at the same time.
    pub(crate) cores: u64,
}

impl SpaceLeft {
    /// Whether writes are refused.
    pub(crate) fn is_low(self) -> bool {
        self.is_short || self.free.saturating_add(self.reserved + self.of_log * self.cores) < LEAST_SPACE
    }

    /// Whether there is room for a snapshot with so many bytes still to write.
    pub(crate) fn fits_snapshot(self, bytes: u64) -> bool {
        !self.is_low() || self.free.saturating_add(self.reserved) >= SNAPSHOT_MARGIN + 2 * self.cores * bytes
    }

    /// How many bytes removals may add to the log. They leave enough for the snapshot of an empty store.
    pub(crate) fn for_removals(self) -> u64 {
        match (self.is_low(), self.free < LEAST_SPACE) {
            (false, _) => u64::MAX,
            (true, true) => self.of_log + self.free.saturating_sub(2 * SNAPSHOT_MARGIN) / self.cores,
            (true, false) => self.of_log,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn less_and_less_is_allowed_as_the_disk_fills_up() {
        for (free, reserved, of_log, is_short, low, removals, largest_snapshot) in [
            (192, 32, 16, false, false, u64::MAX, None),
            (188, 32, 16, false, true, 106 * MB, Some(54)),
            (0, 32, 16, false, true, 16 * MB, Some(7)),
            (8, 0, 0, true, true, 0, Some(1)),
            // A quota is used up.
            (9000, 32, 3, true, true, 3 * MB, Some(2257)),
        ] {
            let space = SpaceLeft { free: free * MB, reserved: reserved * MB, of_log: of_log * MB, is_short, cores: 2 };
            let too_large = (0..10_000).find(|size| !space.fits_snapshot(size * MB));
            assert_eq!((space.is_low(), space.for_removals()), (low, removals), "{space:?}");
            assert_eq!(too_large.map(|size| size - 1), largest_snapshot, "{space:?}");
        }
    }
}

//! Decides when a core takes a snapshot: which shortens its logs, and finds the garbage in its cold files. Pure.
//!
//! ```text
//!   while clients write          logs as large as the data in memory, and at least 64 MiB;
//!                                or cold files with more garbage than values, and that much in addition
//!   when nobody writes           the same, from 4 MiB on
//! ```
//!
//! A snapshot costs about as many bytes as there are in memory. So it is taken only for as much garbage: then each byte
//! that clients write causes at most one more. Small stores would take one all the time, hence the least sizes. They do
//! not matter when a core has nothing else to do, and the node that it leaves takes little more than it needs.
//!
//! Values that go to cold files are written a second time anyway. So while clients write, logs may be longer by as
//! much as is there, up to twice the memory.
//!
//! Cold files with more garbage than values have at least one that is less than half used. It is emptied after the
//! snapshot, and the next snapshot removes it. So this comes to an end.

use std::time::{Duration, Instant};

/// No snapshot is taken for less while clients write: a core reads such a log in less than a second.
const LEAST_BUSY: u64 = 64 << 20;
/// The same for garbage in cold files. It takes the room of values, while logs are expected to take some.
const LEAST_GARBAGE: u64 = 16 << 20;
/// The same for both when nobody writes.
const LEAST_QUIET: u64 = 4 << 20;
/// Nobody writes if the log did not grow for so long.
const QUIET: Duration = Duration::from_secs(5);

/// What a core has on disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskUse {
    /// Logs that the next start has to read.
    pub(crate) logs: u64,
    /// Garbage in cold files, beyond as many bytes as their values take.
    pub(crate) garbage: u64,
    /// Data in memory, which a snapshot writes.
    pub(crate) memory: u64,
    /// Values in cold files.
    pub(crate) cold: u64,
}

impl DiskUse {
    /// Whether a snapshot is worth its cost.
    pub(crate) fn is_much(self, is_quiet: bool) -> bool {
        let (logs, garbage) = if is_quiet { (LEAST_QUIET, LEAST_QUIET) } else { (LEAST_BUSY, LEAST_GARBAGE) };
        let spared = if is_quiet { 0 } else { self.cold.min(self.memory) };
        self.logs >= (self.memory + spared).max(logs) || self.garbage >= self.memory.max(garbage)
    }
}

/// Notices when nobody writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuietWatch {
    written: u64,
    since: Instant,
}

impl QuietWatch {
    pub(crate) fn new(now: Instant) -> QuietWatch {
        QuietWatch { written: 0, since: now }
    }

    /// Takes the bytes appended to the log so far. Returns whether they have been the same for a while.
    pub(crate) fn is_quiet(&mut self, written: u64, now: Instant) -> bool {
        if written != self.written {
            *self = QuietWatch { written, since: now };
        }
        now.duration_since(self.since) >= QUIET
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn a_snapshot_is_taken_for_as_much_as_it_writes_and_for_less_by_small_stores_that_rest() {
        for (logs, garbage, memory, busy, quiet) in [
            (0, 0, 0, false, false),
            (63, 15, 8, false, true),
            (64, 0, 8, true, true),
            (0, 16, 8, true, true),
            (3, 3, 0, false, false),
            (7, 7, 8, false, false),
            (8, 0, 8, false, true),
            (0, 8, 8, false, true),
            (999, 999, 1000, false, false),
            (1000, 0, 1000, true, true),
            (0, 1000, 1000, true, true),
        ] {
            let disk = DiskUse { logs: logs * MB, garbage: garbage * MB, memory: memory * MB, cold: 0 };
            assert_eq!((disk.is_much(false), disk.is_much(true)), (busy, quiet), "{disk:?}");
        }
    }

    #[test]
    fn a_log_that_does_not_grow_is_quiet_after_a_while() {
        let start = Instant::now();
        let mut watch = QuietWatch::new(start);
        let at = |ms: u64| start + Duration::from_millis(ms);
        assert!(!watch.is_quiet(7, at(4900)));
        assert!(!watch.is_quiet(7, at(9800)));
        assert!(watch.is_quiet(7, at(9900)));
        assert!(!watch.is_quiet(8, at(10_000)));
    }

    #[test]
    fn logs_may_be_twice_the_memory_while_values_go_to_disk() {
        let disk = |logs: u64| DiskUse { logs: logs << 20, garbage: 0, memory: 100 << 20, cold: 900 << 20 };
        assert_eq!([disk(199).is_much(false), disk(200).is_much(false), disk(100).is_much(true)], [false, true, true]);
    }
}

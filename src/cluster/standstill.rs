//! Notices on each core that its process has stood still. Pure.
//!
//! The others may have given the node up meanwhile, so its copies may be old. The control plane notices the gap, too,
//! and then says that the node is cut off until the voters have answered. But the requests that have waited in the
//! sockets come first. So each core takes itself for cut off until the control plane has had its turn.

use gridkv_cluster::control::STILL_MS;
use gridkv_engine::Millis;

/// How long the control plane may take to tell.
const DOUBT_MS: Millis = 1000;

/// An idle core looks several times a second.
#[derive(Debug, Default)]
pub(super) struct StandstillWatch {
    looked_at: Option<Millis>,
    doubts_until: Millis,
}

impl StandstillWatch {
    /// Whether the core has stood still a moment ago.
    pub(super) fn look(&mut self, now: Millis) -> bool {
        if self.looked_at.replace(now).is_some_and(|last| now >= last + STILL_MS) {
            self.doubts_until = now + DOUBT_MS;
        }
        now < self.doubts_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_doubts_for_a_second_after_a_gap() {
        let mut watch = StandstillWatch::default();
        let doubts = [60_000, 62_999, 66_000, 66_999, 67_000].map(|now| watch.look(now));
        assert_eq!(doubts, [false, false, true, true, false]);
    }
}

//! When a core's part in the cluster needs its next turn, if nothing wakes the core before.
//!
//! The log names its deadlines. The leaderless mode and the changes between two modes also wait for things that have
//! none, so the core looks at intervals then.

use std::time::{Duration, Instant};

use gridkv_engine::Millis;

use super::{ClusterPart, LOOK_MS};

/// The longest time between two looks in the leaderless mode.
const IDLE_LOOK_MS: Millis = 50;

impl ClusterPart {
    /// The earlier of its own deadline and that of the core's links, which count in the same milliseconds.
    pub(crate) fn next_deadline(&self, of_links: Option<Millis>) -> Option<Instant> {
        let soonest = self.looked_at + LOOK_MS;
        let is_changing = self.paused.holds() || self.waiting_map.is_some() || self.solo_after.is_some();
        let own = match self.log() {
            _ if is_changing || !self.held_up.is_empty() => Some(soonest),
            Some(log) => log.next_deadline().map(|at| at.max(soonest)),
            None if self.requests.under_way() > 0 || self.shards.is_walking() => Some(soonest),
            None => {
                let latest = self.looked_at + IDLE_LOOK_MS;
                Some(self.shards.next_deadline(self.now()).map_or(latest, |at| at.clamp(soonest, latest)))
            }
        };
        own.into_iter().chain(of_links).min().map(|at| self.started + Duration::from_millis(at))
    }
}

//! When a solo core with values on disk may adopt a map in which it shares shards. Pure.
//!
//! On a solo core the queue of [`ColdRequests`] keeps the order of a connection's commands. On a core that shares, the
//! session does, but only for commands that began after the node had that map. So the map waits for the older ones:
//!
//! ```text
//!   map ──▶ older requests arrive from siblings ──▶ all that wait for the disk by then have run ──▶ adopted
//! ```

use gridkv_engine::Millis;

use crate::cluster::control::ControlNews;
use crate::data::cold::ColdRequests;

/// Time for the requests that are in the lanes between the cores.
const LANES_MS: Millis = 100;

/// The newest map, while it waits.
pub(crate) struct WaitingMap {
    pub(crate) news: ControlNews,
    since: Millis,
    /// The last request that must run before.
    behind: Option<u64>,
}

impl WaitingMap {
    pub(crate) fn new(now: Millis, news: ControlNews) -> WaitingMap {
        WaitingMap { news, since: now, behind: None }
    }

    /// Whether it may be adopted. `are_lanes_served`: the core does not make its siblings wait.
    pub(crate) fn is_due(&mut self, now: Millis, cold: &ColdRequests, are_lanes_served: bool) -> bool {
        if now >= self.since + LANES_MS && are_lanes_served {
            self.behind.get_or_insert(cold.last());
        }
        self.behind.is_some_and(|last| cold.has_run(last))
    }
}

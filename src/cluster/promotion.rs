//! How a node that has become the master of Sentinel clients corrects those that still take it for a replica. Pure.
//!
//! StackExchange.Redis stays connected to all nodes, and remembers their roles for a minute. A real Sentinel cures that
//! by closing all connections of the new master. Here those belong to clients at work, so the node is more careful:
//!
//! 1. It publishes a notice on which that library reads the roles again. It repeats the notice, because the library
//!    ignores it while it waits for a dead node, for 5 s by default.
//! 2. Some settings make the library deaf. Such a client loses nothing while its former master takes writes. Once a
//!    node is gone, the new master closes the library's connections that have not asked for its role.
//!
//! Not here: which node is the master, and the sending and closing (`commands/sentinel/`).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The times of the notices, in seconds after the promotion.
const NOTICES_S: [u64; 5] = [0, 1, 3, 6, 12];
/// The time in which a client that hears a notice asks for the role.
const TIME_TO_ASK: Duration = Duration::from_secs(1);

/// See the file's head.
pub(crate) struct MasterPromotion {
    at: Instant,
    notices_sent: usize,
    /// The ids of the library's connections from before the promotion that have not asked since.
    unaware: BTreeSet<u64>,
    has_lost_node: bool,
}

impl MasterPromotion {
    pub(crate) fn new(at: Instant, unaware: BTreeSet<u64>) -> MasterPromotion {
        MasterPromotion { at, notices_sent: 0, unaware, has_lost_node: false }
    }

    pub(crate) fn on_role_asked(&mut self, client: u64) {
        self.unaware.remove(&client);
    }

    /// Returns whether a notice is due, and the connections to close.
    pub(crate) fn on_look(&mut self, now: Instant, has_lost_node: bool) -> (bool, BTreeSet<u64>) {
        self.has_lost_node |= has_lost_node;
        let age = now.duration_since(self.at);
        let due = NOTICES_S.partition_point(|seconds| *seconds <= age.as_secs());
        let closes = self.has_lost_node && age >= TIME_TO_ASK;
        let closed = if closes { std::mem::take(&mut self.unaware) } else { BTreeSet::new() };
        (std::mem::replace(&mut self.notices_sent, due) < due, closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_end_and_only_a_lost_node_costs_the_unaware_their_connections() {
        for (lost_at_ms, closed_at_ms) in [(0, 1000), (20_000, 20_000)] {
            let start = Instant::now();
            let mut promotion = MasterPromotion::new(start, [1, 2].into());
            promotion.on_role_asked(1);
            for ms in (0..30_000).step_by(500) {
                let closed = BTreeSet::from_iter((ms == closed_at_ms).then_some(2));
                let expected = ([0, 1000, 3000, 6000, 12_000].contains(&ms), closed);
                assert_eq!(promotion.on_look(start + Duration::from_millis(ms), ms == lost_at_ms), expected, "{ms}");
            }
        }
    }
}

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

/// The times of the notices, in seconds after the promotion. The last two are for a frozen master: the library drops
/// its connection only if a probe times out after 20 s of silence, and each notice causes a probe.
const NOTICES_S: [u64; 7] = [0, 1, 3, 6, 12, 18, 24];
/// The time in which a client that hears a notice asks for the role.
const TIME_TO_ASK: Duration = Duration::from_secs(1);
/// The library reads the roles by itself after this time.
const KEEPS_ROLES: Duration = Duration::from_secs(60);

pub(crate) struct MasterPromotion {
    at: Instant,
    notices_sent: usize,
    /// The ids of the library's connections from before the promotion that have not asked since.
    unaware: BTreeSet<u64>,
}

impl MasterPromotion {
    pub(crate) fn new(at: Instant, unaware: BTreeSet<u64>) -> MasterPromotion {
        MasterPromotion { at, notices_sent: 0, unaware }
    }

    pub(crate) fn on_role_asked(&mut self, client: u64) {
        self.unaware.remove(&client);
    }

    /// Returns whether a notice is due, and the connections to close.
    pub(crate) fn on_look(&mut self, now: Instant, lost_node_at: Option<Instant>) -> (bool, BTreeSet<u64>) {
        let age = now.duration_since(self.at);
        let due = NOTICES_S.partition_point(|seconds| *seconds <= age.as_secs());
        // The loss may precede the promotion, because another node may have been named in between.
        let closes = lost_node_at.is_some_and(|lost| lost + KEEPS_ROLES > self.at) && age >= TIME_TO_ASK;
        let closed = if closes { std::mem::take(&mut self.unaware) } else { BTreeSet::new() };
        (std::mem::replace(&mut self.notices_sent, due) < due, closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_end_and_only_a_lost_node_costs_the_unaware_their_connections() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (lost_s, closed_s) in [(0, None), (95, Some(101)), (100, Some(101)), (120, Some(120))] {
            let mut promotion = MasterPromotion::new(at(100), [1, 2].into());
            promotion.on_role_asked(1);
            for now_s in 100..140 {
                let closed = BTreeSet::from_iter((Some(now_s) == closed_s).then_some(2));
                let expected = (NOTICES_S.contains(&(now_s - 100)), closed);
                assert_eq!(promotion.on_look(at(now_s), (lost_s <= now_s).then_some(at(lost_s))), expected, "{now_s}");
            }
        }
    }
}

//! The options of a seed with read leases.
//!
//! Most seeds have far longer leases than a real cluster. A failover, a move or a restart then fits into one.

use super::Options;
use crate::random::Random;

/// The random stream of these options.
const LEASES: u64 = 95;
/// The rates of a clock that is 10 % slow beside one that is 10 % fast, and the other way round, per 1,000.
const SLOWEST: u64 = 819;
const FASTEST: u64 = 1222;

/// What only a world with leases has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseOptions {
    /// For the nodes in turn: the rate of the clock that ends their leases, beside those that end bonds. Per 1,000.
    pub rates: Vec<u64>,
    /// Whether that clock stops in a pause. Reads that may use a lease are not judged then.
    pub stops_clocks: bool,
    /// How often the setting of a node is on after a switch, per 1,000.
    pub share: u64,
}

impl Options {
    /// The same world with leases. Clocks stop in each tenth seed.
    pub fn with_leases(mut self) -> Options {
        let r = &mut Random::new(self.seed, LEASES);
        let Some(log) = &mut self.log else { return self };
        if !self.faults.is_empty() {
            log.limits.lease_ms = *r.pick(&[80, 320, 320, 800]);
            // Safety must not rest on the pause.
            log.limits.lease_pause_ms = *r.pick(&[0, 0, 0, 1000]);
        }
        let rates = (0..5).map(|_| *r.pick(&[SLOWEST, SLOWEST, 1000, FASTEST])).collect();
        log.leases = Some(LeaseOptions { rates, stops_clocks: self.seed % 10 == 9, share: *r.pick(&[600, 900, 900]) });
        self
    }

    /// Set if its nodes use leases.
    pub fn leases(&self) -> Option<&LeaseOptions> {
        self.log.as_ref()?.leases.as_ref()
    }
}

//! Tells the copies of one order about libraries from a second order. Pure.
//!
//! A cluster client sends `FUNCTION LOAD`, `RESTORE` and `DELETE` to each primary, and fails if one refuses. Here the
//! first copy has changed all nodes already. So for a minute, each port accepts once what is done already.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

const FRESH_US: u64 = 60_000_000;
/// With more changes in a minute, the oldest are no longer fresh.
const MOST_CHANGES: usize = 4096;

/// One command at one port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortOrder {
    /// Differs from that of any other command. It stays when the command is planned again.
    pub(crate) number: u64,
    /// The core whose own port it came to.
    pub(crate) core: Option<u16>,
}

/// The recent changes that the ports of a node have had.
#[derive(Debug, Default)]
pub(crate) struct RecentOrders(Mutex<OrdersByStamp>);

#[derive(Debug, Default)]
struct OrdersByStamp {
    numbers: BTreeMap<(u64, Option<u16>), u64>,
    forgotten: u64,
}

impl RecentOrders {
    /// Whether the change with this stamp is fresh, and no other order has made or repeated it at that port.
    pub(crate) fn claim(&self, order: PortOrder, stamp: u64, now_us: u64) -> bool {
        let known = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.numbers.len() == MOST_CHANGES
            && let Some(((oldest, _), _)) = known.numbers.pop_first()
        {
            known.forgotten = oldest;
        }
        stamp > known.forgotten.max(now_us.saturating_sub(FRESH_US))
            && *known.numbers.entry((stamp, order.core)).or_insert(order.number) == order.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_claims_a_fresh_change_for_one_order() {
        let recent = RecentOrders::default();
        let claim = |number, core, now| recent.claim(PortOrder { number, core }, 5, now);
        assert!(claim(1, None, 6) && claim(1, None, 7) && !claim(2, None, 8) && claim(3, Some(0), 9));
        assert!(!claim(4, Some(1), 5 + FRESH_US));
        (6..6 + MOST_CHANGES as u64).for_each(|stamp| _ = recent.claim(PortOrder { number: 9, core: None }, stamp, 9));
        assert!(!claim(5, None, 10), "a forgotten claim is not free again");
    }
}

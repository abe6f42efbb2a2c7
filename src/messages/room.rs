//! The parts of the clients' memory that messages may take.

use gridkv_net::budget::ClientBudget;

/// Half of what a subscriber may have unread, by default.
const LONGEST_MESSAGE: usize = 16 << 20;

/// Limits in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageRoom {
    /// Of one message with its channel.
    pub(super) message: usize,
    /// Of one core: its table of subscriptions, its tracked keys, its waiting events.
    pub(super) subscriptions: usize,
    pub(super) keys: usize,
    pub(super) events: usize,
    /// Of the output that the publishers of a core cause in one turn.
    pub(super) turn: usize,
    /// On their way in the node: publishers wait from here on,
    pub(super) wait_at: usize,
    /// and messages whose source cannot wait are dropped from here on.
    pub(super) drop_at: usize,
}

impl MessageRoom {
    #[inline]
    pub(super) fn of(budget: &ClientBudget, cores: usize) -> MessageRoom {
        let limit = budget.limit();
        MessageRoom {
            message: (limit / 8).min(LONGEST_MESSAGE),
            subscriptions: limit / 4 / cores,
            keys: limit / 8 / cores,
            events: limit / 8 / cores,
            turn: (limit / 32 / cores).min(1 << 20),
            wait_at: (limit / 32).min(2 << 20),
            drop_at: limit / 4,
        }
    }
}

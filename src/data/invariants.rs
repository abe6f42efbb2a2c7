//! What holds for the state of a core between two turns, and what a broken invariant does. Test builds only.
//!
//! Not here: when a core checks (`turn/invariants.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::CoreState;

/// Runs checks, and ends the process if one panics. Otherwise the guard of a request could make an error reply of it.
pub(crate) fn enforce(checks: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(checks)).is_err() {
        std::process::abort();
    }
}

impl CoreState {
    /// `has_shares` looks into the core's inbox, and `is_stopping` at the node. Other threads change both, so each is
    /// asked after the finding that it may explain.
    pub(crate) fn invariants(&self, has_shares: impl Fn() -> bool, is_stopping: impl Fn() -> bool) {
        self.locks.invariants(&self.store, has_shares);
        self.cold.invariants(&self.store);
        self.sequence.invariants(!self.store.pins().is_empty() && self.solo);
        self.blocked.callers.invariants();
        // A core that has stopped drops its callers, and tells nobody.
        assert!(!self.blocked.lines.has_orphan() || is_stopping(), "a place at a key ends with its blocking command");
    }

    /// Whether any of its parts may have a request of this core's clients, or the reply to one.
    pub(crate) fn may_owe_replies(&self) -> bool {
        self.mesh.in_flight() > 0
            || !self.cold.is_empty()
            || !self.blocked.is_empty()
            || self.sequence.is_active()
            || self.sequence.has_work(u64::MAX)
            || self.messages.owes_confirmations()
    }
}

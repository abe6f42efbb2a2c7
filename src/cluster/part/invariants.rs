//! What holds for a core's requests on replicated data between two turns. Compiled only with `debug_assertions`.
//!
//! Not here: the invariants of the machines. They walk through all shards and records, so only the simulator checks
//! them.

use super::ClusterPart;

impl ClusterPart {
    pub(crate) fn invariants(&self) {
        self.requests.direct.invariants();
        self.replies.invariants();
    }

    /// Whether it may have a request of this core's clients, or the reply to one.
    pub(crate) fn may_owe_replies(&self) -> bool {
        self.requests.under_way() > 0 || self.paused.holds() || self.replies.has_own()
    }
}

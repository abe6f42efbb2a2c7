//! Ends the writes of an ordered pipeline at a command that its cluster has failed.
//!
//! ```text
//!   SET job:7 …      UNKNOWN: no quorum has answered in time
//!   LPUSH queue 7    TRYAGAIN: it would run without the first, or before it
//! ```
//!
//! That holds for the input that has arrived by then. Other errors, such as `WRONGTYPE`, stop nothing, as in Redis.

use gridkv_engine::command::{AtomicRole, Flags, Property, Spec};

use super::{CallAccounts, CoreFacts, Multi, Session, SessionOrder};
use crate::errors::ErrorCause;
use crate::request::ShardSharing;

/// The error of the writes behind such a command.
pub const BEHIND_OUTAGE: &str = "TRYAGAIN the cluster has failed an earlier command of this pipeline; nothing was done";

/// Whether an error says that a cluster could not serve a command in time.
pub fn is_outage(error: &[u8]) -> bool {
    ErrorCause::of(error) == ErrorCause::Outage
}

fn may_write(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE)
        || spec.has(Property::MAY_WRITE)
        || spec.has(Property::PUBLISHES)
        || spec.atomic_role() == AtomicRole::Script && !spec.flags.contains(Flags::READONLY)
}

impl Session {
    /// A command has got such an error.
    #[cold]
    pub(super) fn on_outage(&mut self, back: &impl CoreFacts) {
        let is_ordered = self.order.way != SessionOrder::PerKey && back.sharing() == ShardSharing::Logged;
        self.runs.is_behind_outage |= is_ordered && self.input_bytes() > 0;
        self.update_plain();
    }

    /// Refuses a command behind that error if it may write. Returns whether it has. A transaction is judged at its
    /// EXEC.
    #[cold]
    pub(super) fn stops_behind_outage(&mut self, spec: &Spec, back: &mut impl CallAccounts, out: &mut Vec<u8>) -> bool {
        let stops = self.transaction.multi.is_none() && may_write(spec);
        self.transaction.multi.iter_mut().for_each(|multi| multi.is_behind_outage |= may_write(spec));
        if stops {
            self.refuse(BEHIND_OUTAGE, back, out);
        }
        stops
    }

    /// Whether the open transaction is behind that error, and may write.
    #[inline]
    pub(super) fn writes_behind_outage(&self) -> bool {
        let writes = |multi: &Multi| multi.queue.iter().any(|step| may_write(step.spec));
        self.transaction
            .multi
            .as_ref()
            .is_some_and(|multi| multi.is_behind_outage || self.runs.is_behind_outage && writes(multi))
    }
}

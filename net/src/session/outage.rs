//! Ends the writes of an ordered pipeline at a command that its cluster has failed.
//!
//! ```text
//!   SET job:7 …      UNKNOWN: no quorum has answered in time
//!   LPUSH queue 7    TRYAGAIN: it would run without the first, or before it
//! ```
//!
//! That holds until all input is answered. A pipeline that was still arriving has no end that a node could see: a pause
//! in the network looks the same as a client that has read its errors, and tries again. So that connection is closed
//! then, as if its Redis had died.
//!
//! Other errors, such as `WRONGTYPE` and those of scripts, stop nothing, as in Redis.

use gridkv_engine::command::{AtomicRole, Flags, Property, Spec};

use super::{CallAccounts, Multi, Session, SessionOrder};
use crate::errors::{ErrorCause, why_discarded};

/// The error of the writes behind such a command.
pub const BEHIND_OUTAGE: &str = "TRYAGAIN the cluster has failed an earlier command of this pipeline; nothing was done";

/// Whether an error says that a cluster could not serve a command. Do not ask it of a script's own error.
pub fn is_outage(error: &[u8]) -> bool {
    ErrorCause::of(why_discarded(error)) == ErrorCause::Outage
}

fn may_write(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE)
        || spec.has(Property::MAY_WRITE)
        || spec.has(Property::PUBLISHES)
        || spec.atomic_role() == AtomicRole::Script && !spec.flags.contains(Flags::READONLY)
}

/// What a session knows of the commands behind such an error.
#[derive(Debug, Default)]
pub(super) struct PipelineOutage {
    /// Whether the cluster has failed a command of this pipeline.
    pub(super) is_behind: bool,
    /// Whether further commands of that pipeline may be on their way.
    may_have_rest: bool,
    /// Whether the node has stopped reading the socket since the last input.
    is_held_back: bool,
}

impl Session {
    /// The node stops reading the socket for a while, so the client may have sent more than has arrived.
    pub fn on_reads_paused(&mut self) {
        self.outage.is_held_back = true;
    }

    /// Call it before new input is read.
    #[inline]
    pub(super) fn note_input(&mut self) {
        if self.outage.is_behind {
            self.end_outage_if_answered();
            self.outage.may_have_rest = self.outage.is_behind;
        }
        self.outage.is_held_back = false;
    }

    /// A command has got such an error.
    #[cold]
    pub(super) fn on_outage(&mut self) {
        self.outage.is_behind |= self.order.way != SessionOrder::PerKey;
        self.update_plain();
    }

    #[cold]
    pub(super) fn end_outage_if_answered(&mut self) {
        if self.input_bytes() > 0 || self.is_waiting() {
            return;
        }
        self.closing |= self.outage.may_have_rest || self.outage.is_held_back;
        self.outage = PipelineOutage::default();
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
            .is_some_and(|multi| multi.is_behind_outage || self.outage.is_behind && writes(multi))
    }
}

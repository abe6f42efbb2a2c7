//! The request that nothing of its connection may overtake. Reading goes on when it is answered.
//!
//! Only further work of a [batch](super::batch) may follow it. The barrier then moves to that work.

use super::scripts::ScriptRun;

#[derive(Debug, Default)]
pub(super) struct SessionBarrier {
    /// The slot that must be answered before reading continues.
    pub(super) slot: Option<u32>,
    /// The same slot, if further work may join what it waits for.
    pub(super) batch: Option<u32>,
    /// Whether the task of that batch waits for the client, or for the end of a pause.
    pub(super) is_batch_waiting: bool,
    /// Set while a plain command is dispatched that joins it.
    pub(super) is_between_works: bool,
    /// Set while that work is in a lane.
    pub(super) scripts: Option<ScriptRun>,
}

impl SessionBarrier {
    /// The reply in a slot is whole. Returns whether that has ended the barrier.
    #[inline]
    pub(super) fn on_answer(&mut self, slot: u32) -> bool {
        let has_ended = self.slot == Some(slot);
        if has_ended {
            (self.slot, self.batch, self.scripts) = (None, None, None);
        }
        has_ended
    }

    pub(super) fn invariants(&self, is_open: impl Fn(u32) -> bool) {
        assert!(self.slot.is_none_or(is_open), "a barrier ends with its request");
        assert!(self.slot.is_some() || self.batch.is_none() && self.scripts.is_none(), "a batch ends with its barrier");
        assert!(!self.is_between_works, "a plain command joins a batch within one input");
    }
}

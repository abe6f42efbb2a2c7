//! How many requests of a connection may be under way. Long replies narrow the window, and a drain shuts it.
//!
//! Not here: who asks for a drain ([`crate::returns`]).

use super::SessionLimits;
use super::waited::WithdrawnRequest;

/// Most outstanding replies before the first has come, and the largest size of a small reply. So a client that
/// requests large values from other cores gets only about [`SessionLimits::output_high_water`] of them at once.
const FIRST_WINDOW: usize = 16;
pub(super) const SMALL_ANSWER: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct RequestWindow {
    /// Most outstanding replies at the moment; 0 while the session [drains](super::Session::drain).
    pub(super) most: usize,
    /// Commands that scan and were sent away, since one of them found no reply outstanding.
    pub(super) scans: u8,
    /// Empty unless the session drains.
    pub(super) withdrawn: Vec<WithdrawnRequest>,
}

impl RequestWindow {
    pub(super) fn new() -> RequestWindow {
        RequestWindow { most: FIRST_WINDOW, scans: 0, withdrawn: Vec::new() }
    }

    #[inline]
    pub(super) fn is_draining(&self) -> bool {
        self.most == 0
    }

    /// An answer of so many bytes has come, and the session does not drain.
    #[inline]
    pub(super) fn on_answer(&mut self, bytes: usize, limits: &SessionLimits) {
        self.most = match bytes <= SMALL_ANSWER {
            true => (self.most + 1).min(limits.max_pending),
            false => (limits.output_high_water / bytes).clamp(1, self.most),
        };
    }

    /// No reply is outstanding.
    #[inline]
    pub(super) fn end_drain(&mut self) {
        self.most = self.most.max(1);
    }

    pub(super) fn invariants(&self, is_waiting: bool) {
        assert!(is_waiting || !self.is_draining() && self.withdrawn.is_empty(), "a drain ends with the last reply");
    }
}

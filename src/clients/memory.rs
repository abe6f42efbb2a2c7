//! One connection's part of the memory for clients, and what becomes of a request that finds no room.
//!
//! | its client | the request |
//! |---|---|
//! | has earlier replies to read | waits for that, without an end |
//! | needs more than one client may have | is refused at once |
//! | waits for other clients | waits [`LONGEST_WAIT_MS`], in which those that stall are closed; then it is refused |
//!
//! Not here: the limit ([`gridkv_net::budget`]), and which clients are closed (`connections/limits.rs`).

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation, RoomWanted, Urgency};
use gridkv_net::session::MemoryVerdict;

/// How long a request waits for the memory of other clients.
pub(crate) const LONGEST_WAIT_MS: Millis = 3000;

#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    budget: Arc<ClientBudget>,
    /// What the connection held at the last count, and what was granted since.
    reserved: Reservation,
    counted: usize,
    /// What the request that waits lacks, beyond `counted`.
    lack: Option<(MemoryNeed, Urgency)>,
    /// Since when it waits for other clients, and for how many bytes.
    waiting: Option<(Millis, usize, RoomWanted)>,
    /// The node's primary is never refused.
    is_unlimited: bool,
}

impl ConnectionMemory {
    pub(crate) fn new(budget: Arc<ClientBudget>, is_unlimited: bool) -> ConnectionMemory {
        let reserved = Reservation::default();
        ConnectionMemory { budget, reserved, counted: 0, lack: None, waiting: None, is_unlimited }
    }

    /// Bytes that count for the connection.
    pub(crate) fn bytes(&self) -> usize {
        self.reserved.bytes()
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.is_unlimited
    }

    /// The budget, unless the connection is never refused.
    #[inline]
    pub(crate) fn limit(&self) -> Option<&Arc<ClientBudget>> {
        (!self.is_unlimited).then_some(&self.budget)
    }

    /// Whether it has a value that passes the limit.
    pub(crate) fn is_beyond(&self) -> bool {
        self.reserved.is_beyond()
    }

    /// Whether a request waits for room.
    #[inline]
    pub(crate) fn lacks(&self) -> bool {
        self.lack.is_some()
    }

    /// Whether it waits for other clients.
    pub(crate) fn waits_for_others(&self) -> bool {
        matches!(self.lack, Some((_, Urgency::Next)))
    }

    /// Replaces all grants by the bytes that the connection holds now. Small changes wait until they add up.
    #[inline]
    pub(crate) fn count(&mut self, bytes: usize) {
        let bytes = if bytes < FREE_BYTES / 4 { 0 } else { bytes };
        if bytes.abs_diff(self.reserved.bytes()) >= FREE_BYTES || bytes == 0 && self.reserved.bytes() > 0 {
            self.budget.count(&mut self.reserved, bytes);
        }
        self.counted = self.reserved.bytes();
        if self.waiting.is_some() && !self.waits_for_others() {
            self.waiting = None;
        }
    }

    /// Reserves memory if there is room now.
    pub(crate) fn take(&mut self, need: MemoryNeed, urgency: Urgency) -> bool {
        self.is_unlimited || self.budget.grant(&mut self.reserved, need, urgency)
    }

    /// The error for a need that got no room.
    pub(crate) fn refusal(&self, need: MemoryNeed) -> Box<str> {
        self.budget.refusal(&self.reserved, need).into()
    }

    /// Decides about the memory for a request. `is_ahead`: its client has earlier replies to read.
    pub(crate) fn reserve(&mut self, need: MemoryNeed, is_ahead: bool, now: Millis) -> MemoryVerdict {
        let urgency = if is_ahead { Urgency::Ahead } else { Urgency::Next };
        if self.take(need, urgency) {
            self.waiting.take_if(|(_, bytes, _)| need.bytes >= *bytes);
            return MemoryVerdict::Granted;
        }
        // Earlier replies leave, so they are no reason for a refusal.
        let could_grant = |holder: &Reservation| self.budget.could_grant(holder, need);
        if !(could_grant(&self.reserved) || is_ahead && could_grant(&Reservation::default())) {
            return MemoryVerdict::Refused(self.refusal(need));
        }
        if !is_ahead {
            let (since, ..) = *self.waiting.get_or_insert_with(|| (now, need.bytes, self.budget.want()));
            if now.saturating_sub(since) > LONGEST_WAIT_MS {
                return MemoryVerdict::Refused(self.refusal(need));
            }
        }
        self.lack = Some((need.with(need.bytes + self.reserved.bytes().saturating_sub(self.counted)), urgency));
        MemoryVerdict::Later
    }

    /// Whether it is worth trying the waiting request again; finding its need may take long.
    #[inline]
    pub(crate) fn may_retry(&mut self, is_ahead: bool, now: Millis) -> bool {
        let Some((need, urgency)) = self.lack else { return true };
        let is_over = match &self.waiting {
            Some((since, ..)) => now.saturating_sub(*since) > LONGEST_WAIT_MS,
            None => !is_ahead,
        };
        if is_over || self.budget.has_room(&self.reserved, need, urgency) {
            self.lack = None;
        }
        self.lack.is_none()
    }

    /// The waiting request is tried again in any case.
    #[inline]
    pub(crate) fn retry(&mut self) {
        self.lack = None;
    }
}

#[cfg(debug_assertions)]
impl ConnectionMemory {
    /// Holds between two turns.
    pub(crate) fn invariants(&self) {
        assert_eq!(self.reserved.bytes(), self.counted, "a count replaces each grant within its turn");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemoryVerdict::{Granted, Later, Refused};

    const MIB: usize = 1 << 20;

    #[test]
    fn a_request_waits_for_its_own_client_without_end_and_for_others_a_while() {
        let budget = Arc::new(ClientBudget::default());
        budget.set_limit(32 * MIB, 0);
        let [mut hog, mut good, mut primary] = [false, false, true].map(|is| ConnectionMemory::new(budget.clone(), is));
        let need = MemoryNeed::of_value(20 * MIB);
        assert!(matches!(good.reserve(need.with(25 * MIB), false, 0), Refused(_)), "it would never fit");
        assert_eq!([hog.reserve(need, false, 0), primary.reserve(need, false, 0)], [Granted, Granted]);

        assert_eq!(good.reserve(need, true, 0), Later);
        assert!(!budget.is_wanted() && !good.may_retry(true, 1_000_000) && good.may_retry(false, 0));

        assert_eq!(good.reserve(need, false, 0), Later);
        assert!(budget.is_wanted() && !good.may_retry(false, LONGEST_WAIT_MS));
        assert!(good.may_retry(false, LONGEST_WAIT_MS + 1));
        assert!(matches!(good.reserve(need, false, LONGEST_WAIT_MS + 1), Refused(_)));
        good.count(0);
        assert!(!budget.is_wanted());

        assert_eq!(good.reserve(need, false, 9000), Later);
        drop(hog);
        assert!(good.may_retry(false, 9001));
        assert_eq!(good.reserve(need, false, 9001), Granted);
        assert!(!budget.is_wanted());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a count replaces each grant")]
    fn a_reservation_that_outlives_its_request_is_found() {
        let mut memory = ConnectionMemory::new(Arc::default(), false);
        assert_eq!(memory.reserve(MemoryNeed::of(MIB), false, 0), Granted);
        memory.invariants();
    }
}

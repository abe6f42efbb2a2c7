//! What holds for a session between two inputs. A core asks only if it has `debug_assertions`.
//!
//! A request is open as long as its reply slot is. All that a session keeps for a request ends with that slot, and each
//! count equals what it counts.
//!
//! Not here: where an open request is. Only the session's core knows that.

use super::Session;

impl Session {
    /// Checks the invariants. It takes time for each reply slot, and allocates nothing. The core `may_owe` it replies,
    /// or else has none of its requests.
    ///
    /// # Panics
    /// If one is broken.
    pub fn invariants(&self, may_owe: bool) {
        assert!(may_owe || !self.is_waiting() || self.holds_paused(), "a reply slot ends with its request");
        let is_open = |slot| self.replies.is_open(slot);
        self.replies.invariants();
        self.claims.invariants(is_open);
        self.held.invariants(is_open);
        self.barrier.invariants(is_open);
        self.window.invariants(self.is_waiting());
        self.transaction.invariants(self.barrier.slot.is_some());
        self.input.invariants();
        assert!(self.barrier.slot.is_some() || !self.is_sequenced(), "a run ends with its barrier");
        assert!(
            self.replies.deferred.is_empty() || self.is_sequenced() || !self.transaction.running.is_empty(),
            "pushes are deferred only within a run or a transaction"
        );
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::hash::KeyHash;

    use super::*;
    use crate::session::claims::Touch;

    /// Ends a request behind the back of its session, which has kept something for it.
    fn leak(keep: impl FnOnce(&mut Session, u32)) {
        let mut session = Session::new(1, false);
        let [_, slot] = [session.open_slot(), session.open_slot()];
        keep(&mut session, slot);
        session.replies.answer_value(slot, None, &mut Vec::new());
        session.invariants(true);
    }

    #[test]
    #[should_panic(expected = "a claim ends with its request")]
    fn a_claim_that_outlives_its_request_is_found() {
        leak(|session, slot| session.claims.hold(slot, [KeyHash(1)], Touch::Write));
    }

    #[test]
    #[should_panic(expected = "a barrier ends with its request")]
    fn a_barrier_that_outlives_its_request_is_found() {
        leak(|session, slot| session.barrier.slot = Some(slot));
    }

    #[test]
    #[should_panic(expected = "a reply slot ends with its request")]
    fn a_slot_that_outlives_its_request_is_found() {
        let mut session = Session::new(1, false);
        session.open_slot();
        session.invariants(false);
    }
}

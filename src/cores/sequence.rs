//! How a core follows the node's [sequence](gridkv_net::sequence): it runs the shares of transactions and the parts of
//! sequenced commands by their numbers.
//!
//! Invariant: [`Core::catch_up`] comes between the arrival of each request and its run. Otherwise a client could see a
//! step on one core, and then miss it on another.
//!
//! Not here: what a share does ([`super::transactions`]), and what a part does ([`crate::data::sequenced`]).

use super::Core;
use crate::clock::NodeClock;
use crate::data::locks::DecidedShare;
use crate::data::sequenced::{CoreSequence, HeldPart};

/// Whether a core may begin further sequenced commands while it catches up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewParts {
    Welcome,
    /// The core may be within a step of the application's code, or its log is about to end.
    Refused,
}

enum NumberedStep {
    Share(DecidedShare),
    Part(HeldPart),
}

/// Takes the steps up to the number `last`, in their order. Also returns whether a later one has its number.
fn take_steps(
    CoreSequence { lanes, held, .. }: &mut CoreSequence,
    shares: &mut Vec<DecidedShare>,
    (last, clock): (u64, &NodeClock),
) -> (Vec<(u64, NumberedStep)>, bool) {
    let (mut steps, mut has_later) = (Vec::new(), false);
    let mut is_due = |number: &u64| {
        has_later |= *number > last;
        *number <= last
    };
    for at in (0..shares.len()).rev() {
        // A lock holds other requests back, so a share needs no bell. A release has no place in the order.
        let number = if shares[at].is_release() {
            Some(0)
        } else {
            lanes.sequencer.number(&shares[at].owner.ballot, || clock.now_ms())
        };
        steps.extend(number.filter(&mut is_due).map(|number| (number, NumberedStep::Share(shares.swap_remove(at)))));
    }
    for at in (0..held.len()).rev() {
        let number = lanes.number(&held[at].batch).filter(&mut is_due);
        steps.extend(number.map(|number| (number, NumberedStep::Part(held.swap_remove(at)))));
    }
    steps.sort_unstable_by_key(|(number, _)| *number);
    (steps, has_later)
}

impl Core {
    /// Runs the parts that have their numbers. Returns whether there may have been any.
    #[inline(always)]
    pub(crate) fn catch_up(&self) -> bool {
        let is_behind = self.bell.is_behind();
        if is_behind {
            self.follow_sequence(NewParts::Welcome);
        }
        is_behind
    }

    /// The same for work outside of a turn, which needs the present time.
    pub(crate) fn catch_up_with_clock(&self) {
        self.state.borrow_mut().now = self.topology.clock.now_ms();
        self.catch_up();
    }

    /// Call it before work that may have scripts, so that no other core waits for this one meanwhile.
    pub(crate) fn before_scripts(&self) {
        while !self.state.borrow_mut().make_way_for_script() {
            self.follow_sequence(NewParts::Welcome);
        }
    }

    /// As [`Core::catch_up`], and also runs the shares that have been decided for this core.
    #[inline]
    pub(crate) fn take_shares(&self, new: NewParts) {
        let has_shares = self.topology.inboxes[self.id.index()].has_shares();
        if has_shares || self.bell.is_behind() || !self.state.borrow().locks.shares.is_empty() {
            self.follow_sequence(new);
        }
    }

    /// Has all runs that write here wait for this core's vote, for a while. Call it before keys are locked.
    pub(crate) fn guard_keys(&self, new: NewParts) {
        let was_down = self.state.borrow_mut().raise_guard();
        if was_down {
            self.follow_sequence(new);
        }
    }

    /// A ballot that is complete at the beginning has its number after the first pass, and so runs in the second.
    #[inline(never)]
    pub(super) fn follow_sequence(&self, new: NewParts) {
        let (now, mut has_unlocked) = (self.topology.clock.now_ms(), false);
        let (state, rings) = (&mut *self.state.borrow_mut(), self.bell.rings());
        for _ in 0..2 {
            let last = state.sequence.lanes.sequencer.last();
            state.locks.shares.extend(self.topology.inboxes[self.id.index()].take_shares());
            state.take_parts(new == NewParts::Welcome && !self.is_log_closed.get());
            let (steps, has_later) = take_steps(&mut state.sequence, &mut state.locks.shares, (last, &state.clock));
            for (number, step) in steps {
                has_unlocked |= matches!(step, NumberedStep::Share(_));
                match step {
                    NumberedStep::Share(share) => self.run_share(state, number, share),
                    NumberedStep::Part(part) => state.run_sequenced(number, part, new == NewParts::Welcome),
                }
            }
            if !has_later {
                break;
            }
        }
        self.bell.answer(rings);
        state.now = state.now.max(now);
        if has_unlocked {
            // The transaction may have found a key expired, by a later time.
            state.read_clock();
        }
        state.metrics.record_turn(true, 0, std::mem::take(&mut state.sequence.lanes.wakes));
        self.kick();
    }

    /// Sends the commands that the connections have begun in this turn.
    #[inline(never)]
    pub(crate) fn send_sequenced(&self) {
        let state = &mut *self.state.borrow_mut();
        while let Some(batch) = state.send_draft() {
            if batch.voters.contains(&self.id) {
                // With its own vote in, a single sibling decides at once.
                let known = state.sequence.held.len();
                state.take_parts(true);
                let CoreSequence { lanes, held, .. } = &mut state.sequence;
                held[known..].iter().for_each(|part| _ = lanes.number(&part.batch));
            }
            state.sequence.lanes.announce(&batch);
        }
    }
}

//! What this core [wants to vote on](gridkv_net::sequence::VoteConditions).
//!
//! Its guard is up while it has locks, and a while longer. It stays up while other nodes have copies of its shards,
//! and for good if code of the application uses keys in place.

use gridkv_engine::Millis;
use gridkv_net::sequence::DataOutline;

use super::{CoreSequence, HeldPart};
use crate::data::CoreState;

/// How long the guard stays up for further locks. To raise it refuses the runs that are being sent.
const GUARDED_MS: Millis = 200;
/// A core keeps a vote that it and the other voters have each withdrawn so often. Otherwise cores that all run one
/// script after another might never agree.
const MOST_WITHDRAWALS: u64 = 4;

impl CoreSequence {
    /// The parts that may come before a lock, unless others can come without this core's vote.
    pub(crate) fn guarded_parts(&self) -> Option<&[HeldPart]> {
        self.lanes.bell.conditions.is_guarded().then_some(&self.held)
    }
}

impl CoreState {
    /// Returns whether the guard was down. Then the core must take its parts before it locks a key.
    pub(crate) fn raise_guard(&mut self) -> bool {
        let conditions = &self.sequence.lanes.bell.conditions;
        let was_down = !conditions.is_guarded();
        if was_down {
            conditions.raise_guard();
        }
        self.sequence.guarded_at = self.now;
        was_down
    }

    /// Lowers the guard if nothing needs it. Call it now and then.
    pub(crate) fn attend_guard(&mut self) {
        let is_needed = !self.solo
            || self.sequence.has_code_in_place
            || !self.store.pins().is_empty()
            || self.now.abs_diff(self.sequence.guarded_at) < GUARDED_MS;
        if !is_needed {
            self.sequence.lanes.bell.conditions.lower_guard(self.store.together().version());
        }
        self.show_outline();
    }

    /// Shows the other cores what its data is like.
    #[inline]
    pub(crate) fn show_outline(&self) {
        let entries = self.store.entries();
        self.sequence.lanes.bell.conditions.show(DataOutline {
            longest_string: u32::try_from(self.store.longest_string()).unwrap_or(u32::MAX),
            has_large_collections: entries.has_large_collections(),
            has_limit: self.settings.config.max_memory != 0 || self.kept.is_some(),
            is_tiered: entries.is_tiered(),
        });
    }

    /// Call it before a script begins. Other cores would hold their replies or messages until this one has done its
    /// part as a writer. So it withdraws its votes until it catches up again, and has its log finish the parts that
    /// have run. Returns false if such a part has its number: then the core must catch up first.
    #[inline]
    #[must_use]
    pub(crate) fn make_way_for_script(&mut self) -> bool {
        self.kept.iter_mut().for_each(|kept| kept.before_long_work());
        let CoreSequence { held, lanes, .. } = &mut self.sequence;
        let is_promised =
            |part: &&mut HeldPart| !part.is_waiting && !part.is_withdrawn && part.batch.writers.contains(&part.here);
        held.iter_mut().filter(is_promised).all(|part| {
            let of_others = part.batch.ballot.withdrawals() - part.withdrawals;
            if part.withdrawals.min(of_others) >= MOST_WITHDRAWALS {
                return lanes.number(&part.batch).is_none();
            }
            lanes.bell.ring();
            (part.is_withdrawn, part.withdrawals) = (part.batch.ballot.withdraw(), part.withdrawals + 1);
            part.is_withdrawn
        })
    }
}

//! What this core [wants to vote on](gridkv_net::sequence::VoteWishes).
//!
//! Its guard is up while it has locks, and a while longer. It stays up while other nodes have copies of its shards,
//! and for good if code of the application uses keys in place.

use gridkv_engine::Millis;
use gridkv_net::sequence::{ALL_RUNS, DataOutline};

use super::{CoreSequence, HeldPart};
use crate::data::CoreState;

/// How long the guard stays up for further locks. To raise it refuses the runs that are being sent.
const GUARDED_MS: Millis = 200;
/// A script is taken to be short if another one has begun so shortly before it.
const BETWEEN_SHORT_SCRIPTS_MS: Millis = 10;

impl CoreSequence {
    /// The parts that may come before a lock, unless others can come without this core's vote.
    pub(crate) fn guarded_parts(&self) -> Option<&[HeldPart]> {
        self.lanes.bell.wishes.is_guarded().then_some(&self.held)
    }
}

impl CoreState {
    /// Returns whether the guard was down. Then the core must take its parts before it locks a key.
    pub(crate) fn raise_guard(&mut self) -> bool {
        let wishes = &self.sequence.lanes.bell.wishes;
        let was_down = !wishes.is_guarded();
        if was_down {
            wishes.raise_guard();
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
            self.sequence.lanes.bell.wishes.lower_guard(self.store.together().version());
        }
        self.show_outline();
    }

    /// Shows the other cores what its data is like.
    #[inline]
    pub(crate) fn show_outline(&self) {
        let entries = self.store.entries();
        self.sequence.lanes.bell.wishes.show(DataOutline {
            longest_string: u32::try_from(self.store.longest_string()).unwrap_or(u32::MAX),
            has_large_collections: entries.has_large_collections(),
            has_limit: self.settings.config.max_memory != 0 || self.kept.is_some(),
            is_tiered: entries.is_tiered(),
        });
    }

    /// Call it before a script begins. Other cores would hold their replies or messages until this one has done its
    /// part as a writer. So it refuses those that have no number yet, and has its log finish the others.
    #[inline]
    pub(crate) fn before_script(&mut self) {
        if self.kept.is_none() && !self.store.observers().notes_events() {
            return;
        }
        if self.now.abs_diff(std::mem::replace(&mut self.sequence.script_at, self.now)) > BETWEEN_SHORT_SCRIPTS_MS {
            self.kept.iter_mut().for_each(|kept| kept.before_long_work());
            for part in self.sequence.held.iter().filter(|part| part.batch.writers.contains(&part.here)) {
                part.batch.ballot.veto(ALL_RUNS);
            }
        }
    }
}

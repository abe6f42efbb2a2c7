//! Which runs need the vote of a core.
//!
//! Most need none: the sender draws the number at once, and the run takes one round trip. A core shows when something
//! could stand in the way of a part, and senders then wait for its vote.
//!
//! Only the *guard* must be exact. A core raises it, and then takes the parts in its lanes; a sender puts its parts
//! there, and then looks at the guard. So either the sender refuses the run, or the core has it before it locks.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, fence};

use super::RunTerms;
use crate::mesh::REPLIES_PER_TURN;

/// What a core knows of its data. All of it may be a moment old.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataOutline {
    /// No string has more bytes.
    pub longest_string: u32,
    /// Whether it has a collection that is a tree.
    pub has_large_collections: bool,
    /// Whether its memory or its disk can be full.
    pub has_limit: bool,
    /// Whether a value may have to come from disk.
    pub is_tiered: bool,
}

/// What one core shows all senders.
#[derive(Debug)]
#[repr(align(128))]
pub struct VoteConditions {
    is_guarded: AtomicBool,
    /// The version of the rules by which it names keys.
    layout: AtomicU64,
    outline: AtomicU64,
}

impl Default for VoteConditions {
    fn default() -> VoteConditions {
        VoteConditions { is_guarded: true.into(), layout: 0.into(), outline: 0.into() }
    }
}

impl VoteConditions {
    /// Whether each run that writes needs the core's vote, if its keys are named by this version of the rules.
    #[inline]
    pub fn guards_against(&self, layout: u64) -> bool {
        self.is_guarded.load(SeqCst) || self.layout.load(SeqCst) > layout
    }

    /// Whether the guard is up.
    #[inline]
    pub fn is_guarded(&self) -> bool {
        self.is_guarded.load(Relaxed)
    }

    /// Raises the guard. The core must take the parts in its lanes before it relies on that.
    pub fn raise_guard(&self) {
        self.is_guarded.store(true, SeqCst);
        fence(SeqCst);
    }

    /// Lowers it. Keys that older rules than `layout` have named may have left the core.
    pub fn lower_guard(&self, layout: u64) {
        self.layout.store(layout, SeqCst);
        self.is_guarded.store(false, SeqCst);
    }

    /// Shows the present outline.
    #[inline]
    pub fn show(&self, outline: DataOutline) {
        let DataOutline { longest_string, has_large_collections, has_limit, is_tiered } = outline;
        let flags = u64::from(has_large_collections) | u64::from(has_limit) << 1 | u64::from(is_tiered) << 2;
        let word = u64::from(longest_string) << 32 | flags;
        if self.outline.load(Relaxed) != word {
            self.outline.store(word, Relaxed);
        }
    }

    /// Whether a run needs the core's vote. The memory for clients may be `tight`.
    #[inline]
    pub fn include(&self, run: &RunTerms, layout: u64, is_tight: bool) -> bool {
        let word = self.outline.load(Relaxed);
        let (has_large_collections, has_limit, is_tiered) = (word & 1 != 0, word & 2 != 0, word & 4 != 0);
        let may_be_costly = || {
            u64::from(run.costs.strings) * (word >> 32) > REPLIES_PER_TURN as u64
                || run.costs.builds
                || run.costs.walks && has_large_collections
                || is_tight && (run.costs.strings > 0 || run.costs.shows_elements)
        };
        is_tiered
            || run.is_insistent
            || run.firm > 0 && (self.guards_against(layout) || has_limit && !run.wholes.is_empty() || may_be_costly())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn writing(strings: u32) -> RunTerms {
        let mut run = RunTerms { firm: 1, ..RunTerms::default() };
        run.costs.strings = strings;
        run
    }

    #[test]
    fn a_write_needs_a_vote_while_the_guard_is_up_or_its_keys_may_have_moved() {
        let conditions = VoteConditions::default();
        assert!(conditions.include(&writing(0), 0, false) && !conditions.include(&RunTerms::default(), 0, false));
        conditions.lower_guard(3);
        assert_eq!([2, 3].map(|layout| conditions.include(&writing(0), layout, false)), [true, false]);
    }

    #[test]
    fn only_whole_steps_need_a_vote_for_memory_and_only_long_replies_for_room() {
        let conditions = VoteConditions::default();
        conditions.lower_guard(0);
        conditions.show(DataOutline { longest_string: 64 << 10, has_limit: true, ..DataOutline::default() });
        assert_eq!([16, 17].map(|strings| conditions.include(&writing(strings), 0, false)), [false, true]);
        assert!(conditions.include(&writing(1), 0, true));
        assert!(conditions.include(&RunTerms { wholes: vec![Range { start: 0, end: 1 }], ..writing(0) }, 0, false));
    }
}

//! One order for all steps that span several cores of a node, without a lock.
//!
//! ```text
//!   sender      gives each member its part ─▶ votes, usually as the only voter (`conditions`)
//!   last voter  rings the members' bells ─▶ draws the next number
//!   member      reads its bell ─▶ reads the last number ─▶ takes its parts ─▶ runs those up to that number, in order
//! ```
//!
//! A step takes effect when its number is drawn. Three rules make all cores agree on that:
//!
//! 1. A number is drawn only when each member has its part. So a member that has read a number finds all its parts
//!    up to that one.
//! 2. Whoever finds a ballot complete and without a number draws one. So nobody waits for a thread that has lost its
//!    CPU.
//! 3. Between the arrival of any other request and its run, a core looks at its bell, and catches up. A copy of a key
//!    answers only if its core is not behind.
//!
//! A number also has the time of its step, so that times rise with the order. A core reads the clock, catches up, and
//! only then removes keys by that time. So no key is gone that a part with an earlier time has yet to see.
//!
//! Not here: what a part does, and how a core votes (the crate `gridkv`).
//!
//! Reference: the independent transactions of Cowling and Liskov, "Granola" (USENIX ATC 2012).

mod conditions;
mod lanes;
mod runs;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use gridkv_engine::Millis;

pub use conditions::{DataOutline, VoteConditions};
pub use lanes::{SequenceLanes, SequencedBatch};
pub use runs::{BatchedRun, ClusterSequencer, KEYS_OF_MGET, RunCosts, RunRefusal, RunTerms};

/// Most runs that share a ballot. A *run* is one connection's plain commands in a row.
pub const MOST_RUNS: u8 = 48;
const VOTER_BITS: u32 = u64::BITS - MOST_RUNS as u32;
/// A number is `unix milliseconds: 44 │ count: 20`.
const COUNT_BITS: u32 = 20;

/// Some runs of a ballot, as bits.
pub type RunSet = u64;
/// All of them.
pub const ALL_RUNS: RunSet = (1 << MOST_RUNS) - 1;

/// The votes on a step, and then its place in the order.
#[derive(Debug, Default)]
pub struct SequenceBallot {
    /// `refused runs: 48 │ missing votes: 16`. It never changes after the last vote.
    votes: AtomicU64,
    /// These two are 0 until they are set, once.
    number: AtomicU64,
    time: AtomicU64,
    withdrawals: AtomicU64,
}

fn set_once(word: &AtomicU64, value: impl FnOnce() -> u64) -> u64 {
    match word.load(SeqCst) {
        0 => {
            let value = value();
            word.compare_exchange(0, value, SeqCst, SeqCst).err().unwrap_or(value)
        }
        known => known,
    }
}

impl SequenceBallot {
    /// A ballot that needs so many votes.
    pub fn new(voters: u16) -> SequenceBallot {
        SequenceBallot { votes: u64::from(voters).into(), ..SequenceBallot::default() }
    }

    fn update(&self, refused: RunSet, votes: u64) -> bool {
        let change = |word: u64| (word as u16 > 0).then(|| (word - votes) | refused << VOTER_BITS);
        self.votes.try_update(SeqCst, SeqCst, change).is_ok()
    }

    /// Votes for all runs but the `refused` ones. Ask for the number afterwards: this may be the last vote.
    pub fn vote(&self, refused: RunSet) {
        assert!(self.update(refused, 1), "each voter votes once");
    }

    /// Refuses further runs. Returns false if it is too late for that.
    pub fn veto(&self, runs: RunSet) -> bool {
        runs & !self.refused() == 0 || self.update(runs, 0)
    }

    /// Takes a vote back, which its voter must give again. Returns false if it is too late for that.
    pub fn withdraw(&self) -> bool {
        self.withdrawals.fetch_add(1, SeqCst);
        self.votes.try_update(SeqCst, SeqCst, |word| (word as u16 > 0).then_some(word + 1)).is_ok()
    }

    /// How often votes were taken back.
    pub fn withdrawals(&self) -> u64 {
        self.withdrawals.load(SeqCst)
    }

    /// The runs of which no core does anything.
    pub fn refused(&self) -> RunSet {
        self.votes.load(SeqCst) >> VOTER_BITS
    }

    /// The time at which all parts run: that of its number, unless the `clock` has been set back.
    pub fn time(&self, clock: impl FnOnce() -> Millis) -> Millis {
        set_once(&self.time, || clock().min(self.number.load(SeqCst) >> COUNT_BITS))
    }
}

/// Tells whether a core may have parts to vote on or to run. Any thread may look.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct SequenceBell {
    rings: AtomicU64,
    /// The rings for which the core has done all.
    answered: AtomicU64,
    /// The runs on which the core wants to vote.
    pub conditions: VoteConditions,
}

impl SequenceBell {
    /// If not, the core has run all its parts whose numbers were drawn before this call.
    #[inline(always)]
    pub fn is_behind(&self) -> bool {
        self.answered.load(SeqCst) != self.rings()
    }

    /// The core reads this before it catches up.
    #[inline(always)]
    pub fn rings(&self) -> u64 {
        self.rings.load(SeqCst)
    }

    /// Whether the core has caught up with those rings.
    pub fn has_answered(&self, rings: u64) -> bool {
        self.answered.load(SeqCst) >= rings
    }

    /// The core has caught up with those rings.
    #[inline]
    pub fn answer(&self, rings: u64) {
        if self.answered.load(SeqCst) != rings {
            self.answered.store(rings, SeqCst);
        }
    }

    /// Has the core look at its parts.
    pub fn ring(&self) {
        self.rings.fetch_add(1, SeqCst);
    }
}

/// The node's counter. A clone shares it.
#[derive(Clone, Debug, Default)]
pub struct Sequencer(Arc<LastNumber>);

#[derive(Debug, Default)]
#[repr(align(128))]
struct LastNumber(AtomicU64);

impl Sequencer {
    /// The last number that was drawn.
    pub fn last(&self) -> u64 {
        self.0.0.load(SeqCst)
    }

    /// The number of a ballot; `None` while votes are missing. `announce` is called before one is drawn, and
    /// returns the time at its end.
    pub fn number(&self, ballot: &SequenceBallot, announce: impl FnOnce() -> Millis) -> Option<u64> {
        let draw = || {
            self.0.0.fetch_max(announce() << COUNT_BITS, SeqCst);
            self.0.0.fetch_add(1, SeqCst) + 1
        };
        (ballot.votes.load(SeqCst) as u16 == 0).then(|| set_once(&ballot.number, draw))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_can_be_refused_until_the_last_vote_and_no_longer() {
        let (sequencer, ballot) = (Sequencer::default(), SequenceBallot::new(2));
        ballot.vote(1 << (MOST_RUNS - 1));
        assert!(ballot.veto(0b10));
        assert_eq!(sequencer.number(&ballot, || unreachable!()), None);
        ballot.vote(0);
        assert!(!ballot.veto(0b11) && ballot.veto(0b10));
        assert_eq!(ballot.refused(), 1 << (MOST_RUNS - 1) | 0b10);
    }

    #[test]
    fn a_withdrawn_vote_holds_the_number_back_until_it_is_given_again() {
        let (sequencer, ballot) = (Sequencer::default(), SequenceBallot::new(2));
        ballot.vote(0b1);
        assert!(ballot.withdraw());
        ballot.vote(0);
        assert_eq!(sequencer.number(&ballot, || unreachable!()), None);
        ballot.vote(0);
        assert!(!ballot.withdraw() && sequencer.number(&ballot, || 1).is_some());
        assert_eq!(ballot.refused(), 0b1);
    }

    /// The last voter loses its CPU before it draws, and a member draws in its place.
    #[test]
    fn two_that_draw_for_one_ballot_agree_on_its_number_and_its_time() {
        let (sequencer, ballot) = (Sequencer::default(), SequenceBallot::new(0));
        let of_member = Some(7 << COUNT_BITS | 1);
        let number = sequencer.number(&ballot, || {
            assert_eq!(sequencer.number(&ballot, || 7), of_member);
            8
        });
        assert_eq!(number, of_member);
        assert_eq!([9, 10].map(|now| ballot.time(|| now)), [7, 7]);
    }

    #[test]
    fn times_rise_with_the_numbers_and_are_never_ahead_of_the_clock() {
        let (sequencer, ballots) = (Sequencer::default(), [0; 3].map(SequenceBallot::new));
        let numbers = Vec::from_iter(ballots.iter().zip([8, 7, 2]).map(|(it, now)| sequencer.number(it, || now)));
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later));
        assert_eq!([ballots[1].time(|| 9), ballots[0].time(|| 10), ballots[2].time(|| 3)], [8, 8, 3]);
    }
}

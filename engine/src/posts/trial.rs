//! Rules of the board that tests break on purpose, to show that their judges notice. Only a build with assertions can.

use super::{BoardWord, PostBoard};

/// A rule that is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PostBug {
    /// A reader looks only at the copies.
    ReaderSkipsRecords,
    /// A reader does not check the word again.
    ReaderLooksOnce,
    /// A write goes on although the value that it has read is replaced.
    WriterIgnoresRace,
    /// A write goes on although the core has been shut.
    WriterIgnoresGate,
    /// A writer may overwrite an old record before its stripe shows a new word.
    WriterLacksFence,
    /// The owner may replace a copy before its stripe shows that.
    OwnerLacksFence,
    /// The owner applies a chain from its newest record.
    NewestFirst,
    /// A stripe gets an old version again.
    VersionRepeats,
    /// The owner drains the lanes before other work, but leaves the gate open.
    ShutOnlyDrains,
    /// The owner applies the records of a stripe before a call, but does not keep the stripe.
    CallOnlyDrains,
    /// A thread uses the board although the core has a part of a run to do.
    CallerIgnoresBell,
}

/// What a test changes about a board.
#[derive(Clone, Copy, Debug)]
pub struct PostTrial {
    /// `None` keeps all rules.
    pub bug: Option<PostBug>,
    /// It is called where races are decided.
    pub pause: fn(),
}

impl<W: BoardWord> PostBoard<W> {
    /// Begins a trial, which lasts for good.
    pub fn begin_trial(&self, trial: PostTrial) {
        self.trial.get_or_init(|| trial);
    }

    /// Whether a test breaks this rule.
    #[inline(always)]
    pub fn has(&self, bug: PostBug) -> bool {
        cfg!(debug_assertions) && self.trial.get().is_some_and(|trial| trial.bug == Some(bug))
    }

    /// Lets a test delay this thread.
    #[inline(always)]
    pub fn pause(&self) {
        if cfg!(debug_assertions) {
            self.trial.get().into_iter().for_each(|trial| (trial.pause)());
        }
    }
}

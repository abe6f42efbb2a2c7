//! When a pipeline has had the core long enough, so that the rest of it waits for the next turn.
//!
//! The clock is read before each command that may take long, and before every sixteenth of the others: those are slow
//! only on large values. Plain GETs and SETs never come here; their time follows from the bytes that they move.
//!
//! Not here: the limit of a transaction, which cannot be interrupted ([`crate::data::work`]).

use std::time::{Duration, Instant};

use gridkv_engine::command::Spec;

use crate::data::run::account::is_heavy;

/// How long one connection, or one sibling, may run commands in a turn. A command that has begun runs to its end.
pub(crate) const SLICE: Duration = Duration::from_millis(1);
/// How long a turn works on long replies, and how long on writes that are computed ahead.
pub(crate) const LONG_WORK_SLICE: Duration = Duration::from_micros(250);
/// Most bytes of values that the commands of a run go through on one core: some milliseconds.
pub(crate) const MOST_RUN_WORK: usize = 16 << 20;
/// Short commands between two readings of the clock.
const UNSEEN: u8 = 16;

/// Whether the clock is read before this command.
#[inline]
pub(crate) fn may_take_long(spec: &Spec, args: &[&[u8]]) -> bool {
    is_heavy(spec, args) || spec.scans()
}

/// The time of one pipeline in one turn.
#[derive(Debug, Default)]
pub(crate) struct TurnPace {
    /// The first reading of the clock since the last pause.
    began: Option<Instant>,
    unseen: u8,
    is_over: bool,
    /// Bytes of values that commands have worked on since then, so that their run has no gap.
    overtime: usize,
}

impl TurnPace {
    /// Whether a further command may begin. The first one always may.
    #[inline]
    pub(crate) fn allows(&mut self, may_take_long: bool) -> bool {
        if self.is_over {
            return false;
        }
        self.unseen += 1;
        if may_take_long || self.unseen == UNSEEN {
            let now = Instant::now();
            (self.unseen, self.is_over) = (0, now - *self.began.get_or_insert(now) > SLICE);
        }
        !self.is_over
    }

    /// Whether a command of a run may begin although the time is over. It works on so many bytes.
    pub(crate) fn allows_overtime(&mut self, bytes: usize) -> bool {
        self.overtime = self.overtime.saturating_add(bytes);
        self.overtime <= MOST_RUN_WORK
    }

    /// The next command has to wait for the next turn, whatever the time.
    pub(crate) fn end_turn(&mut self) {
        (self.began, self.is_over) = (Some(Instant::now()), true);
    }

    /// The core goes on to other work. Returns whether the time has run out since the last pause; a later turn must
    /// then begin with a new `TurnPace`.
    #[inline]
    pub(crate) fn pause(&mut self) -> bool {
        let Some(began) = self.began.take() else { return false };
        self.is_over |= began.elapsed() > SLICE;
        self.is_over
    }
}

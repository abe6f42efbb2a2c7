//! How a caller waits for a core, and how a caller that never has to wait lets other tasks run.
//!
//! A core that is awake answers within two microseconds; parking a thread and waking it takes several times that. So a
//! caller first spins, unless that would be in vain or in the way:
//!
//! | the caller parks at once if | because |
//! |---|---|
//! | the core was asleep | waking it takes longer than the spin |
//! | other calls of its thread are waiting | the thread has other tasks to run |
//! | the last spins were in vain | the core is busy, waits for a disk or a peer, or needs this very CPU |
//!
//! A call that is answered without parking never returns to its runtime. So a thread counts such calls, and its task
//! yields when it has run for [`SLICE`].

use std::cell::Cell;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The longest spin of a caller.
pub(super) const SPIN: Duration = Duration::from_micros(10);
/// From this many waiting calls on, the requests of a thread share messages. Fewer would not repay the opener's yield.
const CROWD: usize = 20;
/// For so many calls a thread remembers that others were waiting.
const REMEMBERED_FOR: u16 = 256;
/// Most calls that park at once after a spin in vain.
const MOST_SKIPPED: u16 = 255;
/// How long a task runs on calls that never park.
const SLICE: Duration = Duration::from_micros(50);
/// Hits between two looks at the clock. A spin counts as so many hits.
const HITS_PER_LOOK: usize = 64;
pub(super) const HITS_PER_SPIN: usize = 8;
const SPINS_PER_LOOK: usize = 32;

/// How a call waits for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallerWait {
    Spin,
    Park,
    /// It parks, and travels with the other calls of its thread.
    InCrowd,
}

/// What the last calls of a thread have shown. Pure.
#[derive(Clone, Copy, Debug)]
struct CallerHabit {
    /// Further calls for which the thread counts as crowded.
    crowded: u16,
    /// Calls that will park at once.
    skipped: u16,
    /// So many will after the next spin in vain.
    penalty: u16,
}

impl CallerHabit {
    const NEW: CallerHabit = CallerHabit { crowded: 0, skipped: 0, penalty: 0 };

    /// A call begins while so many others wait.
    fn on_call(&mut self, waiting: usize) -> CallerWait {
        if waiting >= CROWD {
            self.crowded = REMEMBERED_FOR;
        } else if waiting > 0 {
            self.skipped = REMEMBERED_FOR;
        }
        if self.crowded > 0 {
            self.crowded -= 1;
            CallerWait::InCrowd
        } else if self.skipped > 0 {
            self.skipped -= 1;
            CallerWait::Park
        } else {
            CallerWait::Spin
        }
    }

    fn on_spin(&mut self, was_answered: bool) {
        if was_answered {
            self.penalty /= 2;
        } else {
            self.skipped = self.penalty;
            self.penalty = MOST_SKIPPED.min(self.penalty * 2 + 1);
        }
    }
}

thread_local! {
    static HABIT: Cell<CallerHabit> = const { Cell::new(CallerHabit::NEW) };
    /// Hits since the last look at the clock.
    static HITS: Cell<usize> = const { Cell::new(0) };
    /// The first look at the clock since a task of this thread has parked or yielded.
    static RUNS_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

fn with_habit<T>(work: impl FnOnce(&mut CallerHabit) -> T) -> T {
    let mut habit = HABIT.get();
    let done = work(&mut habit);
    HABIT.set(habit);
    done
}

/// A call begins while so many others of this thread wait.
pub(super) fn choose(waiting: usize, may_spin: bool) -> CallerWait {
    match with_habit(|habit| habit.on_call(waiting)) {
        // A core that spins may wait for itself.
        CallerWait::Spin if !may_spin || crate::cores::on_core() => CallerWait::Park,
        wait => wait,
    }
}

/// Spins until `is_over`, for `most` at most.
pub(super) fn spin(most: Duration, is_over: impl Fn() -> bool) {
    let mut began = None;
    let was_answered = loop {
        if (0..SPINS_PER_LOOK).any(|_| is_over() || (std::hint::spin_loop(), false).1) {
            break true;
        }
        if began.get_or_insert_with(Instant::now).elapsed() >= most {
            break false;
        }
    };
    with_habit(|habit| habit.on_spin(was_answered));
}

/// The running task returns to its runtime.
pub(super) fn on_park() {
    HITS.set(0);
    RUNS_SINCE.set(None);
}

/// Counts so many hits. Returns whether the task has run for long, and must yield now.
#[inline(always)]
pub(super) fn must_yield(hits: usize) -> bool {
    let hits = HITS.get() + hits;
    HITS.set(hits);
    hits >= HITS_PER_LOOK && is_slice_over()
}

/// Counts so many hits, and yields if it is time.
pub(super) async fn give_way(hits: usize) {
    if must_yield(hits.max(1)) {
        futures_lite::future::yield_now().await;
    }
}

/// Has the task polled again after the others that are ready.
pub(super) fn yield_task<T>(cx: &Context<'_>) -> Poll<T> {
    cx.waker().wake_by_ref();
    Poll::Pending
}

#[cold]
fn is_slice_over() -> bool {
    let now = Instant::now();
    let since = RUNS_SINCE.get().unwrap_or(now);
    let is_over = now.duration_since(since) >= SLICE;
    HITS.set(0);
    RUNS_SINCE.set(Some(if is_over { now } else { since }));
    is_over
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spins of so many calls of a lone caller.
    fn spins(habit: &mut CallerHabit, calls: usize, are_answered: bool) -> usize {
        (0..calls).filter(|_| habit.on_call(0) == CallerWait::Spin && (habit.on_spin(are_answered), true).1).count()
    }

    #[test]
    fn spins_in_vain_become_rare_and_come_back_when_they_pay() {
        let mut habit = CallerHabit::NEW;
        assert_eq!(spins(&mut habit, 100, true), 100);
        assert!(spins(&mut habit, 10_000, false) < 60);
        assert!(spins(&mut habit, 1000, true) >= 1000 - usize::from(MOST_SKIPPED));
    }

    #[test]
    fn a_thread_does_not_spin_until_its_other_callers_have_long_gone() {
        let mut habit = CallerHabit::NEW;
        for (waiting, wait) in [(1, CallerWait::Park), (CROWD, CallerWait::InCrowd)] {
            assert_eq!([0, waiting, 0].map(|waiting| habit.on_call(waiting)), [CallerWait::Spin, wait, wait]);
            assert_eq!(spins(&mut habit, usize::from(REMEMBERED_FOR) + 8, true), 10);
        }
    }
}

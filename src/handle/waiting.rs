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
//! yields when it has run for [`SLICE`]. A runtime may need dozens of yields before it looks at its timers and sockets
//! (tokio: 61), so a task that works long between its hits yields at each.

use std::cell::Cell;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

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
/// Most hits between two looks at the clock. A spin counts as so many hits.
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

/// When the tasks of a thread yield. Pure.
#[derive(Clone, Copy, Debug)]
struct TaskSlices {
    /// Hits from one look at the clock to the next.
    stride: usize,
    /// The first look since a task has parked or yielded: its time, the thread's CPU time then, and the hits since.
    began: Option<(Instant, Duration, usize)>,
}

impl TaskSlices {
    const NEW: TaskSlices = TaskSlices { stride: HITS_PER_LOOK, began: None };

    /// Returns whether the slice is over. The thread's CPU time costs a system call, so it is read once per slice.
    fn on_look(&mut self, now: Instant, cpu_time: impl FnOnce() -> Duration) -> bool {
        let Some((since, cpu_before, hits)) = &mut self.began else {
            (self.began, self.stride) = (Some((now, cpu_time(), 0)), HITS_PER_LOOK.min(self.stride * 2));
            return false;
        };
        *hits += self.stride;
        let elapsed = now.duration_since(*since);
        if elapsed < SLICE {
            self.stride = HITS_PER_LOOK.min(self.stride * 2);
            return false;
        }
        // A thread that has mostly slept has been in its runtime. But it may also have waited for a CPU.
        let cpu = cpu_time();
        let is_busy = cpu.saturating_sub(*cpu_before) >= (elapsed / 8).min(SLICE * *hits as u32);
        let per_slice = (*hits as f64 * SLICE.div_duration_f64(elapsed)) as usize;
        self.stride = if is_busy { per_slice.clamp(1, HITS_PER_LOOK) } else { HITS_PER_LOOK };
        self.began = Some((now, cpu, 0));
        true
    }
}

thread_local! {
    static HABIT: Cell<CallerHabit> = const { Cell::new(CallerHabit::NEW) };
    /// Hits until the next look at the clock.
    static HITS_LEFT: Cell<usize> = const { Cell::new(HITS_PER_LOOK) };
    static SLICES: Cell<TaskSlices> = const { Cell::new(TaskSlices::NEW) };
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
    let slices = TaskSlices { began: None, ..SLICES.get() };
    SLICES.set(slices);
    HITS_LEFT.set(slices.stride);
}

/// Counts so many hits. Returns whether the task has run for long, and must yield now.
#[inline(always)]
pub(super) fn must_yield(hits: usize) -> bool {
    let left = HITS_LEFT.get().saturating_sub(hits);
    HITS_LEFT.set(left);
    left == 0 && is_slice_over()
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
    let mut slices = SLICES.get();
    let is_over =
        slices.on_look(Instant::now(), || clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default());
    SLICES.set(slices);
    HITS_LEFT.set(slices.stride);
    is_over
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spins of so many calls of a lone caller.
    fn spins(habit: &mut CallerHabit, calls: usize, are_answered: bool) -> usize {
        (0..calls).filter(|_| habit.on_call(0) == CallerWait::Spin && (habit.on_spin(are_answered), true).1).count()
    }

    /// Of 6400 hits with this time between them, those at which the task yields.
    fn yields(gap: Duration, cpu_share: f64) -> usize {
        let (mut slices, zero, mut hits, mut yields) = (TaskSlices::NEW, Instant::now(), 0, 0);
        while hits < 6400 {
            hits += slices.stride as u32;
            yields += usize::from(slices.on_look(zero + gap * hits, || (gap * hits).mul_f64(cpu_share)));
        }
        yields
    }

    #[test]
    fn a_task_yields_once_per_slice_of_work_and_seldom_if_its_thread_sleeps() {
        assert!((10..=13).contains(&yields(Duration::from_nanos(100), 1.0)));
        assert!((400..=1300).contains(&yields(Duration::from_micros(10), 1.0)));
        assert!(yields(Duration::from_millis(1), 0.5) > 6200 && yields(Duration::from_millis(20), 0.01) > 6200);
        assert_eq!(yields(Duration::from_millis(1), 0.02), 99);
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

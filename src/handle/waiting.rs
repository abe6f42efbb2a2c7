//! How a caller waits for a core, and how a caller that never has to wait lets other tasks run.
//!
//! A core that is awake answers within two microseconds; parking a thread and waking it takes several times that. So a
//! caller first spins, unless that would be in vain or in the way:
//!
//! | the caller parks at once if | because |
//! |---|---|
//! | the core was asleep | waking it takes longer than the spin |
//! | the last spins were in vain | the core is busy, waits for a disk or a peer, or needs this very CPU |
//!
//! If the thread's last call still waits, the thread has other tasks. Then a caller yields to them before it looks.
//! Its reply is usually there by then, and the task has stayed in the queue of its own thread.
//!
//! A call that is answered without parking never returns to its runtime. So a thread counts such calls, and its task
//! yields when it has run for [`SLICE`]. A runtime may need dozens of yields before it looks at its timers and sockets
//! (tokio: 61), so a task that works long between its hits yields at each.

use std::cell::Cell;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::cores::lanes::CallLanes;
use crate::data::calls::CallPlace;

/// The longest spin of a caller.
pub(super) const SPIN: Duration = Duration::from_micros(10);
/// Most calls that park at once after a spin in vain.
const MOST_SKIPPED: u16 = 255;
/// A thread knows the places of so many calls that have yielded, and prefetches them so many calls ahead.
const YIELDED_CALLS: u16 = 256;
const AHEAD: u16 = 2;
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
    /// It lets the other tasks of its thread run, and then looks again.
    Yield,
}

/// Tells the calls of a thread apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallNumber(u16);

/// What the last calls of a thread have shown. Pure.
#[derive(Clone, Copy, Debug)]
struct CallerHabit {
    last: CallNumber,
    /// Whether the last call has had its reply.
    is_answered: bool,
    /// Further calls for which it remembers that a core was asleep.
    sleepy: u8,
    /// Calls that will park at once.
    skipped: u16,
    /// So many will after the next spin in vain.
    penalty: u16,
}

impl CallerHabit {
    const NEW: CallerHabit = CallerHabit { last: CallNumber(0), is_answered: true, sleepy: 0, skipped: 0, penalty: 0 };

    fn on_call(&mut self) -> (CallNumber, CallerWait) {
        self.last.0 = self.last.0.wrapping_add(1);
        let wait = match std::mem::take(&mut self.is_answered) {
            _ if self.skipped > 0 => CallerWait::Park,
            true => CallerWait::Spin,
            false => CallerWait::Yield,
        };
        self.skipped = self.skipped.saturating_sub(1);
        self.sleepy = self.sleepy.saturating_sub(1);
        (self.last, wait)
    }

    fn on_reply(&mut self, call: CallNumber) {
        self.is_answered |= call == self.last;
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
    /// The last calls that have yielded, by their numbers.
    static YIELDED: [Cell<CallPlace>; YIELDED_CALLS as usize] = const { [const { Cell::new(CallPlace::NOWHERE) }; _] };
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

/// A call of this thread begins.
#[inline]
pub(super) fn on_call(may_spin: bool) -> (CallNumber, CallerWait) {
    let (number, wait) = with_habit(CallerHabit::on_call);
    // A core that spins may wait for itself.
    (number, if may_spin && !crate::cores::on_core() { wait } else { CallerWait::Park })
}

/// Whether this thread may sleep for a moment, in a node with this time to spin.
pub(super) fn may_nap(spin: Duration) -> bool {
    !spin.is_zero() && !crate::cores::on_core()
}

/// Passes a poll on. Unless tasks `may_park`, the task stays ready, so its runtime never looks idle.
#[inline]
pub(super) fn keep_ready<T>(polled: Poll<T>, may_park: bool, cx: &Context<'_>) -> Poll<T> {
    if polled.is_ready() || may_park || crate::cores::on_core() {
        return polled;
    }
    std::thread::yield_now();
    yield_task(cx)
}

#[inline]
pub(super) fn on_reply(call: CallNumber) {
    with_habit(|habit| habit.on_reply(call));
}

/// The last call has woken its core. Returns how it waits.
pub(super) fn on_wake_up() -> CallerWait {
    with_habit(|habit| habit.sleepy = u8::MAX);
    CallerWait::Park
}

/// A call lets the other tasks of its thread run.
#[inline]
pub(super) fn on_yield(call: CallNumber, place: CallPlace) {
    YIELDED.with(|places| places[usize::from(call.0) % places.len()].set(place));
    on_park();
}

/// As [`spin`], for a caller that has yielded. Other calls may have shown meanwhile that it would be in vain.
#[inline]
pub(super) fn look_again(call: CallNumber, lanes: &CallLanes, most: Duration, is_over: impl Fn() -> bool) {
    let habit = HABIT.get();
    // Tasks look in the order of their calls. The core may still need the lines of the latest ones.
    if (2 * AHEAD..YIELDED_CALLS).contains(&habit.last.0.wrapping_sub(call.0)) {
        YIELDED.with(|places| places[usize::from(call.0.wrapping_add(AHEAD) % YIELDED_CALLS)].get().prefetch());
    }
    if habit.skipped == 0 {
        let mut was_answered = is_over() || spins_until(most, &is_over);
        // A core that has not slept lately has other callers, and may wait for this very CPU. If all tasks parked,
        // their wake-ups would take the CPU from it again and again.
        if !was_answered && habit.sleepy == 0 {
            lanes.give_cpu();
            was_answered = is_over();
        }
        with_habit(|habit| habit.on_spin(was_answered));
    }
}

/// Spins until `is_over`, for `most` at most.
pub(super) fn spin(most: Duration, is_over: impl Fn() -> bool) {
    let was_answered = spins_until(most, is_over);
    with_habit(|habit| habit.on_spin(was_answered));
}

fn spins_until(most: Duration, is_over: impl Fn() -> bool) -> bool {
    let mut began = None;
    loop {
        if (0..SPINS_PER_LOOK).any(|_| is_over() || (std::hint::spin_loop(), false).1) {
            return true;
        }
        if began.get_or_insert_with(Instant::now).elapsed() >= most {
            return false;
        }
    }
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

    fn lone(habit: &mut CallerHabit) -> CallerWait {
        let (call, wait) = habit.on_call();
        habit.on_reply(call);
        wait
    }

    /// The spins of so many calls of a lone caller.
    fn spins(habit: &mut CallerHabit, calls: usize, are_answered: bool) -> usize {
        (0..calls).filter(|_| lone(habit) == CallerWait::Spin && (habit.on_spin(are_answered), true).1).count()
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
    fn callers_yield_to_each_other_until_one_is_alone() {
        let mut habit = CallerHabit::NEW;
        let [(first, alone), (second, in_company)] = [(); 2].map(|()| habit.on_call());
        assert_eq!([alone, in_company], [CallerWait::Spin, CallerWait::Yield]);
        habit.on_reply(first);
        assert_eq!(lone(&mut habit), CallerWait::Yield);
        habit.on_reply(second);
        assert_eq!(lone(&mut habit), CallerWait::Spin);
    }
}

//! Watches the cores from another thread: wakes one that went to sleep although it had work, and speaks for one that is
//! busy.
//!
//! [`crate::executor`] explains how that happens. Each core has a [`Pulse`]: its timer says when it will run again,
//! and a thread of the node wakes the executor if that is overdue. A wake-up from another thread always counts as
//! work, whatever the state of the tasks.
//!
//! ```text
//!   core: beat, due in 5 ms, or at the end of a sleep ── timer ──▶ beat …
//!   thread of the node: sleeps until the first beat is overdue ──▶ wake that executor, again after 5, 10, 20 … ms
//! ```
//!
//! In a cluster, the thread sends the node's heartbeat ([`crate::cluster::busy`]). That names each core that stays
//! late, or whose output waits for a long write to its disk.

use std::fs::File;
use std::future::{pending, poll_fn};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use gridkv_cluster::busy::{CoreSigns, LATE_MS, LONGEST_WORK_MS, NOTICE_MS, StallWatch};

use super::pace::{CpuShare, CpuUse, GateWait};
use crate::cluster::busy::BusyBoard;
use crate::cores::Core;
use crate::data::gate::Gate;
use crate::data::progress::{PROGRESS, note_progress};
use crate::executor;

/// How late a beat may be.
const GRACE_MS: u64 = 5;
/// The longest pause between two wake-ups of a core that does not beat, as a power of two times [`GRACE_MS`].
const MOST_DOUBLINGS: u32 = 8;
/// No beat is expected.
const NEVER: u64 = u64::MAX;
/// Bytes that a disk writes in a millisecond, at least. One that is slower hangs.
const WRITTEN_PER_MS: u64 = 10_000;
/// How often the CPU time of a core is read while it is on time.
const CPU_LOOK_MS: u64 = 1000;

/// When an executor will run tasks again, and how another thread can wake it.
#[derive(Debug)]
pub(crate) struct Pulse {
    epoch: Instant,
    /// When the next beat is due, in milliseconds since `epoch`.
    due: AtomicU64,
    /// Waker of the executor's first task, which does nothing. The node's thread locks it regularly, the core only at
    /// its start and end.
    waker: Mutex<Option<Waker>>,
    /// How long one step of its work may take, in milliseconds.
    longest_ms: AtomicU64,
    /// Its thread's [`PROGRESS`], and the file in which the kernel counts that thread's time with and without a CPU.
    thread: OnceLock<(Arc<AtomicU64>, Option<File>)>,
}

impl Pulse {
    /// The pulse of an executor that is not expected to run yet.
    pub(crate) fn new() -> Pulse {
        let (due, longest_ms) = (AtomicU64::new(NEVER), AtomicU64::new(LONGEST_WORK_MS));
        Pulse { epoch: Instant::now(), due, waker: Mutex::new(None), longest_ms, thread: OnceLock::new() }
    }

    fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    fn at(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_millis() as u64
    }

    /// Records that the executor runs, and will run again at that time at the latest.
    fn beat(&self, until: Instant) {
        self.due.store(self.at(until), Ordering::Relaxed);
    }

    /// Runs on a new executor, until other threads can wake it. They can do so until it ends.
    pub(crate) async fn begin(self: Arc<Self>) {
        let pulse = self.clone();
        executor::spawn_inert(async move {
            let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            *pulse.lock() = Some(waker);
            let _until = PulseEnd(pulse);
            pending::<()>().await;
        });
        while self.lock().is_none() {
            yield_now().await;
        }
        self.beat(Instant::now() + Duration::from_millis(GRACE_MS));
    }

    /// What can be seen of an executor whose beat was `due` then.
    fn signs(&self, due: u64) -> Option<CoreSigns> {
        let (progress, statistics) = self.thread.get()?;
        let queued_ms = statistics.as_ref().and_then(cpu_times).map_or(0, |(_, queued_ms)| queued_ms);
        let [progress, longest_ms] = [progress, &self.longest_ms].map(|number| number.load(Ordering::Relaxed));
        Some(CoreSigns { due, progress, queued_ms, longest_ms })
    }

    /// What its thread has done since the last look. Where the system does not tell, it has worked.
    fn cpu_use(&self, share: &mut CpuShare) -> CpuUse {
        self.cpu_times().map_or(CpuUse::Worked, |times| share.look(self.now(), times))
    }

    fn cpu_times(&self) -> Option<(u64, u64)> {
        cpu_times(self.thread.get()?.1.as_ref()?)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self) {
        if let Some(waker) = &*self.lock() {
            waker.wake_by_ref();
        }
    }
}

/// For how many milliseconds a thread has run and has waited for a CPU, by its `schedstat`.
fn cpu_times(statistics: &File) -> Option<(u64, u64)> {
    let mut text = [0; 80];
    let len = statistics.read_at(&mut text, 0).ok()?;
    let mut numbers = str::from_utf8(&text[..len]).ok()?.split(' ').map(|ns| Some(ns.parse::<u64>().ok()? / 1_000_000));
    numbers.next()?.zip(numbers.next()?)
}

/// Sees whether the output of a core waits for a long write, for no longer than its bytes explain.
#[derive(Default)]
struct LongWrite {
    /// How far the log was on disk when the wait began, and when that was.
    began: Option<(u64, u64)>,
}

impl LongWrite {
    fn is_under_way(&mut self, now: u64, gate: &Gate) -> bool {
        let allowed = (gate.awaited_bytes() / WRITTEN_PER_MS).min(LONGEST_WORK_MS);
        self.began.take_if(|(safe, _)| *safe != gate.safe() || allowed < LATE_MS);
        allowed >= LATE_MS && now < self.began.get_or_insert((gate.safe(), now)).1 + allowed
    }
}

/// Ends a pulse together with its executor, whose wakers must not outlive it.
struct PulseEnd(Arc<Pulse>);

impl Drop for PulseEnd {
    fn drop(&mut self) {
        self.0.due.store(NEVER, Ordering::Relaxed);
        self.0.lock().take();
    }
}

/// A core's own end of its pulse.
pub(super) struct CorePulse {
    pulse: Arc<Pulse>,
    write: LongWrite,
    wait: GateWait,
}

impl CorePulse {
    pub(super) fn new(core: &Core, pulse: Arc<Pulse>) -> CorePulse {
        if core.clustered {
            pulse.thread.get_or_init(|| (PROGRESS.with(Arc::clone), File::open("/proc/thread-self/schedstat").ok()));
        }
        CorePulse { pulse, write: LongWrite::default(), wait: GateWait::default() }
    }

    /// Says when the core will run again.
    pub(super) fn beat(&mut self, core: &Core, now: Instant, until: Instant) {
        if core.clustered {
            let state = core.state.borrow();
            let longest_ms = (state.settings.script_time().as_millis() as u64).max(LONGEST_WORK_MS);
            self.pulse.longest_ms.store(longest_ms, Ordering::Relaxed);
            if self.write.is_under_way(self.pulse.at(now), &state.gate) {
                // No answer passes the gate, so the core is late from now on. The write counts as progress.
                self.pulse.due.fetch_min(self.pulse.at(now), Ordering::Relaxed);
                core.topology.busy.note_long_work();
                self.wait = GateWait::default();
                return note_progress();
            }
            if state.gate.may_shut() {
                let now = self.pulse.at(now);
                let late = now.saturating_sub(self.pulse.due.load(Ordering::Relaxed));
                if let Some(ms) = self.wait.look(now, late, &state.gate) {
                    core.topology.busy.note_delay(core.id.index(), ms, true);
                }
            }
        }
        self.pulse.beat(until);
    }
}

/// Sends the heartbeat if it `is_due`, or if a core is late. Returns the milliseconds after which a core may be late;
/// `None` if one is.
fn announce(
    pulses: &[Arc<Pulse>],
    stalls: &mut [(StallWatch, CpuShare)],
    board: &BusyBoard,
    is_due: bool,
) -> Option<u64> {
    let (mut late, mut wait) = (Vec::new(), NOTICE_MS);
    for (core, (pulse, (stall, share))) in (0..).zip(pulses.iter().zip(stalls)) {
        let (now, due) = (pulse.now(), pulse.due.load(Ordering::Relaxed));
        let late_at = due.saturating_add(LATE_MS);
        if now < late_at {
            wait = wait.min(late_at - now);
            if share.looked_at + CPU_LOOK_MS <= now && board.has_audience() {
                pulse.cpu_use(share);
            }
        } else if let Some(signs) = board.has_audience().then(|| pulse.signs(due)).flatten() {
            let (stall, ms) = stall.look(now, signs);
            late.push((core, stall, ms));
            // The first core answers the probes, so their round trips show its delay.
            match (core, pulse.cpu_use(share)) {
                (0, CpuUse::Worked) => board.note_long_work(),
                (1.., CpuUse::Queued(ms)) if 2 * ms >= now - due => board.note_delay(core.into(), now - due, false),
                _ => {}
            }
        }
    }
    if late.is_empty() && !is_due {
        return Some(wait);
    }
    board.announce(&late);
    late.is_empty().then_some(wait)
}

/// Watches the pulses of a node, on a thread of its own, until `ended` is disconnected.
pub(crate) fn watch(pulses: &[Arc<Pulse>], board: &BusyBoard, ended: &flume::Receiver<()>) {
    // Per core: the missed beat, the number of wake-ups for it, and the time of the next one.
    let mut missed = vec![(NEVER, 0, 0); pulses.len()];
    let (mut stalls, mut announce_at) = (vec![Default::default(); pulses.len()], Instant::now());
    let (mut heartbeat_at, mut of_first) = (announce_at, CpuShare::default());
    loop {
        let first = pulses.first().filter(|it| of_first.looked_at + CPU_LOOK_MS <= it.now() && board.has_audience());
        if let Some((now, times)) = first.and_then(|pulse| Some((pulse.now(), pulse.cpu_times()?))) {
            board.note_cpu(of_first.percent(now, times));
        }
        let now = Instant::now();
        board.note_running(now);
        // A look that comes a little early saves a wake-up.
        let soon = now + Duration::from_millis(GRACE_MS);
        if announce_at <= soon {
            let is_due = heartbeat_at <= soon;
            let late_after = announce(pulses, &mut stalls, board, is_due);
            if is_due || late_after.is_none() {
                heartbeat_at = now + Duration::from_millis(NOTICE_MS);
            }
            announce_at = late_after.map_or(heartbeat_at, |ms| heartbeat_at.min(now + Duration::from_millis(ms)));
        }
        let mut wait = (announce_at - now).as_millis() as u64;
        for (pulse, (beat, woken, again)) in pulses.iter().zip(&mut missed) {
            let (now, due) = (pulse.now(), pulse.due.load(Ordering::Relaxed));
            if due != *beat {
                (*beat, *woken, *again) = (due, 0, due.saturating_add(GRACE_MS));
            }
            if now >= *again {
                pulse.wake();
                *again = now + (GRACE_MS << (*woken).min(MOST_DOUBLINGS));
                *woken += 1;
            }
            wait = wait.min(*again - now);
        }
        if let Err(flume::RecvTimeoutError::Disconnected) = ended.recv_timeout(Duration::from_millis(wait.max(1))) {
            return board.close_socket();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Release);
        }
    }

    #[test]
    fn a_write_is_long_for_as_long_as_its_bytes_may_take() {
        let (mut write, mut gate) = (LongWrite::default(), Gate::default());
        gate.note(100_000);
        assert!(!write.is_under_way(0, &gate), "a short write gets no excuse, so a disk that hangs is noticed");
        gate.note(20_000_000);
        assert_eq!([10, 2009, 2010].map(|now| write.is_under_way(now, &gate)), [true, true, false]);
        gate.release(10_000_000);
        assert_eq!([3000, 3999, 4000].map(|now| write.is_under_way(now, &gate)), [true, true, false]);
    }

    #[test]
    fn the_wait_for_a_cpu_is_the_second_number_of_the_statistics() {
        let path = std::env::temp_dir().join(format!("gridkv-schedstat-{}", std::process::id()));
        std::fs::write(&path, "9000000000 1234567890 42\n").unwrap();
        assert_eq!(cpu_times(&File::open(&path).unwrap()), Some((9000, 1234)));
        std::fs::remove_file(path).unwrap();
    }

    /// The real stall cannot be caused on purpose: an executor whose preemption timer is short enough for it may
    /// not even start.
    #[test]
    fn a_core_that_is_late_is_woken_again_and_again_and_others_are_left_alone() {
        let woken: [Arc<Woken>; 2] = Default::default();
        let pulses = woken.clone().map(|woken| {
            let pulse = Pulse::new();
            *pulse.waker.lock().unwrap() = Some(Waker::from(woken));
            Arc::new(pulse)
        });
        pulses[0].beat(Instant::now());
        pulses[1].beat(Instant::now() + Duration::from_secs(3600));
        let (alive, ended) = flume::bounded::<()>(0);
        std::thread::scope(|threads| {
            threads.spawn(|| watch(&pulses, &BusyBoard::new(2), &ended));
            while woken[0].0.load(Ordering::Acquire) < 3 {
                std::thread::yield_now();
            }
            drop(alive);
        });
        assert_eq!(woken[1].0.load(Ordering::Acquire), 0);
    }
}

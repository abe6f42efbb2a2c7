//! Wakes an executor that went to sleep although it had work.
//!
//! [`crate::executor`] explains how that happens. Each core has a [`Pulse`]: a task says when it will run again,
//! and a thread of the node wakes the executor if that is overdue. A wake-up from another thread always counts as
//! work, whatever the state of the tasks.
//!
//! ```text
//!   core: beat, due in 5 ms (100 ms while the core sleeps) ── timer ──▶ beat …
//!   thread of the node: sleeps until the first beat is overdue ──▶ wake that executor, again after 5, 10, 20 … ms
//! ```

use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;

use crate::clock::unix_ms;
use crate::cores::CoreRc;
use crate::executor;

/// Time between two beats while a core has work. A core that stalls does so for little longer.
const BUSY: Duration = Duration::from_millis(5);
/// Time between two beats while the core sleeps.
const IDLE: Duration = Duration::from_millis(100);
/// How late a beat may be.
const GRACE_MS: u64 = 5;
/// The longest pause between two wake-ups of a core that does not beat, as a power of two times [`GRACE_MS`].
const MOST_DOUBLINGS: u32 = 8;
/// No beat is expected.
const NEVER: u64 = u64::MAX;

/// When an executor will run tasks again, and how another thread can wake it.
#[derive(Debug)]
pub(crate) struct Pulse {
    epoch: Instant,
    /// When the next beat is due, in milliseconds since `epoch`.
    due: AtomicU64,
    /// Waker of the executor's first task, which does nothing. The node's thread locks it regularly, the core only at
    /// its start and end.
    waker: Mutex<Option<Waker>>,
}

impl Pulse {
    /// The pulse of an executor that is not expected to run yet.
    pub(crate) fn new() -> Pulse {
        Pulse { epoch: Instant::now(), due: AtomicU64::new(NEVER), waker: Mutex::new(None) }
    }

    fn now(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }

    /// Records that the executor runs, and will run again after `wait` at the latest.
    fn beat(&self, wait: Duration) {
        self.due.store(self.now() + wait.as_millis() as u64, Ordering::Relaxed);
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
        self.beat(BUSY);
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

/// Ends a pulse together with its executor, whose wakers must not outlive it.
struct PulseEnd(Arc<Pulse>);

impl Drop for PulseEnd {
    fn drop(&mut self) {
        self.0.due.store(NEVER, Ordering::Relaxed);
        self.0.lock().take();
    }
}

/// Has a core say when it will run again, until it stops.
pub(crate) fn start(core: &CoreRc, pulse: Arc<Pulse>) {
    let core = std::rc::Rc::downgrade(core);
    executor::spawn(async move {
        loop {
            let Some(awake) = core.upgrade() else { return };
            if awake.stopping.get() {
                return;
            }
            // No turns run while tasks work only on this core's data, but these tasks need the time.
            awake.state.borrow_mut().now = unix_ms();
            awake.state.borrow_mut().attend_heat();
            let wait = if awake.asleep.get() && awake.tasks.get() == 0 { IDLE } else { BUSY };
            drop(awake);
            pulse.beat(wait);
            executor::sleep(wait).await;
        }
    });
}

/// Watches the pulses of a node, on a thread of its own, until `ended` is disconnected.
pub(crate) fn watch(pulses: &[Arc<Pulse>], ended: &flume::Receiver<()>) {
    // Per core: the missed beat, the number of wake-ups for it, and the time of the next one.
    let mut missed = vec![(NEVER, 0, 0); pulses.len()];
    loop {
        let mut wait = IDLE.as_millis() as u64;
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
            return;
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
        pulses[0].beat(Duration::ZERO);
        pulses[1].beat(Duration::from_secs(3600));
        let (alive, ended) = flume::bounded::<()>(0);
        std::thread::scope(|threads| {
            threads.spawn(|| watch(&pulses, &ended));
            while woken[0].0.load(Ordering::Acquire) < 3 {
                std::thread::yield_now();
            }
            drop(alive);
        });
        assert_eq!(woken[1].0.load(Ordering::Acquire), 0);
    }
}

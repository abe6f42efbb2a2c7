//! Runs computations that can pause as a task of a core, which gets its turns in between.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::cores::CoreRc;
use crate::cores::slices::SlicePauses;
use crate::data::pace::LONG_WORK_SLICE;
use crate::executor;

/// The pace of one task.
pub(crate) struct SlicedTask<'a> {
    pub(crate) core: &'a CoreRc,
    slice_began: Cell<Instant>,
    pauses: Cell<SlicePauses>,
    /// Whether the computation is pending because it sleeps. Otherwise it can go on at once.
    is_asleep: Cell<bool>,
}

impl<'a> SlicedTask<'a> {
    pub(crate) fn new(core: &'a CoreRc) -> SlicedTask<'a> {
        let (pauses, is_asleep) = Default::default();
        SlicedTask { core, slice_began: Instant::now().into(), pauses, is_asleep }
    }

    /// Runs a computation to its end. It may wait only through [`SlicedTask::sleep`].
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let step = poll_fn(|cx| match work.as_mut().poll(cx) {
                Poll::Pending if self.is_asleep.get() => Poll::Pending,
                step => Poll::Ready(step),
            });
            let step = step.await;
            self.pause_if_due().await;
            if let Poll::Ready(result) = step {
                return result;
            }
        }
    }

    /// Lets the core do other work if this slice is over.
    async fn pause_if_due(&self) {
        if self.slice_began.get().elapsed() >= LONG_WORK_SLICE {
            let mut pauses = self.pauses.take();
            pauses.pause(self.core).await;
            self.pauses.set(pauses);
            self.slice_began.set(Instant::now());
        }
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.is_asleep.set(true);
        executor::sleep(time).await;
        self.is_asleep.set(false);
        self.slice_began.set(Instant::now());
    }
}

/// Pauses between two looks at something that no event announces. Each is twice as long as the last, up to 20 ms.
#[derive(Default)]
pub(crate) struct GrowingPause(u32);

impl GrowingPause {
    pub(crate) fn next(&mut self) -> Duration {
        self.0 = (2 * self.0).clamp(50, 20_000);
        Duration::from_micros(self.0.into())
    }
}

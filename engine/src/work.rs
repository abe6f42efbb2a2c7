//! Computations that can pause: futures that wait for nothing, and yield after each few elements.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// Elements between two chances to pause.
pub(crate) const STEP: usize = 128;

/// Counts the work of a computation.
#[derive(Debug, Default)]
pub(crate) struct WorkMeter(usize);

impl WorkMeter {
    /// Call it for each element. The computation may pause here.
    #[inline]
    pub(crate) fn tick(&mut self) -> impl Future<Output = ()> + use<> {
        self.0 += 1;
        let mut pauses = self.0.is_multiple_of(STEP);
        std::future::poll_fn(move |_| if std::mem::take(&mut pauses) { Poll::Pending } else { Poll::Ready(()) })
    }
}

/// Runs such a computation to its end.
pub(crate) fn without_pause<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}

//! Limits how many tasks do something at a time. The others wait in the order of their arrival, on any core.
//!
//! The semaphore of tokio needs no runtime. That of async-lock would let a task in a loop overtake those that wait.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Rounds of scans and deletions that a core has under way. Each has a bounded size, so this bounds their memory and
/// their work in one turn, however many clients ask.
pub(crate) const ROUNDS: usize = 8;
/// Commands about the node, such as `INFO`, that begin between two turns of a core.
pub(crate) const STARTS: usize = 8;

#[derive(Debug)]
pub(crate) struct TaskPermits(Semaphore);

// `GridKv` promises this. The semaphore lacks it if the application turns on tokio's feature `parking_lot`.
impl std::panic::RefUnwindSafe for TaskPermits {}

impl TaskPermits {
    pub(crate) fn new(count: usize) -> TaskPermits {
        TaskPermits(Semaphore::new(count))
    }

    /// Waits for a permit, which returns when it is dropped.
    pub(crate) async fn take(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("nobody closes it")
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_waiter_that_is_dropped_passes_its_permit_on_and_nobody_overtakes() {
        let permits = TaskPermits::new(1);
        let held = block_on(permits.take());
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(permits.take()));
        assert!(block_on(poll_once(&mut first)).is_none() && block_on(poll_once(&mut second)).is_none());
        drop(held);
        drop(first);
        assert!(block_on(poll_once(permits.take())).is_none());
        assert!(block_on(poll_once(second)).is_some());
    }
}

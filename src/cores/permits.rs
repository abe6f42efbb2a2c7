//! Limits the rounds of scans and deletions that a core has under way. Each round has a bounded size, so this bounds
//! their memory and their work in one turn, however many clients ask. The others wait in the order of their arrival.

const ROUNDS: usize = 8;

/// A channel that holds one item for each permit in use.
pub(crate) struct RoundPermits(flume::Sender<()>, flume::Receiver<()>);

/// Allows one round, until it is dropped.
pub(crate) struct RoundPermit<'a>(&'a RoundPermits);

impl RoundPermits {
    pub(crate) fn new() -> RoundPermits {
        let (sender, receiver) = flume::bounded(ROUNDS);
        RoundPermits(sender, receiver)
    }

    /// Only for tasks that run to their end: a waiter that is dropped may have got its permit.
    pub(crate) async fn take(&self) -> RoundPermit<'_> {
        self.0.send_async(()).await.expect("the receiver is here");
        RoundPermit(self)
    }
}

impl Drop for RoundPermit<'_> {
    fn drop(&mut self) {
        let _ = self.0.1.try_recv();
    }
}

//! Lets work that cannot be interrupted show that it goes on, so that its core is not taken for
//! [stuck](gridkv_cluster::busy).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    /// Changes with each step of a script or a transaction on this thread. The node's watching thread reads it.
    pub(crate) static PROGRESS: Arc<AtomicU64> = Arc::default();
}

/// Shows that long work goes on.
#[inline]
pub(crate) fn note_progress() {
    PROGRESS.with(|steps| steps.store(steps.load(Ordering::Relaxed) + 1, Ordering::Relaxed));
}

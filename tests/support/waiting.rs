//! Waits for conditions, and tells the threads of a test when to end.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long a test waits before it fails. Long, because only a broken node reaches it.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` returns a value. Panics with `what` after [`PATIENCE`].
pub fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < PATIENCE, "still not so after {PATIENCE:?}: {what}");
        // Each look costs the nodes CPU time, so a long wait has fewer.
        std::thread::sleep((began.elapsed() / 16).clamp(Duration::from_millis(5), Duration::from_millis(25)));
    }
}

/// Sets a flag when it is dropped, so that the other threads of a test end even if this one fails.
pub struct RaiseOnDrop<'a>(pub &'a AtomicBool);

impl Drop for RaiseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

//! The pause between two slices of a long task.
//!
//! The executor on io_uring looks for events only when its timer preempts a queue, and after a sleep that timer may not
//! be set. A task that only yields would then keep the core, and no client could wake the turn loop.

use std::time::{Duration, Instant};

use crate::cores::Core;
use crate::executor;

/// A task goes on for so long without a turn of its core. That is longer than the executor's own period.
const LONGEST_RUN: Duration = Duration::from_millis(5);
/// Long enough to be a real timer.
const SHORTEST_SLEEP: Duration = Duration::from_micros(20);

/// Since when a task has had its core alone, and the core's turns until then.
#[derive(Default)]
pub(crate) struct SlicePauses(Option<(Instant, u64)>);

impl SlicePauses {
    /// Lets other tasks run, and now and then those that wait for an event.
    pub(crate) async fn pause(&mut self, core: &Core) {
        let turns = {
            let metrics = &core.state.borrow().metrics;
            metrics.busy_turns + metrics.idle_turns
        };
        self.0.take_if(|(_, seen)| *seen != turns);
        if self.0.get_or_insert_with(|| (Instant::now(), turns)).0.elapsed() < LONGEST_RUN {
            return futures_lite::future::yield_now().await;
        }
        self.0 = None;
        executor::sleep(SHORTEST_SLEEP).await;
    }
}

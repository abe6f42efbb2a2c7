//! Leads work that is more than one request to one core to where it can run as one step, and returns when its changes
//! are safe. That is all work with the plan `Coordinated`: scripts, and transactions or commands over several cores.
//!
//! ```text
//!   work ──▶ Coordination::run ──▶ results
//!     ▲             │ nothing was done
//!     └─────────────┴── MissingKeys: again, with more keys   ·   Moved: again, after a pause
//!                       keys have new names: again, with those   ·   Locked: again, when the keys are free
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `work` | what work is packed as, and which keys it names |
//! | `round` | how one core runs several works in a row |
//! | `alone` | the [`Coordination`] of a node that is alone, within one core |
//! | `primary` | that of a cluster, within one shard |
//! | `lock_waits` | how work or a run that a lock has refused waits for its keys |
//! | `reply_room` | when work with a long reply may go to its primary |
//! | `runs` | where a run of the application goes, and how a run within one shard gets to its core |
//! | `barriers` | how reads at level `one` come to show what a sequencer has answered |
//! | `copies` | when a core of a cluster answers reads from its own copies |
//! | `leased` | how read-only scripts and their like borrow the keys of those copies, under leases |
//! | `spanning` | that of both, over several cores or shards; changes of the layout of keys |
//! | `detour` | how a plain request follows a key that has moved |
//! | `captures` | in which order the keys of one moment are read from all shards |
//! | `walks` | how a walk over all shards misses no key that moves |
//!
//! Not here: running the steps ([`crate::data::atomic`]), and the commands about the node that work defers or asks
//! (`commands/coordinated.rs`).

mod alone;
mod barriers;
mod captures;
mod copies;
mod detour;
mod leased;
mod lock_waits;
mod primary;
mod reply_room;
mod round;
mod runs;
mod spanning;
pub(crate) mod walks;
mod work;

use std::time::Duration;

use gridkv_engine::together::layout::LAYOUT_SHARD;

pub(crate) use barriers::{all_shards, pass_read_barriers};
pub(crate) use captures::CaptureReader;
pub(crate) use detour::Detour;
pub(crate) use round::{RoundResults, WorkRound, failed};
pub(crate) use runs::{RunOutcome, first_refusal, run_as_one_step, run_in_order, start_run_errands};
pub(crate) use spanning::{at_one_moment, finish_overdue, first_round, flush, flush_cores, layout};
pub(crate) use work::{PlacedWork, source_of};

use crate::cores::CoreRc;
use crate::data::atomic::{WorkError, WorkHalt};
use crate::data::moved::STILL_MOVING;
use crate::executor;
use work::KeySet;

/// How often, and after which pause, work is tried again while the cores begin or cease to share their shards,
/// or while a primary answers the questions of a script.
const TRIES: (u32, Duration) = (200, Duration::from_millis(10));

/// After so many new names in a row, work has the keys stay where they are. One that needs all shards could starve.
const NAMES_BEFORE_PAUSE: u32 = 6;

/// Work takes locks itself after so many waits for them.
const MOST_LOCK_WAITS: u8 = 10;

/// A way to keep other requests away from the keys of some work while it runs.
trait Coordination {
    /// Runs the first works of a round, at least one, each as one step. The first is known to use `keys`.
    async fn run(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry>;
}

/// Why a try has done nothing.
enum WorkRetry {
    /// The work has used a key that it had not named. The next try needs these.
    MissingKeys(KeySet),
    /// It has met a lock in a cluster with a sequencer. To take them itself, it needs these keys.
    Locked(KeySet),
    /// The keys are served elsewhere, or not at present.
    Moved,
}

/// Runs the first works of a round, at least one.
pub(crate) async fn run(core: &CoreRc, round: &WorkRound) -> RoundResults {
    let (mut renamed, mut more, mut names, mut lock_waits) = (None, None, 0, 0);
    for _ in 0..TRIES.0 {
        let round: &WorkRound = renamed.as_ref().unwrap_or(round);
        let keys = more.as_ref().unwrap_or(&round[0].keys);
        let tried = match core.topology.flushes.is_shared() {
            false => alone::OnCores(core).run(keys, round).await,
            true => primary::OnPrimary(core).run(keys, round).await,
        };
        match tried {
            Ok(mut results) => {
                drop_moved(&mut results);
                if !results.is_empty() {
                    return results;
                }
                names += 1;
                if Box::pin(catch_up(core, &round[0], names)).await.is_err() {
                    break;
                }
                (renamed, more) = (Some(WorkRound::from([round[0].renamed(core)])), None);
            }
            Err(WorkRetry::MissingKeys(keys)) => more = Some(keys),
            Err(WorkRetry::Locked(keys)) => {
                lock_waits += 1;
                if lock_waits > MOST_LOCK_WAITS || !Box::pin(await_locks(core, &round[0], lock_waits)).await {
                    more = Some(keys);
                }
            }
            Err(WorkRetry::Moved) => executor::sleep(TRIES.1).await,
        }
    }
    failed(1, &if names > 0 { WorkError::Unavailable(STILL_MOVING.into()) } else { WorkError::NoLog })
}

/// Waits until the keys that work names are free. Returns whether another try without locks makes sense.
async fn await_locks(core: &CoreRc, placed: &PlacedWork, waits: u8) -> bool {
    if waits > 2 {
        // The lock may be on a key that it does not name.
        executor::sleep(Duration::from_millis(1 << (waits - 3))).await;
    }
    let keys = placed.named_keys(core);
    // A moved key looks like a locked one, and only the ledger tells them apart.
    lock_waits::await_keys(core, keys.iter().map(Vec::as_slice), waits).await.is_empty()
        && core.topology.owners.layout_version() == placed.layout
}

/// Waits for a newer layout than that of work which has been refused so many times.
async fn catch_up(core: &CoreRc, placed: &PlacedWork, refusals: u32) -> Result<(), String> {
    let (owners, first) = (&core.topology.owners, placed.keys.first);
    // The shard that has refused it may be any of its own. The layout's own shard knows what each of them does.
    for shard in first.map(|hash| owners.keyspace().shard(hash)).into_iter().chain([LAYOUT_SHARD]) {
        if owners.layout_version() == placed.layout {
            layout::read(core, shard).await?;
        }
    }
    if refusals.is_multiple_of(NAMES_BEFORE_PAUSE) && owners.rules().is_changing() {
        walks::pause_moves(core, Duration::from_millis(20) * refusals).await?;
    } else if owners.layout_version() == placed.layout {
        executor::sleep(TRIES.1.min(Duration::from_micros(100) * refusals)).await;
    }
    core.follow_layout();
    Ok(())
}

/// Work whose keys have moved has not run, and begins the next round. A shard refuses all works of a request at once.
fn drop_moved(results: &mut RoundResults) {
    while results.pop_if(|(last, _)| matches!(last, Err(WorkHalt::Error(WorkError::Moved)))).is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_work_of_a_round_that_is_refused_as_moved_gets_that_as_its_result() {
        let mut results = failed(1, &WorkError::Late);
        results.extend(failed(3, &WorkError::Moved));
        drop_moved(&mut results);
        assert_eq!(results.len(), 1);
    }
}

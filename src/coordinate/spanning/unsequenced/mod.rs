//! What saves round trips for transactions in a cluster whose ordinary work takes locks: one without a sequencer, or
//! at a level that has none. With a sequencer only rare work takes locks, and none of this is entered.
//!
//! | file | saves |
//! |---|---|
//! | `joining` | a round trip for each script of a pipeline: they run as one transaction |
//! | `sharing` | a lock and a commit for each client that waits for one key |
//! | `scouting` | a round trip for each level of keys that a script has not declared |
//! | `owed` | the round trip of the releases: the client is answered at the commit |
//!
//! None of them changes a result. [`applies`] is the only door.

pub(super) mod joining;
pub(super) mod owed;
mod scouting;
pub(super) mod sharing;

use crate::coordinate::work::{PlacedWork, has_sequencer};
use crate::cores::CoreRc;

/// Whether some work may take these shortcuts.
pub(super) fn applies(core: &CoreRc, placed: &PlacedWork) -> bool {
    core.topology.flushes.is_shared() && !has_sequencer(core, placed.level)
}

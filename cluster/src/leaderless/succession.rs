//! When another node takes over the conditional commands of a shard while the last orderer lives: what that one has
//! begun is finished, not lost.
//!
//! ```text
//!   last orderer                              new orderer
//!     │ a command ran, its write is under way    │
//!     │◀─────────── map: another orderer ───────▶│ orders nothing for a moment
//!     │ Inherit{the write} ─────────────────────▶│ stores it, if none of its own commands has written there
//!     │◀───────────────────────────────── Wrote ─┤ its next command finds it
//!     │ acknowledged, once a quorum has it, too
//! ```
//!
//! Why this is safe: a command sees whatever its orderer has in its own store. So an inherited write comes before all
//! commands of the new orderer that write. Once one of them has written, nothing of that shard is inherited any more,
//! and the client of the last orderer reads that the outcome is unknown. Time is not part of the rule: the moment of
//! waiting only makes it rare that the writes come too late.
//!
//! If a map was missed, another node may have ordered in between, and nothing is inherited.

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use crate::ids::{NodeNo, Now};

/// How long a new orderer waits for the writes of the last one. Nodes adopt a map within a few milliseconds of each
/// other.
const WAIT_MS: Millis = 20;

/// From whom this core inherits the writes of a shard, and until when it waits for them.
#[derive(Clone, Copy, Debug)]
struct Succession {
    from: NodeNo,
    until: Millis,
}

/// The shards of this core that it orders since another node did, and in which none of its own commands has written.
#[derive(Debug, Default)]
pub(crate) struct Successions(BTreeMap<ShardId, Succession>);

impl Successions {
    /// A map was missed: whoever ordered in it is not known.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The next map names an orderer for a shard: this node (`is_me`) or another one. `last` ordered before.
    pub(crate) fn on_orderer(&mut self, now: Now, shard: ShardId, last: Option<NodeNo>, is_me: bool) {
        match last {
            Some(from) if is_me => _ = self.0.insert(shard, Succession { from, until: now.mono + WAIT_MS }),
            _ if !is_me => _ = self.0.remove(&shard),
            _ => {}
        }
    }

    /// Whether commands have to wait for writes of the last orderer.
    pub(crate) fn waits(&self, now: Now, shard: ShardId) -> bool {
        self.0.get(&shard).is_some_and(|succession| now.mono < succession.until)
    }

    /// A command of this core writes.
    pub(crate) fn end(&mut self, shard: ShardId) {
        self.0.remove(&shard);
    }

    /// Whether a write of `from` may be inherited.
    pub(crate) fn takes(&self, from: NodeNo, shard: ShardId) -> bool {
        self.0.get(&shard).is_some_and(|succession| succession.from == from)
    }
}

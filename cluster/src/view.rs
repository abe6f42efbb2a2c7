//! What one core knows of its cluster: the map that it has adopted, the reachable nodes, and its own shards.
//!
//! The machines of a core read it. Only their hub changes it, with news from the control plane ([`crate::control`]).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount, ShardId};

use crate::ids::NodeNo;
use crate::map::{Map, Placement};

/// What a core knows of its cluster.
#[derive(Clone, Debug)]
pub struct View {
    /// This incarnation of this node; 0 before it is admitted.
    pub me: NodeNo,
    /// The map that this core has adopted.
    pub map: Arc<Map>,
    /// Who can be reached, this node included.
    pub alive: BTreeSet<NodeNo>,
    /// The shards of this core.
    pub owned: Range<u16>,
    /// This node has to think that it is cut off: it answers no read alone, and begins no write that one copy is enough
    /// for.
    pub isolated: bool,
    /// This node's clock is wrong: it makes no versions.
    pub quarantined: bool,
    /// When this node will end although others need its copies, if it is stopping.
    pub ends_at: Option<Millis>,
}

impl View {
    /// How keys map to shards.
    pub fn keyspace(&self) -> Keyspace {
        let shards = ShardCount::new(self.map.placements.len() as u32).expect("a checked map has a valid number");
        Keyspace { seed: self.map.seed, shards, by_slots: true }
    }

    /// The shard of a hash.
    pub fn shard(&self, hash: KeyHash) -> ShardId {
        ShardId((hash.0 >> (64 - self.map.placements.len().trailing_zeros())) as u16)
    }

    /// Who holds the shard of a hash.
    pub fn placement_of(&self, hash: KeyHash) -> &Placement {
        self.map.placement(self.shard(hash))
    }

    /// Whether a node can be reached.
    pub fn is_alive(&self, node: NodeNo) -> bool {
        self.alive.contains(&node)
    }
}

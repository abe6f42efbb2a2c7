//! The read caches of a node's threads, for one core. They answer under its leases, also while that core stands still.

use std::collections::BTreeMap;

use gridkv_cluster::log::LeaseEnds;
use gridkv_engine::Millis;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::KeyStamp;

use crate::log::history::CommandRun;
use crate::log::lists::CellNo;

/// What a thread has read of a key.
#[derive(Clone, Debug)]
pub enum CachedState {
    /// A `GET` that has not been given to a client.
    Run(Box<CommandRun>),
    /// A list, by its number.
    List(usize, CellNo),
}

/// The answer of a core to a thread.
#[derive(Clone, Debug)]
pub struct CachedRead {
    /// That of the key.
    pub hash: KeyHash,
    /// Its shard.
    pub shard: ShardId,
    /// How long it holds.
    pub stamp: KeyStamp,
    /// What was read.
    pub state: CachedState,
}

#[derive(Debug)]
pub struct ThreadCaches {
    /// What the core shares with them.
    pub changes: ChangeTable,
    /// The same.
    pub ends: LeaseEnds,
    /// By the hash of their keys.
    pub reads: BTreeMap<KeyHash, CachedRead>,
}

impl ThreadCaches {
    /// The reads that would be hits at these times.
    pub fn hits(&self, clock: Millis, wall: Millis) -> impl Iterator<Item = &CachedRead> {
        self.reads.values().filter(move |CachedRead { hash, shard, stamp, .. }| {
            self.ends.holds(*shard, || clock)
                && self.changes.current(*hash) == stamp.change
                && (stamp.expires_at == 0 || wall < stamp.expires_at)
        })
    }
}

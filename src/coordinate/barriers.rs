//! Makes this node's reads at level `one` show what a sequencer has answered.
//!
//! A sequenced request passes through one shard of its node, and the copies of its other shards may still lack their
//! parts when it ends. After a barrier, no read of that shard through this node shows less than the primary had then.

use std::collections::BTreeSet;
use std::sync::Arc;

use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::{KeyHash, ShardId};

use super::work::has_lone_sequencer_core;
use crate::cluster::requests::ShardOrder;
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, spawn_counted};

/// Whether the parts for this node's copies may come later than the reply of the sequencer. Between two single cores,
/// all takes one link.
pub(super) fn copies_may_lag(core: &CoreRc) -> bool {
    !has_lone_sequencer_core(core) || core.topology.cores() > 1
}

/// Ends a sequenced call of the application that has used these keys, or any.
pub(super) async fn await_copies(core: &CoreRc, keys: Option<Vec<KeyHash>>) {
    if core.topology.copy_readers.on_sequenced() {
        let keyspace = core.topology.owners.keyspace();
        let shards = keys.map(|keys| keys.into_iter().map(|hash| keyspace.shard(hash)).collect());
        Box::pin(pass_read_barriers(core, shards.unwrap_or_else(|| all_shards(core)))).await;
    }
}

pub(crate) fn all_shards(core: &CoreRc) -> BTreeSet<ShardId> {
    (0..core.topology.owners.keyspace().shards.get()).map(ShardId).collect()
}

/// Sends a barrier to each of these shards, and waits. One that fails must not keep a client from the level `one`.
pub(crate) async fn pass_read_barriers(core: &CoreRc, shards: BTreeSet<ShardId>) {
    let shards = Arc::new(shards);
    let pass = move |core: &CoreRc| {
        let owned = core.replicated_log().is_some().then_some(core.state.borrow().store.owned());
        let own = shards.iter().filter(|shard| owned.as_ref().is_some_and(|owned| owned.contains(&shard.0)));
        let own = Vec::from_iter(own.copied());
        spawn_counted(core, async move |core| {
            let send = |shard| core.order_shard(shard, ShardOrder::Barrier { syncs: false }, Level::Quorum);
            for barrier in Vec::from_iter(own.into_iter().map(send)) {
                _ = barrier.await;
            }
        })
    };
    for end in each_core(core, pass).await {
        _ = end.await;
    }
}

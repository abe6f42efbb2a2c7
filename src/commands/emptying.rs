//! `FLUSHALL` and `FLUSHDB` under the replicated log: they empty every shard of the cluster, whichever node gets them.
//!
//! Each core sends orders for its range of shards to their primaries. `FLUSHALL` is one record for each shard.
//! `FLUSHDB` is ordinary removals, in slices. Neither is atomic across shards: a key that is written meanwhile may
//! stay. A session begins the command when its earlier ones are answered, and its later ones wait.
//!
//! Not here: what a slice does ([`crate::data::flush`]), and the other modes (`databases`).

use std::collections::VecDeque;

use futures_channel::oneshot;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};

use crate::cluster::Level;
use crate::cluster::requests::ShardOrder;
use crate::commands::Answered;
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, Counted};
use crate::data::CoreState;
use crate::data::flush::{FlushSlice, run_order};
use crate::executor;

/// Orders that a core has under way. Their primaries may run all in one turn.
const AT_ONCE: usize = 8;

const STOPPING: &str = "ERR this node is stopping";

/// Empties one database, or all, in every shard.
///
/// # Errors
/// `UNKNOWN`: some shard has not confirmed it. The others may be empty.
pub(super) async fn empty_cluster(core: &CoreRc, database: Option<Database>, level: Level) -> Answered {
    let begin = move |core: &CoreRc| {
        let (core, counted, (done, end)) = (core.clone(), Counted::new(core), oneshot::channel());
        executor::spawn_later(async move {
            let _counted = counted;
            let _ = done.send(empty_shards(&core, database, level).await);
        });
        end
    };
    let ends = each_core(core, begin).await;
    let mut result = if ends.len() < core.topology.cores() { Err(STOPPING.to_owned()) } else { Ok(()) };
    // All must end before the answer, or a client's next write could be deleted.
    for end in ends {
        result = result.and(end.await.unwrap_or_else(|_| Err(STOPPING.to_owned())));
    }
    result
        .map_err(|why| format!("UNKNOWN some keys may be left: repeat the command. A shard failed with: {why}").into())
}

/// Empties the shards of this core's range, until the first fails.
async fn empty_shards(core: &CoreRc, database: Option<Database>, level: Level) -> Result<(), String> {
    let first = database.map(|database| FlushSlice { database, from: KeyHash::MIN }.to_bytes().to_vec());
    let shards = core.state.borrow().store.owned();
    let mut left: VecDeque<(ShardId, Option<Vec<u8>>)> = shards.map(|shard| (ShardId(shard), first.clone())).collect();
    while !left.is_empty() {
        let (mut begun, mut replies) = (Vec::new(), Vec::new());
        for (shard, slice) in left.drain(..left.len().min(AT_ONCE)) {
            if core.state.borrow().solo {
                replies.push((shard, run_here(&mut core.state.borrow_mut(), shard, slice.as_deref())));
            } else {
                let order = slice.as_deref().map_or(ShardOrder::Clear, ShardOrder::Write);
                begun.push((shard, core.order_shard(shard, order, level)));
            }
        }
        for (shard, reply) in begun {
            replies.push((shard, reply.await));
        }
        for (shard, reply) in replies {
            left.extend(Some(reply?).filter(|next| !next.is_empty()).map(|next| (shard, Some(next))));
        }
        futures_lite::future::yield_now().await;
    }
    Ok(())
}

/// The same order on a core that has the only copies of its shards, and so keeps no log.
fn run_here(state: &mut CoreState, shard: ShardId, slice: Option<&[u8]>) -> Result<Vec<u8>, String> {
    match slice {
        Some(slice) => run_order(&mut state.store, shard, slice, state.now),
        None => state.store.drop_shard(shard, 0).map(|_| Vec::new()).map_err(|error| error.to_string()),
    }
}

//! Deletes keys in every shard of the cluster, whichever node is asked: `DELPREFIX`, and under the replicated log also
//! `FLUSHALL` and `FLUSHDB`.
//!
//! A flush is first tried as one transaction ([`crate::coordinate::flush`]). Otherwise it goes as follows.
//!
//! Each core sends orders for its range of shards to their primaries. `FLUSHALL` is one record for each shard. The
//! others are ordinary removals, in slices; a leaderless cluster scans for the keys of a slice. None is atomic across
//! shards: a key that is written meanwhile may stay. A session begins the command when its earlier ones are answered,
//! and its later ones wait.
//!
//! Not here: what a slice does ([`crate::data::flush`]), and `FLUSHDB` in the other modes (`databases`).

use std::collections::VecDeque;

use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::record::MAX_KEY_LEN;

use crate::cluster::Level;
use crate::cluster::requests::{OrderReply, ShardOrder};
use crate::commands::changes::slots_of;
use crate::commands::scans::ShardScan;
use crate::commands::{Answered, Refused};
use crate::coordinate::{self, walks};
use crate::cores::gather::{STOPPING, all_logged, each_core};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::CoreState;
use crate::data::choice::KeyChoice;
use crate::data::flush::{SLICE_OF_SHARD, SliceEnd, run_order, slice_order, unfinished};

/// Orders that a core has under way. Their primaries may run all in one turn.
const AT_ONCE: usize = 8;

const UNREADABLE: &str = "ERR the reply of another node cannot be read";
const NO_PREFIX: &str = "ERR the prefix is empty, and nothing was deleted: FLUSHDB deletes all keys";

/// Empties one database, or all, in every shard.
///
/// # Errors
/// As [`delete`].
pub(super) async fn empty_cluster(core: &CoreRc, database: Option<Database>, level: Level) -> Answered {
    match coordinate::flush(core, database, level).await {
        Some(whole) => whole.map_err(Refused::from),
        None => delete(core, database.map(KeyChoice::of), level).await.map(drop),
    }
}

/// Deletes the keys of a database that begin with `prefix`, and returns their number.
///
/// # Errors
/// As [`delete`]. An empty prefix is refused: more often than not it is a variable that was never set.
pub(super) async fn delete_prefix(
    core: &CoreRc,
    database: Database,
    prefix: &[u8],
    level: Level,
) -> Result<u64, Refused> {
    match prefix.len() {
        0 => Err(NO_PREFIX.into()),
        1..=MAX_KEY_LEN => {
            delete(core, Some(KeyChoice { prefix: prefix.into(), ..KeyChoice::of(database) }), level).await
        }
        _ => Ok(0),
    }
}

/// Deletes the chosen keys, and returns their number. Without a choice the shards are cleared, and nothing is counted.
///
/// # Errors
/// `UNKNOWN`: some shard has not confirmed it. The others may have done it.
pub(crate) async fn delete(core: &CoreRc, choice: Option<KeyChoice>, level: Level) -> Result<u64, Refused> {
    let mut deleted = 0;
    let pass = async || delete_once(core, choice.clone(), level).await.map(|keys| deleted += keys);
    match walks::at_rest(core, Level::Quorum, pass).await {
        Ok(()) => Ok(deleted),
        Err(why) => Err(unfinished(&why).into()),
    }
}

async fn delete_once(core: &CoreRc, choice: Option<KeyChoice>, level: Level) -> Result<u64, String> {
    let begin = move |core: &CoreRc| {
        let choice = choice.clone();
        spawn_counted(core, async move |core| delete_in_shards(core, choice.as_ref(), level).await)
    };
    let ends = each_core(core, begin).await;
    let mut result = if ends.len() < core.topology.cores() { Err(STOPPING.to_owned()) } else { Ok(0) };
    // All must end before the answer, or a client's next write could be deleted.
    for end in ends {
        let deleted = end.await.unwrap_or_else(|_| Err(STOPPING.to_owned()));
        result = result.and_then(|sum: u64| Ok(sum.saturating_add(deleted?)));
    }
    if !all_logged(core).await {
        result = Err(STOPPING.to_owned());
    }
    result
}

/// Does it in the shards of this core's range, until the first fails.
async fn delete_in_shards(core: &CoreRc, choice: Option<&KeyChoice>, level: Level) -> Result<u64, String> {
    let (keyspace, shards) = (core.topology.owners.keyspace_by_names(), core.state.borrow().store.owned().map(ShardId));
    let shards = shards.filter(|shard| choice.is_none_or(|choice| choice.meets(slots_of(keyspace, *shard))));
    let (mut left, mut deleted): (VecDeque<_>, u64) = (shards.map(|shard| (shard, KeyHash::MIN)).collect(), 0);
    while !left.is_empty() {
        let is_leaderless = !core.state.borrow().solo && core.replicated_log().is_none();
        let ends = match choice {
            Some(choice) if is_leaderless => {
                let (shard, from) = left.pop_front().expect("some are left");
                vec![(shard, scan_and_delete(core, (shard, from), choice, level).await?)]
            }
            _ => order_slices(core, left.drain(..left.len().min(AT_ONCE)), choice, level).await?,
        };
        for (shard, end) in ends {
            deleted = deleted.saturating_add(end.deleted);
            left.extend(end.next.map(|next| (shard, next)));
        }
    }
    Ok(deleted)
}

/// Has the primaries of some shards run a slice each.
async fn order_slices(
    core: &CoreRc,
    slices: impl Iterator<Item = (ShardId, KeyHash)>,
    choice: Option<&KeyChoice>,
    level: Level,
) -> Result<Vec<(ShardId, SliceEnd)>, String> {
    let (_permit, mut begun, mut replies) = (core.rounds.take().await, Vec::new(), Vec::new());
    for (shard, from) in slices {
        let slice = choice.map(|choice| slice_order(choice, from));
        if core.state.borrow().solo {
            let reply = core.when_unlocked(move |state| run_here(state, shard, slice.as_deref())).await;
            replies.push((shard, reply.map_err(|_| STOPPING)?));
        } else {
            let order = slice.as_deref().map_or(ShardOrder::Clear, ShardOrder::Write);
            begun.push((shard, core.order_shard(shard, order, level)));
        }
    }
    for (shard, reply) in begun {
        replies.push((shard, reply.await));
    }
    futures_lite::future::yield_now().await;
    replies.into_iter().map(|(shard, reply)| Ok((shard, SliceEnd::read(&reply?).ok_or(UNREADABLE)?))).collect()
}

/// The same order on a core that has the only copies of its shards, and so keeps no log.
fn run_here(state: &mut CoreState, shard: ShardId, slice: Option<&[u8]>) -> OrderReply {
    match slice {
        Some(slice) => run_order(&mut state.store, shard, slice, state.now),
        None => {
            let dropped =
                state.store.keeping_layouts((shard.0..shard.0 + 1, state.now), |store| store.drop_shard(shard, 0));
            dropped.map(|_| Vec::new()).map_err(|error| error.to_string())
        }
    }
}

/// A slice in a leaderless cluster: deletes each key of one page of a scan.
async fn scan_and_delete(
    core: &CoreRc,
    (shard, from): (ShardId, KeyHash),
    choice: &KeyChoice,
    level: Level,
) -> Result<SliceEnd, String> {
    if from == KeyHash::MIN {
        // Deletes go on without an orderer. Its successor has none of its permits.
        _ = core.order_shard(shard, ShardOrder::Revoke(&choice.to_bytes()), level).await;
    }
    let (scan, mut page) = (ShardScan::new(core, choice, Level::Quorum).only(shard), None);
    let keep = |first| {
        page = Some(first);
        false
    };
    let next = scan.step(from, SLICE_OF_SHARD.0, keep).await?;
    let (_permit, keys) = (core.rounds.take().await, page.iter().flat_map(|page| page.chosen()));
    let begun: Vec<_> = keys.map(|key| core.order_shard(shard, ShardOrder::Delete(key), level)).collect();
    let mut deleted: Result<u64, String> = Ok(0);
    for reply in begun {
        let reply = reply.await;
        deleted = deleted.and_then(|sum| Ok(sum + u64::from(reply? == [1])));
    }
    Ok(SliceEnd { deleted: deleted?, next })
}

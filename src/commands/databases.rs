//! `FLUSHDB`: deletes the keys of one database and keeps those of the others. Also `FLUSHALL` in a cluster of several
//! nodes.
//!
//! A node that is alone empties its cores as [one transaction](coordinate::flush_cores). If it cannot, all cores work
//! at the same time, in slices between their turns, so no turn takes long, however large the database is. Keys written
//! after the start are kept then. A core without keys of other databases drops its tables, which is faster.
//!
//! Under the replicated log the shards of all nodes are emptied instead ([`super::emptying`]).
//!
//! In a leaderless cluster it runs only if no other node holds copies of this node's shards ([`crate::data::flush`]).
//! With one copy of each shard it deletes the keys of this node, as on a primary of Redis Cluster. Like evicted keys
//! they leave no tombstones: no copy could bring them back, and a full cache would stay full.

use std::time::{Duration, Instant};

use gridkv_engine::command::accepts_flush;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::frame::OF_PRIMARY;

use crate::clients::Caller;
use crate::cluster::Level;
use crate::cluster::requests::level_of;
use crate::commands::functions::keeping::change_indexes;
use crate::commands::{Answered, Refused, SYNTAX, emptying, unix_us};
use crate::coordinate::{self, walks};
use crate::cores::CoreRc;
use crate::cores::gather::all_logged;
use crate::cores::transactions::each_core_unlocked;
use crate::data::CoreState;
use crate::data::flush::{FlushPart, NO_FLUSH};
use crate::executor;

const STOPPING: &str = "UNKNOWN this node is stopping; some keys may be left";
const MOVING: &str = "TRYAGAIN shards are moving to or from this node, and nothing was deleted: repeat the command when \
                      `gridkv-node admin status` shows none moving";

/// How long an order waits for shards to come to rest, and how often it looks.
const PATIENCE: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(10);

/// Entries that a core examines between two turns.
const SLICE: usize = 500;

/// A core's remaining work: entries up to this time are deleted, continuing at this position.
type Rest = Option<(Hlc, KeyHash)>;

/// `FLUSHDB [ASYNC | SYNC]`, or `FLUSHALL` if there is no database. As in Redis, the indexes go with database 0.
/// They stay if a followed server sends it, because each full sync begins so.
pub(crate) async fn flush(
    core: &CoreRc,
    caller: &Caller,
    database: Option<Database>,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    if !accepts_flush(args) {
        return Err(SYNTAX.into());
    }
    empty(core, database, level_of(caller.level)).await?;
    let has_indexes = database.is_none_or(|it| it == Database::FIRST) && core.topology.scripts.functions.has_indexes();
    if has_indexes && caller.level != OF_PRIMARY {
        let dropped = change_indexes(core, caller, |all| Ok(all.plan_flush(unix_us()))).await;
        dropped.map_err(|why| format!("UNKNOWN the keys are deleted, but the indexes may be left: {why}"))?;
    }
    out.ok();
    Ok(())
}

/// Deletes the keys of one database, or of all: those of this node, or under the replicated log those of the cluster.
pub(crate) async fn empty(core: &CoreRc, database: Option<Database>, level: Level) -> Answered {
    if let Some(whole) = coordinate::flush_cores(core, database).await {
        return whole.map_err(Refused::from);
    }
    let Some(_part) = permission(core).await? else { return emptying::empty_cluster(core, database, level).await };
    for each in Database::all_of(Database::MOST).filter(|each| database.is_none_or(|only| only == *each)) {
        // The first pass of a node that is alone empties all.
        if database.is_some() || each == Database::FIRST || core.topology.flushes.is_shared() {
            walks::at_rest(core, Level::Quorum, async || empty_one(core, each, database.is_none()).await).await?;
        }
    }
    if all_logged(core).await { Ok(()) } else { Err(STOPPING.into()) }
}

/// Waits until this node has the only copy of all its shards. That stays so until the result is dropped.
/// `None` if it shares a cluster under the replicated log.
async fn permission(core: &CoreRc) -> Result<Option<FlushPart<'_>>, Refused> {
    let started = Instant::now();
    loop {
        let (part, is_shared) = (core.topology.flushes.begin_in_slices(), core.topology.flushes.is_shared());
        match part {
            _ if is_shared && core.replicated_log().is_some() => return Ok(None),
            Some(part) => return Ok(Some(part)),
            None if core.state.borrow().settings.copies > 1 => return Err(NO_FLUSH.into()),
            None if started.elapsed() > PATIENCE => return Err(MOVING.into()),
            None => executor::sleep(LOOK).await,
        }
    }
}

async fn empty_one(core: &CoreRc, database: Database, is_of_all: bool) -> Answered {
    let mut rests: Vec<Rest> = Vec::new();
    loop {
        let so_far = rests.clone();
        let done = each_core_unlocked(core, move |state, number| {
            let rest = match so_far.get(number) {
                Some(None) => Ok(None),
                None => begin(state, database, is_of_all),
                Some(Some((until, from))) => slice(&mut state.store, database, *until, *from, state.now),
            };
            rest.map_err(|error| Refused::from(error.to_string()))
        })
        .await;
        if done.len() < core.topology.cores() {
            return Err(STOPPING.into());
        }
        rests = done.into_iter().collect::<Result<_, _>>()?;
        if rests.iter().all(Option::is_none) {
            return Ok(());
        }
        // This core answers at once, so let it serve others between two slices.
        futures_lite::future::yield_now().await;
    }
}

fn begin(state: &mut CoreState, database: Database, is_of_all: bool) -> Result<Rest, StoreError> {
    let (store, now) = (&mut state.store, state.now);
    // This marks every shard of the core as emptied, so all must be its own.
    if state.solo && (is_of_all || store.count(database).keys == store.len()) {
        store.clear(now)?;
        return Ok(None);
    }
    slice(store, database, store.entries().last_hlc(), KeyHash::MIN, now)
}

fn slice(store: &mut Store, database: Database, until: Hlc, from: KeyHash, now: u64) -> Result<Rest, StoreError> {
    let keeps = store.config().keep_tombstones;
    store.keep_tombstones(false);
    let next = store.empty_database(database, until, from, SLICE, now);
    store.keep_tombstones(keeps);
    Ok(next?.map(|next| (until, next)))
}

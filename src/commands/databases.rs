//! `FLUSHDB`: deletes the keys of one database and keeps those of the others.
//!
//! All cores work at the same time, in slices between their turns, so no turn takes long, however large the
//! database is. Keys written after the start are kept. A core without keys of other databases drops its tables,
//! which is faster. Like FLUSHALL, it runs only if no other node holds copies ([`crate::data::flush`]).

use gridkv_engine::command::accepts_flush;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::{Store, StoreError};

use crate::commands::{Answered, Refused, SYNTAX};
use crate::cores::CoreRc;
use crate::cores::gather::{all_logged, each_core};
use crate::data::flush::NO_FLUSH;

const STOPPING: &str = "ERR this node is stopping; some keys may be left";

/// Entries that a core examines between two turns.
const SLICE: usize = 500;

/// A core's remaining work: entries up to this time are deleted, continuing at this position.
type Rest = Option<(Hlc, KeyHash)>;

/// `FLUSHDB [ASYNC | SYNC]`.
pub(crate) async fn flush(core: &CoreRc, database: Database, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    if !accepts_flush(args) {
        return Err(SYNTAX.into());
    }
    let flushes = &core.topology.flushes;
    if !flushes.begin(1) {
        return Err(NO_FLUSH.into());
    }
    let _part = flushes.part();
    let mut rests: Vec<Rest> = Vec::new();
    loop {
        let so_far = rests.clone();
        let done = each_core(core, move |core| {
            let state = &mut *core.state.borrow_mut();
            let rest = match so_far.get(core.id.index()) {
                Some(None) => Ok(None),
                _ if !state.solo => return Err(Refused::from(NO_FLUSH)),
                None => begin(&mut state.store, database, state.now),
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
            break;
        }
        // This core answers at once, so let it serve others between two slices.
        futures_lite::future::yield_now().await;
    }
    if !all_logged(core).await {
        return Err(STOPPING.into());
    }
    out.ok();
    Ok(())
}

fn begin(store: &mut Store, database: Database, now: u64) -> Result<Rest, StoreError> {
    if store.count(database).keys == store.len() {
        store.clear(now)?;
        return Ok(None);
    }
    slice(store, database, store.last_hlc(), KeyHash::MIN, now)
}

fn slice(store: &mut Store, database: Database, until: Hlc, from: KeyHash, now: u64) -> Result<Rest, StoreError> {
    Ok(store.empty_database(database, until, from, SLICE, now)?.map(|next| (until, next)))
}

//! `FLUSHALL` and `FLUSHDB` as one transaction over all shards, or over all cores of a node that is alone.
//!
//! A shard that has keys of no other database is emptied in one step, at any size. Any other deletes its keys one by
//! one, which it can do in one step only for few. A core deletes many in slices, and keeps its lock meanwhile.

use std::collections::BTreeMap;

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::StoreError;
use gridkv_net::request::packed::Packer;

use super::{CoreTransaction, LATE, ShardHost, TxnPlaces, UNKNOWN, transact};
use crate::clock::random_seed;
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::CoreState;
use crate::data::atomic::CORE_LOST;
use crate::data::share::{CheckReply, ShareRequest};

/// Most keys of a shard that has several databases. A step looks at all of them.
const MOST_KEYS: u64 = 4096;
/// The same for a core, which takes some milliseconds for them; and the entries of a slice beyond that.
const MOST_AT_ONCE: u64 = 16_384;
const SLICE: usize = 500;

const TOO_MIXED: &str = "ERR this flush cannot run as one step, and refuse-parts is set; nothing was done: a shard of \
    more than 4096 keys has other databases, too; delete the keys with SCAN and DEL";
const NO_ROOM: &str = "ERR this flush cannot run as one step, and refuse-parts is set; nothing was done: the disks of a \
    shard are full; send CONFIG SET refuse-parts no first";

struct ShardFlushes {
    database: Option<Database>,
    shards: u16,
}

/// Empties one database, or all. `None` if nothing was done, and the caller must do it in parts.
pub(crate) async fn flush(core: &CoreRc, database: Option<Database>, level: Level) -> Option<Result<(), &'static str>> {
    let owners = Some(&core.topology.owners).filter(|owners| owners.spans() && !owners.together.is_loose())?;
    let mut flushes = ShardFlushes { database, shards: owners.keyspace().shards.get() };
    let refuses_parts = core.state.borrow().settings.config.limits.refuse_parts;
    match transact(core, ShardHost::new(core, level, TxnTry::ANY_LAYOUT), Default::default(), &mut flushes).await.0 {
        TxnEnd::Committed(_) => Some(Ok(())),
        TxnEnd::Unknown | TxnEnd::Incomplete(_) => Some(Err(UNKNOWN)),
        TxnEnd::Over if refuses_parts => Some(Err(TOO_MIXED)),
        TxnEnd::NoRoom(_) if refuses_parts => Some(Err(NO_ROOM)),
        _ if refuses_parts => Some(Err(LATE)),
        _ => {
            core.state.borrow_mut().note_parts(&"a flush");
            None
        }
    }
}

impl TxnWork for ShardFlushes {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let (packed, counted) = (&Packer::default().into_bytes(), self.database);
        let check = ShareRequest::Check { packed, takes_memory: false, sets_expiry: false, counted }.to_bytes();
        let whole = LockScope { is_whole: true, ..scope_of([], check) };
        (ShardId(random_seed() as u16 % self.shards), (0..self.shards).map(|it| (ShardId(it), whole.clone())).collect())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let mut shares = BTreeMap::new();
        for (shard, reply) in granted {
            let CheckReply::Passed { keys: [own, all], .. } = CheckReply::read(&reply) else {
                return WorkVerdict::Over;
            };
            let share = match self.database {
                Some(_) if own == 0 => continue,
                Some(_) if own < all && all > MOST_KEYS => return WorkVerdict::Over,
                Some(database) if own < all => ShardShare::Run(ShareRequest::Flush(database).to_bytes().into()),
                _ => ShardShare::Clear,
            };
            shares.insert(shard, share);
        }
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}

/// The same on a node that is alone. `None` if nothing was done, and the caller must do it core by core.
pub(crate) async fn flush_cores(core: &CoreRc, database: Option<Database>) -> Option<Result<(), String>> {
    let flushes = Some(&core.topology.flushes).filter(|_| !core.topology.owners.together.is_loose())?;
    let _alone = flushes.begin(1).then(|| flushes.part())?;
    let cores = CoreTransaction::of_node(core, TxnTry::ANY_LAYOUT);
    let mut work = CoreFlushes { places: TxnPlaces::Cores(&cores), database };
    match (TxnCoordinator::new(&cores, 1, Planted::default()).run(&mut work).await, cores.take_error()) {
        (TxnEnd::Committed(_), _) => Some(Ok(())),
        (TxnEnd::Over, _) => {
            core.state.borrow_mut().note_parts(&"a flush");
            None
        }
        (_, why) => Some(Err(why.unwrap_or_else(|| CORE_LOST.into()))),
    }
}

struct CoreFlushes<'a> {
    places: TxnPlaces<'a>,
    database: Option<Database>,
}

impl TxnWork for CoreFlushes<'_> {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let (whole, core) = (LockScope { is_whole: true, ..LockScope::default() }, self.places.core());
        let locks = self.places.all().into_iter().map(|place| (place, whole.clone()));
        (core.topology.owners.first_shard(core.id), locks.collect())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let (core, database) = (self.places.core(), self.database);
        let look = move |core: &CoreRc| {
            let store = &core.state.borrow().store;
            let is_long = |it| store.len() > MOST_AT_ONCE && (1..store.len()).contains(&store.count(it).keys);
            (store.budget().has_room_for_removals(), database.is_some_and(is_long))
        };
        let looks = each_core(core, look).await;
        // What is left of a disk has room for emptying cores one by one.
        if looks.iter().any(|(has_room, _)| !has_room) {
            return WorkVerdict::Over;
        }
        if let Some(database) = database.filter(|_| looks.iter().any(|(_, is_long)| *is_long)) {
            let begin = move |core: &CoreRc| spawn_counted(core, async move |core| in_slices(core, database).await);
            let mut are_empty = true;
            for end in each_core(core, begin).await {
                are_empty &= matches!(end.await, Ok(Ok(())));
            }
            if !are_empty {
                return WorkVerdict::Over;
            }
        }
        let flushed = database.map_or(u16::MAX, |it| 1 << it.index());
        let share = ShardShare::Run(ShareRequest::Changes { flushed, entries: &[] }.to_bytes().into());
        let shares = self.places.all().into_iter().map(|place| (place, share.clone())).collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}

/// Deletes the keys of a database on a core that is locked whole. Requests for keys of other databases go on meanwhile.
async fn in_slices(core: &CoreRc, database: Database) -> Result<(), StoreError> {
    core.state.borrow_mut().store.pins_mut().only = Some(database);
    let (until, mut next) = (core.state.borrow().store.entries().last_hlc(), Some(KeyHash::MIN));
    while let Some(from) = next {
        next = {
            let CoreState { store, now, .. } = &mut *core.state.borrow_mut();
            store.empty_database(database, until, from, SLICE, *now)?
        };
        core.kick();
        futures_lite::future::yield_now().await;
    }
    Ok(())
}

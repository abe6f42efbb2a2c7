//! `FLUSHALL` and `FLUSHDB` as one transaction over all shards, or over all cores of a node that is alone.
//!
//! A shard that has keys of no other database is emptied in one step, at any size. Any other deletes its keys one by
//! one, which it can do in one step only for few. For many, the commit gives it a *flush mark*, and slices follow.
//! Requests for that database wait meanwhile. A new primary or a restarted node goes on where it finds a mark.
//!
//! Not here: the mark (`store/flushing.rs` of the engine), and a primary's slices (`log/shards/flushing.rs`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use gridkv_cluster::log::DiskRoom;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::StoreError;
use gridkv_net::request::packed::Packer;

use super::{CoreTransaction, ShardHost, TxnPlaces, UNKNOWN, transact};
use crate::clock::random_seed;
use crate::cluster::requests::ShareKind;
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::CoreState;
use crate::data::atomic::WorkError;
use crate::data::flush::unfinished;
use crate::data::share::{CheckReply, ShareRequest};
use crate::executor;

/// Most keys of a shard with several databases that one step looks at.
const MOST_KEYS: u64 = 4096;
/// The same for a core, which takes some milliseconds for them; and the entries of a slice beyond that.
const MOST_AT_ONCE: u64 = 16_384;
const SLICE: usize = 500;

/// How often a flush tries to get its locks. That outlasts a failover.
const TRIES: usize = 3;
/// How often shards are asked for the rest of their slices, and for how long if that does not shrink.
const BETWEEN_LOOKS: Duration = Duration::from_millis(20);
const LONGEST_STANDSTILL: Duration = Duration::from_secs(10);

struct ShardFlushes {
    database: Option<Database>,
    shards: u16,
    /// The shards that the last try has given one.
    marked: Vec<ShardId>,
}

/// Empties one database, or all. `None` if nothing was done, and the caller must do it in parts.
pub(crate) async fn flush(core: &CoreRc, database: Option<Database>, level: Level) -> Option<Result<(), String>> {
    let owners = Some(&core.topology.owners).filter(|owners| owners.spans() && !owners.together.is_loose())?;
    let mut flushes = ShardFlushes { database, shards: owners.keyspace().shards.get(), marked: Vec::new() };
    let mut tries = 1;
    let (end, last_error) = loop {
        match transact(core, ShardHost::new(core, level, TxnTry::ANY_LAYOUT), Default::default(), &mut flushes).await {
            (TxnEnd::Late | TxnEnd::Unreachable, _) if lacks_disk(core).await => {
                break (TxnEnd::NoRoom(ShardId(0)), None);
            }
            // The slices of another flush may be in its way.
            (TxnEnd::Late, _) if tries < TRIES => {
                until_flushed(core, (0..flushes.shards).map(ShardId).collect()).await;
            }
            (TxnEnd::Unreachable, _) if tries < TRIES => {}
            ended => break ended,
        }
        tries += 1;
    };
    match end {
        TxnEnd::Committed(_) => {
            until_flushed(core, flushes.marked).await;
            Some(Ok(()))
        }
        TxnEnd::Unknown | TxnEnd::Incomplete(_) => Some(Err(UNKNOWN.into())),
        // In parts it would empty only the shards that answer.
        TxnEnd::Unreachable | TxnEnd::Late => {
            let why = last_error.filter(|_| end == TxnEnd::Unreachable).unwrap_or(WorkError::Late);
            Some(Err(unfinished(&String::from(why))))
        }
        // A full disk takes no lock, and a flush is its cure. So it gets parts whatever the settings say.
        _ if matches!(end, TxnEnd::NoRoom(_)) || !core.state.borrow().refuses_parts() => {
            core.state.borrow_mut().note_parts(&"a flush");
            None
        }
        _ => Some(Err(WorkError::Late.into())),
    }
}

/// Whether the disks of some shard are full. They may take no lock, and a flush in parts is then their cure.
async fn lacks_disk(core: &CoreRc) -> bool {
    let look = |core: &CoreRc| {
        let mut shards = core.state.borrow().store.owned().map(ShardId);
        core.replicated_log().is_some_and(|log| {
            shards.any(|shard| log.disk_shortage(shard).is_some_and(|it| it.room > DiskRoom::Removals))
        })
    };
    each_core(core, look).await.contains(&true)
}

/// Waits until these shards have no flush mark, or make no progress. The client's next request would wait for them
/// too, but only until its timeout.
async fn until_flushed(core: &CoreRc, mut shards: Vec<ShardId>) {
    let host = ShardHost::new(core, Level::Quorum, TxnTry::ANY_LAYOUT);
    let (mut rests, mut changed_at) = (BTreeMap::new(), Instant::now());
    while !shards.is_empty() && changed_at.elapsed() < LONGEST_STANDSTILL && !core.stopping() {
        executor::sleep(BETWEEN_LOOKS).await;
        let questions = shards.iter().map(|shard| (*shard, ShareRequest::FlushRest.to_bytes())).collect();
        for (shard, reply) in shards.iter().zip(host.request(ShareKind::Read, questions).await) {
            if let Some(rest) = reply.ok().map(|it| it.bytes).filter(|rest| rests.get(shard) != Some(rest)) {
                rests.insert(*shard, rest);
                changed_at = Instant::now();
            }
        }
        shards.retain(|shard| !rests.get(shard).is_some_and(Vec::is_empty));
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
        self.marked.clear();
        for (shard, reply) in granted {
            let CheckReply::Passed { keys: [own, all], .. } = CheckReply::read(&reply) else {
                return WorkVerdict::Over;
            };
            let share = match self.database {
                // It leaves no mark, and only ends the loads of absent keys.
                Some(it) if own == 0 => ShardShare::Run(ShareRequest::BeginFlush(it).to_bytes().into()),
                Some(database) if own < all && all > MOST_KEYS => {
                    self.marked.push(shard);
                    ShardShare::Run(ShareRequest::BeginFlush(database).to_bytes().into())
                }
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
    let flushes = (!core.topology.owners.together.is_loose()).then_some(&core.topology.flushes)?;
    let _alone = flushes.begin(1).then(|| flushes.part())?;
    let cores = CoreTransaction::of_node(core, TxnTry::ANY_LAYOUT);
    let mut work = CoreFlushes { places: TxnPlaces::Cores(&cores), database, error: None };
    match (TxnCoordinator::new(&cores, 1, Planted::default()).run(&mut work).await, cores.take_error()) {
        (TxnEnd::Committed(_), _) => Some(Ok(())),
        (TxnEnd::Over, _) if work.error.is_some() => work.error.map(Err),
        (TxnEnd::Over, _) => {
            core.state.borrow_mut().note_parts(&"a flush");
            None
        }
        (_, why) => Some(Err(why.unwrap_or_else(WorkError::core_lost).into())),
    }
}

struct CoreFlushes<'a> {
    places: TxnPlaces<'a>,
    database: Option<Database>,
    /// Why the flush has ended, if it must not go on core by core.
    error: Option<String>,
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
            let CoreState { store, kept, .. } = &*core.state.borrow();
            // Without marks, only a single step is whole on disk.
            let database = database.filter(|_| kept.is_none() || store.allows_collections().is_ok());
            let is_long = |it| store.len() > MOST_AT_ONCE && (1..store.len()).contains(&store.count(it).keys);
            (store.budget().has_room_for_removals(), database.is_some_and(is_long))
        };
        let looks = each_core(core, look).await;
        // What is left of a disk has room for emptying cores one by one.
        if looks.iter().any(|(has_room, _)| !has_room) {
            return WorkVerdict::Over;
        }
        if let Some(database) = database.filter(|_| looks.iter().any(|(_, is_long)| *is_long)) {
            if core.state.borrow().kept.is_some() && !mark_cores(core, database).await {
                self.error = Some(WorkError::core_lost().into());
                return WorkVerdict::Over;
            }
            let begin = move |core: &CoreRc| spawn_counted(core, async move |core| in_slices(core, database).await);
            let mut are_empty = true;
            for end in each_core(core, begin).await {
                are_empty &= matches!(end.await, Ok(Ok(())));
            }
            if !are_empty {
                return WorkVerdict::Over;
            }
        }
        let flushed = database.map_or(DatabaseSet::ALL, DatabaseSet::of);
        let share = ShardShare::Run(ShareRequest::Changes { flushed, entries: &[] }.to_bytes().into());
        let shares = self.places.all().into_iter().map(|place| (place, share.clone())).collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}

/// Gives all shards their marks as one joint change. Returns false if the node stops.
///
/// That is a transaction of its own, without locks: a commit would release those of the flush.
async fn mark_cores(core: &CoreRc, database: Database) -> bool {
    let cores = CoreTransaction::of_node(core, TxnTry::ANY_LAYOUT);
    let mut work = CoreMarks { places: Vec::from_iter(TxnPlaces::Cores(&cores).all()), database };
    matches!(TxnCoordinator::new(&cores, 1, Planted::default()).run(&mut work).await, TxnEnd::Committed(_))
}

struct CoreMarks {
    places: Vec<ShardId>,
    database: Database,
}

impl TxnWork for CoreMarks {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        (self.places[0], WantedLocks::new())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let share = ShardShare::Run(ShareRequest::BeginFlush(self.database).to_bytes().into());
        let shares = self.places.iter().map(|place| (*place, share.clone())).collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}

/// Deletes the keys of a database on a core that is locked whole. Requests for keys of other databases go on meanwhile.
async fn in_slices(core: &CoreRc, database: Database) -> Result<(), StoreError> {
    core.state.borrow_mut().store.pins_mut().only = Some(database);
    let (until, mut next) = (core.state.borrow().store.entries().last_hlc(), Ok(Some(KeyHash::MIN)));
    while let Ok(Some(from)) = next {
        next = {
            let CoreState { store, now, .. } = &mut *core.state.borrow_mut();
            store.empty_database(database, until, from, SLICE, *now)
        };
        core.kick();
        futures_lite::future::yield_now().await;
    }
    let CoreState { store, now, .. } = &mut *core.state.borrow_mut();
    store.owned().for_each(|shard| store.end_flush(ShardId(shard), *now));
    next.map(drop)
}

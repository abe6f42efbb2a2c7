//! Gives a [capture](gridkv_engine::capture) its moment: one transaction that locks all shards, or all cores of a node
//! that is alone. Each other transaction lies wholly before or behind it. The locks last for a few round trips, at any
//! size of the data.
//!
//! A capture lives in the memory of the stores that were primaries at its moment, and ends if a shard gets another.
//!
//! Not here: reading it ([`crate::coordinate::captures`]).

use std::collections::BTreeMap;

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd, TxnWork, WantedLocks, WorkVerdict};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::hash::ShardId;

use super::{CoreTransaction, ShardHost, TxnPlaces, transact};
use crate::clock::random_seed;
use crate::cluster::requests::ShareKind;
use crate::cores::CoreRc;
use crate::cores::gather::{STOPPING, all_logged, each_core, on_core};
use crate::data::CoreState;
use crate::data::atomic::WorkError;
use crate::data::capture::CaptureStep;
use crate::data::share::ShareRequest;

const LEADERLESS: &str = "ERR a leaderless cluster has no common moment: switch it with `gridkv-node admin replication \
    log`, or use `gridkv-node export`";
const NO_ROOM: &str = "MISCONF the disks of a shard are full, and it takes no lock: see `gridkv-node admin status`";

/// The replies of the shards to [`CaptureStep::Begin`].
type BegunShards = BTreeMap<ShardId, Vec<u8>>;

/// Begins a capture in all shards. A reply may be missing.
///
/// # Errors
/// The error for a client.
pub(in crate::coordinate) async fn begin(core: &CoreRc, id: u64) -> Result<BegunShards, String> {
    let flushes = &core.topology.flushes;
    if let Some(_alone) = flushes.begin(1).then(|| flushes.part()) {
        return begin_in_cores(core, id).await;
    }
    if core.replicated_log().is_none() {
        return Err(LEADERLESS.into());
    }
    let mut moment = ShardsMoment { id, shards: core.topology.owners.keyspace().shards.get() };
    let host = ShardHost::new(core, Level::Quorum, TxnTry::ANY_LAYOUT);
    match transact(core, host, Default::default(), &mut moment).await {
        (TxnEnd::Committed(replies), _) => Ok(replies),
        (TxnEnd::NoRoom(_), _) => Err(NO_ROOM.into()),
        (TxnEnd::Unreachable, Some(why)) => Err(why.into()),
        _ => Err(WorkError::Late.into()),
    }
}

struct ShardsMoment {
    id: u64,
    shards: u16,
}

fn whole() -> LockScope<'static> {
    LockScope { is_whole: true, ..LockScope::default() }
}

impl TxnWork for ShardsMoment {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        (ShardId(random_seed() as u16 % self.shards), (0..self.shards).map(|it| (ShardId(it), whole())).collect())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let share = ShardShare::Run(ShareRequest::Capture(CaptureStep::Begin(self.id)).to_bytes().into());
        let shares = (0..self.shards).map(|it| (ShardId(it), share.clone())).collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}

async fn begin_in_cores(core: &CoreRc, id: u64) -> Result<BegunShards, String> {
    let cores = CoreTransaction::of_node(core, TxnTry::ANY_LAYOUT);
    cores.will_read();
    let mut moment = CoresMoment { places: TxnPlaces::Cores(&cores), id, begun: BegunShards::new() };
    match (TxnCoordinator::new(&cores, 1, Planted::default()).run(&mut moment).await, cores.take_error()) {
        // As any read, it shows only what the disk has.
        (TxnEnd::Committed(_), _) if all_logged(core).await => Ok(moment.begun),
        (_, why) => Err(why.unwrap_or_else(WorkError::core_lost).into()),
    }
}

struct CoresMoment<'a> {
    places: TxnPlaces<'a>,
    id: u64,
    begun: BegunShards,
}

impl TxnWork for CoresMoment<'_> {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let (core, locks) = (self.places.core(), self.places.all().into_iter().map(|place| (place, whole())));
        (core.topology.owners.first_shard(core.id), locks.collect())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let id = self.id;
        let begin = move |core: &CoreRc| {
            // An earlier try may have lost its locks.
            core.state.borrow_mut().store.end_capture(id);
            let shards = core.state.borrow().store.owned().map(ShardId);
            Vec::from_iter(shards.map(|shard| (shard, run_here(core, shard, CaptureStep::Begin(id)))))
        };
        self.begun = each_core(self.places.core(), begin).await.into_iter().flatten().collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares: BTreeMap::new() }
    }
}

fn run_here(core: &CoreRc, shard: ShardId, step: CaptureStep) -> Vec<u8> {
    let (CoreState { store, now, .. }, mut reply) = (&mut *core.state.borrow_mut(), Vec::new());
    step.run(store, shard, *now, &mut reply);
    // The next turn reads values from disk.
    core.kick();
    reply
}

/// Runs a step at the primary of a shard, and returns its reply.
///
/// # Errors
/// The error for a client, if that cannot be reached.
pub(in crate::coordinate) async fn ask(core: &CoreRc, shard: ShardId, step: CaptureStep) -> Result<Vec<u8>, String> {
    if !core.topology.flushes.is_shared() {
        let owner = core.topology.owners.owner(shard).index();
        return on_core(core, owner, move |core| run_here(core, shard, step)).await.ok_or_else(|| STOPPING.into());
    }
    let (host, request) =
        (ShardHost::new(core, Level::All, TxnTry::ANY_LAYOUT), ShareRequest::Capture(step).to_bytes());
    let reply = host.request(ShareKind::PrimaryRead, vec![(shard, request)]).await.remove(0);
    reply.map(|reply| reply.bytes).map_err(String::from)
}

//! Reads and changes the [layout](gridkv_engine::together::layout) of keys, on a node that is alone or in a cluster.
//!
//! Not here: what a change locks and writes ([`gridkv_cluster::spanning::moving`]), and who wants one
//! (`turn/grouping/`, `commands/together.rs`, `coordinate/walks.rs`).

use std::fmt;

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd};
use gridkv_cluster::spanning::moving::{LayoutChange, LayoutEdit, LayoutHost, LayoutWork, is_resting, source_of};
use gridkv_cluster::spanning::step::{ShardShare, TxnTry};
use gridkv_engine::database::DatabaseSet;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::{MovingKeys, RemoteEntry};
use gridkv_engine::together::layout::{GroupLayout, LAYOUT_SHARD, RuleSet};
use gridkv_net::request::packed::Packer;

use super::{CoreTransaction, ShardHost, TIMEOUTS, TxnPlaces};
use crate::clock::unix_ms;
use crate::cluster::requests::{ShareAnswer, ShareKind};
use crate::cores::CoreRc;
use crate::cores::gather::{STOPPING, on_core};
use crate::data::CoreState;
use crate::data::atomic::remote_reads::RemoteRead;
use crate::data::layout::{ShardCensus, is_too_large, sweep, swept};
use crate::data::share::{CheckReply, READ_DONE, READ_REFUSED, READ_TOO_LARGE, ShareRequest};

/// Shards that are counted at a time. Their cores do nothing else meanwhile.
const COUNTED_AT_ONCE: usize = 8;

const UNREADABLE: &str = "TRYAGAIN the reply of another node cannot be read; nothing was done";
const TOO_LARGE: &str = "a key has more than 48 MiB: make it smaller, or take the change of the rules back";
const UNKNOWN: &str =
    "UNKNOWN the change of the rules was not confirmed in time; see `gridkv-node admin together list`";
const LATE: &str = "TRYAGAIN a shard is locked or is changing its primary, so no key can move; nothing was done";

/// Why a change has no result.
#[derive(Debug)]
pub(crate) enum LayoutFailure {
    /// An edit has refused, or keys cannot move until somebody acts. This is the reason.
    Obstacle(String),
    /// It may succeed in a moment. This is the error for a client.
    Passing(String),
}

impl fmt::Display for LayoutFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LayoutFailure::Obstacle(why) => write!(f, "ERR {why}"),
            LayoutFailure::Passing(text) => f.write_str(text),
        }
    }
}

/// Fails with the reason if the rules of this node cannot change at present.
pub(crate) fn may_change(core: &CoreRc) -> Result<(), &'static str> {
    let state = core.state.borrow();
    match () {
        () if state.settings.is_leaderless => {
            Err("a leaderless cluster keeps its rules: switch it with `gridkv-node admin replication log`")
        }
        () if !state.store.entries().holds_collections() => {
            Err("this backend cannot move keys: it stores only strings")
        }
        () if !core.clustered || core.topology.owners.spans() => Ok(()),
        () if !state.settings.has_log => {
            Err("this node is not a member of its cluster yet: try again when it is ready")
        }
        () => Err("the rules stay as they are while the cluster follows a server: end that with REPLICAOF NO ONE"),
    }
}

/// The newest layout that the node knows.
pub(crate) fn known(core: &CoreRc) -> GroupLayout {
    let owners = &core.topology.owners;
    owners.rules().layout().cloned().unwrap_or_else(|| GroupLayout::of_setting(&owners.together, owners.keyspace()))
}

/// Whether keys have been asked to stay where they are for now.
pub(crate) fn rests(layout: &GroupLayout) -> bool {
    is_resting(layout, unix_ms(), Planted::default())
}

/// The layout with all changes that have been decided so far.
pub(crate) async fn present(core: &CoreRc) -> Result<GroupLayout, String> {
    if core.topology.owners.spans() {
        read_copy(core, LAYOUT_SHARD, Level::All, true).await?;
    }
    Ok(known(core))
}

/// Makes a shard's copy known to the node.
pub(crate) async fn read(core: &CoreRc, shard: ShardId) -> Result<(), String> {
    read_copy(core, shard, Level::All, false).await
}

async fn read_copy(core: &CoreRc, shard: ShardId, level: Level, is_final: bool) -> Result<(), String> {
    // A node that is alone knows each change with its decision.
    if core.topology.flushes.is_shared() {
        let ShareAnswer { bytes, .. } = ask(core, shard, level, ShareRequest::Layout { is_final }).await?;
        if !bytes.is_empty() {
            core.adopt_for_node(GroupLayout::read(&bytes).ok_or(UNREADABLE)?);
        }
    }
    Ok(())
}

async fn ask(core: &CoreRc, shard: ShardId, level: Level, request: ShareRequest<'_>) -> Result<ShareAnswer, String> {
    ShardHost::new(core, level, 0)
        .request(ShareKind::Read, vec![(shard, request.to_bytes())])
        .await
        .swap_remove(0)
        .map_err(String::from)
}

/// Changes the rules or their notes. Returns the layout afterwards.
pub(crate) async fn edit(core: &CoreRc, edit: &mut LayoutEdit<'_>) -> Result<GroupLayout, LayoutFailure> {
    may_change(core).map_err(|why| LayoutFailure::Obstacle(why.into()))?;
    let _permit = core.topology.layout_changes.take().await;
    change(core, LayoutChange::Edit(edit)).await
}

/// The same, when no key is on its way any more. It does nothing unless it `is_needed` when its turn has come.
pub(crate) async fn rest(
    core: &CoreRc,
    is_needed: impl Fn(&GroupLayout) -> bool,
    edit: &mut LayoutEdit<'_>,
) -> Result<GroupLayout, LayoutFailure> {
    let _permit = core.topology.layout_changes.take().await;
    if is_needed(&known(core)) { change(core, LayoutChange::Rest(edit)).await } else { Ok(known(core)) }
}

/// Moves the next keys, if any are due. In a cluster it may pass so many shards.
pub(crate) async fn step(core: &CoreRc, width: u16) -> Result<GroupLayout, LayoutFailure> {
    may_change(core).map_err(|why| LayoutFailure::Obstacle(why.into()))?;
    let _permit = core.topology.layout_changes.take().await;
    change(core, LayoutChange::Step(unix_ms(), if core.topology.flushes.is_shared() { width } else { 1 })).await
}

async fn change(core: &CoreRc, change: LayoutChange<'_>) -> Result<GroupLayout, LayoutFailure> {
    let (flushes, planted) = (&core.topology.flushes, Planted::default());
    // No map shares a shard before this is dropped.
    let alone = flushes.begin(1).then(|| (flushes.part(), CoreTransaction::of_node(core, TxnTry::CHANGES_LAYOUT)));
    let places = alone.as_ref().map_or(TxnPlaces::Shards(core), |(_, cores)| TxnPlaces::Cores(cores));
    let mut work = LayoutWork::new(NodeLayout { places, has_lost_contact: false }, change, planted);
    let (end, last_error) = match places {
        TxnPlaces::Cores(cores) => (TxnCoordinator::new(cores, 1, planted).run(&mut work).await, cores.take_error()),
        TxnPlaces::Shards(_) => {
            let _spanning = flushes.begin_spanning().ok_or_else(|| LayoutFailure::Passing(LATE.into()))?;
            let timeout = TIMEOUTS * core.replicated_log().map_or(0, |log| log.limits().timeout_ms);
            let mut coordinator =
                TxnCoordinator::new(ShardHost::new(core, Level::Quorum, TxnTry::CHANGES_LAYOUT), timeout, planted);
            let end = coordinator.run(&mut work).await;
            coordinator.host.send_told().await;
            (end, coordinator.host.last_error)
        }
    };
    match (end, work.failure) {
        (TxnEnd::Committed(_), _) => work.written.into_iter().for_each(|layout| core.adopt_for_node(layout)),
        (TxnEnd::Over, None) => {}
        (TxnEnd::Over, Some(text)) if work.host.has_lost_contact => return Err(LayoutFailure::Passing(text)),
        (TxnEnd::Over, Some(why)) => return Err(LayoutFailure::Obstacle(why)),
        (TxnEnd::NoRoom(shard), _) => {
            return Err(LayoutFailure::Obstacle(format!("the disks of shard {} are full", shard.0)));
        }
        (TxnEnd::Unknown | TxnEnd::Incomplete(_), _) => return Err(LayoutFailure::Passing(UNKNOWN.into())),
        _ => return Err(LayoutFailure::Passing(last_error.map_or_else(|| LATE.into(), String::from))),
    }
    Ok(known(core))
}

/// Asks each shard about some sets of rules; `at_primaries`, or at any copy.
pub(crate) async fn census(core: &CoreRc, sets: &[RuleSet], at_primaries: bool) -> Result<Vec<ShardCensus>, String> {
    let (owners, question, mut censuses) = (&core.topology.owners, ShardCensus::question(sets), Vec::new());
    let (kind, level) = if at_primaries { (ShareKind::Write, Level::Quorum) } else { (ShareKind::Read, Level::One) };
    for shards in Vec::from_iter((0..owners.keyspace().shards.get()).map(ShardId)).chunks(COUNTED_AT_ONCE) {
        if core.topology.flushes.is_shared() {
            let requests = shards.iter().map(|shard| (*shard, ShareRequest::Census(&question).to_bytes())).collect();
            for reply in ShardHost::new(core, level, 0).request(kind, requests).await {
                censuses.push(ShardCensus::read(&reply?.bytes, sets.len()).ok_or(UNREADABLE)?);
            }
        } else {
            for (shard, question) in shards.iter().map(|shard| (*shard, question.clone())) {
                let look = move |core: &CoreRc| {
                    let CoreState { store, settings, now, .. } = &mut *core.state.borrow_mut();
                    ShardCensus::of((store, settings), shard, &question, *now)
                };
                censuses.push(on_core(core, owners.owner(shard).index(), look).await.ok_or(STOPPING)?);
            }
        }
        futures_lite::future::yield_now().await;
    }
    Ok(censuses)
}

fn no_room(why: String) -> String {
    format!("the shard to which keys must move has no room: {why}")
}

/// The [`LayoutHost`] of one change.
struct NodeLayout<'a> {
    places: TxnPlaces<'a>,
    /// Whether its failure is that of a request.
    has_lost_contact: bool,
}

impl LayoutHost for NodeLayout<'_> {
    fn known(&self) -> GroupLayout {
        known(self.places.core())
    }

    fn losses(&self) -> u32 {
        let part = self.places.core().cluster_part.borrow();
        part.as_ref().and_then(|part| part.log()).map_or(0, |log| log.view().map.placement(LAYOUT_SHARD).losses)
    }

    fn keyspace(&self) -> Keyspace {
        self.places.core().topology.owners.keyspace()
    }

    fn place(&self, hash: KeyHash) -> ShardId {
        self.places.of(hash)
    }

    fn room_check(&self) -> Vec<u8> {
        let packed = &Packer::default().into_bytes();
        ShareRequest::Check { packed, takes_memory: false, sets_expiry: false, counted: None }.to_bytes()
    }

    fn lack_of_room(&self, reply: &[u8]) -> Option<String> {
        let CheckReply::Passed { full, .. } = CheckReply::read(reply) else { return None };
        full.map(no_room)
    }

    /// A read with this level shows at least the writes of its core, and so the lock.
    async fn read(&mut self) -> Result<(), String> {
        read_copy(self.places.core(), LAYOUT_SHARD, Level::One, false)
            .await
            .inspect_err(|_| self.has_lost_contact = true)
    }

    async fn lend_moving(&mut self, layout: &GroupLayout) -> Result<MovingKeys, String> {
        let (core, shard) = (self.places.core(), source_of(layout));
        if let TxnPlaces::Cores(cores) = self.places {
            let (layout, owner) = (layout.clone(), core.topology.owners.owner(shard).index());
            cores.will_read();
            let lent = on_core(core, owner, move |core| sweep(&mut core.state.borrow_mut().store, &layout)).await;
            self.has_lost_contact = lent.is_none();
            // In memory a collection only changes hands. A log gets all of it, in one turn.
            let (remote_read, is_kept) = (lent.ok_or(STOPPING)??, core.state.borrow().kept.is_some());
            return if is_kept && is_too_large(&remote_read) { Err(TOO_LARGE.into()) } else { Ok(swept(remote_read)) };
        }
        let answer = ask(core, shard, Level::One, ShareRequest::Sweep(&layout.to_bytes())).await;
        let ShareAnswer { bytes, lent, .. } = answer.inspect_err(|_| self.has_lost_contact = true)?;
        let remote_read = match &bytes[..] {
            [READ_DONE, rest @ ..] => lent.or_else(|| RemoteRead::read(rest, self.keyspace())),
            [READ_REFUSED, text @ ..] => return Err(String::from_utf8_lossy(text).into_owned()),
            [READ_TOO_LARGE] => return Err(TOO_LARGE.into()),
            _ => None,
        };
        remote_read.map(swept).ok_or_else(|| UNREADABLE.into())
    }

    async fn share(
        &mut self,
        place: ShardId,
        changes: Vec<RemoteEntry>,
        layout: &GroupLayout,
    ) -> Result<ShardShare<'static>, String> {
        let mut entries = Vec::new();
        match self.places {
            TxnPlaces::Cores(cores) => {
                cores.will_publish(layout);
                cores.hand_over(place, changes, (0, false)).await.map_err(no_room)?;
            }
            TxnPlaces::Shards(_) => changes.iter().for_each(|entry| entry.write(&mut entries)),
        }
        Ok(ShardShare::Run(ShareRequest::Changes { flushed: DatabaseSet::NONE, entries: &entries }.to_bytes().into()))
    }
}

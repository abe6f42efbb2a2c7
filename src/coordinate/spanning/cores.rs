//! The [`TxnHost`] of a node that is alone: its participants are cores, and each is named by its first shard.
//!
//! The coordinator and its steps are those of a cluster. But no core fails by itself, so `Commit` hands all shares
//! out at once, and the `Release` steps only collect the replies.
//!
//! Not here: what a core does with a lock or a share (`cores/transactions.rs`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use futures_lite::future::{or, yield_now};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::spanning::coordinator::{StepError, StepResult, TxnHost};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, StepReply, TxnStep, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::command::Flags;
use gridkv_engine::disk::JointChange;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{RemoteEntry, StoreError};
use gridkv_engine::together::layout::GroupLayout;
use gridkv_net::budget::{MemoryNeed, Reservation};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::Transaction;

use super::checks::FullPlace;
use super::lines;
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;
use crate::cores::gather::{STOPPING, begin_on_core, on_core};
use crate::cores::in_place::BETWEEN_LOOKS;
use crate::cores::inbox::CoreMessage;
use crate::cores::sequence::NewParts;
use crate::cores::transactions::with_part;
use crate::data::atomic::WorkError;
use crate::data::atomic::remote_reads::{KeyListing, RemoteRead, RemoteReadRefusal};
use crate::data::locks::{DecidedShare, LocalShare, LocalTerms, LocalTry, LockPlace, ShareDone, TryFate};
use crate::data::room::TransactionRoom;
use crate::data::run::time_of;
use crate::data::share::ShareRequest;
use crate::executor;
use crate::users::address::OF_CLUSTER;

/// The longest wait for a hint. Some rivals give none: those that end without ever getting their locks.
const LONGEST_PAUSE: Duration = Duration::from_millis(1);
/// How long a run waits for one key of a sibling, which answers between two turns.
const LONGEST_FETCH: Duration = Duration::from_millis(2);
/// Changes of fewer bytes fit into what a store may take beyond its limit.
const FEW_BYTES: usize = 32 << 10;

fn stopping() -> WorkError {
    WorkError::Unavailable("TRYAGAIN this node is stopping; nothing was done".into())
}

/// One transaction over the cores of this node.
pub(super) struct CoreTransaction<'a> {
    pub(super) core: &'a CoreRc,
    terms: Arc<LocalTerms>,
    state: RefCell<PresentTry>,
}

#[derive(Default)]
struct PresentTry {
    age: Option<u64>,
    owner: Option<Arc<LocalTry>>,
    /// The cores where it may have locks.
    locked: BTreeSet<usize>,
    hints: Vec<oneshot::Receiver<()>>,
    /// The changes that the work has made for each core.
    changes: BTreeMap<usize, Vec<RemoteEntry>>,
    /// The layout of keys that its commit makes known.
    layout: Option<GroupLayout>,
    replies: BTreeMap<usize, Vec<u8>>,
    reply_memory: Vec<Reservation>,
    /// Why a share has failed, or the transaction could not begin.
    error: Option<WorkError>,
}

impl<'a> CoreTransaction<'a> {
    pub(super) fn new(core: &'a CoreRc, placed: &PlacedWork) -> CoreTransaction<'a> {
        let PlacedWork { level, layout, ref work, .. } = *placed;
        let terms = LocalTerms::new(core.id, work.client.clone(), level, work.is_limited, layout);
        let terms = LocalTerms { is_command: !work.is_transaction, author: work.author(), ..terms };
        CoreTransaction { core, terms: Arc::new(terms), state: RefCell::default() }
    }

    /// For a flush, or a change of the layout of keys. `layout` is as [`TxnTry::layout`].
    pub(super) fn of_node(core: &'a CoreRc, layout: u64) -> CoreTransaction<'a> {
        let terms = LocalTerms::new(core.id, Arc::new(OF_CLUSTER.clone()), 0, false, layout);
        CoreTransaction { core, terms: Arc::new(terms), state: RefCell::default() }
    }

    /// The node names keys by this layout from the moment at which the present try is decided.
    pub(super) fn will_publish(&self, layout: &GroupLayout) {
        self.state.borrow_mut().layout.get_or_insert_with(|| layout.clone());
    }

    /// The work will rely on what its keys have when they are locked.
    pub(super) fn will_read(&self) {
        self.terms.has_read.store(true, Ordering::Relaxed);
        // A run may lock keys of this core as it goes.
        self.core.guard_keys(NewParts::Welcome);
    }

    fn core_of(&self, place: ShardId) -> usize {
        self.core.topology.owners.owner(place).index()
    }

    fn owner(&self) -> Arc<LocalTry> {
        self.state.borrow().owner.clone().expect("a try has begun")
    }

    /// Stops counting the replies of the shares. The caller counts the reply that it has made of them.
    pub(super) fn release_replies(&self) {
        self.state.borrow_mut().reply_memory.clear();
    }

    pub(super) fn take_error(&self) -> Option<WorkError> {
        self.state.borrow_mut().error.take()
    }

    /// Has the cores lend keys that are locked, with and without their values, and listings. Each remote read counts as
    /// memory for clients until all have come.
    pub(super) async fn lend(
        &self,
        keys: BTreeMap<ShardId, [Vec<Vec<u8>>; 2]>,
        listings: &[KeyListing],
    ) -> Result<Vec<RemoteRead>, WorkError> {
        let begin = |(place, keys)| {
            let (listings, terms) = (listings.to_vec(), self.terms.clone());
            begin_on_core(self.core, self.core_of(place), move |core| {
                let state = &mut *core.state.borrow_mut();
                let budget = state.mesh.budget().clone();
                let mut room = terms.is_limited.then(|| TransactionRoom::new(&budget, 0));
                let allowed = &mut |entry: &RemoteEntry| {
                    let need = MemoryNeed::of_value(entry.copied_bytes());
                    room.as_mut().map_or(Ok(()), |room| room.take(need)).map_err(RemoteReadRefusal::Failed)
                };
                let place = (state.store.owned(), time_of(terms.level, state.now));
                let remote_read = RemoteRead::of(&mut state.store, place, (keys, &listings), allowed);
                remote_read.map(|remote_read| (remote_read, room.map(TransactionRoom::into_reservation)))
            })
        };
        let mut remote_reads = Vec::new();
        for begun in Vec::from_iter(keys.into_iter().map(begin)) {
            match begun.await {
                Ok(Ok(remote_read)) => remote_reads.push(remote_read),
                Ok(Err(RemoteReadRefusal::Failed(text))) => return Err(WorkError::Refused(text)),
                _ => return Err(stopping()),
            }
        }
        Ok(remote_reads.into_iter().map(|(remote_read, _)| remote_read).collect())
    }

    /// Locks and lends a key in the middle of a run, with what its core lacks if it is full. This core's own keys cost
    /// nothing. For that of a sibling the core waits, if it `may_wait`: each link of a chain of names would need a run.
    pub(super) fn fetch(
        &self,
        own: LockPlace<'_>,
        key: &[u8],
        may_wait: bool,
    ) -> Option<(RemoteEntry, Option<FullPlace>)> {
        let (owner, hash) = (self.owner(), own.store.locate(key));
        let (to, key) = (self.core.topology.owners.owner_of(hash), key.to_vec());
        let fetch = move |mut place: LockPlace<'_>| {
            let (is_disk_full, now) = (place.store.budget().is_disk_full(), time_of(owner.terms.level, place.now));
            let full = is_disk_full.then_some(StoreError::DiskFull);
            let full = full.or_else(|| place.store.is_full(place.now).then_some(StoreError::OutOfMemory));
            let full = full.map(|why| FullPlace { why: why.to_string(), room_to_finish: place.store.room_to_finish() });
            (!place.store.together().is_outdated(&key)).then_some(())?;
            (place.rival(&owner, &[hash], false).is_none() && place.lock(&owner, vec![hash], false)).then_some(())?;
            Some((place.store.lend(key, true, now).ok()?, full))
        };
        if to != self.core.id && !may_wait {
            return None;
        }
        self.state.borrow_mut().locked.insert(to.index());
        if to == self.core.id {
            return fetch(own);
        }
        let (tell, told) = sync_channel(1);
        let ask = move |core: &CoreRc| {
            core.guard_keys(NewParts::Welcome);
            core.take_shares(NewParts::Welcome);
            _ = tell.send(fetch(core.state.borrow_mut().lock_place()));
        };
        self.core.topology.inboxes[to.index()].try_send(CoreMessage::Run(Box::new(ask))).ok()?;
        told.recv_timeout(LONGEST_FETCH).ok()?
    }

    /// Keeps the changes for a core until the commit, if it has room for them.
    pub(super) async fn hand_over(
        &self,
        place: ShardId,
        changes: Vec<RemoteEntry>,
        (work_bytes, may_finish): (usize, bool),
    ) -> Result<(), String> {
        if changes.iter().any(RemoteEntry::is_collection) {
            self.core.state.borrow().store.allows_collections().map_err(|error| error.to_string())?;
        }
        let bytes: usize = changes.iter().filter(|entry| entry.grows).map(RemoteEntry::bytes).sum();
        if bytes > FEW_BYTES {
            let terms = self.terms.clone();
            let admit = move |core: &CoreRc| {
                with_part(&mut core.state.borrow_mut(), (&terms, work_bytes, false), |part| {
                    if may_finish && part.full.is_some() {
                        part.runner.store.allow_to_finish();
                    }
                    part.runner.store.admit_changes(bytes, part.runner.now).map_err(|error| error.to_string())
                })
            };
            on_core(self.core, self.core_of(place), admit).await.ok_or(STOPPING)??;
        }
        self.state.borrow_mut().changes.insert(self.core_of(place), changes);
        Ok(())
    }

    async fn lock(&self, steps: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        let begin = |(place, step): (ShardId, Vec<u8>)| {
            let owner = self.owner();
            self.state.borrow_mut().locked.insert(self.core_of(place));
            begin_on_core(self.core, self.core_of(place), move |core| match TxnStep::read(&step) {
                Some((_, TxnStep::Lock(scope))) => core.lock_keys(&owner, &scope),
                _ => unreachable!("the coordinator asks for one kind of step at a time"),
            })
        };
        let mut results = Vec::new();
        for begun in Vec::from_iter(steps.into_iter().map(begin)) {
            results.push(begun.await.map(|reply| self.with_hint(reply)).map_err(|_| self.stop()));
        }
        results
    }

    fn with_hint(&self, (reply, hint): (Vec<u8>, Option<oneshot::Receiver<()>>)) -> Vec<u8> {
        self.state.borrow_mut().hints.extend(hint);
        reply
    }

    fn stop(&self) -> StepError {
        self.state.borrow_mut().error = Some(stopping());
        StepError::NotDone
    }

    /// The anchor is this core, unless all keys are locked.
    async fn commit(
        &self,
        scope: &LockScope<'_>,
        anchor: ShardId,
        shares: Vec<(ShardId, ShardShare<'_>)>,
    ) -> StepResult {
        if !scope.keys.is_empty() {
            self.state.borrow_mut().locked.insert(self.core.id.index());
            let reply = self.with_hint(self.core.lock_keys(&self.owner(), scope));
            if !matches!(StepReply::read(&reply), Some(StepReply::Done(_))) {
                return Ok(reply);
            }
        }
        let (mut writers, mut by_core) = (BTreeSet::new(), BTreeMap::new());
        for (to, share) in shares.iter().map(|(place, share)| (self.core_of(*place), share)) {
            if let ShardShare::Run(bytes) = share {
                by_core.insert(to, self.local_share(to, &bytes[1..], &mut writers));
            }
        }
        let told = loop {
            match self.decide(&mut by_core, &writers) {
                Ok(told) => break told,
                Err(Undecided::Until(then)) => executor::sleep(then.saturating_duration_since(Instant::now())).await,
                Err(Undecided::Overruled) => return Ok(StepReply::Fenced.to_bytes()),
                Err(Undecided::Stopping) => return Err(self.stop()),
            }
        };
        self.core.take_shares(NewParts::Welcome);
        let mut is_known = true;
        for (from, told) in told {
            let Ok((reply, memory, logged)) = told.await else { return Err(StepError::Unknown) };
            self.state.borrow_mut().reply_memory.extend(Some(memory).filter(|it| it.bytes() > 0));
            if let Some(logged) = logged {
                is_known &= logged.await.is_ok();
            }
            match reply {
                Ok(reply) => _ = self.state.borrow_mut().replies.insert(from, reply),
                Err(text) => self.state.borrow_mut().error = Some(WorkError::Refused(text)),
            }
        }
        if is_known && self.state.borrow().error.is_none() {
            Ok(self.reply_of(anchor))
        } else {
            Err(StepError::Unknown)
        }
    }

    /// What a core gets for the bytes of its share. Adds it to the `writers` if it writes.
    fn local_share(&self, to: usize, bytes: &[u8], writers: &mut BTreeSet<usize>) -> LocalShare {
        match ShareRequest::read(bytes) {
            Some(ShareRequest::Commands { packed, protocol, is_limited }) => {
                let writes = |all: Transaction<'_>| all.any(|spec, _| spec.flags.contains(Flags::WRITE));
                writers.extend(Transaction::read(packed).is_ok_and(writes).then_some(to));
                LocalShare::Commands(packed.to_vec(), protocol, is_limited)
            }
            Some(ShareRequest::Changes { flushed, .. }) => {
                writers.insert(to);
                LocalShare::Changes(flushed, self.state.borrow_mut().changes.remove(&to).unwrap_or_default())
            }
            Some(ShareRequest::BeginFlush(database)) => {
                writers.insert(to);
                LocalShare::BeginFlush(database)
            }
            Some(ShareRequest::Publishing { name, hashes, share }) => {
                LocalShare::Publishing(name, hashes.to_vec(), Box::new(self.local_share(to, share, writers)))
            }
            _ => LocalShare::Nothing,
        }
    }

    /// Commits the try, and gives each core its share. Returns who will tell the replies.
    fn decide(
        &self,
        shares: &mut BTreeMap<usize, LocalShare>,
        writers: &BTreeSet<usize>,
    ) -> Result<Vec<(usize, oneshot::Receiver<ShareDone>)>, Undecided> {
        let (topology, owner, is_kept) = (&self.core.topology, self.owner(), self.core.state.borrow().kept.is_some());
        // Any core may write under a new name from then on.
        let all = self.state.borrow().layout.is_some().then(|| BTreeSet::from_iter(0..topology.cores()));
        let members = all.as_ref().or(Some(writers).filter(|it| it.len() > 1)).filter(|_| is_kept);
        let closing = members.map(|_| topology.log_closing.take());
        (!closing.as_ref().is_some_and(|is_closing| **is_closing)).then_some(()).ok_or(Undecided::Stopping)?;
        let (mut fate, time) = (owner.fate(), topology.clock.now_ms());
        let is_valid = *fate == TryFate::Open && time < owner.valid_until.load(Ordering::Relaxed);
        is_valid.then_some(()).ok_or(Undecided::Overruled)?;
        if owner.is_put_off() {
            self.terms.is_hindered.store(true, Ordering::Relaxed);
            return Err(Undecided::Until(Instant::now() + BETWEEN_LOOKS));
        }
        *fate = TryFate::Decided;
        let locked = std::mem::take(&mut self.state.borrow_mut().locked);
        let first_shard = |core: &usize| topology.owners.first_shard(CoreId(*core as u16)).0;
        let joint = members.map(|members| (members, JointChange::new(members.iter().map(first_shard))));
        let (mut told, mut cores) = (Vec::new(), locked.clone());
        cores.extend(shares.keys().chain(members.into_iter().flatten()));
        for &to in &cores {
            // A reply may show what a core has lent, so its log must have that.
            let is_awaited = shares.contains_key(&to) || is_kept && locked.contains(&to);
            let (done, is_done) = is_awaited.then(oneshot::channel).unzip();
            let share = shares.remove(&to).unwrap_or_default();
            topology.inboxes[to].add_share(DecidedShare {
                owner: owner.clone(),
                share,
                time,
                joint: joint.as_ref().filter(|(members, _)| members.contains(&to)).map(|(_, it)| it.clone()),
                done,
            });
            told.extend(is_done.map(|is_done| (to, is_done)));
        }
        owner.ballot.vote(0);
        self.core.state.borrow().sequence.lanes.sequencer.number(&owner.ballot, || time);
        self.state.borrow_mut().layout.take().into_iter().for_each(|layout| self.core.adopt_for_node(layout));
        drop((fate, closing));
        cores.into_iter().filter(|to| *to != self.core.id.index()).for_each(|to| _ = topology.inboxes[to].post());
        Ok(told)
    }

    fn reply_of(&self, place: ShardId) -> Vec<u8> {
        StepReply::Done(&self.state.borrow_mut().replies.remove(&self.core_of(place)).unwrap_or_default()).to_bytes()
    }

    /// Ends a try that is not committed.
    fn release(&self) {
        let locked = std::mem::take(&mut self.state.borrow_mut().locked);
        let Some(owner) = self.state.borrow().owner.clone().filter(|_| !locked.is_empty()) else { return };
        *owner.fate() = TryFate::Ended;
        for inbox in locked.into_iter().map(|to| &self.core.topology.inboxes[to]) {
            let (owner, share) = (owner.clone(), LocalShare::Nothing);
            inbox.add_share(DecidedShare { owner, share, time: 0, joint: None, done: None });
            inbox.post();
        }
    }
}

/// Why a try is not committed now.
enum Undecided {
    Until(Instant),
    /// Code on a core has written a key that it has read, or a watched key has expired.
    Overruled,
    Stopping,
}

impl Drop for CoreTransaction<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

impl TxnHost for &CoreTransaction<'_> {
    /// No lock is ever stuck, so a transaction needs no deadline.
    fn now(&self) -> Millis {
        0
    }

    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry> {
        let age = self.state.borrow().age.unwrap_or_else(|| lines::CoreLines::of(self.core).next_age());
        let coordinator = self.core.id.0.into();
        let txn = TxnTry {
            coordinator,
            number: 0,
            age,
            term: 0,
            layout: self.terms.layout,
            patience_ms,
            incarnation: NodeNo(0),
            anchor,
        };
        let owner = Some(LocalTry::new(self.terms.clone(), txn.seniority()));
        self.state.replace(PresentTry { age: Some(age), owner, ..PresentTry::default() });
        Some(txn)
    }

    async fn ask(&mut self, steps: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        match TxnStep::read(&steps[0].1) {
            Some((txn, TxnStep::Commit { scope, own, shares })) => {
                let shares = ShardShare::read_all(shares).into_iter().flatten().chain([(txn.anchor, own)]);
                vec![self.commit(&scope, txn.anchor, shares.collect()).await]
            }
            Some((_, TxnStep::Lock(_))) => self.lock(steps).await,
            _ => steps.iter().map(|(place, _)| Ok(self.reply_of(*place))).collect(),
        }
    }

    /// The coordinator tells nothing before the end of a try.
    fn tell(&mut self, _: Vec<(ShardId, Vec<u8>)>) {
        self.release();
    }

    async fn pause(&mut self, _: u64) {
        let hint = std::mem::take(&mut self.state.borrow_mut().hints).pop();
        match hint {
            Some(hint) => or(async { _ = hint.await }, executor::sleep(LONGEST_PAUSE)).await,
            None => yield_now().await,
        }
    }
}

//! What the steps of transactions do at a primary, who must wait, and which transactions are overdue.
//!
//! All that must outlast a primary is in the shard's [ledger](gridkv_engine::ledger):
//!
//! ```text
//!   'k' hash, or 's'    the try that holds this lock
//!   't' name of a try   the try │ the time of its first lock │ the hashes of its keys
//!   'o' name of a try   the try │ the shares of the others: it is committed
//!   'p' …               the pieces of a long share (`staging`)
//! ```
//!
//! The rest lasts for one term. That is enough for a *fence*, because a try commits in only one term of its anchor.
//!
//! *Claims* prevent starvation. A transaction that has found a key locked claims it against all younger ones for a
//! moment. A plain request that waits claims its keys against all transactions that hold nothing in the shard. One that
//! waits in the place of a refused request keeps them for a moment after the release.
//!
//! Not here: making the record of a step, and holding plain requests back (`log/steps.rs`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::coding::take_u64;
use gridkv_engine::collection::{CollectionView, Element};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::ledger::{SHARD_LOCK, key_lock};
use gridkv_engine::store::Store;

use super::replies::KeptReplies;
use super::staging;
use super::step::{HOLDER, LockScope, PASSED, Seniority, ShardShare, StepReply, TryField, TxnStep, TxnTry};
use super::walks::WaitingWalks;
use crate::health::{STUCK_LOCK_MS, StuckLock};
use crate::ids::Now;
use crate::planted::{Bug, Planted};
use crate::view::View;

pub(super) const OUTCOME: u8 = b'o';
/// How long the claim of a transaction lasts.
const CLAIM_MS: Millis = 50;
/// Most claims of each kind in a shard.
const MOST_CLAIMS: usize = 4096;
/// Most coordinators with a fence in one term. Beyond that, all others count as fenced.
const MOST_FENCES: usize = 1 << 16;
/// The time until an overdue transaction is reported again.
const AGAIN_MS: Millis = 250;
/// No coordinator gets more patience.
const MOST_PATIENCE_MS: Millis = 130_000;
/// A ledger with more fields is not searched for tries at each tick, but after so long.
const FEW_FIELDS: usize = 256;
const BETWEEN_SEARCHES_MS: Millis = 1000;

/// A key; `None` stands for all.
type ClaimedKey = Option<KeyHash>;

fn field_of(kind: u8, txn: &TxnTry) -> TryField {
    let mut field = [kind; 17];
    field[1..].copy_from_slice([txn.coordinator, txn.number].map(u64::to_le_bytes).as_flattened());
    field
}

fn is_same(a: &TxnTry, b: &TxnTry) -> bool {
    (a.coordinator, a.number) == (b.coordinator, b.number)
}

fn try_in(field: Element<'_>) -> Option<TxnTry> {
    TxnTry::take(&mut { field.value })
}

/// The tries with a lock, or with an outcome.
fn tries_of(ledger: CollectionView<'_>, kind: u8) -> impl Iterator<Item = TxnTry> {
    ledger.iter().filter(move |field| field.name.first() == Some(&kind)).filter_map(try_in)
}

/// A transaction that somebody must [finish](super::coordinator::finish).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OverdueTxn {
    /// Its try.
    pub txn: TxnTry,
    /// The shard that has its lock or its outcome.
    pub shard: ShardId,
}

/// Runs a request of the driver at a time, and returns its reply.
type RunRequest<'a> = dyn FnMut(&mut Store, &[u8], Millis) -> Vec<u8> + 'a;

/// What a primary is lent for a step.
pub(crate) struct StepPlace<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) shard: ShardId,
    pub(crate) term: u64,
    pub(crate) now: Now,
    pub(crate) view: &'a View,
    pub(crate) planted: Planted,
    pub(crate) run: &'a mut RunRequest<'a>,
}

/// What a step has done.
#[derive(Debug, Default)]
pub(crate) struct StepEffect {
    pub(crate) reply: Vec<u8>,
    /// Keys have become free.
    pub(crate) frees: bool,
    /// Its record must empty the shard.
    pub(crate) clears: bool,
}

impl From<StepReply<'_>> for StepEffect {
    fn from(reply: StepReply<'_>) -> StepEffect {
        StepEffect { reply: reply.to_bytes(), ..StepEffect::default() }
    }
}

/// When a primary has first seen a field of a try, and when it reports the try next.
#[derive(Clone, Copy, Debug)]
struct SeenTry {
    txn: TxnTry,
    due_at: Millis,
    report_at: Millis,
}

/// What a primary keeps of one shard for one term.
#[derive(Clone, Debug, Default)]
struct LockTable {
    term: u64,
    /// By coordinator: the highest number that must not commit.
    fences: BTreeMap<u64, u64>,
    /// With their ends.
    claims: BTreeMap<ClaimedKey, (Seniority, Millis)>,
    /// The claims of plain requests; false until the present turn has renewed one.
    awaited: BTreeMap<ClaimedKey, bool>,
    /// The claims that begin when keys become free, with their lengths.
    at_release: BTreeMap<ClaimedKey, Millis>,
    /// Those that have begun, with their ends. They leave the claims of transactions as they are.
    after_release: BTreeMap<ClaimedKey, Millis>,
    seen: BTreeMap<TryField, SeenTry>,
    /// When a long ledger is searched next.
    search_at: Millis,
}

/// Those of a core's shards. A shard has none until its first transaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockTables {
    tables: BTreeMap<ShardId, LockTable>,
    /// Whether a plain request has ever waited.
    has_awaited: bool,
    pub(crate) overdue: Vec<OverdueTxn>,
    pub(crate) replies: KeptReplies,
    pub(crate) walks: WaitingWalks,
    /// The shards with a flush mark that may be ready for their next slice.
    pub(crate) flushing: BTreeSet<ShardId>,
    /// Until then no transaction gets its first lock in a shard.
    pub(crate) paused_until: Millis,
    /// Until then no request of this core is late, because a [bulk](TxnTry::is_bulk) transaction has held it up.
    pub(crate) bulk_until: Millis,
}

impl LockTables {
    fn of(&mut self, shard: ShardId, term: u64) -> &mut LockTable {
        let table = self.tables.entry(shard).or_default();
        if table.term != term {
            *table = LockTable { term, ..LockTable::default() };
        }
        table
    }

    /// A plain request waits for a lock, and needs this key.
    pub(crate) fn on_waiting(&mut self, shard: ShardId, term: u64, key: ClaimedKey) {
        self.has_awaited = true;
        let awaited = &mut self.of(shard, term).awaited;
        if awaited.len() < MOST_CLAIMS || awaited.contains_key(&key) {
            awaited.insert(key, true);
        }
    }

    /// It also keeps new locks off that key for so long after the next release.
    pub(crate) fn claim_at_release(&mut self, shard: ShardId, term: u64, key: ClaimedKey, ms: Millis) {
        let claims = &mut self.of(shard, term).at_release;
        if ms > claims.get(&key).copied().unwrap_or(0) && claims.len() < MOST_CLAIMS {
            claims.insert(key, ms);
        }
    }

    /// Whether plain requests wait in a shard.
    pub(crate) fn is_awaited(&self, shard: ShardId) -> bool {
        self.tables.get(&shard).is_some_and(|table| !table.awaited.is_empty()) || self.walks.has(shard)
    }

    /// Whether a shard has had a step or a tick in this term.
    pub(crate) fn has_term(&self, shard: ShardId, term: u64) -> bool {
        self.tables.get(&shard).is_some_and(|table| table.term == term)
    }

    /// Each request that still waits will say so in the turn that begins.
    #[inline]
    pub(crate) fn before_turn(&mut self, shard: ShardId) {
        if let Some(table) = self.has_awaited.then(|| self.tables.get_mut(&shard)).flatten() {
            table.awaited.values_mut().for_each(|is_renewed| *is_renewed = false);
        }
    }

    /// Drops the claims of the others.
    #[inline]
    pub(crate) fn after_turn(&mut self, shard: ShardId) {
        if let Some(table) = self.has_awaited.then(|| self.tables.get_mut(&shard)).flatten() {
            table.awaited.retain(|_, is_renewed| *is_renewed);
        }
    }

    /// Runs a step. Its changes are the store's untaken ones.
    pub(crate) fn on_step(&mut self, place: &mut StepPlace<'_>, txn: &TxnTry, step: &TxnStep<'_>) -> StepEffect {
        let is_paused = place.now.mono < self.paused_until;
        let table = self.of(place.shard, place.term);
        let effect = match step {
            TxnStep::Lock(scope) => match table.admit(place, txn, scope, is_paused) {
                Ok(reply) if lock(place, txn, scope) => StepReply::Done(&reply).into(),
                Ok(_) => StepReply::NotNow.into(),
                Err(refusal) => refusal,
            },
            TxnStep::Commit { .. } if table.is_fenced(place, txn) => StepReply::Fenced.into(),
            TxnStep::Commit { scope, own, shares } => {
                let unlocked = LockScope { check: scope.check.clone(), ..LockScope::default() };
                let scope = if place.planted.has(Bug::CommitIgnoresLock) { &unlocked } else { scope };
                let unchecked = place
                    .planted
                    .has(Bug::CommitSkipsCheck)
                    .then(|| LockScope { check: [][..].into(), ..scope.clone() });
                let scope = unchecked.as_ref().unwrap_or(scope);
                table
                    .admit(place, txn, scope, false)
                    .map_or_else(|refusal| refusal, |_| commit(place, txn, own, shares))
            }
            TxnStep::Release(share) => release(place, txn, share),
            TxnStep::Stage(number, piece) => stage(place, txn, *number, piece).into(),
            TxnStep::Resolve(only) => table.resolve(place, txn, *only),
            TxnStep::Forget => {
                if place.store.entries().has_ledger(place.shard) {
                    place.store.edit_ledger(place.shard, place.now.wall, |it| _ = it.remove(&field_of(OUTCOME, txn)));
                }
                StepEffect { frees: place.store.ledger(place.shard).is_none(), ..StepReply::Done(&[]).into() }
            }
        };
        if effect.frees {
            table.after_release.retain(|_, until| place.now.mono < *until);
            let begun = std::mem::take(&mut table.at_release).into_iter().take(MOST_CLAIMS - table.after_release.len());
            table.after_release.extend(begun.map(|(key, ms)| (key, place.now.mono + ms)));
        }
        effect
    }

    /// Looks for overdue transactions in a shard that this core serves in a term.
    pub(crate) fn on_tick(&mut self, store: &mut Store, (shard, term): (ShardId, u64), view: &View, now: Millis) {
        self.flushing.extend(store.flushed_database(shard).map(|_| shard));
        let Some(ledger) = store.ledger(shard) else {
            return self.on_quiet(shard, now);
        };
        self.walks.expire(shard, now);
        let (table, mut due) = (self.of(shard, term), Vec::new());
        if ledger.len() > FEW_FIELDS {
            if now < table.search_at {
                return;
            }
            table.search_at = now + BETWEEN_SEARCHES_MS;
        }
        let before = std::mem::take(&mut table.seen);
        for (kind, txn) in
            [HOLDER, OUTCOME].into_iter().flat_map(|kind| tries_of(ledger, kind).map(move |it| (kind, it)))
        {
            let (field, due_at) = (field_of(kind, &txn), now + Millis::from(txn.patience_ms).min(MOST_PATIENCE_MS));
            let mut seen = before.get(&field).copied().unwrap_or(SeenTry { txn, due_at, report_at: 0 });
            if txn.incarnation != view.me && !view.is_alive(txn.incarnation) {
                seen.due_at = seen.due_at.min(now);
            }
            if seen.due_at.max(seen.report_at) <= now {
                seen.report_at = now + AGAIN_MS;
                due.push(OverdueTxn { txn, shard });
            }
            table.seen.insert(field, seen);
        }
        table.claims.retain(|_, (_, until)| now < *until);
        due.retain(|overdue| !self.overdue.contains(overdue));
        self.overdue.append(&mut due);
    }

    /// A shard has no open transaction, or this core does not serve it.
    #[inline]
    pub(crate) fn on_quiet(&mut self, shard: ShardId, now: Millis) {
        self.replies.expire(now);
        self.walks.expire(shard, now);
        if let Some(table) = self.tables.get_mut(&shard) {
            table.seen.clear();
            table.awaited.clear();
            table.at_release.clear();
            table.after_release.retain(|_, until| now < *until);
            table.claims.retain(|_, (_, until)| now < *until);
        }
    }

    /// For each shard the oldest lock that recovery should have ended by now.
    pub(crate) fn stuck(&self, now: Millis) -> impl Iterator<Item = StuckLock> {
        self.tables.iter().filter_map(move |(shard, table)| {
            let locks = table.seen.iter().filter(|(field, _)| field[0] == HOLDER).map(|(_, seen)| seen);
            let oldest = locks.min_by_key(|seen| seen.due_at).filter(|seen| seen.due_at + STUCK_LOCK_MS <= now)?;
            Some(StuckLock { shard: shard.0, anchor: oldest.txn.anchor.0, ms: now - oldest.due_at })
        })
    }

    /// Whether a shard has a lock, or a flush mark.
    pub(crate) fn has_locks(store: &mut Store, shard: ShardId) -> bool {
        store.ledger(shard).is_some_and(|ledger| tries_of(ledger, HOLDER).next().is_some())
            || store.flushed_database(shard).is_some()
    }
}

impl LockTable {
    fn is_fenced(&self, place: &StepPlace<'_>, txn: &TxnTry) -> bool {
        let fence = self.fences.get(&txn.coordinator);
        txn.anchor != place.shard
            || txn.term != place.term && !place.planted.has(Bug::FenceOutlivesTerm)
            || fence.map_or(self.fences.len() >= MOST_FENCES, |fence| txn.number <= *fence)
    }

    fn resolve(&mut self, place: &mut StepPlace<'_>, txn: &TxnTry, only: Option<ShardId>) -> StepEffect {
        let outcome = place.store.ledger(place.shard).and_then(|ledger| ledger.get(&field_of(OUTCOME, txn)));
        if let Some(mut shares) = outcome.map(|field| field.value) {
            let (mut wanted, all) = (Vec::new(), TxnTry::take(&mut shares).and_then(|_| ShardShare::read_all(shares)));
            for (shard, share) in all.iter().flatten().filter(|(shard, _)| only.is_none_or(|only| only == *shard)) {
                share.write_for(*shard, &mut wanted);
            }
            return StepReply::Done(&wanted).into();
        }
        // The primary of the try's term would not know this fence.
        if place.term < txn.term && !place.view.map.lineage.has_abandoned(txn.term) {
            return StepReply::NotNow.into();
        }
        let has_room = self.fences.len() < MOST_FENCES || self.fences.contains_key(&txn.coordinator);
        if place.term == txn.term && has_room && !place.planted.has(Bug::NoFence) {
            let fence = self.fences.entry(txn.coordinator).or_default();
            *fence = txn.number.max(*fence);
        }
        StepReply::Absent.into()
    }

    /// Whether a try may have these keys now. Returns the reply of its check.
    fn admit(
        &mut self,
        place: &mut StepPlace<'_>,
        txn: &TxnTry,
        scope: &LockScope<'_>,
        is_paused: bool,
    ) -> Result<Vec<u8>, StepEffect> {
        let (store, now, own) = (&mut *place.store, place.now, txn.seniority());
        let mut wanted: Vec<ClaimedKey> = scope.keys.iter().map(|key| Some(store.locate(key))).collect();
        if wanted.iter().flatten().any(|hash| store.keyspace().shard(*hash) != place.shard) {
            return Err(StepReply::NotNow.into());
        }
        wanted.extend(scope.is_whole.then_some(None));
        let floor = store.layout_floor(place.shard);
        if txn.layout < floor && !wanted.is_empty() && !place.planted.has(Bug::LockIgnoresFloor) {
            return Err(StepReply::Moved.into());
        }
        // A flush is committed, so it is senior to all.
        if store.flushed_database(place.shard).is_some()
            && (scope.is_whole || scope.keys.iter().any(|key| store.is_being_flushed(place.shard, key)))
        {
            return Err(StepReply::Busy(Seniority::default()).into());
        }
        let ledger =
            store.ledger(place.shard).filter(|_| !(scope.is_whole && place.planted.has(Bug::WholeLockIgnoresKeys)));
        if let Some(rival) = self.rival(ledger, txn, &wanted, (now.mono, is_paused)) {
            for key in wanted {
                let known = self.claims.get(&key).filter(|(_, until)| now.mono < *until);
                if known.map_or(self.claims.len() < MOST_CLAIMS, |(other, _)| own <= *other) {
                    self.claims.insert(key, (own, now.mono + CLAIM_MS));
                }
            }
            return Err(StepReply::Busy(rival).into());
        }
        self.claims.retain(|key, (claimant, _)| *claimant != own || !wanted.contains(key));
        // While the cluster follows a server, only that server removes keys.
        if store.entries().has_expiring(place.shard) && place.view.map.following.is_none() {
            for (key, hash) in scope.keys.iter().zip(wanted.iter().flatten()) {
                if store.has_expired(*hash, key, now.wall) {
                    // One that stays is hidden from the work all the same.
                    let _ = store.without_limits(|store| store.remove_expired(*hash, key, now.wall));
                }
            }
        }
        match (!scope.check.is_empty()).then(|| (place.run)(store, &scope.check, now.wall)) {
            Some(reply) if reply.first() != Some(&PASSED) => Err(StepReply::Refused(&reply).into()),
            reply => Ok(reply.unwrap_or_default()),
        }
    }

    /// The most senior of all that keep a try from these keys.
    fn rival(
        &self,
        ledger: Option<CollectionView<'_>>,
        txn: &TxnTry,
        wanted: &[ClaimedKey],
        (now, is_paused): (Millis, bool),
    ) -> Option<Seniority> {
        let holder = |field: &[u8]| ledger?.get(field).and_then(try_in);
        let (is_whole, is_new) = (wanted.contains(&None), holder(&field_of(HOLDER, txn)).is_none());
        let holders: Vec<TxnTry> = match ledger {
            Some(ledger) if is_whole => tries_of(ledger, HOLDER).collect(),
            Some(_) => {
                wanted.iter().flatten().filter_map(|it| holder(&key_lock(*it))).chain(holder(SHARD_LOCK)).collect()
            }
            None => Vec::new(),
        };
        let holders = holders.iter().filter(|other| !is_same(other, txn)).map(TxnTry::seniority);
        let claims = of_keys(&self.claims, wanted).filter(|(other, until)| now < *until && *other < txn.seniority());
        let is_awaited = is_paused
            || of_keys(&self.awaited, wanted).next().is_some()
            || of_keys(&self.after_release, wanted).any(|until| now < *until);
        // A try that holds a lock here is what the others wait for.
        let claims = claims.map(|(other, _)| *other).chain(is_awaited.then(Seniority::default)).filter(|_| is_new);
        holders.chain(claims).min()
    }
}

/// The claims that concern any of these keys.
fn of_keys<'a, T>(claims: &'a BTreeMap<ClaimedKey, T>, keys: &'a [ClaimedKey]) -> impl Iterator<Item = &'a T> {
    let all = keys.contains(&None).then(|| claims.values()).into_iter().flatten();
    all.chain(keys.iter().chain([&None]).filter_map(|key| claims.get(key)))
}

/// Notes the locks. Returns false if the store cannot.
fn lock(place: &mut StepPlace<'_>, txn: &TxnTry, scope: &LockScope<'_>) -> bool {
    let (keyspace, wall, field, mut holder) =
        (place.store.keyspace(), place.now.wall, field_of(HOLDER, txn), Vec::new());
    txn.write(&mut holder);
    place.store.edit_ledger(place.shard, wall, |ledger| {
        let known = ledger.view().get(&field).map(|field| field.value.to_vec());
        let mut held = known.unwrap_or_else(|| [&holder[..], &wall.to_le_bytes()].concat());
        for hash in scope.keys.iter().map(|key| keyspace.locate(key)) {
            ledger.put(Element::pair(&key_lock(hash), &holder));
            held.extend(hash.0.to_le_bytes());
        }
        if scope.is_whole {
            ledger.put(Element::pair(SHARD_LOCK, &holder));
        }
        ledger.put(Element::pair(&field, &held));
    })
}

fn stage(place: &mut StepPlace<'_>, txn: &TxnTry, number: u32, piece: &[u8]) -> StepReply<'static> {
    let (StepPlace { store, shard, now, .. }, holder) = (place, &field_of(HOLDER, txn));
    if !store.ledger(*shard).is_some_and(|ledger| staging::is_next(ledger, holder, number)) {
        // Its primary has lost its patience.
        return StepReply::Fenced;
    }
    match store.edit_ledger(*shard, now.wall, |ledger| staging::put(ledger, holder, number, piece)) {
        true => StepReply::Done(&[]),
        false => StepReply::NotNow,
    }
}

/// Whether a bulk transaction of a living node has locks in a shard. Its fields are many, so a few are asked.
pub(crate) fn has_bulk_lock(store: &mut Store, shard: ShardId, view: &View) -> bool {
    let fields = store.ledger(shard).into_iter().flat_map(|ledger| ledger.iter().take(FEW_FIELDS));
    let mut tries = fields.filter(|field| matches!(field.name.first(), Some(&(b'k' | HOLDER)))).filter_map(try_in);
    tries.any(|txn| txn.is_bulk() && (txn.incarnation == view.me || view.is_alive(txn.incarnation)))
}

/// The keys that a try has locked, if the store shows that.
pub(crate) fn locked_by(store: &mut Store, shard: ShardId, txn: &TxnTry) -> Option<Vec<KeyHash>> {
    let mut held = store.ledger(shard)?.get(&field_of(HOLDER, txn))?.value;
    TxnTry::take(&mut held).and_then(|_| take_u64(&mut held))?;
    Some(std::iter::from_fn(|| take_u64(&mut held)).map(KeyHash).collect())
}

/// Drops the locks of a try, and its staged share. Returns the time of the first, if it had any.
pub(crate) fn drop_lock(store: &mut Store, shard: ShardId, txn: &TxnTry, wall: Millis) -> Option<Millis> {
    let field = field_of(HOLDER, txn);
    let held = store.ledger(shard)?.get(&field)?.value.to_vec();
    let mut rest = &held[..];
    let locked_at = TxnTry::take(&mut rest).and_then(|_| take_u64(&mut rest));
    store.edit_ledger(shard, wall, |ledger| {
        std::iter::from_fn(|| take_u64(&mut rest)).for_each(|hash| _ = ledger.remove(&key_lock(KeyHash(hash))));
        if ledger.view().get(SHARD_LOCK).and_then(try_in).is_some_and(|holder| is_same(&holder, txn)) {
            ledger.remove(SHARD_LOCK);
        }
        staging::remove_all(ledger, &field);
        ledger.remove(&field);
    });
    locked_at
}

/// Drops all locks of a shard, for [`Bug::LocksNotReplicated`].
pub(crate) fn drop_locks(store: &mut Store, shard: ShardId, wall: Millis) {
    let holders: Vec<_> = store.ledger(shard).into_iter().flat_map(|ledger| tries_of(ledger, HOLDER)).collect();
    holders.iter().for_each(|txn| _ = drop_lock(store, shard, txn, wall));
}

/// The share with its request, if that is staged here. Call it before the lock is dropped.
fn unstaged(place: &mut StepPlace<'_>, txn: &TxnTry, share: &ShardShare<'_>) -> Option<ShardShare<'static>> {
    let ShardShare::Staged(length) = share else { return None };
    let ledger = place.store.ledger(place.shard)?;
    let request = staging::joined(&field_of(HOLDER, txn), *length, |field| Some(ledger.get(field)?.value))?;
    Some(ShardShare::Run(request.into()))
}

/// Runs a share at the time of its lock, so that no key has expired since the work has seen it.
fn run_share(place: &mut StepPlace<'_>, share: &ShardShare<'_>, locked_at: Option<Millis>) -> StepEffect {
    let (wall, mut reply) = (locked_at.unwrap_or(place.now.wall), Vec::new());
    if let ShardShare::Run(request) = share {
        reply = place.store.without_limits(|store| (place.run)(store, request, wall));
    }
    StepEffect { frees: locked_at.is_some(), ..StepReply::Done(&reply).into() }
}

fn commit(place: &mut StepPlace<'_>, txn: &TxnTry, own: &ShardShare<'_>, shares: &[u8]) -> StepEffect {
    let staged = unstaged(place, txn, own);
    let own = staged.as_ref().unwrap_or(own);
    if matches!(own, ShardShare::Staged(_)) {
        return StepReply::Fenced.into();
    }
    if !shares.is_empty() {
        let mut outcome = Vec::with_capacity(size_of::<TxnTry>() + shares.len());
        txn.write(&mut outcome);
        outcome.extend_from_slice(shares);
        let field = field_of(OUTCOME, txn);
        if !place.store.edit_ledger(place.shard, place.now.wall, |it| _ = it.put(Element::pair(&field, &outcome))) {
            return StepReply::NotNow.into();
        }
    }
    if *own == ShardShare::Clear {
        return StepReply::Done(&[]).into();
    }
    let locked_at = drop_lock(place.store, place.shard, txn, place.now.wall);
    run_share(place, own, locked_at)
}

fn release(place: &mut StepPlace<'_>, txn: &TxnTry, share: &ShardShare<'_>) -> StepEffect {
    if *share == ShardShare::Clear {
        let holder = place.store.ledger(place.shard).and_then(|ledger| ledger.get(SHARD_LOCK)).and_then(try_in);
        return match holder.is_some_and(|holder| is_same(&holder, txn)) {
            true => StepEffect { frees: true, clears: true, ..StepReply::Done(&[]).into() },
            false => StepReply::Absent.into(),
        };
    }
    let staged = unstaged(place, txn, share);
    match drop_lock(place.store, place.shard, txn, place.now.wall) {
        None if !place.planted.has(Bug::ReleaseAnyLock) => StepReply::Absent.into(),
        // A loss has taken the pieces and left the lock, so the share has not run.
        Some(_) if staged.is_none() && matches!(share, ShardShare::Staged(_)) => {
            StepEffect { frees: true, ..StepReply::Absent.into() }
        }
        locked_at => run_share(place, staged.as_ref().unwrap_or(share), locked_at),
    }
}

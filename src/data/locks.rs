//! Which transactions hold keys of this core, on a node that is alone.
//!
//! The rules are those of a shard in a cluster ([`gridkv_cluster::spanning`]). A lock is granted or refused at once.
//! A transaction that was refused *claims* its keys against all younger ones. A plain request that waits claims its
//! keys against all transactions that hold nothing here. So does work of one core, until it has tried again.
//!
//! Cores do not fail one by one, so there is no ledger, no fence and no recovery. The decision is one word that all
//! cores of a try can see: its [`TryFate`].
//!
//! Not here: the requests that wait ([`crate::data::cold`]), and how steps reach a core (`cores/transactions.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures_channel::oneshot;
use gridkv_cluster::spanning::step::Seniority;
use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::disk::JointChange;
use gridkv_engine::hash::{KeyHash, NumberMap};
use gridkv_engine::store::{RemoteEntry, Store};
use gridkv_net::budget::{MemoryNeed, Reservation};
use gridkv_net::mesh::CoreId;
use gridkv_net::resp::Protocol;
use gridkv_net::sequence::SequenceBallot;

use super::CoreState;
use super::cold::ColdRequests;
use super::sequenced::HeldPart;
use crate::messages::authors::KeyAuthor;
use crate::users::address::ClientLabel;

/// Most claims of a core.
const MOST_CLAIMS: usize = 4096;

/// What has become of a try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TryFate {
    Open,
    /// It is committed, and each of its cores has its share in its inbox.
    Decided,
    /// It never commits.
    Ended,
}

/// What all tries of a transaction have in common.
#[derive(Debug)]
pub(crate) struct LocalTerms {
    pub(crate) home: CoreId,
    pub(crate) client: Arc<ClientLabel>,
    pub(crate) level: u32,
    pub(crate) is_limited: bool,
    /// Whether it is a single command, which may not exceed the memory limit as a transaction may.
    pub(crate) is_command: bool,
    pub(crate) author: Option<KeyAuthor>,
    /// Whether it relies on what its keys had when they were locked.
    pub(crate) has_read: AtomicBool,
    /// Whether code that uses keys in place has ended a try, or delayed its decision.
    pub(crate) is_hindered: AtomicBool,
    /// As [`TxnTry::layout`](gridkv_cluster::spanning::step::TxnTry::layout).
    pub(crate) layout: u64,
}

impl LocalTerms {
    pub(crate) fn new(home: CoreId, client: Arc<ClientLabel>, level: u32, is_limited: bool, layout: u64) -> LocalTerms {
        let (is_command, has_read, is_hindered) = Default::default();
        LocalTerms { home, client, level, is_limited, is_command, author: None, has_read, is_hindered, layout }
    }
}

/// One try of a transaction over several cores.
#[derive(Debug)]
pub(crate) struct LocalTry {
    pub(crate) terms: Arc<LocalTerms>,
    seniority: Seniority,
    fate: Mutex<TryFate>,
    /// The number of its [`PutOff`]s. It rises only under the lock of `fate`.
    put_off: AtomicUsize,
    /// The first deadline of its watched keys. It commits only before that.
    pub(crate) valid_until: AtomicU64,
    /// The bytes that its `MSET` adds on the cores that have checked their parts.
    pub(crate) growth: AtomicUsize,
    /// The same for the reply to its `MGET`.
    reply_need: Mutex<MemoryNeed>,
    /// Its place in the node's sequence. The decision is its only vote.
    pub(crate) ballot: SequenceBallot,
}

/// A try is not decided while one of these exists.
pub(crate) struct PutOff(Arc<LocalTry>);

impl PutOff {
    /// Call it with the lock of the try's fate.
    pub(crate) fn new(owner: &Arc<LocalTry>) -> PutOff {
        owner.put_off.fetch_add(1, Ordering::Relaxed);
        PutOff(owner.clone())
    }

    pub(crate) fn is_of(&self, owner: &Arc<LocalTry>) -> bool {
        Arc::ptr_eq(&self.0, owner)
    }

    /// The transaction, if code on a core has been in its way.
    pub(crate) fn hindered(self) -> Option<Weak<LocalTerms>> {
        self.0.terms.is_hindered.load(Ordering::Relaxed).then(|| Arc::downgrade(&self.0.terms))
    }
}

impl Drop for PutOff {
    fn drop(&mut self) {
        self.0.put_off.fetch_sub(1, Ordering::Release);
    }
}

impl LocalTry {
    pub(crate) fn new(terms: Arc<LocalTerms>, seniority: Seniority) -> Arc<LocalTry> {
        let (fate, valid_until) = (Mutex::new(TryFate::Open), Millis::MAX.into());
        let ((put_off, growth, reply_need), ballot) = (Default::default(), SequenceBallot::new(1));
        Arc::new(LocalTry { terms, seniority, fate, put_off, valid_until, growth, reply_need, ballot })
    }

    /// Adds the need of one core's reply. Returns that of all cores so far.
    pub(crate) fn add_reply_need(&self, need: MemoryNeed) -> MemoryNeed {
        let mut sum = self.reply_need.lock().unwrap_or_else(PoisonError::into_inner);
        *sum = sum.and(need);
        *sum
    }

    /// See [`LocalTerms::has_read`].
    pub(crate) fn has_read(&self) -> bool {
        self.terms.has_read.load(Ordering::Relaxed)
    }

    pub(crate) fn fate(&self) -> MutexGuard<'_, TryFate> {
        self.fate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it with the lock of the fate.
    pub(crate) fn is_put_off(&self) -> bool {
        self.put_off.load(Ordering::Acquire) > 0
    }

    /// Unique while a lock table holds the try.
    fn number(&self) -> u64 {
        std::ptr::from_ref(self).addr() as u64
    }
}

/// What one core has to do for a transaction that is committed.
#[derive(Default)]
pub(crate) enum LocalShare {
    /// It only releases its locks.
    #[default]
    Nothing,
    /// Packed commands, with whether their replies may be refused.
    Commands(Vec<u8>, Protocol, bool),
    /// It flushes the databases of a bit set, and then takes these changes over.
    Changes(DatabaseSet, Vec<RemoteEntry>),
    /// It gives its shards a flush mark.
    BeginFlush(Database),
    /// As [`ShareRequest::Publishing`](super::share::ShareRequest::Publishing).
    Publishing(TicketName, Vec<u8>, Box<LocalShare>),
}

/// The reply of a share or the reason why it has failed, its memory, and who tells when the log has it.
pub(crate) type ShareDone = (Result<Vec<u8>, String>, Reservation, Option<oneshot::Receiver<()>>);

/// A share on its way to its core.
pub(crate) struct DecidedShare {
    pub(crate) owner: Arc<LocalTry>,
    pub(crate) share: LocalShare,
    /// The time of the decision, at which all commands run; 0 if the try has ended without one.
    pub(crate) time: Millis,
    /// The joint change of which it is a part.
    pub(crate) joint: Option<Arc<JointChange>>,
    pub(crate) done: Option<oneshot::Sender<ShareDone>>,
}

impl DecidedShare {
    pub(crate) fn is_release(&self) -> bool {
        self.time == 0
    }
}

struct LockHolder {
    owner: Arc<LocalTry>,
    keys: Vec<KeyHash>,
    since: Millis,
}

/// A transaction on some core that waits until a rival has released its locks here.
pub(crate) type LockHint = (CoreId, oneshot::Sender<()>);

/// Work that may run only while no key of the core is locked.
pub(crate) type UnlockedWork = Box<dyn FnOnce(&mut CoreState)>;

#[derive(Default)]
pub(crate) struct CoreLockTable {
    holders: NumberMap<u64, LockHolder>,
    /// `None` stands for all keys. A claim ends with its transaction.
    claims: BTreeMap<Option<KeyHash>, (Seniority, Weak<LocalTerms>)>,
    /// The claims of such work. All that waits for a key shares one token.
    awaited: BTreeMap<KeyHash, Weak<()>>,
    hints: Vec<(Seniority, LockHint)>,
    pub(crate) unlocked_work: Vec<UnlockedWork>,
    /// The shares that have come, and wait for their place in the sequence.
    pub(crate) shares: Vec<DecidedShare>,
}

/// The parts of a core that locking needs.
pub(crate) struct LockPlace<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) locks: &'a mut CoreLockTable,
    pub(crate) cold: &'a ColdRequests,
    /// `None` while runs need no vote of this core: then no key can be locked.
    pub(crate) sequenced: Option<&'a [HeldPart]>,
    pub(crate) now: Millis,
}

impl CoreState {
    pub(crate) fn lock_place(&mut self) -> LockPlace<'_> {
        let CoreState { store, locks, cold, sequence, now, .. } = self;
        LockPlace { store, locks, cold, sequenced: sequence.guarded_parts(), now: *now }
    }
}

impl LockPlace<'_> {
    /// The most senior of all that keep a try from these keys, or from all. If there is one, the try claims them.
    pub(crate) fn rival(&mut self, owner: &LocalTry, keys: &[KeyHash], is_whole: bool) -> Option<Seniority> {
        let Some(sequenced) = self.sequenced else { return Some(Seniority::default()) };
        let CoreLockTable { holders, claims, awaited, unlocked_work, .. } = &mut *self.locks;
        let (own, pins) = (owner.number(), self.store.pins());
        let of_all = is_whole.then(|| holders.keys().copied()).into_iter().flatten();
        let held = keys.iter().filter_map(|key| pins.holder(*key)).chain(of_all).filter(|holder| *holder != own);
        let mut rival = held.map(|holder| holders[&holder].owner.seniority).min();
        let wanted = || keys.iter().copied().map(Some).chain(is_whole.then_some(None));
        // A try that holds a lock here is what the others wait for.
        if !holders.contains_key(&own) {
            claims.retain(|_, (_, transaction)| transaction.strong_count() > 0);
            let of_all = is_whole.then(|| claims.values()).into_iter().flatten();
            let claimed = wanted().chain([None]).filter_map(|key| claims.get(&key)).chain(of_all);
            let seniors = claimed.map(|(claimant, _)| *claimant).filter(|claimant| *claimant < owner.seniority);
            awaited.retain(|_, token| token.strong_count() > 0);
            let is_awaited = !unlocked_work.is_empty()
                || wanted().any(|key| self.cold.awaits_lock(key))
                || !awaited.is_empty() && wanted().any(|key| key.is_none_or(|key| awaited.contains_key(&key)));
            rival = rival.into_iter().chain(seniors).chain(is_awaited.then(Seniority::default)).min();
        }
        if rival.is_none() && !sequenced.is_empty() && (is_whole || owner.has_read()) {
            let keys = BTreeSet::from_iter(keys);
            let gives_way =
                |part: &HeldPart| part.gives_way(self.store.keyspace(), |key| is_whole || keys.contains(&key));
            rival = (!sequenced.iter().all(gives_way)).then(Seniority::default);
        }
        if rival.is_none() {
            claims.retain(|_, (claimant, _)| *claimant != owner.seniority);
            return None;
        }
        // Only the keys that are in demand: the others stay free for transactions that can run now.
        for key in wanted().filter(|key| key.is_none_or(|key| pins.holder(key).is_some_and(|holder| holder != own))) {
            if claims.get(&key).map_or(claims.len() < MOST_CLAIMS, |(other, _)| owner.seniority < *other) {
                claims.insert(key, (owner.seniority, Arc::downgrade(&owner.terms)));
            }
        }
        rival
    }

    /// Locks keys that have no [rival](LockPlace::rival). Returns false if the try has ended: its release may have come
    /// and gone.
    pub(crate) fn lock(&mut self, owner: &Arc<LocalTry>, keys: Vec<KeyHash>, is_whole: bool) -> bool {
        if *owner.fate() != TryFate::Open {
            return false;
        }
        // Other threads must ask, and so wait, from now on.
        if self.store.observers().has_stamps() {
            let all = keys.iter().copied().map(Some).chain(is_whole.then_some(None));
            all.for_each(|key| self.store.observers_mut().outdate(key));
        }
        let (pins, number) = (self.store.pins_mut(), owner.number());
        pins.keys.extend(keys.iter().map(|key| (*key, number)));
        pins.whole = pins.whole.or(is_whole.then_some(number));
        let new = || LockHolder { owner: owner.clone(), keys: Vec::new(), since: self.now };
        self.locks.holders.entry(number).or_insert_with(new).keys.extend(keys);
        true
    }

    /// Claims a key for work of the core `home`. Returns the token of the claim, and who tells of the lock's release.
    /// Call [`CoreLockTable::end_wait`] when the token is dropped.
    pub(crate) fn await_key(&mut self, key: KeyHash, home: CoreId) -> (Arc<()>, Option<oneshot::Receiver<()>>) {
        let token = self.locks.awaited.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        self.locks.awaited.insert(key, Arc::downgrade(&token));
        let released = self.store.pins().holder(key).map(|holder| {
            let (tell, told) = oneshot::channel();
            self.locks.hints.push((self.locks.holder(holder).seniority, (home, tell)));
            told
        });
        (token, released)
    }

    /// Drops the locks of a try. Returns the time of the first, if it had any.
    pub(crate) fn release(&mut self, owner: &LocalTry) -> Option<Millis> {
        let (holder, pins) = (self.locks.holders.remove(&owner.number())?, self.store.pins_mut());
        holder.keys.iter().for_each(|key| _ = pins.keys.remove(key));
        if pins.whole.take_if(|whole| *whole == owner.number()).is_some() {
            pins.only = None;
        }
        if pins.keys.is_empty() {
            pins.keys.shrink_to(MOST_CLAIMS);
        }
        Some(holder.since)
    }
}

impl CoreLockTable {
    /// The try that has this number in the store's pins.
    pub(crate) fn holder(&self, number: u64) -> &Arc<LocalTry> {
        &self.holders[&number].owner
    }

    /// Tells a transaction when this rival has released its locks.
    pub(crate) fn add_hint(&mut self, rival: Seniority, hint: LockHint) {
        self.hints.retain(|(_, (_, tell))| !tell.is_canceled());
        self.hints.push((rival, hint));
    }

    /// Ends the claim of a key if no work has its token. Returns those who may have waited for that.
    pub(crate) fn end_wait(&mut self, key: KeyHash) -> Vec<LockHint> {
        if self.awaited.get(&key).is_some_and(|token| token.strong_count() > 0) {
            return Vec::new();
        }
        self.awaited.remove(&key);
        self.hints.extract_if(.., |(rival, _)| *rival == Seniority::default()).map(|(_, hint)| hint).collect()
    }

    /// Those who have waited for a try, or for plain requests.
    pub(crate) fn take_hints(&mut self, owner: &LocalTry) -> impl Iterator<Item = LockHint> {
        let rivals = [owner.seniority, Seniority::default()];
        self.hints.extract_if(.., move |(rival, _)| rivals.contains(rival)).map(|(_, hint)| hint)
    }
}

#[cfg(debug_assertions)]
impl CoreLockTable {
    /// `has_shares` tells whether the core's inbox has any.
    pub(super) fn invariants(&self, store: &Store, has_shares: impl Fn() -> bool) {
        for LockHolder { owner, .. } in self.holders.values() {
            // A transaction shares its terms with its tries, and sends its releases before it drops them.
            if Arc::strong_count(&owner.terms) == 1 {
                std::sync::atomic::fence(Ordering::Acquire);
                let is_released = has_shares() || self.shares.iter().any(|share| Arc::ptr_eq(&share.owner, owner));
                assert!(is_released, "a lock ends with its transaction");
            }
        }
        match store.pins().is_empty() {
            true => assert!(self.unlocked_work.is_empty(), "work waits only for a lock that exists"),
            false => assert!(!self.holders.is_empty(), "a locked key has a holder"),
        }
    }
}

#[cfg(test)]
mod tests {
    use gridkv_cluster::ids::NodeNo;
    use gridkv_cluster::spanning::step::TxnTry;
    use gridkv_engine::backend::Registry;
    use gridkv_engine::hash::ShardId;
    use gridkv_engine::store::StoreConfig;

    use super::*;
    use crate::users::address::APPLICATION;

    const KEYS: [KeyHash; 2] = [KeyHash(1), KeyHash(2)];

    fn try_of_age(age: u64) -> Arc<LocalTry> {
        let terms = LocalTerms::new(CoreId(0), Arc::new(APPLICATION.clone()), 0, false, 0);
        let txn = TxnTry {
            coordinator: 0,
            number: 0,
            age,
            term: 0,
            layout: 0,
            patience_ms: 0,
            incarnation: NodeNo(0),
            anchor: ShardId(0),
        };
        LocalTry::new(Arc::new(terms), txn.seniority())
    }

    fn with_place(test: impl FnOnce(&mut LockPlace<'_>)) {
        let config = StoreConfig::default();
        let backend = Registry::default().make("memory", &config.backend()).unwrap();
        let (store, locks) = (&mut Store::new(config, backend), &mut CoreLockTable::default());
        test(&mut LockPlace { store, locks, cold: &ColdRequests::default(), sequenced: Some(&[]), now: 7 });
    }

    #[test]
    fn a_refused_transaction_keeps_younger_ones_from_its_key_until_it_has_ended() {
        with_place(|place| {
            let [old, holder, young] = [1, 2, 3].map(try_of_age);
            assert!(place.rival(&holder, &KEYS[..1], false).is_none() && place.lock(&holder, KEYS[..1].into(), false));
            assert_eq!(place.rival(&old, &KEYS, false), Some(holder.seniority));
            assert_eq!(place.rival(&young, &KEYS[1..], false), None, "nobody holds that key");
            assert_eq!(place.release(&holder), Some(7));
            assert_eq!(place.rival(&young, &KEYS[..1], false), Some(old.seniority));
            drop(old);
            assert_eq!(place.rival(&young, &KEYS[..1], false), None);
        });
    }

    #[test]
    fn a_lock_on_all_keys_excludes_any_other() {
        with_place(|place| {
            let [all, one] = [1, 2].map(try_of_age);
            assert!(place.lock(&one, KEYS[..1].into(), false));
            assert_eq!(place.rival(&all, &[], true), Some(one.seniority));
            place.release(&one);
            assert!(place.rival(&all, &[], true).is_none() && place.lock(&all, Vec::new(), true));
            assert_eq!(place.rival(&one, &KEYS[1..], false), Some(all.seniority));
            place.release(&all);
            assert!(place.store.pins().is_empty());
        });
    }

    #[test]
    fn a_lock_that_arrives_after_its_try_has_ended_is_not_taken() {
        with_place(|place| {
            let late = try_of_age(1);
            *late.fate() = TryFate::Ended;
            assert!(!place.lock(&late, KEYS.into(), false) && place.store.pins().is_empty());
        });
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a lock ends with its transaction")]
    fn a_lock_that_outlives_its_request_is_found() {
        with_place(|place| {
            place.lock(&try_of_age(1), KEYS.into(), false);
            place.locks.invariants(place.store, || false);
        });
    }
}

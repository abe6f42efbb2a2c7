//! Runs work on the core of its client: in a scratch store, with the keys that their shards or cores have lent.
//!
//! A run that uses another key is *doomed*. It goes on with that key absent, to find further names, and then counts
//! for nothing. So the number of runs is the depth of names that follow from other keys, not the number of keys.
//! On a node that is alone a [`RemoteReader`] may fetch such a key in the middle of the run instead.
//!
//! Not here: locking and fetching the keys, and what becomes of the changes (`coordinate/spanning/`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::command::{PatternKey, PatternValueSink, Property, Spec};
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::hlc::Version;
use gridkv_engine::store::{KeyCount, RemoteEntry, ScratchKeys, Store};
use gridkv_net::request::packed::Transaction;
use gridkv_net::resp::Protocol;

use super::distant::DistantKeys;
use super::questions::NodeAnswer;
use super::remote_reads::{KeyListing, ListingExtent, RemoteRead};
use super::{AtomicWork, KeySpan, WorkHalt, WorkReach, WorkResult, WorkTools};
use crate::data::CoreState;
use crate::data::locks::LockPlace;
use crate::data::pace::{LONG_WORK_SLICE, SLICE};
use crate::data::run::{CallSender, CoreAccounts, Runner, StoreRole};
use crate::data::whole_reply::encoder_of;

/// A doomed run ends after so many uses of keys: with its keys absent it may never end by itself.
const DOOMED_USES: usize = 1 << 17;
/// A run that asks for more listings gets all names of the database instead.
const MOST_LISTINGS: usize = 32;
/// Most replies that a run keeps, and most bytes of each.
const MOST_LISTS: usize = 4;
const LONGEST_LIST: usize = 2 << 20;
/// The time of a run in a cluster, after which no further work begins. Each further round costs three round trips.
pub(crate) const ROUND_SLICE: Duration = Duration::from_millis(5);
/// The time of a script on the keys of a sequencer. One that needs more takes locks instead.
pub(crate) const SEQUENCED_SCRIPT: Duration = Duration::from_millis(100);
/// Most keys of one work that are noted for learning.
const MOST_NOTED: usize = 24;

/// Whether a command does the same whatever the values of its keys are, and leaves none of them half replaced.
pub(crate) fn is_blind(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.has(Property::BARE) && (args.len() == 3 || !spec.has(Property::EXPIRY_OPTION))
}

/// Locks and lends an inner key at once, if it can. It gets this core's own keys and locks.
pub(crate) type RemoteReader<'a> = dyn FnMut(LockPlace<'_>, &[u8]) -> Option<RemoteEntry> + 'a;

/// The keys that work has, and what its last run has missed.
#[derive(Debug, Default)]
pub(crate) struct RemoteKeys {
    entries: BTreeMap<Vec<u8>, RemoteEntry>,
    /// Keys whose names and expiries are known, but not their values.
    named: BTreeMap<Vec<u8>, RemoteEntry>,
    /// Those of them that are locked, for [blind](is_blind) commands.
    pub(crate) bare: BTreeSet<Vec<u8>>,
    /// Those that are locked, and stay with their owners.
    pub(crate) distant: DistantKeys,
    /// How many works a run takes at most, once the changes of those depend on that.
    most_works: Option<usize>,
    /// Each with the sum of its numbers.
    listed: Vec<(KeyListing, u64)>,
    /// Inner keys that the last run has missed, and listings.
    pub(crate) missing: BTreeSet<Vec<u8>>,
    pub(crate) unlisted: Vec<KeyListing>,
    /// A bit for each database that the last run has flushed.
    pub(crate) flushed: DatabaseSet,
    /// Whether a script of the last run may exceed the limit of a full store by a little.
    pub(crate) may_finish: bool,
    /// All that is random in a run follows from this, so that the next one asks for the same keys.
    seed: u64,
    /// The time of the run, in microseconds.
    pub(crate) now_us: u64,
    /// Whether `TIME` shows that time, too.
    pub(crate) is_time_fixed: bool,
    /// Whether the cores of one node have lent them.
    pub(crate) is_alone: bool,
    /// Whether copies have lent them under leases. The work can then go to the owners instead.
    pub(crate) is_leased: bool,
    /// Whether the cores of a sequencer have lent them. All its batches wait for the run.
    pub(crate) is_sequenced: bool,
    /// Whether their owners lend one step of a scan.
    pub(super) lends_steps: bool,
    /// Whether a run keeps some replies with several elements that its scripts have got; and those.
    pub(crate) keeps_lists: bool,
    pub(crate) lists: Vec<Vec<u8>>,
    /// The first keys that the works of the last run have used, each with the number of its work.
    used: Vec<(usize, KeyHash)>,
}

/// A scratch store with remote keys, before their run.
pub(crate) struct RemoteKeysStore {
    store: Box<Store>,
    remote_read: ScratchKeys,
    now: Millis,
    /// Whether the last slice has left work. Until that is done, a pass through all keys would tell nothing new.
    is_computing: bool,
}

/// Whether work can run without a long computation. If not, that has begun.
pub(crate) fn is_prepared(store: &mut Store, work: &AtomicWork, now: Millis) -> bool {
    let mut is_prepared = true;
    if !work.is_transaction {
        Transaction::each_command(&work.packed, |spec, args| {
            is_prepared &= spec.is_prepared_whole(args, store, now, encoder_of(work.protocol));
        });
    }
    is_prepared
}

impl RemoteKeysStore {
    /// Computes a long command for a slice, as its owner would. Returns whether it can run.
    pub(crate) fn prepare(&mut self, work: &AtomicWork) -> bool {
        if !self.is_computing && is_prepared(&mut self.store, work, self.now) {
            return true;
        }
        let until = Instant::now() + LONG_WORK_SLICE;
        loop {
            self.is_computing = self.store.step_prepared(self.now);
            if !self.is_computing || Instant::now() >= until {
                break;
            }
        }
        self.store.take_unblocked();
        self.remote_read.keep_notes();
        false
    }
}

impl RemoteKeys {
    pub(crate) fn new(seed: u64, is_alone: bool, lends_steps: bool) -> RemoteKeys {
        RemoteKeys { seed, is_alone, lends_steps, ..RemoteKeys::default() }
    }

    /// Adds what all shards or cores have lent for some keys and these listings.
    pub(crate) fn add(&mut self, remote_reads: Vec<RemoteRead>, listings: &[KeyListing]) {
        for (nth, listing) in listings.iter().enumerate() {
            let numbers = remote_reads.iter().filter_map(|remote_read| remote_read.numbers.get(nth).copied());
            self.listed.push((listing.clone(), numbers.fold(0, u64::saturating_add)));
        }
        for RemoteRead { entries, names, .. } in remote_reads {
            self.named.extend(names.into_iter().map(|entry| (entry.key.clone(), entry)));
            self.add_entries(entries.into_iter());
        }
    }

    pub(crate) fn add_entries(&mut self, entries: impl Iterator<Item = RemoteEntry>) {
        self.entries.extend(entries.map(|entry| (entry.key.clone(), entry)));
    }

    /// These keys were asked for with their values. Those that have come without are distant.
    pub(crate) fn find_distant<'k>(&mut self, asked: impl Iterator<Item = &'k Vec<u8>>) {
        for key in asked {
            match self.entries.contains_key(key) {
                true => self.distant.remove(key),
                false => self.distant.insert(key.clone()),
            }
        }
    }

    /// The version of a distant key when it was lent.
    pub(super) fn version_of_distant(&self, key: &[u8]) -> Option<Version> {
        self.named.get(key).filter(|_| self.distant.has(key)).map(RemoteEntry::version)
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn keys(&self) -> usize {
        self.entries.len()
    }

    /// The inner keys that it has with their values, and the distant ones.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.entries.keys().chain(self.distant.names())
    }

    /// Some of those that one work of the last run has used.
    pub(crate) fn used_by(&self, work: usize, keyspace: Keyspace) -> impl Iterator<Item = &Vec<u8>> {
        let its = &self.used[self.used.partition_point(|it| it.0 < work)..self.used.partition_point(|it| it.0 <= work)];
        self.names().filter(move |key| its.contains(&(work, keyspace.locate(key)))).take(its.len())
    }

    /// Whether an inner key is among those.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.entries.contains_key(key) || self.distant.has(key)
    }

    pub(crate) fn has_deadline_in(&self, times: RangeInclusive<Millis>) -> bool {
        let distant = self.distant.names().filter_map(|key| self.named.get(key));
        self.entries.values().chain(distant).any(|entry| times.contains(&entry.expires_at()))
    }

    /// A script has got this reply.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn on_reply(&mut self, reply: &[u8]) {
        if self.keeps_lists && !self.is_doomed() && matches!(reply.first(), Some(b'*' | b'~' | b'%')) {
            // The shortest goes: the replies for single ids must not push out the list of the ids.
            if self.lists.len() == MOST_LISTS {
                self.lists.sort_by_key(|list| Reverse(list.len()));
                self.lists.pop();
            }
            self.lists.push(reply[..reply.len().min(LONGEST_LIST)].to_vec());
        }
    }

    pub(crate) fn is_doomed(&self) -> bool {
        !self.missing.is_empty() || !self.unlisted.is_empty() || self.distant.has_questions
    }

    /// Puts the keys into a scratch store, for a run at this time.
    pub(crate) fn in_store(&self, state: &mut CoreState, now: Millis) -> RemoteKeysStore {
        self.in_store_for(&state.tools, &mut state.store, now)
    }

    /// The same with the parts of a core.
    pub(crate) fn in_store_for(&self, tools: &WorkTools, own: &mut Store, now: Millis) -> RemoteKeysStore {
        let mut store = tools.scratch.take_for(own);
        store.budget_mut().seed_draws(self.seed);
        let only_named = self.named.values().filter(|entry| !self.entries.contains_key(&entry.key));
        let remote_read = store.begin_loan(self.entries.values().chain(only_named).cloned(), now);
        RemoteKeysStore { store, remote_read, now, is_computing: false }
    }

    /// Runs works in their order, until one halts, defers commands or needs preparing, or they have used their time.
    /// Returns their results, and the changed keys. Neither counts if the run [is doomed](RemoteKeys::is_doomed).
    pub(crate) fn run<'a>(
        &mut self,
        (state, store): (&mut CoreState, RemoteKeysStore),
        works: impl Iterator<Item = (&'a AtomicWork, Vec<Arc<NodeAnswer>>)>,
        lender: &mut RemoteReader<'_>,
    ) -> (Vec<Result<WorkResult, WorkHalt>>, Vec<RemoteEntry>) {
        let (works, now) = (works.take(self.most_works.unwrap_or(usize::MAX)), store.now);
        let (budget, began, mut results) = (state.mesh.budget().clone(), Instant::now(), Vec::new());
        let CoreState {
            store: own, locks, cold, sequence, metrics, logs, settings, messages, tools, now: wall, ..
        } = state;
        let lend = &mut |key: &[u8]| {
            lender(LockPlace { store: own, locks, cold, sequenced: sequence.guarded_parts(), now: *wall }, key)
        };
        let (changed, (hits, misses)) = self.with_run((tools, store), lend, |store, run| {
            for (work, answers) in works {
                if !results.is_empty() && !is_prepared(store, work, now) {
                    break;
                }
                run.work = results.len();
                let (sender, accounts) = (CallSender::APPLICATION, CoreAccounts { metrics, logs, settings });
                let part = work.part(Runner { store, role: StoreRole::Lent, now, sender, accounts }, &budget);
                let result = super::run(WorkReach::new(work, part, KeySpan::Lent(run), messages, tools, answers));
                let is_complete = result.as_ref().is_ok_and(|result| result.deferred.is_empty());
                results.push(result);
                if !is_complete
                    || run.distant.has_undone
                    || began.elapsed() > if run.is_alone { SLICE } else { ROUND_SLICE }
                {
                    break;
                }
            }
        });
        self.most_works = self.distant.has_questions.then_some(results.len()).or(self.most_works);
        if !self.is_doomed() {
            own.count_reads(hits, misses);
        }
        (results, changed)
    }

    /// Lets `work` use the scratch store for one run. Returns the changed keys, and the hits and misses.
    pub(crate) fn with_run(
        &mut self,
        (tools, RemoteKeysStore { mut store, mut remote_read, now, .. }): (&WorkTools, RemoteKeysStore),
        lend: &mut dyn FnMut(&[u8]) -> Option<RemoteEntry>,
        work: impl FnOnce(&mut Store, &mut RemoteKeysRun<'_>),
    ) -> (Vec<RemoteEntry>, (u64, u64)) {
        (self.missing, self.unlisted, self.flushed, self.may_finish, self.lists) = Default::default();
        self.used.clear();
        self.distant.begin_run();
        let (counts, (nth, doomed_uses, scripts, has_scanned, has_drawn)) = (store.all_counts(), Default::default());
        let run = &mut RemoteKeysRun {
            keys: self,
            remote_read: &mut remote_read,
            lend,
            counts,
            work: nth,
            doomed_uses,
            scripts,
            has_scanned,
            has_drawn,
        };
        work(&mut store, run);
        let mut changed = store.end_loan(remote_read, now);
        self.distant.end_run(&mut changed);
        (changed, tools.scratch.keep(store))
    }
}

/// One run on remote keys.
pub(crate) struct RemoteKeysRun<'a> {
    keys: &'a mut RemoteKeys,
    remote_read: &'a mut ScratchKeys,
    lend: &'a mut dyn FnMut(&[u8]) -> Option<RemoteEntry>,
    /// For each database, how many of its owners' keys the scratch store has got.
    counts: Vec<KeyCount>,
    /// The number of the work that runs.
    work: usize,
    doomed_uses: usize,
    scripts: u64,
    pub(super) has_scanned: bool,
    pub(super) has_drawn: bool,
}

impl Deref for RemoteKeysRun<'_> {
    type Target = RemoteKeys;

    fn deref(&self) -> &RemoteKeys {
        self.keys
    }
}

impl DerefMut for RemoteKeysRun<'_> {
    fn deref_mut(&mut self) -> &mut RemoteKeys {
        self.keys
    }
}

impl RemoteKeysRun<'_> {
    fn has_flushed(&self, database: Database) -> bool {
        self.flushed.has(database)
    }

    /// The work uses an inner key.
    pub(super) fn on_use(&mut self, scratch: &mut Store, key: &[u8]) -> Result<(), WorkHalt> {
        let (database, noted) = (Database::of(key).0, (self.work, scratch.locate(key)));
        let its = &self.used[self.used.partition_point(|it| it.0 < noted.0)..];
        if !self.is_sequenced && its.len() < MOST_NOTED && !its.contains(&noted) {
            self.used.push(noted);
        }
        if !self.entries.contains_key(key) && !self.has_flushed(database) && !self.missing.contains(key) {
            // The names that a doomed run finds may be nonsense. A bare key may have been changed.
            match (!self.is_doomed() && !self.bare.contains(key)).then(|| (self.lend)(key)).flatten() {
                Some(entry) => {
                    self.counts.resize(self.counts.len().max(database.index() + 1), KeyCount::default());
                    self.counts[database.index()].keys +=
                        u64::from(entry.is_present() && !self.named.contains_key(key));
                    scratch.add_to_loan(self.remote_read, entry.clone());
                    self.entries.insert(key.to_vec(), entry);
                }
                None => _ = self.missing.insert(key.to_vec()),
            }
        }
        self.count_use(key)
    }

    /// The work uses a key that it has, or has missed.
    pub(super) fn count_use(&mut self, key: &[u8]) -> Result<(), WorkHalt> {
        self.doomed_uses += usize::from(self.is_doomed());
        if self.doomed_uses > DOOMED_USES { Err(WorkHalt::Beyond(key.to_vec())) } else { Ok(()) }
    }

    /// The work needs a listing. Returns its number, unless that is missing or needless.
    pub(super) fn list(&mut self, database: Database, mut extent: ListingExtent) -> Option<u64> {
        let all = ListingExtent::Matching(b"*".to_vec());
        let number = |extent: &ListingExtent| {
            let found = self.listed.iter().find(|(known, _)| known.database == database && known.extent == *extent);
            found.map(|(_, number)| *number)
        };
        let is_count = extent == ListingExtent::Count;
        if self.has_flushed(database) || number(&extent).is_some() || !is_count && number(&all).is_some() {
            return number(&extent).filter(|_| !self.has_flushed(database));
        }
        if !is_count && self.listed.len() + self.unlisted.len() >= MOST_LISTINGS {
            extent = all;
        }
        let listing = KeyListing { database, extent };
        if !self.unlisted.contains(&listing) {
            self.unlisted.push(listing);
        }
        None
    }

    /// How many keys of a database the scratch store knows nothing of.
    pub(super) fn unlent(&mut self, database: Database) -> u64 {
        let lent = self.counts.get(database.index()).map_or(0, |count| count.keys);
        self.list(database, ListingExtent::Count).map_or(0, |all| all.saturating_sub(lent))
    }

    /// The seed for the next script of the run.
    pub(super) fn next_seed(&mut self) -> u64 {
        self.scripts += 1;
        // Seeds that follow each other would give almost the same first numbers.
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.scripts.to_le_bytes(), self.seed)
    }

    /// What `TIME` says in the present script. No two scripts of a run get the same: they may name entries by it.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn time_us(&self) -> u64 {
        let own = self.now_us + self.scripts;
        // The clock of this node may be behind those by which the keys end.
        if self.is_time_fixed { own } else { own.max(crate::clock::unix_us()) }
    }

    /// A [`gridkv_engine::command::PatternReader`] that knows the values of the remote keys.
    fn read_patterns(
        &mut self,
        store: &mut Store,
        now: Millis,
        keys: &[PatternKey],
        found: &mut PatternValueSink<'_>,
    ) -> Result<(), String> {
        for (nth, key) in keys.iter().enumerate() {
            self.on_use(store, &key.key).map_err(WorkHalt::into_text)?;
            key.read(store, now).map_err(|error| error.to_string())?.map_or(Ok(()), |value| found(nth, value))?;
        }
        Ok(())
    }
}

impl WorkReach<'_, '_> {
    /// Runs a `SORT` with patterns on remote keys.
    ///
    /// It gets a scratch store of its own with the keys that it names, so that its patterns can read this one.
    pub(super) fn sort_on_lent(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let KeySpan::Lent(lent) = &mut self.span else { unreachable!("the caller has seen it") };
        let (part, failed) = (&mut self.own, |error: &dyn ToString| WorkHalt::refused(error.to_string()));
        let (now, mut named) = (part.runner.now, Vec::new());
        for key in BTreeSet::from_iter(spec.keys(args).map(|at| args[at])) {
            lent.on_use(part.runner.store, key)?;
            part.touch(key);
            named.push(part.runner.store.lend(key.to_vec(), true, now).map_err(|error| failed(&error))?);
        }
        let read = &mut |own: &mut Store, keys: &[_], found: &mut PatternValueSink<'_>| {
            lent.read_patterns(own, now, keys, found)
        };
        let mut scratch = self.tools.scratch.take_for(part.runner.store);
        let changed = scratch.run_on_lent(named, now, |store| {
            part.run_on(Some((store, read)), (spec, args), protocol, out);
        });
        let (hits, misses) = self.tools.scratch.keep(scratch);
        part.runner.store.count_reads(hits, misses);
        changed.into_iter().try_for_each(|entry| part.runner.store.take_over(entry, now).map_err(|it| failed(&it)))
    }
}

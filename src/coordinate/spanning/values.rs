//! Work that needs the values of several shards or cores at once: scripts, and commands like `RENAME`, `LMOVE` and
//! `SORT`.
//!
//! ```text
//!   lock ─▶ lend ─▶ run here ─┬─ it has missed keys ─▶ lock those, too …
//!                             └─ the changes of each shard are its share
//! ```
//!
//! A copy on this node lends a collection as a frozen view, and gets back only the edits. So the size of a key costs
//! nothing if this node has a copy of its shard. Otherwise a small value travels, and a large collection is
//! [distant](crate::data::atomic::distant).
//!
//! Each run has all keys of the last one, unchanged, and the same random numbers. So each gets further. Work that lists
//! or flushes a database locks all keys.
//!
//! A long command, such as a large `SUNIONSTORE`, is computed in slices before its run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gridkv_cluster::spanning::clock::TxnClock;
use gridkv_cluster::spanning::coordinator::{TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::command::{AtomicRole, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::RemoteEntry;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::request::MOST_SPANNING_KEYS;
use gridkv_net::request::packed::{Packer, Transaction, Watched};

use super::checks::{FullPlace, GrantedLock, LookAhead};
use super::guesses::{elements_of, next_names};
use super::host::most_shared;
use super::ticket::SpanningTicket;
use super::{KEY_WEIGHT, LineKeys, TxnPlaces, WorkResults, note_use, refusal, remote_reads, without_commit};
use crate::clock::random_seed;
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;
use crate::data::atomic::distant::StepTerms;
use crate::data::atomic::remote_reads::{KeyListing, ListingExtent, RemoteRead};
use crate::data::atomic::{RemoteKeys, WorkError, WorkHalt, in_database, is_blind};
use crate::data::locks::LockPlace;
use crate::data::run::time_of;
use crate::data::share::{MOST_SHARED, ShareRequest};

/// From this run of a try on the time stands still, since names of keys may follow from it.
const FIXED_FROM: u32 = 2;
/// Most bytes that one run fetches by itself.
const MOST_FETCHED: usize = 16 << 20;
/// A pass through so many remote keys takes about a millisecond.
const MANY_KEYS: usize = 256;
/// Most keys that work in a cluster uses without naming them.
const MOST_UNDECLARED: usize = 65_535;
/// Most runs of one try.
const MOST_RUNS: u32 = 4096;
/// When they have taken this part of a script's time, as a divisor, distant keys are fetched.
const SLOW_RUNS: u32 = 8;
/// Most keys of the databases of a cluster whose names work needs, or that it flushes.
const MOST_NAMES: u64 = 200_000;
/// Up to so many, a step of a scan gets all names.
const FEW_NAMES: u64 = 2048;
/// So many keys are guessed after a run, and so many times more after each further one; from so many missed ones.
const FIRST_GUESSES: usize = 32;
const MORE_GUESSES: usize = 8;
const MOST_EXAMPLES: usize = 4;

const TOO_MANY_RUNS: &str = "ERR this script runs again for each key that it has not declared, and those runs have \
    used up script-time-limit; nothing was done: pass its keys in KEYS, or keep them in one shard with a hash tag";
const WRONG_CLOCK: &str = "CLOCK the clock of this node is too far from those of the others, so it runs no work over \
    several shards; nothing was done: use another node, and correct its clock (NTP)";

/// Works that run on remote keys.
pub(super) struct RemoteKeysWork<'a> {
    core: &'a CoreRc,
    places: TxnPlaces<'a>,
    round: &'a [&'a PlacedWork],
    keyspace: Keyspace,
    /// The inner keys that it is known to use, and the listings.
    keys: BTreeSet<Vec<u8>>,
    listings: Vec<KeyListing>,
    /// Those of the keys whose values it is not known to need, on a node that is alone.
    bare: BTreeSet<Vec<u8>>,
    /// Those of them that were asked for last, and are not lent yet.
    asked: (BTreeSet<Vec<u8>>, Vec<KeyListing>),
    lent: RemoteKeys,
    runs: u32,
    /// The time of all runs of this try.
    spent: Duration,
    /// The locked shards that have no room.
    full: BTreeMap<ShardId, FullPlace>,
    clock: TxnClock,
    /// The time at which keys end in the last run.
    now: Millis,
    /// The keys of the databases that it lists or flushes.
    names: u64,
    /// How many runs of this try have had their next keys guessed; `None` if that has done harm.
    guesses: Option<u32>,
    ticket: SpanningTicket<'a>,
    memory: Reservation,
    results: WorkResults,
}

impl<'a> RemoteKeysWork<'a> {
    pub(super) fn new(places: TxnPlaces<'a>, round: &'a [&'a PlacedWork]) -> RemoteKeysWork<'a> {
        let core = places.core();
        let (owners, mut keys, mut bare) = (&core.topology.owners, BTreeSet::new(), BTreeSet::new());
        let rules = core.state.borrow().store.together().clone();
        for packed in round.iter().map(|placed| &placed.work.packed) {
            keys.extend(Transaction::read(packed).iter().flat_map(Transaction::watched).map(|it| it.key.to_vec()));
            Transaction::each_command(packed, |spec, args| match (spec.atomic_role(), in_database(spec, args)) {
                (AtomicRole::Script, Some((args, database))) => {
                    let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
                    keys.extend(declared.iter().map(|key| rules.inner(database, key).into_owned()));
                }
                (AtomicRole::Keyed, _) if places.is_alone() && is_blind(spec, args) => {
                    bare.extend(spec.keys(args).map(|at| args[at].to_vec()));
                }
                (AtomicRole::Keyed, _) => keys.extend(spec.keys(args).map(|at| args[at].to_vec())),
                _ => {}
            });
        }
        bare.retain(|key| !keys.contains(key));
        keys.extend(bare.iter().cloned());
        let (listings, asked, runs, spent, full, clock, now, names, memory, results) = Default::default();
        let (keyspace, lent) = (owners.keyspace(), RemoteKeys::default());
        RemoteKeysWork {
            core,
            places,
            round,
            keyspace,
            keys,
            listings,
            bare,
            asked,
            lent,
            runs,
            spent,
            full,
            clock,
            now,
            names,
            guesses: Some(0),
            ticket: SpanningTicket::new(places),
            memory,
            results,
        }
    }

    fn line_keys(&self) -> LineKeys {
        (self.keys.iter().map(|key| self.keyspace.locate(key)).collect(), Vec::new())
    }

    /// Returns the results of the first works, at least one.
    pub(super) async fn run_all(mut self) -> WorkResults {
        let (places, round) = (self.places, self.round);
        match places {
            TxnPlaces::Shards(core) if core.replicated_log().is_some_and(|log| log.view().quarantined) => {
                return vec![Err(WorkHalt::Error(refusal(round[0], WRONG_CLOCK)))];
            }
            TxnPlaces::Shards(_) => {}
            TxnPlaces::Cores(cores) => cores.will_read(),
        }
        if !places.is_alone() && (self.keys.len() > MOST_SPANNING_KEYS || self.has_long_lock()) {
            return vec![Err(WorkHalt::TooLarge)];
        }
        match places.transact(round[0], self.line_keys(), &mut self).await {
            (end @ (TxnEnd::Committed(_) | TxnEnd::Over), _) => {
                if let TxnEnd::Committed(mut replies) = end {
                    self.ticket.on_replies(&mut replies);
                    self.ticket.give_to(self.results.last_mut().and_then(|result| result.as_mut().ok()));
                }
                for (nth, placed) in round.iter().enumerate().take(self.results.iter().flatten().count()) {
                    let is_script = !placed.work.sources.is_empty();
                    note_use(
                        places.core(),
                        placed,
                        &mut self.lent.used_by(nth, self.keyspace).take_while(|_| is_script),
                    );
                }
                self.results
            }
            end @ (TxnEnd::Unknown | TxnEnd::Incomplete(_), _) => {
                // The caller knows the messages of a transaction, but not those of its scripts.
                let of_scripts = self.results.iter().flatten().flat_map(|it| &it.deferred).filter(|it| it.at.is_none());
                for (kind, channel, _) in of_scripts.filter_map(|command| command.message()) {
                    places.core().state.borrow_mut().messages.lose(kind, channel);
                }
                self.results.iter().map(|_| without_commit(round[0], end.clone())).collect()
            }
            // Each has waited as long as it may.
            (TxnEnd::Late, _) => round.iter().map(|_| Err(WorkError::Late.into())).collect(),
            // The shard that cannot take part may be one that only a later work needs.
            (TxnEnd::Unreachable | TxnEnd::NoRoom(_) | TxnEnd::TooLarge, _) if self.round.len() > 1 => {
                drop(self);
                Box::pin(RemoteKeysWork::new(places, &round[..1]).run_all()).await
            }
            end => vec![without_commit(round[0], end)],
        }
    }

    /// Whether the names of the keys of one shard do not fit into a step.
    fn has_long_lock(&self) -> bool {
        let mut bytes = BTreeMap::<ShardId, usize>::new();
        self.keys.iter().map(|key| 4 + key.len()).sum::<usize>() > MOST_SHARED
            && self.keys.iter().any(|key| {
                let of_shard = bytes.entry(self.shard_of(key)).or_default();
                *of_shard += 4 + key.len();
                *of_shard > MOST_SHARED
            })
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.places.of(self.keyspace.locate(key))
    }

    /// The keys that were asked for, by shard. With listings, all shards have an entry.
    fn asked_by_shard(&self) -> BTreeMap<ShardId, Vec<&[u8]>> {
        let all = (!self.asked.1.is_empty()).then(|| self.places.all()).into_iter().flatten();
        let mut by_shard: BTreeMap<_, Vec<_>> = all.map(|shard| (shard, Vec::new())).collect();
        self.asked.0.iter().for_each(|key| by_shard.entry(self.shard_of(key)).or_default().push(&key[..]));
        by_shard
    }

    /// The locks for what was asked for.
    fn locks(&self) -> WantedLocks {
        self.locks_of(self.asked_by_shard(), &self.asked.1)
    }

    /// The locks for some keys and listings. Each checks the watched keys of its shard, which may expire meanwhile.
    fn locks_of(&self, keys: BTreeMap<ShardId, Vec<&[u8]>>, listings: &[KeyListing]) -> WantedLocks {
        let work = &self.round[0].work;
        let mut watched_in = BTreeMap::<ShardId, Vec<Watched<&[u8]>>>::new();
        for watched in Transaction::read(&work.packed).iter().flat_map(Transaction::watched) {
            watched_in.entry(self.shard_of(watched.key)).or_default().push(watched);
        }
        let counted = listings.first().map(|it| it.database).filter(|db| listings.iter().all(|it| it.database == *db));
        let lock = |(shard, keys): (ShardId, Vec<&[u8]>)| {
            let packed = &Packer::new(watched_in.get(&shard).map_or(&[][..], Vec::as_slice)).into_bytes();
            let check = ShareRequest::Check { packed, takes_memory: false, sets_expiry: false, counted };
            let ahead = LookAhead { keys: if self.places.is_alone() { &[] } else { &keys }, ..LookAhead::default() };
            let check = ahead.around(check, work);
            (
                shard,
                LockScope { is_whole: !listings.is_empty(), ..scope_of(keys.iter().map(|key| key.to_vec()), check) },
            )
        };
        keys.into_iter().map(lock).collect()
    }

    /// Fetches what was asked for.
    async fn lend(&mut self) -> Result<(), WorkHalt> {
        let (asked, listings) = (self.asked_by_shard(), &self.asked.1);
        let remote_reads = match self.places {
            TxnPlaces::Cores(cores) => {
                let needs_value = |key: &Vec<u8>| self.runs > 0 || !self.bare.contains(key);
                let split = |keys: Vec<&[u8]>| keys.into_iter().map(<[u8]>::to_vec).partition(needs_value).into();
                let keys = asked.into_iter().map(|(place, keys)| (place, split(keys)));
                cores.lend(keys.collect(), listings).await.map_err(|why| match self.round[0].work.is_transaction {
                    true => refusal(self.round[0], &String::from(why)),
                    false => why,
                })?
            }
            TxnPlaces::Shards(core) => {
                let is_new = |keys: &[&[u8]]| !keys.iter().any(|key| self.lent.distant.has(key));
                let may_stay = |keys: &[&[u8]]| self.listings.is_empty() && is_new(keys);
                remote_reads::of_shards((core, self.round[0]), (asked, listings), may_stay).await?
            }
        };
        // The scratch store has a second copy.
        let copied = remote_reads.iter().map(RemoteRead::copied_bytes).sum::<usize>();
        self.take_memory(2 * copied)?;
        self.lent.add(remote_reads, &self.asked.1);
        if !self.places.is_alone() {
            self.lent.find_distant(self.asked.0.iter());
        }
        Ok(())
    }

    /// Runs the works until they end, or miss keys or listings. Returns as [`RemoteKeysWork::run_once`].
    async fn run_on_lent(&mut self) -> Result<(WorkResults, Vec<RemoteEntry>, Duration), WorkHalt> {
        let (placed, limit) = (self.round[0], self.core.state.borrow().settings.script_time());
        loop {
            let known = self.lent.keys();
            let (results, changed, took) = self.run_once().await?;
            (self.runs, self.spent) = (self.runs + 1, self.spent + took);
            // A key that the run has fetched may have been gone, while one with the same deadline was still there.
            let is_torn =
                self.lent.keys() > known && self.lent.has_deadline_in(self.now + 1..=self.core.topology.clock.now_ms());
            if !self.lent.is_doomed() && !is_torn {
                return Ok((results, changed, took));
            } else if self.runs > FIXED_FROM && self.spent >= limit {
                return Err(WorkHalt::Error(refusal(placed, TOO_MANY_RUNS)));
            } else if !self.places.is_alone() && self.runs >= MOST_RUNS {
                return Err(WorkHalt::TooLarge);
            }
            // A listing would not show what a step has done.
            if !self.lent.unlisted.is_empty() {
                self.lent.missing.extend(self.lent.distant.names().cloned());
            }
            let (now, is_limited) = (time_of(placed.level, self.now), placed.work.is_limited);
            let terms = StepTerms { now, seed: self.lent.seed(), is_limited };
            let mut questions = self.lent.distant.questions(terms, self.spent > limit / SLOW_RUNS);
            questions.retain(|(key, _)| !self.lent.missing.contains(key));
            if !questions.is_empty() {
                let needed = remote_reads::exchange((self.core, placed), &mut self.lent.distant, questions).await?;
                self.lent.missing.extend(needed);
            }
            if !self.lent.missing.is_empty() || !self.lent.unlisted.is_empty() {
                return Ok((results, changed, took));
            }
        }
    }

    /// Runs the works once. Returns their results, the changed keys, and the time of the run.
    async fn run_once(&mut self) -> Result<(WorkResults, Vec<RemoteEntry>, Duration), WorkHalt> {
        self.pause_after_many_keys().await;
        let now_us = self.core.topology.clock.now_us();
        let now = self.clock.time().unwrap_or(now_us / 1000);
        // A key that is locked later may be gone, so one with the same deadline must end, too.
        let is_early = self.runs <= FIXED_FROM && !self.lent.distant.has_answers();
        if is_early || self.lent.has_deadline_in(self.now + 1..=now) {
            // The steps on distant keys must be the same in each run.
            let is_fixed = self.runs >= FIXED_FROM || !self.lent.distant.is_empty();
            (self.now, self.lent.now_us, self.lent.is_time_fixed) = (now, now_us.max(now * 1000), is_fixed);
            self.lent.distant.forget_answers();
        }
        self.lent.keeps_lists = self.runs > 0 && self.guesses.is_some() && !self.places.is_alone();
        let now = time_of(self.round[0].level, self.now);
        let mut store = self.lent.in_store(&mut self.core.state.borrow_mut(), now);
        self.pause_after_many_keys().await;
        while !store.prepare(&self.round[0].work) {
            futures_lite::future::yield_now().await;
        }
        let (places, may_wait, mut fetched) = (self.places, self.runs > FIXED_FROM, 0);
        let lender = &mut |own: LockPlace<'_>, key: &[u8]| {
            let TxnPlaces::Cores(cores) = places else { return None };
            let (entry, full) = (fetched < MOST_FETCHED).then(|| cores.fetch(own, key, may_wait))??;
            fetched += entry.copied_bytes();
            self.full.extend(full.map(|full| (places.of(self.keyspace.locate(key)), full)));
            Some(entry)
        };
        self.core.before_scripts();
        let (works, began) = (self.round.iter().map(|placed| (&placed.work, placed.answers().clone())), Instant::now());
        let (results, changed) = self.lent.run((&mut self.core.state.borrow_mut(), store), works, lender);
        let took = began.elapsed();
        self.pause_after_many_keys().await;
        self.take_memory(2 * fetched).map(|()| (results, changed, took))
    }

    /// Gives the core a turn between two passes through many remote keys.
    async fn pause_after_many_keys(&self) {
        if self.lent.keys() >= MANY_KEYS {
            futures_lite::future::yield_now().await;
        }
    }

    fn take_memory(&mut self, bytes: usize) -> Result<(), WorkHalt> {
        let (budget, need) = (self.core.state.borrow().mesh.budget().clone(), MemoryNeed::of(bytes));
        match !self.round[0].work.is_limited
            || bytes <= FREE_BYTES
            || budget.grant(&mut self.memory, need, Urgency::Next)
        {
            true => Ok(()),
            false => Err(WorkHalt::Error(refusal(self.round[0], &budget.refusal(&self.memory, need)))),
        }
    }

    /// Takes what places have told with their locks. Returns those that must be asked for their clocks again.
    fn on_locks(&mut self, granted: Vec<(ShardId, Vec<u8>)>) -> Vec<ShardId> {
        let (mut names, is_alone) = (0, self.places.is_alone());
        let counts_names = !self.asked.1.is_empty() && !self.clock.is_asking();
        for (shard, reply) in granted {
            let GrantedLock { prepared, keys, full } = GrantedLock::read(&reply);
            names += keys;
            self.full.extend(full.map(|full| (shard, full)));
            self.clock.on_answers(prepared.filter(|_| !is_alone).map(|told| (shard, told.time())));
        }
        if counts_names {
            self.names = self.names.max(names);
        }
        self.clock.take_doubts()
    }

    /// Asks for the keys that a script which has failed without its last one will probably use next.
    fn guess(&mut self, results: &WorkResults) {
        // The error of a script in a transaction is not at the start of the reply.
        let has_failed =
            self.runs > FIXED_FROM || results.iter().flatten().any(|result| result.reply.starts_with(b"-"));
        let (Some(guesses), true) = (self.guesses, self.lent.keeps_lists && has_failed) else { return };
        let room = MOST_UNDECLARED.saturating_sub(self.lent.keys() + self.asked.0.len());
        let most = FIRST_GUESSES.saturating_mul(MORE_GUESSES.saturating_pow(guesses)).min(room / 2);
        let rules = self.core.state.borrow().store.together().clone();
        let (mut lists, mut guessed) = (Vec::from_iter(self.lent.lists.iter().map(|it| elements_of(it))), Vec::new());
        self.round
            .iter()
            .for_each(|it| Transaction::each_command(&it.work.packed, |_, args| lists.push(args.to_vec())));
        for (database, missed) in self.asked.0.iter().take(MOST_EXAMPLES).map(|key| Database::of(key)) {
            let names = next_names(missed, &lists).take(most / self.asked.0.len().min(MOST_EXAMPLES));
            guessed.extend(names.map(|name| rules.inner(database, &name).into_owned()));
        }
        let max_key = self.core.state.borrow().settings.config.limits.max_key;
        guessed.retain(|key| key.len() <= max_key && !self.lent.has(key));
        self.guesses = Some(guesses + u32::from(!guessed.is_empty()));
        self.asked.0.extend(guessed);
    }

    async fn go_on(&mut self, granted: Vec<(ShardId, Vec<u8>)>) -> Result<WorkVerdict, WorkHalt> {
        let doubts = self.on_locks(granted);
        if !doubts.is_empty() {
            return Ok(WorkVerdict::More(self.locks_of(doubts.into_iter().map(|it| (it, Vec::new())).collect(), &[])));
        }
        for listing in &mut self.asked.1 {
            match listing.extent {
                // A step of a cluster stays within one shard.
                ListingExtent::Step(..) if !self.places.is_alone() && self.names <= FEW_NAMES => {
                    listing.extent = ListingExtent::Matching(b"*".to_vec());
                }
                ListingExtent::Matching(_) if self.names > MOST_NAMES => return Err(WorkHalt::TooLarge),
                _ => {}
            }
        }
        self.lend().await?;
        let (results, changed, took) = self.run_on_lent().await?;
        let limit = self.core.state.borrow().settings.script_time();
        if self.lent.is_doomed() {
            self.asked = (std::mem::take(&mut self.lent.missing), std::mem::take(&mut self.lent.unlisted));
            self.guess(&results);
            let keys = self.lent.keys() + self.asked.0.len();
            if !self.places.is_alone() && keys > self.keys.len() + MOST_UNDECLARED {
                return Err(WorkHalt::TooLarge);
            }
            self.listings.extend(self.asked.1.iter().cloned());
            return Ok(WorkVerdict::More(self.locks()));
        }
        self.results = results;
        // A work that has halted is undone, and so is a script that has run out of time.
        if self.results[0].is_err() || took >= limit && changed.is_empty() {
            return Ok(WorkVerdict::Over);
        }
        let mut shares = self.shares(changed).await?;
        self.ticket.set_messages(self.results.iter().flatten().any(|result| result.messages().next().is_some()));
        self.ticket.add_to(&mut shares, self.lent.names().chain(&self.lent.bare).map(Vec::as_slice));
        self.places.sign(self.round[0], &mut shares);
        Ok(WorkVerdict::Ready { scope: LockScope::default(), shares })
    }

    async fn shares(
        &mut self,
        mut changed: Vec<RemoteEntry>,
    ) -> Result<BTreeMap<ShardId, ShardShare<'static>>, WorkHalt> {
        let (placed, flushed) = (self.round[0], self.lent.flushed);
        // Which work of a round has made a key grow is not known.
        let may_finish = self.lent.may_finish && self.results.len() == 1;
        // Its shards delete key by key, each in one record.
        if !flushed.is_empty() && self.names > MOST_NAMES {
            return Err(WorkHalt::TooLarge);
        }
        // The followed server decides when keys end.
        changed.retain(|_| !placed.work.is_read_only);
        if !self.places.is_alone() {
            let bytes: usize = changed.iter().map(RemoteEntry::bytes).sum();
            (bytes <= most_shared(self.core)).then_some(()).ok_or(WorkHalt::TooLarge)?;
            self.take_memory(3 * bytes)?;
        }
        let all = (!flushed.is_empty()).then(|| self.places.all()).into_iter().flatten();
        let mut by_shard: BTreeMap<ShardId, Vec<RemoteEntry>> = all.map(|shard| (shard, Vec::new())).collect();
        changed.into_iter().for_each(|entry| by_shard.entry(self.shard_of(&entry.key)).or_default().push(entry));
        let mut shares = BTreeMap::new();
        for (shard, changes) in by_shard {
            let growth: usize = changes.iter().filter(|entry| entry.grows).map(RemoteEntry::bytes).sum();
            let lacks_room = |full: &&FullPlace| growth as u64 > if may_finish { full.room_to_finish } else { 0 };
            // A flush makes room, but only for its own work.
            let is_excused = !flushed.is_empty() && self.results.len() == 1;
            if let Some(full) = self.full.get(&shard).filter(|_| !is_excused).filter(lacks_room) {
                return Err(WorkHalt::Error(refusal(placed, &full.why)));
            }
            let mut entries = Vec::new();
            if let TxnPlaces::Cores(cores) = self.places {
                let handed = cores.hand_over(shard, changes, (placed.work.packed.len(), may_finish)).await;
                handed.map_err(|why| WorkHalt::Error(refusal(placed, &why)))?;
            } else {
                changes.iter().for_each(|entry| entry.write(&mut entries));
            }
            shares
                .insert(shard, ShardShare::Run(ShareRequest::Changes { flushed, entries: &entries }.to_bytes().into()));
        }
        Ok(shares)
    }
}

impl TxnWork for RemoteKeysWork<'_> {
    fn plan(&mut self, busy: Option<ShardId>) -> (ShardId, WantedLocks) {
        // Undeclared keys are found again: by now the declared ones may name others.
        self.asked = (self.keys.clone(), std::mem::take(&mut self.listings));
        self.asked.1.retain(|listing| !matches!(listing.extent, ListingExtent::Sample(_)));
        self.listings.clone_from(&self.asked.1);
        (self.lent, self.runs) = (RemoteKeys::new(random_seed(), self.places.is_alone(), true), 0);
        self.lent.bare.clone_from(&self.bare);
        (self.spent, self.full, self.clock, self.names, self.memory, self.results) = Default::default();
        self.guesses = self.guesses.and(Some(0));
        let any = || self.places.of(KeyHash(random_seed()));
        let (first, locks) = (self.keys.first().map_or_else(any, |key| self.shard_of(key)), self.locks());
        // The anchor's keys are free a round trip before all others.
        (busy.filter(|shard| !self.places.is_alone() && locks.contains_key(shard)).unwrap_or(first), locks)
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        match self.go_on(granted).await {
            Ok(verdict) => verdict,
            // It may be the fault of keys that the work does not need.
            Err(_) if self.guesses > Some(0) => {
                self.guesses = None;
                WorkVerdict::Again
            }
            // It may not be the fault of the first work.
            Err(_) if self.round.len() > 1 => {
                *self = RemoteKeysWork::new(self.places, &self.round[..1]);
                WorkVerdict::Again
            }
            Err(halt) => {
                self.results = vec![Err(halt)];
                WorkVerdict::Over
            }
        }
    }

    fn weight(&self) -> usize {
        self.round.iter().map(|placed| placed.work.packed.len()).sum::<usize>() + KEY_WEIGHT * self.keys.len()
    }
}

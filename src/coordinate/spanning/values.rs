//! Work that needs the values of several shards at once: scripts, and commands like `RENAME`, `LMOVE` and `SORT`.
//!
//! ```text
//!   lock ─▶ lend ─▶ run here ─┬─ it has missed keys ─▶ lock those, too …
//!                             └─ the changes of each shard are its share
//! ```
//!
//! A copy on this node lends a collection as a frozen view, and gets back only the edits. So the size of a key costs
//! nothing if this node has a copy of its shard. Otherwise the value travels.
//!
//! Each run has all keys of the last one, unchanged, and the same random numbers. So each gets further. Work that lists
//! or flushes a database locks all shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::command::{AtomicRole, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_engine::store::LentEntry;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::request::MOST_SPANNING_KEYS;
use gridkv_net::request::packed::{Packer, Transaction, Watched, fields, joined};

use super::{CoreHost, LATE, WorkResults, refusal, transact, without_commit};
use crate::clock::{random_seed, unix_us};
use crate::cluster::requests::{ShareAnswer, ShareKind};
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;
use crate::data::atomic::{LentKeys, WorkHalt, in_database};
use crate::data::share::{CheckReply, MOST_SHARED, READ_DONE, READ_REFUSED, ShareRequest};

/// From this run of a try on the time stands still, since names of keys may follow from it.
const FIXED_FROM: u32 = 2;
/// Most runs of one try.
const MOST_RUNS: u32 = 4096;
/// Most keys of the databases that work lists or flushes.
const MOST_NAMES: u64 = 200_000;

const TOO_MANY_RUNS: &str = "ERR this script runs again for each key that it has not declared, and those runs have \
    used up script-time-limit; nothing was done: pass its keys in KEYS, or keep them in one shard with a hash tag";
const WRONG_CLOCK: &str = "CLOCK the clock of this node is too far from those of the others, so it runs no work over \
    several shards; nothing was done: use another node, and correct its clock (NTP)";

/// Runs the first works of a round, at least one.
pub(super) async fn run(core: &CoreRc, round: &[PlacedWork]) -> WorkResults {
    if core.replicated_log().is_some_and(|log| log.view().quarantined) {
        return vec![Err(WorkHalt::Error(refusal(&round[0], WRONG_CLOCK)))];
    }
    let mut work = LentWork::new(core, round);
    let hashes = work.keys.iter().map(|key| work.keyspace.locate(key)).collect();
    match transact(core, CoreHost::of(core, &round[0]), (hashes, Vec::new()), &mut work).await {
        (TxnEnd::Committed(_) | TxnEnd::Over, _) => work.results,
        // Each has waited as long as it may.
        (TxnEnd::Late, _) => round.iter().map(|_| Err(WorkHalt::Error(LATE.into()))).collect(),
        (end @ (TxnEnd::Unknown | TxnEnd::Incomplete(_)), _) => {
            let text =
                without_commit(&round[0], (end, String::new())).map_or_else(WorkHalt::into_text, |_| String::new());
            work.results.iter().map(|_| Err(WorkHalt::Error(text.clone()))).collect()
        }
        end => vec![without_commit(&round[0], end)],
    }
}

struct LentWork<'a> {
    core: &'a CoreRc,
    round: &'a [PlacedWork],
    keyspace: Keyspace,
    /// The inner keys that it is known to use, and the databases that it is known to list.
    keys: BTreeSet<Vec<u8>>,
    databases: u16,
    /// Those of them that were asked for last, and are not lent yet.
    asked: (BTreeSet<Vec<u8>>, u16),
    lent: LentKeys,
    runs: u32,
    /// The time of all runs of this try.
    spent: Duration,
    /// The locked shards that have no room, each with its error.
    full: BTreeMap<ShardId, String>,
    memory: Reservation,
    results: WorkResults,
}

impl<'a> LentWork<'a> {
    fn new(core: &'a CoreRc, round: &'a [PlacedWork]) -> LentWork<'a> {
        let (owners, mut keys) = (&core.topology.owners, BTreeSet::new());
        for packed in round.iter().map(|placed| &placed.work.packed) {
            keys.extend(Transaction::read(packed).iter().flat_map(Transaction::watched).map(|it| it.key.to_vec()));
            Transaction::each_command(packed, |spec, args| match (spec.atomic_role(), in_database(spec, args)) {
                (AtomicRole::Script, Some((args, database))) => {
                    let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
                    keys.extend(declared.iter().map(|key| owners.together.inner(database, key).into_owned()));
                }
                (AtomicRole::Keyed, _) => keys.extend(spec.keys(args).map(|at| args[at].to_vec())),
                _ => {}
            });
        }
        let (databases, asked, runs, spent, full, memory, results) = Default::default();
        let (keyspace, lent) = (owners.keyspace(), LentKeys::default());
        LentWork { core, round, keyspace, keys, databases, asked, lent, runs, spent, full, memory, results }
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.keyspace.shard(self.keyspace.locate(key))
    }

    /// The keys that were asked for, by shard. With databases, all shards have an entry.
    fn asked_by_shard(&self) -> BTreeMap<ShardId, Vec<&[u8]>> {
        let all = (0..self.keyspace.shards.get()).filter(|_| self.asked.1 != 0);
        let mut by_shard: BTreeMap<_, Vec<_>> = all.map(|shard| (ShardId(shard), Vec::new())).collect();
        self.asked.0.iter().for_each(|key| by_shard.entry(self.shard_of(key)).or_default().push(&key[..]));
        by_shard
    }

    /// The locks for what was asked for. The first ones of a try check the watched keys.
    fn locks(&self) -> WantedLocks {
        let watched = Transaction::read(&self.round[0].work.packed).into_iter().flat_map(|it| it.watched());
        let mut watched_in = BTreeMap::<ShardId, Vec<Watched<&[u8]>>>::new();
        watched.filter(|_| self.runs == 0).for_each(|it| watched_in.entry(self.shard_of(it.key)).or_default().push(it));
        let counted = Database::all().find(|database| self.asked.1 == 1 << database.index());
        let lock = |(shard, keys): (ShardId, Vec<&[u8]>)| {
            let packed = &Packer::new(watched_in.get(&shard).map_or(&[][..], Vec::as_slice)).into_bytes();
            let check = ShareRequest::Check { packed, takes_memory: false, sets_expiry: false, counted }.to_bytes();
            (shard, LockScope { is_whole: self.asked.1 != 0, ..scope_of(keys.into_iter().map(<[u8]>::to_vec), check) })
        };
        self.asked_by_shard().into_iter().map(lock).collect()
    }

    /// Fetches what was asked for, from copies that have the locks.
    async fn lend(&mut self) -> Result<(), WorkHalt> {
        let databases = self.asked.1;
        let request = |keys| ShareRequest::Lend { keys: &joined(keys), databases }.to_bytes();
        let requests = self.asked_by_shard().into_iter().map(|(shard, keys)| (shard, request(keys))).collect();
        // Such a read shows at least the writes of its core, and so the lock.
        for reply in CoreHost::of(self.core, &self.round[0]).at(Level::One).request(ShareKind::Read, requests).await {
            let ShareAnswer { bytes, lent, .. } = reply.map_err(WorkHalt::Error)?;
            let read = |bytes| LentEntry::read_all(bytes, self.keyspace, false);
            let lent = match (&bytes[..], lent) {
                ([READ_DONE], Some(lent)) => lent,
                ([READ_DONE, rest @ ..], _) => match fields(rest).as_deref() {
                    Some(&[entries, names]) => read(entries).zip(read(names)).ok_or(WorkHalt::TooLarge)?.into(),
                    _ => return Err(WorkHalt::TooLarge),
                },
                ([READ_REFUSED, text @ ..], _) => {
                    return Err(WorkHalt::Error(String::from_utf8_lossy(text).into_owned()));
                }
                _ => return Err(WorkHalt::TooLarge),
            };
            // The scratch store has a second copy.
            self.take_memory(2 * bytes.len().max(lent.iter().flatten().map(LentEntry::copied_bytes).sum()))?;
            self.lent.add(lent, databases);
        }
        Ok(())
    }

    fn take_memory(&mut self, bytes: usize) -> Result<(), WorkHalt> {
        let (budget, need) = (self.core.state.borrow().mesh.budget().clone(), MemoryNeed::of(bytes));
        match !self.round[0].work.is_limited
            || bytes <= FREE_BYTES
            || budget.grant(&mut self.memory, need, Urgency::Next)
        {
            true => Ok(()),
            false => Err(WorkHalt::Error(refusal(&self.round[0], &budget.refusal(&self.memory, need)))),
        }
    }

    async fn go_on(&mut self, granted: Vec<(ShardId, Vec<u8>)>) -> Result<WorkVerdict, WorkHalt> {
        let mut names = 0;
        for (shard, reply) in granted {
            if let CheckReply::Passed { keys, full } = CheckReply::read(&reply) {
                names += keys[0];
                self.full.extend(full.map(|why| (shard, why)));
            }
        }
        if self.asked.1 != 0 && names > MOST_NAMES {
            return Err(WorkHalt::TooLarge);
        }
        self.lend().await?;
        if self.runs <= FIXED_FROM {
            (self.lent.now_us, self.lent.is_time_fixed) = (unix_us(), self.runs == FIXED_FROM);
        }
        let works = self.round.iter().map(|placed| (&placed.work, placed.answers().clone()));
        let (began, limit) = (Instant::now(), self.core.state.borrow().settings.script_time());
        let (results, changed) = self.lent.run(&mut self.core.state.borrow_mut(), works);
        let took = began.elapsed();
        (self.runs, self.spent) = (self.runs + 1, self.spent + took);
        if self.lent.is_doomed() {
            if self.runs > FIXED_FROM && self.spent >= limit {
                return Err(WorkHalt::Error(refusal(&self.round[0], TOO_MANY_RUNS)));
            }
            self.asked = (std::mem::take(&mut self.lent.missing), self.lent.unlisted);
            if self.runs >= MOST_RUNS || self.lent.keys() + self.asked.0.len() > MOST_SPANNING_KEYS {
                return Err(WorkHalt::TooLarge);
            }
            self.databases |= self.asked.1;
            return Ok(WorkVerdict::More(self.locks()));
        }
        self.results = results;
        // A work that has halted is undone, and so is a script that has run out of time.
        if self.results[0].is_err() || took >= limit && changed.is_empty() {
            return Ok(WorkVerdict::Over);
        }
        self.shares(changed).map(|shares| WorkVerdict::Ready { scope: LockScope::default(), shares })
    }

    fn shares(&mut self, changed: Vec<LentEntry>) -> Result<BTreeMap<ShardId, ShardShare<'static>>, WorkHalt> {
        let bytes: usize = changed.iter().map(LentEntry::bytes).sum();
        if bytes > MOST_SHARED {
            return Err(WorkHalt::TooLarge);
        }
        self.take_memory(3 * bytes)?;
        let mut by_shard = BTreeMap::<ShardId, Vec<u8>>::new();
        for entry in changed {
            let shard = self.shard_of(&entry.key);
            if let Some(why) = self.full.get(&shard).filter(|_| entry.grows) {
                return Err(WorkHalt::Error(refusal(&self.round[0], why)));
            }
            entry.write(by_shard.entry(shard).or_default());
        }
        let share = |entries: Vec<u8>| ShardShare::Run(ShareRequest::Changes(&entries).to_bytes().into());
        Ok(by_shard.into_iter().map(|(shard, entries)| (shard, share(entries))).collect())
    }
}

impl TxnWork for LentWork<'_> {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        // Undeclared keys are found again: by now the declared ones may name others.
        self.asked = (self.keys.clone(), self.databases);
        (self.lent, self.runs) = (LentKeys::new(random_seed()), 0);
        (self.spent, self.full, self.memory, self.results) = Default::default();
        let any = || ShardId(random_seed() as u16 % self.keyspace.shards.get());
        (self.keys.first().map_or_else(any, |key| self.shard_of(key)), self.locks())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        match self.go_on(granted).await {
            Ok(verdict) => verdict,
            // It may not be the fault of the first work.
            Err(_) if self.round.len() > 1 => {
                *self = LentWork::new(self.core, &self.round[..1]);
                WorkVerdict::Again
            }
            Err(halt) => {
                self.results = vec![Err(halt)];
                WorkVerdict::Over
            }
        }
    }
}

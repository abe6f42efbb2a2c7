//! Runs work of a cluster on the core of its client: in a scratch store, with the keys that their shards have lent.
//!
//! A run that uses another key is *doomed*. It goes on with that key absent, to find further names, and then counts
//! for nothing. So the number of runs is the depth of names that follow from other keys, not the number of keys.
//!
//! Not here: locking and fetching the keys, and what becomes of the changes (`coordinate/spanning/`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::Millis;
use gridkv_engine::command::{PatternKey, PatternValueSink, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::store::{LentEntry, Store};
use gridkv_net::resp::Protocol;

use super::across::{keep_scratch, scratch_like};
use super::questions::NodeAnswer;
use super::{AtomicWork, KeySpan, WorkHalt, WorkReach, WorkResult};
use crate::data::CoreState;
use crate::data::pace::SLICE;
use crate::data::run::{Runner, StoreRole};

/// A doomed run ends after so many uses of keys: with its keys absent it may never end by itself.
const DOOMED_USES: usize = 1 << 17;

/// The keys that work has, and what its last run has missed.
#[derive(Debug, Default)]
pub(crate) struct LentKeys {
    entries: BTreeMap<Vec<u8>, LentEntry>,
    /// Keys whose names and expiries are known, but not their values.
    named: BTreeMap<Vec<u8>, LentEntry>,
    /// A bit for each database all of whose names are known.
    listed: u16,
    /// Inner keys that the last run has missed, and databases whose names it has.
    pub(crate) missing: BTreeSet<Vec<u8>>,
    pub(crate) unlisted: u16,
    doomed_uses: usize,
    /// All that is random in a run follows from this, so that the next one asks for the same keys.
    pub(crate) seed: u64,
    scripts: u64,
    /// The time of the run, in microseconds.
    pub(crate) now_us: u64,
    /// Whether `TIME` shows that time, too.
    pub(crate) is_time_fixed: bool,
}

impl LentKeys {
    pub(crate) fn new(seed: u64) -> LentKeys {
        LentKeys { seed, ..LentKeys::default() }
    }

    /// Adds entries, and the names of all keys that some shard has in these databases.
    pub(crate) fn add(&mut self, [entries, named]: [Vec<LentEntry>; 2], databases: u16) {
        self.named.extend(named.into_iter().map(|entry| (entry.key.clone(), entry)));
        self.entries.extend(entries.into_iter().map(|entry| (entry.key.clone(), entry)));
        self.listed |= databases;
    }

    pub(crate) fn keys(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_doomed(&self) -> bool {
        !self.missing.is_empty() || self.unlisted != 0
    }

    /// The work uses an inner key.
    pub(super) fn on_use(&mut self, key: &[u8]) -> Result<(), WorkHalt> {
        let is_absent = self.listed >> Database::of(key).0.index() & 1 == 1 && !self.named.contains_key(key);
        if !is_absent && !self.entries.contains_key(key) && !self.missing.contains(key) {
            self.missing.insert(key.to_vec());
        }
        self.doomed_uses += usize::from(self.is_doomed());
        if self.doomed_uses > DOOMED_USES { Err(WorkHalt::Beyond(key.to_vec())) } else { Ok(()) }
    }

    /// The work runs a command for all keys of a database.
    pub(super) fn on_all(&mut self, spec: &Spec, args: &[&[u8]], database: Database) {
        self.unlisted |= !self.listed & if spec.name == "flushall" { u16::MAX } else { 1 << database.index() };
        if spec.name == "scan" && args[2..].iter().any(|arg| arg.eq_ignore_ascii_case(b"type")) {
            let untyped =
                self.named.keys().filter(|key| Database::of(key).0 == database && !self.entries.contains_key(*key));
            self.missing.extend(untyped.cloned());
        }
    }

    /// The seed for the next script of the run.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(super) fn next_seed(&mut self) -> u64 {
        self.scripts += 1;
        self.seed.wrapping_add(self.scripts)
    }

    /// Runs works in their order, until one halts or defers commands, or they have used their time. Returns their
    /// results, and the changed keys. Neither counts if the run [is doomed](LentKeys::is_doomed).
    pub(crate) fn run<'a>(
        &mut self,
        state: &mut CoreState,
        works: impl Iterator<Item = (&'a AtomicWork, Vec<Arc<NodeAnswer>>)>,
    ) -> (Vec<Result<WorkResult, WorkHalt>>, Vec<LentEntry>) {
        (self.missing, self.unlisted, self.doomed_uses, self.scripts) = Default::default();
        let (mut scratch, now, mut results) = (scratch_like(&state.store), self.now_us / 1000, Vec::new());
        scratch.work_for(&mut state.store);
        scratch.budget_mut().seed_draws(self.seed);
        let only_named = self.named.values().filter(|entry| !self.entries.contains_key(&entry.key));
        let (lent, budget) = (self.entries.values().chain(only_named).cloned().collect(), state.mesh.budget().clone());
        let began = Instant::now();
        let changed = scratch.run_on_lent(lent, now, |store| {
            for (work, answers) in works {
                let (runner, messages) = state.runner_and_messages();
                let part = work.part(Runner { store, role: StoreRole::Lent, now, ..runner }, &budget);
                let result = super::run(WorkReach::new(work, part, KeySpan::Lent(self), messages, answers));
                let is_complete = result.as_ref().is_ok_and(|result| result.deferred.is_empty());
                results.push(result);
                if !is_complete || began.elapsed() > SLICE {
                    break;
                }
            }
        });
        let (hits, misses) = scratch.take_reads();
        if !self.is_doomed() {
            state.store.count_reads(hits, misses);
        }
        keep_scratch(scratch);
        (results, changed)
    }

    /// A [`gridkv_engine::command::PatternReader`] that knows the values of the lent keys.
    fn read_patterns(
        &mut self,
        store: &mut Store,
        now: Millis,
        keys: &[PatternKey],
        found: &mut PatternValueSink<'_>,
    ) -> Result<(), String> {
        for (nth, key) in keys.iter().enumerate() {
            self.on_use(&key.key).map_err(WorkHalt::into_text)?;
            key.read(store, now).map_err(|error| error.to_string())?.map_or(Ok(()), |value| found(nth, value))?;
        }
        Ok(())
    }
}

impl WorkReach<'_, '_> {
    /// Runs a `SORT` with patterns on lent keys.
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
        let (keys, now): (BTreeSet<_>, _) =
            (spec.keys(args).map(|at| args[at].to_vec()).collect(), self.own.runner.now);
        keys.iter().try_for_each(|key| lent.on_use(key))?;
        let read = &mut |own: &mut Store, keys: &[_], found: &mut PatternValueSink<'_>| {
            lent.read_patterns(own, now, keys, found)
        };
        let named = self.own.lend(keys, true).map_err(WorkHalt::Error)?;
        let changed = self.own.run_on_lent((named, read), spec, args, protocol, out);
        self.own.take_over(changed).map_err(WorkHalt::Error)
    }
}

//! Commands that need several held cores: with keys on each of them, or for all shards.
//!
//! The first kind runs on a scratch store, with what the owners lend. They then take over all its changes, or none.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::backend::Registry;
use gridkv_engine::command::scan::{ScanOptions, cursor, scan_while};
use gridkv_engine::command::{Merge, PatternValueSink, Route, Spec, accepts_flush};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::reply::Reply;
use gridkv_engine::store::{LentEntry, Store, StoreConfig};
use gridkv_net::budget::MemoryNeed;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::packed::{fields, joined};
use gridkv_net::request::{Gathering, RemoteAnswer};
use gridkv_net::resp::{Protocol, Writer};

use super::{KeySpan, WorkHalt, WorkPart, WorkReach, patterns};
use crate::clock::random_seed;
use crate::data::room::{self, TransactionRoom};
use crate::data::run::{OwnPatternReader, Runner};
use crate::data::scan_cursor;

/// A step of a scan ends at about so many bytes of keys.
const SCANNED_BYTES: usize = 256 << 10;
/// Entries that `FLUSHDB` lists at a time.
const FLUSHED_AT_ONCE: usize = 512;

thread_local! {
    /// Empty between two commands. It is lost in a panic.
    static SCRATCH: Cell<Option<Box<Store>>> = const { Cell::new(None) };
}

pub(super) fn scratch_like(own: &Store) -> Box<Store> {
    let (keyspace, max_value) = (own.keyspace(), own.config().max_value);
    let fits = |it: &Store| it.keyspace() == keyspace && it.config().max_value == max_value;
    SCRATCH.take().filter(|it| fits(it)).unwrap_or_else(|| {
        let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), max_value, ..StoreConfig::default() };
        let backend = Registry::default().make("memory", &config.backend()).expect("it is built in");
        Box::new(Store::new(config, backend))
    })
}

/// Keeps an empty scratch store for the next use.
pub(super) fn keep_scratch(scratch: Box<Store>) {
    SCRATCH.set(Some(scratch));
}

/// Why a command has no reply of its own.
enum AcrossFailure {
    /// It has changed nothing, and the work goes on.
    Refused(String),
    Halted(WorkHalt),
}

impl From<WorkHalt> for AcrossFailure {
    fn from(halt: WorkHalt) -> AcrossFailure {
        AcrossFailure::Halted(halt)
    }
}

fn refused(why: impl ToString) -> AcrossFailure {
    AcrossFailure::Refused(why.to_string())
}

/// Lets a refusal take the place of what `write` has appended.
fn or_refusal(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), AcrossFailure>,
) -> Result<(), WorkHalt> {
    let start = out.len();
    match write(out) {
        Err(AcrossFailure::Refused(text)) => {
            out.truncate(start);
            Writer::new(Protocol::Resp2, out).error(&text);
            Ok(())
        }
        Err(AcrossFailure::Halted(halt)) => Err(halt),
        Ok(()) => Ok(()),
    }
}

impl WorkReach<'_, '_> {
    /// Runs a command whose keys are on several cores.
    pub(super) fn across(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        or_refusal(out, |out| {
            let mut keys = BTreeMap::<usize, BTreeSet<Vec<u8>>>::new();
            for at in spec.keys(args) {
                keys.entry(self.owner(args[at])?).or_default().insert(args[at].to_vec());
            }
            let (needs_values, mut lent) = (spec.needs_values(args) && !spec.name.starts_with("mset"), Vec::new());
            for part in self.on_each(keys, move |part, keys| part.lend(keys, needs_values))? {
                lent.extend(part.map_err(refused)?);
            }
            let mut changed = BTreeMap::<usize, Vec<LentEntry>>::new();
            let KeySpan::Node(held) = &mut self.span else { unreachable!("only held cores have several stores") };
            let now = self.own.runner.now;
            let read = &mut |own: &mut Store, keys: &[_], found: &mut PatternValueSink<'_>| {
                patterns::read(own, held, now, keys, found)
            };
            for entry in self.own.run_on_lent((lent, read), spec, args, protocol, out) {
                let owner = self.owner(&entry.key)?;
                self.note_use(owner, spec);
                changed.entry(owner).or_default().push(entry);
            }
            self.attempt(false, |reach| {
                let taken = reach.on_each(changed, |part, changed| part.take_over(changed))?;
                taken.into_iter().try_for_each(|taken| taken.map_err(refused))
            })
        })
    }

    /// Runs a command that has no keys, but reads or changes all shards.
    pub(super) fn on_all_shards(
        &mut self,
        (spec, args, database): (&'static Spec, &[&[u8]], Database),
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let (owners, seed) = match &mut self.span {
            KeySpan::Node(held) => (Some(held.owners), random_seed()),
            KeySpan::Lent(lent) => {
                lent.on_all(spec, args, database);
                // The next run must draw the same key, which is lent by then.
                (None, lent.next_seed())
            }
            _ => return Err(WorkHalt::AllShards(spec.name)),
        };
        let cores = 0..self.cores();
        cores.clone().for_each(|core| self.note_use(core, spec));
        let all = cores.clone().map(|core| (core, ()));
        or_refusal(out, |out| {
            if let Route::Every(merge @ (Merge::Sum | Merge::Concat)) = spec.route {
                let args = joined(args.iter().copied().chain([&*database.inner(b"")]));
                let inputs = cores.clone().map(|core| (core, args.clone()));
                let parts = self.on_each(inputs, move |part, args| part.reply_to(spec, &args, protocol))?;
                let mut whole = Gathering::new(merge, parts.len(), Vec::new(), false);
                for (core, (bytes, aux)) in parts.iter().enumerate() {
                    whole.add(core, &RemoteAnswer { status: ReplyStatus::Encoded, aux: *aux, bytes });
                }
                whole.finish(protocol, out);
                return Ok(());
            }
            let out = &mut Writer::new(protocol, out);
            match spec.name {
                "scan" => {
                    let (from, options) = (scan_cursor::read(args[1], true).map_err(refused)?, joined(&args[2..]));
                    let input = [(owners.map_or(0, |owners| owners.owner_of(from).index()), options)];
                    let mut found = self.on_each(input, move |part, options| part.scan(database, from, &options))?;
                    let (next, keys) = found.remove(0).map_err(refused)?;
                    out.array(2);
                    out.bulk(cursor(next).to_string().as_bytes());
                    out.array(keys.len());
                    keys.iter().for_each(|key| out.bulk(key));
                }
                "randomkey" => {
                    let keys = self.on_each(all, move |part, ()| part.random_key(database, seed))?;
                    match keys.iter().flatten().max_by_key(|_| random_seed()) {
                        Some(key) => out.bulk(key),
                        None => out.null(),
                    }
                }
                _ if !accepts_flush(args) => return Err(refused("ERR syntax error")),
                name => {
                    let only = (name == "flushdb").then_some(database);
                    let flushed = self.on_each(all, move |part, ()| part.flush(only))?;
                    flushed.into_iter().try_for_each(|flushed| flushed.map_err(refused))?;
                    out.ok();
                }
            }
            Ok(())
        })
    }
}

impl WorkPart<'_> {
    pub(super) fn lend(&mut self, keys: BTreeSet<Vec<u8>>, needs_values: bool) -> Result<Vec<LentEntry>, String> {
        let mut room = self.budget().filter(|_| needs_values).map(|budget| TransactionRoom::new(budget, 0));
        let lend = |key: Vec<u8>| {
            let (hash, Runner { store, now, .. }) = (self.touch(&key), &mut self.runner);
            room.as_mut()
                .map_or(Ok(()), |room| room.take(MemoryNeed::of_value(room::length(store, *now, hash, &key))))?;
            store.lend(key, needs_values, *now).map_err(|error| error.to_string())
        };
        keys.into_iter().map(lend).collect()
    }

    pub(super) fn run_on_lent(
        &mut self,
        (lent, read): (Vec<LentEntry>, &mut OwnPatternReader<'_>),
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Vec<LentEntry> {
        let mut scratch = scratch_like(self.runner.store);
        scratch.work_for(self.runner.store);
        let now = self.runner.now;
        let changed = scratch.run_on_lent(lent, now, |store| {
            self.run_on(Some((store, read)), (spec, args), protocol, out);
        });
        let (hits, misses) = scratch.take_reads();
        self.runner.store.count_reads(hits, misses);
        keep_scratch(scratch);
        changed
    }

    pub(super) fn take_over(&mut self, changed: Vec<LentEntry>) -> Result<(), String> {
        self.check_undo()?;
        changed.into_iter().try_for_each(|entry| {
            self.touch(&entry.key);
            self.runner.store.take_over(entry, self.runner.now).map_err(|error| error.to_string())
        })
    }

    fn scan(
        &mut self,
        database: Database,
        from: KeyHash,
        options: &[u8],
    ) -> Result<(Option<KeyHash>, Vec<Vec<u8>>), String> {
        let (options, wanted) = ScanOptions::parse_typed(&fields(options).expect("the holder has joined them"))?;
        let (Runner { store, now, .. }, mut keys, mut bytes) = (&mut self.runner, Vec::new(), 0);
        let next = scan_while(store, database, from, (&options, wanted), *now, &mut |key| {
            keys.push(key.to_vec());
            bytes += key.len();
            bytes < SCANNED_BYTES
        });
        let (keyspace, end) = (store.keyspace(), store.owned().end);
        self.take_room(bytes)?;
        Ok((next.or((end < keyspace.shards.get()).then(|| keyspace.first_hash(ShardId(end)))), keys))
    }

    fn random_key(&mut self, database: Database, seed: u64) -> Option<Vec<u8>> {
        let (Runner { store, now, .. }, mut key) = (&mut self.runner, None);
        store.random_of(database, seed, *now, &mut |entry| key = Some(Database::of(entry.key).1.to_vec()));
        key
    }

    /// Within an attempt it deletes key by key, which can be undone.
    fn flush(&mut self, only: Option<Database>) -> Result<(), String> {
        let Runner { store, now, .. } = &mut self.runner;
        if !store.recorder().is_attempting() && only.is_none_or(|only| store.count(only).keys >= store.len()) {
            return store.clear(*now).map_err(|error| error.to_string());
        }
        for database in (0..).map_while(Database::new).filter(|it| only.is_none_or(|only| only == *it)) {
            let store = &mut self.runner.store;
            for shard in store.owned().map(ShardId) {
                if store.count_in(shard, Some(database)) > 0 {
                    store.attempt_on(store.keyspace().first_hash(shard));
                }
            }
            let mut next = Some(KeyHash::MIN);
            while let Some(from) = next {
                let Runner { store, now, .. } = &mut self.runner;
                let emptied = store.empty_database(database, store.entries().last_hlc(), from, FLUSHED_AT_ONCE, *now);
                next = emptied.map_err(|error| error.to_string())?;
                self.check_undo()?;
            }
        }
        Ok(())
    }
}

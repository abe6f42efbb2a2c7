//! Commands for all keys of a database, within work that runs on remote keys: `DBSIZE`, `KEYS`, `SCAN`, `RANDOMKEY`,
//! `FLUSHDB` and `FLUSHALL`.
//!
//! Each asks for as few names as it needs, and runs on the scratch store. So it sees the work's own writes.

use gridkv_engine::command::scan::{MAX_COUNT, ScanOptions, cursor, scan_while};
use gridkv_engine::command::{Merge, Spec, accepts_flush, glob};
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::reply::Reply;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::{Gathering, RemoteAnswer};
use gridkv_net::resp::{Protocol, Writer};

use super::remote_keys::RemoteKeysRun;
use super::remote_reads::ListingExtent;
use super::{KeySpan, WorkHalt, WorkPart, WorkReach};
use crate::data::run::Runner;
use crate::data::scan_cursor::{self, WalkMark};

/// Entries that a flush lists at a time.
const FLUSHED_AT_ONCE: usize = 512;
const ANY: &[u8] = b"*";

impl WorkReach<'_, '_> {
    /// Runs a command that has no keys, but reads or changes all shards.
    pub(super) fn on_all_shards(
        &mut self,
        (spec, args, database): (&'static Spec, &[&[u8]], Database),
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        if spec.name == "swapdb" {
            return self.swap_databases(spec, args, &mut Writer::new(protocol, out));
        }
        if let (KeySpan::Lent(_), "keys") = (&self.span, spec.name)
            && glob::literal_prefix(args[1]) == args[1]
        {
            self.admit_key(&self.together.inner(database, args[1]))?;
        }
        let KeySpan::Lent(lent) = &mut self.span else { return Err(WorkHalt::AllShards(spec.name)) };
        let (all, start) = (&mut AllKeys { lent, part: &mut self.own, database }, out.len());
        let ran = match spec.name {
            "keys" => all.keys(spec, args, protocol, out),
            "scan" => all.scan(args, &mut Writer::new(protocol, out)),
            "dbsize" | "randomkey" => {
                all.count_or_draw(spec, &mut Writer::new(protocol, out));
                Ok(())
            }
            _ if !accepts_flush(args) => Err("ERR syntax error".into()),
            name => all.flush(name == "flushall").map(|()| Writer::new(protocol, out).ok()),
        };
        if let Err(text) = ran {
            out.truncate(start);
            Writer::new(protocol, out).error(&text);
        }
        Ok(())
    }
}

struct AllKeys<'r, 'a, 'h> {
    lent: &'r mut RemoteKeysRun<'h>,
    part: &'r mut WorkPart<'a>,
    database: Database,
}

impl AllKeys<'_, '_, '_> {
    fn keys(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        glob::check(args[1])?;
        if glob::literal_prefix(args[1]) != args[1] {
            self.lent.list(self.database, ListingExtent::Matching(args[1].to_vec()));
        }
        let (mut bytes, mut whole) = (Vec::new(), Gathering::new(Merge::Concat, 1, Vec::new(), false));
        let aux = self.part.command(spec, &[args[0], args[1], &self.database.inner(b"")], protocol, &mut bytes);
        whole.add(0, &RemoteAnswer { status: ReplyStatus::Encoded, aux, bytes: &bytes });
        whole.finish(protocol, out);
        Ok(())
    }

    /// The first step of a run is lent by itself. Work that goes on gets all names that match.
    fn scan(&mut self, args: &[&[u8]], out: &mut dyn Reply) -> Result<(), String> {
        let rules = self.part.runner.store.together().clone();
        let (mark, text) = WalkMark::split(args[1]);
        let mark = mark.unwrap_or(WalkMark::at(rules.layout(), false));
        let (from, (options, wanted)) = (scan_cursor::read(&text, true)?, ScanOptions::parse_typed(&args[2..])?);
        let (pattern, database) = (options.pattern.unwrap_or(ANY).to_vec(), self.database);
        let is_step = self.lent.lends_steps && !std::mem::replace(&mut self.lent.has_scanned, true);
        let extent = match is_step {
            true => ListingExtent::Step(pattern, from, options.count),
            false => ListingExtent::Matching(pattern),
        };
        let end = self.lent.list(database, extent).filter(|end| is_step && *end != 0).map(KeyHash);
        let Runner { store, now, .. } = &mut self.part.runner;
        let keyspace = store.keyspace();
        let options = ScanOptions { count: if is_step { MAX_COUNT } else { options.count }, only: None, ..options };
        let (mut keys, mut next) = (Vec::new(), Some(from));
        while let Some(from) = next {
            next = scan_while(store, database, from, (&options, None), *now, &mut |key| {
                keys.push(rules.inner(database, key).into_owned());
                true
            });
            if !is_step {
                break;
            }
        }
        keys.retain(|key| end.is_none_or(|end| keyspace.locate(key) < end));
        if let Some(wanted) = wanted {
            keys.iter().try_for_each(|key| self.lent.on_use(store, key)).map_err(WorkHalt::into_text)?;
            keys.retain(|key| store.type_of(key) == wanted);
        }
        self.part.take_room(keys.iter().map(Vec::len).sum())?;
        out.array(2);
        let next = match cursor(end.or(next)) {
            // No key moves while this work holds all.
            0 if mark.is_of(rules.layout()) => 0,
            0 => WalkMark::at(rules.layout(), true).on(0),
            next => mark.on(next),
        };
        out.bulk(next.to_string().as_bytes());
        out.array(keys.len());
        keys.iter().for_each(|key| out.bulk(Database::of(key).1));
        Ok(())
    }

    fn count_or_draw(&mut self, spec: &Spec, out: &mut dyn Reply) {
        let (Runner { store, now, .. }, database) = (&mut self.part.runner, self.database);
        if spec.name == "dbsize" {
            return out.integer((self.lent.unlent(database) + store.count(database).keys) as i64);
        }
        // The next run must draw the same key, which is lent by then.
        let (seed, mut key) = (self.lent.next_seed(), None);
        let is_sample = self.lent.is_alone && !std::mem::replace(&mut self.lent.has_drawn, true);
        if is_sample {
            self.lent.list(database, ListingExtent::Sample(seed));
        }
        store.random_of(database, seed, *now, &mut |entry| key = Some(Database::of(entry.key).1.to_vec()));
        // The work may have deleted the samples.
        if !is_sample || key.is_none() && !self.lent.is_doomed() {
            self.lent.list(database, ListingExtent::Matching(ANY.to_vec()));
        }
        match key {
            Some(key) => out.bulk(&key),
            None => out.null(),
        }
    }

    /// The scratch store deletes key by key, which can be undone. The owners flush with the commit.
    fn flush(&mut self, is_of_all: bool) -> Result<(), String> {
        let count = self.part.runner.accounts.settings.databases().max(Database::COUNT).max(self.database.index() + 1);
        for database in Database::all_of(count).filter(|it| is_of_all || *it == self.database) {
            self.lent.list(database, ListingExtent::Count);
            self.lent.flushed = self.lent.flushed.with(database);
            let store = &mut self.part.runner.store;
            for shard in store.owned().map(ShardId) {
                if store.count_in(shard, Some(database)) > 0 {
                    store.attempt_on(store.keyspace().first_hash(shard));
                }
            }
            let mut next = Some(KeyHash::MIN);
            while let Some(from) = next {
                let Runner { store, now, .. } = &mut self.part.runner;
                let (mark, until) = (store.observers().event_mark(), store.entries().last_hlc());
                let emptied = store.empty_database(database, until, from, FLUSHED_AT_ONCE, *now);
                store.observers_mut().remove_events_since(mark);
                next = emptied.map_err(|error| error.to_string())?;
                self.part.check_undo()?;
            }
        }
        // Other nodes may have more databases.
        if is_of_all {
            self.lent.flushed = DatabaseSet::ALL;
        }
        Ok(())
    }
}

//! `SWAPDB`: exchanges the keys of two databases, as one step.
//!
//! The database is a part of each inner key, so every key of both is moved. The work borrows all those keys, like a
//! script that lists and then uses them.

use std::collections::BTreeSet;

use gridkv_engine::command::Spec;
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;

use super::remote_reads::ListingExtent;
use super::{KeySpan, WorkHalt, WorkPart, WorkReach};

/// Entries that are listed at a time.
const LISTED_AT_ONCE: usize = 512;

const TOO_MUCH: &str = "OOM SWAPDB may replace and write at most 256 MiB, and half of maxmemory-clients; nothing was \
    done: have the clients SELECT the other database instead";

/// The two databases of a node that has `count`, or Redis's error.
fn databases(args: &[&[u8]], count: usize) -> Result<[Database; 2], &'static str> {
    let number = |at: usize, why| parse_i64(args[at]).filter(|number| i32::try_from(*number).is_ok()).ok_or(why);
    let (one, other) = (number(1, "ERR invalid first DB index")?, number(2, "ERR invalid second DB index")?);
    Database::among(count, one).zip(Database::among(count, other)).map(Into::into).ok_or("ERR DB index is out of range")
}

impl WorkReach<'_, '_> {
    pub(super) fn swap_databases(&mut self, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Result<(), WorkHalt> {
        let swapped = match databases(args, self.settings.databases()) {
            Ok([one, other]) if one == other => Ok(()),
            Ok(both) => {
                let pairs = self.borrow_all(spec, both)?;
                self.attempt(false, |reach| pairs.into_iter().try_for_each(|pair| reach.own.exchange(pair)))
            }
            Err(text) => Err(text.to_owned()),
        };
        match swapped {
            Ok(()) => out.ok(),
            Err(text) => out.error(&text),
        }
        Ok(())
    }

    /// The two inner keys of each name that either database has; none while some are not lent yet.
    fn borrow_all(&mut self, spec: &Spec, both: [Database; 2]) -> Result<Vec<[Vec<u8>; 2]>, WorkHalt> {
        let KeySpan::Lent(lent) = &mut self.span else { return Err(WorkHalt::AllShards(spec.name)) };
        both.iter().for_each(|database| _ = lent.list(*database, ListingExtent::Matching(b"*".to_vec())));
        let (store, mut names, mut next) = (&mut *self.own.runner.store, BTreeSet::new(), Some(KeyHash::MIN));
        while let Some(from) = next {
            next = store.scan(from, LISTED_AT_ONCE, self.own.runner.now, &mut |entry| {
                let (database, name) = Database::of(entry.key);
                names.extend(both.contains(&database).then(|| name.to_vec()));
            });
        }
        let pair = |name: Vec<u8>| both.map(|database| self.together.inner(database, &name).into_owned());
        let pairs: Vec<[Vec<u8>; 2]> = names.into_iter().map(pair).collect();
        pairs.iter().flatten().try_for_each(|key| lent.on_use(store, key))?;
        Ok(if lent.is_doomed() { Vec::new() } else { pairs })
    }
}

impl WorkPart<'_> {
    /// Gives each of two keys the value and the expiry of the other.
    fn exchange(&mut self, [one, other]: [Vec<u8>; 2]) -> Result<(), String> {
        self.check_undo().map_err(|_| TOO_MUCH)?;
        self.touch(&one);
        self.touch(&other);
        let (store, now) = (&mut *self.runner.store, self.runner.now);
        let lent = [&one, &other].map(|key| store.lend(key.clone(), true, now));
        for (entry, to) in lent.into_iter().zip([other, one]) {
            entry.and_then(|entry| store.take_over(store.moved_to(entry, to), now)).map_err(|it| it.to_string())?;
        }
        Ok(())
    }
}

//! How much work a transaction will be. It cannot be interrupted, so one with too much is refused before it begins.
//!
//! Work is counted in the bytes of values that commands scan, copy or fill with zeros. Bytes of requests and replies do
//! not count: the memory for clients limits them. The lengths of values are followed from command to command, as
//! bounds, because a command may fail or have a condition.
//!
//! Not here: pipelines, which are interrupted instead ([`crate::data::pace`]), and work on the elements of collections,
//! which is counted while it is done ([`crate::data::terms`]).

use std::collections::HashMap;

use gridkv_engine::Millis;
use gridkv_engine::command::forecast::ValueEffect::{Append, Carry, Expire, Nothing, Remove, Write};
use gridkv_engine::command::{Property, Spec};
use gridkv_engine::store::Store;
use gridkv_net::request::packed::Transaction;

use crate::data::room;

/// Most work of a client's transaction: some tenths of a second.
const MOST_WORK: usize = 1 << 30;
pub(crate) const TOO_MUCH_WORK: &str = "ERR the commands of this transaction would scan, copy or fill more than 1 GiB \
     of values while other clients wait; nothing was done: use several transactions, or send the commands without MULTI";

/// Whether the remaining commands of a transaction are more than [`MOST_WORK`].
pub(crate) fn is_too_much(store: &mut Store, now: Millis, transaction: Transaction<'_>) -> bool {
    is_more_than(MOST_WORK, store, now, transaction)
}

/// The same for another bound.
pub(crate) fn is_more_than(most: usize, store: &mut Store, now: Millis, transaction: Transaction<'_>) -> bool {
    if !transaction.any(Spec::may_work) {
        return false;
    }
    let (mut forecast, mut work) = (Forecast { store, now, lengths: HashMap::new() }, 0usize);
    transaction.any(|spec, args| {
        work = work.saturating_add(if spec.accepts(args.len()) { forecast.follow(spec, args) } else { 0 });
        work > most
    })
}

/// Bounds of the length of a value.
#[derive(Clone, Copy)]
struct LengthBounds {
    least: usize,
    most: usize,
}

/// The values of a transaction as its commands so far would leave them.
struct Forecast<'s, 'k> {
    store: &'s mut Store,
    now: Millis,
    lengths: HashMap<&'k [u8], LengthBounds>,
}

impl<'k> Forecast<'_, 'k> {
    fn length(&mut self, key: &'k [u8]) -> &mut LengthBounds {
        self.lengths.entry(key).or_insert_with(|| {
            let hash = self.store.locate(key);
            // A log gets all of a collection that is renamed or copied.
            let len = room::length(self.store, self.now, hash, key).max(self.store.logged_bytes(hash, key));
            LengthBounds { least: len, most: len }
        })
    }

    /// The key may get a value of up to `len` bytes, or lose its own.
    fn replace(&mut self, key: &'k [u8], len: usize) {
        let length = self.length(key);
        *length = LengthBounds { least: 0, most: length.most.max(len) };
    }

    /// The value grows to `end`, if it is shorter and that is allowed. Returns by how much.
    fn grow(&mut self, key: &'k [u8], end: usize) -> usize {
        if self.store.check(key, end).is_err() {
            return 0;
        }
        let length = self.length(key);
        let before = length.least;
        *length = LengthBounds { least: before.max(end), most: length.most.max(end) };
        length.least - before
    }

    /// Notes what a command may do to its values. Returns its work.
    fn follow(&mut self, spec: &Spec, args: &[&'k [u8]]) -> usize {
        let forecast = spec.forecast(args, &mut |at| self.length(args[at]).most);
        let (mut work, mut made) = (forecast.work, forecast.made);
        work += if self.store.entries().holds_collections() { 0 } else { forecast.span };
        match forecast.effect {
            Nothing => {}
            Expire(until) if until > self.now => {}
            Write(offset, len) => work += self.grow(args[1], offset.saturating_add(len)),
            Append => self.length(args[1]).most += args[2].len(),
            Remove if spec.has(Property::BARE) => {
                self.lengths.extend(spec.keys(args).map(|at| (args[at], LengthBounds { least: 0, most: 0 })))
            }
            effect => {
                if effect == Carry {
                    made = self.length(args[1]).most;
                    work += made;
                }
                for (_, at) in spec.keys(args).enumerate().filter(|(nth, _)| spec.may_change_key(*nth)) {
                    self.replace(args[at], args[at + 1..].iter().take(2).fold(made, |len, arg| len.max(arg.len())));
                }
            }
        }
        work
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
    use gridkv_engine::command;
    use gridkv_engine::store::StoreConfig;
    use gridkv_net::request::packed::packed;

    use super::*;

    /// Whether the commands of `first`, then 2000 times those of `repeated`, are too much. `big` has 1 MiB.
    fn is_refused(first: &str, repeated: &str) -> bool {
        let config = StoreConfig::default();
        let mut store =
            Store::new(config.clone(), Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap());
        store.set(store.locate(b"big"), b"big", &vec![b'v'; 1 << 20], 0, 1).unwrap();
        let lines = first.split_terminator("; ").chain((0..2000).flat_map(|_| repeated.split("; ")));
        let lines: Vec<Vec<&[u8]>> = lines.map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let bytes = packed(&lines.iter().map(|args| (command::resolve(args).unwrap(), &args[..])).collect::<Vec<_>>());
        is_too_much(&mut store, 1, Transaction::read(&bytes).unwrap())
    }

    #[test]
    fn much_work_on_values_is_refused_wherever_they_come_from() {
        let long = format!("MSET a {0} b {0}", "v".repeat(1000));
        for (first, repeated) in [
            ("", "BITCOUNT big"),
            ("", "BITPOS big 1 5"),
            ("", "DIGEST big"),
            ("", "DELEX big IFDEQ 0123456789abcdef"),
            ("", "SET big v IFDEQ 0123456789abcdef"),
            ("", "BITOP NOT k big"),
            ("", "COPY big k REPLACE"),
            ("", "RENAME big k; RENAME k big"),
            ("", "SETRANGE k 1000000 v; DEL k"),
            ("", "SETBIT k 8000000 1; SET k v"),
            ("", "SETBIT k 8000000 1; PEXPIREAT k 1"),
            ("SETRANGE k 1000000 v", "BITCOUNT k"),
            ("SETBIT k 8000000 1", "BITCOUNT k 0 -1"),
            ("BITFIELD k INCRBY u8 #1000000 1", "BITCOUNT k"),
            ("COPY big k; SET k v NX", "BITCOUNT k"),
            (&long, "LCS a b"),
        ] {
            assert!(is_refused(first, repeated), "{repeated}");
        }
    }

    #[test]
    fn the_span_that_a_custom_backend_edits_lies_between_the_written_fields() {
        let line = "BITFIELD k GET u8 0 SET u8 #900 1 INCRBY u8 #100 1";
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        assert_eq!(command::resolve(&args).unwrap().forecast(&args, &mut |_| 0).span, 800);
    }

    #[test]
    fn little_work_on_large_values_is_not() {
        for (first, repeated) in [
            ("BITCOUNT big", "SET k v; GET k; INCR n; APPEND big v; STRLEN big"),
            ("", "SETBIT big 8000000 1; EXPIRE big 60; GETBIT big 7"),
            ("", "SETRANGE k 1000000 v; BITFIELD k INCRBY u8 #9000 1"),
            ("", "BITCOUNT big 0 99; BITPOS big 1 -99 -1; BITCOUNT big 0 2000000 BIT"),
            ("", "BITFIELD big SET u8 0 1 SET u8 #1000000 1"),
            ("DEL big", "BITCOUNT big; LCS big k"),
            ("", "SETRANGE k 9223372036854775807 v; SETBIT k -1 1; BITFIELD k SET u8 #9223372036854775807 1"),
        ] {
            assert!(!is_refused(first, repeated), "{repeated}");
        }
    }
}

//! What a command of a replication stream or an append-only file does to the strings of its server. Pure.
//!
//! A server passes on only commands that have changed its data. So their conditions (`NX`, `IFEQ`, `GT`) held, and are
//! dropped: here they could fail, because a key of another type is missing. Times to live, which servers before Redis 7
//! send, become moments.
//!
//! A command that is not named here works on another type, or belongs to a module. It cannot replace a string, because
//! it would have failed with `WRONGTYPE`; the commands that can are all named.
//!
//! Not here: which keys this node has, and what is sent to it (the parent module).

use std::ops::RangeInclusive;

use gridkv_engine::Millis;
use gridkv_engine::command::number::parse_i64;

/// Most operations in one `BITFIELD` that is sent on.
const FIELDS_AT_ONCE: usize = 1024;

/// The words of a command, or some of them.
type SentWords<'a> = &'a [&'a [u8]];

/// The expiry of a key after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WrittenExpiry {
    /// The one that it had.
    Kept,
    /// This moment; 0 = never.
    At(Millis),
}

/// A change of whole databases, which no command of a node makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WholeChange {
    /// Two databases change places.
    Swap(u64, u64),
    /// The keys of these slots of a Redis Cluster are removed.
    DropSlots(Vec<RangeInclusive<u64>>),
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamChange<'a> {
    /// It changes no data.
    Nothing,
    /// The primary asks how far its changes are applied.
    Acknowledge,
    Select(u64),
    /// Keys get values, whatever they had.
    Write(Vec<(&'a [u8], &'a [u8])>, WrittenExpiry),
    /// A key gets the value in a payload of `DUMP`, which may be of any type.
    Restore {
        key: &'a [u8],
        payload: &'a [u8],
        expires_at: Millis,
    },
    /// A key of any type gets this expiry; 0 = never.
    Expire(&'a [u8], Millis),
    Remove(SentWords<'a>),
    Append(&'a [u8], &'a [u8]),
    /// These commands change a string or make one. It has at least `reach` bytes afterwards, and grows no further.
    Edit {
        key: &'a [u8],
        commands: Vec<Vec<&'a [u8]>>,
        reach: u64,
    },
    /// A value of any type goes to another key or database, with its expiry.
    Carry {
        from: &'a [u8],
        to: &'a [u8],
        database: Option<u64>,
        is_copy: bool,
    },
    /// `BITOP`
    Combine {
        operation: &'a [u8],
        to: &'a [u8],
        from: SentWords<'a>,
    },
    /// The key has a value of another type now, or none.
    Replace(&'a [u8]),
    /// The keys may be strings that have changed in a way that cannot be repeated here.
    Spoil(SentWords<'a>),
    /// It is not about strings. It may have removed the last element of this key, and so the key.
    Other(Option<&'a [u8]>),
    EmptyDatabase,
    EmptyAll,
    Whole(WholeChange),
}

/// Translates a command, which has at least its name.
pub(super) fn meaning<'a>(words: SentWords<'a>, now: Millis) -> StreamChange<'a> {
    // A replica would refuse a command that makes no sense, too.
    understood(words, now).unwrap_or(StreamChange::Other(None))
}

fn understood<'a>(words: SentWords<'a>, now: Millis) -> Option<StreamChange<'a>> {
    use StreamChange::{Carry, Expire, Other, Remove, Replace, Spoil, Whole, Write};
    let name = words[0].to_ascii_lowercase();
    let args = &words[1..];
    let edit = |key, reach| StreamChange::Edit { key, commands: vec![words.to_vec()], reach };
    let at = |unit: &[u8], amount| moment(unit, amount, now);
    Some(match (name.as_slice(), args) {
        // Nobody here has subscribed to anything.
        (b"ping" | b"multi" | b"exec" | b"publish" | b"spublish", _) => StreamChange::Nothing,
        (b"replconf", _) => StreamChange::Acknowledge,
        (b"select", [database]) => StreamChange::Select(number(database).unwrap_or(u64::MAX)),

        (b"set", [key, value, options @ ..]) => match written_expiry(options, now) {
            Some(expiry) => Write(vec![(key, value)], expiry),
            None => Spoil(&args[..1]),
        },
        (b"setnx" | b"getset", [_, _]) | (b"mset" | b"msetnx", _) => Write(pairs(args)?, WrittenExpiry::At(0)),
        (b"setex", [key, time, value]) => Write(vec![(key, value)], WrittenExpiry::At(at(b"ex", time)?)),
        (b"psetex", [key, time, value]) => Write(vec![(key, value)], WrittenExpiry::At(at(b"px", time)?)),
        (b"msetex", [count, rest @ ..]) => {
            let (written, options) = rest.split_at_checked(usize::try_from(number(count)?).ok()?.checked_mul(2)?)?;
            Write(pairs(written)?, written_expiry(options, now)?)
        }
        (b"restore" | b"restore-asking", [key, time, payload, options @ ..]) => {
            let unit: &[u8] = if options.iter().any(|word| is(word, "absttl")) { b"pxat" } else { b"px" };
            StreamChange::Restore { key, payload, expires_at: if number(time)? == 0 { 0 } else { at(unit, time)? } }
        }

        (b"expire", [key, time, ..]) => Expire(key, at(b"ex", time)?),
        (b"pexpire", [key, time, ..]) => Expire(key, at(b"px", time)?),
        (b"expireat", [key, time, ..]) => Expire(key, at(b"exat", time)?),
        (b"pexpireat", [key, time, ..]) => Expire(key, at(b"pxat", time)?),
        (b"getex", [key, unit, time]) => Expire(key, at(&unit.to_ascii_lowercase(), time)?),
        (b"getex", [key, option]) if is(option, "persist") => Expire(key, 0),
        (b"persist", [key]) => Expire(key, 0),

        (b"del" | b"unlink", _) => Remove(args),
        (b"getdel" | b"delex" | b"delifeq", [_, ..]) => Remove(&args[..1]),
        (b"flushdb", _) => StreamChange::EmptyDatabase,
        (b"flushall", _) => StreamChange::EmptyAll,

        (b"append", [key, part]) => StreamChange::Append(key, part),
        (b"incr" | b"decr", [key]) | (b"incrby" | b"decrby" | b"incrbyfloat", [key, _]) => edit(key, 0),
        (b"setrange", [key, offset, part]) => edit(key, number(offset)?.saturating_add(part.len() as u64)),
        (b"setbit", [key, offset, _]) => edit(key, number(offset)? / 8 + 1),
        (b"bitfield", [key, operations @ ..]) => fields(key, operations).unwrap_or(Spoil(&args[..1])),
        (b"bitop", [operation, to, from @ ..]) => StreamChange::Combine { operation, to, from },

        (b"rename" | b"renamenx", [from, to]) => Carry { from, to, database: None, is_copy: false },
        (b"move", [key, database, ..]) => {
            Carry { from: key, to: key, database: Some(number(database)?), is_copy: false }
        }
        (b"copy", [from, to, options @ ..]) => {
            let database = match value_of(options, &["db"], &[]) {
                Some(database) => Some(number(database)?),
                None => None,
            };
            Carry { from, to, database, is_copy: true }
        }

        (
            b"sdiffstore" | b"sinterstore" | b"sunionstore" | b"zdiffstore" | b"zinterstore" | b"zunionstore"
            | b"zrangestore" | b"geosearchstore",
            [key, ..],
        ) => Replace(key),
        (b"sort", [_, options @ ..]) => Replace(value_of(options, &["store"], &["by", "get"])?),
        (b"georadius", [_, _, _, _, _, options @ ..]) | (b"georadiusbymember", [_, _, _, _, options @ ..]) => {
            Replace(value_of(options, &["store", "storedist"], &[])?)
        }

        // A HyperLogLog is a string, and even counting changes it. Servers send INCREX as SET.
        (b"pfadd" | b"pfmerge" | b"pfcount" | b"increx", [_, ..]) => Spoil(&args[..1]),
        (b"pfdebug", [_, _, ..]) => Spoil(&args[1..2]),
        // Redis 4 sends a script instead of its effects; 5 and 6 can be told to.
        (b"eval" | b"evalsha" | b"fcall", [_, count, rest @ ..]) => {
            Spoil(rest.get(..usize::try_from(number(count)?).ok()?)?)
        }

        (b"swapdb", [one, other]) => Whole(WholeChange::Swap(number(one)?, number(other)?)),
        (b"trimslots", [_, _, ranges @ ..]) | (b"sflush", ranges) => {
            let ranges = ranges.chunks_exact(2).map(|range| Some(number(range[0])?..=number(range[1])?));
            Whole(WholeChange::DropSlots(ranges.collect::<Option<_>>()?))
        }
        (b"cluster", [what, slot, ..]) if is(what, "flushslot") => {
            Whole(WholeChange::DropSlots(vec![number(slot)?..=number(slot)?]))
        }

        // These remove nothing.
        (
            b"hset" | b"hmset" | b"hsetnx" | b"hincrby" | b"lpush" | b"lpushx" | b"rpush" | b"rpushx" | b"linsert"
            | b"lset" | b"sadd" | b"zadd" | b"zincrby" | b"geoadd" | b"xadd",
            _,
        ) => Other(None),
        _ => Other(args.first().copied()),
    })
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn number(word: &[u8]) -> Option<u64> {
    u64::try_from(parse_i64(word)?).ok()
}

fn pairs<'a>(words: SentWords<'a>) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    words.chunks(2).map(|pair| Some((pair[0], *pair.get(1)?))).collect()
}

/// The moment that an option such as `px` means. Never 0: a replica keeps a key whose time is over until it is told to
/// remove it.
fn moment(unit: &[u8], amount: &[u8], now: Millis) -> Option<Millis> {
    let (millis, since) = match unit {
        b"ex" => (1000, now),
        b"px" => (1, now),
        b"exat" => (1000, 0),
        b"pxat" => (1, 0),
        _ => return None,
    };
    Some(parse_i64(amount)?.saturating_mul(millis).saturating_add_unsigned(since).max(1) as Millis)
}

/// The expiry in the options of `SET` or `MSETEX`. `None` if an option is unknown.
fn written_expiry(options: SentWords<'_>, now: Millis) -> Option<WrittenExpiry> {
    let (mut expiry, mut options) = (WrittenExpiry::At(0), options.iter());
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" | b"xx" | b"get" => {}
            b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne" => _ = options.next()?,
            b"keepttl" => expiry = WrittenExpiry::Kept,
            unit => expiry = WrittenExpiry::At(moment(unit, options.next()?, now)?),
        }
    }
    Some(expiry)
}

/// The word behind the last option with one of these `names`. Any text may follow the options `others`.
fn value_of<'a>(options: SentWords<'a>, names: &[&str], others: &[&str]) -> Option<&'a [u8]> {
    let (mut found, mut options) = (None, options.iter());
    while let Some(option) = options.next() {
        if names.iter().any(|name| is(option, name)) {
            found = options.next().copied();
        } else if others.iter().any(|name| is(option, name)) {
            options.next();
        }
    }
    found
}

/// The writes of a `BITFIELD`, in commands of a length that a node takes.
fn fields<'a>(key: &'a [u8], mut rest: SentWords<'a>) -> Option<StreamChange<'a>> {
    let (mut writes, mut overflow, mut bits) = (Vec::<[&[u8]; 6]>::new(), &b"WRAP"[..], 0);
    loop {
        rest = match rest {
            [] => break,
            [name, mode, rest @ ..] if is(name, "overflow") => {
                overflow = mode;
                rest
            }
            [name, _, _, rest @ ..] if is(name, "get") => rest,
            [name, kind, offset, value, rest @ ..] => {
                let width = number(kind.get(1..)?)?;
                let first = match offset.strip_prefix(b"#") {
                    Some(nth) => number(nth)?.checked_mul(width)?,
                    None => number(offset)?,
                };
                bits = first.checked_add(width)?.max(bits);
                writes.push([b"OVERFLOW", overflow, name, kind, offset, value]);
                rest
            }
            _ => return None,
        };
    }
    let command = |writes: &[[&'a [u8]; 6]]| [&[&b"BITFIELD"[..], key], writes.as_flattened()].concat();
    let commands = writes.chunks(FIELDS_AT_ONCE).map(command).collect();
    Some(StreamChange::Edit { key, commands, reach: bits.div_ceil(8) })
}

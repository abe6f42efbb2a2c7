//! What a command of a replication stream or an append-only file does to its server. Pure.
//!
//! A command on keys says that in its [row](gridkv_engine::command::replay). Nothing is known about one that has no row
//! and is not named here, so the key that it names first counts as changed.
//!
//! Not here: which keys this node has, and what is sent to it (the parent module).

use gridkv_engine::Millis;
use gridkv_engine::command::replay::{SentCommand, StreamChange, WholeChange, number};

/// Translates a command, which has at least its name.
pub(super) fn meaning<'a>(words: &'a [&'a [u8]], now: Millis) -> StreamChange<'a> {
    // A replica would refuse a command that makes no sense, too.
    SentCommand::on_keys(words, now)
        .map_or_else(|| of_server(words), SentCommand::change)
        .unwrap_or(StreamChange::Other(None))
}

fn of_server<'a>(words: &'a [&'a [u8]]) -> Option<StreamChange<'a>> {
    use StreamChange::{Other, Spoil, Whole};
    let (name, args) = (words[0].to_ascii_lowercase(), &words[1..]);
    Some(match (name.as_slice(), args) {
        // Messages of the primary are not passed on.
        (b"ping" | b"multi" | b"exec" | b"publish" | b"spublish", _) => StreamChange::Nothing,
        (b"replconf", _) => StreamChange::Acknowledge,
        (b"select", [database]) => StreamChange::Select(number(database).unwrap_or(u64::MAX)),

        (b"flushdb", _) => StreamChange::EmptyDatabase,
        (b"flushall", _) => StreamChange::EmptyAll,
        // Redis 4 sends a script instead of its effects; 5 and 6 can be told to.
        (b"eval" | b"evalsha" | b"fcall", [_, count, rest @ ..]) => {
            Spoil(rest.get(..usize::try_from(number(count)?).ok()?)?)
        }

        (b"swapdb", [one, other]) => Whole(WholeChange::Swap(number(one)?, number(other)?)),
        (b"trimslots", [_, _, ranges @ ..]) | (b"sflush", ranges) => {
            let ranges = ranges.as_chunks().0.iter().map(|[first, last]| Some(number(first)?..=number(last)?));
            Whole(WholeChange::DropSlots(ranges.collect::<Option<_>>()?))
        }
        (b"cluster", [what, slot, ..]) if what.eq_ignore_ascii_case(b"flushslot") => {
            Whole(WholeChange::DropSlots(vec![number(slot)?..=number(slot)?]))
        }

        (b"function", _) => StreamChange::Libraries(args),
        (b"script" | b"xcfgset" | b"xidmprecord", _) => Other(None),
        _ if name.contains(&b'.') => Other(args.first().copied()),
        (b"lmovem" | b"zmove" | b"zmovemember" | b"himport", [_, _, ..]) => Spoil(&args[..2]),
        _ => Spoil(args.get(..1)?),
    })
}

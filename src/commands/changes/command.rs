//! `CHANGES cursor [BLOCK milliseconds] [BYTES bytes] [STRINGS PATCHED] [PIECES MARKED]`: the feed for Redis clients.
//!
//! ```text
//!   [cursor, "copying" | "behind" | "current", [change, …]]
//!
//!   ["set", database, key, value, unix ms of the expiry or 0]      ["clear", first slot, last slot]
//!   ["remove", database, key, "deleted" | "expired" | "evicted"]   ["reset", first slot, last slot]
//!   ["patch", database, key, offset, bytes, unix ms of the expiry or 0]
//!   ["new" | "edit", database, key, type, version, unix ms of the expiry or 0, [edit, …]]
//! ```
//!
//! With `PIECES MARKED`, a `new` or `edit` ends with "whole" or "partial".

use std::time::Duration;

use gridkv_engine::collection::{CollectionEdit, CollectionKind, ElementShape};
use gridkv_engine::command::Spec;
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::RemovalCause;
use gridkv_net::budget::Reservation;
use gridkv_net::request::{CommandDenial, RefusalContext};

use super::batch::{Change, FeedState, expiry_ms};
use super::{BATCH_BYTES, FeedRead, LEAST_BYTES, read};
use crate::clients::Caller;
use crate::commands::{Answered, LONGEST_WAIT, Refused, integer, word};
use crate::cores::CoreRc;
use crate::data::feed::cursor::ChangeCursor;

const MOST_BYTES: usize = 16 << 20;
const USAGE: &str =
    "ERR syntax error: CHANGES cursor [BLOCK milliseconds] [BYTES bytes] [STRINGS PATCHED] [PIECES MARKED]";

/// Runs the command; `args` is its whole line.
pub(crate) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    let check = || check_rights(core, caller, spec, args);
    check()?;
    let mut reserved = Reservation::default();
    let (asked, marks_pieces) = parse(&args[1..])?;
    let batch = read(core, asked, Some(&mut reserved), check).await?;
    out.array(3);
    out.bulk(batch.cursor.to_string().as_bytes());
    out.bulk(match batch.state {
        FeedState::Copying => b"copying",
        FeedState::Behind => b"behind",
        FeedState::Current => b"current",
    });
    out.array(batch.changes.len());
    for (nth, change) in batch.changes.iter().enumerate() {
        write(change, marks_pieces.then(|| batch.unfinished.binary_search(&nth).is_err()), out);
    }
    Ok(())
}

/// Checks that the caller may read all keys at present, and logs a refusal.
pub(in crate::commands) fn check_rights(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<(), String> {
    let Some(known) = caller.user.as_deref() else { return Ok(()) };
    let state = &mut *core.state.borrow_mut();
    let user = state.users.present(Some(known)).ok_or("NOPERM the user was deleted")?;
    if user.rights.may_read_all(spec, args) {
        return Ok(());
    }
    let denial = user.denial((caller.database, Database::MOST), spec, args);
    let name = spec.name.to_ascii_uppercase();
    let not_all = format!("NOPERM {name} shows every key of every database: the user needs the rule %R~*");
    let denial = denial.unwrap_or_else(|| CommandDenial::of_command(spec, not_all));
    state.deny((&caller.client, caller.database), denial.refusal(&known.name, RefusalContext::Alone));
    Err(denial.text)
}

/// The read, and whether pieces are marked.
fn parse(args: &[&[u8]]) -> Result<(FeedRead, bool), Refused> {
    let cursor = ChangeCursor::parse(args[0])?;
    let mut read = FeedRead { cursor, bytes: BATCH_BYTES, patience: Duration::ZERO, wants_patches: false };
    let mut marks_pieces = false;
    for option in args[1..].chunks(2) {
        match *option {
            [name, ms] if word(name, "block") => {
                let ms = u64::try_from(integer(ms)?).map_err(|_| "ERR timeout is negative")?;
                read.patience = if ms == 0 { LONGEST_WAIT } else { Duration::from_millis(ms).min(LONGEST_WAIT) };
            }
            [name, bytes] if word(name, "bytes") => {
                let bytes = usize::try_from(integer(bytes)?).ok().filter(|it| (LEAST_BYTES..=MOST_BYTES).contains(it));
                read.bytes = bytes.ok_or_else(|| format!("ERR BYTES must be from {LEAST_BYTES} to {MOST_BYTES}"))?;
            }
            [name, form] if word(name, "strings") && word(form, "patched") => read.wants_patches = true,
            [name, form] if word(name, "pieces") && word(form, "marked") => marks_pieces = true,
            _ => return Err(USAGE.into()),
        }
    }
    Ok((read, marks_pieces))
}

fn write_edit(kind: CollectionKind, edit: CollectionEdit<'_>, out: &mut dyn Reply) {
    let mut write = |words: &[&[u8]], numbers: &[u64]| {
        out.array(words.len() + numbers.len());
        words.iter().for_each(|word| out.bulk(word));
        numbers.iter().for_each(|number| out.integer(*number as i64));
    };
    match edit {
        CollectionEdit::Put(it) => match kind.shape() {
            ElementShape::Fields => write(&[b"put", it.name, it.value], &[it.deadline()]),
            ElementShape::Scores => write(&[b"put", it.name, format!("{:?}", it.score()).as_bytes()], &[]),
            ElementShape::SortedFields => write(&[b"put", it.name, it.value], &[]),
            _ => write(&[b"put", it.name], &[]),
        },
        CollectionEdit::Remove(name) => write(&[b"remove", name], &[]),
        CollectionEdit::Insert(rank, item) => write(&[b"insert", item.name], &[rank as u64]),
        CollectionEdit::Cut(rank, count) => write(&[b"cut"], &[rank as u64, count as u64]),
        _ => unreachable!("only types with opaque edits have others"),
    }
}

fn write(change: &Change, is_whole: Option<bool>, out: &mut dyn Reply) {
    let mut begin = |len, kind: &str, number: u16| {
        out.array(len);
        out.bulk(kind.as_bytes());
        out.integer(number.into());
    };
    match change {
        Change::Set { database, key, value, expires_at } => {
            begin(5, "set", (*database).into());
            out.bulk(key);
            out.bulk(value);
            out.integer(expiry_ms(*expires_at) as i64);
        }
        Change::Patch { database, key, offset, bytes, expires_at } => {
            begin(6, "patch", (*database).into());
            out.bulk(key);
            out.integer((*offset).into());
            out.bulk(bytes);
            out.integer(expiry_ms(*expires_at) as i64);
        }
        Change::Edit { database, key, replaces, version, edits, expires_at } => {
            begin(7 + usize::from(is_whole.is_some()), if *replaces { "new" } else { "edit" }, (*database).into());
            out.bulk(key);
            out.bulk(edits.kind().name().as_bytes());
            // As text: some clients round such numbers.
            out.bulk(format!("{version:020}").as_bytes());
            out.integer(expiry_ms(*expires_at) as i64);
            if edits.are_opaque() {
                out.array(1);
                let words = edits.json_text().map_or(vec![&b"opaque"[..]], |text| vec![b"json", text]);
                out.array(words.len());
                words.into_iter().for_each(|word| out.bulk(word));
            } else {
                out.array(edits.iter().count());
            }
            edits.iter().for_each(|edit| write_edit(edits.kind(), edit, out));
            is_whole.into_iter().for_each(|is_whole| out.bulk(if is_whole { b"whole" } else { b"partial" }));
        }
        Change::Remove { database, key, cause } => {
            begin(4, "remove", (*database).into());
            out.bulk(key);
            out.bulk(match cause {
                RemovalCause::Expired => b"expired",
                RemovalCause::Evicted => b"evicted",
                _ => b"deleted",
            });
        }
        Change::Clear { slots } | Change::Reset { slots } => {
            begin(3, if matches!(change, Change::Clear { .. }) { "clear" } else { "reset" }, *slots.start());
            out.integer((*slots.end()).into());
        }
    }
}

//! The commands of streams, and what they share: IDs in arguments, refusals, and edits that may be long.
//!
//! Not here: how a stream is stored ([`crate::stream`]), and waiting for entries.

mod claim;
mod groups;
mod inspect;
mod read;
mod references;
mod replies;
mod rows;
#[cfg(test)]
mod tests;
mod write;

use std::ops::Range;

use crate::collection::{CollectionDraft, CollectionKind::Stream};
use crate::command::elements::integer;
use crate::command::failure::CommandFailure::{self, Message, Text};
use crate::command::failure::CommandResult;
use crate::command::long::{self, ReplyParts, SHORT_WORK, STEP};
use crate::command::{CommandContext, one_line};
use crate::database::Database;
use crate::store::Growth;
use crate::stream::{ConsumerGroup, EntryId, StreamView};
use crate::work::without_pause;

pub(super) use claim::{xack, xautoclaim, xclaim};
pub(super) use groups::{create, create_consumer, delete_consumer, destroy, set_id};
pub(super) use inspect::{info_consumers, info_groups, info_stream, xpending};
pub use read::IN_XREADGROUP;
pub(crate) use read::MARK_OPTION;
pub(crate) use read::{StreamsRequest, has_claimable, reads_few, xlen, xrange, xread, xreadgroup, xrevrange};
pub(super) use references::{xackdel, xdelex};
pub(crate) use rows::{DESCRIPTION, ROWS};
pub(super) use write::{plain_trim, trims_quickly, xadd, xdel, xsetid, xtrim};

const INVALID_ID: CommandFailure = Text("ERR Invalid stream ID specified as stream command argument");
const NEW_CONSUMER: &[&str] = &["xgroup-createconsumer"];
const NO_KEY: CommandFailure = Text("ERR no such key");

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

fn not_negative(arg: &[u8], otherwise: &'static str) -> Result<u64, CommandFailure> {
    u64::try_from(integer(arg)?).map_err(|_| Text(otherwise))
}

fn id_part(text: &[u8]) -> Result<u64, CommandFailure> {
    str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).ok_or(INVALID_ID)
}

/// An ID, which has this sequence number if it names none.
fn id_or(arg: &[u8], sequence: u64) -> Result<EntryId, CommandFailure> {
    match arg.iter().position(|byte| *byte == b'-') {
        _ if arg.len() > 127 => Err(INVALID_ID),
        Some(dash) => Ok(EntryId::new(id_part(&arg[..dash])?, id_part(&arg[dash + 1..])?)),
        None => Ok(EntryId::new(id_part(arg)?, sequence)),
    }
}

pub(crate) fn parse_id(arg: &[u8]) -> Result<EntryId, CommandFailure> {
    id_or(arg, 0)
}

fn id_or_edge(arg: &[u8], sequence: u64) -> Result<EntryId, CommandFailure> {
    match arg {
        b"-" => Ok(EntryId::ZERO),
        b"+" => Ok(EntryId::MAX),
        _ => id_or(arg, sequence),
    }
}

async fn parse_ids<'a>(args: impl Iterator<Item = [&'a [u8]; 1]>) -> Result<Vec<EntryId>, CommandFailure> {
    let (mut ids, mut meter) = (Vec::with_capacity(args.size_hint().0), long::WorkMeter::default());
    for [arg] in args {
        ids.push(parse_id(arg)?);
        meter.tick().await;
    }
    Ok(ids)
}

fn range_start(arg: &[u8]) -> Result<EntryId, CommandFailure> {
    let [b'(', id @ ..] = arg else { return id_or_edge(arg, 0) };
    parse_id(id)?.next().ok_or(Text("ERR invalid start ID for the interval"))
}

fn range_end(arg: &[u8]) -> Result<EntryId, CommandFailure> {
    let [b'(', id @ ..] = arg else { return id_or_edge(arg, u64::MAX) };
    id_or(id, u64::MAX)?.0.checked_sub(1).map(EntryId).ok_or(Text("ERR invalid end ID for the interval"))
}

/// A count of which zero means all.
fn count_or_all(count: i64) -> usize {
    if count > 0 { count as usize } else { usize::MAX }
}

fn first(ranks: Range<usize>, count: usize) -> Range<usize> {
    ranks.start..ranks.start + ranks.len().min(count)
}

/// An argument in an error.
fn shown(arg: &[u8]) -> String {
    one_line(&arg[..arg.len().min(1024)])
}

/// The group of a stream that may be missing. `place` ends the refusal.
fn find_group<'a>(
    stream: Option<StreamView<'a>>,
    [key, group]: [&[u8]; 2],
    place: &str,
) -> Result<(StreamView<'a>, ConsumerGroup), CommandFailure> {
    stream.and_then(|stream| Some((stream, stream.group(group)?))).ok_or_else(|| {
        let (key, group) = (shown(Database::of(key).1), shown(group));
        Message(format!("NOGROUP No such key '{key}' or consumer group '{group}'{place}"))
    })
}

/// The group that a subcommand names.
fn named_group(stream: StreamView<'_>, args: &[&[u8]]) -> Result<ConsumerGroup, CommandFailure> {
    stream.group(args[3]).ok_or_else(|| {
        let (key, group) = (shown(Database::of(args[2]).1), shown(args[3]));
        Message(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
    })
}

fn subcommand_syntax(args: &[&[u8]]) -> CommandFailure {
    let (container, name) = (shown(args[0]).to_ascii_uppercase(), shown(args[1]));
    Message(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."))
}

/// A consumer that exists may work when memory is full, so that it can empty the stream.
fn growth_for(stream: StreamView<'_>, group: ConsumerGroup, consumer: &[u8]) -> Growth {
    if group.consumer(stream, consumer).is_some() { Growth::NONE } else { Growth::of(&[consumer; 2]) }
}

/// Runs a command's body, and announces these events if it has removed entries.
#[inline]
fn with_removal<'a>(
    ctx: &mut CommandContext<'a>,
    events: &[&'static str],
    body: impl FnOnce(&mut CommandContext<'a>) -> CommandResult,
) -> CommandResult {
    let removed = |ctx: &mut CommandContext<'_>| {
        let hash = ctx.store.locate(ctx.args[1]);
        let found = ctx.store.entries_mut().raw_collection(hash, ctx.args[1]);
        found.filter(|(view, _)| view.kind() == Stream).map_or(0, |(view, _)| StreamView(view).header().removed)
    };
    let before = ctx.store.observers().notes_events().then(|| removed(ctx));
    body(ctx)?;
    if before.is_some_and(|before| removed(ctx) != before) {
        ctx.notify(ctx.args[1], events);
    }
    Ok(())
}

/// An edit of any number of pending entries.
trait GroupEdit: Send + Sized + 'static {
    fn apply(self, draft: &mut CollectionDraft) -> impl Future<Output = ReplyParts> + Send;

    /// Edits a stream in place, without a pause.
    fn apply_now(self, ctx: &mut CommandContext<'_>, key: &[u8], growth: Growth) -> Result<ReplyParts, CommandFailure> {
        let mut writer = ctx.store.write_collection(key, Stream, growth, ctx.now)?;
        if writer.view().is_empty() {
            return Err(NO_KEY);
        }
        Ok(without_pause(self.apply(&mut writer)))
    }

    /// Ends a command with the edit, which concerns about so many entries.
    fn finish(
        self,
        ctx: &mut CommandContext<'_>,
        key: &[u8],
        growth: Growth,
        entries: usize,
    ) -> Result<(), CommandFailure> {
        if growth != Growth::NONE {
            ctx.notify(key, NEW_CONSUMER);
        }
        let Some(room) = (entries > SHORT_WORK).then(|| ctx.store.room_for_edits(key, entries / STEP)).flatten() else {
            return self.apply_now(ctx, key, growth).map(|parts| long::reply_parts(ctx.out, entries, parts));
        };
        let mut draft = ctx.store.draft_of(key, Stream, ctx.now)?.ok_or(NO_KEY)?;
        long::compute_and_store(ctx, entries, key, async move {
            let parts = self.apply(&mut draft).await;
            Ok((draft, long::keeping(room, parts)))
        })
    }
}

//! `XGROUP`: making and removing groups and consumers.

use super::{GroupEdit, id_or_edge, integer, is, named_group, parse_id, subcommand_syntax};
use crate::collection::{CollectionDraft, CollectionKind::Stream};
use crate::command::CommandContext;
use crate::command::failure::{
    CommandFailure::{self, Text},
    CommandResult,
};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::store::Growth;
use crate::stream::{ConsumerGroup, EntryId, StreamView};

const NO_STREAM: CommandFailure = Text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

fn existing(draft: &CollectionDraft) -> Result<StreamView<'_>, CommandFailure> {
    if draft.view().is_empty() { Err(NO_STREAM) } else { Ok(StreamView(draft.view())) }
}

/// `MKSTREAM` and `ENTRIESREAD`.
fn options(args: &[&[u8]], creates: bool) -> Result<(bool, Option<u64>), CommandFailure> {
    let (mut makes_stream, mut entries_read, mut rest) = (false, None, args[5..].iter());
    while let Some(word) = rest.next() {
        if creates && is(word, "mkstream") {
            makes_stream = true;
            continue;
        }
        match integer(rest.next().filter(|_| is(word, "entriesread")).ok_or_else(|| subcommand_syntax(args))?)? {
            ..-1 => return Err(Text("ERR value for ENTRIESREAD must be positive or -1")),
            count => entries_read = u64::try_from(count).ok(),
        }
    }
    if args.len() > 8 { Err(subcommand_syntax(args)) } else { Ok((makes_stream, entries_read)) }
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]`
pub(crate) fn create(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (args, (makes_stream, entries_read)) = (ctx.args, options(ctx.args, true)?);
    let mut writer = ctx.store.write_collection(args[2], Stream, Growth::of(&args[3..]), ctx.now)?;
    let stream = if makes_stream { StreamView(writer.view()) } else { existing(&writer)? };
    let last = if args[4] == b"$" { stream.header().last } else { parse_id(args[4])? };
    if stream.group(args[3]).is_some() {
        return Err(Text("BUSYGROUP Consumer Group name already exists"));
    }
    ConsumerGroup::create(&mut writer, args[3], last, entries_read);
    ctx.out.ok();
    Ok(())
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD count]`
pub(crate) fn set_id(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (args, (_, entries_read)) = (ctx.args, options(ctx.args, false)?);
    let mut writer = ctx.store.write_collection(args[2], Stream, Growth::NONE, ctx.now)?;
    let stream = existing(&writer)?;
    let mut group = named_group(stream, args)?;
    group.last = if args[4] == b"$" { stream.header().last } else { id_or_edge(args[4], 0)? };
    group.entries_read = entries_read;
    group.store(&mut writer, args[3]);
    ctx.out.ok();
    Ok(())
}

/// `XGROUP DESTROY key group`
pub(crate) fn destroy(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut writer = ctx.store.write_collection(ctx.args[2], Stream, Growth::NONE, ctx.now)?;
    let group = existing(&writer)?.group(ctx.args[3]);
    if let Some(group) = group {
        group.destroy(&mut writer, ctx.args[3]);
    }
    ctx.out.integer(group.is_some().into());
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(crate) fn create_consumer(ctx: &mut CommandContext<'_>) -> CommandResult {
    let name = ctx.args[4];
    let mut writer = ctx.store.write_collection(ctx.args[2], Stream, Growth::of(&[name; 2]), ctx.now)?;
    let stream = existing(&writer)?;
    let group = named_group(stream, ctx.args)?;
    let is_new = group.consumer(stream, name).is_none();
    if is_new {
        let consumer = group.greet(&mut writer, name, ctx.now);
        group.store_consumer(&mut writer, name, consumer);
    }
    ctx.out.integer(is_new.into());
    Ok(())
}

struct ConsumerRemoval {
    group: ConsumerGroup,
    name: Vec<u8>,
    number: u64,
}

impl GroupEdit for ConsumerRemoval {
    async fn apply(self, draft: &mut CollectionDraft) -> ReplyParts {
        let (ConsumerRemoval { group, name, number }, mut meter) = (self, WorkMeter::default());
        let owned = group.pending_in(StreamView(draft.view()), Some(number), EntryId::ALL);
        for done in 0..owned.len() {
            // The group's list lies before the consumer's, and shrinks too.
            let id = group.pending_at(StreamView(draft.view()), owned.start.saturating_sub(done)).id;
            group.acknowledge(draft, id);
            meter.tick().await;
        }
        group.remove_consumer(draft, &name, number);
        long::integer(owned.len() as i64)
    }
}

/// `XGROUP DELCONSUMER key group consumer`
pub(crate) fn delete_consumer(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, name) = (ctx.args[2], ctx.args[4]);
    let stream = ctx.store.collection(key, Stream, ctx.now)?.map(StreamView).ok_or(NO_STREAM)?;
    let group = named_group(stream, ctx.args)?;
    let Some(consumer) = group.consumer(stream, name) else {
        ctx.out.integer(0);
        return Ok(());
    };
    let pending = group.pending_in(stream, Some(consumer.number), EntryId::ALL).len();
    ConsumerRemoval { group, name: name.to_vec(), number: consumer.number }.finish(ctx, key, Growth::NONE, pending)
}

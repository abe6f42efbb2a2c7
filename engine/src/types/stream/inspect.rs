//! Looking at streams and groups: `XPENDING` and `XINFO`.

use super::replies::{ReplyStream, chain, once, write_entry};
use super::{
    NO_KEY, count_or_all, find_group, first, integer, is, named_group, range_end, range_start, subcommand_syntax,
};
use crate::collection::{CollectionKind::Stream, Element};
use crate::command::CommandContext;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::reply::Reply;
use crate::stream::{BLOCK_ENTRIES, ConsumerGroup, EntryId, StreamConsumer, StreamCounters, StreamView};

/// Writes the key of a map's next pair.
fn key<'a>(out: &'a mut dyn Reply, name: &str) -> &'a mut dyn Reply {
    out.bulk(name.as_bytes());
    out
}

fn pending_count(stream: StreamView<'_>, group: ConsumerGroup, consumer: Option<u64>) -> i64 {
    group.pending_in(stream, consumer, EntryId::ALL).len() as i64
}

/// `XPENDING key group [[IDLE min-idle] start end count [consumer]]`
pub(crate) fn xpending(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (args, now) = (ctx.args, ctx.now);
    let (min_idle, rest) = match args.len() {
        3 => return pending_summary(ctx),
        6..=9 if is(args[3], "idle") => (integer(args[4])?, &args[5..]),
        6..=9 => (0, &args[3..]),
        _ => return Err(CommandFailure::SYNTAX),
    };
    let [start, end, count, consumer @ ..] = rest else { return Err(CommandFailure::SYNTAX) };
    let (count, ids) = (integer(count)?.max(0) as usize, range_start(start)?..=range_end(end)?);
    let (stream, group) =
        find_group(ctx.store.collection(args[1], Stream, ctx.now)?.map(StreamView), [args[1], args[2]], "")?;
    let ranks = match consumer.first().map(|name| group.consumer(stream, name)) {
        Some(None) => 0..0,
        consumer => group.pending_in(stream, consumer.flatten().map(|consumer| consumer.number), ids),
    };
    let (frozen, mut ranks) = (ReplyStream::of(stream), if min_idle > 0 { ranks } else { first(ranks, count) });
    long::compute(ctx, ranks.len(), async move {
        let (mut chosen, mut meter) = (Vec::new(), WorkMeter::default());
        while let Some(rank) = ranks.next().filter(|_| chosen.len() < count) {
            if now.saturating_sub(group.pending_at(frozen.view(), rank).delivered_at) as i64 >= min_idle {
                chosen.push(rank);
            }
            meter.tick().await;
        }
        Ok(frozen.list(chosen.into_iter(), move |out, stream, element| {
            let entry = group.pending_of(stream, element);
            out.array(4);
            out.bulk(&entry.id.text());
            out.bulk(group.consumer_name(stream, entry.consumer));
            out.integer(now.saturating_sub(entry.delivered_at) as i64);
            out.integer(entry.deliveries as i64);
        }))
    })
}

fn pending_summary(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (stream, group) = find_group(
        ctx.store.collection(ctx.args[1], Stream, ctx.now)?.map(StreamView),
        [ctx.args[1], ctx.args[2]],
        "",
    )?;
    let (pending, consumers) = (group.pending_in(stream, None, EntryId::ALL), group.consumers(stream));
    if pending.is_empty() {
        ctx.out.array(4);
        ctx.out.integer(0);
        (0..2).for_each(|_| ctx.out.null());
        ctx.out.null_array();
        return Ok(());
    }
    let edges = [pending.start, pending.end - 1].map(|rank| group.pending_at(stream, rank).id);
    let header = once(move |out| {
        out.array(4);
        out.integer(pending.len() as i64);
        edges.iter().for_each(|id| out.bulk(&id.text()));
    });
    let frozen = ReplyStream::of(stream);
    long::compute(ctx, consumers.len(), async move {
        let (mut owners, mut meter) = (Vec::new(), WorkMeter::default());
        for (rank, element) in consumers.clone().zip(frozen.view().0.range(consumers)) {
            if pending_count(frozen.view(), group, Some(StreamConsumer::of(element).1.number)) > 0 {
                owners.push(rank);
            }
            meter.tick().await;
        }
        let owners = frozen.list(owners.into_iter(), move |out, stream, element| {
            let (name, consumer) = StreamConsumer::of(element);
            out.array(2);
            out.bulk(name);
            out.bulk(itoa::Buffer::new().format(pending_count(stream, group, Some(consumer.number))).as_bytes());
        });
        Ok(chain([header, owners]))
    })
}

/// `XINFO CONSUMERS key group`
pub(crate) fn info_consumers(ctx: &mut CommandContext<'_>) -> CommandResult {
    let stream = ctx.store.collection(ctx.args[2], Stream, ctx.now)?.map(StreamView).ok_or(NO_KEY)?;
    let (group, now) = (named_group(stream, ctx.args)?, ctx.now);
    let consumers = group.consumers(stream);
    let parts = ReplyStream::of(stream).list(consumers.clone(), move |out, stream, element| {
        let (name, consumer) = StreamConsumer::of(element);
        out.map(4);
        key(out, "name").bulk(name);
        key(out, "pending").integer(pending_count(stream, group, Some(consumer.number)));
        key(out, "idle").integer(now.saturating_sub(consumer.seen_at) as i64);
        key(out, "inactive").integer(consumer.active_at.map_or(-1, |time| now.saturating_sub(time) as i64));
    });
    long::reply_parts(ctx.out, consumers.len(), parts);
    Ok(())
}

fn write_progress(out: &mut dyn Reply, counters: &StreamCounters, group: ConsumerGroup) {
    key(out, "last-delivered-id").bulk(&group.last.text());
    for (name, number) in [("entries-read", group.entries_read.map(|read| read as i64)), ("lag", counters.lag(&group))]
    {
        match number {
            Some(number) => key(out, name).integer(number),
            None => key(out, name).null(),
        }
    }
}

/// `XINFO GROUPS key`
pub(crate) fn info_groups(ctx: &mut CommandContext<'_>) -> CommandResult {
    let stream = ctx.store.collection(ctx.args[2], Stream, ctx.now)?.map(StreamView).ok_or(NO_KEY)?;
    let (counters, groups) = (stream.counters(), stream.groups());
    let parts = ReplyStream::of(stream).list(groups.clone(), move |out, stream, element| {
        let (name, group) = ConsumerGroup::of(element);
        out.map(6);
        key(out, "name").bulk(name);
        key(out, "consumers").integer(group.consumers(stream).len() as i64);
        key(out, "pending").integer(pending_count(stream, group, None));
        write_progress(out, &counters, group);
    });
    long::reply_parts(ctx.out, groups.len(), parts);
    Ok(())
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(crate) fn info_stream(ctx: &mut CommandContext<'_>) -> CommandResult {
    let stream = ctx.store.collection(ctx.args[2], Stream, ctx.now)?.map(StreamView).ok_or(NO_KEY)?;
    let full = match ctx.args[3..] {
        [] => None,
        [full] if is(full, "full") => Some(-1),
        [full, word, count] if is(full, "full") && is(word, "count") => Some(integer(count)?),
        _ => return Err(subcommand_syntax(ctx.args)),
    };
    let (out, counters, entries) = (&mut *ctx.out, stream.counters(), stream.entries());
    let blocks = entries.len().div_ceil(BLOCK_ENTRIES) as i64;
    out.map(if full.is_some() { 9 } else { 10 });
    key(out, "length").integer(counters.len as i64);
    key(out, "radix-tree-keys").integer(blocks);
    key(out, "radix-tree-nodes").integer(blocks + 1);
    key(out, "last-generated-id").bulk(&counters.last.text());
    key(out, "max-deleted-entry-id").bulk(&counters.max_deleted.text());
    key(out, "entries-added").integer(counters.added as i64);
    key(out, "recorded-first-entry-id").bulk(&counters.first.text());
    if let Some(count) = full.map(|count| if count < 0 { 10 } else { count_or_all(count) }) {
        let (frozen, entries) = (ReplyStream::of(stream), first(entries, count));
        let groups = frozen.nested(stream.groups(), move |frozen, group| full_group(frozen, group, count));
        let parts = [frozen.entries(entries.clone(), false), once(|out| out.bulk(b"groups")), groups];
        long::reply_parts(key(out, "entries"), entries.end, chain(parts));
        return Ok(());
    }
    key(out, "groups").integer(stream.groups().len() as i64);
    let mut entries = stream.0.range(entries);
    for (name, entry) in [("first-entry", entries.clone().next()), ("last-entry", entries.next_back())] {
        match entry {
            Some(entry) => write_entry(key(out, name), &stream.schemas(), entry),
            None => key(out, name).null(),
        }
    }
    Ok(())
}

fn full_group(frozen: &ReplyStream, element: Element<'_>, count: usize) -> ReplyParts {
    let (name, group) = ConsumerGroup::of(element);
    let (name, counters) = (name.to_vec(), frozen.view().counters());
    let header = once(move |out| {
        out.map(7);
        key(out, "name").bulk(&name);
        write_progress(out, &counters, group);
    });
    let consumers = frozen.nested(group.consumers(frozen.view()), move |frozen, element| {
        let (name, consumer) = StreamConsumer::of(element);
        let name = name.to_vec();
        let header = once(move |out| {
            out.map(5);
            key(out, "name").bulk(&name);
            key(out, "seen-time").integer(consumer.seen_at as i64);
            key(out, "active-time").integer(consumer.active_at.map_or(-1, |time| time as i64));
        });
        chain([header, full_pending(frozen, group, Some(consumer.number), count)])
    });
    chain([header, full_pending(frozen, group, None, count), once(|out| out.bulk(b"consumers")), consumers])
}

fn full_pending(frozen: &ReplyStream, group: ConsumerGroup, consumer: Option<u64>, count: usize) -> ReplyParts {
    let ranks = group.pending_in(frozen.view(), consumer, EntryId::ALL);
    let list = frozen.list(first(ranks.clone(), count), move |out, stream, element| {
        let entry = group.pending_of(stream, element);
        out.array(if consumer.is_some() { 3 } else { 4 });
        out.bulk(&entry.id.text());
        if consumer.is_none() {
            out.bulk(group.consumer_name(stream, entry.consumer));
        }
        out.integer(entry.delivered_at as i64);
        out.integer(entry.deliveries as i64);
    });
    let header = once(move |out| {
        key(out, "pel-count").integer(ranks.len() as i64);
        out.bulk(b"pending");
    });
    chain([header, list])
}

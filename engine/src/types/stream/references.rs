//! Removing entries with regard to the groups that still need them: `XDELEX`, `XACKDEL`, and the same options of `XADD`
//! and `XTRIM`.
//!
//! A group *refers* to an entry that it has not delivered yet, or that is pending there.

use std::ops::Range;

use super::{is, parse_ids, with_removal};
use crate::collection::{CollectionDraft, CollectionKind::Stream};
use crate::command::CommandContext;
use crate::command::failure::CommandFailure::{self, Text};
use crate::command::failure::CommandResult;
use crate::command::items::{CopiedArguments, ItemsWrite, array_parts};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::command::number::parse_i64;
use crate::store::Growth;
use crate::stream::{BLOCK_ENTRIES, ConsumerGroup, EntryId, StreamView};

/// The replies for one ID.
const MISSING: i8 = -1;
const DELETED: i8 = 1;
const STILL_NEEDED: i8 = 2;

/// What the removal of an entry does about the groups that refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReferencePolicy {
    /// `KEEPREF`: it stays pending there.
    Keep,
    /// `DELREF`: it is pending nowhere afterwards.
    Delete,
    /// `ACKED`: it is not removed.
    Respect,
}

impl ReferencePolicy {
    pub(super) fn of(word: &[u8]) -> Option<ReferencePolicy> {
        [Self::Keep, Self::Delete, Self::Respect].into_iter().find(|policy| is(word, policy.name()))
    }

    fn name(self) -> &'static str {
        ["keepref", "delref", "acked"][self as usize]
    }
}

fn groups_of(stream: StreamView<'_>) -> Vec<ConsumerGroup> {
    stream.0.range(stream.groups()).map(|element| ConsumerGroup::of(element).1).collect()
}

fn is_needed(stream: StreamView<'_>, groups: &[ConsumerGroup], id: EntryId) -> bool {
    groups.iter().any(|group| id > group.last || group.pending(stream, id).is_some())
}

/// Removes up to `most` of the first `among` entries, by a policy other than `KEEPREF`, and returns their number. It
/// begins no block that could take it beyond `limit`. The first block has lost `trimmed` entries.
pub(super) async fn trim(
    draft: &mut CollectionDraft,
    policy: ReferencePolicy,
    (among, most): (usize, usize),
    (limit, trimmed): (usize, usize),
) -> usize {
    let stream = StreamView(draft.view());
    let (groups, entries) = (groups_of(stream), stream.entries());
    // To double a long list would copy all of it in one step. Each pending entry is an element of the stream.
    let most_pending = if policy == ReferencePolicy::Delete { most.saturating_mul(groups.len()) } else { 0 };
    let mut pending = Vec::with_capacity(most_pending.min(stream.0.len() - entries.len()));
    let (mut runs, mut count) = (Vec::<Range<usize>>::new(), 0);
    let mut meter = WorkMeter::default();
    for (rank, entry) in (entries.start..).zip(stream.0.range(entries.start..entries.start + among)) {
        meter.tick().await;
        let (id, in_block) = (EntryId::of(entry), (trimmed + rank - entries.start) % BLOCK_ENTRIES);
        let block = (BLOCK_ENTRIES - in_block).min(entries.end - rank);
        if count == most || (in_block == 0 || rank == entries.start) && count + block > limit {
            break;
        }
        match policy {
            ReferencePolicy::Respect if groups.iter().any(|group| id > group.last) => break,
            ReferencePolicy::Respect if is_needed(stream, &groups, id) => continue,
            ReferencePolicy::Delete => {
                pending.extend(groups.iter().filter(|group| group.pending(stream, id).is_some()).map(|it| (*it, id)));
            }
            _ => {}
        }
        count += 1;
        match runs.last_mut().filter(|run| run.end == rank) {
            Some(run) => run.end += 1,
            None => runs.push(rank..rank + 1),
        }
    }
    for run in runs.into_iter().rev() {
        draft.cut(run);
        meter.tick().await;
    }
    for (group, id) in pending {
        group.acknowledge(draft, id);
        meter.tick().await;
    }
    count
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS count id [id ...]`
pub(crate) fn xdelex(ctx: &mut CommandContext<'_>) -> CommandResult {
    with_removal(ctx, &["xdel"], |ctx| delete_each(ctx, None, 2))
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS count id [id ...]`
pub(crate) fn xackdel(ctx: &mut CommandContext<'_>) -> CommandResult {
    with_removal(ctx, &["xdel"], |ctx| delete_each(ctx, Some(ctx.args[2]), 3))
}

/// The policy and the IDs, in any order.
fn options<'a>(mut args: &'a [&'a [u8]]) -> Result<(ReferencePolicy, &'a [&'a [u8]]), CommandFailure> {
    let (mut policy, mut ids) = (None, None);
    while let Some(&word) = args.split_off_first() {
        match (ReferencePolicy::of(word), args) {
            (Some(given), _) if policy.is_none() => policy = Some(given),
            (None, [count, rest @ ..]) if is(word, "ids") => {
                let count = parse_i64(count).filter(|count| *count > 0);
                let count = count.ok_or(Text("ERR Number of IDs must be a positive integer"))?;
                let too_few = Text("ERR The `numids` parameter must match the number of arguments");
                let (given, rest) = rest.split_at_checked(count as usize).ok_or(too_few)?;
                (ids, args) = (Some(given), rest);
            }
            _ => return Err(CommandFailure::SYNTAX),
        }
    }
    Ok((policy.unwrap_or(ReferencePolicy::Keep), ids.ok_or(CommandFailure::SYNTAX)?))
}

fn delete_each(ctx: &mut CommandContext<'_>, group: Option<&[u8]>, first_option: usize) -> Result<(), CommandFailure> {
    let (key, args) = (ctx.args[1], ctx.args);
    let (policy, ids) = match options(&args[first_option..]) {
        Ok(given) => given,
        // A key of another type is the first error.
        Err(failure) => {
            return ctx.store.collection(key, Stream, ctx.now).map(drop).map_err(Into::into).and(Err(failure));
        }
    };
    let work = |mut stream: CollectionDraft, copy: CopiedArguments| {
        let group = group.map(<[u8]>::to_vec);
        async move {
            let reply = delete(&mut stream, group.as_deref(), policy, copy.items()).await?;
            Ok((stream, reply))
        }
    };
    if let Some(done) = (ItemsWrite { kind: Stream, args: ids, grows: false }).ahead(ctx, work) {
        return done;
    }
    let mut writer = ctx.store.write_collection(key, Stream, Growth::NONE, ctx.now)?;
    let reply = long::without_pause(delete(&mut writer, group, policy, ids.iter().map(|id| [*id])))?;
    drop(writer);
    long::reply_parts(ctx.out, ids.len(), reply);
    Ok(())
}

/// Removes entries if all their IDs are well formed. With a group, only those that it acknowledges now.
async fn delete<'a>(
    draft: &mut CollectionDraft,
    group: Option<&[u8]>,
    policy: ReferencePolicy,
    ids: impl Iterator<Item = [&'a [u8]; 1]>,
) -> Result<ReplyParts, CommandFailure> {
    let stream = StreamView(draft.view());
    let acknowledging = group.map(|name| stream.group(name));
    if stream.0.is_empty() || matches!(acknowledging, Some(None)) {
        return Ok(reply(vec![MISSING; ids.count()]));
    }
    let (acknowledging, groups, mut header) = (acknowledging.flatten(), groups_of(stream), stream.header());
    let (mut results, mut meter, removed_before) = (Vec::new(), WorkMeter::default(), header.removed);
    for id in parse_ids(ids).await? {
        meter.tick().await;
        if acknowledging.is_some_and(|group| !group.acknowledge(draft, id)) {
            results.push(MISSING);
            continue;
        }
        if policy == ReferencePolicy::Respect && is_needed(StreamView(draft.view()), &groups, id) {
            results.push(STILL_NEEDED);
            continue;
        }
        groups.iter().filter(|_| policy == ReferencePolicy::Delete).for_each(|group| _ = group.acknowledge(draft, id));
        let was_there = draft.remove(&id.name());
        if was_there {
            (header.max_deleted, header.removed) = (header.max_deleted.max(id), header.removed.wrapping_add(1));
        }
        results.push(if was_there || acknowledging.is_some() { DELETED } else { MISSING });
    }
    if header.removed != removed_before {
        header.store(draft);
    }
    Ok(reply(results))
}

fn reply(results: Vec<i8>) -> ReplyParts {
    array_parts(results.len(), move |nth, out| {
        out.integer(results[nth].into());
        0
    })
}

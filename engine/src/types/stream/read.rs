//! Reading entries: by range, after an ID, and as a consumer of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::replies::{ReplyStream, chain, once};
use super::{
    GroupEdit, count_or_all, find_group, first, growth_for, integer, is, parse_id, range_end, range_start, shown,
};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionKind::Stream};
use crate::command::failure::{
    CommandFailure::{self, Message, Text},
    CommandResult,
};
use crate::command::items::{MOST_REPEATED, TOO_REPEATED};
use crate::command::long::{self, ReplyParts, SHORT_WORK, STEP, WorkMeter};
use crate::command::number::parse_i64;
use crate::command::{CommandContext, ahead};
use crate::database::Database;
use crate::store::{StoreError, observers::arrivals::ArrivedEntry};
use crate::stream::{ConsumerGroup, EntryId, PendingEntry, StreamView};

/// The first option in the attempts of a reader that waits at streams.
pub(crate) const MARK_OPTION: &[u8] = b"\0mark";
/// The end of the error of `XREADGROUP` for a missing group.
pub const IN_XREADGROUP: &str = " in XREADGROUP with GROUP option";

/// Of one `XREADGROUP`, whose reply holds a frozen view of each.
const MOST_STREAMS: usize = 4096;

/// `XLEN key`
pub(crate) fn xlen(ctx: &mut CommandContext<'_>) -> CommandResult {
    let stream = ctx.store.collection(ctx.args[1], Stream, ctx.now)?.map(StreamView);
    ctx.out.integer(stream.map_or(0, |stream| stream.entries().len() as i64));
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
pub(crate) fn xrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    range(ctx, [ctx.args[2], ctx.args[3]], false)
}

/// `XREVRANGE key end start [COUNT count]`
pub(crate) fn xrevrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    range(ctx, [ctx.args[3], ctx.args[2]], true)
}

fn range(ctx: &mut CommandContext<'_>, [start, end]: [&[u8]; 2], is_reversed: bool) -> CommandResult {
    let (ids, mut count) = (range_start(start)?..=range_end(end)?, usize::MAX);
    for option in ctx.args[4..].chunks(2) {
        match option {
            [word, number] if is(word, "count") => count = integer(number)?.max(0) as usize,
            _ => return Err(CommandFailure::SYNTAX),
        }
    }
    match ctx.store.collection(ctx.args[1], Stream, ctx.now)?.map(StreamView) {
        None => ctx.out.array(0),
        Some(_) if count == 0 => ctx.out.null_array(),
        Some(stream) => {
            let all = stream.entries_in(ids);
            let ranks = if is_reversed { all.end - all.len().min(count)..all.end } else { first(all, count) };
            long::reply_parts(ctx.out, ranks.len(), ReplyStream::of(stream).entries(ranks, is_reversed));
        }
    }
    Ok(())
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Debug, Default)]
pub(crate) struct StreamsRequest<'a> {
    count: i64,
    pub(crate) block: Option<Millis>,
    /// Set in the attempts of a reader that waits: its mark for [arrivals](crate::store::observers::arrivals), or 0.
    mark: Option<u64>,
    skips_pending: bool,
    /// With `CLAIM`: for how long a pending entry must have been idle.
    pub(crate) min_idle: Option<Millis>,
    /// The group and the consumer.
    pub(crate) reader: Option<[&'a [u8]; 2]>,
    pub(crate) keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
}

impl<'a> StreamsRequest<'a> {
    /// Checks the IDs of a read as a group.
    pub(crate) fn check_ids(&self) -> CommandResult {
        self.ids.iter().try_for_each(|id| history_start(id).map(drop))
    }

    /// The words of its options, without `BLOCK`.
    pub(crate) fn options(&self) -> Vec<Vec<u8>> {
        let mut words = vec![b"count".to_vec(), self.count.to_string().into_bytes()];
        if let Some([group, consumer]) = self.reader {
            words.extend([b"group".to_vec(), group.to_vec(), consumer.to_vec()]);
        }
        words.extend(self.min_idle.iter().flat_map(|ms| [b"claim".to_vec(), ms.to_string().into_bytes()]));
        words.extend(self.skips_pending.then(|| b"noack".to_vec()));
        words
    }

    pub(crate) fn parse(
        mut args: &'a [&'a [u8]],
        has_group: bool,
        now: Millis,
    ) -> Result<StreamsRequest<'a>, CommandFailure> {
        let mut request = StreamsRequest::default();
        if let [MARK_OPTION, mark, more @ ..] = args {
            (request.mark, args) = (Some(integer(mark)? as u64), more);
        }
        let misplaced = |option| {
            Message(format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."))
        };
        loop {
            args = match args {
                [word, timeout, more @ ..] if is(word, "block") => {
                    match parse_i64(timeout).ok_or(Text("ERR timeout is not an integer or out of range"))? {
                        ..0 => return Err(Text("ERR timeout is negative")),
                        timeout if timeout > i64::MAX - now as i64 => return Err(Text("ERR timeout is out of range")),
                        timeout => request.block = Some(timeout as Millis),
                    }
                    more
                }
                [word, count, more @ ..] if is(word, "count") => {
                    request.count = integer(count)?;
                    more
                }
                [word, _, _, ..] if is(word, "group") && !has_group => return Err(misplaced("GROUP")),
                [word, ..] if is(word, "noack") && !has_group => return Err(misplaced("NOACK")),
                [word, _, ..] if is(word, "claim") && !has_group => return Err(misplaced("CLAIM")),
                [word, ms, more @ ..] if is(word, "claim") => {
                    let ms = parse_i64(ms).ok_or(Text("ERR min-idle-time is not an integer or out of range"))?;
                    let ms = Millis::try_from(ms).map_err(|_| Text("ERR min-idle-time must be a positive integer"))?;
                    request.min_idle = Some(ms);
                    more
                }
                [word, group, consumer, more @ ..] if is(word, "group") => {
                    request.reader = Some([group, consumer]);
                    more
                }
                [word, more @ ..] if is(word, "noack") => {
                    request.skips_pending = true;
                    more
                }
                [word, _, ..] if is(word, "streams") => break,
                _ => return Err(CommandFailure::SYNTAX),
            };
        }
        (request.keys, request.ids) = args[1..].split_at(args.len() / 2);
        if has_group && request.keys.len() > MOST_STREAMS {
            return Err(Message(format!("ERR XREADGROUP reads at most {MOST_STREAMS} streams: send several commands")));
        }
        if request.keys.len() == request.ids.len() {
            return Ok(request);
        }
        let (name, sign) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
        Err(Message(format!(
            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."
        )))
    }
}

fn entries_after(stream: StreamView<'_>, id: EntryId) -> Range<usize> {
    id.next().map_or(0..0, |next| stream.entries_in(next..=EntryId::MAX))
}

/// The beginning of a reply with so many streams.
fn streams_header(len: usize) -> ReplyParts {
    once(move |out| match len {
        0 => out.null_array(),
        _ if out.is_resp3() => out.map(len),
        _ => out.array(len),
    })
}

fn key_header(inner: &[u8]) -> ReplyParts {
    let key = Database::of(inner).1.to_vec();
    once(move |out| {
        if !out.is_resp3() {
            out.array(2);
        }
        out.bulk(&key);
    })
}

fn copied_entries(entries: &[ArrivedEntry], count: i64, has_claim: bool) -> ReplyParts {
    let entries = entries[first(0..entries.len(), count_or_all(count))].to_vec();
    once(move |out| {
        out.array(entries.len());
        for (id, words) in &entries {
            out.array(if has_claim { 4 } else { 2 });
            out.bulk(&id.text());
            out.array(words.len());
            words.iter().for_each(|word| out.bulk(word));
            if has_claim {
                (0..2).for_each(|_| out.integer(0));
            }
        }
    })
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub(crate) fn xread(ctx: &mut CommandContext<'_>) -> CommandResult {
    let request = StreamsRequest::parse(&ctx.args[1..], false, ctx.now)?;
    let (mut parts, mut entries, mut frozen) = (Vec::new(), 0, BTreeMap::new());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = match ctx.store.collection(key, Stream, ctx.now) {
            // For a reader that has waited, a key of another type is as good as none.
            Err(StoreError::WrongType) if request.mark > Some(0) => None,
            found => found?.map(StreamView),
        };
        let after = match *id {
            b"$" => EntryId::MAX,
            b"+" => EntryId(stream.map_or(0, |stream| stream.header().last.0.saturating_sub(1))),
            b">" => {
                return Err(Text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            id => parse_id(id)?,
        };
        let ranks = stream.map_or(0..0, |stream| first(entries_after(stream, after), count_or_all(request.count)));
        let stream = stream.filter(|_| !ranks.is_empty());
        let next = stream.filter(|_| request.mark > Some(0)).and_then(|it| it.0.at(ranks.start)).map(EntryId::of);
        // One copy of a packed stream, however often the request names it.
        let frozen = stream.map(|stream| frozen.entry(key).or_insert_with(|| ReplyStream::of(stream)).clone());
        let arrived = request
            .mark
            .filter(|mark| *mark > 0 && request.keys.len() == 1)
            .and_then(|mark| ctx.store.arrival_since(key, (mark, false), after, ctx.now));
        if let Some(gone) = arrived.filter(|arrived| next.is_none_or(|next| arrived[0].0 < next)) {
            parts.extend([key_header(key), copied_entries(gone, request.count, false)]);
        } else if let Some(frozen) = frozen {
            entries += ranks.len();
            parts.extend([key_header(key), frozen.entries(ranks, false)]);
        } else if request.mark.is_some() {
            ctx.aux = ctx.store.expect_arrival(key, after) as i64;
        }
    }
    parts.insert(0, streams_header(parts.len() / 2));
    long::reply_parts(ctx.out, entries, chain(parts));
    Ok(())
}

/// What `XREADGROUP` does in one stream.
struct GroupDelivery {
    group: ConsumerGroup,
    reader: Arc<[Vec<u8>; 2]>,
    /// The consumer's pending entries from this ID on; otherwise new entries.
    history: Option<EntryId>,
    /// With `CLAIM`: the pending entries that come before the new ones.
    claimed: Option<Vec<PendingEntry>>,
    /// Without those.
    count: usize,
    skips_pending: bool,
    now: Millis,
    /// The reply before the entries; empty if the reply leaves the stream out.
    parts: Vec<ReplyParts>,
}

/// The pending entries that have been idle for so long, in the order of their IDs. `XDEL` may have removed some.
fn idle_entries(
    stream: StreamView<'_>,
    group: ConsumerGroup,
    min_idle: Millis,
    now: Millis,
) -> impl Iterator<Item = PendingEntry> {
    let oldest = stream.entries().next().and_then(|rank| stream.0.at(rank)).map(EntryId::of);
    let ranks = oldest.map_or(0..0, |id| group.pending_in(stream, None, id..=EntryId::MAX));
    let pending = stream.0.range(ranks).map(move |element| group.pending_of(stream, element));
    pending.filter(move |entry| now.saturating_sub(entry.delivered_at) >= min_idle)
}

/// Whether `CLAIM` would find an entry.
pub(crate) fn has_claimable(stream: StreamView<'_>, group: ConsumerGroup, min_idle: Millis, now: Millis) -> bool {
    idle_entries(stream, group, min_idle, now).any(|entry| stream.entry(entry.id).is_some())
}

/// So many of these entries that still exist, from the longest idle time on.
fn longest_idle(stream: StreamView<'_>, idle: impl Iterator<Item = PendingEntry>, count: usize) -> Vec<PendingEntry> {
    let (mut chosen, mut last_chosen) = (BTreeMap::new(), None);
    for entry in idle {
        let place = (entry.delivered_at, entry.id);
        if last_chosen.is_none_or(|last| place < last) && stream.entry(entry.id).is_some() {
            chosen.insert(place, entry);
            if chosen.len() > count {
                chosen.pop_last();
                last_chosen = chosen.keys().next_back().copied();
            }
        }
    }
    chosen.into_values().collect()
}

impl GroupDelivery {
    /// How many entries it delivers.
    fn len(&self, stream: StreamView<'_>) -> usize {
        self.claimed.as_ref().map_or(0, Vec::len) + self.due(stream).len()
    }

    fn due(&self, stream: StreamView<'_>) -> Range<usize> {
        let Some(start) = self.history else { return first(entries_after(stream, self.group.last), self.count) };
        let Some(consumer) = self.group.consumer(stream, &self.reader[1]) else { return 0..0 };
        first(self.group.pending_in(stream, Some(consumer.number), start..=EntryId::MAX), self.count)
    }
}

impl GroupEdit for GroupDelivery {
    async fn apply(mut self, draft: &mut CollectionDraft) -> ReplyParts {
        let (mut group, delivered_at, mut meter) = (self.group, self.now, WorkMeter::default());
        let mut consumer = group.greet(draft, &self.reader[1], self.now);
        for &entry in self.claimed.iter().flatten() {
            let deliveries = entry.deliveries.wrapping_add(1);
            group.assign(draft, PendingEntry { id: entry.id, consumer: consumer.number, delivered_at, deliveries });
            consumer.active_at = Some(self.now);
            meter.tick().await;
        }
        let (due, len) = (self.due(StreamView(draft.view())), draft.view().len());
        // New pending entries move the entries up.
        let moved = |rank: usize, draft: &CollectionDraft| (rank + draft.view().len()).saturating_sub(len);
        let (counters, mut ids) = (StreamView(draft.view()).counters(), Vec::new());
        for rank in due.clone() {
            let stream = StreamView(draft.view());
            if self.history.is_some() {
                let entry = group.pending_at(stream, rank);
                ids.push(entry.id);
                if stream.entry(entry.id).is_some() {
                    group.assign(
                        draft,
                        PendingEntry { delivered_at, deliveries: entry.deliveries.wrapping_add(1), ..entry },
                    );
                }
            } else if let Some(id) = stream.0.at(moved(rank, draft)).map(EntryId::of) {
                counters.advance(&mut group, id);
                if let Some(claimed) = &mut self.claimed {
                    claimed.push(PendingEntry { id, consumer: consumer.number, delivered_at, deliveries: 0 });
                }
                if !self.skips_pending {
                    group.assign(draft, PendingEntry { id, consumer: consumer.number, delivered_at, deliveries: 1 });
                    consumer.active_at = Some(self.now);
                }
            }
            meter.tick().await;
        }
        group.store(draft, &self.reader[0]);
        group.store_consumer(draft, &self.reader[1], consumer);
        if !self.parts.is_empty() {
            let frozen = ReplyStream::of(StreamView(draft.view()));
            self.parts.push(match (self.history, self.claimed) {
                (Some(_), _) => frozen.entries_of(ids),
                (_, Some(claimed)) => frozen.claimed_entries(claimed, self.now),
                _ => frozen.entries(moved(due.start, draft)..moved(due.end, draft), false),
            });
        }
        chain(self.parts)
    }
}

/// Where a consumer's history begins; `None` for new entries.
fn history_start(id: &[u8]) -> Result<Option<EntryId>, CommandFailure> {
    match id {
        b">" => Ok(None),
        b"$" | b"+" => Err(Message(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer \
             by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty \
             result set.",
            shown(id)
        ))),
        _ => Ok(parse_id(id)?.next()),
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM min-idle] [NOACK] STREAMS key ... id ...`
pub(crate) fn xreadgroup(ctx: &mut CommandContext<'_>) -> CommandResult {
    let StreamsRequest { count, block, mark, skips_pending, min_idle, reader, keys, ids } =
        StreamsRequest::parse(&ctx.args[1..], true, ctx.now)?;
    let [name, consumer] = reader.ok_or(Text("ERR Missing GROUP option for XREADGROUP"))?;
    if let (Some(mark @ 1..), [key]) = (mark, keys)
        && !ahead::is_dry_run(ctx)
        && ids == [b">"]
        && let Some(gone) =
            deliver_removed(ctx, (key, mark), [name, consumer], (count, skips_pending, min_idle.is_some()))?
    {
        long::reply_parts(ctx.out, 1, chain([streams_header(1), key_header(key), gone]));
        return Ok(());
    }
    let (mut has_work, mut namings, mut repeated, now) = (false, BTreeMap::new(), 0, ctx.now);
    for (key, id) in keys.iter().zip(ids) {
        let (stream, group) =
            find_group(ctx.store.collection(key, Stream, ctx.now)?.map(StreamView), [key, name], IN_XREADGROUP)?;
        has_work |= history_start(id)?.is_some() || stream.top() > Some(group.last);
        let awaited_idle = block.and(min_idle).filter(|_| !has_work && repeated <= MOST_REPEATED);
        has_work |= awaited_idle.is_some_and(|ms| has_claimable(stream, group, ms, now));
        let is_new = group.consumer(stream, consumer).is_none();
        // Twice is of use: for the pending entries, and for new ones.
        if keys.len() > 2 && *namings.entry(key).and_modify(|times| *times += 1).or_insert(1) > 2 {
            repeated += stream.0.memory_bytes();
        }
        let top = stream.top().filter(|top| *top > group.last);
        if is_new {
            has_work = true;
            ctx.notify(key, super::NEW_CONSUMER);
        }
        if top.is_some() {
            ctx.store.deliver_arrival(key, name);
        }
        // Behind a consumer that was woken, others may still wait.
        if mark.is_some_and(|mark| mark > 0 || top.is_none()) {
            ctx.aux = ctx.store.expect_arrival(key, top.unwrap_or(group.last)) as i64;
        }
    }
    if repeated > MOST_REPEATED {
        return Err(TOO_REPEATED);
    }
    // A vain attempt of a waiting consumer must change nothing, or it would cause the next one.
    if block.is_some() && !has_work {
        ctx.out.null_array();
        return Ok(());
    }
    let (reader, count) = (Arc::new([name.to_vec(), consumer.to_vec()]), count_or_all(count));
    let delivery_from = |stream: StreamView<'_>, key: &[u8], id: &[u8]| {
        let (group, history) = (find_group(Some(stream), [key, name], IN_XREADGROUP)?.1, history_start(id)?);
        let claim = |ms| longest_idle(stream, idle_entries(stream, group, ms, now), count);
        let (reader, claimed) = (Arc::clone(&reader), min_idle.filter(|_| history.is_none()).map(claim));
        let count = count - claimed.as_ref().map_or(0, Vec::len);
        Ok(GroupDelivery { group, reader, history, claimed, count, skips_pending, now, parts: Vec::new() })
    };
    if keys.len() > 1 && ahead::is_dry_run(ctx) {
        return deliver_ahead(ctx, [keys, ids], delivery_from);
    } else if let Some(result) = (keys.len() > 1).then(|| ahead::take_all(ctx)).flatten() {
        let (drafts, parts) = result?;
        ctx.store.install_all(keys, drafts, now)?;
        long::reply_parts(ctx.out, SHORT_WORK + 1, parts);
        return Ok(());
    }
    let (mut parts, mut streams, mut entries) = (Vec::new(), 0, 0);
    for (key, id) in keys.iter().zip(ids) {
        let hash = ctx.store.locate(key);
        // Making room for an earlier stream may have evicted this one.
        let Some((view, _)) = ctx.store.entries_mut().raw_collection(hash, key) else { continue };
        let (stream, mut delivery) = (StreamView(view), delivery_from(StreamView(view), key, id)?);
        let (due, growth) = (delivery.len(stream), growth_for(stream, delivery.group, consumer));
        let is_listed = due > 0 || delivery.history.is_some();
        if is_listed && keys.len() == 1 {
            delivery.parts = vec![streams_header(1), key_header(key)];
            return delivery.finish(ctx, key, growth, due);
        }
        delivery.parts.extend(is_listed.then(|| key_header(key)));
        match delivery.apply_now(ctx, key, growth) {
            Ok(part) => parts.push(part),
            // What was delivered must reach the consumer. Its next call meets the refusal.
            Err(_) if entries > 0 => break,
            Err(failure) => return Err(failure),
        }
        (streams, entries) = (streams + usize::from(is_listed), entries + due);
    }
    parts.insert(0, streams_header(streams));
    long::reply_parts(ctx.out, entries, chain(parts));
    Ok(())
}

/// Delivers the entries that have woken a consumer, if they were removed since.
fn deliver_removed(
    ctx: &mut CommandContext<'_>,
    (key, mark): (&[u8], u64),
    [name, reader]: [&[u8]; 2],
    (count, skips_pending, has_claim): (i64, bool, bool),
) -> Result<Option<ReplyParts>, CommandFailure> {
    let now = ctx.now;
    let stream = match ctx.store.collection(key, Stream, now) {
        Err(StoreError::WrongType) => None,
        found => found?.map(StreamView),
    };
    let Some((stream, mut group)) = stream.and_then(|stream| Some((stream, stream.group(name)?))) else {
        // The group would have taken its pending entries along.
        let last = ctx.store.deliver_arrival(key, name).filter(|last| *last >= mark);
        let gone = last.and_then(|last| ctx.store.arrival_since(key, (last, true), EntryId::ZERO, now));
        return Ok(gone.map(|gone| copied_entries(gone, count, has_claim)));
    };
    let next = entries_after(stream, group.last).next().and_then(|rank| stream.0.at(rank)).map(EntryId::of);
    let (newest, growth) = (stream.header().last, growth_for(stream, group, reader));
    let arrived = ctx.store.arrival_since(key, (mark, true), group.last, now).unwrap_or_default();
    let is_gone = |(id, _): &&ArrivedEntry| *id <= newest && next.is_none_or(|next| *id < next);
    let ids = Vec::from_iter(arrived.iter().take(count_or_all(count)).take_while(is_gone).map(|(id, _)| *id));
    let Some(&last) = ids.last() else { return Ok(None) };
    let reply = copied_entries(arrived, ids.len() as i64, has_claim);
    let mut writer = ctx.store.write_collection(key, Stream, growth, now)?;
    if writer.view().is_empty() {
        return Ok(None);
    }
    let mut consumer = group.greet(&mut writer, reader, now);
    (group.last, group.entries_read) = (last, group.entries_read.map(|read| read.wrapping_add(ids.len() as u64)));
    for id in ids.into_iter().filter(|_| !skips_pending) {
        group.assign(&mut writer, PendingEntry { id, consumer: consumer.number, delivered_at: now, deliveries: 1 });
        consumer.active_at = Some(now);
    }
    group.store(&mut writer, name);
    group.store_consumer(&mut writer, reader, consumer);
    drop(writer);
    ctx.store.deliver_arrival(key, name);
    ctx.store.expect_arrival(key, newest);
    Ok(Some(reply))
}

/// Ends the dry run of a read of several streams with the deliveries from all, if they are many.
fn deliver_ahead(
    ctx: &mut CommandContext<'_>,
    [keys, ids]: [&[&[u8]]; 2],
    delivery_from: impl Fn(StreamView<'_>, &[u8], &[u8]) -> Result<GroupDelivery, CommandFailure>,
) -> CommandResult {
    let (mut deliveries, mut rooms, mut entries, mut seen) = (Vec::new(), Vec::new(), 0, BTreeSet::new());
    for (key, id) in keys.iter().zip(ids) {
        // A stream that is named again would have to see the first delivery.
        let Some(draft) = ctx.store.draft_of(key, Stream, ctx.now)?.filter(|_| seen.insert(key)) else { return Ok(()) };
        let mut delivery = delivery_from(StreamView(draft.view()), key, id)?;
        let due = delivery.len(StreamView(draft.view()));
        let Some(room) = ctx.store.room_for_edits(key, due / STEP) else { return Ok(()) };
        delivery.parts.extend((due > 0 || delivery.history.is_some()).then(|| key_header(key)));
        deliveries.push((delivery, draft));
        rooms.push(room);
        entries += due;
    }
    if entries <= SHORT_WORK {
        return Ok(());
    }
    ahead::leave_all(ctx, async move {
        let streams = deliveries.iter().filter(|(delivery, _)| !delivery.parts.is_empty()).count();
        let (mut drafts, mut parts, _rooms) = (Vec::new(), vec![streams_header(streams)], rooms);
        for (delivery, mut draft) in deliveries {
            parts.push(delivery.apply(&mut draft).await);
            drafts.push(draft);
            WorkMeter::pause().await;
        }
        Ok((drafts, chain(parts)))
    });
    Ok(())
}

/// Whether `XREADGROUP` has a low count. That is for each stream, and each takes two arguments.
pub(crate) fn reads_few(args: &[&[u8]]) -> bool {
    let few = 1..=(crate::work::MANY_ITEMS / (args.len() / 2 - 2)) as i64;
    args.windows(2).any(|pair| is(pair[0], "count") && parse_i64(pair[1]).is_some_and(|count| few.contains(&count)))
        && !StreamsRequest::parse(&args[1..], true, 0).is_ok_and(|request| request.min_idle.is_some())
}

//! What becomes of pending entries: `XACK`, `XCLAIM`, `XAUTOCLAIM`.

use super::replies::{ReplyStream, chain, id_list, once};
use super::{GroupEdit, find_group, growth_for, is, parse_id, parse_ids, range_start, shown};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionKind::Stream};
use crate::command::CommandContext;
use crate::command::failure::{
    CommandFailure::{self, Message, Text},
    CommandResult,
};
use crate::command::items::{CopiedArguments, ItemsWrite, most_shown};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::command::number::parse_i64;
use crate::store::Growth;
use crate::stream::{ConsumerGroup, EntryId, PendingEntry, StreamView};

/// `XAUTOCLAIM` looks at so many times its count.
const ATTEMPTS: usize = 10;

/// `XACK key group id [id ...]`
pub(crate) fn xack(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (group, ids) = (ctx.args[2], &ctx.args[3..]);
    let work = |mut stream: CollectionDraft, copy: CopiedArguments| {
        let group = group.to_vec();
        async move {
            let count = acknowledge(&mut stream, &group, copy.items()).await?;
            Ok((stream, long::integer(count)))
        }
    };
    if let Some(done) = (ItemsWrite { kind: Stream, args: ids, grows: false }).ahead(ctx, work) {
        return done;
    }
    let mut writer = ctx.store.write_collection(ctx.args[1], Stream, Growth::NONE, ctx.now)?;
    ctx.out.integer(long::without_pause(acknowledge(&mut writer, group, ids.iter().map(|id| [*id])))?);
    Ok(())
}

/// Acknowledges entries if all their IDs are well formed. Returns how many were pending.
async fn acknowledge<'a>(
    stream: &mut CollectionDraft,
    group: &[u8],
    ids: impl Iterator<Item = [&'a [u8]; 1]>,
) -> Result<i64, CommandFailure> {
    let Some(group) = StreamView(stream.view()).group(group) else { return Ok(0) };
    let (mut count, mut meter) = (0, WorkMeter::default());
    for id in parse_ids(ids).await? {
        count += i64::from(group.acknowledge(stream, id));
        meter.tick().await;
    }
    Ok(count)
}

#[derive(Debug, Default)]
struct ClaimRules {
    now: Millis,
    min_idle: Millis,
    delivered_at: Option<Millis>,
    deliveries: Option<u64>,
    is_forced: bool,
    wants_ids: bool,
}

impl ClaimRules {
    fn new(ctx: &CommandContext<'_>, command: &str) -> Result<ClaimRules, CommandFailure> {
        let invalid = || Message(format!("ERR Invalid min-idle-time argument for {command}"));
        let min_idle = parse_i64(ctx.args[4]).ok_or_else(invalid)?.max(0) as Millis;
        Ok(ClaimRules { now: ctx.now, min_idle, ..ClaimRules::default() })
    }

    /// The pending entry after a claim; `None` if it is not claimed.
    fn claim(&self, id: EntryId, old: Option<PendingEntry>, consumer: u64) -> Option<PendingEntry> {
        let before = match old {
            Some(old) => (self.now.saturating_sub(old.delivered_at) >= self.min_idle).then_some(old.deliveries)?,
            None => self.is_forced.then_some(1)?,
        };
        let deliveries = self.deliveries.unwrap_or(before.wrapping_add(u64::from(!self.wants_ids)));
        Some(PendingEntry {
            id,
            consumer,
            delivered_at: self.delivered_at.map_or(self.now, |time| time.min(self.now)),
            deliveries,
        })
    }
}

enum ClaimCandidates {
    Listed(std::vec::IntoIter<EntryId>),
    /// The pending entries from an ID on.
    From(Option<EntryId>),
}

impl ClaimCandidates {
    fn next(&mut self, stream: StreamView<'_>, group: ConsumerGroup) -> Option<EntryId> {
        match self {
            ClaimCandidates::Listed(ids) => ids.next(),
            ClaimCandidates::From(start) => {
                let id = group.pending_at(stream, group.pending_in(stream, None, (*start)?..=EntryId::MAX).next()?).id;
                *start = id.next().filter(|next| Some(*next) > *start);
                Some(id)
            }
        }
    }
}

struct EntryClaim {
    group: ConsumerGroup,
    /// Of the group and the consumer.
    names: [Vec<u8>; 2],
    rules: ClaimRules,
    candidates: ClaimCandidates,
    /// It ends when so many are claimed or found deleted.
    count: usize,
}

impl GroupEdit for EntryClaim {
    async fn apply(self, draft: &mut CollectionDraft) -> ReplyParts {
        let EntryClaim { group, names, rules, mut candidates, count } = self;
        let mut consumer = group.greet(draft, &names[1], rules.now);
        let (mut claimed, mut deleted, mut meter) = (Vec::new(), Vec::new(), WorkMeter::default());
        // An ID that is listed again is claimed and shown again, but not without end.
        let (mut shown, most_shown) = (0, most_shown(draft.view()));
        for _ in 0..count * ATTEMPTS {
            let stream = StreamView(draft.view());
            let Some(id) = candidates.next(stream, group) else { break };
            let bytes = stream.entry(id).map(|entry| entry.value.len());
            if bytes.is_none() {
                group.acknowledge(draft, id);
                deleted.push(id);
            } else if let Some(entry) = rules.claim(id, group.pending(stream, id), consumer.number) {
                group.assign(draft, entry);
                consumer.active_at = Some(rules.now);
                claimed.push(id);
                shown += bytes.filter(|_| !rules.wants_ids).unwrap_or(0);
            }
            if claimed.len() + deleted.len() == count || shown > most_shown {
                break;
            }
            meter.tick().await;
        }
        group.store(draft, &names[0]);
        group.store_consumer(draft, &names[1], consumer);
        let stream = StreamView(draft.view());
        let claimed = if rules.wants_ids { id_list(claimed) } else { ReplyStream::of(stream).entries_of(claimed) };
        if let ClaimCandidates::Listed(_) = candidates {
            return claimed;
        }
        let cursor = candidates.next(stream, group).unwrap_or_default();
        let header = once(move |out| {
            out.array(3);
            out.bulk(&cursor.text());
        });
        chain([header, claimed, id_list(deleted)])
    }
}

/// `XCLAIM key group consumer min-idle id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
pub(crate) fn xclaim(ctx: &mut CommandContext<'_>) -> CommandResult {
    let args = ctx.args;
    let (stream, mut group) =
        find_group(ctx.store.collection(args[1], Stream, ctx.now)?.map(StreamView), [args[1], args[2]], "")?;
    let growth = growth_for(stream, group, args[3]);
    let mut rules = ClaimRules::new(ctx, "XCLAIM")?;
    let ids: Vec<_> = args[5..].iter().map_while(|arg| parse_id(arg).ok()).collect();
    let mut options = args[5 + ids.len()..].iter();
    while let Some(word) = options.next() {
        let name = shown(word).to_ascii_uppercase();
        let unknown = || Message(format!("ERR Unrecognized XCLAIM option '{}'", shown(word)));
        let invalid = || Message(format!("ERR Invalid {name} option argument for XCLAIM"));
        let mut number = || parse_i64(options.next().ok_or_else(unknown)?).ok_or_else(invalid).map(u64::try_from);
        match name.as_str() {
            "FORCE" => rules.is_forced = true,
            "JUSTID" => rules.wants_ids = true,
            "IDLE" => rules.delivered_at = number()?.ok().and_then(|idle| ctx.now.checked_sub(idle)),
            "TIME" => rules.delivered_at = number()?.ok(),
            "RETRYCOUNT" => rules.deliveries = number()?.ok(),
            "LASTID" => group.last = group.last.max(parse_id(options.next().ok_or_else(unknown)?)?),
            _ => return Err(unknown()),
        }
    }
    if ctx.now == 0 {
        // The changes of a followed server run at the time 0, and bring their own.
        rules.now = rules.delivered_at.unwrap_or_default();
    }
    let (names, count) = ([args[2].to_vec(), args[3].to_vec()], ids.len());
    let candidates = ClaimCandidates::Listed(ids.into_iter());
    EntryClaim { group, names, rules, candidates, count }.finish(ctx, args[1], growth, count)
}

/// `XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]`
pub(crate) fn xautoclaim(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (args, mut rules) = (ctx.args, ClaimRules::new(ctx, "XAUTOCLAIM")?);
    let (start, mut count, mut options) = (range_start(args[5])?, 100, args[6..].iter());
    while let Some(word) = options.next() {
        if is(word, "justid") {
            rules.wants_ids = true;
            continue;
        }
        let number = parse_i64(options.next().filter(|_| is(word, "count")).ok_or(CommandFailure::SYNTAX)?);
        count = number.filter(|it| (1..=i64::MAX / 16).contains(it)).ok_or(Text("ERR COUNT must be > 0"))? as usize;
    }
    let (stream, group) =
        find_group(ctx.store.collection(args[1], Stream, ctx.now)?.map(StreamView), [args[1], args[2]], "")?;
    let work = group.pending_in(stream, None, start..=EntryId::MAX).len().min(count * ATTEMPTS);
    let (names, growth) = ([args[2].to_vec(), args[3].to_vec()], growth_for(stream, group, args[3]));
    let candidates = ClaimCandidates::From(Some(start));
    EntryClaim { group, names, rules, candidates, count }.finish(ctx, args[1], growth, work)
}

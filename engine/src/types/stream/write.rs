//! Adding and removing entries: `XADD`, `XTRIM`, `XDEL`, `XSETID`.

use std::ops::Range;

use super::references::{self, ReferencePolicy};
use super::{NO_KEY, count_or_all, id_part, is, not_negative, parse_id, parse_ids};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionKind::Stream, CollectionView};
use crate::command::CommandContext;
use crate::command::failure::{
    CommandFailure::{self, Text},
    CommandResult,
};
use crate::command::items::{CopiedArguments, ItemsWrite};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::command::replay::SentWords;
use crate::reply::Reply;
use crate::store::Growth;
use crate::stream::{self, BLOCK_ENTRIES, EntryId, StreamHeader, StreamView};

/// Most entries that approximate trimming removes without `LIMIT`.
const USUAL_LIMIT: usize = 100 * BLOCK_ENTRIES;

#[derive(Clone, Copy, Debug)]
enum TrimThreshold {
    Length(usize),
    Id(EntryId),
}

impl TrimThreshold {
    /// How many of the stream's `entries` are beyond it.
    fn due(self, stream: StreamView<'_>, entries: &Range<usize>) -> usize {
        match self {
            TrimThreshold::Length(len) => entries.len().saturating_sub(len),
            TrimThreshold::Id(id) => stream.entries_in(id..=id).start - entries.start,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WantedId {
    #[default]
    Any,
    At(Millis),
    Exactly(EntryId),
}

impl WantedId {
    fn after(self, last: EntryId, now: Millis) -> Result<EntryId, CommandFailure> {
        let next =
            last.next().ok_or(Text("ERR The stream has exhausted the last possible ID, unable to add more items"))?;
        match self {
            WantedId::Any => Ok(next.max(EntryId::new(now, 0))),
            WantedId::At(time) if time >= next.time() => Ok(next.max(EntryId::new(time, 0))),
            WantedId::Exactly(id) if id >= next => Ok(id),
            _ => Err(Text("ERR The ID specified in XADD is equal or smaller than the target stream top item")),
        }
    }
}

/// The options of `XADD`; `XTRIM` has the first four.
#[derive(Clone, Copy, Debug, Default)]
struct AppendOptions {
    threshold: Option<TrimThreshold>,
    is_approximate: bool,
    limit: Option<u64>,
    policy: Option<ReferencePolicy>,
    needs_stream: bool,
    id: WantedId,
}

impl AppendOptions {
    /// Takes the arguments up to the first field.
    fn take(args: &mut &[&[u8]], adds: bool) -> Result<AppendOptions, CommandFailure> {
        let mut options = AppendOptions::default();
        while let Some(&word) = args.split_off_first() {
            match *args {
                _ if adds && word == b"*" => break,
                [sign, more @ ..] if is(word, "maxlen") || is(word, "minid") => {
                    if options.threshold.is_some() {
                        return Err(Text(
                            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    let at = usize::from(matches!(*sign, b"~" | b"=") && !more.is_empty());
                    options.is_approximate = *sign == b"~";
                    options.threshold = Some(match is(word, "minid") {
                        true => TrimThreshold::Id(parse_id(args[at])?),
                        false => TrimThreshold::Length(
                            not_negative(args[at], "ERR The MAXLEN argument must be >= 0.")? as usize,
                        ),
                    });
                    *args = &more[at..];
                }
                [limit, more @ ..] if is(word, "limit") => {
                    options.limit = Some(not_negative(limit, "ERR The LIMIT argument must be >= 0.")?);
                    *args = more;
                }
                _ if options.policy.is_none() && ReferencePolicy::of(word).is_some() => {
                    options.policy = ReferencePolicy::of(word);
                }
                _ if !adds => return Err(CommandFailure::SYNTAX),
                _ if is(word, "nomkstream") => options.needs_stream = true,
                _ => {
                    options.id = match word.strip_suffix(b"-*") {
                        Some(time) => WantedId::At(id_part(time)?),
                        None => WantedId::Exactly(parse_id(word)?),
                    };
                    break;
                }
            }
        }
        Err(Text(match (options.threshold, options.limit) {
            (None, Some(1..)) => "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if !adds => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !options.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(options),
        }))
    }

    /// The policy, if the trimming must look at each entry for it.
    fn walking_policy(&self) -> Option<ReferencePolicy> {
        self.policy.filter(|policy| self.threshold.is_some() && *policy != ReferencePolicy::Keep)
    }

    fn limit(&self) -> usize {
        let limit = self.limit.map_or(USUAL_LIMIT, |limit| count_or_all(limit as i64));
        if self.is_approximate { limit } else { usize::MAX }
    }

    fn most_removed(&self, stream: CollectionView<'_>) -> usize {
        let stream = StreamView(stream);
        self.threshold.map_or(0, |threshold| threshold.due(stream, &stream.entries()).min(self.limit()))
    }

    /// Appends an entry. Returns the header for the trimming, or `None` if the stream is missing and must stay so.
    #[inline]
    fn append(
        &self,
        draft: &mut CollectionDraft,
        pairs: &[&[u8]],
        now: Millis,
    ) -> Result<Option<StreamHeader>, CommandFailure> {
        let header = StreamView(draft.view()).header();
        let id = self.id.after(header.last, now)?;
        if draft.view().is_empty() {
            if self.needs_stream {
                return Ok(None);
            }
            header.store(draft);
        }
        stream::append(draft, id, pairs);
        Ok(Some(StreamHeader { last: id, ..header }))
    }

    /// Returns the number of removed entries.
    async fn trim(&self, draft: &mut CollectionDraft, mut header: StreamHeader) -> usize {
        let Some(threshold) = self.threshold else { return 0 };
        let (stream, trimmed) = (StreamView(draft.view()), header.trimmed as usize % BLOCK_ENTRIES);
        // Usually nothing is due even if all elements but the header were entries. That spares the search for them.
        if let TrimThreshold::Length(len @ 1..) = threshold
            && let most = stream.0.len().saturating_sub(len).saturating_sub(1)
            && (most == 0 || self.is_approximate && trimmed + most < BLOCK_ENTRIES)
        {
            return 0;
        }
        let entries = stream.entries();
        let (mut count, limit) = (threshold.due(stream, &entries), self.limit());
        if let Some(policy) = self.walking_policy() {
            // Later entries may go in place of those that a group needs.
            let among = if matches!(threshold, TrimThreshold::Length(_)) { entries.len() } else { count };
            count = references::trim(draft, policy, (among, count), (limit, trimmed)).await;
        } else {
            count = count.min(limit);
            if self.is_approximate && count < entries.len() {
                count = count.saturating_sub((trimmed + count) % BLOCK_ENTRIES);
            }
            if count > 0 {
                draft.cut(entries.start..entries.start + count);
            }
        }
        if count > 0 {
            header.removed = header.removed.wrapping_add(count as u64);
            header.trimmed = if count == entries.len() { 0 } else { ((trimmed + count) % BLOCK_ENTRIES) as u64 };
            header.store(draft);
        }
        count
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value ...`
pub(crate) fn xadd(ctx: &mut CommandContext<'_>) -> CommandResult {
    super::with_removal(ctx, &["xadd", "xtrim"], |ctx| {
        let mut pairs = &ctx.args[2..];
        let options = AppendOptions::take(&mut pairs, true)?;
        if pairs.is_empty() || pairs.len() % 2 == 1 {
            return Err(Text("ERR wrong number of arguments for 'xadd' command"));
        }
        if options.id == WantedId::Exactly(EntryId::ZERO) {
            return Err(Text("ERR The ID specified in XADD must be greater than 0-0"));
        }
        let now = ctx.now;
        ctx.store.note_arrival(ctx.args[1]);
        let work = |mut stream: CollectionDraft, copy: CopiedArguments| async move {
            let header = options.append(&mut stream, &Vec::from_iter(copy.items().map(|[word]| word)), now)?;
            if let Some(header) = header {
                options.trim(&mut stream, header).await;
            }
            let reply: ReplyParts = Box::new(move |out| {
                reply_id(out, header);
                false
            });
            Ok((stream, reply))
        };
        if options.walking_policy().is_some()
            && let Some(done) = (ItemsWrite { kind: Stream, args: pairs, grows: true }).edits_ahead(
                ctx,
                |it| options.most_removed(it),
                work,
            )
        {
            return done;
        }
        let mut writer = ctx.store.write_collection(ctx.args[1], Stream, Growth::of(pairs), now)?;
        let header = options.append(&mut writer, pairs, now)?;
        if let Some(header) = header.filter(|_| options.threshold.is_some()) {
            long::without_pause(options.trim(&mut writer, header));
        }
        reply_id(ctx.out, header);
        Ok(())
    })
}

fn reply_id(out: &mut dyn Reply, appended: Option<StreamHeader>) {
    match appended {
        Some(header) => out.bulk(&header.last.text()),
        None => out.null(),
    }
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(crate) fn xtrim(ctx: &mut CommandContext<'_>) -> CommandResult {
    let options = AppendOptions::take(&mut &ctx.args[2..], false)?;
    let work = |mut stream: CollectionDraft, _| async move {
        let header = StreamView(stream.view()).header();
        let count = options.trim(&mut stream, header).await;
        Ok((stream, long::integer(count as i64)))
    };
    if options.walking_policy().is_some()
        && let Some(done) =
            (ItemsWrite { kind: Stream, args: &[], grows: false }).edits_ahead(ctx, |it| options.most_removed(it), work)
    {
        return done;
    }
    let mut writer = ctx.store.write_collection(ctx.args[1], Stream, Growth::NONE, ctx.now)?;
    let header = StreamView(writer.view()).header();
    ctx.out.integer(long::without_pause(options.trim(&mut writer, header)) as i64);
    Ok(())
}

/// `XDEL key id [id ...]`
pub(crate) fn xdel(ctx: &mut CommandContext<'_>) -> CommandResult {
    let work = |mut stream: CollectionDraft, copy: CopiedArguments| async move {
        let count = delete(&mut stream, copy.items()).await?;
        Ok((stream, long::integer(count)))
    };
    if let Some(done) = (ItemsWrite { kind: Stream, args: &ctx.args[2..], grows: false }).ahead(ctx, work) {
        return done;
    }
    let mut writer = ctx.store.write_collection(ctx.args[1], Stream, Growth::NONE, ctx.now)?;
    ctx.out.integer(long::without_pause(delete(&mut writer, ctx.args[2..].iter().map(|id| [*id])))?);
    Ok(())
}

/// Removes entries if all their IDs are well formed. Returns how many there were.
async fn delete<'a>(
    stream: &mut CollectionDraft,
    ids: impl Iterator<Item = [&'a [u8]; 1]>,
) -> Result<i64, CommandFailure> {
    if stream.view().is_empty() {
        return Ok(0);
    }
    let (mut header, mut count, mut meter) = (StreamView(stream.view()).header(), 0, WorkMeter::default());
    for id in parse_ids(ids).await? {
        if stream.remove(&id.name()) {
            (header.max_deleted, count) = (header.max_deleted.max(id), count + 1);
        }
        meter.tick().await;
    }
    if count > 0 {
        StreamHeader { removed: header.removed.wrapping_add(count), ..header }.store(stream);
    }
    Ok(count as i64)
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(crate) fn xsetid(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (last, mut added, mut max_deleted) = (parse_id(ctx.args[2])?, None, EntryId::ZERO);
    for option in ctx.args[3..].chunks(2) {
        match option {
            [word, count] if is(word, "entriesadded") => {
                added = Some(not_negative(count, "ERR entries_added must be positive")?)
            }
            [word, id] if is(word, "maxdeletedid") => max_deleted = parse_id(id)?,
            _ => return Err(CommandFailure::SYNTAX),
        }
        if last < max_deleted {
            return Err(Text("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"));
        }
    }
    let mut writer = ctx.store.write_collection(ctx.args[1], Stream, Growth::NONE, ctx.now)?;
    let stream = Some(writer.view()).filter(|view| !view.is_empty()).map(StreamView).ok_or(NO_KEY)?;
    let mut header = StreamHeader { last, ..stream.header() };
    if last < header.max_deleted {
        return Err(Text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if Some(last) < stream.top() {
        return Err(Text("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if let Some(added) = added {
        let too_few = Text("ERR The entries_added specified in XSETID is smaller than the target stream length");
        header.removed = added.checked_sub(stream.entries().len() as u64).ok_or(too_few)?;
    }
    if max_deleted != EntryId::ZERO {
        header.max_deleted = max_deleted;
    }
    header.store(&mut writer);
    ctx.out.ok();
    Ok(())
}

fn policy_of(args: &[&[u8]]) -> Option<ReferencePolicy> {
    AppendOptions::take(&mut args.get(2..)?, true).ok()?.policy
}

/// With the other policies, trimming looks at each entry. Most commands have no such word, and are not parsed for it.
pub(crate) fn trims_quickly(args: &[&[u8]]) -> bool {
    /// `NOMKSTREAM MAXLEN ~ 5 LIMIT 9 ACKED`
    const MOST_WORDS: usize = 7;
    !args.iter().skip(2).take(MOST_WORDS).any(|word| is(word, "acked") || is(word, "delref"))
        || policy_of(args).is_none()
}

/// `XADD` or `XTRIM` without the options that a replica ignores. A server makes `~` exact, but leaves its `LIMIT`.
pub(crate) fn plain_trim<'a>(words: SentWords<'a>) -> Vec<&'a [u8]> {
    let (mut plain, mut rest) = (words[..2].to_vec(), &words[2..]);
    while let [option, more @ ..] = rest {
        let (len, stays) = match (option.to_ascii_lowercase().as_slice(), more) {
            (b"maxlen" | b"minid", [b"=" | b"~", _, ..]) => (3, true),
            (b"maxlen" | b"minid", [_, ..]) => (2, true),
            (b"nomkstream" | b"keepref", _) => (1, false),
            (b"delref" | b"acked", _) => (1, true),
            (b"limit" | b"idmpauto", [_, ..]) => (2, false),
            (b"idmp", [_, _, ..]) => (3, false),
            _ => break,
        };
        plain.extend(rest[..len].iter().filter(|_| stays));
        rest = &rest[len..];
    }
    [&plain, rest].concat()
}

//! What the commands of several kinds of collections share: counts and indices, a step of a scan, and random picks.

use std::ops::Range;

use super::CommandContext;
use super::failure::CommandFailure;
use super::glob::GlobPattern;
use super::long::{ReplyParts, STEP, reply_parts};
use super::number::parse_i64;
use super::scan::ScanOptions;
use crate::collection::{BELOW_STOP, Collection, CollectionKind, CollectionView, Element};
use crate::hot::splitmix;
use crate::reply::Reply;

/// Writes an element, or a part of it.
pub(crate) type ElementWriter = fn(Element<'_>, &mut dyn Reply);

pub(crate) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
/// Most elements that a step of a scan looks at.
const MAX_SCANNED: usize = 2048;
/// Picks that may repeat are not bounded by their collection. Their reply has about so many bytes at most.
const MAX_REPEATED_BYTES: usize = 256 << 20;

#[inline]
pub(crate) fn integer(text: &[u8]) -> Result<i64, CommandFailure> {
    parse_i64(text).ok_or(CommandFailure::NOT_AN_INTEGER)
}

/// For a number of arguments that the table's row cannot rule out.
#[cold]
pub(crate) fn wrong_arity(command: &str) -> CommandFailure {
    CommandFailure::Message(format!("ERR wrong number of arguments for '{command}' command"))
}

/// A number whose sign is a direction, so that it must have a negative.
pub(crate) fn signed_count(text: &[u8]) -> Result<i64, CommandFailure> {
    const RANGE: &str = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(integer(text)?).filter(|count| *count != i64::MIN).ok_or(CommandFailure::Text(RANGE))
}

/// A count of at least `least`. Anything else gets the refusal.
pub(crate) fn count_from(least: i64, text: &[u8], refusal: &'static str) -> Result<usize, CommandFailure> {
    parse_i64(text).filter(|count| *count >= least).map(|count| count as usize).ok_or(CommandFailure::Text(refusal))
}

/// The ranks from `start` to `stop`, both included, among `len`. Negative indices count from the end.
#[inline]
pub(crate) fn index_range(len: usize, start: i64, stop: i64) -> Range<usize> {
    let place = |index: i64| if index < 0 { len as i64 + index } else { index };
    let (first, last) = (place(start).max(0), place(stop).min(len as i64 - 1));
    if first <= last { first as usize..last as usize + 1 } else { 0..0 }
}

#[inline]
pub(crate) fn write_name(element: Element<'_>, out: &mut dyn Reply) {
    out.bulk(element.name);
}

#[inline]
pub(crate) fn bulk_or_null(out: &mut dyn Reply, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => out.bulk(bytes),
        None => out.null(),
    }
}

/// Replies with the number of elements under the first key.
pub(crate) fn reply_len(ctx: &mut CommandContext<'_>, kind: CollectionKind) -> Result<(), CommandFailure> {
    ctx.out.integer(ctx.store.collection(ctx.args[1], kind, ctx.now)?.map_or(0, |view| view.len() as i64));
    Ok(())
}

/// A reply of `len` items. `header` gets their number, and `write` their indices, a step at a time.
pub(crate) fn parts_of(
    len: usize,
    header: impl Fn(&mut dyn Reply, usize) + Send + 'static,
    mut write: impl FnMut(Range<usize>, &mut dyn Reply) + Send + 'static,
) -> ReplyParts {
    let mut done = 0;
    Box::new(move |out| {
        if done == 0 {
            header(out, len);
        }
        let end = len.min(done + STEP);
        write(std::mem::replace(&mut done, end)..end, out);
        done < len
    })
}

/// A reply with all elements of a collection.
pub(crate) fn whole(collection: Collection, header: fn(&mut dyn Reply, usize), each: ElementWriter) -> ReplyParts {
    parts_of(collection.view().len(), header, move |ranks, out| {
        collection.view().range(ranks).for_each(|element| each(element, out));
    })
}

/// `HSCAN`, `SSCAN` and `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]`. `detail` writes what
/// follows each name.
pub(crate) fn scan(
    ctx: &mut CommandContext<'_>,
    kind: CollectionKind,
    detail: Option<ElementWriter>,
) -> Result<(), CommandFailure> {
    let cursor = std::str::from_utf8(ctx.args[2]).ok().and_then(|text| text.parse().ok());
    let cursor: u64 = cursor.ok_or(CommandFailure::Text("ERR invalid cursor"))?;
    let (mut found, mut next, mut detail) = (Vec::new(), 0, detail);
    if let Some(view) = ctx.store.collection(ctx.args[1], kind, ctx.now)? {
        let (options, is_bare) = scan_options(kind, &ctx.args[3..])?;
        let pattern = options.pattern.map(GlobPattern::new);
        detail = detail.filter(|_| !is_bare);
        next = view.scan(cursor << BELOW_STOP, options.count.min(MAX_SCANNED), &mut |element| {
            let lives = kind != CollectionKind::Hash || element.lives(ctx.now);
            if lives && pattern.as_ref().is_none_or(|pattern| pattern.matches(element.name)) {
                found.push(element);
            }
        });
    }
    ctx.out.array(2);
    ctx.out.bulk(itoa::Buffer::new().format(next >> BELOW_STOP).as_bytes());
    ctx.out.array(found.len() * (1 + usize::from(detail.is_some())));
    for element in found {
        ctx.out.bulk(element.name);
        detail.inspect(|detail| detail(element, ctx.out));
    }
    Ok(())
}

/// The options, and whether only names are wanted.
fn scan_options<'a>(kind: CollectionKind, args: &[&'a [u8]]) -> Result<(ScanOptions<'a>, bool), CommandFailure> {
    let (mut args, mut common, mut is_bare) = (args.iter().copied(), Vec::new(), false);
    while let Some(name) = args.next() {
        match (&name.to_ascii_lowercase()[..], kind) {
            (b"novalues", CollectionKind::Hash) | (b"noscores", CollectionKind::SortedSet) => is_bare = true,
            (b"novalues", _) => return Err(CommandFailure::Text("ERR NOVALUES option can only be used in HSCAN")),
            (b"noscores", _) => return Err(CommandFailure::Text("ERR NOSCORES option can only be used in ZSCAN")),
            (b"match" | b"count", _) => common.extend([name, args.next().ok_or(CommandFailure::SYNTAX)?]),
            _ => return Err(CommandFailure::SYNTAX),
        }
    }
    Ok((ScanOptions::parse(&common).map_err(CommandFailure::Text)?, is_bare))
}

/// The element that a random number chooses; `None` if there is none.
#[inline]
pub(crate) fn pick(view: CollectionView<'_>, random: u64) -> Option<Element<'_>> {
    view.at(random.checked_rem(view.len() as u64)? as usize)
}

/// The `nth` of `len` ranks in the order that `seed` shuffles them to, without any memory: a Feistel network permutes
/// the next power of four, and is applied again until the result is a rank.
pub(crate) fn shuffled(len: usize, seed: u64, nth: usize) -> usize {
    let half = len.next_power_of_two().ilog2().div_ceil(2).max(2);
    let (len, mask, mut rank) = (len as u64, (1 << half) - 1, nth as u64);
    loop {
        for round in 0..6 {
            let (high, low) = (rank >> half, rank & mask);
            rank = low << half | (high ^ splitmix(&mut (seed ^ (round << 32 | low)))) & mask;
        }
        if rank < len {
            // The rotation gives all ranks the same chance, however weak a small network is.
            return ((rank + seed % len) % len) as usize;
        }
    }
}

/// What `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER key [count [WITH…]]` asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RandomPicks {
    /// Picks may repeat if it is negative. `None` is one pick, without an array.
    count: Option<i64>,
    detail: Option<ElementWriter>,
    seed: u64,
}

impl RandomPicks {
    /// `with` is the option that adds a detail to each name, and the writer of that detail.
    pub(crate) fn parse(
        ctx: &mut CommandContext<'_>,
        with: Option<(&str, ElementWriter)>,
    ) -> Result<RandomPicks, CommandFailure> {
        if with.is_none() && ctx.args.len() > 3 {
            return Err(CommandFailure::SYNTAX);
        }
        let count = ctx.args.get(2).map(|count| signed_count(count)).transpose()?;
        let detail = match (ctx.args.get(3..).unwrap_or_default(), with) {
            ([], _) => None,
            ([option], Some((name, detail))) if option.eq_ignore_ascii_case(name.as_bytes()) => Some(detail),
            _ => return Err(CommandFailure::SYNTAX),
        };
        if detail.is_some() && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
            return Err(CommandFailure::Text("ERR value is out of range"));
        }
        Ok(RandomPicks { count, detail, seed: ctx.store.budget_mut().draw() })
    }

    /// The number of picks from a collection of `len` elements.
    pub(crate) fn among(self, len: usize) -> usize {
        match self.count.unwrap_or(1) {
            count if count < 0 && len > 0 => count.unsigned_abs() as usize,
            count => len.min(count as usize),
        }
    }

    /// Writes the whole reply.
    pub(crate) fn reply(self, out: &mut dyn Reply, view: Option<CollectionView<'_>>) -> Result<(), CommandFailure> {
        match (self.count, view) {
            (None, _) => bulk_or_null(out, view.and_then(|view| pick(view, self.seed)).map(|element| element.name)),
            (Some(_), None) => out.array(0),
            (Some(_), Some(view)) => reply_parts(out, self.among(view.len()), self.parts(view.freeze())?),
        }
        Ok(())
    }

    /// The whole reply, from a collection that may be empty.
    pub(crate) fn parts(self, collection: Collection) -> Result<ReplyParts, CommandFailure> {
        let RandomPicks { count, detail, mut seed } = self;
        let (len, may_repeat) = (collection.view().len(), count.is_some_and(|count| count < 0));
        let (picks, mean_bytes) = (self.among(len), collection.view().memory_bytes() / len.max(1) + 16);
        if picks > len.max(MAX_REPEATED_BYTES / mean_bytes) {
            return Err(CommandFailure::Text(
                "ERR value is out of range: the reply would exceed 256 MiB; ask for fewer",
            ));
        }
        let header = move |out: &mut dyn Reply, picks| match count {
            Some(_) => out.array(if detail.is_some() && !out.is_resp3() { 2 * picks } else { picks }),
            None if picks == 0 => out.null(),
            None => {}
        };
        Ok(parts_of(picks, header, move |step, out| {
            let view = collection.view();
            let picked = step.filter_map(|nth| match may_repeat {
                true => pick(view, splitmix(&mut seed)),
                false => view.at(if picks == len { nth } else { shuffled(len, seed, nth) }),
            });
            for element in picked {
                if detail.is_some() && out.is_resp3() {
                    out.array(2);
                }
                out.bulk(element.name);
                detail.inspect(|detail| detail(element, out));
            }
        }))
    }
}

/// `SRANDMEMBER` and `ZRANDMEMBER`; see [`RandomPicks::parse`].
pub(crate) fn random(
    ctx: &mut CommandContext<'_>,
    kind: CollectionKind,
    with: Option<(&str, ElementWriter)>,
) -> Result<(), CommandFailure> {
    RandomPicks::parse(ctx, with)?.reply(ctx.out, ctx.store.collection(ctx.args[1], kind, ctx.now)?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Numbers as the words of a command line.
    pub(crate) fn spread(numbers: impl Iterator<Item = usize>) -> String {
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
    }

    /// The numbers in a reply, ascending.
    pub(crate) fn numbers_in(reply: &str) -> Vec<usize> {
        let mut numbers: Vec<usize> = reply.split('"').filter_map(|word| word.parse().ok()).collect();
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn a_shuffle_has_each_rank_once() {
        for len in (1..70).chain([1000, 4097]) {
            let mut ranks: Vec<usize> = (0..len).map(|nth| shuffled(len, 38, nth)).collect();
            ranks.sort_unstable();
            assert!(ranks.into_iter().eq(0..len), "{len}");
        }
    }

    #[test]
    fn all_pairs_of_picks_are_about_equally_likely() {
        let (mut seen, mut state) = ([[0; 5]; 5], 0);
        for seed in (0..20_000).map(|_| splitmix(&mut state)) {
            seen[shuffled(5, seed, 0)][shuffled(5, seed, 1)] += 1;
        }
        assert_eq!(seen.as_flattened().iter().filter(|times| (880..1120).contains(*times)).count(), 20, "{seen:?}");
    }
}

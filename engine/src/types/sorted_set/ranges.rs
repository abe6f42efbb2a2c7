//! Ranges of a sorted set, by rank, score or name: reading, counting, storing, removing and popping them.
//!
//! Each range becomes ranks first, in logarithmic time. So counts and the offset of `LIMIT` walk over nothing.

use std::ops::Range;

use super::{MemberListing, is};
use crate::collection::CollectionKind::SortedSet;
use crate::collection::{CollectionView, Element};
use crate::command::blocking::{keys_before_timeout, timeout_ms};
use crate::command::elements::{NOT_POSITIVE, count_from, index_range, integer};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::long::{self, SHORT_WORK, WorkMeter};
use crate::command::{CommandContext, movable};
use crate::database::Database;
use crate::reply::Reply;
use crate::store::Growth;
use RangeUnit::{Name, Rank, Score};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeUnit {
    Rank,
    Score,
    Name,
}

/// A place between two members: before those with a score or a name, or with `true` behind them.
#[derive(Clone, Copy, Debug)]
enum RangeBorder<'a> {
    Start,
    End,
    Score(f64, bool),
    Name(&'a [u8], bool),
}

impl<'a> RangeBorder<'a> {
    fn parse(unit: RangeUnit, text: &'a [u8], is_upper: bool) -> Result<RangeBorder<'a>, CommandFailure> {
        // Unlike a score, a border may be empty, or overflow.
        let number = |text: &[u8]| {
            let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
            let number = parsed.filter(|number| !number.is_nan()).or(text.is_empty().then_some(0.0));
            number.ok_or(CommandFailure::Text("ERR min or max is not a float"))
        };
        Ok(match (unit, text) {
            (Score, [b'(', score @ ..]) => RangeBorder::Score(number(score)?, !is_upper),
            (Score, score) => RangeBorder::Score(number(score)?, is_upper),
            (_, b"-") => RangeBorder::Start,
            (_, b"+") => RangeBorder::End,
            (_, [b'(', name @ ..]) => RangeBorder::Name(name, !is_upper),
            (_, [b'[', name @ ..]) => RangeBorder::Name(name, is_upper),
            _ => return Err(CommandFailure::Text("ERR min or max not valid string range item")),
        })
    }

    fn rank(self, set: CollectionView<'_>) -> usize {
        match self {
            RangeBorder::Start => 0,
            RangeBorder::End => set.len(),
            RangeBorder::Score(score, is_behind) => set.count_below(score, is_behind),
            RangeBorder::Name(name, true) => set.partition_point(|member| member.name <= name),
            RangeBorder::Name(name, false) => set.partition_point(|member| member.name < name),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum MemberRange<'a> {
    Indices(i64, i64),
    Between(RangeBorder<'a>, RangeBorder<'a>),
}

impl<'a> MemberRange<'a> {
    #[inline]
    fn parse(unit: RangeUnit, min: &'a [u8], max: &'a [u8]) -> Result<MemberRange<'a>, CommandFailure> {
        Ok(match unit {
            Rank => MemberRange::Indices(integer(min)?, integer(max)?),
            _ => MemberRange::Between(RangeBorder::parse(unit, min, false)?, RangeBorder::parse(unit, max, true)?),
        })
    }

    #[inline]
    fn ranks(self, set: CollectionView<'_>) -> Range<usize> {
        match self {
            MemberRange::Indices(start, stop) => index_range(set.len(), start, stop),
            MemberRange::Between(min, max) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        }
    }
}

/// A part of some ranks, which is counted from their start or from their end.
#[inline]
fn part_of(ranks: Range<usize>, part: Range<usize>, is_reversed: bool) -> Range<usize> {
    let (from, to) = (part.start.min(ranks.len()), part.end.min(ranks.len()));
    if is_reversed { ranks.end - to..ranks.end - from } else { ranks.start + from..ranks.start + to }
}

/// What ZRANGE and its relatives ask for.
#[derive(Debug)]
struct RangeQuery<'a> {
    range: MemberRange<'a>,
    limit: Range<usize>,
    is_reversed: bool,
    with_scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Parses what follows the key. `fixed` has the unit and the direction, if the command's name says them.
    #[inline]
    fn parse(args: &[&'a [u8]], fixed: Option<(RangeUnit, bool)>, stores: bool) -> Result<Self, CommandFailure> {
        let (mut unit, mut is_reversed) = fixed.unzip();
        let (mut options, mut with_scores, mut offset, mut count) = (&args[2..], false, 0, -1);
        while let Some(word) = options.split_off_first() {
            match options {
                [first, most, rest @ ..] if is(word, "limit") => {
                    (offset, count, options) = (integer(first)?, integer(most)?, rest)
                }
                _ if !stores && is(word, "withscores") => with_scores = true,
                _ if is_reversed.is_none() && is(word, "rev") => is_reversed = Some(true),
                _ if unit.is_none() && is(word, "byscore") => unit = Some(Score),
                _ if unit.is_none() && is(word, "bylex") => unit = Some(Name),
                _ => return Err(CommandFailure::SYNTAX),
            }
        }
        let (unit, is_reversed) = (unit.unwrap_or(Rank), is_reversed.unwrap_or(false));
        if unit == Rank && count != -1 {
            return Err(CommandFailure::Text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        } else if unit == Name && with_scores {
            return Err(CommandFailure::Text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (min, max) = if is_reversed && unit != Rank { (args[1], args[0]) } else { (args[0], args[1]) };
        // A negative offset skips all, and a negative count takes all.
        let [offset, count] = [offset, count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let limit = offset..offset.saturating_add(count);
        Ok(RangeQuery { range: MemberRange::parse(unit, min, max)?, limit, is_reversed, with_scores })
    }

    #[inline]
    fn ranks(&self, set: CollectionView<'_>) -> Range<usize> {
        match self.range {
            MemberRange::Indices(..) => part_of(0..set.len(), self.range.ranks(set), self.is_reversed),
            MemberRange::Between(..) => part_of(self.range.ranks(set), self.limit.clone(), self.is_reversed),
        }
    }
}

fn read(ctx: &mut CommandContext<'_>, fixed: Option<(RangeUnit, bool)>) -> CommandResult {
    let query = RangeQuery::parse(&ctx.args[2..], fixed, false)?;
    let Some(set) = ctx.store.collection(ctx.args[1], SortedSet, ctx.now)? else {
        ctx.out.array(0);
        return Ok(());
    };
    let (ranks, listing) = (query.ranks(set), MemberListing::new(query.with_scores, ctx.out));
    listing.header(ctx.out, ranks.len());
    long::reply_elements(ctx.out, set, (ranks, query.is_reversed), move |member, out| listing.write(member, out));
    Ok(())
}

/// `ZRANGESTORE target source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]`.
pub(super) fn store(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (target, query) = (ctx.args[1], RangeQuery::parse(&ctx.args[3..], None, true)?);
    let source = ctx.store.collection(ctx.args[2], SortedSet, ctx.now)?;
    let (ranks, source) = source.map_or((0..0, None), |set| (query.ranks(set), Some(set.freeze())));
    let (mut draft, mut meter, len) = (ctx.store.new_draft(target, SortedSet), WorkMeter::default(), ranks.len());
    let mut room = ctx.store.result_room();
    long::compute_and_store(ctx, len, target, async move {
        if let Some(source) = &source {
            for member in source.view().range(ranks) {
                draft.put(member);
                room.hold(draft.held_bytes())?;
                meter.tick().await;
            }
        }
        Ok((draft, long::integer(len as i64)))
    })
}

/// `ZCOUNT key min max`, and its like.
pub(super) fn count(ctx: &mut CommandContext<'_>, unit: RangeUnit) -> CommandResult {
    let range = MemberRange::parse(unit, ctx.args[2], ctx.args[3])?;
    let set = ctx.store.collection(ctx.args[1], SortedSet, ctx.now)?;
    ctx.out.integer(set.map_or(0, |set| range.ranks(set).len() as i64));
    Ok(())
}

/// `ZREMRANGEBYRANK key start stop`, and its like.
pub(super) fn remove(ctx: &mut CommandContext<'_>, unit: RangeUnit) -> CommandResult {
    let (key, range) = (ctx.args[1], MemberRange::parse(unit, ctx.args[2], ctx.args[3])?);
    let mut open = ctx.store.open_collection(key, SortedSet, Growth::NONE, ctx.now)?;
    let mut set = open.editor();
    let ranks = range.ranks(set.view());
    ctx.out.integer(ranks.len() as i64);
    set.cut(ranks);
    Ok(())
}

/// What ZPOPMIN, ZPOPMAX or ZMPOP asks for.
#[derive(Clone, Copy, Debug)]
struct MemberPop {
    count: usize,
    takes_highest: bool,
    /// `None` if the protocol decides.
    listing: Option<MemberListing>,
    names_key: bool,
}

impl MemberPop {
    /// Pops from a key and replies. Returns false, without a reply, if there is no such key.
    fn run(self, ctx: &mut CommandContext<'_>, key: &[u8]) -> Result<bool, CommandFailure> {
        let ranks_of = |set: CollectionView<'_>| part_of(0..set.len(), 0..self.count, self.takes_highest);
        let write = move |member: Element<'_>, out: &mut dyn Reply| self.listing(out).write(member, out);
        if self.count > SHORT_WORK {
            let Some(set) = ctx.store.draft_of(key, SortedSet, ctx.now)? else { return Ok(false) };
            let (ranks, name) = (ranks_of(set.view()), key.to_vec());
            let members = ranks.len();
            let header = move |out: &mut dyn Reply| self.header(out, &name, members);
            return long::pop_ranks(ctx, (key, set), (ranks, self.takes_highest), header, write).map(|()| true);
        }
        let mut open = ctx.store.open_collection(key, SortedSet, Growth::NONE, ctx.now)?;
        let mut set = open.editor();
        if set.view().is_empty() {
            return Ok(false);
        }
        let ranks = ranks_of(set.view());
        self.header(ctx.out, key, ranks.len());
        long::reply_elements(ctx.out, set.view(), (ranks.clone(), self.takes_highest), write);
        set.cut(ranks);
        Ok(true)
    }

    #[inline]
    fn listing(self, out: &dyn Reply) -> MemberListing {
        self.listing.unwrap_or_else(|| MemberListing::new(true, out))
    }

    fn header(self, out: &mut dyn Reply, key: &[u8], members: usize) {
        if self.names_key {
            out.array(2);
            out.bulk(Database::of(key).1);
        }
        self.listing(out).header(out, members);
    }
}

fn pop(ctx: &mut CommandContext<'_>, takes_highest: bool) -> CommandResult {
    let (count, listing) = match ctx.args[2..] {
        [] => (1, Some(MemberListing::Flat)),
        [count] => (count_from(0, count, NOT_POSITIVE)?, None),
        _ => return Err(CommandFailure::SYNTAX),
    };
    if !(MemberPop { count, takes_highest, listing, names_key: false }).run(ctx, ctx.args[1])? {
        ctx.out.array(0);
    }
    Ok(())
}

fn pop_one_from_first(ctx: &mut CommandContext<'_>, takes_highest: bool) -> CommandResult {
    for key in keys_before_timeout(ctx.args, ctx.now)? {
        let mut open = ctx.store.open_collection(key, SortedSet, Growth::NONE, ctx.now)?;
        let mut set = open.editor();
        let ranks = part_of(0..set.view().len(), 0..1, takes_highest);
        if let Some(member) = set.view().at(ranks.start) {
            ctx.out.array(3);
            ctx.out.bulk(Database::of(key).1);
            MemberListing::Flat.write(member, ctx.out);
            set.cut(ranks);
            return Ok(());
        }
    }
    ctx.out.null_array();
    Ok(())
}

fn pop_from_first(ctx: &mut CommandContext<'_>, first_key: usize) -> CommandResult {
    let keys = movable::counted("zmpop", ctx.args, first_key, 1)?;
    let (takes_highest, options) = match &ctx.args[keys.end..] {
        [end, options @ ..] if is(end, "min") || is(end, "max") => (is(end, "max"), options),
        _ => return Err(CommandFailure::SYNTAX),
    };
    let (count, rest) = match options {
        [word, count, rest @ ..] if is(word, "count") => {
            (count_from(1, count, "ERR count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if !rest.is_empty() {
        return Err(CommandFailure::SYNTAX);
    }
    let pop = MemberPop { count, takes_highest, listing: Some(MemberListing::Pairs), names_key: true };
    for key in &ctx.args[keys] {
        ctx.notify(key, &[if takes_highest { "zpopmax" } else { "zpopmin" }]);
        if pop.run(ctx, key)? {
            return Ok(());
        }
    }
    ctx.out.null_array();
    Ok(())
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(crate) fn zrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, None)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(crate) fn zrevrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, Some((Rank, true)))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrangebyscore(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, Some((Score, false)))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrevrangebyscore(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, Some((Score, true)))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(crate) fn zrangebylex(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, Some((Name, false)))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(crate) fn zrevrangebylex(ctx: &mut CommandContext<'_>) -> CommandResult {
    read(ctx, Some((Name, true)))
}

/// `ZPOPMIN key [count]`
pub(crate) fn zpopmin(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop(ctx, false)
}

/// `ZPOPMAX key [count]`
pub(crate) fn zpopmax(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop(ctx, true)
}

/// `ZMPOP numkeys key … MIN | MAX [COUNT count]`
pub(crate) fn zmpop(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop_from_first(ctx, 2)
}

/// `BZMPOP timeout numkeys key … MIN | MAX [COUNT count]`
pub(crate) fn bzmpop(ctx: &mut CommandContext<'_>) -> CommandResult {
    timeout_ms(ctx.args[1], ctx.now).and_then(|_| pop_from_first(ctx, 3))
}

/// `BZPOPMIN key … timeout`
pub(crate) fn bzpopmin(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop_one_from_first(ctx, false)
}

/// `BZPOPMAX key … timeout`
pub(crate) fn bzpopmax(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop_one_from_first(ctx, true)
}

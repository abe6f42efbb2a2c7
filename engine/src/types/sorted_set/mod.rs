//! Sorted sets: the commands that name members.
//!
//! Not here: ranges and pops (`ranges.rs`), and unions, intersections and differences (`algebra.rs`).

mod algebra;
mod geo;
mod ranges;
mod rows;
#[cfg(test)]
mod tests;

use crate::collection::CollectionKind::SortedSet;
use crate::collection::{CollectionEditor, Element, PutOutcome};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{self, ItemsReply, ItemsWrite};
use crate::command::number::{DoubleText, parse_double};
use crate::command::{CommandContext, elements};
use crate::reply::Reply;
use crate::store::Growth;

pub(super) use ranges::*;
pub(crate) use rows::{DESCRIPTION, ROWS};

/// Whether an argument is this word, in any case.
#[inline]
pub(crate) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

#[inline]
pub(super) fn float(text: &[u8]) -> Result<f64, CommandFailure> {
    parse_double(text).ok_or(CommandFailure::Text("ERR value is not a valid float"))
}

/// A member as it is stored: the sum turns -0 into 0.
#[inline]
fn member(name: &[u8], score: f64) -> Element<'_> {
    Element::scored(name, score + 0.0)
}

fn score_or_null(out: &mut dyn Reply, score: Option<f64>) {
    match score {
        Some(score) => out.double(score),
        None => out.null(),
    }
}

/// How a reply lists members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberListing {
    Names,
    /// Names and scores in turn.
    Flat,
    /// An array for each name with its score.
    Pairs,
}

impl MemberListing {
    #[inline]
    fn new(with_scores: bool, out: &dyn Reply) -> MemberListing {
        match with_scores {
            false => MemberListing::Names,
            true if out.is_resp3() => MemberListing::Pairs,
            true => MemberListing::Flat,
        }
    }

    #[inline]
    fn header(self, out: &mut dyn Reply, members: usize) {
        out.array(if self == MemberListing::Flat { 2 * members } else { members });
    }

    #[inline]
    fn write(self, member: Element<'_>, out: &mut dyn Reply) {
        if self == MemberListing::Pairs {
            out.array(2);
        }
        out.bulk(member.name);
        if self != MemberListing::Names {
            out.double(member.score());
        }
    }
}

/// The options of ZADD and GEOADD.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberOptions {
    pub(super) only_new: bool,
    pub(super) only_known: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl MemberOptions {
    /// Takes options from the front of `args`: GT, LT and INCR only if the command `has_scores`.
    #[inline]
    pub(super) fn take(args: &mut &[&[u8]], has_scores: bool) -> MemberOptions {
        let mut options = MemberOptions::default();
        while let [word, rest @ ..] = *args {
            match word {
                _ if is(word, "nx") => options.only_new = true,
                _ if is(word, "xx") => options.only_known = true,
                _ if is(word, "ch") => options.counts_changes = true,
                _ if has_scores && is(word, "gt") => options.only_greater = true,
                _ if has_scores && is(word, "lt") => options.only_less = true,
                _ if has_scores && is(word, "incr") => options.increments = true,
                _ => break,
            }
            *args = rest;
        }
        options
    }

    fn allow(self, old: Option<f64>, new: f64) -> bool {
        let keeps = |old| self.only_new || self.only_greater && new <= old || self.only_less && new >= old;
        !old.map_or(self.only_known, keeps)
    }

    /// Gives a member a score, if the options allow that. Returns whether the reply counts it.
    #[inline]
    pub(super) fn put(self, set: &mut CollectionEditor<'_>, name: &[u8], score: f64) -> bool {
        let is_conditional = self.only_new || self.only_known || self.only_greater || self.only_less;
        if is_conditional && !self.allow(set.view().get(name).map(|old| old.score()), score) {
            return false;
        }
        let outcome = set.put(member(name, score));
        outcome == PutOutcome::Added || self.counts_changes && outcome == PutOutcome::Replaced
    }
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member …`
pub(super) fn zadd(ctx: &mut CommandContext<'_>) -> CommandResult {
    add(ctx, false)
}

/// `ZINCRBY key increment member`
pub(super) fn zincrby(ctx: &mut CommandContext<'_>) -> CommandResult {
    add(ctx, true)
}

fn add(ctx: &mut CommandContext<'_>, increments: bool) -> CommandResult {
    let mut args = &ctx.args[2..];
    let options = MemberOptions::take(&mut args, true);
    let ([[score, name], others @ ..], []) = args.as_chunks() else { return Err(CommandFailure::SYNTAX) };
    if options.only_new && options.only_known {
        return Err(CommandFailure::Text("ERR XX and NX options at the same time are not compatible"));
    } else if u8::from(options.only_new) + u8::from(options.only_greater) + u8::from(options.only_less) > 1 {
        return Err(CommandFailure::Text("ERR GT, LT, and/or NX options at the same time are not compatible"));
    } else if options.increments && !others.is_empty() {
        return Err(CommandFailure::Text("ERR INCR option supports a single increment-element pair"));
    }
    if !increments && !options.increments {
        let put = move |set: &mut CollectionEditor<'_>, [score, name]: [&[u8]; 2]| {
            Ok(options.put(set, name, float(score)?).into())
        };
        let write = ItemsWrite { kind: SortedSet, args, grows: true };
        return write.each_checked(ctx, ItemsReply::Sum, |[score, _]| float(score).map(drop), put);
    }
    let score = float(score)?;
    ctx.notify(ctx.args[1], &["zincr"]);
    let mut open = ctx.store.open_collection(ctx.args[1], SortedSet, Growth::of(args), ctx.now)?;
    let mut set = open.editor();
    let old = set.view().get(name).map(|old| old.score());
    let sum = Some(old.map_or(score, |old| old + score)).filter(|sum| options.allow(old, *sum));
    if sum.is_some_and(f64::is_nan) {
        return Err(CommandFailure::Text("ERR resulting score is not a number (NaN)"));
    } else if let Some(sum) = sum {
        set.put(member(name, sum));
    }
    score_or_null(ctx.out, sum);
    Ok(())
}

/// `ZREM key member …`
pub(super) fn zrem(ctx: &mut CommandContext<'_>) -> CommandResult {
    let write = ItemsWrite { kind: SortedSet, args: &ctx.args[2..], grows: false };
    write.each(ctx, ItemsReply::Sum, |set, [name]| set.remove(name).into())
}

/// `ZSCORE key member`
pub(super) fn zscore(ctx: &mut CommandContext<'_>) -> CommandResult {
    let set = ctx.store.collection(ctx.args[1], SortedSet, ctx.now)?;
    score_or_null(ctx.out, set.and_then(|set| set.get(ctx.args[2])).map(|found| found.score()));
    Ok(())
}

/// `ZMSCORE key member …`.
/// Replies with what `write` makes of the score of each member behind the key.
pub(super) fn reply_scores(ctx: &mut CommandContext<'_>, write: fn(&mut dyn Reply, Option<f64>)) -> CommandResult {
    items::reply_each(ctx, SortedSet, &ctx.args[2..], move |found, out| write(out, found.map(|it| it.score())))
}

/// `ZRANK key member [WITHSCORE]`
pub(super) fn zrank(ctx: &mut CommandContext<'_>) -> CommandResult {
    rank(ctx, "zrank", false)
}

/// `ZREVRANK key member [WITHSCORE]`
pub(super) fn zrevrank(ctx: &mut CommandContext<'_>) -> CommandResult {
    rank(ctx, "zrevrank", true)
}

fn rank(ctx: &mut CommandContext<'_>, name: &str, is_reversed: bool) -> CommandResult {
    let with_score = match ctx.args[3..] {
        [] => false,
        [word] if is(word, "withscore") => true,
        [_] => return Err(CommandFailure::SYNTAX),
        _ => return Err(CommandFailure::Message(format!("ERR wrong number of arguments for '{name}' command"))),
    };
    let found = ctx.store.collection(ctx.args[1], SortedSet, ctx.now)?.and_then(|set| {
        let found = set.get(ctx.args[2])?;
        let rank = set.rank_of(found);
        Some((if is_reversed { set.len() - 1 - rank } else { rank }, found.score()))
    });
    match found {
        Some((rank, score)) if with_score => {
            ctx.out.array(2);
            ctx.out.integer(rank as i64);
            ctx.out.double(score);
        }
        Some((rank, _)) => ctx.out.integer(rank as i64),
        None if with_score => ctx.out.null_array(),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(super) fn zrandmember(ctx: &mut CommandContext<'_>) -> CommandResult {
    elements::random(ctx, SortedSet, Some(("withscores", |it, out| out.double(it.score()))))
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
pub(super) fn zscan(ctx: &mut CommandContext<'_>) -> CommandResult {
    elements::scan(ctx, SortedSet, Some(|it, out| out.bulk(DoubleText::new(it.score()).as_bytes())))
}

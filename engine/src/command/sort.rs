//! SORT and SORT_RO: the elements of a list, a set or a sorted set, ordered as numbers or as bytes.
//!
//! Reading the keys of patterns needs a store, so it cannot pause; with GET, which reads after the sorting, neither
//! can the sorting.
//!
//! Not here: what patterns mean, and where their keys are read (`sort_patterns.rs`).

use std::ops::Range;

use super::elements::{bulk_or_null, integer, parts_of};
use super::failure::{CommandFailure, CommandResult, ReplyEnd};
use super::long::{self, ResultRoom, WorkMeter};
use super::number::parse_double;
use super::ranking::ElementRanking;
use super::sort_patterns::{FetchedValues, PatternReader, PatternSource, SortPattern};
use super::{CommandContext, Flags, Spec};
use crate::collection::CollectionKind::{List, Set, SortedSet};
use crate::collection::{Collection, Element};
use crate::types::sorted_set::is;

#[derive(Debug, Default)]
struct SortOrder {
    keeps_order: bool,
    is_descending: bool,
    compares_bytes: bool,
    /// By rank; `None` if the elements are their own weights.
    weights: Option<FetchedValues>,
    /// The places in the order that are wanted.
    limit: Range<usize>,
}

impl SortOrder {
    async fn ranks(self, source: &Collection, room: &mut ResultRoom) -> Result<Vec<usize>, CommandFailure> {
        let (source, mut meter) = (source.view(), WorkMeter::default());
        if self.keeps_order {
            room.hold(self.limit.len() * size_of::<usize>())?;
            let mut ranks = Vec::with_capacity(self.limit.len());
            for nth in self.limit {
                ranks.push(if self.is_descending && source.kind() != Set { source.len() - 1 - nth } else { nth });
                meter.tick().await;
            }
            return Ok(ranks);
        }
        let mut ranking = ElementRanking::new(self.limit.end, self.is_descending);
        for (rank, element) in source.iter().enumerate() {
            let weight = self.weights.as_ref().map_or(Some(element.name), |weights| weights.get(rank));
            let key = if self.compares_bytes { (0, weight) } else { (numeric(weight)?, Some(element.name)) };
            ranking.add(key, rank);
            room.hold(ranking.held_bytes())?;
            meter.tick().await;
        }
        Ok(ranking.finish(self.limit.start).await)
    }
}

/// An integer that ascends with a number. A missing one is 0.
fn numeric(weight: Option<&[u8]>) -> Result<i64, CommandFailure> {
    let number = weight.map_or(Some(0.0), parse_double);
    let number = number.ok_or(CommandFailure::Text("ERR One or more scores can't be converted into double"))?;
    Ok(number.abs().to_bits() as i64 * number.signum() as i64)
}

#[derive(Debug)]
enum SortResult {
    Elements { source: Collection, ranks: Vec<usize>, _room: ResultRoom },
    Values(FetchedValues),
}

impl SortResult {
    fn len(&self) -> usize {
        match self {
            SortResult::Elements { ranks, .. } => ranks.len(),
            SortResult::Values(values) => values.len(),
        }
    }

    fn get(&self, nth: usize) -> Option<&[u8]> {
        match self {
            SortResult::Elements { source, ranks, .. } => source.view().at(ranks[nth]).map(|element| element.name),
            SortResult::Values(values) => values.get(nth),
        }
    }
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE target]`
pub(super) fn sort(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, true, PatternSource::OwnShard)
}

/// `SORT_RO`: the same without STORE.
pub(super) fn sort_ro(ctx: &mut CommandContext<'_>) -> CommandResult {
    run(ctx, false, PatternSource::OwnShard)
}

impl Spec {
    /// For a `SORT` whose `BY` asks for no order: the same in the order of the bytes. A script gets a set like that.
    pub fn in_order_of_bytes<'a>(&self, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        self.has_patterns().then_some(())?;
        let by = Vec::from_iter(super::movable::sort_options(args).filter(|(word, _)| *word == "by").map(|(_, at)| at));
        by.iter().find(|at| !args[**at].contains(&b'*'))?;
        let mut sorted = args.to_vec();
        by.into_iter().for_each(|at| sorted[at - 1..=at].fill(b"alpha"));
        Some(sorted)
    }

    /// Runs a command that has a [`Spec::key_pattern`]. The keys of its patterns may be anywhere: `reader` reads them.
    pub fn run_with_reader(&self, ctx: &mut CommandContext<'_>, reader: &mut PatternReader<'_>) {
        run(ctx, self.flags.contains(Flags::WRITE), PatternSource::Reader(reader)).end(ctx);
    }
}

fn run(ctx: &mut CommandContext<'_>, may_store: bool, mut keys: PatternSource<'_, '_>) -> CommandResult {
    let (key, mut options, hash) = (ctx.args[1], &ctx.args[2..], ctx.store.locate(ctx.args[1]));
    let mut order = SortOrder::default();
    let (mut by, mut gets, mut target, mut limit) = (None, Vec::new(), None, [0, -1]);
    while let Some(word) = options.split_off_first() {
        let mut value = || options.split_off_first().copied().ok_or(CommandFailure::SYNTAX);
        match word {
            _ if is(word, "asc") || is(word, "desc") => order.is_descending = is(word, "desc"),
            _ if is(word, "alpha") => order.compares_bytes = true,
            _ if is(word, "limit") => {
                let (offset, count) = (value()?, value()?);
                limit = [integer(offset)?, integer(count)?];
            }
            _ if is(word, "by") => match keys.pattern(value()?, ctx)? {
                pattern @ SortPattern::Key { .. } => by = Some(pattern),
                _ => order.keeps_order = true,
            },
            _ if is(word, "get") => gets.push(keys.pattern(value()?, ctx)?),
            _ if may_store && is(word, "store") => target = Some(value()?),
            _ => return Err(CommandFailure::SYNTAX),
        }
    }
    let kind = ctx.store.kind_of(hash, key, ctx.now).filter(|kind| matches!(kind, Set | SortedSet)).unwrap_or(List);
    let source = ctx.store.collection(key, kind, ctx.now)?.map_or_else(|| Collection::new(kind, 0), |it| it.freeze());
    let len = source.view().len();
    let [offset, count] = [limit[0].max(0), limit[1]].map(|number| usize::try_from(number).unwrap_or(len).min(len));
    order.limit = offset..len.min(offset + count);
    if order.keeps_order && kind == Set && target.is_some() {
        // What is stored must not depend on the shape of a set.
        (order.keeps_order, order.compares_bytes) = (false, true);
    } else if let Some(by) = by.filter(|_| !order.keeps_order) {
        order.weights = Some(FetchedValues::new(ctx, &mut keys, source.view().iter(), &[by])?);
    }
    let mut room = ctx.store.result_room();
    if gets.is_empty() {
        let work = if order.keeps_order { order.limit.len() } else { len };
        return deliver(ctx, work, target, async move {
            let ranks = order.ranks(&source, &mut room).await?;
            Ok(SortResult::Elements { source, ranks, _room: room })
        });
    }
    let ranks = long::at_once(ctx, order.ranks(&source, &mut room))??;
    let sorted = ranks.into_iter().filter_map(|rank| source.view().at(rank));
    let result = SortResult::Values(FetchedValues::new(ctx, &mut keys, sorted, &gets)?);
    deliver(ctx, result.len(), target, async move { Ok(result) })
}

/// Replies with a result, or stores it as a list.
fn deliver(
    ctx: &mut CommandContext<'_>,
    work: usize,
    target: Option<&[u8]>,
    result: impl Future<Output = Result<SortResult, CommandFailure>> + Send + 'static,
) -> CommandResult {
    let Some(target) = target else {
        return long::compute(ctx, work, async move {
            let result = result.await?;
            Ok(parts_of(
                result.len(),
                |out, len| out.array(len),
                move |part, out| part.for_each(|nth| bulk_or_null(out, result.get(nth))),
            ))
        });
    };
    let (mut draft, mut meter) = (ctx.store.new_draft(target, List), WorkMeter::default());
    let mut room = ctx.store.result_room();
    long::compute_and_store(ctx, work, target, async move {
        let result = result.await?;
        for nth in 0..result.len() {
            draft.put(Element::plain(result.get(nth).unwrap_or_default()));
            room.hold(draft.held_bytes())?;
            meter.tick().await;
        }
        Ok((draft, long::integer(result.len() as i64)))
    })
}

#[cfg(test)]
mod tests {
    use super::super::rights::{Rights, RightsDenial};
    use super::super::sort_patterns::ELSEWHERE;
    use super::super::{resolve, testing::Console};

    #[test]
    fn elements_are_sorted_as_numbers_or_as_bytes() {
        Console::new().script(
            r#"
            rpush l 10 -2 9 -1.5           => (integer) 4
            sort l                         => ["-2", "-1.5", "9", "10"]
            sort l alpha desc limit 1 2    => ["10", "-2"]
            sort l by none desc limit -1 2 => ["-1.5", "9"]
            sort_ro l store t              => ERR syntax error
            rpush l ""                     => (integer) 5
            sort l                         => ERR One or more scores can't be converted into double
            sadd s b a                     => (integer) 2
            sort s                         => ERR One or more scores can't be converted into double
            sort s by none store l         => (integer) 2
            lrange l 0 -1                  => ["a", "b"]
            "#,
        );
    }

    #[test]
    fn patterns_read_in_the_database_and_the_shard_of_the_key_or_are_refused() {
        let mut console = Console::new();
        console.script(
            r#"
            rpush "\xff\x01{t}" a b c                        => (integer) 3
            mset "\xff\x01{t}a" 2 "\xff\x01{t}b" -1 {t}c 9   => OK
            hset "\xff\x01b{t}" f v                          => (integer) 1
            sort "\xff\x01{t}" by {t}* get # get *{t}->f     => ["b", "v", "c", (nil), "a", (nil)]
            sort "\xff\x01{t}" by {t}* limit 0 1 get *{t}    => [(nil)]
            rpush {t} {u}                                    => (integer) 1
            "#,
        );
        for pattern in ["w*", "{u}*", "{t*}", "*->{t}", "*{t}"] {
            assert_eq!(console.run(&format!("sort {{t}} by {pattern}")), ELSEWHERE.to_string(), "{pattern}");
        }
    }

    #[test]
    fn patterns_need_the_right_to_read_all_keys_and_a_target_the_right_to_write_it() {
        for (rules, line, denied) in [
            ("~a*", "sort a by none", None),
            ("~a*", "sort a by a*", Some(3)),
            ("~a* %W~*", "sort_ro a desc get a*", Some(4)),
            ("%R~*", "sort a by a* get a*", None),
            ("%R~* %W~b", "sort a store b store c", Some(5)),
        ] {
            let mut rights = Rights::all();
            ["resetkeys"].into_iter().chain(rules.split(' ')).for_each(|rule| rights.apply(rule.as_bytes()).unwrap());
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(rights.check(resolve(&args).unwrap(), &args).err(), denied.map(RightsDenial::Key), "{line}");
        }
    }
}

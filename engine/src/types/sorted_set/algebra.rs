//! Unions, intersections and differences of sorted sets. A set may take part: its members have the score 1.
//!
//! Scores are combined from the smallest operand to the largest, as in Valkey, so that sums are rounded alike.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MemberListing, is, member};
use crate::collection::CollectionKind::{Set, SortedSet};
use crate::collection::{Collection, CollectionDraft, Element};
use crate::command::elements::{count_from, parts_of};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::long::{self, ResultRoom, WorkMeter};
use crate::command::number::parse_double;
use crate::command::{CommandContext, movable};
use crate::store::StoreError;
use ScoredOperator::{Difference, Intersection, Union};
use ScoredResult::{Counted, Listed, Stored};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScoredOperator {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScoredResult {
    Listed,
    Stored,
    Counted,
}

#[derive(Debug)]
struct ScoredOperand {
    /// Shared by all mentions of a key, so that repeating it takes no memory.
    members: Arc<Collection>,
    weight: f64,
    /// Whether each member has the score 1, as those of a set have.
    is_counted: bool,
}

impl ScoredOperand {
    fn len(&self) -> usize {
        self.members.view().len()
    }

    /// Not a number if 0 meets infinity.
    fn score(&self, member: Element<'_>) -> f64 {
        if self.is_counted || self.members.view().kind() == Set { self.weight } else { self.weight * member.score() }
    }
}

fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn sum(one: f64, other: f64) -> f64 {
    number_or_zero(one + other)
}

#[derive(Debug)]
struct ScoredOperation {
    operator: ScoredOperator,
    /// At least one.
    operands: Vec<ScoredOperand>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// Where counting stops; 0 = nowhere.
    limit: usize,
}

impl ScoredOperation {
    fn parse(
        operator: ScoredOperator,
        mut operands: Vec<ScoredOperand>,
        result: ScoredResult,
        mut options: &[&[u8]],
    ) -> Result<ScoredOperation, CommandFailure> {
        let weighs = operator != Difference && result != Counted;
        let (mut aggregate, mut with_scores, mut limit) = (sum as fn(f64, f64) -> f64, false, 0);
        while let Some(word) = options.split_off_first() {
            if weighs && is(word, "weights") {
                let weights = options.split_off(..operands.len()).ok_or(CommandFailure::SYNTAX)?;
                for (operand, weight) in operands.iter_mut().zip(weights) {
                    operand.weight =
                        parse_double(weight).ok_or(CommandFailure::Text("ERR weight value is not a float"))?;
                }
            } else if weighs && is(word, "aggregate") {
                let name = options.split_off_first();
                operands.iter_mut().for_each(|operand| operand.is_counted = name.is_some_and(|name| is(name, "count")));
                aggregate = match name {
                    Some(name) if is(name, "sum") || is(name, "count") => sum,
                    Some(name) if is(name, "min") => |known, new| if new < known { new } else { known },
                    Some(name) if is(name, "max") => |known, new| if new > known { new } else { known },
                    _ => return Err(CommandFailure::SYNTAX),
                };
            } else if result == Listed && is(word, "withscores") {
                with_scores = true;
            } else if result == Counted && is(word, "limit") {
                let most = options.split_off_first().ok_or(CommandFailure::SYNTAX)?;
                limit = count_from(0, most, "ERR LIMIT can't be negative")?;
            } else {
                return Err(CommandFailure::SYNTAX);
            }
        }
        if operator != Difference {
            operands.sort_by_key(ScoredOperand::len);
        }
        Ok(ScoredOperation { operator, operands, aggregate, with_scores, limit })
    }

    /// The most members that it looks at.
    fn work(&self) -> usize {
        match self.operator {
            Union => self.operands.iter().map(ScoredOperand::len).sum(),
            _ => self.operands[0].len() * self.operands.len(),
        }
    }

    /// Shows `keep` each member of an intersection or a difference. Returns their number.
    async fn filter(&self, mut keep: impl FnMut(&[u8], f64) -> Result<(), StoreError>) -> Result<usize, StoreError> {
        let (first, mut meter, mut kept) = (&self.operands[0], WorkMeter::default(), 0);
        'members: for member in first.members.view().iter() {
            meter.tick().await;
            let mut score = number_or_zero(first.score(member));
            for other in &self.operands[1..] {
                meter.tick().await;
                match (self.operator, other.members.view().get(member.name)) {
                    (Intersection, Some(found)) => score = (self.aggregate)(score, other.score(found)),
                    (Difference, None) => {}
                    _ => continue 'members,
                }
            }
            keep(member.name, score)?;
            kept += 1;
            if kept == self.limit {
                break;
            }
        }
        Ok(kept)
    }

    /// Fills an empty draft with the result.
    async fn fill(
        &self,
        (mut draft, room): (CollectionDraft, &mut ResultRoom),
        element: fn(&[u8], f64) -> Element<'_>,
    ) -> Result<CollectionDraft, StoreError> {
        let mut put = |draft: &mut CollectionDraft, name: &[u8], score| {
            draft.put(element(name, score));
            room.hold(draft.held_bytes())
        };
        if self.operator != Union {
            self.filter(|name, score| put(&mut draft, name, score)).await?;
            return Ok(draft);
        }
        let mut meter = WorkMeter::default();
        for operand in &self.operands {
            for member in operand.members.view().iter() {
                let own = number_or_zero(operand.score(member));
                let score = draft.view().get(member.name).map_or(own, |known| (self.aggregate)(known.score(), own));
                put(&mut draft, member.name, score)?;
                meter.tick().await;
            }
        }
        Ok(draft)
    }
}

fn operands(ctx: &mut CommandContext<'_>, keys: &[&[u8]]) -> Result<Vec<ScoredOperand>, CommandFailure> {
    let (mut frozen, empty) = (BTreeMap::new(), Arc::new(Collection::new(SortedSet, 0)));
    let operand = |&key| {
        let kind = ctx.store.kind_of(ctx.store.locate(key), key, ctx.now).filter(|kind| *kind == Set);
        let members = match ctx.store.collection(key, kind.unwrap_or(SortedSet), ctx.now)? {
            Some(view) => frozen.entry(key).or_insert_with(|| Arc::new(view.freeze())),
            None => &empty,
        };
        Ok(ScoredOperand { members: Arc::clone(members), weight: 1.0, is_counted: false })
    };
    keys.iter().map(operand).collect()
}

/// `ZUNION numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`, and its like.
pub(super) fn run(
    ctx: &mut CommandContext<'_>,
    name: &str,
    operator: ScoredOperator,
    result: ScoredResult,
) -> CommandResult {
    let args = ctx.args;
    let keys = movable::counted(name, args, if result == Stored { 3 } else { 2 }, 1)?;
    let operation = ScoredOperation::parse(operator, operands(ctx, &args[keys.clone()])?, result, &args[keys.end..])?;
    let (work, mut room) = (operation.work(), ctx.store.result_room());
    match result {
        Counted => {
            long::compute(ctx, work, async move { Ok(long::integer(operation.filter(|_, _| Ok(())).await? as i64)) })
        }
        Stored => {
            let draft = ctx.store.new_draft(args[1], SortedSet);
            long::compute_and_store(ctx, work, args[1], async move {
                let draft = operation.fill((draft, &mut room), member).await?;
                let reply = long::integer(draft.view().len() as i64);
                Ok((draft, reply))
            })
        }
        Listed => {
            let draft = CollectionDraft::new(Collection::new(SortedSet, ctx.store.keyspace().seed));
            let listing = MemberListing::new(operation.with_scores, ctx.out);
            long::compute(ctx, work, async move {
                let set = operation.fill((draft, &mut room), |name, score| Element::scored(name, score)).await?;
                let set = set.into_collection();
                let parts = parts_of(
                    set.view().len(),
                    move |out, len| listing.header(out, len),
                    move |ranks, out| {
                        set.view().range(ranks).for_each(|member| listing.write(member, out));
                    },
                );
                Ok(long::keeping(room, parts))
            })
        }
    }
}

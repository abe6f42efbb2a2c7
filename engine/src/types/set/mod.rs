//! Commands on sets. Unions, intersections and differences are computed from frozen views, and can pause.

mod rows;

use crate::collection::CollectionKind::Set;
use crate::collection::{Collection, CollectionDraft, Element, PutOutcome};
use crate::command::elements::{self, NOT_POSITIVE, count_from, shuffled, write_name};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{self, ItemsReply, ItemsWrite};
use crate::command::long::{self, ResultRoom, SHORT_WORK, WorkMeter};
use crate::command::replay::{SentCommand, StreamChange};
use crate::command::{CommandContext, movable};
use crate::hot::splitmix;
use crate::store::{Growth, StoreError};
pub(crate) use rows::{DESCRIPTION, ROWS};

/// `SADD key member...`
pub(super) fn sadd(ctx: &mut CommandContext<'_>) -> CommandResult {
    let write = ItemsWrite { kind: Set, args: &ctx.args[2..], grows: true };
    write.each(ctx, ItemsReply::Sum, |set, [member]| (set.put(Element::plain(member)) == PutOutcome::Added).into())
}

/// `SREM key member...`
pub(super) fn srem(ctx: &mut CommandContext<'_>) -> CommandResult {
    let write = ItemsWrite { kind: Set, args: &ctx.args[2..], grows: false };
    write.each(ctx, ItemsReply::Sum, |set, [member]| set.remove(member).into())
}

/// `SMOVE source destination member`. It adds first, so that a refusal loses no member.
pub(super) fn smove(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (source, target, member) = (ctx.args[1], ctx.args[2], ctx.args[3]);
    let is_member = ctx.store.collection(source, Set, ctx.now)?.map(|set| set.get(member).is_some());
    if is_member == Some(false) {
        ctx.store.collection(target, Set, ctx.now)?;
    } else if is_member.is_some() && source != target {
        ctx.notify(source, &["srem"]);
        ctx.notify(target, &["sadd"]);
        ctx.store.write_collection(target, Set, Growth::of(&[member]), ctx.now)?.put(Element::plain(member));
        ctx.store.write_collection(source, Set, Growth::NONE, ctx.now)?.remove(member);
    }
    ctx.out.integer(is_member.map_or(0, i64::from));
    Ok(())
}

/// `SISMEMBER key member`
pub(super) fn sismember(ctx: &mut CommandContext<'_>) -> CommandResult {
    let set = ctx.store.collection(ctx.args[1], Set, ctx.now)?;
    ctx.out.integer(set.is_some_and(|set| set.get(ctx.args[2]).is_some()).into());
    Ok(())
}

/// `SMISMEMBER key member...`
pub(super) fn smismember(ctx: &mut CommandContext<'_>) -> CommandResult {
    items::reply_each(ctx, Set, &ctx.args[2..], |found, out| out.integer(found.is_some().into()))
}

/// `SMEMBERS key`
pub(super) fn smembers(ctx: &mut CommandContext<'_>) -> CommandResult {
    let set = ctx.store.collection(ctx.args[1], Set, ctx.now)?;
    ctx.out.set(set.map_or(0, |set| set.len()));
    if let Some(set) = set {
        long::reply_elements(ctx.out, set, (0..set.len(), false), write_name);
    }
    Ok(())
}

/// `SPOP key [count]`
pub(super) fn spop(ctx: &mut CommandContext<'_>) -> CommandResult {
    let count = match ctx.args[2..] {
        [] => None,
        [count] => Some(count_from(0, count, NOT_POSITIVE)?),
        _ => return Err(CommandFailure::SYNTAX),
    };
    let (key, most, mut seed) = (ctx.args[1], count.unwrap_or(1), ctx.store.budget_mut().draw());
    if most > SHORT_WORK
        && let Some(set) = ctx.store.draft_of(key, Set, ctx.now)?
        && let Some(room) = ctx.store.room_for_edits(key, if most < set.view().len() { most } else { 0 })
    {
        return pop_many(ctx, (set, room), most, seed);
    }
    let mut open = ctx.store.open_collection(key, Set, Growth::NONE, ctx.now)?;
    let mut set = open.editor();
    match count {
        Some(count) => ctx.out.set(count.min(set.view().len())),
        None if set.view().is_empty() => ctx.out.null(),
        None => {}
    }
    let mut name = Vec::new();
    for _ in 0..most {
        let Some(member) = elements::pick(set.view(), splitmix(&mut seed)) else { break };
        member.name.clone_into(&mut name);
        ctx.out.bulk(&name);
        set.remove(&name);
    }
    Ok(())
}

fn pop_many(
    ctx: &mut CommandContext<'_>,
    (mut set, room): (CollectionDraft, ResultRoom),
    count: usize,
    seed: u64,
) -> CommandResult {
    fn popped(set: &Collection, seed: u64, nth: usize) -> &[u8] {
        set.view().at(shuffled(set.view().len(), seed, nth)).expect("a shuffle gives ranks").name
    }
    let (key, before, len) = (ctx.args[1], set.view().freeze(), set.view().len());
    if count >= len {
        return long::pop_ranks(ctx, (key, set), (0..len, false), move |out| out.set(len), write_name);
    }
    long::compute_and_store(ctx, count, key, async move {
        let mut meter = WorkMeter::default();
        for nth in 0..count {
            set.remove(popped(&before, seed, nth));
            meter.tick().await;
        }
        let reply = elements::parts_of(
            count,
            |out, len| out.set(len),
            move |step, out| {
                step.for_each(|nth| out.bulk(popped(&before, seed, nth)));
            },
        );
        Ok((set, long::keeping(room, reply)))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// The result of an operation: the members of `sources` that are in all `filters`, or, for a difference, in none.
#[derive(Debug)]
struct SetOperands {
    operation: SetOperation,
    sources: Vec<Collection>,
    filters: Vec<Collection>,
}

impl SetOperands {
    fn read(ctx: &mut CommandContext<'_>, operation: SetOperation, keys: &[&[u8]]) -> Result<Self, CommandFailure> {
        // A packed set is copied, so naming it again and again must cost nothing.
        let mut others = keys[1..].to_vec();
        others.sort_unstable();
        others.dedup();
        let (mut sources, seed) = (Vec::new(), ctx.store.keyspace().seed);
        for key in keys[..1].iter().chain(&others) {
            let set = ctx.store.collection(key, Set, ctx.now)?;
            sources.push(set.map_or_else(|| Collection::new(Set, seed), |set| set.freeze()));
        }
        if operation == SetOperation::Intersection {
            sources.sort_by_key(|set| set.view().len());
        }
        let mut filters = if operation == SetOperation::Union { Vec::new() } else { sources.split_off(1) };
        filters.retain(|set| !set.view().is_empty());
        Ok(SetOperands { operation, sources, filters })
    }

    /// The most members that it looks at, or looks up.
    fn work(&self) -> usize {
        self.sources.iter().map(|set| set.view().len()).sum::<usize>() * (1 + self.filters.len())
    }

    /// Shows the members of the result until `take` returns false. A union may show one several times.
    async fn show(&self, mut take: impl FnMut(Element<'_>) -> bool) {
        let mut meter = WorkMeter::default();
        for source in &self.sources {
            'members: for member in source.view().iter() {
                meter.tick().await;
                for filter in &self.filters {
                    meter.tick().await;
                    if filter.view().get(member.name).is_some() == (self.operation == SetOperation::Difference) {
                        continue 'members;
                    }
                }
                if !take(member) {
                    return;
                }
            }
        }
    }

    async fn fill(&self, result: &mut CollectionDraft, room: &mut ResultRoom) -> Result<(), StoreError> {
        let mut held = Ok(());
        let put = |member: Element<'_>| {
            result.put(member);
            held = room.hold(result.held_bytes());
            held.is_ok()
        };
        self.show(put).await;
        held
    }
}

/// `SUNION key...`, and its like.
fn combine(ctx: &mut CommandContext<'_>, operation: SetOperation) -> CommandResult {
    let operands = SetOperands::read(ctx, operation, &ctx.args[1..])?;
    let mut result = CollectionDraft::new(Collection::new(Set, ctx.store.keyspace().seed));
    let mut room = ctx.store.result_room();
    long::compute(ctx, operands.work(), async move {
        operands.fill(&mut result, &mut room).await?;
        Ok(long::keeping(room, elements::whole(result.into_collection(), |out, len| out.set(len), write_name)))
    })
}

/// `SUNIONSTORE destination key...`, and its like.
fn combine_and_store(ctx: &mut CommandContext<'_>, operation: SetOperation) -> CommandResult {
    let (target, operands) = (ctx.args[1], SetOperands::read(ctx, operation, &ctx.args[2..])?);
    let (mut result, mut room) = (ctx.store.new_draft(target, Set), ctx.store.result_room());
    long::compute_and_store(ctx, operands.work(), target, async move {
        operands.fill(&mut result, &mut room).await?;
        let len = result.view().len();
        Ok((result, long::integer(len as i64)))
    })
}

/// `SINTERCARD numkeys key... [LIMIT limit]`
pub(super) fn sintercard(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (keys, mut limit) = (movable::counted("sintercard", ctx.args, 2, 1)?, 0);
    for option in ctx.args[keys.end..].chunks(2) {
        let value = option.get(1).filter(|_| option[0].eq_ignore_ascii_case(b"limit"));
        limit = count_from(0, value.ok_or(CommandFailure::SYNTAX)?, "ERR LIMIT can't be negative")?;
    }
    let operands = SetOperands::read(ctx, SetOperation::Intersection, &ctx.args[keys])?;
    long::compute(ctx, operands.work(), async move {
        let mut found = 0;
        let count = |_: Element<'_>| {
            found += 1;
            found != limit
        };
        operands.show(count).await;
        Ok(long::integer(found as i64))
    })
}

pub(crate) fn replay_move(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let &[_, from, to, member] = sent.words else { return None };
    if from == to { sent.reaching(0) } else { Some(StreamChange::Transfer { from, to, member }) }
}

#[cfg(test)]
mod tests {
    use crate::command::elements::tests::{numbers_in, spread};
    use crate::command::testing::Console;

    #[test]
    fn members_are_added_moved_and_removed() {
        Console::new().script(
            r#"
            SADD s 3 1 2 1 => (integer) 3
            SMEMBERS s => ~"1", "2", "3"~
            SMISMEMBER s 1 9 => [(integer) 1, (integer) 0]
            SSCAN s 0 MATCH 2 => ["0", ["2"]]
            SSCAN s 0 NOVALUES => ERR NOVALUES option can only be used in HSCAN
            SET text x => OK
            SMOVE s text 1 => WRONGTYPE Operation against a key holding the wrong kind of value
            SMOVE none text 1 => (integer) 0
            SMOVE s s 1 => (integer) 1
            SMOVE s t 9 => (integer) 0
            SMOVE s t 1 => (integer) 1
            SISMEMBER t 1 => (integer) 1
            SREM s 1 2 2 => (integer) 1
            SRANDMEMBER s -2 => ["3", "3"]
            SPOP s => "3"
            SPOP s => (nil)
            SPOP s 2 => ~~
            EXISTS s => (integer) 0
            "#,
        );
    }

    #[test]
    fn large_sets_are_combined_and_the_result_replaces_any_key() {
        let mut console = Console::new();
        console.run(&format!("SADD a {}", spread(0..2000)));
        console.run(&format!("SADD b {}", spread(1500..3000)));
        for (command, keys, members) in [
            ("SUNION", "a none b b", 0..3000),
            ("SINTER", "a b a", 1500..2000),
            ("SINTER", "a none b", 0..0),
            ("SDIFF", "a none b", 0..1500),
            ("SDIFF", "a b a", 0..0),
            ("SDIFF", "none a", 0..0),
        ] {
            assert!(numbers_in(&console.run(&format!("{command} {keys}"))).into_iter().eq(members.clone()), "{keys}");
            console.script(&format!("SET to x EX 9 => OK \n {command}STORE to {keys} => (integer) {}", members.len()));
            assert_eq!(console.run("TTL to"), if members.is_empty() { "(integer) -2" } else { "(integer) -1" });
            assert!(numbers_in(&console.run("SMEMBERS to")).into_iter().eq(members));
        }
        console.script("SINTERCARD 2 a b LIMIT 0 => (integer) 500 \n SINTERCARD 2 a b LIMIT 7 => (integer) 7");
    }

    #[test]
    fn pops_of_any_size_give_each_member_once() {
        let mut console = Console::new();
        console.run(&format!("SADD s {}", spread(0..4000)));
        let mut popped = console.run("SPOP s 100") + &console.run("SPOP s 2000");
        console.script("SCARD s => (integer) 1900");
        popped += &console.run("SPOP s 9000");
        assert!(numbers_in(&popped).into_iter().eq(0..4000));
        console.script("EXISTS s => (integer) 0");
    }
}

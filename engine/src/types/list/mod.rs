//! Commands on lists. Pushing, popping, trimming and access by index take logarithmic time. A search for an item works
//! on a frozen view, and can pause.
//!
//! Not here: waiting for an item (`blocking`).

mod rows;

use std::ops::Range;

use crate::collection::CollectionKind::List;
use crate::collection::{CollectionDraft, CollectionEditor, CollectionView};
use crate::command::blocking::{keys_before_timeout, timeout_ms};
use crate::command::elements::{
    self, NOT_POSITIVE, bulk_or_null, count_from, index_range, integer, signed_count, write_name,
};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{ItemsReply, ItemsWrite};
use crate::command::long::{self, ResultRoom, SHORT_WORK, STEP, WorkMeter};
use crate::command::replay::{SentCommand, StreamChange};
use crate::command::{CommandContext, movable};
use crate::database::Database;
use crate::reply::Reply;
use crate::store::{Growth, StoreError};
use ListEnd::{Left, Right};
pub(crate) use rows::{DESCRIPTION, ROWS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListEnd {
    Left,
    Right,
}

impl ListEnd {
    fn parse(word: &[u8]) -> Result<ListEnd, CommandFailure> {
        ListEnd::named(word, ["left", "right"])
    }

    fn named(word: &[u8], names: [&str; 2]) -> Result<ListEnd, CommandFailure> {
        let at = names.iter().position(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        at.map(|at| [Left, Right][at]).ok_or(CommandFailure::SYNTAX)
    }

    /// The events of a push and of a pop.
    fn events(self) -> [&'static str; 2] {
        if self == Left { ["lpush", "lpop"] } else { ["rpush", "rpop"] }
    }

    /// Where a count with this sign begins.
    fn of_sign(count: i64) -> ListEnd {
        if count < 0 { Right } else { Left }
    }

    /// The ranks of the `count` items at this end, as far as there are any.
    #[inline]
    fn ranks(self, list: CollectionView<'_>, count: usize) -> Range<usize> {
        if self == Left { 0..count.min(list.len()) } else { list.len().saturating_sub(count)..list.len() }
    }

    #[inline]
    fn item(self, list: CollectionView<'_>) -> Option<&[u8]> {
        list.at(self.ranks(list, 1).start).map(|item| item.name)
    }

    /// The items with their ranks, from this end on, without the first `skipped`.
    fn walk(self, list: CollectionView<'_>, skipped: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let mut ranks = if self == Left { skipped..list.len() } else { 0..list.len() - skipped };
        let mut items = list.range(ranks.clone());
        std::iter::from_fn(move || match self {
            Left => Some((ranks.next()?, items.next()?.name)),
            Right => Some((ranks.next_back()?, items.next_back()?.name)),
        })
    }

    /// Removes the first `most` items that equal `wanted`. Returns their number.
    async fn remove(self, list: &mut CollectionDraft, wanted: &[u8], most: usize) -> Result<usize, StoreError> {
        let (mut removed, mut kept, mut meter) = (0, 0, WorkMeter::default());
        loop {
            let (len, matches) = (list.view().len(), 0..STEP.min(most - removed));
            let ranks = search(self.walk(list.view(), kept), wanted, matches, &mut ResultRoom::default()).await?;
            for (nth, &rank) in ranks.iter().enumerate() {
                let rank = if self == Left { rank - nth } else { rank };
                list.cut(rank..rank + 1);
                kept = if self == Left { rank } else { len - 1 - rank - nth };
                meter.tick().await;
            }
            removed += ranks.len();
            if ranks.len() < STEP || removed == most {
                return Ok(removed);
            }
        }
    }

    #[inline]
    fn push(self, list: &mut CollectionEditor<'_>, item: &[u8]) {
        list.insert(if self == Left { 0 } else { list.view().len() }, item);
    }

    #[inline]
    fn cut(self, list: &mut CollectionEditor<'_>, count: usize) {
        list.cut(self.ranks(list.view(), count));
    }

    /// Removes up to `count` items, and replies with their array, which may follow the key. Returns false, without a
    /// reply, if there is no such key.
    fn pop_many(
        self,
        ctx: &mut CommandContext<'_>,
        (key, names_key): (&[u8], bool),
        count: usize,
    ) -> Result<bool, CommandFailure> {
        let header = move |out: &mut dyn Reply, key: &[u8], items| {
            if names_key {
                out.array(2);
                out.bulk(Database::of(key).1);
            }
            out.array(items);
        };
        if count > SHORT_WORK {
            let Some(list) = ctx.store.draft_of(key, List, ctx.now)? else { return Ok(false) };
            let (ranks, name) = (self.ranks(list.view(), count), key.to_vec());
            let items = ranks.len();
            long::pop_ranks(
                ctx,
                (key, list),
                (ranks, self == Right),
                move |out| header(out, &name, items),
                write_name,
            )?;
            return Ok(true);
        }
        let mut open = ctx.store.open_collection(key, List, Growth::NONE, ctx.now)?;
        let mut list = open.editor();
        if list.view().is_empty() {
            return Ok(false);
        }
        let ranks = self.ranks(list.view(), count);
        header(ctx.out, key, ranks.len());
        long::reply_elements(ctx.out, list.view(), (ranks, self == Right), write_name);
        self.cut(&mut list, count);
        Ok(true)
    }
}

/// In a search the count 0 means no limit.
fn or_all(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// `LPUSH key item...`
pub(super) fn lpush(ctx: &mut CommandContext<'_>) -> CommandResult {
    push(ctx, Left, true)
}

/// `RPUSH key item...`
pub(super) fn rpush(ctx: &mut CommandContext<'_>) -> CommandResult {
    push(ctx, Right, true)
}

/// `LPUSHX key item...`
pub(super) fn lpushx(ctx: &mut CommandContext<'_>) -> CommandResult {
    push(ctx, Left, false)
}

/// `RPUSHX key item...`
pub(super) fn rpushx(ctx: &mut CommandContext<'_>) -> CommandResult {
    push(ctx, Right, false)
}

fn push(ctx: &mut CommandContext<'_>, end: ListEnd, creates: bool) -> CommandResult {
    let push = move |list: &mut CollectionEditor<'_>, [item]: [&[u8]; 1]| {
        if creates || !list.view().is_empty() {
            end.push(list, item);
        }
        0
    };
    let write = ItemsWrite { kind: List, args: &ctx.args[2..], grows: true };
    write.each(ctx, ItemsReply::Length, push)
}

/// `LPOP key [count]`, and its like.
fn pop(ctx: &mut CommandContext<'_>, end: ListEnd, command: &str) -> CommandResult {
    let count = match ctx.args[2..] {
        [] => None,
        [count] => Some(count_from(0, count, NOT_POSITIVE)?),
        _ => return Err(elements::wrong_arity(command)),
    };
    match count {
        Some(count) if end.pop_many(ctx, (ctx.args[1], false), count)? => {}
        Some(_) => ctx.out.null_array(),
        None => {
            let mut open = ctx.store.open_collection(ctx.args[1], List, Growth::NONE, ctx.now)?;
            let mut list = open.editor();
            bulk_or_null(ctx.out, end.item(list.view()));
            end.cut(&mut list, 1);
        }
    }
    Ok(())
}

/// `LMPOP numkeys key... LEFT|RIGHT [COUNT count]`
pub(super) fn lmpop(ctx: &mut CommandContext<'_>) -> CommandResult {
    pop_from_first(ctx, 2)
}

/// `BLMPOP timeout numkeys key... LEFT|RIGHT [COUNT count]`
pub(super) fn blmpop(ctx: &mut CommandContext<'_>) -> CommandResult {
    timeout_ms(ctx.args[1], ctx.now).and_then(|_| pop_from_first(ctx, 3))
}

fn pop_from_first(ctx: &mut CommandContext<'_>, first_key: usize) -> CommandResult {
    let keys = movable::counted("lmpop", ctx.args, first_key, 1)?;
    let (end, count) = match ctx.args[keys.end..] {
        [end] => (ListEnd::parse(end)?, 1),
        [end, option, count] if option.eq_ignore_ascii_case(b"count") => {
            (ListEnd::parse(end)?, count_from(1, count, "ERR count should be greater than 0")?)
        }
        _ => return Err(CommandFailure::SYNTAX),
    };
    for key in &ctx.args[keys] {
        ctx.notify(key, &end.events()[1..]);
        if end.pop_many(ctx, (key, true), count)? {
            return Ok(());
        }
    }
    ctx.out.null_array();
    Ok(())
}

/// `BLPOP key... timeout`, and its like.
fn pop_one_from_first(ctx: &mut CommandContext<'_>, end: ListEnd) -> CommandResult {
    for key in keys_before_timeout(ctx.args, ctx.now)? {
        let mut open = ctx.store.open_collection(key, List, Growth::NONE, ctx.now)?;
        let mut list = open.editor();
        if let Some(item) = end.item(list.view()) {
            ctx.out.array(2);
            ctx.out.bulk(Database::of(key).1);
            ctx.out.bulk(item);
            end.cut(&mut list, 1);
            return Ok(());
        }
    }
    ctx.out.null_array();
    Ok(())
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
pub(super) fn blmove(ctx: &mut CommandContext<'_>) -> CommandResult {
    timeout_ms(ctx.args[5], ctx.now).and_then(|_| lmove(ctx))
}

/// `BRPOPLPUSH source destination timeout`
pub(super) fn brpoplpush(ctx: &mut CommandContext<'_>) -> CommandResult {
    timeout_ms(ctx.args[3], ctx.now).and_then(|_| rpoplpush(ctx))
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
pub(super) fn lmove(ctx: &mut CommandContext<'_>) -> CommandResult {
    move_item(ctx, ListEnd::parse(ctx.args[3])?, ListEnd::parse(ctx.args[4])?)
}

/// `RPOPLPUSH source destination`
pub(super) fn rpoplpush(ctx: &mut CommandContext<'_>) -> CommandResult {
    move_item(ctx, Right, Left)
}

/// It pushes first: a refusal then loses no item, and a list that is rotated keeps its key and its expiry.
fn move_item(ctx: &mut CommandContext<'_>, from: ListEnd, to: ListEnd) -> CommandResult {
    let (source, target) = (ctx.args[1], ctx.args[2]);
    let item = ctx.store.collection(source, List, ctx.now)?.and_then(|list| from.item(list)).map(<[u8]>::to_vec);
    if let Some(item) = &item {
        let events = [to.events()[0], from.events()[1]];
        ctx.notify(target, &events[..1]);
        ctx.notify(source, &events[usize::from(source != target)..]);
        to.push(&mut ctx.store.open_collection(target, List, Growth::of(&[item]), ctx.now)?.editor(), item);
        from.cut(&mut ctx.store.open_collection(source, List, Growth::NONE, ctx.now)?.editor(), 1);
    }
    bulk_or_null(ctx.out, item.as_deref());
    Ok(())
}

/// The rank of an index, if the list has it.
fn rank_of(list: CollectionView<'_>, index: &[u8]) -> Result<Option<usize>, CommandFailure> {
    integer(index).map(|index| index_range(list.len(), index, index).next())
}

/// `LINDEX key index`
pub(super) fn lindex(ctx: &mut CommandContext<'_>) -> CommandResult {
    let item = match ctx.store.collection(ctx.args[1], List, ctx.now)? {
        Some(list) => rank_of(list, ctx.args[2])?.and_then(|rank| list.at(rank)),
        None => None,
    };
    bulk_or_null(ctx.out, item.map(|item| item.name));
    Ok(())
}

/// `LSET key index item`
pub(super) fn lset(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut open = ctx.store.open_collection(ctx.args[1], List, Growth::of(&ctx.args[3..]), ctx.now)?;
    let mut list = open.editor();
    if list.view().is_empty() {
        return Err(CommandFailure::Text("ERR no such key"));
    }
    let rank = rank_of(list.view(), ctx.args[2])?.ok_or(CommandFailure::Text("ERR index out of range"))?;
    list.cut(rank..rank + 1);
    list.insert(rank, ctx.args[3]);
    ctx.out.ok();
    Ok(())
}

/// `LRANGE key start stop`
pub(super) fn lrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (start, stop) = (integer(ctx.args[2])?, integer(ctx.args[3])?);
    let list = ctx.store.collection(ctx.args[1], List, ctx.now)?;
    let ranks = index_range(list.map_or(0, |list| list.len()), start, stop);
    ctx.out.array(ranks.len());
    if let Some(list) = list {
        long::reply_elements(ctx.out, list, (ranks, false), write_name);
    }
    Ok(())
}

/// `LTRIM key start stop`
pub(super) fn ltrim(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (start, stop) = (integer(ctx.args[2])?, integer(ctx.args[3])?);
    let mut open = ctx.store.open_collection(ctx.args[1], List, Growth::NONE, ctx.now)?;
    let mut list = open.editor();
    let len = list.view().len();
    let kept = index_range(len, start, stop);
    list.cut(kept.end..len);
    list.cut(0..kept.start);
    ctx.out.ok();
    Ok(())
}

/// `LINSERT key BEFORE|AFTER pivot item`
pub(super) fn linsert(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, side) = (ctx.args[1], ListEnd::named(ctx.args[2], ["before", "after"])?);
    ctx.store.budget_mut().check_write(key, ctx.args[4].len())?;
    let Some(mut list) = ctx.store.draft_of(key, List, ctx.now)? else {
        ctx.out.integer(0);
        return Ok(());
    };
    let (pivot, new) = (ctx.args[3].to_vec(), ctx.args[4].to_vec());
    long::compute_and_store(ctx, list.view().len(), key, async move {
        let found = search(Left.walk(list.view(), 0), &pivot, 0..1, &mut ResultRoom::default()).await?;
        let len = found.first().map_or(-1, |rank| {
            list.insert(rank + usize::from(side == Right), &new);
            list.view().len() as i64
        });
        Ok((list, long::integer(len)))
    })
}

/// The ranks of the items that equal `wanted`. The matches are numbered from 0, and only these are returned.
async fn search<'a>(
    items: impl Iterator<Item = (usize, &'a [u8])>,
    wanted: &[u8],
    matches: Range<usize>,
    room: &mut ResultRoom,
) -> Result<Vec<usize>, StoreError> {
    let (mut ranks, mut seen, mut meter) = (Vec::new(), 0, WorkMeter::default());
    for (rank, item) in items {
        if item == wanted {
            ranks.extend((seen >= matches.start).then_some(rank));
            room.hold(size_of_val(&ranks[..]))?;
            seen += 1;
            if seen == matches.end {
                break;
            }
        }
        meter.tick().await;
    }
    Ok(ranks)
}

/// `LREM key count item`
pub(super) fn lrem(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, count, wanted) = (ctx.args[1], signed_count(ctx.args[2])?, ctx.args[3].to_vec());
    let (end, most) = (ListEnd::of_sign(count), or_all(count.unsigned_abs() as usize));
    let Some(room) = ctx.store.room_for_edits(key, most) else {
        let mut list = ctx.store.write_collection(key, List, Growth::NONE, ctx.now)?;
        ctx.out.integer(long::without_pause(end.remove(&mut list, &wanted, most))? as i64);
        return Ok(());
    };
    let Some(mut list) = ctx.store.draft_of(key, List, ctx.now)? else {
        ctx.out.integer(0);
        return Ok(());
    };
    long::compute_and_store(ctx, list.view().len(), key, async move {
        let removed = end.remove(&mut list, &wanted, most).await?;
        Ok((list, long::keeping(room, long::integer(removed as i64))))
    })
}

/// `LPOS key item [RANK rank] [COUNT count] [MAXLEN len]`
pub(super) fn lpos(ctx: &mut CommandContext<'_>) -> CommandResult {
    const ZERO_RANK: CommandFailure = CommandFailure::Text(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
         from the end of the list",
    );
    let (mut first, mut count, mut most_read) = (1, None, usize::MAX);
    for option in ctx.args[3..].chunks(2) {
        match (&option[0].to_ascii_lowercase()[..], option.get(1)) {
            (b"rank", Some(value)) => first = Some(signed_count(value)?).filter(|it| *it != 0).ok_or(ZERO_RANK)?,
            (b"count", Some(value)) => count = Some(or_all(count_from(0, value, "ERR COUNT can't be negative")?)),
            (b"maxlen", Some(value)) => most_read = or_all(count_from(0, value, "ERR MAXLEN can't be negative")?),
            _ => return Err(CommandFailure::SYNTAX),
        }
    }
    let header = move |out: &mut dyn Reply, found| match count {
        Some(_) => out.array(found),
        None if found == 0 => out.null(),
        None => {}
    };
    let Some(list) = ctx.store.collection(ctx.args[1], List, ctx.now)?.map(|list| list.freeze()) else {
        header(ctx.out, 0);
        return Ok(());
    };
    let (end, skipped, wanted) = (ListEnd::of_sign(first), first.unsigned_abs() as usize - 1, ctx.args[2].to_vec());
    let (matches, mut room) = (skipped..skipped.saturating_add(count.unwrap_or(1)), ctx.store.result_room());
    long::compute(ctx, list.view().len().min(most_read), async move {
        let ranks = search(end.walk(list.view(), 0).take(most_read), &wanted, matches, &mut room).await?;
        let parts = elements::parts_of(ranks.len(), header, move |step, out| {
            ranks[step].iter().for_each(|rank| out.integer(*rank as i64));
        });
        Ok(long::keeping(room, parts))
    })
}

pub(crate) fn replay_move(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let &[_, from, to, ref ends @ ..] = sent.words else { return None };
    let end = |nth: usize, usual| ends.get(nth).map_or(Some(usual), |word| ListEnd::parse(word).ok());
    let pop: [&[u8]; 2] = [if end(0, Right)? == Left { b"LPOP" } else { b"RPOP" }, from];
    let push: [&[u8]; 2] = [if end(1, Left)? == Left { b"LPUSH" } else { b"RPUSH" }, to];
    if from == to { sent.reaching(0) } else { Some(StreamChange::Shift { pop, push }) }
}

#[cfg(test)]
mod tests {
    use crate::command::elements::tests::spread;
    use crate::command::testing::Console;

    #[test]
    fn both_ends_take_and_give_items() {
        Console::new().script(
            r#"
            LPUSHX l a => (integer) 0
            LPOP l => (nil)
            LPOP l 1 => (nil array)
            LPUSH l c b a => (integer) 3
            RPUSHX l d e f => (integer) 6
            LPOP l 0 => []
            LPOP l -1 => ERR value is out of range, must be positive
            LPOP l => "a"
            RPOP l 2 => ["f", "e"]
            LMPOP 2 none l RIGHT => ["l", ["d"]]
            LMPOP 1 l LEFT COUNT 9 => ["l", ["b", "c"]]
            LMPOP 1 l LEFT => (nil array)
            DBSIZE => (integer) 0
            "#,
        );
    }

    #[test]
    fn indices_count_from_either_end() {
        Console::new().script(
            r#"
            LSET l 0 x => ERR no such key
            RPUSH l a b c d => (integer) 4
            LINDEX l -4 => "a"
            LINDEX l -5 => (nil)
            LSET l 4 x => ERR index out of range
            LSET l -2 x => OK
            LRANGE l 0 -5 => []
            LTRIM l 1 -2 => OK
            LRANGE l -9223372036854775808 9223372036854775807 => ["b", "x"]
            LTRIM l 1 0 => OK
            EXISTS l => (integer) 0
            "#,
        );
    }

    #[test]
    fn a_move_loses_neither_the_item_nor_the_expiry() {
        Console::new().script(
            r#"
            RPUSH l a b => (integer) 2
            EXPIRE l 9 => (integer) 1
            SET s x => OK
            RPOPLPUSH l s => WRONGTYPE Operation against a key holding the wrong kind of value
            RPOPLPUSH none s => (nil)
            LMOVE l l LEFT RIGHT => "a"
            RPOPLPUSH l other => "a"
            LMOVE l l LEFT LEFT => "b"
            TTL l => (integer) 9
            LMOVE l other RIGHT RIGHT => "b"
            LRANGE other 0 -1 => ["a", "b"]
            LLEN l => (integer) 0
            "#,
        );
    }

    #[test]
    fn searches_go_through_a_large_list_from_either_end() {
        let mut console = Console::new();
        console.run(&format!("RPUSH l {}", spread((0..6000).map(|n| n % 1500))));
        console.script(
            r#"
            LPOS l 7 RANK 2 COUNT 2 => [(integer) 1507, (integer) 3007]
            LPOS l 7 RANK -1 => (integer) 4507
            LPOS l 7 MAXLEN 7 => (nil)
            LREM l -1 7 => (integer) 1
            LREM l 2 7 => (integer) 2
            LPOS l 7 COUNT 0 => [(integer) 3005]
            LINSERT l AFTER 7 x => (integer) 5998
            LINSERT l BEFORE 7 x => (integer) 5999
            LINSERT l BEFORE y x => (integer) -1
            LRANGE l 3004 3008 => ["6", "x", "7", "x", "8"]
            LREM l 0 x => (integer) 2
            LRANGE l 3004 3006 => ["6", "7", "8"]
            "#,
        );
    }
}

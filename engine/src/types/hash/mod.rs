//! Commands on hashes. An expired field stays in its hash until the sweep comes, and every command treats it as absent.
//!
//! Not here: the commands that set and show deadlines ([`hash_expiry`]).

mod hash_expiry;
mod rows;

use crate::Millis;
use crate::collection::CollectionKind::Hash;
use crate::collection::{Collection, CollectionDraft, CollectionView, Element, PutOutcome};
use crate::command::CommandContext;
use crate::command::elements::{self, ElementWriter, RandomPicks, bulk_or_null, integer, write_name};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{self, ItemsReply, ItemsWrite};
use crate::command::long::{self, ReplyParts, SHORT_WORK, STEP, WorkMeter};
use crate::command::number::{Float, parse_i64};
use crate::reply::Reply;
use crate::store::Growth;
pub(crate) use rows::{DESCRIPTION, ROWS};

/// The field of a name, unless it has expired.
#[inline]
pub(super) fn live<'a>(view: CollectionView<'a>, name: &[u8], now: Millis) -> Option<Element<'a>> {
    view.get(name).filter(|field| field.lives(now))
}

/// Whether a field is there, and has expired. It costs no lookup in a hash without deadlines.
#[inline]
fn has_expired(view: CollectionView<'_>, name: &[u8], now: Millis) -> bool {
    view.may_have_deadlines() && view.get(name).is_some_and(|field| !field.lives(now))
}

fn write_value(field: Element<'_>, out: &mut dyn Reply) {
    out.bulk(field.value);
}

/// `HSET key (field value)...`, and its like.
#[inline]
fn set_fields(ctx: &mut CommandContext<'_>, command: &str, reply: ItemsReply) -> CommandResult {
    let (args, now) = (&ctx.args[2..], ctx.now);
    if args.len() % 2 == 1 {
        return Err(elements::wrong_arity(command));
    }
    ItemsWrite { kind: Hash, args, grows: true }.each(ctx, reply, move |hash, [name, value]| {
        let had_expired = has_expired(hash.view(), name, now);
        hash.touch();
        (hash.put(Element::pair(name, value)) == PutOutcome::Added || had_expired).into()
    })
}

/// `HSETNX key field value`
pub(super) fn hsetnx(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut open = ctx.store.open_collection(ctx.args[1], Hash, Growth::of(&ctx.args[2..]), ctx.now)?;
    let mut hash = open.editor();
    let is_absent = live(hash.view(), ctx.args[2], ctx.now).is_none();
    if is_absent {
        hash.put(Element::pair(ctx.args[2], ctx.args[3]));
    }
    ctx.out.integer(is_absent.into());
    Ok(())
}

/// `HDEL key field...`
pub(super) fn hdel(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (write, now) = (ItemsWrite { kind: Hash, args: &ctx.args[2..], grows: false }, ctx.now);
    write.each(ctx, ItemsReply::Sum, move |hash, [name]| {
        let had_expired = has_expired(hash.view(), name, now);
        (hash.remove(name) && !had_expired).into()
    })
}

/// `HINCRBY key field increment`: the deadline stays.
pub(super) fn hincrby(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (name, by) = (ctx.args[2], integer(ctx.args[3])?);
    let mut open = ctx.store.open_collection(ctx.args[1], Hash, Growth::of(&ctx.args[2..]), ctx.now)?;
    let mut hash = open.editor();
    let field = live(hash.view(), name, ctx.now).unwrap_or(Element::pair(name, b"0"));
    let old = parse_i64(field.value).ok_or(CommandFailure::Text("ERR hash value is not an integer"))?;
    let new = old.checked_add(by).ok_or(CommandFailure::Text("ERR increment or decrement would overflow"))?;
    let deadline = field.deadline();
    hash.put(Element::pair(name, itoa::Buffer::new().format(new).as_bytes()).until(deadline));
    hash.touch();
    ctx.out.integer(new);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`: the deadline stays.
pub(super) fn hincrbyfloat(ctx: &mut CommandContext<'_>) -> CommandResult {
    let name = ctx.args[2];
    let by = Float::parse(ctx.args[3]).ok_or(CommandFailure::Text("ERR value is not a valid float"))?;
    if !by.to_f64().is_finite() {
        return Err(CommandFailure::Text("ERR value is NaN or Infinity"));
    }
    let mut open = ctx.store.open_collection(ctx.args[1], Hash, Growth::of(&ctx.args[2..]), ctx.now)?;
    let mut hash = open.editor();
    let field = live(hash.view(), name, ctx.now).unwrap_or(Element::pair(name, b"0"));
    let old = Float::parse(field.value).ok_or(CommandFailure::Text("ERR hash value is not a float"))?;
    let new = old.plus(by).ok_or(CommandFailure::Text("ERR increment would produce NaN or Infinity"))?.to_string();
    let deadline = field.deadline();
    hash.put(Element::pair(name, new.as_bytes()).until(deadline));
    hash.touch();
    ctx.out.bulk(new.as_bytes());
    Ok(())
}

/// `HGET key field`
pub(super) fn hget(ctx: &mut CommandContext<'_>) -> CommandResult {
    read_field(ctx, bulk_or_null)
}

/// `HEXISTS key field`
pub(super) fn hexists(ctx: &mut CommandContext<'_>) -> CommandResult {
    read_field(ctx, |out, value| out.integer(value.is_some().into()))
}

/// `HSTRLEN key field`
pub(super) fn hstrlen(ctx: &mut CommandContext<'_>) -> CommandResult {
    read_field(ctx, |out, value| out.integer(value.map_or(0, |value| value.len() as i64)))
}

#[inline]
fn read_field(ctx: &mut CommandContext<'_>, tell: impl FnOnce(&mut dyn Reply, Option<&[u8]>)) -> CommandResult {
    let hash = ctx.store.collection(ctx.args[1], Hash, ctx.now)?;
    tell(ctx.out, hash.and_then(|hash| live(hash, ctx.args[2], ctx.now)).map(|field| field.value));
    Ok(())
}

/// `HMGET key field...`
pub(super) fn hmget(ctx: &mut CommandContext<'_>) -> CommandResult {
    let now = ctx.now;
    items::reply_each(ctx, Hash, &ctx.args[2..], move |field, out| {
        bulk_or_null(out, field.filter(|field| field.lives(now)).map(|field| field.value));
    })
}

/// The number of expired fields. It stops counting above [`SHORT_WORK`].
fn count_expired(view: CollectionView<'_>, now: Millis) -> usize {
    let mut count = 0;
    view.expired(now, &mut |_| {
        count += 1;
        count <= SHORT_WORK
    });
    count
}

/// Replies from a frozen hash and the number of its fields that have not expired.
fn reply_with_count(
    ctx: &mut CommandContext<'_>,
    frozen: Collection,
    reply: impl FnOnce(Collection, usize) -> ReplyParts + Send + 'static,
) -> CommandResult {
    let now = ctx.now;
    long::compute(ctx, frozen.view().len(), async move {
        let (mut count, mut meter) = (0, WorkMeter::default());
        for field in frozen.view().iter() {
            count += usize::from(field.lives(now));
            meter.tick().await;
        }
        Ok(reply(frozen, count))
    })
}

/// Replies from a frozen hash, after its expired fields are taken out of that copy.
fn reply_without_expired(
    ctx: &mut CommandContext<'_>,
    (frozen, elements): (Collection, usize),
    reply: impl FnOnce(Collection) -> Result<ReplyParts, CommandFailure> + Send + 'static,
) -> CommandResult {
    let now = ctx.now;
    long::compute(ctx, elements, async move {
        let (mut hash, mut meter) = (CollectionDraft::new(frozen), WorkMeter::default());
        while hash.view().earliest_deadline() <= now {
            for name in hash.view().expired_names(now, STEP) {
                hash.remove(&name);
                meter.tick().await;
            }
        }
        reply(hash.into_collection())
    })
}

/// `HLEN key`
pub(super) fn hlen(ctx: &mut CommandContext<'_>) -> CommandResult {
    match ctx.store.collection(ctx.args[1], Hash, ctx.now)?.map(|hash| (hash, count_expired(hash, ctx.now))) {
        None => ctx.out.integer(0),
        Some((hash, expired @ ..=SHORT_WORK)) => ctx.out.integer((hash.len() - expired) as i64),
        Some((hash, _)) => {
            let frozen = hash.freeze();
            reply_with_count(ctx, frozen, |_, count| long::integer(count as i64))?;
        }
    }
    Ok(())
}

/// `HGETALL key`
pub(super) fn hgetall(ctx: &mut CommandContext<'_>) -> CommandResult {
    let both: ElementWriter = |field, out| {
        out.bulk(field.name);
        out.bulk(field.value);
    };
    read_whole(ctx, |out, len| out.map(len), both)
}

/// `HKEYS key`
pub(super) fn hkeys(ctx: &mut CommandContext<'_>) -> CommandResult {
    read_whole(ctx, |out, len| out.array(len), write_name)
}

/// `HVALS key`
pub(super) fn hvals(ctx: &mut CommandContext<'_>) -> CommandResult {
    read_whole(ctx, |out, len| out.array(len), write_value)
}

#[inline]
fn read_whole(ctx: &mut CommandContext<'_>, header: fn(&mut dyn Reply, usize), each: ElementWriter) -> CommandResult {
    match ctx.store.collection(ctx.args[1], Hash, ctx.now)? {
        None => header(ctx.out, 0),
        Some(hash) if hash.earliest_deadline() <= ctx.now => {
            let (frozen, now) = (hash.freeze(), ctx.now);
            reply_with_count(ctx, frozen, move |hash, count| {
                elements::parts_of(
                    hash.view().len(),
                    move |out, _| header(out, count),
                    move |ranks, out| hash.view().range(ranks).filter(|it| it.lives(now)).for_each(|it| each(it, out)),
                )
            })?;
        }
        Some(hash) => {
            header(ctx.out, hash.len());
            long::reply_elements(ctx.out, hash, (0..hash.len(), false), each);
        }
    }
    Ok(())
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(super) fn hrandfield(ctx: &mut CommandContext<'_>) -> CommandResult {
    let picks = RandomPicks::parse(ctx, Some(("withvalues", write_value)))?;
    match ctx.store.collection(ctx.args[1], Hash, ctx.now)? {
        Some(hash) if hash.earliest_deadline() <= ctx.now => {
            let work = (hash.freeze(), count_expired(hash, ctx.now) + picks.among(hash.len()));
            reply_without_expired(ctx, work, move |hash| picks.parts(hash))
        }
        hash => picks.reply(ctx.out, hash),
    }
}

#[cfg(test)]
mod tests {
    use crate::command::elements::tests::{numbers_in, spread};
    use crate::command::testing::Console;

    #[test]
    fn fields_are_set_read_and_removed_and_the_key_goes_with_the_last() {
        Console::new().script(
            r#"
            HSET h b 1 a 2 b three => (integer) 2
            HSET h a 1 b => ERR wrong number of arguments for 'hset' command
            HMSET h c "" => OK
            HSETNX h c x => (integer) 0
            HGETALL h => {"b": "three", "a": "2", "c": ""}
            HKEYS h => ["b", "a", "c"]
            HVALS h => ["three", "2", ""]
            HMGET h a z => ["2", (nil)]
            HSTRLEN h b => (integer) 5
            HEXISTS h c => (integer) 1
            HSCAN h 0 MATCH [ab] NOVALUES => ["0", ["b", "a"]]
            HSCAN h 0 TYPE hash => ERR syntax error
            HSCAN h -1 => ERR invalid cursor
            HDEL h a a c z => (integer) 2
            HRANDFIELD h -2 WITHVALUES => ["b", "three", "b", "three"]
            HRANDFIELD h 2 => ["b"]
            HRANDFIELD h -9000000000000000000 WITHVALUES => ERR value is out of range
            HRANDFIELD h -9000000000 => ERR value is out of range: the reply would exceed 256 MiB; ask for fewer
            HDEL h b => (integer) 1
            EXISTS h => (integer) 0
            HGETALL h => {}
            HRANDFIELD h => (nil)
            "#,
        );
    }

    #[test]
    fn a_refused_increment_changes_nothing() {
        Console::new().script(
            r#"
            HINCRBYFLOAT h n inf => ERR value is NaN or Infinity
            EXISTS h => (integer) 0
            HINCRBY h n 5 => (integer) 5
            HINCRBY h n 9223372036854775807 => ERR increment or decrement would overflow
            HINCRBYFLOAT h n 0.1 => "5.1"
            HINCRBY h n 1 => ERR hash value is not an integer
            HSETNX h text x => (integer) 1
            HINCRBYFLOAT h text 1 => ERR hash value is not a float
            HGET h n => "5.1"
            "#,
        );
    }

    #[test]
    fn whole_reads_of_a_large_hash_leave_out_its_expired_fields() {
        let mut console = Console::new();
        console.run(&format!("HSET h {}", spread((0..3000).flat_map(|n| [n, n]))));
        console.run(&format!("HPEXPIRE h 5 FIELDS 2000 {}", spread(1000..3000)));
        console.script("wait 5 \n HLEN h => (integer) 1000");
        let (mut cursor, mut scanned) = (None, String::new());
        while cursor != Some(0) {
            let reply = console.run(&format!("HSCAN h {} COUNT 100 NOVALUES", cursor.unwrap_or(0)));
            let (next, names) = reply.split_once(',').unwrap();
            cursor = numbers_in(next).pop();
            scanned += names;
        }
        for reply in [scanned, console.run("HKEYS h"), console.run("HVALS h"), console.run("HRANDFIELD h 2000")] {
            assert!(numbers_in(&reply).into_iter().eq(0..1000));
        }
    }
}

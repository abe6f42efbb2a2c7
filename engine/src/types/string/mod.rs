//! Commands on whole values, on ranges of bytes, and on numbers.
//!
//! Commands that read a value refuse a collection; those that only replace it take any key.
//!
//! A number is a string that parses as one, and is written back as text. If a
//! command replies with the old value, that value is copied first, so that a refused write replies only with its
//! error.
//!
//! Not here: conditions on the old value ([`compare`]), INCREX ([`counter`]), single bits
//! ([`bits`]), expiry commands ([`crate::command::expire`]).

mod bitfield;
mod bits;
mod compare;
mod counter;
pub(crate) mod hyperloglog;
mod rows;

use crate::Millis;
use crate::command::elements::{bulk_or_null, integer, wrong_arity};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::flags::KeyFlags;
use crate::command::forecast::{CommandForecast, KeyLengths, ValueEffect, offset_in};
use crate::command::long::{self, ReplyParts, WorkMeter};
use crate::command::number::{Float, parse_i64};
use crate::command::replay::{SentCommand, StreamChange, WrittenExpiry, number};
use crate::command::{CommandContext, Spec};
use crate::reply::Reply;
use crate::store::{CopiedString, StoreError};
use compare::ValueCondition;
pub(crate) use rows::ROWS;

/// Most cells in the table of LCS: the product of the lengths of the values. It limits memory (one bit a cell)
/// and how long the command takes.
const MAX_LCS_CELLS: usize = 16 << 20;

/// `GET key`
#[inline]
pub(super) fn get(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    bulk_or_null(ctx.out, ctx.store.value(ctx.store.locate(key), key, ctx.now)?);
    Ok(())
}

/// `SET key value [NX|XX|IFEQ v|IFNE v|IFDEQ d|IFDNE d] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`
pub(super) fn set(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, value) = (ctx.args[1], ctx.args[2]);
    let hash = ctx.store.locate(key);
    if ctx.args.len() == 3 {
        ctx.store.set(hash, key, value, 0, ctx.now)?;
        ctx.out.ok();
        return Ok(());
    }
    let options = Options::parse(&ctx.args[3..], Of::Set)?;
    let deadline = options.lifetime.deadline(ctx.now, "set")?;
    notify_set(ctx, key, deadline);
    if !options.get && !options.condition.compares() {
        // The old value is not needed, and may be on disk.
        let old = ctx.store.describe(hash, key, ctx.now);
        let wanted = options.condition.holds(old.map(|_| &[][..]));
        if wanted {
            let kept = old.map_or(0, |entry| entry.meta.expires_at);
            let expires_at = if let Lifetime::Keep = options.lifetime { kept } else { deadline.unwrap_or(0) };
            put(ctx, key, value, expires_at)?;
            ctx.out.ok();
        } else {
            ctx.store.note_read_of(hash, key, ctx.now);
            ctx.out.null();
        }
        return Ok(());
    }
    ctx.store.note_read_of(hash, key, ctx.now);
    if options.get {
        // For the count of hits and misses.
        ctx.store.find(hash, key, ctx.now);
    }
    let ahead = ctx.store.entries_mut().copied_ahead(hash, key);
    let old = ctx.store.peek_string(hash, key, ctx.now)?;
    let wanted = options.condition.holds(old.map(|entry| entry.value));
    let expires_at = match options.lifetime {
        Lifetime::Keep => old.map_or(0, |entry| entry.expires_at),
        _ => deadline.unwrap_or(0),
    };
    let old = old.filter(|_| options.get).map(|entry| CopiedString::of(entry.value, ahead));
    if wanted {
        put(ctx, key, value, expires_at)?;
    }
    match (old, options.get || !wanted) {
        (Some(old), _) => show_replaced(ctx, &old),
        (None, true) => ctx.out.null(),
        (None, false) => ctx.out.ok(),
    }
    Ok(())
}

/// The forecast has counted the memory of this reply.
fn show_replaced(ctx: &mut CommandContext<'_>, old: &[u8]) {
    let ready = ctx.store.ready_memory();
    if ready.is_empty() || !ctx.out.buffer().is_some_and(|reply| ready.become_reply(old, reply)) {
        ctx.out.bulk(old);
    }
}

#[inline]
fn notify_set(ctx: &mut CommandContext<'_>, key: &[u8], deadline: Option<Millis>) {
    if deadline > Some(ctx.now) {
        ctx.notify(key, &["set", "expire"]);
    }
}

/// Writes a value. If it has expired already, the key is removed.
pub(crate) fn put(ctx: &mut CommandContext<'_>, key: &[u8], value: &[u8], expires_at: Millis) -> CommandResult {
    let hash = ctx.store.locate(key);
    if expires_at != 0 && expires_at <= ctx.now {
        ctx.store.delete(hash, key, ctx.now)?;
    } else {
        ctx.store.set(hash, key, value, expires_at, ctx.now)?;
    }
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, value) = (ctx.args[1], ctx.args[2]);
    let hash = ctx.store.locate(key);
    let absent = !ctx.store.exists(hash, key, ctx.now);
    if absent {
        ctx.store.set(hash, key, value, 0, ctx.now)?;
    } else {
        ctx.store.note_read_of(hash, key, ctx.now);
    }
    ctx.out.integer(absent.into());
    Ok(())
}

/// `SETEX key seconds value`, and its like.
fn set_for(ctx: &mut CommandContext<'_>, clause: Clause, command: &'static str) -> CommandResult {
    let expires_at = clause.deadline(ctx.args[2], ctx.now, command)?;
    notify_set(ctx, ctx.args[1], Some(expires_at));
    put(ctx, ctx.args[1], ctx.args[3], expires_at)?;
    ctx.out.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, value) = (ctx.args[1], ctx.args[2]);
    let hash = ctx.store.locate(key);
    let old = ctx.store.copy_of(hash, key, ctx.now)?;
    ctx.store.set(hash, key, value, 0, ctx.now)?;
    match old {
        Some(old) => show_replaced(ctx, &old),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `GETDEL key`.
fn get_and_delete(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let old = ctx.store.copy_of(hash, key, ctx.now)?;
    // Also an absent key, whose loads must end.
    ctx.store.delete(hash, key, ctx.now)?;
    bulk_or_null(ctx.out, old.as_deref());
    Ok(())
}

/// `GETEX key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]`
pub(super) fn getex(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let options = Options::parse(&ctx.args[2..], Of::GetEx)?;
    // As in Redis, the time is only checked if it is used.
    if let Some(entry) = ctx.store.peek_string(hash, key, ctx.now)? {
        let had = entry.expires_at;
        let expires_at = match options.lifetime {
            Lifetime::Forever => 0,
            _ => options.lifetime.deadline(ctx.now, "getex")?.unwrap_or(had),
        };
        if expires_at != 0 && expires_at <= ctx.now {
            return get_and_delete(ctx);
        }
        if expires_at != had {
            ctx.notify(key, &[if expires_at == 0 { "persist" } else { "expire" }]);
            ctx.store.set_expiry(hash, key, expires_at, ctx.now)?;
        }
    }
    get(ctx)
}

/// `MGET key...`
pub(super) fn mget(ctx: &mut CommandContext<'_>) {
    ctx.out.array(ctx.args.len() - 1);
    for key in &ctx.args[1..] {
        let hash = ctx.store.locate(key);
        match ctx.store.value(hash, key, ctx.now) {
            Ok(value) => bulk_or_null(ctx.out, value),
            Err(StoreError::WrongType) => ctx.out.null(),
            Err(error) => ctx.out.error(&error.to_string()),
        }
    }
}

/// `MSET (key value)...`
pub(super) fn mset(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (pairs, []) = ctx.args[1..].as_chunks() else { return Err(wrong_arity("mset")) };
    put_all(ctx, pairs, |_, _| 0)?;
    ctx.out.ok();
    Ok(())
}

/// Writes each pair with the expiry that its key is to get. A lack of memory refuses all of them or none.
fn put_all(
    ctx: &mut CommandContext<'_>,
    pairs: &[[&[u8]; 2]],
    expiry: impl Fn(&mut CommandContext<'_>, &[u8]) -> Millis,
) -> CommandResult {
    ctx.store.foresee_all(pairs.iter().map(|[key, value]| (*key, value.len())), ctx.now)?;
    let written = pairs.iter().enumerate().try_for_each(|(done, [key, value])| {
        ctx.store.budget_mut().grant_rest(done > 0);
        let expires_at = expiry(ctx, key);
        match put(ctx, key, value, expires_at) {
            Err(CommandFailure::Store(refused)) if done > 0 => Err(CommandFailure::Partly(refused)),
            written => written,
        }
    });
    ctx.store.budget_mut().grant_rest(false);
    written
}

/// `MSETNX (key value)...`: all or none, even if the store refuses one of them.
pub(super) fn msetnx(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (pairs, []) = ctx.args[1..].as_chunks::<2>() else { return Err(wrong_arity("msetnx")) };
    pairs.iter().try_for_each(|[key, value]| ctx.store.budget_mut().check_write(key, value.len()))?;
    for [key, _] in pairs {
        let hash = ctx.store.locate(key);
        if ctx.store.exists(hash, key, ctx.now) {
            ctx.out.integer(0);
            return Ok(());
        }
    }
    for (done, [key, value]) in pairs.iter().enumerate() {
        let hash = ctx.store.locate(key);
        if let Err(refused) = ctx.store.set(hash, key, value, 0, ctx.now) {
            for [key, _] in &pairs[..done] {
                let hash = ctx.store.locate(key);
                ctx.store.delete(hash, key, ctx.now)?;
            }
            return Err(refused.into());
        }
    }
    ctx.out.integer(1);
    Ok(())
}

/// Error texts of MSETEX.
pub(crate) const INVALID_COUNT: &str = "ERR invalid numkeys value";
pub(crate) const WRONG_PAIRS: &str = "ERR wrong number of key-value pairs";

/// Whether an MSETEX has to check all keys before it writes any.
pub(crate) fn is_conditional(spec: &Spec, args: &[&[u8]]) -> bool {
    let options = spec.keys(args).last().map_or(args.len(), |last| last + 2);
    args[options..].iter().any(|option| option.eq_ignore_ascii_case(b"nx") || option.eq_ignore_ascii_case(b"xx"))
}

/// `MSETEX numkeys (key value)... [NX|XX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`: with a condition, all or none.
pub(super) fn msetex(ctx: &mut CommandContext<'_>) -> CommandResult {
    let count = parse_i64(ctx.args[1]).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(CommandFailure::Text(INVALID_COUNT))?;
    let (pairs, _) = ctx.args[2..].as_chunks::<2>();
    let pairs = pairs.get(..count).ok_or(CommandFailure::Text(WRONG_PAIRS))?;
    let options = Options::parse(&ctx.args[2 + 2 * count..], Of::MSetEx)?;
    let deadline = options.lifetime.deadline(ctx.now, "msetex")?;
    pairs.iter().try_for_each(|[key, value]| ctx.store.budget_mut().check_write(key, value.len()))?;
    for [key, _] in pairs {
        let hash = ctx.store.locate(key);
        // Its conditions compare no value, so none is read from disk.
        if !options.condition.holds(ctx.store.exists(hash, key, ctx.now).then_some(&[])) {
            ctx.out.integer(0);
            return Ok(());
        }
    }
    pairs.iter().for_each(|[key, _]| notify_set(ctx, key, deadline));
    put_all(ctx, pairs, |ctx, key| match options.lifetime {
        Lifetime::Keep => ctx.store.describe(ctx.store.locate(key), key, ctx.now).map_or(0, |it| it.meta.expires_at),
        _ => deadline.unwrap_or(0),
    })?;
    ctx.out.integer(1);
    Ok(())
}

/// `APPEND key value`
pub(super) fn append(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, tail) = (ctx.args[1], ctx.args[2]);
    let hash = ctx.store.locate(key);
    let len = ctx.store.peek(hash, key, ctx.now).map_or(0, |entry| entry.value.len());
    let len = ctx.store.write_at((hash, key), len, tail, ctx.now)?;
    ctx.out.integer(len as i64);
    Ok(())
}

/// `STRLEN key`
pub(super) fn strlen(ctx: &mut CommandContext<'_>) -> CommandResult {
    ctx.out.integer(ctx.store.string_len(ctx.args[1], ctx.now)? as i64);
    Ok(())
}

/// `GETRANGE key start end`, `SUBSTR key start end`
pub(super) fn getrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let (start, end) = (integer(ctx.args[2])?, integer(ctx.args[3])?);
    let hash = ctx.store.locate(key);
    let value = ctx.store.value(hash, key, ctx.now)?.unwrap_or_default();
    let found = if runs_back(start, end) { None } else { range(value.len(), start, end) };
    ctx.out.bulk(found.map_or(&[], |(first, last)| &value[first..=last]));
    Ok(())
}

/// The first and last index of the range from `start` to `end` in `len` bytes. Negative ones count from the end.
/// `None` if the range is empty.
///
/// An index before the first byte means the first byte, for `end` too, as in Redis before 8.
pub(super) fn range(len: usize, start: i64, end: i64) -> Option<(usize, usize)> {
    let len = len as i64;
    let place = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (first, last) = (place(start), place(end).min(len - 1));
    (first <= last).then_some((first as usize, last as usize))
}

/// Whether both indices count from the end and the range is empty for any length. GETRANGE and BITCOUNT check
/// this, BITPOS does not.
pub(super) fn runs_back(start: i64, end: i64) -> bool {
    start < 0 && end < 0 && start > end
}

/// `SETRANGE key offset value`
pub(super) fn setrange(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, part) = (ctx.args[1], ctx.args[3]);
    let offset = integer(ctx.args[2])?;
    let offset = usize::try_from(offset).map_err(|_| CommandFailure::Text("ERR offset is out of range"))?;
    let hash = ctx.store.locate(key);
    if part.is_empty() {
        let len = ctx.store.peek_string(hash, key, ctx.now)?.map_or(0, |entry| entry.value.len());
        ctx.out.integer(len as i64);
        return Ok(());
    }
    let len = ctx.store.write_at((hash, key), offset, part, ctx.now)?;
    ctx.out.integer(len as i64);
    Ok(())
}

/// `INCRBY key increment`
pub(super) fn incrby(ctx: &mut CommandContext<'_>) -> CommandResult {
    let by = integer(ctx.args[2])?;
    add(ctx, by)
}

/// `DECRBY key decrement`
pub(super) fn decrby(ctx: &mut CommandContext<'_>) -> CommandResult {
    let by = integer(ctx.args[2])?.checked_neg().ok_or(CommandFailure::Text("ERR decrement would overflow"))?;
    add(ctx, by)
}

/// `INCR key`, and its like.
/// Adds to a number and keeps its expiry. Allocates only if the length of the number changes.
fn add(ctx: &mut CommandContext<'_>, by: i64) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let (old, expires_at) = match ctx.store.peek_string(hash, key, ctx.now)? {
        Some(entry) => (integer(entry.value)?, entry.expires_at),
        None => (0, 0),
    };
    let new = old.checked_add(by).ok_or(CommandFailure::Text("ERR increment or decrement would overflow"))?;
    ctx.store.set(hash, key, itoa::Buffer::new().format(new).as_bytes(), expires_at, ctx.now)?;
    ctx.out.integer(new);
    Ok(())
}

/// `INCRBYFLOAT key increment`: like [`add`].
pub(super) fn incrbyfloat(ctx: &mut CommandContext<'_>) -> CommandResult {
    const NO_FLOAT: CommandFailure = CommandFailure::Text("ERR value is not a valid float");
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let (old, expires_at) = match ctx.store.peek_string(hash, key, ctx.now)? {
        Some(entry) => (Float::parse(entry.value).ok_or(NO_FLOAT)?, entry.expires_at),
        None => (Float::ZERO, 0),
    };
    let by = Float::parse(ctx.args[2]).ok_or(NO_FLOAT)?;
    let new = old.plus(by).ok_or(CommandFailure::Text("ERR increment would produce NaN or Infinity"))?.to_string();
    ctx.store.set(hash, key, new.as_bytes(), expires_at, ctx.now)?;
    ctx.out.bulk(new.as_bytes());
    Ok(())
}

/// `LCS key key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
pub(super) fn lcs(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (left, right) = (ctx.args[1], ctx.args[2]);
    let [Ok(left_len), Ok(right_len)] = [left, right].map(|key| ctx.store.string_len(key, ctx.now)) else {
        return Err(CommandFailure::Text("ERR The specified keys must contain string values"));
    };
    let (mut len, mut idx, mut with_match_len, mut min_match_len) = (false, false, false, 0);
    let mut options = ctx.args[3..].iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"len") {
            len = true;
        } else if option.eq_ignore_ascii_case(b"idx") {
            idx = true;
        } else if option.eq_ignore_ascii_case(b"withmatchlen") {
            with_match_len = true;
        } else if option.eq_ignore_ascii_case(b"minmatchlen") {
            min_match_len = integer(options.next().ok_or(CommandFailure::SYNTAX)?)?.max(0) as usize;
        } else {
            return Err(CommandFailure::SYNTAX);
        }
    }
    if len && idx {
        return Err(CommandFailure::Text("ERR If you want both the length and indexes, please just use IDX."));
    }
    if left_len.saturating_mul(right_len) > MAX_LCS_CELLS {
        return Err(CommandFailure::Text(crate::reply::LCS_TOO_LONG));
    }
    let mut copy = |key: &[u8]| {
        let entry = ctx.store.peek(ctx.store.locate(key), key, ctx.now).filter(|_| left_len * right_len > 0);
        entry.map_or(Vec::new(), |entry| entry.value.to_vec())
    };
    let (a, b) = (copy(left), copy(right));
    // The table has a bit for each pair of bytes, so 512 pairs take as much as an element.
    long::compute(ctx, left_len * right_len / 512, async move {
        let common = Common::of(&a, &b).await;
        let reply: ReplyParts = Box::new(move |out| {
            match (len, idx) {
                (true, _) => out.integer(common.len as i64),
                (_, true) => common.write_matches(out, min_match_len, with_match_len),
                _ => out.bulk(&common.runs.iter().rev().map(|run| &a[run.a..][..run.len]).collect::<Vec<_>>().concat()),
            }
            false
        });
        Ok(reply)
    })
}

/// Pairs of bytes between two chances to pause.
const PAIRS_PER_STEP: usize = 16 << 10;

/// `len` equal bytes in both values, at `a` and at `b`.
struct CommonPart {
    a: usize,
    b: usize,
    len: usize,
}

/// A longest common subsequence of two values.
struct Common {
    len: usize,
    /// In reverse order.
    runs: Vec<CommonPart>,
}

impl Common {
    /// Notes for all pairs of prefixes which of the two is better shortened, and follows that backwards. If there are
    /// several longest ones, it finds the same one as Redis.
    async fn of(a: &[u8], b: &[u8]) -> Common {
        // Of the lengths only one row is kept, which runs along the shorter value.
        let is_a_short = a.len() <= b.len();
        let (short, long) = if is_a_short { (a, b) } else { (b, a) };
        let cell = |i: usize, j: usize| if is_a_short { j * short.len() + i } else { i * short.len() + j };
        let mut shortens_a = vec![0u64; (a.len() * b.len()).div_ceil(64)];
        let (mut row, mut at) = (vec![0u32; short.len()], 0);
        for x in if short.is_empty() { short } else { long } {
            let (mut diagonal, mut before) = (0, 0);
            for (y, len) in short.iter().zip(&mut row) {
                let above = *len;
                let is_better = if is_a_short { before > above } else { above > before };
                shortens_a[at / 64] |= u64::from(is_better) << (at % 64);
                *len = if x == y { diagonal + 1 } else { above.max(before) };
                (diagonal, before, at) = (above, *len, at + 1);
            }
            if at / PAIRS_PER_STEP > (at - short.len()) / PAIRS_PER_STEP {
                WorkMeter::pause().await;
            }
        }
        let (mut i, mut j) = (a.len(), b.len());
        let mut runs: Vec<CommonPart> = Vec::new();
        while i > 0 && j > 0 {
            if (i + j).is_multiple_of(PAIRS_PER_STEP) {
                WorkMeter::pause().await;
            }
            if a[i - 1] != b[j - 1] {
                let at = cell(i - 1, j - 1);
                if shortens_a[at / 64] >> (at % 64) & 1 == 1 {
                    i -= 1
                } else {
                    j -= 1
                }
                continue;
            }
            match runs.last_mut() {
                Some(run) if (run.a, run.b) == (i, j) => (run.a, run.b, run.len) = (i - 1, j - 1, run.len + 1),
                _ => runs.push(CommonPart { a: i - 1, b: j - 1, len: 1 }),
            }
            (i, j) = (i - 1, j - 1);
        }
        Common { len: row.last().map_or(0, |len| *len as usize), runs }
    }

    fn write_matches(&self, out: &mut dyn Reply, min_match_len: usize, with_match_len: bool) {
        let shown = || self.runs.iter().filter(|run| run.len >= min_match_len);
        out.map(2);
        out.bulk(b"matches");
        out.array(shown().count());
        for run in shown() {
            out.array(if with_match_len { 3 } else { 2 });
            for from in [run.a, run.b] {
                out.array(2);
                out.integer(from as i64);
                out.integer((from + run.len - 1) as i64);
            }
            if with_match_len {
                out.integer(run.len as i64);
            }
        }
        out.bulk(b"len");
        out.integer(self.len as i64);
    }
}

/// The command whose options are parsed.
#[derive(Clone, Copy, PartialEq)]
enum Of {
    Set,
    GetEx,
    MSetEx,
}

/// The options of SET, GETEX and MSETEX.
struct Options<'a> {
    condition: ValueCondition<'a>,
    get: bool,
    lifetime: Lifetime<'a>,
}

/// What a command does with a key's expiry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Lifetime<'a> {
    /// Not specified.
    #[default]
    Unsaid,
    /// KEEPTTL.
    Keep,
    /// PERSIST.
    Forever,
    /// A clause with its number.
    Until(Clause, &'a [u8]),
}

/// Kinds of clauses that set an expiry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Clause {
    Seconds,
    Millis,
    AtSecond,
    AtMilli,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]], of: Of) -> Result<Options<'a>, CommandFailure> {
        let mut options = Options { condition: ValueCondition::Always, get: false, lifetime: Lifetime::Unsaid };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
            if of != Of::GetEx
                && let Some(condition) = ValueCondition::parse(arg, &mut args)?
            {
                let fits = options.condition == ValueCondition::Always || options.condition.is_like(&condition);
                if !fits || (of == Of::MSetEx && condition.compares()) {
                    return Err(CommandFailure::SYNTAX);
                }
                options.condition = condition;
            } else if of == Of::Set && is("get") {
                options.get = true;
            } else if of != Of::GetEx && is("keepttl") && matches!(options.lifetime, Lifetime::Unsaid | Lifetime::Keep)
            {
                options.lifetime = Lifetime::Keep;
            } else if of == Of::GetEx
                && is("persist")
                && matches!(options.lifetime, Lifetime::Unsaid | Lifetime::Forever)
            {
                options.lifetime = Lifetime::Forever;
            } else {
                options.lifetime = options.lifetime.until(arg, &mut args)?;
            }
        }
        Ok(options)
    }
}

impl<'a> Lifetime<'a> {
    /// Parses a clause of that name, with its number from `rest`.
    pub(super) fn until(
        self,
        name: &[u8],
        rest: &mut std::slice::Iter<'_, &'a [u8]>,
    ) -> Result<Lifetime<'a>, CommandFailure> {
        let clause = Clause::named(name).ok_or(CommandFailure::SYNTAX)?;
        match self {
            Lifetime::Unsaid => {}
            // The same clause again: the last one counts.
            Lifetime::Until(said, _) if said == clause => {}
            _ => return Err(CommandFailure::SYNTAX),
        }
        Ok(Lifetime::Until(clause, rest.next().ok_or(CommandFailure::SYNTAX)?))
    }

    /// The new expiry, if one is specified.
    pub(super) fn deadline(self, now: Millis, command: &'static str) -> Result<Option<Millis>, CommandFailure> {
        match self {
            Lifetime::Until(clause, number) => clause.deadline(number, now, command).map(Some),
            _ => Ok(None),
        }
    }
}

impl Clause {
    fn named(name: &[u8]) -> Option<Clause> {
        let named =
            [("ex", Clause::Seconds), ("px", Clause::Millis), ("exat", Clause::AtSecond), ("pxat", Clause::AtMilli)];
        named.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|&(_, clause)| clause)
    }

    /// Its unit in milliseconds, and the time from which it counts.
    pub(crate) fn scale(self, now: Millis) -> (i64, i64) {
        let is_relative = matches!(self, Clause::Seconds | Clause::Millis);
        (
            if matches!(self, Clause::Seconds | Clause::AtSecond) { 1000 } else { 1 },
            if is_relative { now as i64 } else { 0 },
        )
    }

    /// The time for any number. Never 0: a replica keeps a key whose time is over until it is told to remove it.
    pub(crate) fn moment(self, number: &[u8], now: Millis) -> Option<Millis> {
        let (unit, base) = self.scale(now);
        Some(parse_i64(number)?.saturating_mul(unit).saturating_add(base).max(1) as Millis)
    }

    /// The expiry for a clause with that number; never 0.
    fn deadline(self, number: &[u8], now: Millis, command: &'static str) -> Result<Millis, CommandFailure> {
        self.time_from(1, number, now, command)
    }

    /// The time for a clause whose number must be at least `least`.
    pub(super) fn time_from(
        self,
        least: i64,
        number: &[u8],
        now: Millis,
        command: &'static str,
    ) -> Result<Millis, CommandFailure> {
        let number = integer(number)?;
        let (unit, base) = self.scale(now);
        let at = number.checked_mul(unit).filter(|_| number >= least).and_then(|millis| millis.checked_add(base));
        at.map(|at| at as Millis).ok_or(CommandFailure::ExpireTime(command))
    }
}

pub(crate) fn set_costs(forecast: &mut CommandForecast, args: &[&[u8]], length: KeyLengths<'_>) {
    for option in &args[3..] {
        forecast.shown = if option.eq_ignore_ascii_case(b"get") { usize::MAX } else { forecast.shown };
        compare::foresee_condition(forecast, option, length);
    }
}

pub(crate) fn set_access(args: &[&[u8]]) -> KeyFlags {
    let gets = args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"get"));
    if gets { const { KeyFlags::of("RW access update") } } else { const { KeyFlags::of("OW update") } }
}

pub(crate) fn getex_costs(forecast: &mut CommandForecast, args: &[&[u8]], _: KeyLengths<'_>) {
    forecast.effect = if args.len() > 2 { forecast.effect } else { ValueEffect::Nothing };
}

pub(crate) fn getrange_costs(forecast: &mut CommandForecast, args: &[&[u8]], length: KeyLengths<'_>) {
    let range = parse_i64(args[2]).zip(parse_i64(args[3]));
    forecast.shown = range.map_or(0, |(start, end)| longest_range(start, end, || length(1)));
}

/// The most that a range has of a value of up to this length.
pub(crate) fn longest_range(start: i64, end: i64, length: impl FnOnce() -> usize) -> usize {
    1 + match (start < 0, end < 0) {
        (false, true) => length().saturating_add_signed(end as isize).saturating_sub(start as usize),
        (false, false) if end as usize >= crate::buffer::LONG => {
            length().min(end as usize).saturating_sub(start as usize)
        }
        (true, false) => start.unsigned_abs() as usize,
        _ => start.abs_diff(end) as usize,
    }
}

pub(crate) fn setrange_costs(forecast: &mut CommandForecast, args: &[&[u8]], _: KeyLengths<'_>) {
    let offset = offset_in(args[2]).filter(|_| !args[3].is_empty());
    forecast.effect = offset.map_or(ValueEffect::Nothing, |offset| ValueEffect::Write(offset, args[3].len()));
}

/// A floating-point number with all its digits is stored, and the reply may have two.
pub(crate) fn sum_costs(forecast: &mut CommandForecast, _: &[&[u8]], _: KeyLengths<'_>) {
    (forecast.made, forecast.besides) = (330, 704);
}

/// Each byte of the shorter value may be a match of its own, and the table has one bit for each pair of bytes.
pub(crate) fn lcs_costs(forecast: &mut CommandForecast, args: &[&[u8]], length: KeyLengths<'_>) {
    const WORK_PER_PAIR: usize = 8;
    const BYTES_PER_MATCH: usize = 64;
    let (left, right) = (length(1), length(2));
    let (cells, has_matches) = (left.saturating_mul(right), args[3..].iter().any(|it| it.eq_ignore_ascii_case(b"idx")));
    forecast.work = cells.min(MAX_LCS_CELLS) * WORK_PER_PAIR;
    if cells <= MAX_LCS_CELLS {
        forecast.besides = left.min(right) * if has_matches { BYTES_PER_MATCH } else { 1 } + cells / 8;
    }
}

/// For the commands that have a value behind each key, and then the options of SET.
pub(crate) fn replay_set(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let (words, keys) = (sent.words, sent.spec.keys(sent.words));
    let pairs = keys.clone().map(|at| Some((words[at], *words.get(at + 1)?))).collect::<Option<_>>()?;
    let mut options = words[keys.last()? + 2..].to_vec();
    // A server may take a digest that this one refuses.
    while let Some(at) = options.windows(2).position(|pair| compare::is_comparison(pair[0])) {
        options.drain(at..at + 2);
    }
    let expiry = match Options::parse(&options, Of::Set).map(|options| options.lifetime) {
        Ok(Lifetime::Keep) => WrittenExpiry::Kept,
        Ok(Lifetime::Until(clause, time)) => WrittenExpiry::At(clause.moment(time, sent.now)?),
        Ok(_) => WrittenExpiry::At(0),
        Err(_) => return sent.spoil(),
    };
    Some(StreamChange::Write(pairs, expiry))
}

pub(crate) fn replay_setex(sent: SentCommand<'_>, clause: Clause) -> Option<StreamChange<'_>> {
    let expiry = WrittenExpiry::At(clause.moment(sent.words[2], sent.now)?);
    Some(StreamChange::Write(vec![(sent.words[1], sent.words[3])], expiry))
}

pub(crate) fn replay_getex(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    match Options::parse(&sent.words[2..], Of::GetEx).map(|options| options.lifetime) {
        Ok(Lifetime::Until(clause, time)) => Some(StreamChange::Expire(sent.words[1], clause.moment(time, sent.now)?)),
        Ok(Lifetime::Forever) => crate::command::expire::replay_persist(sent),
        _ => sent.spoil(),
    }
}

pub(crate) fn replay_append(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    Some(StreamChange::Append(sent.words[1], sent.words[2]))
}

pub(crate) fn replay_setrange(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    sent.reaching(number(sent.words[2])?.saturating_add(sent.words[3].len() as u64))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::testing::Console;
    use crate::record::MAX_KEY_LEN;
    use crate::store::StoreConfig;

    // The replies in these scripts are those of Redis 7.0, unless said otherwise.

    #[test]
    fn set_and_its_options() {
        Console::new().script(
            r#"
            get k => (nil)
            set k v => OK
            get k => "v"
            SET k "\x00\r\n" nX => (nil)
            set k 2 xx => OK
            get k => "2"
            set k 3 GET => "2"
            set k 4 NX GET => "3"
            set k 5 get xx => "3"
            get k => "5"
            set absent x xx get => (nil)
            set absent x nx get => (nil)
            set absent y get nx => "x"
            getset k 6 => "5"
            getset new 1 => (nil)
            getdel new => "1"
            getdel new => (nil)
            set k v nx xx => ERR syntax error
            set k v xx nx => ERR syntax error
            set k v bogus => ERR syntax error
            set k v persist => ERR syntax error
            set k v ex => ERR syntax error
            set k v ex 10 px 10 => ERR syntax error
            set k v ex 10 keepttl => ERR syntax error
            set k v keepttl ex 10 => ERR syntax error
            set k v ex 10 ex 20 => OK
            ttl k => (integer) 20
            set k v ex abc => ERR value is not an integer or out of range
            set k v ex 0 => ERR invalid expire time in 'set' command
            set k v px -1 => ERR invalid expire time in 'set' command
            set k v exat 0 => ERR invalid expire time in 'set' command
            set k v pxat -5 => ERR invalid expire time in 'set' command
            set k v ex 9223372036854775807 => ERR invalid expire time in 'set' command
            set k v px 9223372036854775807 => ERR invalid expire time in 'set' command
            set k v exat 9223372036854775 => OK
            set k v exat 9223372036854776 => ERR invalid expire time in 'set' command
            get k => "v"
            "#,
        );
    }

    #[test]
    fn expiries_are_kept_set_and_dropped() {
        Console::new().script(
            r#"
            set k v EX 100 => OK
            ttl k => (integer) 100
            set k w keepttl => OK
            ttl k => (integer) 100
            incr n => (integer) 1
            set n 41 px 100000 => OK
            incr n => (integer) 42
            ttl n => (integer) 100
            incrbyfloat n 0.5 => "42.5"
            ttl n => (integer) 100
            append n 0 => (integer) 5
            ttl n => (integer) 100
            set k x => OK
            ttl k => (integer) -1
            set k v exat 1 => OK
            get k => (nil)
            set k v => OK
            set k v pxat 1 get => "v"
            exists k => (integer) 0
            setnx k 1 => (integer) 1
            setnx k 2 => (integer) 0
            setex k 100 v => OK
            ttl k => (integer) 100
            psetex k 200000 v => OK
            ttl k => (integer) 200
            setex k 0 v => ERR invalid expire time in 'setex' command
            setex k x v => ERR value is not an integer or out of range
            setex k -1 v => ERR invalid expire time in 'setex' command
            setex k 9223372036854775807 v => ERR invalid expire time in 'setex' command
            psetex k 0 v => ERR invalid expire time in 'psetex' command
            psetex k 9223372036854775807 v => ERR invalid expire time in 'psetex' command
            getex k => "v"
            ttl k => (integer) 200
            getex k persist => "v"
            ttl k => (integer) -1
            getex k EX 10 => "v"
            ttl k => (integer) 10
            getex k px 20000 => "v"
            ttl k => (integer) 20
            getex k ex 10 px 10 => ERR syntax error
            getex k ex 10 persist => ERR syntax error
            getex k keepttl => ERR syntax error
            getex k nx => ERR syntax error
            getex k ex => ERR syntax error
            getex k ex 0 => ERR invalid expire time in 'getex' command
            getex k ex x => ERR value is not an integer or out of range
            getex k px 9223372036854775807 => ERR invalid expire time in 'getex' command
            getex absent ex 0 => (nil)
            getex absent ex x => (nil)
            getex absent ex x y => ERR syntax error
            getex k exat 1 => "v"
            exists k => (integer) 0
            setex g 100 v => OK
            getset g w => "v"
            ttl g => (integer) -1
            "#,
        );
    }

    #[test]
    fn several_keys() {
        Console::new().script(
            r#"
            mset a 1 b 2 a 3 => OK
            mget a absent b a => ["3", (nil), "2", "3"]
            mset a => ERR wrong number of arguments for 'mset' command
            mset a 1 b => ERR wrong number of arguments for 'mset' command
            msetnx c 1 a 2 => (integer) 0
            exists c => (integer) 0
            msetnx c 1 d 2 c 3 => (integer) 1
            mget c d => ["3", "2"]
            msetnx c 1 d => ERR wrong number of arguments for 'msetnx' command
            "#,
        );
    }

    /// As described by Redis 8.4.
    #[test]
    fn several_keys_with_one_expiry() {
        Console::new().script(
            r#"
            msetex 2 a 1 b 2 ex 100 => (integer) 1
            ttl b => (integer) 100
            msetex 2 a 3 c 4 nx => (integer) 0
            msetex 2 a 3 c 4 XX => (integer) 0
            msetex 2 a 3 b 4 xx keepttl => (integer) 1
            mget a b c => ["3", "4", (nil)]
            ttl a => (integer) 100
            msetex 1 a nx => (integer) 1
            ttl a => (integer) -1
            msetex 1 a v exat 1 => (integer) 1
            exists a => (integer) 0
            msetex 0 a 1 => ERR invalid numkeys value
            msetex x a 1 => ERR invalid numkeys value
            msetex 2 a 1 ex 5 => (integer) 1
            msetex 2 a 1 b => ERR wrong number of key-value pairs
            msetex 1 a 1 b => ERR syntax error
            msetex 1 a 1 get => ERR syntax error
            msetex 1 a 1 ifeq 1 => ERR syntax error
            msetex 1 a 1 ex 0 => ERR invalid expire time in 'msetex' command
            "#,
        );
    }

    #[test]
    fn ranges_of_bytes() {
        Console::new().script(
            r#"
            append k ab => (integer) 2
            append k "" => (integer) 2
            append k cd => (integer) 4
            append empty "" => (integer) 0
            exists empty => (integer) 1
            strlen k => (integer) 4
            strlen absent => (integer) 0
            getrange k 0 -1 => "abcd"
            getrange k 1 2 => "bc"
            getrange k -2 -1 => "cd"
            substr k -3 -2 => "bc"
            getrange k 2 1 => ""
            getrange k -1 -2 => ""
            getrange k 0 -100 => "a"
            getrange k -100 0 => "a"
            getrange k 10 20 => ""
            getrange k 3 9223372036854775807 => "d"
            getrange k -9223372036854775808 1 => "ab"
            getrange absent 0 -1 => ""
            getrange k a 1 => ERR value is not an integer or out of range
            getrange absent 0 b => ERR value is not an integer or out of range
            setrange k 2 XY => (integer) 4
            setrange k 6 Z => (integer) 7
            get k => "abXY\x00\x00Z"
            setrange absent 0 "" => (integer) 0
            setrange absent 9 "" => (integer) 0
            exists absent => (integer) 0
            setrange absent 2 x => (integer) 3
            get absent => "\x00\x00x"
            setrange k 1 "" => (integer) 7
            setrange k -1 x => ERR offset is out of range
            setrange absent2 -1 "" => ERR offset is out of range
            setrange k x y => ERR value is not an integer or out of range
            setrange k 536870911 ab => ERR string exceeds maximum allowed size (proto-max-bulk-len)
            setrange k 9223372036854775807 ab => ERR string exceeds maximum allowed size (proto-max-bulk-len)
            setrange k 536870912 "" => (integer) 7
            strlen k => (integer) 7
            "#,
        );
    }

    #[test]
    fn values_as_numbers() {
        Console::new().script(
            r#"
            incr n => (integer) 1
            incrby n 41 => (integer) 42
            decr n => (integer) 41
            decrby n 50 => (integer) -9
            incrby n -9 => (integer) -18
            get n => "-18"
            incrby n 1.5 => ERR value is not an integer or out of range
            incrby n "" => ERR value is not an integer or out of range
            incrby n 9223372036854775808 => ERR value is not an integer or out of range
            decrby n -9223372036854775808 => ERR decrement would overflow
            decrby n -9223372036854775807 => (integer) 9223372036854775789
            set n 9223372036854775807 => OK
            incr n => ERR increment or decrement would overflow
            decr n => (integer) 9223372036854775806
            set n -9223372036854775808 => OK
            decr n => ERR increment or decrement would overflow
            incr n => (integer) -9223372036854775807
            set n " 1" => OK
            incr n => ERR value is not an integer or out of range
            set n 007 => OK
            decr n => ERR value is not an integer or out of range
            set n 99 => OK
            incr n => (integer) 100
            set n -10 => OK
            incr n => (integer) -9
            set e "" => OK
            incr e => ERR value is not an integer or out of range
            incrbyfloat f 10.5 => "10.5"
            incrbyfloat f 0.1 => "10.6"
            incrbyfloat f -5 => "5.6"
            # Redis, in binary: 5005.60000000000000009
            incrbyfloat f 5.0e3 => "5005.6"
            get f => "5005.6"
            incrbyfloat f abc => ERR value is not a valid float
            incrbyfloat f "" => ERR value is not a valid float
            incrbyfloat f nan => ERR value is not a valid float
            incrbyfloat f inf => ERR increment would produce NaN or Infinity
            incrbyfloat f " 1" => ERR value is not a valid float
            incrbyfloat e 1 => ERR value is not a valid float
            set f abc => OK
            incrbyfloat f 1 => ERR value is not a valid float
            set f 3.0 => OK
            incrbyfloat f 0 => "3"
            incr f => (integer) 4
            set f 3.10 => OK
            incr f => ERR value is not an integer or out of range
            incrbyfloat z -0 => "0"
            "#,
        );
    }

    #[test]
    fn longest_common_subsequence() {
        Console::new().script(
            r#"
            mset {k}a ohmytext {k}b mynewtext => OK
            lcs {k}a {k}b => "mytext"
            lcs {k}a {k}b len => (integer) 6
            lcs {k}a {k}b IDX => {"matches": [[[(integer) 4, (integer) 7], [(integer) 5, (integer) 8]], \
                [[(integer) 2, (integer) 3], [(integer) 0, (integer) 1]]], "len": (integer) 6}
            lcs {k}a {k}b idx minmatchlen 4 => \
                {"matches": [[[(integer) 4, (integer) 7], [(integer) 5, (integer) 8]]], "len": (integer) 6}
            lcs {k}a {k}b idx MINMATCHLEN 4 withmatchlen => \
                {"matches": [[[(integer) 4, (integer) 7], [(integer) 5, (integer) 8], (integer) 4]], "len": (integer) 6}
            lcs {k}a {k}b idx minmatchlen -1 withmatchlen => \
                {"matches": [[[(integer) 4, (integer) 7], [(integer) 5, (integer) 8], (integer) 4], \
                [[(integer) 2, (integer) 3], [(integer) 0, (integer) 1], (integer) 2]], "len": (integer) 6}
            lcs {k}a {k}b minmatchlen 4 => "mytext"
            lcs {k}a {k}c => ""
            lcs {k}a {k}c len => (integer) 0
            lcs {k}a {k}c idx => {"matches": [], "len": (integer) 0}
            lcs {k}a {k}a idx => {"matches": [[[(integer) 0, (integer) 7], [(integer) 0, (integer) 7]]], "len": (integer) 8}
            lcs {k}a {k}b idx len => ERR If you want both the length and indexes, please just use IDX.
            lcs {k}a {k}b minmatchlen => ERR syntax error
            lcs {k}a {k}b minmatchlen x => ERR value is not an integer or out of range
            lcs {k}a {k}b what => ERR syntax error
            "#,
        );
    }

    #[test]
    fn what_expired_is_not_there_for_writes_either() {
        Console::new().script(
            r#"
            set n 10 px 100 => OK
            set a x px 100 => OK
            set s x px 100 => OK
            wait 99
            get n => "10"
            wait 1
            incr n => (integer) 1
            ttl n => (integer) -1
            append a y => (integer) 1
            set s y xx => (nil)
            set s y nx keepttl get => (nil)
            ttl s => (integer) -1
            "#,
        );
    }

    #[test]
    fn a_refused_write_is_answered_by_its_error_alone_and_changes_nothing() {
        let mut console = Console::new();
        console.script("set {t}k old => OK");
        let used = console.store.memory_bytes() as u64;
        console.store.set_max_memory(used);
        let refusal = "OOM command not allowed when used memory > 'maxmemory'.";
        for line in
            ["set {t}k v get", "getset {t}k v", "append {t}k v", "setrange {t}k 9 v", "incr {t}n", "incrbyfloat {t}n 1"]
        {
            assert_eq!(console.run(line), refusal, "{line}");
        }
        // The first of the two fits, the second does not.
        console.store.set_max_memory(used + 1);
        assert_eq!(console.run("msetnx {t}a 1 {t}b 2"), refusal);
        console.script("mget {t}k {t}a {t}b {t}n => [\"old\", (nil), (nil), (nil)]");
    }

    #[test]
    fn a_lack_of_memory_refuses_all_keys_or_none() {
        let mut console = Console::new();
        console.run("set k old");
        let used = console.store.memory_bytes() as u64;
        console.store.set_max_memory(used);
        assert!(console.run("mset a 1 b 2").starts_with("OOM "));
        console.store.set_max_memory(used + 1);
        let long = "v".repeat(40_000);
        for (command, end) in [("mset", ""), ("msetex 3", " ex 100")] {
            assert!(console.run(&format!("{command} a 1 b {long} c {long}{end}")).starts_with("OOM "), "{command}");
            console.script("mget a b c => [(nil), (nil), (nil)]");
        }
        console.script("mset a 1 b 2 => OK");
        console.script("mget a b => [\"1\", \"2\"]");
        assert!(console.run("set c 3").starts_with("OOM "));
    }

    #[test]
    fn an_oversized_key_is_refused_before_others_are_written() {
        let mut console = Console::new();
        let key = vec![b'k'; MAX_KEY_LEN + 1];
        for command in [&b"mset"[..], b"msetnx"] {
            assert_eq!(console.run_args(&[command, b"a", b"1", &key, b"2"]), "ERR key is longer than 65535 bytes");
        }
        console.script("get a => (nil)");
    }

    #[test]
    fn no_command_makes_a_value_longer_than_the_store_takes() {
        let mut console = Console::with(StoreConfig { max_value: 8, ..StoreConfig::default() });
        console.script("set k 12345678 => OK");
        for command in ["set k 123456789", "append k 9", "setrange k 8 9", "setbit k 64 1", "mset k 1 a 123456789"] {
            assert_eq!(
                console.run(command),
                "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
                "{command}"
            );
        }
        console.script(
            "mget k a => [\"12345678\", (nil)]
            setrange k 7 9 => (integer) 8
            get k => \"12345679\"",
        );
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn no_command_makes_a_value_above_the_memory_limit_or_evicts_for_one() {
        const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
        for eviction in ["noeviction", "allkeys-lru"].map(|name| name.parse().unwrap()) {
            let mut console = Console::with(StoreConfig { eviction, ..StoreConfig::default() });
            console.script("SET small v => OK");
            let long = "x".repeat(70_000);
            console.run(&format!("SET long {long}"));
            let dump = console.run("DUMP long");
            console.store.set_max_memory(60_000);
            for line in [
                format!("SET k {long}"),
                format!("MSET a 1 k {long}"),
                format!("MSETNX a 1 k {long}"),
                format!("MSETEX 2 a 1 k {long} EX 9"),
                format!("APPEND small {long}"),
                format!("RESTORE k 0 {dump}"),
                "SETRANGE k 500000000 x".to_owned(),
                "SETBIT k 4000000000 1".to_owned(),
                "BITFIELD k SET u8 4000000000 1".to_owned(),
                "COPY long k".to_owned(),
                "BITOP OR k long small".to_owned(),
            ] {
                assert_eq!(console.run(&line), OOM, "{eviction}: {line:.30}");
            }
            assert_eq!(console.store.len(), 2);
        }
    }

    #[test]
    fn lcs_of_what_would_hold_up_the_core_is_refused() {
        let mut console = Console::new();
        let value = vec![b'v'; 4096];
        console.run_args(&[b"mset", b"{k}a", &value, b"{k}b", &value, b"{k}c", &[b'v'; 4097]]);
        console.script(
            "lcs {k}a {k}b len => (integer) 4096
            lcs {k}a {k}c len => ERR String too long for LCS: the lengths' product is limited to 16777216",
        );
    }

    #[test]
    fn counting_in_place_changes_no_memory() {
        let mut console = Console::new();
        console.script("set n 10 => OK");
        let used = console.store.memory_bytes();
        for n in 11..100 {
            assert_eq!(console.run("incr n"), format!("(integer) {n}"));
        }
        assert_eq!(console.store.memory_bytes(), used);
    }

    proptest! {
        /// The result of LCS is a subsequence of both values, consists of the runs that IDX lists, and has the
        /// reported length.
        #[test]
        fn a_common_subsequence_is_one(a in "[ab]{0,20}", b in "[abc]{0,20}") {
            let common = long::without_pause(Common::of(a.as_bytes(), b.as_bytes()));
            let (mut at_a, mut at_b, mut len) = (a.len(), b.len(), 0);
            for run in &common.runs {
                prop_assert!(run.a + run.len <= at_a && run.b + run.len <= at_b);
                prop_assert_eq!(&a[run.a..][..run.len], &b[run.b..][..run.len]);
                (at_a, at_b, len) = (run.a, run.b, len + run.len);
            }
            prop_assert_eq!(len, common.len);
        }
    }
}

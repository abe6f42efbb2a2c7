//! The commands on hashes that end with `FIELDS count field...`: those about deadlines of fields, and `HGETDEL`.
//!
//! A deadline that is not in the future removes its field.
//!
//! Not here: who removes expired fields (`store/collections/expiry.rs`).

use super::live;
use crate::Millis;
use crate::collection::CollectionKind::Hash;
use crate::collection::{CollectionDraft, CollectionEditor, Element};
use crate::command::elements::integer;
use crate::command::expire::{ExpiryCondition, to_seconds};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{self, CopiedArguments, ItemsReply, ItemsWrite};
use crate::command::long::{self, WorkMeter};
use crate::command::{CommandContext, ahead};
use crate::types::string::{Clause, Lifetime};

const WRONG_COUNT: CommandFailure =
    CommandFailure::Text("ERR numfields should be greater than 0 and match the provided number of fields");

/// Replies about one field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;

type Words<'a> = &'a [&'a [u8]];

/// The arguments before the word `FIELDS`, and those behind it.
fn split_at_fields(args: Words<'_>) -> Result<(Words<'_>, Words<'_>), CommandFailure> {
    let at = args[..args.len() - 1].iter().position(|arg| arg.eq_ignore_ascii_case(b"fields")).ok_or(WRONG_COUNT)?;
    Ok((&args[..at], &args[at + 1..]))
}

/// The arguments behind a count of fields, each of which has `width` of them.
fn counted(args: Words<'_>, width: i64, mismatch: CommandFailure) -> Result<Words<'_>, CommandFailure> {
    let (count, fields) = (integer(args[0])?, &args[1..]);
    if count > 0 && count.checked_mul(width) == Some(fields.len() as i64) { Ok(fields) } else { Err(mismatch) }
}

/// What a command does to the deadline of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldFate {
    Keep,
    /// 0 = for ever.
    Until(Millis),
    Remove,
}

impl FieldFate {
    fn at(deadline: Millis, now: Millis) -> FieldFate {
        if deadline <= now { FieldFate::Remove } else { FieldFate::Until(deadline) }
    }

    /// `None` if the command does not say.
    fn of(lifetime: Lifetime<'_>, now: Millis, command: &'static str) -> Result<Option<FieldFate>, CommandFailure> {
        Ok(Some(match lifetime {
            Lifetime::Unsaid => return Ok(None),
            Lifetime::Keep => FieldFate::Keep,
            Lifetime::Forever => FieldFate::Until(0),
            Lifetime::Until(clause, number) => FieldFate::at(clause.time_from(0, number, now, command)?, now),
        }))
    }

    fn event(self) -> &'static str {
        match self {
            FieldFate::Keep => "",
            FieldFate::Until(0) => "hpersist",
            FieldFate::Until(_) => "hexpire",
            FieldFate::Remove => "hdel",
        }
    }

    /// Lets `decide` say for each named field whether it gets this fate, and what its number is. As for a key, a new
    /// deadline is accepted when memory is full, but not when the disk is.
    fn meet(
        self,
        ctx: &mut CommandContext<'_>,
        (names, reply): (Words<'_>, ItemsReply),
        decide: impl Fn(Option<Element<'_>>) -> (bool, i64) + Copy + 'static,
    ) -> CommandResult {
        if matches!(self, FieldFate::Until(_)) && !ahead::is_dry_run(ctx) {
            ctx.store.budget_mut().admit_deadline()?;
        }
        ctx.notify(ctx.args[1], &[self.event()]);
        let now = ctx.now;
        ItemsWrite { kind: Hash, args: names, grows: false }.each(ctx, reply, move |hash, [name]| {
            let (applies, number) = decide(live(hash.view(), name, now));
            if applies {
                self.apply(hash, name);
            }
            number
        })
    }

    fn apply(self, hash: &mut CollectionEditor<'_>, name: &[u8]) {
        match self {
            FieldFate::Keep => {}
            FieldFate::Remove => _ = hash.remove(name),
            FieldFate::Until(deadline) => {
                let field = hash.view().get(name).expect("the caller has seen it");
                if field.deadline() != deadline {
                    let value = field.value.to_vec();
                    hash.put(Element::pair(name, &value).until(deadline));
                }
            }
        }
    }
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field...`, and its like.
/// Replies for each field: 0 if the condition does not hold, 1 if the deadline is set, 2 if the field is removed.
pub(super) fn set_deadlines(ctx: &mut CommandContext<'_>, clause: Clause, command: &'static str) -> CommandResult {
    let (options, fields) = split_at_fields(&ctx.args[3..])?;
    let (condition, names) = (ExpiryCondition::parse(options)?, counted(fields, 1, WRONG_COUNT)?);
    let deadline = clause.time_from(0, ctx.args[2], ctx.now, command)?;
    let fate = FieldFate::at(deadline, ctx.now);
    fate.meet(ctx, (names, ItemsReply::Numbers), move |field| match field.map(|field| field.deadline() as i64) {
        None => (false, NO_FIELD),
        Some(present) if !condition.allows((present != 0).then_some(present), deadline as i64) => (false, 0),
        Some(_) => (true, 1 + i64::from(fate == FieldFate::Remove)),
    })
}

/// `HPERSIST key FIELDS count field...`
pub(super) fn hpersist(ctx: &mut CommandContext<'_>) -> CommandResult {
    let names = counted(&ctx.args[3..], 1, WRONG_COUNT)?;
    FieldFate::Until(0).meet(ctx, (names, ItemsReply::Numbers), |field| match field.map(|it| it.deadline()) {
        None => (false, NO_FIELD),
        Some(0) => (false, NO_DEADLINE),
        Some(_) => (true, 1),
    })
}

/// `HTTL key FIELDS count field...`
pub(super) fn httl(ctx: &mut CommandContext<'_>) -> CommandResult {
    tell_deadlines(ctx, |deadline, now| to_seconds(deadline - now))
}

/// `HPTTL key FIELDS count field...`
pub(super) fn hpttl(ctx: &mut CommandContext<'_>) -> CommandResult {
    tell_deadlines(ctx, |deadline, now| deadline - now)
}

/// `HEXPIRETIME key FIELDS count field...`
pub(super) fn hexpiretime(ctx: &mut CommandContext<'_>) -> CommandResult {
    tell_deadlines(ctx, |deadline, _| to_seconds(deadline))
}

/// `HPEXPIRETIME key FIELDS count field...`
pub(super) fn hpexpiretime(ctx: &mut CommandContext<'_>) -> CommandResult {
    tell_deadlines(ctx, |deadline, _| deadline)
}

fn tell_deadlines(ctx: &mut CommandContext<'_>, show: fn(i64, i64) -> i64) -> CommandResult {
    let (names, now) = (counted(&ctx.args[3..], 1, CommandFailure::SYNTAX)?, ctx.now);
    items::reply_each(ctx, Hash, names, move |field, out| {
        out.integer(match field.filter(|field| field.lives(now)).map(|field| field.deadline()) {
            None => NO_FIELD,
            Some(0) => NO_DEADLINE,
            Some(deadline) => show(i64::try_from(deadline).unwrap_or(i64::MAX), now as i64),
        });
    })
}

/// `HGETDEL key FIELDS count field...`
pub(super) fn hgetdel(ctx: &mut CommandContext<'_>) -> CommandResult {
    get_and_change(ctx, counted(&ctx.args[3..], 1, WRONG_COUNT)?, FieldFate::Remove)
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS count field...`
pub(super) fn hgetex(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (options, fields) = split_at_fields(&ctx.args[2..])?;
    let (mut options, mut lifetime) = (options.iter(), Lifetime::Unsaid);
    while let Some(option) = options.next() {
        lifetime = match lifetime {
            Lifetime::Unsaid | Lifetime::Forever if option.eq_ignore_ascii_case(b"persist") => Lifetime::Forever,
            _ => lifetime.until(option, &mut options)?,
        };
    }
    let names = counted(fields, 1, WRONG_COUNT)?;
    match FieldFate::of(lifetime, ctx.now, "hgetex") {
        Ok(fate) => get_and_change(ctx, names, fate.unwrap_or(FieldFate::Keep)),
        // A wrong type is reported before a wrong time.
        Err(failure) => Err(ctx.store.collection(ctx.args[1], Hash, ctx.now).map_or_else(Into::into, |_| failure)),
    }
}

fn get_and_change(ctx: &mut CommandContext<'_>, names: Words<'_>, fate: FieldFate) -> CommandResult {
    let reply = ItemsReply::Values { stay: fate != FieldFate::Remove };
    fate.meet(ctx, (names, reply), |field| (field.is_some(), field.is_some().into()))
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS count (field value)...`: all or
/// none.
pub(super) fn hsetex(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (options, fields) = split_at_fields(&ctx.args[2..])?;
    let (mut wants_key, mut wants_fields) = (None, None);
    let (mut options, mut lifetime) = (options.iter(), Lifetime::Unsaid);
    while let Some(option) = options.next() {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if (is("nx") || is("xx")) && wants_key != Some(is("nx")) {
            wants_key = Some(is("xx"));
        } else if (is("fnx") || is("fxx")) && wants_fields != Some(is("fnx")) {
            wants_fields = Some(is("fxx"));
        } else if is("keepttl") && matches!(lifetime, Lifetime::Unsaid | Lifetime::Keep) {
            lifetime = Lifetime::Keep;
        } else {
            lifetime = lifetime.until(option, &mut options)?;
        }
    }
    let (write, now) = (ItemsWrite { kind: Hash, args: counted(fields, 2, WRONG_COUNT)?, grows: true }, ctx.now);
    let setting = FieldsSetting { wants_key, wants_fields, fate: FieldFate::of(lifetime, now, "hsetex"), now };
    if let Ok(Some(fate)) = setting.fate {
        ctx.notify(ctx.args[1], &["hset", fate.event()]);
    }
    let work = |mut hash: CollectionDraft, copy: CopiedArguments| {
        let setting = setting.clone();
        async move {
            let is_done = setting.apply(&mut hash, copy.items()).await?;
            Ok((hash, long::integer(is_done.into())))
        }
    };
    if let Some(done) = write.ahead(ctx, work) {
        return done;
    }
    let mut hash = ctx.store.write_collection(ctx.args[1], Hash, write.growth(), now)?;
    let is_done = long::without_pause(setting.apply(&mut hash, write.args.as_chunks().0.iter().copied()))?;
    ctx.out.integer(is_done.into());
    Ok(())
}

/// The options of `HSETEX`.
#[derive(Clone)]
struct FieldsSetting {
    /// Whether the key, and all fields, must be there or must be absent.
    wants_key: Option<bool>,
    wants_fields: Option<bool>,
    /// A wrong time is reported only if the key is as wanted.
    fate: Result<Option<FieldFate>, CommandFailure>,
    now: Millis,
}

impl FieldsSetting {
    /// Returns whether the conditions hold.
    async fn apply<'a>(
        self,
        hash: &mut CollectionDraft,
        pairs: impl Iterator<Item = [&'a [u8]; 2]> + Clone,
    ) -> Result<bool, CommandFailure> {
        if self.wants_key == Some(hash.view().is_empty()) {
            return Ok(false);
        }
        let (fate, now, mut meter) = (self.fate?.unwrap_or(FieldFate::Until(0)), self.now, WorkMeter::default());
        for [name, _] in pairs.clone().take_while(|_| self.wants_fields.is_some()) {
            if self.wants_fields != Some(live(hash.view(), name, now).is_some()) {
                return Ok(false);
            }
            meter.tick().await;
        }
        for [name, value] in pairs {
            meter.tick().await;
            let deadline = match fate {
                FieldFate::Keep => live(hash.view(), name, now).map_or(0, |field| field.deadline()),
                FieldFate::Until(deadline) => deadline,
                FieldFate::Remove => {
                    hash.remove(name);
                    continue;
                }
            };
            hash.put(Element::pair(name, value).until(deadline));
            hash.touch();
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;

    #[test]
    fn deadlines_are_set_on_conditions_shown_and_taken_away() {
        Console::new().script(
            r#"
            HSET h a 1 b 2 c 3 => (integer) 3
            HPEXPIRE h 10400 NX FIELDS 3 a a z => [(integer) 1, (integer) 0, (integer) -2]
            HTTL h FIELDS 3 a b z => [(integer) 10, (integer) -1, (integer) -2]
            HEXPIRE h 20 GT FIELDS 2 a b => [(integer) 1, (integer) 0]
            HEXPIREAT h 1030 LT FIELDS 2 a b => [(integer) 0, (integer) 1]
            HINCRBY h a 1 => (integer) 2
            HINCRBYFLOAT h b 1 => "3"
            HEXPIRETIME h FIELDS 2 a b => [(integer) 1020, (integer) 1030]
            HSET h a 2 => (integer) 0
            HPERSIST h FIELDS 3 a b z => [(integer) -1, (integer) 1, (integer) -2]
            HEXPIRE h -1 FIELDS 1 a => ERR invalid expire time in 'hexpire' command
            HEXPIRE h 1 FIELDS 2 a => ERR numfields should be greater than 0 and match the provided number of fields
            HPEXPIREAT h 0 FIELDS 1 a => [(integer) 2]
            HGETDEL h FIELDS 3 b b c => ["3", (nil), "3"]
            EXISTS h => (integer) 0
            "#,
        );
    }

    #[test]
    fn hsetex_writes_all_or_nothing_and_hgetex_changes_what_it_reads() {
        Console::new().script(
            r#"
            HSETEX h XX FIELDS 1 a 1 => (integer) 0
            HSETEX h NX FNX PX 50 FIELDS 2 a 1 b 2 => (integer) 1
            HSETEX h FNX FIELDS 2 c 1 b 2 => (integer) 0
            HSETEX h FXX FIELDS 2 b 1 c 2 => (integer) 0
            HSETEX h FXX FNX FIELDS 1 b 1 => ERR syntax error
            HSETEX h KEEPTTL FIELDS 2 a 5 c 6 => (integer) 1
            HGETEX h EX 1 FIELDS 2 b z => ["2", (nil)]
            HGETEX h FIELDS 1 a => ["5"]
            HPTTL h FIELDS 3 a b c => [(integer) 50, (integer) 1000, (integer) -1]
            HGETEX h PERSIST FIELDS 1 a => ["5"]
            HGETEX h PX 0 FIELDS 1 b => ["2"]
            HSETEX h PXAT 1 FIELDS 1 c 7 => (integer) 1
            HPEXPIRETIME h FIELDS 3 a b c => [(integer) -1, (integer) -2, (integer) -2]
            "#,
        );
    }

    #[test]
    fn every_command_treats_an_expired_field_as_one_that_was_never_there() {
        let lines = "HGET h a, HMGET h a, HEXISTS h a, HSTRLEN h a, HLEN h, HKEYS h, HVALS h, HSCAN h 0, HRANDFIELD h, \
            HRANDFIELD h -9, HSET h a 1, HSETNX h a 2, HDEL h a, HINCRBY h a 1, HINCRBYFLOAT h a 1, HTTL h FIELDS 1 a, \
            HEXPIRE h 9 FIELDS 1 a, HPERSIST h FIELDS 1 a, HGETDEL h FIELDS 1 a, HGETEX h PERSIST FIELDS 1 a, \
            HSETEX h FXX FIELDS 1 a 2, HSETEX h FNX KEEPTTL FIELDS 1 a 2";
        for (line, first) in lines.split(", ").flat_map(|line| [(line, "HSET h b 1"), (line, "DEL h")]) {
            let [expired, absent] = ["HSETEX h PX 5 FIELDS 1 a 1", "HLEN h"].map(|second| {
                let mut console = Console::new();
                _ = [first, second].map(|line| console.run(line));
                console.now += 5;
                [line, "HGETALL h"].map(|line| console.run(line))
            });
            assert_eq!(expired, absent, "{line}");
        }
    }
}

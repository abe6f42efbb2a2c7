//! Expiry commands: EXPIRE and its variants, TTL and its variants, PERSIST.
//!
//! Setting a time that is not in the future deletes the key and counts as done. Times are stored as Unix
//! milliseconds. Replies in seconds are rounded to the nearest, as in Redis.

use super::failure::{CommandFailure, CommandResult};
use super::{CommandContext, number, one_line};
use crate::command::forecast::{CommandForecast, ValueEffect};
use crate::command::replay::{SentCommand, StreamChange};
use crate::types::string::Clause;

/// The condition under which a new expiry replaces the present one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryCondition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl ExpiryCondition {
    pub(crate) fn parse(args: &[&[u8]]) -> Result<ExpiryCondition, CommandFailure> {
        let mut condition = ExpiryCondition::default();
        for arg in args {
            match arg.to_ascii_lowercase().as_slice() {
                b"nx" => condition.nx = true,
                b"xx" => condition.xx = true,
                b"gt" => condition.gt = true,
                b"lt" => condition.lt = true,
                _ => return Err(CommandFailure::Option(one_line(&arg[..arg.len().min(128)]).into())),
            }
        }
        let ExpiryCondition { nx, xx, gt, lt } = condition;
        if nx && (xx || gt || lt) {
            return Err(CommandFailure::Text("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if gt && lt {
            return Err(CommandFailure::Text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    /// Whether `wanted` may replace `present`. A key without expiry counts as the latest.
    pub(crate) fn allows(self, present: Option<i64>, wanted: i64) -> bool {
        !(self.nx && present.is_some()
            || self.xx && present.is_none()
            || self.gt && present.is_none_or(|present| wanted <= present)
            || self.lt && present.is_some_and(|present| wanted >= present))
    }
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`, and its like.
pub(super) fn set(ctx: &mut CommandContext<'_>, name: &'static str, clause: Clause) -> CommandResult {
    let condition = ExpiryCondition::parse(&ctx.args[3..])?;
    let amount = number::parse_i64(ctx.args[2]).ok_or(CommandFailure::NOT_AN_INTEGER)?;
    let (unit, base) = clause.scale(ctx.now);
    let when = amount.checked_mul(unit).and_then(|ms| ms.checked_add(base)).ok_or(CommandFailure::ExpireTime(name))?;
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let present = ctx.store.describe(hash, key, ctx.now).map(|entry| entry.meta.expires_at);
    let done = match present {
        // The delete of an absent key ends its loads.
        None => when <= ctx.now as i64 && ctx.store.delete(hash, key, ctx.now)?,
        Some(present) if !condition.allows((present != 0).then_some(present as i64), when) => false,
        Some(_) if when <= ctx.now as i64 => ctx.store.delete(hash, key, ctx.now)?,
        Some(_) => ctx.store.set_expiry(hash, key, when as u64, ctx.now)?,
    };
    ctx.out.integer(i64::from(done));
    Ok(())
}

/// `PERSIST key`
pub(crate) fn persist(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let done = match ctx.store.describe(hash, key, ctx.now) {
        Some(entry) if entry.meta.expires_at != 0 => ctx.store.set_expiry(hash, key, 0, ctx.now)?,
        _ => false,
    };
    ctx.out.integer(i64::from(done));
    Ok(())
}

/// `TTL key`
pub(crate) fn ttl(ctx: &mut CommandContext<'_>) {
    tell(ctx, |expires_at, now| to_seconds(expires_at - now));
}

/// `PTTL key`
pub(crate) fn pttl(ctx: &mut CommandContext<'_>) {
    tell(ctx, |expires_at, now| expires_at - now);
}

/// `EXPIRETIME key`
pub(crate) fn expiretime(ctx: &mut CommandContext<'_>) {
    tell(ctx, |expires_at, _| to_seconds(expires_at));
}

/// `PEXPIRETIME key`
pub(crate) fn pexpiretime(ctx: &mut CommandContext<'_>) {
    tell(ctx, |expires_at, _| expires_at);
}

/// Replies with `show` of the expiry and the current time; -1 for a key without expiry, -2 for a missing key.
fn tell(ctx: &mut CommandContext<'_>, show: fn(i64, i64) -> i64) {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let reply = match ctx.store.find(hash, key, ctx.now).map(|entry| entry.meta.expires_at) {
        None => -2,
        Some(0) => -1,
        Some(expires_at) => show(expires_at as i64, ctx.now as i64),
    };
    ctx.out.integer(reply);
}

pub(crate) fn to_seconds(ms: i64) -> i64 {
    ms / 1000 + i64::from(ms % 1000 >= 500)
}

pub(crate) fn foresee(forecast: &mut CommandForecast, args: &[&[u8]], clause: Clause) {
    // A time to live ends in the future, whenever the command runs.
    let now = if number::parse_i64(args[2]) > Some(0) { i64::MAX as u64 } else { 0 };
    forecast.effect = ValueEffect::Expire(clause.moment(args[2], now).unwrap_or(0));
}

pub(crate) fn replay(sent: SentCommand<'_>, clause: Clause) -> Option<StreamChange<'_>> {
    Some(StreamChange::Expire(sent.words[1], clause.moment(sent.words[2], sent.now)?))
}

pub(crate) fn replay_persist(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    Some(StreamChange::Expire(sent.words[1], 0))
}

#[cfg(test)]
mod tests {
    use super::super::testing::Console;

    #[test]
    fn keys_live_as_long_as_they_are_told_to() {
        // The console's time begins at 1 000 000.
        Console::new().script(
            r#"
            expire k 10 => (integer) 0
            ttl k => (integer) -2
            expiretime k => (integer) -2
            set k v => OK
            ttl k => (integer) -1
            pexpiretime k => (integer) -1
            persist k => (integer) 0
            expire k 10 => (integer) 1
            ttl k => (integer) 10
            pttl k => (integer) 10000
            expiretime k => (integer) 1010
            pexpiretime k => (integer) 1010000
            wait 501
            ttl k => (integer) 9
            wait 9498
            pttl k => (integer) 1
            ttl k => (integer) 0
            wait 1
            exists k => (integer) 0
            expire k 10 => (integer) 0
            persist k => (integer) 0

            set k v => OK
            pexpire k 1500 => (integer) 1
            ttl k => (integer) 2
            persist k => (integer) 1
            ttl k => (integer) -1
            expireat k 2000 => (integer) 1
            pexpiretime k => (integer) 2000000
            pexpireat k 9223372036854775807 => (integer) 1
            expiretime k => (integer) 9223372036854776
            get k => "v"
            "#,
        );
    }

    #[test]
    fn a_time_that_has_come_deletes() {
        for command in
            ["expire k 0", "expire k -1", "pexpire k -9223372036854775808", "expireat k 1000", "pexpireat k 0"]
        {
            let mut console = Console::new();
            console.run("set k v");
            assert_eq!(console.run(command), "(integer) 1", "{command}");
            assert!(console.store.is_empty(), "{command}");
        }
    }

    #[test]
    fn conditions_compare_with_the_present_expiry() {
        // A key without expiry counts as living for ever.
        for (present, condition, set) in [
            (None, "nx", true),
            (None, "xx", false),
            (None, "gt", false),
            (None, "lt", true),
            (None, "xx lt", false),
            (Some(99), "nx", false),
            (Some(99), "xx", true),
            (Some(99), "gt", true),
            (Some(99), "lt", false),
            (Some(100), "gt", false),
            (Some(100), "lt", false),
            (Some(101), "gt", false),
            (Some(101), "XX LT", true),
            (Some(101), "xx gt", false),
            (Some(101), "lt lt", true),
        ] {
            let mut console = Console::new();
            console.run("set k v");
            if let Some(seconds) = present {
                console.run(&format!("expire k {seconds}"));
            }
            let reply = console.run(&format!("expire k 100 {condition}"));
            assert_eq!(reply, format!("(integer) {}", i64::from(set)), "{present:?} {condition}");
            let ttl = if set { 100 } else { present.unwrap_or(-1) };
            assert_eq!(console.run("ttl k"), format!("(integer) {ttl}"), "{present:?} {condition}");
        }
    }

    #[test]
    fn what_cannot_be_is_refused_and_changes_nothing() {
        let mut console = Console::new();
        console.script(
            r#"
            set k v => OK
            expire k ten => ERR value is not an integer or out of range
            expire k 9223372036854775808 => ERR value is not an integer or out of range
            expire k 9223372036854775807 => ERR invalid expire time in 'expire' command
            expire k -9223372036854775808 => ERR invalid expire time in 'expire' command
            pexpire k 9223372036854775807 => ERR invalid expire time in 'pexpire' command
            expireat k 9223372036854776 => ERR invalid expire time in 'expireat' command
            expire nope 9223372036854775807 => ERR invalid expire time in 'expire' command
            expire k 10 nx xx => ERR NX and XX, GT or LT options at the same time are not compatible
            expire k 10 lt nx => ERR NX and XX, GT or LT options at the same time are not compatible
            expire k x gt lt => ERR GT and LT options at the same time are not compatible
            pexpire k 10 soon => ERR Unsupported option soon
            "#,
        );
        assert_eq!(console.run("ttl k"), "(integer) -1");
    }
}

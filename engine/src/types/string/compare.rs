//! Conditional writes and deletes: the conditions of SET, and DELEX, DELIFEQ and DIGEST.
//!
//! With them, locks need no scripts: SET … NX takes a lock, SET … IFEQ extends it, DELIFEQ releases it. A
//! **digest** is the XXH3 of a value. Clients compute it themselves, and need not send the value to compare it.

use xxhash_rust::xxh3::xxh3_64;

use crate::command::CommandContext;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::flags::KeyFlags;
use crate::command::forecast::{CommandForecast, KeyLengths};

/// The condition of a write or a delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValueCondition<'a> {
    /// No condition.
    #[default]
    Always,
    /// NX: there is no value.
    Absent,
    /// XX: there is a value.
    Present,
    /// IFEQ: the value is this one.
    Equal(&'a [u8]),
    /// IFNE: the value is not this one, or there is none.
    Differs(&'a [u8]),
    /// IFDEQ: the value has this digest.
    DigestEqual(u64),
    /// IFDNE: the value has another digest, or there is none.
    DigestDiffers(u64),
}

impl<'a> ValueCondition<'a> {
    /// Parses NX, XX, or a comparison and its argument from `rest`. `None` for any other word.
    pub(super) fn parse(
        name: &[u8],
        rest: &mut std::slice::Iter<'_, &'a [u8]>,
    ) -> Result<Option<ValueCondition<'a>>, CommandFailure> {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if is("nx") || is("xx") {
            return Ok(Some(if is("nx") { ValueCondition::Absent } else { ValueCondition::Present }));
        }
        if !is_comparison(name) {
            return Ok(None);
        }
        let operand = *rest.next().ok_or(CommandFailure::SYNTAX)?;
        Ok(Some(match () {
            () if is("ifeq") => ValueCondition::Equal(operand),
            () if is("ifne") => ValueCondition::Differs(operand),
            () if is("ifdeq") => ValueCondition::DigestEqual(parse_digest(operand)?),
            () => ValueCondition::DigestDiffers(parse_digest(operand)?),
        }))
    }

    pub(super) fn compares(&self) -> bool {
        !matches!(self, ValueCondition::Always | ValueCondition::Absent | ValueCondition::Present)
    }

    /// Whether both are the same condition, for any value. The later one counts then.
    pub(super) fn is_like(&self, other: &ValueCondition<'_>) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Whether the condition holds for the current `value`.
    pub(super) fn holds(&self, value: Option<&[u8]>) -> bool {
        match *self {
            ValueCondition::Always => true,
            ValueCondition::Absent => value.is_none(),
            ValueCondition::Present => value.is_some(),
            ValueCondition::Equal(wanted) => value == Some(wanted),
            ValueCondition::Differs(unwanted) => value != Some(unwanted),
            ValueCondition::DigestEqual(wanted) => value.is_some_and(|value| xxh3_64(value) == wanted),
            ValueCondition::DigestDiffers(unwanted) => value.is_none_or(|value| xxh3_64(value) != unwanted),
        }
    }
}

/// Parses a digest as DIGEST replies it, in upper or lower case.
fn parse_digest(text: &[u8]) -> Result<u64, CommandFailure> {
    let digits = text.len() == 16 && text.iter().all(u8::is_ascii_hexdigit);
    let digest = std::str::from_utf8(text).ok().filter(|_| digits).and_then(|text| u64::from_str_radix(text, 16).ok());
    digest.ok_or(CommandFailure::Text("ERR digest must be exactly 16 hexadecimal characters"))
}

/// `DIGEST key`
pub(super) fn digest(ctx: &mut CommandContext<'_>) {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    match ctx.store.value(hash, key, ctx.now) {
        Ok(Some(value)) => ctx.out.bulk(format!("{:016x}", xxh3_64(value)).as_bytes()),
        Ok(None) => ctx.out.null(),
        Err(error) => ctx.out.error(&error.to_string()),
    }
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(super) fn delex(ctx: &mut CommandContext<'_>) -> CommandResult {
    if !matches!(ctx.args.len(), 2 | 4) {
        return Err(crate::command::elements::wrong_arity("delex"));
    }
    const UNKNOWN: CommandFailure = CommandFailure::Text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let mut options = ctx.args[2..].iter();
    let condition = match options.next() {
        None => ValueCondition::Always,
        Some(name) => match ValueCondition::parse(name, &mut options)? {
            None | Some(ValueCondition::Absent | ValueCondition::Present) => return Err(UNKNOWN),
            Some(condition) => condition,
        },
    };
    delete_if(ctx, condition)
}

/// `DELIFEQ key value`
pub(super) fn delifeq(ctx: &mut CommandContext<'_>) -> CommandResult {
    delete_if(ctx, ValueCondition::Equal(ctx.args[2]))
}

fn delete_if(ctx: &mut CommandContext<'_>, condition: ValueCondition<'_>) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let holds = !condition.compares()
        || ctx.store.peek_string(hash, key, ctx.now)?.is_some_and(|entry| condition.holds(Some(entry.value)));
    let deleted = holds && ctx.store.delete(hash, key, ctx.now)?;
    ctx.out.integer(deleted.into());
    Ok(())
}

#[inline]
pub(super) fn is_comparison(word: &[u8]) -> bool {
    ["ifeq", "ifne", "ifdeq", "ifdne"].iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

/// Any argument that looks like the name of a comparison counts as one.
#[inline]
pub(crate) fn foresee_condition(forecast: &mut CommandForecast, word: &[u8], length: KeyLengths<'_>) {
    if is_comparison(word) {
        forecast.compares = true;
        forecast.work = if word[2].eq_ignore_ascii_case(&b'd') { length(1) } else { forecast.work };
    }
}

pub(crate) fn delex_costs(forecast: &mut CommandForecast, args: &[&[u8]], length: KeyLengths<'_>) {
    foresee_condition(forecast, args.get(2).copied().unwrap_or_default(), length);
}

pub(crate) fn delex_access(args: &[&[u8]]) -> KeyFlags {
    if args.len() == 2 { const { KeyFlags::of("RM delete") } } else { const { KeyFlags::of("RW access delete") } }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;

    // As described by Redis 8.4 and Valkey 9. The digests come from the reference implementation of XXH3.

    #[test]
    fn a_value_is_set_if_the_old_one_is_as_expected() {
        Console::new().script(
            r#"
            set k new IFEQ old => (nil)
            exists k => (integer) 0
            set k one ifne old => OK
            set k two ifne one => (nil)
            set k two ifeq one => OK
            set k three IFEQ one get => "two"
            get k => "two"
            set k three ifeq two get ex 100 => "two"
            ttl k => (integer) 100
            set k four ifeq three keepttl => OK
            ttl k => (integer) 100
            set k x ifeq a ifeq four => OK
            set k x nx ifeq x => ERR syntax error
            set k x ifeq x xx => ERR syntax error
            set k x ifeq x ifne y => ERR syntax error
            set k x ifeq => ERR syntax error
            getex k ifeq x => ERR syntax error
            get k => "x"
            "#,
        );
    }

    #[test]
    fn digests_stand_for_values() {
        Console::new().script(
            r#"
            digest k => (nil)
            set k "" => OK
            digest k => "2d06800538d394c2"
            set k a => OK
            digest k => "e6c632b61e964e1f"
            set k b ifdeq 2d06800538d394c2 => (nil)
            set k b ifdeq E6C632B61E964E1F => OK
            set k c ifdne e6c632b61e964e1f => OK
            set k d ifdeq e6c632b6 => ERR digest must be exactly 16 hexadecimal characters
            set k d ifdeq +6c632b61e964e1f => ERR digest must be exactly 16 hexadecimal characters
            set absent d ifdeq e6c632b61e964e1f => (nil)
            set absent d ifdne e6c632b61e964e1f => OK
            delex absent ifdeq e6c632b61e964e1f => (integer) 0
            delex absent ifdne e6c632b61e964e1f => (integer) 1
            "#,
        );
    }

    #[test]
    fn a_value_is_deleted_if_it_is_as_expected() {
        Console::new().script(
            r#"
            set lock mine px 1000 => OK
            delifeq lock yours => (integer) 0
            delifeq lock mine => (integer) 1
            delifeq lock mine => (integer) 0
            set k v => OK
            delex k IFNE v => (integer) 0
            delex k ifeq w => (integer) 0
            delex k ifeq => ERR wrong number of arguments for 'delex' command
            delex k ifeq v now => ERR wrong number of arguments for 'delex' command
            delex k when v => ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
            delex k nx v => ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
            delex k ifeq v => (integer) 1
            set k v => OK
            delex k => (integer) 1
            delex k => (integer) 0
            delex k ifne v => (integer) 0
            set old v px 10 => OK
            wait 10
            delifeq old v => (integer) 0
            "#,
        );
    }
}

//! BITFIELD: integers of 1 to 64 bits at any position in a value, as in a packed array.
//!
//! The highest bit of an integer comes first, as everywhere in [`super::bits`]. All operations of a command are
//! parsed before the first one runs, and their changes are written together at the end. So a refused write changes
//! nothing.

use std::collections::BTreeMap;

use super::bits::bit_offset;
use crate::command::CommandContext;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::flags::KeyFlags;
use crate::command::forecast::{CommandForecast, KeyLengths, ValueEffect};
use crate::command::number::parse_i64;
use crate::command::replay::{SentCommand, StreamChange};

/// Most operations of one command. Each takes several times its size in memory until the command has run.
const MAX_OPERATIONS: usize = 1 << 16;

/// An integer type: `i8`, `u63`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldType {
    signed: bool,
    bits: u32,
}

/// What to do with a number that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum FieldChange {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

#[derive(Clone, Copy, Debug)]
struct FieldOperation {
    kind: FieldType,
    /// Its first bit.
    at: usize,
    change: FieldChange,
}

impl FieldType {
    fn parse(text: &[u8]) -> Result<FieldType, CommandFailure> {
        const INVALID: CommandFailure = CommandFailure::Text(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        );
        let (signed, digits) = match text {
            [b'i', digits @ ..] => (true, digits),
            [b'u', digits @ ..] => (false, digits),
            _ => return Err(INVALID),
        };
        let bits = parse_i64(digits).filter(|bits| (1..=63 + i64::from(signed)).contains(bits)).ok_or(INVALID)?;
        Ok(FieldType { signed, bits: bits as u32 })
    }

    /// The lowest and the highest number.
    fn range(self) -> (i128, i128) {
        let values = 1i128 << self.bits;
        if self.signed { (-values / 2, values / 2 - 1) } else { (0, values - 1) }
    }

    /// Converts these bits to a number.
    fn read(self, bits: u64) -> i64 {
        let unused = 64 - self.bits;
        if self.signed { ((bits << unused) as i64) >> unused } else { bits as i64 }
    }

    /// The value to write for `number`; `None` if it does not fit and the overflow mode is FAIL.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (least, most) = self.range();
        match overflow {
            _ if (least..=most).contains(&number) => Some(number as i64),
            Overflow::Wrap => Some(self.read(number as u64 & (u64::MAX >> (64 - self.bits)))),
            Overflow::Saturate => Some(number.clamp(least, most) as i64),
            Overflow::Fail => None,
        }
    }
}

/// `BITFIELD key [GET type offset | [OVERFLOW WRAP|SAT|FAIL] <SET type offset value | INCRBY type offset
/// increment>]...`
pub(super) fn bitfield(ctx: &mut CommandContext<'_>) -> CommandResult {
    let operations = parse(&ctx.args[2..])?;
    run(ctx, &operations)
}

/// `BITFIELD_RO key [GET type offset]...`
pub(super) fn bitfield_ro(ctx: &mut CommandContext<'_>) -> CommandResult {
    let operations = parse(&ctx.args[2..])?;
    if operations.iter().any(|operation| !matches!(operation.change, FieldChange::Get)) {
        return Err(CommandFailure::Text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run(ctx, &operations)
}

fn parse(args: &[&[u8]]) -> Result<Vec<FieldOperation>, CommandFailure> {
    let mut operations = Vec::new();
    let (mut rest, mut overflow) = (args, Overflow::Wrap);
    while let [name, behind @ ..] = rest {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if is("overflow") {
            let [mode, behind @ ..] = behind else { return Err(CommandFailure::SYNTAX) };
            let named = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
            let found = named.iter().find(|(known, _)| mode.eq_ignore_ascii_case(known.as_bytes()));
            overflow = found.ok_or(CommandFailure::Text("ERR Invalid OVERFLOW type specified"))?.1;
            rest = behind;
            continue;
        }
        let writes = is("set") || is("incrby");
        let ([kind, at, behind @ ..], true) = (behind, writes || is("get")) else { return Err(CommandFailure::SYNTAX) };
        let kind = FieldType::parse(kind)?;
        let at = match at {
            [b'#', number @ ..] => bit_offset(number, kind.bits as usize)?,
            number => bit_offset(number, 1)?,
        };
        rest = behind;
        let mut change = FieldChange::Get;
        if writes {
            let [value, behind @ ..] = behind else { return Err(CommandFailure::SYNTAX) };
            let value = parse_i64(value).ok_or(CommandFailure::NOT_AN_INTEGER)?;
            change = if is("set") { FieldChange::Set(value, overflow) } else { FieldChange::Add(value, overflow) };
            rest = behind;
        }
        if operations.len() == MAX_OPERATIONS {
            return Err(CommandFailure::Text("ERR BITFIELD takes at most 65536 operations: send them in parts"));
        }
        operations.push(FieldOperation { kind, at, change });
    }
    Ok(operations)
}

/// A value, and the changes to its bytes.
struct EditedValue<'a> {
    value: &'a [u8],
    edits: BTreeMap<usize, u8>,
}

impl EditedValue<'_> {
    fn byte(&self, at: usize) -> u8 {
        self.edits.get(&at).copied().unwrap_or_else(|| self.value.get(at).copied().unwrap_or(0))
    }

    fn bits(&self, at: usize, len: u32) -> u64 {
        let (bytes, behind) = self.around(at, len);
        (bytes >> behind) as u64 & u64::MAX >> (64 - len)
    }

    /// The bytes that a field touches, as one number, and how many of their bits lie behind the field.
    fn around(&self, at: usize, len: u32) -> (u128, usize) {
        let end = at + len as usize;
        let bytes = (at / 8..end.div_ceil(8)).fold(0, |bytes, at| bytes << 8 | u128::from(self.byte(at)));
        (bytes, end.next_multiple_of(8) - end)
    }

    fn set_bits(&mut self, at: usize, len: u32, bits: u64) {
        let (old, behind) = self.around(at, len);
        let mask = u128::from(u64::MAX >> (64 - len)) << behind;
        let new = old & !mask | u128::from(bits) << behind & mask;
        self.edits.extend((at / 8..(at + len as usize).div_ceil(8)).rev().zip(new.to_le_bytes()));
    }
}

fn run(ctx: &mut CommandContext<'_>, operations: &[FieldOperation]) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let value = ctx.store.value(hash, key, ctx.now)?.unwrap_or_default();
    let mut edited = EditedValue { value, edits: BTreeMap::new() };
    let mut replies = Vec::with_capacity(operations.len());
    for FieldOperation { kind, at, change } in operations {
        let old = kind.read(edited.bits(*at, kind.bits));
        let (new, overflow) = match *change {
            FieldChange::Get => {
                replies.push(Some(old));
                continue;
            }
            // For an unsigned field, a negative number is read as a very large one.
            FieldChange::Set(value, overflow) if !kind.signed => (i128::from(value as u64), overflow),
            // Redis computes the distance to the highest number in 64 bits, so the very lowest ones saturate upwards.
            // A follower must get the same bytes.
            FieldChange::Set(value, Overflow::Saturate)
                if kind.bits < 64 && kind.range().1 - i128::from(value) > i128::from(i64::MAX) =>
            {
                (kind.range().1, Overflow::Saturate)
            }
            FieldChange::Set(value, overflow) => (i128::from(value), overflow),
            FieldChange::Add(by, overflow) => (i128::from(old) + i128::from(by), overflow),
        };
        let new = kind.fit(new, overflow);
        // Even if the number does not fit, the value is extended to the end of the field.
        edited.set_bits(*at, kind.bits, new.unwrap_or(old) as u64);
        replies.push(new.map(|new| if let FieldChange::Set(..) = change { old } else { new }));
    }
    // A SET of what is there already is no write, as in Redis; INCRBY always is one.
    let adds = operations.iter().any(|operation| matches!(operation.change, FieldChange::Add(..)));
    let EditedValue { value, edits } = edited;
    let changes = adds || edits.iter().any(|(at, byte)| value.get(*at) != Some(byte));
    if changes {
        ctx.store.edit_parts((hash, key), edits.keys().map(|&at| at..at + 1).collect(), ctx.now, |part, bytes| {
            edits.range(part.clone()).for_each(|(at, byte)| bytes[at - part.start] = *byte);
        })?;
    }
    ctx.out.array(replies.len());
    for reply in replies {
        match reply {
            Some(number) => ctx.out.integer(number),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

/// The byte behind the last field that is written, if any is.
fn reach(operations: &[FieldOperation]) -> Option<usize> {
    let writes = operations.iter().filter(|it| !matches!(it.change, FieldChange::Get));
    writes.map(|it| (it.at + it.kind.bits as usize).div_ceil(8)).max()
}

pub(crate) fn costs(forecast: &mut CommandForecast, args: &[&[u8]], _: KeyLengths<'_>) {
    let operations = parse(&args[2..]).unwrap_or_default();
    let end = reach(&operations);
    forecast.span = end.unwrap_or(0) - operations.chunks(1).filter_map(reach).min().unwrap_or(0);
    forecast.effect = end.map_or(ValueEffect::Nothing, |end| ValueEffect::Write(end - 1, 1));
}

/// The words of each operation, or of `OVERFLOW`. They are not checked.
fn split<'a>(mut rest: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [&'a [u8]]> {
    std::iter::from_fn(move || {
        let is = |name: &[u8]| rest.first().is_some_and(|first| first.eq_ignore_ascii_case(name));
        let len = if is(b"overflow") { 2 } else { 4 - usize::from(is(b"get")) };
        rest.split_off(..len)
    })
}

pub(crate) fn access(args: &[&[u8]]) -> KeyFlags {
    let reading: usize = split(args.get(2..).unwrap_or_default()).map(<[_]>::len).filter(|len| *len < 4).sum();
    if 2 + reading >= args.len() {
        const { KeyFlags::of("RO access") }
    } else {
        const { KeyFlags::of("RW access update") }
    }
}

/// Only its writes, in commands of a length that a node takes.
pub(crate) fn replay(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    const WRITES_AT_ONCE: usize = 1024;
    let (key, mut writes, mut overflow, mut end) = (sent.words[1], Vec::<[&[u8]; 6]>::new(), &b"WRAP"[..], 0);
    for words in split(&sent.words[2..]) {
        match (words, parse(words)) {
            (&[_, mode], _) => overflow = mode,
            (&[name, kind, offset, value], Ok(operation)) => {
                end = end.max(reach(&operation)?);
                writes.push([b"OVERFLOW", overflow, name, kind, offset, value]);
            }
            ([_, _, _], _) => {}
            _ => return sent.spoil(),
        }
    }
    let commands = writes.chunks(WRITES_AT_ONCE).map(|writes| [&sent.words[..2], writes.as_flattened()].concat());
    Some(StreamChange::Edit { key, commands: commands.collect(), reach: end as u64 })
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;

    #[test]
    #[cfg_attr(miri, ignore)]
    fn too_many_operations_are_refused() {
        let mut console = Console::new();
        let line = format!("BITFIELD k{}", " INCRBY u32 3 1".repeat(super::MAX_OPERATIONS));
        assert!(console.run(&format!("{line} GET u8 0")).starts_with("ERR BITFIELD takes at most 65536"));
        assert!(console.run(&line).ends_with("(integer) 65536]"));
    }

    // The replies in these scripts are those of Redis 7.0.

    #[test]
    fn fields_are_read_and_written_at_any_bit() {
        Console::new().script(
            r#"
            bitfield k => []
            exists k => (integer) 0
            bitfield k get u8 0 get i5 100 => [(integer) 0, (integer) 0]
            exists k => (integer) 0
            bitfield k set u8 0 255 => [(integer) 0]
            bitfield k GET i8 0 get u4 2 get u8 4 => [(integer) -1, (integer) 15, (integer) 240]
            bitfield k set i5 4 -7 get i5 4 get u8 0 => [(integer) -2, (integer) -7, (integer) 252]
            get k => "\xfc\x80"
            bitfield k incrby u2 100 1 get u2 100 => [(integer) 1, (integer) 1]
            strlen k => (integer) 13
            bitfield n set u8 #0 1 set u8 #1 2 set u16 #1 772 => [(integer) 0, (integer) 0, (integer) 0]
            get n => "\x01\x02\x03\x04"
            bitfield n get i64 0 => [(integer) 72623859706101760]
            bitfield n set i64 0 -9223372036854775808 get i64 0 get u63 1 => \
                [(integer) 72623859706101760, (integer) -9223372036854775808, (integer) 0]
            bitfield_ro n get u1 0 => [(integer) 1]
            bitfield_ro n get u1 0 set u1 0 0 => ERR BITFIELD_RO only supports the GET subcommand
            "#,
        );
    }

    #[test]
    fn what_does_not_fit_wraps_stops_at_the_end_or_fails() {
        Console::new().script(
            r#"
            bitfield k set u8 0 250 => [(integer) 0]
            bitfield k incrby u8 0 10 => [(integer) 4]
            bitfield k incrby u8 0 -10 => [(integer) 250]
            bitfield k overflow sat incrby u8 0 10 incrby u8 0 -300 => [(integer) 255, (integer) 0]
            bitfield k OVERFLOW fail incrby u8 0 -1 overflow wrap incrby u8 0 -1 => [(nil), (integer) 255]
            bitfield k overflow sat set i8 0 200 get i8 0 => [(integer) -1, (integer) 127]
            bitfield k set i8 0 200 get i8 0 => [(integer) 127, (integer) -56]
            bitfield k overflow fail set i8 0 200 get i8 0 => [(nil), (integer) -56]
            bitfield k overflow sat set u8 0 -1 get u8 0 => [(integer) 200, (integer) 255]
            bitfield k set u4 0 -2 get u8 0 => [(integer) 15, (integer) 239]
            bitfield i set i64 0 9223372036854775807 incrby i64 0 1 => [(integer) 0, (integer) -9223372036854775808]
            bitfield i overflow sat incrby i64 0 -1 => [(integer) -9223372036854775808]
            bitfield new overflow fail incrby i8 8 1000 => [(nil)]
            strlen new => (integer) 2
            "#,
        );
    }

    #[test]
    fn what_is_no_field_is_refused_before_anything_is_written() {
        let types = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let mut console = Console::new();
        for (line, error) in [
            ("set u64 0 1", types),
            ("set i65 0 1", types),
            ("set u0 0 1", types),
            ("set x8 0 1", types),
            ("set u8 -1 1", "ERR bit offset is not an integer or out of range"),
            ("set u8 #x 1", "ERR bit offset is not an integer or out of range"),
            ("set u8 4294967296 1", "ERR bit offset is not an integer or out of range"),
            ("set u8 #536870912 1", "ERR bit offset is not an integer or out of range"),
            ("set u8 0 x", "ERR value is not an integer or out of range"),
            ("set u8 0", "ERR syntax error"),
            ("put u8 0 1", "ERR syntax error"),
            ("overflow maybe set u8 0 1", "ERR Invalid OVERFLOW type specified"),
        ] {
            assert_eq!(console.run(&format!("bitfield k set u8 0 1 {line}")), error, "{line}");
        }
        assert_eq!(console.run("exists k"), "(integer) 0");
    }
}

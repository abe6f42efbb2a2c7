//! Commands on single bits of a value: bit 0 is the highest one of the first byte.
//!
//! Reads after the last byte of a value return zeros; a write there extends the value.

use std::task::Poll;

use super::{range, runs_back};
use crate::Millis;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::forecast::{CommandForecast, KeyLengths, ValueEffect};
use crate::command::number::parse_i64;
use crate::command::replay::{SentCommand, StreamChange, number};
use crate::command::{CommandContext, ahead};
use crate::record::MAX_VALUE_LEN;
use crate::store::Store;

/// A step of BITOP looks up all sources, and combines so many bytes of each.
const WINDOW_BYTES: usize = 16 << 10;

/// Parses the index of a bit in a value.
fn offset(text: &[u8]) -> Result<usize, CommandFailure> {
    bit_offset(text, 1)
}

/// Parses the index of a field, each having `bits` bits. Returns its first bit.
pub(super) fn bit_offset(text: &[u8], bits: usize) -> Result<usize, CommandFailure> {
    let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
    let offset = number.and_then(|number| number.checked_mul(bits));
    offset
        .filter(|offset| offset / 8 < MAX_VALUE_LEN)
        .ok_or(CommandFailure::Text("ERR bit offset is not an integer or out of range"))
}

fn bit_at(value: &[u8], offset: usize) -> bool {
    value.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// `SETBIT key offset bit`
pub(super) fn setbit(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let offset = offset(ctx.args[2])?;
    let new = match ctx.args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandFailure::Text("ERR bit is not an integer or out of range")),
    };
    let hash = ctx.store.locate(key);
    ctx.store.note_read_of(hash, key, ctx.now);
    let entry = ctx.store.peek_string(hash, key, ctx.now)?;
    let (len, old) = entry.map_or((0, false), |entry| (entry.value.len(), bit_at(entry.value, offset)));
    if old != new || offset / 8 >= len {
        let at = offset / 8;
        ctx.store.edit(hash, key, at..at + 1, ctx.now, &mut |byte| {
            byte[0] = if new { byte[0] | mask(offset) } else { byte[0] & !mask(offset) };
        })?;
    }
    ctx.out.integer(old.into());
    Ok(())
}

/// `GETBIT key offset`
pub(super) fn getbit(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let offset = offset(ctx.args[2])?;
    let hash = ctx.store.locate(key);
    let bit = ctx.store.value(hash, key, ctx.now)?.is_some_and(|value| bit_at(value, offset));
    ctx.out.integer(bit.into());
    Ok(())
}

/// `BITCOUNT key [start end [BYTE|BIT]]`
pub(super) fn bitcount(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    if ctx.args.len() == 3 {
        return Err(CommandFailure::SYNTAX);
    }
    let wanted = Range::parse(&ctx.args[2..])?;
    let hash = ctx.store.locate(key);
    let value = ctx.store.value(hash, key, ctx.now)?.unwrap_or_default();
    let found = if wanted.runs_back() { None } else { wanted.bits(value.len()) };
    let count = found.map_or(0, |(first, last)| count(value, first, last));
    ctx.out.integer(count as i64);
    Ok(())
}

/// How BITOP combines the bits of several values at one position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// Set in the first value and in no other one.
    Diff,
    /// Set in another value and not in the first one.
    Diff1,
    /// Set in the first value and in another one.
    AndOr,
    /// Set in exactly one value.
    One,
}

impl BitOperation {
    /// The operation of that name, for this number of values.
    fn named(name: &[u8], values: usize) -> Result<BitOperation, CommandFailure> {
        let known = [
            ("and", BitOperation::And),
            ("or", BitOperation::Or),
            ("xor", BitOperation::Xor),
            ("not", BitOperation::Not),
            ("diff", BitOperation::Diff),
            ("diff1", BitOperation::Diff1),
            ("andor", BitOperation::AndOr),
            ("one", BitOperation::One),
        ];
        let found = known.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        let (_, operation) = *found.ok_or(CommandFailure::SYNTAX)?;
        match operation {
            BitOperation::Not if values != 1 => {
                Err(CommandFailure::Text("ERR BITOP NOT must be called with a single source key."))
            }
            BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr if values < 2 => Err(CommandFailure::Text(
                "ERR BITOP DIFF, DIFF1 and ANDOR must be called with at least two source keys.",
            )),
            operation => Ok(operation),
        }
    }

    /// Whether the first value has a role of its own.
    fn is_first_apart(self) -> bool {
        matches!(self, BitOperation::Not | BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr)
    }
}

/// `BITOP operation destination key...`
///
/// Each source is read once, however often it is named, and costs no more than its own length.
pub(super) fn bitop(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (target, sources) = (ctx.args[2], &ctx.args[3..]);
    let operation = BitOperation::named(ctx.args[1], sources.len())?;
    let mut len = 0;
    for key in sources {
        len = len.max(ctx.store.string_len(key, ctx.now)?);
    }
    let hash = ctx.store.locate(target);
    let mut sources = sources.to_vec();
    sources[usize::from(operation.is_first_apart())..].sort_unstable();
    if ahead::is_dry_run(ctx) {
        let steps = combining(ctx.store, operation, &sources, len, ctx.now);
        ahead::leave_string(ctx, target, len, steps);
    } else if len == 0 {
        ctx.store.delete(hash, target, ctx.now)?;
    } else if let Some((result, _room)) = ahead::take_string(ctx) {
        ctx.store.set(hash, target, &result, 0, ctx.now)?;
    } else {
        ctx.store.foresee(hash, target, len, ctx.now)?;
        let result = combined(ctx.store, operation, &sources, 0..len, ctx.now);
        ctx.store.set(hash, target, &result, 0, ctx.now)?;
    }
    ctx.out.integer(len as i64);
    Ok(())
}

/// The steps towards the result of BITOP, which has `len` bytes. They give up if a source changes or goes to disk.
fn combining(
    store: &mut Store,
    operation: BitOperation,
    sources: &[&[u8]],
    len: usize,
    now: Millis,
) -> impl FnMut(&mut Store) -> Poll<Option<Vec<u8>>> + use<> {
    let versions = Vec::from_iter(sources.iter().map(|key| store.version(store.locate(key), key, now)));
    let (sources, mut result) = (Vec::from_iter(sources.iter().map(|key| key.to_vec())), Vec::new());
    move |store: &mut Store| {
        for (key, version) in sources.iter().zip(&versions) {
            let hash = store.locate(key);
            if store.version(hash, key, now) != *version || store.entries().is_cold(hash, key) {
                return Poll::Ready(None);
            }
        }
        result.reserve_exact(len - result.len());
        let window = result.len()..len.min(result.len() + WINDOW_BYTES);
        result.append(&mut combined(store, operation, &sources, window, now));
        if result.len() < len { Poll::Pending } else { Poll::Ready(Some(std::mem::take(&mut result))) }
    }
}

/// These bytes of the result of BITOP. Sources count as extended with zeros. Their keys are sorted, except for a first
/// one that is apart.
fn combined<K: AsRef<[u8]> + PartialEq>(
    store: &mut Store,
    operation: BitOperation,
    sources: &[K],
    window: std::ops::Range<usize>,
    now: Millis,
) -> Vec<u8> {
    use BitOperation::{And, AndOr, Diff, Diff1, Not, One, Or, Xor};
    let (others, len) = (&sources[usize::from(operation.is_first_apart())..], window.len());
    let mut result = vec![if operation == And { 0xff } else { 0 }; len];
    // For ONE: the bits that more than one source has.
    let mut repeated = vec![0; if operation == One { len } else { 0 }];
    for same in others.chunk_by(|a, b| a == b) {
        let value = source(store, same[0].as_ref(), &window, now);
        match operation {
            And => {
                result.truncate(value.len());
                combine(&mut result, value, |a, b| a & b);
            }
            Xor if same.len() % 2 == 0 => {}
            Xor => combine(&mut result, value, |a, b| a ^ b),
            One => {
                let again = if same.len() > 1 { 0xff } else { 0 };
                for ((seen, repeated), byte) in result.iter_mut().zip(&mut repeated).zip(value) {
                    *repeated |= (*seen | again) & byte;
                    *seen |= byte;
                }
            }
            Or | Not | Diff | Diff1 | AndOr => combine(&mut result, value, |a, b| a | b),
        }
    }
    let first = source(store, sources[0].as_ref(), &window, now);
    if matches!(operation, Diff | AndOr) {
        result.truncate(first.len());
    }
    match operation {
        Not => combine(&mut result, first, |_, first| !first),
        Diff => combine(&mut result, first, |others, first| first & !others),
        Diff1 => combine(&mut result, first, |others, first| !first & others),
        AndOr => combine(&mut result, first, |others, first| first & others),
        One => combine(&mut result, &repeated, |seen, repeated| seen & !repeated),
        And | Or | Xor => {}
    }
    result.resize(len, 0);
    result
}

/// What a source has of these bytes.
fn source<'s>(store: &'s mut Store, key: &[u8], window: &std::ops::Range<usize>, now: Millis) -> &'s [u8] {
    let value = store.peek(store.locate(key), key, now).map_or(&[][..], |entry| entry.value);
    &value[window.start.min(value.len())..window.end.min(value.len())]
}

/// Combines two values byte by byte, as far as both reach.
fn combine(into: &mut [u8], other: &[u8], with: impl Fn(u8, u8) -> u8) {
    into.iter_mut().zip(other).for_each(|(byte, other)| *byte = with(*byte, *other));
}

/// `BITPOS key bit [start [end [BYTE|BIT]]]`
///
/// A search for a 0 without an end always succeeds: at the latest, it finds the bit after the last byte.
pub(super) fn bitpos(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let bit = match parse_i64(ctx.args[2]).ok_or(CommandFailure::NOT_AN_INTEGER)? {
        0 => false,
        1 => true,
        _ => return Err(CommandFailure::Text("ERR The bit argument must be 1 or 0.")),
    };
    let wanted = Range::parse(&ctx.args[3..])?;
    let hash = ctx.store.locate(key);
    let Some(value) = ctx.store.value(hash, key, ctx.now)? else {
        ctx.out.integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    let position = wanted.bits(value.len()).and_then(|(first, last)| {
        let behind = (!bit && wanted.end.is_none()).then_some(value.len() * 8);
        position(value, bit, first, last).or(behind)
    });
    ctx.out.integer(position.map_or(-1, |position| position as i64));
    Ok(())
}

/// The range of a value for BITCOUNT and BITPOS.
struct Range {
    start: Option<i64>,
    end: Option<i64>,
    /// Whether `start` and `end` count bits instead of bytes.
    in_bits: bool,
}

impl Range {
    fn parse(args: &[&[u8]]) -> Result<Range, CommandFailure> {
        let mut range = Range { start: None, end: None, in_bits: false };
        if args.len() > 3 {
            return Err(CommandFailure::SYNTAX);
        }
        let integer = |text| parse_i64(text).ok_or(CommandFailure::NOT_AN_INTEGER);
        range.start = args.first().copied().map(integer).transpose()?;
        range.end = args.get(1).copied().map(integer).transpose()?;
        if let Some(unit) = args.get(2) {
            range.in_bits = unit.eq_ignore_ascii_case(b"bit");
            if !range.in_bits && !unit.eq_ignore_ascii_case(b"byte") {
                return Err(CommandFailure::SYNTAX);
            }
        }
        Ok(range)
    }

    fn runs_back(&self) -> bool {
        self.start.zip(self.end).is_some_and(|(start, end)| runs_back(start, end))
    }

    /// The first and last bit of the range in a value of `len` bytes; `None` if it is empty.
    fn bits(&self, len: usize) -> Option<(usize, usize)> {
        let (start, end) = (self.start.unwrap_or(0), self.end.unwrap_or(-1));
        if self.in_bits {
            return range(len * 8, start, end);
        }
        let (first, last) = range(len, start, end)?;
        Some((first * 8, last * 8 + 7))
    }
}

/// Number of set bits from `first` to `last`.
fn count(value: &[u8], first: usize, last: usize) -> u64 {
    let bytes = &value[first / 8..=last / 8];
    let (words, rest) = bytes.as_chunks::<8>();
    let words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    let rest: u64 = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    let before = bytes[0] & !(0xff >> (first % 8));
    let behind = bytes[bytes.len() - 1] & (0x7f >> (last % 8));
    words + rest - u64::from(before.count_ones() + behind.count_ones())
}

/// Position of the first bit equal to `bit` from `first` to `last`.
fn position(value: &[u8], bit: bool, first: usize, last: usize) -> Option<usize> {
    // After the flip, the wanted bits are 1.
    let flip = if bit { 0 } else { 0xff };
    let found = |at: usize, byte: u8| at * 8 + byte.leading_zeros() as usize;
    let (from, to) = (first / 8, last / 8);
    let head = (value[from] ^ flip) & (0xff >> (first % 8));
    let at = if head != 0 {
        found(from, head)
    } else {
        let at = from + 1 + first_unlike(&value[from + 1..=to], flip)?;
        found(at, value[at] ^ flip)
    };
    (at <= last).then_some(at)
}

/// Index of the first byte that is not `byte`.
fn first_unlike(bytes: &[u8], byte: u8) -> Option<usize> {
    let (words, _) = bytes.as_chunks::<8>();
    let skipped = words.iter().take_while(|word| **word == [byte; 8]).count() * 8;
    bytes[skipped..].iter().position(|other| *other != byte).map(|at| skipped + at)
}

/// The most bytes that BITCOUNT or BITPOS scans of a value.
pub(crate) fn scanned(range: &[&[u8]], len: usize) -> usize {
    let Ok(Range { start: Some(start), end: Some(end), in_bits }) = Range::parse(range) else { return len };
    let longest = super::longest_range(start, end, || len.saturating_mul(8));
    len.min(if in_bits { longest / 8 + 2 } else { longest })
}

pub(crate) fn setbit_costs(forecast: &mut CommandForecast, args: &[&[u8]], _: KeyLengths<'_>) {
    forecast.effect = offset(args[2]).map_or(ValueEffect::Nothing, |bit| ValueEffect::Write(bit / 8, 1));
}

pub(crate) fn bitop_costs(forecast: &mut CommandForecast, args: &[&[u8]], length: KeyLengths<'_>) {
    let (longest, sum) = (3..args.len()).map(length).fold((0, 0), |(longest, sum), len| (len.max(longest), sum + len));
    (forecast.made, forecast.work) = (longest, sum + longest);
}

/// Each step of BITOP reads of all its sources, so with very many it runs at once.
pub(crate) fn has_many_sources(args: &[&[u8]]) -> bool {
    args.len() > 3 + 1024
}

pub(crate) fn replay_setbit(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    sent.reaching(number(sent.words[2])? / 8 + 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::testing::Console;

    #[test]
    fn bitop_is_what_each_bit_says_whichever_sources_are_named_again() {
        let values: [&[u8]; 4] = [b"", b"\x35", b"\x0f\xf1\x77", b"\x5c\x93"];
        let mut console = Console::new();
        (1..4u8).for_each(|n| _ = console.run_args(&[b"SET", &[n], values[usize::from(n)]]));
        type BitRule = fn(bool, usize) -> bool;
        let rules: [(&str, BitRule); 7] = [
            ("AND", |first, others| first && others == 2),
            ("OR", |first, others| first || others > 0),
            ("XOR", |first, others| first != (others == 1)),
            ("ONE", |first, others| usize::from(first) + others == 1),
            ("DIFF", |first, others| first && others == 0),
            ("DIFF1", |first, others| !first && others > 0),
            ("ANDOR", |first, others| first && others > 0),
        ];
        for ((name, rule), choice) in rules.iter().flat_map(|rule| (1..64u8).map(move |choice| (rule, choice))) {
            let keys = [choice & 3, choice >> 2 & 3, choice >> 4];
            console.run_args(&[b"BITOP", name.as_bytes(), b"to", &keys[..1], &keys[1..2], &keys[2..]]);
            let [a, b, c] = keys.map(|key| values[usize::from(key)]);
            let result = console.store.peek(console.store.locate(b"to"), b"to", 1).unwrap().value;
            assert_eq!(result.len(), a.len().max(b.len()).max(c.len()));
            for at in 0..result.len() * 8 {
                let others = usize::from(bit_at(b, at)) + usize::from(bit_at(c, at));
                assert_eq!(bit_at(result, at), rule(bit_at(a, at), others), "{name} {keys:?}: bit {at}");
            }
        }
    }

    /// Going over the long value for each source would take hours.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn bitop_costs_the_sum_of_its_different_sources() {
        let mut console = Console::new();
        console.script("SETRANGE long 999999 x => (integer) 1000000");
        let absent: Vec<String> = (0..30_000).map(|n| n.to_string()).collect();
        for operation in ["AND", "OR", "XOR", "ONE", "DIFF", "DIFF1", "ANDOR"] {
            let mut args: Vec<&[u8]> = vec![b"BITOP", operation.as_bytes(), b"to"];
            args.extend(absent.iter().flat_map(|key| [b"long", key.as_bytes()]));
            assert_eq!(console.run_args(&args), "(integer) 1000000");
        }
    }

    // The replies in these scripts are those of Redis 7.0.

    #[test]
    fn single_bits() {
        Console::new().script(
            r#"
            setbit k 7 1 => (integer) 0
            setbit k 7 1 => (integer) 1
            setbit k 7 0 => (integer) 1
            setbit k 17 1 => (integer) 0
            get k => "\x00\x00@"
            getbit k 17 => (integer) 1
            getbit k 16 => (integer) 0
            getbit k 1000000 => (integer) 0
            getbit absent 0 => (integer) 0
            setbit zero 20 0 => (integer) 0
            strlen zero => (integer) 3
            setbit k -1 1 => ERR bit offset is not an integer or out of range
            setbit k x 1 => ERR bit offset is not an integer or out of range
            setbit k 4294967296 1 => ERR bit offset is not an integer or out of range
            setbit k 9223372036854775807 1 => ERR bit offset is not an integer or out of range
            setbit k 1 2 => ERR bit is not an integer or out of range
            setbit k 1 -1 => ERR bit is not an integer or out of range
            setbit k 1 x => ERR bit is not an integer or out of range
            setbit k 1 "" => ERR bit is not an integer or out of range
            getbit k 4294967296 => ERR bit offset is not an integer or out of range
            getbit k -1 => ERR bit offset is not an integer or out of range
            getbit k x => ERR bit offset is not an integer or out of range
            "#,
        );
    }

    #[test]
    fn counting_bits() {
        Console::new().script(
            r#"
            set k foobar => OK
            bitcount k => (integer) 26
            bitcount k 0 0 => (integer) 4
            bitcount k 1 1 => (integer) 6
            bitcount k 1 1 byte => (integer) 6
            bitcount k 5 30 BIT => (integer) 17
            bitcount k -2 -1 => (integer) 7
            bitcount k -10 -1 bit => (integer) 5
            bitcount k 0 -100 => (integer) 4
            bitcount k -1 -2 => (integer) 0
            bitcount k 3 2 => (integer) 0
            bitcount k 100 200 => (integer) 0
            bitcount k 0 7 bit => (integer) 4
            bitcount k 9 9 bit => (integer) 1
            bitcount k 0 => ERR syntax error
            bitcount k 0 1 word => ERR syntax error
            bitcount k 0 1 bit 2 => ERR syntax error
            bitcount k a 1 => ERR value is not an integer or out of range
            bitcount k 0 b => ERR value is not an integer or out of range
            bitcount absent => (integer) 0
            bitcount absent 0 -1 => (integer) 0
            set e "" => OK
            bitcount e => (integer) 0
            bitcount e 0 -1 => (integer) 0
            "#,
        );
    }

    #[test]
    fn looking_for_a_bit() {
        Console::new().script(
            r#"
            set k "\xff\xf0\x00" => OK
            bitpos k 0 => (integer) 12
            bitpos k 1 => (integer) 0
            bitpos k 1 2 => (integer) -1
            bitpos k 0 1 => (integer) 12
            bitpos k 0 0 0 => (integer) -1
            bitpos k 1 1 1 => (integer) 8
            bitpos k 1 12 15 bit => (integer) -1
            bitpos k 0 7 15 BIT => (integer) 12
            bitpos k 1 7 15 bit => (integer) 7
            bitpos k 0 1 -1 byte => (integer) 12
            bitpos k 0 -1 => (integer) 16
            bitpos k 1 -3 -3 => (integer) 0
            bitpos k 1 5 => (integer) -1
            bitpos k 0 5 => (integer) -1
            bitpos k 0 2 1 => (integer) -1
            bitpos k 1 -9 -20 => (integer) 0
            set k "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff" => OK
            bitpos k 0 => (integer) 80
            bitpos k 0 3 => (integer) 80
            bitpos k 0 0 -1 => (integer) -1
            bitpos k 0 0 -1 bit => (integer) -1
            bitpos k 0 79 => (integer) -1
            bitpos k 0 10 => (integer) -1
            bitpos k 1 3 => (integer) 24
            bitpos k 1 77 -1 bit => (integer) 77
            set k "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01" => OK
            bitpos k 1 => (integer) 87
            bitpos k 1 0 -2 => (integer) -1
            bitpos k 1 0 86 bit => (integer) -1
            bitpos k 1 0 87 bit => (integer) 87
            bitpos absent 0 => (integer) 0
            bitpos absent 1 => (integer) -1
            set e "" => OK
            bitpos e 0 => (integer) -1
            bitpos e 1 => (integer) -1
            bitpos e 0 0 => (integer) -1
            bitpos k 2 => ERR The bit argument must be 1 or 0.
            bitpos k x => ERR value is not an integer or out of range
            bitpos k 1 x => ERR value is not an integer or out of range
            bitpos k 1 0 x => ERR value is not an integer or out of range
            bitpos k 1 0 1 word => ERR syntax error
            bitpos k 1 0 1 bit 3 => ERR syntax error
            "#,
        );
    }

    #[test]
    fn values_are_combined_bit_by_bit() {
        Console::new().script(
            r#"
            mset a "\xf0\xff" b "\xaa" c "\x0f\x01\x02" => OK
            bitop and d a b => (integer) 2
            get d => "\xa0\x00"
            bitop OR d a b c => (integer) 3
            get d => "\xff\xff\x02"
            bitop xor d a c => (integer) 3
            get d => "\xff\xfe\x02"
            bitop not d b => (integer) 1
            get d => "U"
            bitop diff d a b c => (integer) 3
            get d => "P\xfe\x00"
            bitop diff1 d a b c => (integer) 3
            get d => "\x0f\x00\x02"
            bitop andor d a b c => (integer) 3
            get d => "\xa0\x01\x00"
            bitop one d a b c => (integer) 3
            get d => "U\xfe\x02"
            bitop one d a a a => (integer) 2
            get d => "\x00\x00"
            expire d 100 => (integer) 1
            bitop and d a => (integer) 2
            ttl d => (integer) -1
            bitop and d nope nope2 => (integer) 0
            exists d => (integer) 0
            bitop not d a b => ERR BITOP NOT must be called with a single source key.
            bitop diff d a => ERR BITOP DIFF, DIFF1 and ANDOR must be called with at least two source keys.
            bitop nand d a b => ERR syntax error
            "#,
        );
    }

    /// As in Redis since 7.2.
    #[test]
    fn arguments_are_checked_for_absent_keys_too() {
        Console::new().script(
            r#"
            bitcount absent x => ERR syntax error
            bitcount absent 0 x => ERR value is not an integer or out of range
            bitpos absent 1 0 1 word => ERR syntax error
            "#,
        );
    }

    #[test]
    fn a_bit_that_is_as_asked_is_no_write() {
        let mut console = Console::new();
        console.script("setbit k 9 1 => (integer) 0");
        let hash = console.store.locate(b"k");
        let before = console.store.version(hash, b"k", 1);
        console.script("setbit k 9 1 => (integer) 1\n setbit k 10 0 => (integer) 0");
        assert_eq!(console.store.version(hash, b"k", 1), before);
    }

    proptest! {
        /// Counting by bytes and words gives the same result as counting single bits.
        #[test]
        fn counting_and_looking_agree_with_single_bits(
            filler in prop_oneof![Just(0u8), Just(0xff), any::<u8>()],
            len in 1..40usize, at in any::<usize>(), byte in any::<u8>(), ends in any::<(usize, usize)>(),
        ) {
            let mut value = vec![filler; len];
            value[at % len] = byte;
            let (a, b) = (ends.0 % (len * 8), ends.1 % (len * 8));
            let (first, last) = (a.min(b), a.max(b));
            let slow = (first..=last).filter(|&offset| bit_at(&value, offset)).count() as u64;
            prop_assert_eq!(count(&value, first, last), slow);
            for bit in [false, true] {
                let slow = (first..=last).find(|&offset| bit_at(&value, offset) == bit);
                prop_assert_eq!(position(&value, bit, first, last), slow);
            }
        }
    }
}

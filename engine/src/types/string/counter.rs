//! `INCREX`: adds to a number within bounds and sets its expiry, in one step. That is enough for a rate limiter.
//!
//! If the sum is out of bounds, the key stays unchanged, or with SATURATE becomes the nearest bound. The bounds
//! are those in the arguments, and the range of the type.

use super::Lifetime;
use super::compare::ValueCondition;
use crate::command::CommandContext;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::number::{Float, parse_i64};

const NO_FLOAT: CommandFailure = CommandFailure::Text("ERR value is not a valid float");

/// The arithmetic of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NumberKind {
    Integer,
    Float,
}

/// A number of INCREX. All numbers of one command have the same kind.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CounterValue {
    Integer(i64),
    Float(Float),
}

#[derive(Debug, Default)]
struct CounterOptions<'a> {
    by: Option<(NumberKind, &'a [u8])>,
    lowest: Option<&'a [u8]>,
    highest: Option<&'a [u8]>,
    saturate: bool,
    lifetime: Lifetime<'a>,
    /// ENX: a key that has an expiry keeps it.
    only_first_expiry: bool,
    condition: ValueCondition<'a>,
}

impl<'a> CounterOptions<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<CounterOptions<'a>, CommandFailure> {
        let mut options = CounterOptions::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
            if is("byint") || is("byfloat") {
                let kind = if is("byint") { NumberKind::Integer } else { NumberKind::Float };
                if options.by.is_some_and(|(said, _)| said != kind) {
                    return Err(CommandFailure::SYNTAX);
                }
                options.by = Some((kind, args.next().ok_or(CommandFailure::SYNTAX)?));
            } else if is("lbound") {
                options.lowest = Some(args.next().ok_or(CommandFailure::SYNTAX)?);
            } else if is("ubound") {
                options.highest = Some(args.next().ok_or(CommandFailure::SYNTAX)?);
            } else if is("saturate") {
                options.saturate = true;
            } else if is("enx") {
                options.only_first_expiry = true;
            } else if is("nx") || is("xx") {
                let condition = if is("nx") { ValueCondition::Absent } else { ValueCondition::Present };
                if options.condition != ValueCondition::Always && options.condition != condition {
                    return Err(CommandFailure::SYNTAX);
                }
                options.condition = condition;
            } else if is("persist") && matches!(options.lifetime, Lifetime::Unsaid | Lifetime::Forever) {
                options.lifetime = Lifetime::Forever;
            } else {
                options.lifetime = options.lifetime.until(arg, &mut args)?;
            }
        }
        if options.only_first_expiry && matches!(options.lifetime, Lifetime::Forever) {
            return Err(CommandFailure::SYNTAX);
        }
        if options.only_first_expiry && matches!(options.lifetime, Lifetime::Unsaid) {
            return Err(CommandFailure::Text("ERR ENX flag requires an expiration"));
        }
        Ok(options)
    }
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND n] [UBOUND n] [SATURATE] [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]
/// [NX | XX]`
pub(super) fn increx(ctx: &mut CommandContext<'_>) -> CommandResult {
    let options = CounterOptions::parse(&ctx.args[2..])?;
    let deadline = options.lifetime.deadline(ctx.now, "increx")?;
    let (kind, by) = options.by.unwrap_or((NumberKind::Integer, b"1"));
    let by = kind.parse(by)?;
    let [lowest, highest] =
        [options.lowest, options.highest].map(|bound| bound.map(|text| kind.parse(text)).transpose());
    let (lowest, highest) = (lowest?, highest?);
    if let (Some(lowest), Some(highest)) = (lowest, highest)
        && lowest.is_above(highest)
    {
        return Err(CommandFailure::Text("ERR LBOUND can't be greater than UBOUND"));
    }
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    let entry = ctx.store.peek_string(hash, key, ctx.now)?;
    let had = entry.map_or(0, |entry| entry.expires_at);
    let old = entry.map_or(Ok(kind.zero()), |entry| kind.parse(entry.value))?;
    let allowed = options.condition.holds(entry.map(|entry| entry.value));
    let sum = if allowed { old.plus_within(by, lowest, highest, options.saturate) } else { None };
    let Some(new) = sum else { return answer(ctx, old, kind.zero()) };
    let added = new.minus(old)?;
    let expires_at = match options.lifetime {
        Lifetime::Forever => 0,
        _ if options.only_first_expiry && had != 0 => had,
        _ => deadline.unwrap_or(had),
    };
    let event = if kind == NumberKind::Float { "incrbyfloat" } else { "incrby" };
    match expires_at {
        _ if expires_at == had => ctx.notify(key, &[event]),
        0 => ctx.notify(key, &[event, "persist"]),
        _ if expires_at > ctx.now => ctx.notify(key, &[event, "expire"]),
        _ => {}
    }
    super::put(ctx, key, new.to_string().as_bytes(), expires_at)?;
    answer(ctx, new, added)
}

fn answer(ctx: &mut CommandContext<'_>, value: CounterValue, added: CounterValue) -> CommandResult {
    ctx.out.array(2);
    for number in [value, added] {
        match number {
            CounterValue::Integer(number) => ctx.out.integer(number),
            CounterValue::Float(number) => ctx.out.double(number.to_f64()),
        }
    }
    Ok(())
}

impl NumberKind {
    fn zero(self) -> CounterValue {
        if self == NumberKind::Integer { CounterValue::Integer(0) } else { CounterValue::Float(Float::ZERO) }
    }

    fn parse(self, text: &[u8]) -> Result<CounterValue, CommandFailure> {
        match self {
            NumberKind::Integer => parse_i64(text).map(CounterValue::Integer).ok_or(CommandFailure::NOT_AN_INTEGER),
            NumberKind::Float => {
                let number = Float::parse(text).filter(|number| number.to_f64().is_finite());
                number.map(CounterValue::Float).ok_or(NO_FLOAT)
            }
        }
    }
}

impl CounterValue {
    fn is_above(self, other: CounterValue) -> bool {
        match (self, other) {
            (CounterValue::Integer(a), CounterValue::Integer(b)) => a > b,
            (CounterValue::Float(a), CounterValue::Float(b)) => a.is_above(b),
            _ => unreachable!("the numbers of a command are of one kind"),
        }
    }

    /// The sum. If it exceeds a bound, the bound if `saturate` is set, else `None`.
    fn plus_within(
        self,
        by: CounterValue,
        lowest: Option<CounterValue>,
        highest: Option<CounterValue>,
        saturate: bool,
    ) -> Option<CounterValue> {
        let (sum, least, most) = match (self, by) {
            (CounterValue::Integer(a), CounterValue::Integer(b)) => (
                a.checked_add(b).map(CounterValue::Integer),
                CounterValue::Integer(i64::MIN),
                CounterValue::Integer(i64::MAX),
            ),
            (CounterValue::Float(a), CounterValue::Float(b)) => {
                let most = |sign: f64| CounterValue::Float(Float::Binary(sign * f64::MAX));
                (a.plus(b).map(CounterValue::Float), most(-1.0), most(1.0))
            }
            _ => unreachable!("the numbers of a command are of one kind"),
        };
        let (lowest, highest) = (lowest.unwrap_or(least), highest.unwrap_or(most));
        let passed = match sum {
            Some(sum) if sum.is_above(highest) => highest,
            Some(sum) if lowest.is_above(sum) => lowest,
            Some(sum) => return Some(sum),
            // The type overflows: use the bound in the direction of the addition.
            None if by.is_above(CounterValue::zero_like(by)) => highest,
            None => lowest,
        };
        saturate.then_some(passed)
    }

    fn zero_like(of: CounterValue) -> CounterValue {
        if let CounterValue::Integer(_) = of { CounterValue::Integer(0) } else { CounterValue::Float(Float::ZERO) }
    }

    fn minus(self, other: CounterValue) -> Result<CounterValue, CommandFailure> {
        match (self, other) {
            (CounterValue::Integer(a), CounterValue::Integer(b)) => {
                let text = "ERR increment or decrement would overflow";
                a.checked_sub(b).map(CounterValue::Integer).ok_or(CommandFailure::Text(text))
            }
            (CounterValue::Float(a), CounterValue::Float(b)) => {
                let text = "ERR increment would produce NaN or Infinity";
                a.minus(b).map(CounterValue::Float).ok_or(CommandFailure::Text(text))
            }
            _ => unreachable!("the numbers of a command are of one kind"),
        }
    }
}

impl std::fmt::Display for CounterValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CounterValue::Integer(number) => number.fmt(f),
            CounterValue::Float(number) => number.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;

    // As described by Redis 8.8 and Valkey 9.2.

    #[test]
    fn a_counter_stays_within_its_bounds() {
        Console::new().script(
            r#"
            increx n => [(integer) 1, (integer) 1]
            increx n byint 9 => [(integer) 10, (integer) 9]
            increx n byint -3 UBOUND 20 => [(integer) 7, (integer) -3]
            increx n byint 100 ubound 20 => [(integer) 7, (integer) 0]
            increx n byint 100 ubound 20 saturate => [(integer) 20, (integer) 13]
            increx n byint -100 lbound 0 saturate => [(integer) 0, (integer) -20]
            set n 50 => OK
            increx n byint -1 ubound 20 => [(integer) 50, (integer) 0]
            increx n byint 1 ubound 20 saturate => [(integer) 20, (integer) -30]
            increx absent byint 5 ubound 3 => [(integer) 0, (integer) 0]
            exists absent => (integer) 0
            increx n lbound 3 ubound 2 => ERR LBOUND can't be greater than UBOUND
            set n 9223372036854775800 => OK
            increx n byint 100 => [(integer) 9223372036854775800, (integer) 0]
            increx n byint 100 saturate => [(integer) 9223372036854775807, (integer) 7]
            increx n byint 1 ubound -5 saturate => ERR increment or decrement would overflow
            get n => "9223372036854775807"
            set n 1.5 => OK
            increx n => ERR value is not an integer or out of range
            increx n byint x => ERR value is not an integer or out of range
            increx n byfloat x => ERR value is not a valid float
            increx n byfloat inf => ERR value is not a valid float
            increx n byint 1 byfloat 1 => ERR syntax error
            increx n byint => ERR syntax error
            increx n strict => ERR syntax error
            increx n byfloat 0.25 => [(double) 1.75, (double) 0.25]
            increx n byfloat 0.5 ubound 2 => [(double) 1.75, (double) 0]
            increx n byfloat 0.5 ubound 2 saturate => [(double) 2, (double) 0.25]
            get n => "2"
            "#,
        );
    }

    #[test]
    fn a_window_begins_with_its_first_request() {
        Console::new().script(
            r#"
            increx n ex 60 enx ubound 2 => [(integer) 1, (integer) 1]
            wait 10000
            increx n ex 60 enx ubound 2 => [(integer) 2, (integer) 1]
            increx n ex 60 enx ubound 2 => [(integer) 2, (integer) 0]
            ttl n => (integer) 50
            wait 50000
            increx n ex 60 enx ubound 2 => [(integer) 1, (integer) 1]
            increx n => [(integer) 2, (integer) 1]
            ttl n => (integer) 60
            increx n px 5000 => [(integer) 3, (integer) 1]
            ttl n => (integer) 5
            increx n persist => [(integer) 4, (integer) 1]
            ttl n => (integer) -1
            increx n xx exat 1 => [(integer) 5, (integer) 1]
            exists n => (integer) 0
            increx n xx => [(integer) 0, (integer) 0]
            increx n nx => [(integer) 1, (integer) 1]
            increx n nx => [(integer) 1, (integer) 0]
            increx n nx xx => ERR syntax error
            increx n enx => ERR ENX flag requires an expiration
            increx n enx persist => ERR syntax error
            increx n ex 5 persist => ERR syntax error
            increx n ex 0 => ERR invalid expire time in 'increx' command
            "#,
        );
    }
}

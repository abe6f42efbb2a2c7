//! `bit`: operations on 32 bits, with signed results.

use mlua::Result;

use crate::binding::{Builtin, LuaCall, LuaItem};

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, i32::wrapping_shl)),
    ("rshift", |call| shift(call, |word, by| (word as u32).wrapping_shr(by) as i32)),
    ("arshift", |call| shift(call, i32::wrapping_shr)),
    ("rol", |call| shift(call, i32::rotate_left)),
    ("ror", |call| shift(call, i32::rotate_right)),
    ("tobit", |call| map(call, |word| word)),
    ("bnot", |call| map(call, |word| !word)),
    ("bswap", |call| map(call, i32::swap_bytes)),
    ("tohex", to_hex),
];

fn fold(call: &mut LuaCall, join: fn(i32, i32) -> i32) -> Result<()> {
    let all = (1..call.arguments()).try_fold(word(call, 0)?, |all, at| word(call, at).map(|word| join(all, word)))?;
    call.push(LuaItem::Number(all.into()))
}

fn shift(call: &mut LuaCall, shift: fn(i32, u32) -> i32) -> Result<()> {
    call.push(LuaItem::Number(shift(word(call, 0)?, word(call, 1)? as u32).into()))
}

fn map(call: &mut LuaCall, map: fn(i32) -> i32) -> Result<()> {
    call.push(LuaItem::Number(map(word(call, 0)?).into()))
}

/// Rounds an argument to an integer modulo 2^32. The sum has that integer in the low bits of its mantissa.
fn word(call: &LuaCall, at: usize) -> Result<i32> {
    Ok((call.number(at)? + (3_u64 << 51) as f64).to_bits() as i32)
}

/// A negative count of digits asks for upper case.
fn to_hex(call: &mut LuaCall) -> Result<()> {
    let (value, digits) = (word(call, 0)?, call.given(1).map_or(Ok(8), |_| word(call, 1))?);
    let all = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    call.push(LuaItem::String(&all.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..]))
}

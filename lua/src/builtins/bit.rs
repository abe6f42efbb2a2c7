//! `bit`: operations on 32 bits, with signed results.

use mlua::Result;

use crate::arguments::{FunctionTable, LuaCall};

pub(super) fn define(bit: &FunctionTable) -> Result<()> {
    let fold = |name, join: fn(i32, i32) -> i32| {
        bit.add(name, move |call| {
            (1..call.values.len()).try_fold(word(call, 0)?, |all, at| Ok(join(all, word(call, at)?)))
        })
    };
    fold("band", |left, right| left & right)?;
    fold("bor", |left, right| left | right)?;
    fold("bxor", |left, right| left ^ right)?;

    let shift =
        |name, shift: fn(i32, u32) -> i32| bit.add(name, move |call| Ok(shift(word(call, 0)?, word(call, 1)? as u32)));
    shift("lshift", i32::wrapping_shl)?;
    shift("rshift", |word, by| (word as u32).wrapping_shr(by) as i32)?;
    shift("arshift", i32::wrapping_shr)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;

    bit.add("tobit", |call| word(call, 0))?;
    bit.add("bnot", |call| Ok(!word(call, 0)?))?;
    bit.add("bswap", |call| Ok(word(call, 0)?.swap_bytes()))?;
    bit.add("tohex", to_hex)
}

/// Rounds an argument to an integer modulo 2^32. The sum has that integer in the low bits of its mantissa.
fn word(call: &LuaCall, at: usize) -> Result<i32> {
    Ok((call.number(at)? + (3_u64 << 51) as f64).to_bits() as i32)
}

/// A negative count of digits asks for upper case.
fn to_hex(call: &LuaCall) -> Result<String> {
    let (value, digits) = (word(call, 0)?, call.given(1).map_or(Ok(8), |_| word(call, 1))?);
    let mut all = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    Ok(all.split_off(8 - digits.unsigned_abs().min(8) as usize))
}

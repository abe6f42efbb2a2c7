//! `math.random` with Redis's sequence, which is that of POSIX `lrand48`.

use mlua::{Error, Result};

use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::state::ScriptState;

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("random", |call| call.push(LuaItem::Number(random(call)?))),
    ("randomseed", |call| {
        let seed = u64::from(call.integer(0)? as u32);
        call.state().change(|settings| settings.random = Some(seed << 16 | 0x330e));
        Ok(())
    }),
];

fn random(call: &LuaCall) -> Result<f64> {
    let fraction = next_fraction(call.state());
    let (low, high) = match call.arguments() {
        0 => return Ok(fraction),
        1 => (1.0, call.number(0)?.trunc()),
        2 => (call.number(0)?.trunc(), call.number(1)?.trunc()),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    call.require(low <= high, call.arguments() - 1, "interval is empty")?;
    Ok(low + (fraction * (high - low + 1.0)).floor())
}

/// At least 0, and less than 1.
fn next_fraction(state: &ScriptState) -> f64 {
    let own = state.settings.get().random;
    let next = own.unwrap_or(state.random.get()).wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
    match own {
        Some(_) => state.change(|settings| settings.random = Some(next)),
        None => state.random.set(next),
    }
    f64::from((next >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
}

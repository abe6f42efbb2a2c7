//! The constants of `redis`, and its functions that need no host. `calls` has the others.

use bstr::ByteSlice;
use mlua::{Result, Table};

use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::errors::refusal;
use crate::hash::ScriptHash;

const CONSTANTS: [(&str, u8); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];
const WRONG_ARGUMENTS: LuaItem = LuaItem::String(b"ERR wrong number or type of arguments");

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("error_reply", |call| {
        let line = sole_string(call).map(error_line);
        call.push_tagged(c"err", line.as_deref().map_or(WRONG_ARGUMENTS, LuaItem::String))
    }),
    ("status_reply", |call| {
        let (tag, text) = sole_string(call).map_or((c"err", WRONG_ARGUMENTS), |text| (c"ok", LuaItem::String(text)));
        call.push_tagged(tag, text)
    }),
    ("sha1hex", sha1_hex),
    ("setresp", set_resp),
    // Every write is replicated and logged, so the choice is only checked.
    ("set_repl", |call| match (call.arguments(), call.integer(0)) {
        (1, Ok(0..=3)) => Ok(()),
        (1, _) => Err(refusal("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
        _ => Err(refusal("redis.set_repl() requires one argument.")),
    }),
    ("replicate_commands", |call| call.push(LuaItem::Boolean(true))),
    // These two answer as Redis does outside its debugger.
    ("breakpoint", |call| call.push(LuaItem::Boolean(false))),
    ("debug", |_| Ok(())),
];

pub(super) fn add_constants(redis: &Table, [major, minor, patch]: [u8; 3]) -> Result<()> {
    redis.raw_set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    redis.raw_set("REDIS_VERSION_NUM", u32::from_be_bytes([0, major, minor, patch]))?;
    redis.raw_set("SERVER_NAME", "gridkv")?;
    CONSTANTS.into_iter().try_for_each(|(name, value)| redis.raw_set(name, value))
}

fn sole_string<'a>(call: &LuaCall<'a>) -> Option<&'a [u8]> {
    match call.argument(0) {
        Some(LuaItem::String(text)) if call.arguments() == 1 => Some(text),
        _ => None,
    }
}

/// The first of several words is the code. A single word gets `ERR`.
fn error_line(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, message) = text.split_once_str(" ").unwrap_or((b"ERR", text));
    [code, b" ", message.trim_with(|letter| matches!(letter, '\r' | '\n'))].concat()
}

fn sha1_hex(call: &mut LuaCall) -> Result<()> {
    if call.arguments() != 1 {
        return Err(refusal("wrong number of arguments"));
    }
    let text = call.string(0).unwrap_or_default();
    call.state().budget.spend_on_bytes(text.len())?;
    call.push(LuaItem::String(&ScriptHash::of(&text).to_bytes()))
}

fn set_resp(call: &mut LuaCall) -> Result<()> {
    if call.arguments() != 1 {
        return Err(refusal("redis.setresp() requires one argument."));
    }
    let Ok(version @ 2..=3) = call.integer(0) else { return Err(refusal("RESP version must be 2 or 3.")) };
    call.state().change(|settings| settings.resp3 = version == 3);
    Ok(())
}

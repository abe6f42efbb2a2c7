//! The constants of `redis`, and its functions that need no host. `calls` has the others.

use bstr::ByteSlice;
use mlua::{Result, Table, Value};

use crate::arguments::{FunctionTable, LuaCall};
use crate::errors::{self, refusal};
use crate::hash::ScriptHash;

/// The version of Redis whose commands the node supports.
const VERSION: [u8; 3] = [7, 2, 0];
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
const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

pub(super) fn define(redis: &FunctionTable) -> Result<()> {
    let [major, minor, patch] = VERSION;
    redis.table.raw_set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    redis.table.raw_set("REDIS_VERSION_NUM", u32::from_be_bytes([0, major, minor, patch]))?;
    redis.table.raw_set("SERVER_NAME", "gridkv")?;
    for (name, value) in CONSTANTS {
        redis.table.raw_set(name, value)?;
    }
    redis.add("error_reply", error_reply)?;
    redis.add("status_reply", |call| match call.values {
        [text @ Value::String(_)] => call.lua.create_table_from([("ok", text)]),
        _ => errors::table(call.lua, WRONG_ARGUMENTS),
    })?;
    redis.add("sha1hex", sha1_hex)?;
    redis.add("setresp", set_resp)?;
    // Every write is replicated and logged, so the choice is only checked.
    redis.add("set_repl", |call| match (call.values.len(), call.integer(0)) {
        (1, Ok(0..=3)) => Ok(()),
        (1, _) => Err(refusal("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
        _ => Err(refusal("redis.set_repl() requires one argument.")),
    })?;
    redis.add("replicate_commands", |_| Ok(true))?;
    // These two answer as Redis does outside its debugger.
    redis.add("breakpoint", |_| Ok(false))?;
    redis.add("debug", |_| Ok(()))
}

/// The first of several words is the code. A single word gets `ERR`.
fn error_reply(call: &LuaCall) -> Result<Table> {
    let [Value::String(text)] = call.values else { return errors::table(call.lua, WRONG_ARGUMENTS) };
    let text = text.as_bytes();
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    let (code, message) = text.split_once_str(" ").unwrap_or((b"ERR", text));
    errors::table(call.lua, &[code, b" ", message.trim_with(|letter| matches!(letter, '\r' | '\n'))].concat())
}

fn sha1_hex(call: &LuaCall) -> Result<String> {
    let text = match call.values {
        [Value::String(_) | Value::Integer(_) | Value::Number(_)] => &*call.string(0)?.as_bytes(),
        [_] => b"",
        _ => return Err(refusal("wrong number of arguments")),
    };
    call.state.budget.spend_on_bytes(text.len())?;
    Ok(ScriptHash::of(text).to_string())
}

fn set_resp(call: &LuaCall) -> Result<()> {
    if call.values.len() != 1 {
        return Err(refusal("redis.setresp() requires one argument."));
    }
    let Ok(version @ 2..=3) = call.integer(0) else { return Err(refusal("RESP version must be 2 or 3.")) };
    call.state.change(|settings| settings.resp3 = version == 3);
    Ok(())
}

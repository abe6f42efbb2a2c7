//! The parts of Lua 5.1's libraries that Luau lacks, does differently, or cannot interrupt. `sandbox.lua` uses them.

use bstr::ByteSlice;
use memchr::memmem;
use mlua::{Error, IntoLuaMulti, LuaString, MultiValue, Result, Value};

use crate::arguments::{FunctionTable, LuaCall};
use crate::compiler;

/// A name is cut here in messages.
const MOST_NAME_BYTES: usize = 200;

pub(super) fn define(base: &FunctionTable) -> Result<()> {
    base.add("collectgarbage", collect_garbage)?;
    base.add("find", find_plain)?;
    base.add("format", arguments_for_format)?;
    base.add("is_plain", |call| Ok(call.string(0)?.as_bytes().find_byteset("^$*+?.([%-").is_none()))?;
    base.add("loadstring", load_string)?;
    base.add("missing_global", |call| -> Result<()> {
        Err(Error::runtime(format!("Script attempted to access nonexistent global variable '{}'", name(call, 1)?)))
    })?;
    base.add("number_text", |call| call.string(0))?;
    base.add("poll_at_every_step", |call| {
        call.state.budget.poll_at_every_step();
        Ok(())
    })?;
    base.add("replacement", replacement_for_gsub)
}

fn name(call: &LuaCall, at: usize) -> Result<String> {
    let name = call.string(at)?.as_bytes();
    Ok(String::from_utf8_lossy(&name[..name.len().min(MOST_NAME_BYTES)]).into_owned())
}

/// The options that tune or stop the collector do nothing: they would outlast the script.
fn collect_garbage(call: &LuaCall) -> Result<Value> {
    let collect = || call.state.budget.poll().and_then(|()| call.lua.gc_collect());
    match call.given(0).map(|_| name(call, 0)).transpose()?.as_deref().unwrap_or("collect") {
        "count" => Ok(Value::Number(call.lua.used_memory() as f64 / 1024.0)),
        "collect" => collect().map(|()| Value::Integer(0)),
        "step" => collect().map(|()| Value::Boolean(true)),
        "stop" | "restart" | "setpause" | "setstepmul" => Ok(Value::Integer(0)),
        other => Err(call.bad(0, &format!("invalid option '{other}'"))),
    }
}

/// `string.find` without a pattern, in linear time.
fn find_plain(call: &LuaCall) -> Result<MultiValue> {
    let (text, needle) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let skipped = match call.integer_or(2, 1)? {
        start @ 0.. => (start as usize).saturating_sub(1).min(text.len()),
        from_end => text.len().saturating_sub(from_end.unsigned_abs() as usize),
    };
    match memmem::find(&text[skipped..], &needle) {
        Some(at) => (skipped + at + 1, skipped + at + needle.len()).into_lua_multi(call.lua),
        None => Value::Nil.into_lua_multi(call.lua),
    }
}

/// The arguments of `string.format`, with the numbers for `%s` and `%q` printed already.
fn arguments_for_format(call: &LuaCall) -> Result<MultiValue> {
    let mut values = call.values.to_vec();
    let format = call.string(0)?.as_bytes();
    let (mut bytes, mut at) = (format.iter(), 1);
    while at < values.len() && bytes.any(|&byte| byte == b'%') {
        call.state.budget.spend(1)?;
        match bytes.find(|byte| !b"-+ #.0123456789".contains(byte)) {
            Some(b'%') => continue,
            Some(b's' | b'q') => values[at] = Value::String(call.string(at)?),
            _ => {}
        }
        at += 1;
    }
    Ok(MultiValue::from_vec(values))
}

/// Drops each `%` that escapes an ordinary character, which Luau refuses.
fn replacement_for_gsub(call: &LuaCall) -> Result<LuaString> {
    let text = call.string(0)?.as_bytes();
    call.state.budget.spend_on_bytes(text.len())?;
    let (mut bytes, mut out) = (text.iter().copied(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
            Some(escaped @ (b'%' | b'0'..=b'9')) => out.extend([b'%', escaped]),
            escaped => out.push(escaped.unwrap_or(byte)),
        }
    }
    call.lua.create_string(out)
}

fn load_string(call: &LuaCall) -> Result<MultiValue> {
    call.state.budget.poll()?;
    let name = call.given(1).map(|_| name(call, 1)).transpose()?;
    let name = name.as_deref().map_or("loadstring", |name| name.trim_start_matches(['=', '@']));
    match compiler::compile(call.lua, name, &call.string(0)?.as_bytes(), call.lua.globals()) {
        Ok(function) => function.into_lua_multi(call.lua),
        Err(text) => (Value::Nil, text).into_lua_multi(call.lua),
    }
}

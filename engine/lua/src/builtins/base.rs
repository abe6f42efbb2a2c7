//! The parts of Lua 5.1's libraries that Luau lacks, does differently, or cannot interrupt. `sandbox.lua` uses them.

use bstr::ByteSlice;
use memchr::memmem;
use mlua::{Error, Result};

use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::{compiler, numbers};

/// A name is cut here in messages.
const MOST_NAME_BYTES: usize = 200;

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("collectgarbage", collect_garbage),
    ("concat", concat),
    ("find", find_plain),
    ("is_plain", |call| call.push(LuaItem::Boolean(call.string(0)?.find_byteset("^$*+?.([%-").is_none()))),
    ("loadstring", load_string),
    ("missing_global", |call| {
        Err(Error::runtime(format!("Script attempted to access nonexistent global variable '{}'", name(call, 1)?)))
    }),
    ("poll_at_every_step", |call| {
        call.state().budget.poll_at_every_step();
        Ok(())
    }),
    ("replacement", replacement_for_gsub),
    ("swap_json_settings", super::json::swap_settings),
];

fn name(call: &LuaCall, at: usize) -> Result<String> {
    let name = call.string(at)?;
    Ok(String::from_utf8_lossy(&name[..name.len().min(MOST_NAME_BYTES)]).into_owned())
}

/// The options that tune or stop the collector do nothing: they would outlast the script.
fn collect_garbage(call: &mut LuaCall) -> Result<()> {
    let collect = || call.state().budget.poll().map(|()| call.collect());
    let answer = match call.given(0).map(|_| name(call, 0)).transpose()?.as_deref().unwrap_or("collect") {
        "count" => LuaItem::Number(call.heap_bytes() as f64 / 1024.0),
        "collect" => collect().map(|()| LuaItem::Number(0.0))?,
        "step" => collect().map(|()| LuaItem::Boolean(true))?,
        "stop" | "restart" | "setpause" | "setstepmul" => LuaItem::Number(0.0),
        other => return Err(call.bad(0, &format!("invalid option '{other}'"))),
    };
    call.push(answer)
}

/// `table.concat`. Luau's own leaves each outgrown buffer in the heap, three times the result in all, and cannot
/// collect meanwhile.
fn concat(call: &mut LuaCall) -> Result<()> {
    if call.argument(0) != Some(LuaItem::Table) {
        return Err(call.expected(0, "table"));
    }
    let separator = call.given(1).map(|_| call.string(1)).transpose()?.unwrap_or_default();
    let (first, last) = (call.integer_or(2, 1)? as i32, call.integer_or(3, call.table_len(0) as i64)? as i32);
    let (budget, mut out, item) = (&call.state().budget, call.state().scratch(), call.len());
    for index in first..=last {
        call.get_index(0, index as usize);
        match call.item(item) {
            LuaItem::String(text) => budget.append(&mut out, text)?,
            LuaItem::Number(number) => numbers::write(&mut out, number, numbers::LUA_DIGITS),
            other => {
                let kind = other.type_name();
                return Err(Error::runtime(format!("invalid value ({kind}) at index {index} in table for 'concat'")));
            }
        }
        call.truncate(item);
        if index < last {
            budget.append(&mut out, &separator)?;
        }
    }
    call.push(LuaItem::String(&out))
}

/// `string.find` without a pattern, in linear time.
fn find_plain(call: &mut LuaCall) -> Result<()> {
    let (text, needle) = (call.string(0)?, call.string(1)?);
    let skipped = match call.integer_or(2, 1)? {
        start @ 0.. => (start as usize).saturating_sub(1).min(text.len()),
        from_end => text.len().saturating_sub(from_end.unsigned_abs() as usize),
    };
    let Some(at) = memmem::find(&text[skipped..], &needle) else { return call.push(LuaItem::Nil) };
    call.push(LuaItem::Number((skipped + at + 1) as f64))?;
    call.push(LuaItem::Number((skipped + at + needle.len()) as f64))
}

/// Drops each `%` that escapes an ordinary character, which Luau refuses.
fn replacement_for_gsub(call: &mut LuaCall) -> Result<()> {
    let text = call.string(0)?;
    call.state().budget.spend_on_bytes(text.len())?;
    let (mut bytes, mut out) = (text.iter().copied(), call.state().scratch());
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
            Some(escaped @ (b'%' | b'0'..=b'9')) => out.extend([b'%', escaped]),
            escaped => out.push(escaped.unwrap_or(byte)),
        }
    }
    call.push(LuaItem::String(&out))
}

fn load_string(call: &mut LuaCall) -> Result<()> {
    call.state().budget.poll()?;
    let (source, name) = (call.string(0)?, call.given(1).map(|_| name(call, 1)).transpose()?);
    let name = name.as_deref().map_or("loadstring", |name| name.trim_start_matches(['=', '@']));
    let compiled = call.with_lua(|lua| match compiler::compile(lua, name, &source, lua.globals()) {
        Ok(function) => lua.create_registry_value(function).map(Ok),
        Err(text) => Ok(Err(text)),
    });
    match compiled? {
        Ok(function) => {
            call.push_kept(&function);
            call.with_lua(|lua| lua.remove_registry_value(function))
        }
        Err(text) => {
            call.push(LuaItem::Nil)?;
            call.push(LuaItem::String(text.as_bytes()))
        }
    }
}

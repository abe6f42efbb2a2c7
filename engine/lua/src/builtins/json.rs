//! `cjson` and its settings. A function for a setting changes it if it gets an argument, and returns it.
//!
//! No JSON crate fits: Lua strings need not be UTF-8, and `cjson` has its own rules for numbers and escapes.

use std::ops::RangeInclusive;

use gridkv_engine::coding::take_u32;
use mlua::{Result, Table, Value};

use super::{json_decode, json_encode};
use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::state::JsonSettings;

const LARGEST: u32 = i32::MAX as u32;

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("encode", json_encode::encode),
    ("decode", json_decode::decode),
    ("encode_max_depth", |call| count(call, 0, 1..=LARGEST, |json| &mut json.encode_max_depth)),
    ("decode_max_depth", |call| count(call, 0, 1..=LARGEST, |json| &mut json.decode_max_depth)),
    ("encode_number_precision", |call| count(call, 0, 1..=14, |json| &mut json.encode_number_precision)),
    ("encode_keep_buffer", |call| switch(call, |json| &mut json.encode_keep_buffer)),
    ("decode_invalid_numbers", |call| switch(call, |json| &mut json.decode_invalid_numbers)),
    ("encode_invalid_numbers", |call| {
        let null = LuaItem::String(b"null");
        let choice = if call.given(0) == Some(null) { Some(None) } else { truth(call)?.map(Some) };
        call.push(update(call, choice, |json| &mut json.encode_invalid_numbers).map_or(null, LuaItem::Boolean))
    }),
    ("encode_sparse_array", |call| {
        switch(call, |json| &mut json.sparse_convert)?;
        count(call, 1, 0..=LARGEST, |json| &mut json.sparse_ratio)?;
        count(call, 2, 0..=LARGEST, |json| &mut json.sparse_safe)
    }),
];

pub(super) fn add_constants(cjson: &Table) -> Result<()> {
    cjson.raw_set("null", Value::NULL)?;
    cjson.raw_set("_NAME", "cjson")?;
    cjson.raw_set("_VERSION", "2.1.0")
}

/// For `cjson.new`: takes the settings from a string of an earlier call, or the defaults. Returns those before.
pub(super) fn swap_settings(call: &mut LuaCall) -> Result<()> {
    let given = call.given(0).map(|_| call.string(0)).transpose()?;
    let new = given.and_then(|bytes| unpacked(&bytes)).unwrap_or_default();
    let old = call.state().change(|settings| std::mem::replace(&mut settings.json, new));
    call.push(LuaItem::String(packed(old).map(u32::to_le_bytes).as_flattened()))
}

fn packed(json: JsonSettings) -> [u32; 9] {
    [
        json.encode_max_depth,
        json.decode_max_depth,
        json.encode_number_precision,
        json.encode_invalid_numbers.map_or(2, u32::from),
        json.decode_invalid_numbers.into(),
        json.encode_keep_buffer.into(),
        json.sparse_convert.into(),
        json.sparse_ratio,
        json.sparse_safe,
    ]
}

fn unpacked(mut bytes: &[u8]) -> Option<JsonSettings> {
    let mut next = || take_u32(&mut bytes);
    Some(JsonSettings {
        encode_max_depth: next()?,
        decode_max_depth: next()?,
        encode_number_precision: next()?,
        encode_invalid_numbers: [false, true].get(next()? as usize).copied(),
        decode_invalid_numbers: next()? == 1,
        encode_keep_buffer: next()? == 1,
        sparse_convert: next()? == 1,
        sparse_ratio: next()?,
        sparse_safe: next()?,
    })
}

fn count(
    call: &mut LuaCall,
    at: usize,
    range: RangeInclusive<u32>,
    field: fn(&mut JsonSettings) -> &mut u32,
) -> Result<()> {
    let checked = |_| {
        let count = u32::try_from(call.integer(at)?).ok().filter(|count| range.contains(count));
        count.ok_or_else(|| call.bad(at, &format!("expected integer between {} and {}", range.start(), range.end())))
    };
    let count = update(call, call.given(at).map(checked).transpose()?, field);
    call.push(LuaItem::Number(count.into()))
}

fn switch(call: &mut LuaCall, field: fn(&mut JsonSettings) -> &mut bool) -> Result<()> {
    call.push(LuaItem::Boolean(update(call, truth(call)?, field)))
}

fn truth(call: &LuaCall) -> Result<Option<bool>> {
    match call.given(0) {
        None => Ok(None),
        Some(LuaItem::Boolean(truth)) => Ok(Some(truth)),
        Some(LuaItem::String(text @ (b"on" | b"off"))) => Ok(Some(text == b"on")),
        Some(_) => Err(call.bad(0, "invalid option")),
    }
}

fn update<T: Copy>(call: &LuaCall, new: Option<T>, field: fn(&mut JsonSettings) -> &mut T) -> T {
    call.state().change(|settings| {
        let field = field(&mut settings.json);
        *field = new.unwrap_or(*field);
        *field
    })
}

//! `cjson` and its settings. A function for a setting changes it if it gets an argument, and returns it.
//!
//! No JSON crate fits: Lua strings need not be UTF-8, and `cjson` has its own rules for numbers and escapes.

use std::ops::RangeInclusive;

use mlua::{Either, Result, Value};

use super::{json_decode, json_encode};
use crate::arguments::{FunctionTable, LuaCall};
use crate::state::JsonSettings;

const LARGEST: u32 = i32::MAX as u32;

pub(super) fn define(cjson: &FunctionTable) -> Result<()> {
    cjson.table.raw_set("null", Value::NULL)?;
    cjson.table.raw_set("_NAME", "cjson")?;
    cjson.table.raw_set("_VERSION", "2.1.0")?;
    cjson.add("encode", json_encode::encode)?;
    cjson.add("decode", json_decode::decode)?;
    cjson.add("encode_max_depth", |call| count(call, 0, 1..=LARGEST, |json| &mut json.encode_max_depth))?;
    cjson.add("decode_max_depth", |call| count(call, 0, 1..=LARGEST, |json| &mut json.decode_max_depth))?;
    cjson.add("encode_number_precision", |call| count(call, 0, 1..=14, |json| &mut json.encode_number_precision))?;
    cjson.add("encode_keep_buffer", |call| switch(call, |json| &mut json.encode_keep_buffer))?;
    cjson.add("decode_invalid_numbers", |call| switch(call, |json| &mut json.decode_invalid_numbers))?;
    cjson.add("encode_invalid_numbers", |call| {
        let is_null = call.given(0).and_then(Value::as_string).is_some_and(|text| *text == "null");
        let choice = if is_null { Some(None) } else { truth(call)?.map(Some) };
        Ok(update(call, choice, |json| &mut json.encode_invalid_numbers).map_or(Either::Right("null"), Either::Left))
    })?;
    cjson.add("encode_sparse_array", |call| {
        Ok((
            switch(call, |json| &mut json.sparse_convert)?,
            count(call, 1, 0..=LARGEST, |json| &mut json.sparse_ratio)?,
            count(call, 2, 0..=LARGEST, |json| &mut json.sparse_safe)?,
        ))
    })
}

fn count(
    call: &LuaCall,
    at: usize,
    range: RangeInclusive<u32>,
    field: fn(&mut JsonSettings) -> &mut u32,
) -> Result<u32> {
    let checked = |_| {
        let count = u32::try_from(call.integer(at)?).ok().filter(|count| range.contains(count));
        count.ok_or_else(|| call.bad(at, &format!("expected integer between {} and {}", range.start(), range.end())))
    };
    Ok(update(call, call.given(at).map(checked).transpose()?, field))
}

fn switch(call: &LuaCall, field: fn(&mut JsonSettings) -> &mut bool) -> Result<bool> {
    Ok(update(call, truth(call)?, field))
}

fn truth(call: &LuaCall) -> Result<Option<bool>> {
    match call.given(0) {
        None => Ok(None),
        Some(Value::Boolean(truth)) => Ok(Some(*truth)),
        Some(Value::String(text)) if *text == "on" || *text == "off" => Ok(Some(*text == "on")),
        Some(_) => Err(call.bad(0, "invalid option")),
    }
}

fn update<T: Copy>(call: &LuaCall, new: Option<T>, field: fn(&mut JsonSettings) -> &mut T) -> T {
    call.state.change(|settings| {
        let field = field(&mut settings.json);
        *field = new.unwrap_or(*field);
        *field
    })
}

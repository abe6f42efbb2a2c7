//! `cmsgpack`: MessagePack without the types `bin` and `ext`, which Redis refuses too.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};
use rmp::Marker;
use rmp::encode::{self, ByteBuf};

use super::MOST_RESULTS;
use crate::arguments::{FunctionTable, LuaCall};
use crate::budget::ScriptBudget;
use crate::state::MOST_NESTING;

/// A deeper table is packed as `nil`, so a table may contain itself.
const MOST_PACKED_DEPTH: u32 = 16;

pub(super) fn define(cmsgpack: &FunctionTable) -> Result<()> {
    cmsgpack.add("pack", pack)?;
    cmsgpack.add("unpack", |call| unpack(call, 0, 0))?;
    cmsgpack.add("unpack_one", |call| unpack(call, 1, call.integer_or(1, 0)?))?;
    cmsgpack.add("unpack_limit", |call| unpack(call, call.integer(1)?, call.integer_or(2, 0)?))
}

fn pack(call: &LuaCall) -> Result<LuaString> {
    call.require(!call.values.is_empty(), 0, "MessagePack pack needs input.")?;
    let mut out = ByteBuf::new();
    for value in call.values {
        pack_value(value, 0, &call.state.budget, &mut out)?;
    }
    call.lua.create_string(out.as_slice())
}

fn pack_value(value: &Value, depth: u32, budget: &ScriptBudget, out: &mut ByteBuf) -> Result<()> {
    budget.grow(out.as_slice(), 1)?;
    match *value {
        Value::Table(ref table) if depth < MOST_PACKED_DEPTH => return pack_table(table, depth + 1, budget, out),
        Value::String(ref text) => {
            let text = text.as_bytes();
            let Ok(_) = encode::write_str_len(out, text.len() as u32);
            budget.append(out.as_mut_vec(), &text)?;
        }
        Value::Integer(integer) => {
            let Ok(_) = encode::write_sint(out, integer);
        }
        Value::Number(number) => {
            let Ok(()) = match number {
                // Negative zero.
                0.0 => encode::write_sint(out, 0).map(drop),
                _ if f64::from(number as f32) == number => encode::write_f32(out, number as f32),
                _ => encode::write_f64(out, number),
            };
        }
        Value::Boolean(truth) => out.as_mut_vec().push(if truth { Marker::True } else { Marker::False }.to_u8()),
        _ => out.as_mut_vec().push(Marker::Null.to_u8()),
    }
    Ok(())
}

fn pack_table(table: &Table, depth: u32, budget: &ScriptBudget, out: &mut ByteBuf) -> Result<()> {
    let (count, greatest) = super::survey(table, budget)?;
    if greatest == Some(count) {
        let Ok(_) = encode::write_array_len(out, count as u32);
        return (1..=count).try_for_each(|index| pack_value(&table.raw_get(index)?, depth, budget, out));
    }
    let Ok(_) = encode::write_map_len(out, count as u32);
    table.for_each(|key: Value, value: Value| {
        pack_value(&key, depth, budget, out)?;
        pack_value(&value, depth, budget, out)
    })
}

/// With a limit or an offset, the first result is the offset of the rest, or -1 at the end.
fn unpack(call: &LuaCall, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.string(0)?.as_bytes();
    if limit < 0 || offset < 0 {
        return Err(Error::runtime(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.")));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Error::runtime(format!("Start offset {offset} greater than input length {}.", input.len())));
    };
    let takes_all = limit == 0 && offset == 0;
    let mut decoder = MsgpackDecoder { lua: call.lua, budget: &call.state.budget, rest };
    let mut values = MultiValue::new();
    while !decoder.rest.is_empty() && (takes_all || values.len() < limit as usize) {
        if values.len() == MOST_RESULTS {
            return Err(Error::runtime("too many return values at once; use unpack_one or unpack_limit instead."));
        }
        values.push_back(call.state.budget.making(call.lua, decoder.rest.len(), || decoder.value(0))?);
    }
    if !takes_all {
        let left = decoder.rest.len();
        values.push_front(Value::Number(if left == 0 { -1.0 } else { (input.len() - left) as f64 }));
    }
    Ok(values)
}

/// A whole value, or the count of the elements that follow.
enum MsgpackHead {
    Scalar(Value),
    Array(u64),
    Map(u64),
}

struct MsgpackDecoder<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    rest: &'a [u8],
}

impl<'a> MsgpackDecoder<'a> {
    fn value(&mut self, depth: u32) -> Result<Value> {
        let (count, is_map) = match self.head()? {
            MsgpackHead::Scalar(value) => return Ok(value),
            _ if depth == MOST_NESTING => return Err(Error::runtime("Too many nested data structures in input.")),
            MsgpackHead::Array(count) => (count, false),
            MsgpackHead::Map(count) => (count, true),
        };
        // No room is reserved, because the count may lie. The length of an array with holes then is as in Redis, too.
        let table = self.lua.create_table()?;
        for index in 1..=count {
            let key = if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn head(&mut self) -> Result<MsgpackHead> {
        self.budget.spend(1)?;
        let number = |number: f64| MsgpackHead::Scalar(Value::Number(number));
        let marker = Marker::from_u8(self.take(1)?[0]);
        let width = match marker {
            Marker::U8 | Marker::I8 | Marker::Str8 => 1,
            Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Array16 | Marker::Map16 => 2,
            Marker::U32 | Marker::I32 | Marker::F32 | Marker::Str32 | Marker::Array32 | Marker::Map32 => 4,
            Marker::U64 | Marker::I64 | Marker::F64 => 8,
            _ => 0,
        };
        let field = match marker {
            Marker::FixPos(few) | Marker::FixStr(few) | Marker::FixArray(few) | Marker::FixMap(few) => few.into(),
            _ => self.take(width)?.iter().fold(0, |field, &byte| field << 8 | u64::from(byte)),
        };
        Ok(match marker {
            Marker::Null => MsgpackHead::Scalar(Value::Nil),
            Marker::True | Marker::False => MsgpackHead::Scalar(Value::Boolean(marker == Marker::True)),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => number(field as f64),
            Marker::FixNeg(small) => number(small.into()),
            Marker::I8 => number((field as i8).into()),
            Marker::I16 => number((field as i16).into()),
            Marker::I32 => number((field as i32).into()),
            Marker::I64 => number(field as i64 as f64),
            Marker::F32 => number(f32::from_bits(field as u32).into()),
            Marker::F64 => number(f64::from_bits(field)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                MsgpackHead::Scalar(Value::String(self.lua.create_string(self.take(field as usize)?)?))
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => MsgpackHead::Array(field),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => MsgpackHead::Map(field),
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }
}

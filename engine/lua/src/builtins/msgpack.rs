//! `cmsgpack`: MessagePack without the types `bin` and `ext`, which Redis refuses too.

use std::mem;

use mlua::{Error, Result};
use rmp::Marker;
use rmp::encode::{self, ByteBuf};

use super::{MOST_RESULTS, as_index};
use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::numbers;
use crate::state::MOST_NESTING;

/// A deeper table is packed as `nil`, so a table may contain itself.
const MOST_PACKED_DEPTH: u32 = 16;
/// A count may lie, so a new table gets room for at most so many elements.
const MOST_RESERVED: u64 = 32;

pub(super) const FUNCTIONS: &[Builtin] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| {
        let offset = call.integer_or(1, 0)?;
        unpack(call, 1, offset)
    }),
    ("unpack_limit", |call| {
        let (limit, offset) = (call.integer(1)?, call.integer_or(2, 0)?);
        unpack(call, limit, offset)
    }),
];

fn pack(call: &mut LuaCall) -> Result<()> {
    call.require(call.arguments() > 0, 0, "MessagePack pack needs input.")?;
    let mut scratch = call.state().scratch();
    let mut out = ByteBuf::from_vec(mem::take(&mut scratch));
    for at in 0..call.arguments() {
        pack_value(call, at, 0, &mut out)?;
    }
    *scratch = out.into_vec();
    call.push(LuaItem::String(&scratch))
}

fn pack_value(call: &mut LuaCall, at: usize, depth: u32, out: &mut ByteBuf) -> Result<()> {
    let budget = &call.state().budget;
    budget.grow(out.as_slice().len(), 1)?;
    match call.item(at) {
        LuaItem::Table if depth < MOST_PACKED_DEPTH => return pack_table(call, at, depth + 1, out),
        LuaItem::String(text) => {
            let Ok(_) = encode::write_str_len(out, text.len() as u32);
            budget.append(out.as_mut_vec(), text)?;
        }
        LuaItem::Number(number) => {
            let Ok(()) = match numbers::integer(number) {
                Some(integer) => encode::write_sint(out, integer).map(drop),
                None if f64::from(number as f32) == number => encode::write_f32(out, number as f32),
                None => encode::write_f64(out, number),
            };
        }
        LuaItem::Boolean(truth) => out.as_mut_vec().push(if truth { Marker::True } else { Marker::False }.to_u8()),
        _ => out.as_mut_vec().push(Marker::Null.to_u8()),
    }
    Ok(())
}

/// A table is an array if its keys are the integers from 1 to their count.
fn pack_table(call: &mut LuaCall, table: usize, depth: u32, out: &mut ByteBuf) -> Result<()> {
    let (mut count, mut greatest) = (0, Some(0));
    call.for_each_pair(table, |call, key| {
        count += 1;
        greatest = greatest.and_then(|greatest: u64| Some(greatest.max(as_index(call.item(key))?)));
        call.state().budget.spend(1)
    })?;
    if greatest != Some(count) {
        let Ok(_) = encode::write_map_len(out, count as u32);
        return call.for_each_pair(table, |call, key| {
            pack_value(call, key, depth, out)?;
            pack_value(call, key + 1, depth, out)
        });
    }
    let Ok(_) = encode::write_array_len(out, count as u32);
    let item = call.len();
    for index in 1..=count as usize {
        call.get_index(table, index);
        pack_value(call, item, depth, out)?;
        call.truncate(item);
    }
    Ok(())
}

/// With a limit or an offset, the first result is the offset of the rest, or -1 at the end.
fn unpack(call: &mut LuaCall, limit: i64, offset: i64) -> Result<()> {
    let input = call.string(0)?;
    if limit < 0 || offset < 0 {
        return Err(Error::runtime(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.")));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Error::runtime(format!("Start offset {offset} greater than input length {}.", input.len())));
    };
    let (takes_all, first) = (limit == 0 && offset == 0, call.len());
    let mut decoder = MsgpackDecoder { rest };
    while !decoder.rest.is_empty() && (takes_all || call.len() - first < limit as usize) {
        if call.len() - first == MOST_RESULTS {
            return Err(Error::runtime("too many return values at once; use unpack_one or unpack_limit instead."));
        }
        decoder.value(call, 0)?;
    }
    if !takes_all {
        let left = decoder.rest.len();
        call.push(LuaItem::Number(if left == 0 { -1.0 } else { (input.len() - left) as f64 }))?;
        call.sink(first);
    }
    Ok(())
}

/// A whole value, or the count of the elements that follow.
enum MsgpackHead<'a> {
    Scalar(LuaItem<'a>),
    Array(u64),
    Map(u64),
}

#[derive(Clone, Copy)]
struct MsgpackDecoder<'a> {
    rest: &'a [u8],
}

impl<'a> MsgpackDecoder<'a> {
    /// Pushes the next value. If it cannot be the key of a table, this returns Lua's word for it.
    fn value(&mut self, call: &mut LuaCall, depth: u32) -> Result<Option<&'static str>> {
        call.state().budget.spend(1)?;
        match self.head().map_err(Error::runtime)? {
            MsgpackHead::Scalar(item) => {
                call.push(item)?;
                return Ok(match item {
                    LuaItem::Nil => Some("nil"),
                    LuaItem::Number(number) if number.is_nan() => Some("NaN"),
                    _ => None,
                });
            }
            _ if depth == MOST_NESTING => return Err(Error::runtime("Too many nested data structures in input.")),
            MsgpackHead::Array(count) => {
                let table = call.push_table(self.room_for_items(count), 0)?;
                for index in 1..=count as usize {
                    self.value(call, depth + 1)?;
                    call.set_index(table, index)?;
                }
            }
            MsgpackHead::Map(count) => {
                // Integer keys are left to Luau, which puts them into the table's array.
                let has_names = matches!({ *self }.head(), Ok(MsgpackHead::Scalar(LuaItem::String(_))));
                let table = call.push_table(0, if has_names { count.min(MOST_RESERVED) as usize } else { 0 })?;
                for _ in 0..count {
                    if let (Some(key), _) = (self.value(call, depth + 1)?, self.value(call, depth + 1)?) {
                        return Err(Error::runtime(format!("table index is {key}")));
                    }
                    call.set_pair(table)?;
                }
            }
        }
        Ok(None)
    }

    /// The room to which an array grows before its first `nil` or table. With more, one that has holes would get
    /// another length than in Redis.
    fn room_for_items(mut self, count: u64) -> usize {
        let is_plain = |_: &u64| matches!(self.head(), Ok(MsgpackHead::Scalar(item)) if item != LuaItem::Nil);
        match (0..count.min(MOST_RESERVED)).take_while(is_plain).count() {
            0 => 0,
            items => items.next_power_of_two(),
        }
    }

    #[inline]
    fn head(&mut self) -> std::result::Result<MsgpackHead<'a>, &'static str> {
        let number = |number: f64| MsgpackHead::Scalar(LuaItem::Number(number));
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
            Marker::Null => MsgpackHead::Scalar(LuaItem::Nil),
            Marker::True | Marker::False => MsgpackHead::Scalar(LuaItem::Boolean(marker == Marker::True)),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => number(field as f64),
            Marker::FixNeg(small) => number(small.into()),
            Marker::I8 => number((field as i8).into()),
            Marker::I16 => number((field as i16).into()),
            Marker::I32 => number((field as i32).into()),
            Marker::I64 => number(field as i64 as f64),
            Marker::F32 => number(f32::from_bits(field as u32).into()),
            Marker::F64 => number(f64::from_bits(field)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                MsgpackHead::Scalar(LuaItem::String(self.take(field as usize)?))
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => MsgpackHead::Array(field),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => MsgpackHead::Map(field),
            _ => return Err("Bad data format in input."),
        })
    }

    fn take(&mut self, length: usize) -> std::result::Result<&'a [u8], &'static str> {
        self.rest.split_off(..length).ok_or("Missing bytes in input.")
    }
}

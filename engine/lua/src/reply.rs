//! Pushes the RESP reply of a command as a Lua value. `result` goes the other way.
//!
//! A command does not push its reply itself: each push may fail, which must not stop a command halfway.

use std::ffi::CStr;

use bstr::ByteSlice;
use gridkv_engine::coding::{take_bulk, take_line};
use gridkv_engine::command::number::parse_i64;
use mlua::{Error, Result};

use crate::binding::{LuaCall, LuaItem};
use crate::errors;

/// The deepest nesting of a reply, in both directions.
pub(crate) const MOST_REPLY_DEPTH: usize = 128;

/// After an error the stack may have parts of the value.
#[inline]
pub(crate) fn push(call: &mut LuaCall, reply: &[u8]) -> Result<()> {
    call.state().budget.spend_on_bytes(reply.len())?;
    ReplyToLua { rest: reply }.value(call, 0)
}

struct ReplyToLua<'a> {
    rest: &'a [u8],
}

impl ReplyToLua<'_> {
    fn value(&mut self, call: &mut LuaCall, depth: usize) -> Result<()> {
        call.state().budget.spend(1)?;
        let (kind, line) = take_line(&mut self.rest).filter(|_| depth <= MOST_REPLY_DEPTH).ok_or_else(unreadable)?;
        let count = || parse_i64(line).and_then(|count| usize::try_from(count).ok()).ok_or_else(unreadable);
        match kind {
            b':' => call.push(LuaItem::Number(parse_i64(line).ok_or_else(unreadable)? as f64))?,
            b'$' | b'*' if line == b"-1" => call.push(LuaItem::Boolean(false))?,
            b'$' => call.push(LuaItem::String(take_bulk(&mut self.rest, count()?).ok_or_else(unreadable)?))?,
            b'*' => self.array(call, count()?, depth)?,
            b'_' => call.push(LuaItem::Nil)?,
            b'#' => call.push(LuaItem::Boolean(line == b"t"))?,
            b'+' => call.push_tagged(c"ok", LuaItem::String(line))?,
            b'-' => call.push_tagged(c"err", LuaItem::String(line))?,
            b',' => {
                let number = line.to_str().ok().and_then(|text| text.parse().ok());
                call.push_tagged(c"double", LuaItem::Number(number.ok_or_else(unreadable)?))?;
            }
            b'(' => call.push_tagged(c"big_number", LuaItem::String(line))?,
            b'=' => self.verbatim(call, count()?)?,
            b'%' => self.keyed(call, c"map", count()?, depth)?,
            b'~' => self.keyed(call, c"set", count()?, depth)?,
            // Scripts do not see attributes.
            b'|' => {
                self.keyed(call, c"map", count()?, depth)?;
                call.truncate(call.len() - 1);
                self.value(call, depth + 1)?;
            }
            _ => return Err(unreadable()),
        }
        Ok(())
    }

    fn array(&mut self, call: &mut LuaCall, count: usize, depth: usize) -> Result<()> {
        let table = call.push_table(count.min(self.rest.len()), 0)?;
        for index in 1..=count {
            self.value(call, depth + 1)?;
            call.set_index(table, index)?;
        }
        Ok(())
    }

    fn keyed(&mut self, call: &mut LuaCall, tag: &CStr, count: usize, depth: usize) -> Result<()> {
        let (tagged, table) = (call.push_table(0, 1)?, call.push_table(0, 0)?);
        for _ in 0..count {
            self.value(call, depth + 1)?;
            if tag == c"map" {
                self.value(call, depth + 1)?
            } else {
                call.push(LuaItem::Boolean(true))?
            }
            call.set_pair(table)?;
        }
        call.set_field(tagged, tag)
    }

    fn verbatim(&mut self, call: &mut LuaCall, length: usize) -> Result<()> {
        let (format, text) =
            take_bulk(&mut self.rest, length).and_then(|line| line.split_once_str(":")).ok_or_else(unreadable)?;
        let (tagged, parts) = (call.push_table(0, 1)?, call.push_table(0, 2)?);
        for (name, part) in [(c"format", format), (c"string", text)] {
            call.push(LuaItem::String(part))?;
            call.set_field(parts, name)?;
        }
        call.set_field(tagged, c"verbatim_string")
    }
}

#[cold]
fn unreadable() -> Error {
    errors::refusal("The reply of this command cannot be given to a script")
}

//! Pushes the RESP reply of a command as a Lua value. `result` goes the other way.
//!
//! A command does not push its reply itself: each push may fail, which must not stop a command halfway.

use std::ffi::CStr;

use bstr::ByteSlice;
use gridkv_engine::resp::RespToken;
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
        match RespToken::take(&mut self.rest).ok().filter(|_| depth <= MOST_REPLY_DEPTH).ok_or_else(unreadable)? {
            RespToken::Integer(number) => call.push(LuaItem::Number(number as f64))?,
            RespToken::Nil => call.push(LuaItem::Boolean(false))?,
            RespToken::Bulk(value) => call.push(LuaItem::String(value))?,
            RespToken::Array(count) => self.array(call, count, depth)?,
            RespToken::Null => call.push(LuaItem::Nil)?,
            RespToken::Boolean(is_so) => call.push(LuaItem::Boolean(is_so))?,
            RespToken::Status(word) => call.push_tagged(c"ok", LuaItem::String(word))?,
            RespToken::Error(text) => call.push_tagged(c"err", LuaItem::String(text))?,
            RespToken::Double(digits) => {
                let number = digits.to_str().ok().and_then(|text| text.parse().ok());
                call.push_tagged(c"double", LuaItem::Number(number.ok_or_else(unreadable)?))?;
            }
            RespToken::BigNumber(digits) => call.push_tagged(c"big_number", LuaItem::String(digits))?,
            RespToken::Verbatim(text) => push_verbatim(call, text)?,
            RespToken::Map(count) => self.keyed(call, c"map", count, depth)?,
            RespToken::Set(count) => self.keyed(call, c"set", count, depth)?,
            // Scripts do not see attributes.
            RespToken::Attributes(count) => {
                self.keyed(call, c"map", count, depth)?;
                call.truncate(call.len() - 1);
                self.value(call, depth + 1)?;
            }
            RespToken::Push(_) => return Err(unreadable()),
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
}

fn push_verbatim(call: &mut LuaCall, verbatim: &[u8]) -> Result<()> {
    let (format, text) = verbatim.split_once_str(":").ok_or_else(unreadable)?;
    let (tagged, parts) = (call.push_table(0, 1)?, call.push_table(0, 2)?);
    for (name, part) in [(c"format", format), (c"string", text)] {
        call.push(LuaItem::String(part))?;
        call.set_field(parts, name)?;
    }
    call.set_field(tagged, c"verbatim_string")
}

#[cold]
fn unreadable() -> Error {
    errors::refusal("The reply of this command cannot be given to a script")
}

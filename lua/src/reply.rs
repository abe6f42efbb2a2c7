//! Turns the RESP reply of a command into a Lua value. `result` goes the other way.

use std::str::FromStr;

use bstr::ByteSlice;
use mlua::{Error, IntoLua, Lua, LuaString, Result, Value};

use crate::budget::ScriptBudget;
use crate::errors;

/// The deepest nesting of a reply, in both directions.
pub(crate) const MOST_REPLY_DEPTH: usize = 128;

/// The keys of the tables that stand for RESP types. They are made once, because each new string is a protected call.
pub(crate) struct ReplyFields {
    pub(crate) ok: LuaString,
    pub(crate) err: LuaString,
    pub(crate) double: LuaString,
    pub(crate) big_number: LuaString,
    pub(crate) verbatim_string: LuaString,
    pub(crate) map: LuaString,
    pub(crate) set: LuaString,
}

impl ReplyFields {
    pub(crate) fn new(lua: &Lua) -> Result<Self> {
        Ok(Self {
            ok: lua.create_string("ok")?,
            err: lua.create_string("err")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

pub(crate) fn to_lua(lua: &Lua, budget: &ScriptBudget, fields: &ReplyFields, reply: &[u8]) -> Result<Value> {
    let mut reader = ReplyToLua { lua, budget, fields, rest: reply };
    if reply.starts_with(b":") { reader.value(0) } else { budget.making(lua, reply.len(), || reader.value(0)) }
}

struct ReplyToLua<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    fields: &'a ReplyFields,
    rest: &'a [u8],
}

impl<'a> ReplyToLua<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.spend(1)?;
        let length = self.rest.iter().position(|&byte| byte == b'\r').filter(|_| depth <= MOST_REPLY_DEPTH);
        let (kind, line) = self.line(length.ok_or_else(unreadable)?)?.split_first().ok_or_else(unreadable)?;
        match kind {
            b':' => Ok(Value::Number(parse(line)?)),
            b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
            b'$' => self.lua.create_string(self.line(parse(line)?)?).map(Value::String),
            b'*' => self.array(parse(line)?, depth),
            b'_' => Ok(Value::Nil),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b'+' => self.tagged(&self.fields.ok, line.as_bstr()),
            b'-' => self.tagged(&self.fields.err, line.as_bstr()),
            b',' => self.tagged(&self.fields.double, parse::<f64>(line)?),
            b'(' => self.tagged(&self.fields.big_number, line.as_bstr()),
            b'=' => self.verbatim(parse(line)?),
            b'%' => self.keyed(parse(line)?, true, depth),
            b'~' => self.keyed(parse(line)?, false, depth),
            // Scripts do not see attributes.
            b'|' => self.keyed(parse(line)?, true, depth).and_then(|_| self.value(depth + 1)),
            _ => Err(unreadable()),
        }
    }

    fn array(&mut self, count: usize, depth: usize) -> Result<Value> {
        let table = self.lua.create_table_with_capacity(count.min(self.rest.len()), 0)?;
        for index in 1..=count {
            table.raw_seti(index, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn keyed(&mut self, count: usize, is_map: bool, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..count {
            let key = self.value(depth + 1)?;
            table.raw_set(key, if is_map { self.value(depth + 1)? } else { Value::Boolean(true) })?;
        }
        self.tagged(if is_map { &self.fields.map } else { &self.fields.set }, table)
    }

    fn verbatim(&mut self, length: usize) -> Result<Value> {
        let (format, text) = self.line(length)?.split_once_str(":").ok_or_else(unreadable)?;
        let parts = self.lua.create_table_from([("format", format.as_bstr()), ("string", text.as_bstr())])?;
        self.tagged(&self.fields.verbatim_string, parts)
    }

    fn tagged(&self, field: &LuaString, value: impl IntoLua) -> Result<Value> {
        self.lua.create_table_from([(field, value)]).map(Value::Table)
    }

    fn line(&mut self, length: usize) -> Result<&'a [u8]> {
        let (line, rest) = self.rest.split_at_checked(length).ok_or_else(unreadable)?;
        self.rest = rest.strip_prefix(b"\r\n").ok_or_else(unreadable)?;
        Ok(line)
    }
}

fn parse<T: FromStr>(line: &[u8]) -> Result<T> {
    str::from_utf8(line).ok().and_then(|text| text.parse().ok()).ok_or_else(unreadable)
}

fn unreadable() -> Error {
    errors::refusal("The reply of this command cannot be given to a script")
}

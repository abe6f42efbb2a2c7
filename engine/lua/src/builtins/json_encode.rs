//! `cjson.encode`. A table is an array if it has keys and all are positive integers below 2³¹.

use mlua::{Error, Result};

use super::as_index;
use crate::binding::{LuaCall, LuaItem, TableCursor};
use crate::budget::ScriptBudget;
use crate::numbers;
use crate::state::{JsonSettings, MOST_NESTING};

const IS_ESCAPED: [bool; 256] = {
    let (mut all, mut byte) = ([false; 256], 0);
    while byte < all.len() {
        all[byte] = matches!(byte as u8, ..0x20 | b'"' | b'\\' | b'/' | 0x7f);
        byte += 1;
    }
    all
};

pub(super) fn encode(call: &mut LuaCall) -> Result<()> {
    call.require(call.arguments() == 1, 0, "expected 1 argument")?;
    let (state, mut out) = (call.state(), call.state().scratch());
    JsonEncoder { budget: &state.budget, settings: state.settings.get().json, out: &mut out }.value(call, 0, 1)?;
    call.push(LuaItem::String(&out))
}

struct JsonEncoder<'a> {
    budget: &'a ScriptBudget,
    settings: JsonSettings,
    out: &'a mut Vec<u8>,
}

impl JsonEncoder<'_> {
    fn value(&mut self, call: &mut LuaCall, at: usize, depth: u32) -> Result<()> {
        match call.item(at) {
            LuaItem::String(text) => self.string(text),
            LuaItem::Number(number) => self.number(number),
            LuaItem::Boolean(truth) => self.put(if truth { b"true" } else { b"false" }),
            LuaItem::Nil | LuaItem::Null => self.put(b"null"),
            LuaItem::Other(kind) => Err(unfit(kind, "type not supported")),
            LuaItem::Table => match self.array_length(call, at, depth)? {
                Some(length) => self.array(call, at, length, depth),
                None => self.object(call, at, depth),
            },
        }
    }

    /// `None` for an object.
    fn array_length(&self, call: &mut LuaCall, table: usize, depth: u32) -> Result<Option<u64>> {
        if depth > self.settings.encode_max_depth.min(MOST_NESTING) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (mut cursor, mut count, mut length) = (TableCursor::default(), 0, 0);
        while let Some(key) = call.next_pair(table, &mut cursor) {
            let index = as_index(call.item(key));
            call.truncate(key);
            let Some(index @ ..0x8000_0000) = index else { return Ok(None) };
            (count, length) = (count + 1, length.max(index));
            self.budget.spend(1)?;
        }
        let (ratio, safe) = (u64::from(self.settings.sparse_ratio), u64::from(self.settings.sparse_safe));
        match ratio > 0 && length > safe.max(count * ratio) {
            false => Ok(Some(length).filter(|length| *length > 0)),
            true if self.settings.sparse_convert => Ok(None),
            true => Err(unfit("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, call: &mut LuaCall, table: usize, length: u64, depth: u32) -> Result<()> {
        let item = call.len();
        for index in 1..=length as usize {
            self.put(if index == 1 { b"[" } else { b"," })?;
            call.get_index(table, index);
            self.value(call, item, depth + 1)?;
            call.truncate(item);
        }
        self.put(b"]")
    }

    fn object(&mut self, call: &mut LuaCall, table: usize, depth: u32) -> Result<()> {
        self.out.push(b'{');
        call.for_each_pair(table, |call, key| {
            self.key(call.item(key))?;
            self.value(call, key + 1, depth + 1)?;
            self.out.push(b',');
            Ok(())
        })?;
        self.out.pop_if(|last| *last == b',');
        self.put(b"}")
    }

    fn key(&mut self, key: LuaItem) -> Result<()> {
        match key {
            LuaItem::String(text) => self.string(text)?,
            LuaItem::Number(number) => {
                self.put(b"\"")?;
                self.number(number)?;
                self.out.push(b'"');
            }
            other => return Err(unfit(other.type_name(), "table key must be a number or string")),
        }
        self.out.push(b':');
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid_numbers {
            Some(false) if !number.is_finite() => Err(unfit("number", "must not be NaN or Inf")),
            None if !number.is_finite() => self.put(b"null"),
            _ if number.is_nan() => self.put(b"nan"),
            _ => {
                numbers::write(self.out, number, self.settings.encode_number_precision);
                Ok(())
            }
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<()> {
        self.out.push(b'"');
        while let Some(at) = rest.iter().position(|&byte| IS_ESCAPED[usize::from(byte)]) {
            self.put(&rest[..at])?;
            match rest[at] {
                byte @ (b'"' | b'\\' | b'/') => self.put(&[b'\\', byte]),
                0x08 => self.put(b"\\b"),
                0x0c => self.put(b"\\f"),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                byte => self.put(format!("\\u{byte:04x}").as_bytes()),
            }?;
            rest = &rest[at + 1..];
        }
        self.put(rest)?;
        self.out.push(b'"');
        Ok(())
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.append(self.out, bytes)
    }
}

fn unfit(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

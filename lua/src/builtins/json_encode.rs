//! `cjson.encode`. A table is an array if it has keys and all are positive integers below 2³¹.

use mlua::{Error, LuaString, Result, Table, Value};

use crate::arguments::{LuaCall, type_name};
use crate::budget::ScriptBudget;
use crate::numbers;
use crate::state::{JsonSettings, MOST_NESTING};

pub(super) fn encode(call: &LuaCall) -> Result<LuaString> {
    call.require(call.values.len() == 1, 0, "expected 1 argument")?;
    let mut encoder =
        JsonEncoder { budget: &call.state.budget, settings: call.state.settings.get().json, out: Vec::new() };
    encoder.value(&call.values[0], 1)?;
    call.lua.create_string(encoder.out)
}

struct JsonEncoder<'a> {
    budget: &'a ScriptBudget,
    settings: JsonSettings,
    out: Vec<u8>,
}

impl JsonEncoder<'_> {
    fn value(&mut self, value: &Value, depth: u32) -> Result<()> {
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth)? {
            Some(length) => self.array(table, length, depth),
            None => self.object(table, depth),
        }
    }

    /// `None` for an object.
    fn array_length(&self, table: &Table, depth: u32) -> Result<Option<u64>> {
        if depth > self.settings.encode_max_depth.min(MOST_NESTING) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (count, Some(length @ 1..0x8000_0000)) = super::survey(table, self.budget)? else { return Ok(None) };
        let (ratio, safe) = (u64::from(self.settings.sparse_ratio), u64::from(self.settings.sparse_safe));
        match ratio > 0 && length > safe.max(count * ratio) {
            false => Ok(Some(length)),
            true if self.settings.sparse_convert => Ok(None),
            true => Err(unfit("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, length: u64, depth: u32) -> Result<()> {
        for index in 1..=length {
            self.put(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth + 1)?;
        }
        self.put(b"]")
    }

    fn object(&mut self, table: &Table, depth: u32) -> Result<()> {
        self.out.push(b'{');
        for pair in table.pairs() {
            let (key, value) = pair?;
            self.key(&key)?;
            self.value(&value, depth + 1)?;
            self.out.push(b',');
        }
        self.out.pop_if(|last| *last == b',');
        self.put(b"}")
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(text) = key {
            self.string(&text.as_bytes())?;
            return self.put(b":");
        }
        self.put(b"\"")?;
        self.number(numbers::of(key).ok_or_else(|| unfit(type_name(key), "table key must be a number or string"))?)?;
        self.put(b"\":")
    }

    fn scalar(&mut self, value: &Value) -> Result<()> {
        match value {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Boolean(truth) => self.put(if *truth { b"true" } else { b"false" }),
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            _ => self.number(numbers::of(value).ok_or_else(|| unfit(type_name(value), "type not supported"))?),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid_numbers {
            Some(false) if !number.is_finite() => Err(unfit("number", "must not be NaN or Inf")),
            None if !number.is_finite() => self.put(b"null"),
            _ if number.is_nan() => self.put(b"nan"),
            _ => {
                numbers::write(&mut self.out, number, self.settings.encode_number_precision);
                Ok(())
            }
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<()> {
        self.put(b"\"")?;
        while let Some(at) = rest.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7f)) {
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
        self.put(b"\"")
    }

    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.append(&mut self.out, bytes)
    }
}

fn unfit(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

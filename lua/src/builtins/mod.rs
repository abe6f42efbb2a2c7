//! The Lua libraries that are written in Rust.
//!
//! A loop whose length a script controls spends steps of the budget. A buffer grows only as far as the budget allows,
//! and each recursion has a greatest depth. Tables are read raw, so no Lua code runs inside these functions.

mod base;
mod bit;
mod json;
mod json_decode;
mod json_encode;
mod msgpack;
mod random;
mod redis;
mod structs;

use std::rc::Rc;

use mlua::{Lua, Result, Table, Value};

use crate::arguments::FunctionTable;
use crate::budget::ScriptBudget;
use crate::errors;
use crate::state::ScriptState;

/// The most values that one call of `cmsgpack.unpack` or `struct.unpack` returns, as in Redis.
const MOST_RESULTS: usize = 8000;

/// The libraries by name, each read-only.
pub(crate) fn all(lua: &Lua, state: &Rc<ScriptState>) -> Result<Table> {
    let all = lua.create_table()?;
    let add = |name: &str, define: fn(&FunctionTable) -> Result<()>| {
        let functions = FunctionTable::new(lua, state)?;
        define(&functions)?;
        functions.table.set_readonly(true);
        all.raw_set(name, functions.table)
    };
    add("base", |functions| base::define(functions).and_then(|()| random::define(functions)))?;
    add("bit", bit::define)?;
    add("cjson", json::define)?;
    add("cmsgpack", msgpack::define)?;
    add("handlers", errors::define_handlers)?;
    add("redis", redis::define)?;
    add("struct", structs::define)?;
    Ok(all)
}

/// The number of a table's keys, and the greatest key if all are positive integers.
fn survey(table: &Table, budget: &ScriptBudget) -> Result<(u64, Option<u64>)> {
    let (mut count, mut greatest) = (0, Some(0));
    table.for_each(|key: Value, _: Value| {
        count += 1;
        greatest = match key {
            Value::Integer(index @ 1..) => greatest.map(|greatest: u64| greatest.max(index as u64)),
            _ => None,
        };
        budget.spend(1)
    })?;
    Ok((count, greatest))
}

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

use mlua::{Lua, Result, Table};

use crate::binding::{Builtin, LuaItem, LuauBinding};
use crate::{calls, errors, library, numbers};

/// The most values that one call of `cmsgpack.unpack` or `struct.unpack` returns, as in Redis.
const MOST_RESULTS: usize = 8000;

/// The libraries by name, each read-only. `version` is that of Redis.
pub(crate) fn all(lua: &Lua, binding: &LuauBinding, version: [u8; 3]) -> Result<Table> {
    let all = lua.create_table()?;
    let add = |name: &str, lists: &[&'static [Builtin]], constants: &dyn Fn(&Table) -> Result<()>| {
        let library = lua.create_table()?;
        for builtin in lists.iter().copied().flatten() {
            library.raw_set(builtin.0, binding.function(builtin)?)?;
        }
        constants(&library)?;
        library.set_readonly(true);
        all.raw_set(name, library)
    };
    add("base", &[base::FUNCTIONS, random::FUNCTIONS, library::FUNCTIONS], &|_| Ok(()))?;
    add("bit", &[bit::FUNCTIONS], &|_| Ok(()))?;
    add("cjson", &[json::FUNCTIONS], &json::add_constants)?;
    add("cmsgpack", &[msgpack::FUNCTIONS], &|_| Ok(()))?;
    add("handlers", &[errors::HANDLERS], &|_| Ok(()))?;
    add("redis", &[calls::FUNCTIONS, redis::FUNCTIONS], &|table| redis::add_constants(table, version))?;
    add("struct", &[structs::FUNCTIONS], &|_| Ok(()))?;
    Ok(all)
}

/// A key that is a positive integer.
fn as_index(key: LuaItem) -> Option<u64> {
    let LuaItem::Number(number) = key else { return None };
    numbers::integer(number).filter(|index| *index > 0).map(|index| index as u64)
}

//! Defines Lua functions in Rust, and reads their arguments with the coercions and messages of Lua 5.1.

use std::rc::Rc;

use mlua::{Error, IntoLuaMulti, Lua, LuaString, Result, Table, Value, Variadic};

use crate::numbers;
use crate::state::ScriptState;

/// A table that is being filled with functions.
pub(crate) struct FunctionTable<'a> {
    lua: &'a Lua,
    state: &'a Rc<ScriptState>,
    pub(crate) table: Table,
}

impl<'a> FunctionTable<'a> {
    pub(crate) fn new(lua: &'a Lua, state: &'a Rc<ScriptState>) -> Result<Self> {
        Ok(Self { lua, state, table: lua.create_table()? })
    }

    pub(crate) fn add<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        body: impl Fn(&LuaCall) -> Result<R> + 'static,
    ) -> Result<()> {
        let state = Rc::clone(self.state);
        let function =
            move |lua: &Lua, values: Variadic<Value>| body(&LuaCall { lua, state: &state, name, values: &values });
        self.table.raw_set(name, self.lua.create_function(function)?)
    }
}

/// One call of such a function. Positions count from zero here, and from one in messages.
pub(crate) struct LuaCall<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) state: &'a ScriptState,
    pub(crate) values: &'a [Value],
    name: &'static str,
}

impl LuaCall<'_> {
    /// `None` for `nil`, too.
    pub(crate) fn given(&self, at: usize) -> Option<&Value> {
        self.values.get(at).filter(|value| !value.is_nil())
    }

    pub(crate) fn number(&self, at: usize) -> Result<f64> {
        let number = match self.values.get(at) {
            Some(value @ Value::String(text)) => {
                self.state.budget.spend_on_bytes(text.as_bytes().len())?;
                self.lua.coerce_number(value.clone())?
            }
            other => other.and_then(numbers::of),
        };
        number.ok_or_else(|| self.expected(at, "number"))
    }

    pub(crate) fn integer(&self, at: usize) -> Result<i64> {
        self.number(at).map(numbers::truncate)
    }

    pub(crate) fn integer_or(&self, at: usize, default: i64) -> Result<i64> {
        self.given(at).map_or(Ok(default), |_| self.integer(at))
    }

    pub(crate) fn string(&self, at: usize) -> Result<LuaString> {
        if let Some(Value::String(text)) = self.values.get(at) {
            return Ok(text.clone());
        }
        let number = self.values.get(at).and_then(numbers::of).ok_or_else(|| self.expected(at, "string"))?;
        self.lua.create_string(numbers::text(number))
    }

    pub(crate) fn require(&self, holds: bool, at: usize, complaint: &str) -> Result<()> {
        if holds { Ok(()) } else { Err(self.bad(at, complaint)) }
    }

    pub(crate) fn bad(&self, at: usize, complaint: &str) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({complaint})", at + 1, self.name))
    }

    pub(crate) fn expected(&self, at: usize, kind: &str) -> Error {
        self.bad(at, &format!("{kind} expected, got {}", self.values.get(at).map_or("no value", type_name)))
    }
}

/// What `type` answers.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

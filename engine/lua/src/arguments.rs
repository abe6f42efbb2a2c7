//! What builtins share: reading their arguments with the coercions and messages of Lua 5.1, and giving results.
//!
//! Positions count from zero here, and from one in messages.

use std::borrow::Cow;
use std::ffi::CStr;

use mlua::{Error, Result};

use crate::binding::{LuaCall, LuaItem, TableCursor};
use crate::numbers;

impl<'a> LuaCall<'a> {
    /// `None` for `nil`, too.
    pub(crate) fn given(&self, at: usize) -> Option<LuaItem<'a>> {
        self.argument(at).filter(|item| *item != LuaItem::Nil)
    }

    pub(crate) fn number(&self, at: usize) -> Result<f64> {
        let number = match self.argument(at) {
            Some(LuaItem::Number(number)) => Some(number),
            Some(LuaItem::String(text)) => {
                self.state().budget.spend_on_bytes(text.len())?;
                self.as_number(at)
            }
            _ => None,
        };
        number.ok_or_else(|| self.expected(at, "number"))
    }

    pub(crate) fn integer(&self, at: usize) -> Result<i64> {
        self.number(at).map(numbers::truncate)
    }

    pub(crate) fn integer_or(&self, at: usize, default: i64) -> Result<i64> {
        self.given(at).map_or(Ok(default), |_| self.integer(at))
    }

    pub(crate) fn string(&self, at: usize) -> Result<Cow<'a, [u8]>> {
        match self.argument(at) {
            Some(LuaItem::String(text)) => Ok(text.into()),
            Some(LuaItem::Number(number)) => Ok(numbers::text(number).into()),
            _ => Err(self.expected(at, "string")),
        }
    }

    #[inline]
    pub(crate) fn require(&self, holds: bool, at: usize, complaint: &str) -> Result<()> {
        if holds { Ok(()) } else { Err(self.bad(at, complaint)) }
    }

    #[cold]
    pub(crate) fn bad(&self, at: usize, complaint: &str) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({complaint})", at + 1, self.name))
    }

    pub(crate) fn expected(&self, at: usize, kind: &str) -> Error {
        self.bad(at, &format!("{kind} expected, got {}", self.argument(at).map_or("no value", LuaItem::type_name)))
    }

    /// Pushes a table with one field, such as `{ok = "OK"}`.
    pub(crate) fn push_tagged(&mut self, tag: &CStr, item: LuaItem) -> Result<()> {
        let table = self.push_table(0, 1)?;
        self.push(item)?;
        self.set_field(table, tag)
    }

    /// Gives `visit` the position of each key, which its value follows. What `visit` pushes is popped.
    pub(crate) fn for_each_pair(
        &mut self,
        table: usize,
        mut visit: impl FnMut(&mut Self, usize) -> Result<()>,
    ) -> Result<()> {
        let mut cursor = TableCursor::default();
        while let Some(key) = self.next_pair(table, &mut cursor) {
            visit(self, key)?;
            self.truncate(key);
        }
        Ok(())
    }
}

impl LuaItem<'_> {
    /// What `type` answers.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            LuaItem::Nil => "nil",
            LuaItem::Null => "userdata",
            LuaItem::Boolean(_) => "boolean",
            LuaItem::Number(_) => "number",
            LuaItem::String(_) => "string",
            LuaItem::Table => "table",
            LuaItem::Other(name) => name,
        }
    }
}

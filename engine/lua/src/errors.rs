//! Gives errors the forms that they have in Redis.
//!
//! An error of the language or of a library is a string that begins with its place. An error of `redis.*` is a table
//! `{err = "CODE text"}`. Builtins and Luau may blame `sandbox.lua` instead. So every way to catch an error passes it
//! through one of the handlers here.
//!
//! A handler knows Luau's errors only by their text. So a text that a script can choose travels behind a NUL, which no
//! message of Luau has. The handler takes the NUL out, and does not read what follows it:
//!
//! ```text
//!   not enough memory           Luau's own, which ends the script
//!   \0not enough memory         error("not enough memory", 0)
//!   [sandbox]: \0bad argument   of a builtin
//! ```

use std::fmt;

use bstr::ByteSlice;
use mlua::{Error, Result};

use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::host::ScriptEnd;
use crate::{numbers, wording};

/// The chunk name of `sandbox.lua`.
pub(crate) const SANDBOX_CHUNK: &str = "=[sandbox]";
/// Luau's error when an allocation fails.
pub(crate) const NO_MEMORY: &str = "not enough memory";
/// The text of an uncaught error is cut here.
const MOST_ERROR_BYTES: usize = 64 << 10;

/// An error reply on its way through Lua, code included.
#[derive(Debug)]
pub(crate) struct RaisedReply(pub(crate) Vec<u8>);

impl fmt::Display for RaisedReply {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_bstr().fmt(to)
    }
}

impl std::error::Error for RaisedReply {}

/// An error of `redis.*` with the code `ERR`.
pub(crate) fn refusal(text: &str) -> Error {
    Error::external(RaisedReply(format!("ERR {text}").into_bytes()))
}

/// Pushes the value that a builtin raises for an error. The handler that catches a string gives it its place.
pub(crate) fn push(call: &mut LuaCall, error: Error) -> Result<()> {
    call.truncate(call.arguments());
    match error.downcast_ref() {
        _ if call.state().budget.has_ended() => call.push(LuaItem::Nil),
        Some(RaisedReply(line)) => call.push_tagged(c"err", LuaItem::String(line)),
        None => call.push(LuaItem::String(format!("{}: \0{}", &SANDBOX_CHUNK[1..], message(&error)).as_bytes())),
    }
}

fn message(error: &Error) -> String {
    match error {
        Error::RuntimeError(text) => text.lines().next().unwrap_or("").to_owned(),
        other => other.to_string(),
    }
}

/// The text without its line ends, which would break a RESP error.
pub(crate) fn one_line(text: String) -> String {
    text.replace(['\r', '\n'], " ")
}

/// Each takes an error, and has one result.
pub(crate) const HANDLERS: &[Builtin] = &[("as_value", as_value), ("for_pcall", for_pcall), ("uncaught", uncaught)];

fn as_value(call: &mut LuaCall) -> Result<()> {
    let (budget, error) = (&call.state().budget, call.argument(0));
    if error == Some(LuaItem::String(NO_MEMORY.as_bytes())) {
        budget.end(ScriptEnd::OutOfMemory);
    }
    match error.filter(|_| !budget.has_ended()) {
        None => call.push(LuaItem::Nil)?,
        Some(LuaItem::String(text)) => call.push(LuaItem::String(&reworded(call, text)))?,
        Some(_) => call.push_copy(0),
    }
    Ok(())
}

/// `pcall` gives the text of an error reply, not its table.
fn for_pcall(call: &mut LuaCall) -> Result<()> {
    if call.argument(0) == Some(LuaItem::Table) && matches!(call.get_field(0, c"err"), LuaItem::String(_)) {
        return Ok(());
    }
    call.truncate(call.arguments());
    as_value(call)
}

/// Makes `{line, place}` of an error that ends the script.
fn uncaught(call: &mut LuaCall) -> Result<()> {
    for_pcall(call)?;
    if call.state().budget.has_ended() {
        return Ok(());
    }
    let mut line = match call.item(call.arguments()) {
        LuaItem::String(line) if call.item(0) == LuaItem::Table => line.to_vec(),
        LuaItem::String(text) => [b"ERR ", text].concat(),
        LuaItem::Table => b"ERR unknown error".to_vec(),
        LuaItem::Boolean(truth) => format!("ERR {truth}").into_bytes(),
        LuaItem::Number(number) => [&b"ERR "[..], &numbers::text(number)].concat(),
        other => format!("ERR {}", other.type_name()).into_bytes(),
    };
    line.truncate(MOST_ERROR_BYTES);
    call.truncate(call.arguments());
    let parts = call.push_table(2, 0)?;
    call.push(LuaItem::String(&line))?;
    call.set_index(parts, 1)?;
    call.push(LuaItem::String(place(call).as_deref().unwrap_or("?").as_bytes()))?;
    call.set_index(parts, 2)
}

fn reworded(call: &LuaCall, text: &[u8]) -> Vec<u8> {
    let (text, chosen) = text.split_once_str("\0").unwrap_or((text, b""));
    let text = match text.strip_prefix(&SANDBOX_CHUNK.as_bytes()[1..]).and_then(|rest| rest.split_once_str(": ")) {
        Some((_, message)) => placed(call, message),
        None => text.to_vec(),
    };
    // The chunks of `loadstring` have other names, and other sources.
    let of_source = text.to_str().ok().filter(|text| text.starts_with("user_"));
    if let Some(text) = of_source.and_then(|text| wording::as_in_lua(text, &call.state().source.borrow())) {
        return text.into_bytes();
    }
    match text.strip_suffix(b"attempt to modify a readonly table") {
        Some(start) => [start, b"Attempt to modify a readonly table"].concat(),
        None => [&text, chosen].concat(),
    }
}

fn placed(call: &LuaCall, message: &[u8]) -> Vec<u8> {
    place(call).map_or_else(|| message.to_vec(), |place| [place.as_bytes(), b": ", message].concat())
}

/// The innermost line of the user's code that is running, as `user_script:3`.
fn place(call: &LuaCall) -> Option<String> {
    call.callers().find(|(chunk, _)| *chunk != SANDBOX_CHUNK[1..]).map(|(chunk, line)| format!("{chunk}:{line}"))
}

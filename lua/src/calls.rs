//! The functions of `redis` that need the host: `call`, `pcall`, `acl_check_cmd` and `log`.
//!
//! The host is borrowed for one run, so a Lua function that reaches it must be made for each run. One function serves
//! all four, and its first argument says which is meant.

use std::ops::Range;

use mlua::{Error, Lua, Result, Value};

use crate::errors::{self, RaisedReply, refusal};
use crate::host::{ScriptEnd, ScriptHost};
use crate::numbers;
use crate::reply::{self, ReplyFields};
use crate::state::ScriptState;

// `sandbox.lua` has the same numbers.
const CALL: u8 = 1;
const PCALL: u8 = 2;
const ACL_CHECK: u8 = 3;
const LOG: u8 = 4;

/// A command takes much longer than a turn of a loop.
const STEPS_PER_CALL: usize = 64;
/// The list of this many arguments needs no allocation.
const FEW_ARGUMENTS: usize = 12;
const MOST_KEPT_BYTES: usize = 64 << 10;

/// Reused from call to call.
#[derive(Default)]
pub(crate) struct CallBuffers {
    bytes: Vec<u8>,
    /// Where each argument lies in `bytes`.
    arguments: Vec<Range<usize>>,
    reply: Vec<u8>,
}

impl CallBuffers {
    pub(crate) fn release_if_large(&mut self) {
        let list_bytes = self.arguments.capacity() * size_of::<Range<usize>>();
        if self.bytes.capacity() + list_bytes + self.reply.capacity() > MOST_KEPT_BYTES {
            *self = Self::default();
        }
    }

    fn with_arguments<T>(&mut self, body: impl FnOnce(&[&[u8]], &mut Vec<u8>) -> T) -> T {
        self.reply.clear();
        let arguments = self.arguments.iter().map(|range| &self.bytes[range.clone()]);
        if arguments.len() > FEW_ARGUMENTS {
            return body(&Vec::from_iter(arguments), &mut self.reply);
        }
        let mut few: [&[u8]; FEW_ARGUMENTS] = Default::default();
        few.iter_mut().zip(arguments).for_each(|(slot, argument)| *slot = argument);
        body(&few[..self.arguments.len()], &mut self.reply)
    }
}

pub(crate) struct HostCalls<'a> {
    pub(crate) host: &'a mut dyn ScriptHost,
    pub(crate) state: &'a ScriptState,
    pub(crate) fields: &'a ReplyFields,
    pub(crate) buffers: &'a mut CallBuffers,
}

impl HostCalls<'_> {
    pub(crate) fn serve(&mut self, lua: &Lua, function: u8, values: &[Value]) -> Result<Value> {
        self.state.budget.spend(STEPS_PER_CALL)?;
        match function {
            CALL => self.call(lua, values),
            PCALL => self.call(lua, values).or_else(|error| match error.downcast_ref() {
                Some(RaisedReply(line)) => errors::table(lua, line).map(Value::Table),
                None => Err(error),
            }),
            ACL_CHECK => self.may_call(values).map(Value::Boolean),
            LOG => self.log(lua, values).map(|()| Value::Nil),
            _ => unreachable!("only the sandbox holds this function"),
        }
    }

    fn call(&mut self, lua: &Lua, values: &[Value]) -> Result<Value> {
        self.gather(values)?;
        let (budget, resp3) = (&self.state.budget, self.state.settings.get().resp3);
        let answer =
            budget.ask_host(|| self.buffers.with_arguments(|args, reply| self.host.call(args, resp3, reply)))?;
        answer.map_err(|_| budget.end(ScriptEnd::Aborted))?;
        match &self.buffers.reply[..] {
            [b'-', line @ .., b'\r', b'\n'] => Err(Error::external(RaisedReply(line.to_vec()))),
            reply => reply::to_lua(lua, budget, self.fields, reply),
        }
    }

    fn may_call(&mut self, values: &[Value]) -> Result<bool> {
        self.gather(values)?;
        let answer = self.state.budget.ask_host(|| self.buffers.with_arguments(|args, _| self.host.may_call(args)))?;
        answer.map_err(|text| refusal(text.strip_prefix("ERR ").unwrap_or(&text)))
    }

    fn log(&mut self, lua: &Lua, values: &[Value]) -> Result<()> {
        let [level, _, ..] = values else { return Err(refusal("redis.log() requires two arguments or more.")) };
        let level = match lua.coerce_number(level.clone())?.map(numbers::truncate) {
            Some(level @ 0..=3) => level as u8,
            Some(_) => return Err(refusal("Invalid debug level.")),
            None => return Err(refusal("First argument must be a number (log level).")),
        };
        self.buffers.bytes.clear();
        for value in &values[1..] {
            if self.append(value, |out, number| out.extend(numbers::text(number)))? {
                self.buffers.bytes.push(b' ');
            }
        }
        self.buffers.bytes.pop();
        self.state.budget.ask_host(|| self.host.log(level, &self.buffers.bytes))
    }

    fn gather(&mut self, values: &[Value]) -> Result<()> {
        if values.is_empty() {
            return Err(refusal("Please specify at least one argument for this redis lib call"));
        }
        self.buffers.bytes.clear();
        self.buffers.arguments.clear();
        for value in values {
            let start = self.buffers.bytes.len();
            if !self.append(value, numbers::write_argument)? {
                return Err(refusal("Lua redis lib command arguments must be strings or integers"));
            }
            self.buffers.arguments.push(start..self.buffers.bytes.len());
        }
        Ok(())
    }

    /// False if the value is neither a string nor a number.
    fn append(&mut self, value: &Value, write_number: impl Fn(&mut Vec<u8>, f64)) -> Result<bool> {
        match (value, numbers::of(value)) {
            (Value::String(text), _) => self.state.budget.append(&mut self.buffers.bytes, &text.as_bytes())?,
            (_, Some(number)) => write_number(&mut self.buffers.bytes, number),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

//! The functions of `redis` that need the host: `call`, `pcall`, `acl_check_cmd` and `log`.
//!
//! The host reads a string where Luau has it. Only numbers are printed into a buffer.

use std::ops::Range;

use mlua::{Error, Result};
use smallvec::SmallVec;

use crate::binding::{Builtin, LuaCall, LuaItem};
use crate::errors::{self, RaisedReply, refusal};
use crate::host::{ScriptEnd, ScriptHost};
use crate::{numbers, reply};

/// A command takes much longer than a turn of a loop.
const STEPS_PER_CALL: usize = 64;
/// The list of this many arguments needs no allocation.
const FEW_ARGUMENTS: usize = 32;

type CalledWords<'a> = SmallVec<&'a [u8], FEW_ARGUMENTS>;

pub(crate) const FUNCTIONS: &[Builtin] = &[
    ("call", command),
    ("pcall", |call| match command(call) {
        Err(error) if error.downcast_ref::<RaisedReply>().is_some() => errors::push(call, error),
        other => other,
    }),
    ("acl_check_cmd", may_call),
    ("log", log),
];

fn command(call: &mut LuaCall) -> Result<()> {
    let state = call.state();
    let (mut digits, mut reply, mut words) = (state.scratch(), state.reply(), CalledWords::new());
    gather(call, &mut digits, &mut words)?;
    let answer = ask(call, |host| host.call(&words, state.settings.get().resp3, &mut reply))?;
    answer.map_err(|_| state.budget.end(ScriptEnd::Aborted))?;
    match &reply[..] {
        [b'-', line @ .., b'\r', b'\n'] => Err(Error::external(RaisedReply(line.to_vec()))),
        reply => reply::push(call, reply),
    }
}

fn may_call(call: &mut LuaCall) -> Result<()> {
    let (mut digits, mut words) = (call.state().scratch(), CalledWords::new());
    gather(call, &mut digits, &mut words)?;
    let answer = ask(call, |host| host.may_call(&words))?;
    call.push(LuaItem::Boolean(answer.map_err(|text| refusal(text.strip_prefix("ERR ").unwrap_or(&text)))?))
}

/// The body of a library has no host, and logs nothing.
fn log(call: &mut LuaCall) -> Result<()> {
    if call.with_host(|_| ()).is_none() {
        call.state().has_load_logged.set(true);
        return Ok(());
    }
    let (budget, mut line) = (&call.state().budget, call.state().scratch());
    budget.spend(STEPS_PER_CALL)?;
    if call.arguments() < 2 {
        return Err(refusal("redis.log() requires two arguments or more."));
    }
    let level = match call.as_number(0).map(numbers::truncate) {
        Some(level @ 0..=3) => level as u8,
        Some(_) => return Err(refusal("Invalid debug level.")),
        None => return Err(refusal("First argument must be a number (log level).")),
    };
    for text in (1..call.arguments()).filter_map(|at| call.string(at).ok()) {
        budget.append(&mut line, &text)?;
        line.push(b' ');
    }
    line.pop();
    ask(call, |host| host.log(level, &line))
}

#[inline]
fn ask<T>(call: &LuaCall, question: impl FnOnce(&mut dyn ScriptHost) -> T) -> Result<T> {
    let budget = &call.state().budget;
    call.with_host(|host| budget.ask_host(|| question(host))).expect("the body of a library cannot name this function")
}

/// Fills `words` with the arguments, of which the numbers lie in `digits`.
#[inline]
fn gather<'a>(call: &LuaCall<'a>, digits: &'a mut Vec<u8>, words: &mut CalledWords<'a>) -> Result<()> {
    let budget = &call.state().budget;
    budget.spend(STEPS_PER_CALL + call.arguments())?;
    if call.arguments() == 0 {
        return Err(refusal("Please specify at least one argument for this redis lib call"));
    }
    let (mut printed, mut bytes) = (SmallVec::<(usize, Range<usize>), FEW_ARGUMENTS>::new(), 0_usize);
    for at in 0..call.arguments() {
        match call.argument(at) {
            Some(LuaItem::String(text)) => {
                bytes += text.len();
                words.push(text);
            }
            Some(LuaItem::Number(number)) => {
                let start = digits.len();
                numbers::write_argument(digits, number);
                printed.push((at, start..digits.len()));
                words.push(b"");
            }
            _ => return Err(refusal("Command arguments must be strings or integers")),
        }
    }
    for (at, range) in &printed {
        words[*at] = &digits[range.clone()];
    }
    // The host may copy them, and one string may be there many times.
    budget.grow(digits.len(), bytes)
}

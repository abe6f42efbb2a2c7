//! Makes the Luau state and enters it. `sandbox.lua` lists the globals that scripts see.

use std::rc::Rc;

use bstr::ByteSlice;
use mlua::chunk::Compiler;
use mlua::{BString, Function, Lua, LuaOptions, RegistryKey, Result, StdLib, Table, Value};

use crate::binding::{LuaCall, LuaItem, LuauBinding};
use crate::budget::ScriptBudget;
use crate::hash::ScriptHash;
use crate::host::{Invocation, ScriptEnd, ScriptHost};
use crate::state::ScriptState;
use crate::{builtins, errors, result};

/// What a run calls.
pub(crate) struct ScriptEntry<'a> {
    pub(crate) code: &'a RegistryKey,
    pub(crate) source: &'a Rc<[u8]>,
    /// `None` for a function, which gets its keys and arguments as parameters.
    pub(crate) script: Option<ScriptHash>,
}

pub(crate) struct Sandbox {
    binding: LuauBinding,
    /// The table that has `KEYS` and `ARGV`. While a library loads, it has the key `true`.
    inputs: RegistryKey,
    /// The handler that makes `{line, place}` of an error.
    uncaught: RegistryKey,
    loading_globals: Table,
    function_globals: Table,
    pub(crate) state: Rc<ScriptState>,
    /// Its globals are those of scripts.
    pub(crate) lua: Lua,
}

impl Sandbox {
    pub(crate) fn new(budget: ScriptBudget, version: [u8; 3]) -> Result<Self> {
        let libraries = StdLib::COROUTINE | StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let state = Rc::new(ScriptState::new(budget));
        let binding = LuauBinding::new(&lua, &state, errors::push)?;
        // "Safe" promises Luau that the globals never change, which turns on its fast paths.
        lua.globals().set_safeenv(true);
        let chunk = lua.load(include_str!("sandbox.lua")).set_name(errors::SANDBOX_CHUNK);
        let inlining = Compiler::new().set_optimization_level(2);
        let parts: Table = chunk.set_compiler(inlining).call(builtins::all(&lua, &binding, version)?)?;
        lua.set_globals(parts.get("script_globals")?)?;
        lua.globals().set_safeenv(true);

        binding.start_interrupts();
        Ok(Self {
            binding,
            inputs: parts.get("inputs")?,
            uncaught: parts.get("uncaught")?,
            loading_globals: parts.get("loading_globals")?,
            function_globals: parts.get("function_globals")?,
            state,
            lua,
        })
    }

    /// Appends the result of the code, or its own error. After an `Err` the caller must discard what was appended.
    pub(crate) fn run(
        &mut self,
        entry: ScriptEntry,
        invocation: &Invocation,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        self.state.settings.take();
        self.state.source.replace(Rc::clone(entry.source));
        let written = self.binding.enter(Some(host), |call| {
            let (inputs, uncaught) = (call.push_kept(&self.inputs), call.push_kept(&self.uncaught));
            let code = call.push_kept(entry.code);
            push_words(call, invocation.keys)?;
            push_words(call, invocation.args)?;
            if entry.script.is_some() {
                call.set_field(inputs, c"ARGV")?;
                call.set_field(inputs, c"KEYS")?;
            }
            let has_returned = call.call(code, uncaught);
            call.clear(inputs);
            if has_returned {
                return result::write(call, code, invocation, out);
            }
            let (line, place) = uncaught_error(call)?;
            let name = entry.script.map_or(String::new(), |hash| format!(" {hash},"));
            let rest = format!(" script:{name} on @{}.", place.as_bstr());
            result::write_line(out, b'-', &[line, rest.as_bytes()].concat());
            Ok(())
        });
        written.unwrap_or_else(|| Err(self.state.budget.end(ScriptEnd::OutOfMemory)))
    }

    /// Runs the body of a library, which was compiled with the empty table `globals`. Returns the body's own error.
    ///
    /// The body sees only a small `redis`. Its functions share that table of globals, which gets the rest afterwards.
    pub(crate) fn load(&mut self, body: Function, globals: &Table) -> Result<Option<BString>> {
        fill(globals, &self.loading_globals)?;
        let (body, inputs) = (self.lua.create_registry_value(body)?, self.lua.registry_value::<Table>(&self.inputs)?);
        inputs.raw_set(true, true)?;
        let error = self.binding.enter(None, |call| {
            let (uncaught, body) = (call.push_kept(&self.uncaught), call.push_kept(&body));
            if call.call(body, uncaught) { Ok(None) } else { Ok(Some(uncaught_error(call)?.0.into())) }
        });
        inputs.clear()?;
        self.lua.remove_registry_value(body)?;
        fill(globals, &self.function_globals)?;
        globals.set_safeenv(true);
        error.unwrap_or_else(|| Err(self.state.budget.end(ScriptEnd::OutOfMemory)))
    }
}

fn push_words(call: &mut LuaCall, words: &[&[u8]]) -> Result<()> {
    let table = call.push_table(words.len(), 0)?;
    for (word, index) in words.iter().zip(1..) {
        call.push(LuaItem::String(word))?;
        call.set_index(table, index)?;
    }
    Ok(())
}

/// The line and the place of the error on top of the stack. They are missing if the script has an end, or if the
/// handler has failed too, for lack of heap or stack.
fn uncaught_error<'c>(call: &'c mut LuaCall) -> Result<(&'c [u8], &'c [u8])> {
    let (budget, error) = (&call.state().budget, call.len() - 1);
    if call.item(error) == LuaItem::Table
        && call.get_index(error, 1)
        && call.get_index(error, 2)
        && let (LuaItem::String(line), LuaItem::String(place)) = (call.item(error + 1), call.item(error + 2))
    {
        return Ok((line, place));
    }
    Err(budget.end(ScriptEnd::OutOfMemory))
}

fn fill(target: &Table, source: &Table) -> Result<()> {
    target.set_readonly(false);
    source.for_each(|name: Value, value: Value| target.raw_set(name, value))?;
    target.set_metatable(source.metatable())?;
    target.set_readonly(true);
    Ok(())
}

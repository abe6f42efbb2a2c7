//! Makes the Luau state and enters it. `sandbox.lua` lists the globals that scripts see.

use std::rc::Rc;

use bstr::ByteSlice;
use mlua::chunk::Compiler;
use mlua::{BString, Function, Lua, LuaOptions, MultiValue, Result, StdLib, Table, Value, Variadic, VmState};

use crate::calls::HostCalls;
use crate::host::{Invocation, ScriptEnd};
use crate::library::LoadedLibrary;
use crate::state::ScriptState;
use crate::{builtins, errors};

/// An error that the user's code did not catch.
pub(crate) struct UncaughtError {
    /// Begins with a code.
    pub(crate) line: BString,
    /// As `user_script:3`.
    pub(crate) place: BString,
}

pub(crate) type LuaOutcome = std::result::Result<Value, UncaughtError>;

pub(crate) struct Sandbox {
    run: Function,
    load: Function,
    loading_globals: Table,
    function_globals: Table,
    state: Rc<ScriptState>,
    /// Its globals are those of scripts.
    pub(crate) lua: Lua,
}

impl Sandbox {
    pub(crate) fn new(state: &Rc<ScriptState>) -> Result<Self> {
        let libraries = StdLib::COROUTINE | StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        // "Safe" promises Luau that the globals never change, which turns on its fast paths.
        lua.globals().set_safeenv(true);
        let chunk = lua.load(include_str!("sandbox.lua")).set_name(errors::SANDBOX_CHUNK);
        let inlining = Compiler::new().set_optimization_level(2);
        let parts: Table = chunk.set_compiler(inlining).call(builtins::all(&lua, state)?)?;
        lua.set_globals(parts.get("script_globals")?)?;
        lua.globals().set_safeenv(true);

        let shared = Rc::clone(state);
        lua.set_interrupt(move |lua| shared.budget.on_interrupt(lua.used_memory()).map(|()| VmState::Continue));
        lua.set_memory_limit(state.budget.memory_bytes)?;
        Ok(Self {
            run: parts.get("run")?,
            load: parts.get("load")?,
            loading_globals: parts.get("loading_globals")?,
            function_globals: parts.get("function_globals")?,
            state: Rc::clone(state),
            lua,
        })
    }

    pub(crate) fn run(
        &self,
        code: &Function,
        is_function: bool,
        call: &Invocation,
        mut calls: HostCalls,
    ) -> Result<LuaOutcome> {
        let serve =
            |lua: &Lua, (function, mut values): (u8, MultiValue)| calls.serve(lua, function, values.make_contiguous());
        let table = |words: &[&[u8]]| self.lua.create_sequence_from(words.iter().map(|word| word.as_bstr()));
        let bytes = call.keys.iter().chain(call.args).map(|word| word.len() + 4).sum();
        self.outcome(self.lua.scope(|scope| {
            let inputs =
                || Ok((code, is_function, scope.create_function_mut(serve)?, table(call.keys)?, table(call.args)?));
            self.run.call(self.state.budget.making(&self.lua, bytes, inputs)?)
        })?)
    }

    /// Runs the body of a library, which was compiled with the empty table `globals`.
    ///
    /// The body sees only a small `redis`. Its functions share that table of globals, which gets the rest afterwards.
    pub(crate) fn load(&self, body: &Function, globals: &Table, library: &mut LoadedLibrary) -> Result<LuaOutcome> {
        fill(globals, &self.loading_globals)?;
        let register = |_: &Lua, values: Variadic<Value>| library.register(&values);
        let returned = self.lua.scope(|scope| self.load.call((body, scope.create_function_mut(register)?)))?;
        fill(globals, &self.function_globals)?;
        globals.set_safeenv(true);
        self.outcome(returned)
    }

    fn outcome(&self, (succeeded, value): (bool, Value)) -> Result<LuaOutcome> {
        match value {
            value if succeeded => Ok(Ok(value)),
            Value::Table(error) => Ok(Err(UncaughtError { line: error.raw_get(1)?, place: error.raw_get(2)? })),
            // The handler has failed too: it found no room on the heap or on the stack.
            _ => Err(self.state.budget.end(ScriptEnd::OutOfMemory)),
        }
    }
}

fn fill(target: &Table, source: &Table) -> Result<()> {
    target.set_readonly(false);
    source.for_each(|name: Value, value: Value| target.raw_set(name, value))?;
    target.set_metatable(source.metatable())?;
    target.set_readonly(true);
    Ok(())
}

//! One core's interpreter: compiles, keeps and runs scripts and libraries, and cleans up after each.
//!
//! While a script runs, `garbage` says when to collect. Between scripts the heap is tidied here: compiled code may
//! take a quarter of it, and if more than half stays in use, all code goes, and with it what libraries have hoarded.

use std::rc::Rc;

use mlua::RegistryKey;

use crate::budget::ScriptBudget;
use crate::cache::CodeCache;
use crate::errors::{self, RaisedReply};
use crate::hash::ScriptHash;
use crate::host::{Invocation, ScriptEnd, ScriptHost};
use crate::library::{Library, LoadedLibrary, NAME_ERRORS};
use crate::sandbox::{Sandbox, ScriptEntry};
use crate::shebang::{self, ScriptFlags};
use crate::state::ScriptState;
use crate::{compiler, result};

/// The stack that a thread needs for an [`Interpreter`]. The deepest scripts overflow Rust's default of 2 MiB; in a
/// build without optimisation they take up to 4 MiB.
pub const STACK_BYTES: usize = 8 << 20;
const LEAST_MEMORY_BYTES: usize = 2 << 20;
const MOST_MEMORY_BYTES: usize = 256 << 20;
/// Bounds the body of a library. It is a count and no time, so that every core decides alike.
const MOST_LOAD_INTERRUPTS: u64 = 1_000_000;

enum CompiledCode {
    /// With its source.
    Script(RegistryKey, ScriptFlags, Rc<[u8]>),
    Library(LoadedLibrary),
}

/// A sandboxed Luau state with its compiled code. It stays on its thread, whose stack must have [`STACK_BYTES`].
/// Drop it after a panic that was not the host's.
///
/// Every method that takes `&mut self` may drop compiled code, but never the code that it has just compiled.
pub struct Interpreter {
    cache: CodeCache<CompiledCode>,
    state: Rc<ScriptState>,
    /// The size of the heap after the last full collection.
    live_bytes: usize,
    sandbox: Sandbox,
}

impl Interpreter {
    /// `memory_bytes` limits Lua's heap, and is at least 2 MiB. More than 256 MiB are not used.
    ///
    /// `must_stop` is polled while a script runs or a library loads: after about a thousand calls or turns of a loop,
    /// and sooner if they may be slow. Once it returns true the script ends, whatever the script does.
    pub fn new(memory_bytes: usize, must_stop: Rc<dyn Fn() -> bool>) -> Result<Self, String> {
        Self::with_version([8, 4, 0], memory_bytes, must_stop)
    }

    /// The same, for scripts that are shown this version of Redis.
    pub fn with_version(
        version: [u8; 3],
        memory_bytes: usize,
        must_stop: Rc<dyn Fn() -> bool>,
    ) -> Result<Self, String> {
        if memory_bytes < LEAST_MEMORY_BYTES {
            return Err(format!("ERR Lua needs at least {LEAST_MEMORY_BYTES} bytes of memory"));
        }
        let memory_bytes = memory_bytes.min(MOST_MEMORY_BYTES);
        let failed = |error| errors::one_line(format!("ERR Lua cannot start: {error}"));
        let sandbox = Sandbox::new(ScriptBudget::new(memory_bytes, must_stop), version).map_err(failed)?;
        Ok(Self {
            cache: CodeCache::new(memory_bytes / 4),
            state: Rc::clone(&sandbox.state),
            live_bytes: sandbox.lua.used_memory(),
            sandbox,
        })
    }

    /// Seeds `math.random` for scripts that set no seed. Without this all interpreters draw the same numbers.
    pub fn seed_random(&self, seed: u64) {
        self.state.random.set(seed);
    }

    /// The flags of a script, or `None` if it is not compiled here.
    pub fn flags_of(&self, hash: ScriptHash) -> Option<ScriptFlags> {
        match self.cache.get(hash)? {
            CompiledCode::Script(_, flags, _) => Some(*flags),
            CompiledCode::Library(_) => None,
        }
    }

    /// Compiles a script and keeps it. An error is one line that begins with its code.
    pub fn compile(&mut self, hash: ScriptHash, source: &[u8]) -> Result<ScriptFlags, String> {
        let failed = |text| errors::one_line(format!("ERR Error compiling script (new function): {text}"));
        compiler::check_length(source).map_err(failed)?;
        let (flags, body) = shebang::of_script(source)?;
        self.tidy();
        let (lua, before) = (&self.sandbox.lua, self.used_bytes());
        let code = compiler::compile(lua, "user_script", body, lua.globals()).map_err(failed)?;
        let code = lua.create_registry_value(code).map_err(|error| failed(error.to_string()))?;
        self.cache.insert(hash, CompiledCode::Script(code, flags, source.into()), self.weight(source, before));
        Ok(flags)
    }

    /// Runs a script and appends its reply to `out`. The reply is `NOSCRIPT` if the script is not compiled here.
    pub fn run(
        &mut self,
        hash: ScriptHash,
        call: &Invocation,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptEnd {
        let Some(CompiledCode::Script(code, _, source)) = self.cache.get(hash) else {
            result::write_line(out, b'-', b"NOSCRIPT No matching script. Please use EVAL.");
            return ScriptEnd::Replied;
        };
        let start = out.len();
        let written = self.sandbox.run(ScriptEntry { code, source, script: Some(hash) }, call, host, out);
        self.end_run(written, start, out)
    }

    /// The library whose source has this hash, or `None` if it is not loaded here.
    pub fn library(&self, hash: ScriptHash) -> Option<&Library> {
        loaded(&self.cache, hash).map(|library| &library.listing)
    }

    /// Compiles a library, runs its body and keeps its functions. An error is one line that begins with its code.
    ///
    /// The host checks that no other library has the name of this one, or of one of its functions.
    pub fn load_library(&mut self, hash: ScriptHash, source: &[u8]) -> Result<Library, String> {
        let before = self.used_bytes();
        let loaded = self.run_library_body(source);
        let end = self.state.budget.finish();
        let has_room = self.tidy();
        match end {
            Some(ScriptEnd::Interrupted) => Err("ERR Error registering functions: ERR FUNCTION LOAD timeout".into()),
            None if has_room => {
                let library = loaded.map_err(errors::one_line)?;
                let (listing, bytes) = (library.listing.clone(), library.listing_bytes + self.weight(source, before));
                self.cache.insert(hash, CompiledCode::Library(library), bytes);
                Ok(listing)
            }
            _ => {
                drop(loaded);
                self.collect();
                Err(format!("ERR Error registering functions: ERR {}", errors::NO_MEMORY))
            }
        }
    }

    /// Whether the body of a library calls `redis.log`. It runs in an interpreter of its own.
    pub fn logs_while_loading(source: &[u8]) -> bool {
        Self::new(MOST_MEMORY_BYTES, Rc::new(|| false)).is_ok_and(|mut lua| {
            _ = lua.load_library(ScriptHash::of(source), source);
            lua.state.has_load_logged.get()
        })
    }

    /// Runs a function of a loaded library and appends its reply to `out`. The case of `name` does not matter.
    pub fn run_function(
        &mut self,
        library: ScriptHash,
        name: &[u8],
        call: &Invocation,
        host: &mut dyn ScriptHost,
        out: &mut Vec<u8>,
    ) -> ScriptEnd {
        let library = loaded(&self.cache, library);
        let Some((code, source)) = library.and_then(|library| Some((library.callback(name)?, &library.source))) else {
            result::write_line(out, b'-', b"ERR Function not found");
            return ScriptEnd::Replied;
        };
        let start = out.len();
        let written = self.sandbox.run(ScriptEntry { code, source, script: None }, call, host, out);
        self.end_run(written, start, out)
    }

    /// The size of Lua's heap, garbage included.
    pub fn used_bytes(&self) -> usize {
        self.sandbox.lua.used_memory()
    }

    fn run_library_body(&mut self, source: &[u8]) -> Result<LoadedLibrary, String> {
        let failed = |text| format!("ERR Error compiling function: {text}");
        compiler::check_length(source).map_err(failed)?;
        let (name, body) = shebang::of_library(source)?;
        let globals = self.sandbox.lua.create_table().map_err(|error| failed(error.to_string()))?;
        let body = compiler::compile_library(&self.sandbox.lua, body, globals.clone()).map_err(failed)?;
        let source = Rc::<[u8]>::from(source);
        self.state.source.replace(Rc::clone(&source));
        self.sandbox.lua.set_app_data(LoadedLibrary::new(name, source));
        self.state.budget.limit_interrupts(MOST_LOAD_INTERRUPTS);
        let error = self.sandbox.load(body, &globals);
        let library = self.sandbox.lua.remove_app_data::<LoadedLibrary>().expect("the body only adds to it");
        match error {
            Ok(None) if library.listing.functions.is_empty() => Err("ERR No functions registered".into()),
            Ok(None) => Ok(library),
            Ok(Some(line)) if NAME_ERRORS.iter().any(|text| line == format!("ERR {text}")) => Err(line.to_string()),
            Ok(Some(line)) => Err(format!("ERR Error registering functions: {line}")),
            Err(error) => Err(format!("ERR Error registering functions: {error}")),
        }
    }

    /// Cleans up after a run, whose reply begins at `start`.
    fn end_run(&mut self, written: mlua::Result<()>, start: usize, out: &mut Vec<u8>) -> ScriptEnd {
        let state = &*self.state;
        if written.is_err() || state.budget.has_ended() {
            out.truncate(start);
        }
        let end = state.budget.finish().unwrap_or_else(|| match written {
            Ok(()) => ScriptEnd::Replied,
            Err(error) => {
                match error.downcast_ref() {
                    Some(RaisedReply(line)) => result::write_line(out, b'-', line),
                    None => result::write_line(out, b'-', format!("ERR {error}").as_bytes()),
                }
                ScriptEnd::Replied
            }
        });
        state.release_large_buffers();
        self.tidy();
        end
    }

    /// Estimates the bytes of new code. The heap's growth alone says too little: it reuses pages, and is collected.
    fn weight(&self, source: &[u8], heap_before: usize) -> usize {
        self.used_bytes().saturating_sub(heap_before).max(2 * source.len()) + source.len()
    }

    /// Makes room for the next script. False if half of the heap is in use even without the cache.
    fn tidy(&mut self) -> bool {
        let most = self.state.budget.memory_bytes;
        if self.used_bytes() > self.live_bytes + most / 4 {
            self.collect();
            if self.live_bytes > most / 2 {
                self.cache.clear();
                self.collect();
                return self.live_bytes <= most / 2;
            }
        }
        true
    }

    fn collect(&mut self) {
        let lua = &self.sandbox.lua;
        // Code that the cache has dropped is still in the registry.
        lua.expire_registry_values();
        lua.gc_collect().expect("Luau has no finalizers that could fail");
        self.live_bytes = lua.used_memory();
        self.state.pace.on_collected(self.live_bytes);
    }
}

fn loaded(cache: &CodeCache<CompiledCode>, hash: ScriptHash) -> Option<&LoadedLibrary> {
    match cache.get(hash)? {
        CompiledCode::Library(library) => Some(library),
        CompiledCode::Script(..) => None,
    }
}

//! A library of functions, and `redis.register_function`, which fills it.

use std::collections::BTreeMap;
use std::rc::Rc;

use mlua::{Function, Lua, RegistryKey, Result, Table, Value};

use crate::binding::{Builtin, LuaCall};
use crate::compiler::MOST_SOURCE_BYTES;
use crate::errors::refusal;
use crate::shebang::{self, ScriptFlags};

pub(crate) const FUNCTIONS: &[Builtin] = &[("register_function", register_function)];

const BAD_NAME: &str =
    "Function names can only contain letters, numbers, or underscores(_) and must be at least one character long";
const NAME_TAKEN: &str = "Function already exists in the library";
/// Valkey finds these after the body has run, and does not report them as errors of the body.
pub(crate) const NAME_ERRORS: [&str; 2] = [BAD_NAME, NAME_TAKEN];

/// What `FUNCTION LIST` shows of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// The name in the shebang.
    pub name: String,
    /// At least one, in the order of their registration.
    pub functions: Vec<LibraryFunction>,
}

/// A function that a library has registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryFunction {
    /// Letters, digits and underscores. Names that differ only in case are the same name.
    pub name: String,
    /// Bytes that are not UTF-8 are replaced.
    pub description: Option<String>,
    /// `has_shebang` is always set.
    pub flags: ScriptFlags,
}

pub(crate) struct LoadedLibrary {
    pub(crate) listing: Library,
    pub(crate) source: Rc<[u8]>,
    /// By name in lower case.
    callbacks: BTreeMap<Vec<u8>, RegistryKey>,
    /// The size of the listing, which lies outside Lua's heap.
    pub(crate) listing_bytes: usize,
}

impl LoadedLibrary {
    pub(crate) fn new(name: String, source: Rc<[u8]>) -> Self {
        Self { listing: Library { name, functions: Vec::new() }, source, callbacks: BTreeMap::new(), listing_bytes: 0 }
    }

    pub(crate) fn callback(&self, name: &[u8]) -> Option<&RegistryKey> {
        self.callbacks.get(name).or_else(|| self.callbacks.get(&name.to_ascii_lowercase()))
    }

    fn register(&mut self, lua: &Lua, arguments: &[Value]) -> Result<()> {
        let (function, callback) = match arguments {
            [Value::Table(named)] => from_named(named),
            [Value::String(name), Value::Function(callback)] => {
                let (name, flags) = (name.to_string_lossy(), ScriptFlags::declared());
                Ok((LibraryFunction { name, description: None, flags }, callback.clone()))
            }
            [_] => Err(refusal(
                "calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            )),
            [Value::String(_), _] => Err(refusal("second argument to server.register_function must be a function")),
            [_, _] => Err(refusal("first argument to server.register_function must be a string")),
            _ => Err(refusal("wrong number of arguments to server.register_function")),
        }?;
        shebang::check_name(&function.name).map_err(|_| refusal(BAD_NAME))?;
        self.listing_bytes +=
            size_of::<LibraryFunction>() + function.name.len() + function.description.as_ref().map_or(0, String::len);
        if self.listing_bytes > MOST_SOURCE_BYTES {
            return Err(refusal("The library has too many functions, or too long names or descriptions"));
        }
        let callback = lua.create_registry_value(callback)?;
        if self.callbacks.insert(function.name.to_ascii_lowercase().into_bytes(), callback).is_some() {
            return Err(refusal(NAME_TAKEN));
        }
        self.listing.functions.push(function);
        Ok(())
    }
}

/// The state holds a library as its data while that library's body runs.
fn register_function(call: &mut LuaCall) -> Result<()> {
    call.with_lua(|lua| {
        let Some(mut library) = lua.app_data_mut::<LoadedLibrary>() else {
            return Err(refusal("server.register_function can only be called on FUNCTION LOAD command"));
        };
        // Three are too many already.
        let arguments: Result<Vec<_>> = (0..call.arguments().min(3)).map(|at| call.value(at)).collect();
        library.register(lua, &arguments?)
    })
}

fn from_named(named: &Table) -> Result<(LibraryFunction, Function)> {
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, ScriptFlags::declared());
    for pair in named.pairs::<Value, Value>() {
        let (Value::String(key), value) = pair? else {
            return Err(refusal("unknown argument given to server.register_function"));
        };
        let key = key.to_string_lossy().to_ascii_lowercase();
        let must_be = |kind| refusal(&format!("{key} argument given to server.register_function must be a {kind}"));
        match (key.as_str(), value) {
            ("function_name", Value::String(text)) => name = Some(text.to_string_lossy()),
            ("description", Value::String(text)) => description = Some(text.to_string_lossy()),
            ("callback", Value::Function(function)) => callback = Some(function),
            ("flags", names) => flags = flags_from(&names)?,
            ("function_name" | "description", _) => return Err(must_be("string")),
            ("callback", _) => return Err(must_be("function")),
            _ => return Err(refusal("unknown argument given to server.register_function")),
        }
    }
    let name = name.ok_or_else(|| refusal("server.register_function must get a function name argument"))?;
    let callback = callback.ok_or_else(|| refusal("server.register_function must get a callback argument"))?;
    Ok((LibraryFunction { name, description, flags }, callback))
}

fn flags_from(names: &Value) -> Result<ScriptFlags> {
    let Value::Table(names) = names else {
        return Err(refusal("flags argument to server.register_function must be a table representing function flags"));
    };
    let mut flags = ScriptFlags::declared();
    for name in names.sequence_values::<Value>() {
        let flag = name?.as_string().and_then(|name| flags.named(&name.to_string_lossy().to_ascii_lowercase()));
        *flag.ok_or_else(|| refusal("unknown flag given"))? = true;
    }
    Ok(flags)
}

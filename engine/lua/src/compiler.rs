//! Turns Lua 5.1 source into a Luau function. The only bytecode that is ever loaded comes from here.
//!
//! The compiler is outside the budgets for time and memory, so the length of a source is limited. Its optimiser
//! hashes or copies a constant string at each use, which is quadratic. So it is off for long sources and long strings.

use std::collections::BTreeMap;

use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Error, Function, Lua, Table};

use crate::tokens::{long_bracket, tokens};
use crate::{implicit_arg, library_variables, numbers, wording};

/// The longest source of a script, of a library, and for `loadstring`.
pub const MOST_SOURCE_BYTES: usize = 256 << 10;
const MOST_OPTIMISED_SOURCE_BYTES: usize = 64 << 10;
const MOST_OPTIMISED_STRING_BYTES: usize = 4 << 10;

/// Luau binds globals when it loads a chunk, and calls its built-in functions without a look at the globals. These
/// names must be looked up: the first two change, and the sandbox lacks the others.
const LOOKED_UP: [&str; 8] = ["KEYS", "ARGV", "bit32", "buffer", "integer", "rawlen", "typeof", "vector"];
/// In a coroutine Luau goes straight to its own `pcall` and `xpcall`, unless the source assigns to these names.
const PROLOGUE: &[u8] = b"if false then pcall, xpcall = nil end ";
/// Luau takes a NUL for the end of the source, and would run the part before it. It refuses this byte.
const REFUSED: u8 = 1;

pub(crate) fn check_length(source: &[u8]) -> Result<(), String> {
    if source.len() > MOST_SOURCE_BYTES {
        return Err(format!("the source has {} bytes, and the limit is {MOST_SOURCE_BYTES}", source.len()));
    }
    Ok(())
}

/// Errors of the source begin with `name` and a line number.
pub(crate) fn compile(lua: &Lua, name: &str, source: &[u8], globals: Table) -> Result<Function, String> {
    check_length(source)?;
    load(lua, (name, source), translate(source, &BTreeMap::new()), globals)
}

/// The same for the body of a library, whose length is checked. Its functions get [guards](library_variables).
pub(crate) fn compile_library(lua: &Lua, source: &[u8], globals: Table) -> Result<Function, String> {
    load(lua, ("user_function", source), translate(source, &library_variables::guards(source)), globals)
}

fn load(
    lua: &Lua,
    (name, source): (&str, &[u8]),
    (translated, may_optimise): (Vec<u8>, bool),
    globals: Table,
) -> Result<Function, String> {
    let compiler = Compiler::new()
        .set_optimization_level(may_optimise.into())
        .set_mutable_globals(LOOKED_UP)
        .set_disabled_builtins(["math.log"]);
    let load = |code: Vec<u8>| {
        lua.load(code).set_name(format!("={name}")).set_mode(ChunkMode::Binary).set_environment(globals).into_function()
    };
    compiler.compile(translated).and_then(load).map_err(|error| match error {
        Error::SyntaxError { message, .. } => {
            let error = format!("{name}:{message}");
            wording::as_in_lua(&error, source).unwrap_or(error)
        }
        other => other.to_string(),
    })
}

/// Rewrites what Luau would read differently, and keeps the line numbers. Also says whether to optimise.
fn translate(source: &[u8], guards: &BTreeMap<usize, String>) -> (Vec<u8>, bool) {
    let mut may_optimise = source.len() <= MOST_OPTIMISED_SOURCE_BYTES;
    let (mut out, declarations) = (PROLOGUE.to_vec(), implicit_arg::declarations(source));
    let mut is_interpolated = false;
    for (nth, token) in tokens(source).enumerate() {
        out.extend(guards.get(&nth).into_iter().flat_map(|guard| guard.bytes()));
        match token {
            [b'"' | b'\'', ..] => translate_string(token, &mut out),
            [b'[', ..] if token.contains(&0) => translate_long_string(token, &mut out),
            // A comment that begins with `!` would set options of the compiler.
            [b'-', b'-', ..] => {
                out.extend(token.iter().map(|&byte| if matches!(byte, 0 | b'!') { b' ' } else { byte }))
            }
            [b'0', b'x' | b'X', ..] if !is_interpolated => translate_hexadecimal(token, &mut out),
            b"`" => {
                is_interpolated = !is_interpolated;
                out.push(b'`');
            }
            [0] => out.push(REFUSED),
            _ => out.extend_from_slice(token),
        }
        if let Some(declaration) = declarations.get(&nth) {
            out.extend_from_slice(declaration.as_bytes());
        }
        may_optimise &= match token[0] {
            b'"' | b'\'' | b'[' => token.len() <= MOST_OPTIMISED_STRING_BYTES,
            // It begins an interpolated string of Luau, whose length is not known here.
            b'`' => false,
            _ => true,
        };
    }
    (out, may_optimise)
}

/// In Lua 5.1 `\x`, `\u` and `\z` are plain letters.
fn translate_string(mut rest: &[u8], out: &mut Vec<u8>) {
    while !rest.is_empty() {
        let (text, used): (&[u8], _) = match rest {
            [b'\\', b'x' | b'u' | b'z' | 0, ..] => (b"", 1),
            [b'\\', _, ..] => (&rest[..2], 2),
            [0, ..] => (b"\\000", 1),
            _ => (&rest[..1], 1),
        };
        out.extend_from_slice(text);
        rest = &rest[used..];
    }
}

/// Makes a quoted string of it, because only that can hold a NUL.
fn translate_long_string(token: &[u8], out: &mut Vec<u8>) {
    let Some((_, Some(inside))) = long_bracket(token) else { return out.push(REFUSED) };
    let mut rest = inside;
    out.push(b'"');
    loop {
        let (byte, used) = match *rest {
            [] => break,
            [b'\r', b'\n', ..] | [b'\n', b'\r', ..] => (b'\n', 2),
            [b'\r', ..] => (b'\n', 1),
            [byte, ..] => (byte, 1),
        };
        // A line end right behind the bracket is no part of the string.
        if byte != b'\n' || rest.len() < inside.len() {
            out.extend([b'\\', b'0' + byte / 100, b'0' + byte / 10 % 10, b'0' + byte % 10]);
        }
        if byte == b'\n' {
            out.extend_from_slice(b"\\z\n");
        }
        rest = &rest[used..];
    }
    out.push(b'"');
}

/// Luau knows no exponent in a hexadecimal literal.
fn translate_hexadecimal(token: &[u8], out: &mut Vec<u8>) {
    let has_exponent = memchr::memchr2(b'p', b'P', token).is_some();
    match numbers::hexadecimal(token).filter(|(_, length)| has_exponent && *length == token.len()) {
        Some((f64::INFINITY, _)) => out.extend_from_slice(b"1e999 "),
        Some((number, _)) => out.extend_from_slice(format!("{number:e} ").as_bytes()),
        None => out.extend_from_slice(token),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_optimiser_gets_no_source_on_which_it_may_be_quadratic() {
        let long = "a".repeat(MOST_OPTIMISED_STRING_BYTES);
        for (source, may_optimise) in [
            (format!("--[[`{long}]] return '`'"), true),
            (format!("return '{long}'"), false),
            (format!("return [[{long}]]"), false),
            ("return `a`".to_owned(), false),
            (" ".repeat(MOST_OPTIMISED_SOURCE_BYTES + 1), false),
        ] {
            assert_eq!(translate(source.as_bytes(), &BTreeMap::new()).1, may_optimise, "{source:.20}");
        }
    }
}

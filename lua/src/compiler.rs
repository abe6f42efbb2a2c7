//! Turns Lua 5.1 source into a Luau function. The only bytecode that is ever loaded comes from here.
//!
//! The compiler is outside the budgets for time and memory, so the length of a source is limited. Its optimiser
//! hashes or copies a constant string at each use, which is quadratic. So it is off for long sources and long strings.

use memchr::memmem;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Error, Function, Lua, Table};

use crate::wording;

/// The longest source of a script, of a library, and for `loadstring`.
pub const MOST_SOURCE_BYTES: usize = 256 << 10;
const MOST_OPTIMISED_SOURCE_BYTES: usize = 64 << 10;
const MOST_OPTIMISED_STRING_BYTES: usize = 4 << 10;

/// Luau binds globals when it loads a chunk, and calls its built-in functions without a look at the globals. These
/// names must be looked up: the first two change, and the sandbox lacks the others.
const LOOKED_UP: [&str; 8] = ["KEYS", "ARGV", "bit32", "buffer", "integer", "rawlen", "typeof", "vector"];
/// In a coroutine Luau goes straight to its own `pcall` and `xpcall`, unless the source assigns to these names.
const PROLOGUE: &[u8] = b"if false then pcall, xpcall = nil end ";

pub(crate) fn check_length(source: &[u8]) -> Result<(), String> {
    if source.len() > MOST_SOURCE_BYTES {
        return Err(format!("the source has {} bytes, and the limit is {MOST_SOURCE_BYTES}", source.len()));
    }
    Ok(())
}

/// Errors of the source begin with `name` and a line number.
pub(crate) fn compile(lua: &Lua, name: &str, source: &[u8], globals: Table) -> Result<Function, String> {
    check_length(source)?;
    let (translated, may_optimise) = translate(source);
    let compiler = Compiler::new()
        .set_optimization_level(may_optimise.into())
        .set_mutable_globals(LOOKED_UP)
        .set_disabled_builtins(["math.log", "tostring"]);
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
fn translate(mut rest: &[u8]) -> (Vec<u8>, bool) {
    let mut may_optimise = rest.len() <= MOST_OPTIMISED_SOURCE_BYTES;
    let mut out = PROLOGUE.to_vec();
    loop {
        let used = match rest {
            [] => return (out, may_optimise),
            [b'"' | b'\'', ..] => translate_string(rest, &mut out),
            [b'-', b'-', comment @ ..] => {
                let line = || memchr::memchr2(b'\n', b'\r', comment).unwrap_or(comment.len());
                let length = 2 + long_bracket(comment).unwrap_or_else(line);
                // A comment that begins with `!` would set options of the compiler.
                out.extend(rest[..length].iter().map(|&byte| if matches!(byte, 0 | b'!') { b' ' } else { byte }));
                length
            }
            // Luau takes a NUL for the end of the source, and would run the part before it. It refuses this byte.
            [0, ..] => {
                out.push(1);
                1
            }
            _ => {
                let length = long_bracket(rest).unwrap_or(1);
                out.extend_from_slice(&rest[..length]);
                length
            }
        };
        may_optimise &= match rest[0] {
            b'"' | b'\'' | b'[' => used <= MOST_OPTIMISED_STRING_BYTES,
            // It begins an interpolated string of Luau, whose length is not known here.
            b'`' => false,
            _ => true,
        };
        rest = &rest[used..];
    }
}

/// Translates the quoted string at the start, and returns its length. In Lua 5.1 `\x`, `\u` and `\z` are plain letters.
fn translate_string(source: &[u8], out: &mut Vec<u8>) -> usize {
    let quote = source[0];
    out.push(quote);
    let mut at = 1;
    loop {
        let (text, used): (&[u8], _) = match source[at..] {
            [] => return at,
            [b'\\', b'x' | b'u' | b'z' | 0, ..] => (b"", 1),
            [b'\\', _, ..] => (&source[at..at + 2], 2),
            [0, ..] => (b"\\000", 1),
            _ => (&source[at..=at], 1),
        };
        out.extend_from_slice(text);
        at += used;
        if text == [quote] {
            return at;
        }
    }
}

/// The length of the `[==[ … ]==]` at the start. One that is not closed reaches to the end.
fn long_bracket(source: &[u8]) -> Option<usize> {
    let level = source.strip_prefix(b"[")?.iter().take_while(|&&byte| byte == b'=').count();
    let inside = source[1 + level..].strip_prefix(b"[")?;
    let close = [b"]", &source[1..1 + level], b"]"].concat();
    Some(memmem::find(inside, &close).map_or(source.len(), |at| at + 2 * close.len()))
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
            assert_eq!(translate(source.as_bytes()).1, may_optimise, "{source:.20}");
        }
    }
}

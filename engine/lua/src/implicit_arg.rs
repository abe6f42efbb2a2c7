//! Finds the functions that need Lua 5.1's implicit `arg`, which Luau lacks.
//!
//! In Lua 5.1 a function with the parameter `...` has a local `arg`, which hides its parameters and outer variables of
//! that name. It is a table of those arguments, with their number in `n`; but it is `nil` if the function also uses
//! `...`. Only a function that names `arg` pays for it here.
//!
//! This file follows blocks in one pass over the tokens. It checks no syntax.

use std::collections::BTreeMap;

use memchr::memmem;

use crate::tokens::code_tokens;

/// `sandbox.lua` has this global. A script may hide `select`, and the body of a library lacks it.
const AS_TABLE: &str = " local arg = __pack_implicit_arg(...); ";
const AS_NIL: &str = " local arg; ";

/// A function with the parameter `...`.
struct VariadicFunction {
    /// The number of the token that closes its parameters.
    head_end: usize,
    names_arg: bool,
    uses_dots: bool,
}

/// The statements to insert, each by the number of the token before it.
pub(crate) fn declarations(source: &[u8]) -> BTreeMap<usize, &'static str> {
    let functions = memmem::find(source, b"...").and_then(|_| variadic_functions(source)).unwrap_or_default();
    let in_need = functions.into_iter().filter(|function| function.names_arg);
    in_need.map(|function| (function.head_end, if function.uses_dots { AS_NIL } else { AS_TABLE })).collect()
}

/// `None` if the source is broken, or has syntax of Luau that this file would misread.
fn variadic_functions(source: &[u8]) -> Option<Vec<VariadicFunction>> {
    let mut code = code_tokens(source).peekable();
    let (mut functions, mut last) = (Vec::<VariadicFunction>::new(), &b";"[..]);
    // The index of the innermost variadic function, for this block and for those around it.
    let (mut innermost, mut outer) = (None::<usize>, Vec::new());
    while let Some((_, token)) = code.next() {
        match (token, innermost.map(|index| &mut functions[index])) {
            (b"arg", Some(function)) => function.names_arg |= !matches!(last, b"." | b":"),
            (b"...", Some(function)) => function.uses_dots = true,
            (b"do" | b"then", _) => outer.push(innermost),
            (b"end" | b"elseif", _) => innermost = outer.pop()?,
            (b"function", around) => {
                if let Some(function) = around {
                    function.names_arg |= code.peek()?.1 == b"arg";
                }
                code.find(|(_, next)| *next == b"(")?;
                let (head_end, is_variadic) = parameters(&mut code)?;
                code.peek().filter(|(_, next)| *next != b":")?;
                outer.push(innermost);
                if is_variadic {
                    innermost = Some(functions.len());
                    functions.push(VariadicFunction { head_end, names_arg: false, uses_dots: false });
                }
            }
            (b"`", _) => return None,
            _ => {}
        }
        last = token;
    }
    Some(functions)
}

/// Reads a function's parameters. Returns the number of their closing bracket, and whether `...` is among them.
fn parameters<'a>(code: &mut impl Iterator<Item = (usize, &'a [u8])>) -> Option<(usize, bool)> {
    let mut is_variadic = false;
    loop {
        match code.next()? {
            (nth, b")") => return Some((nth, is_variadic)),
            (_, b"...") => is_variadic = true,
            (_, b":") => return None,
            _ => {}
        }
    }
}

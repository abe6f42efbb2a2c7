//! Finds the functions that need Lua 5.1's implicit `arg`, which Luau lacks.
//!
//! In Lua 5.1 a function with the parameter `...` has a local `arg`. It is a table of those arguments, with their
//! number in `n`; but it is `nil` if the function also uses `...`. Only a function that names `arg` pays for it here.
//!
//! Unlike in Lua 5.1, it never hides an `arg` that the script has declared: stored scripts may read that one.
//! So this file follows blocks and declarations, in one pass over the tokens. It checks no syntax.

use std::collections::BTreeMap;

use memchr::memmem;

use crate::tokens::{is_of_word, tokens};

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

/// What happens when the expressions of the present statement end.
#[derive(Clone, Copy, PartialEq)]
enum StatementEffect {
    DeclaresArg,
    DeclaresArgInLoop,
    /// The condition behind `until` sees the locals of its loop.
    ClosesBlock,
}

#[derive(Clone, Copy, Default)]
struct SourceBlock {
    sees_declared_arg: bool,
    /// The index of the innermost variadic function around it, unless that function sees a declared `arg`.
    variadic: Option<usize>,
    pending: Option<StatementEffect>,
}

#[derive(Default)]
struct ArgScopes {
    block: SourceBlock,
    outer: Vec<SourceBlock>,
    functions: Vec<VariadicFunction>,
}

/// The statements to insert, each by the number of the token before it.
pub(crate) fn declarations(source: &[u8]) -> BTreeMap<usize, &'static str> {
    let functions = memmem::find(source, b"...").and_then(|_| variadic_functions(source)).unwrap_or_default();
    let in_need = functions.into_iter().filter(|function| function.names_arg);
    in_need.map(|function| (function.head_end, if function.uses_dots { AS_NIL } else { AS_TABLE })).collect()
}

/// `None` if the source is broken, or has syntax of Luau in which a declaration could be missed.
fn variadic_functions(source: &[u8]) -> Option<Vec<VariadicFunction>> {
    let is_code = |token: &[u8]| !matches!(token, [b' ' | b'\t'..=b'\r'] | [b'-', b'-', ..]);
    let mut code = tokens(source).enumerate().filter(|(_, token)| is_code(token)).peekable();
    let (mut scopes, mut last) = (ArgScopes::default(), &b";"[..]);
    while let Some((_, mut token)) = code.next() {
        let effect = scopes.block.pending.take_if(|effect| match effect {
            StatementEffect::DeclaresArgInLoop => token == b"do",
            _ => begins_statement(last, token),
        });
        match effect {
            Some(StatementEffect::DeclaresArg) => scopes.block.sees_declared_arg = true,
            Some(StatementEffect::ClosesBlock) => scopes.close()?,
            _ => {}
        }
        let variadic = scopes.block.variadic.map(|index| &mut scopes.functions[index]);
        match (token, variadic) {
            (b"arg", Some(function)) => function.names_arg |= !matches!(last, b"." | b":"),
            (b"...", Some(function)) => function.uses_dots = true,
            (b"do" | b"then" | b"repeat", _) => scopes.open(effect == Some(StatementEffect::DeclaresArgInLoop)),
            (b"end" | b"elseif", _) => scopes.close()?,
            (b"else", _) => {
                scopes.close()?;
                scopes.open(false);
            }
            (b"until", _) => scopes.block.pending = Some(StatementEffect::ClosesBlock),
            (b"local" | b"for", _) if code.peek()?.1 != b"function" => {
                let effect =
                    if token == b"for" { StatementEffect::DeclaresArgInLoop } else { StatementEffect::DeclaresArg };
                loop {
                    token = code.next()?.1;
                    scopes.block.pending = scopes.block.pending.or((token == b"arg").then_some(effect));
                    match code.next_if(|(_, next)| matches!(*next, b"," | b":")) {
                        Some((_, b",")) => {}
                        Some(_) => return None,
                        None => break,
                    }
                }
                if effect == StatementEffect::DeclaresArg && code.peek().is_none_or(|(_, next)| *next != b"=") {
                    scopes.block.sees_declared_arg |= scopes.block.pending.take().is_some();
                }
            }
            (b"function", variadic) => {
                match (code.peek()?.1, last, variadic) {
                    (b"arg", b"local", _) => scopes.block.sees_declared_arg = true,
                    (b"arg", _, Some(function)) => function.names_arg = true,
                    _ => {}
                }
                code.find(|(_, next)| *next == b"(")?;
                scopes.open_function(&mut code)?;
                code.peek().filter(|(_, next)| *next != b":")?;
            }
            (b"`", _) => return None,
            _ => {}
        }
        last = token;
    }
    Some(scopes.functions)
}

/// Within an expression, the only words that follow a value are `and` and `or`.
fn begins_statement(last: &[u8], token: &[u8]) -> bool {
    let follows_value = match last {
        b"and" | b"or" | b"not" | b"until" => false,
        b"..." | [.., b')' | b']' | b'}' | b'"' | b'\''] => true,
        _ => is_of_word(&last[0]),
    };
    token == b";" || follows_value && is_of_word(&token[0]) && !matches!(token, b"and" | b"or")
}

impl ArgScopes {
    fn open(&mut self, declares_arg: bool) {
        self.outer.push(self.block);
        self.block.sees_declared_arg |= declares_arg;
        self.block.pending = None;
    }

    fn close(&mut self) -> Option<()> {
        self.block = self.outer.pop()?;
        Some(())
    }

    /// Reads the parameters and their closing bracket.
    fn open_function<'a>(&mut self, code: &mut impl Iterator<Item = (usize, &'a [u8])>) -> Option<()> {
        self.open(false);
        let mut is_variadic = false;
        let head_end = loop {
            match code.next()? {
                (nth, b")") => break nth,
                (_, b"arg") => self.block.sees_declared_arg = true,
                (_, b"...") => is_variadic = true,
                (_, b":") => return None,
                _ => {}
            }
        };
        if is_variadic {
            self.block.variadic = (!self.block.sees_declared_arg).then_some(self.functions.len());
            self.functions.push(VariadicFunction { head_end, names_arg: false, uses_dots: false });
        }
        Some(())
    }
}

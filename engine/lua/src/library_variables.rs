//! Finds the statements by which a function would count or collect in a variable of its library.
//!
//! Each core has its own copy of those variables, so a counter would give the same number twice. Caches and scratch
//! variables do no harm. So only a statement that builds on the old value gets a guard: `n = n + 1`, `t[#t + 1] = x`
//! and `table.insert(t, x)`. The guard raises an error unless the same call has set the variable, or it is blank.
//!
//! This file follows scopes in one pass over the tokens. It checks no syntax, and sees no change through another name.
//! Not here: the guards themselves (`sandbox.lua`).

use std::collections::{BTreeMap, BTreeSet};

use crate::tokens::{code_tokens, is_of_word};

/// An assignment with more targets, or with a longer one, is not looked at.
const MOST_TARGETS: usize = 8;
const MOST_TARGET_TOKENS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum NestingKind {
    Block,
    Function,
    Bracket,
}

/// What a statement does with a variable of the library, or with a field of one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VariableChange {
    Sets,
    /// It counts, or appends.
    Extends,
}

#[derive(Default)]
struct OpenScopes<'a> {
    /// Each with the names that it declares; the library's own block is not among them.
    nestings: Vec<(NestingKind, Vec<&'a [u8]>)>,
    functions: usize,
    /// For each declaration of a name, the innermost last: whether it stands outside all functions.
    names: BTreeMap<&'a [u8], Vec<bool>>,
}

impl<'a> OpenScopes<'a> {
    fn open(&mut self, kind: NestingKind) {
        self.functions += usize::from(kind == NestingKind::Function);
        self.nestings.push((kind, Vec::new()));
    }

    /// `None` if the innermost nesting is of the other sort.
    fn close(&mut self, is_bracket: bool) -> Option<()> {
        let (kind, names) = self.nestings.pop_if(|(kind, _)| (*kind == NestingKind::Bracket) == is_bracket)?;
        self.functions -= usize::from(kind == NestingKind::Function);
        names.into_iter().for_each(|name| _ = self.names.get_mut(name).and_then(Vec::pop));
        Some(())
    }

    fn declare(&mut self, names: &[&'a [u8]]) {
        for name in names.iter().step_by(2) {
            self.names.entry(name).or_default().push(self.functions == 0);
            self.nestings.last_mut().into_iter().for_each(|(_, names)| names.push(name));
        }
    }

    fn is_of_library(&self, name: &[u8]) -> bool {
        self.names.get(name).and_then(|all| all.last()) == Some(&true)
    }

    fn is_in_bracket(&self) -> bool {
        self.nestings.last().is_some_and(|(kind, _)| *kind == NestingKind::Bracket)
    }
}

/// The statements to insert, each by the number of the token behind it.
pub(crate) fn guards(source: &[u8]) -> BTreeMap<usize, String> {
    let (numbers, code): (Vec<usize>, Vec<&[u8]>) = code_tokens(source).unzip();
    let changes = changes(&code).unwrap_or_default();
    let guarded = changes.iter().filter(|(_, change, _)| *change != VariableChange::Sets);
    let guarded = BTreeSet::from_iter(guarded.map(|(.., target)| target[0]));
    let mut statements = BTreeMap::<usize, String>::new();
    for (at, change, target) in changes.iter().filter(|(.., target)| guarded.contains(target[0])) {
        let name = name_of(target);
        statements.entry(numbers[*at]).or_default().push_str(&match change {
            VariableChange::Sets => format!(" __set_library_variable('{name}') "),
            VariableChange::Extends => format!(" __extend_library_variable('{name}', {}) ", value_of(target)),
        });
    }
    statements
}

/// An expression for the present value of a target. It is `true` if reading that might have an effect.
fn value_of(target: &[&[u8]]) -> String {
    let is_plain = |byte: &u8| is_of_word(byte) || b"[].#+-'\"".contains(byte);
    let calls = |pair: &[&[u8]]| may_end_statement(pair[0]) && matches!(pair[1], [b'"' | b'\'', ..] | [b'[', _, ..]);
    // The sign of an exponent is a token of its own.
    let may_be_cut = |token: &&[u8]| token[0].is_ascii_digit() && !token.iter().all(u8::is_ascii_digit);
    let is_readable = target.iter().copied().flatten().all(is_plain)
        && !target.iter().any(may_be_cut)
        && !target.windows(2).any(calls);
    if is_readable { String::from_utf8_lossy(&target.join(&b' ')).into_owned() } else { "true".to_owned() }
}

/// Each change with the index of its statement, and its target.
type VariableChanges<'c, 'a> = Vec<(usize, VariableChange, &'c [&'a [u8]])>;

/// `None` if the source is broken, or has syntax of Luau that this file would misread.
fn changes<'c, 'a>(code: &'c [&'a [u8]]) -> Option<VariableChanges<'c, 'a>> {
    let (mut scopes, mut found, mut loop_names, mut at) = (OpenScopes::default(), Vec::new(), &code[..0], 0);
    while let Some(token) = code.get(at) {
        let rest = &code[at + 1..];
        match *token {
            b"local" if *rest.first()? == b"function" => scopes.declare(rest.get(1..2)?),
            b"local" => scopes.declare(names_at(rest)),
            b"for" => loop_names = names_at(rest),
            b"function" => {
                let parameters = 1 + rest.iter().position(|token| *token == b"(")?;
                let len = rest[parameters..].iter().position(|token| *token == b")")?;
                scopes.open(NestingKind::Function);
                scopes.declare(&rest[parameters..parameters + len]);
                at += parameters + len + 1;
            }
            b"do" | b"then" | b"repeat" if scopes.is_in_bracket() => return None,
            b"do" | b"then" | b"repeat" => {
                scopes.open(NestingKind::Block);
                scopes.declare(std::mem::take(&mut loop_names));
            }
            b"else" => scopes.close(false).map(|()| scopes.open(NestingKind::Block))?,
            b"end" | b"elseif" | b"until" => scopes.close(false)?,
            b"(" | b"[" | b"{" => scopes.open(NestingKind::Bracket),
            b")" | b"]" | b"}" => scopes.close(true)?,
            b"`" => return None,
            _ if scopes.functions > 0 && !scopes.is_in_bracket() && may_end_statement(code[at - 1]) => {
                let changes = changes_at(&code[at..]).into_iter().filter(|(_, target)| scopes.is_of_library(target[0]));
                found.extend(changes.map(|(change, target)| (at, change, target)));
            }
            _ => {}
        }
        at += 1;
    }
    scopes.nestings.is_empty().then_some(found)
}

/// The names at the start, with the commas between them.
fn names_at<'c, 'a>(code: &'c [&'a [u8]]) -> &'c [&'a [u8]] {
    let commas = code.iter().skip(1).step_by(2).take_while(|token| **token == b",").count();
    &code[..code.len().min(2 * commas + 1)]
}

fn is_word(token: &[u8]) -> bool {
    is_of_word(&token[0])
}

/// Whether a name behind this token begins a statement.
fn may_end_statement(token: &[u8]) -> bool {
    match token {
        b"and" | b"or" | b"not" | b"local" | b"for" | b"in" | b"if" | b"elseif" | b"while" | b"until" | b"return" => {
            false
        }
        b")" | b"]" | b"}" | b";" | b"..." | [b'"' | b'\'', ..] | [b'[', _, ..] => true,
        _ => is_word(token),
    }
}

/// The variable at the start with its fields, such as `a.b[c]`.
fn target_at<'c, 'a>(code: &'c [&'a [u8]]) -> Option<&'c [&'a [u8]]> {
    code.first().filter(|name| is_word(name))?;
    let mut depth = 0;
    for (at, token) in code.iter().enumerate().take(MOST_TARGET_TOKENS).skip(1) {
        match *token {
            b"[" => depth += 1,
            b"]" if depth > 0 => depth -= 1,
            _ if depth > 0 || *token == b"." || code[at - 1] == b"." && is_word(token) => {}
            _ => return Some(&code[..at]),
        }
    }
    None
}

/// A target without its indexes, such as `a.b[]`.
fn name_of(target: &[&[u8]]) -> String {
    let mut depth = 0;
    let shown = target.iter().filter(|token| {
        depth -= usize::from(**token == b"]");
        let is_shown = depth == 0;
        depth += usize::from(**token == b"[");
        is_shown
    });
    shown.map(|token| String::from_utf8_lossy(token)).collect()
}

/// What the statement at the start changes, if it is an assignment or a `table.insert`.
fn changes_at<'c, 'a>(mut code: &'c [&'a [u8]]) -> Vec<(VariableChange, &'c [&'a [u8]])> {
    if let [b"table", b".", b"insert", b"(", arguments @ ..] = code {
        let list = target_at(arguments).filter(|list| arguments[list.len()] == b",");
        return Vec::from_iter(list.map(|list| (VariableChange::Extends, list)));
    }
    let mut targets = Vec::new();
    while let Some(target) = target_at(code).filter(|_| targets.len() < MOST_TARGETS) {
        targets.push(target);
        match &code[target.len()..] {
            [b",", rest @ ..] => code = rest,
            [operator, b"=", ..] if is_arithmetic(operator) => return vec![(VariableChange::Extends, target)],
            [b"=", values @ ..] => {
                let values = expression_at(values);
                return targets.into_iter().filter_map(|target| assignment(target, values)).collect();
            }
            _ => break,
        }
    }
    Vec::new()
}

/// What an assignment does to one of its targets. `None` for `x = x or …`, which keeps the old value if there is one.
fn assignment<'c, 'a>(target: &'c [&'a [u8]], values: &[&[u8]]) -> Option<(VariableChange, &'c [&'a [u8]])> {
    if let [around @ .., b"+", b"1", b"]"] = target
        && let (list, [b"[", b"#", again @ ..]) = around.split_at(around.len().saturating_sub(2) / 2)
        && list == again
    {
        return Some((VariableChange::Extends, list));
    }
    let is_old_value = |at: usize| values[at..].starts_with(target) && !matches!(values[..at], [.., b"." | b":"]);
    if matches!(values.strip_prefix(target), Some([b"or", ..])) {
        return None;
    }
    let counts = (0..values.len()).any(is_old_value) && values.iter().any(|token| is_arithmetic(token));
    Some((if counts { VariableChange::Extends } else { VariableChange::Sets }, target))
}

fn is_arithmetic(token: &[u8]) -> bool {
    matches!(token, b"+" | b"-" | b"*" | b"/" | b"%" | b"^" | b".." | b"not")
}

/// The expressions at the start, up to the first function in them.
fn expression_at<'c, 'a>(code: &'c [&'a [u8]]) -> &'c [&'a [u8]] {
    let mut depth = 0;
    let is_behind = |(at, token): (usize, &&[u8])| {
        depth += i32::from(matches!(*token, b"(" | b"[" | b"{")) - i32::from(matches!(*token, b")" | b"]" | b"}"));
        let begins_statement = is_word(token) && !matches!(*token, b"and" | b"or") && at > 0;
        *token == b"function" || depth < 0 || depth == 0 && begins_statement && may_end_statement(code[at - 1])
    };
    &code[..code.iter().enumerate().position(is_behind).unwrap_or(code.len())]
}

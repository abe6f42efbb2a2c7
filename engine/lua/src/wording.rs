//! Says the most common errors of the language in the words of Lua 5.1.
//!
//! Lua 5.1 names the variable or the token at fault, where Luau gives only the line. So the name is read from that line
//! of the source. If the line leaves a doubt, Luau's text stays.

use bstr::ByteSlice;

const KEYWORDS: &str = "and break do else elseif end false for function if in local nil not or repeat return then true \
                        until while";

/// `error` begins with its place in `source`, as in `user_script:3: `. `None` if Luau's text stays.
pub(crate) fn as_in_lua(error: &str, source: &[u8]) -> Option<String> {
    let (place, message) = error.split_once(": ")?;
    let number: usize = place.rsplit_once(':')?.1.parse().ok()?;
    let line = || source.lines().nth(number.checked_sub(1)?)?.to_str().ok();
    let words: Vec<&str> = message.splitn(6, ' ').collect();
    let message = match words[..] {
        ["attempt", "to", "compare", left, _, right] if left == right => {
            format!("attempt to compare two {left} values")
        }
        ["attempt", "to", "compare", left, _, right] => format!("attempt to compare {left} with {right}"),
        ["attempt", "to", "index", kind, "with", key] => {
            let variable = indexed(line()?, key.strip_prefix('\'')?.strip_suffix('\'')?)?;
            format!("attempt to index {variable} (a {kind} value)")
        }
        ["Incomplete", "statement:", ..] => format!("'=' expected near '{}'", behind_a_name(line()?)?),
        _ => return None,
    };
    Some(format!("{place}: {message}"))
}

fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// What stands before the line's only `.key` or `:key`. A plain name is a local, because a global cannot be set.
fn indexed(line: &str, key: &str) -> Option<String> {
    let is_access = |before: &str| before.ends_with(['.', ':']) && !before.ends_with("..");
    let uses = line.match_indices(key).filter(|(at, _)| !line[at + key.len()..].starts_with(is_of_name));
    let mut accesses = uses.map(|(at, _)| &line[..at]).filter(|before| is_access(before));
    let (Some(before), None) = (accesses.next(), accesses.next()) else { return None };
    let before = &before[..before.len() - 1];
    let (owner, name) = before.split_at(before.trim_end_matches(is_of_name).len());
    (!name.is_empty()).then(|| format!("{} '{name}'", if is_access(owner) { "field" } else { "local" }))
}

/// The second word of a line that begins with a name and a word, as one with a misspelt keyword does.
fn behind_a_name(line: &str) -> Option<&str> {
    let mut words = line.split_ascii_whitespace();
    words.next().filter(|name| name.chars().all(is_of_name) && !KEYWORDS.split(' ').any(|keyword| keyword == *name))?;
    words.next()?.split(|letter| !is_of_name(letter)).next().filter(|word| !word.is_empty())
}

//! How much memory users take at most, judged by the text of their rules: so it is known before a pattern is compiled.
//!
//! The figures follow the layout of [`gridkv_engine::command::rights`] and [`gridkv_engine::command::glob`], with room
//! for vectors that have doubled.

/// A user or a selector without rules.
const EMPTY: usize = 512;
const PER_PASSWORD: usize = 64;
/// Passwords that every user has room for, so that one can always be replaced.
const FIRST_PASSWORDS: usize = 4;
/// A rule about commands or channels, and one about keys, besides their text.
const PER_NAME: usize = 128;
const PER_PATTERN: usize = 352;
/// The part of a pattern behind a `*`.
const PER_STAR: usize = 48;
/// A pattern with `?` or `[` has a table for each 64 of its bytes.
const PER_TABLE: usize = 2 << 10;

/// A user, without its rights.
pub(super) fn of_user(name: &str, passwords: usize) -> usize {
    EMPTY + 2 * name.len() + passwords.max(FIRST_PASSWORDS) * PER_PASSWORD
}

/// The rights that these rules add. An element may have several rules, with spaces between them.
pub(super) fn of_rules(rules: &[&[u8]]) -> usize {
    let of_rights = rules.iter().filter(|rule| !rule.starts_with(b">") && !rule.starts_with(b"<"));
    of_rights.flat_map(|rule| rule.split(u8::is_ascii_whitespace)).map(of_word).sum()
}

fn of_word(word: &[u8]) -> usize {
    let (selector, rule) = word.strip_prefix(b"(").map_or((0, word), |rule| (EMPTY, rule));
    let of_rule = match rule.first() {
        Some(b'~' | b'%') => of_pattern(rule),
        Some(b'+' | b'-' | b'&') => PER_NAME + 2 * rule.len(),
        // `db=1,2`: a number of four bytes for each two.
        Some(b'd' | b'D') => PER_NAME + 4 * rule.len(),
        _ => 0,
    };
    selector + of_rule
}

fn of_pattern(rule: &[u8]) -> usize {
    let stars = rule.iter().filter(|byte| **byte == b'*').count();
    let has_tables = rule.iter().any(|byte| b"?[".contains(byte));
    let tables = if has_tables { rule.len().div_ceil(64).next_power_of_two() } else { 0 };
    PER_PATTERN + 3 * rule.len() + stars * PER_STAR + tables * PER_TABLE
}

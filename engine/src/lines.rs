//! Reads the lines `name = value` of the small text files in a data directory.

/// The value in the first line with that name.
pub(crate) fn value_in<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix('=')).map(str::trim_ascii)
}

/// The same as a number.
pub(crate) fn number_in(text: &str, name: &str) -> Option<u64> {
    value_in(text, name)?.parse().ok()
}

//! Keeps the text of a client, a peer or another server on its line: in logs, `INFO`, errors and on a terminal.
//!
//! Such text could begin a line that looks like one of ours, or steer the terminal that shows it. Characters that can
//! do so are written as Rust escapes them (`\n`, `\u{1b}`); all others stay. The result is for people: a backslash is
//! not escaped, so it cannot be turned back.

use std::fmt::{self, Write};

/// Whether a character ends a line for some reader, controls a terminal, or changes the direction of writing.
pub fn is_steering(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Shows a value on one line.
#[derive(Clone, Copy, Debug)]
pub struct OneLine<T>(pub T);

impl<T: fmt::Display> fmt::Display for OneLine<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(OneLineWriter(f), "{}", self.0)
    }
}

/// Passes on what is written to it, on one line.
#[derive(Debug)]
pub struct OneLineWriter<W>(pub W);

impl<W: Write> Write for OneLineWriter<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut from = 0;
        for (at, c) in text.char_indices().filter(|(_, c)| is_steering(*c)) {
            write!(self.0, "{}{}", &text[from..at], c.escape_default())?;
            from = at + c.len_utf8();
        }
        self.0.write_str(&text[from..])
    }
}

/// The same JSON, with an escape for each such character in its strings. `json` has no blanks between its values.
pub fn json_line(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for c in json.chars() {
        if is_steering(c) {
            write!(line, "\\u{:04x}", u32::from(c)).expect("a String takes everything");
        } else {
            line.push(c);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_steers_is_escaped() {
        for (text, shown) in [
            ("größe 日本 \"a\\b\"", "größe 日本 \"a\\b\""),
            ("a\r\nb\t", r"a\r\nb\t"),
            ("\u{1b}[2J\u{9b}\u{7f}\0", r"\u{1b}[2J\u{9b}\u{7f}\u{0}"),
            ("\u{85}ä\u{2028}\u{202e}", r"\u{85}ä\u{2028}\u{202e}"),
        ] {
            assert_eq!(OneLine(text).to_string(), shown);
        }
        assert_eq!(json_line("{\"ä\":\"\\n\u{85}\u{2029}\"}"), r#"{"ä":"\n\u0085\u2029"}"#);
    }
}

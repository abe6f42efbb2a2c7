//! The one reader of text files that people write: settings, passwords, the secret, users, PEM.
//!
//! ```text
//!   bytes ──▶ `encoding_rs` ──▶ CRLF, CR become LF ──▶ byte order marks go ──▶ TextFile
//! ```
//!
//! # Contract
//!
//! - A file is UTF-8, or UTF-16 with a byte order mark. No encoding is guessed, and no byte is replaced.
//! - Lines have the numbers that an editor shows.
//! - Blanks stay: they may be part of a password.
//! - No error contains any part of the file.

pub mod password;

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The byte order mark in UTF-8.
const MARK: &[u8] = "\u{feff}".as_bytes();
/// The byte with which DOS's `copy` ends a file.
const DOS_END: u8 = 0x1a;

/// What to do about a file in another encoding.
const SAVE_AS_UTF8: &str = "save the file as UTF-8 text; in PowerShell, use `Set-Content -Encoding utf8`";

/// Why a file cannot be read as text. The caller adds the path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
#[non_exhaustive]
pub struct TextError {
    /// What is wrong, and in which line.
    pub problem: String,
    /// How to correct it.
    pub hint: &'static str,
}

impl TextError {
    /// The error for the line that follows the text `before`.
    fn behind(before: &[u8], problem: &str) -> TextError {
        let line = lines(&[before, b"."].concat()).count();
        TextError { problem: format!("line {line} {problem}"), hint: SAVE_AS_UTF8 }
    }
}

/// Reads a file of at most `most` bytes. It may be a pipe.
///
/// # Errors
/// The system's, or the file is longer.
pub fn read_bytes(path: &Path, most: u64) -> Result<Vec<u8>, TextError> {
    let mut bytes = Vec::new();
    let (problem, hint) = match File::open(path).and_then(|file| file.take(most + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 <= most => return Ok(bytes),
        Ok(_) => (format!("it is longer than {most} bytes"), "check that this is the file that you mean"),
        Err(error) if path.is_dir() => (
            format!("it cannot be read: {error}"),
            "name a file; Docker makes a directory when the file to mount does not exist",
        ),
        Err(error) => (format!("it cannot be read: {error}"), "name a file that this user can read"),
    };
    Err(TextError { problem, hint })
}

/// The content of a text file. Each line ends with LF, and none begins with a byte order mark.
#[derive(Clone, PartialEq, Eq)]
pub struct TextFile(String);

impl TextFile {
    /// Reads a file of at most `most` bytes.
    ///
    /// # Errors
    /// As [`read_bytes`] and [`TextFile::decode`].
    pub fn read(path: &Path, most: u64) -> Result<TextFile, TextError> {
        TextFile::decode(&read_bytes(path, most)?)
    }

    /// Reads the bytes of a file.
    ///
    /// # Errors
    /// The file is binary, has another encoding, or is cut within a character.
    pub fn decode(bytes: &[u8]) -> Result<TextFile, TextError> {
        // A byte order mark overrides UTF-8. That of UTF-32 LE passes for the mark of UTF-16 LE and a zero.
        let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
        refuse_zeros(text.as_bytes())?;
        if is_malformed {
            let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
            let problem = format!("is not {}: it has another encoding, or is cut short", encoding.name());
            return Err(TextError::behind(before.as_bytes(), &problem));
        }
        let plain = lines(text.as_bytes()).flat_map(|(_, line)| [line, b"\n"]).flatten().copied().collect();
        Ok(TextFile(String::from_utf8(plain).expect("lines are cut between characters")))
    }

    /// The lines without their ends, each with its number from 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.0.lines())
    }

    /// The whole text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Whether a file names its encoding by a byte order mark.
pub fn is_marked(bytes: &[u8]) -> bool {
    encoding_rs::Encoding::for_bom(bytes).is_some()
}

/// Refuses a file with zero bytes. UTF-32, and UTF-16 without a mark, could otherwise pass for other text.
///
/// # Errors
/// The line of the first one.
pub fn refuse_zeros(bytes: &[u8]) -> Result<(), TextError> {
    const PROBLEM: &str = "has zero bytes: the file is binary, UTF-32, or UTF-16 without a byte order mark";
    memchr::memchr(0, bytes).map_or(Ok(()), |at| Err(TextError::behind(&bytes[..at], PROBLEM)))
}

/// The lines without their ends and without byte order marks, each with its number from 1.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut rest = bytes.strip_suffix(&[DOS_END]).unwrap_or(bytes);
    (1..).zip(std::iter::from_fn(move || {
        // Files that were joined have a mark each.
        while let Some(after) = rest.strip_prefix(MARK) {
            rest = after;
        }
        if rest.is_empty() {
            return None;
        }
        let (line, end) = rest.split_at(memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len()));
        // A file that was converted twice has CR CR LF.
        rest = match end {
            [b'\r', b'\r', b'\n', after @ ..] | [b'\r', b'\n', after @ ..] | [_, after @ ..] => after,
            [] => end,
        };
        Some(line)
    }))
}

/// Whether a character shows as nothing, or as empty space.
pub fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// A value without the blanks around it, and without a pair of quotes that no shell has removed.
pub fn bare(value: &str) -> &str {
    const QUOTES: [(char, char); 7] =
        [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’'), ('„', '“'), ('”', '”'), ('«', '»')];
    let value = value.trim_matches(is_blank);
    let inner = QUOTES.iter().find_map(|&(open, close)| {
        value.strip_prefix(open)?.strip_suffix(close).filter(|inner| !inner.contains([open, close]))
    });
    inner.map_or(value, |inner| inner.trim_matches(is_blank))
}

/// Names the first thing in `text` that looks like plain text in an editor and is none.
pub fn oddity(text: &[u8]) -> Option<&'static str> {
    let Ok(text) = std::str::from_utf8(text) else {
        return Some("bytes that are not UTF-8 (Latin-1 or Windows-1252, perhaps)");
    };
    text.chars().find_map(|character| match character {
        ' ' | '\t' => None,
        '\n' | '\r' => Some("a line end"),
        '\u{feff}' => Some("a byte order mark"),
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a non-breaking space"),
        '‘'..='‟' | '«' | '»' => Some("a typographic quote"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some("a typographic dash"),
        _ if is_blank(character) || character.is_control() => Some("an invisible character"),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// `text` in UTF-8, UTF-16 LE and BE, UTF-32 LE and BE.
    fn encoded(text: &str, encoding: usize) -> Vec<u8> {
        match encoding {
            0 => text.into(),
            1 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            2 => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            3 => text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect(),
            _ => text.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect(),
        }
    }

    fn problem(bytes: &[u8]) -> String {
        TextFile::decode(bytes).map(drop).unwrap_err().problem
    }

    #[test]
    fn utf_32_and_utf_16_without_a_mark_are_refused() {
        for text in ["sesame", "größe = 1\n", "中文\n"] {
            let marked = format!("\u{feff}{text}");
            for (text, encoding) in [(text, 1), (text, 2), (text, 3), (text, 4), (&marked, 3), (&marked, 4)] {
                let problem = problem(&encoded(text, encoding));
                assert!(problem.contains("UTF-32, or UTF-16 without a byte order mark"), "{encoding}: {problem}");
            }
        }
    }

    #[test]
    fn bytes_of_another_encoding_are_refused_with_their_line() {
        let wide = encoded("\u{feff}first = 1\nsecond = 2\n", 1);
        for (bytes, begin) in [
            (&b"a\r\r\n# Gr\xf6\xdfe\r\nx"[..], "line 2 is not UTF-8"),
            (b"\xef\xbb\xbfa\rb\n\xe2\x82", "line 3 is not UTF-8"),
            (&wide[..25], "line 2 is not UTF-16LE"),
            (b"\xfe\xff\xd8\x3d\0a", "line 1 is not UTF-16BE"),
            (&[b"a\nb\n", &wide[..]].concat(), "line 3 has zero bytes"),
        ] {
            assert!(problem(bytes).starts_with(begin), "{}", problem(bytes));
        }
        assert_eq!(TextFile::decode("\u{fffd}\r\r\nx\x1a".as_bytes()).unwrap().as_str(), "\u{fffd}\nx\n");
    }

    #[test]
    fn what_an_editor_does_not_show_is_named() {
        assert!(oddity(b"Gr\xf6\xdfe").unwrap().contains("Latin-1"));
        assert_eq!(oddity("Größe\t= \"1\"".as_bytes()), None);
        assert_eq!(oddity("a\u{a0}= “1”".as_bytes()), Some("a non-breaking space"));
    }

    #[test]
    fn one_pair_of_quotes_around_a_value_is_no_part_of_it() {
        for (value, expected) in [(" \"4gb\"\r", "4gb"), ("“a b”", "a b"), ("'a','b'", "'a','b'"), ("\"", "\"")] {
            assert_eq!(bare(value), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: 1000,
            ..ProptestConfig::default()
        })]

        #[test]
        fn however_a_file_was_saved_it_has_the_same_lines(
            lines in proptest::collection::vec(("[ -~]{6,20}[äß€中😀\u{a0}]{0,2}[ \t]{0,2}", 0..3usize, any::<bool>()), 1..8),
            encoding in 0..3usize,
            has_last_end: bool,
        ) {
            let mut saved = String::from(if encoding == 0 { "" } else { "\u{feff}" });
            for (at, (line, end, is_marked)) in lines.iter().enumerate() {
                saved += if *is_marked { "\u{feff}" } else { "" };
                saved += line;
                saved += if at + 1 < lines.len() || has_last_end { ["\n", "\r\n", "\r"][*end] } else { "" };
            }
            let clean: String = lines.iter().map(|(line, ..)| format!("{line}\n")).collect();
            prop_assert_eq!(TextFile::decode(&encoded(&saved, encoding)).map(|text| text.0), Ok(clean));
        }

        #[test]
        fn any_bytes_are_lines_or_an_error_with_a_line(
            bytes in proptest::collection::vec(proptest::sample::select(&b"\0\r\na\xff\xfe\xef\xbb\xbf\xd8"[..]), 0..24),
        ) {
            match TextFile::decode(&bytes) {
                Ok(text) => prop_assert!(!text.as_str().contains(['\r', '\0'])),
                Err(error) => prop_assert!(error.problem.starts_with("line ")),
            }
        }
    }
}

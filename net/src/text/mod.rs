//! The one reader of text files that people write: settings, passwords, the secret, users, PEM.
//!
//! ```text
//!   bytes ──▶ UTF-16, UTF-32 become UTF-8 ──▶ CRLF, CR become LF ──▶ byte order marks go ──▶ TextFile
//! ```
//!
//! # Contract
//!
//! - Lines have the numbers that an editor shows.
//! - Bytes that are not UTF-8 stay as they are. Nobody knows their code page, a comment may contain them, and so may a
//!   key pattern. Each format decides where they matter, and [`oddity`] names them.
//! - Blanks stay too: they may be part of a password.
//! - No error contains any part of the file.

pub mod password;

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The byte order mark in UTF-8.
const MARK: &[u8] = "\u{feff}".as_bytes();
/// The byte with which DOS's `copy` ends a file.
const DOS_END: u8 = 0x1a;
/// So many units of UTF-16 in a row that each look like two ASCII characters are no Chinese text.
const FOREIGN_RUN: usize = 8;

/// What to do about a file in another encoding.
pub const SAVE_AS_UTF8: &str = "save the file as UTF-8 text; in PowerShell, use `Set-Content -Encoding utf8`, not `>`";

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
    fn at(line: usize, problem: &str) -> TextError {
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
pub struct TextFile(Vec<u8>);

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
    /// The file is binary, is cut within a character, or has parts in different encodings.
    pub fn decode(bytes: &[u8]) -> Result<TextFile, TextError> {
        let text = match WideEncoding::of(bytes) {
            Some(encoding) => TextFile::from_narrow(encoding.decode(bytes)?.as_bytes()),
            None => TextFile::from_narrow(bytes),
        };
        let binary = text.lines().find(|(_, line)| line.contains(&0)).map(|(number, _)| number);
        match binary {
            None => Ok(text),
            Some(line) => Err(TextError::at(line, "has zero bytes: the file is binary, or a part of it is UTF-16")),
        }
    }

    fn from_narrow(bytes: &[u8]) -> TextFile {
        let mut rest = bytes.strip_suffix(&[DOS_END]).unwrap_or(bytes);
        let mut text = Vec::with_capacity(rest.len() + 1);
        loop {
            // Files that were joined have a mark each.
            while let Some(after) = rest.strip_prefix(MARK) {
                rest = after;
            }
            if rest.is_empty() {
                return TextFile(text);
            }
            let (line, end) = rest.split_at(memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len()));
            text.extend_from_slice(line);
            text.push(b'\n');
            // A file that was converted twice has CR CR LF.
            rest = match end {
                [b'\r', b'\r', b'\n', after @ ..] | [b'\r', b'\n', after @ ..] | [_, after @ ..] => after,
                [] => end,
            };
        }
    }

    /// The lines without their ends, each with its number from 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &[u8])> {
        (1..).zip(self.0.split_inclusive(|&byte| byte == b'\n').map(|line| &line[..line.len() - 1]))
    }

    /// The text, with U+FFFD for bytes that are not UTF-8.
    pub fn lossy(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}

/// UTF-16 or UTF-32.
#[derive(Clone, Copy)]
struct WideEncoding {
    /// Bytes of a unit.
    width: usize,
    is_little_endian: bool,
}

impl WideEncoding {
    /// The encoding, by the mark. Without one, by the first characters: all our formats are mostly ASCII.
    fn of(bytes: &[u8]) -> Option<WideEncoding> {
        let all = [(4, true), (4, false), (2, true), (2, false)];
        let all = all.map(|(width, is_little_endian)| WideEncoding { width, is_little_endian });
        let marked = all.into_iter().find(|encoding| encoding.units(bytes).next() == Some(0xfeff));
        marked.or_else(|| {
            all.into_iter().find(|encoding| {
                let narrow = encoding.units(bytes).filter(|unit| (1..0x100).contains(unit)).count();
                let begins_so = encoding.units(bytes).next().is_some_and(|unit| unit < 0x100);
                let share = if begins_so && encoding.width == 2 { 4 } else { 2 };
                narrow * share > bytes.len() / encoding.width
            })
        })
    }

    fn units(self, bytes: &[u8]) -> impl Iterator<Item = u32> {
        let push = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        bytes.chunks_exact(self.width).map(move |unit| match self.is_little_endian {
            true => unit.iter().rev().fold(0, push),
            false => unit.iter().fold(0, push),
        })
    }

    fn decode(self, bytes: &[u8]) -> Result<String, TextError> {
        let characters: Box<dyn Iterator<Item = Option<char>>> = match self.width {
            2 => Box::new(char::decode_utf16(self.units(bytes).map(|unit| unit as u16)).map(Result::ok)),
            _ => Box::new(self.units(bytes).map(char::from_u32)),
        };
        let wrong = |before: &str| {
            let line = TextFile::from_narrow(format!("{before}.").as_bytes()).lines().count();
            let bits = 8 * self.width;
            TextError::at(line, &format!("is cut short or in another encoding, in a file that begins as UTF-{bits}"))
        };
        let (mut text, mut run, mut ends_narrow) = (String::new(), 0, false);
        for character in characters {
            let character = character.ok_or_else(|| wrong(&text))?;
            // Narrow text that was appended decodes without an error, to nonsense that a reader might skip.
            let is_narrow = |byte: &u8| matches!(byte, b' '..=b'~' | b'\n' | b'\r');
            let is_pair = u16::try_from(character).is_ok_and(|unit| unit.to_le_bytes().iter().all(is_narrow));
            // So does text in the other byte order.
            let is_swapped = u16::try_from(character).is_ok_and(|unit| unit & 0xff == 0 && unit > 0);
            // Lines and dots that decorate a comment look like both, and so does kana.
            let is_usual = ('\u{2000}'..='\u{30ff}').contains(&character);
            ends_narrow = is_pair && run > 0 && bytes.ends_with(b"\n");
            run = if is_pair || is_swapped { run + usize::from(!is_usual) } else { 0 };
            if run == FOREIGN_RUN || character == '\u{fffe}' {
                return Err(wrong(&text));
            }
            text.push(character);
        }
        if bytes.len().is_multiple_of(self.width) && !ends_narrow { Ok(text) } else { Err(wrong(&text)) }
    }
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
    fn a_file_in_two_encodings_is_refused_with_the_line_where_they_meet() {
        let (first, second) = ("first = 1\nsecond = 2\n", "a_third_setting = 3333\n\n");
        for marked in ["", "\u{feff}"] {
            for (one, other) in [(1, 0), (2, 0), (3, 0), (1, 2)] {
                let joined = [encoded(&format!("{marked}{first}"), one), encoded(second, other)].concat();
                assert!(problem(&joined).starts_with("line 3 "), "{one} {other}: {}", problem(&joined));
            }
        }
        assert!(problem(&[encoded(first, 0), encoded("x = 1\n", 1)].concat()).starts_with("line 3 has zero bytes"));
        assert!(problem(&[encoded(first, 0), encoded(&second.repeat(9), 1)].concat()).contains("UTF-16"));
        assert!(problem(&encoded(first, 1)[..23]).starts_with("line 2 is cut short"));
    }

    #[test]
    fn decorations_are_not_another_encoding_and_a_short_narrow_end_is() {
        let wide = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for comment in ["────────────", "════════════", "……………………………", "あいうえおかきくけこさしすせそ"]
        {
            let text = format!("# {comment}\nshards=64\n");
            assert_eq!(TextFile::decode(&wide(&text)).map(|file| file.lossy()), Ok(text));
        }
        assert!(problem(&[&wide("#c")[..], b"\nshards=64\n\n"].concat()).contains("in another encoding"));
    }

    #[test]
    fn bytes_of_a_code_page_stay_and_are_named() {
        let text = TextFile::decode(b"# Gr\xf6\xdfe\r\r\nx\x1a").unwrap();
        assert_eq!(text.lines().collect::<Vec<_>>(), [(1, &b"# Gr\xf6\xdfe"[..]), (2, b"x")]);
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
            encoding in 0..5usize,
            has_last_end: bool,
        ) {
            let mut saved = String::new();
            for (at, (line, end, is_marked)) in lines.iter().enumerate() {
                saved += if *is_marked { "\u{feff}" } else { "" };
                saved += line;
                saved += if at + 1 < lines.len() || has_last_end { ["\n", "\r\n", "\r"][*end] } else { "" };
            }
            let clean: String = lines.iter().map(|(line, ..)| format!("{line}\n")).collect();
            prop_assert_eq!(TextFile::decode(&encoded(&saved, encoding)).map(|text| text.lossy()), Ok(clean));
        }

        #[test]
        fn any_bytes_are_lines_or_an_error_with_a_line(
            bytes in proptest::collection::vec(proptest::sample::select(&b"\0\r\na\xff\xfe\xef\xbb\xbf\xd8"[..]), 0..24),
        ) {
            match TextFile::decode(&bytes) {
                Ok(text) => prop_assert!(text.lines().all(|(_, line)| !line.contains(&b'\r') && !line.contains(&0))),
                Err(error) => prop_assert!(error.problem.starts_with("line ")),
            }
        }
    }
}

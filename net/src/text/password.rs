//! Passwords with what an editor or a shell has added: a byte order mark, blanks, a line end, quotes.
//!
//! Some clients read the same file or variable and send all of it; others send what a person sees. So such a password
//! has two forms, [`as written`](PasswordFile::password) and [`meant`], and both must log in. No text here shows one.

use std::path::Path;

use super::{TextError, TextFile, bare, is_blank, oddity, read_bytes};

/// Most bytes of a password's file.
const MOST_BYTES: u64 = 1 << 20;

/// The password without what surrounds it, if that is another one.
pub fn meant(password: &[u8]) -> Option<&[u8]> {
    let meant = bare(std::str::from_utf8(password).ok()?).as_bytes();
    (!meant.is_empty() && meant != password).then_some(meant)
}

/// Names what is probably no part of the password: "has a line end".
pub fn suspicion(password: &[u8]) -> Option<String> {
    let is_padded = password.trim_ascii() != password;
    let around = meant(password).map(|_| if is_padded { "a blank at its begin or end" } else { "quotes around it" });
    oddity(password).or(around).map(|what| format!("has {what}"))
}

/// A file with a password in its first line.
#[non_exhaustive]
pub struct PasswordFile {
    /// The first line that is not blank, as it is written.
    pub password: String,
    /// What else the file contains.
    pub warning: Option<String>,
}

impl PasswordFile {
    /// Reads the file.
    ///
    /// # Errors
    /// It cannot be read, is no text, or has no password.
    pub fn read(path: &Path) -> Result<PasswordFile, TextError> {
        PasswordFile::decode(&read_bytes(path, MOST_BYTES)?)
    }

    fn decode(bytes: &[u8]) -> Result<PasswordFile, TextError> {
        let text = TextFile::decode(bytes)?;
        let mut filled = text.lines().filter(|(_, line)| !line.chars().all(is_blank));
        // The line as a client sends it that reads the same file and decodes nothing.
        let written = std::str::from_utf8(bytes).ok().and_then(|all| all.lines().next());
        let (number, password) = match (filled.next(), written) {
            (Some((1, _)), Some(written)) => (1, written),
            (None, Some(blanks)) if !blanks.is_empty() && blanks.bytes().all(|byte| b" \t".contains(&byte)) => {
                (1, blanks)
            }
            (Some(line), _) => line,
            (None, _) => {
                let problem = "the file is empty, and an empty password protects nothing".to_owned();
                return Err(TextError { problem, hint: "write the password into its first line" });
            }
        };
        let warning = filled.next().map(|(other, _)| {
            let comment = if bare(password).starts_with('#') { ", although it looks like a comment" } else { "" };
            format!(
                "the password is line {number}{comment}; line {other} and those after it are no passwords: leave \
                 only the password in the file"
            )
        });
        Ok(PasswordFile { password: password.to_owned(), warning })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_as_it_is_written_and_has_a_second_form_without_its_surroundings() {
        for (file, written, named) in [
            ("\u{feff}pw\r\n", "\u{feff}pw", "byte order mark"),
            ("pw \r\n", "pw ", "blank"),
            ("pw\r", "pw\r", "line end"),
            ("pw\u{a0}\n", "pw\u{a0}", "non-breaking space"),
            ("\"pw\"\n", "\"pw\"", "quotes"),
        ] {
            let read = PasswordFile::decode(file.as_bytes()).unwrap();
            assert_eq!((read.password.as_str(), read.warning), (written, None));
            assert_eq!(meant(written.as_bytes()), Some(&b"pw"[..]));
            assert!(suspicion(written.as_bytes()).unwrap().contains(named), "{file:?}");
        }
        assert_eq!((meant(b"open sesame"), suspicion("größe \"x\"".as_bytes())), (None, None));
        assert_eq!((meant(b"  "), meant(b"''")), (None, None), "the empty password never opens");
    }

    #[test]
    fn other_lines_are_named_and_never_a_password() {
        let read = PasswordFile::decode(b"# shop\n\nsesame\n").unwrap();
        let warning = read.warning.unwrap();
        assert!(read.password == "# shop" && warning.contains("comment") && warning.contains("line 3"), "{warning}");
        for file in [&b"\r\nsesame\n \n"[..], b"\xff\xfes\0e\0s\0a\0m\0e\0\r\0\n\0", b"\xfe\xff\0s\0e\0s\0a\0m\0e"] {
            let read = PasswordFile::decode(file).unwrap();
            assert_eq!((read.password.as_str(), read.warning), ("sesame", None));
        }
        for (file, problem) in [
            (&b"\xef\xbb\xbf\r\n"[..], "empty"),
            (b"", "empty"),
            (b"gr\xf6\xdfe", "line 1 is not UTF-8"),
            (b"p\0w\0", "UTF-16 without"),
            (b"\xff\xfe\0\0p\0\0\0w\0\0\0", "UTF-32"),
        ] {
            assert!(PasswordFile::decode(file).map(drop).unwrap_err().problem.contains(problem));
        }
    }
}

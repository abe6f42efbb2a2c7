//! Brings libraries of functions to a node, and finds out which of them it refuses.
//!
//! All libraries go in one `FUNCTION RESTORE`: the node saves them once, and a function may move from one library to
//! another. One bad library fails that command, so they then go one by one, and each refusal has a name.
//!
//! Not here: whether a refusal fails an import, or ends the link to a primary.

use std::collections::BTreeMap;
use std::io;

use gridkv_engine::rdb::{DumpPayload, LONGEST_LIBRARY, dump_libraries};

use super::{FeedRefusal, FeedReply};

/// Bytes of a name that are shown.
const LONGEST_NAME: usize = 64;

/// The name in the first line of a library, `#!lua name=shop`; empty if there is none. The node checks the rest.
fn name_of(code: &[u8]) -> Vec<u8> {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line: Vec<u8> = line.iter().copied().filter(|byte| !b"\"'".contains(byte)).collect();
    let mut words = line.split(u8::is_ascii_whitespace).filter_map(|word| word.split_at_checked("name=".len()));
    words.find(|(key, _)| key.eq_ignore_ascii_case(b"name=")).map_or_else(Vec::new, |(_, name)| name.to_vec())
}

/// The name of a library, quoted for a report or a log.
pub fn shown_library(name: &[u8]) -> String {
    format!("\"{}\"", name[..name.len().min(LONGEST_NAME)].escape_ascii())
}

/// What a command or a snapshot of a server does to its libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LibraryChange {
    /// These libraries replace those of the same names.
    Load(LibraryCodes),
    /// These libraries replace all.
    Reset(LibraryCodes),
    /// The library of this name is removed.
    Delete(Vec<u8>),
    /// A payload cannot be read, so any library may have changed.
    Unknown,
}

impl LibraryChange {
    /// For the arguments of a `FUNCTION` that a server has passed on. It has succeeded there, so `APPEND` and a `LOAD`
    /// without `REPLACE` have met no conflict.
    pub(super) fn of_command(args: &[&[u8]]) -> Option<LibraryChange> {
        let (name, args) = args.split_first()?;
        Some(match (name.to_ascii_lowercase().as_slice(), args) {
            (b"load", [.., code]) => LibraryChange::Load(LibraryCodes::from_iter([code.to_vec()])),
            (b"delete", [name]) => LibraryChange::Delete(name.to_vec()),
            (b"flush", _) => LibraryChange::Reset(LibraryCodes::default()),
            (b"restore", [payload, policy @ ..]) => match (LibraryCodes::of_payload(payload), policy) {
                (None, _) => LibraryChange::Unknown,
                (Some(all), [policy]) if policy.eq_ignore_ascii_case(b"flush") => LibraryChange::Reset(all),
                (Some(some), _) => LibraryChange::Load(some),
            },
            _ => return None,
        })
    }
}

/// The code of libraries, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LibraryCodes(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl FromIterator<Vec<u8>> for LibraryCodes {
    fn from_iter<I: IntoIterator<Item = Vec<u8>>>(codes: I) -> LibraryCodes {
        LibraryCodes(codes.into_iter().map(|code| (name_of(&code), code)).collect())
    }
}

impl LibraryCodes {
    /// The libraries in a payload of `FUNCTION DUMP`; `None` if it is damaged or too long.
    pub fn of_payload(payload: &[u8]) -> Option<LibraryCodes> {
        Some(DumpPayload::open(payload)?.libraries(LONGEST_LIBRARY)?.into_iter().collect())
    }

    /// Adds a library, or replaces the one of its name.
    pub fn add(&mut self, code: Vec<u8>) {
        self.0.insert(name_of(&code), code);
    }

    /// Sends the libraries with `ask`, to a node that takes words of up to `max_value` bytes: no library may be longer.
    /// Returns the name and the error of each one that the node has refused.
    ///
    /// # Errors
    /// Those of `ask`.
    pub fn send(
        &self,
        keeps_existing: bool,
        max_value: usize,
        mut ask: impl FnMut(&[&[u8]]) -> io::Result<FeedReply>,
    ) -> io::Result<Vec<(&[u8], String)>> {
        let replace = (!keeps_existing).then_some(&b"REPLACE"[..]);
        if self.0.len() > 1 {
            let payload = dump_libraries(self.0.values().map(Vec::as_slice));
            let words: Vec<&[u8]> = vec![b"FUNCTION", b"RESTORE", &payload, replace.unwrap_or(b"APPEND")];
            if payload.len() <= max_value && !matches!(ask(&words)?, FeedReply::Error(_)) {
                return Ok(Vec::new());
            }
        }
        let (mut refused, mut left) = (Vec::new(), Vec::from_iter(self.0.keys().map(Vec::as_slice)));
        loop {
            let mut waiting = Vec::new();
            for &name in &left {
                let words = [&b"FUNCTION"[..], b"LOAD"].into_iter().chain(replace).chain([&self.0[name][..]]);
                match ask(&words.collect::<Vec<_>>())? {
                    // The library that has the function now may be replaced by one without it.
                    FeedReply::Error(text) if FeedRefusal::of(&text) == FeedRefusal::FunctionTaken => {
                        waiting.push((name, text))
                    }
                    FeedReply::Error(text) => refused.push((name, text)),
                    _ => {}
                }
            }
            if waiting.len() == left.len() {
                return Ok([refused, waiting].concat());
            }
            left = waiting.into_iter().map(|(name, _)| name).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_in_the_first_line_with_any_quotes() {
        for (code, name) in [
            ("#!lua name=shop\nname=other", "shop"),
            ("#!LUA  NAME=\"Shop\"\r\n", "Shop"),
            ("#!js api_version=1.0 'name=shop'\n", "shop"),
            ("#!lua\nname=shop", ""),
        ] {
            assert_eq!(name_of(code.as_bytes()), name.as_bytes(), "{code}");
        }
    }

    #[test]
    fn each_command_that_changes_libraries_is_understood() {
        let code = &b"#!lua name=a\n"[..];
        let (payload, one) = (dump_libraries([code].into_iter()), LibraryCodes::from_iter([code.to_vec()]));
        for (args, change) in [
            (&[b"load", code][..], LibraryChange::Load(one.clone())),
            (&[b"LOAD", b"replace", code], LibraryChange::Load(one.clone())),
            (&[b"RESTORE", &payload], LibraryChange::Load(one.clone())),
            (&[b"RESTORE", &payload, b"REPLACE"], LibraryChange::Load(one.clone())),
            (&[b"RESTORE", &payload, b"Flush"], LibraryChange::Reset(one.clone())),
            (&[b"RESTORE", &payload[1..]], LibraryChange::Unknown),
            (&[b"DELETE", b"a"], LibraryChange::Delete(b"a".to_vec())),
            (&[b"FLUSH", b"ASYNC"], LibraryChange::Reset(LibraryCodes::default())),
        ] {
            assert_eq!(LibraryChange::of_command(args), Some(change));
        }
        assert_eq!(LibraryChange::of_command(&[b"NEW"]), None);
    }
}

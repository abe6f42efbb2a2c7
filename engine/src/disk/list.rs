//! The list of the files that belong to a directory, so that a start notices a missing one.
//!
//! ```text
//!   000003-000002-00000-00128.snapshot 183500
//!   000003-000002-00000-00128.log 64              at least so many bytes
//!   check 1f00…                                   xxh3 of the lines above
//! ```
//!
//! A file is added when it has its name, and taken off before it is removed, unless a snapshot replaces it. So every
//! file on the list is there, whenever the process ends. A file that is there and not on the list does no harm.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use xxhash_rust::xxh3::xxh3_64;

use super::names::{Name, Newest};

/// The files of a directory, with the least length that each must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileList(BTreeMap<Name, u64>);

impl FileList {
    /// Reads the text of a list; `None` if it is not what was written.
    pub(super) fn parse(text: &str) -> Option<FileList> {
        let (lines, check) = text.rsplit_once("check ")?;
        if u64::from_str_radix(check.trim_end(), 16).ok()? != xxh3_64(lines.as_bytes()) {
            return None;
        }
        let file =
            |line: &str| line.split_once(' ').and_then(|(name, len)| Some((Name::parse(name)?, len.parse().ok()?)));
        lines.lines().map(file).collect::<Option<_>>().map(FileList)
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (name, len) in &self.0 {
            writeln!(text, "{name} {len}").expect("a String takes everything");
        }
        let check = xxh3_64(text.as_bytes());
        text + &format!("check {check:016x}\n")
    }

    /// Its files, with the least length of each.
    pub(super) fn files(&self) -> impl Iterator<Item = (Name, u64)> {
        self.0.iter().map(|(name, len)| (*name, *len))
    }

    /// Adds a file, or changes its length.
    pub(super) fn add(&mut self, name: Name, len: u64) {
        self.0.insert(name, len);
    }

    /// Takes a file off the list.
    pub(super) fn remove(&mut self, name: &Name) {
        self.0.remove(name);
    }

    /// Keeps only files that are there.
    pub(super) fn retain(&mut self, names: &[Name]) {
        self.0.retain(|name, _| names.binary_search(name).is_ok());
    }

    /// The files that must be there, given which are, with their least length: all that no snapshot replaces.
    pub(super) fn needed<'a>(&'a self, newest: &'a Newest<'_>) -> impl Iterator<Item = (&'a Name, u64)> {
        self.0.iter().filter(|(name, _)| !newest.is_obsolete(name)).map(|(name, len)| (name, *len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_as_it_is_written_and_knows_what_a_snapshot_replaces() {
        let name = |text: &str| Name::parse(text).unwrap();
        let names =
            ["000001-000000-00000-00032.log", "000001-000001-00000-00032.snapshot", "000001-000001-00000-00032.log"];
        let names = names.map(name);
        let mut list = FileList::default();
        names.iter().for_each(|name| list.add(*name, 64));
        let text = list.text();
        assert_eq!(FileList::parse(&text), Some(list.clone()));
        for wrong in ["", "check 0", &text[1..], &text.replace("64", "65"), &text[..text.len() - 3]] {
            assert_eq!(FileList::parse(wrong), None, "{wrong}");
        }
        let needed = |there: &[Name]| list.needed(&Newest::new(there)).map(|(name, _)| *name).collect::<Vec<_>>();
        assert_eq!(needed(&names), names[1..]);
        assert_eq!(needed(&names[2..]), names, "without the snapshot nothing replaces the first log");
    }
}

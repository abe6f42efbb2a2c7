//! The checksum of the small text files `layout`, `shards` and `backup`. It is their first line:
//!
//! ```text
//!   format_checksum = 1 8c2f0d6b1a7e4c55      the number of this form, and the xxh3 of the other lines
//! ```
//!
//! A file without the line is read as it is, so an operator can correct one. The sum leaves out the marks of
//! migrations.
//!
//! Not here: what the other lines mean.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::{DiskError, SHARDS_FILE, write_whole};
use crate::migrations;

const LINE: &str = "format_checksum = 1 ";

fn other_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('\n').filter(|line| !line.starts_with(LINE))
}

/// The end of the checksum's line.
fn sum_of(text: &str) -> String {
    let covered: String = other_lines(text).filter(|line| !migrations::is_mark(line)).collect();
    format!("{:016x}\n", xxh3_64(covered.as_bytes()))
}

/// The text with its checksum, in the place of any that it had.
pub fn with_checksum(text: &str) -> String {
    format!("{LINE}{}{}", sum_of(text), other_lines(text).collect::<String>())
}

/// Whether the text is what was written, as far as that can be told.
pub(super) fn is_whole(text: &str) -> bool {
    match text.split_inclusive('\n').find_map(|line| line.strip_prefix(LINE)) {
        Some(sum) => sum == sum_of(text),
        // The damage may have hit the name of the line.
        None => text.split_once('\n').is_none_or(|(first, rest)| !first.ends_with(sum_of(rest).trim_end())),
    }
}

/// Reads a file, and compares it with its checksum if it has one.
///
/// # Errors
/// [`DiskError::Missing`], [`DiskError::Damaged`], or the system's.
pub(super) fn read_checked(path: &Path) -> Result<String, DiskError> {
    let bytes = fs::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => DiskError::Missing(path.to_owned()),
        _ => DiskError::io("reading", path)(error),
    })?;
    let text = String::from_utf8(bytes).ok().filter(|text| is_whole(text));
    text.ok_or_else(|| DiskError::damaged(path, 0, "it is not what was written"))
}

/// Makes or replaces a file, with the checksum of its text.
pub(super) fn write_checked(path: &Path, text: &str) -> Result<(), DiskError> {
    write_whole(path, &with_checksum(text))
}

/// The text of [`SHARDS_FILE`] in a data directory or a backup, if it has that file.
///
/// # Errors
/// [`DiskError`]: it cannot be read, or is damaged.
pub fn read_shards_file(dir: &Path) -> Result<Option<String>, DiskError> {
    let path = dir.join(SHARDS_FILE);
    match read_checked(&path) {
        Err(DiskError::Missing(_)) => Ok(None),
        Ok(text) if !text.contains("\nshards = ") => Err(DiskError::damaged(&path, 0, "it names no shards")),
        read => read.map(Some),
    }
}

//! Reads RDB files: the snapshots of Redis and Valkey, which they also send to a new replica.
//!
//! ```text
//!   "REDIS0010"                          magic and version; Valkey 9 and later write "VALKEY080"
//!   FA string string                     facts about the server
//!   FE length                            the database of the following keys
//!   [FC ms:u64 | FD s:u32] [F8 .. F9 ..] type:u8 key value
//!   FF crc:u64                           the end; the checksum is 0 if the server did not compute it
//! ```
//!
//! [`RdbReader`] returns the strings, with their database and expiry, and names the other types that it has skipped.
//! It reads all versions, needs as much memory as the longest value, and trusts no length. `RESTORE` uses the same
//! code for a single value.
//!
//! Not here: where the bytes come from, and what happens to the entries.

mod crc64;
mod input;
mod skip;

use std::io::{self, Read};

use crate::Millis;
use crate::record::MAX_VALUE_LEN;

pub(crate) use crc64::crc64;
pub(crate) use input::RdbInput;

/// The type code of strings, in files and in the payload of `RESTORE`.
pub const STRING: u8 = 0;

/// The kind of a string that was skipped; see [`RdbReader::skip_values_above`].
pub const LONG_VALUES: &str = "values that are longer than the node's max_value";

/// Longest name or value of a fact about the server that matters here.
const LONGEST_FACT: usize = 32;

/// Why an RDB file cannot be read. Entries before the fault were returned.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    /// The first bytes are not those of an RDB file.
    #[error("it is not an RDB file: it does not begin with REDIS or VALKEY and a version")]
    Foreign,
    /// The operating system or the network reported an error.
    #[error("reading fails at byte {position}: {source}")]
    Read {
        /// The offset.
        position: u64,
        /// The error.
        source: io::Error,
    },
    /// The bytes end too early.
    #[error("it ends at byte {position}, but more should follow: it is truncated")]
    Short {
        /// The offset.
        position: u64,
    },
    /// The bytes are not what Redis writes.
    #[error("it is damaged before byte {position}: {why}")]
    Damaged {
        /// The offset.
        position: u64,
        /// The fault.
        why: &'static str,
    },
    /// A type that this version does not know. What follows it cannot be read, because its length is unknown.
    #[error("it has a part of type {code} at byte {position}, which this version does not know")]
    Unknown {
        /// The offset.
        position: u64,
        /// The type.
        code: u8,
    },
    /// A value is longer than the limit.
    #[error("it has a value of {len} bytes, which is too long")]
    TooLong {
        /// Its length.
        len: u64,
    },
}

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbFormat {
    /// Whether it is Valkey's own. Valkey up to version 8 writes Redis's.
    pub valkey: bool,
    /// Its version.
    pub version: u32,
}

/// A key in an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbItem {
    /// A string.
    String {
        /// The number of its database.
        database: u64,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
        /// When it expires; 0 = never.
        expires_at: Millis,
    },
    /// Something else, which was skipped.
    Other {
        /// What it is, in the plural: `lists`.
        kind: &'static str,
        /// The key, if it has one.
        key: Vec<u8>,
    },
}

/// Reads an RDB file from its beginning to its end, and nothing beyond.
#[derive(Debug)]
pub struct RdbReader<R> {
    input: RdbInput<R>,
    format: RdbFormat,
    database: u64,
    /// The expiry of the next key, and of the last one.
    next_expiry: Millis,
    last_expiry: Millis,
    longest_value: usize,
    stream_database: Option<u64>,
    begins_log: bool,
    templates: skip::HashTemplates,
    is_complete: bool,
}

impl<R: Read> RdbReader<R> {
    /// Reads the first bytes.
    ///
    /// # Errors
    /// [`RdbError::Foreign`] if it is not an RDB file; other errors if it cannot be read.
    pub fn new(from: R) -> Result<RdbReader<R>, RdbError> {
        let mut input = RdbInput::summed(from);
        let magic: [u8; 9] = input.array().map_err(|error| match error {
            RdbError::Short { .. } => RdbError::Foreign,
            error => error,
        })?;
        let (valkey, digits) = match &magic {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (false, &digits[..]),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (true, &digits[..]),
            _ => return Err(RdbError::Foreign),
        };
        let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let format = RdbFormat { valkey, version: version.ok_or(RdbError::Foreign)? };
        Ok(RdbReader {
            input,
            format,
            database: 0,
            next_expiry: 0,
            last_expiry: 0,
            longest_value: MAX_VALUE_LEN,
            stream_database: None,
            begins_log: false,
            templates: skip::HashTemplates::default(),
            is_complete: false,
        })
    }

    /// Skips longer strings, so that they take no memory. They are returned as others, of the kind [`LONG_VALUES`].
    pub fn skip_values_above(&mut self, bytes: usize) {
        self.longest_value = bytes.min(MAX_VALUE_LEN);
    }

    /// The database and the expiry (0 = never) of the last key that was returned, whatever its type.
    pub fn last_place(&self) -> (u64, Millis) {
        (self.database, self.last_expiry)
    }

    /// The database of the changes that follow the snapshot, if it names one: a server that is a replica itself sends
    /// no `SELECT` before them. Known after the first item.
    pub fn stream_database(&self) -> Option<u64> {
        self.stream_database
    }

    /// Whether the snapshot says that it is the beginning of an append-only file. Known after the first item.
    pub fn begins_log(&self) -> bool {
        self.begins_log
    }

    /// The bytes that were not read.
    pub fn into_rest(self) -> R {
        self.input.into_inner()
    }

    /// The format.
    pub fn format(&self) -> RdbFormat {
        self.format
    }

    /// Number of bytes read.
    pub fn position(&self) -> u64 {
        self.input.position()
    }

    /// Reads up to the next key. `None` at the end, after the checksum was found to be right.
    ///
    /// # Errors
    /// [`RdbError`]. What follows cannot be read.
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, RdbError> {
        let input = &mut self.input;
        self.last_expiry = 0;
        let keyless = |kind| Ok(Some(RdbItem::Other { kind, key: Vec::new() }));
        while !self.is_complete {
            match input.array()? {
                [255] => {
                    let sum = input.sum();
                    if self.format.version >= 5 || self.format.valkey {
                        let written = u64::from_le_bytes(input.array()?);
                        if written != 0 && written != sum {
                            return Err(input.damaged("its checksum is wrong"));
                        }
                    }
                    self.is_complete = true;
                }
                [254] => self.database = input.length()?,
                [253] => self.next_expiry = expiry(i64::from(u32::from_le_bytes(input.array()?)) * 1000),
                [252] => self.next_expiry = expiry(i64::from_le_bytes(input.array()?)),
                [251] => drop((input.length()?, input.length()?)),
                [250] => {
                    let name = input.short_string(LONGEST_FACT)?.unwrap_or_default();
                    let number = input.short_string(LONGEST_FACT)?.and_then(|value| parse_number(&value));
                    match name.as_slice() {
                        b"repl-stream-db" => self.stream_database = number,
                        b"aof-preamble" | b"aof-base" => self.begins_log = number == Some(1),
                        b"lua" => return keyless("scripts"),
                        _ => {}
                    }
                }
                [249] => input.skip(1)?,
                [248] => drop(input.length()?),
                [247] => {
                    // A module, and when it wrote this.
                    (0..3).try_for_each(|_| input.length().map(drop))?;
                    skip::module(input)?;
                    return keyless("states of modules");
                }
                [245] => {
                    input.skip_string()?;
                    return keyless("function libraries");
                }
                [244] => (0..3).try_for_each(|_| input.length().map(drop))?,
                [243] if self.format.valkey => return keyless(skip::slot_import(input)?),
                [243] => {
                    skip::key_notes(input)?;
                    return keyless("notes of modules about keys");
                }
                [242] if !self.format.valkey => self.templates.read(input)?,
                [kind] => {
                    let key = if kind < 128 { input.string(MAX_VALUE_LEN)? } else { Vec::new() };
                    self.last_expiry = std::mem::take(&mut self.next_expiry);
                    let (database, expires_at) = (self.database, self.last_expiry);
                    return Ok(Some(match kind {
                        STRING => match input.short_string(self.longest_value)? {
                            Some(value) => RdbItem::String { database, key, value, expires_at },
                            None => RdbItem::Other { kind: LONG_VALUES, key },
                        },
                        _ => RdbItem::Other { kind: skip::skip_value(input, kind, self.format, &self.templates)?, key },
                    }));
                }
            }
        }
        Ok(None)
    }
}

/// The string in the payload of a `RESTORE` that a server has accepted; `None` for a value of another type. The
/// checksum is not read, so the beginning of a long payload is enough to tell its type.
///
/// # Errors
/// [`RdbError::TooLong`] for a string of more than `most` bytes; other errors if the payload is damaged.
pub fn restored_string(payload: &[u8], most: usize) -> Result<Option<Vec<u8>>, RdbError> {
    let mut input = RdbInput::checked(payload);
    let mut kind = input.array()?;
    if kind == [243] {
        skip::key_notes(&mut input)?;
        kind = input.array()?;
    }
    if kind == [STRING] { input.string(most).map(Some) } else { Ok(None) }
}

/// An expiry of a file as one of ours. There -1 means never, and 0 is a moment of the past.
fn expiry(moment: i64) -> Millis {
    if moment == -1 { 0 } else { moment.max(1) as Millis }
}

fn parse_number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;

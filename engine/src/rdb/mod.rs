//! Reads and writes RDB files: the snapshots of Redis and Valkey, which they also send to a new replica.
//!
//! ```text
//!   "REDIS0010"                          magic and version; Valkey 9 and later write "VALKEY080"
//!   FA string string                     facts about the server
//!   FE length                            the database of the following keys
//!   [FC ms:u64 | FD s:u32] [F8 .. F9 ..] type:u8 key value
//!   FF crc:u64                           the end; the checksum is 0 if the server did not compute it
//! ```
//!
//! [`RdbReader`] returns the keys, with their database and expiry, and names what it skips. It reads all versions,
//! needs as much memory as the largest value, and trusts no length. [`RdbWriter`] writes such a file. `DUMP` and
//! `RESTORE` use the same code for a single value.
//!
//! Not here: where the bytes come from, and what happens to the entries.

mod crc64;
mod input;
mod module;
mod packed;
mod parts;
mod payload;
mod record;
mod skip;
mod stream;
mod value;
mod write;

use std::io::{self, Read};

use crate::Millis;
use crate::collection::{Collection, CollectionDraft, CollectionView};
use crate::record::MAX_VALUE_LEN;
use crate::work::{WorkMeter, without_pause};
use value::CollectionDecoder;

pub(crate) use crc64::crc64;
pub(crate) use input::RdbInput;
pub(crate) use module::{ModuleForm, ModuleOutcome, ModuleOutput, ModuleParts};
pub(crate) use parts::{DumpedPart, longest_in};
pub use parts::{WholeValue, join_parts};
pub use payload::{DumpPayload, dump_libraries};
pub(crate) use payload::{dump_collection, dump_string, dump_string_in_slices};
pub use record::KeyRecords;
pub(crate) use record::LongRecord;
pub use write::{RdbDialect, RdbWriter};

/// The type code of strings, in files and in the payload of `RESTORE`.
pub const STRING: u8 = 0;

/// The kind of a string that was skipped; see [`RdbReader::skip_values_above`].
pub const LONG_VALUES: &str = "values that are longer than the node's max_value";

/// The type code of the values of modules.
const MODULE: u8 = 7;
/// What stands before the code of a library of functions.
const LIBRARY: u8 = 245;
/// What Redis writes before a key after `BLESS SET key NO-EVICT`. It has no content.
const NO_EVICTION: u8 = 241;
/// Most bytes of libraries of functions that are read at once. A node takes far less.
pub const LONGEST_LIBRARY: usize = 16 << 20;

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

/// A key of any type, or something else that a file has.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RdbEntry {
    /// The number of its database.
    pub database: u64,
    /// The key; empty if it has none.
    pub key: Vec<u8>,
    /// The value, or what was skipped, in the plural.
    pub value: Result<WholeValue, &'static str>,
    /// When it expires; 0 = never.
    pub expires_at: Millis,
    /// The code, if it is a library of functions. It has no key and no value then.
    pub library: Option<Vec<u8>>,
}

impl RdbEntry {
    /// A key with its value.
    pub fn new(database: u64, key: Vec<u8>, value: WholeValue, expires_at: Millis) -> RdbEntry {
        RdbEntry { database, key, value: Ok(value), expires_at, library: None }
    }

    /// A library of functions.
    pub fn of_library(code: Vec<u8>) -> RdbEntry {
        RdbEntry { library: Some(code), ..RdbEntry::keyless("function libraries") }
    }

    fn keyless(kind: &'static str) -> RdbEntry {
        RdbEntry { database: 0, key: Vec::new(), value: Err(kind), expires_at: 0, library: None }
    }
}

/// Reads an RDB file from its beginning to its end, and nothing beyond.
#[derive(Debug)]
pub struct RdbReader<R> {
    input: RdbInput<R>,
    format: RdbFormat,
    database: u64,
    /// The expiry of the next key.
    next_expiry: Millis,
    largest_collection: usize,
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
            largest_collection: usize::MAX,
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

    /// Fails with [`RdbError::TooLong`] at a collection that takes more memory.
    pub fn refuse_collections_above(&mut self, bytes: usize) {
        self.largest_collection = bytes;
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

    /// Reads up to the next key. `None` at the end, after the checksum was found to be right. `seed` is as in
    /// [`Collection::new`].
    ///
    /// # Errors
    /// [`RdbError`]. What follows cannot be read.
    pub fn next_entry(&mut self, seed: u64) -> Result<Option<RdbEntry>, RdbError> {
        self.read_entry(Some(seed))
    }

    /// The same, but it skips collections.
    ///
    /// # Errors
    /// As [`RdbReader::next_entry`].
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, RdbError> {
        Ok(self.read_entry(None)?.map(|RdbEntry { database, key, value, expires_at, .. }| match value {
            Ok(WholeValue::String(value)) => RdbItem::String { database, key, value, expires_at },
            other => RdbItem::Other { kind: other.expect_err("collections are skipped"), key },
        }))
    }

    fn read_entry(&mut self, seed: Option<u64>) -> Result<Option<RdbEntry>, RdbError> {
        let input = &mut self.input;
        let keyless = |kind| Ok(Some(RdbEntry::keyless(kind)));
        if let Some(kind) = input.dropped.take().filter(|_| seed.is_some()) {
            return keyless(kind);
        }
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
                [LIBRARY] => {
                    let library = input.short_string(LONGEST_LIBRARY)?.map(RdbEntry::of_library);
                    return library.map_or(keyless("function libraries above 16 MiB"), |library| Ok(Some(library)));
                }
                [244] => (0..3).try_for_each(|_| input.length().map(drop))?,
                [243] if self.format.valkey => return keyless(skip::slot_import(input)?),
                [243] => {
                    skip::key_notes(input)?;
                    return keyless("notes of modules about keys");
                }
                [242] if !self.format.valkey => self.templates.read(input)?,
                [NO_EVICTION] if !self.format.valkey => return keyless("marks that protect keys from eviction"),
                [code] => {
                    let key = if code < 128 { input.short_string(MAX_VALUE_LEN)? } else { Some(Vec::new()) };
                    let (value, expires_at) = (self.read_value(code, seed)?, std::mem::take(&mut self.next_expiry));
                    let Some(key) = key else { return keyless("keys that are longer than 512 MiB") };
                    return Ok(Some(RdbEntry { database: self.database, key, value, expires_at, library: None }));
                }
            }
        }
        Ok(None)
    }

    fn read_value(&mut self, code: u8, seed: Option<u64>) -> Result<Result<WholeValue, &'static str>, RdbError> {
        let (input, is_valkey, most_bytes) = (&mut self.input, self.format.valkey, self.largest_collection);
        if code == STRING {
            return Ok(input.short_string(self.longest_value)?.map(WholeValue::String).ok_or(LONG_VALUES));
        }
        let id = if code == MODULE { Some(input.length()?) } else { None };
        let kind = id.map_or_else(|| value::kind_of(code, is_valkey), module::kind_of_module);
        let Some((kind, seed)) = kind.zip(seed) else {
            return match id {
                Some(_) => skip::module(input).map(|()| Err("values of modules")),
                None => skip::skip_value(input, code, self.format, &self.templates).map(Err),
            };
        };
        let mut draft = CollectionDraft::new(Collection::new(kind, seed));
        let mut reader =
            CollectionDecoder { input, draft: &mut draft, code, is_valkey, most_bytes, meter: WorkMeter::default() };
        match id {
            None => without_pause(reader.read(&self.templates))?,
            Some(id) => {
                if let Err(left_out) = without_pause(reader.module(id))? {
                    return Ok(Err(left_out));
                }
            }
        }
        Ok(if draft.view().is_empty() {
            Err("empty collections")
        } else {
            Ok(WholeValue::Collection(draft.into_collection()))
        })
    }
}

/// The bytes of a collection as the value of a module, if it is written as one.
fn module_bytes(view: CollectionView<'_>) -> Option<usize> {
    (view.kind().description().rdb?.bytes)(view)
}

/// About how many bytes a collection has in a file. That may be far more than its memory.
pub(crate) fn encoded_bytes(view: CollectionView<'_>) -> usize {
    module_bytes(view).unwrap_or_else(|| view.memory_bytes())
}

/// A kind that Redis lacks has this code plus its number, and the encoding of its [`plain_code`].
const OWN_CODES: u8 = 112;

/// The code of Redis's plainest encoding for such elements, in the order of `ElementShape`.
fn plain_code(kind: crate::kind::CollectionKind) -> u8 {
    [4, 1, 2, 5, 4][kind.shape() as usize - 1]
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

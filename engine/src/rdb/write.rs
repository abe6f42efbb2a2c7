//! Writes RDB files. Values get the plainest encoding of their type, uncompressed; a server packs them as it loads.

use std::io::{self, Write};

use super::packed::BackLength;
use super::{MODULE, OWN_CODES, STRING, WholeValue, crc64, module_bytes, plain_code};
use crate::Millis;
use crate::collection::{CollectionKind, CollectionView, ElementShape};
use crate::database::Database;
use crate::stream::StreamView;
use crate::work::{WorkMeter, without_pause};

/// The oldest server that loads a file. Redis and Valkey have no common form for hash fields that expire, and old and
/// new servers have none for [some streams](RdbWriter::wrote_disputed_length).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RdbDialect {
    /// Redis 7.0 and every Valkey. Hash fields lose their expiry.
    Redis70,
    /// Redis 7.4.
    Redis74,
    /// Valkey 9. A disputed length is written for 9.1.
    Valkey9,
    /// The same, but a disputed length is written for 9.0.
    Valkey90,
    /// Redis 8.8.
    Redis88,
}

impl RdbDialect {
    pub(super) fn back_length(self) -> BackLength {
        match self {
            RdbDialect::Redis70 | RdbDialect::Redis74 | RdbDialect::Valkey90 => BackLength::Padded,
            RdbDialect::Redis88 | RdbDialect::Valkey9 => BackLength::Shortest,
        }
    }

    pub(super) fn code_of(self, view: CollectionView<'_>) -> u8 {
        match (view.kind(), self) {
            _ if module_bytes(view).is_some() => MODULE,
            (kind, _) if !CollectionKind::ALL.contains(&kind) => OWN_CODES + kind as u8,
            (CollectionKind::Stream, RdbDialect::Redis70) => 19,
            (CollectionKind::Stream, _) => 21,
            (CollectionKind::Hash, _) if view.earliest_deadline() == Millis::MAX => 4,
            (CollectionKind::Hash, RdbDialect::Redis74 | RdbDialect::Redis88) => 24,
            (CollectionKind::Hash, RdbDialect::Valkey9 | RdbDialect::Valkey90) => 22,
            (kind, _) => plain_code(kind),
        }
    }
}

/// The latest deadline of a field that Redis loads.
const LATEST_IN_REDIS: Millis = (1 << 46) - 1;

/// Decides where the writing of a collection pauses.
pub(super) trait OutputPace {
    /// Is called after each element. It may take the bytes that are written so far.
    fn step(&mut self, written: &mut Vec<u8>) -> impl Future<Output = ()> + use<Self>;
}

impl OutputPace for WorkMeter {
    #[inline]
    fn step(&mut self, _: &mut Vec<u8>) -> impl Future<Output = ()> + use<> {
        self.tick()
    }
}

/// The bytes of the parts that `input.rs` draws.
#[derive(Debug)]
pub(super) struct RdbOutput(pub(super) Vec<u8>);

impl RdbOutput {
    pub(super) fn length(&mut self, len: u64) {
        match len {
            ..64 => self.0.push(len as u8),
            64..0x4000 => self.0.extend((0x4000 | len as u16).to_be_bytes()),
            0x4000..0x1_0000_0000 => self.0.extend([0x80].into_iter().chain((len as u32).to_be_bytes())),
            _ => self.0.extend([0x81].into_iter().chain(len.to_be_bytes())),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        self.length(string.len() as u64);
        self.0.extend_from_slice(string);
    }

    pub(super) fn word(&mut self, number: u64) {
        self.0.extend(number.to_le_bytes());
    }

    /// Writes what stands before a value: its expiry unless that is 0, its type and its key.
    pub(super) fn key(&mut self, key: &[u8], code: u8, expires_at: Millis) {
        if expires_at != 0 {
            self.0.push(252);
            self.word(expires_at.min(i64::MAX as u64));
        }
        self.0.push(code);
        self.string(key);
    }

    /// Writes a collection in the encoding that [`RdbDialect::code_of`] has chosen. Returns whether the other form
    /// would give other bytes; `None` if the collection is malformed, so that its value cannot be loaded.
    pub(super) async fn collection(
        &mut self,
        view: CollectionView<'_>,
        code: u8,
        form: BackLength,
        pace: &mut impl OutputPace,
    ) -> Option<bool> {
        let earliest = view.earliest_deadline().min(LATEST_IN_REDIS);
        match code {
            19 | 21 => return Some(self.stream(StreamView(view), code == 21, form, pace).await),
            MODULE => return self.module(view, pace).await.then_some(false),
            24 => self.word(earliest),
            _ => {}
        }
        self.length(view.len() as u64);
        for element in view.iter() {
            let deadline = Some(element.deadline()).filter(|deadline| *deadline != 0);
            if code == 24 {
                self.length(deadline.map_or(0, |deadline| deadline.min(LATEST_IN_REDIS) - earliest + 1));
            }
            self.string(element.name);
            match view.kind().shape() {
                ElementShape::Scores => self.word(element.score().to_bits()),
                ElementShape::Fields | ElementShape::SortedFields => self.string(element.value),
                _ => {}
            }
            if code == 22 {
                self.word(deadline.unwrap_or(u64::MAX));
            }
            pace.step(&mut self.0).await;
        }
        Some(false)
    }
}

/// Writes a file key by key. A server refuses one that has a key twice.
#[derive(Debug)]
pub struct RdbWriter<W> {
    to: W,
    dialect: RdbDialect,
    database: Option<Database>,
    unwritten: RdbOutput,
    sum: u64,
    wrote_disputed_length: bool,
}

impl<W: Write> RdbWriter<W> {
    /// Begins a file.
    pub fn new(to: W, dialect: RdbDialect) -> RdbWriter<W> {
        let magic = match dialect {
            RdbDialect::Redis70 => b"REDIS0010",
            RdbDialect::Redis74 => b"REDIS0012",
            RdbDialect::Redis88 => b"REDIS0014",
            RdbDialect::Valkey9 | RdbDialect::Valkey90 => b"VALKEY080",
        };
        RdbWriter {
            to,
            dialect,
            database: None,
            unwritten: RdbOutput(magic.to_vec()),
            sum: 0,
            wrote_disputed_length: false,
        }
    }

    /// Whether the last key is a stream with a field or a value of 16,378, 2,097,146 or 268,435,450 bytes. Redis 8.8
    /// and Valkey 9.1 have changed the form of these. A server loads the form that is not its own, and aborts later.
    pub fn wrote_disputed_length(&self) -> bool {
        self.wrote_disputed_length
    }

    /// Writes a key, which expires at that time; 0 = never.
    ///
    /// # Errors
    /// Those of the writer; or the value is a malformed JSON document, and nothing of it is written.
    pub fn write(&mut self, database: Database, key: &[u8], value: &WholeValue, expires_at: Millis) -> io::Result<()> {
        self.select(database);
        let out = &mut self.unwritten;
        let code = value.collection().map_or(STRING, |view| self.dialect.code_of(view));
        let start = out.0.len();
        out.key(key, code, expires_at);
        self.wrote_disputed_length = match value {
            WholeValue::String(string) => {
                out.string(string);
                false
            }
            WholeValue::Collection(it) => {
                let (form, mut meter) = (self.dialect.back_length(), WorkMeter::default());
                without_pause(out.collection(it.view(), code, form, &mut meter)).ok_or_else(|| {
                    out.0.truncate(start);
                    let text = format!("the value of \"{}\" is malformed", key[..key.len().min(64)].escape_ascii());
                    io::Error::new(io::ErrorKind::InvalidData, text)
                })?
            }
        };
        self.write_added().map(drop)
    }

    fn select(&mut self, database: Database) {
        if self.database.replace(database) != Some(database) {
            self.unwritten.0.push(254);
            self.unwritten.length(database.index() as u64);
        }
    }

    /// Adds a [record](super::KeyRecords) that has this file's dialect, or the first part of one. Returns false, and
    /// adds nothing, if it names no database.
    pub fn add_record(&mut self, record: &[u8]) -> bool {
        let ([number @ ..64, key @ ..] | [64, number, key @ ..]) = record else { return false };
        let Some(database) = Database::any(*number) else { return false };
        self.select(database);
        self.add_rest(key);
        true
    }

    /// Adds a further part of the last record.
    pub fn add_rest(&mut self, part: &[u8]) {
        self.unwritten.0.extend_from_slice(part);
    }

    /// Writes all that was added, and lends the writer.
    ///
    /// # Errors
    /// Those of the writer.
    pub fn write_added(&mut self) -> io::Result<&mut W> {
        self.sum = crc64(self.sum, &self.unwritten.0);
        self.to.write_all(&std::mem::take(&mut self.unwritten.0)).map(|()| &mut self.to)
    }

    /// Adds a library of functions. A server refuses a file with one that it cannot load.
    pub fn add_library(&mut self, code: &[u8]) {
        self.unwritten.0.push(super::LIBRARY);
        self.unwritten.string(code);
    }

    /// Ends the file.
    ///
    /// # Errors
    /// Those of the writer.
    pub fn finish(mut self) -> io::Result<()> {
        self.unwritten.0.push(255);
        self.unwritten.word(crc64(self.sum, &self.unwritten.0));
        self.to.write_all(&self.unwritten.0).and_then(|()| self.to.flush())
    }
}

//! The objects of a [place](super::place), as bytes. Pure. This is format 1.
//!
//! ```text
//!   gridkv-backups              a note: whose backups these are
//!   backups/2027-01-04-011231   a note: the manifest of a backup. It is written last, and names the contents
//!   pieces/RUN/NUMBER           a piece. It never changes, and several backups may use it
//!   running/RUN                 a note: the lease of a backup that is being made or read
//!
//!   note      "gridkv backup 1\n" │ JSON │ "\n" │ checksum in hex │ "\n"
//!   piece     a fingerprint of 12 bytes for each record │ u32 length │ one block of LZ4
//!   block     each record behind its length as a varint; or a part of one long record; or the contents, as JSON
//! ```
//!
//! A [record](gridkv_engine::rdb::KeyRecords) is one key. The contents list the pieces of a backup, each with the
//! records that do not belong to it. Whoever names a piece has its checksum. Checksums of pieces and fingerprints are
//! XXH3 with a seed that no client of the cluster knows.

use std::time::{Duration, UNIX_EPOCH};

use gridkv_engine::Millis;
use gridkv_engine::coding::{take_u32, take_varint};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

pub(super) const OWNER: &str = "gridkv-backups";
pub(super) const MANIFESTS: &str = "backups";
pub(super) const PIECES: &str = "pieces";
pub(super) const LEASES: &str = "running";
/// Most bytes of a note.
pub(super) const LONGEST_NOTE: usize = 64 << 10;
/// A piece ends before it has more bytes of records, or more records.
pub(super) const PIECE_BYTES: usize = 4 << 20;
pub(super) const PIECE_RECORDS: usize = 1 << 16;
/// Most bytes of any block.
const LONGEST_BLOCK: u32 = 1 << 30;
const NOTE_HEAD: &str = "gridkv backup ";
const FORMAT: u32 = 1;

/// Stands for a record.
pub(super) type RecordPrint = [u8; 12];

/// Why an object is of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ObjectFault {
    #[error("is missing")]
    Missing,
    #[error("is damaged")]
    Damaged,
    #[error("has format {0}, which needs a newer gridkv-node")]
    Newer(u32),
}

/// Whose backups a place has.
#[derive(Serialize, Deserialize)]
pub(super) struct PlaceOwner {
    pub(super) source: String,
}

/// What a list of backups shows of one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemoteManifest {
    /// Higher than that of each backup that the place had before, whatever the clocks say.
    pub(super) number: u64,
    /// The cluster, or the standalone node.
    pub(super) source: String,
    /// How often its shards had lost data.
    #[serde(default)]
    pub(super) losses: u64,
    /// Its moment.
    pub(super) made: Millis,
    pub(super) keys: u64,
    /// The bytes of all its pieces, and of those that were written for it.
    pub(super) bytes: u64,
    pub(super) sent: u64,
    pub(super) seed: u64,
    pub(super) contents: PieceName,
}

/// Keeps the pieces of a run, and of the backup that it builds on or reads.
#[derive(Serialize, Deserialize)]
pub(super) struct LeaseNote {
    pub(super) base: Option<RemoteManifest>,
}

/// Names a piece, and tells whether it is whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PieceName {
    /// The run of `backup` that has written it.
    pub(super) run: u64,
    pub(super) number: u64,
    pub(super) bytes: usize,
    pub(super) sum: String,
    /// See [`PlacedBytes::tag`](super::place::PlacedBytes::tag).
    pub(super) tag: String,
}

/// What a piece has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PieceKind {
    /// Records whose keys have hashes in this range. A later backup may use them.
    Walked { first: u64, last: u64, prints_sum: u64 },
    /// Records that came out of turn.
    Loose,
    /// A part of one record. Its parts follow each other in the contents.
    Long { is_last: bool },
}

/// A piece as a part of one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UsedPiece {
    pub(super) name: PieceName,
    pub(super) kind: PieceKind,
    pub(super) records: usize,
    /// A bit for each record, lowest first, that is set if the record is no part of the backup. Empty if all are.
    #[serde(with = "as_base64")]
    pub(super) omitted: Vec<u8>,
}

/// All that a backup has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupContents {
    /// Three fields: the rules for keys, the commands for users and settings, and the libraries.
    #[serde(with = "as_base64")]
    pub(super) catalog: Vec<u8>,
    pub(super) pieces: Vec<UsedPiece>,
}

mod as_base64 {
    use data_encoding::BASE64;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64.decode(String::deserialize(from)?.as_bytes()).map_err(serde::de::Error::custom)
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("it has only text and numbers")
}

pub(super) fn write_note(value: &impl Serialize) -> Vec<u8> {
    let text = [format!("{NOTE_HEAD}{FORMAT}\n").into_bytes(), to_json(value), vec![b'\n']].concat();
    [&text[..], format!("{:016x}\n", xxh3_64(&text)).as_bytes()].concat()
}

pub(super) fn read_note<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ObjectFault> {
    let parts = || {
        let (text, sum) = std::str::from_utf8(bytes).ok()?.split_at_checked(bytes.len().checked_sub(17)?)?;
        let (format, json) = text.strip_prefix(NOTE_HEAD)?.split_once('\n')?;
        (sum == format!("{:016x}\n", xxh3_64(text.as_bytes()))).then_some((format.parse().ok()?, json))
    };
    match parts().ok_or(ObjectFault::Damaged)? {
        (FORMAT, json) => serde_json::from_str(json).map_err(|_| ObjectFault::Damaged),
        (newer, _) => Err(ObjectFault::Newer(newer)),
    }
}

/// The name of the backup of a moment, in UTC. `nth` counts those of one second from 1.
pub(super) fn backup_name(made: Millis, nth: u32) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(made)).to_string();
    time.replace('T', "-").replace([':', 'Z'], "") + &if nth > 1 { format!("-{nth}") } else { String::new() }
}

pub(super) fn is_backup_name(name: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let lengths = Vec::from_iter(name.split('-').map(str::len));
    name.split('-').all(is_number) && matches!(lengths[..], [4, 2, 2, 6] | [4, 2, 2, 6, _])
}

/// The run that an object of [`PIECES`] or [`LEASES`] belongs to; `None` for a foreign one.
pub(super) fn run_of(object: &str) -> Option<u64> {
    u64::from_str_radix(object.split('/').nth(1).filter(|run| run.len() == 16)?, 16).ok()
}

pub(super) fn print_of(record: &[u8], seed: u64) -> RecordPrint {
    *xxh3_128_with_seed(record, seed).to_le_bytes().first_chunk().expect("it has 16 bytes")
}

pub(super) fn sum_of(piece: &[u8], seed: u64) -> String {
    format!("{:032x}", xxh3_128_with_seed(piece, seed))
}

pub(super) fn write_piece(prints: &[RecordPrint], block: &[u8]) -> Vec<u8> {
    [prints.as_flattened(), &lz4_flex::block::compress_prepend_size(block)].concat()
}

/// The block of a piece that has so many bytes of fingerprints.
pub(super) fn block_of(piece: &[u8], prints: usize) -> Option<Vec<u8>> {
    let mut rest = piece.get(prints..)?;
    let len = take_u32(&mut rest).filter(|len| *len <= LONGEST_BLOCK)? as usize;
    lz4_flex::block::decompress(rest, len).ok().filter(|block| block.len() == len)
}

impl PieceName {
    pub(super) fn object(&self) -> String {
        format!("{PIECES}/{:016x}/{}", self.run, self.number)
    }
}

impl UsedPiece {
    /// The bytes of its fingerprints.
    pub(super) fn prints_len(&self) -> usize {
        let records = if matches!(self.kind, PieceKind::Walked { .. }) { self.records } else { 0 };
        records.saturating_mul(size_of::<RecordPrint>())
    }

    /// How many keys of the backup end in it.
    pub(super) fn keys(&self) -> usize {
        self.records.saturating_sub(self.omitted.iter().map(|bits| bits.count_ones() as usize).sum())
    }

    /// The records of its block that belong to the backup.
    pub(super) fn records_in<'a>(&self, mut block: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        let mut records = Vec::new();
        for nth in 0..self.records {
            let len = usize::try_from(take_varint(&mut block)?).ok().filter(|len| *len > 0)?;
            let record = block.split_off(..len)?;
            records.extend(self.omitted.get(nth / 8).is_none_or(|bits| bits >> (nth % 8) & 1 == 0).then_some(record));
        }
        block.is_empty().then_some(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_note_is_read_after_a_change_or_a_cut() {
        let note = write_note(&PlaceOwner { source: "cluster 7".into() });
        assert_eq!(read_note::<PlaceOwner>(&note).unwrap().source, "cluster 7");
        for at in 0..note.len() {
            let mut changed = note.clone();
            changed[at] ^= 1;
            assert_eq!(read_note::<PlaceOwner>(&changed).err(), Some(ObjectFault::Damaged), "{at}");
            assert_eq!(read_note::<PlaceOwner>(&note[..at]).err(), Some(ObjectFault::Damaged), "{at}");
        }
        let later = "gridkv backup 2\nanything\n";
        let later = format!("{later}{:016x}\n", xxh3_64(later.as_bytes()));
        assert_eq!(read_note::<PlaceOwner>(later.as_bytes()).err(), Some(ObjectFault::Newer(2)));
    }

    #[test]
    fn only_own_names_are_taken_for_backups_and_pieces() {
        assert_eq!([1, 2].map(|nth| backup_name(86_461_999, nth)), ["1970-01-02-000101", "1970-01-02-000101-2"]);
        assert!(is_backup_name("1970-01-02-000101") && is_backup_name("1970-01-02-000101-12"));
        assert!(!["", "1970-01-02", "1970-01-02-000101-", "1970-01-02-00010x"].into_iter().any(is_backup_name));
        assert_eq!(["pieces/00000000000000ff/1", "pieces/ff/1", "pieces"].map(run_of), [Some(255), None, None]);
    }
}

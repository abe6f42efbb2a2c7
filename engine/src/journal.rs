//! The changes of a backend as bytes, from which its contents can be restored.
//!
//! A [`Journal`] collects every change of a backend as **records**. Its reader takes them regularly, packs them
//! into a **frame**, and appends that to a file. Reading the records of all frames in order restores the backend.
//!
//! ```text
//!   record   put    1 flags key_len:u16 value_len:u32 hlc:u64 node:u16 [expires_at:u64] key value
//!            meta   2 the same with value_len 0: all but the value changes
//!            patch  3 as put, at:u32 in front of the key: these bytes of the value are new, from `at` on
//!            remove 4 0 key_len:u16 key
//!            clear  5 0 shard:u16
//!            end    6 0 0:u16 entries:u64            ends a snapshot
//!            after  7 0 0:u16 length:u64             begins a log: the one before was that long
//!            cold   9 as put, place:u64 instead of the value: it is there, `value_len` bytes long; in snapshots only.
//!                     The high three bits of `value_len` are the kind of a packed collection, or 0
//!            note  10 0 shard:u16 len:u32 bytes      of the shard's replicated log, or of a joint change; in logs only
//!            edits 11 as put; the value is a change of a collection (`collection/change.rs`)
//!   frame    "GKVF" len:u32 check:u64 position:u64 synced:u64 hlc:u64, then `len` bytes of records
//! ```
//!
//! All numbers are little endian. Records are **absolute**: each gives the state after the change. So a snapshot
//! may be taken while entries change: the snapshot plus all changes since its start give the state after the last
//! change. Edits are the exception: they name the version that they build on, and are skipped on any other.
//!
//! `check` is the xxh3 of the frame, header included, seeded with a number specific to the file. `position` is the
//! offset of the frame. `synced` is the length of the file that was known to be on disk when the frame was made.
//! It tells a **torn** file from a **damaged** one. When a machine loses power, unsynced bytes may be lost, in any
//! order. But if a later frame says that some bytes were synced, and they cannot be read, they were damaged
//! afterwards.
//!
//! Not here: files ([`crate::disk`]), and the choice of changes (the store).

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::buffer::{ReadyMemory, reserve_long};
use crate::coding::{take_array, take_u16, take_u32, take_u64};
use crate::cold::{ColdPlace, ColdShape};
use crate::facts::{DataFact, SharedFacts};
use crate::hash::ShardId;
use crate::hlc::{Hlc, Version};
use crate::journal_waits::JournalWaits;
pub use crate::journal_waits::{AwaitedEnds, FrameMark};
use crate::kind::CollectionKind;
use crate::record::{MAX_KEY_LEN, MAX_VALUE_LEN, Meta, prefetch_behind};

/// Bytes of a frame's header.
pub const FRAME_HEAD: usize = 40;
/// The first bytes of a frame.
pub const FRAME_MAGIC: [u8; 4] = *b"GKVF";
/// Bytes that a journal collects before it calls `spill`.
const MUCH: usize = 4 << 20;
/// The same for changes that belong into one frame.
const MOST_UNSPLIT: usize = 1 << 30;

const EXPIRES: u8 = 1;
const TOMBSTONE: u8 = 2;
/// The kind of a note.
const NOTE: u8 = 10;
const EDITS: u8 = 11;
/// The bytes of a `CollectionChange` before its edits. The first is the kind.
pub(crate) const CHANGE_HEAD: usize = 11;

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalChange<'a> {
    /// The key has this entry.
    Put {
        /// Its key.
        key: &'a [u8],
        /// Its value.
        value: &'a [u8],
        /// Version, expiry and tombstone flag.
        meta: Meta,
    },
    /// The entry under the key has new metadata.
    Meta {
        /// Its key.
        key: &'a [u8],
        /// The new metadata.
        meta: Meta,
    },
    /// The entry under the key has new metadata, and new bytes from `at` on.
    Patch {
        /// Its key.
        key: &'a [u8],
        /// Offset in the value.
        at: u32,
        /// The new bytes.
        bytes: &'a [u8],
        /// The new metadata.
        meta: Meta,
    },
    /// The collection under the key is edited. [`CollectionChange`](crate::collection::CollectionChange) reads it.
    Edits {
        /// Its key.
        key: &'a [u8],
        /// The kind, the version that the edits build on, and the edits.
        bytes: &'a [u8],
        /// The new metadata.
        meta: Meta,
    },
    /// The key has this entry, whose value is in a cold file.
    Cold {
        /// Its key.
        key: &'a [u8],
        /// Length of its value. From bit 29 on it has the kind of a packed collection.
        len: u32,
        /// Version and expiry.
        meta: Meta,
        /// Where the value is.
        place: ColdPlace,
    },
    /// There is no entry under the key.
    Remove {
        /// The key.
        key: &'a [u8],
    },
    /// The shard is empty.
    Clear {
        /// The shard.
        shard: ShardId,
    },
    /// The snapshot is complete. In a log it has no effect.
    End {
        /// Its number of entries.
        entries: u64,
    },
    /// The first record of a log that continues another one.
    After {
        /// Length of that log in bytes.
        length: u64,
    },
}

impl<'a> JournalChange<'a> {
    /// Appends the record.
    ///
    /// # Panics
    /// If a key or a value is too long for a record.
    pub fn write(&self, to: &mut Vec<u8>) {
        let value = self.write_head(to);
        reserve_long(to, value.len());
        to.extend_from_slice(value);
    }

    /// Appends the record without its value, and returns that.
    #[inline(always)]
    pub(crate) fn write_head(&self, to: &mut Vec<u8>) -> &'a [u8] {
        match *self {
            JournalChange::Put { key, value, meta } => {
                described(to, 1, key, value.len(), meta);
                to.extend_from_slice(key);
                return value;
            }
            JournalChange::Meta { key, meta } => {
                described(to, 2, key, 0, meta);
                to.extend_from_slice(key);
            }
            JournalChange::Edits { key, bytes, meta } => {
                described(to, EDITS, key, bytes.len(), meta);
                to.extend_from_slice(key);
                return bytes;
            }
            JournalChange::Patch { key, at, bytes, meta } => {
                described(to, 3, key, bytes.len(), meta);
                to.extend_from_slice(&at.to_le_bytes());
                to.extend_from_slice(key);
                return bytes;
            }
            JournalChange::Cold { key, len, meta, place } => {
                described(to, 9, key, len as usize, meta);
                to.extend_from_slice(&place.to_bits().to_le_bytes());
                to.extend_from_slice(key);
            }
            JournalChange::Remove { key } => {
                short(to, 4, key_len(key));
                to.extend_from_slice(key);
            }
            JournalChange::Clear { shard } => short(to, 5, shard.0),
            JournalChange::End { entries } => {
                short(to, 6, 0);
                to.extend_from_slice(&entries.to_le_bytes());
            }
            JournalChange::After { length } => {
                short(to, 7, 0);
                to.extend_from_slice(&length.to_le_bytes());
            }
        }
        &[]
    }
}

/// The key, the value and the version, if these records are one `Put` of a live entry without an expiry.
#[inline]
pub(crate) fn only_put(records: &[u8]) -> Option<(&[u8], &[u8], Version)> {
    let (&[1, 0, k0, k1, v0, v1, v2, v3, ref hlc @ .., n0, n1], rest) = records.split_first_chunk::<18>()? else {
        return None;
    };
    let (key, value) = rest.split_at_checked(u16::from_le_bytes([k0, k1]).into())?;
    let version = Version { hlc: Hlc(u64::from_le_bytes(*hlc)), node: u16::from_le_bytes([n0, n1]) };
    let is_whole = value.len() == u32::from_le_bytes([v0, v1, v2, v3]) as usize && value.len() <= MAX_VALUE_LEN;
    is_whole.then_some((key, value, version))
}

/// Appends a note that consists of these parts.
#[inline]
pub(crate) fn write_note(shard: ShardId, parts: &[&[u8]], to: &mut Vec<u8>) {
    let len = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).expect("a tail is bounded");
    short(to, NOTE, shard.0);
    to.extend_from_slice(&len.to_le_bytes());
    reserve_long(to, len as usize);
    parts.iter().for_each(|part| to.extend_from_slice(part));
}

fn key_len(key: &[u8]) -> u16 {
    u16::try_from(key.len()).expect("keys are no longer than MAX_KEY_LEN")
}

fn short(to: &mut Vec<u8>, kind: u8, number: u16) {
    to.extend_from_slice(&[kind, 0]);
    to.extend_from_slice(&number.to_le_bytes());
}

#[inline]
fn described(to: &mut Vec<u8>, kind: u8, key: &[u8], len: usize, meta: Meta) {
    let flags = if meta.expires_at != 0 { EXPIRES } else { 0 } | if meta.tombstone { TOMBSTONE } else { 0 };
    let mut head = [0; 18];
    head[0] = kind;
    head[1] = flags;
    head[2..4].copy_from_slice(&key_len(key).to_le_bytes());
    head[4..8].copy_from_slice(&u32::try_from(len).expect("values are no longer than MAX_VALUE_LEN").to_le_bytes());
    head[8..16].copy_from_slice(&meta.version.hlc.0.to_le_bytes());
    head[16..].copy_from_slice(&meta.version.node.to_le_bytes());
    to.extend_from_slice(&head);
    if meta.expires_at != 0 {
        to.extend_from_slice(&meta.expires_at.to_le_bytes());
    }
}

/// An invalid record in a frame whose checksum is right: it comes from another version, or from a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record makes no sense ({0})")]
pub struct MalformedChange(pub &'static str);

/// The records of a frame, in order. Ends after the first invalid one.
#[derive(Clone, Debug)]
pub struct Changes<'a>(&'a [u8]);

/// What a replicated log says about one of its shards, between the changes of a frame. It changes no entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardNote<'a> {
    pub shard: ShardId,
    /// The note, and the rest of its frame: a note may be about the changes that follow it.
    pub bytes: &'a [u8],
    /// The length of the note itself.
    pub len: usize,
}

/// The changes of a frame on disk. Notes are passed over, unless [`FrameChanges::next_note`] takes them.
#[derive(Clone, Debug)]
pub struct FrameChanges<'a>(Changes<'a>);

impl<'a> FrameChanges<'a> {
    pub fn new(records: &'a [u8]) -> FrameChanges<'a> {
        FrameChanges(Changes(records))
    }

    /// Takes the next record if it is a whole note.
    #[inline]
    pub fn next_note(&mut self) -> Option<ShardNote<'a>> {
        let (&[NOTE, 0, a, b, c, d, e, f], bytes) = self.0.0.split_first_chunk()? else { return None };
        let len = u32::from_le_bytes([c, d, e, f]) as usize;
        self.0.0 = bytes.get(len..)?;
        Some(ShardNote { shard: ShardId(u16::from_le_bytes([a, b])), bytes, len })
    }
}

impl<'a> Iterator for FrameChanges<'a> {
    type Item = Result<JournalChange<'a>, MalformedChange>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        while self.next_note().is_some() {}
        self.0.next()
    }
}

impl<'a> Changes<'a> {
    /// Reads the bytes that follow a frame's header.
    pub fn new(records: &'a [u8]) -> Changes<'a> {
        Changes(records)
    }

    /// The bytes of the records that are left.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    fn read(&mut self) -> Result<JournalChange<'a>, MalformedChange> {
        const CUT: MalformedChange = MalformedChange("it is longer than its frame");
        let from = &mut self.0;
        let [kind, flags] = take_array(from).ok_or(CUT)?;
        let number = take_u16(from).ok_or(CUT)?;
        Ok(match kind {
            1..=3 | 9 | EDITS => {
                if usize::from(number) > MAX_KEY_LEN {
                    return Err(MalformedChange("its key is too long"));
                }
                let len = take_u32(from).ok_or(CUT)? as usize;
                if len > MAX_VALUE_LEN && kind <= 3 {
                    return Err(MalformedChange("its value is too long"));
                }
                if flags & !(EXPIRES | TOMBSTONE) != 0 {
                    return Err(MalformedChange("it has unknown flags"));
                }
                let version = Version { hlc: Hlc(take_u64(from).ok_or(CUT)?), node: take_u16(from).ok_or(CUT)? };
                let expires_at = if flags & EXPIRES != 0 { take_u64(from).ok_or(CUT)? } else { 0 };
                let meta = Meta { version, expires_at, tombstone: flags & TOMBSTONE != 0 };
                if kind == 9 {
                    if meta.tombstone || !ColdShape::is_valid(len as u32) {
                        return Err(MalformedChange("such a value is never on disk only"));
                    }
                    let place = ColdPlace::from_bits(take_u64(from).ok_or(CUT)?);
                    let key = from.split_off(..number.into()).ok_or(CUT)?;
                    return Ok(JournalChange::Cold { key, len: len as u32, meta, place });
                }
                let at = if kind == 3 { take_u32(from).ok_or(CUT)? } else { 0 };
                let key = from.split_off(..number.into()).ok_or(CUT)?;
                let bytes = from.split_off(..len).ok_or(CUT)?;
                match kind {
                    1 if meta.tombstone && len > 0 => return Err(MalformedChange("it is a tombstone with a value")),
                    1 => JournalChange::Put { key, value: bytes, meta },
                    _ if meta.tombstone => return Err(MalformedChange("it buries an entry and keeps its value")),
                    2 => JournalChange::Meta { key, meta },
                    EDITS if len >= CHANGE_HEAD && CollectionKind::from_number(bytes[0]).is_some() => {
                        JournalChange::Edits { key, bytes, meta }
                    }
                    EDITS => return Err(MalformedChange("its type is unknown")),
                    _ => JournalChange::Patch { key, at, bytes, meta },
                }
            }
            4 => JournalChange::Remove { key: from.split_off(..number.into()).ok_or(CUT)? },
            5 => JournalChange::Clear { shard: ShardId(number) },
            6 => JournalChange::End { entries: take_u64(from).ok_or(CUT)? },
            7 => JournalChange::After { length: take_u64(from).ok_or(CUT)? },
            _ => return Err(MalformedChange("its kind is unknown")),
        })
    }
}

impl<'a> Iterator for Changes<'a> {
    type Item = Result<JournalChange<'a>, MalformedChange>;

    fn next(&mut self) -> Option<Result<JournalChange<'a>, MalformedChange>> {
        if self.0.is_empty() {
            return None;
        }
        let read = self.read();
        if read.is_err() {
            self.0 = &[];
        }
        Some(read)
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalFrame {
    /// Bytes of its records.
    pub len: u32,
    /// Offset in its file.
    pub position: u64,
    /// Length of the file that was known to be on disk when the frame was made.
    pub synced: u64,
    /// The clock of the core when the frame was made.
    pub hlc: Hlc,
    check: u64,
}

impl JournalFrame {
    /// The header in front of these records, to be written at `position`.
    ///
    /// # Panics
    /// If the records are longer than 4 GiB.
    pub fn new(records: &[u8], position: u64, synced: u64, hlc: Hlc, salt: u64) -> JournalFrame {
        let len = u32::try_from(records.len()).expect("a frame is no longer than 4 GiB");
        let mut frame = JournalFrame { len, position, synced, hlc, check: 0 };
        frame.check = frame.sum(records, salt);
        frame
    }

    /// The header as bytes.
    pub fn to_bytes(self) -> [u8; FRAME_HEAD] {
        let mut head = [0; FRAME_HEAD];
        head[..4].copy_from_slice(&FRAME_MAGIC);
        head[4..8].copy_from_slice(&self.len.to_le_bytes());
        head[8..16].copy_from_slice(&self.check.to_le_bytes());
        head[16..24].copy_from_slice(&self.position.to_le_bytes());
        head[24..32].copy_from_slice(&self.synced.to_le_bytes());
        head[32..].copy_from_slice(&self.hlc.0.to_le_bytes());
        head
    }

    /// Parses a header that was read at `position`. `None` if it cannot be one; `covers` checks
    /// the records.
    pub fn from_bytes(head: &[u8; FRAME_HEAD], position: u64) -> Option<JournalFrame> {
        let u64_at = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
        let frame = JournalFrame {
            len: u32::from_le_bytes(head[4..8].try_into().expect("four bytes")),
            check: u64_at(8),
            position: u64_at(16),
            synced: u64_at(24),
            hlc: Hlc(u64_at(32)),
        };
        (head[..4] == FRAME_MAGIC && frame.position == position && frame.synced <= position).then_some(frame)
    }

    /// Whether these are the complete, unchanged records of the frame.
    pub fn covers(&self, records: &[u8], salt: u64) -> bool {
        records.len() == self.len as usize && self.sum(records, salt) == self.check
    }

    fn sum(&self, records: &[u8], salt: u64) -> u64 {
        let head = JournalFrame { check: 0, ..*self }.to_bytes();
        xxh3_64_with_seed(records, xxh3_64_with_seed(&head, salt))
    }
}

/// Collects the changes of a backend, once [`Journal::keep_with`] was called. To bound its memory, call
/// [`Journal::take`] after each turn; within a turn it empties itself through `spill`.
#[derive(Default)]
pub struct Journal {
    /// Whether [`Journal::note`] collects.
    on: bool,
    /// See [`Journal::follow_log`].
    follows_log: bool,
    /// How many calls of [`Journal::keep_unsplit`] have not been taken back.
    unsplit: u32,
    records: Vec<u8>,
    pub(crate) ready: ReadyMemory,
    spill: Option<Spill>,
    pub(crate) facts: SharedFacts,
    waits: JournalWaits,
}

/// Receives collected records in the middle of a turn.
type Spill = Box<dyn FnMut(&mut Vec<u8>)>;

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Journal").field("on", &self.on).field("bytes", &self.records.len()).finish_non_exhaustive()
    }
}

impl Journal {
    /// Starts collecting. `spill` receives the records whenever there are many, in the middle of a turn.
    pub fn keep_with(&mut self, spill: impl FnMut(&mut Vec<u8>) + 'static) {
        self.on = true;
        self.spill = Some(Box::new(spill));
    }

    /// Stops collecting, and drops `spill`.
    pub fn stop(&mut self) {
        *self = Journal { facts: self.facts.clone(), ..Journal::default() };
    }

    /// Whether there are no records to take.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Passes the records collected since the last call to `keep`, if there are any, and clears them. `keep`
    /// may exchange their buffer.
    pub fn take(&mut self, keep: impl FnOnce(&mut Vec<u8>)) {
        if !self.records.is_empty() {
            keep(&mut self.records);
            self.records.clear();
        }
    }

    /// As [`Journal::take`], at the end of a turn, for a log of that `length`. `append` is also told whether output
    /// will wait for the records, and returns the log's new length.
    #[inline]
    pub fn end_turn(&mut self, length: u64, append: impl FnOnce(&mut Vec<u8>, bool) -> u64) -> AwaitedEnds {
        let ends = self.waits.end_turn(length, self.records.len(), |is_awaited| append(&mut self.records, is_awaited));
        self.records.clear();
        ends
    }

    /// Whether [`Journal::note`] collects.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.on
    }

    /// Adds a change.
    #[inline]
    pub fn note(&mut self, change: JournalChange<'_>) {
        if self.on {
            let before = self.records.len();
            let value = change.write_head(&mut self.records);
            self.ready.append(&mut self.records, value);
            prefetch_behind(&self.records, self.records.len() - before);
            if self.records.len() >= MUCH && !self.follows_log {
                self.spill();
            }
        }
    }

    /// [`Journal::note`] for a `CollectionChange`.
    #[inline]
    pub(crate) fn note_edits(&mut self, change: JournalChange<'_>) {
        self.facts.add(DataFact::Collections);
        self.note(change);
    }

    /// Sets whether a replicated log says what is kept, with [`Journal::note_log`]. The backend's own changes are left
    /// out then, and a frame ends only behind a note or a turn, so no record of that log is split.
    pub fn follow_log(&mut self, follows: bool) {
        self.follows_log = follows;
        self.take_own_changes(false);
    }

    /// Sets whether the backend's own changes are collected although the journal follows a log.
    pub(crate) fn take_own_changes(&mut self, takes: bool) {
        self.on = self.spill.is_some() && (takes || !self.follows_log);
    }

    /// Adds a note that consists of these parts, and behind it `changes`, which must be whole records.
    #[inline]
    pub fn note_log(&mut self, shard: ShardId, parts: &[&[u8]], changes: &[u8]) {
        if self.spill.is_none() {
            return;
        }
        if !self.ready.is_empty() {
            self.ready.supply(&mut self.records, parts.iter().fold(changes.len(), |len, part| len.max(part.len())));
        }
        write_note(shard, parts, &mut self.records);
        reserve_long(&mut self.records, changes.len());
        self.records.extend_from_slice(changes);
        if self.records.len() >= MUCH {
            self.spill();
        }
    }

    /// As [`Journal::note_log`], for a note that output waits for only after [`Journal::await_frame`].
    pub fn note_ahead(&mut self, shard: ShardId, parts: &[&[u8]]) -> FrameMark {
        let before = self.records.len();
        self.note_log(shard, parts, &[]);
        self.waits.on_ahead(self.records.len().saturating_sub(before))
    }

    /// Has the output of this turn wait for a note that was written ahead.
    pub fn await_frame(&mut self, mark: FrameMark) {
        self.waits.need(mark);
    }

    /// As [`Journal::note_log`], for a record that an earlier note has, too. No output waits for this one.
    pub fn note_again(&mut self, shard: ShardId, parts: &[&[u8]], changes: &[u8]) {
        let before = self.records.len();
        self.note_log(shard, parts, changes);
        self.waits.on_again(self.records.len().saturating_sub(before));
    }

    /// Begins or ends changes that must stay in one frame, so that a crash leaves all of them or none. Calls nest.
    #[inline]
    pub fn keep_unsplit(&mut self, is_unsplit: bool) {
        if is_unsplit && self.records.len() >= MUCH && !self.follows_log {
            self.spill();
        }
        self.unsplit = if is_unsplit { self.unsplit + 1 } else { self.unsplit.saturating_sub(1) };
    }

    #[cold]
    fn spill(&mut self) {
        if self.unsplit > 0 && self.records.len() < MOST_UNSPLIT {
            return;
        }
        if let Some(mut spill) = self.spill.take() {
            self.take(&mut spill);
            self.spill = Some(spill);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::RefCell;
    use std::rc::Rc;

    /// An owned change.
    #[derive(Clone, Debug)]
    enum Owned {
        Put(Vec<u8>, Vec<u8>, Meta),
        Meta(Vec<u8>, Meta),
        Patch(Vec<u8>, u32, Vec<u8>, Meta),
        Cold(Vec<u8>, u32, Meta, u64),
        Remove(Vec<u8>),
        Clear(u16),
        End(u64),
        After(u64),
    }

    impl Owned {
        fn lend(&self) -> JournalChange<'_> {
            match self {
                Owned::Put(key, value, meta) => JournalChange::Put { key, value, meta: *meta },
                Owned::Meta(key, meta) => JournalChange::Meta { key, meta: *meta },
                Owned::Patch(key, at, bytes, meta) => JournalChange::Patch { key, at: *at, bytes, meta: *meta },
                Owned::Cold(key, len, meta, place) => {
                    JournalChange::Cold { key, len: *len, meta: *meta, place: ColdPlace::from_bits(*place) }
                }
                Owned::Remove(key) => JournalChange::Remove { key },
                Owned::Clear(shard) => JournalChange::Clear { shard: ShardId(*shard) },
                Owned::End(entries) => JournalChange::End { entries: *entries },
                Owned::After(length) => JournalChange::After { length: *length },
            }
        }
    }

    fn meta() -> impl Strategy<Value = Meta> {
        (any::<u64>(), any::<u16>(), prop_oneof![Just(0), any::<u64>()]).prop_map(|(hlc, node, expires_at)| Meta {
            version: Version { hlc: Hlc(hlc), node },
            expires_at,
            tombstone: false,
        })
    }

    fn change() -> impl Strategy<Value = Owned> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        prop_oneof![
            (bytes(), bytes(), meta()).prop_map(|(k, v, m)| Owned::Put(k, v, m)),
            (bytes(), meta()).prop_map(|(k, m)| Owned::Put(k, Vec::new(), Meta { tombstone: true, ..m })),
            (bytes(), meta()).prop_map(|(k, m)| Owned::Meta(k, m)),
            (bytes(), any::<u32>(), bytes(), meta()).prop_map(|(k, at, b, m)| Owned::Patch(k, at, b, m)),
            (bytes(), 1..MAX_VALUE_LEN as u32, meta(), any::<u64>()).prop_map(|(k, n, m, at)| Owned::Cold(k, n, m, at)),
            bytes().prop_map(Owned::Remove),
            any::<u16>().prop_map(Owned::Clear),
            any::<u64>().prop_map(Owned::End),
            any::<u64>().prop_map(Owned::After),
        ]
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(changes in prop::collection::vec(change(), 0..20)) {
            let mut bytes = Vec::new();
            changes.iter().for_each(|change| change.lend().write(&mut bytes));
            let read: Result<Vec<_>, _> = Changes::new(&bytes).collect();
            let lent: Vec<_> = changes.iter().map(Owned::lend).collect();
            prop_assert_eq!(read.unwrap(), lent);
        }

        /// Reading any bytes ends, with or without an error, and never goes beyond their end.
        #[test]
        fn nonsense_is_refused(bytes in prop::collection::vec(any::<u8>(), 0..200), cut in 0usize..200) {
            let _ = Changes::new(&bytes).last();
            let mut whole = Vec::new();
            JournalChange::Put { key: b"key", value: &bytes, meta: Meta::default() }.write(&mut whole);
            let cut = cut.min(whole.len() - 1);
            let read: Result<Vec<_>, _> = Changes::new(&whole[..cut]).collect();
            prop_assert_eq!(read.is_err(), cut > 0);
        }

        /// Every changed bit in a frame is detected, and a frame is not valid at another position or in another
        /// file.
        #[test]
        fn a_frame_covers_itself(
            records in prop::collection::vec(any::<u8>(), 1..100), position: u32, synced: u16, bit: prop::sample::Index,
        ) {
            let position = u64::from(position) + u64::from(synced);
            let frame = JournalFrame::new(&records, position, u64::from(synced), Hlc(77), 5);
            let head = frame.to_bytes();
            prop_assert_eq!(JournalFrame::from_bytes(&head, position), Some(frame));
            prop_assert!(frame.covers(&records, 5) && !frame.covers(&records, 6));
            prop_assert_eq!(JournalFrame::from_bytes(&head, position + 1), None);
            let mut bytes = [&head[..], &records].concat();
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = JournalFrame::from_bytes(bytes[..FRAME_HEAD].try_into().unwrap(), position);
            prop_assert!(read.is_none_or(|read| !read.covers(&bytes[FRAME_HEAD..], 5)));
        }
    }

    /// The fuzz target log_reader produced a tombstone with a value, which the store takes for an internal error.
    #[test]
    fn a_tombstone_has_no_value() {
        let meta = Meta { tombstone: true, ..Meta::default() };
        for (change, good) in [
            (JournalChange::Put { key: b"k", value: b"", meta }, true),
            (JournalChange::Put { key: b"k", value: b"v", meta }, false),
            (JournalChange::Meta { key: b"k", meta }, false),
            (JournalChange::Patch { key: b"k", at: 0, bytes: b"", meta }, false),
        ] {
            let mut bytes = Vec::new();
            change.write(&mut bytes);
            let read = Changes::new(&bytes).next();
            assert_eq!(read.is_some_and(|read| read == Ok(change)), good, "{change:?}");
        }
    }

    #[test]
    fn a_journal_notes_nothing_until_it_is_kept_and_spills_what_is_much() {
        let mut journal = Journal::default();
        journal.note(JournalChange::Remove { key: b"before" });
        assert!(journal.is_empty());
        let spilled = Rc::new(RefCell::new(Vec::new()));
        let to = spilled.clone();
        journal.keep_with(move |records| to.borrow_mut().push(records.len()));
        journal.note(JournalChange::Remove { key: b"k" });
        let mut taken = Vec::new();
        journal.take(|records| taken.extend_from_slice(records));
        assert_eq!(Changes::new(&taken).collect::<Vec<_>>(), [Ok(JournalChange::Remove { key: b"k" })]);
        journal.take(|_| panic!("there is nothing"));
        let value = vec![b'v'; 1 << 20];
        for _ in 0..5 {
            journal.note(JournalChange::Put { key: b"k", value: &value, meta: Meta::default() });
        }
        let spilled = spilled.borrow();
        assert!(spilled.len() == 1 && spilled[0] >= MUCH && !journal.is_empty(), "{spilled:?}");
    }
}

//! Recording: what a primary's commands change, and how to take it back.
//!
//! In an [open](ShardRole::Open) shard every change is noted twice, as [journal records](crate::journal): the state
//! afterwards, for the other replicas, and the state before, until the change is committed.
//!
//! ```text
//!   change ─▶ redo ── seal_changes(index) ──▶ a record of the replicated log
//!          └▶ undo ── commit(index) ──▶ dropped          roll_back ──▶ applied, newest first
//! ```
//!
//! The changes of a shard without a log go to the [backlog](super::backlog) instead, if there is one.
//!
//! The second byte of a `Remove` says why the key went: a [`RemovalCause`].
//!
//! Not here: applying changes (`replay.rs`), and the log itself (the crate `gridkv-cluster`).

use std::collections::VecDeque;
use std::ops::Range;

use slab::Slab;

use super::backlog::SoloBacklog;
use super::entries::lives;
use super::{Store, StoreError};
use crate::Millis;
use crate::collection::{Collection, CollectionChange, CollectionDraft};
use crate::digest::Digest;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};
use crate::record::prefetch_to_write;

/// An emptied buffer keeps this much memory. There are two for each shard.
const KEPT_BYTES: usize = 8 << 10;
/// Bytes of a change that are loaded ahead.
const USUAL_CHANGE: usize = 128;
/// The index of undo entries whose changes are in no record yet.
const UNSEALED: u64 = u64::MAX;
/// [`Store::is_uncommitted`] looks through so many changes at most.
const SEARCHED: usize = 64;

/// The part that a store plays for a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardRole {
    /// The shard has no replicated log.
    #[default]
    Unlogged,
    /// The store decides what changes, and records it.
    Open,
    /// Only [`Store::replay`] changes the shard. Expiry and eviction leave it alone.
    Closed,
}

/// Why a key was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RemovalCause {
    /// A command has deleted it.
    Deleted = 0,
    /// Its time was over.
    Expired = 1,
    /// Memory was needed.
    Evicted = 2,
}

impl RemovalCause {
    /// The cause in the bytes of a `Remove`.
    pub fn of(change: &[u8]) -> RemovalCause {
        match change.get(1) {
            Some(1) => RemovalCause::Expired,
            Some(2) => RemovalCause::Evicted,
            _ => RemovalCause::Deleted,
        }
    }

    /// Writes it into the bytes of a change. `Deleted` leaves any change as it is.
    pub(super) fn mark(self, change: &mut [u8]) {
        change[1] |= self as u8;
    }
}

/// One change that can be taken back.
#[derive(Clone, Copy, Debug)]
pub(super) struct UndoEntry {
    /// The record that has the change.
    index: u64,
    pub(super) hash: KeyHash,
    /// Bytes of the inverse change.
    bytes: u32,
    /// The length of the value before. Only a `Patch` needs it: the change may have made the value longer.
    /// From [`FROZEN`] on it names a frozen view instead.
    pub(super) value_len: u32,
}

/// Above the length of any value.
const FROZEN: u32 = 1 << 31;

impl UndoEntry {
    /// The place in [`Recordings::frozen`] of the collection on which its inverse builds.
    #[inline]
    pub(super) fn frozen(&self) -> Option<usize> {
        self.value_len.checked_sub(FROZEN).map(|place| place as usize)
    }
}

/// The uncommitted changes of a shard.
#[derive(Debug, Default)]
pub(super) struct Recording {
    pub(super) role: ShardRole,
    pub(super) redo: Vec<u8>,
    /// The inverse changes of `entries`, from `undo_start` on.
    undo: Vec<u8>,
    undo_start: usize,
    pub(super) entries: VecDeque<UndoEntry>,
}

impl Recording {
    /// The inverse changes, newest first.
    pub(super) fn inverses(&self) -> impl Iterator<Item = (UndoEntry, JournalChange<'_>)> {
        let mut end = self.undo.len();
        self.entries.iter().rev().map(move |entry| {
            let bytes = &self.undo[end - entry.bytes as usize..end];
            end -= bytes.len();
            (*entry, Changes::new(bytes).next().and_then(Result::ok).expect("this file has written it"))
        })
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        self.entries.iter().map(|entry| entry.hash)
    }

    #[inline]
    fn save(&mut self, hash: KeyHash, inverse: JournalChange<'_>, value_len: usize) {
        let before = self.undo.len();
        inverse.write(&mut self.undo);
        let bytes = (self.undo.len() - before) as u32;
        self.entries.push_back(UndoEntry { index: UNSEALED, hash, bytes, value_len: value_len as u32 });
    }

    /// Frees the bytes of entries that are gone.
    #[inline]
    fn compact(&mut self) {
        if self.entries.is_empty() {
            empty(&mut self.undo);
            self.undo_start = 0;
            if self.entries.capacity() * size_of::<UndoEntry>() > KEPT_BYTES {
                self.entries = VecDeque::new();
            }
        } else if self.undo_start > self.undo.len() / 2 {
            self.undo.drain(..std::mem::take(&mut self.undo_start));
        }
    }
}

#[inline]
fn empty(bytes: &mut Vec<u8>) {
    if bytes.capacity() > KEPT_BYTES {
        *bytes = Vec::new();
    } else {
        bytes.clear();
    }
}

/// The recordings of a store.
#[derive(Debug, Default)]
pub(super) struct Recordings {
    /// The collections that readers of the feed are copying; the one that was read last is last.
    pub(super) copied: Vec<super::collections::CopiedCollection>,
    /// By shard; empty until a shard gets a role.
    pub(super) shards: Vec<Recording>,
    /// How many shards have a role, and one more each for a backlog and for events.
    pub(super) logged: usize,
    /// Shards whose `redo` may have changes.
    pub(super) changed: Vec<ShardId>,
    /// The innermost is last.
    pub(super) attempts: Vec<super::attempts::Attempt>,
    pub(super) backlog: Option<Box<SoloBacklog>>,
    pub(super) backlog_limit: usize,
    /// Collections as they were before uncommitted changes.
    pub(super) frozen: Slab<Collection>,
}

/// What the code that changes entries calls: `save_…` before a change, `note_…` after it.
impl Store {
    /// Whether any shard has a role, or there is a backlog.
    #[inline(always)]
    pub(super) fn may_record(&self) -> bool {
        self.recordings.logged > 0
    }

    #[inline]
    pub(super) fn recording(&self, shard: ShardId) -> Option<&Recording> {
        self.recordings.shards.get(usize::from(shard.0 - self.config.owned.start))
    }

    #[inline]
    pub(super) fn recording_mut(&mut self, shard: ShardId) -> Option<&mut Recording> {
        self.recordings.shards.get_mut(usize::from(shard.0 - self.config.owned.start))
    }

    #[inline]
    pub(super) fn is_open(&self, shard: ShardId) -> bool {
        self.role(shard) == ShardRole::Open
    }

    /// Whether the changes of a shard are noted, for its log or for the backlog.
    #[inline]
    pub(super) fn is_recorded(&self, shard: ShardId) -> bool {
        self.may_record() && (self.is_open(shard) || self.has_backlog())
    }

    /// Whether it keeps a backlog for the change feed.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.recordings.backlog.is_some()
    }

    /// Saves the entry under a key, or that there is none. Of a cold value it saves the place, and reads no disk.
    pub(super) fn save_entry(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) {
        if self.has_backlog() {
            return;
        }
        let cold = self.entries.tiered().and_then(|tables| tables.cold_value(hash, key));
        if cold.is_none()
            && let Some((view, meta)) = self.entries.raw_collection(hash, key)
        {
            let frozen = view.freeze();
            let mut unedited = CollectionDraft::new(frozen.clone());
            let inverse = CollectionChange::record(key, unedited.invert(Version::ZERO).0, meta);
            return self.save_edits(shard, hash, inverse, Some(frozen));
        }
        let inverse = match cold {
            Some((place, shape, meta)) => JournalChange::Cold { key, len: shape.to_word(), meta, place },
            None => match self.entries.raw(hash, key) {
                Some(entry) => JournalChange::Put { key, value: entry.value, meta: entry.meta() },
                None => JournalChange::Remove { key },
            },
        };
        self.recordings.shards[usize::from(shard.0 - self.config.owned.start)].save(hash, inverse, 0);
    }

    /// Saves the inverse of a collection's change.
    pub(super) fn save_edits(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        inverse: JournalChange<'_>,
        frozen: Option<Collection>,
    ) {
        let place = frozen.map_or(0, |frozen| FROZEN as usize + self.recordings.frozen.insert(frozen));
        self.recordings.shards[usize::from(shard.0 - self.config.owned.start)].save(hash, inverse, place);
    }

    /// Saves the metadata of a live entry, the length of its value, and what it has of these bytes.
    pub(super) fn save_part(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], part: Range<usize>) {
        if self.has_backlog() {
            return;
        }
        let Some(entry) = self.entries.raw(hash, key) else { return };
        let len = entry.value.len();
        let (from, to) = (part.start.min(len), part.end.min(len));
        let inverse = JournalChange::Patch { key, at: from as u32, bytes: &entry.value[from..to], meta: entry.meta() };
        self.recordings.shards[usize::from(shard.0 - self.config.owned.start)].save(hash, inverse, len);
    }

    #[inline]
    fn redo(recordings: &mut Recordings, first: u16, shard: ShardId) -> &mut Vec<u8> {
        let redo = &mut recordings.shards[usize::from(shard.0 - first)].redo;
        if redo.is_empty() {
            recordings.changed.push(shard);
        }
        redo
    }

    #[inline]
    pub(super) fn note_change(&mut self, shard: ShardId, change: JournalChange<'_>) {
        if self.has_backlog() {
            return self.note_in_backlog(shard, change, RemovalCause::Deleted);
        }
        change.write(Store::redo(&mut self.recordings, self.config.owned.start, shard));
    }

    /// Notes these bytes of a value as they are now.
    pub(super) fn note_part(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], part: Range<usize>) {
        let Some(entry) = self.entries.raw(hash, key) else { return };
        if self.recordings.backlog.is_some() {
            let meta = entry.meta();
            return self.note_in_backlog(shard, JournalChange::Meta { key, meta }, RemovalCause::Deleted);
        }
        let change = JournalChange::Patch { key, at: part.start as u32, bytes: &entry.value[part], meta: entry.meta() };
        change.write(Store::redo(&mut self.recordings, self.config.owned.start, shard));
    }

    pub(super) fn note_removal(&mut self, shard: ShardId, key: &[u8], cause: RemovalCause) {
        if self.has_backlog() {
            return self.note_in_backlog(shard, JournalChange::Remove { key }, cause);
        }
        let redo = Store::redo(&mut self.recordings, self.config.owned.start, shard);
        let at = redo.len();
        JournalChange::Remove { key }.write(redo);
        cause.mark(&mut redo[at..]);
    }
}

/// What the replicated log calls.
impl Store {
    /// The part that this store plays for a shard.
    #[inline]
    pub fn role(&self, shard: ShardId) -> ShardRole {
        self.recording(shard).map_or(ShardRole::Unlogged, |recording| recording.role)
    }

    /// Sets that part. It takes the place of [`Store::set_shared`]. A log ends the backlog.
    pub fn set_role(&mut self, shard: ShardId, role: ShardRole) {
        if role != ShardRole::Unlogged {
            self.end_backlog(Millis::MAX);
        }
        self.recordings.shards.resize_with(self.config.owned.len(), Recording::default);
        let before = std::mem::replace(&mut self.recording_mut(shard).expect("a shard of this store").role, role);
        self.recordings.logged += usize::from(role != ShardRole::Unlogged);
        self.recordings.logged -= usize::from(before != ShardRole::Unlogged);
        self.leave_alone(shard, role == ShardRole::Closed);
    }

    /// Begins to load what each change of a shard updates.
    #[inline]
    pub fn prefetch_shard(&self, shard: ShardId) {
        prefetch_to_write(std::ptr::from_ref(&self.entries.books(shard).digest).cast(), size_of::<Digest>());
        if let Some(recording) = self.recording(shard) {
            prefetch_to_write(std::ptr::from_ref(recording).cast(), size_of::<Recording>());
        }
    }

    /// Begins to load the places where the next change of an open shard is noted.
    #[inline]
    pub fn prefetch_recording(&self, shard: ShardId) {
        if let Some(recording) = self.recording(shard).filter(|recording| recording.role == ShardRole::Open) {
            prefetch_to_write(recording.redo.as_ptr_range().end, USUAL_CHANGE);
            prefetch_to_write(recording.undo.as_ptr_range().end, USUAL_CHANGE);
            prefetch_to_write(recording.entries.as_slices().0.as_ptr().cast(), 1);
        }
    }

    /// Whether [`Store::next_changed`] may have a shard.
    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.recordings.changed.is_empty()
    }

    /// A shard with changes that nobody has taken. Expiry and eviction make some at any time.
    #[inline]
    pub fn next_changed(&mut self) -> Option<ShardId> {
        loop {
            let shard = self.recordings.changed.pop()?;
            if !self.untaken_changes(shard).is_empty() {
                return Some(shard);
            }
        }
    }

    /// The changes of a shard since the last [`Store::seal_changes`].
    #[inline]
    pub fn untaken_changes(&self, shard: ShardId) -> &[u8] {
        self.recording(shard).map_or(&[], |recording| &recording.redo)
    }

    /// Says that [`Store::untaken_changes`] are now in the record with this index.
    #[inline]
    pub fn seal_changes(&mut self, shard: ShardId, index: u64) {
        self.events.iter_mut().for_each(|events| events.on_seal(shard, index));
        let Some(recording) = self.recording_mut(shard) else { return };
        empty(&mut recording.redo);
        recording.entries.iter_mut().rev().take_while(|e| e.index == UNSEALED).for_each(|entry| entry.index = index);
    }

    /// Drops the undo of the records up to this index.
    #[inline]
    pub fn commit(&mut self, shard: ShardId, index: u64) {
        self.events.iter_mut().for_each(|events| events.on_commit(shard, index));
        let Recordings { shards, frozen, .. } = &mut self.recordings;
        let Some(recording) = shards.get_mut(usize::from(shard.0 - self.config.owned.start)) else { return };
        while let Some(entry) = recording.entries.front().filter(|entry| entry.index <= index) {
            recording.undo_start += entry.bytes as usize;
            if let (Some(place), Some(tables)) = (entry.frozen(), self.entries.in_memory_mut()) {
                tables.large.dropped.add(frozen.remove(place));
            }
            recording.entries.pop_front();
        }
        recording.compact();
    }

    /// Takes back the changes of all records after this index, and those that are in no record.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the shard is in no state that it ever had.
    pub fn roll_back(&mut self, shard: ShardId, index: u64) -> Result<(), StoreError> {
        self.events.iter_mut().for_each(|events| events.on_roll_back(shard, index));
        let Some(Recording { entries, .. }) = self.recording(shard) else { return Ok(()) };
        self.roll_back_to(shard, entries.len() - entries.iter().rev().take_while(|it| it.index > index).count(), 0)
    }

    /// Takes back all but so many changes of a shard. So many bytes of its untaken changes stay.
    pub(super) fn roll_back_to(&mut self, shard: ShardId, entries: usize, redo: usize) -> Result<(), StoreError> {
        let Some(recording) = self.recording_mut(shard) else { return Ok(()) };
        // Its place stays `Unlogged` meanwhile, so nothing is recorded.
        let mut recording = std::mem::take(recording);
        let events = self.events.take();
        let (mut result, mut undone, mut bytes) = (Ok(()), 0, 0);
        for (entry, inverse) in recording.inverses().take(recording.entries.len() - entries) {
            match entry.frozen().map(|place| self.recordings.frozen.remove(place)).zip(CollectionChange::of(&inverse)) {
                Some((frozen, inverse)) => self.undo_from(frozen, entry.hash, inverse),
                None => result = result.and(self.undo(shard, entry, inverse)),
            }
            (undone, bytes) = (undone + 1, bytes + entry.bytes as usize);
        }
        recording.entries.truncate(recording.entries.len() - undone);
        recording.undo.truncate(recording.undo.len() - bytes);
        recording.compact();
        recording.redo.truncate(redo);
        recording.redo.shrink_to(KEPT_BYTES);
        *self.recording_mut(shard).expect("taken above") = recording;
        self.events = events;
        result
    }

    /// Bytes of a shard's undo.
    #[inline]
    pub fn undo_bytes(&self, shard: ShardId) -> usize {
        self.recording(shard).map_or(0, |recording| recording.undo.len() - recording.undo_start)
    }

    /// Whether a key may show a change that is not committed.
    pub fn is_uncommitted(&self, hash: KeyHash) -> bool {
        self.recording(self.entries.shard_of(hash))
            .is_some_and(|recording| recording.entries.len() > SEARCHED || recording.hashes().any(|own| own == hash))
    }

    /// Whether the entry under a key, or a field of it, has expired, and is still there.
    pub fn has_expired(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> bool {
        let known = self.entries.facts(hash, key);
        known.is_some_and(|known| !known.meta.tombstone && !lives(known.meta, now))
            || self.with_expired_fields(hash, key, now).is_some()
    }
}

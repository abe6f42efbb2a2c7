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
//! The changes of a shard without a log go to the backlog (`feed.rs`) instead, if there is one.
//!
//! The second byte of a `Remove` says why the key went: a [`RemovalCause`].
//!
//! Not here: attempts (`attempts.rs`), applying changes (`store/replay.rs`), and the log itself (`gridkv-cluster`).

mod attempts;
mod feed;

use std::collections::VecDeque;
use std::ops::Range;

use slab::Slab;

use crate::Millis;
use crate::buffer::{HeadedBuffer, LONG, ReadyMemory};
use crate::collection::{Collection, CollectionChange, CollectionDraft};
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};
use crate::record::{Meta, prefetch_to_write};
#[cfg(doc)]
use crate::store::Store;
use crate::store::backlog::SoloBacklog;
use crate::store::{CopiedString, RemovalCause, ShardRole, StoreConfig, StoredEntries};
use attempts::Attempt;

/// Bytes of a change that are loaded ahead.
const USUAL_CHANGE: usize = 128;
/// [`ChangeRecorder::is_uncommitted`] looks through so many changes at most.
const SEARCHED: usize = 64;
/// An emptied buffer keeps this much memory.
const KEPT_BYTES: usize = 8 << 10;
/// The index of undo entries whose changes are in no record yet.
const UNSEALED: u64 = u64::MAX;

/// One change that can be taken back.
#[derive(Clone, Copy, Debug)]
pub(super) struct UndoEntry {
    /// The record that has the change.
    index: u64,
    pub(super) hash: KeyHash,
    /// Bytes of the inverse change.
    bytes: u32,
    /// The length of the value before. Only a `Patch` needs it: the change may have made the value longer.
    /// From [`FROZEN`] on it names a frozen view instead, or is [`LONG_STRING`].
    pub(super) value_len: u32,
}

/// Above the length of any value.
const FROZEN: u32 = 1 << 31;
/// The inverse is a `Put` whose value is among the long strings of its shard.
const LONG_STRING: u32 = FROZEN - 1;

impl UndoEntry {
    /// The place in the recorder's `frozen` of the collection on which its inverse builds.
    #[inline]
    fn frozen(&self) -> Option<usize> {
        self.value_len.checked_sub(FROZEN).map(|place| place as usize)
    }
}

/// The uncommitted changes of a shard.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct ShardRecording {
    role: ShardRole,
    redo: HeadedBuffer,
    /// The inverse changes of `entries`, from `undo_start` on.
    undo: Vec<u8>,
    undo_start: usize,
    entries: VecDeque<UndoEntry>,
    /// Oldest first, and their bytes. In `undo` they would be copied, and moved again with each commit.
    long_strings: VecDeque<CopiedString>,
    long_bytes: usize,
}

impl ShardRecording {
    /// The inverse changes, newest first.
    pub(super) fn inverses(&self) -> impl Iterator<Item = (UndoEntry, JournalChange<'_>)> {
        let (mut end, mut long_strings) = (self.undo.len(), self.long_strings.iter().rev());
        self.entries.iter().rev().map(move |entry| {
            let bytes = &self.undo[end - entry.bytes as usize..end];
            end -= bytes.len();
            let mut inverse = Changes::new(bytes).next().and_then(Result::ok).expect("this file has written it");
            if let (JournalChange::Put { value, .. }, LONG_STRING) = (&mut inverse, entry.value_len) {
                *value = long_strings.next().expect("it was kept with its entry");
            }
            (*entry, inverse)
        })
    }

    /// The inverses of all but the oldest `kept` changes, newest first.
    pub(super) fn inverses_after(&self, kept: usize) -> impl Iterator<Item = (UndoEntry, JournalChange<'_>)> {
        self.inverses().take(self.entries.len() - kept)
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

    #[cold]
    fn save_long(&mut self, entries: &mut StoredEntries, hash: KeyHash, key: &[u8]) {
        let ahead = entries.copied_ahead(hash, key);
        let entry = entries.raw(hash, key).expect("the caller has seen it");
        self.save(hash, JournalChange::Put { key, value: &[], meta: entry.meta() }, LONG_STRING as usize);
        self.long_strings.push_back(CopiedString::of(entry.value, ahead));
        self.long_bytes += entry.value.len();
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

/// The uncommitted changes of a store, its attempts and its backlog.
#[derive(Debug)]
pub struct ChangeRecorder {
    keyspace: Keyspace,
    owned: Range<u16>,
    /// By shard; empty until a shard gets a role.
    shards: Vec<ShardRecording>,
    /// How many shards have a role, and one more each for a backlog and for events.
    logged: usize,
    /// How many shards are closed.
    closed: usize,
    /// Shards whose `redo` may have changes.
    changed: Vec<ShardId>,
    /// The buffer of the last `redo` that was sealed. The next one takes it, because it is in the CPU's cache.
    spare_redo: HeadedBuffer,
    /// The innermost is last.
    attempts: Vec<Attempt>,
    backlog: Option<Box<SoloBacklog>>,
    backlog_limit: usize,
    /// Most bytes that the memory limit allows a backlog.
    backlog_room: u64,
    /// Collections as they were before uncommitted changes.
    frozen: Slab<Collection>,
}

impl ChangeRecorder {
    pub(super) fn new(config: &StoreConfig) -> ChangeRecorder {
        ChangeRecorder {
            keyspace: config.keyspace,
            owned: config.owned.clone(),
            shards: Vec::new(),
            logged: 0,
            closed: 0,
            changed: Vec::new(),
            spare_redo: HeadedBuffer::default(),
            attempts: Vec::new(),
            backlog: None,
            backlog_limit: 0,
            backlog_room: feed::backlog_room(config.max_memory),
            frozen: Slab::new(),
        }
    }

    /// Says that events have begun or ended. They count for [`ChangeRecorder::may_record`], so that SET has one check.
    pub(super) fn count_events(&mut self, were_noted: bool, are_noted: bool) {
        self.logged = self.logged + usize::from(are_noted) - usize::from(were_noted);
    }
}

/// What the code that changes entries calls: `save_…` before a change, `note_…` after it.
impl ChangeRecorder {
    /// Whether any shard has a role, or there is a backlog.
    #[inline(always)]
    pub(super) fn may_record(&self) -> bool {
        self.logged > 0
    }

    #[inline]
    pub(super) fn recording(&self, shard: ShardId) -> Option<&ShardRecording> {
        self.shards.get(usize::from(shard.0 - self.owned.start))
    }

    #[inline]
    fn recording_mut(&mut self, shard: ShardId) -> Option<&mut ShardRecording> {
        self.shards.get_mut(usize::from(shard.0 - self.owned.start))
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

    /// Saves the entry under a key, or that there is none. Of a cold value it saves the place, and reads no disk.
    pub(super) fn save_entry(&mut self, entries: &mut StoredEntries, shard: ShardId, hash: KeyHash, key: &[u8]) {
        if self.has_backlog() {
            return;
        }
        let cold = entries.tiered().and_then(|tables| tables.cold_value(hash, key));
        if cold.is_none()
            && let Some((view, meta)) = entries.raw_collection(hash, key)
        {
            let frozen = view.freeze();
            let mut unedited = CollectionDraft::new(frozen.clone());
            let inverse = CollectionChange::record(key, unedited.invert(Version::ZERO).0, meta);
            return self.save_edits(shard, hash, inverse, Some(frozen));
        }
        let inverse = match cold {
            Some((place, shape, meta)) => JournalChange::Cold { key, len: shape.to_word(), meta, place },
            None => match entries.raw(hash, key) {
                Some(entry) if entry.value.len() >= LONG => {
                    return self.shards[usize::from(shard.0 - self.owned.start)].save_long(entries, hash, key);
                }
                Some(entry) => JournalChange::Put { key, value: entry.value, meta: entry.meta() },
                None => JournalChange::Remove { key },
            },
        };
        self.shards[usize::from(shard.0 - self.owned.start)].save(hash, inverse, 0);
    }

    /// Saves the inverse of a collection's change.
    pub(super) fn save_edits(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        inverse: JournalChange<'_>,
        frozen: Option<Collection>,
    ) {
        let place = frozen.map_or(0, |frozen| FROZEN as usize + self.frozen.insert(frozen));
        self.shards[usize::from(shard.0 - self.owned.start)].save(hash, inverse, place);
    }

    /// Saves the metadata of a live entry, the length of its value, and what it has of these bytes.
    pub(super) fn save_part(
        &mut self,
        entries: &mut StoredEntries,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        part: Range<usize>,
    ) {
        if self.has_backlog() {
            return;
        }
        let Some(entry) = entries.raw(hash, key) else { return };
        let len = entry.value.len();
        let (from, to) = (part.start.min(len), part.end.min(len));
        let inverse = JournalChange::Patch { key, at: from as u32, bytes: &entry.value[from..to], meta: entry.meta() };
        self.shards[usize::from(shard.0 - self.owned.start)].save(hash, inverse, len);
    }

    #[inline]
    fn redo(&mut self, shard: ShardId) -> &mut HeadedBuffer {
        let redo = &mut self.shards[usize::from(shard.0 - self.owned.start)].redo;
        if redo.is_empty() {
            self.changed.push(shard);
            if redo.capacity() == 0 {
                std::mem::swap(redo, &mut self.spare_redo);
            }
        }
        redo
    }

    #[inline]
    pub(super) fn note_change(&mut self, shard: ShardId, change: JournalChange<'_>, ready: &mut ReadyMemory) {
        if self.has_backlog() {
            return self.note_in_backlog(shard, change, RemovalCause::Deleted);
        }
        let redo = self.redo(shard);
        let value = change.write_head(redo.end());
        redo.append(value, ready);
    }

    /// The same for the change of a collection, whose buffer it takes over.
    #[cold]
    pub(super) fn note_long_edits(&mut self, shard: ShardId, key: &[u8], edits: HeadedBuffer, meta: Meta) {
        let change = CollectionChange::record(key, &edits, meta);
        if self.has_backlog() {
            return self.note_in_backlog(shard, change, RemovalCause::Deleted);
        }
        let redo = self.redo(shard);
        change.write_head(redo.end());
        redo.join(edits);
    }

    /// Notes these bytes of a value as they are now. The caller may know that they are those that were `given`.
    pub(super) fn note_part(
        &mut self,
        entries: &mut StoredEntries,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        (part, given): (Range<usize>, Option<&[u8]>),
        ready: &mut ReadyMemory,
    ) {
        let Some(entry) = entries.raw(hash, key) else { return };
        let (at, bytes) = (part.start as u32, given.unwrap_or(&entry.value[part]));
        self.note_change(shard, JournalChange::Patch { key, at, bytes, meta: entry.meta() }, ready);
    }

    pub(super) fn note_removal(&mut self, shard: ShardId, key: &[u8], cause: RemovalCause) {
        if self.has_backlog() {
            return self.note_in_backlog(shard, JournalChange::Remove { key }, cause);
        }
        let redo = self.redo(shard).end();
        let at = redo.len();
        JournalChange::Remove { key }.write(redo);
        cause.mark(&mut redo[at..]);
    }
}

/// What the replicated log calls, itself or through the store.
impl ChangeRecorder {
    /// The part that the store plays for a shard.
    #[inline]
    pub fn role(&self, shard: ShardId) -> ShardRole {
        self.recording(shard).map_or(ShardRole::Unlogged, |recording| recording.role)
    }

    pub(super) fn set_role(&mut self, shard: ShardId, role: ShardRole) {
        if role != ShardRole::Unlogged {
            self.end_backlog(Millis::MAX);
        }
        self.shards.resize_with(self.owned.len(), ShardRecording::default);
        let before = std::mem::replace(&mut self.recording_mut(shard).expect("a shard of this store").role, role);
        self.logged += usize::from(role != ShardRole::Unlogged);
        self.logged -= usize::from(before != ShardRole::Unlogged);
        self.closed += usize::from(role == ShardRole::Closed);
        self.closed -= usize::from(before == ShardRole::Closed);
    }

    /// Whether some shard is [closed](ShardRole::Closed).
    #[inline]
    pub fn has_closed_shards(&self) -> bool {
        self.closed > 0
    }

    /// Begins to load what [`ChangeRecorder::prefetch_recording`] needs.
    #[inline]
    pub fn prefetch_shard(&self, shard: ShardId) {
        if let Some(recording) = self.recording(shard) {
            prefetch_to_write(std::ptr::from_ref(recording).cast(), size_of::<ShardRecording>());
        }
    }

    /// Begins to load the places where the next change of an open shard is noted.
    #[inline]
    pub fn prefetch_recording(&self, shard: ShardId) {
        if let Some(recording) = self.recording(shard).filter(|recording| recording.role == ShardRole::Open) {
            prefetch_to_write(recording.undo.as_ptr_range().end, USUAL_CHANGE);
            prefetch_to_write(recording.entries.as_slices().0.as_ptr().cast(), 1);
        }
    }

    /// Whether [`ChangeRecorder::next_changed`] may have a shard.
    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// A shard with changes that nobody has taken. Expiry and eviction make some at any time.
    #[inline]
    pub fn next_changed(&mut self) -> Option<ShardId> {
        loop {
            let shard = self.changed.pop()?;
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

    /// The same in their own buffer, from an offset on, for a log that keeps long ones without a copy. Seal them next.
    pub fn take_changes(&mut self, shard: ShardId) -> (Vec<u8>, usize) {
        let redo = self.recording_mut(shard).map(|recording| std::mem::take(&mut recording.redo));
        let (mut bytes, start) = redo.unwrap_or_default().into_parts();
        if bytes.len() < LONG {
            bytes.shrink_to_fit();
        }
        (bytes, start)
    }

    /// The hash of the key that the record with this index changes, if that is the shard's last and has one change.
    #[inline]
    pub fn only_key_of(&self, shard: ShardId, index: u64) -> Option<KeyHash> {
        let mut newest = self.recording(shard)?.entries.iter().rev();
        let last = newest.next().filter(|last| last.index == index)?;
        newest.next().is_none_or(|before| before.index != index).then_some(last.hash)
    }

    /// See [`Store::seal_changes`].
    #[inline]
    pub(super) fn seal(&mut self, shard: ShardId, index: u64) {
        let Some(recording) = self.shards.get_mut(usize::from(shard.0 - self.owned.start)) else { return };
        recording.redo.truncate(0);
        empty(recording.redo.end());
        self.changed.pop_if(|changed| *changed == shard);
        if recording.redo.capacity() > 0 {
            self.spare_redo = std::mem::take(&mut recording.redo);
        }
        recording.entries.iter_mut().rev().take_while(|e| e.index == UNSEALED).for_each(|entry| entry.index = index);
    }

    /// Drops the undo of the records up to this index.
    #[inline]
    pub(super) fn commit(&mut self, entries: &mut StoredEntries, shard: ShardId, index: u64) {
        let Some(recording) = self.shards.get_mut(usize::from(shard.0 - self.owned.start)) else { return };
        while let Some(entry) = recording.entries.front().filter(|entry| entry.index <= index) {
            recording.undo_start += entry.bytes as usize;
            if entry.value_len >= LONG_STRING {
                match entry.frozen() {
                    Some(place) => entries.free_later(self.frozen.remove(place)),
                    None => recording.long_bytes -= recording.long_strings.pop_front().map_or(0, |it| it.len()),
                }
            }
            recording.entries.pop_front();
        }
        recording.compact();
    }

    /// How many uncommitted changes of a shard are in the records up to this index.
    pub(super) fn changes_up_to(&self, shard: ShardId, index: u64) -> usize {
        let Some(ShardRecording { entries, .. }) = self.recording(shard) else { return 0 };
        entries.len() - entries.iter().rev().take_while(|it| it.index > index).count()
    }

    /// Takes the recording of a shard out for a rollback. The shard is `Unlogged` meanwhile, so nothing is recorded.
    pub(super) fn suspend(&mut self, shard: ShardId) -> Option<ShardRecording> {
        self.recording_mut(shard).map(std::mem::take)
    }

    /// Puts it back, with only the oldest `kept` changes, and so many bytes of the untaken ones.
    pub(super) fn resume(&mut self, shard: ShardId, mut recording: ShardRecording, kept: usize, redo: usize) {
        for _ in recording.entries.range(kept..).filter(|entry| entry.value_len == LONG_STRING) {
            recording.long_bytes -= recording.long_strings.pop_back().map_or(0, |it| it.len());
        }
        let undone: usize = recording.entries.drain(kept..).map(|entry| entry.bytes as usize).sum();
        recording.undo.truncate(recording.undo.len() - undone);
        recording.compact();
        recording.redo.truncate(redo);
        recording.redo.end().shrink_to(KEPT_BYTES);
        *self.recording_mut(shard).expect("it was suspended") = recording;
    }

    /// The collection on which the inverse of a change builds, if that is a frozen one.
    pub(super) fn frozen(&self, entry: UndoEntry) -> Option<&Collection> {
        entry.frozen().map(|place| &self.frozen[place])
    }

    /// The same for a change that is taken back now.
    pub(super) fn take_frozen(&mut self, entry: UndoEntry) -> Option<Collection> {
        entry.frozen().map(|place| self.frozen.remove(place))
    }

    /// Bytes of a shard's undo.
    #[inline]
    pub fn undo_bytes(&self, shard: ShardId) -> usize {
        self.recording(shard).map_or(0, |recording| recording.undo.len() - recording.undo_start + recording.long_bytes)
    }

    /// Whether a key may show a change that is not committed.
    pub fn is_uncommitted(&self, hash: KeyHash) -> bool {
        self.recording(self.keyspace.shard(hash))
            .is_some_and(|recording| recording.entries.len() > SEARCHED || recording.hashes().any(|own| own == hash))
    }
}

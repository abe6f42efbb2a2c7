//! What a store does ahead, in slices, for a request that copies a long value. The request waits, and then runs in one
//! step like any other.
//!
//! | made ahead | so that the step |
//! |---|---|
//! | the pages of a new record, and of [buffers](crate::buffer) for a reply or a log | copies without page faults |
//! | a copy of the stored string, which an undo, a reply and a new key share | does not copy it out of the store |
//!
//! All of it is only a cache. The copy is named by its version, and a request that finds nothing does the work at once
//! and is as right. That happens if another request has changed the key, or if there is no place or no memory.
//!
//! Not here: what a command needs (`command/copies.rs`), and holding requests back (the driver).

use std::ops::Deref;
use std::sync::Arc;

use super::{ResultRoom, Store, StoredEntries};
use crate::Millis;
use crate::buffer::{self, LONG, ReadyBuffer, SLICE};
use crate::collection::{CollectionChange, CollectionEdit};
use crate::hash::KeyHash;
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};

/// Most keys of a core for which this work is done at once.
const MOST_KEYS: usize = 4;
/// On a core whose turns are long, a request runs after this time with what is ready. Others may time out behind it.
const PATIENCE_MS: Millis = 1000;
/// How long the results wait for their request, which may have been given up.
const KEPT_MS: Millis = 200;
/// A long element is among the first edits of its change.
const FIRST_EDITS: usize = 4;

/// The long copies of one request. Lengths below [`LONG`] count as none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongCopies<'a> {
    /// The key whose string it takes out of the store, and the length of that.
    pub(crate) taken: Option<(&'a [u8], usize)>,
    /// Bytes of key and value in a new record.
    pub(crate) record: usize,
    /// So many buffers get so many bytes.
    pub(crate) buffers: (usize, usize),
}

/// A string outside of its record.
#[derive(Clone, Debug)]
pub(crate) enum CopiedString {
    Own(Vec<u8>),
    Ahead(Arc<Vec<u8>>),
}

impl CopiedString {
    /// `ahead` is what [`StoredEntries::copied_ahead`] has said about this value.
    #[inline]
    pub(crate) fn of(value: &[u8], ahead: Option<CopiedString>) -> CopiedString {
        ahead.unwrap_or_else(|| CopiedString::Own(value.to_vec()))
    }
}

impl Deref for CopiedString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            CopiedString::Own(bytes) => bytes,
            CopiedString::Ahead(bytes) => bytes,
        }
    }
}

/// The first bytes of one version of a string, or all of them.
#[derive(Debug)]
pub(super) struct StringCopy {
    key: Vec<u8>,
    version: Version,
    bytes: Arc<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopiesStage {
    /// Since that time; `None` before the first step.
    Working(Option<Millis>),
    Ready(Millis),
    /// Its request has run in this turn.
    Given,
}

/// The work for one key.
#[derive(Debug)]
pub(super) struct CopiesAhead {
    hash: KeyHash,
    stage: CopiesStage,
    string: Option<StringCopy>,
    record: Option<usize>,
    buffers: Vec<ReadyBuffer>,
    _room: ResultRoom,
}

impl CopiesAhead {
    pub(super) fn is_working_for(&self, hash: KeyHash) -> bool {
        self.hash == hash && matches!(self.stage, CopiesStage::Working(_))
    }

    /// Copies or touches one slice. Returns true if none is left.
    fn step(&mut self, entries: &mut StoredEntries) -> bool {
        if let Some(copy) = &mut self.string {
            let (bytes, done) = (entries.string_at(self.hash, &copy.key, copy.version), copy.bytes.len());
            match bytes.map(|bytes| &bytes[done..]) {
                Some([]) => {}
                Some(rest) => {
                    Arc::make_mut(&mut copy.bytes).extend_from_slice(&rest[..rest.len().min(SLICE)]);
                    return false;
                }
                None => self.string = None,
            }
        }
        self.record.is_none_or(|bytes| entries.touch_record(bytes))
            && self.buffers.iter_mut().all(ReadyBuffer::touch_slice)
    }
}

impl StoredEntries {
    /// The string under a key, if memory has that version of it.
    fn string_at(&mut self, hash: KeyHash, key: &[u8], version: Version) -> Option<&[u8]> {
        let is_at_hand = !self.is_cold(hash, key);
        is_at_hand.then(|| self.raw(hash, key))?.filter(|entry| entry.version == version).map(|entry| entry.value)
    }

    /// The string under a key, if it was copied ahead for the request that runs.
    #[inline]
    pub(crate) fn copied_ahead(&mut self, hash: KeyHash, key: &[u8]) -> Option<CopiedString> {
        let copy = self.copied.as_ref().filter(|copy| copy.key == key)?;
        let (version, bytes) = (copy.version, copy.bytes.clone());
        (self.string_at(hash, key, version)?.len() == bytes.len()).then_some(CopiedString::Ahead(bytes))
    }
}

impl Store {
    /// Whether a request about this hash may run. If so, it must run in this turn to profit. If not, the work has
    /// begun, and [`Store::take_unblocked`] will name its shard. `None` if it makes no long copies.
    pub(crate) fn prepare_copies(&mut self, hash: KeyHash, copies: LongCopies<'_>) -> Option<bool> {
        let taken = copies.taken.filter(|(_, len)| *len >= LONG);
        let record = Some(copies.record).filter(|bytes| *bytes >= LONG);
        let (count, len) = if copies.buffers.1 >= LONG { copies.buffers } else { (0, 0) };
        let bytes = taken.map_or(0, |(_, len)| len) + record.unwrap_or(0) + count * len;
        if bytes == 0 {
            return None;
        }
        match self.copies.iter_mut().find(|ahead| ahead.hash == hash) {
            Some(CopiesAhead { stage: CopiesStage::Working(_), .. }) => {}
            Some(ahead) => {
                ahead.stage = CopiesStage::Given;
                ahead.buffers.drain(..).for_each(ReadyBuffer::offer);
                self.entries.copied = ahead.string.take().or(self.entries.copied.take());
                return Some(true);
            }
            None => {
                let mut room = self.result_room();
                if self.copies.len() >= MOST_KEYS || room.hold(bytes).is_err() {
                    return Some(true);
                }
                let string = taken.map(|(key, len)| StringCopy {
                    key: key.to_vec(),
                    version: self.entries.newest(hash, key),
                    bytes: Arc::new(Vec::with_capacity(len)),
                });
                let (stage, buffers) =
                    (CopiesStage::Working(None), (0..count).map(|_| ReadyBuffer::new(len)).collect());
                self.copies.push(CopiesAhead { hash, stage, string, record, buffers, _room: room });
            }
        }
        self.note_waiting(self.entries.shard_of(hash));
        Some(false)
    }

    /// As [`Spec::prepare_copies`](crate::command::Spec::prepare_copies), for one copy of a request that is passed on.
    pub fn prepare_buffer(&mut self, hash: KeyHash, len: usize) -> Option<bool> {
        // It may run on this core next, and needs other work then. A neighbouring hash has the same shard.
        self.prepare_copies(KeyHash(hash.0 ^ 1), LongCopies { buffers: (1, len), ..LongCopies::default() })
    }

    /// Takes the work for one key a slice further, and frees what has served or is not wanted. Returns whether it has
    /// worked, and whether a request may run now.
    pub(super) fn step_copies(&mut self, now: Millis) -> (bool, bool) {
        let Store { copies, entries, .. } = self;
        let is_over = |ahead: &mut CopiesAhead| match ahead.stage {
            CopiesStage::Working(_) => false,
            CopiesStage::Ready(since) => now.abs_diff(since) > KEPT_MS,
            CopiesStage::Given => true,
        };
        let mut has_news = false;
        for ahead in copies.extract_if(.., is_over) {
            ahead.record.into_iter().for_each(|bytes| entries.forget_touched_record(bytes));
            buffer::withdraw_offers();
            (entries.copied, has_news) = (None, true);
        }
        let mut has_worked = false;
        for ahead in copies {
            let CopiesStage::Working(since) = &mut ahead.stage else { continue };
            let is_first = !std::mem::replace(&mut has_worked, true);
            if now.abs_diff(*since.get_or_insert(now)) > PATIENCE_MS || is_first && ahead.step(entries) {
                (ahead.stage, has_news) = (CopiesStage::Ready(now), true);
            }
        }
        (has_worked, has_news)
    }

    /// Whether any string may be so long that a short request copies much.
    #[inline]
    pub fn has_long_strings(&self) -> bool {
        self.entries.in_memory().is_some_and(|tables| tables.arena().has_sliced_records())
    }

    /// The length of the string under a key and whether it expires, if it is in memory.
    pub(crate) fn string_in_memory(&mut self, hash: KeyHash, key: &[u8]) -> Option<(usize, bool)> {
        let is_there = self.entries.typed_meta(hash, key)?.1.is_none() && !self.entries.is_cold(hash, key);
        let facts = self.entries.facts(hash, key).filter(|facts| is_there && !facts.meta.tombstone)?;
        Some((facts.value_len, facts.meta.expires_at != 0))
    }

    /// How many logs get a copy of a change to this hash: the replicated one, and the one on disk.
    pub(crate) fn logs_of(&mut self, hash: KeyHash) -> usize {
        usize::from(self.has_undo(hash)) + usize::from(self.entries.journal().is_some())
    }

    /// Whether a change to this hash keeps the state before it.
    pub(crate) fn has_undo(&self, hash: KeyHash) -> bool {
        self.recorder.is_open(self.entries.shard_of(hash))
    }

    /// Whether [`Store::replay`] of these changes may run, or must wait for the pages of its first long copy.
    pub fn is_ready_to_replay(&mut self, changes: &[u8]) -> bool {
        let mut changes = Changes::new(changes).map_while(Result::ok);
        changes.find_map(|change| self.prepare_replay(change)) != Some(false)
    }

    fn prepare_replay(&mut self, change: JournalChange<'_>) -> Option<bool> {
        let (key, meta, new) = match change {
            JournalChange::Put { key, value, meta } if value.len() >= LONG => (key, meta, value),
            JournalChange::Patch { key, bytes, meta, .. } if bytes.len() >= LONG => (key, meta, bytes),
            JournalChange::Meta { key, meta } => (key, meta, &[][..]),
            _ => return None,
        };
        let hash = Some(self.locate(key)).filter(|hash| self.entries.owns(*hash))?;
        let (old, mut buffers) = (self.string_in_memory(hash, key), usize::from(self.entries.journal().is_some()));
        let len = match (change, CollectionChange::of(&change)) {
            (_, Some(change)) => {
                let is_long = |edit| {
                    matches!(edit, CollectionEdit::Put(it) | CollectionEdit::Insert(_, it)
                        if it.name.len() + it.value.len() >= LONG)
                };
                // A change of many elements is rehearsed over many turns.
                CollectionEdit::all(change.kind, change.edits).take(FIRST_EDITS).any(is_long).then_some(())?;
                buffers += 1;
                0
            }
            (JournalChange::Patch { at, .. }, _) => old?.0.max(at as usize + new.len()),
            (JournalChange::Meta { .. }, _) => old?.0,
            _ => new.len(),
        };
        let record = if old == Some((len, meta.expires_at != 0)) { 0 } else { key.len() + len };
        self.prepare_copies(hash, LongCopies { taken: None, record, buffers: (buffers, new.len()) })
    }
}

//! A command whose keys are in several stores runs on a scratch store, so no command is written twice.
//!
//! ```text
//!   owners ── lend ──▶ strings, frozen views ──▶ run_on_lent ──▶ what has changed ── take_over ──▶ owners
//! ```
//!
//! An edited collection returns as its edits, so a pop costs the same at any length, also in the log.
//!
//! Contract: nobody else changes these keys in between.

use std::collections::BTreeMap;

use super::{CHANGED, Growth, refusal};
use crate::Millis;
use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionKind};
use crate::events::KeyEvent;
use crate::hlc::Version;
use crate::journal::Changes;
use crate::record::Meta;
use crate::store::{Store, StoreError, key_of};

#[derive(Clone, Debug)]
pub(super) enum LentValue {
    Absent,
    String(Vec<u8>),
    Whole(Collection),
    /// With the version on which they build.
    Edits(CollectionKind, Version, Vec<u8>),
}

/// A key on its way to a scratch store, or back.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct LentEntry {
    pub key: Vec<u8>,
    pub(super) value: LentValue,
    pub(super) meta: Meta,
    pub(super) events: Vec<KeyEvent>,
    /// Whether it is a change that needs room.
    pub grows: bool,
}

impl LentEntry {
    pub(super) fn new(key: Vec<u8>, value: LentValue, meta: Meta) -> LentEntry {
        LentEntry { key, value, meta, events: Vec::new(), grows: false }
    }

    /// About how many bytes it has, and [writes](LentEntry::write).
    pub fn bytes(&self) -> usize {
        size_of::<LentEntry>()
            + self.key.len()
            + match &self.value {
                LentValue::Absent => 0,
                LentValue::String(bytes) | LentValue::Edits(.., bytes) => bytes.len(),
                LentValue::Whole(collection) => collection.view().memory_bytes(),
            }
    }

    /// The part of them that a frozen view does not share with its store.
    pub fn copied_bytes(&self) -> usize {
        match &self.value {
            LentValue::Whole(collection) if !collection.view().is_packed() => size_of::<LentEntry>() + self.key.len(),
            _ => self.bytes(),
        }
    }
}

#[doc(hidden)]
impl Store {
    /// What a key has. Unless the value is needed, that is an empty string.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the value is on disk, and cannot be read.
    pub fn lend(&mut self, key: Vec<u8>, needs_value: bool, now: Millis) -> Result<LentEntry, StoreError> {
        let hash = self.locate(&key);
        let Some(meta) = self.describe(hash, &key, now).map(|known| known.meta) else {
            return Ok(LentEntry::new(key, LentValue::Absent, Meta::default()));
        };
        if !needs_value {
            return Ok(LentEntry::new(key, LentValue::String(Vec::new()), meta));
        }
        self.bring(hash, &key)?;
        let value = match self.entries.raw_collection(hash, &key) {
            Some((view, _)) => LentValue::Whole(view.freeze()),
            None => {
                self.entries.raw(hash, &key).map_or(LentValue::Absent, |entry| LentValue::String(entry.value.to_vec()))
            }
        };
        Ok(LentEntry::new(key, value, meta))
    }

    /// Lets `run` use these keys in an empty store that is in memory, and empties it again. Returns the changed keys.
    pub fn run_on_lent(&mut self, lent: Vec<LentEntry>, now: Millis, run: impl FnOnce(&mut Store)) -> Vec<LentEntry> {
        const IN_MEMORY: &str = "memory does not fail";
        let mut lengths = BTreeMap::new();
        for LentEntry { key, value, meta, .. } in lent {
            let (hash, mut len) = (self.locate(&key), 0);
            self.entries.resume_clock(meta.version.hlc);
            match value {
                LentValue::String(value) => {
                    len = value.len();
                    self.write(hash, &key, &value, meta).expect(IN_MEMORY);
                }
                LentValue::Whole(mut collection) => {
                    len = collection.view().len();
                    self.place((hash, &key), (&mut collection, None), meta);
                }
                LentValue::Absent | LentValue::Edits(..) => {}
            }
            lengths.insert(key, (len, meta.version));
        }
        self.begin_attempt(now);
        lengths.keys().for_each(|key| self.attempt_on(self.locate(key)));
        self.note_events(Some(usize::MAX));
        run(self);
        let events = self.observers.remove_events_since(Default::default());
        self.note_events(None);

        let mut changed = Vec::new();
        for (key, edits) in self.edits_by_key() {
            let mut entry = self.lend(key, true, now).expect(IN_MEMORY);
            // A run that is given up may have written keys that were not lent.
            let (len, base) = *lengths.entry(entry.key.clone()).or_default();
            entry.grows = match (&entry.value, &edits) {
                (LentValue::Whole(after), Some(_)) => after.view().len() > len,
                (LentValue::String(after), _) => base == Version::ZERO || after.len() > len,
                (value, _) => matches!(value, LentValue::Whole(_)),
            };
            if let (LentValue::Whole(after), Some(edits)) = (&entry.value, edits) {
                entry.value = LentValue::Edits(after.view().kind(), base, edits);
            }
            changed.push(entry);
        }
        for event in events {
            if let Ok(at) = changed.binary_search_by(|entry| entry.key[..].cmp(&event.key)) {
                changed[at].events.push(event);
            }
        }
        self.end_attempt(true).expect(IN_MEMORY);
        self.reads.doomed = None;
        for key in lengths.keys() {
            let hash = self.locate(key);
            self.take_out(self.entries.shard_of(hash), hash, key).expect(IN_MEMORY);
        }
        self.entries.free_dropped_trees();
        changed
    }

    /// The changed keys; with their edits, if they have had no other change.
    fn edits_by_key(&mut self) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        let mut found = BTreeMap::new();
        while let Some(shard) = self.recorder.next_changed() {
            for change in Changes::new(self.recorder.untaken_changes(shard)).flatten() {
                let Some(key) = key_of(&change) else { continue };
                let known: &mut Option<Vec<u8>> = found.entry(key.to_vec()).or_insert(Some(Vec::new()));
                match (CollectionChange::of(&change).filter(|it| it.base != Version::ZERO), known) {
                    (Some(change), Some(edits)) => edits.extend_from_slice(change.edits),
                    (_, known) => *known = None,
                }
            }
        }
        found
    }

    /// Makes a change of [`Store::run_on_lent`], with a version of this store.
    ///
    /// # Errors
    /// As [`Store::set`].
    pub fn take_over(
        &mut self,
        LentEntry { key, value, meta, events, grows }: LentEntry,
        now: Millis,
    ) -> Result<(), StoreError> {
        let (hash, mark) = (self.locate(&key), self.observers.event_mark());
        match value {
            LentValue::Absent => self.delete(hash, &key, now).map(drop),
            LentValue::String(value) => self.set(hash, &key, &value, meta.expires_at, now).map(drop),
            LentValue::Whole(collection) => self.install(&key, CollectionDraft::new(collection), meta.expires_at, now),
            // A flush that takes no locks has removed the key, and counts as the later one.
            LentValue::Edits(_, base, _) if self.entries.newest(hash, &key) != base => return Ok(()),
            LentValue::Edits(kind, _, edits) => {
                let growth = Growth { bytes: if grows { edits.len() } else { 0 }, ..Growth::NONE };
                let mut writer = self.write_collection(&key, kind, growth, now)?;
                writer.expire_at(meta.expires_at);
                writer.apply(&edits).map_err(|_| refusal(CHANGED))
            }
        }?;
        // The scratch store knows what the command has done.
        self.observers.remove_events_since(mark);
        events.into_iter().for_each(|event| self.add_event(event));
        Ok(())
    }
}

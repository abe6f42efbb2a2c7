//! A command whose keys are in several stores runs on a scratch store, so no command is written twice.
//!
//! ```text
//!   owners ── lend ──▶ strings, frozen views ──▶ run_on_lent ──▶ what has changed ── take_over ──▶ owners
//! ```
//!
//! An edited collection returns as its edits, so a pop costs the same at any length, also in the log.
//!
//! Contract: nobody else changes these keys in between.

use std::collections::{BTreeMap, BTreeSet};

use super::Growth;
use crate::Millis;
use crate::backend::EditSite;
use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionKind, change_head};
use crate::events::KeyEvent;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::Changes;
use crate::record::Meta;
use crate::store::idle::LastRead;
use crate::store::observers::arrivals::RemoteArrival;
use crate::store::{RemovalCause, Store, StoreError, key_of};
use crate::together::layout::{self, GroupLayout};

#[derive(Clone, Debug)]
pub(super) enum RemoteValue {
    Absent,
    String(Vec<u8>),
    Whole(Collection),
    /// With the version on which they build.
    Edits(CollectionKind, Version, Vec<u8>),
}

/// A key on its way to a scratch store, or back.
#[derive(Clone, Debug)]
pub struct RemoteEntry {
    pub key: Vec<u8>,
    pub(super) value: RemoteValue,
    pub(super) meta: Meta,
    pub(super) events: Vec<KeyEvent>,
    /// The change that builds a whole collection, so that a log need not walk it. It may be empty.
    noted: Vec<u8>,
    /// Only within one process.
    arrival: Option<Box<RemoteArrival>>,
    /// What its owner knows of its reads. Likewise.
    read_at: Option<LastRead>,
    /// Whether it is a change that needs room.
    pub grows: bool,
}

impl RemoteEntry {
    pub(super) fn new(key: Vec<u8>, value: RemoteValue, meta: Meta) -> RemoteEntry {
        RemoteEntry {
            key,
            value,
            meta,
            events: Vec::new(),
            noted: Vec::new(),
            arrival: None,
            read_at: None,
            grows: false,
        }
    }

    /// The change that writes a shard's copy of a layout. If it `has_given_keys`, that is its floor.
    pub fn of_layout(shard: ShardId, layout: &GroupLayout, has_given_keys: bool) -> RemoteEntry {
        let floor = if has_given_keys { layout.version } else { 0 };
        let value = RemoteValue::String([&floor.to_le_bytes()[..], &layout.to_bytes()].concat());
        RemoteEntry::new(layout::key_of(shard), value, Meta::default())
    }

    /// The layout in such a copy.
    pub fn layout(&self) -> Option<GroupLayout> {
        if let RemoteValue::String(value) = &self.value { GroupLayout::read(value.get(8..)?) } else { None }
    }

    /// The two changes that give it another inner key. Nobody is told of them.
    pub fn renamed(self, key: Vec<u8>) -> [RemoteEntry; 2] {
        let arrival = RemoteEntry { grows: true, ..RemoteEntry::new(key, self.value, self.meta) };
        [RemoteEntry::new(self.key, RemoteValue::Absent, Meta::default()), arrival]
    }

    /// The same key with an empty string, as [`Store::lend`] gives it if the value is not needed.
    pub fn without_value(self) -> RemoteEntry {
        RemoteEntry { value: RemoteValue::String(Vec::new()), ..self }
    }

    /// The write that has made it.
    pub fn version(&self) -> Version {
        self.meta.version
    }

    /// Whether the key exists.
    pub fn is_present(&self) -> bool {
        !matches!(self.value, RemoteValue::Absent)
    }

    /// When the key ends; 0 means never.
    pub fn expires_at(&self) -> Millis {
        self.meta.expires_at
    }

    /// Whether it has a collection, or edits of one.
    pub fn is_collection(&self) -> bool {
        matches!(self.value, RemoteValue::Whole(_) | RemoteValue::Edits(..))
    }

    /// About how many bytes it has, and [writes](RemoteEntry::write).
    pub fn bytes(&self) -> usize {
        size_of::<RemoteEntry>()
            + self.key.len()
            + match &self.value {
                RemoteValue::Absent => 0,
                RemoteValue::String(bytes) | RemoteValue::Edits(.., bytes) => bytes.len(),
                RemoteValue::Whole(collection) => collection.view().memory_bytes(),
            }
    }

    /// The part of them that a frozen view does not share with its store.
    pub fn copied_bytes(&self) -> usize {
        match &self.value {
            RemoteValue::Whole(collection) if !collection.view().is_packed() => {
                size_of::<RemoteEntry>() + self.key.len()
            }
            _ => self.bytes(),
        }
    }
}

/// The keys that a scratch store has got, until [`Store::end_loan`].
#[derive(Debug, Default)]
pub struct ScratchKeys {
    /// The length and the version that each has had.
    lengths: BTreeMap<Vec<u8>, (usize, Version)>,
    keeps_notes: bool,
}

impl ScratchKeys {
    /// Its results may be long, so their changes for a log go back with them.
    pub fn keep_notes(&mut self) {
        self.keeps_notes = true;
    }
}

/// What has happened to a key in a scratch store.
enum RemoteChange {
    Edits(Vec<u8>),
    /// With the change that builds its collection, if that is kept.
    Replaced(Vec<u8>),
}

const IN_MEMORY: &str = "memory does not fail";

impl Store {
    /// What a key has. Unless the value is needed, that is an empty string.
    ///
    /// # Errors
    /// [`StoreError::Backend`]: the value is on disk, and cannot be read.
    pub fn lend(&mut self, key: Vec<u8>, needs_value: bool, now: Millis) -> Result<RemoteEntry, StoreError> {
        let hash = self.locate(&key);
        let arrival = self.observers.arrivals.lend(hash);
        let Some(meta) = self.describe(hash, &key, now).map(|known| known.meta) else {
            // If the borrower deletes the key, no change comes back.
            self.revoke_permits(hash);
            return Ok(RemoteEntry { arrival, ..RemoteEntry::new(key, RemoteValue::Absent, Meta::default()) });
        };
        if !needs_value {
            return Ok(RemoteEntry::new(key, RemoteValue::String(Vec::new()), meta));
        }
        self.bring(hash, &key)?;
        let read_at = Some(self.last_read(hash, &key));
        let value = match self.entries.raw_collection(hash, &key) {
            Some((view, _)) => RemoteValue::Whole(view.freeze()),
            None => self
                .entries
                .raw(hash, &key)
                .map_or(RemoteValue::Absent, |entry| RemoteValue::String(entry.value.to_vec())),
        };
        Ok(RemoteEntry { arrival, read_at, ..RemoteEntry::new(key, value, meta) })
    }

    /// A lent entry as a change of another key, which outdates caches and is not published.
    pub fn moved_to(&self, entry: RemoteEntry, key: Vec<u8>) -> RemoteEntry {
        let (is_gone, shard) = (matches!(entry.value, RemoteValue::Absent), self.keyspace().shard(self.locate(&key)));
        let event = KeyEvent {
            key: key.as_slice().into(),
            writer: None,
            names: ["", ""],
            is_new: false,
            is_gone,
            expires: false,
            shard,
            is_recorded: false,
            serial: 0,
        };
        RemoteEntry { key, events: vec![event], grows: !is_gone, arrival: None, ..entry }
    }

    /// Lets `run` use these keys in an empty store that is in memory, and empties it again. Returns the changed keys.
    pub fn run_on_lent(
        &mut self,
        lent: Vec<RemoteEntry>,
        now: Millis,
        run: impl FnOnce(&mut Store),
    ) -> Vec<RemoteEntry> {
        let loan = self.begin_loan(lent, now);
        run(self);
        self.end_loan(loan, now)
    }

    /// The first half of [`Store::run_on_lent`].
    pub fn begin_loan(&mut self, lent: impl IntoIterator<Item = RemoteEntry>, now: Millis) -> ScratchKeys {
        let mut loan = ScratchKeys::default();
        self.begin_attempt(now);
        self.reads.first.begin_loan();
        lent.into_iter().for_each(|entry| self.add_to_loan(&mut loan, entry));
        self.note_events(Some(usize::MAX));
        loan
    }

    /// Adds a key that has not been used yet. No attempt takes that back.
    pub fn add_to_loan(
        &mut self,
        loan: &mut ScratchKeys,
        RemoteEntry { key, value, meta, arrival, read_at, .. }: RemoteEntry,
    ) {
        let (hash, events, mut len) = (self.locate(&key), self.observers.suspend_events(), 0);
        self.entries.resume_clock(meta.version.hlc);
        self.reads.first.add_lent(hash, read_at);
        match value {
            RemoteValue::String(value) => {
                len = value.len();
                self.write(hash, &key, &value, meta).expect(IN_MEMORY);
            }
            RemoteValue::Whole(mut collection) => {
                len = collection.view().len();
                self.place((hash, &key), (&mut collection, EditSite::Apart), meta);
            }
            RemoteValue::Absent | RemoteValue::Edits(..) => {}
        }
        self.observers.resume_events(events);
        arrival.into_iter().for_each(|arrival| self.observers.arrivals.take_lent(hash, *arrival));
        self.attempt_on(hash);
        loan.lengths.insert(key, (len, meta.version));
    }

    /// The second half of [`Store::run_on_lent`].
    pub fn end_loan(&mut self, ScratchKeys { mut lengths, keeps_notes }: ScratchKeys, now: Millis) -> Vec<RemoteEntry> {
        let events = self.observers.remove_events_since(Default::default());
        self.note_events(None);

        let (mut changed, arrivals) = (Vec::new(), self.observers.arrivals.end_loan());
        for (key, change) in self.changes_by_key(keeps_notes) {
            let mut entry = self.lend(key, true, now).expect(IN_MEMORY);
            let edits = match change {
                RemoteChange::Edits(edits) => Some(edits),
                RemoteChange::Replaced(noted) => {
                    entry.noted = noted;
                    None
                }
            };
            // A run that is given up may have written keys that were not lent.
            let (len, base) = *lengths.entry(entry.key.clone()).or_default();
            entry.grows = match (&entry.value, &edits) {
                (RemoteValue::Whole(after), Some(_)) => after.view().len() > len,
                (RemoteValue::String(after), _) => base == Version::ZERO || after.len() > len,
                (value, _) => matches!(value, RemoteValue::Whole(_)),
            };
            if let (RemoteValue::Whole(after), Some(edits)) = (&entry.value, edits) {
                entry.value = RemoteValue::Edits(after.view().kind(), base, edits);
            }
            changed.push(entry);
        }
        for event in events {
            if let Ok(at) = changed.binary_search_by(|entry| entry.key[..].cmp(&event.key)) {
                changed[at].events.push(event);
            }
        }
        for (key, arrival) in arrivals {
            if let Ok(at) = changed.binary_search_by(|entry| entry.key[..].cmp(&key)) {
                changed[at].arrival.get_or_insert(arrival);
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

    fn changes_by_key(&mut self, keeps_notes: bool) -> BTreeMap<Vec<u8>, RemoteChange> {
        let mut found = BTreeMap::new();
        // A shard is named again if an attempt has taken all its changes back.
        for shard in BTreeSet::from_iter(std::iter::from_fn(|| self.recorder.next_changed())) {
            for change in Changes::new(self.recorder.untaken_changes(shard)).flatten() {
                let Some(key) = key_of(&change) else { continue };
                match (
                    CollectionChange::of(&change),
                    found.entry(key.to_vec()).or_insert(RemoteChange::Edits(Vec::new())),
                ) {
                    (Some(change), RemoteChange::Edits(edits)) if change.base != Version::ZERO => {
                        edits.extend_from_slice(change.edits);
                    }
                    (Some(CollectionChange { kind, base: Version::ZERO, edits, .. }), known) if keeps_notes => {
                        *known = RemoteChange::Replaced([&change_head(kind, Version::ZERO), edits].concat());
                    }
                    (_, known) => *known = RemoteChange::Replaced(Vec::new()),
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
        RemoteEntry { key, value, meta, events, noted, arrival, grows, .. }: RemoteEntry,
        now: Millis,
    ) -> Result<(), StoreError> {
        let (hash, mark) = (self.locate(&key), self.observers.event_mark());
        arrival.into_iter().for_each(|arrival| self.observers.arrivals.take_lent(hash, *arrival));
        match value {
            RemoteValue::String(value) if layout::is_layout(&key) => self.put_layout(&key, value, now),
            RemoteValue::Absent => {
                match self.delete(hash, &key, now).inspect(|_| self.observers.arrivals.on_moved(hash))? {
                    true => Ok(()),
                    false => self.note_passing(hash, &key, now),
                }
            }
            RemoteValue::String(value) => self.set(hash, &key, &value, meta.expires_at, now).map(drop),
            RemoteValue::Whole(collection) => {
                self.install(&key, CollectionDraft::with_change(collection, noted), meta.expires_at, now)
            }
            // A flush that takes no locks has removed the key, and counts as the later one.
            RemoteValue::Edits(_, base, _) if self.entries.newest(hash, &key) != base => return Ok(()),
            RemoteValue::Edits(kind, _, edits) => {
                let growth = Growth { bytes: if grows { edits.len() } else { 0 }, ..Growth::NONE };
                let mut writer = self.write_collection(&key, kind, growth, now)?;
                writer.expire_at(meta.expires_at);
                writer.apply(&edits).map_err(|_| StoreError::KeyChanged)
            }
        }?;
        self.note_arrival(&key);
        // The scratch store knows what the command has done.
        self.observers.remove_events_since(mark);
        events.into_iter().for_each(|event| self.add_event(event));
        Ok(())
    }

    /// Work has created a key and removed it again. Who watches it must notice, also by the records of a log.
    fn note_passing(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<(), StoreError> {
        if let Some(absent) = &mut self.absent {
            absent.on_removal(hash, self.entries.mint(now).hlc);
        }
        if self.entries.facts(hash, key).is_none() {
            self.remove_recorded(RemovalCause::Deleted, self.entries.shard_of(hash), hash, key)?;
        }
        Ok(())
    }
}

//! What became of single keys that begin with `0xFF`, record by record, and where each must go. Pure.
//!
//! A key is followed under its stored bytes. It **moves** by getting `0xFF 0` in front, which makes it the key of
//! database 0 that the first release meant. It gets a new version then, so that it is never in doubt again. Its
//! **target** may be in use, and then nothing is overwritten:
//!
//! | the target was written | a key that clients can read | a key that they cannot |
//! |---|---|---|
//! | by a later release, or the doubt is decided | stays | is dropped: the application has replaced it |
//! | perhaps by the first release | stays | stays until the doubt is decided |
//!
//! Not here: files, and which of their records count.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{KeyReport, OldKey};
use crate::cold::{ColdPlace, ColdShape};
use crate::database::{Database, KeyGroup, MARK_LEN, is_further};
use crate::hash::{KeyHash, Keyspace, hash_tag};
use crate::hlc::Hlc;
use crate::journal::JournalChange;
use crate::record::{MAX_KEY_LEN, Meta};

/// Whether a client can name the entry with this inner key. A directory of the first release has no groups, and no
/// database above 15 until it `is_migrated`.
pub(super) fn is_reachable(inner: &[u8], is_migrated: bool) -> bool {
    let (database, key) = Database::of(inner);
    KeyGroup::of(inner).is_none()
        && (is_migrated || !is_further(inner))
        && (key.len() < inner.len()) == (database != Database::FIRST || key.first() == Some(&0xff))
}

/// Whether a stored key has room for its database in front.
pub(super) fn can_move(key: &[u8]) -> bool {
    key.len() + MARK_LEN <= MAX_KEY_LEN
}

/// The shard that the first release gave a key.
pub(super) fn old_shard(keyspace: Keyspace, key: &[u8]) -> u16 {
    let hash = xxh3_64_with_seed(hash_tag(key).unwrap_or(key), keyspace.seed);
    keyspace.shard(KeyHash(hash)).0
}

/// The inner key that a stored key has after its move.
fn target_of(key: &[u8]) -> Vec<u8> {
    Database::FIRST.inner(key).into_owned()
}

/// The file of a record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecordOrigin {
    /// The start of the node that made it. Those that are known to be the first release's count as one.
    pub(super) start: u32,
    /// It is on the list of files, which the first release did not keep.
    pub(super) is_listed: bool,
}

/// A value, as a record gave it and later ones changed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TracedValue {
    /// The key, the length and the place of a value in a cold file.
    pub(super) cold: Option<(Vec<u8>, usize, ColdPlace)>,
    /// The value itself; of a cold one nothing.
    bytes: Vec<u8>,
    /// Parts of a cold value that are new, with their offsets.
    patches: Vec<(usize, Vec<u8>)>,
}

impl TracedValue {
    /// The value, given what the cold file has if it is cold.
    pub(super) fn whole(self, loaded: Option<Vec<u8>>) -> Vec<u8> {
        let mut bytes = loaded.unwrap_or(self.bytes);
        self.patches.iter().for_each(|(at, part)| patch(&mut bytes, *at, part));
        bytes
    }
}

fn patch(value: &mut Vec<u8>, at: usize, part: &[u8]) {
    value.resize(value.len().max(at + part.len()), 0);
    value[at..at + part.len()].copy_from_slice(part);
}

#[derive(Clone, Debug)]
pub(super) struct TracedEntry {
    pub(super) value: TracedValue,
    pub(super) meta: Meta,
    origin: RecordOrigin,
    /// Emptyings of shards before it was put.
    clears: u64,
}

#[derive(Debug, Default)]
struct KeyTrace {
    /// The entry that a node has after reading the files.
    loaded: Option<TracedEntry>,
    /// The entry that the first release would have; followed only for keys with a stray record.
    old: Option<TracedEntry>,
    has_stray: bool,
    /// A stray record came after all others: `loaded` was changed or deleted since.
    is_outdated: bool,
    /// The file of the last record.
    last: RecordOrigin,
    /// A later release deleted the target after that record.
    is_deleted: bool,
}

/// Who would use a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordReaders {
    /// Today's node.
    pub(super) node: bool,
    /// The first release.
    pub(super) first: bool,
}

/// The keys that may have to move, and their targets.
pub(super) struct KeyTraces {
    /// Whether an earlier start has moved the certain keys.
    pub(super) is_migrated: bool,
    keyspace: Keyspace,
    traces: BTreeMap<Vec<u8>, KeyTrace>,
    /// For each shard, the value of `clears` after it was emptied last.
    cleared: Vec<u64>,
    clears: u64,
    /// Entries up to this version may be the first release's.
    doubt: Hlc,
    /// The version of entries that move: above all others.
    fresh: Hlc,
    /// The keys whose `loaded` is not what the files say any more.
    changed: BTreeSet<Vec<u8>>,
}

impl KeyTraces {
    /// Follows these keys, each with whether it has a stray record.
    pub(super) fn new(keyspace: Keyspace, keys: BTreeMap<Vec<u8>, bool>, doubt: Hlc, fresh: Hlc) -> KeyTraces {
        let mut traces = BTreeMap::<_, KeyTrace>::new();
        for (key, has_stray) in keys {
            traces.entry(target_of(&key)).or_default();
            traces.entry(key).or_default().has_stray = has_stray;
        }
        let cleared = vec![0; keyspace.shards.get().into()];
        KeyTraces { is_migrated: false, keyspace, traces, cleared, clears: 0, doubt, fresh, changed: BTreeSet::new() }
    }

    pub(super) fn on_clear(&mut self, shard: u16) {
        self.clears += 1;
        self.cleared[usize::from(shard)] = self.clears;
    }

    /// Takes the next record of a key that begins with `0xFF`.
    pub(super) fn on_record(&mut self, key: &[u8], change: JournalChange<'_>, by: RecordReaders, from: RecordOrigin) {
        self.forget_cleared(key);
        let Some(trace) = self.traces.get_mut(key).filter(|_| by.node || by.first) else { return };
        if by.node {
            apply(&mut trace.loaded, change, from, self.clears);
        }
        if by.first && trace.has_stray {
            apply(&mut trace.old, change, from, self.clears);
        }
        (trace.is_outdated, trace.last, trace.is_deleted) = (!by.node, from, false);
        if let (JournalChange::Remove { .. }, true, [0xff, 0, source @ ..]) = (change, by.node, key)
            && let Some(source) = self.traces.get_mut(source)
        {
            source.is_deleted |= from.is_listed || from.start > source.last.start;
        }
    }

    /// Must follow the last record.
    pub(super) fn on_end(&mut self) {
        self.longest_first().iter().for_each(|key| self.forget_cleared(key));
    }

    fn forget_cleared(&mut self, key: &[u8]) {
        let Some(trace) = self.traces.get_mut(key) else { return };
        let (now, then) = (self.keyspace.shard(self.keyspace.locate(key)).0, old_shard(self.keyspace, key));
        trace.loaded.take_if(|entry| entry.clears < self.cleared[usize::from(now)]);
        trace.old.take_if(|entry| entry.clears < self.cleared[usize::from(then)]);
    }

    /// A target is longer than its source, so it has left before that comes.
    fn longest_first(&self) -> Vec<Vec<u8>> {
        let mut keys: Vec<_> = self.traces.keys().cloned().collect();
        keys.sort_by_key(|key| std::cmp::Reverse(key.len()));
        keys
    }

    /// Moves the keys that only the first release can have written.
    pub(super) fn migrate(&mut self, report: &mut KeyReport) {
        for key in self.longest_first() {
            let trace = self.trace(&key);
            let (old, loaded) = (trace.old.take(), trace.loaded.as_ref());
            let loaded = loaded.filter(|_| !trace.is_outdated);
            let old = old.filter(|old| loaded.is_none_or(|same| same.meta != old.meta || same.value != old.value));
            // What is left of a key without its stray records is no key of its own.
            let is_part = old.as_ref().zip(loaded).is_some_and(|(old, loaded)| loaded.meta.version <= old.meta.version);
            if trace.is_outdated || is_part {
                self.set(&key, None);
            }
            let (entry, is_stored) = match old {
                Some(old) => (old, false),
                _ if is_reachable(&key, self.is_migrated) => continue,
                _ => match self.trace(&key).loaded.clone() {
                    Some(loaded) => (loaded, true),
                    None => continue,
                },
            };
            let is_deleted = self.trace(&key).is_deleted;
            let held = match is_deleted {
                true => None,
                false => self.move_certain(&key, entry, report),
            };
            match held {
                // It must be in a file of its shard, or the next snapshot loses it.
                Some(entry) if !is_stored && self.version_of(&key).is_none() => self.set(&key, Some(entry)),
                Some(_) => {}
                None if is_reachable(&key, self.is_migrated) => {}
                None => self.set(&key, None),
            }
        }
    }

    /// Returns the entry if it can neither move nor be dropped.
    fn move_certain(&mut self, key: &[u8], entry: TracedEntry, report: &mut KeyReport) -> Option<TracedEntry> {
        if !can_move(key) {
            report.too_long += 1;
            return Some(entry);
        }
        let target = target_of(key);
        let Some(there) = self.trace(&target).loaded.clone() else {
            report.migrated += 1;
            self.put_fresh(&target, entry);
            return None;
        };
        if there.meta.version.hlc <= self.doubt {
            let is_later = there.origin.is_listed || there.origin.start > entry.origin.start;
            if !is_later || there.meta.version < entry.meta.version {
                return Some(entry);
            }
            self.put_fresh(&target, there);
        }
        report.replaced += 1;
        None
    }

    /// Ends the doubt: the keys in doubt with versions below `before` move, and the others stay for good.
    pub(super) fn decide(&mut self, before: Hlc, report: &mut KeyReport) {
        for key in self.longest_first() {
            let Some(entry) = self.trace(&key).loaded.clone() else { continue };
            let (version, target) = (entry.meta.version.hlc, target_of(&key));
            let fits = can_move(&key);
            let is_free = fits && self.version_of(&target).is_none();
            if !is_reachable(&key, self.is_migrated) {
                // It has waited for its target.
                if fits {
                    self.set(&key, None);
                    let moves = is_free && !self.trace(&key).is_deleted;
                    *if moves { &mut report.migrated } else { &mut report.replaced } += 1;
                    if moves {
                        self.put_fresh(&target, entry);
                    }
                }
            } else if version <= self.doubt {
                let (is_chosen, written) = (version < before, version.millis());
                report.in_doubt.push(OldKey { key: key.clone(), written, is_chosen, moves: is_chosen && is_free });
                if is_chosen && is_free {
                    self.set(&key, None);
                    self.put_fresh(&target, entry);
                }
            }
        }
        report.in_doubt.sort_by(|a, b| (a.written, &a.key).cmp(&(b.written, &b.key)));
    }

    /// The keys that have changed, each with its entry if it has one.
    pub(super) fn into_changes(mut self) -> Vec<(Vec<u8>, Option<TracedEntry>)> {
        let with_entry = |key: Vec<u8>| {
            let entry = self.traces.remove(&key).and_then(|trace| trace.loaded);
            (key, entry)
        };
        self.changed.into_iter().map(with_entry).collect()
    }

    fn trace(&mut self, key: &[u8]) -> &mut KeyTrace {
        self.traces.entry(key.to_vec()).or_default()
    }

    fn version_of(&self, key: &[u8]) -> Option<Hlc> {
        Some(self.traces.get(key)?.loaded.as_ref()?.meta.version.hlc)
    }

    fn put_fresh(&mut self, key: &[u8], mut entry: TracedEntry) {
        entry.meta.version.hlc = self.fresh;
        self.set(key, Some(entry));
    }

    fn set(&mut self, key: &[u8], entry: Option<TracedEntry>) {
        let loaded = &mut self.trace(key).loaded;
        if loaded.is_some() || entry.is_some() {
            *loaded = entry;
            self.changed.insert(key.to_vec());
        }
    }
}

/// Does to one entry what [`crate::store::Store::restore`] does.
fn apply(slot: &mut Option<TracedEntry>, change: JournalChange<'_>, origin: RecordOrigin, clears: u64) {
    let entry = |cold, bytes: &[u8], meta: Meta| {
        let value = TracedValue { cold, bytes: bytes.to_vec(), patches: Vec::new() };
        (!meta.tombstone).then_some(TracedEntry { value, meta, origin, clears })
    };
    match (change, slot.as_mut()) {
        (JournalChange::Put { value, meta, .. }, _) => *slot = entry(None, value, meta),
        // The first release had no collections, so none moves. It only matters that the key is taken.
        (JournalChange::Edits { meta, .. }, _) => *slot = entry(None, &[], meta),
        (JournalChange::Cold { key, len, meta, place }, _) => {
            *slot = entry(Some((key.to_vec(), ColdShape::of(len).len, place)), &[], meta);
        }
        (JournalChange::Remove { .. }, _) => *slot = None,
        (JournalChange::Meta { meta, .. }, Some(entry)) => entry.meta = meta,
        (JournalChange::Patch { at, bytes, meta, .. }, Some(entry)) => {
            entry.meta = meta;
            match entry.value.cold {
                Some(_) => entry.value.patches.push((at as usize, bytes.to_vec())),
                None => patch(&mut entry.value.bytes, at as usize, bytes),
            }
        }
        _ => {}
    }
}

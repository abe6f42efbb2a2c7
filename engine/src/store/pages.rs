//! Pages: ranges of hashes in their committed state, for the full sync of a replica.
//!
//! A primary's table runs ahead of the commit. So for a key with uncommitted changes a page shows a copy on which they
//! are undone. A collection that is longer than a page ends it, and is [pending](PendingCollections).
//!
//! Not here: who asks for pages, and when they are installed (the crate `gridkv-cluster`).

use std::collections::{BTreeMap, BTreeSet};

#[cfg(doc)]
use super::StoredEntries;
use super::entries::with_loaded;
use super::recorder::UndoEntry;
use super::replay::{key_of, undone};
use super::{PendingCollections, Store, StoreError};
use crate::backend::{UnloadedValue, WalkedValue};
use crate::collection::{Collection, CollectionChange, CollectionDraft};
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};
use crate::record::{Entry, Meta};

/// The hashes from the first on, up to the second; without that, up to the end of their shard.
pub type HashRange = (KeyHash, Option<KeyHash>);

/// Why a page cannot be made now.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PageObstacle {
    /// So many of its values are being read from disk. [`StoredEntries::arrived`] tells its ticket once for each.
    Awaited(usize),
    /// The value of this key cannot be read.
    Damaged(Vec<u8>),
}

/// The committed entries of a range of hashes.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CommittedPage {
    /// A record for each entry.
    pub changes: Vec<u8>,
    /// Where the page ends; `None` at the end of the shard. With pending collections it is their hash, and the page
    /// includes that.
    pub next: Option<KeyHash>,
    /// The collections that `changes` lacks.
    pub pending: PendingCollections,
}

/// A page while it is made.
struct PageDraft<'a> {
    has: &'a mut dyn FnMut(KeyHash, Version) -> bool,
    page: CommittedPage,
    /// Bytes of the longest collection that is not left pending.
    longest: usize,
    /// The room that is left.
    bytes: usize,
    entries: usize,
    ticket: u64,
    awaited: usize,
    damaged: Option<Vec<u8>>,
}

impl PageDraft<'_> {
    /// Adds an entry, unless the receiver has it. Returns whether there is room for more.
    fn add(&mut self, hash: KeyHash, (key, value, meta): (&[u8], &[u8], Meta), walked: WalkedValue<'_>) -> bool {
        let CommittedPage { changes, pending, next } = &mut self.page;
        if !(self.has)(hash, meta.version) {
            let (before, mut missing) = (changes.len(), 0);
            let mut write = |change: JournalChange<'_>| change.write(changes);
            match walked {
                WalkedValue::InEntry => write(JournalChange::Put { key, value, meta }),
                WalkedValue::Collection(view) => pending.show_or_keep((key, view, meta), self.longest, &mut write),
                WalkedValue::Cold(UnloadedValue { place, len, keeper }, kind) => {
                    let at_once = keeper.load_at_once(place, key, len);
                    match at_once
                        .or_else(|| (!keeper.ask(place, key, len, self.ticket)).then(|| keeper.load(place, key, len)))
                    {
                        Some(Ok(value)) => with_loaded((key, &value, meta), kind, write),
                        Some(Err(_)) => self.damaged = Some(key.to_vec()),
                        None => {
                            self.awaited += 1;
                            missing = key.len() + len;
                        }
                    }
                }
            }
            self.bytes = self.bytes.saturating_sub(changes.len() - before + missing);
        }
        self.entries = self.entries.saturating_sub(1);
        *next = (!pending.is_empty()).then_some(hash);
        self.entries > 0 && self.bytes > 0 && pending.is_empty()
    }
}

/// A copy of an entry, on which changes are undone.
enum EntryCopy {
    String(Vec<u8>, Meta),
    Collection(Collection, Meta),
}

impl Store {
    /// The committed entries of a range, but those whose hash and version the receiver `has`. Stops after about so many
    /// bytes and entries.
    ///
    /// Cold values are asked for under `ticket`, and stay out of memory. Call [`Store::release`] when it is not needed.
    ///
    /// # Errors
    /// [`PageObstacle`].
    pub fn committed_page(
        &mut self,
        shard: ShardId,
        range: HashRange,
        (bytes, entries, ticket): (usize, usize, u64),
        has: &mut dyn FnMut(KeyHash, Version) -> bool,
    ) -> Result<CommittedPage, PageObstacle> {
        let page = CommittedPage::default();
        let mut draft = PageDraft { has, page, longest: bytes, bytes, entries, ticket, awaited: 0, damaged: None };
        let next = self.fill_page(shard, range, &mut draft);
        draft.page.pending.count_in(self);
        let obstacle = match (draft.awaited, draft.damaged) {
            (0, None) => return Ok(CommittedPage { next: draft.page.next.or(next), ..draft.page }),
            (0, Some(key)) => PageObstacle::Damaged(key),
            (awaited, _) => PageObstacle::Awaited(awaited),
        };
        draft.page.pending.release(self);
        Err(obstacle)
    }

    fn fill_page(
        &mut self,
        shard: ShardId,
        (mut from, until): HashRange,
        draft: &mut PageDraft<'_>,
    ) -> Option<KeyHash> {
        let is_inside = |hash: &KeyHash| *hash >= from && until.is_none_or(|until| *hash < until);
        let uncommitted: BTreeSet<KeyHash> = self
            .recorder
            .recording(shard)
            .into_iter()
            .flat_map(|recording| recording.hashes())
            .filter(is_inside)
            .collect();
        for stop in uncommitted.into_iter().map(Some).chain([None]) {
            let (end, mut has_room) = (stop.or(until), true);
            let is_before = |hash: KeyHash| end.is_none_or(|end| hash < end);
            let mut look = |hash, entry: Entry<'_>, value: WalkedValue<'_>| {
                if is_before(hash) {
                    has_room &= draft.add(hash, (entry.key, entry.value, entry.meta()), value);
                }
                has_room && is_before(hash)
            };
            let next = self.entries.stream_without_loading(shard, from, &mut look);
            if !has_room {
                return next.filter(|next| is_before(*next)).or(end);
            }
            let Some(hash) = stop else { break };
            let entries = self.committed_under(shard, hash).map_err(|key| draft.damaged = Some(key)).ok()?;
            for (key, entry) in entries {
                has_room &= match entry {
                    EntryCopy::String(value, meta) => draft.add(hash, (&key, &value, meta), WalkedValue::InEntry),
                    EntryCopy::Collection(it, meta) => {
                        draft.add(hash, (&key, &[], meta), WalkedValue::Collection(it.view()))
                    }
                };
            }
            from = hash.next().filter(|next| self.config.keyspace.shard(*next) == shard)?;
            if !has_room {
                return Some(from);
            }
        }
        until
    }

    /// The committed entries with this hash; or a key whose former value cannot be read.
    fn committed_under(&mut self, shard: ShardId, hash: KeyHash) -> Result<BTreeMap<Vec<u8>, EntryCopy>, Vec<u8>> {
        let (mut entries, mut inverses) = (BTreeMap::new(), Vec::new());
        self.entries.by_hash(shard, hash, &mut |entry| {
            entries.insert(entry.key.to_vec(), EntryCopy::String(entry.value.to_vec(), entry.meta()));
        });
        for (key, entry) in &mut entries {
            if let Some((view, meta)) = self.entries.raw_collection(hash, key) {
                *entry = EntryCopy::Collection(view.freeze(), meta);
            }
        }
        let all = self.recorder.recording(shard).into_iter().flat_map(|recording| recording.inverses());
        let mut undos: Vec<UndoEntry> = Vec::new();
        for (entry, inverse) in all.filter(|(entry, _)| entry.hash == hash) {
            inverse.write(&mut inverses);
            undos.push(entry);
        }
        for (entry, inverse) in undos.into_iter().zip(Changes::new(&inverses).flatten()) {
            let key = key_of(&inverse).expect("an inverse is about a key");
            let before = match (entries.remove(key), inverse) {
                (_, JournalChange::Cold { len, meta, place, .. }) => {
                    let former = self.entries.load_former(place, (key, len, meta)).map_err(|_| key.to_vec())?;
                    Changes::new(&former).flatten().find_map(|former| self.undone_copy(None, entry, former))
                }
                (after, _) => self.undone_copy(after, entry, inverse),
            };
            entries.extend(before.map(|before| (key.to_vec(), before)));
        }
        Ok(entries)
    }

    /// An entry before a change, from the one after it and the change's inverse.
    fn undone_copy(&self, after: Option<EntryCopy>, entry: UndoEntry, inverse: JournalChange<'_>) -> Option<EntryCopy> {
        let Some(change) = CollectionChange::of(&inverse) else {
            let after = if let Some(EntryCopy::String(value, meta)) = after { Some((value, meta)) } else { None };
            return undone(after, entry, inverse).map(|(value, meta)| EntryCopy::String(value, meta));
        };
        let mut draft = CollectionDraft::new(match (self.recorder.frozen(entry), after) {
            (Some(frozen), _) => frozen.clone(),
            (None, Some(EntryCopy::Collection(after, _))) if change.base != Version::ZERO => after,
            _ => Collection::new(change.kind, self.config.keyspace.seed),
        });
        draft.apply(change.edits).expect("a draft has written them");
        Some(EntryCopy::Collection(draft.into_collection(), change.meta))
    }

    /// Removes the entries with this hash and version, which the primary does not have.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn drop_version(&mut self, shard: ShardId, hash: KeyHash, version: Version) -> Result<(), StoreError> {
        self.reads.doomed = None;
        let mut keys = Vec::new();
        let mut look = |found, entry: Entry<'_>| {
            keys.extend((found == hash && entry.version == version).then(|| entry.key.to_vec()));
        };
        match self.entries.is_tiered() {
            // No value is read.
            true => drop(self.entries.list(shard, hash, 1, &mut look)),
            false => self.entries.by_hash(shard, hash, &mut |entry| look(hash, entry)),
        }
        self.writes += keys.len() as u64;
        Ok(keys.iter().try_for_each(|key| self.take_out(shard, hash, key).map(drop))?)
    }
}

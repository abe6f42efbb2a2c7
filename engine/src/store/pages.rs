//! Pages: ranges of hashes in their committed state, for the full sync of a replica.
//!
//! A primary's table runs ahead of the commit. So for a key with uncommitted changes a page shows a copy on which they
//! are undone.
//!
//! Not here: who asks for pages, and when they are installed (the crate `gridkv-cluster`).

use std::collections::{BTreeMap, BTreeSet};

use super::recording::UndoEntry;
use super::replay::{key_of, undone};
use super::{Store, StoreError};
use crate::backend::{Backend, UnloadedValue};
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
    /// So many of its values are being read from disk. [`Store::arrived`] tells its ticket once for each.
    Awaited(usize),
    /// The value of this key cannot be read.
    Damaged(Vec<u8>),
}

/// A page while it is made.
struct PageDraft<'a> {
    has: &'a mut dyn FnMut(KeyHash, Version) -> bool,
    page: &'a mut Vec<u8>,
    /// The room that is left.
    bytes: usize,
    entries: usize,
    ticket: u64,
    awaited: usize,
    damaged: Option<Vec<u8>>,
}

impl PageDraft<'_> {
    /// Adds an entry, unless the receiver has it. Returns whether there is room for more.
    fn add(
        &mut self,
        hash: KeyHash,
        (key, value, meta): (&[u8], &[u8], Meta),
        cold: Option<UnloadedValue<'_>>,
    ) -> bool {
        if !(self.has)(hash, meta.version) {
            let (before, mut missing) = (self.page.len(), 0);
            match cold {
                None => JournalChange::Put { key, value, meta }.write(self.page),
                Some(UnloadedValue { place, len, keeper }) => match keeper.load_at_once(place, key, len) {
                    Some(Ok(value)) => JournalChange::Put { key, value: &value, meta }.write(self.page),
                    Some(Err(_)) => self.damaged = Some(key.to_vec()),
                    None => {
                        self.awaited += usize::from(keeper.ask(place, key, len, self.ticket));
                        missing = key.len() + len;
                    }
                },
            }
            self.bytes = self.bytes.saturating_sub(self.page.len() - before + missing);
        }
        self.entries = self.entries.saturating_sub(1);
        self.entries > 0 && self.bytes > 0
    }
}

/// Values with their metadata, by key.
type KeyedEntries = BTreeMap<Vec<u8>, (Vec<u8>, Meta)>;

impl Store {
    /// Appends a `Put` for each committed entry of a range, unless the receiver `has` its hash and version. Stops after
    /// about so many bytes and entries. Returns where the page ends; `None` at the end of the shard.
    ///
    /// Cold values are asked for under `ticket`, and stay out of memory. Call [`Store::release`] when it is not needed.
    ///
    /// # Errors
    /// [`PageObstacle`]. The page must not be used.
    pub fn committed_page(
        &mut self,
        shard: ShardId,
        range: HashRange,
        (bytes, entries, ticket): (usize, usize, u64),
        has: &mut dyn FnMut(KeyHash, Version) -> bool,
        page: &mut Vec<u8>,
    ) -> Result<Option<KeyHash>, PageObstacle> {
        let mut draft = PageDraft { has, page, bytes, entries, ticket, awaited: 0, damaged: None };
        let next = self.fill_page(shard, range, &mut draft);
        match draft {
            PageDraft { awaited: awaited @ 1.., .. } => Err(PageObstacle::Awaited(awaited)),
            PageDraft { damaged: Some(key), .. } => Err(PageObstacle::Damaged(key)),
            _ => Ok(next),
        }
    }

    fn fill_page(
        &mut self,
        shard: ShardId,
        (mut from, until): HashRange,
        draft: &mut PageDraft<'_>,
    ) -> Option<KeyHash> {
        let is_inside = |hash: &KeyHash| *hash >= from && until.is_none_or(|until| *hash < until);
        let uncommitted: BTreeSet<KeyHash> =
            self.recording(shard).into_iter().flat_map(|recording| recording.hashes()).filter(is_inside).collect();
        for stop in uncommitted.into_iter().map(Some).chain([None]) {
            let (end, mut has_room) = (stop.or(until), true);
            let is_before = |hash: KeyHash| end.is_none_or(|end| hash < end);
            let mut look = |hash, entry: Entry<'_>, cold: Option<UnloadedValue<'_>>| {
                if is_before(hash) {
                    has_room &= draft.add(hash, (entry.key, entry.value, entry.meta()), cold);
                }
                has_room && is_before(hash)
            };
            let next = match self.tiered() {
                Some(tables) => tables.visit_without_loading(shard, from, &mut look),
                None => self.backend.visit_while(shard, from, &mut |hash, entry| look(hash, entry, None)),
            };
            if !has_room {
                return next.filter(|next| is_before(*next)).or(end);
            }
            let Some(hash) = stop else { break };
            let entries = self.committed_under(shard, hash).map_err(|key| draft.damaged = Some(key)).ok()?;
            for (key, (value, meta)) in entries {
                has_room &= draft.add(hash, (&key, &value, meta), None);
            }
            from = hash.next().filter(|next| self.config.keyspace.shard(*next) == shard)?;
            if !has_room {
                return Some(from);
            }
        }
        until
    }

    /// The committed entries with this hash; or a key whose former value cannot be read.
    fn committed_under(&mut self, shard: ShardId, hash: KeyHash) -> Result<KeyedEntries, Vec<u8>> {
        let (mut entries, mut inverses) = (BTreeMap::new(), Vec::new());
        self.backend.by_hash(shard, hash, &mut |entry| {
            entries.insert(entry.key.to_vec(), (entry.value.to_vec(), entry.meta()));
        });
        let all = self.recording(shard).into_iter().flat_map(|recording| recording.inverses());
        let mut undos: Vec<UndoEntry> = Vec::new();
        for (entry, inverse) in all.filter(|(entry, _)| entry.hash == hash) {
            inverse.write(&mut inverses);
            undos.push(entry);
        }
        for (entry, inverse) in undos.into_iter().zip(Changes::new(&inverses).flatten()) {
            let key = key_of(&inverse).expect("an inverse is about a key");
            let before = match (entries.remove(key), inverse) {
                (_, JournalChange::Cold { len, meta, place, .. }) => {
                    Some((self.load_former(place, key, len).map_err(|_| key.to_vec())?, meta))
                }
                (after, _) => undone(after, entry, inverse),
            };
            entries.extend(before.map(|before| (key.to_vec(), before)));
        }
        Ok(entries)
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
        match self.is_tiered() {
            // No value is read.
            true => drop(self.backend.list(shard, hash, 1, &mut look)),
            false => self.backend.by_hash(shard, hash, &mut |entry| look(hash, entry)),
        }
        keys.iter().try_for_each(|key| self.take_out(shard, hash, key))
    }
}

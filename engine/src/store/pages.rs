//! Pages: ranges of hashes in their committed state, for the full sync of a replica.
//!
//! A primary's table runs ahead of the commit. So for a key with uncommitted changes a page shows a copy on which they
//! are undone.
//!
//! Not here: who asks for pages, and when they are installed (the crate `gridkv-cluster`).

use std::collections::{BTreeMap, BTreeSet};

use super::replay::{key_of, undone};
use super::{Store, StoreError};
use crate::backend::Backend;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::JournalChange;
use crate::record::Meta;

/// The hashes from the first on, up to the second; without that, up to the end of their shard.
pub type HashRange = (KeyHash, Option<KeyHash>);

impl Store {
    /// Appends a `Put` for each committed entry of a range, unless the receiver `has` its hash and version. Stops after
    /// about so many bytes and entries. Returns where the page ends; `None` at the end of the shard.
    pub fn committed_page(
        &mut self,
        shard: ShardId,
        (mut from, until): HashRange,
        (bytes, mut entries): (usize, usize),
        has: &mut dyn FnMut(KeyHash, Version) -> bool,
        page: &mut Vec<u8>,
    ) -> Option<KeyHash> {
        let is_inside = |hash: &KeyHash| *hash >= from && until.is_none_or(|until| *hash < until);
        let uncommitted: BTreeSet<KeyHash> =
            self.recording(shard).into_iter().flat_map(|recording| recording.hashes()).filter(is_inside).collect();
        let full_at = page.len() + bytes;
        // Returns whether there is room for more.
        let mut add = |hash: KeyHash, key: &[u8], value: &[u8], meta: Meta| {
            if !has(hash, meta.version) {
                JournalChange::Put { key, value, meta }.write(page);
            }
            entries = entries.saturating_sub(1);
            entries > 0 && page.len() < full_at
        };
        for stop in uncommitted.into_iter().map(Some).chain([None]) {
            let (end, mut has_room) = (stop.or(until), true);
            let is_before = |hash: KeyHash| end.is_none_or(|end| hash < end);
            let next = self.backend.visit_while(shard, from, &mut |hash, entry| {
                if is_before(hash) {
                    has_room &= add(hash, entry.key, entry.value, entry.meta());
                }
                has_room && is_before(hash)
            });
            if !has_room {
                return next.filter(|next| is_before(*next)).or(end);
            }
            let Some(hash) = stop else { break };
            for (key, (value, meta)) in self.committed_under(shard, hash) {
                has_room &= add(hash, &key, &value, meta);
            }
            from = hash.next().filter(|next| self.config.keyspace.shard(*next) == shard)?;
            if !has_room {
                return Some(from);
            }
        }
        until
    }

    /// The committed entries with this hash, by key.
    fn committed_under(&mut self, shard: ShardId, hash: KeyHash) -> BTreeMap<Vec<u8>, (Vec<u8>, Meta)> {
        let mut entries = BTreeMap::new();
        self.backend.by_hash(shard, hash, &mut |entry| {
            entries.insert(entry.key.to_vec(), (entry.value.to_vec(), entry.meta()));
        });
        let inverses = self.recording(shard).into_iter().flat_map(|recording| recording.inverses());
        for (entry, inverse) in inverses.filter(|(entry, _)| entry.hash == hash) {
            let key = key_of(&inverse).expect("an inverse is about a key");
            let before = undone(entries.remove(key), entry, inverse);
            entries.extend(before.map(|before| (key.to_vec(), before)));
        }
        entries
    }

    /// Removes the entries with this hash and version, which the primary does not have.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn drop_version(&mut self, shard: ShardId, hash: KeyHash, version: Version) -> Result<(), StoreError> {
        self.reads.doomed = None;
        let mut keys = Vec::new();
        self.backend.by_hash(shard, hash, &mut |entry| {
            keys.extend((entry.version == version).then(|| entry.key.to_vec()));
        });
        keys.iter().try_for_each(|key| self.take_out(shard, hash, key))
    }
}

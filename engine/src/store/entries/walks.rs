//! Walks through all entries of a shard, tombstones and expired ones included, in hash order and in bounded steps.
//!
//! Not here: what a walk promises, and the walks that show only live entries (`store/walk.rs`).

use crate::backend::{Backend, BackendDispatch, WalkedValue};
use crate::digest::Digest;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::JournalChange;
use crate::record::Entry;
use crate::store::StoredEntries;

/// What a slice of [`StoredEntries::digest_until`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digested {
    /// Entries looked at.
    pub looked: usize,
    /// The position to continue from; `None` if the shard is done.
    pub next: Option<KeyHash>,
}

impl StoredEntries {
    /// Calls `look` with about `limit` entries of a shard in hash order from `from` on, including tombstones and
    /// expired ones. Returns the position to continue from.
    pub fn snapshot(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(Entry<'_>),
    ) -> Option<KeyHash> {
        self.backend.visit(shard, from, limit, &mut |_, entry| look(entry))
    }

    /// As [`StoredEntries::snapshot`], with the hashes. A value that is only on disk is empty.
    #[inline]
    pub(in crate::store) fn list(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        self.backend.list(shard, from, limit, look)
    }

    /// As [`StoredEntries::snapshot`], with hashes and versions only. Values on disk stay there.
    pub fn versions(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Version),
    ) -> Option<KeyHash> {
        self.backend.list(shard, from, limit, &mut |hash, entry| look(hash, entry.version))
    }

    /// As [`StoredEntries::snapshot`], with the hashes, until `look` returns false. Entries with the hash of that last
    /// one are still visited, so `look` may be called again.
    pub fn stream(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        self.backend.visit_while(shard, from, look)
    }

    /// As [`StoredEntries::stream`], and says where each value is. Values on disk stay there.
    pub(in crate::store) fn stream_without_loading(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>, WalkedValue<'_>) -> bool,
    ) -> Option<KeyHash> {
        match &mut self.backend {
            BackendDispatch::InMemory(tables) => tables.visit_without_loading(shard, from, look),
            other => other.visit_while(shard, from, &mut |hash, entry| look(hash, entry, WalkedValue::InEntry)),
        }
    }

    /// As [`StoredEntries::snapshot`], with the changes that restore the entries. Values on disk stay there.
    pub fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        self.backend.changes(shard, from, limit, look)
    }

    /// Adds the entries with versions up to `until` to `digest`: a slice of `budget` entries, plus those with the
    /// hash of the last one, from position `from` on. Writes may happen between slices: each key counts at most
    /// once, in its state when its slice is processed.
    pub fn digest_until(
        &mut self,
        shard: ShardId,
        until: Version,
        from: KeyHash,
        budget: usize,
        digest: &mut Digest,
    ) -> Digested {
        let bits = self.keyspace.shards.bits();
        let mut looked = 0;
        let next = self.backend.list(shard, from, budget.max(1), &mut |hash, entry| {
            looked += 1;
            if entry.version <= until {
                digest.add(hash, entry.version, bits);
            }
        });
        Digested { looked, next }
    }
}

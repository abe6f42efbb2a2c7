//! Expiry: when an entry ends, and who removes it.
//!
//! No read returns an expired entry. A read that finds one leaves its removal to the next operation. Otherwise the
//! sweep, which looks for expired entries in bounded slices, removes it.
//!
//! Where tombstones are kept, an expired entry becomes one **under its own version**. Each replica does this
//! alone, at its own time, and all end up equal. If the entry were dropped, a replica that has missed it would
//! bring back the older entry that it had replaced. With a new version, replicas would differ for ever.
//!
//! **While another server decides when entries end** ([`Store::keep_expired`]), expired ones stay until it deletes
//! them, and readers do not see them. Its changes come late: one may prolong an entry that has expired here meanwhile.
//! They are applied at the time 0, when nothing has expired.
//!
//! In a [closed](ShardRole::Closed) shard expired entries stay, too: the shard's primary removes them. A key that is
//! [locked](crate::ledger) stays until it is free: its transaction may prolong it.
//!
//! Not here: how long the tombstone stays (`tombstones.rs`), and the fields of hashes (`collections/expiry.rs`).

use super::entries::{lives, will_expire};
use super::{RemovalCause, ShardRole, Store, StoreError};
use crate::Millis;
use crate::hash::{KeyHash, ShardId};
use crate::record::Meta;

/// What a slice of [`Store::sweep`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Entries looked at.
    pub looked: usize,
    /// Expired entries removed.
    pub expired: usize,
    /// Whether the round is unfinished: call again.
    pub more: bool,
}

/// Whether a store removes expired entries, and how far it has come.
#[derive(Debug)]
pub(super) struct ExpiryState {
    is_paused: bool,
    /// Expired entries stay until they are deleted.
    keeps_expired: bool,
    /// State of the sweep: shard, position, and the earliest expiry seen in that shard so far.
    sweep_at: (usize, KeyHash, Millis),
}

impl ExpiryState {
    pub(super) fn new() -> ExpiryState {
        ExpiryState { is_paused: false, keeps_expired: false, sweep_at: (0, KeyHash(0), Millis::MAX) }
    }

    pub(super) fn keeps_expired(&self) -> bool {
        self.keeps_expired
    }

    /// The index of the shard that the sweep is in the middle of.
    pub(super) fn half_swept(&self) -> Option<usize> {
        let (at, from, _) = self.sweep_at;
        (from != KeyHash(0)).then_some(at)
    }
}

impl Store {
    /// Sets whether expired entries stay until they are deleted.
    pub fn keep_expired(&mut self, keeps: bool) {
        self.expiry.keeps_expired = keeps;
    }

    /// As [`Store::keep_expired`], while clients are paused.
    pub fn pause_expiry(&mut self, is_paused: bool) {
        self.expiry.is_paused = is_paused;
    }

    /// Removes the expired entry that the last read found. The read itself cannot: its caller still borrows the
    /// backend.
    #[inline]
    pub(super) fn settle(&mut self, now: Millis) {
        if self.reads.has_leftovers() {
            self.mark_reads();
            self.remove_doomed(now);
        }
    }

    #[cold]
    fn remove_doomed(&mut self, now: Millis) {
        let Some((hash, key)) =
            self.reads.doomed.take().filter(|_| !self.expiry.keeps_expired && !self.expiry.is_paused)
        else {
            return;
        };
        let shard = self.entries.shard_of(hash);
        if self.recorder.role(shard) != ShardRole::Closed
            && self.budget.allows_upkeep()
            && self.entries.facts(hash, &key).is_some_and(|known| !known.meta.tombstone && !lives(known.meta, now))
        {
            // If the backend fails, the next read or sweep tries again. Readers never see the entry.
            let _ = self.expire(shard, hash, &key, now);
        }
    }

    /// Removes an expired entry. Where tombstones are kept, it becomes one under its own version, as on all other
    /// replicas.
    pub(super) fn expire(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], now: Millis) -> Result<(), StoreError> {
        if self.is_locked(hash, key) {
            return Err(StoreError::KeyChanged);
        } else if !self.config.keep_tombstones {
            self.bury_as(RemovalCause::Expired, shard, hash, key, now)?;
        } else if let Some(known) = self.entries.facts(hash, key).filter(|known| !known.meta.tombstone) {
            self.budget.admit_removal(key)?;
            // The expiry time stays: it tells all replicas alike when the tombstone may be purged.
            let grave = Meta { tombstone: true, ..known.meta };
            self.entries.put(shard, hash, key, &[], grave)?;
            self.observers.changed(hash);
            self.observers.note_event(&self.recorder, shard, key, false, Some(grave));
        }
        self.observers.name_event(key, ["expired", ""]);
        self.expired += 1;
        Ok(())
    }

    /// Removes expired entries and fields: a slice of about `budget` entries. Call again while `more`.
    pub fn sweep(&mut self, now: Millis, budget: usize) -> Swept {
        self.settle(now);
        let mut swept = Swept::default();
        if self.expiry.keeps_expired || self.expiry.is_paused || !self.budget.allows_upkeep() {
            return swept;
        }
        let mut expired: Vec<(KeyHash, Vec<u8>, Millis)> = Vec::new();
        while swept.looked < budget {
            let (at, from, mut earliest) = self.expiry.sweep_at;
            if at >= self.config.owned.len() {
                self.expiry.sweep_at = (0, KeyHash(0), Millis::MAX);
                return swept;
            }
            let shard = ShardId(self.config.owned.start + at as u16);
            let fresh = from == KeyHash(0);
            if self.recorder.role(shard) == ShardRole::Closed {
                if !fresh {
                    // The part that is left out may have entries that expire at any time.
                    self.entries.set_next_expiry(shard, 0);
                }
                self.expiry.sweep_at = (at + 1, KeyHash(0), Millis::MAX);
                continue;
            }
            if fresh && self.sweep_fields(shard, now, budget, &mut swept) {
                continue;
            }
            if fresh && (self.entries.books(shard).expiring == 0 || self.entries.books(shard).next_expiry > now) {
                self.expiry.sweep_at = (at + 1, KeyHash(0), Millis::MAX);
                continue;
            }
            if fresh {
                // Entries written during the sweep of the shard lower it again.
                self.entries.set_next_expiry(shard, Millis::MAX);
            }
            let left = budget.saturating_sub(swept.looked).max(1);
            let next = self.entries.list(shard, from, left, &mut |hash, entry| {
                swept.looked += 1;
                if !will_expire(entry.meta()) {
                    return;
                }
                if entry.expires_at <= now {
                    expired.push((hash, entry.key.to_vec(), entry.expires_at));
                } else {
                    earliest = earliest.min(entry.expires_at);
                }
            });
            for (hash, key, expires_at) in expired.drain(..) {
                if self.expire(shard, hash, &key, now).is_ok() {
                    swept.expired += 1;
                } else {
                    earliest = earliest.min(expires_at);
                }
            }
            match next {
                Some(next) => self.expiry.sweep_at = (at, next, earliest),
                None => {
                    self.entries.set_next_expiry(shard, self.entries.books(shard).next_expiry.min(earliest));
                    self.expiry.sweep_at = (at + 1, KeyHash(0), Millis::MAX);
                }
            }
        }
        swept.more = true;
        swept
    }

    /// Whether a sweep at that time may find something to remove.
    pub fn may_expire_by(&self, time: Millis) -> bool {
        let open = self.config.owned.clone().map(ShardId).filter(|&it| self.recorder.role(it) != ShardRole::Closed);
        let mut books = open.map(|shard| self.entries.books(shard));
        books.any(|books| books.expiring > 0 && books.next_expiry <= time || books.fields.earliest <= time)
    }

    /// Whether the entry under a key, or a field of it, has expired, and is still there.
    pub fn has_expired(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> bool {
        let known = self.entries.facts(hash, key);
        known.is_some_and(|known| !known.meta.tombstone && !lives(known.meta, now))
            || self.with_expired_fields(hash, key, now).is_some()
    }

    /// Removes an expired entry that a write would replace, so that its end is an event.
    #[cold]
    pub(crate) fn expire_before_write(&mut self, hash: KeyHash, key: &[u8], now: Millis) {
        if !self.expiry.keeps_expired
            && self.recorder.role(self.entries.shard_of(hash)) != ShardRole::Closed
            && !self.exists(hash, key, now)
        {
            // If that fails, so does the write.
            let _ = self.delete(hash, key, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Entry;
    use crate::store::Merged;
    use crate::store::testing::*;

    #[test]
    fn an_expired_entry_is_gone_for_every_reader_and_then_removed() {
        let mut store = plain();
        store.put("k", "v", 100, 1);
        store.put("stays", "v", 0, 1);
        assert_eq!(store.read("k", 99).as_deref(), Some("v"));
        assert_eq!(store.read("k", 100), None);
        assert_eq!(store.len(), 1, "the read counts as the removal");
        assert_eq!(store.read("stays", 100).as_deref(), Some("v"));
        assert_eq!((store.stats().expired, store.stats().expiring), (1, 0));
        store.put("again", "v", 200, 101);
        assert!(!store.del("again", 300), "an expired entry cannot be deleted");
        store.invariants();
    }

    /// Changes of a followed server once found the entry gone that they prolong.
    #[test]
    fn where_another_server_decides_an_expired_entry_can_still_be_prolonged() {
        let mut store = plain();
        store.keep_expired(true);
        store.put("k", "v", 100, 1);
        assert_eq!(store.read("k", 200), None, "readers do not see it");
        assert_eq!(store.sweep(200, 100), Swept::default());
        let hash = store.locate(b"k");
        assert_eq!(store.set_expiry(hash, b"k", 0, 0), Ok(true));
        assert_eq!(store.read("k", 200).as_deref(), Some("v"));
        store.put("gone", "v", 100, 1);
        store.keep_expired(false);
        assert_eq!(store.sweep(200, 100).expired, 1);
        store.invariants();
    }

    #[test]
    fn the_sweep_finds_what_nobody_reads_in_bounded_slices() {
        let mut store = plain();
        for n in 0..5000 {
            store.put(&format!("k{n}"), "v", if n % 2 == 0 { 50 + n % 7 } else { 0 }, 1);
        }
        assert_eq!(store.sweep(40, 100), Swept::default(), "nothing is due, nothing is looked at");
        let mut slices = 0;
        loop {
            let swept = store.sweep(100, 64);
            assert!(swept.looked < 64 + 448 * 2, "{swept:?}");
            slices += 1;
            // Writes continue between slices, and their entries are not missed.
            if slices < 50 {
                store.put(&format!("late{slices}"), "v", 150, 100);
            }
            if !swept.more {
                break;
            }
        }
        assert_eq!(store.stats().expired, 2500);
        store.invariants();
        while store.sweep(200, 64).more {}
        assert_eq!(store.len(), 2500);
        store.invariants();
    }

    #[test]
    fn an_expired_entry_becomes_a_tombstone_under_its_own_version() {
        let mut store = replicated(1);
        for key in ["read", "swept", "deleted", "cleared"] {
            store.put(key, &"v".repeat(1000), 100, 1);
        }
        let (digests, memory) = (store.digests(), store.memory_bytes());
        assert_eq!(store.read("read", 200), None);
        assert!(!store.del("deleted", 200), "an expired entry cannot be deleted");
        store.clear(200).unwrap();
        store.put("new", "v", 300, 200);
        let hash = store.locate(b"swept");
        assert!(
            store.entries_mut().raw(hash, b"swept").is_some_and(|entry| entry.tombstone && entry.expires_at == 100)
        );
        while store.sweep(400, 2).more {}
        assert_eq!((store.stats().tombstones, store.stats().expiring, store.stats().expired), (5, 0, 5));
        assert!(store.memory_bytes() < memory - 3500, "values are given back");
        let mut held = replicated(2);
        held.put("new", "v", 300, 200);
        assert_ne!(digests, held.digests());
        let hash = store.locate(b"new");
        let version = store.entries_mut().raw(hash, b"new").unwrap().version;
        let again = Entry { key: b"new", value: b"v", version, expires_at: 300, tombstone: false };
        assert_eq!(store.merge(again, 400), Ok(Merged::Stale), "the same write, not yet expired elsewhere");
        let version = store.entries_mut().mint(400);
        let late = Entry { key: b"late", value: b"v", version, expires_at: 400, tombstone: false };
        assert_eq!(store.merge(late, 400), Ok(Merged::Applied));
        assert_eq!((store.stats().tombstones, store.stats().keys), (6, 0), "expired when it came");
        store.invariants();
    }
}

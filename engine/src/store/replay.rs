//! Replay: applies the changes that a primary has [recorded](super::recorder), or their inverses.
//!
//! The primary has decided, so nothing is refused for the memory limit or for a clock, and no new version is made.
//! Unlike [`Store::restore`], replay keeps the books.
//!
//! Not here: which changes are committed (the crate `gridkv-cluster`).

use std::collections::BTreeSet;

use super::recorder::UndoEntry;
use super::{Store, StoreError};
use crate::backend::ValuePart;
use crate::collection::CollectionChange;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange, only_put};
use crate::record::{MAX_VALUE_LEN, Meta};

/// The key of a change that is about one.
#[inline]
pub fn key_of<'a>(change: &JournalChange<'a>) -> Option<&'a [u8]> {
    match *change {
        JournalChange::Put { key, .. }
        | JournalChange::Meta { key, .. }
        | JournalChange::Patch { key, .. }
        | JournalChange::Edits { key, .. }
        | JournalChange::Cold { key, .. }
        | JournalChange::Remove { key } => Some(key),
        JournalChange::Clear { .. } | JournalChange::End { .. } | JournalChange::After { .. } => None,
    }
}

/// A value and its metadata before a change, from those after it and the change's inverse.
pub(super) fn undone(
    after: Option<(Vec<u8>, Meta)>,
    entry: UndoEntry,
    inverse: JournalChange<'_>,
) -> Option<(Vec<u8>, Meta)> {
    match inverse {
        JournalChange::Put { value, meta, .. } => Some((value.to_vec(), meta)),
        JournalChange::Patch { at, bytes, meta, .. } => {
            let (mut value, _) = after?;
            value.resize(entry.value_len as usize, 0);
            value[at as usize..][..bytes.len()].copy_from_slice(bytes);
            Some((value, meta))
        }
        _ => None,
    }
}

impl Store {
    /// Applies changes to a shard that is not open. With `below`, those of keys from that hash on are left out: a full
    /// sync has not come so far. Returns how many there were.
    ///
    /// # Errors
    /// [`StoreError::Backend`], [`StoreError::Misfit`]. The earlier ones are applied.
    pub fn replay(&mut self, shard: ShardId, changes: &[u8], below: Option<KeyHash>) -> Result<usize, StoreError> {
        debug_assert!(!self.recorder.is_open(shard), "an open shard would record them again");
        self.reads.doomed = None;
        let mut count = 0;
        for change in Changes::new(changes) {
            let change = change.map_err(|malformed| StoreError::Misfit(malformed.0))?;
            count += 1;
            let Some(key) = key_of(&change) else {
                if change != (JournalChange::Clear { shard }) {
                    return Err(StoreError::Misfit("it belongs in no record of this shard"));
                }
                // On a full disk, a snapshot is due only after a write.
                self.writes += u64::from(self.entries.books(shard).digest.count > 0);
                self.drop_shard(shard, 0)?;
                continue;
            };
            let hash = self.locate(key);
            if self.config.keyspace.shard(hash) != shard {
                return Err(StoreError::Misfit("its key is in another shard"));
            }
            if below.is_none_or(|below| hash < below) {
                self.replay_one(shard, hash, change)?;
            }
        }
        self.budget.look_for_room_if_over(&self.entries);
        Ok(count)
    }

    /// As [`Store::replay`], for changes that the primary says are all of the key with that hash. The hash only finds
    /// an entry that exists: a new one is placed by this store's own.
    ///
    /// # Errors
    /// As [`Store::replay`].
    #[inline]
    pub fn replay_located(&mut self, shard: ShardId, changes: &[u8], hash: Option<KeyHash>) -> Result<(), StoreError> {
        if let Some(hash) = hash.filter(|&hash| self.config.keyspace.shard(hash) == shard)
            && let Some((key, value, version)) = only_put(changes)
            && self.entries.overwrite(hash, key, value, version)
        {
            self.reads.doomed = None;
            self.entries.resume_clock(version.hlc);
            self.count_write(hash);
            self.budget.look_for_room_if_over(&self.entries);
            return Ok(());
        }
        self.replay(shard, changes, None).map(drop)
    }

    #[inline]
    fn replay_one(&mut self, shard: ShardId, hash: KeyHash, change: JournalChange<'_>) -> Result<(), StoreError> {
        match change {
            JournalChange::Put { key, value, meta } => {
                self.entries.resume_clock(meta.version.hlc);
                if meta.expires_at == 0 && !meta.tombstone && self.entries.overwrite(hash, key, value, meta.version) {
                    self.count_write(hash);
                    return Ok(());
                }
                self.write_anew(hash, key, value, meta)
            }
            JournalChange::Meta { key, meta } => {
                self.entries.resume_clock(meta.version.hlc);
                self.length_for_change(hash, key)?;
                self.entries.set_meta(shard, hash, key, meta)?;
                self.after_write(shard, hash, key, false, meta);
                Ok(())
            }
            JournalChange::Edits { .. } => self.replay_edits(hash, change),
            JournalChange::Patch { key, at, bytes, meta } => {
                self.entries.resume_clock(meta.version.hlc);
                self.bring(hash, key)?;
                let (from, to) = (at as usize, at as usize + bytes.len());
                let part = ValuePart { whole: self.length_for_change(hash, key)?.max(to), from, to };
                if part.whole > MAX_VALUE_LEN {
                    return Err(StoreError::Misfit("its value is too long"));
                }
                if self.entries.edit(hash, key, part, meta, &mut |part| part.copy_from_slice(bytes)) {
                    self.after_write(shard, hash, key, false, meta);
                    return Ok(());
                }
                let mut value = self.entries.raw(hash, key).map_or(Vec::new(), |entry| entry.value.to_vec());
                value.resize(part.whole, 0);
                value[from..to].copy_from_slice(bytes);
                self.write_anew(hash, key, &value, meta)
            }
            JournalChange::Remove { key } => {
                self.writes += u64::from(self.take_out(shard, hash, key)?.is_some());
                Ok(())
            }
            _ => Err(StoreError::Misfit("its value is on a disk")),
        }
    }

    /// The length of a value that is to be changed in part.
    fn length_for_change(&mut self, hash: KeyHash, key: &[u8]) -> Result<usize, StoreError> {
        if self.kind_of(hash, key, 0).is_some() {
            return Err(StoreError::Misfit("its key has a collection"));
        }
        let known = self.entries.facts(hash, key).filter(|known| !known.meta.tombstone);
        known.map(|known| known.value_len).ok_or(StoreError::Misfit("its key is absent"))
    }

    /// Runs `change`, and has the journal keep what it does, also if that follows a replicated log.
    pub fn journaled<T>(&mut self, change: impl FnOnce(&mut Store) -> T) -> T {
        self.entries.journal().into_iter().for_each(|journal| journal.take_own_changes(true));
        let result = change(self);
        self.entries.journal().into_iter().for_each(|journal| journal.take_own_changes(false));
        result
    }

    /// The journal has these changes of a closed shard, and the store has not. Gives the journal their inverses, so
    /// that it follows the store again. It must follow a log.
    ///
    /// # Errors
    /// As [`Store::replay`].
    pub fn take_back_withheld(&mut self, shard: ShardId, changes: &[u8]) -> Result<(), StoreError> {
        let mut saved_whole = BTreeSet::new();
        let applied = Changes::new(changes).try_for_each(|change| {
            let change = change.map_err(|malformed| StoreError::Misfit(malformed.0))?;
            let key = key_of(&change).ok_or(StoreError::Misfit("it cannot be undone"))?;
            let hash = self.locate(key);
            let builds = CollectionChange::of(&change).is_some_and(|edits| edits.base != Version::ZERO);
            if builds && !saved_whole.contains(key) {
                let before = self.entries.facts(hash, key).map(|known| known.meta);
                return self.replay_edits_after(hash, change, before);
            } else if saved_whole.insert(key) {
                self.recorder.save_entry(&mut self.entries, shard, hash, key);
            }
            self.replay_one(shard, hash, change)
        });
        self.journaled(|store| store.roll_back(shard, 0)).and(applied)
    }

    /// Removes a key whose entry is in doubt, in memory and in the journal, so that a full sync brings it again.
    pub fn discard(&mut self, shard: ShardId, key: &[u8]) {
        let hash = self.locate(key);
        if self.config.keyspace.shard(hash) == shard {
            self.reads.doomed = None;
            // What a failing backend keeps has a version, which the full sync compares.
            let _ = self.take_out(shard, hash, key);
            self.journaled(|store| store.entries.journal().map(|journal| journal.note(JournalChange::Remove { key })));
        }
    }

    /// Takes back one change.
    pub(super) fn undo(
        &mut self,
        shard: ShardId,
        entry: UndoEntry,
        inverse: JournalChange<'_>,
    ) -> Result<(), StoreError> {
        self.reads.doomed = None;
        match inverse {
            JournalChange::Cold { key, len, meta, place } => {
                let former = self.entries.load_former(place, (key, len, meta))?;
                return Changes::new(&former).flatten().try_for_each(|it| self.replay_one(shard, entry.hash, it));
            }
            JournalChange::Edits { .. } => return self.replay_edits(entry.hash, inverse),
            JournalChange::Patch { key, .. } => self.bring(entry.hash, key)?,
            _ => {}
        }
        if let JournalChange::Patch { key, .. } = inverse
            && let Some(after) =
                self.entries.raw(entry.hash, key).filter(|after| after.value.len() > entry.value_len as usize)
        {
            // No backend shortens a value in place.
            let after = (after.value.to_vec(), after.meta());
            let (value, meta) = undone(Some(after), entry, inverse).expect("a patch keeps its entry");
            return self.write_anew(entry.hash, key, &value, meta);
        }
        self.replay_one(shard, entry.hash, inverse)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::store;
    use super::super::{ShardRole, StoreConfig};
    use super::*;
    use crate::hash::{Keyspace, ShardCount};

    const KEYS: u8 = 6;

    fn key(number: u8) -> Vec<u8> {
        format!("{{one}}{}", number % KEYS).into_bytes()
    }

    fn logged(role: ShardRole) -> (Store, ShardId) {
        let keyspace = Keyspace { shards: ShardCount::new(32).unwrap(), ..Keyspace::default() };
        let mut store = store(StoreConfig { keyspace, owned: 0..32, ..StoreConfig::default() });
        let shard = keyspace.shard(store.locate(&key(0)));
        store.set_role(shard, role);
        (store, shard)
    }

    fn contents(store: &mut Store) -> Vec<Option<(Vec<u8>, Meta)>> {
        store.invariants();
        let entry = |number| {
            let hash = store.locate(&key(number));
            store.entries_mut().raw(hash, &key(number)).map(|e| (e.value.to_vec(), e.meta()))
        };
        (0..KEYS).map(entry).collect()
    }

    fn change(store: &mut Store, (kind, a, b): (u8, u8, u8), now: u64) {
        let (name, other, len) = (key(a), key(b), usize::from(b % 40));
        let hash = store.locate(&name);
        match kind % 8 {
            0 => _ = store.set(hash, &name, &vec![b; len], 0, now).unwrap(),
            1 => _ = store.set(hash, &name, &vec![b; len], now + u64::from(b % 8), now).unwrap(),
            2 => _ = store.set_expiry(hash, &name, now + u64::from(b % 8), now).unwrap(),
            3 => _ = store.edit(hash, &name, len..len + usize::from(a % 9), now, &mut |part| part.fill(a)).unwrap(),
            4 => _ = store.delete(hash, &name, now).unwrap(),
            5 if name != other => _ = store.rename((hash, &name), (store.locate(&other), &other), now).unwrap(),
            6 => _ = store.sweep(now, 100),
            _ => _ = store.get(hash, &name, now),
        }
    }

    proptest! {
        #[test]
        fn a_replica_pages_and_a_roll_back_all_show_the_committed_state(
            steps in prop::collection::vec(any::<(u8, u8, u8)>(), 1..60),
            committed in 0usize..60,
            page_bytes in 1usize..200,
        ) {
            let ((mut primary, shard), (mut replica, _)) = (logged(ShardRole::Open), logged(ShardRole::Closed));
            let (committed, mut states) = (committed.min(steps.len()), vec![contents(&mut primary)]);
            for (index, step) in (1..).zip(steps) {
                change(&mut primary, step, 1000 + index);
                replica.replay(shard, primary.recorder().untaken_changes(shard), None).unwrap();
                primary.seal_changes(shard, index);
                replica.sweep(u64::MAX, 100);
                states.push(contents(&mut primary));
                prop_assert_eq!(&contents(&mut replica), states.last().unwrap());
            }
            primary.commit(shard, committed as u64);

            let (mut synced, mut from) = (logged(ShardRole::Closed).0, Some(KeyHash(0)));
            while let Some(at) = from {
                let page = primary.committed_page(shard, (at, None), (page_bytes, 3, 0), &mut |_, _| false).unwrap();
                synced.replay(shard, &page.changes, None).unwrap();
                from = page.next;
            }
            prop_assert_eq!(&contents(&mut synced), &states[committed]);

            primary.roll_back(shard, 0).unwrap();
            prop_assert_eq!(&contents(&mut primary), &states[committed]);
            prop_assert_eq!(primary.recorder().undo_bytes(shard), 0);
        }
    }

    #[test]
    fn changes_that_do_not_fit_are_errors() {
        let (mut replica, shard) = logged(ShardRole::Closed);
        let foreign = (0u8..).map(|n| vec![n]).find(|key| replica.keyspace().shard(replica.locate(key)) != shard);
        let meta = Meta::default();
        for change in [
            JournalChange::Patch { key: &key(0), at: 0, bytes: b"x", meta },
            JournalChange::Meta { key: &key(0), meta },
            JournalChange::Put { key: &foreign.unwrap(), value: b"x", meta },
            JournalChange::Clear { shard: ShardId(shard.0 ^ 1) },
        ] {
            let mut bytes = Vec::new();
            change.write(&mut bytes);
            assert!(replica.replay(shard, &bytes, None).is_err(), "{change:?}");
            assert!(replica.replay(shard, &bytes[..bytes.len() - 1], None).is_err(), "{change:?}");
        }
        assert!(replica.is_empty());
    }
}

//! Removes the expired fields of hashes, by ordinary edits: logs, replicas and undo know nothing special about it.
//!
//! Each shard knows a time before which no field expires. Once that has come, the sweep walks through the shard, and
//! learns the next. Replicas keep that time too, for the day that they become the primary.
//!
//! Not here: hiding expired fields until then (`types/hash/`), and who may remove anything (`store/expiry.rs`).

use super::Growth;
use crate::Millis;
use crate::collection::{CollectionKind, CollectionView};
use crate::hash::{KeyHash, ShardId};
use crate::store::entries::{FieldDeadlines, lives};
use crate::store::{Store, StoreError, Swept};

/// Most fields that one edit removes.
const REMOVED_AT_ONCE: usize = 256;
/// Reading so many packed fields costs the sweep as much as one entry.
const FIELDS_PER_ENTRY: usize = 16;

impl Store {
    /// The live hash under a key, if it has expired fields. A hash with deadlines is never only on disk.
    pub(in crate::store) fn with_expired_fields(
        &self,
        hash: KeyHash,
        key: &[u8],
        now: Millis,
    ) -> Option<CollectionView<'_>> {
        let shard =
            Some(self.entries.shard_of(hash)).filter(|&shard| self.entries.books(shard).fields.earliest <= now)?;
        let tables = self.entries.in_memory()?;
        let record = tables.record(hash, key).filter(|record| lives(record.meta(), now))?;
        tables.view(shard, record).filter(|view| view.may_have_deadlines() && view.earliest_deadline() <= now)
    }

    /// The first deadline of a live key and its fields; [`Millis::MAX`] if there is none.
    pub fn first_deadline(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Millis {
        let Some(known) = self.describe(hash, key, now) else { return Millis::MAX };
        let (shard, tables) = (self.entries.shard_of(hash), self.entries.in_memory());
        let tables = tables.filter(|_| self.entries.books(shard).fields.earliest != Millis::MAX);
        let view = tables.and_then(|tables| tables.view(shard, tables.record(hash, key)?));
        let of_fields = view.filter(CollectionView::may_have_deadlines).map(|view| view.earliest_deadline());
        of_fields.into_iter().chain(Some(known.meta.expires_at).filter(|at| *at != 0)).min().unwrap_or(Millis::MAX)
    }

    /// Removes what [`Store::has_expired`] finds: the entry, or 256 fields at most. Returns the number of fields.
    ///
    /// # Errors
    /// As [`Store::delete`].
    pub fn remove_expired(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<usize, StoreError> {
        if self.is_locked(hash, key) {
            return Err(StoreError::KeyChanged);
        }
        let Some(view) = self.with_expired_fields(hash, key, now) else {
            return if self.exists(hash, key, now) { Ok(0) } else { self.delete(hash, key, now).map(|_| 0) };
        };
        // A write that is computed ahead would have to begin again.
        if self.is_prepared_for(hash) {
            return Ok(0);
        }
        let names = view.expired_names(now, REMOVED_AT_ONCE);
        let is_emptied = names.len() == view.len();
        if is_emptied {
            self.expire(self.entries.shard_of(hash), hash, key, now)?;
        } else {
            let mut fields = self.write_collection(key, CollectionKind::Hash, Growth::NONE, now)?;
            names.iter().for_each(|name| _ = fields.remove(name));
        }
        self.observers.name_event(key, ["hexpired", if is_emptied { "del" } else { "" }]);
        Ok(names.len())
    }

    /// A step of the walk through a shard, up to the next hash with expired fields. Returns whether the walk goes on.
    pub(in crate::store) fn sweep_fields(
        &mut self,
        shard: ShardId,
        now: Millis,
        budget: usize,
        swept: &mut Swept,
    ) -> bool {
        let FieldDeadlines { earliest, round } = self.entries.books(shard).fields;
        if earliest > now || earliest == Millis::MAX {
            return false;
        }
        let ((from, mut passed), mut due) = (round.unwrap_or((KeyHash::MIN, Millis::MAX)), Vec::new());
        let mut next = self.entries.tables().walk_collections(shard, from, &mut |hash, key, view| {
            swept.looked += 1;
            if let Some(view) = view.filter(CollectionView::may_have_deadlines) {
                swept.looked += if view.is_packed() { view.len() / FIELDS_PER_ENTRY } else { 0 };
                match view.earliest_deadline() {
                    deadline if deadline <= now => due.push((hash, key.to_vec())),
                    deadline => passed = passed.min(deadline),
                }
            }
            due.is_empty() && swept.looked < budget
        });
        self.entries.field_deadlines(shard).round = Some((from, passed));
        for (hash, key) in due {
            let Some(Ok(removed)) = (!self.is_prepared_for(hash)).then(|| self.remove_expired(hash, &key, now)) else {
                self.entries.field_deadlines(shard).note(now);
                continue;
            };
            swept.looked += removed;
            swept.expired += usize::from(!self.exists(hash, &key, now));
            if removed > 0 && self.with_expired_fields(hash, &key, now).is_some() {
                next = Some(hash);
            }
        }
        let fields = self.entries.field_deadlines(shard);
        let (_, passed) = fields.round.take().expect("set above");
        match next {
            Some(next) => fields.round = Some((next, passed)),
            None => fields.earliest = passed,
        }
        next.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::Element;
    use crate::hlc::Hlc;
    use crate::store::ShardRole;
    use crate::store::testing::plain;

    const KEY: &[u8] = b"{t}large";

    /// Gives a hash `count` fields more.
    fn add(store: &mut Store, key: &[u8], count: usize, deadline: Millis) {
        let mut hash = store.write_collection(key, CollectionKind::Hash, Growth::NONE, 1).unwrap();
        (0..count).for_each(|n| _ = hash.put(Element::pair(format!("{deadline}.{n}").as_bytes(), b"").until(deadline)));
    }

    fn stored_fields(store: &mut Store) -> usize {
        let hash = store.locate(KEY);
        store.entries_mut().raw_collection(hash, KEY).map_or(0, |(view, _)| view.len())
    }

    fn swept(store: &mut Store, now: Millis) -> usize {
        while store.sweep(now, 64).more {}
        store.invariants();
        stored_fields(store)
    }

    #[test]
    fn the_sweep_removes_fields_in_slices_and_the_key_with_the_last() {
        let mut store = plain();
        add(&mut store, KEY, 3000, 100);
        add(&mut store, KEY, 5, 200);
        assert_eq!(store.sweep(99, 64), Swept::default());
        assert!(store.sweep(100, 64).more);
        assert_eq!(stored_fields(&mut store), 3005 - REMOVED_AT_ONCE);
        // The walk has passed the keys that get the next deadline.
        let keys = (0..10_000).map(|n| format!("{{t}}{n}").into_bytes());
        let (passed, ahead): (Vec<_>, Vec<_>) = keys.partition(|key| store.locate(key) < store.locate(KEY));
        passed[..100].iter().for_each(|key| add(&mut store, key, 2, 150));
        ahead[..100].iter().for_each(|key| add(&mut store, key, 2, 250));
        assert_eq!((swept(&mut store, 100), store.len()), (5, 201));
        assert_eq!((swept(&mut store, 150), store.len()), (5, 101));
        assert_eq!((swept(&mut store, 200), store.len()), (0, 100));
        assert_eq!((swept(&mut store, 250), store.len(), store.stats().expired), (0, 0, 201));
        assert!(!store.entries().has_expiring(store.entries.shard_of(store.locate(KEY))));
    }

    #[test]
    fn only_a_primary_removes_fields_also_after_an_undo_a_promotion_or_a_start() {
        let (mut primary, mut replica, mut started) = (plain(), plain(), plain());
        let (hash, shard) = (primary.locate(KEY), primary.entries.shard_of(primary.locate(KEY)));
        primary.set_role(shard, ShardRole::Open);
        replica.set_role(shard, ShardRole::Closed);
        [100, 200, 0].into_iter().for_each(|deadline| add(&mut primary, KEY, 1, deadline));
        assert_eq!(swept(&mut primary, 100), 2);
        replica.replay(shard, primary.recorder().untaken_changes(shard), None).unwrap();
        primary.seal_changes(shard, 1);
        primary.entries_mut().changes(shard, KeyHash::MIN, usize::MAX, &mut |change| started.restore(change).unwrap());
        started.restored(Hlc(0));

        started.keep_expired(true);
        assert_eq!([&mut primary, &mut replica, &mut started].map(|store| swept(store, 200)), [1, 2, 2]);
        assert!(replica.entries().has_expiring(shard) && replica.has_expired(hash, KEY, 200));
        assert!(!replica.has_expired(hash, KEY, 199));

        primary.roll_back(shard, 1).unwrap();
        assert_eq!(stored_fields(&mut primary), 2);
        replica.set_role(shard, ShardRole::Open);
        started.keep_expired(false);
        assert_eq!([&mut primary, &mut replica, &mut started].map(|store| swept(store, 200)), [1; 3]);
    }
}

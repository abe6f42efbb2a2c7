//! A `FLUSHDB` that is decided, and whose keys a shard still has to delete.
//!
//! A shard with keys of several databases deletes them one by one, which may take too long for one step. So the step
//! that commits the flush only puts a *flush mark* into the shard's [ledger](crate::ledger). The mark is stored and
//! replicated like any entry, so whoever has the shard after a crash deletes the rest.
//!
//! ```text
//!   'f'    u64 database │ u64 the store's clock at the commit │ u64 the position of the next slice
//! ```
//!
//! Not here: who runs the slices, and the requests that wait for them (the replicated log, and the driver).

use super::{ShardRole, Store, StoreError};
use crate::Millis;
use crate::coding::take_numbers;
use crate::collection::Element;
use crate::database::Database;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::ledger::is_hidden;
use crate::record::Entry;

const FLUSH_MARK: &[u8] = b"f";
/// The entries that a slice looks at, and the bytes that it deletes.
const SLICE: (usize, usize) = (1024, 256 << 10);

#[derive(Clone, Copy)]
struct FlushMark {
    database: Database,
    /// Newer entries stay.
    until: Hlc,
    next: KeyHash,
}

impl Store {
    fn flush_mark(&mut self, shard: ShardId) -> Option<FlushMark> {
        let mut value = self.ledger(shard)?.get(FLUSH_MARK)?.value;
        let [database, until, next] = take_numbers(&mut value)?;
        Some(FlushMark { database: Database::any(database)?, until: Hlc(until), next: KeyHash(next) })
    }

    fn put_flush_mark(&mut self, shard: ShardId, FlushMark { database, until, next }: FlushMark, now: Millis) {
        let value = [database.index() as u64, until.0, next.0].map(u64::to_le_bytes);
        self.edit_ledger(shard, now, |ledger| _ = ledger.put(Element::pair(FLUSH_MARK, value.as_flattened())));
    }

    /// Marks a shard, if it has keys of the database. The store must allow collections, and the shard be locked whole.
    pub fn begin_flush(&mut self, shard: ShardId, database: Database, now: Millis) {
        self.revoke_permits_in(shard, &|key| Database::of(key).0 == database);
        if self.count_in(shard, Some(database)) > 0 {
            let (until, next) = (self.entries.last_hlc(), self.keyspace().first_hash(shard));
            self.put_flush_mark(shard, FlushMark { database, until, next }, now);
        }
    }

    /// Removes the mark of a shard, if it has one.
    pub fn end_flush(&mut self, shard: ShardId, now: Millis) {
        if self.flush_mark(shard).is_some() {
            self.edit_ledger(shard, now, |ledger| _ = ledger.remove(FLUSH_MARK));
        }
    }

    /// The database that a shard is flushing.
    #[inline]
    pub fn flushed_database(&mut self, shard: ShardId) -> Option<Database> {
        self.flush_mark(shard).map(|mark| mark.database)
    }

    /// Whether an inner key belongs to the database that its shard is flushing.
    pub fn is_being_flushed(&mut self, shard: ShardId, key: &[u8]) -> bool {
        self.flushed_database(shard).is_some_and(|database| database == Database::of(key).0 && !is_hidden(key))
    }

    /// Runs the next slice of a marked shard that is open, if the disks have room for that. Returns whether it has.
    pub fn continue_flush(&mut self, shard: ShardId, now: Millis) -> bool {
        let may_change = self.recorder.role(shard) == ShardRole::Open && self.budget.allows_upkeep();
        self.flush_mark(shard).is_some_and(|mark| may_change && self.flush_slice(shard, mark, now).is_ok())
    }

    /// Finishes the flushes of all shards that are under no replicated log. Call it when the store is restored.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn finish_flushes(&mut self, now: Millis) -> Result<(), StoreError> {
        for shard in self.owned().map(ShardId) {
            while self.recorder.role(shard) == ShardRole::Unlogged
                && let Some(mark) = self.flush_mark(shard)
            {
                self.allows_collections()?;
                self.without_limits(|store| store.flush_slice(shard, mark, now))?;
            }
        }
        Ok(())
    }

    fn flush_slice(&mut self, shard: ShardId, mark: FlushMark, now: Millis) -> Result<(), StoreError> {
        let is_chosen = |it: &Entry<'_>| Database::of(it.key).0 == mark.database && it.version.hlc <= mark.until;
        let from = mark.next.clamp(self.keyspace().first_hash(shard), self.keyspace().last_hash(shard));
        // At the time 0 no key has expired. The flush has come first, so none is announced as expired.
        match self.delete_entries(shard, &is_chosen, from, SLICE, 0)?.1 {
            Some(next) if self.count_in(shard, Some(mark.database)) > 0 => {
                self.put_flush_mark(shard, FlushMark { next, ..mark }, now);
            }
            _ => self.end_flush(shard, now),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::plain;

    const THREE: Database = Database::new(3).unwrap();

    fn put(store: &mut Store, database: Database, name: usize) {
        let key = database.inner(format!("{{a}}{name}").as_bytes()).to_vec();
        store.set(store.locate(&key), &key, b"v", 0, 1).unwrap();
    }

    #[test]
    fn a_restored_store_deletes_what_was_there_at_the_mark() {
        let (mut store, mut restored) = (plain(), plain());
        (0..6000).for_each(|name| put(&mut store, [Database::FIRST, THREE][name % 2], name));
        let shard = store.keyspace().shard(store.locate(b"{a}"));
        store.begin_flush(shard, THREE, 1);
        assert!(store.is_being_flushed(shard, &THREE.inner(b"{a}")) && !store.is_being_flushed(shard, b"{a}"));
        put(&mut store, THREE, 1);
        store.entries_mut().changes(shard, KeyHash::MIN, usize::MAX, &mut |change| restored.restore(change).unwrap());
        restored.restored(Hlc::ZERO);
        restored.finish_flushes(2).unwrap();
        assert_eq!([Database::FIRST, THREE].map(|database| restored.count(database).keys), [3000, 1]);
        assert!(restored.ledger(shard).is_none());
        restored.invariants();
    }

    #[test]
    fn a_mark_keeps_its_stored_bytes() {
        let (mut store, shard) = (plain(), ShardId(0));
        store.put_flush_mark(shard, FlushMark { database: THREE, until: Hlc(4), next: KeyHash(5) }, 1);
        let stored = store.ledger(shard).unwrap().get(b"f").unwrap().value;
        assert_eq!(stored, b"\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
    }
}

//! The store's calls for the entries that wake the readers of a stream. `observers/arrivals.rs` explains them.

use super::Store;
use super::observers::arrivals::ArrivedEntry;
use crate::Millis;
use crate::collection::CollectionKind;
use crate::hash::ShardId;
use crate::stream::{EntryId, StreamView};

impl Store {
    pub(crate) fn expect_arrival(&mut self, key: &[u8], after: EntryId) -> u64 {
        self.observers.arrivals.expect(self.locate(key), after)
    }

    #[inline]
    pub(crate) fn note_arrival(&mut self, key: &[u8]) {
        self.observers.arrivals.note(self.keyspace(), key);
    }

    /// Keeps the new entries that readers wait for. Call it when a command, a script or a transaction has ended.
    #[inline(always)]
    pub fn keep_arrivals(&mut self, now: Millis) {
        while let Some(key) = self.observers.arrivals.next_grown() {
            self.keep_arrival(key, now);
        }
    }

    #[inline(never)]
    fn keep_arrival(&mut self, key: Box<[u8]>, now: Millis) {
        let (keyspace, hash) = (self.keyspace(), self.locate(&key));
        if let Some((view, _)) = self.entries.raw_collection(hash, &key)
            && view.kind() == CollectionKind::Stream
        {
            self.observers.arrivals.keep_from(keyspace, key, StreamView(view), now);
        }
    }

    pub(crate) fn arrival_since(
        &self,
        key: &[u8],
        mark: (u64, bool),
        after: EntryId,
        now: Millis,
    ) -> Option<&[ArrivedEntry]> {
        self.observers.arrivals.since(self.locate(key), key, mark, after, now)
    }

    /// What the next primary of a shard must know of its waiting readers. No bytes if there is nothing.
    pub fn pack_arrivals(&self, shard: ShardId, now: Millis) -> Vec<u8> {
        self.observers.arrivals.pack(self.keyspace(), shard, now)
    }

    /// Takes such bytes of the present primary. `None` if they are malformed.
    pub fn unpack_arrivals(&mut self, shard: ShardId, bytes: &[u8], now: Millis) -> Option<()> {
        self.observers.arrivals.unpack(self.keyspace(), shard, bytes, now)
    }

    pub(crate) fn deliver_arrival(&mut self, key: &[u8], group: &[u8]) -> Option<u64> {
        self.observers.arrivals.deliver(self.keyspace(), key, group)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Console;
    use crate::store::ShardRole;
    use crate::stream::EntryId;

    #[test]
    fn the_marks_of_readers_hold_at_the_store_that_takes_their_shard() {
        let (mut old, mut new) = (Console::new(), Console::new());
        let (shard, now) = (old.store.keyspace().shard(old.store.locate(b"{s}woken")), old.now);
        assert_eq!(old.store.pack_arrivals(shard, now), b"");
        let woken = old.store.expect_arrival(b"{s}woken", EntryId::ZERO);
        old.run("xadd {s}woken 5 f v");
        old.store.keep_arrivals(now);
        let waiting = old.store.expect_arrival(b"{s}quiet", EntryId::ZERO);
        let bytes = old.store.pack_arrivals(shard, now);
        // Cluster version 10 fixes these bytes. Those between them are the hash of the quiet stream.
        let id = (5u128 << 64).to_le_bytes();
        let end = [&[0; 16], &b"\x01\x08\0\0\0{s}woken\x01\0\0\x01"[..], &id, b"\x02\x01\0\0\0f\x01\0\0\0v"];
        assert!(bytes.starts_with(&[1, 1]) && bytes.ends_with(&end.concat()), "{bytes:?}");
        assert!((0..bytes.len()).all(|cut| new.store.unpack_arrivals(shard, &bytes[..cut], now).is_none()));
        new.store.unpack_arrivals(shard, &bytes, now).unwrap();
        new.run("xadd {s}quiet 6 f v");
        new.store.keep_arrivals(now);
        for (key, mark, time) in [(b"{s}woken", woken, 5), (b"{s}quiet", waiting, 6)] {
            let entries = new.store.arrival_since(key, (mark, false), EntryId::ZERO, now).unwrap();
            assert_eq!(entries[0].0, EntryId::new(time, 0));
        }
    }

    #[test]
    fn a_kept_entry_outlives_the_closing_of_its_shard_but_no_roll_back() {
        let mut console = Console::new();
        let shard = console.store.keyspace().shard(console.store.locate(b"s"));
        console.store.set_role(shard, ShardRole::Open);
        let mark = console.store.expect_arrival(b"s", EntryId::ZERO);
        console.run("xadd s 5 f v");
        let Console { mut store, now, .. } = console;
        store.keep_arrivals(now);
        store.set_role(shard, ShardRole::Closed);
        assert!(store.arrival_since(b"s", (mark, false), EntryId::ZERO, now).is_some());
        store.roll_back(shard, 0).unwrap();
        assert!(store.arrival_since(b"s", (mark, false), EntryId::ZERO, now).is_none());
    }

    /// A sequencer undoes a batch whenever another core refuses a command, and runs it again.
    #[test]
    fn an_entry_that_is_undone_and_added_again_is_kept_and_outlives_the_undo_of_later_records() {
        let mut console = Console::new();
        let (shard, now) = (console.store.keyspace().shard(console.store.locate(b"s")), console.now);
        console.store.set_role(shard, ShardRole::Open);
        let mark = console.store.expect_arrival(b"s", EntryId::ZERO);
        for is_undone in [true, false] {
            console.run("xadd s 5 f v");
            console.store.keep_arrivals(now);
            is_undone.then(|| console.store.roll_back(shard, 0).unwrap());
        }
        console.store.seal_changes(shard, 1);
        console.run("xadd s 6 f w");
        console.store.roll_back(shard, 1).unwrap();
        assert!(console.store.arrival_since(b"s", (mark, false), EntryId::ZERO, now).is_some());
    }
}

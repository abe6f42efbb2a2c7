//! The store's calls for the entries that wake the readers of a stream. `observers/arrivals.rs` explains them.

use super::Store;
use super::observers::arrivals::ArrivedEntry;
use crate::Millis;
use crate::collection::CollectionKind;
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
    #[doc(hidden)]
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
}

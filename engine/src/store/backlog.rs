//! The backlog of a store without replicated logs: its recent changes, for the change feed.
//!
//! It exists only from the first read on, so a store whose changes nobody reads pays nothing. Each shard's changes are
//! [journal records](crate::journal), packed into numbered *records*. A read closes the last one, so a record never
//! changes after somebody has seen it, as in a replicated log.
//!
//! Of a long value or patch it keeps only a `Meta`: the reader looks the value up. So a new expiry is an empty `Patch`.
//!
//! Not here: when it begins and ends, and its limit (`recorder/feed.rs`); what a reader gets (the crate `gridkv`);
//! the backlog of a replicated log (`gridkv-cluster`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{RemovalCause, Store};
use crate::Millis;
use crate::hash::ShardId;
use crate::journal::JournalChange;

/// The longest value that is copied, and the most bytes of a record that takes further changes.
const LONG: usize = 64 << 10;
/// What a record costs besides its changes.
const RECORD_OVERHEAD: usize = 56;

/// The recent records of one shard.
#[derive(Debug, Default)]
pub struct ShardBacklog {
    /// The index of the record that was dropped last. The first one has the index 1.
    base: u64,
    /// Each with [`SoloBacklog::written`] at its beginning.
    records: VecDeque<(u64, Vec<u8>)>,
    /// Whether the last record takes further changes.
    is_open: bool,
    /// Until a reader wants patches, they take no room from the others.
    keeps_patches: AtomicBool,
    bytes: usize,
}

impl ShardBacklog {
    /// The indexes of the record that was dropped last, and of the last record.
    pub fn span(&self) -> (u64, u64) {
        (self.base, self.base + self.records.len() as u64)
    }

    /// Keeps the bytes of later patches.
    pub fn keep_patches(&self) {
        self.keeps_patches.store(true, Relaxed);
    }

    /// The changes of a record that is kept.
    pub fn changes(&self, index: u64) -> Option<&[u8]> {
        self.records.get(usize::try_from(index.checked_sub(self.base + 1)?).ok()?).map(|(_, record)| &record[..])
    }
}

#[derive(Debug)]
pub(super) struct SoloBacklog {
    /// Tells its indexes from those of any other backlog.
    term: u64,
    shards: Vec<ShardBacklog>,
    bytes: usize,
    /// All bytes by which it has ever grown.
    written: u64,
    /// The shard that was trimmed last.
    hand: usize,
    read_at: Millis,
}

impl SoloBacklog {
    pub(super) fn new(term: u64, shards: usize) -> SoloBacklog {
        let shards = std::iter::repeat_with(ShardBacklog::default).take(shards).collect();
        SoloBacklog { term, shards, bytes: 0, written: 0, hand: 0, read_at: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn read_at(&self) -> Millis {
        self.read_at
    }

    /// Closes the last record of a shard, which is read now.
    pub(super) fn on_read(&mut self, at: usize, now: Millis) {
        (self.read_at, self.shards[at].is_open) = (now, false);
    }

    pub(super) fn note(&mut self, at: usize, change: JournalChange<'_>, cause: RemovalCause, limit: usize) {
        // Records are dropped whole, so each is a small part of its shard's share.
        let full = (limit / self.shards.len() / 4).min(LONG);
        let change = match change {
            JournalChange::Patch { key, meta, .. } | JournalChange::Meta { key, meta }
                if !self.shards[at].keeps_patches.load(Relaxed) =>
            {
                JournalChange::Meta { key, meta }
            }
            JournalChange::Put { key, value, meta } | JournalChange::Patch { key, bytes: value, meta, .. }
                if value.len() > LONG.min(limit / 16) =>
            {
                JournalChange::Meta { key, meta }
            }
            JournalChange::Meta { key, meta } => JournalChange::Patch { key, at: 0, bytes: &[], meta },
            change => change,
        };
        let shard = &mut self.shards[at];
        let before = shard.bytes;
        if !std::mem::replace(&mut shard.is_open, true) {
            shard.records.push_back((self.written, Vec::new()));
            shard.bytes += RECORD_OVERHEAD;
        }
        let (_, record) = shard.records.back_mut().expect("an open record is kept");
        let (start, capacity) = (record.len(), record.capacity());
        change.write(record);
        cause.mark(&mut record[start..]);
        if record.len() >= full {
            record.shrink_to_fit();
            shard.is_open = false;
        }
        shard.bytes = shard.bytes + record.capacity() - capacity;
        self.bytes = self.bytes + shard.bytes - before;
        self.written += shard.bytes.saturating_sub(before) as u64;
        self.trim(limit);
    }

    /// Drops the oldest records of shards that have half of their share or more, but none of the newest half of the
    /// backlog. The rest is more than half, so some shard has such a record.
    fn trim(&mut self, limit: usize) {
        while self.bytes > limit {
            let share = self.bytes / self.shards.len();
            self.hand = (self.hand + 1) % self.shards.len();
            let shard = &mut self.shards[self.hand];
            if shard.bytes >= share / 2
                && shard.records.front().is_some_and(|(begun, _)| self.written - begun > limit as u64 / 2)
                && let Some((_, record)) = shard.records.pop_front()
            {
                let bytes = record.capacity() + RECORD_OVERHEAD;
                (shard.base, shard.bytes, self.bytes) = (shard.base + 1, shard.bytes - bytes, self.bytes - bytes);
                shard.is_open &= !shard.records.is_empty();
                if shard.records.capacity() > 4 * shard.records.len() {
                    shard.records.shrink_to(2 * shard.records.len());
                }
            }
        }
    }
}

impl Store {
    /// Lets `read` look at the records of a shard, and at their term. Begins a backlog with the term `fresh` if there
    /// is none. `read` must change no entry.
    pub fn read_backlog<T>(
        &mut self,
        shard: ShardId,
        (now, fresh): (Millis, u64),
        read: impl FnOnce(&mut Store, u64, &ShardBacklog) -> T,
    ) -> T {
        let backlog = self.recorder.take_backlog(shard, now, fresh);
        let found = read(self, backlog.term, &backlog.shards[usize::from(shard.0 - self.config.owned.start)]);
        self.recorder.return_backlog(backlog);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::plain;
    use super::*;
    use crate::journal::Changes;

    fn shard_of(store: &Store, key: &str) -> ShardId {
        store.keyspace().shard(store.locate(key.as_bytes()))
    }

    /// The term and the span of a key's shard, and the kinds of all its changes.
    fn read(store: &mut Store, key: &str, now: Millis) -> (u64, (u64, u64), Vec<u8>) {
        store.read_backlog(shard_of(store, key), (now, now), |_, term, backlog| {
            let (base, last) = backlog.span();
            let records = (base + 1..=last).map(|index| backlog.changes(index).unwrap());
            let kind = |change| match change {
                JournalChange::Put { .. } => b'p',
                JournalChange::Meta { .. } => b'm',
                JournalChange::Patch { .. } | JournalChange::Edits { .. } => b'e',
                JournalChange::Remove { .. } => b'r',
                JournalChange::Clear { .. } => b'c',
                other => panic!("{other:?}"),
            };
            (term, (base, last), records.flat_map(Changes::new).map(|change| kind(change.unwrap())).collect())
        })
    }

    #[test]
    fn it_has_every_change_from_its_first_read_until_its_end() {
        let mut store = plain();
        store.recorder_mut().limit_backlog(16 << 20);
        store.put("k", "before", 0, 1);
        assert!(!store.recorder.may_record());
        assert_eq!(read(&mut store, "k", 7), (7, (0, 0), vec![]));
        let hash = store.locate(b"k");
        store.put("k", "after!", 0, 8);
        store.edit(hash, b"k", 0..1, 8, &mut |part| part[0] = b'A').unwrap();
        store.set_expiry(hash, b"k", 99, 8).unwrap();
        assert_eq!(read(&mut store, "k", 9), (7, (0, 1), b"pmm".to_vec()));
        store.read_backlog(shard_of(&store, "k"), (9, 9), |_, _, backlog| backlog.keep_patches());
        store.edit(hash, b"k", 0..1, 9, &mut |part| part[0] = b'a').unwrap();
        store.put("k", &"long".repeat(LONG), 0, 9);
        store.del("k", 9);
        store.clear(9).unwrap();
        assert_eq!(read(&mut store, "k", 10), (7, (0, 2), b"pmmemrc".to_vec()));
        store.recorder_mut().end_backlog(10);
        assert_eq!(read(&mut store, "k", 11).0, 7);
        store.recorder_mut().end_backlog(12);
        assert!(!store.recorder.may_record());
        assert_eq!(read(&mut store, "k", 13), (13, (0, 0), vec![]));
    }

    #[test]
    fn a_busy_shard_keeps_the_limit_and_leaves_a_quiet_one_its_records() {
        let mut store = plain();
        store.recorder_mut().limit_backlog(256 << 10);
        assert_ne!(shard_of(&store, "busy"), shard_of(&store, "quiet"));
        read(&mut store, "busy", 1);
        store.put("quiet", "v", 0, 1);
        for _ in 0..50_000 {
            store.put("busy", "a value of some length", 0, 1);
            assert!(store.recorder().backlog_bytes() <= 256 << 10);
        }
        assert_eq!(read(&mut store, "quiet", 1).2, b"p");
        let (_, (base, _), kinds) = read(&mut store, "busy", 1);
        assert!(base > 0 && kinds.len() > 3000, "{base} {}", kinds.len());
    }
}

//! Begins to load what the next few requests, records or receipts need, so that their cache misses overlap.
//!
//! Each pass starts loads whose addresses the pass before has brought. All of it is only a hint to the CPU.

use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::Store;

use super::{AT_ONCE, LogShards};
use crate::log::api::RequestKind;
use crate::log::stream::SentRecord;
use crate::log::wire::LogSection;

/// The places of a few shards, each with the hash of a key that will be used.
#[derive(Default)]
struct KeysAhead {
    keys: [(usize, u64); AT_ONCE],
    len: usize,
}

impl KeysAhead {
    #[inline(always)]
    fn push_if(&mut self, is_meant: bool, at: usize, hash: KeyHash) {
        self.keys[self.len] = (at, hash.0);
        self.len += usize::from(is_meant);
    }

    #[inline(always)]
    fn iter(&self) -> impl Iterator<Item = (usize, KeyHash)> {
        self.keys[..self.len].iter().map(|&(at, hash)| (at, KeyHash(hash)))
    }
}

impl LogShards {
    /// For the usual sections that these bytes begin with. Returns their number.
    #[inline(never)]
    pub(super) fn load_sections(&self, store: &Store, mut bytes: &[u8]) -> usize {
        let mut changes = KeysAhead::default();
        while changes.len < AT_ONCE
            && let Some((shard, hash)) = LogSection::skim(&mut bytes)
            && let Some(at) = self.place(shard)
        {
            self.shards[at].prefetch();
            changes.push_if(true, at, hash);
        }
        self.load_changes(store, &changes);
        changes.len
    }

    /// For so many of the requests that are attended next.
    #[inline(never)]
    pub(super) fn load_requests(&self, store: &Store, count: usize) {
        let (mut reads, mut changes) = (KeysAhead::default(), KeysAhead::default());
        for &(id, hash) in self.attended.range(..count) {
            self.requests.prefetch(id);
            self.shards[self.place_of(hash)].prefetch();
        }
        for &(id, hash) in self.attended.range(..count) {
            let (at, Some(request)) = (self.place_of(hash), self.requests.get(id)) else { continue };
            let (primary, is_read) = (self.shards[at].as_primary(), request.kind == RequestKind::Read);
            primary.into_iter().filter(|_| is_read).for_each(|primary| primary.prefetch());
            // A primary runs a request when it begins, and a replica runs a read after its echo.
            let runs = primary.is_some() == (request.attempts == 0);
            reads.push_if(runs && is_read, at, hash);
            changes.push_if(runs && !is_read && primary.is_some(), at, hash);
        }
        reads.iter().for_each(|(_, hash)| store.entries().prefetch_place(hash));
        self.load_changes(store, &changes);
        reads.iter().for_each(|(_, hash)| store.entries().prefetch_entry(hash));
    }

    #[inline(always)]
    fn load_changes(&self, store: &Store, changes: &KeysAhead) {
        changes.iter().for_each(|(_, hash)| store.entries().prefetch_place(hash));
        for (at, hash) in changes.iter() {
            let shard = &self.shards[at];
            shard.copy.log.prefetch();
            store.prefetch_digest(hash);
            if let Some(primary) = shard.as_primary() {
                primary.prefetch();
                store.recorder().prefetch_shard(shard.id);
            }
        }
        for (at, hash) in changes.iter() {
            store.entries().prefetch_entry(hash);
            if self.shards[at].as_primary().is_some() {
                store.recorder().prefetch_recording(self.shards[at].id);
            }
        }
    }

    /// For these records of a receipt.
    #[inline(never)]
    pub(super) fn load_confirmed(&self, store: &Store, records: &[SentRecord]) {
        let shard_of = |record: &SentRecord| &self.shards[usize::from(record.shard.0 - self.view.owned.start)];
        records.iter().for_each(|record| shard_of(record).prefetch());
        for (record, shard) in records.iter().map(|record| (record, shard_of(record))) {
            shard.as_primary().into_iter().for_each(|primary| primary.prefetch());
            if record.index > shard.copy.log.commit() {
                store.recorder().prefetch_shard(shard.id);
            }
            if record.origin == self.view.me {
                self.requests.prefetch(record.id);
            }
        }
    }

    /// For the shards that are due next: first their fields, and a little later what these point to.
    #[inline]
    pub(super) fn load_due(&self, store: &Store) {
        if let Some(shard) = self.due.get(2).map(|&at| &self.shards[usize::from(at)]) {
            shard.prefetch();
            store.prefetch_shard(shard.id);
        }
        if let Some(shard) = self.due.front().map(|&at| &self.shards[usize::from(at)]) {
            shard.copy.log.prefetch();
            shard.as_primary().into_iter().for_each(|primary| primary.prefetch());
            store.recorder().prefetch_recording(shard.id);
        }
    }
}

//! What a [capture](crate::capture) keeps of a store: where its walk is, and the earlier values of changed keys.
//!
//! ```text
//!   hashes of a shard   ═══ given ═══ next ┄┄ k ┄┄┄┄┄ m ┄┄┄┄    a write to k or m first puts its value into the queue,
//!                                                                and the walk later passes over both
//! ```
//!
//! Invariant: each change of an entry calls [`StoredEntries::preserve`] first. So each key that lived at the moment
//! enters the queue or a page exactly once, with the value of that moment. No write ever waits for a capture: one that
//! holds too much fails instead.
//!
//! Not here: the walk, and the pages (`store/captures.rs`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::lives;
use crate::Millis;
use crate::backend::Backend;
use crate::capture::{CaptureFault, CaptureItem, CaptureProgress};
use crate::cold::{ColdPlace, ColdShape};
use crate::collection::{Collection, KeptView};
use crate::hash::{KeyHash, ShardId};
use crate::ledger::is_hidden;
use crate::rdb::{KeyRecords, LongRecord};
use crate::store::StoredEntries;

/// All captures of a store may hold a quarter of its data's memory, or else so many bytes.
const LEAST_ROOM: usize = if cfg!(test) { 1 << 20 } else { 16 << 20 };
/// A longer value is encoded in parts.
pub(in crate::store) const SHORT_VALUE: usize = if cfg!(test) { 1 << 10 } else { 32 << 10 };
/// What a changed key takes in its set, and what a value takes in the queue besides its key and its bytes.
const CHANGED_KEY_BYTES: usize = 32;
const QUEUED_VALUE_BYTES: usize = 320;

/// The value of a key as of the moment.
pub(in crate::store) enum CapturedValue {
    String(Vec<u8>),
    /// With its count among the store's views, once the store has seen it.
    Collection(Collection, Option<Arc<KeptView>>),
    /// It is read when its turn is near. Its file goes only after a snapshot.
    Cold(ColdPlace, ColdShape),
}

/// A key that waits for its page.
pub(in crate::store) struct CapturedKey {
    /// See [`CaptureItem::hash`].
    pub(in crate::store) hash: Option<KeyHash>,
    pub(in crate::store) key: Vec<u8>,
    pub(in crate::store) expires_at: Millis,
    pub(in crate::store) value: CapturedValue,
}

/// A part of the queue.
#[expect(clippy::large_enum_variant, reason = "a part of items stands for many keys")]
pub(in crate::store) enum CaptureBacklog {
    /// Whole items of short strings.
    Items(Vec<u8>),
    Key(CapturedKey),
}

impl CaptureBacklog {
    /// Its memory. A tree shares its nodes, and the store counts it as a view.
    pub(in crate::store) fn bytes(&self) -> usize {
        let CapturedKey { key, value, .. } = match self {
            CaptureBacklog::Items(items) => return items.len(),
            CaptureBacklog::Key(key) => key,
        };
        let own = match value {
            CapturedValue::String(string) => string.len(),
            CapturedValue::Collection(frozen, _) if frozen.view().is_packed() => frozen.view().memory_bytes(),
            _ => 0,
        };
        QUEUED_VALUE_BYTES + key.len() + own
    }
}

/// Keys that the walk has not given yet, in the order in which pages get them.
#[derive(Default)]
pub(in crate::store) struct CaptureQueue {
    pub(in crate::store) parts: VecDeque<CaptureBacklog>,
    /// The sum of [`CaptureBacklog::bytes`].
    pub(in crate::store) bytes: usize,
    /// The most that one part has had. One value of any size has room.
    pub(in crate::store) longest: usize,
}

impl CaptureQueue {
    pub(in crate::store) fn push(&mut self, key: CapturedKey) {
        let part = CaptureBacklog::Key(key);
        (self.bytes, self.longest) = (self.bytes + part.bytes(), self.longest.max(part.bytes()));
        self.parts.push_back(part);
    }

    pub(in crate::store) fn push_string(
        &mut self,
        hash: Option<KeyHash>,
        key: &[u8],
        value: &[u8],
        expires_at: Millis,
    ) {
        if value.len() > SHORT_VALUE {
            let (key, value) = (key.to_vec(), CapturedValue::String(value.to_vec()));
            return self.push(CapturedKey { hash, key, expires_at, value });
        }
        if !matches!(self.parts.back(), Some(CaptureBacklog::Items(items)) if items.len() < SHORT_VALUE) {
            self.parts.push_back(CaptureBacklog::Items(Vec::new()));
        }
        let Some(CaptureBacklog::Items(items)) = self.parts.back_mut() else { unreachable!("it was just added") };
        let before = items.len();
        write_string(items, hash, (key, expires_at), value);
        if items.len() >= SHORT_VALUE {
            items.shrink_to_fit();
        }
        self.bytes += items.len() - before;
    }

    pub(in crate::store) fn pop(&mut self) -> Option<CaptureBacklog> {
        self.parts.pop_front().inspect(|part| self.bytes -= part.bytes())
    }
}

/// Appends the item of a whole string.
pub(in crate::store) fn write_string(to: &mut Vec<u8>, hash: Option<KeyHash>, key: (&[u8], Millis), value: &[u8]) {
    CaptureItem::write(to, hash, |to| {
        KeyRecords::write_string(to, key.0, value, key.1);
        true
    });
}

/// A shard that belongs to a capture.
pub(in crate::store) struct CapturedShard {
    /// The time of the moment. Keys that had expired by then are left out.
    pub(in crate::store) at: Millis,
    /// The first hash that the walk has not reached; `None` when it has ended.
    pub(in crate::store) next: Option<KeyHash>,
    /// The keys from `next` on that have changed since the moment; see [`changed_key`].
    pub(in crate::store) changed: BTreeSet<(KeyHash, u64)>,
}

/// The name of a key in [`CapturedShard::changed`]. Several keys may have one hash.
pub(in crate::store) fn changed_key(hash: KeyHash, key: &[u8]) -> (KeyHash, u64) {
    (hash, xxh3_64(key))
}

/// A record whose first parts are given.
pub(in crate::store) struct CapturedLongValue {
    pub(in crate::store) record: LongRecord,
    /// A second owner of its collection, so that the store can free that in slices.
    pub(in crate::store) frozen: Option<(Collection, Option<Arc<KeptView>>)>,
}

/// One store's part in a capture.
#[derive(Default)]
pub(in crate::store) struct StoreCapture {
    pub(in crate::store) id: u64,
    /// Tells this part from those of other stores.
    pub(in crate::store) holder: u64,
    /// By the index of the shard in the store. Empty after a fault.
    pub(in crate::store) shards: Vec<Option<CapturedShard>>,
    /// The number of entries in all [`CapturedShard::changed`].
    pub(in crate::store) changed_keys: usize,
    pub(in crate::store) queue: CaptureQueue,
    pub(in crate::store) long: Option<CapturedLongValue>,
    pub(in crate::store) fault: Option<CaptureFault>,
    pub(in crate::store) asked_at: Millis,
    /// The store's number of that name at the last page.
    pub(in crate::store) activity: u64,
    /// The number of the last page, and that page: its question may come twice.
    pub(in crate::store) last: Option<(u64, CaptureProgress, Vec<u8>)>,
}

impl StoreCapture {
    fn held_bytes(&self) -> usize {
        self.queue.bytes.saturating_sub(self.queue.longest) + CHANGED_KEY_BYTES * self.changed_keys
    }
}

impl StoredEntries {
    /// Call it before an entry is written, changed, lent or removed.
    #[inline(always)]
    pub(in crate::store) fn preserve(&mut self, hash: KeyHash, key: &[u8]) {
        if !self.captures.is_empty() | self.index_notes.is_some() {
            self.preserve_for_readers(hash, key);
        }
    }

    #[cold]
    #[inline(never)]
    fn preserve_for_readers(&mut self, hash: KeyHash, key: &[u8]) {
        self.note_for_indexes(hash, key, None);
        if !self.captures.is_empty() {
            self.preserve_for_captures(hash, key);
        }
    }

    fn preserve_for_captures(&mut self, hash: KeyHash, key: &[u8]) {
        let (index, mut captures) = (self.index_of(self.shard_of(hash)), std::mem::take(&mut self.captures));
        for capture in &mut captures {
            if let Some(Some(shard)) = capture.shards.get_mut(index)
                && shard.next.is_some_and(|next| next <= hash)
                && !is_hidden(key)
                && shard.changed.insert(changed_key(hash, key))
            {
                capture.changed_keys += 1;
                self.queue_entry(&mut capture.queue, (hash, key), shard.at);
            }
        }
        if captures.iter().map(StoreCapture::held_bytes).sum::<usize>() > LEAST_ROOM.max(self.stored_bytes() / 4)
            && let Some(largest) = captures.iter_mut().max_by_key(|capture| capture.held_bytes())
        {
            self.fail_capture(largest, CaptureFault::Outrun);
        }
        self.captures = captures;
    }

    /// Puts the entry under a key into a queue, if it lives at that time. Changes no table, and reads no disk.
    fn queue_entry(&mut self, queue: &mut CaptureQueue, (hash, key): (KeyHash, &[u8]), at: Millis) {
        let Some(facts) = self.facts(hash, key).filter(|facts| lives(facts.meta, at)) else { return };
        let expires_at = facts.meta.expires_at;
        let value = if let Some((place, shape, _)) = self.tiered().and_then(|tables| tables.cold_value(hash, key)) {
            CapturedValue::Cold(place, shape)
        } else if let Some((view, _)) = self.raw_collection(hash, key) {
            CapturedValue::Collection(view.freeze(), None)
        } else {
            let entry = self.backend.get(self.shard_of(hash), hash, key);
            return entry.into_iter().for_each(|entry| queue.push_string(None, key, entry.value, expires_at));
        };
        queue.push(CapturedKey { hash: None, key: key.to_vec(), expires_at, value });
    }

    /// Call it before a shard is emptied. That is one step at any size, so its keys cannot be kept.
    pub(super) fn before_clearing(&mut self, shard: ShardId) {
        self.outdate_indexes(shard);
        let (index, mut captures) = (self.index_of(shard), std::mem::take(&mut self.captures));
        for capture in &mut captures {
            if matches!(capture.shards.get(index), Some(Some(CapturedShard { next: Some(_), .. }))) {
                self.fail_capture(capture, CaptureFault::Cleared);
            }
        }
        self.captures = captures;
    }

    /// Frees all that a capture holds. Its reader learns why with the next question.
    pub(in crate::store) fn fail_capture(&mut self, capture: &mut StoreCapture, fault: CaptureFault) {
        let StoreCapture { id, holder, asked_at, queue, long, .. } = std::mem::take(capture);
        *capture = StoreCapture { id, holder, asked_at, fault: Some(fault), ..StoreCapture::default() };
        long.into_iter().for_each(|long| self.free_long_value(long));
        for part in queue.parts {
            if let CaptureBacklog::Key(CapturedKey { value: CapturedValue::Collection(frozen, _), .. }) = part {
                self.free_later(frozen);
            }
        }
    }

    pub(in crate::store) fn free_long_value(&mut self, CapturedLongValue { record, frozen }: CapturedLongValue) {
        drop(record);
        frozen.into_iter().for_each(|(frozen, _)| self.free_later(frozen));
    }

    /// The index of one of its shards.
    pub(in crate::store) fn index_of(&self, shard: ShardId) -> usize {
        usize::from(shard.0.wrapping_sub(self.owned.start))
    }
}

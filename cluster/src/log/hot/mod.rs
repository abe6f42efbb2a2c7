//! The hot-key cache: replies to reads of keys in shards of which this node has no copy, for reads that may be old.
//!
//! ```text
//!   misses ─▶ wanted ─┐                                           ┌─▶ their entries go
//!                     ├─ refresh: a linearizable read ─▶ primary ─┤   hashes of the changed keys
//!   position ─────────┘                                           └─▶ replies for the wanted keys, new position
//! ```
//!
//! Invariant: each entry of a shard is true at that shard's position, which has every write that was acknowledged
//! before the last answered refresh began. Entries answer until [`MOST_AGE_MS`] after that beginning. A write of this
//! core removes its keys before it ends, and so does a read that may show a newer state. A barrier removes all
//! keys of its shard. The primary keeps nothing for a cache, so no writer waits for one.
//!
//! An entry goes after [`LIFETIME_MS`]. A key that is still hot comes back, and its primary sees that it is in use.
//!
//! Not here: the bytes of a refresh, and how a primary answers one (`refresh`).

pub(super) mod refresh;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::api::LogLimits;
use crate::ids::LogPosition;
use crate::planted::{Bug, Planted};
use refresh::{MOST_WANTED, RefreshAnswer};

/// A reply from the hot-key cache misses no write that was acknowledged so long before.
pub const MOST_AGE_MS: Millis = 500;
/// The shortest time between two refreshes of a shard.
const REFRESH_MS: Millis = 50;
const LIFETIME_MS: Millis = 2000;
/// Counters of misses, and the time after which they begin anew.
const MISS_COUNTERS: usize = 1024;
const MISS_WINDOW_MS: Millis = 1000;
/// Longer requests are not cached.
const LONGEST_REQUEST: usize = 1025;
/// Bytes of an entry or a wanted key beside its key, request or reply: its part of a tree, and two allocations.
const OVERHEAD: usize = 192;

/// A read of one key whose reply depends only on that key's value.
#[derive(Clone, Copy, Debug)]
pub struct CacheableRead<'a> {
    /// The hash of its key.
    pub hash: KeyHash,
    /// Its key.
    pub key: &'a [u8],
    /// As [`LogRequest::bytes`](super::LogRequest::bytes).
    pub bytes: &'a [&'a [u8]],
}

#[derive(Clone, Debug)]
pub(super) struct HotEntry {
    key: Box<[u8]>,
    pub(super) reply: Box<[u8]>,
    /// Unix milliseconds; 0 = never.
    pub(super) expires_at: Millis,
    ends_at: Millis,
}

impl HotEntry {
    fn weight(&self) -> usize {
        OVERHEAD + self.key.len() + self.reply.len()
    }
}

#[derive(Clone, Debug)]
struct WantedKey {
    hash: KeyHash,
    key: Box<[u8]>,
    request: Vec<u8>,
    /// The position and the digest of the newest reply that a read of the key has got meanwhile.
    shown: (LogPosition, u64),
}

fn digest_of(reply: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(reply)
}

impl WantedKey {
    fn weight(&self) -> usize {
        OVERHEAD + self.key.len() + self.request.len()
    }
}

#[derive(Clone, Debug, Default)]
struct HotShard {
    entries: BTreeMap<KeyHash, HotEntry>,
    wanted: Vec<WantedKey>,
    at: LogPosition,
    /// No write of this core that has ended is later.
    written: LogPosition,
    valid_until: Millis,
    /// When the last refresh began, and while it is under way, how many of `wanted` it asks for.
    asked_at: Millis,
    asked: Option<usize>,
}

impl HotShard {
    /// Removes entries, and outdates what threads have read of them. Returns their bytes.
    fn remove_if(&mut self, store: &mut Store, goes: impl Fn(&HotEntry) -> bool) -> usize {
        let hashes: Vec<KeyHash> =
            self.entries.iter().filter(|(_, entry)| goes(entry)).map(|(hash, _)| *hash).collect();
        hashes.into_iter().map(|hash| self.remove(store, hash)).sum()
    }

    fn remove(&mut self, store: &mut Store, hash: KeyHash) -> usize {
        self.entries
            .remove(&hash)
            .inspect(|_| store.observers_mut().outdate(Some(hash)))
            .map_or(0, |entry| entry.weight())
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct HotKeyCache {
    /// By number, the shards that have entries, wanted keys, or a refresh under way.
    shards: BTreeMap<u16, HotShard>,
    /// The weights of all entries and wanted keys.
    pub(super) bytes: usize,
    /// A key's hash, and its misses less those of other keys at its place.
    misses: Vec<(KeyHash, u8)>,
    counted_since: Millis,
}

impl HotKeyCache {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    /// The entry of a key, if it may answer now. It may have expired.
    #[inline]
    pub(super) fn get(&self, now: Millis, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<&HotEntry> {
        let shard = self.shards.get(&shard.0).filter(|shard| now < shard.valid_until)?;
        shard.entries.get(&hash).filter(|entry| *entry.key == *key)
    }

    /// Counts a miss. The next refresh asks for a key that has become hot.
    pub(super) fn on_miss(&mut self, now: Millis, limits: &LogLimits, shard: ShardId, read: CacheableRead<'_>) {
        if self.misses.is_empty() || now >= self.counted_since + MISS_WINDOW_MS {
            (self.misses, self.counted_since) = (vec![(KeyHash::MIN, 0); MISS_COUNTERS], now);
        }
        let (hash, count) = &mut self.misses[read.hash.0 as usize % MISS_COUNTERS];
        if *hash != read.hash && *count > 0 {
            return *count -= 1;
        }
        (*hash, *count) = (read.hash, *count + 1);
        if *count < limits.hot_misses {
            return;
        }
        *count = 0;
        let len: usize = read.bytes.iter().map(|part| part.len()).sum();
        if len > LONGEST_REQUEST || self.bytes + OVERHEAD + read.key.len() + len > limits.hot_bytes {
            return;
        }
        let wanted = &mut self.shards.entry(shard.0).or_default().wanted;
        if wanted.len() < MOST_WANTED && wanted.iter().all(|wanted| wanted.hash != read.hash) {
            let key = WantedKey {
                hash: read.hash,
                key: read.key.into(),
                request: read.bytes.concat(),
                shown: Default::default(),
            };
            self.bytes += key.weight();
            wanted.push(key);
        }
    }

    /// A read of a key has ended with a reply that shows this position. No hit may show less from now on.
    pub(super) fn on_read(&mut self, store: &mut Store, (shard, key): (ShardId, &[u8]), at: LogPosition, reply: &[u8]) {
        let Some(shard) = self.shards.get_mut(&shard.0).filter(|shard| at > shard.at) else { return };
        let hash = store.locate(key);
        if shard.entries.get(&hash).is_some_and(|entry| *entry.reply != *reply) {
            self.bytes -= shard.remove(store, hash);
        }
        if let Some(wanted) = shard.wanted.iter_mut().find(|wanted| wanted.hash == hash && wanted.shown.0 < at) {
            wanted.shown = (at, digest_of(reply));
        }
    }

    /// A write of this core has ended, at this position or before.
    pub(super) fn on_write(&mut self, store: &mut Store, (shard, hash): (ShardId, Option<KeyHash>), at: LogPosition) {
        self.shards.entry(shard.0).and_modify(|shard| shard.written = at);
        self.forget(store, shard, hash);
    }

    /// Removes the entry of a key, or all of a shard.
    pub(super) fn forget(&mut self, store: &mut Store, shard: ShardId, hash: Option<KeyHash>) {
        let Some(shard) = self.shards.get_mut(&shard.0) else { return };
        self.bytes -= match hash {
            Some(hash) => shard.remove(store, hash),
            None => shard.remove_if(store, |_| true),
        };
    }

    /// Removes old entries. Returns the refreshes to begin; each must end in [`HotKeyCache::on_answer`].
    pub(super) fn on_tick(&mut self, now: Millis, store: &mut Store) -> Vec<(ShardId, Vec<u8>)> {
        let mut questions = Vec::new();
        self.shards.retain(|&number, shard| {
            let (has_lapsed, is_due) = (now >= shard.valid_until, now >= shard.asked_at + REFRESH_MS);
            if has_lapsed || is_due {
                self.bytes -= shard.remove_if(store, |entry| has_lapsed || now >= entry.ends_at);
            }
            let is_used = !shard.entries.is_empty() || !shard.wanted.is_empty();
            if is_used && is_due && shard.asked.is_none() {
                (shard.asked_at, shard.asked) = (now, Some(shard.wanted.len()));
                let requests = shard.wanted.iter().map(|wanted| &wanted.request[..]);
                questions.push((ShardId(number), refresh::question(shard.at, requests)));
            }
            is_used || shard.asked.is_some()
        });
        questions
    }

    /// A refresh has ended; with no bytes if it has failed.
    pub(super) fn on_answer(
        &mut self,
        store: &mut Store,
        (limits, planted): (&LogLimits, Planted),
        shard: ShardId,
        answer: &[u8],
    ) {
        let shard = self.shards.get_mut(&shard.0).expect("a shard stays while its refresh is under way");
        let asked: Vec<WantedKey> = shard.wanted.drain(..shard.asked.take().unwrap_or(0)).collect();
        self.bytes -= asked.iter().map(WantedKey::weight).sum::<usize>();
        let Some(RefreshAnswer { at, changed, replies }) = RefreshAnswer::read(answer) else {
            return self.bytes -= shard.remove_if(store, |_| true);
        };
        self.bytes -= match changed {
            Some(_) if planted.has(Bug::CacheMissesChanges) => 0,
            Some(hashes) => hashes.into_iter().map(|hash| shard.remove(store, hash)).sum(),
            None => shard.remove_if(store, |_| true),
        };
        (shard.at, shard.valid_until) = (at, shard.asked_at + MOST_AGE_MS);
        // A later write of this core has ended already, and found no entry to remove.
        if at < shard.written && !planted.has(Bug::CacheFillOvertaken) {
            return;
        }
        for (WantedKey { hash, key, shown, .. }, (expires_at, reply)) in asked.into_iter().zip(replies) {
            let entry = HotEntry { key, reply: reply.into(), expires_at, ends_at: shard.asked_at + LIFETIME_MS };
            self.bytes -= shard.remove(store, hash);
            let is_overtaken = at < shown.0 && digest_of(reply) != shown.1;
            if !reply.is_empty() && !is_overtaken && self.bytes + entry.weight() <= limits.hot_bytes {
                self.bytes += entry.weight();
                shard.entries.insert(hash, entry);
            }
        }
    }

    pub(super) fn invariants(&self, limits: &LogLimits) {
        let entries = self.shards.values().flat_map(|shard| shard.entries.values()).map(HotEntry::weight);
        let wanted = self.shards.values().flat_map(|shard| &shard.wanted).map(WantedKey::weight);
        assert_eq!(self.bytes, entries.chain(wanted).sum::<usize>(), "the cache knows its size");
        assert!(self.bytes <= limits.hot_bytes, "the cache is within its limit");
    }
}

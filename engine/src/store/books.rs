//! The books of a store: counters for each shard, so that nobody has to walk it.
//!
//! Code that changes the backend updates the books in the same call.
//!
//! Invariants, checked by [`Store::invariants`]: `digest` equals the sum over all entries of the shard; `live`,
//! `expiring`, `graves` and `databases` count them; no entry expires before `next_expiry`.
//!
//! Not here: when entries are added and removed.

use super::Store;
use super::collections::FieldDeadlines;
use super::databases::{KeyCount, OtherDatabases};
use super::expiry::will_expire;
use crate::Millis;
use crate::backend::Backend;
use crate::database::Database;
use crate::digest::Digest;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::record::{Entry, Meta};

/// Counters of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Readable keys, including expired ones that were not noticed yet.
    pub keys: u64,
    /// Of these, keys with an expiry.
    pub expiring: u64,
    /// Both numbers for each database.
    pub databases: [KeyCount; Database::COUNT],
    /// Tombstones held.
    pub tombstones: u64,
    /// Bytes in use by tombstones.
    pub tombstone_bytes: u64,
    /// Bytes in use: entries and tables.
    pub memory_bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Entries that expired.
    pub expired: u64,
    /// Entries evicted to make room.
    pub evicted: u64,
    /// Writes, deletes included, since the start.
    pub writes: u64,
    /// Writes refused by the memory limit or by a full disk.
    pub refused: u64,
    /// Of these, the writes refused by a full disk.
    pub refused_by_disk: u64,
}

#[derive(Debug)]
pub(super) struct Shard {
    pub(super) live: u64,
    pub(super) expiring: u64,
    pub(super) digest: Digest,
    pub(super) graves: Graves,
    pub(super) floor: Version,
    /// The shedding in progress: its position, and the version up to which entries are removed.
    pub(super) shedding: Option<(KeyHash, Version)>,
    /// Entries accepted although their version was not above the floor at that time.
    pub(super) below_floor: u64,
    /// No entry of the shard expires before this; the sweep skips the shard until then.
    pub(super) next_expiry: Millis,
    pub(super) fields: FieldDeadlines,
    /// The part of `live` and `expiring` in databases other than the first.
    pub(super) databases: OtherDatabases,
    /// Whether other nodes hold copies of the shard, or may.
    pub(super) is_shared: bool,
}

impl Shard {
    /// During shedding, entries up to this version are being removed.
    #[inline]
    pub(super) fn condemned(&self) -> Version {
        self.shedding.map_or(Version::ZERO, |(_, floor)| floor)
    }
}

/// The tombstones of a shard.
#[derive(Debug, Default)]
pub(super) struct Graves {
    pub(super) count: u64,
    pub(super) bytes: u64,
    /// No tombstone is older than this, if there are any.
    pub(super) oldest: Version,
    /// No tombstone has a later expiry, if there are any.
    pub(super) latest_expiry: Millis,
    /// The purge in progress: its position, and the oldest tombstone that it has kept or that was added since.
    pub(super) round: Option<(KeyHash, Version)>,
}

impl Graves {
    pub(super) fn came(&mut self, Meta { version, expires_at, .. }: Meta, bytes: u64) {
        self.latest_expiry = if self.count == 0 { expires_at } else { self.latest_expiry.max(expires_at) };
        self.oldest = if self.count == 0 { version } else { self.oldest.min(version) };
        self.count += 1;
        self.bytes += bytes;
        if let Some((_, left)) = &mut self.round {
            *left = version.min(*left);
        }
    }

    pub(super) fn went(&mut self, bytes: u64) {
        self.count -= 1;
        self.bytes -= bytes;
    }
}

impl Store {
    pub(super) fn state(&self, shard: ShardId) -> &Shard {
        &self.shards[usize::from(shard.0 - self.config.owned.start)]
    }

    #[inline]
    pub(super) fn shard(&mut self, shard: ShardId) -> &mut Shard {
        &mut self.shards[usize::from(shard.0 - self.config.owned.start)]
    }

    /// As [`Store::account`], for a readable entry without expiry that replaced another such entry.
    #[inline]
    pub(super) fn account_overwrite(&mut self, hash: KeyHash, old: Version, new: Version) {
        let bits = self.config.keyspace.shards.bits();
        self.stats.writes += 1;
        self.changed(hash);
        let shard = self.shard_of(hash);
        let shard = self.shard(shard);
        shard.digest.replace(hash, old, new, bits);
    }

    /// Records a change that the backend has made.
    #[inline]
    pub(super) fn account(&mut self, shard: ShardId, hash: KeyHash, old: Option<Meta>, new: Option<Meta>) {
        let bits = self.config.keyspace.shards.bits();
        self.stats.writes += 1;
        self.changed(hash);
        let shard = self.shard(shard);
        if let Some(old) = old {
            shard.digest.remove(hash, old.version, bits);
            shard.live -= u64::from(!old.tombstone);
            shard.expiring -= u64::from(will_expire(old));
        }
        if let Some(new) = new {
            shard.digest.add(hash, new.version, bits);
            shard.live += u64::from(!new.tombstone);
            if will_expire(new) {
                shard.expiring += 1;
                shard.next_expiry = shard.next_expiry.min(new.expires_at);
            }
        }
    }

    /// Records that a tombstone was added, removed, or both.
    #[cold]
    pub(super) fn account_graves(&mut self, shard: ShardId, key: &[u8], old: Option<Meta>, new: Option<Meta>) {
        let graves = &mut self.shard(shard).graves;
        if let Some(old) = old.filter(|old| old.tombstone) {
            graves.went(grave_bytes(key, old));
        }
        if let Some(new) = new.filter(|new| new.tombstone) {
            graves.came(new, grave_bytes(key, new));
        }
    }

    /// Records that the backend removed an entry without leaving a tombstone.
    pub(super) fn forget(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], old: Meta) {
        let bits = self.config.keyspace.shards.bits();
        self.changed(hash);
        let state = self.shard(shard);
        state.digest.remove(hash, old.version, bits);
        state.live -= u64::from(!old.tombstone);
        state.expiring -= u64::from(will_expire(old));
        if old.tombstone {
            state.graves.went(grave_bytes(key, old));
        }
        self.account_key(shard, key, Some(old), None);
    }

    /// The digest of a shard, to compare with a replica's.
    pub fn digest(&self, shard: ShardId) -> Digest {
        self.state(shard).digest
    }

    /// Number of keys, including expired ones that were not noticed yet.
    pub fn len(&self) -> u64 {
        self.shards.iter().map(|shard| shard.live).sum::<u64>() - u64::from(self.reads.doomed.is_some())
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets hits, misses, expired, evicted, writes and refused to zero, and forgets the hot keys.
    pub fn reset_stats(&mut self) {
        self.stats = StoreStats::default();
        (self.reads.hits, self.reads.misses) = (0, 0);
        self.heat.forget();
        self.heat.take_reads_in_place();
    }

    /// Counts reads of clients that were answered with the help of other replicas.
    pub fn count_reads(&mut self, hits: u64, misses: u64) {
        self.reads.hits += hits;
        self.reads.misses += misses;
    }

    /// Returns hits and misses since the last call, and resets them.
    pub fn take_reads(&mut self) -> (u64, u64) {
        (std::mem::take(&mut self.reads.hits), std::mem::take(&mut self.reads.misses))
    }

    /// Counters and sizes now.
    pub fn stats(&self) -> StoreStats {
        StoreStats {
            keys: self.len(),
            expiring: self.shards.iter().map(|s| s.expiring).sum(),
            databases: self.counts(),
            tombstones: self.shards.iter().map(|s| s.graves.count).sum(),
            tombstone_bytes: self.shards.iter().map(|s| s.graves.bytes).sum(),
            memory_bytes: self.memory_bytes() as u64,
            hits: self.reads.hits,
            misses: self.reads.misses,
            ..self.stats
        }
    }

    /// Checks the invariants in the file's head by walking everything. For tests and the simulator.
    ///
    /// # Panics
    /// If one is violated.
    pub fn invariants(&mut self) {
        self.reads.doomed = None;
        let bits = self.config.keyspace.shards.bits();
        for at in 0..self.shards.len() {
            let shard = ShardId(self.config.owned.start + at as u16);
            let (mut digest, mut live, mut expiring) = (Digest::default(), 0, 0);
            let mut earliest = Millis::MAX;
            let (mut graves, mut grave_size, mut oldest) = (0, 0, Version::MAX);
            let mut databases = [KeyCount::default(); Database::COUNT];
            self.backend.list(shard, KeyHash(0), usize::MAX, &mut |hash, entry| {
                digest.add(hash, entry.version, bits);
                live += u64::from(!entry.tombstone);
                let count = &mut databases[Database::of(entry.key).0.index()];
                count.keys += u64::from(!entry.tombstone);
                count.expiring += u64::from(will_expire(entry.meta()));
                if entry.tombstone {
                    assert!(entry.value.is_empty(), "{shard:?}: a tombstone with a value");
                    graves += 1;
                    grave_size += entry.footprint() as u64;
                    oldest = oldest.min(entry.version);
                }
                if will_expire(entry.meta()) {
                    expiring += 1;
                    earliest = earliest.min(entry.expires_at);
                }
            });
            let known = &self.shards[at];
            assert_eq!((known.digest, known.live, known.expiring), (digest, live, expiring), "{shard:?}");
            let counted: Vec<KeyCount> = Database::all().map(|database| known.count(database)).collect();
            assert_eq!(counted, databases, "{shard:?}");
            let swept_now = self.sweep_at.0 == at && self.sweep_at.1 != KeyHash(0);
            assert!(swept_now || known.next_expiry <= earliest, "{shard:?}: the sweep would skip an entry");
            assert_eq!((known.graves.count, known.graves.bytes), (graves, grave_size), "{shard:?}");
            assert!(graves == 0 || known.graves.oldest <= oldest, "{shard:?}: an older tombstone than said");
        }
    }
}

pub(super) fn grave_bytes(key: &[u8], meta: Meta) -> u64 {
    let Meta { version, expires_at, tombstone } = meta;
    Entry { key, value: &[], version, expires_at, tombstone }.footprint() as u64
}

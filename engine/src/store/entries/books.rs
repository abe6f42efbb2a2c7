//! The books: counters for each shard, so that nobody has to walk it.
//!
//! Invariants, checked by [`Store::invariants`]: `digest` equals the sum over all
//! entries of the shard; `live`, `expiring`, `graves` and `databases` count them; no entry expires before
//! `next_expiry`.
//!
//! Not here: when entries are added and removed (`changes.rs`).

use super::databases::OtherDatabases;
use super::will_expire;
use crate::Millis;
use crate::backend::Backend;
use crate::database::{Database, is_marked};
use crate::digest::Digest;
use crate::facts::DataFact;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::ledger::{is_hidden, is_ledger};
use crate::record::{Entry, Meta};
#[cfg(doc)]
use crate::store::Store;
use crate::store::{KeyCount, StoredEntries};

/// The books of one shard. Only the code of this folder gets them to change.
#[derive(Debug)]
pub(in crate::store) struct ShardBooks {
    pub(in crate::store) live: u64,
    pub(in crate::store) expiring: u64,
    pub(in crate::store) digest: Digest,
    pub(in crate::store) graves: Graves,
    pub(in crate::store) floor: Version,
    /// The shedding in progress: its position, and the version up to which entries are removed.
    pub(in crate::store) shedding: Option<(KeyHash, Version)>,
    /// Entries accepted although their version was not above the floor at that time.
    pub(in crate::store) below_floor: u64,
    /// No entry of the shard expires before this; the sweep skips the shard until then.
    pub(in crate::store) next_expiry: Millis,
    pub(in crate::store) fields: FieldDeadlines,
    /// Whether it has a [ledger](crate::ledger), which only the digest counts.
    pub(super) has_ledger: bool,
    /// The floor of its copy of the layout, once that has been read.
    layout_floor: Option<u64>,
    /// The part of `live` and `expiring` in databases other than the first.
    pub(super) databases: OtherDatabases,
}

impl ShardBooks {
    pub(super) fn new() -> ShardBooks {
        ShardBooks {
            live: 0,
            expiring: 0,
            digest: Digest::default(),
            graves: Graves::default(),
            floor: Version::default(),
            shedding: None,
            below_floor: 0,
            next_expiry: Millis::MAX,
            fields: FieldDeadlines::NONE,
            has_ledger: false,
            layout_floor: None,
            databases: OtherDatabases::default(),
        }
    }

    /// The backend has dropped all entries of the shard.
    pub(super) fn reset(&mut self) {
        *self = ShardBooks { below_floor: self.below_floor, fields: self.fields, ..ShardBooks::new() };
    }

    /// The keys of a database in this shard.
    pub(in crate::store) fn count(&self, database: Database) -> KeyCount {
        self.databases.count(database, KeyCount { keys: self.live, expiring: self.expiring })
    }

    /// During shedding, entries up to this version are being removed.
    #[inline]
    pub(in crate::store) fn condemned(&self) -> Version {
        self.shedding.map_or(Version::ZERO, |(_, floor)| floor)
    }
}

/// The tombstones of a shard.
#[derive(Debug, Default)]
pub(in crate::store) struct Graves {
    pub(in crate::store) count: u64,
    pub(in crate::store) bytes: u64,
    /// No tombstone is older than this, if there are any.
    pub(in crate::store) oldest: Version,
    /// No tombstone has a later expiry, if there are any.
    pub(in crate::store) latest_expiry: Millis,
    /// The purge in progress: its position, and the oldest tombstone that it has kept or that was added since.
    pub(in crate::store) round: Option<(KeyHash, Version)>,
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

    fn went(&mut self, bytes: u64) {
        self.count -= 1;
        self.bytes -= bytes;
    }
}

pub(in crate::store) fn grave_bytes(key: &[u8], meta: Meta) -> u64 {
    let Meta { version, expires_at, tombstone } = meta;
    Entry { key, value: &[], version, expires_at, tombstone }.footprint() as u64
}

/// When the fields of a shard's hashes expire.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct FieldDeadlines {
    /// No field expires before this.
    pub(in crate::store) earliest: Millis,
    /// The walk in progress: its position, and the earliest deadline that it has passed or that was written since.
    pub(in crate::store) round: Option<(KeyHash, Millis)>,
}

impl FieldDeadlines {
    const NONE: FieldDeadlines = FieldDeadlines { earliest: Millis::MAX, round: None };

    pub(in crate::store) fn note(&mut self, deadline: Millis) {
        self.earliest = self.earliest.min(deadline);
        if let Some((_, earliest)) = &mut self.round {
            *earliest = deadline.min(*earliest);
        }
    }
}

impl StoredEntries {
    #[inline]
    pub(in crate::store) fn books(&self, shard: ShardId) -> &ShardBooks {
        &self.shards[usize::from(shard.0 - self.owned.start)]
    }

    /// The books of all shards, in their order.
    #[inline]
    pub(in crate::store) fn all_books(&self) -> &[ShardBooks] {
        &self.shards
    }

    #[inline]
    pub(super) fn books_mut(&mut self, shard: ShardId) -> &mut ShardBooks {
        &mut self.shards[usize::from(shard.0 - self.owned.start)]
    }

    /// Records a change that the backend has made. `None` stands for no entry.
    #[inline(always)]
    pub(super) fn account(&mut self, shard: ShardId, hash: KeyHash, key: &[u8], old: Option<Meta>, new: Option<Meta>) {
        if is_marked(key) && self.account_marked(shard, hash, key, old, new) {
            return;
        }
        let bits = self.keyspace.shards.bits();
        let books = self.books_mut(shard);
        if let Some(old) = old {
            books.digest.remove(hash, old.version, bits);
            books.live -= u64::from(!old.tombstone);
            books.expiring -= u64::from(will_expire(old));
        }
        if let Some(new) = new {
            books.digest.add(hash, new.version, bits);
            books.live += u64::from(!new.tombstone);
            if will_expire(new) {
                books.expiring += 1;
                books.next_expiry = books.next_expiry.min(new.expires_at);
            }
        }
        if new.is_some_and(|new| new.tombstone) || old.is_some_and(|old| old.tombstone) {
            self.account_graves(shard, key, old, new);
        }
    }

    /// What only an entry with a marked key needs. Returns true if that is all, because it is hidden.
    #[cold]
    #[inline(never)]
    fn account_marked(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        old: Option<Meta>,
        new: Option<Meta>,
    ) -> bool {
        let (bits, books) = (self.keyspace.shards.bits(), self.books_mut(shard));
        if !is_hidden(key) {
            books.databases.account(key, old, new);
            return false;
        }
        old.into_iter().for_each(|old| books.digest.remove(hash, old.version, bits));
        new.into_iter().for_each(|new| books.digest.add(hash, new.version, bits));
        if is_ledger(key) {
            (books.has_ledger, self.has_had_ledger) = (new.is_some(), true);
        } else {
            self.on_layout(shard);
        }
        true
    }

    /// A shard's copy of the layout has changed.
    pub(super) fn on_layout(&mut self, shard: ShardId) {
        (self.books_mut(shard).layout_floor, self.has_had_layout) = (None, true);
        self.journal().into_iter().for_each(|journal| journal.facts.add(DataFact::ChangedRules));
        if !self.layout_news.contains(&shard) {
            self.layout_news.push(shard);
        }
    }

    /// Whether a shard has had a copy of the layout. Until then no key has left this store for another name.
    #[inline]
    pub fn may_have_layout(&self) -> bool {
        self.has_had_layout
    }

    #[inline]
    pub(in crate::store) fn known_floor(&mut self, shard: ShardId) -> &mut Option<u64> {
        &mut self.books_mut(shard).layout_floor
    }

    /// Whether [`StoredEntries::take_layout_news`] would find anything.
    #[inline]
    pub fn has_layout_news(&self) -> bool {
        !self.layout_news.is_empty()
    }

    /// The shards whose copies of the layout have changed since the last call.
    pub fn take_layout_news(&mut self) -> Vec<ShardId> {
        std::mem::take(&mut self.layout_news)
    }

    /// Whether a transaction over several shards is open in this one.
    #[inline]
    pub fn has_ledger(&self, shard: ShardId) -> bool {
        self.has_had_ledger && self.books(shard).has_ledger
    }

    /// Records that a tombstone was added, removed, or both.
    #[cold]
    fn account_graves(&mut self, shard: ShardId, key: &[u8], old: Option<Meta>, new: Option<Meta>) {
        let graves = &mut self.books_mut(shard).graves;
        if let Some(old) = old.filter(|old| old.tombstone) {
            graves.went(grave_bytes(key, old));
        }
        if let Some(new) = new.filter(|new| new.tombstone) {
            graves.came(new, grave_bytes(key, new));
        }
    }

    /// The digest of a shard, to compare with a replica's.
    pub fn digest(&self, shard: ShardId) -> Digest {
        self.books(shard).digest
    }

    /// Whether a shard has entries that expire, or have expired; or may have such fields.
    #[inline]
    pub fn has_expiring(&self, shard: ShardId) -> bool {
        self.books(shard).expiring > 0 || self.books(shard).fields.earliest != Millis::MAX
    }

    /// Sets the time before which no entry of a shard expires. Only the sweep can know a later one.
    pub(in crate::store) fn set_next_expiry(&mut self, shard: ShardId, at: Millis) {
        self.books_mut(shard).next_expiry = at;
    }

    /// When the fields of a shard expire, for the sweep.
    pub(in crate::store) fn field_deadlines(&mut self, shard: ShardId) -> &mut FieldDeadlines {
        &mut self.books_mut(shard).fields
    }

    /// Checks the invariants in the file's head by walking everything. `swept` is the index of a shard that the sweep
    /// is in the middle of.
    pub(in crate::store) fn check_books(&mut self, swept: Option<usize>) {
        let bits = self.keyspace.shards.bits();
        for at in 0..self.shards.len() {
            let shard = ShardId(self.owned.start + at as u16);
            let (mut digest, mut live, mut expiring) = (Digest::default(), 0, 0);
            let (mut earliest, mut has_ledger) = (Millis::MAX, false);
            let (mut graves, mut grave_size, mut oldest) = (0, 0, Version::MAX);
            let mut databases = [KeyCount::default(); Database::MOST];
            self.backend.list(shard, KeyHash(0), usize::MAX, &mut |hash, entry| {
                digest.add(hash, entry.version, bits);
                if is_hidden(entry.key) {
                    return has_ledger |= is_ledger(entry.key);
                }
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
            assert_eq!(self.has_ledger(shard), has_ledger, "{shard:?}");
            let counted: Vec<KeyCount> =
                Database::all_of(Database::MOST).map(|database| known.count(database)).collect();
            assert_eq!(counted, databases, "{shard:?}");
            let swept_now = swept == Some(at);
            assert!(swept_now || known.next_expiry <= earliest, "{shard:?}: the sweep would skip an entry");
            assert_eq!((known.graves.count, known.graves.bytes), (graves, grave_size), "{shard:?}");
            assert!(graves == 0 || known.graves.oldest <= oldest, "{shard:?}: an older tombstone than said");
        }
    }
}

//! The floor of each shard: below it, absence proves nothing. Which entries may go when it rises, and how far their
//! removal has come.
//!
//! Not here: why tombstones and floors exist, and the removals themselves (`store/tombstones.rs`).

use crate::Millis;
use crate::backend::Backend;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::Store;
use crate::store::StoredEntries;

/// What a slice of [`Store::purge_below`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Entries looked at.
    pub looked: usize,
    /// Tombstones and expired entries removed.
    pub forgotten: usize,
    /// The position to continue from; `None` if the shard is done.
    pub next: Option<KeyHash>,
}

impl StoredEntries {
    /// The floor of a shard: an absent entry up to this version may have been deleted.
    pub fn tombstone_floor(&self, shard: ShardId) -> Version {
        self.books(shard).floor
    }

    /// Raises the floor of a shard and removes nothing. From now on [`Store::merge`] refuses entries that are
    /// absent and not above it. A floor never sinks.
    pub fn raise_floor(&mut self, shard: ShardId, floor: Version) {
        let state = self.books_mut(shard);
        state.floor = state.floor.max(floor);
    }

    /// How many entries of a shard were accepted although they were not above its floor: tombstones, replacements
    /// of something older, and entries from [`Store::fill`]. While the number is unchanged, nothing was accepted
    /// below the floor.
    pub fn below_floor(&self, shard: ShardId) -> u64 {
        self.books(shard).below_floor
    }

    /// Counts an entry that a merge has accepted, for [`StoredEntries::below_floor`].
    #[inline]
    pub(in crate::store) fn count_merged(&mut self, shard: ShardId, version: Version) {
        let books = self.books_mut(shard);
        books.below_floor += u64::from(version <= books.floor);
    }

    /// Number of tombstones in a shard. They stay until [`Store::purge_below`]: a replica that dropped them on its
    /// own would accept deleted entries again.
    pub fn tombstones(&self, shard: ShardId) -> u64 {
        self.books(shard).graves.count
    }

    /// A lower limit for the versions of the shard's tombstones, close to the oldest one after each purge. `None`
    /// if there are no tombstones.
    pub fn oldest_tombstone(&self, shard: ShardId) -> Option<Version> {
        let graves = &self.books(shard).graves;
        (graves.count > 0).then_some(graves.oldest)
    }

    /// An upper limit for the expiry times of the entries that have become tombstones. It lies in the future if a clock
    /// was ahead.
    pub fn expired_until(&self) -> Millis {
        let graves = self.shards.iter().map(|shard| &shard.graves).filter(|graves| graves.count > 0);
        graves.map(|graves| graves.latest_expiry).max().unwrap_or(0)
    }

    /// Begins a slice of a purge, and raises the floor. Returns the keys to remove, and the version of the oldest
    /// tombstone that the purge has kept so far.
    pub(in crate::store) fn find_purgeable(
        &mut self,
        shard: ShardId,
        floor: Version,
        from: KeyHash,
        budget: usize,
    ) -> (Purged, Vec<(KeyHash, Vec<u8>)>, Version) {
        let first = self.keyspace.first_hash(shard);
        let state = self.books_mut(shard);
        state.floor = state.floor.max(floor);
        let mut left = match state.graves.round {
            _ if from <= first => Version::MAX,
            Some((at, left)) if at == from => left,
            // Slices that do not follow each other cannot know the oldest tombstone left.
            _ => Version::ZERO,
        };
        let mut purged = Purged::default();
        let mut dead: Vec<(KeyHash, Vec<u8>)> = Vec::new();
        purged.next = self.backend.list(shard, from, budget.max(1), &mut |hash, entry| {
            purged.looked += 1;
            if is_purged(entry.meta(), floor) {
                dead.push((hash, entry.key.to_vec()));
            } else if entry.tombstone {
                left = left.min(entry.version);
            }
        });
        self.books_mut(shard).graves.round = None;
        (purged, dead, left)
    }

    /// Ends that slice, when its keys are removed.
    pub(in crate::store) fn end_purge_slice(&mut self, shard: ShardId, next: Option<KeyHash>, oldest_left: Version) {
        let graves = &mut self.books_mut(shard).graves;
        match next {
            Some(next) => graves.round = Some((next, oldest_left)),
            None => graves.oldest = graves.oldest.max(oldest_left),
        }
    }

    /// Raises the floor of a shard to `floor`, and begins to remove all entries up to it, as if they had never
    /// been here. Use it for entries that may have been deleted elsewhere, and their tombstones purged.
    /// [`Store::shed`] does the work in slices. Until it is done, [`Store::merge`] and [`Store::fill`] treat these
    /// entries as absent and refuse everything up to the floor, but reads and digests still find them.
    pub fn shed_below(&mut self, shard: ShardId, floor: Version) {
        self.raise_floor(shard, floor);
        let first = self.keyspace.first_hash(shard);
        let state = self.books_mut(shard);
        // Entries left from an earlier shedding are not above its version.
        let left = state.shedding.map_or(Version::ZERO, |(_, left)| left);
        state.shedding = Some((first, floor.max(left)));
    }

    /// Whether [`Store::shed`] has more to do for a shard.
    pub fn is_shedding(&self, shard: ShardId) -> bool {
        self.books(shard).shedding.is_some()
    }

    /// Says where the shedding of a shard goes on; `None` ends it.
    pub(in crate::store) fn shed_up_to(&mut self, shard: ShardId, next: Option<KeyHash>) {
        let books = self.books_mut(shard);
        books.shedding = next.zip(books.shedding).map(|(next, (_, floor))| (next, floor));
    }
}

/// Whether an entry may be removed once all replicas agree up to `floor`: it was deleted, or had expired by then,
/// whether it is a tombstone already or not. All replicas decide alike.
pub(in crate::store) fn is_purged(entry: Meta, floor: Version) -> bool {
    let over = if entry.expires_at == 0 { entry.tombstone } else { entry.expires_at <= floor.hlc.millis() };
    over && entry.version <= floor
}

//! How many keys a shard has in each database. The first database has all keys that the others do not have.

use super::will_expire;
use crate::database::Database;
use crate::record::Meta;
use crate::store::StoredEntries;

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// Readable keys, including expired ones that were not noticed yet.
    pub keys: u64,
    /// Of these, keys with an expiry.
    pub expiring: u64,
}

/// Keys of a shard in each database but the first. It ends with the last one that has ever had a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OtherDatabases(Box<[KeyCount]>);

impl OtherDatabases {
    /// The keys of a database, in a shard that has `all` of them in all databases.
    pub(super) fn count(&self, database: Database, all: KeyCount) -> KeyCount {
        if database != Database::FIRST {
            return self.0.get(database.index()).copied().unwrap_or_default();
        }
        let mut count = all;
        for other in &self.0 {
            count.keys -= other.keys;
            count.expiring -= other.expiring;
        }
        count
    }

    /// Records that an entry with a marked key was replaced, added or removed.
    #[cold]
    #[inline(never)]
    pub(super) fn account(&mut self, key: &[u8], old: Option<Meta>, new: Option<Meta>) {
        let (database, _) = Database::of(key);
        if database == Database::FIRST {
            return;
        }
        if self.0.len() <= database.index() {
            self.0 = (0..=database.index()).map(|at| self.0.get(at).copied().unwrap_or_default()).collect();
        }
        let count = &mut self.0[database.index()];
        if let Some(old) = old {
            count.keys -= u64::from(!old.tombstone);
            count.expiring -= u64::from(will_expire(old));
        }
        if let Some(new) = new {
            count.keys += u64::from(!new.tombstone);
            count.expiring += u64::from(will_expire(new));
        }
    }
}

impl StoredEntries {
    /// How many keys each database has, up to the last one that has ever had any.
    pub(in crate::store) fn keys_by_database(&self, is_counted: impl Fn(usize) -> bool) -> Vec<KeyCount> {
        let mut counts = vec![KeyCount::default()];
        let mut all = KeyCount::default();
        for (_, shard) in self.shards.iter().enumerate().filter(|(at, _)| is_counted(*at)) {
            all.keys += shard.live;
            all.expiring += shard.expiring;
            counts.resize(counts.len().max(shard.databases.0.len()), KeyCount::default());
            for (sum, count) in counts.iter_mut().zip(&shard.databases.0) {
                sum.keys += count.keys;
                sum.expiring += count.expiring;
            }
        }
        for other in &counts {
            all.keys -= other.keys;
            all.expiring -= other.expiring;
        }
        counts[0] = all;
        counts
    }
}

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

/// Keys of a shard in each database but the first. `None` if there never was one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OtherDatabases(Option<Box<[KeyCount; Database::COUNT]>>);

impl OtherDatabases {
    /// The keys of a database, in a shard that has `all` of them in all databases.
    pub(super) fn count(&self, database: Database, all: KeyCount) -> KeyCount {
        let others = self.0.as_deref();
        if database != Database::FIRST {
            return others.map_or(KeyCount::default(), |others| others[database.index()]);
        }
        let mut count = all;
        for other in others.into_iter().flatten() {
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
        let count = &mut self.0.get_or_insert_default()[database.index()];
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
    /// How many keys each database has.
    pub(in crate::store) fn keys_by_database(&self) -> [KeyCount; Database::COUNT] {
        let mut counts = [KeyCount::default(); Database::COUNT];
        let mut all = KeyCount::default();
        for shard in &self.shards {
            all.keys += shard.live;
            all.expiring += shard.expiring;
            for (sum, count) in counts.iter_mut().zip(shard.databases.0.iter().flat_map(|counts| counts.iter())) {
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

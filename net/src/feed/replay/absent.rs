//! What must be remembered about keys that the other server has and this node lacks, in bounded memory.
//!
//! A **lost** key was left out. `APPEND` or `HSET` would make a false value of it, so it stays away until the server
//! writes all of it or removes it. Beyond `most` of them, a Bloom filter takes the others. It cannot forget a key and
//! may name a wrong one, so more is left out than necessary, but nothing is false.
//!
//! Keys are held as 56 bits of a hash with a random seed, behind their database.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use gridkv_engine::database::Database;

/// Bits of the filter: 4 MiB. With a million keys in it, one in 1600 others seems to be among them.
const FILTER_BITS: usize = 1 << 25;
/// Bits of a print that are a hash.
const HASH_BITS: u32 = 56;

/// A key in its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct KeyPrint(u64);

impl KeyPrint {
    fn database(self) -> usize {
        (self.0 >> HASH_BITS) as usize
    }

    fn in_database(self, database: usize) -> KeyPrint {
        KeyPrint(self.0 & ((1 << HASH_BITS) - 1) | (database as u64) << HASH_BITS)
    }

    /// Its bits in the filter, as words and masks. They are the same in every database.
    fn bits(self) -> [(usize, u64); 3] {
        let (first, step) = (self.0 as usize, (self.0 >> 30) as usize | 1);
        [0, 1, 2]
            .map(|nth| first.wrapping_add(step.wrapping_mul(nth)) % FILTER_BITS)
            .map(|at| (at / 64, 1 << (at % 64)))
    }
}

/// Whether a key is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LossVerdict {
    No,
    Yes,
    /// It counts as lost unless the node has it.
    Maybe,
}

/// Which keys of a database may be lost besides those that are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum UnlistedLosses {
    #[default]
    None,
    InFilter,
    Any,
}

#[derive(Debug)]
pub(super) struct AbsentKeys {
    seed: RandomState,
    /// Most entries of `lost`.
    most: usize,
    lost: HashSet<KeyPrint>,
    /// Empty until it is needed.
    filter: Vec<u64>,
    unlisted: [UnlistedLosses; Database::MOST],
}

impl AbsentKeys {
    pub(super) fn new(most: usize) -> AbsentKeys {
        AbsentKeys {
            seed: RandomState::new(),
            most,
            lost: HashSet::new(),
            filter: Vec::new(),
            unlisted: [UnlistedLosses::None; Database::MOST],
        }
    }

    pub(super) fn print(&self, database: Database, key: &[u8]) -> KeyPrint {
        KeyPrint(self.seed.hash_one(key)).in_database(database.index())
    }

    pub(super) fn is_lost(&self, key: KeyPrint) -> LossVerdict {
        let is_in_filter = || key.bits().iter().all(|(word, mask)| self.filter[*word] & mask != 0);
        match self.unlisted[key.database()] {
            _ if self.lost.contains(&key) => LossVerdict::Yes,
            UnlistedLosses::Any => LossVerdict::Maybe,
            UnlistedLosses::InFilter if is_in_filter() => LossVerdict::Maybe,
            _ => LossVerdict::No,
        }
    }

    pub(super) fn lose(&mut self, key: KeyPrint) {
        if self.lost.len() < self.most || self.lost.contains(&key) {
            self.lost.insert(key);
        } else if self.unlisted[key.database()] != UnlistedLosses::Any {
            self.unlisted[key.database()] = UnlistedLosses::InFilter;
            self.filter.resize(FILTER_BITS / 64, 0);
            key.bits().iter().for_each(|(word, mask)| self.filter[*word] |= mask);
        }
    }

    /// The key was written as a whole, or removed.
    pub(super) fn forget(&mut self, key: KeyPrint) {
        if !self.lost.is_empty() {
            self.lost.remove(&key);
        }
    }

    /// The database is empty now, here and there.
    pub(super) fn empty(&mut self, database: Database) {
        self.lost.retain(|key| key.database() != database.index());
        self.unlisted[database.index()] = UnlistedLosses::None;
        if !self.unlisted.contains(&UnlistedLosses::InFilter) {
            self.filter = Vec::new();
        }
    }

    /// The database is empty here, and nothing is known about it there.
    pub(super) fn lose_all(&mut self, database: Database) {
        self.empty(database);
        self.unlisted[database.index()] = UnlistedLosses::Any;
    }

    pub(super) fn swap(&mut self, one: Database, other: Database) {
        let (one, other) = (one.index(), other.index());
        let swapped = |key: KeyPrint| match key.database() {
            database if database == one => key.in_database(other),
            database if database == other => key.in_database(one),
            _ => key,
        };
        self.lost = self.lost.drain().map(swapped).collect();
        self.unlisted.swap(one, other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_keys_takes_bounded_memory_and_no_lost_one_is_forgotten() {
        let mut absent = AbsentKeys::new(10);
        let keys: Vec<_> = (0..2000u32).map(|nth| absent.print(Database::FIRST, &nth.to_le_bytes())).collect();
        let (lost, others) = keys.split_at(1000);
        lost.iter().for_each(|key| absent.lose(*key));
        assert!(lost.iter().all(|key| absent.is_lost(*key) != LossVerdict::No));
        assert!(others.iter().filter(|key| absent.is_lost(**key) != LossVerdict::No).count() < 10);
        assert_eq!(absent.lost.len(), 10);
        absent.empty(Database::FIRST);
        assert!(absent.filter.is_empty() && lost.iter().all(|key| absent.is_lost(*key) == LossVerdict::No));
    }
}

//! Permits of loads: whether a value that an application has begun to compute may still be stored.
//!
//! ```text
//!   grant ──▶ the application reads its database ──▶ spend, in one step with the SET
//!               ▲ a write or a delete of the key ends the permit; an expiry or an eviction does not
//! ```
//!
//! A `WATCH` would not do: the key of a load is mostly absent, and to delete an absent key changes nothing. So deletes
//! and flushes revoke permits. Writes need not, because a permit has the version of its key.
//!
//! Permits are neither logged nor replicated. To lose one is always safe: its value is not stored.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Store;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;

/// Beyond so many bytes the oldest permits go. A load that fails or is dropped leaves its permit behind.
const MOST_BYTES: usize = 4 << 20;

/// What a load asks about its permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermitStep {
    /// Begins it.
    Grant,
    /// Asks whether it holds.
    Check,
    /// Asks that, and ends it.
    Spend,
}

#[derive(Debug)]
struct LoadPermit {
    key: Box<[u8]>,
    /// The key's version at the grant; zero if it had no entry.
    version: Version,
    /// The term of the shard's primary. Only a primary sees the delete of an absent key.
    term: u64,
    serial: u64,
    /// Without a log, the version that the loaded value gets.
    reserved: Option<Version>,
}

impl LoadPermit {
    fn bytes(&self) -> usize {
        self.key.len() + size_of::<((KeyHash, u64), LoadPermit)>()
    }
}

#[derive(Debug, Default)]
pub(super) struct LoadPermits {
    /// By the key's hash, and a random token of the load.
    held: BTreeMap<(KeyHash, u64), LoadPermit>,
    bytes: usize,
    granted: u64,
}

impl LoadPermits {
    fn insert(&mut self, name: (KeyHash, u64), permit: LoadPermit) {
        while self.bytes > MOST_BYTES {
            let mut serials = Vec::from_iter(self.held.values().map(|permit| permit.serial));
            let median = *serials.select_nth_unstable(self.held.len() / 2).1;
            self.revoke(KeyHash::MIN..=KeyHash(u64::MAX), &|permit| permit.serial <= median);
        }
        self.remove(name);
        (self.bytes, self.granted) = (self.bytes + permit.bytes(), self.granted + 1);
        self.held.insert(name, permit);
    }

    fn remove(&mut self, name: (KeyHash, u64)) {
        self.bytes -= self.held.remove(&name).map_or(0, |permit| permit.bytes());
    }

    #[inline(never)]
    fn revoke(&mut self, hashes: RangeInclusive<KeyHash>, is_meant: &dyn Fn(&LoadPermit) -> bool) {
        let among = self.held.range((*hashes.start(), 0)..=(*hashes.end(), u64::MAX));
        let names = Vec::from_iter(among.filter(|(_, permit)| is_meant(permit)).map(|(name, _)| *name));
        names.into_iter().for_each(|name| self.remove(name));
    }

    /// An entry goes, and with it the version that would show a write.
    #[inline]
    pub(super) fn on_removal(&mut self, hash: KeyHash, version: Version) {
        if !self.held.is_empty() {
            self.revoke(hash..=hash, &|permit| permit.version != version);
        }
    }
}

impl Store {
    /// Takes a step of the load with this token. Returns whether its permit holds. `term` is 0 on a lone node.
    pub fn use_permit(&mut self, (hash, key): (KeyHash, &[u8]), step: PermitStep, token: u64, term: u64) -> bool {
        let (name, version, permits) = ((hash, token), self.entries.newest(hash, key), &mut self.permits);
        if step == PermitStep::Grant {
            permits
                .insert(name, LoadPermit { key: key.into(), version, term, serial: permits.granted, reserved: None });
        }
        let is_valid = |permit: &LoadPermit| permit.term == term && [permit.version, Version::ZERO].contains(&version);
        let holds = permits.held.get(&name).is_some_and(is_valid);
        if !holds || step == PermitStep::Spend {
            permits.remove(name);
        }
        holds
    }

    /// The place for the version that the value of a load will get, if it has a permit.
    pub fn reserved_version(&mut self, hash: KeyHash, token: u64) -> Option<&mut Option<Version>> {
        self.permits.held.get_mut(&(hash, token)).map(|permit| &mut permit.reserved)
    }

    /// Ends the permits of a key.
    #[inline]
    pub fn revoke_permits(&mut self, hash: KeyHash) {
        if !self.permits.held.is_empty() {
            self.permits.revoke(hash..=hash, &|_| true);
        }
    }

    /// Ends the permits of the chosen inner keys of a shard.
    pub fn revoke_permits_in(&mut self, shard: ShardId, is_chosen: &dyn Fn(&[u8]) -> bool) {
        let hashes = self.keyspace().first_hash(shard)..=self.keyspace().last_hash(shard);
        self.permits.revoke(hashes, &|permit| is_chosen(&permit.key));
    }
}

#[cfg(test)]
mod tests {
    use super::PermitStep::{Check, Grant, Spend};
    use super::*;
    use crate::store::testing::*;

    fn ask(store: &mut Store, step: PermitStep, token: u64, term: u64) -> bool {
        store.use_permit((store.locate(b"k"), b"k"), step, token, term)
    }

    #[test]
    fn a_permit_outlasts_an_expiry_but_no_write_that_has_expired() {
        for is_written in [false, true] {
            let store = &mut plain();
            store.put("k", "stale", 5, 1);
            ask(store, Grant, 1, 0);
            if is_written {
                store.put("k", "newer", 5, 2);
            }
            assert_eq!(store.read("k", 9), None);
            store.put("other", "v", 0, 9);
            assert_eq!(ask(store, Spend, 1, 0), !is_written);
            assert_eq!(store.permits.bytes, 0);
        }
    }

    #[test]
    fn a_permit_holds_for_one_load_and_one_term() {
        let store = &mut plain();
        assert!(ask(store, Grant, 1, 7) && !store.del("k", 1) && ask(store, Grant, 2, 7));
        assert!(!ask(store, Check, 1, 7) && ask(store, Check, 2, 7) && !ask(store, Check, 2, 9));
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn the_oldest_permits_go_when_they_are_too_many() {
        let store = &mut plain();
        assert!((0..100_000).all(|token| ask(store, Grant, token, 0) && store.permits.bytes < MOST_BYTES + 100));
        assert!(!ask(store, Check, 0, 0) && ask(store, Check, 90_000, 0));
    }
}

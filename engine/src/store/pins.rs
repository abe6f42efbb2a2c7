//! The locks of a node that is alone. They last for no longer than its process, so they are not in a ledger.
//!
//! The store only spares a pinned key: it neither expires nor is evicted. Not here: who may lock it, and the requests
//! that wait for it (the driver).

use super::Store;
use crate::database::Database;
use crate::hash::{KeyHash, NumberMap};

/// The holders of a store's locks, each by a number that the driver has given it.
#[derive(Debug, Default)]
pub struct KeyPins {
    pub keys: NumberMap<KeyHash, u64>,
    /// It holds all keys.
    pub whole: Option<u64>,
    /// By now that one needs only the keys of this database.
    pub only: Option<Database>,
}

impl KeyPins {
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() & self.whole.is_none()
    }

    #[inline]
    pub fn holder(&self, hash: KeyHash) -> Option<u64> {
        if self.keys.is_empty() { self.whole } else { self.whole.or_else(|| self.keys.get(&hash).copied()) }
    }

    /// As [`KeyPins::holder`], for one who knows the inner key.
    #[inline]
    pub fn holder_of(&self, hash: KeyHash, key: &[u8]) -> Option<u64> {
        self.holder(hash).filter(|_| self.only.is_none_or(|only| only == Database::of(key).0))
    }
}

impl Store {
    #[inline(always)]
    pub fn pins(&self) -> &KeyPins {
        &self.pins
    }

    #[inline]
    pub fn pins_mut(&mut self) -> &mut KeyPins {
        &mut self.pins
    }

    /// Whether a transaction has locked a key, in either way.
    #[inline]
    pub fn is_locked(&mut self, hash: KeyHash, key: &[u8]) -> bool {
        self.pins.holder_of(hash, key).is_some() || self.lock_of(hash).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::*;

    #[test]
    fn a_deletion_that_passes_a_lock_does_not_fail_on_an_expired_key() {
        let mut store = plain();
        store.put("k", "v", 5, 1);
        let hash = store.locate(b"k");
        store.pins_mut().keys.insert(hash, 1);
        assert_eq!((store.delete(hash, b"k", 9), store.len()), (Ok(false), 0));
    }

    #[test]
    fn a_lock_of_one_database_lets_the_keys_of_others_expire() {
        let mut store = plain();
        store.put("k", "v", 5, 1);
        let hash = store.locate(b"k");
        store.pins_mut().whole = Some(1);
        assert!(store.remove_expired(hash, b"k", 9).is_err());
        store.pins_mut().only = Database::new(1);
        assert_eq!((store.remove_expired(hash, b"k", 9), store.len()), (Ok(0), 0));
    }
}

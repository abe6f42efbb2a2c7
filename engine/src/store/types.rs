//! The type of a value, and the reads that insist on a string.
//!
//! An [`Entry`] has no type, so [`Store::get`], [`Store::peek`] and the walks show a collection with an empty value.
//! Whoever passes a value on uses [`Store::value`] or the functions here.

use super::entries::lives;
use super::{Store, StoreError};
use crate::Millis;
use crate::collection::CollectionKind;
use crate::hash::KeyHash;
use crate::record::Entry;

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueType {
    /// Bytes.
    String,
    /// Elements.
    Collection(CollectionKind),
}

impl ValueType {
    /// The type of a [name](ValueType::name), in any case.
    pub fn named(name: &[u8]) -> Option<ValueType> {
        let mut all = CollectionKind::EVERY.iter().copied().map(ValueType::Collection).chain([ValueType::String]);
        all.find(|known| name.eq_ignore_ascii_case(known.name().as_bytes()))
    }

    /// What `TYPE` answers.
    pub fn name(self) -> &'static str {
        if let ValueType::Collection(kind) = self { kind.name() } else { "string" }
    }
}

impl Store {
    /// The type of a key that is known to exist. Counts nothing, and reads no disk.
    pub fn type_of(&self, key: &[u8]) -> ValueType {
        self.kind_of(self.locate(key), key, 0).map_or(ValueType::String, ValueType::Collection)
    }

    /// The length of the string under a key, or 0. Counts as a hit or a miss, and reads no disk.
    ///
    /// # Errors
    /// [`StoreError::WrongType`].
    pub fn string_len(&mut self, key: &[u8], now: Millis) -> Result<usize, StoreError> {
        let hash = self.locate(key);
        self.note_read_of(hash, key, now);
        match self.find(hash, key, now) {
            Some(_) if self.type_of(key) != ValueType::String => Err(StoreError::WrongType),
            found => Ok(found.map_or(0, |entry| entry.value_len)),
        }
    }

    /// As [`Store::peek`].
    ///
    /// # Errors
    /// [`StoreError::WrongType`].
    #[inline]
    pub fn peek_string(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Result<Option<Entry<'_>>, StoreError> {
        if self.entries.is_tiered() || self.entries.in_memory().is_none() {
            let is_string = self.kind_of(hash, key, now).is_none();
            return if is_string { Ok(self.peek(hash, key, now)) } else { Err(StoreError::WrongType) };
        }
        let Some(tables) = self.entries.in_memory() else { unreachable!("looked at just now") };
        match tables.record(hash, key).filter(|record| lives(record.meta(), now)) {
            Some(record) if record.is_collection() => Err(StoreError::WrongType),
            found => Ok(found.map(|record| record.entry())),
        }
    }
}

//! Which keys a scan or a deletion is about, and the bytes of that in an order.
//!
//! ```text
//!   database:u8, 255 for all │ slots │ prefix │ name of a type │ [pattern]      each of the four: u32 length, bytes
//! ```

use std::ops::RangeInclusive;

use gridkv_engine::coding::{push_field, take_field};
use gridkv_engine::command::glob::{self, GlobPattern};
use gridkv_engine::database::Database;
use gridkv_engine::hash::slot_of;
use gridkv_engine::store::ValueType;

const ALL_DATABASES: u8 = u8::MAX;

/// A key is chosen if it meets all conditions. The default chooses every key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyChoice {
    pub(crate) database: Option<Database>,
    /// In rising order; empty for all.
    pub(crate) slots: Vec<RangeInclusive<u16>>,
    pub(crate) prefix: Vec<u8>,
    /// For scans alone, which ask the store: [`KeyChoice::matcher`] sees only keys.
    pub(crate) only_type: Option<ValueType>,
    /// It has passed [`glob::check`].
    pub(crate) pattern: Option<Vec<u8>>,
}

impl KeyChoice {
    /// All keys of a database.
    pub(crate) fn of(database: Database) -> KeyChoice {
        KeyChoice { database: Some(database), ..KeyChoice::default() }
    }

    pub(crate) fn has_database(&self, database: Database) -> bool {
        self.database.is_none_or(|only| only == database)
    }

    /// Whether it has any of these slots.
    pub(crate) fn meets(&self, slots: RangeInclusive<u16>) -> bool {
        let first = self.slots.partition_point(|range| range.end() < slots.start());
        self.slots.is_empty() || self.slots.get(first).is_some_and(|range| range.start() <= slots.end())
    }

    /// Tells whether an inner key is chosen.
    pub(crate) fn matcher(&self) -> impl Fn(&[u8]) -> bool {
        let pattern = self.pattern.as_deref().map(GlobPattern::new);
        let has_slot = |slot| self.meets(slot..=slot);
        move |inner| {
            let (database, key) = Database::of(inner);
            self.has_database(database)
                && key.starts_with(&self.prefix)
                && (self.slots.is_empty() || has_slot(slot_of(key)))
                && pattern.as_ref().is_none_or(|pattern| pattern.matches(key))
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![self.database.map_or(ALL_DATABASES, |database| database.index() as u8)];
        let slots: Vec<u8> =
            self.slots.iter().flat_map(|it| [*it.start(), *it.end()]).flat_map(u16::to_le_bytes).collect();
        let type_name = Vec::from(self.only_type.map_or("", ValueType::name));
        [&slots, &self.prefix, &type_name]
            .into_iter()
            .chain(&self.pattern)
            .for_each(|field| push_field(&mut bytes, field));
        bytes
    }

    pub(crate) fn read(mut bytes: &[u8]) -> Option<KeyChoice> {
        let database = match *bytes.split_off_first()? {
            ALL_DATABASES => None,
            number => Some(Database::any(number)?),
        };
        let range = |&[a, b, c, d]: &[u8; 4]| u16::from_le_bytes([a, b])..=u16::from_le_bytes([c, d]);
        let (slots, []) = take_field(&mut bytes)?.as_chunks() else { return None };
        let (slots, prefix) = (slots.iter().map(range).collect(), take_field(&mut bytes)?.to_vec());
        let only_type = match take_field(&mut bytes)? {
            [] => None,
            name => Some(ValueType::named(name)?),
        };
        let pattern = take_field(&mut bytes).map(<[u8]>::to_vec);
        let is_valid = bytes.is_empty() && pattern.iter().all(|pattern| glob::check(pattern).is_ok());
        is_valid.then_some(KeyChoice { database, slots, prefix, only_type, pattern })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_keeps_each_condition_through_its_bytes() {
        let (three, slot) = (Database::new(3).unwrap(), slot_of(b"t"));
        let slots = vec![0..=1, slot..=slot];
        let bytes =
            KeyChoice { slots, prefix: "a*".into(), pattern: Some("*z".into()), ..KeyChoice::of(three) }.to_bytes();
        let choice = KeyChoice::read(&bytes).unwrap();
        let is_chosen = choice.matcher();
        assert!(is_chosen(&three.inner(b"a*{t}z")) && !is_chosen(b"a*{t}z"));
        for other in ["ab{t}z", "a*{u}z", "a*{t}y"] {
            assert!(!is_chosen(&three.inner(other.as_bytes())), "{other}");
        }
        assert_eq!(KeyChoice::read(&bytes[..bytes.len() - 1]), None);
    }
}

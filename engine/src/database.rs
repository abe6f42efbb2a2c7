//! Databases: sets of keys that clients choose with SELECT.
//!
//! Code that stores, copies or moves entries knows no databases. It uses **inner keys**, which contain the
//! database:
//!
//! ```text
//!   database 0            key             as it is, unless it begins with 0xFF
//!                         0xFF 0 key      if it does
//!   databases 1 to 15     0xFF n key
//!   kept together         0xFF gn key     the upper four bits: 1 with its database,
//!                                         2 to 9 with the keys that have the same first 1 to 8 parts
//!   databases 16 to 254   0xFF Ag n key   these *further* ones have a byte of their own; g is 0, or as above
//! ```
//!
//! No UTF-8 text begins with 0xFF, so a key of database 0 costs one check of its first byte. A key has the same
//! shard in every database ([`crate::hash`]), so MOVE and COPY stay within one shard, unless a database is kept
//! together.
//!
//! Code that takes keys from clients or applications converts them to inner keys ([`crate::together`]), and code that
//! shows keys converts them back. The reasons: `docs/internals/decisions/0015-databases-in-keys.md`.

use std::borrow::Cow;

/// The first byte of an inner key that contains its database.
const MARK: u8 = 0xff;

/// Bytes in front of the key in such an inner key. A database above 15 takes one more.
pub const MARK_LEN: usize = 2;

/// The second byte of an inner key of a further database, without its group.
const FURTHER: u8 = 0xa0;

/// Most parts of a prefix that keeps keys together. A part ends with a colon.
pub(crate) const MAX_PARTS: u8 = 8;

/// A database, by its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Database(u8);

impl Database {
    /// The number of databases that a node has by default.
    pub const COUNT: usize = 16;
    /// The most databases that a node can have.
    pub const MOST: usize = 255;
    /// Connections begin in this one. An embedding application has no other.
    pub const FIRST: Database = Database(0);

    /// `None` unless the number is from 0 to 15.
    pub const fn new(number: i64) -> Option<Database> {
        if number >= 0 && number < Database::COUNT as i64 { Some(Database(number as u8)) } else { None }
    }

    /// The databases 0 to 15, in order.
    pub fn all() -> impl Iterator<Item = Database> {
        Database::all_of(Database::COUNT)
    }

    /// The database with this number, if a node with `count` databases has it.
    pub fn among(count: usize, number: impl TryInto<u8>) -> Option<Database> {
        number.try_into().ok().filter(|number| usize::from(*number) < count.min(Database::MOST)).map(Database)
    }

    /// The database with this number, if any node can have it.
    pub fn any(number: impl TryInto<u8>) -> Option<Database> {
        Database::among(Database::MOST, number)
    }

    /// The databases of a node that has so many, in order.
    pub fn all_of(count: usize) -> impl Iterator<Item = Database> {
        (0..count.min(Database::MOST) as u8).map(Database)
    }

    /// Its number, as an index.
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The inner key of a key that no rule names. Nodes use [`TogetherRules::inner`](crate::together::TogetherRules).
    #[inline]
    pub fn inner(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self == Database::FIRST && !is_marked(key) {
            Cow::Borrowed(key)
        } else {
            Cow::Owned(KeyMark::new(self, None).before(key))
        }
    }

    /// Appends the inner key of `key`, always with its database.
    pub fn write_inner(self, key: &[u8], to: &mut Vec<u8>) {
        KeyMark::new(self, None).write_before(key, to);
    }

    /// The database and the key of an inner key.
    #[inline]
    pub fn of(inner: &[u8]) -> (Database, &[u8]) {
        match inner {
            [MARK, byte, key @ ..] if byte >> 4 <= MAX_PARTS + 1 => (Database(byte & 15), key),
            [_, _, number, key @ ..] if is_further(inner) => (Database(*number), key),
            _ => (Database::FIRST, inner),
        }
    }
}

/// Whether an inner key belongs to a database above 15.
#[inline]
pub(crate) fn is_further(inner: &[u8]) -> bool {
    matches!(inner, [MARK, byte, 16..=254, ..] if byte.wrapping_sub(FURTHER) <= MAX_PARTS + 1)
}

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSet(pub [u8; 32]);

impl DatabaseSet {
    /// No database.
    pub const NONE: DatabaseSet = DatabaseSet([0; 32]);
    /// All that any node can have.
    pub const ALL: DatabaseSet = DatabaseSet([u8::MAX; 32]);

    /// The set of one database.
    pub fn of(database: Database) -> DatabaseSet {
        DatabaseSet::NONE.with(database)
    }

    /// This set and one more database.
    #[must_use]
    pub fn with(mut self, database: Database) -> DatabaseSet {
        self.0[database.index() / 8] |= 1 << (database.0 % 8);
        self
    }

    /// Whether it has this database.
    #[inline]
    pub fn has(&self, database: Database) -> bool {
        self.0[database.index() / 8] >> (database.0 % 8) & 1 == 1
    }

    /// Whether it has no database.
    pub fn is_empty(&self) -> bool {
        *self == DatabaseSet::NONE
    }

    /// Its databases, in order.
    pub fn iter(self) -> impl Iterator<Item = Database> {
        Database::all_of(if self.is_empty() { 0 } else { Database::MOST }).filter(move |it| self.has(*it))
    }
}

/// The keys with which a key shares its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyGroup {
    /// All of its database.
    Database,
    /// Those that begin with the same parts: so many, from 1 to [`MAX_PARTS`].
    Prefix(u8),
}

impl KeyGroup {
    /// The group that an inner key names.
    #[inline]
    pub(crate) fn of(inner: &[u8]) -> Option<KeyGroup> {
        let [MARK, byte, ..] = inner else { return None };
        match if is_further(inner) { byte - FURTHER } else { byte >> 4 }.checked_sub(1)? {
            0 => Some(KeyGroup::Database),
            parts @ 1..=MAX_PARTS => Some(KeyGroup::Prefix(parts)),
            _ => None,
        }
    }
}

/// The first parts of a key, each with its colon; the whole key if it has fewer.
pub(crate) fn prefix_of(key: &[u8], parts: u8) -> &[u8] {
    &key[..key.split_inclusive(|byte| *byte == b':').take(parts.into()).map(<[u8]>::len).sum()]
}

/// What an inner key has in front of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMark {
    group: u8,
    database: Database,
}

impl KeyMark {
    #[inline]
    pub(crate) fn new(database: Database, group: Option<KeyGroup>) -> KeyMark {
        let group = match group {
            None => 0,
            Some(KeyGroup::Database) => 1,
            Some(KeyGroup::Prefix(parts)) => 1 + parts,
        };
        KeyMark { group, database }
    }

    /// Appends the inner key of `key`.
    pub fn write_before(self, key: &[u8], to: &mut Vec<u8>) {
        match self.database.0 {
            number @ ..16 => to.extend_from_slice(&[MARK, self.group << 4 | number]),
            number => to.extend_from_slice(&[MARK, FURTHER + self.group, number]),
        }
        to.extend_from_slice(key);
    }

    #[cold]
    pub(crate) fn before(self, key: &[u8]) -> Vec<u8> {
        let mut inner = Vec::with_capacity(MARK_LEN + 1 + key.len());
        self.write_before(key, &mut inner);
        inner
    }
}

/// Whether an inner key contains its database.
#[inline]
pub fn is_marked(key: &[u8]) -> bool {
    key.first() == Some(&MARK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn keys_of_the_first_database_are_stored_as_they_are() {
        assert_eq!(Database::FIRST.inner(b"user:1"), &b"user:1"[..]);
        assert_eq!(Database::FIRST.inner(b""), &b""[..]);
        assert_eq!(Database::FIRST.inner(b"\xff\x01a"), &b"\xff\x00\xff\x01a"[..]);
        assert_eq!(Database::new(15).unwrap().inner(b"a"), &b"\xff\x0fa"[..]);
        assert_eq!((Database::new(16), Database::new(-1)), (None, None));
        assert_eq!(Database::any(254).unwrap().inner(b"a"), &b"\xff\xa0\xfea"[..]);
        assert_eq!([Database::any(255), Database::among(30, 30), Database::any(-1)], [None; 3]);
    }

    proptest! {
        #[test]
        fn a_mark_keeps_its_database_and_its_group(number in 0..255u8, parts in 0..MAX_PARTS + 2, key: Vec<u8>) {
            let group = parts.checked_sub(1).map(|it| if it == 0 { KeyGroup::Database } else { KeyGroup::Prefix(it) });
            let inner = KeyMark::new(Database(number), group).before(&key);
            prop_assert_eq!((Database::of(&inner), KeyGroup::of(&inner)), ((Database(number), &key[..]), group));
            prop_assert_eq!(is_further(&inner), number > 15);
            prop_assert!(DatabaseSet::of(Database(number)).iter().eq([Database(number)]));
        }

        #[test]
        fn an_inner_key_is_one_key_of_one_database(
            a in (0..16i64, proptest::collection::vec(prop_oneof![Just(0xffu8), 0..17u8], 0..5)),
            b in (0..16i64, proptest::collection::vec(prop_oneof![Just(0xffu8), 0..17u8], 0..5)),
        ) {
            let [x, y] = [&a, &b].map(|(number, key)| Database::new(*number).unwrap().inner(key));
            prop_assert_eq!(Database::of(&x), (Database::new(a.0).unwrap(), &a.1[..]));
            prop_assert_eq!(x == y, a == b);
        }
    }
}
